//! `claviger operator demote`, and `promote` with several nodes. These commands change the set of voters in one step, for example to move
//! the cluster to another region.

use super::retirement::voter_count_warning;
use super::{POLL_INTERVAL, WaitArgs, find_member, has_caught_up, is_voter};
use crate::confirm::{confirm_only_if_interactive, confirm_or_require_yes_flag};
use crate::failure::Failure;
use crate::location_loss::{LossEffect, list_losses, place_members};
use crate::output::{CommandReport, Printer};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::Client;
use claviger_client::v1::{GetClusterStatusResponse, MemberRole, SealState};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

pub const DEMOTE_EXAMPLES: &str = "\
A learner stores all data and serves calls, but changes do not wait for it, and its loss does not stop the cluster.

Examples:
  claviger operator demote 4,5,6";

/// Voters to demote.
#[derive(Args)]
pub struct DemoteArgs {
    /// The voters' numbers, separated by commas.
    #[arg(id = "node", value_name = "N", value_delimiter = ',', required = true)]
    nodes: Vec<u64>,
    /// Do not ask for confirmation, even if only one voter remains.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    patience: WaitArgs,
}

pub async fn demote(args: &DemoteArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    let change = VoterChange { promoted: &[], demoted: &args.nodes };
    change.apply_and_wait(&settings.client_for_slow_calls()?, args.yes, &args.patience, out).await
}

/// Makes `voters` the only voters.
pub(super) async fn set_voters(
    client: &Client,
    voters: &[u64],
    yes: bool,
    wait: &WaitArgs,
    out: &Printer,
) -> Result<CommandReport, Failure> {
    let status = client.newest_cluster_status().await?;
    let before = VoterChange { promoted: &[], demoted: &[] }.voters_after(&status);

    let promoted = Vec::from_iter(voters.iter().copied().filter(|node| !before.contains(node)));
    let demoted = Vec::from_iter(before.into_iter().filter(|node| !voters.contains(node)));
    VoterChange { promoted: &promoted, demoted: &demoted }.apply_and_wait(client, yes, wait, out).await
}

/// Returns a warning line for each location that has exactly half of the voters. Losing such a location would stop the cluster.
pub(super) fn describe_fragile_locations(status: &GetClusterStatusResponse) -> String {
    let losses = list_losses(&place_members(&status.nodes), 0);
    let fragile = losses.iter().filter(|loss| loss.effect == LossEffect::StopsTheOthers);
    fragile.map(|loss| format!("\n{}", loss.describe())).collect()
}

/// The nodes that become voters, and the voters that become learners.
pub(super) struct VoterChange<'a> {
    pub promoted: &'a [u64],
    pub demoted: &'a [u64],
}

impl VoterChange<'_> {
    /// Waits until the new voters have caught up, changes the voters, and waits until the change is complete and a voter leads.
    pub(super) async fn apply_and_wait(
        &self,
        client: &Client,
        yes: bool,
        wait: &WaitArgs,
        out: &Printer,
    ) -> Result<CommandReport, Failure> {
        let since = Instant::now();
        let (status, done) = loop {
            let status = client.newest_cluster_status().await?;
            match self.validate_and_check_if_applied(&status) {
                Err(_)
                    if (self.has_unreachable_learner(&status) || may_run_old_release(&status))
                        && since.elapsed() < REACHABLE_WITHIN =>
                {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                result => break (status, result?),
            }
        };

        if !done {
            if !yes {
                confirm_if_few_voters(&Vec::from_iter(self.voters_after(&status)))?;
            }
            self.send(client, wait, out).await?;
        }

        let moved = |status: &GetClusterStatusResponse| {
            let voted = self.promoted.iter().all(|node| is_voter(status, *node))
                && !self.demoted.iter().any(|node| is_voter(status, *node));
            voted && !status.moving && is_voter(status, status.leader)
        };
        let changed = !done || !moved(&status);
        let what = match self.promoted {
            [] => "the votes are still moving".to_owned(),
            promoted => format!("still waiting for the vote of {}", format_nodes(promoted)),
        };
        let status = wait.poll_until(client, &what, moved).await?;

        Ok(self.to_report(&status, changed))
    }

    fn to_report(&self, status: &GetClusterStatusResponse, changed: bool) -> CommandReport {
        let voters = Vec::from_iter(self.voters_after(status));
        let mut text = format!("{} vote, and node {} leads", format_nodes(&voters), status.leader);

        if !changed {
            let replaced: &[u64] = if self.promoted.is_empty() { &[] } else { self.demoted };
            text += &unchanged_note(replaced);
        }
        text += &describe_fragile_locations(status);
        if let Some(few) = voter_count_warning(voters.len()) {
            text += &format!("\n{few}");
        }

        let sealed = status
            .nodes
            .iter()
            .filter(|one| voters.contains(&one.node) && !one.witness && one.state() != SealState::Open);
        let sealed: Vec<u64> = sealed.map(|one| one.node).collect();
        if !sealed.is_empty() {
            text += &format!("\nnot open: {}; open them before you switch others off", format_nodes(&sealed));
        }

        let json = json!({
            "nodes": self.promoted, "voters": voters, "leader": status.leader, "roster_epoch": status.roster_epoch,
            "changed": changed,
        });
        CommandReport::new(json, text)
    }

    async fn send(&self, client: &Client, wait: &WaitArgs, out: &Printer) -> Result<(), Failure> {
        if self.promoted.is_empty() {
            client.demote_voters(self.demoted).await?;
            return out.print_progress(&format!("taking the votes from {}", format_nodes(self.demoted)));
        }

        let promoted = format_nodes(self.promoted);
        out.print_progress(&format!("waiting for {promoted} to catch up; nothing changes before that"))?;
        let near = |status: &GetClusterStatusResponse| self.promoted.iter().all(|node| has_caught_up(status, *node));
        wait.poll_until(client, &format!("still waiting for {promoted} to catch up"), near).await?;

        client.move_votes(self.promoted, self.demoted).await?;
        out.print_progress(&format!("moving the votes to {promoted}"))
    }

    /// True if a learner that should become a voter does not answer.
    fn has_unreachable_learner(&self, status: &GetClusterStatusResponse) -> bool {
        let silent = |node: &u64| {
            status.nodes.iter().any(|one| one.node == *node && one.wanted() == MemberRole::Learner && !one.reachable)
        };
        self.promoted.iter().any(silent)
    }

    /// The voters after the change.
    fn voters_after(&self, status: &GetClusterStatusResponse) -> BTreeSet<u64> {
        let now = status.nodes.iter().filter(|node| node.wanted() == MemberRole::Voter).map(|node| node.node);
        let mut voters: BTreeSet<u64> = now.filter(|node| !self.demoted.contains(node)).collect();
        voters.extend(self.promoted);
        voters
    }

    /// True if an earlier run of the command has set the roles. Fails if a named node has the wrong role or does not answer.
    fn validate_and_check_if_applied(&self, status: &GetClusterStatusResponse) -> Result<bool, Failure> {
        if may_run_old_release(status) {
            let old =
                Failure::new("some nodes run a release that cannot change several voters at once: nothing was changed");
            return Err(old
                .with_next_step("install this release on every node; `claviger operator status` shows who is behind"));
        }

        let mut named = BTreeSet::new();
        if let Some(twice) = self.promoted.iter().chain(self.demoted).find(|node| !named.insert(**node)) {
            return Err(Failure::new(format!("node {twice} is named twice")).with_next_step("name each node once"));
        }

        let wanted = |node: &u64| find_member(status, *node).map(|one| one.wanted());
        let roles = |nodes: &[u64]| nodes.iter().map(wanted).collect::<Result<Vec<_>, _>>();
        let promoted = roles(self.promoted)?;
        let demoted = roles(self.demoted)?;
        let is = |role: MemberRole| move |one: &MemberRole| *one == role;
        if promoted.iter().all(is(MemberRole::Voter)) && demoted.iter().all(is(MemberRole::Learner)) {
            return Ok(true);
        }

        for (node, role) in self.promoted.iter().zip(&promoted) {
            let reason = match role {
                MemberRole::Voter => "votes already",
                MemberRole::Retired => "is retired, and its number cannot be used again",
                _ if !find_member(status, *node)?.reachable => "does not answer",
                _ => continue,
            };
            return Err(
                Failure::new(format!("node {node} {reason}: nothing was changed")).with_next_step(NAME_OTHERS_HINT)
            );
        }

        match self.demoted.iter().zip(&demoted).find(|(_, role)| **role != MemberRole::Voter) {
            Some((node, _)) => Err(Failure::new(format!("node {node} does not vote: nothing was changed"))
                .with_next_step(NAME_OTHERS_HINT)),
            None => Ok(false),
        }
    }
}

fn confirm_if_few_voters(voters: &[u64]) -> Result<(), Failure> {
    match voter_count_warning(voters.len()) {
        Some(_) if voters.len() == 1 => {
            let warning = format!(
                "only {} would vote: if its disk fails, the cluster stops and keys may be lost",
                format_nodes(voters)
            );
            confirm_or_require_yes_flag(&warning, "move the votes")
        }
        Some(few) if voters.len() < FAULT_TOLERANT_VOTERS_MIN => confirm_only_if_interactive(&few, "move the votes"),
        _ => Ok(()),
    }
}

/// Returns the extra line for a command that changed nothing, because the voters were already as requested. `demoted` holds the nodes
/// given to `--in-place-of`.
pub(super) fn unchanged_note(demoted: &[u64]) -> String {
    let hint = match demoted {
        [] => String::new(),
        demoted => format!(". If you meant to give the votes to {}, exchange the two lists", format_nodes(demoted)),
    };
    format!("\nnothing was changed: the voters were already as requested{hint}")
}

/// True if some node might be running an old release that cannot change several voters at once.
fn may_run_old_release(status: &GetClusterStatusResponse) -> bool {
    status.feature_level < FEATURE_LEVEL
}

/// Maximum time until every node knows the address of a newly joined node. Each node polls one other node per second for addresses.
const REACHABLE_WITHIN: Duration = Duration::from_secs(10);
/// From this feature level on, every node can change several voters at once.
const FEATURE_LEVEL: u32 = 2;
/// The smallest number of voters that survives the loss of one voter.
const FAULT_TOLERANT_VOTERS_MIN: usize = 3;
const NAME_OTHERS_HINT: &str = "promote only learners that answer, and list only voters after --in-place-of; `claviger operator members` shows them";

/// Formats node numbers as "node 4", "nodes 4 and 5" or "nodes 4, 5 and 6".
fn format_nodes(nodes: &[u64]) -> String {
    let names: Vec<String> = nodes.iter().map(u64::to_string).collect();
    match &names[..] {
        [] => "no node".into(),
        [one] => format!("node {one}"),
        [others @ .., last] => format!("nodes {} and {last}", others.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_client::v1::NodeStatus;

    /// Nodes 1 to 3 vote, 4 to 6 do not; 6 does not answer, and 7 is retired.
    fn status_of_seven_nodes() -> GetClusterStatusResponse {
        let node = |node: u64| {
            let role = match node {
                1..=3 => MemberRole::Voter,
                4..=6 => MemberRole::Learner,
                _ => MemberRole::Retired,
            };
            NodeStatus { node, wanted: role.into(), reachable: node < 6, votes: node < 4, ..Default::default() }
        };
        let nodes = (1..=7).map(node).collect();
        GetClusterStatusResponse { nodes, feature_level: FEATURE_LEVEL, ..Default::default() }
    }

    fn validation_result_text(promoted: &[u64], demoted: &[u64]) -> String {
        match (VoterChange { promoted, demoted }).validate_and_check_if_applied(&status_of_seven_nodes()) {
            Ok(done) => done.to_string(),
            Err(error) => error.message,
        }
    }

    #[test]
    fn refuses_an_invalid_voter_change_and_names_the_node() {
        assert_eq!(validation_result_text(&[4, 5], &[1, 2]), "false");
        assert_eq!(validation_result_text(&[1, 2], &[4, 5]), "true", "it was done before");
        for (promoted, demoted, expected) in [
            (&[4, 4][..], &[1][..], "node 4 is named twice"),
            (&[4, 5], &[1, 4], "node 4 is named twice"),
            (&[4, 9], &[1], "node 9 is not a member"),
            (&[4, 1], &[2], "node 1 votes already"),
            (&[4, 6], &[1, 2], "node 6 does not answer"),
            (&[4, 7], &[1, 2], "node 7 is retired"),
            (&[4], &[1, 5], "node 5 does not vote"),
        ] {
            let text = validation_result_text(promoted, demoted);
            assert!(text.starts_with(expected), "{text}");
        }
    }

    #[test]
    fn refuses_to_move_several_votes_while_an_older_release_may_run() {
        let old = GetClusterStatusResponse { feature_level: 1, ..status_of_seven_nodes() };
        assert!((VoterChange { promoted: &[4, 5], demoted: &[1, 2] }).validate_and_check_if_applied(&old).is_err());
    }

    #[test]
    fn lists_of_unequal_length_change_the_number_of_voters() {
        let voters = |promoted: &[u64], demoted: &[u64]| {
            VoterChange { promoted, demoted }.voters_after(&status_of_seven_nodes()).into_iter().collect::<Vec<_>>()
        };
        assert_eq!((voters(&[4, 5], &[1, 2, 3]), voters(&[4, 5], &[])), (vec![4, 5], vec![1, 2, 3, 4, 5]));
        assert_eq!(format_nodes(&[4, 5, 6]), "nodes 4, 5 and 6");
    }
}
