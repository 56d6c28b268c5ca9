//! Nodes join, vote, are removed and replaced, as an operator does it with the command line.

use claviger_harness::attempts::{longest_success_gap_ms, now_us, read_journal};
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::fixture::{block_on_test_with_timeout, decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::flood::open_silent_peer_connection;
use claviger_harness::load::{new_client, spawn_create_key_worker};
use claviger_harness::node::{ListenAddresses, READY_WITHIN};
use claviger_harness::pki::path;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tool::binary;
use claviger_proto::v1::{MemberRole, NodeStatus, SealState};
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;

fn voter_ids(nodes: &[NodeStatus]) -> Vec<u64> {
    nodes.iter().filter(|node| node.votes).map(|node| node.node).collect()
}

fn wanted_member_role(nodes: &[NodeStatus], id: u64) -> Option<MemberRole> {
    nodes.iter().find(|node| node.node == id).map(NodeStatus::wanted)
}

fn run_operator_command(cluster: &ProcessCluster, args: &[&str]) -> String {
    let args: Vec<&str> = [&["operator"], args].concat();
    cluster.cli_as(&cluster.administrator).must(&args).unwrap().text()
}

/// Runs an `operator` command that must fail, and returns its error message.
fn operator_command_error(cluster: &ProcessCluster, args: &[&str]) -> String {
    let args: Vec<&str> = [&["operator"], args].concat();
    let result = cluster.cli_as(&cluster.administrator).run(&args).unwrap();
    assert_ne!(result.code, 0, "{args:?}: {}", result.text());
    result.stderr
}

#[test]
fn cluster_grows_from_three_to_five_and_survives_the_loss_of_two() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "grows").await.unwrap();
        ensure_key(&cluster, "tenants/default/keys/before").await.unwrap();
        let sealed =
            encrypt_as_service(&cluster, 1, "tenants/default/keys/before", b"from the founders").await.unwrap();
        for id in [4, 5] {
            cluster.join_new_node(id).await.unwrap();
            let status = cluster
                .wait_for_node_statuses("joined", |nodes| wanted_member_role(nodes, id) == Some(MemberRole::Learner))
                .await;
            assert!(!voter_ids(&status.unwrap().nodes).contains(&id), "it begins as a learner");
            run_operator_command(&cluster, &["promote", &id.to_string()]);
        }
        let status =
            cluster.wait_for_node_statuses("of five", |nodes| voter_ids(nodes) == [1, 2, 3, 4, 5]).await.unwrap();
        assert_eq!(status.roster_epoch, 5);
        cluster.open_with_shares().await.unwrap();
        let clear = decrypt_as(&cluster, 5, &cluster.service, "tenants/default/keys/before", &sealed).await.unwrap();
        assert_eq!(clear, b"from the founders");
        for id in [1, 2] {
            cluster.node_mut(id).unwrap().kill().unwrap();
        }
        cluster.wait_for_leader(None).await.unwrap();
        let tool = cluster.cli_at_node_as(5, &cluster.administrator).unwrap();
        tool.must(&["key", "create", "tenants/default/keys/after"]).unwrap();
        // A node announces its own new address, so no other configuration is edited.
        cluster.node_mut(4).unwrap().stop_gracefully(READY_WITHIN).unwrap();
        let moved = claviger_harness::node::ListenAddresses::on_free_ports().unwrap();
        let node = cluster.node_mut(4).unwrap();
        node.settings.listen.peers = moved.peers;
        node.settings.members = vec![(4, moved.peers)];
        node.write_config().unwrap();
        cluster.start_stopped_node(4).await.unwrap();
        tool.must(&["key", "create", "tenants/default/keys/after-the-move"]).unwrap();
    });
}

/// Stops all nodes, and restarts them at the addresses `to`. The peer addresses that they have stored are then stale,
/// and only their configuration is correct.
async fn restart_all_at_peer_addresses(cluster: &mut ProcessCluster, to: [SocketAddrV4; 3]) {
    for id in 1..=3 {
        cluster.node_mut(id).unwrap().stop_gracefully(READY_WITHIN).unwrap();
    }
    let members: Vec<_> = (1..).zip(to).collect();
    for (id, peers) in members.clone() {
        let node = cluster.node_mut(id).unwrap();
        node.settings.listen.peers = peers;
        node.settings.members = members.clone();
        node.write_config().unwrap();
    }
    for id in 1..=3 {
        cluster.start_stopped_node(id).await.unwrap();
    }
    cluster.open_with_shares().await.unwrap();
}

#[test]
fn cluster_survives_moving_to_new_addresses_and_swapping_addresses() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "moves").await.unwrap();
        ensure_key(&cluster, "tenants/default/keys/before-the-move").await.unwrap();
        restart_all_at_peer_addresses(&mut cluster, [(); 3].map(|()| ListenAddresses::on_free_ports().unwrap().peers))
            .await;
        ensure_key(&cluster, "tenants/default/keys/after-the-move").await.unwrap();
        let [one, two, three] = [1, 2, 3].map(|id| cluster.node(id).unwrap().settings.listen.peers);
        restart_all_at_peer_addresses(&mut cluster, [two, three, one]).await;
        ensure_key(&cluster, "tenants/default/keys/after-the-exchange").await.unwrap();
    });
}

/// Replaces node `old` by a new node with `operator replace`. Returns the command's output.
async fn replace_node(cluster: &mut ProcessCluster, old: u64, new: u64) -> String {
    let ticket = cluster.folder.join(format!("node-{new}.ticket"));
    let (tool, file) = (cluster.cli_as(&cluster.administrator), ticket.clone());
    let replacing = tokio::task::spawn_blocking(move || {
        let (old, new) = (old.to_string(), new.to_string());
        tool.run(&["operator", "replace", &old, "--with", &new, "--ticket", path(&file), "--wait", "60"])
    });
    let since = Instant::now();
    while !ticket.exists() {
        assert!(since.elapsed() < SETTLED_WITHIN, "no ticket is written");
        tokio::time::sleep(LOOK_EVERY).await;
    }
    cluster.add_stopped_node(new).unwrap().ticket = Some(ticket);
    cluster.start_stopped_node(new).await.unwrap();
    let result = replacing.await.unwrap().unwrap();
    assert_eq!(result.code, 0, "{}{}", result.text(), result.stderr);
    result.text()
}

#[test]
fn dead_node_is_replaced_by_one_command_and_cannot_rejoin() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "replaced").await.unwrap();
        cluster.node_mut(3).unwrap().kill().unwrap();
        let output = replace_node(&mut cluster, 3, 4).await;
        assert!(output.contains("node 3 is retired; every node has confirmed it"), "{output}");
        let status = cluster.wait_for_node_statuses("replaced", |nodes| voter_ids(nodes) == [1, 2, 4]).await.unwrap();
        assert_eq!(wanted_member_role(&status.nodes, 3), Some(MemberRole::Retired));
        ensure_key(&cluster, "tenants/default/keys/under-the-renewed-key").await.unwrap();
        // A removed node that comes back learns of its removal, and exits.
        let gone = cluster.node_mut(3).unwrap();
        let folder = claviger_harness::folder::Folder::new("replaced-3").unwrap();
        gone.spawn(&folder).unwrap();
        let (code, _) = gone.wait_for_exit(Duration::from_secs(30)).unwrap();
        assert_eq!(code, 3, "its supervisor does not start it again");
        assert!(gone.read_log().unwrap().contains("was removed from its cluster"), "{}", gone.read_log().unwrap());
        // Every node may stop and start again under the renewed transaction key, and is opened as before.
        for id in [1, 2, 4] {
            cluster.node_mut(id).unwrap().stop_gracefully(READY_WITHIN).unwrap();
        }
        // The removed node remembers its removal, although no member is running to report it.
        let gone = cluster.node_mut(3).unwrap();
        gone.spawn(&folder).unwrap();
        assert_eq!(gone.wait_for_exit(Duration::from_secs(30)).unwrap().0, 3);
        for id in [1, 2, 4] {
            cluster.start_stopped_node(id).await.unwrap();
        }
        cluster.nodes.retain(|node| node.id() != 3);
        cluster.open_with_shares().await.unwrap();
        ensure_key(&cluster, "tenants/default/keys/after-a-restart").await.unwrap();
    });
}

/// Entries that a stopped node must lack, with a margin, so that it does not count as caught up.
const FAR_BEHIND_ENTRIES: u64 = 400;

#[test]
fn learner_lost_before_promotion_does_not_block_membership_changes() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "never-votes").await.unwrap();
        cluster.join_new_node(4).await.unwrap();
        cluster
            .wait_for_node_statuses("joined", |nodes| wanted_member_role(nodes, 4) == Some(MemberRole::Learner))
            .await
            .unwrap();
        cluster.node_mut(4).unwrap().kill().unwrap();
        let creator = new_client(&cluster, &cluster.administrator).unwrap();
        let journal = cluster.folder.join("creator.jsonl");
        let worker = spawn_create_key_worker(creator, "tenants/default/keys/w", &journal).unwrap();
        worker.wait_for_more_successes(FAR_BEHIND_ENTRIES).await.unwrap();
        worker.stop_and_get_journal_path().await.unwrap();
        let output = operator_command_error(&cluster, &["promote", "4", "--in-place-of", "3", "--wait", "1"]);
        assert!(output.contains("timed out after 1 s: node 4 is not a voter yet"), "{output}");
        let output = replace_node(&mut cluster, 4, 5).await;
        assert!(
            output.contains("node 4 was not a voter yet") && output.contains("node 5 votes in place of node 3"),
            "{output}"
        );
        let status = cluster.wait_for_node_statuses("replaced", |nodes| voter_ids(nodes) == [1, 2, 5]).await.unwrap();
        let roles = [3, 4].map(|id| wanted_member_role(&status.nodes, id));
        assert_eq!(roles, [Some(MemberRole::Learner), Some(MemberRole::Retired)]);
    });
}

#[test]
fn leadership_is_transferred_and_a_running_leader_is_removed() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "removed").await.unwrap();
        cluster.join_new_node(4).await.unwrap();
        run_operator_command(&cluster, &["promote", "4"]);
        cluster.wait_for_node_statuses("of four", |nodes| voter_ids(nodes) == [1, 2, 3, 4]).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        let (first, _) = cluster.wait_for_leader(None).await.unwrap();
        run_operator_command(&cluster, &["transfer-leader"]);
        let (leader, _) = cluster.wait_for_leader(Some(first)).await.unwrap();
        // One node misses the removal, and the command must name it.
        let away = (1..=4).find(|id| ![first, leader].contains(id)).unwrap();
        cluster.node_mut(away).unwrap().kill().unwrap();
        // The leader gives up its own vote, but refers the retirement to another node, because no member would answer
        // it afterwards.
        let alone = cluster.cli_at_node_as(leader, &cluster.administrator).unwrap();
        let alone = alone.run(&["operator", "remove", &leader.to_string(), "--yes"]).unwrap();
        assert_ne!(alone.code, 0);
        assert!(alone.stderr.contains("a node cannot retire itself; ask another node"), "{}", alone.stderr);
        let settings = |id: u64| &cluster.node(id).unwrap().settings;
        let stays = (1..=4).find(|id| ![first, leader, away].contains(id)).unwrap();
        let mut staying_connection = open_silent_peer_connection(settings(first), settings(stays)).await.unwrap();
        let mut leaving_connection = open_silent_peer_connection(settings(first), settings(leader)).await.unwrap();
        let output = run_operator_command(&cluster, &["remove", &leader.to_string(), "--yes"]);
        let ends = tokio::time::timeout(Duration::from_secs(20), leaving_connection.read_u8()).await;
        assert!(matches!(ends, Ok(Err(_))), "the removed node's connection is closed");
        let still_open = tokio::time::timeout(Duration::from_millis(100), staying_connection.read_u8()).await;
        assert!(still_open.is_err(), "the older connection of a member stays open: {still_open:?}");
        let unheard = format!("node {leader} is retired; not confirmed by {away}: they accept");
        assert!(output.contains(&unheard), "{output}");
        let gone = cluster.node_mut(leader).unwrap();
        let (code, _) = gone.wait_for_exit(Duration::from_secs(30)).unwrap();
        assert_eq!(code, 3, "its supervisor does not start it again");
        assert!(gone.read_log().unwrap().contains("was removed from its cluster"), "{}", gone.read_log().unwrap());
        cluster.nodes.retain(|node| node.id() != leader);
        ensure_key(&cluster, "tenants/default/keys/without-it").await.unwrap();
        cluster.start_stopped_node(away).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        let left: Vec<u64> = (1..=4).filter(|id| *id != leader).collect();
        let status = cluster.wait_for_node_statuses("of three", |nodes| voter_ids(nodes) == left).await.unwrap();
        assert_eq!(wanted_member_role(&status.nodes, leader), Some(MemberRole::Retired));
        assert!(run_operator_command(&cluster, &["remove", &leader.to_string()]).contains("is retired already"));
    });
}

#[test]
fn refuses_used_tickets_and_changes_that_would_lose_the_majority() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "refuses").await.unwrap();
        let file = cluster.folder.join("again.ticket");
        assert!(
            operator_command_error(&cluster, &["join", "3", "--ticket", path(&file)]).contains("that was never used")
        );
        assert!(operator_command_error(&cluster, &["promote", "9"]).contains("not a member"));
        cluster.join_new_node(4).await.unwrap();
        // Reuse the ticket: for another node id, and then on an empty disk.
        let spent = cluster.folder.join("node-4.ticket");
        cluster.add_stopped_node(5).unwrap().ticket = Some(spent.clone());
        assert!(
            cluster
                .start_stopped_node(5)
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
        cluster.start_stopped_node(4).await.unwrap();
        let stranger = cluster.node(4).unwrap();
        stranger.wait_for_log("refused to let this node join", 1).await.unwrap();
        let log = stranger.read_log().unwrap();
        assert!(log.contains("this join ticket was used"), "{log}");
        cluster.nodes.pop();
        // Only two of three voters are reachable. Removing one of them would lose the majority.
        cluster.node_mut(2).unwrap().kill().unwrap();
        cluster.wait_for_leader(Some(2)).await.unwrap();
        let output = operator_command_error(&cluster, &["remove", "3", "--wait", "5", "--yes"]);
        assert!(output.contains("no majority of the voters could be reached"), "{output}");
        let operator = cluster.cli_as(&cluster.operator).run(&["operator", "remove", "4", "--yes"]).unwrap();
        assert_ne!(operator.code, 0, "an operator is no administrator");
    });
}

#[test]
fn refuses_to_remove_a_healthy_node_without_confirmation() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "mistyped").await.unwrap();
        cluster.node_mut(3).unwrap().kill().unwrap();
        let ticket = cluster.folder.join("node-4.ticket");
        for line in [&["remove", "2"][..], &["replace", "2", "--with", "4", "--ticket", path(&ticket)]] {
            let output = operator_command_error(&cluster, line);
            assert!(output.contains("node 2 is open and answers; node 3 does not: did you mean 3?"), "{output}");
            assert!(output.contains("to retire node 2 permanently anyway, add --yes"), "{output}");
        }
        assert!(!ticket.exists(), "nothing was begun");
        let claviger = binary("claviger").unwrap();
        let line = format!("{} operator remove 2", path(&claviger));
        let asked = cluster.cli_as(&cluster.administrator).run_at_terminal(&line, "no\n").unwrap();
        assert_ne!(asked.code, 0, "{}", asked.text());
        for expected in ["did you mean 3?", "To retire node 2 permanently, type yes: ", "nothing was changed"] {
            assert!(asked.text().contains(expected), "{expected}: {}", asked.text());
        }
        assert_eq!(voter_ids(&cluster.status().await.unwrap().nodes), [1, 2, 3]);
        let output = run_operator_command(&cluster, &["remove", "3"]);
        assert!(output.contains("Without node 3 two nodes vote: if one of them fails, the cluster stops"), "{output}");
        let output = run_operator_command(&cluster, &["remove", "2", "--yes"]);
        assert!(output.contains("Without node 2 only one voting disk is left, on node 1"), "{output}");
    });
}

#[test]
fn peer_outage_and_return_are_each_logged_once() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "silence").await.unwrap();
        let warnings = |cluster: &ProcessCluster| {
            let of = |id| cluster.node(id).unwrap().read_log().unwrap().matches(" WARN ").count();
            of(1) + of(2)
        };
        let before = warnings(&cluster);
        cluster.node_mut(3).unwrap().kill().unwrap();
        for id in [1, 2] {
            cluster.node(id).unwrap().wait_for_log("the node does not answer", 1).await.unwrap();
        }
        cluster.start_stopped_node(3).await.unwrap();
        for id in [1, 2] {
            cluster.node(id).unwrap().wait_for_log("the node answers again", 1).await.unwrap();
        }
        let since = warnings(&cluster) - before;
        assert!(since <= 10, "{since} warnings: {}", cluster.node(1).unwrap().read_log().unwrap());
    });
}

/// Longest allowed gap between acknowledged writes while all votes move. It leaves room for other tests' processes.
const SWITCH_MS_MAX: f64 = 3_000.0;

#[test]
fn all_votes_move_to_other_nodes_and_back_and_no_write_is_lost() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "switches").await.unwrap();
        for id in [4, 5, 6] {
            cluster.join_new_node(id).await.unwrap();
        }
        let is_sealed = |node: &&NodeStatus| node.state() == SealState::Sealed;
        cluster.wait_for_node_statuses("joined", |nodes| nodes.iter().filter(is_sealed).count() == 3).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        let creator = new_client(&cluster, &cluster.administrator).unwrap();
        let worker =
            spawn_create_key_worker(creator, "tenants/default/keys/w", &cluster.folder.join("creator.jsonl")).unwrap();
        for (promoted, demoted, voters) in
            [("4,5,6", "1,2,3", [4, 5, 6]), ("1,2,3", "4,5,6", [1, 2, 3]), ("4,5,6", "1,2,3", [4, 5, 6])]
        {
            worker.wait_for_more_successes(20).await.unwrap();
            let since = now_us();
            let output = run_operator_command(&cluster, &["promote", promoted, "--in-place-of", demoted]);
            assert!(output.contains(&format!("nodes {}, {} and {} vote", voters[0], voters[1], voters[2])), "{output}");
            worker.wait_for_more_successes(20).await.unwrap();
            let status = cluster.status().await.unwrap();
            assert!(voter_ids(&status.nodes) == voters && voters.contains(&status.leader), "{status:?}");
            let gap = longest_success_gap_ms(&read_journal(&worker.journal).unwrap(), since).unwrap();
            assert!(gap < SWITCH_MS_MAX, "{promoted} in the place of {demoted}: {gap} ms without an answer");
        }
        for (promoted, demoted) in [("4,5,6", "1,2,3"), ("4", "1")] {
            let output = run_operator_command(&cluster, &["promote", promoted, "--in-place-of", demoted]);
            assert!(output.contains("nothing was changed") && output.contains("exchange the two lists"), "{output}");
        }
        let output = operator_command_error(&cluster, &["promote", "1", "--in-place-of", "4,5,6"]);
        assert!(output.contains("only node 1 would vote") && output.contains("--yes"), "{output}");
        let journal = read_journal(&worker.stop_and_get_journal_path().await.unwrap()).unwrap();
        // Kill the former voters, so that only the data of the new voters is left.
        for id in [1, 2, 3] {
            cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let tool = cluster.cli_at_node_as(5, &cluster.administrator).unwrap();
        let found = tool.must(&["key", "list", "--output", "json"]).unwrap().text();
        let lost: Vec<_> = journal.iter().filter(|one| one.ok && !found.contains(&format!("{}\"", one.what))).collect();
        assert!(lost.is_empty() && journal.iter().filter(|one| one.ok).count() >= 100, "{lost:?}");
        let output = operator_command_error(&cluster, &["promote", "1,2,3", "--in-place-of", "4,5,6"]);
        assert!(output.contains("node 1 does not answer: nothing was changed"), "{output}");
    });
}
