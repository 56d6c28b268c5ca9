//! Shares, the proofs that custodians still have them, and transcripts.

use super::resharing::parse_share_signature;
use super::{ConvertResult, bad_request, proof_to_proto, timestamp_to_proto};
use crate::unsealer::{ShareListing, TranscriptListing};
use claviger_core::cluster::member_list::ShareHolder;
use claviger_core::codec::Canonical;
use claviger_core::custody::duties::DUTIES;
use claviger_core::custody::transcript::TranscriptFile;
use claviger_core::decide::{ProveShareRequest, ShareStatus};
use claviger_core::name::Revision;
use claviger_core::time::UnixMs;
use claviger_ledger::ClusterProof;
use claviger_proto::v1;

pub(in crate::api) fn list_shares_response(
    ShareListing { shares, time, proof }: ShareListing,
) -> v1::ListSharesResponse {
    v1::ListSharesResponse {
        shares: share_holder_statuses_to_proto(&shares),
        threshold: shares.custodians.threshold.into(),
        time_ms: time.0,
        custodians: shares.custodians.to_bytes().into(),
        proof: Some(proof_to_proto(&proof)),
    }
}

pub(in crate::api) fn list_transcripts_response(
    TranscriptListing { transcripts, proof }: TranscriptListing,
) -> v1::ListTranscriptsResponse {
    let ClusterProof { signed_genesis, configs, member_list, .. } = proof;
    let file = TranscriptFile { signed_genesis, configs, member_list, transcripts, duties: DUTIES.to_owned() };
    v1::ListTranscriptsResponse { transcripts: file.to_bytes().into() }
}

pub(in crate::api) fn parse_prove_share(req: v1::ProveShareRequest) -> ConvertResult<ProveShareRequest> {
    let proof = req.proof.ok_or_else(|| bad_request("proof is missing; send a signature made with the share"))?;
    Ok(ProveShareRequest { time: UnixMs(req.time_ms), proof: parse_share_signature(proof)? })
}

pub(in crate::api) fn prove_share_response(shares: ShareStatus, revision: Revision) -> v1::ProveShareResponse {
    v1::ProveShareResponse {
        shares: share_holder_statuses_to_proto(&shares),
        threshold: shares.custodians.threshold.into(),
        revision: revision.0,
    }
}

fn share_holder_statuses_to_proto(shares: &ShareStatus) -> Vec<v1::Share> {
    let out = |holder: &ShareHolder| v1::Share {
        index: holder.index.into(),
        holder: holder.keys.identity.to_string(),
        proven_time: shares.proven.last_proven_at(holder.index).map(timestamp_to_proto),
        barred: shares.barred.contains(&holder.index),
    };
    shares.custodians.holders.iter().map(out).collect()
}
