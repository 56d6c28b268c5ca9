//! Replaces the shares of a cluster with three nodes and three custodians, two of whom open it.

use super::*;
use crate::node::Node;
use crate::test_cluster::{TEST_TIMEOUT, TestCluster, run_with_paused_clock, unseal_with_shares};
use claviger_core::custody::share::Share;
use claviger_core::decide::TxnContext;
use claviger_core::policy::Operation;
use claviger_env::runtime;

/// New shares, as their holders have received them.
pub(in crate::unsealer) struct ReceivedShares {
    underway: PendingResharing,
    pub(in crate::unsealer) shares: Vec<Share>,
}

async fn begin_resharing_and_decrypt_shares(cluster: &TestCluster) -> ReceivedShares {
    let node = cluster.node(1);
    let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::BeginResharing);
    let req = ReshareRequest { threshold: 0, custodians: Vec::new(), allow_few_spares: true };
    let (new, _) = node.unsealer().deal_pending_new_shares(&ctx, req).await.unwrap();
    let shares =
        cluster.custodians.iter().zip(&new.shares).map(|(who, (_, file))| who.decrypt_share_file(file)).collect();
    ReceivedShares { underway: new.underway, shares }
}

/// A custodian's message, signed with the new share, and with the old one if they consent.
fn consent_request(cluster: &TestCluster, dealt: &ReceivedShares, who: usize, agrees: bool) -> AgreeRequest {
    let resharing = dealt.underway.resharing().digest();
    let sign = |share: &Share| cluster.custodians[who].sign_consent(&resharing, share);
    let consent = agrees.then(|| sign(&cluster.shares[who]));
    AgreeRequest { resharing, proven: Some(sign(&dealt.shares[who])), consent }
}

async fn send_consent(cluster: &TestCluster, node: &Node, who: usize, req: AgreeRequest) -> Result<bool, Error> {
    let ctx =
        node.service().begin_request_for_certificate(Some(&cluster.custodians[who].der), Operation::ConsentToResharing);
    node.unsealer().consent_to_resharing(&ctx, req).await.map(|(agreed, _)| agreed.done)
}

/// The share epoch and the number of the root key on a node.
fn share_epoch_and_root_number(node: &Node) -> (u32, u32) {
    let service = node.service();
    (
        service.read_custodians_record(&node.ledger().view()).unwrap().epoch,
        service.seal.unsealed_keys().unwrap().root.number(),
    )
}

async fn wait_for_share_epoch(node: &Node, epoch: u32) {
    let service = node.service();
    let there =
        || service.read_custodians_record(&node.ledger().view()).is_some_and(|custodians| custodians.epoch == epoch);
    let mut position = node.ledger().subscribe_to_applied_position();
    runtime::timeout(TEST_TIMEOUT, position.wait_for(|_| there().then_some(()))).await.unwrap().unwrap();
}

#[test]
fn last_consent_activates_new_shares_and_invalidates_old_ones() {
    run_with_paused_clock(async {
        let mut cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let dealt = begin_resharing_and_decrypt_shares(&cluster).await;
        for (who, agrees, done) in [(0, true, false), (1, true, false), (2, false, true)] {
            let req = consent_request(&cluster, &dealt, who, agrees);
            assert_eq!(send_consent(&cluster, &cluster.node(who as u64 + 1), who, req).await, Ok(done));
        }
        let late = consent_request(&cluster, &dealt, 2, true);
        assert_eq!(send_consent(&cluster, &cluster.node(1), 2, late).await, Err(InvalidRequest::NoCeremony.into()));

        for n in 1..=3 {
            wait_for_share_epoch(&cluster.node(n), 2).await;
            assert_eq!(share_epoch_and_root_number(&cluster.node(n)), (2, 2));
        }
        cluster.kill_node(3);
        let back = cluster.start_node(3).await;
        wait_for_share_epoch(&back, 2).await;
        assert!(matches!(
            unseal_with_shares(&cluster, &back).await,
            Err(Error::InvalidRequest(InvalidRequest::Share(_)))
        ));

        cluster.shares = dealt.shares;
        unseal_with_shares(&cluster, &back).await.unwrap();
        assert_eq!(share_epoch_and_root_number(&back), (2, 2));
    });
}

/// All holders have consented, the last one at that node, which has not put the new shares into use yet.
pub(in crate::unsealer) async fn reshare_and_consent_without_activating(
    cluster: &TestCluster,
    node: &Node,
) -> ReceivedShares {
    let dealt = begin_resharing_and_decrypt_shares(cluster).await;
    for who in [0, 1] {
        let req = consent_request(cluster, &dealt, who, true);
        assert_eq!(send_consent(cluster, &cluster.node(1), who, req).await, Ok(false));
    }
    let service = node.service();
    let req = consent_request(cluster, &dealt, 2, false);
    let ctx = service.begin_request_for_certificate(Some(&cluster.custodians[2].der), Operation::ConsentToResharing);
    let decide = |txn_ctx: &TxnContext<'_>, permit, stamp, drbg: &mut _| {
        decide::add_resharing_proof_or_consent(txn_ctx, permit, &req, stamp, drbg)
    };
    let change = service.commit_change::<ConsentToResharing, PendingResharing>(&ctx, Cluster, None, decide);
    assert!(change.await.unwrap().0.has_all_proofs_and_enough_consents());
    dealt
}

#[test]
fn resharing_finishes_though_node_with_last_consent_crashes() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        reshare_and_consent_without_activating(&cluster, &cluster.node(2)).await;
        cluster.kill_node(2);
        for n in [1, 3] {
            wait_for_share_epoch(&cluster.node(n), 2).await;
            assert_eq!(share_epoch_and_root_number(&cluster.node(n)), (2, 2));
        }
    });
}

#[test]
fn ceremony_ends_when_shares_are_replaced() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        let third = cluster.seal_node_manually(3).await;
        third.unsealer().host_ceremony_unless_running(&cluster.admin.identity, &third.ledger().view()).unwrap();
        third
            .unsealer()
            .accept_share_and_try_open(&cluster.build_share_offer(&third, 0), &third.ledger().view())
            .await
            .unwrap();
        let last = cluster.build_share_offer(&third, 1);
        let dealt = begin_resharing_and_decrypt_shares(&cluster).await;
        for who in [0, 1, 2] {
            send_consent(&cluster, &cluster.node(1), who, consent_request(&cluster, &dealt, who, who < 2))
                .await
                .unwrap();
        }
        wait_for_share_epoch(&third, 2).await;
        let answer = third.unsealer().accept_share_and_try_open(&last, &third.ledger().view()).await;
        assert_eq!(answer.map(drop), Err(InvalidRequest::NoCeremony.into()));
        assert!(!third.is_open());
    });
}
