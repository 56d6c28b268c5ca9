//! Logs in to a token, and finds or generates its key.

use crate::Pkcs11Settings;
use crate::key::TokenKey;
use crate::login::Login;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::Entropy;
use cryptoki::context::{CInitializeArgs, CInitializeFlags, Pkcs11};
use cryptoki::error::{Error, RvError};
use cryptoki::mechanism::Mechanism;
use cryptoki::object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle};
use cryptoki::session::{Session as Raw, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

const KEY_BYTES: u64 = 32;

/// True while threads of this process may be in the module.
pub(crate) static IS_INITIALIZED: AtomicBool = AtomicBool::new(false);

/// Why a session could not be opened, or a call in it failed.
#[derive(Debug)]
pub(crate) enum SessionFailed {
    /// The PIN is wrong, or a login could lock the token.
    Pin(&'static str),
    /// The login failed, and the token may have counted it as a wrong PIN.
    Login(Error),
    /// Any other error. The next attempt may succeed.
    Module(String),
}

impl fmt::Display for SessionFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SessionFailed::Pin(error) => f.write_str(error),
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

/// An error with its PKCS #11 name, in one line: cryptoki's own messages are paragraphs.
pub(crate) fn describe_error(error: &Error) -> String {
    match error {
        Error::LibraryLoading(error) => format!("the PKCS #11 module cannot be loaded: {error}"),
        Error::Pkcs11(error, function) => format!("the PKCS #11 module answers C_{function:?} with {error:?}"),
        error => format!("the PKCS #11 module says: {error}"),
    }
}

/// Joins the errors of several attempts, without repetitions.
pub(crate) fn join_distinct(mut failures: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    failures.retain(|error| seen.insert(error.clone()));
    failures.join("; ")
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
        IS_INITIALIZED.store(true, Ordering::SeqCst);
        match self.0.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            Ok(()) | Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => {}
            Err(error) => return Err(error.into()),
        }
        let info = self.0.get_token_info(self.find_token_slot(&settings.token)?)?;
        let (locked, final_try) = (info.user_pin_locked(), info.user_pin_final_try());
        check_login_is_safe(&PinFlags { locked, final_try, one_was_wrong: info.user_pin_count_low() }, just_started)
    }

    /// Finalizes the module, which ends every session.
    pub fn finalize(&self) {
        // An error means that the module has ended already.
        let _ = self.0.clone().finalize();
        IS_INITIALIZED.store(false, Ordering::SeqCst);
    }

    /// Logs in and finds the key.
    pub fn log_in_and_load_tested_key(
        &self,
        settings: &Pkcs11Settings,
        pin: &SecretBytes,
        entropy: &dyn Entropy,
    ) -> SessionResult<TokenSession> {
        let raw = self.log_in(settings, pin)?;
        let key = TokenKey::with_working_cipher(&raw, find_only_non_extractable_key(&raw, &settings.key)?, entropy)?;
        Ok(TokenSession { raw, key })
    }

    /// Lets other threads open sessions. A login applies to all sessions of the process.
    pub fn share_login(&self, settings: &Pkcs11Settings) -> SessionResult<Login> {
        Ok(Login::new(self.0.clone(), self.find_token_slot(&settings.token)?))
    }

    /// Generates a key that cannot be extracted, and tests it.
    pub fn log_in_and_generate_key(
        &self,
        settings: &Pkcs11Settings,
        pin: &SecretBytes,
        entropy: &dyn Entropy,
    ) -> SessionResult<()> {
        let raw = self.log_in(settings, pin)?;
        if !find_aes_keys(&raw, &settings.key)?.is_empty() {
            let there = format!("the token {:?} has a key {:?} already", settings.token, settings.key);
            return Err(SessionFailed::Module(there));
        }
        let mut failures = Vec::new();
        // Some devices have no AES-GCM, but key wrap.
        for purpose in [KeyUsage::Encrypt, KeyUsage::Wrap] {
            match generate_and_test_key(&raw, &settings.key, purpose, entropy) {
                Ok(()) => return Ok(()),
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(SessionFailed::Module(format!("no key was made: {}", join_distinct(failures))))
    }

    /// Finds the token by its label, as slot numbers can change.
    fn find_token_slot(&self, label: &str) -> SessionResult<Slot> {
        // Skips tokens that cannot be read.
        let named = |slot: &Slot| {
            self.0.get_token_info(*slot).is_ok_and(|info| info.token_initialized() && info.label() == label)
        };
        let slots = self.0.get_slots_with_token()?;
        match slots.into_iter().filter(named).collect::<Vec<_>>()[..] {
            [slot] => Ok(slot),
            [] => Err(SessionFailed::Module(format!("there is no token {label:?}"))),
            [..] => Err(SessionFailed::Module(format!("there are several tokens {label:?}"))),
        }
    }

    pub fn log_in(&self, settings: &Pkcs11Settings, pin: &SecretBytes) -> SessionResult<Raw> {
        let raw = self.0.open_rw_session(self.find_token_slot(&settings.token)?)?;
        let text = std::str::from_utf8(pin.expose()).map_err(|_| SessionFailed::Pin("the PIN is no UTF-8"))?;
        match raw.login(UserType::User, Some(&AuthPin::new(text.into()))) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(raw),
            Err(Error::Pkcs11(error, _)) if is_pin_error(&error) => Err(SessionFailed::Pin(PIN_REFUSED_MESSAGE)),
            Err(error) => Err(SessionFailed::Login(error)),
        }
    }
}

/// The token's flags about wrong PINs since the last good one (PKCS #11 v2.40, 4.3, `CK_TOKEN_INFO`).
struct PinFlags {
    locked: bool,
    /// One more wrong PIN locks the token.
    final_try: bool,
    one_was_wrong: bool,
}

/// Refuses a login that could lock the token.
fn check_login_is_safe(tries: &PinFlags, just_started: bool) -> SessionResult<()> {
    if tries.locked {
        return Err(SessionFailed::Pin(
            "the token is locked: too many wrong PINs were tried; unlock it, then start the node again",
        ));
    }
    if tries.final_try {
        let message = "one more wrong PIN would lock the token: log in by hand, then start the node again";
        return Err(SessionFailed::Pin(message));
    }
    if tries.one_was_wrong && just_started {
        // The wrong PIN may have come from this node, if a supervisor restarts it again and again.
        let message =
            "a wrong PIN was tried at the token: the node waits a minute after its start before it tries its own";
        return Err(SessionFailed::Module(message.into()));
    }
    Ok(())
}

/// The message for a wrong PIN only: `TokenWorker` compares it.
pub(crate) const PIN_REFUSED_MESSAGE: &str = "the token refused the PIN, and the node does not try it again: write the right one \
                                  into its file";

fn is_pin_error(error: &RvError) -> bool {
    use RvError::{PinExpired, PinIncorrect, PinInvalid, PinLenRange, PinLocked, UserPinNotInitialized};
    matches!(error, PinIncorrect | PinInvalid | PinLenRange | PinExpired | PinLocked | UserPinNotInitialized)
}

/// A logged-in session with a tested key.
pub(crate) struct TokenSession {
    raw: Raw,
    key: TokenKey,
}

impl TokenSession {
    pub fn encrypt_secret(
        &self,
        secret: &SecretBytes,
        context: &[u8],
        entropy: &dyn Entropy,
    ) -> SessionResult<Vec<u8>> {
        self.key.encrypt_or_wrap_secret(&self.raw, secret, context, entropy)
    }

    pub fn decrypt_secret(&self, locked: &[u8], context: &[u8]) -> SessionResult<SecretBytes> {
        self.key.decrypt_or_unwrap_secret(&self.raw, locked, context)
    }

    pub fn check_key_still_works(&self) -> SessionResult<()> {
        self.key.check_still_decrypts(&self.raw)
    }
}

/// A key is allowed only one of these uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyUsage {
    Encrypt,
    Wrap,
}

/// Generates a key and tests it. Deletes it if the test fails.
pub(crate) fn generate_and_test_key(
    raw: &Raw,
    label: &str,
    purpose: KeyUsage,
    entropy: &dyn Entropy,
) -> SessionResult<()> {
    let handle = raw.generate_key(&Mechanism::AesKeyGen, &non_extractable_key_template(label, purpose))?;
    let tested =
        check_key_not_extractable(raw, handle).and_then(|()| TokenKey::with_working_cipher(raw, handle, entropy));
    tested.map(drop).map_err(|error| match raw.destroy_object(handle) {
        Ok(()) => error,
        Err(e) => SessionFailed::Module(format!("{error}; and the token cannot remove that key: {e}")),
    })
}

fn find_aes_keys(raw: &Raw, label: &str) -> SessionResult<Vec<ObjectHandle>> {
    let sought = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES), label_attribute(label)];
    Ok(raw.find_objects(&sought)?)
}

fn label_attribute(label: &str) -> Attribute {
    Attribute::Label(label.as_bytes().to_vec())
}

fn find_only_non_extractable_key(raw: &Raw, label: &str) -> SessionResult<ObjectHandle> {
    match find_aes_keys(raw, label)?[..] {
        [key] => check_key_not_extractable(raw, key).map(|()| key),
        [] => {
            Err(SessionFailed::Module(format!("the token has no AES key {label:?}: make one with `clavigerd hsm-key`")))
        }
        [..] => Err(SessionFailed::Module(format!("the token has several AES keys {label:?}"))),
    }
}

pub(crate) fn stays_in_token(raw: &Raw, key: ObjectHandle) -> Result<bool, Error> {
    let attributes = raw.get_attributes(key, &[AttributeType::Extractable, AttributeType::Sensitive])?;
    Ok(attributes.contains(&Attribute::Extractable(false)) && attributes.contains(&Attribute::Sensitive(true)))
}

/// Refuses a key that can be extracted from its token.
fn check_key_not_extractable(raw: &Raw, key: ObjectHandle) -> SessionResult<()> {
    if stays_in_token(raw, key)? {
        return Ok(());
    }
    Err(SessionFailed::Module(
        "the key can leave the token, so it is not used: make another with `clavigerd hsm-key`".into(),
    ))
}

/// The attributes of a key that cannot be extracted.
fn non_extractable_key_template(label: &str, purpose: KeyUsage) -> Vec<Attribute> {
    let (encrypts, wraps) = (purpose == KeyUsage::Encrypt, purpose == KeyUsage::Wrap);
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
