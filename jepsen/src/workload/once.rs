//! The workload `once`: sends each rotation to two nodes at the same time, and later to a third, under one request id.

use super::context::WorkloadContext;
use super::pinned::PinnedClient;
use crate::history::{Call, ClientKind, Operation, Outcome};
use claviger_harness::{ErrorContext, Result};
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

const PERIOD_MS: u64 = 1_500;
/// Each answer lists all versions of the key, so keys are replaced before they grow.
const REQUESTS_PER_KEY: u32 = 20;
/// How far back a late repetition reaches. This spans the usual fault.
const REPEATED_REQUESTS_MAX: usize = 30;

pub async fn run(context: &WorkloadContext, nodes: &[PinnedClient]) -> Result<()> {
    let mut prng = ChaCha8Rng::seed_from_u64(context.run.seed);
    let mut ticker = context.scaled_ticker(PERIOD_MS);
    let (mut requests, mut created_key) = (Vec::new(), None);
    let rotate = |request: u32| {
        let call = context.begin_call(ClientKind::Once, Operation::RotateKey, &key_for_request(request));
        Call { request: Some(request), ..call }
    };
    while ticker.tick().await {
        let request = requests.last().map_or(0, |last| last + 1);
        let key = key_for_request(request);
        if created_key.as_ref() != Some(&key) {
            let call = context.begin_call(ClientKind::Once, Operation::CreateKey, &key);
            let call = choose_node(nodes, &mut prng)?.call(context, call).await?;
            if call.outcome != Outcome::Ok && call.reason != "already_exists" {
                continue;
            }
            created_key = Some(key);
        }
        requests.push(request);
        let recent = &requests[requests.len().saturating_sub(REPEATED_REQUESTS_MAX)..];
        let earlier = *recent.choose(&mut prng).context("no request to repeat")?;
        tokio::try_join!(
            choose_node(nodes, &mut prng)?.call(context, rotate(request)),
            choose_node(nodes, &mut prng)?.call(context, rotate(request)),
            choose_node(nodes, &mut prng)?.call(context, rotate(earlier)),
        )?;
    }
    Ok(())
}

fn key_for_request(request: u32) -> String {
    format!("once-{}", request / REQUESTS_PER_KEY + 1)
}

/// Prefers a node that answered its last call, because spare nodes would otherwise get a large part of the calls.
fn choose_node<'a>(nodes: &'a [PinnedClient], prng: &mut ChaCha8Rng) -> Result<&'a PinnedClient> {
    let answering: Vec<_> = nodes.iter().filter(|node| node.answered_last_call()).collect();
    let preferred = answering.choose(prng).copied().filter(|_| prng.random_bool(0.7));
    preferred.or_else(|| nodes.choose(prng)).context("the run has no nodes")
}
