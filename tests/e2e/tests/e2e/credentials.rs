//! The life of access keys and of a subject of JWTs on three nodes, through the command line and the client library.

use claviger_client::{Client, Error, Pipeline, TokenConfig};
use claviger_core::keys::aws::wrap_ciphertext;
use claviger_harness::ProcessCluster;
use claviger_harness::approval::{approve_as_custodians, parse_approval_id, run_with_approvals};
use claviger_harness::cluster::THRESHOLD;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, ensure_key};
use claviger_harness::issuer::{AUDIENCE, ISS, TestIssuer};
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tokens::{cli_with_token_file, create_access_key};
use claviger_harness::tool::Tool;
use futures_util::future::try_join_all;
use serde_json::Value;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};

const SUBJECT: &str = "system:serviceaccount:shop:app";

fn split(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn run_for_text(tool: &Tool, line: &str) -> String {
    tool.must(&split(line)).unwrap().text()
}

fn run_for_json(tool: &Tool, line: &str) -> Value {
    tool.must(&split(&format!("{line} --output json"))).unwrap().json().unwrap()
}

#[track_caller]
fn assert_refused(tool: &Tool, line: &str, cause: &str) {
    let refused = tool.run(&split(line)).unwrap();
    assert!(refused.code == 1 && refused.stderr.contains(cause), "{line}: {} {}", refused.code, refused.stderr);
}

async fn start_cluster_with_default_policy() -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare_without_starting(3, "credentials").unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.enable_token_ports().unwrap());
    cluster.start_nodes().await.unwrap();
    let init = [cluster.init_args(), vec!["--unproven-shares".into()]].concat();
    cluster.cli_as(&cluster.administrator).must(&init).unwrap();
    cluster.open_with_shares().await.unwrap();
    cluster.grant_default_roles().await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    cluster
}

/// Runs a command that waits until custodians have approved it. Returns what they were shown, and the command's JSON.
fn approve_and_run(cluster: &ProcessCluster, line: &str) -> (String, Value) {
    let root = cluster.cli_as(&cluster.administrator);
    let number = parse_approval_id(&root.run(&split(line)).unwrap()).unwrap();
    let shown = run_for_text(&cluster.cli_as(&cluster.custodians[0].credentials), &format!("approval show {number}"));
    approve_as_custodians(cluster, &cluster.custodians[..THRESHOLD], &number).unwrap();
    (shown, run_for_json(&root, line))
}

/// Replaces `link` as the kubelet does: a new file, and a link that is renamed over the old one.
fn swap_token(link: &Path, name: &str, text: &str) {
    let (file, next) = (link.with_file_name(name), link.with_file_name("next"));
    fs::write(&file, text).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    symlink(file, &next).unwrap();
    fs::rename(next, link).unwrap();
}

/// One client for each node.
fn clients_with_token(cluster: &ProcessCluster, file: &Path) -> Vec<Client> {
    let client = |address: String| {
        Client::with_token(&TokenConfig::new(address.parse().unwrap(), cluster.callers.cert_path(), file)).unwrap()
    };
    cluster.nodes.iter().map(|node| client(node.token_addresses().unwrap().grpc.to_string())).collect()
}

/// Enough calls for the client to open its shared stream.
async fn encrypt_many_at_once(client: &Client) {
    try_join_all((0..16).map(|_| client.encrypt(TEST_KEY, "text", &[]))).await.unwrap();
}

async fn encrypts_on_stream(stream: &mut Pipeline) -> bool {
    stream.asks.encrypt(1, TEST_KEY, "text", &[]).await.is_ok()
        && matches!(stream.answers.next().await, Ok(Some(answer)) if answer.outcome.is_ok())
}

/// Returns the id and the file of the access key.
fn create_access_key_with_approvals(cluster: &ProcessCluster, app: &str) -> (String, PathBuf) {
    let (root, file) = (cluster.cli_as(&cluster.administrator), cluster.folder.join("app.key"));
    let line = format!("credential create {app} --expires 30 -o {}", path(&file));
    assert_refused(&root, &line.replace("app.key", "missing/app.key"), "cannot be written");
    assert_eq!(run_for_json(&root, "approval list")["requests"], Value::Array(Vec::new()), "the cluster was not asked");
    let (shown, created) = approve_and_run(cluster, &line);
    assert!(shown.contains(&format!("can act as {app} for 30 days")), "{shown}");
    assert!(created["secret"].is_null() && created["token"].is_null(), "the secret is only in the file");
    assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_refused(&root, &line, "exists already");
    (created["id"].as_str().unwrap().to_owned(), file)
}

fn check_command_line_with_token(cluster: &ProcessCluster, file: &Path, app: &str) {
    let tool = cli_with_token_file(cluster, file).unwrap();
    assert_eq!(run_for_json(&tool, "whoami")["identity"], app);
    assert!(run_for_text(&tool, "key list").contains(TEST_KEY));
    // The second needs a file key.
    let [short, _] = [vec![7; 9], vec![7; 100_000]].map(|plaintext| {
        let ciphertext = tool.run_with_input(&["encrypt", "--key", TEST_KEY], &plaintext).unwrap().stdout;
        assert_eq!(tool.run_with_input(&["decrypt", "--key", TEST_KEY], &ciphertext).unwrap().stdout, plaintext);
        ciphertext
    });
    let blob = cluster.folder.join("blob");
    fs::write(&blob, wrap_ciphertext(&TEST_KEY.parse().unwrap(), &short)).unwrap();
    assert_eq!(tool.must(&["decrypt", path(&blob)]).unwrap().stdout, [7; 9]);
    assert_eq!(run_for_json(&tool, &format!("inspect {}", path(&blob)))["ciphertexts"][0]["key"], TEST_KEY);
    assert_refused(&tool, &format!("decrypt --key other {}", path(&blob)), "is for the key");

    let node = cluster.node(1).unwrap();
    let (for_certificates, for_tokens) = (node.settings.listen.callers, node.token_addresses().unwrap().grpc);
    let service = cluster.cli_as(&cluster.service);
    assert_refused(&tool, &format!("reencrypt --key {TEST_KEY} --in-place {}", path(&blob)), "AWS's ReEncrypt");
    for line in ["approval list", "audit tail"] {
        assert_refused(&tool, line, "needs a certificate");
    }
    for line in ["credential list", "report"] {
        assert_refused(&tool, line, "use the certificate of another identity");
    }
    assert_refused(&tool, &format!("whoami --addr {for_certificates}"), "this port requires a certificate");
    assert_refused(&service, &format!("key list --addr {for_tokens}"), "correct the ports in --addr");
    assert_refused(&service, &format!("key list --token-file {}", path(file)), "both a certificate and a token");
}

/// Returns the id of the subject's credential, and a JWT.
fn accept_jwts_after_a_refresh(cluster: &ProcessCluster, app: &str) -> (String, String) {
    let (old, new) = (TestIssuer::generate("prod").unwrap(), TestIssuer::generate("prod").unwrap());
    let (file, refresher) = (cluster.folder.join("jwks.json"), identity_uri("service", "jwks"));
    let with_authority = old.key_set().replacen('[', r#"[{"use":"x509-svid","kty":"EC"},"#, 1);
    fs::write(&file, format!("\u{feff}{with_authority}\r\n")).unwrap();
    let set =
        format!("issuer set prod --iss {ISS} --audience {AUDIENCE} --keys {} --refresher {refresher}", path(&file));
    let (shown, stored) = approve_and_run(cluster, &set);
    let kid = stored["issuer"]["key_ids"][0].as_str().unwrap();
    assert!(
        shown.contains(&format!("key {kid}: RSA")) && shown.contains(&format!("{refresher} can replace")),
        "{shown}"
    );
    assert_eq!(stored["skipped_keys"], 1);
    let bare = format!("issuer set prod --audience {AUDIENCE}");
    assert_refused(&cluster.cli_as(&cluster.administrator), &bare, "would lose these settings: --iss");
    let (_, subject) = approve_and_run(cluster, &format!("credential create {app} --issuer prod --subject {SUBJECT}"));
    let waiting =
        cluster.cli_as(&cluster.administrator).run(&split(&set.replace(ISS, "https://other.example"))).unwrap();
    let show = format!("approval show {}", parse_approval_id(&waiting).unwrap());
    for text in [waiting.stderr, run_for_text(&cluster.cli_as(&cluster.custodians[0].credentials), &show)] {
        assert!(text.contains(&format!("from {ISS} to https://other.example")) && text.contains(SUBJECT), "{text}");
    }

    fs::write(&file, new.key_set()).unwrap();
    let refresh = format!("issuer refresh prod {}", path(&file));
    assert_refused(&cluster.cli_as(&cluster.administrator), &refresh, "refresher");
    let tool = cluster.cli_as(&cluster.callers.issue("service", "jwks").unwrap());
    assert_eq!([(); 2].map(|()| run_for_json(&tool, &refresh)["changed"].as_bool()), [Some(true), Some(false)]);
    let changes = run_for_text(&cluster.cli_as(&cluster.auditor), "audit search --rights");
    let refreshes: Vec<&str> = changes.lines().filter(|line| line.contains("SetIssuerKeys  ok")).collect();
    assert!(matches!(refreshes[..], [swap] if swap.contains("issuer prod  replaced keys")), "{changes}");
    let jwt = old.sign_jwt(SUBJECT).unwrap();
    for line in [format!("issuer refresh prod {jwt}"), format!("issuer set prod --audience a --keys {jwt}")] {
        let message = tool.run(&split(&line)).unwrap().stderr;
        assert!(message.contains("looks like a token") && !message.contains(&jwt[..40]), "{message}");
    }
    (subject["id"].as_str().unwrap().to_owned(), new.sign_jwt(SUBJECT).unwrap())
}

async fn wait_until_use_is_stored(auditor: &Tool, id: &str) {
    let is_used = |one: &Value| one["id"] == id && one["last_use"].is_string();
    while !run_for_json(auditor, "credential list")["credentials"].as_array().unwrap().iter().any(is_used) {
        tokio::time::sleep(10 * LOOK_EVERY).await;
    }
}

/// A script from before feature level 7 does not name the two calls, and must neither wait nor remove them.
fn check_policy_keeps_credentials_until_custodians_agree(cluster: &ProcessCluster) {
    let calls = "--operation CreateJoinTicket --operation AddSlot --operation AllowCertificate --operation RotateRoot";
    let line = format!("approval policy --approvals {THRESHOLD} {calls}");
    let root = cluster.cli_as(&cluster.administrator);
    assert!(run_for_text(&root, &line).contains("CreateCredential, SetIssuer"));
    run_with_approvals(
        cluster,
        &cluster.custodians[..THRESHOLD],
        &split(&format!("{line} --without CreateCredential")),
    )
    .unwrap();
    let policy = run_for_text(&root, "approval policy");
    assert!(policy.contains("SetIssuer") && !policy.contains("CreateCredential"), "{policy}");
    run_with_approvals(cluster, &cluster.custodians[..THRESHOLD], &split("approval policy --none")).unwrap();
    let policy = run_for_text(&root, &format!("{line} --without CreateCredential"));
    assert!(policy.contains("SetIssuer") && !policy.contains("CreateCredential"), "after an empty one: {policy}");
}

fn check_denied_credential_is_named(cluster: &ProcessCluster, id: &str) {
    let root = cluster.cli_as(&cluster.administrator);
    let listed = run_for_text(&root, "credential list");
    assert!(listed.lines().all(|line| line.contains(id) == line.contains("(denied)")), "{listed}");
    assert_eq!(run_for_json(&root, "role denied")["certificates"][0]["credential"], id);
    let number = parse_approval_id(&root.run(&["role", "allow", id]).unwrap()).unwrap();
    assert!(run_for_text(&root, &format!("approval show {number}")).contains(&format!("the credential {id}")));
}

#[test]
fn credentials_are_approved_work_everywhere_at_once_and_end_at_once() {
    block_on_test_with_timeout(async {
        let cluster = start_cluster_with_default_policy().await;
        let (root, auditor) = (cluster.cli_as(&cluster.administrator), cluster.cli_as(&cluster.auditor));
        let app = identity_uri("service", "app");
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        run_for_text(&root, &format!("role grant {app} {TEST_KEY}=encrypt,decrypt"));

        let (first, first_file) = create_access_key_with_approvals(&cluster, &app);
        let link = cluster.folder.join("token");
        swap_token(&link, "first", &fs::read_to_string(&first_file).unwrap());
        let (fixed, following) = (clients_with_token(&cluster, &first_file), clients_with_token(&cluster, &link));
        for client in fixed.iter().chain(&following) {
            encrypt_many_at_once(client).await;
        }
        check_command_line_with_token(&cluster, &first_file, &app);
        let (subject, jwt) = accept_jwts_after_a_refresh(&cluster, &app);
        check_policy_keeps_credentials_until_custodians_agree(&cluster);
        wait_until_use_is_stored(&auditor, &first).await;

        run_for_text(&root, &format!("role deny {first}"));
        assert!(matches!(fixed[0].encrypt(TEST_KEY, "text", &[]).await, Err(Error::Denied { .. })));
        check_denied_credential_is_named(&cluster, &first);
        run_with_approvals(&cluster, &cluster.custodians[..THRESHOLD], &["role", "allow", &first]).unwrap();

        let (mut streams, login) = (Vec::new(), fixed[0].login(None).await.unwrap());
        for client in &fixed {
            let mut stream = client.pipeline().await.unwrap();
            assert!(encrypts_on_stream(&mut stream).await);
            streams.push(stream);
        }
        let login_file = cluster.folder.join("login");
        swap_token(&login_file, "login-1", login.token.expose());
        let logged_in = clients_with_token(&cluster, &login_file);
        logged_in[1].encrypt(TEST_KEY, "text", &[]).await.unwrap();
        swap_token(&link, "second", &format!("\u{feff}{jwt}\r\n"));
        let deleted = run_for_json(&root, &format!("credential delete {first}"));
        for stream in &mut streams {
            assert!(!encrypts_on_stream(stream).await);
        }
        for client in fixed.iter().chain(&logged_in) {
            let refused = client.encrypt(TEST_KEY, "text", &[]).await;
            assert!(matches!(refused, Err(Error::Denied { .. })), "{refused:?}");
        }
        for client in &following {
            encrypt_many_at_once(client).await;
        }
        let changes = run_for_text(&auditor, "audit search --rights");
        let is_named = |call: &str| changes.lines().any(|line| line.contains(call) && line.contains(&first));
        assert!(is_named("CreateCredential") && is_named("DeleteCredential"), "{changes}");

        let calls = run_for_text(&auditor, &format!("audit search --credential {first} --output json"));
        let key_hash = deleted["key_hash"].as_str().unwrap();
        assert!(calls.contains("Encrypt") && calls.lines().all(|line| line.contains(key_hash)), "{calls}");

        create_access_key(&cluster, &app).await.unwrap();
        let report = run_for_json(&auditor, "report");
        let line = report["lines"].as_array().unwrap().iter().find(|line| line["id"] == "credentials").unwrap();
        assert!(line["finding"].as_str().unwrap().contains("1 access key and 1 subject"), "{line}");
        assert!(line["finding"].as_str().unwrap().contains("An administrator alone can"), "{line}");
        let mistyped = root.must(&["credential", "create", &app, "--tenant", "shpo"]).unwrap().stderr;
        assert!(mistyped.contains("the tenant shpo has no keys"), "{mistyped}");
        assert!(root.must(&["role", "delete", &app]).unwrap().stderr.contains(&subject));

        // An identity that gets a role later loses the use of its tokens.
        following[0].caller().await.unwrap();
        run_for_text(&root, &format!("role grant {app} administrator"));
        assert_refused(&root, &format!("credential create {app}"), "needs a certificate");
        for client in &following {
            assert!(matches!(client.caller().await, Err(Error::Denied { .. })));
            assert!(matches!(client.get_key(TEST_KEY).await, Err(Error::Denied { .. })));
        }
    });
}
