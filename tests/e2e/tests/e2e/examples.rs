//! Runs the examples of the client library and the Python example against a real node.

use claviger_harness::cluster::Cluster;
use claviger_harness::development::{Banner, banner, start};
use claviger_harness::folder::Folder;
use claviger_harness::process::Process;
use claviger_harness::stage::{WITNESS, alone, create};
use claviger_harness::tool::{Tool, example};
use std::path::{Path, PathBuf};
use std::process::Command;

const KEY: &str = "tenants/default/keys/shown";
/// The interpreter that has the modules which .ci/setup installs. Another one may come first on the path.
const PYTHON: &str = "/usr/bin/python3";

struct House {
    node: Process,
    administrator: Tool,
    program: Tool,
    folder: Folder,
}

/// A development node with a key.
fn house(name: &str) -> House {
    let folder = Folder::new(name).unwrap();
    let mut node = start(&folder, &folder.join("data")).unwrap();
    let Banner { administrator, program, .. } = banner(&folder, &mut node).unwrap();
    administrator.must(&["key", "create", "shown"]).unwrap();
    House { node, administrator, program, folder }
}

/// Runs a program with the identity of `who`, asserts that it succeeds, and returns its standard output.
fn said(who: &Tool, command: &mut Command) -> String {
    let out = who.surround(command).output().unwrap();
    let said = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(out.status.success(), "{command:?}: {said}\n{}", String::from_utf8_lossy(&out.stderr));
    said
}

fn shown(who: &Tool, name: &str, argument: &str) -> String {
    said(who, Command::new(example(name).unwrap()).arg(argument))
}

#[test]
fn examples_of_the_client_library_do_what_they_say() {
    let mut house = house("examples");
    let (administrator, program) = (&house.administrator, &house.program);
    let told = said(program, Command::new(example("encrypt").unwrap()).args([KEY, "in confidence"]));
    assert!(told.contains("opened: in confidence\n") && told.contains("without its context: refused"), "{told}");

    let told = shown(administrator, "keys", "twice");
    assert!(
        told.contains("version 2 encrypts now\n") && told.ends_with("another call for it: already_exists\n"),
        "{told}"
    );

    assert!(shown(program, "many", KEY).starts_with("1000 messages, "));

    let told = shown(program, "errors", KEY);
    for line in
        ["a good call: done\n", "ask otherwise (bad_name)", "ask otherwise (undecryptable)", "ask an administrator"]
    {
        assert!(told.contains(line), "{line:?} is not in {told}");
    }

    let told = shown(administrator, "freshness", KEY);
    assert_eq!(told.lines().count(), 3, "{told}");
    house.node.kill().unwrap();
}

#[test]
fn the_manual_shows_the_service_config_that_the_example_uses() {
    let config = include_str!("../../../../client/grpc-service-config.json");
    assert!(include_str!("../../../../client/README.md").contains(&format!("```json\n{config}```")));
}

/// Whether Python and the example's dependencies are installed. In CI a missing one fails the test.
fn python() -> bool {
    let missing = [
        (!Path::new(PYTHON).exists()).then_some("python3"),
        (!imports("grpc")).then_some("python3-grpcio"),
        (!imports("google.protobuf")).then_some("python3-protobuf"),
        (!Path::new("/usr/bin/protoc").exists()).then_some("protobuf-compiler"),
        (!Path::new("/usr/bin/grpc_python_plugin").exists()).then_some("protobuf-compiler-grpc"),
        (!Path::new("/usr/include/google/protobuf/timestamp.proto").exists()).then_some("libprotobuf-dev"),
    ];
    let missing: Vec<&str> = missing.into_iter().flatten().collect();
    assert!(missing.is_empty() || std::env::var("CI").as_deref() != Ok("true"), "CI=true, and there is no {missing:?}");
    if !missing.is_empty() {
        eprintln!("skipped: the Python example needs {}; `make setup` installs it", missing.join(", "));
    }
    missing.is_empty()
}

fn imports(module: &str) -> bool {
    Command::new(PYTHON).args(["-c", &format!("import {module}")]).output().is_ok_and(|out| out.status.success())
}

#[test]
fn the_python_example_does_what_it_says() {
    if !python() {
        return;
    }
    let mut house = house("python");
    let script: PathBuf = [env!("CARGO_MANIFEST_DIR"), "..", "..", "client", "python", "example.py"].iter().collect();
    // `-B` keeps Python from writing bytecode files into the repository.
    let run = |who: &Tool, arguments: &[&str]| {
        said(who, Command::new(PYTHON).arg("-B").arg(&script).args(arguments).current_dir(house.folder.path()))
    };
    let told = run(&house.program, &[KEY]);
    assert!(told.starts_with("141 bytes under version 1, at revision "), "{told}");
    assert!(told.contains("opened: in confidence\nwithout its context: INVALID_ARGUMENT\n"), "{told}");

    let told = run(&house.administrator, &["--create", "tenants/default/keys/python"]);
    assert!(told.starts_with("made tenants/default/keys/python once, at revision "), "{told}");
    let opened = house.program.run_with(&["encrypt", "--key", "python"], b"x").unwrap();
    assert_eq!(opened.code, 0, "the key that Python made is there: {}", opened.stderr);
    house.node.kill().unwrap();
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

#[test]
fn plain_grpc_gets_past_a_sealed_node_that_then_hangs() {
    if !python() {
        return;
    }
    alone(async {
        let cluster = Cluster::start_open(3, "plain-grpc").await.unwrap();
        create(&cluster, WITNESS).await.unwrap();
        cluster.tool_at(2, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.address().to_string()).collect();
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../client/python");
        let (target, pid) = (format!("ipv4:{}", addresses.join(",")), cluster.node(2).unwrap().pid().unwrap());
        let words = ["-B", "-c", KEEP_ENCRYPTING, folder, &target, WITNESS, &pid.to_string()];
        said(&cluster.tool(&cluster.service), Command::new(PYTHON).args(words));
    });
}
