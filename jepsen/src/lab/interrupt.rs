//! Ends a run early: on SIGINT, SIGTERM or SIGHUP, and at the time limit.

use claviger_harness::{HarnessError, Result};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};
use tokio::signal::unix::{SignalKind, signal};

/// How long the main thread may take to clean up. After that the process exits, and its guardians clean up.
const CLEANUP_TIME_MAX: Duration = Duration::from_secs(5);
/// How often [`retry`] tries.
const RETRY_INTERVAL: Duration = Duration::from_millis(400);

static REASON: Mutex<Option<String>> = Mutex::new(None);
static INTERRUPTED: Condvar = Condvar::new();

/// From now on an interrupt makes [`sleep`] fail, and calls `unblock` to end the processes that the run may wait for.
pub fn install_signal_and_timeout_handler(limit: Duration, unblock: impl FnOnce() + Send + 'static) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let entered = runtime.enter();
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;
    drop(entered);
    std::thread::spawn(move || {
        let reason = runtime.block_on(async {
            tokio::select! {
                _ = interrupt.recv() => "interrupted by SIGINT".to_owned(),
                _ = terminate.recv() => "interrupted by SIGTERM".to_owned(),
                _ = hangup.recv() => "interrupted by SIGHUP".to_owned(),
                () = tokio::time::sleep(limit) => format!("the run reached its limit of {} s", limit.as_secs()),
            }
        });
        *REASON.lock().unwrap_or_else(PoisonError::into_inner) = Some(reason.clone());
        INTERRUPTED.notify_all();
        unblock();
        std::thread::sleep(CLEANUP_TIME_MAX);
        eprintln!("jepsen: {reason}");
        std::process::exit(2);
    });
    Ok(())
}

/// Fails if the run was interrupted.
pub fn check_not_interrupted() -> Result<()> {
    sleep(Duration::ZERO)
}

/// Sleeps, and fails as soon as the run is interrupted.
pub fn sleep(duration: Duration) -> Result<()> {
    let reason = REASON.lock().unwrap_or_else(PoisonError::into_inner);
    let waited = INTERRUPTED.wait_timeout_while(reason, duration, |reason| reason.is_none());
    let (reason, _) = waited.unwrap_or_else(PoisonError::into_inner);
    reason.as_ref().map_or(Ok(()), |reason| Err(HarnessError::new(reason)))
}

/// Repeats `attempt` until it succeeds. After `limit` its last error is returned.
pub fn retry<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if started.elapsed() > limit => {
                return Err(HarnessError::new(format!("timed out after {} s: {error}", limit.as_secs())));
            }
            Err(_) => sleep(RETRY_INTERVAL)?,
        }
    }
}
