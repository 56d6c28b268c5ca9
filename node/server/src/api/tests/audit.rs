//! Tests the size of the audit log: a flood of calls does not fill the disk, and old audit records are removed. The
//! audit log still counts every call.

use super::*;
use claviger_core::audit::{AuditLogReader, OutcomeWord};
use futures_util::future::join_all;
use tokio::time::Instant;

/// Calls that one caller makes at the same time.
const AT_ONCE: usize = 256;

/// All audit records of the node, and the length of its audit log in bytes.
fn audit_log(test_node: &TestNode) -> (Vec<AuditRecord>, usize) {
    let (service, mut pages, mut length) = (test_node.node.service(), Vec::new(), 0);
    let mut reader = AuditLogReader::new(service.config.identity.public(), None);
    let disk = &service.env.disk;
    for (n, name) in disk.files().unwrap().iter().filter(|name| name.starts_with("audit-")).enumerate() {
        if n > 0 {
            reader.next_file().unwrap();
        }
        let bytes = disk.open(name).unwrap().read_at(0, usize::MAX).unwrap();
        length += bytes.len();
        reader.feed(&bytes, &mut |page| pages.push(page)).unwrap();
    }
    (pages, length)
}

/// Returns how many calls of `caller` the audit log counts, and in how many audit records.
fn counted(test_node: &TestNode, guest: &Person) -> (u64, usize) {
    let (pages, _) = audit_log(test_node);
    let theirs: Vec<_> = pages.iter().filter(|page| page.caller.as_ref() == Some(&guest.identity)).collect();
    (theirs.iter().map(|page| page.count).sum(), theirs.len())
}

/// Calls GetKey as `caller` for keys that do not exist, until `end`. Returns the number of calls.
async fn reads_keys(test_node: &TestNode, guest: &Person, end: Instant) -> u64 {
    let reads = async |nth: usize| {
        let mut times = 0;
        while Instant::now() < end {
            let req = v1::GetKeyRequest { name: key(&format!("{}-{times}", nth % 7)), ..Default::default() };
            KeysClient::new(test_node.node.routes()).get_key(guest.asks(req)).await.unwrap_err();
            times += 1;
        }
        times
    };
    join_all((0..AT_ONCE).map(reads)).await.into_iter().sum()
}

#[test]
fn a_stranger_who_calls_without_end_fills_no_disk_and_delays_no_sealing() {
    simulate(async {
        let test_node = TestNode::found().await;
        let (stranger, before) = (Person::new("service/stranger"), audit_log(&test_node).1);
        let end = Instant::now() + Duration::from_secs(60);
        let others = async {
            runtime::sleep(Duration::from_secs(30)).await;
            let begun = Instant::now();
            test_node.encrypt("a", b"in the flood").await;
            assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
        };
        let (calls, ()) = tokio::join!(reads_keys(&test_node, &stranger, end), others);
        let (told, pages) = counted(&test_node, &stranger);
        assert_eq!(told, calls, "no call is missing");
        assert!(calls > 10_000 && pages < 3_000, "{pages} records for {calls} calls");
        assert!(audit_log(&test_node).1 - before < 1_000_000, "{} bytes", audit_log(&test_node).1 - before);

        let begun = Instant::now();
        test_node.seal().await;
        assert!(begun.elapsed() < Duration::from_millis(100), "{:?}", begun.elapsed());
    });
}

#[test]
fn calls_that_are_given_up_at_once_are_counted_and_fill_no_disk() {
    simulate(async {
        let test_node = TestNode::found().await;
        let stranger = Person::new("service/stranger");
        for _ in 0..5_000 {
            let req = v1::GetKeyRequest { name: key("a"), ..Default::default() };
            let mut keys = KeysClient::new(test_node.node.routes());
            // Long enough to begin the call, and too short for an answer.
            let _ = runtime::timeout(Duration::ZERO, keys.get_key(stranger.asks(req))).await;
        }
        runtime::sleep(Duration::from_secs(2)).await;
        let (told, pages) = counted(&test_node, &stranger);
        assert!(told == 5_000 && pages < 1_100, "{pages} records for {told} calls");
    });
}

#[test]
fn a_denied_certificate_is_known_by_its_connection() {
    simulate(async {
        let test_node = TestNode::found().await;
        let of = |guest: &Person| Connection::of(Some(&guest.der));
        assert!(!test_node.node.is_denied(&of(&test_node.app)));
        test_node.deny(&test_node.app).await;
        assert!(test_node.node.is_denied(&of(&test_node.app)) && !test_node.node.is_denied(&of(&test_node.mover)));
        assert!(!test_node.node.is_denied(&Connection::of(None)));
    });
}

#[test]
fn old_pages_are_removed_and_the_audit_log_says_how_many() {
    simulate(async {
        let day = Duration::from_secs(86_400);
        let test_node = TestNode::found_with(|config| NodeConfig { audit_kept: Some(day), ..config }).await;
        let removes = || test_node.node.audit.remove_old_records();
        test_node.encrypt("a", b"old").await;
        assert_eq!(removes().await, Ok(None), "nothing is old yet");
        let mut removed = 0;
        for _ in 0..4 {
            tokio::time::advance(day).await;
            // Wait until the cluster's clock has followed.
            runtime::sleep(Duration::from_secs(180)).await;
            let young = test_node.node.next_audit_record();
            test_node.encrypt("a", b"young").await;
            let (before, _) = audit_log(&test_node);
            removes().await.unwrap();
            let (after, _) = audit_log(&test_node);
            let said = after.iter().rev().find(|page| page.outcome == OutcomeWord::Removed);
            removed = said.map_or(0, |page| page.count);
            let left: Vec<_> = before.into_iter().filter(|page| page.number > removed).collect();
            assert!(removed < young && after.starts_with(&left), "{removed} are gone, and {young} is young");
            assert_eq!(after[0].number, removed + 1, "no more are gone than it says");
        }
        assert!(removed > 3, "the first day is gone");
    });
}
