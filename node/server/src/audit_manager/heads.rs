//! Signs heads of the audit log and stores them in the ledger, and resolves the intents that a crash left without an
//! outcome. An intent is an audit record that is stored in the ledger with its transaction, before the outcome is
//! known.

use super::AuditManager;
use crate::audit::ResolvedIntent;
use claviger_core::audit::{AuditRecord, OutcomeCode, SignedHead};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, CLOSED_MAX};
use claviger_core::encrypted_records::undecodable_record_error;
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::name::{Digest, NodeId};
use claviger_core::record::{RecordKey, RecordView, Table, Version};
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use std::collections::BTreeSet;

/// Intents that are read from the ledger at once when the node opens.
const INTENTS_PER_READ: usize = 256;

/// An intent that was found in the ledger. The ledger stores an intent only if its transaction was accepted.
pub(super) struct StoredIntent {
    pub(super) record_key: RecordKey,
    /// The revision of the change.
    revision: Version,
    pub(super) record: AuditRecord,
}

impl StoredIntent {
    /// Builds the audit record of this change, for the audit log of `node`.
    pub(super) fn to_closing_record(&self, node: NodeId) -> AuditRecord {
        let intent = Some(self.record.intent_hash());
        AuditRecord { node, outcome: OutcomeCode::Ok, revision: self.revision, intent, ..self.record.clone() }
    }
}

impl AuditManager {
    /// Refuses to open the node if its audit log does not match the signed head in the ledger: the log was deleted, or replaced by an older
    /// one.
    pub(crate) fn check_log_against_ledger_head(&self, view: &LedgerView) -> Result<(), Error> {
        let record_key = RecordKey::from_number(Table::AuditHead, self.service.config.node.0);
        let Some(record) = view.record(&record_key) else { return Ok(()) };
        let head = SignedHead::from_bytes(&record.value).map_err(undecodable_record_error)?;

        let is_contained =
            self.service.audit_log.contains_head(&head.head, &self.service.config.identity).map_err(|why| {
                tracing::error!(%why, "the audit log cannot be read back");
                InternalError("the audit log cannot be read back")
            })?;
        if !is_contained {
            tracing::error!(page = head.head.number, "{}", UnavailableReason::AuditLogLost);
            return Err(UnavailableReason::AuditLogLost.into());
        }
        Ok(())
    }

    /// Signs the audit log and stores its head in the ledger while the node is open. Removes from the ledger the
    /// intents whose outcomes the head covers.
    pub(crate) async fn sign_and_store_head(&self) -> Result<(), Error> {
        let log = &self.service.audit_log;
        // Count the resolved intents before the sync, because the head does not cover calls that end during the sync.
        let mut covered = log.resolved_intents.lock().intents.len();
        if !self.service.seal.is_open() || (log.unsigned_record_count() == 0 && covered == 0) {
            return Ok(());
        }

        let signed = log.append_signed_head_if_new_records(&self.service.config.identity, self.service.env.clock.now());
        let mut head = signed.map_err(|_| UnavailableReason::AuditLogFull)?.or(log.resolved_intents.lock().head.take());
        log.sync().await.map_err(|_| UnavailableReason::AuditLogFull)?;

        let record_key = RecordKey::from_number(Table::AuditHead, self.service.config.node.0);
        let is_first_head = head.is_some() && self.service.ledger.view().record(&record_key).is_none();
        while head.is_some() || covered > 0 {
            let resolved = log.resolved_intents.lock().take_oldest(covered.min(CLOSED_MAX));
            covered = covered.saturating_sub(CLOSED_MAX);
            let result = self.commit_head_and_delete_intents(head.as_ref(), &resolved).await;
            if result != Ok(true) {
                log.resolved_intents.lock().put_back_unstored_intents_and_head(resolved, head);
                return result.map(drop);
            }
            head = None;
        }

        if is_first_head && self.service.config.by_peers {
            tracing::info!("from now on other nodes open this node when it starts again");
        }
        Ok(())
    }

    async fn commit_head_and_delete_intents(
        &self,
        head: Option<&SignedHead>,
        resolved: &[ResolvedIntent],
    ) -> Result<bool, Error> {
        let txn = {
            let opened = self.service.seal.unsealed_keys()?;
            let view = self.service.ledger.view();
            let record_keys: Vec<_> = resolved.iter().map(|intent| intent.record_key(&opened.keyring)).collect();
            let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
            decide::store_head_and_delete_closed_records(
                &txn_ctx,
                head,
                &record_keys,
                &mut entropy::new_drbg(&*self.service.env.entropy),
            )
        };
        self.service.try_commit_once(txn).await
    }

    /// Resolves the intents that a crash left behind: this node stored them with accepted transactions, but their
    /// outcomes are not in its audit log. Runs when the node opens.
    pub(crate) async fn resolve_leftover_intents(&self) -> Result<(), Error> {
        let logged_intents = self.service.audit_log.intents_found_accepted_at_startup();
        for intent in self.read_intents_in_ledger(|node| node == self.service.config.node).await? {
            self.log_missing_outcome_and_mark_resolved(&intent, &logged_intents)?;
        }

        let mut resolved = self.service.audit_log.resolved_intents.lock();
        resolved.own = BTreeSet::new();
        resolved.are_leftovers_resolved = true;
        Ok(())
    }

    /// Reads the intents of the given nodes, in the order of their changes. Skips unreadable intents.
    pub(super) async fn read_intents_in_ledger(
        &self,
        is_wanted: impl Fn(NodeId) -> bool,
    ) -> Result<Vec<StoredIntent>, Error> {
        let mut intents = Vec::new();
        let mut after = None;

        loop {
            {
                let opened = self.service.seal.unsealed_keys()?;
                let view = self.service.ledger.view();
                let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
                let found = decide::read_audit_records_in_ledger(&txn_ctx, after, INTENTS_PER_READ);
                after = found.last().filter(|_| found.len() == INTENTS_PER_READ).map(|(key, _)| key.tag);

                for (record_key, bytes) in found {
                    match bytes.ok().and_then(|bytes| AuditRecord::from_bytes(&bytes).ok()) {
                        Some(record) if is_wanted(record.node) => {
                            intents.push(StoredIntent { record_key, revision: view.version(&record_key), record })
                        }
                        Some(_) => {}
                        None => tracing::error!(
                            record = ?record_key,
                            "the audit record of a change cannot be read from the state, so the change may be missing from the audit logs"
                        ),
                    }
                }
            }

            if after.is_none() {
                intents.sort_by_key(|intent| intent.revision);
                return Ok(intents);
            }
            runtime::yield_now().await;
        }
    }

    fn log_missing_outcome_and_mark_resolved(
        &self,
        intent: &StoredIntent,
        logged_intents: &BTreeSet<Digest>,
    ) -> Result<(), Error> {
        let log = &self.service.audit_log;
        let hash = intent.record.intent_hash();
        if log.resolved_intents.lock().own.contains(&hash) {
            return Ok(());
        }

        if !logged_intents.contains(&hash) {
            let record = intent.to_closing_record(self.service.config.node);
            log.append_record(record).map_err(|_| UnavailableReason::AuditLogFull)?;
        }
        log.resolved_intents.lock().add(ResolvedIntent::ByRecordKey(intent.record_key));
        Ok(())
    }
}
