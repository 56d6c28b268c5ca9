//! Initializes a cluster: generates its secrets, locks the root key, deals the shares, and writes the first
//! transaction.

use crate::approval::ApprovalPolicy;
use crate::cluster::config::{ClusterConfig, SignedConfig};
use crate::cluster::member_list::{CustodianKeys, Custodians, Genesis, ShareHolder, SignedGenesis};
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::key_slot::{KeySlot, RootKey, SlotKek, SlotKind, slots_digest};
use crate::custody::share::{self, Share, ShareContext};
use crate::custody::share_verification::ShareVerification;
use crate::decide::approvals::POLICY_KEY;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keyring::{Keyring, SlotPublic};
use crate::keys::material::WrappingKeys;
use crate::name::{Digest, Identity, Lineage, Segment, TxnId};
use crate::policy::{GrantRecord, RoleBinding, RoleKind, RoleSet};
use crate::record::{RecordKey, Table};
use crate::secret::Secret32;
use crate::txn::{Effect, Precondition, Put, Txn};
use std::collections::BTreeMap;

/// Generation of a new cluster. Recovery, restore and promotion raise it.
const FIRST_GENERATION: u64 = 1;
/// Number of the only slot of a new cluster.
const FIRST_SLOT: u32 = 1;
const FIRST_EPOCH: u32 = 1;

pub struct ClusterInit {
    /// The genesis, signed by every node.
    pub signed_genesis: SignedGenesis,
    /// The first administrators. The list must not be empty.
    pub administrators: Vec<Identity>,
    pub grants: Vec<GrantRecord>,
    /// The key of the static slot, for a cluster without custodians.
    pub static_key: Option<Secret32>,
    /// True if keys may be created before every custodian has verified their share.
    pub allow_unverified_shares: bool,
    /// The initial approval policy, which lists the calls that need custodians' approval. None means that the cluster starts without one.
    pub approvals: Option<ApprovalPolicy>,
}

/// The minimum number of shares beyond the threshold, because custodians leave and shares get lost.
pub const SPARES_MIN: usize = 2;

/// Refuses fewer than [`SPARES_MIN`] spare shares, unless `allow_few` is set. With fewer spares, losing two shares could mean
/// losing all keys.
pub fn check_spare_shares(threshold: u8, count: usize, allow_few: bool) -> Result<(), InvalidRequest> {
    let few = count < usize::from(threshold) + SPARES_MIN;
    if few && !allow_few { Err(InvalidRequest::BadRequest(FEW_SPARES)) } else { Ok(()) }
}

const FEW_SPARES: &str = "there are fewer than two spare shares, and all keys are lost if too few shares remain; add \
     custodians, lower the threshold, or accept the risk with --few-spares";

/// A share to hand to its holder. It is not stored anywhere.
pub struct DealtShare {
    pub holder: CustodianKeys,
    pub share: Share,
    pub cluster: Segment,
    pub slot: u32,
}

pub struct ClusterInitTxn {
    /// Must be proposed first and in a batch of its own, signed with the new transaction key.
    pub txn: Txn,
    /// The dealt shares, sorted by index. Empty for a cluster with a static slot.
    pub shares: Vec<DealtShare>,
}

/// Generates the unsealing key, the root key and the wrapping keys, deals the shares, and writes the first transaction.
/// The genesis must name the transaction key of `keyring`. This function adds the first slot's public key to `keyring`.
///
/// # Errors
/// `BadRequest`; `RolesExclude` if a key user would also be an administrator.
pub fn build_init_txn_and_deal_shares(
    req: ClusterInit,
    keyring: &mut Keyring,
    drbg: &mut Drbg,
) -> Result<ClusterInitTxn, Error> {
    validate_cluster_init(&req, keyring)?;

    let genesis = &req.signed_genesis.genesis;
    let lineage = Lineage(sha256(&[&genesis.signed_bytes()]).0);
    let root = RootKey::new(1, Secret32::from_fresh(drbg.fresh()));
    let locked = match &req.static_key {
        Some(file) => create_first_slot_for_static_key(file, &root, &lineage, drbg)?,
        None => create_first_slot_and_deal_shares(genesis, &root, lineage, drbg)?,
    };
    keyring.upsert_slot_public_key(SlotPublic { number: FIRST_SLOT, public: locked.slot.public.clone() });
    keyring.set_first_term_start(genesis.initialized_at);

    let mut puts = Puts::default();
    puts.push_clear_record(RecordKey::singleton(Table::Genesis), &req.signed_genesis);
    puts.push_clear_record(RecordKey::singleton(Table::MemberList), &genesis.member_list);
    puts.push_clear_record(locked.slot.record_key(), &locked.slot);

    if let Some(custodians) = &locked.custodians {
        puts.push_clear_record(RecordKey::singleton(Table::Custodians), custodians);
        let proven = ShareVerification {
            epoch: custodians.epoch,
            allow_unverified_shares: req.allow_unverified_shares,
            shares: Vec::new(),
        };
        puts.push_clear_record(RecordKey::singleton(Table::Proven), &proven);
        if let Some(policy) = &req.approvals {
            puts.push_clear_record(POLICY_KEY(), policy);
        }
    }

    let sealed = keyring.seal(&root, &lineage, drbg.fresh());
    puts.push_clear_record(
        RecordKey::from_number(Table::ClusterConfig, 0),
        &sign_first_config(&req, &locked, &root, lineage, &sealed, keyring),
    );
    puts.push_raw(RecordKey::singleton(Table::Keyring), sealed);

    let wrapping_keys = WrappingKeys::generate(drbg).seal(keyring, &lineage, drbg);
    puts.push_sealed(keyring, &lineage, keyring.wrapping_keys_record_key(), &wrapping_keys, drbg);

    for role_binding in initial_role_bindings(&req).into_values() {
        puts.push_clear_record(RoleBinding::record_key(&role_binding.identity), &role_binding);
    }
    for grant in &req.grants {
        puts.push_sealed(keyring, &lineage, keyring.grant_record_key(&grant.grantee), &grant.to_bytes(), drbg);
    }

    Ok(ClusterInitTxn { txn: puts.into_txn(&req, drbg), shares: locked.shares })
}

/// The first slot, and the shares that unlock it.
struct InitialSlot {
    slot: KeySlot,
    custodians: Option<Custodians>,
    shares: Vec<DealtShare>,
}

/// The records of the first transaction.
#[derive(Default)]
struct Puts(Vec<Put>);

impl Puts {
    fn push_raw(&mut self, key: RecordKey, value: Vec<u8>) {
        self.0.push(Put { key, value });
    }

    fn push_clear_record(&mut self, key: RecordKey, value: &impl Canonical) {
        self.push_raw(key, value.to_bytes());
    }

    fn push_sealed(&mut self, keyring: &Keyring, lineage: &Lineage, key: RecordKey, plaintext: &[u8], drbg: &mut Drbg) {
        self.push_raw(key, keyring.seal_record(lineage, &key, 0, plaintext, drbg.fresh()));
    }

    /// The transaction's preconditions require that none of the records exists.
    fn into_txn(self, req: &ClusterInit, drbg: &mut Drbg) -> Txn {
        let txn = Txn {
            id: TxnId(drbg.fresh().into_bytes()),
            txn_count: 0,
            decided_at: req.signed_genesis.genesis.initialized_at,
            preconditions: self.0.iter().map(|put| Precondition::Exact(put.key, 0)).collect(),
            puts: self.0,
            deletes: Vec::new(),
            effect: Effect::Init,
        };

        assert!(
            txn.has_precondition_for_every_write(),
            "the init transaction must write each record once, with a precondition"
        );
        txn
    }
}

fn validate_cluster_init(req: &ClusterInit, keyring: &Keyring) -> Result<(), Error> {
    let genesis = &req.signed_genesis.genesis;
    let key = keyring.public_txn_key();
    if key.public != genesis.txn_public {
        return Err(InternalError("the transaction key in the genesis does not match the one in the keyring").into());
    }

    if req.static_key.is_some() != genesis.custodians.is_empty() {
        return Err(InvalidRequest::BadRequest(
            "a cluster needs either custodians or a static slot; give exactly one of the two",
        )
        .into());
    }
    if let Some(policy) = &req.approvals {
        policy.check_for_new_cluster(genesis.threshold, genesis.custodians.len())?;
    }
    Ok(validate_administrators_and_grants(&req.administrators, &req.grants)?)
}

/// Checks the first administrators and key users.
///
/// # Errors
/// `BadRequest` if there is no administrator, or if a key user is named twice or has no grant; `RolesExclude`.
pub fn validate_administrators_and_grants(
    administrators: &[Identity],
    grants: &[GrantRecord],
) -> Result<(), InvalidRequest> {
    if administrators.is_empty() {
        return Err(InvalidRequest::BadRequest("the request names no administrator; name at least one"));
    }

    let mut users: Vec<_> = grants.iter().map(|grant| &grant.grantee).collect();
    users.sort_unstable();
    if !users.is_sorted_by(|a, b| a < b) || grants.iter().any(|grant| grant.grants.is_empty()) {
        return Err(InvalidRequest::BadRequest(
            "a key user is named twice, or has no keys; name each key user once, with at least one key",
        ));
    }

    if users.iter().filter_map(|user| user.as_identity()).any(|user| administrators.contains(user)) {
        Err(InvalidRequest::RolesExclude)
    } else {
        Ok(())
    }
}

fn create_first_slot_for_static_key(
    file: &Secret32,
    root: &RootKey,
    lineage: &Lineage,
    drbg: &mut Drbg,
) -> Result<InitialSlot, Error> {
    let file = Secret32::copy_from(file.expose()).ok_or(InternalError("a key does not have the expected 32 bytes"))?;
    let slot = KeySlot::generate(FIRST_SLOT, SlotKind::Static, &SlotKek::from_static_key(file), root, lineage, drbg);
    Ok(InitialSlot { slot, custodians: None, shares: Vec::new() })
}

fn create_first_slot_and_deal_shares(
    genesis: &Genesis,
    root: &RootKey,
    lineage: Lineage,
    drbg: &mut Drbg,
) -> Result<InitialSlot, Error> {
    let sharing = SharingPlan {
        cluster: &genesis.cluster,
        region: &genesis.region,
        epoch: FIRST_EPOCH,
        threshold: genesis.threshold,
        custodians: &genesis.custodians,
        slot: FIRST_SLOT,
    };

    let DealtSharing { slot, custodians, shares } = sharing.create_slot_and_deal_shares(root, lineage, drbg)?;
    Ok(InitialSlot { slot, custodians: Some(custodians), shares })
}

/// The holders of the shares of one epoch, and the slot that the shares unlock.
pub(crate) struct SharingPlan<'a> {
    pub cluster: &'a Segment,
    pub region: &'a Segment,
    pub epoch: u32,
    pub threshold: u8,
    pub custodians: &'a [CustodianKeys],
    pub slot: u32,
}

pub(crate) struct DealtSharing {
    pub slot: KeySlot,
    pub custodians: Custodians,
    /// In order of index.
    pub shares: Vec<DealtShare>,
}

impl SharingPlan<'_> {
    /// Generates an unsealing key, locks a slot with it, and splits the key into shares. Then combines the shares once to check
    /// that they unlock the slot. Without this check, a fault would appear only at the next unseal.
    pub fn create_slot_and_deal_shares(
        &self,
        root: &RootKey,
        lineage: Lineage,
        drbg: &mut Drbg,
    ) -> Result<DealtSharing, Error> {
        let count = u8::try_from(self.custodians.len())
            .map_err(|_| InvalidRequest::TooManyInRequest("there are too many custodians; name up to 64"))?;
        let context =
            ShareContext::new(lineage, self.region.clone(), self.epoch, self.threshold, count).map_err(|_| {
                InvalidRequest::BadRequest(
                    "the threshold must be from 2 to the number of custodians, and there can be up to 64 custodians",
                )
            })?;

        let unsealing = Secret32::from_fresh(drbg.fresh());
        let slot_kek = SlotKek::from_unsealing_secret(&unsealing, &context, self.slot);
        let kind = SlotKind::Custodians { epoch: self.epoch };
        let slot = KeySlot::generate(self.slot, kind, &slot_kek, root, &lineage, drbg);

        let shares = share::deal(&unsealing, &context, drbg);
        let holders = self.custodians.iter().zip(&shares).map(|(keys, share)| new_holder(keys, share)).collect();
        let custodians =
            Custodians { region: self.region.clone(), epoch: self.epoch, threshold: self.threshold, holders };

        let enough = &shares[shares.len() - usize::from(self.threshold)..];
        let unusable_shares = InternalError("the new shares do not unlock their slot");
        let recombined = share::combine(enough, &context, &custodians.holders).map_err(|_| unusable_shares)?;
        let slot_kek = SlotKek::from_unsealing_secret(&recombined, &context, self.slot);
        slot.unlock_root_key(&slot_kek, &lineage, &root.commitment(&lineage)).ok_or(unusable_shares)?;

        let deal = |(keys, share): (&CustodianKeys, Share)| DealtShare {
            holder: keys.clone(),
            share,
            cluster: self.cluster.clone(),
            slot: self.slot,
        };
        let shares = self.custodians.iter().zip(shares).map(deal).collect();
        Ok(DealtSharing { slot, custodians, shares })
    }
}

fn new_holder(keys: &CustodianKeys, share: &Share) -> ShareHolder {
    ShareHolder {
        keys: keys.clone(),
        index: share.index(),
        digest: share.digest(),
        proof_key: share.public_proof_key(),
    }
}

fn sign_first_config(
    req: &ClusterInit,
    locked: &InitialSlot,
    root: &RootKey,
    lineage: Lineage,
    keyring_value: &[u8],
    keyring: &Keyring,
) -> SignedConfig {
    // Without custodians there is no such record, and the cluster config holds the hash of empty input.
    let custodians = locked.custodians.as_ref().map(Canonical::to_bytes).unwrap_or_default();

    keyring.sign_config(ClusterConfig {
        lineage,
        generation: FIRST_GENERATION,
        number: 0,
        previous: Digest([0; 32]),
        root: root.number(),
        seal_epoch: 0,
        txn_key: keyring.public_txn_key(),
        root_commitment: root.commitment(&lineage),
        slots: slots_digest(std::slice::from_ref(&locked.slot)),
        member_list: sha256(&[&req.signed_genesis.genesis.member_list.to_bytes()]),
        custodians: sha256(&[&custodians]),
        keyring: sha256(&[keyring_value]),
        mandate: None,
        resharing: None,
    })
}

/// One role binding for each administrator and custodian. A person may be both.
fn initial_role_bindings(req: &ClusterInit) -> BTreeMap<Identity, RoleBinding> {
    let administrators = req.administrators.iter().map(|identity| (identity, RoleKind::Administrator));
    let custodians = req.signed_genesis.genesis.custodians.iter().map(|keys| (&keys.identity, RoleKind::Custodian));

    let mut all = BTreeMap::new();
    for (identity, kind) in administrators.chain(custodians) {
        let none = || RoleBinding { identity: identity.clone(), roles: RoleSet::default() };
        let role_binding = all.entry(identity.clone()).or_insert_with(none);
        role_binding.roles = role_binding.roles.with(kind);
    }
    all
}
