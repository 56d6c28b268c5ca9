//! Tests of mandates in a test cluster: three of five custodians, one node.

use super::*;
use crate::cluster::config::{ClusterConfig, SignedConfig, sign_config_as_survivor};
use crate::cluster::member_list::{MEMBERS_MAX, MemberList};
use crate::custody::key_slot::RootKey;
use crate::decide::test_cluster::{
    ADMIN, TestCluster, custodian_identity, custodian_signing_key, parse_identity, signing_key_from_seed,
};
use crate::decide::{
    JoinTicketRequest, TxnMetadata, begin_generation_from_mandate, create_join_ticket, member_list_after_recovery,
    read_member_list, seal_all_nodes,
};
use crate::error::{Error, InvalidRequest};
use crate::name::{DiskId, NodeId, VerifyingKey};
use crate::policy::Cluster;
use crate::record::{Collection, RecordKey, RecordView, Table, TenantTag};
use crate::secret::Secret32;
use crate::txn::Txn;

const NOW: UnixMs = UnixMs(5_000);

fn read_custodians(cluster: &TestCluster) -> Custodians {
    Custodians::from_bytes(&cluster.records.record(&RecordKey::singleton(Table::Custodians)).unwrap().value).unwrap()
}

fn non_member_node() -> Member {
    Member {
        node: NodeId(9),
        key: signing_key_from_seed(9).public_key(),
        disk: DiskId([9; 16]),
        role: MemberRole::Voter,
    }
}

fn new_mandate(cluster: &TestCluster, survivor: Member) -> Mandate {
    let head = cluster.config_chain().newest_config().unwrap().clone();
    Mandate {
        lineage: cluster.lineage,
        generation: head.config.generation + 1,
        survivor,
        source: RecoverySource::Restored(Digest([4; 32])),
        head: crypto::sha256(&[&head.to_bytes()]),
        nonce: [1; 16],
        expires: UnixMs(6_000),
        opener: parse_identity(ADMIN),
        stay: BTreeSet::new(),
    }
}

fn sign_consent(cluster: &TestCluster, mandate: &Mandate, at: usize) -> Consent {
    let dealt = &cluster.dealt_shares[at];
    let who = &dealt.holder.identity;
    Consent::sign(&mandate.digest(), &dealt.share, who, |message| crypto::sign(&custodian_signing_key(who), message))
}

fn sign_mandate(cluster: &TestCluster, mandate: Mandate, by: &[usize]) -> SignedMandate {
    let consents = by.iter().map(|at| sign_consent(cluster, &mandate, *at)).collect();
    SignedMandate { mandate, custodians: read_custodians(cluster), consents }
}

fn test_root() -> RootKey {
    RootKey::new(1, Secret32::copy_from(&[7; 32]).unwrap())
}

fn build_recovery_txn(cluster: &mut TestCluster, signed: SignedMandate) -> Result<Txn, Error> {
    let (mut drbg, identity) = (cluster.fork_drbg(), signing_key_from_seed(signed.mandate.survivor.node.0 as u8));
    begin_generation_from_mandate(
        &cluster.txn_ctx(),
        signed,
        &identity,
        &cluster.config_chain(),
        &test_root(),
        &mut drbg,
    )
}

#[test]
fn mandate_makes_the_survivor_the_only_voter_of_the_next_generation() {
    let mut cluster = TestCluster::new();
    let before = cluster.keyring.public_txn_key();
    let signed_mandate = sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]);
    let txn = build_recovery_txn(&mut cluster, signed_mandate.clone()).unwrap();
    assert!(cluster.config_chain().with_txn(&txn).is_some(), "the state machine takes it");
    cluster.apply(&txn).unwrap();
    let (chain, now) = (cluster.config_chain(), read_member_list(&cluster.records).unwrap());
    let head = &chain.newest_config().unwrap().config;
    assert_eq!((head.generation, head.txn_key.number), (2, before.number + 1));
    assert_eq!(head.mandate.as_deref(), Some(&signed_mandate), "the config chain contains the mandate");
    assert_eq!((now.voters(), now.member(NodeId(1)).map(|m| m.role)), ([NodeId(9)].into(), Some(MemberRole::Retired)));
    assert!(!signed_mandate.is_valid_for_chain(&chain), "it begins one generation");
    assert!(matches!(
        build_recovery_txn(&mut cluster, signed_mandate),
        Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
    ));
}

#[test]
fn a_member_can_be_the_survivor() {
    let mut cluster = TestCluster::new();
    let own = read_member_list(&cluster.records).unwrap().member(NodeId(1)).unwrap().clone();
    let signed_mandate = sign_mandate(&cluster, new_mandate(&cluster, own), &[0, 1, 2]);
    let txn = build_recovery_txn(&mut cluster, signed_mandate).unwrap();
    cluster.apply(&txn).unwrap();
    assert_eq!(cluster.config_chain().member_list().unwrap().epoch, 2);
}

#[test]
fn mandate_needs_a_threshold_of_valid_custodian_signatures() {
    let cluster = TestCluster::new();
    let (chain, mandate) = (cluster.config_chain(), new_mandate(&cluster, non_member_node()));
    let good = sign_mandate(&cluster, mandate.clone(), &[0, 2, 4]);
    assert!(good.is_valid_for_chain(&chain));
    let is_rejected = |change: &dyn Fn(&mut SignedMandate)| {
        let mut changed = good.clone();
        change(&mut changed);
        !changed.is_valid_for_chain(&chain)
    };
    assert!(is_rejected(&|m| _ = m.consents.pop()), "two of three");
    assert!(is_rejected(&|m| m.consents[1] = m.consents[0].clone()), "one custodian twice");
    assert!(is_rejected(&|m| m.consents.swap(0, 1)), "out of order");
    assert!(is_rejected(&|m| m.consents[0].signature.0[5] ^= 1), "a flipped bit");
    assert!(
        is_rejected(&|m| m.consents[0].own_key_signature.0[5] ^= 1),
        "signed with the share but not with the holder's own key"
    );
    assert!(is_rejected(&|m| m.consents.push(Consent { index: 9, ..m.consents[0].clone() })));
    assert!(is_rejected(&|m| m.consents[0].index = 2), "in another's name");
    assert!(is_rejected(&|m| m.mandate.survivor.disk = DiskId([8; 16])), "for another disk");
    assert!(is_rejected(&|m| m.mandate.source = RecoverySource::Restored(Digest([5; 32]))), "for another state");
    assert!(is_rejected(&|m| m.custodians.threshold = 2), "by custodians who would need fewer");
    assert!(is_rejected(&|m| m.custodians.holders.truncate(3)));
}

#[test]
fn signed_mandate_is_invalid_for_another_cluster_generation_or_role() {
    let cluster = TestCluster::new();
    let chain = cluster.config_chain();
    let is_valid = |change: &dyn Fn(&mut Mandate)| {
        let mut mandate = new_mandate(&cluster, non_member_node());
        change(&mut mandate);
        sign_mandate(&cluster, mandate, &[0, 1, 2, 3, 4]).is_valid_for_chain(&chain)
    };
    assert!(is_valid(&|_| ()));
    assert!(!is_valid(&|m| m.lineage.0[0] ^= 1));
    assert!(!is_valid(&|m| m.generation = 1) && !is_valid(&|m| m.generation = 3));
    assert!(!is_valid(&|m| m.survivor.role = MemberRole::Learner));
}

#[test]
fn chain_rejects_a_new_generation_without_mandate_or_with_extra_members() {
    let mut cluster = TestCluster::new();
    let (chain, signed_mandate) =
        (cluster.config_chain(), sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]));
    let txn = build_recovery_txn(&mut cluster, signed_mandate).unwrap();
    let key = RecordKey::from_number(Table::ClusterConfig, 1);
    let config_in = |txn: &Txn| {
        SignedConfig::from_bytes(&txn.puts.iter().find(|put| put.key == key).unwrap().value).unwrap().config
    };
    let is_accepted_with = |change: &dyn Fn(&mut ClusterConfig, &mut crate::cluster::member_list::MemberList)| {
        let (mut txn, mut config) = (txn.clone(), config_in(&txn));
        let place = txn.puts.iter().position(|put| put.key == RecordKey::singleton(Table::MemberList)).unwrap();
        let mut member_list = crate::cluster::member_list::MemberList::from_bytes(&txn.puts[place].value).unwrap();
        change(&mut config, &mut member_list);
        txn.puts[place].value = member_list.to_bytes();
        config.member_list = crypto::sha256(&[&txn.puts[place].value]);
        let linked = txn.puts.iter().position(|put| put.key == key).unwrap();
        let signed_config = cluster.keyring.sign_config(config);
        let signed_config = if signed_config.config.mandate.is_some() {
            sign_config_as_survivor(&signing_key_from_seed(9), signed_config)
        } else {
            signed_config
        };
        txn.puts[linked].value = signed_config.to_bytes();
        chain.with_txn(&txn).is_some()
    };
    assert!(is_accepted_with(&|_, _| ()));
    assert!(!is_accepted_with(&|config, _| config.mandate = None), "the transaction key alone begins no generation");
    assert!(!is_accepted_with(&|config, _| config.generation = 1), "a mandate begins one");
    assert!(!is_accepted_with(&|config, _| config.generation = 3));
    assert!(!is_accepted_with(&|config, _| config.custodians = Digest([0; 32])), "its custodians stay");
    assert!(
        !is_accepted_with(&|_, member_list| member_list.members[0].role = MemberRole::Learner),
        "the others have left"
    );
    assert!(!is_accepted_with(&|_, member_list| member_list.members[1].disk = DiskId([3; 16])), "it is that very disk");
}

#[test]
fn pending_mandate_accepts_consents_only_from_share_holders() {
    let cluster = TestCluster::new();
    let mandate = new_mandate(&cluster, non_member_node());
    let mut pending = PendingMandate::new(mandate.clone(), read_custodians(&cluster));
    let consent_by = |at: usize| sign_consent(&cluster, &mandate, at);
    let mut give = |now, bearer: &str, index, by: Consent| {
        let whole = pending.add_consent(now, &custodian_identity(bearer), Consent { index, ..by });
        whole.map(|whole| whole.cloned()).map_err(|refused| refused.reason)
    };
    assert_eq!(give(NOW, "mallory", 1, consent_by(0)), Err(ShareRefusalReason::NotACustodian));
    assert_eq!(give(NOW, "alice", 2, consent_by(1)), Err(ShareRefusalReason::NotTheHolder));
    assert_eq!(give(NOW, "alice", 6, consent_by(0)), Err(ShareRefusalReason::WrongIndex));
    assert_eq!(give(NOW, "alice", 1, consent_by(1)), Err(ShareRefusalReason::WrongProof));
    assert_eq!(give(UnixMs(6_000), "alice", 1, consent_by(0)), Err(ShareRefusalReason::Expired));
    assert_eq!(give(NOW, "erin", 5, consent_by(4)), Ok(None));
    assert_eq!(give(NOW, "erin", 5, consent_by(4)), Err(ShareRefusalReason::Duplicate));
    assert_eq!(give(NOW, "alice", 1, consent_by(0)), Ok(None));
    let whole = give(NOW, "carol", 3, consent_by(2)).unwrap().unwrap();
    assert!(whole.is_valid_for_chain(&cluster.config_chain()), "though they came out of order");
    let [alice, bob, carol, dave, erin] = ["alice", "bob", "carol", "dave", "erin"].map(custodian_identity);
    let signed = vec![(&erin, NOW), (&alice, NOW), (&carol, NOW)];
    assert_eq!(pending.consent_tally(), ConsentTally { signed, missing: vec![&bob, &dave] });
}

#[test]
fn signed_mandate_round_trips_and_rejects_truncation() {
    let cluster = TestCluster::new();
    let signed_mandate = sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]);
    let bytes = signed_mandate.to_bytes();
    assert_eq!(SignedMandate::from_bytes(&bytes), Ok(signed_mandate));
    assert!((0..bytes.len()).all(|cut| SignedMandate::from_bytes(&bytes[..cut]).is_err()));
}

fn apply_seal_all(cluster: &mut TestCluster) {
    let mut drbg = cluster.fork_drbg();
    let decision =
        seal_all_nodes(&cluster.txn_ctx(), cluster.admin_permit(Cluster), TxnMetadata::default(), &mut drbg).unwrap();
    cluster.apply(&decision.txn).unwrap();
}

#[test]
fn mandate_is_valid_only_while_its_head_config_is_recent() {
    let mut cluster = TestCluster::new();
    let signed_mandate = sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]);
    let other = Mandate { head: Digest([7; 32]), ..signed_mandate.mandate.clone() };
    assert!(
        !sign_mandate(&cluster, other, &[0, 2, 4]).is_valid_for_chain(&cluster.config_chain()),
        "for another chain"
    );
    // Configs that were in the survivor's log already.
    for _ in 1..crate::cluster::config_chain::RECENT_CONFIGS_MAX {
        apply_seal_all(&mut cluster);
        assert!(signed_mandate.is_valid_for_chain(&cluster.config_chain()));
    }
    apply_seal_all(&mut cluster);
    assert!(!signed_mandate.is_valid_for_chain(&cluster.config_chain()), "the head config is too old");
}

#[test]
fn new_generation_needs_the_survivors_signature_and_no_other_member() {
    let mut cluster = TestCluster::new();
    let (before, signed_mandate) =
        (cluster.config_chain(), sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]));
    let alone = before.member_list().unwrap().reduce_to_survivor(&non_member_node(), &BTreeSet::new());
    let shared = MemberList {
        members: before.member_list().unwrap().members.iter().cloned().chain([non_member_node()]).collect(),
        ..alone.clone()
    };
    let head = before.newest_config().unwrap().clone();
    let is_accepted = |member_list: &MemberList| {
        let config = ClusterConfig {
            number: 1,
            previous: crypto::sha256(&[&head.to_bytes()]),
            generation: 2,
            member_list: crypto::sha256(&[&member_list.to_bytes()]),
            mandate: Some(Box::new(signed_mandate.clone())),
            ..head.config.clone()
        };
        let by_t = cluster.keyring.sign_config(config);
        assert!(SignedConfig::from_bytes(&by_t.to_bytes()).is_err(), "such a config has two signatures");
        assert!(before.with_configs(vec![by_t.clone()]).is_none(), "the transaction key alone begins nothing");
        assert!(
            before.with_configs(vec![sign_config_as_survivor(&signing_key_from_seed(1), by_t.clone())]).is_none(),
            "nor does another node"
        );
        before
            .with_configs(vec![sign_config_as_survivor(&signing_key_from_seed(9), by_t)])
            .unwrap()
            .with_member_list(member_list.clone())
            .is_some()
    };
    assert!(is_accepted(&alone));
    assert!(!is_accepted(&shared), "another member is present");
    let txn = build_recovery_txn(&mut cluster, signed_mandate.clone()).unwrap();
    cluster.apply(&txn).unwrap();
    let chain = cluster.config_chain();
    assert_eq!((before.precedence_rank(), chain.precedence_rank()), ((1, 1), (2, 2)));
}

/// The chain of that cluster after nodes 5 and 6 have joined and node 7 has left.
fn chain_with_more_members(cluster: &TestCluster) -> ConfigChain {
    let (chain, member) = (cluster.config_chain(), |n: u8, role| Member {
        node: NodeId(n.into()),
        key: signing_key_from_seed(n).public_key(),
        disk: DiskId([n; 16]),
        role,
    });
    let (head, mut member_list) = (chain.newest_config().unwrap().clone(), chain.member_list().unwrap().clone());
    member_list.members.extend([
        member(5, MemberRole::Learner),
        member(6, MemberRole::Learner),
        member(7, MemberRole::Retired),
    ]);
    let (previous, digest) = (crypto::sha256(&[&head.to_bytes()]), crypto::sha256(&[&member_list.to_bytes()]));
    let config = ClusterConfig { number: 1, previous, member_list: digest, ..head.config };
    chain.with_configs(vec![cluster.keyring.sign_config(config)]).unwrap().with_member_list(member_list).unwrap()
}

fn node_ids(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

#[test]
fn only_members_named_in_the_mandate_stay_as_learners() {
    let cluster = TestCluster::new();
    let chain = chain_with_more_members(&cluster);
    let (head, own) = (chain.newest_config().unwrap().clone(), chain.member_list().unwrap().members[0].clone());
    let left = |stay: &[u64]| member_list_after_recovery(&chain, &own, &node_ids(stay));
    let after = left(&[5]).unwrap();
    assert_eq!((after.voters(), after.voters_and_learners()), (node_ids(&[1]), node_ids(&[1, 5])));
    let source = RecoverySource::Survivor(SnapshotLogId { term: 3, leader: 1, index: 57 });
    let mandate = Mandate {
        head: crypto::sha256(&[&head.to_bytes()]),
        source,
        stay: node_ids(&[5]),
        ..new_mandate(&cluster, own.clone())
    };
    let signed_mandate = sign_mandate(&cluster, mandate, &[0, 2, 4]);
    let is_accepted = |member_list: &MemberList| {
        let config = ClusterConfig {
            number: 2,
            previous: crypto::sha256(&[&head.to_bytes()]),
            generation: 2,
            member_list: crypto::sha256(&[&member_list.to_bytes()]),
            mandate: Some(Box::new(signed_mandate.clone())),
            ..head.config.clone()
        };
        let signed_config = sign_config_as_survivor(&signing_key_from_seed(1), cluster.keyring.sign_config(config));
        chain.with_configs(vec![signed_config]).unwrap().with_member_list(member_list.clone()).is_some()
    };
    assert!(is_accepted(&after));
    for other in [&[6][..], &[], &[5, 6]] {
        assert!(!is_accepted(&left(other).unwrap()), "custodians have named node 5, not {other:?}");
    }
}

#[test]
fn refuses_to_keep_the_survivor_a_retired_or_an_unknown_node_as_learner() {
    let cluster = TestCluster::new();
    let chain = chain_with_more_members(&cluster);
    let own = chain.member_list().unwrap().members[0].clone();
    for wrong in [&[1][..], &[7], &[9], &[5, 9]] {
        let result = member_list_after_recovery(&chain, &own, &node_ids(wrong));
        assert!(matches!(result, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))), "{wrong:?}");
    }
}

#[test]
fn mandate_without_staying_members_uses_the_first_format() {
    let cluster = TestCluster::new();
    let alone = new_mandate(&cluster, non_member_node());
    let beside = Mandate { stay: node_ids(&[5, 6]), ..alone.clone() };
    assert_eq!([&alone, &beside].map(|mandate| mandate.to_bytes()[..2].to_vec()), [[0, 1], [0, 2]]);
    assert_eq!(Mandate::from_bytes(&beside.to_bytes()), Ok(beside.clone()));
    let mut bytes = beside.to_bytes();
    let end = bytes.len();
    bytes[end - 1] = 5;
    assert!(Mandate::from_bytes(&bytes).is_err(), "each is named once");
}

#[test]
fn two_mandates_for_one_generation_are_detected_as_a_fork() {
    let begun = |nonce: u8| {
        let mut cluster = TestCluster::new();
        let signed_mandate = sign_mandate(
            &cluster,
            Mandate { nonce: [nonce; 16], ..new_mandate(&cluster, non_member_node()) },
            &[0, 2, 4],
        );
        let txn = build_recovery_txn(&mut cluster, signed_mandate).unwrap();
        cluster.apply(&txn).unwrap();
        cluster.config_chain()
    };
    let (one, other) = (begun(1), begun(2));
    assert_eq!((one.first_forked_generation(&other), other.first_forked_generation(&one)), (Some(2), Some(2)));
    assert_eq!(
        (one.first_forked_generation(&begun(1)), one.first_forked_generation(&TestCluster::new().config_chain())),
        (None, None)
    );
}

#[test]
fn a_rehearsal_ranks_below_the_cluster_that_it_copies_and_no_generation_follows_it() {
    let image = Digest([4; 32]);
    let begun = |source: RecoverySource| {
        let mut cluster = TestCluster::new();
        let before = cluster.config_chain().precedence_rank();
        let signed_mandate =
            sign_mandate(&cluster, Mandate { source, ..new_mandate(&cluster, non_member_node()) }, &[0, 2, 4]);
        assert_eq!(SignedMandate::from_bytes(&signed_mandate.to_bytes()), Ok(signed_mandate.clone()));
        let txn = build_recovery_txn(&mut cluster, signed_mandate).unwrap();
        cluster.apply(&txn).unwrap();
        let (chain, next) =
            (cluster.config_chain(), sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]));
        (chain.precedence_rank() > before, next.is_valid_for_chain(&chain))
    };
    assert_eq!(begun(RecoverySource::Restored(image)), (true, true));
    assert_eq!(begun(RecoverySource::Rehearsed(image)), (false, false));
}

#[test]
fn refuses_signatures_for_a_rehearsal_under_a_real_restore() {
    let cluster = TestCluster::new();
    let rehearsal =
        Mandate { source: RecoverySource::Rehearsed(Digest([4; 32])), ..new_mandate(&cluster, non_member_node()) };
    let signed_mandate = sign_mandate(&cluster, rehearsal, &[0, 2, 4]);
    assert!(signed_mandate.is_valid_for_chain(&cluster.config_chain()));
    assert!(
        !SignedMandate { mandate: new_mandate(&cluster, non_member_node()), ..signed_mandate }
            .is_valid_for_chain(&cluster.config_chain())
    );
}

#[test]
fn recovery_deletes_the_join_tickets_of_the_old_generation() {
    let mut cluster = TestCluster::new();
    let mut drbg = cluster.fork_drbg();
    for node in [7, 8] {
        let req = JoinTicketRequest { node: NodeId(node), good_for_ms: 1_000, is_for_witness: false };
        let decision = create_join_ticket(
            &cluster.txn_ctx(),
            cluster.admin_permit(Cluster),
            &req,
            TxnMetadata::default(),
            &mut drbg,
        );
        cluster.apply(&decision.unwrap().txn).unwrap();
    }
    assert_eq!(cluster.count_live_records(Table::Ticket), 2);
    let signed_mandate = sign_mandate(&cluster, new_mandate(&cluster, non_member_node()), &[0, 2, 4]);
    let txn = build_recovery_txn(&mut cluster, signed_mandate).unwrap();
    let all = Collection { table: Table::Ticket, tenant: TenantTag::default() };
    assert!(txn.preconditions.iter().any(|r| matches!(r, crate::txn::Precondition::Members(c, _) if *c == all)));
    cluster.apply(&txn).unwrap();
    assert_eq!(cluster.count_live_records(Table::Ticket), 0);
}

#[test]
fn impossible_recovery_is_refused_before_custodians_sign() {
    let cluster = TestCluster::new();
    let chain = cluster.config_chain();
    let recovery_error =
        |chain: &ConfigChain, survivor: &Member| member_list_after_recovery(chain, survivor, &BTreeSet::new()).err();
    let own = read_member_list(&cluster.records).unwrap().members[0].clone();
    assert_eq!(
        (recovery_error(&chain, &non_member_node()).is_none(), recovery_error(&chain, &own).is_none()),
        (true, true)
    );
    let wrong = Member { disk: DiskId([3; 16]), ..own.clone() };
    assert_eq!(recovery_error(&chain, &wrong), Some(Error::InvalidRequest(InvalidRequest::NodeIdReused(own.node))));
    // A member list that is full of former members.
    let head = chain.newest_config().unwrap().clone();
    let mut full = chain.member_list().unwrap().clone();
    let gone = |n: u64| {
        let mut key = [1; 32];
        key[..8].copy_from_slice(&n.to_be_bytes());
        let mut disk = [1; 16];
        disk[..8].copy_from_slice(&n.to_be_bytes());
        Member { node: NodeId(n), key: VerifyingKey(key), disk: DiskId(disk), role: MemberRole::Retired }
    };
    full.members.extend((100..100 + MEMBERS_MAX as u64 - 1).map(gone));
    let (previous, member_list) = (crypto::sha256(&[&head.to_bytes()]), crypto::sha256(&[&full.to_bytes()]));
    let config = ClusterConfig { number: 1, previous, member_list, ..head.config };
    let full = chain.with_configs(vec![cluster.keyring.sign_config(config)]).unwrap().with_member_list(full).unwrap();
    assert_eq!(
        recovery_error(&full, &non_member_node()),
        Some(Error::InvalidRequest(InvalidRequest::TooMany(
            "the cluster has too many nodes; it can have up to 64 at a time, and 1,024 including removed ones"
        )))
    );
    assert_eq!(recovery_error(&full, &own), None, "a member needs no new entry");
}
