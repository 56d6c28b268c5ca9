//! claviger-pkcs11: uses an HSM through the PKCS #11 module (OASIS PKCS #11 v2.40) of its vendor. The only crate that
//! depends on cryptoki.
//!
//! Initialization and login apply to the whole process, so a single thread does both. That thread also uses the key that locks slots.
//! Operations on the callers' keys run on separate threads, so that a slow signature never delays a probe. No other task calls the
//! module, because a call into the module may hang.
//!
//! This crate does not decide what is locked, or when.

mod device_test;
mod hmac_keys;
mod key;
mod login;
mod rsa_key;
mod signer;
mod signing_keys;
#[cfg(test)]
mod softhsm;
mod token;
mod token_worker;

use claviger_core::secret::SecretBytes;
use claviger_env::disk::BoxFuture;
use claviger_env::entropy::Entropy;
use claviger_env::hsm::{Hsm, HsmFailed, HsmSigner};
pub use device_test::DeviceFinding;
use login::SharedLogin;
use signer::Pkcs11Signer;
use std::path::PathBuf;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{io, thread};
use token_worker::TokenWorker;
use tokio::sync::oneshot;

/// How long to wait for the module to finalize.
const FINALIZE_WAIT: Duration = Duration::from_secs(5);

pub struct Pkcs11Settings {
    /// Path of the vendor's library.
    pub module: PathBuf,
    /// The label of the token with the key.
    pub token: String,
    /// The label of the key that locks slots. It is an AES-256 or RSA key that never leaves the token. None if the token only signs.
    pub key: Option<String>,
    /// Returns the user's PIN in UTF-8, or the reason why it cannot be read. It is called before each login, so that a corrected PIN
    /// takes effect.
    pub pin: Box<dyn Fn() -> Result<SecretBytes, String> + Send>,
    /// Called when the token has refused the PIN. A few wrong PINs lock the token.
    pub on_pin_refused: Box<dyn Fn() + Send>,
}

type Job = Box<dyn FnOnce(&mut TokenWorker) + Send>;

/// An HSM with a PKCS #11 module. There can be only one in a process.
pub struct Pkcs11Hsm {
    jobs: Option<mpsc::Sender<Job>>,
    ended: std::sync::Mutex<mpsc::Receiver<()>>,
    signer: Pkcs11Signer,
    has_slot_key: bool,
}

impl Pkcs11Hsm {
    /// Starts the threads that call the module. Does not call the module yet.
    pub fn start(settings: Pkcs11Settings, entropy: Arc<dyn Entropy>) -> io::Result<Self> {
        let (jobs, incoming) = mpsc::channel::<Job>();
        let (end, ended) = mpsc::channel();
        let login = Arc::new(SharedLogin::default());
        let signer = Pkcs11Signer::start(&login)?;
        let has_slot_key = settings.key.is_some();

        let work = move || {
            let mut worker = TokenWorker::new(settings, entropy, login.clone());
            for job in incoming {
                login.worker_clock.time(|| job(&mut worker));
            }
            drop(worker);
            drop(end);
        };
        thread::Builder::new().name("hsm".into()).spawn(work)?;
        Ok(Pkcs11Hsm { jobs: Some(jobs), ended: ended.into(), signer, has_slot_key })
    }

    fn run_on_worker<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut TokenWorker) -> Result<T, HsmFailed> + Send + 'static,
    ) -> BoxFuture<'static, Result<T, HsmFailed>> {
        let (answer, done) = oneshot::channel();
        let job = move |worker: &mut TokenWorker| {
            // Skip the job if its caller has given up, for example while the module hung.
            if !answer.is_closed() {
                drop(answer.send(act(worker)));
            }
        };
        let sent = self.jobs.as_ref().is_some_and(|jobs| jobs.send(Box::new(job)).is_ok());

        Box::pin(async move {
            let ended = || HsmFailed::Unavailable("the thread that calls the module has ended".into());
            if sent { done.await.unwrap_or_else(|_| Err(ended())) } else { Err(ended()) }
        })
    }
}

impl Drop for Pkcs11Hsm {
    /// Finalizes the module, because some modules crash if the process exits without finalizing them. Waits up to `FINALIZE_WAIT`
    /// for a module that hangs.
    fn drop(&mut self) {
        self.jobs = None;
        if let Ok(ended) = self.ended.get_mut() {
            // Nothing is sent on this channel: it closes when the thread has ended.
            let _ = ended.recv_timeout(FINALIZE_WAIT);
        }
    }
}

impl Hsm for Pkcs11Hsm {
    fn lock(&self, secret: SecretBytes, context: Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, HsmFailed>> {
        self.run_on_worker(move |worker| worker.encrypt_secret(&secret, &context))
    }

    fn unlock(&self, locked: Vec<u8>, context: Vec<u8>) -> BoxFuture<'static, Result<SecretBytes, HsmFailed>> {
        self.run_on_worker(move |worker| worker.decrypt_secret(&locked, &context))
    }

    fn probe(&self) -> BoxFuture<'static, Result<(), HsmFailed>> {
        self.run_on_worker(TokenWorker::check_key_still_works)
    }

    fn has_slot_key(&self) -> bool {
        self.has_slot_key
    }

    fn signer(&self) -> Option<&dyn HsmSigner> {
        Some(&self.signer)
    }
}

/// Generates a non-extractable key in the token, with the label from `settings`, and tests it. Returns the kind of key.
///
/// # Errors
/// Fails if a key with that label exists, if the token refuses or would let the key be extracted, or if no cipher of the device
/// works.
pub fn generate_key(settings: Pkcs11Settings, entropy: Arc<dyn Entropy>) -> Result<&'static str, HsmFailed> {
    TokenWorker::new(settings, entropy, Arc::default()).generate_key()
}

/// Tries each mechanism that a node can use, with temporary keys that are deleted afterwards.
///
/// # Errors
/// Fails if the login fails, or if attempting it could lock the token.
pub fn test_device(
    settings: Pkcs11Settings,
    entropy: Arc<dyn Entropy>,
    report: &mut dyn FnMut(DeviceFinding),
) -> Result<(), HsmFailed> {
    TokenWorker::new(settings, entropy, Arc::default()).test_device(report)
}
