//! Runs RSA and other slow algorithms on separate threads, so that they delay neither Raft nor fast calls.

use super::caller_access::CallerAccess;
use crate::key_cache::HsmMessageKeys;
use crate::service::request::caller_limit::CallsMax;
use crate::service::{
    Admission, AgeLimit, CallerLimit, PerCaller, ReadOptions, ReadView, RequestContext, Service, continues_when_cut_off,
};
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::{private, sha256};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::{KeyHash, Segment};
use claviger_core::policy::Caller;
use claviger_core::secret::SecretBytes;
use claviger_env::runtime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A batch or a stream releases its thread after this many items. Four 4096-bit RSA decryptions take about 20 ms.
const ITEMS_PER_TURN: usize = 4;

pub(crate) struct WorkerPool {
    /// Lets only a few calls of each caller into the queue of `threads`, so that callers take turns.
    callers: CallerLimit,
    threads: Arc<Semaphore>,
    /// RSA key generation has its own thread, because generating one key takes as long as a thousand signatures.
    generator: Arc<Semaphore>,
    /// Lets only one key of each tenant into the queue of `generator`, so that tenants take turns.
    generating_tenants: PerCaller<Semaphore>,
}

/// A reserved worker thread, with a read index that is fresh enough for a long computation.
pub(in crate::service) struct ReservedWorker {
    service: Arc<Service>,
    caller: Caller,
    limit: AgeLimit,
    permits: (Admission, OwnedSemaphorePermit),
}

/// The maximum age of the records that slow work may use.
#[derive(Clone, Copy)]
pub(in crate::service) struct Freshness {
    /// The age limit from the caller's last read index round.
    pub limit: AgeLimit,
    /// The options for a new read index round. One is needed if waiting for a thread has used up half of `limit`.
    pub read: ReadOptions,
    pub continues_when_cut_off: bool,
}

impl Freshness {
    pub(in crate::service) fn for_call(ctx: &RequestContext, limit: AgeLimit, read: ReadOptions) -> Freshness {
        Freshness { limit, read, continues_when_cut_off: continues_when_cut_off(ctx.operation()) }
    }
}

pub(super) struct WorkerAnswers<I, T> {
    /// One answer for each item, or the reason why no worker could be reserved.
    pub answers: Result<Vec<Result<T, Error>>, Error>,
    pub items: Vec<I>,
    /// The age limit of the last read view.
    pub limit: AgeLimit,
}

impl WorkerPool {
    /// Uses half of the processors, and leaves the rest to all other work.
    pub(crate) fn new() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, |count| count.get().div_ceil(2));
        WorkerPool {
            callers: CallerLimit::new(CallsMax {
                per_key: 2 * threads,
                per_id: 2 * threads,
                node: Semaphore::MAX_PERMITS,
            }),
            threads: Arc::new(Semaphore::new(threads)),
            generator: Arc::new(Semaphore::new(1)),
            generating_tenants: PerCaller::default(),
        }
    }

    /// Generates an RSA key. Fails with `Overloaded` if the generation cannot begin within `wait`.
    pub(crate) async fn generate_rsa(
        &self,
        tenant: &Segment,
        algorithm: Algorithm,
        wait: Duration,
    ) -> Result<SecretBytes, Error> {
        let tenant = KeyHash(sha256(&[tenant.as_str().as_bytes()]).0);
        let queue = self.generating_tenants.get_or_create(tenant, || Semaphore::new(1));

        let permits = async { (queue.acquire_owned().await, self.generator.clone().acquire_owned().await) };
        let permits = runtime::timeout(wait, permits).await.map_err(|_| UnavailableReason::Overloaded)?;

        let (key, _) = runtime::run_blocking(move || (private::generate_rsa(algorithm), permits)).await;
        Ok(key?)
    }
}

impl ReservedWorker {
    /// Reserves a worker thread. Fails with `Overloaded` if no thread becomes free within `wait`.
    pub(in crate::service) async fn reserve(
        service: &Arc<Service>,
        caller: &Caller,
        freshness: Freshness,
        wait: Duration,
    ) -> Result<ReservedWorker, Error> {
        let WorkerPool { callers, threads, .. } = &service.workers;
        let permits =
            async { Some((callers.await_admission(caller).await.ok()?, threads.clone().acquire_owned().await.ok()?)) };
        let permits = runtime::timeout(wait, permits).await.ok().flatten().ok_or(UnavailableReason::Overloaded)?;

        let mut limit = freshness.limit;
        if !limit.has_half_of_max_age_left(service.boottime()) {
            let read = ReadOptions { allow_stale_ms: 0, ..freshness.read };
            let timeouts = service.default_read_timeouts();
            limit = if freshness.continues_when_cut_off {
                service.await_freshness_unless_cut_off(read, timeouts).await?
            } else {
                service.await_freshness(read, timeouts).await?
            };
        }

        Ok(ReservedWorker { service: service.clone(), caller: caller.clone(), limit, permits })
    }

    /// Runs `work` on the reserved thread. The thread stays reserved until `work` ends, even if the caller has disconnected.
    pub(in crate::service) async fn run_on_blocking_thread<T: Send + 'static>(
        self,
        hsm_keys: HsmMessageKeys,
        work: impl FnOnce(&ReadView, &CallerAccess<'_>) -> T + Send + 'static,
    ) -> (T, ReadView) {
        runtime::run_blocking(move || {
            let _permits = self.permits;
            let read_view = self.service.current_read_view(self.limit);
            let access = CallerAccess::new(&self.service, &self.caller, &read_view, &hsm_keys);
            let output = work(&read_view, &access.allowing_slow_operations());
            (output, read_view)
        })
        .await
    }
}

/// Computes the answer of each item, a few at a time, so that other callers get their turns in between. The answers may
/// come from different read views.
pub(super) async fn compute_items_on_workers<I, T>(
    service: &Arc<Service>,
    caller: &Caller,
    mut freshness: Freshness,
    wait: Duration,
    hsm_keys: &HsmMessageKeys,
    mut items: Vec<I>,
    answer: fn(&I, &ReadView, &CallerAccess<'_>) -> Result<T, Error>,
) -> WorkerAnswers<I, T>
where
    I: Send + 'static,
    T: Send + 'static,
{
    let mut answers = Vec::with_capacity(items.len());
    while answers.len() < items.len() {
        let worker = match ReservedWorker::reserve(service, caller, freshness, wait).await {
            Ok(worker) => worker,
            Err(error) => return WorkerAnswers { answers: Err(error), items, limit: freshness.limit },
        };

        let turn = worker.run_on_blocking_thread(hsm_keys.clone(), move |read_view, access| {
            let turn_items = items.iter().skip(answers.len()).take(ITEMS_PER_TURN);
            answers.extend(turn_items.map(|item| answer(item, read_view, access)));
            (answers, items)
        });
        let read_view;
        ((answers, items), read_view) = turn.await;
        freshness.limit = read_view.age_limit();
    }

    WorkerAnswers { answers: Ok(answers), items, limit: freshness.limit }
}
