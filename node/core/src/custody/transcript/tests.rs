//! Tests: transcripts of real unseal ceremonies in a test cluster, and changed copies of them.

use super::*;
use crate::crypto::sign;
use crate::custody::ceremony::tests::shows;
use crate::custody::ceremony::{Ceremony, CeremonyKey, Presence};
use crate::custody::duties::DUTIES;
use crate::custody::share::Share;
use crate::decide::test_cluster::{CUSTODIANS, TestCluster, custodian, seeded};
use crate::drbg::Fresh;
use crate::kem::KemSecret;
use crate::secret::Secret32;

const NOW: UnixMs = UnixMs(5_000);

/// The transcript that a ceremony's host stores after these holders have offered their shares.
pub(crate) fn opening(cluster: &TestCluster, came: &[usize]) -> Transcript {
    let custodians: Custodians =
        crate::sealed_records::read_open(&cluster.records, &RecordKey::only(Table::Custodians)).unwrap().unwrap().0;
    let key = CeremonyKey {
        lineage: cluster.lineage,
        generation: 1,
        seal_epoch: 0,
        custodians: sha256(&[&custodians.to_bytes()]),
        opener: custodian("alice"),
        opened: NOW,
        host: NodeId(1),
        // Other holders have another ceremony.
        incarnation: came[0] as u64,
        expires: NOW.plus_ms(1_000),
        public: KemSecret::from_seed(Secret32::of(Fresh::drawn([2; 32]))).public(),
    };
    let mut ceremony = Ceremony::open(key.clone(), &custodians).unwrap();
    for holder in came {
        let (share, bearer) = (&cluster.found[*holder].share, custodian(CUSTODIANS[*holder]));
        let copy = Share::from_payload(share.to_payload().expose()).unwrap();
        ceremony.offer(NOW, &key.id(), &bearer, share.index(), copy, &shows(&key, share, &bearer)).unwrap();
    }
    Transcript::sign(key.sign(&seeded(1)), custodians, ceremony.presented(), &seeded(1))
}

fn file(cluster: &TestCluster, openings: Vec<Transcript>) -> Transcripts {
    let chain = cluster.chain();
    Transcripts {
        founding: chain.signed_genesis().unwrap().clone(),
        links: vec![chain.head().unwrap().clone()],
        roster: chain.roster().unwrap().clone(),
        openings,
        duties: DUTIES.to_owned(),
    }
}

#[test]
fn whoever_knows_the_lineage_sees_who_has_opened_the_cluster() {
    let cluster = TestCluster::founded();
    let one = opening(&cluster, &[4, 0, 2]);
    let file = file(&cluster, vec![one.clone()]);
    let Verified { deeds, unproven } =
        Transcripts::from_bytes(&file.to_bytes()).unwrap().verify(&cluster.lineage).unwrap();
    assert_eq!(unproven, []);
    let opened = Deed::Opened { ceremony: one.id(), host: NodeId(1), opener: custodian("alice") };
    let all = CUSTODIANS.map(custodian).to_vec();
    let office = Done { time: UnixMs(1_000), deed: Deed::TookOffice(1), by: all };
    let came = ["erin", "alice", "carol"].map(custodian).to_vec();
    assert_eq!(deeds, [office, Done { time: NOW, deed: opened, by: came }]);
    let other = Transcripts { duties: "I do as I please.".to_owned(), ..file.clone() };
    assert_eq!(other.verify(&cluster.lineage).unwrap().deeds[0].by, [], "nobody signed that");
    assert_eq!((file.unsworn(), other.unsworn()), (vec![], CUSTODIANS.map(custodian).to_vec()));
    assert_eq!(file.verify(&Lineage([7; 32])), Err(Unproven));
    assert!(Transcripts::from_bytes(&file.to_bytes()[1..]).is_err());
}

#[test]
fn a_file_tells_whose_shares_the_cluster_has_dealt() {
    let cluster = TestCluster::founded();
    let one = opening(&cluster, &[4, 0, 2]);
    let told = |one: &Transcript, epoch| file(&cluster, vec![one.clone()]).custodians(&cluster.lineage, epoch).cloned();
    assert_eq!((told(&one, 1), file(&cluster, vec![]).share_epoch()), (Some(one.custodians.clone()), 1));
    assert_eq!(told(&one, 2), None);
    let mut friends = one.clone();
    friends.custodians.threshold = 2;
    assert_eq!(told(&friends, 1), None, "the config chain names others");
    assert_eq!(file(&cluster, vec![one]).custodians(&Lineage([7; 32]), 1), None);
}

#[test]
fn what_was_changed_is_not_proven() {
    let cluster = TestCluster::founded();
    let true_one = opening(&cluster, &[4, 0, 2]);
    let refused = |changed: Transcript| {
        let told = file(&cluster, vec![true_one.clone(), changed.clone()]).verify(&cluster.lineage).unwrap();
        assert_eq!((told.deeds.len(), told.unproven), (2, vec![changed.id()]), "the other one is proven all the same");
    };
    let host =
        |one: &Transcript, shares| Transcript::sign(one.ceremony.clone(), one.custodians.clone(), shares, &seeded(1));
    refused(Transcript { signature: Signature([1; 64]), ..true_one.clone() });
    let mut later = true_one.clone();
    later.shares[0].time = NOW.plus_ms(1);
    refused(later);
    refused(host(&true_one, true_one.shares[1..].to_vec()));
    refused(host(&true_one, vec![true_one.shares[0].clone(); 3]));
    // The host has held the shares, but cannot sign for a custodian who was not there.
    let mut alone = true_one.shares.clone();
    alone[0].shown.presence =
        Presence::sign(&true_one.ceremony.key, (5, &custodian("erin")), false, |word| sign(&seeded(1), word));
    refused(host(&true_one, alone));
    let mut swapped = true_one.shares.clone();
    swapped[0].index = 2;
    refused(host(&true_one, swapped));
    refused(Transcript::sign(
        true_one.ceremony.clone(),
        true_one.custodians.clone(),
        true_one.shares.clone(),
        &seeded(2),
    ));
    let mut friends = true_one.custodians.clone();
    friends.threshold = 2;
    refused(Transcript::sign(true_one.ceremony.clone(), friends, true_one.shares.clone(), &seeded(1)));
}
