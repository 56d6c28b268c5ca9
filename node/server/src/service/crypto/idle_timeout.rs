//! Drops a stream whose caller neither sends nor reads for too long, so that it no longer counts towards the limits.
//! The next poll returns the error.

use claviger_core::error::Error;
use claviger_env::runtime::{self, Instant, JoinHandle};
use futures_util::{Stream, StreamExt};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

type BoxedResultStream<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

/// The instant since which the stream has been waiting for its caller; none while it is not waiting.
#[derive(Clone)]
pub(crate) struct IdleTimer(Arc<Mutex<Option<Instant>>>);

impl IdleTimer {
    pub(crate) fn start() -> Self {
        IdleTimer(Arc::new(Mutex::new(Some(runtime::now()))))
    }

    pub(crate) fn reset(&self) {
        *self.0.lock() = Some(runtime::now());
    }

    /// Stops the timer until the next reset: the stream is not waiting for its caller.
    pub(crate) fn pause(&self) {
        *self.0.lock() = None;
    }

    fn idle_since(&self) -> Instant {
        self.0.lock().unwrap_or_else(runtime::now)
    }
}

/// A stream that is dropped if it is idle for too long. Must be created inside a running runtime.
pub(crate) struct IdleTimeoutStream<T> {
    shared: Arc<Mutex<IdleStreamState<T>>>,
    idle_timer: IdleTimer,
    /// The error that is returned after the stream was dropped.
    error: Error,
    watchdog: JoinHandle<()>,
}

struct IdleStreamState<T> {
    /// None once the stream was dropped.
    inner: Option<BoxedResultStream<T>>,
    waker: Option<Waker>,
    timed_out: bool,
}

impl<T: Send + 'static> IdleTimeoutStream<T> {
    pub(crate) fn new(
        inner: impl Stream<Item = Result<T, Error>> + Send + 'static,
        idle_timer: IdleTimer,
        idle_max: Duration,
        error: Error,
    ) -> Self {
        let shared =
            Arc::new(Mutex::new(IdleStreamState { inner: Some(Box::pin(inner)), waker: None, timed_out: false }));
        let watchdog = runtime::spawn(drop_stream_when_idle(shared.clone(), idle_timer.clone(), idle_max));
        IdleTimeoutStream { shared, idle_timer, error, watchdog }
    }
}

async fn drop_stream_when_idle<T>(shared: Arc<Mutex<IdleStreamState<T>>>, idle_timer: IdleTimer, idle_max: Duration) {
    loop {
        let due = idle_timer.idle_since() + idle_max;
        if due <= runtime::now() {
            break;
        }
        runtime::sleep_until(due).await;
    }

    let (inner, waker) = {
        let mut shared = shared.lock();
        shared.timed_out = shared.inner.is_some();
        (shared.inner.take(), shared.waker.take())
    };

    // Drop the stream outside the lock, because dropping it writes an audit record.
    drop(inner);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<T> Stream for IdleTimeoutStream<T> {
    type Item = Result<T, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut shared = self.shared.lock();
        let Some(inner) = &mut shared.inner else {
            let timed_out = std::mem::take(&mut shared.timed_out);
            return Poll::Ready(timed_out.then(|| Err(self.error.clone())));
        };

        self.idle_timer.reset();
        let polled = inner.poll_next_unpin(cx);
        match &polled {
            Poll::Ready(Some(_)) => {}
            Poll::Ready(None) => shared.inner = None,
            Poll::Pending => shared.waker = Some(cx.waker().clone()),
        }
        polled
    }
}

impl<T> Drop for IdleTimeoutStream<T> {
    fn drop(&mut self) {
        self.watchdog.abort();
        // The watchdog task may keep `shared` alive a little longer.
        let inner = self.shared.lock().inner.take();
        drop(inner);
    }
}
