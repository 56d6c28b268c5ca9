//! claviger-needs: finds what tests need from the machine, and reports the tests that cannot run.
//!
//! Must not contain: dependencies, because the unit tests of any crate may use it.

use std::fs::OpenOptions;
use std::io::Write;
use std::process::Command;

/// Reports that the current test, or a part of it, cannot run. `need` completes the sentence "it needs ...".
///
/// # Panics
///
/// If the variable `CI` is set.
pub fn skip(need: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    let is_ci = std::env::var_os("CI").is_some_and(|value| !value.is_empty());
    assert!(!is_ci, "{test} needs {need}, and every test must run when CI is set");

    // `cargo test` hides what a passing test prints with `eprintln!`, but not this.
    let line = format!("skipped: {test} needs {need}\n");
    std::io::stderr().write_all(line.as_bytes()).expect("standard error is open");

    // nextest hides both, so `tools/testing/test` prints this file.
    if let Some(path) = std::env::var_os("CLAVIGER_TEST_SKIPS") {
        let file = OpenOptions::new().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("CLAVIGER_TEST_SKIPS names a writable file");
    }
}

/// Calls [`skip`] and returns true if the program is not on the path.
#[must_use]
pub fn skip_without(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = !std::env::split_paths(&path).any(|folder| folder.join(program).is_file());

    if is_missing {
        skip(&format!("the program {program}"));
    }
    is_missing
}

/// The path of SoftHSM's PKCS #11 module on this machine.
pub fn find_softhsm_module() -> Result<String, String> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tools/testing/softhsm-module");
    let output = Command::new(script).output().map_err(|error| format!("{script}: {error}"))?;

    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}
