//! Access keys, and the subjects of JWT issuers: `claviger.v1.Credentials`.

use crate::call::{Client, RetryPolicy};
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::v1::{self, credentials_client::CredentialsClient};
use prost_types::{Duration, Timestamp};
use zeroize::Zeroizing;

/// A secret or a token. It cannot be printed, and is wiped when it is dropped.
pub struct SecretText(Zeroizing<String>);

impl SecretText {
    /// The text. Do not log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// The answer of [`Client::create_credential`].
#[non_exhaustive]
pub struct NewCredential {
    /// As [`Client::list_credentials`] shows it.
    pub credential: v1::Credential,
    /// Of an access key: AppRole's `secret_id`, and AWS's secret access key. None for a subject.
    pub secret: Option<SecretText>,
    /// The revision of the change.
    pub revision: u64,
}

impl NewCredential {
    /// The access key as one token. None for a subject.
    pub fn token(&self) -> Option<SecretText> {
        let join = |secret: &SecretText| ["claviger", &self.credential.id, secret.expose()].join("_");
        self.secret.as_ref().map(|secret| SecretText(Zeroizing::new(join(secret))))
    }
}

/// The answer of [`Client::login`].
#[non_exhaustive]
pub struct LoginToken {
    /// Stands for the same credential as the caller's own token.
    pub token: SecretText,
    /// When it ends.
    pub expire_time: Timestamp,
}

/// These calls need feature level 7, and all but [`Client::login`] a certificate.
impl Client {
    /// Creates an access key, or a subject of an issuer. Refused as `unapproved` until custodians have approved it. Save the
    /// secret: only a repetition under the same `request_id` gets it again.
    pub async fn create_credential(&self, mut request: v1::CreateCredentialRequest) -> Result<NewCredential, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { CredentialsClient::new(channel).create_credential(request).await };
        let v1::CreateCredentialResponse { credential, secret, revision } =
            self.call_confirming_if_asked("Credentials/CreateCredential", request, send).await?;
        let secret = (!secret.is_empty()).then(|| SecretText(Zeroizing::new(secret)));
        Ok(NewCredential { credential: credential.unwrap_or_default(), secret, revision })
    }

    /// Ends a credential and all its tokens at once, on every node.
    pub async fn delete_credential(&self, id: &str) -> Result<v1::DeleteCredentialResponse, Error> {
        let request = v1::DeleteCredentialRequest { id: id.into(), request_id: self.request_id_or_new(Bytes::new()) };
        let send = |channel, request| async move { CredentialsClient::new(channel).delete_credential(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// One page of all credentials, without their secrets.
    pub async fn list_credentials(
        &self,
        request: v1::ListCredentialsRequest,
    ) -> Result<v1::ListCredentialsResponse, Error> {
        let send = |channel, request| async move { CredentialsClient::new(channel).list_credentials(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Creates an issuer of JWTs, or replaces its settings. Refused as `unapproved` until custodians have approved it.
    pub async fn set_issuer(&self, mut request: v1::SetIssuerRequest) -> Result<v1::SetIssuerResponse, Error> {
        request.request_id = self.request_id_or_new(request.request_id);
        let send = |channel, request| async move { CredentialsClient::new(channel).set_issuer(request).await };
        self.call_confirming_if_asked("Credentials/SetIssuer", request, send).await
    }

    /// Deletes an issuer that has no subjects.
    pub async fn delete_issuer(&self, name: &str) -> Result<v1::DeleteIssuerResponse, Error> {
        let request = v1::DeleteIssuerRequest { name: name.into(), request_id: self.request_id_or_new(Bytes::new()) };
        let send = |channel, request| async move { CredentialsClient::new(channel).delete_issuer(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// All issuers, by name.
    pub async fn list_issuers(&self) -> Result<v1::ListIssuersResponse, Error> {
        let send = |channel, request| async move { CredentialsClient::new(channel).list_issuers(request).await };
        self.call_with_failover(RetryPolicy::Always, v1::ListIssuersRequest {}, send).await
    }

    /// Replaces the public keys of an issuer by this JSON Web Key Set. Only the issuer's refresher may.
    pub async fn set_issuer_keys(&self, name: &str, keys: &str) -> Result<v1::SetIssuerKeysResponse, Error> {
        let request_id = self.request_id_or_new(Bytes::new());
        let request = v1::SetIssuerKeysRequest { name: name.into(), keys: keys.into(), request_id };
        let send = |channel, request| async move { CredentialsClient::new(channel).set_issuer_keys(request).await };
        self.call_with_failover(RetryPolicy::Always, request, send).await
    }

    /// Exchanges this client's token for one that ends after `lifetime`, or after an hour at most: to hand to another program.
    /// The client itself needs no login.
    pub async fn login(&self, lifetime: Option<Duration>) -> Result<LoginToken, Error> {
        let send = |channel, request| async move { CredentialsClient::new(channel).login(request).await };
        let answer = self.call_with_failover(RetryPolicy::Always, v1::LoginRequest { lifetime }, send).await?;
        Ok(LoginToken {
            token: SecretText(Zeroizing::new(answer.token)),
            expire_time: answer.expire_time.unwrap_or_default(),
        })
    }
}
