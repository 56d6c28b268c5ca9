//! An attacker who has stolen a node's certificate and sees the traffic between nodes. It replays proposals, forges
//! transactions, and impersonates the node with another key or another disk.

use crate::dice::Dice;
use crate::network::Endpoint;
use crate::papers::{false_node_papers, signing_key};
use crate::scene::Scene;
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::crypto;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{NodeId, TxnId};
use claviger_core::record::{RecordKey, Table};
use claviger_core::txn::{Precondition, Put, SignedBatch};
use claviger_env::network::{CallFailed, Frame, FrameKind, Network};
use claviger_proto::peer::v1 as pb;
use parking_lot::Mutex;
use prost::Message;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How many proposals the attacker keeps.
const HEARD_MAX: usize = 64;
/// The timeout of a proposal.
const WAIT: Duration = Duration::from_secs(15);

/// The latest proposals seen on the network.
#[derive(Default)]
pub struct Heard(Mutex<VecDeque<Bytes>>);

impl Heard {
    /// Stores a proposal, and drops the oldest if there are too many.
    pub fn proposal(&self, body: &Bytes) {
        let mut heard = self.0.lock();
        if heard.len() == HEARD_MAX {
            heard.pop_front();
        }
        heard.push_back(body.clone());
    }

    fn some(&self, dice: &Dice) -> Option<pb::ProposeRequest> {
        let heard = self.0.lock();
        if heard.is_empty() {
            return None;
        }
        let at = dice.roll(0..heard.len() as u64) as usize;
        pb::ProposeRequest::decode(heard.get(at)?.clone()).ok()
    }
}

/// Sends a proposal to a node from outside the cluster, with the given certificate.
pub async fn propose_as(
    scene: &Scene,
    papers: Arc<[u8]>,
    to: NodeId,
    request: pb::ProposeRequest,
) -> Result<(), CallFailed> {
    let endpoint = Endpoint::outside(scene.cluster.hub.clone(), papers);
    let (frame, to) =
        (Frame { kind: FrameKind::Propose, body: request.encode_to_vec().into() }, scene.cluster.address(to));
    let asked = tokio::time::timeout(WAIT, endpoint.call(&to, frame, WAIT)).await;
    asked.map_or(Err(CallFailed::Late), |answer| answer.map(drop))
}

/// An attacker with one stolen certificate.
pub struct Stranger {
    scene: Arc<Scene>,
    heard: Arc<Heard>,
    victim: NodeId,
    dice: Dice,
}

impl Stranger {
    /// An attacker who has the certificate of a random initial node.
    pub fn new(scene: &Arc<Scene>, heard: Arc<Heard>) -> Stranger {
        let dice = scene.dice("stranger");
        let victim = NodeId(dice.roll(1..scene.plan.nodes + 1));
        Stranger { scene: scene.clone(), heard, victim, dice }
    }

    /// Sends replayed and forged proposals until the load ends.
    pub async fn work(self) {
        while !self.scene.is_over() {
            tokio::time::sleep(Duration::from_millis(self.dice.roll(500..8_000))).await;
            let Some(proposal) = self.heard.some(&self.dice) else { continue };
            self.scene.count(|tally| tally.forgeries += 1);
            match self.dice.roll(0..5) {
                0 | 1 => self.replay(proposal).await,
                2 => self.forge(proposal).await,
                3 => self.come_from_another_disk(proposal).await,
                _ => self.come_under_another_key(proposal).await,
            }
        }
    }

    fn target(&self) -> NodeId {
        let others: Vec<NodeId> = self.scene.cluster.all().into_iter().filter(|n| *n != self.victim).collect();
        *self.dice.pick(&others).expect("three nodes at least")
    }

    /// An envelope as the victim would write it.
    fn envelope(&self, heard: &pb::ProposeRequest, to: NodeId, disk: Option<[u8; 16]>) -> Option<pb::Envelope> {
        let lineage = heard.envelope.as_ref()?.lineage.clone();
        let own = self.scene.cluster.life(self.victim).map(|life| life.node.ledger().disk_id().0);
        let disk = disk.or(own)?;
        let (sender, sender_disk, feature_level) = (self.victim.0, disk.to_vec().into(), FeatureLevel::SUPPORTED.0);
        Some(pb::Envelope { lineage, sender, sender_disk, target: to.0, feature_level })
    }

    async fn send(&self, papers: Arc<[u8]>, to: NodeId, request: pb::ProposeRequest) -> Result<(), CallFailed> {
        propose_as(&self.scene, papers, to, request).await
    }

    /// Replays a captured batch as the victim. The batch must not be applied twice.
    async fn replay(&self, heard: pb::ProposeRequest) {
        let to = self.target();
        let Some(envelope) = self.envelope(&heard, to, None) else { return };
        let request = pb::ProposeRequest { envelope: Some(envelope), batch: heard.batch };
        let answer = self.send(self.scene.cluster.papers(self.victim), to, request).await;
        self.tell("replays a batch", to, &answer);
    }

    /// Sends a modified batch, with its old signature or with one by the attacker's key.
    async fn forge(&self, heard: pb::ProposeRequest) {
        let to = self.target();
        let Some(envelope) = self.envelope(&heard, to, None) else { return };
        let Ok(signed) = SignedBatch::from_bytes(&heard.batch) else { return };
        let batch = self.forged(signed).to_bytes().into();
        let request = pb::ProposeRequest { envelope: Some(envelope), batch };
        let answer = self.send(self.scene.cluster.papers(self.victim), to, request).await;
        self.tell("forges a batch", to, &answer);
    }

    fn forged(&self, mut signed: SignedBatch) -> SignedBatch {
        let record = RecordKey::hashed(Table::Denied, self.dice.bytes());
        let id = TxnId(self.dice.bytes());
        signed.batch.txns.truncate(1);
        if let Some(txn) = signed.batch.txns.first_mut() {
            txn.id = id;
            txn.preconditions = vec![Precondition::Exact(record, 0)];
            txn.puts = vec![Put { key: record, value: self.dice.bytes::<40>().to_vec() }];
            txn.deletes.clear();
            txn.effect = claviger_core::txn::Effect::Records;
        }
        self.scene.invariants.forged.made_up(id, record);
        if self.dice.once_in(2) { crypto::sign_batch(&signing_key(self.dice.bytes()), signed.batch) } else { signed }
    }

    async fn come_from_another_disk(&self, heard: pb::ProposeRequest) {
        let to = self.target();
        let Some(envelope) = self.envelope(&heard, to, Some(self.dice.bytes())) else { return };
        let request = pb::ProposeRequest { envelope: Some(envelope), batch: heard.batch };
        let answer = self.send(self.scene.cluster.papers(self.victim), to, request).await;
        self.tell("proposes with a wrong disk id", to, &answer);
        self.scene.invariants.roster.turned_away("a member on another disk", answer.as_ref().copied());
    }

    async fn come_under_another_key(&self, heard: pb::ProposeRequest) {
        let to = self.target();
        let Some(envelope) = self.envelope(&heard, to, None) else { return };
        let request = pb::ProposeRequest { envelope: Some(envelope), batch: heard.batch };
        let papers = false_node_papers(self.scene.plan.seed, self.victim);
        let answer = self.send(papers, to, request).await;
        self.tell("proposes with a wrong key", to, &answer);
        self.scene.invariants.roster.turned_away("a member's id with another key", answer.as_ref().copied());
    }

    fn tell(&self, what: &str, to: NodeId, answer: &Result<(), CallFailed>) {
        let answer = answer.as_ref().map_err(ToString::to_string);
        self.scene.trace.tell(0, &format!("the attacker, as node {}, {what} at node {to}: {answer:?}", self.victim));
    }
}
