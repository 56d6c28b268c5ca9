//! Seals all nodes: adds a cluster config with a higher seal epoch.

use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::codec::Canonical;
use crate::crypto;
use crate::decide::draft::Draft;
use crate::decide::{Decision, TxnContext, TxnMetadata};
use crate::drbg::Drbg;
use crate::error::{Error, InternalError};
use crate::policy::{Permit, SealAll};
use crate::record::{RecordKey, Table, Version, View};
use crate::sealed_records;

/// Every node that applies this transaction seals itself. The outcome is the new seal epoch.
pub fn seal_all(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SealAll>,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
    let header = ClusterConfig { seal_epoch: newest.header.seal_epoch + 1, ..following(&newest) };
    let epoch = header.seal_epoch;
    let mut draft = Draft::by(txn_ctx, &permit);
    draft.rely(&place(newest.header.number));
    draft.put_open(place(header.number), &txn_ctx.keyring.sign_header(header));
    Ok(draft.finish_numbered(metadata, epoch, drbg))
}

/// The newest cluster config, with the version of its record. None before the cluster is initialized.
pub fn newest_header(view: &dyn View) -> Result<Option<(SignedConfig, Version)>, InternalError> {
    sealed_records::read_open(view, &place(newest_number(view)))
}

/// The next cluster config in the chain, without changes.
pub(crate) fn following(link: &SignedConfig) -> ClusterConfig {
    let previous = crypto::sha256(&[&link.to_bytes()]);
    ClusterConfig { number: link.header.number + 1, previous, mandate: None, resharing: None, ..link.header.clone() }
}

pub(crate) fn place(number: u64) -> RecordKey {
    RecordKey::numbered(Table::ClusterConfig, number)
}

/// Numbers have no gaps and configs are never deleted, so doubling and then halving finds the last one.
fn newest_number(view: &dyn View) -> u64 {
    let there = |number| view.version(&place(number)) != 0;
    let mut beyond = 1;
    while there(beyond) {
        beyond *= 2;
    }
    let mut last = beyond / 2;
    while last + 1 < beyond {
        let middle = last + (beyond - last) / 2;
        if there(middle) { last = middle } else { beyond = middle }
    }
    last
}
