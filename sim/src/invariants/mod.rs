//! What must be true of every run: one file for each promise. A promise hears what happens, says how often it looked at a
//! case that could have broken it, and says what is broken; it never changes anything.

pub mod audit;
pub mod ciphertexts;
pub mod clear;
pub mod forged;
pub mod lifecycle;
pub mod linearizable;
pub mod nonces;
pub mod once;
pub mod proven;
pub mod raft;
pub mod revocation;
pub mod roster;
pub mod sealed;
pub mod states;
pub mod survives;
pub mod threshold;
pub mod time;
pub mod versions;

use crate::trace::Trace;
use claviger_core::name::Digest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// What is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// What was acknowledged, or observed, survives.
    Survives,
    /// The metadata of each key behaves as one register.
    Linearizable,
    /// A version number is used once, for one material, and not before it is committed.
    Versions,
    /// Every ciphertext opens on every unsealed node, to its plaintext, with its context only.
    Ciphertexts,
    /// No two messages share salt and nonce.
    Nonces,
    /// Nothing works any more once its revocation was acknowledged, in the three ways that `revocation.rs` names.
    Revocation,
    /// A sealed node answers nothing of the data plane.
    Sealed,
    /// Below the threshold nothing opens; at the threshold it does.
    Threshold,
    /// A retried request happens once, an unknown outcome never twice.
    Once,
    /// Equal state at equal sequence.
    States,
    /// A node with another's state is opened only once others agree with it.
    Proven,
    /// One leader a term, logs match and are in order, committed entries never change, vote and term never go back.
    Raft,
    /// Nothing forged is applied.
    Forged,
    /// No record, file or frame holds a secret in the clear.
    Clear,
    /// Every answer has a page of its own, durable pages stay, and every book verifies.
    Audit,
    /// Only the roster is listened to.
    MemberList,
    /// What waits for approvals is carried out once enough custodians have given theirs.
    Approved,
    /// A key is rotated at most once in each period.
    RotatedOnce,
    /// A destroyed version has no material, and never opens again.
    Destroyed,
    /// No version is destroyed before its waiting period has passed.
    NotEarly,
    /// The state does not keep what changes leave behind.
    Bounded,
    /// Time never goes back.
    Time,
    /// When faults end for a quorum the cluster answers again, in bounded time.
    Liveness,
    /// No node panics, nor ends without a reason that a fault gave it.
    Sound,
}

impl Invariant {
    /// All of them.
    pub const ALL: [Invariant; 24] = [
        Invariant::Survives,
        Invariant::Linearizable,
        Invariant::Versions,
        Invariant::Ciphertexts,
        Invariant::Nonces,
        Invariant::Revocation,
        Invariant::Sealed,
        Invariant::Threshold,
        Invariant::Once,
        Invariant::States,
        Invariant::Proven,
        Invariant::Raft,
        Invariant::Forged,
        Invariant::Clear,
        Invariant::Audit,
        Invariant::MemberList,
        Invariant::Approved,
        Invariant::RotatedOnce,
        Invariant::Destroyed,
        Invariant::NotEarly,
        Invariant::Bounded,
        Invariant::Time,
        Invariant::Liveness,
        Invariant::Sound,
    ];
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Invariant::Survives => "survives",
            Invariant::Linearizable => "linearizable",
            Invariant::Versions => "versions",
            Invariant::Proven => "proven",
            Invariant::Ciphertexts => "ciphertexts",
            Invariant::Nonces => "nonces",
            Invariant::Revocation => "revocation",
            Invariant::Sealed => "sealed",
            Invariant::Threshold => "threshold",
            Invariant::Once => "once",
            Invariant::States => "states",
            Invariant::Raft => "raft",
            Invariant::Forged => "forged",
            Invariant::Clear => "clear",
            Invariant::Audit => "audit",
            Invariant::MemberList => "roster",
            Invariant::Approved => "approved",
            Invariant::RotatedOnce => "rotated-once",
            Invariant::Destroyed => "destroyed",
            Invariant::NotEarly => "not-early",
            Invariant::Bounded => "bounded",
            Invariant::Time => "time",
            Invariant::Liveness => "liveness",
            Invariant::Sound => "sound",
        })
    }
}

/// A promise that is broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// Which.
    pub invariant: Invariant,
    /// When it was noticed, since the start of the run.
    pub at: Duration,
    /// What was seen.
    pub what: String,
}

/// A share that was dealt, and opens the cluster with as many others as it takes.
#[derive(Clone, Copy, Debug)]
pub struct TrueShare {
    /// What a header calls the sharing that it is of.
    pub sharing: Digest,
    /// Shares of it that open.
    pub threshold: usize,
    /// x of the share.
    pub index: u8,
}

/// Where all promises say what they found. A broken promise does not end the run: others may break too.
pub struct Board {
    trace: Arc<Trace>,
    broken: Mutex<Vec<Broken>>,
    checked: Mutex<BTreeMap<Invariant, u64>>,
}

/// Broken promises that are kept. More say no more.
const BROKEN_MAX: usize = 200;

impl Board {
    /// An empty board.
    pub fn new(trace: Arc<Trace>) -> Arc<Board> {
        Arc::new(Board { trace, broken: Mutex::default(), checked: Mutex::default() })
    }

    /// Counts a case that could have broken the promise.
    pub fn checked(&self, invariant: Invariant) {
        *self.checked.lock().entry(invariant).or_default() += 1;
    }

    /// Says that a promise is broken.
    pub fn broke(&self, invariant: Invariant, what: String) {
        self.trace.note(0, &format!("BROKEN {invariant}: {what}"));
        let mut broken = self.broken.lock();
        if broken.len() < BROKEN_MAX {
            broken.push(Broken { invariant, at: self.trace.elapsed(), what });
        }
    }

    /// Counts the case, and says that the promise is broken when it is.
    pub fn expect(&self, invariant: Invariant, good: bool, what: impl FnOnce() -> String) {
        self.checked(invariant);
        if !good {
            self.broke(invariant, what());
        }
    }

    /// Everything that is broken so far.
    pub fn broken(&self) -> Vec<Broken> {
        self.broken.lock().clone()
    }

    /// How often each promise was checked.
    pub fn counts(&self) -> BTreeMap<Invariant, u64> {
        self.checked.lock().clone()
    }
}

/// Runs a test with a board, in a world whose time stands.
#[cfg(test)]
pub(crate) fn on_a_board<T>(test: impl FnOnce(Arc<Board>) -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime can be made");
    runtime.block_on(async { test(Board::new(Arc::new(Trace::new(1, None)))) })
}

#[cfg(test)]
impl TrueShare {
    /// Of a sharing that two open.
    pub(crate) fn of_two(index: u8) -> TrueShare {
        TrueShare { sharing: Digest([1; 32]), threshold: 2, index }
    }
}
