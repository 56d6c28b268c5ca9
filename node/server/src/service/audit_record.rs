//! Builds the audit records of calls, and of what the node does by itself.

use super::Service;
use super::items::Keys;
use claviger_core::audit::{AuditRecord, OpenedBy, OutcomeWord};
use claviger_core::crypto::sha256;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Identity, KeyHash, KeyName, TxnId, VerifyingKey};
use claviger_core::policy::{Caller, Operation};

/// The content of an audit record.
pub(crate) struct Entry<'a> {
    pub operation: Operation,
    pub caller: Option<&'a Caller>,
    pub keys: &'a Keys,
    /// The subject if it is not a key, and one changed detail. Both are texts of `claviger_core::audit::subject`.
    pub subject: Option<&'a String>,
    pub detail: Option<&'a String>,
    pub outcome: OutcomeWord,
    pub revision: u64,
    /// The proposed transaction, and the hash of the audit record that is stored with it.
    pub proposed: Option<(TxnId, Digest)>,
}

const NO_KEYS: &Keys = &Keys { resource: None, destination: None };

impl Entry<'_> {
    /// The fields for an operation that succeeded and has no caller on this node.
    fn own(operation: Operation) -> Self {
        let outcome = OutcomeWord::Ok;
        let (subject, detail) = (None, None);
        Entry { operation, caller: None, keys: NO_KEYS, subject, detail, outcome, revision: 0, proposed: None }
    }
}

impl Service {
    fn audit_name(&self, operation: Operation) -> Operation {
        // Most calls are of the first level, and need no view of the ledger.
        match operation.feature_level() {
            FeatureLevel::FIRST => operation,
            _ => operation.audit_name_at(self.ledger.view().feature_level()),
        }
    }

    /// An audit record, not written yet. While the node is sealed there is no key for the HMAC, so the record names no key.
    pub(crate) fn audit_record(&self, entry: &Entry<'_>) -> AuditRecord {
        let opened = self.seal.opened().ok();
        let tag = |name: &KeyName| {
            opened
                .as_ref()
                .map(|opened| opened.key_cache.audit_tag(name).unwrap_or_else(|| opened.tags.of(&opened.keyring, name)))
        };
        let tag_text = |text: &String| opened.as_ref().map(|opened| opened.tags.of_text(&opened.keyring, text));
        AuditRecord {
            number: 0,
            time: self.env.clock.now(),
            node: self.config.node,
            caller: entry.caller.map(|c| c.identity().clone()),
            key_hash: entry.caller.map(|c| *c.key_hash()),
            operation: Some(self.audit_name(entry.operation)),
            resource: entry.keys.resource.as_ref().and_then(tag).or_else(|| entry.subject.and_then(tag_text)),
            destination: entry.keys.destination.as_ref().and_then(tag).or_else(|| entry.detail.and_then(tag_text)),
            outcome: entry.outcome,
            revision: entry.revision,
            count: 1,
            txn: entry.proposed.map(|(txn, _)| txn),
            intent: entry.proposed.map(|(_, intent)| intent),
        }
    }

    /// Records a share that a peer relayed to the unseal ceremony on this node.
    pub(crate) fn record_relayed_share<T>(&self, bearer: &Identity, taken: &Result<T, Error>) -> Result<(), Error> {
        let record = self.audit_record(&Entry { outcome: OutcomeWord::of(taken), ..Entry::own(Operation::OfferShare) });
        self.audit_log
            .write(AuditRecord { caller: Some(bearer.clone()), ..record })
            .map_err(|_| UnavailableReason::AuditLogFull.into())
    }

    /// Records that a peer asked for the root key and received it. Only this node's audit log is sure to have a record
    /// of that.
    pub(crate) fn record_root_given(&self, key: &VerifyingKey) -> Result<(), Error> {
        let record =
            self.audit_record(&Entry { outcome: OutcomeWord::RootGiven, ..Entry::own(Operation::BeginUnseal) });
        let key_hash = Some(KeyHash(sha256(&[&key.0]).0));
        self.audit_log.write(AuditRecord { key_hash, ..record }).map_err(|_| UnavailableReason::AuditLogFull.into())
    }

    /// Records that this node was opened. If the audit log cannot be written, the node is open but refuses requests.
    pub(crate) fn record_opening(&self, by: OpenedBy) {
        let record =
            self.audit_record(&Entry { outcome: OutcomeWord::Opened(by), ..Entry::own(Operation::BeginUnseal) });
        if let Err(why) = self.audit_log.write(record) {
            tracing::error!(%why, "the opening of the node is not in the audit book yet");
        }
    }
}
