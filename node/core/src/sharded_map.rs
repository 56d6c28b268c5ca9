//! A hash map for millions of entries.
//!
//! The map is split into shards, which grow one at a time. Growing a single large table would pause the node for longer than an
//! election takes. Up to half of each table is empty, so entries should be pointers. The map cannot be iterated, so its random
//! order cannot make two runs of the simulator differ.

use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::hash::{BuildHasher, Hash, RandomState};

const SHARDS: usize = 256;

/// An entry that holds its own key.
pub trait Keyed {
    type Key: Hash + Eq;

    fn key(&self) -> &Self::Key;
}

impl<K: Hash + Eq, V> Keyed for Box<(K, V)> {
    type Key = K;

    fn key(&self) -> &K {
        &self.0
    }
}

pub struct ShardedMap<T> {
    shards: Vec<HashTable<T>>,
    hasher: RandomState,
}

impl<T> Default for ShardedMap<T> {
    fn default() -> Self {
        ShardedMap { shards: (0..SHARDS).map(|_| HashTable::new()).collect(), hasher: RandomState::new() }
    }
}

impl<T: Keyed> ShardedMap<T> {
    pub fn get(&self, key: &T::Key) -> Option<&T> {
        let (shard, hash) = self.shard_and_hash(key);
        self.shards[shard].find(hash, |entry| entry.key() == key)
    }

    /// Inserts an entry. Returns the replaced entry if one had the same key.
    pub fn insert(&mut self, new: T) -> Option<T> {
        let (shard, hash) = self.shard_and_hash(new.key());
        let rehash = |entry: &T| self.hasher.hash_one(entry.key());
        match self.shards[shard].entry(hash, |entry| entry.key() == new.key(), rehash) {
            Entry::Occupied(mut old) => Some(std::mem::replace(old.get_mut(), new)),
            Entry::Vacant(place) => {
                place.insert(new);
                None
            }
        }
    }

    /// Makes room for about this many more entries. Growing reads every entry again, which is slow if the entries are pointers.
    pub fn reserve(&mut self, count: usize) {
        for shard in &mut self.shards {
            shard.reserve(count / SHARDS, |entry| self.hasher.hash_one(entry.key()));
        }
    }

    pub fn remove(&mut self, key: &T::Key) -> Option<T> {
        let (shard, hash) = self.shard_and_hash(key);
        Some(self.shards[shard].find_entry(hash, |entry| entry.key() == key).ok()?.remove().0)
    }

    /// The shard is chosen by the middle bits of the hash, because each shard's table uses the lowest bits and the highest seven
    /// bits.
    fn shard_and_hash(&self, key: &T::Key) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);
        ((hash >> 40) as usize % SHARDS, hash)
    }
}
