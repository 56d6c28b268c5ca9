//! The state that all actors of a run share: the cluster, the invariant checkers, the history and the statistics.

use crate::cluster::SimCluster;
use crate::credentials::{CustodianCredentials, SimPrincipal, custodian_credentials};
use crate::history::{ClientOperation, HistoryEntry};
use crate::invariants::Violations;
use crate::invariants::at_most_once::AtMostOnceChecker;
use crate::invariants::audit::AuditChecker;
use crate::invariants::bounded_time::TimeBoundChecker;
use crate::invariants::ciphertexts::CiphertextChecker;
use crate::invariants::durability::DurabilityChecker;
use crate::invariants::forgery::ForgeryChecker;
use crate::invariants::hsm_keys::HsmKeyChecker;
use crate::invariants::key_lifecycle::KeyLifecycleChecker;
use crate::invariants::key_versions::KeyVersionChecker;
use crate::invariants::linearizable::LinearizabilityChecker;
use crate::invariants::member_list::MemberListChecker;
use crate::invariants::monotonic_time::TimeChecker;
use crate::invariants::nonces::NonceChecker;
use crate::invariants::raft::RaftChecker;
use crate::invariants::restart::RestartChecker;
use crate::invariants::retired_intents::RetiredIntentChecker;
use crate::invariants::revocation::{RevocationChecker, RightsChange};
use crate::invariants::sealed::SealChecker;
use crate::invariants::secret_leak::SecretLeakChecker;
use crate::invariants::snapshot_trust::SnapshotTrustChecker;
use crate::invariants::state_agreement::StateChecker;
use crate::invariants::threshold::ThresholdChecker;
use crate::oracle::Oracle;
use crate::plan::{FaultKind, RunPlan};
use crate::prng::{Prng, derive_seed};
use crate::share_set::DealtShareSet;
use crate::snapshot_restore::SavedSnapshot;
use crate::trace::Trace;
use claviger_core::custody::share::Share;
use claviger_core::name::{Digest, KeyName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The checkers of all invariants that keep state.
pub struct InvariantCheckers {
    /// Every response has an audit record, and audit logs verify.
    pub audit: Arc<AuditChecker>,
    /// Every ciphertext decrypts to its plaintext.
    pub ciphertexts: CiphertextChecker,
    /// No secret appears unencrypted.
    pub secret_leak: SecretLeakChecker,
    /// No forged transaction is applied.
    pub forgery: ForgeryChecker,
    /// Keys in an HSM stay there, and keep their objects.
    pub hsm_keys: HsmKeyChecker,
    pub lifecycle: KeyLifecycleChecker,
    /// Each key behaves as one linearizable register.
    pub linearizable: LinearizabilityChecker,
    /// No salt and nonce are used twice.
    pub nonces: NonceChecker,
    /// No request takes effect twice.
    pub at_most_once: AtMostOnceChecker,
    /// A node that installed a snapshot is unsealed only after others confirm its state.
    pub snapshot_trust: SnapshotTrustChecker,
    /// Raft's safety properties of terms, votes and logs.
    pub raft: RaftChecker,
    /// A restart takes back no change of members, roles or the keyring.
    pub restart: Arc<RestartChecker>,
    /// Revoked rights and disabled keys stop working.
    pub revocation: RevocationChecker,
    /// Nodes accept messages only from members.
    pub member_list: MemberListChecker,
    /// A sealed node serves no data.
    pub sealed: SealChecker,
    /// Replicas have the same state at the same revision.
    pub states: StateChecker,
    /// Acknowledged changes are never lost.
    pub durability: DurabilityChecker,
    /// A threshold of shares unseals, and fewer do not.
    pub threshold: ThresholdChecker,
    /// Time and revisions never go back.
    pub time: TimeChecker,
    /// Cluster time never passes the clocks of most voters.
    pub time_bound: TimeBoundChecker,
    /// Members log the last changes of retired nodes.
    pub retired_intents: RetiredIntentChecker,
    /// A key's version number is used for only one material.
    pub versions: KeyVersionChecker,
}

impl InvariantCheckers {
    /// Creates checkers that have observed nothing yet.
    pub fn new(plan: &RunPlan, violations: &Arc<Violations>) -> InvariantCheckers {
        InvariantCheckers {
            audit: Arc::new(AuditChecker::new(violations.clone())),
            ciphertexts: CiphertextChecker::new(violations.clone()),
            secret_leak: SecretLeakChecker::new(violations.clone()),
            lifecycle: KeyLifecycleChecker::new(violations.clone()),
            forgery: ForgeryChecker::new(violations.clone()),
            hsm_keys: HsmKeyChecker::new(violations.clone()),
            linearizable: LinearizabilityChecker::new(violations.clone()),
            nonces: NonceChecker::new(violations.clone()),
            at_most_once: AtMostOnceChecker::new(violations.clone()),
            snapshot_trust: SnapshotTrustChecker::new(violations.clone()),
            raft: RaftChecker::new(violations.clone()),
            restart: Arc::new(RestartChecker::new(violations.clone())),
            revocation: RevocationChecker::new(violations.clone()),
            member_list: MemberListChecker::new(violations.clone()),
            sealed: SealChecker::new(violations.clone(), plan.hsms || plan.unseal_by_peers),
            states: StateChecker::new(violations.clone()),
            durability: DurabilityChecker::new(violations.clone()),
            threshold: ThresholdChecker::new(violations.clone()),
            time: TimeChecker::new(violations.clone()),
            time_bound: TimeBoundChecker::new(violations.clone()),
            retired_intents: RetiredIntentChecker::new(violations.clone()),
            versions: KeyVersionChecker::new(violations.clone()),
        }
    }
}

/// The statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct RunStats {
    /// Calls with a definite response.
    pub answered: u64,
    /// Calls that certainly had no effect.
    pub refused: u64,
    /// Calls whose outcome is unknown.
    pub unknown: u64,
    /// Ceremonies that unsealed a node.
    pub ceremonies: u64,
    /// Forged and replayed proposals of the attacker.
    pub forgeries: u64,
    /// The numbers of nodes that joined, were promoted, and were retired.
    pub member_changes: [u64; 3],
    /// Completed root key rotations.
    pub root_rotations: u64,
    /// Completed resharings.
    pub resharings: u64,
    /// Completed changes of HSM slots.
    pub slot_changes: u64,
    /// Calls that were executed after custodians approved them.
    pub approved_calls: u64,
    /// Injected faults, by kind.
    pub faults: BTreeMap<FaultKind, u64>,
}

/// The state that all actors of a run share.
pub struct Simulation {
    /// The plan that the seed gave.
    pub plan: RunPlan,
    /// The trace of the run.
    pub trace: Arc<Trace>,
    /// Collects the violations of invariants.
    pub violations: Arc<Violations>,
    /// The cluster.
    pub cluster: Arc<SimCluster>,
    /// The invariant checkers.
    pub invariants: Arc<InvariantCheckers>,
    /// The operator who initializes and administers the cluster.
    pub root: SimPrincipal,
    /// The custodians' credentials.
    pub custodians: Vec<CustodianCredentials>,
    /// Every share set dealt so far, oldest first.
    share_sets: Mutex<Vec<Arc<DealtShareSet>>>,
    /// Decrypts the nodes' records. It is set when the cluster is initialized.
    pub oracle: OnceLock<Oracle>,
    /// Clients by number, from 0.
    pub clients: Vec<SimPrincipal>,
    /// Keys by number, from 0.
    pub keys: Vec<KeyName>,
    /// True if the workloads must stop.
    pub stop_requested: AtomicBool,
    /// A custodian who seals the cluster on suspicion holds a read lock. The end of the load takes the write lock to
    /// wait for them.
    pub seal_in_progress: tokio::sync::RwLock<()>,
    /// The snapshot that the backup workload has saved.
    pub saved_snapshot: Mutex<Option<SavedSnapshot>>,
    history: Mutex<Vec<HistoryEntry>>,
    rights_changes: Mutex<Vec<RightsChange>>,
    stats: Mutex<RunStats>,
    next_label: AtomicU64,
}

impl Simulation {
    /// The state of a run before the cluster is initialized.
    pub fn new(cluster: Arc<SimCluster>, invariants: Arc<InvariantCheckers>, root: SimPrincipal) -> Arc<Simulation> {
        let plan = cluster.plan.clone();
        let client = |n| SimPrincipal::new(plan.seed, "service", &format!("app{n}"));
        let clients: Vec<SimPrincipal> = (0..plan.groups * plan.clients_per_group).map(client).collect();
        let keys = (0..plan.groups * plan.keys_per_group).map(|n| derive_canary_key_name(plan.seed, n)).collect();
        for name in &keys {
            let name: &KeyName = name;
            invariants.secret_leak.watch_for_secret(&format!("the name {name}"), name.key.as_str().as_bytes());
        }
        for id in
            cluster.node_ids().into_iter().chain(cluster.planned_newcomer_ids()).chain(cluster.remote_region_node_ids())
        {
            invariants
                .secret_leak
                .watch_for_secret(&format!("the identity key of node {id}"), &cluster.secret_identity_key_seed(id));
        }
        Arc::new(Simulation {
            custodians: (1..=plan.custodians).map(|n| custodian_credentials(plan.seed, n)).collect(),
            trace: cluster.trace.clone(),
            violations: cluster.violations.clone(),
            plan,
            cluster,
            invariants,
            root,
            share_sets: Mutex::default(),
            oracle: OnceLock::new(),
            clients,
            keys,
            stop_requested: AtomicBool::new(false),
            seal_in_progress: tokio::sync::RwLock::new(()),
            saved_snapshot: Mutex::default(),
            history: Mutex::default(),
            rights_changes: Mutex::default(),
            stats: Mutex::default(),
            next_label: AtomicU64::new(1),
        })
    }

    /// Records a share set that was dealt to its custodians.
    pub fn add_share_set(&self, share_set: DealtShareSet) -> Arc<DealtShareSet> {
        let share_set = Arc::new(share_set);
        self.share_sets.lock().push(share_set.clone());
        share_set
    }

    /// The share set with this digest in a cluster config.
    pub fn share_set_by_id(&self, id: &Digest) -> Arc<DealtShareSet> {
        let share_sets = self.share_sets.lock();
        share_sets.iter().find(|one| one.id == *id).expect("every share set was recorded").clone()
    }

    /// The custodian's share of any share set other than `id`.
    pub fn share_from_other_set(&self, id: &Digest, custodian: usize) -> Option<Share> {
        self.share_sets.lock().iter().filter(|one| one.id != *id).find_map(|one| one.share_of_custodian(custodian))
    }

    /// A lower bound on the approvals of a call that needs a quorum of custodians. It allows for a requester who is a
    /// custodian, and for any share set of the run.
    pub fn lowest_possible_approval_quorum(&self) -> usize {
        let quorums = self.share_sets.lock().iter().map(|one| one.threshold.min(one.holders.len() - 1)).min();
        quorums.expect("an initialized cluster")
    }

    /// The keys that a client uses.
    pub fn key_numbers_of_client(&self, client: u64) -> Vec<u64> {
        let group = client / self.plan.clients_per_group;
        (group * self.plan.keys_per_group..(group + 1) * self.plan.keys_per_group).collect()
    }

    /// A label value that has not been used yet.
    pub fn next_unused_label_value(&self) -> u32 {
        self.next_label.fetch_add(1, Ordering::Relaxed) as u32
    }

    /// Adds an operation to the history, the trace and the statistics.
    pub fn record_client_operation(&self, entry: HistoryEntry) {
        let mut stats = self.stats.lock();
        match (&entry.outcome, entry.completed) {
            (crate::history::ClientOutcome::NotDone, _) => stats.refused += 1,
            (_, None) => stats.unknown += 1,
            (_, Some(_)) => stats.answered += 1,
        }
        drop(stats);
        self.trace.log_and_keep_for_report(100 + entry.client, &format_history_entry_for_trace(&entry));
        self.history.lock().push(entry);
    }

    /// A copy of the history.
    pub fn history(&self) -> Vec<HistoryEntry> {
        self.history.lock().clone()
    }

    /// Records a change of rights.
    pub fn record_rights_change(&self, change: RightsChange) {
        self.rights_changes.lock().push(change);
    }

    /// Every change of rights.
    pub fn rights_changes(&self) -> Vec<RightsChange> {
        self.rights_changes.lock().clone()
    }

    /// Updates the statistics.
    pub fn update_stats(&self, count: impl FnOnce(&mut RunStats)) {
        count(&mut self.stats.lock());
    }

    /// A copy of the statistics.
    pub fn stats(&self) -> RunStats {
        self.stats.lock().clone()
    }

    /// True if the workloads must stop.
    pub fn is_load_over(&self) -> bool {
        self.stop_requested.load(Ordering::Relaxed)
    }

    /// For a pause that is longer than the time which workloads get to finish. It ends within a minute after the load.
    pub async fn sleep_unless_load_ends(&self, mut pause: Duration) {
        while !pause.is_zero() && !self.is_load_over() {
            let step = pause.min(Duration::from_secs(60));
            tokio::time::sleep(step).await;
            pause -= step;
        }
    }

    /// The generator for `purpose` in this run.
    pub fn new_prng_for_purpose(&self, purpose: &str) -> Prng {
        Prng::new(self.plan.seed, purpose)
    }
}

fn derive_canary_key_name(seed: u64, number: u64) -> KeyName {
    let canary = derive_seed(seed, &format!("canary {number}"));
    let hex = hex::encode(&canary[..8]);
    format!("tenants/acme/keys/canary-{hex}-{number}").parse().expect("a good name")
}

fn format_history_entry_for_trace(entry: &HistoryEntry) -> String {
    let operation = match entry.op {
        ClientOperation::Create { label } => format!("creates, label {label}"),
        ClientOperation::Relabel { label } => format!("relabels, {label}"),
        ClientOperation::Encrypt { stale_ms } => format!("encrypts, stale {stale_ms}"),
        ClientOperation::Decrypt { version, stale_ms } => format!("decrypts version {version}, stale {stale_ms}"),
        ClientOperation::Rotate => "rotates".into(),
        ClientOperation::Disable => "disables".into(),
        ClientOperation::Enable => "enables".into(),
        ClientOperation::Get => "reads".into(),
    };
    let outcome = match &entry.outcome {
        crate::history::ClientOutcome::Key(key) => format!("version {} {}", key.primary, key.state.as_str()),
        other => format!("{other:?}"),
    };
    let nodes: Vec<u64> = entry.attempts.iter().map(|a| a.node.0).collect();
    let (from, to) = (entry.invoked.order, entry.completed.map_or("?".into(), |m| m.order.to_string()));
    format!("k{} {operation} at nodes {nodes:?}: {outcome} r{} ({from}..{to})", entry.key, entry.revision)
}
