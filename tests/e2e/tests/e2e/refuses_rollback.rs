//! Disks that lost data: restored from a copy, whole or in part, or with a damaged mark file. The node exits with the
//! cause and does not vote; with its own disk it rejoins. Also restores of a snapshot beside a running cluster.

use claviger_client::v1::CreateKeyRequest;
use claviger_env::disk::{Batch, Disk, Reading, Space};
use claviger_harness::cluster::Cluster;
use claviger_harness::load;
use claviger_harness::pki::path;
use claviger_harness::stage::{WITNESS, alone, create, decrypt_as, encrypt, valid_calls};
use claviger_proto::v1::SealState;
use claviger_rocks::Rocks;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const ENDS_WITHIN: Duration = Duration::from_secs(20);
/// Exit status of a node that must not be restarted before an operator has looked at it.
const FOR_PEOPLE: i32 = 3;
/// The node whose disk the tests tamper with.
const VICTIM: u64 = 3;

async fn opened(purpose: &str) -> Cluster {
    let mut cluster = Cluster::prepare(3, purpose).unwrap();
    cluster.start_nodes().await.unwrap();
    cluster.init().unwrap();
    cluster.open().await.unwrap();
    cluster.give_roles().await.unwrap();
    create(&cluster, WITNESS).await.unwrap();
    cluster
}

/// The victim's data folder.
fn data(cluster: &Cluster) -> PathBuf {
    cluster.node(VICTIM).unwrap().settings.data.clone()
}

fn copy(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(from).arg(to).status().unwrap();
    assert!(copied.success(), "{} was not copied", from.display());
}

/// Moves `other` to `place`. Returns the path to which the folder at `place` was moved.
fn exchange(place: &Path, other: &Path) -> PathBuf {
    let aside = place.with_extension("aside");
    std::fs::rename(place, &aside).unwrap();
    std::fs::rename(other, place).unwrap();
    aside
}

/// Creates ten more keys, whether or not the victim is running.
async fn goes_on(cluster: &Cluster, word: &str) {
    let client = load::client(cluster, &cluster.administrator).unwrap();
    for number in 0..10 {
        let name = format!("tenants/default/keys/{word}-{number}");
        client.create_key(CreateKeyRequest { name, ..Default::default() }).await.unwrap();
    }
}

/// Starts the victim, and asserts that it exits by itself and logs all of `expected`.
fn ends_saying(cluster: &mut Cluster, words: &[&str]) {
    let folder = &cluster.folder;
    let node = cluster.nodes.iter_mut().find(|node| node.id() == VICTIM).unwrap();
    let said_before = node.log().unwrap().len();
    node.start(folder).unwrap();
    let (code, log) = node.wait_end(ENDS_WITHIN).unwrap();
    assert_eq!(code, FOR_PEOPLE, "{log}");
    for word in words {
        assert!(log[said_before..].contains(word), "the refusal does not say {word:?}: {}", &log[said_before..]);
    }
}

/// Briefly starts the victim on its own disk to raise its start counter. The copy has used the same start number, so
/// peers that saw the copy refuse this start. They accept the next one.
async fn counts_past_the_copy(cluster: &mut Cluster) {
    let _refused = cluster.restart(VICTIM).await;
    // It may have exited by itself.
    let _ended = cluster.node_mut(VICTIM).unwrap().kill();
}

async fn is_back(cluster: &mut Cluster, sealed: &[u8]) {
    assert_eq!(cluster.restart(VICTIM).await.unwrap(), SealState::Sealed, "with its own disk it is back");
    cluster.open().await.unwrap();
    assert_eq!(decrypt_as(cluster, VICTIM, &cluster.service, WITNESS, sealed).await.unwrap(), b"before");
    valid_calls(cluster).await.unwrap();
}

#[test]
fn refuses_an_old_copy_of_its_own_disk() {
    alone(async {
        let mut cluster = opened("old-copy").await;
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        let (own, old) = (data(&cluster), data(&cluster).with_extension("old"));
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        copy(&own, &old);
        cluster.restart(VICTIM).await.unwrap();
        cluster.open().await.unwrap();
        goes_on(&cluster, "with").await;
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();

        let aside = exchange(&own, &old);
        ends_saying(
            &mut cluster,
            &["this disk went back in time", "knows; put the right disk back, or replace the node"],
        );
        goes_on(&cluster, "without").await;
        ends_saying(&mut cluster, &["this disk went back in time"]);

        std::fs::remove_dir_all(&own).unwrap();
        std::fs::rename(aside, &own).unwrap();
        counts_past_the_copy(&mut cluster).await;
        is_back(&mut cluster, &sealed).await;
    });
}

#[test]
fn refuses_tables_that_are_older_than_their_mark() {
    alone(async {
        let mut cluster = opened("old-tables").await;
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        let (own, old) = (data(&cluster).join("tables"), data(&cluster).with_extension("old"));
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        copy(&own, &old);
        cluster.restart(VICTIM).await.unwrap();
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();

        let aside = exchange(&own, &old);
        ends_saying(&mut cluster, &["this disk went back in time", "its mark says"]);
        std::fs::remove_dir_all(&own).unwrap();
        std::fs::rename(aside, &own).unwrap();
        is_back(&mut cluster, &sealed).await;
    });
}

/// The files of the audit log.
fn book(folder: &Path) -> Vec<PathBuf> {
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("audit-")).collect()
}

fn move_all(files: &[PathBuf], to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    files.iter().for_each(|file| std::fs::rename(file, to.join(file.file_name().unwrap())).unwrap());
}

#[test]
fn refuses_to_open_over_a_book_that_was_begun_anew() {
    const LOST: &str = "the audit book lacks records that the cluster knows";
    alone(async {
        let mut cluster = opened("new-book").await;
        let sealed = encrypt(&cluster, VICTIM, WITNESS, b"before").await.unwrap();
        cluster.node_mut(VICTIM).unwrap().stop(ENDS_WITHIN).unwrap();
        let (files, aside) = (data(&cluster).join("files"), data(&cluster).with_extension("book"));
        let pages = book(&files);
        move_all(&pages, &aside);
        assert_eq!(cluster.restart(VICTIM).await.unwrap(), SealState::Sealed, "it votes and stores");
        assert!(cluster.node(VICTIM).unwrap().log().unwrap().contains(LOST), "it says so at once");
        // Each refusal writes an audit record, so the new audit log grows longer than the old one.
        for _ in 0..200 {
            decrypt_as(&cluster, VICTIM, &cluster.service, WITNESS, &sealed).await.unwrap_err();
        }
        assert!(cluster.open().await.unwrap_err().to_string().contains(LOST));
        goes_on(&cluster, "with").await;
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();

        move_all(&book(&files), &aside.join("new"));
        move_all(&book(&aside), &files);
        is_back(&mut cluster, &sealed).await;
    });
}

/// Flips a bit in the last stored record through the database, so that no checksum detects it. Returns the batch that
/// undoes the change.
async fn change_a_record(data: &Path) -> Batch {
    let disk = Rocks::open(data, Box::new(|failed| panic!("{failed}"))).unwrap();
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
fn refuses_a_record_that_was_changed_past_the_checksums_of_the_tables() {
    alone(async {
        let mut cluster = opened("record").await;
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        let back = change_a_record(&data(&cluster)).await;
        ends_saying(
            &mut cluster,
            &["the data folder is damaged: the state does not match its hash", "replace the node"],
        );
        goes_on(&cluster, "without").await;
        let disk = Rocks::open(&data(&cluster), Box::new(|failed| panic!("{failed}"))).unwrap();
        disk.write(back).await.unwrap();
        drop(disk);
        is_back(&mut cluster, &sealed).await;
    });
}

#[test]
fn refuses_a_mark_that_is_damaged_or_gone() {
    alone(async {
        let mut cluster = opened("marks").await;
        let sealed = encrypt(&cluster, 1, WITNESS, b"before").await.unwrap();
        cluster.node_mut(VICTIM).unwrap().kill().unwrap();
        let files = std::fs::read_dir(data(&cluster).join("files")).unwrap().map(|entry| entry.unwrap().path());
        let mark =
            files.into_iter().find(|path| path.file_name().unwrap().to_string_lossy().starts_with("mark-")).unwrap();
        let whole = std::fs::read(&mark).unwrap();

        let mut flipped = whole.clone();
        flipped[40] ^= 4;
        std::fs::write(&mark, &flipped).unwrap();
        ends_saying(&mut cluster, &["the data folder is damaged: the marks of the log", "replace the node"]);
        std::fs::remove_file(&mark).unwrap();
        ends_saying(&mut cluster, &["the data folder is damaged: the mark of the log is gone"]);
        std::fs::write(&mark, &whole).unwrap();
        is_back(&mut cluster, &sealed).await;
    });
}

/// Runs a command at node 9 that must fail, and returns its error message.
fn refused(cluster: &Cluster, words: &[&str]) -> String {
    let ran = cluster.tool_at(9, &cluster.administrator).unwrap().run(words).unwrap();
    assert_ne!(ran.code, 0, "{words:?}: {}", ran.text());
    ran.stderr
}

#[test]
fn refuses_a_second_cluster_from_a_snapshot_whose_members_were_not_asked() {
    alone(async {
        let mut cluster = opened("beside").await;
        let file = cluster.folder.join("monday.snapshot");
        let saved = cluster.tool(&cluster.administrator).must(&["operator", "snapshot", "save", "--out", path(&file)]);
        let peers = cluster.node(1).unwrap().settings.members.clone();
        for (node, address) in &peers {
            let line = format!("{node} = \"{address}\"");
            assert!(saved.as_ref().unwrap().text().contains(&line), "a restore needs {line}");
        }
        cluster.newcomer(9).unwrap();
        cluster.restart(9).await.unwrap();
        let new = cluster.tool_at(9, &cluster.administrator).unwrap();
        let restore = ["operator", "snapshot", "restore", path(&file)];
        new.must(&restore).unwrap();
        let told = refused(&cluster, &["operator", "recover"]);
        assert!(told.contains("cannot ask whether they still run: 1,2,3"), "{told}");
        assert!(refused(&cluster, &["operator", "recover", "--unasked", "1,2"]).contains("--unasked 1,2,3"));
        let asked = new.must(&["operator", "recover", "--unasked", "1,2,3"]).unwrap().text();
        assert!(asked.contains("NOT ASKED   nodes 1, 2, 3"), "{asked}");
        assert!(new.must(&["operator", "recover"]).unwrap().text().contains("NOT ASKED"), "it goes on where it was");
        let ada = &cluster.custodians[0];
        let share = cluster.share(ada);
        let consent = ["custodian", "consent", path(&share), "--identity", path(&ada.private)];
        let shown = cluster.tool_at(9, &ada.credentials).unwrap().must(&consent).unwrap().text();
        assert!(shown.contains("NOT ASKED   nodes 1, 2, 3"), "a custodian reads it before they sign: {shown}");
        // With the members' addresses in its configuration, the node finds that they still run.
        let node = cluster.node_mut(9).unwrap();
        node.kill().unwrap();
        node.settings.members.extend(peers);
        node.write_config().unwrap();
        cluster.restart(9).await.unwrap();
        new.must(&restore).unwrap();
        let told = refused(&cluster, &["operator", "recover", "--unasked", "1,2,3"]);
        assert!(told.contains("most nodes of the cluster still answer"), "{told}");
    });
}
