//! Runs `docs/teams.md` as it stands, against three nodes that have the page's own `[tls.workloads]`.

use crate::tour::run_commands_of_doc_page;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{block_on_test_with_timeout, ensure_key};
use claviger_harness::mesh::{MeshAuthority, MeshProduct};
use claviger_harness::pki::DOMAIN;
use std::fs;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/teams.md");

/// What the page says that its commands show. It begins as the pod `api`.
const CHECKS: &str = r#"
```sh
claviger whoami > shown; grep -F 'tenants/shop/keys/orders-*=encrypt,decrypt' shown
claviger key list > shown; grep orders-eu shown; [ "$(grep -c payroll shown)" = 0 ]
claviger inspect order.clav --output json | jq --exit-status '.ciphertexts[0].version == 2'
as tina
claviger audit search --operation decrypt --by caller > shown; grep sa/api shown; grep sa/rewrap shown
claviger audit search > shown
unset CLAVIGER_TENANT
{ claviger role list; claviger tenant list; } >> shown
grep shop shown; [ "$(grep -c -e bank -e ledger -e billing shown)" = 0 ]
```
"#;

/// Starts the nodes with the page's configuration, and a key in another tenant.
async fn start_cluster(page: &str, mesh: &MeshAuthority) -> ProcessCluster {
    let (toml, _) = page.split_once("```toml\n").and_then(|(_, rest)| rest.split_once("```")).unwrap();
    let mut cluster = ProcessCluster::prepare_without_starting(3, "teams").unwrap();
    for node in &mut cluster.nodes {
        let tls = node.config_path().with_file_name("tls");
        fs::create_dir(&tls).unwrap();
        fs::write(tls.join("mesh-ca.pem"), mesh.root_pem()).unwrap();
        node.settings.extra_toml = toml.to_owned();
        node.write_config().unwrap();
    }
    cluster.start_open_and_grant_roles().await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    ensure_key(&cluster, "tenants/bank/keys/ledger").await.unwrap();
    cluster
}

/// Puts the callers' files into `pki/`. Returns the commands that give the page this folder and the nodes' addresses.
fn prepare_callers(cluster: &ProcessCluster, mesh: &MeshAuthority) -> String {
    let pki = cluster.folder.join("pki");
    fs::create_dir(&pki).unwrap();
    for (name, who) in [("root", &cluster.administrator), ("tina", &cluster.callers.issue("operator", "tina").unwrap())]
    {
        fs::copy(&who.cert, pki.join(name).with_extension("crt")).unwrap();
        fs::copy(&who.key, pki.join(name).with_extension("key")).unwrap();
    }
    for pod in ["api", "rewrap"] {
        mesh.issue(&[&format!("spiffe://{DOMAIN}/ns/shop/sa/{pod}")], &pki.join(pod)).unwrap();
    }
    let exports: Vec<_> = cluster.cli_as(&cluster.administrator).export_lines().collect();
    format!("```sh\nln -s {} pki\n{}\n```\n", pki.display(), exports.join("\n"))
}

#[test]
fn a_team_is_taken_on_works_alone_and_is_refused_other_tenants_as_written() {
    block_on_test_with_timeout(async {
        let (text, mesh) =
            (fs::read_to_string(PAGE).unwrap(), MeshAuthority::create(MeshProduct::Spire, DOMAIN).unwrap());
        assert_eq!(text.matches("\nas root\n").count(), 1, "only one step is central");
        let cluster = start_cluster(&text, &mesh).await;
        // A typing mistake fails too, so each refusal must have the right reason.
        let check_reason = " --output json 2> error && false\ncat error >&2; tail -n 1 error | jq --exit-status '.error.reason == \"denied\"'\n";
        // The sections before this one set up a development node: `pages/teams.sh` runs them.
        let (_, steps) = text.split_once("\n## Take on a team\n").unwrap();
        let page = [&prepare_callers(&cluster, &mesh), &steps.replace("  # denied\n", check_reason), CHECKS].concat();
        fs::write(cluster.folder.join("page.md"), page).unwrap();
        let trace = run_commands_of_doc_page(&cluster.folder.join("page.md"));
        assert!(trace.contains("claviger audit search --tenant bank --output json"), "{trace}");
    });
}
