//! `demo.json`: the demo's results, for programs. The end-to-end test verifies them independently.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The contents of `demo.json`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct DemoReport {
    /// Where the cluster's files are, or were.
    pub folder: PathBuf,
    /// The nodes as they were at the end.
    pub nodes: Vec<NodeReport>,
    /// The leader that was killed.
    pub killed: KilledNode,
    /// The leader's number before the kill, and its term.
    pub before: LeaderTerm,
    /// The leader's number after the kill, and its term.
    pub after: LeaderTerm,
    /// Longest time without a success around the kill.
    pub gaps: FailoverGaps,
    /// Keys whose creation was acknowledged while the leader was killed, all of them found afterwards.
    pub acknowledged_keys: usize,
    /// How long the demo took, in seconds.
    pub seconds: f64,
}

/// A node.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// Its number.
    pub id: u64,
    /// Its process id.
    pub pid: u32,
    /// Where callers reach it.
    pub address: String,
}

/// The kill.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct KilledNode {
    /// The node's number.
    pub node: u64,
    /// Its process id.
    pub pid: u32,
    /// When, in microseconds since 1970.
    pub at_us: u64,
}

/// A leader and its term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderTerm {
    /// The node's number.
    pub node: u64,
    /// The term.
    pub term: u64,
}

/// The longest gaps of both clients, in milliseconds, and the journals that they were computed from.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FailoverGaps {
    /// Between two encryptions.
    pub encrypt_ms: f64,
    /// Between two keys created.
    pub create_ms: f64,
    /// The journal of the client that encrypts.
    pub encrypt_journal: PathBuf,
    /// The journal of the client that creates keys.
    pub create_journal: PathBuf,
}

impl DemoReport {
    /// Records the cluster's folder and its running nodes.
    pub fn record_nodes(&mut self, cluster: &ProcessCluster) {
        self.folder = cluster.folder.path().to_owned();
        let running = cluster.nodes.iter().filter_map(|n| Some((n, n.pid()?)));
        self.nodes =
            running.map(|(n, pid)| NodeReport { id: n.id(), pid, address: n.client_address().to_string() }).collect();
    }

    /// Writes `target/demo.json`; the folder is that of `CARGO_TARGET_DIR` where it is set.
    pub fn write_json_file(&self) -> Result<PathBuf> {
        let path = report_path();
        if let Some(folder) = path.parent() {
            std::fs::create_dir_all(folder).context(folder.display())?;
        }
        std::fs::write(&path, serde_json::to_vec_pretty(self)?).context(path.display())?;
        Ok(path)
    }

    /// Reads `demo.json`.
    pub fn read_json_file() -> Result<DemoReport> {
        Ok(serde_json::from_slice(&std::fs::read(report_path()).context(report_path().display())?)?)
    }
}

/// The path of `demo.json`.
pub fn report_path() -> PathBuf {
    let default = || {
        Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is two folders deep").join("target")
    };
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(default, PathBuf::from).join("demo.json")
}
