//! Initializes the PKCS #11 module, logs in, and uses the key that locks slots. The worker keeps one session open, and opens a new
//! session when that one fails. It never retries a wrong PIN, because a token locks itself after a few wrong PINs.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use crate::Pkcs11Settings;
use crate::device_test::{self, DeviceFinding};
use crate::login::SharedLogin;
use crate::token::{PIN_REFUSED_MESSAGE, Pkcs11Library, SessionFailed, TokenSession};
use claviger_core::crypto::constant_time_eq;
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::Entropy;
use claviger_env::hsm::HsmFailed;
use cryptoki::error::{Error, RvError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// The initial and the maximum wait before a failed login is retried, when the PIN was not the cause. The waits are long, because the
/// token may still count such a failure as a wrong PIN.
const LOGIN_RETRY_WAIT: Duration = Duration::from_secs(60);
const LOGIN_RETRY_WAIT_MAX: Duration = Duration::from_secs(3_600);
/// A shorter wait before the next login. It applies while the token is locked. It also applies after an outage, if the token has
/// accepted this PIN before.
const SAFE_LOGIN_RETRY_WAIT: Duration = Duration::from_secs(1);
/// Minimum time between logins that are triggered by failing calls. It is needed because a new login interrupts all signing.
const RENEW_LOGIN_AFTER: Duration = Duration::from_secs(10);

struct LoginPause {
    ends_at: Instant,
    length: Duration,
    cause: HsmFailed,
}

pub(crate) struct TokenWorker {
    settings: Pkcs11Settings,
    entropy: Arc<dyn Entropy>,
    library: Option<Pkcs11Library>,
    session: Option<TokenSession>,
    shared_login: Arc<SharedLogin>,
    /// The last refused PIN, and the error.
    refused: Option<(SecretBytes, String)>,
    /// The PIN of the last login that worked.
    accepted: Option<SecretBytes>,
    login_pause: Option<LoginPause>,
    began: Instant,
    logged_in_at: Instant,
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
            accepted: None,
            login_pause: None,
            began,
            logged_in_at: began,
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
        // If a call has failed, finalize the module, because some modules reconnect to their device only after being finalized. This
        // is needed only if there is no slot key. In that case the module may answer the probe without asking the device, so the probe
        // might not notice the failure.
        let has_failed = self.shared_login.call(|login| login.has_failed.load(Ordering::Relaxed)) == Some(true);
        if has_failed && self.settings.key.is_none() && self.logged_in_at.elapsed() >= RENEW_LOGIN_AFTER {
            self.finalize_module();
        }

        self.run_in_session_retrying_once(TokenSession::check_key_still_works).map_err(|failed| match failed {
            HsmFailed::Unavailable(why) if self.shared_login.has_calls() => HsmFailed::Unavailable(format!(
                "{why}; a call still hangs in the module, so restart the node if the HSM works again"
            )),
            failed => failed,
        })
    }

    pub fn generate_key(&mut self) -> Result<&'static str, HsmFailed> {
        self.unattended = false;
        self.run_with_pin_if_login_is_allowed(|library, settings, pin, entropy| {
            library.log_in_and_generate_key(settings, pin, entropy)
        })
    }

    pub fn test_device(&mut self, report: &mut dyn FnMut(DeviceFinding)) -> Result<(), HsmFailed> {
        self.unattended = false;
        let undeleted = self.run_with_pin_if_login_is_allowed(|library, settings, pin, entropy| {
            device_test::log_in_and_test(library, settings, pin, entropy, report)
        })?;
        if undeleted.is_empty() {
            return Ok(());
        }

        self.finalize_module();
        self.run_with_pin_if_login_is_allowed(|library, settings, pin, _| {
            device_test::log_in_and_delete(library, settings, pin, &undeleted, report)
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
        self.logged_in_at = Instant::now();
        Ok(session)
    }

    /// Logs in with the current PIN and runs `act`. Fails without trying to log in if this PIN was refused before, or if the wait
    /// after a failed login is not over.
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
        if let Some(pause) = self.login_pause.as_ref().filter(|pause| Instant::now() < pause.ends_at) {
            return Err(pause.cause.clone());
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

        match done {
            Ok(output) => {
                self.accepted = Some(pin);
                self.login_pause = None;
                Ok(output)
            }
            Err(why) => Err(self.record_login_failure(why, pin)),
        }
    }

    fn record_login_failure(&mut self, error: SessionFailed, pin: SecretBytes) -> HsmFailed {
        let message = error.to_string();
        match error {
            SessionFailed::Pin(why) => {
                if why == PIN_REFUSED_MESSAGE {
                    (self.settings.on_pin_refused)();
                }
                self.refused = Some((pin, message.clone()));
                self.accepted = None;
                HsmFailed::NeedsOperator(message)
            }
            SessionFailed::Locked(_) => self.pause_logins(SAFE_LOGIN_RETRY_WAIT, HsmFailed::NeedsOperator(message)),
            SessionFailed::Login(error) if is_outage(&error) && self.has_accepted(&pin) => {
                self.pause_logins(SAFE_LOGIN_RETRY_WAIT, HsmFailed::Unavailable(message))
            }
            SessionFailed::Login(_) => {
                let doubled = self.login_pause.as_ref().map_or(Duration::ZERO, |pause| pause.length * 2);
                let length = doubled.clamp(LOGIN_RETRY_WAIT, LOGIN_RETRY_WAIT_MAX);

                let cause = format!(
                    "{message}; a node waits {} s, because the token may count the failed login as a wrong PIN",
                    length.as_secs()
                );
                self.pause_logins(length, HsmFailed::Unavailable(cause))
            }
            SessionFailed::Module(_) => HsmFailed::Unavailable(message),
        }
    }

    fn has_accepted(&self, pin: &SecretBytes) -> bool {
        self.accepted.as_ref().is_some_and(|accepted| constant_time_eq(accepted.expose(), pin.expose()))
    }

    fn pause_logins(&mut self, length: Duration, cause: HsmFailed) -> HsmFailed {
        self.login_pause = Some(LoginPause { ends_at: Instant::now() + length, length, cause: cause.clone() });
        cause
    }

    /// Finalizes the module, so that it can be initialized again. If a token was removed and has come back, the module finds it only
    /// after a new initialization. If another thread hangs in the module, finalizing could crash the process, so finalizing is
    /// postponed to a later attempt.
    fn finalize_module(&mut self) {
        self.session = None;
        let is_idle = self.shared_login.withdraw();
        if let Some(library) = self.library.as_ref().filter(|_| is_idle) {
            library.finalize();
        }
    }
}

/// True for errors that certainly mean an outage. General errors do not count, because some devices use them for a wrong PIN.
fn is_outage(error: &Error) -> bool {
    use RvError::{DeviceError, DeviceRemoved, SessionClosed, SessionHandleInvalid, TokenNotPresent};
    matches!(
        error,
        Error::Pkcs11(DeviceError | DeviceRemoved | TokenNotPresent | SessionClosed | SessionHandleInvalid, _)
    )
}

impl Drop for TokenWorker {
    fn drop(&mut self) {
        self.finalize_module();
    }
}
