//! Tests of mandates in a test cluster: three of five custodians, one node.

use super::*;
use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::crypto::sign_as_survivor;
use crate::custody::key_slot::Root;
use crate::decide::test_cluster::{ADMIN, TestCluster, custodian, own_key, seeded, who};
use crate::decide::{JoinTicketRequest, TxnMetadata, create_join_ticket, left_alone, roster, seal_all, succeed};
use crate::error::{Error, InvalidRequest};
use crate::member_list::{MEMBERS_MAX, MemberList};
use crate::name::{DiskId, NodeId, VerifyingKey};
use crate::policy::Cluster;
use crate::record::{Collection, RecordKey, Table, TenantTag, View};
use crate::secret::Secret32;
use crate::txn::Txn;

const NOW: UnixMs = UnixMs(5_000);

fn custodians(cluster: &TestCluster) -> Custodians {
    Custodians::from_bytes(&cluster.records.record(&RecordKey::only(Table::Custodians)).unwrap().value).unwrap()
}

fn stranger() -> Member {
    Member { node: NodeId(9), key: seeded(9).public(), disk: DiskId([9; 16]), role: Role::Voter }
}

fn mandate(cluster: &TestCluster, survivor: Member) -> RecoveryGrant {
    let head = cluster.chain().head().unwrap().clone();
    RecoveryGrant {
        lineage: cluster.lineage,
        generation: head.header.generation + 1,
        survivor,
        ground: Ground::Restored(Digest([4; 32])),
        head: crypto::sha256(&[&head.to_bytes()]),
        nonce: [1; 16],
        expires: UnixMs(6_000),
        opener: who(ADMIN),
        stay: BTreeSet::new(),
    }
}

fn consent(cluster: &TestCluster, mandate: &RecoveryGrant, at: usize) -> Consent {
    let dealt = &cluster.found[at];
    let who = &dealt.holder.identity;
    Consent::sign(&mandate.digest(), &dealt.share, who, |word| crypto::sign(&own_key(who), word))
}

fn signed(cluster: &TestCluster, mandate: RecoveryGrant, by: &[usize]) -> SignedRecoveryGrant {
    let consents = by.iter().map(|at| consent(cluster, &mandate, *at)).collect();
    SignedRecoveryGrant { mandate, custodians: custodians(cluster), consents }
}

fn root() -> Root {
    Root::new(1, Secret32::copy_from(&[7; 32]).unwrap())
}

fn decided(cluster: &mut TestCluster, signed: SignedRecoveryGrant) -> Result<Txn, Error> {
    let (mut luck, identity) = (cluster.luck(), seeded(signed.mandate.survivor.node.0 as u8));
    succeed(&cluster.txn_ctx(), signed, &identity, &cluster.chain(), &root(), &mut luck)
}

#[test]
fn the_survivor_of_three_custodians_is_alone_in_the_next_generation() {
    let mut cluster = TestCluster::founded();
    let before = cluster.keyring.txn_key();
    let given = signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]);
    let txn = decided(&mut cluster, given.clone()).unwrap();
    assert!(cluster.chain().with(&txn).is_some(), "the state machine takes it");
    cluster.apply(&txn).unwrap();
    let (chain, now) = (cluster.chain(), roster(&cluster.records).unwrap());
    let head = &chain.head().unwrap().header;
    assert_eq!((head.generation, head.txn_key.number), (2, before.number + 1));
    assert_eq!(head.mandate.as_deref(), Some(&given), "the config chain contains the mandate");
    assert_eq!((now.voters(), now.member(NodeId(1)).map(|m| m.role)), ([NodeId(9)].into(), Some(Role::Retired)));
    assert!(!given.follows(&chain), "it begins one generation");
    assert!(matches!(decided(&mut cluster, given), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
}

#[test]
fn a_member_can_be_the_survivor() {
    let mut cluster = TestCluster::founded();
    let own = roster(&cluster.records).unwrap().member(NodeId(1)).unwrap().clone();
    let given = signed(&cluster, mandate(&cluster, own), &[0, 1, 2]);
    let txn = decided(&mut cluster, given).unwrap();
    cluster.apply(&txn).unwrap();
    assert_eq!(cluster.chain().roster().unwrap().epoch, 2);
}

#[test]
fn nothing_less_than_enough_good_signatures_of_the_custodians_counts() {
    let cluster = TestCluster::founded();
    let (chain, meant) = (cluster.chain(), mandate(&cluster, stranger()));
    let good = signed(&cluster, meant.clone(), &[0, 2, 4]);
    assert!(good.follows(&chain));
    let bad = |change: &dyn Fn(&mut SignedRecoveryGrant)| {
        let mut changed = good.clone();
        change(&mut changed);
        !changed.follows(&chain)
    };
    assert!(bad(&|m| _ = m.consents.pop()), "two of three");
    assert!(bad(&|m| m.consents[1] = m.consents[0].clone()), "one custodian twice");
    assert!(bad(&|m| m.consents.swap(0, 1)), "out of order");
    assert!(bad(&|m| m.consents[0].signature.0[5] ^= 1), "a flipped bit");
    assert!(bad(&|m| m.consents[0].own.0[5] ^= 1), "signed with the share but not with the holder's own key");
    assert!(bad(&|m| m.consents.push(Consent { index: 9, ..m.consents[0].clone() })));
    assert!(bad(&|m| m.consents[0].index = 2), "in another's name");
    assert!(bad(&|m| m.mandate.survivor.disk = DiskId([8; 16])), "for another disk");
    assert!(bad(&|m| m.mandate.ground = Ground::Restored(Digest([5; 32]))), "for another state");
    assert!(bad(&|m| m.custodians.threshold = 2), "by custodians who would need fewer");
    assert!(bad(&|m| m.custodians.holders.truncate(3)));
}

#[test]
fn the_right_signatures_for_another_cluster_generation_or_role_count_for_nothing() {
    let cluster = TestCluster::founded();
    let chain = cluster.chain();
    let follows = |change: &dyn Fn(&mut RecoveryGrant)| {
        let mut meant = mandate(&cluster, stranger());
        change(&mut meant);
        signed(&cluster, meant, &[0, 1, 2, 3, 4]).follows(&chain)
    };
    assert!(follows(&|_| ()));
    assert!(!follows(&|m| m.lineage.0[0] ^= 1));
    assert!(!follows(&|m| m.generation = 1) && !follows(&|m| m.generation = 3));
    assert!(!follows(&|m| m.survivor.role = Role::Learner));
}

#[test]
fn the_chain_takes_no_other_generation_without_a_recovery_grant_and_nobody_beside_the_survivor() {
    let mut cluster = TestCluster::founded();
    let (chain, given) = (cluster.chain(), signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]));
    let txn = decided(&mut cluster, given).unwrap();
    let key = RecordKey::numbered(Table::ClusterConfig, 1);
    let link = |txn: &Txn| {
        SignedConfig::from_bytes(&txn.puts.iter().find(|put| put.key == key).unwrap().value).unwrap().header
    };
    let with = |change: &dyn Fn(&mut ClusterConfig, &mut crate::member_list::MemberList)| {
        let (mut txn, mut header) = (txn.clone(), link(&txn));
        let place = txn.puts.iter().position(|put| put.key == RecordKey::only(Table::MemberList)).unwrap();
        let mut roster = crate::member_list::MemberList::from_bytes(&txn.puts[place].value).unwrap();
        change(&mut header, &mut roster);
        txn.puts[place].value = roster.to_bytes();
        header.roster = crypto::sha256(&[&txn.puts[place].value]);
        let linked = txn.puts.iter().position(|put| put.key == key).unwrap();
        let link = cluster.keyring.sign_header(header);
        let link = if link.header.mandate.is_some() { sign_as_survivor(&seeded(9), link) } else { link };
        txn.puts[linked].value = link.to_bytes();
        chain.with(&txn).is_some()
    };
    assert!(with(&|_, _| ()));
    assert!(!with(&|header, _| header.mandate = None), "the transaction key alone begins no generation");
    assert!(!with(&|header, _| header.generation = 1), "a mandate begins one");
    assert!(!with(&|header, _| header.generation = 3));
    assert!(!with(&|header, _| header.custodians = Digest([0; 32])), "its custodians stay");
    assert!(!with(&|_, roster| roster.members[0].role = Role::Learner), "the others have left");
    assert!(!with(&|_, roster| roster.members[1].disk = DiskId([3; 16])), "it is that very disk");
}

#[test]
fn signatures_are_gathered_from_those_who_hold_the_shares() {
    let cluster = TestCluster::founded();
    let meant = mandate(&cluster, stranger());
    let mut gathering = Gathering::new(meant.clone(), custodians(&cluster));
    let said = |at: usize| consent(&cluster, &meant, at);
    let mut give = |now, bearer: &str, index, by: Consent| {
        let whole = gathering.consent(now, &custodian(bearer), Consent { index, ..by });
        whole.map(|whole| whole.cloned()).map_err(|refused| refused.why)
    };
    assert_eq!(give(NOW, "mallory", 1, said(0)), Err(ShareWhy::NotACustodian));
    assert_eq!(give(NOW, "alice", 2, said(1)), Err(ShareWhy::NotTheHolder));
    assert_eq!(give(NOW, "alice", 6, said(0)), Err(ShareWhy::WrongIndex));
    assert_eq!(give(NOW, "alice", 1, said(1)), Err(ShareWhy::WrongProof));
    assert_eq!(give(UnixMs(6_000), "alice", 1, said(0)), Err(ShareWhy::Expired));
    assert_eq!(give(NOW, "erin", 5, said(4)), Ok(None));
    assert_eq!(give(NOW, "erin", 5, said(4)), Err(ShareWhy::Duplicate));
    assert_eq!(give(NOW, "alice", 1, said(0)), Ok(None));
    let whole = give(NOW, "carol", 3, said(2)).unwrap().unwrap();
    assert!(whole.follows(&cluster.chain()), "though they came out of order");
    let [alice, bob, carol, dave, erin] = ["alice", "bob", "carol", "dave", "erin"].map(custodian);
    let signed = vec![(&erin, NOW), (&alice, NOW), (&carol, NOW)];
    assert_eq!(gathering.signed(), Roll { signed, missing: vec![&bob, &dave] });
}

#[test]
fn a_recovery_grant_is_read_as_it_was_written() {
    let cluster = TestCluster::founded();
    let given = signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]);
    let bytes = given.to_bytes();
    assert_eq!(SignedRecoveryGrant::from_bytes(&bytes), Ok(given));
    assert!((0..bytes.len()).all(|cut| SignedRecoveryGrant::from_bytes(&bytes[..cut]).is_err()));
}

fn sealed_all(cluster: &mut TestCluster) {
    let mut luck = cluster.luck();
    let decision = seal_all(&cluster.txn_ctx(), cluster.permit(Cluster), TxnMetadata::default(), &mut luck).unwrap();
    cluster.apply(&decision.txn).unwrap();
}

#[test]
fn a_recovery_grant_follows_from_the_chain_that_its_custodians_were_shown_and_a_little_behind_it() {
    let mut cluster = TestCluster::founded();
    let given = signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]);
    let other = RecoveryGrant { head: Digest([7; 32]), ..given.mandate.clone() };
    assert!(!signed(&cluster, other, &[0, 2, 4]).follows(&cluster.chain()), "for another chain");
    // Configs that were in the survivor's log already.
    for _ in 1..crate::config_chain::TRAIL_LINKS {
        sealed_all(&mut cluster);
        assert!(given.follows(&cluster.chain()));
    }
    sealed_all(&mut cluster);
    assert!(!given.follows(&cluster.chain()), "the head config is too old");
}

#[test]
fn a_chain_that_begins_a_generation_is_named_by_a_roster_of_the_survivor_alone() {
    let mut cluster = TestCluster::founded();
    let (before, given) = (cluster.chain(), signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]));
    let alone = before.roster().unwrap().left_to(&stranger(), &BTreeSet::new());
    let shared = MemberList {
        members: before.roster().unwrap().members.iter().cloned().chain([stranger()]).collect(),
        ..alone.clone()
    };
    let head = before.head().unwrap().clone();
    let named = |roster: &MemberList| {
        let header = ClusterConfig {
            number: 1,
            previous: crypto::sha256(&[&head.to_bytes()]),
            generation: 2,
            roster: crypto::sha256(&[&roster.to_bytes()]),
            mandate: Some(Box::new(given.clone())),
            ..head.header.clone()
        };
        let by_t = cluster.keyring.sign_header(header);
        assert!(SignedConfig::from_bytes(&by_t.to_bytes()).is_err(), "such a config has two signatures");
        assert!(before.longer(vec![by_t.clone()]).is_none(), "the transaction key alone begins nothing");
        assert!(before.longer(vec![sign_as_survivor(&seeded(1), by_t.clone())]).is_none(), "nor does another node");
        before.longer(vec![sign_as_survivor(&seeded(9), by_t)]).unwrap().named(roster.clone()).is_some()
    };
    assert!(named(&alone));
    assert!(!named(&shared), "another member is present");
    let txn = decided(&mut cluster, given.clone()).unwrap();
    cluster.apply(&txn).unwrap();
    let chain = cluster.chain();
    assert_eq!((before.rank(), chain.rank()), ((1, 1), (2, 2)));
}

/// The chain of that cluster after nodes 5 and 6 have joined and node 7 has left.
fn grown(cluster: &TestCluster) -> ConfigChain {
    let (chain, line) = (cluster.chain(), |n: u8, role| Member {
        node: NodeId(n.into()),
        key: seeded(n).public(),
        disk: DiskId([n; 16]),
        role,
    });
    let (head, mut roster) = (chain.head().unwrap().clone(), chain.roster().unwrap().clone());
    roster.members.extend([line(5, Role::Learner), line(6, Role::Learner), line(7, Role::Retired)]);
    let (previous, digest) = (crypto::sha256(&[&head.to_bytes()]), crypto::sha256(&[&roster.to_bytes()]));
    let header = ClusterConfig { number: 1, previous, roster: digest, ..head.header };
    chain.longer(vec![cluster.keyring.sign_header(header)]).unwrap().named(roster).unwrap()
}

fn nodes(numbers: &[u64]) -> BTreeSet<NodeId> {
    numbers.iter().copied().map(NodeId).collect()
}

#[test]
fn members_that_the_recovery_grant_names_stay_as_learners_and_no_others() {
    let cluster = TestCluster::founded();
    let chain = grown(&cluster);
    let (head, own) = (chain.head().unwrap().clone(), chain.roster().unwrap().members[0].clone());
    let left = |stay: &[u64]| left_alone(&chain, &own, &nodes(stay));
    let after = left(&[5]).unwrap();
    assert_eq!((after.voters(), after.present()), (nodes(&[1]), nodes(&[1, 5])));
    let ground = Ground::Survivor(LogPlace { term: 3, leader: 1, index: 57 });
    let meant = RecoveryGrant {
        head: crypto::sha256(&[&head.to_bytes()]),
        ground,
        stay: nodes(&[5]),
        ..mandate(&cluster, own.clone())
    };
    let given = signed(&cluster, meant, &[0, 2, 4]);
    let begins = |roster: &MemberList| {
        let header = ClusterConfig {
            number: 2,
            previous: crypto::sha256(&[&head.to_bytes()]),
            generation: 2,
            roster: crypto::sha256(&[&roster.to_bytes()]),
            mandate: Some(Box::new(given.clone())),
            ..head.header.clone()
        };
        let link = sign_as_survivor(&seeded(1), cluster.keyring.sign_header(header));
        chain.longer(vec![link]).unwrap().named(roster.clone()).is_some()
    };
    assert!(begins(&after));
    for other in [&[6][..], &[], &[5, 6]] {
        assert!(!begins(&left(other).unwrap()), "custodians have named node 5, not {other:?}");
    }
}

#[test]
fn refuses_to_let_stay_who_is_no_other_member() {
    let cluster = TestCluster::founded();
    let chain = grown(&cluster);
    let own = chain.roster().unwrap().members[0].clone();
    for wrong in [&[1][..], &[7], &[9], &[5, 9]] {
        let told = left_alone(&chain, &own, &nodes(wrong));
        assert!(matches!(told, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))), "{wrong:?}");
    }
}

#[test]
fn a_recovery_grant_that_names_nobody_else_has_the_format_of_the_first_release() {
    let cluster = TestCluster::founded();
    let alone = mandate(&cluster, stranger());
    let beside = RecoveryGrant { stay: nodes(&[5, 6]), ..alone.clone() };
    assert_eq!([&alone, &beside].map(|mandate| mandate.to_bytes()[..2].to_vec()), [[0, 1], [0, 2]]);
    assert_eq!(RecoveryGrant::from_bytes(&beside.to_bytes()), Ok(beside.clone()));
    let mut bytes = beside.to_bytes();
    let end = bytes.len();
    bytes[end - 1] = 5;
    assert!(RecoveryGrant::from_bytes(&bytes).is_err(), "each is named once");
}

#[test]
fn a_generation_that_two_nodes_began_tears_the_cluster() {
    let begun = |nonce: u8| {
        let mut cluster = TestCluster::founded();
        let given = signed(&cluster, RecoveryGrant { nonce: [nonce; 16], ..mandate(&cluster, stranger()) }, &[0, 2, 4]);
        let txn = decided(&mut cluster, given).unwrap();
        cluster.apply(&txn).unwrap();
        cluster.chain()
    };
    let (one, other) = (begun(1), begun(2));
    assert_eq!((one.torn_from(&other), other.torn_from(&one)), (Some(2), Some(2)));
    assert_eq!((one.torn_from(&begun(1)), one.torn_from(&TestCluster::founded().chain())), (None, None));
}

#[test]
fn a_rehearsal_ranks_below_the_cluster_that_it_copies_and_no_generation_follows_it() {
    let image = Digest([4; 32]);
    let begun = |ground: Ground| {
        let mut cluster = TestCluster::founded();
        let before = cluster.chain().rank();
        let given = signed(&cluster, RecoveryGrant { ground, ..mandate(&cluster, stranger()) }, &[0, 2, 4]);
        assert_eq!(SignedRecoveryGrant::from_bytes(&given.to_bytes()), Ok(given.clone()));
        let txn = decided(&mut cluster, given).unwrap();
        cluster.apply(&txn).unwrap();
        let (chain, next) = (cluster.chain(), signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]));
        (chain.rank() > before, next.follows(&chain))
    };
    assert_eq!(begun(Ground::Restored(image)), (true, true));
    assert_eq!(begun(Ground::Rehearsed(image)), (false, false));
}

#[test]
fn refuses_signatures_for_a_rehearsal_under_a_real_restore() {
    let cluster = TestCluster::founded();
    let rehearsal = RecoveryGrant { ground: Ground::Rehearsed(Digest([4; 32])), ..mandate(&cluster, stranger()) };
    let given = signed(&cluster, rehearsal, &[0, 2, 4]);
    assert!(given.follows(&cluster.chain()));
    assert!(!SignedRecoveryGrant { mandate: mandate(&cluster, stranger()), ..given }.follows(&cluster.chain()));
}

#[test]
fn leave_to_join_the_old_generation_is_no_leave_to_join_the_next() {
    let mut cluster = TestCluster::founded();
    let mut luck = cluster.luck();
    for node in [7, 8] {
        let req = JoinTicketRequest { node: NodeId(node), good_for_ms: 1_000 };
        let given =
            create_join_ticket(&cluster.txn_ctx(), cluster.permit(Cluster), &req, TxnMetadata::default(), &mut luck);
        cluster.apply(&given.unwrap().txn).unwrap();
    }
    assert_eq!(cluster.live(Table::Ticket), 2);
    let given = signed(&cluster, mandate(&cluster, stranger()), &[0, 2, 4]);
    let txn = decided(&mut cluster, given).unwrap();
    let all = Collection { table: Table::Ticket, tenant: TenantTag::default() };
    assert!(txn.preconditions.iter().any(|r| matches!(r, crate::txn::Precondition::Members(c, _) if *c == all)));
    cluster.apply(&txn).unwrap();
    assert_eq!(cluster.live(Table::Ticket), 0);
}

#[test]
fn custodians_are_asked_for_nothing_that_could_not_come_to_be() {
    let cluster = TestCluster::founded();
    let chain = cluster.chain();
    let told = |chain: &ConfigChain, survivor: &Member| left_alone(chain, survivor, &BTreeSet::new()).err();
    let own = roster(&cluster.records).unwrap().members[0].clone();
    assert_eq!((told(&chain, &stranger()).is_none(), told(&chain, &own).is_none()), (true, true));
    let wrong = Member { disk: DiskId([3; 16]), ..own.clone() };
    assert_eq!(told(&chain, &wrong), Some(Error::InvalidRequest(InvalidRequest::NumberServed(own.node))));
    // A member list that is full of former members.
    let head = chain.head().unwrap().clone();
    let mut full = chain.roster().unwrap().clone();
    let gone = |n: u64| {
        let mut key = [1; 32];
        key[..8].copy_from_slice(&n.to_be_bytes());
        let mut disk = [1; 16];
        disk[..8].copy_from_slice(&n.to_be_bytes());
        Member { node: NodeId(n), key: VerifyingKey(key), disk: DiskId(disk), role: Role::Retired }
    };
    full.members.extend((100..100 + MEMBERS_MAX as u64 - 1).map(gone));
    let (previous, roster) = (crypto::sha256(&[&head.to_bytes()]), crypto::sha256(&[&full.to_bytes()]));
    let header = ClusterConfig { number: 1, previous, roster, ..head.header };
    let full = chain.longer(vec![cluster.keyring.sign_header(header)]).unwrap().named(full).unwrap();
    assert_eq!(told(&full, &stranger()), Some(Error::InvalidRequest(InvalidRequest::TooMany("nodes"))));
    assert_eq!(told(&full, &own), None, "a member needs no new entry");
}
