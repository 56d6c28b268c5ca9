//! The cluster whose power is cut: three nodes, each on its own volume, and the writers that load them.

use super::check::{self, CheckReport};
use super::history::{PowerCutAnomaly, WriterHistory};
use super::prng::Prng;
use super::volume::{self, VOLUME_MB, Volume};
use super::writer::{KeyWriter, WRITERS, WriterPool};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::node::NodeProcess;
use claviger_harness::process;
use claviger_proto::v1::SealState;
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// How long nodes may take from their start until all of them are open.
const OPEN_WITHIN: Duration = Duration::from_secs(90);
/// The number of nodes in a majority.
const MAJORITY: usize = 2;
const TRY_AGAIN_AFTER: Duration = Duration::from_millis(300);

/// The cluster with its volumes and writers.
pub struct Testbed {
    // Declared first, so that it is dropped first: that ends the processes before the volumes are unmounted.
    /// The cluster.
    pub cluster: ProcessCluster,
    /// One for each node, in their order.
    pub volumes: Vec<Volume>,
    writers: Vec<KeyWriter>,
    /// The length of each node's log when the node was last started.
    log_offsets: Vec<usize>,
}

impl Testbed {
    /// Starts and initializes a cluster. `prepare` may put a shim between the nodes and their disks.
    pub async fn init(prng: &mut Prng, prepare: impl FnOnce(&mut ProcessCluster) -> Result<()>) -> Result<Testbed> {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "powercut")?;
        let mut volumes = Vec::new();
        for node in &mut cluster.nodes {
            let volume = Volume::create(&cluster.folder, &format!("node-{}", node.id()), VOLUME_MB)?;
            node.settings.data = volume.path().join("data");
            node.write_config()?;
            volumes.push(volume);
        }
        prepare(&mut cluster)?;
        cluster.start_nodes().await?;
        cluster.initialize()?;
        let writers = (1..=WRITERS).map(|number| KeyWriter::new(number, prng.fork())).collect();
        let mut testbed = Testbed { log_offsets: vec![0; cluster.nodes.len()], cluster, volumes, writers };
        testbed.open_with_retries().await?;
        testbed.cluster.grant_default_roles().await?;
        Ok(testbed)
    }

    /// Starts the writers.
    pub fn start_writers(&mut self) -> Result<WriterPool> {
        WriterPool::start(&self.cluster, std::mem::take(&mut self.writers))
    }

    /// Stops the writers, and takes them back with their histories.
    pub async fn stop_writers(&mut self, writer_pool: WriterPool) -> Result<()> {
        self.writers = writer_pool.stop().await?;
        Ok(())
    }

    /// The history of each writer.
    pub fn histories(&self) -> Vec<&WriterHistory> {
        self.writers.iter().map(|writer| &writer.history).collect()
    }

    /// Calls that were acknowledged, and calls whose outcome is not known.
    pub fn call_counts(&self) -> (u64, u64) {
        let sum = |of: fn(&WriterHistory) -> u64| self.writers.iter().map(|w| of(&w.history)).sum();
        (sum(|h| h.acknowledged), sum(|h| h.failed))
    }

    /// The volume of a node.
    pub fn volume(&self, id: u64) -> Result<&Volume> {
        usize::try_from(id).ok().and_then(|i| self.volumes.get(i.checked_sub(1)?)).context("no such volume")
    }

    /// Cuts the power of these nodes at one moment: stops the processes, drops their unsynced writes, and kills them.
    /// They are stopped first because a sync can report success while its file system shuts down, and a machine without
    /// power could not pass that on.
    pub fn cut_power(&mut self, nodes: &[u64]) -> Result<()> {
        for &id in nodes {
            process::send_signal(self.cluster.node(id)?.pid().context("not running")?, Signal::STOP)?;
        }
        let volumes = nodes.iter().map(|&id| self.volume(id)).collect::<Result<Vec<_>>>()?;
        volume::cut_power(&volumes)?;
        for &id in nodes {
            self.cluster.node_mut(id)?.kill()?;
        }
        Ok(())
    }

    /// Unmounts the volumes of these nodes, and mounts them again.
    pub fn remount(&self, nodes: &[u64]) -> Result<()> {
        for &id in nodes {
            self.volume(id)?.unmount()?;
            self.volume(id)?.mount()?;
        }
        Ok(())
    }

    /// Starts these nodes, lets custodians open them, and runs all checks.
    pub async fn restart_and_check(&mut self, nodes: &[u64]) -> Result<CheckReport> {
        self.record_log_offsets()?;
        for &id in nodes {
            let folder = &self.cluster.folder;
            self.cluster.nodes.iter_mut().find(|n| n.id() == id).context("no such node")?.spawn(folder)?;
        }
        if let Err(error) = self.open_with_retries().await {
            return Ok(CheckReport::from_anomalies(self.diagnose_open_failure(&error)?));
        }
        // Exits are reported first, because they usually cause the other anomalies.
        let mut anomalies = self.exit_anomalies()?;
        let running = self.running_nodes()?;
        if running.len() < MAJORITY {
            // Without a majority no node can answer, so every check would only time out.
            return Ok(CheckReport::from_anomalies(anomalies));
        }
        let mut verdict = check::check_all(&self.cluster, &running, &self.histories()).await?;
        if anomalies.is_empty() {
            anomalies = self.exit_anomalies()?;
        }
        anomalies.append(&mut verdict.anomalies);
        Ok(CheckReport { anomalies, ..verdict })
    }

    /// Lets custodians open the sealed nodes, until all running nodes are open.
    async fn open_with_retries(&mut self) -> Result<()> {
        let started = Instant::now();
        loop {
            let done = self.open_once().await;
            if done.is_ok() || started.elapsed() > OPEN_WITHIN || self.running_nodes()?.len() < MAJORITY {
                return done;
            }
            tokio::time::sleep(TRY_AGAIN_AFTER).await;
        }
    }

    async fn open_once(&mut self) -> Result<()> {
        self.cluster.wait_for_leader(None).await?;
        if self.are_all_open().await? {
            return Ok(());
        }
        self.cluster.open_with_shares().await?;
        self.are_all_open().await?.then_some(()).context("not every node is open")
    }

    async fn are_all_open(&mut self) -> Result<bool> {
        let (running, status) = (self.running_nodes()?, self.cluster.status().await?);
        let mut nodes = status.nodes.iter().filter(|n| running.contains(&n.node));
        Ok(nodes.all(|n| n.reachable && n.state() == SealState::Open))
    }

    /// Nodes that have not ended.
    fn running_nodes(&mut self) -> Result<Vec<u64>> {
        let mut running = Vec::new();
        for node in &mut self.cluster.nodes {
            if !node.has_exited()? {
                running.push(node.id());
            }
        }
        Ok(running)
    }

    /// Why the cluster did not open: nodes that exited, a node that logged a disk fault, and the error itself.
    fn diagnose_open_failure(&mut self, error: &HarnessError) -> Result<Vec<PowerCutAnomaly>> {
        let mut anomalies = self.exit_anomalies()?;
        for id in self.cluster.nodes.iter().map(NodeProcess::id) {
            let line = find_disk_fault_line(&self.log_since_start(id)?).map(|line| format!("node {id} says: {line}"));
            anomalies.extend(line.filter(|_| anomalies.is_empty()).map(PowerCutAnomaly::DiskFaultReported));
        }
        anomalies.push(PowerCutAnomaly::Stuck(format!("the cluster does not open: {error}")));
        Ok(anomalies)
    }

    /// An anomaly for each node that has exited since its last start, with the cause from its log.
    pub fn exit_anomalies(&mut self) -> Result<Vec<PowerCutAnomaly>> {
        let mut anomalies = Vec::new();
        for (node, &offset) in self.cluster.nodes.iter_mut().zip(&self.log_offsets) {
            if node.has_exited()? {
                let log = node.read_log()?;
                anomalies.push(exit_anomaly(node.id(), log.get(offset..).unwrap_or_default()));
            }
        }
        Ok(anomalies)
    }

    /// What a node has logged since its last start.
    pub fn log_since_start(&self, id: u64) -> Result<String> {
        let log = self.cluster.node(id)?.read_log()?;
        let offset = self.log_offsets.iter().zip(1..).find(|&(_, n)| n == id).map_or(0, |(&offset, _)| offset);
        Ok(log.get(offset..).unwrap_or_default().to_owned())
    }

    fn record_log_offsets(&mut self) -> Result<()> {
        self.log_offsets = self.cluster.nodes.iter().map(|node| Ok(node.read_log()?.len())).collect::<Result<_>>()?;
        Ok(())
    }

    /// Copies the logs and data of the nodes to a folder that outlives the run.
    pub fn save_evidence(&self, to: &std::path::Path) -> Result<()> {
        std::fs::create_dir_all(to).context(to.display())?;
        let from = ["logs", "mounts"].map(|inner| self.cluster.folder.join(inner));
        let copied = std::process::Command::new("cp").arg("-a").args(from).arg(to).status().context("cp")?;
        copied.success().then_some(()).ok_or_else(|| HarnessError::new("the evidence was not copied whole"))
    }
}

/// Parts of the messages with which a node reports a disk fault.
const DISK_FAULT_MESSAGES: [&str; 11] = [
    "is damaged",
    "went back in time",
    "the disk failed",
    "the audit log: ",
    "the audit log lacks records",
    "differs from the cluster's",
    "has applied changes that the cluster does not have",
    "belongs to",
    "No space left on device",
    "the disk is full",
    "Input/output error",
];

/// The last line of a log that reports a disk fault.
pub fn find_disk_fault_line(log: &str) -> Option<&str> {
    log.lines().rev().find(|line| DISK_FAULT_MESSAGES.iter().any(|name| line.contains(name)))
}

fn exit_anomaly(id: u64, log: &str) -> PowerCutAnomaly {
    match find_disk_fault_line(log) {
        Some(line) => PowerCutAnomaly::DiskFaultReported(format!("node {id} ended: {line}")),
        None => {
            PowerCutAnomaly::Stuck(format!("node {id} ended: {}", log.lines().last().unwrap_or("nothing was logged")))
        }
    }
}
