//! Signals on Unix, and console events on Windows. Each function needs a tokio runtime.

use std::io;

/// Returns a future that completes, with the reason, when the user or the system asks the program to stop. After this call, such
/// requests no longer terminate the program.
#[cfg(unix)]
pub fn listen_for_stop() -> io::Result<impl Future<Output = &'static str>> {
    use tokio::signal::unix::{SignalKind, signal};

    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut hangup = signal(SignalKind::hangup())?;

    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            _ = hangup.recv() => "the terminal was closed",
        }
    })
}

#[cfg(windows)]
pub fn listen_for_stop() -> io::Result<impl Future<Output = &'static str>> {
    use tokio::signal::windows::{ctrl_break, ctrl_c, ctrl_close};

    let mut interrupt = ctrl_c()?;
    let mut terminate = ctrl_break()?;
    let mut close = ctrl_close()?;

    Ok(async move {
        tokio::select! {
            biased;
            _ = interrupt.recv() => "interrupted",
            _ = terminate.recv() => "terminated",
            _ = close.recv() => "the terminal was closed",
        }
    })
}

/// Ignores SIGHUP for the rest of the process's life. Windows has no such signal.
pub fn ignore_hangup() -> io::Result<()> {
    #[cfg(unix)]
    drop(tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?);
    Ok(())
}
