//! The files of a run that the nemeses write and the workloads and checkers read: `run.json`, `members.json`, `faults.jsonl`.

use crate::workload::Workload;
use claviger_harness::{ErrorContext, Result};
use rustix::time::{ClockId, clock_gettime};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::ffi::OsStr;
use std::fs::{self, OpenOptions};
use std::io::Write;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A time of `CLOCK_MONOTONIC` in nanoseconds. All processes of a run share this clock, and no nemesis changes it.
pub type Nanos = u64;
/// A node's number.
pub type NodeId = u64;

/// The current time.
pub fn now() -> Nanos {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

/// What a run consists of: `run.json`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    /// The run's folder, as an absolute path. Not stored, so that the folder can be moved.
    #[serde(skip)]
    pub folder: PathBuf,
    pub seed: u64,
    pub workloads: Vec<Workload>,
    /// The run's verdict is unknown unless each of these has happened.
    pub nemeses: Vec<String>,
    /// How long the nemeses are scheduled for.
    pub duration_seconds: u64,
    /// The round trip between the regions, in milliseconds; 0 with one region.
    pub region_round_trip_ms: u64,
    /// Includes the spare nodes, which start only when a nemesis adds them.
    pub nodes: Vec<LabNode>,
    /// The same at every node.
    pub ports: Ports,
    /// One for each region.
    pub clients: Vec<Host>,
    /// No fault cuts this host off or delays its packets.
    pub observer: Host,
    pub programs: Programs,
    /// The authority of the nodes' and the callers' certificates.
    pub ca: PathBuf,
    pub administrator: CallerCredentials,
    /// A second administrator, for the calls on keys that are not part of the history.
    pub keeper: CallerCredentials,
    /// Two programs. They have no roles until the workloads give them some.
    pub services: [CallerCredentials; 2],
    /// Has the role of an auditor.
    pub auditor: CallerCredentials,
    /// Every server certificate has this DNS name, and its node's IP address.
    pub server_name: String,
    /// Texts that must not appear in a log or a data file.
    pub secrets: Vec<String>,
}

/// The voters start in the north.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Region {
    North,
    South,
}

/// A network namespace with one address.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Host {
    /// `n1`, `client-north`, `observer`.
    pub name: String,
    pub namespace: String,
    pub ip: Ipv4Addr,
    pub region: Region,
    /// `TMPDIR` of the host's processes. The run removes it, even after it had to kill them.
    #[serde(default)]
    pub temp: PathBuf,
}

impl Host {
    /// A command that runs `program` on this host, under the process id of the spawned child. The end of the run kills it.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = command_in_namespace(&self.namespace, program);
        command.env("TMPDIR", &self.temp);
        command
    }
}

/// A command that runs `program` in a network namespace.
pub fn command_in_namespace(namespace: &str, program: impl AsRef<OsStr>) -> Command {
    // `ip netns exec` would also copy the mount table, and so keep file systems alive that a nemesis unmounts.
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/run/netns/{namespace}")).arg("--").arg(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy().to_uppercase();
        if text.starts_with("CLAVIGER_") || text.starts_with("CLAVIGERD_") || text.ends_with("_PROXY") {
            command.env_remove(name);
        }
    }
    command
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LabNode {
    pub id: NodeId,
    pub host: Host,
    pub initial_role: NodeRole,
    /// Removed when the run ends, after the final state was read.
    pub data: PathBuf,
    /// Relative to the run's folder. A node that never started has none.
    pub log: PathBuf,
}

impl LabNode {
    /// Its `[protocols] allow_stale_ms`. Node 1 keeps the default, so that every run tests both.
    pub fn allow_stale_ms(&self) -> u32 {
        if self.id == 1 { 0 } else { 2_000 }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NodeRole {
    Voter,
    Learner,
    Spare,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Ports {
    pub grpc: u16,
    pub peers: u16,
    /// Plain HTTP, reachable from the observer.
    pub metrics: u16,
    pub transit: u16,
    pub kmip: u16,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Programs {
    pub jepsen: PathBuf,
    pub claviger: PathBuf,
    pub clavigerd: PathBuf,
    pub backup: PathBuf,
    /// The last release. The first nodes run it until the nemesis `upgrade`.
    pub old_clavigerd: Option<PathBuf>,
}

/// A caller's URI, with the PEM files of its certificate and private key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CallerCredentials {
    pub uri: String,
    pub cert: PathBuf,
    pub key: PathBuf,
}

/// The cluster's members: `members.json`. It is replaced atomically whenever a nemesis has changed them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

impl Members {
    /// Voters, then learners.
    pub fn all(&self) -> Vec<NodeId> {
        [&self.voters[..], &self.learners].concat()
    }
}

/// One line of `faults.jsonl`, written when the cluster has recovered. A fault in the middle of another has its own line,
/// and their times overlap.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub nemesis: String,
    pub description: String,
    pub class: FaultClass,
    /// The nodes that may be unable to answer because of the fault.
    pub nodes: Vec<NodeId>,
    /// Names of the client hosts that the fault cuts off from some nodes.
    pub clients: Vec<String>,
    /// The leader just before the fault.
    pub leader: Option<NodeId>,
    /// Just before the first step of the fault.
    pub began: Nanos,
    /// The network is whole again, the processes run again, or the operator's last command has ended.
    pub healed: Nanos,
    /// Every member is open and has caught up. `None` if that did not happen in time, which ends the run.
    pub recovered: Option<Nanos>,
    /// False if the fault had no effect, for example because no packet matched its rules.
    pub took_effect: bool,
    /// The members afterwards.
    pub members: Members,
    /// Nodes that lost their unsynced writes.
    pub lost_power: Vec<NodeId>,
    /// One sentence for each acknowledged change that the nemesis itself found undone.
    pub lost_changes: Vec<String>,
    pub added: Vec<NodeId>,
    pub retired: Vec<NodeId>,
    pub recovery: Option<RecoveryResult>,
    pub cut_off: Option<CutOffResult>,
    #[serde(default)]
    pub drains: Vec<Drain>,
}

/// The time from a node's SIGTERM to its exit.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Drain {
    pub node: NodeId,
    pub time: Range<Nanos>,
}

/// Decides which bound on the gaps between answers applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FaultClass {
    /// A minority of the voters, or learners, lose some or all links to other nodes. Clients still reach them.
    MinorityCutOff,
    MinorityPaused,
    /// One node's peer port works in one direction only.
    CannotBeCalled,
    MinorityKilled,
    /// The clients in `clients` cannot reach `nodes`, which are healthy.
    ClientCutOff,
    /// The clients in `clients` cannot reach any node of their own region.
    NearRegionSilent,
    /// The regions cannot reach each other. The region without voters cannot answer.
    RegionsApart,
    /// The votes move to the other region.
    PlannedSwitch,
    /// A rolling restart or a change of members.
    PlannedChange,
    /// Loss, resets, delay, or long packets dropped.
    DegradedLinks,
    /// The wall clocks of `nodes` are wrong.
    WrongClock,
    /// All clocks of all nodes move forward by a day, as if the hosts had been suspended.
    DayPasses,
    /// The syncs of one node do not return.
    DiskHangs,
    /// The syncs of one node take up to a second.
    OneSlowDisk,
    /// The syncs of all nodes take up to a second.
    SlowDisks,
    /// As `SlowDisks`, and `nodes` are killed.
    SlowElection,
    /// One node has too little free space to rewrite its database.
    LittleSpace,
    /// No answers are expected until `recovered`.
    NoMajority,
}

impl FaultClass {
    /// True if a node that works may take longer than the probes and the pinned clients wait.
    pub fn slows_disks(self) -> bool {
        matches!(self, FaultClass::OneSlowDisk | FaultClass::SlowDisks | FaultClass::SlowElection)
    }

    pub fn breaks_links_between_nodes(self) -> bool {
        use FaultClass::{CannotBeCalled, DegradedLinks, MinorityCutOff, RegionsApart};
        matches!(self, MinorityCutOff | CannotBeCalled | RegionsApart | DegradedLinks)
    }
}

/// The result of a recovery by mandate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecoveryResult {
    /// The recovery reported that it keeps every change up to this revision.
    pub revision: u64,
    /// The new generation.
    pub generation: u64,
    /// The generations that were open at once after the custodians had tried to open the abandoned nodes too.
    pub open_generations: Vec<u64>,
    /// What a member did wrong after it had missed the recovery and followed the lost nodes.
    #[serde(default)]
    pub straggler_fault: Option<String>,
}

/// What the nemesis `cut-off` did.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CutOffResult {
    /// The rule `serve_cut_off` when the cut began. 0 if it was off.
    pub rule_seconds: u64,
    /// No packet passed between the voters and the learners during this time.
    pub cut: Range<Nanos>,
    pub revocations: Vec<CommandRevocation>,
}

/// A command that disabled a key, or revoked the right to use it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CommandRevocation {
    pub key: String,
    pub returned: Nanos,
    /// The learners that the command warned about.
    pub unconfirmed: Vec<NodeId>,
}

impl Run {
    /// Reads `run.json` in `folder`.
    pub fn read(folder: &Path) -> Result<Run> {
        let folder = folder.canonicalize().context(folder.display())?;
        let run: Run = read_json(&folder.join("run.json"))?;
        Ok(Run { folder, ..run })
    }

    pub fn write(&self) -> Result<()> {
        write_json(&self.folder.join("run.json"), self)
    }

    pub fn node(&self, id: NodeId) -> Result<&LabNode> {
        self.nodes.iter().find(|node| node.id == id).context(format!("the run has no node {id}"))
    }

    pub fn read_members(&self) -> Result<Members> {
        read_json(&self.folder.join("members.json"))
    }

    pub fn write_members(&self, members: &Members) -> Result<()> {
        write_json(&self.folder.join("members.json"), members)
    }

    /// The faults in the order of their beginnings.
    pub fn read_faults(&self) -> Result<Vec<Fault>> {
        let path = self.folder.join("faults.jsonl");
        let text = fs::read_to_string(&path).context(path.display())?;
        let faults = text.lines().map(serde_json::from_str).collect::<Result<Vec<Fault>, _>>();
        let mut faults = faults.context(path.display())?;
        faults.sort_by_key(|fault| fault.began);
        Ok(faults)
    }

    pub fn append_fault(&self, fault: &Fault) -> Result<()> {
        let path = self.folder.join("faults.jsonl");
        let mut file = OpenOptions::new().create(true).append(true).open(&path).context(path.display())?;
        file.write_all((serde_json::to_string(fault)? + "\n").as_bytes()).context(path.display())
    }

    /// The chosen nemeses of which no fault took effect.
    pub fn missing_nemeses(&self, faults: &[Fault]) -> Vec<String> {
        let happened = |name: &String| faults.iter().any(|fault| fault.took_effect && fault.nemesis == *name);
        self.nemeses.iter().filter(|name| !happened(name)).cloned().collect()
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Result<T> {
    serde_json::from_slice(&fs::read(path).context(path.display())?).context(path.display())
}

fn write_json(path: &Path, value: &impl Serialize) -> Result<()> {
    let draft = path.with_extension("new");
    fs::write(&draft, serde_json::to_string_pretty(value)? + "\n").context(draft.display())?;
    fs::rename(&draft, path).context(path.display())
}
