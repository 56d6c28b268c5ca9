//! `claviger doctor` reports each fault that is planted in a real cluster. `upgrade` has the mixed versions.

use claviger_harness::ProcessCluster;
use claviger_harness::browser::wait_until;
use claviger_harness::disk::SmallDisk;
use claviger_harness::folder::Folder;
use claviger_harness::issuer::TestIssuer;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::tool::Tool;
use serde_json::Value;
use std::os::unix::fs::PermissionsExt;

/// The test machine's own disk may be nearly full.
const DOCTOR: &str = "doctor --output json --skip disks";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// The exit status, and the findings as "severity check: message $ fix".
fn run_doctor(tool: &Tool, line: &str) -> (i32, Vec<String>) {
    let ran = tool.run(&words(line)).unwrap();
    let describe = |one: &Value| {
        let [severity, check, message, fix] =
            ["severity", "check", "message", "fix"].map(|name| one[name].as_str().unwrap());
        format!("{severity} {check}: {message} $ {fix}")
    };
    (ran.code, ran.json().unwrap()["findings"].as_array().unwrap().iter().map(describe).collect())
}

/// Returns the arguments of the finding's command.
#[track_caller]
fn assert_finds(findings: &[String], start: &str) -> String {
    let found = findings.iter().find(|one| one.starts_with(start)).unwrap_or_else(|| panic!("{start}: {findings:#?}"));
    found.rsplit(" $ claviger ").next().unwrap().split("  #").next().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_exits_0_once_its_commands_have_run_and_then_finds_new_faults() {
    let mut cluster = ProcessCluster::start_open(3, "doctor").await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let (root, auditor) = (cluster.cli_as(&cluster.administrator), cluster.cli_as(&cluster.auditor));
    let file = |name: &str| path(&cluster.folder.join(name)).to_owned();
    let (exit, findings) = run_doctor(&auditor, DOCTOR);
    assert!(exit == 4 && findings[0].starts_with("critical") && findings.last().unwrap().starts_with("note"));
    for start in ["critical backups", "warning approvals: One administrator can destroy", "warning administrators"] {
        root.must(&words(&assert_finds(&findings, start).replace("NAME", "piet").replace("FILE", &file("saved"))))
            .unwrap();
    }
    root.must(&words(&assert_finds(&findings, "warning approvals: One administrator can give"))).unwrap();
    for who in &cluster.custodians[3..] {
        let fix = assert_finds(&findings, &format!("critical shares: The share of {}", who.name));
        let fix = fix.replace(&format!("{}.share", who.name), path(&cluster.share_path(who)));
        let fix = fix.replace(&format!("{}.custodian", who.name), path(&who.private));
        cluster.cli_as(&who.credentials).must(&words(&fix)).unwrap();
    }
    let (exit, findings) = run_doctor(&auditor, DOCTOR);
    assert_eq!(exit, 0, "{findings:#?}");
    assert_finds(&findings, "note restarts: After a power failure, 3 custodians must open nodes 1, 2 and 3.");
    for partly_blind in [
        cluster.cli_as(&cluster.service),
        cluster.cli_as(&cluster.operator),
        cluster.cli_at_node_as(1, &cluster.auditor).unwrap(),
    ] {
        assert_eq!(run_doctor(&partly_blind, DOCTOR).0, 1);
    }
    assert!(!auditor.must(&words("audit search --refused --output csv")).unwrap().text().contains("denied"));

    std::fs::write(file("jwks"), TestIssuer::generate("ci").unwrap().key_set()).unwrap();
    for line in [
        format!("issuer set ci --iss https://ci.example.org --audience a --subject-claim ref --keys {}", file("jwks")),
        format!("credential create {} --expires 3 -o {}", identity_uri("service", "billing"), file("token")),
    ] {
        root.must(&words(&line)).unwrap();
    }
    let (leaver, node) = (cluster.callers.issue("service", "leaver").unwrap(), cluster.node(2).unwrap());
    let long_ago = root.with_shifted_clock(&cluster.folder, -85 * 86_400).unwrap();
    for certificate in [&leaver.cert, &node.settings.callers.1.cert] {
        long_ago.must(&["cert", "renew", path(certificate), "--ca", &file("ca-callers"), "--days", "90"]).unwrap();
    }
    cluster.cli_as(&leaver).must(&["whoami"]).unwrap();
    wait_until("node 2 has loaded its certificate", || {
        run_doctor(&auditor, DOCTOR).1.concat().contains("CA of node 2 expires in 4 days")
    })
    .unwrap();
    root.must(&["role", "deny", "--file", path(&cluster.custodians[4].credentials.cert)]).unwrap();
    let (_, findings) = run_doctor(&auditor, DOCTOR);
    assert_finds(&findings, "warning certificates: The certificate of custodian/eve is denied");
    assert_finds(&findings, "warning issuers: Issuer ci: the subject claim ref does not name a repository");
    assert_finds(&findings, "warning credentials: The credential CLAV");
    assert_finds(&findings, "warning certificates: The certificate of service/leaver expires in 4 days");

    cluster.node_mut(3).unwrap().kill().unwrap();
    assert_finds(&run_doctor(&auditor, DOCTOR).1, "critical nodes: Node 3 cannot be reached");
    root.run(&words("operator seal --all")).unwrap();
    let (exit, findings) = run_doctor(&auditor, DOCTOR);
    assert_eq!((exit, assert_finds(&findings, "critical nodes: No node serves").as_str()), (2, "operator unseal"));
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_finds_risky_shares_a_useless_slot_and_a_small_disk() {
    let folder = Folder::new("doctor-disk").unwrap();
    // If this process may not mount, the disk is left out.
    let disk = SmallDisk::mount_if_permitted(&folder, 256).unwrap();
    let mut cluster = ProcessCluster::prepare_without_starting(1, "doctor-shares").unwrap();
    let (program, node) = (folder.join("unwrap"), &mut cluster.nodes[0]);
    let write_program =
        |seed: &str| std::fs::write(&program, format!("#!/bin/sh\necho {seed} | sha256sum | cut -c -64\n")).unwrap();
    write_program("first");
    std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o700)).unwrap();
    node.environment.push(("CLAVIGERD_HSM_PROGRAM".into(), path(&program).into()));
    node.environment
        .extend(disk.iter().map(|disk| ("CLAVIGERD_NODE_DATA_DIR".into(), path(&disk.path().join("data")).into())));
    cluster.start_nodes().await.unwrap();
    let root = cluster.cli_as(&cluster.administrator);
    assert_eq!(run_doctor(&root, DOCTOR).0, 2);
    cluster.custodians.truncate(4);
    root.must(&[cluster.init_args(), vec!["--few-spares".into(), "--no-approvals".into()]].concat()).unwrap();
    let open = |cluster: &ProcessCluster| {
        for who in &cluster.custodians[..3] {
            who.offer_share(cluster.nodes[0].client_address(), &cluster.share_path(who)).unwrap();
        }
        root.must(&words("operator status --wait 60")).unwrap();
    };
    let wait_for_slot_finding =
        |advice: &str| wait_until(advice, || run_doctor(&root, DOCTOR).1.concat().contains(advice)).unwrap();
    open(&cluster);
    wait_for_slot_finding("its key fits no slot. To add one");
    let (_, findings) = run_doctor(&root, "doctor --output json");
    assert_finds(&findings, "critical shares: The share of dan was never proven");
    assert_finds(&findings, "note shares: There is only one spare share");
    assert_finds(&findings, "warning nodes: The cluster has only 1 voter");
    if disk.is_some() {
        assert_finds(&findings, "warning disks: Node 1 has only");
    }
    for start in ["warning restarts", "warning approvals: One administrator can give the root key"] {
        root.must(&words(&assert_finds(&findings, start))).unwrap();
    }
    assert_eq!(root.must(&words("approval policy --output json")).unwrap().json().unwrap()["policy"]["approvals"], 3);

    cluster.nodes[0].kill().unwrap();
    write_program("second");
    cluster.start_stopped_node(1).await.unwrap();
    open(&cluster);
    wait_for_slot_finding("warning restarts: Node 1 cannot open itself: its key fits no slot. Put its old key back");
}
