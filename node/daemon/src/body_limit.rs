//! Limits on the bodies of requests. The next part of a message must arrive in time. The bytes of long messages and
//! long answers are limited until the answer has been sent, in all and for each certificate. So no caller can fill the
//! memory, or lock others out, with messages that never end or answers that it never reads.

use bytes::Bytes;
use claviger_core::name::Digest;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, hash_map::Entry},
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
/// The maximum bytes, in one node, of long messages whose answers were not sent yet. One certificate gets half of them.
const LONG_BYTES_MAX: usize = 256 << 20;
/// The maximum bytes of unsent long answers to short messages (lists): in one node, and for one certificate.
const ANSWERS_BYTES_MAX: usize = 256 << 20;
const ANSWERS_BYTES_OF_ONE_MAX: usize = 32 << 20;
/// Longest message or answer, in bytes, that counts as short. Short ones are never refused because of what others send.
/// Every encryption is short.
pub const SHORT_BYTES: usize = 128 << 10;

/// Counts the bytes of long messages or answers under way: in all, and by the digest of the certificate's key.
pub struct Long {
    most: usize,
    most_of_one: usize,
    counted: Mutex<(usize, HashMap<Digest, usize>)>,
}

impl Long {
    pub fn messages() -> Arc<Long> {
        Arc::new(Long { most: LONG_BYTES_MAX, most_of_one: LONG_BYTES_MAX / 2, counted: Mutex::default() })
    }

    pub fn answers() -> Arc<Long> {
        Arc::new(Long { most: ANSWERS_BYTES_MAX, most_of_one: ANSWERS_BYTES_OF_ONE_MAX, counted: Mutex::default() })
    }

    /// Counts `bytes` more of a message that now has `message_bytes` bytes. Returns false if the budget is exceeded;
    /// the bytes are counted anyway. A key's only message always fits.
    fn has_room_for(&self, key: Digest, bytes: usize, whole: usize) -> bool {
        let (all, of_one) = &mut *self.counted.lock();
        let one = of_one.entry(key).or_default();
        (*all, *one) = (*all + bytes, *one + bytes);
        *one == whole || (*all <= self.most && *one <= self.most_of_one)
    }

    fn gives_back(&self, key: Digest, bytes: usize) {
        let (all, of_one) = &mut *self.counted.lock();
        *all -= bytes;
        if let Entry::Occupied(mut one) = of_one.entry(key) {
            *one.get_mut() -= bytes;
            if *one.get() == 0 {
                one.remove();
            }
        }
    }
}

/// The bytes of one message or answer, counted in a [`ByteBudget`] until this is dropped.
pub struct Counted {
    key: Digest,
    long: Arc<Long>,
    bytes: AtomicUsize,
}

impl Counted {
    pub fn new(key: Digest, long: Arc<Long>) -> Self {
        Counted { key, long, bytes: AtomicUsize::new(0) }
    }

    /// Grows the reservation to `bytes`, the length so far. Returns false if the budget is exceeded.
    pub fn grows_to(&self, bytes: usize) -> bool {
        let more = bytes - self.bytes.swap(bytes, Ordering::Relaxed);
        self.long.has_room_for(self.key, more, bytes)
    }

    pub fn is_long(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > 0
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let bytes = *self.bytes.get_mut();
        if bytes > 0 {
            self.long.gives_back(self.key, bytes);
        }
    }
}

/// The body of a request that is not a stream.
pub struct BodyLimit {
    body: tonic::body::Body,
    /// Ends when the next part is late. None until the body had to wait: most messages arrive with their headers.
    late: Option<Pin<Box<Sleep>>>,
    bytes: usize,
    /// Offset at which the next part begins, in bytes.
    next_part: usize,
    counted: Arc<Counted>,
}

impl BodyLimit {
    pub fn new(body: tonic::body::Body, counted: Arc<Counted>) -> Self {
        BodyLimit { body, late: None, bytes: 0, next_part: PART_BYTES, counted }
    }

    fn takes(&mut self, bytes: usize) -> Result<(), Status> {
        self.bytes += bytes;
        if self.bytes >= self.next_part {
            (self.next_part, self.late) = (self.bytes + PART_BYTES, None);
        }
        match self.bytes <= SHORT_BYTES || self.counted.grows_to(self.bytes) {
            true => Ok(()),
            false => Err(Status::resource_exhausted("this node is receiving too many long messages; try again")),
        }
    }

    fn waited(&mut self, cx: &mut Context<'_>) -> Poll<Status> {
        let late = self.late.get_or_insert_with(|| Box::pin(sleep(Duration::from_millis(PART_MS_MAX))));
        ready!(late.as_mut().poll(cx));
        Poll::Ready(Status::deadline_exceeded("the request was not received completely in time"))
    }
}

impl Body for BodyLimit {
    type Data = Bytes;
    type Error = Status;
    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => self.waited(cx).map(|late| Some(Err(late))),
            Poll::Ready(Some(Ok(frame))) => {
                let taken = self.takes(frame.data_ref().map_or(0, Bytes::len));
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
    use futures_util::{StreamExt, stream};
    use http_body_util::{BodyExt, StreamBody};
    use tonic::Code;

    /// A message whose first parts arrive at once, and whose rest never arrives.
    fn begun(key: u8, parts: &[usize], long: &Arc<Long>) -> BodyLimit {
        let came: Vec<_> = parts.iter().map(|n| Ok::<_, Status>(Frame::data(Bytes::from(vec![0; *n])))).collect();
        let body = StreamBody::new(stream::iter(came).chain(stream::pending()));
        BodyLimit::new(tonic::body::Body::new(body), Arc::new(Counted::new(Digest([key; 32]), long.clone())))
    }

    async fn next(message: &mut BodyLimit) -> Result<usize, Code> {
        let frame = message.frame().await.expect("it does not end");
        frame.map(|frame| frame.into_data().unwrap().len()).map_err(|status| status.code())
    }

    #[tokio::test(start_paused = true)]
    async fn refuses_a_message_that_does_not_go_on() {
        let (long, since) = (Long::messages(), tokio::time::Instant::now());
        let mut message = begun(1, &[1], &long);
        assert_eq!((next(&mut message).await, next(&mut message).await), (Ok(1), Err(Code::DeadlineExceeded)));
        assert_eq!(since.elapsed(), Duration::from_millis(PART_MS_MAX));
    }

    /// One part every 20 seconds.
    #[tokio::test(start_paused = true)]
    async fn a_long_message_may_come_over_a_slow_line() {
        let parts = stream::unfold((), |()| async {
            sleep(Duration::from_millis(PART_MS_MAX / 3 * 2)).await;
            Some((Ok::<_, Status>(Frame::data(Bytes::from(vec![0; PART_BYTES]))), ()))
        });
        let body = tonic::body::Body::new(StreamBody::new(parts));
        let mut message = BodyLimit::new(body, Arc::new(Counted::new(Digest([1; 32]), Long::messages())));
        for _ in 0..8 {
            assert_eq!(next(&mut message).await, Ok(PART_BYTES));
        }
    }

    #[tokio::test]
    async fn refuses_more_long_messages_than_it_has_room_for_and_no_short_one() {
        let (long, four) = (Long::messages(), 4 << 20);
        let mut held = Vec::new();
        for (key, count) in [(1, 32), (2, 32)] {
            for _ in 0..count {
                let mut message = begun(key, &[four], &long);
                assert_eq!(next(&mut message).await, Ok(four));
                held.push(message);
            }
            assert_eq!(
                next(&mut begun(key, &[four], &long)).await,
                Err(Code::ResourceExhausted),
                "one key gets half of the budget"
            );
        }
        let mut only = begun(3, &[four], &long);
        assert_eq!(next(&mut only).await, Ok(four), "a caller's only one is let in");
        assert_eq!(next(&mut begun(3, &[four], &long)).await, Err(Code::ResourceExhausted));
        drop(only);
        assert_eq!(next(&mut begun(1, &[SHORT_BYTES], &long)).await, Ok(SHORT_BYTES));
        held.truncate(1);
        assert_eq!(next(&mut begun(1, &[four], &long)).await, Ok(four));
        let answer = held.pop().map(|message| message.counted.clone());
        held.clear();
        assert_eq!(long.counted.lock().0, four, "the answer of one has not left yet");
        drop(answer);
        let (all, of_one) = &*long.counted.lock();
        assert_eq!((*all, of_one.len()), (0, 0), "no entry is left");
    }
}
