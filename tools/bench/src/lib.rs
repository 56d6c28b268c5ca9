//! `make bench`: measures what operations cost, against a baseline or against etcd in the same run. The ratios are what
//! counts: the cases of a pair alternate five times, and their medians are compared. Each rate comes with the servers'
//! CPU time.

pub mod algorithms;
pub mod bulk;
pub mod calls;
pub mod etcd;
pub mod failover;
pub mod file;
pub mod growth;
pub mod meter;
pub mod protocols;
pub mod regions;
pub mod restore;
pub mod table;
pub mod target;
pub mod writes;

use clap::ValueEnum;
use claviger_harness::cluster::Cluster;
use claviger_harness::error::{About, HarnessError, Result};
use claviger_harness::tale::say;
use etcd::Etcd;
use meter::{Sample, median};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;
use table::Results;
use target::Target;

/// A part of the bench.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// Small messages: calls, streams, batches, against empty ones.
    Calls,
    /// The longest message, and whole files, against the cipher alone.
    Bulk,
    /// Signatures, RSA and key agreement, against the library alone.
    Algorithms,
    /// An encryption through each protocol, against our own gRPC.
    Protocols,
    /// `claviger encrypt` of a large file, against `cp` and the cipher alone.
    File,
    /// Durable writes, against etcd's.
    Writes,
    /// Leaders killed, against etcd's.
    Failover,
    /// Many keys.
    Growth,
    /// A second region, and a restore.
    Regions,
}

/// What to measure, and for how long.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How often each case is measured; the medians count.
    pub rounds: usize,
    /// How long one measurement of calls lasts.
    pub calls_last: Duration,
    /// How long one measurement of durable writes lasts.
    pub writes_last: Duration,
    /// How many leaders are killed, of ours and of etcd's each.
    pub kills: usize,
    /// The key counts to measure at, ascending. The others are compared with the first.
    pub keys: Vec<u64>,
    /// What is measured.
    pub parts: Vec<Part>,
    /// Only cases whose name contains this text run. Empty selects all.
    pub named: String,
    /// Threads of each server process, ours and etcd's, because three nodes and their callers share one machine. 0 uses
    /// their defaults.
    pub threads: usize,
}

/// One named measurement.
pub struct Case {
    /// Its name in the table and in `bench.json`.
    pub name: String,
    run: Run,
}

type Running = Pin<Box<dyn Future<Output = Result<Sample>>>>;
type Run = Box<dyn Fn() -> Running>;

impl Case {
    /// A case that calls `run` once per round.
    pub fn new<Fut>(name: impl Into<String>, run: impl Fn() -> Fut + 'static) -> Case
    where
        Fut: Future<Output = Result<Sample>> + 'static,
    {
        Case { name: name.into(), run: Box::new(move || Box::pin(run())) }
    }
}

/// Runs the selected cases alternately for `plan.rounds` rounds, and adds their medians to `results`.
pub async fn in_turns(plan: &Plan, mut cases: Vec<Case>, results: &mut Results) -> Result<()> {
    cases.retain(|case| case.name.contains(&plan.named));
    let mut samples: BTreeMap<&str, Vec<Sample>> = BTreeMap::new();
    for _ in 0..plan.rounds {
        for case in &cases {
            samples.entry(&case.name).or_default().push((case.run)().await.about(&case.name)?);
        }
    }
    for case in &cases {
        results.add(&case.name, median(&samples[case.name.as_str()]));
    }
    Ok(())
}

/// Runs all parts of the plan.
pub async fn run(plan: &Plan, results: &mut Results) -> Result<()> {
    let has = |part| plan.parts.contains(&part);
    if plan.parts.iter().any(|part| !matches!(part, Part::Protocols | Part::Growth | Part::Regions)) {
        let mut cluster = with_ceiling(plan.threads).await?;
        calls::create_key(&cluster).await?;
        if has(Part::Calls) {
            say(format_args!("bench: calls, against empty calls"));
            in_turns(plan, calls::cases(&cluster, plan.calls_last).await?, results).await?;
        }
        if has(Part::Bulk) {
            say(format_args!("bench: long messages and files, against the cipher alone"));
            in_turns(plan, bulk::cases(&cluster, plan.calls_last).await?, results).await?;
            bulk::speeds(results);
        }
        if has(Part::Algorithms) {
            say(format_args!("bench: other algorithms, against the library alone"));
            in_turns(plan, algorithms::cases(&cluster, plan.calls_last / 2).await?, results).await?;
        }
        if has(Part::File) {
            say(format_args!("bench: a large file, against cp"));
            file::against_cp(plan, &cluster, results)?;
        }
        against_etcd(plan, &mut cluster, results).await?;
    }
    if has(Part::Protocols) {
        say(format_args!("bench: other protocols, against gRPC"));
        protocols::against_grpc(plan, results).await?;
    }
    if has(Part::Growth) {
        say(format_args!("bench: many keys"));
        growth::keys(plan, results).await?;
    }
    if has(Part::Regions) {
        regions::far_nodes(plan, results).await?;
        restore::keys(plan, results).await?;
    }
    Ok(())
}

/// Starts three open nodes that serve the baseline beside their own services.
async fn with_ceiling(threads: usize) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(3, "bench")?;
    for node in &mut cluster.nodes {
        node.program = "claviger-ceiling".into();
        node.environment.push(("CLAVIGERD_LIMITS_THREADS".into(), threads.to_string()));
    }
    open(&mut cluster).await?;
    Ok(cluster)
}

async fn open(cluster: &mut Cluster) -> Result<()> {
    cluster.start_nodes().await?;
    cluster.init()?;
    cluster.open().await?;
    cluster.give_roles().await
}

async fn against_etcd(plan: &Plan, cluster: &mut Cluster, results: &mut Results) -> Result<()> {
    let has = |part| plan.parts.contains(&part);
    if !has(Part::Writes) && !has(Part::Failover) {
        return Ok(());
    }
    let mut etcd = if Etcd::is_there() { Some(Etcd::start(plan.threads).await?) } else { None };
    if etcd.is_none() {
        if std::env::var("CI").is_ok_and(|word| word == "true") {
            return Err(HarnessError::new("CI=true, and there is no etcd on the path"));
        }
        say(format_args!(
            "bench: there is no etcd on the path: writes and failovers are measured without a comparison"
        ));
    }
    if has(Part::Writes) {
        say(format_args!("bench: durable writes, against etcd's"));
        let cases = writes::cases(cluster, etcd.as_ref(), plan.writes_last).await?;
        in_turns(plan, cases, results).await?;
    }
    if has(Part::Failover) {
        say(format_args!("bench: failover after killing the leader"));
        failover::kill_leaders(plan.kills, cluster, etcd.as_mut(), results).await?;
    }
    Ok(())
}

/// Adds the target ratios for which both sides were measured.
pub fn compare(results: &mut Results) {
    let cpu = |name: &str| results.sample(name).map(|sample| sample.cpu_us);
    let rate = |name: &str| results.sample(name).map(|sample| sample.rate);
    let pairs = [
        ("encrypt_unary_vs_ping", cpu("empty call, leader, 64"), cpu("encrypt 32 B, leader, 64"), 0.8, 0.6),
        ("encrypt_stream_vs_empty", cpu("empty stream, leader, 64"), cpu("pipeline 32 B, leader, 64"), 0.33, 0.2),
        ("writes_vs_etcd", rate("create key, 64"), rate("etcd put, 64"), 1.0, 0.5),
    ];
    for (name, of, to, aim, floor) in pairs {
        results.ratio(name, of, to, aim, floor);
    }
}
