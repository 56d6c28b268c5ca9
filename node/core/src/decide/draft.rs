//! Builds a transaction.

use super::requests::{self, RequestRecord};
use super::{Decision, IdempotencyKey, TxnContext, TxnMetadata};
use crate::codec::Canonical;
use crate::drbg::Drbg;
use crate::name::TxnId;
use crate::policy::{Action, Caller, Operation, Permit};
use crate::record::{RecordKey, Table, Version};
use crate::txn::{Effect, Precondition, Put, Txn};

/// Builds a transaction for background work, which has no caller. For every record that it writes, a precondition requires that
/// the record still has the version seen in the view.
pub(crate) fn build_background_txn(
    txn_ctx: &TxnContext<'_>,
    mut preconditions: Vec<Precondition>,
    puts: Vec<Put>,
    deletes: Vec<RecordKey>,
    drbg: &mut Drbg,
) -> Txn {
    preconditions.extend(keyring_precondition(txn_ctx, &puts));
    for key in puts.iter().map(|put| &put.key).chain(&deletes) {
        let precondition = Precondition::Exact(*key, txn_ctx.view.version(key));
        if !preconditions.contains(&precondition) {
            preconditions.push(precondition);
        }
    }

    Txn {
        id: TxnId(drbg.fresh().into_bytes()),
        txn_count: txn_ctx.txn_count,
        decided_at: txn_ctx.now,
        preconditions,
        puts,
        deletes,
        effect: Effect::Records,
    }
}

/// Returns a precondition that the keyring is unchanged, if the transaction writes sealed records or a new keyring. The transaction
/// may wait a long time before it is signed. By then, a newer keyring may no longer have the barrier term that sealed its records.
fn keyring_precondition(txn_ctx: &TxnContext<'_>, puts: &[Put]) -> Option<Precondition> {
    let uses_keyring = puts.iter().any(|put| put.key.table.is_sealed() || put.key.table == Table::Keyring);
    uses_keyring.then(|| Precondition::Exact(RecordKey::singleton(Table::Keyring), txn_ctx.keyring_version))
}

/// The records to write so far, and their preconditions.
pub(crate) struct TxnDraft<'d, 'a> {
    txn_ctx: &'d TxnContext<'a>,
    /// None for a change that the node makes by itself.
    caller: Option<Caller>,
    operation: Operation,
    preconditions: Vec<Precondition>,
    puts: Vec<Put>,
    deletes: Vec<RecordKey>,
    /// See [`Decision::changes_nothing`]. If you set this, add a precondition for each record that you compared to reach that conclusion.
    pub changes_nothing: bool,
}

impl<'d, 'a> TxnDraft<'d, 'a> {
    /// Starts with the preconditions of the permit.
    pub fn from_permit<A: Action>(txn_ctx: &'d TxnContext<'a>, permit: &Permit<A>) -> Self {
        let caller = Some(permit.caller().clone());
        let preconditions = permit.preconditions().to_vec();
        TxnDraft { caller, preconditions, ..TxnDraft::for_scheduled_change(txn_ctx, A::OPERATION) }
    }

    /// Starts a draft for a scheduled change, which has no caller.
    pub fn for_scheduled_change(txn_ctx: &'d TxnContext<'a>, operation: Operation) -> Self {
        TxnDraft {
            txn_ctx,
            caller: None,
            operation,
            preconditions: Vec::new(),
            puts: Vec::new(),
            deletes: Vec::new(),
            changes_nothing: false,
        }
    }

    /// Adds a precondition that this record keeps its current version. If the record does not exist, it must stay absent.
    pub fn require_unchanged(&mut self, key: &RecordKey) -> Version {
        let version = self.txn_ctx.view.version(key);
        self.add_precondition(Precondition::Exact(*key, version));
        version
    }

    /// Adds a precondition, unless it is there already.
    pub fn add_precondition(&mut self, precondition: Precondition) {
        if !self.preconditions.contains(&precondition) {
            self.preconditions.push(precondition);
        }
    }

    /// Writes a record of a sealed table.
    pub fn put_sealed(&mut self, key: RecordKey, plaintext: &[u8], drbg: &mut Drbg) {
        let replaces = self.require_unchanged(&key);
        self.puts.push(self.txn_ctx.encrypted_records().seal_into_put(key, replaces, plaintext, drbg));
    }

    /// Writes a record of an unencrypted table.
    pub fn put_clear(&mut self, key: RecordKey, value: &impl Canonical) {
        assert!(!key.table.is_sealed(), "a record of a sealed table must not be written in clear");
        self.require_unchanged(&key);
        self.puts.push(Put { key, value: value.to_bytes() });
    }

    /// Writes an encoded record of an unencrypted table.
    pub fn put_encoded_clear(&mut self, put: Put) {
        assert!(!put.key.table.is_sealed(), "a record of a sealed table must not be written in clear");
        self.require_unchanged(&put.key);
        self.puts.push(put);
    }

    /// Deletes a record if it exists.
    pub fn delete(&mut self, key: RecordKey) {
        self.require_unchanged(&key);
        if self.txn_ctx.view.record(&key).is_some() {
            self.deletes.push(key);
        }
    }

    /// Adds the request record and the audit record. A repeated request gets `answer`.
    pub fn finish_into_decision<T>(
        mut self,
        metadata: TxnMetadata,
        answer: &[u8],
        outcome: T,
        drbg: &mut Drbg,
    ) -> Decision<T> {
        let txn = TxnId(drbg.fresh().into_bytes());

        if let (Some(IdempotencyKey { id, hash, .. }), Some(caller)) = (&metadata.request, &self.caller) {
            let operation = self.operation;
            let expires = self.txn_ctx.now.plus_ms(requests::REQUEST_KEPT_MS);
            let record = RequestRecord { operation, hash: *hash, expires, outcome: answer.to_vec() };
            self.put_sealed(self.txn_ctx.keyring.request_record_key(caller.id(), id), &record.to_bytes(), drbg);
        }

        if let Some(audit_record) = &metadata.audit_record {
            self.put_sealed(self.txn_ctx.keyring.record_key_of_audit_record(&txn.0), audit_record, drbg);
        }

        Decision { changes_nothing: self.changes_nothing, loosens_key_policy: false, txn: self.into_txn(txn), outcome }
    }

    /// Like [`TxnDraft::finish_into_decision`], but the outcome is only a number.
    pub fn finish_with_number_outcome(self, metadata: TxnMetadata, number: u64, drbg: &mut Drbg) -> Decision<u64> {
        self.finish_into_decision(metadata, &number.to_be_bytes(), number, drbg)
    }

    fn into_txn(mut self, id: TxnId) -> Txn {
        if let Some(precondition) = keyring_precondition(self.txn_ctx, &self.puts) {
            self.add_precondition(precondition);
        }

        let txn = Txn {
            id,
            txn_count: self.txn_ctx.txn_count,
            decided_at: self.txn_ctx.now,
            preconditions: self.preconditions,
            puts: self.puts,
            deletes: self.deletes,
            effect: Effect::Records,
        };
        assert!(
            txn.has_precondition_for_every_write(),
            "a decision needs a precondition for every record that it writes"
        );
        txn
    }
}
