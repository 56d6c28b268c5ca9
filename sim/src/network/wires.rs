//! Decides the fate of each frame: latency, loss, duplication and partitions. It does not know which nodes listen.

use crate::dice::Dice;
use claviger_core::name::NodeId;
use claviger_env::network::{Frame, FrameKind};
use claviger_proto::peer::v1::{RaftRequest, raft_request};
use parking_lot::Mutex;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Latency, loss and duplication, for all links.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Weather {
    /// One frame in this many is lost. 0 means never.
    pub lost_once_in: u64,
    /// One frame in this many is delayed by up to `late_us_max`. 0 means never.
    pub late_once_in: u64,
    /// The longest extra delay, in microseconds.
    pub late_us_max: u64,
    /// The one-way latency, in microseconds.
    pub hop_us: Range<u64>,
    /// One request in this many is delivered again a little later. 0 means never.
    pub duplicated_once_in: u64,
}

impl Weather {
    /// No frame is lost, delayed or duplicated.
    pub const FAIR: Weather =
        Weather { lost_once_in: 0, late_once_in: 0, late_us_max: 0, hop_us: 200..3_000, duplicated_once_in: 0 };
}

impl Default for Weather {
    fn default() -> Self {
        Weather::FAIR
    }
}

/// A directed link: sender and receiver.
type Way = (NodeId, NodeId);
/// A link, and whether this is its separate connection for large frames.
type Lane = (Way, bool);

pub(super) struct Wires(Mutex<State>);

struct State {
    weather: Weather,
    chances: Chances,
    cut: BTreeSet<Way>,
    /// Links that a snapshot chunk has cut, and when each heals.
    cut_until: BTreeMap<Way, Instant>,
    slow_us: BTreeMap<Way, u64>,
    /// The nodes of the remote region, and the extra latency between the regions in microseconds.
    far: (BTreeSet<NodeId>, u64),
    /// The bandwidth of each link. 0 means unlimited.
    bytes_per_ms: u64,
    /// When each connection finishes sending its earlier frames.
    busy: BTreeMap<Lane, Instant>,
    /// Nodes whose Raft frames are dropped, in both directions.
    mute: BTreeSet<NodeId>,
    /// How many milliseconds a cut lasts, and one in how many snapshot chunks causes one.
    cut_snapshots: (u64, u64),
    /// Tasks that wait until a number of snapshot chunks have been sent to a node.
    lookouts: Vec<Lookout>,
    delivered: u64,
    lost: u64,
    snapshots_cut: u64,
    doubled: u64,
}

struct Lookout {
    to: NodeId,
    left: u64,
    seen: oneshot::Sender<()>,
}

/// One generator for each kind of network fault, so that disabling one kind does not shift the others.
struct Chances {
    hop: Dice,
    late: Dice,
    lost: Dice,
    doubled: Dice,
    snapshots: Dice,
}

impl Chances {
    fn new(seed: u64) -> Chances {
        let dice = |purpose| Dice::of(seed, purpose);
        Chances {
            hop: dice("wires hop"),
            late: dice("wires late"),
            lost: dice("wires lost"),
            doubled: dice("wires doubled"),
            snapshots: dice("wires snapshots"),
        }
    }
}

impl Wires {
    pub(super) fn new(seed: u64, weather: Weather) -> Wires {
        Wires(Mutex::new(State {
            weather,
            chances: Chances::new(seed),
            cut: BTreeSet::new(),
            cut_until: BTreeMap::new(),
            slow_us: BTreeMap::new(),
            far: (BTreeSet::new(), 0),
            bytes_per_ms: 0,
            busy: BTreeMap::new(),
            mute: BTreeSet::new(),
            cut_snapshots: (0, 0),
            lookouts: Vec::new(),
            delivered: 0,
            lost: 0,
            snapshots_cut: 0,
            doubled: 0,
        }))
    }

    pub(super) fn weather(&self, weather: Weather) {
        self.0.lock().weather = weather;
    }

    pub(super) fn cut(&self, from: NodeId, to: NodeId) {
        self.0.lock().cut.insert((from, to));
    }

    pub(super) fn mend(&self) {
        let mut state = self.0.lock();
        state.cut.clear();
        state.cut_until.clear();
    }

    pub(super) fn slow(&self, from: NodeId, to: NodeId, us: u64) {
        self.0.lock().slow_us.insert((from, to), us);
    }

    pub(super) fn mend_slow(&self) {
        self.0.lock().slow_us.clear();
    }

    pub(super) fn part(&self, far: BTreeSet<NodeId>, us: u64) {
        self.0.lock().far = (far, us);
    }

    pub(super) fn narrow(&self, bytes_per_ms: u64) {
        self.0.lock().bytes_per_ms = bytes_per_ms;
    }

    pub(super) fn mute(&self, node: NodeId) {
        self.0.lock().mute.insert(node);
    }

    pub(super) fn unmute(&self, nodes: &[NodeId]) {
        self.0.lock().mute.retain(|mute| !nodes.contains(mute));
    }

    /// True if this is a Raft frame and Raft is blocked at either end. The frame then counts as lost.
    pub(super) fn is_mute(&self, from: NodeId, to: NodeId, frame: &Frame) -> bool {
        let mut state = self.0.lock();
        let lost = frame.kind == FrameKind::Raft && (state.mute.contains(&from) || state.mute.contains(&to));
        state.lost += u64::from(lost);
        lost
    }

    pub(super) fn cut_snapshots(&self, ms: u64, once_in: u64) {
        self.0.lock().cut_snapshots = (ms, once_in);
    }

    pub(super) fn snapshot_to(&self, to: NodeId, pieces: u64) -> oneshot::Receiver<()> {
        let (seen, told) = oneshot::channel();
        self.0.lock().lookouts.push(Lookout { to, left: pieces, seen });
        told
    }

    pub(super) fn counts(&self) -> (u64, u64) {
        let state = self.0.lock();
        (state.delivered, state.lost)
    }

    pub(super) fn rare_counts(&self) -> (u64, u64) {
        let state = self.0.lock();
        (state.snapshots_cut, state.doubled)
    }

    /// Sends `bytes` one way, in simulated time. Returns true if they arrive.
    pub(super) async fn hop(&self, from: NodeId, to: NodeId, outside: bool, bytes: usize) -> bool {
        let way = (!outside).then_some((from, to));
        let (us, lost) = {
            let mut state = self.0.lock();
            let passing = state.pass(way, bytes as u64);
            let (us, lost) = state.depart(way);
            (us + passing, lost)
        };
        tokio::time::sleep(Duration::from_micros(us)).await;
        self.0.lock().arrive(way, lost)
    }

    /// How long a connection attempt takes to fail.
    pub(super) fn no_connection(&self) -> Duration {
        let us = self.0.lock().hop_us();
        Duration::from_micros(us)
    }

    /// Decides whether a delivered request is duplicated, and returns the duplicate's delay.
    pub(super) fn doubled(&self, frame: &Frame) -> Option<Duration> {
        let mut state = self.0.lock();
        let usual = state.weather.duplicated_once_in;
        // Snapshot chunks are rare and late duplicates of them find bugs, so they have their own rate.
        let snapshot = usual > 0 && frame.body.len() > SMALL_BYTES && is_snapshot(frame);
        let once_in = if snapshot { SNAPSHOTS_DOUBLED_ONCE_IN } else { usual };
        if !state.chances.doubled.once_in(once_in) {
            return None;
        }
        state.doubled += 1;
        Some(Duration::from_micros(state.chances.doubled.spread(DOUBLED_LATER_US.start, DOUBLED_LATER_US.end)))
    }

    /// Called for each frame sent. A snapshot chunk wakes its waiters, and may cut its own link.
    pub(super) fn meet(&self, from: NodeId, to: NodeId, frame: &Frame) {
        let mut state = self.0.lock();
        let (ms, once_in) = state.cut_snapshots;
        if (once_in == 0 && state.lookouts.is_empty()) || !is_snapshot(frame) {
            return;
        }
        state.look_out(to);
        if once_in > 0 && state.chances.snapshots.once_in(once_in) {
            state.cut_until.insert((from, to), Instant::now() + Duration::from_millis(ms));
            state.snapshots_cut += 1;
        }
    }
}

impl State {
    /// Counts a snapshot chunk for node `to`, and wakes the waiters that have seen enough.
    fn look_out(&mut self, to: NodeId) {
        self.lookouts.iter_mut().filter(|lookout| lookout.to == to).for_each(|lookout| lookout.left -= 1);
        for lookout in self.lookouts.extract_if(.., |lookout| lookout.left == 0) {
            // The send fails if the waiter has timed out.
            let _ = lookout.seen.send(());
        }
    }

    /// Queues `bytes` behind earlier frames, and returns the microseconds until they are sent. Earlier frames use
    /// bandwidth even if their sender has timed out.
    fn pass(&mut self, way: Option<Way>, bytes: u64) -> u64 {
        let Some(way) = way.filter(|_| self.bytes_per_ms > 0) else { return 0 };
        let now = Instant::now();
        let free = self.busy.entry((way, bytes > LONG_BYTES)).or_insert(now);
        *free = now.max(*free) + Duration::from_micros(bytes * 1_000 / self.bytes_per_ms);
        (*free - now).as_micros() as u64
    }

    /// Draws a frame's latency in microseconds, and whether the frame is lost.
    fn depart(&mut self, way: Option<Way>) -> (u64, bool) {
        let usual = self.hop_us();
        let dice = &self.chances.late;
        let is_late = dice.once_in(self.weather.late_once_in);
        let late = if is_late { dice.roll(0..self.weather.late_us_max + 1) } else { 0 };
        let slow = way.and_then(|way| self.slow_us.get(&way)).copied().unwrap_or(0);
        let (far, far_us) = &self.far;
        let distance = if way.is_some_and(|(from, to)| far.contains(&from) != far.contains(&to)) { *far_us } else { 0 };
        let lost = self.chances.lost.once_in(self.weather.lost_once_in) || self.is_cut(way);
        (usual + late + slow + distance, lost)
    }

    /// Counts a frame as delivered or lost, and returns true if it is delivered. It is also lost if its link was cut in
    /// flight.
    fn arrive(&mut self, way: Option<Way>, lost: bool) -> bool {
        let lost = lost || self.is_cut(way);
        if lost {
            self.lost += 1;
        } else {
            self.delivered += 1;
        }
        !lost
    }

    fn is_cut(&mut self, way: Option<Way>) -> bool {
        let Some(way) = way else { return false };
        self.cut_until.retain(|_, until| *until > Instant::now());
        self.cut.contains(&way) || self.cut_until.contains_key(&way)
    }

    fn hop_us(&self) -> u64 {
        let Range { start, end } = self.weather.hop_us.clone();
        self.chances.hop.roll(start..end.max(start + 1))
    }
}

fn is_snapshot(frame: &Frame) -> bool {
    let carries = |body: &Frame| {
        let request = RaftRequest::decode(body.body.clone()).ok()?;
        Some(matches!(request.body, Some(raft_request::Body::Snapshot(_) | raft_request::Body::Offer(_))))
    };
    frame.kind == FrameKind::Raft && carries(frame).unwrap_or(false)
}

/// Larger frames use a separate connection, as in the daemon.
const LONG_BYTES: u64 = 64 << 10;
/// Smaller frames, mostly heartbeats, are not decoded to look for snapshot chunks.
const SMALL_BYTES: usize = 512;
/// While duplication is on, one snapshot chunk in this many is duplicated.
const SNAPSHOTS_DOUBLED_ONCE_IN: u64 = 3;
/// The delay of a duplicate, in microseconds.
const DOUBLED_LATER_US: Range<u64> = 100..3_000_000;
