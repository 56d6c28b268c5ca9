//! Sealing one node, then all. A sealed node refuses data plane calls and reports that in health checks, while the
//! others keep serving. A killed node comes back sealed and catches up, and three custodians open it.

use claviger_harness::ceremony::{CeremonyParticipant, decrypt_share_file};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::with_deadline;
use claviger_harness::fixture::{
    SharedCluster, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::process::send_signal;
use claviger_harness::tool::{Ran, Tool};
use claviger_proto::v1::{NodeStatus, SealAllRequest, SealNodeRequest, SealState};
use rustix::process::Signal;
use std::path::Path;
use std::time::Duration;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;

static CLUSTER: SharedCluster = SharedCluster::new("seals");

async fn node_has_seal_state(cluster: &ProcessCluster, node: u64, state: SealState) -> bool {
    cluster.status().await.unwrap().nodes.iter().any(|n| n.node == node && n.state() == state)
}

/// Whether that node refuses to decrypt what was encrypted before, and says that it is sealed.
async fn is_refusing_as_sealed(cluster: &ProcessCluster, node: u64, key: &str, sealed: &[u8]) -> bool {
    match decrypt_as(cluster, node, &cluster.service, key, sealed).await {
        Ok(_) => false,
        Err(error) => error.to_string().contains("sealed"),
    }
}

/// Watches the health of `service` as a load balancer would. True if the node reports `wanted` within five seconds.
async fn wait_for_health_status(cluster: &ProcessCluster, node: u64, service: &str, wanted: ServingStatus) -> bool {
    let connection = cluster.connect(node, &cluster.service).await.unwrap();
    let request = with_deadline(HealthCheckRequest { service: service.into() }, Duration::from_secs(5));
    let mut updates = connection.health().watch(request).await.unwrap().into_inner();
    while let Ok(Some(answer)) = updates.message().await {
        if answer.status() == wanted {
            return true;
        }
    }
    false
}

#[test]
fn sealed_node_refuses_calls_while_the_others_serve() {
    CLUSTER.run_test_exclusively(async |cluster| {
        ensure_key(cluster, "tenants/default/keys/one-sealed").await.unwrap();
        let secret = encrypt_as_service(cluster, 2, "tenants/default/keys/one-sealed", b"before").await.unwrap();
        let operator = cluster.connect(2, &cluster.operator).await.unwrap();
        operator.seal().seal_node(SealNodeRequest {}).await.unwrap();
        assert!(node_has_seal_state(cluster, 2, SealState::Sealed).await);
        assert!(is_refusing_as_sealed(cluster, 2, "tenants/default/keys/one-sealed", &secret).await);
        assert!(wait_for_health_status(cluster, 2, "claviger.v1.Crypto", ServingStatus::NotServing).await);
        assert!(wait_for_health_status(cluster, 2, "claviger.v1.Seal", ServingStatus::Serving).await);
        assert!(wait_for_health_status(cluster, 1, "claviger.v1.Crypto", ServingStatus::Serving).await);
        for node in [1, 3] {
            let clear =
                decrypt_as(cluster, node, &cluster.service, "tenants/default/keys/one-sealed", &secret).await.unwrap();
            assert_eq!(clear, b"before");
        }
        ensure_key(cluster, "tenants/default/keys/made-while-one-is-sealed").await.unwrap();
        cluster.open_with_shares().await.unwrap();
        assert!(node_has_seal_state(cluster, 2, SealState::Open).await);
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

#[test]
fn sealing_all_seals_every_node_whichever_is_asked() {
    CLUSTER.run_test_exclusively(async |cluster| {
        ensure_key(cluster, "tenants/default/keys/all-sealed").await.unwrap();
        let secret = encrypt_as_service(cluster, 1, "tenants/default/keys/all-sealed", b"before").await.unwrap();
        let operator = cluster.connect(3, &cluster.operator).await.unwrap();
        operator.seal().seal_all(SealAllRequest {}).await.unwrap();
        let sealed = |nodes: &[NodeStatus]| nodes.iter().all(|n| n.state() == SealState::Sealed);
        cluster.wait_for_node_statuses("sealed", sealed).await.unwrap();
        for node in [1, 2, 3] {
            assert!(
                is_refusing_as_sealed(cluster, node, "tenants/default/keys/all-sealed", &secret).await,
                "node {node} answered"
            );
        }
        cluster.open_with_shares().await.unwrap();
        let clear = decrypt_as(cluster, 2, &cluster.service, "tenants/default/keys/all-sealed", &secret).await.unwrap();
        assert_eq!(clear, b"before");
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

#[test]
fn sealing_all_names_a_node_that_is_frozen_and_may_still_hold_the_keys() {
    CLUSTER.run_test_exclusively(async |cluster| {
        let frozen = cluster.node(3).unwrap().pid().unwrap();
        send_signal(frozen, Signal::STOP).unwrap();
        let sealed = cluster.cli_as(&cluster.operator).run(&["operator", "seal", "--all"]).unwrap();
        send_signal(frozen, Signal::CONT).unwrap();
        assert_eq!(sealed.code, 1, "a script must stop here: {}", sealed.stderr);
        let named = "node 3 has not confirmed that it is sealed, and may still hold the keys: stop its process";
        assert!(sealed.text().ends_with(&format!("\n{named}\n")), "{}", sealed.text());
        let all = |nodes: &[NodeStatus]| nodes.iter().all(|n| n.state() == SealState::Sealed);
        cluster.wait_for_node_statuses("sealed", all).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        let sealed = cluster.cli_as(&cluster.operator).must(&["operator", "seal", "--all"]).unwrap();
        assert!(sealed.text().ends_with("\nevery node is sealed\n"), "{}", sealed.text());
        cluster.open_with_shares().await.unwrap();
    });
}

#[test]
fn a_node_that_was_killed_catches_up_sealed_and_is_opened_again() {
    CLUSTER.run_test_exclusively(async |cluster| {
        cluster.node_mut(3).unwrap().kill().unwrap();
        ensure_key(cluster, "tenants/default/keys/made-while-one-is-away").await.unwrap();
        let secret =
            encrypt_as_service(cluster, 1, "tenants/default/keys/made-while-one-is-away", b"away").await.unwrap();
        assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Sealed);
        let caught_up = |nodes: &[NodeStatus]| {
            let applied = |n: u64| nodes.iter().find(|s| s.node == n).map(|s| s.applied_index);
            applied(3).is_some_and(|index| index > 0) && applied(3) >= applied(1)
        };
        cluster.wait_for_node_statuses("caught up", caught_up).await.unwrap();
        assert!(is_refusing_as_sealed(cluster, 3, "tenants/default/keys/made-while-one-is-away", &secret).await);
        cluster.open_with_shares().await.unwrap();
        let clear = decrypt_as(cluster, 3, &cluster.service, "tenants/default/keys/made-while-one-is-away", &secret)
            .await
            .unwrap();
        assert_eq!(clear, b"away");
    });
}

#[test]
fn sealing_all_cancels_an_unfinished_ceremony() {
    CLUSTER.run_test_exclusively(async |cluster| {
        cluster.node_mut(3).unwrap().kill().unwrap();
        assert_eq!(cluster.start_stopped_node(3).await.unwrap(), SealState::Sealed);
        let mut participants = Vec::new();
        for custodian in &cluster.custodians[..3] {
            let share = decrypt_share_file(custodian, &cluster.share_path(custodian)).unwrap();
            participants
                .push((CeremonyParticipant::begin_or_join_ceremony(cluster, 3, custodian).await.unwrap(), share));
        }
        for (participant, share) in &participants[..2] {
            participant.build_and_send_offer(share).await.unwrap().unwrap();
        }
        let operator = cluster.connect(1, &cluster.operator).await.unwrap();
        operator.seal().seal_all(SealAllRequest {}).await.unwrap();
        let sealed = |nodes: &[NodeStatus]| nodes.iter().all(|n| n.state() == SealState::Sealed);
        cluster.wait_for_node_statuses("sealed", sealed).await.unwrap();
        let (participant, share) = &participants[2];
        let refused = participant
            .build_and_send_offer(share)
            .await
            .unwrap()
            .expect_err("two old shares and a new one opened the region");
        assert_eq!(refused.code(), tonic::Code::NotFound);
        assert!(sealed(&cluster.status().await.unwrap().nodes));
        cluster.open_with_shares().await.unwrap();
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

/// Runs `operator snapshot inspect` with JSON output.
fn inspect_snapshot(tool: &Tool, file: &Path) -> Ran {
    tool.run(&["operator", "snapshot", "inspect", file.to_str().unwrap(), "--output", "json"]).unwrap()
}

#[test]
fn snapshot_is_saved_open_or_sealed_and_rejected_once_modified() {
    CLUSTER.run_test_exclusively(async |cluster| {
        ensure_key(cluster, "tenants/default/keys/kept-in-a-file").await.unwrap();
        let (tool, file) = (cluster.cli_as(&cluster.operator), cluster.folder.join("open.snapshot"));
        let save = |tool: &Tool, file: &Path| {
            tool.run(&["operator", "snapshot", "save", "--out", file.to_str().unwrap()]).unwrap()
        };
        let saved = save(&tool, &file);
        assert_eq!(saved.code, 0, "{}", saved.stderr);
        assert!(String::from_utf8(saved.stdout).unwrap().contains("opened by   3 of 5 shares of epoch 1"));
        assert_ne!(save(&tool, &file).code, 0, "a file that is there is not written over");
        let summary: serde_json::Value = serde_json::from_slice(&inspect_snapshot(&tool, &file).stdout).unwrap();
        assert_eq!((summary["generation"].as_u64(), summary["members"].as_array().map(Vec::len)), (Some(1), Some(3)));

        let refused = save(&cluster.cli_as(&cluster.service), &cluster.folder.join("stolen.snapshot"));
        assert!(refused.code != 0 && refused.stderr.contains("denied"), "{}", refused.stderr);
        assert!(!cluster.folder.join("stolen.snapshot").exists());

        let (whole, spoilt) = (std::fs::read(&file).unwrap(), cluster.folder.join("spoilt.snapshot"));
        for at in [0, 5, whole.len() / 2, whole.len() - 1] {
            let mut bytes = whole.clone();
            bytes[at] ^= 4;
            std::fs::write(&spoilt, &bytes).unwrap();
            let result = inspect_snapshot(&tool, &spoilt);
            assert!(
                result.code == 1 && result.stderr.contains("spoilt.snapshot"),
                "changed at {at}: {}",
                result.stderr
            );
        }
        std::fs::write(&spoilt, &whole[..whole.len() - 1]).unwrap();
        assert!(inspect_snapshot(&tool, &spoilt).stderr.contains("ends too early"));

        let operator = cluster.connect(1, &cluster.operator).await.unwrap();
        operator.seal().seal_all(SealAllRequest::default()).await.unwrap();
        let sealed = cluster.folder.join("sealed.snapshot");
        assert_eq!(save(&tool, &sealed).code, 0);
        let later: serde_json::Value = serde_json::from_slice(&inspect_snapshot(&tool, &sealed).stdout).unwrap();
        assert!(later["revision"].as_u64() > summary["revision"].as_u64(), "{later}");
        cluster.open_with_shares().await.unwrap();
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}
