//! Reads files of certificates and keys. Limits their size, and names the file in each refusal.

use claviger_core::cluster::ticket::JoinTicket;
use claviger_core::name::NodeId;
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_host::pem_file;
use claviger_host::private_file::is_accessible_to_other_users;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::{
    fmt, fs,
    io::Read,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

const PEM_BYTES_MAX: u64 = 1 << 20;

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFileError {
    pub file: PathBuf,
    /// What is wrong with it, and what to do.
    pub message: String,
}

impl fmt::Display for KeyFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.display(), self.message)
    }
}

impl std::error::Error for KeyFileError {}

pub(super) fn file_error(file: &Path, message: impl Into<String>) -> KeyFileError {
    KeyFileError { file: file.to_owned(), message: message.into() }
}

/// Reads the certificates in a PEM file, leaf first. Fails if there is no certificate.
pub(super) fn read_certificate_chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, KeyFileError> {
    match pem_file::parse_certificates(&read_checking_size_and_permissions(file, false)?) {
        Some(certs) if !certs.is_empty() => Ok(certs),
        Some(_) => Err(file_error(file, "holds no certificate; it must be PEM with BEGIN CERTIFICATE")),
        None => Err(file_error(file, "holds a damaged certificate")),
    }
}

/// Reads the private key in a PEM file. Fails if other users can read the file.
pub(super) fn read_private_key(file: &Path) -> Result<PrivateKeyDer<'static>, KeyFileError> {
    pem_file::parse_private_key(&read_checking_size_and_permissions(file, true)?)
        .map_err(|wanted| file_error(file, format!("holds no {wanted}; it must be PEM in PKCS #8")))
}

/// Reads the hex-encoded key of a static slot (64 digits). Fails if other users can read the file.
///
/// # Errors
/// The error names the file, but never includes its contents.
pub fn read_static_slot_key(file: &Path) -> Result<Secret32, KeyFileError> {
    let text = read_checking_size_and_permissions(file, true)?;
    let mut key = Zeroizing::new(vec![0; 32]);
    hex::decode_to_slice(text.trim_ascii_end(), &mut key)
        .map_err(|_| file_error(file, "must hold a slot key of 64 hexadecimal digits"))?;
    Ok(Secret32::filled_by(|bytes| bytes.copy_from_slice(&key)))
}

/// Reads the PIN of an HSM's user, and ignores trailing whitespace. Fails if other users can read the file.
///
/// # Errors
/// The error names the file, but never includes its contents.
pub fn read_pin(file: &Path) -> Result<SecretBytes, KeyFileError> {
    let text = read_checking_size_and_permissions(file, true)?;
    let pin = text.trim_ascii_end();
    if pin.is_empty() {
        Err(file_error(file, "is empty; write the PIN into it"))
    } else {
        Ok(SecretBytes::from_vec(pin.to_vec()))
    }
}

/// Reads a join ticket. Fails if other users can read the file, because the ticket is a secret.
pub fn read_join_ticket(file: &Path, node: NodeId) -> Result<JoinTicket, KeyFileError> {
    let text = read_checking_size_and_permissions(file, true)?;
    let ticket = std::str::from_utf8(&text).ok().and_then(|text| JoinTicket::from_text(text).ok());
    let ticket = ticket.ok_or_else(|| {
        file_error(
            file,
            "is not a join ticket, or is incomplete: copy the whole file that `claviger operator join` wrote",
        )
    })?;

    if ticket.node == node {
        Ok(ticket)
    } else {
        Err(file_error(file, format!("is a join ticket for node {}, but this is node {node}", ticket.node)))
    }
}

fn read_checking_size_and_permissions(file: &Path, private: bool) -> Result<Zeroizing<Vec<u8>>, KeyFileError> {
    let refused = |e: std::io::Error| match e.kind() {
        std::io::ErrorKind::NotFound => file_error(file, "the file does not exist"),
        _ => file_error(file, format!("cannot be read: {e}")),
    };

    let open = fs::File::open(file).map_err(refused)?;
    // Check the open file rather than the path, so that the file cannot be swapped between the check and the read.
    let metadata = open.metadata().map_err(refused)?;
    if !metadata.is_file() {
        return Err(file_error(file, "is not a file"));
    }
    if private && is_accessible_to_other_users(file, &metadata) {
        return Err(file_error(file, "other users can read it; run: chmod 600 on it"));
    }
    if metadata.len() > PEM_BYTES_MAX {
        return Err(file_error(file, "is longer than 1 MiB"));
    }

    // Allocate the full capacity now, because a growing buffer would leave copies of a key in memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(PEM_BYTES_MAX.min(metadata.len() + 1) as usize));
    open.take(PEM_BYTES_MAX).read_to_end(&mut bytes).map_err(refused)?;
    Ok(bytes)
}
