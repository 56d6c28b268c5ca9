//! What clients ask before they use a key: health, seal status, and a token. The certificate names the caller, so the token is a fixed
//! word that proves nothing.

use crate::fields::Fields;
use crate::reply::{Outcome, Reply};
use claviger_core::policy::SealView;
use claviger_server::Session;
use serde_json::{Value, json};

/// Terraform chooses its requests by Vault's version.
const VERSION: &str = "1.14.0+claviger";
const TOKEN: &str = "certificate";

pub fn seal_status(session: &Session) -> Reply {
    let seal = session.seal_view();
    let json = json!({
        "type": "claviger", "initialized": seal != SealView::Uninitialized, "sealed": seal != SealView::Open,
        "standby": false, "performance_standby": false, "server_time_utc": session.now().0 / 1_000, "version": VERSION,
    });
    Reply { status: 200, json }
}

pub async fn health(session: &Session) -> Reply {
    let status = match session.is_healthy().await {
        true => 200,
        false if session.seal_view() == SealView::Uninitialized => 501,
        false => 503,
    };
    Reply { status, ..seal_status(session) }
}

pub fn lookup_self(session: &Session) -> Outcome {
    Ok(Reply::data(json!({
        "id": TOKEN, "accessor": "", "display_name": session.caller()?.identity().to_string(), "policies": [],
        "ttl": 0, "expire_time": null, "renewable": false, "type": "service",
    })))
}

pub fn login(fields: &mut Fields) -> Reply {
    *fields = Fields::default();
    let mut reply = Reply::data(Value::Null);
    reply.json["auth"] = json!({
        "client_token": TOKEN, "accessor": "", "policies": [], "token_policies": [], "metadata": {},
        "lease_duration": 0, "renewable": false,
    });
    reply
}
