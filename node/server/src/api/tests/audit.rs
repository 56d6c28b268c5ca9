//! Tests the size of the audit log: a flood of calls does not fill the disk, and old audit records are removed. The
//! audit log still counts every call.

use super::*;
use claviger_core::audit::{AuditLogReader, OutcomeCode};
use claviger_core::policy::Operation;
use futures_util::future::join_all;
use tokio::time::Instant;

/// Calls that one caller makes at the same time.
const CONCURRENT_CALLS: usize = 256;

/// All audit records of the node, and the length of its audit log in bytes.
fn read_audit_records_and_log_size(test_node: &TestNode) -> (Vec<AuditRecord>, usize) {
    let (service, mut records, mut length) = (test_node.node.service(), Vec::new(), 0);
    let mut reader = AuditLogReader::new(service.config.identity.public_key(), None);
    let disk = &service.env.disk;
    for (n, name) in disk.list_files().unwrap().iter().filter(|name| name.starts_with("audit-")).enumerate() {
        if n > 0 {
            reader.begin_next_file().unwrap();
        }
        let bytes = disk.open_file(name).unwrap().read_at(0, usize::MAX).unwrap();
        length += bytes.len();
        reader.feed(&bytes, &mut |record| records.push(record)).unwrap();
    }
    (records, length)
}

/// Returns how many calls of `caller` the audit log counts, and in how many audit records.
fn count_audited_calls_and_records_of(test_node: &TestNode, caller: &TestPerson) -> (u64, usize) {
    let (records, _) = read_audit_records_and_log_size(test_node);
    let theirs: Vec<_> =
        records.iter().filter(|record| record.caller.as_ref().is_some_and(|id| *id == caller.identity)).collect();
    (theirs.iter().map(|record| record.count).sum(), theirs.len())
}

/// Calls GetKey as `caller` for keys that do not exist, until `end`. Returns the number of calls.
async fn flood_with_get_key(test_node: &TestNode, caller: &TestPerson, end: Instant) -> u64 {
    let call_until_end = async |nth: usize| {
        let mut times = 0;
        while Instant::now() < end {
            let req = v1::GetKeyRequest { name: full_key_name(&format!("{}-{times}", nth % 7)), ..Default::default() };
            KeysClient::new(test_node.node.routes()).get_key(caller.request(req)).await.unwrap_err();
            times += 1;
        }
        times
    };
    join_all((0..CONCURRENT_CALLS).map(call_until_end)).await.into_iter().sum()
}

#[test]
fn flood_of_denied_calls_neither_fills_disk_nor_delays_sealing() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (stranger, before) = (TestPerson::new("service/stranger"), read_audit_records_and_log_size(&test_node).1);
        let end = Instant::now() + Duration::from_secs(60);
        let others = async {
            runtime::sleep(Duration::from_secs(30)).await;
            let begun = Instant::now();
            test_node.encrypt("a", b"in the flood").await;
            assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
        };
        let (calls, ()) = tokio::join!(flood_with_get_key(&test_node, &stranger, end), others);
        let (counted_calls, records) = count_audited_calls_and_records_of(&test_node, &stranger);
        assert_eq!(counted_calls, calls, "no call is missing");
        assert!(calls > 10_000 && records < 3_000, "{records} records for {calls} calls");
        assert!(
            read_audit_records_and_log_size(&test_node).1 - before < 1_000_000,
            "{} bytes",
            read_audit_records_and_log_size(&test_node).1 - before
        );

        let begun = Instant::now();
        test_node.seal_node().await;
        assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
    });
}

#[test]
fn cancelled_calls_are_counted_and_do_not_fill_disk() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let stranger = TestPerson::new("service/stranger");
        for _ in 0..5_000 {
            let req = v1::GetKeyRequest { name: full_key_name("a"), ..Default::default() };
            let mut keys = KeysClient::new(test_node.node.routes());
            // Long enough to begin the call, and too short for an answer.
            let _ = runtime::timeout(Duration::ZERO, keys.get_key(stranger.request(req))).await;
        }
        runtime::sleep(Duration::from_secs(2)).await;
        let (counted_calls, records) = count_audited_calls_and_records_of(&test_node, &stranger);
        assert!(counted_calls == 5_000 && records < 1_100, "{records} records for {counted_calls} calls");
    });
}

#[test]
fn node_detects_connection_with_denied_certificate() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let connection_of = |caller: &TestPerson| ClientConnection::from_certificate(Some(&caller.der));
        assert!(!test_node.node.is_certificate_denied(&connection_of(&test_node.app)));
        test_node.deny_certificate(&test_node.app).await;
        assert!(
            test_node.node.is_certificate_denied(&connection_of(&test_node.app))
                && !test_node.node.is_certificate_denied(&connection_of(&test_node.mover))
        );
        assert!(!test_node.node.is_certificate_denied(&ClientConnection::from_certificate(None)));
    });
}

#[test]
fn old_audit_records_are_removed_and_their_count_is_logged() {
    run_with_paused_clock(async {
        let day = Duration::from_secs(86_400);
        let audit_retention = crate::config::AuditRetention { keep_days: Some(1), ..Default::default() };
        let test_node =
            TestNode::start_open_with_keys_and_config(|config| NodeConfig { audit_retention, ..config }).await;
        let remove_old_records = || test_node.node.audit.remove_old_records();
        test_node.encrypt("a", b"old").await;
        assert_eq!(remove_old_records().await, Ok(None), "nothing is old yet");
        let mut removed = 0;
        for _ in 0..4 {
            tokio::time::advance(day).await;
            // Wait until the cluster's clock has followed.
            runtime::sleep(Duration::from_secs(180)).await;
            let young = test_node.node.next_audit_record_number();
            test_node.encrypt("a", b"young").await;
            let (before, _) = read_audit_records_and_log_size(&test_node);
            remove_old_records().await.unwrap();
            let (after, _) = read_audit_records_and_log_size(&test_node);
            let removal_record = after.iter().rev().find(|record| record.outcome == OutcomeCode::Removed);
            removed = removal_record.map_or(0, |record| record.count);
            let left: Vec<_> = before.into_iter().filter(|record| record.number > removed).collect();
            assert!(removed < young && after.starts_with(&left), "{removed} are gone, and {young} is young");
            assert_eq!(after[0].number, removed + 1, "no more are gone than it says");
        }
        assert!(removed > 3, "the first day is gone");
    });
}

#[test]
fn late_search_for_leftover_intents_does_not_log_a_change_of_this_process_again() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let intents = &test_node.node.service().audit_log.resolved_intents;
        let count_after_search = async || {
            test_node.node.audit.resolve_leftover_intents().await.unwrap();
            let (records, _) = read_audit_records_and_log_size(&test_node);
            records.iter().filter(|record| record.operation == Some(Operation::DisableKey)).count()
        };
        intents.lock().are_leftovers_resolved = false;
        test_node.disable_key("a").await;
        assert_eq!(count_after_search().await, 1);
        // The first search has forgotten the intents of this process. So this shows that the intent was there to be found.
        assert_eq!(count_after_search().await, 2);
    });
}
