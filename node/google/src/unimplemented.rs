//! Answers the calls that are not served with `UNIMPLEMENTED`, and with what to use instead.

use crate::GoogleApi;
use crate::v1::key_management_service_server::{KeyManagementServiceServer, SERVICE_NAME};
use std::convert::Infallible;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service, http};
use tonic::server::NamedService;

/// The gRPC services that Google's client for Cloud KMS calls.
const SERVICES: [&str; 4] =
    [SERVICE_NAME, "google.iam.v1.IAMPolicy", "google.cloud.location.Locations", "google.longrunning.Operations"];
pub const KMS: usize = 0;
pub const IAM: usize = 1;
pub const LOCATIONS: usize = 2;
pub const OPERATIONS: usize = 3;

/// Routes `SERVICES[N]` to the generated server, whose answer to an unknown call has no message.
#[derive(Clone)]
pub(crate) struct UnimplementedHints<const N: usize>(pub KeyManagementServiceServer<GoogleApi>);

impl<const N: usize> NamedService for UnimplementedHints<N> {
    const NAME: &'static str = SERVICES[N];
}

impl<const N: usize> Service<http::Request<Body>> for UnimplementedHints<N> {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<http::Request<Body>>::poll_ready(&mut self.0, cx)
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let (uri, answer) = (request.uri().clone(), self.0.call(request));
        Box::pin(async move {
            let response = answer.await?;
            let status = Status::from_header_map(response.headers());
            if !status.is_some_and(|status| status.code() == tonic::Code::Unimplemented && status.message().is_empty())
            {
                return Ok(response);
            }
            let instead = alternative_for_method(uri.path().rsplit('/').next().unwrap_or_default());
            Ok(Status::unimplemented(format!("Claviger does not serve this call of Google's API: {instead}"))
                .into_http())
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
        "ListKeyRings" => "every key ring exists; `claviger key list` shows the keys of all, as RING.KEY",
        "SetIamPolicy" => "use `claviger role grant` and `claviger role revoke`",
        "GetIamPolicy" | "TestIamPermissions" => "use `claviger role list`",
        "GetLocation" | "ListLocations" => "locations are ignored; `claviger operator status` shows the nodes",
        "GetOperation" => "no call goes on after its answer; `claviger key get` shows the state of a key",
        _ => "`claviger --help` lists the commands",
    }
}
