//! Runs three OpenBao nodes with default settings, integrated Raft storage, TLS and a file audit device.

use super::etcd::write_server_certificate;
use super::transit_port::TransitPort;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::folder::Folder;
use claviger_harness::ports;
use claviger_harness::process::Process;
use serde_json::{Value, json};
use std::net::SocketAddrV4;
use std::process::Command;
use std::time::{Duration, Instant};

/// New nodes become voters after about 20 s, and an election takes about 10 s.
const READY_WITHIN: Duration = Duration::from_secs(90);
/// A node starts with three times its election timeout, and returns to the normal one after 15 s. No API reports that.
const LONG_TIMEOUTS_FOR: Duration = Duration::from_secs(16);
/// Each poll costs OpenBao a TLS handshake.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Relative to each node's folder. A standby whose audit options differ from the active node's forwards all requests.
const AUDIT_FILE: &str = "audit.log";
/// The token may do everything in this mount.
pub const EXPORTABLE_MOUNT: &str = "old";
const POLICY: &str = r#"
path "default/encrypt/*" { capabilities = ["update"] }
path "default/sign/*" { capabilities = ["update"] }
path "default/keys/*" { capabilities = ["create", "update"] }
path "old/*" { capabilities = ["create", "update", "read", "list"] }
"#;

struct OpenBaoNode {
    name: String,
    clients: SocketAddrV4,
    process: Process,
}

/// Three unsealed voters, with Transit at the mount `default`.
pub struct OpenBaoCluster {
    folder: Folder,
    nodes: Vec<OpenBaoNode>,
    threads: usize,
    unseal_key: Value,
    last_unsealed_at: Instant,
    /// The root token during the setup, and then a token with `POLICY`.
    token: String,
}

impl OpenBaoCluster {
    /// Starts the nodes with `threads` threads each (0 for OpenBao's default), and creates the keys.
    pub async fn start(threads: usize) -> Result<OpenBaoCluster> {
        let folder = Folder::new("openbao")?;
        write_server_certificate(&folder)?;

        let mut nodes = Vec::new();
        for name in ["bao-1", "bao-2", "bao-3"] {
            let clients = write_config(&folder, name)?;
            nodes.push(OpenBaoNode { name: name.into(), clients, process: spawn_server(&folder, name, threads)? });
        }

        let unseal_key = Value::Null;
        let last_unsealed_at = Instant::now();
        let token = String::new();
        let mut cluster = OpenBaoCluster { folder, nodes, threads, unseal_key, last_unsealed_at, token };

        cluster.initialize().await?;
        cluster.enable_transit().await?;
        cluster.port(cluster.wait_for_leader().await?).create_bench_keys().await?;
        cluster.wait_until_standbys_encrypt().await?;
        Ok(cluster)
    }

    async fn initialize(&mut self) -> Result<()> {
        self.wait_until_listening(0).await?;
        let secrets = self.write(0, "sys/init", json!({ "secret_shares": 1, "secret_threshold": 1 })).await?;
        self.unseal_key = secrets["keys"][0].clone();
        self.token = secrets["root_token"].as_str().context("no root token")?.into();
        self.unseal(0).await?;
        self.wait_for_leader().await?;

        let ca = std::fs::read_to_string(self.folder.join("ca.pem")).context("ca.pem")?;
        let leader = json!({ "leader_api_addr": format!("https://{}", self.nodes[0].clients), "leader_ca_cert": ca });
        for n in 1..self.nodes.len() {
            self.wait_until_listening(n).await?;
            self.write(n, "sys/storage/raft/join", leader.clone()).await?;
            self.unseal(n).await?;
        }

        poll_until_ok("a node does not vote", async || {
            let raft = self.read(0, "sys/storage/raft/configuration").await?;
            let servers = raft["data"]["config"]["servers"].as_array().context("no servers")?;
            let voters = servers.iter().filter(|server| server["voter"] == true).count();
            (voters == self.nodes.len()).then_some(()).context(&raft)
        })
        .await
    }

    async fn enable_transit(&mut self) -> Result<()> {
        self.write(0, "sys/mounts/default", json!({ "type": "transit" })).await?;
        self.write(0, &format!("sys/mounts/{EXPORTABLE_MOUNT}"), json!({ "type": "transit" })).await?;
        self.write(0, "sys/policies/acl/bench", json!({ "policy": POLICY })).await?;
        let created = self.write(0, "auth/token/create", json!({ "policies": ["bench"] })).await?;
        self.token = created["auth"]["client_token"].as_str().context("no token")?.into();
        Ok(())
    }

    /// The port of one node.
    pub fn port(&self, n: usize) -> TransitPort {
        TransitPort { address: self.nodes[n].clients, ca: self.folder.join("ca.pem"), token: self.token.clone() }
    }

    /// The process ids, in the order of the nodes.
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().map(|node| node.process.pid()).collect()
    }

    /// Waits for an active node. Only that node answers `sys/health` with status 200.
    pub async fn wait_for_leader(&self) -> Result<usize> {
        poll_until_ok("no node is active", async || {
            for n in 0..self.nodes.len() {
                if self.read(n, "sys/health").await.is_ok() {
                    return Ok(n);
                }
            }
            Err(HarnessError::new("all are sealed or standbys"))
        })
        .await
    }

    /// Kills a node, starts it again, and waits until it serves as a standby.
    pub async fn restart_node(&mut self, n: usize) -> Result<()> {
        let node = &mut self.nodes[n];
        node.process.kill()?;
        node.process = spawn_server(&self.folder, &node.name, self.threads)?;
        self.wait_until_listening(n).await?;
        self.unseal(n).await?;
        self.wait_until_standbys_encrypt().await
    }

    /// Call this before a failover, which would otherwise take twice as long after a restart.
    pub async fn wait_for_normal_timeouts(&self) {
        tokio::time::sleep_until((self.last_unsealed_at + LONG_TIMEOUTS_FOR).into()).await;
    }

    /// A standby that is not ready forwards each request, which is slower. The active node's audit log then grows.
    async fn wait_until_standbys_encrypt(&self) -> Result<()> {
        let leader = self.wait_for_leader().await?;
        let audit_file = self.folder.join(&self.nodes[leader].name).join(AUDIT_FILE);
        let audit_bytes = || std::fs::metadata(&audit_file).map(|file| file.len()).context(audit_file.display());
        poll_until_ok("a standby does not encrypt", async || {
            let before = audit_bytes()?;
            for port in (0..self.nodes.len()).filter(|n| *n != leader).map(|n| self.port(n)) {
                port.call(&port.build_encrypt_request()).await?;
            }
            (audit_bytes()? == before).then_some(()).context("it forwards the request")
        })
        .await
    }

    async fn wait_until_listening(&self, n: usize) -> Result<()> {
        poll_until_ok("a node does not listen", async || self.read(n, "sys/seal-status").await.map(drop)).await
    }

    async fn unseal(&mut self, n: usize) -> Result<()> {
        self.write(n, "sys/unseal", json!({ "key": self.unseal_key })).await?;
        self.last_unsealed_at = Instant::now();
        Ok(())
    }

    async fn read(&self, n: usize, path: &str) -> Result<Value> {
        let port = self.port(n);
        port.call(&port.build_request("GET", path, "")).await.context(path)
    }

    async fn write(&self, n: usize, path: &str, body: Value) -> Result<Value> {
        let port = self.port(n);
        port.call(&port.build_request("PUT", path, &body.to_string())).await.context(path)
    }
}

/// Writes a node's configuration into a new folder. Returns its address for clients.
fn write_config(folder: &Folder, name: &str) -> Result<SocketAddrV4> {
    let clients = ports::free()?;
    let peers = ports::free()?;

    let config = format!(
        r#"api_addr = "https://{clients}"
cluster_addr = "https://{peers}"
listener "tcp" {{
  address = "{clients}"
  cluster_address = "{peers}"
  tls_cert_file = "../server.pem"
  tls_key_file = "../server.key"
}}
storage "raft" {{
  path = "."
  node_id = "{name}"
}}
audit "file" "file" {{
  options {{ file_path = "{AUDIT_FILE}" }}
}}
"#
    );

    std::fs::create_dir(folder.join(name)).context(name)?;
    std::fs::write(folder.join(name).join("bao.hcl"), config).context("bao.hcl")?;
    Ok(clients)
}

fn spawn_server(folder: &Folder, name: &str, threads: usize) -> Result<Process> {
    let mut command = Command::new("bao");
    command.args(["server", "-config", "bao.hcl"]).current_dir(folder.join(name));
    // Variables such as BAO_API_ADDR would override the configuration.
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("HOME", folder.path());
    if threads > 0 {
        command.env("GOMAXPROCS", threads.to_string());
    }
    Process::start(folder, name, &mut command)
}

async fn poll_until_ok<T>(failure: &str, attempt: impl AsyncFn() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Err(_) if started.elapsed() < READY_WITHIN => tokio::time::sleep(POLL_EVERY).await,
            result => return result.context(format!("OpenBao: {failure}")),
        }
    }
}
