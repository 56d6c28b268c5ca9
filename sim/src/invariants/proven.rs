//! Checks that a node which installed a snapshot is opened only after other nodes have confirmed that state: by a
//! checkpoint, or by the voters when it asked them.

use super::{Board, Invariant};
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The state of a node at one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seen {
    /// The node's incarnation.
    pub life: u64,
    /// Whether it is open.
    pub open: bool,
    /// The index of the last snapshot that it installed.
    pub installed: Option<u64>,
    /// Whether other nodes have confirmed its state.
    pub trusted: bool,
}

/// Observes when nodes become open.
pub struct Proven {
    board: Arc<Board>,
    last: Mutex<BTreeMap<NodeId, Seen>>,
}

impl Proven {
    /// A checker that has observed nothing yet.
    pub fn new(board: Arc<Board>) -> Self {
        Proven { board, last: Mutex::default() }
    }

    /// Checks a node. If it has become open with the same snapshot that it had while sealed, its state must be trusted:
    /// trust in one snapshot is never withdrawn.
    pub fn look(&self, node: NodeId, seen: Seen) {
        let Some(before) = self.last.lock().insert(node, seen) else { return };
        let opened = before.life == seen.life && !before.open && seen.open;
        if opened && seen.installed.is_some() && seen.installed == before.installed {
            self.board.expect(Invariant::Proven, seen.trusted, || {
                format!(
                    "node {node} was opened with the snapshot of entry {:?}, which no other node has confirmed",
                    seen.installed
                )
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn broken(looks: &[Seen]) -> bool {
        let board = Board::new(Arc::new(crate::trace::Trace::new(1, None)));
        let proven = Proven::new(board.clone());
        looks.iter().for_each(|seen| proven.look(NodeId(1), *seen));
        !board.broken().is_empty()
    }

    #[test]
    fn who_opens_over_a_snapshot_is_trusted() {
        let sealed = Seen { life: 2, open: false, installed: Some(9), trusted: false };
        let open = Seen { open: true, ..sealed };
        assert!(broken(&[sealed, open]));
        assert!(!broken(&[sealed, Seen { trusted: true, ..open }]));
        assert!(!broken(&[Seen { installed: Some(8), ..sealed }, open]), "it installed another snapshot meanwhile");
        assert!(!broken(&[Seen { life: 1, ..sealed }, open]) && !broken(&[open]), "it was not observed sealed");
        assert!(!broken(&[Seen { installed: None, ..sealed }, Seen { installed: None, ..open }]));
    }
}
