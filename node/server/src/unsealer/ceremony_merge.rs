//! Merges ceremonies that custodians began on nodes that could not reach each other. All shares go to the ceremony that began first.
//! Without the merge, each ceremony would wait forever for shares that the other ceremony holds.

use super::Unsealer;
use super::ceremony::ShareOffer;
use super::handover::{HELLO_WAIT, ShareAge};
use crate::unsealer::RunningCeremony;
use claviger_core::custody::ceremony::{CeremonyKey, CeremonyProgress, PossessionProof};
use claviger_core::custody::key_transport;
use claviger_core::error::{Error, InvalidRequest, ShareRefusalReason};
use claviger_core::name::CeremonyId;
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the host of a waiting ceremony looks for ceremonies on other nodes.
const MERGE_CHECK_EVERY: Duration = Duration::from_secs(2);

/// Periodically drops this node's ceremony if it has ended, or merges it into a preferred ceremony on another node if it still waits for
/// shares. Runs until the node is dropped.
pub(crate) async fn merge_ceremonies_loop(unsealer: Weak<Unsealer>) {
    loop {
        runtime::sleep(MERGE_CHECK_EVERY).await;
        let Some(unsealer) = unsealer.upgrade() else { return };
        unsealer.drop_ended_ceremony();
        unsealer.recheck_stuck_ceremony().await;

        let own = unsealer.ceremony.lock().as_ref().map(|open| (open.progress(), open.stuck));
        if let Some((own, stuck)) = own
            && has_some_but_not_enough_shares(&own)
            && let Err(why) = unsealer.forward_shares_to_preferred_ceremony(&own, stuck).await
        {
            tracing::debug!(%why, "cannot forward the received shares yet; they stay on this node until the next attempt");
        }
    }
}

fn has_some_but_not_enough_shares(progress: &CeremonyProgress) -> bool {
    !progress.complete && !progress.accepted.is_empty()
}

/// Orders ceremonies by preference: first those with shares that cannot be forwarded, then by start time. All hosts compute the same
/// order, so two hosts never pass shares to each other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MergePriority {
    can_forward_all_shares: bool,
    opened: UnixMs,
    id: CeremonyId,
}

fn merge_priority(progress: &CeremonyProgress) -> MergePriority {
    let can_forward_all_shares = !progress.accepted.iter().any(|one| one.no_forwarding);
    MergePriority { can_forward_all_shares, opened: progress.opened, id: progress.id }
}

impl Unsealer {
    /// Wipes the shares of a ceremony that has expired or was ended by a newer cluster config.
    fn drop_ended_ceremony(&self) {
        let now = self.service.env.clock.now();
        let view = self.service.ledger.view();
        let Some(head) = view.newest_config().map(|link| &link.config) else { return };
        self.ceremony.lock().take_if(|open| open.is_expired(now) || !open.is_valid_for_config(head));
    }

    /// Wipes the shares in this node's ceremony if custodians have opened the cluster on another node with shares that they offered
    /// later. `share_age` is the age of those later shares. Without the wipe, shares that were already used would count again after the
    /// next seal.
    pub(super) fn drop_superseded_ceremony(&self, share_age: ShareAge) {
        let now = self.service.env.clock.boottime();
        let date = self.service.env.clock.now();
        self.ceremony
            .lock()
            .take_if(|open| !open.is_expired_or_complete(date) && open.last_share_is_older_than(share_age, now));
    }

    /// Checks again whether this node can open, if it could not when the last share came.
    async fn recheck_stuck_ceremony(&self) {
        if self.ceremony.lock().as_ref().is_some_and(|open| open.stuck) {
            // Ignore the error: the custodian who offered the share was already told the reason.
            let _ = self.check_openable_and_unlock_hsm_half(&self.service.ledger.view()).await;
        }
    }

    /// Forwards the shares of this node's ceremony to the ceremony that began first, and then ends this node's ceremony. If this node is
    /// `stuck` and cannot open, any other ceremony is preferred.
    async fn forward_shares_to_preferred_ceremony(
        self: &Arc<Self>,
        own: &CeremonyProgress,
        stuck: bool,
    ) -> Result<(), Error> {
        let others = |ceremony: &RunningCeremony| {
            has_some_but_not_enough_shares(&ceremony.progress) && ceremony.progress.id != own.id
        };
        let running = self.query_ceremonies_of_reachable_nodes().await.into_iter().filter(others);
        let Some(RunningCeremony { progress: first, signed_key, .. }) =
            running.min_by_key(|ceremony| merge_priority(&ceremony.progress))
        else {
            return Ok(());
        };

        if !stuck && merge_priority(&first) >= merge_priority(own) {
            return Ok(());
        }

        let started = self.service.env.clock.boottime();
        let offers = self.reencrypt_shares_for_other_ceremony(&own.id, &signed_key.key);
        let mut spare = offers.len();
        let mut passed = 0;
        let known = |offer: &ShareOffer| first.accepted.iter().any(|there| there.index == offer.index);
        for offer in offers.into_iter().filter(|offer| !known(offer)) {
            let waited = self.service.env.clock.boottime().saturating_sub(started);
            let passed_on = offer.passed_on.map(|age| age + waited + HELLO_WAIT);
            match self.relay_share_offer_to_host(first.host, ShareOffer { passed_on, ..offer }).await {
                Ok(_) => passed += 1,
                Err(Error::InvalidRequest(InvalidRequest::Share(why)))
                    if matches!(why.reason, ShareRefusalReason::Duplicate | ShareRefusalReason::Complete) => {}
                // A share that the other host refuses stays on this node. The remaining shares are still forwarded.
                Err(Error::InvalidRequest(InvalidRequest::Share(_))) => spare -= 1,
                Err(why) => return Err(why),
            }
        }

        if passed > 0 {
            tracing::info!(ceremony = %first.id, node = first.host.0, passed, "shares were passed on to another ceremony");
        }

        let mut hosted = self.ceremony.lock();
        // If a share arrived meanwhile, keep the ceremony, so that the share is forwarded in the next check.
        if hosted.as_ref().is_some_and(|open| open.has_id(&own.id) && open.progress().accepted.len() == spare) {
            *hosted = None;
        }
        Ok(())
    }

    /// Returns the shares that may be forwarded to the other ceremony. They are encrypted to that ceremony's key, and have new proofs.
    fn reencrypt_shares_for_other_ceremony(&self, id: &CeremonyId, key: &CeremonyKey) -> Vec<ShareOffer> {
        let mut drbg = entropy::new_drbg(&*self.service.env.entropy);
        let hosted = self.ceremony.lock();
        let Some(open) = hosted.as_ref().filter(|open| open.has_id(id)) else { return Vec::new() };

        let own = &open.signed_key().key;
        let age = open.first_share_age(self.service.env.clock.boottime());
        let kept = open.shares().filter(|(.., presence)| presence.can_forward(own, key));
        let offers = kept.map(|(accepted, share, presence)| {
            let index = accepted.index;
            let bearer = accepted.bearer.clone();
            let proofs = PossessionProof {
                proof: share.sign_challenge(&key.possession_challenge(index, &bearer)),
                presence: presence.forwarded_from(own),
            };
            let sealed_share = key_transport::seal_share_to_ceremony_key(key, &bearer, share, &mut drbg)?;
            Some(ShareOffer { ceremony: key.ceremony_id(), index, sealed_share, proofs, bearer, passed_on: Some(age) })
        });
        offers.collect::<Option<_>>().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
