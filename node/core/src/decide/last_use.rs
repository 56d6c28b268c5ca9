//! Stores the days on which keys were used.

use super::TxnContext;
use super::draft::build_background_txn;
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::error::InternalError;
use crate::keys::key::LastUse;
use crate::name::KeyName;
use crate::txn::Txn;
use std::collections::BTreeMap;

/// The day of use, by key and version.
pub type KeyUses = BTreeMap<(KeyName, u32), u32>;

pub fn read_last_use(txn_ctx: &TxnContext<'_>, name: &KeyName) -> Result<LastUse, InternalError> {
    let found =
        txn_ctx.encrypted_records().read_and_decrypt(txn_ctx.view, &txn_ctx.keyring.storage_key_of_last_use(name))?;
    Ok(found.map(|(last_use, _)| last_use).unwrap_or_default())
}

/// None if the records already contain all of these uses.
pub fn store_last_use_days(
    txn_ctx: &TxnContext<'_>,
    uses: &KeyUses,
    drbg: &mut Drbg,
) -> Result<Option<Txn>, InternalError> {
    let mut changed = BTreeMap::new();
    for ((name, version), day) in uses {
        let mut last_use = match changed.get(name) {
            Some(last_use) => LastUse::clone(last_use),
            None => read_last_use(txn_ctx, name)?,
        };
        if last_use.record_use(*version, *day) {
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
