//! The plugin's socket. Any process that can connect to it can decrypt every secret of the Kubernetes cluster.

use rustix::fs::Mode;
use rustix::process::umask;
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::{fs, io};
use tokio::net::UnixListener;

/// Creates the socket with mode 0600, and missing folders with 0700. Replaces a socket only if nothing listens on it.
pub fn bind_private_socket(path: &Path) -> io::Result<UnixListener> {
    if path.as_os_str().as_encoded_bytes().starts_with(b"unix:") {
        return Err(io::Error::other("give the socket's path without unix://"));
    }

    umask(Mode::from_raw_mode(0o077));
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder)?;
    }

    if let Ok(found) = path.symlink_metadata() {
        if !found.file_type().is_socket() {
            return Err(io::Error::other("exists and is not a socket"));
        }
        match UnixStream::connect(path) {
            Ok(_) => return Err(io::Error::other("another program listens on this socket")),
            Err(e) if e.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)?,
            Err(e) => return Err(e),
        }
    }

    umask(Mode::from_raw_mode(0o177));
    UnixListener::bind(path)
}
