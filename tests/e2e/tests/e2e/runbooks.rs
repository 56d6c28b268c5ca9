//! Runs every code block of the runbooks in `deploy/runbooks`, unchanged and in order.

mod appointment;
mod certificates;
mod runbook_shell;

use claviger_harness::ceremony::decrypt_share_file;
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::node::NodeProcess;
use claviger_harness::openpgp::GpgKeyring;
use claviger_harness::pki::identity_uri;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::s3::S3Bucket;
use claviger_proto::v1::{MemberRole, NodeStatus, SealState};
use runbook_shell::{CodeBlock, RunbookShell, lineage_hex, node_has_seal_state};
use std::path::Path;
use std::time::Instant;

#[test]
fn a_node_that_was_restarted_is_opened() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-restarted").await;
        shell.cluster.node_mut(2).unwrap().kill().unwrap();
        shell.cluster.start_stopped_node(2).await.unwrap();
        let is_sealed = |nodes: &[NodeStatus]| node_has_seal_state(nodes, 2, SealState::Sealed);
        shell.cluster.wait_for_node_statuses("sealed", is_sealed).await.unwrap();
        shell.follow_runbook("restarted").await;
        // Its commands only read. `audit::budget` fills the disks.
        shell.follow_runbook("disk-full").await;
        assert!(node_has_seal_state(&shell.node_statuses().await, 2, SealState::Open));
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn a_lost_node_is_replaced_and_the_new_one_is_opened() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-lost")
            .await
            .with_variable("LOST", 3)
            .with_variable("NEW", 4);
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        shell.roll_back_disk_and_assert_exit(3).await;
        shell.cluster.nodes.retain(|node| node.id() != 3);
        shell.follow_runbook("old-disk").await;
        shell.follow_runbook("lost-node").await;
        let nodes = shell.node_statuses().await;
        assert!(nodes.iter().any(|node| node.node == 3 && node.wanted() == MemberRole::Retired));
        let clear = decrypt_as(&shell.cluster, 4, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
    });
}

#[test]
fn node_with_a_damaged_disk_reports_it_and_is_replaced() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-damaged")
            .await
            .with_variable("LOST", 2)
            .with_variable("NEW", 4);
        let node = shell.cluster.node_mut(2).unwrap();
        node.kill().unwrap();
        corrupt_manifests(&node.settings.data);
        let node = shell.cluster.nodes.iter_mut().find(|node| node.id() == 2).unwrap();
        node.spawn(&shell.cluster.folder).unwrap();
        let (status, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && log.contains("is damaged"), "{status}: {log}");
        shell.cluster.nodes.retain(|node| node.id() != 2);
        shell.follow_runbook("lost-node").await;
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

/// Corrupts every RocksDB `MANIFEST` file under `data`.
fn corrupt_manifests(data: &Path) {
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
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-five").await;
        for id in [4, 5] {
            shell = shell.with_variable("NEW", id);
            shell.follow_runbook("grow-to-five").await;
        }
        assert_eq!(shell.node_statuses().await.iter().filter(|node| node.votes).count(), 5);
        shell.follow_runbook("move-node").await;
        assert!(node_has_seal_state(&shell.node_statuses().await, 5, SealState::Open));
        shell = shell.with_variable("GONE", 2);
        shell.follow_runbook("remove-node").await;
        let (status, log) = shell.cluster.node_mut(2).unwrap().wait_for_exit(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && log.contains("was removed from its cluster"), "{status}: {log}");
        let voters: Vec<u64> =
            shell.node_statuses().await.iter().filter(|node| node.votes).map(|node| node.node).collect();
        assert_eq!(voters, [1, 3, 4, 5]);
    });
}

#[test]
fn a_node_in_a_second_region_stores_and_answers_and_does_not_vote() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-second-region")
            .await
            .with_variable("CLAVIGERD_NODE_LOCATION", "eu-west");
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        shell = shell.with_variable("NEW", 4);
        shell.follow_runbook("second-region").await;
        // The other nodes learn its location a moment later.
        let is_far = |node: &NodeStatus| node.node == 4 && !node.votes && node.location == "eu-west";
        let found =
            shell.cluster.wait_for_node_statuses("in its region", |nodes| nodes.iter().any(is_far)).await.unwrap();
        assert!(found.nodes.iter().any(|node| node.node == 4 && node.state() == SealState::Open));
        assert_eq!(decrypt_as(&shell.cluster, 4, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap(), b"before");
    });
}

#[test]
fn all_votes_move_to_other_nodes_and_back() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-switch")
            .await
            .with_variable("COME", "4,5,6")
            .with_variable("GO", "1,2,3");
        for id in [4, 5, 6] {
            shell.cluster.join_new_node(id).await.unwrap();
        }
        let joined = |nodes: &[NodeStatus]| nodes.iter().filter(|node| node.reachable && node.seated).count() == 6;
        shell.cluster.wait_for_node_statuses("joined", joined).await.unwrap();
        shell.follow_runbook("switch-region").await;
        let are_back =
            |nodes: &[NodeStatus]| nodes.iter().filter(|node| node.votes).map(|node| node.node).eq([1, 2, 3]);
        shell.cluster.wait_for_node_statuses("switched back", are_back).await.unwrap();
    });
}

#[test]
fn new_shares_are_dealt_and_open_a_node_that_was_restarted() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-new-shares").await;
        shell.follow_runbook("new-shares").await;
        shell.cluster.node_mut(2).unwrap().kill().unwrap();
        shell.cluster.start_stopped_node(2).await.unwrap();
        let ada = shell.cluster.custodians[0].clone();
        let old =
            ada.offer_share(shell.cluster.node(2).unwrap().client_address(), &shell.cluster.share_path(&ada)).unwrap();
        assert!(old.code == 1 && old.stderr.contains("can no longer open the cluster"), "{}", old.stderr);
        shell.follow_runbook("restarted").await;
        assert!(node_has_seal_state(&shell.node_statuses().await, 2, SealState::Open));
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn a_cluster_whose_old_shares_were_destroyed_too_early_is_saved_while_it_is_open() {
    block_on_test_with_timeout(async {
        let mut shell =
            RunbookShell::start_with_open_cluster("runbook-shares-lost").await.with_variable("KEY", TEST_KEY);
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        std::fs::write(shell.cluster.folder.join("letter.clav"), &sealed).unwrap();
        shell.destroy_old_shares_too_early();
        let late = shell.cluster.custodians[4].uri();
        shell = shell.with_variable("LATE", late);
        shell.follow_runbook("shares-lost").await;
        assert_eq!(std::fs::read(shell.cluster.folder.join("letter.txt")).unwrap(), b"before");
        shell.cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
        shell.cluster.start_nodes().await.unwrap();
        for name in ["ada", "ben", "cleo"] {
            let [old, new] = ["", "new-shares/"].map(|at| shell.cluster.folder.join(format!("{at}{name}.share")));
            std::fs::rename(new, old).unwrap();
        }
        shell.follow_runbook("restarted").await;
        let clear = decrypt_as(&shell.cluster, 1, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
    });
}

#[test]
fn a_share_is_read_with_age_and_gpg_alone() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-share").await;
        let (ada, ben) = (shell.cluster.custodians[0].clone(), shell.cluster.custodians[1].clone());
        let shares = [&ada, &ben].map(|who| decrypt_share_file(who, &shell.cluster.share_path(who)).unwrap());
        let (keys, folder) =
            (GpgKeyring::create(shell.cluster.folder.path()).unwrap(), shell.cluster.folder.path().to_owned());
        keys.generate_key("ben").unwrap();
        let code = "gpg --batch --quiet --trust-model always --armor --encrypt --recipient ben ben.custodian && mv ben.custodian.asc ben.custodian";
        shell.run_block("open-a-share", &CodeBlock { who: "custodian ben".into(), code: code.into() });
        for (who, share) in [ada, ben].iter().zip(shares) {
            shell = shell.with_variable("NAME", &who.name);
            shell.follow_runbook("open-a-share").await;
            let clear = std::fs::read(folder.join(format!("{}.clear", who.name))).unwrap();
            assert_eq!(clear, share.to_payload().expose(), "{}", who.name);
        }
    });
}

#[test]
fn nodes_with_hsms_open_unattended() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-hsm").await;
        shell.follow_runbook("hsm").await;
        shell.cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
        shell.cluster.start_nodes().await.unwrap();
        shell.wait_until_all_open().await;
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
#[ignore = "needs an S3 server: make test-external"]
fn cluster_is_backed_up_sealed_and_opened_again() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-seal").await;
        let lineage = lineage_hex(&shell.cluster).await;
        shell = shell.with_variable("LINEAGE", lineage).with_variable("AUDITOR", identity_uri("operator", "audit"));
        let bucket = S3Bucket::start_server_and_create_bucket(&shell.cluster.folder).unwrap();
        for (name, value) in bucket.environment() {
            shell = shell.with_variable(name, value);
        }
        shell = shell.with_variable("BACKUPS", bucket.url());
        shell.follow_runbook("backups").await;
        shell.follow_runbook("seal-everything").await;
        let sealed = "
            claviger-backup once
            claviger-backup list | wc --lines | grep --line-regexp 2
            mkdir backups
            claviger-backup run --to backups &
            until ls backups/*.snapshot; do sleep 0.1; done
            kill -HUP $!
            kill $!
            wait $!";
        shell = shell.with_variable("CLAVIGER_BACKUP_TO", bucket.url());
        shell.run_block("a sealed cluster", &CodeBlock { who: "auditor".into(), code: sealed.into() });
        assert!([1, 2, 3].iter().all(|id| shell.cluster.node(*id).is_ok()));
        let nodes = shell.node_statuses().await;
        assert!([1, 2, 3].iter().all(|id| node_has_seal_state(&nodes, *id, SealState::Sealed)), "{nodes:?}");
        shell.follow_runbook("restarted").await;
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn single_survivor_recovers_from_quorum_loss_and_grows_again() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-quorum").await;
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        let survivor = shell.cluster.node(1).unwrap().client_address();
        shell = shell.with_variable("SURVIVOR", survivor);
        let refused =
            shell.tool_for_person("operator").run(&["operator", "recover", "--addr", &survivor.to_string()]).unwrap();
        assert!(refused.code != 0 && refused.stderr.contains("still answer"), "{}", refused.text());
        for id in [2, 3] {
            shell.cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let status = shell.tool_for_person("operator").run(&["operator", "status"]).unwrap();
        assert!(status.code == 3 && status.text().contains("NO MAJORITY: 2 of 3 nodes"), "{}", status.text());
        let mut lost = shell.cluster.nodes.split_off(1);
        shell.follow_runbook("quorum-lost").await;
        let clear = decrypt_as(&shell.cluster, 1, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
        // The lost nodes come back together. By their own member list they would be a majority.
        lost.iter_mut().for_each(|node| node.spawn(&shell.cluster.folder).unwrap());
        for node in &mut lost {
            let (_, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
            assert!(log.contains("this node was removed from its cluster"), "{log}");
        }
        shell = shell.with_variable("NEW", 4);
        shell.follow_runbook("grow-to-five").await;
        let clear = decrypt_as(&shell.cluster, 4, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
    });
}

#[test]
fn second_region_recovers_when_the_first_is_lost() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-region-lost").await;
        for id in [4, 5, 6] {
            shell.cluster.join_new_node(id).await.unwrap();
        }
        let joined =
            |nodes: &[NodeStatus]| [4, 5, 6].iter().all(|id| node_has_seal_state(nodes, *id, SealState::Sealed));
        shell.cluster.wait_for_node_statuses("joined and sealed", joined).await.unwrap();
        shell.cluster.open_with_shares().await.unwrap();
        let (sealed, since) =
            (encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap(), Instant::now());
        // Wait until all members can read the mandate, and the remote nodes have caught up.
        while !shell.are_all_ready_for_multi_node_mandate().await {
            assert!(since.elapsed() < SETTLED_WITHIN, "the remote nodes do not catch up");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        for id in [1, 2, 3] {
            shell.cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let mut lost: Vec<NodeProcess> = shell.cluster.nodes.drain(..3).collect();
        shell.follow_runbook("region-lost").await;
        for id in [4, 5, 6] {
            let clear = decrypt_as(&shell.cluster, id, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
            assert_eq!(clear, b"before", "node {id}");
        }
        let voters: Vec<u64> =
            shell.node_statuses().await.iter().filter(|node| node.votes).map(|node| node.node).collect();
        assert_eq!(voters, [4, 5, 6]);
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
        lost.iter_mut().for_each(|node| node.spawn(&shell.cluster.folder).unwrap());
        for node in &mut lost {
            let (_, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
            assert!(log.contains("this node was removed from its cluster"), "{log}");
        }
    });
}

#[test]
fn two_separately_recovered_nodes_exit_when_they_meet_and_one_is_kept() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-torn").await;
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        for id in [2, 3] {
            shell.cluster.node_mut(id).unwrap().kill().unwrap();
        }
        let (mut shell, mut lost) = shell.recover_single_node(1).await;
        let [mut kept] = <[_; 1]>::try_from(std::mem::take(&mut shell.cluster.nodes)).unwrap_or_else(|_| panic!());
        kept.kill().unwrap();
        lost.retain(|node| node.id() == 2);
        shell.cluster.nodes = lost;
        shell.cluster.start_stopped_node(2).await.unwrap();
        let (mut shell, _) = shell.recover_single_node(2).await;
        kept.spawn(&shell.cluster.folder).unwrap();
        for node in shell.cluster.nodes.iter_mut().chain([&mut kept]) {
            let (_, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
            assert!(log.contains("two nodes have each begun generation 2"), "{log}");
        }
        let address = kept.client_address();
        shell.cluster.nodes = vec![kept];
        shell = shell.with_variable("SURVIVOR", address);
        shell.follow_runbook("torn").await;
        let clear = decrypt_as(&shell.cluster, 1, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn new_node_recovers_the_cluster_from_a_snapshot() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-restore").await;
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"before").await.unwrap();
        let lineage = lineage_hex(&shell.cluster).await;
        shell = shell.with_variable("LINEAGE", lineage).with_variable("NEW", 9);
        shell.follow_runbook("backups#Save one snapshot manually").await;
        ensure_key(&shell.cluster, "tenants/default/keys/after").await.unwrap();

        let root = shell.tool_for_person("administrator").in_folder(shell.cluster.folder.path());
        root.must(&["key", "rotate", TEST_KEY]).unwrap();
        root.must_line("operator snapshot save --out newer.snapshot").unwrap();
        let lost = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"after").await.unwrap();
        std::fs::write(shell.cluster.folder.join("lost.clav"), lost).unwrap();

        shell.follow_runbook("new-shares").await;
        shell.restore_old_share_files();
        shell.cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
        shell.peers = shell.cluster.nodes[0].settings.members.clone();
        shell.cluster.nodes.clear();
        shell.follow_runbook("nothing-left").await;
        shell.peers.clear();
        let clear = decrypt_as(&shell.cluster, 9, &shell.cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"before");
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
        assert!(
            encrypt_as_service(&shell.cluster, 9, "tenants/default/keys/after", b"x").await.is_err(),
            "what came after is lost"
        );
        shell.follow_runbook("lost-version#A generated key").await;
        shell.follow_runbook("lost-version#Afterwards").await;
        assert_eq!(std::fs::read(shell.cluster.folder.join("recovered/lost")).unwrap(), b"after");

        shell.cluster.node_mut(9).unwrap().kill().unwrap();
        shell.cluster.start_stopped_node(9).await.unwrap();
        let (ada, newer) = (shell.cluster.custodians[0].clone(), shell.cluster.folder.join("ada.newer"));
        let newer = ada.offer_share(shell.cluster.node(9).unwrap().client_address(), &newer).unwrap();
        assert!(
            newer.code == 1 && newer.stderr.contains("epoch"),
            "only the shares from the time of the snapshot open it: {}",
            newer.stderr
        );
        shell.follow_runbook("restarted").await;
        shell = shell.with_variable("NEW", 10);
        shell.follow_runbook("grow-to-five").await;
    });
}

#[test]
fn restore_rehearsal_does_not_disturb_the_running_cluster() {
    block_on_test_with_timeout(async {
        let mut shell = RunbookShell::start_with_open_cluster("runbook-rehearsal")
            .await
            .with_variable("KEY", TEST_KEY)
            .with_variable("NEW", 9);
        let sealed = encrypt_as_service(&shell.cluster, 1, TEST_KEY, b"known").await.unwrap();
        std::fs::write(shell.cluster.folder.join("letter.clav"), &sealed).unwrap();
        let lineage = lineage_hex(&shell.cluster).await;
        shell = shell.with_variable("LINEAGE", lineage).with_variable("BACKUPS", "backups");
        let saves = "mkdir backups && claviger-backup once --to backups";
        shell.run_block("a backup", &CodeBlock { who: "auditor".into(), code: saves.into() });
        let real = std::mem::take(&mut shell.cluster.nodes);
        shell.follow_runbook("rehearse-a-restore").await;
        assert_eq!(std::fs::read(shell.cluster.folder.join("letter.txt")).unwrap(), b"known");
        // Now the copy is in its second generation. The custodians' tools must not remember that.
        shell.cluster.node_mut(9).unwrap().kill().unwrap();
        shell.cluster.start_stopped_node(9).await.unwrap();
        shell.follow_runbook("restarted").await;
        let mut copy = shell.cluster.nodes.remove(0);
        copy.kill().unwrap();
        copy.settings.members.extend_from_slice(&real[0].settings.members);
        copy.write_config().unwrap();
        copy.spawn(&shell.cluster.folder).unwrap();
        let (status, log) = copy.wait_for_exit(SETTLED_WITHIN).unwrap();
        assert!(status == 3 && log.contains("has reached the real cluster"), "{status}: {log}");
        shell.cluster.nodes = real;
        shell.cluster.node_mut(2).unwrap().kill().unwrap();
        shell.cluster.start_stopped_node(2).await.unwrap();
        shell.follow_runbook("restarted").await;
        check_all_open_nodes_decrypt(&shell.cluster).await.unwrap();
    });
}

#[test]
fn every_runbook_is_in_the_list_and_followed_by_a_test() {
    let folder = format!("{}/../../deploy/runbooks", env!("CARGO_MANIFEST_DIR"));
    let list = std::fs::read_to_string(Path::new(&folder).join("README.md")).unwrap();
    let here = concat!(
        include_str!("runbooks.rs"),
        include_str!("runbooks/appointment.rs"),
        include_str!("runbooks/certificates.rs")
    );
    let scripts = concat!(
        include_str!("../../../years/appointment.py"),
        include_str!("../../../protocols/test_lost_keys.py"),
        include_str!("../../pages/cluster/regions.sh"),
        include_str!("../../pages/cluster/upkeep.sh")
    );
    for entry in std::fs::read_dir(&folder).unwrap() {
        let file = entry.unwrap().file_name().into_string().unwrap();
        let name = file.trim_end_matches(".md");
        assert!(name == "README" || list.contains(&format!("({file})")), "{file} is not in the list");
        assert!(
            name == "README"
                || scripts.contains(&format!("deploy/runbooks/{file}"))
                || here.contains(&format!("follow_runbook(\"{name}\")")),
            "{file} is followed by no test"
        );
    }
}
