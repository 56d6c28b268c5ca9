//! What the clients and observers of a run saw, and the files that hold it.

use crate::lab::operator::ADMINISTRATOR;
use crate::lab::setup::SERVICES;
use crate::run_folder::{Fault, Nanos, NodeId, RecoveryResult, Region, Run};
use claviger_harness::{ErrorContext, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::io::ErrorKind;
use std::ops::Range;
use std::path::Path;

pub const MILLISECOND: Nanos = 1_000_000;
pub const SECOND: Nanos = 1_000 * MILLISECOND;

pub const CALLS_FILE: &str = "calls.jsonl";
pub const OBSERVATIONS_FILE: &str = "observations.jsonl";
pub const CPU_PRESSURE_FILE: &str = "cpu-pressure.jsonl";
pub const FINAL_STATE_FILE: &str = "final.json";
pub const IRREVERSIBLE_FILE: &str = "irreversible.json";
const ALERT_RULES_FILE: &str = "alert-rules.json";

/// One call of a client, with its answer. `python/history.py` writes the same fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Call {
    pub client: ClientKind,
    pub host: String,
    /// `None` if a library chose the node.
    #[serde(skip_serializing_if = "is_default")]
    pub node: Option<NodeId>,
    pub began: Nanos,
    pub ended: Nanos,
    pub operation: Operation,
    /// The last part of the key's name.
    pub key: String,
    /// The value that a creation or an update gives to the key's only label.
    #[serde(skip_serializing_if = "is_default")]
    pub label: u32,
    /// Only where the workload repeats it. It is unique in the run.
    #[serde(skip_serializing_if = "is_default")]
    pub request: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_stale_ms: u32,
    /// The revocation of the key or of the caller's right, if it had begun when the call ended.
    #[serde(skip_serializing_if = "is_default")]
    pub revocation: Option<Revocation>,
    pub outcome: Outcome,
    /// A reason of `docs/errors.md`, or the error's text if the node gave none.
    #[serde(skip_serializing_if = "is_default")]
    pub reason: String,
    /// The revision in the answer; 0 if the protocol has none.
    #[serde(skip_serializing_if = "is_default")]
    pub revision: u64,
    /// The key as the answer shows it.
    #[serde(skip_serializing_if = "is_default")]
    pub state: Option<KeyState>,
    /// The version that encrypted.
    #[serde(skip_serializing_if = "is_default")]
    pub version: u32,
    /// Hexadecimal. Only where every node must decrypt it at the end.
    #[serde(skip_serializing_if = "is_default")]
    pub ciphertext: String,
}

impl Call {
    /// The last part of the identity that made the call.
    pub fn caller(&self) -> &'static str {
        match (self.client, self.operation) {
            (ClientKind::Revocation | ClientKind::CutOff, Operation::Encrypt) | (_, Operation::ExportObject) => {
                SERVICES[1]
            }
            (_, Operation::Encrypt) => SERVICES[0],
            _ => ADMINISTRATOR,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revocation {
    pub began: Nanos,
    pub acknowledged: Option<Nanos>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientKind {
    /// Encrypts at one node, to learn whether that node works.
    #[default]
    Probe,
    Register,
    Once,
    Revocation,
    Durable,
    LibraryEncrypt,
    LibraryWrite,
    Command,
    Grpcio,
    Transit,
    Kmip,
    SafeRotation,
    CutOff,
}

/// Named as in the audit log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Operation {
    #[default]
    Encrypt,
    GetKey,
    ExportObject,
    CreateKey,
    UpdateKey,
    EnableKey,
    DisableKey,
    RotateKey,
    /// Only in audit records.
    DestroyKeyVersion,
}

impl Operation {
    pub fn is_change(self) -> bool {
        !matches!(self, Operation::Encrypt | Operation::GetKey | Operation::ExportObject)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    #[default]
    Ok,
    /// The node answered that the call is wrong, for example because the key is disabled.
    Refused,
    /// No answer, and certainly no effect.
    Failed,
    /// No answer to a change. It may take effect at any later time.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyState {
    pub enabled: bool,
    pub primary: u32,
    /// How many versions the key has. Their numbers jump after a recovery.
    #[serde(default)]
    pub versions: u32,
    pub label: u32,
    /// The revision that wrote this state.
    pub revision: u64,
}

/// One reading of a health signal that Claviger reports about itself. `python/history.py` writes the same fields.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    pub signal: Signal,
    /// `None` if the signal is about the whole cluster.
    pub node: Option<NodeId>,
    pub began: Nanos,
    pub ended: Nanos,
    /// A signal that does not answer says `false`. `None` if the answer lacks the field or the metric.
    pub serving: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub detail: String,
    /// Only in [`Signal::NodeStatus`].
    #[serde(skip_serializing_if = "is_default")]
    pub seal: Option<ObservedSeal>,
    /// The critical alerts that fire. Only in [`Signal::Alerts`].
    #[serde(skip_serializing_if = "is_default")]
    pub alerts: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Signal {
    #[default]
    GrpcHealth,
    TransitHealth,
    KmipHandshake,
    Metric,
    /// `endpoints[].seal.serving` of `operator status`.
    NodeStatus,
    /// `cluster.nodes[].serving` of `operator status`.
    MemberStatus,
    /// The exit status of `operator status`.
    ExitStatus,
    Alerts,
}

impl Signal {
    pub fn description(self) -> &'static str {
        match self {
            Signal::GrpcHealth => "gRPC health",
            Signal::TransitHealth => "Transit health",
            Signal::KmipHandshake => "the KMIP handshake",
            Signal::Metric => "claviger_serving",
            Signal::NodeStatus => "`operator status` (endpoints[].seal.serving)",
            Signal::MemberStatus => "`operator status` (cluster.nodes[].serving)",
            Signal::ExitStatus => "the exit status of `operator status`",
            Signal::Alerts => "Prometheus",
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObservedSeal {
    pub open: bool,
    pub lineage: String,
    pub generation: u64,
}

/// The cluster after the last fault has healed.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct FinalState {
    /// Each member's state, or why it could not be read.
    pub nodes: BTreeMap<NodeId, Result<NodeState, String>>,
    /// Of every node that has run, also if it is no member any more.
    pub audit_logs: BTreeMap<NodeId, ObservedAuditLog>,
    /// How many of the nodes' files were searched for secrets.
    pub files_searched: usize,
    /// One sentence for each file that holds a secret.
    pub leaks: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct NodeState {
    pub seal: ObservedSeal,
    pub keys: BTreeMap<String, KeyState>,
    /// How many ciphertexts the node decrypted to the right plaintext.
    pub decrypted: usize,
    /// Each other ciphertext, with the node's answer.
    pub undecryptable: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ObservedAuditLog {
    pub records: Vec<ObservedAuditRecord>,
    /// Each completes the sentence "The audit log of node 1 ...".
    pub problems: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ObservedAuditRecord {
    pub number: u64,
    /// The last part of the identity.
    pub caller: String,
    /// The name of the caller's host, or else its address.
    pub host: String,
    pub operation: Operation,
    pub outcome: String,
    /// The last part of the key's name, or the hash of a name that no call has used.
    pub key: String,
    pub revision: u64,
    pub count: u64,
    /// Identifies the transaction. Empty if the call proposed none.
    pub intent: String,
    /// True for a copy of a retired node's record.
    pub is_adopted: bool,
}

/// What the workload `irreversible` did and found.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IrreversibleResult {
    pub versions: Vec<VersionFate>,
    pub root_rotations: usize,
    /// When each attempt ran. A failed one may have taken effect too.
    pub root_rotation_times: Vec<Range<Nanos>>,
    pub backups: usize,
    /// How many versions the nodes had destroyed before the faults ended.
    pub destroyed_during_faults: usize,
    /// How many records of key material an earlier backup has, and the last one lacks.
    pub deleted_materials: usize,
    /// How many keyrings and slots of earlier backups were replaced.
    pub replaced_root_records: usize,
    pub searches: BTreeMap<NodeId, FileSearch>,
}

/// A key version, known by one of its ciphertexts.
#[derive(Debug, Serialize, Deserialize)]
pub struct VersionFate {
    pub key: String,
    pub ciphertext: String,
    pub is_destroyed: bool,
}

/// The result of searching one member's files.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct FileSearch {
    /// What should be gone, and the file that has it.
    pub leftovers: Vec<String>,
    pub found_current_records: bool,
}

/// Everything that the checkers read.
#[derive(Debug, Default)]
pub struct History {
    /// In the order of their beginnings, like the observations and the faults.
    pub calls: Vec<Call>,
    pub observations: Vec<Observation>,
    pub faults: Vec<Fault>,
    /// The `for` of each critical alert, in seconds, as Prometheus has read it.
    pub alert_rules: BTreeMap<String, f64>,
    pub final_state: FinalState,
    pub irreversible: IrreversibleResult,
    /// Pairs of a time and the total time that processes of this machine had waited for a processor until then.
    pub cpu_pressure: Vec<(Nanos, Nanos)>,
    pub node_regions: BTreeMap<NodeId, Region>,
    pub client_regions: BTreeMap<String, Region>,
}

impl History {
    /// A file that is missing counts as empty: the run may have broken off.
    pub fn read(run: &Run) -> Result<History> {
        let mut observations: Vec<Observation> = read_json_lines(&run.folder.join(OBSERVATIONS_FILE))?;
        observations.sort_by_key(|observation| observation.began);
        Ok(History {
            calls: read_calls(run)?,
            observations,
            faults: if run.folder.join("faults.jsonl").exists() { run.read_faults()? } else { Vec::new() },
            alert_rules: read_json_lines(&run.folder.join(ALERT_RULES_FILE))?.pop().unwrap_or_default(),
            final_state: read_json_lines(&run.folder.join(FINAL_STATE_FILE))?.pop().unwrap_or_default(),
            irreversible: read_irreversible_result(run)?,
            cpu_pressure: read_json_lines(&run.folder.join(CPU_PRESSURE_FILE))?,
            node_regions: run.nodes.iter().map(|node| (node.id, node.host.region)).collect(),
            client_regions: run.clients.iter().map(|host| (host.name.clone(), host.region)).collect(),
        })
    }

    /// The beginning of the first call. Verdicts and the timeline count from here.
    pub fn start_time(&self) -> Nanos {
        self.calls.first().map_or(0, |call| call.began)
    }

    pub fn end_time(&self) -> Nanos {
        self.calls.iter().map(|call| call.ended).max().unwrap_or(0)
    }

    /// For example `12.35 s`.
    pub fn format_time(&self, time: Nanos) -> String {
        format_duration(time.saturating_sub(self.start_time()))
    }

    /// For example `12.35 s (kill: node 2)`: the time, and the last fault that began before it.
    pub fn describe_time(&self, time: Nanos) -> String {
        let Some(fault) = self.faults.iter().rfind(|fault| fault.began <= time) else { return self.format_time(time) };
        let relation = if time > fault.healed { "after" } else { "during" };
        format!("{} ({relation} {}: {})", self.format_time(time), fault.nemesis, fault.description)
    }

    /// For how much of that time some process waited for a processor. `None` if the kernel does not tell.
    pub fn cpu_pressure_percent(&self, during: &Range<Nanos>) -> Option<u64> {
        let (from, waited_before) = self.cpu_pressure.iter().rfind(|(time, _)| *time <= during.start)?;
        let (to, waited_after) = self.cpu_pressure.iter().find(|(time, _)| *time >= during.end)?;
        Some((100 * waited_after.saturating_sub(*waited_before)).checked_div(to - from)?.min(100))
    }

    /// A sentence to append to a violation of a bound in time, or nothing.
    pub fn describe_cpu_pressure(&self, during: &Range<Nanos>) -> String {
        self.cpu_pressure_percent(during).map(|percent| format!(" CPU pressure: {percent} %.")).unwrap_or_default()
    }

    pub fn calls_of(&self, client: ClientKind) -> impl Iterator<Item = &Call> + Clone {
        self.calls.iter().filter(move |call| call.client == client)
    }

    /// The members whose final state could be read.
    pub fn final_nodes(&self) -> impl Iterator<Item = (NodeId, &NodeState)> {
        self.final_state.nodes.iter().filter_map(|(node, state)| Some((*node, state.as_ref().ok()?)))
    }

    pub fn audit_records(&self) -> impl Iterator<Item = (NodeId, &ObservedAuditRecord)> + Clone {
        self.final_state.audit_logs.iter().flat_map(|(node, log)| log.records.iter().map(|record| (*node, record)))
    }

    /// A run has at most one recovery.
    pub fn recovery(&self) -> Option<(&Fault, &RecoveryResult)> {
        self.faults.iter().find_map(|fault| Some((fault, fault.recovery.as_ref()?)))
    }

    /// True if the old generation may have given this answer, at a revision that the recovery did not keep.
    pub fn is_lost_by_recovery(&self, call: &Call) -> bool {
        self.recovery().is_some_and(|(fault, recovery)| {
            call.began < fault.healed && (call.revision == 0 || call.revision > recovery.revision)
        })
    }
}

pub fn read_calls(run: &Run) -> Result<Vec<Call>> {
    let mut calls: Vec<Call> = read_json_lines(&run.folder.join(CALLS_FILE))?;
    calls.sort_by_key(|call| call.began);
    Ok(calls)
}

pub fn read_irreversible_result(run: &Run) -> Result<IrreversibleResult> {
    Ok(read_json_lines(&run.folder.join(IRREVERSIBLE_FILE))?.pop().unwrap_or_default())
}

fn read_json_lines<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>> {
    let text = match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        text => text.context(path.display())?,
    };
    let parse = |(line, number)| serde_json::from_str(line).context(format!("{}, line {number}", path.display()));
    text.lines().zip(1..).map(parse).collect()
}

pub fn format_duration(duration: Nanos) -> String {
    format!("{:.2} s", duration as f64 / SECOND as f64)
}

/// The name of an enum's variant with hyphens: `LibraryWrite` is `library-write`.
pub fn kebab_case(variant: impl Debug) -> String {
    let mut name = String::new();
    for letter in format!("{variant:?}").chars() {
        if letter.is_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}
