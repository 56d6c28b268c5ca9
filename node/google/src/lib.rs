//! claviger-google: translates the gRPC API of Google Cloud KMS into calls of the service.
//!
//! This crate must not contain code for sockets, TLS, access rights, key states or tokens.

mod crypto;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod keys;
mod names;
mod router;

#[allow(clippy::all, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("google.cloud.kms.v1");
}

use claviger_core::audit::OutcomeCode;
use claviger_core::policy::Operation;
use claviger_server::service::Service;
use claviger_server::{ServiceError, Session};
use router::{IAM, KMS, LOCATIONS, OPERATIONS, Router};
use std::sync::Arc;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use v1::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};

/// This limit leaves room for the longest request, which has 64 KiB of ciphertext and 64 KiB of additional data.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

type CallResult<T> = Result<T, ServiceError>;

/// Adds Google's service to the routes of the callers' listener.
pub fn add_routes(routes: Routes, service: Arc<Service>) -> Routes {
    let server = KeyManagementServiceServer::new(GoogleApi).max_decoding_message_size(MESSAGE_BYTES_MAX);
    routes
        .add_service(Router::<KMS> { server: server.clone(), service: service.clone() })
        .add_service(Router::<IAM> { server: server.clone(), service: service.clone() })
        .add_service(Router::<LOCATIONS> { server: server.clone(), service: service.clone() })
        .add_service(Router::<OPERATIONS> { server, service })
}

struct GoogleApi;

/// Implements the listed RPCs. The last item of each line is the operation that is audited if the request is rejected before it
/// reaches the service.
macro_rules! rpcs {
    ($($module:ident::$rpc:ident($request:ident) -> $response:ident, $operation:ident;)+) => {
        #[tonic::async_trait]
        impl KeyManagementService for GoogleApi {$(
            async fn $rpc(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (_, mut extensions, req) = request.into_parts();
                let session: Arc<Session> = extensions.remove().expect("the router adds it to every request");
                let answer = $module::$rpc(&session, req).await;
                respond(&session, Operation::$operation, answer).await
            }
        )+}
    };
}

async fn respond<T>(session: &Session, operation: Operation, answer: CallResult<T>) -> Result<Response<T>, Status> {
    if let Err(failed) = &answer {
        let outcome = OutcomeCode::from_result::<()>(&Err(failed.error.clone()));
        session.audit_refusal_unless_recorded(Some(operation), outcome).await;
    }
    Ok(Response::new(answer?))
}

rpcs! {
    crypto::encrypt(EncryptRequest) -> EncryptResponse, Encrypt;
    crypto::decrypt(DecryptRequest) -> DecryptResponse, Decrypt;
    crypto::generate_random_bytes(GenerateRandomBytesRequest) -> GenerateRandomBytesResponse, GenerateRandomBytes;
    keys::create_key_ring(CreateKeyRingRequest) -> KeyRing, GetTenant;
    keys::get_key_ring(GetRequest) -> KeyRing, GetTenant;
    keys::create_crypto_key(CreateCryptoKeyRequest) -> CryptoKey, CreateKey;
    keys::get_crypto_key(GetRequest) -> CryptoKey, GetKey;
    keys::list_crypto_keys(ListRequest) -> ListCryptoKeysResponse, ListKeys;
    keys::update_crypto_key(UpdateCryptoKeyRequest) -> CryptoKey, UpdateKey;
    keys::create_crypto_key_version(CreateCryptoKeyVersionRequest) -> CryptoKeyVersion, RotateKey;
    keys::get_crypto_key_version(GetRequest) -> CryptoKeyVersion, GetKey;
    keys::list_crypto_key_versions(ListRequest) -> ListCryptoKeyVersionsResponse, GetKey;
    keys::update_crypto_key_primary_version(UpdateCryptoKeyPrimaryVersionRequest) -> CryptoKey, UpdateKey;
    keys::update_crypto_key_version(UpdateCryptoKeyVersionRequest) -> CryptoKeyVersion, UpdateKey;
    keys::destroy_crypto_key_version(GetRequest) -> CryptoKeyVersion, DestroyKeyVersion;
    keys::restore_crypto_key_version(GetRequest) -> CryptoKeyVersion, RestoreKeyVersion;
}
