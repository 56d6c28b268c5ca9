//! A child process with a log file, which can be signalled by its id and waited for.

use crate::error::{ErrorContext, HarnessError, Result};
use crate::folder::Folder;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::{self, File, OpenOptions};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

/// The polling interval for conditions that cannot be awaited.
pub const LOOK_EVERY: Duration = Duration::from_millis(10);

/// A process that is running or has exited. Dropping it does not kill it: its folder's cleanup process does that.
pub struct Process {
    child: Child,
    pid_file: PathBuf,
    log: PathBuf,
}

impl Process {
    /// Starts the process, and appends its standard output and error to `logs/{name}.log` in the folder.
    pub fn start(folder: &Folder, name: &str, command: &mut Command) -> Result<Process> {
        let log = folder.join(format!("logs/{name}.log"));
        let file = OpenOptions::new().create(true).append(true).open(&log).context(log.display())?;
        command.process_group(0).stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let child = command.spawn().context(command.get_program().display())?;
        let pid_file = folder.join(format!("pids/{}", child.id()));
        File::create(&pid_file).context(pid_file.display())?;
        Ok(Process { child, pid_file, log })
    }

    /// Its process id.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The path of its log file.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Its exit status, if it has exited.
    pub fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        let ended = self.child.try_wait()?;
        if ended.is_some() {
            fs::remove_file(&self.pid_file).ok();
        }
        Ok(ended)
    }

    /// Sends SIGKILL, and waits until the process is gone.
    pub fn kill(&mut self) -> Result<ExitStatus> {
        self.send_signal_if_running(Signal::KILL)?;
        let ended = self.child.wait()?;
        fs::remove_file(&self.pid_file).ok();
        Ok(ended)
    }

    /// Sends SIGTERM, and waits for a graceful exit.
    pub fn stop(&mut self, within: Duration) -> Result<ExitStatus> {
        self.send_signal_if_running(Signal::TERM)?;
        self.wait(within)
    }

    /// Waits until it exits by itself.
    pub fn wait(&mut self, within: Duration) -> Result<ExitStatus> {
        let started = Instant::now();
        while started.elapsed() < within {
            if let Some(ended) = self.exit_status()? {
                return Ok(ended);
            }
            std::thread::sleep(LOOK_EVERY);
        }
        Err(HarnessError::new(format!("process {} still runs after {within:?}", self.pid())))
    }

    pub(crate) fn send_signal_if_running(&mut self, signal: Signal) -> Result<()> {
        if self.exit_status()?.is_some() {
            return Ok(());
        }
        send_signal(self.pid(), signal)
    }
}

/// Sends a signal to one process, by its id.
pub fn send_signal(pid: u32, signal: Signal) -> Result<()> {
    let id = i32::try_from(pid).ok().and_then(Pid::from_raw).context("no process id")?;
    kill_process(id, signal).context(format!("signal to {pid}"))
}
