//! The nodes' processes and disks, and the wait until the cluster is healthy.

use super::backups::BackupLoop;
use super::interrupt::{self, retry};
use super::operator::{CUSTODIANS, KEEPER_APP, Operator, OperatorStatus, RETRY_TIME_MAX, THRESHOLD};
use super::run_tool;
use super::setup::format_config;
use crate::nemesis::Nemesis;
use crate::nemesis::clock::Clocks;
use crate::power::volume::{VOLUME_MB, Volume};
use crate::run_folder::{LabNode, Members, NodeId, NodeRole, Run};
use crate::workload::Workload;
use claviger_harness::disk::{DELAYED_SYNC_SOURCE, compile_preload_library};
use claviger_harness::folder::Folder;
use claviger_harness::pki::identity_uri;
use claviger_harness::process::Process;
use claviger_harness::{ErrorContext, HarnessError, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const STATUS_INTERVAL: Duration = Duration::from_millis(400);
/// A ceremony skips a node that lags, so another may be needed.
const CEREMONY_INTERVAL: Duration = Duration::from_secs(2);
/// A node that missed a new root key seals itself. Its peers must open it within this time, without custodians.
const REOPENING_TIME_MAX: Duration = Duration::from_secs(5);

/// The cluster of a run.
pub struct LabCluster<'a> {
    pub run: &'a Run,
    pub operator: Operator,
    /// Only with the workload `safe-rotation`, and only until the recovery.
    pub backups: Option<BackupLoop>,
    /// Only if a nemesis or a workload changes the clocks.
    clocks: Option<Clocks>,
    /// Only if a nemesis needs hanging syncs.
    hanging_sync_library: Option<String>,
    /// The nodes that start with the last release.
    pub old_nodes: BTreeSet<NodeId>,
    home: &'a Folder,
    members: Members,
    processes: BTreeMap<NodeId, Process>,
    /// Only if a nemesis needs them. Otherwise the data folders are plain folders in memory.
    volumes: BTreeMap<NodeId, Volume>,
    /// Custodians open only these nodes. Any other node that stays sealed has a fault.
    may_be_sealed: BTreeSet<NodeId>,
}

impl<'a> LabCluster<'a> {
    /// Starts the voters, initializes and opens the cluster, and lets the far region join.
    pub fn create(run: &'a Run, home: &'a Folder, nemeses: &[Nemesis]) -> Result<LabCluster<'a>> {
        let with_role = |role| run.nodes.iter().filter(move |node| node.initial_role == role).map(|node| node.id);
        let needs_clocks =
            nemeses.iter().any(|nemesis| nemesis.needs_clock()) || run.workloads.contains(&Workload::Irreversible);
        let compile_hanging_sync = || compile_preload_library(home, "hang", DELAYED_SYNC_SOURCE);
        let is_old = |node: &&LabNode| node.initial_role != NodeRole::Spare && nemeses.contains(&Nemesis::Upgrade);
        let mut cluster = LabCluster {
            run,
            backups: None,
            operator: Operator::new(run, home.path()),
            clocks: needs_clocks.then(|| Clocks::create(run, home)).transpose()?,
            hanging_sync_library: nemeses
                .iter()
                .any(|nemesis| nemesis.delays_syncs())
                .then(compile_hanging_sync)
                .transpose()?,
            old_nodes: run.nodes.iter().filter(is_old).map(|node| node.id).collect(),
            home,
            members: Members::default(),
            processes: BTreeMap::new(),
            volumes: BTreeMap::new(),
            may_be_sealed: BTreeSet::new(),
        };
        cluster.clocks.iter().for_each(|clocks| cluster.operator.use_clocks(clocks));
        cluster.mount_disks(nemeses.iter().any(|nemesis| nemesis.needs_volumes()))?;

        let voters: Vec<NodeId> = with_role(NodeRole::Voter).collect();
        cluster.set_members(Members { voters: voters.clone(), learners: Vec::new() })?;
        cluster.start_nodes(&voters)?;
        // The outer result is that of the wait. A node that has ended makes it stop at once.
        retry(RETRY_TIME_MAX, || match cluster.check_running() {
            Err(error) => Ok(Err(error)),
            Ok(()) => {
                let answers = cluster.operator.read_status(&voters)?.seal_statuses().count();
                (answers == voters.len()).then_some(Ok(())).context("a node does not answer; its log says why")
            }
        })??;
        cluster.operator.initialize_cluster(&voters)?;
        cluster.wait_until_healthy()?;
        for name in &CUSTODIANS[THRESHOLD..] {
            let line = Operator::custodian_command_line(name, "rehearse");
            retry(RETRY_TIME_MAX, || cluster.operator.run_as_expecting_success(name, &voters, &line))?;
        }
        let keeper_app = identity_uri("service", KEEPER_APP);
        for (uri, right) in
            [(&run.auditor.uri, "auditor"), (&run.keeper.uri, "administrator"), (&keeper_app, "doomed-*=encrypt")]
        {
            cluster.operator.run_as_admin_with_approvals(&voters, &format!("role grant {uri} {right}"))?;
        }
        for learner in with_role(NodeRole::Learner) {
            cluster.join_node(learner)?;
        }
        cluster.wait_until_healthy()?;
        Ok(cluster)
    }

    /// All disks are in memory, so that other work on the machine does not stall a sync.
    fn mount_disks(&mut self, needs_volumes: bool) -> Result<()> {
        let mount_memory = |name: &str| {
            let point = self.home.join("mounts").join(name);
            fs::create_dir(&point).context(point.display())?;
            run_tool(Command::new("mount").args(["-t", "tmpfs", "-o", "mode=0700", "tmpfs"]).arg(point), "").map(drop)
        };
        if !needs_volumes {
            return self.run.nodes.iter().try_for_each(|node| mount_memory(&node.host.name));
        }
        mount_memory("images")?;
        for node in &self.run.nodes {
            let image = self.home.join(format!("mounts/images/{}.ext4", node.host.name));
            let point = self.home.join("mounts").join(&node.host.name);
            self.volumes.insert(node.id, Volume::create_at(image, point, VOLUME_MB)?);
        }
        Ok(())
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// Records who the members are from now on.
    pub fn set_members(&mut self, mut members: Members) -> Result<()> {
        members.voters.sort_unstable();
        members.learners.sort_unstable();
        self.members = members;
        self.run.write_members(&self.members)
    }

    /// The spare nodes that have never run.
    pub fn list_spares(&self) -> Vec<NodeId> {
        self.run.nodes.iter().map(|node| node.id).filter(|id| !self.processes.contains_key(id)).collect()
    }

    pub fn volume(&self, id: NodeId) -> Result<&Volume> {
        self.volumes.get(&id).context(format!("node {id} has no volume"))
    }

    pub fn clocks(&self) -> Result<&Clocks> {
        self.clocks.as_ref().context("the nodes run without the library for wrong clocks")
    }

    /// The node's syncs hang while this file exists.
    pub fn hang_file(&self, id: NodeId) -> PathBuf {
        self.home.join(format!("n{id}.hang"))
    }

    pub fn process(&mut self, id: NodeId) -> Result<&mut Process> {
        self.processes.get_mut(&id).context(format!("node {id} was never started"))
    }

    /// Everything that the node has logged so far.
    pub fn read_log(&self, id: NodeId) -> Result<String> {
        let path = self.run.folder.join(&self.run.node(id)?.log);
        Ok(String::from_utf8_lossy(&fs::read(&path).context(path.display())?).into_owned())
    }

    pub fn start_nodes(&mut self, ids: &[NodeId]) -> Result<()> {
        ids.iter().try_for_each(|id| self.start_node(*id, None, &[]))
    }

    /// `other_peers` are added to the node's configuration.
    pub fn start_node(&mut self, id: NodeId, ticket: Option<&Path>, other_peers: &[NodeId]) -> Result<()> {
        let (node, programs) = (self.run.node(id)?, &self.run.programs);
        let (host, config) = (&node.host, self.home.join(format!("{}.toml", node.host.name)));
        let old_program = programs.old_clavigerd.as_ref().filter(|_| self.old_nodes.contains(&id));
        fs::write(&config, format_config(self.run, node, other_peers)).context(config.display())?;
        let libraries =
            self.clocks.iter().map(|clocks| clocks.library.as_str()).chain(self.hanging_sync_library.as_deref());
        let mut command = host.command("env");
        command.arg(format!("LD_PRELOAD={}", libraries.collect::<Vec<_>>().join(":")));
        command.envs(self.clocks.iter().map(|clocks| ("JEPSEN_CLOCK_FILE", clocks.clock_file(id))));
        command.env("CLAVIGER_SYNC_FILE", self.hang_file(id));
        command.arg(old_program.unwrap_or(&programs.clavigerd)).args(["run", "--config"]).arg(config);
        if let Some(ticket) = ticket {
            command.arg("--join").arg(ticket);
        }
        self.processes.insert(id, Process::start(self.home, &host.name, &mut command)?);
        self.may_be_sealed.insert(id);
        Ok(())
    }

    /// Sends SIGKILL, and waits until the processes have ended.
    pub fn kill_nodes(&mut self, ids: &[NodeId]) -> Result<()> {
        ids.iter().try_for_each(|id| self.process(*id)?.kill().map(drop))
    }

    /// Allows the custodians to open these nodes in the next [`LabCluster::wait_until_healthy`].
    pub fn allow_sealed(&mut self, ids: &[NodeId]) {
        self.may_be_sealed.extend(ids);
    }

    /// Starts a new node with a ticket, and waits until it is a learner.
    pub fn join_node(&mut self, id: NodeId) -> Result<()> {
        let mut members = self.members.clone();
        let ticket = self.operator.write_ticket(&members.all(), id)?;
        self.start_node(id, Some(&ticket), &[])?;
        retry(RETRY_TIME_MAX, || {
            let cluster = self.operator.read_status(&members.all())?.cluster.context("no node knows the cluster")?;
            cluster.nodes.iter().any(|node| node.node == id).then_some(()).context(format!("node {id} has not joined"))
        })?;
        members.learners.push(id);
        self.set_members(members)
    }

    /// Waits until there is a leader and every member is open and has caught up, and returns the leader. Custodians open
    /// the nodes that were started or sealed.
    pub fn wait_until_healthy(&mut self) -> Result<NodeId> {
        let (started, members) = (Instant::now(), self.members.all());
        let (mut target_index, mut last_ceremony) = (None, None::<Instant>);
        let mut first_unplanned_seal = None;
        loop {
            self.check_running()?;
            let progress = self.operator.read_status(&members).and_then(|status| {
                let leader = self.check_caught_up(&status, &mut target_index)?;
                Ok((
                    leader,
                    status
                        .seal_statuses()
                        .filter(|seal| seal.state != "open")
                        .map(|seal| seal.node)
                        .collect::<Vec<_>>(),
                ))
            });
            let problem = match progress {
                Ok((leader, sealed)) if sealed.is_empty() => {
                    self.may_be_sealed.clear();
                    return Ok(leader);
                }
                Ok((_, sealed)) => {
                    if let Some(id) = sealed.iter().find(|id| !self.may_be_sealed.contains(id)) {
                        if first_unplanned_seal.get_or_insert_with(Instant::now).elapsed() > REOPENING_TIME_MAX {
                            return Err(HarnessError::new(format!(
                                "node {id} stays sealed, but was not restarted or sealed"
                            )));
                        }
                    } else if last_ceremony.is_none_or(|time| time.elapsed() > CEREMONY_INTERVAL) {
                        self.operator.run_unseal_ceremony(&members, &CUSTODIANS[..THRESHOLD])?;
                        last_ceremony = Some(Instant::now());
                        continue;
                    }
                    format!("nodes {sealed:?} are sealed")
                }
                Err(error) => error.to_string(),
            };
            if started.elapsed() > RETRY_TIME_MAX {
                return Err(HarnessError::new(format!("timed out after {} s: {problem}", RETRY_TIME_MAX.as_secs())));
            }
            interrupt::sleep(STATUS_INTERVAL)?;
        }
    }

    fn check_running(&mut self) -> Result<()> {
        for id in self.members.all() {
            if let Some(exit) = self.process(id)?.exit_status()? {
                let log = self.read_log(id)?;
                let last_line = log.lines().last().unwrap_or_default();
                return Err(HarnessError::new(format!("node {id} has ended ({exit}): {last_line}")));
            }
        }
        Ok(())
    }

    /// Returns the leader if every member answers, has its role, and has applied `target_index`. That is set to the
    /// highest applied index when all members first answer.
    fn check_caught_up(&self, status: &OperatorStatus, target_index: &mut Option<u64>) -> Result<NodeId> {
        let cluster = status.cluster.as_ref().context("no node knows the cluster")?;
        let mut applied = Vec::new();
        for id in self.members.all() {
            status.seal_statuses().find(|seal| seal.node == id).context(format!("node {id} does not answer"))?;
            let node = cluster.nodes.iter().find(|node| node.node == id && node.reachable);
            let node = node.context(format!("node {id} is unreachable"))?;
            let role = if self.members.voters.contains(&id) { "voter" } else { "learner" };
            (node.wanted == role).then_some(()).context(format!("node {id} is not a {role}"))?;
            applied.push((node.applied_index.unwrap_or(0), id));
        }
        self.members.voters.contains(&cluster.leader).then_some(()).context("there is no leader")?;
        let target = *target_index.get_or_insert(applied.iter().map(|(index, _)| *index).max().unwrap_or(0));
        match applied.iter().find(|(index, _)| *index < target) {
            Some((index, id)) => Err(HarnessError::new(format!("node {id} has applied entry {index} of {target}"))),
            None => Ok(cluster.leader),
        }
    }
}

impl Drop for LabCluster<'_> {
    /// A volume cannot be unmounted while its node runs.
    fn drop(&mut self) {
        for process in self.processes.values_mut() {
            process.kill().ok();
        }
    }
}
