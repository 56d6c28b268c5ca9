//! Simulates two regions on one machine, for one cluster of real processes. Each region's nodes listen for peers on
//! their own loopback address. A shim redirects connections to the other region through a relay, which delays every
//! byte.

mod relay;

pub use relay::Distance;

use crate::attempts::{gap_ms, now_us, read};
use crate::cluster::Cluster;
use crate::disk::compile;
use crate::error::{About, Result};
use crate::load::Worker;
use crate::node::Node;
use claviger_proto::v1::{NodeStatus, SealState};
use relay::Relay;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

const DETOUR: &str = include_str!("detour.c");
/// The address to which `detour.c` redirects connections to the other region.
const RELAYS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);
/// Writes before and after the votes move, so that the pause between them is seen.
const WRITES: u64 = 20;

/// Where a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Region {
    /// The region in which the cluster is initialized.
    First,
    /// The region of the remote nodes.
    Second,
}

impl Region {
    fn address(self) -> Ipv4Addr {
        match self {
            Region::First => Ipv4Addr::LOCALHOST,
            Region::Second => Ipv4Addr::new(127, 0, 0, 2),
        }
    }

    fn location(self) -> &'static str {
        match self {
            Region::First => "eu-west",
            Region::Second => "us-east",
        }
    }
}

/// Both regions, and the relays between them.
pub struct Regions {
    /// The simulated latency between the regions. It starts at zero.
    pub distance: Arc<Distance>,
    /// Environment variables for every node.
    environment: Vec<(String, String)>,
    relays: Vec<Relay>,
}

impl Regions {
    /// Starts an open cluster of three nodes in the first region, and grants the roles. All nodes get `environment`,
    /// including those that join later.
    pub async fn start(purpose: &str, mut environment: Vec<(String, String)>) -> Result<(Cluster, Regions)> {
        let mut cluster = Cluster::prepare(3, purpose)?;
        environment.push(("LD_PRELOAD".into(), compile(&cluster.folder, "detour", DETOUR)?));
        let mut regions = Regions { distance: Arc::default(), environment, relays: Vec::new() };
        for node in &mut cluster.nodes {
            regions.place(node, Region::First).await?;
        }
        cluster.start_nodes().await?;
        cluster.init()?;
        cluster.open().await?;
        cluster.give_roles().await?;
        Ok((cluster, regions))
    }

    /// Lets new nodes join as learners, and has custodians open them.
    pub async fn join(&mut self, cluster: &mut Cluster, region: Region, nodes: &[u64]) -> Result<()> {
        for id in nodes {
            let ticket = cluster.ticket(*id)?;
            let node = cluster.newcomer(*id)?;
            node.ticket = Some(ticket);
            self.place(node, region).await?;
            cluster.restart(*id).await?;
        }
        let joined = |all: &[NodeStatus]| {
            let is_sealed = |id: &u64| all.iter().any(|n| n.node == *id && n.state() == SealState::Sealed);
            nodes.iter().all(is_sealed)
        };
        cluster.settled("joined", joined).await?;
        for id in nodes {
            // A ticket is only for the first start.
            cluster.node_mut(*id)?.ticket = None;
        }
        let relayed = self.distance.carried_bytes() > 0;
        relayed.then_some(()).about("the regions reach each other without the relay between them")?;
        cluster.open().await
    }

    /// Puts a node that does not run yet into a region.
    async fn place(&mut self, node: &mut Node, region: Region) -> Result<()> {
        let id = node.id();
        node.settings.listen.peers.set_ip(region.address());
        let listens = node.settings.listen.peers;
        let own = node.settings.members.iter_mut().find(|(member, _)| *member == id);
        own.about("the node's configuration does not list the node itself")?.1 = listens;
        node.environment.extend(self.environment.iter().cloned());
        node.environment.push(("CLAVIGER_SHIM_REGION".into(), region.address().to_string()));
        node.environment.push(("CLAVIGERD_NODE_LOCATION".into(), region.location().into()));
        node.write_config()?;
        let relay = SocketAddrV4::new(RELAYS, listens.port());
        self.relays.push(Relay::start(relay, listens, self.distance.clone()).await?);
        Ok(())
    }
}

/// Moves the votes from the nodes `demoted` to the nodes `promoted` while a client writes. Returns the longest gap
/// between acknowledged writes, in milliseconds.
pub async fn switch(cluster: &Cluster, writer: &Worker, come: &str, go: &str) -> Result<f64> {
    writer.more(WRITES).await?;
    let since = now_us();
    let words = ["operator", "promote", come, "--in-place-of", go, "--wait", "60"];
    cluster.tool(&cluster.administrator).must(&words)?;
    writer.more(WRITES).await?;
    gap_ms(&read(&writer.journal)?, since).about("no write was acknowledged after the switch")
}
