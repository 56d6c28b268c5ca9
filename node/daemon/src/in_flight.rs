//! Limits the requests under way. One more is refused at once and at little cost. One certificate gets at most half of
//! them, and a message must arrive in time: requests that never end cannot lock other callers out.

use crate::{
    body_limit::{BodyLimit, Counted, Long},
    connection_limit::{self, ConnectionLimit},
    listen::{Request, Response},
    outgoing::{Held, Outgoing},
    traffic::{self, Traffic},
};
use claviger_core::name::Digest;
use claviger_server::{ANSWER_STREAMS, Connection, REQUEST_STREAMS, Sent};
use futures_util::{FutureExt, future::Either};
use std::{
    future::{Ready, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tonic::Status;

/// Health checks and seal requests have limits of their own: an administrator must be able to inspect and seal a
/// flooded node. A health watch can last as long as its caller likes.
const HEALTH: &str = "/grpc.health.v1.Health/";
const SEAL: &str = "/claviger.v1.Seal/";
/// The maximum number of requests in flight under [`SEAL_PATH_PREFIX`], in all and for one certificate.
const SEAL_MAX: usize = 1_024;
const SEAL_OF_ONE_MAX: usize = 16;

/// The limit as a layer, shared by all connections.
#[derive(Clone)]
pub struct InFlight {
    room: Arc<ConnectionLimit>,
    health: Arc<ConnectionLimit>,
    seal: Arc<ConnectionLimit>,
    messages: Arc<Long>,
    answers: Arc<Long>,
    traffic: Traffic,
}

impl InFlight {
    /// At most `total_max` requests, half of them with one certificate.
    pub fn new(most: usize, traffic: Traffic) -> Self {
        InFlight::shared(most, most.div_ceil(2), traffic)
    }

    pub fn shared(most: usize, most_of_one: usize, traffic: Traffic) -> Self {
        let (room, health) = (ConnectionLimit::shared(most, most_of_one), ConnectionLimit::new(most));
        let seal = ConnectionLimit::shared(SEAL_MAX, SEAL_OF_ONE_MAX);
        InFlight { room, health, seal, messages: Long::messages(), answers: Long::answers(), traffic }
    }

    /// A permit for one more request with that key. None if there are too many, which is counted.
    pub fn enter(&self, key: Digest) -> Option<RequestPermit> {
        self.counted(self.room.take(key))
    }

    /// Like `try_acquire`, under the limit that applies to `path`.
    fn admit(&self, path: &str, key: Digest) -> Option<RequestPermit> {
        let room = match path {
            _ if path.starts_with(SEAL) => &self.seal,
            _ if path.starts_with(HEALTH) => &self.health,
            _ => &self.room,
        };
        self.counted(room.take(key))
    }

    /// Counts the bytes of one message with that key, once it is long.
    pub fn message(&self, key: Digest) -> Counted {
        Counted::new(key, self.messages.clone())
    }

    fn counted(
        &self,
        room: Result<connection_limit::ConnectionPermit, connection_limit::Full>,
    ) -> Option<RequestPermit> {
        let Ok(room) = room else {
            self.traffic.requests_turned_away.inc();
            return None;
        };
        Some(RequestPermit { _room: room, _counted: traffic::Held::new(&self.traffic.requests) })
    }
}

impl<S> tower::Layer<S> for InFlight {
    type Service = Bounded<S>;
    fn layer(&self, inner: S) -> Bounded<S> {
        Bounded { inner, bound: self.clone() }
    }
}

#[derive(Clone)]
pub struct Bounded<S> {
    inner: S,
    bound: InFlight,
}

impl<S> tower::Service<Request> for Bounded<S>
where
    S: tower::Service<Request, Response = Response>,
    S::Future: Send + 'static,
{
    type Response = Response;
    type Error = S::Error;
    type Future = Either<Holding<S::Future>, Ready<Result<Response, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let (path, from) = (request.uri().path(), request.extensions().get::<Connection>());
        let streams = REQUEST_STREAMS.contains(&path);
        let sent = if ANSWER_STREAMS.contains(&path) { Sent::Stream } else { Sent::Answer };
        let stranger = || (Digest([0; 32]), Arc::default());
        let (key, unread) = from.map_or_else(stranger, |from| (from.key(), from.unread().clone()));
        let Some(place) = self.bound.admit(path, key) else {
            return ready(Ok(full())).right_future();
        };
        let message = Arc::new(self.bound.message(key));
        let answer = Counted::new(key, self.bound.answers.clone());
        let request = match streams {
            true => request,
            false => request.map(|body| tonic::body::Body::new(BodyLimit::new(body, message.clone()))),
        };
        let held = Held { _place: place, message, answer, unread, sent };
        Holding { answer: Box::pin(self.inner.call(request)), held: Some(held) }.left_future()
    }
}

fn full() -> Response {
    Status::resource_exhausted("this node is handling too many requests; try again").into_http()
}

/// A call that passes its permit to the body of its response.
pub struct Holding<F> {
    answer: Pin<Box<F>>,
    /// None once the body has it.
    held: Option<Held>,
}

/// Counts one request until it is dropped.
pub struct RequestPermit {
    _room: connection_limit::ConnectionPermit,
    _counted: traffic::Held,
}

impl<F: Future<Output = Result<Response, E>>, E> Future for Holding<F> {
    type Output = Result<Response, E>;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = std::task::ready!(self.answer.as_mut().poll(cx));
        let held = self.held.take().expect("polled until it was ready");
        Poll::Ready(answer.map(|a| a.map(|body| tonic::body::Body::new(Outgoing::new(body, held)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use tower::{Layer, Service};

    /// Responds at once. The test reads the body later, or never.
    #[derive(Clone)]
    struct Prompt;
    impl Service<Request> for Prompt {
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

    fn asking(path: &str) -> Request {
        tonic::codegen::http::Request::builder().uri(path).body(tonic::body::Body::empty()).unwrap()
    }

    #[tokio::test]
    async fn refuses_one_more_until_an_answer_is_through() {
        let traffic = Traffic::default();
        // One certificate gets half of the four.
        let mut service = InFlight::new(4, traffic.clone()).layer(Prompt);
        let status = |r: &Response| r.headers().get("grpc-status").map(|s| s.to_str().unwrap().to_owned());
        let first = service.call(asking("/claviger.v1.Crypto/Encrypt")).await.unwrap();
        let second = service.call(asking("/claviger.v1.Crypto/Encrypt"));
        let refused = service.call(asking("/claviger.v1.Crypto/Encrypt")).await.unwrap();
        assert_eq!(status(&refused).as_deref(), Some("8"), "RESOURCE_EXHAUSTED");
        assert_eq!((traffic.requests.get(), traffic.requests_turned_away.get()), (2, 1));
        for always in ["/grpc.health.v1.Health/Check", "/claviger.v1.Seal/Seal"] {
            assert_eq!(status(&service.call(asking(always)).await.unwrap()), None);
        }
        drop(first);
        assert_eq!(status(&service.call(asking("/claviger.v1.Crypto/Encrypt")).await.unwrap()), None);
        drop(second);
        assert_eq!((traffic.requests.get(), traffic.requests_turned_away.get()), (0, 1));
    }
}
