//! A hash map for millions of entries.
//!
//! One large table would stop the node for longer than an election takes each time that it grows; shards grow one by one. The map
//! cannot be iterated, so its random order cannot make two runs of the simulator differ.

#![expect(clippy::disallowed_types, reason = "the order of the entries is never seen")]

use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

const SHARDS: usize = 256;

pub struct ShardedMap<K, V> {
    shards: Vec<HashMap<K, V>>,
    hasher: RandomState,
}

impl<K, V> Default for ShardedMap<K, V> {
    fn default() -> Self {
        ShardedMap { shards: (0..SHARDS).map(|_| HashMap::new()).collect(), hasher: RandomState::new() }
    }
}

impl<K: Hash + Eq, V> ShardedMap<K, V> {
    pub fn get(&self, key: &K) -> Option<&V> {
        self.shards[self.shard_index(key)].get(key)
    }

    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let shard = self.shard_index(&key);
        self.shards[shard].insert(key, value)
    }

    pub fn remove(&mut self, key: &K) -> Option<V> {
        let shard = self.shard_index(key);
        self.shards[shard].remove(key)
    }

    fn shard_index(&self, key: &K) -> usize {
        self.hasher.hash_one(key) as usize % SHARDS
    }
}
