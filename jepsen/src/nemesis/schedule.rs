//! What a seed decides: the topology, the nemeses, their order, and how long each fault lasts.

use super::Nemesis;
use clap::ValueEnum;
use claviger_harness::{HarnessError, Result};
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// The time without faults after each fault.
pub const CALM_TIME: Duration = Duration::from_secs(6);
/// Long enough for the critical alert, whose `for` is 30 s.
const LONG_OUTAGE: Duration = Duration::from_secs(62);
/// Covers two ticks of cluster time.
const LONG_WRONG_CLOCK: Duration = Duration::from_secs(130);
/// Each spare node has a namespace and a disk, and is in the clients' lists of addresses.
const SPARES_MAX: usize = 6;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    pub voters: usize,
    pub regions: usize,
}

impl Topology {
    fn allows(self, nemesis: Nemesis) -> bool {
        (self.regions == 2 || !nemesis.needs_far_region()) && (self.voters == 5 || !nemesis.needs_five_voters())
    }
}

/// One planned fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedFault {
    pub nemesis: Nemesis,
    /// How long the fault lasts, unless it is an operator's procedure.
    pub hold: Duration,
    /// True if a network fault of `hold` interferes with the operator's procedure.
    pub is_disturbed: bool,
    /// Chooses the victims and all other details.
    pub seed: u64,
}

impl PlannedFault {
    fn random(nemesis: Nemesis, prng: &mut ChaCha8Rng) -> PlannedFault {
        let is_long =
            matches!(nemesis, Nemesis::PortAll | Nemesis::KillAll | Nemesis::PauseAll) && prng.random_ratio(1, 3);
        let hold = if is_long { LONG_OUTAGE } else { Duration::from_millis(prng.random_range(8_000..=15_000)) };
        let hold = if nemesis == Nemesis::ClockLong { LONG_WRONG_CLOCK } else { hold };
        PlannedFault { nemesis, hold, is_disturbed: prng.random_ratio(1, 3), seed: prng.random() }
    }

    /// About how long the fault takes, including the recovery and the calm time after it.
    pub fn estimate_time(&self) -> Duration {
        let seconds = match self.nemesis {
            Nemesis::MemberResize | Nemesis::RegionSwitch => 10,
            Nemesis::RollingRestart => 15,
            Nemesis::Upgrade => 25,
            Nemesis::Recovery | Nemesis::RecoveryAcknowledged | Nemesis::RecoveryBackup => 45,
            Nemesis::CutOff => 50,
            Nemesis::DiskLow => 70,
            _ => 4,
        };
        self.hold + Duration::from_secs(seconds) + CALM_TIME
    }
}

/// The plan of a run.
#[derive(Debug, PartialEq, Eq)]
pub struct Schedule {
    pub seed: u64,
    pub duration: Duration,
    pub topology: Topology,
    /// Each of these must happen.
    pub nemeses: Vec<Nemesis>,
    /// True if the seed chose `nemeses` by their estimated times. The run then continues until each has run once.
    pub may_overrun: bool,
    /// Several rounds of `nemeses`, each shuffled: more faults than the time allows.
    pub planned_faults: Vec<PlannedFault>,
    /// A recovery leaves too few nodes for other faults, so it comes last and once.
    pub recovery: Option<PlannedFault>,
}

impl Schedule {
    /// `names` are nemeses, groups, `all` or `none`. A group stands for those of its nemeses that the topology allows.
    /// `all` does not include `upgrade`, which needs a second program, or `cut-off`, which needs its own workload.
    pub fn plan(
        seed: u64,
        duration: Duration,
        names: &[String],
        voters: Option<usize>,
        regions: Option<usize>,
    ) -> Result<Schedule> {
        let mut prng = ChaCha8Rng::seed_from_u64(seed);
        let named: Vec<Nemesis> = names.iter().filter_map(|name| Nemesis::from_str(name, false).ok()).collect();
        let topology = choose_topology(&named, voters, regions, &mut prng)?;
        let mut nemeses = named.clone();
        for name in names.iter().filter(|name| *name != "none") {
            nemeses.extend(nemeses_for_name(name)?.into_iter().filter(|nemesis| topology.allows(*nemesis)));
        }
        nemeses.sort_unstable();
        nemeses.dedup();
        keep_one_recovery(&mut nemeses, &named, &mut prng)?;

        let mut planned_faults = plan_shuffled_round(&nemeses, &mut prng);
        let may_overrun = names.iter().any(|name| name == "all");
        if may_overrun {
            planned_faults.sort_by_key(|planned| !named.contains(&planned.nemesis));
            let mut time = Duration::ZERO;
            planned_faults.retain(|planned| {
                let fits =
                    time.is_zero() || time + planned.estimate_time() <= duration || named.contains(&planned.nemesis);
                time += if fits { planned.estimate_time() } else { Duration::ZERO };
                fits
            });
            nemeses.retain(|nemesis| planned_faults.iter().any(|planned| planned.nemesis == *nemesis));
        }
        let recovery = planned_faults
            .iter()
            .position(|planned| planned.nemesis.is_recovery())
            .map(|index| planned_faults.remove(index));
        // The last release has known bugs, so other faults wait until it is gone.
        planned_faults.sort_by_key(|planned| planned.nemesis != Nemesis::Upgrade);
        let first_round = planned_faults.len();
        let mut repeatable: Vec<Nemesis> = planned_faults.iter().map(|planned| planned.nemesis).collect();
        repeatable.retain(|nemesis| *nemesis != Nemesis::Upgrade);
        // There is always a second round, for the nemeses whose first fault had no effect.
        while !repeatable.is_empty()
            && (planned_faults.len() == first_round || CALM_TIME * (planned_faults.len() as u32) < duration)
        {
            planned_faults.extend(plan_shuffled_round(&repeatable, &mut prng));
        }
        Ok(Schedule { seed, duration, topology, nemeses, may_overrun, planned_faults, recovery })
    }

    /// How many spare nodes the run gets. When they are used up, the nemeses that need them are skipped.
    pub fn spare_nodes_needed(&self) -> usize {
        let first_round: usize = self.nemeses.iter().map(|nemesis| nemesis.spare_nodes_needed()).sum();
        let mut time = Duration::ZERO;
        let in_time = self.planned_faults.iter().take_while(|planned| {
            time += planned.estimate_time();
            time <= self.duration
        });
        let needed = in_time.chain(&self.recovery).map(|planned| planned.nemesis.spare_nodes_needed());
        needed.sum::<usize>().clamp(first_round, SPARES_MAX)
    }
}

/// A run can end with only one recovery: the named one, or else a random one.
fn keep_one_recovery(nemeses: &mut Vec<Nemesis>, named: &[Nemesis], prng: &mut ChaCha8Rng) -> Result<()> {
    let recoveries = |nemeses: &[Nemesis]| nemeses.iter().copied().filter(|one| one.is_recovery()).collect::<Vec<_>>();
    let kept = match recoveries(named)[..] {
        [] => recoveries(nemeses).choose(prng).copied(),
        [named] => Some(named),
        [one, other, ..] => return Err(HarnessError::new(format!("{one} and {other} each end a run; name only one"))),
    };
    nemeses.retain(|nemesis| !nemesis.is_recovery() || Some(*nemesis) == kept);
    Ok(())
}

fn plan_shuffled_round(nemeses: &[Nemesis], prng: &mut ChaCha8Rng) -> Vec<PlannedFault> {
    let mut round: Vec<PlannedFault> = nemeses.iter().map(|nemesis| PlannedFault::random(*nemesis, prng)).collect();
    round.shuffle(prng);
    round
}

fn nemeses_for_name(name: &str) -> Result<Vec<Nemesis>> {
    let all = Nemesis::value_variants();
    let is_in_all = |full: &str| !matches!(full, "upgrade" | "cut-off");
    let is_meant =
        |full: String| (name == "all" && is_in_all(&full)) || full == name || full.split('-').next() == Some(name);
    let meant: Vec<Nemesis> = all.iter().copied().filter(|nemesis| is_meant(nemesis.to_string())).collect();
    if meant.is_empty() {
        let known = all.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
        return Err(HarnessError::new(format!(
            "there is no nemesis {name:?}; name all, none, a group such as partition, or some of: {known}"
        )));
    }
    Ok(meant)
}

/// A third of the seeds choose two regions, and another third five voters.
fn choose_topology(
    named: &[Nemesis],
    voters: Option<usize>,
    regions: Option<usize>,
    prng: &mut ChaCha8Rng,
) -> Result<Topology> {
    let (prefers_far_region, prefers_five): (bool, bool) = (prng.random_ratio(1, 3), prng.random());
    let needs_far_region = named.iter().any(|nemesis| nemesis.needs_far_region());
    let needs_five = named.iter().any(|nemesis| nemesis.needs_five_voters());
    let regions = regions.unwrap_or(if needs_far_region || prefers_far_region { 2 } else { 1 });
    let voters = voters.unwrap_or(if needs_five || (prefers_five && regions == 1) { 5 } else { 3 });
    let topology = Topology { voters, regions };
    match named.iter().find(|nemesis| !topology.allows(**nemesis)) {
        Some(nemesis) if nemesis.needs_far_region() => Err(HarnessError::new(format!("{nemesis} needs two regions"))),
        Some(nemesis) => Err(HarnessError::new(format!("{nemesis} needs five nodes"))),
        None => Ok(topology),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn plan_schedule(seed: u64, seconds: u64, names: &str) -> Schedule {
        let names: Vec<String> = names.split(',').map(str::to_owned).collect();
        Schedule::plan(seed, Duration::from_secs(seconds), &names, None, None).unwrap()
    }

    #[test]
    fn seed_decides_the_schedule() {
        assert_eq!(plan_schedule(7, 300, "all"), plan_schedule(7, 300, "all"));
        assert_ne!(plan_schedule(7, 300, "all").planned_faults, plan_schedule(8, 300, "all").planned_faults);
    }

    #[test]
    fn nemesis_all_chooses_faults_that_fit_time_and_topology() {
        let mut chosen = BTreeSet::new();
        for schedule in (0..200).map(|seed| plan_schedule(seed, 180, "all")) {
            let repeatable = schedule.nemeses.len() - schedule.recovery.iter().count();
            let first_round = || schedule.planned_faults[..repeatable].iter().chain(&schedule.recovery);
            assert!(first_round().map(PlannedFault::estimate_time).sum::<Duration>() <= schedule.duration);
            assert_eq!(
                first_round().map(|planned| planned.nemesis).collect::<BTreeSet<_>>().len(),
                schedule.nemeses.len()
            );
            assert!(schedule.nemeses.iter().all(|nemesis| schedule.topology.allows(*nemesis)));
            chosen.extend(schedule.nemeses);
        }
        assert_eq!(chosen.len(), Nemesis::value_variants().len() - 2, "all except `upgrade` and `cut-off`");
    }

    #[test]
    fn named_nemesis_gets_its_topology_or_an_error() {
        assert_eq!(plan_schedule(1, 60, "partition-ring,region-switch").topology, Topology { voters: 5, regions: 2 });
        let refused = Schedule::plan(1, CALM_TIME, &["region-switch".into()], None, Some(1)).unwrap_err();
        assert_eq!(refused.to_string(), "region-switch needs two regions");
    }

    #[test]
    fn group_stands_for_its_nemeses() {
        assert_eq!(
            plan_schedule(1, 60, "kill").nemeses,
            [Nemesis::KillLeader, Nemesis::KillMinority, Nemesis::KillAll, Nemesis::KillAcknowledged]
        );
        assert!(plan_schedule(1, 60, "none").planned_faults.is_empty());
        assert!(nemeses_for_name("kil").is_err());
    }

    #[test]
    fn upgrade_comes_first_and_once_and_one_recovery_comes_last() {
        for schedule in (0..20).map(|seed| plan_schedule(seed, 1_500, "all,upgrade,recovery-backup")) {
            let last_upgrade = schedule.planned_faults.iter().rposition(|planned| planned.nemesis == Nemesis::Upgrade);
            assert_eq!(last_upgrade, Some(0));
            assert!(!schedule.planned_faults.iter().any(|planned| planned.nemesis.is_recovery()));
            assert_eq!(schedule.recovery.map(|planned| planned.nemesis), Some(Nemesis::RecoveryBackup));
        }
        assert!(Schedule::plan(1, CALM_TIME, &["recovery".into(), "recovery-backup".into()], None, None).is_err());
    }

    #[test]
    fn readme_describes_every_nemesis() {
        for nemesis in Nemesis::value_variants() {
            assert!(include_str!("../../README.md").contains(&format!("`{nemesis}`")), "{nemesis}");
        }
    }
}
