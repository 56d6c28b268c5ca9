//! The settings of a node.

use crate::hsm::NodeHsm;
use claviger_core::cluster::ticket::JoinTicket;
use claviger_core::crypto::SigningKey;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Identity, NodeId, Segment};
use claviger_core::secret::Secret32;
use claviger_ledger::LedgerTimings;
use std::collections::BTreeMap;
use std::time::Duration;

pub enum UnsealMethod {
    /// Custodians open the node in a ceremony.
    Custodians,
    /// A 32-byte key that the node is given at start, for development and tests. Anyone who has it can decrypt everything.
    Static(Secret32),
}

impl UnsealMethod {
    pub(crate) fn is_by_custodians(&self) -> bool {
        matches!(self, UnsealMethod::Custodians)
    }

    pub(crate) fn static_key(&self) -> Option<Secret32> {
        match self {
            UnsealMethod::Custodians => None,
            UnsealMethod::Static(key) => Secret32::copy_from(key.expose()),
        }
    }

    /// Returns the name that status responses show.
    pub(crate) fn as_str(&self) -> &'static str {
        match self {
            UnsealMethod::Custodians => "custodians",
            UnsealMethod::Static(_) => "static",
        }
    }
}

/// Which audit files a node removes. The default removes none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AuditRetention {
    /// Files older than this many days are removed.
    pub keep_days: Option<u64>,
    /// The oldest files are removed while the log is larger than this.
    pub keep_bytes: Option<u64>,
    /// Records younger than this are never removed, whatever the other two limits say.
    pub keep_days_min: u64,
}

pub struct NodeConfig {
    pub node: NodeId,
    pub cluster: Segment,
    pub region: Segment,
    /// The node's location, as a label for people.
    pub location: Option<Segment>,
    /// True if a new node should be a witness. A join ticket can also make the node a witness.
    pub is_witness: bool,
    /// The peer address of every node in the region, including this node.
    pub addresses: BTreeMap<NodeId, String>,
    /// The private key of the node's peer certificate.
    pub identity: SigningKey,
    /// The identities that may initialize the cluster.
    pub founders: Vec<Identity>,
    pub unseal: UnsealMethod,
    /// The HSM that opens the node without custodians, by unlocking a key slot.
    pub hsm: Option<NodeHsm>,
    /// True if peers that are already open may open a restarted node without custodians.
    pub by_peers: bool,
    pub timings: LedgerTimings,
    /// True if the audit log is synced before every answer, rather than within 100 ms.
    pub strict_audit: bool,
    /// The initial retention. It applies until [`AuditManager::set_retention`](crate::AuditManager::set_retention) is called.
    pub audit_retention: AuditRetention,
    /// [`SUMMARY_LIMITS`](crate::SUMMARY_LIMITS), except in the simulator, whose audit files are short.
    pub audit_summary_limits: crate::SummaryLimits,
    /// Names of the encryption context pairs that audit records store in plain text.
    pub audit_context: Vec<String>,
    /// The allowed staleness of the records, in milliseconds, when a key is used through a protocol other than our own gRPC API. 0 means
    /// linearizable reads.
    pub allow_stale_ms: u32,
    /// True if gRPC reflection is served.
    pub reflection: bool,
    /// The release, for status answers.
    pub version: &'static str,
    /// The commit that was built, for status answers.
    pub commit: &'static str,
    /// The process id, for status answers.
    pub process_id: u32,
    /// Longest time that one step of a request may wait for the cluster.
    pub request_wait: Duration,
    /// Longest time that a request waits for a leader that a majority follows.
    pub leader_wait: Duration,
    /// The feature level that this node reports as supported: [`FeatureLevel::SUPPORTED`], or a lower level in upgrade tests.
    pub feature_level: FeatureLevel,
    /// Keeps the cluster's feature level from rising above this value. The setting never lowers the level, and does not limit which
    /// formats this node can read.
    pub feature_level_max: Option<FeatureLevel>,
    /// The shortest rotation period and destruction delay that the node accepts: [`NodeConfig::PERIOD_MIN`], or less
    /// for tests and trials.
    pub period_min: Duration,
    /// The join ticket. It is used only if the node does not belong to a cluster yet.
    pub ticket: Option<JoinTicket>,
}

impl NodeConfig {
    pub const PERIOD_MIN: Duration = Duration::from_secs(86_400);
    /// The default of [`NodeConfig::request_wait`].
    pub const REQUEST_WAIT: Duration = Duration::from_secs(30);
    /// The default of [`NodeConfig::leader_wait`]: long enough for several elections, and shorter than callers'
    /// timeouts.
    pub const LEADER_WAIT: Duration = Duration::from_secs(3);
}
