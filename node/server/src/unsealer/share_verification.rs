//! Records which custodians have verified their share, and who has opened the cluster.

use super::Unsealer;
use crate::service::change::Replay;
use crate::service::{ReadOptions, RequestContext};
use claviger_core::custody::transcript::Transcript;
use claviger_core::decide::{self, ProveShareRequest, Shares};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{ListShares, ListTranscripts, ProveShare};
use claviger_core::record::Version;
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use claviger_ledger::Proof;
use std::sync::Weak;
use std::time::Duration;

/// How long storing a transcript is retried, until there is a quorum and the host is open.
const KEPT_WITHIN: Duration = Duration::from_secs(3_600);
const NOTE_AGAIN: Duration = Duration::from_secs(1);

/// The shares, with what a custodian's tool verifies and signs.
pub struct Shown {
    /// Who holds them, and when they were last verified.
    pub shares: Shares,
    /// The date, confirmed by cluster time.
    pub time: UnixMs,
    /// Proves the cluster config.
    pub proof: Proof,
}

impl Replay for Shares {
    /// Verifying a share again is recorded again, so no answer is kept.
    fn replay(_: &[u8]) -> Option<Self> {
        None
    }
}

impl Unsealer {
    /// The holders of the present shares, and when each share was last verified.
    pub async fn list_shares(&self, ctx: &RequestContext, (): ()) -> Result<Shown, Error> {
        let reading = self.service.admitted::<ListShares>(ctx).await?;
        let shares = decide::shares(&reading.view)?;
        let time = decide::date(reading.view.revision().cluster_time, self.service.env.clock.now());
        Ok(Shown { shares, time, proof: self.service.ledger.proof().ok_or(UnavailableReason::NotInitialized)? })
    }

    /// Records a custodian's signature, made with their share, that they have it.
    pub async fn prove_share(&self, ctx: &RequestContext, req: ProveShareRequest) -> Result<(Shares, Version), Error> {
        self.service
            .change::<ProveShare, _>(ctx, Cluster, None, |txn_ctx, permit, stamp, drbg| {
                decide::prove_share(txn_ctx, permit, &req, stamp, drbg)
            })
            .await
    }

    /// Each present share, and when it was last verified, as far as this node knows.
    pub(crate) fn shares_proven(&self) -> Vec<(u8, Option<UnixMs>)> {
        let Ok(Shares { custodians, proven, .. }) = decide::shares(&self.service.ledger.view()) else {
            return Vec::new();
        };
        custodians.holders.iter().map(|holder| (holder.index, proven.last(holder.index))).collect()
    }

    /// The stored transcripts of ceremonies, with the proof of the cluster config.
    pub async fn list_transcripts(&self, ctx: &RequestContext, (): ()) -> Result<(Vec<Transcript>, Proof), Error> {
        let reading = self.service.admitted::<ListTranscripts>(ctx).await?;
        Ok((decide::transcripts(&reading.view), self.service.ledger.proof().ok_or(UnavailableReason::NotInitialized)?))
    }

    /// Stores the transcript of a ceremony. This may have to wait for a quorum.
    pub(crate) async fn keep_transcript(unsealer: Weak<Self>, opening: Transcript) {
        let until = runtime::now() + KEPT_WITHIN;
        while let Some(me) = unsealer.upgrade() {
            match me.noted(&opening).await {
                Ok(true) => return,
                // A concurrent change came first, such as another share verification.
                Ok(false) => continue,
                Err(why) if until.remaining().is_zero() => {
                    return tracing::error!(
                        %why,
                        ceremony = %opening.id(),
                        "the transcript of an opening could not be stored"
                    );
                }
                Err(why) => tracing::debug!(%why, ceremony = %opening.id(), "the transcript of an opening waits"),
            }
            drop(me);
            runtime::sleep(NOTE_AGAIN).await;
        }
    }

    async fn noted(&self, opening: &Transcript) -> Result<bool, Error> {
        self.service.compare_clocks().await;
        let reading = self.service.reading(ReadOptions::default()).await?;
        let txn = {
            let txn_ctx = reading.opened()?.txn_ctx(&reading.view, self.service.env.clock.now());
            decide::note_opening(&txn_ctx, opening, &mut entropy::drbg(&*self.service.env.entropy))?
        };
        drop(reading);
        match txn {
            Some(txn) => self.service.bookkeeping(txn).await,
            None => Ok(true),
        }
    }
}
