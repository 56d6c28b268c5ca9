//! Hardens the process before it holds a secret.

use rustix::{
    fs::Mode,
    mm::{MlockAllFlags, mlockall},
    process::{DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit, umask},
    thread::{CapabilitySet, capabilities, set_no_new_privs},
};
use std::{fs, io};

/// Forbids core dumps, new privileges, and access to our memory by processes of the same user. Makes new files private.
/// Raises the limit of open files as far as the system allows: each connection needs one.
///
/// # Errors
/// Fails if the system rejects a step. The process must then exit, because it is not hardened.
pub fn harden_process() -> io::Result<()> {
    umask(Mode::RWXG | Mode::RWXO);
    setrlimit(Resource::Core, Rlimit { current: Some(0), maximum: Some(0) })?;
    set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    set_no_new_privs(true)?;

    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, maximum: files.maximum })?;
    Ok(())
}

/// Warns if `sockets` connections on one port would reach the open file limit. At that limit, an administrator could not connect.
pub fn check_open_files_limit(sockets: usize) {
    if let Some(warning) = describe_low_open_files_limit(getrlimit(Resource::Nofile).current, sockets) {
        tracing::warn!("{warning}");
    }
}

/// `limit` is None if there is no limit.
fn describe_low_open_files_limit(limit: Option<u64>, sockets: usize) -> Option<String> {
    let limit = limit.filter(|limit| *limit <= sockets as u64)?;
    Some(format!(
        "the limit of open files is {limit}, but limits.connections and limits.handshakes allow {sockets} sockets per port, so \
         leaked connections can lock out administrators: raise LimitNOFILE= or `ulimit -n`, or lower these settings"
    ))
}

/// Locks all memory of the process to keep it out of swap. Locking only our own buffers is not enough, because plaintexts also pass
/// through library buffers. Logs the result, and what to change if memory could be swapped out.
pub fn try_lock_memory_and_log() {
    match lock_memory() {
        Ok(()) => tracing::info!("memory is locked: keys cannot be written to swap"),
        Err(_) if !has_swap() => {
            tracing::info!("memory is not locked; this host has no swap, so keys cannot be swapped out")
        }
        Err(error) => tracing::warn!(
            error = %error,
            "keys in memory may be written to this host's swap: set LimitMEMLOCK=infinity, or turn swap off"
        ),
    }
}

/// Locks all memory. Fails if a limit on locked memory applies, because the process would end when it later reached that limit.
fn lock_memory() -> io::Result<()> {
    let bound = getrlimit(Resource::Memlock).maximum;
    let exempt = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK));
    match bound {
        None => setrlimit(Resource::Memlock, Rlimit { current: None, maximum: None })?,
        Some(_) if exempt => {}
        Some(bytes) => return Err(io::Error::other(format!("only {bytes} bytes of memory may be locked"))),
    }

    // With `ONFAULT`, pages that are never touched take no memory.
    Ok(mlockall(MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT)?)
}

/// Returns true if the host has swap, or if the swap configuration cannot be read.
fn has_swap() -> bool {
    fs::read_to_string("/proc/swaps").map_or(true, |swaps| swaps.lines().count() > 1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::dumpable_behavior;
    use std::process::Command;

    #[test]
    fn warns_if_one_port_can_use_up_the_open_files() {
        let warns = |limit| describe_low_open_files_limit(limit, 5_120).is_some();
        assert_eq!([Some(4_096), Some(65_536), None].map(warns), [true, false, false]);
    }

    /// Runs in a process of its own, because hardening cannot be undone.
    #[test]
    fn hardening_forbids_memory_access_and_core_dumps() {
        let args = ["--exact", "hardening::tests::hardened_process_is_not_dumpable", "--ignored"];
        let out = Command::new(std::env::current_exe().unwrap()).args(args).output().unwrap();
        let stdout = String::from_utf8_lossy(&out.stdout);
        assert!(out.status.success() && stdout.contains("1 passed"), "{stdout}");
    }

    #[test]
    #[ignore = "run by the one above, in a process of its own"]
    fn hardened_process_is_not_dumpable() {
        harden_process().unwrap();
        assert_eq!(dumpable_behavior().unwrap(), DumpableBehavior::NotDumpable);
        assert_eq!(getrlimit(Resource::Core), Rlimit { current: Some(0), maximum: Some(0) });
    }
}
