//! Seals all nodes: adds a cluster config with a higher seal epoch.

use crate::cluster::config::{ClusterConfig, SignedConfig};
use crate::codec::Canonical;
use crate::crypto;
use crate::decide::draft::TxnDraft;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::encrypted_records;
use crate::error::{Error, InternalError};
use crate::policy::{Permit, SealAll};
use crate::record::{RecordKey, RecordView, Table, Version};

/// Every node that applies this transaction seals itself. The outcome is the new seal epoch.
pub fn seal_all_nodes(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SealAll>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;
    let config = ClusterConfig { seal_epoch: newest.config.seal_epoch + 1, ..unchanged_successor_config(&newest) };
    let epoch = config.seal_epoch;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    draft.require_unchanged(&config_record_key(newest.config.number));
    draft.put_clear(config_record_key(config.number), &txn_ctx.keyring.sign_config(config));
    Ok(draft.finish_with_number_outcome(metadata, epoch, drbg))
}

/// The newest cluster config, with the version of its record. None before the cluster is initialized.
pub fn newest_config(view: &dyn RecordView) -> Result<Option<(SignedConfig, Version)>, InternalError> {
    encrypted_records::read_clear(view, &config_record_key(newest_config_number(view)))
}

/// Returns the next cluster config in the chain, with the same settings as `signed_config`.
pub(crate) fn unchanged_successor_config(signed_config: &SignedConfig) -> ClusterConfig {
    let previous = crypto::sha256(&[&signed_config.to_bytes()]);
    ClusterConfig {
        number: signed_config.config.number + 1,
        previous,
        mandate: None,
        resharing: None,
        ..signed_config.config.clone()
    }
}

pub(crate) fn config_record_key(number: u64) -> RecordKey {
    RecordKey::from_number(Table::ClusterConfig, number)
}

/// Finds the newest config number by exponential search. That works because the numbers have no gaps, and configs are never deleted.
fn newest_config_number(view: &dyn RecordView) -> u64 {
    let exists = |number| view.version(&config_record_key(number)) != 0;
    let mut beyond = 1;
    while exists(beyond) {
        beyond *= 2;
    }

    let mut last = beyond / 2;
    while last + 1 < beyond {
        let middle = last + (beyond - last) / 2;
        if exists(middle) { last = middle } else { beyond = middle }
    }
    last
}
