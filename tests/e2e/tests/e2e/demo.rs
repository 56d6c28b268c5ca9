//! Checks the demo's claims independently. The demo's report only says where to look: this test finds the processes,
//! queries the nodes, kills a leader by process id, and computes the gaps from the clients' journals.

use claviger_client::{Client, Config, Files};
use claviger_demo::demo::report::DemoReport;
use claviger_harness::connection::NodeConnection;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::load::{self, LoadWorker};
use claviger_harness::pki::{TestCredentials, identity_uri};
use claviger_harness::process::send_signal;
use claviger_harness::tool::binary;
use claviger_proto::v1::{CreateKeyRequest, GetClusterStatusRequest, GetClusterStatusResponse, SealState};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

const WITHIN: Duration = Duration::from_secs(20);
const LONGEST_GAP_MS: f64 = 15_000.0;

/// The cluster that the demo left running. Dropping it kills the nodes and removes the demo's files.
struct DemoCluster {
    home: TempDir,
    folder: PathBuf,
    addresses: BTreeMap<u64, SocketAddrV4>,
    processes: BTreeMap<u64, u32>,
}

impl Drop for DemoCluster {
    fn drop(&mut self) {
        for pid in find_node_pids(self.home.path()).into_values() {
            send_signal(pid, Signal::KILL).ok();
        }
    }
}

impl DemoCluster {
    fn credentials(&self, kind: &str, name: &str) -> TestCredentials {
        let file = |end: &str| self.folder.join(format!("ca-callers/{kind}-{name}.{end}"));
        TestCredentials { cert: file("crt"), key: file("key") }
    }

    fn ca_path(&self) -> PathBuf {
        self.folder.join("ca-callers/ca.crt")
    }

    fn client(&self, who: TestCredentials) -> Client {
        let addresses: Vec<_> = self.addresses.values().map(ToString::to_string).collect();
        let files = Files { ca: self.ca_path(), cert: who.cert, key: who.key };
        Client::new(&Config::new(addresses.join(",").parse().unwrap(), files)).unwrap()
    }

    async fn status(&self, node: u64) -> Option<GetClusterStatusResponse> {
        let who = self.credentials("operator", "olga");
        let connection = NodeConnection::open(self.addresses[&node], &self.ca_path(), Some(&who)).await.ok()?;
        Some(connection.cluster().get_cluster_status(GetClusterStatusRequest {}).await.ok()?.into_inner())
    }

    /// Leader and term, once all these nodes agree on a leader among them.
    async fn wait_for_agreed_leader(&self, nodes: &[u64]) -> (u64, u64) {
        let started = Instant::now();
        while started.elapsed() < WITHIN {
            let mut views = Vec::new();
            for node in nodes {
                views.extend(self.status(*node).await.map(|s| (s.leader, s.term)));
            }
            if views.len() == nodes.len() && nodes.contains(&views[0].0) && views.iter().all(|s| *s == views[0]) {
                return views[0];
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        panic!("the nodes {nodes:?} do not agree on a leader");
    }
}

/// Whether that process is a clavigerd whose configuration lies in that folder.
fn is_node_in_folder(pid: u32, folder: &Path) -> bool {
    let read = |what: &str| std::fs::read(format!("/proc/{pid}/{what}")).unwrap_or_default();
    let cmdline = String::from_utf8_lossy(&read("cmdline")).into_owned();
    cmdline.contains("clavigerd") && cmdline.contains(&*folder.to_string_lossy())
}

/// Every clavigerd on this machine whose configuration lies in that folder, by its node's number.
fn find_node_pids(folder: &Path) -> BTreeMap<u64, u32> {
    let pids = std::fs::read_dir("/proc").unwrap().filter_map(|e| e.ok()?.file_name().to_str()?.parse::<u32>().ok());
    let node = |pid: u32| {
        let cmdline = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
        let cmdline = String::from_utf8_lossy(&cmdline).into_owned();
        let (_, rest) = cmdline.split_once("/node-")?;
        Some((rest.split('/').next()?.parse().ok()?, pid))
    };
    pids.filter(|pid| is_node_in_folder(*pid, folder)).filter_map(node).collect()
}

/// Reads a node's client address from its configuration file.
fn read_client_address(folder: &Path, node: u64) -> SocketAddrV4 {
    let text = std::fs::read_to_string(folder.join(format!("node-{node}/clavigerd.toml"))).unwrap();
    let line = text.lines().find_map(|l| l.strip_prefix("clients = ")).unwrap();
    line.trim_matches('"').parse().unwrap()
}

/// Runs the demo in a temporary folder, so that its leftovers can be found even if it fails.
fn run_demo_and_keep_cluster() -> (DemoReport, DemoCluster) {
    let home = tempfile::tempdir().unwrap();
    let mut cluster =
        DemoCluster { home, folder: PathBuf::new(), addresses: BTreeMap::new(), processes: BTreeMap::new() };
    let mut demo = Command::new(binary("claviger-demo").unwrap());
    let home = cluster.home.path();
    let out = demo.env("KEEP", "1").env("CARGO_TARGET_DIR", home).env("TMPDIR", home).output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(out.status.success(), "the demo failed: {stdout}\n{}", String::from_utf8_lossy(&out.stderr));
    let written = std::fs::read(home.join("demo.json")).unwrap();
    let report: DemoReport = serde_json::from_slice(&written).unwrap();
    cluster.folder = report.folder.clone();
    cluster.processes = find_node_pids(&cluster.folder);
    cluster.addresses =
        cluster.processes.keys().map(|node| (*node, read_client_address(&cluster.folder, *node))).collect();
    (report, cluster)
}

/// Time and key name of each successful attempt in a journal. Parses it without the harness's types.
fn read_journal_successes(journal: &Path) -> Vec<(u64, String)> {
    let text = std::fs::read_to_string(journal).unwrap();
    let lines = text.lines().map(|l| serde_json::from_str::<serde_json::Value>(l).unwrap());
    let good = lines.filter(|l| l["ok"].as_bool().unwrap());
    good.map(|l| (l["answered_us"].as_u64().unwrap(), l["what"].as_str().unwrap().to_owned())).collect()
}

/// The longest gap between two successes that ends after the kill, in milliseconds.
fn longest_success_gap_after_kill_ms(journal: &Path, killed_us: u64) -> f64 {
    let times: Vec<u64> = read_journal_successes(journal).into_iter().map(|(at, _)| at).collect();
    assert!(times.iter().any(|t| *t < killed_us), "no success before the kill");
    let mut longest = None;
    for (earlier, later) in times.iter().zip(&times[1..]) {
        if *later > killed_us {
            longest = longest.max(Some(later - earlier));
        }
    }
    longest.expect("no success after the kill") as f64 / 1000.0
}

#[test]
fn demo_claims_are_confirmed_independently() {
    block_on_test_with_timeout(async {
        let (report, mut cluster) = run_demo_and_keep_cluster();
        assert_report_matches_cluster(&report, &cluster).await;
        kill_leader_and_assert_failover(&mut cluster).await;
        let (folder, pids) = (cluster.folder.clone(), cluster.processes.clone());
        drop(cluster);
        assert!(!folder.exists());
        // A killed process ends only when it next gets a processor.
        let killed_at = Instant::now();
        while !find_node_pids(&folder).is_empty() {
            assert!(killed_at.elapsed() < WITHIN, "something of {pids:?} still runs");
            tokio::time::sleep(claviger_harness::process::LOOK_EVERY).await;
        }
    });
}

/// A demo whose nodes do not work ends with a non-zero status, says at which step, and leaves nothing behind.
#[test]
fn failed_demo_names_its_step_and_cleans_up() {
    let home = tempfile::tempdir().unwrap();
    let beside = |name: &str| home.path().join(name);
    for name in ["claviger-demo", "claviger"] {
        std::fs::copy(binary(name).unwrap(), beside(name)).unwrap();
    }
    std::fs::write(beside("clavigerd"), "#!/bin/sh\nexit 1\n").unwrap();
    std::fs::set_permissions(beside("clavigerd"), PermissionsExt::from_mode(0o755)).unwrap();
    std::fs::create_dir(beside("tmp")).unwrap();
    let mut demo = Command::new(beside("claviger-demo"));
    let out =
        demo.env("CARGO_TARGET_DIR", home.path()).env("TMPDIR", beside("tmp")).env_remove("KEEP").output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout).into_owned();
    assert_eq!(out.status.code(), Some(1), "{stdout}");
    assert!(stdout.contains("FAILED at step 1"), "{stdout}");
    assert!(!beside("demo.json").exists(), "a failed demo writes no report");
    assert_eq!(std::fs::read_dir(beside("tmp")).unwrap().count(), 0, "something is left");
}

async fn assert_report_matches_cluster(report: &DemoReport, cluster: &DemoCluster) {
    assert_eq!(cluster.processes.len(), 3, "three processes run: {:?}", cluster.processes);
    for node in &report.nodes {
        assert_eq!(cluster.processes.get(&node.id), Some(&node.pid), "node {}", node.id);
        assert_eq!(cluster.addresses[&node.id].to_string(), node.address);
    }
    let killed = &report.killed;
    assert!(!is_node_in_folder(killed.pid, &cluster.folder), "the killed process runs");
    assert_ne!(cluster.processes[&killed.node], killed.pid, "the killed node has another process now");
    assert_eq!((report.before.node, report.before.node != report.after.node), (killed.node, true));
    let (_, term) = cluster.wait_for_agreed_leader(&[1, 2, 3]).await;
    assert!(report.before.term < report.after.term && report.after.term <= term, "terms only rise");
    for (journal, reported) in
        [(&report.gaps.encrypt_journal, report.gaps.encrypt_ms), (&report.gaps.create_journal, report.gaps.create_ms)]
    {
        let ours = longest_success_gap_after_kill_ms(journal, killed.at_us);
        assert!((ours - reported).abs() < 0.01 && ours < LONGEST_GAP_MS, "reported {reported} ms, found {ours} ms");
    }
    assert_acknowledged_keys_exist(cluster, &report.gaps.create_journal).await;
}

/// Asserts that every key whose creation the journal records as acknowledged can be read.
async fn assert_acknowledged_keys_exist(cluster: &DemoCluster, journal: &Path) {
    let admin = cluster.client(cluster.credentials("operator", "root"));
    let acknowledged = read_journal_successes(journal);
    assert!(!acknowledged.is_empty());
    for (_, name) in acknowledged {
        admin.get_key(&name).await.unwrap_or_else(|e| panic!("{name} was acknowledged and is lost: {e}"));
    }
}

async fn kill_leader_and_assert_failover(cluster: &mut DemoCluster) {
    let all = [1, 2, 3];
    let (leader, term) = cluster.wait_for_agreed_leader(&all).await;
    let (encrypting, creating) = start_encrypt_and_create_workers(cluster).await;
    encrypting.wait_for_more_successes(20).await.unwrap();
    creating.wait_for_more_successes(20).await.unwrap();

    let at_us = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_micros()).unwrap();
    let pid = cluster.processes.remove(&leader).unwrap();
    assert!(is_node_in_folder(pid, &cluster.folder));
    send_signal(pid, Signal::KILL).unwrap();

    let survivors: Vec<u64> = all.into_iter().filter(|n| *n != leader).collect();
    let (next, next_term) = cluster.wait_for_agreed_leader(&survivors).await;
    assert!(next != leader && next_term > term, "leader {leader} of term {term}, then {next} of {next_term}");
    encrypting.wait_for_more_successes(20).await.unwrap();
    creating.wait_for_more_successes(20).await.unwrap();
    let (encrypted, created) =
        (encrypting.stop_and_get_journal_path().await.unwrap(), creating.stop_and_get_journal_path().await.unwrap());
    for journal in [&encrypted, &created] {
        let gap = longest_success_gap_after_kill_ms(journal, at_us);
        assert!(gap < LONGEST_GAP_MS, "{}: {gap} ms without a success", journal.display());
    }
    assert_acknowledged_keys_exist(cluster, &created).await;
    for node in survivors {
        let status = cluster.status(node).await.unwrap();
        let own = status.nodes.iter().find(|n| n.node == node).unwrap();
        assert_eq!((own.state(), Some(&own.pid)), (SealState::Open, cluster.processes.get(&node)));
    }
}

async fn start_encrypt_and_create_workers(cluster: &DemoCluster) -> (LoadWorker, LoadWorker) {
    const KEY: &str = "tenants/default/keys/outside";
    let admin = cluster.client(cluster.credentials("operator", "root"));
    admin.create_key(CreateKeyRequest { name: KEY.into(), ..Default::default() }).await.unwrap();
    let service = cluster.client(cluster.credentials("service", "billing"));
    assert_eq!(service.identity(), identity_uri("service", "billing"));
    let journal = |name| cluster.folder.join(format!("logs/outside-{name}.jsonl"));
    let encrypting = load::spawn_encrypt_worker(service, KEY, &journal("encrypting")).unwrap();
    let creating = load::spawn_create_key_worker(admin, "tenants/default/keys/outside-", &journal("creating")).unwrap();
    (encrypting, creating)
}
