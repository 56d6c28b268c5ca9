//! Requests that are too long or cannot be decoded do not reach a handler: tonic refuses them. This module adds a
//! reason to those refusals, and audits and counts them like all other requests.

use super::{Connection, status};
use crate::service::Service;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::policy::Operation;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tonic::Code;
use tonic::body::Body;
use tonic::codegen::http::{HeaderMap, Request, Response, Uri};
use tonic::server::NamedService;

type Answer = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

/// Wraps a gRPC server, and replaces tonic's refusals of malformed requests with the node's own.
#[derive(Clone)]
pub(super) struct Readable<S> {
    server: S,
    service: Arc<Service>,
    too_long: &'static str,
}

impl<S> Readable<S> {
    /// `too_long` is the error text for a request above the server's size limit.
    pub fn new(server: S, service: &Arc<Service>, too_long: &'static str) -> Self {
        Readable { server, service: service.clone(), too_long }
    }
}

impl<S: NamedService> NamedService for Readable<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> tonic::codegen::Service<Request<Body>> for Readable<S>
where
    S: tonic::codegen::Service<Request<Body>, Response = Response<Body>, Error = Infallible, Future = Answer>,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Answering;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.server.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Answering {
        let from = request.extensions().get::<Connection>().cloned().unwrap_or_default();
        let attempt =
            Attempt { service: self.service.clone(), path: request.uri().clone(), from, too_long: self.too_long };
        Answering { answer: self.server.call(request), attempt: Some(attempt) }
    }
}

pub(super) struct Answering {
    answer: Answer,
    /// None once the answer was replaced.
    attempt: Option<Attempt>,
}

impl Future for Answering {
    type Output = Result<Response<Body>, Infallible>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        loop {
            let Ok(answer) = ready!(self.answer.as_mut().poll(cx));
            match (unread(answer.headers()), self.attempt.take()) {
                (Some(code), Some(attempt)) => self.answer = Box::pin(attempt.refuse(code)),
                (None, _) | (_, None) => return Poll::Ready(Ok(answer)),
            }
        }
    }
}

/// The status code, if tonic itself refused the request. Refusals by handlers differ in that they have details.
fn unread(headers: &HeaderMap) -> Option<Code> {
    let code = Code::from_bytes(headers.get("grpc-status")?.as_bytes());
    let by_tonic = !headers.contains_key("grpc-status-details-bin");
    (by_tonic && matches!(code, Code::Internal | Code::OutOfRange)).then_some(code)
}

/// What is needed to refuse and record a request if tonic cannot read it.
struct Attempt {
    service: Arc<Service>,
    path: Uri,
    from: Connection,
    too_long: &'static str,
}

impl Attempt {
    async fn refuse(self, code: Code) -> Result<Response<Body>, Infallible> {
        let why: Error = match code {
            Code::OutOfRange => InvalidRequest::TooLong(self.too_long).into(),
            _ => InvalidRequest::BadRequest("a message as the .proto files of claviger.v1 describe it").into(),
        };
        let Some(operation) = Operation::from_rpc(self.path.path()) else { return Ok(status::of(why).into_http()) };
        let ctx = self.service.attempt(self.from.caller(), operation);
        let refused = ctx.known().and(Err::<Infallible, _>(why));
        let Err(why) = ctx.close(refused).await.into_inner();
        Ok(status::of(why).into_http())
    }
}
