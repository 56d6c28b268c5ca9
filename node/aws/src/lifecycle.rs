//! CreateKey, DisableKey, EnableKey and ScheduleKeyDeletion.

use crate::fields::RequestFields;
use crate::invocation::Invocation;
use crate::key_id::CallScope;
use crate::key_spec::{KeySpec, KeyUsage, SYMMETRIC};
use crate::keys::AwsKey;
use crate::reply::{ErrorCode, Refusal};
use crate::{EMPTY_ANSWER, policies, tags, unsupported};
use claviger_core::algorithm::Algorithm;
use claviger_core::keys::annotations::{AnnotationChange, KeyAnnotations};
use claviger_core::name::KeyName;
use claviger_core::time::DAY_MS;
use claviger_server::call;
use claviger_server::service::{CreateKeyParams, KeyRequest};
use serde_json::json;

pub async fn create(
    scope: &CallScope<'_>,
    mut fields: RequestFields,
    invocation: Invocation,
) -> Result<String, Refusal> {
    let arn = scope.arn_of(KeyName { tenant: scope.tenant.clone(), key: invocation.generate_key_name().parse()? });
    let algorithm = take_algorithm(&mut fields)?;

    let unsupported = |message| Err(Refusal::new(ErrorCode::UnsupportedOperationException, message));
    if fields.take_text("Origin")?.is_some_and(|origin| origin != "AWS_KMS") {
        return unsupported("Origin must be AWS_KMS: to bring your own key, use `claviger key import`");
    }
    if fields.take_bool("MultiRegion")? {
        return unsupported(
            "MultiRegion is not supported: leave it out, because every node has every key, in any region",
        );
    }
    fields.take_bool("BypassPolicyLockoutSafetyCheck")?;

    let change = AnnotationChange {
        aws_policy: fields.take_text("Policy")?.map(|text| policies::wording_to_store(text, &arn)).transpose()?,
        description: fields.take_text("Description")?,
        set_tags: tags::take_tags(&mut fields)?.unwrap_or_default(),
        remove_tags: Vec::new(),
    };
    let annotations = KeyAnnotations::default().with_change(&change)?;
    fields.refuse_remaining()?;

    let req = CreateKeyParams {
        name: arn.name.clone(),
        algorithm,
        labels: Default::default(),
        options: Default::default(),
        idempotency_key: invocation.idempotency_key,
    };

    // Prefer the plain `CreateKey` call, because it also works while some members still run release 0.3.0.
    let (record, _) = if annotations == KeyAnnotations::default() {
        call!(scope.session, CreateKey, |service, ctx| service.create_key(ctx, req).await)?
    } else {
        call!(scope.session, CreateKeyWithOptions, |service, ctx| {
            service.create_annotated_key(ctx, req, change).await
        })?
    };
    AwsKey { annotations, ..AwsKey::new(arn, record)? }.describe()
}

fn take_algorithm(fields: &mut RequestFields) -> Result<Algorithm, Refusal> {
    let spec = match (fields.take_text("KeySpec")?, fields.take_text("CustomerMasterKeySpec")?) {
        (Some(new), Some(old)) if new != old => {
            return Err(Refusal::invalid_field("KeySpec", "differs from CustomerMasterKeySpec"));
        }
        (new, old) => new.or(old).unwrap_or_else(|| SYMMETRIC.into()),
    };
    let usage = fields.take_text("KeyUsage")?.or((spec == SYMMETRIC).then(|| KeyUsage::Encrypt.as_str().into()));

    let fitting = || KeySpec::all_creatable().filter(|(_, known)| known.name == spec);
    if let Some((algorithm, _)) = fitting().find(|(_, known)| Some(known.usage.as_str()) == usage.as_deref()) {
        return Ok(algorithm);
    }

    let usages: Vec<&str> = fitting().map(|(_, known)| known.usage.as_str()).collect();
    if !usages.is_empty() {
        return Err(Refusal::invalid_field("KeyUsage", &format!("must be {} for this KeySpec", usages.join(" or "))));
    }

    let specs: std::collections::BTreeSet<&str> = KeySpec::all_creatable().map(|(_, known)| known.name).collect();
    Err(Refusal::invalid_field("KeySpec", &format!("must be one of {}", Vec::from_iter(specs).join(", "))))
}

pub async fn disable(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    let req = KeyRequest { name: AwsKey::fetch_to_change(scope, fields).await?.record.name, idempotency_key: None };
    call!(scope.session, DisableKey, |service, ctx| service.disable_key(ctx, req).await)?;
    Ok(EMPTY_ANSWER.into())
}

/// Only administrators may enable keys. Otherwise the next `terraform apply` would enable a key that was disabled in an emergency.
pub async fn enable(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    let key = AwsKey::fetch_to_change(scope, fields).await?;
    if key.is_enabled() {
        return Ok(EMPTY_ANSWER.into());
    }
    scope.session.set_denied_key(key.record.name);
    Err(unsupported::refuse_call("EnableKey"))
}

pub async fn schedule_deletion(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let wait_ms = fields.take_number("PendingWindowInDays", 7..=30)?.unwrap_or(30) as u64 * DAY_MS;
    let AwsKey { arn, record, .. } = AwsKey::fetch_to_change(scope, fields).await?;

    let (record, _) =
        call!(scope.session, DestroyKeyVersion, |service, ctx| service.destroy_key(ctx, record.name, wait_ms).await)
            .map_err(|failed| failed.suggest_command(&format!("key destroy {} --all", arn.name)))?;

    let key = AwsKey::new(arn, record)?;
    let days = key.deletion.map(|time| (time.ms_since(scope.session.now()) + DAY_MS / 2) / DAY_MS);
    let date = key.deletion.map(|time| time.0 / 1_000);
    Ok(json!({ "KeyId": key.arn.to_string(), "KeyState": key.state, "DeletionDate": date, "PendingWindowInDays": days }).to_string())
}
