//! Reads keys and audit logs from each member of the healed cluster, lets each decrypt, and searches the nodes' files.

use super::context::{WorkloadContext, key_name, key_state, short_name};
use super::{PLAINTEXT, audit_logs};
use crate::checker::secrets::SecretFinder;
use crate::history::{
    Call, FINAL_STATE_FILE, FinalState, KeyState, NodeState, ObservedSeal, read_calls, read_irreversible_result,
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
    let versions = read_irreversible_result(&context.run)?.versions.into_iter();
    calls.extend(versions.map(|version| Call { key: version.key, ciphertext: version.ciphertext, ..Call::default() }));
    // A cluster that is down still has files to search. The checker `audit` reports that the logs are missing.
    let audit_logs = audit_logs::read_all(context, &calls).await;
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
    let (audit_logs, result) = audit_logs.map_or_else(|error| (BTreeMap::new(), Err(error)), |logs| (logs, Ok(())));
    let mut state = FinalState { nodes: nodes.into_iter().collect(), audit_logs, ..FinalState::default() };

    let finder = SecretFinder::new(&context.run.secrets);
    for node in context.run.nodes.iter().filter(|node| node.data.exists()) {
        read_each_file(&node.data, &mut |path, content| {
            state.files_searched += 1;
            state.leaks.extend(finder.find(content).map(|secret| format!("{} contains {secret}.", path.display())));
        })?;
    }
    fs::write(context.run.folder.join(FINAL_STATE_FILE), serde_json::to_string(&state)?).context(FINAL_STATE_FILE)?;
    result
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
                Err(ref error @ Error::Refused { ref reason, .. }) => format!("{error} ({reason})"),
                Err(error) => error.to_string(),
            };
            state.undecryptable.insert(call.ciphertext.clone(), problem);
        }
    }
    Ok(())
}

/// Passes the path and the content of every file below `folder` to `each`.
pub fn read_each_file(folder: &Path, each: &mut dyn FnMut(&Path, &[u8])) -> Result<()> {
    for entry in fs::read_dir(folder).context(folder.display())? {
        let path = entry?.path();
        if path.is_dir() {
            read_each_file(&path, each)?;
        } else if path.is_file() {
            match fs::read(&path) {
                // The node still runs, and its database deletes files.
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                content => each(&path, &content.context(path.display())?),
            }
        }
    }
    Ok(())
}
