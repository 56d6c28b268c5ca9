//! Checks that the cluster is really lost, and that this node has the best state to recover from.

use super::RecoverableState;
use crate::service::NodeStatusView;
use crate::unsealer::Unsealer;
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::custody::mandate::{RecoverySource, SnapshotLogId};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::{Lineage, NodeId};
use claviger_env::network::FrameKind;
use claviger_env::runtime;
use claviger_ledger::{ClusterProof, LEADER_SILENCE, RecoveryBlocker, RestoredSnapshot};
use claviger_proto::peer::v1 as peer;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// The error for a surviving node that knows of a newer cluster config, but does not have that config.
const BEHIND: &str = "another node has reported changes that this node does not have: recover that other node, or restart this node if \
     the other one is lost";

/// Replaces `BEHIND` in a recovery in which other nodes stay. This message never asks for a restart, because a restart would seal nodes
/// that programs depend on.
const ALL_BEHIND: &str = "another node has reported changes that this node does not have: try again in ten seconds, or \
                          recover the node with the longest log";

/// The error for a witness that was named to stay in the cluster, and has a longer log than this node.
const WITNESS_HAS_LONGER_LOG: &str =
    "is a witness with a longer log, which no other node can fetch: leave it out of --with";

/// The error for a node that is the leader, or had a leader a moment ago.
const STILL_HAS_LEADER: &str = "still has a leader, or has just started; try again in ten seconds. If that node is \
     then the leader, recover it instead. If it follows another leader, the cluster is not lost";

const TLS_WITHOUT_ANSWER: &str = "may still run: something speaks TLS at its address, but does not talk to this node. Give this node a peer \
     certificate and a CA that the members accept. If a different service uses that address, stop it or block the \
     address";

/// The error for a node that was named to stay in the cluster, but does not answer.
const SILENT: &str = "does not answer: start it, or leave it out of --with";

/// The error for a cluster whose voters still have a majority.
const NOT_LOST: &str = "most nodes of the cluster still answer, so there is nothing to recover";

/// The error for a node of the real cluster that is reachable from a rehearsal.
const REAL_CLUSTER_REACHABLE: &str = "belongs to the real cluster, and this node reaches it: rehearse a restore only on a host \
    that cannot reach the real cluster's nodes, and leave those nodes out of [peers]";

/// The error for another surviving node that has a longer log.
const HAS_LONGER_LOG: &str = "has a longer log: recover that node instead";

/// How often the members that stay are asked again if they had a leader a moment ago.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Returns true if these nodes form a quorum, that is, a majority of each set of voters. There are two sets while the membership changes.
pub(super) fn is_majority_of_every_voter_set(votes: &[BTreeSet<NodeId>], reached: &BTreeSet<NodeId>) -> bool {
    let most = |set: &BTreeSet<NodeId>| set.intersection(reached).count() > set.len() / 2;
    !votes.is_empty() && votes.iter().all(most)
}

impl Unsealer {
    /// Refuses a signature if the recovery is no longer needed or possible.
    pub(super) async fn check_recovery_possible_or_discard_it(&self) -> Result<(), Error> {
        let pending = self.recovery.lock().as_ref().map(|pending| pending.gathering.mandate().clone());
        let mandate = pending.ok_or(InvalidRequest::NoCeremony)?;

        let result = match &mandate.source {
            RecoverySource::Survivor(end) => self.check_majority_lost(end, &mandate.stay).await,
            RecoverySource::Restored(image) => match self.restored_snapshot() {
                Some(restored) if restored.header.snapshot_id() == *image => {
                    self.check_no_recovery_blocker(&restored.chain, None, &BTreeSet::new()).await
                }
                Some(_) | None => Err(InvalidRequest::NoCeremony.into()),
            },
            RecoverySource::Rehearsed(image) => match self.restored_snapshot() {
                Some(restored) if restored.header.snapshot_id() == *image => {
                    self.check_real_cluster_unreachable(mandate.lineage).await
                }
                Some(_) | None => Err(InvalidRequest::NoCeremony.into()),
            },
        };

        // Keep the signatures if the problem is a node that stays in the cluster, because it may be unreachable only for a moment.
        let is_temporary =
            matches!(result, Err(Error::InvalidRequest(InvalidRequest::BlockedByNode(_, SILENT | STILL_HAS_LEADER))));
        if result.is_err() && !is_temporary {
            *self.recovery.lock() = None;
        }
        result
    }

    /// Returns the state to recover from. This is a restored snapshot if there is one. Otherwise it is this node's disk, provided that
    /// most voters are lost and no other survivor has newer data.
    pub(super) async fn find_recoverable_state(&self, stay: &BTreeSet<NodeId>) -> Result<RecoverableState, Error> {
        if let Some(RestoredSnapshot { header, chain, configs, custodians, slots, audit_heads }) =
            self.restored_snapshot()
        {
            // Custodians must not sign for a snapshot that this node could not open.
            drop(self.unlock_hsm_half_from_slots(slots, header.lineage).await?);
            self.check_no_recovery_blocker(&chain, None, &BTreeSet::new()).await?;

            let signed_genesis = chain.signed_genesis().cloned().ok_or(UnavailableReason::NotInitialized)?;
            let member_list = chain.member_list().cloned().ok_or(UnavailableReason::NotInitialized)?;
            let proof = ClusterProof { signed_genesis, configs, member_list, audit_heads };
            return Ok(RecoverableState {
                source: RecoverySource::Restored(header.snapshot_id()),
                chain,
                custodians,
                proof,
                snapshot: Some(header),
            });
        }

        if !stay.is_empty() && self.service.ledger.is_behind_config_chain() {
            self.forget_configs_if_no_remaining_node_has_them().await;
        }
        if self.service.ledger.is_behind_config_chain() {
            return Err(InvalidRequest::FailedPrecondition(if stay.is_empty() { BEHIND } else { ALL_BEHIND }).into());
        }

        let view = self.service.ledger.view();
        // Check the audit log first. If it does not match the ledger, the node could not be opened after its new generation has begun.
        self.audit.check_log_against_ledger_head(&view)?;
        drop(self.unlock_hsm_half_of_root_if_needed(&view).await?);

        let proof = self.service.ledger.cluster_proof().ok_or(UnavailableReason::NotInitialized)?;
        let end = self.service.ledger.log_end().ok_or(UnavailableReason::NotInitialized)?;
        let no_custodians = InvalidRequest::FailedPrecondition(
            "this cluster has no custodians, and only custodians can let one node continue alone",
        );
        let custodians = self.service.read_custodians_record(&view).ok_or(no_custodians)?;

        self.check_majority_lost_with_retries(&end, stay).await?;
        let chain = (*self.service.ledger.config_chain()).clone();
        Ok(RecoverableState { source: RecoverySource::Survivor(end), chain, custodians, proof, snapshot: None })
    }

    /// The remaining nodes may have heard of a cluster config whose log entry was lost with the voters. They must forget that config, or
    /// they keep reporting it to each other forever.
    async fn forget_configs_if_no_remaining_node_has_them(&self) {
        let others = self.service.ledger.other_nodes();
        let own_count = self.service.ledger.status().config_chain_length;
        let statuses = join_all(others.iter().map(|node| self.service.query_node_status(*node))).await;

        let has_more = |node: &NodeStatusView| {
            !node.is_witness() && node.report.as_ref().is_some_and(|report| report.links > own_count)
        };
        if statuses.iter().any(has_more) || !self.forget_lost_configs_if_leaderless().await {
            return;
        }

        let request = peer::StatusRequest { forget_lost_configs: true, ..Default::default() };
        let tell =
            |node| self.service.call_peer::<_, peer::StatusResponse>(node, FrameKind::Status, &request, RETRY_DELAY);
        join_all(others.into_iter().map(tell)).await;
    }

    /// Forgets the cluster configs that this node has heard of but does not have. If a lost config was a seal-all, seals this node first.
    /// Does nothing and returns false if this node, or a member that it reaches, has had a leader recently.
    pub(crate) async fn forget_lost_configs_if_leaderless(&self) -> bool {
        if self.service.ledger.time_without_leader() < LEADER_SILENCE {
            return false;
        }

        if self.service.ledger.is_behind_seal_epoch() {
            self.end_ceremony_and_seal_on_request().await;
        }
        self.service.ledger.forget_configs_beyond_records();
        true
    }

    /// Refuses if another reachable node continues this config chain, or could continue it.
    pub(super) async fn check_no_recovery_blocker(
        &self,
        chain: &ConfigChain,
        end: Option<SnapshotLogId>,
        stay: &BTreeSet<NodeId>,
    ) -> Result<(), Error> {
        let recovery_blocker = self
            .service
            .ledger
            .find_recovery_blocker(chain, self.service.config.identity.public_key(), end, stay)
            .await;
        let Some(recovery_blocker) = recovery_blocker.filter(|_| !mutation!(OthersNotLookedFor)) else { return Ok(()) };

        tracing::warn!(?recovery_blocker, "this node must not continue alone");
        let (why, node) = match recovery_blocker {
            RecoveryBlocker::MajorityReachable => return Err(InvalidRequest::FailedPrecondition(NOT_LOST).into()),
            RecoveryBlocker::LongerLog(node) => (HAS_LONGER_LOG, node),
            RecoveryBlocker::BetterSurvivor(node) => ("still runs and has its disk: recover that node instead", node),
            RecoveryBlocker::VoterReturned(node) => {
                ("has come back, and may have found other voters: check the cluster's status there", node)
            }
            RecoveryBlocker::OtherMandate(node) => ("has a mandate already, and only one node may go on alone", node),
            RecoveryBlocker::LaterGeneration(node) => {
                ("belongs to a later generation: the cluster continues without this node", node)
            }
            RecoveryBlocker::StayingNodeSilent(node) => (SILENT, node),
            RecoveryBlocker::UnlistedMember(node) => ("still answers: add it to --with, or switch it off", node),
            RecoveryBlocker::UnverifiedTlsListener(node) => (TLS_WITHOUT_ANSWER, node),
            RecoveryBlocker::LeaderAlive(node) => (STILL_HAS_LEADER, node),
            RecoveryBlocker::LongerChain(node) => {
                ("has heard of changes that this node does not have: try again in ten seconds", node)
            }
        };
        Err(InvalidRequest::BlockedByNode(node, why).into())
    }

    /// Refuses to rehearse a restore if any node of that cluster is reachable.
    pub(super) async fn check_real_cluster_unreachable(&self, lineage: Lineage) -> Result<(), Error> {
        match self.service.ledger.find_reachable_node(lineage).await {
            Some(node) => Err(InvalidRequest::BlockedByNode(node, REAL_CLUSTER_REACHABLE).into()),
            None => Ok(()),
        }
    }

    /// Refuses if a majority of voters is still reachable, or if another survivor has a longer log or a mandate.
    async fn check_majority_lost(&self, end: &SnapshotLogId, stay: &BTreeSet<NodeId>) -> Result<(), Error> {
        let statuses =
            join_all(self.service.ledger.other_nodes().into_iter().map(|node| self.service.query_node_status(node)))
                .await;
        let mut reached: BTreeSet<NodeId> =
            statuses.iter().filter(|n| n.is_reachable_and_not_wiped()).map(|n| n.node).collect();
        reached.insert(self.service.config.node);

        // With a mandate, this node is the only voter, and so always a majority.
        if self.service.ledger.pending_mandate().is_none()
            && is_majority_of_every_voter_set(&self.service.ledger.status().voter_sets, &reached)
        {
            return Err(InvalidRequest::FailedPrecondition(NOT_LOST).into());
        }

        // Read the end of the log again. If this node was the leader, it may have written more entries meanwhile, and other nodes may
        // have received them.
        let end = self.service.ledger.log_end().map_or(*end, |now| now.max(*end));
        let further = |status: &peer::StatusResponse| {
            let theirs = SnapshotLogId {
                term: status.last_log_term,
                leader: status.last_log_leader,
                index: status.last_log_index,
            };
            theirs > end
        };
        let mut rivals = statuses.iter().filter(|node| !node.is_witness() || stay.contains(&node.node));
        if let Some(longer) = rivals.find(|node| node.report.as_ref().is_some_and(further)) {
            let why = if longer.is_witness() { WITNESS_HAS_LONGER_LOG } else { HAS_LONGER_LOG };
            return Err(InvalidRequest::BlockedByNode(longer.node, why).into());
        }

        self.check_no_recovery_blocker(&self.service.ledger.config_chain(), Some(end), stay).await
    }

    /// As [`Unsealer::check_majority_lost`], but retries while members that stay still count the lost leader as alive.
    async fn check_majority_lost_with_retries(
        &self,
        end: &SnapshotLogId,
        stay: &BTreeSet<NodeId>,
    ) -> Result<(), Error> {
        let until = runtime::now() + LEADER_SILENCE + RETRY_DELAY;
        loop {
            match self.check_majority_lost(end, stay).await {
                Err(Error::InvalidRequest(InvalidRequest::BlockedByNode(_, STILL_HAS_LEADER)))
                    if !stay.is_empty() && until.remaining() > Duration::ZERO =>
                {
                    runtime::sleep(RETRY_DELAY).await;
                }
                lost => return lost,
            }
        }
    }
}
