//! The workload `irreversible`: an administrator destroys key versions, replaces the root key, and makes backups. At the end, the waiting
//! periods pass, and the nodes' files are searched for what was destroyed or replaced.

mod traces;

use crate::history::{IRREVERSIBLE_FILE, IrreversibleResult, VersionFate};
use crate::lab::cluster::LabCluster;
use crate::lab::interrupt::{self, retry};
use crate::lab::operator::{KEEPER, KEEPER_APP, Operator, RETRY_TIME_MAX};
use crate::nemesis::clock::TIME_UNTIL_NEXT_SCAN;
use crate::nemesis::disk::REWRITE_DELAY_MAX;
use crate::run_folder::{Run, now};
use claviger_harness::{ErrorContext, Result};
use serde_json::Value;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};
use traces::Traces;

const FIRST_PAUSE: Duration = Duration::from_secs(4);
const ROUND_PAUSE: Duration = Duration::from_secs(20);
/// Longer than a waiting period, even if wrong clocks have moved cluster time 30 days ahead.
const FIRST_SKIP: Duration = Duration::from_secs(32 * 86_400);
/// A cleanup needs a few changes between its pauses, and a node signs its audit log once per second.
const TIME_BETWEEN_SKIPS: Duration = Duration::from_secs(3);
/// Real time for the destruction, and again for the cleanup. A node that has just started makes its first scan after a minute.
const WAIT_MAX: Duration = Duration::from_secs(75);

pub struct IrreversibleWorkload {
    run: Run,
    operator: Operator,
    traces: Traces,
    result: IrreversibleResult,
}

impl IrreversibleWorkload {
    pub fn new(cluster: &LabCluster) -> IrreversibleWorkload {
        let (run, operator) = (cluster.run.clone(), cluster.operator.clone());
        IrreversibleWorkload { run, operator, traces: Traces::default(), result: IrreversibleResult::default() }
    }

    /// Runs until the sender of `stop` is dropped. A fault can fail any step. The workload then leaves the rest of the round out.
    pub fn run_rounds(mut self, stop: Receiver<()>) -> IrreversibleWorkload {
        for round in 0.. {
            // The other workloads start first, which takes all CPUs for a moment.
            if stop.recv_timeout(if round == 0 { FIRST_PAUSE } else { ROUND_PAUSE }) != Err(RecvTimeoutError::Timeout) {
                break;
            }
            self.destroy_and_restore_keys(round).ok();
            self.rotate_root_key().ok();
        }
        self
    }

    fn rotate_root_key(&mut self) -> Result<()> {
        let (members, began) = (self.run.read_members()?.all(), now());
        // The pause lets the nodes remove the old keys.
        let rotated = self.operator.rotate_root_unless_recent(&members, REWRITE_DELAY_MAX);
        if !matches!(rotated, Ok(false)) {
            self.result.root_rotation_times.push(began..now());
        }

        self.result.root_rotations += usize::from(rotated?);
        Ok(())
    }

    /// Records the fate of a version only when the cluster has acknowledged it.
    fn destroy_and_restore_keys(&mut self, round: u32) -> Result<()> {
        let (doomed, spared) = (format!("doomed-{round}"), format!("doomed-but-restored-{round}"));
        let (old, spared_version) = (self.create_and_use(&doomed)?, self.create_and_use(&spared)?);
        self.claviger(&format!("key rotate {doomed}"))?;
        let new = self.encrypt(&doomed)?;
        self.back_up()?;

        let destroys_all = round % 2 == 1;
        self.claviger(&format!("key destroy {doomed} --yes {}", if destroys_all { "--all" } else { "--version 1" }))?;
        let fates = [VersionFate { is_destroyed: true, ..old }, VersionFate { is_destroyed: destroys_all, ..new }];
        self.result.versions.extend(fates);
        self.claviger(&format!("key destroy {spared} --yes --all"))?;
        self.claviger(&format!("key restore {spared} --version 1"))?;
        self.claviger(&format!("key enable {spared} --version 1"))?;
        self.result.versions.push(spared_version);
        Ok(())
    }

    fn create_and_use(&self, key: &str) -> Result<VersionFate> {
        self.claviger(&format!("key create {key} --destroy-after 1"))?;
        self.encrypt(key)
    }

    fn encrypt(&self, key: &str) -> Result<VersionFate> {
        let (members, line) = (self.run.read_members()?.all(), format!("encrypt --key {key}"));
        let ciphertext = hex::encode(self.operator.run_as_expecting_success(KEEPER_APP, &members, &line)?.stdout);
        Ok(VersionFate { key: key.into(), ciphertext, is_destroyed: false })
    }

    fn back_up(&mut self) -> Result<()> {
        self.traces.add_snapshot(&self.operator.back_up(&self.run.read_members()?.all())?)?;
        self.result.backups += 1;
        Ok(())
    }

    fn claviger(&self, line: &str) -> Result<Vec<u8>> {
        Ok(self.operator.run_as_expecting_success(KEEPER, &self.run.read_members()?.all(), line)?.stdout)
    }

    fn count_versions(&self, state: &str) -> Result<usize> {
        let list: Value = serde_json::from_slice(&self.claviger("key list --output json")?)?;
        let keys = list["keys"].as_array().context("no keys")?.iter();
        let versions = keys.flat_map(|key| key["versions"].as_array().into_iter().flatten());
        Ok(versions.filter(|version| version["state"] == state).count())
    }

    /// Lets the nodes' time pass until they have destroyed what is due and cleaned their disks, and writes the result.
    pub fn finish(mut self, cluster: &mut LabCluster) -> Result<()> {
        self.result.destroyed_during_faults = retry(RETRY_TIME_MAX, || self.count_versions("destroyed"))?;
        cluster.clocks()?.skip_time(FIRST_SKIP)?;
        skip_time_until(cluster, || Ok(self.count_versions("destroy_scheduled").is_ok_and(|count| count == 0)))?;
        retry(RETRY_TIME_MAX, || self.back_up())?;
        let members = cluster.members().all();
        skip_time_until(cluster, || {
            let search = |id: &u64| Ok((*id, self.traces.search(&self.run.node(*id)?.data)?));
            self.result.searches = members.iter().map(search).collect::<Result<_>>()?;
            // A node that rewrites its files during the search deletes the listed files, so the search finds nothing at all.
            Ok(self.result.searches.values().all(|search| search.leftovers.is_empty() && search.found_current_records))
        })?;
        (self.result.deleted_materials, self.result.replaced_root_records) = self.traces.count_deleted_and_replaced();
        let text = serde_json::to_string(&self.result)?;
        std::fs::write(self.run.folder.join(IRREVERSIBLE_FILE), text).context(IRREVERSIBLE_FILE)
    }
}

/// Gives up after [`WAIT_MAX`] without an error: the checker then reports what has not happened.
fn skip_time_until(cluster: &mut LabCluster, mut is_done: impl FnMut() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    loop {
        cluster.wait_until_healthy()?;
        if is_done()? || began.elapsed() > WAIT_MAX {
            return Ok(());
        }
        interrupt::sleep(TIME_BETWEEN_SKIPS)?;
        cluster.clocks()?.skip_time(TIME_UNTIL_NEXT_SCAN)?;
    }
}
