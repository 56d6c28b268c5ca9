//! Delays a fork while a library is initializing itself. Otherwise the child would wait forever for an initialization that a thread of
//! its parent had begun. These initializations are short and never use the network.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The longest wait for the guard. The wait is limited so that a hung file system, or a fork in a signal handler, cannot block the
/// program.
const WAIT_MAX: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_micros(200);

/// This is a flag instead of a mutex, because one fork handler acquires it and a different handler releases it.
static IS_HELD: AtomicBool = AtomicBool::new(false);

pub extern "C" fn acquire() {
    let started_at = Instant::now();
    while IS_HELD.swap(true, Ordering::Acquire) && started_at.elapsed() < WAIT_MAX {
        std::thread::sleep(RETRY_DELAY);
    }
}

pub extern "C" fn release() {
    IS_HELD.store(false, Ordering::Release);
}

pub fn without_fork<T>(step: impl FnOnce() -> T) -> T {
    struct Held;
    impl Drop for Held {
        fn drop(&mut self) {
            release();
        }
    }
    acquire();
    let _held = Held;
    step()
}
