//! Nodes join, vote, are removed and replaced, as an operator does it with the command line.

use claviger_harness::attempts::{gap_ms, now_us, read};
use claviger_harness::cluster::{Cluster, SETTLED_WITHIN};
use claviger_harness::flood::silent_peer;
use claviger_harness::load::{client, keep_creating};
use claviger_harness::node::{Addresses, READY_WITHIN};
use claviger_harness::pki::path;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::stage::{alone, create, decrypt_as, encrypt};
use claviger_harness::tool::binary;
use claviger_proto::v1::{MemberRole, NodeStatus, SealState};
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;

fn votes(nodes: &[NodeStatus]) -> Vec<u64> {
    nodes.iter().filter(|node| node.votes).map(|node| node.node).collect()
}

fn wanted(nodes: &[NodeStatus], id: u64) -> Option<MemberRole> {
    nodes.iter().find(|node| node.node == id).map(NodeStatus::wanted)
}

fn operator(cluster: &Cluster, words: &[&str]) -> String {
    let words: Vec<&str> = [&["operator"], words].concat();
    cluster.tool(&cluster.administrator).must(&words).unwrap().text()
}

/// Runs an `operator` command that must fail, and returns its error message.
fn refused(cluster: &Cluster, words: &[&str]) -> String {
    let words: Vec<&str> = [&["operator"], words].concat();
    let ran = cluster.tool(&cluster.administrator).run(&words).unwrap();
    assert_ne!(ran.code, 0, "{words:?}: {}", ran.text());
    ran.stderr
}

#[test]
fn a_cluster_of_three_grows_to_five_and_bears_the_loss_of_two() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "grows").await.unwrap();
        create(&cluster, "tenants/default/keys/before").await.unwrap();
        let sealed = encrypt(&cluster, 1, "tenants/default/keys/before", b"from the founders").await.unwrap();
        for id in [4, 5] {
            cluster.join(id).await.unwrap();
            let status = cluster.settled("joined", |nodes| wanted(nodes, id) == Some(MemberRole::Learner)).await;
            assert!(!votes(&status.unwrap().nodes).contains(&id), "it begins as a learner");
            operator(&cluster, &["promote", &id.to_string()]);
        }
        let status = cluster.settled("of five", |nodes| votes(nodes) == [1, 2, 3, 4, 5]).await.unwrap();
        assert_eq!(status.roster_epoch, 5);
        cluster.open().await.unwrap();
        let clear = decrypt_as(&cluster, 5, &cluster.service, "tenants/default/keys/before", &sealed).await.unwrap();
        assert_eq!(clear, b"from the founders");
        for id in [1, 2] {
            cluster.node_mut(id).unwrap().kill().unwrap();
        }
        cluster.leader(None).await.unwrap();
        let line = cluster.tool_at(5, &cluster.administrator).unwrap();
        line.must(&["key", "create", "tenants/default/keys/after"]).unwrap();
        // A node announces its own new address, so no other configuration is edited.
        cluster.node_mut(4).unwrap().stop(READY_WITHIN).unwrap();
        let moved = claviger_harness::node::Addresses::free().unwrap();
        let node = cluster.node_mut(4).unwrap();
        node.settings.listen.peers = moved.peers;
        node.settings.members = vec![(4, moved.peers)];
        node.write_config().unwrap();
        cluster.restart(4).await.unwrap();
        line.must(&["key", "create", "tenants/default/keys/after-the-move"]).unwrap();
    });
}

/// Stops all nodes, and restarts them at the addresses `to`. The peer addresses that they have stored are then stale,
/// and only their configuration is correct.
async fn moved(cluster: &mut Cluster, to: [SocketAddrV4; 3]) {
    for id in 1..=3 {
        cluster.node_mut(id).unwrap().stop(READY_WITHIN).unwrap();
    }
    let members: Vec<_> = (1..).zip(to).collect();
    for (id, peers) in members.clone() {
        let node = cluster.node_mut(id).unwrap();
        node.settings.listen.peers = peers;
        node.settings.members = members.clone();
        node.write_config().unwrap();
    }
    for id in 1..=3 {
        cluster.restart(id).await.unwrap();
    }
    cluster.open().await.unwrap();
}

#[test]
fn a_whole_cluster_moves_to_where_nobody_was_and_each_takes_the_address_of_another() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "moves").await.unwrap();
        create(&cluster, "tenants/default/keys/before-the-move").await.unwrap();
        moved(&mut cluster, [(); 3].map(|()| Addresses::free().unwrap().peers)).await;
        create(&cluster, "tenants/default/keys/after-the-move").await.unwrap();
        let [one, two, three] = [1, 2, 3].map(|id| cluster.node(id).unwrap().settings.listen.peers);
        moved(&mut cluster, [two, three, one]).await;
        create(&cluster, "tenants/default/keys/after-the-exchange").await.unwrap();
    });
}

/// Replaces node `old` by a new node with `operator replace`. Returns the command's output.
async fn replaces(cluster: &mut Cluster, old: u64, new: u64) -> String {
    let ticket = cluster.folder.join(format!("node-{new}.ticket"));
    let (tool, file) = (cluster.tool(&cluster.administrator), ticket.clone());
    let replacing = tokio::task::spawn_blocking(move || {
        let (old, new) = (old.to_string(), new.to_string());
        tool.run(&["operator", "replace", &old, "--with", &new, "--ticket", path(&file), "--wait", "60"])
    });
    let since = Instant::now();
    while !ticket.exists() {
        assert!(since.elapsed() < SETTLED_WITHIN, "no ticket is written");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    cluster.newcomer(new).unwrap().ticket = Some(ticket);
    cluster.restart(new).await.unwrap();
    let ran = replacing.await.unwrap().unwrap();
    assert_eq!(ran.code, 0, "{}{}", ran.text(), ran.stderr);
    ran.text()
}

#[test]
fn a_dead_node_is_replaced_in_one_verb_and_never_listened_to_again() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "replaced").await.unwrap();
        cluster.node_mut(3).unwrap().kill().unwrap();
        let said = replaces(&mut cluster, 3, 4).await;
        assert!(said.contains("node 3 is retired; every node has confirmed it"), "{said}");
        let status = cluster.settled("replaced", |nodes| votes(nodes) == [1, 2, 4]).await.unwrap();
        assert_eq!(wanted(&status.nodes, 3), Some(MemberRole::Retired));
        create(&cluster, "tenants/default/keys/under-the-renewed-key").await.unwrap();
        // A removed node that comes back learns of its removal, and exits.
        let gone = cluster.node_mut(3).unwrap();
        let folder = claviger_harness::folder::Folder::new("replaced-3").unwrap();
        gone.start(&folder).unwrap();
        let (code, _) = gone.wait_end(Duration::from_secs(30)).unwrap();
        assert_eq!(code, 3, "its supervisor does not start it again");
        assert!(gone.log().unwrap().contains("was removed from its cluster"), "{}", gone.log().unwrap());
        // Every node may stop and start again under the renewed transaction key, and is opened as before.
        for id in [1, 2, 4] {
            cluster.node_mut(id).unwrap().stop(READY_WITHIN).unwrap();
        }
        // The removed node remembers its removal, although no member is running to report it.
        let gone = cluster.node_mut(3).unwrap();
        gone.start(&folder).unwrap();
        assert_eq!(gone.wait_end(Duration::from_secs(30)).unwrap().0, 3);
        for id in [1, 2, 4] {
            cluster.restart(id).await.unwrap();
        }
        cluster.nodes.retain(|node| node.id() != 3);
        cluster.open().await.unwrap();
        create(&cluster, "tenants/default/keys/after-a-restart").await.unwrap();
    });
}

/// Entries that a stopped node must lack, with a margin, so that it does not count as caught up.
const FAR_BEHIND: u64 = 400;

#[test]
fn a_node_that_is_lost_before_it_votes_holds_nobody_up() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "never-votes").await.unwrap();
        cluster.join(4).await.unwrap();
        cluster.settled("joined", |nodes| wanted(nodes, 4) == Some(MemberRole::Learner)).await.unwrap();
        cluster.node_mut(4).unwrap().kill().unwrap();
        let creator = client(&cluster, &cluster.administrator).unwrap();
        let journal = cluster.folder.join("creator.jsonl");
        let worker = keep_creating(creator, "tenants/default/keys/w", &journal).unwrap();
        worker.more(FAR_BEHIND).await.unwrap();
        worker.stop().await.unwrap();
        let said = refused(&cluster, &["promote", "4", "--in-place-of", "3", "--wait", "1"]);
        assert!(said.contains("timed out after 1 s: node 4 is not a voter yet"), "{said}");
        let said = replaces(&mut cluster, 4, 5).await;
        assert!(
            said.contains("node 4 was not a voter yet") && said.contains("node 5 votes in place of node 3"),
            "{said}"
        );
        let status = cluster.settled("replaced", |nodes| votes(nodes) == [1, 2, 5]).await.unwrap();
        let roles = [3, 4].map(|id| wanted(&status.nodes, id));
        assert_eq!(roles, [Some(MemberRole::Learner), Some(MemberRole::Retired)]);
    });
}

#[test]
fn the_lead_is_handed_over_and_a_living_leader_is_removed() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "removed").await.unwrap();
        cluster.join(4).await.unwrap();
        operator(&cluster, &["promote", "4"]);
        cluster.settled("of four", |nodes| votes(nodes) == [1, 2, 3, 4]).await.unwrap();
        cluster.open().await.unwrap();
        let (first, _) = cluster.leader(None).await.unwrap();
        operator(&cluster, &["transfer-leader"]);
        let (leader, _) = cluster.leader(Some(first)).await.unwrap();
        // One node misses the removal, and the command must name it.
        let away = (1..=4).find(|id| ![first, leader].contains(id)).unwrap();
        cluster.node_mut(away).unwrap().kill().unwrap();
        // The leader gives up its own vote, but refers the retirement to another node, because no member would answer
        // it afterwards.
        let alone = cluster.tool_at(leader, &cluster.administrator).unwrap();
        let alone = alone.run(&["operator", "remove", &leader.to_string(), "--yes"]).unwrap();
        assert_ne!(alone.code, 0);
        assert!(alone.stderr.contains("a node cannot retire itself; ask another node"), "{}", alone.stderr);
        let settings = |id: u64| &cluster.node(id).unwrap().settings;
        let stays = (1..=4).find(|id| ![first, leader, away].contains(id)).unwrap();
        let mut of_who_stays = silent_peer(settings(first), settings(stays)).await.unwrap();
        let mut of_who_leaves = silent_peer(settings(first), settings(leader)).await.unwrap();
        let said = operator(&cluster, &["remove", &leader.to_string(), "--yes"]);
        let ends = tokio::time::timeout(Duration::from_secs(20), of_who_leaves.read_u8()).await;
        assert!(matches!(ends, Ok(Err(_))), "the removed node's connection is closed");
        let lasts = tokio::time::timeout(Duration::from_millis(100), of_who_stays.read_u8()).await;
        assert!(lasts.is_err(), "the older connection of a member stays open: {lasts:?}");
        let unheard = format!("node {leader} is retired; not confirmed by {away}: until then");
        assert!(said.contains(&unheard), "{said}");
        let gone = cluster.node_mut(leader).unwrap();
        let (code, _) = gone.wait_end(Duration::from_secs(30)).unwrap();
        assert_eq!(code, 3, "its supervisor does not start it again");
        assert!(gone.log().unwrap().contains("was removed from its cluster"), "{}", gone.log().unwrap());
        cluster.nodes.retain(|node| node.id() != leader);
        create(&cluster, "tenants/default/keys/without-it").await.unwrap();
        cluster.restart(away).await.unwrap();
        cluster.open().await.unwrap();
        let left: Vec<u64> = (1..=4).filter(|id| *id != leader).collect();
        let status = cluster.settled("of three", |nodes| votes(nodes) == left).await.unwrap();
        assert_eq!(wanted(&status.nodes, leader), Some(MemberRole::Retired));
        assert!(operator(&cluster, &["remove", &leader.to_string()]).contains("is retired already"));
    });
}

#[test]
fn refuses_tickets_that_are_spent_and_changes_that_would_stop_the_cluster() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "refuses").await.unwrap();
        let file = cluster.folder.join("again.ticket");
        assert!(refused(&cluster, &["join", "3", "--ticket", path(&file)]).contains("no node ever had"));
        assert!(refused(&cluster, &["promote", "9"]).contains("not a member"));
        cluster.join(4).await.unwrap();
        // Reuse the ticket: for another node id, and then on an empty disk.
        let spent = cluster.folder.join("node-4.ticket");
        cluster.newcomer(5).unwrap().ticket = Some(spent.clone());
        assert!(
            cluster
                .restart(5)
                .await
                .unwrap_err()
                .to_string()
                .contains("is a join ticket for node 4, but this is node 5")
        );
        cluster.nodes.pop();
        let again = cluster.node_mut(4).unwrap();
        again.kill().unwrap();
        std::fs::remove_dir_all(&again.settings.data).unwrap();
        again.ticket = Some(spent);
        cluster.restart(4).await.unwrap();
        let stranger = cluster.node(4).unwrap();
        stranger.comes_to_log("refused to let this node join", 1).await.unwrap();
        let log = stranger.log().unwrap();
        assert!(log.contains("this join ticket was used"), "{log}");
        cluster.nodes.pop();
        // Only two of three voters are reachable. Removing one of them would lose the majority.
        cluster.node_mut(2).unwrap().kill().unwrap();
        cluster.leader(Some(2)).await.unwrap();
        let said = refused(&cluster, &["remove", "3", "--wait", "5", "--yes"]);
        assert!(said.contains("no majority of the voters could be reached"), "{said}");
        let operator = cluster.tool(&cluster.operator).run(&["operator", "remove", "4", "--yes"]).unwrap();
        assert_ne!(operator.code, 0, "an operator is no administrator");
    });
}

#[test]
fn refuses_to_retire_a_node_that_answers_by_a_mistyped_number() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "mistyped").await.unwrap();
        cluster.node_mut(3).unwrap().kill().unwrap();
        let ticket = cluster.folder.join("node-4.ticket");
        for line in [&["remove", "2"][..], &["replace", "2", "--with", "4", "--ticket", path(&ticket)]] {
            let said = refused(&cluster, line);
            assert!(said.contains("node 2 is open and answers; node 3 does not: did you mean 3?"), "{said}");
            assert!(said.contains("to retire node 2 for ever anyway, add --yes"), "{said}");
        }
        assert!(!ticket.exists(), "nothing was begun");
        let claviger = binary("claviger").unwrap();
        let line = format!("{} operator remove 2", path(&claviger));
        let asked = cluster.tool(&cluster.administrator).run_at_terminal(&line, "no\n").unwrap();
        assert_ne!(asked.code, 0, "{}", asked.text());
        for words in ["did you mean 3?", "To retire node 2 for ever, type yes: ", "nothing was changed"] {
            assert!(asked.text().contains(words), "{words}: {}", asked.text());
        }
        assert_eq!(votes(&cluster.status().await.unwrap().nodes), [1, 2, 3]);
        let said = operator(&cluster, &["remove", "3"]);
        assert!(said.contains("Without node 3 two nodes vote: if one of them fails, the cluster stops"), "{said}");
        let said = operator(&cluster, &["remove", "2", "--yes"]);
        assert!(said.contains("Without node 2 one voting disk is left, that of node 1"), "{said}");
    });
}

#[test]
fn a_node_that_is_down_is_logged_once_and_its_return_too() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "silence").await.unwrap();
        let warnings = |cluster: &Cluster| {
            let of = |id| cluster.node(id).unwrap().log().unwrap().matches(" WARN ").count();
            of(1) + of(2)
        };
        let before = warnings(&cluster);
        cluster.node_mut(3).unwrap().kill().unwrap();
        for id in [1, 2] {
            cluster.node(id).unwrap().comes_to_log("the node does not answer", 1).await.unwrap();
        }
        cluster.restart(3).await.unwrap();
        for id in [1, 2] {
            cluster.node(id).unwrap().comes_to_log("the node answers again", 1).await.unwrap();
        }
        let since = warnings(&cluster) - before;
        assert!(since <= 10, "{since} warnings: {}", cluster.node(1).unwrap().log().unwrap());
    });
}

/// Longest allowed gap between acknowledged writes while all votes move. It leaves room for other tests' processes.
const SWITCH_MS_MAX: f64 = 3_000.0;

#[test]
fn all_votes_move_to_other_nodes_and_back_and_no_write_is_lost() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "switches").await.unwrap();
        for id in [4, 5, 6] {
            cluster.join(id).await.unwrap();
        }
        let is_sealed = |node: &&NodeStatus| node.state() == SealState::Sealed;
        cluster.settled("joined", |nodes| nodes.iter().filter(is_sealed).count() == 3).await.unwrap();
        cluster.open().await.unwrap();
        let creator = client(&cluster, &cluster.administrator).unwrap();
        let worker = keep_creating(creator, "tenants/default/keys/w", &cluster.folder.join("creator.jsonl")).unwrap();
        for (come, go, voters) in
            [("4,5,6", "1,2,3", [4, 5, 6]), ("1,2,3", "4,5,6", [1, 2, 3]), ("4,5,6", "1,2,3", [4, 5, 6])]
        {
            worker.more(20).await.unwrap();
            let since = now_us();
            let said = operator(&cluster, &["promote", come, "--in-place-of", go]);
            assert!(said.contains(&format!("nodes {}, {} and {} vote", voters[0], voters[1], voters[2])), "{said}");
            worker.more(20).await.unwrap();
            let status = cluster.status().await.unwrap();
            assert!(votes(&status.nodes) == voters && voters.contains(&status.leader), "{status:?}");
            let gap = gap_ms(&read(&worker.journal).unwrap(), since).unwrap();
            assert!(gap < SWITCH_MS_MAX, "{come} in the place of {go}: {gap} ms without an answer");
        }
        for (come, go) in [("4,5,6", "1,2,3"), ("4", "1")] {
            let said = operator(&cluster, &["promote", come, "--in-place-of", go]);
            assert!(said.contains("nothing was changed") && said.contains("exchange the two lists"), "{said}");
        }
        let said = refused(&cluster, &["promote", "1", "--in-place-of", "4,5,6"]);
        assert!(said.contains("only node 1 would vote") && said.contains("--yes"), "{said}");
        let journal = read(&worker.stop().await.unwrap()).unwrap();
        // Kill the former voters, so that only the data of the new voters is left.
        for id in [1, 2, 3] {
            cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let line = cluster.tool_at(5, &cluster.administrator).unwrap();
        let found = line.must(&["key", "list", "--output", "json"]).unwrap().text();
        let lost: Vec<_> = journal.iter().filter(|one| one.ok && !found.contains(&format!("{}\"", one.what))).collect();
        assert!(lost.is_empty() && journal.iter().filter(|one| one.ok).count() >= 100, "{lost:?}");
        let said = refused(&cluster, &["promote", "1,2,3", "--in-place-of", "4,5,6"]);
        assert!(said.contains("node 1 does not answer: nothing was changed"), "{said}");
    });
}
