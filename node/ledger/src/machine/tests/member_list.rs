//! Tests of the state machine's rules for the member list.

use super::*;

#[test]
fn member_list_must_match_the_newest_config() {
    let mut fixture = MachineFixture::initialized();
    let first = test_genesis().member_list;
    let other = MemberList { epoch: 2, previous_voters: first.voters(), ..first };
    let record = RecordKey::singleton(Table::MemberList);
    let stored = [&1_u64.to_be_bytes()[..], &other.to_bytes()].concat();
    let error = load_error_with_changed_pair(&fixture, Space::Records, record.to_array().to_vec(), stored);
    assert_eq!(error, "the member list is not the one that the cluster config names");
    let alone = fixture.next_config_txn(|h| h.member_list = sha256(&[&other.to_bytes()]));
    assert_eq!(
        fixture.sign_and_apply_txns(vec![alone]),
        ["refused: Unlawful"],
        "a config that names a new member list must write it too"
    );
    let mut both = fixture.next_config_txn(|h| h.member_list = sha256(&[&other.to_bytes()]));
    both.preconditions.push(Precondition::Exact(record, 1));
    both.puts.push(Put { key: record, value: other.to_bytes() });
    assert_eq!(fixture.sign_and_apply_txns(vec![both]), ["accepted 2"]);
    assert_eq!(fixture.machine.config_chain().member_list(), Some(&other));
    let later = fixture.next_config_txn(|h| h.seal_epoch = 1);
    assert_eq!(fixture.sign_and_apply_txns(vec![later]), ["accepted 3"]);
    let reloaded = StateMachine::load_and_verify(&fixture.memory, Some(fixture.lineage)).unwrap();
    assert_eq!(reloaded.config_chain().member_list(), Some(&other));
}

/// A config that names the member list after the first one.
fn next_member_list_txn(fixture: &mut MachineFixture, members: Vec<Member>) -> Txn {
    let first = test_genesis().member_list;
    let next = MemberList { epoch: 2, members, previous_voters: first.voters() };
    let record = RecordKey::singleton(Table::MemberList);
    let mut txn = fixture.next_config_txn(|h| h.member_list = sha256(&[&next.to_bytes()]));
    txn.preconditions.push(Precondition::Exact(record, 1));
    txn.puts.push(Put { key: record, value: next.to_bytes() });
    txn
}

#[test]
fn refuses_a_member_list_until_raft_membership_has_followed() {
    let first = test_genesis().member_list.members;
    let one = first[0].node;
    let nine = NodeId(9);
    let second =
        Member { node: nine, key: signing_key(9).public_key(), disk: DiskId([9; 16]), role: MemberRole::Voter };
    for (voter_sets, verdict) in [
        (vec![[one].into()], "accepted 2"),
        (vec![[one].into(), [one, nine].into()], "accepted 2"),
        (vec![[one, nine].into()], "accepted 2"),
        (vec![[nine].into()], "refused: Moving"),
        (vec![[one].into(), [nine].into()], "refused: Moving"),
    ] {
        let mut fixture = MachineFixture::initialized();
        fixture.machine.set_voter_sets(voter_sets.clone());
        let txn = next_member_list_txn(&mut fixture, [&first[..], std::slice::from_ref(&second)].concat());
        assert_eq!(fixture.sign_and_apply_txns(vec![txn]), [verdict], "{voter_sets:?}");
    }
}

#[test]
fn refuses_a_member_list_that_omits_a_member() {
    let mut fixture = MachineFixture::initialized();
    let stranger =
        Member { node: NodeId(9), key: signing_key(9).public_key(), disk: DiskId([9; 16]), role: MemberRole::Voter };
    let txn = next_member_list_txn(&mut fixture, vec![stranger]);
    assert_eq!(fixture.sign_and_apply_txns(vec![txn]), ["refused: Unlawful"]);
}

#[test]
fn refuses_an_init_whose_config_names_another_member_list() {
    let mut fixture = MachineFixture::uninitialized();
    let mut txn = init_txn(&signing_key(1));
    let named = ClusterConfig { member_list: Digest([7; 32]), ..first_cluster_config(fixture.lineage) };
    let place = RecordKey::from_number(Table::ClusterConfig, 0);
    let put = txn.puts.iter_mut().find(|put| put.key == place).unwrap();
    put.value = sign_config(&signing_key(100), named).to_bytes();
    assert_eq!(fixture.sign_and_apply_txns(vec![txn]), ["ignored: Foreign"]);
}
