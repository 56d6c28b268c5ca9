//! A node's memory: keys and the secrets of credentials are there only while the node is open, and free pages go back to
//! the system.

use claviger_harness::canaries::{MemoryCanaries, MemoryCanary, derive_canaries};
use claviger_harness::ceremony::decrypt_share_file;
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, encrypt_as_service, ensure_key};
use claviger_harness::memory::{find_values_in_process_memory, peak_resident_kib, resident_bytes};
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::token_caller::{TokenAnswer, encrypt_at_all_token_ports};
use claviger_harness::tokens::{create_access_key, start_open_with_token_ports};
use claviger_proto::v1::{BatchEncryptRequest, EncryptRequest, SealState, SignRequest};
use futures_util::future::join_all;
use std::time::{Duration, Instant};

/// The name and the algorithm of each key that signs.
const SIGNING_KEYS: [(&str, &str); 3] = [
    ("tenants/default/keys/ed25519", "ec_sign_ed25519"),
    ("tenants/default/keys/p256", "ec_sign_p256_sha256"),
    ("tenants/default/keys/hmac", "hmac_sha256"),
];

fn node_pid(cluster: &ProcessCluster, node: u64) -> u32 {
    cluster.node(node).unwrap().pid().unwrap()
}

/// The canaries that occur in a node's memory, with their addresses.
fn find_canaries_in_node_memory<'a>(
    cluster: &ProcessCluster,
    node: u64,
    canaries: &[&'a MemoryCanary],
) -> Vec<(&'a str, Vec<u64>)> {
    let wanted: Vec<_> = canaries.iter().map(|canary| canary.bytes).collect();
    let places = find_values_in_process_memory(node_pid(cluster, node), &wanted).unwrap();
    canaries.iter().map(|canary| canary.name.as_str()).zip(places).filter(|(_, places)| !places.is_empty()).collect()
}

/// The forms in which algorithms compute with a secret: as a little-endian number, and in the two pads of HMAC (RFC 2104).
fn working_forms(canary: &MemoryCanary) -> [MemoryCanary; 3] {
    let mut reversed = canary.bytes;
    reversed.reverse();

    [
        MemoryCanary::new(format!("{}, reversed", canary.name), reversed),
        MemoryCanary::new(format!("{}, in HMAC's inner pad", canary.name), canary.bytes.map(|byte| byte ^ 0x36)),
        MemoryCanary::new(format!("{}, in HMAC's outer pad", canary.name), canary.bytes.map(|byte| byte ^ 0x5c)),
    ]
}

fn create_signing_keys(cluster: &ProcessCluster) {
    let root = cluster.cli_as(&cluster.administrator);
    for (key, algorithm) in SIGNING_KEYS {
        root.must(&["key", "create", key, "--algorithm", algorithm]).unwrap();
        root.must(&["role", "grant", &identity_uri("service", "billing"), &format!("{key}=sign")]).unwrap();
    }
}

async fn sign_with_each_key(cluster: &ProcessCluster, node: u64) {
    let connection = cluster.connect(node, &cluster.service).await.unwrap();
    for (key, _) in SIGNING_KEYS {
        let request = SignRequest { name: key.into(), data: Some(b"letter".to_vec().into()), ..Default::default() };
        connection.crypto().sign(request).await.unwrap();
    }
}

/// A node's command line, environment and log, concatenated.
fn read_cmdline_environ_and_log(cluster: &ProcessCluster, node: u64) -> Vec<u8> {
    let of_process = ["cmdline", "environ"].map(|file| format!("/proc/{}/{file}", node_pid(cluster, node)));
    let log = cluster.node(node).unwrap().read_log().unwrap().into_bytes();
    of_process.iter().map(|file| std::fs::read(file).unwrap()).chain([log]).flatten().collect()
}

/// The encodings in which a secret could leak: raw, hexadecimal, base64, and Rust's `Debug` of bytes.
fn encodings_a_secret_could_leak_in(bytes: &[u8]) -> Vec<Vec<u8>> {
    let base64 = |table: [u8; 2]| {
        let digits = (b'A'..=b'Z').chain(b'a'..=b'z').chain(b'0'..=b'9').chain(table).collect::<Vec<u8>>();
        let of_three = |three: &[u8; 3]| {
            let bits = three.iter().fold(0_usize, |bits, byte| (bits << 8) | usize::from(*byte));
            [18, 12, 6, 0].map(|shift| digits[(bits >> shift) & 63])
        };
        // The last digits depend on what follows.
        bytes.as_chunks().0.iter().flat_map(of_three).collect()
    };
    let listed = format!("{bytes:?}");
    let hex = hex::encode(bytes);
    let (upper, plain) = (hex.to_uppercase().into_bytes(), listed.trim_matches(['[', ']']).into());
    vec![bytes.to_vec(), hex.into_bytes(), upper, plain, base64(*b"+/"), base64(*b"-_")]
}

#[test]
fn diagnose_reports_the_actual_hardening_of_local_nodes() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_uninitialized(3, "diagnose").await.unwrap();
        let result = cluster.cli_as(&cluster.operator).run(&["--output", "json", "operator", "diagnose"]).unwrap();
        let nodes = result.json().unwrap()["nodes"].as_array().unwrap().clone();
        let mut missing = false;
        for node in 1..=3 {
            let pid = node_pid(&cluster, node);
            let measures = &nodes.iter().find(|one| one["pid"] == pid).expect("it is found")["measures"];
            let good = |what: &str| {
                let found = measures.as_array().unwrap().iter().find(|one| one["measure"] == what);
                found.expect("it is measured")["good"].clone()
            };
            let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
            let has = |line: &str| status.lines().any(|one| one.split_whitespace().eq(line.split(' ')));
            assert_eq!((good("core dumps"), good("new privileges")), (true.into(), true.into()));
            assert_eq!(good("user"), !has("Uid: 0 0 0 0"));
            assert_eq!(
                (good("capabilities"), good("system calls")),
                (has("CapEff: 0000000000000000").into(), has("Seccomp: 2").into())
            );
            missing |= measures.as_array().unwrap().iter().any(|one| one["good"] == false);
        }
        assert_eq!(result.code, i32::from(missing), "{}", result.text());
    });
}

#[test]
fn keys_are_in_memory_while_a_node_is_open_and_gone_when_it_is_sealed() {
    if !rustix::process::geteuid().is_root() {
        return claviger_needs::skip("root, to read the memory of a node");
    }
    block_on_test_with_timeout(async {
        let cluster = start_open_with_token_ports(3, "memory").await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        create_signing_keys(&cluster);

        let snapshot = cluster.folder.join("state.snapshot");
        cluster.cli_as(&cluster.operator).must(&["operator", "snapshot", "save", "--out", path(&snapshot)]).unwrap();
        let keys: Vec<&str> = SIGNING_KEYS.iter().map(|(key, _)| *key).chain([TEST_KEY]).collect();
        let MemoryCanaries { unsealing, mut held } = derive_canaries(&cluster, &snapshot, &keys).unwrap();
        let access_key = create_access_key(&cluster, &identity_uri("service", "billing")).await.unwrap();
        held.push(MemoryCanary::new("a credential's secret", *access_key.secret.as_bytes().last_chunk().unwrap()));

        let all: Vec<&MemoryCanary> = held.iter().chain([&unsealing]).collect();
        for node in 1..=3 {
            encrypt_as_service(&cluster, node, TEST_KEY, b"so that its key is there").await.unwrap();
            let answers = encrypt_at_all_token_ports(&cluster, node, TEST_KEY, &access_key).await.unwrap();
            assert_eq!(answers, [const { TokenAnswer::Served }; 3]);
            sign_with_each_key(&cluster, node).await;

            let open = find_canaries_in_node_memory(&cluster, node, &all);
            let names: Vec<_> = open.iter().map(|(name, _)| *name).collect();
            let meant: Vec<_> = held.iter().map(|canary| canary.name.as_str()).collect();
            assert_eq!(names, meant, "node {node}: an open node has its keys, but never the unsealing secret");
        }

        for node in 1..=3 {
            // The command returns after the keys are wiped.
            cluster.cli_at_node_as(node, &cluster.operator).unwrap().must(&["operator", "seal"]).unwrap();
        }
        cluster
            .wait_for_node_statuses("sealed", |nodes| nodes.iter().all(|n| n.state() == SealState::Sealed))
            .await
            .unwrap();

        let share = |custodian| decrypt_share_file(custodian, &cluster.share_path(custodian)).unwrap().to_payload();
        let last = |payload: &[u8]| MemoryCanary::new("a share", *payload.last_chunk().unwrap());
        let shares: Vec<MemoryCanary> = cluster.custodians.iter().map(|one| last(share(one).expose())).collect();
        let all: Vec<&MemoryCanary> = all.into_iter().chain(&shares).collect();
        let forms: Vec<MemoryCanary> = all.iter().flat_map(|canary| working_forms(canary)).collect();
        let in_any_form: Vec<&MemoryCanary> = all.iter().copied().chain(&forms).collect();

        for node in 1..=3 {
            assert_eq!(
                find_canaries_in_node_memory(&cluster, node, &in_any_form),
                [],
                "left in the memory of node {node}, which is sealed"
            );
            let shown = read_cmdline_environ_and_log(&cluster, node);
            for (canary, form) in all.iter().flat_map(|canary| {
                encodings_a_secret_could_leak_in(&canary.bytes).into_iter().map(move |f| (canary, f))
            }) {
                assert!(!shown.windows(form.len()).any(|window| window == form), "{} is shown", canary.name);
            }
        }
    });
}

/// `MADV_DONTNEED_LOCKED` came with Linux 5.18.
fn can_drop_locked_pages() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split('.').take(2).map(|number| number.parse().unwrap()).collect();
    version >= vec![5, 18]
}

/// Sends 3 MiB on each of 16 connections at once.
async fn send_burst(cluster: &ProcessCluster) {
    let item = EncryptRequest { name: TEST_KEY.into(), plaintext: vec![7; 64 << 10].into(), ..Default::default() };
    let batch = BatchEncryptRequest { requests: vec![item; 47], read: None };
    let connections = join_all((0..16).map(|_| cluster.connect(1, &cluster.service))).await;

    let calls = connections.into_iter().map(async |connection| {
        connection.unwrap().crypto().batch_encrypt(batch.clone()).await.unwrap();
    });
    join_all(calls).await;
}

#[test]
fn a_node_with_locked_memory_shrinks_after_a_burst() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "burst").await.unwrap();
        if !cluster.node(1).unwrap().read_log().unwrap().contains("memory is locked") || !can_drop_locked_pages() {
            return claviger_needs::skip("Linux 5.18, and the right to lock memory");
        }
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let resident_mib = || resident_bytes(node_pid(&cluster, 1)).unwrap() >> 20;
        // The node may have shrunk again before the last answer arrives.
        let peak_mib = || peak_resident_kib(node_pid(&cluster, 1)).unwrap() >> 10;

        let (before, earlier_peak) = (resident_mib(), peak_mib());
        send_burst(&cluster).await;
        let peak = peak_mib();
        assert!(peak > earlier_peak + 20, "the burst was too small: from {earlier_peak} to {peak} MiB");

        // The allocator returns pages only while it is in use.
        let deadline = Instant::now() + Duration::from_secs(60);
        while resident_mib() > (before + peak) / 2 {
            assert!(Instant::now() < deadline, "from {before} to {peak} MiB, and still {} MiB", resident_mib());
            encrypt_as_service(&cluster, 1, TEST_KEY, b"small").await.unwrap();
        }
    });
}

#[test]
fn a_node_turns_off_huge_pages() {
    block_on_test_with_timeout(async {
        let cluster = ProcessCluster::start_open(1, "huge-pages").await.unwrap();
        let status = std::fs::read_to_string(format!("/proc/{}/status", node_pid(&cluster, 1))).unwrap();

        assert!(!status.contains("THP_enabled:\t1"), "{status}");
    });
}
