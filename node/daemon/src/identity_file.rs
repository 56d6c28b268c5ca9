//! `node.pub` in the data folder: the number and the public key of the node that last started there. `clavigerd check`
//! cannot open the database of a running node, so it uses this file to detect a replaced key while the node can still
//! be saved.

use crate::config::Config;
use claviger_env::network::PeerCertificate;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::{error, fmt, fs, io};

/// The key in `[tls.peers]` is not the one that the node had.
#[derive(Debug)]
pub struct OtherKey {
    key_file: PathBuf,
    identity_file: PathBuf,
}

impl fmt::Display for OtherKey {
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

impl error::Error for OtherKey {}

fn path(config: &Config) -> PathBuf {
    config.node.data_dir.join("node.pub")
}

fn line(identity: &PeerCertificate) -> String {
    format!("node {} ed25519 {}\n", identity.claims, hex::encode(identity.key.0))
}

/// Compares the node's key with the file. A file that is missing, damaged or of another node proves nothing: the node then
/// compares with its member list. The outer error means that the file cannot be read.
pub fn compare(config: &Config, identity: &PeerCertificate) -> io::Result<Result<(), OtherKey>> {
    let found = match fs::read(path(config)) {
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Ok(())),
        found => found?,
    };
    let (wanted, same_node) = (line(identity), format!("node {} ed25519 ", identity.claims));
    if found.starts_with(same_node.as_bytes()) && found.len() == wanted.len() && found != wanted.as_bytes() {
        return Ok(Err(OtherKey { key_file: config.tls_peers.key.clone(), identity_file: path(config) }));
    }
    Ok(Ok(()))
}

/// Writes the file after a good start. The node runs without it too.
pub fn write(config: &Config, identity: &PeerCertificate) {
    let (path, line) = (path(config), line(identity));
    if fs::read(&path).is_ok_and(|found| found == line.as_bytes()) {
        return;
    }
    // Renamed, so that a power cut cannot leave a line that looks whole and holds another key.
    let new = path.with_extension("new");
    let written =
        fs::write(&new, line).and_then(|()| fs::File::open(&new)?.sync_all()).and_then(|()| fs::rename(&new, &path));
    if let Err(e) = written {
        tracing::warn!(file = %path.display(), error = %e, "cannot write the node's public key, so `clavigerd check` cannot compare it");
    }
}
