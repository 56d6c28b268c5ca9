//! The service of a node: it reads the replicated records, authorizes the caller, acts, and writes the audit record.
//! `api` only translates; `unsealer` opens and seals the node, `membership` changes the members, and `audit_manager` maintains
//! the audit log.
//!
//! Must not contain: gRPC, the callers' protobuf types, TLS.

mod access;
mod auditing;
pub(crate) mod change;
mod cluster;
mod crypto;
mod hsm;
mod keys;
mod objects;
pub(crate) mod peer_calls;
mod read_view;
mod request;
mod time;

pub use cluster::backups::{BackupStatus, SnapshotConfirmation};
pub(crate) use cluster::certificates::CertificateStatus;
pub use cluster::certificates::ValidityPeriod;
pub(crate) use cluster::copy_lag::CopyLag;
pub(crate) use cluster::cut_off::{CutOffWatch, soften_refusal};
pub(crate) use cluster::feature_level::FeatureLevelWatch;
pub(crate) use cluster::health::{ClusterProbe, PROBE_EVERY, not_serving_reason};
pub(crate) use cluster::lease::{OwnLease, maintain_lease_loop};
pub use cluster::second_region::SecondRegion;
pub(crate) use hsm::derivation::HsmDerivations;
pub(crate) use hsm::inventory::{HsmInventory, check_hsm_keys_loop};
pub(crate) use hsm::signing::HsmSigning;
pub(crate) use hsm::status::{HsmFindings, UnlockAttempt};
pub(crate) use request::caller_limit::{Admission, CallLimits, CallerLimit, PerCaller};
pub(crate) use time::clock_watch::ClockWatch;
pub(crate) use time::cluster_time::tick_cluster_time_loop;

pub use crate::send_tracker::STREAM_IDLE_MS_MAX;
pub use access::approvals::ApprovalsPage;
pub use access::authentication::LoginOutput;
pub use access::credentials::{CreatedCredential, IssuerKeysOutcome, SetIssuerKeysRequest, SetIssuerRequest};
pub use access::grants::{CallerSummary, ChangeGrantsRequest, ListGrantsRequest};
pub use access::roles::{DeleteRoleRequest, RolePage, RoleWithRevision, SetRoleRequest};
pub use access::tenants::TenantWithRevision;
pub use change::OptionalIdempotencyKey;
pub use cluster::node_status::NodeStatusView;
pub use cluster::snapshot::SnapshotFile;
pub use crypto::batch::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, BatchRequest, BatchResponse};
pub use crypto::chunks::{
    ChunkProcessor, ChunkStream, DecryptStreamRequest, EncryptStreamRequest, PIECE_BYTES_MAX, StreamInput, StreamStart,
};
pub use crypto::data_keys::{
    DATA_KEY_BYTES_MIN, DataKeyRequest, GeneratedDataKey, MessageKeyRequest, RANDOM_BYTES_MAX,
};
pub use crypto::encryption::{DecryptRequest, EncryptRequest, ReEncryptRequest};
#[cfg(test)]
pub(crate) use crypto::pipeline::{ANSWERS_UNREAD_MS_MAX, ITEMS_PER_BATCH_MAX};
pub use crypto::pipeline::{
    ItemOutcome, PIPELINE_BYTES_MAX, PIPELINE_ITEMS_MAX, PipelineItem, PipelineItemAnswer, PipelineOutput,
    PipelinePermit, PipelineRequest,
};
pub use crypto::signatures::{DecapsulateRequest, KeyVersionRef, SignRequest, SignVersionRequest};
pub(crate) use crypto::workers::WorkerPool;
pub use hsm::status::AutoUnsealState;
pub use hsm::versions::{AttachKeyParams, ConfirmHsmBackupParams};
pub use keys::aliases::AliasRequest;
pub use keys::lifecycle::{
    CreateKeyParams, DERIVED_LABEL, KeyDetails, KeyPage, KeyRequest, KeyWithRevision, ListKeysParams, UpdateKeyParams,
};
pub use keys::policy::UpdateKeyPolicyParams;
pub use keys::transfer::{ExportRequest, ImportRequest};
pub use keys::versions::KeyVersionRequest;
pub use objects::lifecycle::NewObjectRequest;
pub(crate) use read_view::{AgeLimit, ReadTimeouts, ReadView};
pub use read_view::{ReadOptions, STALE_MS_MAX};
pub use request::call_options::CallOptions;
pub use request::context::{Audited, RequestContext};
pub use request::priority::Priority;
pub(crate) use request::stale_reads::{continues_when_cut_off, may_read_stale};

use crate::audit::{AuditLog, DiskUsage};
use crate::authorizer::Authorizer;
use crate::config::NodeConfig;
use crate::metrics::Metrics;
use crate::seal::Seal;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::{AccessRule, NodeSealState, Operation};
use claviger_env::watch;
use claviger_ledger::{Ledger, LedgerEnv, LedgerUnavailable};
use std::borrow::Borrow;
use std::ops::Deref;
use std::time::Duration;

/// The `dyn` hides the parts from the compiler. Otherwise the compiler would prove, several times for each handler, that thousands of
/// nested types are `Send` and `Sync`. Those proofs took a quarter of this crate's build time, and two thirds of `claviger-google`'s.
pub struct Service(Box<dyn Borrow<ServiceParts> + Send + Sync>);

impl Deref for Service {
    type Target = ServiceParts;

    fn deref(&self) -> &ServiceParts {
        (*self.0).borrow()
    }
}

pub struct ServiceParts {
    pub(crate) config: NodeConfig,
    pub(crate) env: LedgerEnv,
    pub(crate) ledger: Ledger,
    pub(crate) authorizer: Authorizer,
    pub(crate) seal: Seal,
    pub(crate) audit_log: AuditLog,
    pub(crate) metrics: Metrics,
    pub(crate) workers: WorkerPool,
    pub(crate) feature_level: FeatureLevelWatch,
    pub(crate) limits: CallLimits,
    pub(crate) probe: ClusterProbe,
    pub(crate) cut_off: CutOffWatch,
    pub(crate) lease: OwnLease,
    pub(crate) certificate_status: parking_lot::Mutex<CertificateStatus>,
    pub(crate) disk_usage: parking_lot::Mutex<Option<DiskUsage>>,
    pub(crate) clock_watch: ClockWatch,
    pub(crate) copy_lag: CopyLag,
    /// When this node last asked the voters for their clocks because cluster time differed from its own clock. The lock is held while the
    /// voters are asked.
    pub(crate) clocks_compared_at: tokio::sync::Mutex<Option<Duration>>,
    /// True once the node has been told to stop. The node then fails its health checks, but still answers calls.
    pub(crate) draining: std::sync::atomic::AtomicBool,
    /// True once the node stops: streams accept no more input.
    pub(crate) stopping: watch::Sender<bool>,
    pub(crate) hsm_findings: HsmFindings,
    pub(crate) hsm_signing: HsmSigning,
    pub(crate) hsm_derivations: HsmDerivations,
    pub(crate) hsm_inventory: HsmInventory,
}

impl Service {
    pub(crate) fn new(parts: ServiceParts) -> Service {
        Service(Box::new(parts))
    }

    /// Refuses an operation that this node cannot serve in its seal state. Call this before waiting for a quorum, because the cluster
    /// might have no quorum.
    pub(crate) fn check_seal_state_permits_operation(&self, operation: Operation) -> Result<(), Error> {
        check_seal_state_allows(operation, self.current_seal_state())
    }

    pub(crate) fn current_seal_state(&self) -> NodeSealState {
        self.seal.node_seal_state(&self.ledger.view())
    }
}

/// Refuses an operation that a node in this seal state cannot serve.
pub(crate) fn check_seal_state_allows(operation: Operation, seal: NodeSealState) -> Result<(), Error> {
    let rule = AccessRule::for_operation(operation).ok_or(Error::Denied)?;
    Ok(rule.check_allowed_in_seal_state(seal)?)
}

pub(crate) fn to_unavailable_error(error: LedgerUnavailable) -> Error {
    to_unavailable_reason(error).into()
}

fn to_unavailable_reason(error: LedgerUnavailable) -> UnavailableReason {
    match error {
        LedgerUnavailable::NoQuorum => UnavailableReason::NoQuorum,
        LedgerUnavailable::Behind => UnavailableReason::Behind,
        LedgerUnavailable::Stopped => UnavailableReason::Stopping,
    }
}
