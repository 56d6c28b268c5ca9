//! What a run needs of the machine. It is checked before anything starts.

use super::run_tool;
use crate::nemesis::Nemesis;
use crate::power::prerequisites::{self, is_installed};
use crate::workload::{Workload, prometheus_path};
use std::process::Command;

/// Programs, and the Debian packages that have them.
const PROGRAMS: [(&str, &str); 7] = [
    ("ip", "iproute2"),
    ("nft", "nftables"),
    ("nsenter", "util-linux"),
    ("mount", "mount"),
    ("timeout", "coreutils"),
    ("protoc", "protobuf-compiler"),
    ("go", "golang-go"),
];

/// Uses what the nemeses need of nftables, in a namespace that ends with the command.
const TRIAL_RULES: &str = "table netdev trial { chain rules { type filter hook ingress device lo priority 0;
    tcp dport 1 numgen random mod 100 < 1 counter reject with tcp reset; }; }\n";

/// One line for each thing that is missing.
pub fn list_missing(workloads: &[Workload], nemeses: &[Nemesis]) -> Vec<String> {
    let mut missing = Vec::new();
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        missing.push("root, for network namespaces and mounts".to_owned());
    }
    let mut programs = PROGRAMS.to_vec();
    if workloads.contains(&Workload::Truth) && !prometheus_path().is_file() {
        programs.push(("prometheus", "prometheus"));
    }
    let preloads_library = |nemesis: &Nemesis| nemesis.needs_clock() || nemesis.delays_syncs();
    if nemeses.iter().any(preloads_library) || workloads.contains(&Workload::Irreversible) {
        programs.push(("cc", "gcc"));
    }
    if nemeses.iter().any(|nemesis| nemesis.needs_volumes()) {
        programs.push(("mkfs.ext4", "e2fsprogs"));
    }
    let absent = programs.iter().filter(|(program, _)| !is_installed(program));
    missing.extend(absent.map(|(program, package)| format!("{program}, of the package {package}")));
    if run_tool(Command::new("python3").args(["-c", "import grpc, google.protobuf"]), "").is_err() {
        missing.push("python3 with grpcio and protobuf, which `make jepsen` provides".into());
    }
    if missing.is_empty() {
        let trial = run_tool(Command::new("unshare").args(["--net", "nft", "--file", "-"]), TRIAL_RULES);
        missing.extend(trial.err().map(|error| format!("network namespaces with nftables for devices: {error}")));
    }
    if missing.is_empty() && nemeses.iter().any(|nemesis| nemesis.needs_volumes()) {
        missing.extend(prerequisites::find_missing());
    }
    missing
}
