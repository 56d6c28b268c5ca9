//! clavigerd: the node as a process. This crate gives the node a real clock, randomness, disk and network, and adds configuration,
//! TLS and hardening. The node's logic is in `claviger-server`, and the module `wiring` connects it to these parts. Nearly all of
//! this crate is a library, so that a test can run the same process on a faulty disk.
//!
//! This crate must not contain any of the node's decision logic, because the simulator runs the node without this crate.

pub mod args;
mod body_limit;
mod clock;
mod config;
mod connection;
mod connection_limit;
mod data_folder;
mod dev;
mod dev_keys;
mod dial_failures;
mod disk_budget;
mod entropy;
mod evict_oldest;
#[cfg(any(test, feature = "fuzz"))]
#[doc(hidden)]
pub mod fuzz;
mod hardening;
mod hsm_commands;
mod identity_file;
mod in_flight;
mod key_program;
mod listen;
mod listeners;
mod logs;
mod metrics_server;
mod network;
mod outgoing;
mod pacing;
mod peer;
mod peer_framing;
mod pin;
mod process_metrics;
mod protocols;
mod removal;
mod shares;
mod slow_disk;
mod strangers;
mod tls;
mod traffic;
mod wiring;
mod write_coalescer;

use claviger_env::clock::Clock;
use claviger_host::home;
use claviger_rocks::OpenFailed;
use claviger_server::{NodeExit, NodeStartFailed};
use config::{DaemonConfig, HsmSection, UnsealSection};
pub use config::{Protocols, TokenPorts};
use data_folder::FolderGone;
pub use dev::DevOptions;
pub use dev_keys::DevKey;
pub use hsm_commands::{generate_hsm_key, test_hsm};
use std::{error::Error, fmt::Write, path::Path};
pub use wiring::Hooks;

const _: () = assert!(!claviger_core::MUTANTS, "a daemon is never built with planted bugs");

/// Result of a subcommand. The error is a sentence for the operator.
pub type CommandResult<T = ()> = Result<T, Box<dyn Error>>;

/// Runs a node until a signal or an error stops it. `ticket` is a file with a join ticket. If the node is not in a cluster yet, it
/// joins the cluster that issued the ticket.
///
/// # Errors
/// Fails if the node cannot start, or if an error forces it to stop.
pub fn run_node(file: &Path, ticket: Option<&Path>) -> CommandResult {
    let config = DaemonConfig::load(file)?;
    logs::init_logging(&config.log);
    hardening::harden_process()?;
    let ticket = ticket.map(|file| tls::read_join_ticket(file, config.node.id)).transpose()?;
    wiring::build_runtime_and_run_node(config, None, ticket, Hooks::default())
}

/// Whether a person must act before the node is started again.
pub fn needs_operator_before_restart(error: &(dyn Error + 'static)) -> bool {
    let damaged = error.downcast_ref::<OpenFailed>().is_some_and(|error| matches!(error, OpenFailed::Damaged { .. }));
    let refused = error.downcast_ref::<NodeStartFailed>().is_some_and(NodeStartFailed::needs_operator);
    damaged
        || refused
        || error.is::<FolderGone>()
        || error.is::<removal::NodeRemoved>()
        || error.is::<identity_file::IdentityKeyMismatch>()
        || error.downcast_ref::<NodeExit>().is_some_and(|ended| ended.needs_operator)
}

/// Like [`run_node`], but with hooks that inject bugs or add baseline services for benchmarks.
///
/// # Errors
/// As [`run_node`].
pub fn run_node_with_hooks(file: &Path, hooks: Hooks) -> CommandResult {
    let config = DaemonConfig::load(file)?;
    logs::init_logging(&config.log);
    hardening::harden_process()?;
    wiring::build_runtime_and_run_node(config, None, None, hooks)
}

/// Runs a development node, which unseals itself, in a folder of its own.
///
/// # Errors
/// As [`run_node`].
pub fn run_dev_node(data: &Path, options: DevOptions) -> CommandResult {
    hardening::harden_process()?;
    // Expand `~` here, because the shell does not expand it in `--data=~/dev`.
    let data = data
        .to_str()
        .and_then(|text| home::resolve_against_home_or_base(Path::new(""), text))
        .unwrap_or_else(|| data.to_owned());
    let home = dev::DevFolder::open_or_create(&data, options)?;
    logs::init_logging(&home.config.log);
    wiring::build_runtime_and_run_node(home.config.clone(), Some(home), None, Hooks::default())
}

/// Checks a configuration and all files that it names. Returns the effective settings, without secrets.
///
/// # Errors
/// Fails if the configuration is invalid, or if a file that it names cannot be used.
pub fn check_config_and_report_settings(file: &Path) -> CommandResult<String> {
    let config = DaemonConfig::load(file)?;
    let now = clock::MachineClock.now();
    let configs = tls::TlsConfigs::load(&config, now)?;
    if let UnsealSection::Static(slot) = &config.unseal {
        drop(tls::read_static_slot_key(slot)?);
    }
    data_folder::check_exists_or_can_be_created(&config.node.data_dir)?;
    let mut text = config.to_string();
    match identity_file::check_key_matches(&config, &configs.identity) {
        // Convert the error to text, so that `check` does not exit with status 3. Only a node that was started uses that status.
        Ok(compared) => compared.map_err(|other| other.to_string())?,
        Err(e) => writeln!(text, "# tls.peers: the key was not compared with the key in the data folder: {e}")?,
    }
    // Only warn about an unusable data folder. A service manager may run this check before each start, and it stops retrying only if
    // the node exits with status 3. So the check must pass, and let the node itself start and exit with that status.
    let obstacle = describe_unusable_data_folder(&config);
    if let Some(obstacle) = &obstacle {
        writeln!(text, "# node: {obstacle}")?;
    } else if identity_file::read_node_number(&config).is_some() {
        writeln!(
            text,
            "# node: the database was not opened; `cluster` is compared with the database only when the node starts"
        )?;
    }
    if let Some(HsmSection::Program(program)) = &config.hsm {
        if let Some(hint) = program.shell_line_hint() {
            writeln!(text, "# hsm: `program` looks like a shell command line; {hint}")?;
        }
        writeln!(text, "# hsm: the program was not run; `clavigerd hsm-key` tries it")?;
    }
    if let Some(HsmSection::Pkcs11(hsm)) = &config.hsm {
        // Only warn about HSM problems, because a node can still vote without its HSM. Do not log in to the HSM here. A service
        // manager may run this check before each start, and a wrong PIN would then be tried twice: by the check and by the node.
        let pin = tls::read_pin(&hsm.pin_file).map(drop).map_err(|error| error.to_string());
        let module_exists =
            std::fs::metadata(&hsm.module).map(drop).map_err(|e| format!("{}: {e}", hsm.module.display()));
        for error in [pin, module_exists].into_iter().filter_map(Result::err) {
            writeln!(text, "# hsm: {error}; until that is corrected, custodians must open the node")?;
        }
    }
    // These characters suggest a list or a pattern instead of one name. Only warn, because a context name may be any text.
    for name in config.audit_context.iter().filter(|name| name.contains([',', ';', ' ', '"', '*'])) {
        writeln!(
            text,
            "# audit: `context` records only a pair with the exact name {name:?}; list each name by itself"
        )?;
    }
    if config.audit_retention.keep_days.is_some_and(|days| days < config.audit_retention.keep_days_min) {
        writeln!(text, "# audit: records stay longer than `keep_days`, because `keep_days_min` is higher")?;
    }
    if let Some(warning) = config.peer_address_mismatch_warning() {
        writeln!(text, "# peers: {warning}")?;
    }
    if config.tls_clients.ca != config.tls_peers.ca
        && have_same_content(&config.tls_clients.cert, &config.tls_peers.cert)
    {
        let warning = "cert is also the certificate of [tls.peers]; callers refuse it unless they trust the nodes' CA";
        writeln!(text, "# tls.clients: {warning}")?;
    }
    for (section, period) in &configs.expiries {
        writeln!(text, "# {section}: the certificate expires at {}", period.expires_at)?;
    }

    let verdict = if obstacle.is_some() { "the node will not start with this data folder" } else { "good" };
    writeln!(text, "# {}: {verdict}", file.display())?;
    Ok(text)
}

fn describe_unusable_data_folder(config: &DaemonConfig) -> Option<String> {
    if let Err(removed) = removal::check_not_removed(&config.node.data_dir) {
        return Some(removed.to_string());
    }

    let owner = identity_file::read_node_number(config).filter(|owner| *owner != config.node.id.0)?;
    Some(format!("the data folder belongs to node {owner}; check `data_dir`, and which disk is mounted there"))
}

fn have_same_content(one: &Path, other: &Path) -> bool {
    std::fs::read(one).is_ok_and(|one| std::fs::read(other).is_ok_and(|other| one == other))
}
