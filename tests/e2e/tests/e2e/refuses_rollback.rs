//! Disks that lost data: restored from a copy, whole or in part, or with a damaged mark file. The node exits with the
//! cause and does not vote; with its own disk it rejoins. Also restores of a snapshot beside a running cluster.

use claviger_client::v1::CreateKeyRequest;
use claviger_env::disk::{Batch, Disk, DiskReader, Space};
use claviger_harness::cluster::ProcessCluster;
use claviger_harness::fixture::{
    TEST_KEY, block_on_test_with_timeout, check_all_open_nodes_decrypt, decrypt_as, encrypt_as_service, ensure_key,
};
use claviger_harness::load;
use claviger_harness::pki::path;
use claviger_proto::v1::SealState;
use claviger_rocks::RocksDisk;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const EXIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Exit status of a node that must not be restarted before an operator has looked at it.
const EXIT_NEEDS_OPERATOR: i32 = 3;
/// The node whose disk the tests tamper with.
const VICTIM: u64 = 3;

async fn start_open_cluster_with_key(purpose: &str) -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare_without_starting(3, purpose).unwrap();
    cluster.start_nodes().await.unwrap();
    cluster.initialize().unwrap();
    cluster.open_with_shares().await.unwrap();
    cluster.grant_default_roles().await.unwrap();
    ensure_key(&cluster, TEST_KEY).await.unwrap();
    cluster
}

/// The victim's data folder.
fn victim_data_folder(cluster: &ProcessCluster) -> PathBuf {
    cluster.node(VICTIM).unwrap().settings.data.clone()
}

fn copy_folder(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success(), "{} was not copied", from.display());
}

/// Moves `other` to `place`. Returns the path to which the folder at `place` was moved.
fn swap_in_folder_keeping_old(place: &Path, other: &Path) -> PathBuf {
    let aside = place.with_extension("aside");
    std::fs::rename(place, &aside).unwrap();
    std::fs::rename(other, place).unwrap();
    aside
}

/// Creates ten more keys, whether or not the victim is running.
async fn create_ten_keys(cluster: &ProcessCluster, prefix: &str) {
    let client = load::new_client(cluster, &cluster.administrator).unwrap();
    for number in 0..10 {
        let name = format!("tenants/default/keys/{prefix}-{number}");
        client.create_key(CreateKeyRequest { name, ..Default::default() }).await.unwrap();
    }
}

/// Starts the victim, and asserts that it exits by itself and logs all of `expected`.
fn start_victim_and_assert_refusal(cluster: &mut ProcessCluster, expected: &[&str]) {
    let folder = &cluster.folder;
    let node = cluster.nodes.iter_mut().find(|node| node.id() == VICTIM).unwrap();
    let log_offset = node.read_log().unwrap().len();
    node.spawn(folder).unwrap();
    let (code, log) = node.wait_for_exit(EXIT_TIMEOUT).unwrap();
    assert_eq!(code, EXIT_NEEDS_OPERATOR, "{log}");
    for part in expected {
        assert!(log[log_offset..].contains(part), "the refusal does not say {part:?}: {}", &log[log_offset..]);
    }
}

/// Briefly starts the victim on its own disk to raise its start counter. The copy has used the same start number, so
/// peers that saw the copy refuse this start. They accept the next one.
async fn start_and_kill_victim_to_bump_counter(cluster: &mut ProcessCluster) {
    let _refused = cluster.start_stopped_node(VICTIM).await;
    // It may have exited by itself.
    let _ended = cluster.node_mut(VICTIM).unwrap().kill();
}

async fn restart_victim_and_assert_it_rejoins(cluster: &mut ProcessCluster, sealed: &[u8]) {
    assert_eq!(cluster.start_stopped_node(VICTIM).await.unwrap(), SealState::Sealed, "with its own disk it is back");
    cluster.open_with_shares().await.unwrap();
    assert_eq!(decrypt_as(cluster, VICTIM, &cluster.service, TEST_KEY, sealed).await.unwrap(), b"before");
    check_all_open_nodes_decrypt(cluster).await.unwrap();
}

#[test]
fn refuses_an_old_copy_of_its_own_disk() {
    block_on_test_with_timeout(async {
        let mut cluster = start_open_cluster_with_key("old-copy").await;
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        let (own, old) = (victim_data_folder(&cluster), victim_data_folder(&cluster).with_extension("old"));
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        copy_folder(&own, &old);
        cluster.start_stopped_node(VICTIM).await.unwrap();
        cluster.open_with_shares().await.unwrap();
        create_ten_keys(&cluster, "with").await;
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();

        let aside = swap_in_folder_keeping_old(&own, &old);
        start_victim_and_assert_refusal(
            &mut cluster,
            &["this disk went back in time", "knows; put the right disk back, or replace the node"],
        );
        create_ten_keys(&cluster, "without").await;
        start_victim_and_assert_refusal(&mut cluster, &["this disk went back in time"]);

        std::fs::remove_dir_all(&own).unwrap();
        std::fs::rename(aside, &own).unwrap();
        start_and_kill_victim_to_bump_counter(&mut cluster).await;
        restart_victim_and_assert_it_rejoins(&mut cluster, &sealed).await;
    });
}

#[test]
fn refuses_tables_that_are_older_than_the_mark_file() {
    block_on_test_with_timeout(async {
        let mut cluster = start_open_cluster_with_key("old-tables").await;
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        let (own, old) =
            (victim_data_folder(&cluster).join("tables"), victim_data_folder(&cluster).with_extension("old"));
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        copy_folder(&own, &old);
        cluster.start_stopped_node(VICTIM).await.unwrap();
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();

        let aside = swap_in_folder_keeping_old(&own, &old);
        start_victim_and_assert_refusal(&mut cluster, &["this disk went back in time", "its marker file"]);
        std::fs::remove_dir_all(&own).unwrap();
        std::fs::rename(aside, &own).unwrap();
        restart_victim_and_assert_it_rejoins(&mut cluster, &sealed).await;
    });
}

/// The files of the audit log.
fn audit_log_files(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("audit-")).collect()
}

fn move_files(files: &[PathBuf], to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    files.iter().for_each(|file| std::fs::rename(file, to.join(file.file_name().unwrap())).unwrap());
}

#[test]
fn refuses_to_open_after_its_audit_log_was_lost() {
    const LOST: &str = "the audit log lacks records that this node signed earlier";
    block_on_test_with_timeout(async {
        let mut cluster = start_open_cluster_with_key("new-book").await;
        let sealed = encrypt_as_service(&cluster, VICTIM, TEST_KEY, b"before").await.unwrap();
        cluster.node_mut(VICTIM).unwrap().stop_gracefully(EXIT_TIMEOUT).unwrap();
        let (files, aside) =
            (victim_data_folder(&cluster).join("files"), victim_data_folder(&cluster).with_extension("book"));
        let audit_files = audit_log_files(&files);
        move_files(&audit_files, &aside);
        assert_eq!(cluster.start_stopped_node(VICTIM).await.unwrap(), SealState::Sealed, "it votes and stores");
        assert!(cluster.node(VICTIM).unwrap().read_log().unwrap().contains(LOST), "it says so at once");
        // Each refusal writes an audit record, so the new audit log grows longer than the old one.
        for _ in 0..200 {
            decrypt_as(&cluster, VICTIM, &cluster.service, TEST_KEY, &sealed).await.unwrap_err();
        }
        assert!(cluster.open_with_shares().await.unwrap_err().to_string().contains(LOST));
        create_ten_keys(&cluster, "with").await;
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();

        move_files(&audit_log_files(&files), &aside.join("new"));
        move_files(&audit_log_files(&aside), &files);
        restart_victim_and_assert_it_rejoins(&mut cluster, &sealed).await;
    });
}

/// Flips a bit in the last stored record through the database, so that no checksum detects it. Returns the batch that
/// undoes the change.
async fn corrupt_last_record(data: &Path) -> Batch {
    let disk = RocksDisk::open(data, Box::new(|failed| panic!("{failed}"))).unwrap();
    let of = |space| disk.scan(space, &[], None, 10_000).unwrap().pop().map(|pair| (space, pair));
    let (space, (key, value)) = of(Space::Records).or_else(|| of(Space::RecordsOdd)).expect("there are records");
    let mut changed = value.to_vec();
    *changed.last_mut().unwrap() ^= 1;
    let (mut there, mut back) = (Batch::default(), Batch::default());
    there.put(space, key.clone(), changed);
    back.put(space, key, value);
    disk.write(there).await.unwrap();
    back
}

#[test]
fn refuses_a_corrupt_record_that_passes_the_table_checksums() {
    block_on_test_with_timeout(async {
        let mut cluster = start_open_cluster_with_key("record").await;
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        let back = corrupt_last_record(&victim_data_folder(&cluster)).await;
        start_victim_and_assert_refusal(
            &mut cluster,
            &["the data folder is damaged: the state does not match its hash", "replace the node"],
        );
        create_ten_keys(&cluster, "without").await;
        let disk = RocksDisk::open(&victim_data_folder(&cluster), Box::new(|failed| panic!("{failed}"))).unwrap();
        disk.write(back).await.unwrap();
        drop(disk);
        restart_victim_and_assert_it_rejoins(&mut cluster, &sealed).await;
    });
}

#[test]
fn refuses_to_start_with_a_damaged_or_missing_mark_file() {
    block_on_test_with_timeout(async {
        let mut cluster = start_open_cluster_with_key("marks").await;
        let sealed = encrypt_as_service(&cluster, 1, TEST_KEY, b"before").await.unwrap();
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        let files =
            std::fs::read_dir(victim_data_folder(&cluster).join("files")).unwrap().map(|entry| entry.unwrap().path());
        let mark =
            files.into_iter().find(|path| path.file_name().unwrap().to_string_lossy().starts_with("mark-")).unwrap();
        let whole = std::fs::read(&mark).unwrap();

        let mut flipped = whole.clone();
        flipped[40] ^= 4;
        std::fs::write(&mark, &flipped).unwrap();
        start_victim_and_assert_refusal(
            &mut cluster,
            &["the data folder is damaged: the watermarks in the file mark-", "replace the node"],
        );
        std::fs::remove_file(&mark).unwrap();
        start_victim_and_assert_refusal(
            &mut cluster,
            &["the data folder is damaged: the log's watermark files (mark-*) are missing"],
        );
        std::fs::write(&mark, &whole).unwrap();
        restart_victim_and_assert_it_rejoins(&mut cluster, &sealed).await;
    });
}

/// Runs a command at node 9 that must fail, and returns its error message.
fn command_error_at_node_9(cluster: &ProcessCluster, args: &[&str]) -> String {
    let result = cluster.cli_at_node_as(9, &cluster.administrator).unwrap().run(args).unwrap();
    assert_ne!(result.code, 0, "{args:?}: {}", result.text());
    result.stderr
}

#[test]
fn refuses_recovery_from_a_snapshot_without_asking_its_members() {
    block_on_test_with_timeout(async {
        let mut cluster = start_open_cluster_with_key("beside").await;
        let file = cluster.folder.join("monday.snapshot");
        let saved =
            cluster.cli_as(&cluster.administrator).must(&["operator", "snapshot", "save", "--out", path(&file)]);
        let peers = cluster.node(1).unwrap().settings.members.clone();
        for (node, address) in &peers {
            let line = format!("{node} = \"{address}\"");
            assert!(saved.as_ref().unwrap().text().contains(&line), "a restore needs {line}");
        }
        cluster.add_stopped_node(9).unwrap();
        cluster.start_stopped_node(9).await.unwrap();
        let new = cluster.cli_at_node_as(9, &cluster.administrator).unwrap();
        let restore = ["operator", "snapshot", "restore", path(&file)];
        new.must(&restore).unwrap();
        let message = command_error_at_node_9(&cluster, &["operator", "recover"]);
        assert!(message.contains("cannot ask whether they still run: 1,2,3"), "{message}");
        assert!(
            command_error_at_node_9(&cluster, &["operator", "recover", "--unasked", "1,2"]).contains("--unasked 1,2,3")
        );
        let asked = new.must(&["operator", "recover", "--unasked", "1,2,3"]).unwrap().text();
        assert!(asked.contains("NOT ASKED   nodes 1, 2, 3"), "{asked}");
        assert!(new.must(&["operator", "recover"]).unwrap().text().contains("NOT ASKED"), "it goes on where it was");
        let ada = &cluster.custodians[0];
        let share = cluster.share_path(ada);
        let consent = ["custodian", "consent", path(&share), "--identity", path(&ada.private)];
        let shown = cluster.cli_at_node_as(9, &ada.credentials).unwrap().must(&consent).unwrap().text();
        assert!(shown.contains("NOT ASKED   nodes 1, 2, 3"), "a custodian reads it before they sign: {shown}");

        let digest = asked.split_whitespace().last().unwrap();
        let rehearsal = [&consent[..], &["--rehearsal", "--mandate", digest]].concat();
        let refused = cluster.cli_at_node_as(9, &ada.credentials).unwrap().run(&rehearsal).unwrap();
        assert!(refused.stderr.contains("this is a real mandate"), "{}", refused.stderr);
        assert!(new.must(&["operator", "recover"]).unwrap().text().contains("agreed: nobody"));

        // With the members' addresses in its configuration, the node finds that they still run.
        let node = cluster.node_mut(9).unwrap();
        node.kill().unwrap();
        node.settings.members.extend(peers);
        node.write_config().unwrap();
        cluster.start_stopped_node(9).await.unwrap();
        new.must(&restore).unwrap();
        let message = command_error_at_node_9(&cluster, &["operator", "recover", "--unasked", "1,2,3"]);
        assert!(message.contains("most nodes of the cluster still answer"), "{message}");
    });
}
