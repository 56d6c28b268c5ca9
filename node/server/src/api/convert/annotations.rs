//! Requests and answers about the descriptions, tags and aliases of keys.

use super::{
    ConvertResult, bad_field, bad_request, parse_create_key, parse_key_name, parse_list_keys, parse_name,
    take_idempotency_key, timestamp_to_proto,
};
use crate::service::{AliasRequest, CreateKeyParams, KeyRequest, OptionalIdempotencyKey};
use claviger_core::decide::{AliasList, AliasQuery};
use claviger_core::keys::alias::AliasRecord;
use claviger_core::keys::annotations::{AnnotationChange, KeyAnnotations};
use claviger_core::name::{AliasName, Revision, Segment};
use claviger_proto::v1;

pub(in crate::api) fn parse_create_key_with_options(
    mut req: v1::CreateKeyWithOptionsRequest,
) -> ConvertResult<(CreateKeyParams, AnnotationChange)> {
    let key = req.key.as_mut().ok_or(bad_field("key", "is missing"))?;
    // Prefer the inner request id, which the caller has chosen. Client libraries fill in the outer id automatically.
    if !key.request_id.is_empty() {
        req.request_id = std::mem::take(&mut key.request_id);
    }
    let mut key = parse_create_key(key.clone())?;
    key.options.in_hsm = match v1::ProtectionLevel::try_from(req.protection_level) {
        Ok(v1::ProtectionLevel::Unspecified | v1::ProtectionLevel::Software) => false,
        Ok(v1::ProtectionLevel::Hsm) => true,
        Err(_) => return Err(bad_field("protection_level", "must be SOFTWARE or HSM")),
    };
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let change = AnnotationChange { description: Some(req.description), set_tags: req.tags, ..Default::default() };
    Ok((CreateKeyParams { idempotency_key, ..key }, change))
}

pub(in crate::api) fn parse_update_key_annotations(
    mut req: v1::UpdateKeyAnnotationsRequest,
) -> ConvertResult<(KeyRequest, AnnotationChange)> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    let change = AnnotationChange {
        description: req.description,
        set_tags: req.set_tags,
        remove_tags: req.remove_tags,
        aws_policy: None,
    };
    if change == AnnotationChange::default() {
        return Err(bad_request("the request changes nothing; give a description, or tags to set or remove"));
    }
    Ok((KeyRequest { name: parse_key_name(&req.name)?, idempotency_key }, change))
}

pub(in crate::api) fn update_key_annotations_response(revision: Revision) -> v1::UpdateKeyAnnotationsResponse {
    v1::UpdateKeyAnnotationsResponse { revision: revision.0 }
}

pub(super) fn annotations_to_proto(
    KeyAnnotations { description, tags, aliases, .. }: KeyAnnotations,
) -> v1::KeyAnnotations {
    v1::KeyAnnotations { description, tags, aliases: aliases.iter().map(ToString::to_string).collect() }
}

pub(in crate::api) fn parse_create_alias(mut req: v1::CreateAliasRequest) -> ConvertResult<AliasRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(AliasRequest { name: parse_name("name", &req.name)?, key: parse_name("key", &req.key)?, idempotency_key })
}

pub(in crate::api) fn parse_update_alias(mut req: v1::UpdateAliasRequest) -> ConvertResult<AliasRequest> {
    let idempotency_key = take_idempotency_key(&mut req, |req| &mut req.request_id)?;
    Ok(AliasRequest { name: parse_name("name", &req.name)?, key: parse_name("key", &req.key)?, idempotency_key })
}

pub(in crate::api) fn parse_delete_alias(
    mut req: v1::DeleteAliasRequest,
) -> ConvertResult<(AliasName, OptionalIdempotencyKey)> {
    Ok((parse_name("name", &req.name)?, take_idempotency_key(&mut req, |req| &mut req.request_id)?))
}

pub(in crate::api) fn create_alias_response(alias: AliasRecord, revision: Revision) -> v1::CreateAliasResponse {
    v1::CreateAliasResponse { alias: Some(alias_to_proto(&alias)), revision: revision.0 }
}

pub(in crate::api) fn update_alias_response(alias: AliasRecord, revision: Revision) -> v1::UpdateAliasResponse {
    v1::UpdateAliasResponse { alias: Some(alias_to_proto(&alias)), revision: revision.0 }
}

pub(in crate::api) fn delete_alias_response(alias: AliasRecord, revision: Revision) -> v1::DeleteAliasResponse {
    v1::DeleteAliasResponse { alias: Some(alias_to_proto(&alias)), revision: revision.0 }
}

pub(in crate::api) fn parse_list_aliases(req: v1::ListAliasesRequest) -> ConvertResult<(Segment, AliasQuery)> {
    let v1::ListAliasesRequest { parent, page_size, page_token, .. } = req;
    let page = parse_list_keys(v1::ListKeysRequest { parent, page_size, page_token, read: None })?;
    Ok((page.tenant, AliasQuery::Page { after: page.after, limit: page.limit }))
}

pub(in crate::api) fn list_aliases_response(list: AliasList, revision: Revision) -> v1::ListAliasesResponse {
    let next_page_token = list.next.map(Vec::from).unwrap_or_default().into();
    v1::ListAliasesResponse {
        aliases: list.aliases.iter().map(alias_to_proto).collect(),
        next_page_token,
        revision: revision.0,
    }
}

fn alias_to_proto(alias: &AliasRecord) -> v1::Alias {
    v1::Alias {
        name: alias.name.to_string(),
        key: alias.target().to_string(),
        create_time: Some(timestamp_to_proto(alias.created)),
        update_time: Some(timestamp_to_proto(alias.updated)),
    }
}
