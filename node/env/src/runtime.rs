//! Tasks and timers, built on tokio. The daemon and the simulator use the same functions.
//!
//! In the daemon this is plain multi-threaded tokio. In the simulator, every task of a node carries the node's
//! [`NodeContext`]: its own random stream, clock rate and offset, and a way to end all tasks at once. All code that
//! spawns tasks, sleeps or reads the time must use this module.

#![allow(clippy::disallowed_methods, reason = "all other code must use these wrappers")]

use rand_core::TryRng;
use std::convert::Infallible;
use std::future::Future;
use std::hash::{BuildHasher, RandomState};
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{self, Poll, Waker};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
pub use tokio::task::{JoinError, JoinHandle};
pub use tokio::time::error::Elapsed;
pub use tokio::time::{Sleep, Timeout};

/// The state that all tasks of a simulated node share.
pub struct NodeContext {
    id: u64,
    prng_state: AtomicU64,
    rate_ppm: i64,
    offset: Duration,
    epoch: tokio::time::Instant,
    tasks: Mutex<NodeTasks>,
    /// None while the node runs. While the node is stopped, holds the tasks to wake when it resumes.
    stopped: Mutex<Option<Vec<Waker>>>,
    starvation: Starvation,
}

/// Simulates CPU starvation. Before each step, a task is delayed by up to `us_max` microseconds with a probability of 1 in `once_in`.
/// If `once_in` is 0, tasks are never delayed.
#[derive(Default)]
struct Starvation {
    once_in: AtomicU64,
    us_max: AtomicU64,
    prng_state: AtomicU64,
}

impl Starvation {
    /// How long a task must wait before its next step, if at all.
    fn next_delay(&self) -> Option<Duration> {
        let once_in = self.once_in.load(Ordering::Relaxed);
        if once_in == 0 || !splitmix(&self.prng_state).is_multiple_of(once_in) {
            return None;
        }
        let us_max = self.us_max.load(Ordering::Relaxed).max(1);
        Some(Duration::from_micros(splitmix(&self.prng_state) % us_max))
    }
}

#[derive(Default)]
struct NodeTasks {
    dead: bool,
    handles: Vec<AbortHandle>,
}

/// A task of a node. It makes no progress while the node is stopped or starved.
struct StoppableTask<F> {
    context: Arc<NodeContext>,
    task: Pin<Box<F>>,
    delay: Option<Pin<Box<Sleep>>>,
}

impl<F: Future> Future for StoppableTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<F::Output> {
        if let Some(waiting) = &mut *self.context.stopped.lock() {
            waiting.push(cx.waker().clone());
            return Poll::Pending;
        }

        if self.delay.is_none() {
            self.delay = self.context.starvation.next_delay().map(|wait| Box::pin(tokio::time::sleep(wait)));
        }
        if let Some(wait) = &mut self.delay {
            task::ready!(wait.as_mut().poll(cx));
            self.delay = None;
        }

        self.task.as_mut().poll(cx)
    }
}

impl NodeContext {
    /// Creates the context for one run of a node. `seed` seeds the node's random stream. The node's clock starts at `offset`, and
    /// gains `rate_ppm` microseconds per second. Must be called inside a tokio runtime.
    pub fn new(id: u64, seed: u64, rate_ppm: i64, offset: Duration) -> Arc<NodeContext> {
        Arc::new(NodeContext {
            id,
            prng_state: AtomicU64::new(seed),
            rate_ppm,
            offset,
            epoch: tokio::time::Instant::now(),
            tasks: Mutex::default(),
            stopped: Mutex::new(None),
            starvation: Starvation { prng_state: AtomicU64::new(seed ^ GOLDEN_GAMMA), ..Starvation::default() },
        })
    }

    pub fn id(&self) -> u64 {
        self.id
    }

    /// Runs `future` as a task of this node. After [`NodeContext::kill`], the task never starts.
    pub fn spawn<F>(self: &Arc<Self>, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let task = StoppableTask { context: self.clone(), task: Box::pin(future), delay: None };
        let handle = tokio::spawn(CURRENT_CONTEXT.scope(self.clone(), task));

        let mut tasks = self.tasks.lock();
        if tasks.dead {
            handle.abort();
            return handle;
        }

        if tasks.handles.len() >= HANDLES_BEFORE_SWEEP {
            tasks.handles.retain(|h| !h.is_finished());
        }
        tasks.handles.push(handle.abort_handle());
        handle
    }

    /// Ends every task of the node immediately, as a power cut would.
    pub fn kill(&self) {
        let mut tasks = self.tasks.lock();
        tasks.dead = true;
        tasks.handles.drain(..).for_each(|h| h.abort());
    }

    /// Stops every task of the node, as SIGSTOP would. Its clocks continue.
    pub fn suspend(&self) {
        self.stopped.lock().get_or_insert_default();
    }

    /// Continues the tasks of a stopped node.
    pub fn resume(&self) {
        let waiting = self.stopped.lock().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }

    /// Delays the node's tasks, as on a machine with too few CPUs. Before each step, a task is delayed by up to `us_max` microseconds
    /// with a probability of 1 in `once_in`. Set `once_in` to 0 to stop the delays.
    pub fn starve(&self, once_in: u64, us_max: u64) {
        self.starvation.us_max.store(us_max, Ordering::Relaxed);
        self.starvation.once_in.store(once_in, Ordering::Relaxed);
    }

    pub fn is_suspended(&self) -> bool {
        self.stopped.lock().is_some()
    }

    pub fn is_killed(&self) -> bool {
        self.tasks.lock().dead
    }

    /// Returns the time since the node started, measured by the node's own clock, which may run fast or slow.
    fn local_elapsed(&self) -> Duration {
        let nanos = self.epoch.elapsed().as_nanos() as i128;
        let skewed = nanos + nanos * i128::from(self.rate_ppm) / MILLION;
        Duration::from_nanos(skewed.max(0) as u64) + self.offset
    }

    /// Converts `local`, a duration on this node's stopwatch, to simulator time. Rounds up, because otherwise a task would wake too
    /// early and immediately sleep again.
    fn to_simulator_duration(&self, local: Duration) -> Duration {
        if local.is_zero() {
            return local;
        }
        let nanos = local.as_nanos().min(u128::from(u64::MAX)) as i128;
        let rate = MILLION + i128::from(self.rate_ppm);
        Duration::from_nanos(((nanos * MILLION + rate - 1) / rate) as u64)
    }
}

/// A point in time on this node's stopwatch. Do not compare instants of different nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant(Duration);

impl Instant {
    /// Time from `earlier` to this instant; zero if `earlier` is later.
    pub fn since(self, earlier: Instant) -> Duration {
        self.0.saturating_sub(earlier.0)
    }

    /// Time until this instant; zero if it has passed.
    pub fn remaining(self) -> Duration {
        self.since(now())
    }
}

impl Add<Duration> for Instant {
    type Output = Instant;
    fn add(self, d: Duration) -> Instant {
        Instant(self.0.saturating_add(d))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, d: Duration) {
        *self = *self + d;
    }
}

impl Sub<Duration> for Instant {
    type Output = Instant;
    fn sub(self, d: Duration) -> Instant {
        Instant(self.0.saturating_sub(d))
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, d: Duration) {
        *self = *self - d;
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;
    fn sub(self, earlier: Instant) -> Duration {
        self.since(earlier)
    }
}

/// The current time on this node's stopwatch.
pub fn now() -> Instant {
    let since_start = match current_context() {
        Some(context) => context.local_elapsed(),
        None => process_epoch().elapsed(),
    };
    Instant(since_start + STOPWATCH_INITIAL_VALUE)
}

/// Runs `future` as a task of the caller's node.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    // Box the future. Otherwise tokio's generic task code would be compiled again for each caller.
    let future: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(future);

    match current_context() {
        Some(context) => context.spawn(future),
        None => tokio::spawn(future),
    }
}

/// Waits for `duration` on this node's stopwatch.
pub fn sleep(duration: Duration) -> Sleep {
    tokio::time::sleep(to_simulator_duration(duration))
}

/// Waits until this node's stopwatch shows `instant`.
pub fn sleep_until(instant: Instant) -> Sleep {
    sleep(instant.remaining())
}

/// Polls `future` for at most `duration` on this node's stopwatch.
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    tokio::time::timeout(to_simulator_duration(duration), future)
}

/// Polls `future` until this node's stopwatch shows `instant`. The future is polled at least once.
pub fn timeout_at<F: Future>(instant: Instant, future: F) -> Timeout<F> {
    timeout(instant.remaining(), future)
}

/// Runs a long computation on another thread, so that it does not delay any task. A simulated node runs it on the calling thread.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    if current_context().is_some() {
        return work();
    }
    match tokio::task::spawn_blocking(work).await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(done) => done,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The work was cancelled because the runtime is shutting down. Wait here until the runtime drops this task too.
        Err(Err(_)) => std::future::pending().await,
    }
}

/// Runs `work` in parallel, once per CPU, on up to `threads_max` threads. Blocks until all threads have returned. A simulated node
/// runs `work` once, on the calling thread.
pub fn run_on_all_processors<T: Send>(threads_max: usize, work: impl Fn() -> T + Sync) -> Vec<T> {
    if current_context().is_some() {
        return vec![work()];
    }

    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(threads_max);
    std::thread::scope(|scope| {
        // If the system refuses to start a thread, the remaining threads do that thread's share of the work.
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, &work).ok();
        let others: Vec<_> = (1..threads).filter_map(spawn).collect();
        let own = work();

        let joined =
            others.into_iter().map(|other| other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        joined.chain([own]).collect()
    })
}

pub async fn yield_now() {
    tokio::task::yield_now().await;
}

/// Returns the context of the simulated node that runs the current task. Returns None in the daemon.
pub fn current_context() -> Option<Arc<NodeContext>> {
    CURRENT_CONTEXT.try_with(Arc::clone).ok()
}

/// A random number to spread retries and elections. Not for secrets: use [`crate::entropy`].
pub fn jitter() -> u64 {
    match current_context() {
        Some(context) => splitmix(&context.prng_state),
        None => splitmix(PROCESS_PRNG_STATE.get_or_init(|| AtomicU64::new(RandomState::new().hash_one(0_u8)))),
    }
}

/// [`jitter`] as a random generator, for libraries that need one. Not for secrets.
pub struct Jitter;

impl TryRng for Jitter {
    type Error = Infallible;
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok((jitter() >> 32) as u32)
    }
    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(jitter())
    }
    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Infallible> {
        for chunk in out.chunks_mut(8) {
            let bytes = jitter().to_le_bytes();
            chunk.copy_from_slice(&bytes[..chunk.len()]);
        }
        Ok(())
    }
}

fn to_simulator_duration(local: Duration) -> Duration {
    current_context().map_or(local, |context| context.to_simulator_duration(local))
}

fn process_epoch() -> tokio::time::Instant {
    *PROCESS_EPOCH.get_or_init(tokio::time::Instant::now)
}

/// SplitMix64 (Steele, Lea and Flood, 2014).
fn splitmix(state: &AtomicU64) -> u64 {
    let mut z = state.fetch_add(GOLDEN_GAMMA, Ordering::Relaxed).wrapping_add(GOLDEN_GAMMA);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

tokio::task_local! { static CURRENT_CONTEXT: Arc<NodeContext>; }

static PROCESS_EPOCH: OnceLock<tokio::time::Instant> = OnceLock::new();
static PROCESS_PRNG_STATE: OnceLock<AtomicU64> = OnceLock::new();

/// Initial value of a stopwatch, so that subtracting a lease from an early instant does not go below zero.
const STOPWATCH_INITIAL_VALUE: Duration = Duration::from_secs(3_600);
/// When a node has this many task handles, the handles of finished tasks are removed.
const HANDLES_BEFORE_SWEEP: usize = 512;
const MILLION: i128 = 1_000_000;
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;

#[cfg(test)]
mod tests {
    use super::*;

    fn run_with_paused_time(future: impl Future<Output = ()>) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true).build().unwrap().block_on(future);
    }

    #[test]
    fn fast_clock_sleeps_for_less_simulator_time() {
        run_with_paused_time(async {
            let fast = NodeContext::new(1, 0, 100_000, Duration::from_secs(7));
            let start = tokio::time::Instant::now();
            let local = fast.spawn(async {
                let before = now();
                sleep(Duration::from_secs(11)).await;
                now() - before
            });
            let local = local.await.unwrap();
            assert_eq!(start.elapsed().as_millis(), 10_000);
            assert_eq!(local.as_millis(), 11_000);
        });
    }

    #[test]
    fn sleep_until_never_wakes_early() {
        run_with_paused_time(async {
            for rate in [-20_000, -777, 0, 333, 19_999] {
                let node = NodeContext::new(1, 0, rate, Duration::from_nanos(7));
                let early = node.spawn(async {
                    let mut early = 0;
                    for n in 1..500 {
                        let instant = now() + Duration::from_nanos(n * 1_237_771);
                        sleep_until(instant).await;
                        early += u64::from(now() < instant);
                    }
                    early
                });
                assert_eq!(early.await.unwrap(), 0, "{rate}");
            }
        });
    }

    #[test]
    fn killed_node_runs_no_more_tasks() {
        run_with_paused_time(async {
            let node = NodeContext::new(1, 0, 0, Duration::ZERO);
            let counted = Arc::new(AtomicU64::new(0));
            let inner = counted.clone();
            let outer = node.spawn(async move {
                loop {
                    let inner = inner.clone();
                    spawn(async move { inner.fetch_add(1, Ordering::Relaxed) });
                    sleep(Duration::from_millis(10)).await;
                }
            });
            sleep(Duration::from_millis(95)).await;
            node.kill();
            assert!(outer.await.unwrap_err().is_cancelled());
            let at_death = counted.load(Ordering::Relaxed);
            assert_eq!(at_death, 10);
            assert!(node.spawn(async {}).await.unwrap_err().is_cancelled());
            sleep(Duration::from_secs(1)).await;
            assert_eq!(counted.load(Ordering::Relaxed), at_death);
        });
    }

    #[test]
    fn suspended_node_runs_no_tasks_until_resumed() {
        run_with_paused_time(async {
            let node = NodeContext::new(1, 0, 0, Duration::ZERO);
            let counted = Arc::new(AtomicU64::new(0));
            let inner = counted.clone();
            let ticking = node.spawn(async move {
                for _ in 0..10 {
                    sleep(Duration::from_millis(10)).await;
                    inner.fetch_add(1, Ordering::Relaxed);
                }
                now()
            });
            sleep(Duration::from_millis(35)).await;
            node.suspend();
            sleep(Duration::from_secs(60)).await;
            assert_eq!(counted.load(Ordering::Relaxed), 3);
            node.resume();
            let late = ticking.await.unwrap() - Instant(STOPWATCH_INITIAL_VALUE);
            assert_eq!((counted.load(Ordering::Relaxed), late.as_secs()), (10, 60));
        });
    }

    #[test]
    fn starved_node_finishes_its_tasks_later() {
        run_with_paused_time(async {
            let steps = |us_max| {
                let node = NodeContext::new(1, 3, 0, Duration::ZERO);
                node.starve(4, us_max);
                node.spawn(async {
                    let before = now();
                    for _ in 0..100 {
                        sleep(Duration::from_millis(1)).await;
                    }
                    (now() - before).as_millis()
                })
            };
            let (free, starved) = (steps(1).await.unwrap(), steps(1_000_000).await.unwrap());
            assert!(starved > free + 1_000, "{free} {starved}");
        });
    }

    #[test]
    fn equal_seeds_give_equal_jitter() {
        run_with_paused_time(async {
            let draw = |seed| {
                let node = NodeContext::new(1, seed, 0, Duration::ZERO);
                node.spawn(async { [jitter(), jitter(), jitter()] })
            };
            let (a, b, c) = (draw(5).await.unwrap(), draw(5).await.unwrap(), draw(6).await.unwrap());
            assert_eq!(a, b);
            assert_ne!(a, c);
        });
    }
}
