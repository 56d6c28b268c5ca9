//! Access keys, and the subjects of JWT issuers: `claviger.v1.Credentials`.

use crate::call::Client;
use crate::error::Error;
use claviger_proto::{rpc, v1};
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
    /// The new credential, in the form that [`Client::list_credentials`] returns.
    pub credential: v1::Credential,
    /// The access key's secret, used as AppRole's `secret_id` and as AWS's secret access key. None if the credential is a JWT subject.
    pub secret: Option<SecretText>,
    /// The revision of the change.
    pub revision: u64,
}

impl NewCredential {
    /// Returns the access key's ID and secret, joined into one token. Returns None if the credential is a JWT subject.
    pub fn token(&self) -> Option<SecretText> {
        let join = |secret: &SecretText| ["claviger", &self.credential.id, secret.expose()].join("_");
        self.secret.as_ref().map(|secret| SecretText(Zeroizing::new(join(secret))))
    }
}

/// The answer of [`Client::login`].
#[non_exhaustive]
pub struct LoginToken {
    /// The new token. It authenticates as the same credential as the caller's own token.
    pub token: SecretText,
    /// When the token expires.
    pub expire_time: Timestamp,
}

/// These calls need feature level 7. All of them except [`Client::login`] also need a certificate.
impl Client {
    /// Creates an access key, or a subject of an issuer. Refused as `unapproved` until custodians have approved it. Save the secret:
    /// you can get it again only by repeating the call with the same `request_id`.
    pub async fn create_credential(&self, request: v1::CreateCredentialRequest) -> Result<NewCredential, Error> {
        let v1::CreateCredentialResponse { credential, secret, revision } =
            self.call(rpc::CreateCredential, request).await?;
        let secret = (!secret.is_empty()).then(|| SecretText(Zeroizing::new(secret)));
        Ok(NewCredential { credential: credential.unwrap_or_default(), secret, revision })
    }

    /// Revokes a credential and all its tokens at once, on every node.
    pub async fn delete_credential(&self, id: &str) -> Result<v1::DeleteCredentialResponse, Error> {
        self.call(rpc::DeleteCredential, v1::DeleteCredentialRequest { id: id.into(), ..Default::default() }).await
    }

    /// One page of all credentials, without their secrets.
    pub async fn list_credentials(
        &self,
        request: v1::ListCredentialsRequest,
    ) -> Result<v1::ListCredentialsResponse, Error> {
        self.call(rpc::ListCredentials, request).await
    }

    /// Creates an issuer of JWTs, or replaces its settings. Refused as `unapproved` until custodians have approved it.
    pub async fn set_issuer(&self, request: v1::SetIssuerRequest) -> Result<v1::SetIssuerResponse, Error> {
        self.call(rpc::SetIssuer, request).await
    }

    /// Deletes an issuer that has no subjects.
    pub async fn delete_issuer(&self, name: &str) -> Result<v1::DeleteIssuerResponse, Error> {
        self.call(rpc::DeleteIssuer, v1::DeleteIssuerRequest { name: name.into(), ..Default::default() }).await
    }

    /// All issuers, by name.
    pub async fn list_issuers(&self) -> Result<v1::ListIssuersResponse, Error> {
        self.call(rpc::ListIssuers, v1::ListIssuersRequest {}).await
    }

    /// Replaces the public keys of an issuer with this JSON Web Key Set. Only the identity that is set as the issuer's refresher may call
    /// this.
    pub async fn set_issuer_keys(&self, name: &str, keys: &str) -> Result<v1::SetIssuerKeysResponse, Error> {
        let request = v1::SetIssuerKeysRequest { name: name.into(), keys: keys.into(), ..Default::default() };
        self.call(rpc::SetIssuerKeys, request).await
    }

    /// Exchanges this client's token for a short-lived token that you can hand to another program. The new token expires after
    /// `lifetime`, but lasts no longer than an hour. This client does not need to log in to make its own calls.
    pub async fn login(&self, lifetime: Option<Duration>) -> Result<LoginToken, Error> {
        let answer = self.call(rpc::Login, v1::LoginRequest { lifetime }).await?;
        Ok(LoginToken {
            token: SecretText(Zeroizing::new(answer.token)),
            expire_time: answer.expire_time.unwrap_or_default(),
        })
    }
}
