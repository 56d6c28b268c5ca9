//! Files and pipes of any size with keys of real nodes: gigabytes in constant memory, a node that is lost midway, and streams that were cut,
//! reordered, doubled, or extended. Data keys.

use claviger_harness::cluster::Cluster;
use claviger_harness::load::client;
use claviger_harness::stage::{Stage, WITNESS, valid_calls};
use claviger_harness::tool::{Tool, binary};
use claviger_proto::v1::{self, crypto_client::CryptoClient};
use claviger_proto::v1::{decrypt_stream_request as to_open, decrypt_stream_response as opened};
use claviger_proto::v1::{encrypt_stream_request as to_seal, encrypt_stream_response as sealed};
use std::fs;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread;
use tonic::{Response, Status, Streaming};

static STAGE: Stage = Stage::new("files");

/// The variable that sets how many GiB go through the pipe. `make files` sets more than the default.
const GIB: &str = "CLAVIGER_FILES_GIB";
/// Limits in KiB: on the command line's peak memory, and on the growth of a node's.
const TOOL_KIB_MAX: u64 = 64 << 10;
const NODE_KIB_MAX: u64 = 96 << 10;
const BLOCK_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 112;
const CHUNK_BYTES: usize = 65_536 + 16;

/// Generates blocks that all differ from each other.
struct Blocks {
    block: Vec<u8>,
    next: u64,
}

impl Blocks {
    fn new() -> Blocks {
        let mut state = 1_u64;
        let noise = std::iter::repeat_with(move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 56) as u8
        });
        Blocks { block: noise.take(BLOCK_BYTES).collect(), next: 0 }
    }

    fn next(&mut self) -> &[u8] {
        self.block[..8].copy_from_slice(&self.next.to_be_bytes());
        self.next += 1;
        &self.block
    }
}

/// Peak resident memory of a process, in KiB. `None` once it has exited.
fn peak_kib(pid: u32) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    line.trim().strip_suffix(" kB")?.parse().ok()
}

fn feed(mut to: ChildStdin, blocks: u64) {
    let mut made = Blocks::new();
    for _ in 0..blocks {
        to.write_all(made.next()).expect("the tool takes all of it");
    }
}

/// Copies until end of file. Returns the number of bytes, and the peak memory of `from_pid` in KiB.
fn copy(mut from: ChildStdout, mut to: ChildStdin, from_pid: u32) -> (u64, u64) {
    let (mut buffer, mut bytes, mut peak) = (vec![0; BLOCK_BYTES], 0, 0);
    loop {
        let count = from.read(&mut buffer).unwrap();
        if count == 0 {
            return (bytes, peak);
        }
        peak = peak_kib(from_pid).unwrap_or(peak);
        to.write_all(&buffer[..count]).expect("the other tool takes all of it");
        bytes += count as u64;
    }
}

/// Compares the output with what `write_blocks` wrote. Returns the number of blocks, and the peak memory of `pid` in
/// KiB.
fn compare(mut from: ChildStdout, pid: u32) -> (u64, u64) {
    let (mut made, mut block, mut peak) = (Blocks::new(), vec![0; BLOCK_BYTES], 0);
    while from.read_exact(&mut block).is_ok() {
        peak = peak_kib(pid).unwrap_or(peak);
        assert!(block == made.next(), "another plaintext");
    }
    (made.next, peak)
}

fn begun(tool: &Tool, verb: &str) -> (Child, ChildStdin, ChildStdout) {
    let mut child = tool.start(&[verb, "--key", WITNESS]).unwrap();
    let (stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    (child, stdin, stdout)
}

fn well_ended(child: Child) {
    let ran = Tool::ended(child).unwrap();
    assert_eq!(ran.code, 0, "{}", ran.stderr);
}

#[test]
fn gigabytes_go_through_two_pipes_in_constant_memory() {
    STAGE.play(async |cluster| {
        let gib: u64 = std::env::var(GIB).map_or(3, |text| text.parse().expect("a number of GiB"));
        let blocks = gib << 10;
        let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.pid().unwrap()).collect();
        let before: Vec<u64> = pids.iter().map(|pid| peak_kib(*pid).unwrap()).collect();
        let tool = cluster.tool(&cluster.service);
        let (sealing, plain, sealed) = begun(&tool, "encrypt");
        let (opening, ciphertext, opened) = begun(&tool, "decrypt");
        let (sealing_pid, opening_pid) = (sealing.id(), opening.id());
        let feeding = thread::spawn(move || feed(plain, blocks));
        let copying = thread::spawn(move || copy(sealed, ciphertext, sealing_pid));
        let (came, opening_kib) = compare(opened, opening_pid);
        feeding.join().unwrap();
        let (sealed_bytes, sealing_kib) = copying.join().unwrap();
        well_ended(sealing);
        well_ended(opening);
        assert_eq!(came, blocks);
        assert_eq!(sealed_bytes, HEADER_BYTES as u64 + (blocks << 20) / 65_536 * CHUNK_BYTES as u64);
        assert!(sealing_kib > 0 && sealing_kib < TOOL_KIB_MAX, "encrypt held {sealing_kib} KiB");
        assert!(opening_kib > 0 && opening_kib < TOOL_KIB_MAX, "decrypt held {opening_kib} KiB");
        for (pid, before) in pids.iter().zip(before) {
            // The kernel counts pages by processor, and may report a little less than before.
            let more = peak_kib(*pid).unwrap().saturating_sub(before);
            assert!(more < NODE_KIB_MAX, "a node took {more} KiB more for {gib} GiB");
        }
        valid_calls(cluster).await.unwrap();
    });
}

/// A folder for the files of one test.
struct Desk(PathBuf);

impl Desk {
    fn new(cluster: &Cluster, name: &str) -> Desk {
        let path = cluster.folder.join(name);
        fs::create_dir(&path).unwrap();
        Desk(path)
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    fn holds(&self) -> Vec<String> {
        let names = fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }
}

/// Encrypts a file at a terminal that `script` provides. Returns what the terminal showed.
fn seen_at_a_terminal(tool: &Tool, plain: &str, sealed: &str) -> String {
    let line = format!("{} encrypt --key {WITNESS} {plain} -o {sealed}", binary("claviger").unwrap().display());
    let mut script = Command::new("script");
    tool.surround(script.args(["--quiet", "--return", "--command", &line, "/dev/null"]));
    let ran = script.env("TERM", "xterm").stdin(Stdio::null()).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    String::from_utf8(ran.stdout).unwrap()
}

#[test]
fn whoever_looks_sees_how_far_a_file_is_and_a_program_sees_nothing_of_it() {
    STAGE.unharmed(async |cluster| {
        let (desk, tool) = (Desk::new(cluster, "looks"), cluster.tool(&cluster.service));
        let (plain, sealed) = (desk.path("plain"), desk.path("sealed"));
        fs::File::create(&plain).unwrap().set_len(1 << 30).unwrap();
        let seen = seen_at_a_terminal(&tool, &plain, &sealed);
        assert!(seen.contains("/1.00 GiB"), "{seen:?}");
        let ran = tool.must(&["decrypt", "--key", WITNESS, &sealed, "-o", &desk.path("back")]).unwrap();
        assert_eq!((ran.text(), ran.stderr), (String::new(), String::new()));
    });
}

#[test]
fn a_file_is_encrypted_to_its_end_though_the_node_is_lost_that_gave_its_key() {
    STAGE.play(async |cluster| {
        let desk = Desk::new(cluster, "killed");
        let tool = cluster.tool_at(2, &cluster.service).unwrap();
        let mut child = tool.start(&["encrypt", "--key", WITNESS, "-o", &desk.path("out")]).unwrap();
        let (mut stdin, mut blocks) = (child.stdin.take().unwrap(), Blocks::new());
        for _ in 0..64 {
            stdin.write_all(blocks.next()).unwrap();
        }
        assert_eq!(desk.holds().len(), 1, "the output goes to a temporary file first");
        assert!(!Path::new(&desk.path("out")).exists());
        cluster.node_mut(2).unwrap().kill().unwrap();
        for _ in 0..64 {
            stdin.write_all(blocks.next()).unwrap();
        }
        drop(stdin);
        well_ended(child);
        cluster.restart(2).await.unwrap();
        cluster.open().await.unwrap();
        let back = cluster.tool(&cluster.service).must(&["decrypt", "--key", WITNESS, &desk.path("out")]).unwrap();
        let mut made = Blocks::new();
        assert_eq!(back.stdout.len(), 128 * BLOCK_BYTES);
        assert!(back.stdout.chunks(BLOCK_BYTES).all(|block| block == made.next()));
        valid_calls(cluster).await.unwrap();
    });
}

/// Sends all frames on a streaming call, and concatenates the bytes of the responses.
async fn at_a_node<Frame, Answer>(
    frames: Vec<Frame>,
    call: impl AsyncFnOnce(tokio_stream::Iter<std::vec::IntoIter<Frame>>) -> Result<Response<Streaming<Answer>>, Status>,
    bytes: impl Fn(Answer) -> Vec<u8>,
) -> Vec<u8> {
    let mut answers = call(tokio_stream::iter(frames)).await.unwrap().into_inner();
    let mut all = Vec::new();
    while let Some(answer) = answers.message().await.unwrap() {
        all.extend(bytes(answer));
    }
    all
}

#[test]
fn the_client_and_a_node_read_what_the_other_has_encrypted() {
    STAGE.unharmed(async |cluster| {
        let plain = Blocks::new().next()[..300_000].to_vec();
        let client = client(cluster, &cluster.service).unwrap();
        let channel = cluster.line(1, &cluster.service).await.unwrap().channel();
        let context = [("year".to_owned(), "2026".to_owned())];
        let pairs = vec![v1::ContextPair { name: "year".into(), value: "2026".into() }];

        let mut here = Vec::new();
        client.encrypt_stream(WITNESS, &context, &plain[..], &mut here).await.unwrap();
        let (header, rest) = here.split_at(HEADER_BYTES);
        let start = v1::DecryptStreamStart {
            name: WITNESS.into(),
            context: pairs.clone(),
            header: header.to_vec().into(),
            min_revision: 0,
        };
        let mut parts = vec![to_open::Part::Start(start)];
        parts.extend(rest.chunks(60_000).map(|piece| to_open::Part::Ciphertext(piece.to_vec().into())));
        let frames = parts.into_iter().map(|part| v1::DecryptStreamRequest { part: Some(part) }).collect();
        let call = async |frames| CryptoClient::new(channel.clone()).decrypt_stream(frames).await;
        let opened = at_a_node(frames, call, |answer: v1::DecryptStreamResponse| match answer.part.unwrap() {
            opened::Part::Started(_) => Vec::new(),
            opened::Part::Plaintext(bytes) => bytes.to_vec(),
        });
        assert!(opened.await == plain);

        let start = v1::EncryptStreamStart { name: WITNESS.into(), context: pairs, min_revision: 0 };
        let mut parts = vec![to_seal::Part::Start(start)];
        parts.extend(plain.chunks(60_000).map(|piece| to_seal::Part::Plaintext(piece.to_vec().into())));
        let frames = parts.into_iter().map(|part| v1::EncryptStreamRequest { part: Some(part) }).collect();
        let call = async |frames| CryptoClient::new(channel.clone()).encrypt_stream(frames).await;
        let there = at_a_node(frames, call, |answer: v1::EncryptStreamResponse| match answer.part.unwrap() {
            sealed::Part::Started(started) => started.header.to_vec(),
            sealed::Part::Ciphertext(bytes) => bytes.to_vec(),
        })
        .await;
        let mut back = Vec::new();
        client.decrypt_stream(WITNESS, &context, &there[..], &mut back).await.unwrap();
        assert!(back == plain);
        let other = client.decrypt_stream(WITNESS, &[], &there[..], &mut back).await;
        assert!(other.unwrap_err().to_string().contains("cannot be decrypted"), "the context is missing");
    });
}

#[test]
fn a_data_key_is_opened_again_and_by_its_context_alone() {
    STAGE.unharmed(async |cluster| {
        let tool = cluster.tool(&cluster.service);
        let ran = tool.must(&["datakey", "--key", WITNESS, "--context", "table=users", "--output", "json"]).unwrap();
        let made: serde_json::Value = serde_json::from_slice(&ran.stdout).unwrap();
        let (plaintext, ciphertext) = (made["plaintext"].as_str().unwrap(), made["ciphertext"].as_str().unwrap());
        let desk = Desk::new(cluster, "datakey");
        fs::write(desk.path("sealed"), ciphertext).unwrap();
        let words = ["decrypt", "--key", WITNESS, "--base64", &desk.path("sealed")];
        let opened = tool.must(&[&words[..], &["--context", "table=users"]].concat()).unwrap().stdout;
        assert_eq!((opened.len(), plaintext.len()), (32, 44));
        assert_eq!(data_encoding::BASE64.encode(&opened), plaintext);
        assert_eq!(tool.run(&words).unwrap().code, 1, "without its context");
        let random = |bytes| tool.must(&["random", "--bytes", bytes]).unwrap().text();
        assert!(random("1024").trim().len() == 1_368 && random("8") != random("8"));
    });
}

#[test]
fn refuses_streams_that_were_changed_and_renames_nothing() {
    STAGE.unharmed(async |cluster| {
        let (desk, tool) = (Desk::new(cluster, "changed"), cluster.tool(&cluster.service));
        let mut blocks = Blocks::new();
        let plain = &blocks.next()[..200_000];
        fs::write(desk.path("plain"), plain).unwrap();
        tool.must(&["encrypt", "--key", WITNESS, &desk.path("plain"), "-o", &desk.path("sealed")]).unwrap();
        let sealed = fs::read(desk.path("sealed")).unwrap();
        let (head, rest) = sealed.split_at(HEADER_BYTES);
        let c: Vec<&[u8]> = rest.chunks(CHUNK_BYTES).collect();
        assert_eq!(c.len(), 4);
        for (what, changed) in [
            ("cut within a chunk", sealed[..sealed.len() - 1].to_vec()),
            ("cut between chunks", [head, c[0], c[1], c[2]].concat()),
            ("cut to its header", head.to_vec()),
            ("reordered", [head, c[1], c[0], c[2], c[3]].concat()),
            ("doubled", [head, c[0], c[0], c[1], c[2], c[3]].concat()),
            ("with a chunk behind its end", [head, c[0], c[1], c[2], c[3], c[3]].concat()),
            ("with a byte behind its end", [&sealed[..], b"x"].concat()),
        ] {
            fs::write(desk.path("changed"), changed).unwrap();
            let ran = tool.run(&["decrypt", "--key", WITNESS, &desk.path("changed"), "-o", &desk.path("out")]).unwrap();
            assert_eq!(ran.code, 1, "{what}");
            let why = if what == "cut to its header" { "is cut off" } else { "cannot be decrypted" };
            assert!(ran.stderr.contains(why), "{what}: {}", ran.stderr);
            assert_eq!(desk.holds(), ["changed", "plain", "sealed"], "{what}");
        }
        let back = tool.must(&["decrypt", "--key", WITNESS, &desk.path("sealed")]).unwrap();
        assert!(back.stdout == plain);
    });
}
