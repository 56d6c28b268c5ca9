//! `claviger-backup run` copies new keys and new shares between its scheduled backups.

use claviger_harness::backup::{prepare_backup_tool, spawn_backup_program, wait_for_confirmed_backup};
use claviger_harness::browser::wait_until;
use claviger_harness::cluster::{ProcessCluster, SETTLED_WITHIN, THRESHOLD};
use claviger_harness::fixture::{block_on_test_with_timeout, decrypt_as, encrypt_as_service, ensure_key};
use claviger_harness::load::new_client;
use claviger_harness::pki::path;
use claviger_harness::process::Process;
use claviger_harness::recovery;
use claviger_harness::s3::S3Bucket;
use claviger_harness::tool::Tool;
use std::fs;

const COPY: &str = ".change.snapshot";

async fn start_cluster(nodes: u64) -> (ProcessCluster, Tool) {
    let cluster = ProcessCluster::start_open(nodes, "backup-on-change").await.unwrap();
    cluster.wait_for_newest_feature_level().await.unwrap();
    let tool = prepare_backup_tool(&cluster, "backups").unwrap();
    (cluster, tool)
}

async fn start_program(cluster: &ProcessCluster, tool: &Tool, log: &str, options: &[&str]) -> Process {
    let program = spawn_backup_program(cluster, tool, log, options).unwrap();
    wait_for_log(&program, "read back and checked");
    wait_for_confirmed_backup(cluster).await.unwrap();
    program
}

/// Returns the key's revision.
async fn create_key(cluster: &ProcessCluster, number: u32) -> u64 {
    ensure_key(cluster, &format!("tenants/default/keys/k{number}")).await.unwrap();
    let client = new_client(cluster, &cluster.administrator).unwrap();
    client.backup_status().await.unwrap().unwrap().material_revision
}

fn list_names(tool: &Tool) -> Vec<String> {
    tool.must(&["list"]).unwrap().text().split_whitespace().step_by(2).map(String::from).collect()
}

fn wait_for_revision(tool: &Tool, revision: u64) {
    let parse_revision = |name: &String| name.split('.').nth(3).unwrap()[1..].parse::<u64>().unwrap();
    wait_until("a backup holds the key", || list_names(tool).iter().any(|name| parse_revision(name) >= revision))
        .unwrap();
}

fn read_log(program: &Process) -> String {
    fs::read_to_string(program.log()).unwrap()
}

fn wait_for_log(program: &Process, text: &str) {
    wait_until(text, || read_log(program).contains(text))
        .unwrap_or_else(|error| panic!("{error}: {}", read_log(program)));
}

#[test]
fn a_rotation_survives_a_restore_and_the_new_generation_is_copied() {
    block_on_test_with_timeout(async {
        let (mut cluster, tool) = start_cluster(1).await;
        let mut program = start_program(&cluster, &tool, "before", &[]).await;
        let key = "tenants/default/keys/invoices";
        for line in ["key policy --rotate-after-backup", "key create invoices", "key rotate invoices"] {
            cluster.cli_as(&cluster.administrator).must_line(line).unwrap();
        }
        let ciphertext = encrypt_as_service(&cluster, 1, key, b"paid").await.unwrap();
        program.kill().unwrap();

        let snapshot = cluster.folder.join("latest.snapshot");
        tool.must(&["fetch", "latest", "--out", path(&snapshot)]).unwrap();
        recovery::replace_all_with_empty_node(&mut cluster, 9).await.unwrap();
        recovery::restore_snapshot(&cluster, 9, &snapshot).unwrap();
        let digest = recovery::request_mandate(&cluster, 9, &[]).unwrap();
        for who in &cluster.custodians[..THRESHOLD] {
            recovery::sign_mandate(&cluster, 9, who, &cluster.share_path(who), &digest).unwrap();
        }
        recovery::restart_after_mandate(&mut cluster, 9).await.unwrap();
        let address = cluster.node(9).unwrap().client_address();
        for who in &cluster.custodians[..THRESHOLD] {
            who.offer_share(address, &cluster.share_path(who)).unwrap();
        }
        cluster.cli_as(&cluster.administrator).must_line("operator status --wait 60").unwrap();
        assert_eq!(decrypt_as(&cluster, 9, &cluster.service, key, &ciphertext).await.unwrap(), b"paid");

        let tool = tool.with("CLAVIGER_ADDR", address.to_string());
        start_program(&cluster, &tool, "after", &[]).await.stop(SETTLED_WITHIN).unwrap();
        assert!(list_names(&tool).pop().unwrap().contains(".g2."));
        assert!(fs::read_to_string(cluster.folder.join("backups/peers.toml")).unwrap().contains("9 = "));
    });
}

#[test]
fn new_shares_are_copied() {
    block_on_test_with_timeout(async {
        let (cluster, tool) = start_cluster(1).await;
        let program = start_program(&cluster, &tool, "backup", &[]).await;

        let administrator = cluster.cli_as(&cluster.administrator);
        let shares = cluster.folder.join("new-shares");
        administrator.must(&["operator", "refresh", "--out", path(&shares)]).unwrap();
        let shown = administrator.must_line("operator resharing --output json").unwrap().json().unwrap();
        for who in &cluster.custodians {
            let new = shares.join(format!("{}.share", who.name));
            let old = cluster.share_path(who);
            let digest = shown["resharing"]["digest"].as_str().unwrap();
            let accept = [
                "custodian",
                "accept",
                path(&new),
                path(&old),
                "--private-file",
                path(&who.private),
                "--resharing",
                digest,
            ];
            cluster.cli_as(&who.credentials).must(&accept).unwrap();
        }

        wait_for_log(&program, &format!(".s2{COPY}"));
        wait_for_confirmed_backup(&cluster).await.unwrap();
    });
}

#[test]
fn programs_with_their_own_or_a_shared_destination_keep_it_complete_and_small() {
    block_on_test_with_timeout(async {
        let (cluster, shared) = start_cluster(3).await;
        let own = prepare_backup_tool(&cluster, "other").unwrap();
        let mut programs = [
            start_program(&cluster, &shared, "first", &["--keep", "1s"]).await,
            spawn_backup_program(&cluster, &shared, "second", &["--changes-only"]).unwrap(),
            start_program(&cluster, &own, "third", &[]).await,
        ];
        let scheduled = list_names(&shared).remove(0);

        for number in 0..8 {
            let revision = create_key(&cluster, number).await;
            wait_for_revision(&shared, revision);
            wait_for_revision(&own, revision);
        }

        for program in &mut programs {
            assert!(program.stop(SETTLED_WITHIN).unwrap().success());
            assert!(!read_log(program).contains("claviger-backup:"), "{}", read_log(program));
        }
        assert_eq!(list_names(&own).len(), 4, "one scheduled backup and three copies");
        assert_eq!(list_names(&shared)[0], scheduled);
        shared.must(&["fetch", "latest", "--out", path(&cluster.folder.join("latest"))]).unwrap();
    });
}

#[test]
fn a_restart_notices_missed_keys_damaged_copies_and_a_missed_schedule() {
    block_on_test_with_timeout(async {
        let (cluster, tool) = start_cluster(1).await;
        let folder = cluster.folder.join("backups");
        tool.must(&["once"]).unwrap();
        wait_for_confirmed_backup(&cluster).await.unwrap();

        // The cluster is content, but its backup is elsewhere.
        create_key(&cluster, 0).await;
        prepare_backup_tool(&cluster, "other").unwrap().must(&["once"]).unwrap();
        start_program(&cluster, &tool, "missed", &[]).await.stop(SETTLED_WITHIN).unwrap();
        let names = list_names(&tool);
        assert!(names[1].ends_with(COPY), "{names:?}");

        fs::write(folder.join(&names[1]), "damaged").unwrap();
        start_program(&cluster, &tool, "damaged", &[]).await.stop(SETTLED_WITHIN).unwrap();
        tool.must(&["fetch", "latest", "--out", path(&cluster.folder.join("latest"))]).unwrap();

        fs::remove_file(folder.join(&names[0])).unwrap();
        let program = start_program(&cluster, &tool, "schedule", &[]).await;
        assert!(!read_log(&program).contains(COPY));
    });
}

#[test]
fn a_backup_of_a_sealed_cluster_is_confirmed_when_it_opens_and_replaces_no_copy_before() {
    block_on_test_with_timeout(async {
        let (mut cluster, tool) = start_cluster(1).await;
        start_program(&cluster, &tool, "open", &["--changes-only"]).await.stop(SETTLED_WITHIN).unwrap();
        let folder = cluster.folder.join("backups");
        let name = list_names(&tool).remove(0);
        let old_copy = folder.join(format!("2020{}", &name[4..]));
        fs::rename(folder.join(name), &old_copy).unwrap();

        create_key(&cluster, 0).await;
        cluster.node_mut(1).unwrap().stop_gracefully(SETTLED_WITHIN).unwrap();
        cluster.start_stopped_node(1).await.unwrap();
        let program = spawn_backup_program(&cluster, &tool, "sealed", &[]).unwrap();
        wait_for_log(&program, "read back and checked");
        assert!(old_copy.exists());

        cluster.open_with_shares().await.unwrap();
        wait_for_confirmed_backup(&cluster).await.unwrap();
        assert_eq!(list_names(&tool).len(), 2);

        tool.must(&["once"]).unwrap();
        assert!(!old_copy.exists());
    });
}

#[test]
fn a_failed_copy_is_repeated_when_the_destination_is_back() {
    block_on_test_with_timeout(async {
        let (cluster, tool) = start_cluster(1).await;
        let program = start_program(&cluster, &tool, "backup", &[]).await;

        fs::rename(cluster.folder.join("backups"), cluster.folder.join("unmounted")).unwrap();
        let revision = create_key(&cluster, 0).await;
        wait_for_log(&program, "mount the disk");

        fs::rename(cluster.folder.join("unmounted"), cluster.folder.join("backups")).unwrap();
        wait_for_revision(&tool, revision);
    });
}

#[test]
#[ignore = "needs moto: make test-external"]
fn a_bucket_with_versions_takes_many_small_copies_unless_their_number_is_limited() {
    block_on_test_with_timeout(async {
        let (cluster, mut tool) = start_cluster(1).await;
        let bucket = S3Bucket::start_server_and_create_bucket(&cluster.folder).unwrap();
        bucket.enable_versioning().unwrap();
        for (name, value) in bucket.environment() {
            tool = tool.with(name, value);
        }
        let tool = tool.with("CLAVIGER_BACKUP_TO", bucket.url());

        let mut program = start_program(&cluster, &tool, "by-bytes", &[]).await;
        for number in 0..33 {
            create_key(&cluster, number).await;
            wait_for_confirmed_backup(&cluster).await.unwrap();
        }
        assert!(!read_log(&program).contains("--copies-per-hour"));
        assert_eq!(list_names(&tool).len(), 4);
        program.stop(SETTLED_WITHIN).unwrap();

        // The three copies in the bucket have used up this limit.
        let program = spawn_backup_program(&cluster, &tool, "by-number", &["--copies-per-hour", "3"]).unwrap();
        create_key(&cluster, 33).await;
        wait_for_log(&program, "--copies-per-hour");
    });
}
