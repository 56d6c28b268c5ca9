//! Reads keys and audit logs from each member of the healed cluster, lets each decrypt, and searches the nodes' files.

use super::PLAINTEXT;
use super::context::{Context, key_name, key_state, short_name};
use crate::checker::secrets::SecretFinder;
use crate::history::{AuditRecord, Call, FINAL_STATE_FILE, FinalState, KeyState, NodeState, SealStatus, read_calls};
use crate::run_folder::NodeId;
use claviger_client::{BATCH_ITEMS_MAX, Client, Error, v1};
use claviger_harness::{About, Result};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

const ATTEMPTS_MAX: usize = 3;

pub async fn write(context: &Context) -> Result<()> {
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
        search_folder(&node.data, &finder, &mut state)?;
    }
    fs::write(context.run.folder.join(FINAL_STATE_FILE), serde_json::to_string(&state)?).about(FINAL_STATE_FILE)
}

async fn read_node(context: &Context, node: NodeId, encryptions: &[Call]) -> Result<NodeState> {
    let run = &context.run;
    let address = context.address(run.node(node)?);
    let administrator = context.library(&run.administrator, &address)?;
    let status = administrator.seal_status().await.about("seal status")?;
    let open = status.state() == v1::SealState::Open;
    let mut state = NodeState {
        seal: SealStatus { open, lineage: hex::encode(&status.lineage), generation: status.generation },
        keys: list_keys(&administrator).await.about("listing keys")?,
        audit: read_audit_log(&context.library(&run.auditor, &address)?).await.about("searching the audit log")?,
        ..NodeState::default()
    };
    decrypt_all(&context.library(&run.services[0], &address)?, encryptions, &mut state).await.about("decrypting")?;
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

async fn read_audit_log(client: &Client) -> Result<Vec<AuditRecord>> {
    let (mut search, mut records) = (v1::AuditSearch::default(), Vec::new());
    loop {
        let (page, progress) = client.search_audit(search.clone()).await?;
        records.extend(page.into_iter().map(|record| AuditRecord {
            key: short_name(&record.resource_name),
            operation: record.operation,
            outcome: record.outcome,
            revision: record.revision,
            count: record.count,
        }));
        search.page_token = progress.about("the node cannot search its audit log")?.next_page_token;
        if search.page_token.is_empty() {
            return Ok(records);
        }
    }
}

async fn decrypt_all(client: &Client, encryptions: &[Call], state: &mut NodeState) -> Result<()> {
    let request = |call: &Call| {
        let ciphertext = hex::decode(&call.ciphertext).about("a ciphertext of the history")?.into();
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

fn search_folder(folder: &Path, finder: &SecretFinder, state: &mut FinalState) -> Result<()> {
    for entry in fs::read_dir(folder).about(folder.display())? {
        let path = entry?.path();
        if path.is_dir() {
            search_folder(&path, finder, state)?;
        } else if path.is_file() {
            let content = match fs::read(&path) {
                // The node still runs, and its database deletes files.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => continue,
                content => content.about(path.display())?,
            };
            state.files_searched += 1;
            state.leaks.extend(finder.find(&content).map(|secret| format!("{} contains {secret}.", path.display())));
        }
    }
    Ok(())
}
