//! The authenticated caller of a request.

use crate::error::Error;
use crate::name::{Identity, KeyHash};
use crate::spiffe::SpiffeId;
use std::{fmt, sync::Arc};

/// Identity and certificate key of a caller. Exists only after authentication. Cheap to clone, since one connection
/// makes many calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller(Arc<VerifiedCaller>);

#[derive(Debug, PartialEq, Eq)]
struct VerifiedCaller {
    id: SpiffeId,
    key_hash: KeyHash,
}

impl Caller {
    /// Takes all SAN URIs (RFC 5280 §4.2.1.6) of a verified leaf certificate, and the hash of its key.
    ///
    /// # Errors
    /// Unless there is exactly one URI, and it is a SPIFFE ID.
    pub fn from_certificate_uris(uris: &[String], key_hash: KeyHash) -> Result<Caller, Unauthenticated> {
        match uris {
            [] => Err(Unauthenticated::NoIdentity),
            [uri] => {
                let id = uri.parse().map_err(|_| Unauthenticated::ForeignIdentity)?;
                Ok(Caller(Arc::new(VerifiedCaller { id, key_hash })))
            }
            [_, _, ..] => Err(Unauthenticated::SeveralIdentities),
        }
    }

    pub fn id(&self) -> &SpiffeId {
        &self.0.id
    }

    /// For calls that only Claviger's own identities can make. `Denied` for a workload.
    pub fn identity(&self) -> Result<&Identity, Error> {
        self.0.id.as_identity().ok_or(Error::Denied)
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
    /// Its SAN URI is not a valid [`SpiffeId`].
    ForeignIdentity,
    /// It names a workload, and the cluster's feature level is too low for those.
    WorkloadNeedsUpgrade,
}

impl fmt::Display for Unauthenticated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Unauthenticated::NoCertificate => "there is no client certificate",
            Unauthenticated::BadCertificate => "the client certificate cannot be parsed",
            Unauthenticated::NoIdentity => "the certificate has no SAN URI",
            Unauthenticated::SeveralIdentities => "the certificate has more than one SAN URI",
            Unauthenticated::ForeignIdentity => {
                "the certificate's SAN URI is not spiffe://{domain}/claviger/{kind}/{name}, nor the SPIFFE ID of a workload"
            }
            Unauthenticated::WorkloadNeedsUpgrade => {
                "the certificate's SAN URI is not spiffe://{domain}/claviger/{kind}/{name}; other SPIFFE IDs need an \
                 initialized cluster with feature level 7"
            }
        })
    }
}

impl std::error::Error for Unauthenticated {}
