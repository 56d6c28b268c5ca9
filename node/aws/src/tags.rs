//! TagResource, UntagResource, ListResourceTags and UpdateKeyDescription. Terraform polls until it reads its change back, so texts
//! are never normalized.

use crate::EMPTY_ANSWER;
use crate::fields::{RequestFields, wrong_type};
use crate::key_id::CallScope;
use crate::keys::AwsKey;
use crate::pages::{PAGE_ENTRIES_MAX, PageRequest};
use crate::reply::{ErrorCode, Refusal};
use claviger_core::keys::annotations::AnnotationChange;
use claviger_server::call;
use claviger_server::service::KeyRequest;
use serde_json::json;
use std::collections::BTreeMap;

pub fn take_tags(fields: &mut RequestFields) -> Result<Option<BTreeMap<String, String>>, Refusal> {
    let Some(value) = fields.take("Tags") else { return Ok(None) };
    let malformed = || wrong_type("Tags", "a list of objects with the strings TagKey and TagValue");

    let mut tags = BTreeMap::new();
    for mut tag in serde_json::from_value::<Vec<BTreeMap<String, String>>>(value).map_err(|_| malformed())? {
        let (name, value) =
            tag.remove("TagKey").zip(tag.remove("TagValue")).filter(|_| tag.is_empty()).ok_or_else(malformed)?;
        if tags.insert(name, value).is_some() {
            return Err(Refusal::new(ErrorCode::TagException, "Tags has the same TagKey twice"));
        }
    }
    Ok(Some(tags))
}

pub async fn add(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let set_tags = take_tags(&mut fields)?.ok_or_else(|| Refusal::invalid_field("Tags", "is missing"))?;
    apply_change(scope, fields, AnnotationChange { set_tags, ..Default::default() }).await
}

pub async fn remove(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let names = fields.take("TagKeys").ok_or_else(|| Refusal::invalid_field("TagKeys", "is missing"))?;
    let remove_tags = serde_json::from_value(names).map_err(|_| wrong_type("TagKeys", "a list of strings"))?;
    apply_change(scope, fields, AnnotationChange { remove_tags, ..Default::default() }).await
}

pub async fn set_description(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let description = Some(fields.take_required_text("Description")?);
    apply_change(scope, fields, AnnotationChange { description, ..Default::default() }).await
}

async fn apply_change(
    scope: &CallScope<'_>,
    fields: RequestFields,
    change: AnnotationChange,
) -> Result<String, Refusal> {
    update_annotations(scope, AwsKey::fetch_to_change(scope, fields).await?, change).await
}

pub async fn update_annotations(
    scope: &CallScope<'_>,
    key: AwsKey,
    change: AnnotationChange,
) -> Result<String, Refusal> {
    let req = KeyRequest { name: key.record.name, idempotency_key: None };
    call!(scope.session, UpdateKeyAnnotations, |service, ctx| service.update_key_annotations(ctx, req, change).await)?;
    Ok(EMPTY_ANSWER.into())
}

pub async fn list(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let page = PageRequest::take(&mut fields, PAGE_ENTRIES_MAX)?;
    let tags = AwsKey::fetch_to_read(scope, fields).await?.annotations.tags;
    page.cut("Tags", tags.iter().map(|(name, value)| json!({ "TagKey": name, "TagValue": value })))
}
