//! claviger-transit: translates the HTTP API of Vault's Transit engine into calls of the service. The mount is the tenant.
//!
//! Must not contain: sockets, TLS, rights, states of keys, tokens.

mod crypto;
mod fields;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod keys;
mod reply;
mod system;

pub use reply::Reply;

use claviger_core::error::{Error, InvalidRequest};
use claviger_core::name::{KeyName, Segment};
use claviger_server::Session;
use fields::{Fields, ignored};
use reply::Outcome;

pub const BODY_BYTES_MAX: usize = 4 << 20;
/// Keys and tenants are stored in the order of their hashes, so each list reads all of them. This bounds it to about 100,000.
const PAGES_MAX: usize = 400;

pub struct Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub query: &'a str,
    pub body: &'a [u8],
}

pub async fn answer(session: &Session, request: &Request<'_>) -> Reply {
    let answered = async {
        session.caller()?;
        let (mut fields, mut query) = (Fields::parse(request.body)?, Fields::from_query(request.query));
        let reply = route(session, request, &mut fields, &mut query).await?;
        Ok(reply
            .with_warning(ignored("these fields", [&fields]))
            .with_warning(ignored("these parameters of the URL", [&query])))
    };
    answered.await.unwrap_or_else(|refusal: Reply| refusal)
}

async fn route(session: &Session, request: &Request<'_>, fields: &mut Fields, query: &mut Fields) -> Outcome {
    let lists = matches!(query.flag("list"), Ok(Some(true)));
    let method = match request.method {
        "PUT" => "POST",
        "GET" if lists => "LIST",
        "HEAD" => "GET",
        other => other,
    };
    let path: Vec<&str> = request.path.split('/').filter(|part| !part.is_empty()).collect();
    match (method, path.strip_prefix(&["v1"]).unwrap_or_default()) {
        ("GET", ["sys", "health"]) => Ok(system::health(session)),
        ("GET", ["sys", "seal-status"]) => Ok(system::seal_status(session)),
        ("GET", ["sys", "leader"]) => Ok(system::leader()),
        ("GET", ["sys", "mounts"]) => system::list_mounts(session).await,
        ("POST", ["sys", "mounts", mount]) => system::enable_mount(session, segment("the mount", mount)?, fields).await,
        ("GET" | "POST", ["auth", "token", "lookup-self"]) => system::lookup_self(session),
        ("POST", ["auth", "cert", "login"] | ["auth", "token", "create" | "renew-self"]) => Ok(system::login(fields)),
        ("POST", ["auth", "token", "revoke-self"]) => Ok(Reply::empty()),
        ("POST", [mount, "encrypt", key]) => crypto::encrypt(session, key_name(mount, key)?, fields).await,
        ("POST", [mount, "decrypt", key]) => crypto::decrypt(session, key_name(mount, key)?, fields).await,
        ("POST", [mount, "rewrap", key]) => crypto::rewrap(session, key_name(mount, key)?, fields).await,
        ("POST", [mount, "datakey", kind @ ("plaintext" | "wrapped"), key]) => {
            crypto::data_key(session, key_name(mount, key)?, *kind == "wrapped", fields).await
        }
        ("LIST", [mount, "keys"]) => keys::list(session, segment("the mount", mount)?, query).await,
        ("GET", [mount, "keys", key]) => keys::read(session, key_name(mount, key)?).await,
        ("POST", [mount, "keys", key]) => keys::create(session, key_name(mount, key)?, fields).await,
        ("DELETE", [mount, "keys", key]) => keys::delete(session, key_name(mount, key)?).await,
        ("POST", [mount, "keys", key, "rotate"]) => keys::rotate(session, key_name(mount, key)?).await,
        ("POST", [mount, "keys", key, "config"]) => keys::configure(session, key_name(mount, key)?, fields).await,
        (_, [_, "export" | "backup" | "restore", ..]) => Err(Reply::error(
            400,
            "keys do not leave or enter in clear: use `claviger key export` and `claviger key import`",
        )),
        _ => Err(Reply::error(
            404,
            "unsupported path or method: of Transit, Claviger serves /v1/TENANT/encrypt, decrypt, rewrap, datakey and keys",
        )),
    }
}

fn key_name(mount: &str, key: &str) -> Result<KeyName, Error> {
    Ok(KeyName { tenant: segment("the mount", mount)?, key: segment("the key", key)? })
}

fn segment(what: &'static str, name: &str) -> Result<Segment, Error> {
    Ok(name.parse().map_err(|bad| InvalidRequest::BadNameIn(what, bad))?)
}
