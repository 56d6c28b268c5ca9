//! Measures the cost of many keys: memory per key, time from unsealing to the first response, time to rotate the root
//! key, and whether calls slow down.

use super::meter::cpu_us;
use super::table::Results;
use super::target::Target;
use super::{Case, Plan, in_turns};
use claviger_client::v1;
use claviger_harness::cluster::{Cluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::error::{About, HarnessError, Result};
use claviger_harness::load::client;
use claviger_harness::memory::resident_bytes;
use claviger_harness::metrics::metric;
use claviger_harness::node::READY_WITHIN;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::stage::encrypt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Key creations in flight.
const MAKERS: u64 = 256;
/// Encryptions in flight.
const IN_FLIGHT: usize = 16;

/// Longest that a node may take to store the first use of all keys.
const STORED_WITHIN: Duration = Duration::from_secs(600);

/// One node stays at the first key count. Another grows step by step, and the two are measured alternately.
pub async fn keys(plan: &Plan, results: &mut Results) -> Result<()> {
    let (&few, steps) = plan.keys.split_first().about("no numbers of keys")?;
    let (mut small, mut large) = (one_node(plan, "few").await?, one_node(plan, "growth").await?);
    make(&small, 0, few).await?;
    restart_and_use(&mut small, few, results).await?;
    let (mut made, mut worst) = (0, [0.0_f64; 2]);
    for &keys in steps {
        make(&large, made, keys).await?;
        made = keys;
        restart_and_use(&mut large, keys, results).await?;
        let names = [
            format!("encrypt 32 B, {few} keys beside {keys}, {IN_FLIGHT}"),
            format!("encrypt 32 B, {keys} keys, {IN_FLIGHT}"),
        ];
        in_turns(
            plan,
            vec![at_random(&small, plan, few, &names[0]).await?, at_random(&large, plan, keys, &names[1]).await?],
            results,
        )
        .await?;
        let [Some(with_few), Some(with_many)] = names.map(|name| results.sample(&name).copied()) else { continue };
        worst = [worst[0].max(with_many.cpu_us / with_few.cpu_us), worst[1].max(with_many.p99_us / with_few.p99_us)];
    }
    // Last, because the node encrypts all records again afterwards.
    let began = Instant::now();
    client(&large, &large.administrator)?.rotate_root().await?;
    results.figure(format!("{made} keys: another root key"), began.elapsed().as_secs_f64() * 1e3, "ms");
    results.ratio("many_keys_cpu_vs_few", Some(worst[0]), Some(1.0), 1.2, 1.5);
    results.ratio("many_keys_p99_vs_few", Some(worst[1]), Some(1.0), 1.2, 2.0);
    Ok(())
}

async fn one_node(plan: &Plan, purpose: &str) -> Result<Cluster> {
    Cluster::start_open_with(1, purpose, &[("CLAVIGERD_LIMITS_THREADS", &plan.threads.to_string())]).await
}

/// Restarts the node, so that its memory is that of its keys. Then uses each key once, and waits until that is stored.
async fn restart_and_use(cluster: &mut Cluster, keys: u64, results: &mut Results) -> Result<()> {
    let mut figure = |what: &str, value, unit| results.figure(format!("{keys} keys: {what}"), value, unit);
    cluster.upgraded().await?;
    cluster.node_mut(1)?.stop(READY_WITHIN)?;
    let began = Instant::now();
    cluster.node_mut(1)?.ready_within = STORED_WITHIN;
    cluster.restart(1).await?;
    figure("from the start until it takes shares", began.elapsed().as_secs_f64(), "s");
    figure("from the last share to the first answer", opened_ms(cluster, 1).await?, "ms");
    let pid = cluster.node(1)?.pid().about("a process")?;
    let resident_mib = || resident_bytes(pid).map(|bytes| bytes as f64 / f64::from(1 << 20));
    figure("resident", resident_mib()?, "MiB");
    let (user, before_us) = (client(cluster, &cluster.service)?, cpu_us(pid)?);
    for first in (0..keys).step_by(100) {
        let batch = user.encrypt_batch((first..keys.min(first + 100)).map(request).collect()).await?;
        batch.into_iter().try_for_each(|item| item.map(drop))?;
    }
    let began = Instant::now();
    while metric(cluster, 1, "claviger_keys_last_use_waiting")? != Some(0.0) {
        (began.elapsed() < STORED_WITHIN).then_some(()).about("last uses are not stored")?;
        tokio::time::sleep(10 * LOOK_EVERY).await;
    }
    figure("processor time of a key's first use", (cpu_us(pid)? - before_us) as f64 / keys as f64, "us");
    figure("resident with all keys in use", resident_mib()?, "MiB");
    Ok(())
}

fn request(key: u64) -> v1::EncryptRequest {
    v1::EncryptRequest { name: name(key), plaintext: vec![7; 32].into(), ..Default::default() }
}

/// The name of key number `n`.
pub(super) fn name(n: u64) -> String {
    format!("tenants/default/keys/g{n}")
}

/// Creates the keys with the numbers `from..to`.
pub(super) async fn make(cluster: &Cluster, from: u64, to: u64) -> Result<()> {
    let client = Arc::new(client(cluster, &cluster.administrator)?);
    let makers: Vec<_> = (0..MAKERS)
        .map(|maker| {
            let client = client.clone();
            tokio::spawn(async move {
                for n in (from + maker..to).step_by(MAKERS as usize) {
                    client.create_key(v1::CreateKeyRequest { name: name(n), ..Default::default() }).await?;
                }
                Ok::<_, HarnessError>(())
            })
        })
        .collect();
    for maker in makers {
        maker.await.about("a maker")??;
    }
    Ok(())
}

async fn at_random(cluster: &Cluster, plan: &Plan, keys: u64, name: &str) -> Result<Case> {
    let target = Target::node(cluster, 1, &cluster.service, plan.calls_last).await?;
    Ok(target.case(name, IN_FLIGHT, move |channel, _| async move {
        v1::crypto_client::CryptoClient::new(channel).encrypt(request(RandomState::new().hash_one(()) % keys)).await?;
        Ok(())
    }))
}

/// Opens a node, and calls it until it answers. Returns the milliseconds since the last share was offered.
pub(super) async fn opened_ms(cluster: &Cluster, node: u64) -> Result<f64> {
    let mut began = Instant::now();
    for custodian in &cluster.custodians[..THRESHOLD] {
        began = Instant::now();
        let ran = custodian.offer(cluster.node(node)?.address(), &cluster.share(custodian))?;
        (ran.code == 0).then_some(()).about(format!("{} could not offer a share: {}", custodian.name, ran.stderr))?;
    }
    while began.elapsed() < SETTLED_WITHIN {
        if encrypt(cluster, node, &name(0), b"first").await.is_ok() {
            return Ok(began.elapsed().as_secs_f64() * 1e3);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Err(HarnessError::new("the opened node does not answer in time"))
}
