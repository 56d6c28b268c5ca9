//! Starts and stops the clients and observers of a run. Each runs as a process on its host until its standard input closes.

mod audit_logs;
mod availability;
mod context;
mod cpu_pressure;
pub(crate) mod cut_off;
mod durable;
mod final_state;
mod irreversible;
mod once;
mod pinned;
mod register;
mod revocation;
pub(crate) mod safe_rotation;
mod setup;
mod truth;

use crate::run_folder::{Host, Run};
use claviger_harness::{ErrorContext, HarnessError, Result};
use context::WorkloadContext;
use futures_util::future::{LocalBoxFuture, try_join_all};
pub use irreversible::IrreversibleWorkload;
use serde::{Deserialize, Serialize};
use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// Every client encrypts this text. The checker `logs` searches for it.
pub const PLAINTEXT: &str = "canary-plaintext-7f3a9c51e8d2";
/// The 32 bytes of the key that the KMIP client fetches. The checker `logs` searches for them.
pub const KEY_MATERIAL: &str = "canary-key-material-5b0e47c19a6d";

/// `make jepsen` puts a Python with grpcio first on the path.
const PYTHON: &str = "python3";
const CLIENTS_LOG: &str = "clients.log";

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Workload {
    /// Changes and uses one key at all nodes at once.
    Register,
    /// Creates keys and ciphertexts that must survive.
    Durable,
    /// Repeats rotations under one request id, at several nodes.
    Once,
    /// Uses keys through Transit at each node, while they are created, disabled and forbidden.
    Revocation,
    /// Calls steadily with the Rust library, the command line, grpcio, Transit and KMIP.
    Availability,
    /// Compares health, status, metrics and alerts with encryptions at each node.
    Truth,
    /// Destroys key versions, replaces the root key and makes backups, with the command line.
    Irreversible,
    /// Rotates and uses keys under the rule `rotate_after_backup`. It is not part of `all`, because the rule affects all keys.
    SafeRotation,
    /// Uses keys through Transit at each node, under the nemesis `cut-off`. It is not part of `all`.
    CutOff,
}

/// The arguments of the hidden verb `jepsen client`.
#[derive(Debug, clap::Args)]
pub struct ClientArgs {
    task: ClientTask,
    folder: PathBuf,
    host: String,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum ClientTask {
    Setup,
    Workloads,
    FinalState,
}

/// The running processes. Dropping this tells them to stop.
pub struct RunningWorkloads {
    processes: Vec<(String, Child)>,
}

/// Creates keys and roles, then starts the chosen workloads.
pub fn start(run: &Run) -> Result<RunningWorkloads> {
    run_task(run, "setup")?;
    let mut workloads = RunningWorkloads { processes: Vec::new() };
    for host in run.clients.iter().chain([&run.observer]) {
        workloads.spawn(run, format!("the clients on {}", host.name), task_command(run, host, "workloads"))?;
    }
    if run.workloads.contains(&Workload::Availability) {
        for host in &run.clients {
            let mut command = python_command(run, host, "clients.py");
            command.args([&host.name, PLAINTEXT]);
            workloads.spawn(run, format!("clients.py on {}", host.name), command)?;
        }
    }
    if run.workloads.contains(&Workload::Truth) {
        let mut command = python_command(run, &run.observer, "observers.py");
        command.arg(prometheus_path());
        workloads.spawn(run, "observers.py".into(), command)?;
    }
    Ok(workloads)
}

impl RunningWorkloads {
    fn spawn(&mut self, run: &Run, name: String, mut command: Command) -> Result<()> {
        let log =
            OpenOptions::new().create(true).append(true).open(run.folder.join(CLIENTS_LOG)).context(CLIENTS_LOG)?;
        let child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn().context(&name)?;
        self.processes.push((name, child));
        Ok(())
    }

    /// Waits until each client's last call has ended. Fails if a client has failed.
    pub fn stop(mut self) -> Result<()> {
        self.processes.iter_mut().for_each(|(_, child)| drop(child.stdin.take()));
        let mut failures = Vec::new();
        for (name, child) in &mut self.processes {
            let status = child.wait().context(&name)?;
            if !status.success() {
                failures.push(format!("{name} ended with {status}"));
            }
        }
        if failures.is_empty() {
            return Ok(());
        }
        Err(HarnessError::new(format!("{}: see {CLIENTS_LOG}", failures.join("; "))))
    }
}

/// Writes what the checkers need from the healed cluster into the run's folder.
pub fn read_final_state(run: &Run) -> Result<()> {
    run_task(run, "final-state")
}

/// The body of `jepsen client`.
pub fn run_client(args: ClientArgs) -> Result<()> {
    let context = WorkloadContext::new(Run::read(&args.folder)?, &args.host)?;
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        match args.task {
            ClientTask::Setup => setup::create_keys_and_roles(&context).await,
            ClientTask::Workloads => run_workloads(&context).await,
            ClientTask::FinalState => final_state::collect_and_write(&context).await,
        }
    })
}

async fn run_workloads(context: &WorkloadContext) -> Result<()> {
    context.stop_when_stdin_closes();
    let is_observer = context.host.name == context.run.observer.name;
    let is_first_client = context.run.clients.first().is_some_and(|host| host.name == context.host.name);
    let nodes = if is_observer { pinned::connect_all(&context.run)? } else { Vec::new() };
    let mut tasks: Vec<LocalBoxFuture<'_, Result<()>>> = Vec::new();
    if is_observer {
        tasks.push(Box::pin(cpu_pressure::run(context)));
    }
    for workload in &context.run.workloads {
        match workload {
            Workload::Register if is_observer => tasks.push(Box::pin(register::run(context, &nodes))),
            Workload::Once if is_observer => tasks.push(Box::pin(once::run(context, &nodes))),
            Workload::Revocation if is_observer => tasks.push(Box::pin(revocation::run(context))),
            Workload::CutOff if is_observer => tasks.push(Box::pin(cut_off::run(context))),
            Workload::Truth if is_observer => tasks.push(Box::pin(truth::run(context, &nodes))),
            Workload::Durable if is_first_client => tasks.push(Box::pin(durable::run(context))),
            Workload::SafeRotation if is_first_client => tasks.push(Box::pin(safe_rotation::run(context))),
            Workload::Availability if !is_observer => tasks.push(Box::pin(availability::run(context))),
            _ => {}
        }
    }
    try_join_all(tasks).await.map(drop)
}

fn run_task(run: &Run, task: &str) -> Result<()> {
    let output = task_command(run, &run.observer, task).stdin(Stdio::null()).output().context(task)?;
    if output.status.success() {
        return Ok(());
    }
    Err(HarnessError::new(format!("{task}: {}", String::from_utf8_lossy(&output.stderr).trim())))
}

fn task_command(run: &Run, host: &Host, task: &str) -> Command {
    let mut command = host.command(&run.programs.jepsen);
    command.args(["client", task]).arg(&run.folder).arg(&host.name);
    command
}

fn python_command(run: &Run, host: &Host, script: &str) -> Command {
    let mut command = host.command(PYTHON);
    // -B: no __pycache__ in the checkout.
    command.arg("-B").arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("python").join(script)).arg(&run.folder);
    command
}

/// The Prometheus that `make setup` has unpacked, or else the one in `PATH`.
pub fn prometheus_path() -> PathBuf {
    let default_target = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target");
    let unpacked = std::env::var_os("CARGO_TARGET_DIR").map_or(default_target, PathBuf::from).join("tools/prometheus");
    if unpacked.exists() { unpacked } else { "prometheus".into() }
}
