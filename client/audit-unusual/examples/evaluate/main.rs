//! Measures the rules and two simpler detectors on simulated usage, and prints the table in `docs/unusual-use.md`. With `--tune` it
//! tries other limits on the development seeds instead.

mod detector;
mod usage;

use claviger_unusual::{LIMITS, Limits, Rule};
use detector::Detector;
use std::io::{self, Write};
use std::ops::RangeInclusive;
use usage::{Abuse, PlantedAbuse, SCORED, UsagePrng, WEEK_HOURS, generate_callers_of_organization};

const DEVELOPMENT: RangeInclusive<u64> = 1..=200;
/// The held-out seeds. Do not tune on them. After a change to the rules or to the simulated usage, use the next 400 seeds.
const HELD_OUT: RangeInclusive<u64> = 1_001..=1_400;
/// How many abuses of each kind are planted in each simulated organisation.
const PLANTED: usize = 3;
/// The simulated interval between two runs of `claviger audit unusual`, in minutes.
const RUN_EVERY: usize = 10;
/// The lowest limits from `--tune` that each raise at most one false alarm per week.
const FIXED: Detector = Detector::Fixed { decryptions: 300_000, refusals: 200 };

/// The results of one detector over a set of simulated organisations.
#[derive(Default)]
struct Score {
    /// For each kind in [`Abuse::ALL`], the minutes until each planted abuse was detected.
    delays: [Vec<Option<usize>>; Abuse::ALL.len()],
    /// The rule of each false alarm, for each organisation.
    false_alarms: Vec<Vec<Rule>>,
}

fn score_detector(detector: Detector, seeds: RangeInclusive<u64>) -> Score {
    let mut score = Score::default();
    for seed in seeds {
        let mut prng = UsagePrng::new(seed);
        let callers = generate_callers_of_organization(&mut prng);

        let alarms = callers.iter().flat_map(|caller| detector.first_alarm_of_each_day(caller).into_values());
        score.false_alarms.push(alarms.map(|(_, rule)| rule).collect());

        for (delays, abuse) in score.delays.iter_mut().zip(Abuse::ALL) {
            for _ in 0..PLANTED {
                let planted = abuse.plant_in_random_caller(&callers, &mut prng);
                delays.push(minutes_until_abuse_is_detected(detector, planted));
            }
        }
    }
    score
}

/// Returns the minutes from the start of an abuse to its alarm. An alarm does not count if the usage without the abuse also raises an
/// alarm on that day.
fn minutes_until_abuse_is_detected(detector: Detector, mut planted: PlantedAbuse<'_>) -> Option<usize> {
    let series = planted.series;
    let anyway = detector.first_alarm_of_each_day(planted.clean);
    let first = |planted: &PlantedAbuse<'_>| {
        let alarms = detector.first_alarm_of_each_day(&planted.abused).into_iter();
        let new = alarms.filter(|(day, _)| day.0 == series && !anyway.contains_key(day));
        new.map(|(_, (hour, _))| hour).find(|hour| planted.hours.contains(hour))
    };
    let hour = first(&planted)?;

    // Assume that the calls are spread evenly over the hour.
    let whole = planted.abused.series[series][hour];
    let minutes = (RUN_EVERY..=60).step_by(RUN_EVERY).find(|minutes| {
        planted.abused.series[series][hour] = whole * *minutes as u64 / 60;
        first(&planted) == Some(hour)
    })?;
    Some((hour - planted.hours.start) * 60 + minutes)
}

/// Returns the mean, and half the width of its 95 % confidence interval.
fn mean_and_confidence_margin(values: impl Iterator<Item = f64>) -> (f64, f64) {
    let values: Vec<f64> = values.collect();
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|value| (value - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean, 1.96 * (variance / count).sqrt())
}

impl Score {
    /// Returns the percentage of detected abuses, with its confidence margin. Each organisation is one independent sample.
    fn detection_rate(&self, abuse: usize) -> (f64, f64) {
        let of_one = |delays: &[Option<usize>]| 100.0 * delays.iter().flatten().count() as f64 / PLANTED as f64;
        mean_and_confidence_margin(self.delays[abuse].chunks(PLANTED).map(of_one))
    }

    /// Returns the false alarms per week, with their confidence margin. Counts only `rule`, or all rules if `rule` is None.
    fn weekly_false_alarms(&self, rule: Option<Rule>) -> (f64, f64) {
        let of_one = |alarms: &Vec<Rule>| alarms.iter().filter(|one| rule.is_none_or(|rule| rule == **one)).count();
        mean_and_confidence_margin(
            self.false_alarms.iter().map(|alarms| of_one(alarms) as f64 * WEEK_HOURS as f64 / SCORED.len() as f64),
        )
    }

    fn format_detection_cell(&self, abuse: usize) -> String {
        let mut delays: Vec<usize> = self.delays[abuse].iter().flatten().copied().collect();
        delays.sort_unstable();

        let (found, interval) = self.detection_rate(abuse);
        match delays.get(delays.len() / 2) {
            None => "0 %".to_owned(),
            Some(minutes @ ..180) => format!("{found:.1} % ± {interval:.1}, {minutes} min"),
            Some(minutes) => format!("{found:.1} % ± {interval:.1}, {} h", minutes / 60),
        }
    }
}

const RULES: [(&str, Option<Rule>); 4] = [
    ("**false alarms a week**, for 100 callers", None),
    ("false alarms for too many decryptions", Some(Rule::ManyDecryptions)),
    ("for many refusals", Some(Rule::ManyRefusals)),
    ("for a first use", Some(Rule::FirstUse)),
];

fn print_detector_comparison_table(out: &mut impl Write) -> io::Result<()> {
    let scores = [Detector::Ours(LIMITS), FIXED, Detector::Deviations(LIMITS)]
        .map(|detector| score_detector(detector, HELD_OUT));

    writeln!(
        out,
        "| a stolen certificate is used for | these rules | a fixed limit | mean and 3 deviations |\n|---|---|---|---|"
    )?;
    for (number, abuse) in Abuse::ALL.iter().enumerate() {
        let cells = scores.each_ref().map(|score| score.format_detection_cell(number));
        writeln!(out, "| {} | {} |", abuse.title(), cells.join(" | "))?;
    }

    for (title, rule) in RULES {
        let cells = scores
            .each_ref()
            .map(|score| score.weekly_false_alarms(rule))
            .map(|(mean, interval)| format!("{mean:.2} ± {interval:.2}"));
        writeln!(out, "| {title} | {} |", cells.join(" | "))?;
    }
    Ok(())
}

/// Prints a line for each setting: the detection rate for each kind of abuse, and the false alarms for each of [`RULES`].
fn print_tuning_results(out: &mut impl Write) -> io::Result<()> {
    let minimums = [(100, 20), (300, 50), (1_000, 200)];
    let ours = [2, 3, 4].map(|factor| {
        minimums.map(|(decryptions_min, refusals_min)| {
            Detector::Ours(Limits { factor, decryptions_min, refusals_min, ..LIMITS })
        })
    });

    let fixed = [
        (100_000, 50),
        (200_000, 100),
        (300_000, 150),
        (400_000, 200),
        (500_000, 300),
        (700_000, 500),
        (1_000_000, 1_000),
    ];
    let fixed = fixed.map(|(decryptions, refusals)| Detector::Fixed { decryptions, refusals });

    for detector in ours.into_iter().flatten().chain(fixed) {
        let score = score_detector(detector, DEVELOPMENT);
        let found: Vec<f64> = (0..Abuse::ALL.len()).map(|abuse| score.detection_rate(abuse).0).collect();
        let false_alarms = RULES.map(|(_, rule)| score.weekly_false_alarms(rule).0);
        writeln!(out, "{detector:?}: found {found:.1?} %; false alarms {false_alarms:.2?}")?;
    }
    Ok(())
}

fn main() -> io::Result<()> {
    if std::env::args().any(|arg| arg == "--tune") {
        print_tuning_results(&mut io::stdout())
    } else {
        print_detector_comparison_table(&mut io::stdout())
    }
}

#[test]
fn rules_beat_fixed_limit_on_development_seeds() {
    let (ours, fixed) = (score_detector(Detector::Ours(LIMITS), 1..=20), score_detector(FIXED, 1..=20));
    assert!(
        ours.detection_rate(0).0 >= 95.0 && fixed.detection_rate(0).0 < 50.0,
        "{:?} {:?}",
        ours.detection_rate(0),
        fixed.detection_rate(0)
    );
    assert!(
        ours.detection_rate(4).0 >= 80.0 && ours.detection_rate(5).0 >= 85.0,
        "{:?} {:?}",
        ours.detection_rate(4),
        ours.detection_rate(5)
    );
    assert!(ours.weekly_false_alarms(None).0 <= 2.5, "{:?}", ours.weekly_false_alarms(None));
}
