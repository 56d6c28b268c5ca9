//! Passes each request and its session to the generated server. Audits the requests that the generated server rejects itself, and
//! suggests an alternative for each unsupported call.

use crate::GoogleApi;
use crate::v1::key_management_service_server::{KeyManagementServiceServer, SERVICE_NAME};
use claviger_core::audit::OutcomeCode;
use claviger_core::error::InvalidRequestKind;
use claviger_server::{REQUEST_ID_HEADER, Session, service};
use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;
use tonic::{Code, Status};

/// The gRPC services that Google's client for Cloud KMS calls.
const SERVICES: [&str; 4] =
    [SERVICE_NAME, "google.iam.v1.IAMPolicy", "google.cloud.location.Locations", "google.longrunning.Operations"];
pub const KMS: usize = 0;
pub const IAM: usize = 1;
pub const LOCATIONS: usize = 2;
pub const OPERATIONS: usize = 3;

/// Routes the calls of `SERVICES[N]` to the generated server. Adds an error message for unknown calls, because the generated server
/// sends none.
#[derive(Clone)]
pub(crate) struct Router<const N: usize> {
    pub server: KeyManagementServiceServer<GoogleApi>,
    pub service: Arc<service::Service>,
}

impl<const N: usize> NamedService for Router<N> {
    const NAME: &'static str = SERVICES[N];
}

impl<const N: usize> Service<http::Request<Body>> for Router<N> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.server, cx)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let session = Session::new(self.service.clone(), request.extensions_mut().remove().unwrap_or_default());
        let session = Arc::new(session.for_request(request.headers().get(REQUEST_ID_HEADER).map(|id| id.as_bytes())));
        request.extensions_mut().insert(session.clone());

        let uri = request.uri().clone();
        let answer = self.server.call(request);
        Box::pin(async move {
            let response = answer.await?;

            // An error with details comes from a handler, and has already been audited.
            let status = Status::from_header_map(response.headers()).filter(|status| status.details().is_empty());
            let Some(status) = status else { return Ok(response) };
            let kind = match status.code() {
                Code::OutOfRange => InvalidRequestKind::TooLong,
                Code::Internal | Code::Unimplemented => InvalidRequestKind::BadRequest,
                _ => return Ok(response),
            };
            session.audit_refusal_unless_recorded(None, OutcomeCode::Refused(kind)).await;

            if status.code() != Code::Unimplemented || !status.message().is_empty() {
                return Ok(response);
            }
            let method = uri.path().rsplit('/').next().unwrap_or_default();
            let instead = alternative_for_method(method);
            let message = format!("Claviger does not serve this call of Google's API: {instead}");
            Ok(Status::unimplemented(message).into_http())
        })
    }
}

fn alternative_for_method(method: &str) -> &'static str {
    match method {
        "AsymmetricSign" | "MacSign" => "use `claviger sign`",
        "MacVerify" => "use `claviger verify`",
        "AsymmetricDecrypt" => "use `claviger decrypt`",
        "Decapsulate" => "use `claviger decapsulate`",
        "GetPublicKey" => "use `claviger key public`",
        "RawEncrypt" | "RawDecrypt" => {
            "use Encrypt and Decrypt; for plain AES, use KMIP with a key from `claviger object create`"
        }
        "CreateImportJob"
        | "GetImportJob"
        | "ListImportJobs"
        | "ImportCryptoKeyVersion"
        | "ImportTrustedKeyWrappedCryptoKeyVersion" => "use `claviger key import`",
        "ExportTrustedKeyWrappedCryptoKeyVersion" => "use `claviger key export`",
        "DeleteCryptoKey" | "DeleteCryptoKeyVersion" => {
            "names are never deleted; `claviger key destroy` destroys the material"
        }
        "GetRetiredResource" | "ListRetiredResources" => "destroyed keys stay in `claviger key list`",
        "ListKeyRings" => {
            "key rings are not stored, so every key ring exists; `claviger key list` shows the keys of all rings as RING.KEY"
        }
        "SetIamPolicy" => "use `claviger role grant` and `claviger role revoke`",
        "GetIamPolicy" | "TestIamPermissions" => "use `claviger role list`",
        "GetLocation" | "ListLocations" => "locations are ignored; `claviger operator status` shows the nodes",
        "GetOperation" => "there are no long-running operations; `claviger key get` shows the state of a key",
        _ => "`claviger --help` lists the commands",
    }
}
