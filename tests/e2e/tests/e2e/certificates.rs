//! Certificates of running nodes and their callers: replaced by a slip, of an authority that is removed, and close to their end.

use claviger_harness::cluster::{Cluster, SETTLED_WITHIN};
use claviger_harness::pki::{path, uri};
use claviger_harness::stage::{WITNESS, alone, create, valid_calls};
use claviger_harness::tool::binary;
use std::fs;
use std::process::Command;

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
        cluster.settled("told of the files", |nodes| nodes[0].reload_failed).await.unwrap();
        let status = tool.must(&["operator", "status"]).unwrap().text();
        assert!(status.contains("node 1 cannot use its new certificate files"), "{status}");

        // The second start is that of a data folder of 0.2.0, which has no node.pub.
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
