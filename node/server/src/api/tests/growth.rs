//! Tests that the records that changes leave in the state are removed later.

use super::algorithms::call;
use super::*;
use claviger_core::decide::REQUEST_KEPT_MS;
use claviger_core::record::{Collection, RecordView, Table, TenantTag};

/// More changes than two transactions can delete.
const CHANGES: usize = 600;

#[test]
fn audit_and_request_records_of_a_burst_of_changes_are_later_deleted_from_state() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let stored = |table| {
            node.node
                .ledger()
                .view()
                .scan_collection(&Collection { table, tenant: TenantTag::default() }, None, 2 * CHANGES)
                .len()
        };
        let create = async |n: usize| {
            let request_id = (n as u128).to_be_bytes().to_vec().into();
            call!(
                node.admin,
                KeysClient.create_key(CreateKeyRequest { name: full_key_name(&format!("k{n}")), request_id })
            )
            .unwrap()
        };
        futures_util::future::join_all((1..=CHANGES).map(create)).await;
        runtime::sleep(Duration::from_secs(5)).await;
        assert_eq!((stored(Table::AuditRecord), stored(Table::Request)), (0, CHANGES));

        let tomorrow = node.node.ledger().applied_position().cluster_time.plus_ms(REQUEST_KEPT_MS);
        node.node.ledger().advance_cluster_time(tomorrow, Duration::from_secs(5)).await.unwrap().unwrap();
        runtime::sleep(Duration::from_secs(62)).await;
        assert_eq!(stored(Table::Request), 0);
    });
}
