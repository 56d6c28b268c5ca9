//! A cluster of real processes on loopback, set up, initialized and opened with the public command line.

use crate::error::{About, HarnessError, Result};
use crate::folder::Folder;
use crate::node::{Addresses, Node, Settings};
use crate::people::{Custodian, as_caller};
use crate::pki::{Authority, Credentials, path, uri};
use crate::process::LOOK_EVERY;
use crate::tool::Tool;
use crate::wire::Line;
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
pub struct Cluster {
    /// The folder with all of the cluster's files.
    pub folder: Folder,
    /// The nodes, ordered by id, from 1.
    pub nodes: Vec<Node>,
    /// The authority for callers.
    pub callers: Authority,
    /// The authority between nodes.
    pub peers: Authority,
    /// Grants roles and creates keys.
    pub administrator: Credentials,
    /// Seals nodes and reads the status.
    pub operator: Credentials,
    /// A program that may use every key of the tenant `default`.
    pub service: Credentials,
    /// Reads audit logs.
    pub auditor: Credentials,
    /// The holders of the shares.
    pub custodians: Vec<Custodian>,
    tool: Tool,
}

impl Cluster {
    /// Creates certificates, custodians' keys and configurations for `count` nodes. Starts nothing.
    pub fn prepare(count: u64, purpose: &str) -> Result<Cluster> {
        let folder = Folder::new(purpose)?;
        let tool = Tool::at_home(folder.path());
        let callers = Authority::create(&tool, folder.join("ca-callers"))?;
        let peers = Authority::create(&tool, folder.join("ca-peers"))?;
        let tool = tool.with("CLAVIGER_CA", callers.cert());
        let custodian = |name: &&str| Custodian::create(&tool, &callers, folder.join("custodians"), name);
        let custodians = CUSTODIANS.iter().map(custodian).collect::<Result<Vec<_>>>()?;
        let nodes = nodes(count, &folder, &callers, &peers)?;
        Ok(Cluster {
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
    pub async fn start(count: u64, purpose: &str) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(count, purpose)?;
        cluster.start_nodes().await?;
        Ok(cluster)
    }

    /// Starts, initializes and opens a cluster, and grants the roles, so that it is ready for callers.
    pub async fn start_open(count: u64, purpose: &str) -> Result<Cluster> {
        Cluster::start_open_with(count, purpose, &[]).await
    }

    /// Like `start_open`, with these environment variables for every node.
    pub async fn start_open_with(count: u64, purpose: &str, variables: &[(&str, &str)]) -> Result<Cluster> {
        let mut cluster = Cluster::prepare(count, purpose)?;
        for node in &mut cluster.nodes {
            node.environment.extend(variables.iter().map(|(name, value)| (name.to_string(), value.to_string())));
        }
        cluster.start_nodes().await?;
        cluster.init()?;
        cluster.open().await?;
        cluster.give_roles().await?;
        Ok(cluster)
    }

    /// Starts every node's process and waits until each answers.
    pub async fn start_nodes(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.start(&self.folder)?;
        }
        for node in &mut self.nodes {
            node.ready(&self.callers, &self.operator).await?;
        }
        Ok(())
    }

    /// Starts one node again and waits until it answers.
    pub async fn restart(&mut self, id: u64) -> Result<SealState> {
        let node = self.nodes.iter_mut().find(|n| n.id() == id).about("no such node")?;
        node.start(&self.folder)?;
        Ok(node.ready(&self.callers, &self.operator).await?.state())
    }

    /// Adds a node whose configuration names only itself. Does not start it.
    pub fn newcomer(&mut self, id: u64) -> Result<&mut Node> {
        self.newcomer_with_peers(id, &[])
    }

    /// Adds a node whose configuration names itself and `peers`. Does not start it.
    pub fn newcomer_with_peers(&mut self, id: u64, peers: &[(u64, SocketAddrV4)]) -> Result<&mut Node> {
        let listen = Addresses::free()?;
        let members = [&[(id, listen.peers)], peers].concat();
        let node = node(id, listen, &members, &self.folder, &self.callers, &self.peers)?;
        self.nodes.push(node);
        self.node_mut(id)
    }

    /// Starts one node with a shell command, and waits until it answers.
    pub async fn start_by(&mut self, id: u64, line: &str, tool: &Tool) -> Result<()> {
        let node = self.nodes.iter_mut().find(|n| n.id() == id).about("no such node")?;
        node.start_by(&self.folder, line, tool)?;
        node.ready(&self.callers, &self.operator).await.map(drop)
    }

    /// Starts a new node with a join ticket, and waits until the cluster lists it as a member. It may not have caught up yet.
    pub async fn join(&mut self, id: u64) -> Result<()> {
        let ticket = self.ticket(id)?;
        self.newcomer(id)?.ticket = Some(ticket);
        self.restart(id).await?;
        // A node answers before it has asked to join.
        self.settled("joined", |nodes| nodes.iter().any(|node| node.node == id)).await.map(drop)
    }

    /// Writes a ticket for a new node.
    pub fn ticket(&self, id: u64) -> Result<PathBuf> {
        let ticket = self.folder.join(format!("node-{id}.ticket"));
        self.tool(&self.administrator).must(&["operator", "join", &id.to_string(), "--ticket", path(&ticket)])?;
        Ok(ticket)
    }

    /// Initializes the cluster through the first node, with the command line.
    pub fn init(&self) -> Result<()> {
        // Most tests are not about share verification or approvals, so waive both.
        let waived = ["--unproven-shares", "--no-approvals"].map(str::to_owned);
        let words = [&self.init_words()[..], &waived].concat();
        self.tool(&self.administrator).must(&words).map(drop)
    }

    /// The arguments of `claviger` that initialize the cluster.
    pub fn init_words(&self) -> Vec<String> {
        let mut words: Vec<String> = ["operator", "init", "--threshold"].map(String::from).into();
        words.push(THRESHOLD.to_string());
        for custodian in &self.custodians {
            words.extend(["--custodian".into(), path(&custodian.public).into()]);
        }
        words.extend(["--administrator".into(), uri("operator", "root")]);
        words.extend(["--out".into(), path(&self.folder.join("shares")).into()]);
        words
    }

    /// The path of a custodian's share file.
    pub fn share(&self, custodian: &Custodian) -> PathBuf {
        self.folder.join(format!("shares/{}.share", custodian.name))
    }

    /// Opens all running nodes: three custodians offer their shares to the first sealed node.
    pub async fn open(&self) -> Result<()> {
        let sealed = self.sealed_node().await?;
        let came = self.came(sealed.id()).await?;
        let missing = self.custodians.iter().filter(|c| !came.contains(&c.uri())).take(THRESHOLD - came.len());
        for custodian in missing {
            let ran = custodian.offer(sealed.address(), &self.share(custodian))?;
            if ran.code != 0 {
                return Err(HarnessError::new(format!("{} could not offer a share: {}", custodian.name, ran.stderr)));
            }
        }
        let is_open = |n: &NodeStatus| !n.reachable || matches!(n.state(), SealState::Open | SealState::Uninitialized);
        self.settled("open", |nodes| nodes.iter().all(is_open)).await.map(drop)
    }

    /// The holders whose shares the running ceremony has accepted, as node `id` sees it.
    async fn came(&self, id: u64) -> Result<Vec<String>> {
        let line = self.line(id, &self.operator).await?;
        let status = line.seal().get_seal_status(GetSealStatusRequest {}).await?.into_inner();
        let running = status.ceremony.filter(|ceremony| !ceremony.complete);
        Ok(running.map(|c| c.accepted.into_iter().map(|a| a.holder).collect()).unwrap_or_default())
    }

    async fn sealed_node(&self) -> Result<&Node> {
        let status = self.status().await?;
        let sealed = status.nodes.iter().find(|n| n.reachable && n.state() == SealState::Sealed);
        let id = sealed.about("no node is sealed")?.node;
        self.nodes.iter().find(|n| n.id() == id).about("the sealed node was not started by the harness")
    }

    /// Grants the roles of the operator, the auditor and the service, through node 1.
    pub async fn give_roles(&self) -> Result<()> {
        let all = KeyGrant { key: "tenants/default/keys/*".into(), encrypt: true, decrypt: true, ..Default::default() };
        let roles = [
            (uri("operator", "olga"), RoleKind::Operator, vec![]),
            (uri("operator", "audit"), RoleKind::Auditor, vec![]),
            (uri("service", "billing"), RoleKind::KeyUser, vec![all]),
        ];
        let line = self.line(1, &self.administrator).await?;
        for (identity, kind, keys) in roles {
            let role = Role { identity, kinds: vec![kind.into()], keys, revision: 0 };
            line.roles().set_role(SetRoleRequest { role: Some(role), ..Default::default() }).await?;
        }
        Ok(())
    }

    /// The command line with the identity `who` and the addresses of all nodes.
    pub fn tool(&self, who: &Credentials) -> Tool {
        let addresses: Vec<_> = self.nodes.iter().map(|n| n.address().to_string()).collect();
        as_caller(&self.tool, who).with("CLAVIGER_ADDR", addresses.join(","))
    }

    /// The command line with the identity `who` and the address of one node.
    pub fn tool_at(&self, id: u64, who: &Credentials) -> Result<Tool> {
        Ok(as_caller(&self.tool, who).with("CLAVIGER_ADDR", self.node(id)?.address().to_string()))
    }

    /// The node with this id.
    pub fn node(&self, id: u64) -> Result<&Node> {
        self.nodes.iter().find(|n| n.id() == id).about("no such node")
    }

    /// The node with this id.
    pub fn node_mut(&mut self, id: u64) -> Result<&mut Node> {
        self.nodes.iter_mut().find(|n| n.id() == id).about("no such node")
    }

    /// Connects to one node as `who`.
    pub async fn line(&self, id: u64, who: &Credentials) -> Result<Line> {
        self.node(id)?.line(&self.callers, who).await
    }

    /// The cluster as the first node that answers sees it.
    pub async fn status(&self) -> Result<GetClusterStatusResponse> {
        let mut last = HarnessError::new("there are no nodes");
        for node in &self.nodes {
            match self.status_at(node.id()).await {
                Ok(status) => return Ok(status),
                Err(trouble) => last = trouble,
            }
        }
        Err(last)
    }

    /// The cluster as one node sees it.
    pub async fn status_at(&self, id: u64) -> Result<GetClusterStatusResponse> {
        let line = self.line(id, &self.operator).await?;
        Ok(line.cluster().get_cluster_status(GetClusterStatusRequest {}).await?.into_inner())
    }

    /// Waits until `condition` holds for the node statuses that the first reachable node reports. `what` describes it
    /// in the error.
    pub async fn settled(&self, what: &str, good: impl Fn(&[NodeStatus]) -> bool) -> Result<GetClusterStatusResponse> {
        let started = Instant::now();
        loop {
            let status = self.status().await;
            match status {
                Ok(status) if good(&status.nodes) => return Ok(status),
                _ if started.elapsed() < SETTLED_WITHIN => tokio::time::sleep(LOOK_EVERY).await,
                Ok(status) => {
                    return Err(HarnessError::new(format!("timed out waiting for \"{what}\": {:?}", status.nodes)));
                }
                Err(trouble) => return Err(trouble),
            }
        }
    }

    /// Waits until the cluster has the feature level of this release.
    pub async fn upgraded(&self) -> Result<()> {
        let started = Instant::now();
        while self.status().await?.feature_level < FeatureLevel::SUPPORTED.0 {
            (started.elapsed() < SETTLED_WITHIN).then_some(()).about("the feature level did not rise")?;
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Waits until a node reports a leader other than `excluded`. Returns the leader and its term.
    pub async fn leader(&self, not: Option<u64>) -> Result<(u64, u64)> {
        let started = Instant::now();
        loop {
            if let Ok(status) = self.status().await
                && status.leader != 0
                && Some(status.leader) != not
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
fn nodes(count: u64, folder: &Folder, callers: &Authority, peers: &Authority) -> Result<Vec<Node>> {
    let listen = (1..=count).map(|_| Addresses::free()).collect::<Result<Vec<_>>>()?;
    let members: Vec<_> = (1..).zip(listen.iter().map(|l| l.peers)).collect();
    (1..).zip(&listen).map(|(id, listen)| node(id, *listen, &members, folder, callers, peers)).collect()
}

fn node(
    id: u64,
    listen: Addresses,
    members: &[(u64, SocketAddrV4)],
    folder: &Folder,
    callers: &Authority,
    peers: &Authority,
) -> Result<Node> {
    let home = folder.join(format!("node-{id}"));
    let settings = Settings {
        id,
        cluster: "demo".into(),
        data: home.join("data"),
        listen,
        callers: (callers.cert(), callers.issue("node", &id.to_string())?),
        peers: (peers.cert(), peers.issue("node", &id.to_string())?),
        members: members.to_vec(),
        founders: vec![uri("operator", "root")],
        more: String::new(),
    };
    Node::new(home, settings)
}
