//! Divides a limit on connections, requests or bytes among callers. Usage is counted per key, which here means a caller's
//! certificate or credential. Usage is also counted per SPIFFE ID, because a workload can have any number of keys: every pod has its
//! own key, and can get new keys freely.

use claviger_core::name::Digest;
use claviger_core::policy::Caller;
use claviger_env::network::PeerCertificate;
use claviger_server::ClientConnection;
use claviger_server::service::{Priority, Service};
use parking_lot::Mutex;
use std::collections::{HashMap, hash_map::Entry};
use std::sync::Arc;

/// The caller or peer whose share is charged for a connection, a request or a message.
#[derive(Clone)]
pub struct Holder {
    /// The digest that identifies the certificate or the credential.
    key: Digest,
    /// None for a peer, and for a client that is not authenticated.
    caller: Option<Caller>,
}

impl Holder {
    pub fn of_key(key: Digest) -> Holder {
        Holder { key, caller: None }
    }

    pub fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    fn id(&self) -> Digest {
        self.caller.as_ref().map_or(self.key, |caller| Digest(caller.id_hash().0))
    }
}

/// Identifies the client at the other end of a connection, so that its usage can be counted.
pub trait ToHolder {
    fn to_holder(&self) -> Holder;
}

impl ToHolder for ClientConnection {
    fn to_holder(&self) -> Holder {
        Holder { key: self.key_hash(), caller: self.caller().cloned() }
    }
}

impl ToHolder for PeerCertificate {
    fn to_holder(&self) -> Holder {
        Holder::of_key(Digest(self.key.0))
    }
}

/// The total size of a limit, and how much of it one key may use.
#[derive(Clone, Copy)]
pub struct ShareRules {
    pub total_max: usize,
    /// The limit per key. If this is Some, a key's first request or message is always allowed. If this is None, a key may take half of
    /// the capacity that other keys leave free. Use None for resources that can be held forever.
    pub per_key_max: Option<usize>,
    /// The amount that each key with a cluster role can always take, even beyond `total_max`.
    pub reserved_per_key: usize,
}

/// Why there is no room.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LimitReached {
    Total,
    /// The remaining capacity is reserved for callers with rights.
    NoRights,
    PerKey,
    PerId,
}

/// How much of a limit is in use: in total, and by one SPIFFE ID.
#[derive(Clone, Copy)]
pub struct Load {
    pub total: usize,
    pub of_id: usize,
}

pub struct Shares {
    rules: ShareRules,
    /// Used to look up the callers' rights. None on the peer port.
    service: Option<Arc<Service>>,
    taken: Mutex<Taken>,
}

/// The amounts in use. The maps have entries only for keys and IDs that currently use something.
#[derive(Default)]
struct Taken {
    all: usize,
    per_key: HashMap<Digest, usize>,
    per_id: HashMap<Digest, usize>,
}

impl Shares {
    pub fn new(rules: ShareRules, service: Option<Arc<Service>>) -> Shares {
        Shares { rules, service, taken: Mutex::default() }
    }

    /// Takes `more` units for one connection, request or message that already holds `so_far` units.
    ///
    /// # Errors
    /// Fails if there is no room. In that case nothing is taken.
    pub fn try_take(&self, holder: &Holder, so_far: usize, more: usize) -> Result<(), LimitReached> {
        // Try with the lowest priority first, so that the caller's rights are looked up only if they make a difference.
        self.try_take_as(holder, Priority::NoRights, so_far, more).or_else(|_| {
            let known = self.service.as_ref().zip(holder.caller());
            let priority = known.map_or(Priority::Normal, |(service, caller)| service.priority_of(caller));
            self.try_take_as(holder, priority, so_far, more)
        })
    }

    fn try_take_as(&self, holder: &Holder, priority: Priority, so_far: usize, more: usize) -> Result<(), LimitReached> {
        let mut taken = self.taken.lock();
        self.rules.check_room(&taken, holder, priority, so_far, more)?;
        taken.all += more;
        *taken.per_key.entry(holder.key).or_default() += more;
        *taken.per_id.entry(holder.id()).or_default() += more;
        Ok(())
    }

    pub fn load(&self, holder: &Holder) -> Load {
        let taken = self.taken.lock();
        Load { total: taken.all, of_id: taken.per_id.get(&holder.id()).copied().unwrap_or(0) }
    }

    pub fn release(&self, holder: &Holder, amount: usize) {
        let Taken { all, per_key, per_id } = &mut *self.taken.lock();
        *all -= amount;
        for (counts, name) in [(per_key, holder.key), (per_id, holder.id())] {
            if let Entry::Occupied(mut entry) = counts.entry(name) {
                *entry.get_mut() -= amount;
                if *entry.get() == 0 {
                    entry.remove();
                }
            }
        }
    }

    /// Returns the total amount in use, and the number of entries for keys and IDs.
    #[cfg(test)]
    pub fn taken_and_entries(&self) -> (usize, usize) {
        let taken = self.taken.lock();
        (taken.all, taken.per_key.len() + taken.per_id.len())
    }
}

impl ShareRules {
    fn check_room(
        &self,
        taken: &Taken,
        holder: &Holder,
        priority: Priority,
        so_far: usize,
        more: usize,
    ) -> Result<(), LimitReached> {
        let of_key = taken.per_key.get(&holder.key).copied().unwrap_or(0);
        let of_id = taken.per_id.get(&holder.id()).copied().unwrap_or(0);
        let has_rights = priority != Priority::NoRights;

        let held = if has_rights { of_key } else { of_id };
        let is_first = so_far == held;
        let is_reserved = priority == Priority::ClusterRole && of_key + more <= self.reserved_per_key;
        if is_reserved || (is_first && self.per_key_max.is_some()) {
            return Ok(());
        }

        let left_by_others = |own: usize| self.total_max.saturating_sub(taken.all - own);
        let left = left_by_others(of_id);
        // An ID with rights may take much more than half of the remaining capacity, because one workload with many replicas is often
        // a cluster's only user.
        let per_id_max = if !has_rights {
            left.div_ceil(2)
        } else if of_id == of_key {
            left
        } else {
            left - left.div_ceil(8)
        };
        let per_key_max = self.per_key_max.unwrap_or(left_by_others(of_key).div_ceil(2));
        let without_rights_max = self.total_max - self.total_max / 8;

        if taken.all + more > self.total_max {
            Err(LimitReached::Total)
        } else if !has_rights && taken.all + more > without_rights_max {
            Err(LimitReached::NoRights)
        } else if of_key + more > per_key_max {
            Err(LimitReached::PerKey)
        } else if of_id + more > per_id_max {
            Err(LimitReached::PerId)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::KeyHash;

    fn new_shares(total_max: usize, per_key_max: Option<usize>) -> Shares {
        Shares::new(ShareRules { total_max, per_key_max, reserved_per_key: 16 }, None)
    }

    fn new_pod(workload: &str, number: u16) -> Holder {
        let key = claviger_core::crypto::sha256(&[workload.as_bytes(), &number.to_be_bytes()]);
        let caller = Caller::from_certificate_uris(&[format!("spiffe://mesh/{workload}")], KeyHash(key.0)).unwrap();
        Holder { key: Digest(key.0), caller: Some(caller) }
    }

    /// How much `pods` keys of one ID get, if each takes up to `each`.
    fn take(shares: &Shares, workload: &str, priority: Priority, pods: u16, each: usize) -> usize {
        let take_for = |pod: Holder| (0..each).take_while(|_| shares.try_take_as(&pod, priority, 0, 1).is_ok()).count();
        (0..pods).map(|number| take_for(new_pod(workload, number))).sum()
    }

    #[test]
    fn pods_without_rights_get_half_for_each_id_and_never_the_last_eighth() {
        let shares = new_shares(4_096, None);
        let got = ["a", "b", "c", "d"].map(|workload| take(&shares, workload, Priority::NoRights, 20, 4_096));
        assert_eq!(got, [2_048, 1_024, 512, 0]);
        assert_eq!(take(&shares, "shop", Priority::Normal, 100, 4), 400);
    }

    #[test]
    fn replicas_with_rights_get_seven_eighths_and_leave_room_for_another_id() {
        for (pods, each) in [(5_000, 1), (20, 4_096)] {
            let shares = new_shares(4_096, None);
            assert_eq!(take(&shares, "shop", Priority::Normal, pods, each), 3_584);
            assert_eq!(take(&shares, "bank", Priority::Normal, 1, 4_096), 256);
        }
    }

    #[test]
    fn each_key_with_a_cluster_role_has_a_reserve_beyond_the_limit() {
        let shares = new_shares(64, None);
        let got: usize = (0..10).map(|id| take(&shares, &id.to_string(), Priority::Normal, 10, 64)).sum();
        assert_eq!((got, take(&shares, "late", Priority::Normal, 1, 1)), (64, 0));
        for person in ["auditor", "administrator"] {
            assert_eq!(take(&shares, person, Priority::ClusterRole, 1, 64), 16);
        }
    }

    #[test]
    fn first_request_is_free_for_each_key_with_rights_but_only_for_each_id_without() {
        let shares = new_shares(8, Some(4));
        assert_eq!(take(&shares, "a", Priority::NoRights, 100, 8), 4);
        assert_eq!(take(&shares, "shop", Priority::Normal, 100, 1), 100);
        assert_eq!(take(&shares, "b", Priority::NoRights, 100, 8), 1);
    }
}
