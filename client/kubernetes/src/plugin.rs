//! The three calls that kube-apiserver makes. A `key_id` is `{id of the key}.{version}`. When Status returns a new `key_id`, the
//! apiserver makes a new data key. It keeps that data key only if Encrypt returns the same `key_id`.

use crate::log;
use claviger_client::{Client, Error, PLAINTEXT_BYTES_MAX, v1};
use claviger_core::keys::ciphertext::Ciphertext;
use tonic::{Code, Request, Response, Status};
use v2::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};

#[allow(clippy::all, reason = "generated code")]
mod v2 {
    tonic::include_proto!("v2");
}

const NOT_AES: &str = "the key is not an AES key";
/// The maximum number of characters of a request's `uid` that are written to the log.
const UID_CHARS_MAX: usize = 64;

pub struct Plugin {
    pub client: Client,
    pub key: String,
    pub context: Vec<(String, String)>,
}

impl Plugin {
    pub fn into_server(self) -> KeyManagementServiceServer<Plugin> {
        KeyManagementServiceServer::new(self)
    }

    /// The read is linearizable, so all plugins report a new version at the same time.
    async fn current_key_id(&self) -> Result<String, String> {
        let key = self.client.get_key(&self.key).await.map_err(|error| error.to_string())?.key.unwrap_or_default();
        let primary = key.versions.iter().find(|version| version.number == key.primary_version);
        // Older nodes do not report the states of versions.
        let is_enabled = |version: &v1::KeyVersion| {
            matches!(version.state(), v1::KeyVersionState::Enabled | v1::KeyVersionState::Unspecified)
        };

        if key.algorithm() != v1::Algorithm::Aes256Gcm {
            return Err(NOT_AES.into());
        }
        if key.state() != v1::KeyState::Enabled || !primary.is_some_and(is_enabled) {
            return Err(format!("{} is disabled, or its newest version is not enabled", self.key));
        }
        if key.hsm_objects.iter().any(|object| object.version == key.primary_version && object.awaits_backup) {
            return Err(format!(
                "{} cannot encrypt yet: back up the HSM, and run `claviger key confirm-backup`",
                self.key
            ));
        }

        Ok(format_key_id(&key.id, key.primary_version))
    }
}

#[tonic::async_trait]
impl KeyManagementService for Plugin {
    async fn status(&self, _: Request<v2::StatusRequest>) -> Result<Response<v2::StatusResponse>, Status> {
        let (healthz, key_id) = match self.current_key_id().await {
            Ok(key_id) => ("ok".into(), key_id),
            Err(error) => {
                log(format_args!("Status: {error}"));
                (error, String::new())
            }
        };
        Ok(Response::new(v2::StatusResponse { version: "v2".into(), healthz, key_id }))
    }

    async fn encrypt(&self, request: Request<v2::EncryptRequest>) -> Result<Response<v2::EncryptResponse>, Status> {
        let request = request.into_inner();
        if request.plaintext.len() > PLAINTEXT_BYTES_MAX {
            return Err(Status::invalid_argument("the plaintext has more than 64 KiB"));
        }

        let answer = self.client.encrypt(&self.key, request.plaintext, &self.context).await;
        let encrypted = log_and_map_error("Encrypt", &request.uid, answer)?;

        let header =
            *Ciphertext::parse(&encrypted.ciphertext).map_err(|_| Status::failed_precondition(NOT_AES))?.header();
        Ok(Response::new(v2::EncryptResponse {
            ciphertext: encrypted.ciphertext.into(),
            key_id: format_key_id(&header.key.0, header.version),
        }))
    }

    /// Ignores the request's `key_id`, because the ciphertext itself contains the key version.
    async fn decrypt(&self, request: Request<v2::DecryptRequest>) -> Result<Response<v2::DecryptResponse>, Status> {
        let request = request.into_inner();
        let answer = self.client.decrypt(&self.key, request.ciphertext, &self.context).await;
        let decrypted = log_and_map_error("Decrypt", &request.uid, answer)?;

        Ok(Response::new(v2::DecryptResponse { plaintext: decrypted.plaintext.into() }))
    }
}

fn format_key_id(key: &[u8], version: u32) -> String {
    format!("{}.{version}", hex::encode(key))
}

/// Logs the outcome of a call under the `uid` that the apiserver also logs, and turns an error into a gRPC status.
fn log_and_map_error<T>(call: &str, uid: &str, answer: Result<T, Error>) -> Result<T, Status> {
    let uid: String = uid.chars().take(UID_CHARS_MAX).collect();
    log(format_args!("{call} uid={uid:?}: {}", answer.as_ref().map_or_else(Error::to_string, |_| "ok".into())));

    answer.map_err(|error| {
        let code = match &error {
            Error::Refused { code, .. } => *code,
            Error::Denied { .. } => Code::PermissionDenied,
            Error::Unavailable { .. } => Code::Unavailable,
            _ => Code::Internal,
        };
        Status::new(code, error.to_string())
    })
}
