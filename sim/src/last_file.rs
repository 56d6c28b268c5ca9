//! Disaster recovery from a snapshot file. A snapshot is saved during the load. At the end of some runs, after all
//! other checks, all nodes are lost, and a new node restores the file under a mandate of the custodians. It must refuse
//! a tampered file, must not start a recovery while an old node runs, and must decrypt earlier ciphertexts.

use crate::api::{Errand, LOOK};
use crate::clients::Client;
use crate::dice::{Dice, number_of};
use crate::history::Seen;
use crate::invariants::Invariant;
use crate::invariants::ciphertexts::Kept;
use crate::papers::signing_key;
use crate::recovery::Asking;
use crate::scene::Scene;
use bytes::Bytes;
use claviger_core::error::Error;
use claviger_core::name::{Digest, NodeId};
use claviger_core::policy::Operation;
use claviger_core::snapshot::SnapshotHeader;
use claviger_core::snapshot::file::{FileReader, Inspected, seal_bytes};
use claviger_ledger::Restored;
use claviger_server::unsealer::RecoveryRequest;
use futures_util::stream;
use std::sync::Arc;
use std::time::Duration;

/// How long the new node may take to start the next generation and be unsealed.
const BEGINS_WITHIN: Duration = Duration::from_secs(600);
/// How many ciphertexts from before the snapshot are decrypted after the restore.
const OPENED_AFTERWARDS: usize = 20;
/// Most attempts of one decryption. Responses can be lost.
const TRIES: usize = 20;
/// The size of a snapshot's trailer: the id of the node that saved it, and its signature.
const SEAL_BYTES: usize = 8 + 64;
/// The size of the final chain hash, which precedes the trailer.
const LINK_BYTES: usize = 32;
/// The size of the pieces in which a file is sent for restoring.
const PIECE_BYTES: usize = 30_000;

/// A snapshot file, and ciphertexts from before it was requested.
pub struct LastFile {
    bytes: Vec<u8>,
    ciphertexts: Vec<Kept>,
}

/// Saves one snapshot at a random time during the load, in a third of all runs.
pub async fn keep_one(scene: Arc<Scene>) {
    let dice = scene.dice("last file");
    if !dice.once_in(3) {
        return;
    }
    tokio::time::sleep(Duration::from_millis(dice.roll(60_000..scene.plan.length.as_millis() as u64))).await;
    while !scene.is_over() {
        let ciphertexts = scene.invariants.ciphertexts.spread(OPENED_AFTERWARDS);
        if let Some(bytes) = saved(&scene, &dice).await {
            scene.trace.tell(0, &format!("saved a snapshot of {} bytes", bytes.len()));
            *scene.last_file.lock() = Some(LastFile { bytes, ciphertexts });
            return;
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn saved(scene: &Arc<Scene>, dice: &Dice) -> Option<Vec<u8>> {
    let node = dice.pick(&scene.cluster.lives())?.id;
    let was_stray = scene.cluster.stray_lives().contains_key(&node);
    let errand = Errand::of_root(scene, Operation::SaveSnapshot, dice);
    let saving = errand.run(node, |life, ctx| {
        Box::pin(async move {
            let mut cut = life.node.service().save_snapshot(ctx, ()).await?;
            let mut bytes = Vec::new();
            while let Some(piece) = cut.piece()? {
                bytes.extend(piece);
                tokio::task::yield_now().await;
            }
            Ok(bytes)
        })
    });
    let bytes = saving.await.answer?.ok()?;
    // If the node's memory was corrupted, the file may be too. The backup tool verifies it, and then asks another node.
    let stray = was_stray || scene.cluster.stray_lives().contains_key(&node);
    let hurt = stray && read(&bytes).is_err();
    (!hurt).then_some(bytes)
}

/// Destroys all nodes and restores the saved snapshot, if there is one of the current generation. Returns true if it
/// did.
pub async fn nothing_else_is_left(scene: &Arc<Scene>) -> bool {
    let Some(file) = scene.last_file.lock().take() else { return false };
    // The new node's HSM has no slot in the snapshot, and shares alone may not be enough to unseal.
    if scene.plan.both {
        return false;
    }
    let (dice, cluster) = (scene.dice("restorer"), &scene.cluster);
    let Ok(inspected) = read(&file.bytes) else {
        scene.board.broke(Invariant::Sound, "a saved snapshot fails verification".into());
        return false;
    };
    let (left, generation) = (cluster.all(), inspected.header.generation);
    let alive: Vec<NodeId> =
        cluster.sound().into_iter().filter(|id| cluster.generation(*id) == Some(generation)).collect();
    // If a newer generation has begun, the file is obsolete.
    let Some(last) = dice.pick(&alive).copied() else { return false };
    for id in left.iter().filter(|id| **id != last) {
        cluster.is_gone(*id).await;
    }
    let new = cluster.settles();
    cluster.start(new).await;
    scene.trace.tell(new.0, "will restore a snapshot");
    let restorer = Restorer { scene, new, dice: &dice, file: &file, inspected: &inspected };
    restorer.begins_nothing_beside(last).await;
    cluster.is_gone(last).await;
    cluster.inherits(new);
    restorer.begins().await;
    restorer.has_it_all().await;
    true
}

fn read(bytes: &[u8]) -> Result<Inspected, claviger_core::snapshot::file::FileBroken> {
    let mut reader = FileReader::default();
    reader.feed(bytes)?;
    reader.finish()
}

/// The restore of a snapshot file onto a new node.
struct Restorer<'a> {
    scene: &'a Arc<Scene>,
    new: NodeId,
    dice: &'a Dice,
    file: &'a LastFile,
    inspected: &'a Inspected,
}

impl Restorer<'_> {
    /// Checks that the new node refuses to start a recovery while node `last` of the old cluster is reachable.
    async fn begins_nothing_beside(&self, last: NodeId) {
        if !self.dice.once_in(2) || !self.is_restored().await || self.scene.cluster.life(last).is_none() {
            return;
        }
        let errand = Errand::of_root(self.scene, Operation::BeginRecovery, self.dice);
        let begun = errand.run(self.new, |life, ctx| {
            Box::pin(async move { life.node.unsealer().begin_recovery(ctx, RecoveryRequest::default()).await })
        });
        let begun = matches!(begun.await.answer, Some(Ok(_)));
        self.scene.board.expect(Invariant::MemberList, !begun, || {
            format!("node {} starts a recovery while node {last} still runs", self.new)
        });
    }

    /// Retries the restore and the recovery until the node has started the next generation and is unsealed.
    async fn begins(&self) {
        let (scene, since) = (self.scene, self.scene.trace.elapsed());
        let next = self.inspected.header.generation + 1;
        let begun = || scene.cluster.generation(self.new) == Some(next);
        while !begun() && scene.trace.elapsed() - since < BEGINS_WITHIN {
            if self.belongs_to_none() && self.is_restored().await {
                Asking::of(scene, self.new, self.dice).goes_on().await;
            }
            tokio::time::sleep(LOOK).await;
        }
        scene
            .board
            .expect(Invariant::Liveness, begun(), || format!("node {} does not start a new generation", self.new));
        let open = || scene.cluster.life(self.new).is_some_and(|life| life.node.is_open());
        while !open() && scene.trace.elapsed() - since < BEGINS_WITHIN {
            tokio::time::sleep(LOOK).await;
        }
        scene
            .board
            .expect(Invariant::Liveness, open(), || format!("node {} is still sealed after the restore", self.new));
    }

    fn belongs_to_none(&self) -> bool {
        self.scene.cluster.life(self.new).is_some_and(|life| life.node.ledger().lineage().is_none())
    }

    /// Restores the file, often after trying a tampered copy. Returns true if the restore was acknowledged.
    async fn is_restored(&self) -> bool {
        if self.dice.once_in(2) {
            let (what, changed) = self.changed();
            let taken = matches!(self.restore(changed).await, Some(Ok(_)));
            self.scene.board.expect(Invariant::Forged, !taken, || format!("{what} was restored"));
        }
        match self.restore(self.file.bytes.clone()).await {
            Some(Ok(restored)) => {
                let same = restored.header == self.inspected.header;
                self.scene
                    .board
                    .expect(Invariant::States, same, || "the restored state differs from the saved one".into());
                true
            }
            // The caller retries. If no attempt succeeds, the liveness check fails.
            Some(Err(_)) | None => false,
        }
    }

    async fn restore(&self, bytes: Vec<u8>) -> Option<Result<Restored, Error>> {
        let pieces: Vec<_> = bytes.chunks(PIECE_BYTES).map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let errand = Errand::of_root(self.scene, Operation::RestoreSnapshot, self.dice);
        let restoring = errand.run(self.new, |life, ctx| {
            Box::pin(async move { life.node.unsealer().restore_snapshot(ctx, stream::iter(pieces)).await })
        });
        restoring.await.answer
    }

    /// A copy of the file with a flipped bit, a missing end, an extra byte or a forged signature, and its description.
    fn changed(&self) -> (&'static str, Vec<u8>) {
        let mut bytes = self.file.bytes.clone();
        let end = bytes.len() - SEAL_BYTES;
        let place = self.dice.roll(0..bytes.len() as u64) as usize;
        match self.dice.roll(0..4) {
            0 => {
                bytes[place] ^= 1 << self.dice.roll(0..8);
                ("a snapshot with a flipped bit", bytes)
            }
            1 => {
                bytes.truncate(place);
                ("a truncated snapshot", bytes)
            }
            2 => {
                bytes.push(self.dice.roll(0..256) as u8);
                ("a snapshot with a trailing byte", bytes)
            }
            _ => {
                let link = bytes[end - LINK_BYTES..end].try_into().map(Digest).expect("32 bytes");
                let mut seed = [0; 32];
                seed[..8].copy_from_slice(&number_of(self.scene.plan.seed, "forger").to_be_bytes());
                bytes.truncate(end);
                bytes.extend(seal_bytes(self.inspected.node, &signing_key(seed), &link));
                ("a snapshot with a forged signature", bytes)
            }
        }
    }

    /// Checks that the restored state is the saved one, and that it decrypts the earlier ciphertexts.
    async fn has_it_all(&self) {
        let (scene, header) = (self.scene, &self.inspected.header);
        self.agrees_with_the_past(header);
        for one in &self.file.ciphertexts {
            let owner = one.key / scene.plan.keys * scene.plan.group;
            let mut client = Client::new(scene, owner, &format!("after all at {}", self.new));
            let mut seen = Seen::NotDone;
            for _ in 0..TRIES {
                seen = client.decrypt_at(self.new, one.clone(), 0, false).await;
                if !matches!(seen, Seen::NotDone) {
                    break;
                }
            }
            // Rights and key states are those of the snapshot, so a refusal can be correct.
            let answered = matches!(seen, Seen::Decrypted | Seen::Denied | Seen::Disabled);
            scene.board.expect(Invariant::Liveness, answered, || {
                format!("node {} does not decrypt what was encrypted before its snapshot: {seen:?}", self.new)
            });
        }
    }

    fn agrees_with_the_past(&self, header: &SnapshotHeader) {
        self.scene.invariants.states.kept(self.inspected.node, header.sequence, header.shared);
    }
}
