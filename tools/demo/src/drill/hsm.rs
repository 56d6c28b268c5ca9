//! HSMs: nodes that open unattended, and a node whose token is unplugged for a while.

use super::DrillState;
use claviger_harness::approval::run_with_approvals;
use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::error::{HarnessError, Result};
use claviger_harness::process::LOOK_EVERY;
use claviger_proto::v1::GetSealStatusRequest;
use std::time::Instant;

/// Adds a slot for every node's HSM, and then simulates a power cut.
pub async fn open_unattended_after_power_cut(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("A power cut, with no custodian present");
    for node in 1..=3 {
        let address = drill.cluster.node(node)?.client_address().to_string();
        run_with_approvals(
            &drill.cluster,
            &drill.holders[..drill.threshold],
            &["operator", "slot", "add", "--addr", &address],
        )?;
    }
    drill.narrator.print_note("each node's HSM may open it");
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    drill.cluster.start_nodes().await?;
    drill.wait_until_no_node_sealed("all nodes were killed and started again: they opened without custodians").await?;
    drill.check_all_nodes_decrypt().await
}

/// Unplugs the token of a running node, and plugs it in again.
pub async fn unplug_and_replug_token(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("A node loses its HSM");
    drill.tokens[1].unplug()?;
    wait_for_hsm_state(drill, 2, "away").await?;
    drill.narrator.print_note("node 2 reports that its HSM is unavailable");
    drill.check_all_nodes_decrypt().await?;
    drill.cluster.node_mut(2)?.kill()?;
    drill.cluster.start_stopped_node(2).await?;
    drill.cluster.node(2)?.wait_for_log("other nodes have opened this node", 1).await?;
    drill
        .wait_until_no_node_sealed("node 2 is killed and restarted without its HSM: the other two nodes open it")
        .await?;
    drill.tokens[1].plug_in()?;
    wait_for_hsm_state(drill, 2, "ready").await?;
    drill.narrator.check_and_print(true, "the HSM is plugged in again, and the node uses it without a restart")
}

/// Requires both custodians and an HSM for opening, and then allows either again.
pub async fn require_both_slots_then_either(drill: &mut DrillState) -> Result<()> {
    drill.narrator.begin_step("Opening requires both custodians and an HSM");
    run_with_approvals(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "require", "both"])?;
    drill.narrator.print_note("four custodians have approved that both are required from now on");
    for node in &mut drill.cluster.nodes {
        node.kill()?;
    }
    drill.cluster.start_nodes().await?;
    wait_for_hsm_state(drill, 1, "ready").await?;
    drill.cluster.node(1)?.wait_for_log("only custodians and an HSM together open", 1).await?;
    drill
        .narrator
        .print_note("all nodes were killed and started again: their HSMs are available, but cannot open them alone");
    drill.tokens[1].unplug()?;
    wait_for_hsm_state(drill, 2, "away").await?;
    let ada = &drill.holders[1];
    let without = ada.offer_share(drill.cluster.node(2)?.client_address(), &drill.share_path(ada))?;
    let refused = without.stderr.contains("HSM does not work");
    drill
        .narrator
        .check_and_print(refused, format_args!("{}'s share is refused at a node without its HSM", ada.name))?;
    drill.tokens[1].plug_in()?;
    drill.offer_threshold_of_shares(1)?;
    drill.wait_until_no_node_sealed("four shares at a node that has its HSM open all three").await?;
    run_with_approvals(&drill.cluster, &drill.holders[..drill.threshold], &["operator", "slot", "require", "either"])?;
    drill.check_all_nodes_decrypt().await
}

async fn wait_for_hsm_state(drill: &DrillState, node: u64, state: &str) -> Result<()> {
    let (connection, since) = (drill.cluster.connect(node, &drill.cluster.operator).await?, Instant::now());
    while connection.seal().get_seal_status(GetSealStatusRequest {}).await?.into_inner().hsm != state {
        if since.elapsed() > SETTLED_WITHIN {
            return Err(HarnessError::new(format!("node {node} does not report the HSM state {state}")));
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
    Ok(())
}
