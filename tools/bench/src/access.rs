//! Measures `claviger access diff` and `apply` on three nodes.

use super::{BenchPlan, BenchResults, prepare_cluster};
use claviger_harness::error::Result;
use claviger_harness::pki::identity_uri;
use std::fs;
use std::time::Instant;

const KEYS_PER_TENANT: usize = 5;
const GRANTS_PER_TENANT: usize = 10;
/// The first size has a time limit. The second shows how the time grows.
const TENANTS: [usize; 2] = [20, 200];
const DIFF_SECONDS_MAX: f64 = 2.0;

pub async fn measure_access_files(plan: &BenchPlan, results: &mut BenchResults) -> Result<()> {
    for tenants in TENANTS {
        let mut cluster = prepare_cluster(3, &plan.clavigerd, plan.threads)?;
        cluster.start_open_and_grant_roles().await?;
        cluster.wait_for_newest_feature_level().await?;

        let folder = cluster.folder.join("access");
        fs::create_dir(&folder)?;
        for number in 0..tenants {
            fs::write(folder.join(format!("t{number}.toml")), format_file(number))?;
        }

        // `diff` reports a tenant that has grants and no file.
        let command = cluster.cli_as(&cluster.administrator);
        command.must(&["access", "export", "--tenant", "default", "--out", &folder.to_string_lossy()])?;

        let measure_seconds = |verb: &str| {
            let started = Instant::now();
            command.must(&["access", verb, &folder.to_string_lossy()]).map(|_| started.elapsed().as_secs_f64())
        };
        results.add_figure(format!("access apply, {tenants} new tenants"), measure_seconds("apply")?, "s");

        let mut slowest = 0.0_f64;
        for _ in 0..plan.long_rounds() {
            slowest = slowest.max(measure_seconds("diff")?);
        }
        results.add_figure(format!("access diff, {tenants} tenants, the slowest run"), slowest, "s");
        if tenants == TENANTS[0] {
            results.add_ratio("access_diff_vs_two_seconds", Some(slowest), Some(DIFF_SECONDS_MAX), 0.5, 1.0);
        }
    }
    Ok(())
}

fn format_file(tenant: usize) -> String {
    let mut text = format!("tenant = \"t{tenant}\"\n[policy]\nmax_rotation_period = 90\n[keys]\n");
    text.extend((0..KEYS_PER_TENANT).map(|key| format!("k{key} = {{}}\n")));

    text += "[grants]\n";
    for grant in 0..GRANTS_PER_TENANT {
        let identity = identity_uri("service", &format!("t{tenant}-s{grant}"));
        text += &format!("{identity:?} = [\"k{}=encrypt,decrypt\"]\n", grant % KEYS_PER_TENANT);
    }
    text
}
