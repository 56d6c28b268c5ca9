//! The timeline as SVG: latencies as dots, faults as bands, and for each node what worked against what its health said.

use crate::checker::Verdict;
use crate::checker::alerts::outage_alerts;
use crate::checker::spans::{Span, cluster_spans, node_spans};
use crate::history::{Call, ClientKind, History, MILLISECOND, Observation, Outcome, SECOND, Signal};
use crate::run_folder::{FaultClass, Nanos, NodeId};
use maud::{Markup, html};
use std::collections::BTreeSet;

// Lengths are in pixels.
const LEFT: i64 = 150;
const RIGHT: i64 = 150;
/// The plot grows with the run, so that the faults' labels stay apart.
const WIDTH_PER_SECOND: i64 = 4;
const PLOT_WIDTH_MIN: i64 = 900;
const PLOT_TOP: i64 = 190;
const DECADE_HEIGHT: i64 = 64;
/// From 1 ms to a little over 10 s.
const PLOT_BOTTOM: i64 = PLOT_TOP + 4 * DECADE_HEIGHT + 16;
const STRIPS_TOP: i64 = PLOT_BOTTOM + 40;
const STRIP_PITCH: i64 = 40;
const LABEL_CHARS_MAX: usize = 44;
/// An observation is drawn until the next one, but for this long at most.
const OBSERVATION_HOLD: Nanos = 6 * SECOND;

// Okabe and Ito's colours, which stay distinct for colour-blind readers.
const BLUE: &str = "#0072b2";
const LIGHT_BLUE: &str = "#9ccbe8";
const ORANGE: &str = "#e69f00";
const RED: &str = "#d55e00";

const NODE_SIGNALS: [Signal; 5] =
    [Signal::GrpcHealth, Signal::TransitHealth, Signal::KmipHandshake, Signal::Metric, Signal::NodeStatus];

struct Timeline<'a> {
    history: &'a History,
    plot_width: i64,
    duration: Nanos,
}

pub fn draw_timeline(history: &History, verdict: &Verdict) -> String {
    let duration = (history.end_time() - history.start_time()).max(SECOND);
    let plot_width = ((duration / SECOND) as i64 * WIDTH_PER_SECOND).max(PLOT_WIDTH_MIN);
    let timeline = Timeline { history, plot_width, duration };
    let mut nodes = node_spans(history);
    let cluster = cluster_spans(&nodes);
    nodes.retain(|_, spans| spans.iter().any(|span| span.works));
    let strips = if nodes.is_empty() { 0 } else { nodes.len() as i64 + 1 };
    let strips_bottom = STRIPS_TOP + strips * STRIP_PITCH;
    let (width, height) = (LEFT + plot_width + RIGHT, strips_bottom + 40);
    let svg = html! {
        svg xmlns="http://www.w3.org/2000/svg" width=(width) height=(height) viewBox={ "0 0 " (width) " " (height) }
            font-family="sans-serif" font-size="11" {
            rect width="100%" height="100%" fill="white" {}
            text x="12" y="22" font-size="15" font-weight="bold" { (verdict.headline()) }
            (timeline.draw_faults(strips_bottom - 8))
            (timeline.draw_axes())
            (timeline.draw_latencies())
            @for (index, (node, spans)) in nodes.iter().enumerate() {
                (timeline.draw_strip(STRIPS_TOP + index as i64 * STRIP_PITCH, Some(*node), spans, &NODE_SIGNALS))
            }
            @if strips > 0 {
                (timeline.draw_strip(strips_bottom - STRIP_PITCH, None, &cluster, &[Signal::ExitStatus, Signal::Alerts]))
                text x=(LEFT) y=(strips_bottom + 10) {
                    "Bands: faults, red if no majority is left. Thick bar: an encryption works (blue) or fails (red). Thin bars: what Claviger says about it."
                }
                text x=(LEFT) y=(strips_bottom + 26) {
                    "For a node: gRPC health, Transit health, KMIP handshake, claviger_serving, status. "
                    "For the cluster: exit status of status, critical alerts."
                }
            }
        }
    };
    svg.into_string() + "\n"
}

impl Timeline<'_> {
    fn x(&self, time: Nanos) -> i64 {
        let elapsed = time.saturating_sub(self.history.start_time()).min(self.duration);
        LEFT + (elapsed as f64 / self.duration as f64 * self.plot_width as f64).round() as i64
    }

    fn draw_bar(&self, from: Nanos, to: Nanos, y: i64, height: i64, colour: &str) -> Markup {
        html! { rect x=(self.x(from)) y=(y) width=((self.x(to) - self.x(from)).max(1)) height=(height) fill=(colour) {} }
    }

    /// Red bands are outages. A band is darker until the healing, and lighter until the cluster has recovered.
    fn draw_faults(&self, bottom: i64) -> Markup {
        html! {
            @for fault in &self.history.faults {
                @let colour = if fault.class == FaultClass::NoMajority { RED } else { "#555" };
                @let label = format!("{}: {}", fault.nemesis, fault.description);
                @let cut = label.chars().count() > LABEL_CHARS_MAX;
                g {
                    title { (label) }
                    g opacity="0.08" {
                        (self.draw_bar(fault.began, fault.recovered.unwrap_or(Nanos::MAX), PLOT_TOP, bottom - PLOT_TOP, colour))
                    }
                    g opacity="0.08" { (self.draw_bar(fault.began, fault.healed, PLOT_TOP, bottom - PLOT_TOP, colour)) }
                    text transform={ "translate(" (self.x(fault.began) + 6) " " (PLOT_TOP - 4) ") rotate(-35)" } {
                        (label.chars().take(LABEL_CHARS_MAX).collect::<String>()) @if cut { "…" }
                    }
                }
            }
        }
    }

    fn draw_axes(&self) -> Markup {
        let seconds = self.duration / SECOND;
        html! {
            @for (decade, label) in (0..).zip(["1 ms", "10 ms", "100 ms", "1 s", "10 s"]) {
                @let y = PLOT_BOTTOM - decade * DECADE_HEIGHT;
                path d={ "M" (LEFT) " " (y) "h" (self.plot_width) } stroke="#ccc" {}
                text x=(LEFT - 6) y=(y + 4) text-anchor="end" { (label) }
            }
            text x="12" y=(PLOT_TOP + 20) font-weight="bold" { "latency" }
            @for second in (0..=seconds).step_by(if seconds > 90 { 20 } else { 5 }) {
                @let x = self.x(self.history.start_time() + second * SECOND);
                path d={ "M" (x) " " (PLOT_BOTTOM) "v4" } stroke="#555" {}
                text x=(x) y=(PLOT_BOTTOM + 16) text-anchor="middle" { (second) " s" }
            }
        }
    }

    /// Calls that are pinned to a node are left out when they fail: the strips show those.
    fn draw_latencies(&self) -> Markup {
        let is_pinned = |call: &Call| {
            matches!(
                call.client,
                ClientKind::Probe
                    | ClientKind::Register
                    | ClientKind::Once
                    | ClientKind::Revocation
                    | ClientKind::CutOff
            )
        };
        let series = |call: &Call| match call.outcome {
            Outcome::Ok | Outcome::Refused if call.operation.is_change() => Some(1),
            Outcome::Ok | Outcome::Refused => Some(0),
            Outcome::Failed if is_pinned(call) => None,
            Outcome::Failed => Some(3),
            Outcome::Unknown => Some(2),
        };
        let legend =
            [(LIGHT_BLUE, "read answered"), (BLUE, "change answered"), (ORANGE, "outcome unknown"), (RED, "failed")];
        html! {
            @for (index, (colour, label)) in (0..).zip(legend) {
                @let calls = self.history.calls.iter().filter(|call| series(call) == Some(index));
                path d=(self.format_dots(calls)) stroke=(colour) stroke-width="2.6" stroke-linecap="round" {}
                @let (x, y) = (LEFT + self.plot_width + 16, PLOT_TOP + 16 + index * 16);
                circle cx=(x) cy=(y) r="4" fill=(colour) {}
                text x=(x + 9) y=(y + 4) { (label) }
            }
        }
    }

    /// A path of lines without length, one for each pixel with a call. This takes a fifth of the bytes of circles.
    fn format_dots<'a>(&self, calls: impl Iterator<Item = &'a Call>) -> String {
        let dot = |call: &Call| {
            let decades = ((call.ended - call.began) as f64 / MILLISECOND as f64).max(1.0).log10();
            (self.x(call.began), (PLOT_BOTTOM - (decades * DECADE_HEIGHT as f64) as i64).max(PLOT_TOP))
        };
        calls.map(dot).collect::<BTreeSet<_>>().iter().map(|(x, y)| format!("M{x} {y}h0")).collect()
    }

    fn draw_strip(&self, y: i64, node: Option<NodeId>, spans: &[Span], signals: &[Signal]) -> Markup {
        html! {
            text x=(LEFT - 6) y=(y + 9) text-anchor="end" {
                tspan font-weight="bold" { (node.map_or("cluster".into(), |node| format!("node {node}"))) } " works"
            }
            text x=(LEFT - 6) y=(y + 24) text-anchor="end" { "says" }
            @for span in spans {
                (self.draw_bar(span.from, span.to, y, 10, if span.works { BLUE } else { RED }))
            }
            @for (row, signal) in (0..).zip(signals) {
                (self.draw_signal(y + 12 + row * 4, node, *signal))
            }
        }
    }

    fn draw_signal(&self, y: i64, node: Option<NodeId>, signal: Signal) -> Markup {
        let says = |seen: &Observation| match signal {
            Signal::Alerts => Some(outage_alerts(seen).is_empty()),
            _ => seen.serving,
        };
        let observations = self.history.observations.iter().filter(|seen| seen.signal == signal && seen.node == node);
        let observations: Vec<&Observation> = observations.collect();
        let continues = |a: &&Observation, b: &&Observation| says(a) == says(b) && b.began < a.ended + OBSERVATION_HOLD;
        let runs = observations.chunk_by(continues);
        let next_runs = runs.clone().skip(1).map(|run| run[0].ended).chain([Nanos::MAX]);
        html! {
            @for (run, next) in runs.zip(next_runs) {
                @if let Some(serving) = says(run[0]) {
                    @let to = next.min(run[run.len() - 1].ended + OBSERVATION_HOLD);
                    (self.draw_bar(run[0].ended, to, y, 3, if serving { LIGHT_BLUE } else { RED }))
                }
            }
        }
    }
}
