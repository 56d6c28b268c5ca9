//! What a seed decides: the topology, the nemeses, their order, and how long each fault lasts.

use super::Nemesis;
use clap::ValueEnum;
use claviger_harness::{HarnessError, Result};
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// The time without faults after each fault.
pub const CALM: Duration = Duration::from_secs(6);
/// Long enough for the critical alert, whose `for` is 30 s.
const LONG_OUTAGE: Duration = Duration::from_secs(62);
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
pub struct Card {
    pub nemesis: Nemesis,
    /// How long the fault lasts, unless it is an operator's procedure.
    pub hold: Duration,
    /// True if a network fault of `hold` interferes with the operator's procedure.
    pub is_disturbed: bool,
    /// Chooses the victims and all other details.
    pub seed: u64,
}

impl Card {
    fn draw(nemesis: Nemesis, rng: &mut ChaCha8Rng) -> Card {
        let is_long =
            matches!(nemesis, Nemesis::PortAll | Nemesis::KillAll | Nemesis::PauseAll) && rng.random_ratio(1, 3);
        let hold = if is_long { LONG_OUTAGE } else { Duration::from_millis(rng.random_range(8_000..=15_000)) };
        Card { nemesis, hold, is_disturbed: rng.random_ratio(1, 3), seed: rng.random() }
    }

    /// About how long the fault takes, including the recovery and the calm time after it.
    pub fn estimate_time(&self) -> Duration {
        let seconds = match self.nemesis {
            Nemesis::MemberResize | Nemesis::RegionSwitch => 10,
            Nemesis::RollingRestart => 15,
            Nemesis::Recovery => 35,
            _ => 4,
        };
        self.hold + Duration::from_secs(seconds) + CALM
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
    pub cards: Vec<Card>,
    /// A recovery leaves too few nodes for other faults, so it comes last and once.
    pub recovery: Option<Card>,
}

impl Schedule {
    /// `names` are nemeses, groups, `all` or `none`. A group stands for those of its nemeses that the topology allows.
    pub fn plan(
        seed: u64,
        duration: Duration,
        names: &[String],
        voters: Option<usize>,
        regions: Option<usize>,
    ) -> Result<Schedule> {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let named: Vec<Nemesis> = names.iter().filter_map(|name| Nemesis::from_str(name, false).ok()).collect();
        let topology = choose_topology(&named, voters, regions, &mut rng)?;
        let mut nemeses = named.clone();
        for name in names.iter().filter(|name| *name != "none") {
            nemeses.extend(expand_name(name)?.into_iter().filter(|nemesis| topology.allows(*nemesis)));
        }
        nemeses.sort_unstable();
        nemeses.dedup();

        let mut cards = deal_deck(&nemeses, &mut rng);
        let may_overrun = names.iter().any(|name| name == "all");
        if may_overrun {
            cards.sort_by_key(|card| !named.contains(&card.nemesis));
            let mut time = Duration::ZERO;
            cards.retain(|card| {
                let fits = time.is_zero() || time + card.estimate_time() <= duration || named.contains(&card.nemesis);
                time += if fits { card.estimate_time() } else { Duration::ZERO };
                fits
            });
            nemeses.retain(|nemesis| cards.iter().any(|card| card.nemesis == *nemesis));
        }
        let recovery = cards.iter().position(|card| card.nemesis == Nemesis::Recovery).map(|index| cards.remove(index));
        let repeatable: Vec<Nemesis> = cards.iter().map(|card| card.nemesis).collect();
        // There is always a second round, for the nemeses whose first fault had no effect.
        while !cards.is_empty() && (cards.len() == repeatable.len() || CALM * (cards.len() as u32) < duration) {
            cards.extend(deal_deck(&repeatable, &mut rng));
        }
        Ok(Schedule { seed, duration, topology, nemeses, may_overrun, cards, recovery })
    }

    /// How many spare nodes the run gets. When they are used up, the nemeses that need them are skipped.
    pub fn count_spares(&self) -> usize {
        let first_deck: usize = self.nemeses.iter().map(|nemesis| nemesis.count_spares()).sum();
        let mut time = Duration::ZERO;
        let in_time = self.cards.iter().take_while(|card| {
            time += card.estimate_time();
            time <= self.duration
        });
        in_time.map(|card| card.nemesis.count_spares()).sum::<usize>().clamp(first_deck, SPARES_MAX)
    }
}

fn deal_deck(nemeses: &[Nemesis], rng: &mut ChaCha8Rng) -> Vec<Card> {
    let mut deck: Vec<Card> = nemeses.iter().map(|nemesis| Card::draw(*nemesis, rng)).collect();
    deck.shuffle(rng);
    deck
}

fn expand_name(name: &str) -> Result<Vec<Nemesis>> {
    let all = Nemesis::value_variants();
    let is_meant = |full: String| name == "all" || full == name || full.split('-').next() == Some(name);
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
    rng: &mut ChaCha8Rng,
) -> Result<Topology> {
    let (prefers_far_region, prefers_five): (bool, bool) = (rng.random_ratio(1, 3), rng.random());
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

    fn plan(seed: u64, seconds: u64, names: &str) -> Schedule {
        let names: Vec<String> = names.split(',').map(str::to_owned).collect();
        Schedule::plan(seed, Duration::from_secs(seconds), &names, None, None).unwrap()
    }

    #[test]
    fn seed_decides_the_schedule() {
        assert_eq!(plan(7, 300, "all"), plan(7, 300, "all"));
        assert_ne!(plan(7, 300, "all").cards, plan(8, 300, "all").cards);
    }

    #[test]
    fn all_chooses_what_fits_the_time_and_the_topology() {
        let mut chosen = BTreeSet::new();
        for schedule in (0..200).map(|seed| plan(seed, 180, "all")) {
            let repeatable = schedule.nemeses.len() - schedule.recovery.iter().count();
            let first_deck = || schedule.cards[..repeatable].iter().chain(&schedule.recovery);
            assert!(first_deck().map(Card::estimate_time).sum::<Duration>() <= schedule.duration);
            assert_eq!(first_deck().map(|card| card.nemesis).collect::<BTreeSet<_>>().len(), schedule.nemeses.len());
            assert!(schedule.nemeses.iter().all(|nemesis| schedule.topology.allows(*nemesis)));
            chosen.extend(schedule.nemeses);
        }
        assert_eq!(chosen.len(), Nemesis::value_variants().len());
    }

    #[test]
    fn named_nemesis_gets_its_topology_or_an_error() {
        assert_eq!(plan(1, 60, "partition-ring,region-switch").topology, Topology { voters: 5, regions: 2 });
        let refused = Schedule::plan(1, CALM, &["region-switch".into()], None, Some(1)).unwrap_err();
        assert_eq!(refused.to_string(), "region-switch needs two regions");
    }

    #[test]
    fn group_stands_for_its_nemeses() {
        assert_eq!(plan(1, 60, "kill").nemeses, [Nemesis::KillLeader, Nemesis::KillMinority, Nemesis::KillAll]);
        assert!(plan(1, 60, "none").cards.is_empty());
        assert!(expand_name("kil").is_err());
    }

    #[test]
    fn readme_describes_every_nemesis() {
        for nemesis in Nemesis::value_variants() {
            assert!(include_str!("../../README.md").contains(&format!("`{nemesis}`")), "{nemesis}");
        }
    }
}
