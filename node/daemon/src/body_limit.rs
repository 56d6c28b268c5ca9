//! Limits on request bodies. Each part of a message must arrive before a timeout. Long messages and long responses count against a
//! byte budget, both per node and per caller, until the response has been sent. These limits stop a caller that never finishes a
//! message, or never reads a response, from filling the memory or locking out other callers.

use crate::shares::{Holder, ShareRules, Shares};
use bytes::Bytes;
use claviger_server::service::Service;
use hyper::body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Sleep, sleep};
use tonic::Status;

/// The next [`PART_BYTES`] of a message must arrive within this time, in milliseconds.
const PART_MS_MAX: u64 = 30_000;
/// The timeout restarts after each part of this length, so that a long message can arrive over a slow connection.
const PART_BYTES: usize = 256 << 10;
/// Maximum total size of long messages that a node has not answered yet. One certificate may use half of this budget.
const LONG_BYTES_MAX: usize = 256 << 20;
/// Maximum total size of long responses that wait to be sent: per node, and per certificate. A long response counts here only if
/// its request was short, as when a caller asks for a long list.
const ANSWERS_BYTES_MAX: usize = 256 << 20;
const ANSWERS_BYTES_PER_KEY_MAX: usize = 32 << 20;
/// A message or response of up to this many bytes counts as short. A short message or response is never rejected because of load
/// from other callers. The messages of an encryption are always short.
pub const SHORT_BYTES: usize = 128 << 10;

/// Counts the bytes of long messages or answers in flight.
pub struct ByteBudget(Shares);

impl ByteBudget {
    pub fn for_requests(service: Option<Arc<Service>>) -> Arc<ByteBudget> {
        ByteBudget::new(LONG_BYTES_MAX, LONG_BYTES_MAX / 2, service)
    }

    pub fn for_responses(service: Option<Arc<Service>>) -> Arc<ByteBudget> {
        ByteBudget::new(ANSWERS_BYTES_MAX, ANSWERS_BYTES_PER_KEY_MAX, service)
    }

    fn new(total_max: usize, per_key_max: usize, service: Option<Arc<Service>>) -> Arc<ByteBudget> {
        let rules = ShareRules { total_max, per_key_max: Some(per_key_max), reserved_per_key: 0 };
        Arc::new(ByteBudget(Shares::new(rules, service)))
    }
}

/// Counts the bytes of one message or response in a [`ByteBudget`] until the reservation is dropped.
pub struct ByteReservation {
    holder: Holder,
    budget: Arc<ByteBudget>,
    bytes: AtomicUsize,
}

impl ByteReservation {
    pub fn new(holder: Holder, budget: Arc<ByteBudget>) -> Self {
        ByteReservation { holder, budget, bytes: AtomicUsize::new(0) }
    }

    /// Grows the reservation to `bytes`, the length so far. Returns false if the budget has no room for that.
    pub fn grow_to_and_check_fit(&self, bytes: usize) -> bool {
        let so_far = self.bytes.load(Ordering::Relaxed);
        let fits = self.budget.0.try_take(&self.holder, so_far, bytes - so_far).is_ok();
        if fits {
            self.bytes.store(bytes, Ordering::Relaxed);
        }
        fits
    }

    pub fn has_reserved_bytes(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > 0
    }
}

impl Drop for ByteReservation {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        if bytes > 0 {
            self.budget.0.release(&self.holder, bytes);
        }
    }
}

/// Wraps the body of a non-streaming request, and enforces the timeout and the byte budget.
pub struct BodyLimit {
    body: tonic::body::Body,
    /// Fires when the next part is late. None until a read has to wait, because most messages arrive together with their headers.
    part_deadline: Option<Pin<Box<Sleep>>>,
    bytes: usize,
    /// Offset at which the next part begins, in bytes.
    next_part: usize,
    reservation: Arc<ByteReservation>,
}

impl BodyLimit {
    pub fn new(body: tonic::body::Body, reservation: Arc<ByteReservation>) -> Self {
        BodyLimit { body, part_deadline: None, bytes: 0, next_part: PART_BYTES, reservation }
    }

    fn count_bytes_against_budget(&mut self, bytes: usize) -> Result<(), Status> {
        self.bytes += bytes;
        if self.bytes >= self.next_part {
            self.next_part = self.bytes + PART_BYTES;
            self.part_deadline = None;
        }

        if self.bytes > SHORT_BYTES && !self.reservation.grow_to_and_check_fit(self.bytes) {
            return Err(Status::resource_exhausted("this node is receiving too many long messages; try again"));
        }
        Ok(())
    }

    fn poll_part_deadline(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let late = self.part_deadline.get_or_insert_with(|| Box::pin(sleep(Duration::from_millis(PART_MS_MAX))));
        ready!(late.as_mut().poll(cx));
        Poll::Ready(Status::deadline_exceeded("the request was not received completely in time"))
    }
}

impl Body for BodyLimit {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => self.poll_part_deadline(cx).map(|late| Some(Err(late))),
            Poll::Ready(Some(Ok(frame))) => {
                let taken = self.count_bytes_against_budget(frame.data_ref().map_or(0, Bytes::len));
                Poll::Ready(Some(taken.map(|()| frame)))
            }
            end @ Poll::Ready(_) => end,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_core::name::Digest;
    use futures_util::{StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};
    use tonic::Code;

    /// A message whose first parts arrive at once, and whose rest never arrives.
    fn stalled_body(key: u8, parts: &[usize], budget: &Arc<ByteBudget>) -> BodyLimit {
        let frames: Vec<_> = parts.iter().map(|n| Ok::<_, Status>(Frame::data(Bytes::from(vec![0; *n])))).collect();
        let body = StreamBody::new(stream::iter(frames).chain(stream::pending()));
        BodyLimit::new(
            tonic::body::Body::new(body),
            Arc::new(ByteReservation::new(Holder::of_key(Digest([key; 32])), budget.clone())),
        )
    }

    async fn next_frame_len(message: &mut BodyLimit) -> Result<usize, Code> {
        let frame = message.frame().await.expect("it does not end");
        frame.map(|frame| frame.into_data().unwrap().len()).map_err(|status| status.code())
    }

    #[tokio::test(start_paused = true)]
    async fn refuses_a_message_that_stalls() {
        let (budget, since) = (ByteBudget::for_requests(None), tokio::time::Instant::now());
        let mut message = stalled_body(1, &[1], &budget);
        assert_eq!(
            (next_frame_len(&mut message).await, next_frame_len(&mut message).await),
            (Ok(1), Err(Code::DeadlineExceeded))
        );
        assert_eq!(since.elapsed(), Duration::from_millis(PART_MS_MAX));
    }

    /// One part every 20 seconds.
    #[tokio::test(start_paused = true)]
    async fn long_message_may_arrive_over_a_slow_connection() {
        let parts = stream::unfold((), |()| async {
            sleep(Duration::from_millis(PART_MS_MAX / 3 * 2)).await;
            Some((Ok::<_, Status>(Frame::data(Bytes::from(vec![0; PART_BYTES]))), ()))
        });
        let body = tonic::body::Body::new(StreamBody::new(parts));
        let mut message = BodyLimit::new(
            body,
            Arc::new(ByteReservation::new(Holder::of_key(Digest([1; 32])), ByteBudget::for_requests(None))),
        );
        for _ in 0..8 {
            assert_eq!(next_frame_len(&mut message).await, Ok(PART_BYTES));
        }
    }

    #[tokio::test]
    async fn refuses_long_messages_over_the_budget_but_never_short_ones() {
        let (budget, four) = (ByteBudget::for_requests(None), 4 << 20);
        let mut held = Vec::new();
        for (key, count) in [(1, 32), (2, 32)] {
            for _ in 0..count {
                let mut message = stalled_body(key, &[four], &budget);
                assert_eq!(next_frame_len(&mut message).await, Ok(four));
                held.push(message);
            }
            assert_eq!(
                next_frame_len(&mut stalled_body(key, &[four], &budget)).await,
                Err(Code::ResourceExhausted),
                "one key gets half of the budget"
            );
        }
        let mut only = stalled_body(3, &[four], &budget);
        assert_eq!(next_frame_len(&mut only).await, Ok(four), "a caller's only one is let in");
        assert_eq!(next_frame_len(&mut stalled_body(3, &[four], &budget)).await, Err(Code::ResourceExhausted));
        drop(only);
        assert_eq!(next_frame_len(&mut stalled_body(1, &[SHORT_BYTES], &budget)).await, Ok(SHORT_BYTES));
        held.truncate(1);
        assert_eq!(next_frame_len(&mut stalled_body(1, &[four], &budget)).await, Ok(four));
        let answer = held.pop().map(|message| message.reservation.clone());
        held.clear();
        assert_eq!(budget.0.taken_and_entries().0, four, "the answer of one has not left yet");
        drop(answer);
        assert_eq!(budget.0.taken_and_entries(), (0, 0), "no entry is left");
    }
}
