//! Clients that keep calling during faults. Each records its attempts in a journal.

use crate::attempts::{CallAttempt, Journal, now_us, read_journal};
use crate::cluster::{ProcessCluster, SETTLED_WITHIN};
use crate::error::{ErrorContext, HarnessError, Result};
use crate::pki::TestCredentials;
use crate::process::LOOK_EVERY;
use claviger_client::{Client, Config, Files, v1};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use tokio::task::JoinHandle;

/// A client that knows all nodes, as an application would create it.
pub fn new_client(cluster: &ProcessCluster, who: &TestCredentials) -> Result<Client> {
    let all: Vec<_> = cluster.nodes.iter().map(|node| node.id()).collect();
    new_client_for_nodes(cluster, &all, who)
}

/// A client that knows only these nodes.
pub fn new_client_for_nodes(cluster: &ProcessCluster, nodes: &[u64], who: &TestCredentials) -> Result<Client> {
    let known = nodes.iter().map(|id| Ok(cluster.node(*id)?.client_address().to_string()));
    let addresses = known.collect::<Result<Vec<_>>>()?;
    let files = Files { ca: cluster.callers.cert_path(), cert: who.cert.clone(), key: who.key.clone() };
    let endpoints = addresses.join(",").parse().context("addresses")?;
    Client::new(&Config::new(endpoints, files)).context("client")
}

/// A client that makes calls in a loop.
pub struct LoadWorker {
    /// The file that records its attempts.
    pub journal: PathBuf,
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    failed: Arc<AtomicU64>,
    task: JoinHandle<Result<()>>,
}

impl LoadWorker {
    /// Successes so far.
    pub fn success_count(&self) -> u64 {
        self.done.load(Ordering::Acquire)
    }

    /// Failures so far.
    pub fn failure_count(&self) -> u64 {
        self.failed.load(Ordering::Acquire)
    }

    /// Waits for `count` more successes. The timeout restarts with each success, so a slow machine does not fail it.
    pub async fn wait_for_more_successes(&self, count: u64) -> Result<()> {
        let (mut seen, mut seen_at) = (self.success_count(), Instant::now());
        let wanted = seen + count;
        while self.success_count() < wanted {
            if self.success_count() > seen {
                (seen, seen_at) = (self.success_count(), Instant::now());
            }
            if seen_at.elapsed() > SETTLED_WITHIN || self.task.is_finished() {
                return Err(HarnessError::new(format!(
                    "{}: no {count} more successes in time",
                    self.journal.display()
                )));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(())
    }

    /// Waits for the current attempt, stops, and returns the journal's path.
    pub async fn stop_and_get_journal_path(self) -> Result<PathBuf> {
        self.stop.store(true, Ordering::Release);
        self.task.await.context("client task")??;
        Ok(self.journal)
    }
}

/// Waits until the worker makes progress, and stops it. Returns its successful calls, or an error if any call failed.
pub async fn stop_worker_expecting_no_failure(worker: LoadWorker) -> Result<Vec<CallAttempt>> {
    worker.wait_for_more_successes(3).await?;
    let attempts = read_journal(&worker.stop_and_get_journal_path().await?)?;
    let failed: Vec<_> = attempts.iter().filter(|attempt| !attempt.ok).collect();
    failed.is_empty().then_some(()).context(format!("of {} calls, these failed: {failed:?}", attempts.len()))?;
    Ok(attempts)
}

/// Spawns a worker that encrypts with one key in a loop.
pub fn spawn_encrypt_worker(client: Client, key: &str, journal: &Path) -> Result<LoadWorker> {
    let key = key.to_owned();
    spawn_worker(journal, move |number| {
        let (client, key) = (client.clone(), key.clone());
        let plaintext = format!("message {number}").into_bytes();
        (key.clone(), async move { client.encrypt(&key, plaintext, &[]).await.map(|sealed| sealed.revision) })
    })
}

/// Spawns a worker that creates keys one after the other: `{prefix}1`, `{prefix}2`.
pub fn spawn_create_key_worker(client: Client, prefix: &str, journal: &Path) -> Result<LoadWorker> {
    let prefix = prefix.to_owned();
    spawn_worker(journal, move |number| {
        let (client, name) = (client.clone(), format!("{prefix}{number}"));
        let request = v1::CreateKeyRequest { name: name.clone(), ..Default::default() };
        (name, async move { client.create_key(request).await.map(|made| made.revision) })
    })
}

/// Spawns a worker that repeats `call`. `call` returns the key's name, and a future for the response's revision.
pub fn spawn_worker<Called, E>(
    journal: &Path,
    call: impl Fn(u64) -> (String, Called) + Send + 'static,
) -> Result<LoadWorker>
where
    Called: Future<Output = Result<u64, E>> + Send + 'static,
    E: Display + 'static,
{
    let mut lines = Journal::create(journal)?;
    let (stop, done) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let (ended, counted) = (stop.clone(), done.clone());
    let failed = Arc::new(AtomicU64::new(0));
    let failures = failed.clone();
    let task = tokio::spawn(async move {
        let mut number = 0;
        while !ended.load(Ordering::Acquire) {
            number += 1;
            let (what, called) = call(number);
            let attempt = run_attempt(what, called).await;
            lines.append(&attempt)?;
            counted.fetch_add(u64::from(attempt.ok), Ordering::AcqRel);
            if !attempt.ok {
                failures.fetch_add(1, Ordering::AcqRel);
                tokio::time::sleep(LOOK_EVERY).await;
            }
        }
        Ok(())
    });
    Ok(LoadWorker { journal: journal.to_owned(), stop, done, failed, task })
}

async fn run_attempt<E: Display>(what: String, called: impl Future<Output = Result<u64, E>>) -> CallAttempt {
    let asked_us = now_us();
    let answer = called.await;
    let answered_us = now_us();
    match answer {
        Ok(revision) => CallAttempt { what, asked_us, answered_us, ok: true, why: String::new(), revision },
        Err(error) => CallAttempt { what, asked_us, answered_us, ok: false, why: error.to_string(), revision: 0 },
    }
}

/// Lists the names of all keys of the tenant `default`, as the administrator.
pub async fn list_default_tenant_key_names(cluster: &ProcessCluster) -> Result<BTreeSet<String>> {
    let client = new_client(cluster, &cluster.administrator)?;
    let mut request = v1::ListKeysRequest { parent: "tenants/default".into(), page_size: 256, ..Default::default() };
    let mut names = BTreeSet::new();
    loop {
        let page = client.list_keys(request.clone()).await.context("list of keys")?;
        names.extend(page.keys.into_iter().map(|key| key.name));
        if page.next_page_token.is_empty() {
            return Ok(names);
        }
        request.page_token = page.next_page_token;
    }
}
