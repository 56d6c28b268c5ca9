//! Handles the requests of one Transit connection, on either the certificate port or the token port.

use super::CallerStream;
use super::bearer::{authenticate, check_feature_level, find_token};
use super::http1::{BodyError, HttpConnection, HttpResult, find_request_id, read_body};
use crate::body_limit::ByteReservation;
use crate::in_flight::InFlightLimit;
use crate::listen::StopSignal;
use crate::shares::{Holder, ToHolder};
use claviger_server::{ClientConnection, Session};
use claviger_transit::{BODY_BYTES_MAX, LOGIN_BYTES_MAX, StrangerRoute, TransitReply, TransitRequest};
use http_body_util::Full;
use hyper::Request;
use hyper::body::Incoming;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue, USER_AGENT};
use hyper::http::request::Parts;
use std::sync::Arc;
use tonic::body::Body;

const OVERLOADED: u16 = 429;

pub async fn serve_connection(stream: CallerStream, session: Session, in_flight: InFlightLimit, stop: StopSignal) {
    let connection = HttpConnection { session, in_flight, admission: stream.admission() };
    connection.serve(stream, stop, |request| handle_request(request, &connection)).await;
}

async fn handle_request(request: Request<Incoming>, connection: &HttpConnection) -> HttpResult {
    let (head, body) = request.into_parts();
    let mut body = Body::new(body);
    let mut token = None;
    let mut session = connection.session.for_request(find_request_id(&head.headers));

    if let Some(admission) = &connection.admission {
        let caller = match StrangerRoute::of(head.method.as_str(), head.uri.path()) {
            Some(StrangerRoute::Status(route)) => {
                let reply = match check_feature_level(&session).await {
                    Ok(()) => claviger_transit::report_status(&session, route, head.uri.query().unwrap_or_default()),
                    Err(error) => error.into(),
                };
                return respond(connection, session.connection.to_holder(), reply, false);
            }
            // Ignore the token header of a login request, because it may still hold the token that has just expired.
            Some(StrangerRoute::Login) => Box::pin(authenticate_login(connection, &session, &mut body)).await,
            None => {
                let found = find_token(&head.headers);
                token = found.ok();
                authenticate(&session, found).await.map_err(TransitReply::from)
            }
        };

        match caller {
            Ok(caller) if admission.admit(&caller) => {
                session = Session::new(session.service, caller).for_request(find_request_id(&head.headers));
            }
            Ok(_) => return respond(connection, session.connection.to_holder(), too_many_connections_reply(), true),
            Err(refusal) => {
                let refusal = audit_unless_retryable(&session, &head, refusal).await;
                return respond(connection, session.connection.to_holder(), refusal, true);
            }
        }
    }

    let holder = session.connection.to_holder();
    let reply = match connection.in_flight.admit(&holder).await {
        Some(_permit) => read_body_and_dispatch(connection, &session, &head, body, token).await,
        None => overloaded_reply(),
    };
    respond(connection, holder, reply, false)
}

/// Checks the credential in the body of a login request. Restores `body` so that it can be read again.
async fn authenticate_login(
    connection: &HttpConnection,
    stranger: &Session,
    body: &mut Body,
) -> Result<ClientConnection, TransitReply> {
    let counted = Arc::new(connection.in_flight.new_byte_reservation(stranger.connection.to_holder()));
    let read = read_body(std::mem::take(body), LOGIN_BYTES_MAX, counted).await;
    let bytes = read.map_err(|error| unread_body_reply(error, "the body of a login has more than 32 KiB"))?;
    *body = Body::new(Full::new(bytes.clone()));
    claviger_transit::authenticate_login(stranger, &bytes).await
}

async fn read_body_and_dispatch(
    connection: &HttpConnection,
    session: &Session,
    head: &Parts,
    body: Body,
    token: Option<&[u8]>,
) -> TransitReply {
    let counted = Arc::new(connection.in_flight.new_byte_reservation(session.connection.to_holder()));
    let read = match check_headers(&head.headers) {
        Ok(()) => read_body(body, BODY_BYTES_MAX, counted.clone())
            .await
            .map_err(|error| unread_body_reply(error, "the body has more than 4 MiB")),
        Err(refusal) => Err(refusal),
    };

    match read {
        Ok(body) if !reserve_working_memory(&counted, &body) => overloaded_reply(),
        Ok(body) => {
            let request = TransitRequest {
                method: head.method.as_str(),
                path: head.uri.path(),
                query: head.uri.query().unwrap_or_default(),
                body: &body,
                user_agent: head.headers.get(USER_AGENT).map(HeaderValue::as_bytes).unwrap_or_default(),
                token,
            };
            claviger_transit::handle_request(session, &request).await
        }
        Err(refusal) => audit_unless_retryable(session, head, refusal).await,
    }
}

/// Reserves memory for a batch, because many short items need far more memory than the body's size. Returns false if there is no room.
fn reserve_working_memory(counted: &ByteReservation, body: &[u8]) -> bool {
    let working_bytes = claviger_transit::estimate_working_bytes(body);
    working_bytes == 0 || counted.grow_to_and_check_fit(body.len() + working_bytes)
}

/// Audits a refusal, except in two cases. A request over a limit is only counted, as on the other listeners. A request whose token
/// this node could not check is not audited either, because the record would wrongly describe the request as unauthenticated.
async fn audit_unless_retryable(session: &Session, head: &Parts, refusal: TransitReply) -> TransitReply {
    match refusal.status {
        OVERLOADED | 500.. => refusal,
        _ => claviger_transit::audit_refusal(session, head.method.as_str(), head.uri.path(), refusal).await,
    }
}

fn respond(connection: &HttpConnection, holder: Holder, reply: TransitReply, must_close: bool) -> HttpResult {
    let (status, body) = match connection.count_response_body(holder, reply.body()) {
        Some(body) => (reply.status, body),
        None => (OVERLOADED, overloaded_reply().body().into()),
    };
    let json = HeaderValue::from_static("application/json");
    connection.begin_response(status, must_close).header(CONTENT_TYPE, json).body(body)
}

fn overloaded_reply() -> TransitReply {
    TransitReply::error(OVERLOADED, "this node is handling too many requests; try again")
}

fn too_many_connections_reply() -> TransitReply {
    TransitReply::error(OVERLOADED, super::TOO_MANY_CONNECTIONS)
}

fn unread_body_reply(error: BodyError, too_long: &str) -> TransitReply {
    match error {
        BodyError::TooLong => TransitReply::error(413, too_long),
        BodyError::Overloaded => overloaded_reply(),
        BodyError::CutOff => TransitReply::error(400, "the body was cut off, or did not arrive in time"),
    }
}

fn check_headers(headers: &HeaderMap) -> Result<(), TransitReply> {
    // Refuse response wrapping instead of ignoring it. Otherwise the client would pass on the unwrapped response, believing that it
    // contains only a wrapping token.
    if headers.get("x-vault-wrap-ttl").is_some_and(|time| !time.is_empty() && time != "0") {
        return Err(TransitReply::error(400, "response wrapping is not supported"));
    }

    // Refuse a namespace header instead of ignoring it. Otherwise two namespaces would share the same keys.
    let is_root = |name: &HeaderValue| matches!(name.to_str().map(|name| name.trim_matches('/')), Ok("" | "root"));
    if !headers.get_all("x-vault-namespace").iter().all(is_root) {
        let advice = "namespaces are not supported: unset VAULT_NAMESPACE, BAO_NAMESPACE or the header X-Vault-Namespace, \
                      and give each team a mount of its own, as in /v1/TENANT/encrypt/KEY";
        return Err(TransitReply::error(400, advice));
    }
    Ok(())
}
