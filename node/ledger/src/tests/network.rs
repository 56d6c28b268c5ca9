//! The network between the ledgers of a test.

use super::FatalRecorder;
use crate::Ledger;
use crate::machine::tests::signing_key;
use claviger_core::name::NodeId;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Frame, Network, PeerCallFailed, PeerCertificate, PeerResponse, PortState};
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(super) const FAR_ROUND_TRIP: Duration = Duration::from_millis(80);

/// The network: which nodes listen, which are cut off, and which have halted.
#[derive(Default)]
pub(super) struct LedgerTestNetwork {
    pub listening: Mutex<BTreeMap<u8, Ledger>>,
    pub cut: Mutex<BTreeSet<u8>>,
    /// Calls from the first node to the second get no answer.
    pub dropped: Mutex<BTreeSet<(u8, u8)>>,
    /// Calls from and to these nodes take `FAR_ROUND_TRIP`.
    pub far: Mutex<BTreeSet<u8>>,
    pub fatals: BTreeMap<u8, Arc<FatalRecorder>>,
    /// The first node finds the port of the second closed. Its calls are not affected.
    pub closed_ports: tokio::sync::watch::Sender<BTreeSet<(u8, u8)>>,
}

impl LedgerTestNetwork {
    /// A halted node may still finish what it does, but answers no other node from then on.
    fn reachable_ledger(&self, from: u8, to: u8) -> Option<Ledger> {
        let cut = self.cut.lock().iter().any(|node| [from, to].contains(node));
        let ended = !self.fatals.get(&to)?.0.lock().is_empty();
        self.listening.lock().get(&to).cloned().filter(|_| !cut && !ended)
    }
}

pub(super) struct TestNetworkClient(pub Arc<LedgerTestNetwork>, pub u8);

impl Network for TestNetworkClient {
    fn call(&self, to: &str, frame: Frame, _: Duration) -> BoxFuture<'static, Result<PeerResponse, PeerCallFailed>> {
        let to: u8 = to.parse().unwrap_or_default();
        let there = self.0.reachable_ledger(self.1, to);
        let certificate = |n: u8| PeerCertificate { key: signing_key(n).public_key(), claimed_id: NodeId(n.into()) };
        let from = self.1;
        let is_dropped = self.0.dropped.lock().contains(&(from, to));
        let is_far = self.0.far.lock().iter().any(|node| [from, to].contains(node));
        let one_way = if is_far { FAR_ROUND_TRIP / 2 } else { Duration::ZERO };
        Box::pin(async move {
            if is_dropped {
                return std::future::pending().await;
            }
            runtime::sleep(one_way.max(Duration::from_millis(1))).await;
            let body = there.ok_or(PeerCallFailed::Unreachable)?.handle_frame(certificate(from), frame).await;
            if is_far {
                runtime::sleep(one_way).await;
            }
            Ok(PeerResponse { from: certificate(to), body: body.map_err(PeerCallFailed::Refused)? })
        })
    }

    fn disconnected(&self, to: &str) -> BoxFuture<'static, ()> {
        let link = (self.1, to.parse().unwrap_or_default());
        let mut closed = self.0.closed_ports.subscribe();
        Box::pin(async move { drop(closed.wait_for(|closed| closed.contains(&link)).await) })
    }

    fn probe(&self, to: &str, _: Duration) -> BoxFuture<'static, PortState> {
        let is_closed = self.0.closed_ports.borrow().contains(&(self.1, to.parse().unwrap_or_default()));
        Box::pin(std::future::ready(if is_closed { PortState::NoListener } else { PortState::Silent }))
    }
}
