//! Unattended opening with real processes: by HSM (SoftHSM) after a power cut, and by open peers if configured. A node
//! that an operator has sealed stays sealed until custodians open it.

use claviger_harness::approval::run_with_approvals;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::hsm::HsmToken;
use claviger_harness::metrics::read_metric;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tool::binary;
use claviger_proto::v1::{GetSealStatusRequest, NodeStatus, SealState};
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Three nodes, each with an HSM that may open it.
async fn start_open_cluster_with_hsm_slots(purpose: &str) -> (ProcessCluster, Vec<HsmToken>) {
    let mut cluster = ProcessCluster::prepare_without_starting(3, purpose).unwrap();
    let tokens = cluster.nodes.iter_mut().map(|node| HsmToken::create_for_node(node, false).unwrap()).collect();
    cluster.nodes.iter().for_each(|node| HsmToken::generate_key(node).unwrap());
    cluster.start_nodes().await.unwrap();
    cluster.initialize().unwrap();
    cluster.open_with_shares().await.unwrap();
    cluster.grant_default_roles().await.unwrap();
    let several = cluster.cli_as(&cluster.administrator).run(&["operator", "slot", "add"]).unwrap();
    assert!(
        several.code == 1 && several.stderr.contains("this command needs the address of the node with the HSM"),
        "{}",
        several.stderr
    );
    for node in 1..=3 {
        let tool = cluster.cli_at_node_as(node, &cluster.administrator).unwrap();
        let output = tool.must(&["--output", "json", "operator", "slot", "add"]).unwrap().json().unwrap();
        assert_eq!(output["slot"], node + 1);
    }
    (cluster, tokens)
}

fn kill_all_nodes(cluster: &mut ProcessCluster) {
    cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
}

async fn kill_all_nodes_then_restart(cluster: &mut ProcessCluster) {
    kill_all_nodes(cluster);
    cluster.start_nodes().await.unwrap();
}

/// Restarts a node, and waits until the new process logs `text`.
async fn restart_and_wait_for_log(cluster: &mut ProcessCluster, node: u64, text: &str) {
    cluster.node_mut(node).unwrap().kill().unwrap();
    let before = count_in_log(cluster, node, text);
    cluster.start_stopped_node(node).await.unwrap();
    wait_for_log(cluster, node, text, before + 1).await;
}

async fn wait_until_all_open(cluster: &ProcessCluster) {
    let open = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.state() == SealState::Open);
    cluster.wait_for_node_statuses("every node is open", open).await.unwrap();
}

/// Waits until a node reports this state of its HSM.
async fn wait_for_hsm_state(cluster: &ProcessCluster, node: u64, state: &str) {
    let (connection, since) = (cluster.connect(node, &cluster.operator).await.unwrap(), Instant::now());
    while connection.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap().into_inner().hsm != state {
        assert!(since.elapsed() < SETTLED_WITHIN, "node {node} does not report the HSM state {state}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// How often `text` occurs in a node's log so far.
fn count_in_log(cluster: &ProcessCluster, node: u64, text: &str) -> usize {
    cluster.node(node).unwrap().read_log().unwrap().matches(text).count()
}

/// Waits until `text` occurs `times` times in a node's log, counted across restarts.
async fn wait_for_log(cluster: &ProcessCluster, node: u64, text: &str, times: usize) {
    cluster.node(node).unwrap().wait_for_log(text, times).await.unwrap();
}

#[test]
fn hsms_open_the_cluster_after_a_power_cut() {
    block_on_test_with_timeout(async {
        let (mut cluster, tokens) = start_open_cluster_with_hsm_slots("hsm").await;
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        kill_all_nodes_then_restart(&mut cluster).await;
        wait_until_all_open(&cluster).await;
        tokens[1].unplug().unwrap();
        wait_for_hsm_state(&cluster, 2, "away").await;
        for node in 1..=3 {
            assert_eq!(decrypt_as(&cluster, node, &cluster.service, TEST_KEY, &sealed).await.unwrap(), b"before");
        }
        let shown = cluster.cli_as(&cluster.operator).must(&["operator", "status"]).unwrap().text();
        assert!(shown.contains("open; its HSM cannot be used"), "{shown}");
        cluster.node_mut(2).unwrap().kill().unwrap();
        assert_eq!(cluster.start_stopped_node(2).await.unwrap(), SealState::Sealed);
        wait_for_hsm_state(&cluster, 2, "away").await;
        tokens[1].plug_in().unwrap();
        wait_until_all_open(&cluster).await;
    });
}

/// A systemd credential exists only while the node runs, and its file on disk belongs to root.
#[test]
fn hsm_key_command_reads_the_pin_from_standard_input() {
    let mut cluster = ProcessCluster::prepare_without_starting(1, "hsm-key").unwrap();
    let _token = HsmToken::create_for_node(&mut cluster.nodes[0], false).unwrap();
    let node = &cluster.nodes[0];
    let pin_file = node.config_path().with_file_name("hsm.pin");
    let pin = std::fs::read(&pin_file).unwrap();
    std::fs::remove_file(&pin_file).unwrap();
    let refused = HsmToken::generate_key(node).unwrap_err().to_string();
    assert!(refused.contains("hsm.pin: the file does not exist; name another file with --pin-file"), "{refused}");
    let mut command = Command::new(binary("clavigerd").unwrap());
    command.args(["hsm-key", "--pin-file", "-", "--config"]).arg(node.config_path());
    let mut making = command.envs(node.environment.iter().cloned()).stdin(Stdio::piped()).spawn().unwrap();
    making.stdin.take().unwrap().write_all(&pin).unwrap();
    assert!(making.wait().unwrap().success());
}

#[test]
fn a_node_notices_that_its_token_now_holds_another_key() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(1, "hsm-new-key").unwrap();
        let token = HsmToken::create_for_node(&mut cluster.nodes[0], false).unwrap();
        HsmToken::generate_key(&cluster.nodes[0]).unwrap();
        cluster.start_open_and_grant_roles().await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);
        root.must(&["operator", "slot", "add"]).unwrap();
        token.replace(&cluster.nodes[0]).unwrap();
        wait_for_hsm_state(&cluster, 1, "wrong_key").await;
        root.must(&["operator", "slot", "add"]).unwrap();
        let listed = root.must(&["--output", "json", "operator", "slot", "list"]).unwrap().json().unwrap();
        assert_eq!([1, 2].map(|index| listed["slots"][index]["opens"].as_bool()), [Some(false), Some(true)]);
    });
}

#[test]
fn hsm_does_not_open_a_node_sealed_by_an_operator() {
    block_on_test_with_timeout(async {
        let (mut cluster, _tokens) = start_open_cluster_with_hsm_slots("hsm-sealed").await;
        cluster.cli_at_node_as(3, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        restart_and_wait_for_log(&mut cluster, 3, "it was sealed by hand").await;
        let (tool, since) = (cluster.cli_as(&cluster.operator), Instant::now());
        let says_why = |shown: String| shown.contains("sealed; it was sealed by hand: custodians must open it");
        while !says_why(tool.run(&["operator", "status"]).unwrap().text()) {
            assert!(since.elapsed() < SETTLED_WITHIN);
        }
        cluster.open_with_shares().await.unwrap();
        cluster.cli_as(&cluster.operator).must(&["operator", "seal", "--all"]).unwrap();
        kill_all_nodes(&mut cluster);
        // Node 3 may not have recorded yet that custodians had opened it.
        let as_a_whole = "the cluster was sealed as a whole";
        let before = [1, 2].map(|node| (node, count_in_log(&cluster, node, as_a_whole)));
        cluster.start_nodes().await.unwrap();
        for (node, times) in before {
            wait_for_log(&cluster, node, as_a_whole, times + 1).await;
        }
        let sealed = cluster.status().await.unwrap().nodes;
        assert!(sealed.iter().all(|node| node.state() == SealState::Sealed), "{sealed:?}");
        cluster.open_with_shares().await.unwrap();
        let listed = |cluster: &ProcessCluster| {
            cluster.cli_as(&cluster.operator).must(&["operator", "slot", "list"]).unwrap().text()
        };
        let since = Instant::now();
        while listed(&cluster).contains("after custodians have opened") {
            assert!(since.elapsed() < SETTLED_WITHIN, "{}", listed(&cluster));
            tokio::time::sleep(LOOK_EVERY).await;
        }
        kill_all_nodes_then_restart(&mut cluster).await;
        wait_until_all_open(&cluster).await;
        let administrator = cluster.cli_as(&cluster.administrator);
        assert_eq!(administrator.run(&["operator", "slot", "remove", "1"]).unwrap().code, 1, "the custodians'");
        administrator.must(&["operator", "slot", "remove", "4"]).unwrap();
        kill_all_nodes_then_restart(&mut cluster).await;
        wait_for_log(&cluster, 3, "unlocks none of the slots", 1).await;
        let nodes = cluster.status().await.unwrap().nodes;
        assert!(nodes.iter().any(|node| node.node == 3 && node.state() == SealState::Sealed), "{nodes:?}");
    });
}

#[test]
fn slot_require_both_opens_only_with_custodians_and_an_hsm_together() {
    block_on_test_with_timeout(async {
        let (mut cluster, tokens) = start_open_cluster_with_hsm_slots("hsm-both").await;
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        let administrator = cluster.cli_as(&cluster.administrator);
        run_with_approvals(&cluster, &cluster.custodians[..THRESHOLD], &["operator", "slot", "require", "both"])
            .unwrap();
        let listed = administrator.must(&["operator", "slot", "list"]).unwrap().text();
        assert_eq!(
            (listed.matches("with an HSM").count(), listed.matches("with custodians").count()),
            (1, 3),
            "{listed}"
        );
        run_with_approvals(&cluster, &cluster.custodians[..THRESHOLD], &["operator", "slot", "remove", "4"]).unwrap();
        let last = administrator.run(&["operator", "slot", "remove", "3"]).unwrap();
        assert!(last.code == 1 && last.stderr.contains("losing the last one would lose all keys"), "{}", last.stderr);
        kill_all_nodes_then_restart(&mut cluster).await;
        for node in 1..=3 {
            wait_for_log(&cluster, node, "only custodians and an HSM together open", 1).await;
        }
        let ada = &cluster.custodians[0];
        let third = ada.offer_share(cluster.node(3).unwrap().client_address(), &cluster.share_path(ada)).unwrap();
        assert!(third.code != 0 && third.stderr.contains("this node has none that can"), "{}", third.stderr);
        tokens[0].unplug().unwrap();
        wait_for_hsm_state(&cluster, 1, "away").await;
        let first = ada.offer_share(cluster.node(1).unwrap().client_address(), &cluster.share_path(ada)).unwrap();
        assert!(first.code != 0 && first.stderr.contains("does not work"), "{}", first.stderr);
        for who in &cluster.custodians[..THRESHOLD] {
            assert_eq!(
                who.offer_share(cluster.node(2).unwrap().client_address(), &cluster.share_path(who)).unwrap().code,
                0
            );
        }
        wait_until_all_open(&cluster).await;
        for node in 1..=3 {
            assert_eq!(decrypt_as(&cluster, node, &cluster.service, TEST_KEY, &sealed).await.unwrap(), b"before");
        }
    });
}

#[test]
fn peers_open_a_restarted_node_unless_an_operator_sealed_it() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "by-peers").unwrap();
        for node in &mut cluster.nodes {
            node.environment.push(("CLAVIGERD_UNSEAL_BY_PEERS".into(), "clone-risk".into()));
        }
        cluster.start_nodes().await.unwrap();
        cluster.initialize().unwrap();
        cluster.open_with_shares().await.unwrap();
        cluster.grant_default_roles().await.unwrap();
        wait_for_log(&cluster, 2, "from now on other nodes open this node", 1).await;
        cluster.node_mut(2).unwrap().kill().unwrap();
        cluster.start_stopped_node(2).await.unwrap();
        wait_for_log(&cluster, 2, "other nodes have opened this node", 1).await;
        // A node that did not initialize the cluster runs the known-answer tests when it is opened.
        wait_for_log(&cluster, 2, "every algorithm gives its known answer", 2).await;
        let gave = |node| read_metric(&cluster, node, "claviger_peers_reopened_total").unwrap() > Some(0.0);
        assert!(gave(1) || gave(3), "the node that sent the root key counts it");
        let audit_records = |node| {
            let auditor = cluster.cli_at_node_as(node, &cluster.auditor).unwrap();
            auditor.must(&["--output", "json", "audit", "tail", "--last", "100"]).unwrap().text()
        };
        assert!(
            audit_records(2).contains("opened_by_peers")
                && (audit_records(1) + &audit_records(3)).contains("root_given")
        );
        wait_until_all_open(&cluster).await;
        cluster.cli_at_node_as(3, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        restart_and_wait_for_log(&mut cluster, 3, "it was sealed by hand").await;
        let nodes = cluster.status().await.unwrap().nodes;
        assert!(nodes.iter().any(|node| node.node == 3 && node.state() == SealState::Sealed), "{nodes:?}");
    });
}

#[test]
fn a_program_opens_a_node_once_it_prints_the_right_key() {
    const KEY: &str = "8f3a11c2d94e70b5a6e80c27f1539bd4026d7ce9b84f35a0197ec3d25a68f40b";
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(1, "hsm-program").unwrap();
        let script = cluster.nodes[0].config_path().with_file_name("unwrap");
        let set_script = |text: &str| std::fs::write(&script, text).unwrap();
        set_script(&format!("echo {KEY}"));
        cluster.nodes[0].settings.extra_toml = "[hsm]\nprogram = [\"sh\", \"unwrap\"]\n".into();
        cluster.nodes[0].write_config().unwrap();
        cluster.start_open_and_grant_roles().await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);
        let opens_node = |cluster: &ProcessCluster| read_metric(cluster, 1, "claviger_hsm_opens_node").unwrap();
        let shows = |command: &[&str], text: &str| {
            let shown = root.run(command).unwrap().text();
            assert!(shown.contains(text), "{shown}");
        };
        shows(&["operator", "status"], "Node 1 cannot open itself: its key fits no slot");
        assert_eq!(opens_node(&cluster), Some(0.0));
        set_script("exit 7");
        let since = Instant::now();
        let failed = root.run(&["operator", "slot", "add"]).unwrap();
        assert!(failed.stderr.contains("clavigerd hsm-key") && since.elapsed().as_secs() < 30, "{}", failed.stderr);
        set_script(&format!("echo {KEY}"));
        root.must(&["operator", "slot", "add"]).unwrap();
        wait_for_hsm_state(&cluster, 1, "ready").await;
        assert!(root.must(&["operator", "slot", "list"]).unwrap().text().contains("the program of node 1"));
        assert!(root.must(&["report"]).unwrap().text().contains("For 1 slot, a program takes the place of an HSM"));

        set_script("echo 'no TPM' >&2; exit 7");
        restart_and_wait_for_log(&mut cluster, 1, "failed (exit status: 7): no TPM").await;
        set_script(&format!("echo 00{}", &KEY[2..]));
        wait_for_log(&cluster, 1, "unlocks none of the slots", 1).await;
        wait_for_hsm_state(&cluster, 1, "wrong_key").await;
        shows(&["operator", "slot", "list"], "no: the node's key does not fit");
        assert_eq!(opens_node(&cluster), Some(0.0));
        set_script(&format!("echo {KEY}"));
        wait_until_all_open(&cluster).await;
        shows(&["operator", "status"], "Can open itself after a restart: node 1.");
        assert_eq!(opens_node(&cluster), Some(1.0));

        root.must(&["operator", "seal"]).unwrap();
        restart_and_wait_for_log(&mut cluster, 1, "it was sealed by hand").await;
        assert_eq!(count_in_log(&cluster, 1, &KEY[2..]), 0);
    });
}
