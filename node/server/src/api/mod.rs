//! The gRPC API: converts messages, and begins and ends request contexts. It decides nothing: an RPC here has no
//! branches and no loops.
//!
//! Must not contain: rights, key states, retries, or anything that another API would need too.

#[macro_use]
mod handlers;

mod approvals;
mod audit;
mod cluster;
mod confirmation;
mod convert;
mod credentials;
mod crypto;
mod deadline;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod headers;
mod health;
mod keys;
mod malformed_requests;
mod objects;
mod policy_matrix;
mod roles;
mod seal;
mod security_keys;
mod status;
mod stream;
#[cfg(test)]
mod tests;
mod unknown_fields;

pub use health::GrpcHealth;
pub(crate) use health::HealthReport;
pub use policy_matrix::{REQUEST_STREAMS, RESPONSE_STREAMS, check_every_rpc_has_rule};

use crate::audit_manager::AuditManager;
use crate::call_origin::{CallOrigin, REQUEST_ID_HEADER};
use crate::connection::ClientConnection;
use crate::membership::Membership;
use crate::service::{RequestContext, Service, continues_when_cut_off};
use crate::unsealer::Unsealer;
use claviger_core::error::Error;
use claviger_core::policy::Operation;
use claviger_proto::DESCRIPTOR_SET;
use claviger_proto::v1::{
    approvals_server::ApprovalsServer, audit_server::AuditServer, cluster_server::ClusterServer,
    credentials_server::CredentialsServer, crypto_server::CryptoServer, keys_server::KeysServer,
    objects_server::ObjectsServer, roles_server::RolesServer, seal_server::SealServer,
    security_keys_server::SecurityKeysServer,
};
use malformed_requests::MalformedRequestLayer;
use std::sync::Arc;
use tonic::codegen::http::{Extensions, HeaderMap};
use tonic::service::{Routes, RoutesBuilder};
use tonic::{Request, Response, Status};

type GrpcResult<T> = Result<Response<T>, Status>;

const MESSAGE_BYTES_MAX: usize = 4 << 20;

/// Maximum size of a message to the service `Seal`, in bytes: enough for 64 custodians, or for a share. Calls to `Seal` do not count
/// towards the limit of requests in flight, so that sealing always gets through.
const SEAL_MESSAGE_BYTES_MAX: usize = 128 << 10;

#[derive(Clone)]
pub struct GrpcApi {
    service: Arc<Service>,
    unsealer: Arc<Unsealer>,
    audit: Arc<AuditManager>,
    membership: Arc<Membership>,
}

impl GrpcApi {
    fn new(unsealer: &Arc<Unsealer>) -> GrpcApi {
        GrpcApi {
            service: unsealer.service.clone(),
            unsealer: unsealer.clone(),
            audit: unsealer.audit.clone(),
            membership: unsealer.membership.clone(),
        }
    }

    /// Begins the request context, with the caller, the deadline and the confirmation, and takes the message out of the request.
    fn begin_request<T: prost::Message>(&self, request: Request<T>, operation: Operation) -> (RequestContext, T) {
        let confirmation = confirmation::from_request(&request);
        let options = (!continues_when_cut_off(operation)).then(|| headers::parse_call_options(request.metadata()));

        let (ctx, req) = self.begin_request_without_confirmation(request, operation);
        (ctx.with_options(options).with_confirmation(confirmation), req)
    }

    /// Like [`GrpcApi::begin_request`], but reads no confirmation, because a security key cannot sign a stream.
    fn begin_request_without_confirmation<T>(&self, request: Request<T>, operation: Operation) -> (RequestContext, T) {
        let (metadata, extensions, req) = request.into_parts();
        let origin = origin_of_request(&extensions, metadata.as_ref());
        let ctx = self.service.begin_request(origin, operation).with_timeout(deadline::from_metadata(&metadata));
        (ctx, req)
    }

    /// Ends the request context, which writes the audit record. The answer is sent only after that.
    async fn audit_and_respond<T>(&self, ctx: RequestContext, answer: Result<T, Error>) -> GrpcResult<T> {
        let is_cut_off = ctx.is_cut_off();
        let result = ctx.finish(answer).await.map(Response::new).map_err(Status::from);
        headers::flag_if_cut_off(result, is_cut_off)
    }

    /// Responds to a call that programs make every second. As with a health check, an audit record is written only if the caller is
    /// refused.
    async fn respond_to_poll<T>(&self, ctx: RequestContext, answer: Result<T, Error>) -> GrpcResult<T> {
        match answer {
            Err(Error::Denied | Error::Unauthenticated(_)) => self.audit_and_respond(ctx, answer).await,
            _ => answer.map(Response::new).map_err(status::from_error),
        }
    }
}

fn origin_of_request(extensions: &Extensions, headers: &HeaderMap) -> Arc<CallOrigin> {
    let request_id = headers.get(REQUEST_ID_HEADER).map(|id| id.as_bytes());
    match extensions.get::<ClientConnection>() {
        Some(connection) => connection.origin_of_request(request_id),
        None => CallOrigin::new(None, None).into(),
    }
}

/// Adds services with the default limit on request size.
macro_rules! serve {
    ($routes:ident, $api:ident: $($server:ident),*) => {
        $(
            let server = $server::new($api.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let too_long = "the request is too long; the limit is 4 MiB";
            $routes.add_service(MalformedRequestLayer::new(server, &$api.service, MESSAGE_BYTES_MAX, too_long));
        )*
    };
}

/// Creates the routes for the health service and for the services that applications call.
fn begin_routes(unsealer: &Arc<Unsealer>, health: &GrpcHealth) -> (RoutesBuilder, GrpcApi) {
    let api = GrpcApi::new(unsealer);

    let mut routes = Routes::builder();
    routes.add_service(health.health_server(unsealer.service.clone()));
    serve!(routes, api: CredentialsServer, CryptoServer, KeysServer, ObjectsServer, RolesServer);

    (routes, api)
}

/// Builds the routes for callers that authenticate with a token. In the services `Roles` and `Credentials`, the policy allows such a
/// caller to call only `GetCaller` and `Login`.
pub fn build_routes_for_tokens(unsealer: &Arc<Unsealer>, health: &GrpcHealth) -> Routes {
    let (routes, _) = begin_routes(unsealer, health);
    routes.routes()
}

/// Builds the routes of all client-facing services and the health service. Adds gRPC reflection if `reflection` is set.
pub fn build_routes(unsealer: &Arc<Unsealer>, health: &GrpcHealth, reflection: bool) -> Routes {
    let (mut routes, api) = begin_routes(unsealer, health);
    serve!(routes, api: ApprovalsServer, AuditServer, ClusterServer, SecurityKeysServer);

    let server = SealServer::new(api.clone()).max_decoding_message_size(SEAL_MESSAGE_BYTES_MAX);
    routes.add_service(MalformedRequestLayer::new(
        server,
        &api.service,
        SEAL_MESSAGE_BYTES_MAX,
        "the request is too long; the limit is 128 KiB",
    ));

    if reflection {
        routes.add_service(reflection_service());
    }

    routes.routes()
}

fn reflection_service() -> impl tonic::server::NamedService
+ tonic::codegen::Service<
    tonic::codegen::http::Request<tonic::body::Body>,
    Response = tonic::codegen::http::Response<tonic::body::Body>,
    Error = std::convert::Infallible,
    Future: Send,
> + Clone
+ Send
+ Sync
+ 'static {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTOR_SET)
        // Also register the types of error details, because clients such as grpcurl look them up.
        .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .build_v1()
        .expect("the descriptor sets are compiled in")
}
