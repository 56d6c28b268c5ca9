//! One run, in four phases: initialization, load with faults, liveness checks without faults, and the final checks.

mod interrupted;

pub use self::interrupted::{A_STEP, Change, Interrupt, Power, TOO_LATE};
use crate::approvals::wait_for_leave;
use crate::clients::{Client, change_rights};
use crate::dice::number_of;
use crate::faults::{FELT_MAX, strike, usual_disk, usual_weather};
use crate::history::{Ask, Seen};
use crate::hsm::tend_hsms;
use crate::invariants::{Board, Broken, Invariant};
use crate::key_lifecycle::rotate_and_destroy;
use crate::last_file::{keep_one, nothing_else_is_left};
use crate::network::{Hub, Weather};
use crate::objects::register_and_destroy;
use crate::papers::Guest;
use crate::people::{custody, found};
use crate::plan::Plan;
use crate::recovery::{another_comes_back, one_goes_on_alone, two_go_on_alone};
use crate::registrar::replace_some;
use crate::rehearsal::show_shares;
use crate::resharing::deal_anew;
use crate::rotation::turn_root;
use crate::scene::{Invariants, Scene, Tally};
use crate::stranger::{Heard, Stranger};
use crate::test_cluster::{Life, TestCluster};
use crate::trace::{Tale, Trace};
use crate::watch::{Tap, look, look_on, search_disks};
use claviger_core::custody::duties::DUTIES;
use claviger_core::custody::transcript::Transcripts;
use claviger_core::decide::transcripts;
use claviger_core::key::KeyRecord;
use claviger_core::mutants::Mutant;
use claviger_core::name::NodeId;
use claviger_ledger::Proof;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// After faults end, every node that is not lost must be open and respond within this time.
const CALM_MAX: Duration = Duration::from_secs(180);
/// How often a liveness condition is polled.
const CALM_LOOK: Duration = Duration::from_millis(500);
/// Most attempts of a call after faults end. This is enough to hit the one node of seven that may be left.
const CALM_TRIES: usize = 40;
/// How many ciphertexts every voter must decrypt at the end.
const OPENED_AT_THE_END: usize = 40;

/// The options of one run.
#[derive(Clone, Debug, Default)]
pub struct Wish {
    /// The seed.
    pub seed: u64,
    /// A bug to plant.
    pub mutant: Option<Mutant>,
    /// Makes this the control run for a bug: the same run, without planting it.
    pub beside: Option<Mutant>,
    /// The numbers of the planned faults to skip.
    pub without: BTreeSet<usize>,
    /// Overrides the planned duration of load and faults.
    pub length: Option<Duration>,
    /// Replaces the planned load and faults with one change that a power cut interrupts.
    pub interrupt: Option<Interrupt>,
    /// Reports a fake violation, to test that violations are reported.
    pub canary: bool,
    /// Ends the run as soon as this invariant is violated.
    pub enough: Option<Invariant>,
    /// A file that receives every line of the trace.
    pub trace_file: Option<std::path::PathBuf>,
}

/// The result of one run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The plan that the seed gave.
    pub plan: Plan,
    /// The hash of the whole trace.
    pub digest: String,
    /// The number of lines in the trace.
    pub events: u64,
    /// The duration of the run, in simulated time.
    pub lasted: Duration,
    /// Counts of calls, faults and changes.
    pub tally: Tally,
    /// How often each invariant was checked.
    pub checked: BTreeMap<Invariant, u64>,
    /// The violations found.
    pub broken: Vec<Broken>,
    /// How often each of the three kinds of revocation check ran.
    pub revocations: [u64; 3],
    /// The number of keys whose history was too large for the linearizability search.
    pub gave_up: u64,
    /// How often the planted bug was executed.
    pub executed: u64,
    /// For each `buggify!` branch: whether it was enabled, and how often it was reached and forced.
    pub rare: BTreeMap<&'static str, (bool, u64, u64)>,
    /// The latest events, for the failure report.
    pub tales: Vec<Tale>,
}

impl Report {
    /// True if the run had enough simulated time, calls, faults and ceremonies to count towards `--at-least`.
    pub fn counts(&self) -> bool {
        let faults: u64 = self.tally.faults.values().sum();
        self.lasted >= Duration::from_secs(600)
            && self.tally.answered >= 500
            && faults >= 5
            && self.tally.ceremonies >= 1
    }
}

thread_local! {
    /// The panics on this thread since the run began.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// True while a run is in progress on this thread. Outside a run, panics are printed as usual.
    static RUNNING: Cell<bool> = const { Cell::new(false) };
}

/// Installs a panic hook that records the panics of a run instead of printing them. Call this once, before the first
/// run.
pub fn note_panics() {
    let usual = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        PANICS.with_borrow_mut(|panics| panics.push(info.to_string()));
        // During a run, tokio catches the panic of a task, and the report shows it.
        if !RUNNING.get() || tokio::task::try_id().is_none() {
            usual(info);
        }
    }));
}

/// Runs one seed to its end, on this thread, in a new runtime with simulated time.
pub fn run(wish: &Wish) -> Report {
    PANICS.take();
    begin(wish);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime can be made");
    RUNNING.set(true);
    let report = runtime.block_on(story(wish.clone()));
    RUNNING.set(false);
    report
}

#[cfg(feature = "mutants")]
fn begin(wish: &Wish) {
    claviger_core::mutants::begin(wish.mutant, wish.beside, number_of(wish.seed, "rare branches"));
    // A run that interrupts a change has no random faults. `buggify!` branches would only multiply the steps to
    // interrupt.
    if wish.interrupt.is_some() {
        rest();
    }
}

#[cfg(not(feature = "mutants"))]
fn begin(wish: &Wish) {
    assert!(wish.mutant.is_none(), "this build has no planted bugs");
}

/// Stops forcing `buggify!` branches.
fn rest() {
    #[cfg(feature = "mutants")]
    claviger_core::mutants::rest();
}

#[cfg(feature = "mutants")]
fn told() -> (u64, BTreeMap<&'static str, (bool, u64, u64)>) {
    let (executed, rare) = claviger_core::mutants::told();
    (executed, rare.into_iter().map(|(name, branch)| (name, (branch.on, branch.reached, branch.taken))).collect())
}

#[cfg(not(feature = "mutants"))]
fn told() -> (u64, BTreeMap<&'static str, (bool, u64, u64)>) {
    (0, BTreeMap::new())
}

async fn story(wish: Wish) -> Report {
    let mut plan = Plan::of(wish.seed);
    if wish.interrupt.is_some() {
        plan = plan.in_fair_weather(wish.interrupt.is_some_and(|interrupt| interrupt.change.is_of_slots()));
    }
    plan.length = wish.length.unwrap_or(plan.length);
    let file = wish.trace_file.as_ref().map(|path| std::fs::File::create(path).expect("a file can be made there"));
    let trace = Arc::new(Trace::new(wish.seed, file));
    let stage = Stage::new(&plan, &trace).await;
    let whole = async {
        if stage.found().await {
            match wish.interrupt {
                Some(interrupt) => stage.interrupted(interrupt).await,
                None => stage.trouble(wish.without).await,
            }
            stage.calm().await;
            stage.reckon().await;
            if wish.interrupt.is_none() {
                stage.end_of_all().await;
            }
        }
    };
    match wish.enough {
        None => whole.await,
        Some(invariant) => tokio::select! {
            () = whole => {}
            () = stage.breaks(invariant) => {}
        },
    }
    if wish.canary {
        stage.scene.board.broke(Invariant::Sound, "the canary: a fake violation that must be reported".into());
    }
    stage.report(&trace)
}

/// Drives a run through its phases.
struct Stage {
    scene: Arc<Scene>,
    heard: Arc<Heard>,
    supervisor: JoinHandle<()>,
    onlooker: JoinHandle<()>,
}

impl Stage {
    async fn new(plan: &Plan, trace: &Arc<Trace>) -> Stage {
        let board = Board::new(trace.clone());
        let hub = Hub::seeded(trace.clone(), number_of(plan.seed, "network"), Weather::FAIR);
        hub.narrow(plan.link_bytes_per_ms);
        let root = Guest::new(plan.seed, "operator", "root");
        let (invariants, heard) = (Arc::new(Invariants::new(plan, &board)), Arc::new(Heard::default()));
        hub.tap(Tap::new(invariants.clone(), heard.clone()));
        let cluster =
            TestCluster::new(plan, trace.clone(), invariants.audit.clone(), board, hub, root.identity.clone());
        cluster.hub.part(cluster.far().into_iter().collect(), plan.far_us);
        let scene = Scene::new(cluster.clone(), invariants, root);
        for id in cluster.all() {
            cluster.start(id).await;
        }
        let (supervisor, onlooker) = (tokio::spawn(cluster.supervise()), tokio::spawn(look_on(scene.clone())));
        Stage { scene, heard, supervisor, onlooker }
    }

    /// Completes when `invariant` is violated.
    async fn breaks(&self, invariant: Invariant) {
        while !self.scene.board.broken().iter().any(|broken| broken.invariant == invariant) {
            tokio::time::sleep(CALM_LOOK).await;
        }
    }

    async fn found(&self) -> bool {
        let founded = found(&self.scene).await;
        self.scene
            .board
            .expect(Invariant::Liveness, founded, || "the cluster cannot be initialized, even without faults".into());
        founded
    }

    /// Runs the workloads and faults for the planned duration. Then it ends the faults, stops the load, and may recover
    /// from a lost quorum.
    async fn trouble(&self, without: BTreeSet<usize>) {
        let scene = &self.scene;
        let operators = if scene.plan.manners.two_operators { 2 } else { 1 };
        let people: Vec<_> = (0..operators).map(|n| tokio::spawn(custody(scene.clone(), n))).collect();
        self.all_open().await;
        scene.cluster.hub.weather(usual_weather(scene));
        scene.cluster.all().into_iter().for_each(|id| scene.cluster.disk(id).weather(usual_disk(scene)));
        let clients = (0..scene.clients.len() as u64).map(|n| tokio::spawn(Client::new(scene, n, "at work").work()));
        let mut busy: Vec<_> = clients.collect();
        busy.push(tokio::spawn(change_rights(scene.clone())));
        if scene.plan.manners.stranger {
            busy.push(tokio::spawn(Stranger::new(scene, self.heard.clone()).work()));
        }
        busy.push(tokio::spawn(keep_one(scene.clone())));
        busy.push(tokio::spawn(turn_root(scene.clone())));
        busy.push(tokio::spawn(rotate_and_destroy(scene.clone())));
        busy.push(tokio::spawn(register_and_destroy(scene.clone())));
        busy.push(tokio::spawn(deal_anew(scene.clone())));
        busy.push(tokio::spawn(show_shares(scene.clone())));
        busy.push(tokio::spawn(wait_for_leave(scene.clone())));
        busy.push(tokio::spawn(tend_hsms(scene.clone())));
        let registrar = tokio::spawn(replace_some(scene.clone()));
        let striking = tokio::spawn(strike(scene.clone(), without));
        tokio::time::sleep(scene.plan.length).await;
        striking.abort();
        registrar.abort();
        self.one_stays_away().await;
        self.end_faults().await;
        self.all_open().await;
        self.nobody_astray().await;
        // A node that missed a seal-all stays open until it has applied it.
        self.all_come_to_the_furthest().await;
        self.all_open().await;
        self.end_load(busy).await;
        if one_goes_on_alone(scene).await {
            self.all_open().await;
            another_comes_back(scene).await;
            self.all_open().await;
        }
        people.iter().for_each(JoinHandle::abort);
    }

    /// In half of all runs, loses one more voter permanently, if a quorum remains. Liveness must hold with just a
    /// quorum.
    async fn one_stays_away(&self) {
        let (cluster, dice) = (&self.scene.cluster, self.scene.dice("who stays away"));
        let sound = cluster.sound();
        let may = cluster.lost_voters() < self.scene.plan.may_lose();
        let Some(spared) = dice.pick(&sound).filter(|_| dice.once_in(2) && may) else { return };
        cluster.crash(*spared).await;
        cluster.lose(*spared, "it stays down after the faults end");
    }

    /// Heals all links, disks and processes, and lets crashed nodes restart.
    async fn end_faults(&self) {
        let (cluster, hub) = (&self.scene.cluster, &self.scene.cluster.hub);
        self.scene.trace.tell(0, "faults end");
        cluster.moves_no_more();
        hub.mend();
        hub.mend_slow();
        hub.unmute(&cluster.all());
        hub.cut_snapshots(0, 0);
        hub.weather(Weather::FAIR);
        for id in cluster.all() {
            cluster.disk(id).free();
            cluster.disk(id).weather(Default::default());
            cluster.keep_off(id, false);
        }
        for life in cluster.lives() {
            life.context.go_on();
            life.context.starve(0, 0);
        }
        self.scene.invariants.audit.relieve_all(self.scene.trace.elapsed() + FELT_MAX);
    }

    /// Waits until every healthy voter is up and unsealed.
    async fn all_open(&self) {
        let cluster = &self.scene.cluster;
        let since = self.scene.trace.elapsed();
        let closed = || {
            let open = |id: &NodeId| cluster.life(*id).is_some_and(|life| life.node.is_open());
            cluster.sound().into_iter().filter(|id| !open(id)).collect::<Vec<_>>()
        };
        while !closed().is_empty() && self.scene.trace.elapsed() - since < CALM_MAX {
            tokio::time::sleep(CALM_LOOK).await;
        }
        self.scene.board.expect(Invariant::Liveness, closed().is_empty(), || {
            format!("nodes {:?} are not open {CALM_MAX:?} after the last fault", closed())
        });
    }

    /// Stops the workloads, and waits until all nodes are unsealed again. A custodian may have been sealing them until
    /// now.
    async fn end_load(&self, busy: Vec<JoinHandle<()>>) {
        self.scene.over.store(true, Ordering::Relaxed);
        self.scene.trace.tell(0, "clients stop");
        self.drain(busy).await;
        drop(self.scene.alarm.write().await);
        self.all_come_to_the_furthest().await;
        self.all_open().await;
    }

    /// Waits for all workloads to finish.
    async fn drain(&self, busy: Vec<JoinHandle<()>>) {
        let count = busy.len();
        let all = async {
            for one in busy {
                if let Err(panic) = one.await {
                    self.scene.board.broke(Invariant::Sound, format!("a client panicked: {panic}"));
                }
            }
        };
        let drained = tokio::time::timeout(CALM_MAX, all).await.is_ok();
        self.scene.board.expect(Invariant::Liveness, drained, || format!("{count} workloads do not all finish"));
    }

    /// Checks that, without faults, every key can be changed and every healthy voter decrypts.
    async fn calm(&self) {
        rest();
        let scene = &self.scene;
        scene.over.store(false, Ordering::Relaxed);
        let mut client = Client::new(scene, 0, "in the end");
        for key in 0..scene.keys.len() as u64 {
            let (mut seen, mut good) = (Seen::NotDone, false);
            // Some of the nodes that the client tries may be permanently lost.
            for _ in 0..CALM_TRIES {
                if !good {
                    seen = client.change(key, Ask::Enable).await;
                    good = matches!(seen, Seen::Key(_) | Seen::NotFound);
                }
            }
            scene.board.expect(Invariant::Liveness, good, || {
                format!("key {key} cannot be enabled after faults end: {seen:?}")
            });
        }
        self.all_come_to_the_furthest().await;
        self.all_seated().await;
        let kept = scene.invariants.ciphertexts.spread(OPENED_AT_THE_END);
        // Nodes that are joining or leaving were not waited for, so only healthy voters are checked.
        let cluster = &scene.cluster;
        for life in cluster.sound().into_iter().filter_map(|id| cluster.life(id)) {
            for one in &kept {
                let owner = one.key / scene.plan.keys * scene.plan.group;
                let mut client = Client::new(scene, owner, &format!("in the end at {}", life.id));
                let mut seen = Seen::NotDone;
                // Responses to clients can still be lost after faults end.
                for _ in 0..CALM_TRIES {
                    seen = client.decrypt_at(life.id, one.clone(), 0, false).await;
                    if seen == Seen::Decrypted {
                        break;
                    }
                }
                scene.board.expect(Invariant::Liveness, seen == Seen::Decrypted, || {
                    format!("node {} does not decrypt after faults end: {seen:?}", life.id)
                });
            }
        }
        scene.over.store(true, Ordering::Relaxed);
    }

    /// After the final checks, may restore from a snapshot or cause a split brain, and then checks request expiry.
    /// These scenarios rewind or fork the state, so the monitor stops and only their own checks apply.
    async fn end_of_all(&self) {
        self.onlooker.abort();
        let people = tokio::spawn(custody(self.scene.clone(), 2));
        if !nothing_else_is_left(&self.scene).await {
            two_go_on_alone(&self.scene).await;
        }
        people.abort();
        crate::expiry::let_a_day_pass(&self.scene).await;
    }

    /// Waits until the leader has made Raft's membership match the member list. It does not wait for a future voter
    /// that was lost before it caught up.
    async fn all_seated(&self) {
        let cluster = &self.scene.cluster;
        let there = |node: &NodeId| cluster.life(*node).is_some() && !cluster.lost().contains(node);
        let seated = || cluster.lives().iter().any(|life| is_seated(life, there));
        let since = self.scene.trace.elapsed();
        while !seated() && self.scene.trace.elapsed() - since < CALM_MAX {
            tokio::time::sleep(CALM_LOOK).await;
        }
        self.scene.board.expect(Invariant::Liveness, seated(), || {
            "Raft's membership does not converge to the member list".to_string()
        });
    }

    /// Waits until every node has applied all entries that any node has applied so far.
    async fn all_come_to_the_furthest(&self) {
        let lives = self.scene.cluster.lives();
        let furthest = lives.iter().map(|life| life.node.ledger().view().revision().index).max();
        self.all_come_to(furthest.unwrap_or(0)).await;
    }

    /// Checks the invariants that need the whole history or the final state.
    async fn reckon(&self) {
        let scene = &self.scene;
        self.same_everywhere().await;
        look(scene);
        search_disks(scene);
        let deeds = scene.deeds();
        let mut any = Vec::new();
        for life in scene.cluster.lives() {
            let view = life.node.ledger().view();
            let finals = self.finals(life.id);
            // Nodes that are joining or have left were not waited for. They may lack a snapshot whose transfer was cut
            // until just now.
            if scene.cluster.counts(life.id) {
                scene.invariants.survives.at_the_end(life.id, &deeds, &finals, view.revision().sequence);
            }
            scene.invariants.forged.look(life.id, &view, |id| life.node.ledger().outcome(id));
            if let Some(Proof { founding, links, roster, .. }) = life.node.ledger().proof() {
                let kept =
                    Transcripts { founding, links, roster, openings: transcripts(&view), duties: DUTIES.to_owned() };
                scene.invariants.threshold.transcripts(
                    life.id,
                    &view.head().expect("it is founded").header.lineage,
                    &kept,
                );
            }
            any = finals.into_iter().collect();
        }
        let unnoticed = scene.cluster.unnoticed();
        scene.board.expect(Invariant::Sound, unnoticed.is_empty(), || {
            format!("nodes {unnoticed:?} did not detect the rollback of their disks")
        });
        for id in scene.cluster.sound() {
            scene.invariants.audit.audit_log(id, &scene.cluster.disk(id).file_bytes(), &scene.cluster.public(id));
        }
        scene.invariants.linearizable.at_the_end(&deeds);
        scene.invariants.once.at_the_end(&deeds, &any);
        scene.invariants.revocation.at_the_end(&deeds, &scene.rights());
        scene.invariants.threshold.at_the_end();
        scene.board.checked(Invariant::Sound);
    }

    /// Forces a checkpoint, at which the nodes compare their states, and waits until all have applied it.
    async fn same_everywhere(&self) {
        let cluster = &self.scene.cluster;
        let lives: Vec<_> = cluster.sound().into_iter().filter_map(|id| cluster.life(id)).collect();
        let Some(life) = lives.first().cloned() else { return };
        let (since, mut told) = (self.scene.trace.elapsed(), false);
        // A node that has installed a snapshot since the last checkpoint is not trusted to make one, so try each in
        // turn.
        for life in lives.iter().cycle() {
            told = checkpoint(life).await;
            if told || self.scene.trace.elapsed() - since > CALM_MAX {
                break;
            }
            tokio::time::sleep(CALM_LOOK).await;
        }
        self.scene.board.expect(Invariant::Liveness, told, || "no node completes a checkpoint after faults end".into());
        self.all_come_to(life.node.ledger().view().revision().index).await;
    }

    /// Waits until every healthy node has applied log entry `index`. If a snapshot was lost in transfer, it is sent
    /// again after half a minute.
    async fn all_come_to(&self, least: u64) {
        let cluster = &self.scene.cluster;
        for life in cluster.followers().into_iter().filter_map(|id| cluster.life(id)) {
            let mut revision = life.node.ledger().subscribe();
            let there =
                life.context.spawn(async move { revision.until(|r| (r.index >= least).then_some(())).await.is_ok() });
            let there = tokio::time::timeout(CALM_MAX, there).await;
            self.scene.board.expect(Invariant::Liveness, matches!(there, Ok(Ok(true))), || {
                format!("node {} does not apply entry {least} after faults end", life.id)
            });
        }
    }

    /// Forces checkpoints, and checks that every node with corrupted memory detects its divergence.
    async fn nobody_astray(&self) {
        let cluster = &self.scene.cluster;
        let since = self.scene.trace.elapsed();
        let found = !cluster.stray_lives().is_empty();
        while !cluster.stray_lives().is_empty() && self.scene.trace.elapsed() - since < CALM_MAX {
            for life in cluster.sound().into_iter().filter_map(|id| cluster.life(id)) {
                // If this node crashes or has no majority yet, the next one tries.
                let _ = checkpoint(&life).await;
            }
            tokio::time::sleep(CALM_LOOK).await;
        }
        let strays = cluster.stray_lives();
        if found {
            self.scene.board.expect(Invariant::States, strays.is_empty(), || {
                format!("nodes {:?} have diverged, and keep running after checkpoints", strays.keys())
            });
        }
    }

    fn finals(&self, node: NodeId) -> BTreeMap<u64, KeyRecord> {
        let (Some(eye), Some(life)) = (self.scene.eye.get(), self.scene.cluster.life(node)) else {
            return BTreeMap::new();
        };
        let view = life.node.ledger().view();
        let found = self.scene.keys.iter().zip(0..).filter_map(|(name, n)| Some((n, eye.key(&view, name)?)));
        let finals: BTreeMap<u64, KeyRecord> = found.collect();
        finals.iter().for_each(|(n, record)| self.scene.invariants.versions.record(*n, record));
        finals
    }

    fn report(self, trace: &Arc<Trace>) -> Report {
        self.supervisor.abort();
        self.onlooker.abort();
        for panic in PANICS.take() {
            self.scene.board.broke(Invariant::Sound, panic);
        }
        let (digest, events) = trace.digest();
        let (executed, rare) = told();
        Report {
            seed: self.scene.plan.seed,
            plan: self.scene.plan.clone(),
            digest,
            events,
            lasted: trace.elapsed(),
            tally: self.scene.tally(),
            checked: self.scene.board.counts(),
            broken: self.scene.board.broken(),
            revocations: self.scene.invariants.revocation.counts(),
            gave_up: self.scene.invariants.linearizable.gave_up(),
            executed,
            rare,
            tales: trace.tales(),
        }
    }
}

/// True if this node leads and Raft's voters match the member list, or if a missing voter is unavailable.
fn is_seated(life: &Life, is_there: impl Fn(&NodeId) -> bool) -> bool {
    let (status, roster) = (life.node.ledger().status(), life.node.ledger().roster());
    let seats: BTreeSet<NodeId> = status.members.iter().filter(|(_, votes)| *votes).map(|(node, _)| *node).collect();
    let wanted = roster.map(|roster| roster.voters()).unwrap_or_default();
    let waits = wanted.iter().any(|node| !seats.contains(node) && !is_there(node));
    status.leader == Some(life.id) && ((!status.moving && seats == wanted) || waits)
}

/// Asks a node for a checkpoint. Returns true on success.
async fn checkpoint(life: &Life) -> bool {
    let node = life.node.clone();
    let told = life.context.spawn(async move { node.ledger().checkpoint(Duration::from_secs(10)).await });
    matches!(told.await, Ok(Ok(_)))
}
