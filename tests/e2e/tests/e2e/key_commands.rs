//! Aliases, repeated imports and undone deletions. Each test runs the commands that the messages suggest.

use claviger_harness::ProcessCluster;
use claviger_harness::approval::{approve_as_custodians, parse_approval_id, run_with_approvals};
use claviger_harness::dev_node::{spawn_dev_node, wait_until_open_and_parse_banner};
use claviger_harness::folder::Folder;
use claviger_harness::issuer::TestIssuer;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::Process;
use claviger_harness::tool::Tool;
use serde_json::{Value, json};

const GENERATED: &str = "tenants/default/keys/0000c1a7";
const WRAPPER: &str = "key create wrapper --algorithm rsa_oaep_4096_sha256_aes_256";

struct DevNode {
    admin: Tool,
    app: Tool,
    _process: Process,
    folder: Folder,
}

impl DevNode {
    fn start_and_run(lines: &[&str]) -> DevNode {
        let folder = Folder::new("key-commands").unwrap();
        let mut process = spawn_dev_node(&folder, &folder.join("data")).unwrap();
        let banner = wait_until_open_and_parse_banner(&folder, &mut process).unwrap();
        let admin = banner.administrator.in_folder(folder.path());
        let app = banner.program.in_folder(folder.path());

        std::fs::write(folder.join("letter"), "in confidence").unwrap();
        for line in lines {
            must(&admin, line);
        }
        DevNode { admin, app, _process: process, folder }
    }
}

#[track_caller]
fn must(tool: &Tool, line: &str) -> String {
    tool.must_line(line).unwrap().text()
}

#[track_caller]
fn read_json(tool: &Tool, line: &str) -> Value {
    serde_json::from_str(&must(tool, &format!("{line} --output json"))).unwrap()
}

#[track_caller]
fn must_fail(tool: &Tool, line: &str) -> String {
    let ran = tool.run_line(line).unwrap();
    assert_eq!(ran.code, 1, "{line}: {}", ran.text());
    ran.stderr
}

/// The arguments of the last command in a message.
#[track_caller]
fn suggested(message: &str) -> String {
    message.rsplit_once("`claviger ").expect(message).1.split('`').next().unwrap().to_owned()
}

fn version_states(tool: &Tool, key: &str) -> Vec<Value> {
    let shown = read_json(tool, &format!("key get {key}"));
    shown["key"]["versions"].as_array().unwrap().iter().map(|version| version["state"].clone()).collect()
}

fn start_with_aliases() -> DevNode {
    DevNode::start_and_run(&[
        "key create 0000c1a7",
        "key alias create payroll 0000c1a7",
        "key alias create hr/pay 0000c1a7",
    ])
}

#[test]
fn commands_that_read_follow_an_alias_and_lists_show_it() {
    let node = start_with_aliases();
    let admin = &node.admin;
    for alias in
        ["payroll", "alias/payroll", "hr/pay", "tenants/default/keys/payroll", "tenants/default/aliases/hr/pay"]
    {
        assert_eq!(read_json(admin, &format!("key get {alias}"))["key"]["name"], GENERATED);
    }
    assert!(must_fail(admin, "key get payrol").contains("there is no key"));
    assert!(must(admin, "key list").contains("hr/pay payroll"));
    assert_eq!(read_json(admin, "key list")["keys"][0]["aliases"], json!(["hr/pay", "payroll"]));
    assert!(read_json(admin, "report").to_string().contains(r#""aliases":"hr/pay payroll""#));

    must(admin, "key destroy 0000c1a7 --all");
    assert!(admin.run_line("doctor").unwrap().text().contains("0000c1a7 (alias hr/pay, payroll) will be destroyed"));

    must(admin, "key create signer -a ec_sign_ed25519");
    must(admin, "key alias create releases signer");
    assert_eq!(must(admin, "key public releases"), must(admin, "key public signer"));
}

#[test]
fn other_commands_refuse_an_alias_and_print_a_command_that_works() {
    let node = start_with_aliases();
    let other = "spiffe://dev.claviger/claviger/service/other";
    let with_variable = node.app.clone().with("CLAVIGER_KEY", "payroll");
    assert_eq!(
        suggested(&must_fail(&with_variable, "encrypt letter -o x")),
        format!("encrypt letter -o x --key {GENERATED}")
    );

    for (tool, line) in [
        (&node.app, "encrypt letter -o payroll --key ALIAS"),
        (&node.admin, &format!("role grant {other} ALIAS=encrypt")),
        (&node.admin, &format!("role set {other} --grant ALIAS=encrypt,decrypt")),
        (&node.admin, &format!("role revoke {other} ALIAS=encrypt")),
        (&node.admin, "key rotate ALIAS"),
        (&node.admin, "key disable ALIAS"),
        (&node.admin, "key destroy ALIAS --all"),
    ] {
        let right = line.replace("ALIAS", GENERATED);
        for alias in ["payroll", "alias/hr/pay"] {
            assert_eq!(suggested(&must_fail(tool, &line.replace("ALIAS", alias))), right);
        }
        must(tool, &right);
    }
}

#[test]
fn messages_lead_to_one_command_that_undoes_a_deletion() {
    let node = DevNode::start_and_run(&["key create k"]);
    let admin = &node.admin;
    must(&node.app, "encrypt letter --key k -o old");
    must(admin, "key rotate k");
    let assert_undoes = |message: String| {
        must(admin, &suggested(&message).replace("KEY", "k"));
        assert_eq!(must(&node.app, "decrypt old --key k"), "in confidence");
        assert_eq!(version_states(admin, "k"), ["enabled"; 2]);
    };

    must(admin, "key disable k");
    assert_undoes(must(admin, "key destroy k --all"));
    for (tool, line) in [(admin, "key enable k"), (&node.app, "decrypt old --key k")] {
        must(admin, "key destroy k --all");
        assert_undoes(must_fail(tool, line));
    }

    must(admin, "key destroy k --all");
    let restored = must(admin, "key restore k --all");
    assert_eq!(suggested(&must_fail(admin, "key enable k")), suggested(&restored));
    assert_eq!(suggested(&must_fail(admin, "key restore k --all --enable")), suggested(&restored));
    assert_undoes(restored);
}

#[test]
fn range_is_destroyed_and_restored_without_touching_other_versions() {
    let node = DevNode::start_and_run(&[
        "key create k",
        "key rotate k",
        "key rotate k",
        "key rotate k",
        "key disable k --version 3",
    ]);
    let admin = &node.admin;
    let before = version_states(admin, "k");
    assert!(must_fail(admin, "key destroy k --version 1-4").contains("primary version"));
    assert!(must_fail(admin, "key destroy k --version 1,9").contains("no such version"));
    assert_eq!(version_states(admin, "k"), before);

    must(admin, "key destroy k --version 1-2");
    assert_eq!(version_states(admin, "k"), ["destroy_scheduled", "destroy_scheduled", "disabled", "enabled"]);
    must(admin, "key restore k --all --enable");
    assert_eq!(version_states(admin, "k"), before);
}

#[test]
fn imports_can_be_repeated_and_keep_their_version_numbers() {
    let node = DevNode::start_and_run(&[WRAPPER]);
    let admin = &node.admin;
    for byte in [201, 202, 203] {
        std::fs::write(node.folder.join(byte.to_string()), [byte; 32]).unwrap();
    }
    let import = |arguments: &str| format!("key import {arguments} -a hmac_sha256 --wrapping-key wrapper");

    let first = read_json(admin, &import("k 201"));
    let again = read_json(admin, &import("k 201"));
    assert_eq!(again["key"], first["key"]);
    assert_eq!(again["existing_version"], 1);
    assert_eq!(read_json(admin, &import("k 202"))["key"]["primary_version"], 2);
    assert!(must(admin, &import("k 201 --version 1")).contains("Version 1 (enabled) already holds this secret"));
    assert!(must_fail(admin, &import("k 203 --version 2")).contains("already holds other key material"));
    assert_eq!(version_states(admin, "k").len(), 2);

    for arguments in ["trimmed 203 --version 8", "trimmed 202 --version 7", "trimmed 203 --version 8"] {
        assert_eq!(read_json(admin, &import(arguments))["key"]["primary_version"], 8);
    }
    must(&node.app, "sign letter --key k -o mac");
    must(&node.app, "verify letter --key trimmed --version 7 --signature mac");
}

#[test]
fn ed25519_seed_followed_by_its_public_key_is_imported() {
    // RFC 8032 §7.1, test 1.
    let seed = "9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";
    let public = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";
    let node = DevNode::start_and_run(&[WRAPPER]);
    let import = "key import k pair -a ec_sign_ed25519 --wrapping-key wrapper";

    std::fs::write(node.folder.join("pair"), format!("{public}{seed}\n")).unwrap();
    assert!(must_fail(&node.admin, import).contains("not an Ed25519 seed followed by its public key"));

    std::fs::write(node.folder.join("pair"), format!("{seed}{public}\n")).unwrap();
    must(&node.admin, import);
    assert_eq!(read_json(&node.admin, "key public k")["jwk"]["x"], "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo");
}

async fn start_cluster_with_approvals(lines: &[&str]) -> (ProcessCluster, Tool) {
    let cluster = ProcessCluster::start_open(1, "key-approvals").await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let root = cluster.cli_as(&cluster.administrator);
    for line in lines {
        must(&root, line);
    }

    let operations =
        ["SetRole", "DeleteRole", "UpdateKey", "EnableKey", "UpdateTenant", "UpdateAlias", "DestroyKeyVersion"];
    must(&root, &format!("approval policy --approvals 1 --operation {}", operations.join(" --operation ")));
    (cluster, root)
}

#[tokio::test(flavor = "multi_thread")]
async fn change_needs_approval_and_its_repetition_needs_none() {
    let lines = [
        WRAPPER,
        "key create a",
        "key create b",
        "key alias create shop a",
        "key disable a",
        "key disable a --version 1",
    ];
    let (cluster, root) = start_cluster_with_approvals(&lines).await;
    let key_set = cluster.folder.join("jwks");
    let secret = cluster.folder.join("secret");
    std::fs::write(&key_set, TestIssuer::generate("ci").unwrap().key_set()).unwrap();
    std::fs::write(&secret, [200; 32]).unwrap();
    let billing = identity_uri("service", "billing");

    for line in [
        &format!("role set {billing} --grant a=encrypt --grant b=encrypt"),
        &format!("role set {billing} --grant a=encrypt --grant b=decrypt"),
        &format!("role set {billing} --grant a=encrypt --grant b=decrypt --kind auditor"),
        &format!("role set {billing} --grant a=encrypt --kind auditor"),
        &format!("issuer set ci --iss https://ci.example.org --audience a --keys {}", path(&key_set)),
        "issuer set ci --iss https://ci.example.org --audience a --audience b",
        &format!("key import i {} --version 3 -a aes_256_gcm --wrapping-key wrapper", path(&secret)),
        "key enable a --version 1",
        "key enable a",
        "key update a --rotate-every 90",
        "key alias update shop b",
        "tenant set default --rotate-every 30",
    ] {
        run_with_approvals(&cluster, &cluster.custodians[..1], &line.split(' ').collect::<Vec<_>>()).expect(line);
        must(&root, line);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn range_asks_for_all_of_its_approvals_at_once() {
    let (cluster, root) = start_cluster_with_approvals(&["key create k", "key rotate k", "key rotate k"]).await;
    let run_and_approve = |line: &str| {
        let mut ran = root.run_line(line).unwrap();
        let message = ran.stderr.clone();
        for request in message.lines().take(2) {
            ran.stderr = request.to_owned();
            approve_as_custodians(&cluster, &cluster.custodians[..1], &parse_approval_id(&ran).unwrap()).unwrap();
        }
        message
    };

    run_and_approve("key destroy k --version 1-2");
    let undo = suggested(&must(&root, "key destroy k --version 1-2"));
    assert_eq!(version_states(&root, "k"), ["destroy_scheduled", "destroy_scheduled", "enabled"]);

    must(&root, &suggested(&run_and_approve(&undo)));
    assert_eq!(version_states(&root, "k"), ["enabled"; 3]);
}

#[test]
fn undo_of_a_deletion_leaves_a_disabled_version_disabled() {
    let node = DevNode::start_and_run(&["key create orders", "key rotate orders", "key disable orders --version 1"]);
    let advice = must(&node.admin, "key destroy orders --all");
    for command in advice.split(", then ") {
        must(&node.admin, &suggested(command));
    }
    assert_eq!(version_states(&node.admin, "orders"), ["disabled", "enabled"]);

    must(&node.admin, "key destroy orders --version 1");
    let refusal = must_fail(&node.admin, "key enable orders --version 1-2");
    must(&node.admin, &suggested(&refusal));
    assert_eq!(version_states(&node.admin, "orders"), ["enabled", "enabled"]);
}
