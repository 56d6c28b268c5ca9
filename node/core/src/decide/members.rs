//! Cluster membership. Each change adds a cluster config that names a new member list. Raft's membership follows the
//! member list and never runs ahead of it. The number, key and disk of a retired node are never accepted again.

use super::draft::{Draft, unasked};
use super::roles::has_role;
use super::{Decision, TxnContext, TxnMetadata, newest_header};
use crate::cluster_config::{ClusterConfig, SignedConfig};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::config_chain::ConfigChain;
use crate::crypto::{SigningKey, sha256, sign_as_survivor};
use crate::custody::decide::root_key::{Next, Turned, slots};
use crate::custody::decide::seal::{following, place};
use crate::custody::decide::slots::enough_hsms;
use crate::custody::key_slot::{KeySlot, Root, SlotKind};
use crate::custody::recovery_grant::SignedRecoveryGrant;
use crate::drbg::Drbg;
use crate::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use crate::keyring::SlotPublic;
use crate::member_list::{MEMBERS_MAX, Member, MemberList, PRESENT_MAX, Role};
use crate::name::NodeId;
use crate::policy::action::{CreateJoinTicket, RetireMember, SetMemberRole};
use crate::policy::{Action, DeniedRecord, Permit, RoleBinding, RoleKind};
use crate::record::{Collection, RecordKey, Table, TenantTag, View};
use crate::sealed_records;
use crate::secret::Secret32;
use crate::ticket::{TICKET_MS_MAX, TicketRecord, ticket_digest};
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinTicketRequest {
    /// Number of the new node. No node may have had it before.
    pub node: NodeId,
    /// Lifetime in milliseconds of cluster time, at most [`TICKET_MS_MAX`].
    pub good_for_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRoleRequest {
    /// No duplicates.
    pub nodes: Vec<NodeId>,
    pub role: Role,
    /// Voters that become learners in the same step. The number of voters stays the same if there are as many of them
    /// as `nodes`.
    pub in_place_of: Vec<NodeId>,
}

impl MemberRoleRequest {
    pub fn one(node: NodeId, role: Role, in_place_of: Option<NodeId>) -> MemberRoleRequest {
        MemberRoleRequest { nodes: vec![node], role, in_place_of: in_place_of.into_iter().collect() }
    }
}

/// Expired tickets that are deleted when another one is created, at most.
const CLEARED_AT_ONCE_MAX: usize = 16;
/// Tickets that exist at the same time, at most: the transaction that begins a generation deletes all of them.
const TICKETS_MAX: usize = 256;

/// Creates a join ticket. The outcome is its secret and expiry; both are kept sealed in case the request is repeated.
/// Also deletes expired tickets.
///
/// # Errors
/// `Unmet` for a number that a node had before; `BadRequest`, `TooMany`.
pub fn create_join_ticket(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateJoinTicket>,
    req: &JoinTicketRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<TicketGiven>, Error> {
    let roster = roster(txn_ctx.view)?;
    if req.node == NodeId(0) || roster.member(req.node).is_some() {
        return Err(
            InvalidRequest::Unmet("that number belonged to a node before: name one that no node ever had").into()
        );
    }
    if !(1..=TICKET_MS_MAX).contains(&req.good_for_ms) {
        return Err(InvalidRequest::BadRequest("a time of a week at most").into());
    }
    room(&roster)?;
    let given = TicketGiven { secret: drbg.fresh().spend(), expires: txn_ctx.now.plus_ms(req.good_for_ms) };
    let by = permit.caller().identity().clone();
    let key_hash = *permit.caller().key_hash();
    let record = TicketRecord { node: req.node, expires: given.expires, by, key_hash };
    let over = tickets_over(txn_ctx)?;
    let mut draft = Draft::by(txn_ctx, &permit);
    let ticket = ticket_digest(&given.secret()?);
    draft.put_sealed(txn_ctx.keyring.ticket_record(&ticket), &record.to_bytes(), drbg);
    over.into_iter().for_each(|over| draft.delete(over));
    let answer = given.to_bytes();
    Ok(draft.finish(metadata, &answer, given, drbg))
}

/// Expired tickets to delete. Refuses if there is no room for another ticket: the transaction that begins a generation
/// deletes all of them.
fn tickets_over(txn_ctx: &TxnContext<'_>) -> Result<Vec<RecordKey>, Error> {
    let all = Collection { table: Table::Ticket, tenant: TenantTag::default() };
    let (mut over, open) = (Vec::new(), txn_ctx.view.members(&all, None, TICKETS_MAX));
    let full = open.len() >= TICKETS_MAX;
    for (key, record) in open {
        // A ticket that cannot be read must not block new ones.
        let ticket = txn_ctx.sealed_records().value::<TicketRecord>(&key, &record);
        if ticket.is_ok_and(|ticket| ticket.expires <= txn_ctx.now) && over.len() < CLEARED_AT_ONCE_MAX {
            over.push(key);
        }
    }
    if full && over.is_empty() { Err(InvalidRequest::TooMany("open tickets").into()) } else { Ok(over) }
}

#[derive(Clone, PartialEq, Eq)]
pub struct TicketGiven {
    secret: [u8; 32],
    /// In cluster time.
    pub expires: UnixMs,
}

impl TicketGiven {
    /// The ticket's secret: it identifies the ticket and lets its bearer join.
    pub fn secret(&self) -> Result<Secret32, InternalError> {
        Secret32::copy_from(&self.secret).ok_or(InternalError("a 32-byte key has another width"))
    }
}

impl Canonical for TicketGiven {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.secret).u64(self.expires.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(TicketGiven { secret: r.array()?, expires: UnixMs(r.u64()?) })
    }
}

pub enum Joining {
    /// Propose this: it makes the node a learner and uses up the ticket.
    Joins(Box<Txn>, TicketRecord),
    /// The node has joined before, but the answer was lost.
    Joined,
}

/// Adds the bearer of a join ticket as a learner.
///
/// # Errors
/// `NotFound` for a ticket that does not exist, is used up, has expired or names another node, and if its creator is no
/// longer administrator or their certificate was denied; `Unmet` for a key or disk that a node had before.
pub fn join(txn_ctx: &TxnContext<'_>, secret: &Secret32, line: &Member, drbg: &mut Drbg) -> Result<Joining, Error> {
    let before = roster(txn_ctx.view)?;
    let line = Member { role: Role::Learner, ..line.clone() };
    let known = before.member(line.node);
    if known.is_some_and(|m| m.key == line.key && m.disk == line.disk && m.role != Role::Retired) {
        return Ok(Joining::Joined);
    }
    let ticket = txn_ctx.keyring.ticket_record(&ticket_digest(secret));
    let found = txn_ctx.sealed_records().read::<TicketRecord>(txn_ctx.view, &ticket)?;
    let good = |(record, _): &(TicketRecord, _)| record.node == line.node && txn_ctx.now < record.expires;
    let Some((record, _)) = found.filter(good) else { return Err(InvalidRequest::NotFound.into()) };
    let giver = [RoleBinding::key(&record.by), DeniedRecord::key(&record.key_hash)];
    if !has_role(txn_ctx.view, &record.by, RoleKind::Administrator)? || txn_ctx.view.record(&giver[1]).is_some() {
        return Err(InvalidRequest::NotFound.into());
    }
    let mut after = following_roster(&before);
    after.members.push(line);
    after.members.sort_unstable_by_key(|m| m.node);
    let after = after.behind(&before);
    if !before.leads_to(&after) {
        return Err(InvalidRequest::Unmet(
            "the number, the key or the disk of this node belonged to a node before: take new ones",
        )
        .into());
    }
    let mut link = Linked::with(txn_ctx, |_| {}, &after)?;
    link.preconditions.extend(giver.map(|key| Precondition::Exact(key, txn_ctx.view.version(&key))));
    let txn = unasked(txn_ctx, link.preconditions, link.puts, vec![ticket], drbg);
    Ok(Joining::Joins(Box::new(txn), record))
}

/// Makes nodes voters or learners, all in one step. The outcome is the new epoch of the member list. `checked_epoch` is
/// the epoch of the member list for which the caller checked that enough voters are reachable; that check says nothing
/// about another list.
///
/// # Errors
/// `NotFound`, `BadRequest`, `FailedPrecondition`; `MembersChanging` if the member list has changed since
/// `checked_epoch`.
pub fn set_member_role(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetMemberRole>,
    (req, seen): (&MemberRoleRequest, u64),
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let before = roster(txn_ctx.view)?;
    if before.epoch != seen {
        return Err(UnavailableReason::Moving.into());
    }
    let named: BTreeSet<NodeId> = req.nodes.iter().chain(&req.in_place_of).copied().collect();
    if req.nodes.is_empty() || named.len() < req.nodes.len() + req.in_place_of.len() {
        return Err(InvalidRequest::BadRequest("nodes that are named once each").into());
    }
    let mut after = following_roster(&before);
    for node in &req.nodes {
        turn(&mut after, *node, req.role)?;
    }
    for old in &req.in_place_of {
        if req.role != Role::Voter || before.member(*old).is_some_and(|m| m.role != Role::Voter) {
            return Err(InvalidRequest::BadRequest("a learner that votes in place of a voter").into());
        }
        turn(&mut after, *old, Role::Learner)?;
    }
    if after.voters().is_empty() {
        return Err(InvalidRequest::Unmet("no other node votes: let another one join and vote first").into());
    }
    linked(txn_ctx, &permit, |_| {}, &after, metadata, drbg)
}

/// Retires a learner for ever: its key, disk and number are never accepted again, and the slots of its HSM are deleted.
/// This also rotates the root key, the transaction key and the audit key: the node may have the old root key, and this
/// very log entry reaches it. The outcome is the new epoch of the member list.
///
/// # Errors
/// `NotFound`; `Unmet` for a voter: make it a learner first; `LastHsm` if too few HSMs would be left; as for
/// `rotate_root`.
pub fn retire_member(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RetireMember>,
    node: NodeId,
    next: &Next,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let before = roster(txn_ctx.view)?;
    if before.member(node).is_some_and(|m| m.role == Role::Voter) {
        return Err(InvalidRequest::Unmet("the node still votes: make it a learner first").into());
    }
    let mut after = following_roster(&before);
    turn(&mut after, node, Role::Retired)?;
    if next.holders.contains(&node) {
        return Err(UnavailableReason::Contended.into());
    }
    let after = after.behind(&before);
    let name = |header: &mut ClusterConfig| header.roster = sha256(&[&after.to_bytes()]);
    // Otherwise its HSM could unlock the new root key.
    let all = slots(txn_ctx.view)?;
    let theirs = |slot: &KeySlot| matches!(slot.kind, SlotKind::Hsm { node: of, .. } if of == node);
    let (gone, left): (Vec<KeySlot>, Vec<KeySlot>) = all.iter().cloned().partition(theirs);
    enough_hsms(&all, &left, &before)?;
    let stays = |known: &&SlotPublic| left.iter().any(|slot| slot.number == known.number);
    let keyring = txn_ctx.keyring.with_slots(txn_ctx.keyring.slots().iter().filter(stays).cloned().collect());
    let turned = Turned::to(txn_ctx, next, &keyring, &left, name, drbg)?;
    let mut draft = Draft::by(txn_ctx, &permit);
    turned.write(&mut draft);
    gone.iter().for_each(|slot| draft.delete(slot.key()));
    draft.put_open(RecordKey::only(Table::MemberList), &after);
    Ok(draft.finish_numbered(metadata, after.epoch, drbg))
}

/// Begins the generation for which custodians signed a mandate. The survivor is the only voter; members that the
/// mandate names stay as learners; all others are retired. The transaction key changes, so that retired nodes cannot
/// sign with keys that they kept. `survivor` is the survivor's identity key.
///
/// # Errors
/// `BadRequest` for a mandate that does not follow from the newest cluster config; as for
/// [`member_list_after_recovery`].
pub fn succeed(
    txn_ctx: &TxnContext<'_>,
    mandate: SignedRecoveryGrant,
    survivor: &SigningKey,
    chain: &ConfigChain,
    root: &Root,
    drbg: &mut Drbg,
) -> Result<Txn, Error> {
    if !mandate.follows(chain) {
        return Err(InvalidRequest::BadRequest("a mandate that follows from the newest header").into());
    }
    let after = left_alone(chain, &mandate.mandate.survivor, &mandate.mandate.stay)?;
    let renewed = txn_ctx.keyring.renewed(drbg);
    let sealed = renewed.seal(root, &txn_ctx.lineage, drbg.fresh());
    let begin = |header: &mut ClusterConfig| {
        header.generation = mandate.mandate.generation;
        (header.txn_key, header.keyring) = (renewed.txn_key(), sha256(&[&sealed]));
        header.mandate = Some(Box::new(mandate));
    };
    let mut link = Linked::signed(txn_ctx, begin, &after, |link| sign_as_survivor(survivor, link))?;
    link.puts.push(Put { key: RecordKey::only(Table::Keyring), value: sealed });
    // Join tickets of the old generation are not valid in the new one.
    let all = Collection { table: Table::Ticket, tenant: TenantTag::default() };
    let open = txn_ctx.view.members(&all, None, TICKETS_MAX);
    link.preconditions.push(Precondition::Members(all, txn_ctx.view.members_version(&all)));
    let deletes = open.into_iter().map(|(ticket, _)| ticket).collect();
    Ok(unasked(txn_ctx, link.preconditions, link.puts, deletes, drbg))
}

/// The member list with `survivor` as the only voter and the nodes in `stay` as learners. Lets the caller check a
/// recovery before it asks custodians for signatures.
///
/// # Errors
/// `NumberServed` if that node cannot be the survivor; `BadRequest` if a node in `stay` is not another member;
/// `TooMany` if there is no room for the survivor.
pub fn left_alone(chain: &ConfigChain, survivor: &Member, stay: &BTreeSet<NodeId>) -> Result<MemberList, Error> {
    let before = chain.roster().ok_or(UnavailableReason::NotInitialized)?;
    let after = before.left_to(survivor, stay);
    if !before.leads_to(&after) {
        return Err(InvalidRequest::NumberServed(survivor.node).into());
    }
    if !after.is_left_to(survivor, stay) {
        return Err(InvalidRequest::BadRequest("only other members of the cluster as the nodes that stay").into());
    }
    if after.members.len() > MEMBERS_MAX { Err(InvalidRequest::TooMany("nodes").into()) } else { Ok(after) }
}

/// The current member list.
pub fn roster(view: &dyn View) -> Result<MemberList, InternalError> {
    let found = sealed_records::read_open(view, &RecordKey::only(Table::MemberList))?;
    found.map(|(roster, _)| roster).ok_or(InternalError("an open node has no roster"))
}

fn following_roster(before: &MemberList) -> MemberList {
    MemberList { epoch: before.epoch + 1, members: before.members.clone(), before: before.voters() }
}

fn turn(roster: &mut MemberList, node: NodeId, role: Role) -> Result<(), InvalidRequest> {
    let found = roster.members.iter_mut().find(|m| m.node == node && m.role != Role::Retired);
    let member = found.ok_or(InvalidRequest::NotFound)?;
    if member.role == role {
        return Err(InvalidRequest::Unmet("the node has that role already"));
    }
    member.role = role;
    Ok(())
}

fn room(roster: &MemberList) -> Result<(), InvalidRequest> {
    let full = roster.members.len() >= MEMBERS_MAX || roster.present().len() >= PRESENT_MAX;
    if full { Err(InvalidRequest::TooMany("nodes")) } else { Ok(()) }
}

/// The next cluster config and the member list that it names, with their preconditions.
struct Linked {
    puts: Vec<Put>,
    preconditions: Vec<Precondition>,
}

impl Linked {
    fn with(
        txn_ctx: &TxnContext<'_>,
        change: impl FnOnce(&mut ClusterConfig),
        roster: &MemberList,
    ) -> Result<Linked, Error> {
        Linked::signed(txn_ctx, change, roster, |link| link)
    }

    /// Like `new`; `sign` adds another signature besides that of the transaction key.
    fn signed(
        txn_ctx: &TxnContext<'_>,
        change: impl FnOnce(&mut ClusterConfig),
        roster: &MemberList,
        sign: impl FnOnce(SignedConfig) -> SignedConfig,
    ) -> Result<Linked, Error> {
        let (newest, _) = newest_header(txn_ctx.view)?.ok_or(InternalError("an open node has no header"))?;
        let mut header = ClusterConfig { roster: sha256(&[&roster.to_bytes()]), ..following(&newest) };
        change(&mut header);
        let (old, new, record) =
            (place(newest.header.number), place(header.number), RecordKey::only(Table::MemberList));
        let puts = vec![
            Put { key: new, value: sign(txn_ctx.keyring.sign_header(header)).to_bytes() },
            Put { key: record, value: roster.to_bytes() },
        ];
        let preconditions = [old, new, record].map(|key| Precondition::Exact(key, txn_ctx.view.version(&key)));
        Ok(Linked { puts, preconditions: preconditions.to_vec() })
    }
}

fn linked<A: Action>(
    txn_ctx: &TxnContext<'_>,
    permit: &Permit<A>,
    change: impl FnOnce(&mut ClusterConfig),
    roster: &MemberList,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let link = Linked::with(txn_ctx, change, roster)?;
    let mut draft = Draft::by(txn_ctx, permit);
    link.preconditions.into_iter().for_each(|precondition| draft.also(precondition));
    link.puts.into_iter().for_each(|put| draft.put(put));
    Ok(draft.finish_numbered(metadata, roster.epoch, drbg))
}

#[cfg(test)]
mod tests;
