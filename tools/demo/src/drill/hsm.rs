//! HSMs: nodes that open unattended, and a node whose token is unplugged for a while.

use super::Drill;
use claviger_harness::approval::approved;
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::GetSealStatusRequest;
use std::time::Instant;

/// Adds a slot for every node's HSM, and then simulates a power cut.
pub async fn come_up_alone(drill: &mut Drill) -> Result<()> {
    drill.tale.step("A power cut, with no custodian present");
    for node in 1..=3 {
        let address = drill.cluster.node(node)?.address().to_string();
        approved(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "add", "--addr", &address])?;
    }
    drill.tale.tell("each node's HSM may open it");
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    drill.cluster.start_nodes().await?;
    drill.all_are_open("all nodes were killed and started again: they opened without custodians").await?;
    drill.every_node_decrypts().await
}

/// Unplugs the token of a running node, and plugs it in again.
pub async fn lose_a_token(drill: &mut Drill) -> Result<()> {
    drill.tale.step("A node loses its HSM");
    drill.tokens[1].take_out()?;
    says(drill, 2, "away").await?;
    drill.tale.tell("node 2 reports that its HSM is unavailable");
    drill.every_node_decrypts().await?;
    drill.cluster.node_mut(2)?.kill()?;
    drill.cluster.restart(2).await?;
    drill.cluster.node(2)?.comes_to_log("other nodes have opened this node", 1).await?;
    drill.all_are_open("node 2 is killed and restarted without its HSM: the other two nodes open it").await?;
    drill.tokens[1].put_back()?;
    says(drill, 2, "ready").await?;
    drill.tale.check(true, "the HSM is plugged in again, and the node uses it without a restart")
}

/// Requires both custodians and an HSM for opening, and then allows either again.
pub async fn need_both(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Opening requires both custodians and an HSM");
    approved(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "require", "both"])?;
    drill.tale.tell("four custodians have approved that both are required from now on");
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    drill.cluster.start_nodes().await?;
    says(drill, 1, "ready").await?;
    drill.cluster.node(1)?.comes_to_log("only custodians and an HSM together open", 1).await?;
    drill.tale.tell("all nodes were killed and started again: their HSMs are available, but cannot open them alone");
    drill.tokens[1].take_out()?;
    says(drill, 2, "away").await?;
    let ada = &drill.holders[1];
    let without = ada.offer(drill.cluster.node(2)?.address(), &drill.share(ada))?;
    let refused = without.stderr.contains("HSM does not work");
    drill.tale.check(refused, format_args!("{}'s share is refused at a node without its HSM", ada.name))?;
    drill.tokens[1].put_back()?;
    drill.bring_shares(1)?;
    drill.all_are_open("four shares at a node that has its HSM open all three").await?;
    approved(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "require", "either"])?;
    drill.every_node_decrypts().await
}

async fn says(drill: &Drill, node: u64, word: &str) -> Result<()> {
    let (line, since) = (drill.cluster.line(node, &drill.cluster.operator).await?, Instant::now());
    while line.seal().get_seal_status(GetSealStatusRequest {}).await?.into_inner().hsm != word {
        if since.elapsed() > SETTLED_WITHIN {
            return Err(HarnessError::new(format!("node {node} does not report the HSM state {word}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}
