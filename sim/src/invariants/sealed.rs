//! Checks that a sealed node serves no data plane request. A node must be sealed from its start, or from the
//! acknowledgement of its sealing, until the next share that may open it.
//!
//! After a seal-all, a node that has not heard of it may serve stale reads for as long as they allow. A node that was
//! sealed directly may not. If HSMs or peers open nodes, a restart does not seal a node, but a node that an operator
//! sealed stays sealed across it.

use super::revocation::{FRESH_FOR, SLACK, add_ten_percent_for_clock_drift};
use super::{GenuineShare, Invariant, Violations};
use crate::history::Timestamp;
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Tracks which nodes must be sealed.
pub struct SealChecker {
    violations: Arc<Violations>,
    /// Since when each node must be sealed, and how it was sealed.
    sealed_since: Mutex<BTreeMap<NodeId, (Timestamp, SealCause)>>,
    /// The last time at which a share that may have completed a ceremony was sent, answered or abandoned.
    last_opening_share: Mutex<Option<Duration>>,
    /// The number of such shares in flight. A share that was sent before a sealing may arrive after it.
    shares_in_flight: Mutex<usize>,
    /// The last observed incarnation of each node.
    incarnations: Mutex<BTreeMap<NodeId, u64>>,
    /// The genuine shares that were offered to any ceremony, and when.
    offered: Mutex<Vec<(GenuineShare, Timestamp)>>,
    /// When the last acknowledged seal-all was requested. Earlier shares no longer count.
    last_seal_all: Mutex<Option<Timestamp>>,
    /// True if a node may be opened after a start without custodians: by its HSM, or by peers.
    unattended: bool,
}

/// How a node came to be sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SealCause {
    /// It restarted, or was sealed directly.
    Direct,
    /// Its region was sealed, and the node may not know that yet.
    Region,
}

/// For this long after the last share, the root key may still be in flight to a node that has restarted meanwhile.
const HAND_OVER_MAX: Duration = Duration::from_secs(60);

impl SealChecker {
    /// A checker that knows no sealed node yet. `unattended`: HSMs or peers may open nodes, besides shares.
    pub fn new(violations: Arc<Violations>, unattended: bool) -> Self {
        SealChecker {
            violations,
            sealed_since: Mutex::default(),
            last_opening_share: Mutex::default(),
            shares_in_flight: Mutex::default(),
            incarnations: Mutex::default(),
            offered: Mutex::default(),
            last_seal_all: Mutex::default(),
            unattended,
        }
    }

    /// Records a node's incarnation. A new incarnation must be sealed, unless the root key may be in flight to it.
    pub fn expect_sealed_if_restarted(&self, node: NodeId, incarnation: u64, since: Timestamp) {
        if self.incarnations.lock().insert(node, incarnation) == Some(incarnation) {
            return;
        }
        let quiet = self.last_opening_share.lock().is_none_or(|last| last + HAND_OVER_MAX < since.at);
        if quiet && !self.unattended {
            self.record_nodes_sealed_directly(&[node], since, since);
        }
    }

    /// Records that these nodes were sealed: requested at `began`, acknowledged at `since`. Ignored if shares arrived
    /// in between, because they may have opened the nodes again.
    pub fn record_nodes_sealed_directly(&self, nodes: &[NodeId], began: Timestamp, since: Timestamp) {
        self.mark_sealed_unless_shares_raced(nodes, began, (since, SealCause::Direct));
    }

    fn mark_sealed_unless_shares_raced(&self, nodes: &[NodeId], began: Timestamp, how: (Timestamp, SealCause)) {
        if *self.shares_in_flight.lock() > 0 || self.last_opening_share.lock().is_some_and(|last| last >= began.at) {
            return;
        }
        let mut sealed_since = self.sealed_since.lock();
        for node in nodes {
            match how.1 {
                SealCause::Direct => _ = sealed_since.insert(*node, how),
                // A node that is already sealed keeps its earlier entry.
                SealCause::Region => _ = sealed_since.entry(*node).or_insert(how),
            }
        }
    }

    /// Records a seal-all of the region: requested at `began`, acknowledged at `since`.
    pub fn record_seal_all(&self, nodes: &[NodeId], began: Timestamp, since: Timestamp) {
        *self.last_seal_all.lock() = Some(began);
        self.mark_sealed_unless_shares_raced(nodes, began, (since, SealCause::Region));
    }

    /// Records that a genuine share is sent. `last`: it may complete its ceremony. Returns true if it may open the
    /// nodes, because enough shares were offered since the last seal-all. The share then counts as in flight until
    /// `record_opening_share_finished`.
    pub fn record_share_and_tell_if_it_may_open(&self, share: GenuineShare, now: Timestamp, last: bool) -> bool {
        let mut offered = self.offered.lock();
        offered.push((share, now));
        let last_seal_all = *self.last_seal_all.lock();
        let counts = |of: &GenuineShare, at: Timestamp| {
            of.share_set == share.share_set && last_seal_all.is_none_or(|last_seal_all| at > last_seal_all)
        };
        let fresh: BTreeSet<u8> = offered.iter().filter(|(of, at)| counts(of, *at)).map(|(of, _)| of.index).collect();
        let opens = last && fresh.len() >= share.threshold;
        if opens {
            *self.shares_in_flight.lock() += 1;
            *self.last_opening_share.lock() = Some(now.at);
            self.sealed_since.lock().clear();
        }
        opens
    }

    /// Records that a share which may open the nodes was answered or abandoned.
    pub fn record_opening_share_finished(&self, now: Timestamp) {
        *self.shares_in_flight.lock() -= 1;
        *self.last_opening_share.lock() = Some(now.at);
    }

    /// Checks a data plane request that a node served or refused, given when it arrived, when its response left, and
    /// how stale it may be.
    pub fn check_request_refused_if_sealed(
        &self,
        node: NodeId,
        (received, responded): (Timestamp, Option<Timestamp>),
        stale: Duration,
        served: bool,
    ) {
        let Some((since, cause)) = self.sealed_since.lock().get(&node).copied() else { return };
        let later =
            |moment: Timestamp, time: Duration| since.at + add_ten_percent_for_clock_drift(time) + SLACK < moment.at;
        let must_refuse = match cause {
            // The node wiped its keys before it acknowledged the sealing.
            SealCause::Direct => since < received || responded.is_some_and(|responded| since < responded),
            SealCause::Region if stale.is_zero() => since < received || responded.is_some_and(|h| later(h, FRESH_FOR)),
            SealCause::Region => later(received, stale),
        };
        if must_refuse {
            self.violations.report_unless(Invariant::Sealed, !served, || {
                format!(
                    "node {node} served a request received at {:?}, but is sealed since {:?}",
                    received.at, since.at
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::run_with_empty_violations;

    fn timestamp(order: u64) -> Timestamp {
        Timestamp { order, at: Duration::from_secs(order) }
    }

    #[test]
    fn sealed_node_may_serve_only_after_enough_shares() {
        run_with_empty_violations(|violations| {
            let sealed = SealChecker::new(violations.clone(), false);
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(1), None), Duration::ZERO, true);
            sealed.record_nodes_sealed_directly(&[NodeId(1)], timestamp(1), timestamp(2));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(3), None), Duration::ZERO, false);
            sealed.check_request_refused_if_sealed(NodeId(2), (timestamp(3), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec(), []);
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(4), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
            sealed.record_share_and_tell_if_it_may_open(GenuineShare::with_threshold_two(1), timestamp(5), false);
            assert!(sealed.record_share_and_tell_if_it_may_open(
                GenuineShare::with_threshold_two(2),
                timestamp(6),
                true
            ));
            sealed.record_opening_share_finished(timestamp(6));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(7), None), Duration::ZERO, true);
            sealed.record_nodes_sealed_directly(&[NodeId(1)], timestamp(5), timestamp(7));
            sealed.expect_sealed_if_restarted(NodeId(1), 2, timestamp(8));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(9), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
            sealed.expect_sealed_if_restarted(NodeId(1), 3, timestamp(100));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(101), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 2);
        });
    }

    #[test]
    fn with_auto_unseal_a_restart_neither_seals_nor_undoes_a_seal() {
        run_with_empty_violations(|violations| {
            let sealed = SealChecker::new(violations.clone(), true);
            sealed.expect_sealed_if_restarted(NodeId(1), 1, timestamp(1));
            sealed.expect_sealed_if_restarted(NodeId(1), 2, timestamp(100));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(101), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec(), []);
            sealed.record_nodes_sealed_directly(&[NodeId(1)], timestamp(102), timestamp(103));
            sealed.expect_sealed_if_restarted(NodeId(1), 3, timestamp(200));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(201), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
        });
    }

    #[test]
    fn stale_read_may_be_served_shortly_after_seal_all() {
        run_with_empty_violations(|violations| {
            let (sealed, stale) = (SealChecker::new(violations.clone(), false), Duration::from_secs(3));
            sealed.record_seal_all(&[NodeId(1), NodeId(2)], timestamp(2), timestamp(3));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(5), None), stale, true);
            assert_eq!(violations.to_vec(), []);
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(5), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(9), None), stale, true);
            assert_eq!(violations.to_vec().len(), 2);
            sealed.record_nodes_sealed_directly(&[NodeId(2)], timestamp(10), timestamp(11));
            sealed.check_request_refused_if_sealed(NodeId(2), (timestamp(12), None), stale, true);
            assert_eq!(violations.to_vec().len(), 3);
            sealed.check_request_refused_if_sealed(NodeId(2), (timestamp(9), Some(timestamp(12))), stale, true);
            assert_eq!(violations.to_vec().len(), 4);
            sealed.check_request_refused_if_sealed(NodeId(2), (timestamp(9), Some(timestamp(10))), stale, true);
            assert_eq!(violations.to_vec().len(), 4);
        });
    }

    #[test]
    fn shares_from_before_a_seal_all_open_nothing() {
        run_with_empty_violations(|violations| {
            let sealed = SealChecker::new(violations.clone(), false);
            sealed.record_share_and_tell_if_it_may_open(GenuineShare::with_threshold_two(1), timestamp(1), false);
            sealed.record_seal_all(&[NodeId(1)], timestamp(2), timestamp(3));
            assert!(!sealed.record_share_and_tell_if_it_may_open(
                GenuineShare::with_threshold_two(2),
                timestamp(4),
                true
            ));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(5), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
            assert!(sealed.record_share_and_tell_if_it_may_open(
                GenuineShare::with_threshold_two(1),
                timestamp(6),
                true
            ));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(7), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
        });
    }

    #[test]
    fn share_in_flight_during_a_seal_may_open_the_node() {
        run_with_empty_violations(|violations| {
            let sealed = SealChecker::new(violations.clone(), false);
            sealed.record_share_and_tell_if_it_may_open(GenuineShare::with_threshold_two(1), timestamp(1), false);
            assert!(sealed.record_share_and_tell_if_it_may_open(
                GenuineShare::with_threshold_two(2),
                timestamp(2),
                true
            ));
            sealed.record_nodes_sealed_directly(&[NodeId(1)], timestamp(5), timestamp(6));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(8), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec(), []);
            sealed.record_opening_share_finished(timestamp(9));
            sealed.record_nodes_sealed_directly(&[NodeId(1)], timestamp(10), timestamp(11));
            sealed.check_request_refused_if_sealed(NodeId(1), (timestamp(12), None), Duration::ZERO, true);
            assert_eq!(violations.to_vec().len(), 1);
        });
    }
}
