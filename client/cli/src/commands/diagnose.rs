//! `claviger operator diagnose`: checks how well the operating system protects the keys in a node's memory from other programs on the
//! same host.

use crate::failure::{EXIT_FAILED, Failure};
use crate::output::{CommandReport, format_table};
use serde_json::json;
use std::fs;

pub const EXAMPLES: &str = "\
Checks how well each clavigerd process on this host is protected from other programs. You need neither a certificate \
nor root privileges. The command exits 1 if a protection is missing. The systemd unit `deploy/clavigerd.service` \
enables all of them.

Examples:
  claviger operator diagnose
  claviger operator diagnose --output json";

/// What the operating system reports about a process and its host.
struct ProcessInfo {
    pid: u32,
    /// The content of /proc/PID/status.
    status: String,
    /// The content of /proc/PID/limits.
    limits: String,
    /// The user id that owns the files in /proc/PID. The owner is root if other processes of the same user cannot read this process.
    owner: u32,
    /// The number of swap devices and swap files.
    swaps: usize,
}

/// One protective measure, and its state.
#[derive(Debug, PartialEq, Eq)]
struct HardeningMeasure {
    name: &'static str,
    state: String,
    /// Whether the measure is in effect. None if the current user cannot find that out.
    good: Option<bool>,
}

pub fn check_process_hardening() -> Result<CommandReport, Failure> {
    let nodes: Vec<ProcessInfo> = clavigerd_pids()?.into_iter().filter_map(ProcessInfo::from_proc).collect();
    if nodes.is_empty() {
        return Err(Failure::new("no clavigerd runs on this host, or this user is not allowed to see the process")
            .with_next_step("run this command on the node's host, as root"));
    }

    let measured: Vec<(u32, Vec<HardeningMeasure>)> =
        nodes.iter().map(|process| (process.pid, process.hardening_measures())).collect();
    let missing = measured.iter().flat_map(|(_, measures)| measures).any(|measure| measure.good == Some(false));

    let json = measured.iter().map(|(pid, measures)| {
        let one = |m: &HardeningMeasure| json!({ "measure": m.name, "is": m.state, "good": m.good });
        json!({ "pid": pid, "measures": measures.iter().map(one).collect::<Vec<_>>() })
    });

    let rows = measured.iter().flat_map(|(pid, measures)| measures.iter().map(move |m| measure_row(*pid, m)));
    let text = format_table(&["process", "measure", "as it is", ""], &rows.collect::<Vec<_>>());
    let text = if missing { text + "\n`deploy/clavigerd.service` enables all of these protections" } else { text };

    let exit = if missing { EXIT_FAILED } else { 0 };
    Ok(CommandReport { exit, ..CommandReport::new(json!({ "nodes": json.collect::<Vec<_>>() }), text) })
}

fn measure_row(pid: u32, measure: &HardeningMeasure) -> Vec<String> {
    let verdict = match measure.good {
        Some(true) => "good",
        Some(false) => "MISSING",
        None => "",
    };
    vec![pid.to_string(), measure.name.to_owned(), measure.state.clone(), verdict.to_owned()]
}

fn clavigerd_pids() -> Result<Vec<u32>, Failure> {
    let listed = fs::read_dir("/proc").map_err(|error| {
        Failure::new(format!("/proc cannot be read: {error}")).with_next_step("run this command on the node's host")
    })?;

    let numbers = listed.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let ours = |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "clavigerd\n");
    let mut pids: Vec<u32> = numbers.filter(ours).collect();
    pids.sort_unstable();
    Ok(pids)
}

impl ProcessInfo {
    /// Reads the information about a process from /proc. Returns None if the process has exited in the meantime.
    fn from_proc(pid: u32) -> Option<ProcessInfo> {
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
        let owner = claviger_host::os::owner_id(&fs::metadata(format!("/proc/{pid}/status")).ok()?)?;
        let swaps = fs::read_to_string("/proc/swaps").map_or(0, |swaps| swaps.lines().count().saturating_sub(1));
        Some(ProcessInfo { pid, status: read("status")?, limits: read("limits")?, owner, swaps })
    }

    fn hardening_measures(&self) -> Vec<HardeningMeasure> {
        let measure = |name, is: &str, good| HardeningMeasure { name, state: is.to_owned(), good };
        let either = |what, good: bool, yes, no| measure(what, if good { yes } else { no }, Some(good));

        let user = self.status_field("Uid:", 1);
        let root = user == "0";
        let of_others = if root {
            measure("memory, for others of its user", "its user is root, who can read it", None)
        } else {
            either("memory, for others of its user", self.owner == 0, "shut", "debuggers can read it")
        };

        // Count the memory as locked only if the locked size covers the whole resident size. A library may have locked just a few
        // pages.
        let kib = |name| self.status_field(name, 0).parse::<u64>().unwrap_or_default();
        let locked = kib("VmLck:") > 0 && kib("VmLck:") >= kib("VmRSS:");
        let swap = match (locked, self.swaps) {
            (true, _) => "its memory is locked",
            (false, 0) => "this host has none",
            (false, _) => "its memory can be written there",
        };

        let is_unswapped = (locked || self.swaps == 0) && matches!(self.status_field("VmSwap:", 0), "0" | "");

        let has_no_new_privileges = self.status_field("NoNewPrivs:", 0) == "1";
        let has_no_capabilities = self.status_field("CapEff:", 0).trim_matches('0').is_empty();
        let has_seccomp_filter = self.status_field("Seccomp:", 0) == "2";

        vec![
            either("user", !root, user, "root: an attacker in this process controls the host"),
            either("core dumps", self.has_core_dumps_disabled(), "none", "its memory can be written to a disk"),
            of_others,
            measure("swap", swap, Some(is_unswapped)),
            either("new privileges", has_no_new_privileges, "none", "a program that it starts can get some"),
            either("capabilities", has_no_capabilities, "none", "it has some"),
            either("system calls", has_seccomp_filter, "filtered", "not filtered"),
        ]
    }

    /// Finds the line of /proc/PID/status that starts with `name`, and returns the word at index `at` in the rest of that line.
    fn status_field(&self, name: &str, at: usize) -> &str {
        let line = self.status.lines().find_map(|line| line.strip_prefix(name));
        line.and_then(|line| line.split_whitespace().nth(at)).unwrap_or_default()
    }

    fn has_core_dumps_disabled(&self) -> bool {
        let line = self.limits.lines().find_map(|line| line.strip_prefix("Max core file size"));
        line.is_some_and(|line| line.split_whitespace().take(2).eq(["0", "0"]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: &str = "\
Limit                     Soft Limit           Hard Limit           Units     
Max core file size        0                    0                    bytes     
Max locked memory         unlimited            unlimited            bytes     
";

    /// A process as `deploy/clavigerd.service` runs it.
    fn hardened_process() -> ProcessInfo {
        let status = "Name:\tclavigerd\nUid:\t997\t997\t997\t997\nVmLck:\t  90112 kB\nVmRSS:\t  61440 kB\nVmSwap:\t       0 kB\nCapEff:\t0000000000000000\n\
                      NoNewPrivs:\t1\nSeccomp:\t2\n";
        ProcessInfo { pid: 7, status: status.into(), limits: LIMITS.into(), owner: 0, swaps: 1 }
    }

    fn missing_measures(process: &ProcessInfo) -> Vec<&'static str> {
        process
            .hardening_measures()
            .into_iter()
            .filter(|measure| measure.good == Some(false))
            .map(|measure| measure.name)
            .collect()
    }

    #[test]
    fn each_measure_that_is_missing_is_named() {
        assert_eq!(missing_measures(&hardened_process()), Vec::<&str>::new());
        let with = |from: &str, to: &str| {
            let process = hardened_process();
            assert!(process.status.contains(from), "{from}");
            missing_measures(&ProcessInfo { status: process.status.replace(from, to), ..process })
        };
        assert_eq!(with("997\t997\t997", "0\t0\t0"), ["user"]);
        assert_eq!(with("90112 kB", "0 kB"), ["swap"]);
        assert_eq!(with("90112 kB", "64 kB"), ["swap"], "pages of some library");
        assert_eq!(
            with("VmSwap:\t       0", "VmSwap:\t      12"),
            ["swap"],
            "some of it was written before it was locked"
        );
        assert_eq!(with("NoNewPrivs:\t1", "NoNewPrivs:\t0"), ["new privileges"]);
        assert_eq!(with("CapEff:\t0000000000000000", "CapEff:\t0000000000004000"), ["capabilities"]);
        assert_eq!(with("Seccomp:\t2", "Seccomp:\t0"), ["system calls"]);
        assert_eq!(
            missing_measures(&ProcessInfo { owner: 997, ..hardened_process() }),
            ["memory, for others of its user"]
        );
        let dumps = LIMITS.replace("size        0 ", "size        unlimited ");
        assert_eq!(missing_measures(&ProcessInfo { limits: dumps, ..hardened_process() }), ["core dumps"]);
    }

    #[test]
    fn a_host_without_swap_needs_no_locked_memory() {
        let process = hardened_process();
        let status = process.status.replace("90112 kB", "0 kB");
        assert_eq!(missing_measures(&ProcessInfo { status, swaps: 0, ..process }), Vec::<&str>::new());
    }
}
