//! Recovery after most voters are lost, or from a snapshot. Custodians sign a mandate that lets this node begin the
//! next generation, alone or with members that stay. When the mandate is complete, the process ends. The next start
//! prepares the disk, and the generation begins when the node is opened.

mod checks;
mod generation;
mod snapshot;

use super::Unsealer;
use crate::service::RequestContext;
use claviger_core::cluster::config_chain::ConfigChain;
use claviger_core::cluster::member_list::{Custodians, Member, MemberList, MemberRole};
use claviger_core::codec::Canonical;
use claviger_core::crypto::sha256;
use claviger_core::custody::consent::Consent;
use claviger_core::custody::mandate::{MANDATE_MS, Mandate, PendingMandate, RecoverySource, SignedMandate};
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Identity, NodeId, Revision};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{BeginRecovery, ConsentToRecovery, GetRecovery};
use claviger_core::snapshot::SnapshotHeader;
use claviger_core::time::UnixMs;
use claviger_env::entropy;
use claviger_ledger::{ClusterProof, Ledger, MemberAnswer};
use std::collections::BTreeSet;

const NOTHING_TO_REHEARSE: &str =
    "this node has no snapshot to rehearse with: give it one with `claviger operator snapshot restore`";
const IS_REHEARSAL: &str = "this node has already asked its custodians for a rehearsal: add --rehearsal. For a real restore, give \
    the node the snapshot again";
const IS_REAL: &str =
    "this node has already asked its custodians for a real restore. For a rehearsal, give the node the snapshot again";

/// The options of a request to begin a recovery.
#[derive(Clone, Debug, Default)]
pub struct RecoveryRequest {
    /// Members of a restored snapshot that are lost for good, and whose addresses the node does not know.
    pub confirmed_lost: BTreeSet<NodeId>,
    /// Members that stay in the recovered cluster, as learners.
    pub stay: BTreeSet<NodeId>,
    /// True to only rehearse the restore of a snapshot. The other fields are ignored then.
    pub rehearsal: bool,
}

/// How recent a survivor's data is.
#[derive(Clone, Copy, Debug)]
pub struct DataRecency {
    /// The revision at the end of its log.
    pub revision: Revision,
    /// The cluster time of that revision.
    pub time: UnixMs,
    /// Number of log entries that are known to be lost, although a majority had committed them. More may be lost.
    pub missing_entries: u64,
}

/// A custodian's signature for a mandate.
pub struct RecoveryConsentRequest {
    /// The digest of the mandate.
    pub mandate: Digest,
    pub consent: Consent,
}

/// The status of a mandate that custodians are signing.
pub struct RecoveryStatus {
    /// The mandate, and the custodians who have signed it.
    pub gathering: PendingMandate,
    /// True if enough custodians have signed. The process then exits, and the node recovers at its next start.
    pub is_complete: bool,
    /// What custodians' tools need to verify the mandate.
    pub proof: ClusterProof,
    /// The header of the snapshot, if the node recovers from one.
    pub snapshot: Option<SnapshotHeader>,
    /// Members of the snapshot whose addresses this node does not know. An administrator has confirmed that they are lost.
    pub confirmed_lost: BTreeSet<NodeId>,
    /// How recent the node's data is, if it recovers from its own disk.
    pub recency: Option<DataRecency>,
    /// What the node last found at the addresses of the other members.
    pub answers: Vec<MemberAnswer>,
}

/// The state of a mandate that this node has requested.
pub(crate) struct PendingRecovery {
    gathering: PendingMandate,
    proof: ClusterProof,
    snapshot: Option<SnapshotHeader>,
    confirmed_lost: BTreeSet<NodeId>,
    recency: Option<DataRecency>,
}

impl PendingRecovery {
    fn to_status(&self, ledger: &Ledger) -> RecoveryStatus {
        RecoveryStatus {
            gathering: self.gathering.clone(),
            is_complete: false,
            proof: self.proof.clone(),
            snapshot: self.snapshot.clone(),
            confirmed_lost: self.confirmed_lost.clone(),
            recency: self.recency,
            answers: ledger.member_answers_of_recovery_check(),
        }
    }
}

struct ConsentOutcome {
    status: RecoveryStatus,
    /// Set once enough custodians have signed.
    signed_mandate: Option<SignedMandate>,
}

/// The state from which a mandate would recover the cluster.
struct RecoverableState {
    source: RecoverySource,
    chain: ConfigChain,
    custodians: Custodians,
    proof: ClusterProof,
    /// The header of the snapshot, if the state comes from a snapshot.
    snapshot: Option<SnapshotHeader>,
}

impl Unsealer {
    /// Requests a mandate for this node, or returns the mandate that is already requested. Needs no quorum, and is refused if the cluster
    /// has a quorum. Also refused if a member of the snapshot cannot be asked whether it still runs, unless that member is in
    /// `confirmed_lost`. The caller is authorized with this node's local records, which may be old. Only custodians can sign the mandate.
    pub async fn begin_recovery(&self, ctx: &RequestContext, req: RecoveryRequest) -> Result<RecoveryStatus, Error> {
        if req.rehearsal {
            return self.begin_restore_rehearsal(ctx).await;
        }

        let opener = self.authorize_mandate_request(ctx)?;
        self.check_named_members_can_stay(&req.stay)?;
        let state = self.find_recoverable_state(&req.stay).await?;
        self.create_or_reuse_pending_mandate(state, opener, req)
    }

    /// Like [`Unsealer::begin_recovery`], but only rehearses the restore of a snapshot. Refused if any node of the snapshot's cluster is
    /// reachable.
    async fn begin_restore_rehearsal(&self, ctx: &RequestContext) -> Result<RecoveryStatus, Error> {
        let opener = self.authorize_mandate_request(ctx)?;
        let restored = self.restored_snapshot().ok_or(InvalidRequest::FailedPrecondition(NOTHING_TO_REHEARSE))?;
        self.check_real_cluster_unreachable(restored.header.lineage).await?;

        let state = self.find_recoverable_state(&BTreeSet::new()).await?;
        let RecoverySource::Restored(image) = state.source else {
            return Err(InvalidRequest::FailedPrecondition(NOTHING_TO_REHEARSE).into());
        };
        let state = RecoverableState { source: RecoverySource::Rehearsed(image), ..state };
        self.create_or_reuse_pending_mandate(state, opener, RecoveryRequest::default())
    }

    /// Authorizes the caller to request a mandate. Refuses if the node already has a valid mandate.
    fn authorize_mandate_request<'a>(&self, ctx: &'a RequestContext) -> Result<&'a Identity, Error> {
        let caller = ctx.caller()?;
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys().ok();
        let _permit = self.service.authorizer.authorize::<BeginRecovery>(caller, Cluster, &view, opened.as_deref())?;
        if self.service.is_witness() {
            return Err(
                InvalidRequest::FailedPrecondition("a witness cannot be the survivor: choose another node").into()
            );
        }

        if self
            .service
            .ledger
            .pending_mandate()
            .is_some_and(|mandate| !self.is_mandate_from_replaced_custodians(&mandate))
        {
            return Err(InvalidRequest::FailedPrecondition("this node already has its mandate; open the node").into());
        }
        caller.identity()
    }

    /// Requests a mandate for this state, or returns the one that is already requested.
    fn create_or_reuse_pending_mandate(
        &self,
        state: RecoverableState,
        opener: &Identity,
        req: RecoveryRequest,
    ) -> Result<RecoveryStatus, Error> {
        let mandate = self.build_mandate(&state, opener, req.stay)?;
        let without_address = self.snapshot_members_without_address(&state);

        let mut pending = self.recovery.lock();
        let before = pending.as_ref().map(|pending| pending.gathering.mandate().is_rehearsal());
        if before.is_some_and(|before| before != mandate.is_rehearsal()) {
            return Err(InvalidRequest::FailedPrecondition(if mandate.is_rehearsal() {
                IS_REAL
            } else {
                IS_REHEARSAL
            })
            .into());
        }

        // Repeating the same request keeps the signatures collected so far, unless the node's state has changed meanwhile.
        let is_current = pending
            .as_ref()
            .is_some_and(|pending| is_pending_mandate_current(pending, &mandate, self.service.env.clock.now()));
        if !is_current {
            if !without_address.is_subset(&req.confirmed_lost) {
                return Err(InvalidRequest::MissingPeerAddresses(without_address).into());
            }
            if pending.as_ref().is_some_and(|pending| {
                has_signatures_for_other_staying_nodes(pending, &mandate, self.service.env.clock.now())
            }) {
                return Err(InvalidRequest::FailedPrecondition(OTHERS_STAY).into());
            }

            let RecoverableState { custodians, proof, snapshot, .. } = state;
            let recency = snapshot.is_none().then(|| self.data_recency());
            *pending = Some(PendingRecovery {
                gathering: PendingMandate::new(mandate, custodians),
                proof,
                snapshot,
                confirmed_lost: without_address,
                recency,
            });
        }

        Ok(pending.as_ref().map(|pending| pending.to_status(&self.service.ledger)).ok_or(InvalidRequest::NoCeremony)?)
    }

    /// Refuses if one of the named nodes cannot stay in the recovered cluster.
    fn check_named_members_can_stay(&self, stay: &BTreeSet<NodeId>) -> Result<(), Error> {
        if stay.is_empty() {
            return Ok(());
        }
        if self.restored_snapshot().is_some() {
            return Err(InvalidRequest::FailedPrecondition(NOT_WITH_A_SNAPSHOT).into());
        }
        if FeatureLevel::from_view(&self.service.ledger.view()) < FeatureLevel::MANDATE_WITH_OTHERS {
            return Err(InvalidRequest::FailedPrecondition(OLD_RELEASES).into());
        }

        let present =
            self.service.ledger.member_list().map(|member_list| member_list.voters_and_learners()).unwrap_or_default();
        let other = |node: &&NodeId| **node == self.service.config.node || !present.contains(node);
        match stay.iter().find(other) {
            Some(node) => Err(InvalidRequest::BlockedByNode(
                *node,
                "is this node itself or not a member, so it cannot stay; leave it out of --with",
            )
            .into()),
            None => Ok(()),
        }
    }

    fn data_recency(&self) -> DataRecency {
        let state = self.service.ledger.state_at_log_end();
        let missing_entries = self.service.ledger.missing_committed_entry_count();
        DataRecency { revision: Revision(state.revision), time: state.time, missing_entries }
    }

    /// Returns the members of a restored snapshot whose addresses this node does not know. If those members are still running, the
    /// recovery would create a second cluster of the same lineage. A node that recovers from its own disk knows all addresses, because
    /// members announce them to each other.
    fn snapshot_members_without_address(&self, state: &RecoverableState) -> BTreeSet<NodeId> {
        let restored = matches!(state.source, RecoverySource::Restored(_));
        let members = state.chain.member_list().filter(|_| restored).map(MemberList::voters_and_learners);
        members.into_iter().flatten().filter(|node| self.service.ledger.peer_addresses(*node).is_empty()).collect()
    }

    /// Returns true if the custodians' shares were replaced after the mandate was signed. This happens if the log contained new shares
    /// that this node had not applied yet. Such a mandate cannot begin a generation, so the current custodians must sign a new mandate.
    fn is_mandate_from_replaced_custodians(&self, mandate: &SignedMandate) -> bool {
        let gave = sha256(&[&mandate.custodians.to_bytes()]);
        self.service
            .ledger
            .config_chain()
            .newest_config()
            .is_some_and(|signed_config| signed_config.config.custodians != gave)
    }

    /// The mandate that this node has requested.
    pub async fn get_pending_recovery_status(&self, ctx: &RequestContext, (): ()) -> Result<RecoveryStatus, Error> {
        let caller = ctx.caller()?;
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys().ok();
        let _permit = self.service.authorizer.authorize::<GetRecovery>(caller, Cluster, &view, opened.as_deref())?;

        let status = self.recovery.lock().as_ref().map(|pending| pending.to_status(&self.service.ledger));
        let mut status = status.ok_or(InvalidRequest::NoCeremony)?;
        // The answers hold the nodes' addresses, which workloads do not see.
        if caller.identity().is_err() {
            status.answers.clear();
        }
        Ok(status)
    }

    /// Records a custodian's signature. After the last required signature, the mandate is stored on this node's disk, and the process
    /// exits.
    pub async fn consent_to_recovery(
        &self,
        ctx: &RequestContext,
        req: RecoveryConsentRequest,
    ) -> Result<RecoveryStatus, Error> {
        let caller = ctx.caller()?;
        let view = self.service.ledger.view();
        let opened = self.service.seal.unsealed_keys().ok();
        let _permit =
            self.service.authorizer.authorize::<ConsentToRecovery>(caller, Cluster, &view, opened.as_deref())?;
        drop(view);
        drop(opened);

        self.check_recovery_possible_or_discard_it().await?;
        let ConsentOutcome { status, signed_mandate } = self.add_recovery_consent(caller.identity()?, req)?;
        tracing::info!(
            bearer = %caller.id(),
            mandate = %status.gathering.mandate().digest(),
            "a custodian has signed the mandate"
        );

        if let Some(signed_mandate) = signed_mandate {
            tracing::warn!(
                "enough custodians have signed the mandate: this node exits, and continues alone when it is started \
                 again"
            );
            self.service
                .ledger
                .store_mandate_and_halt(signed_mandate)
                .await
                .inspect_err(|why| tracing::error!(%why, "the mandate could not be stored"))
                .map_err(|_| InternalError("the mandate could not be stored"))?;
        }
        Ok(status)
    }

    fn add_recovery_consent(&self, bearer: &Identity, req: RecoveryConsentRequest) -> Result<ConsentOutcome, Error> {
        let now = self.service.env.clock.now();
        let mut pending = self.recovery.lock();
        let pending = pending.as_mut().filter(|pending| pending.gathering.mandate().digest() == req.mandate);
        let pending = pending.ok_or(InvalidRequest::NoCeremony)?;

        let signed_mandate = pending.gathering.add_consent(now, bearer, req.consent)?.cloned();
        let status =
            RecoveryStatus { is_complete: signed_mandate.is_some(), ..pending.to_status(&self.service.ledger) };
        Ok(ConsentOutcome { status, signed_mandate })
    }

    fn build_mandate(
        &self,
        state: &RecoverableState,
        opener: &Identity,
        stay: BTreeSet<NodeId>,
    ) -> Result<Mandate, Error> {
        let signed_config = state.chain.newest_config().ok_or(UnavailableReason::NotInitialized)?;
        let survivor = Member { role: MemberRole::Voter, ..self.service.own_member_entry() };
        decide::member_list_after_recovery(&state.chain, &survivor, &stay)?;

        Ok(Mandate {
            lineage: signed_config.config.lineage,
            generation: signed_config.config.generation + 1,
            survivor,
            source: state.source,
            head: sha256(&[&signed_config.to_bytes()]),
            nonce: entropy::draw_fresh(&*self.service.env.entropy).into_bytes(),
            expires: self.service.env.clock.now().plus_ms(MANDATE_MS),
            opener: opener.clone(),
            stay,
        })
    }
}

/// Returns true if the pending mandate has not expired, and equals the mandate that a new request would produce.
fn is_pending_mandate_current(pending: &PendingRecovery, now: &Mandate, clock: UnixMs) -> bool {
    let before = pending.gathering.mandate();
    let nonce = before.nonce;
    let expires = before.expires;
    let opener = before.opener.clone();
    before.expires > clock && Mandate { nonce, expires, opener, ..now.clone() } == *before
}

/// Returns true if custodians are signing a mandate in which a different set of nodes stays. A new request would discard their
/// signatures.
fn has_signatures_for_other_staying_nodes(pending: &PendingRecovery, now: &Mandate, clock: UnixMs) -> bool {
    let before = pending.gathering.mandate();
    before.expires > clock && before.stay != now.stay && !pending.gathering.consent_tally().signed.is_empty()
}

const OTHERS_STAY: &str = "custodians are signing a mandate that names other nodes to stay: name the same nodes \
                           after --with, or start this node again to ask for another mandate";
const NOT_WITH_A_SNAPSHOT: &str =
    "a node that recovers from a snapshot must recover alone: leave --with out, and let other nodes join afterwards";
const OLD_RELEASES: &str = "some members may run a release that cannot read a mandate in which other nodes stay: leave --with out, \
    and let other nodes join afterwards";

#[cfg(test)]
mod tests;
