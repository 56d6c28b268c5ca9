//! Three ledgers on disks that hang or are slow: who leads. The clock is simulated.

use super::leadership::{leader_seen_by, start_stable_cluster};
use super::split_brain::LedgerTestCluster;
use super::{LIMIT, MemoryDisk, TestSigner, empty_txn, run_with_paused_time};
use crate::{InDoubtTxn, LedgerTimings, LedgerUnavailable, RaftRole, ReadScope};
use claviger_core::name::{Revision, TxnId};
use claviger_core::record::{RecordKey, Table};
use claviger_core::txn::{Precondition, Put, Txn, TxnOutcome};
use claviger_env::runtime;
use futures_util::future::join;
use std::sync::Arc;
use std::time::Duration;

const HANGS: Duration = Duration::MAX;
const WITHOUT_HEADS: ReadScope = ReadScope::WithoutAuditHeadsAfter(Revision::ZERO);

fn leaders_seen(cluster: &LedgerTestCluster) -> [u8; 3] {
    [1, 2, 3].map(|node| leader_seen_by(cluster, node))
}

#[test]
fn leader_whose_disk_hangs_is_replaced_within_five_seconds_and_loses_no_change() {
    for changes in [0, 3] {
        run_with_paused_time(async {
            let (cluster, old, [follower, _]) = start_stable_cluster().await;
            cluster.disks[&old].set_sync_delay(HANGS);
            let deadline = runtime::now() + Duration::from_secs(5);
            for id in 10..10 + changes {
                cluster.propose_via_node(follower, empty_txn(&cluster.node(follower), id)).await;
            }
            runtime::sleep(deadline.remaining()).await;
            let new = leader_seen_by(&cluster, follower);
            assert!(new != old && runtime::now() < deadline + Duration::from_millis(10));
            assert_eq!((leaders_seen(&cluster), cluster.node(old).status().role), ([new; 3], RaftRole::Follower));
            assert_eq!(cluster.node(old).wait_for_read_index(LIMIT).await, Err(LedgerUnavailable::Behind));

            let began = runtime::now();
            for id in 10 + changes..22 {
                cluster.propose_via_node(follower, empty_txn(&cluster.node(follower), id)).await;
            }
            assert!(runtime::now() - began < Duration::from_secs(1));

            cluster.disks[&old].set_sync_delay(Duration::ZERO);
            for node in [1, 2, 3].map(|node| cluster.node(node)) {
                node.wait_for_read_index(LIMIT).await.unwrap();
                assert!((10..22).all(|id| node.txn_outcome(&TxnId([id; 16])).is_some()));
            }
            assert_eq!(leaders_seen(&cluster), [new; 3]);
        });
    }
}

#[test]
fn transfer_works_on_a_leader_that_cannot_apply() {
    run_with_paused_time(async {
        let (cluster, old, [follower, _]) = start_stable_cluster().await;
        cluster.disks[&old].set_sync_delay(HANGS);
        cluster.propose_via_node(follower, empty_txn(&cluster.node(follower), 9)).await;
        assert_eq!(cluster.node(old).transfer_leader(Duration::from_millis(500)).await, Ok(()));
        assert_ne!(leader_seen_by(&cluster, follower), old);
    });
}

#[test]
fn transfer_avoids_a_follower_whose_disk_hangs() {
    for hung in 0..2 {
        run_with_paused_time(async {
            let (cluster, old, followers) = start_stable_cluster().await;
            cluster.disks[&followers[hung]].set_sync_delay(HANGS);
            assert_eq!(cluster.node(old).transfer_leader(Duration::from_millis(200)).await, Ok(()));
            assert_eq!(leader_seen_by(&cluster, old), followers[1 - hung]);
        });
    }
}

/// No other node could win an election, and this leader still confirms reads.
#[test]
fn leader_whose_disk_hangs_stays_without_a_majority_of_working_disks() {
    run_with_paused_time(async {
        let (cluster, leader, [hung, working]) = start_stable_cluster().await;
        let term = cluster.node(leader).status().term;
        [leader, hung].iter().for_each(|node| cluster.disks[node].set_sync_delay(HANGS));
        runtime::sleep(LIMIT * 4).await;
        assert_eq!(cluster.node(leader).transfer_leader(LIMIT).await, Err(LedgerUnavailable::NoQuorum));
        cluster.node(working).wait_for_read_index(LIMIT).await.unwrap();
        assert_eq!((leaders_seen(&cluster), cluster.node(working).status().term), ([leader; 3], term));

        cluster.disks[&hung].set_sync_delay(Duration::ZERO);
        runtime::sleep(LIMIT).await;
        assert_ne!(leader_seen_by(&cluster, working), leader);
    });
}

#[test]
fn lead_stays_while_all_disks_are_slow() {
    run_with_paused_time(async {
        let (cluster, ..) = start_stable_cluster().await;
        let before = (leaders_seen(&cluster), cluster.node(1).status().term);
        cluster.disks.values().for_each(|disk| disk.set_sync_delay(Duration::from_millis(2_500)));
        runtime::sleep(LIMIT * 24).await;
        assert_eq!((leaders_seen(&cluster), cluster.node(1).status().term), before);
    });
}

#[test]
fn lead_stays_while_slow_disks_store_and_purge_entries() {
    run_with_paused_time(async {
        let timings = LedgerTimings { snapshot_entries: 5, log_entries_kept: 1, ..LedgerTimings::default() };
        let cluster = LedgerTestCluster::start_initialized_with_timings(timings).await;
        runtime::sleep(LIMIT).await;
        let term = cluster.node(1).status().term;

        cluster.disks.values().for_each(|disk| disk.set_sync_delay(Duration::from_secs(1)));
        for id in 10..40 {
            cluster.propose_via_node(1, empty_txn(&cluster.node(1), id)).await;
        }

        assert!(cluster.node(1).metrics().purged_index > 20);
        assert_eq!(cluster.node(1).status().term, term);
    });
}

#[test]
fn slow_disks_elect_a_leader_and_the_next_failover_is_fast_again() {
    for sync_ms in [[150, 150], [400, 400], [1_000, 1_000], [0, 1_000], [1_000, 0], [100, 700]] {
        run_with_paused_time(async {
            let (cluster, old, followers) = start_stable_cluster().await;
            let term = cluster.node(old).status().term;
            for (follower, ms) in followers.iter().zip(sync_ms) {
                cluster.disks[follower].set_sync_delay(Duration::from_millis(ms));
            }

            cluster.set_isolated_nodes(&[old]);
            let survivor = cluster.node(followers[0]);
            assert!(survivor.wait_for_read_index(Duration::from_secs(12)).await.is_ok(), "{sync_ms:?}");
            assert!(survivor.status().term <= term + 2, "{sync_ms:?}");

            cluster.disks.values().for_each(|disk| disk.set_sync_delay(Duration::ZERO));
            cluster.set_isolated_nodes(&[]);
            cluster.node(old).wait_for_read_index(LIMIT).await.unwrap();
            cluster.set_isolated_nodes(&[leader_seen_by(&cluster, old)]);
            assert!(cluster.node(old).wait_for_read_index(Duration::from_millis(800)).await.is_ok(), "{sync_ms:?}");
        });
    }
}

#[test]
fn one_slow_follower_delays_no_call_at_the_other_nodes() {
    run_with_paused_time(async {
        let (cluster, leader, [slow, fast]) = start_stable_cluster().await;
        let term = cluster.node(leader).status().term;
        cluster.disks[&slow].set_sync_delay(Duration::from_secs(1));

        for id in 10..=250 {
            let node = if id % 2 == 0 { leader } else { fast };
            let began = runtime::now();
            cluster.propose_via_node(node, empty_txn(&cluster.node(node), id)).await;
            cluster.node(node).wait_for_read_index(LIMIT).await.unwrap();

            let waited = runtime::now() - began;
            assert!(waited < Duration::from_millis(50), "change {id} took {waited:?}");
            runtime::sleep(Duration::from_millis(50)).await;
        }

        cluster.node(slow).wait_for_read_index(LIMIT).await.unwrap();
        assert_eq!(cluster.node(slow).status().term, term);
    });
}

#[test]
fn slow_follower_resolves_a_transaction_while_it_applies_later_ones() {
    run_with_paused_time(async {
        let (cluster, leader, [slow, _]) = start_stable_cluster().await;
        let node = cluster.node(slow);
        node.set_txn_signer(Some(Arc::new(TestSigner)));
        cluster.disks[&slow].set_sync_delay(Duration::from_millis(300));

        let txn = empty_txn(&node, 9);
        let in_doubt = InDoubtTxn { id: txn.id, txn_count: txn.txn_count };
        cluster.propose_via_node(leader, txn).await;

        let later_changes = async {
            for id in 10..=250 {
                cluster.propose_via_node(leader, empty_txn(&cluster.node(leader), id)).await;
                runtime::sleep(Duration::from_millis(20)).await;
            }
        };
        let (outcome, ()) = join(node.resolve_or_cancel(in_doubt, LIMIT), later_changes).await;

        assert!(matches!(outcome, Ok(TxnOutcome::Accepted(_))), "{outcome:?}");
    });
}

#[test]
fn lagging_voter_ends_its_pause_when_it_hears_of_a_commit() {
    run_with_paused_time(async {
        let (cluster, old, [lagging, new]) = start_stable_cluster().await;
        cluster.set_isolated_nodes(&[lagging]);
        for id in 10..=250 {
            cluster.propose_via_node(old, empty_txn(&cluster.node(old), id)).await;
        }
        cluster.node(old).transfer_leader(LIMIT).await.unwrap();
        cluster.node(new).wait_for_read_index(LIMIT).await.unwrap();

        // The new leader is lost again while the lagging voter still stores its vote.
        cluster.disks[&lagging].set_sync_delay(Duration::from_secs(1));
        cluster.set_isolated_nodes(&[]);
        runtime::sleep(Duration::from_millis(1_500)).await;
        cluster.set_isolated_nodes(&[new]);
        cluster.disks[&lagging].set_sync_delay(Duration::ZERO);
        assert!(cluster.node(lagging).status().last_log_index < 250, "it has no entry of the new leader");

        cluster.node(old).wait_for_read_index(Duration::from_secs(2)).await.unwrap();
    });
}

#[test]
fn follower_whose_log_is_ahead_of_its_state_needs_no_snapshot() {
    run_with_paused_time(async {
        let timings = LedgerTimings { snapshot_entries: 5, log_entries_kept: 10, ..LedgerTimings::default() };
        let mut cluster = LedgerTestCluster::start_initialized_with_timings(timings).await;
        runtime::sleep(LIMIT).await;
        let old = leader_seen_by(&cluster, 1);
        let slow = old % 3 + 1;
        let new = slow % 3 + 1;

        cluster.disks[&slow].set_sync_delay(Duration::from_secs(1));
        for id in 10..70 {
            cluster.propose_via_node(old, empty_txn(&cluster.node(old), id)).await;
        }
        while cluster.node(slow).status().last_log_index < cluster.node(old).status().last_log_index {
            runtime::sleep(Duration::from_millis(10)).await;
        }

        // It crashes before it has applied these entries.
        cluster.set_isolated_nodes(&[slow]);
        let crashed = MemoryDisk::from_files(cluster.disks[&slow].file_contents_by_name());
        *crashed.pairs.lock() = cluster.disks[&slow].pairs.lock().clone();
        cluster.stop_node_and_clear_fatal_errors(slow).await;
        cluster.disks.insert(slow, Arc::new(crashed));

        cluster.propose_via_node(old, empty_txn(&cluster.node(old), 70)).await;
        cluster.node(old).transfer_leader(LIMIT).await.unwrap();
        let restarted = cluster.start_node(slow).await;
        assert!(restarted.applied_position().index < cluster.node(new).metrics().purged_index);

        cluster.set_isolated_nodes(&[]);
        restarted.wait_for_read_index(LIMIT).await.unwrap();
        assert_eq!(restarted.metrics().snapshots_installed, 0);
    });
}

#[test]
fn each_leader_can_transfer_the_lead_on_slow_disks() {
    run_with_paused_time(async {
        let (cluster, ..) = start_stable_cluster().await;
        cluster.disks.values().for_each(|disk| disk.set_sync_delay(Duration::from_millis(400)));

        for _ in 0..4 {
            let old = leader_seen_by(&cluster, 1);
            assert_eq!(cluster.node(old).transfer_leader(LIMIT).await, Ok(()));
            runtime::sleep(LIMIT).await;
            assert_ne!(leader_seen_by(&cluster, 1), old);
        }
    });
}

#[test]
fn only_voter_keeps_the_lead_while_its_disk_hangs() {
    run_with_paused_time(async {
        let rig = super::LedgerRig::new();
        let ledger = rig.start_initialized().await;
        let term = ledger.status().term;
        rig.disk.set_sync_delay(HANGS);
        runtime::sleep(LIMIT * 4).await;
        assert_eq!(ledger.transfer_leader(LIMIT).await, Err(LedgerUnavailable::NoQuorum));
        rig.disk.set_sync_delay(Duration::ZERO);
        ledger.propose(empty_txn(&ledger, 9), LIMIT).await.unwrap();
        assert_eq!(ledger.status().term, term);
    });
}

async fn put_record(cluster: &LedgerTestCluster, node: u8, table: Table, id: u8) {
    let key = RecordKey::from_number(table, id.into());
    let preconditions = vec![Precondition::Exact(key, 0)];
    let puts = vec![Put { key, value: vec![id] }];
    cluster.propose_via_node(node, Txn { preconditions, puts, ..empty_txn(&cluster.node(node), id) }).await;
}

async fn reads_without_disk(cluster: &LedgerTestCluster, node: u8, scope: ReadScope) -> bool {
    let limit = Duration::from_millis(100);
    cluster.node(node).wait_for_read_index_or_stall(scope, limit, limit).await.is_ok()
}

#[test]
fn read_skips_audit_heads_but_no_change_before_them() {
    run_with_paused_time(async {
        let (cluster, leader, [hung, _]) = start_stable_cluster().await;
        cluster.disks[&hung].set_sync_delay(HANGS);

        put_record(&cluster, leader, Table::AuditHead, 10).await;
        put_record(&cluster, leader, Table::AuditHead, 11).await;
        assert!(reads_without_disk(&cluster, hung, WITHOUT_HEADS).await);
        assert!(!reads_without_disk(&cluster, hung, ReadScope::Everything).await);

        let of_head = cluster.node(leader).applied_position().revision;
        assert!(!reads_without_disk(&cluster, hung, ReadScope::WithoutAuditHeadsAfter(of_head)).await);

        put_record(&cluster, leader, Table::RoleBinding, 12).await;
        put_record(&cluster, leader, Table::AuditHead, 13).await;
        assert!(!reads_without_disk(&cluster, hung, WITHOUT_HEADS).await);
    });
}

#[test]
fn node_whose_disk_hangs_stops_reading_seconds_after_an_audit_head() {
    run_with_paused_time(async {
        let (cluster, leader, [hung, _]) = start_stable_cluster().await;
        cluster.disks[&hung].set_sync_delay(HANGS);

        put_record(&cluster, leader, Table::AuditHead, 10).await;
        assert!(reads_without_disk(&cluster, hung, WITHOUT_HEADS).await);

        runtime::sleep(Duration::from_secs(5)).await;
        assert!(!reads_without_disk(&cluster, hung, WITHOUT_HEADS).await);
    });
}

#[test]
fn leader_that_alone_is_slow_hands_over_once() {
    run_with_paused_time(async {
        let (cluster, old, [follower, _]) = start_stable_cluster().await;
        let term = cluster.node(old).status().term;
        cluster.disks[&old].set_sync_delay(Duration::from_millis(600));

        runtime::sleep(Duration::from_secs(10)).await;
        assert_ne!(leader_seen_by(&cluster, follower), old);

        runtime::sleep(LIMIT * 12).await;
        assert_eq!(cluster.node(follower).status().term, term + 1);
    });
}
