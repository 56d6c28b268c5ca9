//! The authenticated caller of a request.

use crate::name::{Identity, KeyHash};
use std::{fmt, sync::Arc};

/// Identity and certificate key of a caller. Exists only after authentication. Cheap to clone, since one connection
/// makes many calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller(Arc<VerifiedCaller>);

#[derive(Debug, PartialEq, Eq)]
struct VerifiedCaller {
    identity: Identity,
    key_hash: KeyHash,
}

impl Caller {
    /// Takes all SAN URIs (RFC 5280 §4.2.1.6) of a verified leaf certificate, and the hash of its key.
    ///
    /// # Errors
    /// Unless there is exactly one URI, and it is a Claviger identity.
    pub fn from_certificate_uris(uris: &[String], key_hash: KeyHash) -> Result<Caller, Unauthenticated> {
        match uris {
            [] => Err(Unauthenticated::NoIdentity),
            [uri] => {
                let identity = uri.parse().map_err(|_| Unauthenticated::ForeignIdentity)?;
                Ok(Caller(Arc::new(VerifiedCaller { identity, key_hash })))
            }
            [_, _, ..] => Err(Unauthenticated::SeveralIdentities),
        }
    }

    pub fn identity(&self) -> &Identity {
        &self.0.identity
    }

    /// SHA-256 of the certificate's public key.
    pub fn key_hash(&self) -> &KeyHash {
        &self.0.key_hash
    }
}

/// Why a certificate does not identify a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unauthenticated {
    NoCertificate,
    BadCertificate,
    NoIdentity,
    /// It has more than one SAN URI.
    SeveralIdentities,
    /// Its SAN URI is not of the form `spiffe://{domain}/claviger/{kind}/{name}`.
    ForeignIdentity,
}

impl fmt::Display for Unauthenticated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unauthenticated::NoCertificate => "there is no client certificate",
            Unauthenticated::BadCertificate => "the client certificate cannot be parsed",
            Unauthenticated::NoIdentity => "the certificate has no SAN URI",
            Unauthenticated::SeveralIdentities => "the certificate has more than one SAN URI",
            Unauthenticated::ForeignIdentity => {
                "the certificate's SAN URI is not spiffe://{domain}/claviger/{kind}/{name}"
            }
        })
    }
}

impl std::error::Error for Unauthenticated {}
