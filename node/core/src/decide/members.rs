//! Cluster membership. Each change adds a cluster config that names a new member list. Raft's membership follows the
//! member list and never runs ahead of it. The number, key and disk of a retired node are never accepted again.

use super::draft::{TxnDraft, build_background_txn};
use super::roles::has_role;
use super::{Decision, TxnContext, TxnMetadata, newest_config};
use crate::cluster::config::{ClusterConfig, SignedConfig, sign_config_as_survivor};
use crate::cluster::config_chain::ConfigChain;
use crate::cluster::member_list::{ACTIVE_MEMBERS_MAX, MEMBERS_MAX, Member, MemberList, MemberRole};
use crate::cluster::ticket::{TICKET_MS_MAX, TicketRecord, digest_of_ticket_secret};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{SigningKey, sha256};
use crate::custody::key_slot::{KeySlot, RootKey, SlotKind};
use crate::custody::mandate::SignedMandate;
use crate::decide::custody::root_key::{KeyringUpdate, NextRootKey, read_slots};
use crate::decide::custody::seal::{config_record_key, unchanged_successor_config};
use crate::decide::custody::slots::check_enough_hsms_remain;
use crate::drbg::Drbg;
use crate::encrypted_records;
use crate::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use crate::feature_level::FeatureLevel;
use crate::keyring::SlotPublic;
use crate::name::NodeId;
use crate::policy::action::{CreateJoinTicket, RetireMember, SetMemberRole};
use crate::policy::{DeniedRecord, Permit, RoleBinding, RoleKind};
use crate::record::{Collection, RecordKey, RecordView, Table, TenantTag};
use crate::secret::Secret32;
use crate::time::UnixMs;
use crate::txn::{Precondition, Put, Txn};
use std::collections::BTreeSet;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinTicketRequest {
    /// Number of the new node. No node may have had it before.
    pub node: NodeId,
    /// Lifetime in milliseconds of cluster time, at most [`TICKET_MS_MAX`].
    pub good_for_ms: u64,
    /// If true, only a witness can join with the ticket.
    pub is_for_witness: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRoleRequest {
    /// The nodes whose role changes. The list must not contain duplicates.
    pub nodes: Vec<NodeId>,
    pub role: MemberRole,
    /// Voters that become learners in the same step. If this list is as long as `nodes`, the number of voters stays the same.
    pub in_place_of: Vec<NodeId>,
}

impl MemberRoleRequest {
    pub fn for_one_node(node: NodeId, role: MemberRole, in_place_of: Option<NodeId>) -> MemberRoleRequest {
        MemberRoleRequest { nodes: vec![node], role, in_place_of: in_place_of.into_iter().collect() }
    }
}

/// Maximum number of expired tickets that are deleted when a new ticket is created.
const CLEARED_AT_ONCE_MAX: usize = 16;
/// Maximum number of tickets. The limit exists because the transaction that begins a generation must delete all tickets.
const TICKETS_MAX: usize = 256;

/// Creates a join ticket, and deletes expired tickets. The outcome is the ticket's secret and expiry time. Both are stored sealed, so
/// that a repeated request gets the same response.
///
/// # Errors
/// `FailedPrecondition` if the node number was used before; `BadRequest`, `TooMany`.
pub fn create_join_ticket(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<CreateJoinTicket>,
    req: &JoinTicketRequest,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<IssuedTicket>, Error> {
    let member_list = read_member_list(txn_ctx.view)?;
    if req.node == NodeId(0) || member_list.member(req.node).is_some() {
        return Err(InvalidRequest::FailedPrecondition(
            "this node number was used before; choose a number that was never used",
        )
        .into());
    }
    if !(1..=TICKET_MS_MAX).contains(&req.good_for_ms) {
        return Err(
            InvalidRequest::BadRequest("a join ticket's lifetime must be more than 0 and up to one week").into()
        );
    }
    check_room_for_member(&member_list)?;
    if req.is_for_witness {
        txn_ctx.require_feature_level(FeatureLevel::WITNESSES)?;
    }

    let issued = IssuedTicket { secret: drbg.fresh().into_bytes(), expires: txn_ctx.now.plus_ms(req.good_for_ms) };
    let issued_by = permit.caller().identity()?.clone();
    let key_hash = *permit.caller().key_hash();
    let record = TicketRecord {
        node: req.node,
        expires: issued.expires,
        issued_by,
        key_hash,
        is_for_witness: req.is_for_witness,
    };
    let expired = find_expired_tickets_and_check_room(txn_ctx)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    let ticket = digest_of_ticket_secret(&issued.secret()?);
    draft.put_sealed(txn_ctx.keyring.ticket_record_key(&ticket), &record.to_bytes(), drbg);
    for key in expired {
        draft.delete(key);
    }

    let answer = issued.to_bytes();
    Ok(draft.finish_into_decision(metadata, &answer, issued, drbg))
}

/// Returns the expired tickets to delete. Fails if there is no room for another ticket. Tickets are limited because the transaction
/// that begins a generation must delete all of them.
fn find_expired_tickets_and_check_room(txn_ctx: &TxnContext<'_>) -> Result<Vec<RecordKey>, Error> {
    let all = Collection { table: Table::Ticket, tenant: TenantTag::default() };
    let mut expired = Vec::new();
    let open = txn_ctx.view.scan_collection(&all, None, TICKETS_MAX);
    let full = open.len() >= TICKETS_MAX;

    for (key, record) in open {
        // A ticket that cannot be read must not block new ones.
        let ticket = txn_ctx.encrypted_records().decrypt_and_parse::<TicketRecord>(&key, &record);
        if ticket.is_ok_and(|ticket| ticket.expires <= txn_ctx.now) && expired.len() < CLEARED_AT_ONCE_MAX {
            expired.push(key);
        }
    }

    if full && expired.is_empty() {
        Err(InvalidRequest::TooMany(
            "there are too many unused join tickets (the limit is 256); wait until some expire",
        )
        .into())
    } else {
        Ok(expired)
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct IssuedTicket {
    secret: [u8; 32],
    /// In cluster time.
    pub expires: UnixMs,
}

impl IssuedTicket {
    /// The ticket's secret: it identifies the ticket and lets its bearer join.
    pub fn secret(&self) -> Result<Secret32, InternalError> {
        Secret32::copy_from(&self.secret).ok_or(InternalError("a key does not have the expected 32 bytes"))
    }
}

impl Canonical for IssuedTicket {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.secret).u64(self.expires.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(IssuedTicket { secret: r.array()?, expires: UnixMs(r.u64()?) })
    }
}

pub enum JoinDecision {
    /// The caller must propose this transaction, which makes the node a learner and uses up the ticket.
    Propose(Box<Txn>, TicketRecord),
    /// The node has joined before, but the answer was lost.
    AlreadyJoined,
}

/// Adds the bearer of a join ticket as a learner.
///
/// # Errors
/// `NotFound` if the ticket does not exist, is used up, has expired or names another node. Also `NotFound` if the ticket's creator
/// is no longer an administrator, or the creator's certificate was denied. `FailedPrecondition` if the key or disk was used before.
pub fn redeem_join_ticket(
    txn_ctx: &TxnContext<'_>,
    secret: &Secret32,
    member: &Member,
    drbg: &mut Drbg,
) -> Result<JoinDecision, Error> {
    let before = read_member_list(txn_ctx.view)?;
    let member = Member { role: MemberRole::Learner, ..member.clone() };
    let known = before.member(member.node);
    if known.is_some_and(|m| m.key == member.key && m.disk == member.disk && m.role != MemberRole::Retired) {
        return Ok(JoinDecision::AlreadyJoined);
    }

    let ticket = txn_ctx.keyring.ticket_record_key(&digest_of_ticket_secret(secret));
    let found = txn_ctx.encrypted_records().read_and_decrypt::<TicketRecord>(txn_ctx.view, &ticket)?;
    let good = |(record, _): &(TicketRecord, _)| record.node == member.node && txn_ctx.now < record.expires;
    let Some((record, _)) = found.filter(good) else { return Err(InvalidRequest::NotFound.into()) };

    let issuer_role = RoleBinding::record_key(&record.issued_by);
    let issuer_denial = DeniedRecord::record_key(&record.key_hash);
    if !has_role(txn_ctx.view, &record.issued_by, RoleKind::Administrator)?
        || txn_ctx.view.record(&issuer_denial).is_some()
    {
        return Err(InvalidRequest::NotFound.into());
    }

    if member.disk.is_witness() {
        txn_ctx.require_feature_level(FeatureLevel::WITNESSES)?;
    } else if record.is_for_witness {
        return Err(InvalidRequest::FailedPrecondition("only a witness can join with this ticket").into());
    }

    let mut after = copy_member_list_for_next_epoch(&before);
    after.members.push(member);
    after.members.sort_unstable_by_key(|m| m.node);
    let after = after.carry_over_previous_voters(&before);
    if !before.is_valid_successor(&after) {
        return Err(InvalidRequest::FailedPrecondition(
            "this node's number, key or disk was used in this cluster before; use a new number, a new key and \
             an empty disk",
        )
        .into());
    }

    let mut update = MemberListUpdate::new(txn_ctx, &after)?;
    for key in [issuer_role, issuer_denial] {
        update.preconditions.push(Precondition::Exact(key, txn_ctx.view.version(&key)));
    }
    let txn = build_background_txn(txn_ctx, update.preconditions, update.puts, vec![ticket], drbg);
    Ok(JoinDecision::Propose(Box::new(txn), record))
}

/// Makes nodes voters or learners, all in one step. The outcome is the new epoch of the member list. The caller must have checked
/// that enough voters are reachable. That check is valid for only one member list, and `checked_epoch` is the epoch of that list.
///
/// # Errors
/// `NotFound`, `BadRequest`, `FailedPrecondition`; `MembersChanging` if the member list has changed since
/// `checked_epoch`.
pub fn set_member_role(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<SetMemberRole>,
    req: &MemberRoleRequest,
    checked_epoch: u64,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let before = read_member_list(txn_ctx.view)?;
    if before.epoch != checked_epoch {
        return Err(UnavailableReason::MembersChanging.into());
    }

    let named: BTreeSet<NodeId> = req.nodes.iter().chain(&req.in_place_of).copied().collect();
    if req.nodes.is_empty() || named.len() < req.nodes.len() + req.in_place_of.len() {
        return Err(InvalidRequest::BadRequest(
            "the request names no node, or names a node twice; name each node once",
        )
        .into());
    }

    let mut after = copy_member_list_for_next_epoch(&before);
    for node in &req.nodes {
        change_member_role(&mut after, *node, req.role)?;
    }
    for old in &req.in_place_of {
        if req.role != MemberRole::Voter || before.member(*old).is_some_and(|m| m.role != MemberRole::Voter) {
            return Err(InvalidRequest::BadRequest(
                "only a voter can be replaced, and only by a new voter; promote a learner in place of a current voter",
            )
            .into());
        }
        change_member_role(&mut after, *old, MemberRole::Learner)?;
    }

    if !after.has_voter_besides_witnesses() {
        return Err(InvalidRequest::FailedPrecondition(
            "this change would leave no voter (witnesses do not count): first add another node and make it a voter",
        )
        .into());
    }

    let update = MemberListUpdate::new(txn_ctx, &after)?;
    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    for precondition in update.preconditions {
        draft.add_precondition(precondition);
    }
    for put in update.puts {
        draft.put_encoded_clear(put);
    }
    Ok(draft.finish_with_number_outcome(metadata, after.epoch, drbg))
}

/// Retires a learner permanently. Its key, disk and number are never accepted again, and its HSM slots are deleted. Also rotates the
/// root key, the transaction key and the audit key. The rotation is needed because the retired node may have the old root key, and
/// still receives the log entry that retires it. The outcome is the new epoch of the member list.
///
/// # Errors
/// `NotFound`; `FailedPrecondition` for a voter: make it a learner first; `LastHsm` if too few HSMs would be left; as for
/// `rotate_root`.
pub fn retire_learner_and_rotate_root(
    txn_ctx: &TxnContext<'_>,
    permit: Permit<RetireMember>,
    node: NodeId,
    next: &NextRootKey,
    metadata: TxnMetadata,
    drbg: &mut Drbg,
) -> Result<Decision<u64>, Error> {
    let before = read_member_list(txn_ctx.view)?;
    if before.member(node).is_some_and(|m| m.role == MemberRole::Voter) {
        return Err(InvalidRequest::FailedPrecondition("the node still votes: make it a learner first").into());
    }

    let mut after = copy_member_list_for_next_epoch(&before);
    change_member_role(&mut after, node, MemberRole::Retired)?;
    if next.holders.contains(&node) {
        return Err(UnavailableReason::Contended.into());
    }

    let after = after.carry_over_previous_voters(&before);
    let update_config = |config: &mut ClusterConfig| config.member_list = sha256(&[&after.to_bytes()]);

    // Delete the node's HSM slots. Otherwise its HSM could unlock the new root key.
    let all = read_slots(txn_ctx.view)?;
    let theirs = |slot: &KeySlot| matches!(slot.kind, SlotKind::Hsm { node: of, .. } if of == node);
    let (gone, left): (Vec<KeySlot>, Vec<KeySlot>) = all.iter().cloned().partition(theirs);
    check_enough_hsms_remain(&all, &left, &before)?;

    let stays = |known: &&SlotPublic| left.iter().any(|slot| slot.number == known.number);
    let keyring =
        txn_ctx.keyring.with_slots(txn_ctx.keyring.slot_public_keys().iter().filter(stays).cloned().collect());
    let update = KeyringUpdate::with_new_root(txn_ctx, next, &keyring, &left, update_config, drbg)?;

    let mut draft = TxnDraft::from_permit(txn_ctx, &permit);
    update.write_to_draft(&mut draft);
    for slot in &gone {
        draft.delete(slot.record_key());
    }
    draft.put_clear(RecordKey::singleton(Table::MemberList), &after);
    Ok(draft.finish_with_number_outcome(metadata, after.epoch, drbg))
}

/// Begins the generation for which custodians signed a mandate. The survivor is the only voter; members that the
/// mandate names stay as learners; all others are retired. The transaction key changes, so that retired nodes cannot
/// sign with keys that they kept. `survivor` is the survivor's identity key.
///
/// # Errors
/// `BadRequest` for a mandate that does not follow from the newest cluster config; as for
/// [`member_list_after_recovery`].
pub fn begin_generation_from_mandate(
    txn_ctx: &TxnContext<'_>,
    mandate: SignedMandate,
    survivor: &SigningKey,
    chain: &ConfigChain,
    root: &RootKey,
    drbg: &mut Drbg,
) -> Result<Txn, Error> {
    if !mandate.is_valid_for_chain(chain) {
        return Err(InvalidRequest::BadRequest(
            "the mandate does not match the newest cluster config; ask the custodians for a new one with `claviger \
             operator recover`",
        )
        .into());
    }

    let after = member_list_after_recovery(chain, &mandate.mandate.survivor, &mandate.mandate.stay)?;
    let renewed = txn_ctx.keyring.with_new_txn_and_audit_keys(drbg);
    let sealed = renewed.seal(root, &txn_ctx.lineage, drbg.fresh());

    let begin = |config: &mut ClusterConfig| {
        config.generation = mandate.mandate.generation;
        config.txn_key = renewed.public_txn_key();
        config.keyring = sha256(&[&sealed]);
        config.mandate = Some(Box::new(mandate));
    };
    let mut update = MemberListUpdate::with_extra_signature(txn_ctx, begin, &after, |update| {
        sign_config_as_survivor(survivor, update)
    })?;
    update.puts.push(Put { key: RecordKey::singleton(Table::Keyring), value: sealed });

    // Join tickets of the old generation are not valid in the new one.
    let all = Collection { table: Table::Ticket, tenant: TenantTag::default() };
    let open = txn_ctx.view.scan_collection(&all, None, TICKETS_MAX);
    update.preconditions.push(Precondition::Members(all, txn_ctx.view.collection_version(&all)));
    let deletes = open.into_iter().map(|(ticket, _)| ticket).collect();

    Ok(build_background_txn(txn_ctx, update.preconditions, update.puts, deletes, drbg))
}

/// Returns the member list with `survivor` as the only voter and the nodes in `stay` as learners. A caller can use this to check a
/// recovery before it asks custodians for signatures.
///
/// # Errors
/// `NodeIdReused` if the given node cannot be the survivor; `BadRequest` if `stay` names the survivor or a node that is not a member;
/// `TooMany` if there is no room for the survivor.
pub fn member_list_after_recovery(
    chain: &ConfigChain,
    survivor: &Member,
    stay: &BTreeSet<NodeId>,
) -> Result<MemberList, Error> {
    let before = chain.member_list().ok_or(UnavailableReason::NotInitialized)?;
    if survivor.disk.is_witness() {
        return Err(UnavailableReason::Witness.into());
    }

    let after = before.reduce_to_survivor(survivor, stay);
    if !before.is_valid_successor(&after) {
        return Err(InvalidRequest::NodeIdReused(survivor.node).into());
    }
    if !after.is_reduced_to_survivor(survivor, stay) {
        return Err(InvalidRequest::BadRequest(
            "--with can list only current members of the cluster other than this node; correct the list",
        )
        .into());
    }
    if after.members.len() > MEMBERS_MAX {
        Err(InvalidRequest::TooMany(
            "the cluster has too many nodes; it can have up to 64 at a time, and 1,024 including removed ones",
        )
        .into())
    } else {
        Ok(after)
    }
}

/// The current member list.
pub fn read_member_list(view: &dyn RecordView) -> Result<MemberList, InternalError> {
    let found = encrypted_records::read_clear(view, &RecordKey::singleton(Table::MemberList))?;
    found.map(|(member_list, _)| member_list).ok_or(InternalError("an open node has no member list"))
}

fn copy_member_list_for_next_epoch(before: &MemberList) -> MemberList {
    MemberList { epoch: before.epoch + 1, members: before.members.clone(), previous_voters: before.voters() }
}

fn change_member_role(member_list: &mut MemberList, node: NodeId, role: MemberRole) -> Result<(), InvalidRequest> {
    let found = member_list.members.iter_mut().find(|m| m.node == node && m.role != MemberRole::Retired);
    let member = found.ok_or(InvalidRequest::NotFound)?;

    if member.role == role {
        return Err(InvalidRequest::FailedPrecondition("the node has that role already"));
    }
    member.role = role;
    Ok(())
}

fn check_room_for_member(member_list: &MemberList) -> Result<(), InvalidRequest> {
    let full =
        member_list.members.len() >= MEMBERS_MAX || member_list.voters_and_learners().len() >= ACTIVE_MEMBERS_MAX;
    if full {
        Err(InvalidRequest::TooMany(
            "the cluster has too many nodes; it can have up to 64 at a time, and 1,024 including removed ones",
        ))
    } else {
        Ok(())
    }
}

/// The next cluster config and the member list that it names, with their preconditions.
struct MemberListUpdate {
    puts: Vec<Put>,
    preconditions: Vec<Precondition>,
}

impl MemberListUpdate {
    fn new(txn_ctx: &TxnContext<'_>, member_list: &MemberList) -> Result<MemberListUpdate, Error> {
        MemberListUpdate::with_extra_signature(txn_ctx, |_| {}, member_list, |signed_config| signed_config)
    }

    /// Like `new`, but `change` sets more fields of the cluster config, and `sign` adds a second signature to the config.
    fn with_extra_signature(
        txn_ctx: &TxnContext<'_>,
        change: impl FnOnce(&mut ClusterConfig),
        member_list: &MemberList,
        sign: impl FnOnce(SignedConfig) -> SignedConfig,
    ) -> Result<MemberListUpdate, Error> {
        let (newest, _) = newest_config(txn_ctx.view)?.ok_or(InternalError("an open node has no cluster config"))?;
        let mut config =
            ClusterConfig { member_list: sha256(&[&member_list.to_bytes()]), ..unchanged_successor_config(&newest) };
        change(&mut config);

        let old = config_record_key(newest.config.number);
        let new = config_record_key(config.number);
        let record = RecordKey::singleton(Table::MemberList);
        let puts = vec![
            Put { key: new, value: sign(txn_ctx.keyring.sign_config(config)).to_bytes() },
            Put { key: record, value: member_list.to_bytes() },
        ];
        let preconditions = [old, new, record].map(|key| Precondition::Exact(key, txn_ctx.view.version(&key)));
        Ok(MemberListUpdate { puts, preconditions: preconditions.to_vec() })
    }
}

#[cfg(test)]
mod tests;
