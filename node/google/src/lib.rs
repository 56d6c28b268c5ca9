//! claviger-google: translates the gRPC API of Google Cloud KMS into calls of the service.
//!
//! Must not contain: sockets, TLS, rights, states of keys, tokens.

mod crypto;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod keys;
mod names;
mod unimplemented;

#[allow(clippy::all, reason = "generated code")]
pub mod v1 {
    tonic::include_proto!("google.cloud.kms.v1");
}

use claviger_server::service::Service;
use claviger_server::{ServiceError, Session};
use std::sync::Arc;
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use unimplemented::{IAM, KMS, LOCATIONS, OPERATIONS, UnimplementedHints};
use v1::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};

/// The longest request has 64 KiB each of ciphertext and additional data.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

type CallResult<T> = Result<T, ServiceError>;

/// Adds Google's service to the routes of the callers' listener.
pub fn add_routes(routes: Routes, service: Arc<Service>) -> Routes {
    let server = KeyManagementServiceServer::new(GoogleApi(service)).max_decoding_message_size(MESSAGE_BYTES_MAX);
    routes
        .add_service(UnimplementedHints::<KMS>(server.clone()))
        .add_service(UnimplementedHints::<IAM>(server.clone()))
        .add_service(UnimplementedHints::<LOCATIONS>(server.clone()))
        .add_service(UnimplementedHints::<OPERATIONS>(server))
}

struct GoogleApi(Arc<Service>);

macro_rules! rpcs {
    ($($module:ident::$rpc:ident($request:ident) -> $response:ident;)+) => {
        #[tonic::async_trait]
        impl KeyManagementService for GoogleApi {$(
            async fn $rpc(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (_, mut extensions, req) = request.into_parts();
                let session = Session { service: self.0.clone(), connection: extensions.remove().unwrap_or_default() };
                Ok(Response::new($module::$rpc(&session, req).await?))
            }
        )+}
    };
}

rpcs! {
    crypto::encrypt(EncryptRequest) -> EncryptResponse;
    crypto::decrypt(DecryptRequest) -> DecryptResponse;
    crypto::generate_random_bytes(GenerateRandomBytesRequest) -> GenerateRandomBytesResponse;
    keys::create_key_ring(CreateKeyRingRequest) -> KeyRing;
    keys::get_key_ring(GetRequest) -> KeyRing;
    keys::create_crypto_key(CreateCryptoKeyRequest) -> CryptoKey;
    keys::get_crypto_key(GetRequest) -> CryptoKey;
    keys::list_crypto_keys(ListRequest) -> ListCryptoKeysResponse;
    keys::update_crypto_key(UpdateCryptoKeyRequest) -> CryptoKey;
    keys::create_crypto_key_version(CreateCryptoKeyVersionRequest) -> CryptoKeyVersion;
    keys::get_crypto_key_version(GetRequest) -> CryptoKeyVersion;
    keys::list_crypto_key_versions(ListRequest) -> ListCryptoKeyVersionsResponse;
    keys::update_crypto_key_primary_version(UpdateCryptoKeyPrimaryVersionRequest) -> CryptoKey;
    keys::update_crypto_key_version(UpdateCryptoKeyVersionRequest) -> CryptoKeyVersion;
    keys::destroy_crypto_key_version(GetRequest) -> CryptoKeyVersion;
    keys::restore_crypto_key_version(GetRequest) -> CryptoKeyVersion;
}
