//! Logs in to a token, and finds or generates its key.

use crate::Settings;
use crate::key::Key;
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

const KEY_BYTES: u64 = 32;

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
            SessionFailed::Pin(why) => f.write_str(why),
            SessionFailed::Login(why) => write!(f, "the login at the token failed: {}", in_a_line(why)),
            SessionFailed::Module(why) => f.write_str(why),
        }
    }
}

impl From<Error> for SessionFailed {
    fn from(why: Error) -> Self {
        SessionFailed::Module(in_a_line(&why))
    }
}

/// An error with its PKCS #11 name, in one line: cryptoki's own messages are paragraphs.
fn in_a_line(why: &Error) -> String {
    match why {
        Error::LibraryLoading(why) => format!("the PKCS #11 module cannot be loaded: {why}"),
        Error::Pkcs11(why, function) => format!("the PKCS #11 module answers C_{function:?} with {why:?}"),
        why => format!("the PKCS #11 module says: {why}"),
    }
}

/// Joins the errors of several attempts, without repetitions.
pub(crate) fn each_once(mut failures: Vec<String>) -> String {
    let mut seen = BTreeSet::new();
    failures.retain(|why| seen.insert(why.clone()));
    failures.join("; ")
}

pub(crate) type Done<T> = Result<T, SessionFailed>;

/// The module's library. Loaded only once, because some modules crash when they are unloaded.
pub(crate) struct Library(Pkcs11);

impl Library {
    pub fn load(file: &Path) -> Done<Library> {
        Ok(Library(Pkcs11::new(file)?))
    }

    /// Initializes the module, and checks whether a login is safe. `just_started` is true shortly after the start of
    /// the process.
    pub fn begin(&self, settings: &Settings, early: bool) -> Done<()> {
        match self.0.initialize(CInitializeArgs::new(CInitializeFlags::OS_LOCKING_OK)) {
            Ok(()) | Err(Error::Pkcs11(RvError::CryptokiAlreadyInitialized, _)) => {}
            Err(why) => return Err(why.into()),
        }
        let info = self.0.get_token_info(self.token(&settings.token)?)?;
        let (locked, last) = (info.user_pin_locked(), info.user_pin_final_try());
        may_try(&Tries { locked, last, one_was_wrong: info.user_pin_count_low() }, early)
    }

    /// Finalizes the module, which ends every session.
    pub fn end(&self) {
        // An error means that the module has ended already.
        let _ = self.0.clone().finalize();
    }

    /// Logs in and finds the key.
    pub fn open(&self, settings: &Settings, pin: &SecretBytes, entropy: &dyn Entropy) -> Done<Session> {
        let raw = self.log_in(settings, pin)?;
        let key = Key::tested(&raw, find_key(&raw, &settings.key)?, entropy)?;
        Ok(Session { raw, key })
    }

    /// Generates a key that cannot be extracted, and tests it.
    pub fn make_key(&self, settings: &Settings, pin: &SecretBytes, entropy: &dyn Entropy) -> Done<()> {
        let raw = self.log_in(settings, pin)?;
        if !find(&raw, &settings.key)?.is_empty() {
            let there = format!("the token {:?} has a key {:?} already", settings.token, settings.key);
            return Err(SessionFailed::Module(there));
        }
        let mut failures = Vec::new();
        // Some devices have no AES-GCM, but key wrap.
        for purpose in [Purpose::Encrypt, Purpose::Wrap] {
            match make_key(&raw, &settings.key, purpose, entropy) {
                Ok(()) => return Ok(()),
                Err(why) => failures.push(why.to_string()),
            }
        }
        Err(SessionFailed::Module(format!("no key was made: {}", each_once(failures))))
    }

    /// Finds the token by its label, as slot numbers can change.
    fn token(&self, label: &str) -> Done<Slot> {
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

    pub fn log_in(&self, settings: &Settings, pin: &SecretBytes) -> Done<Raw> {
        let raw = self.0.open_rw_session(self.token(&settings.token)?)?;
        let text = std::str::from_utf8(pin.expose()).map_err(|_| SessionFailed::Pin("the PIN is no UTF-8"))?;
        match raw.login(UserType::User, Some(&AuthPin::new(text.into()))) {
            Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(raw),
            Err(Error::Pkcs11(why, _)) if is_about_the_pin(&why) => Err(SessionFailed::Pin(REFUSED)),
            Err(why) => Err(SessionFailed::Login(why)),
        }
    }
}

/// The token's flags about wrong PINs since the last good one (PKCS #11 v2.40, 4.3, `CK_TOKEN_INFO`).
struct Tries {
    locked: bool,
    /// One more wrong PIN locks the token.
    last: bool,
    one_was_wrong: bool,
}

/// Refuses a login that could lock the token.
fn may_try(tries: &Tries, early: bool) -> Done<()> {
    if tries.locked {
        return Err(SessionFailed::Pin(
            "the token is locked: too many wrong PINs were tried; unlock it, then start the node again",
        ));
    }
    if tries.last {
        let why = "one more wrong PIN would lock the token: log in by hand, then start the node again";
        return Err(SessionFailed::Pin(why));
    }
    if tries.one_was_wrong && early {
        // The wrong PIN may have come from this node, if a supervisor restarts it again and again.
        let why = "a wrong PIN was tried at the token: the node waits a minute after its start before it tries its own";
        return Err(SessionFailed::Module(why.into()));
    }
    Ok(())
}

/// The message for a wrong PIN only: `TokenWorker` compares it.
pub(crate) const REFUSED: &str = "the token refused the PIN, and the node does not try it again: write the right one \
                                  into its file";

fn is_about_the_pin(why: &RvError) -> bool {
    use RvError::{PinExpired, PinIncorrect, PinInvalid, PinLenRange, PinLocked, UserPinNotInitialized};
    matches!(why, PinIncorrect | PinInvalid | PinLenRange | PinExpired | PinLocked | UserPinNotInitialized)
}

/// A logged-in session with a tested key.
pub(crate) struct Session {
    raw: Raw,
    key: Key,
}

impl Session {
    pub fn lock(&self, secret: &SecretBytes, context: &[u8], entropy: &dyn Entropy) -> Done<Vec<u8>> {
        self.key.lock(&self.raw, secret, context, entropy)
    }

    pub fn unlock(&self, locked: &[u8], context: &[u8]) -> Done<SecretBytes> {
        self.key.unlock(&self.raw, locked, context)
    }

    pub fn probe(&self) -> Done<()> {
        self.key.probe(&self.raw)
    }
}

/// A key is allowed only one of these uses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Encrypt,
    Wrap,
}

/// Generates a key and tests it. Deletes it if the test fails.
pub(crate) fn make_key(raw: &Raw, label: &str, purpose: Purpose, entropy: &dyn Entropy) -> Done<()> {
    let made = raw.generate_key(&Mechanism::AesKeyGen, &staying(label, purpose))?;
    let tested = keeps(raw, made).and_then(|()| Key::tested(raw, made, entropy));
    tested.map(drop).map_err(|why| match raw.destroy_object(made) {
        Ok(()) => why,
        Err(e) => SessionFailed::Module(format!("{why}; and the token cannot remove that key: {e}")),
    })
}

fn find(raw: &Raw, label: &str) -> Done<Vec<ObjectHandle>> {
    let sought = [Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES), labelled(label)];
    Ok(raw.find_objects(&sought)?)
}

fn labelled(label: &str) -> Attribute {
    Attribute::Label(label.as_bytes().to_vec())
}

fn find_key(raw: &Raw, label: &str) -> Done<ObjectHandle> {
    match find(raw, label)?[..] {
        [key] => keeps(raw, key).map(|()| key),
        [] => {
            Err(SessionFailed::Module(format!("the token has no AES key {label:?}: make one with `clavigerd hsm-key`")))
        }
        [..] => Err(SessionFailed::Module(format!("the token has several AES keys {label:?}"))),
    }
}

/// Refuses a key that can be extracted from its token.
fn keeps(raw: &Raw, key: ObjectHandle) -> Done<()> {
    let said = raw.get_attributes(key, &[AttributeType::Extractable, AttributeType::Sensitive])?;
    if said.contains(&Attribute::Extractable(false)) && said.contains(&Attribute::Sensitive(true)) {
        return Ok(());
    }
    Err(SessionFailed::Module(
        "the key can leave the token, so it is not used: make another with `clavigerd hsm-key`".into(),
    ))
}

/// The attributes of a key that cannot be extracted.
fn staying(label: &str, purpose: Purpose) -> Vec<Attribute> {
    let (encrypts, wraps) = (purpose == Purpose::Encrypt, purpose == Purpose::Wrap);
    let mut template = vec![Attribute::Class(ObjectClass::SECRET_KEY), Attribute::KeyType(KeyType::AES)];
    template.extend([Attribute::ValueLen(KEY_BYTES.into()), labelled(label)]);
    template.extend([Attribute::Token(true), Attribute::Private(true)]);
    template.extend([Attribute::Sensitive(true), Attribute::Extractable(false)]);
    template.extend([Attribute::Encrypt(encrypts), Attribute::Decrypt(encrypts)]);
    template.extend([Attribute::Wrap(wraps), Attribute::Unwrap(wraps)]);
    template
}

#[cfg(test)]
mod tests;
