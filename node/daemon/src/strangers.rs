//! The state of a connection on a token port. A connection is a *stranger* until it presents a valid token. A stranger counts as a
//! handshake in flight: it can be evicted like a handshake, and does not use the limits of other callers. After its first valid
//! token, the connection is *admitted*, and counts against that token's credential.

use crate::{
    connection_limit::{ConnectionLimit, ConnectionSlot},
    shares::ToHolder,
    traffic::ListenerMetrics,
};
use futures_util::task::AtomicWaker;
use std::{
    io,
    sync::{Arc, OnceLock},
    task::Context,
    time::Duration,
};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

/// How long a connection may stay a stranger after its handshake.
pub const STRANGER_TIME_MAX: Duration = Duration::from_secs(10);
/// When an unauthenticated connection is told to close, the client has this long to read its responses.
const STRANGER_LEAVE_TIME: Duration = Duration::from_secs(1);
/// When an admitted connection is told to close, it stays open for up to this long, because a proxy may have other callers' calls in
/// flight on it.
const ADMITTED_LEAVE_TIME: Duration = Duration::from_secs(5);
/// How often the credential of an admitted connection is rechecked. Each request is authenticated separately, so this check only
/// serves to close connections whose credential is no longer valid.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Records whether a connection is admitted. The connection and its requests share this state. `I` describes a caller.
pub struct Admission<I> {
    admitted: OnceLock<(I, ConnectionSlot)>,
    /// Wakes the connection when it is admitted.
    reader: AtomicWaker,
    leaving: CancellationToken,
    limit: Arc<ConnectionLimit>,
    traffic: ListenerMetrics,
}

impl<I: Clone + ToHolder> Admission<I> {
    /// Records that a request had a valid token for `caller`. Returns false if the connection is still a stranger and the
    /// connection limit is reached.
    pub fn admit(&self, caller: &I) -> bool {
        if self.admitted.get().is_none() {
            let Some(slot) = self.limit.try_acquire_slot(&caller.to_holder(), &self.traffic) else {
                return self.caller().is_some();
            };
            // An error means that another request has already admitted this connection.
            let _ = self.admitted.set((caller.clone(), slot));
            self.reader.wake();
        }
        true
    }
}

impl<I> Admission<I> {
    /// Returns the caller that presented the first valid token. Returns None if the connection is not admitted yet.
    pub fn caller(&self) -> Option<&I> {
        self.admitted.get().map(|(caller, _)| caller)
    }

    /// Closes the connection once its requests in flight are answered.
    pub fn tell_to_leave(&self) {
        self.leaving.cancel();
    }

    /// Completes after [`Admission::tell_to_leave`], or when the connection has ended.
    pub async fn wait_until_leaving(&self) {
        self.leaving.cancelled().await;
    }
}

/// The part of an [`Admission`] that the socket uses. It decides whether the connection may stay open.
pub struct AdmissionWatch<I> {
    pub admission: Arc<Admission<I>>,
    /// Set until the connection is admitted. The receiver is in the connection's [`StrangerSlot`].
    slot: Option<oneshot::Sender<()>>,
    /// How many more bytes may be read while the connection is a stranger. Further bytes stay in the socket.
    read_bytes_left: usize,
    checked_at: Instant,
    /// Set when an admitted connection is told to close. Holds the time and the reason.
    closing: Option<(Instant, &'static str)>,
}

/// The slot that an unauthenticated connection occupies in a listener's limit on handshakes. Dropping the slot closes the connection,
/// unless the connection was admitted.
pub struct StrangerSlot {
    released: oneshot::Receiver<()>,
    leaving: CancellationToken,
}

impl StrangerSlot {
    /// Holds the slot until the connection is admitted or closed. Returns false if the stranger timed out first.
    pub async fn hold(mut self) -> bool {
        tokio::select! {
            biased;
            _ = &mut self.released => return true,
            _ = timeout(STRANGER_TIME_MAX - STRANGER_LEAVE_TIME, self.leaving.cancelled()) => self.leaving.cancel(),
        }
        timeout(STRANGER_LEAVE_TIME, self.released).await.is_ok()
    }
}

impl<I> AdmissionWatch<I> {
    /// Creates the state of a new connection. Up to about `read_bytes_max` bytes are read before the connection is admitted.
    pub fn new(limit: Arc<ConnectionLimit>, traffic: ListenerMetrics, read_bytes_max: usize) -> (Self, StrangerSlot) {
        let (slot, released) = oneshot::channel();
        let leaving = CancellationToken::new();
        let admission = Admission {
            admitted: OnceLock::new(),
            reader: AtomicWaker::new(),
            leaving: leaving.clone(),
            limit,
            traffic,
        };

        let watch = AdmissionWatch {
            admission: Arc::new(admission),
            slot: Some(slot),
            read_bytes_left: read_bytes_max,
            checked_at: Instant::now(),
            closing: None,
        };
        (watch, StrangerSlot { released, leaving })
    }

    /// Fails if the connection is a stranger that was evicted. Otherwise arranges to wake `cx` on eviction or admission.
    pub fn check_not_evicted(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Some(slot) = &mut self.slot else { return Ok(()) };
        self.admission.reader.register(cx.waker());
        if self.admission.caller().is_some() {
            self.slot = None;
        } else if slot.poll_closed(cx).is_ready() {
            return Err(io::Error::other("the connection did not present a valid token in time"));
        }
        Ok(())
    }

    /// Returns false if the connection is not admitted yet and has reached its read limit.
    pub fn may_read(&self) -> bool {
        self.slot.is_none() || self.read_bytes_left > 0
    }

    pub fn count_read_bytes(&mut self, bytes: usize) {
        self.read_bytes_left = self.read_bytes_left.saturating_sub(bytes);
    }

    /// Returns the reason if an admitted connection must be closed now. When `reason_for` first returns a reason, the connection is
    /// told to leave, and has `ADMITTED_LEAVE_TIME` to do so.
    pub fn close_reason(&mut self, reason_for: impl FnOnce(&I) -> Option<&'static str>) -> Option<&'static str> {
        let caller = self.admission.caller()?;
        let now = Instant::now();

        if self.closing.is_none() && now - self.checked_at >= CHECK_EVERY {
            self.checked_at = now;
            self.closing = Some((now, reason_for(caller)?));
            self.admission.tell_to_leave();
        }

        let (since, reason) = self.closing?;
        (now - since > ADMITTED_LEAVE_TIME).then_some(reason)
    }
}

impl<I> Drop for AdmissionWatch<I> {
    fn drop(&mut self) {
        self.admission.tell_to_leave();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shares::Holder;
    use claviger_core::name::Digest;
    use futures_util::FutureExt;
    use std::future::poll_fn;
    use std::task::Poll;
    use tokio::time::advance;

    const KEY: Digest = Digest([1; 32]);

    impl ToHolder for Digest {
        fn to_holder(&self) -> Holder {
            Holder::of_key(*self)
        }
    }

    fn new_stranger(limit: &Arc<ConnectionLimit>) -> (AdmissionWatch<Digest>, StrangerSlot) {
        AdmissionWatch::new(limit.clone(), ListenerMetrics::default(), 100)
    }

    async fn is_evicted(watch: &mut AdmissionWatch<Digest>) -> bool {
        poll_fn(|cx| Poll::Ready(watch.check_not_evicted(cx).is_err())).await
    }

    fn is_leaving(watch: &AdmissionWatch<Digest>) -> bool {
        watch.admission.wait_until_leaving().now_or_never().is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn stranger_is_cut_off_after_ten_seconds_or_one_second_after_a_refusal() {
        for (is_refused, time) in [(false, STRANGER_TIME_MAX), (true, STRANGER_LEAVE_TIME)] {
            let ((mut watch, slot), began) = (new_stranger(&ConnectionLimit::new(2, None, None)), Instant::now());
            if is_refused {
                watch.admission.tell_to_leave();
            }
            assert!(!is_evicted(&mut watch).await);
            assert!(!slot.hold().await);
            assert_eq!(began.elapsed(), time);
            assert!(is_leaving(&watch) && is_evicted(&mut watch).await);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn admission_frees_the_place_and_lifts_the_limit_on_reading() {
        let (mut watch, slot) = new_stranger(&ConnectionLimit::new(2, None, None));
        watch.count_read_bytes(99);
        assert!(watch.may_read());
        watch.count_read_bytes(2);
        assert!(!watch.may_read());
        assert!(watch.admission.admit(&KEY));
        assert!(!is_evicted(&mut watch).await && watch.may_read());
        assert!(slot.hold().await);
        assert!(!is_evicted(&mut watch).await && !is_leaving(&watch));
    }

    #[tokio::test]
    async fn only_admitted_connections_count_under_the_limit() {
        let limit = ConnectionLimit::new(2, None, None);
        let [first, second, third] = [(); 3].map(|()| new_stranger(&limit).0);
        assert!(first.admission.admit(&KEY) && first.admission.admit(&KEY));
        assert!(!second.admission.admit(&KEY), "one credential gets half");
        assert!(third.admission.admit(&Digest([2; 32])));
        drop(first);
        assert!(second.admission.admit(&KEY));
    }

    #[tokio::test(start_paused = true)]
    async fn connection_of_a_deleted_credential_is_told_to_leave_and_then_cut_off() {
        let (mut watch, _slot) = new_stranger(&ConnectionLimit::new(2, None, None));
        assert!(watch.admission.admit(&KEY));
        advance(CHECK_EVERY).await;
        assert_eq!((watch.close_reason(|_| None), is_leaving(&watch)), (None, false));
        advance(CHECK_EVERY).await;
        assert_eq!((watch.close_reason(|_| Some("deleted")), is_leaving(&watch)), (None, true));
        advance(ADMITTED_LEAVE_TIME + CHECK_EVERY).await;
        assert_eq!(watch.close_reason(|_| None), Some("deleted"));
    }
}
