//! Limits what a stream holds in the node: its own items and bytes, and the bytes on all streams of its caller.

use crate::service::PerCaller;
use claviger_core::policy::Caller;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Maximum number of items of one stream that the node holds at once.
pub const PIPELINE_ITEMS_MAX: usize = 256;
/// Bytes of plaintexts, ciphertexts and contexts that one stream may hold in the node. At this size, no more items are accepted.
pub const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// Bytes that all streams of one caller may hold in the node. At this limit, each stream accepts one item at a time. So a stream whose
/// answers are being read still makes progress, however much the other streams hold.
pub const PIPELINE_BYTES_PER_CALLER_MAX: usize = 32 << 20;
/// The byte limit for all streams of all certificates and credentials that share one SPIFFE ID.
const BYTES_PER_ID_MAX: usize = 256 << 20;
/// The approximate memory that an item takes beside its payload, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 1 << 10;

/// Counts the items and bytes that one pipeline holds in the node.
pub(super) struct PipelineUsage {
    items: usize,
    bytes: usize,
    /// Bytes on all streams of the same caller.
    caller_bytes: Arc<AtomicUsize>,
    id_bytes: Arc<AtomicUsize>,
}

impl PipelineUsage {
    pub fn new(counts: &PerCaller<AtomicUsize>, caller: &Caller) -> Self {
        let [caller_bytes, id_bytes] =
            [caller.key_hash(), caller.id_hash()].map(|hash| counts.get_or_create(*hash, AtomicUsize::default));
        PipelineUsage { items: 0, bytes: 0, caller_bytes, id_bytes }
    }

    /// Returns true if no more items are accepted now.
    pub fn is_full(&self) -> bool {
        let caller_is_at_limit = self.caller_bytes.load(Ordering::Relaxed) >= PIPELINE_BYTES_PER_CALLER_MAX
            || self.id_bytes.load(Ordering::Relaxed) >= BYTES_PER_ID_MAX;
        self.items >= PIPELINE_ITEMS_MAX || self.bytes >= PIPELINE_BYTES_MAX || (caller_is_at_limit && self.items > 0)
    }

    pub fn is_empty(&self) -> bool {
        self.items == 0
    }

    /// Adds an item of this size.
    pub fn add_item(&mut self, bytes: usize) {
        self.items += 1;
        self.bytes += bytes;
        for shared in [&self.caller_bytes, &self.id_bytes] {
            shared.fetch_add(bytes + ITEM_OVERHEAD_BYTES, Ordering::Relaxed);
        }
    }

    /// Removes an item of this size.
    pub fn remove_item(&mut self, bytes: usize) {
        self.items -= 1;
        self.bytes -= bytes;
        for shared in [&self.caller_bytes, &self.id_bytes] {
            shared.fetch_sub(bytes + ITEM_OVERHEAD_BYTES, Ordering::Relaxed);
        }
    }
}

impl Drop for PipelineUsage {
    fn drop(&mut self) {
        for shared in [&self.caller_bytes, &self.id_bytes] {
            shared.fetch_sub(self.bytes + self.items * ITEM_OVERHEAD_BYTES, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::KeyHash;

    #[test]
    fn streams_of_one_id_take_one_item_at_a_time_once_its_bytes_are_used() {
        let counts = PerCaller::default();
        let stream_with_item = |workload: &str, key: u8| {
            let caller = Caller::from_certificate_uris(&[format!("spiffe://d/{workload}")], KeyHash([key; 32]));
            let mut usage = PipelineUsage::new(&counts, &caller.unwrap());
            assert!(!usage.is_full());
            usage.add_item(2 << 20);
            usage
        };
        let held: Vec<_> = (0..128).map(|pod| stream_with_item("shop", pod)).collect();
        assert!(stream_with_item("shop", 200).is_full() && !stream_with_item("bank", 201).is_full());
        drop(held);
        assert!(!stream_with_item("shop", 200).is_full());
    }
}
