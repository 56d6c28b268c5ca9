//! The unseal ceremony that this node hosts: its one-time key, the accepted shares, and the opening once there are enough.

use super::handover::{HELLO_WAIT, ShareAge, TRANSFER_RETRY_WINDOW, TransferReason};
use super::{OfferShareOutcome, Unsealer};
use claviger_core::audit::OpenedBy;
use claviger_core::cluster::config::ClusterConfig;
use claviger_core::cluster::member_list::Custodians;
use claviger_core::crypto::SigningKey;
use claviger_core::crypto::kem::KemSecret;
use claviger_core::custody::ceremony::{
    AcceptedShare, Ceremony, CeremonyKey, CeremonyProgress, PossessionProof, PresenceProof, SignedCeremonyKey,
};
use claviger_core::custody::key_slot::{RootKey, RootKeyHalf, SlotKek, SlotKind};
use claviger_core::custody::key_transport;
use claviger_core::custody::share::{Share, ShareContext};
use claviger_core::custody::transcript::{PresentedShare, Transcript};
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, InvalidRequest, ShareRefusalReason, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::{CeremonyId, Identity};
use claviger_core::secret::Secret32;
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use std::sync::Arc;
use std::time::Duration;
use tracing::Instrument;

/// How long a ceremony waits for its shares, in milliseconds.
pub(super) const CEREMONY_MS: u64 = 3_600_000;

/// A ceremony that this node hosts. It exists only in memory, and is wiped when it ends. The shares are not copied to other nodes,
/// because an attacker could then get them by stealing any one of several hosts. If this node is lost, custodians offer their shares
/// again.
pub struct HostedCeremony {
    ceremony: Ceremony,
    signed_key: SignedCeremonyKey,
    secret: KemSecret,
    /// The custodians whose shares it accepts.
    custodians: Custodians,
    /// When the shares were offered. None before the first one.
    share_age: Option<ShareAge>,
    /// True if this node could not open when the last share arrived. The node then hides the ceremony, so that custodians start one on
    /// another node. It also forwards the shares that it holds to that node.
    pub(crate) stuck: bool,
}

/// A share that is offered to a ceremony.
pub struct ShareOffer {
    pub ceremony: CeremonyId,
    /// The x coordinate of the share.
    pub index: u8,
    /// Encrypted to the ceremony's one-time key.
    pub sealed_share: Vec<u8>,
    /// Proofs that the custodian holds the share and is present.
    pub proofs: PossessionProof,
    /// The custodian that offers it.
    pub bearer: Identity,
    /// Set if the host of another ceremony forwarded the share. The value is an upper bound on the time since the share was offered to
    /// that host.
    pub passed_on: Option<Duration>,
}

/// The result of an accepted share.
struct AcceptedShareOutcome {
    progress: CeremonyProgress,
    /// Set if this was the last share needed. Holds the combined secret, and the transcript to store.
    complete: Option<(Secret32, Transcript)>,
    /// The seal epoch of the ceremony.
    seal_epoch: u64,
    share_age: ShareAge,
}

impl HostedCeremony {
    /// What custodians' tools need to verify the ceremony and to encrypt their shares.
    pub fn signed_key(&self) -> &SignedCeremonyKey {
        &self.signed_key
    }

    pub fn progress(&self) -> CeremonyProgress {
        self.ceremony.progress()
    }

    pub fn is_expired(&self, now: UnixMs) -> bool {
        self.ceremony.is_expired(now)
    }

    pub fn has_id(&self, id: &CeremonyId) -> bool {
        self.ceremony.progress().id == *id
    }

    /// See [`Ceremony::share_proofs_for_transcript`].
    pub fn presented_shares(&self) -> Vec<PresentedShare> {
        self.ceremony.share_proofs_for_transcript()
    }

    /// See [`Ceremony::accepted_shares_with_proofs`].
    pub fn shares(&self) -> impl Iterator<Item = (&AcceptedShare, &Share, &PresenceProof)> {
        self.ceremony.accepted_shares_with_proofs()
    }

    /// Returns true if the ceremony has expired or has enough shares.
    pub fn is_expired_or_complete(&self, now: UnixMs) -> bool {
        self.is_expired(now) || self.ceremony.is_complete()
    }

    /// The time since the first share was offered.
    pub(super) fn first_share_age(&self, now: Duration) -> Duration {
        self.share_age.map_or(Duration::ZERO, |share_age| share_age.first_share_age(now))
    }

    /// Returns true if this ceremony's last share was offered before the last share that `then` describes. The comparison allows for the
    /// age in `then` being too high by up to [`HELLO_WAIT`].
    pub(super) fn last_share_is_older_than(&self, then: ShareAge, now: Duration) -> bool {
        self.share_age.is_some_and(|ours| ours.last_share_age(now) + HELLO_WAIT >= then.last_share_age(now))
    }

    /// The number of accepted shares, while the ceremony waits for more.
    pub fn accepted_share_count_while_waiting(&self, now: UnixMs) -> Option<usize> {
        (!self.is_expired_or_complete(now)).then(|| self.progress().accepted.len())
    }

    /// Returns true if the ceremony belongs to the current generation and seal epoch, and its custodians' shares are still valid. As a
    /// result, a seal-all or a change of shares ends every earlier ceremony.
    pub fn is_valid_for_config(&self, config: &ClusterConfig) -> bool {
        let key = &self.signed_key.key;
        key.lineage == config.lineage
            && key.generation == config.generation
            && key.seal_epoch == config.seal_epoch
            && key.custodians == config.custodians
    }

    /// The list of custodians that took part, signed by this node.
    fn signed_transcript(&self, identity: &SigningKey) -> Transcript {
        Transcript::sign(
            self.signed_key.clone(),
            self.custodians.clone(),
            self.ceremony.share_proofs_for_transcript(),
            identity,
        )
    }

    fn decrypt_and_add_share(&mut self, now: UnixMs, offer: &ShareOffer) -> Result<CeremonyProgress, Error> {
        let index = offer.index;
        let bearer = &offer.bearer;
        self.ceremony.precheck_offer(now, &offer.ceremony, bearer, index)?;

        let unreadable = || self.ceremony.build_refusal(index, bearer, ShareRefusalReason::Unreadable);
        let share = key_transport::open_share(&self.signed_key.key, &self.secret, bearer, index, &offer.sealed_share);
        let share = share.ok_or_else(unreadable)?;
        Ok(self.ceremony.offer_share(now, &offer.ceremony, bearer, index, share, &offer.proofs)?)
    }
}

impl Unsealer {
    /// Hosts a new ceremony, unless this node hosts one already.
    pub(crate) fn host_ceremony_unless_running(&self, opener: &Identity, view: &LedgerView) -> Result<(), Error> {
        let now = self.service.env.clock.now();
        let mut hosted = self.ceremony.lock();
        let config = &view.newest_config().ok_or(UnavailableReason::NotInitialized)?.config;
        if let Some(open) = hosted.as_mut().filter(|c| !c.is_expired_or_complete(now) && c.is_valid_for_config(config))
        {
            open.stuck = false;
            return Ok(());
        }

        let custodians =
            self.service.read_custodians_record(view).ok_or(InternalError("there is no record of custodians"))?;
        let secret = KemSecret::from_seed(Secret32::from_fresh(entropy::draw_fresh(&*self.service.env.entropy)));
        let key = CeremonyKey {
            lineage: config.lineage,
            generation: config.generation,
            seal_epoch: config.seal_epoch,
            custodians: config.custodians,
            opener: opener.clone(),
            opened: now,
            host: self.service.config.node,
            incarnation: self.service.ledger.start_count(),
            expires: now.plus_ms(CEREMONY_MS),
            public: secret.public_key(),
        };

        let ceremony = Ceremony::for_custodians(key.clone(), &custodians)
            .map_err(|_| InternalError("the custodians record has an invalid threshold or number of shares"))?;
        let signed_key = key.sign(&self.service.config.identity);
        *hosted = Some(HostedCeremony { ceremony, signed_key, secret, custodians, share_age: None, stuck: false });
        Ok(())
    }

    /// Accepts a share for the ceremony on this node. With the last share, unlocks the root key, opens this node, and then opens every
    /// peer that proves its identity.
    #[tracing::instrument(name = "ceremony", level = "error", skip_all, fields(id = %offer.ceremony))]
    pub(crate) async fn accept_share_and_try_open(
        self: &Arc<Self>,
        offer: &ShareOffer,
        view: &LedgerView,
    ) -> Result<OfferShareOutcome, Error> {
        // Check this before accepting the share. If the check fails, the custodian can offer the share again, here or to another node.
        let by_hsm = self.check_openable_and_unlock_hsm_half(view).await?;
        let seal_count = self.seal_history.lock().seals_since_start();

        let AcceptedShareOutcome { progress, complete, seal_epoch, share_age } = self.add_share_to_ceremony(offer)?;
        *self.initialized.lock() = None;
        tracing::info!(index = offer.index, bearer = %offer.bearer, "a share was accepted");

        let Some((unsealing, transcript)) = complete else {
            return Ok(OfferShareOutcome { progress, opened_nodes: Vec::new() });
        };
        let root = self.unlock_newest_root(&unsealing, by_hsm, view).await?;
        drop(unsealing);

        let after_restart = !self.service.seal.is_open() && !self.auto_unseal.requires_custodians();

        // The shares are now used up, so the opening must continue even if the caller who sent the last share disconnects.
        let unsealer = self.clone();
        let opening = runtime::spawn(
            async move { unsealer.finish_any_recovery_and_open(root, seal_epoch, seal_count, share_age).await }
                .in_current_span(),
        );
        opening.await.map_err(|_| UnavailableReason::Stopping)??;

        let unsealer = self.clone();
        let handing = runtime::spawn(async move {
            unsealer
                .send_root_to_all_members(TransferReason::Ceremony { after_restart }, share_age, TRANSFER_RETRY_WINDOW)
                .await
        });
        let unsealer = Arc::downgrade(self);
        drop(runtime::spawn(Unsealer::store_transcript_with_retries(unsealer, transcript)));

        let mut opened_nodes = handing.await.unwrap_or_default();
        opened_nodes.push(self.service.config.node);
        opened_nodes.sort_unstable();
        Ok(OfferShareOutcome { progress, opened_nodes })
    }

    /// Checks that this node could be opened with enough shares, and returns the HSM's half of the root key if one is needed. On failure,
    /// marks the hosted ceremony as stuck.
    pub(super) async fn check_openable_and_unlock_hsm_half(
        &self,
        view: &LedgerView,
    ) -> Result<Option<RootKeyHalf>, Error> {
        let able = async {
            self.check_ready_to_open().await?;
            self.check_lost_nodes_not_back_if_recovering().await?;
            self.unlock_hsm_half_of_root_if_needed(view).await
        };
        let able = able.await;

        if let Some(open) = self.ceremony.lock().as_mut() {
            open.stuck = able.is_err();
        }
        able
    }

    async fn finish_any_recovery_and_open(
        &self,
        root: RootKey,
        seal_epoch: u64,
        seal_count: u64,
        share_age: ShareAge,
    ) -> Result<(), Error> {
        self.begin_generation_if_mandate_pending(&root).await?;
        let view = self.service.ledger.view();
        // A seal-all has no effect on a node that is sealed already, but it still ends the ceremony.
        let is_same_epoch =
            view.newest_config().is_some_and(|signed_config| signed_config.config.seal_epoch == seal_epoch);
        if !is_same_epoch {
            return Err(UnavailableReason::Sealed.into());
        }

        self.open_unless_sealed_since(root, &view, seal_count, share_age, OpenedBy::Custodians)
    }

    fn add_share_to_ceremony(&self, offer: &ShareOffer) -> Result<AcceptedShareOutcome, Error> {
        let now = self.service.env.clock.now();
        let mut hosted = self.ceremony.lock();

        // Use the current records, because a seal-all may have been applied since the share was sent.
        let view = self.service.ledger.view();
        let config = &view.newest_config().ok_or(UnavailableReason::NotInitialized)?.config;
        if hosted.as_ref().is_some_and(|open| !open.is_valid_for_config(config)) {
            *hosted = None;
        }

        let ceremony = hosted.as_mut().ok_or(InvalidRequest::NoCeremony)?;
        let stopwatch = self.service.env.clock.boottime();
        let share_age = ShareAge::with_added_share(ceremony.share_age, offer.passed_on, stopwatch)
            .ok_or(InvalidRequest::NoCeremony)?;
        // Shares offered before this node was sealed do not open it. The same rule applies to a root key from another node.
        let sealed_since = offer.passed_on.is_some()
            && self.seal_history.lock().was_sealed_or_started_after_shares(share_age, stopwatch);
        if sealed_since {
            return Err(InvalidRequest::NoCeremony.into());
        }

        let progress = ceremony.decrypt_and_add_share(now, offer)?;
        ceremony.share_age = Some(share_age);

        let unsealing = ceremony.ceremony.combine_shares().transpose();
        let unsealing = unsealing.map_err(|_| InternalError("the verified shares could not be combined"))?;
        let complete =
            unsealing.map(|unsealing| (unsealing, ceremony.signed_transcript(&self.service.config.identity)));
        Ok(AcceptedShareOutcome { progress, complete, seal_epoch: config.seal_epoch, share_age })
    }

    /// Unlocks the newest root key. If the root key was replaced after `view` was taken, asks the HSM again for its half of the key.
    async fn unlock_newest_root(
        &self,
        unsealing: &Secret32,
        by_hsm: Option<RootKeyHalf>,
        view: &LedgerView,
    ) -> Result<RootKey, Error> {
        let now = self.service.ledger.view();
        let root = |view: &LedgerView| view.newest_config().map(|signed_config| signed_config.config.root);
        let by_hsm =
            if root(&now) == root(view) { by_hsm } else { self.unlock_hsm_half_of_root_if_needed(&now).await? };
        self.unlock_root_with_combined_shares(unsealing, by_hsm, &now)
    }

    /// Unlocks the root key with the combined shares, and with the HSM's half if one is needed.
    fn unlock_root_with_combined_shares(
        &self,
        unsealing: &Secret32,
        by_hsm: Option<RootKeyHalf>,
        view: &LedgerView,
    ) -> Result<RootKey, Error> {
        let config = &view.newest_config().ok_or(UnavailableReason::NotInitialized)?.config;
        let custodians =
            self.service.read_custodians_record(view).ok_or(InternalError("there is no record of custodians"))?;
        let context = ShareContext::from_custodians(config.lineage, &custodians)
            .map_err(|_| InternalError("the custodians record has an invalid threshold or number of shares"))?;

        let kind = SlotKind::Custodians { epoch: custodians.epoch };
        let slot = decide::read_slots(view)?
            .into_iter()
            .find(|s| s.kind == kind)
            .ok_or(InternalError("no key slot can be unlocked with these shares"))?;

        let slot_kek = SlotKek::from_unsealing_secret(unsealing, &context, slot.number);
        let root = match by_hsm {
            None => slot.unlock_root_key(&slot_kek, &config.lineage, &config.root_commitment),
            Some(half) => {
                let theirs = slot.unlock_root_key_half(&slot_kek, &config.lineage);
                theirs.and_then(|theirs| theirs.combine(&half, &config.lineage, &config.root_commitment))
            }
        };
        Ok(root.ok_or(InternalError("the shares are valid, but the slot cannot be decrypted"))?)
    }

    /// Opens this node with the static key from its key file.
    pub(crate) fn open_with_key_file(&self, key: Secret32) -> Result<(), Error> {
        let view = self.service.ledger.view();
        let config = &view.newest_config().ok_or(UnavailableReason::NotInitialized)?.config;

        let slot = decide::read_slots(&view)?.into_iter().find(|s| s.kind == SlotKind::Static);
        let slot = slot.ok_or(InternalError("the cluster has no static slot"))?;
        let root = slot.unlock_root_key(&SlotKek::from_static_key(key), &config.lineage, &config.root_commitment);
        self.open_with_root(
            root.ok_or(InternalError("the key file does not unlock the static slot"))?,
            &view,
            OpenedBy::KeyFile,
        )
    }

    /// Opens this node with a root key, unless it was sealed since `seal_count` was read. A seal first increments that count and then
    /// wipes the keys, so either the opening notices the seal, or the seal wipes the opened keys.
    pub(crate) fn open_unless_sealed_since(
        &self,
        root: RootKey,
        view: &LedgerView,
        seal_count: u64,
        share_age: ShareAge,
        by: OpenedBy,
    ) -> Result<(), Error> {
        let mut seal_history = self.seal_history.lock();
        if seal_history.seals_since_start() != seal_count {
            return Err(UnavailableReason::Sealed.into());
        }

        self.open_with_root(root, view, by)?;
        seal_history.record_opening(share_age);
        Ok(())
    }

    /// Refuses unless this node may be opened now: its HSM answers (if it needs one), its audit log matches the head in the ledger, and
    /// its state is confirmed. If the node is already open, its audit log is not checked again.
    pub(crate) async fn check_ready_to_open(&self) -> Result<(), Error> {
        self.refuse_on_witness()?;
        if self.is_required_hsm_lost() {
            return Err(UnavailableReason::HsmUnavailable.into());
        }
        if !self.service.seal.is_open() {
            self.audit.check_log_against_ledger_head(&self.service.ledger.view())?;
        }
        self.service.require_state_confirmed_by_voters().await
    }

    /// The other nodes and the custodians also refuse a witness, in case the witness lies about its role.
    pub(crate) fn refuse_on_witness(&self) -> Result<(), Error> {
        if self.service.is_witness() && !mutation!(WitnessOpens) {
            Err(UnavailableReason::Witness.into())
        } else {
            Ok(())
        }
    }

    /// Opens this node with a root key and the records at `view`.
    pub(crate) fn open_with_root(&self, root: RootKey, view: &LedgerView, by: OpenedBy) -> Result<(), Error> {
        self.refuse_on_witness()?;

        // A node in recovery mode serves no requests before its new generation has begun.
        let alone = self.service.ledger.pending_mandate().is_some();
        if !self.service.ledger.is_state_trusted() || alone {
            return Err(UnavailableReason::Unproven.into());
        }

        self.audit.check_log_against_ledger_head(view)?;
        self.service.seal.open(root, view)?;
        *self.initialized.lock() = None;
        self.service.audit_node_opening(by);
        tracing::info!(node = self.service.config.node.0, "the node is open");
        Ok(())
    }
}
