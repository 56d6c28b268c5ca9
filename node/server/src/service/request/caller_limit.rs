//! Limits how many costly calls one caller has in flight, so that other callers are still served. There is a limit per key, and a higher
//! limit per SPIFFE ID, because the pods of one workload have different keys.

use crate::service::{ReadOptions, ReadView, RequestContext, Service};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::KeyHash;
use claviger_core::policy::Caller;
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Limits open chunk streams. Each stream holds memory for as long as its caller keeps it open.
const STREAMS: CallsMax = CallsMax { per_key: 64, per_id: 224, node: 256 };
/// Lists and batches that run at once. Each takes as much CPU time as hundreds of encryptions.
const LONG_CALLS: CallsMax = CallsMax { per_key: 4, per_id: 64, node: Semaphore::MAX_PERMITS };
/// Limits the changes that wait for Raft. Other callers' changes queue behind them, and every read waits until their batch is applied.
const CHANGES: CallsMax = CallsMax { per_key: 128, per_id: 256, node: Semaphore::MAX_PERMITS };
/// Limits concurrent cluster status calls, which any caller may make without a right. Each call asks every node, over the connections
/// that also carry read index rounds. A node accepts up to 512 requests from one peer.
const STATUS_CALLS: CallsMax = CallsMax { per_key: 32, per_id: 64, node: 128 };
/// Audit log searches whose answers are not sent yet. Each keeps a thousand records in memory.
const SEARCHES: CallsMax = CallsMax { per_key: 16, per_id: 64, node: Semaphore::MAX_PERMITS };
/// Readers that follow a node's audit log with `ReadAudit`. Each reads every new record.
const FOLLOWERS: CallsMax = CallsMax { per_key: 16, per_id: 224, node: 256 };

/// Maximum number of concurrent calls of one kind.
#[derive(Clone, Copy)]
pub(in crate::service) struct CallsMax {
    /// The limit for one certificate or credential.
    pub per_key: usize,
    pub per_id: usize,
    /// The limit for the whole node. For calls that queue for admission, only workloads count towards this limit, so that human callers
    /// never wait behind pods.
    pub node: usize,
}

/// Limits the concurrent calls of one kind.
pub(crate) struct CallerLimit {
    max: CallsMax,
    node_wide: Arc<Semaphore>,
    per_key: PerCaller<Semaphore>,
    per_id: PerCaller<Semaphore>,
}

/// State that is shared by all calls of one caller, while there are any.
pub(crate) struct PerCaller<T>(Mutex<BTreeMap<KeyHash, Weak<T>>>);

/// A guard that counts one call towards a [`CallerLimit`] until it is dropped.
pub(crate) struct Admission {
    _key_permit: OwnedSemaphorePermit,
    _id_permit: Option<OwnedSemaphorePermit>,
    _node_permit: Option<OwnedSemaphorePermit>,
}

impl CallerLimit {
    pub(crate) fn for_streams() -> Self {
        CallerLimit::new(STREAMS)
    }

    pub(crate) fn for_long_calls() -> Self {
        CallerLimit::new(LONG_CALLS)
    }

    pub(crate) fn for_status_calls() -> Self {
        CallerLimit::new(STATUS_CALLS)
    }

    pub(crate) fn for_searches() -> Self {
        CallerLimit::new(SEARCHES)
    }

    pub(crate) fn for_followers() -> Self {
        CallerLimit::new(FOLLOWERS)
    }

    pub(in crate::service) fn new(max: CallsMax) -> Self {
        let node_wide = Arc::new(Semaphore::new(max.node));
        CallerLimit { max, node_wide, per_key: PerCaller::default(), per_id: PerCaller::default() }
    }

    /// Admits a call or refuses it, without waiting. A call is always admitted if its caller's key has no other call in flight.
    ///
    /// # Errors
    /// `Overloaded` if the key already has a call in flight, and the limit of the key, of its ID or of the node is reached.
    pub(crate) fn try_admit(&self, caller: &Caller) -> Result<Admission, UnavailableReason> {
        let of_key = self.semaphore_of_key(caller);
        let is_only = of_key.available_permits() == self.max.per_key;
        let key = of_key.try_acquire_owned().map_err(|_| UnavailableReason::Overloaded)?;

        let id = self.semaphore_of_id(caller).try_acquire_owned().ok();
        let node = id.as_ref().and_then(|_| self.node_wide.clone().try_acquire_owned().ok());
        if node.is_none() && !is_only {
            return Err(UnavailableReason::Overloaded);
        }

        Ok(Admission { _key_permit: key, _id_permit: id, _node_permit: node })
    }

    /// Waits until the caller is below its limits.
    pub(crate) async fn await_admission(&self, caller: &Caller) -> Result<Admission, UnavailableReason> {
        let stopping = |_| UnavailableReason::Stopping;
        let key = self.semaphore_of_key(caller).acquire_owned().await.map_err(stopping)?;
        let id = self.semaphore_of_id(caller).acquire_owned().await.map_err(stopping)?;

        let node = match caller.id().as_identity() {
            Some(_) => None,
            None => Some(self.node_wide.clone().acquire_owned().await.map_err(stopping)?),
        };

        Ok(Admission { _key_permit: key, _id_permit: Some(id), _node_permit: node })
    }

    /// Lets waiting calls of the same caller run first. A long call should call this between two steps.
    pub(crate) async fn yield_to_other_calls(&self, caller: &Caller) {
        drop(self.await_admission(caller).await);
    }

    fn semaphore_of_key(&self, caller: &Caller) -> Arc<Semaphore> {
        self.per_key.get_or_create(*caller.key_hash(), || Semaphore::new(self.max.per_key))
    }

    fn semaphore_of_id(&self, caller: &Caller) -> Arc<Semaphore> {
        self.per_id.get_or_create(*caller.id_hash(), || Semaphore::new(self.max.per_id))
    }
}

impl<T> PerCaller<T> {
    /// Returns the caller's state. Creates a new state if the caller has no call in flight.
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

/// The limits on calls that hold resources of the node for long.
pub(crate) struct CallLimits {
    /// Open chunk streams.
    pub streams: CallerLimit,
    /// Lists and batches in flight.
    pub long_calls: CallerLimit,
    pub changes: CallerLimit,
    /// Bytes of pipeline items on all streams of each key, and of each ID.
    pub pipeline_bytes_per_caller: PerCaller<AtomicUsize>,
    /// Each running snapshot export holds a clone, so the reference count is used to limit the number of exports.
    pub snapshot_exports: Arc<()>,
}

impl CallLimits {
    pub(crate) fn new() -> Self {
        CallLimits {
            streams: CallerLimit::for_streams(),
            long_calls: CallerLimit::for_long_calls(),
            changes: CallerLimit::new(CHANGES),
            pipeline_bytes_per_caller: PerCaller::default(),
            snapshot_exports: Arc::default(),
        }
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
        let caller = ctx.caller()?;
        let mut limit = ctx.await_freshness(read).await?;

        let admission = self.admit_long_call(ctx, caller).await?;

        // Yield, because a call may compute its answer without ever awaiting. Without the yield, all calls of one read index round would
        // run one after another, and the limit would never apply.
        runtime::yield_now().await;
        if !limit.has_half_of_max_age_left(self.boottime()) {
            limit = ctx.await_freshness(read).await?;
        }

        Ok((admission, self.current_read_view(limit)))
    }

    /// Like [`Service::admit_long_call_with_read_view`], but always asks for a linearizable read view. If there is no quorum, falls back
    /// to this node's local records.
    pub(crate) async fn admit_long_call_with_local_fallback(
        &self,
        ctx: &RequestContext,
    ) -> Result<(Admission, ReadView), Error> {
        match self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await {
            Err(Error::Unavailable(UnavailableReason::NoQuorum | UnavailableReason::Deadline)) => {
                let admission = self.admit_long_call(ctx, ctx.caller()?).await?;
                Ok((admission, self.local_view()))
            }
            admission => admission,
        }
    }

    async fn admit_long_call(&self, ctx: &RequestContext, caller: &Caller) -> Result<Admission, UnavailableReason> {
        let admitted = runtime::timeout(ctx.time_left(), self.limits.long_calls.await_admission(caller)).await;
        admitted.map_err(|_| UnavailableReason::Overloaded)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_cluster::{TestCluster, run_with_paused_clock, unseal_with_shares};
    use claviger_core::policy::Operation;
    use futures_util::FutureExt;

    fn new_caller(path: &str, key: usize) -> Caller {
        Caller::from_certificate_uris(&[format!("spiffe://d/{path}")], KeyHash([key as u8; 32])).unwrap()
    }

    fn new_service(number: usize) -> Caller {
        new_caller(&format!("claviger/service/s{number}"), number)
    }

    #[test]
    fn pods_of_one_id_leave_streams_for_others_and_each_gets_one() {
        let streams = CallerLimit::for_streams();
        let fill = |caller: Caller| (0..).map_while(|_| streams.try_admit(&caller).ok()).collect::<Vec<_>>();
        let held: Vec<_> = (0..6).map(|pod| fill(new_caller("shop", pod))).collect();
        assert_eq!(held.iter().map(Vec::len).collect::<Vec<_>>(), [64, 64, 64, 32, 1, 1]);
        assert_eq!(fill(new_caller("bank", 9)).len(), 32);
    }

    #[test]
    fn status_calls_of_pods_wait_for_their_id_and_for_all_workloads_but_people_do_not() {
        let calls = CallerLimit::for_status_calls();
        let enter = |path: &str, key| calls.await_admission(&new_caller(path, key)).now_or_never()?.ok();
        let fill = |path, keys: std::ops::Range<usize>| keys.filter_map(|key| enter(path, key)).collect::<Vec<_>>();
        let held = [fill("a", 0..80), fill("b", 80..160), fill("c", 160..240)];
        assert_eq!(held.each_ref().map(Vec::len), [64, 64, 0]);
        assert!(enter("claviger/operator/root", 255).is_some());
    }

    #[test]
    fn streams_are_limited_per_caller_and_per_node() {
        let streams = CallerLimit::for_streams();
        let take = |number| streams.try_admit(&new_service(number));
        let mut held: Vec<Admission> = (0..STREAMS.per_key).map(|_| take(1).ok().unwrap()).collect();
        assert_eq!(take(1).err(), Some(UnavailableReason::Overloaded));
        held.extend((held.len()..STREAMS.node).map(|nth| take(2 + nth / STREAMS.per_key).ok().unwrap()));
        let only = take(9);
        assert!(only.is_ok(), "a caller without a stream is admitted");
        assert_eq!(take(9).err(), Some(UnavailableReason::Overloaded));
        held.swap_remove(0);
        assert!(take(9).is_ok());
        drop((held, only));
        assert!(take(1).is_ok());
        assert_eq!(streams.per_key.0.lock().len(), 1, "callers without streams are removed from the map");
    }

    #[test]
    fn long_calls_wait_only_for_calls_of_the_same_caller() {
        let calls = CallerLimit::for_long_calls();
        let enter =
            |number| calls.await_admission(&new_service(number)).now_or_never().map(|entered| entered.ok().unwrap());
        let mut held: Vec<Admission> = (0..LONG_CALLS.per_key).map(|_| enter(1).unwrap()).collect();
        assert!(enter(1).is_none());
        assert!(enter(2).is_some());
        held.pop();
        assert!(enter(1).is_some());
    }

    #[test]
    fn administrator_seals_all_nodes_during_a_flood_of_changes_from_the_same_certificate() {
        run_with_paused_clock(async {
            let cluster = TestCluster::start_initialized_and_sealed().await;
            let node = cluster.node(1);
            unseal_with_shares(&cluster, &node).await.unwrap();

            let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SealAll);
            let mut flood = Vec::new();
            for _ in 0..CHANGES.per_key {
                flood.push(node.service().limits.changes.await_admission(ctx.caller().unwrap()).await.unwrap());
            }

            node.unsealer().seal_all(&ctx, ()).await.unwrap();
        });
    }
}
