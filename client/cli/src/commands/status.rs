//! The status of the nodes and of the cluster.

use crate::commands::audit::logs::OTHERS_WAIT;
use crate::commands::members::table::{member_state_label, table_with_locations, wanted_role_label};
use crate::display::{
    ceremony_json, ceremony_text, describe_missing_hsm_keys, format_nodes, is_ceremony_running, seal_state_label,
};
use crate::failure::{EXIT_FAILED, EXIT_NOT_SERVING, EXIT_SEALED, Failure};
use crate::output::{CommandReport, Printer, format_table};
use claviger_client::{Client, Endpoint, Error, v1};
use claviger_core::cluster::config_chain::spoken_fingerprint;
use claviger_core::codec::Canonical;
use claviger_core::name::Lineage;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

mod auto_unseal;
mod availability;
mod feature_level;
mod takeover;
#[cfg(test)]
mod tests;

pub use auto_unseal::describe_auto_unseal_problem;
use auto_unseal::{describe_auto_unseal, opens_itself};
use availability::{is_working_witness, not_serving_reason_in_words, self_reported_not_serving_reason};
pub use feature_level::describe_feature_level_wait;

/// Pause between two reads of a status that is watched or awaited, in milliseconds.
const WATCH_MS: u64 = 500;
/// Longest time that nodes may take to seal themselves.
const SEALS_WITHIN: Duration = Duration::from_secs(3);
/// How long `operator init` waits for nodes outside of the majority that initialized the cluster.
const INITIALIZES_WITHIN: Duration = Duration::from_secs(5);

/// Each node's answers about itself and about the cluster.
pub struct GatheredStatus {
    pub nodes: Vec<(Endpoint, Result<v1::GetSealStatusResponse, String>)>,
    /// The cluster as each asked node sees it.
    views: Vec<v1::GetClusterStatusResponse>,
}

impl GatheredStatus {
    /// Asks all nodes. Fails only if none answers.
    pub async fn gather(client: &Client) -> Result<Self, Failure> {
        let views = async {
            let views = client.ask_each(OTHERS_WAIT, |node| async move { node.cluster_status().await }).await;
            // Ignore nodes that return no cluster status. Each node's own seal status is enough for the report.
            Ok(views.into_iter().filter_map(|(_, view)| view.ok()).collect())
        };
        let (status, views) = tokio::try_join!(GatheredStatus::gather_seal_statuses(client), views)?;
        Ok(GatheredStatus { views, ..status })
    }

    /// Asks each node only for its own seal status, so that no node has to wait for its peers. Fails only if no node answers.
    pub async fn gather_seal_statuses(client: &Client) -> Result<Self, Failure> {
        let mut nodes = Vec::new();
        let mut silent = None;
        for (endpoint, answer) in fetch_each_seal_status(client).await {
            nodes.push((endpoint, answer.as_ref().map(Clone::clone).map_err(describe_no_answer)));
            silent = answer.err().or(silent);
        }

        match silent {
            Some(error) if nodes.iter().all(|(_, answer)| answer.is_err()) => Err(error.into()),
            _ => Ok(GatheredStatus { nodes, views: Vec::new() }),
        }
    }

    /// Builds the report and its exit code. A sealed node affects the exit code only if it was asked directly. A node that only its peers
    /// report as sealed does not count.
    pub fn to_report_with_exit_code(&self) -> Result<CommandReport, Failure> {
        let is_open =
            |status: &v1::GetSealStatusResponse| status.state() == v1::SealState::Open || is_working_witness(status);
        let exit = match (self.seal_statuses().all(is_open), self.is_serving()) {
            (false, _) => EXIT_SEALED,
            (true, false) => EXIT_NOT_SERVING,
            (true, true) if !self.diverged_members().is_empty() => EXIT_FAILED,
            (true, true) => 0,
        };
        Ok(CommandReport { json: self.to_json(), text: self.to_text(), exit })
    }

    /// Like [`GatheredStatus::to_report_with_exit_code`], but returns exit code 0 only if every asked node is serving and no other member
    /// is sealed.
    fn to_report_requiring_all_serving(&self) -> Result<CommandReport, Failure> {
        let report = self.to_report_with_exit_code()?;
        let exit = match report.exit {
            0 if self.unasked_members_not_open().next().is_some() => EXIT_SEALED,
            0 if !self.are_asked_nodes_serving() => EXIT_FAILED,
            exit => exit,
        };
        Ok(CommandReport { exit, ..report })
    }

    pub fn open_nodes(&self) -> BTreeSet<u64> {
        self.seal_statuses().filter(|status| status.state() == v1::SealState::Open).map(|status| status.node).collect()
    }

    /// Returns the sealed nodes, except witnesses.
    pub fn sealed_nodes(&self) -> BTreeSet<u64> {
        self.seal_statuses()
            .filter(|status| status.state() == v1::SealState::Sealed && !status.witness)
            .map(|status| status.node)
            .collect()
    }

    /// Lists the sealed nodes that were not asked directly. Only `--wait` takes these nodes into account, so only the output of `--wait`
    /// begins with this text.
    fn unasked_sealed_nodes_text(&self) -> String {
        let sentence = |node: &v1::NodeStatus| {
            let number = node.node;
            let state = seal_state_label(node.state);
            format!(
                "Node {number} is {state}, and was not asked itself: add its address to --addr or CLAVIGER_ADDR.\n\n"
            )
        };
        self.unasked_members_not_open().map(sentence).collect()
    }

    /// Returns the report with the newest member list and revision. In a tie, prefers the node that reaches the most other nodes.
    pub fn newest_cluster_status(&self) -> Option<&v1::GetClusterStatusResponse> {
        let reached = |view: &v1::GetClusterStatusResponse| view.nodes.iter().filter(|node| node.reachable).count();
        self.views.iter().max_by_key(|view| (view.roster_epoch, view.revision, reached(view)))
    }

    /// Returns the node's disk budget. Returns None if the node was not asked, or runs release 0.4.0 or older.
    pub fn disk_budget_of(&self, node: u64) -> Option<&v1::DiskBudget> {
        self.views.iter().find(|view| view.node == node)?.disk_budget.as_ref()
    }

    /// Returns true if some node serves callers that have a cluster role. A node with a full disk still serves these callers. A node that
    /// cannot write at all needs no check here, because it would not have sent its status.
    pub fn is_serving_cluster_roles(&self) -> bool {
        self.is_serving() || self.seal_statuses().any(|status| status.not_serving_reason == "book_full")
    }

    /// The newest ceremony that accepts shares.
    pub fn running_ceremony(&self) -> Option<&v1::Ceremony> {
        let begun = |ceremony: &&v1::Ceremony| ceremony.open_time.map(|time| (time.seconds, time.nanos));
        self.seal_statuses()
            .filter_map(|status| status.ceremony.as_ref())
            .filter(|one| is_ceremony_running(one))
            .max_by_key(begun)
    }

    pub fn seal_statuses(&self) -> impl Iterator<Item = &v1::GetSealStatusResponse> {
        self.nodes.iter().filter_map(|(_, answer)| answer.as_ref().ok())
    }

    fn to_json(&self) -> Value {
        let asked = |(endpoint, answer): &(Endpoint, Result<v1::GetSealStatusResponse, String>)| match answer {
            Ok(status) => json!({
                "endpoint": endpoint.to_string(), "seal": seal_json(status), "cannot_reach": self.members_unreachable_from(status.node),
            }),
            Err(reason) => {
                json!({ "endpoint": endpoint.to_string(), "error": reason, "no_member": self.have_all_members_answered() })
            }
        };
        json!({
            "endpoints": self.nodes.iter().map(asked).collect::<Vec<_>>(), "serving": self.is_serving(),
            "next_command": self.next_takeover_step().map(|step| step.command),
            "cluster": self.newest_cluster_status().map(cluster_json), "majority": self.newest_cluster_status().map(|_| self.voter_counts_if_majority_lost().is_none()),
        })
    }

    pub fn to_text(&self) -> String {
        let mut text = self.alerts_text();
        text += &self.unasked_sealed_nodes_text();
        if let Some(first) = self.seal_statuses().next() {
            text += &cluster_heading(first);
        }
        text += &format_table(&["endpoint", "node", "state"], &self.nodes.iter().map(endpoint_row).collect::<Vec<_>>());

        let notes = self.list_notes();
        if !notes.is_empty() {
            text += &format!("\n\n{}", notes.join("\n"));
        }

        if let Some(cluster) = self.newest_cluster_status() {
            text += &cluster_text(cluster);
        }
        if let Some(ceremony) = self.running_ceremony() {
            text += &format!("\n\n{}", ceremony_text(ceremony));
        }
        text
    }

    /// The paragraphs that an operator must read first.
    fn alerts_text(&self) -> String {
        let mut text = String::new();

        let use_of_keys = self.describe_use_of_keys_without_leader();
        if let Some((lost, voters)) = self.voter_counts_if_majority_lost() {
            text += &format!("NO MAJORITY: {lost} of {voters} nodes cannot be reached. {use_of_keys}\n");
            if lost * 2 > voters {
                text += "If these nodes are only cut off, they may still serve other callers.\n";
            }
            text += "\n";
        } else if !self.is_serving() && self.cut_off_members().next().is_some() {
            text += &format!("NO LEADER. {use_of_keys}\n\n");
        } else if !self.is_serving() {
            let reason = self.describe_not_serving().unwrap_or_else(|| "only retired nodes were reached".into());
            text += &format!("NO NODE CAN ANSWER ({reason}). Nothing is encrypted or decrypted.\n\n");
        }

        if let Some(step) = self.next_takeover_step() {
            text += &format!("{}\n  next: {}\n\n", step.situation, step.command);
        }

        for node in self.diverged_members() {
            text += &format!(
                "DIVERGED: node {node} has missed changes, and may use keys that are disabled. Stop it, keep its disk, and \
                 replace it (runbook lost-node).\n\n"
            );
        }
        for status in self.seal_statuses().filter(|status| status.rehearsal) {
            text += &format!(
                "REHEARSAL: node {} holds a restored copy, and takes no changes. It is not the real cluster.\n\n",
                status.node
            );
        }
        text
    }

    /// The sentences below the table of endpoints.
    fn list_notes(&self) -> Vec<String> {
        let serving: BTreeSet<u64> =
            self.seal_statuses().filter(|status| status.serving == Some(true)).map(|status| status.node).collect();
        let serving = &serving - &self.diverged_members();

        let mut notes = Vec::new();
        if !serving.is_empty() {
            notes.push(format!("Serving: {}.", format_nodes(serving.iter())));
        }
        notes.extend(self.describe_broken_links());
        notes.extend(self.describe_unreachable_causes());
        notes.extend(self.describe_empty_disks());
        notes.extend(describe_auto_unseal(&self.members().collect::<Vec<_>>()));
        notes.extend(self.members().filter_map(describe_missing_hsm_keys));
        notes
    }
}

fn cluster_heading(status: &v1::GetSealStatusResponse) -> String {
    let opens = if status.shares == 0 {
        status.slot_kind.clone()
    } else {
        format!("any {} of {} shares open it", status.threshold, status.shares)
    };
    let lineage = match Lineage::from_bytes(&status.lineage) {
        Ok(lineage) => format!("{lineage}\n        read aloud {}", spoken_fingerprint(&lineage)),
        Err(_) => "none: not initialized".to_owned(),
    };

    format!("cluster {}, {opens}\nlineage {lineage}\n\n", status.cluster)
}

/// The members, as one node sees them.
fn cluster_text(cluster: &v1::GetClusterStatusResponse) -> String {
    // Nodes of release 0.1.0 do not send a feature level, so treat 0 as level 1.
    let level = cluster.feature_level.max(1);
    let mut text =
        format!("\n\nas node {} sees it: {}, feature level {level}\n", cluster.node, describe_leader(cluster));
    text += &table_with_locations(&NODE_COLUMNS, cluster.nodes.iter().map(node_row).collect(), &cluster.nodes);

    if let Some(waits) = describe_feature_level_wait(cluster) {
        text += &format!("\n{waits}");
    }
    for node in cluster.nodes.iter().filter(|node| node.reload_failed) {
        let advice = "Do not stop it; `clavigerd check` on its host says what is wrong";
        text +=
            &format!("\nnode {} cannot use its new certificate files, and would not start again. {advice}", node.node);
    }
    text
}

/// What a node says about the caller's share.
pub struct CallerShareStatus {
    pub lineage: Option<Lineage>,
    /// The epoch of the shares that open the cluster.
    pub epoch: u32,
    /// The caller's share of that epoch.
    pub share: Option<v1::HeldShare>,
}

/// The caller's share, as the node with the newest share epoch reports it.
pub async fn fetch_caller_share_status(client: &Client) -> Result<CallerShareStatus, Failure> {
    let mut newest = None;
    let mut silent = None;
    for (_, answer) in fetch_each_seal_status(client).await {
        match answer {
            Ok(status) => newest = newest.into_iter().chain([status]).max_by_key(|one| one.share_epoch),
            Err(error) => silent = Some(error),
        }
    }

    match (newest, silent) {
        (Some(status), _) => Ok(CallerShareStatus {
            lineage: Lineage::from_bytes(&status.lineage).ok(),
            epoch: status.share_epoch,
            share: status.held,
        }),
        (None, Some(error)) => Err(error.into()),
        (None, None) => Ok(CallerShareStatus { lineage: None, epoch: 0, share: None }),
    }
}

/// Returns a report if every member is open, so that no share is needed. For members that were not asked, relies on the reports of
/// other nodes.
pub async fn report_if_all_open(client: &Client) -> Option<CommandReport> {
    let answers: Vec<_> =
        fetch_each_seal_status(client).await.into_iter().filter_map(|(_, answer)| answer.ok()).collect();
    let open_by_node: BTreeMap<u64, bool> =
        answers.iter().map(|status| (status.node, status.state() == v1::SealState::Open)).collect();
    if !open_by_node.values().any(|is_open| *is_open)
        || answers.iter().any(|status| status.state() == v1::SealState::Sealed && !status.witness)
    {
        return None;
    }

    let all = client.newest_cluster_status().await.ok()?.nodes;
    let counted = all.iter().filter(|node| node.wanted() != v1::MemberRole::Retired && !node.witness);
    let is_open = |node: &&v1::NodeStatus| {
        open_by_node.get(&node.node).copied().unwrap_or(node.reachable && node.state() == v1::SealState::Open)
    };
    let (open, sealed): (Vec<_>, Vec<_>) = counted.partition(is_open);
    let open: Vec<u64> = open.into_iter().map(|node| node.node).collect();
    if open.is_empty() || !sealed.is_empty() {
        return None;
    }

    let json = json!({ "ceremony": null, "opened": true, "opened_nodes": open });
    Some(CommandReport::new(json, "every node is open: no share is needed"))
}

/// Why a node has not answered. Leaves out the list of addresses that were tried: the table shows them.
fn describe_no_answer(error: &Error) -> String {
    match error {
        Error::Unavailable { tried, .. } => tried.last().map_or_else(|| error.to_string(), |last| last.outcome.clone()),
        other => other.to_string(),
    }
}

/// Every node's answer about itself.
pub async fn fetch_each_seal_status(client: &Client) -> Vec<(Endpoint, Result<v1::GetSealStatusResponse, Error>)> {
    client.ask_each(OTHERS_WAIT, |node| async move { node.seal_status().await }).await
}

/// Checks that every asked node can answer, regardless of the other nodes. Calls only `grpc.health.v1`, so that probes write no audit
/// records.
pub async fn check_ready(client: &Client) -> Result<CommandReport, Failure> {
    let answers = client.ask_each(OTHERS_WAIT, |node| async move { node.is_serving().await }).await;
    let problem = |(endpoint, serving): &(Endpoint, Result<bool, Error>)| match serving {
        Ok(true) => None,
        Ok(false) => Some(format!("not ready: {endpoint} is not serving; `claviger operator status` says why")),
        Err(error) => Some(format!("not ready: {endpoint}: {}", describe_no_answer(error))),
    };
    let problems: Vec<String> = answers.iter().filter_map(problem).collect();

    if problems.is_empty() {
        return Ok(CommandReport::new(json!({ "ready": true }), "ready"));
    }
    Ok(CommandReport { json: json!({ "ready": false }), text: problems.join("\n"), exit: EXIT_FAILED })
}

/// Waits up to `limit` until every asked node that answers is serving and no member is sealed. Returns the last status.
pub async fn wait_until_serving(client: &Client, limit: Duration) -> Result<CommandReport, Failure> {
    let since = Instant::now();
    loop {
        let report = GatheredStatus::gather(client).await.and_then(|status| status.to_report_requiring_all_serving());
        if report.as_ref().is_ok_and(|report| report.exit == 0) || since.elapsed() >= limit {
            return report;
        }
        tokio::time::sleep(Duration::from_millis(WATCH_MS)).await;
    }
}

/// Waits a few seconds until the asked nodes have applied the cluster's first transaction. Returns those that have not.
pub async fn wait_for_nodes_to_initialize(client: &Client) -> Vec<Endpoint> {
    let since = Instant::now();
    loop {
        let mut left = Vec::new();
        for (endpoint, answer) in fetch_each_seal_status(client).await {
            if answer.is_ok_and(|status| status.state() == v1::SealState::Uninitialized) {
                left.push(endpoint);
            }
        }

        if left.is_empty() || since.elapsed() > INITIALIZES_WITHIN {
            return left;
        }
        tokio::time::sleep(Duration::from_millis(WATCH_MS)).await;
    }
}

/// Waits a few seconds for all members to seal. Returns those that are still open or do not answer: each may still hold
/// the keys.
pub async fn wait_for_nodes_to_seal(client: &Client) -> Result<Vec<u64>, Failure> {
    let since = Instant::now();
    loop {
        let status = client.newest_cluster_status().await?;
        let members = status.nodes.iter().filter(|node| node.wanted() != v1::MemberRole::Retired && !node.witness);
        let left = members.filter(|node| !node.reachable || node.state() == v1::SealState::Open);
        let left: Vec<u64> = left.map(|node| node.node).collect();
        if left.is_empty() || since.elapsed() > SEALS_WITHIN {
            return Ok(left);
        }
        tokio::time::sleep(Duration::from_millis(WATCH_MS)).await;
    }
}

/// Prints the status now and after each change. Fails if no node answers the first time.
pub async fn print_status_on_each_change(client: &Client, out: &Printer) -> Result<CommandReport, Failure> {
    let mut ticks = tokio::time::interval(Duration::from_millis(WATCH_MS));
    let mut shown = String::new();
    loop {
        ticks.tick().await;
        let report = match GatheredStatus::gather(client).await {
            Ok(status) => status.to_report_with_exit_code()?,
            Err(failure) if shown.is_empty() => return Err(failure),
            Err(failure) => CommandReport::new(json!({ "error": failure.message }), failure.message),
        };
        if report.text != shown {
            out.print(&report)?;
            shown = report.text;
        }
    }
}

pub fn endpoint_row((endpoint, answer): &(Endpoint, Result<v1::GetSealStatusResponse, String>)) -> Vec<String> {
    match answer {
        Ok(status) => vec![endpoint.to_string(), status.node.to_string(), describe_seal_state(status)],
        Err(reason) => vec![endpoint.to_string(), "-".into(), reason.clone()],
    }
}

/// Describes the seal state, and why the node is still in that state.
fn describe_seal_state(status: &v1::GetSealStatusResponse) -> String {
    if is_working_witness(status) {
        return "witness: it never opens".into();
    }

    let mut state = seal_state_label(status.state).to_owned();
    if status.not_serving_reason == "cut_off" {
        state += ", cut off: it uses keys without a leader";
    } else if matches!(status.not_serving_reason.as_str(), "stopping" | "not_reached_by_peers") {
        state += &format!(", but not ready: {}", not_serving_reason_in_words(&status.not_serving_reason));
    } else if let Some(reason) =
        self_reported_not_serving_reason(status).filter(|_| status.state() == v1::SealState::Open)
    {
        state += &format!(", but cannot answer: {}", not_serving_reason_in_words(reason));
    }

    if status.hsm == "away" {
        state += "; its HSM cannot be used, the node's log says why";
    }
    if status.state() == v1::SealState::Open && matches!(status.auto_unseal.as_str(), "no_slot" | "wrong_key") {
        state += "; its key fits no slot";
    }
    if !status.stays_sealed.is_empty() {
        state += &format!("; {}", status.stays_sealed);
    }

    match status.waits_for.as_str() {
        "" => state,
        "peers" => format!("{state}; asks the other nodes whether its disk is an old copy"),
        "checkpoint" => format!("{state}; waits until other nodes confirm its data"),
        other => format!("{state}; waits for {other}"),
    }
}

fn describe_leader(cluster: &v1::GetClusterStatusResponse) -> String {
    let term = cluster.term;
    let revision = cluster.revision;
    match cluster.leader {
        0 => format!("no leader, term {term}, revision {revision}"),
        lost if cluster.nodes.iter().any(|node| node.node == lost && !node.reachable) => {
            format!("no leader: node {lost} led and cannot be reached; term {term}, revision {revision}")
        }
        leader => format!("node {leader} leads, term {term}, revision {revision}"),
    }
}

const NODE_COLUMNS: [&str; 8] = ["node", "address", "state", "role", "term", "log", "applied", "version"];

fn node_row(node: &v1::NodeStatus) -> Vec<String> {
    let numbers = [node.term, node.last_log_index, node.applied_index].map(|n| n.to_string());
    // Nodes hide the address from callers without a role.
    let address = if node.address.is_empty() { "-".into() } else { node.address.clone() };
    let mut row = vec![node.node.to_string(), address, member_state_label(node).to_owned(), node.role.clone()];
    row.extend(numbers);
    row.push(version_and_commit(node));
    row
}

/// Formats the version and the commit as `--version` prints them. Nodes before 0.3.0 report no commit.
pub fn version_and_commit(node: &v1::NodeStatus) -> String {
    if node.commit.is_empty() { node.version.clone() } else { format!("{} ({})", node.version, node.commit) }
}

fn seal_json(s: &v1::GetSealStatusResponse) -> Value {
    json!({
        "node": s.node, "state": seal_state_label(s.state), "cluster": s.cluster, "region": s.region, "lineage": hex::encode(&s.lineage),
        "generation": s.generation, "seal_epoch": s.seal_epoch, "threshold": s.threshold, "shares": s.shares,
        "share_epoch": s.share_epoch,
        "slot_kind": s.slot_kind, "ceremony": s.ceremony.as_ref().map(ceremony_json), "version": s.version, "waits_for": s.waits_for,
        "auto_unseal": s.auto_unseal, "opens_itself": opens_itself(&s.auto_unseal),
        "hsm": s.hsm, "stays_sealed": s.stays_sealed, "commit": s.commit, "rehearsal": s.rehearsal,
        "serving": s.serving, "not_serving_reason": s.not_serving_reason, "witness": s.witness,
    })
}

fn cluster_json(c: &v1::GetClusterStatusResponse) -> Value {
    let node = |n: &v1::NodeStatus| {
        json!({
            "node": n.node, "address": n.address, "wanted": wanted_role_label(n.wanted()), "reachable": n.reachable,
            "state": seal_state_label(n.state), "role": n.role,
            "auto_unseal": n.auto_unseal, "opens_itself": opens_itself(&n.auto_unseal), "hsm_keys_missing": n.hsm_keys_missing,
            "term": n.term, "last_log_index": n.last_log_index, "applied_index": n.applied_index, "revision": n.revision,
            "version": n.version, "pid": n.pid, "feature_level": n.feature_level, "feature_level_max": n.feature_level_max,
            "disk_sync_us": n.disk_sync_us,
            "location": n.location, "commit": n.commit, "reload_failed": n.reload_failed,
            "serving": n.serving, "not_serving_reason": n.not_serving_reason, "allow_stale_ms": n.allow_stale_ms,
            "unreachable_cause": n.unreachable_cause,
            "witness": n.witness, "cut_off_seconds_left": crate::period::to_seconds(n.cut_off_time_left),
        })
    };

    json!({
        "lineage": hex::encode(&c.lineage), "node": c.node, "leader": c.leader, "term": c.term, "revision": c.revision,
        "nodes": c.nodes.iter().map(node).collect::<Vec<_>>(), "feature_level": c.feature_level,
    })
}
