//! Tests of share verification, with a threshold of three of five custodians.

use super::*;
use crate::crypto::sign;
use crate::custody::ceremony::ShareRefused;
use crate::custody::decide::reshare::tests::{agreed, begins, loses_the_role, swaps};
use crate::custody::key_slot::Root;
use crate::custody::transcript::tests::opening;
use crate::decide::test_cluster::{CUSTODIANS, TestCluster, custodian, name, own_key, request};
use crate::decide::{CreateKeyRequest, create_key};
use crate::key::{Algorithm, Labels};
use crate::name::Signature;
use crate::policy::Cluster;
use crate::secret::Secret32;

/// The request of the holder with that index, signed for `time`.
fn signed(cluster: &TestCluster, holder: usize, time: UnixMs) -> ProveShareRequest {
    let Shares { custodians, .. } = shares(&cluster.records).unwrap();
    let (share, who) = (&cluster.found[holder].share, custodian(CUSTODIANS[holder]));
    let matter = share_verification::matter(&cluster.lineage, &custodians, time);
    ProveShareRequest { time, proof: Consent::sign(&matter, share, &who, |word| sign(&own_key(&who), word)) }
}

fn proves(cluster: &mut TestCluster, who: &str, req: &ProveShareRequest) -> Result<Shares, Option<ShareWhy>> {
    let (mut luck, permit) = (cluster.luck(), cluster.judged(&custodian(who).to_string(), Cluster).unwrap());
    let decided = prove_share(&cluster.txn_ctx(), permit, req, request(1, who), &mut luck);
    let decision = decided.map_err(|refused| match refused {
        Error::InvalidRequest(InvalidRequest::Share(ShareRefused { why, .. })) => Some(why),
        _ => None,
    })?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

fn last(cluster: &TestCluster) -> Vec<Option<UnixMs>> {
    let Shares { custodians, proven, .. } = shares(&cluster.records).unwrap();
    custodians.holders.iter().map(|holder| proven.last(holder.index)).collect()
}

#[test]
fn the_cluster_remembers_when_each_share_was_proven() {
    let mut cluster = TestCluster::founded();
    assert_eq!(last(&cluster), [None; 5], "no share was proven since init");
    let begun = cluster.now;
    let req = signed(&cluster, 3, begun);
    assert!(proves(&mut cluster, "dave", &req).is_ok());
    let req = signed(&cluster, 0, begun);
    assert!(proves(&mut cluster, "alice", &req).is_ok());
    cluster.now = begun.plus_ms(5_000);
    let req = signed(&cluster, 3, begun);
    assert!(proves(&mut cluster, "dave", &req).is_ok());
    assert_eq!(last(&cluster), [Some(begun), None, None, Some(cluster.now), None]);
}

#[test]
fn no_key_is_made_before_every_custodian_has_shown_their_share() {
    let mut cluster = TestCluster::founded_with(false);
    let mut luck = cluster.luck();
    let mut makes = |cluster: &TestCluster| {
        let req = CreateKeyRequest {
            algorithm: Algorithm::Aes256Gcm,
            labels: Labels::default(),
            options: Default::default(),
        };
        create_key(&cluster.txn_ctx(), cluster.permit(name("invoices")), req, TxnMetadata::default(), &mut luck)
            .map(drop)
    };
    for (holder, who) in CUSTODIANS.iter().enumerate() {
        assert_eq!(makes(&cluster), Err(InvalidRequest::SharesUnproven(5 - holder).into()));
        let req = signed(&cluster, holder, cluster.now);
        assert!(proves(&mut cluster, who, &req).is_ok());
    }
    assert_eq!(makes(&cluster), Ok(()));
    assert_eq!(makes(&TestCluster::founded_with(true)), Ok(()), "init allowed unverified shares");
}

#[test]
fn nobody_shows_a_share_that_they_do_not_have() {
    let mut cluster = TestCluster::founded();
    let (now, req) = (cluster.now, signed(&cluster, 0, cluster.now));
    let before = cluster.fingerprint();
    assert_eq!(proves(&mut cluster, "bob", &req), Err(Some(ShareWhy::NotTheHolder)));
    let under = |index| ProveShareRequest { time: now, proof: Consent { index, ..req.proof.clone() } };
    assert_eq!(proves(&mut cluster, "bob", &under(2)), Err(Some(ShareWhy::WrongProof)));
    assert_eq!(proves(&mut cluster, "bob", &under(9)), Err(Some(ShareWhy::WrongIndex)));
    let (by_share, by_hand) = (req.proof.clone(), req.proof.clone());
    for proof in [Consent { signature: Signature([7; 64]), ..by_share }, Consent { own: Signature([7; 64]), ..by_hand }]
    {
        assert_eq!(
            proves(&mut cluster, "alice", &ProveShareRequest { time: now, proof }),
            Err(Some(ShareWhy::WrongProof))
        );
    }
    let other = ProveShareRequest { time: now.plus_ms(1), ..req.clone() };
    assert_eq!(proves(&mut cluster, "alice", &other), Err(Some(ShareWhy::WrongProof)), "signed for another moment");
    cluster.now = now.plus_ms(REHEARSAL_MS + 1);
    assert_eq!(proves(&mut cluster, "alice", &req), Err(Some(ShareWhy::Expired)), "signed long ago");
    assert_eq!(cluster.fingerprint(), before);
}

#[test]
fn an_opening_shows_its_shares_and_new_ones_were_shown_when_they_came() {
    let mut cluster = TestCluster::founded();
    let mut luck = cluster.luck();
    let first = opening(&cluster, &[1, 4, 0]);
    let noted = note_opening(&cluster.txn_ctx(), &first, &mut luck).unwrap().unwrap();
    cluster.apply(&noted).unwrap();
    assert!(note_opening(&cluster.txn_ctx(), &first, &mut luck).unwrap().is_none(), "it is kept once");
    let now = Some(cluster.now);
    assert_eq!(last(&cluster), [now, now, None, None, now]);
    let before = opening(&cluster, &[2, 3, 4]);
    let reshared = begins(&mut cluster, 0, &[]).unwrap();
    agreed(&mut cluster, &reshared);
    let shown = Some(cluster.now);
    cluster.now = cluster.now.plus_ms(9);
    swaps(&mut cluster, reshared, &Root::new(2, Secret32::copy_from(&[2; 32]).unwrap()));
    assert_eq!(last(&cluster), [shown; 5], "the time of the proof, not of the swap");
    cluster.now = cluster.now.plus_ms(9);
    let noted = note_opening(&cluster.txn_ctx(), &before, &mut luck).unwrap().unwrap();
    cluster.apply(&noted).unwrap();
    assert_eq!(last(&cluster), [shown; 5], "the old shares open nothing now");
    assert_eq!(transcripts(&cluster.records).len(), 2);
}

#[test]
fn the_share_of_somebody_who_is_no_custodian_any_more_does_not_count() {
    let mut cluster = TestCluster::founded();
    assert_eq!(shares(&cluster.records).unwrap().barred, BTreeSet::new());
    loses_the_role(&mut cluster, "carol");
    assert_eq!(shares(&cluster.records).unwrap().barred, BTreeSet::from([3]));
}

#[test]
fn the_newest_openings_are_kept() {
    let mut cluster = TestCluster::founded();
    let (mut luck, mut one) = (cluster.luck(), opening(&cluster, &[0, 1, 2]));
    for nth in 0..=TRANSCRIPTS_MAX as u64 {
        one.ceremony.key.opened = UnixMs(nth);
        let noted = note_opening(&cluster.txn_ctx(), &one, &mut luck).unwrap().unwrap();
        cluster.apply(&noted).unwrap();
    }
    let mut kept: Vec<u64> = transcripts(&cluster.records).iter().map(|one| one.ceremony.key.opened.0).collect();
    kept.sort_unstable();
    assert_eq!(kept, (1..=TRANSCRIPTS_MAX as u64).collect::<Vec<_>>());
}
