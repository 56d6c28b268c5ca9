//! The results, as a table for people and as JSON for programs.

use super::failover::ELECTION_TIMEOUTS_NOTE;
use super::meter::{BenchSample, median, median_per_field};
use claviger_harness::error::{ErrorContext, Result};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

/// A ratio with its target (`aim`), and the limit that it must not miss (`floor`).
struct Ratio {
    name: &'static str,
    value: f64,
    aim: f64,
    floor: f64,
}

/// Everything that was measured so far.
#[derive(Default)]
pub struct BenchResults {
    samples: Vec<(String, BenchSample)>,
    /// The single rounds of samples, by name.
    rounds: BTreeMap<String, Vec<BenchSample>>,
    figures: Vec<(String, f64, &'static str)>,
    ratios: Vec<Ratio>,
    /// The other systems that were measured, by name.
    peers: Map<String, Value>,
}

impl BenchResults {
    /// Adds a measurement.
    pub fn add_sample(&mut self, name: &str, sample: BenchSample) {
        self.samples.push((name.to_owned(), sample));
    }

    /// Adds the medians of a measurement's rounds.
    pub fn add_rounds(&mut self, name: &str, rounds: &[BenchSample]) {
        self.add_sample(name, median_per_field(rounds));
        self.rounds.insert(name.to_owned(), rounds.to_vec());
    }

    /// The median of each round's ratio of two measurements. If the machine's speed drifts, this varies less than the ratio of the medians.
    pub fn median_ratio(&self, [of, to]: [&str; 2], field: fn(&BenchSample) -> f64) -> Option<f64> {
        let pairs = self.rounds.get(of)?.iter().zip(self.rounds.get(to)?);
        Some(median(&pairs.map(|(of, to)| field(of) / field(to)).collect::<Vec<_>>()))
    }

    /// Adds a single figure with its unit.
    pub fn add_figure(&mut self, name: impl Into<String>, value: f64, unit: &'static str) {
        self.figures.push((name.into(), value, unit));
    }

    /// Records how another system was run. Our nodes had the same number of threads; 0 stands for each system's default.
    pub fn add_peer(&mut self, name: &str, version: &str, threads: usize, election_timeout: &str) {
        let peer = json!({ "version": version, "threads": threads, "election_timeout": election_timeout });
        self.peers.insert(name.to_owned(), peer);
    }

    /// The measurement of that name.
    pub fn find_sample(&self, name: &str) -> Option<&BenchSample> {
        self.samples.iter().find(|(other, _)| other == name).map(|(_, sample)| sample)
    }

    /// Adds the ratio `numerator / denominator`, if both were measured. A floor above the aim means that smaller is
    /// better.
    pub fn add_ratio(
        &mut self,
        name: &'static str,
        numerator: Option<f64>,
        denominator: Option<f64>,
        aim: f64,
        floor: f64,
    ) {
        if let (Some(of), Some(to)) = (numerator, denominator)
            && to > 0.0
        {
            self.ratios.push(Ratio { name, value: of / to, aim, floor });
        }
    }

    /// Names of the ratios that miss their floor.
    pub fn ratios_missing_their_floor(&self) -> Vec<&'static str> {
        self.ratios.iter().filter(|ratio| !ratio.meets_bound(ratio.floor)).map(|ratio| ratio.name).collect()
    }

    /// Writes everything as JSON.
    pub fn write_json(&self, file: &Path) -> Result<()> {
        let samples: Map<String, Value> =
            self.samples.iter().map(|(name, sample)| (name.clone(), json!(sample))).collect();
        let figures: Map<String, Value> = self
            .figures
            .iter()
            .map(|(name, value, unit)| (name.clone(), json!({ "value": value, "unit": unit })))
            .collect();
        let ratios: Map<String, Value> = self
            .ratios
            .iter()
            .map(|r| (r.name.to_owned(), json!({ "value": r.value, "aim": r.aim, "floor": r.floor })))
            .collect();

        let setting = bench_conditions_json(&self.peers);
        let all = json!({ "setting": setting, "samples": samples, "figures": figures, "ratios": ratios });
        std::fs::write(file, format!("{all:#}\n")).context(file.display())
    }
}

/// The conditions that the results depend on, other than the code.
fn bench_conditions_json(peers: &Map<String, Value>) -> Value {
    json!({
        "processors": std::thread::available_parallelism().map_or(0, usize::from),
        "assertions": cfg!(debug_assertions),
        "elections": ELECTION_TIMEOUTS_NOTE,
        "peers": peers,
    })
}

impl Ratio {
    fn meets_bound(&self, bound: f64) -> bool {
        if self.floor > self.aim { self.value <= bound } else { self.value >= bound }
    }

    fn verdict(&self) -> &'static str {
        match (self.meets_bound(self.aim), self.meets_bound(self.floor)) {
            (true, _) => "meets the aim",
            (false, true) => "above the floor",
            (false, false) => "BELOW THE FLOOR",
        }
    }
}

impl fmt::Display for BenchResults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<58} {:>9} {:>9} {:>9} {:>9} {:>9}", "", "ops/s", "p50 us", "p99 us", "CPU us", "of target")?;
        for (name, s) in &self.samples {
            writeln!(
                f,
                "{name:<58} {:>9.0} {:>9.0} {:>9.0} {:>9.1} {:>9.1}",
                s.rate, s.p50_us, s.p99_us, s.cpu_us, s.target_cpu_us
            )?;
        }
        for (name, value, unit) in &self.figures {
            writeln!(f, "{name:<58} {value:>9.2} {unit}")?;
        }
        for r in &self.ratios {
            writeln!(f, "{:<58} {:>9.2} aim {}, floor {}: {}", r.name, r.value, r.aim, r.floor, r.verdict())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_are_checked_against_their_floor_in_both_directions() {
        let mut results = BenchResults::default();
        results.add_ratio("more", Some(0.7), Some(1.0), 0.8, 0.6);
        results.add_ratio("less", Some(0.7), Some(1.0), 0.5, 1.0);
        results.add_ratio("too little", Some(0.5), Some(1.0), 0.8, 0.6);
        results.add_ratio("too much", Some(1.5), Some(1.0), 0.5, 1.0);
        results.add_ratio("unknown", None, Some(1.0), 0.5, 1.0);
        assert_eq!(results.ratios_missing_their_floor(), ["too little", "too much"]);
        assert!(results.to_string().contains("above the floor"));
    }
}
