//! The workload `register`: one client at each node changes, reads and uses the same key.

use super::context::WorkloadContext;
use super::pinned::PinnedClient;
use crate::history::{Call, ClientKind, Operation, Outcome, SECOND};
use crate::run_folder::{Nanos, now};
use claviger_harness::Result;
use futures_util::future::try_join_all;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::cell::RefCell;
use std::time::Duration;

/// All clients call in the same period, within `JITTER_MS` of each other, so that a light load has concurrent calls.
const PERIOD_MS: u64 = 450;
const JITTER_MS: u64 = 30;
/// The search for an order grows with a key's calls, and exponentially with those of unknown outcome.
const KEY_LIFETIME: Nanos = 10 * SECOND;
const UNKNOWN_CHANGES_MAX: u32 = 5;
const ALLOW_STALE_MS: u32 = 2_000;

/// The key that all clients use now.
struct CurrentKey {
    number: u32,
    since: Nanos,
    exists: bool,
    unknown_changes: u32,
    last_label: u32,
}

impl CurrentKey {
    fn new(number: u32) -> CurrentKey {
        CurrentKey { number, since: now(), exists: false, unknown_changes: 0, last_label: 0 }
    }

    fn name(&self) -> String {
        format!("register-{}", self.number)
    }
}

pub async fn run(context: &WorkloadContext, nodes: &[PinnedClient]) -> Result<()> {
    let key = RefCell::new(CurrentKey::new(1));
    try_join_all(nodes.iter().map(|node| call_node(context, node, &key))).await.map(drop)
}

async fn call_node(context: &WorkloadContext, node: &PinnedClient, key: &RefCell<CurrentKey>) -> Result<()> {
    let mut prng = ChaCha8Rng::seed_from_u64(context.run.seed ^ (node.node << 32));
    let mut ticker = context.scaled_ticker(PERIOD_MS);
    while ticker.tick().await {
        tokio::time::sleep(Duration::from_millis(prng.random_range(0..JITTER_MS))).await;
        let call = choose_call(context, node, &mut key.borrow_mut(), &mut prng);
        let call = node.call(context, call).await?;
        let mut key = key.borrow_mut();
        if call.key == key.name() {
            key.exists |= call.outcome == Outcome::Ok;
            key.unknown_changes += u32::from(call.outcome == Outcome::Unknown);
        }
    }
    Ok(())
}

fn choose_call(context: &WorkloadContext, node: &PinnedClient, key: &mut CurrentKey, prng: &mut ChaCha8Rng) -> Call {
    if now() - key.since > KEY_LIFETIME || key.unknown_changes >= UNKNOWN_CHANGES_MAX {
        *key = CurrentKey::new(key.number + 1);
    }
    // A node that does not answer mostly gets reads: these show stale state, and leave no unknown outcome.
    let is_change = prng.random_bool(if node.answered_last_call() { 0.35 } else { 0.1 });
    let operation = match (is_change, prng.random_range(0..10)) {
        (false, 0..6) => Operation::GetKey,
        (false, _) => Operation::Encrypt,
        (true, _) if !key.exists => Operation::CreateKey,
        (true, 0..4) => Operation::UpdateKey,
        (true, 4..7) => Operation::RotateKey,
        (true, 7) => Operation::DisableKey,
        (true, _) => Operation::EnableKey,
    };
    let mut call = context.begin_call(ClientKind::Register, operation, &key.name());
    if matches!(operation, Operation::CreateKey | Operation::UpdateKey) {
        key.last_label += 1;
        call.label = key.last_label;
    }
    if !is_change && prng.random_bool(0.25) {
        call.allow_stale_ms = ALLOW_STALE_MS;
    }
    call
}
