//! Workload that rotates the root key and the barrier key, during the planned faults.

use crate::api::Errand;
use crate::dice::Dice;
use crate::invariants::Invariant;
use crate::people::watch_next_keyring;
use crate::scene::Scene;
use claviger_core::error::Error;
use claviger_core::name::NodeId;
use claviger_core::policy::Operation;
use std::sync::Arc;
use std::time::Duration;

/// Rotates a few times, in most runs. The existing shares must open each new root key, so custodians notice nothing.
pub async fn turn_root(scene: Arc<Scene>) {
    let dice = scene.dice("root keys");
    for _ in 0..dice.roll(0..4) {
        tokio::time::sleep(Duration::from_millis(dice.roll(10_000..200_000))).await;
        let Some(node) = dice.pick(&scene.cluster.counted()).copied().filter(|_| !scene.is_over()) else { return };
        if dice.once_in(3) {
            another_barrier_term(&scene, node, &dice).await;
        } else {
            another_root_key(&scene, node, &dice).await;
        }
    }
}

/// Asks `node` to rotate the root key. Returns true if that was acknowledged.
pub async fn another_root_key(scene: &Arc<Scene>, node: NodeId, dice: &Dice) -> bool {
    let errand = Errand::of_root(scene, Operation::RotateRoot, dice);
    let turned =
        errand.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().rotate_root(ctx, None).await }));
    let Some(root) = told(scene, turned.await.answer) else { return false };
    scene.trace.tell(node.0, &format!("rotated to root key {root}"));
    scene.count(|tally| tally.roots += 1);
    watch_next_keyring(scene, scene.cluster.life(node));
    true
}

/// Asks `node` to start a new barrier term under the same root key. Returns true if that was acknowledged.
pub async fn another_barrier_term(scene: &Arc<Scene>, node: NodeId, dice: &Dice) -> bool {
    let errand = Errand::of_root(scene, Operation::RotateBarrier, dice);
    let turned =
        errand.run(node, |life, ctx| Box::pin(async move { life.node.unsealer().rotate_barrier(ctx, None).await }));
    let Some(term) = told(scene, turned.await.answer) else { return false };
    scene.trace.tell(node.0, &format!("rotated to barrier term {term}"));
    true
}

/// The value of a successful response. Reports an internal error as a violation.
fn told<T, R>(scene: &Scene, answer: Option<Result<(T, R), Error>>) -> Option<T> {
    if let Some(Err(Error::Internal(cause))) = &answer {
        scene.board.broke(Invariant::Sound, format!("a rotation fails with an internal error: {cause}"));
    }
    answer?.ok().map(|(told, _)| told)
}
