//! The audit feed of a real cluster, with rsyslog as `docs/audit-feed.md` configures it; and the records of one tenant.

use claviger_harness::browser::wait_until;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::disk::{SmallDisk, try_mount};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::folder::Folder;
use claviger_harness::load::{new_client, new_client_for_nodes, spawn_encrypt_worker};
use claviger_harness::node::ListenAddresses;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::{Process, send_signal};
use claviger_harness::tool::{Tool, binary};
use rustix::process::Signal;
use serde_json::Value;
use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;

const MANUAL: &str = include_str!("../../../../docs/audit-feed.md");
const FILE_OUTPUT: &str = r#"type="omfile" file="/var/log/claviger-collected.jsonl""#;
const FEED: [&str; 6] = ["audit", "tail", "--cursor", "cursor", "--out", "audit.jsonl"];

fn start_following(folder: &Folder, name: &str, reader: &Tool, args: &[&str]) -> Process {
    let mut command = Command::new(binary("claviger").unwrap());
    reader.apply_env_to(command.current_dir(folder.path()).args(args).arg("--follow"));
    Process::start(folder, name, &mut command).unwrap()
}

/// Starts rsyslogd with the manual's configuration, and with all its files in the folder. `output` takes the place of the manual's.
fn start_rsyslog(folder: &Folder, output: &str) -> Process {
    let (config, _) = MANUAL.split_once("```rsyslog\n").unwrap().1.split_once("```").unwrap();
    let home = path(folder.path());
    assert!(config.contains(FILE_OUTPUT));
    let config = config.replace(FILE_OUTPUT, output).replace("/var/log/claviger-audit", home).replace("/var/log", home);
    fs::create_dir_all(folder.join("spool")).unwrap();
    fs::write(folder.join("rsyslog.conf"), format!("global(workDirectory=\"{home}/spool\")\n{config}")).unwrap();
    // `.ci/setup` unpacks it there, unless the host has one.
    let tools = binary("claviger").unwrap().with_file_name("../tools");
    let mut command = Command::new("rsyslogd");
    if tools.join("rsyslogd").exists() {
        command = Command::new(tools.join("rsyslogd"));
        command.arg("-M").arg(tools.join("rsyslog-modules/"));
    }
    command.args(["-n", "-iNONE", "-f"]).arg(folder.join("rsyslog.conf"));
    Process::start(folder, "rsyslog", &mut command).unwrap()
}

fn read_text(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_default()
}

/// The records in whole lines, by node and number. Panics if two different records have the same number.
fn parse_records(text: &str) -> BTreeMap<(u64, u64), Value> {
    let mut records = BTreeMap::new();
    for record in text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok()) {
        let id = (record["node"].as_u64().unwrap(), record["number"].as_u64().unwrap());
        let first: &Value = records.entry(id).or_insert_with(|| record.clone());
        assert_eq!((&first["time"], &first["operation"]), (&record["time"], &record["operation"]), "{id:?}");
    }
    records
}

/// Waits until the file has every record that these nodes have written so far.
async fn wait_for_all_records(cluster: &ProcessCluster, nodes: &[u64], file: &Path) {
    for node in nodes {
        let last = new_client_for_nodes(cluster, &[*node], &cluster.auditor).unwrap().audit_head().await.unwrap().pages;
        wait_until(&format!("{} has records 1 to {last} of node {node}", file.display()), || {
            parse_records(&read_text(file)).range((*node, 1)..=(*node, last)).count() as u64 == last
        })
        .unwrap();
    }
}

#[test]
#[ignore = "needs rsyslog: make test-external"]
fn rsyslog_gets_every_record_across_kills_of_a_node_and_of_the_feed() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "audit-feed").await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let (auditor, collected) = (cluster.cli_as(&cluster.auditor), cluster.folder.join("claviger-collected.jsonl"));
        let mut rsyslog = start_rsyslog(&cluster.folder, FILE_OUTPUT);
        let mut feed = start_following(&cluster.folder, "feed", &auditor, &FEED);
        let mut screen = start_following(&cluster.folder, "screen", &auditor, &["--output", "json", "audit", "tail"]);
        wait_for_all_records(&cluster, &[1, 2, 3], &collected).await;

        let client = new_client_for_nodes(&cluster, &[2], &cluster.service).unwrap();
        let load = spawn_encrypt_worker(client, TEST_KEY, &cluster.folder.join("journal")).unwrap();
        load.wait_for_more_successes(100).await.unwrap();
        feed.kill().unwrap();
        load.wait_for_more_successes(50).await.unwrap();
        // What a kill in the middle of a write leaves.
        let mut out = fs::File::options().append(true).open(cluster.folder.join("audit.jsonl")).unwrap();
        out.write_all(b"{\"address\":\"127.").unwrap();
        let mut feed = start_following(&cluster.folder, "feed", &auditor, &FEED);
        load.wait_for_more_successes(100).await.unwrap();
        cluster.node_mut(2).unwrap().kill().unwrap();
        wait_for_all_records(&cluster, &[1, 3], &collected).await;

        cluster.start_stopped_node(2).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        load.wait_for_more_successes(20).await.unwrap();
        let answered = load.success_count();
        load.stop_and_get_journal_path().await.unwrap();
        wait_for_all_records(&cluster, &[1, 2, 3], &collected).await;
        let records = parse_records(&read_text(&collected));
        let uses: Vec<&Value> =
            records.values().filter(|record| record["operation"] == "Encrypt" && record["outcome"] == "ok").collect();
        assert!(uses.iter().map(|record| record["count"].as_u64().unwrap()).sum::<u64>() >= answered);
        assert!(uses.iter().all(|record| record["resource_name"] == TEST_KEY && record["address"] == "127.0.0.1"));

        let head = new_client(&cluster, &cluster.auditor).unwrap().each()[1].1.audit_head().await.unwrap().pages;
        wait_until("the screen has caught up", || parse_records(&read_text(screen.log())).contains_key(&(2, head)))
            .unwrap();
        let shown = read_text(screen.log());
        let once = parse_records(&shown);
        assert_eq!(once.len(), shown.matches("}\n").count(), "a record was shown twice");
        assert!([1, 3].iter().all(|node| once.keys().any(|(shown, _)| shown == node)));
        for process in [&mut feed, &mut screen, &mut rsyslog] {
            assert_eq!(process.exit_status().unwrap(), None, "{}", read_text(process.log()));
            process.kill().unwrap();
        }

        let one = cluster.cli_at_node_as(1, &cluster.auditor).unwrap().in_folder(cluster.folder.path());
        let partial = one.run(&FEED).unwrap();
        assert!(
            partial.code == 1 && partial.stderr.contains("records of nodes 2 and 3 are missing"),
            "{}",
            partial.stderr
        );
    });
}

#[test]
#[ignore = "needs rsyslog: make test-external"]
fn rsyslog_loses_nothing_while_the_siem_is_down_or_while_it_is_stopped() {
    let folder = Folder::new("audit-siem").unwrap();
    let address = ListenAddresses::on_free_ports().unwrap().callers;
    let output = format!(r#"type="omfwd" target="127.0.0.1" port="{}" protocol="tcp""#, address.port());
    // rsyslog tells files apart by their first 512 bytes.
    let line = |name: &str| format!("{name}{}", "-".repeat(600));
    let write = |name: &str| fs::write(folder.join("audit.jsonl"), line(name) + "\n").unwrap();
    let rotate = |to: &str| fs::rename(folder.join("audit.jsonl"), folder.join(to)).unwrap();

    write("while the SIEM is down");
    let mut rsyslog = start_rsyslog(&folder, &output);
    wait_until("rsyslog has tried to send", || read_text(rsyslog.log()).contains("cannot connect")).unwrap();
    rsyslog.stop(SETTLED_WITHIN).unwrap();
    // Only rsyslog's queue has this line now.
    rotate("deleted");
    write("before a rotation");
    rotate("audit.jsonl.1");
    write("after a rotation");

    let siem = TcpListener::bind(address).unwrap();
    siem.set_nonblocking(true).unwrap();
    let (mut rsyslog, mut connection) = (start_rsyslog(&folder, &output), None);
    wait_until("rsyslog connects", || siem.accept().map(|(stream, _)| connection = Some(stream)).is_ok()).unwrap();
    let connection = connection.unwrap();
    connection.set_read_timeout(Some(SETTLED_WITHIN)).unwrap();
    let mut missing = ["while the SIEM is down", "before a rotation", "after a rotation"].map(line).to_vec();
    let mut lines = BufReader::new(connection).lines();
    while !missing.is_empty() {
        let arrived = lines.next().and_then(Result::ok).unwrap_or_else(|| panic!("lost: {missing:?}"));
        missing.retain(|line| *line != arrived);
    }
    rsyslog.kill().unwrap();
}

#[test]
fn feed_stops_loudly_and_loses_nothing() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "audit-feed-stops").await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        let (cursor, out) = (cluster.folder.join("cursor"), cluster.folder.join("audit.jsonl"));
        let (siem, uri) = (cluster.callers.issue("service", "siem").unwrap(), identity_uri("service", "siem"));
        let (administrator, siem) = (cluster.cli_as(&cluster.administrator), cluster.cli_as(&siem));
        let auditor = cluster.cli_as(&cluster.auditor).in_folder(cluster.folder.path());
        let assert_refused = |args: &[&str], message: &str| {
            let result = auditor.run(args).unwrap();
            assert!(result.code == 1 && result.stderr.contains(message), "{}", result.stderr);
        };
        administrator.must(&["role", "grant", &uri, "auditor"]).unwrap();
        let mut feed = start_following(&cluster.folder, "feed", &siem, &FEED);
        wait_until("the feed has saved its cursor", || cursor.exists()).unwrap();
        // The exit status below shows that the signal has not ended the feed.
        send_signal(feed.pid(), Signal::HUP).unwrap();
        assert_refused(&FEED, "cursor: another `claviger audit tail` is using this file");
        administrator.must(&["role", "revoke", &uri, "auditor"]).unwrap();
        assert_eq!(feed.wait(SETTLED_WITHIN).unwrap().code(), Some(1));
        assert!(!read_text(&out).contains("took auditor"), "a record came after the revocation");

        let saved = read_text(&cursor);
        let mut changed: Value = serde_json::from_str(&saved).unwrap();
        let mut bytes = hex::decode(changed["nodes"]["1"].as_str().unwrap()).unwrap();
        bytes[17] ^= 1;
        changed["nodes"]["1"] = hex::encode(bytes).into();
        fs::write(&cursor, changed.to_string()).unwrap();
        assert_refused(&FEED, "cursor: the cursor of node 1 was refused");
        fs::write(&cursor, &saved).unwrap();
        assert_refused(&[&FEED[..], &["--tenant", "shop"]].concat(), "is a cursor for the whole log");
        if let Some(disk) = SmallDisk::mount_if_permitted(&cluster.folder, 4).unwrap() {
            disk.fill().unwrap();
            assert_refused(&[&FEED[..5], &[path(&disk.path().join("full"))]].concat(), "No space left");
        }
        let (mounted, written) = (cluster.folder.join("mounts/cursor"), read_text(&out));
        fs::write(&mounted, "").unwrap();
        if try_mount(&["--bind", path(&cursor), path(&mounted)]) {
            assert_refused(&["audit", "tail", "--cursor", path(&mounted), "--out", path(&out)], "mount the directory");
        }
        assert_eq!((read_text(&cursor), read_text(&out)), (saved, written));

        auditor.must(&FEED).unwrap();
        let records = parse_records(&read_text(&out));
        assert!(records.keys().map(|(_, number)| *number).eq(1..=read_text(&out).lines().count() as u64));
        assert!(records.values().any(|record| record["destination_name"] == "took auditor"));
    });
}

#[test]
fn tenant_administrator_reads_one_tenant_and_an_auditor_all() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "audit-tenant").await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        let administrator = cluster.cli_as(&cluster.administrator);
        let (tina, billing) = (identity_uri("operator", "tina"), identity_uri("service", "billing"));
        administrator.must(&["role", "grant", &tina, "--tenant", "shop", "*=administer"]).unwrap();
        administrator.must(&["role", "grant", &billing, "--tenant", "shop", "orders=encrypt"]).unwrap();
        for key in ["tenants/shop/keys/orders", TEST_KEY] {
            ensure_key(&cluster, key).await.unwrap();
            encrypt_as_service(&cluster, 1, key, b"in confidence").await.unwrap();
        }
        let tina = cluster.cli_as(&cluster.callers.issue("operator", "tina").unwrap()).with("CLAVIGER_TENANT", "shop");
        let auditor = cluster.cli_as(&cluster.auditor).with("CLAVIGER_TENANT", "shop");
        let tenants_shown = |reader: &Tool, args: &[&str]| {
            let text = reader.must(&[&["audit"], args].concat()).unwrap().text();
            (text.contains("tenants/shop/keys/orders"), text.contains("tenants/default"))
        };
        for args in [&["search"][..], &["search", "--operation", "encrypt", "--by", "key"], &["tail", "--last", "200"]]
        {
            assert_eq!(tenants_shown(&tina, args), (true, false), "{args:?}");
            assert_eq!(tenants_shown(&auditor, args), (true, true), "{args:?}");
            assert_eq!(tenants_shown(&auditor, &[args, &["--tenant", "shop"]].concat()), (true, false), "{args:?}");
        }
        let rights = tina.must(&["audit", "search", "--rights", "--key", "orders"]).unwrap().text();
        assert!(rights.contains("gave encrypt tenants/shop/keys/orders"), "{rights}");
        for other in [["--tenant", "default"], ["--key", TEST_KEY]] {
            let result = tina.run(&[&["audit", "search"], &other[..]].concat()).unwrap();
            assert!(result.code == 1 && result.stderr.contains("denied"), "{}", result.stderr);
        }
    });
}
