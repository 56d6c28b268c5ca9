//! The identity that is stored in a data folder: its node, its disk, its cluster, and how often the node has started on
//! it.

use crate::machine::{ConfigChain, compute_lineage};
use crate::peers::NewerChain;
use crate::state_copy::AFTER_ALL_KEYS;
use crate::{LedgerConfig, PinRefused, StartFailed, recovery, rollback_check};
use claviger_core::cluster::address::AddressAnnouncement;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::{ACTIVE_MEMBERS_MAX, Genesis, MemberList, MemberRole, SignedGenesis};
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::name::{DiskId, Lineage, NodeId};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const IDENTITY_KEY: &[u8] = b"node";
const GENESIS_KEY: &[u8] = b"genesis";
/// If this key is present, the next start clears everything except `IDENTITY_KEY`.
const ABANDONED_KEY: &[u8] = b"abandoned";
/// Key of the config chain that this node received when it joined. The value is needed until the node's records contain that chain.
const CHAIN_KEY: &[u8] = b"chain";
/// The addresses that the other nodes have announced.
const ANNOUNCEMENTS_KEY: &[u8] = b"announced";
const FORMAT: u16 = 1;
/// Maximum number of configs in a stored chain.
const CONFIGS_MAX: usize = 1 << 20;

/// The value stored at `IDENTITY_KEY`. It says which node and which disk the data folder belongs to.
pub(crate) struct FolderIdentity {
    node: NodeId,
    pub disk: DiskId,
    /// How often the node has started on this disk.
    pub incarnation: u64,
}

impl Canonical for FolderIdentity {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.node.0).raw(&self.disk.0).u64(self.incarnation);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("the node's identity record has an unknown format"));
        }
        Ok(FolderIdentity { node: NodeId::read(r)?, disk: DiskId::read(r)?, incarnation: r.u64()? })
    }
}

/// The contents of the data folder at startup, before the node writes to it.
pub(crate) struct FolderContents {
    identity: Option<FolderIdentity>,
    genesis: Option<Genesis>,
    abandoned: bool,
}

impl FolderContents {
    /// Fails unless the folder is new, or belongs to this node and cluster.
    pub fn read_and_check_identity(config: &LedgerConfig, disk: &dyn Disk) -> Result<FolderContents, StartFailed> {
        let damaged =
            |cause| StartFailed::Damaged(format!("the node's identity or genesis cannot be decoded: {cause}"));
        let read = |key| disk.read(Space::Node, key).map_err(StartFailed::Disk);
        let identity = read(IDENTITY_KEY)?.map(|b| FolderIdentity::from_bytes(&b)).transpose().map_err(damaged)?;
        let genesis = read(GENESIS_KEY)?.map(|b| Genesis::from_bytes(&b)).transpose().map_err(damaged)?;

        if let Some(found) = identity.as_ref().map(|identity| identity.node).filter(|found| *found != config.node) {
            return Err(StartFailed::OtherNode { found });
        }
        if let Some(found) = genesis.as_ref().map(|g| &g.cluster).filter(|found| **found != config.cluster) {
            return Err(StartFailed::OtherCluster { found: found.clone() });
        }

        if config.is_witness && identity.as_ref().is_some_and(|identity| !identity.disk.is_witness()) {
            return Err(StartFailed::NotWitness);
        }

        Ok(FolderContents { identity, genesis, abandoned: read(ABANDONED_KEY)?.is_some() })
    }

    /// Returns the stored identity, or `None` if the data folder is new.
    pub fn identity(&self) -> Option<&FolderIdentity> {
        self.identity.as_ref()
    }

    pub fn pinned_lineage(&self) -> Option<Lineage> {
        self.genesis.as_ref().map(compute_lineage)
    }

    /// True if everything except `IDENTITY_KEY` must be cleared.
    pub fn is_genesis_abandoned(&self) -> bool {
        self.abandoned
    }
}

/// The data folder, after the check that it belongs to this node.
pub(crate) struct NodeFiles {
    disk: Arc<dyn Disk>,
    identity: FolderIdentity,
    genesis: Mutex<Option<Genesis>>,
    /// If set, the next start clears everything except `IDENTITY_KEY`.
    abandoned: AtomicBool,
}

/// Methods that change the genesis must be called one at a time.
impl NodeFiles {
    /// Accepts a folder for this node, and increments the start count. If the folder is new, `new` becomes the disk's id.
    pub async fn open_and_count_start(
        contents: FolderContents,
        node: NodeId,
        new: DiskId,
        disk: Arc<dyn Disk>,
    ) -> Result<NodeFiles, DiskFailed> {
        let identity = match contents.identity() {
            Some(before) => FolderIdentity { node, disk: before.disk, incarnation: before.incarnation + 1 },
            None => FolderIdentity { node, disk: new, incarnation: 1 },
        };

        let mut batch = Batch::default();
        if contents.abandoned {
            clear_all_but_identity(&mut batch);
        }
        batch.put(Space::Node, IDENTITY_KEY, identity.to_bytes());
        disk.write(batch).await?;

        Ok(NodeFiles { disk, identity, genesis: Mutex::new(contents.genesis), abandoned: AtomicBool::new(false) })
    }

    pub fn disk_id(&self) -> DiskId {
        self.identity.disk
    }

    /// How often the node has started on this disk.
    pub fn start_count(&self) -> u64 {
        self.identity.incarnation
    }

    pub fn pinned_genesis(&self) -> Option<Genesis> {
        self.genesis.lock().clone()
    }

    /// Pins a genesis. The member list in the genesis must contain this node with this disk.
    pub async fn pin_genesis(&self, cluster: &LedgerConfig, genesis: &Genesis) -> Result<(), PinRefused> {
        if self.abandoned.load(Ordering::SeqCst) {
            return Err(PinRefused::InitBegun);
        }
        if let Some(pinned) = self.pinned_genesis() {
            return if pinned == *genesis { Ok(()) } else { Err(PinRefused::OtherGenesis) };
        }
        if genesis.cluster != cluster.cluster {
            return Err(PinRefused::OtherCluster);
        }
        if genesis.member_list.member(self.identity.node).is_none_or(|me| me.disk != self.identity.disk) {
            return Err(PinRefused::NotMember);
        }

        let mut batch = Batch::default();
        batch.put(Space::Node, GENESIS_KEY, genesis.to_bytes());
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = Some(genesis.clone());
        Ok(())
    }

    /// Pins the genesis of a cluster that this node joins. This node must be in the newest member list, but need not be in the
    /// genesis's list.
    pub async fn pin_genesis_for_join(
        &self,
        cluster: &LedgerConfig,
        newer_chain: &NewerChain,
        announced: &[AddressAnnouncement],
    ) -> Result<Genesis, PinRefused> {
        let genesis = &newer_chain.chain.signed_genesis().ok_or(PinRefused::NotMember)?.genesis;
        if self.pinned_genesis().is_some_and(|pinned| pinned != *genesis) {
            return Err(PinRefused::OtherGenesis);
        }
        if genesis.cluster != cluster.cluster {
            return Err(PinRefused::OtherCluster);
        }

        let member = newer_chain.chain.member_list().and_then(|member_list| member_list.member(self.identity.node));
        if member.is_none_or(|me| me.disk != self.identity.disk || me.role == MemberRole::Retired) {
            return Err(PinRefused::NotMember);
        }

        let mut batch = Batch::default();
        batch.put(Space::Node, GENESIS_KEY, genesis.to_bytes()).put(Space::Node, CHAIN_KEY, encode_chain(newer_chain));
        batch.put(Space::Node, ANNOUNCEMENTS_KEY, encode_announcements(announced));
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;

        *self.genesis.lock() = Some(genesis.clone());
        Ok(genesis.clone())
    }

    /// Stores a config chain that this node's records do not contain yet.
    pub async fn store_chain(&self, newer_chain: &NewerChain) -> Result<(), DiskFailed> {
        let mut batch = Batch::default();
        batch.put(Space::Node, CHAIN_KEY, encode_chain(newer_chain));
        self.disk.write(batch).await
    }

    /// Stores the addresses that the members have announced.
    pub async fn store_announcements(&self, announced: &[AddressAnnouncement]) -> Result<(), DiskFailed> {
        let mut batch = Batch::default();
        batch.put(Space::Node, ANNOUNCEMENTS_KEY, encode_announcements(announced));
        self.disk.write(batch).await
    }

    /// The stored announcements of the members.
    pub fn load_announcements(&self) -> Result<Vec<AddressAnnouncement>, StartFailed> {
        let Some(bytes) = self.disk.read(Space::Node, ANNOUNCEMENTS_KEY).map_err(StartFailed::Disk)? else {
            return Ok(Vec::new());
        };

        let mut r = Reader::new(&bytes);
        let read = r.list(ACTIVE_MEMBERS_MAX).and_then(|announced| r.expect_end().map(|()| announced));
        read.map_err(|cause| {
            StartFailed::Damaged(format!("the addresses of the other nodes cannot be decoded: {cause}"))
        })
    }

    /// The stored config chain, verified again from the pinned genesis.
    pub fn load_chain(&self) -> Result<Option<NewerChain>, StartFailed> {
        let genesis = self.pinned_genesis();
        let bytes = self.disk.read(Space::Node, CHAIN_KEY).map_err(StartFailed::Disk)?;
        let Some(genesis) = genesis else { return Ok(None) };
        let Some(bytes) = bytes else { return Ok(None) };

        let damaged = |why: &dyn std::fmt::Display| {
            StartFailed::Damaged(format!("the config chain that this node joined with is not valid: {why}"))
        };
        let mut reader = Reader::new(&bytes);
        let signed_genesis = SignedGenesis::read(&mut reader).map_err(|cause| damaged(&cause))?;
        let configs: Vec<SignedConfig> = reader.list(CONFIGS_MAX).map_err(|cause| damaged(&cause))?;
        let member_list = MemberList::read(&mut reader).map_err(|cause| damaged(&cause))?;
        reader.expect_end().map_err(|cause| damaged(&cause))?;

        if signed_genesis.genesis != genesis {
            return Err(damaged(&"it does not begin with the pinned genesis"));
        }

        let chain = ConfigChain::verify_from_genesis(signed_genesis, configs.clone(), member_list)
            .map_err(|why| damaged(&why))?;
        Ok(Some(NewerChain { chain: Arc::new(chain), configs }))
    }

    pub async fn unpin_genesis(&self) -> Result<(), PinRefused> {
        let mut batch = Batch::default();
        batch.delete(Space::Node, GENESIS_KEY);
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = None;
        Ok(())
    }

    /// Unpins the genesis, and makes the next start clear everything that Raft has written since the genesis was pinned.
    pub async fn abandon_genesis(&self) -> Result<(), PinRefused> {
        self.abandoned.store(true, Ordering::SeqCst);
        let mut batch = Batch::default();
        batch.delete(Space::Node, GENESIS_KEY).put(Space::Node, ABANDONED_KEY, FORMAT.to_be_bytes().to_vec());
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = None;
        Ok(())
    }
}

/// Pins the folder to the genesis of a restored cluster, as a part of `batch`.
pub(crate) fn pin_restored_genesis(genesis: &Genesis, batch: &mut Batch) {
    batch.put(Space::Node, GENESIS_KEY, genesis.to_bytes());
}

fn encode_announcements(announced: &[AddressAnnouncement]) -> Vec<u8> {
    let mut w = Writer::default();
    w.list(announced);
    w.into_bytes()
}

fn encode_chain(newer_chain: &NewerChain) -> Vec<u8> {
    let signed_genesis = newer_chain.chain.signed_genesis();
    let member_list = newer_chain.chain.member_list();
    let (signed_genesis, member_list) =
        signed_genesis.zip(member_list).expect("a chain that was proven begins and ends");

    let mut w = Writer::default();
    signed_genesis.write(&mut w);
    w.list(&newer_chain.configs);
    member_list.write(&mut w);
    w.into_bytes()
}

/// Clears everything except `IDENTITY_KEY`. The identity stays because the disk is still the same disk.
fn clear_all_but_identity(batch: &mut Batch) {
    for space in Space::ALL.into_iter().filter(|space| *space != Space::Node) {
        batch.delete_range(space, &[][..], &AFTER_ALL_KEYS[..]);
    }

    batch
        .delete(Space::Node, GENESIS_KEY)
        .delete(Space::Node, ABANDONED_KEY)
        .delete(Space::Node, CHAIN_KEY)
        .delete(Space::Node, ANNOUNCEMENTS_KEY);
    rollback_check::delete_disk_facts(batch);
    recovery::delete_mandate(batch);
}
