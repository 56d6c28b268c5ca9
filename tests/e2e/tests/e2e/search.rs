//! Searches in the audit logs of a real cluster, and granting and revoking single rights.

use claviger_harness::cluster::Cluster;
use claviger_harness::pki::uri;
use claviger_harness::stage::{alone, create, encrypt};
use claviger_harness::tool::Tool;
use serde_json::Value;
use std::collections::BTreeSet;

const KEY: &str = "tenants/default/keys/invoices";

/// Runs `audit search`, and asserts the exit status `code`. Returns the JSON records and the standard error.
fn search(tool: &Tool, words: &[&str], code: i32) -> (Vec<Value>, String) {
    let ran = tool.run(&[&["--output", "json", "audit", "search"], words].concat()).unwrap();
    assert_eq!(ran.code, code, "{}", ran.stderr);
    (ran.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect(), ran.stderr)
}

fn nodes(records: &[Value]) -> BTreeSet<u64> {
    records.iter().map(|record| record["node"].as_u64().unwrap()).collect()
}

#[test]
fn a_search_asks_all_nodes_and_names_the_one_that_is_away() {
    alone(async {
        let mut cluster = Cluster::start_open(3, "audit-search").await.unwrap();
        create(&cluster, KEY).await.unwrap();
        for node in [3, 1, 2] {
            encrypt(&cluster, node, KEY, b"in confidence").await.unwrap();
        }
        let auditor = cluster.tool(&cluster.auditor);
        let uses = ["--key", "invoices", "--operation", "encrypt"];
        let (records, said) = search(&auditor, &uses, 0);
        let order: Vec<_> = records.iter().map(|record| record["node"].as_u64().unwrap()).collect();
        assert_eq!(order, [3, 1, 2], "in the order of time");
        let is_told = |record: &Value| record["resource_name"] == KEY && record["caller"] == uri("service", "billing");
        assert!(records.iter().all(is_told), "{records:?}");
        assert!(said.contains("found 3 of") && said.contains("nodes 1, 2 and 3"), "{said}");

        let (nothing, said) = search(&auditor, &["--key", "other", "--operation", "encrypt"], 0);
        assert!(
            nothing.is_empty() && said.contains("found 0 of") && said.contains("tenants/default/keys/other"),
            "{said}"
        );
        let one = cluster.tool_at(1, &cluster.auditor).unwrap();
        assert!(search(&one, &uses, 1).1.contains("records of nodes 2 and 3 are missing"));

        cluster.node_mut(2).unwrap().kill().unwrap();
        let (records, said) = search(&auditor, &uses, 1);
        assert_eq!(nodes(&records), BTreeSet::from([1, 3]));
        assert!(said.contains("incomplete: records of node 2 are missing"), "{said}");
        let csv = auditor.run(&[&["--output", "csv", "audit", "search"], &uses[..]].concat()).unwrap().text();
        assert!(csv.starts_with("time,node,") && csv.lines().count() == 3, "{csv}");
        let refused = auditor.run(&["--output", "csv", "role", "list"]).unwrap();
        assert!(refused.code == 1 && refused.stderr.contains("audit search"), "{}", refused.stderr);

        // The removed node's address stays in the auditor's address list.
        cluster.tool(&cluster.administrator).must(&["operator", "remove", "2"]).unwrap();
        let (records, said) = search(&auditor, &uses, 0);
        assert!(nodes(&records) == BTreeSet::from([1, 3]) && said.contains("node 2 left the cluster"), "{said}");
    });
}

#[test]
fn single_rights_are_given_and_taken_and_a_custodian_stays_one() {
    alone(async {
        let cluster = Cluster::start_open(1, "rights").await.unwrap();
        let administrator = cluster.tool(&cluster.administrator);
        let (app, ada) = (uri("service", "app"), cluster.custodians[0].uri());
        let role = |words: &[&str]| {
            let ran = administrator.run(&[&["--output", "json", "role"], words].concat()).unwrap();
            if ran.code == 0 { Ok(ran.json().unwrap()) } else { Err(ran.stderr) }
        };
        role(&["grant", &app, "invoices=decrypt"]).unwrap();
        let both = role(&["grant", &app, "payments=encrypt,decrypt", "auditor"]).unwrap();
        assert_eq!(both["role"]["keys"].as_array().unwrap().len(), 2, "{both}");
        assert_eq!(both["removed"], serde_json::json!([]));
        let left = role(&["revoke", &app, "payments=encrypt"]).unwrap();
        assert_eq!(left["removed"], serde_json::json!(["encrypt with tenants/default/keys/payments"]));
        assert!(role(&["revoke", &app, "payments=encrypt"]).unwrap_err().contains("does not have this right"));
        let set = role(&["set", &app, "--grant", "payments=decrypt"]).unwrap();
        assert_eq!(set["removed"], serde_json::json!(["auditor", "decrypt with tenants/default/keys/invoices"]));
        assert!(role(&["revoke", &app, "payments=decrypt"]).unwrap()["role"].is_null());
        role(&["get", &app]).unwrap_err();

        for words in [&["set", &ada, "--kind", "auditor"][..], &["revoke", &ada, "custodian"]] {
            let why = role(words).unwrap_err();
            assert!(why.contains("holds share 1") && why.contains("--drop-custodian"), "{why}");
        }
        role(&["set", &ada, "--kind", "auditor", "--kind", "custodian"]).unwrap();
        role(&["set", &ada, "--kind", "auditor", "--drop-custodian"]).unwrap();

        let auditor = cluster.tool(&cluster.auditor);
        let (records, _) = search(&auditor, &["--rights", "--role", &app], 0);
        let told: Vec<_> = records.iter().map(|record| record["destination_name"].as_str().unwrap()).collect();
        assert_eq!(told[0], "gave decrypt tenants/default/keys/invoices");
        assert_eq!(told.last(), Some(&"took decrypt tenants/default/keys/payments"));
        assert!(records.iter().all(|record| record["caller"] == uri("operator", "root")));
    });
}
