//! Parses a JWT (RFC 7519), and checks its signature and claims against the stored issuers. The header's `jku`, `jwk` and `x5u` are
//! never read.

use claviger_core::credential::{Credential, Issuer, Issuers, jws};
use claviger_core::error::TokenRefused;
use claviger_core::time::UnixMs;
use data_encoding::BASE64URL_NOPAD;
use serde_json::{Map, Value};

/// How far the clocks of an issuer and of a node may differ.
pub(super) const LEEWAY_MS: u64 = 60_000;

type JsonObject = Map<String, Value>;

/// A JWT with a valid signature.
pub(super) struct SignedJwt<'a> {
    pub issuer: &'a Issuer,
    claims: JsonObject,
}

/// The period in which a JWT is accepted, including the leeway.
#[derive(Clone, Copy)]
pub(super) struct JwtValidity {
    not_before: UnixMs,
    expires: UnixMs,
    /// The time at which the JWT becomes too old, computed from its `iat` and the issuer's maximum age.
    too_old_at: UnixMs,
    /// A JWT without `iat` is refused before this time, because its remaining lifetime still exceeds the issuer's maximum age.
    too_long_lived_until: UnixMs,
}

impl JwtValidity {
    /// Returns the time at which the JWT stops being accepted.
    pub fn check(&self, now: UnixMs) -> Result<UnixMs, TokenRefused> {
        if now >= self.expires {
            Err(TokenRefused::Expired)
        } else if now < self.not_before {
            Err(TokenRefused::NotYetValid)
        } else if now >= self.too_old_at || now < self.too_long_lived_until {
            Err(TokenRefused::TooOld)
        } else {
            Ok(self.expires.min(self.too_old_at))
        }
    }
}

pub(super) fn verify_signature<'a>(token: &str, issuers: &'a Issuers) -> Result<SignedJwt<'a>, TokenRefused> {
    let decode = |part: &str| BASE64URL_NOPAD.decode(part.as_bytes()).map_err(|_| TokenRefused::Malformed);
    let parse = |part: &str| serde_json::from_slice::<JsonObject>(&decode(part)?).map_err(|_| TokenRefused::Malformed);

    let (message, signature) = token.rsplit_once('.').ok_or(TokenRefused::Malformed)?;
    let (header, claims) = message.split_once('.').ok_or(TokenRefused::Malformed)?;
    let header = parse(header)?;
    let claims = parse(claims)?;
    let signature = decode(signature)?;

    let key_id = text_member(&header, "kid");
    if key_id.is_empty() || header.contains_key("crit") || !claims.contains_key("exp") {
        return Err(TokenRefused::UnsupportedJwt);
    }

    let (issuer, key) = issuers.find_key(text_member(&claims, "iss"), key_id).ok_or(TokenRefused::Invalid)?;
    let is_signed = jws::verify(key, text_member(&header, "alg"), message.as_bytes(), &signature);
    if is_signed { Ok(SignedJwt { issuer, claims }) } else { Err(TokenRefused::Invalid) }
}

/// Returns an empty string if the member is absent or is not a string.
pub(super) fn text_member<'a>(object: &'a JsonObject, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap_or_default()
}

impl SignedJwt<'_> {
    pub fn validity(&self) -> Result<JwtValidity, TokenRefused> {
        // The cast saturates.
        let to_time = |seconds: &Value| seconds.as_f64().map(|seconds| UnixMs((seconds * 1e3) as u64));
        let time =
            |name| self.claims.get(name).map(|seconds| to_time(seconds).ok_or(TokenRefused::Malformed)).transpose();

        let expires = time("exp")?.ok_or(TokenRefused::UnsupportedJwt)?;
        let issued = time("iat")?;
        let age_ms = self.issuer.age_ms_max.saturating_add(LEEWAY_MS);

        Ok(JwtValidity {
            // Also refuse the JWT before its `iat`, because an `iat` in the future would bypass the maximum age.
            not_before: UnixMs(time("nbf")?.max(issued).map_or(0, |start| start.0.saturating_sub(LEEWAY_MS))),
            expires: expires.plus_ms(LEEWAY_MS),
            too_old_at: issued.map_or(UnixMs(u64::MAX), |issued| issued.plus_ms(self.issuer.age_ms_max)),
            too_long_lived_until: UnixMs(if issued.is_some() { 0 } else { expires.0.saturating_sub(age_ms) }),
        })
    }

    pub fn check_audience(&self) -> Result<(), TokenRefused> {
        let is_listed = |audience: &Value| self.issuer.audiences.iter().any(|listed| audience == listed);
        let has_listed = match self.claims.get("aud") {
            Some(Value::Array(audiences)) => audiences.iter().any(is_listed),
            audience => audience.is_some_and(is_listed),
        };
        if has_listed { Ok(()) } else { Err(TokenRefused::OtherAudience) }
    }

    pub fn subject_value(&self) -> Result<String, TokenRefused> {
        self.claims.get(&self.issuer.subject_claim).and_then(claim_as_text).ok_or(TokenRefused::UnknownSubject)
    }

    /// Returns the index in `all` of the credential that the JWT matches. On failure, the error holds the index of the closest match,
    /// if there is one.
    ///
    /// This function ignores whether a credential has expired or is denied. Otherwise a JWT whose own credential is no longer valid would
    /// fall back to a broader credential.
    pub fn select_credential(&self, all: &[&Credential]) -> Result<usize, (Option<usize>, TokenRefused)> {
        let missing: Vec<usize> = all.iter().map(|one| self.count_missing_claims(one)).collect();
        let matching: Vec<usize> = (0..all.len()).filter(|index| missing[*index] == 0).collect();
        let is_narrower = |one: usize, other: usize| {
            all[one].subject.as_ref().zip(all[other].subject.as_ref()).is_some_and(|(a, b)| a.is_narrower_than(b))
        };
        let is_narrowest = |index: &usize| !matching.iter().any(|other| is_narrower(*other, *index));

        match matching.iter().copied().filter(is_narrowest).collect::<Vec<_>>()[..] {
            [] if all.is_empty() => Err((None, TokenRefused::UnknownSubject)),
            [] => Err(((0..all.len()).min_by_key(|index| missing[*index]), TokenRefused::OtherClaims)),
            [only] => Ok(only),
            // A credential created before feature level 8 is always first in the list, and still takes precedence for the JWTs that it
            // matches.
            [first, ..] if !all[first].has_nested_claims => Ok(first),
            [first, ..] => Err((Some(first), TokenRefused::Ambiguous)),
        }
    }

    fn count_missing_claims(&self, credential: &Credential) -> usize {
        let required = credential.subject.iter().flat_map(|subject| &subject.claims);
        required.filter(|(name, value)| !self.has_claim(name, value, credential.has_nested_claims)).count()
    }

    fn has_claim(&self, name: &str, wanted: &str, is_nested: bool) -> bool {
        let is_wanted = |claim: &Value| claim_as_text(claim).is_some_and(|text| text == wanted);
        let claim = match name.strip_prefix('/').filter(|_| is_nested) {
            Some(pointer) => {
                let (first, rest) = pointer.split_at(pointer.find('/').unwrap_or(pointer.len()));
                self.claims.get(&first.replace("~1", "/").replace("~0", "~")).and_then(|claim| claim.pointer(rest))
            }
            None => self.claims.get(name),
        };

        match claim {
            Some(Value::Array(members)) => is_nested && members.iter().any(is_wanted),
            claim => claim.is_some_and(is_wanted),
        }
    }
}

/// Converts integers and booleans to text, because issuers differ in how they write ids and flags.
fn claim_as_text(claim: &Value) -> Option<String> {
    match claim {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) if !number.is_f64() => Some(number.to_string()),
        Value::Bool(flag) => Some(flag.to_string()),
        _ => None,
    }
}
