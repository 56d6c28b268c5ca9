//! Tests the contract of the disk on a real one: atomic batches, order, durability, pinned views, one process.

use crate::{FatalHook, OpenFailed, Rocks};
use claviger_env::disk::{Batch, Disk, Reading, Space};
use std::{fs, os::unix::fs::PermissionsExt, path::Path, path::PathBuf, process::Command, sync::Arc};
use tempfile::TempDir;

fn folder() -> TempDir {
    tempfile::tempdir().unwrap()
}

fn open(folder: &Path) -> Rocks {
    Rocks::open(folder, Box::new(|e| panic!("{e}"))).unwrap()
}

fn one(key: &str, value: &str) -> Batch {
    let mut b = Batch::default();
    b.put(Space::Records, key.to_owned(), value.to_owned());
    b
}

/// All pairs of a space as text.
fn told(disk: &dyn Reading, space: Space) -> Vec<String> {
    let pairs = disk.scan(space, b"", None, 1_000).unwrap();
    let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
    pairs.iter().map(|(k, v)| format!("{}={}", text(k), text(v))).collect()
}

#[tokio::test]
async fn the_contract_of_every_disk_is_kept() {
    let folder = folder();
    claviger_env::contract::disk(|| Arc::new(open(folder.path()))).await;
}

#[tokio::test]
async fn batches_happen_in_the_order_of_the_calls_not_of_the_waiting() {
    let folder = folder();
    let disk = open(folder.path());
    let mut changes = Batch::default();
    changes.put(Space::Records, "a", "1").put(Space::Log, "a", "log").put(Space::Records, "b", "1");
    changes.delete_range(Space::Records, "a", "b").put(Space::Records, "c", "1").delete(Space::Records, "nothing");
    changes.delete_range(Space::Records, "z", "a");
    let first = disk.write(changes);
    let second = disk.write(one("b", "2"));
    drop(disk.write(one("d", "1"))); // dropping the future does not undo the batch
    second.await.unwrap();
    first.await.unwrap();
    disk.write(Batch::default()).await.unwrap();
    assert_eq!(told(&disk, Space::Records), ["b=2", "c=1", "d=1"]);
    assert_eq!(told(&disk, Space::Log), ["a=log"]);
    assert_eq!(disk.read(Space::Records, b"b").unwrap().as_deref(), Some(b"2".as_slice()));
    assert_eq!(disk.read(Space::Node, b"b").unwrap(), None);
}

#[tokio::test]
async fn scans_are_half_open_bounded_and_never_run_backwards() {
    let folder = folder();
    let disk = open(folder.path());
    for key in ["a", "b", "c"] {
        disk.write(one(key, "1")).await.unwrap();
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
fn lies_on_disk(folder: &Path, bytes: &[u8]) -> bool {
    let files = fs::read_dir(folder.join("tables")).unwrap().map(|file| fs::read(file.unwrap().path()).unwrap());
    files.into_iter().any(|file| file.windows(bytes.len()).any(|window| window == bytes))
}

#[tokio::test]
async fn what_was_replaced_or_removed_is_in_no_file_after_a_compaction() {
    let folder = folder();
    let disk = open(folder.path());
    disk.write(one("kept", "new enough")).await.unwrap();
    for (key, old) in [("replaced", "the old keyring"), ("removed", "the old log")] {
        disk.write(one(key, old)).await.unwrap();
        disk.compact().await.unwrap();
        assert!(lies_on_disk(folder.path(), old.as_bytes()));
    }
    let view = disk.pin();
    let mut changes = one("replaced", "the new keyring");
    changes.delete_range(Space::Records, "removed", "removee");
    disk.write(changes).await.unwrap();
    disk.compact().await.unwrap();
    assert!(lies_on_disk(folder.path(), b"the old log"), "a view is pinned that shows it");
    drop(view);
    disk.compact().await.unwrap();
    assert!(!lies_on_disk(folder.path(), b"the old keyring") && !lies_on_disk(folder.path(), b"the old log"));
    assert_eq!(told(&disk, Space::Records), ["kept=new enough", "replaced=the new keyring"]);
}

/// docs/formats.md says which releases of RocksDB read the files.
#[tokio::test]
async fn files_are_of_a_format_that_packaged_tools_read() {
    let folder = folder();
    let disk = open(folder.path());
    disk.write(one("a", "1")).await.unwrap();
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
    let folder = folder();
    let disk = open(folder.path());
    disk.write(one("a", "1")).await.unwrap();
    let view = disk.pin();
    disk.write(one("a", "2")).await.unwrap();
    let mut gone = Batch::default();
    gone.delete_range(Space::Records, "", "zz");
    disk.write(gone).await.unwrap();
    assert_eq!(told(&*view, Space::Records), ["a=1"]);
    assert_eq!(view.read(Space::Records, b"a").unwrap().as_deref(), Some(b"1".as_slice()));
    assert_eq!(told(&disk, Space::Records), [""; 0]);
    drop(disk);
    assert_eq!(told(&*view, Space::Records), ["a=1"]);
    let held = Rocks::open(folder.path(), Box::new(|_| ())).err();
    assert_eq!(held, Some(OpenFailed::Held { folder: folder.path().into() }), "the view still reads the folder");
    drop(view);
    open(folder.path());
}

#[tokio::test]
async fn two_writers_lose_nothing_and_each_sees_its_own() {
    let folder = folder();
    let disk = open(folder.path());
    let write = |who: &'static str| {
        let disk = &disk;
        async move {
            for n in 0..50 {
                let key = format!("{who}{n:02}");
                disk.write(one(&key, "1")).await.unwrap();
                assert!(disk.read(Space::Records, key.as_bytes()).unwrap().is_some());
            }
        }
    };
    tokio::join!(biased; write("a"), write("b"));
    assert_eq!(told(&disk, Space::Records).len(), 100);
}

#[tokio::test]
async fn refuses_a_second_holder() {
    let folder = folder();
    let disk = open(folder.path());
    let refused = Rocks::open(folder.path(), Box::new(|_| ())).err().unwrap();
    assert_eq!(refused, OpenFailed::Held { folder: folder.path().into() });
    assert!(refused.to_string().starts_with("another process uses the data folder"), "{refused}");
    disk.write(one("a", "1")).await.unwrap();
    drop(disk);
    assert_eq!(told(&open(folder.path()), Space::Records), ["a=1"]);
}

#[tokio::test]
async fn the_folder_is_private() {
    let folder = folder();
    fs::set_permissions(folder.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let disk = open(folder.path());
    disk.open("book").unwrap().append(b"x").unwrap();
    let mode = |path: PathBuf| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    for inner in ["", "tables", "files"] {
        assert_eq!(mode(folder.path().join(inner)), 0o700, "{inner}");
    }
    assert_eq!(mode(folder.path().join("files/book")), 0o600);
    assert_eq!(mode(folder.path().join("lock")), 0o600);
}

#[tokio::test]
async fn an_append_only_file_grows_is_cut_and_removed() {
    let folder = folder();
    let disk = open(folder.path());
    let book = disk.open("book").unwrap();
    let again = disk.open("book").unwrap();
    book.append(b"one").unwrap();
    again.append(b"two").unwrap();
    book.sync().await.unwrap();
    assert_eq!((book.len().unwrap(), again.len().unwrap()), (6, 6));
    assert_eq!(book.read_at(2, 2).unwrap(), b"et");
    assert_eq!(book.read_at(4, usize::MAX).unwrap(), b"wo");
    assert_eq!(book.read_at(99, 4).unwrap(), b"");
    book.cut(4).unwrap();
    book.cut(99).unwrap();
    book.append(b"!").unwrap();
    assert_eq!(again.read_at(0, 99).unwrap(), b"onet!");
    assert_eq!(disk.remove("book").unwrap_err().cause, "it is open");
    drop((book, again));
    assert_eq!(disk.files().unwrap(), ["book"]);
    assert_eq!(disk.open("book").unwrap().len().unwrap(), 5);
    disk.remove("book").unwrap();
    assert_eq!(disk.files().unwrap(), [""; 0]);
    assert!(disk.open("../tables/CURRENT").is_err() && disk.remove("..").is_err());
}

#[tokio::test]
async fn an_open_file_that_was_removed_is_written_again() {
    let folder = folder();
    let disk = open(folder.path());
    let (log, path) = (disk.open("log").unwrap(), folder.path().join("files/log"));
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
    let folder = folder();
    let disk = open(folder.path());
    let (log, path) = (disk.open("log").unwrap(), folder.path().join("files/log"));
    log.append(b"ours").unwrap();
    fs::remove_file(&path).unwrap();
    fs::write(&path, b"theirs").unwrap();
    assert_eq!(log.restore_if_removed().unwrap_err().cause, "another file has its name");
    assert_eq!(fs::read(&path).unwrap(), b"theirs");
    fs::remove_file(&path).unwrap();
    assert_eq!(log.restore_if_removed(), Ok(true), "as soon as the name is free");
    fs::OpenOptions::new().write(true).open(&path).unwrap().set_len(1).unwrap();
    assert_eq!(log.restore_if_removed().unwrap_err().cause, "another program has changed its length");
}

/// Runs an ignored test of this file in a process of its own, after the shell commands in `before`.
fn child(test: &str, folder: &Path, before: &str) -> std::process::Output {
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
    let disk = open(&child_folder());
    for n in 0..500 {
        let mut both = one(&format!("{n:03}"), "1");
        both.put(Space::Log, format!("{n:03}"), "1");
        disk.write(both).await.unwrap();
    }
    drop(disk.write(one("not waited for", "1")));
    // Ends the process without running destructors.
    rustix::process::kill_process(rustix::process::getpid(), rustix::process::Signal::KILL).unwrap();
}

#[tokio::test]
async fn what_was_acknowledged_survives_a_kill() {
    let folder = folder();
    let output = child("child_writes_until_it_is_killed", folder.path(), "true");
    assert_eq!(std::os::unix::process::ExitStatusExt::signal(&output.status), Some(9), "{output:?}");
    let disk = open(folder.path());
    assert_eq!(told(&disk, Space::Log).len(), 500);
    assert!(told(&disk, Space::Records).len() >= 500);
}

#[tokio::test]
#[ignore = "the child of refuses_to_go_on_when_the_disk_is_full"]
async fn child_fills_its_disk() {
    let hook: FatalHook = Box::new(|failure| eprintln!("fatal: {}", failure.doing));
    let disk = Rocks::open(&child_folder(), hook).unwrap();
    let book = disk.open("book").unwrap();
    let mut written = 0;
    while disk.write(one(&format!("{written:04}"), &"x".repeat(16 << 10))).await.is_ok() {
        written += 1;
    }
    assert!(disk.write(one("later", "1")).await.is_err(), "no write after one that failed");
    let whole = "y".repeat(40_000);
    let pages = (0..100).take_while(|_| book.append(whole.as_bytes()).is_ok()).count();
    assert_eq!(book.len().unwrap(), pages as u64 * 40_000, "a page that did not fit left nothing behind");
    book.cut(0).unwrap();
    book.append(b"fits again").unwrap();
    book.sync().await.unwrap();
    eprintln!("written: {written}");
}

#[tokio::test]
async fn refuses_to_go_on_when_the_disk_is_full() {
    let folder = folder();
    // No file may grow over 512 KiB (ulimit counts blocks of 512 bytes); the signal is ignored, so that writes fail.
    let output = child("child_fills_its_disk", folder.path(), "trap '' XFSZ; ulimit -f 1024");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{said}");
    assert_eq!(said.matches("fatal: writing a batch").count(), 1, "{said}");
    let written = said.split("written: ").nth(1).and_then(|n| n.trim().parse::<usize>().ok()).unwrap();
    assert!(written > 8, "{said}");

    let disk = open(folder.path());
    assert_eq!(told(&disk, Space::Records).len(), written, "all that was acknowledged, and nothing else");
    disk.write(one("room again", "1")).await.unwrap();
    assert_eq!(disk.open("book").unwrap().read_at(0, 99).unwrap(), b"fits again");
}

/// The write-ahead log that is not empty.
fn log_file(folder: &Path) -> PathBuf {
    let files = fs::read_dir(folder.join("tables")).unwrap().map(|f| f.unwrap().path());
    let mut logs: Vec<_> = files.filter(|f| f.extension().is_some_and(|e| e == "log")).collect();
    logs.sort();
    logs.into_iter().rfind(|f| fs::metadata(f).unwrap().len() > 0).unwrap()
}

async fn ten_batches(folder: &Path) {
    let disk = open(folder);
    for n in 0..10 {
        disk.write(one(&format!("{n}"), &"v".repeat(1_000))).await.unwrap();
    }
}

#[tokio::test]
async fn a_torn_end_of_the_log_is_forgotten_and_nothing_before_it() {
    let folder = folder();
    ten_batches(folder.path()).await;
    let log = log_file(folder.path());
    let bytes = fs::read(&log).unwrap();
    fs::write(&log, &bytes[..bytes.len() - 300]).unwrap();
    assert_eq!(told(&open(folder.path()), Space::Records).len(), 9);
}

/// Nine small batches, and one of 64 KiB that a power cut has torn. `tear` damages the log, given the offset of the last
/// batch.
async fn torn_at_full_length(tear: impl Fn(&mut [u8], usize)) {
    let folder = folder();
    let disk = open(folder.path());
    // Stored data may look like the beginning of a later write.
    let looks_later = "\0\0\0\0\0\0\u{1}\u{40}\u{40}\u{1}\0\0\0\0\0\u{1}\0\0\0";
    for n in 0..9 {
        disk.write(one(&format!("{n}"), looks_later)).await.unwrap();
    }
    let last = fs::metadata(log_file(folder.path())).unwrap().len() as usize;
    disk.write(one("torn", &"v".repeat(64 << 10))).await.unwrap();
    drop(disk);
    let log = log_file(folder.path());
    let mut bytes = fs::read(&log).unwrap();
    tear(&mut bytes, last);
    fs::write(&log, bytes).unwrap();

    let disk = open(folder.path());
    assert_eq!(told(&disk, Space::Records).len(), 9);
    disk.write(one("later", "1")).await.unwrap();
    drop(disk);
    assert_eq!(told(&open(folder.path()), Space::Records).len(), 10, "and the next one counts");
}

#[tokio::test]
async fn a_last_write_that_is_torn_at_full_length_is_forgotten_and_nothing_before_it() {
    for lost in [4 << 10, 8 << 10, 40 << 10] {
        torn_at_full_length(|log, _| {
            let end = log.len() - lost;
            log[end..].fill(0);
        })
        .await;
    }
    // Pages reach a disk in any order: here the last ones were written, and the first were not.
    torn_at_full_length(|log, last| log[last..last + (4 << 10)].fill(0)).await;
    torn_at_full_length(|log, last| log[last + (4 << 10)..last + (36 << 10)].fill(0)).await;
}

#[tokio::test]
async fn refuses_a_log_that_is_damaged_before_its_end_and_leaves_it_as_it_is() {
    let folder = folder();
    ten_batches(folder.path()).await;
    let log = log_file(folder.path());
    let whole = fs::read(&log).unwrap();
    // In the middle, and in the last batch but one.
    for place in [whole.len() / 2, whole.len() - 1_500] {
        let mut bytes = whole.clone();
        bytes[place] ^= 1;
        fs::write(&log, bytes).unwrap();
        let refused = Rocks::open(folder.path(), Box::new(|_| ())).err().unwrap();
        assert!(matches!(refused, OpenFailed::Damaged { .. }), "{refused}");
        assert!(refused.to_string().contains("do not repair it"), "{refused}");
        assert_eq!(fs::read(&log).unwrap().len(), whole.len());
    }
    fs::write(&log, whole).unwrap();
    assert_eq!(told(&open(folder.path()), Space::Records).len(), 10);
}

#[test]
fn a_folder_that_was_deleted_moved_or_exchanged_is_noticed() {
    let home = folder();
    let (path, aside) = (home.path().join("data"), home.path().join("aside"));
    let disk = open(&path);
    assert!(disk.is_in_place());
    fs::rename(&path, &aside).unwrap();
    assert!(!disk.is_in_place(), "it was moved");
    assert!(Command::new("cp").arg("-a").args([&aside, &path]).status().unwrap().success());
    assert!(!disk.is_in_place(), "a copy is there");
    fs::remove_dir_all(&path).unwrap();
    fs::rename(&aside, &path).unwrap();
    assert!(disk.is_in_place(), "it is back");
    fs::remove_dir_all(path.join("tables")).unwrap();
    assert!(!disk.is_in_place(), "a part of it is gone");
}

#[tokio::test]
async fn refuses_a_folder_with_the_mark_of_a_newer_release_and_names_it() {
    let folder = folder();
    let disk = open(folder.path());
    disk.write(one("a", "1")).await.unwrap();
    for level in [2, 3, 3] {
        disk.mark_feature_level(level).await.unwrap();
    }
    disk.write(one("b", "2")).await.unwrap();
    drop(disk);
    // Opens it like a release without support for marks.
    let spaces = ["default", "node", "log", "raft", "records", "machine", "records-odd", "machine-odd"];
    let refused =
        rocksdb::DB::open_cf(&rocksdb::Options::default(), folder.path().join("tables"), spaces).err().unwrap();
    assert!(refused.to_string().contains("feature-level-2"), "{refused}");
    assert_eq!(told(&open(folder.path()), Space::Records), ["a=1", "b=2"]);
}
