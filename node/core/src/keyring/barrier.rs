//! The barrier: encrypts the values of records.
//!
//! A sealed value consists of the format, the term, the version that the value replaces, and the padded plaintext, encrypted with
//! SU (see `kdf`) under the term's key. The value is bound to the cluster, the record key and the replaced version. It cannot be
//! bound to the record's own version, which is known only when the record is applied.

use crate::codec::{Malformed, Reader, Writer};
use crate::crypto::kdf::{self, KdfContext, SALT_BYTES, SU_BYTES, label};
use crate::drbg::{Drbg, Fresh};
use crate::keyring::Keyring;
use crate::mutation;
use crate::name::Lineage;
use crate::record::{RECORD_BYTES_MAX, RecordKey, Table, Version};
use crate::secret::SecretBytes;
use std::fmt;

/// Each plaintext gets a length prefix, and is then padded to a multiple of this many bytes.
pub const PAD_BYTES: usize = 64;
/// Longest plaintext of a sealed record, in bytes.
pub const RECORD_PLAINTEXT_BYTES_MAX: usize = RECORD_BYTES_MAX - CLEAR_BYTES - SU_BYTES - 4 - (PAD_BYTES - 1);

const FORMAT: u16 = 1;
/// Length of the unencrypted header: the format (u16), the barrier term (u32), and the replaced version (u64).
const CLEAR_BYTES: usize = 14;

/// Why a sealed record cannot be decrypted. An operator must investigate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncryptedRecordError {
    Malformed(Malformed),
    /// The record is sealed under a barrier term that is not in the keyring.
    Term(u32),
    /// The record was changed, was moved to another record key, or was sealed in another cluster.
    Tampered,
}

impl fmt::Display for EncryptedRecordError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EncryptedRecordError::Malformed(malformed) => write!(f, "a sealed record is malformed: {malformed}"),
            EncryptedRecordError::Term(term) => {
                write!(f, "a sealed record needs barrier term {term}, which is not in the keyring")
            }
            EncryptedRecordError::Tampered => {
                f.write_str("a sealed record was changed or moved, or belongs to another cluster")
            }
        }
    }
}

impl std::error::Error for EncryptedRecordError {}

impl From<Malformed> for EncryptedRecordError {
    fn from(malformed: Malformed) -> Self {
        EncryptedRecordError::Malformed(malformed)
    }
}

impl Keyring {
    /// Seals `plaintext` for a put at `key` that replaces version `replaces` (0 if there is neither record nor tombstone).
    ///
    /// # Panics
    /// If `plaintext` is longer than [`RECORD_PLAINTEXT_BYTES_MAX`]. Callers must check the length first.
    pub fn seal_record(
        &self,
        lineage: &Lineage,
        key: &RecordKey,
        replaces: Version,
        plaintext: &[u8],
        salt: Fresh<SALT_BYTES>,
    ) -> Vec<u8> {
        assert!(plaintext.len() <= RECORD_PLAINTEXT_BYTES_MAX, "the plaintext is too long for a record");
        let (term, barrier) = self.current_barrier_term_and_key();
        let padded = pad(plaintext);

        let mut w = Writer::with_capacity(CLEAR_BYTES + padded.expose().len() + SU_BYTES);
        w.u16(FORMAT).u32(term).u64(replaces);
        let mut value = w.into_bytes();

        let ctx = record_kdf_context(lineage, key, replaces, term);
        kdf::seal_and_append_to(&mut value, barrier, label::RECORD, &ctx, padded.expose(), salt);
        if has_room_for_plaintext(key) && mutation!(RecordInClear) {
            append_plaintext(&mut value, plaintext);
        }
        value
    }

    /// Seals the record again under the newest term, and keeps its replaced version. Returns None if the record already uses that
    /// term.
    pub fn reseal_record(
        &self,
        lineage: &Lineage,
        key: &RecordKey,
        value: &[u8],
        drbg: &mut Drbg,
    ) -> Result<Option<Vec<u8>>, EncryptedRecordError> {
        let (term, replaces) = parse_clear_header(value)?;
        if term == self.current_barrier_term_and_key().0 {
            return Ok(None);
        }
        let plaintext = self.open_record(lineage, key, value)?;
        Ok(Some(self.seal_record(lineage, key, replaces, plaintext.expose(), drbg.fresh())))
    }

    pub fn open_record(
        &self,
        lineage: &Lineage,
        key: &RecordKey,
        value: &[u8],
    ) -> Result<SecretBytes, EncryptedRecordError> {
        let value =
            if has_room_for_plaintext(key) && mutation!(RecordInClear) { strip_plaintext(value) } else { value };
        let (term, replaces) = parse_clear_header(value)?;
        let barrier = self.key_of_barrier_term(term).ok_or(EncryptedRecordError::Term(term))?;
        let ctx = record_kdf_context(lineage, key, replaces, term);
        let padded = kdf::open_with_single_use_key(barrier, label::RECORD, &ctx, &value[CLEAR_BYTES..])
            .ok_or(EncryptedRecordError::Tampered)?;
        Ok(unpad(padded.expose())?)
    }
}

/// Parses the unencrypted header of a sealed value. Returns the barrier term, and the record version that the value replaced.
fn parse_clear_header(value: &[u8]) -> Result<(u32, Version), Malformed> {
    let mut r = Reader::new(value);
    if r.u16()? != FORMAT {
        return Err(Malformed::Unknown("an encrypted record has an unknown format"));
    }
    Ok((r.u32()?, r.u64()?))
}

fn record_kdf_context(lineage: &Lineage, key: &RecordKey, replaces: Version, term: u32) -> KdfContext {
    let ctx =
        KdfContext::new().fixed_width(&lineage.0).u8(key.table as u8).fixed_width(&key.tenant.0).fixed_width(&key.tag);
    ctx.u64(replaces).u32(term)
}

/// Returns the length-prefixed plaintext, padded with zeroes to a multiple of [`PAD_BYTES`].
fn pad(plaintext: &[u8]) -> SecretBytes {
    let width = (4 + plaintext.len()).next_multiple_of(PAD_BYTES);
    let mut w = Writer::with_capacity(width);
    w.len_prefixed(plaintext);
    let mut padded = w.into_bytes();
    padded.resize(width, 0);
    SecretBytes::from_vec(padded)
}

fn unpad(padded: &[u8]) -> Result<SecretBytes, Malformed> {
    let mut r = Reader::new(padded);
    let plaintext = r.len_prefixed(RECORD_PLAINTEXT_BYTES_MAX)?;
    let unpadded_bytes = size_of::<u32>() + plaintext.len();
    let padding = r.raw(padded.len() - unpadded_bytes)?;

    let is_exact = padded.len() == unpadded_bytes.next_multiple_of(PAD_BYTES) && padding.iter().all(|b| *b == 0);
    if !is_exact {
        return Err(Malformed::Invalid("an encrypted record has invalid padding"));
    }
    Ok(SecretBytes::from_vec(plaintext.to_vec()))
}

/// For the `RecordInClear` mutation: true if the plaintext fits after the sealed value. The plaintext of a
/// `WrappingKeys` record does not fit.
fn has_room_for_plaintext(key: &RecordKey) -> bool {
    key.table != Table::WrappingKeys
}

/// For the `RecordInClear` mutation: appends the plaintext and its length to the sealed value.
fn append_plaintext(value: &mut Vec<u8>, plaintext: &[u8]) {
    let length = u32::try_from(plaintext.len()).expect("the plaintext is too long for a record");
    value.extend_from_slice(plaintext);
    value.extend_from_slice(&length.to_be_bytes());
}

/// For the `RecordInClear` mutation: removes what `append_plaintext` appended.
fn strip_plaintext(value: &[u8]) -> &[u8] {
    let Some((rest, length)) = value.split_last_chunk::<4>() else { return value };
    let sealed = rest.len().checked_sub(u32::from_be_bytes(*length) as usize);
    sealed.map_or(value, |sealed| &value[..sealed])
}

#[cfg(test)]
mod tests;
