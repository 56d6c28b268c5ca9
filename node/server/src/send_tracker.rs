//! Detects clients that do not read the responses sent to them.

use claviger_env::runtime::{self, Instant};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for which a client may read nothing of a response, in milliseconds. The limit allows for slow readers: their operating
/// system accepts megabytes at once, and then accepts nothing until the reader has processed that data.
const RESPONSE_STALL_MS_MAX: u64 = 30_000;
/// The same limit for a stream, whose reader may pause, for example to read a file in a pager.
const STREAM_STALL_MS_MAX: u64 = STREAM_IDLE_MS_MAX;
/// How long a stream may be idle, in milliseconds. A stream is idle while the client neither sends a new piece nor reads an answer.
pub const STREAM_IDLE_MS_MAX: u64 = 300_000;

/// Tracks the responses and stream messages that are being sent on one connection.
#[derive(Debug)]
pub struct SendTracker(Mutex<SendsInProgress>);

#[derive(Debug)]
struct SendsInProgress {
    responses: usize,
    stream_messages: usize,
    /// When the client last read something, or when sending resumed.
    since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendKind {
    Response,
    /// A message of a stream, whose reader may pause.
    Stream,
}

/// Counts one response or stream message as being sent, until this guard is dropped.
#[derive(Debug)]
pub struct SendGuard {
    tracker: Arc<SendTracker>,
    kind: SendKind,
}

impl Default for SendTracker {
    fn default() -> Self {
        SendTracker(Mutex::new(SendsInProgress { responses: 0, stream_messages: 0, since: runtime::now() }))
    }
}

impl SendTracker {
    pub fn track_pending_send(self: &Arc<Self>, kind: SendKind) -> SendGuard {
        let mut sends = self.0.lock();
        // The first pending response restarts the timer. Otherwise the response would inherit the time that a paused stream has already
        // waited, and that time may exceed the limit for responses.
        if sends.responses + sends.stream_messages == 0 || (kind == SendKind::Response && sends.responses == 0) {
            sends.since = runtime::now();
        }

        *sends.pending_count_of_kind_mut(kind) += 1;
        SendGuard { tracker: self.clone(), kind }
    }

    /// Returns true if data waits to be sent, and the client has read nothing for too long.
    pub fn is_client_stalled(&self) -> bool {
        let sends = self.0.lock();
        let limit = match (sends.responses, sends.stream_messages) {
            (0, 0) => return false,
            (0, _) => STREAM_STALL_MS_MAX,
            (_, _) => RESPONSE_STALL_MS_MAX,
        };
        runtime::now().since(sends.since) > Duration::from_millis(limit)
    }
}

impl SendsInProgress {
    fn pending_count_of_kind_mut(&mut self, kind: SendKind) -> &mut usize {
        match kind {
            SendKind::Response => &mut self.responses,
            SendKind::Stream => &mut self.stream_messages,
        }
    }
}

impl Drop for SendGuard {
    fn drop(&mut self) {
        let mut sends = self.tracker.0.lock();
        *sends.pending_count_of_kind_mut(self.kind) -= 1;
        sends.since = runtime::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn client_that_reads_nothing_of_a_response_is_stalled() {
        let (tracker, almost) = (Arc::new(SendTracker::default()), Duration::from_millis(RESPONSE_STALL_MS_MAX));
        advance(2 * almost).await;
        assert!(!tracker.is_client_stalled(), "nothing is sent");
        let (first, second) =
            (tracker.track_pending_send(SendKind::Response), tracker.track_pending_send(SendKind::Response));
        advance(almost).await;
        assert!(!tracker.is_client_stalled());
        drop(first);
        advance(almost).await;
        assert!(!tracker.is_client_stalled(), "it took something");
        advance(Duration::from_millis(1)).await;
        assert!(tracker.is_client_stalled());
        drop(second);
        assert!(!tracker.is_client_stalled(), "it took everything");
    }

    #[tokio::test(start_paused = true)]
    async fn response_beside_a_paused_stream_has_its_own_timeout() {
        let tracker = Arc::new(SendTracker::default());
        let _piece = tracker.track_pending_send(SendKind::Stream);
        advance(Duration::from_millis(2 * RESPONSE_STALL_MS_MAX)).await;
        let _answer = tracker.track_pending_send(SendKind::Response);
        assert!(!tracker.is_client_stalled());
        advance(Duration::from_millis(RESPONSE_STALL_MS_MAX + 1)).await;
        assert!(tracker.is_client_stalled());
    }

    #[tokio::test(start_paused = true)]
    async fn stream_reader_may_pause_up_to_the_stream_timeout() {
        let tracker = Arc::new(SendTracker::default());
        let _piece = tracker.track_pending_send(SendKind::Stream);
        advance(Duration::from_millis(STREAM_STALL_MS_MAX)).await;
        assert!(!tracker.is_client_stalled());
        advance(Duration::from_millis(1)).await;
        assert!(tracker.is_client_stalled());
    }
}
