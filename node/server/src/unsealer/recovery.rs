//! Recovery after most voters are lost, or from a snapshot. Custodians sign a mandate that lets this node begin the
//! next generation, alone or with members that stay. When the mandate is complete, the process ends. The next start
//! prepares the disk, and the generation begins when the node is opened.

use super::Unsealer;
use crate::seal::Opened;
use crate::service::RequestContext;
use claviger_core::codec::Canonical;
use claviger_core::config_chain::ConfigChain;
use claviger_core::crypto::sha256;
use claviger_core::custody::ceremony::ShareRefused;
use claviger_core::custody::consent::Consent;
use claviger_core::custody::key_slot::Root;
use claviger_core::custody::recovery_grant::{
    Gathering, Ground, RECOVERY_GRANT_MS, RecoveryGrant, SignedRecoveryGrant,
};
use claviger_core::decide;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::{Custodians, Member, MemberList, Role};
use claviger_core::mutation;
use claviger_core::name::{Digest, Identity, Lineage, NodeId};
use claviger_core::policy::Cluster;
use claviger_core::policy::action::{BeginRecovery, ConsentToRecovery, GetRecovery, RestoreSnapshot};
use claviger_core::snapshot::{LogPlace, SnapshotHeader};
use claviger_core::time::UnixMs;
use claviger_core::txn::{Batch, Outcome};
use claviger_env::{entropy, runtime};
use claviger_ledger::{
    LEADER_SILENCE, Ledger, MemberAnswer, Proof, RecoveryBlocker, RestoreFailed, Restored, Restoring,
};
use claviger_proto::peer::v1 as peer;
use futures_util::future::join_all;
use futures_util::{Stream, StreamExt};
use std::collections::BTreeSet;
use std::time::Duration;

/// For a survivor that knows of a newer cluster config, but does not have it.
const BEHIND: &str = "another node has told this node of changes that this node does not have: recover that other \
                      node, or, if it is lost, start this node again";
/// The same if other nodes stay: after a restart of this node alone, they would report the newer config again.
const ALL_BEHIND: &str = "another node has told the remaining nodes of changes that none of them has: recover that \
                          other node, or, if it is lost, switch all remaining nodes off, and start them again";
/// For a node that leads, or had a leader a moment ago.
const LED: &str = "still has a leader, or has just started; try again in ten seconds: if it leads itself then, recover \
                   that node; if it follows another leader, the cluster is not lost";
const UNASKED: &str = "may still run: something speaks TLS at its address, but does not talk to this node. Give this node a peer \
                       certificate and an authority that the members accept; or, if that is no member, switch it off or block the address";
/// For a node that should stay.
const SILENT: &str = "does not answer: start it, or leave it out of --with";
/// For a cluster whose voters still have a majority.
const NOT_LOST: &str = "most nodes of the cluster still answer, so there is nothing to recover";
/// For a node of the real cluster that is reachable from a rehearsal.
const REAL: &str = "belongs to the real cluster, and this node reaches it: rehearse a restore only on a host that reaches none of its \
                    nodes, and leave them out of [peers]";
const NOTHING_TO_REHEARSE: &str =
    "this node has no snapshot to rehearse with: give it one with `claviger operator snapshot restore`";
const IS_REHEARSAL: &str = "this node asks its custodians for a rehearsal: add --rehearsal, or, to restore the cluster for good, give it the \
                            snapshot again";
const IS_REAL: &str =
    "this node asks its custodians to restore the cluster for good: to rehearse it, give it the snapshot again";
/// For another survivor with a longer log.
const LONGER: &str = "has a longer log: recover that one";
/// Longest wait until the begin of the generation is applied on this node, the only voter.
const BEGIN_WAIT: Duration = Duration::from_secs(10);
/// How often the members that stay are asked again if they had a leader a moment ago.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// The options of a request to begin a recovery.
#[derive(Clone, Debug, Default)]
pub struct RecoveryRequest {
    /// Members of a restored snapshot that are lost for good, and whose addresses the node does not know.
    pub unasked: BTreeSet<NodeId>,
    /// Members that stay, as learners.
    pub stay: BTreeSet<NodeId>,
    /// True to only rehearse the restore of a snapshot. The other fields are ignored then.
    pub rehearsal: bool,
}

/// How recent a survivor's data is.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// The newest applied revision. The log may hold later ones.
    pub revision: u64,
    /// The cluster time of that revision.
    pub time: UnixMs,
    /// Log entries that are known to be lost though a majority had committed them. There may be more.
    pub missing_entries: u64,
}

/// A custodian's signature for a mandate.
pub struct RecoveryConsentRequest {
    /// The digest of the mandate.
    pub mandate: Digest,
    pub consent: Consent,
}

/// The status of a mandate that custodians are signing.
pub struct Recovery {
    /// The mandate, and who has signed it.
    pub gathering: Gathering,
    /// True if enough have signed: the process ends, and the node recovers at its next start.
    pub given: bool,
    /// What custodians' tools need to verify the mandate.
    pub proof: Proof,
    /// The header of the snapshot, if the node recovers from one.
    pub snapshot: Option<SnapshotHeader>,
    /// Members of the snapshot whose addresses this node does not know. An administrator has confirmed that they are lost.
    pub unasked: BTreeSet<NodeId>,
    /// How recent the node's data is, if it recovers from its own disk.
    pub reach: Option<Reach>,
    /// What the node last found at the addresses of the other members.
    pub answers: Vec<MemberAnswer>,
}

/// The state of a mandate that this node has requested.
pub(crate) struct PendingRecovery {
    gathering: Gathering,
    proof: Proof,
    snapshot: Option<SnapshotHeader>,
    unasked: BTreeSet<NodeId>,
    reach: Option<Reach>,
}

impl PendingRecovery {
    fn shown(&self, ledger: &Ledger) -> Recovery {
        let (gathering, proof, snapshot) = (self.gathering.clone(), self.proof.clone(), self.snapshot.clone());
        Recovery {
            gathering,
            given: false,
            proof,
            snapshot,
            unasked: self.unasked.clone(),
            reach: self.reach,
            answers: ledger.member_answers(),
        }
    }
}

/// The state from which a mandate would recover the cluster.
struct Found {
    ground: Ground,
    chain: ConfigChain,
    custodians: Custodians,
    proof: Proof,
    /// The header of the snapshot, if it is one.
    snapshot: Option<SnapshotHeader>,
}

impl Unsealer {
    /// Requests a mandate for this node, or returns the one that is already requested. Needs no quorum, and is refused
    /// if there is one. It is also refused if the members of a snapshot cannot be asked whether they still run, except
    /// those in `confirmed_lost`. The caller is authorized by this node's own records, which may be old; only
    /// custodians can sign the mandate.
    pub async fn begin_recovery(&self, ctx: &RequestContext, req: RecoveryRequest) -> Result<Recovery, Error> {
        if req.rehearsal {
            return self.begin_restore_rehearsal(ctx).await;
        }
        let opener = self.may_ask(ctx)?;
        self.may_stay(&req.stay)?;
        let found = self.found_state(&req.stay).await?;
        self.ask_custodians(found, opener, req)
    }

    /// As [`Unsealer::begin_recovery`], but only to rehearse the restore of a snapshot. Refused if any node of its cluster is reachable.
    async fn begin_restore_rehearsal(&self, ctx: &RequestContext) -> Result<Recovery, Error> {
        let opener = self.may_ask(ctx)?;
        let restored = self.restored_here().ok_or(InvalidRequest::Unmet(NOTHING_TO_REHEARSE))?;
        self.is_apart(restored.header.lineage).await?;
        let found = self.found_state(&BTreeSet::new()).await?;
        let Ground::Restored(image) = found.ground else {
            return Err(InvalidRequest::Unmet(NOTHING_TO_REHEARSE).into());
        };
        let found = Found { ground: Ground::Rehearsed(image), ..found };
        self.ask_custodians(found, opener, RecoveryRequest::default())
    }

    /// Authorizes the caller to request a mandate. Refused if the node has a valid one already.
    fn may_ask<'a>(&self, ctx: &'a RequestContext) -> Result<&'a Identity, Error> {
        let (caller, view, opened) = (ctx.caller()?, self.service.ledger.view(), self.service.seal.opened().ok());
        let _leave = self.service.authorizer.authorise::<BeginRecovery>(caller, Cluster, &view, opened.as_deref())?;
        if self.service.ledger.recovery_grant().is_some_and(|mandate| !self.is_overtaken(&mandate)) {
            return Err(InvalidRequest::Unmet("this node has its mandate already: open it").into());
        }
        Ok(caller.identity())
    }

    /// Requests a mandate for this state, or returns the one that is already requested.
    fn ask_custodians(&self, found: Found, opener: &Identity, req: RecoveryRequest) -> Result<Recovery, Error> {
        let mandate = self.mandate(&found, opener, req.stay)?;
        let unasked = self.without_address(&found);
        let mut asked = self.recovery.lock();
        let before = asked.as_ref().map(|asked| asked.gathering.mandate().is_rehearsal());
        if before.is_some_and(|before| before != mandate.is_rehearsal()) {
            return Err(InvalidRequest::Unmet(if mandate.is_rehearsal() { IS_REAL } else { IS_REHEARSAL }).into());
        }
        // An equal request keeps the signatures, unless the node's state has changed meanwhile.
        if !asked.as_ref().is_some_and(|asked| stands(asked, &mandate, self.service.env.clock.now())) {
            if !unasked.is_subset(&req.unasked) {
                return Err(InvalidRequest::NotAsked(unasked).into());
            }
            if asked.as_ref().is_some_and(|asked| is_signed_for_others(asked, &mandate, self.service.env.clock.now())) {
                return Err(InvalidRequest::Unmet(OTHERS_STAY).into());
            }
            let Found { custodians, proof, snapshot, .. } = found;
            let reach = snapshot.is_none().then(|| self.reach());
            *asked = Some(PendingRecovery {
                gathering: Gathering::new(mandate, custodians),
                proof,
                snapshot,
                unasked,
                reach,
            });
        }
        Ok(asked.as_ref().map(|asked| asked.shown(&self.service.ledger)).ok_or(InvalidRequest::NoCeremony)?)
    }

    /// Refuses nodes that cannot stay.
    fn may_stay(&self, stay: &BTreeSet<NodeId>) -> Result<(), Error> {
        if stay.is_empty() {
            return Ok(());
        }
        if self.restored_here().is_some() {
            return Err(InvalidRequest::Unmet(NOT_WITH_A_SNAPSHOT).into());
        }
        if FeatureLevel::of(&self.service.ledger.view()) < FeatureLevel::MANDATE_WITH_OTHERS {
            return Err(InvalidRequest::Unmet(OLD_RELEASES).into());
        }
        let present = self.service.ledger.roster().map(|roster| roster.present()).unwrap_or_default();
        let other = |node: &&NodeId| **node == self.service.config.node || !present.contains(node);
        match stay.iter().find(other) {
            Some(node) => {
                Err(InvalidRequest::InTheWay(*node, "is no other member of the cluster, and cannot stay").into())
            }
            None => Ok(()),
        }
    }

    fn reach(&self) -> Reach {
        let revision = self.service.ledger.view().revision();
        let missing_entries = self.service.ledger.missing_entries();
        Reach { revision: revision.sequence, time: revision.cluster_time, missing_entries }
    }

    /// The members of a restored snapshot whose addresses this node does not know. If they still run, there would be two clusters of the
    /// same lineage. (A survivor knows all addresses, because members announce them to each other.)
    fn without_address(&self, found: &Found) -> BTreeSet<NodeId> {
        let restored = matches!(found.ground, Ground::Restored(_));
        let members = found.chain.roster().filter(|_| restored).map(MemberList::present);
        members.into_iter().flatten().filter(|node| self.service.ledger.places(*node).is_empty()).collect()
    }

    /// True if the custodians' shares were replaced since the mandate was signed: the log contained new shares that
    /// this node had not applied yet. Such a mandate cannot begin a generation, so the present custodians must sign
    /// another one.
    fn is_overtaken(&self, mandate: &SignedRecoveryGrant) -> bool {
        let gave = sha256(&[&mandate.custodians.to_bytes()]);
        self.service.ledger.chain().head().is_some_and(|link| link.header.custodians != gave)
    }

    /// The mandate that this node has requested.
    pub async fn get_recovery(&self, ctx: &RequestContext, (): ()) -> Result<Recovery, Error> {
        let (caller, view, opened) = (ctx.caller()?, self.service.ledger.view(), self.service.seal.opened().ok());
        let _leave = self.service.authorizer.authorise::<GetRecovery>(caller, Cluster, &view, opened.as_deref())?;
        Ok(self
            .recovery
            .lock()
            .as_ref()
            .map(|asked| asked.shown(&self.service.ledger))
            .ok_or(InvalidRequest::NoCeremony)?)
    }

    /// Records a custodian's signature. With the last one, the mandate is stored on this node's disk, and the process
    /// ends.
    pub async fn consent_to_recovery(
        &self,
        ctx: &RequestContext,
        req: RecoveryConsentRequest,
    ) -> Result<Recovery, Error> {
        let (caller, view, opened) = (ctx.caller()?, self.service.ledger.view(), self.service.seal.opened().ok());
        let _leave =
            self.service.authorizer.authorise::<ConsentToRecovery>(caller, Cluster, &view, opened.as_deref())?;
        drop((view, opened));
        self.still_asked().await?;
        let (recovery, whole) = self.consent(caller.identity(), req)?;
        tracing::info!(
            bearer = %caller.identity(),
            mandate = %recovery.gathering.mandate().digest(),
            "a custodian has signed the mandate"
        );
        if let Some(whole) = whole {
            tracing::warn!(
                "enough custodians have signed the mandate: this node ends, and continues alone when it is started \
                 again"
            );
            self.service.ledger.succeed(whole).await.map_err(|_| InternalError("the mandate could not be kept"))?;
        }
        Ok(recovery)
    }

    /// Refuses a signature if the recovery is no longer needed or possible.
    async fn still_asked(&self) -> Result<(), Error> {
        let asked = self.recovery.lock().as_ref().map(|asked| asked.gathering.mandate().clone());
        let mandate = asked.ok_or(InvalidRequest::NoCeremony)?;
        let stands = match &mandate.ground {
            Ground::Survivor(end) => self.is_lost(end, &mandate.stay).await,
            Ground::Restored(image) => match self.restored_here() {
                Some(restored) if restored.header.image() == *image => {
                    self.is_left(&restored.chain, None, &BTreeSet::new()).await
                }
                Some(_) | None => Err(InvalidRequest::NoCeremony.into()),
            },
            Ground::Rehearsed(image) => match self.restored_here() {
                Some(restored) if restored.header.image() == *image => self.is_apart(mandate.lineage).await,
                Some(_) | None => Err(InvalidRequest::NoCeremony.into()),
            },
        };
        // A node that stays may be unreachable only for a moment: keep the signatures.
        let passes = matches!(stands, Err(Error::InvalidRequest(InvalidRequest::InTheWay(_, SILENT | LED))));
        if stands.is_err() && !passes {
            *self.recovery.lock() = None;
        }
        stands
    }

    /// The snapshot that was restored to this node, if the node still belongs to no cluster.
    pub(crate) fn restored_here(&self) -> Option<Restored> {
        self.restored.lock().clone().filter(|_| self.service.ledger.lineage().is_none())
    }

    fn consent(
        &self,
        bearer: &Identity,
        req: RecoveryConsentRequest,
    ) -> Result<(Recovery, Option<SignedRecoveryGrant>), Error> {
        let now = self.service.env.clock.now();
        let mut asked = self.recovery.lock();
        let asked = asked.as_mut().filter(|asked| asked.gathering.mandate().digest() == req.mandate);
        let asked = asked.ok_or(InvalidRequest::NoCeremony)?;
        let whole = asked.gathering.consent(now, bearer, req.consent);
        let whole = whole.map_err(|why: ShareRefused| why)?.cloned();
        Ok((Recovery { given: whole.is_some(), ..asked.shown(&self.service.ledger) }, whole))
    }

    /// The state to recover from: a restored snapshot, otherwise this node's disk, if most voters are lost and no other survivor has more.
    async fn found_state(&self, stay: &BTreeSet<NodeId>) -> Result<Found, Error> {
        if let Some(Restored { header, chain, links, custodians, slots, audit_heads }) = self.restored_here() {
            // Custodians must not sign for a snapshot that this node could not open.
            drop(self.half_of(slots, header.lineage).await?);
            self.is_left(&chain, None, &BTreeSet::new()).await?;
            let founding = chain.signed_genesis().cloned().ok_or(UnavailableReason::NotInitialized)?;
            let roster = chain.roster().cloned().ok_or(UnavailableReason::NotInitialized)?;
            let proof = Proof { founding, links, roster, audit_heads };
            return Ok(Found {
                ground: Ground::Restored(header.image()),
                chain,
                custodians,
                proof,
                snapshot: Some(header),
            });
        }
        if self.service.ledger.is_behind_its_chain() {
            return Err(InvalidRequest::Unmet(if stay.is_empty() { BEHIND } else { ALL_BEHIND }).into());
        }
        let view = self.service.ledger.view();
        // Checked first: otherwise the node could not be opened after its generation has begun.
        self.audit.check_against_head(&view)?;
        drop(self.half_by_hsm(&view).await?);
        let proof = self.service.ledger.proof().ok_or(UnavailableReason::NotInitialized)?;
        let end = self.service.ledger.log_end().ok_or(UnavailableReason::NotInitialized)?;
        let nobody = InvalidRequest::Unmet(
            "this cluster has no custodians, and only custodians can let one node continue alone",
        );
        let custodians = self.service.custodians(&view).ok_or(nobody)?;
        self.is_lost_by_now(&end, stay).await?;
        let chain = (*self.service.ledger.chain()).clone();
        Ok(Found { ground: Ground::Survivor(end), chain, custodians, proof, snapshot: None })
    }

    /// Refuses if another node can be reached that continues with this config chain, or could.
    async fn is_left(&self, chain: &ConfigChain, end: Option<LogPlace>, stay: &BTreeSet<NodeId>) -> Result<(), Error> {
        let recovery_blocker =
            self.service.ledger.recovery_blocker(chain, self.service.config.identity.public(), end, stay).await;
        let Some(recovery_blocker) = recovery_blocker.filter(|_| !mutation!(OthersNotLookedFor)) else { return Ok(()) };
        tracing::warn!(?recovery_blocker, "this node must not continue alone");
        let (why, node) = match recovery_blocker {
            RecoveryBlocker::Voters => return Err(InvalidRequest::Unmet(NOT_LOST).into()),
            RecoveryBlocker::Longer(node) => (LONGER, node),
            RecoveryBlocker::Survivor(node) => ("still runs and has its disk: recover that one", node),
            RecoveryBlocker::Back(node) => {
                ("has come back, and may have found other voters: check the cluster's status there", node)
            }
            RecoveryBlocker::Granted(node) => ("has a mandate already, and only one node may go on alone", node),
            RecoveryBlocker::Later(node) => {
                ("belongs to a later generation: the cluster continues without this node", node)
            }
            RecoveryBlocker::Silent(node) => (SILENT, node),
            RecoveryBlocker::Unnamed(node) => ("still answers: name it after --with, too, or switch it off", node),
            RecoveryBlocker::Unasked(node) => (UNASKED, node),
            RecoveryBlocker::Led(node) => (LED, node),
            RecoveryBlocker::Ahead(node) => ("has heard of changes that this node does not have: start it again", node),
        };
        Err(InvalidRequest::InTheWay(node, why).into())
    }

    /// Refuses to rehearse a restore if any node of that cluster is reachable.
    async fn is_apart(&self, lineage: Lineage) -> Result<(), Error> {
        let real = self.service.ledger.living(lineage).await;
        real.map_or(Ok(()), |node| Err(InvalidRequest::InTheWay(node, REAL).into()))
    }

    /// Refuses if a majority of voters is still reachable, or if another survivor has a longer log or a mandate.
    async fn is_lost(&self, end: &LogPlace, stay: &BTreeSet<NodeId>) -> Result<(), Error> {
        let asked = join_all(self.service.ledger.others().into_iter().map(|node| self.service.node_status(node))).await;
        let mut reached: BTreeSet<NodeId> = asked.iter().filter(|n| n.takes_part()).map(|n| n.node).collect();
        reached.insert(self.service.config.node);
        // With a mandate, this node is the only voter, and so always a majority.
        if self.service.ledger.recovery_grant().is_none() && is_quorum(&self.service.ledger.status().votes, &reached) {
            return Err(InvalidRequest::Unmet(NOT_LOST).into());
        }
        // A survivor that led may have written more entries meanwhile, and others may have received them.
        let end = self.service.ledger.log_end().map_or(*end, |now| now.max(*end));
        let further = |said: &peer::StatusResponse| {
            let theirs =
                LogPlace { term: said.last_log_term, leader: said.last_log_leader, index: said.last_log_index };
            theirs > end
        };
        if let Some(longer) = asked.iter().find(|node| node.said.as_ref().is_some_and(further)) {
            return Err(InvalidRequest::InTheWay(longer.node, LONGER).into());
        }
        self.is_left(&self.service.ledger.chain(), Some(end), stay).await
    }

    /// As [`Unsealer::is_lost`], but retries while members that stay still count the lost leader as alive.
    async fn is_lost_by_now(&self, end: &LogPlace, stay: &BTreeSet<NodeId>) -> Result<(), Error> {
        let until = runtime::now() + LEADER_SILENCE + ASK_AGAIN;
        loop {
            match self.is_lost(end, stay).await {
                Err(Error::InvalidRequest(InvalidRequest::InTheWay(_, LED)))
                    if !stay.is_empty() && until.remaining() > Duration::ZERO =>
                {
                    runtime::sleep(ASK_AGAIN).await;
                }
                lost => return lost,
            }
        }
    }

    fn mandate(&self, found: &Found, opener: &Identity, stay: BTreeSet<NodeId>) -> Result<RecoveryGrant, Error> {
        let head = found.chain.head().ok_or(UnavailableReason::NotInitialized)?;
        let survivor = Member { role: Role::Voter, ..self.service.own_member() };
        decide::left_alone(&found.chain, &survivor, &stay)?;
        Ok(RecoveryGrant {
            lineage: head.header.lineage,
            generation: head.header.generation + 1,
            survivor,
            ground: found.ground,
            head: sha256(&[&head.to_bytes()]),
            nonce: entropy::fresh(&*self.service.env.entropy).spend(),
            expires: self.service.env.clock.now().plus_ms(RECOVERY_GRANT_MS),
            opener: opener.clone(),
            stay,
        })
    }

    /// Restores a snapshot from a file to a node that belongs to no cluster. The snapshot is used once custodians have
    /// signed a mandate.
    pub async fn restore_snapshot(
        &self,
        ctx: &RequestContext,
        mut pieces: impl Stream<Item = Result<bytes::Bytes, Error>> + Unpin,
    ) -> Result<Restored, Error> {
        let view = self.service.ledger.view();
        let leave = self.service.authorizer.authorise::<RestoreSnapshot>(ctx.caller()?, Cluster, &view, None);
        drop((leave.map_err(not_new)?, view));
        (*self.restored.lock(), *self.recovery.lock()) = (None, None);
        let mut restoring: Restoring = self.service.ledger.restore().await.map_err(not_restored)?;
        while let Some(piece) = pieces.next().await {
            restoring.feed(&piece?).await.map_err(not_restored)?;
        }
        let restored = restoring.finish().await.map_err(not_restored)?;
        let genesis = restored.chain.signed_genesis().map(|founding| &founding.genesis);
        if genesis
            .is_none_or(|g| (&g.cluster, &g.region) != (&self.service.config.cluster, &self.service.config.region))
        {
            return Err(not_restored(RestoreFailed::OtherCluster));
        }
        *self.restored.lock() = Some(restored.clone());
        Ok(restored)
    }

    /// Refuses if this node has a mandate, but other nodes are back. Nothing has changed for other nodes yet.
    pub(crate) async fn still_alone(&self) -> Result<(), Error> {
        let Some(SignedRecoveryGrant { mandate, .. }) = self.service.ledger.recovery_grant() else { return Ok(()) };
        self.audit.check_against_head(&self.service.ledger.view())?;
        if mandate.is_rehearsal() {
            return self.is_apart(mandate.lineage).await;
        }
        self.is_left(&self.service.ledger.chain(), None, &mandate.stay).await
    }

    /// Refuses if this node could not be opened after its generation has begun, because that cannot be undone. First applies the whole log.
    async fn may_be_opened(&self) -> Result<(), Error> {
        self.service.ledger.read_index(BEGIN_WAIT).await.map_err(crate::service::unavailable)?;
        if !self.service.ledger.trusted() {
            return Err(UnavailableReason::Unproven.into());
        }
        self.audit.check_against_head(&self.service.ledger.view())
    }

    /// Begins the generation of this node's mandate, if it has one, with the opened root key. No request is served
    /// before. All members that the mandate does not name leave the cluster with this, so it checks once more for other
    /// nodes.
    pub(crate) async fn begin_generation(&self, root: &Root) -> Result<(), Error> {
        let Some(mandate) = self.service.ledger.recovery_grant() else { return Ok(()) };
        self.may_be_opened().await?;
        self.still_alone().await?;
        let signed = {
            let (view, chain) = (self.service.ledger.view(), self.service.ledger.chain());
            let opened = Opened::look(root.copy(), &view)?;
            let txn_ctx = opened.txn_ctx(&view, self.service.env.clock.now());
            let mut drbg = entropy::drbg(&*self.service.env.entropy);
            let txn =
                decide::succeed(&txn_ctx, mandate, &self.service.config.identity, &chain, &opened.root, &mut drbg)?;
            let generation = chain.head().map_or(0, |link| link.header.generation);
            let signer = opened.keyring.txn_key().number;
            opened.keyring.sign_batch(Batch {
                lineage: opened.lineage,
                generation,
                author: self.service.config.node,
                signer,
                txns: vec![txn],
            })
        };
        match self.service.ledger.propose_signed(signed, BEGIN_WAIT).await {
            Ok(Outcome::Accepted(_)) if self.service.ledger.is_rehearsal() => {
                tracing::info!("the restore was rehearsed; this does not affect the real cluster");
                Ok(())
            }
            Ok(Outcome::Accepted(_)) => {
                let node = self.service.config.node.0;
                tracing::warn!(
                    node,
                    "a new generation has begun: all nodes that its mandate does not name have left the cluster"
                );
                Ok(())
            }
            Ok(Outcome::Refused(_)) => Err(UnavailableReason::Contended.into()),
            Err(_) => Err(UnavailableReason::NoQuorum.into()),
        }
    }
}

/// True if these nodes can decide: a majority of each set of voters. There are two sets while the membership changes.
fn is_quorum(votes: &[BTreeSet<NodeId>], reached: &BTreeSet<NodeId>) -> bool {
    let most = |set: &BTreeSet<NodeId>| set.intersection(reached).count() > set.len() / 2;
    !votes.is_empty() && votes.iter().all(most)
}

/// True if the pending mandate has not expired, and equals the one that would be requested now.
fn stands(asked: &PendingRecovery, now: &RecoveryGrant, clock: UnixMs) -> bool {
    let before = asked.gathering.mandate();
    let (nonce, expires, opener) = (before.nonce, before.expires, before.opener.clone());
    before.expires > clock && RecoveryGrant { nonce, expires, opener, ..now.clone() } == *before
}

/// True if custodians are signing a mandate in which a different set of nodes stays. A new request would discard their
/// signatures.
fn is_signed_for_others(asked: &PendingRecovery, now: &RecoveryGrant, clock: UnixMs) -> bool {
    let before = asked.gathering.mandate();
    before.expires > clock && before.stay != now.stay && !asked.gathering.signed().signed.is_empty()
}

const OTHERS_STAY: &str = "custodians are signing a mandate that names other nodes to stay: name the same after \
                           --with, or start this node again to ask for another mandate";
const NOT_WITH_A_SNAPSHOT: &str =
    "a node that continues from a snapshot continues alone: leave --with out, and let other nodes join afterwards";
const OLD_RELEASES: &str = "some members may run a release that cannot read such a mandate: leave --with out, and let other nodes join \
                            afterwards";

/// Replaces the message about an initialized cluster with one about restoring a snapshot.
fn not_new(why: Error) -> Error {
    match why {
        Error::InvalidRequest(InvalidRequest::AlreadyInitialized) => {
            InvalidRequest::Unmet("this node belongs to a cluster already: restore onto one that was never initialized")
                .into()
        }
        other => other,
    }
}

fn not_restored(why: RestoreFailed) -> Error {
    tracing::warn!(%why, "a snapshot was not restored");
    match why {
        RestoreFailed::NotEmpty => {
            InvalidRequest::Unmet("this node belongs to a cluster, or is receiving another snapshot now")
        }
        RestoreFailed::Broken(_) => {
            InvalidRequest::Unmet("the snapshot is incomplete, or no member of its cluster has signed it")
        }
        RestoreFailed::OtherCluster => {
            InvalidRequest::Unmet("the snapshot is of another cluster or region than this node's configuration names")
        }
        RestoreFailed::NoCustodians => InvalidRequest::Unmet(
            "the snapshot's cluster has no custodians, and only custodians can let a node continue from it",
        ),
        RestoreFailed::Disk(_) => return UnavailableReason::Stopping.into(),
    }
    .into()
}

#[cfg(test)]
mod tests;
