//! The calls that initialize, open and seal a cluster. Any node can be asked: it finds the ceremony's host and relays to it.

use super::Unsealer;
use crate::peers::{self, ANSWER_WAIT};
use crate::service::{ReadOptions, RequestContext};
use crate::unsealer::{InitOutcome, InitRequest, Offer, OpenCeremony};
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::custody::ceremony::{Progress, ShareRefused, ShareWhy, Shown, SignedCeremonyKey};
use claviger_core::custody::recovery_grant::SignedRecoveryGrant;
use claviger_core::custody::transcript::Presented;
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::member_list::Custodians;
use claviger_core::name::{CeremonyId, Identity, NodeId, Signature, VerifyingKey};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{
    AbandonInitialize, BeginUnseal, GetCeremony, Initialize, OfferShare, SealAll, SealNode,
};
use claviger_core::time::UnixMs;
use claviger_env::network::{CallFailed, FrameKind, PeerCertificate};
use claviger_ledger::LedgerView;
use claviger_ledger::Proof;
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{ceremony_request, ceremony_response};
use futures_util::future::{Either, join_all};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// Longest time that a node looks for ceremonies at its peers. A peer that has been silent for seconds gets a quarter of it.
const FIND_WAIT: Duration = Duration::from_secs(1);

/// A running ceremony, with what custodians' tools need to verify it.
pub struct Begun {
    pub progress: Progress,
    /// The one-time key, signed by the host.
    pub signed: SignedCeremonyKey,
    pub host_key: VerifyingKey,
    /// Proves that the host belongs to the cluster.
    pub proof: Proof,
    /// The mandate of a host in recovery mode, until the config chain contains it.
    pub mandate: Option<SignedRecoveryGrant>,
}

/// A share that a caller offers.
pub struct OfferShareRequest {
    pub ceremony: CeremonyId,
    /// The x coordinate of the share.
    pub index: u8,
    /// Encrypted to the one-time key.
    pub sealed_share: Vec<u8>,
    /// Proves the share and the caller's presence.
    pub shown: Shown,
}

/// The result of an accepted share.
pub struct Offered {
    pub progress: Progress,
    /// The nodes that this share opened; empty before the last share.
    pub opened_nodes: Vec<NodeId>,
}

impl Unsealer {
    pub async fn initialize(self: &Arc<Self>, ctx: &RequestContext, req: InitRequest) -> Result<InitOutcome, Error> {
        if let Some(founded) = self.initialized_before(ctx.caller()?.identity(), &req) {
            return Ok(founded);
        }
        let _leave = self.service.authorizer.authorise::<Initialize>(
            ctx.caller()?,
            Cluster,
            &self.service.ledger.view(),
            None,
        )?;
        self.init(req).await
    }

    /// Clears an unfinished initialization.
    pub async fn abandon_initialize(&self, ctx: &RequestContext, (): ()) -> Result<(), Error> {
        let _leave = self.service.authorizer.authorise::<AbandonInitialize>(
            ctx.caller()?,
            Cluster,
            &self.service.ledger.view(),
            None,
        )?;
        self.abandon().await
    }

    /// Returns the running ceremony, or hosts a new one.
    pub async fn begin_unseal(&self, ctx: &RequestContext, (): ()) -> Result<Begun, Error> {
        let (reading, caller) = (self.service.admitted::<BeginUnseal>(ctx).await?, ctx.caller()?);
        if !self.service.config.unseal.by_custodians() {
            return Err(InvalidRequest::BadRequest("a cluster that custodians open; this one has a static slot").into());
        }
        let (view, opener) = (reading.view.clone(), caller.identity().clone());
        drop(reading);
        if let Some(begun) = self.found_ceremony().await? {
            return Ok(begun);
        }
        self.ready_to_open().await?;
        // Custodians must not offer shares to a node that could not open with them.
        drop(self.half_by_hsm(&view).await?);
        self.host_ceremony(&opener, &view)?;
        self.hosted()?.ok_or(UnavailableReason::Contended.into())
    }

    /// The progress of a ceremony on any node.
    pub async fn get_ceremony(&self, ctx: &RequestContext, id: CeremonyId) -> Result<Progress, Error> {
        drop(self.service.admitted::<GetCeremony>(ctx).await?);
        let progress = self.ceremonies().await.into_iter().map(|begun| begun.progress).find(|p| p.id == id);
        Ok(progress.ok_or(InvalidRequest::NoCeremony)?)
    }

    /// Offers a share to a ceremony on this node, or relays it to the host.
    pub async fn offer_share(self: &Arc<Self>, ctx: &RequestContext, req: OfferShareRequest) -> Result<Offered, Error> {
        let (reading, caller) = (self.service.admitted::<OfferShare>(ctx).await?, ctx.caller()?);
        let bearer = caller.identity().clone();
        let view = reading.view.clone();
        drop(reading);
        let OfferShareRequest { ceremony, index, sealed_share, shown } = req;
        let offer = Offer { ceremony, index, sealed_share, shown, bearer, passed_on: None };
        match self.ceremonies().await.into_iter().find(|begun| begun.progress.id == ceremony) {
            None => Err(InvalidRequest::NoCeremony.into()),
            Some(begun) if begun.progress.host == self.service.config.node => {
                let (progress, opened_nodes) = self.take_share(&offer, &view).await?;
                Ok(Offered { progress, opened_nodes })
            }
            Some(begun) => self.relay(begun.progress.host, offer).await,
        }
    }

    /// Seals this node; its keys are wiped before the answer. Needs no majority, so that an isolated node can be sealed.
    pub async fn seal_node(&self, ctx: &RequestContext, (): ()) -> Result<(), Error> {
        drop(self.service.admitted_alone::<SealNode>(ctx).await?);
        self.shut_by_hand().await
    }

    /// Seals every node of the region: each follows the new cluster config.
    pub async fn seal_all(&self, ctx: &RequestContext, (): ()) -> Result<(u64, u64), Error> {
        let done = self.service.change::<SealAll, u64>(ctx, Cluster, None, decide::seal_all).await?;
        self.shut().await;
        Ok(done)
    }

    /// Refuses requests at once, and ends the hosted ceremony. A static slot does not open the node again before a restart. The future
    /// completes when the keys are wiped.
    pub(crate) fn shut(&self) -> impl Future<Output = ()> + Send + 'static {
        self.shut_as(None)
    }

    /// As [`Unsealer::shut`], because this node lacks the root key of the newest cluster config. Peers that have it may open the node
    /// again.
    pub(crate) fn shut_unwanted(&self) -> impl Future<Output = ()> + Send + 'static {
        self.seal_history.lock().add_unwanted();
        self.service.seal.shut_unwanted().drained()
    }

    /// As [`Unsealer::shut`], because the node's HSM does not answer. The HSM or custodians may open the node again.
    pub(crate) fn shut_without_hsm(&self) -> impl Future<Output = ()> + Send + 'static {
        self.seal_history.lock().add_unwanted();
        self.service.seal.shut().drained()
    }

    /// As [`Unsealer::shut`], for this node instead of the whole region. If it was sealed by an operator before, and still is (`again`),
    /// the running ceremony continues.
    pub(crate) fn shut_alone(&self, again: bool) -> impl Future<Output = ()> + Send + 'static {
        let sealed = {
            // An opening takes the same lock.
            let mut seal_history = self.seal_history.lock();
            let sealed = again && !self.service.seal.is_open();
            sealed.then(|| {
                seal_history.want();
                self.service.seal.wiped()
            })
        };
        match sealed {
            None => Either::Left(self.shut_as(Some(self.service.env.clock.awake_and_asleep()))),
            Some(wiped) => Either::Right(wiped.drained()),
        }
    }

    /// As [`Unsealer::shut`]; `alone`: the time, if only this node is sealed and not the whole region.
    fn shut_as(&self, alone: Option<Duration>) -> impl Future<Output = ()> + Send + 'static {
        *self.ceremony.lock() = None;
        self.pending_transfer.lock().clear();
        // After the ceremony has ended. An opening takes the same lock: it either comes before this, or notices the seal.
        let mut seal_history = self.seal_history.lock();
        seal_history.add(alone);
        let shutting = self.service.seal.shut();
        drop(seal_history);
        shutting.drained()
    }

    /// True if a seal was requested since this node started: then its static slot does not open it.
    pub(crate) fn sealed_by_hand(&self) -> bool {
        self.seal_history.lock().wanted()
    }

    /// The ceremony that this node hosts, unless it is stuck. Costly: the proof reads the whole config chain.
    fn hosted(&self) -> Result<Option<Begun>, Error> {
        let hosted = self.hosting(|open| (!open.stuck).then(|| (open.progress(), open.signed().clone())));
        let Some((progress, signed)) = hosted.flatten() else { return Ok(None) };
        let proof = self.service.ledger.proof().ok_or(UnavailableReason::NotInitialized)?;
        let (host_key, mandate) = (self.service.config.identity.public(), self.service.ledger.recovery_grant());
        Ok(Some(Begun { progress, signed, host_key, proof, mandate }))
    }

    /// The progress of the ceremony that this node hosts, unless it is stuck.
    pub(crate) fn hosted_progress(&self) -> Option<Progress> {
        self.hosting(|open| (!open.stuck).then(|| open.progress())).flatten()
    }

    fn hosting<T>(&self, look: impl FnOnce(&OpenCeremony) -> T) -> Option<T> {
        let (now, view) = (self.service.env.clock.now(), self.service.ledger.view());
        let head = &view.head()?.header;
        let hosted = self.ceremony.lock();
        hosted.as_ref().filter(|c| !c.expired(now) && c.serves(head)).map(look)
    }

    /// The ceremony that still waits for shares, on any node. Of several, the one with the most shares, then the lowest id, so that
    /// custodians who begin at different nodes meet in one. Skips a ceremony without shares that has expired by this node's clock: its
    /// host's clock is wrong, and custodians' tools would reject it.
    pub(crate) async fn found_ceremony(&self) -> Result<Option<Begun>, Error> {
        let now = self.service.env.clock.now();
        let lasts = |one: &Progress| one.expires > now || !one.accepted.is_empty();
        let waits = |begun: &Begun| !begun.progress.complete && lasts(&begun.progress);
        let running = self.ceremonies().await.into_iter().filter(waits);
        let furthest = |begun: &Begun| (std::cmp::Reverse(begun.progress.accepted.len()), begun.progress.id);
        Ok(running.min_by_key(furthest))
    }

    /// The ceremonies of all nodes that can be reached.
    pub(crate) async fn ceremonies(&self) -> Vec<Begun> {
        let find = peer::CeremonyRequest { step: Some(ceremony_request::Step::Find(peer::Find {})) };
        let asked = self.service.ledger.others().into_iter().map(|node| {
            let find = find.clone();
            let limit = if self.service.ledger.is_silent(node) { FIND_WAIT / 4 } else { FIND_WAIT };
            async move { self.service.ask::<_, peer::CeremonyResponse>(node, FrameKind::Ceremony, &find, limit).await }
        });
        let mut all: Vec<Begun> = self.hosted().ok().flatten().into_iter().collect();
        let answers = join_all(asked).await;
        let view = self.service.ledger.view();
        let known = self.service.ledger.proof().zip(self.service.custodians(&view));
        for (from, said) in answers.into_iter().flatten() {
            if let Some(ceremony_response::Step::Found(found)) = said.step {
                let begun = known.as_ref().and_then(|known| begun_in(&found, known));
                all.extend(begun.filter(|begun| is_true(begun, &from, &view)));
            }
        }
        all
    }

    pub(crate) async fn relay(&self, host: NodeId, offer: Offer) -> Result<Offered, Error> {
        let step = ceremony_request::Step::Offer(peer::Offer {
            ceremony: offer.ceremony.0.to_vec().into(),
            index: offer.index.into(),
            sealed_share: offer.sealed_share.into(),
            shown: offer.shown.to_bytes().into(),
            bearer: offer.bearer.to_string(),
            passed_on: offer.passed_on.is_some(),
            age_ms: offer.passed_on.map_or(0, peers::wire_ms),
        });
        let question = peer::CeremonyRequest { step: Some(step) };
        let asked =
            self.service.ask::<_, peer::CeremonyResponse>(host, FrameKind::Ceremony, &question, ANSWER_WAIT).await;
        let (_, said) = asked.map_err(|why| match why {
            CallFailed::Unreachable | CallFailed::Late => Error::Unavailable(UnavailableReason::NoQuorum),
            CallFailed::Refused(_) => Error::InvalidRequest(InvalidRequest::NoCeremony),
        })?;
        match said.step {
            Some(ceremony_response::Step::Offered(offered)) => {
                let progress = progress_in(&offered.progress).ok_or(STRANGE)?;
                let opened_nodes = offered.opened_nodes.into_iter().map(NodeId).collect();
                Ok(Offered { progress, opened_nodes })
            }
            Some(ceremony_response::Step::Refused(refused)) => Err(refused_in(&refused, offer.bearer).ok_or(STRANGE)?),
            Some(ceremony_response::Step::NotOpened(said)) => {
                // An unknown reason from a newer release: the caller may try again.
                let why = || UnavailableReason::not_opened(&said.why).unwrap_or(UnavailableReason::Contended).into();
                Err(if said.why.is_empty() { HOST_BROKEN } else { why() })
            }
            Some(ceremony_response::Step::Found(_)) | None => Err(STRANGE),
        }
    }

    /// Answers a peer that looks for a ceremony, or relays a share to this node's.
    pub(crate) async fn handle_ceremony(self: &Arc<Self>, body: Bytes) -> Result<Bytes, String> {
        let step = peers::read::<peer::CeremonyRequest>(body)?.step.ok_or("the frame is empty")?;
        let answer = match step {
            ceremony_request::Step::Find(_) => {
                let hosted = self.hosting(|open| (!open.stuck).then(|| found_out(open))).flatten().unwrap_or_default();
                ceremony_response::Step::Found(peer::Found {
                    host_key: self.service.config.identity.public().0.to_vec().into(),
                    ..hosted
                })
            }
            ceremony_request::Step::Offer(offer) => self.handle_offer(offer).await?,
        };
        Ok(peer::CeremonyResponse { step: Some(answer) }.encode_to_vec().into())
    }

    async fn handle_offer(self: &Arc<Self>, said: peer::Offer) -> Result<ceremony_response::Step, String> {
        let cut = |_| "the offer is cut".to_string();
        let offer = Offer {
            ceremony: CeremonyId(said.ceremony.as_ref().try_into().map_err(cut)?),
            index: said.index.try_into().map_err(|_| "there is no share of that number")?,
            sealed_share: said.sealed_share.into(),
            shown: Shown::from_bytes(&said.shown).map_err(|_| "the offer is cut")?,
            bearer: said.bearer.parse().map_err(|_| "the bearer is no identity")?,
            passed_on: said.passed_on.then(|| Duration::from_millis(said.age_ms)),
        };
        // The relaying node has authorised the bearer. The proof shows that the share is theirs.
        let reading = self.service.reading(ReadOptions::default()).await.map_err(|e| e.to_string())?;
        let view = reading.view.clone();
        drop(reading);
        let taken = self.take_share(&offer, &view).await;
        self.service.record_relayed_share(&offer.bearer, &taken).map_err(|e| e.to_string())?;
        match taken {
            Ok((progress, opened)) => Ok(ceremony_response::Step::Offered(peer::Offered {
                progress: Some(progress_out(&progress)),
                opened_nodes: opened.into_iter().map(|n| n.0).collect(),
            })),
            Err(Error::InvalidRequest(InvalidRequest::Share(refused))) => {
                Ok(ceremony_response::Step::Refused(peer::ShareRefused {
                    index: refused.index.into(),
                    holder: refused.holder.map(|h| h.to_string()).unwrap_or_default(),
                    why: u32::from(refused.why as u8),
                }))
            }
            Err(Error::Unavailable(why)) => Ok(not_opened(why.kind().word())),
            Err(Error::Internal(cause)) => {
                tracing::error!(%cause, "a share that another node has passed on is not valid");
                Ok(not_opened(""))
            }
            Err(other) => Err(other.to_string()),
        }
    }
}

/// True if the ceremony is hosted by the member that reports it, is signed by that member's key, and belongs to the current generation and
/// seal epoch.
fn is_true(begun: &Begun, from: &PeerCertificate, view: &LedgerView) -> bool {
    let (Some(head), Some(roster)) = (view.head().map(|link| &link.header), view.roster()) else { return false };
    let key = &begun.signed.key;
    let host = roster.member(from.claims).filter(|m| m.key == from.key);
    host.is_some_and(|m| begun.signed.verify(&m.key) && begun.host_key == m.key)
        && (key.host, begun.progress.host, begun.progress.id) == (from.claims, from.claims, key.id())
        && (key.lineage, key.generation) == (head.lineage, head.generation)
        && key.seal_epoch == head.seal_epoch
}

const STRANGE: Error = Error::Internal(InternalError("the ceremony's host answered with something else"));
const HOST_BROKEN: Error =
    Error::Internal(InternalError("the ceremony's host cannot open with the shares; its log says why"));

fn not_opened(why: &str) -> ceremony_response::Step {
    ceremony_response::Step::NotOpened(peer::NotOpened { why: why.to_owned() })
}

fn found_out(open: &OpenCeremony) -> peer::Found {
    let (signed, presented) = (open.signed(), open.presented());
    let signed_key = [&signed.key.to_bytes()[..], &signed.signature.0].concat().into();
    let presented = presented.iter().map(|one| one.to_bytes().into()).collect();
    peer::Found { presented, signed_key, host_key: Bytes::new() }
}

/// Parses the ceremony in an answer. None if there is none, or a listed custodian has not signed their presence.
fn begun_in(found: &peer::Found, (proof, custodians): &(Proof, Custodians)) -> Option<Begun> {
    let (key, signature) = found.signed_key.split_last_chunk::<64>()?;
    let key = claviger_core::custody::ceremony::CeremonyKey::from_bytes(key).ok()?;
    let presented = found.presented.iter().map(|one| Presented::from_bytes(one).ok()).collect::<Option<Vec<_>>>()?;
    Some(Begun {
        progress: Progress::told(&key, custodians, &presented)?,
        signed: SignedCeremonyKey { key, signature: Signature(*signature) },
        host_key: VerifyingKey(found.host_key.as_ref().try_into().ok()?),
        proof: proof.clone(),
        // A node in recovery mode does not answer its peers.
        mandate: None,
    })
}

fn progress_out(progress: &Progress) -> peer::Progress {
    let accepted = |a: &claviger_core::custody::ceremony::Accepted| peer::AcceptedShare {
        index: a.index.into(),
        holder: a.holder.to_string(),
        bearer: a.bearer.to_string(),
        time_ms: a.time.0,
        stays: a.stays,
    };
    peer::Progress {
        id: progress.id.0.to_vec().into(),
        host: progress.host.0,
        threshold: progress.threshold.into(),
        opener: progress.opener.to_string(),
        opened_ms: progress.opened.0,
        expires_ms: progress.expires.0,
        accepted: progress.accepted.iter().map(accepted).collect(),
        missing: progress.missing.iter().map(Identity::to_string).collect(),
        complete: progress.complete,
    }
}

fn progress_in(said: &Option<peer::Progress>) -> Option<Progress> {
    let said = said.as_ref()?;
    let accepted = |a: &peer::AcceptedShare| {
        Some(claviger_core::custody::ceremony::Accepted {
            index: a.index.try_into().ok()?,
            holder: a.holder.parse().ok()?,
            bearer: a.bearer.parse().ok()?,
            time: UnixMs(a.time_ms),
            stays: a.stays,
        })
    };
    Some(Progress {
        id: CeremonyId(said.id.as_ref().try_into().ok()?),
        host: NodeId(said.host),
        threshold: said.threshold.try_into().ok()?,
        opener: said.opener.parse().ok()?,
        opened: UnixMs(said.opened_ms),
        expires: UnixMs(said.expires_ms),
        accepted: said.accepted.iter().map(accepted).collect::<Option<_>>()?,
        missing: said.missing.iter().map(|m| m.parse().ok()).collect::<Option<_>>()?,
        complete: said.complete,
    })
}

fn refused_in(said: &peer::ShareRefused, bearer: Identity) -> Option<Error> {
    let why = ShareWhy::ALL.iter().copied().find(|why| u32::from(*why as u8) == said.why)?;
    let holder = if said.holder.is_empty() { None } else { Some(said.holder.parse().ok()?) };
    Some(ShareRefused { index: said.index.try_into().ok()?, holder, bearer, why }.into())
}
