//! The state that all actors of a run share: the cluster, the invariant checkers, the history and the statistics.

use crate::dice::{Dice, seed_of};
use crate::eye::Eye;
use crate::history::{Ask, Deed};
use crate::invariants::Board;
use crate::invariants::audit::Audit;
use crate::invariants::ciphertexts::Ciphertexts;
use crate::invariants::clear::Clear;
use crate::invariants::forged::Forged;
use crate::invariants::lifecycle::Lifecycle;
use crate::invariants::linearizable::Linearizable;
use crate::invariants::nonces::Nonces;
use crate::invariants::once::Once;
use crate::invariants::proven::Proven;
use crate::invariants::raft::Raft;
use crate::invariants::revocation::{Revocation, RightsChange};
use crate::invariants::roster::Listened;
use crate::invariants::sealed::Sealed;
use crate::invariants::states::States;
use crate::invariants::survives::Survives;
use crate::invariants::threshold::Threshold;
use crate::invariants::time::Time;
use crate::invariants::versions::Versions;
use crate::last_file::LastFile;
use crate::papers::{CustodianPapers, Guest, custodian};
use crate::plan::{Kind, Plan};
use crate::sharing::Sharing;
use crate::test_cluster::TestCluster;
use crate::trace::Trace;
use claviger_core::custody::share::Share;
use claviger_core::name::{Digest, KeyName};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// The checkers of all invariants that keep state.
pub struct Invariants {
    /// Every response has an audit record, and audit logs verify.
    pub audit: Arc<Audit>,
    /// Every ciphertext decrypts to its plaintext.
    pub ciphertexts: Ciphertexts,
    /// No secret appears unencrypted.
    pub clear: Clear,
    /// No forged transaction is applied.
    pub forged: Forged,
    pub lifecycle: Lifecycle,
    /// Each key behaves as one linearizable register.
    pub linearizable: Linearizable,
    /// No salt and nonce are used twice.
    pub nonces: Nonces,
    /// No request takes effect twice.
    pub once: Once,
    /// A node that installed a snapshot is unsealed only after others confirm its state.
    pub proven: Proven,
    /// Raft's safety properties of terms, votes and logs.
    pub raft: Raft,
    /// Revoked rights and disabled keys stop working.
    pub revocation: Revocation,
    /// Nodes accept messages only from members.
    pub roster: Listened,
    /// A sealed node serves no data.
    pub sealed: Sealed,
    /// Replicas have the same state at the same revision.
    pub states: States,
    /// Acknowledged changes are never lost.
    pub survives: Survives,
    /// A threshold of shares unseals, and fewer do not.
    pub threshold: Threshold,
    /// Time and revisions never go back.
    pub time: Time,
    /// A key's version number is used for only one material.
    pub versions: Versions,
}

impl Invariants {
    /// Creates checkers that have observed nothing yet.
    pub fn new(plan: &Plan, board: &Arc<Board>) -> Invariants {
        Invariants {
            audit: Arc::new(Audit::new(board.clone())),
            ciphertexts: Ciphertexts::new(board.clone()),
            clear: Clear::new(board.clone()),
            lifecycle: Lifecycle::new(board.clone()),
            forged: Forged::new(board.clone()),
            linearizable: Linearizable::new(board.clone()),
            nonces: Nonces::new(board.clone()),
            once: Once::new(board.clone()),
            proven: Proven::new(board.clone()),
            raft: Raft::new(board.clone()),
            revocation: Revocation::new(board.clone()),
            roster: Listened::new(board.clone()),
            sealed: Sealed::new(board.clone(), plan.hsms || plan.by_peers),
            states: States::new(board.clone()),
            survives: Survives::new(board.clone()),
            threshold: Threshold::new(board.clone()),
            time: Time::new(board.clone()),
            versions: Versions::new(board.clone()),
        }
    }
}

/// The statistics of a run.
#[derive(Clone, Debug, Default)]
pub struct Tally {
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
    pub members: [u64; 3],
    /// Completed root key rotations.
    pub roots: u64,
    /// Completed resharings.
    pub sharings: u64,
    /// Completed changes of HSM slots.
    pub slots: u64,
    /// Calls that were executed after custodians approved them.
    pub approved: u64,
    /// Injected faults, by kind.
    pub faults: BTreeMap<Kind, u64>,
}

/// The state that all actors of a run share.
pub struct Scene {
    /// The plan that the seed gave.
    pub plan: Plan,
    /// The trace of the run.
    pub trace: Arc<Trace>,
    /// Collects the violations of invariants.
    pub board: Arc<Board>,
    /// The cluster.
    pub cluster: Arc<TestCluster>,
    /// The invariant checkers.
    pub invariants: Arc<Invariants>,
    /// The operator who initializes and administers the cluster.
    pub root: Guest,
    /// The custodians' credentials.
    pub custodians: Vec<CustodianPapers>,
    /// Every share set dealt so far, oldest first.
    sharings: Mutex<Vec<Arc<Sharing>>>,
    /// Decrypts the nodes' records. It is set when the cluster is initialized.
    pub eye: OnceLock<Eye>,
    /// Clients by number, from 0.
    pub clients: Vec<Guest>,
    /// Keys by number, from 0.
    pub keys: Vec<KeyName>,
    /// True if the workloads must stop.
    pub over: AtomicBool,
    /// A custodian who seals the cluster on suspicion holds a read lock. The end of the load takes the write lock to
    /// wait for them.
    pub alarm: tokio::sync::RwLock<()>,
    /// The snapshot that the backup workload has saved.
    pub last_file: Mutex<Option<LastFile>>,
    deeds: Mutex<Vec<Deed>>,
    rights: Mutex<Vec<RightsChange>>,
    tally: Mutex<Tally>,
    labels: AtomicU64,
}

impl Scene {
    /// The state of a run before the cluster is initialized.
    pub fn new(cluster: Arc<TestCluster>, invariants: Arc<Invariants>, root: Guest) -> Arc<Scene> {
        let plan = cluster.plan.clone();
        let client = |n| Guest::new(plan.seed, "service", &format!("app{n}"));
        let clients: Vec<Guest> = (0..plan.groups * plan.group).map(client).collect();
        let keys = (0..plan.groups * plan.keys).map(|n| key_name(plan.seed, n)).collect();
        for name in &keys {
            let name: &KeyName = name;
            invariants.clear.watch(&format!("the name {name}"), name.key.as_str().as_bytes());
        }
        for id in cluster.all().into_iter().chain(cluster.newcomers()).chain(cluster.far()) {
            invariants.clear.watch(&format!("the identity key of node {id}"), &cluster.identity_seed(id));
        }
        Arc::new(Scene {
            custodians: (1..=plan.custodians).map(|n| custodian(plan.seed, n)).collect(),
            trace: cluster.trace.clone(),
            board: cluster.board.clone(),
            plan,
            cluster,
            invariants,
            root,
            sharings: Mutex::default(),
            eye: OnceLock::new(),
            clients,
            keys,
            over: AtomicBool::new(false),
            alarm: tokio::sync::RwLock::new(()),
            last_file: Mutex::default(),
            deeds: Mutex::default(),
            rights: Mutex::default(),
            tally: Mutex::default(),
            labels: AtomicU64::new(1),
        })
    }

    /// Records a share set that was dealt to its custodians.
    pub fn dealt(&self, sharing: Sharing) -> Arc<Sharing> {
        let sharing = Arc::new(sharing);
        self.sharings.lock().push(sharing.clone());
        sharing
    }

    /// The share set with this digest in a cluster config.
    pub fn sharing(&self, id: &Digest) -> Arc<Sharing> {
        let sharings = self.sharings.lock();
        sharings.iter().find(|one| one.id == *id).expect("every share set was recorded").clone()
    }

    /// The custodian's share of any share set other than `id`.
    pub fn other_share(&self, id: &Digest, custodian: usize) -> Option<Share> {
        self.sharings.lock().iter().filter(|one| one.id != *id).find_map(|one| one.share(custodian))
    }

    /// A lower bound on the approvals of a call that needs a quorum of custodians. It allows for a requester who is a
    /// custodian, and for any share set of the run.
    pub fn quorum_at_least(&self) -> usize {
        let quorums = self.sharings.lock().iter().map(|one| one.threshold.min(one.holders.len() - 1)).min();
        quorums.expect("an initialized cluster")
    }

    /// The keys that a client uses.
    pub fn keys_of(&self, client: u64) -> Vec<u64> {
        let group = client / self.plan.group;
        (group * self.plan.keys..(group + 1) * self.plan.keys).collect()
    }

    /// A label value that has not been used yet.
    pub fn label(&self) -> u32 {
        self.labels.fetch_add(1, Ordering::Relaxed) as u32
    }

    /// Adds an operation to the history, the trace and the statistics.
    pub fn did(&self, deed: Deed) {
        let mut tally = self.tally.lock();
        match (&deed.seen, deed.ended) {
            (crate::history::Seen::NotDone, _) => tally.refused += 1,
            (_, None) => tally.unknown += 1,
            (_, Some(_)) => tally.answered += 1,
        }
        drop(tally);
        self.trace.tell(100 + deed.client, &story(&deed));
        self.deeds.lock().push(deed);
    }

    /// A copy of the history.
    pub fn deeds(&self) -> Vec<Deed> {
        self.deeds.lock().clone()
    }

    /// Records a change of rights.
    pub fn changed_rights(&self, change: RightsChange) {
        self.rights.lock().push(change);
    }

    /// Every change of rights.
    pub fn rights(&self) -> Vec<RightsChange> {
        self.rights.lock().clone()
    }

    /// Updates the statistics.
    pub fn count(&self, count: impl FnOnce(&mut Tally)) {
        count(&mut self.tally.lock());
    }

    /// A copy of the statistics.
    pub fn tally(&self) -> Tally {
        self.tally.lock().clone()
    }

    /// True if the workloads must stop.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// The generator for `purpose` in this run.
    pub fn dice(&self, purpose: &str) -> Dice {
        Dice::of(self.plan.seed, purpose)
    }
}

fn key_name(seed: u64, number: u64) -> KeyName {
    let canary = seed_of(seed, &format!("canary {number}"));
    let hex = hex::encode(&canary[..8]);
    format!("tenants/acme/keys/canary-{hex}-{number}").parse().expect("a good name")
}

fn story(deed: &Deed) -> String {
    let asked = match deed.req {
        Ask::Create { label } => format!("creates, label {label}"),
        Ask::Relabel { label } => format!("relabels, {label}"),
        Ask::Encrypt { stale_ms } => format!("encrypts, stale {stale_ms}"),
        Ask::Decrypt { version, stale_ms } => format!("decrypts version {version}, stale {stale_ms}"),
        Ask::Rotate => "rotates".into(),
        Ask::Disable => "disables".into(),
        Ask::Enable => "enables".into(),
        Ask::Get => "reads".into(),
    };
    let seen = match &deed.seen {
        crate::history::Seen::Key(key) => format!("version {} {}", key.primary, key.state.word()),
        other => format!("{other:?}"),
    };
    let nodes: Vec<u64> = deed.attempts.iter().map(|a| a.node.0).collect();
    let (from, to) = (deed.began.order, deed.ended.map_or("?".into(), |m| m.order.to_string()));
    format!("k{} {asked} at nodes {nodes:?}: {seen} r{} ({from}..{to})", deed.key, deed.revision)
}
