//! Unattended opening with real processes: by HSM (SoftHSM) after a power cut, and by open peers if configured. A node
//! that an operator has sealed stays sealed until custodians open it.

use claviger_harness::approval::approved;
use claviger_harness::cluster::{Cluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::hsm::Token;
use claviger_harness::metrics::metric;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::stage::{WITNESS, alone, create, decrypt_as, encrypt};
use claviger_harness::tool::binary;
use claviger_proto::v1::{GetSealStatusRequest, NodeStatus, SealState};
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Instant;

/// Three nodes, each with an HSM that may open it.
async fn attended(purpose: &str) -> (Cluster, Vec<Token>) {
    let mut cluster = Cluster::prepare(3, purpose).unwrap();
    let tokens = cluster.nodes.iter_mut().map(|node| Token::give(node, false).unwrap()).collect();
    cluster.nodes.iter().for_each(|node| Token::make_key(node).unwrap());
    cluster.start_nodes().await.unwrap();
    cluster.init().unwrap();
    cluster.open().await.unwrap();
    cluster.give_roles().await.unwrap();
    let several = cluster.tool(&cluster.administrator).run(&["operator", "slot", "add"]).unwrap();
    assert!(several.code == 1 && several.stderr.contains("the HSM of which node?"), "{}", several.stderr);
    for node in 1..=3 {
        let tool = cluster.tool_at(node, &cluster.administrator).unwrap();
        let said = tool.must(&["--output", "json", "operator", "slot", "add"]).unwrap().json().unwrap();
        assert_eq!(said["slot"], node + 1);
    }
    (cluster, tokens)
}

fn all_end(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
}

async fn all_start_again(cluster: &mut Cluster) {
    all_end(cluster);
    cluster.start_nodes().await.unwrap();
}

/// Restarts a node, and waits until the new process logs `text`.
async fn starts_again_saying(cluster: &mut Cluster, node: u64, text: &str) {
    cluster.node_mut(node).unwrap().kill().unwrap();
    let before = said(cluster, node, text);
    cluster.restart(node).await.unwrap();
    logs(cluster, node, text, before + 1).await;
}

async fn all_open(cluster: &Cluster) {
    let open = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.state() == SealState::Open);
    cluster.settled("every node is open", open).await.unwrap();
}

/// Waits until a node reports this state of its HSM.
async fn says_of_its_hsm(cluster: &Cluster, node: u64, word: &str) {
    let (line, since) = (cluster.line(node, &cluster.operator).await.unwrap(), Instant::now());
    while line.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap().into_inner().hsm != word {
        assert!(since.elapsed() < SETTLED_WITHIN, "node {node} does not report the HSM state {word}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// How often `text` occurs in a node's log so far.
fn said(cluster: &Cluster, node: u64, text: &str) -> usize {
    cluster.node(node).unwrap().log().unwrap().matches(text).count()
}

/// Waits until `text` occurs `times` times in a node's log, counted across restarts.
async fn logs(cluster: &Cluster, node: u64, text: &str, times: usize) {
    cluster.node(node).unwrap().comes_to_log(text, times).await.unwrap();
}

#[test]
fn after_a_power_cut_the_cluster_comes_up_with_nobody_there() {
    alone(async {
        let (mut cluster, tokens) = attended("hsm").await;
        create(&cluster, WITNESS).await.unwrap();
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        all_start_again(&mut cluster).await;
        all_open(&cluster).await;
        tokens[1].take_out().unwrap();
        says_of_its_hsm(&cluster, 2, "away").await;
        for node in 1..=3 {
            assert_eq!(decrypt_as(&cluster, node, &cluster.service, WITNESS, &sealed).await.unwrap(), b"before");
        }
        let shown = cluster.tool(&cluster.operator).must(&["operator", "status"]).unwrap().text();
        assert!(shown.contains("open; its HSM cannot be used"), "{shown}");
        cluster.node_mut(2).unwrap().kill().unwrap();
        assert_eq!(cluster.restart(2).await.unwrap(), SealState::Sealed);
        says_of_its_hsm(&cluster, 2, "away").await;
        tokens[1].put_back().unwrap();
        all_open(&cluster).await;
    });
}

/// A systemd credential exists only while the node runs, and its file on disk belongs to root.
#[test]
fn a_key_is_made_with_the_pin_from_standard_input() {
    let mut cluster = Cluster::prepare(1, "hsm-key").unwrap();
    let _token = Token::give(&mut cluster.nodes[0], false).unwrap();
    let node = &cluster.nodes[0];
    let pin_file = node.config().with_file_name("hsm.pin");
    let pin = std::fs::read(&pin_file).unwrap();
    std::fs::remove_file(&pin_file).unwrap();
    let refused = Token::make_key(node).unwrap_err().to_string();
    assert!(refused.contains("hsm.pin: the file does not exist; name another file with --pin-file"), "{refused}");
    let mut command = Command::new(binary("clavigerd").unwrap());
    command.args(["hsm-key", "--pin-file", "-", "--config"]).arg(node.config());
    let mut making = command.envs(node.environment.iter().cloned()).stdin(Stdio::piped()).spawn().unwrap();
    making.stdin.take().unwrap().write_all(&pin).unwrap();
    assert!(making.wait().unwrap().success());
}

#[test]
fn what_people_have_sealed_no_hsm_opens() {
    alone(async {
        let (mut cluster, _tokens) = attended("hsm-sealed").await;
        cluster.tool_at(3, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        starts_again_saying(&mut cluster, 3, "it was sealed by hand").await;
        let (tool, since) = (cluster.tool(&cluster.operator), Instant::now());
        let says_why = |shown: String| shown.contains("sealed; it was sealed by hand: custodians must open it");
        while !says_why(tool.run(&["operator", "status"]).unwrap().text()) {
            assert!(since.elapsed() < SETTLED_WITHIN);
        }
        cluster.open().await.unwrap();
        cluster.tool(&cluster.operator).must(&["operator", "seal", "--all"]).unwrap();
        all_end(&mut cluster);
        // Node 3 may not have recorded yet that custodians had opened it.
        let as_a_whole = "the cluster was sealed as a whole";
        let before = [1, 2].map(|node| (node, said(&cluster, node, as_a_whole)));
        cluster.start_nodes().await.unwrap();
        for (node, times) in before {
            logs(&cluster, node, as_a_whole, times + 1).await;
        }
        let sealed = cluster.status().await.unwrap().nodes;
        assert!(sealed.iter().all(|node| node.state() == SealState::Sealed), "{sealed:?}");
        cluster.open().await.unwrap();
        let listed =
            |cluster: &Cluster| cluster.tool(&cluster.operator).must(&["operator", "slot", "list"]).unwrap().text();
        let since = Instant::now();
        while listed(&cluster).contains("after custodians have opened") {
            assert!(since.elapsed() < SETTLED_WITHIN, "{}", listed(&cluster));
            tokio::time::sleep(LOOK_EVERY).await;
        }
        all_start_again(&mut cluster).await;
        all_open(&cluster).await;
        let administrator = cluster.tool(&cluster.administrator);
        assert_eq!(administrator.run(&["operator", "slot", "remove", "1"]).unwrap().code, 1, "the custodians'");
        administrator.must(&["operator", "slot", "remove", "4"]).unwrap();
        all_start_again(&mut cluster).await;
        logs(&cluster, 3, "unlocks none of the slots", 1).await;
        let nodes = cluster.status().await.unwrap().nodes;
        assert!(nodes.iter().any(|node| node.node == 3 && node.state() == SealState::Sealed), "{nodes:?}");
    });
}

#[test]
fn where_it_takes_both_neither_opens_alone() {
    alone(async {
        let (mut cluster, tokens) = attended("hsm-both").await;
        create(&cluster, WITNESS).await.unwrap();
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        let administrator = cluster.tool(&cluster.administrator);
        approved(&cluster, &cluster.custodians[..THRESHOLD], &["operator", "slot", "require", "both"]).unwrap();
        let listed = administrator.must(&["operator", "slot", "list"]).unwrap().text();
        assert_eq!(
            (listed.matches("with an HSM").count(), listed.matches("with custodians").count()),
            (1, 3),
            "{listed}"
        );
        approved(&cluster, &cluster.custodians[..THRESHOLD], &["operator", "slot", "remove", "4"]).unwrap();
        let last = administrator.run(&["operator", "slot", "remove", "3"]).unwrap();
        assert!(last.code == 1 && last.stderr.contains("its loss would lose all keys"), "{}", last.stderr);
        all_start_again(&mut cluster).await;
        for node in 1..=3 {
            logs(&cluster, node, "only custodians and an HSM together open", 1).await;
        }
        let ada = &cluster.custodians[0];
        let third = ada.offer(cluster.node(3).unwrap().address(), &cluster.share(ada)).unwrap();
        assert!(third.code != 0 && third.stderr.contains("this node has none that can"), "{}", third.stderr);
        tokens[0].take_out().unwrap();
        says_of_its_hsm(&cluster, 1, "away").await;
        let first = ada.offer(cluster.node(1).unwrap().address(), &cluster.share(ada)).unwrap();
        assert!(first.code != 0 && first.stderr.contains("does not work"), "{}", first.stderr);
        for who in &cluster.custodians[..THRESHOLD] {
            assert_eq!(who.offer(cluster.node(2).unwrap().address(), &cluster.share(who)).unwrap().code, 0);
        }
        all_open(&cluster).await;
        for node in 1..=3 {
            assert_eq!(decrypt_as(&cluster, node, &cluster.service, WITNESS, &sealed).await.unwrap(), b"before");
        }
    });
}

#[test]
fn open_nodes_open_one_that_starts_again_and_not_what_people_have_sealed() {
    alone(async {
        let mut cluster = Cluster::prepare(3, "by-peers").unwrap();
        for node in &mut cluster.nodes {
            node.environment.push(("CLAVIGERD_UNSEAL_BY_PEERS".into(), "clone-risk".into()));
        }
        cluster.start_nodes().await.unwrap();
        cluster.init().unwrap();
        cluster.open().await.unwrap();
        cluster.give_roles().await.unwrap();
        logs(&cluster, 2, "from now on other nodes open this node", 1).await;
        cluster.node_mut(2).unwrap().kill().unwrap();
        cluster.restart(2).await.unwrap();
        logs(&cluster, 2, "other nodes have opened this node", 1).await;
        // A node that did not initialize the cluster runs the known-answer tests when it is opened.
        logs(&cluster, 2, "every algorithm gives its known answer", 2).await;
        let gave = |node| metric(&cluster, node, "claviger_peers_reopened_total").unwrap() > Some(0.0);
        assert!(gave(1) || gave(3), "the node that sent the root key counts it");
        let pages = |node| {
            let auditor = cluster.tool_at(node, &cluster.auditor).unwrap();
            auditor.must(&["--output", "json", "audit", "tail", "--last", "100"]).unwrap().text()
        };
        assert!(pages(2).contains("opened_by_peers") && (pages(1) + &pages(3)).contains("root_given"));
        all_open(&cluster).await;
        cluster.tool_at(3, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        starts_again_saying(&mut cluster, 3, "it was sealed by hand").await;
        let nodes = cluster.status().await.unwrap().nodes;
        assert!(nodes.iter().any(|node| node.node == 3 && node.state() == SealState::Sealed), "{nodes:?}");
    });
}
