//! A recovery with a power cut at every write on the way.

use super::*;
use crate::tests::power_cut_disk::PowerCutDisk;

/// How far a recovery had come when the power was cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RecoveryStage {
    NotStarted,
    InRecoveryMode,
    GenerationBegun,
}

/// Runs a recovery from the mandate to the new generation, as long as the power lasts.
async fn recover_until_power_cut(
    rig: &LedgerRig,
    power_cut_disk: &PowerCutDisk,
    ledger: Ledger,
    mandate: Mandate,
) -> Option<()> {
    let kept = ledger.store_mandate_and_halt(sign_mandate(mandate)).await;
    ledger.shutdown().await;
    drop(ledger);
    kept.ok()?;
    let ledger = rig.start_on_disk(Arc::new(power_cut_disk.clone())).await.ok()?;
    let begun = propose_new_generation(&ledger).await;
    ledger.shutdown().await;
    begun.ok().filter(|_| !power_cut_disk.is_power_cut()).map(drop)
}

/// After the power cut, the log has one more entry only if the mandate was carried out. If the mandate is for a
/// snapshot, the same is true of the genesis.
fn assert_mandate_applied_atomically(rig: &LedgerRig, before: usize) {
    let log = rig.disk.scan(Space::Log, &[], None, 1_000).unwrap().len();
    let stored = rig.disk.read(Space::Node, b"mandate").unwrap();
    let carried_out = stored.is_some_and(|bytes| bytes[2] == 1);
    assert_eq!(log > before, carried_out, "{log} entries, {before} before");
    assert!(rig.disk.read(Space::Node, b"genesis").unwrap().is_some() == (carried_out || before > 0));
}

async fn restart_and_detect_stage(rig: &LedgerRig) -> (Ledger, RecoveryStage) {
    let ledger = rig.start_uninitialized_with_signer().await;
    let stage = match (ledger.pending_mandate().is_some(), current_generation(&ledger)) {
        (true, _) => RecoveryStage::InRecoveryMode,
        (false, 2) => RecoveryStage::GenerationBegun,
        (false, _) => RecoveryStage::NotStarted,
    };
    (ledger, stage)
}

async fn finish_recovery_and_assert_no_loss(ledger: &Ledger, stage: RecoveryStage) {
    if stage == RecoveryStage::InRecoveryMode {
        assert_eq!(propose_new_generation(ledger).await, Ok(TxnOutcome::Accepted(SECOND_GENERATION)));
    }
    ledger.wait_for_read_index(LIMIT).await.unwrap();
    assert_eq!((ledger.pending_mandate(), current_generation(ledger)), (None, 2));
    assert_eq!(ledger.applied_position().txn_count, ACKNOWLEDGED + 1, "nothing is lost");
}

#[test]
fn survivor_recovery_withstands_a_power_cut_at_any_write() {
    run_with_paused_time(async {
        let mut seen = Vec::new();
        for left in 0.. {
            let rig = LedgerRig::new();
            start_initialized_with_some_txns(&rig).await.shutdown().await;
            let power_cut_disk = PowerCutDisk::new(rig.disk.clone(), i64::MAX);
            let ledger = rig.start_on_disk(Arc::new(power_cut_disk.clone())).await.unwrap();
            ledger.wait_for_read_index(LIMIT).await.unwrap();
            let mandate = unsigned_mandate_for_current_log(&ledger);
            let before = rig.disk.scan(Space::Log, &[], None, 1_000).unwrap().len();

            power_cut_disk.set_writes_left(left);
            let whole = recover_until_power_cut(&rig, &power_cut_disk, ledger, mandate).await;
            assert_mandate_applied_atomically(&rig, before);

            if left % 2 == 0 {
                power_cut_disk.discard_unsynced_appends();
            }
            let (mut ledger, stage) = restart_and_detect_stage(&rig).await;
            seen.push(stage);

            if stage == RecoveryStage::NotStarted {
                assert_eq!(ledger.wait_for_read_index(LIMIT).await.unwrap().revision, Revision(ACKNOWLEDGED));
                ledger.store_mandate_and_halt(sign_mandate(unsigned_mandate_for_current_log(&ledger))).await.unwrap();
                ledger = rig.restart(ledger).await;
            }
            finish_recovery_and_assert_no_loss(
                &ledger,
                if stage == RecoveryStage::GenerationBegun { stage } else { RecoveryStage::InRecoveryMode },
            )
            .await;
            ledger.shutdown().await;
            if whole.is_some() {
                break;
            }
        }
        assert_all_stages_seen_in_order(&seen);
    });
}

#[test]
fn snapshot_recovery_withstands_a_power_cut_at_any_write() {
    run_with_paused_time(async {
        let bytes = snapshot_file_of_test_cluster().await;
        let mut seen = Vec::new();
        for left in 0.. {
            let rig = restore_target_rig();
            let power_cut_disk = PowerCutDisk::new(rig.disk.clone(), i64::MAX);
            let ledger = rig.start_on_disk(Arc::new(power_cut_disk.clone())).await.unwrap();

            power_cut_disk.set_writes_left(left);
            let whole = match restore_snapshot_and_draft_mandate(&ledger, &bytes).await {
                Ok(mandate) => recover_until_power_cut(&rig, &power_cut_disk, ledger, mandate).await,
                Err(_) => {
                    ledger.shutdown().await;
                    None
                }
            };
            assert_mandate_applied_atomically(&rig, 0);

            if left % 2 == 0 {
                power_cut_disk.discard_unsynced_appends();
            }
            let (mut ledger, stage) = restart_and_detect_stage(&rig).await;
            seen.push(stage);

            if stage == RecoveryStage::NotStarted {
                assert_eq!((ledger.lineage(), ledger.log_end()), (None, None));
                let mandate = restore_snapshot_and_draft_mandate(&ledger, &bytes).await.unwrap();
                ledger.store_mandate_and_halt(sign_mandate(mandate)).await.unwrap();
                ledger = rig.restart(ledger).await;
            }
            finish_recovery_and_assert_no_loss(
                &ledger,
                if stage == RecoveryStage::GenerationBegun { stage } else { RecoveryStage::InRecoveryMode },
            )
            .await;
            ledger.shutdown().await;
            if whole.is_some() {
                break;
            }
        }
        assert_all_stages_seen_in_order(&seen);
    });
}

fn assert_all_stages_seen_in_order(seen: &[RecoveryStage]) {
    assert!(seen.is_sorted(), "later cuts come no less far: {seen:?}");
    assert!(
        [RecoveryStage::NotStarted, RecoveryStage::InRecoveryMode, RecoveryStage::GenerationBegun]
            .iter()
            .all(|stage| seen.contains(stage)),
        "{seen:?}"
    );
}
