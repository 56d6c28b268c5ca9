//! Merges ceremonies that custodians began at nodes that could not reach each other: all shares go to the ceremony that began first.
//! Otherwise each ceremony would wait forever for shares that the other one holds.

use super::Unsealer;
use super::ceremony::Offer;
use super::handover::{HELLO_WAIT, ShareAge};
use crate::unsealer::Begun;
use claviger_core::custody::ceremony::{CeremonyKey, Progress, ShareWhy, Shown};
use claviger_core::custody::key_transport;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::CeremonyId;
use claviger_core::time::UnixMs;
use claviger_env::{entropy, runtime};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often the host of a ceremony that waits for shares looks for another one.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Periodically drops an ended ceremony, and merges a waiting one into a better one on another node. Ends when the node
/// is dropped.
pub(crate) async fn gather(unsealer: Weak<Unsealer>) {
    loop {
        runtime::sleep(LOOK_EVERY).await;
        let Some(unsealer) = unsealer.upgrade() else { return };
        unsealer.forget_ceremony();
        unsealer.try_stuck_ceremony().await;
        let own = unsealer.ceremony.lock().as_ref().map(|open| (open.progress(), open.stuck));
        if let Some(own) = own.filter(|(own, _)| waits_with_some(own))
            && let Err(why) = unsealer.pass_shares_on(&own).await
        {
            tracing::debug!(%why, "the shares that came stay here, and are passed on later");
        }
    }
}

fn waits_with_some(progress: &Progress) -> bool {
    !progress.complete && !progress.accepted.is_empty()
}

/// Orders ceremonies by preference: first those with shares that must stay there, then by time of begin. All hosts compute the same order,
/// so two hosts never pass shares to each other.
fn order(progress: &Progress) -> (bool, UnixMs, CeremonyId) {
    (!progress.accepted.iter().any(|one| one.stays), progress.opened, progress.id)
}

impl Unsealer {
    /// Wipes the shares of a ceremony that has expired or was ended by a newer cluster config.
    fn forget_ceremony(&self) {
        let (now, view) = (self.service.env.clock.now(), self.service.ledger.view());
        let Some(head) = view.head().map(|link| &link.header) else { return };
        self.ceremony.lock().take_if(|open| open.expired(now) || !open.serves(head));
    }

    /// Wipes the shares that wait here once custodians have opened the cluster elsewhere, with shares offered later (`share_age`).
    /// Otherwise shares that were used once would count again after the next seal.
    pub(super) fn end_waiting_ceremony(&self, share_age: ShareAge) {
        let (now, date) = (self.service.env.clock.awake_and_asleep(), self.service.env.clock.now());
        self.ceremony.lock().take_if(|open| !open.over(date) && open.has_shares_from_before(share_age, now));
    }

    /// Checks again whether this node can open, if it could not when the last share came.
    async fn try_stuck_ceremony(&self) {
        if self.ceremony.lock().as_ref().is_some_and(|open| open.stuck) {
            // The custodian that offered the share was told the reason.
            let _ = self.able_to_open(&self.service.ledger.view()).await;
        }
    }

    /// Passes the shares of this node's ceremony to the one that began first, and then ends this node's. If this node is `stuck` and cannot
    /// open, any other ceremony is better.
    async fn pass_shares_on(self: &Arc<Self>, (own, stuck): &(Progress, bool)) -> Result<(), Error> {
        let others = |begun: &Begun| waits_with_some(&begun.progress) && begun.progress.id != own.id;
        let running = self.ceremonies().await.into_iter().filter(others);
        let Some(Begun { progress: first, signed, .. }) = running.min_by_key(|begun| order(&begun.progress)) else {
            return Ok(());
        };
        if !stuck && order(&first) >= order(own) {
            return Ok(());
        }
        let begun = self.service.env.clock.awake_and_asleep();
        let offers = self.resealed(&own.id, &signed.key);
        let (mut spare, mut passed) = (offers.len(), 0);
        let known = |offer: &Offer| first.accepted.iter().any(|there| there.index == offer.index);
        for offer in offers.into_iter().filter(|offer| !known(offer)) {
            let waited = self.service.env.clock.awake_and_asleep().saturating_sub(begun);
            let passed_on = offer.passed_on.map(|age| age + waited + HELLO_WAIT);
            match self.relay(first.host, Offer { passed_on, ..offer }).await {
                Ok(_) => passed += 1,
                Err(Error::InvalidRequest(InvalidRequest::Share(why)))
                    if matches!(why.why, ShareWhy::Duplicate | ShareWhy::Complete) => {}
                // A refused share stays here, and does not stop the others.
                Err(Error::InvalidRequest(InvalidRequest::Share(_))) => spare -= 1,
                Err(why) => return Err(why),
            }
        }
        if passed > 0 {
            tracing::info!(ceremony = %first.id, node = first.host.0, passed, "shares were passed on to another ceremony");
        }
        let mut hosted = self.ceremony.lock();
        // A share that arrived meanwhile is passed on next time.
        if hosted.as_ref().is_some_and(|open| open.is(&own.id) && open.progress().accepted.len() == spare) {
            *hosted = None;
        }
        Ok(())
    }

    /// The shares of this node's ceremony that may leave it for the other one, encrypted to its key, with new proofs.
    fn resealed(&self, id: &CeremonyId, key: &CeremonyKey) -> Vec<Offer> {
        let mut drbg = entropy::drbg(&*self.service.env.entropy);
        let hosted = self.ceremony.lock();
        let Some(open) = hosted.as_ref().filter(|open| open.is(id)) else { return Vec::new() };
        let (own, age) = (&open.signed().key, open.age(self.service.env.clock.awake_and_asleep()));
        let kept = open.shares().filter(|(.., presence)| presence.may_go(own, key));
        let offers = kept.map(|(accepted, share, presence)| {
            let (index, bearer) = (accepted.index, accepted.bearer.clone());
            let shown = Shown { proof: share.prove(&key.challenge(index, &bearer)), presence: presence.passed_on(own) };
            let sealed_share = key_transport::seal_share(key, &bearer, share, &mut drbg)?;
            Some(Offer { ceremony: key.id(), index, sealed_share, shown, bearer, passed_on: Some(age) })
        });
        offers.collect::<Option<_>>().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests;
