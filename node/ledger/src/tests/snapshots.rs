//! Snapshot transfers between two ledgers, part by part: interrupted, damaged, or with a restart in the middle.

use super::{LIMIT, LedgerRig, empty_txn, run_with_paused_time};
use crate::Ledger;
use crate::machine::compute_lineage;
use crate::machine::tests::test_genesis;
use crate::peers::FrameRejection;
use crate::raft::snapshot_receiver::ReceiveOutcome;
use crate::raft::snapshot_sender::SnapshotSender;
use crate::raft::wire::WireFormat;
use crate::raft::{Snapshot, Vote};
use crate::state_copy::StateCopy;
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::name::{Digest, Lineage};
use claviger_core::snapshot::{SnapshotChunk, SnapshotPair, SnapshotProgress, SnapshotTable};
use claviger_core::txn::TxnOutcome;
use claviger_env::disk::{Disk, DiskReader, Space};
use claviger_proto::peer::v1 as pb;
use std::sync::Arc;

/// A part and its digest, as the chunker returns them.
type EncodedPart = (Vec<u8>, Digest);
type SnapshotParts = Vec<EncodedPart>;

/// A node with some state, and one that has only the genesis.
struct TransferFixture {
    sender: Ledger,
    rig: LedgerRig,
    receiver: Ledger,
    vote: Vote,
}

impl TransferFixture {
    async fn new() -> TransferFixture {
        let sender = LedgerRig::new().start_initialized().await;
        for id in 1..=20 {
            assert!(matches!(sender.propose(empty_txn(&sender, id), LIMIT).await, Ok(TxnOutcome::Accepted(_))));
        }
        let rig = LedgerRig::new();
        let receiver = rig.start_uninitialized_with_signer().await;
        receiver.pin_genesis(&test_genesis()).await.unwrap();
        TransferFixture { sender, rig, receiver, vote: Vote::new_committed(5, 2) }
    }

    async fn take_snapshot_and_cut_into_parts(&self) -> (Arc<SnapshotSender>, SnapshotParts) {
        let snapshot_sender = self.sender.snapshot_sender().await;
        let mut chunker =
            snapshot_sender.resume_chunker(0, &snapshot_sender.header().snapshot_id()).await.unwrap().unwrap();
        let parts: SnapshotParts = std::iter::from_fn(|| chunker.next_part().unwrap()).collect();
        assert!(parts.len() > 5, "the state is cut into chunks: {}", parts.len());
        (snapshot_sender, parts)
    }

    async fn send_offer(&self, snapshot_sender: &SnapshotSender, anew: bool) -> Result<u64, FrameRejection> {
        let header = Bytes::from(snapshot_sender.header().to_bytes());
        let offer = pb::SnapshotOffer { vote: Some(self.vote.to_wire()), header, anew };
        self.receiver
            .snapshot_receiver()
            .handle_offer(offer, self.receiver.lineage())
            .await
            .map(|position| position.chunks)
    }

    async fn send_part(
        &self,
        snapshot_sender: &SnapshotSender,
        part: &EncodedPart,
    ) -> Result<ReceiveOutcome, FrameRejection> {
        let (part, digest) = part;
        let part = pb::SnapshotPart {
            vote: Some(self.vote.to_wire()),
            image: Bytes::copy_from_slice(&snapshot_sender.header().snapshot_id().0),
            part: Bytes::copy_from_slice(part),
            digest: Bytes::copy_from_slice(&digest.0),
        };
        self.receiver.snapshot_receiver().receive_part(part, self.receiver.lineage()).await
    }

    /// Sends parts, none of which is the end. Returns how many chunks the receiver has then.
    async fn send_chunks(&self, snapshot_sender: &SnapshotSender, parts: &[EncodedPart]) -> u64 {
        let mut chunk_count = 0;
        for part in parts {
            match self.send_part(snapshot_sender, part).await {
                Ok(ReceiveOutcome::NeedsMore(position)) => chunk_count = position.chunks,
                Ok(ReceiveOutcome::Complete { .. }) => panic!("this was not the end"),
                Err(rejection) => panic!("{rejection}"),
            }
        }
        chunk_count
    }

    async fn install_snapshot_on_receiver(&self, whole: ReceiveOutcome) {
        let ReceiveOutcome::Complete { vote, meta, image } = whole else { panic!("more is wanted") };
        assert_eq!(self.receiver.installer().install(vote, Snapshot { meta, snapshot: image }).await, Ok(vote));
    }

    async fn restart_receiver(self) -> TransferFixture {
        let receiver = self.rig.restart(self.receiver).await;
        TransferFixture { receiver, ..self }
    }

    fn receiver_revision_and_snapshot_index(&self) -> (u64, Option<u64>) {
        let status = self.receiver.status();
        (status.position.revision.0, status.installed_index)
    }

    fn receiver_pair_count(&self, space: Space) -> usize {
        self.rig.disk.scan(space, &[], None, 1_000).unwrap().len()
    }
}

fn assert_same_state(one: &Ledger, other: &Ledger) {
    let sum = |ledger: &Ledger| ledger.shared_state().machine.lock().state_summary();
    assert_eq!(sum(one), sum(other));
}

#[test]
fn transfer_resumes_after_the_receiver_restarts() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (snapshot_sender, parts) = fixture.take_snapshot_and_cut_into_parts().await;
        let (end, chunks) = parts.split_last().unwrap();
        assert_eq!(fixture.send_offer(&snapshot_sender, false).await, Ok(0));
        assert_eq!(fixture.send_chunks(&snapshot_sender, &chunks[..3]).await, 3);
        assert_eq!(fixture.receiver_revision_and_snapshot_index(), (0, None), "nothing of it is the state");

        let fixture = fixture.restart_receiver().await;
        assert_eq!(
            fixture.send_part(&snapshot_sender, &chunks[3]).await.err(),
            Some(FrameRejection::Unreadable),
            "not before it is offered"
        );
        assert_eq!(fixture.send_offer(&snapshot_sender, false).await, Ok(3));
        assert_eq!(fixture.receiver.metrics().snapshots_resumed, 1);
        assert_eq!(
            fixture.send_chunks(&snapshot_sender, &chunks[2..3]).await,
            3,
            "one that is here already comes again"
        );

        fixture.send_chunks(&snapshot_sender, &chunks[3..]).await;
        let whole = fixture.send_part(&snapshot_sender, end).await.unwrap();
        assert_eq!(
            (fixture.receiver_revision_and_snapshot_index(), fixture.send_offer(&snapshot_sender, false).await),
            ((0, None), Err(FrameRejection::BusyWithSnapshot))
        );

        fixture.install_snapshot_on_receiver(whole).await;
        assert!(!fixture.receiver.is_state_trusted(), "no other node has confirmed its state");
        assert_eq!(
            fixture.receiver_revision_and_snapshot_index(),
            (21, snapshot_sender.last_log_id().map(|last| last.index))
        );
        assert_same_state(&fixture.sender, &fixture.receiver);

        let fixture = fixture.restart_receiver().await;
        assert_same_state(&fixture.sender, &fixture.receiver);
        assert_eq!(
            (fixture.receiver_pair_count(Space::Records), fixture.receiver_pair_count(Space::Machine)),
            (0, 0),
            "the old state copy is empty"
        );
        assert_eq!(fixture.rig.fatal_errors(), []);
    });
}

#[test]
fn verified_but_uninstalled_snapshot_is_kept_for_the_next_offer() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (snapshot_sender, parts) = fixture.take_snapshot_and_cut_into_parts().await;
        let (end, chunks) = parts.split_last().unwrap();
        fixture.send_offer(&snapshot_sender, false).await.unwrap();
        fixture.send_chunks(&snapshot_sender, chunks).await;
        drop(fixture.send_part(&snapshot_sender, end).await.unwrap());
        let fixture = fixture.restart_receiver().await;
        assert_eq!(
            (fixture.receiver_revision_and_snapshot_index(), StateCopy::read_current_from_disk(&*fixture.rig.disk)),
            ((0, None), Ok(StateCopy::default()))
        );
        assert_eq!(fixture.send_offer(&snapshot_sender, false).await, Ok(chunks.len() as u64));
        let whole = fixture.send_part(&snapshot_sender, end).await.unwrap();
        fixture.install_snapshot_on_receiver(whole).await;
        assert_same_state(&fixture.sender, &fixture.receiver);
    });
}

#[test]
fn flipped_bit_in_staged_snapshot_is_detected_before_install() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (snapshot_sender, parts) = fixture.take_snapshot_and_cut_into_parts().await;
        let (end, chunks) = parts.split_last().unwrap();
        fixture.send_offer(&snapshot_sender, false).await.unwrap();
        fixture.send_chunks(&snapshot_sender, chunks).await;

        let staged: Vec<_> = [Space::RecordsOdd, Space::MachineOdd]
            .into_iter()
            .flat_map(|space| {
                fixture.rig.disk.scan(space, &[], None, 1_000).unwrap().into_iter().map(move |(k, v)| (space, k, v))
            })
            .collect();

        for (times, (space, key, value)) in staged.into_iter().enumerate() {
            let mut flipped = value.to_vec();
            let at = times % flipped.len().max(1);
            flipped[at] ^= 1 << (times % 8);
            fixture.rig.disk.pairs.lock().0.insert((space, key.clone()), flipped.into());
            assert_eq!(
                fixture.send_part(&snapshot_sender, end).await.err(),
                Some(FrameRejection::Unreadable),
                "{space:?} {key:02x?}"
            );
            assert_eq!(
                (fixture.receiver_revision_and_snapshot_index(), fixture.receiver.metrics().snapshots_refused),
                ((0, None), times as u64 + 1)
            );
            assert_eq!(
                (fixture.receiver_pair_count(Space::RecordsOdd), fixture.receiver_pair_count(Space::MachineOdd)),
                (0, 0),
                "nothing of it is kept"
            );
            assert_eq!(fixture.send_offer(&snapshot_sender, false).await, Ok(0));
            fixture.send_chunks(&snapshot_sender, chunks).await;
        }

        let whole = fixture.send_part(&snapshot_sender, end).await.unwrap();
        fixture.install_snapshot_on_receiver(whole).await;
        assert_same_state(&fixture.sender, &fixture.receiver);
        assert_eq!(fixture.rig.fatal_errors(), []);
    });
}

#[test]
fn extra_or_missing_pair_in_staged_snapshot_is_detected() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (snapshot_sender, parts) = fixture.take_snapshot_and_cut_into_parts().await;
        let (end, chunks) = parts.split_last().unwrap();
        for harm in 0..2 {
            fixture.send_offer(&snapshot_sender, false).await.unwrap();
            fixture.send_chunks(&snapshot_sender, chunks).await;
            {
                let mut disk = fixture.rig.disk.pairs.lock();
                match harm {
                    0 => drop(disk.0.insert((Space::MachineOdd, Bytes::from_static(b"z")), Bytes::new())),
                    _ => {
                        let gone = disk.0.keys().find(|(space, _)| *space == Space::RecordsOdd).cloned().unwrap();
                        disk.0.remove(&gone);
                    }
                }
            }
            assert_eq!(fixture.send_part(&snapshot_sender, end).await.err(), Some(FrameRejection::Unreadable));
        }
        assert_eq!(fixture.receiver_revision_and_snapshot_index(), (0, None));
    });
}

/// No hash covers such a pair: it would be stored, and sent on.
#[test]
fn snapshot_pair_with_an_invalid_key_is_refused() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (snapshot_sender, _) = fixture.take_snapshot_and_cut_into_parts().await;
        let strays = [
            (SnapshotTable::Records, vec![0xff; 100]),
            (SnapshotTable::Records, b"r".to_vec()),
            (SnapshotTable::Machine, b"zeal".to_vec()),
            (SnapshotTable::Machine, b"l".to_vec()),
            (SnapshotTable::Machine, vec![b'o'; 30]),
        ];

        for (refused, (table, key)) in (1..).zip(strays) {
            assert_eq!(fixture.send_offer(&snapshot_sender, true).await, Ok(0));
            let pair = SnapshotPair { table, key: key.clone(), value: vec![0; 50] };
            let mut progress = SnapshotProgress::new(snapshot_sender.header().snapshot_id());
            let stray = progress.count_and_encode_chunk(SnapshotChunk { number: 0, pairs: vec![pair] }).unwrap();

            assert_eq!(
                fixture.send_part(&snapshot_sender, &stray).await.err(),
                Some(FrameRejection::Unreadable),
                "{key:?}"
            );
            assert_eq!(fixture.receiver.metrics().snapshots_refused, refused);
            assert_eq!(
                (fixture.receiver_pair_count(Space::RecordsOdd), fixture.receiver_pair_count(Space::MachineOdd)),
                (0, 0),
                "nothing of it stays"
            );
        }
    });
}

#[test]
fn newer_snapshot_restarts_transfer_but_older_snapshot_or_leader_does_not() {
    run_with_paused_time(async {
        let mut fixture = TransferFixture::new().await;
        let (old, old_parts) = fixture.take_snapshot_and_cut_into_parts().await;
        fixture.sender.propose(empty_txn(&fixture.sender, 99), LIMIT).await.unwrap();
        let (new, new_parts) = fixture.take_snapshot_and_cut_into_parts().await;

        fixture.send_offer(&old, false).await.unwrap();
        fixture.send_chunks(&old, &old_parts[..2]).await;
        assert_eq!(fixture.send_offer(&new, false).await, Ok(0));
        assert_eq!(fixture.send_part(&old, &old_parts[2]).await.err(), Some(FrameRejection::Unreadable));
        fixture.send_chunks(&new, &new_parts[..2]).await;
        assert_eq!(
            fixture.send_offer(&old, false).await,
            Err(FrameRejection::BusyWithSnapshot),
            "what the leader offered before"
        );

        fixture.vote = Vote::new_committed(4, 3);
        assert_eq!(
            fixture.send_offer(&new, false).await,
            Err(FrameRejection::BusyWithSnapshot),
            "a leader that was overtaken"
        );

        fixture.vote = Vote::new_committed(6, 3);
        assert_eq!(fixture.send_offer(&new, false).await, Ok(2), "the next leader has the same state");
        assert_eq!(fixture.send_offer(&new, true).await, Ok(0));
    });
}

#[test]
fn snapshot_offer_of_another_cluster_is_refused() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (snapshot_sender, _) = fixture.take_snapshot_and_cut_into_parts().await;
        let header = Bytes::from(snapshot_sender.header().to_bytes());
        let offer = pb::SnapshotOffer { vote: Some(fixture.vote.to_wire()), header, anew: false };
        let result = fixture.receiver.snapshot_receiver().handle_offer(offer.clone(), Some(Lineage([9; 32]))).await;
        assert_eq!(result, Err(FrameRejection::OtherCluster));
        assert_eq!(
            fixture.receiver.snapshot_receiver().handle_offer(offer, None).await,
            Err(FrameRejection::OtherCluster)
        );
        assert_eq!(fixture.receiver.lineage(), Some(compute_lineage(&test_genesis())));
    });
}

#[test]
fn snapshots_of_one_state_chunk_alike_and_resume_only_at_a_matching_digest() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let (one, parts) = fixture.take_snapshot_and_cut_into_parts().await;
        let (other, again) = fixture.take_snapshot_and_cut_into_parts().await;
        assert_eq!(parts, again);
        let digest = parts[2].1;
        let mut chunker =
            other.resume_chunker(3, &digest).await.unwrap().expect("the digest matches after three chunks");
        assert_eq!(chunker.next_part().unwrap(), Some(parts[3].clone()));
        assert!(one.resume_chunker(2, &digest).await.unwrap().is_none(), "another place");
        assert!(one.resume_chunker(parts.len() as u64 + 9, &digest).await.unwrap().is_none(), "more than there are");
    });
}

#[test]
fn start_clears_leftovers_in_the_unused_state_copy() {
    run_with_paused_time(async {
        let fixture = TransferFixture::new().await;
        let stray = |fixture: &TransferFixture| {
            drop(fixture.rig.disk.pairs.lock().0.insert((Space::RecordsOdd, Bytes::from_static(b"k")), Bytes::new()))
        };
        stray(&fixture);
        let fixture = fixture.restart_receiver().await;
        assert_eq!(fixture.receiver_pair_count(Space::RecordsOdd), 0);
        let pin = fixture.rig.disk.pin_view();
        assert!(pin.scan(Space::RecordsOdd, &[], None, 1).unwrap().is_empty());
    });
}
