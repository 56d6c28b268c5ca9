//! Planted bugs and rare branches, for the simulator only. A planted bug tests whether the simulator finds it. A rare branch is a
//! code path that the simulator takes more often than a real node would. Both are compiled only with the feature `mutants`, and the
//! daemon refuses to build with that feature. Without the feature, [`mutation!`](crate::mutation) and [`buggify!`](crate::buggify)
//! are `false`.
//!
//! The chosen bug and branches are thread-local, because each simulated cluster runs on a single thread.

/// True if the named [`Mutant`] is planted in this run.
#[macro_export]
macro_rules! mutation {
    ($bug:ident) => {
        $crate::MUTANTS && $crate::mutants::mutation($crate::mutants::Mutant::$bug)
    };
}

/// True if this run tests the named [`Mutant`]. Either the bug is planted, or this is the control run for that bug.
#[macro_export]
macro_rules! meant {
    ($bug:ident) => {
        $crate::MUTANTS && $crate::mutants::meant($crate::mutants::Mutant::$bug)
    };
}

/// True if the simulator forces a rare branch, although its usual condition does not hold. Every branch has its own name.
#[macro_export]
macro_rules! buggify {
    ($name:literal) => {
        $crate::MUTANTS && $crate::mutants::buggify($name)
    };
}

/// One line for each planted bug: its name in the code, and its displayed name.
macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident $word:literal;)+) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutant {
            $($(#[$doc])+ $name),+
        }

        impl Mutant {
            pub const ALL: &[Mutant] = &[$(Mutant::$name),+];

            /// The displayed name.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Mutant::$name => $word),+
                }
            }
        }
    };
}

mutants! {
    /// A node lets Raft match log entries from a later generation against its own committed entries, and ignores every sign that
    /// the generations differ.
    GenerationsMatched "generations-matched";
    /// A log entry counts as stored before the disk has confirmed it.
    AckBeforeSync "acknowledge-before-sync";
    /// A vote is kept in memory only.
    VoteNotPersisted "vote-not-persisted";
    /// Reads do not wait for the read index.
    ReadWithoutBarrier "read-without-barrier";
    /// A transaction key that was replaced still signs.
    SupersededStillSigns "superseded-still-signs";
    /// A recovery mandate is accepted with one custodian fewer than required.
    MandateOfTooFew "mandate-of-too-few";
    /// A node asks for a mandate although other nodes still run.
    OthersNotLookedFor "others-not-looked-for";
    /// Messages of a retired node are still accepted.
    RetiredStillHeard "retired-still-heard";
    /// The durable watermark is not compared with the stored log.
    MarkNotRead "mark-not-read";
    /// A node votes before the others have reported what they know about it, and ignores their reports.
    HandshakeSkipped "handshake-skipped";
    /// A node that installed a snapshot is unsealed before a checkpoint has confirmed its state.
    OpenedUnproven "opened-unproven";
    /// An installed snapshot becomes visible before it is durable.
    SnapshotNotSynced "snapshot-not-synced";
    /// A follower applies log entries before they are committed, and keeps their effects when the log is truncated.
    TruncationKeepsApplied "truncation-keeps-applied";
    /// A node reports old keys as removed although the compaction has failed.
    CompactionFailureIgnored "compaction-failure-ignored";
    /// A leader stays leader although its disk hangs.
    HungLeaderStays "hung-leader-stays";
    /// A checkpoint that differs from a node's own state is ignored.
    CheckpointNotCompared "checkpoint-not-compared";
    /// The preconditions of a transaction are not checked.
    ReliesNotCompared "relies-not-compared";
    /// A change is decided again although the outcome of the first decision is unknown.
    DecideWithoutCancel "decide-without-cancel";
    /// A repeated request is not recognized.
    RequestForgotten "request-forgotten";
    /// A rotation reuses a version number.
    VersionReused "version-reused";
    /// A scheduled rotation does not start a new rotation period.
    RotatedTwice "rotated-twice";
    /// A key version becomes primary before it is in a backup, although the key policy forbids that.
    RotatedBeforeBackup "rotated-before-backup";
    /// A key version becomes primary before the second region has it, although the key policy forbids that.
    RotatedBeforeSecondRegion "rotated-before-second-region";
    /// A destroyed version keeps its material, and still decrypts.
    DestroyedStillOpens "destroyed-still-opens";
    /// A node trusts its own clock alone to decide that a key version is due for destruction.
    DestroyedByOneClock "destroyed-by-one-clock";
    /// A node destroys key versions although its clock has jumped.
    LeapIgnored "leap-ignored";
    /// Only the first page of requests is checked for expired ones.
    FewRequestsExpire "few-requests-expire";
    /// If a caller disconnects during a change, the audit log records `deadline` instead of the change's real outcome.
    HangUpNotFollowed "hang-up-not-followed";
    /// No member logs the audit records that a retired node left in the state.
    RetiredIntentsIgnored "retired-intents-ignored";
    /// Cached rights are not checked again after they were found to be current once.
    RightsSeenOnce "rights-seen-once";
    /// A node sends a response even if the response is based on state that has become too old.
    AnswerGrownOld "answer-grown-old";
    /// The opener of a stream accepts its last chunk as the end, even if it is not flagged as last.
    StreamEndNotFlagged "stream-end-not-flagged";
    /// A node does not wait for the minimum revision that a caller asks for.
    RevisionNotAwaited "revision-not-awaited";
    /// Sealing leaves the keys in memory and in use.
    SealedStillAnswers "sealed-still-answers";
    /// An HSM unseals a node although the region was sealed, and no custodian has unsealed it since.
    SealAllForgotten "seal-all-forgotten";
    /// Calls that need approvals are executed without them.
    ApprovalsNotCounted "approvals-not-counted";
    /// Barrier terms are dropped while they still seal records.
    TermForgottenEarly "term-forgotten-early";
    /// The secret sharing polynomial has a degree that is too low by one, so one share fewer than the threshold recovers the
    /// secret.
    LowDegree "low-degree";
    /// The audit record is written after the response was sent.
    PageAfterAnswer "page-after-answer";
    /// A batch's signature is not verified.
    SignatureNotVerified "signature-not-verified";
    /// All messages have the same nonce. The simulator's random source plants this bug.
    NonceRepeated "nonce-repeated";
    /// A record of a sealed table is stored in clear.
    RecordInClear "record-in-clear";
    /// An invalid item of a batch makes the items after it fail.
    BadItemSpoils "bad-item-spoils";
    /// Cluster time may go back.
    TimeGoesBack "time-goes-back";
    /// A node advances cluster time to its own clock.
    TickedByOneClock "ticked-by-one-clock";
    /// Cached rights are not invalidated when the grant record of a workload pattern changes.
    PatternNotWatched "pattern-not-watched";
    /// A call does not check that the credential which authenticated it still exists.
    CredentialNotWatched "credential-not-watched";
    /// The creation of a key does not conflict with the concurrent creation of an alias with the same name.
    AliasNameNotWatched "alias-name-not-watched";
    /// A node resolves an alias without a read index.
    AliasReadWithoutBarrier "alias-read-without-barrier";
    /// `AddGrants` accepts grants for a tenant other than the tenant that the call was authorized for.
    GrantTenantNotChecked "grant-tenant-not-checked";
    /// `AddGrants` runs without approvals, although the approval policy lists `SetRole`.
    AddGrantsNotImplied "add-grants-not-implied";
    /// `ReadAudit` sends records that are not durable yet.
    UnsyncedRecordsSent "unsynced-records-sent";
    /// A rotation skips the prepared next version of a signing key, so a new version signs as soon as it is created.
    NewVersionSigns "new-version-signs";
    /// Rotating a key in an HSM creates the new version in software.
    HsmKeyRotatedInSoftware "hsm-key-rotated-in-software";
    /// A node deletes its new object from the HSM although the transaction may have been committed.
    HsmKeyDiscardedInDoubt "hsm-key-discarded-in-doubt";
    /// A node derives keys from an object in its HSM without comparing the check value.
    HsmObjectNotChecked "hsm-object-not-checked";
    /// Changes to members, roles and the keyring are not synced at once. Like changes to keys, they wait in memory for the next
    /// sync.
    RolesNotSynced "roles-not-synced";
    /// Of several batches that wait for the next sync, only the newest is written.
    HeldBatchDropped "held-batch-dropped";
    /// A voter that finds the leader's port closed starts an election without a pre-vote.
    CampaignWithoutPreVote "campaign-without-pre-vote";
    /// A leader that cannot reach other members stays leader as long as any member still calls it.
    CutLeaderStays "cut-leader-stays";
    /// Nodes do not give an election more time on slow disks.
    NoElectionBackoff "no-election-backoff";
    /// A call through another protocol is refused based on the node's local records, without a linearizable retry.
    LocalRefusalFinal "local-refusal-final";
    /// A call through another protocol is answered from the node's local records, however old they are.
    LocalAnswerNeverExpires "local-answer-never-expires";
    /// The index of an audit summary places every record in the first block.
    SummaryIndexWrong "summary-index-wrong";
    /// A learner uses keys without a leader, although the key policy does not allow that.
    CutOffWithoutRule "cut-off-without-rule";
    /// A learner that is cut off from the leader keeps using keys after the time limit in the key policy.
    CutOffNeverEnds "cut-off-never-ends";
    /// The cluster's status hides that an unreachable learner may still use keys.
    LeaseNotReported "lease-not-reported";
    /// A ceremony sends the root key to a witness too, and the witness accepts it.
    WitnessOpens "witness-opens";
}

#[cfg(feature = "mutants")]
mod chosen {
    use super::Mutant;
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct BranchStats {
        /// True if this run sometimes forces the branch.
        pub on: bool,
        /// How often the run reached the branch.
        pub reached: u64,
        /// How often the branch was taken although no condition required it.
        pub taken: u64,
    }

    /// Rare branches by name.
    pub type RareBranches = BTreeMap<&'static str, BranchStats>;

    #[derive(Default)]
    struct RunState {
        mutant: Option<Mutant>,
        /// The bug that this run tests. In a control run, the bug is not planted.
        meant: Option<Mutant>,
        executed: u64,
        prng: Option<u64>,
        rare: RareBranches,
    }

    thread_local! { static CHOSEN: RefCell<RunState> = RefCell::default(); }

    /// Begins a run on this thread. If no bug is planted, `control_for` is the bug for which this is the control run.
    /// `seed` chooses the rare branches.
    pub fn begin_run(mutant: Option<Mutant>, control_for: Option<Mutant>, seed: u64) {
        CHOSEN.set(RunState { mutant, meant: mutant.or(control_for), prng: Some(seed), ..RunState::default() });
    }

    pub fn meant(bug: Mutant) -> bool {
        CHOSEN.with_borrow(|chosen| chosen.meant == Some(bug))
    }

    /// Returns how often the planted bug was executed since [`begin_run`], and the statistics of the rare branches.
    pub fn run_stats() -> (u64, RareBranches) {
        CHOSEN.with_borrow(|chosen| (chosen.executed, chosen.rare.clone()))
    }

    /// Stops forcing rare branches for the rest of this run.
    pub fn stop_rare_branches() {
        CHOSEN.with_borrow_mut(|chosen| chosen.prng = None);
    }

    /// Runs `req` with the planted bug turned off. Use this for code whose results the bug must not affect, such as the self-test.
    pub fn unplanted<T>(req: impl FnOnce() -> T) -> T {
        let mutant = CHOSEN.with_borrow_mut(|chosen| chosen.mutant.take());
        let answer = req();
        CHOSEN.with_borrow_mut(|chosen| chosen.mutant = mutant);
        answer
    }

    /// True if this bug is planted. Counts how often it was executed.
    pub fn mutation(bug: Mutant) -> bool {
        CHOSEN.with_borrow_mut(|chosen| {
            let here = chosen.mutant == Some(bug);
            chosen.executed += u64::from(here);
            here
        })
    }

    /// True if the branch must be taken. In half of all runs it is never taken. In the other runs it is taken one time in eight.
    pub fn buggify(name: &'static str) -> bool {
        CHOSEN.with_borrow_mut(|chosen| {
            let Some(prng) = &mut chosen.prng else { return false };
            let branch = chosen
                .rare
                .entry(name)
                .or_insert_with(|| BranchStats { on: is_branch_enabled(*prng, name), ..BranchStats::default() });
            branch.reached += 1;
            if !branch.on {
                return false;
            }
            *prng = prng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let taken = *prng >> 61 == 0;
            branch.taken += u64::from(taken);
            taken
        })
    }

    fn is_branch_enabled(seed: u64, name: &str) -> bool {
        let hash = name.bytes().fold(seed, |h, b| (h ^ u64::from(b)).wrapping_mul(0x0100_0000_01b3));
        (hash >> 40) & 1 == 1
    }
}

#[cfg(feature = "mutants")]
pub use chosen::{
    BranchStats, RareBranches, begin_run, buggify, meant, mutation, run_stats, stop_rare_branches, unplanted,
};

/// Runs `req`. This build has no planted bugs.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub fn unplanted<T>(req: impl FnOnce() -> T) -> T {
    req()
}

/// This build has no planted bugs.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn mutation(_: Mutant) -> bool {
    false
}

/// This build has no planted bugs.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn meant(_: Mutant) -> bool {
    false
}

/// This build takes no rare branches.
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn buggify(_: &'static str) -> bool {
    false
}
