//! Reads files of certificates and keys. Limits their size, and names the file in each refusal.

use claviger_core::name::NodeId;
use claviger_core::secret::{Secret32, SecretBytes};
use claviger_core::ticket::Ticket;
use claviger_core::time::UnixMs;
use claviger_host::pem_file;
use claviger_host::private_file::is_too_open;
use claviger_server::read_leaf;
use rustls::RootCertStore;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use std::{
    fmt, fs,
    io::Read,
    path::{Path, PathBuf},
    sync::Arc,
};
use zeroize::Zeroizing;

const PEM_BYTES_MAX: u64 = 1 << 20;

/// A file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileMistake {
    pub file: PathBuf,
    /// What is wrong with it, and what to do.
    pub what: String,
}

impl fmt::Display for FileMistake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.file.display(), self.what)
    }
}

impl std::error::Error for FileMistake {}

pub(super) fn mistake(file: &Path, what: impl Into<String>) -> FileMistake {
    FileMistake { file: file.to_owned(), what: what.into() }
}

/// The authorities in a PEM file, at least one.
pub(super) fn authorities(file: &Path) -> Result<Arc<RootCertStore>, FileMistake> {
    let mut store = RootCertStore::empty();
    for cert in chain(file)? {
        store.add(cert).map_err(|_| mistake(file, "holds a certificate that is not a CA certificate"))?;
    }
    Ok(Arc::new(store))
}

/// When the first of the authorities in a PEM file expires.
pub(super) fn first_expiry(file: &Path) -> Result<UnixMs, FileMistake> {
    let ends =
        chain(file)?.iter().map(|cert| read_leaf(cert).map(|facts| facts.expires_at)).collect::<Option<Vec<_>>>();
    let first = ends.and_then(|ends| ends.into_iter().min());
    first.ok_or_else(|| mistake(file, "holds a certificate that cannot be read"))
}

/// The certificates in a PEM file, leaf first, at least one.
pub(super) fn chain(file: &Path) -> Result<Vec<CertificateDer<'static>>, FileMistake> {
    match pem_file::certificates(&contents(file, false)?) {
        Some(certs) if !certs.is_empty() => Ok(certs),
        Some(_) => Err(mistake(file, "holds no certificate; wanted PEM with BEGIN CERTIFICATE")),
        None => Err(mistake(file, "holds a damaged certificate")),
    }
}

/// The private key in a PEM file, which other users must not be able to read.
pub(super) fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, FileMistake> {
    pem_file::private_key(&contents(file, true)?)
        .map_err(|wanted| mistake(file, format!("holds no {wanted}; wanted PEM in PKCS #8")))
}

/// The key of a static slot: 64 hexadecimal digits in a file that other users must not be able to read.
///
/// # Errors
/// Names the file, never its contents.
pub fn static_slot(file: &Path) -> Result<Secret32, FileMistake> {
    let text = contents(file, true)?;
    let mut key = Zeroizing::new([0; 32]);
    hex::decode_to_slice(text.trim_ascii_end(), key.as_mut())
        .map_err(|_| mistake(file, "wanted a slot key of 64 hexadecimal digits"))?;
    Ok(Secret32::take(key))
}

/// The PIN of an HSM's user, in a file that other users must not be able to read. White space at its end is ignored.
///
/// # Errors
/// Names the file, never its contents.
pub fn pin(file: &Path) -> Result<SecretBytes, FileMistake> {
    let text = contents(file, true)?;
    let pin = text.trim_ascii_end();
    if pin.is_empty() { Err(mistake(file, "wanted a PIN")) } else { Ok(SecretBytes::take(pin.to_vec())) }
}

/// A join ticket. It is a secret: other users must not be able to read the file.
pub fn ticket(file: &Path, node: NodeId) -> Result<Ticket, FileMistake> {
    let text = contents(file, true)?;
    let ticket = std::str::from_utf8(&text).ok().and_then(|text| Ticket::from_text(text).ok());
    let ticket = ticket.ok_or_else(|| {
        mistake(file, "is not a join ticket, or is incomplete: copy the whole file that `claviger operator join` wrote")
    })?;
    if ticket.node == node {
        Ok(ticket)
    } else {
        Err(mistake(file, format!("is a join ticket for node {}, but this is node {node}", ticket.node)))
    }
}

fn contents(file: &Path, private: bool) -> Result<Zeroizing<Vec<u8>>, FileMistake> {
    let refused = |e: std::io::Error| match e.kind() {
        std::io::ErrorKind::NotFound => mistake(file, "the file does not exist"),
        _ => mistake(file, format!("cannot be read: {e}")),
    };
    let open = fs::File::open(file).map_err(refused)?;
    // Checks the open file, so that another one cannot take its place between the check and the reading.
    let about = open.metadata().map_err(refused)?;
    if !about.is_file() {
        return Err(mistake(file, "is not a file"));
    }
    if private && is_too_open(file, &about) {
        return Err(mistake(file, "other users can read it; run: chmod 600 on it"));
    }
    if about.len() > PEM_BYTES_MAX {
        return Err(mistake(file, "is longer than 1 MiB"));
    }
    // Allocated in full: a growing buffer would leave copies of a key behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(PEM_BYTES_MAX.min(about.len() + 1) as usize));
    open.take(PEM_BYTES_MAX).read_to_end(&mut bytes).map_err(refused)?;
    Ok(bytes)
}
