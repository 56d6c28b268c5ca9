//! Issuers of JWTs, with their public keys. Nodes fetch nothing: the keys are part of the replicated state.

use super::{FORMAT, LIFETIME_MS_MAX, check_claim_text, read_claim_text};
use crate::codec::{Canonical, Malformed, Reader, Writer, labeled_enum};
use crate::credential::jws;
use crate::error::InvalidRequest;
use crate::feature_level::FeatureLevel;
use crate::name::Segment;
use crate::record::{RECORD_BYTES_MAX, RecordKey, Table};
use crate::spiffe::SpiffeId;

pub const ISSUERS_MAX: usize = 32;
pub const ISSUER_KEYS_MAX: usize = 64;
const ISSUER_KEYS_MAX_AT_LEVEL_7: usize = 16;
/// Maximum encoded size of all issuers. They are stored in one record, which must also have room for the encryption overhead.
const ISSUERS_BYTES_MAX: usize = RECORD_BYTES_MAX - 1_024;
pub const AUDIENCES_MAX: usize = 8;
/// The default maximum age of a JWT. A Kubernetes pod's default token is valid for a year, but the kubelet replaces it within 24 hours.
pub const JWT_AGE_MS_DEFAULT: u64 = 25 * 3_600_000;
const KEY_ID_BYTES_MAX: usize = 256;
/// Maximum length of a public key, in bytes. It fits the modulus of an 8,192-bit RSA key.
const PUBLIC_BYTES_MAX: usize = 1_024;
const EXPONENT_BYTES_MAX: usize = 4;

labeled_enum! {
    IssuerKeyType {
        Rsa = 1 "RSA",
        P256 = 2 "P-256",
        P384 = 3 "P-384",
        Ed25519 = 4 "Ed25519",
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IssuerKey {
    /// Its `kid`.
    pub id: String,
    pub key_type: IssuerKeyType,
    /// The key's `alg`. If it is empty, the key may be used with every algorithm that its key type allows.
    pub algorithm: String,
    /// The public key: the modulus for RSA, the uncompressed point for ECDSA, or 32 bytes for Ed25519.
    pub public: Vec<u8>,
    /// Empty except for RSA.
    pub exponent: Vec<u8>,
}

impl IssuerKey {
    pub fn is_valid_id(id: &str) -> bool {
        (1..=KEY_ID_BYTES_MAX).contains(&id.len()) && !id.chars().any(char::is_control)
    }

    pub fn validate(&self) -> Result<(), InvalidRequest> {
        let bad = |reason| Err(InvalidRequest::BadField("keys", reason));
        if !IssuerKey::is_valid_id(&self.id) {
            return bad(
                "has a signing key whose `kid` is missing or invalid; it must be 1 to 256 printable characters",
            );
        }
        if self.exponent.len() > EXPONENT_BYTES_MAX || !jws::is_usable_key(self) {
            return bad(
                "has a damaged key, an RSA key outside 2,048 to 8,192 bits, or an `alg` that does not fit its key",
            );
        }
        Ok(())
    }
}

impl Canonical for IssuerKey {
    fn write(&self, w: &mut Writer) {
        self.key_type.write(w.len_prefixed(self.id.as_bytes()));
        w.len_prefixed(self.algorithm.as_bytes()).len_prefixed(&self.public).len_prefixed(&self.exponent);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(IssuerKey {
            id: r.text(KEY_ID_BYTES_MAX)?.to_owned(),
            key_type: IssuerKeyType::read(r)?,
            algorithm: read_claim_text(r)?,
            public: r.len_prefixed(PUBLIC_BYTES_MAX)?.to_vec(),
            exponent: r.len_prefixed(EXPONENT_BYTES_MAX)?.to_vec(),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issuer {
    pub name: Segment,
    /// The `iss` claim of the issuer's JWTs. If empty, a JWT may have any `iss` or none.
    pub iss: String,
    pub audiences: Vec<String>,
    pub subject_claim: String,
    /// The maximum age of a JWT, measured from its `iat` claim. Older JWTs are refused.
    pub age_ms_max: u64,
    /// The identity that may replace the keys. If None, the keys are pinned.
    pub refresher: Option<SpiffeId>,
    /// Sorted by id.
    pub keys: Vec<IssuerKey>,
}

impl Issuer {
    /// Returns the maximum number of keys per issuer. The limit depends on the feature level, because all members must be able to read
    /// the record.
    pub fn keys_max(level: FeatureLevel) -> usize {
        if level >= FeatureLevel::NESTED_CLAIMS { ISSUER_KEYS_MAX } else { ISSUER_KEYS_MAX_AT_LEVEL_7 }
    }

    pub fn validate(&self) -> Result<(), InvalidRequest> {
        let bad = |field, reason| Err(InvalidRequest::BadField(field, reason));

        if !self.iss.is_empty() {
            check_claim_text("iss", &self.iss)?;
        }
        if !(1..=AUDIENCES_MAX).contains(&self.audiences.len()) {
            return bad("audiences", "must have 1 to 8 entries");
        }
        for audience in &self.audiences {
            check_claim_text("audiences", audience)?;
        }
        check_claim_text("subject_claim", &self.subject_claim)?;
        if !(1..=LIFETIME_MS_MAX).contains(&self.age_ms_max) {
            return bad("max_age", "must be more than 0 and up to 100 years");
        }

        if self.keys.is_empty() && self.refresher.is_none() {
            return bad("keys", "must be given for an issuer without a refresher");
        }
        if self.keys.len() > ISSUER_KEYS_MAX {
            return Err(InvalidRequest::TooManyInRequest(
                "there are too many signing keys; an issuer can have up to 64",
            ));
        }
        if !self.keys.is_sorted_by(|a, b| a.id < b.id) {
            return bad("keys", "has two signing keys with the same `kid`");
        }
        self.keys.iter().try_for_each(IssuerKey::validate)
    }

    pub fn find_key(&self, id: &str) -> Option<&IssuerKey> {
        self.keys.iter().find(|key| key.id == id)
    }
}

impl Canonical for Issuer {
    fn write(&self, w: &mut Writer) {
        self.name.write(w);
        w.len_prefixed(self.iss.as_bytes()).u8(self.audiences.len() as u8);
        for audience in &self.audiences {
            w.len_prefixed(audience.as_bytes());
        }
        w.len_prefixed(self.subject_claim.as_bytes()).u64(self.age_ms_max);
        w.option(self.refresher.as_ref()).list(&self.keys);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Issuer {
            name: Segment::read(r)?,
            iss: read_claim_text(r)?,
            audiences: (0..r.u8()?).map(|_| read_claim_text(r)).collect::<Result<_, _>>()?,
            subject_claim: read_claim_text(r)?,
            age_ms_max: r.u64()?,
            refresher: r.option()?,
            keys: r.list(ISSUER_KEYS_MAX)?,
        })
    }
}

/// All issuers, sorted by name: the plaintext of one record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Issuers(pub Vec<Issuer>);

impl Issuers {
    /// The record does not use number 0, because a scan of the table starts after number 0.
    pub fn record_key() -> RecordKey {
        RecordKey::from_number(Table::Issuers, 1)
    }

    pub fn find(&self, name: &Segment) -> Option<&Issuer> {
        self.0.iter().find(|issuer| issuer.name == *name)
    }

    /// Finds the issuer and key for a JWT's `iss` and `kid`. No more than one issuer can match.
    pub fn find_key(&self, iss: &str, key_id: &str) -> Option<(&Issuer, &IssuerKey)> {
        let mut issuers = self.0.iter().filter(|issuer| issuer.iss.is_empty() || issuer.iss == iss);
        issuers.find_map(|issuer| Some((issuer, issuer.find_key(key_id)?)))
    }

    /// True if a JWT of `issuer` with this `kid` would match a key of another issuer. Two Kubernetes clusters often have the same
    /// `iss`, so only the combination of `iss` and `kid` must be unique.
    pub fn is_key_id_taken(&self, issuer: &Issuer, key_id: &str) -> bool {
        let shares_iss = |other: &Issuer| other.iss == issuer.iss || other.iss.is_empty() || issuer.iss.is_empty();
        self.0.iter().any(|other| other.name != issuer.name && shares_iss(other) && other.find_key(key_id).is_some())
    }

    /// Adds an issuer, or replaces the one with its name.
    pub fn upsert(&mut self, new: Issuer) -> Result<(), InvalidRequest> {
        new.validate()?;

        self.0.retain(|issuer| issuer.name != new.name);
        if self.0.len() >= ISSUERS_MAX {
            return Err(InvalidRequest::TooMany(
                "there are too many issuers; a cluster can have up to 32, so delete one first",
            ));
        }
        if new.keys.iter().any(|key| self.is_key_id_taken(&new, &key.id)) {
            return Err(InvalidRequest::FailedPrecondition(
                "another issuer has the same `iss` and a key with the same `kid`: add the subjects to that issuer",
            ));
        }

        self.0.insert(self.0.partition_point(|issuer| issuer.name < new.name), new);
        if self.to_bytes().len() > ISSUERS_BYTES_MAX {
            return Err(InvalidRequest::TooMany(
                "the issuers have too many keys, more than 1 MiB together; remove unused keys or issuers",
            ));
        }
        Ok(())
    }
}

impl Canonical for Issuers {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).list(&self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? == FORMAT {
            r.list(ISSUERS_MAX).map(Issuers)
        } else {
            Err(Malformed::Unknown("the list of issuers has an unknown format"))
        }
    }
}
