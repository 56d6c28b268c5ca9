//! Checks that a sealed node serves no data plane request. A node must be sealed from its start, or from the
//! acknowledgement of its sealing, until the next share that may open it.
//!
//! After a seal-all, a node that has not heard of it may serve stale reads for as long as they allow. A node that was
//! sealed directly may not. If HSMs or peers open nodes, a restart does not seal a node, but a node that an operator
//! sealed stays sealed across it.

use super::revocation::{FRESH_FOR, SLACK, by_any_clock};
use super::{Board, Invariant, TrueShare};
use crate::history::Moment;
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Tracks which nodes must be sealed.
pub struct Sealed {
    board: Arc<Board>,
    /// Since when each node must be sealed, and how it was sealed.
    closed: Mutex<BTreeMap<NodeId, (Moment, Heard)>>,
    /// The last time at which a share that may have completed a ceremony was sent, answered or abandoned.
    opening: Mutex<Option<Duration>>,
    /// The number of such shares in flight. A share that was sent before a sealing may arrive after it.
    coming: Mutex<usize>,
    /// The last observed incarnation of each node.
    lives: Mutex<BTreeMap<NodeId, u64>>,
    /// The genuine shares that were offered to any ceremony, and when.
    brought: Mutex<Vec<(TrueShare, Moment)>>,
    /// When the last acknowledged seal-all was requested. Earlier shares no longer count.
    floor: Mutex<Option<Moment>>,
    /// True if a node may be opened after a start without custodians: by its HSM, or by peers.
    unattended: bool,
}

/// How a node came to be sealed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heard {
    /// It restarted, or was sealed directly.
    Itself,
    /// Its region was sealed, and the node may not know that yet.
    Region,
}

/// For this long after the last share, the root key may still be in flight to a node that has restarted meanwhile.
const HAND_OVER_MAX: Duration = Duration::from_secs(60);

impl Sealed {
    /// A checker that knows no sealed node yet. `unattended`: HSMs or peers may open nodes, besides shares.
    pub fn new(board: Arc<Board>, unattended: bool) -> Self {
        Sealed {
            board,
            closed: Mutex::default(),
            opening: Mutex::default(),
            coming: Mutex::default(),
            lives: Mutex::default(),
            brought: Mutex::default(),
            floor: Mutex::default(),
            unattended,
        }
    }

    /// Records a node's incarnation. A new incarnation must be sealed, unless the root key may be in flight to it.
    pub fn lives(&self, node: NodeId, life: u64, since: Moment) {
        if self.lives.lock().insert(node, life) == Some(life) {
            return;
        }
        let quiet = self.opening.lock().is_none_or(|last| last + HAND_OVER_MAX < since.at);
        if quiet && !self.unattended {
            self.closed(&[node], since, since);
        }
    }

    /// Records that these nodes were sealed: requested at `began`, acknowledged at `since`. Ignored if shares arrived
    /// in between, because they may have opened the nodes again.
    pub fn closed(&self, nodes: &[NodeId], began: Moment, since: Moment) {
        self.close(nodes, began, (since, Heard::Itself));
    }

    fn close(&self, nodes: &[NodeId], began: Moment, how: (Moment, Heard)) {
        if *self.coming.lock() > 0 || self.opening.lock().is_some_and(|last| last >= began.at) {
            return;
        }
        let mut closed = self.closed.lock();
        for node in nodes {
            match how.1 {
                Heard::Itself => _ = closed.insert(*node, how),
                // A node that is already sealed keeps its earlier entry.
                Heard::Region => _ = closed.entry(*node).or_insert(how),
            }
        }
    }

    /// Records a seal-all of the region: requested at `began`, acknowledged at `since`.
    pub fn closed_all(&self, nodes: &[NodeId], began: Moment, since: Moment) {
        *self.floor.lock() = Some(began);
        self.close(nodes, began, (since, Heard::Region));
    }

    /// Records that a genuine share is sent. `last`: it may complete its ceremony. Returns true if it may open the
    /// nodes, because enough shares were offered since the last seal-all. The share then counts as in flight until
    /// `on_share_answered`.
    pub fn brings(&self, share: TrueShare, now: Moment, last: bool) -> bool {
        let mut brought = self.brought.lock();
        brought.push((share, now));
        let floor = *self.floor.lock();
        let counts = |of: &TrueShare, at: Moment| of.sharing == share.sharing && floor.is_none_or(|floor| at > floor);
        let fresh: BTreeSet<u8> = brought.iter().filter(|(of, at)| counts(of, *at)).map(|(of, _)| of.index).collect();
        let opens = last && fresh.len() >= share.threshold;
        if opens {
            *self.coming.lock() += 1;
            *self.opening.lock() = Some(now.at);
            self.closed.lock().clear();
        }
        opens
    }

    /// Records that a share which may open the nodes was answered or abandoned.
    pub fn came(&self, now: Moment) {
        *self.coming.lock() -= 1;
        *self.opening.lock() = Some(now.at);
    }

    /// Checks a data plane request that a node served or refused, given when it arrived, when its response left, and
    /// how stale it may be.
    pub fn asked(&self, node: NodeId, (received, handed): (Moment, Option<Moment>), stale: Duration, served: bool) {
        let Some((since, heard)) = self.closed.lock().get(&node).copied() else { return };
        let later = |moment: Moment, time: Duration| since.at + by_any_clock(time) + SLACK < moment.at;
        let held = match heard {
            // The node wiped its keys before it acknowledged the sealing.
            Heard::Itself => since < received || handed.is_some_and(|handed| since < handed),
            Heard::Region if stale.is_zero() => since < received || handed.is_some_and(|h| later(h, FRESH_FOR)),
            Heard::Region => later(received, stale),
        };
        if held {
            self.board.expect(Invariant::Sealed, !served, || {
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
    use crate::invariants::on_a_board;

    fn moment(order: u64) -> Moment {
        Moment { order, at: Duration::from_secs(order) }
    }

    #[test]
    fn a_node_answers_again_only_after_shares_came() {
        on_a_board(|board| {
            let sealed = Sealed::new(board.clone(), false);
            sealed.asked(NodeId(1), (moment(1), None), Duration::ZERO, true);
            sealed.closed(&[NodeId(1)], moment(1), moment(2));
            sealed.asked(NodeId(1), (moment(3), None), Duration::ZERO, false);
            sealed.asked(NodeId(2), (moment(3), None), Duration::ZERO, true);
            assert_eq!(board.broken(), []);
            sealed.asked(NodeId(1), (moment(4), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
            sealed.brings(TrueShare::of_two(1), moment(5), false);
            assert!(sealed.brings(TrueShare::of_two(2), moment(6), true));
            sealed.came(moment(6));
            sealed.asked(NodeId(1), (moment(7), None), Duration::ZERO, true);
            sealed.closed(&[NodeId(1)], moment(5), moment(7));
            sealed.lives(NodeId(1), 2, moment(8));
            sealed.asked(NodeId(1), (moment(9), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
            sealed.lives(NodeId(1), 3, moment(100));
            sealed.asked(NodeId(1), (moment(101), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 2);
        });
    }

    #[test]
    fn a_start_seals_nobody_whom_an_hsm_opens_and_opens_nobody_whom_people_have_sealed() {
        on_a_board(|board| {
            let sealed = Sealed::new(board.clone(), true);
            sealed.lives(NodeId(1), 1, moment(1));
            sealed.lives(NodeId(1), 2, moment(100));
            sealed.asked(NodeId(1), (moment(101), None), Duration::ZERO, true);
            assert_eq!(board.broken(), []);
            sealed.closed(&[NodeId(1)], moment(102), moment(103));
            sealed.lives(NodeId(1), 3, moment(200));
            sealed.asked(NodeId(1), (moment(201), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
        });
    }

    #[test]
    fn a_stale_answer_may_come_from_a_node_that_has_not_heard_of_the_sealing() {
        on_a_board(|board| {
            let (sealed, stale) = (Sealed::new(board.clone(), false), Duration::from_secs(3));
            sealed.closed_all(&[NodeId(1), NodeId(2)], moment(2), moment(3));
            sealed.asked(NodeId(1), (moment(5), None), stale, true);
            assert_eq!(board.broken(), []);
            sealed.asked(NodeId(1), (moment(5), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
            sealed.asked(NodeId(1), (moment(9), None), stale, true);
            assert_eq!(board.broken().len(), 2);
            sealed.closed(&[NodeId(2)], moment(10), moment(11));
            sealed.asked(NodeId(2), (moment(12), None), stale, true);
            assert_eq!(board.broken().len(), 3);
            sealed.asked(NodeId(2), (moment(9), Some(moment(12))), stale, true);
            assert_eq!(board.broken().len(), 4);
            sealed.asked(NodeId(2), (moment(9), Some(moment(10))), stale, true);
            assert_eq!(board.broken().len(), 4);
        });
    }

    #[test]
    fn shares_from_before_a_seal_all_open_nothing() {
        on_a_board(|board| {
            let sealed = Sealed::new(board.clone(), false);
            sealed.brings(TrueShare::of_two(1), moment(1), false);
            sealed.closed_all(&[NodeId(1)], moment(2), moment(3));
            assert!(!sealed.brings(TrueShare::of_two(2), moment(4), true));
            sealed.asked(NodeId(1), (moment(5), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
            assert!(sealed.brings(TrueShare::of_two(1), moment(6), true));
            sealed.asked(NodeId(1), (moment(7), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
        });
    }

    #[test]
    fn a_share_that_left_before_a_sealing_may_come_after_it() {
        on_a_board(|board| {
            let sealed = Sealed::new(board.clone(), false);
            sealed.brings(TrueShare::of_two(1), moment(1), false);
            assert!(sealed.brings(TrueShare::of_two(2), moment(2), true));
            sealed.closed(&[NodeId(1)], moment(5), moment(6));
            sealed.asked(NodeId(1), (moment(8), None), Duration::ZERO, true);
            assert_eq!(board.broken(), []);
            sealed.came(moment(9));
            sealed.closed(&[NodeId(1)], moment(10), moment(11));
            sealed.asked(NodeId(1), (moment(12), None), Duration::ZERO, true);
            assert_eq!(board.broken().len(), 1);
        });
    }
}
