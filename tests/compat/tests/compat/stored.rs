//! What users stored with an earlier release opens in this one, whole: `tests/compat` keeps it, made by that release's own
//! programs. Each test unpacks a copy and starts today's programs on it.

use claviger_harness::cluster::SETTLED_WITHIN;
use claviger_harness::folder::Folder;
use claviger_harness::node::READY_WITHIN;
use claviger_harness::pki::path;
use claviger_harness::ports;
use claviger_harness::process::{LOOK_EVERY, Process};
use claviger_harness::tool::{Ran, Tool, binary};
use serde_json::Value;
use std::fs;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Formats whose archives are kept.
const FORMATS: [&str; 5] = ["format-1", "format-3", "format-4", "format-5", "format-6"];

/// Unpacks an archive; answers where it lies.
fn unpacked(folder: &Folder, format: &str, name: &str) -> PathBuf {
    let archive = format!("{}/{format}/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    let done = Command::new("tar").args(["-xzf", &archive, "-C", path(folder.path())]).output().unwrap();
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    folder.join(name)
}

/// Runs a command again and again until it ends with 0.
fn until_done(tool: &Tool, words: &[&str], within: Duration) -> Ran {
    let started = Instant::now();
    loop {
        let ran = tool.run(words).unwrap();
        if ran.code == 0 {
            return ran;
        }
        assert!(started.elapsed() < within, "{words:?}: {}", ran.stderr);
        sleep(LOOK_EVERY);
    }
}

/// What moves on by itself: the state's revision, and when a share was shown last.
const MOVES_ON: [&str; 2] = ["revision", "proven_time"];

/// Feature level 7 adds these calls, and no others, to the end of an approval policy.
fn has_gained_credential_calls(then: &Value, now: &Value) -> bool {
    let added = ["CreateCredential", "SetIssuer"].map(Value::from);
    then.as_array().zip(now.as_array()).is_some_and(|(then, now)| *now == [&then[..], &added].concat())
}

/// Whether today's answer still says everything that the kept one says. There may be more in it.
fn still_says(kept: &Value, today: &Value) -> bool {
    match (kept, today) {
        (Value::Object(kept), Value::Object(today)) => {
            let same = |name: &str, then: &Value, now: &Value| {
                still_says(then, now)
                    || (name == "operations" && has_gained_credential_calls(then, now))
                    || (MOVES_ON.contains(&name) && (then.as_u64(), then.as_str()) <= (now.as_u64(), now.as_str()))
            };
            kept.iter().all(|(name, then)| today.get(name).is_some_and(|now| same(name, then, now)))
        }
        (Value::Array(kept), Value::Array(today)) => {
            kept.len() == today.len() && kept.iter().zip(today).all(|(kept, today)| still_says(kept, today))
        }
        (kept, today) => kept == today,
    }
}

/// Gives the commands of one folder again, each as its caller then, and compares what they answer. How many there were.
fn answers_are_the_same(folder: &Path, caller: impl Fn(&str) -> Tool) -> usize {
    let files = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path());
    let commands: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "command")).collect();
    for command in &commands {
        let text = fs::read_to_string(command).unwrap();
        let (who, words) = text.trim_end().split_once('\n').unwrap();
        let words: Vec<&str> = ["--output", "json"].into_iter().chain(words.lines()).collect();
        let kept = serde_json::from_slice(&fs::read(command.with_extension("json")).unwrap()).unwrap();
        let today = caller(who).must(&words).unwrap().json().unwrap();
        assert!(still_says(&kept, &today), "{words:?}\nthen {kept:#}\ntoday {today:#}");
    }
    commands.len()
}

fn decrypts(tool: &Tool, folder: &Path, words: &[&str], plaintext: &str) {
    let opened = tool.must(&[&["decrypt"], words].concat()).unwrap().stdout;
    assert!(opened == fs::read(folder.join(plaintext)).unwrap(), "{words:?} is another text");
}

#[test]
fn a_development_node_of_every_release_opens() {
    for format in FORMATS {
        let outer = Folder::new("released-dev").unwrap();
        let folder = unpacked(&outer, format, "dev");
        let listen = ports::free().unwrap().to_string();
        let mut command = Command::new(binary("clavigerd").unwrap());
        command.args(["dev", "--data", path(&folder.join("node")), "--listen", &listen]);
        let mut node = Process::start(&outer, "dev", &mut command).unwrap();
        let caller = |who: &str| {
            let file = |name: String| folder.join("node/tls").join(name);
            let tool = Tool::at_home(outer.path()).in_folder(&folder).with("CLAVIGER_ADDR", &listen);
            let tool = tool.with("CLAVIGER_CA", file("callers-ca.pem".into()));
            tool.with("CLAVIGER_CERT", file(format!("{who}.pem"))).with("CLAVIGER_KEY_FILE", file(format!("{who}.key")))
        };
        until_done(&caller("me"), &["operator", "status"], READY_WITHIN);
        assert_eq!(answers_are_the_same(&folder.join("answers"), caller), 2);
        let app = caller("app");
        decrypts(&app, &folder, &["--key", "invoices", "--context", "year=2026", "short.clav"], "short.txt");
        decrypts(&app, &folder, &["--key", "invoices", "long.clav"], "long.txt");
        assert!(node.stop(SETTLED_WITHIN).unwrap().success());
    }
}

/// Three nodes with the folders, configurations and certificates of an earlier release, on ports of today.
struct Cluster {
    outer: Folder,
    folder: PathBuf,
    callers: Vec<SocketAddrV4>,
    nodes: Vec<Process>,
}

impl Cluster {
    fn unpack(format: &str) -> Cluster {
        Cluster::unpack_archive(format, "cluster")
    }

    fn unpack_archive(format: &str, name: &str) -> Cluster {
        let outer = Folder::new("released").unwrap();
        let folder = unpacked(&outer, format, name);
        Cluster { outer, folder, callers: Vec::new(), nodes: Vec::new() }
    }

    fn caller(&self, who: &str) -> Tool {
        let addresses: Vec<_> = self.callers.iter().map(ToString::to_string).collect();
        let tool = Tool::at_home(self.outer.path()).in_folder(&self.folder).with("CLAVIGER_ADDR", addresses.join(","));
        let tool = tool.with("CLAVIGER_CA", "pki/callers/ca.crt").with("CLAVIGER_CERT", format!("pki/{who}.crt"));
        tool.with("CLAVIGER_KEY_FILE", format!("pki/{who}.key"))
    }

    fn start(&mut self, node: usize, peers: &[(usize, SocketAddrV4)]) {
        let (home, callers) = (self.folder.join(format!("node{node}")), ports::free().unwrap());
        let own = peers.iter().find(|(id, _)| *id == node).unwrap().1;
        let mut command = Command::new(binary("clavigerd").unwrap());
        command.arg("run").arg("--config").arg(home.join("clavigerd.toml"));
        command.env("CLAVIGERD_LISTEN_CLIENTS", callers.to_string()).env("CLAVIGERD_LISTEN_PEERS", own.to_string());
        command.env("CLAVIGERD_LISTEN_METRICS", ports::free().unwrap().to_string());
        command.envs(peers.iter().map(|(id, at)| (format!("CLAVIGERD_PEERS_{id}"), at.to_string())));
        if home.join("tokens").exists() {
            let tokens = format!("directories.tokendir = {}\nlog.level = ERROR\n", home.join("tokens").display());
            fs::write(home.join("softhsm2.conf"), tokens).unwrap();
            command.env("SOFTHSM2_CONF", home.join("softhsm2.conf"));
            command.env("CLAVIGERD_HSM_MODULE", claviger_harness::hsm::module_path().unwrap());
        }
        self.nodes.push(Process::start(&self.outer, &format!("node{node}"), &mut command).unwrap());
        self.callers.push(callers);
    }

    /// Waits until a node's log says that.
    fn says(&self, node: usize, text: &str) {
        let started = Instant::now();
        let log = || fs::read_to_string(self.nodes[node - 1].log()).unwrap();
        while !log().contains(text) {
            assert!(started.elapsed() < SETTLED_WITHIN, "node {node} does not say {text:?}: {}", log());
            sleep(LOOK_EVERY);
        }
    }

    fn bring_share(&self, who: &str) {
        let (share, identity) = (format!("shares/{who}.share"), format!("people/{who}.custodian"));
        let words = ["custodian", "offer", &share, "--identity", &identity];
        until_done(&self.caller(who), &words, READY_WITHIN);
    }
}

#[test]
fn a_cluster_of_every_release_opens_whole() {
    for format in FORMATS {
        let mut cluster = Cluster::unpack(format);
        let peers: Vec<_> = (1..=3).map(|id| (id, ports::free().unwrap())).collect();
        assert_eq!(answers_are_the_same(&cluster.folder.join("answers/offline"), |who| cluster.caller(who)), 10);
        peers.iter().for_each(|(id, _)| cluster.start(*id, &peers));
        // The first by AES-GCM, the second by key wrap: neither needs the other, nor a custodian.
        for node in [1, 2] {
            cluster.says(node, "its HSM has opened the node");
        }
        ["ben", "cleo"].iter().for_each(|who| cluster.bring_share(who));
        until_done(&cluster.caller("root"), &["operator", "status"], SETTLED_WITHIN);
        assert_eq!(answers_are_the_same(&cluster.folder.join("answers/online"), |who| cluster.caller(who)), 7);
        everything_decrypts(&cluster);
    }
}

#[test]
fn a_learner_a_witness_and_the_rules_of_feature_level_10_open() {
    let mut cluster = Cluster::unpack_archive("format-6", "level-10");
    let peers: Vec<_> = (1..=3).map(|id| (id, ports::free().unwrap())).collect();
    peers.iter().for_each(|(id, _)| cluster.start(*id, &peers));
    let (me, app, folder) = (cluster.caller("me"), cluster.caller("app"), &cluster.folder);

    let learner = cluster.callers[1].to_string();
    until_done(&me, &["role", "list", "--addr", &learner], SETTLED_WITHIN);
    assert_eq!(answers_are_the_same(&folder.join("answers"), |who| cluster.caller(who)), 5);
    decrypts(&app, folder, &["--key", "orders", "cut-off.clav"], "message");
    app.must(&["verify", "--key", "root-ca", "--version", "1", "--signature", "old.sig", "message"]).unwrap();

    let members = me.run(&["operator", "members"]).unwrap();
    assert!(members.text().contains("witness"), "{}", members.text());

    let search = ["--output", "json", "audit", "search", "--since", "2026-12-01", "--operation", "Encrypt"];
    let records = me.must(&search).unwrap();
    assert!(records.text().contains(r#""cut_off":true"#), "{}", records.text());
}

fn everything_decrypts(cluster: &Cluster) {
    let (app, folder) = (cluster.caller("app"), &cluster.folder);
    let backup = "tenants/acme/keys/backup";
    decrypts(&app, folder, &["--key", "invoices", "--context", "year=2026", "first.clav"], "short.txt");
    decrypts(&app, folder, &["--key", "invoices", "second.clav"], "long.txt");
    decrypts(&app, folder, &["--key", "invoices", "third.clav"], "short.txt");
    decrypts(&app, folder, &["--key", backup, "backup.clav"], "long.txt");
    let refused = |words: &[&str], why: &str| {
        let ran = app.run(words).unwrap();
        assert!(ran.code == 1 && ran.stderr.contains(why), "{}", ran.stderr);
    };
    refused(&["decrypt", "--key", backup, "old-version.clav"], "below the key's minimum");
    refused(&["decrypt", "--key", "archive", "archived.clav"], "disabled");
    cluster.caller("root").must(&["key", "enable", "archive"]).unwrap();
    decrypts(&app, folder, &["--key", "archive", "archived.clav"], "short.txt");
    let old = cluster.caller("old").run(&["key", "list"]).unwrap();
    assert!(old.code == 1, "a denied certificate is still denied");
}

/// Each snapshot, the older one from before the root key was rotated, goes on in a new node that never belonged to the cluster.
#[test]
fn a_snapshot_of_every_release_is_restored() {
    for (format, file) in FORMATS.iter().flat_map(|format| [(format, "before"), (format, "after")]) {
        let mut cluster = Cluster::unpack(format);
        cluster.start(4, &[(4, ports::free().unwrap())]);
        let root = cluster.caller("root");
        let snapshot = format!("{file}.snapshot");
        until_done(&root, &["operator", "snapshot", "restore", &snapshot], READY_WITHIN);
        let recover = ["--output", "json", "operator", "recover", "--unasked", "1,2,3"];
        let asked = root.must(&recover).unwrap().json().unwrap();
        let digest = asked["mandate"]["digest"].as_str().unwrap().to_owned();
        for who in ["ada", "dan"] {
            let (share, identity) = (format!("shares/{who}.share"), format!("people/{who}.custodian"));
            let words = ["custodian", "consent", &share, "--identity", &identity, "--mandate", &digest];
            cluster.caller(who).must(&words).unwrap();
        }
        assert_eq!(cluster.nodes[0].wait(SETTLED_WITHIN).unwrap().code(), Some(3), "it ends, to be started again");
        (cluster.nodes, cluster.callers) = Default::default();
        cluster.start(4, &[(4, ports::free().unwrap())]);
        ["ada", "dan"].iter().for_each(|who| cluster.bring_share(who));
        until_done(&cluster.caller("root"), &["operator", "status"], SETTLED_WITHIN);
        let (app, folder) = (cluster.caller("app"), &cluster.folder);
        decrypts(&app, folder, &["--key", "invoices", "--context", "year=2026", "first.clav"], "short.txt");
        decrypts(&app, folder, &["--key", "invoices", "second.clav"], "long.txt");
    }
}

/// The snapshot holds each node's newest signed head, so files that end before it miss something.
#[test]
fn refuses_an_audit_log_that_ends_before_the_page_that_a_snapshot_knows() {
    let cluster = Cluster::unpack(FORMATS[0]);
    let mut logs: Vec<_> =
        fs::read_dir(cluster.folder.join("node1/data/files")).unwrap().map(|f| f.unwrap().path()).collect();
    logs.retain(|file| file.file_name().unwrap().to_str().unwrap().starts_with("audit-"));
    logs.sort();
    let verify = |logs: &[PathBuf], cert: &str| {
        let words = ["audit", "verify", "--cert", cert, "--snapshot", "after.snapshot"];
        let files = logs.iter().map(|file| path(file));
        cluster.caller("root").run(&words.into_iter().chain(files).collect::<Vec<_>>()).unwrap()
    };
    let whole = verify(&logs, "node1/peer.crt");
    assert!(whole.code == 0 && whole.text().contains("the snapshot knows is in the files"), "{}", whole.stderr);
    let cut = verify(&logs[..1], "node1/peer.crt");
    assert!(
        cut.code == 1 && cut.stderr.contains("are missing: the snapshot shows that they were written"),
        "{}",
        cut.stderr
    );
}

/// `tools/build/cargo` puts the one with the modules of tests/requirements.txt first on the path.
const PYTHON: &str = "python3";

/// Runs a program of docs/vectors, which share no code with ours.
fn independently(folder: &Path, words: &[&str]) -> Vec<u8> {
    let programs = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/vectors");
    // No compiled Python is left beside them.
    let mut command = Command::new(PYTHON);
    command.arg("-B").arg(format!("{programs}/{}", words[0])).args(&words[1..]).current_dir(folder);
    let out = command.output().unwrap();
    assert!(out.status.success(), "{words:?}: {}", String::from_utf8_lossy(&out.stderr));
    out.stdout
}

#[test]
fn the_vectors_generator_makes_the_same_vectors_again() {
    let made = independently(Path::new("/"), &["make.py"]);
    assert!(
        made == include_bytes!("../../../../docs/vectors/v1.json"),
        "docs/vectors/v1.json is not what make.py makes"
    );
}

/// Written from docs/formats.md alone: as long as it reads this, nobody depends on our programs to get at their keys.
#[test]
fn an_independent_reader_opens_the_snapshots_of_every_release() {
    for format in FORMATS {
        let outer = Folder::new("released-read").unwrap();
        let folder = unpacked(&outer, format, "cluster");
        let read = |words: &[&str]| {
            let opened = [
                "--share",
                "shares/ada.share",
                "people/ada.custodian",
                "--share",
                "shares/dan.share",
                "people/dan.custodian",
            ];
            independently(&folder, &[&["read.py"], &words[..1], &opened, &words[1..]].concat())
        };
        let listed = String::from_utf8(read(&["after.snapshot"])).unwrap();
        assert_eq!(
            listed,
            "tenants/acme/keys/backup enabled version 2\ntenants/default/keys/archive disabled version 1\n\
             tenants/default/keys/invoices enabled version 3 env=prod owner=finance\n"
        );
        let short = fs::read(folder.join("short.txt")).unwrap();
        assert!(read(&["before.snapshot", "--decrypt", "first.clav", "--context", "year=2026"]) == short);
        assert!(read(&["after.snapshot", "--decrypt", "archived.clav"]) == short, "of a disabled key");
        assert!(read(&["after.snapshot", "--decrypt", "second.clav"]) == fs::read(folder.join("long.txt")).unwrap());
        let read_log = |node: u8| {
            let files = [1, 2].map(|file| format!("node{node}/data/files/audit-{file:010}"));
            String::from_utf8(read(&["after.snapshot", "--audit", &files[0], &files[1]])).unwrap()
        };
        // Newer records go on with their details. The command line of 0.4.0 may have called any node.
        let has_call =
            |log: &str, end| log.contains(&format!("service/app call 8 tenants/default/keys/invoices outcome 2{end}"));
        let mut logs = [2, 1, 3].into_iter().map(read_log);
        assert!(logs.any(|log| has_call(&log, "\n") || has_call(&log, " from 127.0.0.1 ")), "{format}");
    }
}
