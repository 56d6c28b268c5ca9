//! Limits how many costly calls one caller has under way, so that other callers are still served.

use super::{ReadOptions, Reading, RequestContext, Service};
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
const STREAMS_OF_CALLER_MAX: usize = 64;
/// Lists and batches of one caller that run at once. Each takes as much processor time as hundreds of encryptions.
const LONG_CALLS_OF_CALLER_MAX: usize = 4;

/// Cluster status calls of one caller that run at once. Each asks every node, over the connections that the nodes also use for read index
/// rounds.
const STATUSES_OF_CALLER_MAX: usize = 32;

/// Audit log searches of one caller whose answers are not sent yet. Each keeps a thousand records in memory.
const SEARCHES_OF_CALLER_MAX: usize = 16;

/// Limits the concurrent calls of one kind. Callers are told apart by the keys of their certificates.
pub(crate) struct CallerLimit {
    all: Arc<Semaphore>,
    of_caller_max: usize,
    of_caller: OfCallers<Semaphore>,
}

/// State that is shared by all calls of one caller, while there are any.
pub(crate) struct OfCallers<T>(Mutex<BTreeMap<KeyHash, Weak<T>>>);

/// A guard that counts one call towards a [`CallerLimit`] until it is dropped.
pub(crate) struct Admitted {
    _of_caller: OwnedSemaphorePermit,
    /// None for the only call of a caller, which is admitted even if the node's limit is reached.
    _of_all: Option<OwnedSemaphorePermit>,
}

impl CallerLimit {
    pub(crate) fn for_streams() -> Self {
        CallerLimit::new(STREAMS_MAX, STREAMS_OF_CALLER_MAX)
    }

    pub(crate) fn for_long_calls() -> Self {
        CallerLimit::new(Semaphore::MAX_PERMITS, LONG_CALLS_OF_CALLER_MAX)
    }

    pub(crate) fn for_statuses() -> Self {
        CallerLimit::new(Semaphore::MAX_PERMITS, STATUSES_OF_CALLER_MAX)
    }

    pub(crate) fn for_searches() -> Self {
        CallerLimit::new(Semaphore::MAX_PERMITS, SEARCHES_OF_CALLER_MAX)
    }

    pub(super) fn new(all: usize, of_caller_max: usize) -> Self {
        CallerLimit { all: Arc::new(Semaphore::new(all)), of_caller_max, of_caller: OfCallers::default() }
    }

    /// Admits a call or refuses it, without waiting.
    ///
    /// # Errors
    /// `Overloaded` if the caller has reached its limit, or if the node's limit is reached and the caller has another call.
    pub(crate) fn try_enter(&self, caller: KeyHash) -> Result<Admitted, UnavailableReason> {
        let of_caller = self.of_caller(caller);
        let is_only = of_caller.available_permits() == self.of_caller_max;
        let own = of_caller.try_acquire_owned().map_err(|_| UnavailableReason::Overloaded)?;
        let shared = self.all.clone().try_acquire_owned().ok();
        if shared.is_none() && !is_only {
            return Err(UnavailableReason::Overloaded);
        }
        Ok(Admitted { _of_caller: own, _of_all: shared })
    }

    /// Waits until the caller is below its limit.
    pub(crate) async fn enter(&self, caller: KeyHash) -> Result<Admitted, UnavailableReason> {
        let own = self.of_caller(caller).acquire_owned().await.map_err(|_| UnavailableReason::Stopping)?;
        Ok(Admitted { _of_caller: own, _of_all: None })
    }

    /// Lets waiting calls of the same caller run first. For long calls, between two steps.
    pub(crate) async fn take_turn(&self, caller: KeyHash) {
        drop(self.enter(caller).await);
    }

    fn of_caller(&self, caller: KeyHash) -> Arc<Semaphore> {
        self.of_caller.get(caller, || Semaphore::new(self.of_caller_max))
    }
}

impl<T> OfCallers<T> {
    /// The state of one caller; a new one if the caller has no call under way.
    pub(crate) fn get(&self, caller: KeyHash, new: impl FnOnce() -> T) -> Arc<T> {
        let mut callers = self.0.lock();
        if let Some(known) = callers.get(&caller).and_then(Weak::upgrade) {
            return known;
        }
        callers.retain(|_, of_caller| of_caller.strong_count() > 0);
        let new = Arc::new(new());
        callers.insert(caller, Arc::downgrade(&new));
        new
    }
}

impl<T> Default for OfCallers<T> {
    fn default() -> Self {
        OfCallers(Mutex::default())
    }
}

impl Service {
    /// Waits until the caller is below its limit of lists and batches, and returns a read view. The call counts until
    /// [`Admission`] is dropped. The limit applies after the read index round, so a call that waits for a distant
    /// leader delays no other.
    ///
    /// # Errors
    /// The caller is not authenticated or has too many calls waiting, or no fresh read view is possible.
    pub(crate) async fn long_call(
        &self,
        ctx: &RequestContext,
        read: ReadOptions,
    ) -> Result<(Admitted, Reading), Error> {
        let caller = *ctx.caller()?.key_hash();
        let mut limit = ctx.freshness(read).await?;
        let entered = runtime::timeout(ctx.time_left(), self.long_calls.enter(caller)).await;
        let admitted = entered.map_err(|_| UnavailableReason::Overloaded)??;
        if !limit.covers_half(self.now()) {
            limit = ctx.freshness(read).await?;
        }
        Ok((admitted, self.read_now(limit)))
    }

    /// As [`Service::admit_long_call`] with a linearizable read view; without a quorum, with this node's local records.
    pub(crate) async fn long_call_alone(&self, ctx: &RequestContext) -> Result<(Admitted, Reading), Error> {
        match self.long_call(ctx, ReadOptions::default()).await {
            Err(Error::Unavailable(UnavailableReason::NoQuorum | UnavailableReason::Deadline)) => {
                let entering = self.long_calls.enter(*ctx.caller()?.key_hash());
                let admitted =
                    runtime::timeout(ctx.time_left(), entering).await.map_err(|_| UnavailableReason::Overloaded)??;
                Ok((admitted, self.or_alone(Err(UnavailableReason::NoQuorum.into()))?))
            }
            admitted => admitted,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn caller(number: usize) -> KeyHash {
        KeyHash([number as u8; 32])
    }

    #[test]
    fn one_caller_does_not_take_all_streams_and_all_are_bounded() {
        let streams = CallerLimit::for_streams();
        let take = |number| streams.try_enter(caller(number));
        let mut held: Vec<Admitted> = (0..STREAMS_OF_CALLER_MAX).map(|_| take(1).ok().unwrap()).collect();
        assert_eq!(take(1).err(), Some(UnavailableReason::Overloaded));
        held.extend((held.len()..STREAMS_MAX).map(|nth| take(2 + nth / STREAMS_OF_CALLER_MAX).ok().unwrap()));
        let only = take(9);
        assert!(only.is_ok(), "a caller without a stream is admitted");
        assert_eq!(take(9).err(), Some(UnavailableReason::Overloaded));
        held.swap_remove(0);
        assert!(take(9).is_ok());
        drop((held, only));
        assert!(take(1).is_ok());
        assert_eq!(streams.of_caller.0.lock().len(), 1, "callers without streams are removed from the map");
    }

    #[test]
    fn lists_of_one_caller_wait_for_each_other_and_not_for_those_of_others() {
        let calls = CallerLimit::for_long_calls();
        let enter = |number| calls.enter(caller(number)).now_or_never().map(|entered| entered.ok().unwrap());
        let mut held: Vec<Admitted> = (0..LONG_CALLS_OF_CALLER_MAX).map(|_| enter(1).unwrap()).collect();
        assert!(enter(1).is_none());
        assert!(enter(2).is_some());
        held.pop();
        assert!(enter(1).is_some());
    }
}
