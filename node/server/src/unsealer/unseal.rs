//! The calls that initialize, open and seal a cluster. Callers can use any node: that node finds the ceremony's host and relays the call
//! to it.

use super::Unsealer;
use crate::service::peer_calls::{ANSWER_WAIT, decode_body, to_wire_ms};
use crate::service::{ReadOptions, RequestContext};
use crate::unsealer::{HostedCeremony, InitOutcome, InitRequest, ShareOffer};
use bytes::Bytes;
use claviger_core::cluster::config::SignedConfig;
use claviger_core::cluster::member_list::Custodians;
use claviger_core::codec::Canonical;
use claviger_core::custody::ceremony::{CeremonyProgress, PossessionProof, SignedCeremonyKey};
use claviger_core::custody::mandate::SignedMandate;
use claviger_core::custody::transcript::PresentedShare;
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, InvalidRequest, ShareRefusalReason, ShareRefused, UnavailableReason};
use claviger_core::name::{CeremonyId, Identity, NodeId, Revision, Signature, VerifyingKey};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{
    AbandonInitialize, BeginUnseal, GetCeremony, Initialize, OfferShare, SealAll, SealNode,
};
use claviger_core::time::UnixMs;
use claviger_env::network::{FrameKind, PeerCallFailed, PeerCertificate};
use claviger_ledger::ClusterProof;
use claviger_ledger::LedgerView;
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{ceremony_request, ceremony_response};
use futures_util::future::{Either, join_all};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// Longest time that a node waits for its peers to report their ceremonies. For a peer that has not responded for several seconds, it
/// waits only a quarter of this time.
const FIND_WAIT: Duration = Duration::from_secs(1);

/// A running ceremony, with what custodians' tools need to verify it.
pub struct RunningCeremony {
    pub progress: CeremonyProgress,
    /// The one-time key, signed by the host.
    pub signed_key: SignedCeremonyKey,
    pub host_key: VerifyingKey,
    /// Proves that the host belongs to the cluster.
    pub proof: ClusterProof,
    /// Set if the host is in recovery mode and the config chain does not contain its mandate yet.
    pub mandate: Option<SignedMandate>,
}

/// A share that a caller offers.
pub struct OfferShareRequest {
    pub ceremony: CeremonyId,
    /// The x coordinate of the share.
    pub index: u8,
    /// Encrypted to the one-time key.
    pub sealed_share: Vec<u8>,
    /// Proofs that the caller holds the share and is present.
    pub proofs: PossessionProof,
}

/// The result of an accepted share.
#[derive(Debug)]
pub struct OfferShareOutcome {
    pub progress: CeremonyProgress,
    /// The nodes that this share opened; empty before the last share.
    pub opened_nodes: Vec<NodeId>,
}

impl Unsealer {
    pub async fn authorize_and_initialize_cluster(
        self: &Arc<Self>,
        ctx: &RequestContext,
        req: InitRequest,
    ) -> Result<InitOutcome, Error> {
        if let Some(outcome) = self.cached_init_outcome(ctx.caller()?.identity()?, &req) {
            return Ok(outcome);
        }

        let _permit = self.service.authorizer.authorize::<Initialize>(
            ctx.caller()?,
            Cluster,
            &self.service.ledger.view(),
            None,
        )?;
        self.init_cluster_in_detached_task(req).await
    }

    /// Clears an unfinished initialization.
    pub async fn abandon_initialize(&self, ctx: &RequestContext, (): ()) -> Result<NodeId, Error> {
        let _permit = self.service.authorizer.authorize::<AbandonInitialize>(
            ctx.caller()?,
            Cluster,
            &self.service.ledger.view(),
            None,
        )?;
        self.abandon_unfinished_init_on_all_nodes().await?;
        Ok(self.service.config.node)
    }

    /// Returns the running ceremony, or hosts a new one.
    pub async fn find_or_host_unseal_ceremony(&self, ctx: &RequestContext, (): ()) -> Result<RunningCeremony, Error> {
        let read_view = self.service.await_view_and_authorize_cluster_call::<BeginUnseal>(ctx).await?;
        let caller = ctx.caller()?;
        if !self.service.config.unseal.is_by_custodians() {
            return Err(InvalidRequest::BadRequest(
                "this cluster has a static slot and no custodians, so this call does not apply to it",
            )
            .into());
        }

        let view = read_view.ledger.clone();
        let opener = caller.identity()?.clone();
        drop(read_view);

        if let Some(running_ceremony) = self.find_waiting_ceremony().await? {
            return Ok(running_ceremony);
        }

        self.check_ready_to_open().await?;
        // Custodians must not offer shares to a node that could not open with them.
        drop(self.unlock_hsm_half_of_root_if_needed(&view).await?);
        self.host_ceremony_unless_running(&opener, &view)?;
        self.hosted_ceremony_with_proof()?.ok_or(UnavailableReason::Contended.into())
    }

    /// The progress of a ceremony on any node.
    pub async fn get_ceremony(&self, ctx: &RequestContext, id: CeremonyId) -> Result<CeremonyProgress, Error> {
        drop(self.service.await_view_and_authorize_cluster_call::<GetCeremony>(ctx).await?);

        let running = self.query_ceremonies_of_reachable_nodes().await;
        let found = running.into_iter().find(|running| running.progress.id == id);
        Ok(found.ok_or(InvalidRequest::NoCeremony)?.progress)
    }

    /// Offers a share to a ceremony on this node, or relays it to the host.
    pub async fn offer_share(
        self: &Arc<Self>,
        ctx: &RequestContext,
        req: OfferShareRequest,
    ) -> Result<OfferShareOutcome, Error> {
        let read_view = self.service.await_view_and_authorize_cluster_call::<OfferShare>(ctx).await?;
        let caller = ctx.caller()?;
        let bearer = caller.identity()?.clone();
        let view = read_view.ledger.clone();
        drop(read_view);

        let OfferShareRequest { ceremony, index, sealed_share, proofs } = req;
        let offer = ShareOffer { ceremony, index, sealed_share, proofs, bearer, passed_on: None };

        let running = self.query_ceremonies_of_reachable_nodes().await;
        let found = running.into_iter().find(|running| running.progress.id == ceremony);
        let host = found.ok_or(InvalidRequest::NoCeremony)?.progress.host;
        if host == self.service.config.node {
            self.accept_share_and_try_open(&offer, &view).await
        } else {
            self.relay_share_offer_to_host(host, offer).await
        }
    }

    /// Seals this node; its keys are wiped before the answer. Needs no majority, so that an isolated node can be sealed.
    pub async fn seal_node(&self, ctx: &RequestContext, (): ()) -> Result<NodeId, Error> {
        drop(self.service.authorize_with_local_fallback::<SealNode>(ctx).await?);
        self.seal_and_persist_manual_seal_marker().await?;
        Ok(self.service.config.node)
    }

    /// Seals every node of the region. Each node seals itself when it learns of the new cluster config.
    pub async fn seal_all(&self, ctx: &RequestContext, (): ()) -> Result<(u64, Revision), Error> {
        let done = self.service.commit_change::<SealAll, u64>(ctx, Cluster, None, decide::seal_all_nodes).await?;
        self.end_ceremony_and_seal_on_request().await;
        Ok(done)
    }

    /// Seals the node: it refuses requests at once, and ends the ceremony that it hosts. A static slot does not open the node again
    /// before a restart. The future completes when the keys are wiped.
    pub(crate) fn end_ceremony_and_seal_on_request(&self) -> impl Future<Output = ()> + Send + 'static {
        self.end_ceremony_and_seal(None)
    }

    /// As [`Unsealer::end_ceremony_and_seal_on_request`], but used when this node lacks the root key of the newest cluster config. Peers
    /// that have that key may open the node again.
    pub(crate) fn seal_for_missing_root(&self) -> impl Future<Output = ()> + Send + 'static {
        self.seal_history.lock().record_automatic_seal();
        self.service.seal.seal_for_missing_root().wait_until_wiped()
    }

    /// As [`Unsealer::end_ceremony_and_seal_on_request`], but used when the node's HSM does not answer. The HSM or custodians may open
    /// the node again.
    pub(crate) fn seal_for_lost_hsm(&self) -> impl Future<Output = ()> + Send + 'static {
        self.seal_history.lock().record_automatic_seal();
        self.service.seal.seal().wait_until_wiped()
    }

    /// Like [`Unsealer::end_ceremony_and_seal_on_request`], but used when only this node is sealed, not the whole region. `again` is true
    /// if an operator has sealed the node before. If the node is still sealed in that case, the running ceremony continues.
    pub(crate) fn seal_this_node_only(&self, again: bool) -> impl Future<Output = ()> + Send + 'static {
        let earlier_seal = {
            // Opening the node takes the same lock, so the node cannot open during this check.
            let mut seal_history = self.seal_history.lock();
            if again && !self.service.seal.is_open() {
                seal_history.record_repeated_seal_request();
                Some(self.service.seal.wipe_waiter_of_last_sealing())
            } else {
                None
            }
        };

        match earlier_seal {
            None => Either::Left(self.end_ceremony_and_seal(Some(self.service.env.clock.boottime()))),
            Some(wiped) => Either::Right(wiped.wait_until_wiped()),
        }
    }

    /// Implements [`Unsealer::end_ceremony_and_seal_on_request`]. `alone` holds the time of the seal if only this node is sealed, not the
    /// whole region.
    fn end_ceremony_and_seal(&self, alone: Option<Duration>) -> impl Future<Output = ()> + Send + 'static {
        *self.ceremony.lock() = None;
        self.pending_transfer.lock().clear();

        // Take the lock after the ceremony has ended. Opening the node takes the same lock, so an opening either finishes before this
        // seal or notices it.
        let mut seal_history = self.seal_history.lock();
        seal_history.record_requested_seal(alone);
        let sealing = self.service.seal.seal();
        drop(seal_history);
        sealing.wait_until_wiped()
    }

    /// Returns true if a seal was requested since this node started. In that case the static slot does not open the node.
    pub(crate) fn was_seal_requested(&self) -> bool {
        self.seal_history.lock().was_seal_requested()
    }

    /// Returns the ceremony that this node hosts, unless the ceremony is stuck. This is expensive, because building the proof reads the
    /// whole config chain.
    fn hosted_ceremony_with_proof(&self) -> Result<Option<RunningCeremony>, Error> {
        let hosted =
            self.with_hosted_ceremony(|open| (!open.stuck).then(|| (open.progress(), open.signed_key().clone())));
        let Some((progress, signed_key)) = hosted.flatten() else { return Ok(None) };

        let proof = self.service.ledger.cluster_proof().ok_or(UnavailableReason::NotInitialized)?;
        let host_key = self.service.config.identity.public_key();
        let mandate = self.service.ledger.pending_mandate();
        Ok(Some(RunningCeremony { progress, signed_key, host_key, proof, mandate }))
    }

    /// The progress of the ceremony that this node hosts, unless it is stuck.
    pub(crate) fn hosted_ceremony_progress(&self) -> Option<CeremonyProgress> {
        self.with_hosted_ceremony(|open| (!open.stuck).then(|| open.progress())).flatten()
    }

    fn with_hosted_ceremony<T>(&self, read: impl FnOnce(&HostedCeremony) -> T) -> Option<T> {
        let now = self.service.env.clock.now();
        let view = self.service.ledger.view();
        let config = &view.newest_config()?.config;
        let hosted = self.ceremony.lock();
        hosted.as_ref().filter(|c| !c.is_expired(now) && c.is_valid_for_config(config)).map(read)
    }

    /// Finds a ceremony that still waits for shares, on any node. If there are several, picks the one with the most shares, then the
    /// lowest id, so that custodians who begin at different nodes meet in one ceremony. Skips a ceremony without shares that has expired
    /// by this node's clock: its host's clock is wrong, and custodians' tools would reject it.
    pub(crate) async fn find_waiting_ceremony(&self) -> Result<Option<RunningCeremony>, Error> {
        let now = self.service.env.clock.now();
        let lasts = |one: &CeremonyProgress| one.expires > now || !one.accepted.is_empty();
        let waits = |running_ceremony: &RunningCeremony| {
            !running_ceremony.progress.complete && lasts(&running_ceremony.progress)
        };
        let running = self.query_ceremonies_of_reachable_nodes().await.into_iter().filter(waits);
        let furthest = |running_ceremony: &RunningCeremony| {
            (std::cmp::Reverse(running_ceremony.progress.accepted.len()), running_ceremony.progress.id)
        };
        Ok(running.min_by_key(furthest))
    }

    /// The ceremonies of all nodes that can be reached.
    pub(crate) async fn query_ceremonies_of_reachable_nodes(&self) -> Vec<RunningCeremony> {
        let find = peer::CeremonyRequest { step: Some(ceremony_request::Step::Find(peer::Find {})) };
        let calls =
            self.service.ledger.other_nodes().into_iter().map(|node| {
                let find = find.clone();
                let limit = if self.service.ledger.is_peer_silent(node) { FIND_WAIT / 4 } else { FIND_WAIT };
                async move {
                    self.service.call_peer::<_, peer::CeremonyResponse>(node, FrameKind::Ceremony, &find, limit).await
                }
            });

        let mut all: Vec<RunningCeremony> = self.hosted_ceremony_with_proof().ok().flatten().into_iter().collect();
        let answers = join_all(calls).await;

        let view = self.service.ledger.view();
        let known = self.service.ledger.cluster_proof().zip(self.service.read_custodians_record(&view));
        for (from, message) in answers.into_iter().flatten() {
            if let Some(ceremony_response::Step::Found(found)) = message.step
                && let Some((proof, custodians)) = &known
                && let Some(running) = ceremony_from_proto(&found, proof, custodians)
                && is_authentic_ceremony(&running, &from, &view)
            {
                all.push(running);
            }
        }

        all
    }

    pub(crate) async fn relay_share_offer_to_host(
        &self,
        host: NodeId,
        offer: ShareOffer,
    ) -> Result<OfferShareOutcome, Error> {
        let step = ceremony_request::Step::Offer(peer::Offer {
            ceremony: offer.ceremony.0.to_vec().into(),
            index: offer.index.into(),
            sealed_share: offer.sealed_share.into(),
            shown: offer.proofs.to_bytes().into(),
            bearer: offer.bearer.to_string(),
            passed_on: offer.passed_on.is_some(),
            age_ms: offer.passed_on.map_or(0, to_wire_ms),
        });

        let request = peer::CeremonyRequest { step: Some(step) };
        let result =
            self.service.call_peer::<_, peer::CeremonyResponse>(host, FrameKind::Ceremony, &request, ANSWER_WAIT).await;
        let (_, message) = result.map_err(|error| match error {
            PeerCallFailed::Unreachable | PeerCallFailed::TimedOut => Error::Unavailable(UnavailableReason::NoQuorum),
            PeerCallFailed::Refused(_) => Error::InvalidRequest(InvalidRequest::NoCeremony),
        })?;

        match message.step {
            Some(ceremony_response::Step::Offered(offered)) => {
                let progress = progress_from_proto(&offered.progress).ok_or(UNEXPECTED_RESPONSE)?;
                let opened_nodes = offered.opened_nodes.into_iter().map(NodeId).collect();
                Ok(OfferShareOutcome { progress, opened_nodes })
            }
            Some(ceremony_response::Step::Refused(refused)) => {
                Err(share_refusal_from_proto(&refused, offer.bearer).ok_or(UNEXPECTED_RESPONSE)?)
            }
            Some(ceremony_response::Step::NotOpened(message)) if message.why.is_empty() => Err(HOST_BROKEN),
            Some(ceremony_response::Step::NotOpened(message)) => {
                // An unknown reason from a newer release: the caller may try again.
                let why = UnavailableReason::from_unseal_failure_code(&message.why);
                Err(why.unwrap_or(UnavailableReason::Contended).into())
            }
            Some(ceremony_response::Step::Found(_)) | None => Err(UNEXPECTED_RESPONSE),
        }
    }

    /// Answers a peer that looks for a ceremony, or that relays a share to this node's ceremony.
    pub(crate) async fn handle_peer_ceremony_find_or_offer(self: &Arc<Self>, body: Bytes) -> Result<Bytes, String> {
        let step = decode_body::<peer::CeremonyRequest>(body)?.step.ok_or("the frame is empty")?;

        let answer = match step {
            ceremony_request::Step::Find(_) => {
                let hosted = self
                    .with_hosted_ceremony(|open| (!open.stuck).then(|| ceremony_to_proto(open)))
                    .flatten()
                    .unwrap_or_default();
                ceremony_response::Step::Found(peer::Found {
                    host_key: self.service.config.identity.public_key().0.to_vec().into(),
                    ..hosted
                })
            }
            ceremony_request::Step::Offer(offer) => self.handle_relayed_offer(offer).await?,
        };

        Ok(peer::CeremonyResponse { step: Some(answer) }.encode_to_vec().into())
    }

    async fn handle_relayed_offer(self: &Arc<Self>, message: peer::Offer) -> Result<ceremony_response::Step, String> {
        let cut = |_| "a field of the share offer has the wrong length".to_string();
        let offer = ShareOffer {
            ceremony: CeremonyId(message.ceremony.as_ref().try_into().map_err(cut)?),
            index: message.index.try_into().map_err(|_| "the share index is out of range")?,
            sealed_share: message.sealed_share.into(),
            proofs: PossessionProof::from_bytes(&message.shown)
                .map_err(|_| "a field of the share offer has the wrong length")?,
            bearer: message.bearer.parse().map_err(|_| "the bearer of the share is not a valid identity")?,
            passed_on: message.passed_on.then(|| Duration::from_millis(message.age_ms)),
        };

        // The relaying node has already authorized the custodian who offers the share. The proof shows that the share belongs to that
        // custodian.
        let read_view = self.service.await_read_view(ReadOptions::default()).await.map_err(|e| e.to_string())?;
        let view = read_view.ledger.clone();
        drop(read_view);

        let taken = self.accept_share_and_try_open(&offer, &view).await;
        self.service.audit_relayed_share(&offer.bearer, &taken).map_err(|e| e.to_string())?;

        match taken {
            Ok(OfferShareOutcome { progress, opened_nodes }) => Ok(ceremony_response::Step::Offered(peer::Offered {
                progress: Some(progress_to_proto(&progress)),
                opened_nodes: opened_nodes.into_iter().map(|n| n.0).collect(),
            })),
            Err(Error::InvalidRequest(InvalidRequest::Share(refused))) => {
                Ok(ceremony_response::Step::Refused(peer::ShareRefused {
                    index: refused.index.into(),
                    holder: refused.holder.map(|h| h.to_string()).unwrap_or_default(),
                    why: u32::from(refused.reason as u8),
                }))
            }
            Err(Error::Unavailable(why)) => Ok(not_opened_response(why.kind().as_str())),
            Err(Error::Internal(cause)) => {
                tracing::error!(%cause, "a share that another node forwarded is not valid");
                Ok(not_opened_response(""))
            }
            Err(other) => Err(other.to_string()),
        }
    }
}

/// Returns true if the ceremony is hosted by the member that reports it, is signed by that member's key, and belongs to the current
/// generation and seal epoch.
fn is_authentic_ceremony(running_ceremony: &RunningCeremony, from: &PeerCertificate, view: &LedgerView) -> bool {
    let Some(SignedConfig { config, .. }) = view.newest_config() else { return false };
    let Some(member_list) = view.member_list() else { return false };
    let Some(host) = member_list.member(from.claimed_id).filter(|m| m.key == from.key) else { return false };

    let RunningCeremony { progress, signed_key, host_key, .. } = running_ceremony;
    let key = &signed_key.key;
    let is_signed_by_host = signed_key.is_signed_by(&host.key) && *host_key == host.key;
    let is_hosted_by_sender = key.host == from.claimed_id && progress.host == from.claimed_id;
    let is_current =
        key.lineage == config.lineage && key.generation == config.generation && key.seal_epoch == config.seal_epoch;

    let may_host = !host.disk.is_witness();

    may_host && is_signed_by_host && is_hosted_by_sender && progress.id == key.ceremony_id() && is_current
}

const UNEXPECTED_RESPONSE: Error = Error::Internal(InternalError("the ceremony's host sent an unexpected response"));
const HOST_BROKEN: Error = Error::Internal(InternalError(
    "the node that hosts the ceremony could not be opened with the shares; see that node's log",
));

fn not_opened_response(why: &str) -> ceremony_response::Step {
    ceremony_response::Step::NotOpened(peer::NotOpened { why: why.to_owned() })
}

fn ceremony_to_proto(open: &HostedCeremony) -> peer::Found {
    let signed = open.signed_key();
    let presented = open.presented_shares();
    let signed_key = [&signed.key.to_bytes()[..], &signed.signature.0].concat().into();
    let presented = presented.iter().map(|one| one.to_bytes().into()).collect();
    peer::Found { presented, signed_key, host_key: Bytes::new() }
}

/// Parses the ceremony in an answer. Returns None if there is none, or a listed custodian has not signed their presence.
fn ceremony_from_proto(found: &peer::Found, proof: &ClusterProof, custodians: &Custodians) -> Option<RunningCeremony> {
    let (key, signature) = found.signed_key.split_last_chunk::<64>()?;
    let key = claviger_core::custody::ceremony::CeremonyKey::from_bytes(key).ok()?;
    let presented =
        found.presented.iter().map(|one| PresentedShare::from_bytes(one).ok()).collect::<Option<Vec<_>>>()?;

    Some(RunningCeremony {
        progress: CeremonyProgress::from_reported_shares(&key, custodians, &presented)?,
        signed_key: SignedCeremonyKey { key, signature: Signature(*signature) },
        host_key: VerifyingKey(found.host_key.as_ref().try_into().ok()?),
        proof: proof.clone(),
        // A ceremony found on a peer never has a mandate, because a node in recovery mode does not answer its peers.
        mandate: None,
    })
}

fn progress_to_proto(progress: &CeremonyProgress) -> peer::Progress {
    let accepted = |a: &claviger_core::custody::ceremony::AcceptedShare| peer::AcceptedShare {
        index: a.index.into(),
        holder: a.holder.to_string(),
        bearer: a.bearer.to_string(),
        time_ms: a.time.0,
        stays: a.no_forwarding,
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

fn progress_from_proto(message: &Option<peer::Progress>) -> Option<CeremonyProgress> {
    let message = message.as_ref()?;
    let accepted = |a: &peer::AcceptedShare| {
        Some(claviger_core::custody::ceremony::AcceptedShare {
            index: a.index.try_into().ok()?,
            holder: a.holder.parse().ok()?,
            bearer: a.bearer.parse().ok()?,
            time: UnixMs(a.time_ms),
            no_forwarding: a.stays,
        })
    };

    Some(CeremonyProgress {
        id: CeremonyId(message.id.as_ref().try_into().ok()?),
        host: NodeId(message.host),
        threshold: message.threshold.try_into().ok()?,
        opener: message.opener.parse().ok()?,
        opened: UnixMs(message.opened_ms),
        expires: UnixMs(message.expires_ms),
        accepted: message.accepted.iter().map(accepted).collect::<Option<_>>()?,
        missing: message.missing.iter().map(|m| m.parse().ok()).collect::<Option<_>>()?,
        complete: message.complete,
    })
}

fn share_refusal_from_proto(message: &peer::ShareRefused, bearer: Identity) -> Option<Error> {
    let reason = ShareRefusalReason::ALL.iter().copied().find(|why| u32::from(*why as u8) == message.why)?;
    let holder = if message.holder.is_empty() { None } else { Some(message.holder.parse().ok()?) };
    Some(ShareRefused { index: message.index.try_into().ok()?, holder, bearer, reason }.into())
}
