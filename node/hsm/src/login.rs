//! Shares the token login with the signing threads, and withdraws the login before the module is finalized.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use claviger_core::crypto::hsm_key::{HsmExport, HsmKeyType};
use claviger_env::hsm::HSM_SIGN_WAIT;
use cryptoki::context::Pkcs11;
use cryptoki::error::{Error, RvError};
use cryptoki::object::ObjectHandle;
use cryptoki::session::Session;
use cryptoki::slot::Slot;
use parking_lot::{Condvar, FairMutex, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

/// How long to wait for running calls to return before the module is finalized. The wait must fit into a probe's total timeout of
/// three seconds.
const CALLS_END_WAIT: Duration = Duration::from_secs(1);

/// The sessions and object handles of one login. They are valid until the module is finalized. After that, the module may reuse the
/// same handles for other sessions and objects.
pub(crate) struct Login {
    library: Pkcs11,
    slot: Slot,
    sessions: Mutex<SessionPool>,
    session_returned: Condvar,
    /// Held while a thread gets a session, so that no thread overtakes a waiting thread.
    turn: FairMutex<()>,
    pub handles: Mutex<BTreeMap<ObjectQuery, ObjectHandle>>,
    /// Set to true when a call fails, and its retry in a new session fails too.
    pub has_failed: AtomicBool,
}

/// Identifies an object in the token, and says which properties the object must have.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ObjectQuery {
    /// The `CKA_ID`.
    pub id: Vec<u8>,
    pub is_hmac_key: bool,
    pub export: HsmExport,
}

impl ObjectQuery {
    pub fn new(key_type: HsmKeyType, id: Vec<u8>, export: HsmExport) -> Self {
        ObjectQuery { id, is_hmac_key: key_type == HsmKeyType::Hmac, export }
    }
}

#[derive(Default)]
struct SessionPool {
    idle: Vec<Session>,
    in_use: usize,
}

impl Login {
    pub fn new(library: Pkcs11, slot: Slot) -> Login {
        Login {
            library,
            slot,
            sessions: Mutex::default(),
            session_returned: Condvar::new(),
            turn: FairMutex::default(),
            handles: Mutex::default(),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Runs `act` in a session that no other thread uses. If `act` fails, closes this session and all idle sessions. This session may
    /// be dead or still have an active operation, and the idle sessions may be dead too.
    pub fn in_session<T, E: From<Error>>(&self, act: impl FnOnce(&Session) -> Result<T, E>) -> Result<T, E> {
        let session = self.take_session()?;
        let result = act(&session);

        if result.is_ok() {
            self.sessions.lock().idle.push(session);
        } else {
            // Close the sessions after releasing the lock, because closing a session may hang.
            let idle = std::mem::take(&mut self.sessions.lock().idle);
            drop((session, idle));
        }

        self.sessions.lock().in_use -= 1;
        self.session_returned.notify_all();
        result
    }

    /// Takes an idle session or opens a new one. If the token allows no more sessions, waits until another thread returns its
    /// session.
    fn take_session(&self) -> Result<Session, Error> {
        let _turn = self.turn.lock();

        loop {
            let (idle, in_use) = {
                let mut pool = self.sessions.lock();
                (pool.idle.pop(), pool.in_use)
            };

            match idle.map_or_else(|| self.library.open_rw_session(self.slot), Ok) {
                Ok(session) => {
                    self.sessions.lock().in_use += 1;
                    return Ok(session);
                }
                Err(Error::Pkcs11(RvError::SessionCount, _)) if in_use > 0 => {
                    self.session_returned.wait_while(&mut self.sessions.lock(), |pool| pool.in_use == in_use);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// Records when a thread began its current job, to detect that the thread hangs in the module.
#[derive(Default)]
pub(crate) struct JobClock {
    busy_since: Mutex<Option<Instant>>,
}

impl JobClock {
    pub fn time(&self, job: impl FnOnce()) {
        *self.busy_since.lock() = Some(Instant::now());
        job();
        *self.busy_since.lock() = None;
    }

    pub fn hangs(&self) -> bool {
        self.busy_since.lock().is_some_and(|since| since.elapsed() >= HSM_SIGN_WAIT)
    }
}

#[derive(Default)]
pub(crate) struct SharedLogin {
    state: Mutex<SharedState>,
    call_ended: Condvar,
    /// Times the jobs of the worker thread, which logs in and runs the probes.
    pub worker_clock: JobClock,
}

#[derive(Default)]
struct SharedState {
    login: Option<Arc<Login>>,
    /// The number of calls in flight in the module, including calls made under an earlier login.
    calls: usize,
}

impl SharedLogin {
    pub fn publish(&self, login: Login) {
        let previous = self.state.lock().login.replace(Arc::new(login));
        drop(previous);
    }

    /// Runs `act` with the current login. Returns None if the process is not logged in.
    pub fn call<T>(&self, act: impl FnOnce(&Login) -> T) -> Option<T> {
        let login = {
            let mut state = self.state.lock();
            let login = state.login.clone()?;
            state.calls += 1;
            login
        };

        let output = act(&login);
        // Dropping the login may close sessions, which also counts as a call into the module.
        drop(login);

        self.state.lock().calls -= 1;
        self.call_ended.notify_all();
        Some(output)
    }

    pub fn has_calls(&self) -> bool {
        self.state.lock().calls > 0
    }

    /// Refuses new calls, and closes the sessions. Returns true if no call is still running in the module.
    pub fn withdraw(&self) -> bool {
        let login = self.state.lock().login.take();
        let wait = if login.is_some() { CALLS_END_WAIT } else { Duration::ZERO };
        drop(login);
        let mut state = self.state.lock();
        self.call_ended.wait_while_for(&mut state, |state| state.calls > 0, wait);
        state.calls == 0
    }
}
