//! One Transit connection: HTTP/1.1.

use crate::body_limit::{BodyLimit, ByteReservation, SHORT_BYTES};
use crate::in_flight::InFlightLimit;
use crate::listen::{StopSignal, VerifiedConnection, wait_for_stop};
use bytes::Bytes;
use claviger_server::{ClientConnection, Session};
use claviger_transit::{BODY_BYTES_MAX, TransitReply};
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

pub async fn serve_connection(
    mut stream: VerifiedConnection<ClientConnection>,
    session: Session,
    in_flight: InFlightLimit,
    stop: StopSignal,
) {
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEAD_WAIT).max_buf_size(HEAD_BYTES_MAX);
    {
        let answer = service_fn(|request| handle_request(request, &session, &in_flight));
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(&mut stream), answer));
        // An error only means that the connection has ended.
        tokio::select! {
            _ = &mut connection => {}
            () = wait_for_stop(stop) => {
                connection.as_mut().graceful_shutdown();
                let _ = connection.await;
            }
        }
    }
    super::drain_and_close(stream).await;
}

/// A response that counts towards the limits on long messages until it is sent.
struct UnsentBody(String, #[expect(dead_code, reason = "counts until it is dropped")] ByteReservation);

impl AsRef<[u8]> for UnsentBody {
    fn as_ref(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

fn overloaded_reply() -> TransitReply {
    TransitReply::error(429, "this node is handling too many requests; try again")
}

async fn handle_request(
    request: Request<Incoming>,
    session: &Session,
    in_flight: &InFlightLimit,
) -> hyper::http::Result<Response<Full<Bytes>>> {
    let key = session.connection.key_hash();
    let reply = match in_flight.try_acquire(key) {
        Some(_permit) => read_body_and_dispatch(request, session, Arc::new(in_flight.new_byte_reservation(key))).await,
        None => overloaded_reply(),
    };
    let (mut status, mut body, counted) = (reply.status, reply.body(), in_flight.new_byte_reservation(key));
    if body.len() > SHORT_BYTES && !counted.grow_to_and_check_fit(body.len()) {
        (status, body) = (overloaded_reply().status, overloaded_reply().body());
    }
    let response =
        Response::builder().status(status).header(CONTENT_TYPE, "application/json").header(CACHE_CONTROL, "no-store");
    response.body(Full::new(Bytes::from_owner(UnsentBody(body, counted))))
}

async fn read_body_and_dispatch(
    request: Request<Incoming>,
    session: &Session,
    counted: Arc<ByteReservation>,
) -> TransitReply {
    let (too_long, (head, body)) = (|| TransitReply::error(413, "the body has more than 4 MiB"), request.into_parts());
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return too_long();
    }
    // Without this refusal, the client would pass the answer on, believing that it holds only a token.
    if head.headers.get("x-vault-wrap-ttl").is_some_and(|time| !time.is_empty() && time != "0") {
        return TransitReply::error(400, "response wrapping is not supported");
    }
    // Ignoring it would give two namespaces the same keys.
    let is_root = |name: &HeaderValue| matches!(name.to_str().map(|name| name.trim_matches('/')), Ok("" | "root"));
    if !head.headers.get_all("x-vault-namespace").iter().all(is_root) {
        let advice = "namespaces are not supported: unset VAULT_NAMESPACE, BAO_NAMESPACE or the header X-Vault-Namespace, \
                      and give each team a mount of its own, as in /v1/TENANT/encrypt/KEY";
        return TransitReply::error(400, advice);
    }
    let body = Limited::new(BodyLimit::new(tonic::body::Body::new(body), counted.clone()), BODY_BYTES_MAX);
    let body = match body.collect().await.map_err(|error| error.downcast_ref().map(Status::code)) {
        Ok(body) => body.to_bytes(),
        Err(None) => return too_long(),
        Err(Some(Code::ResourceExhausted)) => return overloaded_reply(),
        Err(Some(_)) => return TransitReply::error(400, "the body was cut off, or did not arrive in time"),
    };
    let (method, path, query) = (head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or_default());
    claviger_transit::handle_request(session, &claviger_transit::TransitRequest { method, path, query, body: &body })
        .await
}
