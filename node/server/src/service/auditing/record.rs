//! Builds the audit records of calls, and of what the node does by itself.

use super::items::{AuditedKeys, KeyNames};
use crate::call_origin::CallOrigin;
use crate::service::Service;
use claviger_core::audit::{AuditRecord, CallDetails, OpenedBy, OutcomeCode};
use claviger_core::credential::Credential;
use claviger_core::crypto::sha256;
use claviger_core::decide::subject;
use claviger_core::error::{Error, TokenRefused, Unauthenticated, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Identity, KeyHash, KeyName, RequestId, Revision, TxnId, VerifyingKey};
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use std::net::IpAddr;
use std::sync::Arc;

/// The content of an audit record.
pub(crate) struct AuditRecordFields<'a> {
    pub operation: Option<Operation>,
    pub origin: Option<&'a CallOrigin>,
    pub keys: &'a AuditedKeys,
    /// The subject (if it is not a key), and one detail that changed. Both texts come from `claviger_core::decide::subject`.
    pub subject: Option<&'a String>,
    pub detail: Option<&'a String>,
    pub outcome: OutcomeCode,
    pub revision: Revision,
    /// The `request_id` of a change.
    pub change_id: Option<RequestId>,
    /// The proposed transaction, and the hash of the audit record that is stored with it.
    pub proposed: Option<(TxnId, Digest)>,
    pub is_cut_off: bool,
}

static NO_KEYS: AuditedKeys =
    AuditedKeys { context: None, names: KeyNames { resource: None, destination: None }, versions: [0, 0] };

impl AuditRecordFields<'_> {
    /// The fields of a record without a caller or a subject.
    fn new(operation: Option<Operation>, outcome: OutcomeCode) -> Self {
        AuditRecordFields {
            operation,
            origin: None,
            keys: &NO_KEYS,
            subject: None,
            detail: None,
            outcome,
            revision: Revision::ZERO,
            change_id: None,
            proposed: None,
            is_cut_off: false,
        }
    }
}

impl Service {
    pub(crate) fn refuse_workload_below_teams_level(&self, mut origin: Arc<CallOrigin>) -> Arc<CallOrigin> {
        if origin.caller.as_ref().is_ok_and(|caller| caller.id().as_identity().is_none())
            && !self.feature_level.has_teams_level()
        {
            Arc::make_mut(&mut origin).caller = Err(Unauthenticated::WorkloadNeedsUpgrade);
        }
        origin
    }

    fn operation_as_audited_at_feature_level(&self, operation: Operation) -> Operation {
        // Most operations belong to the first feature level, and need no view of the ledger.
        match operation.feature_level() {
            FeatureLevel::FIRST => operation,
            _ => operation.operation_to_audit_at_level(self.ledger.view().feature_level()),
        }
    }

    /// Builds an audit record without writing it. A sealed node has no key for the HMACs, so its records name no key and no tenant.
    pub(crate) fn build_audit_record(&self, fields: &AuditRecordFields<'_>) -> AuditRecord {
        let opened = self.seal.unsealed_keys().ok();
        let AuditedKeys { context, names, versions } = fields.keys;

        let tag = |key: &Option<KeyName>, text: Option<&String>| {
            let opened = opened.as_ref()?;
            let Some(key) = key else { return Some(opened.tags.tags_of_text(&opened.keyring, text?)) };
            let cached = opened.key_cache.cached_audit_tags_of_key(key);
            Some(cached.unwrap_or_else(|| opened.tags.tags_of_key(&opened.keyring, key)))
        };
        let (resource, tenant) = tag(&names.resource, fields.subject).unzip();
        let (destination, other_tenant) = tag(&names.destination, fields.detail).unzip();

        let origin = fields.origin;
        let details = || CallDetails {
            address: origin.and_then(|origin| origin.address),
            certificate_end: origin.and_then(|origin| origin.certificate_end),
            // Record key versions only on success. A protocol can refuse a request even after the key was used.
            key_versions: if fields.outcome == OutcomeCode::Ok { *versions } else { [0, 0] },
            tenants: match (tenant.flatten(), other_tenant.flatten()) {
                (Some(one), Some(other)) if one != other => [Some(one), Some(other)],
                (one, other) => [one.or(other), None],
            },
            request_id: origin
                .and_then(|origin| origin.request_id.clone())
                .or_else(|| fields.change_id.map(Into::into)),
            context: context.clone(),
            is_cut_off: fields.is_cut_off,
        };

        AuditRecord {
            number: 0,
            time: self.env.clock.now(),
            node: self.config.node,
            caller: origin.and_then(|origin| origin.caller.as_ref().ok()).map(|caller| caller.id().clone()),
            key_hash: origin.and_then(|origin| origin.key_hash),
            operation: fields.operation.map(|operation| self.operation_as_audited_at_feature_level(operation)),
            resource,
            destination,
            outcome: fields.outcome,
            revision: fields.revision.0,
            count: 1,
            txn: fields.proposed.map(|(txn, _)| txn),
            intent: fields.proposed.map(|(_, intent)| intent),
            details: if self.feature_level.has_teams_level() { details() } else { CallDetails::default() },
        }
    }

    /// Records a request that was refused before it reached the service. `outcome` is used only if the caller is authenticated. For a
    /// refused token, `token` holds the token's credential (if known) and the reason for the refusal.
    pub(crate) async fn audit_refused_request(
        &self,
        origin: Arc<CallOrigin>,
        token: Option<(&Credential, TokenRefused)>,
        key: Option<&KeyName>,
        operation: Option<Operation>,
        outcome: OutcomeCode,
    ) {
        let origin = self.refuse_workload_below_teams_level(origin);
        let outcome = if origin.caller.is_ok() { outcome } else { OutcomeCode::Unauthenticated };

        let name = token.map(|(credential, _)| subject::for_credential(&credential.id)).or(key.map(KeyName::to_string));
        let reason = token.and_then(|(_, reason)| subject::for_token_refusal(reason));
        let mut record = self.build_audit_record(&AuditRecordFields {
            origin: Some(&origin),
            subject: name.as_ref(),
            detail: reason.as_ref(),
            ..AuditRecordFields::new(operation, outcome)
        });
        if let Some((credential, _)) = token {
            record.caller = Some(credential.identity.clone());
            record.key_hash = Some(credential.id.key_hash());
        }

        if let Some(operation) = record.operation {
            self.metrics.count_responses(operation, outcome, 1);
        }

        // Any program can cause this record, so the record must not use up the disk reserve. While the reserve is in use, a record without
        // an operation is counted instead of written. So remove the operation.
        if self.audit_log.is_reserve_in_use() {
            record.operation = None;
        }

        // Ignore write errors: the request is refused whether or not the audit log can be written.
        let written = self.audit_log.write_rate_limited(vec![record], self.boottime()).await;
        if written.is_ok() && self.config.strict_audit {
            let _ = self.audit_log.sync().await;
        }
    }

    /// Records a TLS handshake in which the client's certificate was refused. The record has no key hash, because the client has not
    /// proven that it holds the key. `expired_at` is set if the certificate was refused because it had expired.
    pub fn audit_refused_certificate(&self, address: IpAddr, expired_at: Option<UnixMs>) {
        let origin = CallOrigin { certificate_end: expired_at, ..CallOrigin::new(None, Some(address)) };
        let fields = AuditRecordFields::new(None, OutcomeCode::Unauthenticated);
        let record = self.build_audit_record(&AuditRecordFields { origin: Some(&origin), ..fields });

        self.audit_log.write_for_abandoned_request(vec![record], self.boottime());
    }

    /// Records a share that a peer relayed to the unseal ceremony on this node.
    pub(crate) fn audit_relayed_share<T>(&self, bearer: &Identity, result: &Result<T, Error>) -> Result<(), Error> {
        let record = self
            .build_audit_record(&AuditRecordFields::new(Some(Operation::OfferShare), OutcomeCode::from_result(result)));

        self.audit_log
            .append_record(AuditRecord { caller: Some(bearer.clone().into()), ..record })
            .map_err(|_| UnavailableReason::AuditLogFull.into())
    }

    /// Records that a peer asked for the root key and received it. Only this node's audit log is guaranteed to record this event.
    pub(crate) fn audit_root_key_given_to_peer(&self, key: &VerifyingKey) -> Result<(), Error> {
        let record =
            self.build_audit_record(&AuditRecordFields::new(Some(Operation::BeginUnseal), OutcomeCode::RootGiven));
        let key_hash = Some(KeyHash(sha256(&[&key.0]).0));

        self.audit_log
            .append_record(AuditRecord { key_hash, ..record })
            .map_err(|_| UnavailableReason::AuditLogFull.into())
    }

    /// Records that this node was opened. If the audit log cannot be written, the node is open but refuses requests.
    pub(crate) fn audit_node_opening(&self, by: OpenedBy) {
        let record =
            self.build_audit_record(&AuditRecordFields::new(Some(Operation::BeginUnseal), OutcomeCode::Opened(by)));

        if let Err(why) = self.audit_log.append_record(record) {
            tracing::error!(%why, "the node was opened, but this could not be written to the audit log yet");
        }
    }
}
