//! Nodes in two regions: their locations, callers that fail over to remote nodes, and the loss of a region during a
//! switch.

use claviger_harness::attempts;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::load::{new_client, new_client_for_nodes, spawn_create_key_worker};
use claviger_harness::ports;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::recovery;
use claviger_harness::regions::{Regions, SimulatedRegion};
use claviger_harness::tool::Tool;
use claviger_proto::v1::{NodeStatus, SealState};
use std::time::{Duration, Instant};

#[test]
fn member_list_shows_locations_even_of_unreachable_nodes() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "regions").unwrap();
        for (node, location) in [(1, "eu-west"), (3, "us-east")] {
            let environment = &mut cluster.node_mut(node).unwrap().environment;
            environment.push(("CLAVIGERD_NODE_LOCATION".into(), location.into()));
        }
        cluster.start_nodes().await.unwrap();
        cluster.initialize().unwrap();
        cluster.open_with_shares().await.unwrap();
        cluster.grant_default_roles().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();

        let tool = cluster.cli_at_node_as(1, &cluster.operator).unwrap();
        let located = |verb: &str, nodes: &str| {
            let output = tool.run(&["--output", "json", "operator", verb]).unwrap().json().unwrap();
            let nodes = output.pointer(nodes).unwrap().as_array().unwrap().clone();
            nodes.iter().map(|node| node["location"].as_str().unwrap().to_owned()).collect::<Vec<_>>()
        };
        let begun = Instant::now();
        while located("members", "/nodes") != ["eu-west", "", "us-east"] {
            assert!(begun.elapsed() < SETTLED_WITHIN, "{:?}", located("members", "/nodes"));
            tokio::time::sleep(LOOK_EVERY).await;
        }
        cluster.node_mut(3).unwrap().kill().unwrap();
        assert_eq!(located("members", "/nodes"), ["eu-west", "", "us-east"]);
        assert_eq!(located("status", "/cluster/nodes"), ["eu-west", "", "us-east"]);
        let shown = tool.run(&["operator", "members"]).unwrap().text();
        let lost = shown.lines().find(|line| line.starts_with('3')).unwrap();
        assert!(lost.contains("unreachable") && lost.ends_with("us-east"), "{shown}");

        let far = cluster.node(2).unwrap().client_address();
        let addresses = format!("{},{};{far}", cluster.node(3).unwrap().client_address(), ports::free().unwrap());
        let tool = cluster.cli_as(&cluster.service).with("CLAVIGER_ADDR", addresses);
        let sealed = tool.run_with_input(&["encrypt", "--key", TEST_KEY], b"from afar").unwrap();
        assert_eq!(sealed.code, 0, "{}", sealed.stderr);
    });
}

/// An operator may have sealed a node because its location is no longer safe.
#[test]
fn ceremony_for_a_restarted_node_does_not_open_a_node_that_an_operator_has_sealed() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "stays-sealed").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        cluster.cli_at_node_as(2, &cluster.operator).unwrap().must_line("operator seal").unwrap();
        cluster.node_mut(3).unwrap().kill().unwrap();
        cluster.start_stopped_node(3).await.unwrap();

        let addresses = Vec::from_iter(cluster.nodes.iter().map(|node| node.client_address()));
        for who in &cluster.custodians[..THRESHOLD] {
            let offer = who.spawn_offer_share(&addresses, &cluster.share_path(who), &[]).unwrap();
            let offered = Tool::wait_for_output(offer).unwrap();
            assert_eq!(offered.code, 0, "{}", offered.stderr);
        }

        encrypt_as_service(&cluster, 3, TEST_KEY, b"open").await.unwrap();
        let refused = encrypt_as_service(&cluster, 2, TEST_KEY, b"sealed").await.unwrap_err();
        assert!(refused.to_string().contains("sealed"), "{refused}");

        cluster.open_with_shares().await.unwrap();
        encrypt_as_service(&cluster, 2, TEST_KEY, b"open").await.unwrap();
    });
}

/// A round trip to another continent, in milliseconds: longer than the time between two heartbeats.
const FAR_MS: u64 = 150;

#[test]
fn a_node_on_another_continent_follows_and_answers() {
    block_on_test_with_timeout(async {
        let (mut cluster, mut regions) =
            Regions::start_cluster_in_first_region("continents", Vec::new()).await.unwrap();
        regions.link.set_round_trip_ms(FAR_MS);
        regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[4]).await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"from here").await.unwrap();
        let sent_at = Instant::now();
        let clear = decrypt_as(&cluster, 4, &cluster.service, TEST_KEY, &sealed).await.unwrap();
        assert_eq!(clear, b"from here");
        assert!(sent_at.elapsed() >= Duration::from_millis(FAR_MS), "it answered without asking the leader");
    });
}

/// A round trip after which the leader no longer waits for an answer, in milliseconds. Entries still arrive, but the leader never
/// learns it, so a switch stays half done.
const TOO_LATE_MS: u64 = 1_500;

/// Kills `lost` while both regions vote, and follows the runbook `region-lost` with `left`.
async fn check_recovery_from_loss_mid_switch(purpose: &str, lost: [u64; 3], left: [u64; 3]) {
    let (mut cluster, mut regions) = Regions::start_cluster_in_first_region(purpose, Vec::new()).await.unwrap();
    regions.link.set_round_trip_ms(40);
    regions.join_and_open_learners(&mut cluster, SimulatedRegion::Second, &[4, 5, 6]).await.unwrap();
    ensure_key(&cluster, TEST_KEY).await.unwrap();
    let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let near = new_client_for_nodes(&cluster, &[1, 2, 3], &cluster.administrator).unwrap();
    let writer =
        spawn_create_key_worker(near.clone(), "tenants/default/keys/k", &cluster.folder.join("logs/k.jsonl")).unwrap();
    writer.wait_for_more_successes(20).await.unwrap();

    near.move_votes(&[4, 5, 6], &[1, 2, 3]).await.unwrap();
    regions.link.set_round_trip_ms(TOO_LATE_MS);
    let began = Instant::now();
    while !cluster.status_at(4).await.unwrap().nodes.iter().any(|node| node.node == 4 && node.votes) {
        assert!(began.elapsed() < SETTLED_WITHIN, "the switch did not begin");
    }
    for node in lost {
        cluster.node_mut(node).unwrap().kill().unwrap();
    }
    cluster.nodes.retain(|node| left.contains(&node.id()));
    let journal = writer.stop_and_get_journal_path().await.unwrap();

    let status = cluster.status().await.unwrap();
    let furthest = status.nodes.iter().max_by_key(|node| (node.last_log_index, node.node == status.leader));
    let survivor = furthest.unwrap().node;
    cluster.nodes.sort_by_key(|node| node.id() != survivor);
    let stay: Vec<u64> = left.into_iter().filter(|node| *node != survivor).collect();
    let digest = recovery::request_mandate(&cluster, survivor, &stay).unwrap();
    let others = format!("{},{}", stay[0], stay[1]);
    let shown = cluster
        .cli_at_node_as(survivor, &cluster.administrator)
        .unwrap()
        .must(&["operator", "recover", "--with", &others]);
    // Another node may not have heard the location yet.
    let (own, shown) = (cluster.status_at(survivor).await.unwrap(), shown.unwrap().text());
    let location = &own.nodes.iter().find(|node| node.node == survivor).unwrap().location;
    assert!(
        shown.contains(&format!("\nlocation    {location},")),
        "a mandate names the location {location:?}: {shown}"
    );
    for who in &cluster.custodians[..THRESHOLD] {
        recovery::sign_mandate(&cluster, survivor, who, &cluster.share_path(who), &digest).unwrap();
    }
    recovery::restart_after_mandate(&mut cluster, survivor).await.unwrap();
    cluster.open_with_shares().await.unwrap();
    let promoted = format!("{},{}", stay[0], stay[1]);
    cluster.cli_as(&cluster.administrator).must(&["operator", "promote", &promoted, "--wait", "60"]).unwrap();

    let reader = new_client(&cluster, &cluster.administrator).unwrap();
    for written in attempts::read_journal(&journal).unwrap().into_iter().filter(|attempt| attempt.ok) {
        reader.get_key(&written.what).await.expect("every acknowledged key is there");
    }
    // The nodes that stay may learn of the new generation after the ceremony, and get the root key later.
    let is_open = |node: &NodeStatus| node.state() == SealState::Open;
    let are_open = |all: &[NodeStatus]| left.iter().all(|id| all.iter().any(|node| node.node == *id && is_open(node)));
    cluster.wait_for_node_statuses("open", are_open).await.unwrap();
    for node in left {
        assert_eq!(decrypt_as(&cluster, node, &cluster.service, TEST_KEY, &sealed).await.unwrap(), b"before");
    }
    ensure_key(&cluster, "tenants/default/keys/after").await.unwrap();
}

#[test]
fn old_region_recovers_when_the_new_one_is_lost_during_a_switch() {
    block_on_test_with_timeout(check_recovery_from_loss_mid_switch("new-lost", [4, 5, 6], [1, 2, 3]));
}

#[test]
fn new_region_recovers_when_the_old_one_is_lost_during_a_switch() {
    block_on_test_with_timeout(check_recovery_from_loss_mid_switch("old-lost", [1, 2, 3], [4, 5, 6]));
}
