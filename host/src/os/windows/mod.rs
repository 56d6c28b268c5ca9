//! The implementation for Windows. The access list of a private file names only the file's user and the system.

mod ffi;

use super::{FileId, access_list};
use crate::home::find_home_folder;
use std::ffi::OsString;
use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::windows::fs::OpenOptionsExt;
use std::os::windows::io::AsHandle;
use std::os::windows::process::CommandExt;
use std::path::{Path, is_separator};
use std::process::Command;
use windows_sys::Win32::Storage::FileSystem::FILE_FLAG_BACKUP_SEMANTICS;

pub const HOME_VARIABLE: &str = "USERPROFILE";
pub const NULL_DEVICE: &str = "NUL";

pub const MAKE_PRIVATE: &str = "copy it to a folder in your user profile, and delete this copy";
pub const ADVICE_FOR_FAT: &str = "copy the file to a folder in your user profile, and use it there";

const STACK_BYTES: usize = 8 << 20;

pub fn create_private_file(path: &Path) -> io::Result<File> {
    ffi::create_file(path, &access_list::for_owner_only(&ffi::current_user()?, false))
}

pub fn create_private_folder(path: &Path) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    if let Some(parent) = path.parent() {
        create_private_folder(parent)?;
    }

    match ffi::create_folder(path, &access_list::for_owner_only(&ffi::current_user()?, true)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        created => created,
    }
}

/// The file inherits its folder's access list.
pub fn open_log_file(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).append(true).create(true).open(path)
}

pub fn is_owner_only(path: &Path) -> io::Result<bool> {
    Ok(access_list::allows_only(&ffi::read_access_list(path)?, &ffi::current_user()?))
}

pub fn describe_access(path: &Path) -> io::Result<String> {
    Ok(if is_owner_only(path)? { "private" } else { "open to other users" }.into())
}

/// Returns instructions that make a file private, in PowerShell or in cmd. `/reset` removes the file's own access entries, and
/// `/inheritance:r` removes the inherited entries.
pub fn make_private_command(path: &Path) -> String {
    let file = path.display();
    let user = ffi::current_user().map_or_else(|_| "YOUR_NAME".into(), |sid| format!("*{sid}"));
    format!("run `icacls \"{file}\" /reset`, and then `icacls \"{file}\" /inheritance:r /grant \"{user}:F\"`")
}

pub fn copy_access(old: &Path, new: &Path, _new_file: &File) -> io::Result<()> {
    ffi::copy_access_list(old, new)
}

pub fn sync_file(file: &File) -> io::Result<()> {
    file.sync_all()
}

/// Expands `~`, because Windows PowerShell and cmd do not. Otherwise a key would land in a folder named `~`, and removing that
/// folder with `rm -r ~` would delete the user's profile.
pub fn read_arguments() -> impl Iterator<Item = OsString> {
    std::env::args_os().map(|word| word.to_str().and_then(expand_tilde).unwrap_or(word))
}

fn expand_tilde(word: &str) -> Option<OsString> {
    let (before, rest) = word.split_once('~')?;
    let begins_value = before.is_empty() || before.starts_with("--") && before.find('=') == Some(before.len() - 1);
    if !begins_value || !(rest.is_empty() || rest.starts_with(is_separator)) {
        return None;
    }

    let mut expanded = OsString::from(before);
    expanded.push(find_home_folder()?);
    expanded.push(rest);
    Some(expanded)
}

/// Before version 7.4, PowerShell reads a program's output through a pipe and treats it as text, even if `>` redirects it to a
/// file.
pub fn may_garble_output() -> bool {
    duplicate_stream(io::stdout()).is_ok_and(|output| ffi::is_pipe(&output))
}

/// NTFS can flush a folder. Other file systems refuse the flush and offer no alternative, so a refused flush is not an error.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    let opened = OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(folder);
    let _ = opened.and_then(|folder| folder.sync_all());
    Ok(())
}

pub fn owner_id(_: &Metadata) -> Option<u32> {
    None
}

pub fn duplicate_stream(stream: impl AsHandle) -> io::Result<File> {
    Ok(stream.as_handle().try_clone_to_owned()?.into())
}

pub fn open_terminal() -> io::Result<File> {
    // A program needs write access to turn off the echo.
    OpenOptions::new().read(true).write(true).open("CONIN$")
}

pub fn shell_command(line: &str) -> Command {
    // cmd has its own rules for quotes. With /S it removes only the outer pair.
    let mut command = Command::new("cmd");
    command.args(["/D", "/S", "/C"]).raw_arg(format!("\"{line}\""));
    command
}

/// Does not use `cmd /C start`, which would interpret `&` in the URL.
pub fn browser_command(url: &str) -> Command {
    let mut command = Command::new("rundll32");
    command.args(["url.dll,FileProtocolHandler", url]);
    command
}

/// On Windows, the main thread has only 1 MiB of stack.
pub fn run_with_full_stack<T: Send + 'static>(main: fn() -> T) -> T {
    let thread = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(main).expect("a process can start a thread");
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

pub(super) fn identify_file(file: &File) -> Option<FileId> {
    let known = ffi::read_file_information(file).ok()?;
    let number = u64::from(known.nFileIndexHigh) << 32 | u64::from(known.nFileIndexLow);
    Some(FileId { device: known.dwVolumeSerialNumber.into(), number })
}

pub(super) fn identify_path(path: &Path) -> Option<FileId> {
    identify_file(&OpenOptions::new().access_mode(0).open(path).ok()?)
}
