//! Credentials for programs that have no certificate. A credential is either an access key or the subject of a JWT issuer.

mod issuer;
pub mod jws;
mod token;

pub use issuer::{
    AUDIENCES_MAX, ISSUER_KEYS_MAX, ISSUERS_MAX, Issuer, IssuerKey, IssuerKeyType, Issuers, JWT_AGE_MS_DEFAULT,
};
pub use token::{CredentialSecret, LOGIN_MS_MAX, OwnToken, SigV4Request, TOKEN_BYTES_MAX};

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::sha256;
use crate::error::InvalidRequest;
use crate::name::{BadName, Identity, KeyHash, Segment};
use crate::secret::SecretBytes;
use crate::spiffe::SpiffeId;
use crate::time::{DAY_MS, UnixMs};
use data_encoding::BASE32_NOPAD;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::{fmt, str::FromStr};

pub const CREDENTIALS_MAX: usize = 4_096;
/// Maximum number of credentials for one subject. Checking a JWT that is not cached costs this many record reads, one per slot.
pub const SUBJECT_SLOTS: u8 = 32;
pub const ACCESS_KEY_LIFETIME_MS_DEFAULT: u64 = 90 * DAY_MS;
pub const LIFETIME_MS_MAX: u64 = 36_525 * DAY_MS;
/// The allowed lifetimes of a login token. The upper limit equals Vault's default, and is meant for programs that log in only once.
pub const LOGIN_LIFETIME_MS: RangeInclusive<u64> = 1_000..=32 * DAY_MS;
const CLAIMS_MAX: usize = 8;
/// Longest name or value of a claim.
const CLAIM_BYTES_MAX: usize = 512;

const FORMAT: u16 = 1;
const FORMAT_WITH_NESTED_CLAIMS: u16 = 2;
/// Format of a credential with its own login lifetime. Only access keys use it, and they have no claims.
const FORMAT_WITH_LOGIN_LIFETIME: u16 = 3;
const ID_PREFIX: &str = "CLAV";
const KEY_HASH_DOMAIN: &[u8] = b"claviger/v1/credential\0";

/// Displayed as `CLAV` and 16 characters of base32, which AWS tools accept as an access key id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CredentialId(pub [u8; 10]);

impl CredentialId {
    /// Identifies the credential in audit records, denials and limits, in the same way as a key hash identifies a certificate.
    pub fn key_hash(&self) -> KeyHash {
        KeyHash(sha256(&[KEY_HASH_DOMAIN, &self.0]).0)
    }
}

impl fmt::Display for CredentialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{ID_PREFIX}{}", BASE32_NOPAD.encode_display(&self.0))
    }
}

impl fmt::Debug for CredentialId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for CredentialId {
    type Err = BadName;
    fn from_str(text: &str) -> Result<Self, BadName> {
        const BAD: BadName = BadName("a credential id, which is CLAV and 16 capital letters or digits");
        let encoded = text.strip_prefix(ID_PREFIX).filter(|rest| rest.len() == 16).ok_or(BAD)?;
        let mut id = [0; 10];
        BASE32_NOPAD.decode_mut(encoded.as_bytes(), &mut id).map_err(|_| BAD)?;
        Ok(CredentialId(id))
    }
}

impl Canonical for CredentialId {
    fn write(&self, w: &mut Writer) {
        w.raw(&self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        r.array().map(CredentialId)
    }
}

/// Describes the JWTs that authenticate as a credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    pub issuer: Segment,
    /// The value of the issuer's subject claim.
    pub value: String,
    /// Further claims that must have these values. [`Credential::has_nested_claims`] says how they are looked up.
    pub claims: BTreeMap<String, String>,
}

impl Subject {
    pub fn validate(&self) -> Result<(), InvalidRequest> {
        if self.claims.len() > CLAIMS_MAX {
            return Err(InvalidRequest::TooManyInRequest(
                "there are too many claims; a credential can require up to 8",
            ));
        }

        check_claim_text("subject", &self.value)?;
        if self.claims.values().chain([&self.value]).any(|value| value.contains('*')) {
            return Err(InvalidRequest::BadField(
                "subject",
                "contains a *, but values must match exactly, so no patterns are allowed",
            ));
        }

        let has_bad_escape = |pointer: &String| pointer.split('~').skip(1).any(|rest| !rest.starts_with(['0', '1']));
        if self.pointers().any(has_bad_escape) {
            return Err(InvalidRequest::BadField("claims", "has a bad JSON pointer: write ~0 for a ~, and ~1 for a /"));
        }
        self.claims.iter().flat_map(|(name, value)| [name, value]).try_for_each(|text| check_claim_text("claims", text))
    }

    /// The names of claims that are JSON pointers (RFC 6901).
    pub fn pointers(&self) -> impl Iterator<Item = &String> {
        self.claims.keys().filter(|name| name.starts_with('/'))
    }

    /// True if this subject requires all claims that `other` requires, and at least one more.
    pub fn is_narrower_than(&self, other: &Subject) -> bool {
        self.claims.len() > other.claims.len()
            && other.claims.iter().all(|(name, value)| self.claims.get(name) == Some(value))
    }
}

/// Refuses characters that hide or reorder other characters, because custodians must be able to read exactly what they approve.
fn check_claim_text(field: &'static str, text: &str) -> Result<(), InvalidRequest> {
    if text.len() > CLAIM_BYTES_MAX {
        return Err(InvalidRequest::FieldTooLong(field, CLAIM_BYTES_MAX));
    }
    if text.is_empty() || text.trim() != text || text.chars().any(char::is_control) {
        return Err(InvalidRequest::BadField(field, "must be text without control characters or spaces at its ends"));
    }
    Ok(())
}

fn read_claim_text(r: &mut Reader<'_>) -> Result<String, Malformed> {
    r.text(CLAIM_BYTES_MAX).map(str::to_owned)
}

impl Canonical for Subject {
    fn write(&self, w: &mut Writer) {
        self.issuer.write(w);
        w.len_prefixed(self.value.as_bytes()).u8(self.claims.len() as u8);
        for (name, value) in &self.claims {
            w.len_prefixed(name.as_bytes()).len_prefixed(value.as_bytes());
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let issuer = Segment::read(r)?;
        let value = read_claim_text(r)?;
        let claims: Vec<(String, String)> =
            (0..r.u8()?).map(|_| Ok((read_claim_text(r)?, read_claim_text(r)?))).collect::<Result<_, Malformed>>()?;

        if claims.len() > CLAIMS_MAX || !claims.is_sorted_by(|(a, _), (b, _)| a < b) {
            return Err(Malformed::Invalid("a credential has too many claims, or they are not sorted"));
        }
        Ok(Subject { issuer, value, claims: claims.into_iter().collect() })
    }
}

/// A credential without its secret. It never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credential {
    pub id: CredentialId,
    /// The identity that the credential authenticates as. The credential has this identity's grants.
    pub identity: SpiffeId,
    /// In the AWS KMS API, the tenant to use for names that contain no account.
    pub tenant: Option<Segment>,
    /// The JWTs that authenticate as this credential. None if the credential is an access key.
    pub subject: Option<Subject>,
    /// If true, the name of a required claim may be a JSON pointer, and a claim that is a list matches if it contains the required
    /// value. False for credentials that were created before feature level 8, because they must not accept more JWTs than custodians
    /// approved.
    pub has_nested_claims: bool,
    pub expires: Option<UnixMs>,
    pub created_by: Identity,
    pub created: UnixMs,
    /// The maximum lifetime of this access key's login tokens. Only an access key can set it.
    pub login_lifetime_ms: Option<u64>,
}

impl Credential {
    /// Returns the maximum lifetime of a login token, which is also the default lifetime.
    pub fn login_ms_max(&self) -> u64 {
        self.login_lifetime_ms.unwrap_or(LOGIN_MS_MAX)
    }

    fn format(&self) -> u16 {
        if self.login_lifetime_ms.is_some() {
            FORMAT_WITH_LOGIN_LIFETIME
        } else if self.has_nested_claims {
            FORMAT_WITH_NESTED_CLAIMS
        } else {
            FORMAT
        }
    }
}

impl Canonical for Credential {
    fn write(&self, w: &mut Writer) {
        self.id.write(w.u16(self.format()));
        self.identity.write(w);
        w.option(self.tenant.as_ref()).option(self.subject.as_ref()).option(self.expires.as_ref());
        self.created_by.write(w);
        self.created.write(w);
        if let Some(lifetime_ms) = self.login_lifetime_ms {
            w.u64(lifetime_ms);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let format = r.u16()?;
        if !(FORMAT..=FORMAT_WITH_LOGIN_LIFETIME).contains(&format) {
            return Err(Malformed::Unknown("a credential has an unknown format"));
        }

        Ok(Credential {
            id: CredentialId::read(r)?,
            identity: SpiffeId::read(r)?,
            tenant: r.option()?,
            subject: r.option()?,
            has_nested_claims: format == FORMAT_WITH_NESTED_CLAIMS,
            expires: r.option()?,
            created_by: Identity::read(r)?,
            created: UnixMs::read(r)?,
            login_lifetime_ms: (format == FORMAT_WITH_LOGIN_LIFETIME).then(|| r.u64()).transpose()?,
        })
    }
}

/// The plaintext of a credential's record. It holds the secret itself instead of a hash, because the secret is needed to verify
/// AWS request signatures.
pub struct CredentialRecord {
    pub credential: Credential,
    pub secret: CredentialSecret,
}

impl CredentialRecord {
    /// The buffer never grows, so it leaves no copy of the secret behind.
    pub fn to_plaintext(&self) -> SecretBytes {
        SecretBytes::from_vec([&self.credential.to_bytes()[..], self.secret.0.expose()].concat())
    }
}

impl Canonical for CredentialRecord {
    fn write(&self, w: &mut Writer) {
        w.raw(self.to_plaintext().expose());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(CredentialRecord { credential: Credential::read(r)?, secret: CredentialSecret::read(r)? })
    }
}

/// The day on which a credential was last used, in days since 1970. The day has its own record, because a change to the
/// credential's record would end the caller's open streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CredentialUse(pub u32);

impl CredentialUse {
    pub fn start_of_day(self) -> UnixMs {
        UnixMs(u64::from(self.0) * DAY_MS)
    }
}

impl Canonical for CredentialUse {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u32(self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? == FORMAT {
            r.u32().map(CredentialUse)
        } else {
            Err(Malformed::Unknown("the last use of a credential has an unknown format"))
        }
    }
}
