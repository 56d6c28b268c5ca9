//! HSM workload: adds and removes key slots, changes whether unsealing needs both custodians and an HSM, and unplugs
//! HSMs.

use crate::api::Errand;
use crate::approvals::{all_approve, was_approved};
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::people::watch_next_keyring;
use crate::scene::Scene;
use claviger_core::custody::key_slot::{KeySlot, SlotKind};
use claviger_core::decide::{self, IdempotencyKey};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{NodeId, RequestId};
use claviger_core::policy::Operation;
use std::sync::Arc;
use std::time::Duration;

/// Most attempts of a call that needs approval. Custodians approve it between attempts.
const APPROVED_WITHIN: usize = 5;

/// Changes slots and unplugs HSMs at random, during the planned faults. Does nothing in a cluster without HSMs.
pub async fn tend_hsms(scene: Arc<Scene>) {
    let dice = scene.dice("whoever tends the HSMs");
    let mut first = scene.cluster.counted();
    while scene.plan.hsms && !scene.is_over() {
        let node = first.pop().or_else(|| dice.pick(&scene.cluster.counted()).copied());
        match (node, dice.roll(0..8)) {
            // Any node may be the last survivor, so each needs a slot before HSMs become mandatory.
            (Some(node), 0) if scene.plan.both => {
                let both = every_node_has_a_slot(&scene, node) && dice.once_in(2);
                requires(&scene, node, both, &dice).await;
            }
            (Some(node), 0) => _ = removes(&scene, node, &dice).await,
            (Some(node), 1) => is_away_for_a_while(&scene, node, &dice).await,
            (Some(node), _) => _ = adds(&scene, node, &dice).await,
            (None, _) => {}
        }
        tokio::time::sleep(Duration::from_millis(dice.roll(1_000..60_000))).await;
    }
}

/// Adds a key slot for the HSM of `node`. Returns true if that was acknowledged.
pub async fn adds(scene: &Arc<Scene>, node: NodeId, dice: &Dice) -> bool {
    let errand = Errand::of_root(scene, Operation::AddSlot, dice);
    let added = errand
        .run(node, move |life, ctx| Box::pin(async move { life.node.unsealer().add_slot(ctx, (node, None)).await }));
    let answer = added.await.answer;
    told(scene, node, "added slot", answer.map(|answer| answer.map(|(slot, _)| slot)))
}

/// The key slots in the view of `node`.
fn slots_at(scene: &Scene, node: NodeId) -> Vec<KeySlot> {
    let found = scene.cluster.life(node).map(|life| decide::slots(&life.node.ledger().view()));
    found.and_then(Result::ok).unwrap_or_default()
}

fn every_node_has_a_slot(scene: &Scene, node: NodeId) -> bool {
    let slots = slots_at(scene, node);
    let has =
        |node: &NodeId| slots.iter().any(|slot| matches!(slot.kind, SlotKind::Hsm { node: of, .. } if of == *node));
    scene.cluster.all().iter().all(has)
}

/// Asks `node` to remove a random HSM slot. Returns true if that was acknowledged.
pub async fn removes(scene: &Arc<Scene>, node: NodeId, dice: &Dice) -> bool {
    let slots = slots_at(scene, node);
    let of = |slot: &KeySlot| match slot.kind {
        SlotKind::Hsm { node, .. } => Some((slot.number, node)),
        SlotKind::Custodians { .. } | SlotKind::Static => None,
    };
    let theirs: Vec<(u32, NodeId)> = slots.iter().filter_map(of).collect();
    let Some(slot) = dice.pick(&theirs).copied() else { return false };
    let errand = Errand::of_root(scene, Operation::RemoveSlot, dice);
    let removed = errand
        .run(node, move |life, ctx| Box::pin(async move { life.node.unsealer().remove_slot(ctx, (slot, None)).await }));
    let answer = removed.await.answer;
    let gone = told(scene, node, "removed slot", answer.map(|answer| answer.map(|(slot, _)| slot)));
    watch_next_keyring(scene, scene.cluster.life(node));
    gone
}

/// Sets whether unsealing needs both custodians and an HSM, or either. Returns true if that was acknowledged.
pub async fn requires(scene: &Arc<Scene>, node: NodeId, both: bool, dice: &Dice) -> bool {
    let mut answer = None;
    for _ in 0..APPROVED_WITHIN {
        // Each attempt is a new request with the same body.
        let asked = IdempotencyKey::new(RequestId(dice.bytes()), if both { b"both" } else { b"either" });
        let errand = Errand::of_root(scene, Operation::RequireSlots, dice);
        let said = errand.run(node, move |life, ctx| {
            Box::pin(async move { life.node.unsealer().require_slots(ctx, (both, Some(asked))).await })
        });
        answer = said.await.answer;
        if !matches!(answer, Some(Err(Error::InvalidRequest(InvalidRequest::Unapproved(..))))) {
            break;
        }
        all_approve(scene, dice, Operation::RequireSlots).await;
    }
    let what = if both {
        "unsealing needs custodians and an HSM, root key"
    } else {
        "unsealing needs custodians or an HSM, root key"
    };
    let done = told(scene, node, what, answer.map(|answer| answer.map(|(root, _)| root)));
    watch_next_keyring(scene, scene.cluster.life(node));
    if done {
        was_approved(scene, dice, Operation::RequireSlots).await;
    }
    done
}

async fn is_away_for_a_while(scene: &Arc<Scene>, node: NodeId, dice: &Dice) {
    let Some(hsm) = scene.cluster.hsm(node) else { return };
    scene.trace.tell(node.0, "HSM unplugged");
    hsm.take_out(true);
    tokio::time::sleep(Duration::from_millis(dice.roll(1_000..90_000))).await;
    hsm.take_out(false);
}

fn told(scene: &Arc<Scene>, node: NodeId, what: &str, answer: Option<Result<u64, Error>>) -> bool {
    let done = matches!(answer, Some(Ok(_)));
    match answer {
        Some(Ok(number)) => {
            scene.trace.tell(node.0, &format!("{what} {number}"));
            scene.count(|tally| tally.slots += 1);
        }
        Some(Err(Error::Internal(cause))) => {
            scene.board.broke(Invariant::Sound, format!("a slot change fails with an internal error: {cause}"));
        }
        Some(Err(_)) | None => {}
    }
    done
}
