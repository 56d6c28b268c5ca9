//! Searches in the audit logs of a real cluster, and granting and revoking single rights.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::pki::identity_uri;
use claviger_harness::tool::Tool;
use serde_json::Value;
use std::collections::BTreeSet;

const KEY: &str = "tenants/default/keys/invoices";

/// Runs `audit search`, and asserts the exit status `code`. Returns the JSON records and the standard error.
fn search_audit_log(tool: &Tool, args: &[&str], code: i32) -> (Vec<Value>, String) {
    let result = tool.run(&[&["--output", "json", "audit", "search"], args].concat()).unwrap();
    assert_eq!(result.code, code, "{}", result.stderr);
    (result.text().lines().map(|line| serde_json::from_str(line).unwrap()).collect(), result.stderr)
}

fn node_ids(records: &[Value]) -> BTreeSet<u64> {
    records.iter().map(|record| record["node"].as_u64().unwrap()).collect()
}

#[test]
fn audit_search_queries_all_nodes_and_names_an_unreachable_one() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "audit-search").await.unwrap();
        ensure_key(&cluster, KEY).await.unwrap();
        for node in [3, 1, 2] {
            encrypt_as_service(&cluster, node, KEY, b"in confidence").await.unwrap();
        }
        let auditor = cluster.cli_as(&cluster.auditor);
        let uses = ["--key", "invoices", "--operation", "encrypt"];
        let (records, stderr) = search_audit_log(&auditor, &uses, 0);
        let order: Vec<_> = records.iter().map(|record| record["node"].as_u64().unwrap()).collect();
        assert_eq!(order, [3, 1, 2], "in the order of time");
        let has_names =
            |record: &Value| record["resource_name"] == KEY && record["caller"] == identity_uri("service", "billing");
        assert!(records.iter().all(has_names), "{records:?}");
        assert!(stderr.contains("found 3 of") && stderr.contains("nodes 1, 2 and 3"), "{stderr}");

        let (nothing, stderr) = search_audit_log(&auditor, &["--key", "other", "--operation", "encrypt"], 0);
        assert!(
            nothing.is_empty() && stderr.contains("found 0 of") && stderr.contains("tenants/default/keys/other"),
            "{stderr}"
        );
        let one = cluster.cli_at_node_as(1, &cluster.auditor).unwrap();
        assert!(search_audit_log(&one, &uses, 1).1.contains("records of nodes 2 and 3 are missing"));

        cluster.node_mut(2).unwrap().kill().unwrap();
        let (records, stderr) = search_audit_log(&auditor, &uses, 1);
        assert_eq!(node_ids(&records), BTreeSet::from([1, 3]));
        assert!(stderr.contains("incomplete: records of node 2 are missing"), "{stderr}");
        let csv = auditor.run(&[&["--output", "csv", "audit", "search"], &uses[..]].concat()).unwrap().text();
        assert!(csv.starts_with("time,node,") && csv.lines().count() == 3, "{csv}");
        let refused = auditor.run(&["--output", "csv", "role", "list"]).unwrap();
        assert!(refused.code == 1 && refused.stderr.contains("audit search"), "{}", refused.stderr);

        // The removed node's address stays in the auditor's address list.
        cluster.cli_as(&cluster.administrator).must(&["operator", "remove", "2"]).unwrap();
        let (records, stderr) = search_audit_log(&auditor, &uses, 0);
        assert!(node_ids(&records) == BTreeSet::from([1, 3]) && stderr.contains("node 2 left the cluster"), "{stderr}");
    });
}

#[test]
fn role_grants_and_revokes_single_rights_and_protects_custodians() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "rights").await.unwrap();
        let administrator = cluster.cli_as(&cluster.administrator);
        let (app, ada) = (identity_uri("service", "app"), cluster.custodians[0].uri());
        let role = |args: &[&str]| {
            let result = administrator.run(&[&["--output", "json", "role"], args].concat()).unwrap();
            if result.code == 0 { Ok(result.json().unwrap()) } else { Err(result.stderr) }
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

        for args in [&["set", &ada, "--kind", "auditor"][..], &["revoke", &ada, "custodian"]] {
            let message = role(args).unwrap_err();
            assert!(message.contains("holds share 1") && message.contains("--drop-custodian"), "{message}");
        }
        role(&["set", &ada, "--kind", "auditor", "--kind", "custodian"]).unwrap();
        role(&["set", &ada, "--kind", "auditor", "--drop-custodian"]).unwrap();

        let auditor = cluster.cli_as(&cluster.auditor);
        let (records, _) = search_audit_log(&auditor, &["--rights", "--role", &app], 0);
        let changes: Vec<_> = records.iter().map(|record| record["destination_name"].as_str().unwrap()).collect();
        assert_eq!(changes[0], "gave decrypt tenants/default/keys/invoices");
        assert_eq!(changes.last(), Some(&"took decrypt tenants/default/keys/payments"));
        assert!(records.iter().all(|record| record["caller"] == identity_uri("operator", "root")));
    });
}
