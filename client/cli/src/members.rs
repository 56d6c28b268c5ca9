//! `claviger operator members`, `join`, `promote`, `remove`, `replace`: the members of the cluster. Each command can be
//! interrupted and given again: it continues where it stopped.

use crate::clock::now;
use crate::display::{counted, seal_state};
use crate::failure::Failure;
use crate::files::{self, Readers, at};
use crate::output::{Out, Report, table};
use crate::settings::Settings;
use clap::Args;
use claviger_client::{Client, v1};
use claviger_core::name::NodeId;
use claviger_core::ticket::{TICKET_BYTES_MAX, Ticket};
use claviger_core::time::UnixMs;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

mod retirement;
mod switch;

use retirement::{confirm_node, is_not_the_last_open, retired, voters_left};
use switch::{Switch, unchanged};

pub const MEMBERS_EXAMPLES: &str = "\
Shows every node. `wanted` is the role that the node should have, `is` its role in Raft's membership now.

Examples:
  claviger operator members
  claviger operator members --output json";
pub const JOIN_EXAMPLES: &str = "\
Writes a join ticket: with it one node can join the cluster, once, under this number. Copy it to the new host, which \
also needs a certificate for this number from the nodes' authority. Then start the node with the ticket:

    clavigerd run --config clavigerd.toml --join node4.ticket

The node begins as a learner: it stores the data, but does not vote. `claviger operator promote` lets it vote.

Examples:
  claviger operator join 4 --ticket node4.ticket
  claviger operator join 4 --ticket node4.ticket --hours 2";
pub const PROMOTE_EXAMPLES: &str = "\
Makes a learner a voter as soon as it has caught up. Three voters tolerate the loss of one, five the loss of two; a \
fourth voter adds no safety. If you name several nodes, all become voters in one step, once all have caught up. Use \
this to move the cluster to another region, and back.

Examples:
  claviger operator promote 4
  claviger operator promote 4 --in-place-of 3    # 3 becomes a learner in the same step
  claviger operator promote 4,5,6 --in-place-of 1,2,3";
pub const REMOVE_EXAMPLES: &str = "\
Removes a node for ever: it stops voting, then it is retired, and the other nodes replace the root key. The node's \
number, disk and identity key cannot be used again. The removed node may have kept the keys that it had: see \
docs/members.md. If the node still answers, this command asks first; in a script, add --yes.

Examples:
  claviger operator remove 3
  claviger operator remove 3 --yes    # though it answers";
pub const REPLACE_EXAMPLES: &str = "\
Replaces a node by a new one: writes a join ticket, waits until the new node has joined and caught up, makes it a \
voter in place of the old one in one step, and retires the old one. The cluster never needs more votes than before. \
If the command was interrupted, give it again: it continues. If the old node still answers, it asks first; in a \
script, add --yes.

Examples:
  claviger operator replace 3 --with 4 --ticket node4.ticket";

/// Highest number that a node can be configured with.
const NODE_MAX: u64 = u32::MAX as u64;
/// Pause between two reads of the cluster's status.
const LOOK_EACH: Duration = Duration::from_millis(500);
/// Log entries that a node may lack and still count as up to date: they may be on their way.
const NEAR_ENTRIES: u64 = 256;

/// Leave to join.
#[derive(Args)]
pub struct Join {
    /// The new node's number, which no node ever had.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODE_MAX))]
    node: u64,
    /// The file for the join ticket.
    #[arg(long = "ticket", value_name = "FILE")]
    file: PathBuf,
    /// How many hours the ticket is valid.
    #[arg(long, value_name = "N", default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=168))]
    hours: u32,
}

/// Learners that are to vote.
#[derive(Args)]
pub struct Promote {
    /// The learners' numbers, separated by commas.
    #[arg(id = "node", value_name = "N", value_delimiter = ',', required = true)]
    nodes: Vec<u64>,
    /// Voters that become learners in the same step.
    #[arg(long, value_name = "N", value_delimiter = ',')]
    in_place_of: Vec<u64>,
    /// Move the votes without asking, even if only one node votes afterwards.
    #[arg(long)]
    yes: bool,
    /// How long to wait until it votes.
    #[command(flatten)]
    patience: Patience,
}

/// A node that is to go.
#[derive(Args)]
pub struct Remove {
    /// The node to remove.
    #[arg(value_name = "N")]
    node: u64,
    /// Retire the node without asking, even if it answers.
    #[arg(long)]
    yes: bool,
    /// How long to wait until it votes no more.
    #[command(flatten)]
    patience: Patience,
}

/// A node that takes the place of another.
#[derive(Args)]
pub struct Replace {
    /// The node to replace.
    #[arg(value_name = "N")]
    node: u64,
    /// The number of the new node, which no node ever had.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODE_MAX))]
    with: u64,
    /// The file for the new node's join ticket.
    #[arg(long = "ticket", value_name = "FILE")]
    file: PathBuf,
    /// Retire the old node without asking, even if it answers.
    #[arg(long)]
    yes: bool,
    /// How long to wait for the new node.
    #[command(flatten)]
    patience: Patience,
}

/// How long a verb waits for the cluster to follow.
#[derive(Args)]
pub struct Patience {
    /// Seconds to wait for each step. The cluster finishes a step even if this command has ended.
    #[arg(long = "wait", value_name = "N", default_value_t = 600)]
    seconds: u64,
}

impl Patience {
    /// Reads the cluster's status until `done` returns true. Fails after `seconds`, and says `what` is missing.
    async fn until(
        &self,
        client: &Client,
        what: &str,
        done: impl Fn(&v1::GetClusterStatusResponse) -> bool,
    ) -> Result<v1::GetClusterStatusResponse, Failure> {
        let since = Instant::now();
        loop {
            let status = client.newest_cluster_status().await;
            if let Ok(status) = &status
                && done(status)
            {
                return Ok(status.clone());
            }
            if since.elapsed() > Duration::from_secs(self.seconds) {
                return Err(Failure::new(format!("timed out after {} s: {what}", self.seconds))
                    .next(status.ok().map_or(GO_ON.to_owned(), |status| in_the_way(&status))));
            }
            tokio::time::sleep(LOOK_EACH).await;
        }
    }
}

const GO_ON: &str = "`claviger operator members` shows the progress; give the same command again to continue";

/// What to do if a change of voters does not finish: it may wait for a node that is lost.
fn in_the_way(status: &v1::GetClusterStatusResponse) -> String {
    let awaited = |one: &&v1::NodeStatus| one.wanted() == v1::MemberRole::Voter && !one.votes && !one.reachable;
    match status.nodes.iter().find(awaited) {
        Some(one) => format!(
            "node {0} must become a voter first, and cannot be reached: if it is lost, run `claviger operator remove \
             {0}`, then give the same command again",
            one.node
        ),
        None => GO_ON.to_owned(),
    }
}

pub async fn show(settings: &Settings) -> Result<Report, Failure> {
    let status = settings.client()?.newest_cluster_status().await?;
    let rows: Vec<Vec<String>> = status.nodes.iter().map(|node| row(node, status.leader)).collect();
    let json = json!({
        "roster_epoch": status.roster_epoch, "moving": status.moving, "leader": status.leader,
        "nodes": status.nodes.iter().map(member_json).collect::<Vec<_>>(),
    });
    let moving = if status.moving { "\nthe votes are moving from one set of nodes to another" } else { "" };
    let head = ["node", "wanted", "is", "state", "log", "applied", "address", "identity"];
    let members = with_locations(&head, rows, &status.nodes);
    Ok(Report::new(json, format!("roster epoch {}{moving}\n{members}", status.roster_epoch)))
}

pub async fn join(ask: &Join, settings: &Settings) -> Result<Report, Failure> {
    files::refuse_existing(&[&ask.file], false).map_err(|why| why.next("choose another place, or remove it"))?;
    let expires_ms = ticket(&settings.client()?, ask.node, ask.hours, &ask.file).await?;
    let file = ask.file.display();
    let json = json!({ "node": ask.node, "ticket": ask.file, "expires_ms": expires_ms });
    Ok(Report::new(
        json,
        format!(
            "{file}: join ticket for node {}, valid for {}\non the new host: clavigerd run --config FILE --join \
             {file}",
            ask.node,
            counted(ask.hours, "hour")
        ),
    ))
}

async fn ticket(client: &Client, node: u64, hours: u32, file: &Path) -> Result<u64, Failure> {
    let answer = client.create_join_ticket(node, hours * 3_600).await?;
    files::replace(file, format!("{}\n", answer.ticket).as_bytes(), Readers::Owner)?;
    Ok(answer.expires_ms)
}

/// False if there is no such file, or if its join ticket has expired. Fails if it holds anything but a ticket for this node.
fn is_good(file: &Path, node: u64, now: UnixMs) -> Result<bool, Failure> {
    if !file.exists() {
        return Ok(false);
    }
    let text = files::private_text(file, TICKET_BYTES_MAX)?;
    let ticket = Ticket::from_text(&text).map_err(|_| at(file, "exists but is not a join ticket").next(ELSEWHERE))?;
    if ticket.node != NodeId(node) {
        return Err(at(file, format!("is a join ticket for node {}", ticket.node)).next(ELSEWHERE));
    }
    Ok(now < ticket.expires)
}

const ELSEWHERE: &str = "name another file with --ticket, or remove this one";

/// Makes learners voters, and waits until they are.
pub async fn promote(ask: &Promote, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let client = settings.patient_client()?;
    let (node, in_place_of) = match (&ask.nodes[..], &ask.in_place_of[..]) {
        ([node], []) => (*node, None),
        ([node], [other]) => (*node, Some(*other)),
        (come, go) => return Switch { come, go }.run(&client, ask.yes, &ask.patience, out).await,
    };
    let before = client.newest_cluster_status().await?;
    let changed = !votes(&before, node) || before.moving;
    let status = vote(&client, node, in_place_of, &ask.patience, out).await?;
    let text = format!("node {node} votes{}", if changed { String::new() } else { unchanged(&ask.in_place_of) });
    Ok(Report::new(json!({ "node": node, "roster_epoch": status.roster_epoch, "changed": changed }), text))
}

async fn vote(
    client: &Client,
    node: u64,
    in_place_of: Option<u64>,
    patience: &Patience,
    out: &Out,
) -> Result<v1::GetClusterStatusResponse, Failure> {
    let status = client.newest_cluster_status().await?;
    if find(&status, node)?.wanted() == v1::MemberRole::Voter {
        in_place_of.map_or(Ok(()), |other| is_no_voter(&status, node, other))?;
    } else {
        client.set_member_role(node, v1::MemberRole::Voter, in_place_of.unwrap_or(0)).await?;
        out.progress(&format!("node {node} becomes a voter when it has caught up; waiting"))?;
    }
    patience.until(client, &format!("node {node} is not a voter yet"), |s| votes(s, node) && !s.moving).await
}

/// Refuses to replace one voter with another: the cluster would lose a voter and gain none. If `other` is no voter any
/// more, this command was given before, and continues.
fn is_no_voter(status: &v1::GetClusterStatusResponse, node: u64, other: u64) -> Result<(), Failure> {
    if find(status, other)?.wanted() != v1::MemberRole::Voter {
        return Ok(());
    }
    Err(Failure::new(format!("node {node} is a voter already, and cannot take another voter's place")).next(format!(
        "name a node that does not vote; to remove the other one without a replacement: `claviger operator remove \
         {other}`"
    )))
}

/// Retires a node for ever.
pub async fn remove(ask: &Remove, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let client = settings.patient_client()?;
    let status = client.newest_cluster_status().await?;
    if find(&status, ask.node)?.wanted() != v1::MemberRole::Retired {
        is_not_the_last_open(&status, ask.node)?;
        if !ask.yes {
            confirm_node(&status, ask.node, false)?;
        }
    }
    retire(&client, ask.node, &ask.patience, out).await
}

async fn retire(client: &Client, node: u64, patience: &Patience, out: &Out) -> Result<Report, Failure> {
    let status = client.newest_cluster_status().await?;
    match find(&status, node)?.wanted() {
        v1::MemberRole::Retired => {
            return Ok(Report::new(
                json!({ "node": node, "unconfirmed": [] }),
                format!("node {node} is retired already"),
            ));
        }
        v1::MemberRole::Voter => {
            is_not_the_last_open(&status, node)?;
            if let Some(place) = awaited(&status, node) {
                take_back(client, node, place, patience, out).await?;
            } else {
                client.set_member_role(node, v1::MemberRole::Learner, 0).await?;
                out.progress(&format!("node {node} stops voting"))?;
            }
        }
        v1::MemberRole::Learner | v1::MemberRole::Unspecified => is_not_the_last_open(&status, node)?,
    }
    let what = format!("node {node} is still a voter");
    let status = patience.until(client, &what, |s| !votes(s, node) && !s.moving).await?;
    let answer = client.retire_member(node).await.map_err(|error| {
        let failure = Failure::from(error);
        Failure {
            message: format!("node {node} does not vote any more, but is not retired yet: {}", failure.message),
            ..failure
        }
    })?;
    let json = json!({ "node": node, "roster_epoch": answer.roster_epoch, "unconfirmed": answer.unconfirmed });
    let left = voters_left(&status, node).map(|left| format!("\n{left}")).unwrap_or_default();
    Ok(Report::new(json, retired(node, &answer.unconfirmed) + &left))
}

/// None unless the node waits to become a voter, which may never happen. Else the voter that it replaces, if there is one.
fn awaited(status: &v1::GetClusterStatusResponse, node: u64) -> Option<Option<u64>> {
    let all = || status.nodes.iter();
    all().find(|one| one.node == node && one.wanted() == v1::MemberRole::Voter && !one.votes)?;
    Some(all().find(|one| one.votes && one.wanted() == v1::MemberRole::Learner).map(|one| one.node))
}

/// Cancels the promotion of a node that is not a voter yet. Until a change of voters is finished, the cluster accepts
/// no other one.
async fn take_back(
    client: &Client,
    node: u64,
    place: Option<u64>,
    patience: &Patience,
    out: &Out,
) -> Result<(), Failure> {
    match place {
        Some(other) => client.set_member_role(other, v1::MemberRole::Voter, node).await?,
        None => client.set_member_role(node, v1::MemberRole::Learner, 0).await?,
    };
    out.progress(&format!("node {node} was not a voter yet; its promotion is cancelled"))?;
    patience
        .until(client, "a cancelled promotion is not finished yet", |s| !votes(s, node) && !s.moving)
        .await
        .map(drop)
}

pub async fn replace(ask: &Replace, settings: &Settings, out: &Out) -> Result<Report, Failure> {
    let client = settings.patient_client()?;
    let status = client.newest_cluster_status().await?;
    can_replace(&status, ask.node, ask.with)?;
    if !ask.yes {
        confirm_node(&status, ask.node, true)?;
    }
    if !status.nodes.iter().any(|node| node.node == ask.with) {
        if !is_good(&ask.file, ask.with, now())? {
            ticket(&client, ask.with, 168, &ask.file).await?;
        }
        let file = ask.file.display();
        out.progress(&format!("{file}: join ticket; on the new host: clavigerd run --config FILE --join {file}"))?;
    }
    let what = format!("node {} has not joined or not caught up yet", ask.with);
    ask.patience.until(&client, &what, |status| caught_up(status, ask.with)).await?;
    out.progress(&format!("node {} has joined and caught up", ask.with))?;
    let status = client.newest_cluster_status().await?;
    let is_to_vote = |node| find(&status, node).map(|one| one.wanted() == v1::MemberRole::Voter);
    let mut place = Some(ask.node).filter(|_| is_to_vote(ask.node).unwrap_or(false));
    if let Some(whose) = awaited(&status, ask.node) {
        take_back(&client, ask.node, whose, &ask.patience, out).await?;
        place = whose;
    }
    if is_to_vote(ask.node)? || is_to_vote(ask.with)? {
        vote(&client, ask.with, place, &ask.patience, out).await?;
        out.progress(&format!("node {} votes in place of node {}", ask.with, place.unwrap_or(ask.node)))?;
    }
    let Report { json, text, exit } = retire(&client, ask.node, &ask.patience, out).await?;
    let then = match votes(&client.newest_cluster_status().await?, ask.with) {
        true => String::new(),
        false => format!(
            "\nnode {0} stores the data, but does not vote: `claviger operator promote {0}` makes it a voter",
            ask.with
        ),
    };
    Ok(Report { json, text: text + &then, exit })
}

/// Refuses a new node that cannot take the old one's place: the old one is retired for ever.
fn can_replace(status: &v1::GetClusterStatusResponse, old: u64, new: u64) -> Result<(), Failure> {
    find(status, old)?;
    if old == new {
        return Err(Failure::new(format!("node {old} cannot replace itself"))
            .next("after --with, name a number that no node ever had"));
    }
    match find(status, new).map(v1::NodeStatus::wanted) {
        Ok(v1::MemberRole::Retired) => {
            Err(Failure::new(format!("node {new} is retired, and its number cannot be used again"))
                .next("after --with, name a number that no node ever had"))
        }
        Ok(v1::MemberRole::Voter) => is_no_voter(status, new, old),
        Ok(v1::MemberRole::Learner | v1::MemberRole::Unspecified) | Err(_) => Ok(()),
    }
}

fn find(status: &v1::GetClusterStatusResponse, node: u64) -> Result<&v1::NodeStatus, Failure> {
    let found = status.nodes.iter().find(|one| one.node == node);
    found.ok_or_else(|| {
        Failure::new(format!("node {node} is not a member of the cluster"))
            .next("`claviger operator members` lists the members")
    })
}

fn votes(status: &v1::GetClusterStatusResponse, node: u64) -> bool {
    status.nodes.iter().any(|one| one.node == node && one.votes)
}

fn caught_up(status: &v1::GetClusterStatusResponse, node: u64) -> bool {
    let furthest = status.nodes.iter().map(|one| one.applied_index).max().unwrap_or(0);
    let near = |one: &v1::NodeStatus| one.reachable && one.seated && one.applied_index + NEAR_ENTRIES >= furthest;
    status.nodes.iter().any(|one| one.node == node && near(one))
}

/// The state of a node's seal. A voter without data has lost its disk; a learner may still wait for its first data.
pub fn member_state(node: &v1::NodeStatus) -> &'static str {
    match (node.wanted(), node.reachable) {
        (v1::MemberRole::Retired, _) => "retired",
        (_, false) if node.refuses => "answers, but refuses the node that was asked",
        (_, false) => "unreachable",
        (_, true) if node.votes && node.state() == v1::SealState::Uninitialized => "wiped: replace it",
        (_, true) if node.state() == v1::SealState::Open && node.serving == Some(false) => "open, cannot answer",
        (_, true) => seal_state(node.state),
    }
}

/// The node's role in the member list.
pub fn wanted(role: v1::MemberRole) -> &'static str {
    match role {
        v1::MemberRole::Unspecified => "founder",
        v1::MemberRole::Voter => "voter",
        v1::MemberRole::Learner => "learner",
        v1::MemberRole::Retired => "retired",
    }
}

/// A table of nodes, with a column for their locations if any node has one.
pub fn with_locations(head: &[&str], mut rows: Vec<Vec<String>>, nodes: &[v1::NodeStatus]) -> String {
    if nodes.iter().all(|node| node.location.is_empty()) {
        return table(head, &rows);
    }
    rows.iter_mut().zip(nodes).for_each(|(row, node)| row.push(node.location.clone()));
    table(&[head, &["location"]].concat(), &rows)
}

/// The node's present role in Raft.
fn is(node: &v1::NodeStatus, leader: u64) -> &'static str {
    match (node.seated, node.votes) {
        (_, true) if node.node == leader => "leader",
        (_, true) => "voter",
        (true, false) => "learner",
        (false, false) => "-",
    }
}

fn row(node: &v1::NodeStatus, leader: u64) -> Vec<String> {
    let identity = hex::encode(&node.key_hash);
    vec![
        node.node.to_string(),
        wanted(node.wanted()).into(),
        is(node, leader).into(),
        if node.wanted() == v1::MemberRole::Retired { "-" } else { member_state(node) }.into(),
        node.last_log_index.to_string(),
        node.applied_index.to_string(),
        node.address.clone(),
        identity.get(..16).unwrap_or_default().into(),
    ]
}

fn member_json(node: &v1::NodeStatus) -> Value {
    json!({
        "node": node.node, "wanted": wanted(node.wanted()), "seated": node.seated, "votes": node.votes,
        "reachable": node.reachable, "state": seal_state(node.state), "last_log_index": node.last_log_index,
        "applied_index": node.applied_index, "matched_index": node.matched_index, "address": node.address,
        "key_hash": hex::encode(&node.key_hash), "disk": hex::encode(&node.disk), "links": node.links,
        "location": node.location,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::Lineage;
    use claviger_core::secret::Secret32;

    fn node(node: u64, votes: bool, applied_index: u64) -> v1::NodeStatus {
        v1::NodeStatus { node, votes, seated: true, reachable: true, applied_index, ..Default::default() }
    }

    #[test]
    fn a_node_has_caught_up_when_it_is_seated_reachable_and_near() {
        let status = |fourth: v1::NodeStatus| v1::GetClusterStatusResponse {
            nodes: vec![node(1, true, 10_000), fourth],
            ..Default::default()
        };
        assert!(caught_up(&status(node(4, false, 9_744)), 4) && !caught_up(&status(node(4, false, 9_743)), 4));
        assert!(!caught_up(&status(v1::NodeStatus { seated: false, ..node(4, false, 10_000) }), 4));
        assert!(!caught_up(&status(v1::NodeStatus { reachable: false, ..node(4, false, 10_000) }), 4));
        assert!(!caught_up(&status(node(5, false, 10_000)), 4), "it has not joined");
        assert!(find(&status(node(4, false, 1)), 9).is_err_and(|why| why.message.contains("not a member")));
    }

    #[test]
    fn refuses_to_put_nobody_in_the_place_of_a_node() {
        let with = |one: v1::NodeStatus, role: v1::MemberRole| v1::NodeStatus { wanted: role as i32, ..one };
        let status = |second: v1::MemberRole| v1::GetClusterStatusResponse {
            nodes: vec![with(node(1, true, 9), v1::MemberRole::Voter), with(node(2, true, 9), second)],
            ..Default::default()
        };
        let (voter, learner) = (status(v1::MemberRole::Voter), status(v1::MemberRole::Learner));
        assert!(can_replace(&voter, 1, 1).is_err_and(|why| why.message.contains("replace itself")));
        assert!(can_replace(&voter, 1, 2).is_err_and(|why| why.message.contains("is a voter already")));
        assert!(can_replace(&status(v1::MemberRole::Retired), 1, 2).is_err_and(|why| why.message.contains("retired")));
        assert!(can_replace(&voter, 9, 2).is_err_and(|why| why.message.contains("not a member")));
        assert!(can_replace(&learner, 1, 2).is_ok() && can_replace(&voter, 1, 3).is_ok());
        assert!(can_replace(&learner, 2, 1).is_ok(), "it was broken off after the votes had moved");
        assert!(is_no_voter(&voter, 2, 1).is_err() && is_no_voter(&learner, 1, 2).is_ok());
    }

    #[test]
    fn a_node_that_was_to_vote_and_never_did_gives_the_place_back() {
        let one =
            |number, votes, role: v1::MemberRole| v1::NodeStatus { wanted: role as i32, ..node(number, votes, 9) };
        let (voter, learner) = (v1::MemberRole::Voter, v1::MemberRole::Learner);
        let status = |third, fourth| v1::GetClusterStatusResponse {
            nodes: vec![one(1, true, voter), one(3, true, third), fourth],
            ..Default::default()
        };
        assert_eq!(awaited(&status(voter, one(4, false, voter)), 4), Some(None));
        assert_eq!(
            awaited(&status(learner, one(4, false, voter)), 4),
            Some(Some(3)),
            "node 4 should have replaced node 3"
        );
        assert_eq!(awaited(&status(voter, one(4, true, voter)), 4), None);
        assert_eq!(awaited(&status(voter, one(4, false, learner)), 4), None);
        let lost = v1::NodeStatus { reachable: false, ..one(4, false, voter) };
        assert!(in_the_way(&status(learner, lost)).contains("`claviger operator remove 4`"));
        assert_eq!(in_the_way(&status(learner, one(4, false, voter))), GO_ON, "it catches up");
    }

    #[test]
    fn a_ticket_is_written_anew_when_its_time_is_over() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("node-4.ticket");
        let ticket = Ticket {
            cluster: "demo".parse().unwrap(),
            region: "main".parse().unwrap(),
            lineage: Lineage([1; 32]),
            node: NodeId(4),
            expires: UnixMs(10),
            seeds: Vec::new(),
            secret: Secret32::copy_from(&[2; 32]).unwrap(),
        };
        assert_eq!(is_good(&file, 4, UnixMs(0)), Ok(false), "there is none");
        files::replace(&file, ticket.to_text().as_bytes(), Readers::Owner).unwrap();
        assert_eq!([9, 10].map(|now| is_good(&file, 4, UnixMs(now))), [Ok(true), Ok(false)]);
        assert!(is_good(&file, 5, UnixMs(9)).is_err_and(|why| why.message.contains("is a join ticket for node 4")));
        files::replace(&file, b"letters", Readers::Owner).unwrap();
        assert!(is_good(&file, 4, UnixMs(9)).is_err_and(|why| why.message.contains("is not a join ticket")));
    }

    #[test]
    fn a_member_is_shown_as_leader_voter_or_learner() {
        assert_eq!(is(&node(1, true, 0), 1), "leader");
        assert_eq!((is(&node(1, true, 0), 2), is(&node(1, false, 0), 2)), ("voter", "learner"));
    }
}
