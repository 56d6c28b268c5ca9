//! Manages the key slots, and rotates the root key and the barrier key.

use super::Unsealer;
use crate::hsm::NodeHsm;
use crate::service::RequestContext;
use crate::service::change::OptionalIdempotencyKey;
use crate::service::peer_calls::ANSWER_WAIT;
use claviger_core::custody::key_slot::{KeySlot, SlotKind};
use claviger_core::decide::{self, Decision, NextRootKey, TxnContext, TxnMetadata, subject};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::{NodeId, Revision};
use claviger_core::policy::action::{AddSlot, ListSlots, RemoveSlot, RequireSlots, RotateBarrier, RotateRoot};
use claviger_core::policy::{Action, Cluster, Permit};
use claviger_core::record::RecordView;
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{root_request, root_response};
use futures_util::future::join_all;

pub struct AddSlotRequest {
    /// The node whose HSM locks the slot.
    pub node: NodeId,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct RemoveSlotRequest {
    pub slot: u32,
    /// The node whose HSM locks the slot.
    pub node: NodeId,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct RequireSlotsRequest {
    /// True if opening needs custodians and an HSM together; false if either is enough.
    pub both: bool,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct SlotView {
    pub number: u32,
    pub kind: SlotKind,
    /// True if the slot can open a node now. After a seal-all, an HSM slot cannot open a node until custodians have opened the cluster.
    pub can_open: bool,
    /// True if the slot opens a node only together with a slot of the other kind (custodians or HSM).
    pub needs_other_kind: bool,
    /// True for an HSM slot whose key comes from an external program, not from a device.
    pub is_locked_by_program: bool,
}

impl Unsealer {
    /// Replaces the root key. Returns its number.
    pub async fn rotate_root(
        &self,
        ctx: &RequestContext,
        request: OptionalIdempotencyKey,
    ) -> Result<(u64, Revision), Error> {
        self.commit_with_new_root::<RotateRoot>(ctx, request, None, decide::rotate_root).await
    }

    /// Commits a change that needs a new root key. All open nodes receive that key first, except the `leaving` node.
    pub(super) async fn commit_with_new_root<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
        request: OptionalIdempotencyKey,
        leaving: Option<NodeId>,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, &NextRootKey, TxnMetadata, &mut Drbg) -> Result<Decision<u64>, Error>,
    ) -> Result<(u64, Revision), Error> {
        // Authorize first, so that only an authorized call can send new root keys to the nodes.
        self.service.refuse_early_if_approvals_are_missing::<A>(ctx, &request).await?;

        let _rotation_guard = self.root_rotation_lock.lock().await;
        let next = self.generate_and_distribute_next_root(leaving).await?;
        let decide =
            |txn_ctx: &TxnContext<'_>, permit, stamp, drbg: &mut _| decide(txn_ctx, permit, &next, stamp, drbg);
        self.service.commit_change::<A, u64>(ctx, Cluster, request, decide).await
    }

    /// Adds a slot for this node's HSM. Returns its number.
    pub async fn add_slot_for_own_hsm(
        &self,
        ctx: &RequestContext,
        req: AddSlotRequest,
    ) -> Result<(u64, Revision), Error> {
        let AddSlotRequest { node, idempotency_key } = req;
        ctx.set_audit_subject(subject::for_node(node));
        drop(self.service.await_view_and_authorize_cluster_call::<AddSlot>(ctx).await?);
        if node != self.service.config.node {
            return Err(
                InvalidRequest::BadRequest("the request is for another node's HSM; send it to that node").into()
            );
        }

        // Test the HSM before custodians are asked to approve. If the HSM is broken or already has a slot, there is nothing to approve.
        let module = self.service.config.hsm.as_ref().ok_or(InvalidRequest::BadRequest(WITHOUT_HSM))?;
        let _rotation_guard = self.root_rotation_lock.lock().await;
        let slot = self.build_and_test_hsm_slot(module).await?;
        if let Some((number, version)) = self.existing_slot_of_own_hsm().await? {
            ctx.mark_as_replay_of_earlier_result(version);
            return Ok((number, version));
        }

        self.service.refuse_early_if_approvals_are_missing::<AddSlot>(ctx, &idempotency_key).await?;
        let added = self
            .service
            .commit_change::<AddSlot, u64>(ctx, Cluster, idempotency_key, |txn_ctx, permit, stamp, drbg| {
                decide::add_hsm_slot(txn_ctx, permit, &slot, &self.service.seal.unsealed_keys()?.root, stamp, drbg)
            })
            .await?;

        if let Some(lineage) = self.service.ledger.lineage() {
            self.record_unlock_attempt(slot.locked_seed_and_context(&lineage).0, true);
        }
        Ok(added)
    }

    /// Returns the slot with which this node's HSM can already open the node, and the version of that slot.
    async fn existing_slot_of_own_hsm(&self) -> Result<Option<(u64, Revision)>, Error> {
        let unlocked = self.slots_unlockable_by_hsm().await?;
        let view = self.service.ledger.view();
        let own = |slot: &KeySlot| {
            matches!(slot.kind, SlotKind::Hsm { node, .. } if node == self.service.config.node)
                && unlocked.contains(&slot.number)
        };
        let there = decide::hsm_slots_allowed_to_unseal(&view, self.service.config.node)?.into_iter().find(own);
        Ok(there.map(|slot| (slot.number.into(), Revision(view.version(&slot.record_key())))))
    }

    pub async fn list_slots(&self, ctx: &RequestContext, (): ()) -> Result<Vec<SlotView>, Error> {
        let read_view = self.service.authorize_with_local_fallback::<ListSlots>(ctx).await?;
        let armed = decide::hsm_slots_allowed_to_unseal(&read_view.ledger, self.service.config.node)?;
        let opens = |slot: &KeySlot| match slot.kind {
            SlotKind::Custodians { .. } | SlotKind::Static => true,
            SlotKind::Hsm { .. } => slot.holds_half || armed.iter().any(|one| one.number == slot.number),
        };

        let lineage = self.service.ledger.lineage().ok_or(UnavailableReason::NotInitialized)?;
        let shown = |slot: &KeySlot| SlotView {
            number: slot.number,
            kind: slot.kind,
            can_open: opens(slot),
            needs_other_kind: slot.holds_half,
            is_locked_by_program: slot.locked_seed_and_context(&lineage).0.starts_with(NodeHsm::LOCKED_BY_PROGRAM),
        };
        Ok(decide::read_slots(&read_view.ledger)?.iter().map(shown).collect())
    }

    /// Sets whether opening the cluster needs both custodians and an HSM, or one of them. Returns the number of the new root key.
    pub async fn set_whether_both_slot_kinds_needed(
        &self,
        ctx: &RequestContext,
        req: RequireSlotsRequest,
    ) -> Result<(u64, Revision), Error> {
        let RequireSlotsRequest { both, idempotency_key } = req;
        if let Some(done) =
            self.service.find_result_by_idempotency_key::<RequireSlots, u64>(ctx, &idempotency_key).await?
        {
            return Ok(done);
        }

        // Check this before custodians are asked to approve.
        let slots =
            decide::read_slots(&self.service.await_view_and_authorize_cluster_call::<RequireSlots>(ctx).await?.ledger)?;
        if decide::requires_custodians_and_hsm(&slots) == both {
            return Err(InvalidRequest::BadRequest(
                "the cluster already has this slot requirement, so nothing was changed",
            )
            .into());
        }
        if both {
            self.check_two_hsms_can_unlock(&slots).await?;
        }

        self.commit_with_new_root::<RequireSlots>(ctx, idempotency_key, None, |txn_ctx, permit, next, stamp, drbg| {
            decide::set_custodians_and_hsm_required(txn_ctx, permit, both, next, stamp, drbg)
        })
        .await
    }

    /// Refuses unless the HSMs of two nodes can each unlock one of these slots now.
    async fn check_two_hsms_can_unlock(&self, slots: &[KeySlot]) -> Result<(), Error> {
        let mut unlocked = self.slots_unlockable_by_peers(None).await;
        unlocked.push((self.service.config.node, self.slots_unlockable_by_hsm().await?));
        if decide::has_two_separate_hsms(slots, &unlocked) { Ok(()) } else { Err(InvalidRequest::LastHsm.into()) }
    }

    /// Called before a node leaves. Refuses if the cluster needs an HSM to open and no other node's HSM can unlock a slot now. One other
    /// HSM is enough here: the leaving node may have been stolen, so its removal must not have to wait for custodians' approval.
    pub(super) async fn check_other_hsm_remains(&self, node: NodeId) -> Result<(), Error> {
        let of_theirs = |slot: &KeySlot| matches!(slot.kind, SlotKind::Hsm { node: of, .. } if of == node);
        let (gone, left): (Vec<_>, Vec<_>) =
            decide::read_slots(&self.service.ledger.view())?.into_iter().partition(of_theirs);
        if !gone.iter().any(|slot| slot.holds_half) {
            return Ok(());
        }

        let mut unlocked = self.slots_unlockable_by_peers(Some(node)).await;
        unlocked.push((self.service.config.node, self.slots_unlockable_by_hsm().await.unwrap_or_default()));
        let opens = |slot: &KeySlot| unlocked.iter().any(|(_, numbers)| numbers.contains(&slot.number));
        if left.iter().any(opens) { Ok(()) } else { Err(InvalidRequest::LastHsm.into()) }
    }

    /// The slots that the HSM of each other node can unlock now. Skips `without` and nodes that do not answer.
    async fn slots_unlockable_by_peers(&self, without: Option<NodeId>) -> Vec<(NodeId, Vec<u32>)> {
        let others = self.other_active_members().into_iter().filter(|member| Some(member.node) != without);
        let calls = others.map(|member| async move {
            let step = root_request::Step::Unlocks(peer::Unlocks {});
            match self.call_peer_with_root_protocol_step(&member, step, ANSWER_WAIT).await {
                Ok(root_response::Step::Unlocked(response)) => Some((member.node, response.slots)),
                Ok(_) | Err(_) => None,
            }
        });
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Begins a new barrier term. Returns its number.
    pub async fn rotate_barrier(
        &self,
        ctx: &RequestContext,
        request: OptionalIdempotencyKey,
    ) -> Result<(u64, Revision), Error> {
        self.service
            .commit_change::<RotateBarrier, u64>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::rotate_barrier(txn_ctx, permit, &self.service.seal.unsealed_keys()?.root, stamp, drbg)
            })
            .await
    }

    /// Removes an HSM slot, and replaces the root key. Returns the slot's number.
    pub async fn remove_hsm_slot_and_rotate_root(
        &self,
        ctx: &RequestContext,
        req: RemoveSlotRequest,
    ) -> Result<(u64, Revision), Error> {
        let RemoveSlotRequest { slot, node, idempotency_key } = req;
        ctx.set_audit_subject(subject::for_node(node));
        if let Some(done) =
            self.service.find_result_by_idempotency_key::<RemoveSlot, u64>(ctx, &idempotency_key).await?
        {
            return Ok(done);
        }

        // Check this before custodians are asked to approve.
        let view = self.service.await_view_and_authorize_cluster_call::<RemoveSlot>(ctx).await?.ledger.clone();
        let gone = decide::find_hsm_slot(&view, slot, node)?;
        let mut left = decide::read_slots(&view)?;
        left.retain(|slot| slot.number != gone.number);

        let belongs = self
            .service
            .ledger
            .member_list()
            .is_some_and(|member_list| member_list.voters_and_learners().contains(&node));
        if gone.holds_half && belongs {
            self.check_two_hsms_can_unlock(&left).await?;
        }

        self.commit_with_new_root::<RemoveSlot>(ctx, idempotency_key, None, |txn_ctx, permit, next, stamp, drbg| {
            decide::remove_hsm_slot_and_rotate_root(txn_ctx, permit, slot, node, next, stamp, drbg)
        })
        .await
    }
}

/// The error for a node that has no HSM.
const WITHOUT_HSM: &str =
    "this node has no HSM; set a PKCS #11 module or a program under [hsm] in its configuration, and restart it";
