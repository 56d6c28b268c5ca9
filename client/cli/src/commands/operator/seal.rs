//! `claviger operator seal`: seals one node or all nodes.

use crate::commands::status::{self, GatheredStatus};
use crate::display::{format_nodes, name_node};
use crate::failure::{EXIT_FAILED, EXIT_SEALED, Failure};
use crate::output::CommandReport;
use crate::revocation;
use crate::settings::CliSettings;
use claviger_client::{Client, Error, Why, v1};
use futures_util::future::join_all;
use serde_json::json;
use std::num::NonZeroU64;

pub(super) const EXAMPLES: &str = "\
Wipes the keys from memory. With --all, the command seals every node. Otherwise it seals only the node that answers \
at --addr, and names the nodes that are still open. \
The command does not interrupt a sealed node that is being opened. To prevent that node \
from opening, stop its process.

Examples:
  claviger operator seal --all
  claviger operator seal --addr 10.0.0.1:7001";

pub(super) async fn seal_all(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let add_next_step = |failure: Failure| {
        match failure.exit {
        EXIT_SEALED if &*failure.reason == "not_founded" => failure,
        EXIT_SEALED => failure.with_next_step(
            "every node that answered is sealed already; name all nodes in --addr, and check whether other nodes are open: \
             `claviger operator status`",
        ),
        _ => failure,
    }
    };

    let client = settings.new_client()?;
    let answer = match client.seal_all().await {
        Err(Error::Unavailable { why: Why::NoQuorum | Why::Sealed | Why::NotFounded, .. })
            if is_any_node_open(&client).await =>
        {
            return Ok(seal_each_node_without_majority(&client).await);
        }
        answer => answer.map_err(|error| add_next_step(error.into()))?,
    };

    let left = status::wait_for_nodes_to_seal(&client).await;
    let json =
        json!({ "seal_epoch": answer.seal_epoch, "revision": answer.revision, "not_sealed": left.as_ref().ok() });
    let exit = if left.as_ref().is_ok_and(|left| left.is_empty()) { 0 } else { EXIT_FAILED };
    let text = match left {
        Ok(left) if left.is_empty() => "every node is sealed".to_owned(),
        Ok(left) => {
            let one = |node: &u64| {
                format!(
                    "node {node} has not confirmed that it is sealed, and may still hold the keys: stop its process"
                )
            };
            left.iter().map(one).collect::<Vec<_>>().join("\n")
        }
        Err(error) => {
            format!("every node was told to seal itself, but it is unknown whether all have: {}", error.message)
        }
    };

    let report = CommandReport { json, text: format!("seal epoch {}\n{text}", answer.seal_epoch), exit };
    Ok(revocation::await_all_nodes(&client, report).await)
}

async fn is_any_node_open(client: &Client) -> bool {
    GatheredStatus::gather_seal_statuses(client).await.is_ok_and(|status| !status.open_nodes().is_empty())
}

/// Seals each node that answers, one call per node. This is the fallback when there is no majority to seal the whole cluster.
async fn seal_each_node_without_majority(client: &Client) -> CommandReport {
    let mut text = "No majority of the nodes can be reached, so each node was sealed individually.\n".to_owned();
    let mut sealed = Vec::new();
    let mut sealed_nodes = Vec::new();
    let mut left = Vec::new();

    // Call all nodes concurrently: one that hangs must not delay the others.
    let all = client.each().into_iter().map(|(endpoint, node)| async move { (endpoint, node.seal_node().await) });
    for (endpoint, answer) in join_all(all).await {
        let number = match answer {
            Ok(answer) => answer.node,
            Err(Error::Unavailable { why: Why::Sealed, .. }) => 0,
            Err(error) => {
                left.push((endpoint.to_string(), error.to_string()));
                continue;
            }
        };
        text += &format!("{} is sealed (reached at {endpoint})\n", name_node(number));
        sealed.push(endpoint.to_string());
        sealed_nodes.extend(NonZeroU64::new(number));
    }

    let addresses: Vec<&String> = left.iter().map(|(endpoint, _)| endpoint).collect();
    let json = json!({
        "seal_epoch": null, "not_sealed": null, "sealed_addresses": sealed, "sealed_nodes": sealed_nodes, "other_addresses": addresses,
    });
    for (node, error) in &left {
        text += &format!("{node} may still hold the keys: stop its process ({error})\n");
    }
    text += "All other nodes may still be open: name each node's own address in --addr. Seal the cluster again when most nodes answer.";
    CommandReport { exit: EXIT_FAILED, ..CommandReport::new(json, text) }
}

pub(super) async fn seal_one_node(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let nodes = settings.new_client()?.each();
    let [(endpoint, node)] = &nodes[..] else {
        return Err(Failure::new("this command needs the address of one node")
            .with_next_step("name one with --addr HOST:PORT, or all with --all"));
    };
    let sealed = node.seal_node().await?.node;

    // Check which other nodes are still open. If the address belongs to a load balancer, those nodes may still serve calls through it.
    let status = node.cluster_status().await.ok();
    let mut text = format!("{} is sealed (reached at {endpoint})", name_node(sealed));
    let mut json = json!({ "sealed": endpoint.to_string(), "node": NonZeroU64::new(sealed), "open_nodes": null, "unreachable_nodes": null });

    let Some(status) = status else {
        return Ok(CommandReport::new(json, text + "\nother nodes may still be open: see `claviger operator status`"));
    };
    let others = || {
        status
            .nodes
            .iter()
            .filter(|other| other.node != sealed && !other.witness && other.wanted() != v1::MemberRole::Retired)
    };
    let open: Vec<u64> = others()
        .filter(|other| other.reachable && other.state() == v1::SealState::Open)
        .map(|other| other.node)
        .collect();
    let unreachable: Vec<u64> = others().filter(|other| !other.reachable).map(|other| other.node).collect();

    if !open.is_empty() {
        let verb = if open.len() == 1 { "is" } else { "are" };
        text += &format!(
            "\n{} {verb} still open; `claviger operator seal --all` seals every node",
            format_nodes(open.iter())
        );
    }
    if !unreachable.is_empty() {
        text += &format!("\n{} did not answer, and may still be open", format_nodes(unreachable.iter()));
    }

    json["open_nodes"] = json!(open);
    json["unreachable_nodes"] = json!(unreachable);
    Ok(CommandReport::new(json, text))
}
