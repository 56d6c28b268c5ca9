//! `claviger operator members`, `join`, `promote`, `remove`, `replace`: manage the members of the cluster. If a command is
//! interrupted, running it again continues where it stopped.

use crate::clock::now;
use crate::display::pluralize;
use crate::failure::Failure;
use crate::feature_level::require_feature_level;
use crate::files::{self, ReadableBy, file_error};
use crate::output::{CommandReport, Printer};
use crate::revocation;
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{Client, v1};
use claviger_core::cluster::ticket::{JoinTicket, TICKET_BYTES_MAX};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::NodeId;
use claviger_core::time::UnixMs;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

mod retirement;
pub mod table;
mod voter_change;

use retirement::{check_not_last_open_node, confirm_if_node_answers, remaining_voters_warning, retirement_text};
pub use voter_change::{DEMOTE_EXAMPLES, DemoteArgs, demote};
use voter_change::{VoterChange, describe_fragile_locations, unchanged_note};

pub const MEMBERS_EXAMPLES: &str = "\
Shows every node. The `wanted` column shows the role that the node should have. The `is` column shows its current role \
in Raft.

Examples:
  claviger operator members
  claviger operator members --output json";
pub const JOIN_EXAMPLES: &str = "\
Writes a single-use join ticket, which lets one node join the cluster with this number. Copy the ticket to the new \
host. The host also needs a peer certificate for this number. Then start the node with the ticket:

    clavigerd run --config clavigerd.toml --join node4.ticket

The node joins as a learner, which stores the data but does not vote. To make it a voter, run \
`claviger operator promote`.

Examples:
  claviger operator join 4 --ticket node4.ticket
  claviger operator join 4 --ticket node4.ticket --hours 2
  claviger operator join 7 --ticket node7.ticket --witness";
pub const PROMOTE_EXAMPLES: &str = "\
Makes a learner a voter as soon as it has caught up. Three voters tolerate one failure, and five voters tolerate two. \
A fourth voter adds no fault tolerance.

If you list several learners, the command waits until all have caught up, and then promotes them in one step. Use this \
to move the cluster to another region and back.

Examples:
  claviger operator promote 4
  claviger operator promote 4 --in-place-of 3    # 3 becomes a learner in the same step
  claviger operator promote 4,5,6 --in-place-of 1,2,3
  claviger operator promote 1,2,3 --only    # all other nodes become learners";
pub const REMOVE_EXAMPLES: &str = "\
Removes a node permanently. The node stops voting and is retired. Then the other nodes replace the root key. You \
cannot reuse the node's number, disk or identity key. The removed node may still have copies of the keys (see \
docs/members.md).

If the node still responds, the command asks for confirmation. In a script, add --yes.

Examples:
  claviger operator remove 3
  claviger operator remove 3 --yes    # even if it still responds";
pub const REPLACE_EXAMPLES: &str = "\
Writes a join ticket, and waits until the new node has joined and caught up. The command then moves the old node's \
vote to the new node in one step, and retires the old node. The quorum never grows during the replacement.

If the command is interrupted, run it again to continue. If the old node still responds, the command asks for \
confirmation. In a script, add --yes.

Examples:
  claviger operator replace 3 --with 4 --ticket node4.ticket";

/// Highest number that a node can be configured with.
const NODE_MAX: u64 = u32::MAX as u64;
/// Pause between two reads of the cluster's status.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A node still counts as up to date if it lacks up to this many log entries, because they may be in flight.
const LAG_ENTRIES_MAX: u64 = 256;
/// How long the join ticket of `replace` is valid: one week.
const REPLACEMENT_TICKET_HOURS: u32 = 168;

/// A join ticket to write.
#[derive(Args)]
pub struct JoinArgs {
    /// The new node's number. It must never have been used in this cluster.
    #[arg(value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODE_MAX))]
    node: u64,
    /// The file for the join ticket.
    #[arg(long = "ticket", value_name = "FILE")]
    file: PathBuf,
    /// How many hours the ticket is valid.
    #[arg(long, value_name = "N", default_value_t = 24, value_parser = clap::value_parser!(u32).range(1..=168))]
    hours: u32,
    /// The node joins as a witness: it can vote, but never gets the root key. You cannot change this later.
    #[arg(long)]
    witness: bool,
}

/// Learners to promote.
#[derive(Args)]
pub struct PromoteArgs {
    /// The learners' numbers, separated by commas.
    #[arg(id = "node", value_name = "N", value_delimiter = ',', required = true)]
    nodes: Vec<u64>,
    /// Voters that become learners in the same step.
    #[arg(long, value_name = "N", value_delimiter = ',')]
    in_place_of: Vec<u64>,
    /// Make these nodes the only voters, whichever nodes vote now.
    #[arg(long, conflicts_with = "in_place_of")]
    only: bool,
    /// Do not ask for confirmation, even if only one voter remains.
    #[arg(long)]
    yes: bool,
    /// How long to wait until it votes.
    #[command(flatten)]
    patience: WaitArgs,
}

/// A node to remove.
#[derive(Args)]
pub struct RemoveNodeArgs {
    /// The node to remove.
    #[arg(value_name = "N")]
    node: u64,
    /// Retire the node without asking, even if it still responds.
    #[arg(long)]
    yes: bool,
    /// How long to wait until it votes no more.
    #[command(flatten)]
    patience: WaitArgs,
}

/// A node that takes the place of another.
#[derive(Args)]
pub struct ReplaceNodeArgs {
    /// The node to replace.
    #[arg(value_name = "N")]
    node: u64,
    /// The new node's number. It must never have been used in this cluster.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=NODE_MAX))]
    with: u64,
    /// The file for the new node's join ticket.
    #[arg(long = "ticket", value_name = "FILE")]
    file: PathBuf,
    /// Retire the old node without asking, even if it still responds.
    #[arg(long)]
    yes: bool,
    /// How long to wait for the new node.
    #[command(flatten)]
    patience: WaitArgs,
}

/// How long a verb waits for the cluster to follow.
#[derive(Args)]
pub struct WaitArgs {
    /// How many seconds to wait for each step. The cluster finishes a started step even after this command exits.
    #[arg(long = "wait", value_name = "N", default_value_t = 600)]
    seconds: u64,
}

impl WaitArgs {
    /// Polls the cluster's status until `done` returns true. After `seconds`, fails with an error that names `what`.
    async fn poll_until(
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
                let next = status.map_or(CONTINUE_HINT.to_owned(), |status| stalled_change_hint(&status));
                return Err(Failure::new(format!("timed out after {} s: {what}", self.seconds)).with_next_step(next));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

const CONTINUE_HINT: &str = "`claviger operator members` shows the progress; run the same command again to continue";

/// Returns advice for a change of voters that does not finish. The change may be waiting for a lost node.
fn stalled_change_hint(status: &v1::GetClusterStatusResponse) -> String {
    let awaited = |one: &&v1::NodeStatus| one.wanted() == v1::MemberRole::Voter && !one.votes && !one.reachable;
    match status.nodes.iter().find(awaited) {
        Some(one) => format!(
            "node {0} must become a voter first, and cannot be reached: if it is lost, run `claviger operator remove \
             {0}`, then run the same command again",
            one.node
        ),
        None => CONTINUE_HINT.to_owned(),
    }
}

pub async fn create_join_ticket_file(args: &JoinArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    files::refuse_existing(&[&args.file], false)
        .map_err(|error| error.with_next_step("choose another path for the ticket, or remove that file"))?;

    let request = TicketRequest { node: args.node, hours: args.hours, is_for_witness: args.witness };
    let expires_ms = write_join_ticket(&settings.new_client()?, request, &args.file).await?;

    let file = args.file.display();
    let json = json!({ "node": args.node, "ticket": args.file, "expires_ms": expires_ms });
    Ok(CommandReport::new(
        json,
        format!(
            "{file}: join ticket for node {}, valid for {}\non the new host: clavigerd run --config FILE --join \
             {file}",
            args.node,
            pluralize(args.hours, "hour")
        ),
    ))
}

struct TicketRequest {
    node: u64,
    hours: u32,
    is_for_witness: bool,
}

async fn write_join_ticket(client: &Client, request: TicketRequest, file: &Path) -> Result<u64, Failure> {
    let seconds = request.hours * 3_600;
    let answer = if request.is_for_witness {
        require_feature_level(client, FeatureLevel::WITNESSES, "a witness").await?;
        client.create_witness_ticket(request.node, seconds).await?
    } else {
        client.create_join_ticket(request.node, seconds).await?
    };

    files::write_atomically(file, format!("{}\n", answer.ticket).as_bytes(), ReadableBy::Owner)?;
    Ok(answer.expires_ms)
}

/// Returns false if the file does not exist, or if its join ticket has expired. Fails if the file is not a ticket for this node.
fn has_valid_ticket(file: &Path, node: u64, now: UnixMs) -> Result<bool, Failure> {
    if !file.exists() {
        return Ok(false);
    }

    let text = files::read_text_of_owner_only_file(file, TICKET_BYTES_MAX)?;
    let ticket = JoinTicket::from_text(&text)
        .map_err(|_| file_error(file, "exists but is not a join ticket").with_next_step(OTHER_FILE_HINT))?;
    if ticket.node != NodeId(node) {
        return Err(
            file_error(file, format!("is a join ticket for node {}", ticket.node)).with_next_step(OTHER_FILE_HINT)
        );
    }
    Ok(now < ticket.expires)
}

const OTHER_FILE_HINT: &str = "name another file with --ticket, or remove this file";

/// Promotes learners to voters, and waits until the promotion is complete.
pub async fn promote(args: &PromoteArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    if args.only {
        return voter_change::set_voters(&client, &args.nodes, args.yes, &args.patience, out).await;
    }

    let (node, in_place_of) = match (&args.nodes[..], &args.in_place_of[..]) {
        ([node], []) => (*node, None),
        ([node], [other]) => (*node, Some(*other)),
        (promoted, demoted) => {
            return VoterChange { promoted, demoted }.apply_and_wait(&client, args.yes, &args.patience, out).await;
        }
    };

    let before = client.newest_cluster_status().await?;
    let changed = !is_voter(&before, node) || before.moving;
    let status = promote_and_wait(&client, node, in_place_of, &args.patience, out).await?;

    let note = if changed { String::new() } else { unchanged_note(&args.in_place_of) };
    let text = format!("node {node} votes{note}{}", describe_fragile_locations(&status));
    Ok(CommandReport::new(json!({ "node": node, "roster_epoch": status.roster_epoch, "changed": changed }), text))
}

async fn promote_and_wait(
    client: &Client,
    node: u64,
    in_place_of: Option<u64>,
    wait: &WaitArgs,
    out: &Printer,
) -> Result<v1::GetClusterStatusResponse, Failure> {
    let status = client.newest_cluster_status().await?;
    if find_member(&status, node)?.wanted() != v1::MemberRole::Voter {
        client.set_member_role(node, v1::MemberRole::Voter, in_place_of.unwrap_or(0)).await?;
        out.print_progress(&format!("node {node} becomes a voter when it has caught up; waiting"))?;
    } else if let Some(other) = in_place_of {
        refuse_replacing_voter_with_voter(&status, node, other)?;
    }

    wait.poll_until(client, &format!("node {node} is not a voter yet"), |s| is_voter(s, node) && !s.moving).await
}

/// Handles the case that `node` is already a voter. Fails if `other` is a voter too, because the cluster would lose a voter and gain
/// none. If `other` is not a voter, an earlier run of this command has demoted it, so this run may continue.
fn refuse_replacing_voter_with_voter(
    status: &v1::GetClusterStatusResponse,
    node: u64,
    other: u64,
) -> Result<(), Failure> {
    if find_member(status, other)?.wanted() != v1::MemberRole::Voter {
        return Ok(());
    }

    Err(Failure::new(format!("node {node} is a voter already, and cannot take another voter's place")).with_next_step(
        format!(
            "name a node that does not vote; to remove the old voter without a replacement, run `claviger operator remove \
         {other}`"
        ),
    ))
}

/// Retires a node permanently.
pub async fn confirm_and_retire_node(
    args: &RemoveNodeArgs,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let status = client.newest_cluster_status().await?;
    if find_member(&status, args.node)?.wanted() != v1::MemberRole::Retired {
        check_not_last_open_node(&status, args.node)?;
        if !args.yes {
            confirm_if_node_answers(&status, args.node, false)?;
        }
    }

    demote_and_retire_node(&client, args.node, &args.patience, out).await
}

async fn demote_and_retire_node(
    client: &Client,
    node: u64,
    wait: &WaitArgs,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let status = client.newest_cluster_status().await?;
    match find_member(&status, node)?.wanted() {
        v1::MemberRole::Retired => {
            let report = CommandReport::new(
                json!({ "node": node, "unconfirmed": [] }),
                format!("node {node} is retired already"),
            );
            return Ok(revocation::await_all_nodes(client, report).await);
        }
        v1::MemberRole::Voter => {
            check_not_last_open_node(&status, node)?;
            if let Some(promotion) = find_pending_promotion(&status, node) {
                cancel_promotion(client, node, promotion.replaced_voter, wait, out).await?;
            } else {
                client.set_member_role(node, v1::MemberRole::Learner, 0).await?;
                out.print_progress(&format!("node {node} stops voting"))?;
            }
        }
        v1::MemberRole::Learner | v1::MemberRole::Unspecified => check_not_last_open_node(&status, node)?,
    }

    let what = format!("node {node} is still a voter");
    let status = wait.poll_until(client, &what, |s| !is_voter(s, node) && !s.moving).await?;

    let answer = client.retire_member(node).await.map_err(|error| {
        let failure = Failure::from(error);
        Failure {
            message: format!("node {node} does not vote any more, but is not retired yet: {}", failure.message),
            ..failure
        }
    })?;

    let json = json!({ "node": node, "roster_epoch": answer.roster_epoch, "unconfirmed": answer.unconfirmed });
    let left = remaining_voters_warning(&status, node).map(|left| format!("\n{left}")).unwrap_or_default();
    let report = CommandReport::new(json, retirement_text(node, &answer.unconfirmed) + &left);

    revocation::await_end_of_local_answers().await;
    Ok(revocation::await_new_root_key(client, report).await)
}

/// A promotion to voter that has not finished, and may never finish.
struct PendingPromotion {
    replaced_voter: Option<u64>,
}

fn find_pending_promotion(status: &v1::GetClusterStatusResponse, node: u64) -> Option<PendingPromotion> {
    status.nodes.iter().find(|one| one.node == node && one.wanted() == v1::MemberRole::Voter && !one.votes)?;

    let replaced = status.nodes.iter().find(|one| one.votes && one.wanted() == v1::MemberRole::Learner);
    Some(PendingPromotion { replaced_voter: replaced.map(|one| one.node) })
}

/// Cancels the promotion of a node that is not a voter yet. A pending promotion blocks other changes of the voters, because the cluster
/// accepts only one such change at a time.
async fn cancel_promotion(
    client: &Client,
    node: u64,
    replaced_voter: Option<u64>,
    wait: &WaitArgs,
    out: &Printer,
) -> Result<(), Failure> {
    match replaced_voter {
        Some(other) => client.set_member_role(other, v1::MemberRole::Voter, node).await?,
        None => client.set_member_role(node, v1::MemberRole::Learner, 0).await?,
    };
    out.print_progress(&format!("node {node} was not a voter yet; its promotion is cancelled"))?;
    wait.poll_until(client, "a cancelled promotion is not finished yet", |s| !is_voter(s, node) && !s.moving)
        .await
        .map(drop)
}

pub async fn replace_node(
    args: &ReplaceNodeArgs,
    settings: &CliSettings,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let client = settings.client_for_slow_calls()?;
    let status = client.newest_cluster_status().await?;
    check_can_replace(&status, args.node, args.with)?;
    if !args.yes {
        confirm_if_node_answers(&status, args.node, true)?;
    }

    if !status.nodes.iter().any(|node| node.node == args.with) {
        if !has_valid_ticket(&args.file, args.with, now())? {
            let is_for_witness = find_member(&status, args.node)?.witness;
            let request = TicketRequest { node: args.with, hours: REPLACEMENT_TICKET_HOURS, is_for_witness };
            write_join_ticket(&client, request, &args.file).await?;
        }
        let file = args.file.display();
        out.print_progress(&format!(
            "{file}: join ticket; on the new host: clavigerd run --config FILE --join {file}"
        ))?;
    }

    let what = format!("node {} has not joined or not caught up yet", args.with);
    args.patience.poll_until(&client, &what, |status| has_caught_up(status, args.with)).await?;
    out.print_progress(&format!("node {} has joined and caught up", args.with))?;

    let status = client.newest_cluster_status().await?;
    let is_to_vote = |node| find_member(&status, node).map(|one| one.wanted() == v1::MemberRole::Voter);
    let mut place = is_to_vote(args.node).unwrap_or(false).then_some(args.node);
    if let Some(PendingPromotion { replaced_voter }) = find_pending_promotion(&status, args.node) {
        cancel_promotion(&client, args.node, replaced_voter, &args.patience, out).await?;
        place = replaced_voter;
    }
    if is_to_vote(args.node)? || is_to_vote(args.with)? {
        promote_and_wait(&client, args.with, place, &args.patience, out).await?;
        out.print_progress(&format!("node {} votes in place of node {}", args.with, place.unwrap_or(args.node)))?;
    }

    let mut report = demote_and_retire_node(&client, args.node, &args.patience, out).await?;
    if !is_voter(&client.newest_cluster_status().await?, args.with) {
        report.text += &format!(
            "\nnode {0} stores the data, but does not vote: `claviger operator promote {0}` makes it a voter",
            args.with
        );
    }
    Ok(report)
}

/// Fails if node `new` cannot replace node `old`. This is checked in advance, because retiring the old node cannot be undone.
fn check_can_replace(status: &v1::GetClusterStatusResponse, old: u64, new: u64) -> Result<(), Failure> {
    find_member(status, old)?;
    if old == new {
        return Err(Failure::new(format!("node {old} cannot replace itself"))
            .with_next_step("after --with, give a node number that was never used"));
    }

    match find_member(status, new).map(v1::NodeStatus::wanted) {
        Ok(v1::MemberRole::Retired) => {
            Err(Failure::new(format!("node {new} is retired, and its number cannot be used again"))
                .with_next_step("after --with, give a node number that was never used"))
        }
        Ok(v1::MemberRole::Voter) => refuse_replacing_voter_with_voter(status, new, old),
        Ok(v1::MemberRole::Learner | v1::MemberRole::Unspecified) | Err(_) => Ok(()),
    }
}

fn find_member(status: &v1::GetClusterStatusResponse, node: u64) -> Result<&v1::NodeStatus, Failure> {
    let found = status.nodes.iter().find(|one| one.node == node);
    found.ok_or_else(|| {
        Failure::new(format!("node {node} is not a member of the cluster"))
            .with_next_step("`claviger operator members` lists the members")
    })
}

fn is_voter(status: &v1::GetClusterStatusResponse, node: u64) -> bool {
    status.nodes.iter().any(|one| one.node == node && one.votes)
}

fn has_caught_up(status: &v1::GetClusterStatusResponse, node: u64) -> bool {
    let furthest = status.nodes.iter().map(|one| one.applied_index).max().unwrap_or(0);
    let near = |one: &v1::NodeStatus| one.reachable && one.seated && one.applied_index + LAG_ENTRIES_MAX >= furthest;
    status.nodes.iter().any(|one| one.node == node && near(one))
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
    fn node_has_caught_up_if_it_is_a_reachable_raft_member_with_little_lag() {
        let status = |fourth: v1::NodeStatus| v1::GetClusterStatusResponse {
            nodes: vec![node(1, true, 10_000), fourth],
            ..Default::default()
        };
        assert!(has_caught_up(&status(node(4, false, 9_744)), 4) && !has_caught_up(&status(node(4, false, 9_743)), 4));
        assert!(!has_caught_up(&status(v1::NodeStatus { seated: false, ..node(4, false, 10_000) }), 4));
        assert!(!has_caught_up(&status(v1::NodeStatus { reachable: false, ..node(4, false, 10_000) }), 4));
        assert!(!has_caught_up(&status(node(5, false, 10_000)), 4), "it has not joined");
        assert!(find_member(&status(node(4, false, 1)), 9).is_err_and(|error| error.message.contains("not a member")));
    }

    #[test]
    fn refuses_a_replacement_that_adds_no_voter() {
        let with = |one: v1::NodeStatus, role: v1::MemberRole| v1::NodeStatus { wanted: role as i32, ..one };
        let status = |second: v1::MemberRole| v1::GetClusterStatusResponse {
            nodes: vec![with(node(1, true, 9), v1::MemberRole::Voter), with(node(2, true, 9), second)],
            ..Default::default()
        };
        let (voter, learner) = (status(v1::MemberRole::Voter), status(v1::MemberRole::Learner));
        assert!(check_can_replace(&voter, 1, 1).is_err_and(|error| error.message.contains("replace itself")));
        assert!(check_can_replace(&voter, 1, 2).is_err_and(|error| error.message.contains("is a voter already")));
        assert!(
            check_can_replace(&status(v1::MemberRole::Retired), 1, 2)
                .is_err_and(|error| error.message.contains("retired"))
        );
        assert!(check_can_replace(&voter, 9, 2).is_err_and(|error| error.message.contains("not a member")));
        assert!(check_can_replace(&learner, 1, 2).is_ok() && check_can_replace(&voter, 1, 3).is_ok());
        assert!(check_can_replace(&learner, 2, 1).is_ok(), "it was broken off after the votes had moved");
        assert!(
            refuse_replacing_voter_with_voter(&voter, 2, 1).is_err()
                && refuse_replacing_voter_with_voter(&learner, 1, 2).is_ok()
        );
    }

    #[test]
    fn pending_promotion_names_the_voter_to_be_replaced() {
        let one =
            |number, votes, role: v1::MemberRole| v1::NodeStatus { wanted: role as i32, ..node(number, votes, 9) };
        let (voter, learner) = (v1::MemberRole::Voter, v1::MemberRole::Learner);
        let status = |third, fourth| v1::GetClusterStatusResponse {
            nodes: vec![one(1, true, voter), one(3, true, third), fourth],
            ..Default::default()
        };
        let replaced_voter = |status: v1::GetClusterStatusResponse| {
            find_pending_promotion(&status, 4).map(|promotion| promotion.replaced_voter)
        };
        assert_eq!(replaced_voter(status(voter, one(4, false, voter))), Some(None));
        assert_eq!(
            replaced_voter(status(learner, one(4, false, voter))),
            Some(Some(3)),
            "node 4 should have replaced node 3"
        );
        assert_eq!(replaced_voter(status(voter, one(4, true, voter))), None);
        assert_eq!(replaced_voter(status(voter, one(4, false, learner))), None);
        let lost = v1::NodeStatus { reachable: false, ..one(4, false, voter) };
        assert!(stalled_change_hint(&status(learner, lost)).contains("`claviger operator remove 4`"));
        assert_eq!(stalled_change_hint(&status(learner, one(4, false, voter))), CONTINUE_HINT, "it catches up");
    }

    #[test]
    fn ticket_file_is_valid_only_for_its_node_until_it_expires() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("node-4.ticket");
        let ticket = JoinTicket {
            cluster: "demo".parse().unwrap(),
            region: "main".parse().unwrap(),
            lineage: Lineage([1; 32]),
            node: NodeId(4),
            expires: UnixMs(10),
            seeds: Vec::new(),
            secret: Secret32::copy_from(&[2; 32]).unwrap(),
            is_for_witness: false,
        };
        assert_eq!(has_valid_ticket(&file, 4, UnixMs(0)), Ok(false), "there is none");
        files::write_atomically(&file, ticket.to_text().as_bytes(), ReadableBy::Owner).unwrap();
        assert_eq!([9, 10].map(|now| has_valid_ticket(&file, 4, UnixMs(now))), [Ok(true), Ok(false)]);
        assert!(
            has_valid_ticket(&file, 5, UnixMs(9))
                .is_err_and(|error| error.message.contains("is a join ticket for node 4"))
        );
        files::write_atomically(&file, b"letters", ReadableBy::Owner).unwrap();
        assert!(
            has_valid_ticket(&file, 4, UnixMs(9)).is_err_and(|error| error.message.contains("is not a join ticket"))
        );
    }
}
