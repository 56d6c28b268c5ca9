//! The service of a node: it reads the replicated records, authorizes the caller, acts, and writes the audit record.
//! `api` only translates; `unsealer` opens and seals the node, `membership` changes the members, and `audit` maintains
//! the audit log.
//!
//! Must not contain: gRPC, the callers' protobuf types, TLS.

mod approvals;
mod audit_record;
mod batch;
mod caller_access;
mod caller_limit;
pub(crate) mod change;
mod chunks;
mod clock_watch;
mod cluster_time;
mod crypto;
mod data_keys;
mod denial;
mod health;
mod idle;
mod items;
mod key_transfer;
mod key_versions;
mod keys;
mod node_status;
mod objects;
mod pipeline;
mod request_context;
mod roles;
mod security_keys;
mod signatures;
mod snapshot;
mod tenants;
mod workers;

pub(crate) use caller_limit::{Admitted, CallerLimit, OfCallers};
pub(crate) use clock_watch::ClockWatch;
pub(crate) use health::{PROBE_EVERY, reason_word};

pub use approvals::Approvals;
pub use batch::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX, BatchRequest, Batched};
pub use change::RequestStamp;
pub use chunks::{
    ChunkCourse, Chunks, DecryptStreamRequest, EncryptStreamRequest, PIECE_BYTES_MAX, Piece, STREAM_IDLE_MS_MAX,
    StreamStart,
};
pub use crypto::{DecryptRequest, EncryptRequest, ReEncryptRequest};
pub use data_keys::{DATA_KEY_BYTES_MIN, DataKey, DataKeyRequest, MessageKeyRequest, RANDOM_BYTES_MAX};
pub use key_transfer::{ExportRequest, ImportRequest};
pub use key_versions::VersionRequest;
pub use keys::{CreateRequest, DERIVED_LABEL, KeyAt, KeyPage, KeyRequest, ListRequest, UpdateRequest};
pub use node_status::NodeView;
pub use objects::NewObjectRequest;
#[cfg(test)]
pub(crate) use pipeline::{ANSWERS_UNREAD_MS_MAX, ITEMS_TOGETHER};
pub use pipeline::{
    ItemOutcome, PIPELINE_BYTES_MAX, PIPELINE_ITEMS_MAX, Pipeline, PipelineAnswer, PipelineDone, PipelineItem,
    PipelineRequest,
};
pub use request_context::{Audited, RequestContext};
pub use roles::{DeleteRoleRequest, RoleAt, RolePage, SetRoleRequest};
pub use signatures::{DecapsulateRequest, KeyVersionRef, SignRequest, SignVersionRequest};
pub use snapshot::SnapshotFile;
pub use tenants::TenantAt;
pub(crate) use workers::Workers;

use crate::audit::AuditLog;
use crate::authorizer::Authorizer;
use crate::metrics::Metrics;
use crate::node::{Env, NodeConfig};
use crate::seal::{Opened, Seal};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::mutation;
use claviger_core::policy::{Action, Caller, Cluster, Operation, Permit, Rule, SealView};
use claviger_env::{runtime, watch};
use claviger_ledger::{Ledger, LedgerView, Revision, Unavailable};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

/// An answer is discarded if its read index round began longer ago than this, and a new round is made. So after a key
/// is disabled, an earlier request can use it for at most two seconds.
const FRESH_FOR: Duration = Duration::from_secs(2);
const LEVEL_WAIT: Duration = Duration::from_secs(1);
/// The largest `allow_stale_ms` that a caller can ask for; larger values are lowered to it.
pub const STALE_MS_MAX: u32 = 2_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The answer reflects at least this revision.
    pub min_revision: u64,
    /// The answer may be this old; 0 for linearizable. At most [`STALE_MS_MAX`].
    pub allow_stale_ms: u32,
}

/// How long a request may wait for a fresh read view.
#[derive(Clone, Copy)]
pub(crate) struct Patience {
    /// The limit for finding a leader that a majority follows, and for each step in applying the log.
    leader: Duration,
    /// The limit for the whole wait.
    whole: Duration,
}

pub struct Service {
    pub(crate) config: NodeConfig,
    pub(crate) env: Env,
    pub(crate) ledger: Ledger,
    pub(crate) authorizer: Authorizer,
    pub(crate) seal: Seal,
    pub(crate) audit_log: AuditLog,
    pub(crate) metrics: Metrics,
    /// Cloned by each snapshot export that is under way; its reference count limits them.
    pub(crate) saving: Arc<()>,
    pub(crate) workers: Workers,
    /// Notified by a call that needs a higher feature level.
    pub(crate) level_wanted: Arc<tokio::sync::Notify>,
    /// True once a `GenerateFileKey` call has timed out waiting for a higher feature level.
    pub(crate) has_older_members: AtomicBool,
    /// Open chunk streams.
    pub(crate) streams: CallerLimit,
    /// Lists and batches that are under way.
    pub(crate) long_calls: CallerLimit,
    /// Bytes of pipeline items on all streams of each caller.
    pub(crate) items_of_callers: OfCallers<AtomicUsize>,
    pub(crate) clock_watch: ClockWatch,
    /// When the voters were last asked for their clocks because cluster time differed from ours. Locked while they are asked.
    pub(crate) clocks_asked: tokio::sync::Mutex<Option<Duration>>,
    /// True once the node stops: streams accept no more input.
    pub(crate) stopping: watch::Sender<bool>,
    /// True while the newest certificate files are not those in use.
    pub(crate) reload_failed: AtomicBool,
    /// Why the last probe of the cluster failed; none if it succeeded.
    pub(crate) probe_failure: parking_lot::Mutex<Option<UnavailableReason>>,
}

/// A view of the records that is as fresh as requested, and the opened keys, for the computation of one answer.
pub(crate) struct Reading {
    pub(crate) view: LedgerView,
    pub(crate) opened: Option<Arc<Opened>>,
    /// When the view was taken, in boottime.
    pub(crate) taken_at: Duration,
    limit: AgeLimit,
}

/// How old a read view may be when its answer is sent.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit {
    /// When its read index round began.
    confirmed_at: Duration,
    good_for: Duration,
}

impl AgeLimit {
    /// True if the answer may still be sent at `now`, in boottime.
    pub(crate) fn covers(&self, now: Duration) -> bool {
        now.saturating_sub(self.confirmed_at) <= self.good_for || mutation!(AnswerGrownOld)
    }

    /// True if at least half of the time is left: enough to compute a long answer.
    pub(crate) fn covers_half(&self, now: Duration) -> bool {
        self.covers(now + self.good_for / 2)
    }
}

impl Reading {
    /// The keys; `Sealed` if the node is sealed.
    pub(crate) fn opened(&self) -> Result<&Opened, Error> {
        self.opened.as_deref().ok_or(Error::Unavailable(UnavailableReason::Sealed))
    }

    pub(crate) fn age_limit(&self) -> AgeLimit {
        self.limit
    }

    /// The revision that answers computed from this read view report.
    pub(crate) fn sequence(&self) -> u64 {
        self.view.revision().sequence
    }
}

impl Service {
    /// Waits until this node's records are as fresh as `read` asks. For the node's own work; callers' requests use
    /// [`RequestContext::await_read_view`].
    pub(crate) async fn reading(&self, read: ReadOptions) -> Result<Reading, Error> {
        let whole = self.config.request_wait;
        self.freshness(read, Patience { leader: whole, whole }).await.map(|limit| self.read_now(limit))
    }

    /// Refuses unless the cluster has this feature level. A cluster that was just initialized or upgraded gets a moment to reach it.
    pub(crate) async fn await_level(&self, level: FeatureLevel) -> Result<(), Error> {
        let has = || self.ledger.view().feature_level() >= level;
        if !has() {
            self.level_wanted.notify_one();
            drop(runtime::timeout(LEVEL_WAIT, self.ledger.subscribe().until(|_| has().then_some(()))).await);
        }
        if has() { Ok(()) } else { Err(InvalidRequest::NeedsUpgrade.into()) }
    }

    /// The default, for callers that send no deadline.
    pub(crate) fn patience(&self) -> Patience {
        Patience { leader: self.stall_limit(), whole: self.config.request_wait }
    }

    /// Waits until this node's records are as fresh as `read` asks. Returns how old an answer made from them may become.
    pub(crate) async fn freshness(&self, read: ReadOptions, patience: Patience) -> Result<AgeLimit, Error> {
        let stale = Duration::from_millis(read.allow_stale_ms.min(STALE_MS_MAX).into());
        let recent = self.ledger.confirmed_at().filter(|at| !stale.is_zero() && self.age(*at) <= stale);
        let revision = match recent.filter(|_| self.has(read.min_revision)) {
            Some(started_at) => Revision { started_at, ..self.ledger.revision() },
            None if mutation!(ReadWithoutBarrier) => {
                Revision { started_at: self.env.clock.awake_and_asleep(), ..self.ledger.revision() }
            }
            None => {
                let Patience { leader, whole } = patience;
                let reached = self.ledger.barrier_led_within(leader, whole).await;
                reached.map_err(|why| self.not_fresh(why, patience))?
            }
        };
        // The read index covers every revision that was acknowledged before it began. A higher `min_revision` does not exist.
        if revision.sequence < read.min_revision && !mutation!(RevisionNotAwaited) {
            return Err(InvalidRequest::NeverReached(revision.sequence).into());
        }
        Ok(AgeLimit { confirmed_at: revision.started_at, good_for: FRESH_FOR.max(stale) })
    }

    /// `NoQuorum` only if the cluster has no majority: a short deadline alone gives `Deadline`.
    fn not_fresh(&self, why: Unavailable, patience: Patience) -> Error {
        let in_a_hurry = patience.whole < self.config.leader_wait;
        match why {
            Unavailable::NoQuorum if in_a_hurry && !self.ledger.lacks_leader() => UnavailableReason::Deadline.into(),
            why => unavailable(why),
        }
    }

    /// The current records and keys. Holds the keys, so the caller must drop it before it awaits anything.
    pub(crate) fn read_now(&self, limit: AgeLimit) -> Reading {
        Reading { view: self.ledger.view(), opened: self.seal.opened().ok(), taken_at: self.now(), limit }
    }

    fn has(&self, revision: u64) -> bool {
        self.ledger.revision().sequence >= revision || mutation!(RevisionNotAwaited)
    }

    /// True if an answer may still be sent. Check this last.
    pub(crate) fn within(&self, limit: AgeLimit) -> bool {
        limit.covers(self.now())
    }

    fn age(&self, since: Duration) -> Duration {
        self.env.clock.awake_and_asleep().saturating_sub(since)
    }

    /// Authorizes `A` by the records of a read view.
    pub(crate) fn permit<A: Action>(&self, caller: &Caller, on: A::On, reading: &Reading) -> Result<Permit<A>, Error> {
        self.authorizer.authorise(caller, on, &reading.view, reading.opened.as_deref())
    }

    /// Authorizes a cluster operation before any work is done for the caller. A change is authorized once more when it
    /// is decided.
    pub(crate) async fn admitted<A: Action<On = Cluster>>(&self, ctx: &RequestContext) -> Result<Reading, Error> {
        let reading = ctx.reading(ReadOptions::default()).await?;
        drop(self.permit::<A>(ctx.caller()?, Cluster, &reading)?);
        Ok(reading)
    }

    /// As [`Service::authorize_cluster_call`], but without a quorum it authorizes by this node's local roles. For calls
    /// that operators need in an outage and that disclose no key.
    pub(crate) async fn admitted_alone<A: Action<On = Cluster>>(&self, ctx: &RequestContext) -> Result<Reading, Error> {
        let reading = self.or_alone(ctx.reading(ReadOptions::default()).await)?;
        drop(self.permit::<A>(ctx.caller()?, Cluster, &reading)?);
        Ok(reading)
    }

    /// Without a majority, returns this node's own records, which may be stale.
    pub(crate) fn or_alone(&self, reading: Result<Reading, Error>) -> Result<Reading, Error> {
        match reading {
            // A caller's deadline may pass before this node has noticed that there is no majority.
            Err(Error::Unavailable(UnavailableReason::NoQuorum | UnavailableReason::Deadline)) => {
                Ok(self.read_now(AgeLimit { confirmed_at: self.now(), good_for: FRESH_FOR }))
            }
            reading => reading,
        }
    }

    /// Refuses an operation that this node cannot serve in its seal state, before it waits for a quorum that may not exist.
    pub(crate) fn answered(&self, operation: Operation) -> Result<(), Error> {
        answered_as(operation, self.seal_view())
    }

    pub(crate) fn seal_view(&self) -> SealView {
        self.seal.view(&self.ledger.view())
    }
}

/// Refuses an operation that a node in this seal state cannot serve.
pub(crate) fn answered_as(operation: Operation, seal: SealView) -> Result<(), Error> {
    let rule = Rule::of(operation).ok_or(Error::Denied)?;
    Ok(rule.answered(seal)?)
}

pub(crate) fn unavailable(why: Unavailable) -> Error {
    unavailable_reason(why).into()
}

fn unavailable_reason(why: Unavailable) -> UnavailableReason {
    match why {
        Unavailable::NoQuorum => UnavailableReason::NoQuorum,
        Unavailable::Behind => UnavailableReason::Behind,
        Unavailable::Stopped => UnavailableReason::Stopping,
    }
}
