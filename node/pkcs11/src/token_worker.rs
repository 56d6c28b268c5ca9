//! Initializes the PKCS #11 module, logs in, and uses the key that locks slots. Keeps a session while it works, and opens another one when it fails. Never
//! repeats a wrong PIN, because a token locks itself after a few of them.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use crate::Pkcs11Settings;
use crate::login::SharedLogin;
use crate::token::{PIN_REFUSED_MESSAGE, Pkcs11Library, SessionFailed, TokenSession};
use claviger_core::crypto::constant_time_eq;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::Entropy;
use claviger_env::hsm::HsmFailed;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long to wait after a failed login that was not about the PIN, at first and at most: the token may count it as a
/// wrong PIN.
const LOGIN_RETRY_WAIT: Duration = Duration::from_secs(60);
const LOGIN_RETRY_WAIT_MAX: Duration = Duration::from_secs(3_600);

pub(crate) struct TokenWorker {
    settings: Pkcs11Settings,
    entropy: Arc<dyn Entropy>,
    library: Option<Pkcs11Library>,
    session: Option<TokenSession>,
    shared_login: Arc<SharedLogin>,
    /// The last refused PIN, and the error.
    refused: Option<(SecretBytes, String)>,
    /// When the next login may be tried, and how long that wait was.
    login_backoff: Option<(Instant, Duration)>,
    began: Instant,
    /// True in a node, which a supervisor may restart again and again. False in a command that a person runs.
    unattended: bool,
}

impl TokenWorker {
    pub fn new(settings: Pkcs11Settings, entropy: Arc<dyn Entropy>, shared_login: Arc<SharedLogin>) -> Self {
        let began = Instant::now();
        TokenWorker {
            settings,
            entropy,
            library: None,
            session: None,
            shared_login,
            refused: None,
            login_backoff: None,
            began,
            unattended: true,
        }
    }

    pub fn encrypt_secret(&mut self, secret: &SecretBytes, context: &[u8]) -> Result<Vec<u8>, HsmFailed> {
        let entropy = self.entropy.clone();
        self.run_in_session_retrying_once(|session| session.encrypt_secret(secret, context, &*entropy))
    }

    pub fn decrypt_secret(&mut self, locked: &[u8], context: &[u8]) -> Result<SecretBytes, HsmFailed> {
        self.run_in_session_retrying_once(|session| session.decrypt_secret(locked, context))
    }

    pub fn check_key_still_works(&mut self) -> Result<(), HsmFailed> {
        self.run_in_session_retrying_once(TokenSession::check_key_still_works).map_err(|failed| match failed {
            HsmFailed::Unavailable(why) if self.shared_login.has_calls() => HsmFailed::Unavailable(format!(
                "{why}; a call still hangs in the module, so restart the node if the HSM works again"
            )),
            failed => failed,
        })
    }

    pub fn generate_key(&mut self) -> Result<(), HsmFailed> {
        self.unattended = false;
        self.run_with_pin_if_login_is_allowed(|library, settings, pin, entropy| {
            library.log_in_and_generate_key(settings, pin, entropy)
        })
    }

    /// Runs `act` in a session. If an existing session has ended, tries once more in a new one.
    fn run_in_session_retrying_once<T>(
        &mut self,
        act: impl Fn(&TokenSession) -> Result<T, SessionFailed>,
    ) -> Result<T, HsmFailed> {
        let had_one = self.session.is_some();
        let first = self.run_in_session_dropping_it_if_dead(&act);
        if had_one && self.session.is_none() { self.run_in_session_dropping_it_if_dead(&act) } else { first }
    }

    fn run_in_session_dropping_it_if_dead<T>(
        &mut self,
        act: impl Fn(&TokenSession) -> Result<T, SessionFailed>,
    ) -> Result<T, HsmFailed> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.log_in()?,
        };
        let done = act(&session);
        // A module returns the same error for a wrong ciphertext and for a removed token. A probe tells them apart.
        if done.is_ok() || session.check_key_still_works().is_ok() {
            self.session = Some(session);
            return done.map_err(|_| HsmFailed::CannotDecrypt);
        }
        drop(session);
        self.finalize_module();
        done.map_err(|why| HsmFailed::Unavailable(why.to_string()))
    }

    fn log_in(&mut self) -> Result<TokenSession, HsmFailed> {
        let (session, login) = self.run_with_pin_if_login_is_allowed(|library, settings, pin, entropy| {
            Ok((library.log_in_and_load_tested_key(settings, pin, entropy)?, library.share_login(settings)?))
        })?;
        self.shared_login.publish(login);
        Ok(session)
    }

    /// Logs in with the current PIN and runs `act`. Fails without a login if that PIN was refused before, or if it is
    /// too early.
    fn run_with_pin_if_login_is_allowed<T>(
        &mut self,
        act: impl FnOnce(&Pkcs11Library, &Pkcs11Settings, &SecretBytes, &dyn Entropy) -> Result<T, SessionFailed>,
    ) -> Result<T, HsmFailed> {
        let pin = (self.settings.pin)().map_err(HsmFailed::Unavailable)?;
        if let Some((refused, why)) = &self.refused
            && constant_time_eq(refused.expose(), pin.expose())
        {
            return Err(HsmFailed::NeedsOperator(why.clone()));
        }
        if self.login_backoff.is_some_and(|(until, _)| Instant::now() < until) {
            return Err(HsmFailed::Unavailable(
                "the token has refused a login; the node waits before it tries again".into(),
            ));
        }
        if self.library.is_none() {
            self.library = Some(
                Pkcs11Library::load(&self.settings.module).map_err(|why| HsmFailed::Unavailable(why.to_string()))?,
            );
        }
        let library = self.library.as_ref().expect("loaded just now");
        let done = library
            .initialize_and_check_login_is_safe(
                &self.settings,
                self.unattended && self.began.elapsed() < LOGIN_RETRY_WAIT,
            )
            .and_then(|()| act(library, &self.settings, &pin, &*self.entropy));
        if done.is_err() {
            self.finalize_module();
        }
        done.inspect(|_| self.login_backoff = None).map_err(|why| self.record_login_failure(why, pin))
    }

    fn record_login_failure(&mut self, error: SessionFailed, pin: SecretBytes) -> HsmFailed {
        let message = error.to_string();
        match error {
            SessionFailed::Pin(why) => {
                if why == PIN_REFUSED_MESSAGE {
                    (self.settings.on_pin_refused)();
                }
                self.refused = Some((pin, message.clone()));
                HsmFailed::NeedsOperator(message)
            }
            SessionFailed::Login(_) => {
                let wait =
                    self.login_backoff.map_or(LOGIN_RETRY_WAIT, |(_, wait)| (wait * 2).min(LOGIN_RETRY_WAIT_MAX));
                self.login_backoff = Some((Instant::now() + wait, wait));
                HsmFailed::Unavailable(message)
            }
            SessionFailed::Module(_) => HsmFailed::Unavailable(message),
        }
    }

    /// Finalizes the module: after a token was removed, a module finds it again only when it is initialized again.
    /// While another thread hangs in the module, finalizing could crash the process, so it is left for a later attempt.
    fn finalize_module(&mut self) {
        self.session = None;
        let is_idle = self.shared_login.withdraw();
        if let Some(library) = self.library.as_ref().filter(|_| is_idle) {
            library.finalize();
        }
    }
}

impl Drop for TokenWorker {
    fn drop(&mut self) {
        self.finalize_module();
    }
}
