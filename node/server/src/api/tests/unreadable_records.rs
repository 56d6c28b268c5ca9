//! A record that cannot be decrypted is skipped and counted. It stops neither lists nor the resealing.

use super::*;
use claviger_core::name::TxnId;
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_core::txn::{Effect, Precondition, Put, Txn};

/// Changes a bit of the first record of a table, with a valid transaction, as a faulty node could.
async fn damage_first_record(node: &Node, table: Table) {
    let view = node.ledger().view();
    let (key, record) = view.scan_all(Some(&RecordKey::singleton(table)), 1).remove(0);
    assert_eq!(key.table, table);
    let (position, mut value) = (view.applied_position(), record.value);
    *value.last_mut().unwrap() ^= 1;
    let txn = Txn {
        id: TxnId([table as u8; 16]),
        txn_count: position.txn_count,
        decided_at: position.cluster_time,
        preconditions: vec![Precondition::Exact(key, record.version)],
        puts: vec![Put { key, value }],
        deletes: vec![],
        effect: Effect::Records,
    };
    assert_eq!(node.service().try_commit_once(txn).await, Ok(true));
}

fn has_metric(node: &Node, line: &str) -> bool {
    node.metrics_text().lines().any(|found| found == line)
}

/// The number of keys in the list, and of those that it leaves out.
async fn count_listed_keys(test_node: &TestNode) -> (usize, u32) {
    let parent = full_key_name("a").trim_end_matches("/keys/a").to_owned();
    let mut req = v1::ListKeysRequest { parent, page_size: 1, ..Default::default() };
    let (mut listed, mut unreadable) = (0, 0);
    loop {
        let mut client = KeysClient::new(test_node.node.routes());
        let page = client.list_keys(test_node.admin.request(req.clone())).await.unwrap().into_inner();
        (listed, unreadable) = (listed + page.keys.len(), unreadable + page.unreadable_keys);
        if page.next_page_token.is_empty() {
            return (listed, unreadable);
        }
        req.page_token = page.next_page_token;
    }
}

#[test]
fn lists_skip_and_count_unreadable_records() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (node, admin) = (&test_node.node, &test_node.admin);
        let count_roles = async || {
            let (mut req, mut count) = (v1::ListRolesRequest::default(), 0);
            loop {
                let page = RolesClient::new(node.routes()).list_roles(admin.request(req.clone())).await.unwrap();
                let page = page.into_inner();
                count += page.roles.len();
                if page.next_page_token.is_empty() {
                    return count;
                }
                req.page_token = page.next_page_token;
            }
        };
        let roles = count_roles().await;
        damage_first_record(node, Table::Key).await;
        damage_first_record(node, Table::Grant).await;
        assert_eq!(count_listed_keys(&test_node).await, (2, 1));
        let tenants = KeysClient::new(node.routes()).list_tenants(admin.request(Default::default())).await;
        assert_eq!(tenants.unwrap().into_inner().names.len(), 1);
        assert_eq!(count_roles().await, roles - 1);
        RolesClient::new(node.routes()).list_grants(admin.request(Default::default())).await.unwrap();
        assert!(has_metric(node, "claviger_records_unreadable 2"));

        let mut cluster = v1::cluster_client::ClusterClient::new(node.routes());
        let status = cluster.get_cluster_status(admin.request(Default::default())).await.unwrap();
        assert_eq!(status.into_inner().nodes[0].unreadable_records, 2);
    });
}

#[test]
fn resealing_skips_and_counts_an_unreadable_record() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let node = &test_node.node;
        damage_first_record(node, Table::Key).await;
        SealClient::new(node.routes()).rotate_barrier(test_node.admin.request(Default::default())).await.unwrap();
        assert!(has_metric(node, "claviger_barrier_terms 2"));
        runtime::sleep(Duration::from_secs(180)).await;
        assert!(has_metric(node, "claviger_barrier_terms 1") && has_metric(node, "claviger_records_unreadable 1"));
        assert_eq!(count_listed_keys(&test_node).await, (2, 1));
    });
}
