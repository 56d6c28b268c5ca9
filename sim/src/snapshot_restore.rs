//! Disaster recovery from a snapshot file. A snapshot is saved during the load. At the end of some runs, after all
//! other checks, all nodes are lost, and a new node restores the file under a mandate of the custodians. It must refuse
//! a tampered file, must not start a recovery while an old node runs, and must decrypt earlier ciphertexts.

use crate::api::{ApiCall, POLL_INTERVAL};
use crate::clients::{Protocol, SimClient};
use crate::credentials::signing_key_from_seed;
use crate::history::ClientOutcome;
use crate::invariants::Invariant;
use crate::invariants::ciphertexts::IssuedCiphertext;
use crate::plan::DEFAULT_LENGTH;
use crate::prng::{Prng, derive_u64};
use crate::recovery::MandateCeremony;
use crate::simulation::Simulation;
use bytes::Bytes;
use claviger_core::error::Error;
use claviger_core::name::{Digest, NodeId};
use claviger_core::policy::Operation;
use claviger_core::snapshot::SnapshotHeader;
use claviger_core::snapshot::file::{SnapshotFileReader, VerifiedSnapshotFile, encode_signed_trailer};
use claviger_ledger::RestoredSnapshot;
use claviger_server::unsealer::RecoveryRequest;
use futures_util::stream;
use std::sync::Arc;
use std::time::Duration;

/// How long the new node may take to start the next generation and be unsealed.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);
/// How many ciphertexts from before the snapshot are decrypted after the restore.
const CIPHERTEXT_SAMPLE_SIZE: usize = 20;
/// Most attempts of one decryption. Responses can be lost.
const ATTEMPTS_MAX: usize = 20;
/// The size of a snapshot's trailer: the id of the node that saved it, and its signature.
const TRAILER_BYTES: usize = 8 + 64;
/// The size of the final chain hash, which precedes the trailer.
const CHAIN_HASH_BYTES: usize = 32;
/// The size of the pieces in which a file is sent for restoring.
const PIECE_BYTES: usize = 30_000;

/// A snapshot file, and ciphertexts from before it was requested.
pub struct SavedSnapshot {
    bytes: Vec<u8>,
    ciphertexts: Vec<IssuedCiphertext>,
}

/// Saves one snapshot at a random time during the load, in a third of all runs.
pub async fn maybe_save_one_snapshot_during_load(sim: Arc<Simulation>) {
    let prng = sim.new_prng_for_purpose("last file");
    if !prng.is_true_once_in(3) {
        return;
    }

    // The time does not depend on the run's length, so that a shortened run replays the beginning of the whole run.
    let delay = Duration::from_millis(prng.in_range(60_000..DEFAULT_LENGTH.as_millis() as u64));
    if delay >= sim.plan.length {
        return;
    }
    tokio::time::sleep(delay).await;

    while !sim.is_load_over() {
        let ciphertexts = sim.invariants.ciphertexts.sample_ciphertexts_evenly(CIPHERTEXT_SAMPLE_SIZE);
        if let Some(bytes) = try_export_snapshot_from_random_node(&sim, &prng).await {
            sim.trace.log_and_keep_for_report(0, &format!("saved a snapshot of {} bytes", bytes.len()));
            *sim.saved_snapshot.lock() = Some(SavedSnapshot { bytes, ciphertexts });
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub async fn try_export_snapshot_from_random_node(sim: &Arc<Simulation>, prng: &Prng) -> Option<Vec<u8>> {
    let node = prng.pick(&sim.cluster.running_processes())?.id;
    let was_diverged = sim.cluster.diverged_nodes().contains_key(&node);
    let call = ApiCall::as_root(sim, Operation::SaveSnapshot, prng);
    let saving = call.run_on_node(node, |process, ctx| {
        Box::pin(async move {
            let mut export = process.node.service().begin_snapshot_export(ctx).await?;
            let mut bytes = Vec::new();
            while let Some(piece) = export.next_piece()? {
                bytes.extend(piece);
                tokio::task::yield_now().await;
            }
            Ok(bytes)
        })
    });
    let bytes = saving.await.answer?.ok()?;
    // If the node's memory was corrupted, the file may be too. The backup tool verifies it, and then asks another node.
    let is_diverged = was_diverged || sim.cluster.diverged_nodes().contains_key(&node);
    let is_corrupt = is_diverged && verify_snapshot_file(&bytes).is_err();
    (!is_corrupt).then_some(bytes)
}

/// Destroys all nodes and restores the saved snapshot, if there is one of the current generation. Returns true if it
/// did.
pub async fn maybe_destroy_all_and_restore_snapshot(sim: &Arc<Simulation>) -> bool {
    let Some(file) = sim.saved_snapshot.lock().take() else { return false };
    // The new node's HSM has no slot in the snapshot, and shares alone may not be enough to unseal.
    if sim.plan.may_require_both {
        return false;
    }
    let (prng, cluster) = (sim.new_prng_for_purpose("restorer"), &sim.cluster);
    let Ok(inspected) = verify_snapshot_file(&file.bytes) else {
        sim.violations.report(Invariant::NoNodeFailure, "a saved snapshot fails verification".into());
        return false;
    };
    let (old_nodes, generation) = (cluster.node_ids(), inspected.header.generation);
    let alive: Vec<NodeId> = cluster
        .voters_not_lost()
        .into_iter()
        .filter(|id| cluster.generation_of_node(*id) == Some(generation))
        .collect();
    // If a newer generation has begun, the file is obsolete.
    let Some(last) = prng.pick(&alive).copied() else { return false };
    for id in old_nodes.iter().filter(|id| **id != last) {
        cluster.destroy_node(*id).await;
    }
    let new_node = cluster.add_machine_for_snapshot_restore();
    cluster.start_node(new_node).await;
    sim.trace.log_and_keep_for_report(new_node.0, "will restore a snapshot");
    let restore = RestoreScenario { sim, new_node, prng: &prng, file: &file, inspected: &inspected };
    restore.maybe_check_old_node_blocks_recovery(last).await;
    cluster.destroy_node(last).await;
    cluster.allow_recovery_exit(new_node);
    restore.restore_and_recover_until_unsealed().await;
    restore.check_state_hash_and_old_ciphertexts().await;
    true
}

/// Replaces all nodes with one that restores a verified snapshot file.
pub async fn destroy_all_and_restore(sim: &Arc<Simulation>, bytes: Vec<u8>) {
    let cluster = &sim.cluster;
    for id in cluster.node_ids() {
        cluster.destroy_node(id).await;
    }

    let new_node = cluster.add_machine_for_snapshot_restore();
    cluster.start_node(new_node).await;
    cluster.allow_recovery_exit(new_node);

    let prng = &sim.new_prng_for_purpose("restorer");
    let inspected = &verify_snapshot_file(&bytes).expect("the caller has verified it");
    let file = &SavedSnapshot { bytes, ciphertexts: Vec::new() };
    RestoreScenario { sim, new_node, prng, file, inspected }.restore_and_recover_until_unsealed().await;
}

pub fn verify_snapshot_file(
    bytes: &[u8],
) -> Result<VerifiedSnapshotFile, claviger_core::snapshot::file::SnapshotFileError> {
    let mut reader = SnapshotFileReader::default();
    reader.feed(bytes)?;
    reader.finish_and_verify()
}

/// The restore of a snapshot file onto a new node.
struct RestoreScenario<'a> {
    sim: &'a Arc<Simulation>,
    new_node: NodeId,
    prng: &'a Prng,
    file: &'a SavedSnapshot,
    inspected: &'a VerifiedSnapshotFile,
}

impl RestoreScenario<'_> {
    /// Checks that the new node refuses to start a recovery while node `last` of the old cluster is reachable.
    async fn maybe_check_old_node_blocks_recovery(&self, last: NodeId) {
        if !self.prng.is_true_once_in(2)
            || !self.try_tampered_then_genuine_restore().await
            || self.sim.cluster.running_process(last).is_none()
        {
            return;
        }
        let call = ApiCall::as_root(self.sim, Operation::BeginRecovery, self.prng);
        let begun = call.run_on_node(self.new_node, |process, ctx| {
            Box::pin(async move { process.node.unsealer().begin_recovery(ctx, RecoveryRequest::default()).await })
        });
        let begun = matches!(begun.await.answer, Some(Ok(_)));
        self.sim.violations.report_unless(Invariant::MemberList, !begun, || {
            format!("node {} starts a recovery while node {last} still runs", self.new_node)
        });
    }

    /// Retries the restore and the recovery until the node has started the next generation and is unsealed.
    async fn restore_and_recover_until_unsealed(&self) {
        let (sim, since) = (self.sim, self.sim.trace.elapsed());
        let next = self.inspected.header.generation + 1;
        let begun = || sim.cluster.generation_of_node(self.new_node) == Some(next);
        while !begun() && sim.trace.elapsed() - since < RECOVERY_TIMEOUT {
            if self.is_new_node_uninitialized() && self.try_tampered_then_genuine_restore().await {
                MandateCeremony::new(sim, self.new_node, self.prng).try_collect_mandate().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        sim.violations.report_unless(Invariant::Liveness, begun(), || {
            format!("node {} does not start a new generation", self.new_node)
        });
        let open = || sim.cluster.running_process(self.new_node).is_some_and(|process| process.node.is_open());
        while !open() && sim.trace.elapsed() - since < RECOVERY_TIMEOUT {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        sim.violations.report_unless(Invariant::Liveness, open(), || {
            format!("node {} is still sealed after the restore", self.new_node)
        });
    }

    fn is_new_node_uninitialized(&self) -> bool {
        self.sim.cluster.running_process(self.new_node).is_some_and(|process| process.node.ledger().lineage().is_none())
    }

    /// Restores the file, often after trying a tampered copy. Returns true if the restore was acknowledged.
    async fn try_tampered_then_genuine_restore(&self) -> bool {
        if self.prng.is_true_once_in(2) {
            let (what, tampered) = self.randomly_tampered_snapshot_copy();
            let accepted = matches!(self.send_snapshot_for_restore(tampered).await, Some(Ok(_)));
            self.sim.violations.report_unless(Invariant::NoForgery, !accepted, || format!("{what} was restored"));
        }
        match self.send_snapshot_for_restore(self.file.bytes.clone()).await {
            Some(Ok(restored)) => {
                let same = restored.header == self.inspected.header;
                self.sim.violations.report_unless(Invariant::StateAgreement, same, || {
                    "the restored state differs from the saved one".into()
                });
                true
            }
            // The caller retries. If no attempt succeeds, the liveness check fails.
            Some(Err(_)) | None => false,
        }
    }

    async fn send_snapshot_for_restore(&self, bytes: Vec<u8>) -> Option<Result<RestoredSnapshot, Error>> {
        let pieces: Vec<_> = bytes.chunks(PIECE_BYTES).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let call = ApiCall::as_root(self.sim, Operation::RestoreSnapshot, self.prng);
        let restoring = call.run_on_node(self.new_node, |process, ctx| {
            Box::pin(
                async move { process.node.unsealer().stage_snapshot_for_recovery(ctx, stream::iter(pieces)).await },
            )
        });
        restoring.await.answer
    }

    /// A copy of the file with a flipped bit, a missing end, an extra byte or a forged signature, and its description.
    fn randomly_tampered_snapshot_copy(&self) -> (&'static str, Vec<u8>) {
        let mut bytes = self.file.bytes.clone();
        let end = bytes.len() - TRAILER_BYTES;
        let offset = self.prng.in_range(0..bytes.len() as u64) as usize;
        match self.prng.in_range(0..4) {
            0 => {
                bytes[offset] ^= 1 << self.prng.in_range(0..8);
                ("a snapshot with a flipped bit", bytes)
            }
            1 => {
                bytes.truncate(offset);
                ("a truncated snapshot", bytes)
            }
            2 => {
                bytes.push(self.prng.in_range(0..256) as u8);
                ("a snapshot with a trailing byte", bytes)
            }
            _ => {
                let chain_hash = bytes[end - CHAIN_HASH_BYTES..end].try_into().map(Digest).expect("32 bytes");
                let mut seed = [0; 32];
                seed[..8].copy_from_slice(&derive_u64(self.sim.plan.seed, "forger").to_be_bytes());
                bytes.truncate(end);
                bytes.extend(encode_signed_trailer(self.inspected.node, &signing_key_from_seed(seed), &chain_hash));
                ("a snapshot with a forged signature", bytes)
            }
        }
    }

    /// Checks that the restored state is the saved one, and that it decrypts the earlier ciphertexts.
    async fn check_state_hash_and_old_ciphertexts(&self) {
        let (sim, header) = (self.sim, &self.inspected.header);
        self.check_snapshot_hash_matches_seen_state(header);
        for stored in &self.file.ciphertexts {
            let owner = stored.key / sim.plan.keys_per_group * sim.plan.clients_per_group;
            let mut client = SimClient::new(sim, owner, &format!("after all at {}", self.new_node));
            let mut outcome = ClientOutcome::NotDone;
            for _ in 0..ATTEMPTS_MAX {
                outcome = client
                    .decrypt_on_node_and_check(self.new_node, stored.clone(), Protocol::LINEARIZABLE, false)
                    .await;
                if !matches!(outcome, ClientOutcome::NotDone) {
                    break;
                }
            }
            // Rights and key states are those of the snapshot, so a refusal can be correct.
            let answered =
                matches!(outcome, ClientOutcome::Decrypted | ClientOutcome::Denied | ClientOutcome::Disabled);
            sim.violations.report_unless(Invariant::Liveness, answered, || {
                format!("node {} does not decrypt what was encrypted before its snapshot: {outcome:?}", self.new_node)
            });
        }
    }

    fn check_snapshot_hash_matches_seen_state(&self, header: &SnapshotHeader) {
        self.sim.invariants.states.check_snapshot_matches_seen_state(
            self.inspected.node,
            header.revision,
            header.shared,
        );
    }
}
