//! Decides the fate of each frame: latency, loss, duplication and partitions. It does not know which nodes listen.

use crate::prng::Prng;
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
pub struct NetworkFaultOptions {
    /// One frame in this many is lost. 0 means never.
    pub lost_once_in: u64,
    /// One frame in this many is delayed by up to `late_us_max`. 0 means never.
    pub late_once_in: u64,
    /// The longest extra delay, in microseconds.
    pub late_us_max: u64,
    /// The one-way latency, in microseconds.
    pub latency_us: Range<u64>,
    /// One request in this many is delivered again a little later. 0 means never.
    pub duplicated_once_in: u64,
}

impl NetworkFaultOptions {
    /// No frame is lost, delayed or duplicated.
    pub const NO_FAULTS: NetworkFaultOptions = NetworkFaultOptions {
        lost_once_in: 0,
        late_once_in: 0,
        late_us_max: 0,
        latency_us: 200..3_000,
        duplicated_once_in: 0,
    };
}

impl Default for NetworkFaultOptions {
    fn default() -> Self {
        NetworkFaultOptions::NO_FAULTS
    }
}

/// A directed link: sender and receiver.
type DirectedLink = (NodeId, NodeId);
/// A link, and whether this is its separate connection for large frames.
type LinkConnection = (DirectedLink, bool);

pub(super) struct PacketSimulator(Mutex<PacketSimulatorState>);

struct PacketSimulatorState {
    fault_options: NetworkFaultOptions,
    prngs: NetworkPrngs,
    cut_links: BTreeSet<DirectedLink>,
    /// Links that a snapshot chunk has cut, and when each heals.
    cut_until: BTreeMap<DirectedLink, Instant>,
    slow_us: BTreeMap<DirectedLink, u64>,
    /// The nodes of the remote region, and the extra latency between the regions in microseconds.
    remote: (BTreeSet<NodeId>, u64),
    /// The bandwidth of each link. 0 means unlimited.
    bytes_per_ms: u64,
    /// Nodes whose frames all share one link, and its bytes per millisecond.
    narrow_senders: BTreeMap<NodeId, u64>,
    /// When each connection finishes sending its earlier frames.
    busy_until: BTreeMap<LinkConnection, Instant>,
    /// Nodes whose Raft frames are dropped, in both directions.
    raft_blocked: BTreeSet<NodeId>,
    /// How many milliseconds a cut lasts, and one in how many snapshot chunks causes one.
    snapshot_cuts: (u64, u64),
    /// Tasks that wait until a number of snapshot chunks have been sent to a node.
    chunk_waiters: Vec<SnapshotChunkWaiter>,
    delivered: u64,
    lost: u64,
    snapshots_cut: u64,
    duplicated: u64,
}

struct SnapshotChunkWaiter {
    to: NodeId,
    remaining: u64,
    notify: oneshot::Sender<()>,
}

/// One generator for each kind of network fault, so that disabling one kind does not shift the others.
struct NetworkPrngs {
    latency: Prng,
    late: Prng,
    lost: Prng,
    duplicated: Prng,
    snapshots: Prng,
}

impl NetworkPrngs {
    fn new(seed: u64) -> NetworkPrngs {
        let prng = |purpose| Prng::new(seed, purpose);
        NetworkPrngs {
            latency: prng("wires hop"),
            late: prng("wires late"),
            lost: prng("wires lost"),
            duplicated: prng("wires doubled"),
            snapshots: prng("wires snapshots"),
        }
    }
}

impl PacketSimulator {
    pub(super) fn new(seed: u64, fault_options: NetworkFaultOptions) -> PacketSimulator {
        PacketSimulator(Mutex::new(PacketSimulatorState {
            fault_options,
            prngs: NetworkPrngs::new(seed),
            cut_links: BTreeSet::new(),
            cut_until: BTreeMap::new(),
            slow_us: BTreeMap::new(),
            remote: (BTreeSet::new(), 0),
            bytes_per_ms: 0,
            narrow_senders: BTreeMap::new(),
            busy_until: BTreeMap::new(),
            raft_blocked: BTreeSet::new(),
            snapshot_cuts: (0, 0),
            chunk_waiters: Vec::new(),
            delivered: 0,
            lost: 0,
            snapshots_cut: 0,
            duplicated: 0,
        }))
    }

    pub(super) fn set_fault_options(&self, fault_options: NetworkFaultOptions) {
        self.0.lock().fault_options = fault_options;
    }

    pub(super) fn cut_link(&self, from: NodeId, to: NodeId) {
        self.0.lock().cut_links.insert((from, to));
    }

    pub(super) fn heal_partitions(&self) {
        let mut state = self.0.lock();
        state.cut_links.clear();
        state.cut_until.clear();
    }

    pub(super) fn add_link_latency(&self, from: NodeId, to: NodeId, us: u64) {
        self.0.lock().slow_us.insert((from, to), us);
    }

    pub(super) fn share_narrow_link(&self, from: NodeId, bytes_per_ms: u64) {
        self.0.lock().narrow_senders.insert(from, bytes_per_ms);
    }

    pub(super) fn heal_slow_links(&self) {
        let mut state = self.0.lock();
        state.slow_us.clear();
        state.narrow_senders.clear();
    }

    pub(super) fn set_remote_region(&self, remote: BTreeSet<NodeId>, us: u64) {
        self.0.lock().remote = (remote, us);
    }

    pub(super) fn set_bandwidth(&self, bytes_per_ms: u64) {
        self.0.lock().bytes_per_ms = bytes_per_ms;
    }

    pub(super) fn block_raft(&self, node: NodeId) {
        self.0.lock().raft_blocked.insert(node);
    }

    pub(super) fn unblock_raft(&self, nodes: &[NodeId]) {
        self.0.lock().raft_blocked.retain(|node| !nodes.contains(node));
    }

    /// True if this is a Raft frame and Raft is blocked at either end. The frame then counts as lost.
    pub(super) fn drop_if_raft_blocked(&self, from: NodeId, to: NodeId, frame: &Frame) -> bool {
        let mut state = self.0.lock();
        let lost =
            frame.kind == FrameKind::Raft && (state.raft_blocked.contains(&from) || state.raft_blocked.contains(&to));
        state.lost += u64::from(lost);
        lost
    }

    pub(super) fn set_link_cuts_on_snapshot_chunks(&self, ms: u64, once_in: u64) {
        self.0.lock().snapshot_cuts = (ms, once_in);
    }

    pub(super) fn wait_for_snapshot_chunks(&self, to: NodeId, pieces: u64) -> oneshot::Receiver<()> {
        let (notify, receiver) = oneshot::channel();
        self.0.lock().chunk_waiters.push(SnapshotChunkWaiter { to, remaining: pieces, notify });
        receiver
    }

    pub(super) fn delivered_and_lost_counts(&self) -> (u64, u64) {
        let state = self.0.lock();
        (state.delivered, state.lost)
    }

    pub(super) fn snapshot_cut_and_duplicate_counts(&self) -> (u64, u64) {
        let state = self.0.lock();
        (state.snapshots_cut, state.duplicated)
    }

    /// Sends `bytes` one way, in simulated time. Returns true if they arrive.
    pub(super) async fn transmit_one_way(&self, from: NodeId, to: NodeId, is_external: bool, bytes: usize) -> bool {
        let link = (!is_external).then_some((from, to));
        let (us, lost) = {
            let mut state = self.0.lock();
            let queue_us = state.reserve_bandwidth_and_get_delay_us(link, bytes as u64);
            let (us, lost) = state.draw_latency_and_loss(link);
            (us + queue_us, lost)
        };
        tokio::time::sleep(Duration::from_micros(us)).await;
        self.0.lock().count_as_delivered_or_lost(link, lost)
    }

    pub(super) fn is_link_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.0.lock().is_cut(Some((from, to)))
    }

    /// How long a connection attempt takes to fail.
    pub(super) fn connect_failure_delay(&self) -> Duration {
        let us = self.0.lock().random_latency_us();
        Duration::from_micros(us)
    }

    /// Decides whether a delivered request is duplicated, and returns the duplicate's delay.
    pub(super) fn draw_delay_if_duplicated(&self, frame: &Frame) -> Option<Duration> {
        let mut state = self.0.lock();
        let usual = state.fault_options.duplicated_once_in;
        // Snapshot chunks are rare and late duplicates of them find bugs, so they have their own rate.
        let snapshot = usual > 0 && frame.body.len() > SMALL_FRAME_BYTES && is_snapshot_offer_or_chunk(frame);
        let once_in = if snapshot { SNAPSHOT_DUPLICATED_ONCE_IN } else { usual };
        if !state.prngs.duplicated.is_true_once_in(once_in) {
            return None;
        }
        state.duplicated += 1;
        Some(Duration::from_micros(
            state.prngs.duplicated.log_uniform(DUPLICATE_DELAY_US.start, DUPLICATE_DELAY_US.end),
        ))
    }

    /// Called for each frame sent. A snapshot chunk wakes its waiters, and may cut its own link.
    pub(super) fn count_and_maybe_cut_snapshot_chunk(&self, from: NodeId, to: NodeId, frame: &Frame) {
        let mut state = self.0.lock();
        let (ms, once_in) = state.snapshot_cuts;
        if (once_in == 0 && state.chunk_waiters.is_empty()) || !is_snapshot_offer_or_chunk(frame) {
            return;
        }
        state.count_chunk_and_wake_waiters(to);
        if once_in > 0 && state.prngs.snapshots.is_true_once_in(once_in) {
            state.cut_until.insert((from, to), Instant::now() + Duration::from_millis(ms));
            state.snapshots_cut += 1;
        }
    }
}

impl PacketSimulatorState {
    /// Counts a snapshot chunk for node `to`, and wakes the waiters that have seen enough.
    fn count_chunk_and_wake_waiters(&mut self, to: NodeId) {
        self.chunk_waiters.iter_mut().filter(|waiter| waiter.to == to).for_each(|waiter| waiter.remaining -= 1);
        for waiter in self.chunk_waiters.extract_if(.., |waiter| waiter.remaining == 0) {
            // The send fails if the waiter has timed out.
            let _ = waiter.notify.send(());
        }
    }

    /// Queues `bytes` behind earlier frames, and returns the microseconds until they are sent. Earlier frames use
    /// bandwidth even if their sender has timed out.
    fn reserve_bandwidth_and_get_delay_us(&mut self, link: Option<DirectedLink>, bytes: u64) -> u64 {
        let Some((from, to)) = link else { return 0 };
        // A shared link has one queue for all receivers.
        let (link, bytes_per_ms) = match self.narrow_senders.get(&from) {
            Some(shared_bytes_per_ms) => ((from, from), *shared_bytes_per_ms),
            None if self.bytes_per_ms > 0 => ((from, to), self.bytes_per_ms),
            None => return 0,
        };

        let now = Instant::now();
        let free = self.busy_until.entry((link, bytes > LARGE_FRAME_BYTES)).or_insert(now);
        *free = now.max(*free) + Duration::from_micros(bytes * 1_000 / bytes_per_ms);
        (*free - now).as_micros() as u64
    }

    /// Draws a frame's latency in microseconds, and whether the frame is lost.
    fn draw_latency_and_loss(&mut self, link: Option<DirectedLink>) -> (u64, bool) {
        let usual = self.random_latency_us();
        let prng = &self.prngs.late;
        let is_late = prng.is_true_once_in(self.fault_options.late_once_in);
        let late = if is_late { prng.in_range(0..self.fault_options.late_us_max + 1) } else { 0 };
        let slow = link.and_then(|link| self.slow_us.get(&link)).copied().unwrap_or(0);
        let (remote, remote_us) = &self.remote;
        let distance =
            if link.is_some_and(|(from, to)| remote.contains(&from) != remote.contains(&to)) { *remote_us } else { 0 };
        let lost = self.prngs.lost.is_true_once_in(self.fault_options.lost_once_in) || self.is_cut(link);
        (usual + late + slow + distance, lost)
    }

    /// Counts a frame as delivered or lost, and returns true if it is delivered. It is also lost if its link was cut in
    /// flight.
    fn count_as_delivered_or_lost(&mut self, link: Option<DirectedLink>, lost: bool) -> bool {
        let lost = lost || self.is_cut(link);
        if lost {
            self.lost += 1;
        } else {
            self.delivered += 1;
        }
        !lost
    }

    fn is_cut(&mut self, link: Option<DirectedLink>) -> bool {
        let Some(link) = link else { return false };
        self.cut_until.retain(|_, until| *until > Instant::now());
        self.cut_links.contains(&link) || self.cut_until.contains_key(&link)
    }

    fn random_latency_us(&self) -> u64 {
        let Range { start, end } = self.fault_options.latency_us.clone();
        self.prngs.latency.in_range(start..end.max(start + 1))
    }
}

fn is_snapshot_offer_or_chunk(frame: &Frame) -> bool {
    let carries = |body: &Frame| {
        let request = RaftRequest::decode(body.body.clone()).ok()?;
        Some(matches!(request.body, Some(raft_request::Body::Snapshot(_) | raft_request::Body::Offer(_))))
    };
    frame.kind == FrameKind::Raft && carries(frame).unwrap_or(false)
}

/// Larger frames use a separate connection, as in the daemon.
const LARGE_FRAME_BYTES: u64 = 64 << 10;
/// Smaller frames, mostly heartbeats, are not decoded to look for snapshot chunks.
const SMALL_FRAME_BYTES: usize = 512;
/// While duplication is on, one snapshot chunk in this many is duplicated.
const SNAPSHOT_DUPLICATED_ONCE_IN: u64 = 3;
/// The delay of a duplicate, in microseconds.
const DUPLICATE_DELAY_US: Range<u64> = 100..3_000_000;
