//! A new node joins: it shows its join ticket to a member, which adds it to the member list.

use super::Membership;
use crate::peers::{self, ANSWER_WAIT};
use crate::service::ReadOptions;
use bytes::Bytes;
use claviger_core::audit::{AuditRecord, OutcomeWord};
use claviger_core::codec::Writer;
use claviger_core::crypto;
use claviger_core::decide::{self, Joining};
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::{Member, Role};
use claviger_core::name::{Digest, DiskId, Identity, Lineage, Signature};
use claviger_core::policy::Operation;
use claviger_core::secret::Secret32;
use claviger_core::ticket::{Seed, Ticket, ticket_digest};
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_env::{entropy, runtime};
use claviger_ledger::Met;
use claviger_proto::peer::v1 as peer;
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;

/// Prefix of the bytes that a joining node signs.
const JOIN_DOMAIN: &[u8] = b"claviger/v1/join\0";
/// How long a refused node waits before it tries again.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// For every ticket that is not valid. The exact reason stays secret, because the ticket may be stolen.
const NO_TICKET: &str = "this join ticket was used, was revoked, or has expired; ask an administrator to write another \
                         (`claviger operator join`)";
/// How often a join is decided again if the member list is changed at the same time.
const ATTEMPTS_MAX: usize = 8;

impl Membership {
    /// Joins the cluster of the ticket, and retries until that succeeds. Returns at once if the node belongs to a cluster already.
    pub(crate) async fn join(&self, ticket: &Ticket) {
        let mut told = BTreeMap::new();
        while self.service.ledger.lineage().is_none() {
            for seed in &ticket.seeds {
                match self.join_at(ticket, seed).await {
                    Ok(()) => {
                        tracing::info!(lineage = %ticket.lineage, "this node has joined the cluster as a learner");
                        return;
                    }
                    // Each reason is logged once while it stays the same.
                    Err(why) if told.get(&seed.node) == Some(&why) => {}
                    Err(why) => {
                        tracing::warn!(
                            node = seed.node.0,
                            why,
                            "a member refused to let this node join; trying again every second"
                        );
                        told.insert(seed.node, why);
                    }
                }
            }
            runtime::sleep(AGAIN_AFTER).await;
        }
    }

    /// Fetches the proven cluster config from a member, shows it the ticket if this node is not in the member list yet, and fetches the
    /// config again.
    async fn join_at(&self, ticket: &Ticket, seed: &Seed) -> Result<(), String> {
        let met = self.meet(ticket, seed).await?;
        if !has(&met, &self.service.own_member()) {
            self.show(ticket, seed, &met).await?;
        }
        let met = self.meet(ticket, seed).await?;
        self.service.ledger.join(met).await.map(drop).map_err(|why| why.to_string())
    }

    async fn meet(&self, ticket: &Ticket, seed: &Seed) -> Result<Met, String> {
        self.service.ledger.meet(&seed.address, ticket.lineage).await.map_err(|why| why.to_string())
    }

    /// Shows the ticket's secret only to a node that is in the cluster's own member list.
    async fn show(&self, ticket: &Ticket, seed: &Seed, met: &Met) -> Result<(), String> {
        let member = met.roster().and_then(|roster| roster.member(seed.node));
        if member.is_none_or(|m| m.key != seed.key || m.role == Role::Retired) {
            return Err("it is not a member any more".into());
        }
        let asked = self.service.env.network.call(&seed.address, nothing(ticket.lineage), ANSWER_WAIT).await;
        let there = asked.map_err(|why| why.to_string())?.from;
        if there.key != seed.key || there.claims != seed.node {
            return Err("another node listens there".into());
        }
        let frame = Frame { kind: FrameKind::Join, body: self.request(ticket).encode_to_vec().into() };
        let answer = self.service.env.network.call(&seed.address, frame, ANSWER_WAIT).await;
        answer.map(drop).map_err(|why| why.to_string())
    }

    fn request(&self, ticket: &Ticket) -> peer::JoinRequest {
        let line = self.service.own_member();
        let signature = crypto::sign(&self.service.config.identity, &signed_bytes(&ticket.digest(), &line));
        peer::JoinRequest {
            lineage: ticket.lineage.0.to_vec().into(),
            ticket: ticket.to_show().into(),
            node: line.node.0,
            disk: line.disk.0.to_vec().into(),
            signature: signature.0.to_vec().into(),
            feature_level: self.service.config.feature_level.0,
        }
    }

    /// Handles the request of a node that shows a ticket.
    pub(crate) async fn handle_join(&self, from: PeerCertificate, body: Bytes) -> Result<Bytes, String> {
        let asked = peers::read::<peer::JoinRequest>(body)?;
        if self.service.ledger.lineage().is_none_or(|lineage| asked.lineage[..] != lineage.0) {
            return Err("this node belongs to another cluster, or to none".into());
        }
        if self.service.ledger.has_left(&from.key) {
            // Not recorded: the node still has a valid certificate, and could fill the audit log.
            return Err("this node's key has left the cluster for ever".into());
        }
        let (level, reads) =
            (FeatureLevel::of(&self.service.ledger.view()), FeatureLevel::reported(asked.feature_level));
        if reads < level {
            return Err(format!(
                "the cluster has feature level {level}, and the release on the joining node reads levels up to {reads}: install the \
                 release that the members run"
            ));
        }
        let (secret, line) = read(&asked, &from).ok_or("the request is not signed by the node that it names")?;
        let let_in = self.let_in(&secret, &line).await;
        self.record_join(&let_in)?;
        let_in.map_err(|why| match why {
            Error::InvalidRequest(InvalidRequest::NotFound) => NO_TICKET.to_owned(),
            why => why.to_string(),
        })?;
        Ok(peer::JoinReply {}.encode_to_vec().into())
    }

    /// Adds the node. Returns the administrator that created the ticket, or none if the node is a member already.
    async fn let_in(&self, secret: &Secret32, line: &Member) -> Result<Option<Identity>, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let joining = {
                let reading = self.service.reading(ReadOptions::default()).await?;
                let txn_ctx = reading.opened()?.txn_ctx(&reading.view, self.service.env.clock.now());
                decide::join(&txn_ctx, secret, line, &mut entropy::drbg(&*self.service.env.entropy))?
            };
            match joining {
                Joining::Joined => return Ok(None),
                Joining::Joins(txn, record) => {
                    if self.service.bookkeeping(*txn).await? {
                        return Ok(Some(record.by));
                    }
                    // Another change of the member list came first: decide again.
                }
            }
        }
        Err(UnavailableReason::Contended.into())
    }

    /// Records a join as a change of the member's role by the administrator that created the ticket.
    fn record_join(&self, let_in: &Result<Option<Identity>, Error>) -> Result<(), String> {
        let caller = let_in.as_ref().ok().cloned().flatten();
        let record = AuditRecord::bare(self.service.config.node, self.service.env.clock.now(), OutcomeWord::of(let_in));
        let record = AuditRecord { caller, operation: Some(Operation::SetMemberRole), ..record };
        self.service.audit_log.write(record).map_err(|_| Error::from(UnavailableReason::AuditLogFull).to_string())
    }
}

/// A request without content, to learn which node listens there before a secret is sent.
fn nothing(lineage: Lineage) -> Frame {
    let asked = peer::AcquaintRequest { lineage: lineage.0.to_vec().into(), links: u64::MAX, ..Default::default() };
    Frame { kind: FrameKind::Discovery, body: asked.encode_to_vec().into() }
}

fn has(met: &Met, line: &Member) -> bool {
    let found = met.roster().and_then(|roster| roster.member(line.node));
    found.is_some_and(|m| m.key == line.key && m.disk == line.disk)
}

/// Parses a request. None unless it is signed by the key of the connection that it came over.
fn read(asked: &peer::JoinRequest, from: &PeerCertificate) -> Option<(Secret32, Member)> {
    let secret = Secret32::copy_from(&asked.ticket)?;
    let disk = asked.disk.as_ref().try_into().ok().map(DiskId)?;
    let line = Member { node: from.claims, key: from.key, disk, role: Role::Learner };
    let signature = asked.signature.as_ref().try_into().ok().map(Signature)?;
    let good = asked.node == line.node.0;
    let signed = crypto::verify(&line.key, &signed_bytes(&ticket_digest(&secret), &line), &signature);
    (good && signed).then_some((secret, line))
}

fn signed_bytes(ticket: &Digest, line: &Member) -> Vec<u8> {
    let mut w = Writer::default();
    w.raw(JOIN_DOMAIN).raw(&ticket.0);
    w.u64(line.node.0).raw(&line.key.0).raw(&line.disk.0);
    w.into_bytes()
}
