//! Every place that names the version names the commit too.

use claviger_harness::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::metrics::read_metric;
use claviger_harness::tool::binary;
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");

fn capture_stdout(command: &mut Command) -> String {
    String::from_utf8(command.output().unwrap().stdout).unwrap()
}

/// The commit that the programs must name. Asks git itself, so that a stale build script is found.
fn expected_commit() -> String {
    let given = std::env::var("CLAVIGER_COMMIT").ok().filter(|commit| !commit.is_empty());
    let head = capture_stdout(Command::new("git").args(["rev-parse", "HEAD"]));
    given.unwrap_or_else(|| head.get(..12).unwrap_or("unknown").to_owned())
}

#[test]
fn every_program_prints_version_and_commit() {
    for program in ["clavigerd", "claviger", "claviger-backup", "claviger-kms-plugin"] {
        let printed = capture_stdout(Command::new(binary(program).unwrap()).arg("--version"));
        assert_eq!(printed, format!("{program} {VERSION} ({})\n", expected_commit()));
    }
}

#[test]
fn status_and_metrics_name_version_and_commit_of_each_node() {
    block_on_test_with_timeout(async {
        let (cluster, commit) = (ProcessCluster::start_open(3, "version").await.unwrap(), expected_commit());
        let tool = cluster.cli_as(&cluster.operator);
        let table = tool.must(&["operator", "status"]).unwrap().text();
        assert_eq!(table.matches(&format!("{VERSION} ({commit})")).count(), 3, "{table}");
        let json = tool.must(&["operator", "status", "--output", "json"]).unwrap().json().unwrap();
        for node in 0..3 {
            let node_status = &json["cluster"]["nodes"][node];
            assert_eq!(
                (node_status["version"].as_str(), node_status["commit"].as_str()),
                (Some(VERSION), Some(&*commit)),
                "{json}"
            );
        }
        let series = format!("claviger_build_info{{version=\"{VERSION}\",commit=\"{commit}\"}}");
        assert_eq!(read_metric(&cluster, 1, &series).unwrap(), Some(1.0));
    });
}
