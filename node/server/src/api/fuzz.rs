//! Fuzz targets: checks that every request that protobuf can decode is converted correctly, or refused.

use super::convert;
use crate::audit_manager::TailRequest;
use crate::service::{BATCH_ITEMS_MAX, PIECE_BYTES_MAX, PipelineItem, PipelineRequest, SetRoleRequest, StreamInput};
use claviger_core::crypto::PLAINTEXT_BYTES_MAX;
use claviger_core::error::Error;
use claviger_core::keys::ciphertext::OVERHEAD_BYTES;
use claviger_proto::v1;
use prost::Message;

/// Decodes and converts a request. Returns None if it is refused.
fn decode_and_convert<M: Message + Default + Clone, T>(
    bytes: &[u8],
    parse: fn(M) -> Result<T, Error>,
) -> Option<(M, T)> {
    let message = M::decode(bytes).ok()?;
    let req = parse(message.clone()).ok()?;
    Some((message, req))
}

/// Converts an item of a stream twice. An item often has the same key name as the one before, which must not change the
/// result.
fn convert_pipeline_item_twice(frame: v1::PipelineRequest) -> Result<PipelineItem, Error> {
    let mut names = convert::KeyNameParser::default();
    let first = convert::parse_pipeline_item(frame.clone(), &mut names);
    let second = convert::parse_pipeline_item(frame, &mut names);
    assert!(first.is_ok() == second.is_ok(), "what came before it decides whether it is read");
    second
}

/// Checks requests of calls that are not streams or batches.
pub(crate) fn fuzz_unary_requests(bytes: &[u8]) {
    if let Some((given, req)) = decode_and_convert::<v1::EncryptRequest, _>(bytes, convert::parse_encrypt) {
        assert!(given.plaintext.len() <= PLAINTEXT_BYTES_MAX && req.name.to_string() == given.name);
    }
    if let Some((given, req)) = decode_and_convert::<v1::DecryptRequest, _>(bytes, convert::parse_decrypt) {
        assert!(req.ciphertext.len() <= PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES && req.name.to_string() == given.name);
    }
    if let Some((given, req)) = decode_and_convert::<v1::ReEncryptRequest, _>(bytes, convert::parse_re_encrypt) {
        let destination = req.destination.map(|name| name.to_string()).unwrap_or_default();
        assert!(destination == given.destination && req.name.to_string() == given.name);
    }
    if let Some((given, req)) = decode_and_convert::<v1::CreateKeyRequest, _>(bytes, convert::parse_create_key) {
        assert!(req.name.to_string() == given.name && req.labels.len() == given.labels.len());
        assert!(req.idempotency_key.is_some() != given.request_id.is_empty());
    }
    if let Some((given, SetRoleRequest { role, .. })) =
        decode_and_convert::<v1::SetRoleRequest, _>(bytes, convert::parse_set_role)
    {
        let requested = given.role.expect("a role without a role");
        let kinds = |number: &i32| v1::RoleKind::try_from(*number).is_ok_and(|kind| kind != v1::RoleKind::Unspecified);
        assert!(requested.kinds.iter().all(kinds), "a kind of role that nobody knows was passed over");
        assert!(role.grants.len() == requested.keys.len() && role.grantee.to_string() == requested.identity);
    }
    if let Some((given, req)) = decode_and_convert::<v1::AddGrantsRequest, _>(bytes, convert::parse_add_grants) {
        assert!(req.change.grants.len() == given.grants.len() && req.change.grantee.to_string() == given.grantee);
    }
    if let Some((_, req)) = decode_and_convert::<v1::ListGrantsRequest, _>(bytes, convert::parse_list_grants) {
        assert!((1..=256).contains(&req.limit));
    }
    if let Some((_, req)) = decode_and_convert::<v1::ListKeysRequest, _>(bytes, convert::parse_list_keys) {
        assert!((1..=256).contains(&req.limit));
    }
    if let Some((_, (limit, _))) = decode_and_convert::<v1::ListRolesRequest, _>(bytes, convert::parse_list_roles) {
        assert!((1..=256).contains(&limit));
    }
    if let Some((given, req)) =
        decode_and_convert::<v1::TailAuditRequest, _>(bytes, |req| convert::parse_tail_audit(req, Default::default()))
    {
        match req {
            TailRequest::Last { last, .. } => assert!(last <= 1_000 && given.search.is_none()),
            TailRequest::Search(_) => assert!(given.search.is_some()),
        }
    }
    if let Some((given, req)) =
        decode_and_convert::<v1::ReadAuditRequest, _>(bytes, |req| convert::parse_read_audit(req, Default::default()))
    {
        assert_eq!(matches!(req.start, crate::ReadStart::After(_)), !given.cursor.is_empty(), "a cursor was ignored");
    }
    fuzz_remaining_requests_for_panics(bytes);
}

/// Checks only that converting these requests does not panic.
fn fuzz_remaining_requests_for_panics(bytes: &[u8]) {
    let _ = decode_and_convert(bytes, convert::parse_get_key);
    let _ = decode_and_convert(bytes, convert::parse_update_key);
    let _ = decode_and_convert(bytes, convert::parse_enable_key);
    let _ = decode_and_convert(bytes, convert::parse_disable_key);
    let _ = decode_and_convert(bytes, convert::parse_rotate_key);
    let _ = decode_and_convert(bytes, convert::parse_enable_key_version);
    let _ = decode_and_convert(bytes, convert::parse_disable_key_version);
    let _ = decode_and_convert(bytes, convert::parse_destroy_key_version);
    let _ = decode_and_convert(bytes, convert::parse_restore_key_version);
    let _ = decode_and_convert(bytes, convert::parse_import_key);
    let _ = decode_and_convert(bytes, convert::parse_attach_key);
    let _ = decode_and_convert(bytes, convert::parse_confirm_hsm_backup);
    let _ = decode_and_convert(bytes, convert::parse_export_key_version);
    let _ = decode_and_convert(bytes, convert::parse_sign);
    let _ = decode_and_convert(bytes, convert::parse_verify);
    let _ = decode_and_convert(bytes, convert::parse_decapsulate);
    let _ = decode_and_convert(bytes, convert::parse_get_public_key);
    let _ = decode_and_convert(bytes, convert::parse_get_tenant);
    let _ = decode_and_convert(bytes, convert::parse_update_tenant);
    let _ = decode_and_convert(bytes, convert::parse_register_object);
    let _ = decode_and_convert(bytes, convert::parse_update_object);
    let _ = decode_and_convert(bytes, convert::parse_list_objects);
    let _ = decode_and_convert(bytes, convert::parse_encrypt_raw);
    let _ = decode_and_convert(bytes, convert::parse_mac_raw);
    let _ = decode_and_convert(bytes, convert::parse_get_role);
    let _ = decode_and_convert(bytes, convert::parse_delete_role);
    let _ = decode_and_convert(bytes, convert::parse_deny_certificate);
    let _ = decode_and_convert(bytes, convert::parse_allow_certificate);
    let _ = decode_and_convert(bytes, convert::parse_get_ceremony);
    let _ = decode_and_convert(bytes, convert::parse_offer_share);
    let _ = decode_and_convert(bytes, convert::parse_initialize);
    let _ = decode_and_convert(bytes, convert::parse_create_join_ticket);
    let _ = decode_and_convert(bytes, convert::parse_set_member_role);
    let _ = decode_and_convert(bytes, convert::parse_retire_member);
    let _ = decode_and_convert(bytes, convert::parse_rotate_root);
    let _ = decode_and_convert(bytes, convert::parse_add_slot);
    let _ = decode_and_convert(bytes, convert::parse_remove_slot);
    let _ = decode_and_convert(bytes, convert::parse_require_slots);
    let _ = decode_and_convert(bytes, convert::parse_rotate_barrier);
    let _ = decode_and_convert(bytes, convert::parse_prove_share);
    let _ = decode_and_convert(bytes, convert::parse_approve_request);
    let _ = decode_and_convert(bytes, convert::parse_set_approval_policy);
    let _ = decode_and_convert(bytes, convert::parse_begin_resharing);
    let _ = decode_and_convert(bytes, convert::parse_consent_to_resharing);
    let _ = decode_and_convert(bytes, convert::parse_consent_to_recovery);
    let _ = decode_and_convert(bytes, convert::parse_withdraw_request);
    let _ = decode_and_convert(bytes, convert::parse_list_approvals);
}

/// Checks batches and frames of a stream.
pub(crate) fn fuzz_batches_and_streams(bytes: &[u8]) {
    if let Some((given, _)) = decode_and_convert::<v1::BatchEncryptRequest, _>(bytes, convert::parse_batch_encrypt) {
        assert!((1..=BATCH_ITEMS_MAX).contains(&given.requests.len()));
    }
    let _ = decode_and_convert(bytes, convert::parse_batch_decrypt);
    let _ = decode_and_convert(bytes, convert::parse_batch_re_encrypt);
    let _ = decode_and_convert(bytes, convert::parse_batch_sign);
    if let Some((given, item)) = decode_and_convert::<v1::PipelineRequest, _>(bytes, convert_pipeline_item_twice) {
        let same = matches!(
            (given.ask, &item.req),
            (Some(v1::pipeline_request::Ask::Encrypt(_)), PipelineRequest::Encrypt(_))
                | (Some(v1::pipeline_request::Ask::Decrypt(_)), PipelineRequest::Decrypt(_))
                | (Some(v1::pipeline_request::Ask::ReEncrypt(_)), PipelineRequest::ReEncrypt(_))
        );
        assert!(same && item.id == given.id, "another item than was sent");
    }
    fuzz_chunk_frames(bytes);
}

/// Checks frames of a stream of chunks: the converted piece has the kind and the length that was sent, within its
/// bounds.
fn fuzz_chunk_frames(bytes: &[u8]) {
    let is_valid_length = |sent: usize, taken: usize| sent == taken && (1..=PIECE_BYTES_MAX).contains(&sent);
    if let Some((given, piece)) =
        decode_and_convert::<v1::EncryptStreamRequest, _>(bytes, convert::parse_encrypt_stream_frame)
    {
        use v1::encrypt_stream_request::Part;
        let same = match (given.part, &piece) {
            (Some(Part::Plaintext(sent)), StreamInput::Bytes(taken)) => is_valid_length(sent.len(), taken.size_bytes()),
            (Some(Part::Start(sent)), StreamInput::Start(req)) => req.name.to_string() == sent.name,
            (Some(Part::Plaintext(_) | Part::Start(_)) | None, _) => false,
        };
        assert!(same, "another piece to seal than was sent");
    }
    if let Some((given, piece)) =
        decode_and_convert::<v1::DecryptStreamRequest, _>(bytes, convert::parse_decrypt_stream_frame)
    {
        use v1::decrypt_stream_request::Part;
        let same = match (given.part, &piece) {
            (Some(Part::Ciphertext(sent)), StreamInput::Bytes(taken)) => {
                is_valid_length(sent.len(), taken.size_bytes())
            }
            (Some(Part::Start(sent)), StreamInput::Start(req)) => {
                req.name.to_string() == sent.name && req.header[..] == sent.header[..]
            }
            (Some(Part::Ciphertext(_) | Part::Start(_)) | None, _) => false,
        };
        assert!(same, "another piece to open than was sent");
    }
}

/// Returns true if the bytes are a valid request of one of the kinds among the fuzz seeds.
#[cfg(test)]
pub(crate) fn parses_as_a_seeded_request_kind(bytes: &[u8]) -> bool {
    decode_and_convert(bytes, convert::parse_encrypt).is_some()
        || decode_and_convert(bytes, convert::parse_decrypt).is_some()
        || decode_and_convert(bytes, convert::parse_batch_encrypt).is_some()
        || decode_and_convert(bytes, convert_pipeline_item_twice).is_some()
        || decode_and_convert(bytes, convert::parse_set_role).is_some()
        || decode_and_convert(bytes, convert::parse_create_key).is_some()
        || decode_and_convert(bytes, convert::parse_list_keys).is_some()
        || decode_and_convert(bytes, convert::parse_initialize).is_some()
        || decode_and_convert(bytes, convert::parse_offer_share).is_some()
        || decode_and_convert(bytes, convert::parse_encrypt_stream_frame).is_some()
        || decode_and_convert(bytes, convert::parse_decrypt_stream_frame).is_some()
        || decode_and_convert(bytes, convert::parse_create_join_ticket).is_some()
}
