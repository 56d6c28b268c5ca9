//! The key rotation calls. As in AWS, only symmetric encryption keys can be rotated.

use crate::EMPTY_ANSWER;
use crate::fields::RequestFields;
use crate::invocation::Invocation;
use crate::key_id::CallScope;
use crate::keys::AwsKey;
use crate::pages::{PAGE_ENTRIES_MAX, PageRequest};
use crate::reply::{ErrorCode, Refusal};
use claviger_core::algorithm::Algorithm;
use claviger_core::decide::UpdateKeyRequest;
use claviger_core::error::InvalidRequest;
use claviger_core::name::KeyName;
use claviger_core::time::DAY_MS;
use claviger_server::call;
use claviger_server::service::{KeyRequest, UpdateKeyParams};
use serde_json::json;

/// The default rotation period, which is the same as in AWS.
const PERIOD_MS_DEFAULT: u64 = 365 * DAY_MS;

fn is_symmetric(key: &AwsKey) -> bool {
    key.record.algorithm == Algorithm::Aes256Gcm
}

async fn fetch_rotatable_key(scope: &CallScope<'_>, fields: RequestFields) -> Result<AwsKey, Refusal> {
    let key = AwsKey::fetch_to_change(scope, fields).await?;
    if !is_symmetric(&key) {
        let message = "only SYMMETRIC_DEFAULT keys rotate through this API: create a new key instead";
        return Err(Refusal::new(ErrorCode::UnsupportedOperationException, message));
    }
    if key.is_enabled() { Ok(key) } else { Err(InvalidRequest::Disabled.into()) }
}

pub async fn enable(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let days = fields.take_number("RotationPeriodInDays", 90..=2_560)?;
    let name = fetch_rotatable_key(scope, fields).await?.record.name;

    let period_ms = match days {
        Some(days) => days as u64 * DAY_MS,
        None => scope.session.service.read_local_key_rules(&name.tenant)?.limit_rotation_period(PERIOD_MS_DEFAULT),
    };
    set_period(scope, name, period_ms).await
}

pub async fn disable(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    let name = fetch_rotatable_key(scope, fields).await?.record.name;
    set_period(scope, name, 0).await
}

async fn set_period(scope: &CallScope<'_>, name: KeyName, period_ms: u64) -> Result<String, Refusal> {
    let change = UpdateKeyRequest { rotation_period_ms: Some(period_ms), ..Default::default() };
    let req = UpdateKeyParams { name: name.clone(), change: change.clone(), idempotency_key: None };
    let advice = "in Terraform and Ansible, set enable_key_rotation to true, and leave out rotation_period_in_days";

    call!(scope.session, UpdateKey, |service, ctx| service.update_key(ctx, req).await)
        .map_err(|failed| failed.suggest_key_update(&name, &change).suggest_rotation_setting(|_| advice.into()))?;
    Ok(EMPTY_ANSWER.into())
}

pub async fn rotate(scope: &CallScope<'_>, fields: RequestFields, invocation: Invocation) -> Result<String, Refusal> {
    let key = fetch_rotatable_key(scope, fields).await?;
    let req = KeyRequest { name: key.record.name, idempotency_key: invocation.idempotency_key };
    call!(scope.session, RotateKey, |service, ctx| service.rotate_key(ctx, req).await)?;
    Ok(json!({ "KeyId": key.arn.to_string() }).to_string())
}

pub async fn get_status(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    let key = AwsKey::fetch_to_read(scope, fields).await?;
    let schedule = key.record.policy.rotation.filter(|_| is_symmetric(&key) && key.deletion.is_none());

    let mut answer = json!({ "KeyId": key.arn.to_string(), "KeyRotationEnabled": schedule.is_some() });
    if let Some(schedule) = schedule {
        answer["RotationPeriodInDays"] = schedule.period_ms.div_ceil(DAY_MS).into();
        answer["NextRotationDate"] = (schedule.next.0 / 1_000).into();
    }
    Ok(answer.to_string())
}

/// Entries have no `RotationType`, because a key version does not record why it was created.
pub async fn list(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let page = PageRequest::take(&mut fields, PAGE_ENTRIES_MAX)?;
    if fields.take_text("IncludeKeyMaterial")?.is_some_and(|which| which != "ROTATIONS_ONLY") {
        return Err(Refusal::invalid_field("IncludeKeyMaterial", "must be ROTATIONS_ONLY"));
    }

    let key = AwsKey::fetch_to_read(scope, fields).await?;
    let rotations = key
        .record
        .versions
        .iter()
        .filter(|version| (2..=key.record.primary).contains(&version.number) && is_symmetric(&key));
    let entries = rotations
        .map(|version| json!({ "KeyId": key.arn.name.key.as_str(), "RotationDate": version.created.0 / 1_000 }));
    page.cut("Rotations", entries)
}
