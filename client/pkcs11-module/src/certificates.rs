//! Reads certificates from the folder that is set in the settings. Java sees only keys that have a certificate, and the cluster stores no
//! certificates.

use crate::config::read_regular_file;
use crate::key::PublicKey;
use crate::log::Log;
use claviger_host::pem_file;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

const FILE_BYTES_MAX: u64 = 1 << 20;

pub struct Certificate {
    pub der: Vec<u8>,
    /// The subject and issuer names, in DER.
    pub subject: Vec<u8>,
    pub issuer: Vec<u8>,
    pub serial: Vec<u8>,
    pub is_ca: bool,
    raw_public_key: Vec<u8>,
    /// The start of the validity period, in seconds since 1970.
    not_before: i64,
    not_after: i64,
}

impl Certificate {
    pub fn from_der(der: &[u8]) -> Option<Certificate> {
        let ([], fields) = X509Certificate::from_der(der).ok()? else { return None };
        Some(Certificate {
            der: der.to_vec(),
            subject: fields.subject().as_raw().to_vec(),
            issuer: fields.issuer().as_raw().to_vec(),
            serial: fields.raw_serial().to_vec(),
            is_ca: fields.is_ca(),
            raw_public_key: fields.public_key().subject_public_key.data.to_vec(),
            not_before: fields.validity().not_before.timestamp(),
            not_after: fields.validity().not_after.timestamp(),
        })
    }

    pub fn certifies(&self, key: &PublicKey) -> bool {
        self.raw_public_key == key.raw
    }
}

/// Returns each certificate once. Currently valid certificates come first, newest first. Unusable files are logged and skipped.
pub fn read_certificates(folder: &Path, log: &Log) -> Vec<Arc<Certificate>> {
    let mut all = Vec::new();
    for path in list_files(folder, log) {
        match read_regular_file(&path, FILE_BYTES_MAX).and_then(|bytes| parse_file(&bytes)) {
            Ok(found) => all.extend(found),
            Err(why) => log.warn(format!("skipped {}: {why}; replace or remove the file", path.display())),
        }
    }

    let now = ASN1Time::now().timestamp();
    let rank = |one: &Certificate| ((one.not_before..=one.not_after).contains(&now), one.not_before, one.not_after);
    all.sort_by(|a, b| (rank(b), &b.der).cmp(&(rank(a), &a.der)));
    all.dedup_by(|a, b| a.der == b.der);
    all.into_iter().map(Arc::new).collect()
}

/// Leaves out hidden entries, such as editors' swap files and the `..data` of a Kubernetes volume.
fn list_files(folder: &Path, log: &Log) -> Vec<PathBuf> {
    let report =
        |cause: &_| log.warn(format!("cannot read the folder {}: {cause}; fix `certificates`", folder.display()));
    let entries = folder.read_dir().inspect_err(report).into_iter().flatten().flatten();
    entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b".")).map(|entry| entry.path()).collect()
}

pub fn parse_file(bytes: &[u8]) -> Result<Vec<Certificate>, String> {
    if let Some(certificate) = Certificate::from_der(bytes) {
        return Ok(vec![certificate]);
    }

    let parsed: Option<Vec<Certificate>> =
        pem_file::parse_certificates(bytes).and_then(|all| all.iter().map(|der| Certificate::from_der(der)).collect());
    match parsed {
        None => Err("it holds a damaged certificate".into()),
        Some(all) if all.is_empty() => Err("it holds no certificate in PEM or DER".into()),
        Some(all) => Ok(all),
    }
}
