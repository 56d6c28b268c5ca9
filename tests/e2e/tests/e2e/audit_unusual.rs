//! `claviger audit unusual` on a real cluster, as a timer runs it.

use claviger_harness::ProcessCluster;
use claviger_harness::fixture::{decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::pki::{identity_uri, path};
use serde_json::{Value, json};

const KEY: &str = "tenants/default/keys/invoices";

#[tokio::test]
async fn audit_unusual_shows_findings_once_and_reads_a_missed_node_later() {
    let mut cluster = ProcessCluster::start_open(3, "unusual").await.unwrap();
    ensure_key(&cluster, KEY).await.unwrap();
    let sealed = encrypt_as_service(&cluster, 1, KEY, b"x").await.unwrap();
    let (auditor, state, metrics) =
        (cluster.cli_as(&cluster.auditor), cluster.folder.join("state"), cluster.folder.join("metrics"));
    assert!(auditor.must(&["audit", "unusual"]).unwrap().stderr.contains("still learning"));
    let export = auditor.must(&["audit", "search", "--output", "json"]).unwrap().stdout;
    assert!(
        auditor
            .run_with_input(&["audit", "unusual", "-"], &export)
            .unwrap()
            .stderr
            .contains("nodes 1, 2 and 3 cover less than a week")
    );
    let run = |exit, findings: usize| {
        let result = auditor
            .run(&["audit", "unusual", "--output", "json", "--state", path(&state), "--metrics", path(&metrics)])
            .unwrap();
        assert_eq!(result.code, exit, "{}", result.stderr);
        let written = std::fs::read_to_string(&metrics).unwrap();
        assert!(
            written.contains(&format!("_findings {findings}\n"))
                && written.contains(&format!("_complete {}\n", u8::from(exit != 1)))
        );
        result
    };
    assert!(run(0, 0).stderr.contains("still learning"));
    assert_eq!(run(0, 0).stderr, "");
    // A test cannot wait for a week, so edit the state to make the key, the rights and the log look old.
    let mut counted: Value = serde_json::from_slice(&std::fs::read(&state).unwrap()).unwrap();
    counted["history"]["usage"] = json!({ "began": 0, "callers": {}, "keys_created": {} });
    std::fs::write(&state, counted.to_string()).unwrap();

    decrypt_as(&cluster, 3, &cluster.service, KEY, &sealed).await.unwrap();
    cluster.node_mut(3).unwrap().kill().unwrap();
    assert!(run(1, 0).stderr.contains("records of node 3 are missing"));
    cluster.start_stopped_node(3).await.unwrap();
    cluster.open_with_shares().await.unwrap();
    let finding = run(4, 1).json().unwrap();
    assert_eq!(
        [&finding["rule"], &finding["caller"], &finding["key"]],
        ["first_use", &identity_uri("service", "billing"), KEY]
    );
    let again = auditor.must(&finding["command"].as_str().unwrap().split(' ').skip(1).collect::<Vec<_>>()).unwrap();
    assert!(again.text().contains("Decrypt  ok"));
    assert_eq!(run(0, 1).text(), "");
}
