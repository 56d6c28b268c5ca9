//! Compares this node's state with that of the other voters before it writes a checkpoint: a majority must report the same hashes.
//! Otherwise one replica with a wrong state, from a flipped bit in memory or a release that computes differently, would stop all other
//! nodes with its checkpoint. This protects against faulty signers, not against malicious ones: a node that can sign a checkpoint can
//! sign a wrong one.

use crate::machine::{LoadFailed, Machine, RECENT_ENTRIES};
use crate::peers::Peers;
use crate::raft::Raft;
use crate::raft::store::SharedState;
use claviger_core::codec::Canonical;
use claviger_core::name::NodeId;
use claviger_core::txn::Checkpoint;
use claviger_env::runtime;
use claviger_proto::peer::v1 as pb;
use futures_util::{StreamExt, stream::FuturesUnordered};
use openraft_rt::WatchReceiver;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Longest time that a voter waits until it has applied the requested entry.
const COME_WAIT: Duration = Duration::from_secs(1);

/// Result of comparing this node's state with that of the voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A majority has the same state.
    Agreed,
    /// A majority agrees on another state: this node's state is wrong.
    Outvoted,
    /// Some voters have another state, but no majority agrees on one.
    Disputed,
    /// Too few voters have answered.
    Unclear,
}

/// A voter's state, and whether a checkpoint has confirmed it since its last installed snapshot. If not, it may have the same error as the
/// node that sent the snapshot.
#[derive(Clone, PartialEq, Eq)]
struct PeerStateHash {
    state: Checkpoint,
    proven: bool,
}

pub(crate) struct CorruptionChecker {
    pub peers: Arc<Peers>,
    pub raft: Raft,
    pub shared_state: Arc<SharedState>,
}

impl CorruptionChecker {
    /// This node's state at its applied position, if it still remembers that entry.
    pub fn own(&self) -> Option<Checkpoint> {
        let index = self.shared_state.view.read().revision().index;
        self.shared_state.machine.lock().checkpoint_at(index)
    }

    /// Compares this node's state with that of the voters.
    pub async fn verdict(&self, own: &Checkpoint, limit: Duration) -> Verdict {
        let voters = self.voters();
        let proven = self.shared_state.machine.lock().soundness().proven();
        let mut count = Count { majority: voters.len() / 2 + 1, own: own.clone(), proven, heard: Vec::new() };
        if voters.contains(&self.peers.node()) {
            count.heard.push(PeerStateHash { state: own.clone(), proven });
        }
        let others = voters.into_iter().filter(|voter| *voter != self.peers.node());
        let mut asked: FuturesUnordered<_> = others.map(|voter| self.ask(voter, own.index, limit)).collect();
        let mut all = false;
        while !all && !matches!(count.verdict(false), Verdict::Agreed | Verdict::Outvoted) {
            match asked.next().await {
                Some(said) => count.heard.extend(said),
                None => all = true,
            }
        }
        if count.dissent() {
            self.shared_state.counts.disputed();
        }
        count.verdict(all)
    }

    /// Returns this node's state as of log entry `index`, and waits up to `APPLY_WAIT` until that is applied. Empty if
    /// this node no longer remembers that entry, or is too far behind it.
    pub async fn testify(&self, index: u64) -> pb::CompareReply {
        let near = index <= self.shared_state.view.read().revision().index.saturating_add(RECENT_ENTRIES as u64);
        let mut revision = self.shared_state.revision.subscribe();
        let there = revision.until(|r| (r.index >= index).then_some(()));
        if !near || !matches!(runtime::timeout(COME_WAIT, there).await, Ok(Ok(()))) {
            return pb::CompareReply::default();
        }
        let machine = self.shared_state.machine.lock();
        let state = machine.checkpoint_at(index).map(|state| state.to_bytes().into()).unwrap_or_default();
        pb::CompareReply { envelope: None, state, proven: machine.soundness().proven() }
    }

    /// Reads all stored data of this node, and returns what is damaged.
    pub fn damage(&self) -> Option<&'static str> {
        let view = self.shared_state.view.read().clone();
        match Machine::load(&*view.0.pin, self.peers.lineage()) {
            Err(LoadFailed::Damaged(what)) => Some(what),
            Ok(_) | Err(LoadFailed::Disk(_) | LoadFailed::NewerRelease(_)) => None,
        }
    }

    /// The voters of both configurations during joint consensus.
    fn voters(&self) -> BTreeSet<NodeId> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        metrics.membership_config.membership().voter_ids().map(NodeId).collect()
    }

    async fn ask(&self, voter: NodeId, index: u64, limit: Duration) -> Option<PeerStateHash> {
        let request = pb::CompareRequest { envelope: None, index };
        let reply: pb::CompareReply = self.peers.call(voter, request, limit).await.ok()?;
        let state = Checkpoint::from_bytes(&reply.state).ok().filter(|state| state.index == index)?;
        Some(PeerStateHash { state, proven: reply.proven })
    }
}

/// The answers so far.
struct Count {
    majority: usize,
    own: Checkpoint,
    proven: bool,
    heard: Vec<PeerStateHash>,
}

impl Count {
    /// True if any voter has reported another state, whatever the verdict is.
    fn dissent(&self) -> bool {
        self.heard.iter().any(|said| said.state != self.own)
    }

    /// Unproven states can confirm a proven one, but never outvote another state. They confirm each other only if all
    /// voters were asked (`all_answered`) and none disagrees: otherwise a cluster that has lost every proven state
    /// could never write a checkpoint again.
    fn verdict(&self, all: bool) -> Verdict {
        let of_one_mind = |state: &Checkpoint, any: bool| {
            self.heard.iter().filter(|said| said.state == *state && (any || said.proven)).count() >= self.majority
        };
        let others: Vec<&Checkpoint> = self.heard.iter().map(|said| &said.state).filter(|s| **s != self.own).collect();
        let undisputed = all && others.is_empty();
        if of_one_mind(&self.own, self.proven || undisputed) {
            Verdict::Agreed
        } else if others.iter().any(|state| of_one_mind(state, false)) {
            Verdict::Outvoted
        } else if others.is_empty() {
            Verdict::Unclear
        } else {
            Verdict::Disputed
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::Digest;

    fn state(shared: u8) -> Checkpoint {
        Checkpoint { index: 7, sequence: 3, shared: Digest([shared; 32]), local: Digest([0; 32]) }
    }

    /// This node's own state is 1. In `heard`, states above 100 are not proven.
    fn verdict(voters: usize, proven: bool, all: bool, heard: &[u8]) -> Verdict {
        count(voters, proven, heard).verdict(all)
    }

    fn count(voters: usize, proven: bool, heard: &[u8]) -> Count {
        let said = |n: &u8| PeerStateHash { state: state(n % 100), proven: *n < 100 };
        let heard = heard.iter().map(said).collect();
        Count { majority: voters / 2 + 1, own: state(1), proven, heard }
    }

    #[test]
    fn one_voter_of_another_mind_is_a_dispute_however_the_count_ends() {
        let told = [&[1, 1][..], &[1, 2, 1], &[1, 2, 2], &[1, 102], &[1]].map(|heard| count(3, true, heard).dissent());
        assert_eq!(told, [false, true, true, true, false]);
    }

    #[test]
    fn only_a_majority_of_one_mind_decides() {
        use Verdict::*;
        let told = |voters, heard: &[u8]| verdict(voters, true, false, heard);
        assert_eq!(told(1, &[1]), Agreed);
        assert_eq!([told(3, &[1]), told(3, &[1, 1]), told(3, &[1, 2, 1])], [Unclear, Agreed, Agreed]);
        assert_eq!([told(3, &[1, 2]), told(3, &[1, 2, 3]), told(3, &[1, 2, 2])], [Disputed, Disputed, Outvoted]);
        assert_eq!([told(4, &[1, 1]), told(4, &[1, 2, 2]), told(5, &[1, 1, 1])], [Unclear, Disputed, Agreed]);
    }

    #[test]
    fn a_state_that_came_with_a_snapshot_outvotes_nobody() {
        use Verdict::*;
        let proven = |all, heard: &[u8]| verdict(3, true, all, heard);
        assert_eq!(proven(true, &[1, 2, 102]), Disputed, "one sent the other its state");
        assert_eq!(proven(false, &[1, 101]), Agreed);
        let unproven = |all, heard: &[u8]| verdict(3, false, all, heard);
        assert_eq!([unproven(false, &[101, 1]), unproven(false, &[101, 1, 1])], [Unclear, Agreed]);
        assert_eq!([unproven(true, &[101, 101]), unproven(true, &[101, 101, 2])], [Agreed, Disputed]);
        assert_eq!(unproven(false, &[101, 2, 2]), Outvoted);
    }
}
