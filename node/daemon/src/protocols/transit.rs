//! One Transit connection: HTTP/1.1.

use crate::body_limit::{BodyLimit, ByteReservation, SHORT_BYTES};
use crate::in_flight::InFlightLimit;
use crate::listen::{StopSignal, VerifiedConnection, wait_for_stop};
use bytes::Bytes;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::InvalidRequestKind;
use claviger_server::{ClientConnection, REQUEST_ID_HEADER, Session};
use claviger_transit::{BODY_BYTES_MAX, TransitReply};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

const OVERLOADED: u16 = 429;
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
    let served = {
        let answer = service_fn(|request| handle_request(request, &session, &in_flight));
        let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(&mut stream), answer));
        tokio::select! {
            served = &mut connection => served,
            () = wait_for_stop(stop) => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        }
    };
    // Hyper has refused what is not HTTP. Any other error only means that the connection has ended.
    if served.is_err_and(|error| error.is_parse()) {
        session.audit_refusal_unless_recorded(None, OutcomeCode::Refused(InvalidRequestKind::BadRequest)).await;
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
    TransitReply::error(OVERLOADED, "this node is handling too many requests; try again")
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
    let (head, body) = request.into_parts();
    let session = session.for_request(head.headers.get(REQUEST_ID_HEADER).map(HeaderValue::as_bytes));
    let (method, path, query) = (head.method.as_str(), head.uri.path(), head.uri.query().unwrap_or_default());
    match check_headers_and_read_body(&head.headers, body, counted.clone()).await {
        Ok(body) => {
            let request = claviger_transit::TransitRequest { method, path, query, body: &body };
            claviger_transit::handle_request(&session, &request).await
        }
        // As at the other listeners, a request over a limit has a counter, but no audit record.
        Err(refusal) if refusal.status == OVERLOADED => refusal,
        Err(refusal) => claviger_transit::audit_refusal(&session, method, path, refusal).await,
    }
}

async fn check_headers_and_read_body(
    headers: &HeaderMap,
    body: Incoming,
    counted: Arc<ByteReservation>,
) -> Result<Bytes, TransitReply> {
    let too_long = || TransitReply::error(413, "the body has more than 4 MiB");
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_long());
    }
    // Without this refusal, the client would pass the answer on, believing that it holds only a token.
    if headers.get("x-vault-wrap-ttl").is_some_and(|time| !time.is_empty() && time != "0") {
        return Err(TransitReply::error(400, "response wrapping is not supported"));
    }
    // Ignoring it would give two namespaces the same keys.
    let is_root = |name: &HeaderValue| matches!(name.to_str().map(|name| name.trim_matches('/')), Ok("" | "root"));
    if !headers.get_all("x-vault-namespace").iter().all(is_root) {
        let advice = "namespaces are not supported: unset VAULT_NAMESPACE, BAO_NAMESPACE or the header X-Vault-Namespace, \
                      and give each team a mount of its own, as in /v1/TENANT/encrypt/KEY";
        return Err(TransitReply::error(400, advice));
    }
    let body = Limited::new(BodyLimit::new(tonic::body::Body::new(body), counted), BODY_BYTES_MAX);
    match body.collect().await.map_err(|error| error.downcast_ref().map(Status::code)) {
        Ok(body) => Ok(body.to_bytes()),
        Err(None) => Err(too_long()),
        Err(Some(Code::ResourceExhausted)) => Err(overloaded_reply()),
        Err(Some(_)) => Err(TransitReply::error(400, "the body was cut off, or did not arrive in time")),
    }
}
