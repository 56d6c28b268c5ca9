//! Measures `claviger encrypt` of a large file against `cp`. Both sync their output, and read their input from the page
//! cache.

use super::BenchPlan;
use super::bulk::{CHUNK_BYTES, measure_cipher};
use super::calls::KEY;
use super::table::BenchResults;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::pki::path;
use std::fs::{self, File};
use std::io::Write;
use std::process::Command;
use std::time::Instant;

const FILE_BYTES: usize = 4 << 30;

pub fn measure_file_encryption_against_cp(
    plan: &BenchPlan,
    cluster: &ProcessCluster,
    results: &mut BenchResults,
) -> Result<()> {
    let [from, to] = ["large", "copy"].map(|name| cluster.folder.join(name));
    let mut file = File::create(&from)?;
    (0..FILE_BYTES / CHUNK_BYTES).try_for_each(|_| file.write_all(&[7; CHUNK_BYTES]))?;
    file.sync_all()?;

    let speed = |write: &dyn Fn() -> Result<()>| -> Result<f64> {
        let began = Instant::now();
        write()?;
        File::open(&to)?.sync_all()?;
        let speed = FILE_BYTES as f64 / began.elapsed().as_secs_f64() / 1e9;
        fs::remove_file(&to)?;
        Ok(speed)
    };

    let mut copied = Vec::new();
    let mut encrypted = Vec::new();
    for _ in 0..plan.long_rounds() {
        copied.push(speed(&|| {
            Command::new("cp")
                .arg("--reflink=never")
                .args([&from, &to])
                .status()?
                .success()
                .then_some(())
                .context("cp failed")
        })?);
        encrypted.push(speed(&|| {
            cluster.cli_as(&cluster.service).must(&["encrypt", "--key", KEY, path(&from), "-o", path(&to)]).map(drop)
        })?);
    }
    fs::remove_file(&from)?;

    let [copied, encrypted] = [copied, encrypted].map(|mut speeds| {
        speeds.sort_by(f64::total_cmp);
        speeds[speeds.len() / 2]
    });
    let cipher = measure_cipher(plan.call_duration)?.rate * CHUNK_BYTES as f64 / 1e9;

    for (name, speed) in [("cp", copied), ("claviger encrypt", encrypted), ("the cipher alone", cipher)] {
        results.add_figure(format!("4 GiB: {name}"), speed, "GB/s");
    }
    results.add_ratio("file_vs_cp_or_cipher", Some(encrypted), Some(copied.min(cipher)), 0.5, 0.4);
    Ok(())
}
