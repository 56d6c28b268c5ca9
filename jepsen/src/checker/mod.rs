//! Judges a run from its folder alone. Each checker is a function of the [`History`].

pub(crate) mod alerts;
mod audit;
mod coverage;
mod cut_off;
mod durable;
#[cfg(test)]
mod fixtures;
mod gaps;
mod generation;
mod irreversible;
mod linearizable;
mod logs;
mod once;
mod recoverable;
mod revocation;
pub(crate) mod secrets;
pub(crate) mod spans;
mod truth;

use crate::history::{History, Outcome, kebab_case};
use crate::report;
use crate::run_folder::Run;
use crate::workload::Workload;
use claviger_harness::{ErrorContext, Result};
pub use gaps::WorstGap;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs};

/// How many violations and unknowns of one checker are printed. `verdict.json` has all.
const FINDINGS_SHOWN_MAX: usize = 8;

/// Ordered from good to bad.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Validity {
    #[default]
    Valid,
    /// No violation was found, but the run shows too little.
    Unknown,
    Invalid,
}

/// The result of one checker.
#[derive(Debug, Default, Serialize)]
pub struct CheckerVerdict {
    pub validity: Validity,
    /// What was checked, in numbers.
    pub summary: String,
    pub violations: Vec<String>,
    /// What could not be checked, and why.
    pub unknowns: Vec<String>,
}

impl CheckerVerdict {
    fn add_violation(&mut self, sentence: String) {
        self.validity = Validity::Invalid;
        self.violations.push(sentence);
    }

    fn add_unknown(&mut self, sentence: String) {
        self.validity = self.validity.max(Validity::Unknown);
        self.unknowns.push(sentence);
    }
}

/// The result of a run: `verdict.json`. Its times count from the first call, as in the timeline.
#[derive(Debug, Serialize)]
pub struct Verdict {
    /// The worst validity among the checkers.
    pub validity: Validity,
    pub seed: u64,
    pub calls: BTreeMap<Outcome, usize>,
    /// The faults that took effect, by nemesis.
    pub faults: BTreeMap<String, usize>,
    pub checkers: BTreeMap<&'static str, CheckerVerdict>,
    /// The longest gap for each bound.
    pub worst_gaps: Vec<WorstGap>,
}

/// Runs the checkers of the run's workloads. Writes `verdict.json`, `history.edn` and `timeline.svg` into the folder.
pub fn check_folder(folder: &Path) -> Result<Verdict> {
    let run = Run::read(folder)?;
    let history = History::read(&run)?;
    let mut checkers = BTreeMap::from([
        ("coverage", coverage::check(&run, &history)),
        ("durable", durable::check(&history)),
        ("audit", audit::check(&history)),
        ("one generation", generation::check(&history)),
        ("logs", logs::check(&run, &history)?),
    ]);
    let mut worst_gaps = Vec::new();
    for workload in &run.workloads {
        match workload {
            Workload::Register => checkers.extend([("linearizable", linearizable::check(&history))]),
            Workload::Once => checkers.extend([("once", once::check(&history))]),
            Workload::Revocation => checkers.extend([("revocation", revocation::check(&history))]),
            Workload::Irreversible => checkers.extend([("irreversible", irreversible::check(&history))]),
            Workload::SafeRotation => checkers.extend([("recoverable", recoverable::check(&history))]),
            Workload::CutOff => checkers.extend([("cut-off", cut_off::check(&history))]),
            Workload::Truth => {
                checkers.extend([("truth", truth::check(&history)), ("alerts", alerts::check(&history))])
            }
            Workload::Availability => {
                let verdict;
                (verdict, worst_gaps) = gaps::check(&history);
                checkers.insert("gaps", verdict);
            }
            // Every workload's acknowledged changes must be durable.
            Workload::Durable => {}
        }
    }
    let faults = history.faults.iter().filter(|fault| fault.took_effect);
    let verdict = Verdict {
        validity: checkers.values().map(|checker| checker.validity).max().unwrap_or(Validity::Unknown),
        seed: run.seed,
        calls: count_occurrences(history.calls.iter().map(|call| call.outcome)),
        faults: count_occurrences(faults.map(|fault| fault.nemesis.clone())),
        checkers,
        worst_gaps,
    };
    let write = |name: &str, text: String| fs::write(run.folder.join(name), text).context(name);
    write("verdict.json", serde_json::to_string_pretty(&verdict)? + "\n")?;
    write("history.edn", report::format_edn(&history))?;
    write("timeline.svg", report::draw_timeline(&history, &verdict))?;
    Ok(verdict)
}

fn count_occurrences<T: Ord>(items: impl Iterator<Item = T>) -> BTreeMap<T, usize> {
    let mut counts = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts
}

/// The items with the same `key`, in their order.
fn group_by<T, K: Ord>(items: impl Iterator<Item = T>, key: impl Fn(&T) -> K) -> BTreeMap<K, Vec<T>> {
    let mut groups: BTreeMap<K, Vec<T>> = BTreeMap::new();
    items.for_each(|item| groups.entry(key(&item)).or_default().push(item));
    groups
}

impl Verdict {
    /// For example `valid: seed 7, 9120 calls, 11 faults`.
    pub fn headline(&self) -> String {
        let (calls, faults) = (self.calls.values().sum::<usize>(), self.faults.values().sum::<usize>());
        format!("{}: seed {}, {calls} calls, {faults} faults", kebab_case(self.validity), self.seed)
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, checker) in &self.checkers {
            writeln!(f, "{:<8} {name:<15} {}", kebab_case(checker.validity), checker.summary)?;
            let sentences: Vec<_> = checker.violations.iter().chain(&checker.unknowns).collect();
            for sentence in sentences.iter().take(FINDINGS_SHOWN_MAX) {
                writeln!(f, "         - {sentence}")?;
            }
            if sentences.len() > FINDINGS_SHOWN_MAX {
                writeln!(f, "         - and {} more in verdict.json", sentences.len() - FINDINGS_SHOWN_MAX)?;
            }
        }
        if !self.worst_gaps.is_empty() {
            writeln!(f, "\nlongest gaps between answers, in ms (measured/bound):")?;
        }
        for (situation, gaps) in group_by(self.worst_gaps.iter(), |gap| gap.situation) {
            let cell = |gap: &&WorstGap| {
                let bound = gap.bound_ms.map_or("-".into(), |bound| bound.to_string());
                format!("{} {}/{bound}", kebab_case(gap.client), gap.gap_ms)
            };
            writeln!(f, "  {:<19} {}", kebab_case(situation), gaps.iter().map(cell).collect::<Vec<_>>().join(", "))?;
        }
        write!(f, "\n{}", self.headline())
    }
}
