//! `claviger audit unusual` on a real cluster, as a timer runs it.

use claviger_harness::Cluster;
use claviger_harness::pki::{path, uri};
use claviger_harness::stage::{create, decrypt_as, encrypt};
use serde_json::{Value, json};

const KEY: &str = "tenants/default/keys/invoices";

#[tokio::test]
async fn each_finding_is_shown_once_and_a_node_that_was_away_is_read_later() {
    let mut cluster = Cluster::start_open(3, "unusual").await.unwrap();
    create(&cluster, KEY).await.unwrap();
    let sealed = encrypt(&cluster, 1, KEY, b"x").await.unwrap();
    let (auditor, state, metrics) =
        (cluster.tool(&cluster.auditor), cluster.folder.join("state"), cluster.folder.join("metrics"));
    assert!(auditor.must(&["audit", "unusual"]).unwrap().stderr.contains("still learning"));
    let export = auditor.must(&["audit", "search", "--output", "json"]).unwrap().stdout;
    assert!(
        auditor
            .run_with(&["audit", "unusual", "-"], &export)
            .unwrap()
            .stderr
            .contains("nodes 1, 2 and 3 cover less than a week")
    );
    let run = |exit, findings: usize| {
        let ran = auditor
            .run(&["audit", "unusual", "--output", "json", "--state", path(&state), "--metrics", path(&metrics)])
            .unwrap();
        assert_eq!(ran.code, exit, "{}", ran.stderr);
        let written = std::fs::read_to_string(&metrics).unwrap();
        assert!(
            written.contains(&format!("_findings {findings}\n"))
                && written.contains(&format!("_complete {}\n", u8::from(exit != 1)))
        );
        ran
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
    cluster.restart(3).await.unwrap();
    cluster.open().await.unwrap();
    let finding = run(4, 1).json().unwrap();
    assert_eq!([&finding["rule"], &finding["caller"], &finding["key"]], ["first_use", &uri("service", "billing"), KEY]);
    let again = auditor.must(&finding["command"].as_str().unwrap().split(' ').skip(1).collect::<Vec<_>>()).unwrap();
    assert!(again.text().contains("Decrypt  ok"));
    assert_eq!(run(0, 1).text(), "");
}
