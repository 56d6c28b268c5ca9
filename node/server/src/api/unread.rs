//! Detects clients that do not read the responses sent to them.

use claviger_env::runtime::{self, Instant};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Longest time for which a client may read nothing of a response, in milliseconds. The operating system of a slow
/// reader accepts megabytes at once, and then nothing until the reader has processed them.
const ANSWER_MS_MAX: u64 = 30_000;
/// The same for a stream, whose reader may pause: for example, to read a file in a pager.
const STREAM_MS_MAX: u64 = crate::service::STREAM_IDLE_MS_MAX;

/// Tracks the responses and stream messages that are being sent on one connection.
#[derive(Debug)]
pub struct Unread(Mutex<Waiting>);

#[derive(Debug)]
struct Waiting {
    answers: usize,
    pieces_of_streams: usize,
    /// When the client last read something, or when sending resumed.
    since: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sent {
    Answer,
    /// A message of a stream, whose reader may pause.
    Stream,
}

/// Counts one response or stream message as being sent, until this guard is dropped.
#[derive(Debug)]
pub struct Sending {
    to: Arc<Unread>,
    what: Sent,
}

impl Default for Unread {
    fn default() -> Self {
        Unread(Mutex::new(Waiting { answers: 0, pieces_of_streams: 0, since: runtime::now() }))
    }
}

impl Unread {
    pub fn begin(self: &Arc<Self>, what: Sent) -> Sending {
        let mut waiting = self.0.lock();
        // A paused stream may already have waited longer than a response may, so the first response restarts the timer.
        if waiting.answers + waiting.pieces_of_streams == 0 || (what == Sent::Answer && waiting.answers == 0) {
            waiting.since = runtime::now();
        }
        *waiting.of(what) += 1;
        Sending { to: self.clone(), what }
    }

    /// True if data waits to be sent, and the client has read nothing for too long.
    pub fn is_stuck(&self) -> bool {
        let waiting = self.0.lock();
        let limit = match (waiting.answers, waiting.pieces_of_streams) {
            (0, 0) => return false,
            (0, _) => STREAM_MS_MAX,
            (_, _) => ANSWER_MS_MAX,
        };
        runtime::now().since(waiting.since) > Duration::from_millis(limit)
    }
}

impl Waiting {
    fn of(&mut self, what: Sent) -> &mut usize {
        match what {
            Sent::Answer => &mut self.answers,
            Sent::Stream => &mut self.pieces_of_streams,
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let mut waiting = self.to.0.lock();
        *waiting.of(self.what) -= 1;
        waiting.since = runtime::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn who_takes_nothing_of_an_answer_is_given_up() {
        let (unread, almost) = (Arc::new(Unread::default()), Duration::from_millis(ANSWER_MS_MAX));
        advance(2 * almost).await;
        assert!(!unread.is_stuck(), "nothing is sent");
        let (first, second) = (unread.begin(Sent::Answer), unread.begin(Sent::Answer));
        advance(almost).await;
        assert!(!unread.is_stuck());
        drop(first);
        advance(almost).await;
        assert!(!unread.is_stuck(), "it took something");
        advance(Duration::from_millis(1)).await;
        assert!(unread.is_stuck());
        drop(second);
        assert!(!unread.is_stuck(), "it took everything");
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_beside_a_paused_stream_has_its_own_time() {
        let unread = Arc::new(Unread::default());
        let _piece = unread.begin(Sent::Stream);
        advance(Duration::from_millis(2 * ANSWER_MS_MAX)).await;
        let _answer = unread.begin(Sent::Answer);
        assert!(!unread.is_stuck());
        advance(Duration::from_millis(ANSWER_MS_MAX + 1)).await;
        assert!(unread.is_stuck());
    }

    #[tokio::test(start_paused = true)]
    async fn who_reads_a_stream_may_pause() {
        let unread = Arc::new(Unread::default());
        let _piece = unread.begin(Sent::Stream);
        advance(Duration::from_millis(STREAM_MS_MAX)).await;
        assert!(!unread.is_stuck());
        advance(Duration::from_millis(1)).await;
        assert!(unread.is_stuck());
    }
}
