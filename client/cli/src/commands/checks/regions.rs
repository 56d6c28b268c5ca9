//! The check of the locations: what the loss of each would do, and which learners use keys without a leader.

use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, CheckResult};
use super::nodes::on_host;
use crate::commands::status::GatheredStatus;
use crate::display::join_with_commas;
use crate::location_loss::{LocationLoss, LossEffect, list_losses, place_members};
use crate::{period, revocation};
use claviger_client::Client;
use claviger_client::v1::{GetClusterStatusResponse, MemberRole, NodeStatus, SealState, Slot};
use claviger_core::time::DAY_MS;
use indicatif::HumanBytes;

/// An HSM in the same building answers a probe within a few milliseconds.
const FAR_HSM_PROBE_US: u64 = 20_000;

/// `slots` is empty for a caller who may not list them.
pub fn check_regions(
    client: &Client,
    status: &GatheredStatus,
    cluster: &GetClusterStatusResponse,
    slots: &[Slot],
) -> CheckResult {
    let rule_ms = period::to_ms(cluster.serve_cut_off);
    let mut findings = Vec::from_iter(cluster.nodes.iter().filter_map(|node| find_unconfirmed_learner(client, node)));

    let losses = list_losses(&place_members(&cluster.nodes), rule_ms);
    if losses.len() > 1 {
        findings.extend(losses.iter().map(|loss| judge_loss(loss, cluster)));
    }

    for learner in status.members().filter(|node| rule_ms > 0 && node.wanted() == MemberRole::Learner) {
        findings.extend(find_small_disk(status, learner, rule_ms));
        findings.extend(find_far_hsm(status, learner, slots));
    }
    CheckResult::new(findings, "The nodes name no second location. If theirs is lost, only a backup is left.")
}

fn find_unconfirmed_learner(client: &Client, node: &NodeStatus) -> Option<CheckFinding> {
    node.cut_off_time_left?;
    let problem = match node.wanted() {
        MemberRole::Retired => "was removed while it could not be reached",
        _ if !node.reachable => "cannot be reached, so it gets no revocation",
        _ if node.state() == SealState::Open && node.serving == Some(false) => "is cut off, so it gets no revocation",
        _ => return None,
    };

    let message = format!("Node {} {problem}. {} To stop that, seal it.", node.node, revocation::describe_lease(node));
    Some(Critical.finding(message, revocation::seal_command(client, node)))
}

fn judge_loss(loss: &LocationLoss<'_>, cluster: &GetClusterStatusResponse) -> CheckFinding {
    let message = loss.describe();
    match loss.effect {
        LossEffect::StopsTheOthers if !loss.lost_voters.contains(&cluster.leader) => {
            let fix = format!("claviger operator demote {}", join_with_commas(&loss.lost_voters));
            Warning.finding(message + " Keep the voters in one region, or spread them over three locations.", fix)
        }
        LossEffect::StopUntilTakeover if loss.has_learners_elsewhere() => {
            Note.finding(message, "claviger key policy --serve-cut-off HOURS  # lets the learners keep using keys")
        }
        _ => Note.finding(message, "claviger operator members"),
    }
}

/// A cut-off node cannot delete audit files, and the learners then take all calls.
fn find_small_disk(status: &GatheredStatus, learner: &NodeStatus, rule_ms: u64) -> Option<CheckFinding> {
    let free = status.seal_statuses().find(|seal| seal.node == learner.node)?.disk_free_bytes?;
    let rate_of = |node: &NodeStatus| status.disk_budget_of(node.node).map_or(0, |budget| budget.audit_bytes_per_day);
    let learners = status.members().filter(|node| node.wanted() == MemberRole::Learner).count() as u64;

    let bytes_per_day = (status.members().map(rate_of).sum::<u64>() / learners).max(rate_of(learner));
    let needed = bytes_per_day.saturating_mul(rule_ms) / DAY_MS + status.disk_budget_of(learner.node)?.reserve_bytes;
    let message = format!(
        "Node {} has {} of free disk space, but needs {} for the audit records of {} without a leader. Enlarge the disk.",
        learner.node,
        HumanBytes(free),
        HumanBytes(needed),
        period::to_text(period::from_ms(rule_ms))
    );
    (free < needed).then(|| Warning.finding(message, on_host("df -h /var/lib/claviger", learner.node)))
}

/// A node cannot know where its HSM stands. So this looks for a slow HSM whose key was first used in another location.
fn find_far_hsm(status: &GatheredStatus, learner: &NodeStatus, slots: &[Slot]) -> Option<CheckFinding> {
    let probe_us = status.seal_statuses().find(|seal| seal.node == learner.node)?.needed_hsm_probe_us?;
    let is_local =
        |slot: &Slot| status.members().any(|node| node.node == slot.node && node.location == learner.location);
    if probe_us < FAR_HSM_PROBE_US || slots.is_empty() || slots.iter().any(is_local) {
        return None;
    }

    let message = format!(
        "Node {} seals itself without its HSM, which takes {} ms to answer and seems to stand in another region. Give the node \
         a nearby HSM, or it stops when it is cut off.",
        learner.node,
        probe_us / 1_000
    );
    Some(Warning.finding(message, on_host("sudoedit /etc/claviger/clavigerd.toml", learner.node)))
}
