//! A power cut at night: a person hears of it once, and each custodian pastes one line.

use claviger_harness::ProcessCluster;
use claviger_harness::cluster::THRESHOLD;
use claviger_harness::pki::path;
use claviger_harness::tool::binary;
use std::fs;

#[tokio::test(flavor = "multi_thread")]
async fn power_cut_is_reported_once_with_the_line_that_opens_the_cluster() {
    let mut cluster = ProcessCluster::start_open(1, "night").await.unwrap();
    let auditor = cluster.cli_as(&cluster.auditor);
    let inbox = cluster.folder.join("inbox");
    let check = || {
        fs::write(&inbox, "").unwrap();
        let ran = auditor.run(&["doctor", "--serving", "--notify", &format!("cat > {}", path(&inbox))]).unwrap();
        (ran.code, fs::read_to_string(&inbox).unwrap())
    };
    assert_eq!(check(), (0, String::new()));

    cluster.nodes[0].kill().unwrap();
    cluster.start_stopped_node(1).await.unwrap();
    let (code, message) = check();
    assert_eq!(code, 2);
    assert!(message.starts_with("Claviger is sealed"), "{message}");
    assert_eq!(check(), (2, String::new()));

    // At a terminal, the command waits by default.
    let line = message.lines().find(|line| line.contains("claviger custodian")).unwrap().replace("--stay", "");
    let program = binary("claviger").unwrap();
    std::thread::scope(|scope| {
        for custodian in &cluster.custodians[..THRESHOLD] {
            let config = cluster.folder.join(format!("{}.toml", custodian.name));
            let share = cluster.share_path(custodian);
            fs::write(&config, format!("share_file = {share:?}\nprivate_file = {:?}", custodian.private)).unwrap();

            let tool = cluster.cli_as(&custodian.credentials).with("CLAVIGER_CONFIG", config);
            let line = format!("{line} && claviger operator status --wait 5").replace("claviger", path(&program));
            scope.spawn(move || {
                let ran = tool.run_at_terminal(&line, "").unwrap();
                assert_eq!(ran.code, 0, "{}", ran.text());
            });
        }
    });

    assert_eq!(check(), (0, "Claviger serves calls.\n".into()));
    assert_eq!(check(), (0, String::new()));
}
