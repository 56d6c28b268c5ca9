//! A new node joins: it shows its join ticket to a member, which adds it to the member list.

use super::Membership;
use crate::service::ReadOptions;
use crate::service::peer_calls::{ANSWER_WAIT, decode_body};
use bytes::Bytes;
use claviger_core::audit::{AuditRecord, OutcomeCode};
use claviger_core::cluster::member_list::{Member, MemberRole};
use claviger_core::cluster::ticket::{JoinTicket, SeedNode, digest_of_ticket_secret};
use claviger_core::codec::Writer;
use claviger_core::crypto;
use claviger_core::decide::{self, JoinDecision};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, DiskId, Identity, Lineage, Signature};
use claviger_core::policy::Operation;
use claviger_core::secret::Secret32;
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_env::{entropy, runtime};
use claviger_ledger::JoinableCluster;
use claviger_proto::peer::v1 as peer;
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;

/// Prefix of the bytes that a joining node signs.
const JOIN_DOMAIN: &[u8] = b"claviger/v1/join\0";
/// How long a refused node waits before it tries again.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The error for every invalid ticket. It hides the exact reason, because the ticket may be stolen.
const INVALID_TICKET: &str = "this join ticket was used, was revoked, or has expired; ask an administrator to write another \
                         (`claviger operator join`)";
/// Maximum number of attempts to decide a join while the member list is being changed concurrently.
const ATTEMPTS_MAX: usize = 8;

impl Membership {
    /// Joins the cluster of the ticket, and retries until that succeeds. Returns at once if the node belongs to a cluster already.
    pub(crate) async fn join_cluster_with_retries(&self, ticket: &JoinTicket) {
        let mut last_errors = BTreeMap::new();

        while self.service.ledger.lineage().is_none() {
            for seed in &ticket.seeds {
                match self.join_via_seed(ticket, seed).await {
                    Ok(()) => {
                        tracing::info!(lineage = %ticket.lineage, "this node has joined the cluster as a learner");
                        return;
                    }
                    // Do not log the same error again for the same seed node.
                    Err(why) if last_errors.get(&seed.node) == Some(&why) => {}
                    Err(why) => {
                        tracing::warn!(
                            node = seed.node.0,
                            why,
                            "a member refused to let this node join; trying again every second"
                        );
                        last_errors.insert(seed.node, why);
                    }
                }
            }

            runtime::sleep(RETRY_DELAY).await;
        }
    }

    /// Fetches the proven cluster config from a member. If this node is not in the member list yet, shows the ticket to that member and
    /// fetches the config again.
    async fn join_via_seed(&self, ticket: &JoinTicket, seed: &SeedNode) -> Result<(), String> {
        let discovered = self.discover_cluster(ticket, seed).await?;
        if !discovered_cluster_has_member(&discovered, &self.service.own_member_entry()) {
            self.verify_seed_and_send_join_request(ticket, seed, &discovered).await?;
        }

        let discovered = self.discover_cluster(ticket, seed).await?;
        self.service.ledger.join_cluster(discovered).await.map(drop).map_err(|why| why.to_string())
    }

    async fn discover_cluster(&self, ticket: &JoinTicket, seed: &SeedNode) -> Result<JoinableCluster, String> {
        self.service.ledger.discover_cluster(&seed.address, ticket.lineage).await.map_err(|why| why.to_string())
    }

    /// Sends the join request. The request contains the ticket's secret, so this first checks that the seed node is in the cluster's own
    /// member list.
    async fn verify_seed_and_send_join_request(
        &self,
        ticket: &JoinTicket,
        seed: &SeedNode,
        discovered: &JoinableCluster,
    ) -> Result<(), String> {
        let member = discovered.member_list().and_then(|member_list| member_list.member(seed.node));
        if member.is_none_or(|m| m.key != seed.key || m.role == MemberRole::Retired) {
            return Err("the contacted node is not a member any more".into());
        }

        let response =
            self.service.env.network.call(&seed.address, empty_discovery_frame(ticket.lineage), ANSWER_WAIT).await;
        let listener = response.map_err(|why| why.to_string())?.from;
        if listener.key != seed.key || listener.claimed_id != seed.node {
            return Err("another node listens at that member's address".into());
        }

        let frame = Frame { kind: FrameKind::Join, body: self.signed_join_request(ticket).encode_to_vec().into() };
        let answer = self.service.env.network.call(&seed.address, frame, ANSWER_WAIT).await;
        answer.map(drop).map_err(|why| why.to_string())
    }

    fn signed_join_request(&self, ticket: &JoinTicket) -> peer::JoinRequest {
        let member = self.service.own_member_entry();
        let message = join_request_bytes_to_sign(&ticket.digest_of_secret(), &member);
        let signature = crypto::sign(&self.service.config.identity, &message);

        peer::JoinRequest {
            lineage: ticket.lineage.0.to_vec().into(),
            ticket: ticket.secret_bytes().into(),
            node: member.node.0,
            disk: member.disk.0.to_vec().into(),
            signature: signature.0.to_vec().into(),
            feature_level: self.service.config.feature_level.0,
        }
    }

    /// Handles the request of a node that shows a ticket.
    pub(crate) async fn handle_join(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, String> {
        let request = decode_body::<peer::JoinRequest>(body)?;
        if self.service.ledger.lineage().is_none_or(|lineage| request.lineage[..] != lineage.0) {
            return Err("this node belongs to another cluster, or to none".into());
        }
        if self.service.ledger.is_retired_key(&from.key) {
            // Write no audit record: the retired node still has a valid certificate, and could fill the audit log.
            return Err("this node's key was permanently removed from the cluster".into());
        }

        let level = FeatureLevel::from_view(&self.service.ledger.view());
        let supported = FeatureLevel::from_reported(request.feature_level);
        if supported < level {
            return Err(format!(
                "the cluster has feature level {level}, but the release on the joining node only supports levels up to \
                 {supported}: install the release that the members run"
            ));
        }

        let (secret, member) =
            parse_join_request(&request, &from).ok_or("the request is not signed by the node that it names")?;

        let result = self.redeem_ticket_and_add_member(&secret, &member).await;
        self.audit_join(&result)?;
        result.map_err(|why| match why {
            Error::InvalidRequest(InvalidRequest::NotFound) => INVALID_TICKET.to_owned(),
            why => why.to_string(),
        })?;
        Ok(peer::JoinReply {}.encode_to_vec().into())
    }

    /// Adds the node. Returns the administrator that created the ticket, or none if the node is a member already.
    async fn redeem_ticket_and_add_member(
        &self,
        secret: &Secret32,
        member: &Member,
    ) -> Result<Option<Identity>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let joining = {
                let read_view = self.service.await_read_view(ReadOptions::default()).await?;
                let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.service.env.clock.now());
                let drbg = &mut entropy::new_drbg(&*self.service.env.entropy);
                decide::redeem_join_ticket(&txn_ctx, secret, member, drbg)?
            };

            match joining {
                JoinDecision::AlreadyJoined => return Ok(None),
                JoinDecision::Propose(txn, record) => {
                    if self.service.try_commit_once(*txn).await? {
                        return Ok(Some(record.issued_by));
                    }
                    // Another change of the member list came first: decide again.
                }
            }
        }

        Err(UnavailableReason::Contended.into())
    }

    /// Writes the audit record of a join. It is recorded as a role change, made by the administrator who created the ticket.
    fn audit_join(&self, result: &Result<Option<Identity>, Error>) -> Result<(), String> {
        let caller = result.as_ref().ok().cloned().flatten();
        let record =
            AuditRecord::new(self.service.config.node, self.service.env.clock.now(), OutcomeCode::from_result(result));
        let record =
            AuditRecord { caller: caller.map(Into::into), operation: Some(Operation::SetMemberRole), ..record };

        self.service
            .audit_log
            .append_record(record)
            .map_err(|_| Error::from(UnavailableReason::AuditLogFull).to_string())
    }
}

/// Builds an empty request. It is used to find out which node listens at an address before a secret is sent there.
fn empty_discovery_frame(lineage: Lineage) -> Frame {
    let request = peer::AcquaintRequest { lineage: lineage.0.to_vec().into(), links: u64::MAX, ..Default::default() };
    Frame { kind: FrameKind::Discovery, body: request.encode_to_vec().into() }
}

fn discovered_cluster_has_member(discovered: &JoinableCluster, member: &Member) -> bool {
    let found = discovered.member_list().and_then(|member_list| member_list.member(member.node));
    found.is_some_and(|m| m.key == member.key && m.disk == member.disk)
}

/// Parses a request. Returns None unless the request is signed with the key of the connection that it arrived on.
fn parse_join_request(request: &peer::JoinRequest, from: &PeerCertificate) -> Option<(Secret32, Member)> {
    let secret = Secret32::copy_from(&request.ticket)?;
    let disk = request.disk.as_ref().try_into().ok().map(DiskId)?;
    let member = Member { node: from.claimed_id, key: from.key, disk, role: MemberRole::Learner };

    let signature = request.signature.as_ref().try_into().ok().map(Signature)?;
    let message = join_request_bytes_to_sign(&digest_of_ticket_secret(&secret), &member);
    let is_signed = crypto::verify(&member.key, &message, &signature);
    if !is_signed || request.node != member.node.0 {
        return None;
    }

    Some((secret, member))
}

fn join_request_bytes_to_sign(ticket: &Digest, member: &Member) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(JOIN_DOMAIN).raw(&ticket.0);
    w.u64(member.node.0).raw(&member.key.0).raw(&member.disk.0);
    w.into_bytes()
}
