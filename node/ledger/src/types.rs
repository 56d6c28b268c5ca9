//! Types that the ledger and its callers share.

use crate::DiskRollback;
use crate::timers::{DEFAULT_ELECTION_MAX_MS, DEFAULT_ELECTION_MIN_MS, DEFAULT_HEARTBEAT_MS};
use claviger_core::audit::SignedHead;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::{MemberList, SignedGenesis};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{DiskId, Lineage, NodeId, Revision, Segment, TxnId};
use claviger_core::record::RecordKey;
use claviger_core::snapshot::CHUNK_BYTES;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Checkpoint, SignedBatch, TxnBatch};
use claviger_env::clock::Clock;
use claviger_env::disk::{Disk, DiskFailed};
use claviger_env::entropy::Entropy;
use claviger_env::network::Network;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct LedgerConfig {
    pub node: NodeId,
    /// The name of the cluster. A data folder that belongs to another cluster is refused.
    pub cluster: Segment,
    /// Peer addresses of all nodes, including this one.
    pub addresses: BTreeMap<NodeId, String>,
    pub timings: LedgerTimings,
    /// The feature level that this node reports to its peers: [`FeatureLevel::SUPPORTED`], or less in tests of an upgrade.
    pub feature_level: FeatureLevel,
    /// If true, a new data folder is marked as belonging to a witness, and an existing folder without that mark is refused.
    pub is_witness: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LedgerTimings {
    pub heartbeat_ms: u64,
    /// A follower starts an election if it hears nothing from the leader for a time between this value and `election_max_ms`.
    pub election_min_ms: u64,
    pub election_max_ms: u64,
    /// Log entries between two snapshots.
    pub snapshot_entries: u64,
    /// Maximum size of the keys and values in one snapshot chunk, in bytes. A longer pair gets a chunk of its own.
    pub snapshot_chunk_bytes: usize,
    /// Log entries that are kept after a snapshot covers them, even if no follower needs them.
    pub log_entries_kept: u64,
    /// Maximum total size of the entries that are kept because of `log_entries_kept`, in bytes.
    pub log_bytes_kept: u64,
    /// Log entries that are kept for a follower that needs them. A follower that is further behind gets a snapshot.
    pub log_entries_max: u64,
    /// Maximum total size of the entries that are kept because of `log_entries_max`, in bytes.
    pub log_bytes_max: u64,
    /// Log entries between two checkpoints.
    pub checkpoint_entries: u64,
    /// Time between two ticks of cluster time.
    pub tick_ms: u64,
    /// How long to wait before old keys are removed from the disk. The delay lets one removal cover several config changes or key
    /// destructions in a row.
    pub old_keys_quiet_ms: u64,
}

impl Default for LedgerTimings {
    fn default() -> Self {
        LedgerTimings {
            heartbeat_ms: DEFAULT_HEARTBEAT_MS,
            election_min_ms: DEFAULT_ELECTION_MIN_MS,
            election_max_ms: DEFAULT_ELECTION_MAX_MS,
            snapshot_entries: 5_000,
            snapshot_chunk_bytes: CHUNK_BYTES,
            log_entries_kept: 1_000,
            log_bytes_kept: 64 << 20,
            log_entries_max: 100_000,
            log_bytes_max: 512 << 20,
            checkpoint_entries: 1_000,
            tick_ms: 60_000,
            old_keys_quiet_ms: 60_000,
        }
    }
}

#[derive(Clone)]
pub struct LedgerEnv {
    pub disk: Arc<dyn Disk>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
}

/// Receives events in log order, before waiting callers are woken. The methods must not block.
pub trait LedgerEventObserver: Send + Sync + 'static {
    /// Called with the keys of the records that were put or deleted, sorted and without duplicates. A view at `position` is already
    /// available.
    fn on_records_changed(&self, changed: &[RecordKey], position: &AppliedPosition);

    /// A snapshot was installed: any record may have changed.
    fn on_snapshot_installed(&self, position: &AppliedPosition);

    /// The node must stop. Called at most once.
    fn on_fatal_error(&self, error: &FatalError);
}

/// Signs batches while the keyring is open.
pub trait TxnSigner: Send + Sync + 'static {
    /// Signs with the transaction key that the batch names. `None` if that key is not available.
    fn sign(&self, batch: TxnBatch) -> Option<SignedBatch>;
}

/// How much of the log a node has applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AppliedPosition {
    /// Number of the last accepted transaction.
    pub revision: Revision,
    /// Log index of the last applied entry.
    pub index: u64,
    /// Number of applied transactions, accepted or refused. Each new transaction carries the count of the state that it is based on.
    pub txn_count: u64,
    /// The cluster time. Each new transaction carries the cluster time of the state that it is based on.
    pub cluster_time: UnixMs,
    /// Says how fresh the position is, as a `Clock::boottime` value. `Ledger::wait_for_read_index` sets it to the start of its round.
    /// `Ledger::applied_position` sets it to `Ledger::last_confirmed_round_start`, or to zero before the first confirmed round. All
    /// other functions set it to zero, which means that the freshness is unknown.
    pub started_at: Duration,
}

/// Cluster time, as one node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterTimeReading {
    pub time: UnixMs,
    /// The time since the node first read this cluster time, or since the node started with it. Measured by `Clock::boottime`.
    pub age: Duration,
}

/// A transaction with an unknown outcome: it may have been applied already, or may be applied later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InDoubtTxn {
    pub id: TxnId,
    /// The `txn_count` of the state that the transaction is based on.
    pub txn_count: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeFailed {
    /// The transaction may have been applied already, or may be applied later. Propose the same transaction again, or cancel it.
    Unknown(InDoubtTxn),
    /// No leader was available before the deadline. The transaction was not applied, and will never be applied.
    NoQuorum,
    /// The transaction was not applied, because this node is sealed or the cluster is not initialized.
    CannotSign,
    /// The transaction was not applied, because it exceeds the maximum size of a batch.
    TooLarge,
    Stopped,
}

impl fmt::Display for ProposeFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ProposeFailed::Unknown(_) => "the outcome is not known",
            ProposeFailed::NoQuorum => "no majority of the cluster could be reached",
            ProposeFailed::CannotSign => "this node is sealed",
            ProposeFailed::TooLarge => "the transaction is too long",
            ProposeFailed::Stopped => "the ledger has stopped",
        })
    }
}

impl std::error::Error for ProposeFailed {}

/// Why a read or a wait failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LedgerUnavailable {
    /// No leader was confirmed in time.
    NoQuorum,
    /// This node did not apply enough of the log in time.
    Behind,
    Stopped,
}

impl fmt::Display for LedgerUnavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LedgerUnavailable::NoQuorum => "no majority of the cluster could be reached",
            LedgerUnavailable::Behind => "this node is behind",
            LedgerUnavailable::Stopped => "the ledger has stopped",
        })
    }
}

impl std::error::Error for LedgerUnavailable {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartFailed {
    Disk(DiskFailed),
    /// The data folder belongs to another node.
    OtherNode {
        found: NodeId,
    },
    /// The data folder belongs to another cluster.
    OtherCluster {
        found: Segment,
    },
    /// The node is configured as a witness, but its data folder was created for a regular node, which can be unsealed.
    NotWitness,
    /// The data folder is damaged. The text says which part is damaged, and how.
    Damaged(String),
    /// The data folder has a feature level that this release cannot read.
    NewerRelease(FeatureLevel),
    /// The data folder has lost data that it once held.
    RolledBack(DiskRollback),
    /// The timings contradict each other.
    Config(String),
    Raft(String),
}

impl fmt::Display for StartFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartFailed::Disk(failed) => failed.fmt(f),
            StartFailed::OtherNode { found } => write!(f, "the data folder belongs to node {found}"),
            StartFailed::OtherCluster { found } => write!(f, "the data folder belongs to cluster {found}"),
            StartFailed::NotWitness => f.write_str(
                "a node can become a witness only at its first start: remove this node from its cluster, if it has one, and \
                 start the witness with an empty data folder",
            ),
            StartFailed::Damaged(what) => write!(f, "the data folder is damaged: {what}; {DAMAGED_ADVICE}"),
            StartFailed::NewerRelease(found) => f.write_str(&newer_release_message(*found)),
            StartFailed::RolledBack(what) => what.fmt(f),
            StartFailed::Config(why) => write!(f, "the Raft timings are not usable: {why}"),
            StartFailed::Raft(why) => write!(f, "Raft did not start: {why}"),
        }
    }
}

impl std::error::Error for StartFailed {}

impl StartFailed {
    /// True if every restart will fail in the same way until an operator has checked the disk, or has checked which node the disk
    /// belongs to.
    pub fn needs_operator(&self) -> bool {
        match self {
            StartFailed::OtherNode { .. }
            | StartFailed::OtherCluster { .. }
            | StartFailed::NotWitness
            | StartFailed::Damaged(_)
            | StartFailed::NewerRelease(_)
            | StartFailed::RolledBack(_) => true,
            StartFailed::Disk(_) | StartFailed::Config(_) | StartFailed::Raft(_) => false,
        }
    }
}

/// Why a genesis was not pinned, or not abandoned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PinRefused {
    /// Another genesis is already pinned.
    OtherGenesis,
    /// The cluster name in the genesis differs from the name in this node's configuration.
    OtherCluster,
    /// The member list in the genesis does not contain this node with this disk.
    NotMember,
    /// The Raft log is already in use. Either it holds a cluster init, or it was started under a genesis that is being abandoned.
    InitBegun,
    Disk(DiskFailed),
}

impl fmt::Display for PinRefused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PinRefused::OtherGenesis => f.write_str("another genesis is pinned on this node"),
            PinRefused::OtherCluster => {
                f.write_str("the genesis names a different cluster than this node's configuration")
            }
            PinRefused::NotMember => f.write_str("the genesis does not list this node with this disk"),
            PinRefused::InitBegun => f.write_str("this node's Raft log is already in use"),
            PinRefused::Disk(failed) => failed.fmt(f),
        }
    }
}

impl std::error::Error for PinRefused {}

/// Proves the cluster's config to anyone who knows the cluster's lineage.
/// `claviger_core::cluster::config_chain::ConfigChain::verify_from_genesis` verifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterProof {
    /// The signed genesis. The cluster's lineage is the hash of the genesis.
    pub signed_genesis: SignedGenesis,
    /// Every config of the chain.
    pub configs: Vec<SignedConfig>,
    /// The member list that the last config names.
    pub member_list: MemberList,
    /// The newest head of each node's audit log. The heads show the cluster's activity since its last config.
    pub audit_heads: Vec<SignedHead>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InitializeFailed {
    /// No genesis is pinned, or its member list lacks one of the voters.
    NotInitialized,
    /// Raft was initialized before.
    AlreadyInitialized,
    Stopped,
}

impl fmt::Display for InitializeFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            InitializeFailed::NotInitialized => {
                "no genesis is pinned, or the pinned genesis does not list all of these voters"
            }
            InitializeFailed::AlreadyInitialized => "the cluster was initialised before",
            InitializeFailed::Stopped => "the ledger has stopped",
        })
    }
}

impl std::error::Error for InitializeFailed {}

/// Why a node must stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FatalError {
    /// The disk failed. Writes are never retried.
    Disk(DiskFailed),
    /// This replica's state differs from a signed checkpoint.
    Diverged {
        /// Log index of the checkpoint entry.
        index: u64,
        /// Log index of the state that the checkpoint describes.
        checkpoint: u64,
    },
    /// A majority of voters has a state that differs from this replica's state.
    Outvoted {
        /// Log index at which the states were compared.
        index: u64,
    },
    /// Raft tried to truncate applied entries.
    TruncatedApplied {
        /// First log index to truncate.
        index: u64,
    },
    /// Stored data does not match its format. The text says which data is damaged, and how.
    Damaged(String),
    /// The cluster has a feature level that this release cannot read.
    NewerRelease(FeatureLevel),
    /// The disk has lost data that other nodes know it once held.
    RolledBack(DiskRollback),
    /// Raft stopped by itself.
    Raft(String),
    /// The cluster init was abandoned after Raft had begun. The next start clears what Raft has written.
    Abandoned,
    /// The newest member list says that this node is retired.
    Retired,
    /// A recovery mandate lists this node to stay, but this node has applied entries of the old generation that the survivor did not
    /// have.
    MissedRecovery {
        /// The new generation, which this node cannot join.
        generation: u64,
    },
    /// Custodians have given two nodes a mandate for the same generation. An operator must choose the cluster to keep.
    SplitBrain {
        /// The generation that was begun twice.
        generation: u64,
    },
    /// A generation was begun with old shares, although this node knows of newer shares. An operator must choose which cluster to keep.
    Forked {
        /// The generation that was begun with old shares.
        generation: u64,
    },
    /// This node only rehearses a restore, but has reached the original cluster.
    Rehearsal,
    /// The custodians have given this node a mandate. The node carries out the mandate at its next start.
    Mandated,
}

impl FatalError {
    /// True if a restart would fail in the same way, or if an operator must decide something first.
    pub fn needs_operator(&self) -> bool {
        match self {
            FatalError::Diverged { .. }
            | FatalError::Outvoted { .. }
            | FatalError::RolledBack(_)
            | FatalError::NewerRelease(_) => true,
            FatalError::Retired
            | FatalError::MissedRecovery { .. }
            | FatalError::SplitBrain { .. }
            | FatalError::Forked { .. }
            | FatalError::Rehearsal
            | FatalError::Mandated => true,
            FatalError::TruncatedApplied { .. } => true,
            FatalError::Disk(_) | FatalError::Damaged(_) | FatalError::Raft(_) | FatalError::Abandoned => false,
        }
    }
}

impl fmt::Display for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FatalError::Disk(failed) => failed.fmt(f),
            FatalError::Diverged { index, checkpoint } => {
                write!(
                    f,
                    "this node's state differs from the cluster's as of entry {checkpoint}, according to the checkpoint at entry \
                     {index}: keep its disk, and replace the node"
                )
            }
            FatalError::Outvoted { index } => write!(
                f,
                "this node's state differs from the cluster's as of entry {index}, according to most voters: keep its \
                 disk, and replace the node"
            ),
            FatalError::TruncatedApplied { index } => write!(f, "this node has applied changes that the cluster does not have, from log entry {index} on: keep its disk, and \
                 replace the node (runbook lost-node)"),
            FatalError::Damaged(what) => write!(f, "the data folder is damaged: {what}; {DAMAGED_ADVICE}"),
            FatalError::NewerRelease(found) => f.write_str(&newer_release_message(*found)),
            FatalError::RolledBack(what) => what.fmt(f),
            FatalError::Raft(why) => write!(f, "Raft stopped: {why}"),
            FatalError::Retired => f.write_str(
                "this node was removed from its cluster: switch it off; its disk and its number cannot be used again. \
                 After a recovery, keep this disk: it may hold changes that no other node has",
            ),
            FatalError::MissedRecovery { generation } => write!(
                f,
                "this node missed a recovery: it went on following the old nodes, and has applied changes that generation \
                 {generation} does not have. Keep its disk, and replace the node (runbook region-lost)"
            ),
            FatalError::SplitBrain { generation } => write!(
                f,
                "two nodes have each begun generation {generation} by a mandate of the custodians: keep one of the two \
                 clusters, and destroy the disks of the other"
            ),
            FatalError::Forked { generation } => write!(
                f,
                "generation {generation} was begun with old shares that had been replaced; either a node missed the \
                 new shares, or the old ones were stolen; keep one of the two clusters, and destroy the disks of the \
                 other"
            ),
            FatalError::Rehearsal => f.write_str(
                "this node only rehearses a restore, and has reached the real cluster: destroy its disk, and rehearse on a \
                 host that cannot reach any node of the real cluster",
            ),
            FatalError::Abandoned => f.write_str("the initialization was abandoned: start the node again"),
            FatalError::Mandated => f.write_str("the custodians have given their mandate: start the node again"),
        }
    }
}

impl std::error::Error for FatalError {}

/// Tells an operator what to do if this release is too old.
fn newer_release_message(found: FeatureLevel) -> String {
    let own = FeatureLevel::SUPPORTED;
    format!(
        "the data folder has feature level {found}, but this release reads only levels up to {own}: start the newer \
         release that ran here before; nothing is damaged"
    )
}

/// Tells an operator what to do about a damaged data folder.
const DAMAGED_ADVICE: &str = "do not repair it in place: replace the node";

/// Tells the observer once that the node must stop.
#[derive(Clone)]
pub(crate) struct HaltHandle {
    observer: Arc<dyn LedgerEventObserver>,
    is_halted: Arc<AtomicBool>,
    has_fault: Arc<AtomicBool>,
}

impl HaltHandle {
    pub fn new(observer: Arc<dyn LedgerEventObserver>) -> HaltHandle {
        HaltHandle { observer, is_halted: Arc::default(), has_fault: Arc::default() }
    }

    /// Halts the node. Only the first call has an effect.
    pub fn halt(&self, why: FatalError) {
        if !matches!(why, FatalError::Mandated) {
            self.has_fault.store(true, Ordering::SeqCst);
        }
        if !self.is_halted.swap(true, Ordering::SeqCst) {
            tracing::error!(%why, "the node cannot continue, and ends");
            self.observer.on_fatal_error(&why);
        }
    }

    pub fn is_halted(&self) -> bool {
        self.is_halted.load(Ordering::SeqCst)
    }

    /// Returns true if the node has halted because of a fault. A survivor that exits to carry out its mandate has no fault: its state
    /// is sound, so it can finish its calls.
    pub fn has_fault(&self) -> bool {
        self.has_fault.load(Ordering::SeqCst)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    Candidate,
    Follower,
    /// Follows the leader, but does not vote.
    Learner,
    Stopped,
}

#[derive(Clone, Debug)]
pub struct LedgerStatus {
    pub node: NodeId,
    pub disk: DiskId,
    /// How often the node has started on this disk.
    pub incarnation: u64,
    /// `None` until a genesis is pinned.
    pub lineage: Option<Lineage>,
    /// The leader, as far as this node knows.
    pub leader: Option<NodeId>,
    pub term: u64,
    pub role: RaftRole,
    pub last_log_index: u64,
    pub applied_index: u64,
    pub position: AppliedPosition,
    /// Raft's members, and whether each of them votes.
    pub members: Vec<(NodeId, bool)>,
    /// Raft's voters: one set, or two during joint consensus. Each set needs a majority.
    pub voter_sets: Vec<BTreeSet<NodeId>>,
    /// True during joint consensus.
    pub in_joint_consensus: bool,
    /// For each node, the index up to which its log matches the leader's log. Only the leader reports this.
    pub matched: BTreeMap<NodeId, u64>,
    /// Length of the config chain that this node has applied.
    pub config_chain_length: u64,
    /// Log index of the last snapshot that was installed from another node.
    pub installed_index: Option<u64>,
    /// Log index at which a checkpoint last confirmed this node's state.
    pub agreed_index: Option<u64>,
    /// True if no snapshot was installed since a checkpoint last confirmed this node's state.
    pub proven: bool,
    /// True if the node may be unsealed: its state is proven, or the other voters have confirmed it since.
    pub trusted: bool,
    /// True until the rollback check at startup is complete. During that time, the node neither votes nor follows a leader.
    pub rollback_check_pending: bool,
    /// The state that this node would write as a checkpoint now.
    pub state: Option<Checkpoint>,
}
