//! Genesis, config chain and member list: how a node verifies its cluster, config by config, from the lineage that it pinned.

use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::codec::Canonical;
use crate::crypto;
use crate::custody::recovery_grant::RecoveryGrant;
use crate::member_list::{Genesis, MemberList, SignedGenesis};
use crate::name::{Digest, Lineage, VerifyingKey};
use crate::record::{RecordKey, Table};
use crate::time::UnixMs;
use crate::txn::{Batch, Txn};
use std::collections::{BTreeMap, VecDeque};

/// The chain so far. Empty before init.
#[derive(Clone, Default)]
pub struct ConfigChain {
    founding: Option<SignedGenesis>,
    head: Option<SignedConfig>,
    /// Every transaction key that a config named, by number.
    txn_keys: BTreeMap<u32, VerifyingKey>,
    roster: Option<MemberList>,
    /// SHA-256 of the newest configs, the newest last, at most [`RECENT_CONFIGS_MAX`].
    trail: VecDeque<Digest>,
    /// Digest of the mandate that began each generation but the first.
    mandates: BTreeMap<u64, Digest>,
    /// Incremented when new shares replace those that opened the cluster; 0 before init.
    share_epoch: u32,
    /// True if a mandate in the chain is only for a restore rehearsal.
    rehearsal: bool,
}

impl ConfigChain {
    /// The chain that an init batch begins. Checks every rule of init except the batch's own signature.
    pub fn init(batch: &Batch, txn: &Txn) -> Option<ConfigChain> {
        let chain = ConfigChain::of_founding(txn)?;
        let head = &chain.head.as_ref()?.header;
        let mine = chain.lineage()? == batch.lineage && head.generation == batch.generation;
        (mine && head.txn_key.number == batch.signer && txn.deletes.is_empty()).then_some(chain)
    }

    /// Reads genesis, first config and member list from an init transaction, and checks them against each other.
    pub fn of_founding(txn: &Txn) -> Option<ConfigChain> {
        let founding = SignedGenesis::from_bytes(value(txn, &RecordKey::only(Table::Genesis))?).ok()?;
        let link = SignedConfig::from_bytes(value(txn, &RecordKey::numbered(Table::ClusterConfig, 0))?).ok()?;
        let roster = value(txn, &RecordKey::only(Table::MemberList))?;
        let others = txn.puts.iter().filter(|p| p.key.table == Table::ClusterConfig).count();
        let whole = others == 1 && roster == founding.genesis.roster.to_bytes();
        ConfigChain::begin(founding, link).filter(|_| whole)
    }

    /// Begins a chain with its first config, under a countersigned genesis.
    pub fn begin(founding: SignedGenesis, link: SignedConfig) -> Option<ConfigChain> {
        let genesis = &founding.genesis;
        let header = &link.header;
        let first = header.number == 0 && header.previous == Digest([0; 32]) && header.lineage == lineage_of(genesis);
        let named = header.roster == crypto::sha256(&[&genesis.roster.to_bytes()]);
        let keyed = header.txn_key.public == genesis.txn_public && header.generation == FIRST_GENERATION;
        let signed = crypto::verify(&genesis.txn_public, &header.signed_bytes(), &link.signature);
        if !(first && named && keyed && signed && countersigned(&founding)) {
            return None;
        }
        Some(ConfigChain {
            txn_keys: BTreeMap::from([(header.txn_key.number, header.txn_key.public)]),
            roster: Some(genesis.roster.clone()),
            founding: Some(founding),
            trail: VecDeque::from([crypto::sha256(&[&link.to_bytes()])]),
            mandates: BTreeMap::new(),
            share_epoch: FIRST_SHARE_EPOCH,
            rehearsal: false,
            head: Some(link),
        })
    }

    /// Verifies the stored configs from the genesis on, and the member list that the newest one names. The error says what is
    /// wrong.
    pub fn walk(
        founding: SignedGenesis,
        links: Vec<SignedConfig>,
        roster: MemberList,
    ) -> Result<ConfigChain, &'static str> {
        let mut links = links.into_iter();
        let first = links.next().and_then(|link| ConfigChain::begin(founding, link));
        let chain = first.and_then(|first| first.longer(links.collect())).ok_or(BROKEN)?;
        chain.named(roster).ok_or("the roster is not the one that the header names")
    }

    /// Appends these configs. The result is valid only after [`ConfigChain::with_member_list`] has checked the member
    /// list that the last one names.
    pub fn longer(&self, links: Vec<SignedConfig>) -> Option<ConfigChain> {
        links.into_iter().try_fold(self.clone(), |chain, link| chain.extend(link))
    }

    /// Sets the member list that the newest config names. If that config begins a generation, the list may contain only
    /// the members that its mandate names. For earlier configs this cannot be checked without their member lists, but
    /// no state machine accepts a config that breaks the rule.
    pub fn named(self, roster: MemberList) -> Option<ConfigChain> {
        let header = &self.head.as_ref()?.header;
        let named = header.roster == crypto::sha256(&[&roster.to_bytes()]);
        let left = |mandate: &RecoveryGrant| roster.is_left_to(&mandate.survivor, &mandate.stay);
        let alone = header.mandate.as_ref().is_none_or(|signed| left(&signed.mandate));
        (named && alone).then_some(ConfigChain { roster: Some(roster), ..self })
    }

    pub fn length(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.header.number + 1)
    }

    /// Of two chains of one cluster, the higher rank wins: the later generation or, in the same generation, the longer
    /// chain. A rehearsal ranks below the cluster that it copies.
    pub fn rank(&self) -> (u64, u64) {
        (if self.rehearsal { 0 } else { self.generation() }, self.length())
    }

    /// True if the chain belongs to a restore rehearsal. Other nodes must not take it for the state of the cluster.
    pub fn is_rehearsal(&self) -> bool {
        self.rehearsal
    }

    /// 0 before init.
    pub fn generation(&self) -> u64 {
        self.head.as_ref().map_or(0, |head| head.header.generation)
    }

    /// SHA-256 of the newest config.
    pub fn head_digest(&self) -> Option<Digest> {
        self.trail.back().copied()
    }

    /// True if this is the digest of one of the newest [`RECENT_CONFIGS_MAX`] configs.
    pub fn has_lately(&self, link: &Digest) -> bool {
        self.trail.contains(link)
    }

    /// The first generation for which the two chains have different mandates.
    pub fn torn_from(&self, other: &ConfigChain) -> Option<u64> {
        let differs = |(generation, mandate): &(&u64, &Digest)| {
            other.mandates.get(generation).is_some_and(|theirs| theirs != *mandate)
        };
        self.mandates.iter().find(differs).map(|(generation, _)| *generation)
    }

    /// True if the transaction leaves the chain valid.
    pub fn follows(&self, txn: &Txn) -> bool {
        let deletes = txn.deletes.iter().any(|key| CHAIN_TABLES.contains(&key.table));
        let touches = txn.puts.iter().any(|put| CHAIN_TABLES.contains(&put.key.table));
        !deletes && (!touches || self.with(txn).is_some())
    }

    /// The chain after a transaction, with the config that the transaction puts, if any. None if it breaks a rule.
    pub fn with(&self, txn: &Txn) -> Option<ConfigChain> {
        if txn.puts.iter().any(|put| put.key.table == Table::Genesis) {
            return None;
        }
        let mut headers = txn.puts.iter().filter(|put| put.key.table == Table::ClusterConfig);
        let mut roster = txn.puts.iter().filter(|put| put.key.table == Table::MemberList);
        let Some(put) = headers.next() else {
            return roster.next().is_none().then(|| self.clone());
        };
        let link = SignedConfig::from_bytes(&put.value).ok()?;
        let placed =
            put.key == RecordKey::numbered(Table::ClusterConfig, link.header.number) && headers.next().is_none();
        let (roster_digest, mandate) = (link.header.roster, link.header.mandate.clone());
        let mut chain = self.extend(link).filter(|_| placed)?;
        match roster.next() {
            Some(put) => chain.roster = Some(self.newer_roster(&put.key, &put.value, roster_digest)?),
            // A mandate changes the member list, so the transaction must contain the new one.
            None if mandate.is_some() => return None,
            // A config can name another member list only if the transaction contains that list.
            None if self.head.as_ref()?.header.roster != roster_digest => return None,
            None => (),
        }
        let left = |RecoveryGrant { survivor, stay, .. }: &RecoveryGrant| {
            chain.roster.as_ref().is_some_and(|roster| roster.is_left_to(survivor, stay))
        };
        let alone = mandate.is_none_or(|signed| left(&signed.mandate));
        (alone && roster.next().is_none()).then_some(chain)
    }

    fn newer_roster(&self, key: &RecordKey, value: &[u8], digest: Digest) -> Option<MemberList> {
        let roster = MemberList::from_bytes(value).ok()?;
        let named = *key == RecordKey::only(Table::MemberList) && crypto::sha256(&[value]) == digest;
        (named && self.roster.as_ref()?.leads_to(&roster)).then_some(roster)
    }

    fn extend(&self, link: SignedConfig) -> Option<ConfigChain> {
        let (head, next) = (self.head.as_ref()?, &link.header);
        let before = &head.header;
        let placed = next.number == before.number + 1 && next.previous == crypto::sha256(&[&head.to_bytes()]);
        let same = next.lineage == before.lineage
            && self.generation_after(next) == Some(next.generation)
            && self.keeps_its_custodians(next);
        let renewed = next.txn_key.number == before.txn_key.number.wrapping_add(1);
        let keyed = next.txn_key == before.txn_key || renewed;
        let later = next.seal_epoch >= before.seal_epoch && next.root >= before.root;
        let signed = crypto::verify(&before.txn_key.public, &next.signed_bytes(), &link.signature);
        if !(placed && same && keyed && later && signed && is_begun_by_the_survivor(&link)) {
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
        if chain.trail.len() >= TRAIL_LINKS {
            chain.trail.pop_front();
        }
        chain.trail.push_back(crypto::sha256(&[&link.to_bytes()]));
        chain.head = Some(link);
        Some(chain)
    }

    /// The generation that the next config must have: the current one, or the next one if it carries a valid mandate.
    fn generation_after(&self, next: &ClusterConfig) -> Option<u64> {
        let before = &self.head.as_ref()?.header;
        match &next.mandate {
            None => Some(before.generation),
            Some(mandate) => mandate.follows(self).then_some(mandate.mandate.generation),
        }
    }

    /// True if the custodians are unchanged, or if the current ones consented to the change.
    fn keeps_its_custodians(&self, next: &ClusterConfig) -> bool {
        let same = self.head.as_ref().is_some_and(|head| head.header.custodians == next.custodians);
        next.resharing.as_ref().map_or(same, |signed| signed.allows(self, next))
    }

    /// The epoch of the shares that open the cluster.
    pub fn share_epoch(&self) -> u32 {
        self.share_epoch
    }

    /// The newest config.
    pub fn head(&self) -> Option<&SignedConfig> {
        self.head.as_ref()
    }

    /// The transaction key with this number, current or earlier.
    pub fn txn_key(&self, number: u32) -> Option<VerifyingKey> {
        self.txn_keys.get(&number).copied()
    }

    /// The newest member list.
    pub fn roster(&self) -> Option<&MemberList> {
        self.roster.as_ref()
    }

    pub fn signed_genesis(&self) -> Option<&SignedGenesis> {
        self.founding.as_ref()
    }

    pub fn lineage(&self) -> Option<Lineage> {
        self.founding.as_ref().map(|f| lineage_of(&f.genesis))
    }

    /// Cluster time starts here.
    pub fn initialized_at(&self) -> UnixMs {
        self.founding.as_ref().map_or(UnixMs(0), |f| f.genesis.initialized_at)
    }
}

/// The lineage of a genesis: SHA-256 of the bytes that are countersigned.
pub fn lineage_of(genesis: &Genesis) -> Lineage {
    Lineage(crypto::sha256(&[&genesis.signed_bytes()]).0)
}

/// Five groups of five digits, for people who compare a lineage by voice.
pub fn read_aloud(lineage: &Lineage) -> String {
    let digest = crypto::sha256(&[ALOUD_DOMAIN, &lineage.0]);
    let group = |four: &[u8]| four.iter().fold(0_u64, |sum, byte| (sum << 8) | u64::from(*byte)) % 100_000;
    let groups = digest.0.chunks(4).take(5).map(|four| format!("{:05}", group(four)));
    groups.collect::<Vec<_>>().join(" ")
}

const ALOUD_DOMAIN: &[u8] = b"claviger/v1/aloud\0";

/// True if exactly the members of the first member list have signed, in its order.
fn countersigned(founding: &SignedGenesis) -> bool {
    let (members, bytes) = (&founding.genesis.roster.members, founding.genesis.signed_bytes());
    let pairs = members.iter().zip(&founding.countersignatures);
    members.len() == founding.countersignatures.len()
        && pairs.into_iter().all(|(m, c)| m.node == c.node && crypto::verify(&m.key, &bytes, &c.signature))
}

/// A config that begins a generation must have the survivor's signature. Any other must have none.
fn is_begun_by_the_survivor(link: &SignedConfig) -> bool {
    let signed_by =
        |key| link.survivor.is_some_and(|survivor| crypto::verify(key, &link.header.signed_bytes(), &survivor));
    link.header.mandate.as_ref().map_or(link.survivor.is_none(), |signed| signed_by(&signed.mandate.survivor.key))
}

fn value<'a>(txn: &'a Txn, key: &RecordKey) -> Option<&'a [u8]> {
    txn.puts.iter().find(|put| put.key == *key).map(|put| &put.value[..])
}

const BROKEN: &str = "the header chain is broken";
/// Tables that only a new config may change.
const CHAIN_TABLES: [Table; 3] = [Table::ClusterConfig, Table::Genesis, Table::MemberList];
/// A mandate may name a config that is this far back. A survivor's log may hold configs that it had not applied when
/// the mandate was requested, but fewer than this, because each one takes a majority.
pub const TRAIL_LINKS: usize = 64;
/// The generation of a new cluster. Recover, restore and promotion increment it.
const FIRST_GENERATION: u64 = 1;
const FIRST_SHARE_EPOCH: u32 = 1;
