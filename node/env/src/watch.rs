//! A watch channel that wakes receivers in the order in which they began to wait. tokio's watch channel wakes them in an order that
//! depends on the operating system's randomness, which the simulator cannot replay.

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// All senders are gone, so the value cannot change any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closed;

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the sender is gone")
    }
}

impl std::error::Error for Closed {}

pub fn channel<T>(value: T) -> (Sender<T>, Receiver<T>) {
    let state = ChannelState { version: 0, senders: 1, receivers: 1, next_ticket: 0, waiting: BTreeMap::new() };
    let shared = Arc::new(SharedChannel { value: RwLock::new(value), state: Mutex::new(state) });
    (Sender(shared.clone()), Receiver { shared, seen: 0 })
}

struct SharedChannel<T> {
    /// Code that needs both locks takes this one before `state`.
    value: RwLock<T>,
    state: Mutex<ChannelState>,
}

struct ChannelState {
    /// Incremented by every change.
    version: u64,
    senders: usize,
    receivers: usize,
    next_ticket: u64,
    /// Sorted by ticket, so that receivers are woken in the order in which they began to wait.
    waiting: BTreeMap<u64, Waker>,
}

impl<T> SharedChannel<T> {
    /// Changes the value, and wakes all receivers if `change` returns true.
    fn modify_and_notify(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let waiting = {
            let mut value = self.value.write();
            if !change(&mut value) {
                return false;
            }
            // Increment the version while `value` is still locked. Otherwise a receiver could read the new value with the old
            // version, and would be woken again for a change that it has already seen.
            let mut state = self.state.lock();
            state.version += 1;
            std::mem::take(&mut state.waiting)
        };

        waiting.into_values().for_each(Waker::wake);
        true
    }
}

pub struct Sender<T>(Arc<SharedChannel<T>>);

impl<T> Sender<T> {
    /// Replaces the value and wakes all receivers. Returns the value as an error if there is no receiver.
    pub fn send(&self, value: T) -> Result<(), T> {
        if self.0.state.lock().receivers == 0 {
            return Err(value);
        }
        self.replace(value);
        Ok(())
    }

    /// Replaces the value and wakes all receivers. The value is replaced even if there is no receiver.
    pub fn replace(&self, value: T) {
        self.0.modify_and_notify(|old| {
            *old = value;
            true
        });
    }

    /// Changes the value in place, and wakes all receivers if `modify` returns true.
    pub fn modify_and_notify_if_changed(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        self.0.modify_and_notify(modify)
    }

    /// Locks the value for reading. It cannot change until the result is dropped.
    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.0.value.read())
    }

    /// Returns a new receiver that treats the current value as already seen.
    pub fn subscribe(&self) -> Receiver<T> {
        let mut state = self.0.state.lock();
        state.receivers += 1;
        Receiver { shared: self.0.clone(), seen: state.version }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Sender(self.0.clone())
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let waiting = {
            let mut state = self.0.state.lock();
            state.senders -= 1;
            if state.senders > 0 {
                return;
            }
            std::mem::take(&mut state.waiting)
        };
        waiting.into_values().for_each(Waker::wake);
    }
}

pub struct Receiver<T> {
    shared: Arc<SharedChannel<T>>,
    seen: u64,
}

impl<T> Receiver<T> {
    /// Completes when the value has changed since this receiver last saw it. The new value then counts as seen.
    pub fn changed(&mut self) -> Changed<'_, T> {
        Changed { receiver: self, ticket: None }
    }

    /// Reads the value without marking it as seen.
    pub fn borrow(&self) -> Ref<'_, T> {
        Ref(self.shared.value.read())
    }

    /// Reads the value and marks it as seen.
    pub fn borrow_and_update(&mut self) -> Ref<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.state.lock().version;
        Ref(value)
    }

    /// Waits until `pick` returns a result for the current value, and returns that result.
    pub async fn wait_for<R>(&mut self, mut pick: impl FnMut(&T) -> Option<R>) -> Result<R, Closed> {
        loop {
            if let Some(answer) = pick(&self.borrow_and_update()) {
                return Ok(answer);
            }
            self.changed().await?;
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.state.lock().receivers += 1;
        Receiver { shared: self.shared.clone(), seen: self.seen }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.state.lock().receivers -= 1;
    }
}

/// A read lock on the value.
pub struct Ref<'a, T>(RwLockReadGuard<'a, T>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

/// The future of [`Receiver::changed`].
pub struct Changed<'a, T> {
    receiver: &'a mut Receiver<T>,
    ticket: Option<u64>,
}

impl<T> Future for Changed<'_, T> {
    type Output = Result<(), Closed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let shared = self.receiver.shared.clone();
        let mut state = shared.state.lock();
        if state.version != self.receiver.seen {
            self.receiver.seen = state.version;
            return Poll::Ready(Ok(()));
        }
        if state.senders == 0 {
            return Poll::Ready(Err(Closed));
        }

        let ticket = *self.ticket.get_or_insert(state.next_ticket);
        state.next_ticket = state.next_ticket.max(ticket + 1);
        state.waiting.insert(ticket, cx.waker().clone());
        Poll::Pending
    }
}

impl<T> Drop for Changed<'_, T> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.receiver.shared.state.lock().waiting.remove(&ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::task::{noop_waker, noop_waker_ref};
    use std::task::Wake;

    struct RecordingWaker(u8, Arc<Mutex<Vec<u8>>>);

    impl Wake for RecordingWaker {
        fn wake(self: Arc<Self>) {
            self.1.lock().push(self.0);
        }
    }

    #[test]
    fn receivers_are_woken_in_the_order_they_began_to_wait() {
        let (tx, rx) = channel(0);
        let woken = Arc::new(Mutex::new(Vec::new()));
        let mut receivers = [rx.clone(), rx.clone(), rx];
        let mut waits: Vec<_> = receivers.iter_mut().map(Receiver::changed).collect();
        for (wait, name) in [(1, b'b'), (0, b'a'), (2, b'c')] {
            let waker = Waker::from(Arc::new(RecordingWaker(name, woken.clone())));
            assert!(Pin::new(&mut waits[wait]).poll(&mut Context::from_waker(&waker)).is_pending());
        }
        tx.replace(1);
        assert_eq!(*woken.lock(), b"bac");
    }

    #[test]
    fn receiver_sees_change_once_and_notices_dropped_sender() {
        let (tx, mut rx) = channel(0);
        let waker = noop_waker();
        let mut cx = Context::from_waker(&waker);
        assert!(tx.modify_and_notify_if_changed(|v| {
            *v = 5;
            true
        }));
        assert!(!tx.modify_and_notify_if_changed(|_| false));
        assert_eq!(Pin::new(&mut rx.changed()).poll(&mut cx), Poll::Ready(Ok(())));
        assert_eq!(*rx.borrow(), 5);
        assert!(Pin::new(&mut rx.changed()).poll(&mut cx).is_pending());
        drop(tx);
        assert_eq!(Pin::new(&mut rx.changed()).poll(&mut cx), Poll::Ready(Err(Closed)));
    }

    #[test]
    fn receiver_is_not_notified_of_a_value_it_has_read() {
        const CHANGES: u32 = 200_000;
        let (tx, mut rx) = channel(0);
        std::thread::scope(|scope| {
            scope.spawn(move || (1..=CHANGES).for_each(|n| tx.replace(n)));
            let mut cx = Context::from_waker(noop_waker_ref());
            loop {
                let read = *rx.borrow_and_update();
                if read == CHANGES {
                    break;
                }
                let polled = Pin::new(&mut rx.changed()).poll(&mut cx);
                if polled.is_ready() {
                    assert!(*rx.borrow() > read, "told of {read} twice");
                }
            }
        });
    }

    #[test]
    fn dropped_wait_removes_its_waker() {
        let (tx, mut rx) = channel(0);
        let waker = noop_waker();
        assert!(Pin::new(&mut rx.changed()).poll(&mut Context::from_waker(&waker)).is_pending());
        assert!(tx.0.state.lock().waiting.is_empty());
        drop(rx);
        assert_eq!(tx.send(1), Err(1));
    }
}
