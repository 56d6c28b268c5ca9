//! Checks that a node which installed a snapshot is opened only after other nodes have confirmed that state: by a
//! checkpoint, or by the voters when it asked them.

use super::{Invariant, Violations};
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Whether a node was open and trusted at one check, and which snapshot it had installed last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustObservation {
    /// The node's incarnation.
    pub incarnation: u64,
    /// Whether it is open.
    pub open: bool,
    /// The index of the last snapshot that it installed.
    pub installed: Option<u64>,
    /// Whether other nodes have confirmed its state.
    pub trusted: bool,
}

/// Observes when nodes become open.
pub struct SnapshotTrustChecker {
    violations: Arc<Violations>,
    last: Mutex<BTreeMap<NodeId, TrustObservation>>,
}

impl SnapshotTrustChecker {
    /// A checker that has observed nothing yet.
    pub fn new(violations: Arc<Violations>) -> Self {
        SnapshotTrustChecker { violations, last: Mutex::default() }
    }

    /// Checks a node. If it has become open with the same snapshot that it had while sealed, its state must be trusted:
    /// trust in one snapshot is never withdrawn.
    pub fn check_trusted_once_opened(&self, node: NodeId, observed: TrustObservation) {
        let Some(before) = self.last.lock().insert(node, observed) else { return };
        let opened = before.incarnation == observed.incarnation && !before.open && observed.open;
        if opened && observed.installed.is_some() && observed.installed == before.installed {
            self.violations.report_unless(Invariant::SnapshotTrust, observed.trusted, || {
                format!(
                    "node {node} was opened with the snapshot of entry {:?}, which no other node has confirmed",
                    observed.installed
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_violation(observations: &[TrustObservation]) -> bool {
        let violations = Violations::new(Arc::new(crate::trace::Trace::new(1, None)));
        let checker = SnapshotTrustChecker::new(violations.clone());
        observations.iter().for_each(|observed| checker.check_trusted_once_opened(NodeId(1), *observed));
        !violations.to_vec().is_empty()
    }

    #[test]
    fn opening_with_an_unconfirmed_snapshot_is_a_violation() {
        let sealed = TrustObservation { incarnation: 2, open: false, installed: Some(9), trusted: false };
        let open = TrustObservation { open: true, ..sealed };
        assert!(is_violation(&[sealed, open]));
        assert!(!is_violation(&[sealed, TrustObservation { trusted: true, ..open }]));
        assert!(
            !is_violation(&[TrustObservation { installed: Some(8), ..sealed }, open]),
            "it installed another snapshot meanwhile"
        );
        assert!(
            !is_violation(&[TrustObservation { incarnation: 1, ..sealed }, open]) && !is_violation(&[open]),
            "it was not observed sealed"
        );
        assert!(!is_violation(&[
            TrustObservation { installed: None, ..sealed },
            TrustObservation { installed: None, ..open }
        ]));
    }
}
