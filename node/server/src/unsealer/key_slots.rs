//! Manages the key slots, and rotates the root key and the barrier key.

use super::Unsealer;
use crate::peers::ANSWER_WAIT;
use crate::service::RequestContext;
use crate::service::change::RequestStamp;
use claviger_core::audit::subject;
use claviger_core::custody::key_slot::{KeySlot, SlotKind};
use claviger_core::decide::{self, Decision, Next, TxnContext, TxnMetadata};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::NodeId;
use claviger_core::policy::action::{AddSlot, ListSlots, RemoveSlot, RequireSlots, RotateBarrier, RotateRoot};
use claviger_core::policy::{Action, Cluster, Permit};
use claviger_core::record::{Version, View};
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{root_request, root_response};
use futures_util::future::join_all;

pub struct SlotView {
    pub number: u32,
    pub kind: SlotKind,
    /// True if it can open a node now. After a seal-all, an HSM slot cannot until custodians have opened the cluster.
    pub opens: bool,
    /// True if it opens only together with a slot of the other kind.
    pub together: bool,
}

impl Unsealer {
    /// Replaces the root key. Returns its number.
    pub async fn rotate_root(&self, ctx: &RequestContext, request: RequestStamp) -> Result<(u64, Version), Error> {
        self.turn::<RotateRoot>(ctx, request, None, decide::rotate_root).await
    }

    /// Commits a change that needs a new root key. All open nodes receive that key first, except the `leaving` node.
    pub(super) async fn turn<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
        request: RequestStamp,
        leaves: Option<NodeId>,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, &Next, TxnMetadata, &mut Drbg) -> Result<Decision<u64>, Error>,
    ) -> Result<(u64, Version), Error> {
        // Authorise first: only then may nodes be given new keys.
        self.service.may_begin::<A>(ctx, &request).await?;
        let _turn = self.turning.lock().await;
        let next = self.next_root(leaves).await?;
        let decide =
            |txn_ctx: &TxnContext<'_>, permit, stamp, drbg: &mut _| decide(txn_ctx, permit, &next, stamp, drbg);
        self.service.change::<A, u64>(ctx, Cluster, request, decide).await
    }

    /// Adds a slot for this node's HSM. Returns its number.
    pub async fn add_slot(
        &self,
        ctx: &RequestContext,
        (node, request): (NodeId, RequestStamp),
    ) -> Result<(u64, Version), Error> {
        ctx.concerns(subject::node(node));
        drop(self.service.admitted::<AddSlot>(ctx).await?);
        if node != self.service.config.node {
            return Err(InvalidRequest::BadRequest("the node whose HSM it is; another one was asked").into());
        }
        // Tested before custodians are asked to approve: a broken HSM, or one with a slot, needs no approval.
        let module = self.service.config.hsm.as_ref().ok_or(InvalidRequest::BadRequest(WITHOUT_HSM))?;
        let _turn = self.turning.lock().await;
        let slot = self.new_slot(module).await?;
        if let Some(there) = self.slot_of_this_hsm().await? {
            ctx.was_done_before(there.1);
            return Ok(there);
        }
        self.service.may_begin::<AddSlot>(ctx, &request).await?;
        self.service
            .change::<AddSlot, u64>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::add_slot(txn_ctx, permit, (&slot, &self.service.seal.opened()?.root), stamp, drbg)
            })
            .await
    }

    /// The slot with which this node's HSM can open it already, and the slot's version.
    async fn slot_of_this_hsm(&self) -> Result<Option<(u64, Version)>, Error> {
        let (unlocked, view) = (self.unlocked_slots().await?, self.service.ledger.view());
        let own = |slot: &KeySlot| {
            matches!(slot.kind, SlotKind::Hsm { node, .. } if node == self.service.config.node)
                && unlocked.contains(&slot.number)
        };
        let there = decide::armed_slots(&view, self.service.config.node)?.into_iter().find(own);
        Ok(there.map(|slot| (slot.number.into(), view.version(&slot.key()))))
    }

    pub async fn list_slots(&self, ctx: &RequestContext, (): ()) -> Result<Vec<SlotView>, Error> {
        let reading = self.service.admitted_alone::<ListSlots>(ctx).await?;
        let armed = decide::armed_slots(&reading.view, self.service.config.node)?;
        let opens = |slot: &KeySlot| match slot.kind {
            SlotKind::Custodians { .. } | SlotKind::Static => true,
            SlotKind::Hsm { .. } => slot.half || armed.iter().any(|one| one.number == slot.number),
        };
        let shown =
            |slot: &KeySlot| SlotView { number: slot.number, kind: slot.kind, opens: opens(slot), together: slot.half };
        Ok(decide::slots(&reading.view)?.iter().map(shown).collect())
    }

    /// Sets whether opening the cluster needs both custodians and an HSM, or one of them. Returns the number of the new root key.
    pub async fn require_slots(
        &self,
        ctx: &RequestContext,
        (both, request): (bool, RequestStamp),
    ) -> Result<(u64, Version), Error> {
        if let Some(done) = self.service.done_before::<RequireSlots, u64>(ctx, &request).await? {
            return Ok(done);
        }
        // Checked before custodians are asked to approve.
        let slots = decide::slots(&self.service.admitted::<RequireSlots>(ctx).await?.view)?;
        if decide::takes_both(&slots) == both {
            return Err(InvalidRequest::BadRequest("the other kind of opening: this one is in force already").into());
        }
        if both {
            self.two_hsms_open(&slots).await?;
        }
        self.turn::<RequireSlots>(ctx, request, None, |txn_ctx, permit, next, stamp, drbg| {
            decide::require_slots(txn_ctx, permit, (both, next), stamp, drbg)
        })
        .await
    }

    /// Refuses unless the HSMs of two nodes can each unlock one of these slots now.
    async fn two_hsms_open(&self, slots: &[KeySlot]) -> Result<(), Error> {
        let mut unlocked = self.others_unlock(None).await;
        unlocked.push((self.service.config.node, self.unlocked_slots().await?));
        if decide::has_two_hsms(slots, &unlocked) { Ok(()) } else { Err(InvalidRequest::LastHsm.into()) }
    }

    /// Before a node leaves: refuses if the cluster needs an HSM to open and no other node's HSM can unlock a slot now. One is enough,
    /// because the leaving node may be stolen, and must not have to wait for custodians' approval.
    pub(super) async fn does_without_hsm_of(&self, node: NodeId) -> Result<(), Error> {
        let of_theirs = |slot: &KeySlot| matches!(slot.kind, SlotKind::Hsm { node: of, .. } if of == node);
        let (gone, left): (Vec<_>, Vec<_>) =
            decide::slots(&self.service.ledger.view())?.into_iter().partition(of_theirs);
        if !gone.iter().any(|slot| slot.half) {
            return Ok(());
        }
        let mut unlocked = self.others_unlock(Some(node)).await;
        unlocked.push((self.service.config.node, self.unlocked_slots().await.unwrap_or_default()));
        let opens = |slot: &KeySlot| unlocked.iter().any(|(_, numbers)| numbers.contains(&slot.number));
        if left.iter().any(opens) { Ok(()) } else { Err(InvalidRequest::LastHsm.into()) }
    }

    /// The slots that the HSM of each other node can unlock now. Skips `without` and nodes that do not answer.
    async fn others_unlock(&self, without: Option<NodeId>) -> Vec<(NodeId, Vec<u32>)> {
        let others = self.other_members().into_iter().filter(|member| Some(member.node) != without);
        let asked = others.map(|member| async move {
            match self.ask_root(&member, root_request::Step::Unlocks(peer::Unlocks {}), ANSWER_WAIT).await {
                Ok(root_response::Step::Unlocked(said)) => Some((member.node, said.slots)),
                Ok(_) | Err(_) => None,
            }
        });
        join_all(asked).await.into_iter().flatten().collect()
    }

    /// Begins a new barrier term. Returns its number.
    pub async fn rotate_barrier(&self, ctx: &RequestContext, request: RequestStamp) -> Result<(u64, Version), Error> {
        self.service
            .change::<RotateBarrier, u64>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
                decide::rotate_barrier(txn_ctx, permit, &self.service.seal.opened()?.root, stamp, drbg)
            })
            .await
    }

    /// Removes an HSM slot, and replaces the root key. Returns the new key's number.
    pub async fn remove_slot(
        &self,
        ctx: &RequestContext,
        (slot, request): ((u32, NodeId), RequestStamp),
    ) -> Result<(u64, Version), Error> {
        ctx.concerns(subject::node(slot.1));
        if let Some(done) = self.service.done_before::<RemoveSlot, u64>(ctx, &request).await? {
            return Ok(done);
        }
        // Checked before custodians are asked to approve.
        let view = self.service.admitted::<RemoveSlot>(ctx).await?.view.clone();
        let (gone, mut left) = (decide::slot_of_hsm(&view, slot.0, slot.1)?, decide::slots(&view)?);
        left.retain(|slot| slot.number != gone.number);
        let belongs = self.service.ledger.roster().is_some_and(|roster| roster.present().contains(&slot.1));
        if gone.half && belongs {
            self.two_hsms_open(&left).await?;
        }
        self.turn::<RemoveSlot>(ctx, request, None, |txn_ctx, permit, next, stamp, drbg| {
            decide::remove_slot(txn_ctx, permit, (slot, next), stamp, drbg)
        })
        .await
    }
}

/// For a node without an HSM.
const WITHOUT_HSM: &str = "a node that has an HSM: its configuration names one under [hsm]";
