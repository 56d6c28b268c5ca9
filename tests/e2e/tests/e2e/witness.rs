//! A witness votes and stores ciphertext, but never gets the root key.

use claviger_harness::canaries::{MemoryCanary, derive_canaries};
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN};
use claviger_harness::fixture::{TEST_KEY, block_on_test_with_timeout, decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::load::{new_client, spawn_encrypt_worker, stop_worker_expecting_no_failure};
use claviger_harness::memory::find_values_in_process_memory;
use claviger_harness::metrics::read_metric;
use claviger_harness::pki::{identity_uri, path};
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::regions::Regions;
use claviger_harness::regions::SimulatedRegion::{First, Second, Witness};
use claviger_harness::tool::binary;
use claviger_proto::v1::{NodeStatus, SealState};
use memchr::memmem;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Instant;

const WITNESS: u64 = 5;
const FIRST_LOCATION: &[u64] = &[1, 2];
const SECOND_LOCATION: &[u64] = &[3, 4];
const LATE_KEY: &str = "tenants/default/keys/late";

fn kill(cluster: &mut ProcessCluster, nodes: &[u64]) {
    for node in nodes {
        cluster.node_mut(*node).unwrap().kill().unwrap();
    }
}

async fn restart(cluster: &mut ProcessCluster, nodes: &[u64]) {
    for node in nodes {
        cluster.start_stopped_node(*node).await.unwrap();
    }
    let are_reachable = |all: &[NodeStatus]| all.iter().all(|one| one.reachable || !nodes.contains(&one.node));
    cluster.wait_for_node_statuses("reachable", are_reachable).await.unwrap();
}

async fn assert_is_sealed_witness(cluster: &ProcessCluster, node: u64) {
    let status = cluster.status_at(node).await.unwrap();
    let own = status.nodes.iter().find(|one| one.node == node).unwrap();
    assert!(own.witness);
    assert_eq!(own.state(), SealState::Sealed);
    assert_eq!(read_metric(cluster, node, "claviger_witness").unwrap(), Some(1.0));
}

/// The present root key first, then the keys below it, and the unsealing secret.
fn derive_secrets(cluster: &ProcessCluster, name: &str) -> Vec<MemoryCanary> {
    let snapshot = cluster.folder.join(format!("{name}.snapshot"));
    cluster.cli_as(&cluster.operator).must(&["operator", "snapshot", "save", "--out", path(&snapshot)]).unwrap();

    let canaries = derive_canaries(cluster, &snapshot, &[TEST_KEY]).unwrap();
    canaries.held.into_iter().chain([canaries.unsealing]).collect()
}

fn find_secrets_in_memory<'a>(cluster: &ProcessCluster, node: u64, secrets: &'a [MemoryCanary]) -> Vec<&'a str> {
    let wanted = Vec::from_iter(secrets.iter().map(|secret| secret.bytes));
    let places = find_values_in_process_memory(cluster.node(node).unwrap().pid().unwrap(), &wanted).unwrap();
    secrets.iter().zip(places).filter(|(_, places)| !places.is_empty()).map(|(secret, _)| &*secret.name).collect()
}

fn assert_no_secret_in_folder(folder: &Path, secrets: &[MemoryCanary]) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let file = entry.unwrap().path();
        if file.is_dir() {
            assert_no_secret_in_folder(&file, secrets);
            continue;
        }

        let bytes = std::fs::read(&file).unwrap();
        for secret in secrets {
            assert_eq!(memmem::find(&bytes, &secret.bytes), None, "{} is in {}", secret.name, file.display());
        }
    }
}

#[test]
fn three_locations_survive_the_loss_of_each_and_the_witness_never_gets_a_key() {
    block_on_test_with_timeout(async {
        let places = [First, First, Second, Second, Witness];
        let (mut cluster, _regions) = Regions::start_cluster("witness", Vec::new(), places).await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        ensure_key(&cluster, TEST_KEY).await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);
        let mut secrets = derive_secrets(&cluster, "first-root");

        let client = new_client(&cluster, &cluster.service).unwrap();
        let program = spawn_encrypt_worker(client, TEST_KEY, &cluster.folder.join("logs/program.jsonl")).unwrap();
        // The witness goes first, so that its memory is searched after everything else.
        for location in [&[WITNESS], FIRST_LOCATION] {
            root.must_line("operator transfer-leader --to 1").unwrap();
            kill(&mut cluster, location);
            program.wait_for_more_successes(10).await.unwrap();
            restart(&mut cluster, location).await;
        }
        cluster.open_with_shares().await.unwrap();
        root.must_line("operator rotate-root").unwrap();
        root.must_line("operator status --wait 20").unwrap();
        secrets.extend(derive_secrets(&cluster, "second-root"));

        root.must_line("operator transfer-leader --to 3").unwrap();
        kill(&mut cluster, SECOND_LOCATION);
        stop_worker_expecting_no_failure(program).await.unwrap();

        check_witness_bridges_two_losses(&mut cluster).await;

        assert_is_sealed_witness(&cluster, WITNESS).await;
        if rustix::process::geteuid().is_root() {
            assert!(find_secrets_in_memory(&cluster, 3, &secrets).contains(&"the root key R"));
            assert_eq!(find_secrets_in_memory(&cluster, WITNESS, &secrets), [""; 0]);
        } else {
            claviger_needs::skip("root, to read the memory of a node");
        }
        kill(&mut cluster, &[WITNESS]);
        assert_no_secret_in_folder(&cluster.node(WITNESS).unwrap().settings.data, &secrets);
    });
}

/// The second location is down. It returns after the first is lost, so only the witness has the newest changes, and must lead.
async fn check_witness_bridges_two_losses(cluster: &mut ProcessCluster) {
    ensure_key(cluster, LATE_KEY).await.unwrap();
    let sealed = encrypt_as_service(cluster, 1, LATE_KEY, b"late").await.unwrap();

    kill(cluster, FIRST_LOCATION);
    restart(cluster, SECOND_LOCATION).await;
    let began = Instant::now();
    while cluster.status_at(3).await.unwrap().leader != WITNESS {
        assert!(began.elapsed() < SETTLED_WITHIN, "the witness does not lead");
        tokio::time::sleep(LOOK_EVERY).await;
    }

    cluster.open_with_shares().await.unwrap();
    cluster.wait_for_leader(Some(WITNESS)).await.unwrap();
    assert_eq!(decrypt_as(cluster, 3, &cluster.service, LATE_KEY, &sealed).await.unwrap(), b"late");
}

#[test]
fn ticket_makes_a_witness_that_votes_but_takes_neither_shares_nor_the_lead() {
    const JOINED: u64 = 4;

    block_on_test_with_timeout(async {
        let mut cluster = ProcessCluster::start_open(3, "witness-joins").await.unwrap();
        cluster.wait_for_newest_feature_level().await.unwrap();
        let root = cluster.cli_as(&cluster.administrator);

        let ticket = cluster.folder.join("witness.ticket");
        root.must_line(&format!("operator join {JOINED} --witness --ticket {}", path(&ticket))).unwrap();
        cluster.add_stopped_node(JOINED).unwrap().ticket = Some(ticket);
        cluster.start_stopped_node(JOINED).await.unwrap();
        let has_joined = |all: &[NodeStatus]| all.iter().any(|one| one.witness && one.state() == SealState::Sealed);
        cluster.wait_for_node_statuses("joined", has_joined).await.unwrap();

        root.must_line(&format!("operator promote {JOINED} --wait 60")).unwrap();
        root.must_line("operator demote 3 --wait 60").unwrap();
        let nodes = cluster.status_at(1).await.unwrap().nodes;
        assert_eq!(Vec::from_iter(nodes.iter().filter(|one| one.votes).map(|one| one.node)), [1, 2, JOINED]);

        // If node 3 led, the lead may pass through the witness, whose address `root` lacks.
        let has_open_leader = |all: &[NodeStatus]| all.iter().any(|one| one.role == "leader" && one.node <= 2);
        cluster.wait_for_node_statuses("led by node 1 or 2", has_open_leader).await.unwrap();

        for successor in [2, 1] {
            root.must_line(&format!("operator transfer-leader --to {successor}")).unwrap();
            assert_eq!(cluster.status_at(successor).await.unwrap().leader, successor);
        }
        for (successor, reason) in [(3, "does not vote"), (JOINED, "is a witness")] {
            let refused = root.run_line(&format!("operator transfer-leader --to {successor}")).unwrap();
            assert!(refused.stderr.contains(reason), "{refused:?}");
        }

        let custodian = &cluster.custodians[0];
        let address = cluster.node(JOINED).unwrap().client_address();
        let refused = custodian.offer_share(address, &cluster.share_path(custodian)).unwrap();
        assert_ne!(refused.code, 0);
        assert!(refused.stderr.contains("witness"), "{}", refused.stderr);

        cluster.cli_as(&cluster.operator).must_line("operator status --wait 20").unwrap();
        assert_is_sealed_witness(&cluster, JOINED).await;

        check_audit_readers_leave_the_witness_out(&cluster, JOINED);
        check_snapshot_comes_from_a_node_that_records_it(&cluster, JOINED);
        check_witness_refuses_slot_keys(&mut cluster, JOINED).await;
    });
}

/// A plan gives operators the witness's address too.
fn check_audit_readers_leave_the_witness_out(cluster: &ProcessCluster, witness: u64) {
    let address_of = |node| cluster.node(node).unwrap().client_address().to_string();
    let addresses = [1, 2, 3, witness].map(address_of).join(",");
    let root = cluster.cli_as(&cluster.administrator).with("CLAVIGER_ADDR", &addresses);

    root.must_line("audit search --since 1h").unwrap();
    let (cursor, out) = (cluster.folder.join("feed.cursor"), cluster.folder.join("feed.jsonl"));
    let feed = root.must(&["audit", "tail", "--cursor", path(&cursor), "--out", path(&out)]).unwrap();
    assert_eq!(feed.stderr, "");

    let report = root.must_line("report --output json").unwrap().json().unwrap();
    let lines = report["lines"].as_array().unwrap();
    let retention = lines.iter().find(|line| line["id"] == "log_retention").unwrap();
    assert_eq!(retention["status"], "shown", "{retention}");
    assert!(report.to_string().contains("Nodes that are open: 3 of 3."), "{report}");

    let backups = cluster.folder.join("backups");
    std::fs::create_dir(&backups).unwrap();
    let program = cluster.cli_as(&cluster.auditor).with_program(binary("claviger-backup").unwrap());
    let first = program.with("CLAVIGER_ADDR", &addresses).must(&["once", "--to", path(&backups)]).unwrap();
    assert!(!first.stderr.contains("earlier backups"), "{first:?}");

    let alone = root.run_line(&format!("audit tail --follow --addr {}", address_of(witness))).unwrap();
    assert_ne!(alone.code, 0);
    assert!(alone.stderr.contains("witness"), "{alone:?}");
}

fn check_snapshot_comes_from_a_node_that_records_it(cluster: &ProcessCluster, witness: u64) {
    let address_of = |node| cluster.node(node).unwrap().client_address();
    let file = cluster.folder.join("saved.snapshot");
    let operator = cluster.cli_as(&cluster.operator);
    let save = |addr: &str| operator.run(&["operator", "snapshot", "save", "--out", path(&file), "--addr", addr]);

    let refused = save(&address_of(witness).to_string()).unwrap();
    assert!(refused.stderr.contains("is a witness"), "{refused:?}");
    assert!(!file.exists());

    let witness_first = format!("{};{}", address_of(witness), address_of(1));
    let saved = save(&witness_first).unwrap();
    assert_eq!(saved.code, 0, "{saved:?}");

    let search = format!("audit search --operation SaveSnapshot --caller {}", identity_uri("operator", "olga"));
    let found = cluster.cli_as(&cluster.auditor).must_line(&search).unwrap();
    assert!(found.stderr.contains("found 1 of"), "{found:?}");
}

/// The node's configuration does not say that it is a witness. Only its disk does.
async fn check_witness_refuses_slot_keys(cluster: &mut ProcessCluster, witness: u64) {
    const REFUSAL: &str = "must have no way to the root key";

    let key_file = cluster.folder.join("slot.key");
    std::fs::write(&key_file, "5a".repeat(32)).unwrap();
    std::fs::set_permissions(&key_file, Permissions::from_mode(0o600)).unwrap();

    let program = format!("cat,{}", path(&key_file));
    let hsm = [("CLAVIGERD_HSM_PROGRAM", program.as_str())];
    let static_key = [("CLAVIGERD_UNSEAL_KIND", "static"), ("CLAVIGERD_UNSEAL_FILE", path(&key_file))];

    kill(cluster, &[witness]);
    let node = cluster.nodes.iter_mut().find(|node| node.id() == witness).unwrap();
    node.ticket = None;

    for variables in [&hsm[..], &static_key] {
        let refusals_before = node.read_log().unwrap().matches(REFUSAL).count();
        node.environment = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        node.spawn(&cluster.folder).unwrap();

        let (code, log) = node.wait_for_exit(SETTLED_WITHIN).unwrap();
        assert_eq!(code, 3, "{log}");
        assert!(log.matches(REFUSAL).count() > refusals_before, "{log}");
    }

    node.environment.clear();
    restart(cluster, &[witness]).await;
    assert_is_sealed_witness(cluster, witness).await;
}
