//! The times in which encryptions steadily worked, or steadily failed, at a node or in the whole cluster.

use super::group_by;
use crate::history::{Call, ClientKind, History, Observation, Outcome, SECOND};
use crate::run_folder::{Nanos, NodeId};
use std::collections::BTreeMap;

/// If two probes are further apart than this, the observer itself has stalled, and the time between them belongs to no
/// span.
const PROBE_PAUSE_MAX: Nanos = 2 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Span {
    pub from: Nanos,
    pub to: Nanos,
    pub works: bool,
}

impl Span {
    /// True if the whole observation lies in the span, and at least `delay` after its beginning.
    pub fn covers_after_delay(&self, observation: &Observation, delay: Nanos) -> bool {
        self.from + delay <= observation.began && observation.ended <= self.to
    }
}

/// A span has only probes with the same result. Between two spans nothing is known.
pub fn node_spans(history: &History) -> BTreeMap<NodeId, Vec<Span>> {
    let works = |probe: &Call| probe.outcome == Outcome::Ok;
    let continues = |a: &&Call, b: &&Call| works(a) == works(b) && b.began <= a.ended + PROBE_PAUSE_MAX;
    let span = |probes: &[&Call]| {
        let (first, last) = (probes.first()?, probes.last()?);
        // A probe that succeeds may have waited for the end of the fault.
        let from = if works(first) { first.ended } else { first.began };
        (from < last.began).then_some(Span { from, to: last.began, works: works(first) })
    };
    let by_node = group_by(history.calls_of(ClientKind::Probe), |probe| probe.node.unwrap_or(0));
    by_node.into_iter().map(|(node, probes)| (node, probes.chunk_by(continues).filter_map(span).collect())).collect()
}

/// The cluster works while any node works, and fails while all nodes fail.
pub fn cluster_spans(nodes: &BTreeMap<NodeId, Vec<Span>>) -> Vec<Span> {
    let mut edges: Vec<Nanos> = nodes.values().flatten().flat_map(|span| [span.from, span.to]).collect();
    edges.sort_unstable();
    edges.dedup();
    let mut spans: Vec<Span> = Vec::new();
    for (&from, &to) in edges.iter().zip(edges.iter().skip(1)) {
        let covering = nodes.values().flatten().filter(|span| span.from <= from && to <= span.to);
        let works = covering.clone().any(|span| span.works);
        if !works && covering.count() < nodes.len() {
            continue;
        }
        match spans.last_mut() {
            Some(last) if last.to == from && last.works == works => last.to = to,
            _ => spans.push(Span { from, to, works }),
        }
    }
    spans
}
