//! Runs RSA and other slow algorithms beside the node's own threads, so that they delay neither Raft nor fast calls.

use super::caller_access::CallerAccess;
use super::{Admitted, AgeLimit, CallerLimit, ReadOptions, Reading, Service};
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::private;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::Caller;
use claviger_core::secret::SecretBytes;
use claviger_env::runtime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Items of a batch or a stream after which the thread is given back. Four RSA decryptions of 4096 bits take about 20 ms.
const ITEMS_PER_TURN: usize = 4;

pub(crate) struct Workers {
    /// Lets only a few calls of each caller into the queue of `threads`, so that callers take turns.
    callers: CallerLimit,
    threads: Arc<Semaphore>,
    /// A thread of its own, because a new RSA key takes as long as a thousand signatures.
    generator: Arc<Semaphore>,
}

/// A reserved worker thread, with a read index that is fresh enough for a long computation.
pub(super) struct Worker {
    service: Arc<Service>,
    caller: Caller,
    limit: AgeLimit,
    places: (Admitted, OwnedSemaphorePermit),
}

impl Workers {
    /// Uses half of the processors, and leaves the rest to all other work.
    pub(crate) fn new() -> Self {
        let threads = std::thread::available_parallelism().map_or(1, |count| count.get().div_ceil(2));
        Workers {
            callers: CallerLimit::new(Semaphore::MAX_PERMITS, 2 * threads),
            threads: Arc::new(Semaphore::new(threads)),
            generator: Arc::new(Semaphore::new(1)),
        }
    }

    /// `Overloaded` if the generation cannot begin within `wait`.
    pub(crate) async fn generate_rsa(&self, algorithm: Algorithm, wait: Duration) -> Result<SecretBytes, Error> {
        let thread = runtime::timeout(wait, self.generator.clone().acquire_owned())
            .await
            .map_err(|_| UnavailableReason::Overloaded)?;
        let (key, _) = runtime::blocking(move || (private::generate_rsa(algorithm), thread)).await;
        Ok(key?)
    }
}

impl Worker {
    /// `Overloaded` if no thread is free within `wait`.
    pub(super) async fn reserve(
        service: &Arc<Service>,
        caller: &Caller,
        (mut limit, read): (AgeLimit, ReadOptions),
        wait: Duration,
    ) -> Result<Worker, Error> {
        let Workers { callers, threads, .. } = &service.workers;
        let places = async {
            Some((callers.enter(*caller.key_hash()).await.ok()?, threads.clone().acquire_owned().await.ok()?))
        };
        let places = runtime::timeout(wait, places).await.ok().flatten().ok_or(UnavailableReason::Overloaded)?;
        if !limit.covers_half(service.now()) {
            limit = service.freshness(ReadOptions { allow_stale_ms: 0, ..read }, service.patience()).await?;
        }
        Ok(Worker { service: service.clone(), caller: caller.clone(), limit, places })
    }

    /// The thread stays taken until `work` ends, even if the caller has left.
    pub(super) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&Reading, &CallerAccess<'_>) -> T + Send + 'static,
    ) -> (T, Reading) {
        runtime::blocking(move || {
            let (_places, reading) = (self.places, self.service.read_now(self.limit));
            let done = work(&reading, &CallerAccess::new(&self.service, &self.caller, &reading).on_worker());
            (done, reading)
        })
        .await
    }
}

/// Computes the answer of each item, a few at a time, so that other callers get their turns in between. The answers may
/// come from different read views. Also returns the items, and the age limit of the last read view.
pub(super) async fn compute_in_turns<I, T>(
    service: &Arc<Service>,
    caller: &Caller,
    (mut limit, read): (AgeLimit, ReadOptions),
    wait: Duration,
    mut items: Vec<I>,
    answer: fn(&I, &Reading, &CallerAccess<'_>) -> Result<T, Error>,
) -> (Result<Vec<Result<T, Error>>, Error>, Vec<I>, AgeLimit)
where
    I: Send + 'static,
    T: Send + 'static,
{
    let mut answers = Vec::with_capacity(items.len());
    while answers.len() < items.len() {
        let worker = match Worker::reserve(service, caller, (limit, read), wait).await {
            Ok(worker) => worker,
            Err(why) => return (Err(why), items, limit),
        };
        let turn = worker.run(move |reading, access| {
            let some = items.iter().skip(answers.len()).take(ITEMS_PER_TURN);
            answers.extend(some.map(|item| answer(item, reading, access)));
            (answers, items)
        });
        let reading;
        ((answers, items), reading) = turn.await;
        limit = reading.age_limit();
    }
    (Ok(answers), items, limit)
}
