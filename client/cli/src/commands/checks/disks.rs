//! The check of the nodes' disks and audit logs. It needs only the status, so it works while the cluster is sealed.

use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, CheckResult, Severity};
use super::nodes::{describe_unasked_members, on_host};
use crate::commands::status::GatheredStatus;
use crate::display::{pluralize, short_identity};
use claviger_client::v1::{DiskBudget, GetSealStatusResponse, NodeStatus};
use claviger_core::time::{DAY_MS, SLOW_SYNC, UnixMs};
use indicatif::HumanBytes;
use std::collections::BTreeMap;
use std::time::Duration;

/// These thresholds are the same as in the alerts ClavigerDiskFull, ClavigerDiskSmallForState and ClavigerDiskRunsOut.
const FREE_BYTES_MIN: u64 = 1 << 30;
const REWRITE_MARGIN_BYTES: u64 = 32 << 20;
const WARNING_DAYS: f64 = 60.0;

const CRITICAL_DAYS: f64 = 7.0;
const EDIT_SETTINGS: &str = "sudoedit /etc/claviger/clavigerd.toml";

pub fn check_disks(status: &GatheredStatus, now: UnixMs) -> CheckResult {
    let least = each_node(status).filter_map(|seal| seal.disk_free_bytes).min();
    let problems = each_node(status).flat_map(|seal| judge_node(seal, status.disk_budget_of(seal.node), now));
    let members = status.newest_cluster_status().into_iter().flat_map(|cluster| &cluster.nodes);
    let slow_disks = members.filter_map(find_slow_disk);
    let notes = each_node(status).filter_map(|seal| Some(note_budget(seal.node, status.disk_budget_of(seal.node)?)));

    CheckResult {
        findings: problems.chain(slow_disks).chain(notes).collect(),
        all_clear: least.map(|bytes| format!("The fullest disk has {} free.", HumanBytes(bytes))).unwrap_or_default(),
        unchecked: describe_unasked_members(status, |seal| seal.disk_free_bytes.is_some()),
    }
}

/// Returns one status per node, even if two addresses lead to the same node.
fn each_node(status: &GatheredStatus) -> impl Iterator<Item = &GetSealStatusResponse> {
    BTreeMap::from_iter(status.seal_statuses().map(|seal| (seal.node, seal))).into_values()
}

fn judge_node(seal: &GetSealStatusResponse, budget: Option<&DiskBudget>, now: UnixMs) -> Vec<CheckFinding> {
    let Some(budget) = budget else { return Vec::from_iter(find_small_disk(seal)) };
    if budget.reserve_in_use {
        let message = format!(
            "The disk of node {} is full except for its reserve of {}, so the node refuses the use of keys. {}",
            seal.node,
            HumanBytes(budget.reserve_bytes),
            advise(budget)
        );
        return vec![Critical.finding(message, on_host(EDIT_SETTINGS, seal.node))];
    }

    let findings =
        [find_filling_disk(seal.node, budget, now), find_small_disk(seal), find_short_history(seal.node, budget)];
    findings.into_iter().flatten().collect()
}

fn find_filling_disk(node: u64, budget: &DiskBudget, now: UnixMs) -> Option<CheckFinding> {
    let days = budget.days_until_full.filter(|days| *days <= WARNING_DAYS)?;
    let message = format!("The disk of node {node} will be full in {}. {}", format_days(days), advise(budget));

    let finding = Severity::critical_when(days < CRITICAL_DAYS).finding(message, on_host(EDIT_SETTINGS, node));
    Some(finding.due_at(now.plus_ms((days * DAY_MS as f64) as u64)))
}

fn find_slow_disk(member: &NodeStatus) -> Option<CheckFinding> {
    let sync_time = member.disk_sync_us.map(Duration::from_micros).filter(|time| *time > SLOW_SYNC)?;
    let message = format!(
        "The disk of node {} is slow: a sync takes {} ms, which delays changes and elections. Check what else uses the disk, and \
         whether its provider throttles it.",
        member.node,
        sync_time.as_millis()
    );
    Some(Warning.finding(message, on_host("vmstat 1 5", member.node)))
}

fn find_small_disk(seal: &GetSealStatusResponse) -> Option<CheckFinding> {
    let free = seal.disk_free_bytes?;
    // The node needs this free space because it rewrites the whole database when it removes destroyed keys.
    let for_rewrite = seal.database_bytes?.saturating_mul(2).saturating_add(REWRITE_MARGIN_BYTES);
    let needed = for_rewrite.max(FREE_BYTES_MIN);

    let message = format!(
        "Node {} has only {} of free disk space, and needs {}. Enlarge the disk, or limit the audit log with [audit] keep_bytes.",
        seal.node,
        HumanBytes(free),
        HumanBytes(needed)
    );
    let fix = on_host("sudo du -h /var/lib/claviger", seal.node);
    (free < needed).then(|| Severity::critical_when(free < for_rewrite).finding(message, fix))
}

/// Warns if `keep_bytes` is too small for `keep_days`, because an operator who sets `keep_days` expects that much history.
fn find_short_history(node: u64, budget: &DiskBudget) -> Option<CheckFinding> {
    let days = budget.keep_bytes.checked_div(budget.audit_bytes_per_day)?.max(budget.keep_days_min);
    let message = format!(
        "Node {node} sets [audit] keep_days = {}, but its keep_bytes holds only {} at the recent rate. Raise keep_bytes, or \
         lower keep_days.",
        budget.keep_days,
        pluralize(days, "day")
    );
    (budget.keep_bytes > 0 && days < budget.keep_days).then(|| Warning.finding(message, on_host(EDIT_SETTINGS, node)))
}

fn advise(budget: &DiskBudget) -> String {
    let protected_bytes = budget.audit_bytes_per_day.saturating_mul(budget.keep_days_min);
    let setting = match budget.keep_bytes {
        0 => "set [audit] keep_bytes",
        limit if limit < protected_bytes => "lower [audit] keep_days_min, which keeps more data than keep_bytes allows",
        _ => "lower [audit] keep_bytes",
    };
    format!("Its audit log has {}. Add space, or {setting} (runbook disk-full).", describe_growth(budget))
}

fn describe_growth(budget: &DiskBudget) -> String {
    let mut text =
        format!("{}, and gains {} per day", HumanBytes(budget.audit_bytes), HumanBytes(budget.audit_bytes_per_day));
    if !budget.top_caller.is_empty() {
        text +=
            &format!("; {} writes most ({:.0}%)", short_identity(&budget.top_caller), budget.top_caller_ratio * 100.0);
    }
    text
}

fn format_days(days: f64) -> String {
    if days < 1.0 { "less than 1 day".to_owned() } else { pluralize(days as u64, "day") }
}

/// Reports a node's disk usage as a note, even if there is no problem.
fn note_budget(node: u64, budget: &DiskBudget) -> CheckFinding {
    let outlook = match budget.days_until_full {
        _ if budget.reserve_in_use => "The disk is full".to_owned(),
        Some(days) => format!("The disk lasts {}", format_days(days)),
        None => "The disk is large enough at this rate".to_owned(),
    };
    let history = format_days(budget.history_days);

    let message = format!("Node {node} keeps {history} of audit history in {}. {outlook}.", describe_growth(budget));
    Note.finding(message, "claviger audit search --since 1d --by caller")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(free_mib: u64, database_mib: u64, disk_budget: Option<DiskBudget>) -> Vec<Severity> {
        let seal = GetSealStatusResponse {
            disk_free_bytes: Some(free_mib << 20),
            database_bytes: Some(database_mib << 20),
            ..Default::default()
        };
        judge_node(&seal, disk_budget.as_ref(), UnixMs(0)).iter().map(|finding| finding.severity).collect()
    }

    #[test]
    fn disk_needs_a_gibibyte_and_twice_the_database() {
        assert_eq!(judge(1_024, 1, None), []);
        assert_eq!(judge(1_023, 1, None), [Warning]);
        assert_eq!(judge(4_000, 2_000, None), [Critical]);
    }

    #[test]
    fn filling_disk_is_reported_sixty_days_ahead() {
        let full_in = |days| judge(9_000, 1, Some(DiskBudget { days_until_full: Some(days), ..Default::default() }));
        assert_eq!(full_in(61.0), []);
        assert_eq!(full_in(60.0), [Warning]);
        assert_eq!(full_in(6.0), [Critical]);
    }

    #[test]
    fn limit_that_undercuts_keep_days_is_reported() {
        let budget = DiskBudget { keep_days: 400, audit_bytes_per_day: 10, ..Default::default() };
        let limited_to = |keep_bytes| judge(9_000, 1, Some(DiskBudget { keep_bytes, ..budget.clone() }));
        assert_eq!(limited_to(0), []);
        assert_eq!(limited_to(4_000), []);
        assert_eq!(limited_to(3_999), [Warning]);
    }
}
