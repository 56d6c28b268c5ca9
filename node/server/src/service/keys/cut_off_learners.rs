//! Refuses to retire or destroy a key version while a cut-off learner may still encrypt with it. Data that the learner encrypts would
//! otherwise be unreadable.

use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::decide::{self, Lease, TxnContext};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Action;

const MAY_STILL_ENCRYPT: &str = "is unreachable, and may still encrypt with this key version under the rule serve_cut_off: wait \
    until it is back or its lease has expired. If the version has leaked, add --leaked";

/// The learners that have not confirmed the state of a key.
#[derive(Default)]
pub(super) struct UnconfirmedLearners(Vec<Lease>);

impl UnconfirmedLearners {
    /// Refuses the change if a learner may still encrypt with a version that the change takes out of use. `ends_version` returns true for
    /// those versions.
    pub(super) fn check_change(
        &self,
        txn_ctx: &TxnContext<'_>,
        name: &KeyName,
        ends_version: impl Fn(u32) -> bool,
    ) -> Result<(), Error> {
        if self.0.is_empty() {
            return Ok(());
        }
        let Some((key, changed_at)) = decide::read_key(txn_ctx, name)? else { return Ok(()) };

        // A learner that has the key's present record encrypts only with the present primary version.
        let is_in_the_way = |lease: &&Lease| lease.revision < Revision(changed_at) || ends_version(key.primary);
        match self.0.iter().find(is_in_the_way) {
            Some(lease) => Err(InvalidRequest::BlockedByNode(lease.node, MAY_STILL_ENCRYPT).into()),
            None => Ok(()),
        }
    }
}

impl Service {
    pub(super) async fn find_unconfirmed_learners<A: Action<On = KeyName>>(
        &self,
        ctx: &RequestContext,
        name: &KeyName,
    ) -> Result<UnconfirmedLearners, Error> {
        let has_no_leases = self.serve_cut_off_rule().is_zero() && self.read_leases().is_empty();
        if has_no_leases || ctx.options().is_leaked {
            return Ok(UnconfirmedLearners::default());
        }

        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        drop(self.authorize::<A>(ctx.caller()?, name.clone(), &read_view)?);
        let revision = read_view.revision();
        drop(read_view);

        Ok(UnconfirmedLearners(Box::pin(self.find_leases_without_revision(revision)).await))
    }
}
