//! Measures `claviger key import-transit` against three OpenBao nodes, and what an imported key costs afterwards.

use super::meter::measure_calls;
use super::openbao::{EXPORTABLE_MOUNT, OpenBaoCluster};
use super::transit::{CONNECTIONS, TransitNodes, TransitTarget, start_claviger};
use super::transit_port::{DATA, TransitPort, exchange_successfully};
use super::{BenchCase, BenchPlan, BenchResults, find_peer_version, measure_alternately};
use claviger_harness::error::Result;
use futures_util::future::try_join_all;
use std::time::Instant;

const KEYS: usize = 1_000;
const VERSIONS: usize = 3;
const CREATING_CONNECTIONS: usize = 20;
const IMPORT_SECONDS_MAX: f64 = 300.0;
/// CPU per encryption with an imported key, divided by that with our own: the aim and the floor.
const CPU_BOUNDS: (f64, f64) = (1.1, 1.25);

pub async fn measure_import(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    if find_peer_version("bao", "version")?.is_none() {
        return Ok(());
    }
    let openbao = OpenBaoCluster::start(plan.openbao_threads).await?;
    let old = openbao.port(openbao.wait_for_leader().await?);
    try_join_all((0..CREATING_CONNECTIONS).map(|first| create_old_keys(&old, first))).await?;

    let (cluster, token) = start_claviger(plan, 0).await?;
    let command = cluster
        .cli_as(&cluster.administrator)
        .with("BAO_ADDR", format!("https://{}", old.address))
        .with("BAO_CACERT", &old.ca)
        .with("BAO_TOKEN", &old.token);
    let started = Instant::now();
    command.must(&["key", "import-transit", EXPORTABLE_MOUNT, "--tenant", "default", "--yes"])?;

    let seconds = started.elapsed().as_secs_f64();
    results.add_figure("import 1,000 keys with 3 versions", seconds, "s");
    results.add_ratio("import_vs_five_minutes", Some(seconds), Some(IMPORT_SECONDS_MAX), 0.5, 1.0);

    drop(openbao);
    measure_encryptions(plan, &TransitNodes::of_claviger(&cluster, &token).await?, results).await
}

/// Keys with odd numbers are convergent, which costs the most.
async fn create_old_keys(port: &TransitPort, first: usize) -> Result<()> {
    let mut connection = port.connect().await?;
    for number in (first..KEYS).step_by(CREATING_CONNECTIONS) {
        let path = format!("{EXPORTABLE_MOUNT}/keys/k{number}");
        let options = format!(r#"{{"exportable":true,"derived":{0},"convergent_encryption":{0}}}"#, number % 2 == 1);
        exchange_successfully(&mut connection, &port.build_request("PUT", &path, &options)).await?;

        for _ in 1..VERSIONS {
            exchange_successfully(&mut connection, &port.build_request("PUT", &format!("{path}/rotate"), "{}")).await?;
        }
    }
    Ok(())
}

async fn measure_encryptions(plan: &BenchPlan, nodes: &TransitNodes, results: &mut BenchResults) -> Result<()> {
    let leader = TransitTarget::connect(nodes, 0).await?;
    let duration = plan.call_duration;
    let build_case = |name: &str, key: &str, context: &str| {
        let leader = leader.clone();
        let body = format!(r#"{{"plaintext":"{DATA}","context":"{context}"}}"#);
        let request = leader.port.build_request("PUT", &format!("default/encrypt/{key}"), &body);

        BenchCase::new(name, move || {
            let servers = leader.servers.clone();
            let leader = leader.clone();
            let request = request.clone();
            let send = move |worker, _| leader.clone().exchange(request.clone(), worker);
            async move { measure_calls(&servers, CONNECTIONS, duration, send).await }
        })
    };

    for (ratio, kind, key, context) in
        [("imported_vs_own_key", "imported", "k0", ""), ("convergent_vs_own_key", "convergent", "k1", DATA)]
    {
        let imported = format!("Transit: encrypt, {kind} key, {CONNECTIONS}");
        let own = format!("Transit: encrypt, own key beside the {kind} one, {CONNECTIONS}");
        measure_alternately(plan, vec![build_case(&imported, key, context), build_case(&own, "aes", context)], results)
            .await?;

        let cpu = results.median_ratio([&imported, &own], |sample| sample.cpu_us);
        results.add_ratio(ratio, cpu, Some(1.0), CPU_BOUNDS.0, CPU_BOUNDS.1);
    }
    Ok(())
}
