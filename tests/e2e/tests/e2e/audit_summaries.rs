//! The commands that read a long audit log of a real node give the same answers with intact, changed and missing summaries.

use crate::console::ConsoleProcess;
use claviger_harness::audit_log::{
    LogFiller, audit_log_files, summary_of, verify_audit_log_of_node, wait_for_summaries,
};
use claviger_harness::browser::wait_until;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::block_on_test_with_timeout;
use claviger_harness::pki::identity_uri;
use claviger_proto::v1;
use serde_json::Value;

/// A little more than one file of 64 MiB holds.
const RECORDS: u64 = 280_000;

#[test]
#[ignore = "needs Chromium: make test-external"]
fn answers_do_not_depend_on_summaries_and_the_node_rebuilds_them() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(1, "long-log").await.unwrap();
        let rounds = LogFiller::create_keys(&cluster).await.unwrap().fill_to(RECORDS).await.unwrap() / 10_000;
        let data = cluster.node(1).unwrap().settings.data.clone();
        wait_for_summaries(&data).await.unwrap();
        let summary = audit_log_files(&data).unwrap().iter().map(|file| summary_of(file)).find(|file| file.exists());
        let (summary, auditor) = (summary.expect("the log has a finished file"), cluster.cli_as(&cluster.auditor));
        let (intact, service) = (std::fs::read(&summary).unwrap(), identity_uri("service", "billing"));
        let json = |line: &str| -> Vec<Value> {
            let text = auditor.must(&line.split(' ').chain(["--output", "json"]).collect::<Vec<_>>()).unwrap().text();
            serde_json::Deserializer::from_str(&text).into_iter().map(Result::unwrap).collect()
        };
        let searches = [
            format!("audit search --by key --caller {service}"),
            format!("audit search --by key --caller {service} --tenant default"),
            "audit search --key rare --refused".into(),
            "audit search --key k7 --operation encrypt".into(),
            "audit search --rights".into(),
        ];
        let answers = searches.each_ref().map(|search| json(search));
        let evenly_used = |rows: &Vec<Value>| {
            rows.iter().filter(|row| row["calls"] == rounds * 100 && row["key"] != "").count() as u64
        };
        assert_eq!([evenly_used(&answers[0]), evenly_used(&answers[1])], [LogFiller::KEYS; 2]);
        assert_eq!([answers[2].len() as u64, answers[3].len() as u64], [rounds, rounds * 100]);
        let report = json("report")[0].to_string();
        assert!(report.contains(&format!("The logs hold {rounds} refused calls")), "{report}");
        let newest = json(&format!(
            "audit search --operation encrypt --since {}",
            answers[3][answers[3].len() - 5]["time"].as_str().unwrap()
        ));
        assert_console_shows_newest_records_and_total(&cluster, rounds * 10_001, &newest);

        let is_intact = || std::fs::read(&summary).is_ok_and(|now| now == intact);
        for (search, answer) in searches.iter().zip(&answers) {
            // The length stays, and each section is changed.
            let changed = Vec::from_iter(intact.iter().enumerate().map(|(at, byte)| byte ^ u8::from(at > 400)));
            std::fs::write(&summary, changed).unwrap();
            assert!(json(search) == *answer, "{search}");
            wait_until("the summary is rebuilt", is_intact).unwrap();
        }
        cluster.node(1).unwrap().wait_for_log("a summary of the audit log is damaged", searches.len()).await.unwrap();
        cluster.node_mut(1).unwrap().kill().unwrap();
        assert!(verify_audit_log_of_node(&cluster, 1).unwrap() > RECORDS);
        std::fs::remove_file(&summary).unwrap();
        cluster.start_stopped_node(1).await.unwrap();
        wait_until("a sealed node builds the summary", is_intact).unwrap();
    });
}

/// `records` are the last 400 encryptions, or a few more.
fn assert_console_shows_newest_records_and_total(cluster: &ProcessCluster, calls: u64, records: &[Value]) {
    let console = ConsoleProcess::start(&cluster.folder, &cluster.cli_as(&cluster.auditor));
    let browser = console.open_in_new_browser(&cluster.folder, true);
    browser.wait_for_text("Audit").unwrap();
    browser.evaluate_javascript("location.href = 'audit?operation=encrypt'").unwrap();
    let page = browser.wait_for_text("Earlier records").unwrap();
    assert!(page.replace(',', "").contains(&format!("Calls: {calls}\n")) && !page.contains("incomplete"), "{page}");
    let is_shown = |record: &Value| page.contains(&format!("record {}", record["number"]));
    assert!(records[records.len() - 200..].iter().all(is_shown), "{page}");
    assert!(page.matches("node 1, record ").count() < 2_000, "{page}");
}

#[test]
fn bulk_search_returns_the_same_records_as_a_plain_search() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "bulk-search").await.unwrap();
        LogFiller::create_keys(&cluster).await.unwrap().fill_to(15_000).await.unwrap();
        let (name, service) = (LogFiller::key_name(0), cluster.connect(1, &cluster.service).await.unwrap());
        for (id, rotates) in [("one", false), ("two", true), ("three", false), ("", false)] {
            let mut request = tonic::Request::new(v1::EncryptRequest { name: name.clone(), ..Default::default() });
            request.metadata_mut().insert("x-request-id", id.parse().unwrap());
            service.crypto().encrypt(request).await.unwrap();
            if rotates {
                cluster.cli_as(&cluster.administrator).must(&["key", "rotate", "k0"]).unwrap();
            }
        }
        let client = claviger_harness::load::new_client(&cluster, &cluster.auditor).unwrap();
        let mut search = v1::AuditSearch { operations: vec!["Encrypt".into()], ..Default::default() };
        let (mut found, mut calls) = ([Vec::new(), Vec::new()], [0, 0]);
        for (mode, records) in found.iter_mut().enumerate() {
            while calls[mode] == 0 || !search.page_token.is_empty() {
                let (page, searched) = match mode {
                    0 => client.search_audit(search.clone()).await.unwrap(),
                    _ => client
                        .search_audit_in_bulk(search.clone(), None)
                        .await
                        .map(|(page, end)| (page.collect(), end))
                        .unwrap(),
                };
                records.extend(page);
                (search.page_token, calls[mode]) = (searched.unwrap().next_page_token, calls[mode] + 1);
            }
        }
        assert!(found[0] == found[1] && found[0].len() > 20_000);
        assert!(calls[1] * 5 < calls[0], "{calls:?}");
    });
}
