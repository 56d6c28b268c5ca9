//! After a new barrier term begins, re-encrypts all records under it, a few at a time, and then deletes the keys of older terms. Also
//! begins a new term when the present one is old enough. The leader does this, or another open node while the leader is sealed.

use super::Unsealer;
use crate::seal::UnsealedKeys;
use claviger_core::decide::{self, ResealStep};
use claviger_core::drbg::Drbg;
use claviger_core::encrypted_records::UnreadableRecordObserver;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_core::txn::Txn;
use claviger_core::{buggify, mutation};
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerView;
use futures_util::future::join_all;
use std::sync::Weak;
use std::time::Duration;

/// Pause between two checks for records of older terms. Old terms are deleted only by the check that follows the last re-encryption. So
/// this pause must be longer than any read from a single view.
const TERM_CHECK_EVERY: Duration = Duration::from_secs(60);
/// Pause between two transactions of one pass, to leave most of the log's capacity to requests.
const STEP_PAUSE: Duration = Duration::from_millis(500);
const DAMAGED_COPY: &str = "this node's copy of a record is damaged, so older barrier terms are kept: replace the node \
                            (deploy/runbooks/lost-node.md)";

/// A pass over all records.
struct ReencryptionPass {
    /// Number of the newest cluster config when the pass began.
    config_number: u64,
    after: Option<RecordKey>,
    /// True if no record of an older term was found so far.
    clean: bool,
}

/// Periodically re-encrypts records of older barrier terms, or begins a new term when one is due. Ends when the node is
/// dropped.
pub(crate) async fn maintain_barrier_terms_loop(unsealer: Weak<Unsealer>) {
    let mut pass = None;
    let often = buggify!("a node looks at its barrier terms all the time");
    let check_every = if often { STEP_PAUSE } else { TERM_CHECK_EVERY };

    loop {
        runtime::sleep(if pass.is_some() { STEP_PAUSE } else { check_every }).await;
        let Some(unsealer) = unsealer.upgrade() else { return };
        if !unsealer.is_responsible_for_barrier_terms().await {
            pass = None;
            continue;
        }

        pass = match unsealer.run_reencryption_step(pass).await {
            Ok(pass) => pass,
            Err(why @ Error::Internal(_)) => {
                tracing::error!(%why, "records could not be encrypted under the newest barrier term");
                None
            }
            Err(why) => {
                tracing::debug!(%why, "cannot re-encrypt records under the newest barrier term yet");
                None
            }
        };
    }
}

/// The next step of a pass.
struct ReencryptionStep {
    txn: Option<Txn>,
    /// True if this step ends the pass: all records are in the newest term.
    last: bool,
    pass: Option<ReencryptionPass>,
}

impl Unsealer {
    /// Returns true if this node is the leader, or if the leader is sealed and this node is the first open node.
    async fn is_responsible_for_barrier_terms(&self) -> bool {
        let mut others: Vec<NodeId> = self.other_active_members().iter().map(|member| member.node).collect();
        let leader = self.service.ledger.status().leader;
        others.retain(|node| Some(*node) == leader || *node < self.service.config.node);

        if !self.service.seal.is_open() || leader == Some(self.service.config.node) {
            return self.service.seal.is_open();
        }
        !join_all(others.iter().map(|node| self.is_peer_open(*node))).await.contains(&true)
    }

    /// Makes one step of a pass. Returns none if there is nothing to do, or the pass has ended.
    async fn run_reencryption_step(&self, pass: Option<ReencryptionPass>) -> Result<Option<ReencryptionPass>, Error> {
        let Some(ReencryptionStep { txn, last, pass }) = self.plan_reencryption_step(pass)? else { return Ok(None) };
        if let Some(txn) = txn
            && self.service.try_commit_once(txn).await?
            && last
        {
            tracing::info!(
                "every record is encrypted under the newest barrier term; the keys of older terms were deleted"
            );
        }
        Ok(pass)
    }

    fn plan_reencryption_step(&self, pass: Option<ReencryptionPass>) -> Result<Option<ReencryptionStep>, Error> {
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys()?;
        let config_number = view.newest_config().ok_or(UnavailableReason::NotInitialized)?.config.number;
        let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
        let drbg = &mut entropy::new_drbg(&*self.service.env.entropy);

        // The ledger may have a newer keyring than this node has opened, with a term that this node does not know.
        if txn_ctx.keyring_version != view.version(&RecordKey::singleton(Table::Keyring)) {
            return Ok(None);
        }

        if opened.keyring.barrier_term_count() == 1 {
            let txn = decide::rotate_barrier_if_due(&txn_ctx, &opened.root, drbg)?;
            return Ok(txn.map(|txn| ReencryptionStep { txn: Some(txn), last: false, pass: None }));
        }

        let pass = pass.filter(|pass| pass.config_number == config_number).unwrap_or(ReencryptionPass {
            config_number,
            after: None,
            clean: true,
        });
        let ResealStep { txn, next, unreadable } =
            self.reseal_next_records(&opened, &view, pass.after.as_ref(), drbg)?;

        let mut clean = pass.clean && txn.is_none();
        for (key, record) in &unreadable {
            opened.unreadable_records.on_unreadable_record(key, record.version);
            // If this node's copy is damaged, keep the old term. Other nodes may have a good copy, which would become unreadable if the
            // term were deleted.
            if !view.is_record_intact(key, record) {
                tracing::error!(record = ?key, "{DAMAGED_COPY}");
                clean = false;
            }
        }

        if (next.is_none() && clean) || mutation!(TermForgottenEarly) {
            let txn = decide::delete_older_terms(&txn_ctx, &opened.root, config_number, drbg)?;
            return Ok(Some(ReencryptionStep { txn, last: true, pass: None }));
        }

        let pass = next.map(|next| ReencryptionPass { config_number, after: Some(next), clean });
        Ok(Some(ReencryptionStep { txn, last: false, pass }))
    }

    /// A skipped record stays unreadable once its term is deleted. So before skipping any record, this function decrypts the keyring
    /// again, to rule out a key that is damaged in this node's memory.
    fn reseal_next_records(
        &self,
        opened: &UnsealedKeys,
        view: &LedgerView,
        after: Option<&RecordKey>,
        drbg: &mut Drbg,
    ) -> Result<ResealStep, Error> {
        let clock = self.service.env.clock.now();
        let step = decide::reseal_next_records(&opened.txn_ctx(view, clock), after, drbg);
        if step.unreadable.is_empty() {
            return Ok(step);
        }

        let reopened = UnsealedKeys::decrypt_for_temporary_use(opened.root.copy(), view)?;
        Ok(decide::reseal_next_records(&reopened.txn_ctx(view, clock), after, drbg))
    }
}
