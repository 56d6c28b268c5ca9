//! One Transit connection: HTTP/1.1.

use crate::body_limit::{BodyLimit, Counted, SHORT_BYTES};
use crate::in_flight::InFlight;
use crate::listen::{Guest, Stop, stopped};
use bytes::Bytes;
use claviger_server::{Connection, Session};
use claviger_transit::{BODY_BYTES_MAX, Reply};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

const HEAD_BYTES_MAX: usize = 16 << 10;
/// Also ends idle connections. Longer than the 90 s for which Go's clients keep one, so that they close it first.
const HEAD_WAIT: Duration = Duration::from_secs(120);

pub async fn talk(mut guest: Guest<Connection>, session: Session, in_flight: InFlight, stop: Stop) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_WAIT).max_buf_size(HEAD_BYTES_MAX);
    {
        let answer = service_fn(|request| respond(request, &session, &in_flight));
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(&mut guest), answer));
        // An error only means that the connection has ended.
        tokio::select! {
            _ = &mut connection => {}
            () = stopped(stop) => {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
        }
    }
    super::close(guest).await;
}

/// A response that counts towards the limits on long messages until it is sent.
struct Unsent(String, #[expect(dead_code, reason = "counts until it is dropped")] Counted);

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

fn overloaded() -> Reply {
    Reply::error(429, "this node is handling too many requests; try again")
}

async fn respond(
    request: Request<Incoming>,
    session: &Session,
    in_flight: &InFlight,
) -> hyper::http::Result<Response<Full<Bytes>>> {
    let key = session.connection.key();
    let reply = match in_flight.enter(key) {
        Some(_permit) => reply(request, session, Arc::new(in_flight.message(key))).await,
        None => overloaded(),
    };
    let (mut status, mut body, counted) = (reply.status, reply.body(), in_flight.message(key));
    if body.len() > SHORT_BYTES && !counted.grows_to(body.len()) {
        (status, body) = (overloaded().status, overloaded().body());
    }
    let response =
        Response::builder().status(status).header(CONTENT_TYPE, "application/json").header(CACHE_CONTROL, "no-store");
    response.body(Full::new(Bytes::from_owner(Unsent(body, counted))))
}

async fn reply(request: Request<Incoming>, session: &Session, counted: Arc<Counted>) -> Reply {
    let (too_long, (head, body)) = (|| Reply::error(413, "the body has more than 4 MiB"), request.into_parts());
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return too_long();
    }
    // Without this refusal, the client would pass the answer on, believing that it holds only a token.
    if head.headers.get("x-vault-wrap-ttl").is_some_and(|time| !time.is_empty() && time != "0") {
        return Reply::error(400, "response wrapping is not supported");
    }
    // Ignoring it would give two namespaces the same keys.
    let is_root = |name: &HeaderValue| matches!(name.to_str().map(|name| name.trim_matches('/')), Ok("" | "root"));
    if !head.headers.get_all("x-vault-namespace").iter().all(is_root) {
        let advice = "namespaces are not supported: unset VAULT_NAMESPACE, BAO_NAMESPACE or the header X-Vault-Namespace, \
                      and give each team a mount of its own, as in /v1/TENANT/encrypt/KEY";
        return Reply::error(400, advice);
    }
    let body = Limited::new(BodyLimit::new(tonic::body::Body::new(body), counted.clone()), BODY_BYTES_MAX);
    let body = match body.collect().await.map_err(|why| why.downcast_ref().map(Status::code)) {
        Ok(body) => body.to_bytes(),
        Err(None) => return too_long(),
        Err(Some(Code::ResourceExhausted)) => return overloaded(),
        Err(Some(_)) => return Reply::error(400, "the body was cut off, or did not arrive in time"),
    };
    let (method, path, query) = (head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or_default());
    claviger_transit::answer(session, &claviger_transit::Request { method, path, query, body: &body }).await
}
