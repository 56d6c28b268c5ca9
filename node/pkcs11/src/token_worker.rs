//! Makes all calls to the PKCS #11 module. Keeps a session while it works, and opens another one when it fails. Never
//! repeats a wrong PIN, because a token locks itself after a few of them.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use crate::Settings;
use crate::token::{Library, REFUSED, Session, SessionFailed};
use claviger_core::crypto::equal;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::Entropy;
use claviger_env::hsm::HsmFailed;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait after a failed login that was not about the PIN, at first and at most: the token may count it as a
/// wrong PIN.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(3_600);

pub(crate) struct TokenWorker {
    settings: Settings,
    entropy: Arc<dyn Entropy>,
    library: Option<Library>,
    session: Option<Session>,
    /// The last refused PIN, and the error.
    refused: Option<(SecretBytes, String)>,
    /// When the next login may be tried, and how long that wait was.
    patience: Option<(Instant, Duration)>,
    began: Instant,
    /// True in a node, which a supervisor may restart again and again. False in a command that a person runs.
    alone: bool,
}

impl TokenWorker {
    pub fn new(settings: Settings, entropy: Arc<dyn Entropy>) -> Self {
        let began = Instant::now();
        TokenWorker {
            settings,
            entropy,
            library: None,
            session: None,
            refused: None,
            patience: None,
            began,
            alone: true,
        }
    }

    pub fn lock(&mut self, secret: &SecretBytes, context: &[u8]) -> Result<Vec<u8>, HsmFailed> {
        let entropy = self.entropy.clone();
        self.with_session(|session| session.lock(secret, context, &*entropy))
    }

    pub fn unlock(&mut self, locked: &[u8], context: &[u8]) -> Result<SecretBytes, HsmFailed> {
        self.with_session(|session| session.unlock(locked, context))
    }

    pub fn probe(&mut self) -> Result<(), HsmFailed> {
        self.with_session(Session::probe)
    }

    pub fn generate_key(&mut self) -> Result<(), HsmFailed> {
        self.alone = false;
        self.entered(|library, settings, pin, entropy| library.make_key(settings, pin, entropy))
    }

    /// Runs `act` in a session. If an existing session has ended, tries once more in a new one.
    fn with_session<T>(&mut self, act: impl Fn(&Session) -> Result<T, SessionFailed>) -> Result<T, HsmFailed> {
        let had_one = self.session.is_some();
        let first = self.attempt(&act);
        if had_one && self.session.is_none() { self.attempt(&act) } else { first }
    }

    fn attempt<T>(&mut self, act: impl Fn(&Session) -> Result<T, SessionFailed>) -> Result<T, HsmFailed> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.entered(|library, settings, pin, entropy| library.open(settings, pin, entropy))?,
        };
        let done = act(&session);
        // A module returns the same error for a wrong ciphertext and for a removed token. A probe tells them apart.
        if done.is_ok() || session.probe().is_ok() {
            self.session = Some(session);
            return done.map_err(|_| HsmFailed::Foreign);
        }
        drop(session);
        self.end();
        done.map_err(|why| HsmFailed::Away(why.to_string()))
    }

    /// Logs in with the current PIN and runs `act`. Fails without a login if that PIN was refused before, or if it is
    /// too early.
    fn entered<T>(
        &mut self,
        act: impl FnOnce(&Library, &Settings, &SecretBytes, &dyn Entropy) -> Result<T, SessionFailed>,
    ) -> Result<T, HsmFailed> {
        let pin = (self.settings.pin)().map_err(HsmFailed::Away)?;
        if let Some((refused, why)) = &self.refused
            && equal(refused.expose(), pin.expose())
        {
            return Err(HsmFailed::ForPeople(why.clone()));
        }
        if self.patience.is_some_and(|(until, _)| Instant::now() < until) {
            return Err(HsmFailed::Away("the token has refused a login; the node waits before it tries again".into()));
        }
        if self.library.is_none() {
            self.library = Some(Library::load(&self.settings.module).map_err(|why| HsmFailed::Away(why.to_string()))?);
        }
        let library = self.library.as_ref().expect("loaded just now");
        let done = library
            .begin(&self.settings, self.alone && self.began.elapsed() < AGAIN_AFTER)
            .and_then(|()| act(library, &self.settings, &pin, &*self.entropy));
        if done.is_err() {
            self.end();
        }
        done.inspect(|_| self.patience = None).map_err(|why| self.remembered(why, pin))
    }

    fn remembered(&mut self, why: SessionFailed, pin: SecretBytes) -> HsmFailed {
        let said = why.to_string();
        match why {
            SessionFailed::Pin(why) => {
                if why == REFUSED {
                    (self.settings.refused)();
                }
                self.refused = Some((pin, said.clone()));
                HsmFailed::ForPeople(said)
            }
            SessionFailed::Login(_) => {
                let wait = self.patience.map_or(AGAIN_AFTER, |(_, wait)| (wait * 2).min(AGAIN_AFTER_MAX));
                self.patience = Some((Instant::now() + wait, wait));
                HsmFailed::Away(said)
            }
            SessionFailed::Module(_) => HsmFailed::Away(said),
        }
    }

    /// Finalizes the module: after a token was removed, a module finds it again only when it is initialized again.
    fn end(&mut self) {
        self.session = None;
        if let Some(library) = &self.library {
            library.end();
        }
    }
}

impl Drop for TokenWorker {
    fn drop(&mut self) {
        self.end();
    }
}
