//! Stops a node that has missed a committed entry, before it answers from the wrong state.
//!
//! Raft assumes that all nodes have committed the same entries, and openraft skips a leader's entries up to the index that a follower has
//! committed. A recovery breaks that assumption: a member can go on following the old generation, which commits other entries at the same
//! indexes. A node can also skip an entry that was damaged in its memory. Checkpoints find both, but only after a thousand entries.
//!
//! So a node watches for three signs: a leader's log contradicts a committed entry; the state machine skips an entry; or a peer has
//! a higher revision at the same or a lower log index. After a sign, the node serves no reads until it knows the cause. A sign alone
//! never halts the node, because the other node may be the faulty one.

use crate::FatalError;
use crate::corruption_checker::{CorruptionChecker, StateVerdict};
use crate::discovery::Discovery;
use crate::raft::LogId;
use crate::raft::snapshot::log_id_to_header_form;
use crate::timers::{ANSWER_WAIT, DIVERGED_MEMBER_EXPIRY, RETRY_PAUSE};
use claviger_core::custody::mandate::{Mandate, RecoverySource};
use claviger_core::mutation;
use claviger_core::name::NodeId;
use claviger_core::record::Version;
use claviger_env::runtime::{self, Instant};
use claviger_env::watch;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How far a node has applied the log. Every replica has the same revision at the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub index: u64,
    pub revision: Version,
}

impl ReplicaProgress {
    /// True if this replica has applied at least as many entries as `other`, but fewer transactions.
    pub fn lacks_changes_of(self, other: ReplicaProgress) -> bool {
        self.index >= other.index && self.revision < other.revision
    }
}

/// Returns true if `entry` and `committed` cannot be in the same log. This relies on leader ids never decreasing along a log.
///
/// A result of false does not prove that `entry` matches an older committed entry at the same index. The check is sufficient anyway:
/// before a leader can append after `committed`, it must send the id of its own entry at `committed.index`, and that id is checked here.
pub(crate) fn contradicts(entry: &LogId, committed: &LogId) -> bool {
    match entry.index.cmp(&committed.index) {
        std::cmp::Ordering::Less => entry.leader_id > committed.leader_id,
        std::cmp::Ordering::Equal => entry != committed,
        std::cmp::Ordering::Greater => entry.leader_id < committed.leader_id,
    }
}

/// A reason to doubt this node's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DivergenceSign {
    /// The state is in doubt from this log index on.
    pub index: u64,
    /// The node whose message revealed the sign.
    pub witness: Option<NodeId>,
    /// True if the sign may be caused by a later generation (a recovery) that this node has not verified yet.
    pub suggests_later_generation: bool,
}

/// The unexplained signs that this node has diverged, and the other members that are known to have diverged.
pub(crate) struct DivergenceSigns {
    own: watch::Sender<Option<DivergenceSign>>,
    diverged_members: Mutex<BTreeMap<NodeId, Instant>>,
}

impl DivergenceSigns {
    pub fn new() -> DivergenceSigns {
        DivergenceSigns { own: watch::channel(None).0, diverged_members: Mutex::default() }
    }

    /// Records a sign of divergence. This node then serves no reads until [`DivergenceCheck`] has cleared the sign.
    pub fn record(&self, sign: DivergenceSign) {
        if mutation!(GenerationsMatched) {
            return;
        }

        self.own.modify_and_notify_if_changed(|own| {
            let before = own.unwrap_or(sign);
            let merged = DivergenceSign {
                index: sign.index.max(before.index),
                witness: sign.witness.or(before.witness),
                suggests_later_generation: sign.suggests_later_generation || before.suggests_later_generation,
            };
            own.replace(merged) != Some(merged)
        });
    }

    pub fn is_state_in_doubt(&self) -> bool {
        self.own.borrow().is_some()
    }

    pub async fn wait_until_cleared(&self) {
        // The wait cannot fail, because the channel's sender lives as long as `self`.
        let _ = self.own.subscribe().wait_for(|own| own.is_none().then_some(())).await;
    }

    pub fn record_diverged_member(&self, node: NodeId) {
        let was_known = self.is_member_diverged(node);
        self.diverged_members.lock().insert(node, runtime::now() + DIVERGED_MEMBER_EXPIRY);

        if !was_known {
            tracing::error!(
                node = node.0,
                "a member and this node have different states: `claviger operator status` shows which one has diverged"
            );
        }
    }

    /// Returns true if the member is known to have diverged. The leader refuses to give such a member a read index. This stops the
    /// member's reads even if it runs a release that does not check its own state.
    pub fn is_member_diverged(&self, node: NodeId) -> bool {
        self.diverged_members.lock().get(&node).is_some_and(|until| until.remaining() > Duration::ZERO)
    }
}

/// Finds the cause of each sign of divergence, and then clears the sign or halts the node.
pub(crate) struct DivergenceCheck {
    pub discovery: Arc<Discovery>,
    pub corruption_checker: Arc<CorruptionChecker>,
}

impl DivergenceCheck {
    pub async fn explain_signs_forever(self) {
        let shared_state = &self.discovery.shared_state;
        let mut signs = shared_state.divergence.own.subscribe();
        let mut is_retry = false;

        while let Ok(sign) = signs.wait_for(|own| *own).await {
            if !is_retry {
                tracing::warn!(
                    index = sign.index,
                    witness = sign.witness.map(|node| node.0),
                    "this node may have missed a change, and answers no calls until it has verified its state"
                );
            }

            is_retry = match self.explain_sign(sign).await {
                Ok(is_cleared) => !is_cleared,
                Err(fatal) => return shared_state.halt.halt(fatal),
            };
            if is_retry {
                runtime::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Returns true if the voters have confirmed this node's state.
    async fn explain_sign(&self, sign: DivergenceSign) -> Result<bool, FatalError> {
        let shared_state = &self.discovery.shared_state;
        if sign.suggests_later_generation && !self.check_generation(sign.witness).await? {
            return Ok(false);
        }

        let Some(own) = self.corruption_checker.checkpoint_of_applied_state().filter(|own| own.index >= sign.index)
        else {
            return Ok(false);
        };

        match self.corruption_checker.compare_with_voters(&own, ANSWER_WAIT).await {
            StateVerdict::Agreed => {
                // The voters agree with this node, so the node that caused the sign is wrong. Mark that node as diverged, so that its
                // later messages do not stop this node's reads again. Do not mark it if the sign suggests a later generation, because
                // voters of an old generation cannot disprove such a sign.
                if let Some(witness) = sign.witness.filter(|_| !sign.suggests_later_generation) {
                    shared_state.divergence.record_diverged_member(witness);
                }

                // Clear only the sign that was checked. A sign that arrived during the check needs its own check.
                let signs = &shared_state.divergence.own;
                Ok(signs.modify_and_notify_if_changed(|now| now.take_if(|now| *now == sign).is_some()))
            }
            StateVerdict::Outvoted => Err(FatalError::Outvoted { index: own.index }),
            StateVerdict::Disputed | StateVerdict::Unclear => Ok(false),
        }
    }

    /// Fails if this node has missed a recovery that the config chain proves, and has applied entries beyond the end of the survivor's
    /// log. Returns false if this node is applying that recovery right now. The caller must then repeat the check.
    async fn check_generation(&self, witness: Option<NodeId>) -> Result<bool, FatalError> {
        let discovery = &self.discovery;
        if let Some(witness) = witness {
            // Ignore a failure: the next attempt, or the periodic discovery, fetches the config chain.
            let _ = runtime::timeout(ANSWER_WAIT, discovery.sync_from_node(witness)).await;
        }

        let generation = discovery.shared_state.view.read().0.chain.generation() + 1;
        let configs = discovery.peers.chain_if_newer_than_records().map(|newer| newer.configs).unwrap_or_default();
        let applied = discovery.log.last_applied().as_ref().map(log_id_to_header_form);

        // Halt only if this node has applied entries beyond the end of the survivor's log. A node that only lags, or that replays the
        // log after it has joined, must not halt because of a false sign.
        let passed_end = |mandate: &Mandate| {
            let RecoverySource::Survivor(end) = mandate.source else { return None };
            let stays = mandate.generation == generation && mandate.stay.contains(&discovery.peers.own_node_id());
            (stays && applied > Some(end)).then_some((end.index, mandate.survivor.node))
        };
        let mut mandates = configs.iter().filter_map(|signed| signed.config.mandate.as_ref());
        match mandates.find_map(|signed| passed_end(&signed.mandate)) {
            None => Ok(true),
            Some((end, survivor)) if discovery.log.makes_single_voter(end + 1, survivor) => Ok(false),
            Some(_) => Err(FatalError::MissedRecovery { generation }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LeaderId;

    #[test]
    fn entry_contradicts_a_committed_one_if_no_log_can_hold_both() {
        let id = |term, index| LogId::new(LeaderId { term, node_id: 1 }, index);
        let committed = id(5, 10);
        for possible in [id(4, 9), id(5, 9), id(5, 10), id(5, 11), id(6, 11)] {
            assert!(!contradicts(&possible, &committed), "{possible}");
        }
        for impossible in [id(6, 9), id(4, 10), id(6, 10), id(4, 11)] {
            assert!(contradicts(&impossible, &committed), "{impossible}");
        }
    }

    #[test]
    fn replica_that_only_lags_lacks_no_changes() {
        let progress = |index, revision| ReplicaProgress { index, revision };
        let leader = progress(10, 7);
        let lacks = [progress(9, 6), progress(10, 7), progress(11, 8), progress(10, 6), progress(12, 6)];
        assert_eq!(lacks.map(|replica| replica.lacks_changes_of(leader)), [false, false, false, true, true]);
    }
}
