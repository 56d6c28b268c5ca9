//! Shares the login to a token with the threads that sign, and takes it back before the module is finalized.
#![allow(clippy::disallowed_methods, reason = "a PKCS #11 module is never used in the simulator")]

use cryptoki::context::Pkcs11;
use cryptoki::error::Error;
use cryptoki::object::ObjectHandle;
use cryptoki::session::Session;
use cryptoki::slot::Slot;
use parking_lot::{Condvar, Mutex};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long calls may take to leave the module before it is finalized. A probe waits three seconds in all.
const CALLS_END_WAIT: Duration = Duration::from_secs(1);

/// What is valid from one login until the module is finalized. After that, the module may use the same handles for other things.
pub(crate) struct Login {
    library: Pkcs11,
    slot: Slot,
    idle_sessions: Mutex<Vec<Session>>,
    /// By `CKA_ID`.
    pub private_keys: Mutex<BTreeMap<Vec<u8>, ObjectHandle>>,
}

impl Login {
    pub fn new(library: Pkcs11, slot: Slot) -> Login {
        Login { library, slot, idle_sessions: Mutex::default(), private_keys: Mutex::default() }
    }

    /// Runs `act` in a session that no other thread uses. After a failure, the session may be dead or have an active operation, and
    /// the idle sessions may be dead too. So all of them are closed.
    pub fn in_session<T, E: From<Error>>(&self, act: impl FnOnce(&Session) -> Result<T, E>) -> Result<T, E> {
        let idle = self.idle_sessions.lock().pop();
        let session = idle.map_or_else(|| self.library.open_rw_session(self.slot), Ok)?;
        let result = act(&session);
        if result.is_ok() {
            self.idle_sessions.lock().push(session);
        } else {
            // Closed outside of the lock, because that may hang.
            let idle = std::mem::take(&mut *self.idle_sessions.lock());
            drop(idle);
        }
        result
    }
}

#[derive(Default)]
pub(crate) struct SharedLogin {
    state: Mutex<SharedState>,
    call_ended: Condvar,
}

#[derive(Default)]
struct SharedState {
    login: Option<Arc<Login>>,
    /// Calls in the module, also those under an earlier login.
    calls: usize,
}

impl SharedLogin {
    pub fn publish(&self, login: Login) {
        let previous = self.state.lock().login.replace(Arc::new(login));
        drop(previous);
    }

    /// None while the process is not logged in.
    pub fn call<T>(&self, act: impl FnOnce(&Login) -> T) -> Option<T> {
        let login = {
            let mut state = self.state.lock();
            let login = state.login.clone()?;
            state.calls += 1;
            login
        };
        let output = act(&login);
        // This may close sessions, which is still a call.
        drop(login);
        self.state.lock().calls -= 1;
        self.call_ended.notify_all();
        Some(output)
    }

    pub fn has_calls(&self) -> bool {
        self.state.lock().calls > 0
    }

    /// Refuses new calls, and closes the sessions. True if no call is left in the module.
    pub fn withdraw(&self) -> bool {
        let login = self.state.lock().login.take();
        let wait = if login.is_some() { CALLS_END_WAIT } else { Duration::ZERO };
        drop(login);
        let mut state = self.state.lock();
        self.call_ended.wait_while_for(&mut state, |state| state.calls > 0, wait);
        state.calls == 0
    }
}
