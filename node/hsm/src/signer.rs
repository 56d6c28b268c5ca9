//! The threads that use the callers' keys. Four threads sign and derive, and one thread generates and deletes keys.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use crate::login::{JobClock, Login, ObjectQuery, SharedLogin};
use crate::{hmac_keys, signing_keys};
use claviger_core::crypto::hsm_key::{HsmExport, HsmKey, HsmKeyType, HsmSignRequest, VerifiedSignature};
use claviger_core::keys::ciphertext::{DerivedKey, KeyDerivation};
use claviger_core::name::MaterialId;
use claviger_env::hsm::{HsmKeyFailed, HsmKeyFuture, HsmSigner};
use parking_lot::Mutex;
use std::sync::{Arc, mpsc};
use std::{io, thread};
use tokio::sync::oneshot;

const SIGNING_THREADS: usize = 4;

type Job = Box<dyn FnOnce(&SharedLogin) + Send>;

/// A pool of threads that call the module. The threads end when the pool is dropped.
struct ThreadPool {
    jobs: mpsc::Sender<Job>,
    /// One clock per thread, to detect threads that hang.
    clocks: Vec<Arc<JobClock>>,
}

/// What happens to a queued job when its caller has stopped waiting.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfAbandoned {
    Skip,
    Run,
}

impl ThreadPool {
    fn start(name: &str, threads: usize, login: &Arc<SharedLogin>) -> io::Result<ThreadPool> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let queue = Arc::new(Mutex::new(queue));
        let clocks: Vec<Arc<JobClock>> = std::iter::repeat_with(Arc::default).take(threads).collect();

        for clock in &clocks {
            let queue = queue.clone();
            let clock = clock.clone();
            let login = login.clone();
            thread::Builder::new().name(name.into()).spawn(move || {
                std::iter::from_fn(|| queue.lock().recv().ok()).for_each(|job| clock.time(|| job(&login)));
            })?;
        }
        Ok(ThreadPool { jobs, clocks })
    }

    fn run<T: Send + 'static>(
        &self,
        if_abandoned: IfAbandoned,
        act: impl FnOnce(&Login) -> Result<T, HsmKeyFailed> + Send + 'static,
    ) -> HsmKeyFuture<T> {
        let (answer, done) = oneshot::channel();
        let job = move |login: &SharedLogin| {
            if if_abandoned == IfAbandoned::Run || !answer.is_closed() {
                let logged_out = || Err(HsmKeyFailed::Unavailable("the node is not logged in to the token".into()));
                drop(answer.send(login.call(act).unwrap_or_else(logged_out)));
            }
        };

        // Ignore a failed send: it drops the job, so awaiting `done` below returns an error.
        drop(self.jobs.send(Box::new(job)));
        Box::pin(async {
            done.await
                .unwrap_or_else(|_| Err(HsmKeyFailed::Unavailable("the thread that calls the module has ended".into())))
        })
    }
}

pub(crate) struct Pkcs11Signer {
    signing: ThreadPool,
    /// Keys are generated on a separate thread, because generating an RSA key can take a minute. Using only one thread also ensures
    /// that a key's deletion runs after its generation.
    generating: ThreadPool,
    login: Arc<SharedLogin>,
}

impl Pkcs11Signer {
    pub fn start(login: &Arc<SharedLogin>) -> io::Result<Pkcs11Signer> {
        let signing = ThreadPool::start("hsm-sign", SIGNING_THREADS, login)?;
        Ok(Pkcs11Signer { signing, generating: ThreadPool::start("hsm-generate", 1, login)?, login: login.clone() })
    }

    /// Runs `act` on a signing thread. Fails at once if the device hangs, so that callers try another node.
    fn run_on_signing_thread<T: Send + 'static>(
        &self,
        act: impl FnOnce(&Login) -> Result<T, HsmKeyFailed> + Send + 'static,
    ) -> HsmKeyFuture<T> {
        if self.is_stuck() {
            let why = "the health probe hangs in the PKCS #11 module, or all signing threads hang there; restart the node if this lasts";
            return Box::pin(std::future::ready(Err(HsmKeyFailed::Unavailable(why.into()))));
        }
        self.signing.run(IfAbandoned::Skip, act)
    }
}

impl HsmSigner for Pkcs11Signer {
    fn generate(&self, key_type: HsmKeyType, id: MaterialId) -> HsmKeyFuture<HsmKey> {
        self.generating.run(IfAbandoned::Skip, move |login| signing_keys::generate(login, key_type, id))
    }

    fn discard(&self, id: MaterialId) -> HsmKeyFuture<()> {
        self.generating.run(IfAbandoned::Run, move |login| signing_keys::discard(login, id))
    }

    fn find(&self, key_type: HsmKeyType, id: Vec<u8>, export: HsmExport) -> HsmKeyFuture<()> {
        let query = ObjectQuery::new(key_type, id, export);
        self.run_on_signing_thread(move |login| signing_keys::find(login, &query))
    }

    fn read_public_key(&self, key_type: HsmKeyType, id: Vec<u8>, export: HsmExport) -> HsmKeyFuture<Vec<u8>> {
        let query = ObjectQuery::new(key_type, id, export);
        self.run_on_signing_thread(move |login| signing_keys::find_public_key(login, key_type, &query))
    }

    fn derive(&self, key: HsmKey, derivation: KeyDerivation) -> HsmKeyFuture<Option<DerivedKey>> {
        self.run_on_signing_thread(move |login| hmac_keys::derive(login, &key, &derivation))
    }

    fn sign(&self, request: HsmSignRequest) -> HsmKeyFuture<VerifiedSignature> {
        self.run_on_signing_thread(move |login| signing_keys::sign(login, &request))
    }

    fn is_stuck(&self) -> bool {
        self.login.worker_clock.hangs() || self.signing.clocks.iter().all(|clock| clock.hangs())
    }
}
