//! Measures the window in which a new key is in no backup: from the response to its creation until the cluster has recorded a
//! verified copy. `claviger-backup run` has its default settings, and writes to a local folder.

use super::BenchPlan;
use super::growth::create_numbered_keys;
use super::meter::median;
use super::table::BenchResults;
use claviger_harness::backup::{prepare_backup_tool, spawn_backup_program, wait_for_confirmed_backup};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::ensure_key;
use claviger_harness::tool::Tool;
use std::time::{Duration, Instant};

/// Each key is created as soon as the one before it is safe. The first finds an idle program, and later ones use up its burst.
const NEW_KEYS: usize = 15;
/// With many keys, the series ends early.
const SERIES_SECONDS: f64 = 30.0;
/// Enough keys to use up the burst, and few enough for several copies after it.
const COMPARED_KEYS: u64 = 10_000;
/// The program spends up to a tenth of its time on copies, and asks the cluster for changes once per second.
const COPY_TIMES_PER_WINDOW: f64 = 10.0;
const POLL_SECONDS: f64 = 1.0;
const TIMED_COPIES: usize = 5;
const STOPPED_WITHIN: Duration = Duration::from_secs(60);

/// Grows one node through the plan's numbers of keys.
pub async fn measure_backup_window(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let cluster = ProcessCluster::start_open(1, "backups").await?;
    let mut created = 0;
    for &keys in &plan.keys {
        create_numbered_keys(&cluster, created, keys).await?;
        created = keys;

        let name = format!("backups-{keys}");
        let tool = prepare_backup_tool(&cluster, &name)?;
        let mut program = spawn_backup_program(&cluster, &tool, &name, &[])?;
        wait_for_confirmed_backup(&cluster).await?;

        let mut windows = Vec::new();
        for round in 0..NEW_KEYS {
            ensure_key(&cluster, &format!("tenants/default/keys/new-{keys}-{round}")).await?;
            let started = Instant::now();
            wait_for_confirmed_backup(&cluster).await?;
            windows.push(started.elapsed().as_secs_f64());
            if windows.iter().sum::<f64>() > SERIES_SECONDS {
                break;
            }
        }
        program.stop(STOPPED_WITHIN)?;

        let listed = tool.must(&["list"])?.text();
        let bytes: f64 =
            listed.split_whitespace().last().and_then(|bytes| bytes.parse().ok()).context("a backup's size")?;
        let longest = windows.iter().copied().fold(0.0, f64::max);
        results.add_figure(format!("{keys} keys: one backup"), bytes / 1e3, "kB");
        results.add_figure(format!("{keys} keys: window of one new key"), windows[0], "s");
        results.add_figure(format!("{keys} keys: longest window of {} in a row", windows.len()), longest, "s");

        if keys == COMPARED_KEYS {
            let copy_seconds = measure_one_copy(&cluster, &tool).await?;
            let expected = COPY_TIMES_PER_WINDOW * copy_seconds + POLL_SECONDS;
            results.add_figure(format!("{keys} keys: one copy"), copy_seconds, "s");
            results.add_ratio("backup_window_vs_ten_copies", Some(longest), Some(expected), 1.0, 1.5);
        }
    }
    Ok(())
}

/// The median time of `claviger-backup once`, in seconds.
async fn measure_one_copy(cluster: &ProcessCluster, tool: &Tool) -> Result<f64> {
    let mut seconds = Vec::new();
    for round in 0..TIMED_COPIES {
        ensure_key(cluster, &format!("tenants/default/keys/copied-{round}")).await?;
        let started = Instant::now();
        tool.must(&["once"])?;
        seconds.push(started.elapsed().as_secs_f64());
    }
    Ok(median(&seconds))
}
