//! The authenticated caller of a request.

use crate::credential::Credential;
use crate::error::{Error, Unauthenticated};
use crate::name::{Identity, KeyHash};
use crate::record::{RecordKey, RecordView, Version};
use crate::spiffe::SpiffeId;
use std::sync::Arc;

/// A caller's identity, with its certificate key or credential. It exists only after authentication. It is cheap to clone, since
/// one connection makes many calls. It must not hold token-specific data, because the cache of rights compares callers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller(Arc<VerifiedCaller>);

#[derive(Debug, PartialEq, Eq)]
struct VerifiedCaller {
    id: SpiffeId,
    id_hash: KeyHash,
    key_hash: KeyHash,
    /// The records that a token was checked against, with their versions. Empty for a certificate.
    credential_records: Vec<(RecordKey, Version)>,
}

impl Caller {
    /// Takes all SAN URIs (RFC 5280 §4.2.1.6) of a verified leaf certificate, and the hash of its key.
    ///
    /// # Errors
    /// Fails unless there is exactly one URI, and that URI is a SPIFFE ID.
    pub fn from_certificate_uris(uris: &[String], key_hash: KeyHash) -> Result<Caller, Unauthenticated> {
        match uris {
            [] => Err(Unauthenticated::NoIdentity),
            [uri] => {
                let id: SpiffeId = uri.parse().map_err(|_| Unauthenticated::ForeignIdentity)?;
                Ok(Caller(Arc::new(VerifiedCaller {
                    id_hash: id.limit_hash(),
                    id,
                    key_hash,
                    credential_records: Vec::new(),
                })))
            }
            [_, _, ..] => Err(Unauthenticated::SeveralIdentities),
        }
    }

    /// Creates the caller for a verified token. `record` is the credential's record. For a JWT subject, `issuers` is the record of
    /// the issuers. The caller has rights only while both records keep these versions.
    pub fn from_credential(
        credential: &Credential,
        record: (RecordKey, Version),
        issuers: Option<(RecordKey, Version)>,
    ) -> Caller {
        let id = credential.identity.clone();
        let key_hash = credential.id.key_hash();

        Caller(Arc::new(VerifiedCaller {
            id_hash: id.limit_hash(),
            id,
            key_hash,
            credential_records: [record].into_iter().chain(issuers).collect(),
        }))
    }

    /// False for a caller with a certificate.
    pub fn has_token(&self) -> bool {
        !self.0.credential_records.is_empty()
    }

    pub(super) fn credential_records(&self) -> &[(RecordKey, Version)] {
        &self.0.credential_records
    }

    /// Returns true if the records that the caller's token was checked against are unchanged in `view`.
    pub fn is_authentication_current(&self, view: &dyn RecordView) -> bool {
        self.0.credential_records.iter().all(|(key, version)| view.version(key) == *version)
    }

    /// True if the caller's credential is deleted in `view`. Deletion is the only way in which a credential's record changes.
    pub fn is_credential_deleted(&self, view: &dyn RecordView) -> bool {
        self.0.credential_records.first().is_some_and(|(key, version)| view.version(key) != *version)
    }

    pub fn id(&self) -> &SpiffeId {
        &self.0.id
    }

    /// [`SpiffeId::limit_hash`], computed once.
    pub fn id_hash(&self) -> &KeyHash {
        &self.0.id_hash
    }

    /// Returns the caller's identity, for calls that only Claviger's own identities may make. Returns `Denied` if the caller is a
    /// workload.
    pub fn identity(&self) -> Result<&Identity, Error> {
        self.0.id.as_identity().ok_or(Error::Denied)
    }

    /// SHA-256 of the certificate's public key, or the hash that stands for the credential.
    pub fn key_hash(&self) -> &KeyHash {
        &self.0.key_hash
    }
}
