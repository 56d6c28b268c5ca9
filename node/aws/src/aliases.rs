//! CreateAlias, UpdateAlias, DeleteAlias and ListAliases. Terraform and Ansible find keys by their aliases, so a key's own name
//! also counts as an alias. This implicit alias cannot be changed. A key with a generated name has no implicit alias.

use crate::EMPTY_ANSWER;
use crate::fields::RequestFields;
use crate::invocation::{Invocation, is_generated_key_name};
use crate::key_id::{CallScope, KeyId};
use crate::keys::{self, AwsKey};
use crate::pages::{PAGE_ENTRIES_MAX, PageRequest, bad_marker, format_page, parse_position};
use crate::reply::{ErrorCode, Refusal};
use claviger_core::decide::{AliasList, AliasQuery};
use claviger_core::error::InvalidRequest;
use claviger_core::keys::alias::AliasRecord;
use claviger_core::keys::aws::account_of;
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::{AliasName, KeyName, Segment};
use claviger_core::time::UnixMs;
use claviger_server::call;
use claviger_server::service::AliasRequest;
use serde_json::{Value, json};

/// The first byte of a pagination marker says where the listing continues. Aliases are listed first, and key names after them.
const AMONG_ALIASES: u8 = 1;
const AMONG_KEYS: u8 = 2;

fn take_name(scope: &CallScope<'_>, fields: &mut RequestFields) -> Result<AliasName, Refusal> {
    let alias = fields.take_required_text("AliasName")?.strip_prefix("alias/").and_then(|name| name.parse().ok());
    let form = "AliasName must match alias/[A-Za-z0-9/_-]{1,250}, and cannot start with alias/aws/";
    let alias = alias.ok_or_else(|| Refusal::new(ErrorCode::InvalidAliasNameException, form))?;
    Ok(AliasName { tenant: scope.tenant.clone(), alias })
}

async fn parse_request(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<AliasRequest, Refusal> {
    let name = take_name(scope, &mut fields)?;
    let target = KeyId::take_without_alias(&mut fields, "TargetKeyId")?;
    fields.refuse_remaining()?;

    if target.location.as_ref().is_some_and(|location| location.account != account_of(&scope.tenant)) {
        return Err(Refusal::invalid_field("TargetKeyId", "must be a key in your own account"));
    }

    let key = scope.resolve(target).await?.name;
    Ok(AliasRequest { name, key, idempotency_key: None })
}

pub async fn create(scope: &CallScope<'_>, fields: RequestFields, invocation: Invocation) -> Result<String, Refusal> {
    let req = AliasRequest { idempotency_key: invocation.idempotency_key, ..parse_request(scope, fields).await? };
    call!(scope.session, CreateAlias, |service, ctx| service.create_alias(ctx, req).await)?;
    Ok(EMPTY_ANSWER.into())
}

pub async fn update(scope: &CallScope<'_>, fields: RequestFields) -> Result<String, Refusal> {
    let req = parse_request(scope, fields).await?;
    let arguments = format!("key alias update {} {}", req.name, req.key);
    call!(scope.session, UpdateAlias, |service, ctx| service.update_alias(ctx, req).await)
        .map_err(|failed| failed.suggest_command(&arguments))?;
    Ok(EMPTY_ANSWER.into())
}

pub async fn delete(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let name = take_name(scope, &mut fields)?;
    fields.refuse_remaining()?;

    let arguments = format!("key alias delete {name}");
    call!(scope.session, DeleteAlias, |service, ctx| service.delete_alias(ctx, name, None).await)
        .map_err(|failed| failed.suggest_command(&arguments))?;
    Ok(EMPTY_ANSWER.into())
}

pub async fn list(scope: &CallScope<'_>, mut fields: RequestFields) -> Result<String, Refusal> {
    let page = PageRequest::take(&mut fields, PAGE_ENTRIES_MAX)?;
    let key = fields.take_text("KeyId")?.map(|text| KeyId::parse("KeyId", &text)).transpose()?;
    fields.refuse_remaining()?;

    let Some(key) = key else { return list_tenant(scope, &page).await };
    // Query this key's aliases directly. Filtering the tenant's list could give an empty first page, and SPIRE would then delete the key.
    let AwsKey { record, annotations, .. } = AwsKey::fetch(scope, key).await?;
    let aliases = if annotations.aliases.is_empty() {
        Vec::new()
    } else {
        fetch_aliases(scope, &record.name.tenant, AliasQuery::OfKey(record.name.key.clone())).await?.aliases
    };

    let entries = aliases.iter().map(|alias| describe_alias(scope, alias));
    page.cut("Aliases", entries.chain(describe_key_name(scope, &record)))
}

async fn list_tenant(scope: &CallScope<'_>, page: &PageRequest) -> Result<String, Refusal> {
    let marker = |part: u8, position: &[u8]| [&[part], position].concat();
    let (mut entries, after_key) = match page.marker.split_first().unwrap_or((&AMONG_ALIASES, &[])) {
        (&AMONG_ALIASES, position) => {
            let query = AliasQuery::Page { after: parse_position(position)?, limit: page.limit };
            let AliasList { aliases, next } = fetch_aliases(scope, &scope.tenant, query).await?;
            let entries: Vec<Value> = aliases.iter().map(|alias| describe_alias(scope, alias)).collect();
            if next.is_some() || entries.len() == page.limit {
                let next = next.map_or(marker(AMONG_KEYS, &[]), |position| marker(AMONG_ALIASES, &position));
                return Ok(format_page("Aliases", entries, Some(next)));
            }
            (entries, None)
        }
        (&AMONG_KEYS, position) => (Vec::new(), parse_position(position)?),
        _ => return Err(bad_marker()),
    };

    let (keys, next) = keys::fetch_page(scope, after_key, page.limit - entries.len()).await?;
    entries.extend(keys.iter().filter_map(|key| describe_key_name(scope, key)));
    Ok(format_page("Aliases", entries, next.map(|position| marker(AMONG_KEYS, &position))))
}

async fn fetch_aliases(scope: &CallScope<'_>, tenant: &Segment, query: AliasQuery) -> Result<AliasList, Refusal> {
    match call!(scope.session, ListAliases, |service, ctx| service.list_aliases(ctx, tenant.clone(), query).await) {
        // A cluster that still has members of version 0.3.0 cannot have aliases.
        Err(failed) if failed.error == InvalidRequest::NeedsUpgrade.into() => Ok(AliasList::default()),
        listed => Ok(listed?.0),
    }
}

fn describe_alias(scope: &CallScope<'_>, alias: &AliasRecord) -> Value {
    describe(scope, alias.name.alias.as_str(), alias.target(), alias.created, alias.updated)
}

fn describe_key_name(scope: &CallScope<'_>, key: &KeyRecord) -> Option<Value> {
    let name = key.name.key.as_str();
    (!is_generated_key_name(name)).then(|| describe(scope, name, key.name.clone(), key.created, key.created))
}

fn describe(scope: &CallScope<'_>, alias: &str, key: KeyName, created: UnixMs, updated: UnixMs) -> Value {
    let arn = scope.arn_of(key);
    let seconds = |time: UnixMs| time.0 as f64 / 1e3;

    json!({
        "AliasName": format!("alias/{alias}"), "AliasArn": arn.with_alias(alias), "TargetKeyId": arn.name.key.as_str(),
        "CreationDate": seconds(created), "LastUpdatedDate": seconds(updated),
    })
}
