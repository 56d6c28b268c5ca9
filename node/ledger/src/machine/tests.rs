//! Tests of the state machine alone: the cluster has one node, batches go in, and outcomes come out.

mod member_list;

use super::*;
use claviger_core::cluster::config::{ClusterConfig, SignedConfig, sign_config};
use claviger_core::cluster::member_list::{Countersignature, Genesis, Member, MemberList, MemberRole, SignedGenesis};
use claviger_core::codec::Canonical;
use claviger_core::crypto::{SigningKey, sha256, sign, sign_batch};
use claviger_core::custody::key_slot::slots_digest;
use claviger_core::drbg::Fresh;
use claviger_core::name::{Digest, DiskId, NodeId};
use claviger_core::record::Table;
use claviger_core::secret::Secret;
use claviger_core::time::UnixMs;
use claviger_env::disk::Space;
use claviger_env::memory_disk::MemoryPairs;

/// A state machine with its disk, and the keys of its cluster.
struct MachineFixture {
    machine: StateMachine,
    memory: MemoryPairs,
    lineage: Lineage,
    index: u64,
    next_id: u64,
    key_number: u32,
}

pub(crate) fn signing_key(n: u8) -> SigningKey {
    SigningKey::from_seed(Secret::from_fresh(Fresh::from_entropy([n; 32])))
}

pub(crate) fn test_genesis() -> Genesis {
    let member =
        Member { node: NodeId(1), key: signing_key(1).public_key(), disk: DiskId([1; 16]), role: MemberRole::Voter };
    Genesis {
        cluster: "test".parse().unwrap(),
        region: "here".parse().unwrap(),
        nonce: [9; 32],
        initialized_at: UnixMs(1_000_000),
        threshold: 0,
        custodians: vec![],
        txn_public: signing_key(100).public_key(),
        member_list: MemberList::initial(vec![member]),
    }
}

fn first_cluster_config(lineage: Lineage) -> ClusterConfig {
    let nothing = Digest([0; 32]);
    ClusterConfig {
        lineage,
        generation: 1,
        number: 0,
        previous: nothing,
        root: 1,
        seal_epoch: 0,
        txn_key: TxnKey { number: 1, public: signing_key(100).public_key() },
        root_commitment: nothing,
        slots: slots_digest(&[]),
        member_list: sha256(&[&test_genesis().member_list.to_bytes()]),
        custodians: nothing,
        keyring: nothing,
        mandate: None,
        resharing: None,
    }
}

pub(crate) fn init_txn(countersigner: &SigningKey) -> Txn {
    let genesis = test_genesis();
    let signed_config = sign_config(&signing_key(100), first_cluster_config(compute_lineage(&genesis)));
    let signature = sign(countersigner, &genesis.signed_bytes());
    let signed_genesis =
        SignedGenesis { genesis, countersignatures: vec![Countersignature { node: NodeId(1), signature }] };
    let member_list = signed_genesis.genesis.member_list.to_bytes();
    let puts = vec![
        Put { key: RecordKey::singleton(Table::Genesis), value: signed_genesis.to_bytes() },
        Put { key: RecordKey::from_number(Table::ClusterConfig, 0), value: signed_config.to_bytes() },
        Put { key: RecordKey::singleton(Table::MemberList), value: member_list },
    ];
    let preconditions = puts.iter().map(|p| Precondition::Exact(p.key, 0)).collect();
    let txn_count = 0;
    let decided_at = UnixMs(0);
    Txn { id: TxnId([0xff; 16]), txn_count, decided_at, preconditions, puts, deletes: vec![], effect: Effect::Init }
}

impl MachineFixture {
    fn uninitialized() -> MachineFixture {
        let lineage = compute_lineage(&test_genesis());
        let memory = MemoryPairs::default();
        let machine = StateMachine::load_and_verify(&memory, Some(lineage)).unwrap();
        MachineFixture { machine, memory, lineage, index: 0, next_id: 0, key_number: 1 }
    }

    fn initialized() -> MachineFixture {
        let mut fixture = MachineFixture::uninitialized();
        assert_eq!(fixture.sign_and_apply_txns(vec![init_txn(&signing_key(1))]), ["accepted 1"]);
        fixture
    }

    fn unsigned_batch(&self, txns: Vec<Txn>) -> TxnBatch {
        TxnBatch { lineage: self.lineage, generation: 1, author: NodeId(1), signer: self.key_number, txns }
    }

    fn sign_and_apply_txns(&mut self, txns: Vec<Txn>) -> Vec<String> {
        let signed = sign_batch(&signing_key(99 + self.key_number as u8), self.unsigned_batch(txns));
        self.apply_signed(&signed)
    }

    /// Applies an entry and stores its writes. Returns the outcome of each transaction as text.
    fn apply_signed(&mut self, signed: &SignedBatch) -> Vec<String> {
        self.index += 1;
        let mut writes = disk::Batch::default();
        let done = self.machine.apply_entry(self.index, &signed.to_bytes(), &mut writes);
        let outcomes = match done {
            Err(StateDivergence { index }) => return vec![format!("diverged at {index}")],
            Ok(Err(ignored)) => vec![format!("ignored: {ignored:?}")],
            Ok(Ok(applied)) => applied.outcomes.iter().map(|(_, outcome)| describe_outcome(outcome)).collect(),
        };
        self.machine.remember_state_after_entry(self.index);
        self.machine.store_summary_and_verification(&mut writes);
        self.memory.apply(writes);
        outcomes
    }

    fn empty_txn(&mut self) -> Txn {
        self.next_id += 1;
        let mut id = [0; 16];
        id[8..].copy_from_slice(&self.next_id.to_be_bytes());
        let place = self.machine.applied_state();
        Txn {
            id: TxnId(id),
            txn_count: place.txn_count,
            decided_at: place.time,
            preconditions: vec![],
            puts: vec![],
            deletes: vec![],
            effect: Effect::Records,
        }
    }

    fn txn_with_effect(&mut self, effect: Effect) -> Txn {
        Txn { effect, ..self.empty_txn() }
    }

    fn put_txn(&mut self, record: RecordKey, version: Version, value: &[u8]) -> Txn {
        let puts = vec![Put { key: record, value: value.to_vec() }];
        Txn { puts, preconditions: vec![Precondition::Exact(record, version)], ..self.empty_txn() }
    }

    fn delete_txn(&mut self, record: RecordKey, version: Version) -> Txn {
        Txn { deletes: vec![record], preconditions: vec![Precondition::Exact(record, version)], ..self.empty_txn() }
    }

    fn next_config_txn(&mut self, change: impl FnOnce(&mut ClusterConfig)) -> Txn {
        let head = self.machine.config_chain().newest_config().unwrap().clone();
        let mut next = head.config.clone();
        next.number += 1;
        next.previous = sha256(&[&head.to_bytes()]);
        change(&mut next);
        let signed_config: SignedConfig = sign_config(&signing_key(99 + self.key_number as u8), next);
        let place = RecordKey::from_number(Table::ClusterConfig, signed_config.config.number);
        self.put_txn(place, 0, &signed_config.to_bytes())
    }

    /// The state as a checkpoint describes it. A refused transaction changes only the `txn_count`.
    fn checkpoint(&self) -> Checkpoint {
        self.machine.latest_checkpoint().unwrap()
    }
}

fn describe_outcome(outcome: &TxnOutcome) -> String {
    match outcome {
        TxnOutcome::Accepted(version) => format!("accepted {version}"),
        TxnOutcome::Refused(Conflict::Record(_, version)) => format!("refused: the record is at {version}"),
        TxnOutcome::Refused(Conflict::Members(_, version)) => format!("refused: the list is at {version}"),
        TxnOutcome::Refused(other) => format!("refused: {other:?}"),
    }
}

fn role_binding_record_key(n: u64) -> RecordKey {
    RecordKey::from_number(Table::RoleBinding, n)
}

#[test]
fn init_begins_the_config_chain_and_cluster_time() {
    let fixture = MachineFixture::initialized();
    assert_eq!(fixture.machine.applied_state(), AppliedState { revision: 1, txn_count: 1, time: UnixMs(1_000_000) });
    assert_eq!(fixture.machine.config_chain().lineage(), Some(fixture.lineage));
}

#[test]
fn refuses_an_init_that_a_member_has_not_signed() {
    let mut fixture = MachineFixture::uninitialized();
    assert_eq!(fixture.sign_and_apply_txns(vec![init_txn(&signing_key(7))]), ["ignored: Foreign"]);
    assert_eq!(fixture.machine.applied_state(), AppliedState::default());
    assert_eq!(fixture.sign_and_apply_txns(vec![init_txn(&signing_key(1))]), ["accepted 1"]);
}

#[test]
fn refuses_anything_before_the_init_and_a_second_init() {
    let mut fixture = MachineFixture::uninitialized();
    let early = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    assert_eq!(fixture.sign_and_apply_txns(vec![early]), ["ignored: OutOfPlace"]);
    assert_eq!(fixture.sign_and_apply_txns(vec![init_txn(&signing_key(1))]), ["accepted 1"]);
    assert_eq!(fixture.sign_and_apply_txns(vec![init_txn(&signing_key(1))]), ["ignored: OutOfPlace"]);
}

#[test]
fn refuses_a_forged_signature() {
    let mut fixture = MachineFixture::initialized();
    let txn = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    let before = fixture.machine.applied_state();
    let mut signed = sign_batch(&signing_key(100), fixture.unsigned_batch(vec![txn.clone()]));
    signed.signature.0[0] ^= 1;
    assert_eq!(fixture.apply_signed(&signed), ["ignored: Forged"]);
    let stranger = sign_batch(&signing_key(42), fixture.unsigned_batch(vec![txn.clone()]));
    assert_eq!(fixture.apply_signed(&stranger), ["ignored: Forged"]);
    assert_eq!(fixture.machine.applied_state(), before);
    assert_eq!(fixture.sign_and_apply_txns(vec![txn]), ["accepted 2"]);
}

#[test]
fn refuses_a_foreign_lineage_and_another_generation() {
    let mut fixture = MachineFixture::initialized();
    let txn = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    let mut batch = fixture.unsigned_batch(vec![txn.clone()]);
    batch.lineage = Lineage([5; 32]);
    assert_eq!(fixture.apply_signed(&sign_batch(&signing_key(100), batch)), ["ignored: Foreign"]);
    let mut batch = fixture.unsigned_batch(vec![txn.clone()]);
    batch.generation = 2;
    assert_eq!(fixture.apply_signed(&sign_batch(&signing_key(100), batch)), ["ignored: LaterGeneration"]);
    assert_eq!(fixture.sign_and_apply_txns(vec![txn]), ["accepted 2"]);
}

#[test]
fn a_repeated_id_has_the_same_outcome_and_writes_nothing() {
    let mut fixture = MachineFixture::initialized();
    let txn = fixture.put_txn(role_binding_record_key(1), 0, b"first");
    let other = Txn { puts: vec![Put { key: role_binding_record_key(2), value: b"second".to_vec() }], ..txn.clone() };
    assert_eq!(fixture.sign_and_apply_txns(vec![txn.clone()]), ["accepted 2"]);
    let before = fixture.machine.applied_state();
    assert_eq!(fixture.sign_and_apply_txns(vec![txn, other]), ["accepted 2", "accepted 2"]);
    assert_eq!(fixture.machine.applied_state(), before);
    assert_eq!(fixture.machine.version_index().version(&role_binding_record_key(2)), 0);
}

#[test]
fn refuses_a_stale_precondition_and_reports_the_current_version() {
    let mut fixture = MachineFixture::initialized();
    let first = fixture.put_txn(role_binding_record_key(1), 0, b"a");
    let second = fixture.put_txn(role_binding_record_key(1), 0, b"b");
    assert_eq!(fixture.sign_and_apply_txns(vec![first, second]), ["accepted 2", "refused: the record is at 2"]);
    let right = fixture.put_txn(role_binding_record_key(1), 2, b"b");
    assert_eq!(fixture.sign_and_apply_txns(vec![right]), ["accepted 3"]);
    let gone = fixture.delete_txn(role_binding_record_key(1), 3);
    assert_eq!(fixture.sign_and_apply_txns(vec![gone]), ["accepted 4"]);
    let blind = fixture.put_txn(role_binding_record_key(1), 0, b"c");
    let seeing = fixture.put_txn(role_binding_record_key(1), 4, b"c");
    assert_eq!(fixture.sign_and_apply_txns(vec![blind, seeing]), ["refused: the record is at 4", "accepted 5"]);
}

#[test]
fn collection_version_changes_on_add_and_delete_but_not_on_update() {
    let mut fixture = MachineFixture::initialized();
    let list = role_binding_record_key(0).collection();
    let come = fixture.put_txn(role_binding_record_key(1), 0, b"a");
    let change = fixture.put_txn(role_binding_record_key(1), 2, b"b");
    assert_eq!(fixture.sign_and_apply_txns(vec![come, change]), ["accepted 2", "accepted 3"]);
    let reads = Txn { preconditions: vec![Precondition::Members(list, 2)], ..fixture.empty_txn() };
    let go = fixture.delete_txn(role_binding_record_key(1), 3);
    let stale = Txn { preconditions: vec![Precondition::Members(list, 2)], ..fixture.empty_txn() };
    assert_eq!(
        fixture.sign_and_apply_txns(vec![reads, go, stale]),
        ["accepted 4", "accepted 5", "refused: the list is at 5"]
    );
}

#[test]
fn refuses_puts_that_break_the_rules() {
    let mut fixture = MachineFixture::initialized();
    let careless = Txn { puts: vec![Put { key: role_binding_record_key(1), value: vec![] }], ..fixture.empty_txn() };
    let jump = fixture.next_config_txn(|h| h.number += 1);
    let unrelated = fixture.next_config_txn(|h| h.previous = Digest([1; 32]));
    let reborn = fixture.next_config_txn(|h| h.generation = 2);
    let back = fixture.put_txn(RecordKey::singleton(Table::Genesis), 1, b"other");
    let silent = fixture.put_txn(RecordKey::singleton(Table::MemberList), 1, &test_genesis().member_list.to_bytes());
    let erased = fixture.delete_txn(RecordKey::from_number(Table::ClusterConfig, 0), 1);
    let future = Txn { txn_count: 99, ..fixture.empty_txn() };
    let later = Txn { decided_at: UnixMs(9_999_999), ..fixture.empty_txn() };
    let all = vec![careless, jump, unrelated, reborn, back, silent, erased, future, later];
    let count = all.len();
    assert_eq!(fixture.sign_and_apply_txns(all), vec!["refused: Unlawful"; count]);
    assert_eq!(fixture.machine.applied_state().revision, 1);
    let good = fixture.next_config_txn(|h| h.seal_epoch = 1);
    assert_eq!(fixture.sign_and_apply_txns(vec![good]), ["accepted 2"]);
}

/// Two operators seal the region at the same time. The second one is told that another config has overtaken its own, and can decide again.
#[test]
fn second_of_two_concurrent_configs_gets_a_version_conflict() {
    let mut fixture = MachineFixture::initialized();
    let first = fixture.next_config_txn(|h| h.seal_epoch = 1);
    let second = fixture.next_config_txn(|h| h.seal_epoch = 1);
    assert_eq!(fixture.sign_and_apply_txns(vec![first, second]), ["accepted 2", "refused: the record is at 2"]);
}

#[test]
fn a_new_transaction_key_supersedes_the_old_one_at_once() {
    let mut fixture = MachineFixture::initialized();
    let renewal = fixture.next_config_txn(|h| h.txn_key = TxnKey { number: 2, public: signing_key(101).public_key() });
    let behind = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    assert_eq!(fixture.sign_and_apply_txns(vec![renewal, behind]), ["accepted 2", "refused: Superseded"]);
    let old = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    assert_eq!(fixture.sign_and_apply_txns(vec![old.clone()]), ["refused: Superseded"]);
    fixture.key_number = 2;
    let new = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    assert_eq!(fixture.sign_and_apply_txns(vec![old, new]), ["refused: Superseded", "accepted 3"]);
}

#[test]
fn refuses_too_old_txn_and_prunes_old_outcomes() {
    let mut fixture = MachineFixture::initialized();
    let early = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    let gone = fixture.put_txn(role_binding_record_key(2), 0, b"y");
    assert_eq!(fixture.sign_and_apply_txns(vec![gone]), ["accepted 2"]);
    let buried = fixture.delete_txn(role_binding_record_key(2), 2);
    let buried_id = buried.id;
    assert_eq!(fixture.sign_and_apply_txns(vec![buried]), ["accepted 3"]);
    while fixture.machine.applied_state().txn_count <= OUTCOME_RETENTION_TXNS {
        let filler = (0..1_024).map(|_| fixture.empty_txn()).collect();
        fixture.sign_and_apply_txns(filler);
    }
    assert!(fixture.machine.txn_outcome(&buried_id).is_some(), "not yet");
    let filler = (0..1_024).map(|_| fixture.empty_txn()).collect();
    fixture.sign_and_apply_txns(filler);
    assert_eq!(fixture.sign_and_apply_txns(vec![early]), ["refused: TooOld"]);
    assert!(fixture.machine.txn_outcome(&buried_id).is_none());
    assert_eq!(fixture.machine.version_index().version(&role_binding_record_key(2)), 0, "the tombstone is gone too");
    let reloaded = StateMachine::load_and_verify(&fixture.memory, Some(fixture.lineage)).unwrap();
    assert_eq!(reloaded.applied_state(), fixture.machine.applied_state());
}

#[test]
fn cancel_succeeds_only_before_the_txn_is_applied() {
    let mut fixture = MachineFixture::initialized();
    let slow = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    let cancel = fixture.txn_with_effect(Effect::Cancel(slow.id));
    assert_eq!(fixture.sign_and_apply_txns(vec![cancel]), ["refused: Cancelled", "accepted 2"]);
    assert_eq!(fixture.sign_and_apply_txns(vec![slow]), ["refused: Cancelled"]);
    let quick = fixture.put_txn(role_binding_record_key(1), 0, b"y");
    let late = fixture.txn_with_effect(Effect::Cancel(quick.id));
    assert_eq!(fixture.sign_and_apply_txns(vec![quick, late]), ["accepted 3", "refused: Decided"]);
}

#[test]
fn reseal_keeps_the_version_and_applies_only_to_sealed_records() {
    let mut fixture = MachineFixture::initialized();
    let key = RecordKey::from_number(Table::Ticket, 1);
    let gone = RecordKey::from_number(Table::Ticket, 2);
    let open = role_binding_record_key(1);
    let puts =
        vec![fixture.put_txn(key, 0, b"one"), fixture.put_txn(gone, 0, b"two"), fixture.put_txn(open, 0, b"open")];
    fixture.sign_and_apply_txns(puts);
    let delete = fixture.delete_txn(gone, 3);
    fixture.sign_and_apply_txns(vec![delete]);
    let reseal = |fixture: &mut MachineFixture, key, version| {
        let txn = fixture.put_txn(key, version, b"anew");
        fixture.sign_and_apply_txns(vec![Txn { effect: Effect::Reseal, ..txn }]).remove(0)
    };
    assert_eq!(reseal(&mut fixture, key, 2), "accepted 6");
    assert_eq!(fixture.machine.version_index().version(&key), 2);
    assert_eq!(reseal(&mut fixture, key, 2), "accepted 7", "a precondition on the old version still holds");
    assert_eq!(reseal(&mut fixture, gone, 5), "refused: Unlawful");
    assert_eq!(reseal(&mut fixture, RecordKey::from_number(Table::Ticket, 3), 0), "refused: Unlawful");
    assert_eq!(reseal(&mut fixture, open, 4), "refused: Unlawful");
    let reloaded = StateMachine::load_and_verify(&fixture.memory, Some(fixture.lineage)).unwrap();
    assert_eq!(reloaded.version_index().version(&key), 2);
}

#[test]
fn tick_advances_time_only_from_the_current_value() {
    let mut fixture = MachineFixture::initialized();
    let before = UnixMs(1_000_000);
    let now = UnixMs(1_060_000);
    let tick = fixture.txn_with_effect(Effect::Tick { before, now });
    let rival = fixture.txn_with_effect(Effect::Tick { before, now: UnixMs(1_060_001) });
    let backwards = fixture.txn_with_effect(Effect::Tick { before, now: before });
    let outcomes = fixture.sign_and_apply_txns(vec![tick, rival, backwards]);
    assert_eq!(outcomes, ["accepted 2", "refused: Time(UnixMs(1060000))", "refused: Unlawful"]);
    let early = Txn { preconditions: vec![Precondition::AtLeast(UnixMs(1_060_001))], ..fixture.empty_txn() };
    let due = Txn { preconditions: vec![Precondition::AtLeast(now)], ..fixture.empty_txn() };
    assert_eq!(fixture.sign_and_apply_txns(vec![early, due]), ["refused: Time(UnixMs(1060000))", "accepted 3"]);
}

#[test]
fn differing_checkpoint_reports_divergence_with_its_index() {
    let mut fixture = MachineFixture::initialized();
    let honest = fixture.txn_with_effect(Effect::Checkpoint(fixture.checkpoint()));
    assert_eq!(fixture.sign_and_apply_txns(vec![honest]), ["accepted 2"]);
    assert_eq!(fixture.machine.state_verification().agreed, Some(1));
    let other = Checkpoint { shared: Digest([1; 32]), ..fixture.checkpoint() };
    let differs = fixture.txn_with_effect(Effect::Checkpoint(other));
    assert_eq!(fixture.sign_and_apply_txns(vec![differs]), ["diverged at 2"]);
}

#[test]
fn load_returns_the_stored_state_and_refuses_a_changed_bit() {
    let mut fixture = MachineFixture::initialized();
    let puts = (1..20).map(|n| fixture.put_txn(role_binding_record_key(n), 0, &[n as u8; 40])).collect();
    fixture.sign_and_apply_txns(puts);
    let gone = fixture.delete_txn(role_binding_record_key(3), 4);
    let kept = fixture.put_txn(RecordKey::from_number(Table::AuditHead, 1), 0, b"head");
    fixture.sign_and_apply_txns(vec![gone, kept]);
    let mut reloaded = StateMachine::load_and_verify(&fixture.memory, Some(fixture.lineage)).unwrap();
    reloaded.remember_state_after_entry(fixture.index);
    assert_eq!(reloaded.latest_checkpoint(), fixture.machine.latest_checkpoint());
    assert_eq!(
        StateMachine::load_and_verify(&fixture.memory, Some(Lineage([1; 32]))).err(),
        Some(LoadFailed::Damaged("the state belongs to another cluster".into()))
    );
    for place in fixture.memory.0.keys().cloned().collect::<Vec<_>>() {
        let mut damaged = MemoryPairs(fixture.memory.0.clone());
        let mut value = damaged.0[&place].to_vec();
        *value.last_mut().unwrap() ^= 1;
        damaged.0.insert(place.clone(), value.into());
        assert!(StateMachine::load_and_verify(&damaged, Some(fixture.lineage)).is_err(), "{place:?}");
    }
}

#[test]
fn stored_verification_is_bound_to_its_state() {
    let soundness = (Space::Machine, bytes::Bytes::from_static(b"l"));
    let mut fixture = MachineFixture::initialized();
    let before = fixture.memory.0[&soundness].clone();
    let put = fixture.put_txn(role_binding_record_key(1), 0, b"one");
    fixture.sign_and_apply_txns(vec![put]);
    assert!(StateMachine::load_and_verify(&fixture.memory, Some(fixture.lineage)).is_ok());
    for old in [None, Some(before)] {
        let mut damaged = MemoryPairs(fixture.memory.0.clone());
        match old {
            Some(old) => drop(damaged.0.insert(soundness.clone(), old)),
            None => drop(damaged.0.remove(&soundness)),
        }
        let refused = StateMachine::load_and_verify(&damaged, Some(fixture.lineage)).err();
        assert_eq!(
            refused,
            Some(LoadFailed::Damaged("the record of this node's state checks does not match the state".into()))
        );
        assert!(
            StateMachine::read_state_and_compare_hashes(&damaged, Some(fixture.lineage))
                .is_ok_and(|loaded| loaded.hashes_match),
            "a snapshot has none of it"
        );
    }
}

/// Why a load fails when one stored pair has another value.
fn load_error_with_changed_pair(fixture: &MachineFixture, space: Space, key: Vec<u8>, value: Vec<u8>) -> String {
    let mut damaged = MemoryPairs(fixture.memory.0.clone());
    damaged.0.insert((space, key.into()), value.into());
    match StateMachine::load_and_verify(&damaged, Some(fixture.lineage)) {
        Err(LoadFailed::Damaged(what)) => what,
        Err(LoadFailed::Disk(_) | LoadFailed::NewerRelease(_)) | Ok(_) => "nothing".into(),
    }
}

#[test]
fn load_error_names_the_entry_and_the_cause() {
    let fixture = MachineFixture::initialized();
    let error = load_error_with_changed_pair(&fixture, Space::Records, vec![0xee, 0x01], vec![0; 3]);
    assert_eq!(error, "the state entry with the key ee01 cannot be decoded: the value is cut short");
}

#[test]
fn a_state_with_two_outcomes_for_one_transaction_is_refused() {
    let mut fixture = MachineFixture::initialized();
    let txn = fixture.put_txn(role_binding_record_key(1), 0, b"x");
    let id = txn.id;
    assert_eq!(fixture.sign_and_apply_txns(vec![txn]), ["accepted 2"]);
    let second = [&b"o"[..], &9_u64.to_be_bytes(), &id.0].concat();
    let error = load_error_with_changed_pair(&fixture, Space::Machine, second, TxnOutcome::Accepted(2).to_bytes());
    assert_eq!(error, "a transaction has two outcomes");
}

#[test]
fn state_with_too_high_counters_is_refused() {
    let fixture = MachineFixture::initialized();
    let mut state = fixture.memory.0[&(Space::Machine, bytes::Bytes::from_static(b"a"))].to_vec();
    state[10..18].copy_from_slice(&u64::MAX.to_be_bytes());
    let error = load_error_with_changed_pair(&fixture, Space::Machine, b"a".to_vec(), state);
    assert_eq!(error, "the state's counters are too high");
}

#[test]
fn refuses_a_feature_level_that_does_not_rise_or_cannot_be_read() {
    let mut fixture = MachineFixture::initialized();
    let key = FeatureLevel::record_key();
    let raise = fixture.put_txn(key, 0, &FeatureLevel(2).to_bytes());
    assert_eq!(
        (fixture.sign_and_apply_txns(vec![raise]), fixture.machine.feature_level()),
        (vec!["accepted 2".into()], FeatureLevel(2))
    );
    for value in [&FeatureLevel(2).to_bytes()[..], &FeatureLevel(1).to_bytes(), b"3"] {
        let txn = fixture.put_txn(key, 2, value);
        assert_eq!(fixture.sign_and_apply_txns(vec![txn]), ["refused: Unlawful"]);
    }
    let read = StateMachine::load_and_verify(&fixture.memory, Some(fixture.lineage)).unwrap();
    assert_eq!(read.feature_level(), FeatureLevel(2));
}

#[test]
fn preview_counts_only_accepted_transactions_and_changes_nothing() {
    let mut fixture = MachineFixture::initialized();
    let key = role_binding_record_key(1);
    let applied = fixture.put_txn(key, 0, b"a");
    assert_eq!(fixture.sign_and_apply_txns(vec![applied.clone()]), ["accepted 2"]);
    let txns = [applied, fixture.put_txn(key, 2, b"b"), fixture.put_txn(key, 2, b"late"), fixture.delete_txn(key, 3)];
    let entries = (10..).zip(&txns).map(|(index, txn)| {
        let signed = sign_batch(&signing_key(100), fixture.unsigned_batch(vec![txn.clone()]));
        UnappliedEntry::Batch(index, signed.to_bytes().into())
    });
    let previewed = fixture.machine.preview_applied_state(entries.collect());
    assert_eq!((previewed.revision, fixture.machine.applied_state().revision), (4, 2));
    assert_eq!(
        fixture.sign_and_apply_txns(txns.into()),
        ["accepted 2", "accepted 3", "refused: the record is at 3", "accepted 4"]
    );
    assert_eq!(fixture.machine.applied_state(), previewed);
}
