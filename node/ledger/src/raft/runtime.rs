//! The runtime that openraft asks for, based on `claviger_env::runtime`: the same type in the daemon and in the simulator.

use claviger_env::runtime::{self, Jitter};
use claviger_env::watch;
use openraft_rt::watch::{RecvError, SendError};
use openraft_rt::{AsyncRuntime, OptionalSend, OptionalSync, Watch, WatchReceiver, WatchSender};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use std::future::Future;
use std::io;
use std::ops::{Add, AddAssign, Deref, Sub, SubAssign};
use std::time::Duration;

#[derive(Debug)]
pub(crate) struct RaftRuntime;

impl AsyncRuntime for RaftRuntime {
    type JoinError = runtime::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = runtime::JoinHandle<T>;
    type Sleep = runtime::Sleep;
    type Instant = RaftInstant;
    type TimeoutError = runtime::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = runtime::Timeout<T>;
    type ThreadLocalRng = Jitter;
    type Mpsc = TokioMpsc;
    type Watch = FairWatch;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        runtime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        runtime::sleep(duration)
    }

    fn sleep_until(deadline: RaftInstant) -> Self::Sleep {
        runtime::sleep_until(deadline.0)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        runtime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: RaftInstant, future: F) -> Self::Timeout<R, F> {
        runtime::timeout_at(deadline.0, future)
    }

    fn is_panic(error: &Self::JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> Jitter {
        Jitter
    }

    fn new(_threads: usize) -> Self {
        RaftRuntime
    }

    /// # Panics
    /// Always: the node already runs inside a runtime and never starts one.
    fn block_on<F: Future<Output = T>, T>(&mut self, _future: F) -> T {
        panic!("block_on is not supported: the node already runs inside a runtime")
    }

    /// Runs `f` directly on the current thread. A simulation must not use other threads, and this crate never blocks.
    async fn spawn_blocking<F, T>(f: F) -> Result<T, io::Error>
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        Ok(f())
    }
}

/// [`runtime::Instant`] with openraft's trait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftInstant(runtime::Instant);

impl openraft_rt::Instant for RaftInstant {
    fn now() -> Self {
        RaftInstant(runtime::now())
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        // `+` and `-` saturate for this type, so detect an overflow by subtracting again.
        Some(*self + duration).filter(|later| *later - *self == duration)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        Some(*self - duration).filter(|earlier| *self - *earlier == duration)
    }
}

impl Add<Duration> for RaftInstant {
    type Output = RaftInstant;
    fn add(self, d: Duration) -> RaftInstant {
        RaftInstant(self.0 + d)
    }
}

impl AddAssign<Duration> for RaftInstant {
    fn add_assign(&mut self, d: Duration) {
        self.0 += d;
    }
}

impl Sub<Duration> for RaftInstant {
    type Output = RaftInstant;
    fn sub(self, d: Duration) -> RaftInstant {
        RaftInstant(self.0 - d)
    }
}

impl SubAssign<Duration> for RaftInstant {
    fn sub_assign(&mut self, d: Duration) {
        self.0 -= d;
    }
}

impl Sub<RaftInstant> for RaftInstant {
    type Output = Duration;
    fn sub(self, earlier: RaftInstant) -> Duration {
        self.0 - earlier.0
    }
}

/// [`watch`] with openraft's traits.
pub(crate) struct FairWatch;

pub(crate) struct FairSender<T>(watch::Sender<T>);
pub(crate) struct FairReceiver<T>(watch::Receiver<T>);
pub(crate) struct FairRef<'a, T>(watch::Ref<'a, T>);

impl<T> Clone for FairSender<T> {
    fn clone(&self) -> Self {
        FairSender(self.0.clone())
    }
}

impl<T> Clone for FairReceiver<T> {
    fn clone(&self) -> Self {
        FairReceiver(self.0.clone())
    }
}

impl<T> Deref for FairRef<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

impl Watch for FairWatch {
    type Sender<T: OptionalSend + OptionalSync> = FairSender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = FairReceiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = FairRef<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (FairSender<T>, FairReceiver<T>) {
        let (tx, rx) = watch::channel(init);
        (FairSender(tx), FairReceiver(rx))
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<FairWatch, T> for FairSender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.0.send(value).map_err(SendError)
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        self.0.modify_and_notify_if_changed(modify)
    }

    fn borrow_watched(&self) -> FairRef<'_, T> {
        FairRef(self.0.borrow())
    }

    fn subscribe(&self) -> FairReceiver<T> {
        FairReceiver(self.0.subscribe())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<FairWatch, T> for FairReceiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        self.0.changed().await.map_err(|_| RecvError(()))
    }

    fn borrow_watched(&self) -> FairRef<'_, T> {
        FairRef(self.0.borrow())
    }

    fn borrow_and_update(&mut self) -> FairRef<'_, T> {
        FairRef(self.0.borrow_and_update())
    }
}
