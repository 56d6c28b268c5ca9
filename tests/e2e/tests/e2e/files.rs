//! Files and pipes of any size with keys of real nodes: gigabytes in constant memory, a node that is lost midway, and streams that were cut,
//! reordered, doubled, or extended. Data keys.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{SharedCluster, TEST_KEY, check_all_open_nodes_decrypt};
use claviger_harness::load::new_client;
use claviger_harness::memory::peak_resident_kib;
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

static CLUSTER: SharedCluster = SharedCluster::new("files");

/// The variable that sets how many GiB go through the pipe. `make files` sets more than the default.
const GIB_VARIABLE: &str = "CLAVIGER_FILES_GIB";
/// Limits in KiB: on the command line's peak memory, and on the growth of a node's.
const TOOL_KIB_MAX: u64 = 64 << 10;
const NODE_KIB_MAX: u64 = 96 << 10;
const BLOCK_BYTES: usize = 1 << 20;
const HEADER_BYTES: usize = 112;
const CHUNK_BYTES: usize = 65_536 + 16;

/// Generates blocks that all differ from each other.
struct BlockGenerator {
    block: Vec<u8>,
    next: u64,
}

impl BlockGenerator {
    fn new() -> BlockGenerator {
        let mut state = 1_u64;
        let noise = std::iter::repeat_with(move || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 56) as u8
        });
        BlockGenerator { block: noise.take(BLOCK_BYTES).collect(), next: 0 }
    }

    fn next(&mut self) -> &[u8] {
        self.block[..8].copy_from_slice(&self.next.to_be_bytes());
        self.next += 1;
        &self.block
    }
}

fn write_generated_blocks(mut to: ChildStdin, blocks: u64) {
    let mut generator = BlockGenerator::new();
    for _ in 0..blocks {
        to.write_all(generator.next()).expect("the tool takes all of it");
    }
}

/// Copies until end of file. Returns the number of bytes, and the peak memory of `from_pid` in KiB.
fn copy_pipe_tracking_peak_memory(mut from: ChildStdout, mut to: ChildStdin, from_pid: u32) -> (u64, u64) {
    let (mut buffer, mut bytes, mut peak) = (vec![0; BLOCK_BYTES], 0, 0);
    loop {
        let count = from.read(&mut buffer).unwrap();
        if count == 0 {
            return (bytes, peak);
        }
        peak = peak_resident_kib(from_pid).unwrap_or(peak);
        to.write_all(&buffer[..count]).expect("the other tool takes all of it");
        bytes += count as u64;
    }
}

/// Compares the output with what `write_generated_blocks` wrote. Returns the number of blocks, and the peak memory of `pid` in
/// KiB.
fn verify_blocks_tracking_peak_memory(mut from: ChildStdout, pid: u32) -> (u64, u64) {
    let (mut generator, mut block, mut peak) = (BlockGenerator::new(), vec![0; BLOCK_BYTES], 0);
    while from.read_exact(&mut block).is_ok() {
        peak = peak_resident_kib(pid).unwrap_or(peak);
        assert!(block == generator.next(), "another plaintext");
    }
    (generator.next, peak)
}

fn spawn_tool_with_pipes(tool: &Tool, verb: &str) -> (Child, ChildStdin, ChildStdout) {
    let mut child = tool.spawn_piped(&[verb, "--key", TEST_KEY]).unwrap();
    let (stdin, stdout) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    (child, stdin, stdout)
}

fn assert_exits_ok(child: Child) {
    let result = Tool::wait_for_output(child).unwrap();
    assert_eq!(result.code, 0, "{}", result.stderr);
}

#[test]
fn gigabytes_go_through_two_pipes_in_constant_memory() {
    CLUSTER.run_test_exclusively(async |cluster| {
        let gib: u64 = std::env::var(GIB_VARIABLE).map_or(3, |text| text.parse().expect("a number of GiB"));
        let blocks = gib << 10;
        let pids: Vec<u32> = cluster.nodes.iter().map(|node| node.pid().unwrap()).collect();
        let before: Vec<u64> = pids.iter().map(|pid| peak_resident_kib(*pid).unwrap()).collect();
        let tool = cluster.cli_as(&cluster.service);
        let (sealing, plain, sealed) = spawn_tool_with_pipes(&tool, "encrypt");
        let (opening, ciphertext, opened) = spawn_tool_with_pipes(&tool, "decrypt");
        let (sealing_pid, opening_pid) = (sealing.id(), opening.id());
        let feeding = thread::spawn(move || write_generated_blocks(plain, blocks));
        let copying = thread::spawn(move || copy_pipe_tracking_peak_memory(sealed, ciphertext, sealing_pid));
        let (received_blocks, opening_kib) = verify_blocks_tracking_peak_memory(opened, opening_pid);
        feeding.join().unwrap();
        let (sealed_bytes, sealing_kib) = copying.join().unwrap();
        assert_exits_ok(sealing);
        assert_exits_ok(opening);
        assert_eq!(received_blocks, blocks);
        assert_eq!(sealed_bytes, HEADER_BYTES as u64 + (blocks << 20) / 65_536 * CHUNK_BYTES as u64);
        assert!(sealing_kib > 0 && sealing_kib < TOOL_KIB_MAX, "encrypt held {sealing_kib} KiB");
        assert!(opening_kib > 0 && opening_kib < TOOL_KIB_MAX, "decrypt held {opening_kib} KiB");
        for (pid, before) in pids.iter().zip(before) {
            // The kernel counts pages by processor, and may report a little less than before.
            let more = peak_resident_kib(*pid).unwrap().saturating_sub(before);
            assert!(more < NODE_KIB_MAX, "a node took {more} KiB more for {gib} GiB");
        }
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

/// A folder for the files of one test.
struct TestFolder(PathBuf);

impl TestFolder {
    fn new(cluster: &ProcessCluster, name: &str) -> TestFolder {
        let path = cluster.folder.join(name);
        fs::create_dir(&path).unwrap();
        TestFolder(path)
    }

    fn path(&self, name: &str) -> String {
        self.0.join(name).to_str().unwrap().to_owned()
    }

    fn file_names(&self) -> Vec<String> {
        let names = fs::read_dir(&self.0).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.collect();
        names.sort();
        names
    }
}

/// Encrypts a file at a terminal that `script` provides. Returns what the terminal showed.
fn encrypt_at_terminal(tool: &Tool, plain: &str, sealed: &str) -> String {
    let line = format!("{} encrypt --key {TEST_KEY} {plain} -o {sealed}", binary("claviger").unwrap().display());
    let mut script = Command::new("script");
    tool.apply_env_to(script.args(["--quiet", "--return", "--command", &line, "/dev/null"]));
    let result = script.env("TERM", "xterm").stdin(Stdio::null()).output().unwrap();
    assert!(result.status.success(), "{result:?}");
    String::from_utf8(result.stdout).unwrap()
}

#[test]
fn file_progress_is_shown_only_at_a_terminal() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let (folder, tool) = (TestFolder::new(cluster, "looks"), cluster.cli_as(&cluster.service));
        let (plain, sealed) = (folder.path("plain"), folder.path("sealed"));
        fs::File::create(&plain).unwrap().set_len(1 << 30).unwrap();
        let seen = encrypt_at_terminal(&tool, &plain, &sealed);
        assert!(seen.contains("/1.00 GiB"), "{seen:?}");
        let result = tool.must(&["decrypt", "--key", TEST_KEY, &sealed, "-o", &folder.path("back")]).unwrap();
        assert_eq!((result.text(), result.stderr), (String::new(), String::new()));
    });
}

#[test]
fn file_encryption_survives_loss_of_the_node_that_issued_its_key() {
    CLUSTER.run_test_exclusively(async |cluster| {
        let folder = TestFolder::new(cluster, "killed");
        let tool = cluster.cli_at_node_as(2, &cluster.service).unwrap();
        let mut child = tool.spawn_piped(&["encrypt", "--key", TEST_KEY, "-o", &folder.path("out")]).unwrap();
        let (mut stdin, mut blocks) = (child.stdin.take().unwrap(), BlockGenerator::new());
        for _ in 0..64 {
            stdin.write_all(blocks.next()).unwrap();
        }
        assert_eq!(folder.file_names().len(), 1, "the output goes to a temporary file first");
        assert!(!Path::new(&folder.path("out")).exists());
        cluster.node_mut(2).unwrap().kill().unwrap();
        for _ in 0..64 {
            stdin.write_all(blocks.next()).unwrap();
        }
        drop(stdin);
        assert_exits_ok(child);
        cluster.start_stopped_node(2).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        let back = cluster.cli_as(&cluster.service).must(&["decrypt", "--key", TEST_KEY, &folder.path("out")]).unwrap();
        let mut generator = BlockGenerator::new();
        assert_eq!(back.stdout.len(), 128 * BLOCK_BYTES);
        assert!(back.stdout.chunks(BLOCK_BYTES).all(|block| block == generator.next()));
        check_all_open_nodes_decrypt(cluster).await.unwrap();
    });
}

/// Sends all frames on a streaming call, and concatenates the bytes of the responses.
async fn send_frames_and_collect_bytes<Frame, Answer>(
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
fn client_and_node_decrypt_each_others_streams() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let plain = BlockGenerator::new().next()[..300_000].to_vec();
        let client = new_client(cluster, &cluster.service).unwrap();
        let channel = cluster.connect(1, &cluster.service).await.unwrap().channel();
        let context = [("year".to_owned(), "2026".to_owned())];
        let pairs = vec![v1::ContextPair { name: "year".into(), value: "2026".into() }];

        let mut here = Vec::new();
        client.encrypt_stream(TEST_KEY, &context, &plain[..], &mut here).await.unwrap();
        let (header, rest) = here.split_at(HEADER_BYTES);
        let start = v1::DecryptStreamStart {
            name: TEST_KEY.into(),
            context: pairs.clone(),
            header: header.to_vec().into(),
            min_revision: 0,
        };
        let mut parts = vec![to_open::Part::Start(start)];
        parts.extend(rest.chunks(60_000).map(|piece| to_open::Part::Ciphertext(piece.to_vec().into())));
        let frames = parts.into_iter().map(|part| v1::DecryptStreamRequest { part: Some(part) }).collect();
        let call = async |frames| CryptoClient::new(channel.clone()).decrypt_stream(frames).await;
        let opened = send_frames_and_collect_bytes(frames, call, |answer: v1::DecryptStreamResponse| {
            match answer.part.unwrap() {
                opened::Part::Started(_) => Vec::new(),
                opened::Part::Plaintext(bytes) => bytes.to_vec(),
            }
        });
        assert!(opened.await == plain);

        let start = v1::EncryptStreamStart { name: TEST_KEY.into(), context: pairs, min_revision: 0 };
        let mut parts = vec![to_seal::Part::Start(start)];
        parts.extend(plain.chunks(60_000).map(|piece| to_seal::Part::Plaintext(piece.to_vec().into())));
        let frames = parts.into_iter().map(|part| v1::EncryptStreamRequest { part: Some(part) }).collect();
        let call = async |frames| CryptoClient::new(channel.clone()).encrypt_stream(frames).await;
        let there = send_frames_and_collect_bytes(frames, call, |answer: v1::EncryptStreamResponse| {
            match answer.part.unwrap() {
                sealed::Part::Started(started) => started.header.to_vec(),
                sealed::Part::Ciphertext(bytes) => bytes.to_vec(),
            }
        })
        .await;
        let mut back = Vec::new();
        client.decrypt_stream(TEST_KEY, &context, &there[..], &mut back).await.unwrap();
        assert!(back == plain);
        let other = client.decrypt_stream(TEST_KEY, &[], &there[..], &mut back).await;
        assert!(other.unwrap_err().to_string().contains("cannot be decrypted"), "the context is missing");
    });
}

#[test]
fn data_key_decrypts_only_with_its_context() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let tool = cluster.cli_as(&cluster.service);
        let result =
            tool.must(&["datakey", "--key", TEST_KEY, "--context", "table=users", "--output", "json"]).unwrap();
        let data_key: serde_json::Value = serde_json::from_slice(&result.stdout).unwrap();
        let (plaintext, ciphertext) =
            (data_key["plaintext"].as_str().unwrap(), data_key["ciphertext"].as_str().unwrap());
        let folder = TestFolder::new(cluster, "datakey");
        fs::write(folder.path("sealed"), ciphertext).unwrap();
        let args = ["decrypt", "--key", TEST_KEY, "--base64", &folder.path("sealed")];
        let opened = tool.must(&[&args[..], &["--context", "table=users"]].concat()).unwrap().stdout;
        assert_eq!((opened.len(), plaintext.len()), (32, 44));
        assert_eq!(data_encoding::BASE64.encode(&opened), plaintext);
        assert_eq!(tool.run(&args).unwrap().code, 1, "without its context");
        let random = |bytes| tool.must(&["random", "--bytes", bytes]).unwrap().text();
        assert!(random("1024").trim().len() == 1_368 && random("8") != random("8"));
    });
}

#[test]
fn refuses_modified_streams_and_leaves_no_output_file() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let (folder, tool) = (TestFolder::new(cluster, "changed"), cluster.cli_as(&cluster.service));
        let mut blocks = BlockGenerator::new();
        let plain = &blocks.next()[..200_000];
        fs::write(folder.path("plain"), plain).unwrap();
        tool.must(&["encrypt", "--key", TEST_KEY, &folder.path("plain"), "-o", &folder.path("sealed")]).unwrap();
        let sealed = fs::read(folder.path("sealed")).unwrap();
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
            fs::write(folder.path("changed"), changed).unwrap();
            let result =
                tool.run(&["decrypt", "--key", TEST_KEY, &folder.path("changed"), "-o", &folder.path("out")]).unwrap();
            assert_eq!(result.code, 1, "{what}");
            let expected = if what == "cut to its header" { "is cut off" } else { "cannot be decrypted" };
            assert!(result.stderr.contains(expected), "{what}: {}", result.stderr);
            assert_eq!(folder.file_names(), ["changed", "plain", "sealed"], "{what}");
        }
        let back = tool.must(&["decrypt", "--key", TEST_KEY, &folder.path("sealed")]).unwrap();
        assert!(back.stdout == plain);
    });
}
