//! The sessions of one process, and the state of their searches and signatures (§5.6, §5.7, §5.11, §5.12).

use crate::attributes::{Attribute, Object};
use crate::catalog::{Catalog, Template, new_handle};
use crate::error::{Error, Result};
use crate::lock;
use crate::sign::SignOperation;
use crate::token::Token;
use crate::verify::verify;
use cryptoki_sys::*;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;

const SESSIONS_MAX: usize = 65_536;

pub struct Module {
    pub catalog: Catalog,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Sessions {
    open: BTreeMap<CK_SESSION_HANDLE, Session>,
    /// The tokens that the program has logged in to. A login grants no rights, and is recorded only because programs check the state of
    /// their session.
    logged_in: BTreeSet<Token>,
}

struct Session {
    token: Token,
    flags: CK_FLAGS,
    /// The results of the active search that were not fetched yet.
    found: Option<VecDeque<CK_OBJECT_HANDLE>>,
    signing: Option<SignOperation>,
    verifying: Option<SignOperation>,
}

/// Selects one of a session's two operations. A session can have a signing and a verifying operation active at the same time.
#[derive(Clone, Copy)]
pub enum Purpose {
    Sign,
    Verify,
}

impl Session {
    fn operation(&mut self, purpose: Purpose) -> &mut Option<SignOperation> {
        match purpose {
            Purpose::Sign => &mut self.signing,
            Purpose::Verify => &mut self.verifying,
        }
    }
}

pub enum SignResult {
    /// The program's buffer is missing or too small for this many bytes. The operation stays active (§5.2).
    Length(usize),
    Signature(Vec<u8>),
}

impl Module {
    pub fn new(catalog: Catalog) -> Self {
        Module { catalog, sessions: Mutex::default() }
    }

    /// Accepts read-write sessions although the token is write-protected, because OpenSSH opens only read-write sessions.
    pub fn open_session(&self, token: Token, flags: CK_FLAGS) -> Result<CK_SESSION_HANDLE> {
        if flags & CKF_SERIAL_SESSION == 0 {
            return Err(CKR_SESSION_PARALLEL_NOT_SUPPORTED.into());
        }

        let mut sessions = lock(&self.sessions);
        if sessions.open.len() == SESSIONS_MAX {
            return Err(Error::new(
                CKR_SESSION_COUNT,
                format!("{SESSIONS_MAX} sessions are open; the program must close some"),
            ));
        }

        let handle = new_handle();
        let flags = flags & (CKF_SERIAL_SESSION | CKF_RW_SESSION);
        sessions.open.insert(handle, Session { token, flags, found: None, signing: None, verifying: None });
        Ok(handle)
    }

    pub fn close_session(&self, handle: CK_SESSION_HANDLE) -> Result<()> {
        let mut sessions = lock(&self.sessions);
        let token = sessions.open.remove(&handle).ok_or(CKR_SESSION_HANDLE_INVALID)?.token;
        if sessions.open.values().all(|other| other.token != token) {
            sessions.logged_in.remove(&token);
        }
        Ok(())
    }

    pub fn close_all_sessions(&self, token: Token) {
        let mut sessions = lock(&self.sessions);
        sessions.open.retain(|_, session| session.token != token);
        sessions.logged_in.remove(&token);
    }

    /// `act` runs while the lock on all sessions is held, so `act` must not call a node.
    fn with_session<T>(&self, handle: CK_SESSION_HANDLE, act: impl FnOnce(&mut Session) -> Result<T>) -> Result<T> {
        act(lock(&self.sessions).open.get_mut(&handle).ok_or(CKR_SESSION_HANDLE_INVALID)?)
    }

    pub fn session_info(&self, handle: CK_SESSION_HANDLE) -> Result<CK_SESSION_INFO> {
        let (token, flags) = self.with_session(handle, |session| Ok((session.token, session.flags)))?;
        let is_writable = flags & CKF_RW_SESSION != 0;
        let is_logged_in = lock(&self.sessions).logged_in.contains(&token);

        let state = match (is_writable, is_logged_in) {
            (false, false) => CKS_RO_PUBLIC_SESSION,
            (false, true) => CKS_RO_USER_FUNCTIONS,
            (true, false) => CKS_RW_PUBLIC_SESSION,
            (true, true) => CKS_RW_USER_FUNCTIONS,
        };
        Ok(CK_SESSION_INFO { slotID: token.slot(), state, flags, ulDeviceError: 0 })
    }

    /// Never reads the PIN: the certificate or token in the settings authenticates the program.
    pub fn login(&self, handle: CK_SESSION_HANDLE, user: CK_USER_TYPE) -> Result<()> {
        let token = self.with_session(handle, |session| Ok(session.token))?;
        if !matches!(user, CKU_USER | CKU_CONTEXT_SPECIFIC) {
            return Err(CKR_USER_TYPE_INVALID.into());
        }
        lock(&self.sessions).logged_in.insert(token);
        Ok(())
    }

    pub fn logout(&self, handle: CK_SESSION_HANDLE) -> Result<()> {
        let token = self.with_session(handle, |session| Ok(session.token))?;
        lock(&self.sessions).logged_in.remove(&token);
        Ok(())
    }

    pub fn attributes(
        &self,
        handle: CK_SESSION_HANDLE,
        object: CK_OBJECT_HANDLE,
        wanted: &[CK_ATTRIBUTE_TYPE],
    ) -> Result<Vec<Attribute>> {
        self.with_session(handle, |_| Ok(()))?;
        self.catalog.attributes(object, wanted)
    }

    pub fn start_search(&self, handle: CK_SESSION_HANDLE, template: &Template) -> Result<()> {
        let token = self.with_session(handle, |session| match session.found {
            Some(_) => Err(CKR_OPERATION_ACTIVE.into()),
            None => Ok(session.token),
        })?;

        let found = self.catalog.search(token, template)?;
        self.with_session(handle, |session| {
            session.found = Some(found.into());
            Ok(())
        })
    }

    pub fn continue_search(&self, handle: CK_SESSION_HANDLE, count_max: usize) -> Result<Vec<CK_OBJECT_HANDLE>> {
        self.with_session(handle, |session| {
            let found = session.found.as_mut().ok_or(CKR_OPERATION_NOT_INITIALIZED)?;
            Ok(found.drain(..count_max.min(found.len())).collect())
        })
    }

    pub fn end_search(&self, handle: CK_SESSION_HANDLE) -> Result<()> {
        self.with_session(handle, |session| session.found.take().map(drop).ok_or(CKR_OPERATION_NOT_INITIALIZED.into()))
    }

    pub fn start_operation(
        &self,
        handle: CK_SESSION_HANDLE,
        purpose: Purpose,
        mechanism: CK_MECHANISM_TYPE,
        parameter: &[u8],
        key: CK_OBJECT_HANDLE,
    ) -> Result<()> {
        let object = self.catalog.object(key);

        self.with_session(handle, |session| match (session.operation(purpose), purpose, object) {
            (Some(_), ..) => Err(CKR_OPERATION_ACTIVE.into()),
            (idle, Purpose::Sign, Some(Object::PrivateKey(key)))
            | (idle, Purpose::Verify, Some(Object::PublicKey(key))) => {
                *idle = Some(SignOperation::new(key, mechanism, parameter)?);
                Ok(())
            }
            (.., Some(Object::PrivateKey(_) | Object::PublicKey(_))) => Err(CKR_KEY_FUNCTION_NOT_PERMITTED.into()),
            _ => Err(CKR_KEY_HANDLE_INVALID.into()),
        })
    }

    /// Takes the operation out of its session. Any error therefore ends the operation, unless the caller puts it back.
    pub fn take_operation(&self, handle: CK_SESSION_HANDLE, purpose: Purpose) -> Result<SignOperation> {
        self.with_session(handle, |session| {
            session.operation(purpose).take().ok_or(CKR_OPERATION_NOT_INITIALIZED.into())
        })
    }

    fn keep_operation(&self, handle: CK_SESSION_HANDLE, purpose: Purpose, operation: SignOperation) -> Result<()> {
        self.with_session(handle, |session| {
            *session.operation(purpose) = Some(operation);
            Ok(())
        })
    }

    pub fn continue_operation(
        &self,
        handle: CK_SESSION_HANDLE,
        purpose: Purpose,
        mut operation: SignOperation,
        part: &[u8],
    ) -> Result<()> {
        operation.update(part)?;
        self.keep_operation(handle, purpose, operation)
    }

    pub fn finish_verifying(&self, mut operation: SignOperation, last_part: &[u8], signature: &[u8]) -> Result<()> {
        let key = operation.key.clone();
        let public_key = self.catalog.public_key(&key)?;

        operation.update(last_part)?;
        verify(key.kind, &public_key, &operation.into_request()?, signature)
    }

    /// `capacity` is the size of the program's buffer, in bytes.
    pub fn finish_signing(
        &self,
        handle: CK_SESSION_HANDLE,
        mut operation: SignOperation,
        last_part: &[u8],
        capacity: usize,
    ) -> Result<SignResult> {
        let key = operation.key.clone();
        let length = key.kind.signature_bytes();
        if capacity < length {
            return self.keep_operation(handle, Purpose::Sign, operation).map(|()| SignResult::Length(length));
        }

        operation.update(last_part)?;
        let signature = self.catalog.cluster.sign(&key, operation.into_request()?)?;

        if signature.len() != length {
            let why =
                format!("cannot sign with {}: a node sent {} bytes instead of {length}", key.label, signature.len());
            return Err(Error::new(CKR_DEVICE_ERROR, why));
        }
        Ok(SignResult::Signature(signature))
    }
}
