//! Root key rotation, resharing, transcripts and approvals with real processes, while callers keep working.

use claviger_core::custody::duties::DUTIES;
use claviger_harness::approval::{approve_as_custodian, parse_approval_id};
use claviger_harness::attempts;
use claviger_harness::ceremony::forged_share_file_text;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::custodian::TestCustodian;
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::load::{
    LoadWorker, new_client, new_client_for_nodes, spawn_create_key_worker, spawn_encrypt_worker,
};
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tool::{Ran, Tool};
use claviger_proto::v1::{GetSealStatusRequest, NodeStatus, SealState};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Responses that every caller must get between two root key rotations.
const CALLS_BETWEEN_ROTATIONS: u64 = 30;

/// Starts one encrypting worker per node. Each knows only its node, so failover cannot hide an error.
fn start_encrypt_worker_per_node(cluster: &ProcessCluster) -> Vec<LoadWorker> {
    let begin = |node: u64| {
        let caller = new_client_for_nodes(cluster, &[node], &cluster.service).unwrap();
        spawn_encrypt_worker(caller, TEST_KEY, &cluster.folder.join(format!("caller-{node}.jsonl"))).unwrap()
    };
    (1..=3).map(begin).collect()
}

async fn stop_workers_and_assert_no_failure(workers: Vec<LoadWorker>) {
    for worker in workers {
        let failed: Vec<_> = attempts::read_journal(&worker.stop_and_get_journal_path().await.unwrap()).unwrap();
        let failed: Vec<_> = failed.into_iter().filter(|attempt| !attempt.ok).collect();
        assert!(failed.is_empty(), "{failed:?}");
    }
}

/// Restarts all nodes at once, so that no open node is left to pass the root key on.
async fn kill_all_nodes_then_restart(cluster: &mut ProcessCluster) {
    cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
    cluster.start_nodes().await.unwrap();
}

async fn assert_all_nodes_decrypt(cluster: &ProcessCluster, sealed: &[u8]) {
    let open = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.state() == SealState::Open);
    cluster.wait_for_node_statuses("every node is open", open).await.unwrap();
    for node in 1..=3 {
        assert_eq!(decrypt_as(cluster, node, &cluster.service, TEST_KEY, sealed).await.unwrap(), b"before");
    }
    check_all_open_nodes_decrypt(cluster).await.unwrap();
}

#[test]
fn root_key_rotates_under_load_without_a_failed_request() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "rotate-root").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        let (creator, journal) =
            (new_client(&cluster, &cluster.administrator).unwrap(), cluster.folder.join("creator.jsonl"));
        let mut workers = start_encrypt_worker_per_node(&cluster);
        workers.push(spawn_create_key_worker(creator, "tenants/default/keys/w", &journal).unwrap());
        let administrator = cluster.cli_as(&cluster.administrator);
        for root in 2..=4 {
            let output = administrator.must(&["operator", "rotate-root", "--output", "json"]).unwrap().json().unwrap();
            assert_eq!(output["root"], root);
            for worker in &workers {
                worker.wait_for_more_successes(CALLS_BETWEEN_ROTATIONS).await.unwrap();
            }
        }
        stop_workers_and_assert_no_failure(workers).await;
        kill_all_nodes_then_restart(&mut cluster).await;
        cluster.open_with_shares().await.unwrap();
        assert_all_nodes_decrypt(&cluster, &sealed).await;
    });
}

/// Runs `custodian accept` with these share files.
fn run_custodian_accept(cluster: &ProcessCluster, who: &TestCustodian, shares: &[&Path], digest: Option<&str>) -> Ran {
    let mut args = vec!["--output", "json", "custodian", "accept"];
    args.extend(shares.iter().map(|share| path(share)));
    args.extend(["--identity", path(&who.private)]);
    args.extend(digest.iter().flat_map(|digest| ["--resharing", digest]));
    cluster.cli_as(&who.credentials).must(&args).unwrap()
}

/// Starts a rekey for `holders` with threshold 2. Returns the folder of the new share files and the resharing's digest.
fn begin_rekey(cluster: &ProcessCluster, holders: &[&TestCustodian]) -> (PathBuf, String) {
    let folder = cluster.folder.join("new-shares");
    let mut args = vec!["--output", "json", "operator", "rekey", "--threshold", "2", "--few-spares"];
    args.extend(["--out", path(&folder)]);
    args.extend(holders.iter().flat_map(|who| ["--custodian", path(&who.public)]));
    let output = cluster.cli_as(&cluster.administrator).must(&args).unwrap().json().unwrap();
    (folder.clone(), output["resharing"]["digest"].as_str().unwrap().to_owned())
}

#[test]
fn rekey_replaces_the_shares_and_old_shares_no_longer_open() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "rekey").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        let tool = cluster.cli_as(&cluster.administrator);
        let zoe = TestCustodian::create(&tool, &cluster.callers, cluster.folder.join("zoe"), "zoe").unwrap();
        let [ada, ben, third] = [0, 1, 2].map(|n: usize| cluster.custodians[n].clone());
        let workers = start_encrypt_worker_per_node(&cluster);
        let (folder, digest) = begin_rekey(&cluster, &[&ada, &ben, &zoe]);
        let new = |who: &TestCustodian| folder.join(format!("{}.share", who.name));
        let done = |result: Ran| result.json().unwrap()["progress"]["done"].clone();
        assert_eq!(done(run_custodian_accept(&cluster, &zoe, &[&new(&zoe)], None)), Value::Bool(false));
        let shown =
            run_custodian_accept(&cluster, &ada, &[&new(&ada), &cluster.share_path(&ada)], None).json().unwrap();
        assert_eq!((&shown["signed"], shown["resharing"]["digest"].as_str()), (&Value::Bool(false), Some(&*digest)));
        for who in [&ada, &ben] {
            let both = run_custodian_accept(&cluster, who, &[&cluster.share_path(who), &new(who)], Some(&digest));
            assert_eq!(done(both), Value::Bool(false), "two of three agree");
        }
        assert_eq!(
            done(run_custodian_accept(&cluster, &third, &[&cluster.share_path(&third)], Some(&digest))),
            Value::Bool(true)
        );
        let over = tool.run(&["operator", "resharing"]).unwrap();
        assert!(over.code == 1 && over.stderr.contains("no new shares wait for signatures"), "{}", over.stderr);
        for worker in &workers {
            worker.wait_for_more_successes(CALLS_BETWEEN_ROTATIONS).await.unwrap();
        }
        stop_workers_and_assert_no_failure(workers).await;
        kill_all_nodes_then_restart(&mut cluster).await;
        let node = cluster.node(2).unwrap().client_address();
        let old = ada.offer_share(node, &cluster.share_path(&ada)).unwrap();
        assert!(old.code == 1 && old.stderr.contains("can no longer open the cluster"), "{}", old.stderr);
        assert_eq!(
            third.offer_share(node, &cluster.share_path(&third)).unwrap().code,
            1,
            "a former custodian cannot offer a share"
        );
        for who in [&zoe, &ada] {
            assert_eq!(who.offer_share(node, &new(who)).unwrap().code, 0);
        }
        assert_all_nodes_decrypt(&cluster, &sealed).await;
    });
}

#[test]
fn custody_drill_passes() {
    block_on_test_with_timeout(async { claviger_demo::drill::run_custody_drill().await.unwrap() });
}

/// Waits until a ceremony has accepted this many shares. Returns its host.
async fn wait_for_ceremony_host_with_shares(cluster: &ProcessCluster, shares: usize) -> u64 {
    let since = Instant::now();
    loop {
        for node in 1..=3 {
            let connection = cluster.connect(node, &cluster.operator).await.unwrap();
            let status = connection.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap().into_inner();
            if let Some(ceremony) = status.ceremony.filter(|ceremony| ceremony.accepted.len() == shares) {
                return ceremony.host;
            }
        }
        assert!(since.elapsed() < SETTLED_WITHIN, "no ceremony accepted {shares} shares in time");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

/// Accepted shares exist only in the memory of the ceremony's host.
#[test]
fn offer_with_stay_resends_the_share_when_the_ceremony_host_dies() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "stay").await.unwrap();
        kill_all_nodes_then_restart(&mut cluster).await;
        let addresses = [1, 2, 3].map(|n| cluster.node(n).unwrap().client_address());
        let [ada, ben, cleo] = [0, 1, 2].map(|n| cluster.custodians[n].clone());
        let stays =
            |who: &TestCustodian| who.spawn_offer_share(&addresses, &cluster.share_path(who), &["--stay"]).unwrap();
        let mut staying = vec![stays(&ada)];
        wait_for_ceremony_host_with_shares(&cluster, 1).await;
        staying.push(stays(&ben));
        let host = wait_for_ceremony_host_with_shares(&cluster, 2).await;
        cluster.node_mut(host).unwrap().kill().unwrap();
        let left = addresses.iter().zip(1..).find(|(_, n)| *n != host).unwrap().0;
        let since = Instant::now();
        // Retry until the surviving nodes have elected a leader and reconnected.
        while cleo.offer_share(left, &cluster.share_path(&cleo)).unwrap().code != 0 {
            assert!(since.elapsed() < SETTLED_WITHIN);
        }
        for custodian in staying {
            let ended = Tool::wait_for_output(custodian).unwrap();
            assert_eq!(ended.code, 0, "{}", ended.stderr);
        }
        let open = cluster.status().await.unwrap().nodes.into_iter().filter(|node| node.reachable);
        assert!(open.clone().count() == 2 && open.clone().all(|node| node.state() == SealState::Open));
    });
}

#[test]
fn transcripts_prove_custodian_actions_given_the_lineage() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "transcripts").await.unwrap();
        let tool = cluster.cli_as(&cluster.administrator);
        let status = tool.must(&["--output", "json", "operator", "status"]).unwrap().json().unwrap();
        let lineage = status["cluster"]["lineage"].as_str().unwrap().to_owned();
        let (one, two) = (cluster.folder.join("one.transcripts"), cluster.folder.join("two.transcripts"));
        let opened = |file: &Path| {
            tool.must(&["--output", "json", "operator", "transcript", "save", "--force", "--out", path(file)]).unwrap();
            let verify = ["--output", "json", "operator", "transcript", "verify", path(file), "--lineage", &lineage];
            let output = tool.must(&verify).unwrap().json().unwrap();
            let actions = output["deeds"].as_array().unwrap();
            assert_eq!((&actions[0]["deed"], actions[0]["by"].as_array().unwrap().len()), (&"took_office".into(), 5));
            actions[1..].to_vec()
        };
        // The transcript is stored shortly after the cluster has opened.
        let first = poll_until_entry_count(1, || opened(&one)).await;
        let participants: Vec<String> = cluster.custodians[..3].iter().map(TestCustodian::uri).collect();
        assert_eq!((&first[0]["deed"], &first[0]["by"]), (&"opened".into(), &serde_json::json!(participants)));
        let (ada, bad) = (&cluster.custodians[0], cluster.folder.join("made-up.share"));
        std::fs::write(&bad, forged_share_file_text(ada, &cluster.share_path(ada)).unwrap()).unwrap();
        let verifies = |share: &Path, more: &[&str]| {
            tool.run(&[&["custodian", "verify", path(share), "--identity", path(&ada.private)], more].concat()).unwrap()
        };
        let by_chain = ["--transcripts", path(&one)];
        assert_eq!((verifies(&cluster.share_path(ada), &by_chain).code, verifies(&bad, &[]).code), (0, 0));
        let refused = verifies(&bad, &by_chain);
        assert!(
            refused.code == 1 && refused.stderr.contains("not a share that the cluster dealt"),
            "{}",
            refused.stderr
        );
        kill_all_nodes_then_restart(&mut cluster).await;
        cluster.open_with_shares().await.unwrap();
        poll_until_entry_count(2, || opened(&two)).await;
        let whole = std::fs::read(&two).unwrap();
        // The file ends with the last host's signature, the length of the duties text, and that text.
        let signature = whole.len() - DUTIES.len() - 5;
        for (offset, expected) in
            [(signature, "its signatures are not valid"), (whole.len() - 1, "have not signed the duties")]
        {
            let mut bytes = whole.clone();
            bytes[offset] ^= 1;
            std::fs::write(&two, bytes).unwrap();
            let changed = tool.run(&["operator", "transcript", "verify", path(&two)]).unwrap();
            assert!(changed.code == 1 && changed.stderr.contains(expected), "{}", changed.stderr);
        }
        let other = "7".repeat(64);
        let other = tool.run(&["operator", "transcript", "verify", path(&one), "--lineage", &other]).unwrap();
        assert!(other.code == 1 && other.stderr.contains("another cluster"), "{}", other.stderr);
    });
}

/// Path and text of the `.seen` file, in which a custodian's tool records the cluster state that it last saw. `None`
/// until every node has reported its audit log.
fn read_seen_file_if_complete(who: &TestCustodian) -> Option<(PathBuf, String)> {
    let files = std::fs::read_dir(who.private.parent().unwrap()).unwrap().map(|file| file.unwrap().path());
    let begins = format!("{}.", path(&who.private));
    let seen = files.into_iter().find(|file| path(file).starts_with(&begins) && path(file).ends_with(".seen"))?;
    let text = std::fs::read_to_string(&seen).unwrap();
    (text.contains("pages = \"1:") && !text.contains(":0")).then_some((seen, text))
}

/// Edits the `.seen` file to claim longer audit logs than exist, so that the cluster appears rolled back.
fn inflate_seen_audit_lengths(who: &TestCustodian) {
    let (seen, text) = read_seen_file_if_complete(who).unwrap();
    let (before, lengths) = text.split_once("pages = ").unwrap();
    std::fs::write(seen, format!("{before}pages = {}", lengths.replace(':', ":9"))).unwrap();
}

#[test]
fn custodian_refuses_a_rolled_back_cluster_and_a_ceremony_they_did_not_name() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "gone-back").await.unwrap();
        let eve = cluster.custodians[4].clone();
        let share = cluster.share_path(&eve);
        let tool = cluster.cli_as(&eve.credentials);
        let rehearses = |more: &[&str]| {
            let args = ["custodian", "rehearse", path(&share), "--identity", path(&eve.private)];
            tool.run(&[&args, more].concat()).unwrap()
        };
        const PROVEN: &str = "claviger_share_proven_time_seconds{share=\"5\"}";
        assert_eq!(read_metric(&cluster, 1, PROVEN).unwrap(), Some(0.0));
        let since = Instant::now();
        while read_seen_file_if_complete(&eve).is_none() {
            assert!(since.elapsed() < SETTLED_WITHIN, "the cluster does not show all of its audit logs");
            assert_eq!(rehearses(&[]).code, 0);
        }
        while read_metric(&cluster, 1, PROVEN).unwrap() == Some(0.0) {
            assert!(since.elapsed() < SETTLED_WITHIN, "no metric says that the share was proven");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        inflate_seen_audit_lengths(&eve);
        let refused = rehearses(&[]);
        assert!(refused.code == 1 && refused.stderr.contains("older than when you last saw it"), "{}", refused.stderr);
        assert_eq!(rehearses(&["--rolled-back"]).code, 0);

        kill_all_nodes_then_restart(&mut cluster).await;
        inflate_seen_audit_lengths(&eve);
        let addresses = [1, 2, 3].map(|n| cluster.node(n).unwrap().client_address());
        let offer_until_error = |more: &[&str], expected: &str| {
            let since = Instant::now();
            loop {
                let result = Tool::wait_for_output(eve.spawn_offer_share(&addresses, &share, more).unwrap()).unwrap();
                if result.stderr.contains(expected) {
                    return assert_eq!(result.code, 1);
                }
                // Retry until the nodes have elected a leader.
                assert!(result.code != 0 && since.elapsed() < SETTLED_WITHIN, "{}{}", result.text(), result.stderr);
            }
        };
        offer_until_error(&["--ceremony", &"0".repeat(32)], "there is no ceremony 000");
        offer_until_error(&[], "older than when you last saw it");
        let brought =
            Tool::wait_for_output(eve.spawn_offer_share(&addresses, &share, &["--rolled-back"]).unwrap()).unwrap();
        assert_eq!(brought.code, 0, "{}", brought.stderr);
    });
}

async fn poll_until_entry_count(count: usize, fetch: impl Fn() -> Vec<Value>) -> Vec<Value> {
    let started = Instant::now();
    loop {
        let found = fetch();
        if found.len() >= count {
            return found;
        }
        assert!(started.elapsed() < SETTLED_WITHIN, "{found:?}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[test]
fn call_waits_for_custodian_approvals_and_runs_once() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(3, "approvals").await.unwrap();
        let administrator = cluster.cli_as(&cluster.administrator);
        let roles = ["--operation", "SetRole", "--operation", "DeleteRole"];
        let policy = [&["approval", "policy", "--approvals", "2"][..], &roles].concat();
        administrator.must(&policy).unwrap();
        let (ada, ben, cleo) = (&cluster.custodians[0], &cluster.custodians[1], &cluster.custodians[2]);
        let grant = ["role", "set", &identity_uri("operator", "new"), "--kind", "operator"];
        let number = parse_approval_id(&administrator.run(&grant).unwrap()).unwrap();
        assert_eq!(
            parse_approval_id(&administrator.run(&grant).unwrap()).unwrap(),
            number,
            "nobody has approved it yet"
        );
        approve_as_custodian(&cluster, ada, &number).unwrap();
        approve_as_custodian(&cluster, ada, &number).unwrap();
        assert_eq!(parse_approval_id(&administrator.run(&grant).unwrap()).unwrap(), number, "one person counts once");
        assert_eq!(approve_as_custodian(&cluster, ben, &number).unwrap().code, 0);
        let other = ["role", "set", &identity_uri("operator", "other"), "--kind", "operator"];
        assert_ne!(
            parse_approval_id(&administrator.run(&other).unwrap()).unwrap(),
            number,
            "another call has no approvals"
        );
        administrator.must(&["role", "get", &identity_uri("operator", "other")]).unwrap_err();
        let shown = administrator.must(&["--output", "json", "approval", "show", &number]).unwrap().json().unwrap();
        assert_eq!(shown["verified"], serde_json::json!([ada.uri(), ben.uri()]));
        administrator.must(&grant).unwrap();
        administrator.must(&["role", "get", &identity_uri("operator", "new")]).unwrap();

        // The same call needs approval again only if it changes something.
        let delete = ["role", "delete", &identity_uri("operator", "new")];
        let deletion = parse_approval_id(&administrator.run(&delete).unwrap()).unwrap();
        for who in [ada, ben] {
            approve_as_custodian(&cluster, who, &deletion).unwrap();
        }
        administrator.must(&delete).unwrap();
        assert_ne!(
            parse_approval_id(&administrator.run(&grant).unwrap()).unwrap(),
            number,
            "what was approved was used up"
        );
        let listed = administrator.must(&["--output", "json", "approval", "list"]).unwrap().json().unwrap();
        let done = |one: &&Value| one["request"] == *number && one["approvals"].as_array().unwrap().len() == 2;
        assert!(listed["requests"].as_array().unwrap().iter().find(done).unwrap()["done_time"].is_string());

        // A custodian who is also an administrator cannot approve their own call.
        let both = ["role", "set", &cleo.uri(), "--kind", "administrator", "--kind", "custodian"];
        let number = parse_approval_id(&administrator.run(&both).unwrap()).unwrap();
        [ada, ben].iter().for_each(|who| assert_eq!(approve_as_custodian(&cluster, who, &number).unwrap().code, 0));
        administrator.must(&both).unwrap();
        let number = parse_approval_id(&cluster.cli_as(&cleo.credentials).run(&grant).unwrap()).unwrap();
        let own = approve_as_custodian(&cluster, cleo, &number).unwrap();
        assert!(own.code == 1 && own.stderr.contains("you cannot approve your own call"), "{}", own.stderr);

        // Lowering the number of approvals needs the custodians' approval; raising it does not.
        administrator.must(&[&["approval", "policy", "--approvals", "3"][..], &roles].concat()).unwrap();
        parse_approval_id(&administrator.run(&policy).unwrap()).unwrap();
        let number = parse_approval_id(&administrator.run(&["approval", "policy", "--none"]).unwrap()).unwrap();
        cluster.cli_as(&ben.credentials).must(&["approval", "withdraw", &number]).unwrap();
        let gone = cluster.cli_as(&ben.credentials).run(&["approval", "show", &number]).unwrap();
        assert!(gone.stderr.contains("no pending request has that number"), "{}", gone.stderr);
    });
}
