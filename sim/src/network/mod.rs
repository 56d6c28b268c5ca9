//! The simulated network. It carries the same encoded frames and certificates as the real one. Frames can be delayed,
//! lost, duplicated, reordered or blocked by a partition. A request still arrives after its sender has timed out or
//! crashed, and a response can be lost although its request arrived.

mod badge;
mod wires;

pub use badge::Badge;
pub use wires::Weather;

use crate::trace::Trace;
use bytes::Bytes;
use claviger_core::crypto;
use claviger_core::name::NodeId;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{
    Answer, CallFailed, FRAME_BYTES_MAX, Frame, FrameKind, Network, PeerCertificate, SharedListener,
};
use claviger_env::runtime::{self, Context};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;
use wires::Wires;

/// Observes all traffic between nodes.
pub trait Tap: Send + Sync {
    /// A frame that left `from` at `sent` has reached `to`. The sender may have restarted since. This is called for
    /// each copy of a duplicated frame, and never for a lost one.
    fn request(&self, from: PeerCertificate, to: NodeId, sent: Instant, frame: &Frame);

    /// Node `from` has responded to `request` of node `to`. The response may still be lost.
    fn answer(&self, from: NodeId, to: NodeId, question: &Frame, answer: &Result<Bytes, String>);
}

/// The network: its links, and the nodes that listen on it.
pub struct Hub {
    trace: Arc<Trace>,
    wires: Wires,
    stations: Mutex<BTreeMap<String, Station>>,
    taps: Mutex<Vec<Arc<dyn Tap>>>,
}

#[derive(Clone)]
struct Station {
    badge: Badge,
    listener: SharedListener,
    context: Arc<Context>,
}

/// A frame in flight.
#[derive(Clone)]
struct Flight {
    hub: Arc<Hub>,
    from: PeerCertificate,
    station: Station,
    there: PeerCertificate,
    outside: bool,
    sent: Instant,
    frame: Frame,
}

impl Hub {
    /// An empty network, seeded from the trace's generator.
    pub fn new(trace: Arc<Trace>, weather: Weather) -> Arc<Hub> {
        let seed = trace.roll(0..u64::MAX);
        Hub::seeded(trace, seed, weather)
    }

    /// An empty network with the given seed.
    pub fn seeded(trace: Arc<Trace>, seed: u64, weather: Weather) -> Arc<Hub> {
        let wires = Wires::new(seed, weather);
        Arc::new(Hub { trace, wires, stations: Mutex::default(), taps: Mutex::default() })
    }

    /// Binds a node to an address. `certificate` is a leaf certificate in DER, or its parsed contents.
    pub fn listen(&self, address: &str, badge: impl Into<Badge>, listener: SharedListener, at: Arc<Context>) {
        let station = Station { badge: badge.into(), listener, context: at };
        self.stations.lock().insert(address.to_owned(), station);
    }

    /// Removes the listener at an address.
    pub fn leave(&self, address: &str) {
        self.stations.lock().remove(address);
    }

    /// Shows all further traffic to `tap`.
    pub fn tap(&self, tap: Arc<dyn Tap>) {
        self.taps.lock().push(tap);
    }

    /// Sets latency, loss and duplication for all links.
    pub fn weather(&self, weather: Weather) {
        self.wires.weather(weather);
    }

    /// Cuts the link from `from` to `to`, in that direction only.
    pub fn cut(&self, from: NodeId, to: NodeId) {
        self.wires.cut(from, to);
    }

    /// Restores all cut links.
    pub fn mend(&self) {
        self.wires.mend();
    }

    /// Drops all Raft frames from and to a node. Other frames still pass.
    pub fn mute(&self, node: NodeId) {
        self.wires.mute(node);
    }

    /// Delivers the Raft frames of these nodes again.
    pub fn unmute(&self, nodes: &[NodeId]) {
        self.wires.unmute(nodes);
    }

    /// Limits the bandwidth of each link, independently of the fault options. 0 means unlimited.
    pub fn narrow(&self, bytes_per_ms: u64) {
        self.wires.narrow(bytes_per_ms);
    }

    /// Puts `remote` into another region: frames between the regions take `us` microseconds longer each way,
    /// independently of the fault options.
    pub fn part(&self, far: BTreeSet<NodeId>, us: u64) {
        self.wires.part(far, us);
    }

    /// Adds `us` microseconds of latency to the link from `from` to `to`.
    pub fn slow(&self, from: NodeId, to: NodeId, us: u64) {
        self.wires.slow(from, to, us);
    }

    /// Removes the added latency from all slow links.
    pub fn mend_slow(&self) {
        self.wires.mend_slow();
    }

    /// From now on, one snapshot chunk in `once_in` is lost and cuts its link for `ms` milliseconds. 0 turns this off.
    pub fn cut_snapshots(&self, ms: u64, once_in: u64) {
        self.wires.cut_snapshots(ms, once_in);
    }

    /// Completes once `pieces` more snapshot chunks have been sent to node `to`. `pieces` must be at least 1.
    pub fn snapshot_to(&self, to: NodeId, pieces: u64) -> tokio::sync::oneshot::Receiver<()> {
        self.wires.snapshot_to(to, pieces)
    }

    /// The number of frames and responses that were delivered, and the number that were lost.
    pub fn counts(&self) -> (u64, u64) {
        self.wires.counts()
    }

    /// The number of snapshot transfers that were cut, and the number of frames that were duplicated.
    pub fn rare_counts(&self) -> (u64, u64) {
        self.wires.rare_counts()
    }

    /// Sends a request to an address. Never completes if the request or its response is lost.
    async fn carry(self: Arc<Self>, from: Badge, outside: bool, to: &str, frame: Frame) -> Result<Answer, CallFailed> {
        let Some(station) = self.stations.lock().get(to).cloned() else {
            runtime::sleep(self.wires.no_connection()).await;
            return Err(CallFailed::Unreachable);
        };
        let ends = from.as_seen_by(&station.badge).zip(station.badge.as_seen_by(&from));
        let Some((here, there)) = ends else {
            runtime::sleep(self.wires.no_connection()).await;
            return Err(CallFailed::Unreachable);
        };
        let (tx, rx) = oneshot::channel();
        let flight = Flight { hub: self, from: here, station, there, outside, sent: Instant::now(), frame };
        // A separate task, so that the frame arrives even if the sender crashes.
        tokio::spawn(async move {
            if let Some(answer) = flight.go().await {
                // The send fails if the caller has timed out.
                let _ = tx.send(answer);
            }
        });
        match rx.await {
            Ok(answer) => answer,
            Err(_) => std::future::pending().await,
        }
    }

    fn note(&self, at: NodeId, from: NodeId, frame: &Frame) {
        let digest = crypto::sha256(&[&frame.body]);
        let digest = u32::from_be_bytes([digest.0[0], digest.0[1], digest.0[2], digest.0[3]]);
        self.trace.note(at.0, &format!("receives from n{from} {:?} {} {digest:08x}", frame.kind, frame.body.len()));
    }

    fn tell(&self, what: impl Fn(&dyn Tap)) {
        let taps = self.taps.lock().clone();
        taps.iter().for_each(|tap| what(&**tap));
    }
}

impl Flight {
    /// Delivers the request and carries the response back. Returns `None` if either is lost.
    async fn go(self) -> Option<Result<Answer, CallFailed>> {
        let (here, there) = (self.from.claims, self.there.claims);
        if !self.outside {
            self.hub.wires.meet(here, there, &self.frame);
            if self.hub.wires.is_mute(here, there, &self.frame) {
                return None;
            }
        }
        if !self.hop(here, there, self.frame.body.len()).await {
            return None;
        }
        if self.may_come_twice()
            && let Some(later) = self.hub.wires.doubled(&self.frame)
        {
            tokio::spawn(self.clone().again(later));
        }
        let heard = self.handle().await;
        let length = heard.as_ref().and_then(|heard| heard.as_ref().ok()).map_or(0, Bytes::len);
        if !self.hop(there, here, length).await {
            return None;
        }
        Some(match heard {
            Some(Ok(body)) => Ok(Answer { from: self.there, body }),
            Some(Err(why)) => Err(CallFailed::Refused(why)),
            None => Err(CallFailed::Unreachable),
        })
    }

    /// A connection never duplicates a frame. Duplicates come only from retries, and only the ledger retries.
    fn may_come_twice(&self) -> bool {
        matches!(
            self.frame.kind,
            FrameKind::Raft | FrameKind::Propose | FrameKind::ReadIndex | FrameKind::Compare | FrameKind::RollbackCheck
        )
    }

    /// Delivers a duplicate after a delay, and discards its response.
    async fn again(self, later: Duration) {
        tokio::time::sleep(later).await;
        self.handle().await;
    }

    async fn hop(&self, from: NodeId, to: NodeId, bytes: usize) -> bool {
        self.hub.wires.hop(from, to, self.outside, bytes).await
    }

    /// Runs the target's listener as a task of its node. Returns `None` if the node has crashed, or crashes before it
    /// responds.
    async fn handle(&self) -> Option<Result<Bytes, String>> {
        let Flight { hub, from, station, there, sent, frame, .. } = self;
        if station.context.is_dead() {
            return None;
        }
        hub.note(there.claims, from.claims, frame);
        hub.tell(|tap| tap.request(*from, there.claims, *sent, frame));
        let (listener, from, heard) = (station.listener.clone(), *from, frame.clone());
        let answer = station.context.spawn(async move { listener.handle(from, heard).await }).await.ok()?;
        hub.tell(|tap| tap.answer(there.claims, from.claims, frame, &answer));
        Some(answer)
    }
}

/// One node's access to the simulated network.
pub struct Endpoint {
    hub: Arc<Hub>,
    badge: Badge,
    outside: bool,
}

impl Endpoint {
    /// A node's endpoint. `certificate` is a leaf certificate in DER, or its parsed contents.
    pub fn new(hub: Arc<Hub>, badge: impl Into<Badge>) -> Endpoint {
        Endpoint { hub, badge: badge.into(), outside: false }
    }

    /// An attacker's endpoint, possibly with a stolen certificate. It is not on the host of the node that the
    /// certificate names, so that node's cut and slow links do not affect it.
    pub fn outside(hub: Arc<Hub>, badge: impl Into<Badge>) -> Endpoint {
        Endpoint { outside: true, ..Endpoint::new(hub, badge) }
    }
}

impl Network for Endpoint {
    fn call(&self, to: &str, frame: Frame, deadline: Duration) -> BoxFuture<'static, Result<Answer, CallFailed>> {
        let (hub, badge, outside, to) = (self.hub.clone(), self.badge.clone(), self.outside, to.to_owned());
        Box::pin(async move {
            if frame.body.len() > FRAME_BYTES_MAX {
                return Err(CallFailed::Refused("the frame is too long".into()));
            }
            let call = runtime::timeout(deadline, hub.carry(badge, outside, &to, frame));
            call.await.unwrap_or(Err(CallFailed::Late))
        })
    }
}

/// Creates a frame. For tests.
pub fn frame(kind: FrameKind, body: Vec<u8>) -> Frame {
    Frame { kind, body: Bytes::from(body) }
}
