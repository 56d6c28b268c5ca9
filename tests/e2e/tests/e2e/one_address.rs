//! Commands name the node that answered, because an address may belong to a load balancer.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use serde_json::json;

#[test]
fn commands_name_their_node_and_seal_names_the_open_ones() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "one-address").await.unwrap();
        let (leader, _) = cluster.wait_for_leader(None).await.unwrap();
        let text = cluster.cli_as(&cluster.administrator).must(&["operator", "transfer-leader"]).unwrap().text();
        assert!(text.starts_with(&format!("node {leader} hands")), "{text}");

        let at_node_2 = cluster.cli_at_node_as(2, &cluster.administrator).unwrap();
        let text = at_node_2.must(&["operator", "seal"]).unwrap().text();
        assert!(text.starts_with("node 2 is sealed"), "{text}");
        assert!(text.contains("nodes 1 and 3 are still open"), "{text}");

        cluster.node_mut(3).unwrap().kill().unwrap();
        let answer = at_node_2.must(&["operator", "seal", "--output", "json"]).unwrap().json().unwrap();
        assert_eq!(answer["open_nodes"], json!([1]));
        assert_eq!(answer["unreachable_nodes"], json!([3]));
    });
}
