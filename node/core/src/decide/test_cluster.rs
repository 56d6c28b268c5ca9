//! For tests: a cluster in memory. Applies transactions as the ledger does, and makes permits and contexts.

use super::{
    ClusterInit, ClusterInitTxn, IdempotencyKey, JoinDecision, JoinTicketRequest, NextRootKey, TxnContext, TxnMetadata,
    build_init_txn_and_deal_shares, create_join_ticket, redeem_join_ticket,
};
use crate::cluster::config_chain::ConfigChain;
use crate::cluster::member_list::{
    Countersignature, CustodianKeys, Custodians, Genesis, Member, MemberList, MemberRole, SignedGenesis,
};
use crate::cluster::state::AppliedState;
use crate::codec::Canonical;
use crate::crypto::{SigningKey, sha256, sign};
use crate::custody::key_slot::{RootKey, SlotKek};
use crate::custody::share::{Share, ShareContext, combine};
use crate::drbg::{Drbg, Fresh};
use crate::encrypted_records::{EncryptedRecords, UnreadableRecordObserver};
use crate::keyring::Keyring;
use crate::keys::material::WrappingKeys;
use crate::name::{Digest, DiskId, Identity, KeyHash, KeyName, Lineage, NodeId, RequestId, Revision};
use crate::policy::{
    Action, Caller, Cluster, DenialReason, GrantRecord, KeyGrant, KeySelector, NodeSealState, Permit, Rights, UseSet,
    authorize,
};
use crate::record::{Collection, Record, RecordKey, RecordView, Table, Version};
use crate::secret::Secret32;
use crate::time::UnixMs;
use crate::txn::{Conflict, Effect, Precondition, Txn};
use std::collections::{BTreeMap, BTreeSet};

/// The records of the state machine.
#[derive(Default)]
pub(crate) struct MemoryRecords {
    all: BTreeMap<RecordKey, (Version, Option<Vec<u8>>)>,
    members: BTreeMap<Collection, Version>,
    revision: Version,
    txn_count: u64,
}

impl RecordView for MemoryRecords {
    fn record(&self, key: &RecordKey) -> Option<Record> {
        let (version, value) = self.all.get(key)?;
        Some(Record { version: *version, value: value.clone()? })
    }
    fn version(&self, key: &RecordKey) -> Version {
        self.all.get(key).map_or(0, |(version, _)| *version)
    }
    fn collection_version(&self, collection: &Collection) -> Version {
        self.members.get(collection).copied().unwrap_or(0)
    }
    fn scan_collection(
        &self,
        collection: &Collection,
        after: Option<[u8; 32]>,
        limit: usize,
    ) -> Vec<(RecordKey, Record)> {
        let behind = |key: &RecordKey| after.is_none_or(|tag| key.tag > tag);
        let all = self.all.keys().filter(|key| key.collection() == *collection && behind(key));
        all.filter_map(|key| Some((*key, self.record(key)?))).take(limit).collect()
    }
    fn scan_all(&self, after: Option<&RecordKey>, limit: usize) -> Vec<(RecordKey, Record)> {
        let behind = self.all.keys().filter(|key| after.is_none_or(|after| *key > after));
        behind.filter_map(|key| Some((*key, self.record(key)?))).take(limit).collect()
    }
}

impl MemoryRecords {
    /// Records in key order, as they are stored.
    pub fn live_records(&self) -> impl Iterator<Item = (RecordKey, Version, Vec<u8>)> {
        self.all.iter().filter_map(|(key, (version, value))| Some((*key, *version, value.clone()?)))
    }

    pub fn applied_state(&self, time: UnixMs) -> AppliedState {
        AppliedState { revision: self.revision, txn_count: self.txn_count, time }
    }

    fn find_conflict(&self, txn: &Txn, now: UnixMs) -> Option<Conflict> {
        txn.preconditions.iter().find_map(|precondition| match precondition {
            Precondition::Exact(key, version) => {
                let found = self.version(key);
                (found != *version).then_some(Conflict::Record(*key, found))
            }
            Precondition::Members(collection, version) => {
                let found = self.collection_version(collection);
                (found != *version).then_some(Conflict::Members(*collection, found))
            }
            Precondition::AtLeast(time) => (now < *time).then_some(Conflict::Time(now)),
        })
    }

    fn put_or_delete(&mut self, key: RecordKey, value: Option<Vec<u8>>) {
        let there = self.record(&key).is_some();
        if there != value.is_some() {
            self.members.insert(key.collection(), self.revision);
        }
        self.all.insert(key, (self.revision, value));
    }
}

/// The server's tests check what is reported.
impl UnreadableRecordObserver for () {
    fn on_unreadable_record(&self, _: &RecordKey, _: Version) {}
}

pub(crate) struct TestCluster {
    pub records: MemoryRecords,
    pub keyring: Keyring,
    pub wrapping_keys: WrappingKeys,
    pub lineage: Lineage,
    pub now: UnixMs,
    pub drbg: Drbg,
    pub dealt_shares: Vec<super::DealtShare>,
}

pub(crate) const ADMIN: &str = "spiffe://example.org/claviger/operator/admin";
pub(crate) const USER: &str = "spiffe://example.org/claviger/service/billing";
pub(crate) const CUSTODIANS: [&str; 5] = ["alice", "bob", "carol", "dave", "erin"];

pub(crate) fn parse_identity(uri: &str) -> Identity {
    uri.parse().unwrap()
}

pub(crate) fn custodian_identity(name: &str) -> Identity {
    parse_identity(&format!("spiffe://example.org/claviger/custodian/{name}"))
}

/// A caller whose certificate key is derived from the URI.
pub(crate) fn test_caller(uri: &str) -> Caller {
    Caller::from_certificate_uris(&[uri.to_owned()], KeyHash(sha256(&[uri.as_bytes()]).0)).unwrap()
}

pub(crate) fn acme_key_name(key: &str) -> KeyName {
    format!("tenants/acme/keys/{key}").parse().unwrap()
}

pub(crate) fn signing_key_from_seed(seed: u8) -> SigningKey {
    SigningKey::from_seed(Secret32::from_fresh(Fresh::from_entropy([seed; 32])))
}

pub(crate) fn custodian_signing_key(custodian: &Identity) -> SigningKey {
    signing_key_from_seed(custodian.name.as_str().len() as u8)
}

/// The next root key, held by node 1 only.
pub(crate) fn next_root_on_node_1(root: &RootKey) -> NextRootKey {
    NextRootKey { root: root.copy(), holders: BTreeSet::from([NodeId(1)]) }
}

pub(crate) fn metadata_with_idempotency_key(number: u8, body: &str) -> TxnMetadata {
    TxnMetadata { request: Some(IdempotencyKey::new(RequestId([number; 16]), body.as_bytes())), audit_record: None }
}

fn test_genesis(keyring: &Keyring) -> SignedGenesis {
    let keys = |name: &&str| {
        CustodianKeys::with_signed_duties(
            custodian_identity(name),
            format!("age1{name}"),
            &custodian_signing_key(&custodian_identity(name)),
        )
    };
    let node = signing_key_from_seed(1);
    let member = Member { node: NodeId(1), key: node.public_key(), disk: DiskId([1; 16]), role: MemberRole::Voter };
    let genesis = Genesis {
        cluster: "paper".parse().unwrap(),
        region: "north".parse().unwrap(),
        nonce: [9; 32],
        initialized_at: UnixMs(1_000),
        threshold: 3,
        custodians: CUSTODIANS.iter().map(keys).collect(),
        txn_public: keyring.public_txn_key().public,
        member_list: MemberList::initial(vec![member]),
    };
    let signature = sign(&node, &genesis.signed_bytes());
    SignedGenesis { genesis, countersignatures: vec![Countersignature { node: NodeId(1), signature }] }
}

impl TestCluster {
    /// Five custodians with a threshold of three, one administrator, one key user for all keys of `acme`.
    pub fn new() -> TestCluster {
        TestCluster::with_unverified_shares_allowed(true)
    }

    /// `allow_unverified_shares`: true if keys may be created before custodians have verified their shares.
    pub fn with_unverified_shares_allowed(allow_unverified_shares: bool) -> TestCluster {
        let mut drbg = Drbg::from_seed(Fresh::from_entropy([3; 32]));
        let mut keyring = Keyring::generate(&mut drbg);
        let signed_genesis = test_genesis(&keyring);
        let lineage = Lineage(sha256(&[&signed_genesis.genesis.signed_bytes()]).0);
        let all = KeyGrant {
            tenant: "acme".parse().unwrap(),
            keys: KeySelector::All,
            uses: UseSet::from_encrypt_decrypt(true, true),
        };
        let req = ClusterInit {
            signed_genesis,
            administrators: vec![parse_identity(ADMIN)],
            grants: vec![GrantRecord { grantee: parse_identity(USER).into(), grants: vec![all] }],
            static_key: None,
            allow_unverified_shares,
            approvals: None,
        };
        let ClusterInitTxn { txn, shares } = build_init_txn_and_deal_shares(req, &mut keyring, &mut drbg).unwrap();
        let mut records = MemoryRecords { revision: 1, txn_count: 1, ..MemoryRecords::default() };
        txn.puts.iter().for_each(|put| records.put_or_delete(put.key, Some(put.value.clone())));
        let encrypted_records = EncryptedRecords { keyring: &keyring, lineage };
        let record_key = keyring.wrapping_keys_record_key();
        let sealed = encrypted_records.decrypt(&record_key, &records.record(&record_key).unwrap()).unwrap();
        let wrapping_keys = WrappingKeys::open(sealed.expose(), &keyring, &lineage).unwrap();
        TestCluster { records, keyring, wrapping_keys, lineage, now: UnixMs(1_000), drbg, dealt_shares: shares }
    }

    pub fn txn_ctx(&self) -> TxnContext<'_> {
        let txn_count = self.records.txn_count;
        let now = self.now;
        TxnContext {
            view: &self.records,
            keyring: &self.keyring,
            keyring_version: self.records.version(&RecordKey::singleton(Table::Keyring)),
            wrapping_keys: &self.wrapping_keys,
            lineage: self.lineage,
            txn_count,
            now,
            clock: now,
            clock_confirmed: false,
            rsa_key: None,
            hsm_key: None,
            second_region_revision: Revision::ZERO,
            unreadable_records: &(),
        }
    }

    /// The cluster config chain, verified from the lineage alone.
    pub fn config_chain(&self) -> ConfigChain {
        let read = |number| {
            crate::encrypted_records::read_clear(&self.records, &RecordKey::from_number(Table::ClusterConfig, number))
                .unwrap()
        };
        let configs = (0..).map_while(read).map(|(signed_config, _)| signed_config).collect();
        let signed_genesis = crate::encrypted_records::read_clear(&self.records, &RecordKey::singleton(Table::Genesis))
            .unwrap()
            .unwrap()
            .0;
        ConfigChain::verify_from_genesis(signed_genesis, configs, super::read_member_list(&self.records).unwrap())
            .unwrap()
    }

    /// A separate random generator, so that `self` is not borrowed.
    pub fn fork_drbg(&mut self) -> Drbg {
        Drbg::from_seed(self.drbg.fresh())
    }

    pub fn read_caller_rights(&self, caller: &Caller) -> Rights {
        Rights::read(&self.records, Some(&self.txn_ctx().encrypted_records()), caller).unwrap()
    }

    pub fn try_permit_for<A: Action>(&self, uri: &str, on: A::On) -> Result<Permit<A>, DenialReason> {
        authorize::<A>(&self.read_caller_rights(&test_caller(uri)), on, NodeSealState::Open)
    }

    /// A permit for the administrator.
    pub fn admin_permit<A: Action>(&self, on: A::On) -> Permit<A> {
        self.try_permit_for(ADMIN, on).unwrap()
    }

    /// The key that three of the custodians unlock the slot with.
    pub fn slot_kek_from_three_shares(&self, slot: u32) -> SlotKek {
        let (custodians, _): (Custodians, _) =
            crate::encrypted_records::read_clear(&self.records, &RecordKey::singleton(Table::Custodians))
                .unwrap()
                .unwrap();
        let context = ShareContext::from_custodians(self.lineage, &custodians).unwrap();
        let brought = |dealt: &super::DealtShare| Share::from_payload(dealt.share.to_payload().expose()).unwrap();
        let three: Vec<Share> = self.dealt_shares.iter().skip(1).take(3).map(brought).collect();
        SlotKek::from_unsealing_secret(&combine(&three, &context, &custodians.holders).unwrap(), &context, slot)
    }

    /// Applies a transaction as the state machine does, after encoding and decoding it.
    pub fn apply(&mut self, txn: &Txn) -> Result<Version, Conflict> {
        let txn = Txn::from_bytes(&txn.to_bytes()).unwrap();
        assert!(txn.has_precondition_for_every_write());
        self.records.txn_count += 1;
        if let Some(conflict) = self.records.find_conflict(&txn, self.now) {
            return Err(conflict);
        }
        self.records.revision += 1;
        for put in txn.puts {
            let kept = (txn.effect == Effect::Reseal).then(|| self.records.version(&put.key));
            self.records.put_or_delete(put.key, Some(put.value));
            if let (Some(kept), Some(stands)) = (kept, self.records.all.get_mut(&put.key)) {
                stands.0 = kept;
            }
        }
        txn.deletes.into_iter().for_each(|key| self.records.put_or_delete(key, None));
        Ok(self.records.revision)
    }

    /// Adds a node as a learner.
    pub fn add_learner(&mut self, node: u8) {
        let mut drbg = self.fork_drbg();
        let permit = self.admin_permit(Cluster);
        let req = JoinTicketRequest { node: NodeId(node.into()), good_for_ms: 1_000, is_for_witness: false };
        let given = create_join_ticket(&self.txn_ctx(), permit, &req, TxnMetadata::default(), &mut drbg).unwrap();
        self.apply(&given.txn).unwrap();
        let key = signing_key_from_seed(node).public_key();
        let disk = DiskId([node; 16]);
        let member = Member { node: req.node, key, disk, role: MemberRole::Learner };
        let secret = given.outcome.secret().unwrap();
        let JoinDecision::Propose(txn, _) = redeem_join_ticket(&self.txn_ctx(), &secret, &member, &mut drbg).unwrap()
        else {
            panic!("it is new")
        };
        self.apply(&txn).unwrap();
    }

    /// Writes a sealed record without a transaction.
    pub fn put_sealed(&mut self, key: RecordKey, plaintext: &[u8]) {
        let version = self.records.version(&key);
        let mut drbg = self.fork_drbg();
        let put = self.txn_ctx().encrypted_records().seal_into_put(key, version, plaintext, &mut drbg);
        self.records.revision += 1;
        self.records.put_or_delete(key, Some(put.value));
    }

    /// Writes an unencrypted record without a transaction, as an attacker with access to the disk could.
    pub fn put_clear(&mut self, key: RecordKey, value: Vec<u8>) {
        self.records.revision += 1;
        self.records.put_or_delete(key, Some(value));
    }

    pub fn copy_slot(&mut self, from: u32, to: u32) {
        let slot_key = |number: u32| RecordKey::from_number(Table::Slot, number.into());
        let value = self.records.record(&slot_key(from)).unwrap().value;
        self.records.put_or_delete(slot_key(to), Some(value));
    }

    /// Copies a record to another key, as an attacker with access to the disk could.
    pub fn copy_record(&mut self, from: &RecordKey, to: RecordKey) {
        let value = self.records.record(from).unwrap().value;
        self.records.put_or_delete(to, Some(value));
    }

    /// A hash over all records: shows whether anything changed.
    pub fn digest_of_all_records(&self) -> Digest {
        let each = |(key, (version, value)): (&RecordKey, &(Version, Option<Vec<u8>>))| {
            [&key.to_bytes()[..], &version.to_be_bytes(), value.as_deref().unwrap_or(b"-")].concat()
        };
        sha256(&[&self.records.all.iter().flat_map(each).collect::<Vec<u8>>()])
    }

    pub fn count_live_records(&self, table: Table) -> usize {
        let live =
            |(key, (_, value)): &(&RecordKey, &(Version, Option<Vec<u8>>))| key.table == table && value.is_some();
        self.records.all.iter().filter(live).count()
    }
}
