//! Simulates an organisation's usage from a seed, and plants abuse in it. None of the numbers here come from measurements.

use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};
use std::ops::Range;

pub const CALLERS: usize = 100;
pub const DAYS: usize = 63;
pub const WEEK_HOURS: usize = 7 * 24;
/// The position of the refused calls in [`SimulatedCaller::series`].
pub const REFUSALS: usize = 0;
/// The hours in which alarms count: four weeks, after five weeks of history.
pub const SCORED: Range<usize> = 35 * 24..DAYS * 24;
/// Callers below this number work every day. Abuse is planted only in these callers.
const REGULAR: usize = 90;

pub struct UsagePrng(ChaCha8Rng);

impl UsagePrng {
    pub fn new(seed: u64) -> UsagePrng {
        UsagePrng(ChaCha8Rng::seed_from_u64(seed))
    }

    fn uniform(&mut self, low: f64, high: f64) -> f64 {
        low + (high - low) * (self.0.next_u64() >> 11) as f64 / (1_u64 << 53) as f64
    }

    fn random_index_in(&mut self, range: Range<usize>) -> usize {
        self.uniform(range.start as f64, range.end as f64) as usize
    }

    fn true_with_probability(&mut self, probability: f64) -> bool {
        self.uniform(0.0, 1.0) < probability
    }

    /// Returns a random number between `low` and `high`. Every order of magnitude is equally likely.
    fn log_uniform(&mut self, low: f64, high: f64) -> f64 {
        self.uniform(low.ln(), high.ln()).exp()
    }

    /// Returns a log-normally distributed factor around 1, using the Box-Muller transform.
    fn log_normal(&mut self, sigma: f64) -> f64 {
        let radius = (-2.0 * (1.0 - self.uniform(0.0, 1.0)).ln()).sqrt();
        (sigma * radius * self.uniform(0.0, std::f64::consts::TAU).cos()).exp()
    }
}

#[derive(Clone)]
pub struct SimulatedCaller {
    /// Calls per hour. The first series counts refused calls. Each further series counts the decryptions with one key.
    pub series: Vec<Vec<u64>>,
    /// The days on which the caller's rights changed.
    pub rights_changed: Vec<usize>,
}

pub fn generate_callers_of_organization(prng: &mut UsagePrng) -> Vec<SimulatedCaller> {
    (0..CALLERS).map(|number| generate_caller(number, prng)).collect()
}

fn generate_caller(number: usize, prng: &mut UsagePrng) -> SimulatedCaller {
    let mut rights_changed: Vec<usize> = (0..DAYS).filter(|_| prng.true_with_probability(1.0 / 90.0)).collect();
    let shift = prng.random_index_in(0..24);
    let launch = prng.random_index_in(10..DAYS);
    let quarter = prng.random_index_in(0..91);

    let office = |hour: usize| match ((hour + shift) / 24 % 7, (hour + shift) % 24) {
        (0..5, 8..18) => 1.0,
        _ => 0.1,
    };
    // The caller's calls in each hour, as a fraction of its busiest hour.
    let shape = |hour: usize| match number {
        0..50 => office(hour),
        50..75 => 0.8 + 0.2 * ((hour + shift) as f64 / 24.0 * std::f64::consts::TAU).sin(),
        // The next two groups of callers are nightly jobs and quarterly jobs.
        75..REGULAR => f64::from((hour + shift) % 24 < 2),
        REGULAR..95 => f64::from(hour / 24 == quarter && (hour + shift) % 24 < 3),
        // The remaining callers are new services, which ramp up to their full load over three days.
        _ => office(hour) * (hour.saturating_sub(launch * 24) as f64 / 72.0).min(1.0),
    };

    if number >= 95 {
        rights_changed.push(launch - prng.random_index_in(0..10));
    }

    let peak = prng.log_uniform(30.0, 100_000.0);
    let growth = prng.uniform(1.0, 1.01);
    // Three in ten callers fill a cache at each restart, about every ten days.
    let cache = if number < 75 && prng.true_with_probability(0.3) { peak * prng.uniform(1.0, 6.0) } else { 0.0 };
    let failing = if prng.true_with_probability(0.2) { 0.001 } else { 0.0 };

    let mut load = Vec::new();
    let mut refused = Vec::new();
    for day in 0..DAYS {
        let today = peak * growth.powi(day as i32) * prng.log_normal(0.2);
        load.extend((day * 24..day * 24 + 24).map(|hour| today * shape(hour) * prng.log_normal(0.15)));
        refused.extend(load[day * 24..].iter().map(|calls| (calls * failing) as u64));

        if prng.true_with_probability(0.1) {
            load[day * 24 + prng.random_index_in(0..24)] += cache * prng.log_normal(0.1);
        }

        // A caller has a retry storm about once a year. In one storm of three, the cause is a wrong setting and the calls are refused.
        if number < REGULAR && prng.true_with_probability(1.0 / 365.0) {
            let start = day * 24 + prng.random_index_in(0..22);
            let times = prng.uniform(2.0, 5.0);
            let is_refused = prng.true_with_probability(1.0 / 3.0);
            for hour in start..start + prng.random_index_in(1..4) {
                if is_refused { refused[hour] += (load[hour] * times) as u64 } else { load[hour] *= times }
            }
        }
    }

    let shares = &[1.0, 0.3, 0.05][..if number < REGULAR { prng.random_index_in(1..4) } else { 1 }];
    let keys = shares.iter().map(|share| load.iter().map(|calls| (calls * share).round() as u64).collect());
    let mut series: Vec<Vec<u64>> = [refused].into_iter().chain(keys).collect();

    // One in twenty callers reads from an archive about once a month.
    if number < REGULAR && prng.true_with_probability(0.05) {
        series.push((0..DAYS * 24).map(|_| 20 * u64::from(prng.true_with_probability(1.0 / 720.0))).collect());
    }

    SimulatedCaller { series, rights_changed }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abuse {
    /// For two hours, the caller decrypts this many times as often as in its usual busiest hour.
    Bulk(u64),
    /// For two weeks, the caller makes extra decryptions in every hour: a tenth as many as in its usual busiest hour.
    Slow,
    /// 200 decryptions in an hour with a key that the caller never used.
    OtherKey,
    /// 300 refused calls in an hour.
    Probing,
}

/// Two versions of one caller's usage: one with a planted abuse, and one without.
pub struct PlantedAbuse<'a> {
    pub clean: &'a SimulatedCaller,
    pub abused: SimulatedCaller,
    pub series: usize,
    pub hours: Range<usize>,
}

impl Abuse {
    pub const ALL: [Abuse; 6] =
        [Abuse::Bulk(20), Abuse::Bulk(5), Abuse::Bulk(2), Abuse::Slow, Abuse::OtherKey, Abuse::Probing];

    pub fn title(self) -> String {
        match self {
            Abuse::Bulk(times) => format!("decrypting at {times} times the usual peak, for 2 hours"),
            Abuse::Slow => "extra decryptions at 10 % of the usual peak, for 2 weeks".into(),
            Abuse::OtherKey => "200 decryptions with a key that the caller never used".into(),
            Abuse::Probing => "300 refused calls in an hour".into(),
        }
    }

    pub fn plant_in_random_caller<'a>(self, callers: &'a [SimulatedCaller], prng: &mut UsagePrng) -> PlantedAbuse<'a> {
        let clean = &callers[prng.random_index_in(0..REGULAR)];
        let mut peaks: Vec<u64> =
            clean.series[1][..SCORED.start].chunks(24).filter_map(|day| day.iter().copied().max()).collect();
        peaks.sort_unstable();
        let usual = peaks[peaks.len() / 2];
        let mut abused = clean.clone();

        let (series, length) = match self {
            Abuse::Bulk(_) => (1, 2),
            Abuse::Slow => (1, 14 * 24),
            Abuse::OtherKey => (clean.series.len(), 1),
            Abuse::Probing => (REFUSALS, 1),
        };
        abused.series.resize(clean.series.len().max(series + 1), vec![0; DAYS * 24]);

        let start = prng.random_index_in(SCORED.start..SCORED.end - length);
        for count in &mut abused.series[series][start..start + length] {
            *count = match self {
                Abuse::Bulk(times) => (*count).max(times * usual),
                Abuse::Slow => *count + usual / 10,
                Abuse::OtherKey => 200,
                Abuse::Probing => *count + 300,
            };
        }

        PlantedAbuse { clean, abused, series, hours: start..start + length }
    }
}
