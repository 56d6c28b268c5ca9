//! One run from start to end: hosts, cluster, workloads, nemeses, the final state, and the verdict.

use crate::checker::{self, Verdict};
use crate::lab::backups::BackupLoop;
use crate::lab::cluster::LabCluster;
use crate::lab::network::{self, LabNetwork};
use crate::lab::{interrupt, requirements, setup};
use crate::nemesis::Nemesis;
use crate::nemesis::runner::run_schedule;
use crate::nemesis::schedule::Schedule;
use crate::run_folder::{Programs, Run};
use crate::workload::{self, IrreversibleWorkload, Workload, cut_off, safe_rotation};
use clap::ValueEnum;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use claviger_harness::folder::Folder;
use claviger_harness::narrator::print_line;
use claviger_harness::tool::binary;
use claviger_harness::{ErrorContext, HarnessError, Result};
use rustix::fs::Access;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use std::{fs, thread};

/// A run is ended after this time, whatever it is doing.
const RUN_TIME_MAX: Duration = Duration::from_secs(35 * 60);
/// Leaves ten minutes for the set-up, the last fault and the checkers.
const SCHEDULE_SECONDS_MAX: u64 = 25 * 60;
const SCHEDULE_SECONDS_MIN: u64 = 10;
/// How long the workloads go on after the calm of the last fault.
const FINAL_CALM: Duration = Duration::from_secs(4);

#[derive(clap::Args)]
pub struct RunArgs {
    /// Workloads, separated by commas, or `all`, which leaves out `safe-rotation` and `cut-off`
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "all")]
    workload: Vec<String>,
    /// Nemeses or groups such as `partition`, separated by commas; `none`; or `all`: the seed chooses as many as fit the time
    #[arg(long, value_name = "NAMES", value_delimiter = ',', default_value = "all")]
    nemesis: Vec<String>,
    /// How long faults are caused: seconds, or minutes as in `5m`; at most 25m
    #[arg(long, default_value = "5m", value_parser = parse_time)]
    time: Duration,
    /// Chooses the topology, the faults and their victims [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// How many nodes vote [default: by the seed]
    #[arg(long, value_parser = PossibleValuesParser::new(["3", "5"]).try_map(|text| text.parse::<usize>()))]
    nodes: Option<usize>,
    /// With 2, three more nodes store everything in a far region [default: by the seed]
    #[arg(long, value_parser = PossibleValuesParser::new(["1", "2"]).try_map(|text| text.parse::<usize>()))]
    regions: Option<usize>,
    /// The nodes' program. The run also takes claviger and claviger-backup from its folder, if they are there [default: beside this program]
    #[arg(long, value_name = "PATH")]
    clavigerd: Option<PathBuf>,
    /// The command line [default: beside the nodes' program]
    #[arg(long, value_name = "PATH")]
    claviger: Option<PathBuf>,
    /// The last release's clavigerd, for the nemesis `upgrade`
    #[arg(long, value_name = "PATH")]
    old_clavigerd: Option<PathBuf>,
    /// Where the run's folder is created
    #[arg(long, value_name = "FOLDER", default_value = "target/jepsen")]
    store: PathBuf,
}

/// Executes a run and checks it. An error means that there is no verdict.
pub fn run(args: &RunArgs) -> Result<Verdict> {
    let seed = args.seed.unwrap_or_else(|| rand::random::<u32>().into());
    let schedule = Schedule::plan(seed, args.time, &args.nemesis, args.nodes, args.regions)?;
    let workloads = parse_workloads(&args.workload)?;
    if workloads.contains(&Workload::SafeRotation) {
        safe_rotation::check_run_is_suitable(&workloads, &schedule)?;
    }
    cut_off::check_run_is_suitable(&workloads, &schedule.nemeses)?;

    let programs = find_programs(args)?;
    if schedule.nemeses.contains(&Nemesis::Upgrade) != programs.old_clavigerd.is_some() {
        return Err(HarnessError::new("the nemesis upgrade and --old-clavigerd need each other; pass both or neither"));
    }
    let missing = requirements::list_missing(&workloads, &schedule.nemeses);
    if !missing.is_empty() {
        let list = missing.join("\n  ");
        return Err(HarnessError::new(format!("this machine lacks (`make setup` installs the programs):\n  {list}")));
    }

    let prefix = format!("jepsen{}x{:04x}", std::process::id(), rand::random::<u16>());
    let watched = prefix.clone();
    interrupt::install_signal_and_timeout_handler(RUN_TIME_MAX, move || network::kill_processes(&watched))?;
    let folder = create_folder(&args.store, seed)?;
    let home = Folder::new("jepsen")?;
    let mut run = setup::describe_run(&schedule, &workloads, programs, &prefix, folder, home.path());
    print_line(format_args!(
        "jepsen: seed {seed}, {} voters, {}, {} s, in {}\nnemeses: {}",
        schedule.topology.voters,
        if schedule.topology.regions == 1 { "one region" } else { "two regions" },
        run.duration_seconds,
        run.folder.display(),
        if run.nemeses.is_empty() { "none".into() } else { run.nemeses.join(" ") },
    ));

    let outcome = run_workloads_under_faults(&mut run, &schedule, &prefix, &home);
    drop(home);
    // An interrupt kills the hosts' processes, which causes other errors.
    let outcome = interrupt::check_not_interrupted().and(outcome);
    if let Err(error) | Ok(Some(error)) = &outcome {
        fs::write(run.folder.join("error.txt"), format!("{error}\n")).context("error.txt")?;
    }
    if let Some(error) = outcome? {
        print_line(format_args!("jepsen: the run broke off: {error}"));
    }
    let verdict = checker::check_folder(&run.folder)?;
    print_line(format_args!("jepsen: seed {seed}, in {}", run.folder.display()));
    Ok(verdict)
}

/// Fails if the workloads never started. A later error is returned as a value, because there is a history to check.
fn run_workloads_under_faults(
    run: &mut Run,
    schedule: &Schedule,
    prefix: &str,
    home: &Folder,
) -> Result<Option<HarnessError>> {
    // The nodes log into the run's folder, which outlives `home`.
    fs::remove_dir(home.join("logs"))?;
    std::os::unix::fs::symlink(run.folder.join("logs"), home.join("logs"))?;
    let needs_delay = schedule.topology.regions == 2 || schedule.nemeses.contains(&Nemesis::PacketDelay);
    let network = LabNetwork::create(prefix, run, needs_delay).context("cannot create the network")?;
    run.secrets = setup::write_files(run, home.path())?;
    run.write()?;
    let mut cluster = LabCluster::create(run, home, &schedule.nemeses).context("cannot start the cluster")?;

    let workloads = workload::start(run).context("cannot start the workloads")?;
    if run.workloads.contains(&Workload::SafeRotation) {
        cluster.backups = Some(BackupLoop::start(run.clone(), cluster.operator.clone()));
    }

    let played = thread::scope(|scope| {
        let (stop, stopped) = mpsc::channel();
        let irreversible = run.workloads.contains(&Workload::Irreversible).then(|| IrreversibleWorkload::new(&cluster));
        let rounds = irreversible.map(|workload| scope.spawn(|| workload.run_rounds(stopped)));
        // This comes before the recovery, which leaves few of the disks that have met the faults.
        let finish = rounds.map(|rounds| {
            move |cluster: &mut LabCluster| {
                drop(stop);
                rounds.join().unwrap_or_else(|panic| resume_unwind(panic)).finish(cluster)
            }
        });
        run_schedule(schedule, &mut cluster, &network, finish)
    });
    let played = played.and_then(|()| interrupt::sleep(FINAL_CALM));
    let stopped = workloads.stop();
    interrupt::check_not_interrupted()?;
    let healthy = played.and(stopped).and_then(|()| cluster.wait_until_healthy());
    // Read the state even if the cluster is not healthy: it may still show what it has lost.
    let read = workload::read_final_state(run).context("cannot read the final state");
    Ok(healthy.and(read).err())
}

fn create_folder(store: &Path, seed: u64) -> Result<PathBuf> {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).context("the clock")?.as_secs();
    let folder = store.join(format!("{seconds}-seed{seed}-{}", std::process::id()));
    fs::create_dir_all(folder.join("logs")).context(folder.display())?;
    fs::write(folder.join("faults.jsonl"), "").context(folder.display())?;
    folder.canonicalize().context(folder.display())
}

fn find_programs(args: &RunArgs) -> Result<Programs> {
    let check = |path: &PathBuf| {
        let path = path.canonicalize().context(path.display())?;
        let is_program = path.is_file() && rustix::fs::access(&path, Access::EXEC_OK).is_ok();
        is_program.then(|| path.clone()).context(format!("{} is not a program", path.display()))
    };
    let clavigerd = args.clavigerd.as_ref().map_or_else(|| binary("clavigerd"), check)?;
    let beside_node =
        |name| Some(clavigerd.with_file_name(name)).filter(|path| path.is_file()).map_or_else(|| binary(name), Ok);
    Ok(Programs {
        jepsen: std::env::current_exe()?,
        claviger: args.claviger.as_ref().map_or_else(|| beside_node("claviger"), check)?,
        backup: beside_node("claviger-backup")?,
        old_clavigerd: args.old_clavigerd.as_ref().map(check).transpose()?,
        clavigerd,
    })
}

fn parse_workloads(names: &[String]) -> Result<Vec<Workload>> {
    let all = Workload::value_variants();
    let name_of = |workload: &Workload| workload.to_possible_value().map(|value| value.get_name().to_owned());
    let known: Vec<String> = all.iter().filter_map(name_of).collect();
    if let Some(name) = names.iter().find(|name| *name != "all" && !known.contains(name)) {
        let known = known.join(", ");
        return Err(HarnessError::new(format!("there is no workload {name:?}; name all, or some of: {known}")));
    }
    let is_in_all = |own: &str| !matches!(own, "safe-rotation" | "cut-off");
    let is_named = |own: &String| names.iter().any(|name| (name == "all" && is_in_all(own)) || name == own);
    Ok(all.iter().zip(&known).filter(|(_, own)| is_named(own)).map(|(workload, _)| *workload).collect())
}

fn parse_time(text: &str) -> Result<Duration, String> {
    let (number, unit_seconds) = match text.strip_suffix('m') {
        Some(minutes) => (minutes, 60),
        None => (text.strip_suffix('s').unwrap_or(text), 1),
    };
    let seconds = number.parse::<u64>().ok().and_then(|number| number.checked_mul(unit_seconds));
    let allowed = seconds.filter(|seconds| (SCHEDULE_SECONDS_MIN..=SCHEDULE_SECONDS_MAX).contains(seconds));
    allowed
        .map(Duration::from_secs)
        .ok_or_else(|| format!("give {SCHEDULE_SECONDS_MIN} to {SCHEDULE_SECONDS_MAX} seconds, as in 90, 90s or 5m"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_seconds_or_minutes_within_the_limits() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("25m", 1_500)] {
            assert_eq!(parse_time(text), Ok(Duration::from_secs(seconds)));
        }
        for text in ["", "9", "26m", "1h", "-20", "999999999999999999m"] {
            assert!(parse_time(text).is_err(), "{text}");
        }
    }
}
