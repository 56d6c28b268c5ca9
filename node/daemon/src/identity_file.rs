//! The file `node.pub` in the data folder holds the number and the public key of the node that last started there. `clavigerd check`
//! reads this file to detect that the node's key was replaced. The operator can then fix the mistake while the node is still running.
//! The check cannot use the database instead, because the running node has the database open.

use crate::config::DaemonConfig;
use claviger_env::network::PeerCertificate;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::{error, fmt, fs, io};

/// The key in `[tls.peers]` differs from the key that the node used before.
#[derive(Debug)]
pub struct IdentityKeyMismatch {
    key_file: PathBuf,
    identity_file: PathBuf,
}

impl fmt::Display for IdentityKeyMismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is not the key of this data folder, and a node cannot change its key: put the old key back, and do not stop nodes \
             that still run (runbook renew-certificates); if this node never belonged to a cluster, delete {}",
            self.key_file.display(),
            self.identity_file.display()
        )
    }
}

impl error::Error for IdentityKeyMismatch {}

fn identity_file_path(config: &DaemonConfig) -> PathBuf {
    config.node.data_dir.join("node.pub")
}

fn format_identity_line(identity: &PeerCertificate) -> String {
    format!("node {} ed25519 {}\n", identity.claimed_id, hex::encode(identity.key.0))
}

/// Compares the node's key with the key in `node.pub`. The check passes if that file is missing, damaged or from another node,
/// because the node later compares its key with the member list anyway. The outer error means that the file cannot be read.
pub fn check_key_matches(
    config: &DaemonConfig,
    identity: &PeerCertificate,
) -> io::Result<Result<(), IdentityKeyMismatch>> {
    let found = match fs::read(identity_file_path(config)) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Ok(())),
        found => found?,
    };

    let wanted = format_identity_line(identity);
    let same_node = format!("node {} ed25519 ", identity.claimed_id);
    if found.starts_with(same_node.as_bytes()) && found.len() == wanted.len() && found != wanted.as_bytes() {
        return Ok(Err(IdentityKeyMismatch {
            key_file: config.tls_peers.key.clone(),
            identity_file: identity_file_path(config),
        }));
    }
    Ok(Ok(()))
}

/// The number of the node that last started in the data folder, if the file can be read.
pub fn read_node_number(config: &DaemonConfig) -> Option<u64> {
    let line = fs::read_to_string(identity_file_path(config)).ok()?;
    let (number, _) = line.strip_prefix("node ")?.split_once(' ')?;
    number.parse().ok()
}

/// Writes `node.pub` after a successful start. A failure is only logged, because the node can run without this file.
pub fn save_node_public_key(config: &DaemonConfig, identity: &PeerCertificate) {
    let path = identity_file_path(config);
    let line = format_identity_line(identity);
    if fs::read(&path).is_ok_and(|found| found == line.as_bytes()) {
        return;
    }

    // Write a new file and rename it, so that a power cut cannot leave a line that looks complete but holds a wrong key.
    let new = path.with_extension("new");
    let written =
        fs::write(&new, line).and_then(|()| fs::File::open(&new)?.sync_all()).and_then(|()| fs::rename(&new, &path));
    if let Err(e) = written {
        tracing::warn!(file = %path.display(), error = %e, "cannot write the node's public key, so `clavigerd check` cannot compare it");
    }
}
