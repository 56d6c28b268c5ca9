//! Logs in to a token, and finds or generates its key.

use crate::Pkcs11Settings;
use crate::key::TokenKey;
use crate::login::Login;
use crate::rsa_key::{self, RSA_BITS};
use claviger_core::crypto::hsm_key::HsmExport;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::Entropy;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session as Raw, SessionState, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

const KEY_BYTES: u64 = 32;

/// Why a session could not be opened, or a call in it failed.
#[derive(Debug)]
pub(crate) enum SessionFailed {
    /// The PIN is wrong.
    Pin(&'static str),
    /// The token accepts no PIN at the moment, or a login attempt could lock the token. Our PIN may still be correct.
    Locked(&'static str),
    /// The login failed, and the token may have counted it as a wrong PIN.
    Login(Error),
    /// Any other error. The next attempt may succeed.
    Module(String),
}

impl fmt::Display for SessionFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionFailed::Pin(error) | SessionFailed::Locked(error) => f.write_str(error),
            SessionFailed::Login(error) => write!(f, "the login at the token failed: {}", describe_error(error)),
            SessionFailed::Module(error) => f.write_str(error),
        }
    }
}

impl From<Error> for SessionFailed {
    fn from(error: Error) -> Self {
        SessionFailed::Module(describe_error(&error))
    }
}

/// Describes an error in one line, using its PKCS #11 name. cryptoki's own messages are whole paragraphs.
pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::LibraryLoading(error) => format!("the PKCS #11 module cannot be loaded: {error}"),
        Error::Pkcs11(error, function) => format!("the PKCS #11 module answers C_{function:?} with {error:?}"),
        error => format!("the PKCS #11 module says: {error}"),
    }
}

/// Joins the errors of several attempts, without repetitions.
pub(crate) fn join_distinct(failures: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    let clauses = failures.iter().flat_map(|failure| failure.split("; "));
    Vec::from_iter(clauses.filter(|clause| seen.insert(*clause))).join("; ")
}

pub(crate) type SessionResult<T> = Result<T, SessionFailed>;

/// The module's library. Loaded only once, because some modules crash when they are unloaded.
pub(crate) struct Pkcs11Library(Pkcs11);

impl Pkcs11Library {
    pub fn load(file: &Path) -> SessionResult<Pkcs11Library> {
        Ok(Pkcs11Library(Pkcs11::new(file)?))
    }

    /// Initializes the module, and checks whether a login is safe. `just_started` is true shortly after the start of
    /// the process.
    pub fn initialize_and_check_login_is_safe(
        &self,
        settings: &Pkcs11Settings,
        just_started: bool,
    ) -> SessionResult<()> {
        match self.0.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            Ok(()) | Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => {}
            Err(error) => return Err(error.into()),
        }

        let info = self.0.get_token_info(self.find_token_slot(&settings.token)?)?;
        let flags = PinFlags {
            locked: info.user_pin_locked(),
            final_try: info.user_pin_final_try(),
            one_was_wrong: info.user_pin_count_low(),
        };
        check_login_is_safe(&flags, just_started)
    }

    /// Finalizes the module, which ends every session.
    pub fn finalize(&self) {
        // An error means that the module has ended already.
        let _ = self.0.clone().finalize();
    }

    /// Logs in and finds the key.
    pub fn log_in_and_load_tested_key(
        &self,
        settings: &Pkcs11Settings,
        pin: &SecretBytes,
        entropy: &dyn Entropy,
    ) -> SessionResult<TokenSession> {
        let raw = self.log_in(settings, pin)?;
        let key = settings.key.as_ref().map(|label| load_tested_key(&raw, label, entropy)).transpose()?;
        Ok(TokenSession { raw, key })
    }

    /// Lets other threads open sessions. A login applies to all sessions of the process.
    pub fn share_login(&self, settings: &Pkcs11Settings) -> SessionResult<Login> {
        Ok(Login::new(self.0.clone(), self.find_token_slot(&settings.token)?))
    }

    /// Generates a key that cannot be extracted, and tests it. Returns the name of its cipher.
    pub fn log_in_and_generate_key(
        &self,
        settings: &Pkcs11Settings,
        pin: &SecretBytes,
        entropy: &dyn Entropy,
    ) -> SessionResult<&'static str> {
        let label = settings.key.as_ref().ok_or_else(|| SessionFailed::Module(NO_KEY_MESSAGE.into()))?;
        let raw = self.log_in(settings, pin)?;
        if !find_slot_keys(&raw, label)?.is_empty() {
            let there = format!("the token {:?} has a key {label:?} already", settings.token);
            return Err(SessionFailed::Module(there));
        }

        let mut failures = Vec::new();
        for purpose in KeyUsage::ALL {
            match generate_and_test_key(&raw, label, purpose, entropy) {
                Ok((key, _)) => return Ok(key.cipher_name()),
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(SessionFailed::Module(format!("no key was made: {}", join_distinct(failures))))
    }

    pub fn describe_token(&self, label: &str) -> SessionResult<String> {
        let info = self.0.get_token_info(self.find_token_slot(label)?)?;
        let text = format!("{} {}, firmware {}", info.manufacturer_id(), info.model(), info.firmware_version());
        Ok(text.replace(char::is_control, ""))
    }

    /// Finds the token by its label, as slot numbers can change.
    fn find_token_slot(&self, label: &str) -> SessionResult<Slot> {
        let mut named = Vec::new();
        let mut failures = Vec::new();

        for slot in self.0.get_slots_with_token()? {
            match self.0.get_token_info(slot) {
                Ok(info) if info.token_initialized() && info.label() == label => named.push(slot),
                Ok(_) => {}
                Err(error) => failures.push(describe_error(&error)),
            }
        }

        match named[..] {
            [slot] => Ok(slot),
            [] if failures.is_empty() => Err(SessionFailed::Module(format!("there is no token {label:?}"))),
            [] => Err(SessionFailed::Module(format!("the token {label:?} was not found: {}", join_distinct(failures)))),
            [..] => Err(SessionFailed::Module(format!("there are several tokens labelled {label:?}"))),
        }
    }

    pub fn log_in(&self, settings: &Pkcs11Settings, pin: &SecretBytes) -> SessionResult<Raw> {
        let raw = self.0.open_rw_session(self.find_token_slot(&settings.token)?)?;
        let text = std::str::from_utf8(pin.expose()).map_err(|_| SessionFailed::Pin("the PIN is not valid UTF-8"))?;

        match raw.login(UserType::User, Some(&AuthPin::new(text.into()))) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(raw),
            Err(Error::Pkcs11(RvError::PinIncorrect | RvError::PinInvalid | RvError::PinLenRange, _)) => {
                Err(SessionFailed::Pin(PIN_REFUSED_MESSAGE))
            }
            Err(Error::Pkcs11(RvError::PinLocked, _)) => Err(SessionFailed::Locked(LOCKED_MESSAGE)),
            Err(Error::Pkcs11(RvError::PinExpired | RvError::UserPinNotInitialized, _)) => Err(SessionFailed::Locked(
                "the token's PIN has expired, or was never set: set a new PIN, and write it into the PIN file",
            )),
            Err(error) => Err(SessionFailed::Login(error)),
        }
    }
}

/// The token's flags that report wrong PINs since the last successful login (PKCS #11 v2.40, 4.3, `CK_TOKEN_INFO`).
struct PinFlags {
    locked: bool,
    /// One more wrong PIN locks the token.
    final_try: bool,
    one_was_wrong: bool,
}

/// Refuses a login that could lock the token.
fn check_login_is_safe(tries: &PinFlags, just_started: bool) -> SessionResult<()> {
    if tries.locked {
        return Err(SessionFailed::Locked(LOCKED_MESSAGE));
    }
    if tries.final_try {
        let message = "one more wrong PIN would lock the token: log in by hand with the correct PIN to reset the count of wrong PINs";
        return Err(SessionFailed::Locked(message));
    }
    if tries.one_was_wrong && just_started {
        // This node itself may have sent the wrong PIN, if a supervisor keeps restarting it. Wait, so that the restarts do not
        // quickly lock the token.
        let message = "a wrong PIN was tried at the token, so the node waits a minute after startup before logging in";
        return Err(SessionFailed::Module(message.into()));
    }
    Ok(())
}

/// Used only for a wrong PIN, because `TokenWorker` recognizes a wrong PIN by this message.
pub(crate) const PIN_REFUSED_MESSAGE: &str = "the token refused the PIN, and the node does not try it again: write the correct PIN \
                                  into the PIN file";

const LOCKED_MESSAGE: &str =
    "the token is locked, because too many wrong PINs were tried: unlock it with the vendor's tools";

const NO_KEY_MESSAGE: &str = "no `key` is set under [hsm]; that setting is needed for a key slot, but not for HSM keys";

/// A logged-in session, with a tested key if the settings name one.
pub(crate) struct TokenSession {
    raw: Raw,
    key: Option<TokenKey>,
}

impl TokenSession {
    fn key(&self) -> SessionResult<&TokenKey> {
        self.key.as_ref().ok_or_else(|| SessionFailed::Module(NO_KEY_MESSAGE.into()))
    }

    pub fn encrypt_secret(
        &self,
        secret: &SecretBytes,
        context: &[u8],
        entropy: &dyn Entropy,
    ) -> SessionResult<Vec<u8>> {
        self.key()?.encrypt_or_wrap_secret(&self.raw, secret, context, entropy)
    }

    pub fn decrypt_secret(&self, locked: &[u8], context: &[u8]) -> SessionResult<SecretBytes> {
        self.key()?.decrypt_or_unwrap_secret(&self.raw, locked, context)
    }

    /// Checks that the key still decrypts. If no key is configured, checks instead that the token answers a search and that the login
    /// is still valid.
    pub fn check_key_still_works(&self) -> SessionResult<()> {
        if let Some(key) = &self.key {
            return key.check_still_decrypts(&self.raw);
        }

        self.raw.find_objects(&[Attribute::Class(ObjectClass::PRIVATE_KEY), Attribute::Id(b"no key".to_vec())])?;
        if !is_logged_in(&self.raw)? {
            return Err(SessionFailed::Module(LOGGED_OUT_MESSAGE.into()));
        }
        Ok(())
    }
}

pub(crate) const LOGGED_OUT_MESSAGE: &str = "the token has logged the node out";

pub(crate) fn is_logged_in(raw: &Raw) -> Result<bool, Error> {
    Ok(matches!(raw.get_session_info()?.session_state(), SessionState::RwUser | SessionState::RoUser))
}

/// What a key may be used for. Each key has only one of these usages.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyUsage {
    Encrypt,
    Wrap,
    /// Holds the length of the RSA modulus, in bits.
    RsaDecrypt(usize),
}

impl KeyUsage {
    /// In the order of preference.
    pub const ALL: [KeyUsage; 4] =
        [KeyUsage::Encrypt, KeyUsage::Wrap, KeyUsage::RsaDecrypt(RSA_BITS[0]), KeyUsage::RsaDecrypt(RSA_BITS[1])];
}

/// Generates a key and tests it. Returns the key and all token objects that were created for it. Deletes these objects if the test
/// fails.
pub(crate) fn generate_and_test_key(
    raw: &Raw,
    label: &str,
    purpose: KeyUsage,
    entropy: &dyn Entropy,
) -> SessionResult<(TokenKey, Vec<ObjectHandle>)> {
    let objects = match purpose {
        KeyUsage::RsaDecrypt(bits) => rsa_key::generate_key_pair(raw, label, bits)?.to_vec(),
        _ => vec![raw.generate_key(&Mechanism::AesKeyGen, &non_extractable_key_template(label, purpose))?],
    };

    match check_and_test_key(raw, objects[0], entropy) {
        Ok(key) => Ok((key, objects)),
        Err(error) => Err(match destroy_objects(raw, &objects) {
            Ok(()) => error,
            Err(other) => {
                SessionFailed::Module(format!("{error}; deleting the new key from the token also failed: {other}"))
            }
        }),
    }
}

/// Deletes `objects`. Ignores an object that is already gone, because some devices delete a public key together with its private key.
pub(crate) fn destroy_objects(raw: &Raw, objects: &[ObjectHandle]) -> SessionResult<()> {
    objects.iter().rev().try_for_each(|object| match raw.destroy_object(*object) {
        Err(Error::Pkcs11(RvError::ObjectHandleInvalid, _)) => Ok(()),
        destroyed => Ok(destroyed?),
    })
}

/// Prefers AES keys, so that adding an RSA key with the same label does not affect a node that uses an AES key.
fn find_slot_keys(raw: &Raw, label: &str) -> SessionResult<Vec<ObjectHandle>> {
    let find =
        |class, kind| raw.find_objects(&[Attribute::Class(class), Attribute::KeyType(kind), label_attribute(label)]);

    match find(ObjectClass::SECRET_KEY, KeyType::AES)? {
        none if none.is_empty() => Ok(find(ObjectClass::PRIVATE_KEY, KeyType::RSA)?),
        keys => Ok(keys),
    }
}

pub(crate) fn label_attribute(label: &str) -> Attribute {
    Attribute::Label(label.as_bytes().to_vec())
}

pub(crate) fn load_tested_key(raw: &Raw, label: &str, entropy: &dyn Entropy) -> SessionResult<TokenKey> {
    match find_slot_keys(raw, label)?[..] {
        [key] => check_and_test_key(raw, key, entropy),
        [] => Err(SessionFailed::Module(format!(
            "the token has no AES key {label:?}, and no RSA key with that label: create a key with `clavigerd hsm-key`, or \
             remove `key` if the token only holds HSM keys"
        ))),
        [..] => Err(SessionFailed::Module(format!("the token has several keys labelled {label:?}"))),
    }
}

/// Returns true if the key is non-extractable, or if `export` allows extraction. In both cases the key must have `CKA_SENSITIVE`,
/// because a key without it can be read in plaintext.
pub(crate) fn is_protected(raw: &Raw, key: ObjectHandle, export: HsmExport) -> Result<bool, Error> {
    let attributes = raw.get_attributes(key, &[AttributeType::Extractable, AttributeType::Sensitive])?;
    let has_allowed_export = export == HsmExport::UnderWrap || attributes.contains(&Attribute::Extractable(false));
    Ok(has_allowed_export && attributes.contains(&Attribute::Sensitive(true)))
}

/// Refuses a key that can be extracted from its token.
fn check_and_test_key(raw: &Raw, key: ObjectHandle, entropy: &dyn Entropy) -> SessionResult<TokenKey> {
    if is_protected(raw, key, HsmExport::Never)? {
        return TokenKey::with_working_cipher(raw, key, entropy);
    }
    Err(SessionFailed::Module(
        "the key can leave the token, so it is not used: create a non-extractable key with `clavigerd hsm-key`".into(),
    ))
}

/// The attributes of a key that cannot be extracted.
fn non_extractable_key_template(label: &str, purpose: KeyUsage) -> Vec<Attribute> {
    let encrypts = purpose == KeyUsage::Encrypt;
    let wraps = purpose == KeyUsage::Wrap;

    let mut template = vec![Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)];
    template.extend([Attribute::ValueLen(KEY_BYTES.into()), label_attribute(label)]);
    template.extend([Attribute::Token(true), Attribute::Private(true)]);
    template.extend([Attribute::Sensitive(true), Attribute::Extractable(false)]);
    template.extend([Attribute::Encrypt(encrypts), Attribute::Decrypt(encrypts)]);
    template.extend([Attribute::Wrap(wraps), Attribute::Unwrap(wraps)]);
    template
}

#[cfg(test)]
mod tests;
