//! Runs the program once, with a time limit, and reads its output through pipes.

use super::output::summarize_stderr;
use crate::config::ProgramSection;
use claviger_core::secret::SecretBytes;
use rustix::process::{Pid, Signal, kill_process_group};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

/// Maximum output that is kept from each pipe.
const OUTPUT_BYTES_MAX: usize = 16 << 10;
/// How long to keep reading the pipes after the program exits. An agent started by the program may keep the pipes open.
const DRAIN_WAIT: Duration = Duration::from_secs(1);

/// When dropped, kills the program if it is still running, together with the processes that it started.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `id()` returns None after the program has been reaped, so the ID never refers to another process.
        if let Some(group) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL); // ignored: it has just ended
        }
    }
}

/// Runs the program and returns its standard output. Each error text is worded to follow the words "the program".
pub async fn run_and_read_stdout(settings: &ProgramSection, limit: Duration) -> Result<SecretBytes, String> {
    let mut command = Command::new(&settings.program);
    command.args(&settings.arguments).current_dir(&settings.folder).process_group(0);
    command.env_remove("NOTIFY_SOCKET").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut group = ProcessGroup(command.spawn().map_err(|error| format!("cannot be started: {error}"))?);

    let stdout_pipe = group.0.stdout.take().expect("it is piped");
    let stderr_pipe = group.0.stderr.take().expect("it is piped");
    // Allocate the full capacity now, because a growing buffer would leave copies of the key in memory.
    let mut stdout = Vec::with_capacity(OUTPUT_BYTES_MAX);
    let mut stderr = Vec::with_capacity(OUTPUT_BYTES_MAX);

    let ended = {
        let mut reading = Box::pin(async {
            tokio::join!(read_beginning(stdout_pipe, &mut stdout), read_beginning(stderr_pipe, &mut stderr));
        });
        let run = async {
            tokio::select! {
                () = &mut reading => group.0.wait().await,
                status = group.0.wait() => {
                    let _ = timeout(DRAIN_WAIT, reading).await;
                    status
                }
            }
        };
        timeout(limit, run).await
    };
    let stdout = SecretBytes::from_vec(stdout);
    let stderr = SecretBytes::from_vec(stderr);

    let failure = match ended {
        Ok(Ok(status)) if status.success() => return Ok(stdout),
        Ok(Ok(status)) => format!("failed ({status})"),
        Ok(Err(error)) => format!("was started, but waiting for it to exit failed: {error}"),
        Err(_) => format!("did not end within {} s, and was killed", limit.as_secs()),
    };
    let message = summarize_stderr(&stderr);
    Err(if message.is_empty() { failure } else { format!("{failure}: {message}") })
}

/// Reads from `pipe` until `kept` is full. Then reads and discards the rest, so that the program does not block on a full pipe.
async fn read_beginning(mut pipe: impl AsyncRead + Unpin, kept: &mut Vec<u8>) {
    while kept.len() < kept.capacity() && pipe.read_buf(kept).await.is_ok_and(|count| count > 0) {}
    let _ = tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await; // an error only ends the output
}
