//! Stores what this node knows about the disks of other nodes: their votes, log positions and starts. The facts are kept in memory and
//! on this node's disk. When a node reports its start, the start is made durable before the reply is sent. All other facts are stored
//! within a second, and no caller waits for that write.

use super::disk_facts::{DiskFacts, DiskState};
use crate::machine::{LoadFailed, for_each_pair_in_space};
use bytes::Bytes;
use claviger_core::cluster::watermark::{Ballot, WatermarkPosition};
use claviger_core::name::{Lineage, NodeId};
use claviger_env::disk::{Batch, Disk, DiskFailed, Space};
use claviger_proto::peer::v1 as pb;
use parking_lot::Mutex;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

const PREFIX: &[u8] = b"known/";
/// End of the range of keys with that prefix.
const PREFIX_END: &[u8] = b"known0";

pub(crate) struct DiskFactsStore {
    disk: Arc<dyn Disk>,
    cache: Mutex<CachedFacts>,
    /// Held while the facts are being written to disk, so that only one such write runs at a time.
    saving: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct CachedFacts {
    lineage: Option<Lineage>,
    known: BTreeMap<NodeId, DiskFacts>,
    /// Nodes with data that was not written to the disk yet.
    unsaved: BTreeSet<NodeId>,
}

impl DiskFactsStore {
    /// Reads what was stored about the cluster `lineage`.
    pub fn load(disk: Arc<dyn Disk>, lineage: Option<Lineage>) -> Result<DiskFactsStore, LoadFailed> {
        let mut known = BTreeMap::new();
        for_each_pair_in_space(&*disk, Space::Node, |(key, stored)| {
            if !lineage.is_some_and(|lineage| key.starts_with(&key_prefix(&lineage))) {
                return Ok(());
            }
            let read = pb::Known::decode(stored).ok().and_then(|known| DiskFacts::from_wire(known).ok());
            let (node, fact) = read.ok_or_else(|| {
                LoadFailed::Damaged("the record of another node's acknowledgements cannot be decoded".into())
            })?;
            known.insert(node, fact);
            Ok(())
        })?;

        let cache = Mutex::new(CachedFacts { lineage, known, unsaved: BTreeSet::new() });
        Ok(DiskFactsStore { disk, cache, saving: tokio::sync::Mutex::default() })
    }

    /// Clears everything, because the node now belongs to another cluster or to none.
    pub async fn clear_and_set_lineage(&self, lineage: Option<Lineage>) -> Result<(), DiskFailed> {
        *self.cache.lock() = CachedFacts { lineage, ..CachedFacts::default() };

        let mut batch = Batch::default();
        delete_disk_facts(&mut batch);
        self.disk.write(batch).await
    }

    pub fn facts_about(&self, node: NodeId) -> DiskFacts {
        self.cache.lock().known.get(&node).copied().unwrap_or_default()
    }

    pub fn all_facts(&self) -> Vec<(NodeId, DiskFacts)> {
        self.cache.lock().known.iter().map(|(node, known)| (*node, *known)).collect()
    }

    /// Records that `node` has voted for a candidate, or has followed a leader.
    pub fn record_vote(&self, node: NodeId, vote: Ballot) {
        self.merge_facts(node, &DiskFacts { vote: Some(vote), ..DiskFacts::default() });
    }

    /// Records that `node` has stored the log up to `position`, and follows the leader `to`.
    pub fn record_acknowledgement(&self, node: NodeId, to: Ballot, position: WatermarkPosition) {
        let acknowledged = Some((to, position));
        self.merge_facts(node, &DiskFacts { vote: Some(to), acknowledged, ..DiskFacts::default() });
    }

    /// Called on a leader that has applied the log up to `applied`. Entries that other nodes acknowledged up to there are committed,
    /// so they are never truncated.
    pub fn mark_acknowledged_as_committed(&self, leader: Ballot, applied: WatermarkPosition) {
        for (node, known) in self.all_facts() {
            if let Some((to, position)) = known.acknowledged
                && to == leader
            {
                self.merge_facts(node, &DiskFacts { held: Some(position.min(applied)), ..DiskFacts::default() });
            }
        }

        self.merge_facts(leader.node, &DiskFacts { vote: Some(leader), held: Some(applied), ..DiskFacts::default() });
    }

    pub fn merge_facts(&self, node: NodeId, facts: &DiskFacts) {
        let mut cache = self.cache.lock();
        let known = cache.known.entry(node).or_default();
        let before = *known;

        known.merge(facts);
        if *known != before {
            cache.unsaved.insert(node);
        }
    }

    /// Durably records a start of `node`, but only if that node's disk still has everything that it is known to have held. Otherwise
    /// the start of a rolled-back copy could lock out the correct disk. Returns the facts that were known before this call.
    pub async fn record_start_unless_rolled_back(
        &self,
        node: NodeId,
        own: &DiskState,
    ) -> Result<DiskFacts, DiskFailed> {
        let before = self.facts_about(node);
        if before.find_rollback_loss(own).is_none() {
            self.merge_facts(node, &DiskFacts { start: Some(own.start), ..DiskFacts::default() });
            self.save_changed_facts().await?;
        }
        Ok(before)
    }

    /// Stores everything that is not stored yet.
    pub async fn save_changed_facts(&self) -> Result<(), DiskFailed> {
        let _guard = self.saving.lock().await;
        let written = {
            let mut cache = self.cache.lock();
            let unsaved = std::mem::take(&mut cache.unsaved);
            let Some(prefix) = cache.lineage.map(|lineage| key_prefix(&lineage)).filter(|_| !unsaved.is_empty()) else {
                return Ok(());
            };

            let mut batch = Batch::default();
            for (node, known) in cache.known.iter().filter(|(node, _)| unsaved.contains(node)) {
                let key = [&prefix[..], &node.0.to_be_bytes()].concat();
                batch.put(Space::Node, key, Bytes::from(known.to_wire(*node).encode_to_vec()));
            }
            self.disk.write(batch)
        };

        written.await
    }
}

/// Deletes everything that is known about other disks, as a part of `batch`.
pub(crate) fn delete_disk_facts(batch: &mut Batch) {
    batch.delete_range(Space::Node, PREFIX, PREFIX_END);
}

fn key_prefix(lineage: &Lineage) -> Vec<u8> {
    [PREFIX, &lineage.0].concat()
}
