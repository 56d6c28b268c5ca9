//! Reads the audit log of every node that has run, from its data directory, and lets `claviger audit verify` check it.

use super::context::{WorkloadContext, key_name, short_name};
use crate::history::{Call, ObservedAuditLog, ObservedAuditRecord};
use crate::lab::operator::{CUSTODIANS, THRESHOLD};
use crate::run_folder::{LabNode, NodeId, Run};
use claviger_core::audit::{AuditLogReader, AuditRecord, OutcomeCode};
use claviger_core::name::VerifyingKey;
use claviger_harness::audit_log::audit_log_files;
use claviger_harness::canaries::open_keyring;
use claviger_harness::ceremony::decrypt_share_with_private_file;
use claviger_harness::{ErrorContext, HarnessError, Result};
use claviger_proto::v1;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::IpAddr;
use std::process::Command;

/// The name of each key, by the hashes that the audit logs have for it.
type KeyNames = BTreeMap<[u8; 32], String>;

/// Call this before any further call of the workloads' callers.
pub async fn read_all(context: &WorkloadContext, calls: &[Call]) -> Result<BTreeMap<NodeId, ObservedAuditLog>> {
    let run = &context.run;
    let names = hash_key_names(context, calls).await.context("finding the hashes of the keys' names")?;
    let mut logs = BTreeMap::new();
    for node in run.nodes.iter().filter(|node| node.data.exists()) {
        let mut records = Vec::new();
        let mut problems =
            Vec::from_iter(read_records(node, &mut records).err().map(|why| format!("is unreadable: {why}")));
        problems.extend(verify(run, node).err().map(|why| format!("does not verify: {why}")));
        if run.read_members()?.all().contains(&node.id) {
            problems.extend(compare_with_search(context, node, &records).await.err().map(|why| why.to_string()));
        }
        logs.insert(node.id, ObservedAuditLog { records: describe_records(run, &records, &names), problems });
    }
    Ok(logs)
}

/// A node cannot name the keys in another node's log. So this opens a snapshot with the custodians' shares, and computes the hash of
/// each name with each audit key.
async fn hash_key_names(context: &WorkloadContext, calls: &[Call]) -> Result<KeyNames> {
    let (run, home) = (&context.run, &context.host.temp);
    let (snapshot, voter) =
        (home.join("final.snapshot"), *run.read_members()?.voters.first().context("there is no voter")?);
    let mut command = context.cli_command(&run.keeper, &context.grpc_address(run.node(voter)?));
    let output = command.args(["operator", "snapshot", "save", "--out"]).arg(&snapshot).output().await?;
    output.status.success().then_some(()).context(String::from_utf8_lossy(&output.stderr).trim())?;
    let decrypt = |name| {
        decrypt_share_with_private_file(
            &home.join(format!("people/{name}.custodian")),
            &home.join(format!("shares/{name}.share")),
        )
    };
    let keyring = open_keyring(&snapshot, &CUSTODIANS[..THRESHOLD].iter().map(decrypt).collect::<Result<Vec<_>>>()?)?;
    let mut names = KeyNames::new();
    for key in calls.iter().map(|call| &call.key).collect::<BTreeSet<_>>() {
        let hashes = keyring
            .audit_key_numbers()
            .filter_map(|number| keyring.audit_tag_with_key(number, key_name(key).as_bytes()));
        names.extend(hashes.map(|hash| (hash, key.clone())));
    }
    Ok(names)
}

/// After an error, `records` holds those before the damage.
fn read_records(node: &LabNode, records: &mut Vec<AuditRecord>) -> Result<()> {
    let line = fs::read_to_string(node.data.join("node.pub")).context("node.pub")?;
    let key = line.split_whitespace().last().and_then(|key| hex::decode(key).ok()?.try_into().ok());
    let mut reader = AuditLogReader::new(VerifyingKey(key.context("node.pub holds no key")?), None);
    for (index, file) in audit_log_files(&node.data)?.iter().enumerate() {
        if index > 0 {
            reader.begin_next_file().context(file.display())?;
        }
        reader.feed(&fs::read(file)?, &mut |record| records.push(record)).context(file.display())?;
    }
    Ok(())
}

fn verify(run: &Run, node: &LabNode) -> Result<()> {
    let cert = run.keeper.cert.with_file_name(format!("{}-peer.crt", node.host.name));
    let mut command = Command::new(&run.programs.claviger);
    let output = command.args(["audit", "verify", "--cert"]).arg(cert).args(audit_log_files(&node.data)?).output()?;
    output.status.success().then_some(()).context(String::from_utf8_lossy(&output.stderr).trim())
}

/// A search must find every record of the files.
async fn compare_with_search(context: &WorkloadContext, node: &LabNode, records: &[AuditRecord]) -> Result<()> {
    let client = context.library_client(&context.run.auditor, &context.grpc_address(node))?;
    let (mut search, mut found) = (v1::AuditSearch::default(), BTreeMap::new());
    loop {
        let (page, progress) = client.search_audit(search.clone()).await.context("cannot be searched")?;
        found.extend(page.iter().map(|record| (record.number, (record.revision, record.count))));
        search.page_token = progress.context("cannot be searched")?.next_page_token;
        if search.page_token.is_empty() {
            break;
        }
    }
    match records.iter().find(|record| found.get(&record.number) != Some(&(record.revision, record.count))) {
        Some(record) => Err(HarnessError::new(format!("has record {}, but a search does not show it.", record.number))),
        None => Ok(()),
    }
}

/// Keeps the records of the operations that the workloads call.
fn describe_records(run: &Run, records: &[AuditRecord], names: &KeyNames) -> Vec<ObservedAuditRecord> {
    let host_name = |address: IpAddr| {
        let host = run.clients.iter().chain([&run.observer]).find(|host| address.to_canonical() == host.ip);
        host.map_or(address.to_string(), |host| host.name.clone())
    };
    let (mut described, mut adopted_up_to) = (Vec::new(), 0);
    for record in records {
        // Such a record announces the last changes of a retired node.
        if (record.operation, record.outcome) == (None, OutcomeCode::Ok) && record.resource.is_some() {
            adopted_up_to = record.number + record.count;
        }
        let name = record.operation.map(|operation| format!("{operation:?}"));
        let Some(operation) = name.and_then(|name| serde_json::from_value(name.into()).ok()) else { continue };
        described.push(ObservedAuditRecord {
            number: record.number,
            caller: record.caller.as_ref().map(|caller| short_name(&caller.to_string())).unwrap_or_default(),
            host: record.details.address.map(host_name).unwrap_or_default(),
            operation,
            outcome: record.outcome.to_string(),
            key: record
                .resource
                .map(|hash| names.get(&hash.tag).cloned().unwrap_or(hex::encode(hash.tag)))
                .unwrap_or_default(),
            revision: record.revision,
            count: record.count,
            intent: record.intent.map(|intent| hex::encode(&intent.0[..8])).unwrap_or_default(),
            is_adopted: record.number <= adopted_up_to,
        });
    }
    described
}
