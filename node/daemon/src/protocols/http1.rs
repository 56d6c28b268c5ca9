//! Serves one HTTP/1.1 connection for Transit or AWS KMS: reads its requests and their bodies, and closes it.

use super::CallerStream;
use crate::body_limit::{BodyLimit, ByteReservation, SHORT_BYTES};
use crate::in_flight::InFlightLimit;
use crate::listen::{StopSignal, wait_for_stop};
use crate::shares::Holder;
use crate::strangers::Admission;
use bytes::Bytes;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::InvalidRequestKind;
use claviger_server::{ClientConnection, REQUEST_ID_HEADER, Session};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{CACHE_CONTROL, CONNECTION, HeaderMap, HeaderValue};
use hyper::http::response::Builder;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::sync::Arc;
use std::time::Duration;
use tonic::{Code, Status};

const HEAD_BYTES_MAX: usize = 16 << 10;
/// Timeout for reading a request head. It also closes idle connections. It is longer than the 90 s for which Go clients keep an idle
/// connection, so that the client closes first.
const HEAD_WAIT: Duration = Duration::from_secs(120);

pub type HttpResult = hyper::http::Result<Response<Full<Bytes>>>;

/// What the requests of one connection share.
pub struct HttpConnection {
    /// On a token port, this session stays unauthenticated, even after a valid token.
    pub session: Session,
    pub in_flight: InFlightLimit,
    /// Tracks whether the connection has presented a valid token. None on a port that authenticates by certificate.
    pub admission: Option<Arc<Admission<ClientConnection>>>,
}

/// Why a request's body was not read.
pub enum BodyError {
    TooLong,
    Overloaded,
    CutOff,
}

impl HttpConnection {
    /// Answers requests until the client disconnects, the client is told to leave, or `stop` fires.
    pub async fn serve<F>(&self, mut stream: CallerStream, stop: StopSignal, answer: impl Fn(Request<Incoming>) -> F)
    where
        F: Future<Output = HttpResult>,
    {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEAD_WAIT).max_buf_size(HEAD_BYTES_MAX);
        // MongoDB's libmongocrypt recognizes the `Content-Length` header only in title case.
        http.title_case_headers(true);

        let served = {
            let mut connection = std::pin::pin!(http.serve_connection(TokioIo::new(&mut stream), service_fn(answer)));
            tokio::select! {
                biased;
                served = &mut connection => served,
                () = self.wait_for_end(stop) => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            }
        };

        // A parse error means that hyper refused a request that is not HTTP, so audit it. Any other error only means that the
        // connection has ended.
        if served.is_err_and(|error| error.is_parse()) {
            let outcome = OutcomeCode::Refused(InvalidRequestKind::BadRequest);
            self.session.audit_refusal_unless_recorded(None, outcome).await;
        }
        super::drain_and_close(stream).await;
    }

    async fn wait_for_end(&self, stop: StopSignal) {
        match &self.admission {
            Some(admission) => super::wait_for_stop_or_leaving(stop, admission).await,
            None => wait_for_stop(stop).await,
        }
    }

    /// Builds the head of a response. An unauthenticated connection is closed after one response. Otherwise the client might send its
    /// next request just as the connection times out. For the same reason, a draining node closes every connection after one
    /// response.
    pub fn begin_response(&self, status: u16, must_close: bool) -> Builder {
        let response = Response::builder().status(status).header(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        let is_stranger = self.admission.as_ref().is_some_and(|admission| admission.caller().is_none());

        if must_close || is_stranger || self.session.is_node_draining() {
            response.header(CONNECTION, HeaderValue::from_static("close"))
        } else {
            response
        }
    }

    /// Builds the body of a response to `holder`. A long body counts against the limits on long messages until it is sent. Returns
    /// None if the body would exceed those limits.
    pub fn count_response_body(&self, holder: Holder, body: String) -> Option<Full<Bytes>> {
        if body.len() <= SHORT_BYTES {
            return Some(body.into());
        }
        let counted = self.in_flight.new_byte_reservation(holder);
        if !counted.grow_to_and_check_fit(body.len()) {
            return None;
        }
        Some(Full::new(Bytes::from_owner(UnsentBody { text: body, _counted: counted })))
    }
}

/// Reads a request's body. A long body is charged to `counted`.
pub async fn read_body(
    body: tonic::body::Body,
    bytes_max: usize,
    counted: Arc<ByteReservation>,
) -> Result<Bytes, BodyError> {
    if body.size_hint().lower() > bytes_max as u64 {
        return Err(BodyError::TooLong);
    }

    let body = Limited::new(BodyLimit::new(body, counted), bytes_max);
    match body.collect().await.map_err(|error| error.downcast_ref().map(Status::code)) {
        Ok(body) => Ok(body.to_bytes()),
        Err(None) => Err(BodyError::TooLong),
        Err(Some(Code::ResourceExhausted)) => Err(BodyError::Overloaded),
        Err(Some(_)) => Err(BodyError::CutOff),
    }
}

/// Returns the request ID that the client has sent for the audit log.
pub fn find_request_id(headers: &HeaderMap) -> Option<&[u8]> {
    headers.get(REQUEST_ID_HEADER).map(HeaderValue::as_bytes)
}

/// A response body that counts against the limits on long messages until it is dropped.
struct UnsentBody {
    text: String,
    _counted: ByteReservation,
}

impl AsRef<[u8]> for UnsentBody {
    fn as_ref(&self) -> &[u8] {
        self.text.as_bytes()
    }
}
