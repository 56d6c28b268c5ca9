//! Reads records from a view, and decrypts them with the keyring if necessary. Also encrypts records into puts for a transaction.

use crate::codec::{Canonical, Malformed};
use crate::drbg::Drbg;
use crate::error::InternalError;
use crate::keyring::Keyring;
use crate::keyring::barrier::EncryptedRecordError;
use crate::name::Lineage;
use crate::record::{Record, RecordKey, RecordView, Version};
use crate::secret::SecretBytes;
use crate::txn::Put;

/// An observer that is notified of each unreadable record that a list skips.
pub trait UnreadableRecordObserver {
    fn on_unreadable_record(&self, key: &RecordKey, version: Version);
}

/// Decrypts and encrypts records with a keyring.
#[derive(Clone, Copy)]
pub struct EncryptedRecords<'a> {
    pub keyring: &'a Keyring,
    /// Every encrypted record is bound to this cluster.
    pub lineage: Lineage,
}

impl EncryptedRecords<'_> {
    /// Reads, decrypts and parses the sealed record at `key`. Returns its value and its version.
    ///
    /// # Errors
    /// Fails if the record cannot be decrypted, or has the wrong format.
    pub fn read_and_decrypt<T: Canonical>(
        &self,
        view: &dyn RecordView,
        key: &RecordKey,
    ) -> Result<Option<(T, Version)>, InternalError> {
        let Some(record) = view.record(key) else { return Ok(None) };
        Ok(Some((self.decrypt_and_parse(key, &record)?, record.version)))
    }

    /// Decrypts and parses a sealed record that the caller has already read.
    ///
    /// # Errors
    /// As for [`EncryptedRecords::read_and_decrypt`].
    pub fn decrypt_and_parse<T: Canonical>(&self, key: &RecordKey, record: &Record) -> Result<T, InternalError> {
        let plaintext = self.decrypt(key, record)?;
        T::from_bytes(plaintext.expose()).map_err(undecodable_record_error)
    }

    /// Returns the plaintext of a sealed record.
    ///
    /// # Errors
    /// Fails if the record cannot be decrypted.
    pub fn decrypt(&self, key: &RecordKey, record: &Record) -> Result<SecretBytes, InternalError> {
        let opened = self.keyring.open_record(&self.lineage, key, &record.value);
        opened.map_err(|cause| match cause {
            EncryptedRecordError::Malformed(cause) => undecodable_record_error(cause),
            EncryptedRecordError::Term(_) => {
                InternalError("a stored record is encrypted under a barrier term that is not in the keyring")
            }
            EncryptedRecordError::Tampered => InternalError(
                "a stored record cannot be decrypted: it was changed or moved, or belongs to another cluster",
            ),
        })
    }

    /// Encrypts `plaintext`, and returns a put that replaces version `replaces` of the record at `key`.
    pub fn seal_into_put(&self, key: RecordKey, replaces: Version, plaintext: &[u8], drbg: &mut Drbg) -> Put {
        assert!(key.table.is_sealed(), "only the records of sealed tables are sealed");
        Put { key, value: self.keyring.seal_record(&self.lineage, &key, replaces, plaintext, drbg.fresh()) }
    }
}

/// The error for a stored record that cannot be decoded.
pub fn undecodable_record_error(cause: Malformed) -> InternalError {
    InternalError(match cause {
        Malformed::Short => "a stored record is cut short",
        Malformed::Trailing => "a stored record has extra bytes at its end",
        Malformed::Oversize => "a length in a stored record is over its limit",
        Malformed::Unknown(problem) | Malformed::Invalid(problem) => problem,
    })
}

/// Reads and parses the unencrypted record at `key`. Returns its value and its version.
///
/// # Errors
/// If the record has the wrong format.
pub fn read_clear<T: Canonical>(view: &dyn RecordView, key: &RecordKey) -> Result<Option<(T, Version)>, InternalError> {
    let Some(record) = view.record(key) else { return Ok(None) };
    let value = T::from_bytes(&record.value).map_err(undecodable_record_error)?;
    Ok(Some((value, record.version)))
}
