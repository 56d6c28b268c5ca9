//! Waits until this node's records are fresh enough for an answer, and authorizes callers by those records.

use super::request::overlapping_rounds::{OVERLAP_SYNC_TIME_MIN, await_overlapping_rounds};
use super::{RequestContext, Service, to_unavailable_error};
use crate::seal::UnsealedKeys;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::Revision;
use claviger_core::policy::{Action, Caller, Cluster, Permit, Scope};
use claviger_ledger::{AppliedPosition, LedgerUnavailable, LedgerView, ReadScope};
use std::sync::Arc;
use std::time::Duration;

/// An answer is discarded if its read index round began longer ago than this, and a new round is made. So after a key
/// is disabled, an earlier request can use it for at most two seconds.
pub(super) const READ_VIEW_AGE_MAX: Duration = Duration::from_secs(2);
/// The largest `allow_stale_ms` that a caller can ask for; larger values are lowered to it.
pub const STALE_MS_MAX: u32 = 2_000;
/// The time reserved for writing an answer's audit record. An answer that becomes too old during that write can only be refused.
const SEND_TIME: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// The answer reflects at least this revision.
    pub min_revision: Revision,
    /// The answer may be this old; 0 for linearizable. At most [`STALE_MS_MAX`].
    pub allow_stale_ms: u32,
}

/// How long a request may wait for a fresh read view.
#[derive(Clone, Copy)]
pub(crate) struct ReadTimeouts {
    /// The limit for finding a leader that a majority follows, and for each step in applying the log.
    pub(super) leader: Duration,
    /// The limit for the whole wait.
    pub(super) total: Duration,
}

/// A view of the records that is as fresh as requested, and the opened keys, for the computation of one answer.
pub(crate) struct ReadView {
    pub(crate) ledger: LedgerView,
    pub(crate) opened: Option<Arc<UnsealedKeys>>,
    /// When the view was taken, in boottime.
    pub(crate) taken_at: Duration,
    limit: AgeLimit,
}

/// How old a read view may be when its answer is sent.
#[derive(Clone, Copy)]
pub(crate) struct AgeLimit {
    /// When the view's read index round began.
    confirmed_at: Duration,
    max_age: Duration,
    /// True if no leader has confirmed the records. In that case `confirmed_at` is the time at which the node checked its lease.
    is_cut_off: bool,
}

impl AgeLimit {
    pub(super) fn for_cut_off_node(now: Duration) -> AgeLimit {
        AgeLimit { confirmed_at: now, max_age: READ_VIEW_AGE_MAX, is_cut_off: true }
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Returns true if the answer may still be sent at `now`, in boottime.
    pub(crate) fn is_fresh_at(&self, now: Duration) -> bool {
        now.saturating_sub(self.confirmed_at) <= self.max_age || mutation!(AnswerGrownOld)
    }

    /// Returns true if at least half of the time is left: enough to compute a long answer.
    pub(crate) fn has_half_of_max_age_left(&self, now: Duration) -> bool {
        self.is_fresh_at(now + self.max_age / 2)
    }
}

impl ReadView {
    /// Returns the keys, or the error `Sealed` if the node is sealed.
    pub(crate) fn unsealed_keys(&self) -> Result<&UnsealedKeys, Error> {
        self.opened.as_deref().ok_or(Error::Unavailable(UnavailableReason::Sealed))
    }

    pub(crate) fn age_limit(&self) -> AgeLimit {
        self.limit
    }

    /// Returns the revision to report in answers that are computed from this read view.
    pub(crate) fn revision(&self) -> Revision {
        self.ledger.applied_position().revision
    }
}

impl Service {
    /// Waits until this node's records are as fresh as `read` asks. For the node's own work; callers' requests use
    /// [`RequestContext::await_read_view`].
    pub(crate) async fn await_read_view(&self, read: ReadOptions) -> Result<ReadView, Error> {
        let limit = self.await_freshness_of(ReadScope::Everything, read, self.patient_read_timeouts()).await?;
        Ok(self.current_read_view(limit))
    }

    /// Returns longer timeouts, for work that cannot be retried on another node.
    pub(super) fn patient_read_timeouts(&self) -> ReadTimeouts {
        ReadTimeouts { leader: self.config.request_wait, total: self.config.request_wait }
    }

    /// Returns the timeouts for callers that send no deadline.
    pub(crate) fn default_read_timeouts(&self) -> ReadTimeouts {
        ReadTimeouts { leader: self.probe.limit_leader_wait(self.config.leader_wait), total: self.config.request_wait }
    }

    /// Waits until this node's keys and rights are as fresh as `read` requires. Returns the age limit for an answer that is computed from
    /// them.
    pub(crate) fn await_freshness(
        &self,
        read: ReadOptions,
        timeouts: ReadTimeouts,
    ) -> impl Future<Output = Result<AgeLimit, Error>> {
        self.await_freshness_of(ReadScope::WithoutAuditHeadsAfter(read.min_revision), read, timeouts)
    }

    pub(super) async fn await_freshness_of(
        &self,
        scope: ReadScope,
        read: ReadOptions,
        timeouts: ReadTimeouts,
    ) -> Result<AgeLimit, Error> {
        let stale = Duration::from_millis(read.allow_stale_ms.min(STALE_MS_MAX).into());
        let recent = self.confirmed_round_start_within(stale.min(READ_VIEW_AGE_MAX - SEND_TIME));
        let position = match recent.filter(|_| self.has_applied_revision(read.min_revision)) {
            Some(started_at) => AppliedPosition { started_at, ..self.ledger.applied_position() },
            None if mutation!(ReadWithoutBarrier)
                || (read.allow_stale_ms == self.config.allow_stale_ms && mutation!(LocalAnswerNeverExpires)) =>
            {
                AppliedPosition { started_at: self.env.clock.boottime(), ..self.ledger.applied_position() }
            }
            None => {
                let start_round = || self.ledger.wait_for_read_index_or_stall(scope, timeouts.leader, timeouts.total);
                let reached = if self.ledger.disk_sync_time().is_some_and(|time| time > OVERLAP_SYNC_TIME_MIN) {
                    Box::pin(await_overlapping_rounds(start_round)).await
                } else {
                    start_round().await
                };
                reached.map_err(|error| self.read_index_error(error, timeouts))?
            }
        };

        // The read index covers every revision that was acknowledged before the round began. So if `min_revision` is higher, that
        // revision does not exist.
        if position.revision < read.min_revision && !mutation!(RevisionNotAwaited) {
            return Err(InvalidRequest::RevisionNeverReached(position.revision.0).into());
        }

        Ok(AgeLimit { confirmed_at: position.started_at, max_age: READ_VIEW_AGE_MAX.max(stale), is_cut_off: false })
    }

    /// Returns when the last confirmed read index round began, unless that was more than `stale` ago. A view taken after this call is at
    /// least that fresh.
    pub(super) fn confirmed_round_start_within(&self, stale: Duration) -> Option<Duration> {
        self.ledger.last_confirmed_round_start().filter(|at| !stale.is_zero() && self.elapsed_since(*at) <= stale)
    }

    /// Returns `NoQuorum` only if the cluster has no majority. If only the caller's deadline was too short, returns `Deadline`.
    fn read_index_error(&self, error: LedgerUnavailable, timeouts: ReadTimeouts) -> Error {
        let is_short_deadline = timeouts.total < self.config.leader_wait;
        match error {
            LedgerUnavailable::NoQuorum if is_short_deadline && !self.ledger.lacks_leader() => {
                UnavailableReason::Deadline.into()
            }
            error => to_unavailable_error(error),
        }
    }

    /// Returns a view of the current records and keys. The view holds the keys, so the caller must drop it before awaiting anything.
    pub(crate) fn current_read_view(&self, limit: AgeLimit) -> ReadView {
        ReadView {
            ledger: self.ledger.view(),
            opened: self.seal.unsealed_keys().ok(),
            taken_at: self.boottime(),
            limit,
        }
    }

    fn has_applied_revision(&self, revision: Revision) -> bool {
        self.ledger.applied_position().revision >= revision || mutation!(RevisionNotAwaited)
    }

    /// Returns true if an answer may still be sent. Check this last.
    pub(crate) fn is_still_fresh(&self, limit: AgeLimit) -> bool {
        limit.is_fresh_at(self.boottime())
    }

    /// Returns true if an answer will still be fresh after its audit record is written. If not, compute it again with a newer view.
    pub(super) fn has_time_to_send(&self, limit: AgeLimit) -> bool {
        limit.is_fresh_at(self.boottime() + SEND_TIME)
    }

    pub(crate) fn elapsed_since(&self, since: Duration) -> Duration {
        self.env.clock.boottime().saturating_sub(since)
    }

    /// Authorizes `A` by the records of a read view.
    pub(crate) fn authorize<A: Action>(
        &self,
        caller: &Caller,
        on: A::On,
        read_view: &ReadView,
    ) -> Result<Permit<A>, Error> {
        let permit = self.authorizer.authorize::<A>(caller, on, &read_view.ledger, read_view.opened.as_deref())?;
        self.check_tenant_allows_view(permit.scope().tenant_and_key().0, read_view)?;
        Ok(permit)
    }

    /// Authorizes a cluster operation before any work is done for the caller. A change is authorized once more when it
    /// is decided.
    pub(crate) async fn await_view_and_authorize_cluster_call<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
    ) -> Result<ReadView, Error> {
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        drop(self.authorize::<A>(ctx.caller()?, Cluster, &read_view)?);
        Ok(read_view)
    }

    /// As [`Service::await_view_and_authorize_cluster_call`], but falls back to this node's local roles if there is no quorum or the node
    /// is behind. Use it for calls that operators need in an outage and that disclose no key.
    pub(crate) async fn authorize_with_local_fallback<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
    ) -> Result<ReadView, Error> {
        self.authorize_by_newest_or_local_roles::<A>(ctx, ctx.await_read_view(ReadOptions::default()).await)
    }

    /// Like [`Service::authorize_with_local_fallback`], but does not wait. `newest` is the result of an earlier wait for the newest
    /// records.
    pub(crate) fn authorize_by_newest_or_local_roles<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
        newest: Result<ReadView, Error>,
    ) -> Result<ReadView, Error> {
        let read_view = match newest {
            Err(Error::Unavailable(UnavailableReason::Behind)) => self.local_view(),
            newest => self.local_view_if_no_quorum(newest)?,
        };
        drop(self.authorize::<A>(ctx.caller()?, Cluster, &read_view)?);
        Ok(read_view)
    }

    /// Without a majority, returns this node's own records, which may be stale.
    pub(crate) fn local_view_if_no_quorum(&self, read_view: Result<ReadView, Error>) -> Result<ReadView, Error> {
        match read_view {
            // A caller's deadline may pass before this node has noticed that there is no majority.
            Err(Error::Unavailable(UnavailableReason::NoQuorum | UnavailableReason::Deadline)) => Ok(self.local_view()),
            read_view => read_view,
        }
    }

    pub(super) fn local_view(&self) -> ReadView {
        self.current_read_view(AgeLimit {
            confirmed_at: self.boottime(),
            max_age: READ_VIEW_AGE_MAX,
            is_cut_off: false,
        })
    }
}
