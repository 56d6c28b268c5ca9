//! Cuts the power in the middle of a change of keys, shares or slots, while clients work. Tests repeat this with a
//! growing delay, to interrupt every step of the change.

use super::Stage;
use crate::clients::Client;
use crate::hsm::{adds, removes, requires};
use crate::invariants::Invariant;
use crate::people::custody;
use crate::resharing::deal;
use crate::rotation::{another_barrier_term, another_root_key};
use crate::scene::Scene;
use claviger_core::name::NodeId;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The event that is logged if the change had finished before the power cut.
pub const TOO_LATE: &str = "power cut after the change has finished";
/// The event that is logged for each write while records are re-encrypted under a new barrier term.
pub const A_STEP: &str = "a write during re-encryption";
/// How long clients work before the change starts.
const AT_WORK: Duration = Duration::from_secs(5);
/// Most attempts to repeat the change after all nodes are unsealed again.
const TRIES: usize = 20;
/// How long re-encrypting all records under a new barrier term may take.
const FOLLOW_MAX: Duration = Duration::from_secs(600);
/// The pause between two attempts. A new barrier term is refused until all records use the previous one.
const BETWEEN: Duration = Duration::from_secs(10);
/// The node that receives the request for the change.
const ASKED: NodeId = NodeId(1);

/// The change to interrupt.
#[derive(Clone, Copy, Debug)]
pub enum Change {
    /// Rotates the root key, which also starts a new barrier term.
    RootKey,
    /// Starts a new barrier term.
    BarrierTerm,
    /// Starts a new barrier term, and waits until all records are re-encrypted and the old term is dropped. No clients
    /// run.
    Records,
    /// Deals new shares, to the same custodians or to others.
    Shares,
    /// Adds an HSM slot, and removes one.
    Slots,
    /// Makes unsealing require both custodians and an HSM, and then either.
    Both,
}

impl Change {
    /// Makes attempt number `nth` of the change. Returns true if it is known to have completed.
    async fn make(self, scene: Arc<Scene>, nth: usize) -> bool {
        let dice = scene.dice(&format!("change {nth}"));
        match self {
            Change::RootKey => another_root_key(&scene, ASKED, &dice).await,
            Change::BarrierTerm => another_barrier_term(&scene, ASKED, &dice).await,
            Change::Records => another_barrier_term(&scene, ASKED, &dice).await && all_follow(&scene).await,
            Change::Shares => deal(&scene, &dice).await,
            Change::Slots => adds(&scene, ASKED, &dice).await && removes(&scene, ASKED, &dice).await,
            Change::Both => {
                // This is refused if both are already required, which is just as good.
                requires(&scene, ASKED, true, &dice).await;
                requires(&scene, ASKED, false, &dice).await
            }
        }
    }

    /// True if the change needs an HSM with a slot on every node.
    pub fn is_of_slots(self) -> bool {
        matches!(self, Change::Slots | Change::Both)
    }
}

/// Waits until all records use one barrier term. The called node may restart meanwhile: re-encryption must resume by
/// itself.
async fn all_follow(scene: &Scene) -> bool {
    let (since, eye) = (scene.trace.elapsed(), scene.eye.get().expect("the cluster is initialized"));
    let follow = || scene.cluster.life(ASKED).is_some_and(|life| eye.terms(&life.node.ledger().view()) == 1);
    while !follow() && scene.trace.elapsed() - since < FOLLOW_MAX {
        let mut revision = scene.cluster.life(ASKED).map(|life| life.node.ledger().subscribe());
        let written = async {
            if let Some(revision) = &mut revision { revision.changed().await.is_ok() } else { pending().await }
        };
        // A node that crashes sends no notification, so the wait needs a timeout.
        if tokio::time::timeout(BETWEEN, written).await == Ok(true) {
            scene.trace.tell(ASKED.0, A_STEP);
        }
    }
    scene.board.expect(Invariant::Liveness, follow(), || {
        "records are not re-encrypted under the newest barrier term".to_owned()
    });
    follow()
}

/// Which nodes lose power.
#[derive(Clone, Copy, Debug)]
pub enum Power {
    /// All nodes at once.
    Everybodys,
    /// The node that received the request.
    Asked,
    /// The leader.
    Leaders,
}

impl Power {
    /// All targets.
    pub const ALL: [Power; 3] = [Power::Everybodys, Power::Asked, Power::Leaders];

    fn nodes(self, scene: &Scene) -> Vec<NodeId> {
        match self {
            Power::Everybodys => scene.cluster.all(),
            Power::Asked => vec![ASKED],
            Power::Leaders => scene.cluster.leader().into_iter().collect(),
        }
    }
}

/// A change, and the power cut that interrupts it.
#[derive(Clone, Copy, Debug)]
pub struct Interrupt {
    /// The change to interrupt.
    pub change: Change,
    /// Which nodes lose power.
    pub power: Power,
    /// The delay between the request for the change and the power cut.
    pub after: Duration,
}

impl Interrupt {
    /// Starts the change, and cuts the power after the delay. Returns the task of the change, which keeps running.
    async fn strikes(self, scene: &Arc<Scene>) -> JoinHandle<bool> {
        let changing = tokio::spawn(self.change.make(scene.clone(), 0));
        tokio::time::sleep(self.after).await;
        scene.trace.tell(0, if changing.is_finished() { TOO_LATE } else { "power cut during the change" });
        for node in self.power.nodes(scene) {
            scene.cluster.crash(node).await;
        }
        changing
    }

    /// Checks that the interrupted change does not block a new attempt.
    async fn comes_about(self, scene: &Arc<Scene>) {
        let mut done = false;
        for nth in 1..=TRIES {
            if !done {
                tokio::time::sleep(BETWEEN).await;
                done = self.change.make(scene.clone(), nth).await;
            }
        }
        scene.board.expect(Invariant::Liveness, done, || {
            format!("{:?} cannot be repeated after the interruption", self.change)
        });
    }
}

impl Stage {
    /// Replaces the phase of load and faults: interrupts one change, and then repeats it.
    pub(super) async fn interrupted(&self, interrupt: Interrupt) {
        let scene = &self.scene;
        let people = tokio::spawn(custody(scene.clone(), 0));
        self.all_open().await;
        if interrupt.change.is_of_slots() {
            let dice = scene.dice("slots");
            for node in scene.cluster.all() {
                while !adds(scene, node, &dice).await {
                    tokio::time::sleep(BETWEEN).await;
                }
            }
        }
        let count = if let Change::Records = interrupt.change { 0 } else { scene.clients.len() as u64 };
        let clients = (0..count).map(|n| tokio::spawn(Client::new(scene, n, "at work").work()));
        let busy: Vec<_> = clients.collect();
        tokio::time::sleep(AT_WORK).await;
        let changing = interrupt.strikes(scene).await;
        self.all_open().await;
        if let Err(panic) = changing.await {
            scene.board.broke(Invariant::Sound, format!("the task that requested the change panicked: {panic}"));
        }
        interrupt.comes_about(scene).await;
        self.all_open().await;
        self.end_load(busy).await;
        people.abort();
    }
}
