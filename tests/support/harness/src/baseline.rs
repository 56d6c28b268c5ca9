//! The baseline that encryption is measured against: an empty call and an empty stream. They share TLS, accept loop and
//! limits with the node's own services, but skip authorization, read index and audit. Messages are as long as those of
//! an encryption.

use crate::error::Result;
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::client::Grpc as ClientGrpc;
use tonic::codegen::{BoxFuture, Service, http, http::uri::PathAndQuery};
use tonic::server::{Grpc, NamedService, StreamingService, UnaryService};
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;

/// Size of a response: that of the ciphertext of 32 bytes.
const ANSWER_BYTES: usize = 160;
const PING: &str = "/claviger.bench.Ceiling/Ping";
const PASS: &str = "/claviger.bench.Ceiling/Pass";

/// The message of both requests and responses.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct BaselinePayload {
    /// Arbitrary bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub body: Bytes,
}

/// Adds the baseline service to the node's own routes.
pub fn add_baseline_service(routes: Routes) -> Routes {
    routes.add_service(BaselineService)
}

#[derive(Clone)]
struct BaselineService;

impl NamedService for BaselineService {
    const NAME: &'static str = "claviger.bench.Ceiling";
}

impl Service<http::Request<Body>> for BaselineService {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let pings = request.uri().path() == PING;
        let mut grpc = Grpc::new(ProstCodec::<BaselinePayload, BaselinePayload>::default());
        Box::pin(async move {
            Ok(if pings { grpc.unary(EmptyCall, request).await } else { grpc.streaming(EmptyStream, request).await })
        })
    }
}

fn response_payload() -> BaselinePayload {
    BaselinePayload { body: Bytes::from_static(&[7; ANSWER_BYTES]) }
}

struct EmptyCall;

impl UnaryService<BaselinePayload> for EmptyCall {
    type Response = BaselinePayload;
    type Future = Ready<Result<Response<BaselinePayload>, Status>>;
    fn call(&mut self, _: Request<BaselinePayload>) -> Self::Future {
        ready(Ok(Response::new(response_payload())))
    }
}

struct EmptyStream;

impl StreamingService<BaselinePayload> for EmptyStream {
    type Response = BaselinePayload;
    type ResponseStream = Pin<Box<dyn Stream<Item = Result<BaselinePayload, Status>> + Send>>;
    type Future = Ready<Result<Response<Self::ResponseStream>, Status>>;
    fn call(&mut self, request: Request<Streaming<BaselinePayload>>) -> Self::Future {
        let answers = request.into_inner().map(|payload| payload.map(|_| response_payload()));
        ready(Ok(Response::new(Box::pin(answers))))
    }
}

/// One empty call.
pub async fn send_empty_call(channel: &Channel, payload: BaselinePayload) -> Result<()> {
    let mut grpc = ClientGrpc::new(channel.clone());
    grpc.ready().await?;
    let codec = ProstCodec::<BaselinePayload, BaselinePayload>::default();
    grpc.unary(Request::new(payload), PathAndQuery::from_static(PING), codec).await?;
    Ok(())
}

/// Opens an empty stream, which returns one response per request.
pub async fn open_empty_stream(
    channel: &Channel,
    requests: impl Stream<Item = BaselinePayload> + Send + 'static,
) -> Result<Streaming<BaselinePayload>> {
    let mut grpc = ClientGrpc::new(channel.clone());
    grpc.ready().await?;
    let codec = ProstCodec::<BaselinePayload, BaselinePayload>::default();
    Ok(grpc.streaming(Request::new(requests), PathAndQuery::from_static(PASS), codec).await?.into_inner())
}
