//! The checks after a cut: compares everything that was acknowledged with what each node returns.

use super::history::{PowerCutAnomaly, SampledCiphertext, WriterHistory};
use claviger_client::v1::{Key, ListKeysRequest};
use claviger_client::{Client, Error};
use claviger_harness::audit_log;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::load;
use claviger_harness::pki::TestCredentials;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Keys per page of a listing. Each key comes with all its versions.
const PAGE_SIZE: u32 = 64;
/// Ciphertexts that are opened at the same time.
const DECRYPTS_IN_FLIGHT_MAX: usize = 16;
/// How often an unavailable node is tried, and the pause between two tries.
const TRIES: usize = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// How much was checked, and the anomalies found.
#[derive(Debug, Default)]
pub struct CheckReport {
    /// Acknowledged key versions that were compared with each node.
    pub versions: u64,
    /// Ciphertexts that were opened.
    pub ciphertexts: u64,
    /// Records in all audit logs.
    pub audit_records: u64,
    /// Empty when all is well.
    pub anomalies: Vec<PowerCutAnomaly>,
}

impl CheckReport {
    /// A report with these anomalies and no counts.
    pub fn from_anomalies(anomalies: Vec<PowerCutAnomaly>) -> CheckReport {
        CheckReport { anomalies, ..CheckReport::default() }
    }
}

/// Checks keys, ciphertexts and audit logs on these open nodes. Stops after the keys if they show anomalies, because
/// the other checks would only repeat them.
pub async fn check_all(cluster: &ProcessCluster, nodes: &[u64], histories: &[&WriterHistory]) -> Result<CheckReport> {
    let mut report =
        CheckReport { versions: histories.iter().map(|h| h.acknowledged_versions()).sum(), ..CheckReport::default() };
    for &node in nodes {
        let reader = client_for_node(cluster, &cluster.administrator, node)?;
        match list_all_keys(&reader).await {
            Ok(present) => report.anomalies.extend(histories.iter().flat_map(|h| h.compare(node, &present))),
            Err(error) => {
                report.anomalies.push(PowerCutAnomaly::Stuck(format!("node {node} does not list its keys: {error}")))
            }
        }
    }
    if report.anomalies.is_empty() {
        check_ciphertexts(cluster, nodes, histories, &mut report).await?;
        check_audit_logs(cluster, &mut report);
    }
    Ok(report)
}

/// A client that asks only this node.
fn client_for_node(cluster: &ProcessCluster, credentials: &TestCredentials, node: u64) -> Result<Client> {
    let address = cluster.node(node)?.client_address().to_string();
    let found = load::new_client(cluster, credentials)?
        .each()
        .into_iter()
        .find(|(endpoint, _)| endpoint.authority() == address);
    found.map(|(_, client)| client).context("no such node")
}

/// Every key as one node shows it.
async fn list_all_keys(reader: &Client) -> Result<BTreeMap<String, Key>> {
    let mut request = ListKeysRequest { parent: "tenants/default".into(), page_size: PAGE_SIZE, ..Default::default() };
    let mut found = BTreeMap::new();
    loop {
        let page = retry_while_unavailable(|| reader.list_keys(request.clone())).await.context("list of keys")?;
        found.extend(page.keys.into_iter().map(|key| (key.name.clone(), key)));
        if page.next_page_token.is_empty() {
            return Ok(found);
        }
        request.page_token = page.next_page_token;
    }
}

/// Decrypts every sampled ciphertext, on the nodes in turn.
async fn check_ciphertexts(
    cluster: &ProcessCluster,
    nodes: &[u64],
    histories: &[&WriterHistory],
    report: &mut CheckReport,
) -> Result<()> {
    let openers =
        nodes.iter().map(|&node| client_for_node(cluster, &cluster.service, node)).collect::<Result<Vec<_>>>()?;
    let openers = Arc::new(openers);
    let mut under_way = JoinSet::new();
    for (turn, sample) in histories.iter().flat_map(|h| &h.samples).cloned().enumerate() {
        if under_way.len() == DECRYPTS_IN_FLIGHT_MAX {
            report.record_decryption(under_way.join_next().await.context("no opener")?.context("opener")?);
        }
        let openers = openers.clone();
        under_way.spawn(async move { check_decrypts(&openers[turn % openers.len()], sample).await });
    }
    while let Some(done) = under_way.join_next().await {
        report.record_decryption(done.context("opener")?);
    }
    Ok(())
}

async fn check_decrypts(opener: &Client, sample: SampledCiphertext) -> Option<PowerCutAnomaly> {
    let answer = retry_while_unavailable(|| opener.decrypt(&sample.key, sample.ciphertext.clone(), &[])).await;
    let what = String::from_utf8_lossy(&sample.plaintext).into_owned();
    match answer {
        Ok(answer) if answer.plaintext == sample.plaintext => None,
        Ok(_) => Some(PowerCutAnomaly::Inconsistent(format!("the ciphertext of {what:?} opens to something else"))),
        Err(error @ Error::Unavailable { .. }) => Some(PowerCutAnomaly::Stuck(format!("{what:?}: {error}"))),
        Err(error) => Some(PowerCutAnomaly::Lost(format!("the ciphertext of {what:?} does not open: {error}"))),
    }
}

/// Retries a call while the node is unavailable. Returns the last result.
async fn retry_while_unavailable<T, Called: Future<Output = Result<T, Error>>>(
    call: impl Fn() -> Called,
) -> Result<T, Error> {
    for _ in 1..TRIES {
        match call().await {
            Err(Error::Unavailable { .. }) => tokio::time::sleep(RETRY_PAUSE).await,
            done => return done,
        }
    }
    call().await
}

fn check_audit_logs(cluster: &ProcessCluster, report: &mut CheckReport) {
    for node in &cluster.nodes {
        match audit_log::verify_audit_log_of_node(cluster, node.id()) {
            Ok(records) => report.audit_records += records,
            Err(error) => report
                .anomalies
                .push(PowerCutAnomaly::Inconsistent(format!("the audit log of node {}: {error}", node.id()))),
        }
    }
}

impl CheckReport {
    fn record_decryption(&mut self, anomaly: Option<PowerCutAnomaly>) {
        self.ciphertexts += 1;
        self.anomalies.extend(anomaly);
    }
}
