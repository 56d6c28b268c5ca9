//! Measures `C_Sign` through the PKCS #11 module, against the same signature through the Rust client.
//!
//! The module takes its settings from the environment, once. So each measurement starts this program again as the module's host.

use super::meter::{BenchSample, ServerPids, measure_calls, summarize_into_sample};
use super::table::BenchResults;
use super::target::server_pids;
use super::{BenchCase, BenchPlan, measure_alternately};
use claviger_client::v1;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::load::new_client_for_nodes;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::tool::{Tool, binary};
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, ObjectClass};
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};

const KEY: &str = "through-pkcs11";
const DIGEST: &[u8] = &[7; 32];
/// The number of threads, the ratio's name, its aim and its floor.
const RATIOS: [(usize, &str, f64, f64); 2] =
    [(1, "pkcs11_vs_client_1", 0.9, 0.8), (16, "pkcs11_vs_client_16", 0.7, 0.6)];
/// These come before the measurement, and open the connection.
const WARM_UP_SIGNATURES: usize = 20;

/// What a host is asked to measure.
#[derive(Serialize, Deserialize)]
struct HostTask {
    threads: usize,
    duration: Duration,
    servers: Vec<u32>,
}

pub async fn measure_module_against_client(
    plan: &BenchPlan,
    cluster: &ProcessCluster,
    results: &mut BenchResults,
) -> Result<()> {
    let administrator = cluster.cli_as(&cluster.administrator);
    administrator.must(&["key", "create", KEY, "--algorithm", "ec_sign_p256_sha256"])?;
    administrator.must(&["role", "grant", &identity_uri("service", "billing"), &format!("{KEY}=sign")])?;
    let (leader, duration) = (cluster.wait_for_leader(None).await?.0, plan.call_duration);
    let (host, servers) = (prepare_host(cluster, leader)?, server_pids(cluster, leader));
    let client = new_client_for_nodes(cluster, &[leader], &cluster.service)?;
    let mut request =
        v1::SignVersionRequest { name: format!("tenants/default/keys/{KEY}"), version: 1, ..Default::default() };
    (request.digest, request.format) = (Some(DIGEST.into()), v1::SignatureFormat::Jws.into());
    let names = |threads| [format!("C_Sign P-256, {threads}"), format!("sign P-256, Rust client, {threads}")];
    let mut cases = Vec::new();
    for (threads, ..) in RATIOS {
        let [through_module, through_client] = names(threads);
        let task =
            serde_json::to_string(&HostTask { threads, duration, servers: servers.0.clone() }).context("JSON")?;
        let (host, client, request, servers) = (host.clone(), client.clone(), request.clone(), servers.clone());
        cases.push(BenchCase::new(through_module, move || {
            let printed = host.must(&["--pkcs11-host", &task]).and_then(|ran| ran.json());
            std::future::ready(printed.and_then(|json| serde_json::from_value(json).context("the host's output")))
        }));
        cases.push(BenchCase::new(through_client, move || {
            let (client, request, servers) = (client.clone(), request.clone(), servers.clone());
            let sign = move |_, _| {
                let (client, request) = (client.clone(), request.clone());
                async move { client.sign_version(request).await.map(drop).context("sign") }
            };
            async move { measure_calls(&servers, threads, duration, sign).await }
        }));
    }
    measure_alternately(plan, cases, results).await?;
    for (threads, name, aim, floor) in RATIOS {
        let [module, client] = names(threads);
        results.add_ratio(name, results.median_ratio([&module, &client], |sample| sample.rate), Some(1.0), aim, floor);
    }
    Ok(())
}

fn prepare_host(cluster: &ProcessCluster, node: u64) -> Result<Tool> {
    let (file, ca) = (cluster.folder.join("pkcs11.toml"), cluster.callers.cert_path());
    let settings = format!(
        "addr = '{}'\nca = '{}'\ncert = '{}'\nkey_file = '{}'\nkeys = ['{KEY}']\n",
        cluster.node(node)?.client_address(),
        path(&ca),
        path(&cluster.service.cert),
        path(&cluster.service.key),
    );
    std::fs::write(&file, settings).context(file.display())?;
    Ok(Tool::at_home(cluster.folder.path()).with("CLAVIGER_PKCS11_CONFIG", file).with_program(binary("bench")?))
}

/// Loads the module that lies beside this program, and signs on several threads. `task` is a `HostTask` in JSON.
pub fn run_host(task: &str) -> Result<BenchSample> {
    let HostTask { threads, duration, servers } = serde_json::from_str(task).context("the task")?;
    let module = Pkcs11::new(binary("libclaviger_pkcs11_module.so")?).context("loading the module")?;
    module.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)).context("C_Initialize")?;
    let slot = *module.get_all_slots().context("C_GetSlotList")?.first().context("no slot")?;
    let (servers, mut signers) = (ServerPids(servers), Vec::new());
    for _ in 0..threads {
        let session = module.open_ro_session(slot).context("C_OpenSession")?;
        let found = session.find_objects(&[Attribute::Class(ObjectClass::PRIVATE_KEY)]).context("C_FindObjects")?;
        let key = *found.first().context("no key")?;
        let sign = move || session.sign(&Mechanism::Ecdsa, key, DIGEST).map(drop).context("C_Sign");
        (0..WARM_UP_SIGNATURES.div_ceil(threads)).try_for_each(|_| sign())?;
        signers.push(sign);
    }
    let (before, started, mut latencies) = (servers.cpu_times_us()?, Instant::now(), Vec::new());
    std::thread::scope(|scope| {
        let spawn = |sign| scope.spawn(move || repeat_until(started + duration, sign));
        let workers: Vec<_> = signers.into_iter().map(spawn).collect();
        for worker in workers {
            latencies.extend(worker.join().ok().context("a thread panicked")??);
        }
        Ok(summarize_into_sample(latencies, started.elapsed(), &servers.cpu_times_since_us(&before)?))
    })
}

/// Returns the latencies.
fn repeat_until(end: Instant, operation: impl Fn() -> Result<()>) -> Result<Vec<Duration>> {
    let mut latencies = Vec::new();
    while Instant::now() < end {
        let sent_at = Instant::now();
        operation()?;
        latencies.push(sent_at.elapsed());
    }
    Ok(latencies)
}
