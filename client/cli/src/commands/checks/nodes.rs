//! Checks of the nodes: their state, restarts and versions. They need only the status, so they work while the cluster is sealed.

use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, CheckResult, Severity};
use crate::commands::status::{GatheredStatus, describe_auto_unseal_problem, describe_feature_level_wait};
use crate::display::{describe_missing_hsm_keys, format_nodes, pluralize, shell_quote};
use claviger_client::v1::{GetClusterStatusResponse, GetSealStatusResponse, NodeStatus, SealState};
use claviger_client::{Detail, Tried};
use std::collections::BTreeMap;

pub struct ReplicaCounts {
    pub voters: usize,
    /// The number of reachable voters that can vote. A voter with an empty disk does not count: it responds, but does not vote. A
    /// sealed voter counts: it serves no calls, but it votes.
    pub working_voters: usize,
    pub open: usize,
    /// The number of nodes that are open but cannot serve calls. Nodes before 0.3.0 do not report this state.
    pub stuck: usize,
}

impl ReplicaCounts {
    pub fn of(members: &[NodeStatus]) -> ReplicaCounts {
        let reachable = || members.iter().filter(|node| node.reachable);
        let open = || reachable().filter(|node| node.state() == SealState::Open);
        ReplicaCounts {
            voters: members.iter().filter(|node| node.votes).count(),
            working_voters: reachable().filter(|node| node.votes && node.state() != SealState::Uninitialized).count(),
            open: open().count(),
            stuck: open().filter(|node| node.serving == Some(false)).count(),
        }
    }

    pub fn can_lose_a_node(&self) -> bool {
        self.working_voters > self.voters / 2 + 1 && self.open - self.stuck > 1
    }
}

pub(super) fn on_host(command: &str, node: u64) -> String {
    format!("{command}  # on the host of node {node}")
}

pub fn check_nodes(status: &GatheredStatus, members: &[NodeStatus]) -> CheckResult {
    if status.seal_statuses().all(|node| node.state() == SealState::Uninitialized) && !status.is_serving() {
        let finding = Critical
            .finding("The cluster is not initialized, or the disks are not mounted.", "claviger operator init --help");
        return CheckResult::new(vec![finding], "");
    }

    let counts = ReplicaCounts::of(members);
    let severity = Severity::critical_when(!counts.can_lose_a_node());
    let takeover_step = status.next_takeover_step();
    let mut findings =
        Vec::from_iter(takeover_step.iter().map(|step| severity.finding(&step.situation, &step.command)));

    if let Some(reasons) = status.describe_not_serving() {
        let has_sealed =
            members.iter().any(|node| node.reachable && !node.witness && node.state() == SealState::Sealed);
        let fix = if has_sealed { "claviger operator unseal" } else { "claviger operator status" };
        let which = if status.is_serving() { "Not every" } else { "No" };
        let calls = if status.cut_off_members().next().is_some() { "all calls" } else { "calls" };
        findings.push(severity.finding(format!("{which} node serves {calls} ({reasons})."), fix));
    }
    findings.extend(status.diverged_members().into_iter().map(describe_diverged_node));

    // Skip nodes whose peer certificate has expired, because they were already reported above.
    let has_expired = |node| {
        status.seal_statuses().any(|seal| seal.node == node && seal.not_serving_reason == "peer_certificate_expired")
    };
    for member in members.iter().filter(|node| !node.reachable && !has_expired(node.node)) {
        let mut message = format!("Node {} cannot be reached.", member.node);
        if !member.unreachable_cause.is_empty() {
            message += &format!(" The cause: {}.", member.unreachable_cause);
        }
        findings.push(severity.finding(message, on_host("systemctl status clavigerd", member.node)));
    }

    if members.iter().all(|node| node.reachable) {
        for (address, why) in status.nodes.iter().filter_map(|(address, seal)| Some((address, seal.as_ref().err()?))) {
            let attempt = Tried { endpoint: address.clone(), outcome: why.clone() };
            let advice = match attempt.detail() {
                Some(Detail::NodeCertificateExpired) => "Renew that certificate",
                _ => "Check --addr and the firewall",
            };
            let message = format!("All members run, but {address} does not respond ({why}). {advice}.");
            findings.push(Warning.finding(message, "claviger operator status"));
        }
        let links = status.describe_broken_links().into_iter();
        findings.extend(links.map(|link| Warning.finding(link + " Check the firewall.", "claviger operator status")));
    }

    findings.extend(find_missing_hsm_keys(members));
    findings.extend(find_rehearsals(status));
    findings.extend(find_stale_reads(members));

    if counts.voters < 3 && takeover_step.is_none() {
        let next = next_node_number(status);
        let fix = match members.iter().find(|node| !node.votes) {
            Some(learner) => format!("claviger operator promote {}", learner.node),
            None => format!("claviger operator join {next} --ticket node{next}.ticket"),
        };
        let message =
            format!("The cluster has only {}, so it stops if one node fails.", pluralize(counts.voters, "voter"));
        findings.push(Warning.finding(message, fix));
    }

    CheckResult::new(findings, "Every node serves calls, and the cluster can lose one.")
}

pub(super) fn describe_diverged_node(node: u64) -> CheckFinding {
    let message = format!("Node {node} has missed changes, and may use disabled keys. Stop it, and replace it.");
    Critical.finding(message, on_host("sudo systemctl stop clavigerd", node))
}

/// Reports the nodes that lack HSM keys. The finding is critical if no voter is known to have all HSM keys. The missing keys may then be
/// lost, because snapshots do not contain HSM keys.
pub(super) fn find_missing_hsm_keys(members: &[NodeStatus]) -> impl Iterator<Item = CheckFinding> {
    let severity = Severity::critical_when(!members.iter().any(|node| node.votes && node.hsm_keys_missing == Some(0)));
    members.iter().filter_map(move |node| {
        Some(severity.finding(describe_missing_hsm_keys(node)?, on_host("sudo journalctl -u clavigerd", node.node)))
    })
}

fn find_stale_reads(members: &[NodeStatus]) -> Option<CheckFinding> {
    let stale = || members.iter().filter(|node| node.allow_stale_ms > 0);
    let longest = stale().max_by_key(|node| node.allow_stale_ms)?;
    let nodes = Vec::from_iter(stale().map(|node| node.node));

    let message = format!(
        "[protocols] allow_stale_ms is set on {}. On such a node, a disabled key or a revoked right keeps working for up to {} ms through \
         Transit, AWS, Google and KMIP.",
        format_nodes(nodes.iter()),
        longest.allow_stale_ms
    );
    Some(Note.finding(message, on_host("sudoedit /etc/claviger/clavigerd.toml", longest.node)))
}

pub fn find_rehearsals(status: &GatheredStatus) -> impl Iterator<Item = CheckFinding> {
    status.seal_statuses().filter(|seal| seal.rehearsal).map(|seal| {
        let message = format!("Node {} holds a restored copy for a rehearsal. It is not the real cluster.", seal.node);
        Warning.finding(message, "claviger doctor --addr ADDRESSES_OF_THE_CLUSTER")
    })
}

/// Returns a node number that no member has ever had.
pub fn next_node_number(status: &GatheredStatus) -> u64 {
    let all = status.newest_cluster_status().into_iter().flat_map(|cluster| &cluster.nodes);
    all.map(|node| node.node).max().unwrap_or_default().saturating_add(1)
}

pub fn check_restarts(status: &GatheredStatus, members: &[NodeStatus]) -> CheckResult {
    let mut findings = Vec::new();
    let mut manual = Vec::new();

    for member in members.iter().filter(|node| node.reachable) {
        let node = member.node;
        let asked = status
            .nodes
            .iter()
            .find_map(|(address, seal)| Some((address, seal.as_ref().ok().filter(|seal| seal.node == node)?)));
        let read_log = on_host("sudo journalctl -u clavigerd", node);

        if member.reload_failed {
            let message =
                format!("Node {node} cannot use its new certificate files, and would not start again. Do not stop it.");
            findings.push(Critical.finding(message, &read_log));
        }

        // Nodes before 0.4.0 do not report `auto_unseal`, so fall back to their `hsm` field.
        let is_hsm_away = asked.is_some_and(|(_, seal)| seal.hsm == "away") && member.auto_unseal.is_empty();
        let auto_unseal = if is_hsm_away { "hsm_away" } else { &member.auto_unseal };
        let address = asked.map_or("HOST:PORT".into(), |(address, _)| shell_quote(&address.to_string()));
        let fix = match auto_unseal {
            "hsm_away" => read_log,
            "no_hsm" => "claviger operator slot list".to_owned(),
            _ => format!("claviger operator slot add --addr {address}"),
        };

        match describe_auto_unseal_problem(&NodeStatus { auto_unseal: auto_unseal.into(), ..member.clone() }) {
            Some(problem) => findings.push(Warning.finding(problem, fix)),
            None if auto_unseal == "ready"
                || auto_unseal.is_empty() && asked.is_some_and(|(_, seal)| seal.hsm == "ready") => {}
            None if member.witness => {}
            None => manual.push(node),
        }
    }

    let threshold = status.seal_statuses().map(|node| node.threshold).max().unwrap_or_default();
    if !manual.is_empty() && threshold > 0 {
        let message =
            format!("After a power failure, {threshold} custodians must open {}.", format_nodes(manual.iter()));
        findings.push(Note.finding(message, "claviger operator slot add --help"));
    }

    CheckResult {
        findings,
        all_clear: "The nodes open themselves after a restart.".into(),
        unchecked: describe_unreachable(members),
    }
}

fn describe_unreachable(members: &[NodeStatus]) -> Option<String> {
    let missing = Vec::from_iter(members.iter().filter(|node| !node.reachable).map(|node| node.node));
    (!missing.is_empty()).then(|| format!("The other nodes cannot reach {}.", format_nodes(missing.iter())))
}

/// Returns a sentence that names the members that did not report a value themselves. `has_value` tests whether a node's status
/// contains the value.
pub fn describe_unasked_members(
    status: &GatheredStatus,
    has_value: fn(&GetSealStatusResponse) -> bool,
) -> Option<String> {
    let has_reported = |node: &u64| status.seal_statuses().any(|seal| seal.node == *node && has_value(seal));
    let missing: Vec<u64> = status.members().map(|node| node.node).filter(|node| !has_reported(node)).collect();
    let needs = "Each node must be in --addr and run this release, and you need a role.";
    (!missing.is_empty()).then(|| format!("There is no report from {}. {needs}", format_nodes(missing.iter())))
}

pub fn check_versions(members: &[NodeStatus], cluster: Option<&GetClusterStatusResponse>) -> CheckResult {
    let mut by_version = BTreeMap::<&str, Vec<u64>>::new();
    for node in members.iter().filter(|node| node.reachable) {
        by_version.entry(&node.version).or_default().push(node.node);
    }

    let each = by_version.iter().map(|(version, nodes)| format!("{version} on {}", format_nodes(nodes.iter())));
    let each = each.collect::<Vec<_>>().join("; ");

    let mut findings = Vec::new();
    if by_version.len() > 1 {
        findings.push(Warning.finding(
            format!("The nodes run different versions: {each}. Finish the upgrade, one node at a time."),
            "sudo dpkg -i PACKAGE && sudo systemctl restart clavigerd  # or rpm -U; then open that node",
        ));
    }
    findings.extend(cluster.and_then(find_held_level));

    CheckResult { findings, all_clear: format!("Version {each}."), unchecked: describe_unreachable(members) }
}

fn find_held_level(cluster: &GetClusterStatusResponse) -> Option<CheckFinding> {
    let holder = cluster.nodes.iter().find(|node| (1..node.feature_level).contains(&node.feature_level_max));
    let fix = match holder {
        Some(holder) => on_host("sudoedit /etc/claviger/clavigerd.toml", holder.node),
        None => "claviger operator status".into(),
    };

    let message = match describe_feature_level_wait(cluster) {
        Some(wait) => {
            format!("The newest features are off ({wait}). After the level rises, no node can be downgraded.")
        }
        None => {
            let NodeStatus { node, feature_level_max, .. } = holder?;
            format!(
                "Node {node} sets [node] feature_level_max = {feature_level_max}, but the cluster has level {}, and the \
                 feature level cannot be lowered. Remove the setting.",
                cluster.feature_level
            )
        }
    };
    Some(Note.finding(message, fix))
}
