//! The routes that clients call before they use a key: health, seal status, mounts and login. On the certificate port, a login
//! returns a fixed dummy token that grants nothing. The module `tokens` handles real tokens.

use crate::PAGES_MAX;
use crate::fields::RequestFields;
use crate::reply::{RouteResult, TransitReply};
use crate::tokens::{auth_reply, describe_token, refuse_restrictions_of_child, take_ttl_ms};
use claviger_core::error::InvalidRequest::{self, BadField, BadRequest, TooMany};
use claviger_core::name::Segment;
use claviger_core::policy::NodeSealState;
use claviger_core::record::TenantTag;
use claviger_server::service::{ListKeysParams, ReadOptions};
use claviger_server::{Session, call};
use serde_json::{Map, Value, json};

/// The Vault version that nodes report. Terraform uses it to decide which requests to send.
const VERSION: &str = "1.14.0+claviger";
const TOKEN: &str = "certificate";
/// The lease that is reported for the dummy token, equal to Vault's default. The token never expires, but a lease of 0 would make
/// OpenBao's agent treat the token as expired and log in again in a tight loop.
const LEASE_SECONDS: u64 = 32 * 86_400;
/// A fixed name that hides the cluster's real name, because unauthenticated clients can read the status.
const CLUSTER_NAME: &str = "claviger";

/// The routes under `sys/` that report the state of this node.
#[derive(Clone, Copy)]
pub enum StatusRoute {
    Health,
    SealStatus,
    Leader,
}

impl StatusRoute {
    pub(crate) fn from_name(name: &str) -> Option<StatusRoute> {
        match name {
            "health" => Some(StatusRoute::Health),
            "seal-status" => Some(StatusRoute::SealStatus),
            "leader" => Some(StatusRoute::Leader),
            _ => None,
        }
    }
}

pub fn report_status(session: &Session, route: StatusRoute, query: &str) -> TransitReply {
    match route {
        StatusRoute::Health => health(session, query).unwrap_or_else(TransitReply::from),
        StatusRoute::SealStatus => seal_status(session),
        StatusRoute::Leader => fixed_no_ha_leader_reply(),
    }
}

/// The fields that `health` and `seal-status` share.
fn describe_node(session: &Session) -> Value {
    let seal = session.current_seal_state();
    json!({
        "type": "claviger", "initialized": seal != NodeSealState::Uninitialized, "sealed": seal != NodeSealState::Open,
        "standby": false, "performance_standby": false, "server_time_utc": session.now().0 / 1_000, "version": VERSION,
        "cluster_name": CLUSTER_NAME, "cluster_id": "",
    })
}

/// Shares cannot be submitted through Transit, so all share counts are 0.
fn seal_status(session: &Session) -> TransitReply {
    let mut json = describe_node(session);
    for count in ["t", "n", "progress"] {
        json[count] = 0.into();
    }
    for flag in ["migration", "recovery_seal"] {
        json[flag] = false.into();
    }
    for text in ["nonce", "build_date", "commit_date"] {
        json[text] = "".into();
    }
    json["storage_type"] = "claviger".into();

    TransitReply::new(200, json)
}

/// Answers a health check. The query can override the status codes: Go's client sends `sealedcode=299`, because it does not read
/// the body of an error response. An unsealed node that cannot serve always answers 503.
fn health(session: &Session, query: &str) -> Result<TransitReply, InvalidRequest> {
    let mut parameters = RequestFields::from_query(query);
    let if_active = take_status(&mut parameters, "activecode")?;
    let if_sealed = take_status(&mut parameters, "sealedcode")?;
    let if_uninitialized = take_status(&mut parameters, "uninitcode")?;

    let status = session.http_health_status(query);
    let mut json = describe_node(session);
    json["replication_performance_mode"] = "disabled".into();
    json["replication_dr_mode"] = "disabled".into();

    let wanted = match status {
        200 => if_active,
        501 => if_uninitialized,
        _ if json["sealed"] == true => if_sealed,
        _ => None,
    };
    Ok(TransitReply::new(wanted.unwrap_or(status), json))
}

fn take_status(parameters: &mut RequestFields, name: &'static str) -> Result<Option<u16>, InvalidRequest> {
    let Some(text) = parameters.take_text(name)? else { return Ok(None) };

    match text.parse() {
        Ok(status @ 200..=999) => Ok(Some(status)),
        _ => Err(BadField(name, "must be an HTTP status from 200 to 999")),
    }
}

/// Reports that high availability is off. Every unsealed node answers calls itself, so clients need not look for an active node.
fn fixed_no_ha_leader_reply() -> TransitReply {
    TransitReply::new(200, json!({ "ha_enabled": false, "is_self": false, "leader_address": "" }))
}

pub async fn list_mounts(session: &Session) -> RouteResult {
    let mount = json!({
        "type": "transit", "description": "a tenant of Claviger", "accessor": "", "options": {}, "local": false, "seal_wrap": false,
        "uuid": "", "external_entropy_access": false, "deprecation_status": "supported",
        "plugin_version": "", "running_plugin_version": "", "running_sha256": "",
        "config": { "default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false },
    });

    let mut mounts = Map::new();
    let mut after = TenantTag::default();
    for _ in 0..PAGES_MAX {
        let (tenants, next) =
            call!(session, ListTenants, |service, ctx| service.list_visible_tenants(ctx, after).await)?;
        mounts.extend(tenants.iter().map(|tenant| (format!("{tenant}/"), mount.clone())));
        match next {
            Some(next) => after = next,
            None => return Ok(reply_with_mounts(mounts)),
        }
    }
    Err(TooMany("there are too many tenants for one response; use `claviger tenant list`").into())
}

/// Lists the mounts both inside `data` and at the top level, as Vault does. Older programs look for them at the top level.
fn reply_with_mounts(mounts: Map<String, Value>) -> TransitReply {
    let mut reply = TransitReply::with_data(mounts.clone().into());
    for (path, mount) in mounts {
        reply.json[path] = mount;
    }
    reply
}

/// Succeeds if the caller can use the mount. Changes nothing, because a tenant is created together with its first key.
pub async fn check_mount_is_usable(session: &Session, tenant: Segment, fields: &mut RequestFields) -> RouteResult {
    if fields.take_text("type")?.is_none_or(|kind| kind != "transit") {
        return Err(BadField("type", "must be transit: Claviger has no other secrets engine").into());
    }

    let req = ListKeysParams { tenant, limit: 1, after: None, read: ReadOptions::default() };
    call!(session, ListKeys, |service, ctx| service.list_keys(ctx, req).await)?;
    Ok(TransitReply::empty())
}

pub fn describe_caller_as_token(session: &Session) -> RouteResult {
    describe_token(session, TOKEN, "auth/cert/login", session.now(), None)
}

/// The dummy token grants nothing, so requested restrictions can safely be ignored.
pub fn create_dummy_token(fields: &mut RequestFields) -> TransitReply {
    let warning = refuse_restrictions_of_child(fields).is_err().then(|| {
        "the token's restrictions were ignored: on this port, the client certificate alone decides the rights".into()
    });

    let mut reply = lease_dummy_token(fields, "ttl");
    reply.json["auth"]["orphan"] = false.into();
    reply.with_warning(warning)
}

/// Answers a login at any mount, or a token renewal.
pub fn reply_with_dummy_token(fields: &mut RequestFields) -> TransitReply {
    // Reject these logins: the caller would wrongly believe that it has the rights of the credential that it sent.
    if fields.take("role_id").is_some() || fields.take("jwt").is_some() {
        return BadRequest("this port identifies callers by their certificate: send role_id or jwt to the token port")
            .into();
    }

    lease_dummy_token(fields, "increment")
}

/// Returns the dummy token, with the lease time from the request field that `lifetime` names. Ignores all other fields.
fn lease_dummy_token(fields: &mut RequestFields, lifetime: &'static str) -> TransitReply {
    let wanted_ms = take_ttl_ms(fields, lifetime).ok().flatten();
    let seconds = wanted_ms.map_or(LEASE_SECONDS, |ms| ms.div_ceil(1_000).min(LEASE_SECONDS));
    *fields = RequestFields::default();

    auth_reply(TOKEN, "", json!({}), seconds)
}
