//! Key policies and grants. Every key has AWS's default policy, which leaves all decisions to the account. No key has grants.
//!
//! We reject any policy that is not equivalent to the default policy, because we would not enforce it. We store the exact text of an
//! equivalent policy, because Terraform polls until it reads back the policy that it sent.

use crate::fields::RequestFields;
use crate::key_id::{CallScope, KeyArn};
use crate::keys::AwsKey;
use crate::pages::{PAGE_ENTRIES_MAX, PageRequest};
use crate::reply::{ErrorCode, Refusal};
use crate::{EMPTY_ANSWER, tags};
use claviger_core::keys::annotations::AnnotationChange;
use serde_json::{Value, json};

const POLICY_NAME: &str = "default";

fn root_principal(arn: &KeyArn) -> String {
    format!("arn:{}:iam::{}:root", arn.partition(), arn.account())
}

fn statement_allowing_all(principal: String) -> Value {
    json!({ "Effect": "Allow", "Action": "kms:*", "Resource": "*", "Principal": { "AWS": principal } })
}

fn default_policy(arn: &KeyArn) -> Value {
    let mut statement = statement_allowing_all(root_principal(arn));
    statement["Sid"] = "Enable IAM User Permissions".into();

    json!({ "Version": "2012-10-17", "Id": "key-default-1", "Statement": [statement] })
}

/// In a policy, a list with one value is equivalent to the value itself.
fn unwrap_single_values(value: Value) -> Value {
    match value {
        Value::Array(mut items) if items.len() == 1 => unwrap_single_values(items.remove(0)),
        Value::Object(fields) => fields.into_iter().map(|(name, field)| (name, unwrap_single_values(field))).collect(),
        other => other,
    }
}

/// In a principal, an account number is shorthand for the account's root.
fn is_default_statement(statement: &Value, arn: &KeyArn) -> bool {
    let Value::Object(mut fields) = unwrap_single_values(statement.clone()) else { return false };
    fields.retain(|name, value| name != "Sid" || !value.is_string());

    [root_principal(arn), arn.account().into()].map(statement_allowing_all).contains(&Value::Object(fields))
}

fn has_default_meaning(policy: &Value, arn: &KeyArn) -> bool {
    let Some(fields) = policy.as_object().filter(|fields| fields.contains_key("Statement")) else { return false };

    fields.iter().all(|(name, value)| match (name.as_str(), value) {
        ("Id", Value::String(_)) => true,
        ("Version", version) => version == "2012-10-17" || version == "2008-10-17",
        ("Statement", Value::Array(all)) => !all.is_empty() && all.iter().all(|one| is_default_statement(one, arn)),
        ("Statement", only) => is_default_statement(only, arn),
        _ => false,
    })
}

/// Returns the policy text to store, and rejects a policy that is not equivalent to the default policy. For the default policy
/// itself, returns an empty string: no text needs to be stored, so setting the default works at every feature level.
pub fn wording_to_store(text: String, arn: &KeyArn) -> Result<String, Refusal> {
    match serde_json::from_str(&text).map(unwrap_single_values) {
        Ok(policy) if policy == unwrap_single_values(default_policy(arn)) => Ok(String::new()),
        Ok(policy) if has_default_meaning(&policy, arn) => Ok(text),
        // Do not return MalformedPolicyDocumentException here: Terraform would retry it.
        _ => Err(Refusal::new(
            ErrorCode::UnsupportedOperationException,
            "only the default key policy is supported, which allows kms:* to the account's root: leave out Policy or its other \
             statements, and give rights with `claviger role grant`",
        )),
    }
}

fn take_policy_name(fields: &mut RequestFields) -> Result<(), Refusal> {
    if fields.take_text("PolicyName")?.is_some_and(|name| name != POLICY_NAME) {
        return Err(Refusal::new(ErrorCode::NotFoundException, "PolicyName must be `default`"));
    }
    Ok(())
}

pub async fn get(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    take_policy_name(&mut fields)?;
    let key = AwsKey::fetch_to_read(scope, fields).await?;

    let stored = key.annotations.aws_policy;
    let policy = if stored.is_empty() { default_policy(&key.arn).to_string() } else { stored };

    Ok(json!({ "Policy": policy, "PolicyName": POLICY_NAME }).to_string())
}

pub async fn put(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    take_policy_name(&mut fields)?;
    fields.take_bool("BypassPolicyLockoutSafetyCheck")?;
    let policy = fields.take_required_text("Policy")?;
    let key = AwsKey::fetch_to_read(scope, fields).await?;

    let wording = wording_to_store(policy, &key.arn)?;
    if wording == key.annotations.aws_policy {
        return Ok(EMPTY_ANSWER.into());
    }

    let change = AnnotationChange { aws_policy: Some(wording), ..Default::default() };
    tags::update_annotations(scope, key, change).await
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
