//! Feeds the invariant checkers during a run: with every frame that arrives, and periodically with the state of every
//! node and its disk.

use crate::invariants::Invariant;
use crate::invariants::audit::Looked;
use crate::invariants::proven::Seen;
use crate::scene::{Invariants, Scene};
use crate::stranger::Heard;
use crate::test_cluster::Life;
use bytes::Bytes;
use claviger_core::audit::SignedHead;
use claviger_core::codec::Canonical;
use claviger_core::name::NodeId;
use claviger_core::record::{RecordKey, Table, View};
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_ledger::LedgerView;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between two checks of all nodes.
const LOOK_EVERY: Duration = Duration::from_millis(400);
/// The disks are scanned for secrets once in this many checks.
const SEARCH_EVERY: u64 = 250;

/// Passes every frame to the invariant checkers, and proposals to the attacker.
pub struct Tap {
    invariants: Arc<Invariants>,
    heard: Arc<Heard>,
}

impl Tap {
    /// A tap that feeds `invariants` and `captured`.
    pub fn new(invariants: Arc<Invariants>, heard: Arc<Heard>) -> Arc<Tap> {
        Arc::new(Tap { invariants, heard })
    }
}

impl crate::network::Tap for Tap {
    fn request(&self, from: PeerCertificate, to: NodeId, sent: Instant, frame: &Frame) {
        self.invariants.clear.pass("a frame between nodes", &frame.body);
        match frame.kind {
            FrameKind::Raft => self.invariants.raft.request(from.claims, to, sent, &frame.body),
            FrameKind::Propose => self.heard.proposal(&frame.body),
            FrameKind::ReadIndex
            | FrameKind::Compare
            | FrameKind::RollbackCheck
            | FrameKind::Connectivity
            | FrameKind::Init
            | FrameKind::Ceremony
            | FrameKind::Root
            | FrameKind::Status
            | FrameKind::Discovery
            | FrameKind::Join => {}
        }
    }

    fn answer(&self, from: NodeId, to: NodeId, question: &Frame, answer: &Result<Bytes, String>) {
        let Ok(body) = answer else { return };
        self.invariants.clear.pass("an answer between nodes", body);
        if question.kind == FrameKind::Raft {
            self.invariants.raft.answer(from, to, &question.body, body);
        }
    }
}

/// Checks all nodes periodically, until the task is aborted.
pub async fn look_on(scene: Arc<Scene>) {
    for round in 1_u64.. {
        tokio::time::sleep(LOOK_EVERY).await;
        look(&scene);
        if round.is_multiple_of(SEARCH_EVERY) {
            search_disks(&scene);
        }
    }
}

/// Checks the current state of every running node.
pub fn look(scene: &Scene) {
    let strays = scene.cluster.stray_lives();
    for life in scene.cluster.lives() {
        scene.invariants.sealed.lives(life.id, life.number, scene.trace.moment());
        let ledger = life.node.ledger();
        let status = ledger.status();
        let (open, installed) = (life.node.is_open(), status.installed_index);
        scene.invariants.proven.look(life.id, Seen { life: life.number, open, installed, trusted: status.trusted });
        let early = open && ledger.recovery_grant().is_some();
        scene.board.expect(Invariant::MemberList, !early, || {
            format!("node {} is open before its generation has begun", life.id)
        });
        scene.invariants.roster.addresses(life.id, life.number, &ledger.announcements());
        scene.invariants.raft.status(life.id, life.number, status.term, status.applied_index);
        let sound = ledger.metrics().snapshots_refused == 0 || scene.cluster.may_refuse(life.id);
        scene.board.expect(Invariant::Sound, sound, || format!("node {} refuses an intact snapshot", life.id));
        scene.invariants.raft.log(life.id, status.applied_index, &scene.cluster.disk(life.id));
        scene.invariants.time.node_time(life.id, life.number, status.revision.sequence, status.revision.cluster_time);
        if let Some(since) = strays.get(&life.id) {
            if status.installed_index > Some(*since) {
                scene.cluster.healed(life.id);
                continue;
            }
            scene.invariants.states.astray(life.id, *since, status.agreed_index);
        } else if let Some(state) = &status.state {
            scene.invariants.states.observed(life.id, state);
        }
        heads(scene, &ledger.view());
        materials(scene, &ledger.view());
        audit_log(scene, &life);
    }
    for life in scene.cluster.wiped_lives() {
        let inside = life.node.is_open() || life.node.ledger().view().head().is_some();
        scene
            .board
            .expect(Invariant::MemberList, !inside, || format!("node {} has rejoined with a wiped disk", life.id));
    }
}

/// Checks the signed head of every audit log in a node's view of the ledger.
fn heads(scene: &Scene, view: &LedgerView) {
    for id in scene.cluster.all() {
        let record = view.record(&RecordKey::numbered(Table::AuditHead, id.0));
        if let Some(head) = record.and_then(|record| SignedHead::from_bytes(&record.value).ok()) {
            let own = head.head.node == id;
            scene.board.expect(Invariant::Audit, own, || {
                format!("the audit head of node {} is stored as that of node {id}", head.head.node)
            });
            scene.invariants.audit.head(&head, &scene.cluster.public(id));
        }
    }
}

/// Adds all new key material in a node's records to the secret-leak checker.
fn materials(scene: &Scene, view: &LedgerView) {
    let Some(eye) = scene.eye.get() else { return };
    for (what, material) in scene.keys.iter().flat_map(|name| eye.new_materials(view, name)) {
        scene.board.expect(Invariant::Sound, material.is_some(), || format!("the oracle cannot decrypt {what}"));
        scene.invariants.clear.watch_late(material.iter().map(|material| (what.clone(), material.expose())));
    }
}

/// Checks a node's audit log.
fn audit_log(scene: &Scene, life: &Life) {
    let (disk, key) = (scene.cluster.disk(life.id), scene.cluster.public(life.id));
    let (failed, at) = (life.node.audit_log_failed(), scene.trace.elapsed());
    scene.invariants.audit.look(&Looked { node: life.id, life: life.number, key: &key, disk: &disk, failed, at });
}

/// Scans every disk for unencrypted secrets.
pub fn search_disks(scene: &Scene) {
    for id in scene.cluster.all() {
        let disk = scene.cluster.disk(id);
        for (space, key, value) in disk.image() {
            scene.invariants.clear.look(&format!("the disk of node {id}, {space:?}"), &value);
            scene.invariants.clear.look(&format!("the keys of the disk of node {id}, {space:?}"), &key);
        }
        for (name, bytes) in disk.file_bytes() {
            scene.invariants.clear.look(&format!("file {name} of node {id}"), &bytes);
        }
    }
}
