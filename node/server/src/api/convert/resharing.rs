//! Resharing: new shares, and the custodians' consent to them.

use super::seal::{parse_custodian_keys, share_file_to_proto, signed_and_missing_to_proto};
use super::{ConvertResult, bad_request, parse_fixed_length_bytes, parse_name, proof_to_proto, take_idempotency_key};
use crate::unsealer::{NewShares, PendingReshare, ReshareConsent, ReshareProgress};
use claviger_core::cluster::member_list::HOLDERS_MAX;
use claviger_core::codec::Canonical;
use claviger_core::custody::consent;
use claviger_core::custody::resharing::PendingResharing;
use claviger_core::decide::{AgreeRequest, ReshareRequest, UnprovenSharesRequest};
use claviger_core::error::InvalidRequest;
use claviger_core::name::{Digest, Revision, Signature};
use claviger_proto::v1;

pub(in crate::api) fn parse_begin_resharing(req: v1::BeginResharingRequest) -> ConvertResult<ReshareRequest> {
    if req.custodians.len() > HOLDERS_MAX {
        return Err(InvalidRequest::TooManyInRequest("there are too many custodians; name up to 64").into());
    }

    Ok(ReshareRequest {
        threshold: req.threshold.try_into().map_err(|_| bad_request("threshold is too large; it can be up to 64"))?,
        custodians: req.custodians.into_iter().map(parse_custodian_keys).collect::<ConvertResult<_>>()?,
        allow_few_spares: req.few_spares,
    })
}

pub(in crate::api) fn begin_resharing_response(
    new_shares: NewShares,
    revision: Revision,
) -> v1::BeginResharingResponse {
    v1::BeginResharingResponse {
        resharing: Some(resharing_to_proto(&new_shares.underway, false)),
        shares: new_shares
            .shares
            .into_iter()
            .map(|(identity, content)| share_file_to_proto(identity, content))
            .collect(),
        revision: revision.0,
    }
}

pub(in crate::api) fn get_resharing_response(
    PendingReshare { underway, proof }: PendingReshare,
) -> v1::GetResharingResponse {
    v1::GetResharingResponse {
        resharing: Some(resharing_to_proto(&underway, false)),
        custodians: underway.signed.custodians.to_bytes().into(),
        proof: Some(proof_to_proto(&proof)),
    }
}

pub(in crate::api) fn parse_consent_to_resharing(
    mut req: v1::ConsentToResharingRequest,
) -> ConvertResult<ReshareConsent> {
    let resharing =
        Digest(parse_fixed_length_bytes(&req.resharing, "resharing must be the 32-byte digest of the new shares")?);

    let signs = req.proof.is_some() || req.consent.is_some();
    if signs != req.unproven.is_empty() {
        return Err(bad_request(
            "the request must have either signatures (proof, consent or both) or the names of unproven holders, but \
             not both",
        ));
    }
    if req.unproven.len() > HOLDERS_MAX {
        return Err(InvalidRequest::TooManyInRequest("there are too many custodians; name up to 64").into());
    }

    if !signs {
        let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
        let unproven = req.unproven.iter().map(|name| parse_name("unproven", name)).collect::<ConvertResult<_>>()?;
        return Ok(ReshareConsent::Administrator(UnprovenSharesRequest { resharing, unproven }, idempotency_key));
    }
    Ok(ReshareConsent::Holder(AgreeRequest {
        resharing,
        proven: req.proof.map(parse_share_signature).transpose()?,
        consent: req.consent.map(parse_share_signature).transpose()?,
    }))
}

pub(super) fn parse_share_signature(given: v1::ShareSignature) -> ConvertResult<consent::Consent> {
    Ok(consent::Consent {
        index: given.index.try_into().map_err(|_| bad_request("the share's index is too large; it can be up to 64"))?,
        signature: Signature(parse_fixed_length_bytes(&given.signature, "signature must have 64 bytes")?),
        own_key_signature: Signature(parse_fixed_length_bytes(
            &given.own_signature,
            "own_signature must be a 64-byte signature by the custodian's own key",
        )?),
    })
}

pub(in crate::api) fn consent_to_resharing_response(
    agreed: Option<ReshareProgress>,
    revision: Revision,
) -> v1::ConsentToResharingResponse {
    let finished = || v1::Resharing { done: true, ..Default::default() };
    let resharing = agreed.map_or_else(finished, |agreed| resharing_to_proto(&agreed.underway, agreed.done));
    v1::ConsentToResharingResponse { resharing: Some(resharing), revision: revision.0 }
}

fn resharing_to_proto(underway: &PendingResharing, done: bool) -> v1::Resharing {
    let (proven, unproven) = signed_and_missing_to_proto(underway.new_holders_proof_tally());
    let (agreed, missing) = signed_and_missing_to_proto(underway.old_holders_consent_tally());

    v1::Resharing {
        resharing: underway.resharing().to_bytes().into(),
        proven,
        unproven,
        threshold: underway.signed.custodians.threshold.into(),
        agreed,
        missing,
        done,
    }
}
