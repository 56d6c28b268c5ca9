//! A node records that old keys are gone from its disk only when they are. The clock is simulated.

use super::queued_disk::{PURGE_TIME, QueuedDisk};
use super::{LIMIT, LedgerRig, TestSigner, empty_txn, run_with_paused_time};
use crate::{Ledger, LedgerTimings};
use claviger_core::record::{RecordKey, Table};
use claviger_core::txn::{Precondition, Put, Txn};
use claviger_env::disk::{CompactionFailed, DiskFailed, DiskReader, Space};
use claviger_env::runtime;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

fn rig_with_short_quiet_period() -> LedgerRig {
    LedgerRig::with_timings(LedgerTimings { old_keys_quiet_ms: 1_000, ..LedgerTimings::default() })
}

/// Makes one change per second. Returns whether the removal is recorded then, and whether it is reported as blocked.
async fn make_changes(rig: &LedgerRig, ledger: &Ledger, ids: Range<u8>) -> (bool, bool) {
    for id in ids {
        runtime::sleep(Duration::from_secs(1)).await;
        ledger.propose(empty_txn(ledger, id), LIMIT).await.unwrap();
    }
    (rig.disk.read(Space::Node, b"old-keys-removed").unwrap().is_some(), ledger.metrics().old_keys_removal_blocked)
}

#[test]
fn removal_is_repeated_until_the_compaction_succeeds() {
    for failure in [
        CompactionFailed::NoRoom { free_bytes: 1, needed_bytes: 2 },
        CompactionFailed::OldFilesRemain(1),
        CompactionFailed::Disk(DiskFailed { operation: "flushing the tables", cause: "busy".into() }),
    ] {
        run_with_paused_time(async {
            let rig = rig_with_short_quiet_period();
            *rig.disk.compaction_failure.lock() = Some(failure);
            let ledger = rig.start_initialized().await;
            assert_eq!(make_changes(&rig, &ledger, 10..25).await, (false, true));
            *rig.disk.compaction_failure.lock() = None;
            assert_eq!(make_changes(&rig, &ledger, 30..60).await, (true, false));
            assert_eq!(rig.fatal_errors(), []);
        });
    }
}

#[test]
fn removal_waits_for_a_view_that_shows_the_old_log() {
    run_with_paused_time(async {
        let rig = rig_with_short_quiet_period();
        let ledger = rig.start_initialized().await;
        let view = ledger.view();
        assert_eq!(make_changes(&rig, &ledger, 10..25).await, (false, false));
        drop(view);
        assert_eq!(make_changes(&rig, &ledger, 30..60).await, (true, false));
    });
}

/// The state machine can finish a batch while the purge is only queued. A view that it pins then still shows the old log.
#[test]
fn removal_waits_for_a_view_that_was_pinned_during_a_slow_purge() {
    // The pause between two changes decides whether a batch is being stored when the purge begins.
    for pause_ms in (24..=60).step_by(3) {
        run_with_paused_time(async {
            let rig = rig_with_short_quiet_period();
            rig.start_initialized().await.shutdown().await;
            let disk = QueuedDisk::new(rig.disk.clone());
            let ledger = rig.start_on_disk(Arc::new(disk.clone())).await.unwrap();
            ledger.set_txn_signer(Some(Arc::new(TestSigner)));

            let change_roles = async {
                for id in 2..=150 {
                    let key = RecordKey::from_number(Table::RoleBinding, id.into());
                    let preconditions = vec![Precondition::Exact(key, 0)];
                    let puts = vec![Put { key, value: vec![id] }];
                    let txn = Txn { preconditions, puts, ..empty_txn(&ledger, id) };
                    let ledger = ledger.clone();
                    runtime::spawn(async move { ledger.propose(txn, LIMIT * 4).await });
                    runtime::sleep(Duration::from_millis(pause_ms)).await;
                }
                for _ in 0..20 {
                    runtime::sleep(Duration::from_secs(1)).await;
                    ledger.propose_checkpoint(LIMIT * 4).await.unwrap();
                }
            };

            let pin_view = async {
                disk.wait_for_purge().await;
                runtime::sleep(PURGE_TIME / 2).await;
                let _view = ledger.disk().pin_view();
                runtime::sleep(Duration::from_secs(10)).await;
            };

            futures_util::join!(change_roles, pin_view);
            assert_eq!(disk.compactions_with_old_log(), [false], "with changes every {pause_ms} ms");
        });
    }
}
