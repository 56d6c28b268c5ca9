//! Lets an open learner keep using keys without a leader, for as long as the key policy's rule `serve_cut_off` and its lease allow.
//!
//! A voter never uses keys without a leader. Otherwise a surviving voter of a lost region would encrypt with keys that a takeover
//! discards.

use crate::service::read_view::READ_VIEW_AGE_MAX;
use crate::service::{AgeLimit, ReadOptions, ReadTimeouts, ReadView, Service};
use claviger_core::decide;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::{Revision, Segment};
use claviger_env::runtime;
use claviger_ledger::{LEADER_SILENCE, ReadScope};
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Time without a leader after which the leader counts as lost. Members confirm their leader twice per second, and report that to each
/// other.
const LEADER_LOST_AFTER: Duration = Duration::from_millis(1_500);
/// A call that finds no quorum keeps waiting until this long after the last confirmed read index round began. The node may be about to
/// notice that it is cut off, and can then answer the call.
const DETECTION_TIME_MAX: Duration = Duration::from_secs(6);

#[derive(Default)]
pub(crate) struct CutOffWatch {
    /// An atomic instead of a lock, because every call reads it.
    is_cut_off: AtomicBool,
    began: Notify,
    /// When this node last found no leader anywhere, in boottime.
    leaderless_at: Mutex<Duration>,
    opt_outs: Mutex<OptOutCache>,
}

/// Caches, for one revision, whether each tenant has opted out of the rule `serve_cut_off`. Only authorized calls add a tenant to the
/// cache.
#[derive(Default)]
struct OptOutCache {
    revision: Revision,
    tenants: BTreeMap<Segment, bool>,
}

impl Service {
    /// Returns how much longer this node may use keys without a leader. Returns None unless the node is doing so now.
    pub(crate) fn cut_off_time_left(&self) -> Option<Duration> {
        if !self.cut_off.is_cut_off.load(Ordering::Acquire) {
            return None;
        }
        self.time_left_without_leader().filter(|_| self.probe.current_failure().is_some())
    }

    /// Call this after each probe, and a few times per second.
    pub(crate) fn update_cut_off_state(&self) {
        let was_cut_off = self.cut_off.is_cut_off.load(Ordering::Acquire);
        let is_cut_off = self.may_answer_without_leader(was_cut_off);
        self.cut_off.is_cut_off.store(is_cut_off, Ordering::Release);

        if is_cut_off && !was_cut_off {
            let seconds = self.time_left_without_leader().unwrap_or_default().as_secs();
            tracing::warn!(
                seconds,
                "this node is cut off from the leader, and keeps using keys for the given number of seconds"
            );
            self.cut_off.began.notify_waiters();
        } else if was_cut_off && !is_cut_off && self.probe.current_failure().is_some() {
            tracing::warn!("this node no longer uses keys without a leader");
        }
    }

    fn may_answer_without_leader(&self, was_cut_off: bool) -> bool {
        let Some(failure) = self.probe.current_failure() else { return false };
        let is_sound = self.seal.is_open() && self.ledger.is_disk_usable() && !self.ledger.is_behind_seal_epoch();
        if !is_sound || !self.is_learner() || self.time_left_without_leader().is_none() {
            return false;
        }

        if failure == UnavailableReason::NoQuorum && self.ledger.time_without_leader() > LEADER_LOST_AFTER {
            *self.cut_off.leaderless_at.lock() = self.boottime();
            return true;
        }

        // The node stays cut off while it finds the leader again, and while it catches up.
        let is_reconnecting = self.elapsed_since(*self.cut_off.leaderless_at.lock()) < LEADER_SILENCE;
        was_cut_off && (is_reconnecting || self.ledger.time_since_leader_confirmed() < LEADER_SILENCE)
    }

    /// Returns how much longer the lease lets this node use keys without a leader. Returns None if that time is over, or if this node's
    /// state is in doubt. Two seconds are subtracted, because an answer may be sent that long after this check.
    fn time_left_without_leader(&self) -> Option<Duration> {
        let confirmed_at = self.ledger.last_confirmed_round_start()?;
        if mutation!(CutOffWithoutRule) || (self.holds_lease() && mutation!(CutOffNeverEnds)) {
            return Some(READ_VIEW_AGE_MAX);
        }

        let end = self.end_of_own_lease(confirmed_at)?;
        end.checked_sub(self.boottime() + READ_VIEW_AGE_MAX)
    }

    /// Like [`Service::await_freshness`], but a cut-off node answers from its own records. This is for calls that use a key.
    pub(in crate::service) async fn await_freshness_unless_cut_off(
        &self,
        read: ReadOptions,
        timeouts: ReadTimeouts,
    ) -> Result<AgeLimit, Error> {
        let scope = ReadScope::WithoutAuditHeadsAfter(read.min_revision);
        let fresh = pin!(self.await_freshness_of(scope, read, timeouts));
        if !self.holds_lease() && !mutation!(CutOffWithoutRule) {
            return fresh.await;
        }

        let began = pin!(self.cut_off.began.notified());
        if let Some(limit) = self.cut_off_age_limit(read) {
            return limit;
        }

        let called_at = self.boottime();
        match select(fresh, began).await {
            Either::Left((Err(Error::Unavailable(UnavailableReason::NoQuorum)), began)) => {
                let confirmed_at = self.ledger.last_confirmed_round_start().unwrap_or_default();
                let wait_end = (confirmed_at + DETECTION_TIME_MAX).min(called_at + timeouts.total);
                let _ = runtime::timeout(wait_end.saturating_sub(self.boottime()), began).await;
                self.cut_off_age_limit(read).unwrap_or(Err(UnavailableReason::NoQuorum.into()))
            }
            Either::Left((limit, _)) => limit,
            Either::Right(((), fresh)) => match self.cut_off_age_limit(read) {
                Some(limit) => limit,
                None => fresh.await,
            },
        }
    }

    /// Returns None unless this node is cut off.
    fn cut_off_age_limit(&self, read: ReadOptions) -> Option<Result<AgeLimit, Error>> {
        let now = self.boottime();
        self.cut_off_time_left()?;

        if self.ledger.applied_position().revision < read.min_revision {
            return Some(Err(UnavailableReason::CutOffAndBehind.into()));
        }
        Some(Ok(AgeLimit::for_cut_off_node(now)))
    }

    /// While this node is cut off, refuses the tenants that have opted out of the rule.
    pub(in crate::service) fn check_tenant_allows_view(
        &self,
        tenant: Option<&Segment>,
        read_view: &ReadView,
    ) -> Result<(), Error> {
        let Some(tenant) = tenant.filter(|_| read_view.age_limit().is_cut_off()) else { return Ok(()) };

        let mut cache = self.cut_off.opt_outs.lock();
        if cache.revision != read_view.revision() {
            *cache = OptOutCache { revision: read_view.revision(), tenants: BTreeMap::new() };
        }

        let has_opted_out = match cache.tenants.get(tenant) {
            Some(known) => *known,
            None => {
                let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
                let has_opted_out = decide::read_tenant_policy(&txn_ctx, tenant)?.stops_when_cut_off;
                cache.tenants.insert(tenant.clone(), has_opted_out);
                has_opted_out
            }
        };

        if has_opted_out { Err(UnavailableReason::NoQuorum.into()) } else { Ok(()) }
    }
}

/// Converts an error to the error that a cut-off node sends. Such a node cannot know whether a missing key, version or right was added in
/// the meantime, so the client must ask another node. Only two refusals are final: a malformed request, and a wrong signature for a named
/// version.
pub(crate) fn soften_refusal(error: Error) -> Error {
    use InvalidRequest::{
        BadField, BadName, BadNameIn, BadRequest, BadSignature, FieldTooLong, TooLong, TooManyInRequest, WrongPurpose,
    };
    match error {
        Error::InvalidRequest(
            BadField(..) | BadName(_) | BadNameIn(..) | BadRequest(_) | BadSignature | FieldTooLong(..) | TooLong(_)
            | TooManyInRequest(_) | WrongPurpose(..),
        )
        | Error::Unauthenticated(_)
        | Error::Unavailable(_)
        | Error::Internal(_) => error,
        Error::InvalidRequest(_) | Error::Denied => UnavailableReason::CutOff.into(),
    }
}
