//! Certificates of running nodes and their callers: replaced by mistake, issued by a removed authority, or close to
//! expiry.

use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, ensure_key};
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::{CertificateAuthority, identity_uri, path};
use claviger_harness::tool::binary;
use claviger_harness::{attempts, forge, load};
use claviger_proto::v1::EncryptRequest;
use std::fs;
use std::process::Command;
use std::time::Duration;

#[test]
fn node_reports_a_replaced_private_key_and_starts_again_with_the_old_one() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(1, "other-key").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let (tool, config) = (cluster.cli_as(&cluster.operator), cluster.node(1).unwrap().config_path());
        let (peers, node) = (cluster.folder.join("ca-peers"), identity_uri("node", "1"));
        let prefix = peers.join("node-1");
        let issue = ["cert", "issue", "--ca", path(&peers), "--out", path(&prefix), "--uri", &node, "--force"];
        let check =
            || Command::new(binary("clavigerd").unwrap()).args(["check", "--config", path(&config)]).output().unwrap();
        tool.must(&issue).unwrap();
        assert!(check().status.success());

        tool.must(&[&issue[..], &["--new-key"]].concat()).unwrap();
        let (checked, expected) = (check(), "is not the key of this data folder");
        assert_eq!(checked.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&checked.stderr).contains(&format!("node-1.key {expected}")), "{checked:?}");
        cluster.wait_for_node_statuses("reporting the failed reload", |nodes| nodes[0].reload_failed).await.unwrap();
        let status = tool.must(&["operator", "status"]).unwrap().text();
        assert!(status.contains("node 1 cannot use its new certificate files"), "{status}");

        // The second start simulates a data folder of 0.2.0, which has no node.pub.
        let node = &mut cluster.nodes[0];
        node.kill().unwrap();
        for starts in 1..=2 {
            node.spawn(&cluster.folder).unwrap();
            let (status, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
            assert_eq!((status, log.matches(expected).count()), (3, starts), "{log}");
            fs::remove_file(node.settings.data.join("node.pub")).ok();
        }
        for end in ["key", "crt"] {
            fs::rename(peers.join(format!("node-1.{end}.old-1")), peers.join(format!("node-1.{end}"))).unwrap();
        }
        cluster.start_stopped_node(1).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        check_all_open_nodes_decrypt(&cluster).await.unwrap();
    });
}

#[test]
fn removing_an_authority_closes_only_its_callers_connections() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "removed-authority").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let other =
            CertificateAuthority::create(&cluster.cli_as(&cluster.operator), cluster.folder.join("ca-other")).unwrap();
        let (trusted, node) = (cluster.callers.cert_path(), cluster.node(1).unwrap());
        let ours = fs::read(&trusted).unwrap();
        fs::write(&trusted, [ours.clone(), fs::read(other.cert_path()).unwrap()].concat()).unwrap();
        node.reload_certificates().await.unwrap();
        let leaving = cluster.connect(1, &other.issue("service", "billing").unwrap()).await.unwrap();
        let staying = cluster.connect(1, &cluster.service).await.unwrap();
        let request = EncryptRequest { name: TEST_KEY.into(), ..Default::default() };
        leaving.crypto().encrypt(request.clone()).await.unwrap();
        staying.crypto().encrypt(request.clone()).await.unwrap();

        fs::write(&trusted, ours).unwrap();
        node.reload_certificates().await.unwrap();
        leaving.crypto().encrypt(request.clone()).await.expect_err("its authority was removed");
        staying.crypto().encrypt(request).await.unwrap();
    });
}

#[test]
fn a_node_whose_authority_is_removed_is_no_longer_reached() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "removed-peer-authority").unwrap();
        let tool = cluster.cli_as(&cluster.operator);
        let other = CertificateAuthority::create(&tool, cluster.folder.join("ca-other")).unwrap();
        let (trusted, both) = (cluster.peers.cert_path(), cluster.folder.join("both.crt"));
        let ours = fs::read(&trusted).unwrap();
        fs::write(&both, [ours.clone(), fs::read(other.cert_path()).unwrap()].concat()).unwrap();
        fs::copy(&both, &trusted).unwrap();
        cluster.nodes[2].settings.peers = (both, other.issue("node", "3").unwrap());
        cluster.nodes[2].write_config().unwrap();
        cluster.start_nodes().await.unwrap();
        cluster.initialize().unwrap();
        cluster.open_with_shares().await.unwrap();
        cluster.grant_default_roles().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        check_all_open_nodes_decrypt(&cluster).await.unwrap();

        fs::write(&trusted, ours).unwrap();
        for node in &cluster.nodes[..2] {
            node.reload_certificates().await.unwrap();
        }
        assert!(!cluster.status_at(1).await.unwrap().nodes[2].reachable, "node 1 still calls node 3");
        assert!(!cluster.status_at(3).await.unwrap().nodes[0].reachable, "node 1 still answers node 3");
    });
}

#[test]
fn expiring_certificate_is_counted_logged_once_and_reported_to_its_owner() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "expiring").await.unwrap();
        let counted =
            || read_metric(&cluster, 1, "claviger_handshakes_expiring_total{listener=\"clients\"}").unwrap().unwrap();
        assert_eq!(cluster.cli_as(&cluster.service).must(&["whoami"]).unwrap().stderr, "");
        assert_eq!(counted(), 0.0);
        let owner = identity_uri("service", "billing");
        let expiring = forge::issue_expiring_soon(&cluster.callers, &owner, cluster.folder.path(), "late").unwrap();
        for _ in 0..2 {
            let warning = cluster.cli_as(&expiring).must(&["whoami"]).unwrap().stderr;
            assert_eq!(warning.matches("late.crt expires at ").count(), 1, "{warning}");
        }
        assert!(counted() >= 2.0);
        cluster.node(1).unwrap().wait_for_log("expires soon", 1).await.unwrap();
        let log = cluster.node(1).unwrap().read_log().unwrap();
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("expires soon")).collect();
        assert!(lines.len() == 1 && lines[0].contains(&owner), "{lines:?}");

        let tool = cluster.cli_as(&expiring);
        tool.must(&["cert", "renew", path(&expiring.cert), "--ca", path(&cluster.folder.join("ca-callers"))]).unwrap();
        assert_eq!(tool.must(&["whoami"]).unwrap().stderr, "");
    });
}

/// A caller presents its certificate only on a new connection, so the counter of expiring certificates counts
/// connections here.
#[test]
fn callers_reconnect_after_the_connection_age_and_lose_no_call() {
    block_on_test_with_timeout(async {
        let age = [("CLAVIGERD_LIMITS_CONNECTION_AGE_SECONDS", "1")];
        let cluster = ProcessCluster::start_open_with_env(1, "connection-age", &age).await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let expiring = forge::issue_expiring_soon(
            &cluster.callers,
            &identity_uri("service", "billing"),
            cluster.folder.path(),
            "late",
        )
        .unwrap();
        let client = load::new_client(&cluster, &expiring).unwrap();
        let mut stream = client.pipeline().await.unwrap();
        let journal = |name: &str| cluster.folder.join(name);
        let creator = load::new_client(&cluster, &cluster.administrator).unwrap();
        let workers = [
            load::spawn_encrypt_worker(client, TEST_KEY, &journal("encrypt")).unwrap(),
            load::spawn_create_key_worker(creator, "tenants/default/keys/made-", &journal("create")).unwrap(),
        ];
        let reconnected = async {
            while read_metric(&cluster, 1, "claviger_handshakes_expiring_total{listener=\"clients\"}").unwrap().unwrap()
                < 5.0
            {
                workers[0].wait_for_more_successes(50).await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(60), reconnected).await.expect("the caller keeps its connection");
        stream.asks.encrypt(1, TEST_KEY, b"on the first connection".to_vec(), &[]).await.unwrap();
        stream.answers.next().await.unwrap().unwrap().outcome.unwrap();
        for worker in workers {
            let failed = attempts::read_journal(&worker.stop_and_get_journal_path().await.unwrap())
                .unwrap()
                .into_iter()
                .find(|attempt| !attempt.ok);
            assert_eq!(failed.map(|attempt| attempt.why), None);
        }
    });
}
