//! Limits what a stream holds in the node: its own items and bytes, and the bytes on all streams of its caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Most items of one stream that the node holds at once.
pub const PIPELINE_ITEMS_MAX: usize = 256;
/// Bytes of plaintexts, ciphertexts and contexts that one stream may hold in the node. At this size, no more items are accepted.
pub const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// Bytes that all streams of one caller may hold in the node. At this size, each stream accepts one item at a time, so a stream whose
/// answers are read continues, whatever the others hold.
pub const PIPELINE_BYTES_PER_CALLER_MAX: usize = 32 << 20;
/// The approximate memory that an item takes beside its payload, in bytes.
const ITEM_OVERHEAD_BYTES: usize = 1 << 10;

/// Counts the items and bytes that one pipeline holds in the node.
pub(super) struct PipelineUsage {
    items: usize,
    bytes: usize,
    /// Bytes on all streams of the same caller.
    caller_bytes: Arc<AtomicUsize>,
}

impl PipelineUsage {
    pub fn new(caller_bytes: Arc<AtomicUsize>) -> Self {
        PipelineUsage { items: 0, bytes: 0, caller_bytes }
    }

    /// True if no more items are accepted now.
    pub fn is_full(&self) -> bool {
        let caller_is_at_limit = self.caller_bytes.load(Ordering::Relaxed) >= PIPELINE_BYTES_PER_CALLER_MAX;
        self.items >= PIPELINE_ITEMS_MAX || self.bytes >= PIPELINE_BYTES_MAX || (caller_is_at_limit && self.items > 0)
    }

    pub fn is_empty(&self) -> bool {
        self.items == 0
    }

    /// Adds an item of this size.
    pub fn add_item(&mut self, bytes: usize) {
        (self.items, self.bytes) = (self.items + 1, self.bytes + bytes);
        self.caller_bytes.fetch_add(bytes + ITEM_OVERHEAD_BYTES, Ordering::Relaxed);
    }

    /// Removes an item of this size.
    pub fn remove_item(&mut self, bytes: usize) {
        (self.items, self.bytes) = (self.items - 1, self.bytes - bytes);
        self.caller_bytes.fetch_sub(bytes + ITEM_OVERHEAD_BYTES, Ordering::Relaxed);
    }
}

impl Drop for PipelineUsage {
    fn drop(&mut self) {
        self.caller_bytes.fetch_sub(self.bytes + self.items * ITEM_OVERHEAD_BYTES, Ordering::Relaxed);
    }
}
