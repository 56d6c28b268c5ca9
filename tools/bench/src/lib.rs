//! `make bench`: measures what operations cost, against a baseline, etcd or OpenBao in the same run. The ratios are what
//! counts. The speed of a shared machine changes within seconds, so the cases alternate in many short rounds, and each
//! round gives its own ratio. Each rate comes with the servers' CPU time.

pub mod access;
mod algorithms;
pub mod aliases;
pub mod audit;
pub mod backups;
pub mod builds;
pub mod bulk;
pub mod calls;
mod cut_off;
pub mod etcd;
pub mod failover;
pub mod far_calls;
pub mod file;
pub mod growth;
pub mod hsm;
mod import;
pub mod meter;
pub mod openbao;
pub mod overload;
mod paced;
pub mod pkcs11;
pub mod pkcs11_host;
pub mod protocols;
pub mod regions;
pub mod restore;
mod slow_disks;
mod slow_links;
pub mod table;
pub mod target;
pub mod teams;
pub mod transit;
pub mod transit_port;
pub mod writes;

use clap::ValueEnum;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, HarnessError, Result};
use claviger_harness::narrator::print_line;
use etcd::EtcdCluster;
use meter::BenchSample;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::process::Command;
use std::time::Duration;
use table::BenchResults;
use target::BenchTarget;

/// A part of the bench.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BenchPart {
    /// Small messages: calls, streams, batches, against empty ones.
    Calls,
    /// The longest message, and whole files, against the cipher alone.
    Bulk,
    /// Signatures, RSA and key agreement, against the library alone.
    Algorithms,
    /// `C_Sign` through the PKCS #11 module, against the Rust client.
    Pkcs11,
    /// Keys in SoftHSM, against the token alone; encryptions while the HSM hangs.
    Hsm,
    /// An encryption through each protocol, against our own gRPC; with tokens, against a certificate.
    Protocols,
    /// `claviger encrypt` of a large file, against `cp` and the cipher alone.
    File,
    /// Durable writes, against etcd's.
    Writes,
    /// Leaders killed, against etcd's.
    Failover,
    /// Calls through Transit and failovers, against OpenBao's.
    Openbao,
    /// An import of 1,000 keys from OpenBao, and an imported key against our own.
    Import,
    /// `claviger access diff` with 20 tenants, and with 200.
    Access,
    /// Floods by one tenant: their rate, elections, and the latency of another tenant.
    Overload,
    /// Many keys.
    Growth,
    /// How long a new key is in no backup.
    Backups,
    /// Slow syncs on all nodes, on a follower and on the leader, against fast disks.
    Disks,
    /// A distant voter, a narrow link, and a network outage.
    Links,
    /// A second region, a restore, and the part `cut-off`.
    Regions,
    /// A cut-off node against local answers, and the rule `serve_cut_off` against no rule.
    CutOff,
    /// Fifty tenants: lists of keys and grants, and an encryption through a pattern.
    Teams,
    /// An encryption, against another build of the node.
    Builds,
    /// Searches and reports on a long audit log.
    Audit,
}

/// What to measure, and for how long.
#[derive(Clone, Debug)]
pub struct BenchPlan {
    /// How often each case is measured; the medians count.
    pub rounds: usize,
    /// How long one measurement of calls lasts.
    pub call_duration: Duration,
    /// How long one measurement of durable writes lasts.
    pub write_duration: Duration,
    /// How many leaders are killed, of ours and of etcd's each.
    pub kills: usize,
    /// The key counts to measure at, ascending. The others are compared with the first.
    pub keys: Vec<u64>,
    /// The length of the log that the part `audit` reads.
    pub audit_records: u64,
    /// What is measured.
    pub parts: Vec<BenchPart>,
    /// Only cases whose name contains this text run. Empty selects all.
    pub case_filter: String,
    /// Threads of each server process, ours and etcd's, because three nodes and their callers share one machine. 0 uses
    /// their defaults.
    pub threads: usize,
    /// The same for the parts `openbao` and `overload`.
    pub openbao_threads: usize,
    /// The node that the parts `openbao`, `overload`, `teams` and `builds` measure: a name beside this program, or an absolute path.
    pub clavigerd: String,
    /// The node that the parts `builds` and `growth` compare it with.
    pub other_clavigerd: Option<String>,
}

impl BenchPlan {
    /// The number of rounds for a measurement that cannot be made short.
    fn long_rounds(&self) -> usize {
        self.rounds.min(5)
    }
}

/// One named measurement.
pub struct BenchCase {
    /// Its name in the table and in `bench.json`.
    pub name: String,
    run: SampleFn,
}

type SampleFuture = Pin<Box<dyn Future<Output = Result<BenchSample>>>>;
type SampleFn = Box<dyn Fn() -> SampleFuture>;

impl BenchCase {
    /// A case that calls `run` once per round.
    pub fn new<Fut>(name: impl Into<String>, run: impl Fn() -> Fut + 'static) -> BenchCase
    where
        Fut: Future<Output = Result<BenchSample>> + 'static,
    {
        BenchCase { name: name.into(), run: Box::new(move || Box::pin(run())) }
    }
}

/// Runs the selected cases alternately for `plan.rounds` rounds, and adds their medians to `results`.
pub async fn measure_alternately(
    plan: &BenchPlan,
    mut cases: Vec<BenchCase>,
    results: &mut BenchResults,
) -> Result<()> {
    cases.retain(|case| case.name.contains(&plan.case_filter));

    let mut samples: BTreeMap<&str, Vec<BenchSample>> = BTreeMap::new();
    for _ in 0..plan.rounds {
        for case in &cases {
            samples.entry(&case.name).or_default().push((case.run)().await.context(&case.name)?);
        }
    }

    for case in &cases {
        results.add_rounds(&case.name, &samples[case.name.as_str()]);
    }
    Ok(())
}

/// Runs all parts of the plan.
pub async fn run_bench_plan(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let has = |part| plan.parts.contains(&part);
    let with_baseline = [
        BenchPart::Calls,
        BenchPart::Bulk,
        BenchPart::Algorithms,
        BenchPart::Pkcs11,
        BenchPart::File,
        BenchPart::Writes,
        BenchPart::Failover,
    ];

    if with_baseline.into_iter().any(has) {
        let mut cluster = prepare_baseline_cluster(plan.threads)?;
        cluster.start_open_and_grant_roles().await?;
        calls::create_bench_key(&cluster).await?;

        if has(BenchPart::Calls) {
            print_line(format_args!("bench: calls, against empty calls"));
            measure_alternately(plan, calls::build_cases(&cluster, plan.call_duration).await?, results).await?;
        }
        if has(BenchPart::Bulk) {
            print_line(format_args!("bench: long messages and files, against the cipher alone"));
            measure_alternately(plan, bulk::build_cases(&cluster, plan.call_duration).await?, results).await?;
            bulk::add_throughput_figures(results);
        }
        if has(BenchPart::Algorithms) {
            print_line(format_args!("bench: other algorithms, against the library alone"));
            measure_alternately(plan, algorithms::build_cases(&cluster, plan.call_duration).await?, results).await?;
        }
        if has(BenchPart::Pkcs11) {
            print_line(format_args!("bench: the PKCS #11 module, against the Rust client"));
            pkcs11::measure_module_against_client(plan, &cluster, results).await?;
        }
        if has(BenchPart::File) {
            print_line(format_args!("bench: a large file, against cp"));
            file::measure_file_encryption_against_cp(plan, &cluster, results)?;
        }
        measure_against_etcd(plan, &mut cluster, results).await?;
    }

    if has(BenchPart::Hsm) {
        print_line(format_args!("bench: keys in an HSM, against the token alone"));
        hsm::measure_hsm_keys(plan, results).await?;
    }
    if has(BenchPart::Protocols) {
        print_line(format_args!("bench: other protocols, against gRPC"));
        protocols::measure_protocols_against_grpc(plan, results).await?;
    }
    if has(BenchPart::Openbao) {
        print_line(format_args!("bench: Transit, against OpenBao"));
        transit::measure_against_openbao(plan, results).await?;
    }
    if has(BenchPart::Import) {
        print_line(format_args!("bench: an import from OpenBao"));
        import::measure_import(plan, results).await?;
    }
    if has(BenchPart::Access) {
        print_line(format_args!("bench: access files"));
        access::measure_access_files(plan, results).await?;
    }
    if has(BenchPart::Overload) {
        print_line(format_args!("bench: floods by one tenant"));
        overload::measure_floods(plan, results).await?;
    }
    if has(BenchPart::Growth) {
        print_line(format_args!("bench: many keys"));
        growth::measure_cost_of_many_keys(plan, results).await?;
    }
    if has(BenchPart::Backups) {
        print_line(format_args!("bench: the time until a new key is in a backup"));
        backups::measure_backup_window(plan, results).await?;
    }
    if has(BenchPart::Disks) {
        print_line(format_args!("bench: slow disks, against fast ones"));
        slow_disks::measure_slow_disks(plan, results).await?;
    }
    if has(BenchPart::Links) {
        print_line(format_args!("bench: a distant voter, a narrow link, and an outage"));
        slow_links::measure_slow_links(plan, results).await?;
    }
    if has(BenchPart::CutOff) || has(BenchPart::Regions) {
        print_line(format_args!("bench: a cut-off node, and the cost of its rule"));
        cut_off::measure_cut_off_rule(plan, results).await?;
    }
    if has(BenchPart::Regions) {
        regions::measure_remote_nodes(plan, results).await?;
        restore::measure_restore(plan, results).await?;
    }
    if has(BenchPart::Teams) {
        print_line(format_args!("bench: fifty tenants"));
        teams::measure_many_tenants(plan, results).await?;
    }
    if has(BenchPart::Audit) {
        print_line(format_args!("bench: a long audit log"));
        audit::measure_long_log(plan, results).await?;
    }
    if has(BenchPart::Builds) {
        print_line(format_args!("bench: an encryption, against another build"));
        builds::measure_against_other_build(plan, results).await?;
    }
    Ok(())
}

/// Prepares `count` nodes that run `program` with so many threads.
fn prepare_cluster(count: u64, program: &str, threads: usize) -> Result<ProcessCluster> {
    let mut cluster = ProcessCluster::prepare_without_starting(count, "bench")?;
    for node in &mut cluster.nodes {
        node.program = program.into();
        node.environment.push(("CLAVIGERD_LIMITS_THREADS".into(), threads.to_string()));
    }
    Ok(cluster)
}

/// Prepares three nodes that serve the baseline beside their own services.
fn prepare_baseline_cluster(threads: usize) -> Result<ProcessCluster> {
    // `clavigerd` has these settings built in, and the baseline node does not share its `main`.
    let allocator_settings = [("MIMALLOC_ALLOW_THP", "0"), ("MALLOC_MMAP_THRESHOLD_", "131072")];

    let mut cluster = prepare_cluster(3, "claviger-baseline", threads)?;
    for node in &mut cluster.nodes {
        node.environment.extend(allocator_settings.map(|(name, value)| (name.into(), value.into())));
    }
    Ok(cluster)
}

/// The first line of another system's version. `None` if its program is not on the path, which is an error in CI.
fn find_peer_version(program: &str, argument: &str) -> Result<Option<String>> {
    let output = Command::new(program).arg(argument).output().ok().filter(|output| output.status.success());
    let version = output.and_then(|output| String::from_utf8_lossy(&output.stdout).lines().next().map(str::to_owned));
    match &version {
        Some(version) => print_line(format_args!("bench: {version}")),
        None if std::env::var("CI").is_ok_and(|value| value == "true") => {
            return Err(HarnessError::new(format!("CI=true, and there is no {program} on the path")));
        }
        None => print_line(format_args!("bench: there is no {program} on the path, so that comparison is left out")),
    }
    Ok(version)
}

async fn measure_against_etcd(
    plan: &BenchPlan,
    cluster: &mut ProcessCluster,
    results: &mut BenchResults,
) -> Result<()> {
    let has = |part| plan.parts.contains(&part);
    if !has(BenchPart::Writes) && !has(BenchPart::Failover) {
        return Ok(());
    }

    let mut etcd = None;
    if let Some(version) = find_peer_version("etcd", "--version")? {
        results.add_peer("etcd", &version, plan.threads, etcd::ELECTION_TIMEOUT_NOTE);
        etcd = Some(EtcdCluster::start(plan.threads).await?);
    }

    if has(BenchPart::Writes) {
        print_line(format_args!("bench: durable writes, against etcd's"));
        let cases = writes::build_cases(cluster, etcd.as_ref(), plan.write_duration).await?;
        measure_alternately(plan, cases, results).await?;
    }
    if has(BenchPart::Failover) {
        print_line(format_args!("bench: failover after killing the leader"));
        failover::measure_failovers(plan.kills, cluster, etcd.as_mut(), results).await?;
    }
    Ok(())
}

/// Adds the target ratios for which both sides were measured.
pub fn add_encrypt_and_write_ratios(results: &mut BenchResults) {
    let cpu = |of: &str, to: &str| results.median_ratio([of, to], |sample| sample.cpu_us);
    let rate = |of: &str, to: &str| results.median_ratio([of, to], |sample| sample.rate);

    let pairs = [
        ("encrypt_unary_vs_ping", cpu("empty call, leader, 64", "encrypt 32 B, leader, 64"), 0.8, 0.6),
        // This ratio varies with the machine, from 0.16 to 0.24.
        ("encrypt_stream_vs_empty", cpu("empty stream, leader, 64", "pipeline 32 B, leader, 64"), 0.33, 0.14),
        // A single write pays for a read index, and for a message that announces its commit. Shortcuts for both would add 0.1.
        ("writes_vs_etcd_1", rate("create key, 1", "etcd put, 1"), 1.0, 0.4),
        ("writes_vs_etcd_16", rate("create key, 16", "etcd put, 16"), 1.5, 0.8),
        ("writes_vs_etcd", rate("create key, 64", "etcd put, 64"), 1.5, 0.8),
        ("writes_vs_etcd_256", rate("create key, 256", "etcd put, 256"), 1.5, 0.8),
        ("write_cpu_vs_etcd", cpu("create key, 64", "etcd put, 64"), 0.7, 1.3),
    ];

    for (name, ratio, aim, floor) in pairs {
        results.add_ratio(name, ratio, Some(1.0), aim, floor);
    }
}
