//! Offers every kind of wrong share to a sealed cluster. Each is refused with its bearer's name, and three valid shares
//! still open the cluster.

use claviger_core::custody::share::{Share, ShareContext};
use claviger_core::secret::Secret32;
use claviger_harness::ceremony::{CeremonyParticipant, decrypt_share_file, flip_last_bit, new_drbg};
use claviger_harness::cluster::{ProcessCluster, THRESHOLD};
use claviger_harness::connection::error_code_and_reason;
use claviger_harness::custodian::TestCustodian;
use claviger_harness::fixture::{
    SharedCluster, VisibleState, block_on_test_with_timeout, check_all_open_nodes_decrypt,
};
use claviger_harness::proxy::MitmProxy;
use claviger_proto::v1::{
    BeginUnsealRequest, NodeStatus, OfferShareRequest, OfferShareResponse, SealAllRequest, SealState,
};
use tonic::{Code, Status};

/// How often a caller repeats `BeginUnseal` to try to disrupt the running ceremony.
const BEGIN_UNSEAL_ATTEMPTS: u64 = 30;

static CLUSTER: SharedCluster = SharedCluster::new("shares");

fn are_all_sealed(nodes: &[NodeStatus]) -> bool {
    nodes.iter().all(|n| n.state() == SealState::Sealed)
}

async fn seal_all(cluster: &ProcessCluster) {
    let operator = cluster.connect(2, &cluster.operator).await.unwrap();
    operator.seal().seal_all(SealAllRequest {}).await.unwrap();
    cluster.wait_for_node_statuses("sealed", are_all_sealed).await.unwrap();
}

/// Seals all nodes, runs `test`, opens with three valid shares, and asserts that the state is unchanged.
fn run_sealed_and_assert_no_change(test: impl AsyncFnOnce(&mut ProcessCluster)) {
    CLUSTER.run_test_exclusively(async |cluster| {
        let before = VisibleState::read(cluster).await.unwrap();
        seal_all(cluster).await;
        test(cluster).await;
        assert!(are_all_sealed(&cluster.status().await.unwrap().nodes), "a wrong share opened something");
        cluster.open_with_shares().await.unwrap();
        assert_eq!(before, VisibleState::read(cluster).await.unwrap(), "a refusal changed something");
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

fn decrypt_own_share(cluster: &ProcessCluster, custodian: &TestCustodian) -> Share {
    decrypt_share_file(custodian, &cluster.share_path(custodian)).unwrap()
}

/// Asserts that the share was refused with a message that names its bearer and contains `expected`.
fn assert_share_refused(answer: Result<OfferShareResponse, Status>, bearer: &TestCustodian, expected: &str) {
    let status = answer.expect_err("a wrong share was accepted");
    assert_eq!(error_code_and_reason::<()>(Err(status.clone())), Some((Code::InvalidArgument, "share".into())));
    assert!(status.message().contains(&bearer.uri()), "the bearer is not named: {}", status.message());
    assert!(status.message().contains(expected), "wanted {expected:?}: {}", status.message());
}

#[test]
fn refuses_a_flipped_share() {
    run_sealed_and_assert_no_change(async |cluster| {
        let ben = cluster.custodians[1].clone();
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ben).await.unwrap();
        let forged = flip_last_bit(&decrypt_own_share(cluster, &ben)).unwrap();
        assert_share_refused(
            participant.build_and_send_offer(&forged).await.unwrap(),
            &ben,
            "not the share that was dealt",
        );
        // The valid share is still accepted afterwards.
        let progress = participant.build_and_send_offer(&decrypt_own_share(cluster, &ben)).await.unwrap().unwrap();
        assert_eq!(progress.ceremony.unwrap().accepted.len(), 1);
    });
}

#[test]
fn refuses_a_sealed_share_that_was_flipped_or_truncated() {
    run_sealed_and_assert_no_change(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ada).await.unwrap();
        let good = participant.build_offer(&decrypt_own_share(cluster, &ada)).unwrap();
        for at in [0, 40, 1_119, good.sealed_share.len() - 1] {
            let mut sealed = good.sealed_share.to_vec();
            sealed[at] ^= 0x10;
            let bad = OfferShareRequest { sealed_share: sealed.into(), ..good.clone() };
            assert_share_refused(participant.send_offer(bad).await, &ada, "not encrypted to this ceremony's key");
        }
        for length in [0, 1, 1_120, good.sealed_share.len() - 1] {
            let sealed_share = good.sealed_share.slice(..length);
            let bad = OfferShareRequest { sealed_share, ..good.clone() };
            assert_share_refused(participant.send_offer(bad).await, &ada, "not encrypted to this ceremony's key");
        }
        let mut proof = good.proof.to_vec();
        proof[5] ^= 1;
        let bad = OfferShareRequest { proof: proof.into(), ..good.clone() };
        assert_share_refused(participant.send_offer(bad).await, &ada, "the proof does not match this share");
    });
}

#[test]
fn refuses_a_duplicate_share() {
    run_sealed_and_assert_no_change(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ada).await.unwrap();
        participant.build_and_send_offer(&decrypt_own_share(cluster, &ada)).await.unwrap().unwrap();
        assert_share_refused(
            participant.build_and_send_offer(&decrypt_own_share(cluster, &ada)).await.unwrap(),
            &ada,
            "accepted before",
        );
    });
}

#[test]
fn refuses_an_offer_replayed_from_an_earlier_ceremony() {
    run_sealed_and_assert_no_change(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ada).await.unwrap();
        let taken = participant.build_offer(&decrypt_own_share(cluster, &ada)).unwrap();
        cluster.open_with_shares().await.unwrap();
        seal_all(cluster).await;
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ada).await.unwrap();
        assert_eq!(
            error_code_and_reason(participant.send_offer(taken.clone()).await),
            Some((Code::NotFound, "no_ceremony".into()))
        );
        let ceremony = participant.build_offer(&decrypt_own_share(cluster, &ada)).unwrap().ceremony;
        assert_share_refused(
            participant.send_offer(OfferShareRequest { ceremony, ..taken }).await,
            &ada,
            "not encrypted to this ceremony's key",
        );
    });
}

#[test]
fn refuses_another_custodians_share() {
    run_sealed_and_assert_no_change(async |cluster| {
        let (ada, ben) = (cluster.custodians[0].clone(), cluster.custodians[1].clone());
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ada).await.unwrap();
        assert_share_refused(
            participant.build_and_send_offer(&decrypt_own_share(cluster, &ben)).await.unwrap(),
            &ada,
            "another custodian holds",
        );
    });
}

#[test]
fn refuses_a_share_of_another_cluster() {
    run_sealed_and_assert_no_change(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ada).await.unwrap();
        let mine = decrypt_own_share(cluster, &ada);
        let lineage = claviger_core::name::Lineage([7; 32]);
        let context = ShareContext::new(lineage, mine.context().region().clone(), 1, 3, 5).unwrap();
        let foreign = Share::new(context, mine.index(), Secret32::from_fresh(new_drbg().unwrap().fresh())).unwrap();
        assert_share_refused(
            participant.build_and_send_offer(&foreign).await.unwrap(),
            &ada,
            "older or newer than the current shares",
        );
    });
}

#[test]
fn refuses_a_ceremony_to_a_custodian_without_a_share() {
    run_sealed_and_assert_no_change(async |cluster| {
        let mallory = cluster.callers.issue("custodian", "mallory").unwrap();
        let connection = cluster.connect(1, &mallory).await.unwrap();
        let answer = error_code_and_reason(connection.seal().begin_unseal(BeginUnsealRequest {}).await);
        assert_eq!(answer, Some((Code::PermissionDenied, "denied".into())));
    });
}

#[test]
fn refuses_a_share_relayed_by_a_man_in_the_middle() {
    run_sealed_and_assert_no_change(async |cluster| {
        let (ada, ben) = (cluster.custodians[0].clone(), cluster.custodians[1].clone());
        let node = cluster.node(1).unwrap().client_address();
        let proxy = MitmProxy::start(node, &cluster.callers, &ben.credentials).await.unwrap();
        let share = cluster.share_path(&ada);
        let (address, bearer) = (proxy.address, ada.clone());
        let offered = tokio::task::spawn_blocking(move || bearer.offer_share(address, &share).unwrap()).await.unwrap();
        assert!(offered.code == 1 && offered.stderr.contains("another custodian holds"), "{}", offered.stderr);
        let (secret, traffic) = (decrypt_own_share(cluster, &ada).to_payload(), proxy.recorded_traffic());
        // A sealed share alone is longer than a kilobyte.
        assert!(traffic.len() > 2_000, "only {} bytes went by", traffic.len());
        assert!(!traffic.windows(32).any(|window| secret.expose().ends_with(window)), "the share went by in clear");
        let response = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ben)
            .await
            .unwrap()
            .build_and_send_offer(&decrypt_own_share(cluster, &ben))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(response.ceremony.unwrap().accepted.len(), 1, "only ben's share counts");
    });
}

#[test]
fn refuses_to_begin_a_second_ceremony_however_often_it_is_asked() {
    run_sealed_and_assert_no_change(async |cluster| {
        let stranger = cluster.connect(1, &cluster.service).await.unwrap();
        for _ in 0..BEGIN_UNSEAL_ATTEMPTS {
            let answer = error_code_and_reason(stranger.seal().begin_unseal(BeginUnsealRequest {}).await);
            assert_eq!(answer, Some((Code::PermissionDenied, "denied".into())));
        }
        let ben = cluster.custodians[1].clone();
        let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, &ben).await.unwrap();
        participant.build_and_send_offer(&decrypt_own_share(cluster, &ben)).await.unwrap().unwrap();
        for n in 0..BEGIN_UNSEAL_ATTEMPTS {
            let operator = cluster.connect(1 + n % 3, &cluster.operator).await.unwrap();
            let begun = operator.seal().begin_unseal(BeginUnsealRequest {}).await.unwrap().into_inner();
            assert_eq!(begun.ceremony.unwrap().accepted.len(), 1, "it is still the ceremony that has ben's share");
        }
    });
}

#[test]
fn refuses_to_open_with_too_few_shares() {
    run_sealed_and_assert_no_change(async |cluster| {
        for custodian in &cluster.custodians[..THRESHOLD - 1] {
            let participant = CeremonyParticipant::begin_or_join_ceremony(cluster, 1, custodian).await.unwrap();
            let answer =
                participant.build_and_send_offer(&decrypt_own_share(cluster, custodian)).await.unwrap().unwrap();
            assert!(!answer.opened && answer.opened_nodes.is_empty());
        }
        let status = cluster.status().await.unwrap();
        assert!(status.nodes.iter().all(|n| n.state() == SealState::Sealed));
    });
}

#[test]
fn refuses_share_files_that_were_changed() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_uninitialized(3, "files").await.unwrap();
        cluster.initialize().unwrap();
        let ada = &cluster.custodians[0];
        let (file, bad) = (cluster.share_path(ada), cluster.folder.join("bad.share"));
        let text = std::fs::read_to_string(&file).unwrap();
        let changes: [(&str, String); 5] = [
            ("cut", text[..text.len() / 2].into()),
            ("one letter of the armor", text.replacen("\nYWdl", "\nYWdm", 1)),
            ("another threshold", text.replace("threshold: 3", "threshold: 2")),
            ("another index", text.replace("index: 1", "index: 2")),
            ("a line more", text.replace("index: 1", "index: 1\n")),
        ];
        for (what, changed) in changes {
            assert_ne!(changed, text, "{what} changes nothing");
            std::fs::write(&bad, changed).unwrap();
            let result = ada.offer_share(cluster.nodes[0].client_address(), &bad).unwrap();
            assert_eq!(result.code, 1, "{what}: {}", result.stderr);
        }
        let theirs =
            ada.offer_share(cluster.nodes[0].client_address(), &cluster.share_path(&cluster.custodians[1])).unwrap();
        assert_eq!(theirs.code, 1, "somebody else's file opens with one's own key: {}", theirs.stderr);
        cluster.open_with_shares().await.unwrap();
    });
}
