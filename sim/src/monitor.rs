//! Feeds the invariant checkers during a run: with every frame that arrives, and periodically with the state of every
//! node and its disk.

use crate::attacker::CapturedProposals;
use crate::cluster::SimProcess;
use crate::invariants::Invariant;
use crate::invariants::audit::AuditLogProbe;
use crate::invariants::old_keys::check_removal_claims;
use crate::invariants::snapshot_trust::TrustObservation;
use crate::simulation::{InvariantCheckers, Simulation};
use bytes::Bytes;
use claviger_core::audit::SignedHead;
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::codec::Canonical;
use claviger_core::name::NodeId;
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_ledger::LedgerView;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The interval between two checks of all nodes.
const CHECK_INTERVAL: Duration = Duration::from_millis(400);
/// The disks are scanned for secrets once in this many checks.
const CHECKS_PER_DISK_SCAN: u64 = 250;

/// Passes every frame to the invariant checkers, and proposals to the attacker.
pub struct MonitorTap {
    invariants: Arc<InvariantCheckers>,
    captured: Arc<CapturedProposals>,
}

impl MonitorTap {
    /// A tap that feeds `invariants` and `captured`.
    pub fn new(invariants: Arc<InvariantCheckers>, captured: Arc<CapturedProposals>) -> Arc<MonitorTap> {
        Arc::new(MonitorTap { invariants, captured })
    }
}

impl crate::network::NetworkTap for MonitorTap {
    fn on_request(&self, from: PeerCertificate, to: NodeId, sent: Instant, frame: &Frame) {
        self.invariants.secret_leak.scan_and_remember_traffic("a frame between nodes", &frame.body);
        match frame.kind {
            FrameKind::Raft => self.invariants.raft.check_raft_request_is_safe(from.claimed_id, to, sent, &frame.body),
            FrameKind::Propose => self.captured.push(&frame.body),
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

    fn on_response(&self, from: NodeId, to: NodeId, request: &Frame, answer: &Result<Bytes, String>) {
        let Ok(body) = answer else { return };
        self.invariants.secret_leak.scan_and_remember_traffic("an answer between nodes", body);
        if request.kind == FrameKind::Raft {
            self.invariants.raft.check_reply_keeps_votes_monotonic(from, to, &request.body, body);
        }
    }
}

/// Checks all nodes periodically, until the task is aborted.
pub async fn check_nodes_periodically(sim: Arc<Simulation>) {
    for round in 1..=u64::MAX {
        tokio::time::sleep(CHECK_INTERVAL).await;
        check_invariants_on_all_nodes(&sim);
        if round.is_multiple_of(CHECKS_PER_DISK_SCAN) {
            scan_disks_for_secrets(&sim);
        }
    }
}

/// Checks the current state of every running node.
pub fn check_invariants_on_all_nodes(sim: &Simulation) {
    let diverged = sim.cluster.diverged_nodes();
    for process in sim.cluster.running_processes() {
        sim.invariants.sealed.expect_sealed_if_restarted(
            process.id,
            process.incarnation,
            sim.trace.next_unique_timestamp(),
        );
        let ledger = process.node.ledger();
        let status = ledger.status();
        let (open, installed) = (process.node.is_open(), status.installed_index);
        sim.invariants.snapshot_trust.check_trusted_once_opened(
            process.id,
            TrustObservation { incarnation: process.incarnation, open, installed, trusted: status.trusted },
        );
        let is_open_too_early = open && ledger.pending_mandate().is_some();
        sim.violations.report_unless(Invariant::MemberList, !is_open_too_early, || {
            format!("node {} is open before its generation has begun", process.id)
        });
        sim.invariants.member_list.check_addresses_never_go_back(
            process.id,
            process.incarnation,
            &ledger.address_announcements(),
        );
        sim.invariants.raft.check_term_and_applied_never_go_back(
            process.id,
            process.incarnation,
            status.term,
            status.applied_index,
            status.last_log_index,
        );
        check_removal_claims(&sim.violations, process.id, &sim.cluster.disk(process.id));
        let is_expected = ledger.metrics().snapshots_refused == 0 || sim.cluster.may_refuse_snapshot(process.id);
        sim.violations.report_unless(Invariant::NoNodeFailure, is_expected, || {
            format!("node {} refuses an intact snapshot", process.id)
        });
        sim.invariants.raft.check_log_and_vote_on_disk(process.id, status.applied_index, &sim.cluster.disk(process.id));
        sim.invariants.time.check_time_monotonic_and_agreed(
            process.id,
            process.incarnation,
            status.position.revision.0,
            status.position.cluster_time,
        );
        sim.invariants.time_bound.check_time_within_voter_clocks(
            process.id,
            status.position.cluster_time,
            &status.voter_sets,
            |voter| sim.cluster.highest_clock_reading(voter),
        );
        if let Some(since) = diverged.get(&process.id) {
            if status.installed_index > Some(*since) {
                sim.cluster.clear_diverged(process.id);
                continue;
            }
            sim.invariants.states.check_corrupted_node_disagrees(process.id, *since, status.agreed_index);
        } else if let Some(state) = &status.state {
            sim.invariants.states.check_state_agrees_with_all_seen(process.id, state);
        }
        check_audit_heads(sim, &ledger.view());
        if let Some(members) = ledger.member_list().filter(|_| sim.plan.hsm_keys) {
            sim.invariants.hsm_keys.track_voters(members.voters());
        }
        track_intents_of_retired_nodes(sim, &ledger.view());
        watch_new_key_material_for_leaks(sim, &ledger.view());
        check_durable_audit_records(sim, &process);
    }
    for process in sim.cluster.processes_on_wiped_disks() {
        let is_member = process.node.is_open() || process.node.ledger().view().newest_config().is_some();
        sim.violations.report_unless(Invariant::MemberList, !is_member, || {
            format!("node {} has rejoined with a wiped disk", process.id)
        });
    }
}

/// Checks the signed head of every audit log in a node's view of the ledger.
fn check_audit_heads(sim: &Simulation, view: &LedgerView) {
    for id in sim.cluster.node_ids() {
        let record = view.record(&RecordKey::from_number(Table::AuditHead, id.0));
        if let Some(head) = record.and_then(|record| SignedHead::from_bytes(&record.value).ok()) {
            let own = head.head.node == id;
            sim.violations.report_unless(Invariant::Audit, own, || {
                format!("the audit head of node {} is stored as that of node {id}", head.head.node)
            });
            sim.invariants.audit.verify_and_track_signed_head(&head, &sim.cluster.public_key(id));
        }
    }
}

fn track_intents_of_retired_nodes(sim: &Simulation, view: &LedgerView) {
    let (Some(oracle), Some(member_list)) = (sim.oracle.get(), view.member_list()) else { return };
    for member in member_list.members.iter().filter(|member| member.role == MemberRole::Retired) {
        sim.invariants.retired_intents.track_retired_node(member.node, || oracle.decrypt_intents(view));
    }
}

/// Adds all new key material in a node's records to the secret-leak checker.
fn watch_new_key_material_for_leaks(sim: &Simulation, view: &LedgerView) {
    let Some(oracle) = sim.oracle.get() else { return };
    for (what, material) in sim.keys.iter().flat_map(|name| oracle.take_unreported_key_materials(view, name)) {
        sim.violations.report_unless(Invariant::NoNodeFailure, material.is_some(), || {
            format!("the oracle cannot decrypt {what}")
        });
        sim.invariants
            .secret_leak
            .watch_secrets_and_rescan_traffic(material.iter().map(|material| (what.clone(), material.expose())));
    }
}

/// Checks a node's audit log.
pub fn check_durable_audit_records(sim: &Simulation, process: &SimProcess) {
    let (disk, key) = (sim.cluster.disk(process.id), sim.cluster.public_key(process.id));
    let (failed, at) = (process.node.is_audit_log_unwritable(), sim.trace.elapsed());
    sim.invariants.audit.check_synced_part_of_log(&AuditLogProbe {
        node: process.id,
        incarnation: process.incarnation,
        key: &key,
        disk: &disk,
        failed,
        at,
    });
}

/// Scans every disk for unencrypted secrets.
pub fn scan_disks_for_secrets(sim: &Simulation) {
    for id in sim.cluster.node_ids() {
        let disk = sim.cluster.disk(id);
        for (space, key, value) in disk.all_pairs_unchecked() {
            sim.invariants.secret_leak.scan_for_secrets(&format!("the disk of node {id}, {space:?}"), &value);
            sim.invariants.secret_leak.scan_for_secrets(&format!("the keys of the disk of node {id}, {space:?}"), &key);
        }
        for (name, bytes) in disk.file_contents() {
            sim.invariants.secret_leak.scan_for_secrets(&format!("file {name} of node {id}"), &bytes);
        }
    }
}
