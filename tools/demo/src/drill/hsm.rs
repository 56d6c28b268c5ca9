//! HSMs: nodes that come up with nobody there, and one whose token is gone for a while.

use super::Drill;
use claviger_harness::approval::approved;
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::GetSealStatusRequest;
use std::time::Instant;

/// Every node gets a slot for its HSM; then the power goes.
pub async fn come_up_alone(drill: &mut Drill) -> Result<()> {
    drill.tale.step("The power goes, and nobody is there");
    for node in 1..=3 {
        let address = drill.cluster.node(node)?.address().to_string();
        approved(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "add", "--addr", &address])?;
    }
    drill.tale.tell("each node's HSM may open it");
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    drill.cluster.start_nodes().await?;
    drill.all_are_open("all nodes were killed and started again: they are open, and nobody came").await?;
    drill.every_node_decrypts().await
}

/// A token is taken out of a running node, and put back.
pub async fn lose_a_token(drill: &mut Drill) -> Result<()> {
    drill.tale.step("A node loses its HSM");
    drill.tokens[1].take_out()?;
    says(drill, 2, "away").await?;
    drill.tale.tell("node 2 says that its HSM is away");
    drill.every_node_decrypts().await?;
    drill.cluster.node_mut(2)?.kill()?;
    drill.cluster.restart(2).await?;
    drill.cluster.node(2)?.comes_to_log("other nodes have opened this node", 1).await?;
    drill.all_are_open("it is killed and started again without it: the two others open it").await?;
    drill.tokens[1].put_back()?;
    says(drill, 2, "ready").await?;
    drill.tale.check(true, "it is put back, and used again without a restart")
}

/// It takes custodians and an HSM, rather than either; and either again.
pub async fn need_both(drill: &mut Drill) -> Result<()> {
    drill.tale.step("Custodians and an HSM, for whoever wants both");
    approved(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "require", "both"])?;
    drill.tale.tell("four custodians have approved that it takes both from now on");
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    drill.cluster.start_nodes().await?;
    says(drill, 1, "ready").await?;
    drill.cluster.node(1)?.comes_to_log("only custodians and an HSM together open", 1).await?;
    drill.tale.tell("all nodes were killed and started again: their HSMs are there, and open nothing alone");
    drill.tokens[1].take_out()?;
    says(drill, 2, "away").await?;
    let ada = &drill.holders[1];
    let without = ada.offer(drill.cluster.node(2)?.address(), &drill.share(ada))?;
    let refused = without.stderr.contains("HSM does not work");
    drill.tale.check(refused, format_args!("{}'s share is not taken at a node without its HSM", ada.name))?;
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
            return Err(HarnessError::new(format!("node {node} does not come to say {word}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}
