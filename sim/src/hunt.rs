//! Mutation testing: plants each bug in turn, and reports which seed and invariant catch it. A bug counts as caught
//! only if the expected invariant is violated, the planted branch was executed, and the same seed passes without the
//! bug.
#![allow(clippy::print_stdout, reason = "a command line tool prints to standard output")]

use crate::invariants::Invariant;
use crate::plan::{Kind, Plan};
use crate::run::{Report, Wish, run};
use claviger_core::mutants::Mutant;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Half of all planted bugs must be caught within this many seeds. This applies only when all are tested, because a
/// sample may consist of the harder ones.
const MEDIAN_MAX: u64 = 50;

/// The invariant that must catch a planted bug.
pub fn breaks(mutant: Mutant) -> Invariant {
    match mutant {
        Mutant::CheckpointNotCompared | Mutant::TruncationKeepsApplied => Invariant::States,
        Mutant::SnapshotNotSynced => Invariant::Survives,
        Mutant::VoteNotPersisted | Mutant::HandshakeSkipped => Invariant::Raft,
        // A node exits if it finds less log than it acknowledged, or records that no key decrypts.
        Mutant::AckBeforeSync | Mutant::MarkNotRead | Mutant::TermForgottenEarly => Invariant::Sound,
        Mutant::OpenedUnproven => Invariant::Proven,
        Mutant::ReadWithoutBarrier | Mutant::ReliesNotCompared => Invariant::Linearizable,
        Mutant::DecideWithoutCancel | Mutant::RequestForgotten => Invariant::Once,
        Mutant::VersionReused => Invariant::Versions,
        Mutant::RightsSeenOnce | Mutant::AnswerGrownOld => Invariant::Revocation,
        Mutant::RevisionNotAwaited | Mutant::TimeGoesBack => Invariant::Time,
        Mutant::SealedStillAnswers | Mutant::SealAllForgotten => Invariant::Sealed,
        Mutant::LowDegree | Mutant::MandateOfTooFew => Invariant::Threshold,
        Mutant::ApprovalsNotCounted => Invariant::Approved,
        Mutant::PageAfterAnswer | Mutant::HangUpNotFollowed => Invariant::Audit,
        Mutant::FewRequestsExpire => Invariant::Bounded,
        Mutant::RetiredStillHeard | Mutant::OthersNotLookedFor => Invariant::MemberList,
        Mutant::SignatureNotVerified | Mutant::SupersededStillSigns => Invariant::Forged,
        Mutant::NonceRepeated => Invariant::Nonces,
        Mutant::StreamEndNotFlagged | Mutant::BadItemSpoils => Invariant::Ciphertexts,
        Mutant::RotatedTwice => Invariant::RotatedOnce,
        Mutant::DestroyedStillOpens => Invariant::Destroyed,
        Mutant::DestroyedByOneClock | Mutant::LeapIgnored => Invariant::NotEarly,
        Mutant::RecordInClear => Invariant::Clear,
    }
}

/// True if the plan has the faults that the bug needs. Other seeds are skipped, because they would only cost time.
fn can_show(mutant: Mutant, plan: &Plan) -> bool {
    let has = |kinds: &[Kind]| plan.faults.iter().any(|fault| kinds.contains(&fault.kind));
    match mutant {
        Mutant::SealAllForgotten => plan.hsms && has(&[Kind::SealAll]),
        Mutant::CheckpointNotCompared => has(&[Kind::Stray]),
        Mutant::MarkNotRead | Mutant::HandshakeSkipped => has(&[Kind::OldDisk, Kind::Wipe]),
        Mutant::SnapshotNotSynced => has(&[Kind::SnapshotBlows]),
        Mutant::DestroyedByOneClock => has(&[Kind::ClockJump]),
        Mutant::LeapIgnored => has(&[Kind::BadTimeSource]),
        _ => true,
    }
}

/// The run that caught a planted bug.
struct Caught {
    seed: u64,
    /// The position of this seed in the search, from 1.
    tried: u64,
    report: Report,
}

/// Searches for each bug, with seeds from 1 up. Returns true if all were caught soon enough.
pub fn hunt(wanted: &[Mutant], within: u64, jobs: usize) -> bool {
    let (mut tries, mut missed) = (Vec::new(), Vec::new());
    for mutant in wanted {
        match catch(*mutant, within, jobs) {
            Ok(caught) => {
                tries.push(caught.tried);
                println!("{}", line(*mutant, &caught));
            }
            Err(why) => {
                println!("{:<26} NOT CAUGHT within {within} seeds: {why}", mutant.word());
                missed.push(mutant.word());
            }
        }
    }
    tries.sort_unstable();
    let median = tries.get(tries.len() / 2).copied().unwrap_or(0);
    println!("mutants: {} of {} caught, median at seed {median}", tries.len(), wanted.len());
    missed.is_empty() && (wanted.len() < Mutant::ALL.len() || median <= MEDIAN_MAX)
}

fn line(mutant: Mutant, caught: &Caught) -> String {
    let invariant = breaks(mutant);
    let what = caught.report.broken.iter().find(|b| b.invariant == invariant).map_or("", |b| b.what.as_str());
    let what: String = what.lines().next().unwrap_or_default().chars().take(90).collect();
    format!(
        "{:<26} seed {:<4} {:<13} executed {:>8}: {what}",
        mutant.word(),
        caught.seed,
        invariant,
        caught.report.executed
    )
}

/// Searches on several threads for the first seed that catches the bug.
fn catch(mutant: Mutant, within: u64, jobs: usize) -> Result<Caught, String> {
    let (next, done, best) = (AtomicU64::new(1), AtomicBool::new(false), Mutex::new(None::<Caught>));
    let (executed, others) = (AtomicU64::new(0), Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed > within {
                        return;
                    }
                    if !can_show(mutant, &Plan::of(seed)) {
                        continue;
                    }
                    let enough = Some(breaks(mutant));
                    let report = run(&Wish { seed, mutant: Some(mutant), enough, ..Wish::default() });
                    executed.fetch_add(report.executed, Ordering::Relaxed);
                    others.lock().extend(report.broken.iter().map(|b| b.invariant));
                    if convicts(mutant, seed, &report) {
                        done.store(true, Ordering::Relaxed);
                        let mut best = best.lock();
                        if best.as_ref().is_none_or(|b| seed < b.seed) {
                            *best = Some(Caught { seed, tried: seed, report });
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

fn convicts(mutant: Mutant, seed: u64, report: &Report) -> bool {
    let invariant = breaks(mutant);
    let broken = report.executed > 0 && report.broken.iter().any(|b| b.invariant == invariant);
    broken && run(&Wish { seed, beside: Some(mutant), ..Wish::default() }).broken.is_empty()
}
