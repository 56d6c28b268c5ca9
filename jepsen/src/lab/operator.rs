//! The administrator and the custodians, who use the real command line on the observer's host as the runbooks say.

use super::interrupt::{self, retry};
use crate::nemesis::clock::{Clocks, PEOPLE};
use crate::run_folder::{NodeId, Run, now};
use claviger_harness::pki::identity_uri;
use claviger_harness::process::send_signal;
use claviger_harness::tool::Ran;
use claviger_harness::{ErrorContext, HarnessError, Result};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::process::Signal;
use serde::Deserialize;
use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

pub const ADMINISTRATOR: &str = "root";
/// A second administrator, and a program that may encrypt with the keys `doomed-*`. Their calls are not part of the history.
pub const KEEPER: &str = "keeper";
pub const KEEPER_APP: &str = "keeper-app";
/// Gets a role, and loses it again.
pub const LEAVER: &str = "leaver";
/// The standard input of every command.
pub const PLAINTEXT_FILE: &str = "plaintext";
pub const CUSTODIANS: [&str; 5] = ["ada", "ben", "cleo", "dan", "eve"];
/// The first `THRESHOLD` custodians offer shares, approve and sign.
pub const THRESHOLD: usize = 3;
/// How long a failing command is repeated. Longer than any fault that may be in force meanwhile.
pub const RETRY_TIME_MAX: Duration = Duration::from_secs(90);
/// A command that takes longer is killed.
const COMMAND_SECONDS_MAX: &str = "60";

/// Runs `claviger` in the folder that holds the people's files, and records each command in `logs/operator.log`.
#[derive(Clone)]
pub struct Operator {
    run: Run,
    home: PathBuf,
    /// Processes that get SIGKILL as soon as a command prints something.
    victims: Vec<u32>,
    /// For every command, as `NAME=VALUE`.
    variables: Vec<String>,
    /// Shared by all clones.
    root_rotated_at: Arc<Mutex<Option<Instant>>>,
}

/// The part of `claviger operator status --output json` that the nemeses read.
#[derive(Debug, Deserialize)]
pub struct OperatorStatus {
    pub cluster: Option<ClusterStatus>,
    pub endpoints: Vec<EndpointStatus>,
}

#[derive(Debug, Deserialize)]
pub struct ClusterStatus {
    /// 0 if there is none.
    pub leader: NodeId,
    #[serde(default)]
    pub feature_level: u32,
    pub nodes: Vec<MemberStatus>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct MemberStatus {
    pub node: NodeId,
    pub reachable: bool,
    pub wanted: String,
    pub applied_index: Option<u64>,
}

#[derive(Debug, Deserialize)]
pub struct EndpointStatus {
    pub seal: Option<EndpointSeal>,
}

#[derive(Debug, Deserialize)]
pub struct EndpointSeal {
    pub node: NodeId,
    pub state: String,
    pub generation: u64,
}

impl OperatorStatus {
    /// What the nodes that answered say about themselves.
    pub fn seal_statuses(&self) -> impl Iterator<Item = &EndpointSeal> {
        self.endpoints.iter().filter_map(|endpoint| endpoint.seal.as_ref())
    }
}

impl Operator {
    pub fn new(run: &Run, home: &Path) -> Operator {
        Operator {
            run: run.clone(),
            home: home.to_owned(),
            victims: Vec::new(),
            variables: Vec::new(),
            root_rotated_at: Arc::default(),
        }
    }

    /// Lets the commands' wall clock follow the time that the nodes skip.
    pub fn use_clocks(&mut self, clocks: &Clocks) {
        let file = clocks.clock_file(PEOPLE);
        self.variables =
            vec![format!("LD_PRELOAD={}", clocks.library), format!("JEPSEN_CLOCK_FILE={}", file.display())];
    }

    /// An operator who kills these processes as soon as a command prints its result.
    pub fn with_kill_at_first_output(&self, pids: Vec<u32>) -> Operator {
        Operator { victims: pids, ..self.clone() }
    }

    /// Runs `claviger` with the words of `line`, as `person`, with `nodes` as its addresses.
    pub fn run_as(&self, person: &str, nodes: &[NodeId], line: &str) -> Result<Ran> {
        self.run_program(&self.run.programs.claviger, person, nodes, line)
    }

    /// Runs `jepsen revoke` with the words of `line`, as the keeper.
    pub fn revoke_without_waiting(&self, node: NodeId, line: &str) -> Result<Ran> {
        self.run_program(&self.run.programs.jepsen, KEEPER, &[node], &format!("revoke {line}"))
    }

    fn run_program(&self, program: &Path, person: &str, nodes: &[NodeId], line: &str) -> Result<Ran> {
        interrupt::check_not_interrupted()?;
        let address = |id: &NodeId| Ok(format!("{}:{}", self.run.node(*id)?.host.ip, self.run.ports.grpc));
        let addresses = nodes.iter().map(address).collect::<Result<Vec<_>>>()?.join(",");
        let mut command = self.run.observer.command("timeout");
        command
            .args(["--signal=KILL", COMMAND_SECONDS_MAX, "env"])
            .args(&self.variables)
            .arg(program)
            .args(line.split(' '));
        command.current_dir(&self.home).env("HOME", &self.home).env_remove("XDG_CONFIG_HOME");
        command.stdin(File::open(self.home.join(PLAINTEXT_FILE))?).stdout(Stdio::piped()).stderr(Stdio::piped());
        if !nodes.is_empty() {
            command.env("CLAVIGER_ADDR", &addresses).env("CLAVIGER_CA", &self.run.ca);
            command.env("CLAVIGER_CERT", format!("pki/{person}.crt"));
            command.env("CLAVIGER_KEY_FILE", format!("pki/{person}.key"));
        }
        let began = now();
        let output = self.wait_for_output(command.spawn().context(program.display())?)?;
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        let ran = Ran { code: output.status.code().unwrap_or(-1), stdout: output.stdout, stderr };

        let path = self.run.folder.join("logs/operator.log");
        let mut log = OpenOptions::new().create(true).append(true).open(&path).context(path.display())?;
        let (took_ms, code) = ((now() - began) / 1_000_000, ran.code);
        let (name, stderr) = (program.file_name().unwrap_or_default().display(), &ran.stderr);
        // One write, because two threads share the file.
        log.write_all(
            format!("{began} {person} at {nodes:?}: {name} {line}: exit {code} after {took_ms} ms\n{stderr}")
                .as_bytes(),
        )?;
        Ok(ran)
    }

    fn wait_for_output(&self, child: Child) -> Result<Output> {
        if let Some(stdout) = child.stdout.as_ref().filter(|_| !self.victims.is_empty()) {
            let mut watched = [PollFd::new(stdout, PollFlags::IN)];
            poll(&mut watched, None).context("poll")?;
            if watched[0].revents().contains(PollFlags::IN) {
                self.victims.iter().try_for_each(|pid| send_signal(*pid, Signal::KILL))?;
            }
        }
        Ok(child.wait_with_output()?)
    }

    /// Replaces the root key, unless that was done within `pause`. Returns whether it has.
    pub fn rotate_root_unless_recent(&self, nodes: &[NodeId], pause: Duration) -> Result<bool> {
        let rotated_at = || self.root_rotated_at.lock().unwrap_or_else(PoisonError::into_inner);
        if rotated_at().is_some_and(|at| at.elapsed() < pause) {
            return Ok(false);
        }
        self.run_as_expecting_success(KEEPER, nodes, "operator rotate-root")?;
        *rotated_at() = Some(Instant::now());
        Ok(true)
    }

    /// Makes a backup as `backups.md` says, and returns its file.
    pub fn back_up(&self, nodes: &[NodeId]) -> Result<PathBuf> {
        let ran = self.run_program(&self.run.programs.backup, KEEPER, nodes, "once --to backups")?;
        let file = ran.text().split_once(": ").map(|(file, _)| self.home.join(file));
        file.filter(|_| ran.code == 0).context(format!("no backup: {}", ran.stderr.trim()))
    }

    /// The same, but any exit status other than 0 is an error.
    pub fn run_as_expecting_success(&self, person: &str, nodes: &[NodeId], line: &str) -> Result<Ran> {
        let ran = self.run_as(person, nodes, line)?;
        match ran.code {
            0 => Ok(ran),
            code => Err(HarnessError::new(format!("claviger {line}: exit {code}: {}", ran.stderr.trim()))),
        }
    }

    /// Runs a command as the administrator until it succeeds. If it waits for approval, the custodians give it.
    pub fn run_as_admin_with_approvals(&self, nodes: &[NodeId], line: &str) -> Result<Ran> {
        retry(RETRY_TIME_MAX, || {
            let result = self.run_as_expecting_success(ADMINISTRATOR, nodes, line);
            if let Some(request) = result.as_ref().err().and_then(|error| find_approval_request(&error.to_string())) {
                for name in &CUSTODIANS[..THRESHOLD] {
                    let line = format!("approval sign {request} --identity people/{name}.custodian --yes");
                    self.run_as(name, nodes, &line)?;
                }
            }
            result
        })
    }

    /// The words of a custodian's command that takes their share and their private file.
    pub fn custodian_command_line(name: &str, verb: &str) -> String {
        format!("custodian {verb} shares/{name}.share --identity people/{name}.custodian")
    }

    /// One ceremony of `restarted.md`. The caller checks which nodes it has opened.
    pub fn run_unseal_ceremony(&self, nodes: &[NodeId], custodians: &[&str]) -> Result<Vec<Ran>> {
        self.run_as(ADMINISTRATOR, nodes, "operator unseal")?;
        custodians
            .iter()
            .map(|name| self.run_as(name, nodes, &Operator::custodian_command_line(name, "offer")))
            .collect()
    }

    pub fn read_status(&self, nodes: &[NodeId]) -> Result<OperatorStatus> {
        let ran = self.run_as(ADMINISTRATOR, nodes, "operator status --output json --deadline-ms 3000")?;
        serde_json::from_slice(&ran.stdout).context(format!("no status: {}", ran.stderr.trim()))
    }

    /// Initializes the cluster with the default rules. The cluster is still sealed afterwards.
    pub fn initialize_cluster(&self, voters: &[NodeId]) -> Result<()> {
        let custodians = CUSTODIANS.map(|name| format!("--custodian people/{name}.custodian.pub")).join(" ");
        let founder = identity_uri("operator", ADMINISTRATOR);
        let line = format!("operator init --threshold {THRESHOLD} --out shares --administrator {founder} {custodians}");
        self.run_as_expecting_success(ADMINISTRATOR, voters, &line).map(drop)
    }

    /// Writes a join ticket for `node`, and returns its file.
    pub fn write_ticket(&self, members: &[NodeId], node: NodeId) -> Result<PathBuf> {
        self.run_as_admin_with_approvals(members, &format!("operator join {node} --ticket node{node}.ticket"))?;
        let path = self.home.join(format!("node{node}.ticket"));
        fs::metadata(&path).context(path.display())?;
        Ok(path)
    }
}

/// The number in a message such as "... waits for approval as request 6f1c...".
fn find_approval_request(message: &str) -> Option<String> {
    let numbers = message.split("request ").skip(1).filter_map(|rest| rest.get(..32));
    numbers.into_iter().find(|number| number.bytes().all(|byte| byte.is_ascii_hexdigit())).map(str::to_owned)
}
