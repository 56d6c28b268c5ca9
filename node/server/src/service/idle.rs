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

type Inner<T> = Pin<Box<dyn Stream<Item = Result<T, Error>> + Send>>;

/// The instant since which the stream has been waiting for its caller; none while it is not waiting.
#[derive(Clone)]
pub(crate) struct Touched(Arc<Mutex<Option<Instant>>>);

impl Touched {
    pub(crate) fn now() -> Self {
        Touched(Arc::new(Mutex::new(Some(runtime::now()))))
    }

    pub(crate) fn touch(&self) {
        *self.0.lock() = Some(runtime::now());
    }

    /// Stops the timer until the next reset: the stream is not waiting for its caller.
    pub(crate) fn rest(&self) {
        *self.0.lock() = None;
    }

    fn at(&self) -> Instant {
        self.0.lock().unwrap_or_else(runtime::now)
    }
}

/// A stream that is dropped if it is idle for too long. Must be created inside a running runtime.
pub(crate) struct Watched<T> {
    shared: Arc<Mutex<Shared<T>>>,
    touched: Touched,
    /// The error that is returned after the stream was dropped.
    why: Error,
    watch: JoinHandle<()>,
}

struct Shared<T> {
    /// None once the stream was dropped.
    inner: Option<Inner<T>>,
    waker: Option<Waker>,
    late: bool,
}

impl<T: Send + 'static> Watched<T> {
    pub(crate) fn new(
        inner: impl Stream<Item = Result<T, Error>> + Send + 'static,
        touched: Touched,
        idle_max: Duration,
        why: Error,
    ) -> Self {
        let shared = Arc::new(Mutex::new(Shared { inner: Some(Box::pin(inner)), waker: None, late: false }));
        let watch = runtime::spawn(watch(shared.clone(), touched.clone(), idle_max));
        Watched { shared, touched, why, watch }
    }
}

async fn watch<T>(shared: Arc<Mutex<Shared<T>>>, touched: Touched, idle_max: Duration) {
    loop {
        let due = touched.at() + idle_max;
        if due <= runtime::now() {
            break;
        }
        runtime::sleep_until(due).await;
    }
    let (inner, waker) = {
        let mut shared = shared.lock();
        shared.late = shared.inner.is_some();
        (shared.inner.take(), shared.waker.take())
    };
    // Dropped outside the lock, because dropping it writes an audit record.
    drop(inner);
    if let Some(waker) = waker {
        waker.wake();
    }
}

impl<T> Stream for Watched<T> {
    type Item = Result<T, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let mut shared = self.shared.lock();
        let Some(inner) = &mut shared.inner else {
            let late = std::mem::take(&mut shared.late);
            return Poll::Ready(late.then(|| Err(self.why.clone())));
        };
        self.touched.touch();
        let polled = inner.poll_next_unpin(cx);
        match &polled {
            Poll::Ready(Some(_)) => {}
            Poll::Ready(None) => shared.inner = None,
            Poll::Pending => shared.waker = Some(cx.waker().clone()),
        }
        polled
    }
}

impl<T> Drop for Watched<T> {
    fn drop(&mut self) {
        self.watch.abort();
        // The watchdog task may keep `shared` alive a little longer.
        let inner = self.shared.lock().inner.take();
        drop(inner);
    }
}
