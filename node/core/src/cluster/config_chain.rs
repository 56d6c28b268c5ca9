//! Verifies a cluster's genesis, config chain and member list. A node starts from the lineage that it pinned and checks each config.

use crate::cluster::config::{ClusterConfig, SignedConfig};
use crate::cluster::member_list::{Genesis, MemberList, SignedGenesis};
use crate::codec::Canonical;
use crate::crypto;
use crate::custody::mandate::Mandate;
use crate::name::{Digest, Lineage, VerifyingKey};
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;
use crate::txn::{Txn, TxnBatch};
use std::collections::{BTreeMap, VecDeque};

/// The chain so far. Empty before init.
#[derive(Clone, Default)]
pub struct ConfigChain {
    signed_genesis: Option<SignedGenesis>,
    head: Option<SignedConfig>,
    /// Every transaction key that a config named, by number.
    txn_keys: BTreeMap<u32, VerifyingKey>,
    member_list: Option<MemberList>,
    /// SHA-256 of the newest configs, the newest last, at most [`RECENT_CONFIGS_MAX`].
    recent_digests: VecDeque<Digest>,
    /// Maps each generation to the digest of the mandate that began it. The first generation has no mandate.
    mandates: BTreeMap<u64, Digest>,
    /// The epoch of the current shares. It is 0 before init, and is incremented whenever new shares replace the old ones.
    share_epoch: u32,
    /// True if a mandate in the chain is only for a restore rehearsal.
    rehearsal: bool,
}

impl ConfigChain {
    /// Builds the chain from an init batch. Checks every rule of init except the batch's own signature.
    pub fn from_init_batch(batch: &TxnBatch, txn: &Txn) -> Option<ConfigChain> {
        let chain = ConfigChain::from_init_txn(txn)?;
        let head = &chain.head.as_ref()?.config;
        let mine = chain.lineage()? == batch.lineage && head.generation == batch.generation;
        (mine && head.txn_key.number == batch.signer && txn.deletes.is_empty()).then_some(chain)
    }

    /// Reads genesis, first config and member list from an init transaction, and checks them against each other.
    pub fn from_init_txn(txn: &Txn) -> Option<ConfigChain> {
        let signed_genesis =
            SignedGenesis::from_bytes(find_put_value(txn, &RecordKey::singleton(Table::Genesis))?).ok()?;
        let signed_config =
            SignedConfig::from_bytes(find_put_value(txn, &RecordKey::from_number(Table::ClusterConfig, 0))?).ok()?;
        let member_list = find_put_value(txn, &RecordKey::singleton(Table::MemberList))?;
        let others = txn.puts.iter().filter(|p| p.key.table == Table::ClusterConfig).count();
        let whole = others == 1 && member_list == signed_genesis.genesis.member_list.to_bytes();
        ConfigChain::from_genesis(signed_genesis, signed_config).filter(|_| whole)
    }

    /// Begins a chain from a countersigned genesis and the first config.
    pub fn from_genesis(signed_genesis: SignedGenesis, signed_config: SignedConfig) -> Option<ConfigChain> {
        let genesis = &signed_genesis.genesis;
        let config = &signed_config.config;

        let is_first =
            config.number == 0 && config.previous == Digest([0; 32]) && config.lineage == compute_lineage(genesis);
        let names_member_list = config.member_list == crypto::sha256(&[&genesis.member_list.to_bytes()]);
        let has_genesis_key = config.txn_key.public == genesis.txn_public && config.generation == FIRST_GENERATION;
        let is_signed = crypto::verify(&genesis.txn_public, &config.signed_bytes(), &signed_config.signature);
        if !(is_first
            && names_member_list
            && has_genesis_key
            && is_signed
            && is_countersigned_by_all_members(&signed_genesis))
        {
            return None;
        }

        Some(ConfigChain {
            txn_keys: BTreeMap::from([(config.txn_key.number, config.txn_key.public)]),
            member_list: Some(genesis.member_list.clone()),
            signed_genesis: Some(signed_genesis),
            recent_digests: VecDeque::from([crypto::sha256(&[&signed_config.to_bytes()])]),
            mandates: BTreeMap::new(),
            share_epoch: FIRST_SHARE_EPOCH,
            rehearsal: false,
            head: Some(signed_config),
        })
    }

    /// Verifies all stored configs, starting at the genesis. Also verifies that the newest config names the given member list. The
    /// error says what is wrong.
    pub fn verify_from_genesis(
        signed_genesis: SignedGenesis,
        configs: Vec<SignedConfig>,
        member_list: MemberList,
    ) -> Result<ConfigChain, &'static str> {
        let mut configs = configs.into_iter();
        let first = configs.next().and_then(|signed_config| ConfigChain::from_genesis(signed_genesis, signed_config));
        let chain = first.and_then(|first| first.with_configs(configs.collect())).ok_or(BROKEN)?;
        chain.with_member_list(member_list).ok_or("the member list is not the one that the cluster config names")
    }

    /// Appends these configs. The result is valid only after [`ConfigChain::with_member_list`] has checked the member
    /// list that the last one names.
    pub fn with_configs(&self, configs: Vec<SignedConfig>) -> Option<ConfigChain> {
        configs.into_iter().try_fold(self.clone(), |chain, signed_config| chain.with_next_config(signed_config))
    }

    /// Sets the member list that the newest config names. If that config begins a generation, the list may contain only the members
    /// that the config's mandate names. This rule is not checked for earlier configs, because their member lists are not available.
    /// The state machine never accepts a config that breaks the rule.
    pub fn with_member_list(self, member_list: MemberList) -> Option<ConfigChain> {
        let config = &self.head.as_ref()?.config;
        let named = config.member_list == crypto::sha256(&[&member_list.to_bytes()]);
        let left = |mandate: &Mandate| member_list.is_reduced_to_survivor(&mandate.survivor, &mandate.stay);
        let alone = config.mandate.as_ref().is_none_or(|signed| left(&signed.mandate));
        (named && alone).then_some(ConfigChain { member_list: Some(member_list), ..self })
    }

    pub fn config_count(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.config.number + 1)
    }

    /// Returns the rank used to choose between two chains of the same cluster: the higher rank wins. A later generation ranks higher.
    /// Within a generation, the longer chain ranks higher. The chain of a restore rehearsal ranks below the real cluster's chain.
    pub fn precedence_rank(&self) -> (u64, u64) {
        (if self.rehearsal { 0 } else { self.generation() }, self.config_count())
    }

    /// True if the chain belongs to a restore rehearsal. Other nodes must not treat such a chain as the real state of the cluster.
    pub fn is_rehearsal(&self) -> bool {
        self.rehearsal
    }

    /// Returns the current generation, or 0 before init.
    pub fn generation(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.config.generation)
    }

    /// SHA-256 of the newest config.
    pub fn newest_config_digest(&self) -> Option<Digest> {
        self.recent_digests.back().copied()
    }

    /// True if this is the digest of one of the newest [`RECENT_CONFIGS_MAX`] configs.
    pub fn has_recent_config(&self, config_digest: &Digest) -> bool {
        self.recent_digests.contains(config_digest)
    }

    /// The first generation for which the two chains have different mandates.
    pub fn first_forked_generation(&self, other: &ConfigChain) -> Option<u64> {
        let differs = |(generation, mandate): &(&u64, &Digest)| {
            other.mandates.get(generation).is_some_and(|theirs| theirs != *mandate)
        };
        self.mandates.iter().find(differs).map(|(generation, _)| *generation)
    }

    /// True if the transaction leaves the chain valid.
    pub fn accepts_txn(&self, txn: &Txn) -> bool {
        let deletes = txn.deletes.iter().any(|key| CHAIN_TABLES.contains(&key.table));
        !deletes && (!ConfigChain::is_written_by(txn) || self.with_txn(txn).is_some())
    }

    /// True if the transaction writes to a table of the chain. If it does not, [`ConfigChain::with_txn`] would return an unchanged copy.
    pub fn is_written_by(txn: &Txn) -> bool {
        txn.puts.iter().any(|put| CHAIN_TABLES.contains(&put.key.table))
    }

    /// Returns the chain after the transaction, including any config that it writes. Returns None if the transaction breaks a rule.
    pub fn with_txn(&self, txn: &Txn) -> Option<ConfigChain> {
        if txn.puts.iter().any(|put| put.key.table == Table::Genesis) {
            return None;
        }

        let mut config_puts = txn.puts.iter().filter(|put| put.key.table == Table::ClusterConfig);
        let mut member_list_puts = txn.puts.iter().filter(|put| put.key.table == Table::MemberList);
        let Some(put) = config_puts.next() else {
            return member_list_puts.next().is_none().then(|| self.clone());
        };

        let signed_config = SignedConfig::from_bytes(&put.value).ok()?;
        let is_only_config_and_in_place = put.key
            == RecordKey::from_number(Table::ClusterConfig, signed_config.config.number)
            && config_puts.next().is_none();
        let member_list_digest = signed_config.config.member_list;
        let mandate = signed_config.config.mandate.clone();
        let mut chain = self.with_next_config(signed_config).filter(|_| is_only_config_and_in_place)?;

        match member_list_puts.next() {
            Some(put) => {
                chain.member_list = Some(self.verify_next_member_list(&put.key, &put.value, member_list_digest)?)
            }
            // A mandate changes the member list, so the transaction must contain the new one.
            None if mandate.is_some() => return None,
            // A config can name another member list only if the transaction contains that list.
            None if self.head.as_ref()?.config.member_list != member_list_digest => return None,
            None => (),
        }

        let has_only_survivors = |Mandate { survivor, stay, .. }: &Mandate| {
            chain.member_list.as_ref().is_some_and(|member_list| member_list.is_reduced_to_survivor(survivor, stay))
        };
        let obeys_mandate = mandate.is_none_or(|signed| has_only_survivors(&signed.mandate));
        (obeys_mandate && member_list_puts.next().is_none()).then_some(chain)
    }

    fn verify_next_member_list(&self, key: &RecordKey, value: &[u8], digest: Digest) -> Option<MemberList> {
        let member_list = MemberList::from_bytes(value).ok()?;
        let named = *key == RecordKey::singleton(Table::MemberList) && crypto::sha256(&[value]) == digest;
        (named && self.member_list.as_ref()?.is_valid_successor(&member_list)).then_some(member_list)
    }

    fn with_next_config(&self, signed_config: SignedConfig) -> Option<ConfigChain> {
        let head = self.head.as_ref()?;
        let next = &signed_config.config;
        let before = &head.config;

        let follows_head = next.number == before.number + 1 && next.previous == crypto::sha256(&[&head.to_bytes()]);
        let continues_cluster = next.lineage == before.lineage
            && self.generation_required_of_next_config(next) == Some(next.generation)
            && self.has_authorized_custodians(next);
        let has_same_or_next_key =
            next.txn_key == before.txn_key || next.txn_key.number == before.txn_key.number.wrapping_add(1);
        let never_goes_back = next.seal_epoch >= before.seal_epoch && next.root >= before.root;
        let is_signed = crypto::verify(&before.txn_key.public, &next.signed_bytes(), &signed_config.signature);
        if !(follows_head
            && continues_cluster
            && has_same_or_next_key
            && never_goes_back
            && is_signed
            && has_valid_survivor_signature(&signed_config))
        {
            return None;
        }

        let mut chain = self.clone();
        chain.txn_keys.insert(next.txn_key.number, next.txn_key.public);
        if let Some(signed) = &next.mandate {
            chain.mandates.insert(next.generation, signed.mandate.digest());
            chain.rehearsal |= signed.mandate.is_rehearsal();
        }
        if let Some(signed) = &next.resharing {
            chain.share_epoch = signed.resharing.next.epoch;
        }

        if chain.recent_digests.len() >= RECENT_CONFIGS_MAX {
            chain.recent_digests.pop_front();
        }
        chain.recent_digests.push_back(crypto::sha256(&[&signed_config.to_bytes()]));
        chain.head = Some(signed_config);
        Some(chain)
    }

    /// Returns the generation that the config `next` must have. Without a mandate, this is the current generation. With a valid mandate,
    /// it is the following generation. Returns None if the mandate is invalid.
    fn generation_required_of_next_config(&self, next: &ClusterConfig) -> Option<u64> {
        let before = &self.head.as_ref()?.config;
        match &next.mandate {
            None => Some(before.generation),
            Some(mandate) => mandate.is_valid_for_chain(self).then_some(mandate.mandate.generation),
        }
    }

    /// True if the custodians are unchanged, or if the current ones consented to the change.
    fn has_authorized_custodians(&self, next: &ClusterConfig) -> bool {
        let same = self.head.as_ref().is_some_and(|head| head.config.custodians == next.custodians);
        next.resharing.as_ref().map_or(same, |signed| signed.authorizes_next_config(self, next))
    }

    /// The epoch of the shares that open the cluster.
    pub fn share_epoch(&self) -> u32 {
        self.share_epoch
    }

    /// The newest config.
    pub fn newest_config(&self) -> Option<&SignedConfig> {
        self.head.as_ref()
    }

    /// The transaction key with this number, current or earlier.
    pub fn txn_key(&self, number: u32) -> Option<VerifyingKey> {
        self.txn_keys.get(&number).copied()
    }

    /// The newest member list.
    pub fn member_list(&self) -> Option<&MemberList> {
        self.member_list.as_ref()
    }

    pub fn signed_genesis(&self) -> Option<&SignedGenesis> {
        self.signed_genesis.as_ref()
    }

    pub fn lineage(&self) -> Option<Lineage> {
        self.signed_genesis.as_ref().map(|f| compute_lineage(&f.genesis))
    }

    /// Returns the time at which the cluster was initialized. Cluster time starts at this value.
    pub fn initialized_at(&self) -> UnixMs {
        self.signed_genesis.as_ref().map_or(UnixMs(0), |f| f.genesis.initialized_at)
    }
}

/// The lineage of a genesis: SHA-256 of the bytes that are countersigned.
pub fn compute_lineage(genesis: &Genesis) -> Lineage {
    Lineage(crypto::sha256(&[&genesis.signed_bytes()]).0)
}

/// Formats a lineage as five groups of five digits, so that people can compare it by reading it aloud.
pub fn spoken_fingerprint(lineage: &Lineage) -> String {
    let digest = crypto::sha256(&[ALOUD_DOMAIN, &lineage.0]);
    let group = |four: &[u8]| four.iter().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte)) % 100_000;
    let groups = digest.0.chunks(4).take(5).map(|four| format!("{:05}", group(four)));
    groups.collect::<Vec<_>>().join(" ")
}

const ALOUD_DOMAIN: &[u8] = b"claviger/v1/aloud\0";

/// True if the signers are exactly the members of the first member list, in the same order as in that list.
fn is_countersigned_by_all_members(signed_genesis: &SignedGenesis) -> bool {
    let members = &signed_genesis.genesis.member_list.members;
    let countersignatures = &signed_genesis.countersignatures;
    let bytes = signed_genesis.genesis.signed_bytes();

    members.len() == countersignatures.len()
        && members.iter().zip(countersignatures).all(|(member, signed)| {
            member.node == signed.node && crypto::verify(&member.key, &bytes, &signed.signature)
        })
}

/// A config that begins a generation must have the survivor's signature. Every other config must not have a survivor's signature.
fn has_valid_survivor_signature(signed_config: &SignedConfig) -> bool {
    let signed_by = |key| {
        signed_config
            .survivor
            .is_some_and(|survivor| crypto::verify(key, &signed_config.config.signed_bytes(), &survivor))
    };
    signed_config
        .config
        .mandate
        .as_ref()
        .map_or(signed_config.survivor.is_none(), |signed| signed_by(&signed.mandate.survivor.key))
}

fn find_put_value<'a>(txn: &'a Txn, key: &RecordKey) -> Option<&'a [u8]> {
    txn.puts.iter().find(|put| put.key == *key).map(|put| &put.value[..])
}

const BROKEN: &str = "the config chain is broken";
/// Tables that only a new config may change.
const CHAIN_TABLES: [Table; 3] = [Table::ClusterConfig, Table::Genesis, Table::MemberList];
/// A mandate must name a config that is among this many newest configs. The named config does not have to be the very newest,
/// because the survivor's log can hold configs that were not yet applied when the mandate was requested. The number of unapplied
/// configs stays below this limit, because each config needs a majority.
pub const RECENT_CONFIGS_MAX: usize = 64;
/// The generation of a new cluster. Recover, restore and promotion increment it.
const FIRST_GENERATION: u64 = 1;
const FIRST_SHARE_EPOCH: u32 = 1;
