//! Checks tokens against the credentials in one view of the records. Opened credentials and good JWTs are cached until the node is
//! sealed.
//!
//! Must not contain: rights, waiting. The authorizer checks later, in a current view, that the credential still exists.

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod jwt;
mod key_set;

pub use key_set::{KeySet, SkippedKey};

use claviger_core::credential::{
    CREDENTIALS_MAX, Credential, CredentialId, CredentialSecret, CredentialUse, Issuers, OwnToken, SUBJECT_SLOTS,
    SigV4Request, TOKEN_BYTES_MAX,
};
use claviger_core::crypto::sha256;
use claviger_core::decide::{self, CredentialUses};
use claviger_core::encrypted_records::EncryptedRecords;
use claviger_core::error::{Error, TokenRefused};
use claviger_core::keys::key::LastUse;
use claviger_core::name::Digest;
use claviger_core::policy::Caller;
use claviger_core::record::{Collection, RecordView, Table, TenantTag, Version};
use claviger_core::time::UnixMs;
use jwt::{JwtValidity, LEEWAY_MS, SignedJwt};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

/// Valid JWTs are cached, because hashing a JWT costs far less than checking its signature.
const CACHED_JWTS_MAX: usize = 4_096;

/// The credential that a request presents instead of a certificate.
#[derive(Clone, Copy)]
pub enum PresentedCredential<'a> {
    /// An access key, a login token or a JWT.
    Token(&'a [u8]),
    /// The two parts of an access key.
    KeyPair { id: &'a str, secret: &'a str },
    /// A request that is signed with an access key, or with the secret key of a login.
    SigV4 { id: &'a str, session_token: Option<&'a str>, request: SigV4Request<'a> },
}

/// The result of verifying a token. It must hold no secret, because a connection stays open after its node is sealed.
#[derive(Clone, Debug)]
pub(crate) struct VerifiedToken {
    pub credential: Arc<Credential>,
    /// The expiry of the token or of its credential, whichever comes first.
    pub expires: Option<UnixMs>,
    /// True for a login token, and for the session of an AWS login.
    pub is_from_login: bool,
}

/// Why a token is not accepted.
pub(crate) struct FailedAuthentication {
    pub error: Error,
    /// The token's credential. Only set if the secret or signature is valid, so that an unauthenticated caller cannot put names into the
    /// audit log.
    pub credential: Option<Arc<Credential>>,
}

impl<E: Into<Error>> From<E> for FailedAuthentication {
    fn from(error: E) -> Self {
        FailedAuthentication { error: error.into(), credential: None }
    }
}

pub(crate) struct OpenedCredential {
    pub credential: Arc<Credential>,
    pub secret: CredentialSecret,
    caller: Caller,
    last_used_day: AtomicU32,
}

impl OpenedCredential {
    fn refuse(&self, reason: TokenRefused) -> FailedAuthentication {
        FailedAuthentication { error: reason.into(), credential: Some(self.credential.clone()) }
    }
}

#[derive(Clone)]
struct AcceptedJwt {
    /// The header and the claims, as they were signed. They prove nothing without the signature.
    message: Arc<str>,
    id: CredentialId,
    /// The authenticated caller. It includes the versions of the records that the JWT was checked against.
    caller: Caller,
    /// The version of the whole credentials collection when the JWT was checked. Any change matters, because a new credential may match
    /// the JWT better.
    credentials: Version,
    validity: JwtValidity,
}

/// A cache of credential expiries. The array holds the versions of two collections: the credentials and their uses. The list holds the
/// expiry and the last use of each credential that has both.
type CredentialExpiries = ([Version; 2], Vec<(UnixMs, CredentialUse)>);

#[derive(Default)]
pub(crate) struct CredentialCache {
    credentials: RwLock<BTreeMap<CredentialId, Arc<OpenedCredential>>>,
    issuers: RwLock<(Version, Arc<Issuers>)>,
    /// Accepted JWTs, keyed by the SHA-256 of the signature only, because hashing a whole JWT takes about three times as long.
    jwts: RwLock<BTreeMap<Digest, AcceptedJwt>>,
    unstored_uses: Mutex<CredentialUses>,
    pub expiries: Mutex<CredentialExpiries>,
}

impl CredentialCache {
    pub fn unstored_uses(&self, limit: usize) -> CredentialUses {
        self.unstored_uses.lock().iter().take(limit).map(|(id, day)| (*id, *day)).collect()
    }

    pub fn mark_uses_stored(&self, stored: &CredentialUses) {
        self.unstored_uses.lock().retain(|id, day| stored.get(id) != Some(day));
    }
}

/// The records and the clock that a token is checked against.
pub(crate) struct Authenticator<'a> {
    pub cache: &'a CredentialCache,
    pub encrypted_records: EncryptedRecords<'a>,
    pub view: &'a dyn RecordView,
    /// The node's own clock, as for certificates.
    pub now: UnixMs,
}

/// The credential that a token stands for.
struct Proof {
    opened: Arc<OpenedCredential>,
    /// The expiry of the token itself.
    token_end: Option<UnixMs>,
    is_from_login: bool,
}

impl Authenticator<'_> {
    pub fn verify(&self, presented: PresentedCredential<'_>) -> Result<(Caller, VerifiedToken), FailedAuthentication> {
        let parse_id = |id: &str| id.parse::<CredentialId>().map_err(|_| TokenRefused::Invalid);
        let Proof { opened, token_end, is_from_login } = match presented {
            PresentedCredential::Token([]) => return Err(TokenRefused::Missing.into()),
            PresentedCredential::Token(token) if token.len() > TOKEN_BYTES_MAX => {
                return Err(TokenRefused::TooLong.into());
            }
            PresentedCredential::Token(token) => {
                let token = std::str::from_utf8(token).map_err(|_| TokenRefused::Malformed)?;
                match OwnToken::parse(token) {
                    Some(OwnToken::AccessKey { id, secret }) => {
                        self.verify_access_key(id, |key| key.matches(secret))?
                    }
                    Some(OwnToken::Login { id, end, mac }) => {
                        self.verify_login(id, end, |key| key.verify_login_mac(end, mac))?
                    }
                    None => self.verify_jwt(token)?,
                }
            }
            PresentedCredential::KeyPair { id, secret } => {
                self.verify_access_key(parse_id(id)?, |key| key.matches(secret))?
            }
            PresentedCredential::SigV4 { id, session_token: None, request } => {
                self.verify_access_key(parse_id(id)?, |key| key.verify_sigv4(&request))?
            }
            PresentedCredential::SigV4 { id, session_token: Some(end), request } => {
                let end = end.parse().map_err(|_| TokenRefused::Invalid)?;
                let is_signed = |key: &CredentialSecret| key.derive_aws_session_secret(end).verify_sigv4(&request);
                self.verify_login(parse_id(id)?, end, is_signed)?
            }
        };

        let credential = opened.credential.clone();
        if credential.expires.is_some_and(|end| self.now >= end) {
            return Err(opened.refuse(TokenRefused::CredentialExpired));
        }

        self.record_use(&opened);
        let expires = token_end.into_iter().chain(credential.expires).min();
        Ok((opened.caller.clone(), VerifiedToken { credential, expires, is_from_login }))
    }

    fn verify_access_key(
        &self,
        id: CredentialId,
        is_proven: impl Fn(&CredentialSecret) -> bool,
    ) -> Result<Proof, FailedAuthentication> {
        let opened = self
            .open_credential(&id)?
            .filter(|opened| opened.credential.subject.is_none() && is_proven(&opened.secret));
        Ok(Proof { opened: opened.ok_or(TokenRefused::Invalid)?, token_end: None, is_from_login: false })
    }

    /// Verifies a login. `end` is the login's expiry, in seconds since the Unix epoch.
    fn verify_login(
        &self,
        id: CredentialId,
        end: u64,
        is_proven: impl Fn(&CredentialSecret) -> bool,
    ) -> Result<Proof, FailedAuthentication> {
        let opened =
            self.open_credential(&id)?.filter(|opened| is_proven(&opened.secret)).ok_or(TokenRefused::Invalid)?;

        let end = UnixMs(end.saturating_mul(1_000));
        match end.ms_since(self.now) {
            0 => Err(opened.refuse(TokenRefused::Expired)),
            left_ms if left_ms > opened.credential.login_ms_max() + LEEWAY_MS => {
                Err(opened.refuse(TokenRefused::NotYetValid))
            }
            _ => Ok(Proof { opened, token_end: Some(end), is_from_login: true }),
        }
    }

    fn verify_jwt(&self, token: &str) -> Result<Proof, FailedAuthentication> {
        let (message, signature) = token.rsplit_once('.').ok_or(TokenRefused::Malformed)?;
        let digest = sha256(&[signature.as_bytes()]);
        let credentials =
            self.view.collection_version(&Collection { table: Table::Credential, tenant: TenantTag::default() });

        let cached = self.cache.jwts.read().get(&digest).filter(|accepted| *accepted.message == *message).cloned();
        if let Some(accepted) = cached.filter(|accepted| accepted.credentials == credentials)
            && let Some(opened) = self.open_credential(&accepted.id)?.filter(|opened| opened.caller == accepted.caller)
        {
            let end = accepted.validity.check(self.now).map_err(|reason| opened.refuse(reason))?;
            return Ok(Proof { opened, token_end: Some(end), is_from_login: false });
        }

        let issuers = self.open_issuers()?;
        let signed = jwt::verify_signature(token, &issuers)?;
        let all = self.open_credentials_of_subject(&signed)?;
        let selected = signed.select_credential(&all.iter().map(|opened| &*opened.credential).collect::<Vec<_>>());
        let closest = selected.map_or_else(|(closest, _)| closest, Some).map(|index| &all[index]);
        let refuse = |reason: TokenRefused| closest.map_or_else(|| reason.into(), |opened| opened.refuse(reason));
        let validity = signed.validity().map_err(refuse)?;
        let end = validity.check(self.now).map_err(refuse)?;
        signed.check_audience().map_err(refuse)?;
        let opened = all[selected.map_err(|(_, reason)| refuse(reason))?].clone();

        let mut jwts = self.cache.jwts.write();
        if jwts.len() >= CACHED_JWTS_MAX {
            jwts.clear();
        }
        let id = opened.credential.id;
        let caller = opened.caller.clone();
        jwts.insert(digest, AcceptedJwt { message: message.into(), id, caller, credentials, validity });
        Ok(Proof { opened, token_end: Some(end), is_from_login: false })
    }

    /// Returns the credentials in slot order. Deleting a credential leaves a gap, so all slots are read.
    fn open_credentials_of_subject(&self, signed: &SignedJwt<'_>) -> Result<Vec<Arc<OpenedCredential>>, Error> {
        let Ok(value) = signed.subject_value() else { return Ok(Vec::new()) };

        let mut all = Vec::new();
        for slot in 0..SUBJECT_SLOTS {
            let id = self.encrypted_records.keyring.credential_id_of_subject(&signed.issuer.name, &value, slot);
            all.extend(self.open_credential(&id)?.filter(|opened| opened.credential.subject.is_some()));
        }
        Ok(all)
    }

    pub fn open_credential(&self, id: &CredentialId) -> Result<Option<Arc<OpenedCredential>>, Error> {
        let cached = self.cache.credentials.read().get(id).cloned();
        match cached {
            Some(opened) if opened.caller.is_authentication_current(self.view) => return Ok(Some(opened)),
            Some(_) => drop(self.cache.credentials.write().remove(id)),
            None => {}
        }

        let Some((record, version)) = decide::read_credential(&self.encrypted_records, self.view, id)? else {
            return Ok(None);
        };
        let issuers = record.credential.subject.as_ref().map(|_| Issuers::record_key());
        let caller = Caller::from_credential(
            &record.credential,
            (self.encrypted_records.keyring.credential_record_key(id), version),
            issuers.map(|key| (key, self.view.version(&key))),
        );
        let credential = Arc::new(record.credential);
        let secret = record.secret;
        let opened = Arc::new(OpenedCredential { credential, secret, caller, last_used_day: AtomicU32::new(0) });

        let mut credentials = self.cache.credentials.write();
        if credentials.len() >= 2 * CREDENTIALS_MAX {
            credentials.clear();
        }
        credentials.insert(*id, opened.clone());
        Ok(Some(opened))
    }

    pub fn open_issuers(&self) -> Result<Arc<Issuers>, Error> {
        let version = self.view.version(&Issuers::record_key());
        let (cached_version, cached) = self.cache.issuers.read().clone();
        if version == cached_version {
            return Ok(cached);
        }

        let issuers = Arc::new(decide::read_issuers(&self.encrypted_records, self.view)?);
        *self.cache.issuers.write() = (version, issuers.clone());
        Ok(issuers)
    }

    fn record_use(&self, opened: &OpenedCredential) {
        let today = LastUse::day_number(self.now);
        if opened.last_used_day.load(Ordering::Relaxed) < today {
            opened.last_used_day.store(today, Ordering::Relaxed);
            self.cache.unstored_uses.lock().insert(opened.credential.id, CredentialUse(today));
        }
    }
}
