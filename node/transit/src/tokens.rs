//! The routes under `auth/` on the token port: logins, and calls about the caller's own token.
//!
//! Tokens are not stored. A renewal therefore cannot extend a token, and a revocation cannot invalidate a token.

use crate::fields::{RequestFields, parse_duration_ms};
use crate::reply::{RouteResult, TransitReply};
use crate::system::StatusRoute;
use claviger_core::credential::{Credential, OwnToken};
use claviger_core::error::InvalidRequest::{self, BadField, BadRequest};
use claviger_core::error::TokenRefused;
use claviger_core::time::UnixMs;
use claviger_server::{ClientConnection, PresentedCredential, Session, call};
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

pub const LOGIN_BYTES_MAX: usize = 32 << 10;
/// A mount name that ends with `ttl-10m` shortens the lifetime of its tokens. The mount name is used because every client can set
/// it, while not every client can send an extra field.
const TTL_MOUNT_PREFIX: &str = "ttl-";
const NO_CREDENTIAL: &str =
    "a login needs either jwt, or role_id and secret_id; for a client certificate, use the port in [transit] listen";

/// A request that needs no token in its header.
pub enum StrangerRoute {
    Status(StatusRoute),
    Login,
}

impl StrangerRoute {
    pub fn of(method: &str, path: &str) -> Option<StrangerRoute> {
        let mut parts = path.split('/').filter(|part| !part.is_empty());
        match (method, parts.next()?, parts.next()?, parts.next()?, parts.next_back()) {
            ("GET" | "HEAD", "v1", "sys", name, None) => StatusRoute::from_name(name).map(StrangerRoute::Status),
            ("POST" | "PUT", "v1", "auth", _, Some("login")) => Some(StrangerRoute::Login),
            _ => None,
        }
    }
}

/// Authenticates the credential in a login body. Returns the connection of the unauthenticated session `stranger`, with the caller
/// set.
pub async fn authenticate_login(stranger: &Session, body: &[u8]) -> Result<ClientConnection, TransitReply> {
    let mut fields = RequestFields::parse(body)?;
    let jwt = fields.take_text("jwt")?;
    let id = fields.take_text("role_id")?;
    let secret = fields.take_text("secret_id")?;

    // Trim the values, because clients send the content of a file unchanged, including its final line break.
    let [jwt, id, secret] =
        [&jwt, &id, &secret].map(|text| text.as_deref().map(str::trim).filter(|text| !text.is_empty()));
    let presented = match (jwt, id, secret) {
        (Some(jwt), None, None) => PresentedCredential::Token(jwt.as_bytes()),
        (None, Some(id), Some(secret)) => PresentedCredential::KeyPair { id, secret },
        _ => return Err(BadRequest(NO_CREDENTIAL).into()),
    };
    Ok(stranger.authenticate(presented).await?)
}

/// `path` is the part after `auth`. `token` comes from the request header, and is None for a login.
pub async fn handle(
    session: &Session,
    method: &str,
    path: &[&str],
    token: Option<&[u8]>,
    fields: &mut RequestFields,
) -> RouteResult {
    match (method, path, token.map(String::from_utf8_lossy)) {
        ("POST", [.., mount, "login"], _) => {
            for checked in ["jwt", "role_id", "secret_id"] {
                fields.take(checked);
            }

            let of_mount = mount.strip_prefix(TTL_MOUNT_PREFIX).map(|ttl| {
                parse_duration_ms(ttl)
                    .filter(|ms| *ms > 0)
                    .ok_or(BadField("the mount", "must end with a duration, as in ttl-10m"))
            });
            let limits = [of_mount.transpose()?, take_ttl_ms(fields, "ttl")?];
            issue_login_token(session, &limits).await
        }
        ("POST", ["token", "create"], _) => {
            refuse_restrictions_of_child(fields)?;
            let parent = session.connection.token_expires_at().map(|end| end.ms_since(session.now()));
            // The child token cannot outlive its parent, and a login token must be valid for at least one second.
            if parent.is_some_and(|ms| ms < 1_000) {
                return Err(TokenRefused::Expired.into());
            }
            let [ttl, lease, max] = ["ttl", "lease", "explicit_max_ttl"].map(|name| take_ttl_ms(fields, name));

            let mut reply = issue_login_token(session, &[parent, ttl?, lease?, max?]).await?;
            reply.json["auth"]["orphan"] = false.into();
            Ok(reply)
        }
        ("GET" | "POST", ["token", "lookup-self"], Some(token)) => look_up_own_token(session, &token).await,
        ("POST", ["token", "renew-self"], Some(token)) => {
            take_ttl_ms(fields, "increment")?;
            confirm_caller(session).await?;

            let end = session.connection.token_expires_at();
            let warning = end.map(|end| {
                format!(
                    "a renewal does not extend a token: log in again or replace this token before it expires at {end}"
                )
            });

            Ok(reply_with_token(session, &token, end)?.with_warning(warning))
        }
        ("POST", ["token", "revoke-self"], _) => Ok(TransitReply::empty()),
        (_, ["token", "create" | "lookup-self" | "renew-self" | "revoke-self"] | [_, .., "login"], _) => {
            Err(TransitReply::error(405, "unsupported operation: this path takes POST"))
        }
        _ => Err(TransitReply::error(
            404,
            "unsupported path or method: Claviger serves the auth paths MOUNT/login, token/create, token/lookup-self, \
             token/renew-self and token/revoke-self; `claviger credential` manages credentials",
        )),
    }
}

/// Takes a TTL field. As in Vault, a TTL of 0 means the default.
pub fn take_ttl_ms(fields: &mut RequestFields, name: &'static str) -> Result<Option<u64>, InvalidRequest> {
    Ok(fields.take_duration_ms(name)?.filter(|ms| *ms > 0))
}

/// Rejects restrictions on a child token. A child token has all rights of its parent, so the caller must not be led to believe that
/// it has fewer.
pub fn refuse_restrictions_of_child(fields: &mut RequestFields) -> Result<(), InvalidRequest> {
    if fields.take("policies").is_some_and(|policies| policies != json!([]) && policies != "") {
        return Err(BadField("policies", "is not supported: a token has all rights of its identity"));
    }
    if take_ttl_ms(fields, "period")?.is_some() {
        return Err(BadField("period", "is not supported: a renewal does not extend a token"));
    }

    // These fields can be ignored: there is no default policy, and a renewal never extends a token.
    fields.take_bool("no_default_policy")?;
    fields.take_bool("renewable")?;
    if fields.take_word("type")?.is_some_and(|kind| !matches!(kind.as_str(), "service" | "batch")) {
        return Err(BadField("type", "must be service or batch"));
    }
    fields.refuse_unsupported_if_set(&["num_uses", "no_parent", "id", "entity_alias"])
}

/// Issues a login token whose lifetime does not exceed any value in `limits_ms`.
async fn issue_login_token(session: &Session, limits_ms: &[Option<u64>]) -> RouteResult {
    let lifetime_ms = limits_ms.iter().flatten().min().copied();
    let login = call!(session, Login, |service, ctx| service.login(ctx, lifetime_ms).await)?;
    reply_with_token(session, &String::from_utf8_lossy(login.token.expose()), Some(login.expires))
}

/// Confirms the caller with the service. So far the token was checked only against this node's local state, and the identity's
/// roles were not checked.
async fn confirm_caller(session: &Session) -> Result<(), TransitReply> {
    call!(session, GetCaller, |service, ctx| service.get_caller(ctx).await)?;
    Ok(())
}

async fn look_up_own_token(session: &Session, token: &str) -> RouteResult {
    confirm_caller(session).await?;

    let end = session.connection.token_expires_at();
    let (path, created) = match session.connection.credential() {
        Some(credential) => estimate_origin(credential, token, end, session.now()),
        None => ("auth/token/create", session.now()),
    };
    describe_token(session, token, path, created, end)
}

/// Estimates the auth path and the time at which a token was created. A login token records only its expiry, so the estimate
/// assumes that it was issued with the maximum lifetime.
fn estimate_origin(credential: &Credential, token: &str, end: Option<UnixMs>, now: UnixMs) -> (&'static str, UnixMs) {
    if matches!(OwnToken::parse(token), Some(OwnToken::AccessKey { .. })) {
        return ("auth/token/create", credential.created);
    }

    let path = if credential.subject.is_some() { "auth/jwt/login" } else { "auth/approle/login" };
    let earliest = UnixMs(end.map_or(0, |end| end.0.saturating_sub(credential.login_ms_max())));
    (path, earliest.max(credential.created).min(now))
}

/// The answer to `lookup-self`.
pub fn describe_token(session: &Session, token: &str, path: &str, created: UnixMs, end: Option<UnixMs>) -> RouteResult {
    let identity = session.caller()?.id().to_string();
    let creation_time = created.0 / 1_000;
    let now = session.now();
    let creation_ttl = end.map_or(0, |end| (end.0 / 1_000).saturating_sub(creation_time));

    let mut data = json!({
        "id": token, "accessor": credential_id(session), "display_name": identity, "meta": { "identity": identity },
        "path": path, "policies": [], "entity_id": "", "orphan": true, "num_uses": 0, "type": "service",
        "creation_time": creation_time, "issue_time": format_time(created), "creation_ttl": creation_ttl,
        "ttl": seconds_left(session, end), "expire_time": end.map(format_time), "explicit_max_ttl": 0,
        "renewable": end.is_some(),
    });

    // node-vault-client computes the expiry as `last_renewal_time` plus `ttl`. Without `last_renewal_time`, it would use
    // `creation_time` instead, and would discard a token after half its lifetime.
    if end.is_some() {
        data["last_renewal_time"] = (now.0 / 1_000).into();
        data["last_renewal"] = format_time(now).into();
    }
    Ok(TransitReply::with_data(data))
}

fn format_time(time: UnixMs) -> String {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(time.0)).to_string()
}

fn reply_with_token(session: &Session, token: &str, end: Option<UnixMs>) -> RouteResult {
    let metadata = json!({ "identity": session.caller()?.id().to_string() });
    Ok(auth_reply(token, &credential_id(session), metadata, seconds_left(session, end)))
}

/// Builds a login response. A token with a lease is marked as `renewable`, because Spring Vault replaces only renewable tokens. It
/// first tries to renew the token, and logs in again if little time remains after the renewal.
pub fn auth_reply(token: &str, accessor: &str, metadata: Value, lease_seconds: u64) -> TransitReply {
    let mut reply = TransitReply::with_data(Value::Null);
    reply.json["auth"] = json!({
        "client_token": token, "accessor": accessor, "policies": [], "token_policies": [], "metadata": metadata,
        "lease_duration": lease_seconds, "renewable": lease_seconds > 0,
        "entity_id": "", "token_type": "service", "orphan": true, "mfa_requirement": null, "num_uses": 0,
    });
    reply
}

fn credential_id(session: &Session) -> String {
    session.connection.credential().map(|credential| credential.id.to_string()).unwrap_or_default()
}

/// Returns the token's remaining lifetime in seconds. Returns 0 only if the token never expires, because Vault's clients read 0 as
/// "no expiry".
fn seconds_left(session: &Session, end: Option<UnixMs>) -> u64 {
    end.map_or(0, |end| (end.ms_since(session.now()) / 1_000).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_reach_only_the_status_and_logins() {
        let is_login =
            |method, path| StrangerRoute::of(method, path).map(|route| matches!(route, StrangerRoute::Login));
        assert_eq!(is_login("GET", "/v1/sys/health"), Some(false));
        assert_eq!(is_login("PUT", "/v1/auth/approle/login"), Some(true));
        assert_eq!(is_login("POST", "/v1//auth/k8s/prod/login/"), Some(true));
        for (method, path) in [
            ("GET", "/v1/sys/mounts"),
            ("GET", "/v1/sys/health/more"),
            ("POST", "/v1/sys/health"),
            ("GET", "/v1/auth/approle/login"),
            ("POST", "/v1/auth/login"),
            ("POST", "/v1/auth/token/create"),
            ("POST", "/v1/transit/encrypt/login"),
        ] {
            assert_eq!(is_login(method, path), None, "{method} {path}");
        }
    }
}
