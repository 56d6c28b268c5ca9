//! The module's log: one line for each failure, in a file or on standard error.

use crate::error::Error;
use crate::lock;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc::O_NONBLOCK;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::BTreeSet;
use std::fs::OpenOptions;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::SystemTime;

/// The maximum length of a log message. Even at four bytes per character, a line fits into `PIPE_BUF`, so it is written atomically.
const MESSAGE_CHARS_MAX: usize = 700;

#[derive(Default)]
pub struct Log {
    file: Option<PathBuf>,
    warnings: Mutex<BTreeSet<String>>,
}

impl Log {
    pub fn new(file: Option<PathBuf>) -> Self {
        Log { file, warnings: Mutex::default() }
    }

    pub fn report(&self, error: &Error) {
        if let Some(message) = &error.message {
            self.write(message);
        }
    }

    /// Logs a problem only once, although every search would find it again.
    pub fn warn(&self, message: String) {
        let is_new = lock(&self.warnings).insert(message.clone());
        if is_new {
            self.write(&message);
        }
    }

    /// Opens the log file again for each line. The file may have been rotated, and daemons close file descriptors that they did not open.
    fn write(&self, message: &str) {
        let printable = message.chars().map(|character| if character.is_control() { ' ' } else { character });
        let message: String = printable.take(MESSAGE_CHARS_MAX).collect();
        let Some(path) = &self.file else { return write_to_standard_error(&message) };

        match OpenOptions::new().append(true).create(true).mode(0o640).custom_flags(O_NONBLOCK).open(path) {
            Ok(file) => {
                let time = humantime::format_rfc3339_seconds(SystemTime::now());
                write_line(file.as_fd(), &format!("{time} [{}] {message}", std::process::id()));
            }
            Err(cause) => Log::default().write(&format!("{message} (cannot log to {}: {cause})", path.display())),
        }
    }
}

/// Writes to descriptor 2 only if it does not have the close-on-`exec` flag. If the program has closed its standard error, descriptor 2
/// may now be the module's own connection, which has that flag.
fn write_to_standard_error(text: &str) {
    let stderr = std::io::stderr();
    if fcntl(&stderr, FcntlArg::F_GETFD) == Ok(0) {
        write_line(stderr.as_fd(), text);
    }
}

/// Drops the line if a pipe is full or has no reader, because the write would block the program or kill it with SIGPIPE. Does not use
/// `Stderr`, because another thread may have held its lock during a fork.
fn write_line(to: BorrowedFd<'_>, text: &str) {
    let mut wanted = [PollFd::new(to, PollFlags::POLLOUT)];
    if poll(&mut wanted, PollTimeout::ZERO).is_ok() && wanted[0].revents() == Some(PollFlags::POLLOUT) {
        let _ = nix::unistd::write(to, format!("claviger-pkcs11: {text}\n").as_bytes()); // there is no other place to report to
    }
}
