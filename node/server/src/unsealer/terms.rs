//! After a new barrier term begins, re-encrypts all records under it, a few at a time, and then deletes the keys of older terms. Also
//! begins a new term when the present one is old enough. The leader does this, or another open node while the leader is sealed.

use super::Unsealer;
use claviger_core::decide::{self, Followed};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::NodeId;
use claviger_core::record::{RecordKey, Table, View};
use claviger_core::txn::Txn;
use claviger_core::{buggify, mutation};
use claviger_env::{entropy, runtime};
use futures_util::future::join_all;
use std::sync::Weak;
use std::time::Duration;

/// Pause between two checks for records of older terms. It must be longer than any read from one view: old terms are deleted only by the
/// check after the last re-encryption.
const LOOK_EVERY: Duration = Duration::from_secs(60);
/// Pause between two transactions of one pass, to leave most of the log's capacity to requests.
const STEP_EVERY: Duration = Duration::from_millis(500);

/// A pass over all records.
struct Walk {
    /// Number of the newest cluster config when the pass began.
    since: u64,
    after: Option<RecordKey>,
    /// True if no record of an older term was found so far.
    clean: bool,
}

/// Periodically re-encrypts records of older barrier terms, or begins a new term when one is due. Ends when the node is
/// dropped.
pub(crate) async fn follow_terms(unsealer: Weak<Unsealer>) {
    let mut walk = None;
    let often = buggify!("a node looks at its barrier terms all the time");
    let look_every = if often { STEP_EVERY } else { LOOK_EVERY };
    loop {
        runtime::sleep(if walk.is_some() { STEP_EVERY } else { look_every }).await;
        let Some(unsealer) = unsealer.upgrade() else { return };
        walk = match unsealer.sees_to_terms().await {
            true => unsealer.walk_on(walk).await.unwrap_or_else(|why| {
                match why {
                    Error::Internal(_) => tracing::error!(
                        %why,
                        "records could not be encrypted under the newest barrier term"
                    ),
                    _ => tracing::debug!(%why, "records wait to follow the newest barrier term"),
                }
                None
            }),
            false => None,
        };
    }
}

/// The next step of a pass.
struct Step {
    txn: Option<Txn>,
    /// True if the pass ends with it: all records are of the newest term.
    last: bool,
    walk: Option<Walk>,
}

impl Unsealer {
    /// True on the leader, or on the first open node while the leader is sealed.
    async fn sees_to_terms(&self) -> bool {
        let mut others: Vec<NodeId> = self.other_members().iter().map(|member| member.node).collect();
        let leader = self.service.ledger.status().leader;
        others.retain(|node| Some(*node) == leader || *node < self.service.config.node);
        if !self.service.seal.is_open() || leader == Some(self.service.config.node) {
            return self.service.seal.is_open();
        }
        !join_all(others.iter().map(|node| self.is_open_there(*node))).await.contains(&true)
    }

    /// Makes one step of a pass. Returns none if there is nothing to do, or the pass has ended.
    async fn walk_on(&self, walk: Option<Walk>) -> Result<Option<Walk>, Error> {
        let Some(Step { txn, last, walk }) = self.next_step(walk)? else { return Ok(None) };
        if let Some(txn) = txn
            && self.service.bookkeeping(txn).await?
            && last
        {
            tracing::info!(
                "every record is encrypted under the newest barrier term; the keys of older terms were deleted"
            );
        }
        Ok(walk)
    }

    fn next_step(&self, walk: Option<Walk>) -> Result<Option<Step>, Error> {
        let (view, opened) = (self.service.ledger.view(), self.service.seal.opened()?);
        let since = view.head().ok_or(UnavailableReason::NotInitialized)?.header.number;
        let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
        let drbg = &mut entropy::drbg(&*self.service.env.entropy);
        // The ledger may have a newer keyring than this node has opened, with a term that this node does not know.
        if txn_ctx.keyring_version != view.version(&RecordKey::only(Table::Keyring)) {
            return Ok(None);
        }
        if opened.keyring.terms() == 1 {
            let txn = decide::rotate_barrier_in_time(&txn_ctx, &opened.root, drbg)?;
            return Ok(txn.map(|txn| Step { txn: Some(txn), last: false, walk: None }));
        }
        let walk = walk.filter(|walk| walk.since == since).unwrap_or(Walk { since, after: None, clean: true });
        let Followed { txn, next } = decide::follow_newest_term(&txn_ctx, walk.after.as_ref(), drbg)?;
        let clean = walk.clean && txn.is_none();
        if (next.is_none() && clean) || mutation!(TermForgottenEarly) {
            let txn = decide::forget_older_terms(&txn_ctx, &opened.root, since, drbg)?;
            return Ok(Some(Step { txn, last: true, walk: None }));
        }
        let walk = next.map(|next| Walk { since, after: Some(next), clean });
        Ok(Some(Step { txn, last: false, walk }))
    }
}
