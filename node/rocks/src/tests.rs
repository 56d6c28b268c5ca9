//! Tests the contract of the disk on a real one: atomic batches, order, durability, pinned views, one process.

use crate::{FatalHook, OpenFailed, RocksDisk};
use claviger_env::disk::{Batch, Disk, DiskReader, Space};
use std::{fs, os::unix::fs::PermissionsExt, path::Path, path::PathBuf, process::Command, sync::Arc};
use tempfile::TempDir;

fn temp_folder() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn open_disk(folder: &Path) -> RocksDisk {
    RocksDisk::open(folder, Box::new(|e| panic!("{e}"))).unwrap()
}

fn batch_with_put(key: &str, value: &str) -> Batch {
    let mut b = Batch::default();
    b.put(Space::Records, key.to_owned(), value.to_owned());
    b
}

/// All pairs of a space as text.
fn pairs_as_text(disk: &dyn DiskReader, space: Space) -> Vec<String> {
    let pairs = disk.scan(space, b"", None, 1_000).unwrap();
    let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
    pairs.iter().map(|(k, v)| format!("{}={}", text(k), text(v))).collect()
}

#[tokio::test]
async fn rocks_meets_the_disk_contract() {
    let folder = temp_folder();
    claviger_env::contract::check_disk(|| Arc::new(open_disk(folder.path()))).await;
}

#[tokio::test]
async fn batches_apply_in_call_order_not_in_await_order() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    let mut changes = Batch::default();
    changes.put(Space::Records, "a", "1").put(Space::Log, "a", "log").put(Space::Records, "b", "1");
    changes.delete_range(Space::Records, "a", "b").put(Space::Records, "c", "1").delete(Space::Records, "nothing");
    changes.delete_range(Space::Records, "z", "a");
    let first = disk.write(changes);
    let second = disk.write(batch_with_put("b", "2"));
    drop(disk.write(batch_with_put("d", "1"))); // dropping the future does not undo the batch
    second.await.unwrap();
    first.await.unwrap();
    disk.write(Batch::default()).await.unwrap();
    assert_eq!(pairs_as_text(&disk, Space::Records), ["b=2", "c=1", "d=1"]);
    assert_eq!(pairs_as_text(&disk, Space::Log), ["a=log"]);
    assert_eq!(disk.read(Space::Records, b"b").unwrap().as_deref(), Some(b"2".as_slice()));
    assert_eq!(disk.read(Space::Node, b"b").unwrap(), None);
}

#[tokio::test]
async fn scans_are_half_open_bounded_and_never_run_backwards() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    for key in ["a", "b", "c"] {
        disk.write(batch_with_put(key, "1")).await.unwrap();
    }
    let keys = |from: &str, to: Option<&str>, limit| {
        let pairs = disk.scan(Space::Records, from.as_bytes(), to.map(str::as_bytes), limit).unwrap();
        pairs.into_iter().map(|(k, _)| String::from_utf8(k.to_vec()).unwrap()).collect::<String>()
    };
    assert_eq!(keys("a", Some("c"), 9), "ab");
    assert_eq!(keys("b", None, 9), "bc");
    assert_eq!(keys("", None, 2), "ab");
    assert_eq!(keys("c", Some("a"), 9), "");
    assert_eq!(keys("aa", Some("aa"), 9), "");
}

/// True if any file of the database contains the bytes.
fn any_file_contains(folder: &Path, bytes: &[u8]) -> bool {
    let files = fs::read_dir(folder.join("tables")).unwrap().map(|file| fs::read(file.unwrap().path()).unwrap());
    files.into_iter().any(|file| file.windows(bytes.len()).any(|window| window == bytes))
}

#[tokio::test]
async fn compaction_removes_replaced_and_deleted_values_from_all_files() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    disk.write(batch_with_put("kept", "new enough")).await.unwrap();
    for (key, old) in [("replaced", "the old keyring"), ("removed", "the old log")] {
        disk.write(batch_with_put(key, old)).await.unwrap();
        disk.compact().await.unwrap();
        assert!(any_file_contains(folder.path(), old.as_bytes()));
    }
    let view = disk.pin_view();
    let mut changes = batch_with_put("replaced", "the new keyring");
    changes.delete_range(Space::Records, "removed", "removee");
    disk.write(changes).await.unwrap();
    disk.compact().await.unwrap();
    assert!(any_file_contains(folder.path(), b"the old log"), "a view is pinned that shows it");
    drop(view);
    disk.compact().await.unwrap();
    assert!(!any_file_contains(folder.path(), b"the old keyring") && !any_file_contains(folder.path(), b"the old log"));
    assert_eq!(pairs_as_text(&disk, Space::Records), ["kept=new enough", "replaced=the new keyring"]);
}

/// docs/formats.md says which releases of RocksDB read the files.
#[tokio::test]
async fn files_are_of_a_format_that_packaged_tools_read() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    disk.write(batch_with_put("a", "1")).await.unwrap();
    disk.compact().await.unwrap();
    let files = fs::read_dir(folder.path().join("tables")).unwrap().map(|file| file.unwrap().path());
    let tables: Vec<_> = files.filter(|file| file.extension().is_some_and(|end| end == "sst")).collect();
    assert!(!tables.is_empty());
    for table in tables {
        // Its last bytes: 4 of the format, then 8 that mark it as a table.
        let bytes = fs::read(table).unwrap();
        assert_eq!(bytes[bytes.len() - 12..][..4], 6_u32.to_le_bytes());
    }
}

#[tokio::test]
async fn a_pinned_view_never_changes_and_outlives_its_disk() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    disk.write(batch_with_put("a", "1")).await.unwrap();
    let view = disk.pin_view();
    disk.write(batch_with_put("a", "2")).await.unwrap();
    let mut gone = Batch::default();
    gone.delete_range(Space::Records, "", "zz");
    disk.write(gone).await.unwrap();
    assert_eq!(pairs_as_text(&*view, Space::Records), ["a=1"]);
    assert_eq!(view.read(Space::Records, b"a").unwrap().as_deref(), Some(b"1".as_slice()));
    assert_eq!(pairs_as_text(&disk, Space::Records), [""; 0]);
    drop(disk);
    assert_eq!(pairs_as_text(&*view, Space::Records), ["a=1"]);
    let held = RocksDisk::open(folder.path(), Box::new(|_| ())).err();
    assert_eq!(held, Some(OpenFailed::InUse { folder: folder.path().into() }), "the view still reads the folder");
    drop(view);
    open_disk(folder.path());
}

#[tokio::test]
async fn two_writers_lose_nothing_and_each_sees_its_own() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    let write = |who: &'static str| {
        let disk = &disk;
        async move {
            for n in 0..50 {
                let key = format!("{who}{n:02}");
                disk.write(batch_with_put(&key, "1")).await.unwrap();
                assert!(disk.read(Space::Records, key.as_bytes()).unwrap().is_some());
            }
        }
    };
    tokio::join!(biased; write("a"), write("b"));
    assert_eq!(pairs_as_text(&disk, Space::Records).len(), 100);
}

#[tokio::test]
async fn refuses_to_open_a_folder_that_is_in_use() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    let refused = RocksDisk::open(folder.path(), Box::new(|_| ())).err().unwrap();
    assert_eq!(refused, OpenFailed::InUse { folder: folder.path().into() });
    assert!(refused.to_string().starts_with("another process uses the data folder"), "{refused}");
    disk.write(batch_with_put("a", "1")).await.unwrap();
    drop(disk);
    assert_eq!(pairs_as_text(&open_disk(folder.path()), Space::Records), ["a=1"]);
}

#[tokio::test]
async fn the_folder_is_private() {
    let folder = temp_folder();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let disk = open_disk(folder.path());
    disk.open_file("file").unwrap().append(b"x").unwrap();
    let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for inner in ["", "tables", "files"] {
        assert_eq!(mode(folder.path().join(inner)), 0o700, "{inner}");
    }
    assert_eq!(mode(folder.path().join("files/file")), 0o600);
    assert_eq!(mode(folder.path().join("lock")), 0o600);
}

#[tokio::test]
async fn an_append_only_file_grows_is_cut_and_removed() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    let file = disk.open_file("file").unwrap();
    let again = disk.open_file("file").unwrap();
    file.append(b"one").unwrap();
    again.append(b"two").unwrap();
    file.sync().await.unwrap();
    assert_eq!((file.len().unwrap(), again.len().unwrap()), (6, 6));
    assert_eq!(file.read_at(2, 2).unwrap(), b"et");
    assert_eq!(file.read_at(4, usize::MAX).unwrap(), b"wo");
    assert_eq!(file.read_at(99, 4).unwrap(), b"");
    file.truncate(4).unwrap();
    file.truncate(99).unwrap();
    file.append(b"!").unwrap();
    assert_eq!(again.read_at(0, 99).unwrap(), b"onet!");
    assert_eq!(disk.remove_file("file").unwrap_err().cause, "it is open");
    drop((file, again));
    assert_eq!(disk.list_files().unwrap(), ["file"]);
    assert_eq!(disk.open_file("file").unwrap().len().unwrap(), 5);
    disk.remove_file("file").unwrap();
    assert_eq!(disk.list_files().unwrap(), [""; 0]);
    assert!(disk.open_file("../tables/CURRENT").is_err() && disk.remove_file("..").is_err());
}

#[tokio::test]
async fn an_open_file_that_was_removed_is_written_again() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    let (log, path) = (disk.open_file("log").unwrap(), folder.path().join("files/log"));
    log.append(b"one").unwrap();
    assert_eq!(log.restore_if_removed(), Ok(false));
    fs::remove_file(&path).unwrap();
    log.append(b"two").unwrap();
    assert_eq!(log.restore_if_removed(), Ok(true));
    log.append(b"three").unwrap();
    log.sync().await.unwrap();
    assert_eq!((fs::read(&path).unwrap(), log.restore_if_removed()), (b"onetwothree".to_vec(), Ok(false)));
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn refuses_to_write_over_a_file_that_took_the_name_of_an_open_one() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    let (log, path) = (disk.open_file("log").unwrap(), folder.path().join("files/log"));
    log.append(b"ours").unwrap();
    fs::remove_file(&path).unwrap();
    fs::write(&path, b"theirs").unwrap();
    assert_eq!(log.restore_if_removed().unwrap_err().cause, "another file now exists at its path");
    assert_eq!(fs::read(&path).unwrap(), b"theirs");
    fs::remove_file(&path).unwrap();
    assert_eq!(log.restore_if_removed(), Ok(true), "as soon as the name is free");
    fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(1).unwrap();
    assert_eq!(log.restore_if_removed().unwrap_err().cause, "another program has changed its length");
}

/// Runs an ignored test of this file in a process of its own, after the shell commands in `before`.
fn run_child_test(test: &str, folder: &Path, before: &str) -> std::process::Output {
    let this = std::env::current_exe().unwrap();
    let script = format!("{before}; exec \"$0\" --exact tests::{test} --ignored --nocapture");
    let mut command = Command::new("sh");
    command.arg("-c").arg(script).arg(this).env("CLAVIGER_TEST_FOLDER", folder);
    command.output().unwrap()
}

fn child_folder() -> PathBuf {
    std::env::var_os("CLAVIGER_TEST_FOLDER").expect("run by another test").into()
}

#[tokio::test]
#[ignore = "the child of acknowledged_writes_survive_a_kill"]
async fn child_writes_until_it_is_killed() {
    let disk = open_disk(&child_folder());
    for n in 0..500 {
        let mut both = batch_with_put(&format!("{n:03}"), "1");
        both.put(Space::Log, format!("{n:03}"), "1");
        disk.write(both).await.unwrap();
    }
    drop(disk.write(batch_with_put("not waited for", "1")));
    // Ends the process without running destructors.
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
}

#[tokio::test]
async fn acknowledged_writes_survive_a_kill() {
    let folder = temp_folder();
    let output = run_child_test("child_writes_until_it_is_killed", folder.path(), "true");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&output.status), Some(9), "{output:?}");
    let disk = open_disk(folder.path());
    assert_eq!(pairs_as_text(&disk, Space::Log).len(), 500);
    assert!(pairs_as_text(&disk, Space::Records).len() >= 500);
}

#[tokio::test]
#[ignore = "the child of refuses_to_go_on_when_the_disk_is_full"]
async fn child_fills_its_disk() {
    let hook: FatalHook = Box::new(|failure| eprintln!("fatal: {}", failure.operation));
    let disk = RocksDisk::open(&child_folder(), hook).unwrap();
    let file = disk.open_file("file").unwrap();
    let mut written = 0;
    while disk.write(batch_with_put(&format!("{written:04}"), &"x".repeat(16 << 10))).await.is_ok() {
        written += 1;
    }
    assert!(disk.write(batch_with_put("later", "1")).await.is_err(), "no write after one that failed");
    let whole = "y".repeat(40_000);
    let pages = (0..100).take_while(|_| file.append(whole.as_bytes()).is_ok()).count();
    assert_eq!(file.len().unwrap(), pages as u64 * 40_000, "a page that did not fit left nothing behind");
    file.truncate(0).unwrap();
    file.append(b"fits again").unwrap();
    file.sync().await.unwrap();
    eprintln!("written: {written}");
}

#[tokio::test]
async fn refuses_to_go_on_when_the_disk_is_full() {
    let folder = temp_folder();
    // No file may grow over 512 KiB (ulimit counts blocks of 512 bytes); the signal is ignored, so that writes fail.
    let output = run_child_test("child_fills_its_disk", folder.path(), "trap '' XFSZ; ulimit -f 1024");
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{stderr}");
    assert_eq!(stderr.matches("fatal: writing a batch").count(), 1, "{stderr}");
    let written = stderr.split("written: ").nth(1).and_then(|n| n.trim().parse::<usize>().ok()).unwrap();
    assert!(written > 8, "{stderr}");

    let disk = open_disk(folder.path());
    assert_eq!(pairs_as_text(&disk, Space::Records).len(), written, "all that was acknowledged, and nothing else");
    disk.write(batch_with_put("room again", "1")).await.unwrap();
    assert_eq!(disk.open_file("file").unwrap().read_at(0, 99).unwrap(), b"fits again");
}

/// The write-ahead log that is not empty.
fn newest_write_ahead_log(folder: &Path) -> PathBuf {
    let files = fs::read_dir(folder.join("tables")).unwrap().map(|f| f.unwrap().path());
    let mut logs: Vec<_> = files.filter(|f| f.extension().is_some_and(|e| e == "log")).collect();
    logs.sort();
    logs.into_iter().rfind(|f| fs::metadata(f).unwrap().len() > 0).unwrap()
}

async fn write_ten_batches(folder: &Path) {
    let disk = open_disk(folder);
    for n in 0..10 {
        disk.write(batch_with_put(&format!("{n}"), &"v".repeat(1_000))).await.unwrap();
    }
}

#[tokio::test]
async fn truncated_wal_loses_only_its_last_write() {
    let folder = temp_folder();
    write_ten_batches(folder.path()).await;
    let log = newest_write_ahead_log(folder.path());
    let bytes = fs::read(&log).unwrap();
    fs::write(&log, &bytes[..bytes.len() - 300]).unwrap();
    assert_eq!(pairs_as_text(&open_disk(folder.path()), Space::Records).len(), 9);
}

/// Nine small batches, and one of 64 KiB that a power cut has torn. `tear` damages the log, given the offset of the last
/// batch.
async fn assert_only_torn_write_is_lost(tear: impl Fn(&mut [u8], usize)) {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    // Stored data may look like the beginning of a later write.
    let looks_later = "\0\0\0\0\0\0\u{1}\u{40}\u{40}\u{1}\0\0\0\0\0\u{1}\0\0\0";
    for n in 0..9 {
        disk.write(batch_with_put(&format!("{n}"), looks_later)).await.unwrap();
    }
    let last = fs::metadata(newest_write_ahead_log(folder.path())).unwrap().len() as usize;
    disk.write(batch_with_put("torn", &"v".repeat(64 << 10))).await.unwrap();
    drop(disk);
    let log = newest_write_ahead_log(folder.path());
    let mut bytes = fs::read(&log).unwrap();
    tear(&mut bytes, last);
    fs::write(&log, bytes).unwrap();

    let disk = open_disk(folder.path());
    assert_eq!(pairs_as_text(&disk, Space::Records).len(), 9);
    disk.write(batch_with_put("later", "1")).await.unwrap();
    drop(disk);
    assert_eq!(pairs_as_text(&open_disk(folder.path()), Space::Records).len(), 10, "and the next one counts");
}

#[tokio::test]
async fn wal_torn_at_full_length_loses_only_its_last_write() {
    for lost in [4 << 10, 8 << 10, 40 << 10] {
        assert_only_torn_write_is_lost(|log, _| {
            let end = log.len() - lost;
            log[end..].fill(0);
        })
        .await;
    }
    // Pages reach a disk in any order: here the last ones were written, and the first were not.
    assert_only_torn_write_is_lost(|log, last| log[last..last + (4 << 10)].fill(0)).await;
    assert_only_torn_write_is_lost(|log, last| log[last + (4 << 10)..last + (36 << 10)].fill(0)).await;
}

#[tokio::test]
async fn refuses_a_log_that_is_damaged_before_its_end_and_leaves_it_as_it_is() {
    let folder = temp_folder();
    write_ten_batches(folder.path()).await;
    let log = newest_write_ahead_log(folder.path());
    let whole = fs::read(&log).unwrap();
    // In the middle, and in the last batch but one.
    for place in [whole.len() / 2, whole.len() - 1_500] {
        let mut bytes = whole.clone();
        bytes[place] ^= 1;
        fs::write(&log, bytes).unwrap();
        let refused = RocksDisk::open(folder.path(), Box::new(|_| ())).err().unwrap();
        assert!(matches!(refused, OpenFailed::Damaged { .. }), "{refused}");
        assert!(refused.to_string().contains("do not repair it"), "{refused}");
        assert_eq!(fs::read(&log).unwrap().len(), whole.len());
    }
    fs::write(&log, whole).unwrap();
    assert_eq!(pairs_as_text(&open_disk(folder.path()), Space::Records).len(), 10);
}

#[test]
fn a_folder_that_was_deleted_moved_or_exchanged_is_noticed() {
    let home = temp_folder();
    let (path, aside) = (home.path().join("data"), home.path().join("aside"));
    let disk = open_disk(&path);
    assert!(disk.is_folder_still_at_its_path());
    fs::rename(&path, &aside).unwrap();
    assert!(!disk.is_folder_still_at_its_path(), "it was moved");
    assert!(Command::new("cp").arg("-a").args([&aside, &path]).status().unwrap().success());
    assert!(!disk.is_folder_still_at_its_path(), "a copy is there");
    fs::remove_dir_all(&path).unwrap();
    fs::rename(&aside, &path).unwrap();
    assert!(disk.is_folder_still_at_its_path(), "it is back");
    fs::remove_dir_all(path.join("tables")).unwrap();
    assert!(!disk.is_folder_still_at_its_path(), "a part of it is gone");
}

#[tokio::test]
async fn refuses_a_folder_with_the_mark_of_a_newer_release_and_names_it() {
    let folder = temp_folder();
    let disk = open_disk(folder.path());
    disk.write(batch_with_put("a", "1")).await.unwrap();
    for level in [2, 3, 3] {
        disk.mark_feature_level(level).await.unwrap();
    }
    disk.write(batch_with_put("b", "2")).await.unwrap();
    drop(disk);
    // Opens it like a release without support for marks.
    let spaces = ["default", "node", "log", "raft", "records", "machine", "records-odd", "machine-odd"];
    let refused =
        rocksdb::DB::open_cf(&rocksdb::Options::default(), folder.path().join("tables"), spaces).err().unwrap();
    assert!(refused.to_string().contains("feature-level-2"), "{refused}");
    assert_eq!(pairs_as_text(&open_disk(folder.path()), Space::Records), ["a=1", "b=2"]);
}

#[tokio::test]
async fn moved_folder_needs_the_mark_of_a_feature_level_and_a_deleted_one_does_not() {
    let home = temp_folder();
    let (path, aside) = (home.path().join("data"), home.path().join("aside"));
    let disk = open_disk(&path);
    fs::rename(&path, &aside).unwrap();
    assert!(disk.mark_feature_level(2).await.is_err());
    fs::remove_dir_all(&aside).unwrap();
    disk.mark_feature_level(2).await.unwrap();
    disk.write(batch_with_put("a", "1")).await.unwrap();
    assert_eq!(pairs_as_text(&disk, Space::Records), ["a=1"]);
}
