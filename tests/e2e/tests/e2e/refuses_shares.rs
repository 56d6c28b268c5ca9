//! Offers every kind of wrong share to a sealed cluster. Each is refused with its bearer's name, and three valid shares
//! still open the cluster.

use claviger_core::custody::share::{Share, ShareContext};
use claviger_core::secret::Secret32;
use claviger_harness::ceremony::{Guest, drbg, flipped, open_share};
use claviger_harness::cluster::{Cluster, THRESHOLD};
use claviger_harness::people::Custodian;
use claviger_harness::proxy::Proxy;
use claviger_harness::stage::{Stage, State, alone, valid_calls};
use claviger_harness::wire::refusal;
use claviger_proto::v1::{
    BeginUnsealRequest, NodeStatus, OfferShareRequest, OfferShareResponse, SealAllRequest, SealState,
};
use tonic::{Code, Status};

/// How often a caller repeats `BeginUnseal` to try to disrupt the running ceremony.
const CEREMONIES: u64 = 30;

static STAGE: Stage = Stage::new("shares");

fn all_sealed(nodes: &[NodeStatus]) -> bool {
    nodes.iter().all(|n| n.state() == SealState::Sealed)
}

async fn seal_all(cluster: &Cluster) {
    let operator = cluster.line(2, &cluster.operator).await.unwrap();
    operator.seal().seal_all(SealAllRequest {}).await.unwrap();
    cluster.settled("sealed", all_sealed).await.unwrap();
}

/// Seals all nodes, runs `test`, opens with three valid shares, and asserts that the state is unchanged.
fn while_sealed(test: impl AsyncFnOnce(&mut Cluster)) {
    STAGE.play(async |cluster| {
        let before = State::read(cluster).await.unwrap();
        seal_all(cluster).await;
        test(cluster).await;
        assert!(all_sealed(&cluster.status().await.unwrap().nodes), "a wrong share opened something");
        cluster.open().await.unwrap();
        assert_eq!(before, State::read(cluster).await.unwrap(), "a refusal changed something");
        valid_calls(cluster).await.unwrap();
    });
}

fn own(cluster: &Cluster, custodian: &Custodian) -> Share {
    open_share(custodian, &cluster.share(custodian)).unwrap()
}

/// Asserts that the share was refused with a message that names its bearer and contains `expected`.
fn refused(answer: Result<OfferShareResponse, Status>, bearer: &Custodian, why: &str) {
    let status = answer.expect_err("a wrong share was accepted");
    assert_eq!(refusal::<()>(Err(status.clone())), Some((Code::InvalidArgument, "share".into())));
    assert!(status.message().contains(&bearer.uri()), "the bearer is not named: {}", status.message());
    assert!(status.message().contains(why), "wanted {why:?}: {}", status.message());
}

#[test]
fn refuses_a_flipped_share() {
    while_sealed(async |cluster| {
        let ben = cluster.custodians[1].clone();
        let guest = Guest::arrive(cluster, 1, &ben).await.unwrap();
        let forged = flipped(&own(cluster, &ben)).unwrap();
        refused(guest.offer(&forged).await.unwrap(), &ben, "not the share that was dealt");
        // The valid share is still accepted afterwards.
        let progress = guest.offer(&own(cluster, &ben)).await.unwrap().unwrap();
        assert_eq!(progress.ceremony.unwrap().accepted.len(), 1);
    });
}

#[test]
fn refuses_a_sealed_share_that_was_flipped_or_cut() {
    while_sealed(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let guest = Guest::arrive(cluster, 1, &ada).await.unwrap();
        let good = guest.offering(&own(cluster, &ada)).unwrap();
        for at in [0, 40, 1_119, good.sealed_share.len() - 1] {
            let mut sealed = good.sealed_share.to_vec();
            sealed[at] ^= 0x10;
            let bad = OfferShareRequest { sealed_share: sealed.into(), ..good.clone() };
            refused(guest.send(bad).await, &ada, "not encrypted to this ceremony's key");
        }
        for length in [0, 1, 1_120, good.sealed_share.len() - 1] {
            let sealed_share = good.sealed_share.slice(..length);
            let bad = OfferShareRequest { sealed_share, ..good.clone() };
            refused(guest.send(bad).await, &ada, "not encrypted to this ceremony's key");
        }
        let mut proof = good.proof.to_vec();
        proof[5] ^= 1;
        let bad = OfferShareRequest { proof: proof.into(), ..good.clone() };
        refused(guest.send(bad).await, &ada, "the proof was not made with this share");
    });
}

#[test]
fn refuses_a_duplicate_share() {
    while_sealed(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let guest = Guest::arrive(cluster, 1, &ada).await.unwrap();
        guest.offer(&own(cluster, &ada)).await.unwrap().unwrap();
        refused(guest.offer(&own(cluster, &ada)).await.unwrap(), &ada, "accepted before");
    });
}

#[test]
fn refuses_what_was_taken_on_its_way_to_an_earlier_ceremony() {
    while_sealed(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let guest = Guest::arrive(cluster, 1, &ada).await.unwrap();
        let taken = guest.offering(&own(cluster, &ada)).unwrap();
        cluster.open().await.unwrap();
        seal_all(cluster).await;
        let guest = Guest::arrive(cluster, 1, &ada).await.unwrap();
        assert_eq!(refusal(guest.send(taken.clone()).await), Some((Code::NotFound, "no_ceremony".into())));
        let ceremony = guest.offering(&own(cluster, &ada)).unwrap().ceremony;
        refused(
            guest.send(OfferShareRequest { ceremony, ..taken }).await,
            &ada,
            "not encrypted to this ceremony's key",
        );
    });
}

#[test]
fn refuses_somebody_elses_share() {
    while_sealed(async |cluster| {
        let (ada, ben) = (cluster.custodians[0].clone(), cluster.custodians[1].clone());
        let guest = Guest::arrive(cluster, 1, &ada).await.unwrap();
        refused(guest.offer(&own(cluster, &ben)).await.unwrap(), &ada, "another custodian holds");
    });
}

#[test]
fn refuses_a_share_of_another_cluster() {
    while_sealed(async |cluster| {
        let ada = cluster.custodians[0].clone();
        let guest = Guest::arrive(cluster, 1, &ada).await.unwrap();
        let mine = own(cluster, &ada);
        let lineage = claviger_core::name::Lineage([7; 32]);
        let context = ShareContext::new(lineage, mine.context().region().clone(), 1, 3, 5).unwrap();
        let foreign = Share::new(context, mine.index(), Secret32::of(drbg().unwrap().fresh())).unwrap();
        refused(guest.offer(&foreign).await.unwrap(), &ada, "an older or a newer share");
    });
}

#[test]
fn refuses_a_share_from_somebody_who_holds_none() {
    while_sealed(async |cluster| {
        let mallory = cluster.callers.issue("custodian", "mallory").unwrap();
        let line = cluster.line(1, &mallory).await.unwrap();
        let answer = refusal(line.seal().begin_unseal(BeginUnsealRequest {}).await);
        assert_eq!(answer, Some((Code::PermissionDenied, "denied".into())));
    });
}

#[test]
fn refuses_a_share_that_somebody_between_has_taken() {
    while_sealed(async |cluster| {
        let (ada, ben) = (cluster.custodians[0].clone(), cluster.custodians[1].clone());
        let node = cluster.node(1).unwrap().address();
        let proxy = Proxy::before(node, &cluster.callers, &ben.credentials).await.unwrap();
        let share = cluster.share(&ada);
        let (address, bearer) = (proxy.address, ada.clone());
        let offered = tokio::task::spawn_blocking(move || bearer.offer(address, &share).unwrap()).await.unwrap();
        assert!(offered.code == 1 && offered.stderr.contains("another custodian holds"), "{}", offered.stderr);
        let (secret, heard) = (own(cluster, &ada).to_payload(), proxy.heard());
        // A sealed share alone is longer than a kilobyte.
        assert!(heard.len() > 2_000, "only {} bytes went by", heard.len());
        assert!(!heard.windows(32).any(|window| secret.expose().ends_with(window)), "the share went by in clear");
        let came = Guest::arrive(cluster, 1, &ben).await.unwrap().offer(&own(cluster, &ben)).await.unwrap().unwrap();
        assert_eq!(came.ceremony.unwrap().accepted.len(), 1, "only ben's share counts");
    });
}

#[test]
fn refuses_to_begin_a_second_ceremony_however_often_it_is_asked() {
    while_sealed(async |cluster| {
        let stranger = cluster.line(1, &cluster.service).await.unwrap();
        for _ in 0..CEREMONIES {
            let answer = refusal(stranger.seal().begin_unseal(BeginUnsealRequest {}).await);
            assert_eq!(answer, Some((Code::PermissionDenied, "denied".into())));
        }
        let ben = cluster.custodians[1].clone();
        let guest = Guest::arrive(cluster, 1, &ben).await.unwrap();
        guest.offer(&own(cluster, &ben)).await.unwrap().unwrap();
        for n in 0..CEREMONIES {
            let operator = cluster.line(1 + n % 3, &cluster.operator).await.unwrap();
            let begun = operator.seal().begin_unseal(BeginUnsealRequest {}).await.unwrap().into_inner();
            assert_eq!(begun.ceremony.unwrap().accepted.len(), 1, "it is still the ceremony that has ben's share");
        }
    });
}

#[test]
fn refuses_to_open_with_too_few() {
    while_sealed(async |cluster| {
        for custodian in &cluster.custodians[..THRESHOLD - 1] {
            let guest = Guest::arrive(cluster, 1, custodian).await.unwrap();
            let answer = guest.offer(&own(cluster, custodian)).await.unwrap().unwrap();
            assert!(!answer.opened && answer.opened_nodes.is_empty());
        }
        let status = cluster.status().await.unwrap();
        assert!(status.nodes.iter().all(|n| n.state() == SealState::Sealed));
    });
}

#[test]
fn refuses_share_files_that_were_changed() {
    alone(async {
        let cluster = Cluster::start(3, "files").await.unwrap();
        cluster.init().unwrap();
        let ada = &cluster.custodians[0];
        let (file, bad) = (cluster.share(ada), cluster.folder.join("bad.share"));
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
            let ran = ada.offer(cluster.nodes[0].address(), &bad).unwrap();
            assert_eq!(ran.code, 1, "{what}: {}", ran.stderr);
        }
        let theirs = ada.offer(cluster.nodes[0].address(), &cluster.share(&cluster.custodians[1])).unwrap();
        assert_eq!(theirs.code, 1, "somebody else's file opens with one's own key: {}", theirs.stderr);
        cluster.open().await.unwrap();
    });
}
