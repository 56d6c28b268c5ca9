//! Limits connections on one listener, or requests: in all, and for each certificate key or credential. So a flood
//! with one leaves room for an administrator who must seal the node.
//!
//! Connections can last for ever, so one key gets at most half of those that all other keys leave free. Each further
//! certificate that floods a listener halves the rest, but never takes all of it.

use crate::traffic::{GaugeGuard, ListenerMetrics};
use claviger_core::name::Digest;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

pub struct ConnectionLimit {
    total_max: usize,
    /// The maximum permits for one key, which always gets its first one. None: half of what other keys leave free.
    per_key_max: Option<usize>,
    taken: Mutex<PermitCounts>,
}

#[derive(Default)]
struct PermitCounts {
    all: usize,
    /// By the digest of the certificate's key. Only keys with a permit have an entry.
    per_key: HashMap<Digest, usize>,
}

/// Why a permit was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitReached {
    /// The limit for all keys is reached.
    Total,
    /// This key has its share already.
    PerKey,
}

impl LimitReached {
    /// The reason, for the log.
    fn as_str(self) -> &'static str {
        match self {
            LimitReached::Total => "limits.connections is reached",
            LimitReached::PerKey => {
                "this certificate or credential has half of the connections that limits.connections leaves free"
            }
        }
    }
}

/// Counts one connection or request until it is dropped.
pub struct ConnectionPermit {
    limit: Arc<ConnectionLimit>,
    key: Digest,
}

/// Counts one connection, under the limit and in the metrics, until it is dropped.
pub struct ConnectionSlot {
    _permit: ConnectionPermit,
    _counted: GaugeGuard,
}

impl ConnectionLimit {
    /// One key gets half of what others leave free.
    pub fn new(total_max: usize) -> Arc<ConnectionLimit> {
        Arc::new(ConnectionLimit { total_max, per_key_max: None, taken: Mutex::default() })
    }

    pub fn with_per_key_max(total_max: usize, per_key_max: usize) -> Arc<ConnectionLimit> {
        Arc::new(ConnectionLimit { total_max, per_key_max: Some(per_key_max), taken: Mutex::default() })
    }

    /// Room for a connection of the holder of that key. A refusal is counted and logged.
    pub fn try_acquire_slot(self: &Arc<Self>, key: Digest, traffic: &ListenerMetrics) -> Option<ConnectionSlot> {
        match self.try_acquire(key) {
            Ok(permit) => Some(ConnectionSlot { _permit: permit, _counted: GaugeGuard::new(&traffic.connections) }),
            Err(reached) => {
                traffic.connections_refused.inc();
                tracing::warn!("a connection was refused: {}", reached.as_str());
                None
            }
        }
    }

    /// Takes a permit for the holder of that key.
    ///
    /// # Errors
    /// All permits are taken, or this key has its share.
    pub fn try_acquire(self: &Arc<Self>, key: Digest) -> Result<ConnectionPermit, LimitReached> {
        let mut taken = self.taken.lock();
        let key_count = taken.per_key.get(&key).copied().unwrap_or(0);
        let is_let_in = key_count == 0 && self.per_key_max.is_some();
        if taken.all >= self.total_max && !is_let_in {
            return Err(LimitReached::Total);
        }
        let left = self.total_max.saturating_sub(taken.all - key_count);
        if key_count >= self.per_key_max.unwrap_or(left.div_ceil(2)) {
            return Err(LimitReached::PerKey);
        }
        taken.all += 1;
        taken.per_key.insert(key, key_count + 1);
        Ok(ConnectionPermit { limit: self.clone(), key })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.limit.taken.lock();
        taken.all -= 1;
        if let Entry::Occupied(mut key_entry) = taken.per_key.entry(self.key) {
            *key_entry.get_mut() -= 1;
            if *key_entry.get() == 0 {
                key_entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn per_key_limit_leaves_permits_for_other_keys() {
        let (limit, one, other) = (ConnectionLimit::with_per_key_max(5, 3), Digest([1; 32]), Digest([2; 32]));
        let mut held: Vec<ConnectionPermit> = (0..3).map(|_| limit.try_acquire(one).unwrap()).collect();
        assert_eq!(limit.try_acquire(one).err(), Some(LimitReached::PerKey));
        let others: Vec<ConnectionPermit> = (0..2).map(|_| limit.try_acquire(other).unwrap()).collect();
        assert_eq!(
            (limit.try_acquire(one).err(), limit.try_acquire(other).err()),
            (Some(LimitReached::Total), Some(LimitReached::Total))
        );
        let third = limit.try_acquire(Digest([3; 32]));
        assert!(third.is_ok(), "a key always gets its first permit");
        drop((held.pop(), third));
        assert!(limit.try_acquire(one).is_ok(), "a released permit is available again");
        drop((held, others));
        let taken = limit.taken.lock();
        assert_eq!((taken.all, taken.per_key.len()), (0, 0), "no entry is left");
    }

    #[test]
    fn each_flooding_key_gets_half_of_the_remaining_permits() {
        let limit = ConnectionLimit::new(256);
        let held =
            |key: u8| (0..).map_while(|_| limit.try_acquire(Digest([key; 32])).ok()).collect::<Vec<ConnectionPermit>>();
        let floods: Vec<Vec<ConnectionPermit>> = (1..=7).map(held).collect();
        assert_eq!(floods.iter().map(Vec::len).collect::<Vec<_>>(), [128, 64, 32, 16, 8, 4, 2]);
        assert!(limit.try_acquire(Digest([8; 32])).is_ok());
    }

    #[test]
    fn limit_of_one_admits_any_single_key() {
        let limit = ConnectionLimit::new(1);
        let held = limit.try_acquire(Digest([1; 32])).unwrap();
        assert_eq!(limit.try_acquire(Digest([2; 32])).err(), Some(LimitReached::Total));
        drop(held);
        assert!(limit.try_acquire(Digest([2; 32])).is_ok());
    }
}
