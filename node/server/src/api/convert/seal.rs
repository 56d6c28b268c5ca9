//! Cluster initialization, key slots, ceremonies and sealing.

use super::resharing::signature;
use super::{Parsed, array, named, policy, proof_out, stamp, timestamp, wanted};
use crate::service::RequestStamp;
use crate::unsealer::{
    Begun, InitOutcome, InitRequest, OfferShareRequest, Offered, Recovery, RecoveryConsentRequest, RecoveryRequest,
    SealStatus, SlotView,
};
use claviger_core::approval::ApprovalPolicy;
use claviger_core::codec::Canonical;
use claviger_core::custody::ceremony::{Accepted, Presence, Progress, Shown};
use claviger_core::custody::consent::Roll;
use claviger_core::custody::key_slot::SlotKind;
use claviger_core::decide::enough_spares;
use claviger_core::error::InvalidRequest;
use claviger_core::member_list::{CustodianKeys, HOLDERS_MAX, Holder, PRESENT_MAX};
use claviger_core::name::{CeremonyId, Digest, Identity, NodeId, Signature, VerifyingKey};
use claviger_core::policy::SealView;
use claviger_core::time::UnixMs;
use claviger_env::network::PortState;
use claviger_ledger::Status;
use claviger_ledger::{MemberAnswer, MemberFound};
use claviger_proto::v1;

/// Longest encrypted share, in bytes. Its payload has a few hundred bytes.
const SEALED_SHARE_BYTES_MAX: usize = 4_096;

pub(in crate::api) fn get_seal_status(_: v1::GetSealStatusRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn get_seal_status_done(status: SealStatus) -> v1::GetSealStatusResponse {
    let (threshold, shares) = status.shares.unwrap_or_default();
    v1::GetSealStatusResponse {
        node: status.own.node.0,
        state: seal_state(status.seal).into(),
        cluster: status.cluster.to_string(),
        region: status.region.to_string(),
        lineage: status.own.lineage.map_or_else(Vec::new, |l| l.0.to_vec()).into(),
        generation: status.generation,
        seal_epoch: status.seal_epoch,
        threshold: threshold.into(),
        shares: shares.into(),
        slot_kind: status.slot_kind.into(),
        ceremony: status.ceremony.map(ceremony_out),
        version: status.version.into(),
        commit: status.commit.into(),
        rehearsal: status.rehearsal,
        serving: Some(status.health.is_ok()),
        not_serving_reason: crate::service::reason_word(status.health).into(),
        waits_for: waits_for(&status.own).into(),
        share_epoch: status.share_epoch,
        held: status.held.map(|Holder { index, digest, .. }| v1::HeldShare {
            index: index.into(),
            checksum: digest.to_bytes().into(),
        }),
        hsm: match status.hsm_up {
            None => "",
            Some(true) => "ready",
            Some(false) => "away",
        }
        .into(),
        stays_sealed: status.stays_sealed,
    }
}

fn waits_for(own: &Status) -> &'static str {
    match (own.asking, own.trusted) {
        (true, _) => "peers",
        (false, false) => "checkpoint",
        (false, true) => "",
    }
}

fn seal_state(seal: SealView) -> v1::SealState {
    match seal {
        SealView::Uninitialized => v1::SealState::Uninitialized,
        SealView::Sealed => v1::SealState::Sealed,
        SealView::Open => v1::SealState::Open,
    }
}

pub(in crate::api) fn initialize(req: v1::InitializeRequest) -> Parsed<InitRequest> {
    if req.custodians.len() > HOLDERS_MAX || req.administrators.len() > HOLDERS_MAX {
        return Err(InvalidRequest::TooManyInRequest("custodians or administrators: 64 at most").into());
    }
    let threshold: u8 = req.threshold.try_into().map_err(|_| wanted("a threshold of at most 64"))?;
    let count = req.custodians.len();
    let approvals = match req.approvals {
        _ if count == 0 => None,
        None => ApprovalPolicy::at_first(threshold, count),
        Some(given) if given.operations.is_empty() => None,
        Some(given) => Some(policy(given)?),
    };
    if count > 0 {
        enough_spares(threshold, count, req.few_spares)?;
    }
    Ok(InitRequest {
        threshold,
        custodians: req.custodians.into_iter().map(custodian).collect::<Parsed<_>>()?,
        administrators: req.administrators.iter().map(|a| named("administrators", a)).collect::<Parsed<_>>()?,
        grants: Vec::new(),
        unproven: req.shares_may_be_unproven,
        approvals,
    })
}

pub(super) fn custodian(given: v1::CustodianKeys) -> Parsed<CustodianKeys> {
    Ok(CustodianKeys {
        identity: named("custodians.identity", &given.identity)?,
        recipient: given.recipient,
        signing: VerifyingKey(array(&given.signing_key, "a signing key of 32 bytes")?),
        duties: Signature(array(&given.duties, "duties that each custodian has signed, 64 bytes")?),
    })
}

pub(in crate::api) fn initialize_done(founded: InitOutcome) -> v1::InitializeResponse {
    v1::InitializeResponse {
        lineage: founded.lineage.0.to_vec().into(),
        shares: founded.shares.into_iter().map(share).collect(),
        revision: founded.sequence,
    }
}

pub(super) fn share((who, content): (Identity, String)) -> v1::ShareFile {
    v1::ShareFile { custodian: who.to_string(), content }
}

pub(in crate::api) fn abandon_initialize(_: v1::AbandonInitializeRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn abandon_initialize_done((): ()) -> v1::AbandonInitializeResponse {
    v1::AbandonInitializeResponse {}
}

pub(in crate::api) fn begin_unseal(_: v1::BeginUnsealRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn begin_unseal_done(begun: Begun) -> v1::BeginUnsealResponse {
    v1::BeginUnsealResponse {
        ceremony: Some(ceremony_out(begun.progress)),
        statement: begun.signed.key.to_bytes().into(),
        signature: begun.signed.signature.0.to_vec().into(),
        host_key: begun.host_key.0.to_vec().into(),
        proof: Some(proof_out(&begun.proof)),
        mandate: begun.mandate.map_or_else(Vec::new, |mandate| mandate.to_bytes()).into(),
    }
}

pub(in crate::api) fn begin_recovery(req: v1::BeginRecoveryRequest) -> Parsed<RecoveryRequest> {
    if req.unasked.len() > PRESENT_MAX {
        return Err(InvalidRequest::TooManyInRequest("nodes that were not asked: 64 at most").into());
    }
    if req.stay.len() > PRESENT_MAX {
        return Err(InvalidRequest::TooManyInRequest("nodes that are to stay: 64 at most").into());
    }
    let nodes = |all: Vec<u64>| all.into_iter().map(NodeId).collect();
    Ok(RecoveryRequest { unasked: nodes(req.unasked), stay: nodes(req.stay), rehearsal: req.rehearsal })
}

pub(in crate::api) fn begin_recovery_done(recovery: Recovery) -> v1::BeginRecoveryResponse {
    v1::BeginRecoveryResponse { recovery: Some(recovery_out(&recovery)), proof: Some(proof_out(&recovery.proof)) }
}

pub(in crate::api) fn get_recovery(_: v1::GetRecoveryRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn get_recovery_done(recovery: Recovery) -> v1::GetRecoveryResponse {
    let v1::BeginRecoveryResponse { recovery, proof } = begin_recovery_done(recovery);
    v1::GetRecoveryResponse { recovery, proof }
}

pub(in crate::api) fn consent_to_recovery(req: v1::ConsentToRecoveryRequest) -> Parsed<RecoveryConsentRequest> {
    Ok(RecoveryConsentRequest {
        mandate: Digest(array(&req.mandate, "a mandate's digest of 32 bytes")?),
        consent: signature(req.consent.ok_or_else(|| wanted("a custodian's signature"))?)?,
    })
}

pub(in crate::api) fn consent_to_recovery_done(recovery: Recovery) -> v1::ConsentToRecoveryResponse {
    v1::ConsentToRecoveryResponse { recovery: Some(recovery_out(&recovery)) }
}

/// The custodians who have signed, and the identities of those who have not.
pub(super) fn roll(Roll { signed, missing }: Roll<'_>) -> (Vec<v1::Signer>, Vec<String>) {
    let signer = |(who, at): (&Identity, UnixMs)| v1::Signer { identity: who.to_string(), time: Some(timestamp(at)) };
    (signed.into_iter().map(signer).collect(), missing.into_iter().map(Identity::to_string).collect())
}

fn recovery_out(recovery: &Recovery) -> v1::Recovery {
    let gathering = &recovery.gathering;
    let (signed, missing) = roll(gathering.signed());
    v1::Recovery {
        mandate: gathering.mandate().to_bytes().into(),
        threshold: gathering.custodians().threshold.into(),
        signed,
        missing,
        given: recovery.given,
        snapshot: recovery.snapshot.as_ref().map_or_else(Vec::new, Canonical::to_bytes).into(),
        unasked: recovery.unasked.iter().map(|node| node.0).collect(),
        revision: recovery.reach.map_or(0, |reach| reach.revision),
        time: recovery.reach.map(|reach| timestamp(reach.time)),
        missing_entries: recovery.reach.map_or(0, |reach| reach.missing_entries),
        answers: recovery.answers.iter().map(member_answer_out).collect(),
    }
}

fn member_answer_out(member: &MemberAnswer) -> v1::MemberAnswer {
    let answer = match member.found {
        MemberFound::Node(node) if node == member.node => "runs".to_owned(),
        MemberFound::Node(other) => format!("node {other} answers there"),
        MemberFound::Stranger => "a node answers there that is empty, or of another cluster".to_owned(),
        MemberFound::NoAnswer(PortState::Silent) => {
            "no answer: the host is off, or cannot be reached from this node".to_owned()
        }
        MemberFound::NoAnswer(PortState::NoListener) => "the host is there, and refuses the connection".to_owned(),
        MemberFound::NoAnswer(PortState::NoTls) => {
            "accepts the connection, but speaks no TLS: a proxy, or a node that hangs".to_owned()
        }
        MemberFound::NoAnswer(PortState::Tls) => "speaks TLS, but does not talk to this node".to_owned(),
    };
    v1::MemberAnswer { node: member.node.0, address: member.address.clone(), answer }
}

pub(in crate::api) fn get_ceremony(req: v1::GetCeremonyRequest) -> Parsed<CeremonyId> {
    ceremony_id(&req.id)
}

pub(in crate::api) fn get_ceremony_done(ceremony: Progress) -> v1::GetCeremonyResponse {
    v1::GetCeremonyResponse { ceremony: Some(ceremony_out(ceremony)) }
}

fn ceremony_id(bytes: &[u8]) -> Parsed<CeremonyId> {
    Ok(CeremonyId(array(bytes, "a ceremony id of 16 bytes")?))
}

pub(in crate::api) fn offer_share(req: v1::OfferShareRequest) -> Parsed<OfferShareRequest> {
    if req.sealed_share.len() > SEALED_SHARE_BYTES_MAX {
        return Err(InvalidRequest::TooLong("a sealed share of more than 4,096 bytes").into());
    }
    let signature = Signature(array(&req.presence, "the custodian's own signature of 64 bytes")?);
    let presence = Presence { signature, stays: req.stays, first: None };
    Ok(OfferShareRequest {
        ceremony: ceremony_id(&req.ceremony)?,
        index: req.index.try_into().map_err(|_| wanted("an index of at most 64"))?,
        sealed_share: req.sealed_share.into(),
        shown: Shown { proof: Signature(array(&req.proof, "a proof of 64 bytes")?), presence },
    })
}

pub(in crate::api) fn offer_share_done(offered: Offered) -> v1::OfferShareResponse {
    v1::OfferShareResponse {
        ceremony: Some(ceremony_out(offered.progress)),
        opened: !offered.opened_nodes.is_empty(),
        opened_nodes: offered.opened_nodes.into_iter().map(|n| n.0).collect(),
    }
}

fn ceremony_out(ceremony: Progress) -> v1::Ceremony {
    let accepted = |a: Accepted| v1::AcceptedShare {
        index: a.index.into(),
        holder: a.holder.to_string(),
        bearer: a.bearer.to_string(),
        time: Some(timestamp(a.time)),
    };
    v1::Ceremony {
        id: ceremony.id.0.to_vec().into(),
        host: ceremony.host.0,
        threshold: ceremony.threshold.into(),
        opener: ceremony.opener.to_string(),
        open_time: Some(timestamp(ceremony.opened)),
        expire_time: Some(timestamp(ceremony.expires)),
        accepted: ceremony.accepted.into_iter().map(accepted).collect(),
        complete: ceremony.complete,
        missing: ceremony.missing.iter().map(Identity::to_string).collect(),
    }
}

pub(in crate::api) fn rotate_root(mut req: v1::RotateRootRequest) -> Parsed<RequestStamp> {
    stamp(&mut req, |req| &mut req.request_id)
}

pub(in crate::api) fn rotate_root_done((root, revision): (u64, u64)) -> v1::RotateRootResponse {
    v1::RotateRootResponse { root: root.try_into().unwrap_or(u32::MAX), revision }
}

pub(in crate::api) fn add_slot(mut req: v1::AddSlotRequest) -> Parsed<(NodeId, RequestStamp)> {
    Ok((NodeId(req.node), stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn add_slot_done((slot, revision): (u64, u64)) -> v1::AddSlotResponse {
    v1::AddSlotResponse { slot: slot.try_into().unwrap_or(u32::MAX), revision }
}

pub(in crate::api) fn list_slots(_: v1::ListSlotsRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn list_slots_done(slots: Vec<SlotView>) -> v1::ListSlotsResponse {
    v1::ListSlotsResponse { slots: slots.into_iter().map(slot_out).collect() }
}

fn slot_out(slot: SlotView) -> v1::Slot {
    let (kind, node, share_epoch) = match slot.kind {
        SlotKind::Custodians { epoch } => ("custodians", 0, epoch),
        SlotKind::Static => ("static", 0, 0),
        SlotKind::Hsm { node, .. } => ("hsm", node.0, 0),
    };
    let (opens, together) = (slot.opens, slot.together);
    v1::Slot { number: slot.number, kind: kind.into(), node, opens, share_epoch, together }
}

pub(in crate::api) fn remove_slot(mut req: v1::RemoveSlotRequest) -> Parsed<((u32, NodeId), RequestStamp)> {
    Ok(((req.slot, NodeId(req.node)), stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn remove_slot_done((_, revision): (u64, u64)) -> v1::RemoveSlotResponse {
    v1::RemoveSlotResponse { revision }
}

pub(in crate::api) fn require_slots(mut req: v1::RequireSlotsRequest) -> Parsed<(bool, RequestStamp)> {
    let both = match req.required() {
        v1::SlotsRequired::Unspecified => return Err(wanted("whether both kinds of slots are required, or either")),
        v1::SlotsRequired::Either => false,
        v1::SlotsRequired::Both => true,
    };
    Ok((both, stamp(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn require_slots_done((root, revision): (u64, u64)) -> v1::RequireSlotsResponse {
    v1::RequireSlotsResponse { root: root.try_into().unwrap_or(u32::MAX), revision }
}

pub(in crate::api) fn rotate_barrier(mut req: v1::RotateBarrierRequest) -> Parsed<RequestStamp> {
    stamp(&mut req, |req| &mut req.request_id)
}

pub(in crate::api) fn rotate_barrier_done((term, revision): (u64, u64)) -> v1::RotateBarrierResponse {
    v1::RotateBarrierResponse { term: term.try_into().unwrap_or(u32::MAX), revision }
}

pub(in crate::api) fn seal_node(_: v1::SealNodeRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn seal_node_done((): ()) -> v1::SealNodeResponse {
    v1::SealNodeResponse {}
}

pub(in crate::api) fn seal_all(_: v1::SealAllRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn seal_all_done((seal_epoch, revision): (u64, u64)) -> v1::SealAllResponse {
    v1::SealAllResponse { seal_epoch, revision }
}
