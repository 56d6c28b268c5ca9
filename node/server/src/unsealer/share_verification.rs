//! Records which custodians have verified their share, and who has opened the cluster.

use super::Unsealer;
use crate::service::change::ReplayableResult;
use crate::service::{ReadOptions, RequestContext};
use claviger_core::custody::transcript::Transcript;
use claviger_core::decide::{self, ProveShareRequest, ShareStatus};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::Revision;
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{ListShares, ListTranscripts, ProveShare};
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use claviger_ledger::ClusterProof;
use std::sync::Weak;
use std::time::Duration;

/// How long the host keeps retrying to store a transcript. Storing needs a quorum, and the host must be open.
const TRANSCRIPT_RETRY_WINDOW: Duration = Duration::from_secs(3_600);
const TRANSCRIPT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The shares, with the data that a custodian's tool verifies and signs.
pub struct ShareListing {
    /// The holder of each share, and when the share was last verified.
    pub shares: ShareStatus,
    /// The date, confirmed by cluster time.
    pub time: UnixMs,
    /// The proof of the cluster config.
    pub proof: ClusterProof,
}

pub struct TranscriptListing {
    pub transcripts: Vec<Transcript>,
    /// The proof of the cluster config.
    pub proof: ClusterProof,
}

impl ReplayableResult for ShareStatus {
    /// No result is stored for a repeated request, because each verification of a share is recorded separately.
    fn from_stored_bytes(_: &[u8]) -> Option<Self> {
        None
    }
}

impl Unsealer {
    /// The holders of the present shares, and when each share was last verified.
    pub async fn list_shares(&self, ctx: &RequestContext, (): ()) -> Result<ShareListing, Error> {
        let read_view = self.service.await_view_and_authorize_cluster_call::<ListShares>(ctx).await?;
        let shares = decide::read_share_status(&read_view.ledger)?;
        let time =
            decide::clamp_display_time(read_view.ledger.applied_position().cluster_time, self.service.env.clock.now());
        Ok(ShareListing {
            shares,
            time,
            proof: self.service.ledger.cluster_proof().ok_or(UnavailableReason::NotInitialized)?,
        })
    }

    /// Records a custodian's proof of possession: a signature that the custodian made with their share.
    pub async fn record_share_possession_proof(
        &self,
        ctx: &RequestContext,
        req: ProveShareRequest,
    ) -> Result<(ShareStatus, Revision), Error> {
        self.service
            .commit_change::<ProveShare, _>(ctx, Cluster, None, |txn_ctx, permit, stamp, drbg| {
                decide::verify_and_record_share_proof(txn_ctx, permit, &req, stamp, drbg)
            })
            .await
    }

    /// Each present share, and when it was last verified, as far as this node knows.
    pub(crate) fn share_verification_times(&self) -> Vec<(u8, Option<UnixMs>)> {
        let Ok(ShareStatus { custodians, proven, .. }) = decide::read_share_status(&self.service.ledger.view()) else {
            return Vec::new();
        };
        custodians.holders.iter().map(|holder| (holder.index, proven.last_proven_at(holder.index))).collect()
    }

    pub async fn list_transcripts(&self, ctx: &RequestContext, (): ()) -> Result<TranscriptListing, Error> {
        let read_view = self.service.await_view_and_authorize_cluster_call::<ListTranscripts>(ctx).await?;
        let transcripts = decide::read_transcripts(&read_view.ledger);
        let proof = self.service.ledger.cluster_proof().ok_or(UnavailableReason::NotInitialized)?;
        Ok(TranscriptListing { transcripts, proof })
    }

    /// Stores the transcript of a ceremony. This may have to wait for a quorum.
    pub(crate) async fn store_transcript_with_retries(unsealer: Weak<Self>, opening: Transcript) {
        let until = runtime::now() + TRANSCRIPT_RETRY_WINDOW;

        while let Some(me) = unsealer.upgrade() {
            match me.try_store_transcript(&opening).await {
                Ok(true) => return,
                // A concurrent change came first, such as another share verification.
                Ok(false) => continue,
                Err(why) if until.remaining().is_zero() => {
                    return tracing::error!(
                        %why,
                        ceremony = %opening.ceremony_id(),
                        "the transcript of an opening could not be stored"
                    );
                }
                Err(why) => {
                    tracing::debug!(%why, ceremony = %opening.ceremony_id(), "cannot store the transcript of an opening yet")
                }
            }

            drop(me);
            runtime::sleep(TRANSCRIPT_RETRY_DELAY).await;
        }
    }

    async fn try_store_transcript(&self, opening: &Transcript) -> Result<bool, Error> {
        self.service.sync_cluster_time_with_voter_clocks().await;
        let read_view = self.service.await_read_view(ReadOptions::default()).await?;

        let txn = {
            let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.service.env.clock.now());
            decide::store_transcript_and_mark_shares(
                &txn_ctx,
                opening,
                &mut entropy::new_drbg(&*self.service.env.entropy),
            )?
        };
        drop(read_view);

        match txn {
            Some(txn) => self.service.try_commit_once(txn).await,
            None => Ok(true),
        }
    }
}
