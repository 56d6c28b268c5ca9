//! Simulates regions on one machine, for one cluster of real processes. Each region's nodes listen for peers on their
//! own loopback address. A shim redirects connections to another region through a relay, which delays every byte.

mod relay;

pub use relay::RegionLink;

use crate::approval::run_with_approvals;
use crate::attempts::{longest_success_gap_ms, now_us, read_journal};
use crate::cluster::{ProcessCluster, THRESHOLD};
use crate::disk::compile_preload_library;
use crate::error::{ErrorContext, Result};
use crate::load::LoadWorker;
use crate::metrics::wait_for_metric;
use crate::node::NodeProcess;
use claviger_proto::v1::{NodeStatus, SealState};
use relay::Relay;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::sync::Arc;

const DETOUR_SOURCE: &str = include_str!("detour.c");
/// The address to which `detour.c` redirects connections to the other region.
const RELAY_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 3);
/// Writes before and after the votes move, so that the pause between them is seen.
const WRITES: u64 = 20;

/// Where a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimulatedRegion {
    /// The region in which the cluster is initialized.
    First,
    /// The region of the remote nodes.
    Second,
    /// A third location, whose nodes are witnesses.
    Witness,
}

impl SimulatedRegion {
    fn loopback_ip(self) -> Ipv4Addr {
        match self {
            SimulatedRegion::First => Ipv4Addr::LOCALHOST,
            SimulatedRegion::Second => Ipv4Addr::new(127, 0, 0, 2),
            SimulatedRegion::Witness => Ipv4Addr::new(127, 0, 0, 4),
        }
    }

    fn location_name(self) -> &'static str {
        match self {
            SimulatedRegion::First => "eu-west",
            SimulatedRegion::Second => "us-east",
            SimulatedRegion::Witness => "eu-north",
        }
    }
}

/// The regions, and the relays between them.
pub struct Regions {
    /// The simulated latency between the regions. It starts at zero.
    pub link: Arc<RegionLink>,
    /// Environment variables for every node.
    environment: Vec<(String, String)>,
    relays: Vec<Relay>,
}

impl Regions {
    /// Starts an open cluster of three nodes in the first region, and grants the roles. All nodes get `environment`,
    /// including those that join later.
    pub async fn start_cluster_in_first_region(
        purpose: &str,
        environment: Vec<(String, String)>,
    ) -> Result<(ProcessCluster, Regions)> {
        Regions::start_cluster(purpose, environment, [SimulatedRegion::First; 3]).await
    }

    /// The same, with one voter for each of `places`.
    pub async fn start_cluster<const VOTERS: usize>(
        purpose: &str,
        mut environment: Vec<(String, String)>,
        places: [SimulatedRegion; VOTERS],
    ) -> Result<(ProcessCluster, Regions)> {
        let mut cluster = ProcessCluster::prepare_without_starting(VOTERS as u64, purpose)?;
        environment.push(("LD_PRELOAD".into(), compile_preload_library(&cluster.folder, "detour", DETOUR_SOURCE)?));
        let mut regions = Regions { link: Arc::default(), environment, relays: Vec::new() };
        for (node, region) in cluster.nodes.iter_mut().zip(places) {
            regions.assign_region(node, region).await?;
        }

        let members: Vec<_> = cluster.nodes.iter().map(|node| (node.id(), node.settings.listen.peers)).collect();
        for node in &mut cluster.nodes {
            node.settings.members = members.clone();
            node.write_config()?;
        }

        cluster.start_nodes().await?;
        cluster.initialize()?;
        cluster.open_with_shares().await?;
        cluster.grant_default_roles().await?;
        Ok((cluster, regions))
    }

    /// Lets new nodes join as learners, and has custodians open them.
    pub async fn join_and_open_learners(
        &mut self,
        cluster: &mut ProcessCluster,
        region: SimulatedRegion,
        nodes: &[u64],
    ) -> Result<()> {
        for id in nodes {
            let ticket = cluster.create_join_ticket(*id)?;
            let node = cluster.add_stopped_node(*id)?;
            node.ticket = Some(ticket);
            self.assign_region(node, region).await?;
            cluster.start_stopped_node(*id).await?;
        }
        let joined = |all: &[NodeStatus]| {
            let is_sealed = |id: &u64| all.iter().any(|n| n.node == *id && n.state() == SealState::Sealed);
            nodes.iter().all(is_sealed)
        };
        cluster.wait_for_node_statuses("joined", joined).await?;
        for id in nodes {
            // A ticket is only for the first start.
            cluster.node_mut(*id)?.ticket = None;
        }
        let relayed = self.link.relayed_bytes() > 0;
        relayed.then_some(()).context("the regions reach each other without the relay between them")?;
        cluster.open_with_shares().await
    }

    /// Breaks the link, and waits until these learners use keys without a leader.
    pub async fn cut_off(&self, cluster: &ProcessCluster, learners: &[u64]) -> Result<()> {
        self.link.set_outage(true);
        for node in learners {
            wait_for_metric(cluster, *node, "claviger_cut_off", 1.0).await?;
        }
        Ok(())
    }

    /// Repairs the link, and waits until these nodes serve current data.
    pub async fn reconnect(&self, cluster: &ProcessCluster, nodes: &[u64]) -> Result<()> {
        self.link.set_outage(false);
        let serves = |all: &[NodeStatus], id: u64| all.iter().any(|n| n.node == id && n.serving == Some(true));
        cluster.wait_for_node_statuses("serving", |all| nodes.iter().all(|id| serves(all, *id))).await.map(drop)
    }

    /// Puts a node that does not run yet into a region.
    async fn assign_region(&mut self, node: &mut NodeProcess, region: SimulatedRegion) -> Result<()> {
        let id = node.id();
        node.settings.listen.peers.set_ip(region.loopback_ip());
        let listens = node.settings.listen.peers;
        let own = node.settings.members.iter_mut().find(|(member, _)| *member == id);
        own.context("the node's configuration does not list the node itself")?.1 = listens;
        node.environment.extend(self.environment.iter().cloned());
        node.environment.push(("CLAVIGER_SHIM_REGION".into(), region.loopback_ip().to_string()));
        node.environment.push(("CLAVIGERD_NODE_LOCATION".into(), region.location_name().into()));
        if region == SimulatedRegion::Witness {
            node.environment.push(("CLAVIGERD_NODE_WITNESS".into(), "true".into()));
        }
        node.write_config()?;
        let relay = SocketAddrV4::new(RELAY_ADDRESS, listens.port());
        self.relays.push(Relay::start(relay, listens, self.link.clone()).await?);
        Ok(())
    }
}

/// Turns the rule `serve_cut_off` on, with the custodians' approval. `time` is in hours, or has a unit.
pub async fn allow_serving_when_cut_off(cluster: &ProcessCluster, time: &str) -> Result<()> {
    cluster.wait_for_newest_feature_level().await?;
    let args = ["key", "policy", "--serve-cut-off", time];
    let ran = run_with_approvals(cluster, &cluster.custodians[..THRESHOLD], &args)?;
    ran.stderr.is_empty().then_some(()).context(format!("the rule may not hold everywhere: {}", ran.stderr))
}

/// Moves the votes from the nodes `demoted` to the nodes `promoted` while a client writes. Returns the longest gap
/// between acknowledged writes, in milliseconds.
pub async fn move_votes_and_measure_write_gap(
    cluster: &ProcessCluster,
    writer: &LoadWorker,
    promoted: &str,
    demoted: &str,
) -> Result<f64> {
    writer.wait_for_more_successes(WRITES).await?;
    let since = now_us();
    let args = ["operator", "promote", promoted, "--in-place-of", demoted, "--wait", "60"];
    cluster.cli_as(&cluster.administrator).must(&args)?;
    writer.wait_for_more_successes(WRITES).await?;
    longest_success_gap_ms(&read_journal(&writer.journal)?, since).context("no write was acknowledged after the switch")
}
