//! An initialization whose answer is lost, and one that does not finish.

use super::InitRequest;
use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::policy::Operation;
use claviger_env::runtime;
use std::time::Duration;

#[test]
fn repeated_init_returns_same_shares_until_one_is_offered() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let cached_outcome =
            |n: u64, req: &InitRequest| cluster.node(n).unsealer().cached_init_outcome(&cluster.admin.identity, req);
        let shares = cached_outcome(1, &cluster.init_request()).expect("the node that was asked knows").shares;
        for ((who, dealt), (_, file)) in cluster.custodians.iter().zip(&cluster.shares).zip(&shares) {
            assert_eq!(who.decrypt_share_file(file).digest(), dealt.digest());
        }
        assert!(
            cached_outcome(1, &InitRequest { threshold: 3, ..cluster.init_request() }).is_none(),
            "another founding"
        );
        assert!(cached_outcome(2, &cluster.init_request()).is_none(), "it has never had them");
        let node = cluster.node(1);
        let custodian = &cluster.custodians[0].identity;
        assert!(node.unsealer().cached_init_outcome(custodian, &cluster.init_request()).is_none(), "somebody else");
        let view = node.ledger().view();
        node.unsealer().host_ceremony_unless_running(&cluster.admin.identity, &view).unwrap();
        node.unsealer().accept_share_and_try_open(&cluster.build_share_offer(&node, 0), &view).await.unwrap();
        assert!(cached_outcome(1, &cluster.init_request()).is_none(), "somebody has theirs");
    });
}

#[test]
fn interrupted_init_can_be_abandoned_and_repeated() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_uninitialized(&[], false, false).await;
        let first = cluster.node(1);
        let abandon = async || {
            let ctx =
                first.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::AbandonInitialize);
            first.unsealer().abandon_initialize(&ctx, ()).await.map(drop)
        };
        // The second node has the genesis when the third is lost.
        let cut_off_third = async {
            while cluster.node(2).ledger().pinned_genesis().is_none() {
                runtime::sleep(Duration::from_micros(100)).await;
            }
            cluster.set_cut_off_nodes(&[3]);
        };
        let both = futures_util::future::join(first.init_cluster_without_caller(cluster.init_request()), cut_off_third);
        let (founded, ()) = runtime::timeout(TEST_TIMEOUT, both).await.unwrap();
        assert!(founded.is_err() && cluster.node(3).ledger().pinned_genesis().is_none());
        assert!(
            first.init_cluster_without_caller(cluster.init_request()).await.is_err(),
            "what is left of it is in the way"
        );
        assert!(abandon().await.is_err(), "nobody knows what the third has");

        cluster.set_cut_off_nodes(&[]);
        abandon().await.unwrap();
        first.init_cluster_without_caller(cluster.init_request()).await.unwrap();
        first.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert_eq!(abandon().await, Err(Error::InvalidRequest(InvalidRequest::AlreadyInitialized)));
    });
}
