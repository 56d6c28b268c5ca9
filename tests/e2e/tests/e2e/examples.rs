//! Runs the examples of the client library and the Python example against a real node.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::dev_node::{DevBanner, spawn_dev_node, wait_until_open_and_parse_banner};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, ensure_key};
use claviger_harness::folder::Folder;
use claviger_harness::pki::{TestCredentials, identity_uri, path};
use claviger_harness::process::Process;
use claviger_harness::tool::{Tool, example_path};
use std::path::PathBuf;
use std::process::Command;

const KEY: &str = "tenants/default/keys/shown";
/// `tools/build/cargo` puts the one with the modules of tests/requirements.txt first on the path.
const PYTHON: &str = "python3";

struct DevNodeFixture {
    node: Process,
    administrator: Tool,
    program: Tool,
    folder: Folder,
}

/// A development node with a key.
fn start_dev_node_with_key(name: &str) -> DevNodeFixture {
    let folder = Folder::new(name).unwrap();
    let mut node = spawn_dev_node(&folder, &folder.join("data")).unwrap();
    let DevBanner { administrator, program, .. } = wait_until_open_and_parse_banner(&folder, &mut node).unwrap();
    administrator.must(&["key", "create", "shown"]).unwrap();
    DevNodeFixture { node, administrator, program, folder }
}

/// Runs a program with the identity of `who`, asserts that it succeeds, and returns its standard output.
fn run_as_caller_expecting_success(who: &Tool, command: &mut Command) -> String {
    let out = who.apply_env_to(command).output().unwrap();
    let stdout = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(out.status.success(), "{command:?}: {stdout}\n{}", String::from_utf8_lossy(&out.stderr));
    stdout
}

fn run_example(who: &Tool, name: &str, argument: &str) -> String {
    run_as_caller_expecting_success(who, Command::new(example_path(name).unwrap()).arg(argument))
}

#[test]
fn examples_of_the_client_library_do_what_they_say() {
    let mut fixture = start_dev_node_with_key("examples");
    let (administrator, program) = (&fixture.administrator, &fixture.program);
    let output = run_as_caller_expecting_success(
        program,
        Command::new(example_path("encrypt").unwrap()).args([KEY, "in confidence"]),
    );
    assert!(output.contains("opened: in confidence\n") && output.contains("without its context: refused"), "{output}");

    let output = run_example(administrator, "keys", "twice");
    assert!(
        output.contains("version 2 encrypts now\n") && output.ends_with("another call for it: already_exists\n"),
        "{output}"
    );

    assert!(run_example(program, "many", KEY).starts_with("1000 messages, "));

    let output = run_example(program, "errors", KEY);
    for line in [
        "a good call: done\n",
        "change the request (bad_name)",
        "change the request (undecryptable)",
        "ask an administrator",
    ] {
        assert!(output.contains(line), "{line:?} is not in {output}");
    }

    let output = run_example(administrator, "freshness", KEY);
    assert_eq!(output.lines().count(), 3, "{output}");
    fixture.node.kill().unwrap();
}

#[test]
fn the_manual_shows_the_service_config_that_the_example_uses() {
    let config = include_str!("../../../../client/grpc-service-config.json");
    assert!(include_str!("../../../../client/README.md").contains(&format!("```json\n{config}```")));
}

#[test]
#[ignore = "needs grpcio and protoc: make test-external"]
fn the_python_example_does_what_it_says() {
    let mut fixture = start_dev_node_with_key("python");
    let script: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "..", "client", "python", "example.py"].iter().collect();
    // `-B` keeps Python from writing bytecode files into the repository.
    let run = |who: &Tool, arguments: &[&str]| {
        run_as_caller_expecting_success(
            who,
            Command::new(PYTHON).arg("-B").arg(&script).args(arguments).current_dir(fixture.folder.path()),
        )
    };
    let output = run(&fixture.program, &[KEY]);
    assert!(output.starts_with("141 bytes under version 1, at revision "), "{output}");
    assert!(output.contains("opened: in confidence\nwithout its context: INVALID_ARGUMENT\n"), "{output}");

    let output = run(&fixture.administrator, &["--create", "tenants/default/keys/python"]);
    assert!(output.starts_with("made tenants/default/keys/python once, at revision "), "{output}");
    let opened = fixture.program.run_with_input(&["encrypt", "--key", "python"], b"x").unwrap();
    assert_eq!(opened.code, 0, "the key that Python made is there: {}", opened.stderr);
    fixture.node.kill().unwrap();
}

/// Encrypts 30 times at the addresses in its second argument, with the example's options but without health checks, as grpc-js would.
/// After ten answers it pauses the process in its fourth argument. A call that fails ends it.
const KEEP_ENCRYPTING: &str = r#"
import json, os, signal, sys, tempfile
sys.path.insert(0, sys.argv[1])
import example
config = json.loads(dict(example.OPTIONS)["grpc.service_config"])
del config["healthCheckConfig"]
example.OPTIONS[:] = {**dict(example.OPTIONS), "grpc.service_config": json.dumps(config)}.items()
# A list of addresses is no name for TLS.
example.OPTIONS.append(("grpc.ssl_target_name_override", "127.0.0.1"))
example.CALL_SECONDS = 6
with tempfile.TemporaryDirectory() as folder:
    example.generate(folder)
    caller = example.Caller(example.connect(sys.argv[2]))
    for count in range(30):
        if count == 10:
            os.kill(int(sys.argv[4]), signal.SIGSTOP)
        caller.encrypt(sys.argv[3], b"x", {})
"#;

/// The grpcio wheels do not support Ed25519. These are the commands of the Python library's README.
fn reissue_with_p256(cluster: &ProcessCluster, old: &TestCredentials, uri: &str) {
    let (request, prefix) = (old.cert.with_extension("csr"), old.cert.with_extension(""));
    let mut openssl = Command::new("openssl");
    openssl.args("req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=new".split(' '));
    assert!(openssl.args(["-keyout", path(&old.key), "-out", path(&request)]).status().unwrap().success());

    std::fs::remove_file(&old.cert).unwrap();
    let ca = cluster.callers.cert_path().with_file_name("");
    let issue = format!(
        "cert issue --ca {} --csr {} --out {} --uri {uri} --ip 127.0.0.1",
        path(&ca),
        path(&request),
        path(&prefix)
    );
    cluster.cli_as(&cluster.operator).must_line(&issue).unwrap();
}

#[test]
#[ignore = "needs grpcio and protoc: make test-external"]
fn plain_grpc_client_fails_over_from_a_sealed_node_that_then_hangs() {
    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::prepare_without_starting(3, "plain-grpc").unwrap();
        for node in &cluster.nodes {
            reissue_with_p256(&cluster, &node.settings.callers.1, &identity_uri("node", &node.id().to_string()));
        }
        reissue_with_p256(&cluster, &cluster.service, &identity_uri("service", "billing"));
        cluster.start_open_and_grant_roles().await.unwrap();

        ensure_key(&cluster, TEST_KEY).await.unwrap();
        cluster.cli_at_node_as(2, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.client_address().to_string()).collect();
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../client/python");
        let (target, pid) = (format!("ipv4:{}", addresses.join(",")), cluster.node(2).unwrap().pid().unwrap());
        let args = ["-B", "-c", KEEP_ENCRYPTING, folder, &target, TEST_KEY, &pid.to_string()];
        run_as_caller_expecting_success(&cluster.cli_as(&cluster.service), Command::new(PYTHON).args(args));
    });
}
