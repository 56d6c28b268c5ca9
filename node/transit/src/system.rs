//! The routes that clients call before they use a key: health, seal status, mounts, and a token. At the port for
//! certificates, that token is a fixed string that proves nothing; `tokens` has the real ones.

use crate::PAGES_MAX;
use crate::fields::RequestFields;
use crate::reply::{RouteResult, TransitReply};
use crate::tokens::refuse_restrictions_of_child;
use claviger_core::error::InvalidRequest::{BadField, TooMany};
use claviger_core::name::Segment;
use claviger_core::policy::NodeSealState;
use claviger_core::record::TenantTag;
use claviger_server::service::{ListKeysParams, ReadOptions};
use claviger_server::{Session, call};
use serde_json::{Map, Value, json};

/// Terraform chooses its requests by Vault's version.
const VERSION: &str = "1.14.0+claviger";
const TOKEN: &str = "certificate";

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
        StatusRoute::Health => health(session, query),
        StatusRoute::SealStatus => seal_status(session),
        StatusRoute::Leader => fixed_no_ha_leader_reply(),
    }
}

fn seal_status(session: &Session) -> TransitReply {
    let seal = session.current_seal_state();
    let json = json!({
        "type": "claviger", "initialized": seal != NodeSealState::Uninitialized, "sealed": seal != NodeSealState::Open,
        "standby": false, "performance_standby": false, "server_time_utc": session.now().0 / 1_000, "version": VERSION,
    });
    TransitReply::new(200, json)
}

fn health(session: &Session, query: &str) -> TransitReply {
    seal_status(session).with_status(session.http_health_status(query))
}

/// Every open node answers calls itself, so clients need not look for an active one.
fn fixed_no_ha_leader_reply() -> TransitReply {
    TransitReply::new(200, json!({ "ha_enabled": false, "is_self": false, "leader_address": "" }))
}

pub async fn list_mounts(session: &Session) -> RouteResult {
    let mount = json!({
        "type": "transit", "description": "a tenant of Claviger", "accessor": "", "options": null, "local": false, "seal_wrap": false,
        "config": { "default_lease_ttl": 0, "max_lease_ttl": 0, "force_no_cache": false },
    });
    let (mut mounts, mut after) = (Map::new(), TenantTag::default());
    for _ in 0..PAGES_MAX {
        let (tenants, next) =
            call!(session, ListTenants, |service, ctx| service.list_visible_tenants(ctx, after).await)?;
        mounts.extend(tenants.iter().map(|tenant| (format!("{tenant}/"), mount.clone())));
        match next {
            Some(next) => after = next,
            None => return Ok(TransitReply::with_data(mounts.into())),
        }
    }
    Err(TooMany("there are too many tenants for one response; use `claviger tenant list`").into())
}

/// Changes nothing, as a tenant begins with its first key. Succeeds if the caller can use the mount.
pub async fn check_mount_is_usable(session: &Session, tenant: Segment, fields: &mut RequestFields) -> RouteResult {
    if fields.take_text("type")?.is_none_or(|kind| kind != "transit") {
        return Err(BadField("type", "must be transit: Claviger has no other secrets engine").into());
    }
    let req = ListKeysParams { tenant, limit: 1, after: None, read: ReadOptions::default() };
    call!(session, ListKeys, |service, ctx| service.list_keys(ctx, req).await)?;
    Ok(TransitReply::empty())
}

pub fn describe_caller_as_token(session: &Session) -> RouteResult {
    Ok(TransitReply::with_data(json!({
        "id": TOKEN, "accessor": "", "display_name": session.caller()?.id().to_string(), "policies": [],
        "ttl": 0, "expire_time": null, "renewable": false, "type": "service",
    })))
}

/// The token grants nothing, so a restriction on it is no reason to fail.
pub fn create_dummy_token(fields: &mut RequestFields) -> TransitReply {
    let warning = refuse_restrictions_of_child(fields).is_err().then(|| {
        "the token's restrictions were ignored: on this port, the client certificate alone decides the rights".into()
    });

    reply_with_dummy_token(fields).with_warning(warning)
}

pub fn reply_with_dummy_token(fields: &mut RequestFields) -> TransitReply {
    *fields = RequestFields::default();
    let mut reply = TransitReply::with_data(Value::Null);
    reply.json["auth"] = json!({
        "client_token": TOKEN, "accessor": "", "policies": [], "token_policies": [], "metadata": {},
        "lease_duration": 0, "renewable": false,
    });
    reply
}
