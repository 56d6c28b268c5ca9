//! One gRPC connection at the port for tokens. Each call is authenticated by its own headers, before its body is read.

use super::CallerStream;
use super::bearer::{authenticate, check_feature_level, find_token};
use super::http1::find_request_id;
use super::token_expiry::EndStreamsAtExpiry;
use crate::config::LimitsSection;
use crate::in_flight::{HEALTH_PATH_PREFIX, InFlightLimit, InFlightService, too_many_requests_response};
use crate::listen::{self, GrpcOnly, Request, Response, StopSignal};
use crate::strangers::Admission;
use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::policy::Operation;
use claviger_server::{ClientConnection, PresentedCredential, ServiceError, Session};
use futures_util::future::{BoxFuture, Either};
use futures_util::{FutureExt, StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::Semaphore;
use tonic::Status;
use tonic::body::Body;
use tonic::service::Routes;
use tower::{Layer, Service};

/// Maximum unauthenticated calls in flight per connection. Such a call is a health check, or is waiting for the cluster, or is
/// waiting for its refusal to be audited. These calls do not use the permits of authenticated callers.
const UNPROVEN_CALLS_MAX: usize = 64;
/// This limit is small, because a health request holds only a service name.
const HEALTH_REQUEST_BYTES_MAX: usize = 1 << 10;

/// The services of the port, and its limits.
#[derive(Clone)]
pub struct TokenGrpcPort {
    pub routes: Routes,
    pub limits: LimitsSection,
}

impl TokenGrpcPort {
    /// Serves one connection with a separate tonic server, because tonic can send GOAWAY only to all connections of a server at once.
    /// Closing the socket without GOAWAY would fail the calls of other callers behind the same proxy.
    pub async fn serve_connection(
        self,
        stream: CallerStream,
        stranger: Session,
        limit: InFlightLimit,
        stop: StopSignal,
    ) {
        let Some(admission) = stream.admission() else { return };

        let calls = limit.layer(EndStreamsAtExpiry(self.routes.clone()));
        let unproven = Arc::new(Semaphore::new(UNPROVEN_CALLS_MAX));
        let connection = Arc::new(GrpcConnection { stranger, admission, unproven, routes: self.routes });
        let service = GrpcOnly(Authenticating { connection: connection.clone(), calls });

        let incoming = stream::iter([Ok::<_, Infallible>(stream)]).chain(stream::pending());
        let end = super::wait_for_stop_or_leaving(stop, &connection.admission);
        // Ignore the result: the server cannot fail once it has its connection.
        let _ = listen::configure_grpc_server(&self.limits).serve_with_incoming_shutdown(service, incoming, end).await;
    }
}

struct GrpcConnection {
    stranger: Session,
    admission: Arc<Admission<ClientConnection>>,
    unproven: Arc<Semaphore>,
    /// The routes without the caller limits. Health checks use these.
    routes: Routes,
}

type Calls = InFlightService<EndStreamsAtExpiry>;
type CallResult = Result<Response, Infallible>;

/// Replaces the unauthenticated connection in a request's extensions with the caller that the token identifies.
#[derive(Clone)]
struct Authenticating {
    connection: Arc<GrpcConnection>,
    calls: Calls,
}

impl Service<Request> for Authenticating {
    type Response = Response;
    type Error = Infallible;
    type Future = Either<<Calls as Service<Request>>::Future, BoxFuture<'static, CallResult>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.calls.poll_ready(cx)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        if request.uri().path().starts_with(HEALTH_PATH_PREFIX) {
            return Either::Right(self.connection.clone().answer_health(request).boxed());
        }

        // Fast path: if this node already knows the token, the check completes at once, and the call needs no boxed future.
        let Session { service, connection, .. } = &self.connection.stranger;
        let token = PresentedCredential::Token(find_token(request.headers()).unwrap_or_default());
        let checked = service.authenticate(connection, token).now_or_never();
        match checked {
            Some(Ok(caller)) => self.admit_and_call(request, caller),
            Some(Err(_)) | None => Either::Right(self.clone().wait_for_check_or_refuse(request).boxed()),
        }
    }
}

impl Authenticating {
    fn admit_and_call(&mut self, mut request: Request, caller: ClientConnection) -> <Self as Service<Request>>::Future {
        if !self.connection.admission.admit(&caller) {
            self.connection.admission.tell_to_leave();
            let refusal = Status::resource_exhausted(super::TOO_MANY_CONNECTIONS).into_http();
            return Either::Right(ready(Ok(refusal)).boxed());
        }

        match request.extensions_mut().get_mut::<ClientConnection>() {
            Some(stranger) => *stranger = caller,
            None => _ = request.extensions_mut().insert(caller),
        }
        Either::Left(self.calls.call(request))
    }

    /// Checks the token again, this time in a per-request session. That session keeps the data needed to audit a refusal.
    async fn wait_for_check_or_refuse(mut self, request: Request) -> CallResult {
        let connection = self.connection.clone();
        let Ok(permit) = connection.unproven.try_acquire() else { return Ok(too_many_requests_response()) };

        let (head, body) = request.into_parts();
        let stranger = connection.stranger.for_request(find_request_id(&head.headers));
        let checked = authenticate(&stranger, find_token(&head.headers)).await;
        let error = match checked {
            Ok(caller) => {
                drop(permit);
                return self.admit_and_call(Request::from_parts(head, body), caller).await;
            }
            Err(error) => error,
        };

        // Drop the body now, because HTTP/2 keeps buffering incoming data until the body is dropped.
        drop(body);

        let is_refused = matches!(error, Error::Unauthenticated(_));
        if is_refused {
            let operation = Operation::from_rpc_path(head.uri.path());
            stranger.audit_refusal_unless_recorded(operation, OutcomeCode::Unauthenticated).await;
        }
        if is_refused || connection.admission.caller().is_none() {
            connection.admission.tell_to_leave();
        }
        Ok(status_of_failed_check(error).into_http())
    }
}

impl GrpcConnection {
    /// Answers a health check without checking any token. A sealed node cannot check tokens, but must still be able to report that it
    /// is not serving.
    async fn answer_health(self: Arc<Self>, request: Request) -> CallResult {
        let Ok(permit) = self.unproven.clone().try_acquire_owned() else { return Ok(too_many_requests_response()) };
        if let Err(error) = check_feature_level(&self.stranger).await {
            return Ok(status_of_failed_check(error).into_http());
        }

        let request = request.map(|body| Body::new(Limited::new(body, HEALTH_REQUEST_BYTES_MAX)));
        let response = self.routes.clone().call(request).await?;

        // A health watch holds its permit until the watch ends.
        let hold_permit = move |frame| {
            let _held = &permit;
            frame
        };
        Ok(response.map(|body| Body::new(body.map_frame(hold_permit))))
    }
}

/// Reports a feature level that is too low as UNAVAILABLE, so that clients retry. The level rises automatically when an upgrade ends.
fn status_of_failed_check(error: Error) -> Status {
    match error {
        Error::InvalidRequest(InvalidRequest::NeedsUpgrade) => Status::unavailable(error.to_string()),
        error => ServiceError::from(error).into(),
    }
}
