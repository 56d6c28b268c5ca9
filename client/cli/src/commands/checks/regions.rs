//! Checks what would happen if any one location were lost, and finds the learners that serve key operations without a leader.

use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, CheckResult};
use super::nodes::on_host;
use crate::commands::status::GatheredStatus;
use crate::display::join_with_commas;
use crate::location_loss::{LocationLoss, LossEffect, list_losses, place_members};
use crate::{period, revocation};
use claviger_client::Client;
use claviger_client::v1::{
    DiskBudget, GetClusterStatusResponse, GetSealStatusResponse, MemberRole, NodeStatus, SealState, Slot,
};
use claviger_core::time::DAY_MS;
use indicatif::HumanBytes;

/// An HSM is considered remote if a probe takes at least this many microseconds. An HSM in the same building answers within a few
/// milliseconds.
const FAR_HSM_PROBE_US: u64 = 20_000;

/// A member's entry in the cluster status, plus what the member reported itself if it was asked directly.
struct MemberReport<'a> {
    status: &'a NodeStatus,
    seal: Option<&'a GetSealStatusResponse>,
    budget: Option<&'a DiskBudget>,
}

impl<'a> MemberReport<'a> {
    fn find(gathered: &'a GatheredStatus, status: &'a NodeStatus) -> Self {
        let seal = gathered.seal_statuses().find(|seal| seal.node == status.node);
        MemberReport { status, seal, budget: gathered.disk_budget_of(status.node) }
    }

    fn is_learner(&self) -> bool {
        self.status.wanted() == MemberRole::Learner
    }
}

/// Runs the checks of locations and learners. `slots` is empty if the caller is not allowed to list the key slots.
pub fn check_regions(
    client: &Client,
    status: &GatheredStatus,
    cluster: &GetClusterStatusResponse,
    slots: &[Slot],
) -> CheckResult {
    let rule_ms = period::to_ms(cluster.serve_cut_off);
    let has_current_node = status.is_serving();
    let judge_lease = |node| find_unconfirmed_learner(node, revocation::seal_command(client, node), has_current_node);
    let mut findings = Vec::from_iter(cluster.nodes.iter().filter_map(judge_lease));

    let losses = list_losses(&place_members(&cluster.nodes), rule_ms);
    if losses.len() > 1 {
        findings.extend(losses.iter().map(|loss| judge_loss(loss, cluster)));
    }

    let members = Vec::from_iter(status.members().map(|member| MemberReport::find(status, member)));
    findings.extend(find_unprepared_learners(&members, rule_ms, slots));
    CheckResult::new(findings, "The nodes name no second location. If their location is lost, only a backup is left.")
}

fn find_unconfirmed_learner(node: &NodeStatus, seal_command: String, has_current_node: bool) -> Option<CheckFinding> {
    node.cut_off_time_left?;
    let problem = match node.wanted() {
        MemberRole::Retired => "was removed while it could not be reached",
        _ if !node.reachable => "cannot be reached, so revocations do not reach it",
        _ if node.state() == SealState::Open && node.serving == Some(false) => {
            "is cut off, so revocations do not reach it"
        }
        _ => return None,
    };

    let message = format!("Node {} {problem}. {}", node.node, revocation::describe_lease(node));
    if has_current_node || node.wanted() == MemberRole::Retired {
        return Some(Critical.finding(message + " To stop that, seal it.", seal_command));
    }

    // The learners are now the only nodes that serve programs. Advise against sealing one, because it cannot be opened again without
    // a majority of the voters.
    let advice = format!(" Programs depend on it now, so run `{seal_command}` only if a revocation cannot wait.");
    Some(Critical.finding(message + &advice, "claviger operator status"))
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
        LossEffect::Failover if !has_reachable_majority_without(&loss.lost_voters, cluster) => {
            let limit =
                " This failover guarantee does not hold now, because too few of the other voters can be reached.";
            Note.finding(message + limit, "claviger operator status")
        }
        _ => Note.finding(message, "claviger operator members"),
    }
}

fn has_reachable_majority_without(lost_voters: &[u64], cluster: &GetClusterStatusResponse) -> bool {
    let voters = || cluster.nodes.iter().filter(|node| node.wanted() == MemberRole::Voter);
    let remaining = voters().filter(|node| node.reachable && !lost_voters.contains(&node.node));
    2 * remaining.count() > voters().count()
}

/// Finds the learners that would stop if they were cut off from the voters, even though the `serve_cut_off` rule allows them to keep
/// serving for `rule_ms`.
fn find_unprepared_learners(members: &[MemberReport<'_>], rule_ms: u64, slots: &[Slot]) -> Vec<CheckFinding> {
    let mut findings = Vec::new();
    for learner in members.iter().filter(|member| rule_ms > 0 && member.is_learner()) {
        findings.extend(find_small_disk(members, learner, rule_ms));
        findings.extend(find_far_hsm(members, learner, slots));
    }
    findings
}

/// Checks that a learner has enough disk space for its audit log while it is cut off from the voters. During that time, the learner
/// cannot delete audit files. Its log also grows faster, because the learners take over the calls that the voters normally serve.
fn find_small_disk(members: &[MemberReport<'_>], learner: &MemberReport<'_>, rule_ms: u64) -> Option<CheckFinding> {
    let node = learner.status.node;
    let free = learner.seal?.disk_free_bytes?;
    let rate_of = |member: &MemberReport<'_>| member.budget.map_or(0, |budget| budget.audit_bytes_per_day);
    let learners = members.iter().filter(|member| member.is_learner()).count() as u64;

    let bytes_per_day = (members.iter().map(rate_of).sum::<u64>() / learners).max(rate_of(learner));
    let needed = bytes_per_day.saturating_mul(rule_ms) / DAY_MS + learner.budget?.reserve_bytes;
    let message = format!(
        "Node {node} has {} of free disk space, but needs {} for the audit records of {} without a leader. Enlarge the disk.",
        HumanBytes(free),
        HumanBytes(needed),
        period::to_text(period::from_ms(rule_ms))
    );
    (free < needed).then(|| Warning.finding(message, on_host("df -h /var/lib/claviger", node)))
}

/// Reports a learner whose HSM seems to be in another region. A node cannot know where its HSM is. So this function assumes that the
/// HSM is remote if it answers slowly and its key was first used in another location.
fn find_far_hsm(members: &[MemberReport<'_>], learner: &MemberReport<'_>, slots: &[Slot]) -> Option<CheckFinding> {
    let node = learner.status.node;
    let probe_us = learner.seal?.needed_hsm_probe_us?;
    let neighbours = || members.iter().filter(|member| member.status.location == learner.status.location);
    let is_local = |slot: &Slot| neighbours().any(|member| member.status.node == slot.node);
    if probe_us < FAR_HSM_PROBE_US || slots.is_empty() || slots.iter().any(is_local) {
        return None;
    }

    let message = format!(
        "Node {node} seals itself without its HSM, which takes {} ms to answer and seems to be in another region. Give the node \
         a nearby HSM, or the node will stop when its region is cut off.",
        probe_us / 1_000
    );
    Some(Warning.finding(message, on_host("sudoedit /etc/claviger/clavigerd.toml", node)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const TWELVE_HOURS_MS: u64 = DAY_MS / 2;

    /// Node 1 votes in the north, and nodes 2 and 3 are learners in the south. Each node has a reserve of 1 GiB.
    /// Nodes 1 and 2 report `seal`.
    fn judge_cluster(
        seal: GetSealStatusResponse,
        audit_gib_per_day: [u64; 3],
        rule_ms: u64,
        slots: &[Slot],
    ) -> Vec<CheckFinding> {
        let places =
            [(1, "north", MemberRole::Voter), (2, "south", MemberRole::Learner), (3, "south", MemberRole::Learner)];
        let statuses = places.map(|(node, location, role)| NodeStatus {
            node,
            location: location.into(),
            wanted: role.into(),
            ..Default::default()
        });
        let budgets = audit_gib_per_day.map(|gib| DiskBudget {
            audit_bytes_per_day: gib * GIB,
            reserve_bytes: GIB,
            ..Default::default()
        });

        let mut members = Vec::new();
        for (status, budget) in statuses.iter().zip(&budgets) {
            members.push(MemberReport { status, seal: (status.node <= 2).then_some(&seal), budget: Some(budget) });
        }
        find_unprepared_learners(&members, rule_ms, slots)
    }

    #[track_caller]
    fn assert_one_warning(findings: &[CheckFinding], text: &str) {
        let [finding] = findings else { panic!("{} findings", findings.len()) };
        assert_eq!(finding.severity, Warning);
        assert!(finding.message.starts_with(text), "{}", finding.message);
    }

    #[test]
    fn sealing_is_not_the_fix_for_a_learner_that_programs_depend_on() {
        let learner = NodeStatus {
            wanted: MemberRole::Learner.into(),
            reachable: true,
            state: SealState::Open.into(),
            serving: Some(false),
            cut_off_time_left: Some(period::from_ms(TWELVE_HOURS_MS)),
            ..Default::default()
        };
        let removed = NodeStatus { wanted: MemberRole::Retired.into(), ..learner.clone() };
        let fix_for =
            |node, has_current_node| find_unconfirmed_learner(node, "seal".into(), has_current_node).unwrap().fix;

        assert_eq!(fix_for(&learner, true), "seal");
        assert_eq!(fix_for(&learner, false), "claviger operator status");
        assert_eq!(fix_for(&removed, false), "seal");
    }

    #[test]
    fn no_failover_is_promised_while_another_region_is_down() {
        let voter = |node, location: &str| NodeStatus {
            node,
            location: location.into(),
            wanted: MemberRole::Voter.into(),
            reachable: location != "north",
            ..Default::default()
        };
        let nodes = vec![voter(1, "north"), voter(2, "south"), voter(3, "west")];
        let cluster = GetClusterStatusResponse { nodes, ..Default::default() };

        let losses = list_losses(&place_members(&cluster.nodes), 0);
        let is_promised = |loss| !judge_loss(loss, &cluster).message.contains("does not hold now");
        assert_eq!(Vec::from_iter(losses.iter().map(is_promised)), [true, false, false]);
    }

    #[test]
    fn learner_needs_room_for_its_part_of_all_calls_during_the_rules_time() {
        let judge = |free_gib: u64, audit_gib_per_day, rule_ms| {
            let seal = GetSealStatusResponse { disk_free_bytes: Some(free_gib * GIB), ..Default::default() };
            judge_cluster(seal, audit_gib_per_day, rule_ms, &[])
        };

        let shared = judge(5, [20, 0, 0], TWELVE_HOURS_MS);
        assert_one_warning(&shared, "Node 2 has 5.00 GiB of free disk space, but needs 6.00 GiB");
        assert!(judge(6, [20, 0, 0], TWELVE_HOURS_MS).is_empty());
        assert!(judge(5, [20, 0, 0], TWELVE_HOURS_MS / 2).is_empty());
        assert!(judge(0, [20, 0, 0], 0).is_empty(), "the rule is off");

        let busiest = judge(6, [0, 20, 0], TWELVE_HOURS_MS);
        assert_one_warning(&busiest, "Node 2 has 6.00 GiB of free disk space, but needs 11.00 GiB");
    }

    #[test]
    fn required_hsm_is_far_if_it_is_slow_and_no_slot_is_from_the_learners_location() {
        let judge = |needed_hsm_probe_us, slot_nodes: &[u64], rule_ms| {
            let seal = GetSealStatusResponse { needed_hsm_probe_us, ..Default::default() };
            let slots = Vec::from_iter(slot_nodes.iter().map(|node| Slot { node: *node, ..Default::default() }));
            judge_cluster(seal, [0; 3], rule_ms, &slots)
        };

        let far = judge(Some(80_000), &[1], TWELVE_HOURS_MS);
        assert_one_warning(&far, "Node 2 seals itself without its HSM, which takes 80 ms");

        assert!(judge(Some(2_000), &[1], TWELVE_HOURS_MS).is_empty(), "a nearby copy of the HSM");
        assert!(judge(Some(80_000), &[1, 3], TWELVE_HOURS_MS).is_empty(), "a slow HSM in the south");
        assert!(judge(None, &[1], TWELVE_HOURS_MS).is_empty(), "the node stays open without its HSM");
        assert!(judge(Some(80_000), &[], TWELVE_HOURS_MS).is_empty(), "the caller may not list the slots");
        assert!(judge(Some(80_000), &[1], 0).is_empty(), "the rule is off");
    }
}
