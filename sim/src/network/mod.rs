//! The simulated network. It carries the same encoded frames and certificates as the real one. Frames can be delayed,
//! lost, duplicated, reordered or blocked by a partition. A request still arrives after its sender has timed out or
//! crashed, and a response can be lost although its request arrived.

mod certificate;
mod packet_simulator;

pub use certificate::EndpointCertificate;
pub use packet_simulator::NetworkFaultOptions;

use crate::trace::Trace;
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::crypto;
use claviger_core::name::NodeId;
use claviger_core::record::Table;
use claviger_core::txn::SignedBatch;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{
    FRAME_BYTES_MAX, Frame, FrameKind, Network, PeerCallFailed, PeerCertificate, PeerResponse, PortState,
    SharedListener,
};
use claviger_env::runtime::{self, NodeContext};
use claviger_env::watch;
use claviger_proto::peer::v1::ProposeRequest;
use packet_simulator::PacketSimulator;
use parking_lot::Mutex;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Observes all traffic between nodes.
pub trait NetworkTap: Send + Sync {
    /// A frame that left `from` at `sent` has reached `to`. The sender may have restarted since. This is called for
    /// each copy of a duplicated frame, and never for a lost one.
    fn on_request(&self, from: PeerCertificate, to: NodeId, sent: Instant, frame: &Frame);

    /// Node `from` has responded to `request` of node `to`. The response may still be lost.
    fn on_response(&self, from: NodeId, to: NodeId, request: &Frame, answer: &Result<Bytes, String>);
}

/// The network: its links, and the nodes that listen on it.
pub struct SimNetwork {
    trace: Arc<Trace>,
    packets: PacketSimulator,
    listeners: Mutex<BTreeMap<String, BoundListener>>,
    taps: Mutex<Vec<Arc<dyn NetworkTap>>>,
    /// Changes when a listener is removed or a link is cut.
    breaks: watch::Sender<()>,
    proposal_waiters: Mutex<Vec<(NodeId, oneshot::Sender<()>)>>,
}

#[derive(Clone)]
struct BoundListener {
    certificate: EndpointCertificate,
    listener: SharedListener,
    context: Arc<NodeContext>,
}

/// A frame in flight.
#[derive(Clone)]
struct InFlightFrame {
    network: Arc<SimNetwork>,
    from: PeerCertificate,
    target: BoundListener,
    to: PeerCertificate,
    is_external: bool,
    sent: Instant,
    frame: Frame,
}

impl SimNetwork {
    /// An empty network, seeded from the trace's generator.
    pub fn new(trace: Arc<Trace>, fault_options: NetworkFaultOptions) -> Arc<SimNetwork> {
        let seed = trace.random_in_range(0..u64::MAX);
        SimNetwork::with_seed(trace, seed, fault_options)
    }

    /// An empty network with the given seed.
    pub fn with_seed(trace: Arc<Trace>, seed: u64, fault_options: NetworkFaultOptions) -> Arc<SimNetwork> {
        let packets = PacketSimulator::new(seed, fault_options);
        Arc::new(SimNetwork {
            trace,
            packets,
            listeners: Mutex::default(),
            taps: Mutex::default(),
            breaks: watch::channel(()).0,
            proposal_waiters: Mutex::default(),
        })
    }

    /// Binds a node to an address. `certificate` is a leaf certificate in DER, or its parsed contents.
    pub fn listen(
        &self,
        address: &str,
        certificate: impl Into<EndpointCertificate>,
        listener: SharedListener,
        context: Arc<NodeContext>,
    ) {
        let target = BoundListener { certificate: certificate.into(), listener, context };
        self.listeners.lock().insert(address.to_owned(), target);
    }

    /// Removes the listener at an address.
    pub fn unbind(&self, address: &str) {
        self.listeners.lock().remove(address);
        self.breaks.replace(());
    }

    /// Shows all further traffic to `tap`.
    pub fn add_tap(&self, tap: Arc<dyn NetworkTap>) {
        self.taps.lock().push(tap);
    }

    /// Sets latency, loss and duplication for all links.
    pub fn set_fault_options(&self, fault_options: NetworkFaultOptions) {
        self.packets.set_fault_options(fault_options);
    }

    /// Cuts the link from `from` to `to`, in that direction only.
    pub fn cut_link(&self, from: NodeId, to: NodeId) {
        self.packets.cut_link(from, to);
        self.breaks.replace(());
    }

    /// Restores all cut links.
    pub fn heal_partitions(&self) {
        self.packets.heal_partitions();
    }

    /// Drops all Raft frames from and to a node. Other frames still pass.
    pub fn block_raft(&self, node: NodeId) {
        self.packets.block_raft(node);
    }

    /// Delivers the Raft frames of these nodes again.
    pub fn unblock_raft(&self, nodes: &[NodeId]) {
        self.packets.unblock_raft(nodes);
    }

    /// Limits the bandwidth of each link, independently of the fault options. 0 means unlimited.
    pub fn set_bandwidth(&self, bytes_per_ms: u64) {
        self.packets.set_bandwidth(bytes_per_ms);
    }

    /// Puts `remote` into another region: frames between the regions take `us` microseconds longer each way,
    /// independently of the fault options.
    pub fn set_remote_region(&self, remote: BTreeSet<NodeId>, us: u64) {
        self.packets.set_remote_region(remote, us);
    }

    /// Adds `us` microseconds of latency to the link from `from` to `to`.
    pub fn add_link_latency(&self, from: NodeId, to: NodeId, us: u64) {
        self.packets.add_link_latency(from, to, us);
    }

    /// Makes all frames of `from` share one link with this bandwidth.
    pub fn share_narrow_link(&self, from: NodeId, bytes_per_ms: u64) {
        self.packets.share_narrow_link(from, bytes_per_ms);
    }

    /// Removes the added latency from all slow links, and widens the shared ones.
    pub fn heal_slow_links(&self) {
        self.packets.heal_slow_links();
    }

    /// From now on, one snapshot chunk in `once_in` is lost and cuts its link for `ms` milliseconds. 0 turns this off.
    pub fn set_link_cuts_on_snapshot_chunks(&self, ms: u64, once_in: u64) {
        self.packets.set_link_cuts_on_snapshot_chunks(ms, once_in);
    }

    /// Completes once `pieces` more snapshot chunks have been sent to node `to`. `pieces` must be at least 1.
    pub fn wait_for_snapshot_chunks(&self, to: NodeId, pieces: u64) -> tokio::sync::oneshot::Receiver<()> {
        self.packets.wait_for_snapshot_chunks(to, pieces)
    }

    /// Completes when the next key version that node `from` proposes reaches another node.
    pub fn wait_for_proposed_version(&self, from: NodeId) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        self.proposal_waiters.lock().push((from, sender));
        receiver
    }

    /// The number of frames and responses that were delivered, and the number that were lost.
    pub fn delivered_and_lost_counts(&self) -> (u64, u64) {
        self.packets.delivered_and_lost_counts()
    }

    /// The number of snapshot transfers that were cut, and the number of frames that were duplicated.
    pub fn snapshot_cut_and_duplicate_counts(&self) -> (u64, u64) {
        self.packets.snapshot_cut_and_duplicate_counts()
    }

    /// Sends a request to an address. Never completes if the request or its response is lost.
    async fn send_request(
        self: Arc<Self>,
        from: EndpointCertificate,
        is_external: bool,
        to: &str,
        frame: Frame,
    ) -> Result<PeerResponse, PeerCallFailed> {
        let Some(target) = self.listeners.lock().get(to).cloned() else {
            runtime::sleep(self.packets.connect_failure_delay()).await;
            return Err(PeerCallFailed::Unreachable);
        };
        let certificates = from
            .peer_certificate_if_same_domain(&target.certificate)
            .zip(target.certificate.peer_certificate_if_same_domain(&from));
        let Some((sender, receiver)) = certificates else {
            runtime::sleep(self.packets.connect_failure_delay()).await;
            return Err(PeerCallFailed::Unreachable);
        };
        let (tx, rx) = oneshot::channel();
        let in_flight = InFlightFrame {
            network: self,
            from: sender,
            target,
            to: receiver,
            is_external,
            sent: Instant::now(),
            frame,
        };
        // A separate task, so that the frame arrives even if the sender crashes.
        tokio::spawn(async move {
            if let Some(answer) = in_flight.round_trip().await {
                // The send fails if the caller has timed out.
                let _ = tx.send(answer);
            }
        });
        match rx.await {
            Ok(answer) => answer,
            Err(_) => std::future::pending().await,
        }
    }

    /// True if nothing listens at `to`, or the link to it is cut.
    fn is_unreachable(&self, from: &EndpointCertificate, to: &str) -> bool {
        let Some(target) = self.listeners.lock().get(to).map(|target| target.certificate.clone()) else { return true };
        let ends = from.peer_certificate_if_same_domain(&target).zip(target.peer_certificate_if_same_domain(from));
        ends.is_none_or(|(from, to)| self.packets.is_link_cut(from.claimed_id, to.claimed_id))
    }

    fn log_frame_delivery(&self, at: NodeId, from: NodeId, frame: &Frame) {
        let digest = crypto::sha256(&[&frame.body]);
        let digest = u32::from_be_bytes([digest.0[0], digest.0[1], digest.0[2], digest.0[3]]);
        self.trace.add_line(at.0, &format!("receives from n{from} {:?} {} {digest:08x}", frame.kind, frame.body.len()));
    }

    fn notify_proposal_waiters(&self, from: NodeId, proposal: &Bytes) {
        let is_awaited = |node: NodeId| node == from && writes_key_material(proposal);
        for (_, waiter) in self.proposal_waiters.lock().extract_if(.., |(node, _)| is_awaited(*node)) {
            // The send fails if the waiter has timed out.
            let _ = waiter.send(());
        }
    }

    fn notify_taps(&self, notify: impl Fn(&dyn NetworkTap)) {
        let taps = self.taps.lock().clone();
        taps.iter().for_each(|tap| notify(&**tap));
    }
}

fn writes_key_material(proposal: &Bytes) -> bool {
    let signed = ProposeRequest::decode(proposal.clone()).ok().and_then(|one| SignedBatch::from_bytes(&one.batch).ok());
    signed
        .iter()
        .flat_map(|signed| &signed.batch.txns)
        .flat_map(|txn| &txn.puts)
        .any(|put| put.key.table == Table::Material)
}

impl InFlightFrame {
    /// Delivers the request and carries the response back. Returns `None` if either is lost.
    async fn round_trip(self) -> Option<Result<PeerResponse, PeerCallFailed>> {
        let (from, to) = (self.from.claimed_id, self.to.claimed_id);
        if !self.is_external {
            self.network.packets.count_and_maybe_cut_snapshot_chunk(from, to, &self.frame);
            if self.network.packets.drop_if_raft_blocked(from, to, &self.frame) {
                return None;
            }
        }
        if !self.transmit_one_way(from, to, self.frame.body.len()).await {
            return None;
        }
        if self.frame.kind == FrameKind::Propose && !self.is_external {
            self.network.notify_proposal_waiters(from, &self.frame.body);
        }
        if self.can_be_duplicated()
            && let Some(delay) = self.network.packets.draw_delay_if_duplicated(&self.frame)
        {
            tokio::spawn(self.clone().deliver_duplicate(delay));
        }
        let response = self.deliver_and_await_response().await;
        let length = response.as_ref().and_then(|response| response.as_ref().ok()).map_or(0, Bytes::len);
        if !self.transmit_one_way(to, from, length).await {
            return None;
        }
        Some(match response {
            Some(Ok(body)) => Ok(PeerResponse { from: self.to, body }),
            Some(Err(error)) => Err(PeerCallFailed::Refused(error)),
            None => Err(PeerCallFailed::Unreachable),
        })
    }

    /// A connection never duplicates a frame. Duplicates come only from retries, and only the ledger retries.
    fn can_be_duplicated(&self) -> bool {
        matches!(
            self.frame.kind,
            FrameKind::Raft | FrameKind::Propose | FrameKind::ReadIndex | FrameKind::Compare | FrameKind::RollbackCheck
        )
    }

    /// Delivers a duplicate after a delay, and discards its response.
    async fn deliver_duplicate(self, delay: Duration) {
        tokio::time::sleep(delay).await;
        self.deliver_and_await_response().await;
    }

    async fn transmit_one_way(&self, from: NodeId, to: NodeId, bytes: usize) -> bool {
        self.network.packets.transmit_one_way(from, to, self.is_external, bytes).await
    }

    /// Runs the target's listener as a task of its node. Returns `None` if the node has crashed, or crashes before it
    /// responds.
    async fn deliver_and_await_response(&self) -> Option<Result<Bytes, String>> {
        let InFlightFrame { network, from, target, to, sent, frame, .. } = self;
        if target.context.is_killed() {
            return None;
        }
        network.log_frame_delivery(to.claimed_id, from.claimed_id, frame);
        network.notify_taps(|tap| tap.on_request(*from, to.claimed_id, *sent, frame));
        let (listener, from, request) = (target.listener.clone(), *from, frame.clone());
        let answer = target.context.spawn(async move { listener.handle(from, request).await }).await.ok()?;
        network.notify_taps(|tap| tap.on_response(to.claimed_id, from.claimed_id, frame, &answer));
        Some(answer)
    }
}

/// One node's access to the simulated network.
pub struct SimEndpoint {
    network: Arc<SimNetwork>,
    certificate: EndpointCertificate,
    is_external: bool,
}

impl SimEndpoint {
    /// A node's endpoint. `certificate` is a leaf certificate in DER, or its parsed contents.
    pub fn new(network: Arc<SimNetwork>, certificate: impl Into<EndpointCertificate>) -> SimEndpoint {
        SimEndpoint { network, certificate: certificate.into(), is_external: false }
    }

    /// An attacker's endpoint, possibly with a stolen certificate. It is not on the host of the node that the
    /// certificate names, so that node's cut and slow links do not affect it.
    pub fn new_external(network: Arc<SimNetwork>, certificate: impl Into<EndpointCertificate>) -> SimEndpoint {
        SimEndpoint { is_external: true, ..SimEndpoint::new(network, certificate) }
    }
}

impl Network for SimEndpoint {
    fn call(
        &self,
        to: &str,
        frame: Frame,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<PeerResponse, PeerCallFailed>> {
        let (network, certificate, is_external, to) =
            (self.network.clone(), self.certificate.clone(), self.is_external, to.to_owned());
        Box::pin(async move {
            if frame.body.len() > FRAME_BYTES_MAX {
                return Err(PeerCallFailed::Refused("the frame is too long".into()));
            }
            let call = runtime::timeout(deadline, network.send_request(certificate, is_external, &to, frame));
            call.await.unwrap_or(Err(PeerCallFailed::TimedOut))
        })
    }

    fn disconnected(&self, to: &str) -> BoxFuture<'static, ()> {
        let (network, certificate, to) = (self.network.clone(), self.certificate.clone(), to.to_owned());
        Box::pin(async move {
            let mut breaks = network.breaks.subscribe();
            while !network.is_unreachable(&certificate, &to) && breaks.changed().await.is_ok() {}
        })
    }

    /// Only some probes are refused, as a host may be off. Those over a cut link may be too, as by a firewall in front of a living node.
    fn probe(&self, to: &str, _: Duration) -> BoxFuture<'static, PortState> {
        let is_refused = self.network.is_unreachable(&self.certificate, to) && runtime::jitter().is_multiple_of(3);
        Box::pin(std::future::ready(if is_refused { PortState::NoListener } else { PortState::Silent }))
    }
}

/// Creates a frame. For tests.
pub fn new_frame(kind: FrameKind, body: Vec<u8>) -> Frame {
    Frame { kind, body: Bytes::from(body) }
}
