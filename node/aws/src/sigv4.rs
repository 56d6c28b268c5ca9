//! Signature Version 4: checks the form and the date of a signed request, and builds its string to sign. The service verifies the
//! signature itself, because it holds the secret key.

use crate::reply::ErrorCode::{
    IncompleteSignatureException, InvalidSignatureException, MissingAuthenticationTokenException,
};
use crate::reply::Refusal;
use crate::{AwsRequest, TARGET_HEADER};
use claviger_core::credential::SigV4Request;
use claviger_core::crypto::sha256;
use claviger_core::error::{Error, TokenRefused};
use claviger_core::time::UnixMs;
use claviger_server::PresentedCredential;
use data_encoding::HEXLOWER;
use http::HeaderMap;
use std::time::UNIX_EPOCH;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const DATE_HEADER: &str = "x-amz-date";
const TOKEN_HEADER: &str = "x-amz-security-token";
/// Prefixes of Amazon's long-term and temporary access key IDs. Our IDs begin with `CLAV`.
const AMAZON_ID_PREFIXES: [&str; 2] = ["AKIA", "ASIA"];
const CLOCKS_APART_MS_MAX: u64 = 300_000;
const REGION_BYTES_MAX: usize = 64;

/// A parsed SigV4 request. It does not implement Debug, because it holds a signature and a session token.
pub struct SignedRequest<'a> {
    id: &'a str,
    day: &'a str,
    /// Already validated with [`is_region`].
    pub region: &'a str,
    service: &'a str,
    session_token: Option<&'a str>,
    string_to_sign: String,
    signature: [u8; 32],
}

impl<'a> SignedRequest<'a> {
    /// `request` must be a `POST` to `/` without a query. `service` is `kms` or `sts`.
    pub fn parse(request: &AwsRequest<'a>, service: &'a str, now: UnixMs) -> Result<Self, Refusal> {
        let headers = request.headers;
        let Some(authorization) = single_header(headers, "authorization")? else {
            let message = "the request is not signed: give the client an access key, or a file with a JWT";
            return Err(Refusal::new(MissingAuthenticationTokenException, message));
        };
        let Some(Authorization { credential, signed_headers, signature }) = parse_authorization(authorization) else {
            return Err(incomplete(
                "Authorization must be AWS4-HMAC-SHA256 Credential=..., SignedHeaders=..., Signature=...: SigV4a is not supported",
            ));
        };

        let time = single_header(headers, DATE_HEADER)?.unwrap_or_default();
        let signed_at = parse_time(time).ok_or_else(|| incomplete("X-Amz-Date must have the form 20060102T150405Z"))?;
        let (id, scope) = credential.split_once('/').unwrap_or_default();
        let (day, region) =
            parse_scope(scope, service).filter(|(day, _)| time.get(..8) == Some(*day)).ok_or_else(|| {
                let message =
                    format!("Credential must be ID/DAY/REGION/{service}/aws4_request, with the day of X-Amz-Date");
                Refusal::new(InvalidSignatureException, message)
            })?;
        check_clock(signed_at, now)?;

        let canonical = build_canonical_request(request, signed_headers)?;
        let digest = HEXLOWER.encode(&sha256(&[&canonical]).0);
        let string_to_sign = [ALGORITHM, time, scope, &digest].join("\n");

        // Some clients send an empty token header if their session token variable is empty. Treat that as no token.
        let session_token = single_header(headers, TOKEN_HEADER)?.filter(|token| !token.is_empty());
        Ok(SignedRequest { id, day, region, service, session_token, string_to_sign, signature })
    }

    pub fn to_credential(&self) -> PresentedCredential<'_> {
        let request = SigV4Request {
            scope: [self.day, self.region, self.service],
            string_to_sign: self.string_to_sign.as_bytes(),
            signature: &self.signature,
        };
        PresentedCredential::SigV4 { id: self.id, session_token: self.session_token, request }
    }

    /// Names the likely cause of a bad signature. The message depends only on the request, so it reveals nothing about stored
    /// credentials.
    pub fn explain_refusal(&self, error: Error) -> Refusal {
        if error != TokenRefused::Invalid.into() {
            return error.into();
        }

        let message = match self.session_token {
            _ if AMAZON_ID_PREFIXES.iter().any(|prefix| self.id.starts_with(prefix)) => {
                "the access key is one of Amazon's: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY to a key of Claviger, and unset \
                 AWS_SESSION_TOKEN and AWS_PROFILE"
            }
            Some(token) if token.parse::<u64>().is_err() => {
                "the session token is not one of Claviger's: unset AWS_SESSION_TOKEN, or remove aws_session_token from the profile"
            }
            Some(_) => {
                "the session token does not belong to these keys, or their credential is deleted: with an access key, unset \
                 AWS_SESSION_TOKEN; with a JWT, log in again"
            }
            None => {
                "the access key ID is unknown, the secret access key is wrong, or a proxy has changed the request; \
                     for the access key claviger_ID_SECRET, set AWS_ACCESS_KEY_ID to ID and AWS_SECRET_ACCESS_KEY to \
                     SECRET"
            }
        };
        Refusal { message: message.into(), ..error.into() }
    }
}

/// Returns true if `text` is a valid region or ARN partition. Responses can include such a text without escaping.
pub fn is_region(text: &str) -> bool {
    (1..=REGION_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

fn incomplete(message: impl Into<String>) -> Refusal {
    Refusal::new(IncompleteSignatureException, message)
}

fn single_header<'a>(headers: &'a HeaderMap, name: &'static str) -> Result<Option<&'a str>, Refusal> {
    let mut values = headers.get_all(name).iter();
    match (values.next().map(|value| value.to_str()), values.next()) {
        (None, _) => Ok(None),
        (Some(Ok(text)), None) => Ok(Some(text)),
        _ => Err(incomplete(format!("the header {name} must appear only once and be ASCII"))),
    }
}

/// The parts of the header `Authorization`.
struct Authorization<'a> {
    credential: &'a str,
    signed_headers: &'a str,
    signature: [u8; 32],
}

fn parse_authorization(header: &str) -> Option<Authorization<'_>> {
    let mut credential = None;
    let mut signed_headers = None;
    let mut hex = None;

    for part in header.strip_prefix(ALGORITHM)?.strip_prefix(' ')?.split(',') {
        let (name, value) = part.trim_ascii().split_once('=')?;
        let slot = match name {
            "Credential" => &mut credential,
            "SignedHeaders" => &mut signed_headers,
            "Signature" => &mut hex,
            _ => return None,
        };
        if slot.replace(value).is_some() {
            return None;
        }
    }

    let mut signature = [0; 32];
    let hex = hex.filter(|hex| hex.len() == 2 * signature.len())?;
    HEXLOWER.decode_mut(hex.as_bytes(), &mut signature).ok()?;
    Some(Authorization { credential: credential?, signed_headers: signed_headers?, signature })
}

/// Returns the date and the region of a credential scope.
fn parse_scope<'a>(scope: &'a str, service: &str) -> Option<(&'a str, &'a str)> {
    let day_and_region = scope.strip_suffix("/aws4_request")?.strip_suffix(service)?.strip_suffix('/')?;
    day_and_region.split_once('/').filter(|(_, region)| is_region(region))
}

fn parse_time(text: &str) -> Option<UnixMs> {
    let &[y1, y2, y3, y4, m1, m2, d1, d2, b'T', h1, h2, i1, i2, s1, s2, b'Z'] = text.as_bytes() else { return None };
    let rfc3339 = [y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2, b'T', h1, h2, b':', i1, i2, b':', s1, s2, b'Z'];
    let time = humantime::parse_rfc3339(str::from_utf8(&rfc3339).ok()?).ok()?;
    Some(UnixMs(time.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1_000))
}

/// Fails if the signing time is too far from the node's clock. After this error, some SDKs correct their clock from the response's
/// `Date` header.
fn check_clock(signed_at: UnixMs, now: UnixMs) -> Result<(), Refusal> {
    if signed_at.0.abs_diff(now.0) <= CLOCKS_APART_MS_MAX {
        return Ok(());
    }
    let problem = if signed_at < now { "expired" } else { "not yet current" };
    let message = format!(
        "Signature {problem}: {signed_at} is more than 5 minutes from the node's time, {now}: check both clocks"
    );
    Err(Refusal::new(InvalidSignatureException, message))
}

fn build_canonical_request(request: &AwsRequest<'_>, signed_headers: &str) -> Result<Vec<u8>, Refusal> {
    let headers = request.headers;
    let names = || signed_headers.split(';');

    // Reject duplicate header names: they would let a short request make the node hash a lot of data.
    if !names().is_sorted_by(|a, b| a < b) || signed_headers.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err(incomplete("SignedHeaders must be lowercase, sorted, and free of duplicates"));
    }

    // SigV4 lets a client add its session token after signing. The signature still binds the token, because a different token would
    // give a different secret key.
    for needed in ["host", DATE_HEADER, TARGET_HEADER] {
        if !names().any(|name| name == needed) && (needed == "host" || headers.contains_key(needed)) {
            return Err(incomplete(format!("the header {needed} must be signed")));
        }
    }

    let body_digest = HEXLOWER.encode(&sha256(&[request.body]).0);
    if single_header(headers, "x-amz-content-sha256")?.is_some_and(|claimed| claimed != body_digest) {
        let message = "x-amz-content-sha256 must be the SHA-256 of the body: UNSIGNED-PAYLOAD is not supported";
        return Err(Refusal::new(InvalidSignatureException, message));
    }

    let mut canonical = Vec::with_capacity(512);
    canonical.extend_from_slice(b"POST\n/\n\n");
    for name in names() {
        append_canonical_header(&mut canonical, headers, name)?;
    }

    for part in ["\n", signed_headers, "\n", &body_digest] {
        canonical.extend_from_slice(part.as_bytes());
    }
    Ok(canonical)
}

/// Appends the line `name:value,value`. In a value, each run of white space becomes one space.
fn append_canonical_header(canonical: &mut Vec<u8>, headers: &HeaderMap, name: &str) -> Result<(), Refusal> {
    if !headers.contains_key(name) {
        return Err(incomplete("a header in SignedHeaders is missing: a proxy must pass all of them on unchanged"));
    }

    canonical.extend_from_slice(name.as_bytes());
    for (position, value) in headers.get_all(name).iter().enumerate() {
        canonical.push(if position == 0 { b':' } else { b',' });

        let words = value.as_bytes().split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
        for (index, word) in words.enumerate() {
            if index > 0 {
                canonical.push(b' ');
            }
            canonical.extend_from_slice(word);
        }
    }
    canonical.push(b'\n');
    Ok(())
}
