//! Runs the faults of a schedule one by one, and records each in `faults.jsonl`.

use super::Nemesis;
use super::schedule::{CALM_TIME, PlannedFault, Schedule};
use crate::lab::cluster::LabCluster;
use crate::lab::network::LabNetwork;
use crate::lab::{ids_except, interrupt};
use crate::run_folder::{Fault, FaultClass, NodeId, now};
use claviger_harness::narrator::print_line;
use claviger_harness::{ErrorContext, HarnessError, Result};
use rand::SeedableRng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use std::time::{Duration, Instant};

/// Runs the schedule until its time is over. Runs `skip_waiting_periods`, if there is one, after all faults except the recovery.
pub fn run_schedule(
    schedule: &Schedule,
    cluster: &mut LabCluster,
    network: &LabNetwork,
    skip_waiting_periods: Option<impl FnOnce(&mut LabCluster) -> Result<()>>,
) -> Result<()> {
    let (run, started) = (cluster.run, Instant::now());
    let reserved_spares = schedule.recovery.map_or(0, |planned| planned.nemesis.spare_nodes_needed());
    let reserved = schedule.recovery.as_ref().map_or(Duration::ZERO, PlannedFault::estimate_time);
    let time_left = || schedule.duration.saturating_sub(reserved + started.elapsed());
    interrupt::sleep(CALM_TIME)?;
    for planned in &schedule.planned_faults {
        let is_missing = run.missing_nemeses(&run.read_faults()?).contains(&planned.nemesis.to_string());
        let has_time = match is_missing {
            true => schedule.may_overrun || !time_left().is_zero(),
            false => planned.estimate_time() <= time_left(),
        };
        if has_time && cluster.list_spares().len() >= planned.nemesis.spare_nodes_needed() + reserved_spares {
            run_planned_fault(planned, cluster, network, started, |runner| planned.nemesis.run_fault(runner))?;
        }
    }
    interrupt::sleep(time_left())?;
    if let Some(skip) = skip_waiting_periods {
        let planned = PlannedFault { nemesis: Nemesis::ClockDay, hold: Duration::ZERO, is_disturbed: false, seed: 0 };
        run_planned_fault(&planned, cluster, network, started, |runner| {
            runner.begin_fault(FaultClass::DayPasses, &runner.members(), "all waiting periods pass".into());
            skip(runner.cluster)?;
            // This is no evidence for the nemesis of that name.
            runner.current_fault()?.nemesis = "waiting-periods".into();
            runner.end_fault(true)
        })?;
    }
    schedule.recovery.iter().try_for_each(|planned| {
        run_planned_fault(planned, cluster, network, started, |runner| planned.nemesis.run_fault(runner))
    })
}

fn run_planned_fault(
    planned: &PlannedFault,
    cluster: &mut LabCluster,
    network: &LabNetwork,
    started: Instant,
    cause: impl FnOnce(&mut FaultRunner) -> Result<()>,
) -> Result<()> {
    let leader = cluster.wait_until_healthy().context("the cluster is not healthy, though no fault is in force")?;
    let prng = ChaCha8Rng::seed_from_u64(planned.seed);
    let mut runner = FaultRunner { cluster, network, planned: *planned, prng, leader, started, faults: Vec::new() };
    if let Err(error) = cause(&mut runner) {
        // The run ends now. The checkers must still know which faults were in force.
        runner.record_faults(Some(now()))?;
        return Err(HarnessError::new(format!("{}: {error}", planned.nemesis)));
    }
    interrupt::sleep(CALM_TIME)
}

/// The context in which a nemesis runs one planned fault.
pub(super) struct FaultRunner<'t, 'c> {
    pub cluster: &'t mut LabCluster<'c>,
    pub network: &'t LabNetwork,
    pub planned: PlannedFault,
    pub prng: ChaCha8Rng,
    /// The leader when the cluster was last healthy.
    pub leader: NodeId,
    started: Instant,
    /// The planned fault, and perhaps one that interferes with it.
    faults: Vec<Fault>,
}

impl FaultRunner<'_, '_> {
    /// Prints the fault's description, and returns a record of it that begins now.
    pub fn announce_fault(&self, nemesis: Nemesis, class: FaultClass, nodes: &[NodeId], description: String) -> Fault {
        print_line(format_args!("{:>5} s  {nemesis}: {description}", self.started.elapsed().as_secs()));
        Fault {
            nemesis: nemesis.to_string(),
            description,
            class,
            nodes: nodes.to_vec(),
            clients: Vec::new(),
            leader: Some(self.leader),
            began: now(),
            healed: 0,
            recovered: None,
            took_effect: false,
            members: self.cluster.members().clone(),
            lost_power: Vec::new(),
            lost_changes: Vec::new(),
            added: Vec::new(),
            retired: Vec::new(),
            recovery: None,
            cut_off: None,
            drains: Vec::new(),
        }
    }

    /// Records that the planned fault begins now.
    pub fn begin_fault(&mut self, class: FaultClass, nodes: &[NodeId], description: String) -> &mut Fault {
        let fault = self.announce_fault(self.planned.nemesis, class, nodes, description);
        self.faults.insert_mut(0, fault)
    }

    /// The record of the planned fault.
    pub fn current_fault(&mut self) -> Result<&mut Fault> {
        self.faults.first_mut().context("no fault has begun")
    }

    /// Adds a fault that interfered with the planned one, and is healed.
    pub fn add_disturbance(&mut self, fault: Fault) {
        self.faults.push(fault);
    }

    /// Leaves the fault in force for the planned time.
    pub fn hold_fault(&self) -> Result<()> {
        interrupt::sleep(self.planned.hold)
    }

    /// Records that the planned fault is healed, and waits until the cluster is healthy. If it does not become healthy,
    /// the fault is recorded as not recovered, and the run ends.
    pub fn await_recovery(&mut self, took_effect: bool) -> Result<()> {
        let fault = self.current_fault()?;
        fault.took_effect = took_effect;
        if fault.healed == 0 {
            fault.healed = now();
        }
        let healthy = self.cluster.wait_until_healthy();
        interrupt::check_not_interrupted()?;
        if healthy.is_err() {
            self.record_faults(None)?;
        }
        self.leader = healthy.context("the cluster did not recover")?;
        let recovered = now();
        self.faults.iter_mut().for_each(|fault| fault.recovered = Some(recovered));
        Ok(())
    }

    /// Waits for the recovery, and records the fault.
    pub fn end_fault(&mut self, took_effect: bool) -> Result<()> {
        self.await_recovery(took_effect)?;
        self.record_faults(None)
    }

    /// Writes the faults. Those that have not recovered get `otherwise` as the time of their recovery.
    pub fn record_faults(&mut self, otherwise: Option<u64>) -> Result<()> {
        for mut fault in std::mem::take(&mut self.faults) {
            if !fault.took_effect && otherwise.is_none() {
                print_line(format_args!("         {} had no effect", fault.nemesis));
            }
            if fault.healed == 0 {
                fault.healed = otherwise.unwrap_or_else(now);
            }
            fault.recovered = fault.recovered.or(otherwise);
            fault.members = self.cluster.members().clone();
            self.cluster.run.append_fault(&fault)?;
        }
        Ok(())
    }

    pub fn voters(&self) -> Vec<NodeId> {
        self.cluster.members().voters.clone()
    }

    pub fn members(&self) -> Vec<NodeId> {
        self.cluster.members().all()
    }

    /// `count` of `nodes`, in ascending order.
    pub fn pick_nodes(&mut self, nodes: &[NodeId], count: usize) -> Vec<NodeId> {
        let mut picked = nodes.to_vec();
        picked.shuffle(&mut self.prng);
        picked.truncate(count);
        picked.sort_unstable();
        picked
    }

    pub fn pick_voter(&mut self) -> NodeId {
        self.pick_nodes(&self.voters(), 1)[0]
    }

    pub fn pick_follower(&mut self) -> NodeId {
        self.pick_nodes(&ids_except(&self.voters(), &[self.leader]), 1)[0]
    }

    /// As many voters as the cluster can lose.
    pub fn pick_minority(&mut self) -> Vec<NodeId> {
        let voters = self.voters();
        self.pick_nodes(&voters, (voters.len() - 1) / 2)
    }

    /// One voter more than the cluster can lose.
    pub fn pick_majority(&mut self) -> Vec<NodeId> {
        let voters = self.voters();
        self.pick_nodes(&voters, voters.len() / 2 + 1)
    }
}

/// "node 1" or "nodes 1,2".
pub(super) fn format_nodes(nodes: &[NodeId]) -> String {
    format!("{} {}", if nodes.len() == 1 { "node" } else { "nodes" }, crate::lab::join_ids(nodes))
}
