//! Health checks: gRPC clients send calls only to nodes that report that they serve.

use super::*;
use claviger_core::error::UnavailableReason;
use claviger_proto::DESCRIPTOR_SET;
use prost::Message;
use prost_types::FileDescriptorSet;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

#[test]
fn open_node_reports_every_service_as_serving() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let set = FileDescriptorSet::decode(DESCRIPTOR_SET).unwrap();
        let ours = set.file.iter().filter(|file| file.package() == "claviger.v1");
        let services: Vec<_> =
            ours.flat_map(|file| &file.service).map(|s| format!("claviger.v1.{}", s.name())).collect();
        assert!(services.len() > 6, "{services:?}");
        for service in services {
            let req = HealthCheckRequest { service: service.clone() };
            let response = HealthClient::new(test_node.node.routes())
                .check(req)
                .await
                .map(|response| response.into_inner().status());
            assert!(matches!(response, Ok(ServingStatus::Serving)), "{service}: {response:?}");
        }
    });
}

/// Asserts that gRPC health, the status and the metric of a node all say `expected`.
async fn assert_health(cluster: &TestCluster, node: u64, expected: Result<(), UnavailableReason>) {
    let req = HealthCheckRequest { service: "claviger.v1.Crypto".into() };
    let mut client = HealthClient::new(cluster.node(node).routes());
    let checked = client.check(req.clone()).await.unwrap().into_inner();
    let watched = client.watch(req).await.unwrap().into_inner().message().await.unwrap().unwrap();
    assert_eq!(
        [checked, watched].map(|response| response.status() == ServingStatus::Serving),
        [expected.is_ok(); 2],
        "node {node}"
    );
    assert_eq!(cluster.seal_status(node).await.health, expected, "node {node}");
    let metric = format!("\nclaviger_serving {}\n", u8::from(expected.is_ok()));
    assert!(cluster.node(node).metrics_text().contains(&metric), "node {node}");
}

#[test]
fn health_tracks_partition_without_any_client_call() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        crate::test_cluster::unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        for cut_off in [1, 2, 3] {
            cluster.set_cut_off_nodes(&[cut_off]);
            runtime::sleep(Duration::from_secs(3)).await;
            for node in [1, 2, 3] {
                let expected = if node == cut_off { Err(UnavailableReason::NoQuorum) } else { Ok(()) };
                assert_health(&cluster, node, expected).await;
            }
            cluster.set_cut_off_nodes(&[]);
            runtime::sleep(Duration::from_secs(2)).await;
            assert_health(&cluster, cut_off, Ok(())).await;
        }
    });
}

#[test]
fn sealed_node_is_not_healthy() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        crate::test_cluster::unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        runtime::yield_now().await;
        assert_health(&cluster, 2, Ok(())).await;
        cluster.seal_node_manually(2).await;
        runtime::yield_now().await;
        assert_health(&cluster, 2, Err(UnavailableReason::Sealed)).await;
    });
}
