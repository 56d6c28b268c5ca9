//! Combines answers that follow each other closely into one write. Each write costs a system call, a TLS record and a
//! wake-up at the other end, which together cost more than an encryption.
//!
//! This module buffers nothing itself. When a write is delayed, HTTP/2 keeps the bytes, and offers them again together with later
//! answers.

use std::pin::pin;
use std::task::{Context, Poll};

/// A write of at least this many bytes is never delayed. The value is half of the amount that HTTP/2 can buffer before it has to
/// write.
const HELD_BYTES_MAX: usize = 8 << 10;

/// Decides whether a write to one connection waits.
#[derive(Default)]
pub(crate) struct WriteCoalescer {
    /// The size of the last write if that write was delayed, and otherwise 0.
    bytes: usize,
}

impl WriteCoalescer {
    /// Returns true if a write of `bytes` should be delayed because more data follows. A write is delayed again only if it has grown
    /// since the last attempt. After a delay, the task is woken once all currently ready tasks have run.
    pub fn should_delay(&mut self, cx: &mut Context<'_>, bytes: usize, more_follows: impl Fn() -> bool) -> bool {
        let waits = bytes > self.bytes && bytes < HELD_BYTES_MAX && more_follows();
        self.bytes = if waits { bytes } else { 0 };
        waits && wake_after_ready_tasks(cx)
    }
}

/// Schedules the task to be woken after all currently ready tasks have run. Polling `yield_now` once has this effect.
fn wake_after_ready_tasks(cx: &mut Context<'_>) -> bool {
    matches!(pin!(tokio::task::yield_now()).poll(cx), Poll::Pending)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::future::poll_fn;

    fn is_write_delayed(coalescer: &mut WriteCoalescer, cx: &mut Context<'_>, bytes: usize, more: bool) -> bool {
        coalescer.should_delay(cx, bytes, || more)
    }

    #[tokio::test]
    async fn coalescer_waits_while_batch_grows_and_more_follows() {
        let mut coalescer = WriteCoalescer::default();
        poll_fn(|cx| {
            assert!(!is_write_delayed(&mut coalescer, cx, 100, false), "nothing follows");
            assert!(is_write_delayed(&mut coalescer, cx, 100, true) && is_write_delayed(&mut coalescer, cx, 200, true));
            assert!(!is_write_delayed(&mut coalescer, cx, 200, true), "it has not grown");
            assert!(is_write_delayed(&mut coalescer, cx, 300, true), "a completed write resets the size");
            assert!(!is_write_delayed(&mut coalescer, cx, 400, false), "nothing follows any more");
            assert!(is_write_delayed(&mut coalescer, cx, HELD_BYTES_MAX - 1, true));
            assert!(!is_write_delayed(&mut coalescer, cx, HELD_BYTES_MAX, true), "it is enough");
            Poll::Ready(())
        })
        .await;
    }

    #[tokio::test]
    async fn delayed_writer_is_woken_after_other_ready_tasks() {
        let (mut coalescer, others) = (WriteCoalescer::default(), Cell::new(0));
        let waiting = poll_fn(|cx| match is_write_delayed(&mut coalescer, cx, 100, others.get() < 2) {
            true => Poll::Pending,
            false => Poll::Ready(others.get()),
        });
        let one = async { others.set(others.get() + 1) };
        let two = async { others.set(others.get() + 1) };
        assert_eq!(futures_util::join!(waiting, one, two).0, 2);
    }
}
