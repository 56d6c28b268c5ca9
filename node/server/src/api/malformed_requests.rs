//! Requests that are too long or cannot be decoded do not reach a handler: tonic refuses them. This module adds a reason to those
//! refusals, and audits and counts them like all other requests. It also wraps every service in the check for unknown fields.

use super::unknown_fields::{self, KNOWN_FIELDS, KnownFields, UNREADABLE_MESSAGE};
use super::{origin_of_request, status};
use crate::call_origin::CallOrigin;
use crate::service::Service;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::policy::Operation;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, Uri};
use tonic::server::NamedService;
use tonic::{Code, Status};

type BoxedResponseFuture = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Wraps a gRPC server, and replaces tonic's refusals of malformed requests with the node's own.
#[derive(Clone)]
pub(super) struct MalformedRequestLayer<S> {
    server: S,
    service: Arc<Service>,
    known_fields: &'static KnownFields,
    message_bytes_max: usize,
    too_long: &'static str,
}

impl<S> MalformedRequestLayer<S> {
    /// `too_long` is the error text for a request above the server's size limit, `message_bytes_max`.
    pub fn new(server: S, service: &Arc<Service>, message_bytes_max: usize, too_long: &'static str) -> Self {
        MalformedRequestLayer {
            server,
            service: service.clone(),
            known_fields: &KNOWN_FIELDS,
            message_bytes_max,
            too_long,
        }
    }

    #[cfg(test)]
    pub fn with_known_fields(self, known_fields: &'static KnownFields) -> Self {
        MalformedRequestLayer { known_fields, ..self }
    }
}

impl<S: NamedService> NamedService for MalformedRequestLayer<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> tonic::codegen::Service<Request<Body>> for MalformedRequestLayer<S>
where
    S: tonic::codegen::Service<
            Request<Body>,
            Response = Response<Body>,
            Error = Infallible,
            Future = BoxedResponseFuture,
        >,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = CheckedResponseFuture;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.server.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> CheckedResponseFuture {
        let origin = origin_of_request(request.extensions(), request.headers());
        let request_info =
            RequestInfo { service: self.service.clone(), path: request.uri().clone(), origin, too_long: self.too_long };
        let request = self.known_fields.check_request(request, self.message_bytes_max);
        CheckedResponseFuture { answer: self.server.call(request), request_info: Some(request_info) }
    }
}

pub(super) struct CheckedResponseFuture {
    answer: BoxedResponseFuture,
    /// The data for replacing a refusal by tonic. It is None once the response has been replaced.
    request_info: Option<RequestInfo>,
}

impl Future for CheckedResponseFuture {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let Ok(answer) = ready!(self.answer.as_mut().poll(cx));
            match (code_if_refused_by_tonic(answer.headers()), self.request_info.take()) {
                (Some(code), Some(request_info)) => {
                    let by_check = answer.extensions().get::<Status>().and_then(unknown_fields::refusal_in);
                    let error = by_check.unwrap_or_else(|| request_info.error_for(code));
                    self.answer = Box::pin(request_info.refuse_and_audit(error));
                }
                (None, _) | (_, None) => return Poll::Ready(Ok(answer)),
            }
        }
    }
}

/// Returns the status code if tonic itself refused the request. Unlike tonic's refusals, a handler's refusals have error details.
fn code_if_refused_by_tonic(headers: &HeaderMap) -> Option<Code> {
    let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    let by_tonic = !headers.contains_key("grpc-status-details-bin");
    (by_tonic && matches!(code, Code::Internal | Code::OutOfRange)).then_some(code)
}

/// The data needed to refuse and audit a request that tonic cannot read.
struct RequestInfo {
    service: Arc<Service>,
    path: Uri,
    origin: Arc<CallOrigin>,
    too_long: &'static str,
}

impl RequestInfo {
    fn error_for(&self, code: Code) -> Error {
        match code {
            Code::OutOfRange => InvalidRequest::TooLong(self.too_long).into(),
            _ => UNREADABLE_MESSAGE.into(),
        }
    }

    async fn refuse_and_audit(self, error: Error) -> Result<Response<Body>, Infallible> {
        let Some(operation) = Operation::from_rpc_path(self.path.path()) else {
            return Ok(status::from_error(error).into_http());
        };

        let ctx = self.service.begin_request(self.origin, operation);
        let refused = ctx.authenticated().and(Err::<Infallible, _>(error));
        let Err(error) = ctx.audit_answer(refused).await.into_inner();
        Ok(status::from_error(error).into_http())
    }
}
