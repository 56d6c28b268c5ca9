//! Which cluster a node belongs to, and its other members: init, join, restore, recovery mode.

use super::{Ledger, Parts};
use crate::discovery::Discovered;
use crate::machine::lineage_of;
use crate::raft::restore::{RestoreFailed, Restoring};
use crate::raft::snapshot::place_of;
use crate::recovery;
use crate::types::{Fatal, InitializeFailed, PinRefused, Proof};
use crate::{MemberAnswer, RecoveryBlocker};
use claviger_core::address::Announcement;
use claviger_core::config_chain::ConfigChain;
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::member_list::{Genesis, MemberList};
use claviger_core::name::{Lineage, NodeId, Segment, VerifyingKey};
use claviger_core::snapshot::LogPlace;
use claviger_env::disk::DiskFailed;
use claviger_env::network::CallFailed;
use claviger_env::runtime;
use openraft::EmptyNode;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Longest wait for the rollback check before Raft is initialized.
const ANSWERED_WAIT: Duration = Duration::from_secs(10);

/// A cluster that this node may join, as another node has described and proven it.
pub struct Met(Discovered);

impl Met {
    pub fn roster(&self) -> Option<&MemberList> {
        self.0.ahead.chain.roster()
    }

    /// The lineage is the hash of this genesis.
    pub fn genesis(&self) -> Option<&Genesis> {
        self.0.ahead.chain.signed_genesis().map(|founding| &founding.genesis)
    }
}

impl Ledger {
    pub fn genesis(&self) -> Option<Genesis> {
        self.0.files.genesis()
    }

    pub fn lineage(&self) -> Option<Lineage> {
        self.0.peers.lineage()
    }

    /// Pins a genesis durably. Pinning the same one again succeeds. Until then this node refuses all frames of peers.
    pub async fn pin_genesis(&self, genesis: &Genesis) -> Result<Lineage, PinRefused> {
        let (parts, genesis) = (self.0.clone(), genesis.clone());
        to_the_end(async move { parts.pin(genesis).await }).await
    }

    /// Learns about a cluster that this node does not belong to yet, from the node at `address`. The answer must prove itself from
    /// the lineage on.
    pub async fn meet(&self, address: &str, lineage: Lineage) -> Result<Met, CallFailed> {
        self.0.discovery.meet(address, lineage).await.map(Met)
    }

    /// Pins the genesis of a cluster whose newest member list has this node with this disk, durably. Doing it again succeeds.
    pub async fn join(&self, met: Met) -> Result<Lineage, PinRefused> {
        let parts = self.0.clone();
        to_the_end(async move { parts.join(met).await }).await
    }

    /// Proves the cluster's config to others. `None` before the cluster init.
    pub fn proof(&self) -> Option<Proof> {
        self.0.discovery.proof()
    }

    /// The newest member list that this node has proven. Its records may be behind it.
    pub fn roster(&self) -> Option<MemberList> {
        self.0.peers.roster()
    }

    /// True if the node with this key was a member and is retired.
    pub fn has_left(&self, key: &VerifyingKey) -> bool {
        self.0.peers.has_left(key)
    }

    /// Nodes that this node could ask: the members, and configured nodes that are not retired.
    pub fn others(&self) -> BTreeSet<NodeId> {
        self.0.peers.others()
    }

    /// The address where a node listens for its peers: as it announced, else as configured.
    pub fn address(&self, node: NodeId) -> Option<String> {
        self.0.peers.address(node)
    }

    /// The latest address announcements of all members, including this node.
    pub fn announcements(&self) -> Vec<Announcement> {
        self.0.peers.announcements()
    }

    /// Sets the address that this node announces to its peers.
    pub fn announce(&self, said: Announcement) {
        self.0.peers.announce(said);
    }

    /// Sets the location that this node reports to its peers.
    pub fn locate(&self, location: Option<Segment>) {
        self.0.peers.locate(self.0.peers.node(), location);
    }

    /// The location that a node last reported.
    pub fn location(&self, node: NodeId) -> Option<Segment> {
        self.0.peers.location(node)
    }

    /// Unpins the genesis of a failed init. Refused once the log or the state machine holds a cluster init. If Raft has already
    /// begun, the observer receives [`Fatal::Abandoned`], and the next start clears what Raft has written.
    pub async fn abandon_genesis(&self) -> Result<(), PinRefused> {
        let parts = self.0.clone();
        to_the_end(async move { parts.abandon().await }).await
    }

    /// True if the log holds a batch (not only blank and membership entries), or the state machine has applied one. The genesis
    /// cannot be abandoned then.
    pub fn init_begun(&self) -> bool {
        self.0.log.begun() || self.0.shared_state.machine.lock().begun()
    }

    /// Initializes Raft with these voters: once, on one node, after all of them have pinned the genesis.
    pub async fn initialize(&self, voters: &BTreeSet<NodeId>) -> Result<(), InitializeFailed> {
        if self.lineage().is_none() || !self.0.peers.knows_all(voters.iter().map(|v| v.0)) {
            return Err(InitializeFailed::NotInitialized);
        }
        self.answered().await?;
        let members: BTreeMap<u64, EmptyNode> = voters.iter().map(|v| (v.0, EmptyNode {})).collect();
        self.0.raft.initialize(members).await.map_err(|failed| match failed.api_error() {
            Some(_) => InitializeFailed::Begun,
            None => InitializeFailed::Stopped,
        })
    }

    /// Waits for the rollback check, which also runs on a node that starts during an init.
    async fn answered(&self) -> Result<(), InitializeFailed> {
        let mut answered = self.0.rollback_check.answered.subscribe();
        match runtime::timeout(ANSWERED_WAIT, answered.until(|answered| answered.then_some(()))).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(InitializeFailed::Stopped),
            Err(_) => Err(InitializeFailed::NotInitialized),
        }
    }

    /// Begins to restore a snapshot from a file. Only for a node that belongs to no cluster.
    ///
    /// # Errors
    /// If the node belongs to a cluster, or is already receiving a snapshot.
    pub async fn restore(&self) -> Result<Restoring, RestoreFailed> {
        let parts = &self.0;
        let _turn = parts.pinning.lock().await;
        if parts.files.genesis().is_some() || self.init_begun() || !parts.log.is_empty() {
            return Err(RestoreFailed::NotEmpty);
        }
        let staging = parts.snapshot_receiver.staging().map_err(|_| RestoreFailed::NotEmpty)?;
        Restoring::begin(parts.disk.clone(), parts.shared_state.clone(), staging).await
    }

    /// Stores a mandate for this node, durably. The observer receives [`Fatal::Mandated`]: the next start carries it
    /// out.
    ///
    /// # Errors
    /// If the disk fails, which stops the node.
    pub async fn succeed(&self, mandate: SignedRecoveryGrant) -> Result<(), DiskFailed> {
        let parts = self.0.clone();
        let keeping = runtime::spawn(async move {
            let _turn = parts.pinning.lock().await;
            let kept = recovery::keep(&*parts.disk, mandate).await;
            parts.halt.halt(match &kept {
                Ok(()) => Fatal::Mandated,
                Err(failed) => Fatal::Disk(failed.clone()),
            });
            kept
        });
        let ended = || DiskFailed { doing: "keeping the custodians' mandate", cause: "the node is ending".into() };
        keeping.await.unwrap_or_else(|_| Err(ended()))
    }

    /// The mandate under which this node votes alone. `None` once the generation that it allows has begun.
    pub fn recovery_grant(&self) -> Option<SignedRecoveryGrant> {
        self.0.peers.recovery_grant().cloned()
    }

    /// Why this node, with identity key `own`, must not continue alone from `chain`, or only with the nodes that `stay`. `end` is
    /// the end of its log, if it would continue with that. Asks every known node, and waits two seconds at most.
    pub async fn recovery_blocker(
        &self,
        chain: &ConfigChain,
        own: VerifyingKey,
        end: Option<LogPlace>,
        stay: &BTreeSet<NodeId>,
    ) -> Option<RecoveryBlocker> {
        self.0.discovery.recovery_blocker(chain, own, end, stay).await
    }

    /// What the last [`Ledger::recovery_blocker`] found at the addresses of the members.
    pub fn member_answers(&self) -> Vec<MemberAnswer> {
        self.0.discovery.member_answers.lock().clone()
    }

    /// Number of committed log entries that this node lacks, as reported by leaders and by members that heard one. There may be
    /// more.
    pub fn missing_entries(&self) -> u64 {
        let end = self.log_end().map_or(0, |end| end.index);
        self.0.discovery.leaders.committed().saturating_sub(end)
    }

    /// A reachable node of this cluster, if there is one. Waits two seconds at most.
    pub async fn living(&self, lineage: Lineage) -> Option<NodeId> {
        self.0.discovery.living(lineage).await
    }

    pub fn is_rehearsal(&self) -> bool {
        self.0.peers.is_rehearsal()
    }

    pub fn log_end(&self) -> Option<LogPlace> {
        self.0.log.last().as_ref().map(place_of)
    }

    /// True if other nodes have proven more of the config chain than this node's records hold.
    pub fn is_behind_its_chain(&self) -> bool {
        self.0.peers.ahead().is_some()
    }

    /// Genesis, config chain and member list from this node's records.
    pub fn chain(&self) -> Arc<ConfigChain> {
        self.view().0.chain.clone()
    }
}

impl Parts {
    async fn pin(&self, genesis: Genesis) -> Result<Lineage, PinRefused> {
        let _turn = self.pinning.lock().await;
        self.files.pin(&self.config, &genesis).await?;
        let lineage = lineage_of(&genesis);
        self.remember_of(lineage).await?;
        self.peers.pin(Some(genesis));
        Ok(lineage)
    }

    /// The rollback check's data about other disks belongs to one cluster. It is cleared when another genesis is pinned.
    async fn remember_of(&self, lineage: Lineage) -> Result<(), PinRefused> {
        if self.peers.lineage() == Some(lineage) {
            return Ok(());
        }
        self.rollback_check
            .memory
            .forget(Some(lineage))
            .await
            .map_err(PinRefused::Disk)
            .inspect_err(|failed| self.lost(failed))
    }

    async fn join(&self, Met(Discovered { ahead, announced }): Met) -> Result<Lineage, PinRefused> {
        let _turn = self.pinning.lock().await;
        let genesis = self.files.pin_joined(&self.config, &ahead, &announced).await?;
        let lineage = lineage_of(&genesis);
        self.remember_of(lineage).await?;
        let asks = self.peers.lineage() != Some(lineage);
        if asks {
            self.rollback_check.hold_back();
        }
        self.peers.pin(Some(genesis));
        self.peers.run_ahead(ahead);
        announced.into_iter().for_each(|said| self.peers.handle_address(said));
        if asks {
            self.tasks.lock().push(runtime::spawn(self.rollback_check.clone().ask()));
        }
        Ok(lineage)
    }

    /// Closes the log first, so that nothing can be appended after the checks.
    async fn abandon(&self) -> Result<(), PinRefused> {
        let _turn = self.pinning.lock().await;
        if self.files.genesis().is_none() && self.log.closed() {
            return Ok(());
        }
        if !self.log.close() {
            return Err(PinRefused::Begun);
        }
        if self.shared_state.machine.lock().begun() {
            self.log.reopen();
            return Err(PinRefused::Begun);
        }
        if self.log.is_empty() { self.unpin().await } else { self.end_init().await }
    }

    async fn unpin(&self) -> Result<(), PinRefused> {
        self.files.unpin().await.inspect_err(|failed| self.lost(failed))?;
        self.peers.pin(None);
        self.log.reopen();
        Ok(())
    }

    async fn end_init(&self) -> Result<(), PinRefused> {
        self.files.abandon().await.inspect_err(|failed| self.lost(failed))?;
        self.peers.pin(None);
        self.halt.halt(Fatal::Abandoned);
        Ok(())
    }

    fn lost(&self, failed: &PinRefused) {
        if let PinRefused::Disk(failed) = failed {
            self.halt.halt(Fatal::Disk(failed.clone()));
        }
    }
}

/// Runs `work` in a task of its own, so that it completes even if the caller is dropped.
async fn to_the_end<T: Send + 'static>(
    doing: impl Future<Output = Result<T, PinRefused>> + Send + 'static,
) -> Result<T, PinRefused> {
    let ended = DiskFailed { doing: "changing the genesis", cause: "the node is ending".into() };
    runtime::spawn(doing).await.unwrap_or(Err(PinRefused::Disk(ended)))
}
