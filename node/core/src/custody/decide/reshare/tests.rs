//! Tests of resharing, with a threshold of three of five custodians.

use super::*;
use crate::crypto::sign;
use crate::custody::ceremony::{ShareRefused, ShareWhy};
use crate::custody::key_slot::SlotKek;
use crate::decide::test_cluster::{ADMIN, CUSTODIANS, TestCluster, custodian, given, own_key, request};
use crate::decide::{delete_role, rotate_root};
use crate::policy::Cluster;

pub(super) fn root(number: u32) -> Root {
    Root::new(number, Secret32::copy_from(&[number as u8; 32]).unwrap())
}

pub(crate) fn begins(cluster: &mut TestCluster, threshold: u8, names: &[&str]) -> Result<Reshared, Error> {
    let keys = |name: &&str| CustodianKeys::sworn(custodian(name), format!("age1{name}"), &own_key(&custodian(name)));
    let (mut luck, req) =
        (cluster.luck(), ReshareRequest { threshold, custodians: names.iter().map(keys).collect(), few_spares: true });
    let decision =
        begin_resharing(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

fn signed(matter: &Digest, dealt: &Dealt) -> Consent {
    Consent::sign(matter, &dealt.share, &dealt.holder.identity, |word| sign(&own_key(&dealt.holder.identity), word))
}

/// Sends a custodian's signatures.
fn brings(
    cluster: &mut TestCluster,
    who: &Identity,
    of: &Digest,
    [proven, consent]: [Option<Consent>; 2],
) -> Result<Underway, Error> {
    let (mut luck, req) = (cluster.luck(), AgreeRequest { resharing: *of, proven, consent });
    let permit = cluster.judged(&who.to_string(), Cluster).unwrap();
    let decision = agree_to_resharing(&cluster.txn_ctx(), permit, &req, request(1, &who.to_string()), &mut luck)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

pub(super) fn proves(cluster: &mut TestCluster, of: &Digest, dealt: &Dealt) -> Underway {
    brings(cluster, &dealt.holder.identity, of, [Some(signed(of, dealt)), None]).unwrap()
}

pub(super) fn agrees(cluster: &mut TestCluster, of: &Digest, old: usize) -> Result<Underway, Error> {
    let (who, consent) = (cluster.found[old].holder.identity.clone(), signed(of, &cluster.found[old]));
    brings(cluster, &who, of, [None, Some(consent)])
}

/// All custodians verify their new shares, and three agree.
pub(crate) fn agreed(cluster: &mut TestCluster, reshared: &Reshared) -> Digest {
    let digest = reshared.underway.resharing().digest();
    reshared.shares.iter().for_each(|dealt| _ = proves(cluster, &digest, dealt));
    for old in [0, 2, 3] {
        agrees(cluster, &digest, old).unwrap();
    }
    digest
}

fn finished(cluster: &mut TestCluster, next: &Root) -> Option<Txn> {
    let mut luck = cluster.luck();
    finish_resharing(&cluster.txn_ctx(), &given(next), &mut luck).unwrap()
}

/// Finishes the resharing, and returns the key that unlocks the new slot.
pub(crate) fn swaps(cluster: &mut TestCluster, reshared: Reshared, next: &Root) -> SlotKek {
    let txn = finished(cluster, next).expect("no signature is missing");
    assert!(cluster.chain().with(&txn).is_some(), "the state machine takes it");
    cluster.apply(&txn).unwrap();
    let sealed = cluster.records.record(&RecordKey::only(Table::Keyring)).unwrap().value;
    cluster.keyring = Keyring::open(next, &cluster.lineage, &sealed).unwrap();
    let slot = reshared.underway.resharing().slot.number;
    cluster.found = reshared.shares;
    cluster.slot_kek(slot)
}

#[test]
fn new_shares_take_the_place_of_the_old_ones_when_everybody_has_said_so() {
    let mut cluster = TestCluster::founded();
    let (old, before) = (cluster.slot_kek(1), cluster.chain().head().unwrap().header.clone());
    let reshared = begins(&mut cluster, 0, &[]).unwrap();
    let digest = reshared.underway.resharing().digest();
    for dealt in &reshared.shares[1..] {
        proves(&mut cluster, &digest, dealt);
    }
    for who in [0, 1, 4] {
        agrees(&mut cluster, &digest, who).unwrap();
    }
    assert!(finished(&mut cluster, &root(2)).is_none(), "one new share is not verified");
    let underway = proves(&mut cluster, &digest, &reshared.shares[0]);
    let agreed = underway.agreed();
    assert_eq!((underway.holders().missing.len(), agreed.signed.len(), agreed.missing.len()), (0, 3, 2));
    let last = (&underway.resharing().next.holders[0].keys.identity, cluster.txn_ctx().date());
    assert_eq!(underway.holders().signed.last(), Some(&last), "in the order of arrival");
    let new = swaps(&mut cluster, reshared, &root(2));
    let head = cluster.chain().head().unwrap().header.clone();
    assert_eq!((head.root, head.generation), (2, before.generation));
    let [slot] = &slots(&cluster.records).unwrap()[..] else { panic!("the old slot is gone") };
    let opened = slot.unlock(&new, &cluster.lineage, &head.root_commitment).unwrap();
    assert_eq!(opened.key().expose(), root(2).key().expose());
    assert!(
        slot.unlock(&old, &cluster.lineage, &head.root_commitment).is_none(),
        "the old shares open nothing any more"
    );
    assert_eq!((custodians(&cluster.records).unwrap().epoch, cluster.live(Table::Resharing)), (2, 0));
    let mut luck = cluster.luck();
    let next = given(&root(3));
    let rotated =
        rotate_root(&cluster.txn_ctx(), cluster.permit(Cluster), &next, TxnMetadata::default(), &mut luck).unwrap();
    cluster.apply(&rotated.txn).unwrap();
    assert!(cluster.chain().head().unwrap().header.resharing.is_none(), "a config names only its own resharing");
}

#[test]
fn new_shares_open_nothing_before() {
    let mut cluster = TestCluster::founded();
    let (reshared, head) = (begins(&mut cluster, 2, &["mallory", "oscar"]).unwrap(), cluster.chain());
    let slot = reshared.underway.resharing().slot.clone();
    let next = &reshared.underway.resharing().next;
    let context = crate::custody::share::ShareContext::of(cluster.lineage, next).unwrap();
    let all: Vec<_> = reshared.shares.into_iter().map(|dealt| dealt.share).collect();
    let unsealing = crate::custody::share::combine(&all, &context, &next.holders).unwrap();
    let slot_kek = SlotKek::custodians(&unsealing, &context, slot.number);
    assert!(slot.unlock(&slot_kek, &cluster.lineage, &head.head().unwrap().header.root_commitment).is_none());
}

#[test]
fn other_custodians_come_and_go() {
    let mut cluster = TestCluster::founded();
    let reshared = begins(&mut cluster, 2, &["alice", "frank", "grace"]).unwrap();
    agreed(&mut cluster, &reshared);
    let slot_kek = swaps(&mut cluster, reshared, &root(2));
    let head = cluster.chain().head().unwrap().header.clone();
    assert!(slots(&cluster.records).unwrap()[0].unlock(&slot_kek, &cluster.lineage, &head.root_commitment).is_some());
    let holds = |name: &str| cluster.records.record(&RoleBinding::key(&custodian(name))).is_some();
    assert_eq!(["alice", "frank", "grace"].map(holds), [true; 3]);
    assert_eq!(CUSTODIANS[1..].iter().filter(|name| holds(name)).count(), 0, "former holders lose the role");
}

#[test]
fn nobody_agrees_for_another_or_to_something_else() {
    let mut cluster = TestCluster::founded();
    let first = begins(&mut cluster, 0, &[]).unwrap().underway.resharing().digest();
    let reshared = begins(&mut cluster, 0, &[]).unwrap();
    let digest = reshared.underway.resharing().digest();
    assert_eq!(
        agrees(&mut cluster, &first, 0).map(drop),
        Err(InvalidRequest::NoCeremony.into()),
        "others were dealt since"
    );
    let (alice, bob) = (custodian("alice"), custodian("bob"));
    let why = |answer: Result<Underway, Error>| match answer {
        Err(Error::InvalidRequest(InvalidRequest::Share(ShareRefused { why, .. }))) => Some(why),
        _ => None,
    };
    let (new, old) = (signed(&digest, &reshared.shares[0]), signed(&digest, &cluster.found[0]));
    let mut said = |who: &Identity, what| why(brings(&mut cluster, who, &digest, what));
    assert_eq!(
        said(&alice, [None, Some(new.clone())]),
        Some(ShareWhy::WrongProof),
        "with the new share in place of the old"
    );
    assert_eq!(said(&alice, [Some(old.clone()), None]), Some(ShareWhy::WrongProof));
    assert_eq!(said(&bob, [None, Some(old.clone())]), Some(ShareWhy::NotTheHolder));
    assert_eq!(said(&custodian("mallory"), [Some(new.clone()), None]), Some(ShareWhy::NotACustodian));
    assert_eq!(said(&alice, [Some(new.clone()), Some(old.clone())]), None);
    let place = RecordKey::only(Table::Resharing);
    let before = cluster.records.version(&place);
    let again = brings(&mut cluster, &alice, &digest, [Some(new), Some(old)]).unwrap();
    assert_eq!((again.proven.len(), again.signed.consents.len()), (1, 1), "sent twice, counted once");
    assert_eq!(cluster.records.version(&place), before, "a repeated signature does not rewrite the record");
}

/// An administrator deletes the role of `who`.
pub(crate) fn loses_the_role(cluster: &mut TestCluster, who: &str) {
    let mut luck = cluster.luck();
    let permit = cluster.permit(Cluster);
    let taken = delete_role(&cluster.txn_ctx(), permit, &custodian(who), TxnMetadata::default(), &mut luck).unwrap();
    cluster.apply(&taken.txn).unwrap();
}

#[test]
fn whoever_has_lost_the_role_has_no_say_and_gets_no_share_unasked() {
    let mut cluster = TestCluster::founded();
    loses_the_role(&mut cluster, "alice");
    assert!(matches!(begins(&mut cluster, 0, &[]), Err(Error::InvalidRequest(InvalidRequest::Unmet(WITHOUT_ROLE)))));
    let digest = begins(&mut cluster, 2, &["alice", "bob"]).unwrap().underway.resharing().digest();
    let why = |answer| match answer {
        Err(Error::InvalidRequest(InvalidRequest::Share(ShareRefused { why, .. }))) => Some(why),
        _ => None,
    };
    assert_eq!(why(agrees(&mut cluster, &digest, 0)), Some(ShareWhy::NotACustodian), "although they get a new share");
    assert!(agrees(&mut cluster, &digest, 1).is_ok());
}

#[test]
fn a_role_that_was_taken_does_not_come_back_with_new_shares() {
    let mut cluster = TestCluster::founded();
    let reshared = begins(&mut cluster, 0, &[]).unwrap();
    let digest = agreed(&mut cluster, &reshared);
    loses_the_role(&mut cluster, "alice");
    assert!(finished(&mut cluster, &root(2)).is_none());
    assert_eq!(agrees(&mut cluster, &digest, 1).map(drop), Err(InvalidRequest::NoCeremony.into()));
    let others = begins(&mut cluster, 2, &["bob", "carol"]).unwrap();
    assert_eq!(others.underway.resharing().slot.number, reshared.underway.resharing().slot.number + 1);
}

#[test]
fn no_two_dealings_are_for_one_slot() {
    let mut cluster = TestCluster::founded();
    let slots = [(); 3].map(|()| begins(&mut cluster, 0, &[]).unwrap().underway.resharing().slot.number);
    assert_eq!(slots, [2, 3, 4]);
}

#[test]
fn its_time_ends() {
    let mut cluster = TestCluster::founded();
    let reshared = begins(&mut cluster, 0, &[]).unwrap();
    agreed(&mut cluster, &reshared);
    cluster.now = cluster.now.plus_ms(RESHARING_MS);
    assert!(finished(&mut cluster, &root(2)).is_none());
    for (threshold, names) in [(4, &["alice", "bob", "carol"][..]), (1, &["alice", "bob"]), (2, &["alice"])] {
        assert!(matches!(
            begins(&mut cluster, threshold, names),
            Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
        ));
    }
}

/// A compromised unsealed node could sign a cluster config that names other custodians.
#[test]
fn no_link_names_other_custodians_without_the_word_of_the_old_ones() {
    let mut cluster = TestCluster::founded();
    let reshared = begins(&mut cluster, 2, &["mallory", "oscar"]).unwrap();
    agreed(&mut cluster, &reshared);
    let txn = finished(&mut cluster, &root(2)).unwrap();
    let forge = |change: &dyn Fn(&mut ClusterConfig)| {
        let mut forged = txn.clone();
        let link = forged.puts.iter_mut().find(|put| put.key.table == Table::ClusterConfig).unwrap();
        let mut header = crate::cluster_config::SignedConfig::from_bytes(&link.value).unwrap().header;
        change(&mut header);
        link.value = cluster.keyring.sign_header(header).to_bytes();
        cluster.chain().with(&forged).is_some()
    };
    let of =
        |header: &mut ClusterConfig, change: &dyn Fn(&mut SignedResharing)| change(header.resharing.as_mut().unwrap());
    assert!(forge(&|_| {}));
    assert!(!forge(&|header| header.resharing = None), "no consents");
    assert!(!forge(&|header| of(header, &|signed| _ = signed.consents.pop())), "two of three");
    assert!(!forge(&|header| of(header, &|signed| signed.consents[1] = signed.consents[0].clone())), "one twice");
    assert!(!forge(&|header| of(header, &|signed| signed.custodians = signed.resharing.next.clone())));
    assert!(!forge(&|header| of(header, &|signed| signed.resharing.next.threshold = 1)));
    assert!(!forge(&|header| header.custodians = Digest([7; 32])), "others than were agreed to");
    assert!(!forge(&|header| header.generation += 1));
    assert!(!forge(&|header| header.root -= 1), "the old root key stays");
}

#[test]
fn nobody_takes_the_place_of_new_shares_that_another_administrator_has_dealt() {
    let mut cluster = TestCluster::founded();
    let other: Identity = "spiffe://example.org/claviger/operator/other".parse().unwrap();
    let has = |cluster: &mut TestCluster, roles| {
        let role_binding = RoleBinding { identity: other.clone(), roles };
        cluster.put_open(RoleBinding::key(&other), role_binding.to_bytes());
    };
    let deals = |cluster: &mut TestCluster, who: &str| {
        let (mut luck, permit) = (cluster.luck(), cluster.judged(who, Cluster).unwrap());
        let req = ReshareRequest { threshold: 0, custodians: Vec::new(), few_spares: false };
        let dealt = begin_resharing(&cluster.txn_ctx(), permit, &req, TxnMetadata::default(), &mut luck)?;
        cluster.apply(&dealt.txn).unwrap();
        Ok::<_, Error>(())
    };
    has(&mut cluster, RoleSet::default().with(RoleKind::Administrator));
    assert_eq!(deals(&mut cluster, &other.to_string()), Ok(()));
    assert_eq!(deals(&mut cluster, ADMIN), Err(InvalidRequest::Unmet(SOMEBODY_ELSES).into()));
    assert_eq!(deals(&mut cluster, &other.to_string()), Ok(()), "they may replace their own");
    has(&mut cluster, RoleSet::default().with(RoleKind::Auditor));
    assert_eq!(deals(&mut cluster, ADMIN), Ok(()), "a former administrator's resharing does not block");
    has(&mut cluster, RoleSet::default().with(RoleKind::Administrator));
    cluster.now = cluster.now.plus_ms(RESHARING_MS);
    assert_eq!(deals(&mut cluster, &other.to_string()), Ok(()), "an expired resharing does not block");
}

#[test]
fn shares_are_not_dealt_so_few_that_the_loss_of_two_is_the_end_unless_that_is_meant() {
    let mut cluster = TestCluster::founded();
    let mut deals = |threshold, few_spares| {
        let (mut luck, permit) = (cluster.luck(), cluster.permit(Cluster));
        let req = ReshareRequest { threshold, custodians: Vec::new(), few_spares };
        begin_resharing(&cluster.txn_ctx(), permit, &req, TxnMetadata::default(), &mut luck).map(drop)
    };
    assert_eq!((deals(0, false), deals(3, false), deals(4, true)), (Ok(()), Ok(()), Ok(())));
    assert!(matches!(deals(4, false), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
}
