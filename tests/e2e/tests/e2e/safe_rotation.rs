//! What the cluster knows about its backups, rotations that wait for a copy, and version numbers after a restore.

use claviger_client::{message, v1};
use claviger_harness::ProcessCluster;
use claviger_harness::browser::wait_until;
use claviger_harness::cluster::THRESHOLD;
use claviger_harness::load::new_client;
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::recovery;
use claviger_harness::tool::{Tool, binary};
use serde_json::Value;

const RULE_ON: &str = "key policy --rotate-after-backup";

/// One node with the keys `orders` and `tokens`.
async fn start(purpose: &str) -> ProcessCluster {
    let cluster = ProcessCluster::start_open(1, purpose).await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    std::fs::write(cluster.folder.join("letter"), "in confidence").unwrap();

    let billing = identity_uri("service", "billing");
    admin(&cluster).must_line("key create orders").unwrap();
    admin(&cluster).must_line("key create tokens --algorithm ec_sign_ed25519").unwrap();
    admin(&cluster).must_line(&format!("role grant {billing} *=sign,verify,manage --objects default=create")).unwrap();
    cluster
}

fn admin(cluster: &ProcessCluster) -> Tool {
    cluster.cli_as(&cluster.administrator).in_folder(cluster.folder.path())
}

fn app(cluster: &ProcessCluster) -> Tool {
    cluster.cli_as(&cluster.service).in_folder(cluster.folder.path())
}

fn save_snapshot(cluster: &ProcessCluster, file: &str) {
    admin(cluster).must(&["operator", "snapshot", "save", "--out", file]).unwrap();
}

/// The primary version, and the number of versions.
fn read_versions(cluster: &ProcessCluster, key: &str) -> (u64, usize) {
    let shown = admin(cluster).must(&["key", "get", key, "--output", "json"]).unwrap().json().unwrap();
    (shown["key"]["primary_version"].as_u64().unwrap(), shown["key"]["versions"].as_array().unwrap().len())
}

fn read_gauge(cluster: &ProcessCluster, name: &str) -> f64 {
    read_metric(cluster, 1, &format!("claviger_{name}")).unwrap().unwrap()
}

fn run_doctor(cluster: &ProcessCluster) -> String {
    admin(cluster).run_line("doctor").unwrap().text()
}

/// Returns the message of the failure.
async fn rotate_in_vain(cluster: &ProcessCluster, key: &str) -> String {
    let request = v1::RotateKeyRequest { name: format!("tenants/default/keys/{key}"), ..Default::default() };
    let request = claviger_harness::connection::with_deadline(request, std::time::Duration::from_secs(3));
    let connection = cluster.connect(cluster.nodes[0].id(), &cluster.administrator).await.unwrap();
    connection.keys().rotate_key(request).await.unwrap_err().message().to_owned()
}

async fn lose_nodes_and_restore(cluster: &mut ProcessCluster, node: u64, file: &str) {
    recovery::replace_all_with_empty_node(cluster, node).await.unwrap();
    recovery::restore_snapshot(cluster, node, &cluster.folder.join(file)).unwrap();

    let mandate = recovery::request_mandate(cluster, node, &[]).unwrap();
    for custodian in &cluster.custodians[..THRESHOLD] {
        recovery::sign_mandate(cluster, node, custodian, &cluster.share_path(custodian), &mandate).unwrap();
    }
    recovery::restart_after_mandate(cluster, node).await.unwrap();

    let address = cluster.node(node).unwrap().client_address();
    for custodian in &cluster.custodians[..THRESHOLD] {
        let offered = custodian.offer_share(address, &cluster.share_path(custodian)).unwrap();
        assert_eq!(offered.code, 0, "{}", offered.stderr);
    }
    admin(cluster).must_line("operator status --wait 60").unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn only_new_material_is_reported_as_missing_from_the_backup() {
    let cluster = start("material-gap").await;
    for (number, line) in ["key create more", "object create master", "key prepare tokens"].iter().enumerate() {
        save_snapshot(&cluster, &format!("{number}.snapshot"));
        admin(&cluster).must_line(&format!("key update orders --description {number}")).unwrap();
        assert_eq!(read_gauge(&cluster, "key_material_without_backup"), 0.0);

        app(&cluster).must_line(line).unwrap();
        assert_eq!(read_gauge(&cluster, "key_material_without_backup"), 1.0, "{line}");
    }

    let warning = admin(&cluster).must_line("key rotate orders").unwrap().stderr;
    assert!(warning.contains("in no verified backup"), "{warning}");
    assert_eq!(read_versions(&cluster, "orders"), (2, 2));

    let found = run_doctor(&cluster);
    assert!(found.contains("newest key material is in no backup"), "{found}");
    assert!(found.contains(RULE_ON), "{found}");
}

#[tokio::test(flavor = "multi_thread")]
async fn custodian_keeps_the_old_share_until_the_new_one_opens_a_backup() {
    let cluster = start("share-gap").await;
    save_snapshot(&cluster, "old.snapshot");
    admin(&cluster).must_line("operator refresh --out new").unwrap();
    let shown: Value = admin(&cluster).run_line("operator resharing --output json").unwrap().json().unwrap();
    let digest = shown["resharing"]["digest"].as_str().unwrap();
    for who in &cluster.custodians {
        let shares = format!("new/{}.share {}", who.name, path(&cluster.share_path(who)));
        let line = format!("custodian accept {shares} --private-file {} --resharing {digest}", path(&who.private));
        cluster.cli_as(&who.credentials).in_folder(cluster.folder.path()).must_line(&line).unwrap();
    }
    assert_eq!(read_gauge(&cluster, "shares_without_backup"), 1.0);
    assert!(run_doctor(&cluster).contains("current shares open no backup"));

    let ada = cluster.cli_as(&cluster.custodians[0].credentials);
    let share = cluster.folder.join("new/ada.share");
    let verify =
        format!("custodian verify {} --private-file {} --online", path(&share), path(&cluster.custodians[0].private));
    let decline_at_terminal =
        || ada.run_at_terminal(&format!("{} {verify}", path(&binary("claviger").unwrap())), "no\n");
    assert!(ada.must_line(&verify).unwrap().stderr.contains("KEEP YOUR OLD SHARE"));
    assert_eq!(decline_at_terminal().unwrap().code, 1);

    save_snapshot(&cluster, "new.snapshot");
    assert_eq!(read_gauge(&cluster, "shares_without_backup"), 0.0);
    assert_eq!(decline_at_terminal().unwrap().code, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn version_that_is_only_prepared_in_the_restored_backup_decrypts_and_verifies() {
    let mut cluster = start("prepared-restored").await;
    admin(&cluster).must_line(RULE_ON).unwrap();
    for key in ["orders", "orders", "tokens"] {
        let message = rotate_in_vain(&cluster, key).await;
        assert!(message.contains("waits for a verified backup"), "{message}");
        assert_eq!(read_versions(&cluster, key), (1, 2));
    }
    app(&cluster).must_line("encrypt -k orders letter -o letter.clav").unwrap();
    assert!(run_doctor(&cluster).contains("rotation of default/orders waits"));
    wait_until("both rotations are counted", || read_gauge(&cluster, "keys_rotation_waiting") == 2.0).unwrap();

    admin(&cluster).must_line("key create inbox --algorithm rsa_decrypt_oaep_2048").unwrap();
    assert_eq!(admin(&cluster).run_line("key rotate inbox").unwrap().code, 1);
    assert_eq!(app(&cluster).run_line("key public inbox --version 2").unwrap().code, 1);

    save_snapshot(&cluster, "prepared.snapshot");
    for key in ["orders", "tokens", "inbox"] {
        wait_until("the node has finished the rotation", || read_versions(&cluster, key) == (2, 2)).unwrap();
        admin(&cluster).must(&["key", "rotate", key]).unwrap();
        assert_eq!(read_versions(&cluster, key), (2, 2));
    }
    app(&cluster).must_line("reencrypt -k orders --in-place letter.clav").unwrap();
    app(&cluster).must_line("encrypt -k inbox letter -o letter.rsa").unwrap();
    app(&cluster).must_line("sign -k tokens letter -o letter.sig").unwrap();

    lose_nodes_and_restore(&mut cluster, 9, "prepared.snapshot").await;
    assert_eq!(read_versions(&cluster, "orders"), (1, 2));
    assert_eq!(app(&cluster).must_line("decrypt -k orders letter.clav").unwrap().text(), "in confidence");
    app(&cluster).must_line("verify -k tokens --version 2 -s letter.sig letter").unwrap();
    app(&cluster).must_line("verify -k tokens -s letter.sig letter").unwrap();
    assert_eq!(app(&cluster).must_line("decrypt -k inbox letter.rsa").unwrap().text(), "in confidence");

    // The same caller's next rotation is a new one.
    save_snapshot(&cluster, "recovered.snapshot");
    wait_until("the old rotation has finished", || read_versions(&cluster, "orders") == (2, 2)).unwrap();
    rotate_in_vain(&cluster, "orders").await;
    assert_eq!(read_versions(&cluster, "orders"), (2, 3));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_true_confirmation_or_an_administrator_releases_a_rotation() {
    let cluster = start("false-confirmation").await;
    let client = new_client(&cluster, &cluster.auditor).unwrap();
    let confirmed = async || client.backup_status().await.unwrap().unwrap().confirmed.unwrap();
    admin(&cluster).must_line(RULE_ON).unwrap();
    save_snapshot(&cluster, "before.snapshot");
    let before = confirmed().await;
    rotate_in_vain(&cluster, "orders").await;

    let lineage = cluster.status().await.unwrap().lineage[..].try_into().unwrap();
    let now = client.backup_status().await.unwrap().unwrap().revision;
    for (generation, revision, share_epoch) in [(2, now, 1), (1, now + 1_000, 1), (1, now, 2), (1, now, 0), (1, 0, 1)] {
        let point = message!(v1::BackupPoint { generation, revision, share_epoch });
        assert!(client.confirm_backup(&lineage, point).await.is_err(), "{point:?}");
    }
    let older = message!(v1::BackupPoint { generation: 1, revision: before.revision - 1, share_epoch: 1 });
    client.confirm_backup(&lineage, older).await.unwrap();
    client.confirm_snapshot(&lineage).await.unwrap();
    assert_eq!(confirmed().await, before);

    for line in ["key rotate orders --force", "key policy --rotate-after-backup=false"] {
        assert_ne!(app(&cluster).run_line(line).unwrap().code, 0, "{line}");
    }
    assert_eq!(read_versions(&cluster, "orders"), (1, 2));

    admin(&cluster).must_line("key rotate orders --force").unwrap();
    assert_eq!(read_versions(&cluster, "orders"), (3, 3), "the waiting version may have leaked too");
    let audit = admin(&cluster).must_line("audit search --operation RotateKey").unwrap().text();
    assert!(audit.contains("ForceRotateKey"), "{audit}");
}

#[tokio::test(flavor = "multi_thread")]
async fn rotation_warns_of_a_silent_second_region_or_waits_for_it() {
    let mut cluster = start("second-region-behind").await;
    cluster.join_new_node(2).await.unwrap();
    cluster
        .wait_for_node_statuses("node 2 has data", |nodes| nodes.iter().all(|node| node.applied_index > 0))
        .await
        .unwrap();
    cluster.node_mut(2).unwrap().kill().unwrap();
    let warning = admin(&cluster).must_line("key rotate tokens").unwrap().stderr;
    assert!(warning.contains("second region"), "{warning}");

    admin(&cluster).must_line(RULE_ON).unwrap();
    rotate_in_vain(&cluster, "orders").await;
    save_snapshot(&cluster, "prepared.snapshot");
    let message = rotate_in_vain(&cluster, "orders").await;
    assert!(message.contains("second region"), "{message}");
    assert_eq!(read_versions(&cluster, "orders"), (1, 2));

    cluster.start_stopped_node(2).await.unwrap();
    wait_until("the rotation has finished", || read_versions(&cluster, "orders") == (2, 2)).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_version_is_named_and_its_number_is_not_used_again() {
    let mut cluster = start("lost-version").await;
    for node in [8, 9] {
        let snapshot = format!("{node}.snapshot");
        save_snapshot(&cluster, &snapshot);
        admin(&cluster).must_line(&format!("key create lost-{node}")).unwrap();
        admin(&cluster).must_line("key rotate orders").unwrap();
        let (lost, _) = read_versions(&cluster, "orders");
        app(&cluster).must_line(&format!("encrypt -k orders letter -o {node}.clav")).unwrap();

        lose_nodes_and_restore(&mut cluster, node, &snapshot).await;
        admin(&cluster).must_line("key rotate orders").unwrap();
        assert!(read_versions(&cluster, "orders").0 > lost);

        let message = app(&cluster).run_line(&format!("decrypt -k orders {node}.clav")).unwrap().stderr;
        assert!(message.contains(&format!("version {lost} of this key was lost")), "{message}");
        assert!(message.contains("lost-version.md"), "{message}");
        assert!(!message.contains("context"), "{message}");
    }
}
