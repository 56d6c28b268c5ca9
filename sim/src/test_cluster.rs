//! The simulated cluster: machines with their disks, credentials and clocks. It starts each node as the daemon does,
//! crashes it as a power cut does, and restarts it as a supervisor would.

mod dwelling;
mod ends;
mod moves;

use self::dwelling::Dwelling;
use crate::clock::SkewedClock;
use crate::dice::{Dice, number_of};
use crate::disk::SimDisk;
use crate::entropy::SeededEntropy;
use crate::invariants::audit::Audit;
use crate::invariants::{Board, Invariant};
use crate::network::{Endpoint, Hub};
use crate::plan::Plan;
use crate::trace::Trace;
use bytes::Bytes;
use claviger_core::crypto::SigningKey;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Identity, NodeId};
use claviger_core::ticket::Ticket;
use claviger_core::time::UnixMs;
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Frame, Listener, PeerCertificate};
use claviger_env::runtime::Context;
use claviger_env::stand_ins::SoftHsm;
use claviger_server::{Env, Module, Node, NodeConfig, Unseal};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// The wall-clock time at which every run starts.
pub const GENESIS_TIME: UnixMs = UnixMs(1_750_000_000_000);
/// The reason for the loss of a node that is retired.
const RETIRES: &str = "it is being retired";
/// A start that takes longer than this is a liveness violation.
const START_WAIT: Duration = Duration::from_secs(120);

/// Listens at a node's address. It refuses frames until the node has started, and then forwards them.
#[derive(Default)]
struct Porch(Mutex<Option<Arc<dyn Listener>>>);

impl Listener for Porch {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        match &*self.0.lock() {
            Some(node) => node.handle(from, frame),
            None => Box::pin(async { Err("starting".into()) }),
        }
    }
}

/// A node's process, from its start until it crashes or exits.
#[derive(Clone)]
pub struct Life {
    /// The node's id.
    pub id: NodeId,
    /// How often the node has been started, including this time.
    pub number: u64,
    /// The runtime context that owns the process's tasks.
    pub context: Arc<Context>,
    /// The node.
    pub node: Arc<Node>,
    /// Its clock.
    pub clock: Arc<SkewedClock>,
}

/// All machines of a run, and their network.
pub struct TestCluster {
    /// The plan that the seed gave.
    pub plan: Plan,
    /// The trace of the run.
    pub trace: Arc<Trace>,
    /// Collects the violations of invariants.
    pub board: Arc<Board>,
    /// The checker of the audit logs.
    pub audit: Arc<Audit>,
    /// The simulated network.
    pub hub: Arc<Hub>,
    founder: Identity,
    dwellings: Mutex<BTreeMap<NodeId, Dwelling>>,
    dice: Dice,
    /// True while restarted nodes may still change their address.
    moving: AtomicBool,
}

impl TestCluster {
    /// Creates all machines. No node runs yet.
    pub fn new(
        plan: &Plan,
        trace: Arc<Trace>,
        audit: Arc<Audit>,
        board: Arc<Board>,
        hub: Arc<Hub>,
        founder: Identity,
    ) -> Arc<TestCluster> {
        let dwelling = |n| Dwelling::new(plan, &trace, n, n <= plan.nodes);
        let dwellings = (1..=plan.last_node()).map(|n| (NodeId(n), dwelling(n))).collect();
        let dice = Dice::of(plan.seed, "house");
        Arc::new(TestCluster {
            plan: plan.clone(),
            trace,
            board,
            audit,
            hub,
            founder,
            dwellings: Mutex::new(dwellings),
            dice,
            moving: AtomicBool::new(plan.moves_once_in > 0),
        })
    }

    /// The ids of all nodes that are members, or are joining or leaving.
    pub fn all(&self) -> Vec<NodeId> {
        self.dwellings.lock().iter().filter(|(_, d)| d.belongs).map(|(id, _)| *id).collect()
    }

    /// The nodes that the plan has join later as voters.
    pub fn newcomers(&self) -> Vec<NodeId> {
        (self.plan.nodes + 1..=self.plan.nodes + self.plan.newcomers).map(NodeId).collect()
    }

    /// The nodes of the remote region, whether they have joined or not.
    pub fn far(&self) -> Vec<NodeId> {
        (1..=self.plan.last_node()).skip((self.plan.nodes + self.plan.newcomers) as usize).map(NodeId).collect()
    }

    /// Records that a node has joined as a permanent learner, and must keep up from now on.
    pub fn follows(&self, id: NodeId) {
        self.change(id, |dwelling| dwelling.follows = true);
    }

    /// The voters and permanent learners that are healthy. All of them must catch up in the end.
    pub fn followers(&self) -> Vec<NodeId> {
        let dwellings = self.dwellings.lock();
        let follows = |d: &Dwelling| (d.counts || d.follows) && d.is_sound();
        dwellings.iter().filter(|(_, d)| follows(d)).map(|(id, _)| *id).collect()
    }

    /// The voters, including lost ones.
    pub fn counted(&self) -> Vec<NodeId> {
        self.dwellings.lock().iter().filter(|(_, d)| d.counts).map(|(id, _)| *id).collect()
    }

    /// The nodes that are permanently lost or wiped.
    pub fn lost(&self) -> Vec<NodeId> {
        self.dwellings.lock().iter().filter(|(_, d)| d.lost.is_some() || d.wiped).map(|(id, _)| *id).collect()
    }

    /// The number of voters that are permanently lost, or about to be.
    pub fn lost_voters(&self) -> u64 {
        self.counted().len().saturating_sub(self.sound().len()) as u64
    }

    /// Gives a newcomer a join ticket, so that the supervisor starts it.
    pub fn admit(&self, id: NodeId, ticket: &str) {
        self.change(id, |dwelling| (dwelling.belongs, dwelling.ticket) = (true, Some(ticket.to_owned())));
    }

    /// Records whether a node is a voter.
    pub fn seat(&self, id: NodeId, votes: bool) {
        self.change(id, |dwelling| dwelling.counts = votes);
    }

    /// Records that a node is about to be retired. It may then exit, and is not restarted.
    pub fn retires(&self, id: NodeId) {
        self.lose(id, RETIRES);
    }

    /// Adds a new machine on which to restore a snapshot. It is configured with the addresses of all earlier nodes.
    pub fn settles(&self) -> NodeId {
        let number = self.plan.last_node() + 1;
        let dwelling = Dwelling::new(&self.plan, &self.trace, number, true);
        self.dwellings.lock().insert(NodeId(number), dwelling);
        NodeId(number)
    }

    /// Crashes a node and removes it, with its disk, from the simulation.
    pub async fn is_gone(&self, id: NodeId) {
        self.crash(id).await;
        self.lose(id, "destroyed together with all other nodes");
        self.change(id, |dwelling| (dwelling.belongs, dwelling.counts) = (false, false));
    }

    /// A node's current generation. `None` if it is down or belongs to no cluster.
    pub fn generation(&self, id: NodeId) -> Option<u64> {
        let life = self.life(id)?;
        life.node.ledger().view().head().map(|link| link.header.generation)
    }

    /// Records that two separately recovered nodes are about to meet. Each may then exit, and is not restarted.
    pub fn meet(&self, heirs: [NodeId; 2]) {
        heirs.into_iter().for_each(|id| self.change(id, |dwelling| dwelling.torn = true));
    }

    /// True if the node is marked as lost, as it is after it has detected a split brain and exited.
    pub fn has_met(&self, id: NodeId) -> bool {
        self.dwellings.lock().get(&id).is_some_and(|dwelling| dwelling.lost.is_some())
    }

    /// Allows a node to exit in order to carry out a mandate.
    pub fn inherits(&self, id: NodeId) {
        self.change(id, |dwelling| dwelling.inherits = true);
    }

    /// The nodes that were lost with the quorum, know the survivor, and have an intact disk and state.
    pub fn may_come_back(&self) -> Vec<NodeId> {
        let dwellings = self.dwellings.lock();
        let may = |d: &Dwelling| d.lost.as_deref() == Some(WITH_OTHERS) && d.on_its_own_disk() && !d.hurt;
        dwellings.iter().filter(|(_, d)| may(d) && d.astray.is_none()).map(|(id, _)| *id).collect()
    }

    /// Lets a lost node restart, although the cluster has recovered without it.
    pub fn comes_back(&self, id: NodeId) {
        self.change(id, |dwelling| {
            (dwelling.lost, dwelling.back, dwelling.counts, dwelling.follows) = (None, true, false, false);
        });
    }

    /// True if the node was revived and has not yet learned that it was removed.
    pub fn is_back(&self, id: NodeId) -> bool {
        self.dwellings.lock().get(&id).is_some_and(|dwelling| dwelling.back)
    }

    /// The node's process, if it runs on a disk that was neither wiped nor rolled back.
    pub fn life(&self, id: NodeId) -> Option<Life> {
        self.dwellings.lock().get(&id).filter(|d| d.on_its_own_disk())?.life.clone()
    }

    /// All running processes, except those on wiped or rolled-back disks.
    pub fn lives(&self) -> Vec<Life> {
        self.dwellings.lock().values().filter(|d| d.on_its_own_disk()).filter_map(|d| d.life.clone()).collect()
    }

    /// For each node: how often it was started, and whether it runs, on any disk.
    pub fn starts(&self) -> BTreeMap<NodeId, (u64, bool)> {
        self.dwellings.lock().iter().map(|(id, d)| (*id, (d.lives, d.life.is_some()))).collect()
    }

    /// True if the node is a voter. A node that is still joining need not have all data.
    pub fn counts(&self, id: NodeId) -> bool {
        self.dwellings.lock().get(&id).is_some_and(|dwelling| dwelling.counts)
    }

    /// The processes that run on a wiped disk.
    pub fn wiped_lives(&self) -> Vec<Life> {
        self.dwellings.lock().values().filter(|d| d.wiped).filter_map(|d| d.life.clone()).collect()
    }

    /// The voters that are not permanently lost, nor about to be. They may be down for now.
    pub fn sound(&self) -> Vec<NodeId> {
        self.dwellings.lock().iter().filter(|(_, d)| d.counts && d.is_sound()).map(|(id, _)| *id).collect()
    }

    /// A node's disk.
    pub fn disk(&self, id: NodeId) -> SimDisk {
        self.dwellings.lock()[&id].disk.clone()
    }

    /// Every HSM.
    pub fn hsms(&self) -> Vec<Arc<SoftHsm>> {
        self.dwellings.lock().values().map(|dwelling| dwelling.hsm.clone()).collect()
    }

    /// A node's HSM.
    pub fn hsm(&self, id: NodeId) -> Option<Arc<SoftHsm>> {
        self.dwellings.lock().get(&id).map(|dwelling| dwelling.hsm.clone())
    }

    /// The public half of a node's identity key.
    pub fn public(&self, id: NodeId) -> claviger_core::name::VerifyingKey {
        self.dwellings.lock()[&id].key.public()
    }

    /// The secret half of a node's identity key, for the secret-leak checker.
    pub fn identity_seed(&self, id: NodeId) -> [u8; 32] {
        *self.dwellings.lock()[&id].key.seed().expose()
    }

    /// A node's certificate, in DER.
    pub fn papers(&self, id: NodeId) -> Arc<[u8]> {
        self.dwellings.lock()[&id].der.clone()
    }

    /// The first node that considers itself the leader.
    pub fn leader(&self) -> Option<NodeId> {
        let leads = |life: &Life| life.node.ledger().status().leader == Some(life.id);
        self.lives().into_iter().find(leads).map(|life| life.id)
    }

    fn change(&self, id: NodeId, change: impl FnOnce(&mut Dwelling)) {
        self.dwellings.lock().get_mut(&id).map(change);
    }

    /// Records that a disk fault allows a node to exit, or to fail its start.
    pub fn excuse(&self, id: NodeId) {
        self.change(id, |dwelling| dwelling.excused = true);
    }

    /// Marks a node as permanently lost, so that it is not restarted.
    pub fn lose(&self, id: NodeId, why: &str) {
        self.trace.tell(id.0, &format!("permanently lost: {why}"));
        self.change(id, |dwelling| dwelling.lost = Some(why.to_owned()));
    }

    /// Records that a bit flipped in a node's memory after log entry `after`.
    pub fn astray(&self, id: NodeId, after: u64) {
        self.trace.tell(id.0, "diverges: a bit flips in its memory");
        let mut dwellings = self.dwellings.lock();
        dwellings.entry(id).and_modify(|dwelling| dwelling.astray = Some(after));
        dwellings.values_mut().for_each(|dwelling| dwelling.may_refuse = true);
    }

    /// Records that a snapshot has replaced the state of a diverged node.
    pub fn healed(&self, id: NodeId) {
        self.trace.tell(id.0, "a snapshot has repaired its state");
        self.change(id, |dwelling| dwelling.astray = None);
    }

    /// The running nodes that have diverged without noticing, each with the log entry after which it diverged.
    pub fn stray_lives(&self) -> BTreeMap<NodeId, u64> {
        let dwellings = self.dwellings.lock();
        dwellings.iter().filter(|(_, d)| d.life.is_some()).filter_map(|(id, d)| Some((*id, d.astray?))).collect()
    }

    /// Tries to start a node on its corrupted disk, and then marks it as lost. Returns true if it started.
    pub async fn starts_hurt(self: &Arc<Self>, id: NodeId, what: &str) -> bool {
        self.change(id, |dwelling| dwelling.hurt = true);
        self.start(id).await;
        // `process` hides a process on a rolled-back disk, but here it counts.
        let starts = self.dwellings.lock().get(&id).is_some_and(|dwelling| dwelling.life.is_some());
        self.crash(id).await;
        self.lose(id, what);
        starts
    }

    /// Records that a bit flipped in a snapshot that the node has staged, so it may refuse that snapshot.
    pub fn flipped(&self, id: NodeId) {
        self.change(id, |dwelling| dwelling.may_refuse = true);
    }

    /// True if a fault gave the node a reason to refuse a snapshot.
    pub fn may_refuse(&self, id: NodeId) -> bool {
        self.dwellings.lock().get(&id).is_some_and(|dwelling| dwelling.may_refuse)
    }

    /// Records that a node's disk was rolled back.
    pub fn set_back(&self, id: NodeId) {
        self.change(id, |dwelling| (dwelling.set_back, dwelling.hurt) = (true, true));
    }

    /// The nodes whose disk was rolled back, and that have not reported it.
    pub fn unnoticed(&self) -> Vec<NodeId> {
        let dwellings = self.dwellings.lock();
        dwellings.iter().filter(|(_, d)| d.set_back && d.lost.is_none()).map(|(id, _)| *id).collect()
    }

    /// Records that a node's disk was wiped.
    pub fn wiped(&self, id: NodeId) {
        self.trace.tell(id.0, "disk wiped");
        self.change(id, |dwelling| dwelling.wiped = true);
    }

    /// Sets whether the supervisor must leave a node down.
    pub fn keep_off(&self, id: NodeId, off: bool) {
        self.change(id, |dwelling| dwelling.off = off);
    }

    /// Starts a node, unless it is running, kept down or lost.
    pub async fn start(self: &Arc<Self>, id: NodeId) {
        let Some((number, context)) = self.prepare(id) else { return };
        let now = GENESIS_TIME.plus_ms(self.trace.elapsed().as_millis() as u64 + self.dice.roll(0..600));
        let Ok(clock) = context.spawn(async move { Arc::new(SkewedClock::new(now)) }).await else { return };
        let porch = Arc::new(Porch::default());
        self.hub.listen(&self.address(id), self.papers(id), porch.clone(), context.clone());
        let (env, config) = self.env(id, number, clock.clone());
        let starting = context.spawn(async move { Node::start(env, config).await });
        match tokio::time::timeout(START_WAIT, starting).await {
            Ok(Ok(Ok(node))) => {
                *porch.0.lock() = Some(node.listener());
                self.started(Life { id, number, context, node: Arc::new(node), clock });
            }
            Ok(Ok(Err(why))) => self.not_started(id, &context, &why),
            // The node lost power while it was starting.
            Ok(Err(gone)) if gone.is_cancelled() => {}
            Ok(Err(panic)) => self.board.broke(Invariant::Sound, format!("node {id} panicked at its start: {panic}")),
            Err(_) => self.board.broke(Invariant::Liveness, format!("node {id} hangs during its start")),
        }
    }

    fn prepare(&self, id: NodeId) -> Option<(u64, Arc<Context>)> {
        let mut dwellings = self.dwellings.lock();
        let dwelling = dwellings.get_mut(&id)?;
        let on = dwelling.life.is_some() || dwelling.nascent.is_some() || dwelling.falling;
        if on || dwelling.lost.is_some() || dwelling.off {
            return None;
        }
        dwelling.lives += 1;
        let seed = number_of(self.plan.seed, &format!("node {id} life {}", dwelling.lives));
        let drift = self.plan.drift_ppm_max as i64;
        let rate = self.dice.roll(0..2 * drift as u64 + 1) as i64 - drift;
        let context = Context::new(id.0, seed, rate, Duration::from_millis(self.dice.roll(0..5_000)));
        dwelling.nascent = Some(context.clone());
        Some((dwelling.lives, context))
    }

    fn env(&self, id: NodeId, number: u64, clock: Arc<SkewedClock>) -> (Env, NodeConfig) {
        let dwellings = self.dwellings.lock();
        let dwelling = &dwellings[&id];
        let seed = number_of(self.plan.seed, &format!("entropy of node {id} life {number}"));
        let env = Env {
            disk: Arc::new(dwelling.disk.clone()),
            network: Arc::new(Endpoint::new(self.hub.clone(), dwelling.der.clone())),
            clock,
            entropy: Arc::new(SeededEntropy::new(seed)),
        };
        let identity = crate::papers::signing_key(*dwelling.key.seed().expose());
        let own = (dwelling.hsm.clone(), dwelling.ticket.as_deref());
        let config = self.config(id, identity, own, self.known(id, &dwellings));
        // Nodes that join later run the newest release from the start.
        let first = self.plan.upgrade && number == 1 && dwelling.ticket.is_none();
        let feature_level = if first { FeatureLevel::FIRST } else { FeatureLevel::SUPPORTED };
        (env, NodeConfig { feature_level, ..config })
    }

    fn started(self: &Arc<Self>, life: Life) {
        let mut dwellings = self.dwellings.lock();
        let Some(dwelling) = dwellings.get_mut(&life.id) else { return };
        dwelling.nascent = None;
        // The node lost power right after its start completed.
        if life.context.is_dead() {
            return;
        }
        self.trace.tell(life.id.0, &format!("started, incarnation {}", life.number));
        dwelling.excused = false;
        // The node started, so no bit flip in its memory had reached its disk.
        dwelling.astray = None;
        dwelling.life = Some(life.clone());
        drop(dwellings);
        self.audit.begins(life.id, life.number);
        self.watch(life);
    }

    fn config(
        &self,
        node: NodeId,
        identity: SigningKey,
        (hsm, ticket): (Arc<SoftHsm>, Option<&str>),
        addresses: BTreeMap<NodeId, String>,
    ) -> NodeConfig {
        NodeConfig {
            node,
            cluster: "sim".parse().expect("a good name"),
            region: "here".parse().expect("a good name"),
            location: None,
            addresses,
            identity,
            founders: vec![self.founder.clone()],
            unseal: Unseal::Custodians,
            by_peers: self.plan.by_peers,
            hsm: self.plan.hsms.then(|| Module { hsm, needed: false }),
            timings: self.plan.timings,
            strict_audit: self.plan.strict_audit,
            audit_kept: None,
            reflection: false,
            version: "simulated",
            commit: "",
            process: node.0 as u32,
            request_wait: self.plan.request_wait,
            leader_wait: self.plan.request_wait,
            feature_level: FeatureLevel::SUPPORTED,
            period_min: crate::key_lifecycle::WALK_EVERY,
            ticket: ticket.and_then(|text| Ticket::from_text(text).ok()),
        }
    }

    /// Cuts a node's power.
    pub async fn crash(&self, id: NodeId) {
        let context = {
            let mut dwellings = self.dwellings.lock();
            let Some(dwelling) = dwellings.get_mut(&id) else { return };
            let life = dwelling.life.take().map(|life| life.context);
            let context = life.or(dwelling.nascent.take());
            dwelling.falling |= context.is_some();
            context
        };
        let Some(context) = context else { return };
        let falling = Falling(self, id);
        self.hub.leave(&self.address(id));
        context.kill();
        // A paused process also dies in a power cut.
        context.go_on();
        // Yield, so that the runtime drops the aborted tasks.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        self.trace.tell(id.0, "crashed");
        drop(falling);
        self.may_move(id);
    }

    /// Restarts every node that is down and should be up, until the task is aborted.
    pub async fn supervise(self: Arc<Self>) {
        loop {
            tokio::time::sleep(Duration::from_millis(self.dice.roll(300..3_000))).await;
            // A node that cannot write its audit log reports that in its health, and its supervisor restarts it.
            for life in self.lives().into_iter().filter(|life| life.node.audit_log_needs_restart()) {
                self.trace.tell(life.id.0, "restarts, because it cannot write its audit log");
                self.crash(life.id).await;
            }
            for id in self.all() {
                self.start(id).await;
            }
        }
    }
}

/// Completes a power cut. On drop, the disk loses its unsynced data, even if the task that crashed the node was
/// aborted.
struct Falling<'a>(&'a TestCluster, NodeId);

impl Drop for Falling<'_> {
    fn drop(&mut self) {
        self.0.disk(self.1).crash();
        self.0.change(self.1, |dwelling| dwelling.falling = false);
    }
}

/// The reason for the loss of a node that went down with the quorum.
pub const WITH_OTHERS: &str = "lost together with the quorum";
/// The same for a node that cannot find the survivor.
pub const ASTRAY: &str = "lost together with the quorum, and does not know the survivor";
