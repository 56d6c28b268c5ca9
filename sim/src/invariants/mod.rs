//! The invariants of every run, with one file for each checker. A checker observes events, counts the cases that could
//! have violated its invariant, and reports violations. It never changes the simulation.
//!
//! An *incarnation* is one run of a node's process, from a start to the next crash or stop.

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

/// A property that must hold in every run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Data that was acknowledged or observed is never lost.
    Survives,
    /// The history of each key's metadata is linearizable.
    Linearizable,
    /// A version number is used once, for one material, and not before it is committed.
    Versions,
    /// Every ciphertext decrypts to its plaintext on every open node, and only with its context.
    Ciphertexts,
    /// No two messages share salt and nonce.
    Nonces,
    /// A key or right stops working once its revocation is acknowledged, within the three bounds in `revocation.rs`.
    Revocation,
    /// A sealed node serves no data plane request.
    Sealed,
    /// Fewer shares than the threshold never open the cluster, and the threshold always does.
    Threshold,
    /// A request takes effect at most once, even if it is retried or its outcome is unknown.
    Once,
    /// All nodes have the same state at the same revision.
    States,
    /// A node that installed a snapshot is opened only after other nodes have confirmed that state.
    Proven,
    /// Each leader id has one leader, logs match and are in order, committed entries never change, and vote and term
    /// never go back.
    Raft,
    /// No forged transaction is applied.
    Forged,
    /// No record, file or frame holds a secret in the clear.
    Clear,
    /// Every response has its own audit record, durable records stay, and every audit log verifies.
    Audit,
    /// Nodes accept frames only from the member list.
    MemberList,
    /// A call that needs approval is carried out once enough custodians have approved it.
    Approved,
    /// A key is rotated at most once in each period.
    RotatedOnce,
    /// A destroyed version has no material, and never opens again.
    Destroyed,
    /// No version is destroyed before its waiting period has passed.
    NotEarly,
    /// The state does not grow without bound: leftovers of changes are removed.
    Bounded,
    /// Cluster time and revisions never go back.
    Time,
    /// Once a quorum is free of faults, the cluster answers again in bounded time.
    Liveness,
    /// No node panics, returns an internal error, or exits, unless an injected fault explains it.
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
            Invariant::Survives => "durability",
            Invariant::Linearizable => "linearizable",
            Invariant::Versions => "unique-versions",
            Invariant::Proven => "snapshot-trust",
            Invariant::Ciphertexts => "decryptable",
            Invariant::Nonces => "unique-nonces",
            Invariant::Revocation => "revocation",
            Invariant::Sealed => "sealed",
            Invariant::Threshold => "threshold",
            Invariant::Once => "at-most-once",
            Invariant::States => "state-agreement",
            Invariant::Raft => "raft-safety",
            Invariant::Forged => "no-forgery",
            Invariant::Clear => "no-secret-leak",
            Invariant::Audit => "audit",
            Invariant::MemberList => "member-list",
            Invariant::Approved => "approvals",
            Invariant::RotatedOnce => "rotated-once",
            Invariant::Destroyed => "destroyed",
            Invariant::NotEarly => "destroy-delay",
            Invariant::Bounded => "bounded-state",
            Invariant::Time => "monotonic-time",
            Invariant::Liveness => "liveness",
            Invariant::Sound => "no-node-failure",
        })
    }
}

/// One violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Broken {
    /// The violated invariant.
    pub invariant: Invariant,
    /// When it was noticed, since the start of the run.
    pub at: Duration,
    /// A description of what was observed.
    pub what: String,
}

/// A genuine share, as it was dealt to a custodian.
#[derive(Clone, Copy, Debug)]
pub struct TrueShare {
    /// The digest by which the cluster config names this share's set.
    pub sharing: Digest,
    /// How many shares of the set are needed to open the cluster.
    pub threshold: usize,
    /// The share's x coordinate.
    pub index: u8,
}

/// Collects the violations of all invariants, and counts their checks. A violation does not end the run, so others may
/// follow.
pub struct Board {
    trace: Arc<Trace>,
    broken: Mutex<Vec<Broken>>,
    checked: Mutex<BTreeMap<Invariant, u64>>,
}

/// Most violations that are kept. Further ones add no information.
const BROKEN_MAX: usize = 200;

impl Board {
    /// An empty collection.
    pub fn new(trace: Arc<Trace>) -> Arc<Board> {
        Arc::new(Board { trace, broken: Mutex::default(), checked: Mutex::default() })
    }

    /// Counts a case that could have violated the invariant.
    pub fn checked(&self, invariant: Invariant) {
        *self.checked.lock().entry(invariant).or_default() += 1;
    }

    /// Reports a violation.
    pub fn broke(&self, invariant: Invariant, what: String) {
        self.trace.note(0, &format!("VIOLATION {invariant}: {what}"));
        let mut broken = self.broken.lock();
        if broken.len() < BROKEN_MAX {
            broken.push(Broken { invariant, at: self.trace.elapsed(), what });
        }
    }

    /// Counts a check, and reports a violation unless `holds`.
    pub fn expect(&self, invariant: Invariant, good: bool, what: impl FnOnce() -> String) {
        self.checked(invariant);
        if !good {
            self.broke(invariant, what());
        }
    }

    /// The violations so far.
    pub fn broken(&self) -> Vec<Broken> {
        self.broken.lock().clone()
    }

    /// How often each invariant was checked.
    pub fn counts(&self) -> BTreeMap<Invariant, u64> {
        self.checked.lock().clone()
    }
}

/// Runs a test with an empty `Violations`, in a runtime whose time is paused.
#[cfg(test)]
pub(crate) fn on_a_board<T>(test: impl FnOnce(Arc<Board>) -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime can be made");
    runtime.block_on(async { test(Board::new(Arc::new(Trace::new(1, None)))) })
}

#[cfg(test)]
impl TrueShare {
    /// A share of a set with a threshold of two.
    pub(crate) fn of_two(index: u8) -> TrueShare {
        TrueShare { sharing: Digest([1; 32]), threshold: 2, index }
    }
}
