//! The network between the ledgers of a test.

use super::Told;
use crate::Ledger;
use crate::machine::tests::key;
use claviger_core::name::NodeId;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Answer, CallFailed, Frame, Network, PeerCertificate};
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The network: which nodes listen, which are cut off, and which have halted.
#[derive(Default)]
pub(super) struct Hub {
    pub listening: Mutex<BTreeMap<u8, Ledger>>,
    pub cut: Mutex<BTreeSet<u8>>,
    pub told: BTreeMap<u8, Arc<Told>>,
}

impl Hub {
    /// A halted node may still finish what it does, but answers no other node from then on.
    fn answers(&self, from: u8, to: u8) -> Option<Ledger> {
        let cut = self.cut.lock().iter().any(|node| [from, to].contains(node));
        let ended = !self.told.get(&to)?.0.lock().is_empty();
        self.listening.lock().get(&to).cloned().filter(|_| !cut && !ended)
    }
}

pub(super) struct Wire(pub Arc<Hub>, pub u8);

impl Network for Wire {
    fn call(&self, to: &str, frame: Frame, _: Duration) -> BoxFuture<'static, Result<Answer, CallFailed>> {
        let to: u8 = to.parse().unwrap_or_default();
        let there = self.0.answers(self.1, to);
        let certificate = |n: u8| PeerCertificate { key: key(n).public(), claims: NodeId(n.into()) };
        let from = self.1;
        Box::pin(async move {
            runtime::sleep(Duration::from_millis(1)).await;
            let body = there.ok_or(CallFailed::Unreachable)?.handle(certificate(from), frame).await;
            Ok(Answer { from: certificate(to), body: body.map_err(CallFailed::Refused)? })
        })
    }
}
