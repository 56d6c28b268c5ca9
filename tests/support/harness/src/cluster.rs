//! A cluster of real processes on loopback, set up, initialized and opened with the public command line.

use crate::connection::NodeConnection;
use crate::custodian::{TestCustodian, with_credentials};
use crate::error::{ErrorContext, HarnessError, Result};
use crate::folder::Folder;
use crate::node::{ListenAddresses, NodeProcess, NodeSettings};
use crate::pki::{CertificateAuthority, TestCredentials, identity_uri, path};
use crate::process::LOOK_EVERY;
use crate::tool::{Tool, binary};
use claviger_core::feature_level::FeatureLevel;
use claviger_proto::v1::{
    GetClusterStatusRequest, GetClusterStatusResponse, GetSealStatusRequest, KeyGrant, NodeStatus, Role, RoleKind,
    SealState, SetRoleRequest,
};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Custodians of every cluster that is started here.
pub const CUSTODIANS: [&str; 5] = ["ada", "ben", "cleo", "dan", "eve"];
/// The number of shares that open a cluster.
pub const THRESHOLD: usize = 3;
/// How long the cluster may take to elect a leader, catch up or open.
pub const SETTLED_WITHIN: Duration = Duration::from_secs(20);

/// The nodes of a cluster, and the identities of all its users.
pub struct ProcessCluster {
    /// The folder with all of the cluster's files.
    pub folder: Folder,
    /// The nodes, ordered by id, from 1.
    pub nodes: Vec<NodeProcess>,
    /// The authority for callers.
    pub callers: CertificateAuthority,
    /// The authority between nodes.
    pub peers: CertificateAuthority,
    /// Grants roles and creates keys.
    pub administrator: TestCredentials,
    /// Seals nodes and reads the status.
    pub operator: TestCredentials,
    /// A program that may use every key of the tenant `default`.
    pub service: TestCredentials,
    /// Reads audit logs.
    pub auditor: TestCredentials,
    /// The holders of the shares.
    pub custodians: Vec<TestCustodian>,
    tool: Tool,
}

impl ProcessCluster {
    /// Creates certificates, custodians' keys and configurations for `count` nodes. Starts nothing.
    pub fn prepare_without_starting(count: u64, purpose: &str) -> Result<ProcessCluster> {
        ProcessCluster::prepare_with_cli(count, purpose, binary("claviger")?)
    }

    /// The same, for people and custodians who use this build of `claviger`.
    pub fn prepare_with_cli(count: u64, purpose: &str, program: PathBuf) -> Result<ProcessCluster> {
        let folder = Folder::new(purpose)?;
        let tool = Tool::at_home(folder.path()).with_program(program);
        let callers = CertificateAuthority::create(&tool, folder.join("ca-callers"))?;
        let peers = CertificateAuthority::create(&tool, folder.join("ca-peers"))?;
        let tool = tool.with("CLAVIGER_CA", callers.cert_path());
        let custodian = |name: &&str| TestCustodian::create(&tool, &callers, folder.join("custodians"), name);
        let custodians = CUSTODIANS.iter().map(custodian).collect::<Result<Vec<_>>>()?;
        let nodes = prepare_nodes(count, &folder, &callers, &peers)?;
        Ok(ProcessCluster {
            nodes,
            administrator: callers.issue("operator", "root")?,
            operator: callers.issue("operator", "olga")?,
            service: callers.issue("service", "billing")?,
            auditor: callers.issue("operator", "audit")?,
            custodians,
            folder,
            callers,
            peers,
            tool,
        })
    }

    /// Prepares a cluster, starts its nodes, and waits until each answers.
    pub async fn start_uninitialized(count: u64, purpose: &str) -> Result<ProcessCluster> {
        let mut cluster = ProcessCluster::prepare_without_starting(count, purpose)?;
        cluster.start_nodes().await?;
        Ok(cluster)
    }

    /// Starts, initializes and opens a cluster, and grants the roles, so that it is ready for callers.
    pub async fn start_open(count: u64, purpose: &str) -> Result<ProcessCluster> {
        ProcessCluster::start_open_with_env(count, purpose, &[]).await
    }

    /// Like `start_open`, with these environment variables for every node.
    pub async fn start_open_with_env(count: u64, purpose: &str, variables: &[(&str, &str)]) -> Result<ProcessCluster> {
        let mut cluster = ProcessCluster::prepare_without_starting(count, purpose)?;
        for node in &mut cluster.nodes {
            node.environment.extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        }
        cluster.start_open_and_grant_roles().await?;
        Ok(cluster)
    }

    /// Starts, initializes and opens a prepared cluster, and grants the roles.
    pub async fn start_open_and_grant_roles(&mut self) -> Result<()> {
        self.start_nodes().await?;
        self.initialize()?;
        self.open_with_shares().await?;
        self.grant_default_roles().await
    }

    /// Starts every node's process and waits until each answers.
    pub async fn start_nodes(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.spawn(&self.folder)?;
        }
        for node in &mut self.nodes {
            node.wait_until_answering(&self.callers, &self.operator).await?;
        }
        Ok(())
    }

    /// Starts one node again and waits until it answers.
    pub async fn start_stopped_node(&mut self, id: u64) -> Result<SealState> {
        let node = self.nodes.iter_mut().find(|n| n.id() == id).context("no such node")?;
        node.spawn(&self.folder)?;
        Ok(node.wait_until_answering(&self.callers, &self.operator).await?.state())
    }

    /// Adds a node whose configuration names only itself. Does not start it.
    pub fn add_stopped_node(&mut self, id: u64) -> Result<&mut NodeProcess> {
        self.add_stopped_node_with_peers(id, &[])
    }

    /// Adds a node whose configuration names itself and `peers`. Does not start it.
    pub fn add_stopped_node_with_peers(&mut self, id: u64, peers: &[(u64, SocketAddrV4)]) -> Result<&mut NodeProcess> {
        let listen = ListenAddresses::on_free_ports()?;
        let members = [&[(id, listen.peers)], peers].concat();
        let node = prepare_node(id, listen, &members, &self.folder, &self.callers, &self.peers)?;
        self.nodes.push(node);
        self.node_mut(id)
    }

    /// Starts one node with a shell command, and waits until it answers.
    pub async fn start_node_by_command(&mut self, id: u64, command_line: &str, tool: &Tool) -> Result<()> {
        let node = self.nodes.iter_mut().find(|n| n.id() == id).context("no such node")?;
        node.spawn_by_shell_command(&self.folder, command_line, tool)?;
        node.wait_until_answering(&self.callers, &self.operator).await.map(drop)
    }

    /// Starts a new node with a join ticket, and waits until the cluster lists it as a member. It may not have caught up yet.
    pub async fn join_new_node(&mut self, id: u64) -> Result<()> {
        let ticket = self.create_join_ticket(id)?;
        self.add_stopped_node(id)?.ticket = Some(ticket);
        self.start_stopped_node(id).await?;
        // A node answers before it has asked to join.
        self.wait_for_node_statuses("joined", |nodes| nodes.iter().any(|node| node.node == id)).await.map(drop)
    }

    /// Writes a ticket for a new node.
    pub fn create_join_ticket(&self, id: u64) -> Result<PathBuf> {
        let ticket = self.folder.join(format!("node-{id}.ticket"));
        self.cli_as(&self.administrator).must(&["operator", "join", &id.to_string(), "--ticket", path(&ticket)])?;
        Ok(ticket)
    }

    /// Initializes the cluster through the first node, with the command line.
    pub fn initialize(&self) -> Result<()> {
        // Most tests are not about share verification or approvals, so waive both.
        let waived = ["--unproven-shares", "--no-approvals"].map(str::to_owned);
        let args = [&self.init_args()[..], &waived].concat();
        self.cli_as(&self.administrator).must(&args).map(drop)
    }

    /// The arguments of `claviger` that initialize the cluster.
    pub fn init_args(&self) -> Vec<String> {
        let mut args: Vec<String> = ["operator", "init", "--threshold"].map(String::from).into();
        args.push(THRESHOLD.to_string());
        for custodian in &self.custodians {
            args.extend(["--custodian".into(), path(&custodian.public).into()]);
        }
        args.extend(["--administrator".into(), identity_uri("operator", "root")]);
        args.extend(["--out".into(), path(&self.folder.join("shares")).into()]);
        args
    }

    /// The path of a custodian's share file.
    pub fn share_path(&self, custodian: &TestCustodian) -> PathBuf {
        self.folder.join(format!("shares/{}.share", custodian.name))
    }

    /// Opens all running nodes but the witnesses: three custodians offer their shares to the first sealed node.
    pub async fn open_with_shares(&self) -> Result<()> {
        let sealed = self.find_sealed_node().await?;
        let accepted = self.holders_of_accepted_shares(sealed.id()).await?;
        let missing = self.custodians.iter().filter(|c| !accepted.contains(&c.uri())).take(THRESHOLD - accepted.len());
        for custodian in missing {
            let result = custodian.offer_share(sealed.client_address(), &self.share_path(custodian))?;
            if result.code != 0 {
                return Err(HarnessError::new(format!(
                    "{} could not offer a share: {}",
                    custodian.name, result.stderr
                )));
            }
        }
        let is_open = |n: &NodeStatus| {
            !n.reachable || n.witness || matches!(n.state(), SealState::Open | SealState::Uninitialized)
        };
        self.wait_for_node_statuses("open", |nodes| nodes.iter().all(is_open)).await.map(drop)
    }

    /// The holders whose shares the running ceremony has accepted, as node `id` sees it.
    async fn holders_of_accepted_shares(&self, id: u64) -> Result<Vec<String>> {
        let connection = self.connect(id, &self.operator).await?;
        let status = connection.seal().get_seal_status(GetSealStatusRequest {}).await?.into_inner();
        let running = status.ceremony.filter(|ceremony| !ceremony.complete);
        Ok(running.map(|c| c.accepted.into_iter().map(|a| a.holder).collect()).unwrap_or_default())
    }

    async fn find_sealed_node(&self) -> Result<&NodeProcess> {
        // Just after its start, a node may still be unreachable for the node that is asked.
        let is_sealed = |n: &NodeStatus| n.reachable && !n.witness && n.state() == SealState::Sealed;
        let status = self.wait_for_node_statuses("one node sealed", |nodes| nodes.iter().any(is_sealed)).await?;
        let sealed = status.nodes.iter().find(|n| is_sealed(n));
        let id = sealed.context("no node is sealed")?.node;
        self.nodes.iter().find(|n| n.id() == id).context("the sealed node was not started by the harness")
    }

    /// Grants the roles of the operator, the auditor and the service, through node 1.
    pub async fn grant_default_roles(&self) -> Result<()> {
        let all = KeyGrant { key: "tenants/default/keys/*".into(), encrypt: true, decrypt: true, ..Default::default() };
        let roles = [
            (identity_uri("operator", "olga"), RoleKind::Operator, vec![]),
            (identity_uri("operator", "audit"), RoleKind::Auditor, vec![]),
            (identity_uri("service", "billing"), RoleKind::KeyUser, vec![all]),
        ];
        let connection = self.connect(1, &self.administrator).await?;
        for (identity, kind, keys) in roles {
            let role = Role { identity, kinds: vec![kind.into()], keys, revision: 0 };
            connection.roles().set_role(SetRoleRequest { role: Some(role), ..Default::default() }).await?;
        }
        Ok(())
    }

    /// The command line with the identity `who` and the addresses of all nodes.
    pub fn cli_as(&self, who: &TestCredentials) -> Tool {
        let addresses: Vec<_> = self.nodes.iter().map(|n| n.client_address().to_string()).collect();
        with_credentials(&self.tool, who).with("CLAVIGER_ADDR", addresses.join(","))
    }

    /// The command line with the identity `who` and the address of one node.
    pub fn cli_at_node_as(&self, id: u64, who: &TestCredentials) -> Result<Tool> {
        Ok(with_credentials(&self.tool, who).with("CLAVIGER_ADDR", self.node(id)?.client_address().to_string()))
    }

    /// The node with this id.
    pub fn node(&self, id: u64) -> Result<&NodeProcess> {
        self.nodes.iter().find(|n| n.id() == id).context("no such node")
    }

    /// The node with this id.
    pub fn node_mut(&mut self, id: u64) -> Result<&mut NodeProcess> {
        self.nodes.iter_mut().find(|n| n.id() == id).context("no such node")
    }

    /// Connects to one node as `who`.
    pub async fn connect(&self, id: u64, who: &TestCredentials) -> Result<NodeConnection> {
        self.node(id)?.connect(&self.callers, who).await
    }

    /// The cluster as the first node that answers sees it.
    pub async fn status(&self) -> Result<GetClusterStatusResponse> {
        let mut last = HarnessError::new("there are no nodes");
        for node in &self.nodes {
            match self.status_at(node.id()).await {
                Ok(status) => return Ok(status),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The cluster as one node sees it.
    pub async fn status_at(&self, id: u64) -> Result<GetClusterStatusResponse> {
        let connection = self.connect(id, &self.operator).await?;
        Ok(connection.cluster().get_cluster_status(GetClusterStatusRequest {}).await?.into_inner())
    }

    /// Waits until `condition` holds for the node statuses that the first reachable node reports. `what` describes it
    /// in the error.
    pub async fn wait_for_node_statuses(
        &self,
        what: &str,
        condition: impl Fn(&[NodeStatus]) -> bool,
    ) -> Result<GetClusterStatusResponse> {
        let started = Instant::now();
        loop {
            let status = self.status().await;
            match status {
                Ok(status) if condition(&status.nodes) => return Ok(status),
                _ if started.elapsed() < SETTLED_WITHIN => tokio::time::sleep(LOOK_EVERY).await,
                Ok(status) => {
                    return Err(HarnessError::new(format!("timed out waiting for \"{what}\": {:?}", status.nodes)));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits until the cluster has the feature level of this release.
    pub async fn wait_for_newest_feature_level(&self) -> Result<()> {
        self.wait_for_feature_level(FeatureLevel::SUPPORTED.0).await
    }

    /// Waits until the cluster has at least this feature level.
    pub async fn wait_for_feature_level(&self, level: u32) -> Result<()> {
        let started = Instant::now();
        while self.status().await?.feature_level < level {
            (started.elapsed() < SETTLED_WITHIN).then_some(()).context("the feature level did not rise")?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Waits until a node reports a leader other than `excluded`. Returns the leader and its term.
    pub async fn wait_for_leader(&self, excluded: Option<u64>) -> Result<(u64, u64)> {
        let started = Instant::now();
        loop {
            if let Ok(status) = self.status().await
                && status.leader != 0
                && Some(status.leader) != excluded
            {
                return Ok((status.leader, status.term));
            }
            if started.elapsed() > SETTLED_WITHIN {
                return Err(HarnessError::new("no leader in time"));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

/// Prepares `count` nodes that know each other.
fn prepare_nodes(
    count: u64,
    folder: &Folder,
    callers: &CertificateAuthority,
    peers: &CertificateAuthority,
) -> Result<Vec<NodeProcess>> {
    let listen = (1..=count).map(|_| ListenAddresses::on_free_ports()).collect::<Result<Vec<_>>>()?;
    let members: Vec<_> = (1..).zip(listen.iter().map(|l| l.peers)).collect();
    (1..).zip(&listen).map(|(id, listen)| prepare_node(id, *listen, &members, folder, callers, peers)).collect()
}

fn prepare_node(
    id: u64,
    listen: ListenAddresses,
    members: &[(u64, SocketAddrV4)],
    folder: &Folder,
    callers: &CertificateAuthority,
    peers: &CertificateAuthority,
) -> Result<NodeProcess> {
    let home = folder.join(format!("node-{id}"));
    let settings = NodeSettings {
        id,
        cluster: "demo".into(),
        data: home.join("data"),
        listen,
        tokens: None,
        callers: (callers.cert_path(), callers.issue("node", &id.to_string())?),
        peers: (peers.cert_path(), peers.issue("node", &id.to_string())?),
        members: members.to_vec(),
        founders: vec![identity_uri("operator", "root")],
        extra_toml: String::new(),
    };
    NodeProcess::new(home, settings)
}
