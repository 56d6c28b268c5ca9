//! Certificates of running nodes and their callers: replaced by mistake, issued by a removed authority, or close to
//! expiry.

use claviger_harness::cluster::{Cluster, SETTLED_WITHIN};
use claviger_harness::metrics::metric;
use claviger_harness::pki::{Authority, path, uri};
use claviger_harness::stage::{WITNESS, alone, create, valid_calls};
use claviger_harness::tool::binary;
use claviger_harness::{attempts, forge, load};
use claviger_proto::v1::EncryptRequest;
use std::fs;
use std::process::Command;
use std::time::Duration;

#[test]
fn a_replaced_key_is_named_while_the_node_runs_and_the_old_key_brings_it_back() {
    alone(async {
        let mut cluster = Cluster::start_open(1, "other-key").await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        let (tool, config) = (cluster.tool(&cluster.operator), cluster.node(1).unwrap().config());
        let (peers, node) = (cluster.folder.join("ca-peers"), uri("node", "1"));
        let prefix = peers.join("node-1");
        let issue = ["cert", "issue", "--ca", path(&peers), "--out", path(&prefix), "--uri", &node, "--force"];
        let check =
            || Command::new(binary("clavigerd").unwrap()).args(["check", "--config", path(&config)]).output().unwrap();
        tool.must(&issue).unwrap();
        assert!(check().status.success());

        tool.must(&[&issue[..], &["--new-key"]].concat()).unwrap();
        let (checked, why) = (check(), "is not the key of this data folder");
        assert_eq!(checked.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&checked.stderr).contains(&format!("node-1.key {why}")), "{checked:?}");
        cluster.settled("reporting the failed reload", |nodes| nodes[0].reload_failed).await.unwrap();
        let status = tool.must(&["operator", "status"]).unwrap().text();
        assert!(status.contains("node 1 cannot use its new certificate files"), "{status}");

        // The second start simulates a data folder of 0.2.0, which has no node.pub.
        let node = &mut cluster.nodes[0];
        node.kill().unwrap();
        for starts in 1..=2 {
            node.start(&cluster.folder).unwrap();
            let (status, said) = node.wait_end(SETTLED_WITHIN).unwrap();
            assert_eq!((status, said.matches(why).count()), (3, starts), "{said}");
            fs::remove_file(node.settings.data.join("node.pub")).ok();
        }
        for end in ["key", "crt"] {
            fs::rename(peers.join(format!("node-1.{end}.old-1")), peers.join(format!("node-1.{end}"))).unwrap();
        }
        cluster.restart(1).await.unwrap();
        cluster.open().await.unwrap();
        valid_calls(&cluster).await.unwrap();
    });
}

#[test]
fn open_connections_of_a_removed_authority_end_and_others_go_on() {
    alone(async {
        let cluster = Cluster::start_open(1, "removed-authority").await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        let other = Authority::create(&cluster.tool(&cluster.operator), cluster.folder.join("ca-other")).unwrap();
        let (trusted, node) = (cluster.callers.cert(), cluster.node(1).unwrap());
        let ours = fs::read(&trusted).unwrap();
        fs::write(&trusted, [ours.clone(), fs::read(other.cert()).unwrap()].concat()).unwrap();
        node.reload().await.unwrap();
        let leaving = cluster.line(1, &other.issue("service", "billing").unwrap()).await.unwrap();
        let staying = cluster.line(1, &cluster.service).await.unwrap();
        let ask = EncryptRequest { name: WITNESS.into(), ..Default::default() };
        leaving.crypto().encrypt(ask.clone()).await.unwrap();
        staying.crypto().encrypt(ask.clone()).await.unwrap();

        fs::write(&trusted, ours).unwrap();
        node.reload().await.unwrap();
        leaving.crypto().encrypt(ask.clone()).await.expect_err("its authority was removed");
        staying.crypto().encrypt(ask).await.unwrap();
    });
}

#[test]
fn a_node_whose_authority_is_removed_is_no_longer_reached() {
    alone(async {
        let mut cluster = Cluster::prepare(3, "removed-peer-authority").unwrap();
        let tool = cluster.tool(&cluster.operator);
        let other = Authority::create(&tool, cluster.folder.join("ca-other")).unwrap();
        let (trusted, both) = (cluster.peers.cert(), cluster.folder.join("both.crt"));
        let ours = fs::read(&trusted).unwrap();
        fs::write(&both, [ours.clone(), fs::read(other.cert()).unwrap()].concat()).unwrap();
        fs::copy(&both, &trusted).unwrap();
        cluster.nodes[2].settings.peers = (both, other.issue("node", "3").unwrap());
        cluster.nodes[2].write_config().unwrap();
        cluster.start_nodes().await.unwrap();
        cluster.init().unwrap();
        cluster.open().await.unwrap();
        cluster.give_roles().await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        valid_calls(&cluster).await.unwrap();

        fs::write(&trusted, ours).unwrap();
        for node in &cluster.nodes[..2] {
            node.reload().await.unwrap();
        }
        assert!(!cluster.status_at(1).await.unwrap().nodes[2].reachable, "node 1 still calls node 3");
        assert!(!cluster.status_at(3).await.unwrap().nodes[0].reachable, "node 1 still answers node 3");
    });
}

#[test]
fn a_certificate_near_its_end_is_counted_logged_once_and_told_to_its_owner() {
    alone(async {
        let cluster = Cluster::start_open(1, "expiring").await.unwrap();
        let counted =
            || metric(&cluster, 1, "claviger_handshakes_expiring_total{listener=\"clients\"}").unwrap().unwrap();
        assert_eq!(cluster.tool(&cluster.service).must(&["whoami"]).unwrap().stderr, "");
        assert_eq!(counted(), 0.0);
        let owner = uri("service", "billing");
        let late = forge::near_its_end(&cluster.callers, &owner, cluster.folder.path(), "late").unwrap();
        for _ in 0..2 {
            let warning = cluster.tool(&late).must(&["whoami"]).unwrap().stderr;
            assert_eq!(warning.matches("late.crt expires at ").count(), 1, "{warning}");
        }
        assert!(counted() >= 2.0);
        cluster.node(1).unwrap().comes_to_log("expires soon", 1).await.unwrap();
        let log = cluster.node(1).unwrap().log().unwrap();
        let lines: Vec<&str> = log.lines().filter(|line| line.contains("expires soon")).collect();
        assert!(lines.len() == 1 && lines[0].contains(&owner), "{lines:?}");

        let tool = cluster.tool(&late);
        tool.must(&["cert", "renew", path(&late.cert), "--ca", path(&cluster.folder.join("ca-callers"))]).unwrap();
        assert_eq!(tool.must(&["whoami"]).unwrap().stderr, "");
    });
}

/// A caller presents its certificate only on a new connection, so the counter of expiring certificates counts
/// connections here.
#[test]
fn callers_connect_again_after_the_connection_age_and_lose_no_call() {
    alone(async {
        let age = [("CLAVIGERD_LIMITS_CONNECTION_AGE_SECONDS", "1")];
        let cluster = Cluster::start_open_with(1, "connection-age", &age).await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        let late =
            forge::near_its_end(&cluster.callers, &uri("service", "billing"), cluster.folder.path(), "late").unwrap();
        let client = load::client(&cluster, &late).unwrap();
        let mut stream = client.pipeline().await.unwrap();
        let journal = |name: &str| cluster.folder.join(name);
        let creator = load::client(&cluster, &cluster.administrator).unwrap();
        let workers = [
            load::keep_encrypting(client, WITNESS, &journal("encrypt")).unwrap(),
            load::keep_creating(creator, "tenants/default/keys/made-", &journal("create")).unwrap(),
        ];
        let reconnected = async {
            while metric(&cluster, 1, "claviger_handshakes_expiring_total{listener=\"clients\"}").unwrap().unwrap()
                < 5.0
            {
                workers[0].more(50).await.unwrap();
            }
        };
        tokio::time::timeout(Duration::from_secs(60), reconnected).await.expect("the caller keeps its connection");
        stream.asks.encrypt(1, WITNESS, b"on the first connection".to_vec(), &[]).await.unwrap();
        stream.answers.next().await.unwrap().unwrap().outcome.unwrap();
        for worker in workers {
            let failed = attempts::read(&worker.stop().await.unwrap()).unwrap().into_iter().find(|attempt| !attempt.ok);
            assert_eq!(failed.map(|attempt| attempt.why), None);
        }
    });
}
