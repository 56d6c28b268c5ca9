//! Records how long processes wait for a processor, so that a reader can tell a slow cluster from an overloaded machine.

use super::context::{WorkloadContext, append_json_line};
use crate::history::CPU_PRESSURE_FILE;
use crate::run_folder::{Nanos, now};
use claviger_harness::{ErrorContext, Result};
use std::fs::{self, File};

const PERIOD_MS: u64 = 500;

pub async fn run(context: &WorkloadContext) -> Result<()> {
    let file = File::create(context.run.folder.join(CPU_PRESSURE_FILE)).context(CPU_PRESSURE_FILE)?;
    let mut ticker = context.ticker(PERIOD_MS);
    while ticker.tick().await {
        let Some(waited) = read_total_cpu_wait() else { break };
        append_json_line(&file, &(now(), waited))?;
    }
    Ok(())
}

/// The first line is `some avg10=0.00 avg60=0.00 avg300=0.00 total=MICROSECONDS`. Not every kernel has the file.
fn read_total_cpu_wait() -> Option<Nanos> {
    let text = fs::read_to_string("/proc/pressure/cpu").ok()?;
    Some(text.lines().next()?.rsplit_once("total=")?.1.parse::<Nanos>().ok()? * 1_000)
}
