//! Root key rotation, resharing, transcripts and approvals with real processes, while callers keep working.

use claviger_core::custody::duties::DUTIES;
use claviger_harness::approval::{approve, number_of};
use claviger_harness::attempts;
use claviger_harness::ceremony::made_up;
use claviger_harness::cluster::{Cluster, SETTLED_WITHIN};
use claviger_harness::load::{Worker, client, client_of, keep_creating, keep_encrypting};
use claviger_harness::metrics::metric;
use claviger_harness::people::Custodian;
use claviger_harness::pki::{path, uri};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::stage::{WITNESS, alone, create, decrypt_as, encrypt, valid_calls};
use claviger_harness::tool::{Ran, Tool};
use claviger_proto::v1::{GetSealStatusRequest, NodeStatus, SealState};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Instant;

/// Responses that every caller must get between two root key rotations.
const BETWEEN: u64 = 30;

/// Starts one encrypting worker per node. Each knows only its node, so failover cannot hide an error.
fn callers(cluster: &Cluster) -> Vec<Worker> {
    let begin = |node: u64| {
        let caller = client_of(cluster, &[node], &cluster.service).unwrap();
        keep_encrypting(caller, WITNESS, &cluster.folder.join(format!("caller-{node}.jsonl"))).unwrap()
    };
    (1..=3).map(begin).collect()
}

async fn none_failed(workers: Vec<Worker>) {
    for worker in workers {
        let failed: Vec<_> = attempts::read(&worker.stop().await.unwrap()).unwrap();
        let failed: Vec<_> = failed.into_iter().filter(|attempt| !attempt.ok).collect();
        assert!(failed.is_empty(), "{failed:?}");
    }
}

/// Restarts all nodes at once, so that no open node is left to pass the root key on.
async fn all_start_again(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(|node| _ = node.kill().unwrap());
    cluster.start_nodes().await.unwrap();
}

async fn everything_is_there(cluster: &Cluster, sealed: &[u8]) {
    let open = |nodes: &[NodeStatus]| nodes.iter().all(|node| node.state() == SealState::Open);
    cluster.settled("every node is open", open).await.unwrap();
    for node in 1..=3 {
        assert_eq!(decrypt_as(cluster, node, &cluster.service, WITNESS, sealed).await.unwrap(), b"before");
    }
    valid_calls(cluster).await.unwrap();
}

#[test]
fn another_root_key_comes_under_load_without_a_failed_request() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "rotate-root").await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        let (creator, journal) =
            (client(&cluster, &cluster.administrator).unwrap(), cluster.folder.join("creator.jsonl"));
        let mut workers = callers(&cluster);
        workers.push(keep_creating(creator, "tenants/default/keys/w", &journal).unwrap());
        let administrator = cluster.tool(&cluster.administrator);
        for root in 2..=4 {
            let said = administrator.must(&["operator", "rotate-root", "--output", "json"]).unwrap().json().unwrap();
            assert_eq!(said["root"], root);
            for worker in &workers {
                worker.more(BETWEEN).await.unwrap();
            }
        }
        none_failed(workers).await;
        all_start_again(&mut cluster).await;
        cluster.open().await.unwrap();
        everything_is_there(&cluster, &sealed).await;
    });
}

/// Runs `custodian accept` with these share files.
fn accepts(cluster: &Cluster, who: &Custodian, shares: &[&Path], digest: Option<&str>) -> Ran {
    let mut words = vec!["--output", "json", "custodian", "accept"];
    words.extend(shares.iter().map(|share| path(share)));
    words.extend(["--identity", path(&who.private)]);
    words.extend(digest.iter().flat_map(|digest| ["--resharing", digest]));
    cluster.tool(&who.credentials).must(&words).unwrap()
}

/// Starts a rekey for `holders` with threshold 2. Returns the folder of the new share files and the resharing's digest.
fn rekeys(cluster: &Cluster, holders: &[&Custodian]) -> (PathBuf, String) {
    let folder = cluster.folder.join("new-shares");
    let mut words = vec!["--output", "json", "operator", "rekey", "--threshold", "2", "--few-spares"];
    words.extend(["--out", path(&folder)]);
    words.extend(holders.iter().flat_map(|who| ["--custodian", path(&who.public)]));
    let said = cluster.tool(&cluster.administrator).must(&words).unwrap().json().unwrap();
    (folder.clone(), said["resharing"]["digest"].as_str().unwrap().to_owned())
}

#[test]
fn new_shares_take_the_place_of_the_old_ones_which_open_nothing_any_more() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "rekey").await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        let tool = cluster.tool(&cluster.administrator);
        let zoe = Custodian::create(&tool, &cluster.callers, cluster.folder.join("zoe"), "zoe").unwrap();
        let [ada, ben, third] = [0, 1, 2].map(|n: usize| cluster.custodians[n].clone());
        let workers = callers(&cluster);
        let (folder, digest) = rekeys(&cluster, &[&ada, &ben, &zoe]);
        let new = |who: &Custodian| folder.join(format!("{}.share", who.name));
        let done = |ran: Ran| ran.json().unwrap()["progress"]["done"].clone();
        assert_eq!(done(accepts(&cluster, &zoe, &[&new(&zoe)], None)), Value::Bool(false));
        let shown = accepts(&cluster, &ada, &[&new(&ada), &cluster.share(&ada)], None).json().unwrap();
        assert_eq!((&shown["signed"], shown["resharing"]["digest"].as_str()), (&Value::Bool(false), Some(&*digest)));
        for who in [&ada, &ben] {
            let both = accepts(&cluster, who, &[&cluster.share(who), &new(who)], Some(&digest));
            assert_eq!(done(both), Value::Bool(false), "two of three agree");
        }
        assert_eq!(done(accepts(&cluster, &third, &[&cluster.share(&third)], Some(&digest))), Value::Bool(true));
        let over = tool.run(&["operator", "resharing"]).unwrap();
        assert!(over.code == 1 && over.stderr.contains("no new shares wait for signatures"), "{}", over.stderr);
        for worker in &workers {
            worker.more(BETWEEN).await.unwrap();
        }
        none_failed(workers).await;
        all_start_again(&mut cluster).await;
        let node = cluster.node(2).unwrap().address();
        let old = ada.offer(node, &cluster.share(&ada)).unwrap();
        assert!(old.code == 1 && old.stderr.contains("opens nothing now"), "{}", old.stderr);
        assert_eq!(
            third.offer(node, &cluster.share(&third)).unwrap().code,
            1,
            "a former custodian cannot offer a share"
        );
        for who in [&zoe, &ada] {
            assert_eq!(who.offer(node, &new(who)).unwrap().code, 0);
        }
        everything_is_there(&cluster, &sealed).await;
    });
}

#[test]
fn the_drill_holds() {
    alone(async { claviger_demo::drill::run().await.unwrap() });
}

/// Waits until a ceremony has accepted this many shares. Returns its host.
async fn has_come(cluster: &Cluster, shares: usize) -> u64 {
    let since = Instant::now();
    loop {
        for node in 1..=3 {
            let line = cluster.line(node, &cluster.operator).await.unwrap();
            let status = line.seal().get_seal_status(GetSealStatusRequest {}).await.unwrap().into_inner();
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
fn who_stays_brings_their_share_again_when_the_node_is_lost_that_had_it() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "stay").await.unwrap();
        all_start_again(&mut cluster).await;
        let addresses = [1, 2, 3].map(|n| cluster.node(n).unwrap().address());
        let [ada, ben, cleo] = [0, 1, 2].map(|n| cluster.custodians[n].clone());
        let stays = |who: &Custodian| who.begin_to_offer(&addresses, &cluster.share(who), &["--stay"]).unwrap();
        let mut staying = vec![stays(&ada)];
        has_come(&cluster, 1).await;
        staying.push(stays(&ben));
        let host = has_come(&cluster, 2).await;
        cluster.node_mut(host).unwrap().kill().unwrap();
        let left = addresses.iter().zip(1..).find(|(_, n)| *n != host).unwrap().0;
        let since = Instant::now();
        // Retry until the surviving nodes have elected a leader and reconnected.
        while cleo.offer(left, &cluster.share(&cleo)).unwrap().code != 0 {
            assert!(since.elapsed() < SETTLED_WITHIN);
        }
        for custodian in staying {
            let ended = Tool::ended(custodian).unwrap();
            assert_eq!(ended.code, 0, "{}", ended.stderr);
        }
        let open = cluster.status().await.unwrap().nodes.into_iter().filter(|node| node.reachable);
        assert!(open.clone().count() == 2 && open.clone().all(|node| node.state() == SealState::Open));
    });
}

#[test]
fn what_custodians_have_done_is_proven_to_whoever_knows_the_lineage() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "transcripts").await.unwrap();
        let tool = cluster.tool(&cluster.administrator);
        let status = tool.must(&["--output", "json", "operator", "status"]).unwrap().json().unwrap();
        let lineage = status["cluster"]["lineage"].as_str().unwrap().to_owned();
        let (one, two) = (cluster.folder.join("one.transcripts"), cluster.folder.join("two.transcripts"));
        let opened = |file: &Path| {
            tool.must(&["--output", "json", "operator", "transcript", "save", "--force", "--out", path(file)]).unwrap();
            let verify = ["--output", "json", "operator", "transcript", "verify", path(file), "--lineage", &lineage];
            let said = tool.must(&verify).unwrap().json().unwrap();
            let deeds = said["deeds"].as_array().unwrap();
            assert_eq!((&deeds[0]["deed"], deeds[0]["by"].as_array().unwrap().len()), (&"took_office".into(), 5));
            deeds[1..].to_vec()
        };
        // The transcript is stored shortly after the cluster has opened.
        let first = until_there_are(1, || opened(&one)).await;
        let came: Vec<String> = cluster.custodians[..3].iter().map(Custodian::uri).collect();
        assert_eq!((&first[0]["deed"], &first[0]["by"]), (&"opened".into(), &serde_json::json!(came)));
        let (ada, bad) = (&cluster.custodians[0], cluster.folder.join("made-up.share"));
        std::fs::write(&bad, made_up(ada, &cluster.share(ada)).unwrap()).unwrap();
        let verifies = |share: &Path, more: &[&str]| {
            tool.run(&[&["custodian", "verify", path(share), "--identity", path(&ada.private)], more].concat()).unwrap()
        };
        let by_chain = ["--transcripts", path(&one)];
        assert_eq!((verifies(&cluster.share(ada), &by_chain).code, verifies(&bad, &[]).code), (0, 0));
        let refused = verifies(&bad, &by_chain);
        assert!(
            refused.code == 1 && refused.stderr.contains("not a share that the cluster dealt"),
            "{}",
            refused.stderr
        );
        all_start_again(&mut cluster).await;
        cluster.open().await.unwrap();
        until_there_are(2, || opened(&two)).await;
        let whole = std::fs::read(&two).unwrap();
        // The file ends with the last host's signature, the length of the duties text, and that text.
        let signature = whole.len() - DUTIES.len() - 5;
        for (place, told) in
            [(signature, "its signatures are not valid"), (whole.len() - 1, "have not signed the duties")]
        {
            let mut bytes = whole.clone();
            bytes[place] ^= 1;
            std::fs::write(&two, bytes).unwrap();
            let changed = tool.run(&["operator", "transcript", "verify", path(&two)]).unwrap();
            assert!(changed.code == 1 && changed.stderr.contains(told), "{}", changed.stderr);
        }
        let other = "7".repeat(64);
        let other = tool.run(&["operator", "transcript", "verify", path(&one), "--lineage", &other]).unwrap();
        assert!(other.code == 1 && other.stderr.contains("another cluster"), "{}", other.stderr);
    });
}

/// Path and text of the `.seen` file, in which a custodian's tool records the cluster state that it last saw. `None`
/// until every node has reported its audit log.
fn remembered(who: &Custodian) -> Option<(PathBuf, String)> {
    let files = std::fs::read_dir(who.private.parent().unwrap()).unwrap().map(|file| file.unwrap().path());
    let begins = format!("{}.", path(&who.private));
    let seen = files.into_iter().find(|file| path(file).starts_with(&begins) && path(file).ends_with(".seen"))?;
    let text = std::fs::read_to_string(&seen).unwrap();
    (text.contains("pages = \"1:") && !text.contains(":0")).then_some((seen, text))
}

/// Edits the `.seen` file to claim longer audit logs than exist, so that the cluster appears rolled back.
fn remembers_more(who: &Custodian) {
    let (seen, text) = remembered(who).unwrap();
    let (before, pages) = text.split_once("pages = ").unwrap();
    std::fs::write(seen, format!("{before}pages = {}", pages.replace(':', ":9"))).unwrap();
}

#[test]
fn a_custodian_deals_with_no_cluster_that_has_gone_back_and_with_no_ceremony_but_the_one_they_name() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "gone-back").await.unwrap();
        let eve = cluster.custodians[4].clone();
        let share = cluster.share(&eve);
        let tool = cluster.tool(&eve.credentials);
        let rehearses = |more: &[&str]| {
            let words = ["custodian", "rehearse", path(&share), "--identity", path(&eve.private)];
            tool.run(&[&words, more].concat()).unwrap()
        };
        const PROVEN: &str = "claviger_share_proven_time_seconds{share=\"5\"}";
        assert_eq!(metric(&cluster, 1, PROVEN).unwrap(), Some(0.0));
        let since = Instant::now();
        while remembered(&eve).is_none() {
            assert!(since.elapsed() < SETTLED_WITHIN, "the cluster does not show all of its audit logs");
            assert_eq!(rehearses(&[]).code, 0);
        }
        while metric(&cluster, 1, PROVEN).unwrap() == Some(0.0) {
            assert!(since.elapsed() < SETTLED_WITHIN, "no metric says that the share was proven");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        remembers_more(&eve);
        let refused = rehearses(&[]);
        assert!(refused.code == 1 && refused.stderr.contains("older than when you last saw it"), "{}", refused.stderr);
        assert_eq!(rehearses(&["--rolled-back"]).code, 0);

        all_start_again(&mut cluster).await;
        remembers_more(&eve);
        let addresses = [1, 2, 3].map(|n| cluster.node(n).unwrap().address());
        let until_told = |more: &[&str], told: &str| {
            let since = Instant::now();
            loop {
                let ran = Tool::ended(eve.begin_to_offer(&addresses, &share, more).unwrap()).unwrap();
                if ran.stderr.contains(told) {
                    return assert_eq!(ran.code, 1);
                }
                // Retry until the nodes have elected a leader.
                assert!(ran.code != 0 && since.elapsed() < SETTLED_WITHIN, "{}{}", ran.text(), ran.stderr);
            }
        };
        until_told(&["--ceremony", &"0".repeat(32)], "there is no ceremony 000");
        until_told(&[], "older than when you last saw it");
        let brought = Tool::ended(eve.begin_to_offer(&addresses, &share, &["--rolled-back"]).unwrap()).unwrap();
        assert_eq!(brought.code, 0, "{}", brought.stderr);
    });
}

async fn until_there_are(count: usize, look: impl Fn() -> Vec<Value>) -> Vec<Value> {
    let started = Instant::now();
    loop {
        let found = look();
        if found.len() >= count {
            return found;
        }
        assert!(started.elapsed() < SETTLED_WITHIN, "{found:?}");
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

#[test]
fn a_call_waits_until_custodians_have_approved_it_and_is_carried_out_once() {
    alone(async {
        let cluster = Cluster::start_open(3, "approvals").await.unwrap();
        let administrator = cluster.tool(&cluster.administrator);
        let roles = ["--operation", "SetRole", "--operation", "DeleteRole"];
        let policy = [&["approval", "policy", "--approvals", "2"][..], &roles].concat();
        administrator.must(&policy).unwrap();
        let (ada, ben, cleo) = (&cluster.custodians[0], &cluster.custodians[1], &cluster.custodians[2]);
        let grant = ["role", "set", &uri("operator", "new"), "--kind", "operator"];
        let number = number_of(&administrator.run(&grant).unwrap()).unwrap();
        assert_eq!(number_of(&administrator.run(&grant).unwrap()).unwrap(), number, "nobody has approved it yet");
        approve(&cluster, ada, &number).unwrap();
        approve(&cluster, ada, &number).unwrap();
        assert_eq!(number_of(&administrator.run(&grant).unwrap()).unwrap(), number, "one person counts once");
        assert_eq!(approve(&cluster, ben, &number).unwrap().code, 0);
        let other = ["role", "set", &uri("operator", "other"), "--kind", "operator"];
        assert_ne!(number_of(&administrator.run(&other).unwrap()).unwrap(), number, "another call has no approvals");
        administrator.must(&["role", "get", &uri("operator", "other")]).unwrap_err();
        let shown = administrator.must(&["--output", "json", "approval", "show", &number]).unwrap().json().unwrap();
        assert_eq!(shown["verified"], serde_json::json!([ada.uri(), ben.uri()]));
        administrator.must(&grant).unwrap();
        administrator.must(&["role", "get", &uri("operator", "new")]).unwrap();
        assert_ne!(number_of(&administrator.run(&grant).unwrap()).unwrap(), number, "what was approved was used up");
        let listed = administrator.must(&["--output", "json", "approval", "list"]).unwrap().json().unwrap();
        let done = |one: &&Value| one["request"] == *number && one["approvals"].as_array().unwrap().len() == 2;
        assert!(listed["requests"].as_array().unwrap().iter().find(done).unwrap()["done_time"].is_string());

        // A custodian who is also an administrator cannot approve their own call.
        let both = ["role", "set", &cleo.uri(), "--kind", "administrator", "--kind", "custodian"];
        let number = number_of(&administrator.run(&both).unwrap()).unwrap();
        [ada, ben].iter().for_each(|who| assert_eq!(approve(&cluster, who, &number).unwrap().code, 0));
        administrator.must(&both).unwrap();
        let number = number_of(&cluster.tool(&cleo.credentials).run(&grant).unwrap()).unwrap();
        let own = approve(&cluster, cleo, &number).unwrap();
        assert!(own.code == 1 && own.stderr.contains("you cannot approve your own call"), "{}", own.stderr);

        // Lowering the number of approvals needs the custodians' approval; raising it does not.
        administrator.must(&[&["approval", "policy", "--approvals", "3"][..], &roles].concat()).unwrap();
        number_of(&administrator.run(&policy).unwrap()).unwrap();
        let number = number_of(&administrator.run(&["approval", "policy", "--none"]).unwrap()).unwrap();
        cluster.tool(&ben.credentials).must(&["approval", "withdraw", &number]).unwrap();
        let gone = cluster.tool(&ben.credentials).run(&["approval", "show", &number]).unwrap();
        assert!(gone.stderr.contains("no call waits"), "{}", gone.stderr);
    });
}
