//! Makes one confirmed backup after the other, so that rotations under the rule `rotate_after_backup` can finish.

use super::operator::Operator;
use crate::run_folder::Run;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(2);

/// Dropping it waits until the last backup has ended.
pub struct BackupLoop {
    stop: Sender<()>,
    thread: Option<JoinHandle<()>>,
}

impl BackupLoop {
    pub fn start(run: Run, operator: Operator) -> BackupLoop {
        let (stop, stopped) = mpsc::channel();
        let thread = thread::spawn(move || {
            while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
                // A fault can fail any backup. The operator's log has the reason.
                run.read_members().and_then(|members| operator.back_up(&members.voters)).ok();
            }
        });
        BackupLoop { stop, thread: Some(thread) }
    }
}

impl Drop for BackupLoop {
    fn drop(&mut self) {
        // Both calls fail only after a panic of the thread, which is printed already.
        self.stop.send(()).ok();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}
