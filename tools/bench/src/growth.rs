//! Measures the cost of many keys: memory per key, time from unsealing to the first response, time to rotate the root
//! key, and whether calls slow down.

use super::meter::process_cpu_us;
use super::table::BenchResults;
use super::target::BenchTarget;
use super::{BenchCase, BenchPlan, measure_alternately, prepare_cluster};
use claviger_client::v1;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::fixture::encrypt_as_service;
use claviger_harness::load::new_client;
use claviger_harness::memory::resident_bytes;
use claviger_harness::metrics::read_metric;
use claviger_harness::node::READY_WITHIN;
use claviger_harness::process::LOOK_EVERY;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Key creations in flight.
const CREATORS: u64 = 256;
/// Encryptions in flight.
const IN_FLIGHT: usize = 16;

/// Longest that a node may take to store the first use of all keys.
const STORED_WITHIN: Duration = Duration::from_secs(600);

/// One node stays at the first key count. Another grows step by step, and the two are measured alternately.
pub async fn measure_cost_of_many_keys(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let (&few, steps) = plan.keys.split_first().context("no numbers of keys")?;
    let mut small = start_single_node(plan, "few").await?;
    let mut large = start_single_node(plan, "growth").await?;

    create_numbered_keys(&small, 0, few).await?;
    measure_restart_and_first_use(&mut small, few, results).await?;

    let mut created = 0;
    let mut start_seconds = 0.0;
    let mut worst = [0.0_f64; 2];
    for &keys in steps {
        create_numbered_keys(&large, created, keys).await?;
        created = keys;
        start_seconds = measure_restart_and_first_use(&mut large, keys, results).await?;

        let names = [
            format!("encrypt 32 B, {few} keys beside {keys}, {IN_FLIGHT}"),
            format!("encrypt 32 B, {keys} keys, {IN_FLIGHT}"),
        ];
        measure_alternately(
            plan,
            vec![
                encrypt_with_random_key_case(&small, plan, few, &names[0]).await?,
                encrypt_with_random_key_case(&large, plan, keys, &names[1]).await?,
            ],
            results,
        )
        .await?;

        let ratio = |field| results.median_ratio([&names[1], &names[0]], field).unwrap_or_default();
        worst = [worst[0].max(ratio(|sample| sample.cpu_us)), worst[1].max(ratio(|sample| sample.p99_us))];
    }

    // Last, because the node encrypts all records again afterwards.
    let began = Instant::now();
    new_client(&large, &large.administrator)?.rotate_root().await?;
    results.add_figure(format!("{created} keys: another root key"), began.elapsed().as_secs_f64() * 1e3, "ms");

    results.add_ratio("many_keys_cpu_vs_few", Some(worst[0]), Some(1.0), 1.2, 1.5);
    results.add_ratio("many_keys_p99_vs_few", Some(worst[1]), Some(1.0), 1.2, 2.0);
    drop(large);

    if let Some(program) = &plan.other_clavigerd {
        let mut other = prepare_cluster(1, program, plan.threads)?;
        other.start_open_and_grant_roles().await?;
        create_numbered_keys(&other, 0, created).await?;
        results.add_ratio("start_vs_other_build", Some(start_seconds), Some(time_restart(&mut other).await?), 0.5, 1.2);
    }
    Ok(())
}

/// The seconds from the node's start until it takes shares.
async fn time_restart(cluster: &mut ProcessCluster) -> Result<f64> {
    cluster.node_mut(1)?.stop_gracefully(READY_WITHIN)?;
    cluster.node_mut(1)?.ready_within = STORED_WITHIN;

    let began = Instant::now();
    cluster.start_stopped_node(1).await?;
    Ok(began.elapsed().as_secs_f64())
}

async fn start_single_node(plan: &BenchPlan, purpose: &str) -> Result<ProcessCluster> {
    ProcessCluster::start_open_with_env(1, purpose, &[("CLAVIGERD_LIMITS_THREADS", &plan.threads.to_string())]).await
}

/// Restarts the node, so that only its keys take memory. Then uses each key once, and waits until that is stored.
/// Returns the seconds that the restart took.
async fn measure_restart_and_first_use(
    cluster: &mut ProcessCluster,
    keys: u64,
    results: &mut BenchResults,
) -> Result<f64> {
    let mut figure = |what: &str, value, unit| results.add_figure(format!("{keys} keys: {what}"), value, unit);
    cluster.wait_for_newest_feature_level().await?;

    let start_seconds = time_restart(cluster).await?;
    figure("from the start until it takes shares", start_seconds, "s");
    figure("from the last share to the first answer", measure_unseal_to_first_answer_ms(cluster, 1).await?, "ms");

    let pid = cluster.node(1)?.pid().context("a process")?;
    let resident_mib = || resident_bytes(pid).map(|bytes| bytes as f64 / f64::from(1 << 20));
    figure("resident", resident_mib()?, "MiB");

    let user = new_client(cluster, &cluster.service)?;
    let before_us = process_cpu_us(pid)?;
    for first in (0..keys).step_by(100) {
        let batch = user.encrypt_batch((first..keys.min(first + 100)).map(encrypt_request).collect()).await?;
        batch.into_iter().try_for_each(|item| item.map(drop))?;
    }

    let began = Instant::now();
    while read_metric(cluster, 1, "claviger_keys_last_use_waiting")? != Some(0.0) {
        (began.elapsed() < STORED_WITHIN).then_some(()).context("last uses are not stored")?;
        tokio::time::sleep(10 * LOOK_EVERY).await;
    }

    figure("CPU time of a key's first use", (process_cpu_us(pid)? - before_us) as f64 / keys as f64, "us");
    figure("resident with all keys in use", resident_mib()?, "MiB");
    Ok(start_seconds)
}

fn encrypt_request(key: u64) -> v1::EncryptRequest {
    v1::EncryptRequest { name: key_name(key), plaintext: vec![7; 32].into(), ..Default::default() }
}

/// The name of key number `n`.
pub(super) fn key_name(n: u64) -> String {
    format!("tenants/default/keys/g{n}")
}

/// Creates the keys with the numbers `from..to`.
pub(super) async fn create_numbered_keys(cluster: &ProcessCluster, from: u64, to: u64) -> Result<()> {
    let client = Arc::new(new_client(cluster, &cluster.administrator)?);
    let makers: Vec<_> = (0..CREATORS)
        .map(|maker| {
            let client = client.clone();
            tokio::spawn(async move {
                for n in (from + maker..to).step_by(CREATORS as usize) {
                    client.create_key(v1::CreateKeyRequest { name: key_name(n), ..Default::default() }).await?;
                }
                Ok::<_, HarnessError>(())
            })
        })
        .collect();

    for maker in makers {
        maker.await.context("a maker")??;
    }
    Ok(())
}

async fn encrypt_with_random_key_case(
    cluster: &ProcessCluster,
    plan: &BenchPlan,
    keys: u64,
    name: &str,
) -> Result<BenchCase> {
    let target = BenchTarget::connect(cluster, 1, &cluster.service, plan.call_duration).await?;
    Ok(target.case(name, IN_FLIGHT, move |channel, _| async move {
        v1::crypto_client::CryptoClient::new(channel)
            .encrypt(encrypt_request(RandomState::new().hash_one(()) % keys))
            .await?;
        Ok(())
    }))
}

/// Opens a node, and calls it until it answers. Returns the milliseconds since the last share was offered.
pub(super) async fn measure_unseal_to_first_answer_ms(cluster: &ProcessCluster, node: u64) -> Result<f64> {
    let mut began = Instant::now();
    for custodian in &cluster.custodians[..THRESHOLD] {
        began = Instant::now();
        let result = custodian.offer_share(cluster.node(node)?.client_address(), &cluster.share_path(custodian))?;
        (result.code == 0)
            .then_some(())
            .context(format!("{} could not offer a share: {}", custodian.name, result.stderr))?;
    }

    while began.elapsed() < SETTLED_WITHIN {
        if encrypt_as_service(cluster, node, &key_name(0), b"first").await.is_ok() {
            return Ok(began.elapsed().as_secs_f64() * 1e3);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Err(HarnessError::new("the opened node does not answer in time"))
}
