//! Runs every code block of the runbooks in `deploy/runbooks`, unchanged and in order.

mod certificates;
mod desk;

use claviger_harness::ceremony::open_share;
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::node::Node;
use claviger_harness::openpgp::Keys;
use claviger_harness::pki::uri;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::s3::Bucket;
use claviger_harness::stage::{WITNESS, alone, create, decrypt_as, encrypt, valid_calls};
use claviger_proto::v1::{MemberRole, NodeStatus, SealState};
use desk::{Block, Desk, is, lineage};
use std::path::Path;
use std::time::Instant;

#[test]
fn a_node_that_was_restarted_is_opened() {
    alone(async {
        let mut desk = Desk::open("runbook-restarted").await;
        desk.cluster.node_mut(2).unwrap().kill().unwrap();
        desk.cluster.restart(2).await.unwrap();
        assert!(is(&desk.nodes().await, 2, SealState::Sealed));
        desk.follow("restarted").await;
        assert!(is(&desk.nodes().await, 2, SealState::Open));
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn a_lost_node_is_replaced_and_the_new_one_is_opened() {
    alone(async {
        let mut desk = Desk::open("runbook-lost").await.with("LOST", 3).with("NEW", 4);
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        desk.puts_an_old_disk_back(3).await;
        desk.cluster.nodes.retain(|node| node.id() != 3);
        desk.follow("old-disk").await;
        desk.follow("lost-node").await;
        let nodes = desk.nodes().await;
        assert!(nodes.iter().any(|node| node.node == 3 && node.wanted() == MemberRole::Retired));
        let clear = decrypt_as(&desk.cluster, 4, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
    });
}

#[test]
fn a_node_whose_disk_is_damaged_says_so_and_is_replaced() {
    alone(async {
        let mut desk = Desk::open("runbook-damaged").await.with("LOST", 2).with("NEW", 4);
        let node = desk.cluster.node_mut(2).unwrap();
        node.kill().unwrap();
        damage(&node.settings.data);
        let node = desk.cluster.nodes.iter_mut().find(|node| node.id() == 2).unwrap();
        node.start(&desk.cluster.folder).unwrap();
        let (status, said) = node.wait_end(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && said.contains("is damaged"), "{status}: {said}");
        desk.cluster.nodes.retain(|node| node.id() != 2);
        desk.follow("lost-node").await;
        valid_calls(&desk.cluster).await.unwrap();
    });
}

/// Corrupts every RocksDB `MANIFEST` file under `data`.
fn damage(data: &Path) {
    let mut folders = vec![data.to_owned()];
    let mut manifests = 0;
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()) {
            if entry.is_dir() {
                folders.push(entry);
            } else if entry.file_name().is_some_and(|name| name.to_string_lossy().starts_with("MANIFEST")) {
                std::fs::write(&entry, b"not what it was").unwrap();
                manifests += 1;
            }
        }
    }
    assert!(manifests > 0, "there is a database");
}

#[test]
fn three_nodes_become_five_one_of_them_moves_and_another_leaves() {
    alone(async {
        let mut desk = Desk::open("runbook-five").await;
        for id in [4, 5] {
            desk = desk.with("NEW", id);
            desk.follow("grow-to-five").await;
        }
        assert_eq!(desk.nodes().await.iter().filter(|node| node.votes).count(), 5);
        desk.follow("move-node").await;
        assert!(is(&desk.nodes().await, 5, SealState::Open));
        desk = desk.with("GONE", 2);
        desk.follow("remove-node").await;
        let (status, said) = desk.cluster.node_mut(2).unwrap().wait_end(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && said.contains("was removed from its cluster"), "{status}: {said}");
        let voters: Vec<u64> = desk.nodes().await.iter().filter(|node| node.votes).map(|node| node.node).collect();
        assert_eq!(voters, [1, 3, 4, 5]);
    });
}

#[test]
fn a_node_in_a_second_region_stores_and_answers_and_does_not_vote() {
    alone(async {
        let mut desk = Desk::open("runbook-second-region").await.with("CLAVIGERD_NODE_LOCATION", "eu-west");
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        desk = desk.with("NEW", 4);
        desk.follow("second-region").await;
        // The other nodes learn its location a moment later.
        let is_far = |node: &NodeStatus| node.node == 4 && !node.votes && node.location == "eu-west";
        let found = desk.cluster.settled("in its region", |nodes| nodes.iter().any(is_far)).await.unwrap();
        assert!(found.nodes.iter().any(|node| node.node == 4 && node.state() == SealState::Open));
        assert_eq!(decrypt_as(&desk.cluster, 4, &desk.cluster.service, WITNESS, &sealed).await.unwrap(), b"before");
    });
}

#[test]
fn all_votes_move_to_other_nodes_and_back() {
    alone(async {
        let mut desk = Desk::open("runbook-switch").await.with("COME", "4,5,6").with("GO", "1,2,3");
        for id in [4, 5, 6] {
            desk.cluster.join(id).await.unwrap();
        }
        let joined = |nodes: &[NodeStatus]| nodes.iter().filter(|node| node.reachable && node.seated).count() == 6;
        desk.cluster.settled("joined", joined).await.unwrap();
        desk.follow("switch-region").await;
        let voters: Vec<u64> = desk.nodes().await.iter().filter(|node| node.votes).map(|node| node.node).collect();
        assert_eq!(voters, [1, 2, 3]);
    });
}

#[test]
fn new_shares_are_dealt_and_open_a_node_that_was_restarted() {
    alone(async {
        let mut desk = Desk::open("runbook-new-shares").await;
        desk.follow("new-shares").await;
        desk.cluster.node_mut(2).unwrap().kill().unwrap();
        desk.cluster.restart(2).await.unwrap();
        let ada = desk.cluster.custodians[0].clone();
        let old = ada.offer(desk.cluster.node(2).unwrap().address(), &desk.cluster.share(&ada)).unwrap();
        assert!(old.code == 1 && old.stderr.contains("opens nothing now"), "{}", old.stderr);
        desk.follow("restarted").await;
        assert!(is(&desk.nodes().await, 2, SealState::Open));
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn a_cluster_whose_old_shares_were_destroyed_too_early_is_saved_while_it_is_open() {
    alone(async {
        let mut desk = Desk::open("runbook-shares-lost").await.with("KEY", WITNESS);
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        std::fs::write(desk.cluster.folder.join("letter.clav"), &sealed).unwrap();
        desk.destroys_old_shares_too_early();
        let late = desk.cluster.custodians[4].uri();
        desk = desk.with("LATE", late);
        desk.follow("shares-lost").await;
        assert_eq!(std::fs::read(desk.cluster.folder.join("letter.txt")).unwrap(), b"before");
        desk.cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
        desk.cluster.start_nodes().await.unwrap();
        for name in ["ada", "ben", "cleo"] {
            let [old, new] = ["", "new-shares/"].map(|at| desk.cluster.folder.join(format!("{at}{name}.share")));
            std::fs::rename(new, old).unwrap();
        }
        desk.follow("restarted").await;
        let clear = decrypt_as(&desk.cluster, 1, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
    });
}

#[test]
fn a_share_is_read_with_age_and_gpg_alone() {
    alone(async {
        let mut desk = Desk::open("runbook-share").await;
        let (ada, ben) = (desk.cluster.custodians[0].clone(), desk.cluster.custodians[1].clone());
        let shares = [&ada, &ben].map(|who| open_share(who, &desk.cluster.share(who)).unwrap());
        let (keys, folder) = (Keys::at(desk.cluster.folder.path()).unwrap(), desk.cluster.folder.path().to_owned());
        keys.make("ben").unwrap();
        let code = "gpg --batch --quiet --trust-model always --armor --encrypt --recipient ben ben.custodian && mv ben.custodian.asc ben.custodian";
        desk.run("open-a-share", &Block { who: "custodian ben".into(), code: code.into() });
        for (who, share) in [ada, ben].iter().zip(shares) {
            desk = desk.with("NAME", &who.name);
            desk.follow("open-a-share").await;
            let clear = std::fs::read(folder.join(format!("{}.clear", who.name))).unwrap();
            assert_eq!(clear, share.to_payload().expose(), "{}", who.name);
        }
    });
}

#[test]
fn nodes_that_have_hsms_come_up_with_nobody_there() {
    alone(async {
        let mut desk = Desk::open("runbook-hsm").await;
        desk.follow("hsm").await;
        desk.cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
        desk.cluster.start_nodes().await.unwrap();
        desk.all_are_open().await;
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn everything_is_sealed_kept_and_opened_again() {
    alone(async {
        let mut desk = Desk::open("runbook-seal").await;
        let lineage = lineage(&desk.cluster).await;
        desk = desk.with("LINEAGE", lineage).with("AUDITOR", uri("operator", "audit"));
        desk.follow("keep-a-snapshot").await;
        let bucket = Bucket::start(&desk.cluster.folder).unwrap();
        for (name, value) in bucket.settings() {
            desk = desk.with(name, value);
        }
        desk = desk.with("BACKUPS", bucket.url());
        desk.follow("backups").await;
        desk.follow("seal-everything").await;
        let sealed = "
            claviger-backup once
            claviger-backup list | wc --lines | grep --line-regexp 2
            mkdir backups
            claviger-backup run --to backups &
            until ls backups/*.snapshot; do sleep 0.1; done
            kill $!
            wait $!";
        desk = desk.with("CLAVIGER_BACKUP_TO", bucket.url());
        desk.run("a sealed cluster", &Block { who: "auditor".into(), code: sealed.into() });
        assert!([1, 2, 3].iter().all(|id| desk.cluster.node(*id).is_ok()));
        let nodes = desk.nodes().await;
        assert!([1, 2, 3].iter().all(|id| is(&nodes, *id, SealState::Sealed)), "{nodes:?}");
        desk.follow("restarted").await;
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn one_survivor_of_three_goes_on_alone_and_grows_again() {
    alone(async {
        let mut desk = Desk::open("runbook-quorum").await;
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        let survivor = desk.cluster.node(1).unwrap().address();
        desk = desk.with("SURVIVOR", survivor);
        let refused = desk.tool("operator").run(&["operator", "recover", "--addr", &survivor.to_string()]).unwrap();
        assert!(refused.code != 0 && refused.stderr.contains("still answer"), "{}", refused.text());
        for id in [2, 3] {
            desk.cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let status = desk.tool("operator").run(&["operator", "status"]).unwrap();
        assert!(status.code == 3 && status.text().contains("NO MAJORITY: 2 of 3 nodes"), "{}", status.text());
        let mut lost = desk.cluster.nodes.split_off(1);
        desk.follow("quorum-lost").await;
        let clear = decrypt_as(&desk.cluster, 1, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
        valid_calls(&desk.cluster).await.unwrap();
        // The lost nodes come back together. By their own member list they would be a majority.
        lost.iter_mut().for_each(|node| node.start(&desk.cluster.folder).unwrap());
        for node in &mut lost {
            let (_, said) = node.wait_end(SETTLED_WITHIN).unwrap();
            assert!(said.contains("this node was removed from its cluster"), "{said}");
        }
        desk = desk.with("NEW", 4);
        desk.follow("grow-to-five").await;
        let clear = decrypt_as(&desk.cluster, 4, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
    });
}

#[test]
fn the_second_region_goes_on_when_the_first_is_lost() {
    alone(async {
        let mut desk = Desk::open("runbook-region-lost").await;
        for id in [4, 5, 6] {
            desk.cluster.join(id).await.unwrap();
        }
        let joined = |nodes: &[NodeStatus]| [4, 5, 6].iter().all(|id| is(nodes, *id, SealState::Sealed));
        desk.cluster.settled("joined and sealed", joined).await.unwrap();
        desk.cluster.open().await.unwrap();
        let (sealed, since) = (encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap(), Instant::now());
        // Wait until all members can read the mandate, and the remote nodes have caught up.
        while !desk.is_followed().await {
            assert!(since.elapsed() < SETTLED_WITHIN, "the remote nodes do not catch up");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        for id in [1, 2, 3] {
            desk.cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let mut lost: Vec<Node> = desk.cluster.nodes.drain(..3).collect();
        // The node with the longest log survives. If the logs are equally long, any node will do.
        let status = desk.cluster.status().await.unwrap();
        let far = status.nodes.iter().filter(|node| node.reachable);
        let survivor = far.max_by_key(|node| node.last_log_index).unwrap().node;
        let stay: Vec<String> = [4, 5, 6].iter().filter(|id| **id != survivor).map(u64::to_string).collect();
        let address = desk.cluster.node(survivor).unwrap().address();
        desk = desk.with("SURVIVOR", address).with("STAY", stay.join(","));
        desk.follow("region-lost").await;
        for id in [4, 5, 6] {
            let clear = decrypt_as(&desk.cluster, id, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
            assert_eq!(clear, b"before", "node {id}");
        }
        let voters: Vec<u64> = desk.nodes().await.iter().filter(|node| node.votes).map(|node| node.node).collect();
        assert_eq!(voters, [4, 5, 6]);
        valid_calls(&desk.cluster).await.unwrap();
        lost.iter_mut().for_each(|node| node.start(&desk.cluster.folder).unwrap());
        for node in &mut lost {
            let (_, said) = node.wait_end(SETTLED_WITHIN).unwrap();
            assert!(said.contains("this node was removed from its cluster"), "{said}");
        }
    });
}

#[test]
fn two_that_went_on_alone_end_when_they_meet_and_one_of_them_is_kept() {
    alone(async {
        let mut desk = Desk::open("runbook-torn").await;
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        for id in [2, 3] {
            desk.cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let (mut desk, mut lost) = desk.goes_on_alone(1).await;
        let [mut kept] = <[_; 1]>::try_from(std::mem::take(&mut desk.cluster.nodes)).unwrap_or_else(|_| panic!());
        kept.kill().unwrap();
        lost.retain(|node| node.id() == 2);
        desk.cluster.nodes = lost;
        desk.cluster.restart(2).await.unwrap();
        let (mut desk, _) = desk.goes_on_alone(2).await;
        kept.start(&desk.cluster.folder).unwrap();
        for node in desk.cluster.nodes.iter_mut().chain([&mut kept]) {
            let (_, said) = node.wait_end(SETTLED_WITHIN).unwrap();
            assert!(said.contains("two nodes have each begun generation 2"), "{said}");
        }
        let address = kept.address();
        desk.cluster.nodes = vec![kept];
        desk = desk.with("SURVIVOR", address);
        desk.follow("torn").await;
        let clear = decrypt_as(&desk.cluster, 1, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn a_snapshot_is_given_to_a_new_node_that_goes_on_with_it() {
    alone(async {
        let mut desk = Desk::open("runbook-restore").await;
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"before").await.unwrap();
        let lineage = lineage(&desk.cluster).await;
        desk = desk.with("LINEAGE", lineage).with("NEW", 9);
        desk.follow("keep-a-snapshot").await;
        create(&desk.cluster, "tenants/default/keys/after").await.unwrap();
        desk.follow("new-shares").await;
        desk.takes_up_the_old_shares();
        desk.cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
        desk.peers = desk.cluster.nodes[0].settings.members.clone();
        desk.cluster.nodes.clear();
        desk.follow("nothing-left").await;
        desk.peers.clear();
        let clear = decrypt_as(&desk.cluster, 9, &desk.cluster.service, WITNESS, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
        valid_calls(&desk.cluster).await.unwrap();
        assert!(
            encrypt(&desk.cluster, 9, "tenants/default/keys/after", b"x").await.is_err(),
            "what came after is lost"
        );
        desk.cluster.node_mut(9).unwrap().kill().unwrap();
        desk.cluster.restart(9).await.unwrap();
        let (ada, newer) = (desk.cluster.custodians[0].clone(), desk.cluster.folder.join("ada.newer"));
        let newer = ada.offer(desk.cluster.node(9).unwrap().address(), &newer).unwrap();
        assert!(
            newer.code == 1 && newer.stderr.contains("epoch"),
            "only the shares from the time of the snapshot open it: {}",
            newer.stderr
        );
        desk.follow("restarted").await;
        desk = desk.with("NEW", 10);
        desk.follow("grow-to-five").await;
    });
}

#[test]
fn a_restore_is_rehearsed_beside_the_cluster_which_goes_on() {
    alone(async {
        let mut desk = Desk::open("runbook-rehearsal").await.with("KEY", WITNESS).with("NEW", 9);
        let sealed = encrypt(&desk.cluster, 1, WITNESS, b"known").await.unwrap();
        std::fs::write(desk.cluster.folder.join("letter.clav"), &sealed).unwrap();
        let lineage = lineage(&desk.cluster).await;
        desk = desk.with("LINEAGE", lineage).with("BACKUPS", "backups");
        let saves = "mkdir backups && claviger-backup once --to backups";
        desk.run("a backup", &Block { who: "auditor".into(), code: saves.into() });
        let real = std::mem::take(&mut desk.cluster.nodes);
        desk.follow("rehearse-a-restore").await;
        assert_eq!(std::fs::read(desk.cluster.folder.join("letter.txt")).unwrap(), b"known");
        // Now the copy is in its second generation. The custodians' tools must not remember that.
        desk.cluster.node_mut(9).unwrap().kill().unwrap();
        desk.cluster.restart(9).await.unwrap();
        desk.follow("restarted").await;
        let mut copy = desk.cluster.nodes.remove(0);
        copy.kill().unwrap();
        copy.settings.members.extend_from_slice(&real[0].settings.members);
        copy.write_config().unwrap();
        copy.start(&desk.cluster.folder).unwrap();
        let (status, said) = copy.wait_end(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && said.contains("has reached the real cluster"), "{status}: {said}");
        desk.cluster.nodes = real;
        desk.cluster.node_mut(2).unwrap().kill().unwrap();
        desk.cluster.restart(2).await.unwrap();
        desk.follow("restarted").await;
        valid_calls(&desk.cluster).await.unwrap();
    });
}

#[test]
fn every_runbook_is_in_the_list_and_followed_by_a_test() {
    let folder = format!("{}/../../deploy/runbooks", env!("CARGO_MANIFEST_DIR"));
    let list = std::fs::read_to_string(Path::new(&folder).join("README.md")).unwrap();
    let here = concat!(include_str!("runbooks.rs"), include_str!("runbooks/certificates.rs"));
    for entry in std::fs::read_dir(&folder).unwrap() {
        let file = entry.unwrap().file_name().into_string().unwrap();
        let name = file.trim_end_matches(".md");
        assert!(name == "README" || list.contains(&format!("({file})")), "{file} is not in the list");
        assert!(
            name == "README" || here.contains(&format!("follow_runbook(\"{name}\")")),
            "{file} is followed by no test"
        );
    }
}
