//! Warnings before certificates expire, the messages afterwards, and how they reach a person.

use claviger_harness::ProcessCluster;
use claviger_harness::browser::wait_until;
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::path;
use claviger_harness::tool::{Tool, binary};
use std::fs;
use std::path::Path;

const DAY: i64 = 24 * 3_600;

/// Gives the certificate a lifetime of `days`, which ends in `seconds`.
fn renew(cluster: &ProcessCluster, file: &Path, ca: &str, days: i64, seconds: i64) {
    let earlier = cluster.cli_as(&cluster.auditor).with_shifted_clock(&cluster.folder, seconds - days * DAY).unwrap();
    earlier
        .must_line(&format!("cert renew {} --ca {} --days {days}", path(file), path(&cluster.folder.join(ca))))
        .unwrap();
}

fn read_all_output(tool: &Tool, line: &str) -> String {
    let ran = tool.run_line(line).unwrap();
    ran.text() + &ran.stderr
}

fn assert_output(tool: &Tool, line: &str, expected: &str) {
    let output = read_all_output(tool, line);
    assert!(output.contains(expected), "{line}: {output}");
}

fn wait_for_serving(cluster: &ProcessCluster, node: u64, value: f64) {
    wait_until("claviger_serving has changed", || {
        read_metric(cluster, node, "claviger_serving").unwrap() == Some(value)
    })
    .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_and_clients_name_an_expired_certificate() {
    let mut cluster = ProcessCluster::start_open(3, "expired-nodes").await.unwrap();
    let [first, second, third] = [0, 1, 2].map(|index| {
        cluster.cli_as(&cluster.auditor).with("CLAVIGER_ADDR", cluster.nodes[index].client_address().to_string())
    });
    let server = cluster.nodes[0].settings.callers.1.cert.clone();
    let peer = cluster.nodes[1].settings.peers.1.cert.clone();
    for (node, file, ca) in [(&cluster.nodes[1], &peer, "ca-peers"), (&cluster.nodes[0], &server, "ca-callers")] {
        renew(&cluster, file, ca, 1, 8);
        node.reload_certificates().await.unwrap();
        node.wait_for_log("own certificate or CA expires soon", 1).await.unwrap();
    }

    let old_caller = cluster.callers.issue("service", "backup").unwrap();
    renew(&cluster, &old_caller.cert, "ca-callers", 1, -60);
    let backup = cluster.cli_as(&old_caller).with_program(binary("claviger-backup").unwrap());
    fs::create_dir(cluster.folder.join("backups")).unwrap();
    assert_output(
        &backup.with("CLAVIGER_BACKUP_TO", cluster.folder.join("backups")),
        "once",
        "renew this program's certificate",
    );

    cluster.nodes[0].wait_for_log("own certificate or CA has expired", 1).await.unwrap();
    wait_for_serving(&cluster, 1, 0.0);
    assert_output(&first, "key list --deadline-ms 1500", "a node's certificate has expired");
    assert_output(&third, "doctor", "[tls.clients] has expired");
    renew(&cluster, &server, "ca-callers", 90, 90 * DAY);
    wait_for_serving(&cluster, 1, 1.0);

    // The open connections of node 2 were made with its first certificate.
    for node in [1, 3] {
        cluster.node_mut(node).unwrap().kill().unwrap();
        cluster.start_stopped_node(node).await.unwrap();
    }
    wait_for_serving(&cluster, 2, 0.0);
    assert_output(&second, "operator status", "[tls.peers] has expired");
    assert_output(&second, "key list --deadline-ms 4000", "[tls.peers] has expired");
    renew(&cluster, &peer, "ca-peers", 90, 90 * DAY);
    wait_for_serving(&cluster, 2, 1.0);
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_remembers_the_certificates_of_custodians_who_do_not_call() {
    let cluster = ProcessCluster::start_open(1, "expired-custodians").await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let hand_out = |days_left| {
        for custodian in &cluster.custodians {
            renew(&cluster, &custodian.credentials.cert, "ca-callers", 400, days_left * DAY);
            cluster.cli_as(&custodian.credentials).must_line("whoami").unwrap();
        }
    };
    let doctor_on_day = |day| {
        read_all_output(
            &cluster.cli_as(&cluster.auditor).with_shifted_clock(&cluster.folder, day * DAY).unwrap(),
            "doctor --output json",
        )
    };

    hand_out(65);
    assert!(!doctor_on_day(4).contains("certificate of custodian/"));
    assert!(doctor_on_day(6).contains("The certificate of custodian/ada expires in"));
    assert!(doctor_on_day(66).contains("Fewer than 3 custodians have a working certificate"));

    hand_out(400);
    assert!(!doctor_on_day(66).contains("certificate of custodian/"));
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_notifies_unless_all_is_well() {
    let mut cluster = ProcessCluster::start_open(1, "doctor-notify").await.unwrap();
    let auditor = cluster.cli_as(&cluster.auditor);
    let inbox = cluster.folder.join("inbox");
    let notify = |options: &[&str]| {
        fs::write(&inbox, "").unwrap();
        let command = format!("tee {}", path(&inbox));
        let ran = auditor.run(&[&["doctor", "--notify", &command], options].concat()).unwrap();
        (ran, fs::read_to_string(&inbox).unwrap())
    };

    let (ran, message) = notify(&["--output=json"]);
    assert_eq!(ran.code, 4);
    assert_eq!(message, ran.text());

    let all_is_well = "--skip=shares,backups,nodes,disks,approvals,administrators";
    assert_eq!(notify(&[all_is_well]).1, "");
    assert!(notify(&[all_is_well, "--notify-test"]).1.starts_with("This is a test"));
    assert_eq!(notify(&["--notify-test"]).0.code, 0);

    let broken = auditor.run(&["doctor", "--notify", "exit 7 # secret", "--notify-test"]).unwrap();
    assert_eq!(broken.code, 1);
    assert!(broken.stderr.ends_with("the notification may be lost: exit status: 7\n"), "{}", broken.stderr);

    cluster.nodes[0].kill().unwrap();
    for option in ["--deadline-ms=500", "--config=missing.toml", "--tls-cert=missing.crt"] {
        let (ran, message) = notify(&[option]);
        assert_eq!(ran.code, 1);
        assert!(message.starts_with("The cluster cannot be checked."), "{option}: {message}");
    }
}
