//! Measures small messages against empty calls to the same server.

use super::meter::{BenchSample, measure_stream};
use super::{BenchCase, BenchPlan, BenchResults, BenchTarget, measure_alternately};
use bytes::Bytes;
use claviger_harness::baseline::{self, BaselinePayload};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::fixture::ensure_key;
use claviger_proto::v1::{
    BatchEncryptRequest, EncryptRequest, PipelineRequest, ReadOptions, batch_encrypt_result,
    crypto_client::CryptoClient, pipeline_request, pipeline_response,
};
use futures_util::{Stream, StreamExt, stream};
use prost::Message;
use std::time::Duration;
use tokio::sync::mpsc;
use tonic::transport::Channel;

/// The key that is used.
pub const KEY: &str = "tenants/default/keys/bench";
/// Bytes of a plaintext: a key, or a token.
pub const SMALL_BYTES: usize = 32;
/// Items of a batch.
const ITEMS: usize = 100;
/// Batches in flight.
const BATCHES: usize = 4;
/// Operations in flight in unary cases.
const IN_FLIGHT: [usize; 4] = [1, 16, 64, 256];
/// Items in flight on one stream.
const STREAM_IN_FLIGHT: [usize; 2] = [64, 256];
/// Calls or items in flight where two targets are compared.
const COMPARED_IN_FLIGHT: usize = 64;

/// Makes the key.
pub async fn create_bench_key(cluster: &ProcessCluster) -> Result<()> {
    ensure_key(cluster, KEY).await
}

/// Unary calls at leader and follower; streams and batches at the leader.
pub async fn build_cases(cluster: &ProcessCluster, duration: Duration) -> Result<Vec<BenchCase>> {
    let (leader, _) = cluster.wait_for_leader(None).await?;
    let follower = cluster.nodes.iter().map(|n| n.id()).find(|id| *id != leader).context("a follower")?;

    let mut cases = Vec::new();
    for (place, node) in [("leader", leader), ("follower", follower)] {
        let target = BenchTarget::connect(cluster, node, &cluster.service, duration).await?;
        for in_flight in IN_FLIGHT {
            cases.push(empty_call_case(&target, place, in_flight));
            cases.push(encrypt_case(&target, &format!("encrypt 32 B, {place}, {in_flight}"), SMALL_BYTES, in_flight));
        }
        if node == leader {
            for in_flight in STREAM_IN_FLIGHT {
                cases.push(empty_stream_case(&target, in_flight));
                cases.push(pipeline_case(&target, &format!("pipeline 32 B, leader, {in_flight}"), in_flight));
            }
            cases.push(batch_encrypt_case(&target));
        }
    }
    Ok(cases)
}

/// Measures unary encryptions and a stream of them at two named targets, in turns. Returns the first target's CPU
/// time divided by the second's: for a call, and for an item. `None` where the plan has left out a case.
pub async fn compare_encryption_cost(
    plan: &BenchPlan,
    targets: [(&str, &BenchTarget); 2],
    results: &mut BenchResults,
) -> Result<[Option<f64>; 2]> {
    let name = |kind: &str, side: &str| format!("{kind} 32 B, {side}, {COMPARED_IN_FLIGHT}");
    let calls = targets.map(|(side, at)| encrypt_case(at, &name("encrypt", side), SMALL_BYTES, COMPARED_IN_FLIGHT));
    let streams = targets.map(|(side, at)| pipeline_case(at, &name("pipeline", side), COMPARED_IN_FLIGHT));
    measure_alternately(plan, calls.into_iter().chain(streams).collect(), results).await?;
    Ok(["encrypt", "pipeline"].map(|kind| {
        let [first, second] = targets.map(|(side, _)| name(kind, side));
        results.median_ratio([&first, &second], |sample| sample.target_cpu_us)
    }))
}

fn encrypt_request(bytes: usize) -> EncryptRequest {
    EncryptRequest { name: KEY.into(), plaintext: vec![7; bytes].into(), ..Default::default() }
}

/// A baseline payload as long as the encrypt request that it is compared with.
fn baseline_payload() -> BaselinePayload {
    BaselinePayload { body: Bytes::from(encrypt_request(SMALL_BYTES).encode_to_vec()) }
}

fn empty_call_case(target: &BenchTarget, place: &str, in_flight: usize) -> BenchCase {
    let request = baseline_payload();
    target.case(format!("empty call, {place}, {in_flight}"), in_flight, move |channel, _| {
        let request = request.clone();
        async move { baseline::send_empty_call(&channel, request).await }
    })
}

/// Unary encryptions of one size.
pub fn encrypt_case(target: &BenchTarget, name: &str, bytes: usize, in_flight: usize) -> BenchCase {
    repeat_encryption(target, name, encrypt_request(bytes), in_flight)
}

/// Small encryptions that a node may answer without asking the leader.
pub fn local_encrypt_case(target: &BenchTarget, name: &str, in_flight: usize) -> BenchCase {
    let read = Some(ReadOptions { allow_stale_ms: 2_000, ..Default::default() });
    repeat_encryption(target, name, EncryptRequest { read, ..encrypt_request(SMALL_BYTES) }, in_flight)
}

fn repeat_encryption(target: &BenchTarget, name: &str, request: EncryptRequest, in_flight: usize) -> BenchCase {
    target.case(name, in_flight, move |channel, _| {
        let request = request.clone();
        async move {
            CryptoClient::new(channel).encrypt(request).await?;
            Ok(())
        }
    })
}

/// Batches of encryptions. Rate and CPU time are per item; latencies are per batch.
fn batch_encrypt_case(target: &BenchTarget) -> BenchCase {
    let request = BatchEncryptRequest { requests: vec![encrypt_request(SMALL_BYTES); ITEMS], ..Default::default() };
    let name = format!("batch of {ITEMS} x 32 B, leader, {BATCHES}: of an item");
    let whole =
        target.case(name.clone(), BATCHES, move |channel, _| encrypt_batch_expecting_success(channel, request.clone()));
    BenchCase::new(name, move || {
        let measured = (whole.run)();
        async move { Ok(to_per_item_sample(measured.await?)) }
    })
}

async fn encrypt_batch_expecting_success(channel: Channel, request: BatchEncryptRequest) -> Result<()> {
    let results = CryptoClient::new(channel).batch_encrypt(request).await?.into_inner().results;
    let good = |r: &batch_encrypt_result::Outcome| matches!(r, batch_encrypt_result::Outcome::Response(_));
    let all = results.len() == ITEMS && results.iter().all(|result| result.outcome.as_ref().is_some_and(good));
    all.then_some(()).context("an item of a batch was refused")
}

fn to_per_item_sample(batch: BenchSample) -> BenchSample {
    let items = ITEMS as f64;
    let cpu_us = batch.cpu_us / items;
    let target_cpu_us = batch.target_cpu_us / items;
    BenchSample { rate: batch.rate * items, cpu_us, target_cpu_us, ..batch }
}

fn empty_stream_case(target: &BenchTarget, in_flight: usize) -> BenchCase {
    let target = target.clone();
    BenchCase::new(format!("empty stream, leader, {in_flight}"), move || {
        measure_empty_stream(target.clone(), in_flight)
    })
}

async fn measure_empty_stream(target: BenchTarget, in_flight: usize) -> Result<BenchSample> {
    let (sender, frames) = mpsc::channel(in_flight);
    let request = baseline_payload();
    let mut answers = baseline::open_empty_stream(&target.channel, receiver_to_stream(frames)).await?;
    let send = |_: u64| sender.try_send(request.clone()).context("the stream is full");
    let mut received = 0;
    let next = async || -> Result<u64> {
        answers.next().await.context("the stream ended")??;
        received += 1;
        Ok(received - 1)
    };
    measure_stream(&target.servers, in_flight, target.duration, send, next).await
}

fn pipeline_case(target: &BenchTarget, name: &str, in_flight: usize) -> BenchCase {
    let target = target.clone();
    BenchCase::new(name, move || measure_pipeline(target.clone(), in_flight))
}

async fn measure_pipeline(target: BenchTarget, in_flight: usize) -> Result<BenchSample> {
    let (sender, frames) = mpsc::channel(in_flight);
    let mut answers = CryptoClient::new(target.channel).pipeline(receiver_to_stream(frames)).await?.into_inner();
    let send = |id: u64| {
        let request = Some(pipeline_request::Ask::Encrypt(encrypt_request(SMALL_BYTES)));
        sender.try_send(PipelineRequest { id, ask: request }).context("the stream is full")
    };
    let next = async || -> Result<u64> {
        let answer = answers.next().await.context("the stream ended")??;
        match answer.outcome {
            Some(pipeline_response::Outcome::Encrypt(_)) => Ok(answer.id),
            other => Err(HarnessError::new(format!("an item of a stream was refused: {other:?}"))),
        }
    };
    measure_stream(&target.servers, in_flight, target.duration, send, next).await
}

fn receiver_to_stream<T: Send + 'static>(frames: mpsc::Receiver<T>) -> impl Stream<Item = T> + Send + 'static {
    stream::unfold(frames, |mut frames| async { frames.recv().await.map(|frame| (frame, frames)) })
}
