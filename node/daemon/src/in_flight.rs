//! Limits the requests in flight. A request over the limit is rejected immediately and cheaply. Each caller gets only a share of
//! the limit, and each message has a timeout, so requests that never end cannot lock out other callers.

use crate::{
    body_limit::{BodyLimit, ByteBudget, ByteReservation},
    connection_limit::{self, ConnectionLimit},
    listen::{Request, Response},
    outgoing::{CallResources, OutgoingBody},
    pacing::{Pacer, Turn},
    shares::{Holder, LimitReached, ToHolder},
    traffic::{self, ListenerMetrics},
};
use claviger_core::name::Digest;
use claviger_server::service::Service;
use claviger_server::{ClientConnection, REQUEST_STREAMS, RESPONSE_STREAMS, SendKind};
use futures_util::{FutureExt, future::Either};
use std::{
    future::{Ready, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::Status;

/// Health checks and seal requests have separate limits, because an administrator must be able to inspect and seal a flooded node. A
/// health watch stays in flight until its caller ends it.
pub const HEALTH_PATH_PREFIX: &str = "/grpc.health.v1.Health/";
const SEAL_PATH_PREFIX: &str = "/claviger.v1.Seal/";
/// Maximum requests in flight under [`SEAL_PATH_PREFIX`]: in total, and per certificate.
const SEAL_MAX: usize = 1_024;
const SEAL_PER_KEY_MAX: usize = 16;

/// A tower layer that limits the requests in flight. All connections share it.
#[derive(Clone)]
pub struct InFlightLimit {
    general: Arc<ConnectionLimit>,
    health: Arc<ConnectionLimit>,
    seal: Arc<ConnectionLimit>,
    messages: Arc<ByteBudget>,
    answers: Arc<ByteBudget>,
    pacer: Arc<Pacer>,
    traffic: ListenerMetrics,
}

impl InFlightLimit {
    /// Allows up to `total_max` requests. One certificate may use half of them. `service` is used to look up the callers' rights.
    pub fn new(total_max: usize, service: Option<Arc<Service>>, traffic: ListenerMetrics) -> Self {
        InFlightLimit::with_per_key_max(total_max, total_max.div_ceil(2), service, traffic)
    }

    pub fn with_per_key_max(
        total_max: usize,
        per_key_max: usize,
        service: Option<Arc<Service>>,
        traffic: ListenerMetrics,
    ) -> Self {
        InFlightLimit {
            general: ConnectionLimit::new(total_max, Some(per_key_max), service.clone()),
            health: ConnectionLimit::new(total_max, None, service.clone()),
            seal: ConnectionLimit::new(SEAL_MAX, Some(SEAL_PER_KEY_MAX), service.clone()),
            messages: ByteBudget::for_requests(service.clone()),
            answers: ByteBudget::for_responses(service),
            pacer: Pacer::new(),
            traffic,
        }
    }

    /// Returns a permit for one more request. At the limit, counts the refusal and returns None.
    pub fn try_acquire(&self, holder: &Holder) -> Option<RequestPermit> {
        self.count_admitted_or_turned_away(self.general.try_acquire(holder))
    }

    /// Like `try_acquire`, but also waits until the request may begin.
    pub async fn admit(&self, holder: &Holder) -> Option<RequestPermit> {
        let permit = self.try_acquire(holder)?;
        if let Some(turn) = self.pacer.turn_for(permit.share.load()) {
            turn.await;
        }
        Some(permit)
    }

    /// Like `try_acquire`, under the limit that applies to `path`.
    fn try_acquire_for_path(&self, path: &str, holder: &Holder) -> Option<RequestPermit> {
        let limit = match path {
            _ if path.starts_with(SEAL_PATH_PREFIX) => &self.seal,
            _ if path.starts_with(HEALTH_PATH_PREFIX) => &self.health,
            _ => &self.general,
        };
        self.count_admitted_or_turned_away(limit.try_acquire(holder))
    }

    /// Returns a reservation that counts the bytes of one message once the message becomes long.
    pub fn new_byte_reservation(&self, holder: Holder) -> ByteReservation {
        ByteReservation::new(holder, self.messages.clone())
    }

    fn count_admitted_or_turned_away(
        &self,
        permit: Result<connection_limit::ConnectionPermit, LimitReached>,
    ) -> Option<RequestPermit> {
        let Ok(permit) = permit else {
            self.traffic.requests_turned_away.inc();
            return None;
        };
        Some(RequestPermit { share: permit, _counted: traffic::GaugeGuard::new(&self.traffic.requests) })
    }
}

impl<S> tower::Layer<S> for InFlightLimit {
    type Service = InFlightService<S>;
    fn layer(&self, inner: S) -> InFlightService<S> {
        InFlightService { inner, limit: self.clone() }
    }
}

#[derive(Clone)]
pub struct InFlightService<S> {
    inner: S,
    limit: InFlightLimit,
}

impl<S> tower::Service<Request> for InFlightService<S>
where
    S: tower::Service<Request, Response = Response>,
    S::Future: Send + 'static,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Either<PermitHoldingFuture<S::Future>, Ready<Result<Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let path = request.uri().path();
        let is_request_stream = REQUEST_STREAMS.contains(&path);
        let sent = if RESPONSE_STREAMS.contains(&path) { SendKind::Stream } else { SendKind::Response };

        let (holder, unread) = match request.extensions().get::<ClientConnection>() {
            Some(from) => (from.to_holder(), from.send_tracker().clone()),
            None => (Holder::of_key(Digest([0; 32])), Arc::default()),
        };
        let Some(permit) = self.limit.try_acquire_for_path(path, &holder) else {
            return ready(Ok(too_many_requests_response())).right_future();
        };

        let message = Arc::new(self.limit.new_byte_reservation(holder.clone()));
        let answer = ByteReservation::new(holder, self.limit.answers.clone());
        let request = if is_request_stream {
            request
        } else {
            request.map(|body| tonic::body::Body::new(BodyLimit::new(body, message.clone())))
        };

        let turn = self.limit.pacer.turn_for(permit.share.load());
        let held = CallResources { _permit: permit, message, answer, unread, sent };
        PermitHoldingFuture { turn, answer: Box::pin(self.inner.call(request)), held: Some(held) }.left_future()
    }
}

pub fn too_many_requests_response() -> Response {
    Status::resource_exhausted("this node is handling too many requests; try again").into_http()
}

/// The future of a call. It holds the call's permit, and passes the permit on to the response body.
pub struct PermitHoldingFuture<F> {
    /// Completes when the pacer lets the call begin. None once the call has begun.
    turn: Option<Turn>,
    answer: Pin<Box<F>>,
    /// None after the resources have moved to the response body.
    held: Option<CallResources>,
}

/// Counts one request until it is dropped.
pub struct RequestPermit {
    share: connection_limit::ConnectionPermit,
    _counted: traffic::GaugeGuard,
}

impl<F: Future<Output = Result<Response, E>>, E> Future for PermitHoldingFuture<F> {
    type Output = Result<Response, E>;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Some(turn) = &mut self.turn {
            std::task::ready!(turn.poll_unpin(cx));
            self.turn = None;
        }

        let answer = std::task::ready!(self.answer.as_mut().poll(cx));
        let held = self.held.take().expect("polled until it was ready");
        Poll::Ready(answer.map(|a| a.map(|body| tonic::body::Body::new(OutgoingBody::new(body, held)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use tower::{Layer, Service};

    /// Responds at once. The test reads the body later, or never.
    #[derive(Clone)]
    struct ImmediateService;
    impl Service<Request> for ImmediateService {
        type Response = Response;
        type Error = std::convert::Infallible;
        type Future = Ready<Result<Response, Self::Error>>;
        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
            Poll::Ready(Ok(()))
        }
        fn call(&mut self, _: Request) -> Self::Future {
            let body = http_body_util::Full::new(Bytes::from_static(b"long"));
            ready(Ok(Response::new(tonic::body::Body::new(body))))
        }
    }

    fn empty_request(path: &str) -> Request {
        tonic::codegen::http::Request::builder().uri(path).body(tonic::body::Body::empty()).unwrap()
    }

    #[tokio::test]
    async fn refuses_requests_over_the_limit_until_a_response_is_done() {
        let traffic = ListenerMetrics::default();
        // One certificate gets half of the four.
        let mut service = InFlightLimit::new(4, None, traffic.clone()).layer(ImmediateService);
        let status = |r: &Response| r.headers().get("grpc-status").map(|s| s.to_str().unwrap().to_owned());
        let first = service.call(empty_request("/claviger.v1.Crypto/Encrypt")).await.unwrap();
        let second = service.call(empty_request("/claviger.v1.Crypto/Encrypt"));
        let refused = service.call(empty_request("/claviger.v1.Crypto/Encrypt")).await.unwrap();
        assert_eq!(status(&refused).as_deref(), Some("8"), "RESOURCE_EXHAUSTED");
        assert_eq!((traffic.requests.get(), traffic.requests_turned_away.get()), (2, 1));
        for always in ["/grpc.health.v1.Health/Check", "/claviger.v1.Seal/Seal"] {
            assert_eq!(status(&service.call(empty_request(always)).await.unwrap()), None);
        }
        drop(first);
        assert_eq!(status(&service.call(empty_request("/claviger.v1.Crypto/Encrypt")).await.unwrap()), None);
        drop(second);
        assert_eq!((traffic.requests.get(), traffic.requests_turned_away.get()), (0, 1));
    }
}
