//! The identity that is stored in a data folder: its node, its disk, its cluster, and how often the node has started on
//! it.

use crate::machine::{ConfigChain, lineage_of};
use crate::peers::Ahead;
use crate::state_copy::AFTER_ALL_KEYS;
use crate::{LedgerConfig, PinRefused, StartFailed, recovery, rollback_check};
use claviger_core::address::Announcement;
use claviger_core::cluster_config::SignedConfig;
use claviger_core::codec::{Canonical, Malformed, Reader, Writer};
use claviger_core::member_list::{Genesis, MemberList, PRESENT_MAX, Role, SignedGenesis};
use claviger_core::name::{DiskId, Lineage, NodeId};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

const SELF: &[u8] = b"node";
const GENESIS: &[u8] = b"genesis";
/// If present, the next start clears everything except `IDENTITY_KEY`.
const ABANDONED: &[u8] = b"abandoned";
/// The config chain with which this node joined its cluster, until the records contain it.
const CHAIN: &[u8] = b"chain";
/// The addresses that the other nodes have announced.
const ANNOUNCED: &[u8] = b"announced";
const FORMAT: u16 = 1;
/// Maximum number of configs in a stored chain.
const LINKS_MAX: usize = 1 << 20;

/// The value at `IDENTITY_KEY`: to which node and disk the folder belongs.
struct Page {
    node: NodeId,
    disk: DiskId,
    incarnation: u64,
}

impl Canonical for Page {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u64(self.node.0).raw(&self.disk.0).u64(self.incarnation);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown);
        }
        Ok(Page { node: NodeId::read(r)?, disk: DiskId::read(r)?, incarnation: r.u64()? })
    }
}

/// What the folder contains before this start writes to it.
pub(crate) struct Found {
    page: Option<Page>,
    genesis: Option<Genesis>,
    abandoned: bool,
}

impl Found {
    /// Fails unless the folder is new, or belongs to this node and cluster.
    pub fn read(config: &LedgerConfig, disk: &dyn Disk) -> Result<Found, StartFailed> {
        let damaged = |_| StartFailed::Damaged("the node's own record");
        let read = |key| disk.read(Space::Node, key).map_err(StartFailed::Disk);
        let page = read(SELF)?.map(|b| Page::from_bytes(&b)).transpose().map_err(damaged)?;
        let genesis = read(GENESIS)?.map(|b| Genesis::from_bytes(&b)).transpose().map_err(damaged)?;
        if let Some(found) = page.as_ref().map(|page| page.node).filter(|found| *found != config.node) {
            return Err(StartFailed::OtherNode { found });
        }
        if let Some(found) = genesis.as_ref().map(|g| &g.cluster).filter(|found| **found != config.cluster) {
            return Err(StartFailed::OtherCluster { found: found.clone() });
        }
        Ok(Found { page, genesis, abandoned: read(ABANDONED)?.is_some() })
    }

    /// The disk's id, and how often the node has started on it. `None` if the folder is new.
    pub fn disk(&self) -> Option<(DiskId, u64)> {
        self.page.as_ref().map(|page| (page.disk, page.incarnation))
    }

    pub fn pinned(&self) -> Option<Lineage> {
        self.genesis.as_ref().map(lineage_of)
    }

    /// True if everything except `IDENTITY_KEY` must be cleared.
    pub fn abandoned(&self) -> bool {
        self.abandoned
    }
}

/// The data folder, after it was accepted as this node's.
pub(crate) struct NodeFiles {
    disk: Arc<dyn Disk>,
    page: Page,
    genesis: Mutex<Option<Genesis>>,
    /// If set, the next start clears everything except `IDENTITY_KEY`.
    abandoned: AtomicBool,
}

/// Methods that change the genesis must be called one at a time.
impl NodeFiles {
    /// Accepts a folder for this node, and counts the start. `new`: the disk's id, if the folder is new.
    pub async fn take(found: Found, node: NodeId, new: DiskId, disk: Arc<dyn Disk>) -> Result<NodeFiles, DiskFailed> {
        let (id, starts) = found.disk().unwrap_or((new, 0));
        let page = Page { node, disk: id, incarnation: starts + 1 };
        let mut batch = Batch::default();
        if found.abandoned {
            clear(&mut batch);
        }
        batch.put(Space::Node, SELF, page.to_bytes());
        disk.write(batch).await?;
        Ok(NodeFiles { disk, page, genesis: Mutex::new(found.genesis), abandoned: AtomicBool::new(false) })
    }

    pub fn disk_id(&self) -> DiskId {
        self.page.disk
    }

    /// How often the node has started on this disk.
    pub fn incarnation(&self) -> u64 {
        self.page.incarnation
    }

    pub fn genesis(&self) -> Option<Genesis> {
        self.genesis.lock().clone()
    }

    /// Pins a genesis. Its member list must have this node with this disk.
    pub async fn pin(&self, cluster: &LedgerConfig, genesis: &Genesis) -> Result<(), PinRefused> {
        if self.abandoned.load(Ordering::SeqCst) {
            return Err(PinRefused::Begun);
        }
        if let Some(pinned) = self.genesis() {
            return if pinned == *genesis { Ok(()) } else { Err(PinRefused::OtherGenesis) };
        }
        if genesis.cluster != cluster.cluster {
            return Err(PinRefused::OtherCluster);
        }
        if genesis.roster.member(self.page.node).is_none_or(|me| me.disk != self.page.disk) {
            return Err(PinRefused::NotMember);
        }
        let mut batch = Batch::default();
        batch.put(Space::Node, GENESIS, genesis.to_bytes());
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = Some(genesis.clone());
        Ok(())
    }

    /// Pins the genesis of a cluster that this node joins. The newest member list must have this node, not that of the genesis.
    pub async fn pin_joined(
        &self,
        cluster: &LedgerConfig,
        ahead: &Ahead,
        announced: &[Announcement],
    ) -> Result<Genesis, PinRefused> {
        let genesis = &ahead.chain.signed_genesis().ok_or(PinRefused::NotMember)?.genesis;
        if self.genesis().is_some_and(|pinned| pinned != *genesis) {
            return Err(PinRefused::OtherGenesis);
        }
        if genesis.cluster != cluster.cluster {
            return Err(PinRefused::OtherCluster);
        }
        let line = ahead.chain.roster().and_then(|roster| roster.member(self.page.node));
        if line.is_none_or(|me| me.disk != self.page.disk || me.role == Role::Retired) {
            return Err(PinRefused::NotMember);
        }
        let mut batch = Batch::default();
        batch.put(Space::Node, GENESIS, genesis.to_bytes()).put(Space::Node, CHAIN, chain_bytes(ahead));
        batch.put(Space::Node, ANNOUNCED, announced_bytes(announced));
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = Some(genesis.clone());
        Ok(genesis.clone())
    }

    /// Stores a config chain that this node's records do not contain yet.
    pub async fn keep_chain(&self, ahead: &Ahead) -> Result<(), DiskFailed> {
        let mut batch = Batch::default();
        batch.put(Space::Node, CHAIN, chain_bytes(ahead));
        self.disk.write(batch).await
    }

    /// Stores the addresses that the members have announced.
    pub async fn keep_announced(&self, announced: &[Announcement]) -> Result<(), DiskFailed> {
        let mut batch = Batch::default();
        batch.put(Space::Node, ANNOUNCED, announced_bytes(announced));
        self.disk.write(batch).await
    }

    /// The stored announcements of the members.
    pub fn announced(&self) -> Result<Vec<Announcement>, StartFailed> {
        let Some(bytes) = self.disk.read(Space::Node, ANNOUNCED).map_err(StartFailed::Disk)? else {
            return Ok(Vec::new());
        };
        let mut r = Reader::new(&bytes);
        let read = r.list(PRESENT_MAX).and_then(|announced| r.end().map(|()| announced));
        read.map_err(|_| StartFailed::Damaged("the addresses of the other nodes"))
    }

    /// The stored config chain, verified again from the pinned genesis.
    pub fn chain(&self) -> Result<Option<Ahead>, StartFailed> {
        let (Some(genesis), Some(bytes)) =
            (self.genesis(), self.disk.read(Space::Node, CHAIN).map_err(StartFailed::Disk)?)
        else {
            return Ok(None);
        };
        let damaged = StartFailed::Damaged("the header chain that this node joined with");
        let read = |r: &mut Reader<'_>| Ok((SignedGenesis::read(r)?, r.list(LINKS_MAX)?, MemberList::read(r)?));
        let mut reader = Reader::new(&bytes);
        let kept: Result<(SignedGenesis, Vec<SignedConfig>, MemberList), Malformed> = read(&mut reader);
        let (founding, links, roster) = kept.map_err(|_| damaged.clone())?;
        if founding.genesis != genesis || reader.end().is_err() {
            return Err(damaged);
        }
        let chain = ConfigChain::walk(founding, links.clone(), roster).map_err(|_| damaged)?;
        Ok(Some(Ahead { chain: Arc::new(chain), links }))
    }

    pub async fn unpin(&self) -> Result<(), PinRefused> {
        let mut batch = Batch::default();
        batch.delete(Space::Node, GENESIS);
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = None;
        Ok(())
    }

    /// Unpins the genesis, and makes the next start clear everything that Raft has written under it.
    pub async fn abandon(&self) -> Result<(), PinRefused> {
        self.abandoned.store(true, Ordering::SeqCst);
        let mut batch = Batch::default();
        batch.delete(Space::Node, GENESIS).put(Space::Node, ABANDONED, FORMAT.to_be_bytes().to_vec());
        self.disk.write(batch).await.map_err(PinRefused::Disk)?;
        *self.genesis.lock() = None;
        Ok(())
    }
}

/// Pins the folder to the genesis of a restored cluster, as a part of `batch`.
pub(crate) fn pin_restored(genesis: &Genesis, batch: &mut Batch) {
    batch.put(Space::Node, GENESIS, genesis.to_bytes());
}

fn announced_bytes(announced: &[Announcement]) -> Vec<u8> {
    let mut w = Writer::default();
    w.list(announced);
    w.into_bytes()
}

fn chain_bytes(ahead: &Ahead) -> Vec<u8> {
    let (founding, roster) = (ahead.chain.signed_genesis(), ahead.chain.roster());
    let (founding, roster) = founding.zip(roster).expect("a chain that was proven begins and ends");
    let mut w = Writer::default();
    founding.write(&mut w);
    w.list(&ahead.links);
    roster.write(&mut w);
    w.into_bytes()
}

/// Clears everything except `IDENTITY_KEY`, because this is still the same disk.
fn clear(batch: &mut Batch) {
    for space in Space::ALL.into_iter().filter(|space| *space != Space::Node) {
        batch.delete_range(space, &[][..], &AFTER_ALL_KEYS[..]);
    }
    batch
        .delete(Space::Node, GENESIS)
        .delete(Space::Node, ABANDONED)
        .delete(Space::Node, CHAIN)
        .delete(Space::Node, ANNOUNCED);
    rollback_check::forget(batch);
    recovery::forget(batch);
}
