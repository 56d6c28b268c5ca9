//! Builds the audit records of calls, and of what the node does by itself.

use super::Service;
use super::audit_items::KeyNames;
use claviger_core::audit::{AuditRecord, OpenedBy, OutcomeCode};
use claviger_core::crypto::sha256;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Identity, KeyHash, KeyName, TxnId, VerifyingKey};
use claviger_core::policy::{Caller, Operation};

/// The content of an audit record.
pub(crate) struct AuditRecordFields<'a> {
    pub operation: Operation,
    pub caller: Option<&'a Caller>,
    pub keys: &'a KeyNames,
    /// The subject if it is not a key, and one changed detail. Both are texts of `claviger_core::audit::subject`.
    pub subject: Option<&'a String>,
    pub detail: Option<&'a String>,
    pub outcome: OutcomeCode,
    pub revision: u64,
    /// The proposed transaction, and the hash of the audit record that is stored with it.
    pub proposed: Option<(TxnId, Digest)>,
}

const NO_KEYS: &KeyNames = &KeyNames { resource: None, destination: None };

impl AuditRecordFields<'_> {
    /// The fields for an operation that succeeded and has no caller on this node.
    fn without_caller(operation: Operation) -> Self {
        let outcome = OutcomeCode::Ok;
        let (subject, detail) = (None, None);
        AuditRecordFields {
            operation,
            caller: None,
            keys: NO_KEYS,
            subject,
            detail,
            outcome,
            revision: 0,
            proposed: None,
        }
    }
}

impl Service {
    fn operation_as_audited_at_feature_level(&self, operation: Operation) -> Operation {
        // Most calls are of the first level, and need no view of the ledger.
        match operation.feature_level() {
            FeatureLevel::FIRST => operation,
            _ => operation.operation_to_audit_at_level(self.ledger.view().feature_level()),
        }
    }

    /// An audit record, not written yet. While the node is sealed there is no key for the HMAC, so the record names no key.
    pub(crate) fn build_audit_record(&self, fields: &AuditRecordFields<'_>) -> AuditRecord {
        let opened = self.seal.unsealed_keys().ok();
        let tag = |name: &KeyName| {
            opened.as_ref().map(|opened| {
                opened
                    .key_cache
                    .cached_audit_tag_of_key(name)
                    .unwrap_or_else(|| opened.tags.tag_of_key(&opened.keyring, name))
            })
        };
        let tag_text = |text: &String| opened.as_ref().map(|opened| opened.tags.tag_of_text(&opened.keyring, text));
        AuditRecord {
            number: 0,
            time: self.env.clock.now(),
            node: self.config.node,
            caller: fields.caller.map(|c| c.id().clone()),
            key_hash: fields.caller.map(|c| *c.key_hash()),
            operation: Some(self.operation_as_audited_at_feature_level(fields.operation)),
            resource: fields.keys.resource.as_ref().and_then(tag).or_else(|| fields.subject.and_then(tag_text)),
            destination: fields.keys.destination.as_ref().and_then(tag).or_else(|| fields.detail.and_then(tag_text)),
            outcome: fields.outcome,
            revision: fields.revision,
            count: 1,
            txn: fields.proposed.map(|(txn, _)| txn),
            intent: fields.proposed.map(|(_, intent)| intent),
            details: Default::default(),
        }
    }

    /// Records a share that a peer relayed to the unseal ceremony on this node.
    pub(crate) fn audit_relayed_share<T>(&self, bearer: &Identity, result: &Result<T, Error>) -> Result<(), Error> {
        let record = self.build_audit_record(&AuditRecordFields {
            outcome: OutcomeCode::from_result(result),
            ..AuditRecordFields::without_caller(Operation::OfferShare)
        });
        self.audit_log
            .append_record(AuditRecord { caller: Some(bearer.clone().into()), ..record })
            .map_err(|_| UnavailableReason::AuditLogFull.into())
    }

    /// Records that a peer asked for the root key and received it. Only this node's audit log is sure to have a record
    /// of that.
    pub(crate) fn audit_root_key_given_to_peer(&self, key: &VerifyingKey) -> Result<(), Error> {
        let record = self.build_audit_record(&AuditRecordFields {
            outcome: OutcomeCode::RootGiven,
            ..AuditRecordFields::without_caller(Operation::BeginUnseal)
        });
        let key_hash = Some(KeyHash(sha256(&[&key.0]).0));
        self.audit_log
            .append_record(AuditRecord { key_hash, ..record })
            .map_err(|_| UnavailableReason::AuditLogFull.into())
    }

    /// Records that this node was opened. If the audit log cannot be written, the node is open but refuses requests.
    pub(crate) fn audit_node_opening(&self, by: OpenedBy) {
        let record = self.build_audit_record(&AuditRecordFields {
            outcome: OutcomeCode::Opened(by),
            ..AuditRecordFields::without_caller(Operation::BeginUnseal)
        });
        if let Err(why) = self.audit_log.append_record(record) {
            tracing::error!(%why, "the opening of the node is not in the audit log yet");
        }
    }
}
