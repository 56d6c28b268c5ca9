//! Strangers at the ports for tokens must neither lock out other callers nor fill the audit log.

use claviger_harness::audit_log::verify_audit_log_of_node;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::Result;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::flood::{allow_open_files, connect_tls, open_silent_connections};
use claviger_harness::pki::identity_uri;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::token_caller::{TokenAnswer, TokenCaller};
use claviger_harness::tokens::{CreatedCredential, TokenPort, create_access_key};
use futures_util::future::join_all;
use std::cell::Cell;
use std::time::Instant;

/// The node's limits of strangers and of known callers, for each port.
const LIMIT: usize = 128;
/// Strangers of each idle kind, for each port.
const IDLE_STRANGERS: usize = LIMIT + 20;
/// Strangers who send bad tokens at the same time, for each port.
const ACTIVE_STRANGERS: usize = 100;
/// Refusals that each of them waits for: 1,800 in all.
const REFUSALS_EACH: usize = 6;
/// The records that all strangers together may cause in a burst.
const BURST_RECORDS: u64 = 1_000;
/// Ten more a second, one a second for each kind of refusal beyond those, and the node's own records.
const RECORDS_PER_SECOND_MAX: u64 = 20;

/// Opens connections that send nothing, before their handshake or after it. They stay open until the result is dropped.
async fn connect_idle_strangers(cluster: &ProcessCluster, port: TokenPort) -> impl Sized {
    let address = cluster.nodes[0].token_addresses().unwrap().of_port(port);
    let silent = open_silent_connections(address, IDLE_STRANGERS).await.unwrap();

    let (protocol, mut idle) = (if port == TokenPort::Grpc { "h2" } else { "http/1.1" }, Vec::new());
    for _ in 0..IDLE_STRANGERS {
        idle.push(connect_tls(address, &cluster.callers.cert_path(), None, protocol.as_bytes()).await.unwrap());
    }
    (silent, idle)
}

/// Connects and sends a bad credential, until the node has refused it often enough. The node may evict a stranger first.
async fn send_bad_credential(cluster: &ProcessCluster, port: TokenPort, bad: &CreatedCredential) {
    let try_once = async || -> Result<_> { TokenCaller::connect(cluster, 1, port).await?.encrypt(TEST_KEY, bad).await };
    let mut refusals = 0;
    for _ in 0..10 * REFUSALS_EACH {
        let Ok(answer) = try_once().await else { continue };
        assert_eq!(answer, TokenAnswer::Unauthenticated, "{port:?}");
        refusals += 1;
        if refusals == REFUSALS_EACH {
            return;
        }
    }
    panic!("{port:?} answered a stranger only {refusals} times");
}

#[test]
fn flood_of_strangers_leaves_known_callers_served_and_adds_few_audit_records() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(1, "strangers").unwrap();
        let limits = ["HANDSHAKES", "CONNECTIONS"].map(|name| (format!("CLAVIGERD_LIMITS_{name}"), LIMIT.to_string()));
        cluster.nodes[0].environment.extend(limits);
        cluster.nodes[0].enable_token_ports().unwrap();
        cluster.start_open_and_grant_roles().await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let good = create_access_key(&cluster, &identity_uri("service", "billing")).await.unwrap();
        let wrong_secret = CreatedCredential { secret: "A".repeat(40), ..good.clone() };
        let unknown_id = CreatedCredential { id: format!("CLAV{}", "A".repeat(16)), ..good.clone() };
        let mut known = Vec::new();
        for port in TokenPort::ALL {
            let mut caller = TokenCaller::connect(&cluster, 1, port).await.unwrap();
            assert_eq!(caller.encrypt(TEST_KEY, &good).await.unwrap(), TokenAnswer::Served, "{port:?}");
            known.push(caller);
        }
        allow_open_files(TokenPort::ALL.len() * (2 * IDLE_STRANGERS + ACTIVE_STRANGERS)).unwrap();
        let (began, records_before) = (Instant::now(), verify_audit_log_of_node(&cluster, 1).unwrap());

        let is_flood_over = Cell::new(false);
        let flood = async {
            // All of this runs in one task. The active strangers of one port would starve a handshake at another, and the node ends
            // a handshake after five seconds. So the idle strangers of all ports connect first.
            let _idle = join_all(TokenPort::ALL.map(|port| connect_idle_strangers(&cluster, port))).await;
            join_all(TokenPort::ALL.map(|port| {
                let bad = [&wrong_secret, &unknown_id].into_iter().cycle().take(ACTIVE_STRANGERS);
                join_all(bad.map(|bad| send_bad_credential(&cluster, port, bad)))
            }))
            .await;
            is_flood_over.set(true);
        };
        let call_as_known_callers = async {
            let mut calls = 0;
            while !is_flood_over.get() {
                encrypt_as_service(&cluster, 1, TEST_KEY, b"on a new connection").await.unwrap();
                for caller in &mut known {
                    assert_eq!(caller.encrypt(TEST_KEY, &good).await.unwrap(), TokenAnswer::Served);
                }
                calls += 1 + known.len() as u64;
                tokio::time::sleep(LOOK_EVERY).await;
            }
            calls
        };
        let (good_calls, ()) = tokio::join!(call_as_known_callers, flood);

        let added = verify_audit_log_of_node(&cluster, 1).unwrap() - records_before;
        let most = BURST_RECORDS + RECORDS_PER_SECOND_MAX * (began.elapsed().as_secs() + 1) + good_calls;
        assert!(
            (BURST_RECORDS..=most).contains(&added),
            "{added} records, with {good_calls} good calls; at most {most}"
        );
    });
}
