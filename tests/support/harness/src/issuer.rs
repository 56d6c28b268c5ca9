//! An issuer of JWTs, in the shape of a Kubernetes cluster's tokens for service accounts: RS256, about 1,000 bytes.

use crate::cluster::ProcessCluster;
use crate::error::{ErrorContext, Result};
use crate::tokens::{CreatedCredential, call_with_approvals, create_credential};
use claviger_proto::v1::{CreateCredentialRequest, Issuer, SetIssuerRequest, Subject};
use data_encoding::BASE64URL_NOPAD;
use rcgen::{KeyPair, PKCS_RSA_SHA256, SigningKey};
use serde_json::{Value, json};
use std::time::{SystemTime, UNIX_EPOCH};

/// The claim `iss` of its JWTs.
pub const ISS: &str = "https://kubernetes.default.svc.cluster.local";
/// The claim `aud` of its JWTs.
pub const AUDIENCE: &str = "claviger";
/// In the DER of an RSA public key of 2,048 bits, the modulus follows two headers and a zero (RFC 8017, A.1.1).
const MODULUS_RANGE: std::ops::Range<usize> = 9..265;

/// An issuer with one key, which is only in memory.
pub struct TestIssuer {
    name: String,
    key: KeyPair,
    kid: String,
}

impl TestIssuer {
    /// Draws a key. The cluster will know the issuer as `name`.
    pub fn generate(name: &str) -> Result<TestIssuer> {
        let key = KeyPair::generate_for(&PKCS_RSA_SHA256)?;
        let kid = BASE64URL_NOPAD.encode(&key.public_key_raw()[MODULUS_RANGE][..32]);
        Ok(TestIssuer { name: name.into(), key, kid })
    }

    /// Its public key, as a JSON Web Key Set.
    pub fn key_set(&self) -> String {
        let modulus = BASE64URL_NOPAD.encode(&self.key.public_key_raw()[MODULUS_RANGE]);
        let key = json!({ "use": "sig", "kty": "RSA", "kid": self.kid, "alg": "RS256", "n": modulus, "e": "AQAB" });
        json!({ "keys": [key] }).to_string()
    }

    /// Stores the issuer in the cluster, and creates the credential through which `subject` acts as `identity`.
    pub async fn register_with_subject(
        &self,
        cluster: &ProcessCluster,
        subject: &str,
        identity: &str,
    ) -> Result<CreatedCredential> {
        let (name, audiences) = (self.name.clone(), vec![AUDIENCE.into()]);
        let issuer = Some(Issuer { name, iss: ISS.into(), audiences, ..Default::default() });
        let stored = call_with_approvals(cluster, async |connection, request_id| {
            let request =
                SetIssuerRequest { issuer: issuer.clone(), keys: self.key_set(), request_id: request_id.into() };
            connection.credentials().set_issuer(request).await
        });
        stored.await?;
        let subject = Some(Subject { issuer: self.name.clone(), value: subject.into(), ..Default::default() });
        let request = CreateCredentialRequest { identity: identity.into(), subject, ..Default::default() };
        create_credential(cluster, request).await
    }

    /// Signs a JWT for `subject` that is valid for an hour.
    pub fn sign_jwt(&self, subject: &str) -> Result<String> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock")?.as_secs();
        let uid = "7d3f2c1e-5b8a-4e69-9c04-1a2b3c4d5e6f";
        let object = |name: &str| json!({ "name": name, "uid": uid });
        let pod = json!({
            "namespace": "shop", "node": object("worker-1"), "pod": object("app-6d4cf56db6-x7k2p"), "serviceaccount": object("app"),
        });
        let claims = json!({
            "aud": [AUDIENCE], "exp": now + 3_600, "iat": now, "iss": ISS, "jti": uid, "kubernetes.io": pod, "nbf": now, "sub": subject,
        });
        let encode = |part: Value| BASE64URL_NOPAD.encode(part.to_string().as_bytes());
        let signed = format!("{}.{}", encode(json!({ "alg": "RS256", "kid": self.kid })), encode(claims));
        Ok(format!("{signed}.{}", BASE64URL_NOPAD.encode(&self.key.sign(signed.as_bytes())?)))
    }
}
