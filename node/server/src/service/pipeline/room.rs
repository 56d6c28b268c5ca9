//! Limits what a stream holds in the node: its own items and bytes, and the bytes on all streams of its caller.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Most items of one stream that the node holds at once.
pub const PIPELINE_ITEMS_MAX: usize = 256;
/// Bytes of plaintexts, ciphertexts and contexts that one stream may hold in the node. At this size, no more items are accepted.
pub const PIPELINE_BYTES_MAX: usize = 4 << 20;
/// Bytes that all streams of one caller may hold in the node. At this size, each stream accepts one item at a time, so a stream whose
/// answers are read continues, whatever the others hold.
pub const PIPELINES_OF_CALLER_BYTES_MAX: usize = 32 << 20;
/// The approximate memory that an item takes beside its payload, in bytes.
const ITEM_BYTES: usize = 1 << 10;

/// Counts the items and bytes that one pipeline holds in the node.
pub(super) struct Room {
    items: usize,
    bytes: usize,
    /// Bytes on all streams of the same caller.
    of_caller: Arc<AtomicUsize>,
}

impl Room {
    pub fn new(of_caller: Arc<AtomicUsize>) -> Self {
        Room { items: 0, bytes: 0, of_caller }
    }

    /// True if no more items are accepted now.
    pub fn is_full(&self) -> bool {
        let shared = self.of_caller.load(Ordering::Relaxed) >= PIPELINES_OF_CALLER_BYTES_MAX;
        self.items >= PIPELINE_ITEMS_MAX || self.bytes >= PIPELINE_BYTES_MAX || (shared && self.items > 0)
    }

    pub fn is_empty(&self) -> bool {
        self.items == 0
    }

    /// Adds an item of this size.
    pub fn take(&mut self, bytes: usize) {
        (self.items, self.bytes) = (self.items + 1, self.bytes + bytes);
        self.of_caller.fetch_add(bytes + ITEM_BYTES, Ordering::Relaxed);
    }

    /// Removes an item of this size.
    pub fn give_back(&mut self, bytes: usize) {
        (self.items, self.bytes) = (self.items - 1, self.bytes - bytes);
        self.of_caller.fetch_sub(bytes + ITEM_BYTES, Ordering::Relaxed);
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.of_caller.fetch_sub(self.bytes + self.items * ITEM_BYTES, Ordering::Relaxed);
    }
}
