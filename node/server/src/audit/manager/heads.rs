//! Signs heads of the audit log and stores them in the ledger, and resolves the intents that a crash left without an
//! outcome. An intent is an audit record that is stored in the ledger with its transaction, before the outcome is
//! known.

use super::AuditManager;
use claviger_core::audit::{AuditRecord, OutcomeCode, SignedHead};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, CLOSED_MAX};
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::keyring::Keyring;
use claviger_core::name::{Digest, TxnId};
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use std::collections::{BTreeSet, VecDeque};

/// Most resolved intents that wait for a signed head.
const RESOLVED_INTENTS_MAX: usize = 65_536;
/// Intents that are read from the ledger at once when the node opens.
const INTENTS_PER_READ: usize = 256;

/// An audit record that was stored with a transaction, and whose outcome is now in the audit log.
pub(crate) enum ResolvedIntent {
    /// Stored with that transaction.
    ByTxn(TxnId),
    /// Stored under that key of the ledger.
    ByRecordKey(RecordKey),
}

impl ResolvedIntent {
    fn record_key(&self, keyring: &Keyring) -> RecordKey {
        match self {
            ResolvedIntent::ByTxn(txn) => keyring.record_key_of_audit_record(&txn.0),
            ResolvedIntent::ByRecordKey(record_key) => *record_key,
        }
    }
}

/// Resolved intents that wait until a signed head covers their outcomes. Then they are removed from the ledger.
#[derive(Default)]
pub(crate) struct ResolvedIntents {
    intents: VecDeque<ResolvedIntent>,
    /// A signed head that could not be stored yet.
    head: Option<SignedHead>,
    /// Hashes of the intents that this process has proposed, until the leftovers of earlier processes are resolved.
    own: BTreeSet<Digest>,
    are_leftovers_resolved: bool,
}

impl ResolvedIntents {
    /// Keeps the search for leftovers away from an intent whose outcome this process logs itself.
    pub(crate) fn note_own_intent(&mut self, intent: Digest) {
        if !self.are_leftovers_resolved && self.own.len() < RESOLVED_INTENTS_MAX {
            self.own.insert(intent);
        }
    }

    /// Adds an intent. Above the limit the oldest is dropped from this queue, and stays in the ledger until the node
    /// opens again.
    pub(crate) fn add(&mut self, intent: ResolvedIntent) {
        if self.intents.len() == RESOLVED_INTENTS_MAX {
            self.intents.pop_front();
        }
        self.intents.push_back(intent);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.intents.is_empty()
    }

    fn take_oldest(&mut self, count: usize) -> Vec<ResolvedIntent> {
        let count = count.min(self.intents.len());
        self.intents.drain(..count).collect()
    }

    fn put_back_unstored_intents_and_head(&mut self, intents: Vec<ResolvedIntent>, head: Option<SignedHead>) {
        self.head = head;
        intents.into_iter().rev().for_each(|intent| self.intents.push_front(intent));
    }
}

impl AuditManager {
    /// Refuses to open the node if its audit log does not match the signed head in the ledger: the log was deleted, or replaced by an older
    /// one.
    pub(crate) fn check_log_against_ledger_head(&self, view: &LedgerView) -> Result<(), Error> {
        let record_key = RecordKey::from_number(Table::AuditHead, self.service.config.node.0);
        let Some(record) = view.record(&record_key) else { return Ok(()) };
        let head = SignedHead::from_bytes(&record.value).map_err(|_| InternalError("an audit head cannot be read"))?;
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
        // Counts the resolved intents now: the head does not cover calls that end during the sync.
        let mut covered = log.resolved_intents.lock().intents.len();
        if !self.service.seal.is_open() || (log.unsigned_record_count() == 0 && covered == 0) {
            return Ok(());
        }
        let signed = log.append_signed_head_if_new_records(&self.service.config.identity, self.service.env.clock.now());
        let mut head = signed.map_err(|_| UnavailableReason::AuditLogFull)?.or(log.resolved_intents.lock().head.take());
        log.sync().await.map_err(|_| UnavailableReason::AuditLogFull)?;
        let record_key = RecordKey::from_number(Table::AuditHead, self.service.config.node.0);
        let first = head.is_some() && self.service.ledger.view().record(&record_key).is_none();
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
        if first && self.service.config.by_peers {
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
            let (opened, view) = (self.service.seal.unsealed_keys()?, self.service.ledger.view());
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
        let mut after = None;
        loop {
            let leftovers = {
                let (opened, view) = (self.service.seal.unsealed_keys()?, self.service.ledger.view());
                decide::read_audit_records_in_ledger(
                    &opened.txn_ctx(&view, self.service.env.clock.now()),
                    after,
                    INTENTS_PER_READ,
                )?
            };
            for (record_key, bytes) in &leftovers {
                let record = AuditRecord::from_bytes(bytes)
                    .map_err(|_| InternalError("a replicated audit record cannot be read"))?;
                if record.node == self.service.config.node {
                    self.log_missing_outcome_and_mark_resolved(*record_key, &record, &logged_intents)?;
                }
            }
            match leftovers.last() {
                Some((record_key, _)) if leftovers.len() == INTENTS_PER_READ => after = Some(record_key.tag),
                Some(_) | None => break,
            }
            runtime::yield_now().await;
        }
        let mut resolved = self.service.audit_log.resolved_intents.lock();
        (resolved.own, resolved.are_leftovers_resolved) = (BTreeSet::new(), true);
        Ok(())
    }

    fn log_missing_outcome_and_mark_resolved(
        &self,
        record_key: RecordKey,
        record: &AuditRecord,
        logged_intents: &BTreeSet<Digest>,
    ) -> Result<(), Error> {
        let intent = record.intent_hash();
        if self.service.audit_log.resolved_intents.lock().own.contains(&intent) {
            return Ok(());
        }
        if !logged_intents.contains(&intent) {
            let (outcome, revision) = (OutcomeCode::Ok, self.service.ledger.view().version(&record_key));
            let outcome_record = AuditRecord { outcome, revision, intent: Some(intent), ..record.clone() };
            self.service.audit_log.append_record(outcome_record).map_err(|_| UnavailableReason::AuditLogFull)?;
        }
        self.service.audit_log.resolved_intents.lock().add(ResolvedIntent::ByRecordKey(record_key));
        Ok(())
    }
}
