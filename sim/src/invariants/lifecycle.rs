//! Rotation by schedule happens once in a period. A version is not destroyed early, and never opens afterwards.

use super::{Board, Invariant};
use claviger_core::key::KeyRecord;
use claviger_core::name::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How far two clocks that were never set can drift apart in a run.
const DRIFT: Duration = Duration::from_secs(45);

pub struct Lifecycle {
    board: Arc<Board>,
    wrong_clocks: Mutex<BTreeSet<NodeId>>,
}

impl Lifecycle {
    pub fn new(board: Arc<Board>) -> Self {
        Lifecycle { board, wrong_clocks: Mutex::default() }
    }

    pub fn clock_is_wrong(&self, node: NodeId) {
        self.wrong_clocks.lock().insert(node);
    }

    /// True time is promised only while the clocks of most voters are right.
    fn most_clocks_are_right(&self) -> bool {
        self.wrong_clocks.lock().len() <= 1
    }

    /// A key that is never rotated by hand. `age`: true time since it was first asked for.
    pub fn rotated(&self, key: &KeyRecord, period: Duration, age: Duration) {
        for pair in key.versions.windows(2) {
            let apart = Duration::from_millis(pair[1].created.since_ms(pair[0].created));
            self.board.expect(Invariant::RotatedOnce, apart >= period, || {
                format!("version {} came {apart:?} after the one before", pair[1].number)
            });
        }
        // The first period begins at cluster time, which may lag.
        if self.most_clocks_are_right() {
            let fits = period * key.primary.saturating_sub(2) <= age + DRIFT;
            self.board.expect(Invariant::RotatedOnce, fits, || format!("{} versions after {age:?}", key.primary));
        }
    }

    /// A node shows a version as destroyed. `waited`: true time since its destruction was first asked for, if it was.
    pub fn destroyed(&self, number: u32, has_material: bool, waited: Option<Duration>, wait: Duration) {
        self.board
            .expect(Invariant::Destroyed, !has_material, || format!("destroyed version {number} has its material"));
        let in_time = waited.is_some_and(|waited| waited + DRIFT >= wait || !self.most_clocks_are_right());
        self.board.expect(Invariant::NotEarly, in_time, || {
            format!("version {number} was destroyed after {waited:?} of {wait:?}")
        });
    }

    /// A ciphertext of a destroyed version was sent to a node.
    pub fn tried(&self, number: u32, opened: bool) {
        self.board.expect(Invariant::Destroyed, !opened, || format!("destroyed version {number} decrypts"));
    }
}
