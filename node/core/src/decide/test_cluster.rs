//! For tests: a cluster in memory. Applies transactions as the ledger does, and makes permits and contexts.

use super::{
    ClusterInit, ClusterInitTxn, IdempotencyKey, JoinTicketRequest, Joining, Next, TxnContext, TxnMetadata,
    create_join_ticket, init_cluster, join,
};
use crate::codec::Canonical;
use crate::config_chain::ConfigChain;
use crate::crypto::{SigningKey, sha256, sign};
use crate::custody::key_slot::{Root, SlotKek};
use crate::custody::share::{Share, ShareContext, combine};
use crate::drbg::{Drbg, Fresh};
use crate::keyring::Keyring;
use crate::material::WrappingKeys;
use crate::member_list::{
    Countersignature, CustodianKeys, Custodians, Genesis, Member, MemberList, Role, SignedGenesis,
};
use crate::name::{Digest, DiskId, Identity, KeyHash, KeyName, Lineage, NodeId, RequestId};
use crate::policy::UseSet;
use crate::policy::{Action, Caller, Cluster, Denied, GrantRecord, KeyGrant, Permit, Rights, SealView, authorize};
use crate::record::{Collection, Record, RecordKey, Table, Version, View};
use crate::sealed_records::SealedRecords;
use crate::secret::Secret32;
use crate::state::AppliedState;
use crate::time::UnixMs;
use crate::txn::{Conflict, Effect, Precondition, Txn};
use std::collections::{BTreeMap, BTreeSet};

/// The records of the state machine.
#[derive(Default)]
pub(crate) struct Records {
    all: BTreeMap<RecordKey, (Version, Option<Vec<u8>>)>,
    members: BTreeMap<Collection, Version>,
    sequence: Version,
    txn_count: u64,
}

impl View for Records {
    fn record(&self, key: &RecordKey) -> Option<Record> {
        let (version, value) = self.all.get(key)?;
        Some(Record { version: *version, value: value.clone()? })
    }
    fn version(&self, key: &RecordKey) -> Version {
        self.all.get(key).map_or(0, |(version, _)| *version)
    }
    fn members_version(&self, collection: &Collection) -> Version {
        self.members.get(collection).copied().unwrap_or(0)
    }
    fn members(&self, collection: &Collection, after: Option<[u8; 32]>, limit: usize) -> Vec<(RecordKey, Record)> {
        let behind = |key: &RecordKey| after.is_none_or(|tag| key.tag > tag);
        let all = self.all.keys().filter(|key| key.collection() == *collection && behind(key));
        all.filter_map(|key| Some((*key, self.record(key)?))).take(limit).collect()
    }
    fn all(&self, after: Option<&RecordKey>, limit: usize) -> Vec<(RecordKey, Record)> {
        let behind = self.all.keys().filter(|key| after.is_none_or(|after| *key > after));
        behind.filter_map(|key| Some((*key, self.record(key)?))).take(limit).collect()
    }
}

impl Records {
    /// Records in key order, as they are stored.
    pub fn standing(&self) -> impl Iterator<Item = (RecordKey, Version, Vec<u8>)> {
        self.all.iter().filter_map(|(key, (version, value))| Some((*key, *version, value.clone()?)))
    }

    pub fn place(&self, time: UnixMs) -> AppliedState {
        AppliedState { sequence: self.sequence, txn_count: self.txn_count, time }
    }

    fn conflict(&self, txn: &Txn, now: UnixMs) -> Option<Conflict> {
        txn.preconditions.iter().find_map(|precondition| match precondition {
            Precondition::Exact(key, version) => {
                let found = self.version(key);
                (found != *version).then_some(Conflict::Record(*key, found))
            }
            Precondition::Members(collection, version) => {
                let found = self.members_version(collection);
                (found != *version).then_some(Conflict::Members(*collection, found))
            }
            Precondition::AtLeast(time) => (now < *time).then_some(Conflict::Time(now)),
        })
    }

    fn write(&mut self, key: RecordKey, value: Option<Vec<u8>>) {
        let there = self.record(&key).is_some();
        if there != value.is_some() {
            self.members.insert(key.collection(), self.sequence);
        }
        self.all.insert(key, (self.sequence, value));
    }
}

pub(crate) struct TestCluster {
    pub records: Records,
    pub keyring: Keyring,
    pub wrapping_keys: WrappingKeys,
    pub lineage: Lineage,
    pub now: UnixMs,
    pub drbg: Drbg,
    pub found: Vec<super::Dealt>,
}

pub(crate) const ADMIN: &str = "spiffe://example.org/claviger/operator/admin";
pub(crate) const USER: &str = "spiffe://example.org/claviger/service/billing";
pub(crate) const CUSTODIANS: [&str; 5] = ["alice", "bob", "carol", "dave", "erin"];

pub(crate) fn who(uri: &str) -> Identity {
    uri.parse().unwrap()
}

pub(crate) fn custodian(name: &str) -> Identity {
    who(&format!("spiffe://example.org/claviger/custodian/{name}"))
}

/// A caller whose certificate key is derived from the URI.
pub(crate) fn caller(uri: &str) -> Caller {
    Caller::authenticate(&[uri.to_owned()], KeyHash(sha256(&[uri.as_bytes()]).0)).unwrap()
}

pub(crate) fn name(key: &str) -> KeyName {
    format!("tenants/acme/keys/{key}").parse().unwrap()
}

pub(crate) fn seeded(seed: u8) -> SigningKey {
    SigningKey::from_seed(Secret32::of(Fresh::drawn([seed; 32])))
}

pub(crate) fn own_key(custodian: &Identity) -> SigningKey {
    seeded(custodian.name.as_str().len() as u8)
}

/// The next root key, held by node 1 only.
pub(crate) fn given(root: &Root) -> Next {
    Next { root: root.copy(), holders: BTreeSet::from([NodeId(1)]) }
}

pub(crate) fn request(number: u8, body: &str) -> TxnMetadata {
    TxnMetadata { request: Some(IdempotencyKey::new(RequestId([number; 16]), body.as_bytes())), page: None }
}

fn founding(keyring: &Keyring) -> SignedGenesis {
    let keys = |name: &&str| CustodianKeys::sworn(custodian(name), format!("age1{name}"), &own_key(&custodian(name)));
    let node = seeded(1);
    let member = Member { node: NodeId(1), key: node.public(), disk: DiskId([1; 16]), role: Role::Voter };
    let genesis = Genesis {
        cluster: "paper".parse().unwrap(),
        region: "north".parse().unwrap(),
        nonce: [9; 32],
        initialized_at: UnixMs(1_000),
        threshold: 3,
        custodians: CUSTODIANS.iter().map(keys).collect(),
        txn_public: keyring.txn_key().public,
        roster: MemberList::first(vec![member]),
    };
    let signature = sign(&node, &genesis.signed_bytes());
    SignedGenesis { genesis, countersignatures: vec![Countersignature { node: NodeId(1), signature }] }
}

impl TestCluster {
    /// Five custodians with a threshold of three, one administrator, one key user for all keys of `acme`.
    pub fn founded() -> TestCluster {
        TestCluster::founded_with(true)
    }

    /// `unproven`: true if keys may be created before custodians have verified their shares.
    pub fn founded_with(unproven: bool) -> TestCluster {
        let mut drbg = Drbg::grow(Fresh::drawn([3; 32]));
        let mut keyring = Keyring::generate(&mut drbg);
        let founding = founding(&keyring);
        let lineage = Lineage(sha256(&[&founding.genesis.signed_bytes()]).0);
        let all = KeyGrant { tenant: "acme".parse().unwrap(), key: None, uses: UseSet::ciphers(true, true) };
        let req = ClusterInit {
            founding,
            administrators: vec![who(ADMIN)],
            grants: vec![GrantRecord { identity: who(USER), grants: vec![all] }],
            static_key: None,
            unproven,
            approvals: None,
        };
        let ClusterInitTxn { txn, shares } = init_cluster(req, &mut keyring, &mut drbg).unwrap();
        let mut records = Records { sequence: 1, txn_count: 1, ..Records::default() };
        txn.puts.iter().for_each(|put| records.write(put.key, Some(put.value.clone())));
        let sealed_records = SealedRecords { keyring: &keyring, lineage };
        let place = keyring.buckets_record();
        let sealed = sealed_records.open(&place, &records.record(&place).unwrap()).unwrap();
        let wrapping_keys = WrappingKeys::open(sealed.expose(), &keyring, &lineage).unwrap();
        TestCluster { records, keyring, wrapping_keys, lineage, now: UnixMs(1_000), drbg, found: shares }
    }

    pub fn txn_ctx(&self) -> TxnContext<'_> {
        let (txn_count, now) = (self.records.txn_count, self.now);
        TxnContext {
            view: &self.records,
            keyring: &self.keyring,
            keyring_version: self.records.version(&RecordKey::only(Table::Keyring)),
            wrapping_keys: &self.wrapping_keys,
            lineage: self.lineage,
            txn_count,
            now,
            clock: now,
            clock_confirmed: false,
            rsa_key: None,
        }
    }

    /// The cluster config chain, verified from the lineage alone.
    pub fn chain(&self) -> ConfigChain {
        let read = |number| {
            crate::sealed_records::read_open(&self.records, &RecordKey::numbered(Table::ClusterConfig, number)).unwrap()
        };
        let links = (0..).map_while(read).map(|(link, _)| link).collect();
        let founding =
            crate::sealed_records::read_open(&self.records, &RecordKey::only(Table::Genesis)).unwrap().unwrap().0;
        ConfigChain::walk(founding, links, super::roster(&self.records).unwrap()).unwrap()
    }

    /// A separate random generator, so that `self` is not borrowed.
    pub fn luck(&mut self) -> Drbg {
        Drbg::grow(self.drbg.fresh())
    }

    pub fn rights(&self, caller: &Caller) -> Rights {
        Rights::read(&self.records, Some(&self.txn_ctx().sealed_records()), caller).unwrap()
    }

    pub fn judged<A: Action>(&self, uri: &str, on: A::On) -> Result<Permit<A>, Denied> {
        authorize::<A>(&self.rights(&caller(uri)), on, SealView::Open)
    }

    /// A permit for the administrator.
    pub fn permit<A: Action>(&self, on: A::On) -> Permit<A> {
        self.judged(ADMIN, on).unwrap()
    }

    /// The key that three of the custodians unlock the slot with.
    pub fn slot_kek(&self, slot: u32) -> SlotKek {
        let (custodians, _): (Custodians, _) =
            crate::sealed_records::read_open(&self.records, &RecordKey::only(Table::Custodians)).unwrap().unwrap();
        let context = ShareContext::of(self.lineage, &custodians).unwrap();
        let brought = |dealt: &super::Dealt| Share::from_payload(dealt.share.to_payload().expose()).unwrap();
        let three: Vec<Share> = self.found.iter().skip(1).take(3).map(brought).collect();
        SlotKek::custodians(&combine(&three, &context, &custodians.holders).unwrap(), &context, slot)
    }

    /// Applies a transaction as the state machine does, after encoding and decoding it.
    pub fn apply(&mut self, txn: &Txn) -> Result<Version, Conflict> {
        let txn = Txn::from_bytes(&txn.to_bytes()).unwrap();
        assert!(txn.relies_on_what_it_writes());
        self.records.txn_count += 1;
        if let Some(conflict) = self.records.conflict(&txn, self.now) {
            return Err(conflict);
        }
        self.records.sequence += 1;
        for put in txn.puts {
            let kept = (txn.effect == Effect::Reseal).then(|| self.records.version(&put.key));
            self.records.write(put.key, Some(put.value));
            if let (Some(kept), Some(stands)) = (kept, self.records.all.get_mut(&put.key)) {
                stands.0 = kept;
            }
        }
        txn.deletes.into_iter().for_each(|key| self.records.write(key, None));
        Ok(self.records.sequence)
    }

    /// Adds a node as a learner.
    pub fn grow(&mut self, node: u8) {
        let (mut luck, permit) = (self.luck(), self.permit(Cluster));
        let req = JoinTicketRequest { node: NodeId(node.into()), good_for_ms: 1_000 };
        let given = create_join_ticket(&self.txn_ctx(), permit, &req, TxnMetadata::default(), &mut luck).unwrap();
        self.apply(&given.txn).unwrap();
        let (key, disk) = (seeded(node).public(), DiskId([node; 16]));
        let line = Member { node: req.node, key, disk, role: Role::Learner };
        let secret = given.outcome.secret().unwrap();
        let Joining::Joins(txn, _) = join(&self.txn_ctx(), &secret, &line, &mut luck).unwrap() else {
            panic!("it is new")
        };
        self.apply(&txn).unwrap();
    }

    /// Writes a sealed record without a transaction.
    pub fn plant(&mut self, key: RecordKey, plaintext: &[u8]) {
        let version = self.records.version(&key);
        let mut luck = self.luck();
        let put = self.txn_ctx().sealed_records().put(key, version, plaintext, &mut luck);
        self.records.sequence += 1;
        self.records.write(key, Some(put.value));
    }

    /// Writes an unencrypted record without a transaction, as an attacker with access to the disk could.
    pub fn put_open(&mut self, key: RecordKey, value: Vec<u8>) {
        self.records.sequence += 1;
        self.records.write(key, Some(value));
    }

    pub fn copy_slot(&mut self, from: u32, to: u32) {
        let place = |number: u32| RecordKey::numbered(Table::Slot, number.into());
        let value = self.records.record(&place(from)).unwrap().value;
        self.records.write(place(to), Some(value));
    }

    /// Copies a record to another key, as an attacker with access to the disk could.
    pub fn move_record(&mut self, from: &RecordKey, to: RecordKey) {
        let value = self.records.record(from).unwrap().value;
        self.records.write(to, Some(value));
    }

    /// A hash over all records: shows whether anything changed.
    pub fn fingerprint(&self) -> Digest {
        let each = |(key, (version, value)): (&RecordKey, &(Version, Option<Vec<u8>>))| {
            [&key.to_bytes()[..], &version.to_be_bytes(), value.as_deref().unwrap_or(b"-")].concat()
        };
        sha256(&[&self.records.all.iter().flat_map(each).collect::<Vec<u8>>()])
    }

    pub fn live(&self, table: Table) -> usize {
        let live =
            |(key, (_, value)): &(&RecordKey, &(Version, Option<Vec<u8>>))| key.table == table && value.is_some();
        self.records.all.iter().filter(live).count()
    }
}
