//! Writers that run at full rate. Each creates, rotates and encrypts with its own keys, and records the results in its
//! history.

use super::history::{SampledCiphertext, WriterHistory};
use super::prng::Prng;
use claviger_client::v1::CreateKeyRequest;
use claviger_client::{Client, Config, Error, Files};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::pki::TestCredentials;
use claviger_harness::process::LOOK_EVERY;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Writers of a cluster.
pub const WRITERS: u64 = 8;
/// How long one call may take: without a majority the writers must not hang for long.
const CALL_MS_MAX: u64 = 2_000;
/// A writer uses only this many keys: the last ones that it created.
const KEYS_IN_USE: usize = 8;

/// The state of one writer.
pub struct KeyWriter {
    /// Its acknowledged results.
    pub history: WriterHistory,
    number: u64,
    keys_created: u64,
    prng: Prng,
    in_use: Vec<String>,
}

impl KeyWriter {
    /// A writer with an empty history.
    pub fn new(number: u64, prng: Prng) -> KeyWriter {
        KeyWriter { history: WriterHistory::default(), number, keys_created: 0, prng, in_use: Vec::new() }
    }

    /// Makes one random call. True if it succeeded.
    async fn make_random_call(&mut self, clients: &WriterClients) -> bool {
        let choice = self.prng.below(10);
        let done = match self.in_use.is_empty() {
            true => self.create(clients).await,
            false if choice == 0 => self.create(clients).await,
            false if choice < 5 => self.rotate(clients).await,
            false => self.encrypt(clients).await,
        };
        self.history.failed += u64::from(done.is_err());
        done.is_ok()
    }

    async fn create(&mut self, clients: &WriterClients) -> Result<(), Error> {
        self.keys_created += 1;
        let name = format!("tenants/default/keys/w{}-{}", self.number, self.keys_created);
        let request = CreateKeyRequest { name: name.clone(), ..Default::default() };
        let answer = clients.admin.create_key(request).await?;
        self.history.acknowledge(&answer.key.unwrap_or_default());
        if self.in_use.len() == KEYS_IN_USE {
            self.in_use.remove(0);
        }
        self.in_use.push(name);
        Ok(())
    }

    async fn rotate(&mut self, clients: &WriterClients) -> Result<(), Error> {
        let name = self.random_key();
        self.history.record_rotation_request(&name);
        let answer = clients.admin.rotate_key(&name).await?;
        self.history.acknowledge(&answer.key.unwrap_or_default());
        Ok(())
    }

    async fn encrypt(&mut self, clients: &WriterClients) -> Result<(), Error> {
        let key = self.random_key();
        let plaintext = format!("{key} {}", self.history.acknowledged).into_bytes();
        let answer = clients.service.encrypt(&key, plaintext.clone(), &[]).await?;
        let sample = SampledCiphertext { key, plaintext, ciphertext: answer.ciphertext };
        let random = self.prng.index(usize::MAX);
        self.history.record_encryption(sample, answer.version, random);
        Ok(())
    }

    fn random_key(&mut self) -> String {
        let index = self.prng.index(self.in_use.len());
        self.in_use[index].clone()
    }
}

/// The clients of one writer.
#[derive(Clone)]
struct WriterClients {
    admin: Client,
    service: Client,
}

/// The running writers.
pub struct WriterPool {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    tasks: Vec<JoinHandle<KeyWriter>>,
}

impl WriterPool {
    /// Starts a task for each writer.
    pub fn start(cluster: &ProcessCluster, writers: Vec<KeyWriter>) -> Result<WriterPool> {
        let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let mut tasks = Vec::new();
        for writer in writers {
            let clients = WriterClients {
                admin: short_deadline_client(cluster, &cluster.administrator)?,
                service: short_deadline_client(cluster, &cluster.service)?,
            };
            tasks.push(tokio::spawn(run_writer(writer, clients, stop.clone(), done.clone())));
        }
        Ok(WriterPool { stop, done, tasks })
    }

    /// Calls that have succeeded so far.
    pub fn acknowledged(&self) -> u64 {
        self.done.load(Ordering::Acquire)
    }

    /// Waits for the calls in flight, and returns the writers with their histories.
    pub async fn stop(self) -> Result<Vec<KeyWriter>> {
        self.stop.store(true, Ordering::Release);
        let mut writers = Vec::new();
        for task in self.tasks {
            writers.push(task.await.context("writer")?);
        }
        Ok(writers)
    }
}

async fn run_writer(
    mut writer: KeyWriter,
    clients: WriterClients,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
) -> KeyWriter {
    while !stop.load(Ordering::Acquire) {
        match writer.make_random_call(&clients).await {
            true => _ = done.fetch_add(1, Ordering::AcqRel),
            false => tokio::time::sleep(LOOK_EVERY).await,
        }
    }
    writer
}

/// A client that gives up early.
fn short_deadline_client(cluster: &ProcessCluster, credentials: &TestCredentials) -> Result<Client> {
    let addresses: Vec<_> = cluster.nodes.iter().map(|n| n.client_address().to_string()).collect();
    let files = Files { ca: cluster.callers.cert_path(), cert: credentials.cert.clone(), key: credentials.key.clone() };
    let mut config = Config::new(addresses.join(",").parse().context("addresses")?, files);
    config.deadline = Duration::from_millis(CALL_MS_MAX);
    Client::new(&config).context("client")
}
