//! claviger-pkcs11-module: a PKCS #11 2.40 module that signs with keys of a cluster. Section numbers refer to that standard.
//!
//! The module runs inside other programs, so it must never crash, hang or kill them. It has no background thread, installs no
//! signal handler, and holds no lock during a call to a node.

#[cfg(not(panic = "unwind"))]
compile_error!("a panic must not abort the program that has loaded the module");

mod attributes;
mod catalog;
mod certificates;
mod cluster;
mod config;
mod error;
mod ffi;
mod fork_guard;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod key;
mod log;
mod mechanism;
mod module;
mod process;
mod sign;
mod stack;
mod token;
mod verify;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores mutex poisoning, because `ffi` refuses every call after a panic.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
