//! Measures `C_Sign` through the PKCS #11 module, against the same signature through the Rust client.

use super::meter::measure_calls;
use super::pkcs11_host::{DIGEST, HostKey, HostTask};
use super::table::BenchResults;
use super::target::server_pids;
use super::{BenchCase, BenchPlan, measure_alternately};
use claviger_client::v1;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::load::new_client_for_nodes;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::tool::{Tool, binary};

const KEY: &str = "through-pkcs11";
/// The number of threads, the ratio's name, its aim and its floor.
const RATIOS: [(usize, &str, f64, f64); 2] =
    [(1, "pkcs11_vs_client_1", 0.9, 0.8), (16, "pkcs11_vs_client_16", 0.7, 0.6)];

pub async fn measure_module_against_client(
    plan: &BenchPlan,
    cluster: &ProcessCluster,
    results: &mut BenchResults,
) -> Result<()> {
    let administrator = cluster.cli_as(&cluster.administrator);
    administrator.must(&["key", "create", KEY, "--algorithm", "ec_sign_p256_sha256"])?;
    administrator.must(&["role", "grant", &identity_uri("service", "billing"), &format!("{KEY}=sign")])?;

    let leader = cluster.wait_for_leader(None).await?.0;
    let duration = plan.call_duration;
    let host = write_settings(cluster, leader)?;
    let servers = server_pids(cluster, leader);
    let client = new_client_for_nodes(cluster, &[leader], &cluster.service)?;

    let mut request =
        v1::SignVersionRequest { name: format!("tenants/default/keys/{KEY}"), version: 1, ..Default::default() };
    request.digest = Some(DIGEST.into());
    request.format = v1::SignatureFormat::Jws.into();

    let names = |threads| [format!("C_Sign P-256, {threads}"), format!("sign P-256, Rust client, {threads}")];
    let mut cases = Vec::new();
    for (threads, ..) in RATIOS {
        let [through_module, through_client] = names(threads);
        let module = binary("libclaviger_pkcs11_module.so")?;
        let task = HostTask { module, pin: None, key: HostKey::Ecdsa, threads, duration, servers: servers.0.clone() };
        cases.push(task.into_case(&through_module, &host)?);

        let client = client.clone();
        let request = request.clone();
        let servers = servers.clone();
        cases.push(BenchCase::new(through_client, move || {
            let client = client.clone();
            let request = request.clone();
            let servers = servers.clone();
            let sign = move |_, _| {
                let client = client.clone();
                let request = request.clone();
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

fn write_settings(cluster: &ProcessCluster, node: u64) -> Result<Tool> {
    let file = cluster.folder.join("pkcs11.toml");
    let ca = cluster.callers.cert_path();
    let settings = format!(
        "addr = '{}'\nca = '{}'\ncert = '{}'\nkey_file = '{}'\nkeys = ['{KEY}']\n",
        cluster.node(node)?.client_address(),
        path(&ca),
        path(&cluster.service.cert),
        path(&cluster.service.key),
    );
    std::fs::write(&file, settings).context(file.display())?;
    Ok(Tool::at_home(cluster.folder.path()).with("CLAVIGER_PKCS11_CONFIG", file))
}
