//! Key policies and grants. Every key has AWS's default policy, which leaves all decisions to the account, and no grant. We store
//! no other policy, because we would not enforce it.

use crate::EMPTY_ANSWER;
use crate::fields::RequestFields;
use crate::key_id::{CallScope, KeyArn};
use crate::keys::AwsKey;
use crate::pages::{PAGE_ENTRIES_MAX, PageRequest};
use crate::reply::{ErrorCode, Refusal};
use serde_json::{Value, json};

const POLICY_NAME: &str = "default";

fn default_policy(arn: &KeyArn) -> Value {
    let statement = json!({
        "Sid": "Enable IAM User Permissions", "Effect": "Allow", "Action": "kms:*", "Resource": "*",
        "Principal": { "AWS": format!("arn:{}:iam::{}:root", arn.partition(), arn.account()) },
    });
    json!({ "Version": "2012-10-17", "Id": "key-default-1", "Statement": [statement] })
}

/// In a policy, a list of one value means that value.
fn unwrap_single_values(value: Value) -> Value {
    match value {
        Value::Array(mut items) if items.len() == 1 => unwrap_single_values(items.remove(0)),
        Value::Object(fields) => fields.into_iter().map(|(name, field)| (name, unwrap_single_values(field))).collect(),
        other => other,
    }
}

/// `Id` and `Sid` must match too, because Terraform waits until it reads its own policy back.
pub fn require_default_policy(text: &str, arn: &KeyArn) -> Result<(), Refusal> {
    if serde_json::from_str(text)
        .is_ok_and(|given| unwrap_single_values(given) == unwrap_single_values(default_policy(arn)))
    {
        return Ok(());
    }
    // Terraform would retry a MalformedPolicyDocumentException.
    let message =
        "only the default key policy is supported: leave out Policy, and give rights with `claviger role grant`";
    Err(Refusal::new(ErrorCode::UnsupportedOperationException, message))
}

fn take_policy_name(fields: &mut RequestFields) -> Result<(), Refusal> {
    match fields.take_text("PolicyName")?.is_none_or(|name| name == POLICY_NAME) {
        true => Ok(()),
        false => Err(Refusal::new(ErrorCode::NotFoundException, "the only PolicyName is default")),
    }
}

pub async fn get(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    take_policy_name(&mut fields)?;
    let policy = default_policy(&AwsKey::fetch_to_read(scope, fields).await?.arn);
    Ok(json!({ "Policy": policy.to_string(), "PolicyName": POLICY_NAME }).to_string())
}

pub async fn put(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    take_policy_name(&mut fields)?;
    fields.take_bool("BypassPolicyLockoutSafetyCheck")?;
    let policy = fields.take_required_text("Policy")?;
    require_default_policy(&policy, &AwsKey::fetch_to_read(scope, fields).await?.arn)?;
    Ok(EMPTY_ANSWER.into())
}

pub async fn list(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let page = PageRequest::take(&mut fields, PAGE_ENTRIES_MAX)?;
    AwsKey::fetch_to_read(scope, fields).await?;
    page.cut("PolicyNames", [POLICY_NAME.into()])
}

pub async fn list_grants(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let page = PageRequest::take(&mut fields, PAGE_ENTRIES_MAX)?;
    for filter in ["GrantId", "GranteePrincipal"] {
        fields.take_text(filter)?;
    }
    AwsKey::fetch_to_read(scope, fields).await?;
    page.cut("Grants", [])
}
