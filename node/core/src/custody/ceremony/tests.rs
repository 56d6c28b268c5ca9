//! Tests of ceremonies with real shares, and with every kind of wrong share.

use super::*;
use crate::codec::Canonical;
use crate::crypto::{SigningKey, sign};
use crate::decide::test_cluster::{CUSTODIANS, TestCluster, custodian, own_key, seeded, who};
use crate::drbg::{Drbg, Fresh};
use crate::kem::KemSecret;
use crate::name::{Digest, Lineage};
use crate::record::{RecordKey, Table};
use proptest::prelude::*;

const NOW: UnixMs = UnixMs(5_000);

fn key(lineage: Lineage) -> CeremonyKey {
    let public = KemSecret::from_seed(Secret32::of(Fresh::drawn([2; 32]))).public();
    CeremonyKey {
        lineage,
        generation: 1,
        seal_epoch: 0,
        custodians: Digest([6; 32]),
        opener: custodian("alice"),
        opened: NOW,
        host: NodeId(1),
        incarnation: 1,
        expires: UnixMs(10_000),
        public,
    }
}

/// Signs as `bearer` for `share` in the ceremony of `key`.
pub(crate) fn shows(key: &CeremonyKey, share: &Share, bearer: &Identity) -> Shown {
    shows_by(key, share, bearer, (false, own_key(bearer)))
}

fn shows_by(key: &CeremonyKey, share: &Share, bearer: &Identity, (stays, own): (bool, SigningKey)) -> Shown {
    let presence = Presence::sign(key, (share.index(), bearer), stays, |word| sign(&own, word));
    Shown { proof: share.prove(&key.challenge(share.index(), bearer)), presence }
}

/// An initialized cluster, its ceremony, and copies of its shares.
struct Stage {
    cluster: TestCluster,
    ceremony: Ceremony,
}

impl Stage {
    fn set() -> Stage {
        let cluster = TestCluster::founded();
        let ceremony = Ceremony::open(key(cluster.lineage), &custodians(&cluster)).unwrap();
        Stage { cluster, ceremony }
    }

    fn share(&self, index: u8) -> Share {
        let dealt = &self.cluster.found[usize::from(index) - 1];
        Share::from_payload(dealt.share.to_payload().expose()).unwrap()
    }

    fn id(&self) -> CeremonyId {
        self.ceremony.key().id()
    }

    fn proof(&self, share: &Share, bearer: &Identity) -> Shown {
        shows(self.ceremony.key(), share, bearer)
    }

    /// Offers the real share `index` as custodian `name`.
    fn bring(&mut self, name: &str, index: u8) -> Result<Progress, ShareRefused> {
        let (bearer, share) = (custodian(name), self.share(index));
        let proof = self.proof(&share, &bearer);
        self.ceremony.offer(NOW, &self.id(), &bearer, index, share, &proof)
    }

    /// Asserts the refusal, that the ceremony is unchanged, and that the next real share is accepted.
    fn refuses(
        mut self,
        why: ShareWhy,
        offer: impl FnOnce(&mut Stage) -> Result<Progress, ShareRefused>,
    ) -> ShareRefused {
        let before = self.ceremony.progress();
        let refused = offer(&mut self).unwrap_err();
        assert_eq!(refused.why, why);
        assert_eq!(self.ceremony.progress(), before);
        assert!(refused.to_string().contains(&refused.bearer.to_string()));
        assert!(self.bring("erin", 5).is_ok());
        refused
    }
}

fn custodians(cluster: &TestCluster) -> Custodians {
    crate::sealed_records::read_open(&cluster.records, &RecordKey::only(Table::Custodians)).unwrap().unwrap().0
}

#[test]
fn three_of_five_open() {
    let mut stage = Stage::set();
    assert!(stage.ceremony.complete().is_none());
    assert_eq!(stage.bring("bob", 2).unwrap().missing.len(), 4);
    let two = stage.bring("erin", 5).unwrap();
    assert!(!two.complete && stage.ceremony.complete().is_none());
    let three = stage.bring("carol", 3).unwrap();
    assert!(three.complete);
    let came: Vec<_> = three.accepted.iter().map(|a| (a.index, a.holder.name.as_str(), a.time)).collect();
    assert_eq!(came, [(2, "bob", NOW), (5, "erin", NOW), (3, "carol", NOW)]);
    assert_eq!(three.missing, [custodian("alice"), custodian("dave")]);
    let unsealing = stage.ceremony.complete().unwrap().unwrap();
    let others: Vec<Share> = [1, 2, 4].map(|i| stage.share(i)).into();
    let same = share::combine(&others, stage.ceremony.context(), &custodians(&stage.cluster).holders).unwrap();
    assert_eq!(unsealing.expose(), same.expose());
    // Only once: the shares are wiped, the progress stays.
    assert!(stage.ceremony.complete().is_none());
    assert!(stage.ceremony.progress().complete);
    assert_eq!(stage.bring("alice", 1).unwrap_err().why, ShareWhy::Complete);
}

#[test]
fn refuses_a_duplicate() {
    let mut stage = Stage::set();
    stage.bring("alice", 1).unwrap();
    let refused = stage.refuses(ShareWhy::Duplicate, |stage| stage.bring("alice", 1));
    assert_eq!(refused.holder, Some(custodian("alice")));
}

#[test]
fn refuses_a_forged_share() {
    let forge = |stage: &mut Stage| {
        let bearer = custodian("alice");
        let y = Secret32::of(Fresh::drawn([1; 32]));
        let forged = Share::new(stage.ceremony.context().clone(), 1, y).unwrap();
        let proof = stage.proof(&forged, &bearer);
        stage.ceremony.offer(NOW, &stage.id(), &bearer, 1, forged, &proof)
    };
    let refused = Stage::set().refuses(ShareWhy::Forged, forge);
    assert_eq!((refused.holder, refused.bearer), (Some(custodian("alice")), custodian("alice")));
}

#[test]
fn refuses_a_share_of_another_cluster_or_epoch() {
    for (lineage, epoch) in [(Lineage([1; 32]), 1), (TestCluster::founded().lineage, 2)] {
        let foreign = |stage: &mut Stage| {
            let bearer = custodian("alice");
            let context = ShareContext::new(lineage, "north".parse().unwrap(), epoch, 3, 5).unwrap();
            let mut drbg = Drbg::grow(Fresh::drawn([1; 32]));
            let share = share::deal(&Secret32::of(Fresh::drawn([2; 32])), &context, &mut drbg).remove(0);
            let proof = stage.proof(&share, &bearer);
            stage.ceremony.offer(NOW, &stage.id(), &bearer, 1, share, &proof)
        };
        Stage::set().refuses(ShareWhy::Foreign, foreign);
    }
}

#[test]
fn refuses_a_share_that_somebody_else_holds() {
    let refused = Stage::set().refuses(ShareWhy::NotTheHolder, |stage| stage.bring("alice", 2));
    assert_eq!((refused.holder, refused.bearer), (Some(custodian("bob")), custodian("alice")));
    Stage::set().refuses(ShareWhy::NotACustodian, |stage| stage.bring("mallory", 2));
}

#[test]
fn refuses_a_wrong_number() {
    let offer = |claimed: u8, inside: u8| {
        move |stage: &mut Stage| {
            let (bearer, share) = (custodian("alice"), stage.share(inside));
            let proof = stage.proof(&share, &bearer);
            stage.ceremony.offer(NOW, &stage.id(), &bearer, claimed, share, &proof)
        }
    };
    for (claimed, inside) in [(0, 1), (6, 1), (255, 1), (1, 2)] {
        Stage::set().refuses(ShareWhy::WrongIndex, offer(claimed, inside));
    }
}

#[test]
fn refuses_proofs_made_for_something_else() {
    type Prove = fn(&Stage, &Share) -> Shown;
    let wrong: [Prove; 6] = [
        |stage, share| stage.proof(share, &custodian("bob")),
        |stage, share| {
            shows(&CeremonyKey { incarnation: 2, ..stage.ceremony.key().clone() }, share, &custodian("alice"))
        },
        |stage, share| {
            let proof = share.prove(&stage.ceremony.key().challenge(2, &custodian("alice")));
            Shown { proof, ..stage.proof(share, &custodian("alice")) }
        },
        |stage, share| {
            let proof = stage.share(2).prove(&stage.ceremony.key().challenge(1, &custodian("alice")));
            Shown { proof, ..stage.proof(share, &custodian("alice")) }
        },
        |stage, share| Shown { proof: Signature([0; 64]), ..stage.proof(share, &custodian("alice")) },
        // The host has the share, but not its holder's own key.
        |stage, share| shows_by(stage.ceremony.key(), share, &custodian("alice"), (false, seeded(1))),
    ];
    for prove in wrong {
        Stage::set().refuses(ShareWhy::WrongProof, |stage| {
            let (bearer, share) = (custodian("alice"), stage.share(1));
            let proof = prove(stage, &share);
            stage.ceremony.offer(NOW, &stage.id(), &bearer, 1, share, &proof)
        });
    }
}

#[test]
fn refuses_what_comes_late_or_for_another_ceremony() {
    let at = |now: UnixMs, id: CeremonyId| {
        move |stage: &mut Stage| {
            let (bearer, share) = (custodian("alice"), stage.share(1));
            let proof = stage.proof(&share, &bearer);
            stage.ceremony.offer(now, &id, &bearer, 1, share, &proof)
        }
    };
    Stage::set().refuses(ShareWhy::Expired, at(UnixMs(10_000), Stage::set().id()));
    Stage::set().refuses(ShareWhy::WrongCeremony, at(NOW, CeremonyId([0; 16])));
}

#[test]
fn a_custodian_trusts_a_key_that_a_member_signed() {
    let cluster = TestCluster::founded();
    let chain = cluster.chain();
    let (host, lineage): (SigningKey, Lineage) = (seeded(1), cluster.lineage);
    let signed = key(lineage).sign(&host);
    assert_eq!(SignedCeremonyKey { ..signed.clone() }.trusted(&chain, None, &lineage, NOW), Ok(None));
    let trusted = |key: CeremonyKey| key.sign(&host).trusted(&chain, None, &lineage, NOW);
    assert_eq!(trusted(CeremonyKey { lineage: Lineage([1; 32]), ..key(lineage) }), Err(Distrust::OtherCluster));
    assert_eq!(trusted(CeremonyKey { host: NodeId(2), ..key(lineage) }), Err(Distrust::UnknownHost));
    assert_eq!(trusted(CeremonyKey { expires: NOW, ..key(lineage) }), Err(Distrust::Expired));
    assert_eq!(key(lineage).sign(&seeded(2)).trusted(&chain, None, &lineage, NOW), Err(Distrust::NotSigned));
    assert_eq!(signed.trusted(&chain, None, &Lineage([2; 32]), NOW), Err(Distrust::OtherCluster));
    let changed = SignedCeremonyKey { key: CeremonyKey { seal_epoch: 1, ..key(lineage) }, ..signed };
    assert_eq!(changed.trusted(&chain, None, &lineage, NOW), Err(Distrust::NotSigned));
}

#[test]
fn who_came_to_a_ceremony_may_be_passed_on_to_another_that_lasts_if_they_let_it() {
    let (cluster, alice) = (TestCluster::founded(), custodian("alice"));
    let (earlier, holders) = (key(cluster.lineage), custodians(&cluster).holders);
    let later = CeremonyKey { opened: UnixMs(6_000), host: NodeId(2), ..earlier.clone() };
    let came = |to: &CeremonyKey| shows(to, &cluster.found[0].share, &alice).presence.passed_on(to);
    assert!(came(&later).is_shown(&earlier, &holders[0]));
    assert!(came(&earlier).is_shown(&later, &holders[0]));
    assert!(came(&later).may_go(&later, &earlier));
    assert!(!came(&later).is_shown(&earlier, &holders[1]), "the proof is another holder's");
    let stays = shows_by(&later, &cluster.found[0].share, &alice, (true, own_key(&alice))).presence;
    assert!(stays.is_shown(&later, &holders[0]));
    assert!(!stays.passed_on(&later).is_shown(&earlier, &holders[0]), "the holder forbade forwarding");
    assert!(!stays.may_go(&later, &earlier));
    let let_go = Presence { stays: false, ..stays };
    assert!(!let_go.passed_on(&later).is_shown(&earlier, &holders[0]), "the signature covers the flag");
    for other in [
        CeremonyKey { opened: UnixMs(10_000), ..later.clone() },
        CeremonyKey { seal_epoch: 1, ..later.clone() },
        CeremonyKey { custodians: Digest([7; 32]), ..later.clone() },
    ] {
        assert!(!came(&other).is_shown(&earlier, &holders[0]), "{other:?}");
        assert!(!came(&other).may_go(&other, &earlier), "the share must not be forwarded");
    }
}

#[test]
fn a_refusal_names_holder_and_bearer() {
    let stage = Stage::set();
    let refused = stage.ceremony.refuse(2, &custodian("alice"), ShareWhy::NotTheHolder);
    assert_eq!(
        refused.to_string(),
        "share 2 brought by spiffe://example.org/claviger/custodian/alice, held by \
         spiffe://example.org/claviger/custodian/bob: another custodian holds the share with that number"
    );
    assert_eq!(
        stage.ceremony.expect(NOW, &stage.id(), &custodian("bob"), 2).unwrap().keys.identity,
        custodian(CUSTODIANS[1])
    );
    assert_ne!(who(&custodian("bob").to_string()), custodian("alice"));
}

proptest! {
    #[test]
    fn a_statement_is_read_as_written(cut in 1usize..1_300, generation: u64, host: u64, epoch: u64) {
        let key = CeremonyKey { generation, host: NodeId(host), seal_epoch: epoch, ..key(Lineage([1; 32])) };
        let bytes = key.to_bytes();
        let cut = cut.min(bytes.len());
        prop_assert!(CeremonyKey::from_bytes(&bytes[..bytes.len() - cut]).is_err());
        prop_assert!(CeremonyKey::from_bytes(&[&bytes[..], &[0]].concat()).is_err());
        prop_assert_eq!(CeremonyKey::from_bytes(&bytes), Ok(key));
    }
}
