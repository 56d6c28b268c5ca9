//! Limits the connections or the requests of one listener. Even during a flood, there is room for other callers and for an
//! administrator who must seal the node. [`crate::shares`] has the rules.

use crate::shares::{Holder, LimitReached, Load, ShareRules, Shares};
use crate::traffic::{GaugeGuard, ListenerMetrics};
use claviger_server::service::Service;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The number of connections or requests that are reserved for each certificate with a cluster role.
const RESERVED_PER_KEY: usize = 16;
/// Minimum time between two log lines about refusals. Refused clients reconnect at once, and would otherwise fill the log.
const LOG_REFUSAL_EVERY: Duration = Duration::from_secs(1);

pub struct ConnectionLimit {
    shares: Shares,
    refusal_logged_at: Mutex<Option<Instant>>,
}

/// Counts one connection or request until it is dropped.
pub struct ConnectionPermit {
    limit: Arc<ConnectionLimit>,
    holder: Holder,
}

/// Counts one connection against the limit and in the metrics, until the slot is dropped.
pub struct ConnectionSlot {
    _permit: ConnectionPermit,
    _counted: GaugeGuard,
}

impl ConnectionLimit {
    /// Creates a limit. [`ShareRules`] explains `per_key_max`. If `service` is None, all callers have the same priority.
    pub fn new(total_max: usize, per_key_max: Option<usize>, service: Option<Arc<Service>>) -> Arc<ConnectionLimit> {
        let rules = ShareRules { total_max, per_key_max, reserved_per_key: RESERVED_PER_KEY };
        Arc::new(ConnectionLimit { shares: Shares::new(rules, service), refusal_logged_at: Mutex::default() })
    }

    /// Reserves a slot for one connection. If there is no room, counts and logs the refusal.
    pub fn try_acquire_slot(self: &Arc<Self>, holder: &Holder, traffic: &ListenerMetrics) -> Option<ConnectionSlot> {
        match self.try_acquire(holder) {
            Ok(permit) => Some(ConnectionSlot { _permit: permit, _counted: GaugeGuard::new(&traffic.connections) }),
            Err(reached) => {
                traffic.connections_refused.inc();
                self.log_refusal(holder, reached);
                None
            }
        }
    }

    /// # Errors
    /// Fails if all permits are taken, or if the holder has used up its share.
    pub fn try_acquire(self: &Arc<Self>, holder: &Holder) -> Result<ConnectionPermit, LimitReached> {
        self.shares.try_take(holder, 0, 1)?;
        Ok(ConnectionPermit { limit: self.clone(), holder: holder.clone() })
    }

    fn log_refusal(&self, holder: &Holder, reached: LimitReached) {
        let mut logged_at = self.refusal_logged_at.lock();
        if logged_at.is_some_and(|at| at.elapsed() < LOG_REFUSAL_EVERY) {
            return;
        }
        *logged_at = Some(Instant::now());
        drop(logged_at);

        let reason = match reached {
            LimitReached::Total => "limits.connections is reached",
            LimitReached::NoRights => "the last eighth of limits.connections is kept for callers with rights",
            LimitReached::PerKey => {
                "this certificate or credential already has half of the connections that other callers leave free under limits.connections"
            }
            LimitReached::PerId => {
                "the certificates and credentials of this ID have used up their share of limits.connections"
            }
        };
        let caller = holder.caller().map(|caller| caller.id().to_string());
        tracing::warn!(caller, "a connection was refused: {reason}");
    }
}

impl ConnectionPermit {
    pub fn load(&self) -> Load {
        self.limit.shares.load(&self.holder)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.limit.shares.release(&self.holder, 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::Digest;

    fn holder(key: u8) -> Holder {
        Holder::of_key(Digest([key; 32]))
    }

    #[test]
    fn per_key_limit_leaves_permits_for_other_keys() {
        let (limit, one, other) = (ConnectionLimit::new(5, Some(3), None), &holder(1), &holder(2));
        let mut held: Vec<ConnectionPermit> = (0..3).map(|_| limit.try_acquire(one).unwrap()).collect();
        assert_eq!(limit.try_acquire(one).err(), Some(LimitReached::PerKey));
        let others: Vec<ConnectionPermit> = (0..2).map(|_| limit.try_acquire(other).unwrap()).collect();
        assert_eq!(
            (limit.try_acquire(one).err(), limit.try_acquire(other).err()),
            (Some(LimitReached::Total), Some(LimitReached::Total))
        );
        let third = limit.try_acquire(&holder(3));
        assert!(third.is_ok(), "a key always gets its first permit");
        drop((held.pop(), third));
        assert!(limit.try_acquire(one).is_ok(), "a released permit is available again");
        drop((held, others));
        assert_eq!(limit.shares.taken_and_entries(), (0, 0), "no entry is left");
    }

    #[test]
    fn each_flooding_key_gets_half_of_the_remaining_permits() {
        let limit = ConnectionLimit::new(256, None, None);
        let held =
            |key: u8| (0..).map_while(|_| limit.try_acquire(&holder(key)).ok()).collect::<Vec<ConnectionPermit>>();
        let floods: Vec<Vec<ConnectionPermit>> = (1..=7).map(held).collect();
        assert_eq!(floods.iter().map(Vec::len).collect::<Vec<_>>(), [128, 64, 32, 16, 8, 4, 2]);
        assert!(limit.try_acquire(&holder(8)).is_ok());
    }

    #[test]
    fn limit_of_one_admits_any_single_key() {
        let limit = ConnectionLimit::new(1, None, None);
        let held = limit.try_acquire(&holder(1)).unwrap();
        assert_eq!(limit.try_acquire(&holder(2)).err(), Some(LimitReached::Total));
        drop(held);
        assert!(limit.try_acquire(&holder(2)).is_ok());
    }
}
