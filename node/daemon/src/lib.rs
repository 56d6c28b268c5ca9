//! clavigerd: the node as a process. It gives the node a real clock, randomness, disk and network, and adds
//! configuration, TLS and hardening. The node itself is `claviger-server`; `wiring` connects the two. Nearly all of it
//! is a library, so that a test can run the same process on a faulty disk.
//!
//! Must not contain decisions of the node: the simulator runs the node without this crate.

pub mod args;
mod body_limit;
mod clock;
mod config;
mod connection_limit;
mod data_folder;
mod dev;
mod entropy;
mod evict_oldest;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod hardening;
mod identity_file;
mod in_flight;
mod line;
mod listen;
mod logs;
mod network;
mod outgoing;
mod peer;
mod pin;
mod process_metrics;
mod protocols;
mod removal;
mod scrape;
mod tls;
mod traffic;
mod wiring;
mod write_coalescer;

use claviger_core::crypto::SigningKey;
use claviger_env::clock::Clock;
use claviger_host::home;
use claviger_rocks::OpenFailed;
use claviger_server::{Ended, StartFailed};
pub use config::Protocols;
use config::{Config, Unseal};
use data_folder::FolderGone;
use pin::Pin;
use std::{error::Error, fmt::Write, net::SocketAddr, path::Path, sync::Arc};
pub use wiring::Hooks;

const _: () = assert!(!claviger_core::MUTANTS, "a daemon is never built with planted bugs");

/// Result of a subcommand. The error is a sentence for the operator.
pub type Done<T = ()> = Result<T, Box<dyn Error>>;

/// Runs a node until a signal or an error ends it. `ticket` is a file with a join ticket: a node that belongs to no
/// cluster yet joins the one that issued it.
///
/// # Errors
/// Why the node could not start, or had to end.
pub fn run(file: &Path, ticket: Option<&Path>) -> Done {
    let config = Config::load(file)?;
    logs::start(&config.log);
    hardening::harden()?;
    let ticket = ticket.map(|file| tls::ticket(file, config.node.id)).transpose()?;
    wiring::run(config, None, ticket, Hooks::default())
}

/// Whether a person must act before the node is started again.
pub fn is_for_people(why: &(dyn Error + 'static)) -> bool {
    let damaged = why.downcast_ref::<OpenFailed>().is_some_and(|why| matches!(why, OpenFailed::Damaged { .. }));
    let refused = why.downcast_ref::<StartFailed>().is_some_and(StartFailed::is_for_people);
    damaged
        || refused
        || why.is::<FolderGone>()
        || why.is::<removal::Removed>()
        || why.is::<identity_file::OtherKey>()
        || why.downcast_ref::<Ended>().is_some_and(|ended| ended.for_people)
}

/// Like [`run`], with hooks: for planted bugs, and for services to measure against.
///
/// # Errors
/// As [`run`].
pub fn run_with(file: &Path, hooks: Hooks) -> Done {
    let config = Config::load(file)?;
    logs::start(&config.log);
    hardening::harden()?;
    wiring::run(config, None, None, hooks)
}

/// Runs a development node, which unseals itself, in a folder of its own.
///
/// # Errors
/// As [`run`].
pub fn develop(data: &Path, listen: SocketAddr, short_periods: bool, protocols: config::Protocols) -> Done {
    if !protocols.kmip.iter().chain(&protocols.transit).all(|address| address.ip().is_loopback()) {
        return Err("a development node listens on a loopback address only".into());
    }
    hardening::harden()?;
    // The shell does not replace `~` in `--data=~/dev`.
    let data = data.to_str().and_then(|text| home::located(Path::new(""), text)).unwrap_or_else(|| data.to_owned());
    let mut home = dev::Home::take(&data, listen)?;
    (home.short_periods, home.config.protocols) = (short_periods, protocols);
    logs::start(&home.config.log);
    wiring::run(home.config.clone(), Some(home), None, Hooks::default())
}

/// Creates the key that `[hsm]` names inside its token, and returns a report. `pin_file` replaces the PIN file of the
/// configuration; `-` reads standard input.
///
/// # Errors
/// The section or the PIN is missing, the token refuses, or the new key does not decrypt what it has encrypted.
pub fn make_hsm_key(file: &Path, pin_file: Option<&Path>) -> Done<String> {
    let config = Config::load(file)?;
    hardening::harden()?;
    let hsm = config.hsm.as_ref().ok_or_else(|| format!("{}: the section [hsm] is missing", file.display()))?;
    let pin = match pin_file {
        Some(file) if file == "-" => Pin::standard_input()?,
        Some(file) => Pin::file(file.to_owned()),
        None => Pin::file(hsm.pin_file.clone()),
    };
    pin.read().map(drop).map_err(|why| {
        format!("{why}; name another file with --pin-file, or use `--pin-file -` to read standard input")
    })?;
    let identity = SigningKey::from_seed(tls::identity_seed(&config.tls_peers)?);
    let settings = pin::entered(hsm, pin, &config.node.data_dir, identity);
    claviger_pkcs11::generate_key(settings, Arc::new(entropy::MachineEntropy))?;
    Ok(format!(
        "the token {:?} has created the key {:?}. The key was tested, and cannot leave the token\n",
        hsm.token, hsm.key
    ))
}

/// Checks a configuration and all files that it names. Returns the effective settings, without secrets.
///
/// # Errors
/// What is wrong with the configuration or a file.
pub fn check(file: &Path) -> Done<String> {
    let config = Config::load(file)?;
    let now = clock::MachineClock.now();
    let credentials = tls::Credentials::load(&config, now)?;
    if let Unseal::Static(slot) = &config.unseal {
        drop(tls::static_slot(slot)?);
    }
    data_folder::check(&config.node.data_dir)?;
    let mut text = config.to_string();
    match identity_file::compare(&config, &credentials.identity) {
        // Returned as text, so that the exit status is not 3: that status is only for a node that was started.
        Ok(compared) => compared.map_err(|other| other.to_string())?,
        Err(e) => writeln!(text, "# tls.peers: the key was not compared with that of the data folder: {e}")?,
    }
    // Only a warning: a service that checks before each start must reach the start, whose exit status 3 ends its
    // retries.
    if let Err(removed) = removal::check(&config.node.data_dir) {
        writeln!(text, "# node: {removed}")?;
    }
    if let Some(hsm) = &config.hsm {
        // Only a warning, because a node without its HSM still votes. And no login: a service that checks before each
        // start would try a wrong PIN twice.
        let pin = tls::pin(&hsm.pin_file).map(drop).map_err(|why| why.to_string());
        let there = std::fs::metadata(&hsm.module).map(drop).map_err(|e| format!("{}: {e}", hsm.module.display()));
        for why in [pin, there].into_iter().filter_map(Result::err) {
            writeln!(text, "# hsm: {why}; until that is corrected, custodians must open the node")?;
        }
    }
    if let Some(why) = config.told_elsewhere() {
        writeln!(text, "# peers: {why}")?;
    }
    if config.tls_clients.ca != config.tls_peers.ca && same_content(&config.tls_clients.cert, &config.tls_peers.cert) {
        let why = "cert is also the certificate of [tls.peers]; callers refuse it unless they trust the authority of the nodes";
        writeln!(text, "# tls.clients: {why}")?;
    }
    for (section, expires_at) in credentials.expiries {
        writeln!(text, "# {section}: the certificate expires at {expires_at}")?;
    }
    writeln!(text, "# {}: good", file.display())?;
    Ok(text)
}

fn same_content(one: &Path, other: &Path) -> bool {
    std::fs::read(one).is_ok_and(|one| std::fs::read(other).is_ok_and(|other| one == other))
}
