//! One `clavigerd` under test: its configuration, its process and its faults.

use crate::cluster::SETTLED_WITHIN;
use crate::error::{About, HarnessError, Result};
use crate::folder::Folder;
use crate::pki::{Authority, Credentials};
use crate::ports;
use crate::process::{LOOK_EVERY, Process, kill};
use crate::tool::{Tool, binary};
use crate::wire::Line;
use claviger_proto::v1::{GetSealStatusRequest, GetSealStatusResponse};
use rustix::process::Signal;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

/// How long a node may take from its start to its first answer.
pub const READY_WITHIN: Duration = Duration::from_secs(30);

/// Where a node listens.
#[derive(Clone, Copy, Debug)]
pub struct Addresses {
    /// For callers.
    pub callers: SocketAddrV4,
    /// For other nodes.
    pub peers: SocketAddrV4,
    /// For Prometheus.
    pub metrics: SocketAddrV4,
}

impl Addresses {
    /// Picks three free ports.
    pub fn free() -> Result<Addresses> {
        Ok(Addresses { callers: ports::free()?, peers: ports::free()?, metrics: ports::free()? })
    }
}

/// The values from which a node's configuration file is written. Tests change them to get a wrong one.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's id.
    pub id: u64,
    /// The cluster's name.
    pub cluster: String,
    /// Where the node keeps its data.
    pub data: PathBuf,
    /// Where it listens.
    pub listen: Addresses,
    /// The authority and the node's certificate for callers.
    pub callers: (PathBuf, Credentials),
    /// The authority and the node's certificate for peers.
    pub peers: (PathBuf, Credentials),
    /// Every node's id and peer address.
    pub members: Vec<(u64, SocketAddrV4)>,
    /// The identities that may initialize the cluster.
    pub founders: Vec<String>,
    /// Additional TOML, as whole sections.
    pub more: String,
}

impl Settings {
    /// The text of the file.
    pub fn to_toml(&self) -> String {
        let members: Vec<_> = self.members.iter().map(|(id, at)| format!("{id} = \"{at}\"\n")).collect();
        let Settings { id, cluster, data, listen, founders, more, .. } = self;
        format!(
            "[node]\nid = {id}\ncluster = {cluster:?}\nregion = \"here\"\ndata_dir = {data:?}\n\n\
             [listen]\nclients = \"{}\"\npeers = \"{}\"\nmetrics = \"{}\"\n\n{}\n{}\n\
             [peers]\n{}\n[founders]\nadministrators = {founders:?}\n\n[unseal]\nkind = \"custodians\"\n\n{more}",
            listen.callers,
            listen.peers,
            listen.metrics,
            tls("clients", &self.callers),
            tls("peers", &self.peers),
            members.concat(),
        )
    }
}

fn tls(port: &str, (ca, own): &(PathBuf, Credentials)) -> String {
    let Credentials { cert, key } = own;
    format!("[tls.{port}]\nca = {ca:?}\ncert = {cert:?}\nkey = {key:?}\n")
}

/// A node, running or not.
pub struct Node {
    /// What its configuration says.
    pub settings: Settings,
    /// Additional environment variables for the process, for example to inject faults.
    pub environment: Vec<(String, String)>,
    /// Longest time from its start to its first answer.
    pub ready_within: Duration,
    /// The binary to run: `clavigerd`, unless a test needs another build, such as one with a planted bug.
    pub program: String,
    /// The join ticket to start it with.
    pub ticket: Option<PathBuf>,
    home: PathBuf,
    process: Option<Process>,
}

impl Node {
    /// A node that was never started.
    pub fn new(home: PathBuf, settings: Settings) -> Result<Node> {
        std::fs::create_dir_all(&home).about(home.display())?;
        let (environment, program) = (Vec::new(), "clavigerd".into());
        let node =
            Node { settings, environment, program, ticket: None, ready_within: READY_WITHIN, home, process: None };
        node.write_config()?;
        Ok(node)
    }

    /// Writes the configuration file. Call it after changing `settings`.
    pub fn write_config(&self) -> Result<()> {
        std::fs::write(self.config(), self.settings.to_toml()).about("configuration")
    }

    /// Its configuration file.
    pub fn config(&self) -> PathBuf {
        self.home.join("clavigerd.toml")
    }

    /// Its id.
    pub fn id(&self) -> u64 {
        self.settings.id
    }

    /// Where callers reach it.
    pub fn address(&self) -> SocketAddrV4 {
        self.settings.listen.callers
    }

    /// Its process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Its log so far, across all restarts.
    pub fn log(&self) -> Result<String> {
        let log = self.process.as_ref().about("never started")?.log();
        std::fs::read_to_string(log).about(log.display())
    }

    /// Waits until its log contains `text` at least `times` times, counted across restarts.
    pub async fn comes_to_log(&self, text: &str, times: usize) -> Result<()> {
        let since = Instant::now();
        while self.log()?.matches(text).count() < times {
            if since.elapsed() > SETTLED_WITHIN {
                return Err(HarnessError::new(format!("node {} did not log {text:?} in time", self.id())));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Makes it read its certificate files again, and waits until it has.
    pub async fn reload(&self) -> Result<()> {
        let text = "certificates were read again";
        let before = self.log()?.matches(text).count();
        kill(self.pid().about("not running")?, Signal::HUP)?;
        self.comes_to_log(text, before + 1).await
    }

    /// Starts the process; does not wait for anything.
    pub fn start(&mut self, folder: &Folder) -> Result<()> {
        let mut command = Command::new(binary(&self.program)?);
        command.arg("run").arg("--config").arg(self.config()).envs(self.environment.iter().cloned());
        if let Some(ticket) = &self.ticket {
            command.arg("--join").arg(ticket);
        }
        self.process = Some(Process::start(folder, &format!("node-{}", self.id()), &mut command)?);
        Ok(())
    }

    /// Starts the process with a shell command, in the node's own folder. Does not wait for it.
    pub fn start_by(&mut self, folder: &Folder, line: &str, tool: &Tool) -> Result<()> {
        let mut command = Command::new("bash");
        tool.surround(command.current_dir(&self.home).args(["-euc", &format!("exec {line}")]));
        self.process = Some(Process::start(folder, &format!("node-{}", self.id()), &mut command)?);
        Ok(())
    }

    /// Sends SIGKILL, and returns the process id.
    pub fn kill(&mut self) -> Result<u32> {
        let process = self.process.as_mut().about("not running")?;
        process.kill()?;
        Ok(process.pid())
    }

    /// Sends SIGTERM, and waits for a graceful exit with status 0.
    pub fn stop(&mut self, within: Duration) -> Result<()> {
        let ended = self.process.as_mut().about("not running")?.stop(within)?;
        if ended.success() {
            Ok(())
        } else {
            Err(HarnessError::new(format!("node {} stopped with {ended}", self.id())))
        }
    }

    /// Waits until the process exits by itself. Returns its exit status and its whole log.
    pub fn wait_end(&mut self, within: Duration) -> Result<(i32, String)> {
        let ended = self.process.as_mut().about("not running")?.wait(within)?;
        Ok((ended.code().unwrap_or(-1), self.log()?))
    }

    /// Whether the process has exited.
    pub fn has_ended(&mut self) -> Result<bool> {
        Ok(self.process.as_mut().about("not running")?.ended()?.is_some())
    }

    /// Connects to the node as `who`.
    pub async fn line(&self, ca: &Authority, who: &Credentials) -> Result<Line> {
        Line::open(self.address(), &ca.cert(), Some(who)).await
    }

    /// Waits until the node answers, and returns its seal status.
    pub async fn ready(&mut self, ca: &Authority, who: &Credentials) -> Result<GetSealStatusResponse> {
        let started = Instant::now();
        loop {
            let answer = self.seal_status(&ca.cert(), who).await;
            if answer.is_ok() || started.elapsed() > self.ready_within {
                return answer.about(format!("node {} does not answer; its log: {}", self.id(), self.log()?));
            }
            if self.has_ended()? {
                return Err(HarnessError::new(format!("node {} exited; its log: {}", self.id(), self.log()?)));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn seal_status(&self, ca: &Path, who: &Credentials) -> Result<GetSealStatusResponse> {
        let line = Line::open(self.address(), ca, Some(who)).await?;
        Ok(line.seal().get_seal_status(GetSealStatusRequest {}).await?.into_inner())
    }
}
