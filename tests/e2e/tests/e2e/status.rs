//! `claviger operator status` and a custodian's commands while nodes are paused, lost or sealed.

use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::process::{LOOK_EVERY, send_signal};
use claviger_harness::tool::Tool;
use rustix::process::Signal;
use serde_json::json;
use std::net::TcpListener;
use std::time::{Duration, Instant};

/// Repeats the readiness check until it ends with `code`.
async fn wait_for_status_ready_exit_code(tool: &Tool, code: i32) {
    let begun = Instant::now();
    while tool.run(&["operator", "status", "--ready"]).unwrap().code != code {
        assert!(begun.elapsed() < SETTLED_WITHIN, "the check never ends with {code}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[test]
fn the_readiness_check_follows_its_own_node_and_wait_counts_all_members() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "ready").await.unwrap();
        let [first, second] = [1, 2].map(|node| cluster.cli_at_node_as(node, &cluster.operator).unwrap());
        second.must(&["operator", "seal"]).unwrap();
        wait_for_status_ready_exit_code(&second, 1).await;
        wait_for_status_ready_exit_code(&first, 0).await;
        assert_eq!(first.run(&["operator", "status"]).unwrap().code, 0);
        let waited = first.run(&["operator", "status", "--wait", "1"]).unwrap();
        assert!(waited.code == 2 && waited.text().starts_with("Node 2 is sealed"), "{}", waited.text());
        for node in [2, 3] {
            cluster.node_mut(node).unwrap().kill().unwrap();
        }
        wait_for_status_ready_exit_code(&first, 1).await;
    });
}

#[test]
fn a_status_names_a_paused_node_without_waiting_for_it() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(3, "paused").await.unwrap();
        let (leader, _) = cluster.wait_for_leader(None).await.unwrap();
        let paused = leader % 3 + 1;
        let pid = cluster.node(paused).unwrap().pid().unwrap();
        send_signal(pid, Signal::STOP).unwrap();
        let begun = Instant::now();
        let result = cluster.cli_as(&cluster.operator).run(&["--output", "json", "operator", "status"]).unwrap();
        let took = begun.elapsed();
        send_signal(pid, Signal::CONT).unwrap();
        assert!(result.code == 0 && took < Duration::from_secs(4), "{took:?}: {}", result.text());
        let asked = &result.json().unwrap()["endpoints"][usize::try_from(leader).unwrap() - 1];
        assert_eq!((&asked["seal"]["serving"], &asked["cannot_reach"]), (&json!(true), &json!([paused])));
    });
}

#[test]
fn custodian_offer_waits_only_once_for_unresponsive_addresses() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_uninitialized(1, "lost-addresses").await.unwrap();
        cluster.initialize().unwrap();
        let lost = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let lost = lost.each_ref().map(|listener| listener.local_addr().unwrap().to_string()).join(",");
        let (who, addresses) =
            (&cluster.custodians[0], format!("{lost};{}", cluster.node(1).unwrap().client_address()));
        let share = cluster.share_path(who);
        let args = ["custodian", "offer", share.to_str().unwrap(), "--identity", who.private.to_str().unwrap()];
        let begun = Instant::now();
        cluster.cli_as(&who.credentials).with("CLAVIGER_ADDR", addresses).must(&args).unwrap();
        assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
    });
}
