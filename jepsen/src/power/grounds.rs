//! The cluster whose power is cut: three nodes, each on its own volume, and the writers that load them.

use super::check::{self, Verdict};
use super::history::{History, Wrong};
use super::lots::Lots;
use super::volume::{self, VOLUME_MB, Volume};
use super::writer::{Crew, WRITERS, Writer};
use claviger_harness::cluster::Cluster;
use claviger_harness::error::{About, HarnessError, Result};
use claviger_harness::node::Node;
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
pub struct Grounds {
    // Declared first, so that it is dropped first: that ends the processes before the volumes are unmounted.
    /// The cluster.
    pub cluster: Cluster,
    /// One for each node, in their order.
    pub volumes: Vec<Volume>,
    writers: Vec<Writer>,
    /// The length of each node's log when the node was last started.
    heard: Vec<usize>,
}

impl Grounds {
    /// Starts and initializes a cluster. `prepare` may put a shim between the nodes and their disks.
    pub async fn init(lots: &mut Lots, prepare: impl FnOnce(&mut Cluster) -> Result<()>) -> Result<Grounds> {
        let mut cluster = Cluster::prepare(3, "powercut")?;
        let mut volumes = Vec::new();
        for node in &mut cluster.nodes {
            let volume = Volume::create(&cluster.folder, &format!("node-{}", node.id()), VOLUME_MB)?;
            node.settings.data = volume.path().join("data");
            node.write_config()?;
            volumes.push(volume);
        }
        prepare(&mut cluster)?;
        cluster.start_nodes().await?;
        cluster.init()?;
        let writers = (1..=WRITERS).map(|number| Writer::new(number, lots.fork())).collect();
        let mut grounds = Grounds { heard: vec![0; cluster.nodes.len()], cluster, volumes, writers };
        grounds.open().await?;
        grounds.cluster.give_roles().await?;
        Ok(grounds)
    }

    /// Starts the writers.
    pub fn write(&mut self) -> Result<Crew> {
        Crew::start(&self.cluster, std::mem::take(&mut self.writers))
    }

    /// Stops the writers, and takes them back with their histories.
    pub async fn rest(&mut self, crew: Crew) -> Result<()> {
        self.writers = crew.stop().await?;
        Ok(())
    }

    /// The history of each writer.
    pub fn histories(&self) -> Vec<&History> {
        self.writers.iter().map(|writer| &writer.history).collect()
    }

    /// Calls that were acknowledged, and calls whose outcome is not known.
    pub fn told(&self) -> (u64, u64) {
        let sum = |of: fn(&History) -> u64| self.writers.iter().map(|w| of(&w.history)).sum();
        (sum(|h| h.acknowledged), sum(|h| h.failed))
    }

    /// The volume of a node.
    pub fn volume(&self, id: u64) -> Result<&Volume> {
        usize::try_from(id).ok().and_then(|i| self.volumes.get(i.checked_sub(1)?)).about("no such volume")
    }

    /// Cuts the power of these nodes at one moment: stops the processes, drops their unsynced writes, and kills them.
    /// They are stopped first because a sync can report success while its file system shuts down, and a machine without
    /// power could not pass that on.
    pub fn cut(&mut self, nodes: &[u64]) -> Result<()> {
        for &id in nodes {
            process::kill(self.cluster.node(id)?.pid().about("not running")?, Signal::STOP)?;
        }
        let volumes = nodes.iter().map(|&id| self.volume(id)).collect::<Result<Vec<_>>>()?;
        volume::cut(&volumes)?;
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
    pub async fn come_back(&mut self, nodes: &[u64]) -> Result<Verdict> {
        self.note_logs()?;
        for &id in nodes {
            let folder = &self.cluster.folder;
            self.cluster.nodes.iter_mut().find(|n| n.id() == id).about("no such node")?.start(folder)?;
        }
        if let Err(why) = self.open().await {
            return Ok(Verdict::wrong(self.why_not(&why)?));
        }
        // Exits are reported first, because they usually cause the other anomalies.
        let mut wrongs = self.ends()?;
        let running = self.running()?;
        if running.len() < MAJORITY {
            // Without a majority no node can answer, so every check would only time out.
            return Ok(Verdict::wrong(wrongs));
        }
        let mut verdict = check::everything(&self.cluster, &running, &self.histories()).await?;
        if wrongs.is_empty() {
            wrongs = self.ends()?;
        }
        wrongs.append(&mut verdict.wrongs);
        Ok(Verdict { wrongs, ..verdict })
    }

    /// Lets custodians open the sealed nodes, until all running nodes are open.
    async fn open(&mut self) -> Result<()> {
        let started = Instant::now();
        loop {
            let done = self.open_once().await;
            if done.is_ok() || started.elapsed() > OPEN_WITHIN || self.running()?.len() < MAJORITY {
                return done;
            }
            tokio::time::sleep(TRY_AGAIN_AFTER).await;
        }
    }

    async fn open_once(&mut self) -> Result<()> {
        self.cluster.leader(None).await?;
        if self.all_open().await? {
            return Ok(());
        }
        self.cluster.open().await?;
        self.all_open().await?.then_some(()).about("not every node is open")
    }

    async fn all_open(&mut self) -> Result<bool> {
        let (running, status) = (self.running()?, self.cluster.status().await?);
        let mut nodes = status.nodes.iter().filter(|n| running.contains(&n.node));
        Ok(nodes.all(|n| n.reachable && n.state() == SealState::Open))
    }

    /// Nodes that have not ended.
    fn running(&mut self) -> Result<Vec<u64>> {
        let mut running = Vec::new();
        for node in &mut self.cluster.nodes {
            if !node.has_ended()? {
                running.push(node.id());
            }
        }
        Ok(running)
    }

    /// Why the cluster did not open: nodes that exited, a node that logged a disk fault, and the error itself.
    fn why_not(&mut self, trouble: &HarnessError) -> Result<Vec<Wrong>> {
        let mut wrongs = self.ends()?;
        for id in self.cluster.nodes.iter().map(Node::id) {
            let line = named(&self.said(id)?).map(|line| format!("node {id} says: {line}"));
            wrongs.extend(line.filter(|_| wrongs.is_empty()).map(Wrong::Refused));
        }
        wrongs.push(Wrong::Stuck(format!("the cluster does not open: {trouble}")));
        Ok(wrongs)
    }

    /// An anomaly for each node that has exited since its last start, with the cause from its log.
    pub fn ends(&mut self) -> Result<Vec<Wrong>> {
        let mut wrongs = Vec::new();
        for (node, &heard) in self.cluster.nodes.iter_mut().zip(&self.heard) {
            if node.has_ended()? {
                let log = node.log()?;
                wrongs.push(told_end(node.id(), log.get(heard..).unwrap_or_default()));
            }
        }
        Ok(wrongs)
    }

    /// What a node has logged since its last start.
    pub fn said(&self, id: u64) -> Result<String> {
        let log = self.cluster.node(id)?.log()?;
        let heard = self.heard.iter().zip(1..).find(|&(_, n)| n == id).map_or(0, |(&heard, _)| heard);
        Ok(log.get(heard..).unwrap_or_default().to_owned())
    }

    fn note_logs(&mut self) -> Result<()> {
        self.heard = self.cluster.nodes.iter().map(|node| Ok(node.log()?.len())).collect::<Result<_>>()?;
        Ok(())
    }

    /// Copies the logs and data of the nodes to a folder that outlives the run.
    pub fn save_evidence(&self, to: &std::path::Path) -> Result<()> {
        std::fs::create_dir_all(to).about(to.display())?;
        let from = ["logs", "mounts"].map(|inner| self.cluster.folder.join(inner));
        let copied = std::process::Command::new("cp").arg("-a").args(from).arg(to).status().about("cp")?;
        copied.success().then_some(()).ok_or_else(|| HarnessError::new("the evidence was not copied whole"))
    }
}

/// Parts of the messages with which a node reports a disk fault.
const NAMED: [&str; 10] = [
    "is damaged",
    "went back in time",
    "the disk failed",
    "the audit book: ",
    "the audit book lacks records",
    "differs from the cluster's",
    "wanted to truncate applied entries",
    "belongs to",
    "No space left on device",
    "Input/output error",
];

/// The last line of a log that reports a disk fault.
pub fn named(said: &str) -> Option<&str> {
    said.lines().rev().find(|line| NAMED.iter().any(|name| line.contains(name)))
}

fn told_end(id: u64, said: &str) -> Wrong {
    match named(said) {
        Some(line) => Wrong::Refused(format!("node {id} ended: {line}")),
        None => Wrong::Stuck(format!("node {id} ended: {}", said.lines().last().unwrap_or("nothing was logged"))),
    }
}
