//! HSM workload: adds and removes key slots, changes whether unsealing needs both custodians and an HSM, and unplugs
//! HSMs.

use crate::api::ApiCall;
use crate::approvals::{approve_pending_calls, check_approved_by_quorum};
use crate::ceremonies::watch_new_keyring_for_leaks;
use crate::invariants::Invariant;
use crate::prng::Prng;
use crate::simulation::Simulation;
use claviger_core::custody::key_slot::{KeySlot, SlotKind};
use claviger_core::decide::{self, IdempotencyKey};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{NodeId, RequestId};
use claviger_core::policy::Operation;
use claviger_server::unsealer::{AddSlotRequest, RemoveSlotRequest, RequireSlotsRequest};
use std::sync::Arc;
use std::time::Duration;

/// Most attempts of a call that needs approval. Custodians approve it between attempts.
const APPROVAL_ATTEMPTS_MAX: usize = 5;

/// Changes slots and unplugs HSMs at random, during the planned faults. Does nothing in a cluster without HSMs.
pub async fn run_hsm_workload(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("whoever tends the HSMs");
    let mut unvisited = sim.cluster.voters();
    while sim.plan.hsms && !sim.is_load_over() {
        let node = unvisited.pop().or_else(|| prng.pick(&sim.cluster.voters()).copied());
        match (node, prng.in_range(0..8)) {
            // Any node may be the last survivor, so each needs a slot before HSMs become mandatory.
            (Some(node), 0) if sim.plan.may_require_both => {
                let both = every_node_has_a_slot(&sim, node) && prng.is_true_once_in(2);
                set_unseal_needs_custodians_and_hsm(&sim, node, both, &prng).await;
            }
            (Some(node), 0) => _ = remove_random_hsm_slot(&sim, node, &prng).await,
            (Some(node), 1) => unplug_hsm_temporarily(&sim, node, &prng).await,
            (Some(node), _) => _ = add_hsm_slot(&sim, node, &prng).await,
            (None, _) => {}
        }
        tokio::time::sleep(Duration::from_millis(prng.in_range(1_000..60_000))).await;
    }
}

/// Adds a key slot for the HSM of `node`. Returns true if that was acknowledged.
pub async fn add_hsm_slot(sim: &Arc<Simulation>, node: NodeId, prng: &Prng) -> bool {
    let call = ApiCall::as_root(sim, Operation::AddSlot, prng);
    let added = call.run_on_node(node, move |process, ctx| {
        Box::pin(async move {
            let req = AddSlotRequest { node, idempotency_key: None };
            process.node.unsealer().add_slot_for_own_hsm(ctx, req).await
        })
    });
    let answer = added.await.answer;
    check_and_log_slot_change_answer(sim, node, "added slot", answer.map(|answer| answer.map(|(slot, _)| slot)))
}

/// The key slots in the view of `node`.
fn read_slots(sim: &Simulation, node: NodeId) -> Vec<KeySlot> {
    let found = sim.cluster.running_process(node).map(|process| decide::read_slots(&process.node.ledger().view()));
    found.and_then(Result::ok).unwrap_or_default()
}

fn every_node_has_a_slot(sim: &Simulation, node: NodeId) -> bool {
    let slots = read_slots(sim, node);
    let has_slot = |node: &NodeId| {
        slots.iter().any(|slot| matches!(slot.kind, SlotKind::Hsm { node: owner, .. } if owner == *node))
    };
    sim.cluster.node_ids().iter().all(has_slot)
}

/// Asks `node` to remove a random HSM slot. Returns true if that was acknowledged.
pub async fn remove_random_hsm_slot(sim: &Arc<Simulation>, node: NodeId, prng: &Prng) -> bool {
    let slots = read_slots(sim, node);
    let as_hsm_slot = |slot: &KeySlot| match slot.kind {
        SlotKind::Hsm { node, .. } => Some((slot.number, node)),
        SlotKind::Custodians { .. } | SlotKind::Static => None,
    };
    let hsm_slots: Vec<(u32, NodeId)> = slots.iter().filter_map(as_hsm_slot).collect();
    let Some((slot, owner)) = prng.pick(&hsm_slots).copied() else { return false };
    let call = ApiCall::as_root(sim, Operation::RemoveSlot, prng);
    let removed = call.run_on_node(node, move |process, ctx| {
        Box::pin(async move {
            let req = RemoveSlotRequest { slot, node: owner, idempotency_key: None };
            process.node.unsealer().remove_hsm_slot_and_rotate_root(ctx, req).await
        })
    });
    let answer = removed.await.answer;
    let gone =
        check_and_log_slot_change_answer(sim, node, "removed slot", answer.map(|answer| answer.map(|(slot, _)| slot)));
    watch_new_keyring_for_leaks(sim, sim.cluster.running_process(node));
    gone
}

/// Sets whether unsealing needs both custodians and an HSM, or either. Returns true if that was acknowledged.
pub async fn set_unseal_needs_custodians_and_hsm(sim: &Arc<Simulation>, node: NodeId, both: bool, prng: &Prng) -> bool {
    let mut answer = None;
    for _ in 0..APPROVAL_ATTEMPTS_MAX {
        // Each attempt is a new request with the same body.
        let idempotency_key = IdempotencyKey::new(RequestId(prng.bytes()), if both { b"both" } else { b"either" });
        let call = ApiCall::as_root(sim, Operation::RequireSlots, prng);
        let response = call.run_on_node(node, move |process, ctx| {
            Box::pin(async move {
                let req = RequireSlotsRequest { both, idempotency_key: Some(idempotency_key) };
                process.node.unsealer().set_whether_both_slot_kinds_needed(ctx, req).await
            })
        });
        answer = response.await.answer;
        if !matches!(answer, Some(Err(Error::InvalidRequest(InvalidRequest::Unapproved(..))))) {
            break;
        }
        approve_pending_calls(sim, prng, Operation::RequireSlots).await;
    }
    let what = if both {
        "unsealing needs custodians and an HSM, root key"
    } else {
        "unsealing needs custodians or an HSM, root key"
    };
    let done = check_and_log_slot_change_answer(sim, node, what, answer.map(|answer| answer.map(|(root, _)| root)));
    watch_new_keyring_for_leaks(sim, sim.cluster.running_process(node));
    if done {
        check_approved_by_quorum(sim, prng, Operation::RequireSlots).await;
    }
    done
}

async fn unplug_hsm_temporarily(sim: &Arc<Simulation>, node: NodeId, prng: &Prng) {
    let Some(hsm) = sim.cluster.hsm(node) else { return };
    sim.trace.log_and_keep_for_report(node.0, "HSM unplugged");
    hsm.set_disconnected(true);
    tokio::time::sleep(Duration::from_millis(prng.in_range(1_000..90_000))).await;
    hsm.set_disconnected(false);
}

fn check_and_log_slot_change_answer(
    sim: &Arc<Simulation>,
    node: NodeId,
    what: &str,
    answer: Option<Result<u64, Error>>,
) -> bool {
    let done = matches!(answer, Some(Ok(_)));
    match answer {
        Some(Ok(number)) => {
            sim.trace.log_and_keep_for_report(node.0, &format!("{what} {number}"));
            sim.update_stats(|stats| stats.slot_changes += 1);
        }
        Some(Err(Error::Internal(cause))) => {
            sim.violations
                .report(Invariant::NoNodeFailure, format!("a slot change fails with an internal error: {cause}"));
        }
        Some(Err(_)) | None => {}
    }
    done
}
