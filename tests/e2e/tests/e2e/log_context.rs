//! A node's log lines name the request, the peer and the ceremony that caused them.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use serde_json::Value;

#[test]
fn lines_about_an_opening_name_their_request_peer_and_ceremony() {
    block_on_test_with_timeout(async {
        let cluster =
            ProcessCluster::start_open_with_env(3, "log-context", &[("CLAVIGERD_LOG_FORMAT", "json")]).await.unwrap();
        let logs: String = cluster.nodes.iter().map(|node| node.read_log().unwrap()).collect();
        let lines: Vec<Value> = logs.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let find_span = |message: &str, name: &str| {
            let spans =
                lines.iter().filter(|line| line["message"] == message).filter_map(|line| line["spans"].as_array());
            spans
                .flatten()
                .find(|span| span["name"] == name)
                .unwrap_or_else(|| panic!("no {name} for `{message}` in {logs}"))
        };

        let request = find_span("a share was accepted", "request");
        assert_eq!(request["operation"], "OfferShare");
        assert!(request["caller"].as_str().unwrap().contains("/custodian/"));

        assert!(find_span("the node is open", "ceremony")["id"].is_string());
        assert!(find_span("the node is open", "peer")["node"].is_u64());
    });
}
