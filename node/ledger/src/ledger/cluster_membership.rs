//! Which cluster a node belongs to, and its other members: init, join, restore, recovery mode.

use super::{Ledger, LedgerParts};
use crate::discovery::DiscoveredCluster;
use crate::machine::compute_lineage;
use crate::raft::restore::{RestoreFailed, SnapshotRestore};
use crate::raft::snapshot::log_id_to_header_form;
use crate::recovery;
use crate::timers::SLOW_DISKS_WAIT;
use crate::types::{ClusterProof, FatalError, InitializeFailed, PinRefused};
use crate::{MemberAnswer, RecoveryBlocker};
use claviger_core::cluster::address::AddressAnnouncement;
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::cluster::member_list::{Genesis, MemberList};
use claviger_core::custody::mandate::{SignedMandate, SnapshotLogId};
use claviger_core::name::{Lineage, NodeId, Segment, VerifyingKey};
use claviger_env::disk::DiskFailed;
use claviger_env::network::PeerCallFailed;
use claviger_env::runtime;
use openraft::EmptyNode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A cluster that this node may join. Another node has described it, and this node has verified the description.
pub struct JoinableCluster(DiscoveredCluster);

impl JoinableCluster {
    pub fn member_list(&self) -> Option<&MemberList> {
        self.0.newer_chain.chain.member_list()
    }

    /// Returns the cluster's genesis. The cluster's lineage is the hash of this genesis.
    pub fn genesis(&self) -> Option<&Genesis> {
        self.0.newer_chain.chain.signed_genesis().map(|signed_genesis| &signed_genesis.genesis)
    }
}

impl Ledger {
    pub fn pinned_genesis(&self) -> Option<Genesis> {
        self.0.files.pinned_genesis()
    }

    pub fn lineage(&self) -> Option<Lineage> {
        self.0.peers.lineage()
    }

    /// Pins a genesis durably. Pinning the same genesis again succeeds. Until a genesis is pinned, this node refuses all frames from
    /// peers.
    pub async fn pin_genesis(&self, genesis: &Genesis) -> Result<Lineage, PinRefused> {
        let parts = self.0.clone();
        let genesis = genesis.clone();
        run_uncancellable(async move { parts.pin_genesis(genesis).await }).await
    }

    /// Asks the node at `address` to describe its cluster, which this node does not belong to yet. The answer is verified starting from
    /// `lineage`.
    pub async fn discover_cluster(&self, address: &str, lineage: Lineage) -> Result<JoinableCluster, PeerCallFailed> {
        self.0.discovery.discover_cluster(address, lineage).await.map(JoinableCluster)
    }

    /// Durably pins the cluster's genesis. The newest member list must name this node with this disk. A repeated call succeeds.
    pub async fn join_cluster(&self, cluster: JoinableCluster) -> Result<Lineage, PinRefused> {
        let parts = self.0.clone();
        run_uncancellable(async move { parts.join_cluster(cluster).await }).await
    }

    /// Returns a proof of the cluster's config that others can verify. Returns `None` before the cluster is initialized.
    pub fn cluster_proof(&self) -> Option<ClusterProof> {
        self.0.discovery.cluster_proof()
    }

    /// The newest member list that this node has verified. The node's records may hold an older list.
    pub fn member_list(&self) -> Option<MemberList> {
        self.0.peers.member_list()
    }

    /// True if the node with this key was a member and is retired.
    pub fn is_retired_key(&self, key: &VerifyingKey) -> bool {
        self.0.peers.is_retired_key(key)
    }

    /// Nodes that this node could ask: the members, and configured nodes that are not retired.
    pub fn other_nodes(&self) -> BTreeSet<NodeId> {
        self.0.peers.other_members_and_configured_nodes()
    }

    /// Returns the peer address that a node has announced, or its configured address if it has announced none.
    pub fn address_of_node(&self, node: NodeId) -> Option<String> {
        self.0.peers.address(node)
    }

    /// The latest address announcements of all members, including this node.
    pub fn address_announcements(&self) -> Vec<AddressAnnouncement> {
        self.0.peers.active_member_announcements()
    }

    /// Sets the address that this node announces to its peers.
    pub fn set_own_announcement(&self, announcement: AddressAnnouncement) {
        self.0.peers.set_own_announcement(announcement);
    }

    /// Sets the location that this node reports to its peers.
    pub fn set_own_location(&self, location: Option<Segment>) {
        self.0.peers.set_location(self.0.peers.own_node_id(), location);
    }

    /// The location that a node last reported.
    pub fn location_of_node(&self, node: NodeId) -> Option<Segment> {
        self.0.peers.location(node)
    }

    /// Unpins the genesis of a failed init. Refused once the log or the state machine holds a cluster init. If Raft has
    /// already begun, the observer receives [`FatalError::Abandoned`], and the next start clears what Raft has written.
    pub async fn abandon_genesis(&self) -> Result<(), PinRefused> {
        let parts = self.0.clone();
        run_uncancellable(async move { parts.abandon_genesis().await }).await
    }

    /// Returns true if the log holds a batch (not only blank and membership entries), or if the state machine has applied a batch. From
    /// that point on, the genesis cannot be abandoned.
    pub fn has_init_begun(&self) -> bool {
        self.0.log.contains_txn_batch() || self.0.shared_state.machine.lock().is_initialized()
    }

    /// Initializes Raft with these voters. Call this once, on one node only, after all voters have pinned the genesis.
    pub async fn initialize_raft(&self, voters: &BTreeSet<NodeId>) -> Result<(), InitializeFailed> {
        if self.lineage().is_none() || !self.0.peers.are_all_members(voters.iter().map(|v| v.0)) {
            return Err(InitializeFailed::NotInitialized);
        }

        self.wait_for_rollback_check().await?;
        let members: BTreeMap<u64, EmptyNode> = voters.iter().map(|v| (v.0, EmptyNode {})).collect();
        self.0.raft.initialize(members).await.map_err(|failed| match failed.api_error() {
            Some(_) => InitializeFailed::AlreadyInitialized,
            None => InitializeFailed::Stopped,
        })
    }

    /// Waits for the rollback check to pass. A node runs this check even if it starts during a cluster init.
    async fn wait_for_rollback_check(&self) -> Result<(), InitializeFailed> {
        let mut answered = self.0.rollback_check.passed.subscribe();
        match runtime::timeout(SLOW_DISKS_WAIT, answered.wait_for(|answered| answered.then_some(()))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(InitializeFailed::Stopped),
            Err(_) => Err(InitializeFailed::NotInitialized),
        }
    }

    /// Begins to restore a snapshot from a file. Only for a node that belongs to no cluster.
    ///
    /// # Errors
    /// If the node belongs to a cluster, or is already receiving a snapshot.
    pub async fn begin_restore(&self) -> Result<SnapshotRestore, RestoreFailed> {
        let parts = &self.0;
        let _guard = parts.genesis_lock.lock().await;
        if parts.files.pinned_genesis().is_some() || self.has_init_begun() || !parts.log.is_empty() {
            return Err(RestoreFailed::NotEmpty);
        }

        let staging = parts.snapshot_receiver.try_lock_staging().map_err(|_| RestoreFailed::NotEmpty)?;
        SnapshotRestore::begin(parts.disk.clone(), parts.shared_state.clone(), staging).await
    }

    /// Stores a mandate for this node durably, and halts the node: the observer receives [`FatalError::Mandated`]. The node carries out
    /// the mandate at its next start.
    ///
    /// # Errors
    /// If the disk fails, which stops the node.
    pub async fn store_mandate_and_halt(&self, mandate: SignedMandate) -> Result<(), DiskFailed> {
        let parts = self.0.clone();
        let storing = runtime::spawn(async move {
            let _guard = parts.genesis_lock.lock().await;
            let stored = recovery::store_mandate(&*parts.disk, mandate).await;
            parts.halt.halt(match &stored {
                Ok(()) => FatalError::Mandated,
                Err(failed) => FatalError::Disk(failed.clone()),
            });
            stored
        });

        let ended =
            || DiskFailed { operation: "storing the custodians' mandate", cause: "the node is shutting down".into() };
        storing.await.unwrap_or_else(|_| Err(ended()))
    }

    /// Returns the mandate that makes this node the only voter. Returns `None` once the mandate's generation has begun.
    pub fn pending_mandate(&self) -> Option<SignedMandate> {
        self.0.peers.pending_mandate().cloned()
    }

    /// Returns a reason why this node must not recover the cluster from `chain`, either alone or with only the nodes in `stay`. `own`
    /// is this node's identity key. `end` is the end of this node's log, if the recovery would use that log. Asks every known node, and
    /// waits up to two seconds.
    pub async fn find_recovery_blocker(
        &self,
        chain: &ConfigChain,
        own: VerifyingKey,
        end: Option<SnapshotLogId>,
        stay: &BTreeSet<NodeId>,
    ) -> Option<RecoveryBlocker> {
        self.0.discovery.find_recovery_blocker(chain, own, end, stay).await
    }

    /// What the last [`Ledger::find_recovery_blocker`] found at the addresses of the members.
    pub fn member_answers_of_recovery_check(&self) -> Vec<MemberAnswer> {
        self.0.discovery.member_answers.lock().clone()
    }

    /// Returns the number of committed log entries that this node lacks, as reported by leaders and by members that heard from a
    /// leader. The true number may be higher.
    pub fn missing_committed_entry_count(&self) -> u64 {
        let end = self.log_end().map_or(0, |end| end.index);
        self.0.discovery.leaders.committed_index().saturating_sub(end)
    }

    /// Returns a reachable node of this cluster, if there is one. Waits up to two seconds.
    pub async fn find_reachable_node(&self, lineage: Lineage) -> Option<NodeId> {
        self.0.discovery.find_reachable_node(lineage).await
    }

    pub fn is_restore_rehearsal(&self) -> bool {
        self.0.peers.is_restore_rehearsal()
    }

    pub fn log_end(&self) -> Option<SnapshotLogId> {
        self.0.log.last_log_id().as_ref().map(log_id_to_header_form)
    }

    /// Returns the revision and cluster time that this node reaches if it applies its whole log, as it does in a recovery. The
    /// current state can be behind that point for two reasons. The node may not have heard of the last commits. And after a crash,
    /// the newest applied changes are missing until there is a leader.
    pub fn state_at_log_end(&self) -> claviger_core::cluster::state::AppliedState {
        let entries = crate::raft::unapplied::read_unapplied_entries(&self.0.log, self.view().0.applied_index);
        self.0.shared_state.machine.lock().preview_applied_state(entries)
    }

    /// Returns true if this node has verified a config chain from other nodes that is newer than the chain in its own records.
    pub fn is_behind_config_chain(&self) -> bool {
        self.0.peers.chain_if_newer_than_records().is_some()
    }

    /// Forgets the verified configs that came from other nodes and are not in this node's records.
    pub fn forget_configs_beyond_records(&self) {
        self.0.peers.forget_newer_chain();
    }

    /// Returns true if the verified config chain from other nodes shows a cluster-wide seal that this node has not applied yet.
    pub fn is_behind_seal_epoch(&self) -> bool {
        let seal_epoch = |chain: &ConfigChain| chain.newest_config().map(|signed| signed.config.seal_epoch);
        let newer = self.0.peers.chain_if_newer_than_records();
        newer.is_some_and(|newer| seal_epoch(&newer.chain) > seal_epoch(&self.config_chain()))
    }

    /// Genesis, config chain and member list from this node's records.
    pub fn config_chain(&self) -> Arc<ConfigChain> {
        self.view().0.chain.clone()
    }
}

impl LedgerParts {
    async fn pin_genesis(&self, genesis: Genesis) -> Result<Lineage, PinRefused> {
        let _guard = self.genesis_lock.lock().await;
        self.files.pin_genesis(&self.config, &genesis).await?;
        let lineage = compute_lineage(&genesis);

        self.reset_disk_facts_if_other_lineage(lineage).await?;
        self.peers.set_pinned_genesis(Some(genesis));
        Ok(lineage)
    }

    /// Clears the rollback check's data about other nodes' disks when a different genesis is pinned, because that data is valid for
    /// only one cluster.
    async fn reset_disk_facts_if_other_lineage(&self, lineage: Lineage) -> Result<(), PinRefused> {
        if self.peers.lineage() == Some(lineage) {
            return Ok(());
        }

        let cleared = self.rollback_check.memory.clear_and_set_lineage(Some(lineage)).await;
        cleared.map_err(PinRefused::Disk).inspect_err(|failed| self.halt_on_disk_error(failed))
    }

    async fn join_cluster(&self, cluster: JoinableCluster) -> Result<Lineage, PinRefused> {
        let DiscoveredCluster { newer_chain, announced } = cluster.0;

        let _guard = self.genesis_lock.lock().await;
        let genesis = self.files.pin_genesis_for_join(&self.config, &newer_chain, &announced).await?;
        let lineage = compute_lineage(&genesis);
        self.reset_disk_facts_if_other_lineage(lineage).await?;

        let needs_rollback_check = self.peers.lineage() != Some(lineage);
        if needs_rollback_check {
            self.rollback_check.suspend_participation();
        }

        self.peers.set_pinned_genesis(Some(genesis));
        self.peers.set_chain_if_newer(newer_chain);
        for announcement in announced {
            self.peers.store_announcement_if_from_member(announcement);
        }

        if needs_rollback_check {
            self.tasks.lock().push(runtime::spawn(self.rollback_check.clone().query_members_and_check_own_disk()));
        }
        Ok(lineage)
    }

    /// Closes the log first, so that nothing can be appended after the checks.
    async fn abandon_genesis(&self) -> Result<(), PinRefused> {
        let _guard = self.genesis_lock.lock().await;
        if self.files.pinned_genesis().is_none() && self.log.is_closed_for_appends() {
            return Ok(());
        }

        if !self.log.close_for_appends_unless_has_batch() {
            return Err(PinRefused::InitBegun);
        }
        if self.shared_state.machine.lock().is_initialized() {
            self.log.reopen_for_appends();
            return Err(PinRefused::InitBegun);
        }

        if self.log.is_empty() { self.unpin_genesis().await } else { self.abandon_init_and_halt().await }
    }

    async fn unpin_genesis(&self) -> Result<(), PinRefused> {
        self.files.unpin_genesis().await.inspect_err(|failed| self.halt_on_disk_error(failed))?;
        self.peers.set_pinned_genesis(None);
        self.log.reopen_for_appends();
        Ok(())
    }

    async fn abandon_init_and_halt(&self) -> Result<(), PinRefused> {
        self.files.abandon_genesis().await.inspect_err(|failed| self.halt_on_disk_error(failed))?;
        self.peers.set_pinned_genesis(None);
        self.halt.halt(FatalError::Abandoned);
        Ok(())
    }

    fn halt_on_disk_error(&self, failed: &PinRefused) {
        if let PinRefused::Disk(failed) = failed {
            self.halt.halt(FatalError::Disk(failed.clone()));
        }
    }
}

/// Runs `work` in a task of its own, so that it completes even if the caller is dropped.
async fn run_uncancellable<T: Send + 'static>(
    work: impl Future<Output = Result<T, PinRefused>> + Send + 'static,
) -> Result<T, PinRefused> {
    let ended = DiskFailed { operation: "changing the genesis", cause: "the node is shutting down".into() };
    runtime::spawn(work).await.unwrap_or(Err(PinRefused::Disk(ended)))
}
