//! The audit log of a real node: on a disk that fills up, and while other programs remove its files.

mod budget;

use claviger_harness::audit_log::{audit_log_files, verify_audit_log_in_folder};
use claviger_harness::dev_node::{DevBanner, spawn_dev_node, wait_until_open_and_parse_banner};
use claviger_harness::disk::SmallDisk;
use claviger_harness::folder::Folder;
use claviger_harness::process::LOOK_EVERY;
use claviger_harness::tool::Tool;
use std::path::Path;
use std::time::{Duration, Instant};

const WITHIN: Duration = Duration::from_secs(20);

/// Polls until `condition` is true. Panics after `WITHIN`.
fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < WITHIN, "timed out waiting until {what}");
        std::thread::sleep(LOOK_EVERY);
    }
}

/// Tries one encryption. Returns its error message, or `None` if it succeeds.
fn try_encrypt_and_get_error(program: &Tool) -> Option<String> {
    let result = program.run_with_input(&["--deadline-ms", "1000", "encrypt", "--key", "k"], b"hello").unwrap();
    (result.code != 0).then_some(result.stderr)
}

/// Verifies the audit log of a development node, and returns its number of records.
fn verify_and_count_audit_records(tool: &Tool, home: &Path) -> u64 {
    verify_audit_log_in_folder(tool, &home.join("tls/peer.pem"), &home.join("data")).unwrap()
}

fn read_log(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn full_audit_disk_refuses_calls_until_space_is_freed() {
    let folder = Folder::new("audit-full").unwrap();
    // If this process may not mount, the server's own tests cover this case with an in-memory disk.
    let Some(disk) = SmallDisk::mount_if_permitted(&folder, 48).unwrap() else { return };
    let home = disk.path().join("dev");
    let mut process = spawn_dev_node(&folder, &home).unwrap();
    let DevBanner { administrator, program, .. } = wait_until_open_and_parse_banner(&folder, &mut process).unwrap();
    administrator.must(&["key", "create", "k"]).unwrap();
    disk.fill().unwrap();
    let mut message = String::new();
    wait_until("a call is refused", || {
        try_encrypt_and_get_error(&program).inspect(|output| message = output.clone()).is_some()
    });
    assert!(message.contains("the audit log cannot be written"), "{message}");
    disk.undo_fill().unwrap();
    wait_until("calls are answered again", || try_encrypt_and_get_error(&program).is_none());

    let log = read_log(process.log());
    assert_eq!(log.matches("the disk is full except for its reserve").count(), 1, "{log}");
    assert_eq!(log.matches("the disk has free space again").count(), 1, "{log}");
    assert!(process.stop(WITHIN).unwrap().success());
    assert!(verify_and_count_audit_records(&program, &home) > 2);
}

#[test]
fn node_rewrites_an_audit_file_that_was_removed() {
    let folder = Folder::new("audit-removed").unwrap();
    let home = folder.join("dev");
    let mut process = spawn_dev_node(&folder, &home).unwrap();
    let DevBanner { administrator, program, .. } = wait_until_open_and_parse_banner(&folder, &mut process).unwrap();
    administrator.must(&["key", "create", "k"]).unwrap();
    assert_eq!(try_encrypt_and_get_error(&program), None);
    let newest = audit_log_files(&home.join("data")).unwrap().pop().unwrap();
    std::fs::remove_file(&newest).unwrap();
    assert_eq!(try_encrypt_and_get_error(&program), None);
    wait_until("the log reports the removal", || {
        read_log(process.log()).contains("was removed while this node writes it")
    });
    assert_eq!(try_encrypt_and_get_error(&program), None);

    assert!(process.stop(WITHIN).unwrap().success());
    assert!(verify_and_count_audit_records(&program, &home) > 3);
    std::fs::remove_file(process.log()).unwrap();
    let mut again = spawn_dev_node(&folder, &home).unwrap();
    wait_until_open_and_parse_banner(&folder, &mut again).unwrap();
    again.kill().unwrap();
}
