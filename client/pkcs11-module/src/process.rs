//! The module's state in this process, and what the child of a fork inherits.
//!
//! This state is never dropped. A forked child shares its parent's epoll set and TLS stream, so dropping them would disturb the parent.

use crate::catalog::Catalog;
use crate::cluster::RemoteCluster;
use crate::config::{Environment, Settings, load_settings};
use crate::error::{Error, Result};
use crate::lock;
use crate::log::Log;
use crate::module::Module;
use crate::token::Token;
use cryptoki_sys::*;
use std::sync::{Mutex, OnceLock};
use x509_parser::oid_registry::OID_X509_COMMON_NAME;
use x509_parser::prelude::{FromDer, X509Extension, oid_registry, oid2abbrev};

/// The first process that called `C_Initialize`: either the current process or one of its ancestors.
static FIRST: OnceLock<Box<Process>> = OnceLock::new();

#[derive(Default)]
struct Process {
    id: u32,
    is_initialized: Mutex<bool>,
    /// Empty while there is no settings file.
    module: OnceLock<Module>,
    /// The state of the next forked child. This is set only in the memory of that child and its descendants. Each child appends its own
    /// state to this linked list, so it never waits for a lock of its parent.
    descendant: OnceLock<Box<Process>>,
}

/// Iterates from the first process to its newest descendant.
fn lineage() -> impl Iterator<Item = &'static Process> {
    std::iter::successors(FIRST.get(), |process| process.descendant.get()).map(|process| &**process)
}

fn this_process() -> Option<&'static Process> {
    lineage().last().filter(|process| process.id == std::process::id())
}

fn register_this_process() -> &'static Process {
    let id = std::process::id();
    let place = match lineage().last() {
        Some(newest) if newest.id == id => return newest,
        Some(ancestor) => &ancestor.descendant,
        None => &FIRST,
    };
    place.get_or_init(|| Box::new(Process { id, ..Process::default() }))
}

pub fn initialize(environment: Environment) -> Result<()> {
    let process = register_this_process();
    let mut is_initialized = lock(&process.is_initialized);
    if *is_initialized {
        return Err(CKR_CRYPTOKI_ALREADY_INITIALIZED.into());
    }

    if process.module.get().is_none() {
        let connect = |settings: &Settings| Box::new(RemoteCluster::new(settings));
        // A child inherits its parent's settings. It might not find the settings file, because nginx clears its workers' environment.
        let catalog = match lineage().filter_map(|ancestor| ancestor.module.get()).last() {
            Some(parent) => Some(parent.catalog.inherit(connect(&parent.catalog.settings))),
            None => load_settings(environment)?.map(|settings| Catalog::new(settings.clone(), connect(&settings))),
        };
        if let Some(catalog) = catalog {
            initialize_libraries();
            process.module.get_or_init(|| Module::new(catalog));
        }
    }

    *is_initialized = true;
    Ok(())
}

/// Initializes the libraries early. They would otherwise initialize themselves during a TLS handshake, where `fork_guard` does not
/// protect them.
fn initialize_libraries() {
    const EMPTY_BASIC_CONSTRAINTS: &[u8] = &[0x30, 9, 6, 3, 0x55, 0x1d, 0x13, 4, 2, 0x30, 0];
    aws_lc_rs::init();
    drop(X509Extension::from_der(EMPTY_BASIC_CONSTRAINTS));
    let _ = oid2abbrev(&OID_X509_COMMON_NAME, oid_registry());
}

pub fn finalize() -> Result<()> {
    let process = this_process().ok_or(CKR_CRYPTOKI_NOT_INITIALIZED)?;
    let mut is_initialized = lock(&process.is_initialized);
    if !std::mem::take(&mut *is_initialized) {
        return Err(CKR_CRYPTOKI_NOT_INITIALIZED.into());
    }

    if let Some(module) = process.module.get() {
        for token in Token::ALL {
            module.close_all_sessions(token);
        }
        module.catalog.cluster.disconnect();
    }
    Ok(())
}

/// Returns None if there is no settings file. The module then has no slots.
pub fn configured_module() -> Result<Option<&'static Module>> {
    let process = this_process().filter(|process| *lock(&process.is_initialized));
    Ok(process.ok_or(CKR_CRYPTOKI_NOT_INITIALIZED)?.module.get())
}

/// Returns the module for a call that takes a session handle. Fails with `CKR_SESSION_HANDLE_INVALID` if there is no settings file.
pub fn module() -> Result<&'static Module> {
    configured_module()?.ok_or(CKR_SESSION_HANDLE_INVALID.into())
}

/// Returns the token for a call that takes a slot ID. Fails with `CKR_SLOT_ID_INVALID` if there is no settings file.
pub fn token(slot: CK_SLOT_ID) -> Result<Token> {
    configured_module()?.ok_or(CKR_SLOT_ID_INVALID)?;
    Token::in_slot(slot)
}

pub fn report(error: &Error) {
    match this_process().and_then(|process| process.module.get()) {
        Some(module) => module.catalog.log.report(error),
        None => Log::default().report(error),
    }
}
