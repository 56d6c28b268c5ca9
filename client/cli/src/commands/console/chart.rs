//! A bar chart of calls and refusals over time, in HTML and CSS alone.

use crate::display::{is_refusal_outcome, to_unix_ms};
use claviger_client::v1;
use claviger_core::audit::OutcomeCode;
use claviger_core::time::{DAY_MS, UnixMs};
use indicatif::HumanCount;
use maud::{Markup, html};
use std::time::Duration;

const BARS_MAX: u64 = 60;
const MINUTE_MS: u64 = 60_000;
/// The possible widths of a bar, in minutes. For longer periods, the width is a whole number of days.
const STEPS: [(u64, &str); 7] = [
    (1, "minute"),
    (5, "5 minutes"),
    (15, "15 minutes"),
    (30, "30 minutes"),
    (60, "hour"),
    (180, "3 hours"),
    (360, "6 hours"),
];

#[derive(Clone, Copy, Default)]
pub struct CallCount {
    pub calls: u64,
    pub refused: u64,
}

impl CallCount {
    pub fn add_record(&mut self, record: &v1::AuditPage) {
        self.calls += record.count;
        self.refused += if is_refusal_outcome(&record.outcome) { record.count } else { 0 };
    }
}

pub struct CallChart {
    start: UnixMs,
    step_ms: u64,
    step_name: String,
    bars: Vec<CallCount>,
    /// The index of the bar that contains the last added record.
    reached: usize,
}

impl CallChart {
    pub fn new(since: UnixMs, until: UnixMs) -> CallChart {
        let span_ms = until.ms_since(since);
        let days = span_ms.div_ceil(BARS_MAX * DAY_MS);
        let (step_ms, step_name) = match STEPS.iter().find(|(minutes, _)| span_ms <= minutes * MINUTE_MS * BARS_MAX) {
            Some((minutes, name)) => (minutes * MINUTE_MS, (*name).to_owned()),
            None => (days * DAY_MS, if days == 1 { "day".into() } else { format!("{days} days") }),
        };

        let start = UnixMs(since.0 - since.0 % step_ms);
        let bars = vec![CallCount::default(); until.ms_since(start).div_ceil(step_ms).max(1) as usize];
        CallChart { start, step_ms, step_name, bars, reached: 0 }
    }

    /// Returns the period that one bar covers. Each bar starts at a multiple of this period since 1970. Merged audit records are
    /// aligned in the same way.
    pub fn step(&self) -> Duration {
        Duration::from_millis(self.step_ms)
    }

    pub fn add_record(&mut self, record: &v1::AuditPage) {
        // Skip a removal record: its `count` is the number of removed records, not of calls.
        if record.outcome != OutcomeCode::Removed.to_string() {
            let place = to_unix_ms(record.time.as_ref()).ms_since(self.start) / self.step_ms;
            self.reached = (place as usize).min(self.bars.len() - 1);
            self.bars[self.reached].add_record(record);
        }
    }

    fn bar_time(&self, place: usize) -> String {
        let time = self.start.plus_ms(self.step_ms * place as u64).to_string().replace('T', " ");
        let layout = if self.step_ms < DAY_MS { "YYYY-MM-DD hh:mm" } else { "YYYY-MM-DD" };
        time.chars().take(layout.len()).collect()
    }

    /// Renders the chart. If `is_complete` is false, the bars after the last record are marked as not read.
    pub fn render(&self, is_complete: bool) -> Markup {
        let highest = self.bars.iter().map(|bar| bar.calls).max().unwrap_or(0);
        let height = |calls: u64| format!("height:{:.1}%", 100.0 * calls as f64 / highest.max(1) as f64);
        let sum = |part: fn(&CallCount) -> u64| HumanCount(self.bars.iter().map(part).sum());

        let last = self.bars.len() - 1;
        let name = &self.step_name;
        let label = format!("Calls in each {name} since {}: at most {}", self.bar_time(0), HumanCount(highest));

        html! {
            figure.chart {
                figcaption {
                    span.key.calls { "Calls: " (sum(|bar| bar.calls)) } " "
                    span.key.refused { "Refused: " (sum(|bar| bar.refused)) } " "
                    @if !is_complete { span.key.unread { "Not read" } " " }
                    span.scale { "At most " (HumanCount(highest)) " in " @if name.starts_with(char::is_alphabetic) { "one " } (name) }
                }
                div.bars role="img" aria-label=(label) {
                    @for (place, bar) in self.bars.iter().enumerate() {
                        @let title = format!("{}: {} calls, {} refused", self.bar_time(place), bar.calls, bar.refused);
                        @if !is_complete && place > self.reached { div.unread {} } @else {
                            div title=(title) {
                                @if bar.refused > 0 { span.refused style=(height(bar.refused)) {} }
                                @if bar.calls > bar.refused { span.calls style=(height(bar.calls - bar.refused)) {} }
                            }
                        }
                    }
                }
                div.axis aria-hidden="true" { span { (self.bar_time(0)) } span { (self.bar_time(last / 2)) } span { (self.bar_time(last)) " UTC" } }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::display::to_timestamp;

    #[test]
    fn any_period_gets_few_bars_and_each_call_is_counted_once() {
        let since = UnixMs(20_000 * DAY_MS + 123);
        for span_ms in [0, 1, 3_600_000, DAY_MS, 7 * DAY_MS, 90 * DAY_MS, 20_000 * DAY_MS] {
            let mut chart = CallChart::new(since, since.plus_ms(span_ms));
            // The last one comes from a node whose clock is ahead.
            for (after_ms, outcome) in [(0, "ok"), (span_ms / 2, "denied"), (0, "removed"), (span_ms + DAY_MS, "ok")] {
                let time = Some(to_timestamp(since.plus_ms(after_ms)));
                chart.add_record(&v1::AuditPage { time, outcome: outcome.into(), count: 600, ..Default::default() });
            }
            let page = chart.render(true).into_string();
            assert!(chart.bars.len() <= 61 && page.contains("Calls: 1,800") && page.contains("Refused: 600"), "{page}");
        }
    }
}
