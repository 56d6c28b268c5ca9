//! Fuzz targets: checks that every request that protobuf can decode is converted correctly, or refused.

use super::convert;
use crate::audit::TailRequest;
use crate::service::{BATCH_ITEMS_MAX, PIECE_BYTES_MAX, Piece, PipelineItem, PipelineRequest, SetRoleRequest};
use claviger_core::ciphertext::{OVERHEAD_BYTES, PLAINTEXT_BYTES_MAX};
use claviger_core::error::Error;
use claviger_proto::v1;
use prost::Message;

/// Decodes and converts a request. None if it is refused.
fn asked<M: Message + Default + Clone, T>(bytes: &[u8], parse: fn(M) -> Result<T, Error>) -> Option<(M, T)> {
    let message = M::decode(bytes).ok()?;
    let req = parse(message.clone()).ok()?;
    Some((message, req))
}

/// Converts an item of a stream twice. An item often has the same key name as the one before, which must not change the
/// result.
fn item(frame: v1::PipelineRequest) -> Result<PipelineItem, Error> {
    let mut names = convert::Names::default();
    let first = convert::pipeline_item(frame.clone(), &mut names);
    let second = convert::pipeline_item(frame, &mut names);
    assert!(first.is_ok() == second.is_ok(), "what came before it decides whether it is read");
    second
}

/// Checks requests of calls that are not streams or batches.
pub(crate) fn words(bytes: &[u8]) {
    if let Some((given, req)) = asked::<v1::EncryptRequest, _>(bytes, convert::encrypt) {
        assert!(given.plaintext.len() <= PLAINTEXT_BYTES_MAX && req.name.to_string() == given.name);
    }
    if let Some((given, req)) = asked::<v1::DecryptRequest, _>(bytes, convert::decrypt) {
        assert!(req.ciphertext.len() <= PLAINTEXT_BYTES_MAX + OVERHEAD_BYTES && req.name.to_string() == given.name);
    }
    if let Some((given, req)) = asked::<v1::ReEncryptRequest, _>(bytes, convert::re_encrypt) {
        let destination = req.destination.map(|name| name.to_string()).unwrap_or_default();
        assert!(destination == given.destination && req.name.to_string() == given.name);
    }
    if let Some((given, req)) = asked::<v1::CreateKeyRequest, _>(bytes, convert::create_key) {
        assert!(req.name.to_string() == given.name && req.labels.len() == given.labels.len());
        assert!(req.request.is_some() != given.request_id.is_empty());
    }
    if let Some((given, SetRoleRequest { role, .. })) = asked::<v1::SetRoleRequest, _>(bytes, convert::set_role) {
        let asked_for = given.role.expect("a role without a role");
        let kinds = |number: &i32| v1::RoleKind::try_from(*number).is_ok_and(|kind| kind != v1::RoleKind::Unspecified);
        assert!(asked_for.kinds.iter().all(kinds), "a kind of role that nobody knows was passed over");
        assert!(role.grants.len() == asked_for.keys.len() && role.identity.to_string() == asked_for.identity);
    }
    if let Some((_, req)) = asked::<v1::ListKeysRequest, _>(bytes, convert::list_keys) {
        assert!((1..=256).contains(&req.limit));
    }
    if let Some((_, (limit, _))) = asked::<v1::ListRolesRequest, _>(bytes, convert::list_roles) {
        assert!((1..=256).contains(&limit));
    }
    if let Some((given, req)) = asked::<v1::TailAuditRequest, _>(bytes, convert::tail_audit) {
        match req {
            TailRequest::Last { last, .. } => assert!(last <= 1_000 && given.search.is_none()),
            TailRequest::Search(_) => assert!(given.search.is_some()),
        }
    }
    others(bytes);
}

/// Checks only that converting these requests does not panic.
fn others(bytes: &[u8]) {
    let _ = asked(bytes, convert::get_key);
    let _ = asked(bytes, convert::update_key);
    let _ = asked(bytes, convert::enable_key);
    let _ = asked(bytes, convert::disable_key);
    let _ = asked(bytes, convert::rotate_key);
    let _ = asked(bytes, convert::enable_key_version);
    let _ = asked(bytes, convert::disable_key_version);
    let _ = asked(bytes, convert::destroy_key_version);
    let _ = asked(bytes, convert::restore_key_version);
    let _ = asked(bytes, convert::import_key);
    let _ = asked(bytes, convert::export_key_version);
    let _ = asked(bytes, convert::sign);
    let _ = asked(bytes, convert::verify);
    let _ = asked(bytes, convert::decapsulate);
    let _ = asked(bytes, convert::get_public_key);
    let _ = asked(bytes, convert::get_tenant);
    let _ = asked(bytes, convert::update_tenant);
    let _ = asked(bytes, convert::register_object);
    let _ = asked(bytes, convert::update_object);
    let _ = asked(bytes, convert::list_objects);
    let _ = asked(bytes, convert::encrypt_raw);
    let _ = asked(bytes, convert::mac_raw);
    let _ = asked(bytes, convert::get_role);
    let _ = asked(bytes, convert::delete_role);
    let _ = asked(bytes, convert::deny_certificate);
    let _ = asked(bytes, convert::allow_certificate);
    let _ = asked(bytes, convert::get_ceremony);
    let _ = asked(bytes, convert::offer_share);
    let _ = asked(bytes, convert::initialize);
    let _ = asked(bytes, convert::create_join_ticket);
    let _ = asked(bytes, convert::set_member_role);
    let _ = asked(bytes, convert::retire_member);
    let _ = asked(bytes, convert::rotate_root);
    let _ = asked(bytes, convert::add_slot);
    let _ = asked(bytes, convert::remove_slot);
    let _ = asked(bytes, convert::require_slots);
    let _ = asked(bytes, convert::rotate_barrier);
    let _ = asked(bytes, convert::prove_share);
    let _ = asked(bytes, convert::approve_request);
    let _ = asked(bytes, convert::set_approval_policy);
    let _ = asked(bytes, convert::begin_resharing);
    let _ = asked(bytes, convert::consent_to_resharing);
    let _ = asked(bytes, convert::consent_to_recovery);
    let _ = asked(bytes, convert::withdraw_request);
    let _ = asked(bytes, convert::list_approvals);
}

/// Checks batches and frames of a stream.
pub(crate) fn many(bytes: &[u8]) {
    if let Some((given, _)) = asked::<v1::BatchEncryptRequest, _>(bytes, convert::batch_encrypt) {
        assert!((1..=BATCH_ITEMS_MAX).contains(&given.requests.len()));
    }
    let _ = asked(bytes, convert::batch_decrypt);
    let _ = asked(bytes, convert::batch_re_encrypt);
    if let Some((given, item)) = asked::<v1::PipelineRequest, _>(bytes, item) {
        let same = matches!(
            (given.ask, &item.req),
            (Some(v1::pipeline_request::Ask::Encrypt(_)), PipelineRequest::Encrypt(_))
                | (Some(v1::pipeline_request::Ask::Decrypt(_)), PipelineRequest::Decrypt(_))
                | (Some(v1::pipeline_request::Ask::ReEncrypt(_)), PipelineRequest::ReEncrypt(_))
        );
        assert!(same && item.id == given.id, "another item than was sent");
    }
    chunks(bytes);
}

/// Checks frames of a stream of chunks: the converted piece has the kind and the length that was sent, within its
/// bounds.
fn chunks(bytes: &[u8]) {
    let piece_of = |sent: usize, taken: usize| sent == taken && (1..=PIECE_BYTES_MAX).contains(&sent);
    if let Some((given, piece)) = asked::<v1::EncryptStreamRequest, _>(bytes, convert::sealing_piece) {
        use v1::encrypt_stream_request::Part;
        let same = match (given.part, &piece) {
            (Some(Part::Plaintext(sent)), Piece::Bytes(taken)) => piece_of(sent.len(), taken.size_bytes()),
            (Some(Part::Start(sent)), Piece::Start(req)) => req.name.to_string() == sent.name,
            (Some(Part::Plaintext(_) | Part::Start(_)) | None, _) => false,
        };
        assert!(same, "another piece to seal than was sent");
    }
    if let Some((given, piece)) = asked::<v1::DecryptStreamRequest, _>(bytes, convert::opening_piece) {
        use v1::decrypt_stream_request::Part;
        let same = match (given.part, &piece) {
            (Some(Part::Ciphertext(sent)), Piece::Bytes(taken)) => piece_of(sent.len(), taken.size_bytes()),
            (Some(Part::Start(sent)), Piece::Start(req)) => {
                req.name.to_string() == sent.name && req.header[..] == sent.header[..]
            }
            (Some(Part::Ciphertext(_) | Part::Start(_)) | None, _) => false,
        };
        assert!(same, "another piece to open than was sent");
    }
}

/// True if the bytes are a valid request of one of the kinds among the fuzz seeds.
#[cfg(test)]
pub(crate) fn understood(bytes: &[u8]) -> bool {
    asked(bytes, convert::encrypt).is_some()
        || asked(bytes, convert::decrypt).is_some()
        || asked(bytes, convert::batch_encrypt).is_some()
        || asked(bytes, item).is_some()
        || asked(bytes, convert::set_role).is_some()
        || asked(bytes, convert::create_key).is_some()
        || asked(bytes, convert::list_keys).is_some()
        || asked(bytes, convert::initialize).is_some()
        || asked(bytes, convert::offer_share).is_some()
        || asked(bytes, convert::sealing_piece).is_some()
        || asked(bytes, convert::opening_piece).is_some()
        || asked(bytes, convert::create_join_ticket).is_some()
}
