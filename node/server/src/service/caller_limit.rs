//! Limits how many costly calls one caller has under way, so that other callers are still served.

use super::{ReadOptions, ReadView, RequestContext, Service};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::KeyHash;
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most open chunk streams of a node. Each holds memory for as long as its caller keeps it open.
const STREAMS_MAX: usize = 256;
/// Most open chunk streams of one caller.
const STREAMS_PER_CALLER_MAX: usize = 64;
/// Lists and batches of one caller that run at once. Each takes as much processor time as hundreds of encryptions.
const LONG_CALLS_PER_CALLER_MAX: usize = 4;

/// Cluster status calls of one caller that run at once. Each asks every node, over the connections that the nodes also use for read index
/// rounds.
const STATUS_CALLS_PER_CALLER_MAX: usize = 32;

/// Audit log searches of one caller whose answers are not sent yet. Each keeps a thousand records in memory.
const SEARCHES_PER_CALLER_MAX: usize = 16;

/// Most readers that follow a node's audit log with `ReadAudit`, and most of one caller. Each reads every new record.
const FOLLOWERS_MAX: usize = 256;
const FOLLOWERS_PER_CALLER_MAX: usize = 16;

/// Limits the concurrent calls of one kind. Callers are told apart by the keys of their certificates.
pub(crate) struct CallerLimit {
    node_wide: Arc<Semaphore>,
    per_caller_max: usize,
    per_caller: PerCaller<Semaphore>,
}

/// State that is shared by all calls of one caller, while there are any.
pub(crate) struct PerCaller<T>(Mutex<BTreeMap<KeyHash, Weak<T>>>);

/// A guard that counts one call towards a [`CallerLimit`] until it is dropped.
pub(crate) struct Admission {
    _caller_permit: OwnedSemaphorePermit,
    /// None for the only call of a caller, which is admitted even if the node's limit is reached.
    _node_permit: Option<OwnedSemaphorePermit>,
}

impl CallerLimit {
    pub(crate) fn for_streams() -> Self {
        CallerLimit::new(STREAMS_MAX, STREAMS_PER_CALLER_MAX)
    }

    pub(crate) fn for_long_calls() -> Self {
        CallerLimit::new(Semaphore::MAX_PERMITS, LONG_CALLS_PER_CALLER_MAX)
    }

    pub(crate) fn for_status_calls() -> Self {
        CallerLimit::new(Semaphore::MAX_PERMITS, STATUS_CALLS_PER_CALLER_MAX)
    }

    pub(crate) fn for_searches() -> Self {
        CallerLimit::new(Semaphore::MAX_PERMITS, SEARCHES_PER_CALLER_MAX)
    }

    pub(crate) fn for_followers() -> Self {
        CallerLimit::new(FOLLOWERS_MAX, FOLLOWERS_PER_CALLER_MAX)
    }

    pub(super) fn new(node_max: usize, per_caller_max: usize) -> Self {
        CallerLimit { node_wide: Arc::new(Semaphore::new(node_max)), per_caller_max, per_caller: PerCaller::default() }
    }

    /// Admits a call or refuses it, without waiting.
    ///
    /// # Errors
    /// `Overloaded` if the caller has reached its limit, or if the node's limit is reached and the caller has another call.
    pub(crate) fn try_admit(&self, caller: KeyHash) -> Result<Admission, UnavailableReason> {
        let per_caller = self.semaphore_of(caller);
        let is_only = per_caller.available_permits() == self.per_caller_max;
        let own = per_caller.try_acquire_owned().map_err(|_| UnavailableReason::Overloaded)?;
        let shared = self.node_wide.clone().try_acquire_owned().ok();
        if shared.is_none() && !is_only {
            return Err(UnavailableReason::Overloaded);
        }
        Ok(Admission { _caller_permit: own, _node_permit: shared })
    }

    /// Waits until the caller is below its limit.
    pub(crate) async fn await_admission(&self, caller: KeyHash) -> Result<Admission, UnavailableReason> {
        let own = self.semaphore_of(caller).acquire_owned().await.map_err(|_| UnavailableReason::Stopping)?;
        Ok(Admission { _caller_permit: own, _node_permit: None })
    }

    /// Lets waiting calls of the same caller run first. For long calls, between two steps.
    pub(crate) async fn yield_to_other_calls(&self, caller: KeyHash) {
        drop(self.await_admission(caller).await);
    }

    fn semaphore_of(&self, caller: KeyHash) -> Arc<Semaphore> {
        self.per_caller.get_or_create(caller, || Semaphore::new(self.per_caller_max))
    }
}

impl<T> PerCaller<T> {
    /// The state of one caller; a new one if the caller has no call under way.
    pub(crate) fn get_or_create(&self, caller: KeyHash, new: impl FnOnce() -> T) -> Arc<T> {
        let mut callers = self.0.lock();
        if let Some(known) = callers.get(&caller).and_then(Weak::upgrade) {
            return known;
        }
        callers.retain(|_, per_caller| per_caller.strong_count() > 0);
        let new = Arc::new(new());
        callers.insert(caller, Arc::downgrade(&new));
        new
    }
}

impl<T> Default for PerCaller<T> {
    fn default() -> Self {
        PerCaller(Mutex::default())
    }
}

impl Service {
    /// Waits until the caller is below its limit of lists and batches, and returns a read view. The call counts until
    /// the [`Admission`] is dropped. The limit applies after the read index round, so a call that waits for a distant
    /// leader delays no other.
    ///
    /// # Errors
    /// The caller is not authenticated or has too many calls waiting, or no fresh read view is possible.
    pub(crate) async fn admit_long_call_with_read_view(
        &self,
        ctx: &RequestContext,
        read: ReadOptions,
    ) -> Result<(Admission, ReadView), Error> {
        let caller = *ctx.caller()?.key_hash();
        let mut limit = ctx.await_freshness(read).await?;
        let entered = runtime::timeout(ctx.time_left(), self.long_calls.await_admission(caller)).await;
        let admission = entered.map_err(|_| UnavailableReason::Overloaded)??;
        if !limit.has_half_of_max_age_left(self.boottime()) {
            limit = ctx.await_freshness(read).await?;
        }
        Ok((admission, self.current_read_view(limit)))
    }

    /// As [`Service::admit_long_call_with_read_view`] with a linearizable read view; without a quorum, with this node's local records.
    pub(crate) async fn admit_long_call_with_local_fallback(
        &self,
        ctx: &RequestContext,
    ) -> Result<(Admission, ReadView), Error> {
        match self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await {
            Err(Error::Unavailable(UnavailableReason::NoQuorum | UnavailableReason::Deadline)) => {
                let entering = self.long_calls.await_admission(*ctx.caller()?.key_hash());
                let admission =
                    runtime::timeout(ctx.time_left(), entering).await.map_err(|_| UnavailableReason::Overloaded)??;
                Ok((admission, self.local_view_if_no_quorum(Err(UnavailableReason::NoQuorum.into()))?))
            }
            admission => admission,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn caller_hash(number: usize) -> KeyHash {
        KeyHash([number as u8; 32])
    }

    #[test]
    fn streams_are_limited_per_caller_and_per_node() {
        let streams = CallerLimit::for_streams();
        let take = |number| streams.try_admit(caller_hash(number));
        let mut held: Vec<Admission> = (0..STREAMS_PER_CALLER_MAX).map(|_| take(1).ok().unwrap()).collect();
        assert_eq!(take(1).err(), Some(UnavailableReason::Overloaded));
        held.extend((held.len()..STREAMS_MAX).map(|nth| take(2 + nth / STREAMS_PER_CALLER_MAX).ok().unwrap()));
        let only = take(9);
        assert!(only.is_ok(), "a caller without a stream is admitted");
        assert_eq!(take(9).err(), Some(UnavailableReason::Overloaded));
        held.swap_remove(0);
        assert!(take(9).is_ok());
        drop((held, only));
        assert!(take(1).is_ok());
        assert_eq!(streams.per_caller.0.lock().len(), 1, "callers without streams are removed from the map");
    }

    #[test]
    fn long_calls_wait_only_for_calls_of_the_same_caller() {
        let calls = CallerLimit::for_long_calls();
        let enter =
            |number| calls.await_admission(caller_hash(number)).now_or_never().map(|entered| entered.ok().unwrap());
        let mut held: Vec<Admission> = (0..LONG_CALLS_PER_CALLER_MAX).map(|_| enter(1).unwrap()).collect();
        assert!(enter(1).is_none());
        assert!(enter(2).is_some());
        held.pop();
        assert!(enter(1).is_some());
    }
}
