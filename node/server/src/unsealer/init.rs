//! Initializes a cluster: enrols the nodes, agrees on a genesis, creates the shares, and writes the first transaction.

use super::Unsealer;
use crate::self_test::run_known_answer_tests;
use crate::service::peer_calls::{ANSWER_WAIT, decode_body};
use bytes::Bytes;
use claviger_core::approval::ApprovalPolicy;
use claviger_core::cluster::member_list::{
    Countersignature, CustodianKeys, Genesis, Member, MemberList, MemberRole, SignedGenesis,
};
use claviger_core::codec::{Canonical, Writer};
use claviger_core::crypto::{self, sha256};
use claviger_core::custody::duties::DUTIES;
use claviger_core::custody::share::ShareFile;
use claviger_core::decide::{self, ClusterInit, DealtShare};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::keyring::Keyring;
use claviger_core::name::{DiskId, Identity, Lineage, NodeId, Revision, Signature, TxnId, VerifyingKey};
use claviger_core::policy::GrantRecord;
use claviger_core::secret::{StackUse, with_wiped_stack};
use claviger_core::txn::{SignedBatch, TxnBatch, TxnOutcome};
use claviger_env::network::{FrameKind, PeerCallFailed, PeerCertificate};
use claviger_env::{entropy, runtime};
use claviger_proto::peer::v1 as peer;
use claviger_proto::peer::v1::{found_request, found_response};
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

/// Prefix of the bytes that an enrolling node signs.
const ENROL_DOMAIN: &[u8] = b"claviger/v1/enrol\0";

/// Pause before the initialization is proposed again, if the outcome of the last proposal is unknown.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The answer of a node that cannot be initialized again. Do not change these words: the asking node may run another release, and looks for
/// them.
const HAS_DATA: &str = "this node belongs to a cluster, or to a founding that was not finished";
/// Newer releases append this text to `HAS_DATA` if the cluster's initialization was completed.
const INITIALIZED: &str = "; that cluster was initialized";
/// The message for the operator of the asking node. It is printed after the name of the node that refuses.
const IN_A_CLUSTER: &str = "belongs to a cluster that was initialized. If this node was a member of it, check that its \
                            disk is mounted; if the data is lost, follow the runbook lost-node.md. For a new cluster, \
                            take that node out of [peers] here";
const EARLIER_DATA: &str = "has data already. If an initialization did not finish there, `claviger operator init --abandon` clears \
    it. If it belongs to a cluster that is still needed, take it out of [peers] here. If you are sure that its data is not needed, \
    empty its data folder, start it and try again";

#[derive(Clone, PartialEq, Eq)]
pub struct InitRequest {
    /// Shares that are needed to open the cluster; 0 for a static slot.
    pub threshold: u8,
    /// The custodians, in order of share index. Each custodian gets one share.
    pub custodians: Vec<CustodianKeys>,
    pub administrators: Vec<Identity>,
    /// Rights that exist from the start, for development nodes.
    pub grants: Vec<GrantRecord>,
    /// True if keys may be created before every custodian has verified their share.
    pub allow_unproven_shares: bool,
    /// Which calls need the custodians' approval from the start, if any.
    pub approvals: Option<ApprovalPolicy>,
}

#[derive(Clone)]
pub struct InitOutcome {
    /// The permanent id of the cluster.
    pub lineage: Lineage,
    /// One file for each custodian. It holds the custodian's share, encrypted to that custodian. The files are not stored anywhere else.
    pub shares: Vec<(Identity, String)>,
    /// The revision of the first transaction.
    pub revision: Revision,
}

impl Unsealer {
    /// Initializes the cluster. Continues even if the caller disconnects, because once the shares exist they must reach the custodians.
    /// The caller must already be authorized.
    pub(crate) async fn init_cluster_in_detached_task(
        self: &Arc<Self>,
        req: InitRequest,
    ) -> Result<InitOutcome, Error> {
        let unsealer = self.clone();
        let init_task = runtime::spawn(async move {
            let outcome = unsealer.run_cluster_init_under_lock(req.clone()).await?;
            *unsealer.initialized.lock() = Some((req, outcome.clone()));
            Ok(outcome)
        });
        init_task.await.unwrap_or(Err(INIT_UNFINISHED))
    }

    /// Returns the result of the last initialization again, for an administrator whose answer was lost. The share files are encrypted to
    /// the custodians. The request must equal the original one. The result is discarded when this node accepts a share or is opened.
    pub(crate) fn cached_init_outcome(&self, founder: &Identity, req: &InitRequest) -> Option<InitOutcome> {
        let kept = self.initialized.lock();
        let (cached_request, outcome) = kept.as_ref()?;
        (self.service.config.founders.contains(founder) && cached_request == req).then(|| outcome.clone())
    }

    async fn run_cluster_init_under_lock(&self, req: InitRequest) -> Result<InitOutcome, Error> {
        let _alone = self.initializing.try_lock().map_err(|_| UnavailableReason::Contended)?;
        self.refuse_on_witness()?;
        // Run the self-tests first, because the keys generated here are used for the whole life of the cluster.
        run_known_answer_tests()?;

        if self.service.ledger.view().newest_config().is_some() {
            return Err(InvalidRequest::AlreadyInitialized.into());
        }
        if self.restored_snapshot().is_some() {
            return Err(InvalidRequest::BadRequest(
                "this node holds a restored snapshot, so it cannot be initialized; restart the node to discard the \
                 snapshot",
            )
            .into());
        }
        self.check_init_request(&req)?;

        let mut drbg = entropy::new_drbg(&*self.service.env.entropy);
        let keyring = Keyring::generate(&mut drbg);
        let genesis = self.enrol_peers_and_build_genesis(&req, &keyring, &mut drbg).await?;
        let signed_genesis = self.pin_genesis_and_collect_signatures(genesis).await?;
        self.deal_shares_and_commit_first_txn(req, signed_genesis, keyring, drbg).await
    }

    fn check_init_request(&self, req: &InitRequest) -> Result<(), Error> {
        let count = req.custodians.len();
        let by_custodians = self.service.config.unseal.is_by_custodians();

        // Validate these now. If they were refused later, all nodes would already have stored the genesis.
        decide::validate_administrators_and_grants(&req.administrators, &req.grants)?;
        if !by_custodians && (count > 0 || req.threshold > 0) {
            return Err(InvalidRequest::BadRequest(
                "the node's configuration names a static slot, so the cluster cannot have custodians; leave out the \
                 custodians and the threshold",
            )
            .into());
        }
        if by_custodians && !(2..=count).contains(&usize::from(req.threshold)) {
            return Err(InvalidRequest::BadRequest("the threshold must be from 2 to the number of custodians").into());
        }
        if let Some(policy) = &req.approvals {
            policy.check_for_new_cluster(req.threshold, count)?;
        }
        validate_custodian_keys(&req.custodians)
    }

    async fn enrol_peers_and_build_genesis(
        &self,
        req: &InitRequest,
        keyring: &Keyring,
        drbg: &mut Drbg,
    ) -> Result<Genesis, Error> {
        let nonce: [u8; 32] = drbg.fresh().into_bytes();
        let mut members = vec![self.service.own_member_entry()];
        for node in self.service.configured_peers() {
            members.push(self.request_enrolment(node, &nonce).await?);
        }
        members.sort_unstable_by_key(|m| m.node);

        Ok(Genesis {
            cluster: self.service.config.cluster.clone(),
            region: self.service.config.region.clone(),
            nonce,
            initialized_at: self.service.query_initial_cluster_time().await?,
            threshold: req.threshold,
            custodians: req.custodians.clone(),
            txn_public: keyring.public_txn_key().public,
            member_list: MemberList::initial(members),
        })
    }

    async fn request_enrolment(&self, node: NodeId, nonce: &[u8; 32]) -> Result<Member, Error> {
        let enrol = peer::Enrol {
            nonce: nonce.to_vec().into(),
            cluster: self.service.config.cluster.to_string(),
            region: self.service.config.region.to_string(),
        };
        let (from, response) = self.send_init_step(node, found_request::Step::Enrol(enrol)).await?;
        let found_response::Step::Enrolment(enrolment) = response else { return Err(UNEXPECTED_RESPONSE) };
        verify_enrolment(&enrolment, &from, nonce).ok_or(UNEXPECTED_RESPONSE)
    }

    async fn send_init_step(
        &self,
        node: NodeId,
        step: found_request::Step,
    ) -> Result<(PeerCertificate, found_response::Step), Error> {
        let request = peer::FoundRequest { step: Some(step) };
        let result =
            self.service.call_peer::<_, peer::FoundResponse>(node, FrameKind::Init, &request, ANSWER_WAIT).await;

        match result {
            Ok((from, peer::FoundResponse { step: Some(step) })) => Ok((from, step)),
            Ok(_) => Err(UNEXPECTED_RESPONSE),
            Err(PeerCallFailed::Refused(why)) => {
                tracing::warn!(node = node.0, why, "a node refuses to be initialized");
                let why = if why.contains(INITIALIZED) {
                    IN_A_CLUSTER
                } else if why.contains(HAS_DATA) {
                    EARLIER_DATA
                } else {
                    "refuses to be initialized: this node's log says why"
                };
                Err(InvalidRequest::BlockedByNode(node, why).into())
            }
            Err(PeerCallFailed::Unreachable | PeerCallFailed::TimedOut) => {
                tracing::warn!(node = node.0, "cannot initialize the cluster: a configured node is unreachable");
                let reason = match self.service.find_dial_failure(node) {
                    Some(failure) => UnavailableReason::NodeUnreachable(node, failure.describe()),
                    None => UnavailableReason::NoQuorum,
                };
                Err(reason.into())
            }
        }
    }

    /// Stores the genesis on every node, and collects their signatures.
    async fn pin_genesis_and_collect_signatures(&self, genesis: Genesis) -> Result<SignedGenesis, Error> {
        let bytes = genesis.signed_bytes();
        let own = crypto::sign(&self.service.config.identity, &bytes);
        self.service.ledger.pin_genesis(&genesis).await.map_err(|_| INIT_UNFINISHED)?;

        let step = peer::Genesis { genesis: genesis.to_bytes().into(), signature: own.0.to_vec().into() };
        let mut countersignatures = Vec::with_capacity(genesis.member_list.members.len());
        for member in &genesis.member_list.members {
            let signature = if member.node == self.service.config.node {
                own
            } else {
                self.request_countersignature(member, &step, &bytes).await?
            };
            countersignatures.push(Countersignature { node: member.node, signature });
        }
        Ok(SignedGenesis { genesis, countersignatures })
    }

    async fn request_countersignature(
        &self,
        member: &Member,
        step: &peer::Genesis,
        bytes: &[u8],
    ) -> Result<Signature, Error> {
        let (_, response) = self.send_init_step(member.node, found_request::Step::Genesis(step.clone())).await?;
        let found_response::Step::Countersignature(given) = response else { return Err(UNEXPECTED_RESPONSE) };
        let signature = given.signature.as_ref().try_into().map(Signature).map_err(|_| UNEXPECTED_RESPONSE)?;
        let good = given.node == member.node.0 && crypto::verify(&member.key, bytes, &signature);
        if good { Ok(signature) } else { Err(UNEXPECTED_RESPONSE) }
    }

    async fn deal_shares_and_commit_first_txn(
        &self,
        req: InitRequest,
        signed_genesis: SignedGenesis,
        mut keyring: Keyring,
        mut drbg: Drbg,
    ) -> Result<InitOutcome, Error> {
        let lineage = Lineage(sha256(&[&signed_genesis.genesis.signed_bytes()]).0);
        let voters = signed_genesis.genesis.member_list.members.iter().map(|m| m.node).collect();
        let static_key = self.service.config.unseal.static_key();
        let InitRequest { administrators, grants, allow_unproven_shares, approvals, .. } = req;
        let parts = ClusterInit {
            signed_genesis,
            administrators,
            grants,
            static_key,
            allow_unverified_shares: allow_unproven_shares,
            approvals,
        };
        let found = decide::build_init_txn_and_deal_shares(parts, &mut keyring, &mut drbg)?;
        let shares = found.shares.iter().map(encrypt_share_file).collect::<Result<Vec<_>, _>>()?;

        let id = found.txn.id;
        let batch =
            TxnBatch { lineage, generation: 1, author: self.service.config.node, signer: 1, txns: vec![found.txn] };
        let signed = keyring.sign_batch(batch);

        self.service.ledger.initialize_raft(&voters).await.map_err(|_| INIT_UNFINISHED)?;
        match self.propose_until_decided(id, signed).await {
            TxnOutcome::Accepted(version) => Ok(InitOutcome { lineage, shares, revision: Revision(version) }),
            TxnOutcome::Refused(_) => Err(InternalError("this node's state machine refused the initialization").into()),
        }
    }

    /// Proposes the first transaction until its outcome is known. Repeating the same batch is safe.
    async fn propose_until_decided(&self, id: TxnId, signed: SignedBatch) -> TxnOutcome {
        loop {
            if let Some(outcome) = self.service.ledger.txn_outcome(&id) {
                return outcome;
            }
            match self.service.ledger.propose_signed(signed.clone(), ANSWER_WAIT).await {
                Ok(outcome) => return outcome,
                Err(why) => tracing::warn!(?why, "the initialization waits for a majority of the nodes"),
            }
            runtime::sleep(RETRY_DELAY).await;
        }
    }

    /// Clears an unfinished initialization on all nodes. Fails if any node cannot be reached.
    pub(crate) async fn abandon_unfinished_init_on_all_nodes(&self) -> Result<(), Error> {
        let _alone = self.initializing.try_lock().map_err(|_| UnavailableReason::Contended)?;
        let Some(lineage) = self.service.ledger.lineage() else { return Ok(()) };
        if self.service.ledger.has_init_begun() {
            return Err(InvalidRequest::AlreadyInitialized.into());
        }

        for check_only in [true, false] {
            for node in self.service.configured_peers() {
                let step = peer::Abandon { lineage: lineage.0.to_vec().into(), ask: check_only };
                self.send_init_step(node, found_request::Step::Abandon(step)).await?;
            }
        }
        self.service.ledger.abandon_genesis().await.map_err(|_| InvalidRequest::AlreadyInitialized.into())
    }

    /// Answers the node that initializes the cluster.
    pub(crate) async fn handle_init_step_from_peer(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, String> {
        if !self.service.config.addresses.contains_key(&from.claimed_id) {
            return Err("the node that initializes the cluster is not in this node's configuration".into());
        }

        let step = decode_body::<peer::FoundRequest>(body)?.step.ok_or("the frame is empty")?;
        let answer = match step {
            found_request::Step::Enrol(enrol) => found_response::Step::Enrolment(self.handle_enrol(&enrol)?),
            found_request::Step::Genesis(genesis) => {
                found_response::Step::Countersignature(self.countersign_genesis(&from, &genesis).await?)
            }
            found_request::Step::Abandon(abandon) => {
                self.handle_abandon_init_request(&abandon).await?;
                found_response::Step::Abandoned(peer::Abandoned {})
            }
        };
        Ok(peer::FoundResponse { step: Some(answer) }.encode_to_vec().into())
    }

    fn handle_enrol(&self, enrol: &peer::Enrol) -> Result<peer::Enrolment, String> {
        if self.service.ledger.pinned_genesis().is_some() {
            let initialized = if self.service.ledger.view().newest_config().is_some() { INITIALIZED } else { "" };
            return Err(format!("{HAS_DATA}{initialized}"));
        }
        if self.restored_snapshot().is_some() {
            return Err("this node holds a restored snapshot, and waits for custodians to sign a mandate for it".into());
        }
        if enrol.cluster != self.service.config.cluster.as_str() || enrol.region != self.service.config.region.as_str()
        {
            return Err("this node is configured for another cluster or region".into());
        }

        let nonce: [u8; 32] = enrol.nonce.as_ref().try_into().map_err(|_| "the nonce is not 32 bytes long")?;
        let member = self.service.own_member_entry();
        let signature = crypto::sign(&self.service.config.identity, &enrolment_bytes_to_sign(&nonce, &member));
        Ok(peer::Enrolment {
            node: member.node.0,
            disk: member.disk.0.to_vec().into(),
            key: member.key.0.to_vec().into(),
            signature: signature.0.to_vec().into(),
        })
    }

    async fn countersign_genesis(
        &self,
        from: &PeerCertificate,
        request: &peer::Genesis,
    ) -> Result<peer::Countersignature, String> {
        let genesis = Genesis::from_bytes(&request.genesis).map_err(|e| e.to_string())?;
        let bytes = genesis.signed_bytes();
        let signature =
            request.signature.as_ref().try_into().map(Signature).map_err(|_| "the signature has the wrong length")?;

        let own = self.service.own_member_entry();
        let names_this_node = genesis.member_list.member(own.node) == Some(&own);
        let names_sender = genesis.member_list.member(from.claimed_id).is_some_and(|m| m.key == from.key);
        let is_same_cluster =
            genesis.cluster == self.service.config.cluster && genesis.region == self.service.config.region;
        let has_same_nodes =
            genesis.member_list.members.iter().map(|m| &m.node).eq(self.service.config.addresses.keys());
        let fits_config = names_this_node && names_sender && is_same_cluster && has_same_nodes;
        if !fits_config || !crypto::verify(&from.key, &bytes, &signature) {
            return Err("the genesis does not match this node's configuration".into());
        }

        self.service.ledger.pin_genesis(&genesis).await.map_err(|e| e.to_string())?;
        let own = crypto::sign(&self.service.config.identity, &bytes);
        Ok(peer::Countersignature { node: self.service.config.node.0, signature: own.0.to_vec().into() })
    }

    async fn handle_abandon_init_request(&self, request: &peer::Abandon) -> Result<(), String> {
        match self.service.ledger.lineage() {
            None => Ok(()),
            Some(_) if self.service.ledger.has_init_begun() => {
                Err("this node's log already contains an initialization".into())
            }
            Some(lineage) if lineage.0[..] == request.lineage[..] && request.ask => Ok(()),
            Some(lineage) if lineage.0[..] == request.lineage[..] => {
                self.service.ledger.abandon_genesis().await.map_err(|e| e.to_string())
            }
            Some(_) => Err("this node belongs to another lineage".into()),
        }
    }
}

/// Refuses invalid age recipients, duplicates, and custodians who have not signed the statement of their duties.
pub(crate) fn validate_custodian_keys(custodians: &[CustodianKeys]) -> Result<(), Error> {
    if custodians.iter().any(|c| parse_age_recipient(c).is_err()) {
        return Err(BAD_RECIPIENT.into());
    }
    if !custodians.iter().all(|custodian| custodian.has_signed_duties(DUTIES)) {
        return Err(InvalidRequest::BadRequest(
            "a custodian has not signed the duties; use public files from `claviger custodian keygen`",
        )
        .into());
    }

    let mut names: Vec<_> = custodians.iter().map(|c| &c.identity).collect();
    let mut keys: Vec<_> = custodians.iter().map(|c| &c.recipient).collect();
    names.sort_unstable();
    keys.sort_unstable();
    if !names.is_sorted_by(|a, b| a < b) {
        return Err(InvalidRequest::BadRequest("a custodian is named twice; name each custodian once").into());
    }
    if !keys.is_sorted_by(|a, b| a < b) {
        return Err(InvalidRequest::BadRequest(
            "two custodians have the same recipient key; each must create their own files with `claviger custodian \
             keygen`",
        )
        .into());
    }
    Ok(())
}

#[expect(deprecated, reason = "custodians' files have X25519 keys")]
fn parse_age_recipient(custodian: &CustodianKeys) -> Result<age::x25519::Recipient, InvalidRequest> {
    custodian.recipient.parse().map_err(|_| BAD_RECIPIENT)
}

const BAD_RECIPIENT: InvalidRequest = InvalidRequest::BadRequest(
    "a custodian's recipient is not an age recipient (age1...); use public files from `claviger custodian keygen`",
);

/// Builds one custodian's file. It holds the share, encrypted to the custodian's age recipient, and some details in plain text. The age
/// library uses its own source of randomness, which is fine because the file is not replicated.
pub(crate) fn encrypt_share_file(dealt: &DealtShare) -> Result<(Identity, String), Error> {
    let holder = &dealt.holder;
    let recipient = parse_age_recipient(holder)?;
    let payload = dealt.share.to_payload();
    let armor = with_wiped_stack(StackUse::Large, || age::encrypt_and_armor(&recipient, payload.expose()))
        .map_err(|_| InternalError("a share could not be encrypted with age"))?;

    let file = ShareFile {
        cluster: dealt.cluster.clone(),
        context: dealt.share.context().clone(),
        slot: dealt.slot,
        index: dealt.share.index(),
        holder: holder.identity.clone(),
        checksum: dealt.share.digest(),
        armor,
    };
    Ok((holder.identity.clone(), file.to_string()))
}

/// Parses an enrolment. Returns None unless it has this nonce and is signed with the key of the connection that it arrived on.
fn verify_enrolment(enrolment: &peer::Enrolment, from: &PeerCertificate, nonce: &[u8; 32]) -> Option<Member> {
    let member = Member {
        node: NodeId(enrolment.node),
        key: enrolment.key.as_ref().try_into().ok().map(VerifyingKey)?,
        disk: enrolment.disk.as_ref().try_into().ok().map(DiskId)?,
        role: MemberRole::Voter,
    };

    let signature = enrolment.signature.as_ref().try_into().ok().map(Signature)?;
    let good = member.node == from.claimed_id
        && member.key == from.key
        && crypto::verify(&member.key, &enrolment_bytes_to_sign(nonce, &member), &signature);
    good.then_some(member)
}

fn enrolment_bytes_to_sign(nonce: &[u8; 32], member: &Member) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(ENROL_DOMAIN).raw(nonce);
    member.write(&mut w);
    w.into_bytes()
}

const UNEXPECTED_RESPONSE: Error =
    Error::Internal(InternalError("another node sent an unexpected response during initialization"));
const INIT_UNFINISHED: Error = Error::Internal(InternalError(
    "the initialization did not finish; clear it with `claviger operator init --abandon`",
));

#[cfg(test)]
mod tests;
