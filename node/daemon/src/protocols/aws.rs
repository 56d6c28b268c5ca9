//! Handles the requests of one connection to the AWS KMS API. The signature covers the body, so the body is read before authentication.

use super::CallerStream;
use super::bearer::check_feature_level;
use super::http1::{BodyError, HttpConnection, HttpResult, find_request_id, read_body};
use crate::body_limit::SHORT_BYTES;
use crate::entropy::MachineEntropy;
use crate::in_flight::InFlightLimit;
use crate::listen::StopSignal;
use crate::shares::{Holder, ToHolder};
use claviger_aws::{ANSWER_ID_HEADER, AwsReply, AwsRequest, BODY_BYTES_MAX, ReplyFormat};
use claviger_core::audit::OutcomeCode;
use claviger_env::entropy::Entropy;
use claviger_server::{ClientConnection, Session};
use futures_util::future::OptionFuture;
use hyper::Request;
use hyper::body::Incoming;
use std::sync::Arc;

// Bodies are read before authentication. Keep them short, so that unauthenticated clients cannot use up the budget for long messages.
const _: () = assert!(BODY_BYTES_MAX <= SHORT_BYTES);

pub async fn serve_connection(stream: CallerStream, session: Session, in_flight: InFlightLimit, stop: StopSignal) {
    let connection = HttpConnection { session, in_flight, admission: stream.admission() };
    connection.serve(stream, stop, |request| handle_request(request, &connection)).await;
}

/// Handles one request. The caller is known only after the body is read, so the request counts against the credential that admitted
/// its connection. If the connection is not authenticated yet, only the limits on unauthenticated clients and on connections apply.
async fn handle_request(request: Request<Incoming>, connection: &HttpConnection) -> HttpResult {
    let mut random = [0; 16];
    MachineEntropy.fill(&mut random);
    let query = request.uri().query().unwrap_or_default();
    let format = ReplyFormat::new(request.method().as_str(), query, request.headers(), random);

    let admission = connection.admission.as_ref();
    let admitted = admission.and_then(|admission| admission.caller()).map(ClientConnection::to_holder);
    let permit = OptionFuture::from(admitted.as_ref().map(|holder| connection.in_flight.admit(holder)));
    let mut reply = match permit.await {
        Some(None) => format.overloaded(),
        _permit => read_body_and_dispatch(request, connection, &format).await,
    };

    let caller = reply.authenticated.take();
    if let Some(admission) = admission
        && let Some(caller) = &caller
    {
        // If the connection limit is reached, the connection is not admitted, and closes after this response.
        admission.admit(caller);
    }

    let holder = caller.as_ref().unwrap_or(&connection.session.connection).to_holder();
    respond(connection, holder, &format, reply)
}

async fn read_body_and_dispatch(
    request: Request<Incoming>,
    connection: &HttpConnection,
    format: &ReplyFormat,
) -> AwsReply {
    let (head, body) = request.into_parts();
    let stranger = connection.session.for_request(find_request_id(&head.headers));
    let counted = Arc::new(connection.in_flight.new_byte_reservation(stranger.connection.to_holder()));

    let refusal = match read_body(tonic::body::Body::new(body), BODY_BYTES_MAX, counted).await {
        Ok(body) => {
            let request = AwsRequest {
                method: head.method.as_str(),
                path: head.uri.path(),
                query: head.uri.query().unwrap_or_default(),
                headers: &head.headers,
                body: &body,
            };
            let admit = |caller: &Session| {
                if let Some(admission) = &connection.admission {
                    admission.admit(&caller.connection);
                }
            };

            let mut reply = claviger_aws::handle_request(&stranger, &request, format, &admit).await;
            if request.path == "/health" && check_feature_level(&stranger).await.is_err() {
                reply.status = 503;
            }
            return reply;
        }
        Err(BodyError::Overloaded) => return format.overloaded(),
        Err(BodyError::TooLong) => format.body_too_long(),
        Err(BodyError::CutOff) => format.body_cut_off(),
    };

    stranger.audit_refusal_unless_recorded(None, OutcomeCode::Unauthenticated).await;
    refusal
}

fn respond(connection: &HttpConnection, holder: Holder, format: &ReplyFormat, reply: AwsReply) -> HttpResult {
    let Some(body) = connection.count_response_body(holder.clone(), reply.body) else {
        return respond(connection, holder, format, format.overloaded());
    };

    let mut response =
        connection.begin_response(reply.status, reply.close).header(ANSWER_ID_HEADER, format.request_id());
    for (name, value) in reply.headers {
        response = response.header(name, value);
    }
    response.body(body)
}
