//! One `clavigerd` under test: its configuration, its process and its faults.

use crate::cluster::SETTLED_WITHIN;
use crate::connection::{ANSWER_WITHIN, NodeConnection};
use crate::error::{ErrorContext, HarnessError, Result};
use crate::folder::Folder;
use crate::pki::{CertificateAuthority, TestCredentials};
use crate::ports;
use crate::process::{LOOK_EVERY, Process, send_signal};
use crate::tokens::TokenAddresses;
use crate::tool::{Tool, binary};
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
pub struct ListenAddresses {
    /// For callers.
    pub callers: SocketAddrV4,
    /// For other nodes.
    pub peers: SocketAddrV4,
    /// For Prometheus.
    pub metrics: SocketAddrV4,
}

impl ListenAddresses {
    /// Picks three free ports.
    pub fn on_free_ports() -> Result<ListenAddresses> {
        Ok(ListenAddresses { callers: ports::free()?, peers: ports::free()?, metrics: ports::free()? })
    }
}

/// The values from which a node's configuration file is written. Tests change them to get a wrong one.
#[derive(Clone, Debug)]
pub struct NodeSettings {
    /// The node's id.
    pub id: u64,
    /// The cluster's name.
    pub cluster: String,
    /// Where the node keeps its data.
    pub data: PathBuf,
    /// Where it listens.
    pub listen: ListenAddresses,
    /// Where it listens for callers with tokens, if at all.
    pub tokens: Option<TokenAddresses>,
    /// The authority and the node's certificate for callers.
    pub callers: (PathBuf, TestCredentials),
    /// The authority and the node's certificate for peers.
    pub peers: (PathBuf, TestCredentials),
    /// Every node's id and peer address.
    pub members: Vec<(u64, SocketAddrV4)>,
    /// The identities that may initialize the cluster.
    pub founders: Vec<String>,
    /// Additional TOML, as whole sections.
    pub extra_toml: String,
}

impl NodeSettings {
    /// The text of the file.
    pub fn to_toml(&self) -> String {
        let members: Vec<_> = self.members.iter().map(|(id, at)| format!("{id} = \"{at}\"\n")).collect();
        let NodeSettings { id, cluster, data, listen, founders, extra_toml, .. } = self;
        let tokens = self.tokens.as_ref().map(TokenAddresses::to_toml).unwrap_or_default();
        format!(
            "[node]\nid = {id}\ncluster = {cluster:?}\nregion = \"here\"\ndata_dir = {data:?}\n\n\
             [listen]\nclients = \"{}\"\npeers = \"{}\"\nmetrics = \"{}\"\n\n{}\n{}\n\
             [peers]\n{}\n[founders]\nadministrators = {founders:?}\n\n[unseal]\nkind = \"custodians\"\n\n{tokens}{extra_toml}",
            listen.callers,
            listen.peers,
            listen.metrics,
            tls_section("clients", &self.callers),
            tls_section("peers", &self.peers),
            members.concat(),
        )
    }
}

fn tls_section(port: &str, (ca, own): &(PathBuf, TestCredentials)) -> String {
    let TestCredentials { cert, key } = own;
    format!("[tls.{port}]\nca = {ca:?}\ncert = {cert:?}\nkey = {key:?}\n")
}

/// A node, running or not.
pub struct NodeProcess {
    /// What its configuration says.
    pub settings: NodeSettings,
    /// Additional environment variables for the process, for example to inject faults.
    pub environment: Vec<(String, String)>,
    /// Longest time from its start to its first answer.
    pub ready_within: Duration,
    /// Timeout of each call on a connection from [`NodeProcess::connect`].
    pub answer_within: Duration,
    /// The binary to run: `clavigerd`, unless a test needs another build, such as one with a planted bug.
    /// An absolute path names a build outside our own folder.
    pub program: String,
    /// The join ticket to start it with.
    pub ticket: Option<PathBuf>,
    home: PathBuf,
    process: Option<Process>,
}

impl NodeProcess {
    /// A node that was never started.
    pub fn new(home: PathBuf, settings: NodeSettings) -> Result<NodeProcess> {
        std::fs::create_dir_all(&home).context(home.display())?;
        let (environment, program) = (Vec::new(), "clavigerd".into());
        let node = NodeProcess {
            settings,
            environment,
            program,
            ticket: None,
            ready_within: READY_WITHIN,
            answer_within: ANSWER_WITHIN,
            home,
            process: None,
        };
        node.write_config()?;
        Ok(node)
    }

    /// Writes the configuration file. Call it after changing `settings`.
    pub fn write_config(&self) -> Result<()> {
        std::fs::write(self.config_path(), self.settings.to_toml()).context("configuration")
    }

    /// Its configuration file.
    pub fn config_path(&self) -> PathBuf {
        self.home.join("clavigerd.toml")
    }

    /// Its id.
    pub fn id(&self) -> u64 {
        self.settings.id
    }

    /// Where callers reach it.
    pub fn client_address(&self) -> SocketAddrV4 {
        self.settings.listen.callers
    }

    /// Adds the ports for tokens to its configuration. They open at its next start.
    pub fn enable_token_ports(&mut self) -> Result<()> {
        self.settings.tokens = Some(TokenAddresses::on_free_ports()?);
        self.write_config()
    }

    /// Where callers with tokens reach it.
    pub fn token_addresses(&self) -> Result<TokenAddresses> {
        self.settings.tokens.context(format!("node {} has no ports for tokens", self.id()))
    }

    /// Its process id, while it runs.
    pub fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    /// Its log so far, across all restarts.
    pub fn read_log(&self) -> Result<String> {
        let log = self.process.as_ref().context("never started")?.log();
        std::fs::read_to_string(log).context(log.display())
    }

    /// Waits until its log contains `text` at least `times` times, counted across restarts.
    pub async fn wait_for_log(&self, text: &str, times: usize) -> Result<()> {
        let since = Instant::now();
        while self.read_log()?.matches(text).count() < times {
            if since.elapsed() > SETTLED_WITHIN {
                return Err(HarnessError::new(format!("node {} did not log {text:?} in time", self.id())));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Makes it read its certificate files again, and waits until it has.
    pub async fn reload_certificates(&self) -> Result<()> {
        let text = "certificates were read again";
        let before = self.read_log()?.matches(text).count();
        send_signal(self.pid().context("not running")?, Signal::HUP)?;
        self.wait_for_log(text, before + 1).await
    }

    /// Starts the process; does not wait for anything.
    pub fn spawn(&mut self, folder: &Folder) -> Result<()> {
        let mut command = Command::new(binary(&self.program)?);
        command.arg("run").arg("--config").arg(self.config_path()).envs(self.environment.iter().cloned());
        if let Some(ticket) = &self.ticket {
            command.arg("--join").arg(ticket);
        }
        self.process = Some(Process::start(folder, &format!("node-{}", self.id()), &mut command)?);
        Ok(())
    }

    /// Starts the process with a shell command, in the node's own folder. Does not wait for it.
    pub fn spawn_by_shell_command(&mut self, folder: &Folder, command_line: &str, tool: &Tool) -> Result<()> {
        let mut command = Command::new("bash");
        tool.apply_env_to(command.current_dir(&self.home).args(["-euc", &format!("exec {command_line}")]));
        self.process = Some(Process::start(folder, &format!("node-{}", self.id()), &mut command)?);
        Ok(())
    }

    /// Sends SIGKILL, and returns the process id.
    pub fn kill(&mut self) -> Result<u32> {
        let process = self.process.as_mut().context("not running")?;
        process.kill()?;
        Ok(process.pid())
    }

    /// Sends SIGINT, which skips the draining, and waits for a graceful exit with status 0.
    pub fn stop_gracefully(&mut self, within: Duration) -> Result<()> {
        let process = self.process.as_mut().context("not running")?;
        process.send_signal_if_running(Signal::INT)?;

        let ended = process.wait(within)?;
        if ended.success() {
            Ok(())
        } else {
            Err(HarnessError::new(format!("node {} stopped with {ended}", self.id())))
        }
    }

    /// Waits until the process exits by itself. Returns its exit status and its whole log.
    pub fn wait_for_exit(&mut self, within: Duration) -> Result<(i32, String)> {
        let ended = self.process.as_mut().context("not running")?.wait(within)?;
        Ok((ended.code().unwrap_or(-1), self.read_log()?))
    }

    /// Whether the process has exited.
    pub fn has_exited(&mut self) -> Result<bool> {
        Ok(self.process.as_mut().context("not running")?.exit_status()?.is_some())
    }

    /// Connects to the node as `who`.
    pub async fn connect(&self, ca: &CertificateAuthority, who: &TestCredentials) -> Result<NodeConnection> {
        NodeConnection::open_with_call_timeout(self.client_address(), &ca.cert_path(), Some(who), self.answer_within)
            .await
    }

    /// Waits until the node answers, and returns its seal status.
    pub async fn wait_until_answering(
        &mut self,
        ca: &CertificateAuthority,
        who: &TestCredentials,
    ) -> Result<GetSealStatusResponse> {
        let started = Instant::now();
        loop {
            let answer = self.seal_status(&ca.cert_path(), who).await;
            if answer.is_ok() || started.elapsed() > self.ready_within {
                return answer.context(format!("node {} does not answer; its log: {}", self.id(), self.read_log()?));
            }
            if self.has_exited()? {
                return Err(HarnessError::new(format!("node {} exited; its log: {}", self.id(), self.read_log()?)));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn seal_status(&self, ca: &Path, who: &TestCredentials) -> Result<GetSealStatusResponse> {
        let connection = NodeConnection::open(self.client_address(), ca, Some(who)).await?;
        Ok(connection.seal().get_seal_status(GetSealStatusRequest {}).await?.into_inner())
    }
}
