//! The audit log of a real node: on a disk that fills up, and while other programs remove its files.

use claviger_harness::book::{book_files, verify_with};
use claviger_harness::development::{Banner, banner, start};
use claviger_harness::disk::SmallDisk;
use claviger_harness::folder::Folder;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tool::Tool;
use std::path::Path;
use std::time::{Duration, Instant};

const WITHIN: Duration = Duration::from_secs(20);

/// Polls until `condition` is true. Panics after `WITHIN`.
fn until(what: &str, mut so: impl FnMut() -> bool) {
    let started = Instant::now();
    while !so() {
        assert!(started.elapsed() < WITHIN, "timed out waiting until {what}");
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Tries one encryption. Returns its error message, or `None` if it succeeds.
fn refused(program: &Tool) -> Option<String> {
    let ran = program.run_with(&["--deadline-ms", "1000", "encrypt", "--key", "k"], b"hello").unwrap();
    (ran.code != 0).then_some(ran.stderr)
}

/// Verifies the audit log of a development node, and returns its number of records.
fn pages(tool: &Tool, home: &Path) -> u64 {
    verify_with(tool, &home.join("tls/peer.pem"), &home.join("data")).unwrap()
}

fn log(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn a_full_disk_stops_calls_only_until_there_is_room() {
    let folder = Folder::new("audit-full").unwrap();
    // If this process may not mount, the server's own tests cover this case with an in-memory disk.
    let Some(disk) = SmallDisk::mount(&folder, 48).unwrap() else { return };
    let home = disk.path().join("dev");
    let mut process = start(&folder, &home).unwrap();
    let Banner { administrator, program, .. } = banner(&folder, &mut process).unwrap();
    administrator.must(&["key", "create", "k"]).unwrap();
    disk.fill().unwrap();
    let mut why = String::new();
    until("a call is refused", || refused(&program).inspect(|said| why = said.clone()).is_some());
    assert!(why.contains("the audit book cannot be written"), "{why}");
    disk.free().unwrap();
    until("calls are answered again", || refused(&program).is_none());

    let said = log(process.log());
    assert_eq!(said.matches("make room on the disk").count(), 1, "{said}");
    assert_eq!(said.matches("the audit book can be written again").count(), 1, "{said}");
    assert!(process.stop(WITHIN).unwrap().success());
    assert!(pages(&program, &home) > 2);
}

#[test]
fn an_audit_file_that_is_removed_is_written_again() {
    let folder = Folder::new("audit-removed").unwrap();
    let home = folder.join("dev");
    let mut process = start(&folder, &home).unwrap();
    let Banner { administrator, program, .. } = banner(&folder, &mut process).unwrap();
    administrator.must(&["key", "create", "k"]).unwrap();
    assert_eq!(refused(&program), None);
    let newest = book_files(&home.join("data")).unwrap().pop().unwrap();
    std::fs::remove_file(&newest).unwrap();
    assert_eq!(refused(&program), None);
    until("the log reports the removal", || log(process.log()).contains("was removed while this node writes it"));
    assert_eq!(refused(&program), None);

    assert!(process.stop(WITHIN).unwrap().success());
    assert!(pages(&program, &home) > 3);
    std::fs::remove_file(process.log()).unwrap();
    let mut again = start(&folder, &home).unwrap();
    banner(&folder, &mut again).unwrap();
    again.kill().unwrap();
}
