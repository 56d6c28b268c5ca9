//! Advances cluster time by a day. All request ids of the run expire, and one cleanup round must remove them from the
//! state.

use crate::invariants::Invariant;
use crate::scene::Scene;
use claviger_core::decide::REQUEST_KEPT_MS;
use claviger_core::record::{Collection, Table, TenantTag, View};
use claviger_core::txn::Outcome;
use std::time::Duration;

/// A node's pause between two cleanup rounds, plus time for a round whose changes are delayed.
const TWO_ROUNDS: Duration = Duration::from_secs(240);

/// Checks that expired requests are removed. Runs last, in a third of all runs.
pub async fn let_a_day_pass(scene: &Scene) -> Option<()> {
    let life = scene.cluster.lives().into_iter().find(|life| life.node.is_open());
    let life = life.filter(|_| scene.dice("a day passes").once_in(3))?;
    let ledger = life.node.ledger().clone();
    let tomorrow = ledger.revision().cluster_time.plus_ms(REQUEST_KEPT_MS);
    let moved = life.context.spawn(async move { ledger.move_time(tomorrow, Duration::from_secs(10)).await });
    let Outcome::Accepted(_) = moved.await.ok()??.ok()? else { return None };
    let requests = Collection { table: Table::Request, tenant: TenantTag::default() };
    let is_empty = || life.node.ledger().view().members(&requests, None, 1).is_empty();
    let until = tokio::time::Instant::now() + TWO_ROUNDS;
    while !is_empty() && tokio::time::Instant::now() < until {
        tokio::time::sleep(Duration::from_secs(5)).await;
    }
    scene.cluster.life(life.id).filter(|now| now.number == life.number && now.node.is_open())?;
    scene.board.expect(Invariant::Bounded, is_empty(), || format!("node {} keeps expired requests", life.id));
    Some(())
}
