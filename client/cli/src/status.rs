//! The status of the nodes and of the cluster.

use crate::display::{ceremony_json, ceremony_text, runs, seal_state};
use crate::failure::{EXIT_NO_MAJORITY, EXIT_SEALED, Failure};
use crate::members::{member_state, wanted, with_locations};
use crate::output::{Out, Report, table};
use claviger_client::{Client, Endpoint, Error, v1};
use claviger_core::codec::Canonical;
use claviger_core::config_chain::read_aloud;
use claviger_core::name::Lineage;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Pause between two reads of a status that is watched or awaited, in milliseconds.
const WATCH_MS: u64 = 500;
/// Longest time that nodes may take to seal themselves.
const SEALS_WITHIN: Duration = Duration::from_secs(3);

/// Each node's answer about itself, and one node's answer about the cluster.
pub struct Status {
    pub nodes: Vec<(Endpoint, Result<v1::GetSealStatusResponse, String>)>,
    cluster: Option<v1::GetClusterStatusResponse>,
}

impl Status {
    /// Asks all nodes. Fails only if none answers.
    pub async fn gather(client: &Client) -> Result<Self, Failure> {
        let (mut nodes, mut silent) = (Vec::new(), None);
        for (endpoint, answer) in ask_each(client).await {
            nodes.push((endpoint, answer.as_ref().map(Clone::clone).map_err(why)));
            silent = answer.err().or(silent);
        }
        match silent {
            Some(error) if nodes.iter().all(|(_, answer)| answer.is_err()) => Err(error.into()),
            _ => Ok(Status { nodes, cluster: cluster(client).await }),
        }
    }

    /// A sealed node sets the exit code only if it was asked itself: other nodes' reports about it do not count.
    pub fn report(&self) -> Result<Report, Failure> {
        let open = |node: &v1::GetSealStatusResponse| node.state == i32::from(v1::SealState::Open);
        let exit = match (self.answers().all(open), self.lost_majority()) {
            (false, _) => EXIT_SEALED,
            (true, Some(_)) => EXIT_NO_MAJORITY,
            (true, None) => 0,
        };
        Ok(Report { json: self.json(), text: self.text(), exit })
    }

    pub fn open_nodes(&self) -> BTreeSet<u64> {
        self.answers().filter(|said| said.state() == v1::SealState::Open).map(|said| said.node).collect()
    }

    pub fn sealed_nodes(&self) -> BTreeSet<u64> {
        self.answers().filter(|said| said.state() == v1::SealState::Sealed).map(|said| said.node).collect()
    }

    /// The number of lost voters and of all voters, if no majority is left. A lost voter answers neither this program
    /// nor the node that reports on the cluster, or has lost its data.
    pub fn lost_majority(&self) -> Option<(usize, usize)> {
        let answered: BTreeSet<u64> = self.answers().map(|said| said.node).collect();
        let voters: Vec<_> = self.cluster.iter().flat_map(|cluster| &cluster.nodes).filter(|node| node.votes).collect();
        let is_lost = |node: &&&v1::NodeStatus| {
            // A node with an empty disk answers, but does not vote.
            let silent = !node.reachable && !answered.contains(&node.node);
            silent || node.state() == v1::SealState::Uninitialized
        };
        let lost = voters.iter().filter(is_lost).count();
        (lost > 0 && lost * 2 >= voters.len()).then_some((lost, voters.len()))
    }

    /// Names sealed nodes that were not asked. They do not change the exit code, so the text begins with them.
    fn sealed_elsewhere(&self) -> String {
        let answered: BTreeSet<u64> = self.answers().map(|said| said.node).collect();
        let sealed = |node: &&v1::NodeStatus| {
            node.votes && node.reachable && node.state() == v1::SealState::Sealed && !answered.contains(&node.node)
        };
        let others = self.cluster.iter().flat_map(|cluster| &cluster.nodes).filter(sealed);
        let told = |node: &v1::NodeStatus| {
            format!(
                "Node {} is sealed, and was not asked itself: add its address to --addr or CLAVIGER_ADDR.\n\n",
                node.node
            )
        };
        others.map(told).collect()
    }

    pub fn cluster(&self) -> Option<&v1::GetClusterStatusResponse> {
        self.cluster.as_ref()
    }

    /// The newest ceremony that accepts shares.
    pub fn ceremony(&self) -> Option<&v1::Ceremony> {
        let begun = |ceremony: &&v1::Ceremony| ceremony.open_time.map(|time| (time.seconds, time.nanos));
        self.answers().filter_map(|status| status.ceremony.as_ref()).filter(|one| runs(one)).max_by_key(begun)
    }

    pub fn answers(&self) -> impl Iterator<Item = &v1::GetSealStatusResponse> {
        self.nodes.iter().filter_map(|(_, answer)| answer.as_ref().ok())
    }

    fn json(&self) -> Value {
        let asked = |(endpoint, answer): &(Endpoint, Result<v1::GetSealStatusResponse, String>)| match answer {
            Ok(status) => json!({ "endpoint": endpoint.to_string(), "seal": seal_json(status) }),
            Err(why) => json!({ "endpoint": endpoint.to_string(), "error": why }),
        };
        json!({
            "endpoints": self.nodes.iter().map(asked).collect::<Vec<_>>(),
            "cluster": self.cluster.as_ref().map(cluster_json), "majority": self.cluster.as_ref().map(|_| self.lost_majority().is_none()),
        })
    }

    fn text(&self) -> String {
        let mut text = String::new();
        if let Some((lost, voters)) = self.lost_majority() {
            text += &format!(
                "NO MAJORITY: {lost} of {voters} nodes cannot be reached. Nothing is encrypted or decrypted.\n\n"
            );
        }
        for said in self.answers().filter(|said| said.rehearsal) {
            text += &format!(
                "REHEARSAL: node {} holds a restored copy, and takes no changes. It is not the real cluster.\n\n",
                said.node
            );
        }
        text += &self.sealed_elsewhere();
        if let Some(first) = self.answers().next() {
            let opens = if first.shares == 0 {
                first.slot_kind.clone()
            } else {
                format!("any {} of {} shares open it", first.threshold, first.shares)
            };
            text += &format!("cluster {}, region {}, {opens}\n", first.cluster, first.region);
            text += &format!(
                "lineage {}\n\n",
                Lineage::from_bytes(&first.lineage).map_or("none: not initialized".to_owned(), |lineage| {
                    format!("{lineage}\n        read aloud {}", read_aloud(&lineage))
                })
            );
        }
        text += &table(&["endpoint", "node", "state"], &self.nodes.iter().map(endpoint_row).collect::<Vec<_>>());
        if let Some(cluster) = &self.cluster {
            // Nodes of 0.1.0 do not send their level.
            let level = cluster.feature_level.max(1);
            text += &format!("\n\nas node {} sees it: {}, feature level {level}\n", cluster.node, leader(cluster));
            text += &with_locations(&NODE_HEAD, cluster.nodes.iter().map(node_row).collect(), &cluster.nodes);
            text += &level_waits(cluster).map(|waits| format!("\n{waits}")).unwrap_or_default();
            for node in cluster.nodes.iter().filter(|node| node.reload_failed) {
                let advice = "Do not stop it; `clavigerd check` on its host says what is wrong";
                text += &format!(
                    "\nnode {} cannot use its new certificate files, and would not start again. {advice}",
                    node.node
                );
            }
        }
        text + &self.ceremony().map(|c| format!("\n\n{}", ceremony_text(c))).unwrap_or_default()
    }
}

/// What a node says about the caller's share.
pub struct Held {
    pub lineage: Option<Lineage>,
    /// The epoch of the shares that open the cluster.
    pub epoch: u32,
    /// The caller's share of that epoch.
    pub share: Option<v1::HeldShare>,
}

/// The caller's share, as the node with the newest share epoch reports it.
pub async fn held(client: &Client) -> Result<Held, Failure> {
    let (mut newest, mut silent) = (None, None);
    for (_, answer) in ask_each(client).await {
        match answer {
            Ok(status) => newest = newest.into_iter().chain([status]).max_by_key(|said| said.share_epoch),
            Err(error) => silent = Some(error),
        }
    }
    match (newest, silent) {
        (Some(said), _) => {
            Ok(Held { lineage: Lineage::from_bytes(&said.lineage).ok(), epoch: said.share_epoch, share: said.held })
        }
        (None, Some(error)) => Err(error.into()),
        (None, None) => Ok(Held { lineage: None, epoch: 0, share: None }),
    }
}

/// A report if every member is open, so that no share is needed. Members whose address was not given count as other
/// nodes report them.
pub async fn nothing_to_open(client: &Client) -> Option<Report> {
    let answers = ask_each(client).await.into_iter().filter_map(|(_, answer)| answer.ok());
    let said: BTreeMap<u64, bool> = answers.map(|said| (said.node, said.state() == v1::SealState::Open)).collect();
    let all = cluster(client).await?.nodes;
    let counted = all.iter().filter(|node| node.wanted() != v1::MemberRole::Retired);
    let is_open = |node: &&v1::NodeStatus| {
        said.get(&node.node).copied().unwrap_or(node.reachable && node.state() == v1::SealState::Open)
    };
    let (open, sealed): (Vec<_>, Vec<_>) = counted.partition(is_open);
    let open: Vec<u64> = open.into_iter().map(|node| node.node).collect();
    let whole = !open.is_empty() && sealed.is_empty();
    let json = json!({ "ceremony": null, "opened": true, "opened_nodes": open });
    whole.then(|| Report::new(json, "every node is open: no share is needed"))
}

/// Why a node has not answered. Leaves out the list of addresses that were tried: the table shows them.
fn why(error: &Error) -> String {
    match error {
        Error::Unavailable { tried, .. } => tried.last().map_or_else(|| error.to_string(), |last| last.outcome.clone()),
        other => other.to_string(),
    }
}

async fn ask_each(client: &Client) -> Vec<(Endpoint, Result<v1::GetSealStatusResponse, Error>)> {
    let mut answers = Vec::new();
    let asked: Vec<_> =
        client.each().into_iter().map(|(e, node)| (e, tokio::spawn(async move { node.seal_status().await }))).collect();
    for (endpoint, task) in asked {
        let answer = task.await.unwrap_or_else(|_| Err(Error::Broken { message: "the question was dropped".into() }));
        answers.push((endpoint, answer));
    }
    answers
}

/// One node's report on the cluster. None is no error: the nodes' own answers are enough.
async fn cluster(client: &Client) -> Option<v1::GetClusterStatusResponse> {
    client.newest_cluster_status().await.ok()
}

/// Waits until the status is good, or for `limit`. Returns the last status.
pub async fn open_within(client: &Client, limit: Duration) -> Result<Report, Failure> {
    let since = Instant::now();
    loop {
        let report = Status::gather(client).await.and_then(|status| status.report());
        if report.as_ref().is_ok_and(|report| report.exit == 0) || since.elapsed() >= limit {
            return report;
        }
        tokio::time::sleep(Duration::from_millis(WATCH_MS)).await;
    }
}

/// Members that are still open or do not answer after a few seconds: each may still hold the keys.
pub async fn not_sealed(client: &Client) -> Result<Vec<u64>, Failure> {
    let since = Instant::now();
    loop {
        let status = client.newest_cluster_status().await?;
        let members = status.nodes.iter().filter(|node| node.wanted() != v1::MemberRole::Retired);
        let left = members.filter(|node| !node.reachable || node.state() == v1::SealState::Open);
        let left: Vec<u64> = left.map(|node| node.node).collect();
        if left.is_empty() || since.elapsed() > SEALS_WITHIN {
            return Ok(left);
        }
        tokio::time::sleep(Duration::from_millis(WATCH_MS)).await;
    }
}

/// Prints the status now and after each change. Fails if no node answers the first time.
pub async fn watch(client: &Client, out: &Out) -> Result<Report, Failure> {
    let mut ticks = tokio::time::interval(Duration::from_millis(WATCH_MS));
    let mut shown = String::new();
    loop {
        ticks.tick().await;
        let report = match Status::gather(client).await {
            Ok(status) => status.report()?,
            Err(failure) if shown.is_empty() => return Err(failure),
            Err(failure) => Report::new(json!({ "error": failure.message }), failure.message),
        };
        if report.text != shown {
            out.show(&report)?;
            shown = report.text;
        }
    }
}

pub fn endpoint_row((endpoint, answer): &(Endpoint, Result<v1::GetSealStatusResponse, String>)) -> Vec<String> {
    match answer {
        Ok(status) => vec![endpoint.to_string(), status.node.to_string(), state_and_wait(status)],
        Err(why) => vec![endpoint.to_string(), "-".into(), why.clone()],
    }
}

/// The state, and what keeps the node in it.
fn state_and_wait(status: &v1::GetSealStatusResponse) -> String {
    let mut state = seal_state(status.state).to_owned();
    if status.hsm == "away" {
        state += "; its HSM cannot be used, the node's log says why";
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

fn leader(cluster: &v1::GetClusterStatusResponse) -> String {
    let (term, revision) = (cluster.term, cluster.revision);
    match cluster.leader {
        0 => format!("no leader, term {term}, revision {revision}"),
        lost if cluster.nodes.iter().any(|node| node.node == lost && !node.reachable) => {
            format!("no leader: node {lost} led and cannot be reached; term {term}, revision {revision}")
        }
        leader => format!("node {leader} leads, term {term}, revision {revision}"),
    }
}

/// Names the members that keep the cluster at its present feature level. None if no member supports a higher one.
fn level_waits(cluster: &v1::GetClusterStatusResponse) -> Option<String> {
    let members = || cluster.nodes.iter().filter(|node| node.wanted() != v1::MemberRole::Retired);
    let next = members().map(|node| node.feature_level).max().filter(|next| *next > cluster.feature_level)?;
    let behind = members().filter(|node| node.feature_level < next);
    let why = |node: &v1::NodeStatus| match node.feature_level {
        0 => format!("node {} answers", node.node),
        _ => format!("node {} runs a newer release", node.node),
    };
    let behind: Vec<String> = behind.map(why).collect();
    if behind.is_empty() {
        return Some(format!("feature level {next} begins when a node is open"));
    }
    let until = behind.join(" and ");
    Some(format!("feature level {}: it becomes {next} when {until}", cluster.feature_level))
}

const NODE_HEAD: [&str; 8] = ["node", "address", "state", "role", "term", "log", "applied", "version"];

fn node_row(node: &v1::NodeStatus) -> Vec<String> {
    let numbers = [node.term, node.last_log_index, node.applied_index].map(|n| n.to_string());
    // Nodes do not tell it to callers without a role.
    let address = if node.address.is_empty() { "-".into() } else { node.address.clone() };
    let mut row = vec![node.node.to_string(), address, member_state(node).to_owned(), node.role.clone()];
    row.extend(numbers);
    row.push(version_and_commit(node));
    row
}

/// As `--version` prints them. Nodes before 0.3.0 report no commit.
pub fn version_and_commit(node: &v1::NodeStatus) -> String {
    if node.commit.is_empty() { node.version.clone() } else { format!("{} ({})", node.version, node.commit) }
}

fn seal_json(s: &v1::GetSealStatusResponse) -> Value {
    json!({
        "node": s.node, "state": seal_state(s.state), "cluster": s.cluster, "region": s.region, "lineage": hex::encode(&s.lineage),
        "generation": s.generation, "seal_epoch": s.seal_epoch, "threshold": s.threshold, "shares": s.shares,
        "share_epoch": s.share_epoch,
        "slot_kind": s.slot_kind, "ceremony": s.ceremony.as_ref().map(ceremony_json), "version": s.version, "waits_for": s.waits_for,
        "hsm": s.hsm, "stays_sealed": s.stays_sealed, "commit": s.commit, "rehearsal": s.rehearsal,
    })
}

fn cluster_json(c: &v1::GetClusterStatusResponse) -> Value {
    let node = |n: &v1::NodeStatus| {
        json!({
            "node": n.node, "address": n.address, "wanted": wanted(n.wanted()), "reachable": n.reachable,
            "state": seal_state(n.state), "role": n.role,
            "term": n.term, "last_log_index": n.last_log_index, "applied_index": n.applied_index, "revision": n.revision,
            "version": n.version, "pid": n.pid, "feature_level": n.feature_level,
            "location": n.location, "commit": n.commit, "reload_failed": n.reload_failed,
        })
    };
    json!({
        "lineage": hex::encode(&c.lineage), "node": c.node, "leader": c.leader, "term": c.term, "revision": c.revision,
        "nodes": c.nodes.iter().map(node).collect::<Vec<_>>(), "feature_level": c.feature_level,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_has_left_is_not_looked_for() {
        let shown = |reachable, wanted: v1::MemberRole| {
            let state = v1::SealState::Sealed.into();
            node_row(&v1::NodeStatus { reachable, wanted: wanted.into(), state, ..Default::default() })[2].clone()
        };
        assert_eq!(shown(false, v1::MemberRole::Retired), "retired");
        assert_eq!(shown(false, v1::MemberRole::Voter), "unreachable");
        assert_eq!(shown(true, v1::MemberRole::Voter), "sealed");
    }

    #[test]
    fn a_status_names_the_members_that_hold_back_the_next_feature_level() {
        let waits = |level, nodes: &[u32]| {
            let node = |(n, level): (usize, &u32)| v1::NodeStatus {
                node: n as u64 + 1,
                feature_level: *level,
                ..Default::default()
            };
            let nodes = nodes.iter().enumerate().map(node).collect();
            level_waits(&v1::GetClusterStatusResponse { feature_level: level, nodes, ..Default::default() })
        };
        assert_eq!([waits(1, &[1, 1, 0]), waits(2, &[2, 2, 0])], [None, None]);
        let told = "feature level 1: it becomes 2 when node 2 runs a newer release and node 3 answers";
        assert_eq!(waits(1, &[2, 1, 0]).as_deref(), Some(told));
    }

    #[test]
    fn a_voter_without_data_has_lost_its_disk() {
        let (reachable, state) = (true, v1::SealState::Uninitialized.into());
        let shown = |votes| member_state(&v1::NodeStatus { reachable, state, votes, ..Default::default() });
        assert_eq!(shown(true), "wiped: replace it");
        assert_eq!(shown(false), "uninitialized", "it has just joined, or the cluster was never founded");
    }

    /// The status of a cluster with this many voters, in which node 1 is open. Node 1 reaches the nodes in `reached`;
    /// this program reaches those in `answer`.
    fn seen(voters: u64, reached: &[u64], answer: &[u64]) -> Status {
        let open = v1::SealState::Open.into();
        let node =
            |node| v1::NodeStatus { node, votes: true, reachable: reached.contains(&node), ..Default::default() };
        let says = |node: &u64| {
            let endpoint = format!("node{node}:7001").parse().unwrap();
            (endpoint, Ok(v1::GetSealStatusResponse { node: *node, state: open, ..Default::default() }))
        };
        let nodes = (1..=voters).map(node).collect();
        let cluster = v1::GetClusterStatusResponse { node: 1, leader: voters, nodes, ..Default::default() };
        Status { nodes: answer.iter().map(says).collect(), cluster: Some(cluster) }
    }

    #[test]
    fn a_sealed_voter_that_was_not_asked_is_named_first() {
        let mut status = seen(3, &[1, 2, 3], &[1, 2]);
        assert!(!status.text().contains("is sealed"), "{}", status.text());
        status.cluster.as_mut().unwrap().nodes.iter_mut().for_each(|node| node.state = v1::SealState::Sealed.into());
        let named = "Node 3 is sealed, and was not asked itself: add its address to --addr";
        assert!(status.text().starts_with(named) && !status.text().contains("Node 2 is sealed"), "{}", status.text());
        assert_eq!(status.report().unwrap().exit, 0, "scripts ask about the nodes that they name");
    }

    #[test]
    fn a_status_without_a_majority_says_so_and_exits_with_3() {
        let report = seen(3, &[1], &[1]).report().unwrap();
        assert_eq!((report.exit, &report.json["majority"]), (EXIT_NO_MAJORITY, &json!(false)));
        let told = "NO MAJORITY: 2 of 3 nodes cannot be reached. Nothing is encrypted or decrypted.";
        assert!(report.text.starts_with(told), "{}", report.text);
        assert!(report.text.contains("no leader: node 3 led and cannot be reached"), "{}", report.text);
        assert_eq!(seen(4, &[1, 2], &[1]).report().unwrap().exit, EXIT_NO_MAJORITY, "half of them is no majority");
        for (voters, reached, answer) in [(3, &[1, 2][..], &[1][..]), (1, &[1], &[1]), (3, &[1], &[1, 2])] {
            assert_eq!(seen(voters, reached, answer).report().unwrap().exit, 0, "{voters}, {reached:?}, {answer:?}");
        }
    }
}
