//! Mutation testing: plants each bug in turn, and reports which seed and invariant catch it. A bug counts as caught
//! only if the expected invariant is violated, the planted branch was executed, and the same seed passes without the
//! bug.
#![allow(clippy::print_stdout, reason = "a command line tool prints to standard output")]

use crate::invariants::Invariant;
use crate::plan::{FaultKind, RunPlan};
use crate::run::{RunOptions, RunReport, run};
use claviger_core::mutants::Mutant;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Half of all planted bugs must be caught within this many seeds.
const MEDIAN_SEEDS_MAX: u64 = 50;
/// The median is not checked for fewer bugs, because a small sample may consist of the harder ones.
const MEDIAN_SAMPLE_MIN: usize = 12;

/// The invariant that must catch a planted bug.
pub fn expected_invariant(mutant: Mutant) -> Invariant {
    match mutant {
        Mutant::CheckpointNotCompared | Mutant::TruncationKeepsApplied => Invariant::StateAgreement,
        Mutant::GenerationsMatched => Invariant::StateAgreement,
        Mutant::SnapshotNotSynced | Mutant::RolesNotSynced => Invariant::Durability,
        Mutant::CompactionFailureIgnored => Invariant::OldKeysRemoved,
        Mutant::HungLeaderStays | Mutant::CutLeaderStays => Invariant::HandOver,
        Mutant::CampaignWithoutPreVote => Invariant::StableLeader,
        Mutant::VoteNotPersisted | Mutant::HandshakeSkipped => Invariant::RaftSafety,
        // A node exits if it finds less log than it acknowledged, or records that no key decrypts.
        Mutant::AckBeforeSync | Mutant::MarkNotRead | Mutant::TermForgottenEarly => Invariant::NoNodeFailure,
        Mutant::HeldBatchDropped => Invariant::StateAgreement,
        // Raft stops when a follower lacks entries that it has acknowledged.
        Mutant::NoElectionBackoff => Invariant::StableLeader,
        Mutant::OpenedUnproven => Invariant::SnapshotTrust,
        Mutant::ReadWithoutBarrier | Mutant::ReliesNotCompared => Invariant::Linearizable,
        Mutant::AliasNameNotWatched | Mutant::AliasReadWithoutBarrier => Invariant::Linearizable,
        Mutant::DecideWithoutCancel | Mutant::RequestForgotten => Invariant::AtMostOnce,
        Mutant::VersionReused | Mutant::NewVersionSigns => Invariant::UniqueVersions,
        Mutant::RightsSeenOnce | Mutant::AnswerGrownOld | Mutant::PatternNotWatched | Mutant::CredentialNotWatched => {
            Invariant::Revocation
        }
        Mutant::LocalRefusalFinal => Invariant::Linearizable,
        Mutant::LocalAnswerNeverExpires => Invariant::Revocation,
        Mutant::CutOffWithoutRule | Mutant::CutOffNeverEnds | Mutant::LeaseNotReported => Invariant::Revocation,
        Mutant::WitnessOpens => Invariant::Sealed,
        Mutant::SummaryIndexWrong => Invariant::Audit,
        Mutant::GrantTenantNotChecked => Invariant::Tenants,
        Mutant::RevisionNotAwaited | Mutant::TimeGoesBack => Invariant::MonotonicTime,
        Mutant::TickedByOneClock => Invariant::BoundedTime,
        Mutant::RetiredIntentsIgnored => Invariant::Audit,
        Mutant::SealedStillAnswers | Mutant::SealAllForgotten => Invariant::Sealed,
        Mutant::LowDegree | Mutant::MandateOfTooFew => Invariant::Threshold,
        Mutant::ApprovalsNotCounted | Mutant::AddGrantsNotImplied => Invariant::Approvals,
        Mutant::PageAfterAnswer | Mutant::HangUpNotFollowed | Mutant::UnsyncedRecordsSent => Invariant::Audit,
        Mutant::FewRequestsExpire => Invariant::BoundedState,
        Mutant::RetiredStillHeard | Mutant::OthersNotLookedFor => Invariant::MemberList,
        Mutant::SignatureNotVerified | Mutant::SupersededStillSigns => Invariant::NoForgery,
        Mutant::NonceRepeated => Invariant::UniqueNonces,
        Mutant::StreamEndNotFlagged | Mutant::BadItemSpoils => Invariant::Decryptable,
        Mutant::RotatedBeforeBackup | Mutant::RotatedBeforeSecondRegion => Invariant::Recoverable,
        Mutant::RotatedTwice => Invariant::RotatedOnce,
        Mutant::DestroyedStillOpens => Invariant::Destroyed,
        Mutant::DestroyedByOneClock | Mutant::LeapIgnored => Invariant::DestroyDelay,
        Mutant::RecordInClear => Invariant::NoSecretLeak,
        Mutant::HsmKeyRotatedInSoftware | Mutant::HsmKeyDiscardedInDoubt | Mutant::HsmObjectNotChecked => {
            Invariant::HsmKeys
        }
    }
}

/// Leaves out the optional workloads that cannot trigger the bug. Their violations could fill the list before the expected one is found.
pub fn remove_workloads_unrelated_to(mutant: Mutant, plan: &mut RunPlan) {
    plan.teams &= needs_teams(mutant);
    plan.tokens &= mutant == Mutant::CredentialNotWatched;
    plan.aliases &= needs_aliases(mutant);
    plan.audit_summaries &= mutant == Mutant::SummaryIndexWrong;
    plan.leadership_checks &= needs_leadership_checks(mutant);
    plan.safe_rotation &= needs_safe_rotation(mutant);
    plan.region_checks &= needs_region_checks(mutant);

    if !needs_local_answers(mutant) {
        plan.allow_stale_ms = 0;
    }
    if !needs_hsm_keys(mutant) {
        plan.remove_hsm_keys();
    }
}

fn needs_local_answers(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::LocalRefusalFinal | Mutant::LocalAnswerNeverExpires)
}

fn needs_teams(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::PatternNotWatched
            | Mutant::GrantTenantNotChecked
            | Mutant::AddGrantsNotImplied
            | Mutant::UnsyncedRecordsSent
            | Mutant::NewVersionSigns
    )
}

fn needs_aliases(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::AliasNameNotWatched | Mutant::AliasReadWithoutBarrier)
}

fn needs_hsm_keys(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::HsmKeyRotatedInSoftware | Mutant::HsmKeyDiscardedInDoubt | Mutant::HsmObjectNotChecked)
}

fn needs_leadership_checks(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::CampaignWithoutPreVote | Mutant::CutLeaderStays | Mutant::NoElectionBackoff)
}

fn needs_safe_rotation(mutant: Mutant) -> bool {
    matches!(mutant, Mutant::RotatedBeforeBackup | Mutant::RotatedBeforeSecondRegion)
}

fn needs_region_checks(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::CutOffWithoutRule | Mutant::CutOffNeverEnds | Mutant::LeaseNotReported | Mutant::WitnessOpens
    )
}

/// True if the plan has the faults that the bug needs. Other seeds are skipped, because they would only cost time.
fn plan_can_trigger_mutant(mutant: Mutant, plan: &RunPlan) -> bool {
    let has = |kinds: &[FaultKind]| plan.faults.iter().any(|fault| kinds.contains(&fault.kind));
    match mutant {
        Mutant::GenerationsMatched => crate::missed_recovery::is_planned(plan),
        Mutant::SealAllForgotten => plan.hsms && has(&[FaultKind::SealAll]),
        Mutant::HsmObjectNotChecked => has(&[FaultKind::HsmSignsWrongly]),
        Mutant::CheckpointNotCompared => has(&[FaultKind::CorruptMemory]),
        Mutant::MarkNotRead | Mutant::HandshakeSkipped => has(&[FaultKind::RollBackDisk, FaultKind::WipeDisk]),
        Mutant::CompactionFailureIgnored => has(&[FaultKind::CompactionFails]),
        Mutant::HungLeaderStays => has(&[FaultKind::DiskHangs]),
        Mutant::SnapshotNotSynced => has(&[FaultKind::SnapshotCrashes]),
        Mutant::DestroyedByOneClock | Mutant::TickedByOneClock => has(&[FaultKind::ClockJump]),
        Mutant::LeapIgnored => has(&[FaultKind::BadTimeSource]),
        // A cluster that upgrades may never reach the feature level of teams.
        _ if needs_teams(mutant) => plan.teams && !plan.upgrade,
        _ if needs_aliases(mutant) => plan.aliases && !plan.upgrade,
        _ if needs_hsm_keys(mutant) => plan.hsm_keys && !plan.upgrade,
        _ if needs_leadership_checks(mutant) => plan.leadership_checks,
        _ if needs_region_checks(mutant) => plan.region_checks && !plan.upgrade,
        _ if needs_local_answers(mutant) => plan.allow_stale_ms > 0 && !plan.upgrade,
        Mutant::SummaryIndexWrong => plan.audit_summaries && !plan.upgrade,
        Mutant::CredentialNotWatched => plan.tokens && !plan.upgrade,
        Mutant::RotatedBeforeBackup => plan.safe_rotation && !plan.upgrade && plan.remote_nodes == 0,
        Mutant::RotatedBeforeSecondRegion => plan.safe_rotation && !plan.upgrade && plan.remote_nodes > 0,
        _ => true,
    }
}

/// The run that caught a planted bug.
struct CatchingRun {
    seed: u64,
    /// The position of this seed in the search, from 1.
    tried: u64,
    report: RunReport,
}

/// Searches for each bug, with seeds from 1 up. Returns true if all were caught soon enough.
pub fn check_mutants_are_caught(mutants: &[Mutant], seeds_max: u64, jobs: usize) -> bool {
    let (mut tries, mut missed) = (Vec::new(), Vec::new());
    for mutant in mutants {
        match find_catching_seed(*mutant, seeds_max, jobs) {
            Ok(caught) => {
                tries.push(caught.tried);
                println!("{}", format_caught_mutant(*mutant, &caught));
            }
            Err(error) => {
                println!("{:<26} NOT CAUGHT within {seeds_max} seeds: {error}", mutant.as_str());
                missed.push(mutant.as_str());
            }
        }
    }
    tries.sort_unstable();
    let median = tries.get(tries.len() / 2).copied().unwrap_or(0);
    println!("mutants: {} of {} caught, median at seed {median}", tries.len(), mutants.len());
    missed.is_empty() && (mutants.len() < MEDIAN_SAMPLE_MIN || median <= MEDIAN_SEEDS_MAX)
}

fn format_caught_mutant(mutant: Mutant, caught: &CatchingRun) -> String {
    let invariant = expected_invariant(mutant);
    let what = caught.report.violations.iter().find(|b| b.invariant == invariant).map_or("", |b| b.message.as_str());
    let what: String = what.lines().next().unwrap_or_default().chars().take(90).collect();
    format!(
        "{:<26} seed {:<4} {:<13} executed {:>8}: {what}",
        mutant.as_str(),
        caught.seed,
        invariant,
        caught.report.mutant_executions
    )
}

/// Searches on several threads for the first seed that catches the bug.
fn find_catching_seed(mutant: Mutant, seeds_max: u64, jobs: usize) -> Result<CatchingRun, String> {
    let (next, done, best) = (AtomicU64::new(1), AtomicBool::new(false), Mutex::new(None::<CatchingRun>));
    let (executed, others) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > seeds_max {
                        return;
                    }
                    if !plan_can_trigger_mutant(mutant, &RunPlan::from_seed(seed)) {
                        continue;
                    }
                    let stop_on = Some(expected_invariant(mutant));
                    let report = run(&RunOptions { seed, mutant: Some(mutant), stop_on, ..RunOptions::default() });
                    executed.fetch_add(report.mutant_executions, Ordering::Relaxed);
                    others.lock().extend(report.violations.iter().map(|b| b.invariant));
                    if is_caught_and_control_run_passes(mutant, seed, &report) {
                        done.store(true, Ordering::Relaxed);
                        let mut best = best.lock();
                        if best.as_ref().is_none_or(|b| seed < b.seed) {
                            *best = Some(CatchingRun { seed, tried: seed, report });
                        }
                    }
                }
            });
        }
    });
    best.into_inner().ok_or_else(|| {
        let mut others = others.into_inner();
        others.sort_unstable();
        others.dedup();
        format!("executed {} times; invariants violated: {others:?}", executed.into_inner())
    })
}

fn is_caught_and_control_run_passes(mutant: Mutant, seed: u64, report: &RunReport) -> bool {
    let invariant = expected_invariant(mutant);
    let is_violated = report.mutant_executions > 0 && report.violations.iter().any(|b| b.invariant == invariant);
    is_violated && run(&RunOptions { seed, control_for: Some(mutant), ..RunOptions::default() }).violations.is_empty()
}
