//! Signs heads of the audit log and stores them in the ledger, and resolves the intents that a crash left without an
//! outcome. An intent is an audit record that is stored in the ledger with its transaction, before the outcome is
//! known.

use super::AuditManager;
use claviger_core::audit::{AuditRecord, OutcomeWord, SignedHead};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, CLOSED_MAX};
use claviger_core::error::{Error, InternalError, UnavailableReason};
use claviger_core::keyring::Keyring;
use claviger_core::name::{Digest, TxnId};
use claviger_core::record::{RecordKey, Table, View};
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use std::collections::{BTreeSet, VecDeque};

/// Most resolved intents that wait for a signed head.
const CLOSED_KEPT_MAX: usize = 65_536;
/// Intents that are read from the ledger at once when the node opens.
const RECORDS_AT_ONCE: usize = 256;

/// An audit record that was stored with a transaction, and whose outcome is now in the audit log.
pub(crate) enum Closed {
    /// Stored with that transaction.
    In(TxnId),
    /// Stored under that key of the ledger.
    At(RecordKey),
}

impl Closed {
    fn place(&self, keyring: &Keyring) -> RecordKey {
        match self {
            Closed::In(txn) => keyring.audit_record_key(&txn.0),
            Closed::At(place) => *place,
        }
    }
}

/// Resolved intents that wait until a signed head covers their outcomes. Then they are removed from the ledger.
#[derive(Default)]
pub(crate) struct ClosedRecords {
    records: VecDeque<Closed>,
    /// A signed head that could not be stored yet.
    head: Option<SignedHead>,
}

impl ClosedRecords {
    /// Adds an intent. Above the limit the oldest is dropped from this queue, and stays in the ledger until the node
    /// opens again.
    pub(crate) fn add(&mut self, page: Closed) {
        if self.records.len() == CLOSED_KEPT_MAX {
            self.records.pop_front();
        }
        self.records.push_back(page);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    fn take(&mut self, count: usize) -> Vec<Closed> {
        let count = count.min(self.records.len());
        self.records.drain(..count).collect()
    }

    fn put_back(&mut self, pages: Vec<Closed>, head: Option<SignedHead>) {
        self.head = head;
        pages.into_iter().rev().for_each(|page| self.records.push_front(page));
    }
}

impl AuditManager {
    /// Refuses to open the node if its audit log does not match the signed head in the ledger: the log was deleted, or replaced by an older
    /// one.
    pub(crate) fn check_against_head(&self, view: &LedgerView) -> Result<(), Error> {
        let place = RecordKey::numbered(Table::AuditHead, self.service.config.node.0);
        let Some(record) = view.record(&place) else { return Ok(()) };
        let head = SignedHead::from_bytes(&record.value).map_err(|_| InternalError("an audit head cannot be read"))?;
        let held = self.service.audit_log.holds(&head.head, &self.service.config.identity).map_err(|why| {
            tracing::error!(%why, "the audit book cannot be read back");
            InternalError("the audit book cannot be read back")
        })?;
        if !held {
            tracing::error!(page = head.head.number, "{}", UnavailableReason::AuditLogLost);
            return Err(UnavailableReason::AuditLogLost.into());
        }
        Ok(())
    }

    /// Signs the audit log and stores its head in the ledger while the node is open. Removes from the ledger the
    /// intents whose outcomes the head covers.
    pub(crate) async fn sign_head(&self) -> Result<(), Error> {
        let log = &self.service.audit_log;
        // Counts the resolved intents now: the head does not cover calls that end during the sync.
        let mut covered = log.closed.lock().records.len();
        if !self.service.seal.is_open() || (log.unsigned() == 0 && covered == 0) {
            return Ok(());
        }
        let signed = log.sign(&self.service.config.identity, self.service.env.clock.now());
        let mut head = signed.map_err(|_| UnavailableReason::AuditLogFull)?.or(log.closed.lock().head.take());
        log.sync().await.map_err(|_| UnavailableReason::AuditLogFull)?;
        let place = RecordKey::numbered(Table::AuditHead, self.service.config.node.0);
        let first = head.is_some() && self.service.ledger.view().record(&place).is_none();
        while head.is_some() || covered > 0 {
            let closed = log.closed.lock().take(covered.min(CLOSED_MAX));
            covered = covered.saturating_sub(CLOSED_MAX);
            let done = self.put_head(head.as_ref(), &closed).await;
            if done != Ok(true) {
                log.closed.lock().put_back(closed, head);
                return done.map(drop);
            }
            head = None;
        }
        if first && self.service.config.by_peers {
            tracing::info!("from now on other nodes open this node when it starts again");
        }
        Ok(())
    }

    async fn put_head(&self, head: Option<&SignedHead>, closed: &[Closed]) -> Result<bool, Error> {
        let txn = {
            let (opened, view) = (self.service.seal.opened()?, self.service.ledger.view());
            let places: Vec<_> = closed.iter().map(|page| page.place(&opened.keyring)).collect();
            let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
            decide::audit_head(&txn_ctx, head, &places, &mut entropy::drbg(&*self.service.env.entropy))
        };
        self.service.bookkeeping(txn).await
    }

    /// Resolves the intents that a crash left behind: this node stored them with accepted transactions, but their
    /// outcomes are not in its audit log. Runs when the node opens.
    pub(crate) async fn close_left_open(&self) -> Result<(), Error> {
        let held = self.service.audit_log.intents();
        let mut after = None;
        loop {
            let left = {
                let (opened, view) = (self.service.seal.opened()?, self.service.ledger.view());
                decide::stored_audit_records(
                    &opened.txn_ctx(&view, self.service.env.clock.now()),
                    after,
                    RECORDS_AT_ONCE,
                )?
            };
            for (place, page) in &left {
                let page =
                    AuditRecord::from_bytes(page).map_err(|_| InternalError("a page that travelled cannot be read"))?;
                if page.node == self.service.config.node {
                    self.close_record(*place, &page, &held)?;
                }
            }
            match left.last() {
                Some((place, _)) if left.len() == RECORDS_AT_ONCE => after = Some(place.tag),
                Some(_) | None => return Ok(()),
            }
            runtime::yield_now().await;
        }
    }

    fn close_record(&self, place: RecordKey, page: &AuditRecord, held: &BTreeSet<Digest>) -> Result<(), Error> {
        let intent = page.intent_hash();
        if !held.contains(&intent) {
            let (outcome, revision) = (OutcomeWord::Ok, self.service.ledger.view().version(&place));
            let closing = AuditRecord { outcome, revision, intent: Some(intent), ..page.clone() };
            self.service.audit_log.write(closing).map_err(|_| UnavailableReason::AuditLogFull)?;
        }
        self.service.audit_log.closed.lock().add(Closed::At(place));
        Ok(())
    }
}
