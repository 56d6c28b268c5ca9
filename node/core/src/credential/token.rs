//! The secret of a credential, and the proofs that are made from it: access keys, login tokens and AWS's signatures.

use super::CredentialId;
use crate::codec::{Malformed, Reader};
use crate::crypto::{constant_time_eq, hmac_sha256_with_any_key as hmac};
use crate::drbg::Fresh;
use crate::secret::{Secret, SecretBytes};
use data_encoding::BASE32_NOPAD;

pub const TOKEN_BYTES_MAX: usize = 8 << 10;
/// Maximum lifetime of a login token, unless its access key sets its own login lifetime.
pub const LOGIN_MS_MAX: u64 = 3_600_000;

const TOKEN_PREFIX: &str = "claviger_";
/// A secret or a MAC has 200 bits. That is 40 characters of base32, the length of an AWS secret key.
const SECRET_BYTES: usize = 25;
const SECRET_CHARS: usize = 40;
const LOGIN_DOMAIN: &[u8] = b"claviger/v1/login-token\0";
const AWS_SESSION_DOMAIN: &[u8] = b"claviger/v1/aws-session\0";

/// The parts of a request that AWS Signature Version 4 checks.
#[derive(Clone, Copy)]
pub struct SigV4Request<'a> {
    /// Date, region and service.
    pub scope: [&'a str; 3],
    pub string_to_sign: &'a [u8],
    /// Decoded from hexadecimal.
    pub signature: &'a [u8],
}

/// A token in Claviger's own format, split into its parts. The token has not been verified yet.
#[derive(Clone, Copy)]
pub enum OwnToken<'a> {
    /// `claviger_ID_SECRET`.
    AccessKey { id: CredentialId, secret: &'a str },
    /// `claviger_ID_END_MAC`. `end` is in seconds since 1970.
    Login { id: CredentialId, end: u64, mac: &'a str },
}

impl<'a> OwnToken<'a> {
    pub fn parse(token: &'a str) -> Option<Self> {
        let (id, rest) = token.strip_prefix(TOKEN_PREFIX)?.split_once('_')?;
        let id = id.parse().ok()?;
        Some(match rest.split_once('_') {
            None => OwnToken::AccessKey { id, secret: rest },
            Some((end, mac)) => OwnToken::Login { id, end: end.parse().ok()?, mac },
        })
    }
}

/// The secret of a credential, as 40 characters of base32.
pub struct CredentialSecret(pub(super) Secret<SECRET_CHARS>);

impl CredentialSecret {
    pub fn from_fresh(draw: Fresh<SECRET_BYTES>) -> Self {
        CredentialSecret::encode(Secret::from_fresh(draw).expose())
    }

    fn encode(bytes: &[u8]) -> Self {
        CredentialSecret(Secret::filled_by(|text| BASE32_NOPAD.encode_mut(&bytes[..SECRET_BYTES], text)))
    }

    pub(super) fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Secret::copy_from(r.raw(SECRET_CHARS)?).map(CredentialSecret).ok_or(Malformed::Short)
    }

    /// Returns the secret, to be sent to the holder of the credential.
    pub fn to_secret_bytes(&self) -> SecretBytes {
        SecretBytes::from_vec(self.0.expose().to_vec())
    }

    pub fn matches(&self, presented: &str) -> bool {
        constant_time_eq(self.0.expose(), presented.as_bytes())
    }

    fn derive(&self, domain: &[u8], end: u64) -> CredentialSecret {
        CredentialSecret::encode(&hmac(self.0.expose(), &[domain, &end.to_be_bytes()]).expose()[..])
    }

    /// A login token that ends at `end`, in seconds since 1970.
    pub fn make_login_token(&self, id: CredentialId, end: u64) -> SecretBytes {
        let head = format!("{TOKEN_PREFIX}{id}_{end}_");
        let mac = self.derive(LOGIN_DOMAIN, end);
        SecretBytes::from_vec([head.as_bytes(), mac.0.expose()].concat())
    }

    pub fn verify_login_mac(&self, end: u64, mac: &str) -> bool {
        self.derive(LOGIN_DOMAIN, end).matches(mac)
    }

    /// The secret key of an AWS session that ends at `end`, in seconds since 1970.
    pub fn derive_aws_session_secret(&self, end: u64) -> CredentialSecret {
        self.derive(AWS_SESSION_DOMAIN, end)
    }

    pub fn verify_sigv4(&self, request: &SigV4Request<'_>) -> bool {
        let first_key = SecretBytes::from_vec([b"AWS4".as_slice(), self.0.expose()].concat());
        let [date, region, service] = request.scope.map(str::as_bytes);
        let steps = [region, service, b"aws4_request", request.string_to_sign];
        let signature =
            steps.into_iter().fold(hmac(first_key.expose(), &[date]), |key, step| hmac(key.expose(), &[step]));
        constant_time_eq(signature.expose(), request.signature)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret_from(text: &str) -> CredentialSecret {
        CredentialSecret(Secret::copy_from(text.as_bytes()).unwrap())
    }

    /// The example in AWS's guide to Signature Version 4.
    #[test]
    fn sigv4_accepts_the_example_of_aws_and_no_other_scope() {
        let secret = secret_from("wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY");
        let signature = hex::decode("5d672d79c15b13162d9279b0855cfba6789a8edb4c82c400e06b5924a6f2b5d7").unwrap();
        let string_to_sign = b"AWS4-HMAC-SHA256\n20150830T123600Z\n20150830/us-east-1/iam/aws4_request\n\
            f536975d06c0309214f805bb90ccff089219ecd68b2577efef23edd43b7e1a59";
        let request = SigV4Request { scope: ["20150830", "us-east-1", "iam"], string_to_sign, signature: &signature };
        assert!(secret.verify_sigv4(&request));
        assert!(!secret.verify_sigv4(&SigV4Request { scope: ["20150830", "us-east-1", "kms"], ..request }));
        assert!(!secret.verify_sigv4(&SigV4Request { signature: &[], ..request }));
        assert!(!secret.derive_aws_session_secret(1).verify_sigv4(&request));
    }

    /// The MAC is from Python's `hmac` and `base64`, by `docs/formats.md`.
    #[test]
    fn login_token_has_its_documented_form_and_binds_its_end() {
        let (secret, id) = (secret_from(&"A".repeat(40)), CredentialId([0; 10]));
        let token = String::from_utf8(secret.make_login_token(id, 1_800_000_000).expose_owned()).unwrap();
        assert_eq!(token, "claviger_CLAVAAAAAAAAAAAAAAAA_1800000000_MUH5CYADQOSBNQKCUXEQUUQS2XO7G36DKUIQMUED");
        let Some(OwnToken::Login { id: parsed, end, mac }) = OwnToken::parse(&token) else { panic!("{token}") };
        assert!(parsed == id && secret.verify_login_mac(end, mac));
        assert!(!secret.verify_login_mac(end + 1, mac) && !secret.matches(mac));
        assert!(!secret.derive_aws_session_secret(end).matches(mac));
    }
}
