//! Stores the days on which keys were used.

use super::TxnContext;
use super::draft::build_background_txn;
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::InternalError;
use crate::feature_level::FeatureLevel;
use crate::keys::key::{LastUse, UseKind};
use crate::name::KeyName;
use crate::txn::Txn;
use std::collections::BTreeMap;

/// Maps a key name, a version number and a kind of use to the day of that use.
pub type KeyUses = BTreeMap<(KeyName, u32, UseKind), u32>;

pub fn read_last_use(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<LastUse, InternalError> {
    let found =
        txn_ctx.encrypted_records().read_and_decrypt(txn_ctx.view, &txn_ctx.keyring.storage_key_of_last_use(name))?;
    Ok(found.map(|(last_use, _)| last_use).unwrap_or_default())
}

/// Stores the days on which keys were last used. Returns None if all of these uses are already stored.
pub fn store_last_use_days(
    txn_ctx: &TxnContext<'_>,
    uses: &KeyUses,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    let stores_all_kinds = txn_ctx.require_feature_level(FeatureLevel::OLD_SIGNATURES).is_ok();

    let mut changed = BTreeMap::new();
    for ((name, version, kind), day) in uses {
        if *kind != UseKind::Any && !stores_all_kinds {
            continue;
        }

        let mut last_use = match changed.get(name) {
            Some(last_use) => LastUse::clone(last_use),
            None => read_last_use(txn_ctx, name)?,
        };
        if last_use.record_use(*version, *kind, *day) {
            changed.insert(name, last_use);
        }
    }
    if changed.is_empty() {
        return Ok(None);
    }

    let mut puts = Vec::with_capacity(changed.len());
    for (name, last_use) in changed {
        let record_key = txn_ctx.keyring.storage_key_of_last_use(name);
        let replaces = txn_ctx.view.version(&record_key);
        puts.push(txn_ctx.encrypted_records().seal_into_put(record_key, replaces, &last_use.to_bytes(), drbg));
    }
    Ok(Some(build_background_txn(txn_ctx, Vec::new(), puts, Vec::new(), drbg)))
}
