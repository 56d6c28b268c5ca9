//! The invariants of every run, with one file for each checker. A checker observes events, counts the cases that could
//! have violated its invariant, and reports violations. It never changes the simulation.
//!
//! An *incarnation* is one run of a node's process, from a start to the next crash or stop.

pub mod at_most_once;
pub mod audit;
pub mod bounded_time;
pub mod ciphertexts;
pub mod cut_off;
pub mod durability;
pub mod forgery;
pub mod hand_over;
pub mod hsm_keys;
pub mod key_lifecycle;
pub mod key_versions;
pub mod linearizable;
pub mod member_list;
pub mod monotonic_time;
pub mod nonces;
pub mod old_keys;
pub mod raft;
pub mod recoverable;
pub mod restart;
pub mod retired_intents;
pub mod revocation;
pub mod sealed;
pub mod secret_leak;
pub mod snapshot_trust;
pub mod state_agreement;
pub mod tenants;
pub mod threshold;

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
    /// Data that was acknowledged or observed is never lost. A node's members, roles and keyring do not go back in a restart.
    Durability,
    /// The history of each key's metadata is linearizable.
    Linearizable,
    /// A version number is used once, for one material, and not before it is committed. A next version never signs.
    UniqueVersions,
    /// Every ciphertext decrypts to its plaintext on every open node, and only with its context.
    Decryptable,
    /// Under the rule `rotate_after_backup`, every ciphertext of a recovered key decrypts after a takeover, and after a restore of the
    /// newest confirmed backup.
    Recoverable,
    /// No two messages share salt and nonce.
    UniqueNonces,
    /// A key, right or credential stops working once its revocation is acknowledged, within the three bounds in `revocation.rs`.
    /// A right that several grants cover ends with the last of them. Under the rule `serve_cut_off`, the bounds in `cut_off.rs` apply.
    Revocation,
    /// A tenant administrator changes and reads nothing of another tenant, and no acknowledged grant is lost.
    Tenants,
    /// A sealed node serves no data plane request. A witness never opens, and never gets the root key.
    Sealed,
    /// Fewer shares than the threshold never open the cluster, and the threshold always does.
    Threshold,
    /// A request takes effect at most once, even if it is retried or its outcome is unknown.
    AtMostOnce,
    /// All nodes have the same state at the same revision.
    StateAgreement,
    /// A node that installed a snapshot is opened only after other nodes have confirmed that state.
    SnapshotTrust,
    /// Each leader id has one leader, logs match and are in order, committed entries never change, and vote and term
    /// never go back.
    RaftSafety,
    /// A leader whose disk hangs, or that is cut off from a voter, is replaced if another voter can do better. So is a witness.
    HandOver,
    /// A follower that is cut off from all other nodes starts no election, so it does not depose the leader when it returns.
    StableLeader,
    /// When a node says that old keys were removed from its disk, its files no longer contain them.
    OldKeysRemoved,
    /// No forged transaction is applied.
    NoForgery,
    /// No record, file or frame holds a secret in the clear.
    NoSecretLeak,
    /// Every response has its own audit record, durable records stay, and every audit log verifies. The feed skips
    /// no record, and sends only durable ones. A member logs the changes that a retired node left in the state.
    Audit,
    /// Nodes accept frames only from the member list.
    MemberList,
    /// A call that needs approval is carried out once enough custodians have approved it.
    Approvals,
    /// A key is rotated at most once in each period.
    RotatedOnce,
    /// A destroyed version has no material, and never opens again.
    Destroyed,
    /// No version is destroyed before its waiting period has passed.
    DestroyDelay,
    /// A key in an HSM has no version in software. Most voters have signed with each version's object, no node deletes that
    /// object, and every signature is from it.
    HsmKeys,
    /// The state does not grow without bound: leftovers of changes are removed.
    BoundedState,
    /// Cluster time and revisions never go back.
    MonotonicTime,
    /// Cluster time never passes the clocks of most voters.
    BoundedTime,
    /// Once a quorum is free of faults, the cluster answers again in bounded time.
    Liveness,
    /// No node panics, returns an internal error, or exits, unless an injected fault explains it.
    NoNodeFailure,
}

impl Invariant {
    /// All of them.
    pub const ALL: [Invariant; 31] = [
        Invariant::Durability,
        Invariant::Linearizable,
        Invariant::UniqueVersions,
        Invariant::Decryptable,
        Invariant::Recoverable,
        Invariant::UniqueNonces,
        Invariant::Revocation,
        Invariant::Tenants,
        Invariant::Sealed,
        Invariant::Threshold,
        Invariant::AtMostOnce,
        Invariant::StateAgreement,
        Invariant::SnapshotTrust,
        Invariant::RaftSafety,
        Invariant::HandOver,
        Invariant::StableLeader,
        Invariant::OldKeysRemoved,
        Invariant::NoForgery,
        Invariant::NoSecretLeak,
        Invariant::Audit,
        Invariant::MemberList,
        Invariant::Approvals,
        Invariant::RotatedOnce,
        Invariant::Destroyed,
        Invariant::DestroyDelay,
        Invariant::HsmKeys,
        Invariant::BoundedState,
        Invariant::MonotonicTime,
        Invariant::BoundedTime,
        Invariant::Liveness,
        Invariant::NoNodeFailure,
    ];
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Invariant::Durability => "durability",
            Invariant::Linearizable => "linearizable",
            Invariant::UniqueVersions => "unique-versions",
            Invariant::SnapshotTrust => "snapshot-trust",
            Invariant::Decryptable => "decryptable",
            Invariant::Recoverable => "recoverable",
            Invariant::UniqueNonces => "unique-nonces",
            Invariant::Revocation => "revocation",
            Invariant::Tenants => "tenants",
            Invariant::Sealed => "sealed",
            Invariant::Threshold => "threshold",
            Invariant::AtMostOnce => "at-most-once",
            Invariant::StateAgreement => "state-agreement",
            Invariant::RaftSafety => "raft-safety",
            Invariant::HandOver => "hand-over",
            Invariant::StableLeader => "stable-leader",
            Invariant::OldKeysRemoved => "old-keys-removed",
            Invariant::NoForgery => "no-forgery",
            Invariant::NoSecretLeak => "no-secret-leak",
            Invariant::Audit => "audit",
            Invariant::MemberList => "member-list",
            Invariant::Approvals => "approvals",
            Invariant::RotatedOnce => "rotated-once",
            Invariant::Destroyed => "destroyed",
            Invariant::DestroyDelay => "destroy-delay",
            Invariant::HsmKeys => "hsm-keys",
            Invariant::BoundedState => "bounded-state",
            Invariant::MonotonicTime => "monotonic-time",
            Invariant::BoundedTime => "bounded-time",
            Invariant::Liveness => "liveness",
            Invariant::NoNodeFailure => "no-node-failure",
        })
    }
}

/// One violation of an invariant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The violated invariant.
    pub invariant: Invariant,
    /// When it was noticed, since the start of the run.
    pub at: Duration,
    /// A description of what was observed.
    pub message: String,
}

/// A genuine share, as it was dealt to a custodian.
#[derive(Clone, Copy, Debug)]
pub struct GenuineShare {
    /// The digest by which the cluster config names this share's set.
    pub share_set: Digest,
    /// How many shares of the set are needed to open the cluster.
    pub threshold: usize,
    /// The share's x coordinate.
    pub index: u8,
}

/// Collects the violations of all invariants, and counts their checks. A violation does not end the run, so others may
/// follow.
pub struct Violations {
    trace: Arc<Trace>,
    reported: Mutex<Vec<Violation>>,
    check_counts: Mutex<BTreeMap<Invariant, u64>>,
}

/// Most violations that are kept. Further ones add no information.
const VIOLATIONS_MAX: usize = 200;

impl Violations {
    /// An empty collection.
    pub fn new(trace: Arc<Trace>) -> Arc<Violations> {
        Arc::new(Violations { trace, reported: Mutex::default(), check_counts: Mutex::default() })
    }

    /// Counts a case that could have violated the invariant.
    pub fn count_check(&self, invariant: Invariant) {
        *self.check_counts.lock().entry(invariant).or_default() += 1;
    }

    /// Reports a violation.
    pub fn report(&self, invariant: Invariant, message: String) {
        self.trace.add_line(0, &format!("VIOLATION {invariant}: {message}"));
        let mut reported = self.reported.lock();
        if reported.len() < VIOLATIONS_MAX {
            reported.push(Violation { invariant, at: self.trace.elapsed(), message });
        }
    }

    /// Counts a check, and reports a violation unless `holds`.
    pub fn report_unless(&self, invariant: Invariant, holds: bool, message: impl FnOnce() -> String) {
        self.count_check(invariant);
        if !holds {
            self.report(invariant, message());
        }
    }

    /// The violations so far.
    pub fn to_vec(&self) -> Vec<Violation> {
        self.reported.lock().clone()
    }

    /// How often each invariant was checked.
    pub fn check_counts(&self) -> BTreeMap<Invariant, u64> {
        self.check_counts.lock().clone()
    }
}

/// Runs a test with an empty `Violations`, in a runtime whose time is paused.
#[cfg(test)]
pub(crate) fn run_with_empty_violations<T>(test: impl FnOnce(Arc<Violations>) -> T) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime can be made");
    runtime.block_on(async { test(Violations::new(Arc::new(Trace::new(1, None)))) })
}

#[cfg(test)]
impl GenuineShare {
    /// A share of a set with a threshold of two.
    pub(crate) fn with_threshold_two(index: u8) -> GenuineShare {
        GenuineShare { share_set: Digest([1; 32]), threshold: 2, index }
    }
}
