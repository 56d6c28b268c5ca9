//! Measures the restore of a snapshot with many keys on a new node, from the command to the first decryption. It
//! includes the custodians' commands, but not the time that people take.

use super::Plan;
use super::growth::{make, name, opened_ms};
use super::table::Results;
use claviger_harness::cluster::{Cluster, THRESHOLD};
use claviger_harness::error::{About, Result};
use claviger_harness::pki::path;
use claviger_harness::recovery;
use claviger_harness::stage::{decrypt_as, encrypt};
use claviger_harness::tale::say;
use std::time::Instant;

/// The new node.
const NEW: u64 = 9;

/// Creates the largest number of keys in the plan, and restores them.
pub async fn keys(plan: &Plan, results: &mut Results) -> Result<()> {
    let keys = plan.keys.iter().copied().max().filter(|keys| *keys > 0).about("no number of keys is given")?;
    say(format_args!("bench: a restore of {keys} keys"));
    let mut cluster = Cluster::start_open(1, "restore").await?;
    make(&cluster, 0, keys).await?;
    let sealed = encrypt(&cluster, 1, &name(0), b"before").await?;
    let snapshot = cluster.folder.join("bench.snapshot");
    let tool = cluster.tool(&cluster.administrator);
    tool.must(&["operator", "snapshot", "save", "--out", path(&snapshot)])?;
    recovery::lose_all(&mut cluster, NEW).await?;

    let began = Instant::now();
    recovery::restore(&cluster, NEW, &snapshot)?;
    let digest = recovery::request(&cluster, NEW, &[])?;
    for who in &cluster.custodians[..THRESHOLD] {
        recovery::sign(&cluster, NEW, who, &cluster.share(who), &digest)?;
    }
    recovery::start_again(&mut cluster, NEW).await?;
    opened_ms(&cluster, NEW).await?;
    let clear = decrypt_as(&cluster, NEW, &cluster.service, &name(0), &sealed).await?;
    let seconds = began.elapsed().as_secs_f64();
    (clear == b"before").then_some(()).about("the restored node decrypts to something else")?;
    results.figure(format!("{keys} keys restored, to the first decryption"), seconds, "s");
    results.ratio("restore_vs_a_minute", Some(seconds), Some(60.0), 1.0, 2.0);
    Ok(())
}
