//! Bugs that are planted by changing gRPC requests before the node reads them.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::Uri;
use axum::middleware::map_request;
use claviger_proto::v1::RotateKeyRequest;
use claviger_server::Node;
use prost::Message;
use std::sync::Arc;
use tonic::service::Routes;

/// Before each gRPC message: a flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
const REQUEST_BYTES_MAX: usize = 4_096;

/// A repeated rotation is applied again, because the node does not see its `request_id`.
pub fn drop_rotate_key_request_ids(routes: Routes, _: &Arc<Node>) -> Routes {
    let rewrite = async |request: Request| {
        if request.uri().path() != "/claviger.v1.Keys/RotateKey" {
            return request;
        }
        let (head, body) = request.into_parts();
        let body = to_bytes(body, REQUEST_BYTES_MAX).await.unwrap_or_default();
        let rotation = RotateKeyRequest::decode(body.get(PREFIX_BYTES..).unwrap_or_default()).unwrap_or_default();
        let rotation = RotateKeyRequest { request_id: Default::default(), ..rotation };
        Request::from_parts(head, grpc_body(&rotation.encode_to_vec()))
    };
    routes.into_axum_router().layer(map_request(rewrite)).into()
}

/// An administrator's rotation waits neither for a backup nor for the second region.
pub fn force_every_rotation(routes: Routes, _: &Arc<Node>) -> Routes {
    let rewrite = async |mut request: Request| {
        if request.uri().path() == "/claviger.v1.Keys/RotateKey" {
            *request.uri_mut() = Uri::from_static("/claviger.v1.Keys/ForceRotateKey");
        }
        request
    };
    routes.into_axum_router().layer(map_request(rewrite)).into()
}

/// An open node always serves, because its health checks ask about the empty service name.
pub fn report_healthy_whenever_open(routes: Routes, node: &Arc<Node>) -> Routes {
    let node = node.clone();
    let rewrite = move |request: Request| {
        let is_rewritten = node.is_open() && request.uri().path().starts_with("/grpc.health.v1.Health/");
        std::future::ready(if is_rewritten { request.map(|_| grpc_body(&[])) } else { request })
    };
    routes.into_axum_router().layer(map_request(rewrite)).into()
}

fn grpc_body(message: &[u8]) -> Body {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message].concat().into()
}
