//! Reads keys and audit logs from each member of the healed cluster, lets each decrypt, and searches the nodes' files.

use super::PLAINTEXT;
use super::context::{WorkloadContext, key_name, key_state, short_name};
use crate::checker::secrets::SecretFinder;
use crate::history::{
    Call, FINAL_STATE_FILE, FinalState, KeyState, NodeState, ObservedAuditRecord, ObservedSeal, read_calls,
};
use crate::run_folder::NodeId;
use claviger_client::{BATCH_ITEMS_MAX, Client, Error, v1};
use claviger_harness::{ErrorContext, Result};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const ATTEMPTS_MAX: usize = 3;

pub async fn collect_and_write(context: &WorkloadContext) -> Result<()> {
    let mut calls = read_calls(&context.run)?;
    calls.retain(|call| !call.ciphertext.is_empty());
    let read = async |node| {
        let mut result = read_node(context, node, &calls).await;
        for _ in 1..ATTEMPTS_MAX {
            if result.is_err() {
                result = read_node(context, node, &calls).await;
            }
        }
        (node, result.map_err(|error| error.to_string()))
    };
    let nodes = join_all(context.run.read_members()?.all().into_iter().map(read)).await;
    let mut state = FinalState { nodes: nodes.into_iter().collect(), ..FinalState::default() };

    let finder = SecretFinder::new(&context.run.secrets);
    for node in context.run.nodes.iter().filter(|node| node.data.exists()) {
        search_folder_for_secrets(&node.data, &finder, &mut state)?;
    }
    fs::write(context.run.folder.join(FINAL_STATE_FILE), serde_json::to_string(&state)?).context(FINAL_STATE_FILE)
}

async fn read_node(context: &WorkloadContext, node: NodeId, encryptions: &[Call]) -> Result<NodeState> {
    let run = &context.run;
    let address = context.grpc_address(run.node(node)?);
    let administrator = context.library_client(&run.administrator, &address)?;
    let status = administrator.seal_status().await.context("seal status")?;
    let open = status.state() == v1::SealState::Open;
    let mut state = NodeState {
        seal: ObservedSeal { open, lineage: hex::encode(&status.lineage), generation: status.generation },
        keys: list_keys(&administrator).await.context("listing keys")?,
        audit: read_audit_log(&context.library_client(&run.auditor, &address)?)
            .await
            .context("searching the audit log")?,
        ..NodeState::default()
    };
    decrypt_all(&context.library_client(&run.services[0], &address)?, encryptions, &mut state)
        .await
        .context("decrypting")?;
    Ok(state)
}

async fn list_keys(client: &Client) -> Result<BTreeMap<String, KeyState>> {
    let mut request = v1::ListKeysRequest { parent: "tenants/default".into(), ..Default::default() };
    let mut keys = BTreeMap::new();
    loop {
        let page = client.list_keys(request.clone()).await?;
        keys.extend(page.keys.iter().map(|key| (short_name(&key.name), key_state(key))));
        if page.next_page_token.is_empty() {
            return Ok(keys);
        }
        request.page_token = page.next_page_token;
    }
}

async fn read_audit_log(client: &Client) -> Result<Vec<ObservedAuditRecord>> {
    let (mut search, mut records) = (v1::AuditSearch::default(), Vec::new());
    loop {
        let (page, progress) = client.search_audit(search.clone()).await?;
        records.extend(page.into_iter().map(|record| ObservedAuditRecord {
            key: short_name(&record.resource_name),
            operation: record.operation,
            outcome: record.outcome,
            revision: record.revision,
            count: record.count,
        }));
        search.page_token = progress.context("the node cannot search its audit log")?.next_page_token;
        if search.page_token.is_empty() {
            return Ok(records);
        }
    }
}

async fn decrypt_all(client: &Client, encryptions: &[Call], state: &mut NodeState) -> Result<()> {
    let request = |call: &Call| {
        let ciphertext = hex::decode(&call.ciphertext).context("a ciphertext of the history")?.into();
        Ok(v1::DecryptRequest { name: key_name(&call.key), ciphertext, ..Default::default() })
    };
    for batch in encryptions.chunks(BATCH_ITEMS_MAX) {
        let results = client.decrypt_batch(batch.iter().map(request).collect::<Result<_>>()?).await?;
        for (call, result) in batch.iter().zip(results) {
            let problem = match result {
                Ok(response) if response.plaintext == PLAINTEXT => {
                    state.decrypted += 1;
                    continue;
                }
                Ok(_) => "it decrypts to another plaintext".to_owned(),
                Err(error @ Error::Unavailable { .. }) => return Err(error.into()),
                Err(error) => error.to_string(),
            };
            state.undecryptable.insert(call.ciphertext.clone(), problem);
        }
    }
    Ok(())
}

fn search_folder_for_secrets(folder: &Path, finder: &SecretFinder, state: &mut FinalState) -> Result<()> {
    for entry in fs::read_dir(folder).context(folder.display())? {
        let path = entry?.path();
        if path.is_dir() {
            search_folder_for_secrets(&path, finder, state)?;
        } else if path.is_file() {
            let content = match fs::read(&path) {
                // The node still runs, and its database deletes files.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                content => content.context(path.display())?,
            };
            state.files_searched += 1;
            state.leaks.extend(finder.find(&content).map(|secret| format!("{} contains {secret}.", path.display())));
        }
    }
    Ok(())
}
