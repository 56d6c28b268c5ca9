//! Replaces the custodians' shares: creates new ones, collects the holders' consent, and puts them into use.

use super::Unsealer;
use super::init::{encrypt_share_file, validate_custodian_keys};
use crate::service::change::{OptionalIdempotencyKey, ReplayableResult};
use crate::service::{ReadOptions, RequestContext};
use claviger_core::custody::resharing::PendingResharing;
use claviger_core::decide::{self, AgreeRequest, BegunResharing, ReshareRequest, UnprovenSharesRequest};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::{Identity, Revision};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{BeginResharing, ConsentToResharing, GetResharing};
use claviger_env::{entropy, runtime};
use claviger_ledger::ClusterProof;
use std::time::Duration;

/// Longest time that the caller of the last consent waits until the new shares are in use.
const ACTIVATION_WAIT: Duration = Duration::from_secs(2);

/// New shares that were just created.
pub struct NewShares {
    /// The pending resharing, which the holders must consent to.
    pub underway: PendingResharing,
    /// One file for each new holder. It holds the holder's share, encrypted to that holder. The files are not stored anywhere else.
    pub shares: Vec<(Identity, String)>,
}

/// New shares that are not in use yet, with what custodians' tools need to verify them.
pub struct PendingReshare {
    /// The pending resharing, and the holders who have already consented to it.
    pub underway: PendingResharing,
    /// The proof of the cluster config.
    pub proof: ClusterProof,
}

pub enum ReshareConsent {
    /// A holder has verified their new share, or consents by using their old share.
    Holder(AgreeRequest),
    /// An administrator names the holders who cannot verify their new shares.
    Administrator(UnprovenSharesRequest, OptionalIdempotencyKey),
}

/// The progress of the resharing.
pub struct ReshareProgress {
    /// The pending resharing. It lists who has verified a new share, and who has consented.
    pub underway: PendingResharing,
    /// True if the new shares are in use.
    pub done: bool,
}

impl ReplayableResult for BegunResharing {
    /// The shares are not stored, so a repeated request creates new ones.
    fn from_stored_bytes(_: &[u8]) -> Option<Self> {
        None
    }
}

impl ReplayableResult for PendingResharing {
    /// No result is stored for a repeated request, because consenting twice has no further effect.
    fn from_stored_bytes(_: &[u8]) -> Option<Self> {
        None
    }
}

impl Unsealer {
    /// Creates new shares. The old ones open the cluster until the holders have consented.
    pub async fn deal_pending_new_shares(
        &self,
        ctx: &RequestContext,
        req: ReshareRequest,
    ) -> Result<(NewShares, Revision), Error> {
        let (BegunResharing { pending, shares }, version) = self
            .service
            .commit_change::<BeginResharing, _>(ctx, Cluster, None, |txn_ctx, permit, stamp, drbg| {
                validate_custodian_keys(&req.custodians)?;
                decide::begin_resharing(txn_ctx, permit, &req, stamp, drbg)
            })
            .await?;

        let shares = shares.iter().map(encrypt_share_file).collect::<Result<_, _>>()?;
        Ok((NewShares { underway: pending, shares }, version))
    }

    /// Returns the new shares that are not in use yet. Callers with a cluster role and the new holders may call this.
    pub async fn get_pending_resharing(&self, ctx: &RequestContext, (): ()) -> Result<PendingReshare, Error> {
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let permit = self.service.authorize::<GetResharing>(ctx.caller()?, Cluster, &read_view)?;
        let underway = decide::pending_or_agreed_resharing(
            &read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.service.env.clock.now()),
        )?;
        drop(read_view);

        let theirs = |underway: &PendingResharing| {
            let who = permit.caller().id();
            permit.has_cluster_role() || underway.resharing().next.holders.iter().any(|h| *who == h.keys.identity)
        };
        let underway = underway.filter(theirs).ok_or(InvalidRequest::NoCeremony)?;
        Ok(PendingReshare {
            underway,
            proof: self.service.ledger.cluster_proof().ok_or(UnavailableReason::NotInitialized)?,
        })
    }

    /// Records the consent of a holder, or an administrator's decision to finish without some holders. An administrator's decision
    /// returns no progress.
    pub async fn dispatch_holder_or_admin_reshare_consent(
        &self,
        ctx: &RequestContext,
        consent: ReshareConsent,
    ) -> Result<(Option<ReshareProgress>, Revision), Error> {
        match consent {
            ReshareConsent::Holder(req) => {
                let (progress, version) = self.consent_to_resharing(ctx, req).await?;
                Ok((Some(progress), version))
            }
            ReshareConsent::Administrator(req, request) => {
                let (_, version) = self.finish_resharing_with_unproven_shares(ctx, &req, request).await?;
                Ok((None, version))
            }
        }
    }

    /// Records a holder's consent. After the last one that is needed, the new shares are put into use.
    pub async fn consent_to_resharing(
        &self,
        ctx: &RequestContext,
        req: AgreeRequest,
    ) -> Result<(ReshareProgress, Revision), Error> {
        let (underway, version) = self
            .service
            .commit_change::<ConsentToResharing, _>(ctx, Cluster, None, |txn_ctx, permit, stamp, drbg| {
                decide::add_resharing_proof_or_consent(txn_ctx, permit, &req, stamp, drbg)
            })
            .await?;

        let in_place = || {
            self.service.read_custodians_record(&self.service.ledger.view()).as_ref()
                == Some(&underway.resharing().next)
        };
        if underway.has_all_proofs_and_enough_consents() {
            self.reshare_agreed.notify_one();
            let mut position = self.service.ledger.subscribe_to_applied_position();
            // An unreachable node may delay the activation of the new shares. In that case the activation completes after this call has
            // returned.
            let _ = runtime::timeout(ACTIVATION_WAIT, position.wait_for(|_| in_place().then_some(()))).await;
        }

        let done = in_place();
        Ok((ReshareProgress { underway, done }, version))
    }

    /// Activates the new shares even though some holders cannot verify their shares. Returns the number of the new root key.
    pub async fn finish_resharing_with_unproven_shares(
        &self,
        ctx: &RequestContext,
        req: &UnprovenSharesRequest,
        request: OptionalIdempotencyKey,
    ) -> Result<(u64, Revision), Error> {
        if let Some(done) =
            self.service.find_result_by_idempotency_key::<ConsentToResharing, u64>(ctx, &request).await?
        {
            return Ok(done);
        }

        // Check this before custodians are asked to approve.
        {
            let read_view = self.service.await_view_and_authorize_cluster_call::<ConsentToResharing>(ctx).await?;
            let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.service.env.clock.now());
            decide::check_can_finish_with_unproven_shares(&txn_ctx, ctx.caller()?.identity()?, req)?;
        }

        self.commit_with_new_root::<ConsentToResharing>(ctx, request, None, |txn_ctx, permit, next, stamp, drbg| {
            decide::finish_resharing_with_unproven_shares(txn_ctx, permit, req, next, stamp, drbg)
        })
        .await
    }

    /// Returns true if all needed consents are there and this node could put the new shares into use.
    pub(crate) fn has_agreed_shares_to_activate(&self) -> bool {
        let opened = self.service.seal.unsealed_keys().ok();
        let view = self.service.ledger.view();
        let underway = opened
            .and_then(|opened| decide::pending_resharing(&opened.txn_ctx(&view, self.service.env.clock.now())).ok()?);
        underway.is_some_and(|underway| underway.has_all_proofs_and_enough_consents())
    }

    /// Activates the new shares if all required consents are recorded. Any open node may do this at any time. If several nodes try, only
    /// one attempt is accepted.
    pub(crate) async fn activate_new_shares_if_agreed(&self) -> Result<(), Error> {
        let _rotation_guard = self.root_rotation_lock.lock().await;
        if !self.is_resharing_agreed().await? {
            return Ok(());
        }

        let next = self.generate_and_distribute_next_root(None).await?;
        let read_view = self.service.await_read_view(ReadOptions::default()).await?;
        let txn = {
            let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.service.env.clock.now());
            decide::finish_resharing_if_complete(&txn_ctx, &next, &mut entropy::new_drbg(&*self.service.env.entropy))?
        };
        drop(read_view);

        if let Some(txn) = txn
            && self.service.try_commit_once(txn).await?
        {
            tracing::info!("new shares have replaced the old ones");
        }
        Ok(())
    }

    async fn is_resharing_agreed(&self) -> Result<bool, Error> {
        let read_view = self.service.await_read_view(ReadOptions::default()).await?;
        let underway = decide::pending_resharing(
            &read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.service.env.clock.now()),
        )?;
        Ok(underway.is_some_and(|underway| underway.has_all_proofs_and_enough_consents()))
    }
}

#[cfg(test)]
pub(super) mod tests;
