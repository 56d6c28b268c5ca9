//! `claviger operator promote` with several nodes: changes all voters in one step, to move to another region for example.

use super::retirement::few_voters;
use super::{LOOK_EACH, Patience, caught_up, find, votes};
use crate::confirm::{confirm, confirm_at_terminal};
use crate::failure::Failure;
use crate::output::{Out, Report};
use claviger_client::Client;
use claviger_client::v1::{GetClusterStatusResponse, MemberRole, SealState};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The nodes that become voters, and the voters that become learners.
pub(super) struct Switch<'a> {
    pub come: &'a [u64],
    pub go: &'a [u64],
}

impl Switch<'_> {
    /// Waits until the new voters have caught up, changes the voters, and waits until the change is complete and a voter leads.
    pub(super) async fn run(
        &self,
        client: &Client,
        yes: bool,
        patience: &Patience,
        out: &Out,
    ) -> Result<Report, Failure> {
        let since = Instant::now();
        let (status, done) = loop {
            let status = client.newest_cluster_status().await?;
            match self.is_done(&status) {
                Err(_) if (self.is_silent(&status) || is_old(&status)) && since.elapsed() < REACHED_WITHIN => {
                    tokio::time::sleep(LOOK_EACH).await;
                }
                told => break (status, told?),
            }
        };
        if !done {
            let after = self.voters(&status).len();
            match few_voters(after).filter(|_| after < FEW && !yes) {
                Some(_) if after == 1 => confirm(
                    &format!(
                        "only {} would vote: if its disk fails, the cluster stops and keys may be lost",
                        list(self.come)
                    ),
                    "move the votes",
                )?,
                Some(few) => confirm_at_terminal(&few, "move the votes")?,
                None => {}
            }
            let come = list(self.come);
            out.progress(&format!("waiting for {come} to catch up; nothing changes before"))?;
            let near = |status: &GetClusterStatusResponse| self.come.iter().all(|node| caught_up(status, *node));
            patience.until(client, &format!("still waiting for {come} to catch up"), near).await?;
            client.move_votes(self.come, self.go).await?;
            out.progress(&format!("moving the votes to {come}"))?;
        }
        let moved = |status: &GetClusterStatusResponse| {
            let voted =
                self.come.iter().all(|node| votes(status, *node)) && !self.go.iter().any(|node| votes(status, *node));
            voted && !status.moving && votes(status, status.leader)
        };
        let changed = !done || !moved(&status);
        let status =
            patience.until(client, &format!("still waiting for the vote of {}", list(self.come)), moved).await?;
        let voters: Vec<u64> = self.voters(&status).into_iter().collect();
        let json = json!({ "nodes": self.come, "voters": voters, "leader": status.leader, "roster_epoch": status.roster_epoch, "changed": changed });
        let note = if changed { String::new() } else { unchanged(self.go) };
        let few = few_voters(voters.len()).map(|few| format!("\n{few}")).unwrap_or_default();
        let sealed = status.nodes.iter().filter(|one| voters.contains(&one.node) && one.state() != SealState::Open);
        let sealed: Vec<u64> = sealed.map(|one| one.node).collect();
        let sealed = match sealed.is_empty() {
            true => String::new(),
            false => format!("\nnot open: {}; open them before you switch others off", list(&sealed)),
        };
        Ok(Report::new(json, format!("{} vote, and node {} leads{note}{few}{sealed}", list(&voters), status.leader)))
    }

    /// True if a learner that should become a voter does not answer.
    fn is_silent(&self, status: &GetClusterStatusResponse) -> bool {
        let silent = |node: &u64| {
            status.nodes.iter().any(|one| one.node == *node && one.wanted() == MemberRole::Learner && !one.reachable)
        };
        self.come.iter().any(silent)
    }

    /// The voters after the change.
    fn voters(&self, status: &GetClusterStatusResponse) -> BTreeSet<u64> {
        let now = status.nodes.iter().filter(|node| node.wanted() == MemberRole::Voter).map(|node| node.node);
        let mut voters: BTreeSet<u64> = now.filter(|node| !self.go.contains(node)).collect();
        voters.extend(self.come);
        voters
    }

    /// True if the command was given before and the roles are set. Fails if a named node has the wrong role or does not answer.
    fn is_done(&self, status: &GetClusterStatusResponse) -> Result<bool, Failure> {
        if is_old(status) {
            let old = Failure::new("some nodes run a release that cannot move several votes: nothing was changed");
            return Err(old.next("install this release on every node; `claviger operator status` shows who is behind"));
        }
        let mut named = BTreeSet::new();
        if let Some(twice) = self.come.iter().chain(self.go).find(|node| !named.insert(**node)) {
            return Err(Failure::new(format!("node {twice} is named twice")).next("name each node once"));
        }
        let wanted = |node: &u64| find(status, *node).map(|one| one.wanted());
        let roles = |nodes: &[u64]| nodes.iter().map(wanted).collect::<Result<Vec<_>, _>>();
        let (come, go) = (roles(self.come)?, roles(self.go)?);
        let is = |role: MemberRole| move |one: &MemberRole| *one == role;
        if come.iter().all(is(MemberRole::Voter)) && go.iter().all(is(MemberRole::Learner)) {
            return Ok(true);
        }
        for (node, role) in self.come.iter().zip(&come) {
            let why = match role {
                MemberRole::Voter => "votes already",
                MemberRole::Retired => "is retired, and its number cannot be used again",
                _ if !find(status, *node)?.reachable => "does not answer",
                _ => continue,
            };
            return Err(Failure::new(format!("node {node} {why}: nothing was changed")).next(NAME_OTHERS));
        }
        match self.go.iter().zip(&go).find(|(_, role)| **role != MemberRole::Voter) {
            Some((node, _)) => {
                Err(Failure::new(format!("node {node} does not vote: nothing was changed")).next(NAME_OTHERS))
            }
            None => Ok(false),
        }
    }
}

/// The line that follows if the votes were already as the command asks. `demoted` are the nodes after `--in-place-of`.
pub(super) fn unchanged(go: &[u64]) -> String {
    let hint = match go {
        [] => String::new(),
        go => format!(". If you meant to give the votes to {}, exchange the two lists", list(go)),
    };
    format!("\nnothing was changed: the votes were like this already{hint}")
}

/// True if a node may run a release that cannot change several voters at once.
fn is_old(status: &GetClusterStatusResponse) -> bool {
    status.feature_level < FEATURE_LEVEL
}

/// Longest time until every node knows the address of a node that has just joined: each node asks one other node a second.
const REACHED_WITHIN: Duration = Duration::from_secs(10);
/// From this feature level on, every node can change several voters at once.
const FEATURE_LEVEL: u32 = 2;
/// Fewest voters that survive the loss of one.
const FEW: usize = 3;
const NAME_OTHERS: &str =
    "name learners that answer, and voters after --in-place-of; `claviger operator members` shows them";

/// "node 4", "nodes 4 and 5", "nodes 4, 5 and 6".
fn list(nodes: &[u64]) -> String {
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
    fn status() -> GetClusterStatusResponse {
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

    fn told(come: &[u64], go: &[u64]) -> String {
        match (Switch { come, go }).is_done(&status()) {
            Ok(done) => done.to_string(),
            Err(why) => why.message,
        }
    }

    #[test]
    fn refuses_a_switch_that_cannot_be_meant_and_names_the_node() {
        assert_eq!(told(&[4, 5], &[1, 2]), "false");
        assert_eq!(told(&[1, 2], &[4, 5]), "true", "it was done before");
        for (come, go, why) in [
            (&[4, 4][..], &[1][..], "node 4 is named twice"),
            (&[4, 5], &[1, 4], "node 4 is named twice"),
            (&[4, 9], &[1], "node 9 is not a member"),
            (&[4, 1], &[2], "node 1 votes already"),
            (&[4, 6], &[1, 2], "node 6 does not answer"),
            (&[4, 7], &[1, 2], "node 7 is retired"),
            (&[4], &[1, 5], "node 5 does not vote"),
        ] {
            let told = told(come, go);
            assert!(told.starts_with(why), "{told}");
        }
    }

    #[test]
    fn refuses_to_move_several_votes_while_an_older_release_may_run() {
        let old = GetClusterStatusResponse { feature_level: 1, ..status() };
        assert!((Switch { come: &[4, 5], go: &[1, 2] }).is_done(&old).is_err());
    }

    #[test]
    fn lists_of_other_lengths_change_the_number_of_votes() {
        let voters = |come: &[u64], go: &[u64]| Switch { come, go }.voters(&status()).into_iter().collect::<Vec<_>>();
        assert_eq!((voters(&[4, 5], &[1, 2, 3]), voters(&[4, 5], &[])), (vec![4, 5], vec![1, 2, 3, 4, 5]));
        assert_eq!(list(&[4, 5, 6]), "nodes 4, 5 and 6");
    }
}
