use super::*;
use crate::custody::tests::identity;
use claviger_core::cluster_config::{ClusterConfig, SignedConfig};
use claviger_core::crypto::{SigningKey, sha256, sign, sign_header};
use claviger_core::custody::recovery_grant::{Ground, RecoveryGrant};
use claviger_core::kem::KemSecret;
use claviger_core::member_list::{
    Countersignature, CustodianKeys, Custodians, Genesis, Member, MemberList, Role, SignedGenesis,
};
use claviger_core::name::{Digest, DiskId, NodeId};
use claviger_core::secret::Secret32;
use claviger_core::txn::TxnKey;

const NOW: UnixMs = UnixMs(1_000_000);

fn signer(byte: u8) -> SigningKey {
    SigningKey::from_seed(Secret32::copy_from(&[byte; 32]).unwrap())
}

fn founding(nonce: u8) -> SignedGenesis {
    let custodian = |name: &str| CustodianKeys::sworn(identity(name), "age1x".into(), &signer(9));
    let member = Member { node: NodeId(1), key: signer(1).public(), disk: DiskId([1; 16]), role: Role::Voter };
    let genesis = Genesis {
        cluster: "demo".parse().unwrap(),
        region: "main".parse().unwrap(),
        nonce: [nonce; 32],
        initialized_at: UnixMs(1),
        threshold: 2,
        custodians: ["alice", "bob", "carol"].map(custodian).to_vec(),
        txn_public: signer(2).public(),
        roster: MemberList::first(vec![member]),
    };
    let signature = sign(&signer(1), &genesis.signed_bytes());
    SignedGenesis { genesis, countersignatures: vec![Countersignature { node: NodeId(1), signature }] }
}

/// The first config of the config chain.
fn first_link(founding: &SignedGenesis) -> SignedConfig {
    let nothing = Digest([0; 32]);
    let header = ClusterConfig {
        lineage: lineage(founding),
        generation: 1,
        number: 0,
        previous: nothing,
        root: 1,
        seal_epoch: 0,
        txn_key: TxnKey { number: 1, public: signer(2).public() },
        root_commitment: nothing,
        slots: nothing,
        roster: sha256(&[&founding.genesis.roster.to_bytes()]),
        custodians: nothing,
        keyring: nothing,
        mandate: None,
        resharing: None,
    };
    sign_header(&signer(2), header)
}

/// The config that follows after the whole cluster was sealed, signed with this key.
fn sealed_again(founding: &SignedGenesis, key: &SigningKey) -> SignedConfig {
    let first = first_link(founding);
    let header = ClusterConfig { number: 1, previous: sha256(&[&first.to_bytes()]), seal_epoch: 1, ..first.header };
    sign_header(key, header)
}

fn lineage(founding: &SignedGenesis) -> Lineage {
    Lineage(sha256(&[&founding.genesis.signed_bytes()]).0)
}

/// The response of an honest node whose ceremony key is signed by `host`.
fn begun(founding: &SignedGenesis, host: &SigningKey) -> v1::BeginUnsealResponse {
    let key = CeremonyKey {
        lineage: lineage(founding),
        generation: 1,
        seal_epoch: 0,
        custodians: Digest([5; 32]),
        opener: identity("bob"),
        opened: NOW,
        host: NodeId(1),
        incarnation: 1,
        expires: NOW.plus_ms(1_000),
        public: KemSecret::from_seed(Secret32::copy_from(&[3; 32]).unwrap()).public(),
    };
    let signed = key.sign(host);
    let accepted = v1::AcceptedShare { index: 2, holder: identity("bob").to_string(), ..Default::default() };
    let missing = ["alice", "carol"].map(|name| identity(name).to_string()).to_vec();
    let ceremony = v1::Ceremony {
        id: signed.key.id().to_bytes().into(),
        threshold: 2,
        accepted: vec![accepted],
        missing,
        ..Default::default()
    };
    v1::BeginUnsealResponse {
        ceremony: Some(ceremony),
        statement: signed.key.to_bytes().into(),
        signature: signed.signature.to_bytes().into(),
        host_key: host.public().to_bytes().into(),
        proof: Some(v1::ClusterProof {
            founding: founding.to_bytes().into(),
            links: vec![first_link(founding).to_bytes().into()],
            roster: founding.genesis.roster.to_bytes().into(),
            audit_heads: Vec::new(),
        }),
        mandate: Vec::new().into(),
    }
}

fn told(begun: v1::BeginUnsealResponse, lineage: &Lineage, now: UnixMs) -> String {
    trusted(begun, Some(lineage), now).err().map(|f| f.message).unwrap_or_default()
}

#[test]
fn a_true_ceremony_is_trusted_and_tells_who_is_missing() {
    let ours = founding(1);
    let found = trusted(begun(&ours, &signer(1)), Some(&lineage(&ours)), NOW).map_err(|f| f.message).unwrap();
    assert_eq!(found.ceremony.missing, ["alice", "carol"].map(|name| identity(name).to_string()));
    assert_eq!(wanting(&found.ceremony), 1);
}

/// With such a mandate, an attacker could make the tool ignore the saved state of the cluster.
#[test]
fn a_recovery_grant_that_nobody_has_signed_lets_nobody_go_on_alone() {
    let ours = founding(1);
    let mandate = RecoveryGrant {
        lineage: lineage(&ours),
        generation: 2,
        survivor: ours.genesis.roster.members[0].clone(),
        ground: Ground::Restored(Digest([1; 32])),
        head: sha256(&[&first_link(&ours).to_bytes()]),
        nonce: [1; 16],
        expires: NOW.plus_ms(1_000),
        opener: identity("bob"),
        stay: Default::default(),
    };
    let custodians = Custodians { region: "main".parse().unwrap(), epoch: 1, threshold: 2, holders: Vec::new() };
    let unsigned = SignedRecoveryGrant { mandate, custodians, consents: Vec::new() };
    let begun = v1::BeginUnsealResponse { mandate: unsigned.to_bytes().into(), ..begun(&ours, &signer(1)) };
    let found = trusted(begun, Some(&lineage(&ours)), NOW).map_err(|f| f.message).unwrap();
    assert_eq!(found.begins, None);
}

#[test]
fn refuses_to_let_a_share_go_to_a_key_that_is_not_the_clusters() {
    let (ours, theirs) = (founding(1), founding(2));
    let good = begun(&ours, &signer(1));
    assert!(told(begun(&theirs, &signer(1)), &lineage(&ours), NOW).contains("another cluster"));
    assert!(told(begun(&ours, &signer(4)), &lineage(&ours), NOW).contains("not signed"));
    assert!(told(good.clone(), &lineage(&ours), NOW.plus_ms(2_000)).contains("has expired"));
    let passes = |lineage, now| trusted(good.clone(), Some(&lineage), now).is_err_and(|failure| failure.passes);
    assert!(passes(lineage(&ours), NOW.plus_ms(2_000)), "with --stay the command waits for the next ceremony");
    assert!(!passes(lineage(&theirs), NOW));
    let proves = |spoil: &dyn Fn(&mut v1::ClusterProof)| {
        let mut spoilt = good.clone();
        spoil(spoilt.proof.as_mut().unwrap());
        !told(spoilt, &lineage(&ours), NOW).contains("no valid proof")
    };
    assert!(proves(&|_| ()));
    assert!(!proves(&|proof| proof.founding = theirs.to_bytes().into()));
    assert!(!proves(&|proof| proof.links.clear()));
    let next = |key: &SigningKey| sealed_again(&ours, key).to_bytes();
    assert!(proves(&|proof| proof.links.push(next(&signer(2)).into())), "a config that the transaction key has signed");
    assert!(!proves(&|proof| proof.links.push(next(&signer(4)).into())), "a config that another key has signed");
    let other = v1::Ceremony { id: vec![6; 16].into(), ..Default::default() };
    let mismatched = v1::BeginUnsealResponse { ceremony: Some(other), ..good.clone() };
    assert!(told(mismatched, &lineage(&ours), NOW).contains("another ceremony"));
    let cut = v1::BeginUnsealResponse { statement: good.statement.slice(1..), ..good.clone() };
    assert!(
        told(cut, &lineage(&ours), NOW).contains("cannot"),
        "{}",
        told(begun(&ours, &signer(1)), &lineage(&ours), NOW)
    );
    assert_eq!(told(good, &lineage(&ours), NOW), "");
}

#[test]
fn nodes_that_did_not_open_with_the_others_are_named() {
    let told = still_sealed(&BTreeSet::from([3, 1]));
    assert!(told.starts_with("These nodes are still sealed: 1, 3."), "{told}");
}
