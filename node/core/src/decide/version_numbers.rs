//! Chooses the numbers of key versions.
//!
//! A recovery can lose versions whose numbers are already in ciphertexts, signatures and key sets. The cluster cannot know those
//! numbers, so each generation takes new version numbers from its own range.

use super::custody::seal::config_record_key;
use super::keys::VERSION_LIMIT_MESSAGE;
use super::{TxnContext, newest_config};
use crate::cluster::config::SignedConfig;
use crate::custody::mandate::Mandate;
use crate::encrypted_records::read_clear;
use crate::error::{Error, InternalError, InvalidRequest};
use crate::keys::key::KeyRecord;
use crate::record::{RecordView, generation_base_revision};

/// The size of each generation's range of version numbers. It is kept small, because some clients loop from 1 to the newest version.
const NUMBERS_PER_GENERATION: u64 = 100_000;
/// A key can be rotated at least this many times in one generation before its version numbers reach the next generation's range.
const GAP_MIN: u64 = 10_000;
/// The number of possible starting points in a generation's range. The mandate's random nonce picks the starting point. Restoring the
/// same backup twice begins the same generation twice, so with a fixed starting point, both restores would use the same numbers.
const STARTS: u64 = 900;
const NUMBERS_PER_START: u64 = 100;

pub(super) fn next_version_number(txn_ctx: &TxnContext<'_>, key: &KeyRecord) -> Result<u32, Error> {
    // The AWS API and many clients expect a new key to have version 1.
    let Some(newest) = key.versions.last() else { return Ok(1) };

    let mut last_used = u64::from(newest.number);
    if let Some(mandate) = find_current_mandate(txn_ctx.view)?
        && !is_created_in_generation(txn_ctx, key, mandate.generation)
    {
        last_used = last_used.max(start_of_range(&mandate));
    }
    Ok(u32::try_from(last_used + 1).map_err(|_| InvalidRequest::TooMany(VERSION_LIMIT_MESSAGE))?)
}

fn start_of_range(mandate: &Mandate) -> u64 {
    let start = u64::from(u16::from_be_bytes([mandate.nonce[0], mandate.nonce[1]])) % STARTS;
    mandate.generation.saturating_sub(2) * NUMBERS_PER_GENERATION + GAP_MIN + start * NUMBERS_PER_START
}

/// True if all versions of the key were added in this generation. Returns false if a version is destroyed, because it is no longer
/// known when that version was added.
fn is_created_in_generation(txn_ctx: &TxnContext<'_>, key: &KeyRecord, generation: u64) -> bool {
    key.versions.iter().all(|version| {
        let added =
            txn_ctx.view.version(&txn_ctx.keyring.material_record_key(&key.id, version.number, &version.material));
        !version.state.is_destroyed() && added > generation_base_revision(generation)
    })
}

/// The mandate that began the current generation. None in the first generation.
fn find_current_mandate(view: &dyn RecordView) -> Result<Option<Mandate>, InternalError> {
    let mut link = newest_config(view)?;
    while let Some((SignedConfig { config, .. }, _)) = link.filter(|(signed, _)| signed.config.generation > 1) {
        if let Some(signed) = config.mandate {
            return Ok(Some(signed.mandate));
        }
        link = read_clear(view, &config_record_key(config.number - 1))?;
    }
    Ok(None)
}
