//! The implementation for Linux and macOS.

use super::FileId;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

pub const HOME_VARIABLE: &str = "HOME";
pub const NULL_DEVICE: &str = "/dev/null";

/// Advice on how to make a file private. The message must name the file before this advice.
pub const MAKE_PRIVATE: &str = "run: chmod 600 on it; in Kubernetes, give its volume the defaultMode 0440";
/// Advice for a file on a file system without permissions, such as FAT.
pub const ADVICE_FOR_FAT: &str = if cfg!(target_os = "macos") {
    "copy the file to a private disk with `install -m 600 FILE DIR`"
} else {
    "unmount it and mount it again with `-o uid=$(id -u),umask=077`, or copy the file to a private disk with `install -m 600 FILE DIR`"
};

/// Creates a file that only its owner can access, from the moment of creation. Fails if the file exists.
pub fn create_private_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).write(true).create_new(true).mode(0o600).open(path)
}

/// Creates a private folder and its missing parents. An existing folder keeps its permissions.
pub fn create_private_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Opens or creates a log file. The file's group may read it, because a log collector usually runs as another user.
pub fn open_log_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).append(true).create(true).mode(0o640).open(path)
}

/// True if no other user has any access.
pub fn is_owner_only(path: &Path) -> io::Result<bool> {
    Ok(fs::metadata(path)?.mode() & 0o077 == 0)
}

/// Describes the permissions, for example `mode 0600`.
pub fn describe_access(path: &Path) -> io::Result<String> {
    Ok(format!("mode {:04o}", fs::metadata(path)?.mode() & 0o777))
}

pub fn make_private_command(path: &Path) -> String {
    format!("chmod 600 {}", path.display())
}

/// Copies the owner and the permissions of `old` to the new file. `new` is its path, and `new_file` is its open handle.
pub fn copy_access(old: &Path, _new: &Path, new_file: &File) -> io::Result<()> {
    let old = fs::metadata(old)?;
    fchown(new_file, Some(old.uid()), Some(old.gid()))?;
    new_file.set_permissions(old.permissions())
}

/// Makes the file's content survive a power cut.
#[cfg(not(target_os = "macos"))]
pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// On macOS, `sync_all` uses F_FULLFSYNC. Network shares do not support F_FULLFSYNC, so this function falls back to `fsync`.
#[cfg(target_os = "macos")]
pub fn sync_file(file: &File) -> io::Result<()> {
    use rustix::io::Errno;

    match file.sync_all() {
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::NOTSUP | Errno::NOTTY | Errno::INVAL)) => {
            Ok(rustix::fs::fsync(file)?)
        }
        result => result,
    }
}

/// Makes the folder's new entries survive a power cut.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    sync_file(&File::open(folder)?)
}

/// Returns the program's arguments, with `~` expanded. On Unix, the shell has already expanded it.
pub fn read_arguments() -> impl Iterator<Item = OsString> {
    std::env::args_os()
}

/// True if the shell may alter binary data that the program writes to standard output.
pub fn may_garble_output() -> bool {
    false
}

/// Returns None on platforms where files have no numeric owner.
pub fn owner_id(metadata: &Metadata) -> Option<u32> {
    Some(metadata.uid())
}

/// Returns a standard stream as a file, which bypasses the standard library's buffer.
pub fn duplicate_stream(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

/// Opens the user's terminal, even if standard input is a pipe.
pub fn open_terminal() -> io::Result<File> {
    File::open("/dev/tty")
}

pub fn shell_command(line: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", line]);
    command
}

/// Returns the command that opens `url` in a browser. The browser gets its own process group, so Ctrl-C in this program's terminal
/// does not stop it.
pub fn browser_command(url: &str) -> Command {
    let mut command = Command::new(if cfg!(target_os = "macos") { "open" } else { "xdg-open" });
    command.arg(url).process_group(0);
    command
}

/// Runs `main` with 8 MiB of stack. On Unix, the main thread already has that much.
pub fn run_with_full_stack<T: Send + 'static>(main: fn() -> T) -> T {
    main()
}

pub(super) fn identify_file(file: &File) -> Option<FileId> {
    file.metadata().ok().map(to_file_id)
}

pub(super) fn identify_path(path: &Path) -> Option<FileId> {
    path.metadata().ok().map(to_file_id)
}

fn to_file_id(metadata: Metadata) -> FileId {
    FileId { device: metadata.dev(), number: metadata.ino() }
}
