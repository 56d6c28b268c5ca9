//! Security keys with real nodes, the real `ssh-keygen`, and a simulated FIDO2 key.

use claviger_client::{Error, Unconfirmed};
use claviger_harness::approval::{approve_as_custodian, parse_approval_id};
use claviger_harness::cluster::THRESHOLD;
use claviger_harness::dev_node::{spawn_dev_node, wait_until_open_and_parse_banner};
use claviger_harness::folder::Folder;
use claviger_harness::pki::identity_uri;
use claviger_harness::security_key::{FakeSecurityKey, PIN};
use claviger_harness::tool::{Ran, Tool, binary};
use claviger_harness::{ProcessCluster, load};
use std::process::Command;
use std::sync::{Arc, Mutex};

const WITH_PIN: &str = "-t ed25519-sk -O verify-required";

fn run_line(tool: &Tool, line: &str) -> Ran {
    tool.run(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

#[track_caller]
fn run_line_expecting_success(tool: &Tool, line: &str) -> Ran {
    let result = run_line(tool, line);
    assert_eq!(result.code, 0, "{line}: {}", result.stderr);
    result
}

#[track_caller]
fn assert_refused(tool: &Tool, line: &str, expected: &str) {
    let result = run_line(tool, line);
    assert!(result.code == 1 && result.stderr.contains(expected), "{line}: exit {}: {}", result.code, result.stderr);
}

/// A cluster that requires security keys, and has the disabled key `invoices`. Its administrator has `~/.ssh/claviger`.
async fn start_cluster_requiring_security_keys(purpose: &str) -> (ProcessCluster, FakeSecurityKey, Tool) {
    let cluster = ProcessCluster::start_open(3, purpose).await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let device = FakeSecurityKey::new(&cluster.folder).unwrap();
    let root = device.plug_into_with_pin(cluster.cli_as(&cluster.administrator), PIN);
    assert_refused(&root, "security-key require", "none is registered for you");
    run_line_expecting_success(
        &root,
        &format!("security-key add {}.pub", device.generate_key("claviger", WITH_PIN).unwrap()),
    );
    run_line_expecting_success(&root, "security-key test");
    assert!(run_line_expecting_success(&root, "security-key require").text().contains("required since"));
    // These need no key, and the tool here has none.
    for line in ["key create invoices", "key rotate invoices", "key disable invoices"] {
        run_line_expecting_success(&cluster.cli_as(&cluster.administrator), line);
    }
    (cluster, device, root)
}

/// Runs a command that waits for approval, has the custodians approve it, and runs it again.
fn run_with_approvals(cluster: &ProcessCluster, tool: &Tool, line: &str) -> Ran {
    let number = parse_approval_id(&run_line(tool, line)).unwrap();
    for custodian in &cluster.custodians[..THRESHOLD] {
        let waits = run_line(tool, line);
        assert!(parse_approval_id(&waits).unwrap() == number && !waits.stderr.contains("touch"), "{}", waits.stderr);
        assert_eq!(approve_as_custodian(cluster, custodian, &number).unwrap().code, 0);
    }
    run_line_expecting_success(tool, line)
}

#[tokio::test]
async fn dangerous_calls_need_pin_and_touch() {
    let (cluster, device, root) = start_cluster_requiring_security_keys("security-keys").await;
    let thief = cluster.cli_as(&cluster.administrator);
    let enable_with = |file: &str| format!("key enable invoices --security-key {file}");
    assert_refused(&thief, &enable_with("/nowhere"), "/nowhere: No such file");
    assert_refused(&device.plug_into_with_pin(thief.clone(), "0000"), "key enable invoices", "that the PIN is right");
    let own = device.generate_key("thief", WITH_PIN).unwrap();
    assert_refused(&root, &enable_with(&own), "not registered for you");
    assert_refused(&root, &format!("security-key add {own}.pub --security-key {own}"), "not registered for you");
    assert_refused(&root, &format!("security-key add {own}"), "is a private key");
    let ordinary = device.generate_key("ordinary", "-t ed25519").unwrap();
    assert_refused(&root, &format!("security-key add {ordinary}.pub"), "is an ordinary SSH key");
    assert_refused(&root, &enable_with(&ordinary), "the signature cannot be read");
    for (name, options, expected) in [
        ("no-pin", "-t ed25519-sk", "without its PIN"),
        ("no-touch", "-t ed25519-sk -O verify-required -O no-touch-required", "without a touch"),
    ] {
        let weak = device.generate_key(name, options).unwrap();
        run_line_expecting_success(&root, &format!("security-key add {weak}.pub"));
        assert_refused(&root, &enable_with(&weak), expected);
        assert_refused(&root, &format!("security-key test --security-key {weak}"), expected);
    }
    assert_refused(&cluster.cli_as(&cluster.service), "encrypt --key invoices", "disabled");

    let line = format!("{} key enable invoices < /dev/null", binary("claviger").unwrap().display());
    let shown = device.plug_into(thief).run_and_type_after_prompt(&line, "Enter PIN", PIN).unwrap();
    assert!(shown.code == 0 && !shown.text().contains(&format!(": {PIN}")), "{}", shown.text());
    assert!(shown.text().contains("EnableKey needs the PIN") && shown.text().contains("keys/invoices\""));
    run_line_expecting_success(&cluster.cli_as(&cluster.service), "encrypt --key invoices");

    // Other dangerous calls, signed with ECDSA.
    let spare = device.generate_key("spare", "-t ecdsa-sk -O verify-required").unwrap();
    run_line_expecting_success(&root, &format!("security-key add {spare}.pub"));
    let (root, app) = (root.with("CLAVIGER_SECURITY_KEY", &spare), identity_uri("service", "app"));
    let (secret, hash) = (cluster.folder.join("secret"), "ab".repeat(32));
    std::fs::write(&secret, [7; 32]).unwrap();
    let wrapping = "key create wrapping -a rsa_oaep_4096_sha256_aes_256";
    for line in [wrapping, "key disable invoices --version 1", &format!("role deny {hash}")] {
        assert!(!run_line_expecting_success(&root, line).stderr.contains("touch"), "{line}");
    }
    for line in [
        "key update invoices --label b=2 --label a=1",
        "key enable invoices --version 1",
        "key destroy invoices --version 1 --yes",
        &format!("key import imported {} --wrapping-key wrapping -a aes_256_gcm", secret.display()),
        "tenant set acme --keys 9",
        &format!("role grant {app} invoices=decrypt"),
        &format!("role delete {app}"),
        &format!("credential create {app}"),
        &format!("issuer set ci --audience claviger --refresher {app}"),
        &format!("role allow {hash}"),
        &format!("operator join 4 --ticket {}", cluster.folder.join("ticket").display()),
        "operator rotate-barrier",
        "operator rotate-root",
        "approval policy --approvals 3 --operation EnableKey",
    ] {
        assert_eq!(
            run_line_expecting_success(&root, line).stderr.matches("needs the PIN and a touch").count(),
            1,
            "{line}"
        );
    }
    let deal = |folder: &str, option: &str| {
        format!("operator refresh --out {} {option}", cluster.folder.join(folder).display())
    };
    let without_key = cluster.cli_as(&cluster.administrator);
    run_line_expecting_success(&without_key, deal("first", "").trim_end());
    assert_refused(&without_key, &deal("second", "--discard --security-key /nowhere"), "/nowhere: No such file");
    assert!(
        run_line_expecting_success(&root, &deal("second", "--discard")).stderr.contains("BeginResharing needs the PIN")
    );
    run_line_expecting_success(&root, "key disable invoices");
    assert!(run_with_approvals(&cluster, &root, "key enable invoices").stderr.contains("touch"));
    let log =
        run_line_expecting_success(&cluster.cli_as(&cluster.auditor), "audit search --operation EnableKey --refused")
            .text();
    assert!(log.contains("unconfirmed") && log.contains("bad_confirmation"), "{log}");
}

#[tokio::test]
async fn security_key_signature_is_not_replayable_and_custodians_replace_a_lost_key() {
    let (mut cluster, device, root) = start_cluster_requiring_security_keys("security-key-lost").await;
    let (name, folder) = ("tenants/default/keys/invoices", cluster.folder.path().to_owned());
    let reason = |answer: Result<_, Error>| match answer {
        Err(Error::Refused { reason, .. }) => reason,
        other => format!("{other:?}"),
    };
    let client = load::new_client(&cluster, &cluster.administrator).unwrap();
    assert_eq!(reason(client.enable_key(name).await), "unconfirmed");
    // A signer that signs once, and then sends the same signature again.
    let (tool, kept) = (root.clone(), Arc::new(Mutex::new(None)));
    let client = client.with_security_key(move |call: &Unconfirmed| {
        let sign = || {
            std::fs::write(folder.join("statement"), &call.statement).unwrap();
            let line = "ssh-keygen -Y sign -n claviger -f .ssh/claviger < statement | grep -v -e ----- | base64 -d";
            tool.apply_env_to(Command::new("sh").args(["-c", line]).current_dir(&folder)).output().unwrap().stdout
        };
        Ok(kept.lock().unwrap().get_or_insert_with(sign).clone())
    });
    client.enable_key(name).await.unwrap();
    client.disable_key(name).await.unwrap();
    assert_eq!(reason(client.enable_key(name).await), "bad_confirmation");

    // The first node that the tool tries belongs to no cluster, as after the loss of its disk.
    let empty = cluster.add_stopped_node(9).unwrap().client_address();
    cluster.start_stopped_node(9).await.unwrap();
    let addresses = format!("{empty};{}", cluster.node(1).unwrap().client_address());
    run_line_expecting_success(&root.clone().with("CLAVIGER_ADDR", addresses), "key update invoices --label a=a");

    let new = device.generate_key("new", WITH_PIN).unwrap();
    let without_key = cluster.cli_as(&cluster.administrator);
    run_with_approvals(&cluster, &without_key, &format!("security-key replace {new}.pub"));
    assert_refused(&root, "key enable invoices", "not registered for you");
    run_line_expecting_success(&root, &format!("key enable invoices --security-key {new}"));
    run_with_approvals(&cluster, &without_key, "security-key require --off");
    run_line_expecting_success(&without_key, "key update invoices --label a=b");
}

#[test]
fn security_keys_stored_in_format_2_load_and_requiring_them_needs_custodians() {
    let folder = Folder::new("security-keys-released").unwrap();
    let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../compat/format-2/security-keys.tar.gz");
    assert!(Command::new("tar").args(["-xzf", archive]).current_dir(folder.path()).status().unwrap().success());
    let mut node = spawn_dev_node(&folder, &folder.join("node")).unwrap();
    let administrator = wait_until_open_and_parse_banner(&folder, &mut node).unwrap().administrator;
    let before: serde_json::Value = serde_json::from_slice(&std::fs::read(folder.join("list.json")).unwrap()).unwrap();
    let listed = run_line_expecting_success(&administrator, "security-key list --output json").json().unwrap();
    assert_eq!((&listed["keys"], listed["keys"].as_array().map(Vec::len)), (&before["keys"], Some(2)));
    assert_refused(&administrator, "security-key require", "has no custodians");
}
