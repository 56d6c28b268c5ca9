//! Tests that need a whole ledger, but no cluster: one node on a disk in memory.

use crate::machine::compute_lineage;
use crate::machine::tests::{init_txn, signing_key, test_genesis};
use crate::propose::PendingCounts;
use crate::{
    AppliedPosition, DiskRollback, FatalError, Ledger, LedgerConfig, LedgerEnv, LedgerEventObserver, LedgerTimings,
    PinRefused, ProposeFailed, RollbackLoss, StartFailed, TxnSigner,
};
use claviger_core::cluster::member_list::Genesis;
use claviger_core::codec::Canonical;
use claviger_core::crypto::sign_batch;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, Revision, TxnId};
use claviger_core::record::{RecordKey, Table};
use claviger_core::time::UnixMs;
use claviger_core::txn::{Effect, Precondition, Put, SignedBatch, Txn, TxnBatch, TxnOutcome};
use claviger_env::clock::Clock;
use claviger_env::disk::{self, Disk, DiskReader, Space};
use claviger_env::entropy::Entropy;
use claviger_env::memory_disk::MemoryDisk;
use claviger_env::runtime;
use network::{LedgerTestNetwork, TestNetworkClient};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

mod faulty_leader;
mod hanging_disks;
mod leadership;
mod missed_entries;
mod network;
mod old_keys;
mod power_cut_disk;
mod queued_disk;
mod recovery_mode;
mod snapshots;
mod split_brain;

const LIMIT: Duration = Duration::from_secs(5);

struct FixedDateClock(runtime::Instant);

impl Clock for FixedDateClock {
    fn now(&self) -> UnixMs {
        UnixMs(1_000_000)
    }
    fn boottime(&self) -> Duration {
        runtime::now() - self.0
    }
}

/// Counts up. The first value is the id of the disk, which the genesis names.
struct IncrementingEntropy(AtomicU8);

impl Entropy for IncrementingEntropy {
    fn fill(&self, out: &mut [u8]) {
        out.fill(self.0.fetch_add(1, Ordering::Relaxed));
    }
}

#[derive(Default)]
struct FatalRecorder(Mutex<Vec<FatalError>>);

impl LedgerEventObserver for FatalRecorder {
    fn on_records_changed(&self, _: &[RecordKey], _: &AppliedPosition) {}
    fn on_snapshot_installed(&self, _: &AppliedPosition) {}
    fn on_fatal_error(&self, why: &FatalError) {
        self.0.lock().push(why.clone());
    }
}

struct TestSigner;

impl TxnSigner for TestSigner {
    fn sign(&self, batch: TxnBatch) -> Option<SignedBatch> {
        Some(sign_batch(&signing_key(100), batch))
    }
}

/// The parts of a node that survive a restart.
struct LedgerRig {
    node: NodeId,
    disk: Arc<MemoryDisk>,
    entropy: Arc<IncrementingEntropy>,
    fatals: Arc<FatalRecorder>,
    timings: LedgerTimings,
    network: Arc<LedgerTestNetwork>,
    /// The nodes in its configuration.
    configured: BTreeSet<u8>,
}

impl LedgerRig {
    fn new() -> LedgerRig {
        LedgerRig::with_timings(LedgerTimings { snapshot_chunk_bytes: 150, ..LedgerTimings::default() })
    }

    fn with_timings(timings: LedgerTimings) -> LedgerRig {
        let disk = Arc::default();
        let fatals = Arc::default();
        let entropy = Arc::new(IncrementingEntropy(AtomicU8::new(1)));
        LedgerRig { node: NodeId(1), disk, entropy, fatals, timings, network: Arc::default(), configured: [1].into() }
    }

    fn for_node(n: u8) -> LedgerRig {
        LedgerRig {
            node: NodeId(n.into()),
            entropy: Arc::new(IncrementingEntropy(AtomicU8::new(n))),
            configured: [n].into(),
            ..LedgerRig::new()
        }
    }

    async fn start_uninitialized_with_signer(&self) -> Ledger {
        let ledger = self.try_start_without_signer().await.unwrap();
        ledger.set_txn_signer(Some(Arc::new(TestSigner)));
        ledger
    }

    async fn try_start_without_signer(&self) -> Result<Ledger, StartFailed> {
        self.start_on_disk(self.disk.clone()).await
    }

    async fn start_on_disk(&self, disk: Arc<dyn Disk>) -> Result<Ledger, StartFailed> {
        let config = LedgerConfig {
            is_witness: false,
            node: self.node,
            cluster: test_genesis().cluster,
            addresses: self.configured.iter().map(|n| (NodeId((*n).into()), n.to_string())).collect(),
            timings: self.timings,
            feature_level: FeatureLevel::SUPPORTED,
        };
        let env = LedgerEnv {
            disk,
            network: Arc::new(TestNetworkClient(self.network.clone(), self.node.0 as u8)),
            clock: Arc::new(FixedDateClock(runtime::now())),
            entropy: self.entropy.clone(),
        };
        Ledger::start(config, env, self.fatals.clone()).await
    }

    async fn start_initialized(&self) -> Ledger {
        let ledger = self.start_uninitialized_with_signer().await;
        pin_genesis_and_initialize_raft(&ledger).await;
        assert_eq!(propose_init(&ledger).await, Ok(TxnOutcome::Accepted(1)));
        ledger
    }

    async fn restart(&self, ledger: Ledger) -> Ledger {
        ledger.shutdown().await;
        drop(ledger);
        self.start_uninitialized_with_signer().await
    }

    /// The only voter leads as soon as it has stored its vote.
    async fn restart_with_slow_election(&self, ledger: Ledger) -> Ledger {
        let ledger = self.restart(ledger).await;
        self.disk.set_sync_delay(Duration::from_millis(200));
        ledger
    }

    fn fatal_errors(&self) -> Vec<FatalError> {
        self.fatals.0.lock().clone()
    }
}

async fn pin_genesis_and_initialize_raft(ledger: &Ledger) {
    ledger.pin_genesis(&test_genesis()).await.unwrap();
    ledger.initialize_raft(&BTreeSet::from([NodeId(1)])).await.unwrap();
}

async fn propose_init(ledger: &Ledger) -> Result<TxnOutcome, ProposeFailed> {
    let txns = vec![init_txn(&signing_key(1))];
    let batch =
        TxnBatch { lineage: compute_lineage(&test_genesis()), generation: 1, author: NodeId(1), signer: 1, txns };
    ledger.propose_signed(sign_batch(&signing_key(100), batch), LIMIT).await
}

fn empty_txn(ledger: &Ledger, id: u8) -> Txn {
    let position = ledger.applied_position();
    Txn {
        id: TxnId([id; 16]),
        txn_count: position.txn_count,
        decided_at: position.cluster_time,
        preconditions: vec![],
        puts: vec![],
        deletes: vec![],
        effect: Effect::Records,
    }
}

pub(crate) fn run_with_paused_time(future: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(future);
}

#[test]
fn restarted_leader_leads_in_a_new_term() {
    run_with_paused_time(async {
        // Read index rounds rely on this: a leader knows what it has told others only until it restarts.
        let rig = LedgerRig::new();
        let ledger = rig.start_uninitialized_with_signer().await;
        pin_genesis_and_initialize_raft(&ledger).await;
        assert_eq!(propose_init(&ledger).await, Ok(TxnOutcome::Accepted(1)));
        let before = ledger.status().term;
        let ledger = rig.restart(ledger).await;
        ledger.wait_for_read_index(LIMIT).await.unwrap();
        assert!(ledger.status().term > before, "{} after {before}", ledger.status().term);
    });
}

#[test]
fn change_that_a_crash_takes_from_the_state_is_applied_again_from_the_log() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let stored_summary = || rig.disk.read(Space::Machine, claviger_core::cluster::state::STATE_KEY).unwrap();
        let before = stored_summary();
        assert_eq!(ledger.propose(empty_txn(&ledger, 9), LIMIT).await, Ok(TxnOutcome::Accepted(2)));
        assert_eq!(stored_summary(), before, "the answer did not wait for a second sync");
        let crashed = MemoryDisk::from_files(rig.disk.file_contents_by_name());
        *crashed.pairs.lock() = rig.disk.pairs.lock().clone();
        runtime::sleep(Duration::from_millis(50)).await;
        assert_ne!(stored_summary(), before, "an idle node writes its state");
        ledger.shutdown().await;

        let ledger = rig.start_on_disk(Arc::new(crashed)).await.unwrap();
        assert_eq!(ledger.applied_position().revision, Revision(1));
        assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().revision, Revision(2));
        assert_eq!(rig.fatal_errors(), []);
    });
}

#[test]
fn roles_audit_heads_and_checkpoints_are_stored_before_their_answer() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let stored_summary = || rig.disk.read(Space::Machine, claviger_core::cluster::state::STATE_KEY).unwrap();
        for (id, table) in [(1, Some(Table::RoleBinding)), (2, Some(Table::AuditHead)), (3, None)] {
            let before = stored_summary();
            let outcome = match table.map(|table| RecordKey::from_number(table, 1)) {
                Some(key) => {
                    let preconditions = vec![Precondition::Exact(key, 0)];
                    let puts = vec![Put { key, value: vec![id] }];
                    ledger.propose(Txn { preconditions, puts, ..empty_txn(&ledger, id) }, LIMIT).await
                }
                None => ledger.propose_checkpoint(LIMIT).await,
            };
            assert!(matches!(outcome, Ok(TxnOutcome::Accepted(_))), "{outcome:?}");
            assert_ne!(stored_summary(), before, "{table:?}");
        }
    });
}

#[test]
fn only_one_of_two_concurrent_geneses_is_pinned_and_stored() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_uninitialized_with_signer().await;
        let one = test_genesis();
        let two = Genesis { nonce: [8; 32], ..test_genesis() };
        let (first, second) = futures_util::join!(ledger.pin_genesis(&one), ledger.pin_genesis(&two));
        assert_eq!((first.is_ok(), second), (true, Err(PinRefused::OtherGenesis)));
        assert_eq!(ledger.pinned_genesis(), Some(one.clone()));
        assert_eq!(rig.restart(ledger).await.pinned_genesis(), Some(one));
    });
}

#[test]
fn unfinished_init_can_be_abandoned_after_raft_began() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_uninitialized_with_signer().await;
        pin_genesis_and_initialize_raft(&ledger).await;
        runtime::sleep(LIMIT).await;
        assert!(ledger.status().last_log_index >= 1, "membership and a leader's blank entry are there");
        assert!(!ledger.has_init_begun());

        assert_eq!(ledger.abandon_genesis().await, Ok(()));
        assert_eq!(rig.fatal_errors(), [FatalError::Abandoned]);
        assert_eq!(ledger.pinned_genesis(), None);
        assert_eq!(ledger.pin_genesis(&test_genesis()).await, Err(PinRefused::InitBegun), "not before the next start");

        let disk = ledger.disk_id();
        let ledger = rig.restart(ledger).await;
        assert_eq!((ledger.pinned_genesis(), ledger.disk_id(), ledger.start_count()), (None, disk, 2));
        for space in [Space::Log, Space::Raft, Space::Records, Space::Machine] {
            assert_eq!(rig.disk.scan(space, &[], None, 9), Ok(vec![]), "{space:?}");
        }

        pin_genesis_and_initialize_raft(&ledger).await;
        assert_eq!(propose_init(&ledger).await, Ok(TxnOutcome::Accepted(1)));
        assert!(ledger.has_init_begun());
        assert_eq!(ledger.abandon_genesis().await, Err(PinRefused::InitBegun));

        let ledger = rig.restart(ledger).await;
        assert!(ledger.has_init_begun());
        assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().revision, Revision(1), "a refusal does no harm");
        assert_eq!(rig.fatal_errors(), [FatalError::Abandoned]);
    });
}

#[test]
fn log_is_purged_once_after_a_new_config_to_remove_old_keys() {
    run_with_paused_time(async {
        /// Runs for ten minutes, with one change in each.
        async fn run_for_ten_minutes(ledger: &Ledger, from: u8) {
            for id in from..from + 10 {
                runtime::sleep(Duration::from_secs(60)).await;
                ledger.propose(empty_txn(ledger, id), LIMIT).await.unwrap();
            }
        }
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let init_index = ledger.applied_position().index;
        assert!(ledger.metrics().purged_index < init_index);
        run_for_ten_minutes(&ledger, 10).await;
        let purged = ledger.metrics().purged_index;
        assert!(purged >= init_index, "{purged} before {init_index}");
        let ledger = rig.restart(ledger).await;
        run_for_ten_minutes(&ledger, 20).await;
        assert_eq!(ledger.metrics().purged_index, purged, "there was no further config");
        assert_eq!(rig.fatal_errors(), []);
    });
}

#[test]
fn init_fails_while_the_genesis_is_being_abandoned() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_uninitialized_with_signer().await;
        pin_genesis_and_initialize_raft(&ledger).await;
        runtime::sleep(LIMIT).await;
        let (abandoned, initialized) = futures_util::join!(ledger.abandon_genesis(), propose_init(&ledger));
        assert_eq!(abandoned, Ok(()));
        assert!(initialized.is_err(), "{initialized:?}");
        assert_eq!(rig.fatal_errors(), [FatalError::Abandoned]);
        assert!(!rig.restart(ledger).await.has_init_begun());
    });
}

#[test]
fn genesis_is_unpinned_at_once_if_raft_has_not_begun() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_uninitialized_with_signer().await;
        ledger.pin_genesis(&test_genesis()).await.unwrap();
        assert_eq!(ledger.abandon_genesis().await, Ok(()));
        assert_eq!(ledger.abandon_genesis().await, Ok(()));
        pin_genesis_and_initialize_raft(&ledger).await;
        assert_eq!(propose_init(&ledger).await, Ok(TxnOutcome::Accepted(1)));
        assert_eq!(rig.fatal_errors(), []);
    });
}

#[test]
fn applied_position_reports_the_start_of_the_last_confirmed_round() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        runtime::sleep(LIMIT).await;
        assert_eq!((ledger.last_confirmed_round_start(), ledger.applied_position().started_at), (None, Duration::ZERO));
        let first = ledger.wait_for_read_index(LIMIT).await.unwrap();
        assert!(first.started_at >= LIMIT);
        assert_eq!(ledger.last_confirmed_round_start(), Some(first.started_at));
        assert_eq!(ledger.applied_position(), first);
        runtime::sleep(LIMIT).await;
        let second = ledger.wait_for_read_index(LIMIT).await.unwrap();
        assert!(second.started_at >= first.started_at + LIMIT);
        assert_eq!(ledger.applied_position().started_at, second.started_at);
    });
}

#[test]
fn timed_out_txn_is_dropped_from_a_shared_batch() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let ledger = rig.restart_with_slow_election(ledger).await;
        assert_eq!(ledger.status().leader, None);
        let impatient = ledger.propose(empty_txn(&ledger, 0xa1), Duration::from_millis(20));
        let patient = ledger.propose(empty_txn(&ledger, 0xa2), LIMIT);
        let (impatient, patient) = futures_util::join!(impatient, patient);
        assert_eq!((impatient, patient), (Err(ProposeFailed::NoQuorum), Ok(TxnOutcome::Accepted(2))));
        assert_eq!(ledger.txn_outcome(&TxnId([0xa1; 16])), None);
        assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().txn_count, 2);
        assert_eq!(ledger.proposer().pending_counts(), PendingCounts::default());
    });
}

#[test]
fn dropped_proposals_leave_no_state_behind() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let ledger = rig.restart_with_slow_election(ledger).await;
        let proposals = (0..20).map(|n| {
            let txn = empty_txn(&ledger, 0xb0 + n);
            let ledger = ledger.clone();
            runtime::spawn(async move { ledger.propose(txn, LIMIT * 100).await })
        });
        let proposals: Vec<_> = proposals.collect();
        runtime::sleep(Duration::from_millis(10)).await;
        assert_eq!((ledger.proposer().pending_counts().awaited_txns, ledger.status().leader), (20, None));
        proposals.iter().for_each(|proposal| proposal.abort());
        runtime::sleep(Duration::from_millis(100)).await;
        assert_eq!(ledger.proposer().pending_counts(), PendingCounts::default());
        assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().txn_count, 1, "and nothing of it happens");
    });
}

/// How many of sixty log entries a node has kept.
async fn log_entries_kept_after_sixty_txns(timings: LedgerTimings) -> usize {
    let rig = LedgerRig::with_timings(timings);
    let ledger = rig.start_initialized().await;
    for id in 1..=60 {
        ledger.propose(empty_txn(&ledger, id), LIMIT).await.unwrap();
    }
    runtime::sleep(LIMIT).await;
    let kept = rig.disk.scan(Space::Log, &[], None, 100).unwrap().len();
    let ledger = rig.restart(ledger).await;
    assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().txn_count, 61, "and it starts from what is left");
    kept
}

#[test]
fn log_is_purged_by_entries_or_by_bytes_whichever_comes_first() {
    run_with_paused_time(async {
        let timings = LedgerTimings { snapshot_entries: 5, log_entries_kept: 10, ..LedgerTimings::default() };
        let by_entries = log_entries_kept_after_sixty_txns(timings).await;
        assert!((10..=17).contains(&by_entries), "{by_entries}");
        let by_bytes = log_entries_kept_after_sixty_txns(LedgerTimings {
            log_entries_kept: 1_000,
            log_bytes_kept: 2_000,
            ..timings
        })
        .await;
        assert!((2..=20).contains(&by_bytes), "{by_bytes}");
        assert!(
            log_entries_kept_after_sixty_txns(LedgerTimings::default()).await > 60,
            "nothing is purged below the bounds"
        );
    });
}

#[test]
fn start_fails_on_a_log_with_a_gap_or_a_misplaced_entry() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        for id in 0..4 {
            ledger.propose(empty_txn(&ledger, 0xc0 + id), LIMIT).await.unwrap();
        }
        ledger.shutdown().await;

        let entries = || rig.disk.scan(Space::Log, &[], None, 100).unwrap();
        let held = entries();
        let place = |index: usize| (Space::Log, entries()[index].0.clone());
        assert!(held.len() > 5, "the first membership, a blank entry, and five batches");

        for index in 1..held.len() - 1 {
            let at = place(index);
            let gone = rig.disk.pairs.lock().0.remove(&at).unwrap();
            assert!(
                matches!(rig.try_start_without_signer().await.err(), Some(StartFailed::Damaged(_))),
                "without {index}"
            );
            rig.disk.pairs.lock().0.insert(at.clone(), held[index - 1].1.clone());
            assert!(
                matches!(rig.try_start_without_signer().await.err(), Some(StartFailed::Damaged(_))),
                "another at {index}"
            );
            rig.disk.pairs.lock().0.insert(at, gone);
        }

        let ledger = rig.start_uninitialized_with_signer().await;
        assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().txn_count, 5);
    });
}

#[test]
fn start_names_the_damaged_log_entry_and_the_cause() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        rig.start_initialized().await.shutdown().await;

        let key = (Space::Log, 1_u64.to_be_bytes().to_vec().into());
        rig.disk.pairs.lock().0.insert(key, vec![0xff; 3].into());

        let message = rig.try_start_without_signer().await.err().unwrap().to_string();
        assert!(message.contains("Raft log entry 1 cannot be decoded: its 3 bytes are malformed"), "{message}");
    });
}

#[test]
fn start_fails_if_tables_are_older_than_their_watermark() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let then = rig.disk.pairs.lock().0.clone();
        for id in 0..4 {
            ledger.propose(empty_txn(&ledger, 0xd0 + id), LIMIT).await.unwrap();
        }
        runtime::sleep(Duration::from_secs(1)).await;
        ledger.shutdown().await;
        let now = rig.disk.pairs.lock().0.clone();
        let marks = rig.disk.files.lock()["mark-1"].clone();
        rig.disk.pairs.lock().0 = then;
        let before = rig.disk.pairs.lock().0.clone();
        let refused = rig.try_start_without_signer().await.err();
        assert!(
            matches!(refused, Some(StartFailed::RolledBack(DiskRollback { lost: RollbackLoss::Log { .. }, .. }))),
            "{refused:?}"
        );
        assert!(refused.unwrap().to_string().contains("went back in time: its log ends at entry"));
        assert_eq!(rig.disk.pairs.lock().0, before, "and nothing was written");

        rig.disk.pairs.lock().0 = now.clone();
        rig.disk.pairs.lock().0.remove(&(Space::Raft, "vote".into()));
        let refused = rig.try_start_without_signer().await.err();
        assert!(
            matches!(refused, Some(StartFailed::RolledBack(DiskRollback { lost: RollbackLoss::Vote { .. }, .. }))),
            "{refused:?}"
        );

        rig.disk.pairs.lock().0 = now;
        let held = std::mem::take(&mut *marks.bytes.lock());
        assert!(
            matches!(rig.try_start_without_signer().await.err(), Some(StartFailed::Damaged(_))),
            "without its mark"
        );
        *marks.bytes.lock() = held.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at == 20)).collect();
        assert!(
            matches!(rig.try_start_without_signer().await.err(), Some(StartFailed::Damaged(_))),
            "with a flipped bit"
        );
        *marks.bytes.lock() = held;
        let ledger = rig.start_uninitialized_with_signer().await;
        assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().txn_count, 5);
    });
}

#[test]
fn start_reports_missing_tables() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        rig.start_initialized().await.shutdown().await;
        rig.disk.pairs.lock().0.clear();
        let refused = rig.try_start_without_signer().await.err().map(|why| why.to_string()).unwrap_or_default();
        assert!(refused.contains("its tables are missing"), "{refused}");
        assert!(rig.disk.pairs.lock().0.is_empty(), "and nothing was written");
    });
}

#[test]
fn refuses_a_feature_level_of_a_newer_release_and_names_it() {
    run_with_paused_time(async {
        let rig = LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let newer = FeatureLevel(FeatureLevel::SUPPORTED.0 + 1);
        let key = FeatureLevel::record_key();
        let raise = Txn {
            preconditions: vec![Precondition::Exact(key, 0)],
            puts: vec![Put { key, value: newer.to_bytes() }],
            ..empty_txn(&ledger, 1)
        };
        assert!(ledger.propose(raise, LIMIT).await.is_err());
        assert_eq!(rig.fatal_errors(), [FatalError::NewerRelease(newer)]);
        // Store the level as the newer release has stored it.
        let mut stored = disk::Batch::default();
        stored.put(Space::Records, key.to_array().to_vec(), [&2_u64.to_be_bytes()[..], &newer.to_bytes()].concat());
        rig.disk.write(stored).await.unwrap();
        let refused = rig.try_start_without_signer().await.err().unwrap();
        assert!(
            refused.needs_operator() && refused.to_string().contains("start the newer release that ran here before"),
            "{refused}"
        );
        assert_eq!(refused, StartFailed::NewerRelease(newer));
    });
}
