//! Limits connections on one listener, or requests: in all, and for each certificate key. So a flood with one
//! certificate leaves room for an administrator who must seal the node.
//!
//! Connections can last for ever, so one key gets at most half of those that all other keys leave free. Each further
//! certificate that floods a listener halves the rest, but never takes all of it.

use claviger_core::name::Digest;
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
    sync::Arc,
};

pub struct ConnectionLimit {
    most: usize,
    /// The maximum permits for one key, which always gets its first one. None: half of what other keys leave free.
    most_of_one: Option<usize>,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    /// By the digest of the certificate's key. Only keys with a permit have an entry.
    of_one: HashMap<Digest, usize>,
}

/// Why a permit was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Full {
    /// The limit for all keys is reached.
    All,
    /// This key has its share already.
    OfOne,
}

impl Full {
    /// The reason, for the log.
    pub fn told(self) -> &'static str {
        match self {
            Full::All => "limits.connections is reached",
            Full::OfOne => "this certificate has half of the connections that limits.connections leaves free",
        }
    }
}

/// Counts one connection or request until it is dropped.
pub struct ConnectionPermit {
    places: Arc<ConnectionLimit>,
    key: Digest,
}

impl ConnectionLimit {
    /// One key gets half of what others leave free.
    pub fn new(most: usize) -> Arc<ConnectionLimit> {
        Arc::new(ConnectionLimit { most, most_of_one: None, taken: Mutex::default() })
    }

    pub fn shared(most: usize, most_of_one: usize) -> Arc<ConnectionLimit> {
        Arc::new(ConnectionLimit { most, most_of_one: Some(most_of_one), taken: Mutex::default() })
    }

    /// Takes a permit for the holder of that key.
    ///
    /// # Errors
    /// All permits are taken, or this key has its share.
    pub fn take(self: &Arc<Self>, key: Digest) -> Result<ConnectionPermit, Full> {
        let mut taken = self.taken.lock();
        let of_one = taken.of_one.get(&key).copied().unwrap_or(0);
        let is_let_in = of_one == 0 && self.most_of_one.is_some();
        if taken.all >= self.most && !is_let_in {
            return Err(Full::All);
        }
        let left = self.most.saturating_sub(taken.all - of_one);
        if of_one >= self.most_of_one.unwrap_or(left.div_ceil(2)) {
            return Err(Full::OfOne);
        }
        taken.all += 1;
        taken.of_one.insert(key, of_one + 1);
        Ok(ConnectionPermit { places: self.clone(), key })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut taken = self.places.taken.lock();
        taken.all -= 1;
        if let Entry::Occupied(mut of_one) = taken.of_one.entry(self.key) {
            *of_one.get_mut() -= 1;
            if *of_one.get() == 0 {
                of_one.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_leaves_half_of_them_to_others() {
        let (places, one, other) = (ConnectionLimit::shared(5, 3), Digest([1; 32]), Digest([2; 32]));
        let mut held: Vec<ConnectionPermit> = (0..3).map(|_| places.take(one).unwrap()).collect();
        assert_eq!(places.take(one).err(), Some(Full::OfOne));
        let others: Vec<ConnectionPermit> = (0..2).map(|_| places.take(other).unwrap()).collect();
        assert_eq!((places.take(one).err(), places.take(other).err()), (Some(Full::All), Some(Full::All)));
        let third = places.take(Digest([3; 32]));
        assert!(third.is_ok(), "a key always gets its first permit");
        drop((held.pop(), third));
        assert!(places.take(one).is_ok(), "a released permit is available again");
        drop((held, others));
        let taken = places.taken.lock();
        assert_eq!((taken.all, taken.of_one.len()), (0, 0), "no entry is left");
    }

    #[test]
    fn a_handful_of_keys_leave_room_for_another() {
        let places = ConnectionLimit::new(256);
        let held =
            |key: u8| (0..).map_while(|_| places.take(Digest([key; 32])).ok()).collect::<Vec<ConnectionPermit>>();
        let floods: Vec<Vec<ConnectionPermit>> = (1..=7).map(held).collect();
        assert_eq!(floods.iter().map(Vec::len).collect::<Vec<_>>(), [128, 64, 32, 16, 8, 4, 2]);
        assert!(places.take(Digest([8; 32])).is_ok());
    }

    #[test]
    fn a_single_place_is_anybodys() {
        let places = ConnectionLimit::new(1);
        let held = places.take(Digest([1; 32])).unwrap();
        assert_eq!(places.take(Digest([2; 32])).err(), Some(Full::All));
        drop(held);
        assert!(places.take(Digest([2; 32])).is_ok());
    }
}
