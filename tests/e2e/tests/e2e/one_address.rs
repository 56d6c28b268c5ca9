//! Commands name the node that answered, because an address may belong to a load balancer.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::pki::path;
use claviger_harness::recovery::replace_all_with_empty_node;
use claviger_harness::tool::Tool;
use serde_json::json;
use std::io::copy;
use std::net::{TcpListener, TcpStream};
use std::thread::spawn;

/// The command line behind a load balancer that gives each connection to the next of these nodes.
fn cli_behind_balancer(cluster: &ProcessCluster, nodes: [u64; 2]) -> Tool {
    let addresses = nodes.map(|node| cluster.node(node).unwrap().client_address());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let tool = cluster.cli_as(&cluster.administrator).with("CLAVIGER_ADDR", listener.local_addr().unwrap().to_string());

    spawn(move || {
        for (caller, address) in listener.incoming().flatten().zip(addresses.into_iter().cycle()) {
            let node = TcpStream::connect(address).unwrap();
            for (mut from, mut to) in [(caller.try_clone().unwrap(), node.try_clone().unwrap()), (node, caller)] {
                spawn(move || copy(&mut from, &mut to));
            }
        }
    });
    tool
}

#[test]
fn commands_name_their_node_and_seal_names_the_open_ones() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "one-address").await.unwrap();
        let (leader, _) = cluster.wait_for_leader(None).await.unwrap();
        let snapshot = cluster.folder.join("snapshot");
        cluster
            .cli_as(&cluster.administrator)
            .must(&["operator", "snapshot", "save", "--out", path(&snapshot)])
            .unwrap();

        // The first connection only asks for the status.
        let text = cli_behind_balancer(&cluster, [leader % 3 + 1, leader])
            .must(&["operator", "transfer-leader"])
            .unwrap()
            .text();
        assert!(text.starts_with(&format!("node {leader} hands")), "{text}");

        let text = cli_behind_balancer(&cluster, [2, 1]).must(&["operator", "seal"]).unwrap().text();
        assert!(text.starts_with("node 2 is sealed"), "{text}");
        assert!(text.contains("nodes 1 and 3 are still open"), "{text}");

        cluster.node_mut(3).unwrap().kill().unwrap();
        let answer = cli_behind_balancer(&cluster, [2, 1])
            .must(&["operator", "seal", "--output", "json"])
            .unwrap()
            .json()
            .unwrap();
        assert_eq!(answer["open_nodes"], json!([1]));
        assert_eq!(answer["unreachable_nodes"], json!([3]));

        replace_all_with_empty_node(&mut cluster, 4).await.unwrap();
        let cleared = cluster.cli_as(&cluster.administrator).must(&["operator", "init", "--abandon"]);
        assert!(cleared.unwrap().text().starts_with("cleared on node 4"));

        let restored =
            cluster.cli_as(&cluster.administrator).must(&["operator", "snapshot", "restore", path(&snapshot)]);
        assert!(restored.unwrap().text().starts_with("node 4 holds the snapshot"));
    });
}
