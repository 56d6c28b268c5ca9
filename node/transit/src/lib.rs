//! claviger-transit: translates the HTTP API of Vault's Transit engine into calls of the service. The mount is the tenant.
//!
//! This crate must not contain sockets, TLS, authorization, key states, or token validation.

mod batch;
mod crypto;
mod fields;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod key_creation;
mod key_format;
mod key_type;
mod keys;
mod public_keys;
mod random;
mod reply;
mod signature_options;
mod signatures;
mod system;
mod tokens;

pub use fields::estimate_working_bytes;
pub use reply::TransitReply;
pub use system::{StatusRoute, report_status};
pub use tokens::{LOGIN_BYTES_MAX, StrangerRoute, authenticate_login};

use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{BadName, KeyName};
use claviger_core::policy::Operation;
use claviger_server::Session;
use fields::{RequestFields, ignored_fields_warning};
use reply::RouteResult;
use signature_options::SignatureRoute;

pub const BODY_BYTES_MAX: usize = 4 << 20;
/// Keys and tenants are stored in hash order, so a listing must read all of them. This limit caps a listing at about 100,000 entries.
const PAGES_MAX: usize = 400;

pub struct TransitRequest<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub body: &'a [u8],
    /// The header `User-Agent`; empty if there is none.
    pub user_agent: &'a [u8],
    /// The token that authenticated this request, if the token came from a header.
    pub token: Option<&'a [u8]>,
}

/// `session` must be used for this request only: see [`Session::for_request`].
pub async fn handle_request(session: &Session, request: &TransitRequest<'_>) -> TransitReply {
    let answered = async {
        session.caller()?;
        let mut fields = RequestFields::parse(request.body)?;
        let mut query = RequestFields::from_query(request.query);

        let reply = dispatch_by_method_and_path(session, request, &mut fields, &mut query).await?;
        Ok(reply
            .with_warning(ignored_fields_warning("these fields", [&fields]))
            .with_warning(ignored_fields_warning("these parameters of the URL", [&query])))
    };

    match answered.await {
        Ok(reply) => reply,
        Err(refusal) => audit_refusal(session, request.method, request.path, refusal).await,
    }
}

/// Writes an audit record for a refused request, unless the service has already written one. Returns `refusal`.
pub async fn audit_refusal(session: &Session, method: &str, path: &str, refusal: TransitReply) -> TransitReply {
    session.audit_refusal_unless_recorded(intended_operation(method, path), refusal.refusal_outcome()).await;
    refusal
}

/// Returns the service operation that a request asked for, if any.
fn intended_operation(method: &str, path: &str) -> Option<Operation> {
    let path: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();

    Some(match (method, path.strip_prefix(&["v1"])?) {
        (_, ["auth", .., mount, "login"]) if *mount != "cert" => Operation::Login,
        (_, ["sys" | "auth", ..]) => return None,
        (_, [_, "sign" | "hmac", ..]) => Operation::Sign,
        (_, [_, "verify", ..]) => Operation::Verify,
        (_, [_, "random", ..]) => Operation::GenerateRandomBytes,
        (_, [_, "export", "public-key", ..]) => Operation::GetPublicKey,
        (_, [_, "encrypt", _]) => Operation::Encrypt,
        (_, [_, "decrypt", _]) => Operation::Decrypt,
        (_, [_, "rewrap", _]) => Operation::ReEncrypt,
        (_, [_, "datakey", ..]) => Operation::GenerateDataKey,
        (_, [_, "export" | "backup", ..]) => Operation::ExportKeyVersion,
        (_, [_, "restore", ..]) => Operation::ImportKey,
        (_, [_, "keys"]) => Operation::ListKeys,
        ("GET" | "HEAD", [_, "keys", _]) => Operation::GetKey,
        ("POST" | "PUT", [_, "keys", _]) => Operation::CreateKey,
        ("DELETE", [_, "keys", _]) => Operation::DestroyKeyVersion,
        (_, [_, "keys", _, "rotate"]) => Operation::RotateKey,
        (_, [_, "keys", _, "config"]) => Operation::UpdateKey,
        _ => return None,
    })
}

async fn dispatch_by_method_and_path(
    session: &Session,
    request: &TransitRequest<'_>,
    fields: &mut RequestFields,
    query: &mut RequestFields,
) -> RouteResult {
    let lists = matches!(query.take_bool("list"), Ok(Some(true)));
    let method = match request.method {
        "PUT" => "POST",
        "GET" if lists => "LIST",
        "HEAD" => "GET",
        other => other,
    };

    let path: Vec<&str> = request.path.split('/').filter(|part| !part.is_empty()).collect();
    match (method, path.strip_prefix(&["v1"]).unwrap_or_default()) {
        ("GET", ["sys", "health"]) => {
            query.take_bool("hsm")?;
            Ok(report_status(session, StatusRoute::Health, request.query))
        }
        ("GET", ["sys", "seal-status"]) => Ok(report_status(session, StatusRoute::SealStatus, request.query)),
        ("GET", ["sys", "leader"]) => Ok(report_status(session, StatusRoute::Leader, request.query)),
        ("GET", ["sys", "mounts"]) => system::list_mounts(session).await,
        ("POST", ["sys", "mounts", mount]) => {
            system::check_mount_is_usable(session, parse_segment("the mount", mount)?, fields).await
        }
        (_, ["auth", rest @ ..]) if session.connection.credential().is_some() => {
            Box::pin(tokens::handle(session, method, rest, request.token, fields)).await
        }
        ("GET" | "POST", ["auth", "token", "lookup-self"]) => system::describe_caller_as_token(session),
        ("POST", ["auth", "token", "create"]) => Ok(system::create_dummy_token(fields)),
        ("POST", ["auth", _, .., "login"] | ["auth", "token", "renew-self"]) => {
            Ok(system::reply_with_dummy_token(fields))
        }
        ("POST", ["auth", "token", "revoke-self"]) => Ok(TransitReply::empty()),
        ("POST", [mount, "encrypt", key]) => {
            let name = parse_key_name(mount, key)?;
            let warning = key_creation::create_missing_key_for_encryption(session, &name, fields).await?;
            Ok(crypto::encrypt(session, name, fields).await?.with_warning(warning))
        }
        ("POST", [mount, "decrypt", key]) => crypto::decrypt(session, parse_key_name(mount, key)?, fields).await,
        ("POST", [mount, "rewrap", key]) => crypto::rewrap(session, parse_key_name(mount, key)?, fields).await,
        ("POST", [mount, "datakey", kind @ ("plaintext" | "wrapped"), key]) => {
            crypto::generate_data_key(session, parse_key_name(mount, key)?, *kind == "wrapped", fields).await
        }
        ("POST", [mount, route @ ("sign" | "hmac" | "verify"), key, hash @ ..]) if hash.len() <= 1 => {
            let route = match *route {
                "sign" => SignatureRoute::Sign,
                "hmac" => SignatureRoute::Hmac,
                _ => SignatureRoute::Verify,
            };
            signatures::handle(session, route, parse_key_name(mount, key)?, hash.first().copied(), fields).await
        }
        ("POST", [_, "random", rest @ ..]) if rest.len() <= 2 => random::generate(session, rest, fields).await,
        ("GET", [mount, "export", "public-key", key, version @ ..]) if version.len() <= 1 => {
            public_keys::export(session, parse_key_name(mount, key)?, version.first().copied(), query).await
        }
        ("LIST", [mount, "keys"]) => keys::list(session, parse_segment("the mount", mount)?, query).await,
        ("GET", [mount, "keys", key]) => {
            keys::read_key_metadata(session, parse_key_name(mount, key)?, request.user_agent).await
        }
        ("POST", [mount, "keys", key]) => {
            key_creation::create_or_return_existing_key(session, parse_key_name(mount, key)?, fields).await
        }
        ("DELETE", [mount, "keys", key]) => {
            // Reject extra fields, because the caller may expect `version` to limit the deletion. A warning is not possible,
            // because the reply has no body.
            if fields.take("name").is_some_and(|name| name != *key) || !fields.is_empty() || !query.is_empty() {
                let message = "DELETE takes no fields, and destroys all versions: to destroy one version, use `claviger key destroy KEY --version N`";
                return Err(TransitReply::error(400, message));
            }
            keys::schedule_key_destruction(session, parse_key_name(mount, key)?).await
        }
        ("POST", [mount, "keys", key, "rotate"]) => keys::rotate(session, parse_key_name(mount, key)?).await,
        ("POST", [mount, "keys", key, "config"]) => {
            keys::update_changed_key_settings(session, parse_key_name(mount, key)?, fields).await
        }
        (_, [_, "export" | "backup" | "restore", ..]) => Err(TransitReply::error(
            400,
            "keys cannot be exported or imported in plaintext: use `claviger key export` and `claviger key import`",
        )),
        (_, ["auth", "token", "create" | "lookup-self" | "renew-self" | "revoke-self"])
        | (_, ["sys", "health" | "seal-status" | "leader" | "mounts"]) => Err(wrong_method_reply()),
        (_, [_, "random"]) if method != "LIST" => Err(wrong_method_reply()),
        (_, [mount, "encrypt" | "decrypt" | "rewrap" | "sign" | "hmac" | "verify", key])
        | (_, [mount, "datakey", "plaintext" | "wrapped", key] | [mount, "keys", key, "rotate" | "config"])
            if method != "LIST" && is_imported(session, mount, key) =>
        {
            Err(wrong_method_reply())
        }
        _ => Err(TransitReply::error(
            404,
            "unsupported path or method: Claviger serves the Transit paths /v1/TENANT/encrypt, decrypt, rewrap, \
             datakey, sign, verify, hmac, random, export/public-key and keys",
        )),
    }
}

fn wrong_method_reply() -> TransitReply {
    TransitReply::error(405, "unsupported operation: this path does not take that method")
}

fn is_imported(session: &Session, mount: &str, key: &str) -> bool {
    let Ok(caller) = session.caller() else { return false };
    let Ok(name) = parse_key_name(mount, key) else { return false };
    session.service.has_imported_key(&caller, &name)
}

fn parse_key_name(mount: &str, key: &str) -> Result<KeyName, Error> {
    Ok(KeyName { tenant: parse_segment("the mount", mount)?, key: parse_segment("the key", key)? })
}

fn parse_segment<T: std::str::FromStr<Err = BadName>>(what: &'static str, name: &str) -> Result<T, Error> {
    Ok(name.parse().map_err(|bad| InvalidRequest::BadNameIn(what, bad))?)
}
