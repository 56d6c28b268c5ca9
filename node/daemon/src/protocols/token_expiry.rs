//! Ends a gRPC stream when the token that opened it expires.

use crate::clock::MachineClock;
use crate::listen::{Request, Response};
use bytes::Bytes;
use claviger_core::error::{Error, TokenRefused, Unauthenticated};
use claviger_env::clock::Clock;
use claviger_server::{ClientConnection, RESPONSE_STREAMS, ServiceError};
use futures_util::future::{BoxFuture, Either};
use futures_util::{FutureExt, TryFutureExt};
use hyper::HeaderMap;
use hyper::body::{Body, Frame};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::time::{Sleep, sleep};
use tonic::Status;
use tonic::service::Routes;
use tower::Service;

/// Ends a stream when its token expires. This layer must wrap the routes directly: their frames hold whole messages, so a stream is
/// never cut in the middle of a message.
#[derive(Clone)]
pub struct EndStreamsAtExpiry(pub Routes);

impl Service<Request> for EndStreamsAtExpiry {
    type Response = Response;
    type Error = Infallible;
    type Future = Either<<Routes as Service<Request>>::Future, BoxFuture<'static, Result<Response, Infallible>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request>::poll_ready(&mut self.0, cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let expiry = || request.extensions().get().and_then(ClientConnection::token_expires_at);
        let Some(expires_at) = RESPONSE_STREAMS.contains(&request.uri().path()).then(expiry).flatten() else {
            return Either::Left(self.0.call(request));
        };
        let expired = Box::pin(sleep(Duration::from_millis(expires_at.ms_since(MachineClock.now()))));
        let limit = |response: Response| response.map(|body| tonic::body::Body::new(ExpiringBody { body, expired }));
        Either::Right(self.0.call(request).map_ok(limit).boxed())
    }
}

struct ExpiringBody {
    body: tonic::body::Body,
    expired: Pin<Box<Sleep>>,
}

impl Body for ExpiringBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.body.is_end_stream() || self.expired.as_mut().poll(cx).is_pending() {
            return Pin::new(&mut self.body).poll_frame(cx);
        }
        self.body = tonic::body::Body::empty();
        let expired = Error::Unauthenticated(Unauthenticated::Token(TokenRefused::Expired));
        let mut trailers = HeaderMap::new();
        let added = Status::from(ServiceError::from(expired)).add_header(&mut trailers);
        Poll::Ready(Some(added.map(|()| Frame::trailers(trailers))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}
