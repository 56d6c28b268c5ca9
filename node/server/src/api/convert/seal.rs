//! Cluster initialization, key slots, ceremonies and sealing.

use super::resharing::parse_share_signature;
use super::{
    ConvertResult, bad_request, parse_approval_policy, parse_fixed_length_bytes, parse_name, proof_to_proto,
    take_idempotency_key, timestamp_to_proto,
};
use crate::service::{AutoUnsealState, OptionalIdempotencyKey};
use crate::unsealer::{
    AddSlotRequest, InitOutcome, InitRequest, OfferShareOutcome, OfferShareRequest, RecoveryConsentRequest,
    RecoveryRequest, RecoveryStatus, RemoveSlotRequest, RequireSlotsRequest, RunningCeremony, SealStatus, SlotView,
};
use claviger_core::approval::ApprovalPolicy;
use claviger_core::cluster::member_list::{ACTIVE_MEMBERS_MAX, CustodianKeys, HOLDERS_MAX, ShareHolder};
use claviger_core::codec::Canonical;
use claviger_core::custody::ceremony::{AcceptedShare, CeremonyProgress, PossessionProof, PresenceProof};
use claviger_core::custody::consent::ConsentTally;
use claviger_core::custody::key_slot::SlotKind;
use claviger_core::decide::check_spare_shares;
use claviger_core::error::InvalidRequest;
use claviger_core::name::{CeremonyId, Digest, Identity, NodeId, Revision, Signature, VerifyingKey};
use claviger_core::policy::NodeSealState;
use claviger_core::time::UnixMs;
use claviger_env::network::PortState;
use claviger_ledger::LedgerStatus;
use claviger_ledger::{MemberAnswer, MemberProbeResult};
use claviger_proto::v1;

/// Longest encrypted share, in bytes. Its payload has a few hundred bytes.
const SEALED_SHARE_BYTES_MAX: usize = 4_096;

fn validity_to_proto(name: &str, period: &crate::service::ValidityPeriod) -> v1::CertificateValidity {
    v1::CertificateValidity {
        name: name.to_owned(),
        start_time: Some(super::timestamp_to_proto(period.valid_from)),
        expire_time: Some(super::timestamp_to_proto(period.expires_at)),
    }
}

pub(in crate::api) fn get_seal_status_response(status: SealStatus) -> v1::GetSealStatusResponse {
    let (threshold, shares) = status.shares.unwrap_or_default();
    let first_expiry = status.certificates.iter().map(|(_, period)| period.expires_at).min();
    let hsm = match status.hsm_up {
        None => "",
        Some(true) if status.auto_unseal == Some(AutoUnsealState::WrongKey) => "wrong_key",
        Some(true) => "ready",
        Some(false) => "away",
    };

    v1::GetSealStatusResponse {
        node: status.raft_status.node.0,
        state: seal_state_to_proto(status.seal).into(),
        cluster: status.cluster.to_string(),
        region: status.region.to_string(),
        lineage: status.raft_status.lineage.map_or_else(Vec::new, |l| l.0.to_vec()).into(),
        generation: status.generation,
        seal_epoch: status.seal_epoch,
        threshold: threshold.into(),
        shares: shares.into(),
        slot_kind: status.slot_kind.into(),
        ceremony: status.ceremony.map(ceremony_to_proto),
        version: status.version.into(),
        commit: status.commit.into(),
        rehearsal: status.rehearsal,
        witness: status.is_witness,
        needed_hsm_probe_us: status.required_hsm_probe_time.map(|time| time.as_micros() as u64),
        sealed_by_operator: status.is_sealed_by_operator,
        serving: Some(status.health.is_ok()),
        not_serving_reason: crate::service::not_serving_reason(status.health).into(),
        waits_for: label_of_what_node_waits_for(&status.raft_status).into(),
        share_epoch: status.share_epoch,
        held: status.callers_share.map(|ShareHolder { index, digest, .. }| v1::HeldShare {
            index: index.into(),
            checksum: digest.to_bytes().into(),
        }),
        hsm: hsm.into(),
        auto_unseal: status.auto_unseal.map_or("", AutoUnsealState::as_str).into(),
        stays_sealed: status.sealed_reason,
        certificate_expire_time: first_expiry.map(timestamp_to_proto),
        certificates: status.certificates.iter().map(|(name, period)| validity_to_proto(name, period)).collect(),
        caller_certificates: status
            .caller_certificates
            .iter()
            .map(|(name, period)| validity_to_proto(name, period))
            .collect(),
        disk_free_bytes: status.disk_usage.map(|usage| usage.free_bytes),
        database_bytes: status.disk_usage.map(|usage| usage.database_bytes),
        has_recovery: Some(status.has_recovery),
        has_resharing: status.has_resharing,
    }
}

fn label_of_what_node_waits_for(status: &LedgerStatus) -> &'static str {
    match (status.rollback_check_pending, status.trusted) {
        (true, _) => "peers",
        (false, false) => "checkpoint",
        (false, true) => "",
    }
}

fn seal_state_to_proto(seal: NodeSealState) -> v1::SealState {
    match seal {
        NodeSealState::Uninitialized => v1::SealState::Uninitialized,
        NodeSealState::Sealed => v1::SealState::Sealed,
        NodeSealState::Open => v1::SealState::Open,
    }
}

pub(in crate::api) fn parse_initialize(req: v1::InitializeRequest) -> ConvertResult<InitRequest> {
    if req.custodians.len() > HOLDERS_MAX || req.administrators.len() > HOLDERS_MAX {
        return Err(InvalidRequest::TooManyInRequest(
            "there are too many custodians or administrators; name up to 64 of each",
        )
        .into());
    }

    let threshold: u8 =
        req.threshold.try_into().map_err(|_| bad_request("threshold is too large; it can be up to 64"))?;
    let count = req.custodians.len();
    let approvals = match req.approvals {
        _ if count == 0 => None,
        None => ApprovalPolicy::default_for_new_cluster(threshold, count),
        Some(given) if given.operations.is_empty() => None,
        Some(given) => Some(parse_approval_policy(given)?),
    };
    if count > 0 {
        check_spare_shares(threshold, count, req.few_spares)?;
    }

    Ok(InitRequest {
        threshold,
        custodians: req.custodians.into_iter().map(parse_custodian_keys).collect::<ConvertResult<_>>()?,
        administrators: req
            .administrators
            .iter()
            .map(|a| parse_name("administrators", a))
            .collect::<ConvertResult<_>>()?,
        grants: Vec::new(),
        allow_unproven_shares: req.shares_may_be_unproven,
        approvals,
    })
}

pub(super) fn parse_custodian_keys(given: v1::CustodianKeys) -> ConvertResult<CustodianKeys> {
    Ok(CustodianKeys {
        identity: parse_name("custodians.identity", &given.identity)?,
        recipient: given.recipient,
        signing: VerifyingKey(parse_fixed_length_bytes(
            &given.signing_key,
            "a custodian's signing_key must have 32 bytes",
        )?),
        duties: Signature(parse_fixed_length_bytes(
            &given.duties,
            "a custodian's signature of the duties must have 64 bytes",
        )?),
    })
}

pub(in crate::api) fn initialize_response(outcome: InitOutcome) -> v1::InitializeResponse {
    v1::InitializeResponse {
        lineage: outcome.lineage.0.to_vec().into(),
        shares: outcome.shares.into_iter().map(|(identity, content)| share_file_to_proto(identity, content)).collect(),
        revision: outcome.revision.0,
    }
}

pub(super) fn share_file_to_proto(identity: Identity, content: String) -> v1::ShareFile {
    v1::ShareFile { custodian: identity.to_string(), content }
}

pub(in crate::api) fn abandon_initialize_response(node: NodeId) -> v1::AbandonInitializeResponse {
    v1::AbandonInitializeResponse { node: node.0 }
}

pub(in crate::api) fn begin_unseal_response(begun: RunningCeremony) -> v1::BeginUnsealResponse {
    v1::BeginUnsealResponse {
        ceremony: Some(ceremony_to_proto(begun.progress)),
        statement: begun.signed_key.key.to_bytes().into(),
        signature: begun.signed_key.signature.0.to_vec().into(),
        host_key: begun.host_key.0.to_vec().into(),
        proof: Some(proof_to_proto(&begun.proof)),
        mandate: begun.mandate.map_or_else(Vec::new, |mandate| mandate.to_bytes()).into(),
    }
}

pub(in crate::api) fn parse_begin_recovery(req: v1::BeginRecoveryRequest) -> ConvertResult<RecoveryRequest> {
    if req.unasked.len() > ACTIVE_MEMBERS_MAX {
        return Err(InvalidRequest::TooManyInRequest("`unasked` lists too many nodes; name up to 64").into());
    }
    if req.stay.len() > ACTIVE_MEMBERS_MAX {
        return Err(InvalidRequest::TooManyInRequest("`stay` lists too many nodes; name up to 64").into());
    }

    let nodes = |all: Vec<u64>| all.into_iter().map(NodeId).collect();
    Ok(RecoveryRequest { confirmed_lost: nodes(req.unasked), stay: nodes(req.stay), rehearsal: req.rehearsal })
}

pub(in crate::api) fn begin_recovery_response(recovery: RecoveryStatus) -> v1::BeginRecoveryResponse {
    v1::BeginRecoveryResponse {
        recovery: Some(recovery_to_proto(&recovery)),
        proof: Some(proof_to_proto(&recovery.proof)),
    }
}

pub(in crate::api) fn get_recovery_response(recovery: RecoveryStatus) -> v1::GetRecoveryResponse {
    let v1::BeginRecoveryResponse { recovery, proof } = begin_recovery_response(recovery);
    v1::GetRecoveryResponse { recovery, proof }
}

pub(in crate::api) fn parse_consent_to_recovery(
    req: v1::ConsentToRecoveryRequest,
) -> ConvertResult<RecoveryConsentRequest> {
    let mandate = Digest(parse_fixed_length_bytes(&req.mandate, "mandate must be the 32-byte digest of the mandate")?);
    let consent = req.consent.ok_or_else(|| bad_request("consent is missing; send the custodian's signature"))?;
    Ok(RecoveryConsentRequest { mandate, consent: parse_share_signature(consent)? })
}

pub(in crate::api) fn consent_to_recovery_response(recovery: RecoveryStatus) -> v1::ConsentToRecoveryResponse {
    v1::ConsentToRecoveryResponse { recovery: Some(recovery_to_proto(&recovery)) }
}

/// Returns the custodians who have signed, and the identities of the custodians who have not signed yet.
pub(super) fn signed_and_missing_to_proto(
    ConsentTally { signed, missing }: ConsentTally<'_>,
) -> (Vec<v1::Signer>, Vec<String>) {
    let signer = |(identity, at): (&Identity, UnixMs)| v1::Signer {
        identity: identity.to_string(),
        time: Some(timestamp_to_proto(at)),
    };
    (signed.into_iter().map(signer).collect(), missing.into_iter().map(Identity::to_string).collect())
}

fn recovery_to_proto(recovery: &RecoveryStatus) -> v1::Recovery {
    let gathering = &recovery.gathering;
    let (signed, missing) = signed_and_missing_to_proto(gathering.consent_tally());

    v1::Recovery {
        mandate: gathering.mandate().to_bytes().into(),
        threshold: gathering.custodians().threshold.into(),
        signed,
        missing,
        given: recovery.is_complete,
        snapshot: recovery.snapshot.as_ref().map_or_else(Vec::new, Canonical::to_bytes).into(),
        unasked: recovery.confirmed_lost.iter().map(|node| node.0).collect(),
        revision: recovery.recency.map_or(0, |reach| reach.revision.0),
        time: recovery.recency.map(|reach| timestamp_to_proto(reach.time)),
        missing_entries: recovery.recency.map_or(0, |reach| reach.missing_entries),
        answers: recovery.answers.iter().map(member_probe_result_to_proto).collect(),
    }
}

fn member_probe_result_to_proto(member: &MemberAnswer) -> v1::MemberAnswer {
    let answer = match member.found {
        MemberProbeResult::Node(node) if node == member.node => "runs".to_owned(),
        MemberProbeResult::Node(other) => format!("node {other} answers there"),
        MemberProbeResult::ForeignNode => {
            "the node that answers there is empty, or belongs to another cluster".to_owned()
        }
        MemberProbeResult::NoAnswer(PortState::UnknownName) => {
            "its name does not resolve, so the node may still run".to_owned()
        }
        MemberProbeResult::NoAnswer(PortState::Silent) => {
            "no answer: the host is off, or cannot be reached from this node".to_owned()
        }
        MemberProbeResult::NoAnswer(PortState::NoListener) => {
            "the host is reachable, but refuses the connection".to_owned()
        }
        MemberProbeResult::NoAnswer(PortState::NoTls) => {
            "accepts the connection, but does not answer with TLS: it may be a proxy, or a node that hangs".to_owned()
        }
        MemberProbeResult::NoAnswer(PortState::Tls) => "a TLS server answers, but this node cannot query it".to_owned(),
    };

    v1::MemberAnswer { node: member.node.0, address: member.address.clone(), answer }
}

pub(in crate::api) fn parse_get_ceremony(req: v1::GetCeremonyRequest) -> ConvertResult<CeremonyId> {
    parse_ceremony_id(&req.id)
}

pub(in crate::api) fn get_ceremony_response(ceremony: CeremonyProgress) -> v1::GetCeremonyResponse {
    v1::GetCeremonyResponse { ceremony: Some(ceremony_to_proto(ceremony)) }
}

fn parse_ceremony_id(bytes: &[u8]) -> ConvertResult<CeremonyId> {
    Ok(CeremonyId(parse_fixed_length_bytes(bytes, "the ceremony id must have 16 bytes")?))
}

pub(in crate::api) fn parse_offer_share(req: v1::OfferShareRequest) -> ConvertResult<OfferShareRequest> {
    if req.sealed_share.len() > SEALED_SHARE_BYTES_MAX {
        return Err(InvalidRequest::TooLong("sealed_share is too long; the limit is 4,096 bytes").into());
    }

    let signature = Signature(parse_fixed_length_bytes(
        &req.presence,
        "presence must be a 64-byte signature by the custodian's own key",
    )?);
    let presence = PresenceProof { signature, no_forwarding: req.stays, original_ceremony: None };

    Ok(OfferShareRequest {
        ceremony: parse_ceremony_id(&req.ceremony)?,
        index: req.index.try_into().map_err(|_| bad_request("the share's index is too large; it can be up to 64"))?,
        sealed_share: req.sealed_share.into(),
        proofs: PossessionProof {
            proof: Signature(parse_fixed_length_bytes(&req.proof, "proof must have 64 bytes")?),
            presence,
        },
    })
}

pub(in crate::api) fn offer_share_response(offered: OfferShareOutcome) -> v1::OfferShareResponse {
    v1::OfferShareResponse {
        ceremony: Some(ceremony_to_proto(offered.progress)),
        opened: !offered.opened_nodes.is_empty(),
        opened_nodes: offered.opened_nodes.into_iter().map(|n| n.0).collect(),
    }
}

fn ceremony_to_proto(ceremony: CeremonyProgress) -> v1::Ceremony {
    let accepted = |a: AcceptedShare| v1::AcceptedShare {
        index: a.index.into(),
        holder: a.holder.to_string(),
        bearer: a.bearer.to_string(),
        time: Some(timestamp_to_proto(a.time)),
    };

    v1::Ceremony {
        id: ceremony.id.0.to_vec().into(),
        host: ceremony.host.0,
        threshold: ceremony.threshold.into(),
        opener: ceremony.opener.to_string(),
        open_time: Some(timestamp_to_proto(ceremony.opened)),
        expire_time: Some(timestamp_to_proto(ceremony.expires)),
        accepted: ceremony.accepted.into_iter().map(accepted).collect(),
        complete: ceremony.complete,
        missing: ceremony.missing.iter().map(Identity::to_string).collect(),
    }
}

pub(in crate::api) fn parse_rotate_root(mut req: v1::RotateRootRequest) -> ConvertResult<OptionalIdempotencyKey> {
    take_idempotency_key(&mut req, |req| &mut req.request_id)
}

pub(in crate::api) fn rotate_root_response(root: u64, revision: Revision) -> v1::RotateRootResponse {
    v1::RotateRootResponse { root: root.try_into().unwrap_or(u32::MAX), revision: revision.0 }
}

pub(in crate::api) fn parse_add_slot(mut req: v1::AddSlotRequest) -> ConvertResult<AddSlotRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(AddSlotRequest { node: NodeId(req.node), idempotency_key })
}

pub(in crate::api) fn add_slot_response(slot: u64, revision: Revision) -> v1::AddSlotResponse {
    v1::AddSlotResponse { slot: slot.try_into().unwrap_or(u32::MAX), revision: revision.0 }
}

pub(in crate::api) fn list_slots_response(slots: Vec<SlotView>) -> v1::ListSlotsResponse {
    v1::ListSlotsResponse { slots: slots.into_iter().map(slot_to_proto).collect() }
}

fn slot_to_proto(slot: SlotView) -> v1::Slot {
    let (kind, node, share_epoch) = match slot.kind {
        SlotKind::Custodians { epoch } => ("custodians", 0, epoch),
        SlotKind::Static => ("static", 0, 0),
        SlotKind::Hsm { node, .. } if slot.is_locked_by_program => ("program", node.0, 0),
        SlotKind::Hsm { node, .. } => ("hsm", node.0, 0),
    };

    v1::Slot {
        number: slot.number,
        kind: kind.into(),
        node,
        opens: slot.can_open,
        share_epoch,
        together: slot.needs_other_kind,
    }
}

pub(in crate::api) fn parse_remove_slot(mut req: v1::RemoveSlotRequest) -> ConvertResult<RemoveSlotRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(RemoveSlotRequest { slot: req.slot, node: NodeId(req.node), idempotency_key })
}

pub(in crate::api) fn remove_slot_response(_root: u64, revision: Revision) -> v1::RemoveSlotResponse {
    v1::RemoveSlotResponse { revision: revision.0 }
}

pub(in crate::api) fn parse_require_slots(mut req: v1::RequireSlotsRequest) -> ConvertResult<RequireSlotsRequest> {
    let both = match req.required() {
        v1::SlotsRequired::Unspecified => {
            return Err(bad_request("`required` is not set; choose both or either"));
        }
        v1::SlotsRequired::Either => false,
        v1::SlotsRequired::Both => true,
    };
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(RequireSlotsRequest { both, idempotency_key })
}

pub(in crate::api) fn require_slots_response(root: u64, revision: Revision) -> v1::RequireSlotsResponse {
    v1::RequireSlotsResponse { root: root.try_into().unwrap_or(u32::MAX), revision: revision.0 }
}

pub(in crate::api) fn parse_rotate_barrier(mut req: v1::RotateBarrierRequest) -> ConvertResult<OptionalIdempotencyKey> {
    take_idempotency_key(&mut req, |req| &mut req.request_id)
}

pub(in crate::api) fn rotate_barrier_response(term: u64, revision: Revision) -> v1::RotateBarrierResponse {
    v1::RotateBarrierResponse { term: term.try_into().unwrap_or(u32::MAX), revision: revision.0 }
}

pub(in crate::api) fn seal_node_response(node: NodeId) -> v1::SealNodeResponse {
    v1::SealNodeResponse { node: node.0 }
}

pub(in crate::api) fn seal_all_response(seal_epoch: u64, revision: Revision) -> v1::SealAllResponse {
    v1::SealAllResponse { seal_epoch, revision: revision.0 }
}
