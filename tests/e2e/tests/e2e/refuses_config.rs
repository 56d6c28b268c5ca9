//! Invalid configurations: all errors are reported at once with file, line and key, before the node touches anything.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::tool::binary;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};

fn run_clavigerd(verb: &str, config: &Path) -> Output {
    Command::new(binary("clavigerd").unwrap()).arg(verb).arg("--config").arg(config).output().unwrap()
}

/// Asserts that `check` and `run` both refuse the configuration `text` with the `expected` messages, and create no data
/// folder.
fn assert_config_refused(cluster: &ProcessCluster, text: &str, expected: &[&str]) {
    let node = &cluster.nodes[0];
    let file = node.config_path().with_file_name("bad.toml");
    std::fs::write(&file, text).unwrap();
    for verb in ["check", "run"] {
        let out = run_clavigerd(verb, &file);
        let output = String::from_utf8_lossy(&out.stderr).into_owned();
        assert_eq!(out.status.code(), Some(1), "{verb}: {output}");
        for part in expected {
            assert!(output.contains(part), "{verb} does not say {part:?}: {output}");
        }
    }
    assert!(!node.settings.data.exists(), "a refused configuration made a data folder");
    let good = run_clavigerd("check", &node.config_path());
    assert_eq!(good.status.code(), Some(0), "{}", String::from_utf8_lossy(&good.stderr));
}

fn config_file_and_line_of(text: &str, part: &str) -> String {
    let number = text.lines().position(|l| l.contains(part)).unwrap() + 1;
    format!("bad.toml:{number}")
}

#[test]
fn refuses_a_configuration_with_a_typo() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::prepare_without_starting(3, "config").unwrap();
        let good = cluster.nodes[0].settings.to_toml();
        let typo = good.replace("data_dir", "data_dri");
        assert_config_refused(
            &cluster,
            &typo,
            &[&config_file_and_line_of(&typo, "data_dri"), "node.data_dri", "did you mean node.data_dir"],
        );
        let section = good.replace("[founders]", "[fuonders]");
        assert_config_refused(
            &cluster,
            &section,
            &[&config_file_and_line_of(&section, "administrators = "), "did you mean founders.administrators"],
        );
        let kind = good.replace("id = 1", "id = \"one\"");
        assert_config_refused(
            &cluster,
            &kind,
            &[&config_file_and_line_of(&kind, "id = \"one\""), "node.id", "a whole number"],
        );
        let syntax = good.replace("[listen]", "[listen");
        assert_config_refused(&cluster, &syntax, &["bad.toml:", "not TOML"]);
        let two = good.replace("data_dir", "data_dri").replace("kind = \"custodians\"", "kind = \"nobody\"");
        assert_config_refused(&cluster, &two, &["node.data_dri", "unseal.kind", "custodians, static"]);
        let variable = Command::new(binary("clavigerd").unwrap())
            .args(["check", "--config"])
            .arg(cluster.nodes[0].config_path())
            .env("CLAVIGERD_NODE_IDD", "2")
            .output()
            .unwrap();
        assert_eq!(variable.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&variable.stderr).contains("CLAVIGERD_NODE_IDD"));
    });
}

#[test]
fn refuses_files_that_are_missing_or_readable_by_others() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::prepare_without_starting(3, "files").unwrap();
        let good = cluster.nodes[0].settings.to_toml();
        let missing = good.replace("node-1.crt", "node-9.crt");
        assert_config_refused(&cluster, &missing, &["node-9.crt"]);
        let key = &cluster.nodes[0].settings.callers.1.key;
        std::fs::set_permissions(key, PermissionsExt::from_mode(0o644)).unwrap();
        let file = cluster.nodes[0].config_path();
        for verb in ["check", "run"] {
            let out = run_clavigerd(verb, &file);
            let output = String::from_utf8_lossy(&out.stderr).into_owned();
            assert_eq!(out.status.code(), Some(1), "{verb}: {output}");
            assert!(output.contains("node-1.key"), "{verb} does not name the file: {output}");
        }
        std::fs::set_permissions(key, PermissionsExt::from_mode(0o600)).unwrap();
        assert_eq!(run_clavigerd("check", &file).status.code(), Some(0));
    });
}

#[test]
fn check_command_prints_the_key_path_but_not_the_private_key() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::prepare_without_starting(3, "shown").unwrap();
        let out = run_clavigerd("check", &cluster.nodes[0].config_path());
        let shown = String::from_utf8_lossy(&out.stdout).into_owned();
        assert_eq!(out.status.code(), Some(0));
        assert!(shown.contains("node-1.key"), "the effective configuration names the key file: {shown}");
        let key = std::fs::read_to_string(&cluster.nodes[0].settings.callers.1.key).unwrap();
        let body = key.lines().nth(1).unwrap();
        assert!(!shown.contains(body), "the key itself is shown");
    });
}
