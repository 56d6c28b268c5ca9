//! Measures the restore of a snapshot with many keys on a new node, from the command to the first decryption. It
//! includes the custodians' commands, but not the time that people take.

use super::BenchPlan;
use super::growth::{create_numbered_keys, key_name, measure_unseal_to_first_answer_ms};
use super::table::BenchResults;
use claviger_harness::cluster::{ProcessCluster, THRESHOLD};
use claviger_harness::error::{ErrorContext, Result};
use claviger_harness::fixture::{decrypt_as, encrypt_as_service};
use claviger_harness::narrator::print_line;
use claviger_harness::pki::path;
use claviger_harness::recovery;
use std::time::Instant;

/// The new node.
const NEW_NODE: u64 = 9;

/// Creates the largest number of keys in the plan, and restores them.
pub async fn measure_restore(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    let keys = plan.keys.iter().copied().max().filter(|keys| *keys > 0).context("no number of keys is given")?;
    print_line(format_args!("bench: a restore of {keys} keys"));
    let mut cluster = ProcessCluster::start_open(1, "restore").await?;
    create_numbered_keys(&cluster, 0, keys).await?;
    let sealed = encrypt_as_service(&cluster, 1, &key_name(0), b"before").await?;
    let snapshot = cluster.folder.join("bench.snapshot");
    let tool = cluster.cli_as(&cluster.administrator);
    tool.must(&["operator", "snapshot", "save", "--out", path(&snapshot)])?;
    recovery::replace_all_with_empty_node(&mut cluster, NEW_NODE).await?;

    let began = Instant::now();
    recovery::restore_snapshot(&cluster, NEW_NODE, &snapshot)?;
    let digest = recovery::request_mandate(&cluster, NEW_NODE, &[])?;
    for who in &cluster.custodians[..THRESHOLD] {
        recovery::sign_mandate(&cluster, NEW_NODE, who, &cluster.share_path(who), &digest)?;
    }
    recovery::restart_after_mandate(&mut cluster, NEW_NODE).await?;
    measure_unseal_to_first_answer_ms(&cluster, NEW_NODE).await?;
    let clear = decrypt_as(&cluster, NEW_NODE, &cluster.service, &key_name(0), &sealed).await?;
    let seconds = began.elapsed().as_secs_f64();
    (clear == b"before").then_some(()).context("the restored node decrypts to something else")?;
    results.add_figure(format!("{keys} keys restored, to the first decryption"), seconds, "s");
    results.add_ratio("restore_vs_a_minute", Some(seconds), Some(60.0), 1.0, 2.0);
    Ok(())
}
