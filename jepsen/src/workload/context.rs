//! What the workloads of one process share: the run, the history's files, tickers, and the ways to call the cluster.

use crate::history::{CALLS_FILE, Call, ClientKind, KeyState, OBSERVATIONS_FILE, Observation, Operation, Outcome};
use crate::run_folder::{CallerCredentials, Host, LabNode, NodeRole, Run, now};
use claviger_client::{Client, Config, Error, Files, v1};
use claviger_harness::{ErrorContext, Result};
use serde::Serialize;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Interval, MissedTickBehavior};

const LABEL_NAME: &str = "n";

pub struct WorkloadContext {
    pub run: Run,
    pub host: Host,
    calls: File,
    observations: File,
    stopping: Arc<AtomicBool>,
}

impl WorkloadContext {
    pub fn new(run: Run, host: &str) -> Result<WorkloadContext> {
        let found = run.clients.iter().chain([&run.observer]).find(|other| other.name == host).cloned();
        let host = found.context(format!("the run has no host {host}"))?;
        let open = |name: &str| OpenOptions::new().create(true).append(true).open(run.folder.join(name)).context(name);
        let (calls, observations) = (open(CALLS_FILE)?, open(OBSERVATIONS_FILE)?);
        Ok(WorkloadContext { run, host, calls, observations, stopping: Arc::default() })
    }

    pub fn stop_when_stdin_closes(&self) {
        let stopping = self.stopping.clone();
        std::thread::spawn(move || {
            // An error also means that the parent is gone.
            let _ = std::io::copy(&mut std::io::stdin(), &mut std::io::sink());
            stopping.store(true, Ordering::Relaxed);
        });
    }

    pub fn ticker(&self, period_ms: u64) -> Ticker {
        let mut interval = tokio::time::interval(Duration::from_millis(period_ms));
        interval.set_missed_tick_behavior(MissedTickBehavior::Skip);
        Ticker { interval, stopping: self.stopping.clone() }
    }

    /// A ticker whose period is `period_ms` with three nodes, and longer with more. Each node applies each change, so
    /// this keeps the load even.
    pub fn scaled_ticker(&self, period_ms: u64) -> Ticker {
        let members = self.run.nodes.iter().filter(|node| node.initial_role != NodeRole::Spare).count() as u64;
        self.ticker(period_ms * members.max(3) / 3)
    }

    /// A call that begins now.
    pub fn begin_call(&self, client: ClientKind, operation: Operation, key: &str) -> Call {
        Call { client, host: self.host.name.clone(), began: now(), operation, key: key.into(), ..Call::default() }
    }

    /// Records a call that ends now.
    pub fn finish_call(&self, mut call: Call, result: Result<Answer, CallFailure>) -> Result<Call> {
        call.ended = now();
        match result {
            Ok(Answer { revision, state, version, ciphertext }) => {
                call = Call { revision, state, version, ciphertext, ..call };
            }
            Err(CallFailure { outcome: Outcome::Unknown, reason }) if !call.operation.is_change() => {
                call = Call { outcome: Outcome::Failed, reason, ..call };
            }
            Err(CallFailure { outcome, reason }) => call = Call { outcome, reason, ..call },
        }
        append_json_line(&self.calls, &call).context(CALLS_FILE)?;
        Ok(call)
    }

    pub fn record_observation(&self, observation: &Observation) -> Result<()> {
        append_json_line(&self.observations, observation).context(OBSERVATIONS_FILE)
    }

    pub fn grpc_address(&self, node: &LabNode) -> String {
        format!("{}:{}", node.host.ip, self.run.ports.grpc)
    }

    /// `near;far`, as seen from this host. Spare nodes are included, because a program keeps its configuration.
    pub fn all_addresses(&self) -> String {
        let list = |near: bool| {
            let nodes = self.run.nodes.iter().filter(|node| (node.host.region == self.host.region) == near);
            nodes.map(|node| self.grpc_address(node)).collect::<Vec<_>>().join(",")
        };
        [list(true), list(false)].join(";").trim_matches(';').into()
    }

    /// The Rust library with its default settings.
    pub fn library_client(&self, identity: &CallerCredentials, addresses: &str) -> Result<Client> {
        let files = Files { ca: self.run.ca.clone(), cert: identity.cert.clone(), key: identity.key.clone() };
        Ok(Client::new(&Config::new(addresses.parse().context(addresses)?, files))?)
    }

    /// The command line with its default settings.
    pub fn cli_command(&self, identity: &CallerCredentials, addresses: &str) -> tokio::process::Command {
        let mut command = tokio::process::Command::new(&self.run.programs.claviger);
        command.env_clear().env("HOME", self.run.folder.join("home")).env("CLAVIGER_ADDR", addresses);
        command.env("CLAVIGER_CA", &self.run.ca).env("CLAVIGER_CERT", &identity.cert);
        command.env("CLAVIGER_KEY_FILE", &identity.key).stdin(Stdio::null()).kill_on_drop(true);
        command
    }
}

/// Appends `value` as one JSON line with a single `write`, so that the lines of several processes do not mix.
pub fn append_json_line(mut file: &File, value: &impl Serialize) -> Result<()> {
    Ok(file.write_all((serde_json::to_string(value)? + "\n").as_bytes())?)
}

pub struct Ticker {
    interval: Interval,
    stopping: Arc<AtomicBool>,
}

impl Ticker {
    /// Waits for the next period. False once the workloads stop.
    pub async fn tick(&mut self) -> bool {
        self.interval.tick().await;
        !self.stopping.load(Ordering::Relaxed)
    }
}

/// The fields of a [`Call`] that a successful answer sets.
#[derive(Default)]
pub struct Answer {
    pub revision: u64,
    pub state: Option<KeyState>,
    pub version: u32,
    pub ciphertext: String,
}

macro_rules! answer_with_key {
    ($($response:ident),+) => {
        $(impl From<v1::$response> for Answer {
            fn from(response: v1::$response) -> Answer {
                Answer { revision: response.revision, state: response.key.as_ref().map(key_state), ..Answer::default() }
            }
        })+
    };
}
answer_with_key!(
    GetKeyResponse,
    CreateKeyResponse,
    UpdateKeyResponse,
    EnableKeyResponse,
    DisableKeyResponse,
    RotateKeyResponse
);

impl From<v1::EncryptResponse> for Answer {
    fn from(response: v1::EncryptResponse) -> Answer {
        let ciphertext = hex::encode(response.ciphertext);
        Answer { revision: response.revision, state: None, version: response.version, ciphertext }
    }
}

pub struct CallFailure {
    pub outcome: Outcome,
    pub reason: String,
}

/// The result of a call through the library, in the history's terms.
pub fn classify_client_result(result: Result<impl Into<Answer>, Error>) -> Result<Answer, CallFailure> {
    result.map(Into::into).map_err(|error| match error {
        Error::Refused { reason, .. } => CallFailure { outcome: Outcome::Refused, reason },
        Error::Unavailable { why, .. } => CallFailure { outcome: Outcome::Unknown, reason: format!("{why:?}") },
        other => CallFailure { outcome: Outcome::Unknown, reason: other.to_string() },
    })
}

pub fn key_name(key: &str) -> String {
    format!("tenants/default/keys/{key}")
}

/// The last part of a key's or an object's name.
pub fn short_name(name: &str) -> String {
    name.rsplit('/').next().unwrap_or(name).into()
}

pub fn key_state(key: &v1::Key) -> KeyState {
    let label = key.labels.get(LABEL_NAME).and_then(|value| value.parse().ok()).unwrap_or(0);
    let enabled = key.state() == v1::KeyState::Enabled;
    KeyState {
        enabled,
        primary: key.primary_version,
        versions: key.versions.len() as u32,
        label,
        revision: key.revision,
    }
}

pub fn create_key_request(key: &str, label: u32) -> v1::CreateKeyRequest {
    let labels = [(LABEL_NAME.into(), label.to_string())].into();
    v1::CreateKeyRequest { name: key_name(key), labels, ..Default::default() }
}

pub fn update_key_request(key: &str, label: u32) -> v1::UpdateKeyRequest {
    let labels = Some(v1::Labels { labels: [(LABEL_NAME.into(), label.to_string())].into() });
    v1::UpdateKeyRequest { name: key_name(key), labels, ..Default::default() }
}
