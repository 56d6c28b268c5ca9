//! Runs `make` on machines that lack something. Stand-ins replace cargo, apt and sudo, so nothing is built or installed.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::PathBuf;
use std::process::Command;
use tempfile::TempDir;

const TOP: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
const BASE_PROGRAMS: &str = "bash cat cut dirname env grep ln make mktemp realpath rm sed sort tee true";
const BUILD_STARTED: &str = "cargo build --workspace";

/// A user's machine with Rust, the compilers and libclang. It has no apt, sudo, ccache, Python, Go or micromamba.
struct Machine(TempDir);

impl Machine {
    fn new() -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        fs::create_dir(machine.path("bin")).unwrap();
        fs::write(machine.path("libclang.so.19"), "").unwrap();

        let path = std::env::var_os("PATH").unwrap();
        for name in BASE_PROGRAMS.split(' ') {
            let real = std::env::split_paths(&path).map(|folder| folder.join(name)).find(|file| file.is_file());
            symlink(real.expect(name), machine.path("bin").join(name)).unwrap();
        }

        machine.add_program("cargo", r#"echo "cargo $* CC=$CC."; exit 1"#);
        machine.add_program("id", "echo 1000");
        for name in ["rustc", "cc", "c++"] {
            machine.add_program(name, "");
        }
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn add_program(&self, name: &str, script: &str) {
        let file = self.path("bin").join(name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }

    /// Returns whether the command succeeded, and all that it printed.
    fn run(&self, line: &str) -> (bool, String) {
        let mut command = Command::new(self.path("bin/bash"));
        command.args(["-c", &format!("{line} 2>&1")]).current_dir(TOP).env_clear();
        command.env("PATH", self.path("bin")).env("LIBCLANG_PATH", self.0.path());

        let output = command.env("CARGO_TARGET_DIR", self.path("target")).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    }
}

#[test]
fn without_apt_the_demo_lists_what_is_missing_and_continues_once_it_is_there() {
    let machine = Machine::new();
    fs::remove_file(machine.path("bin/c++")).unwrap();
    fs::remove_file(machine.path("libclang.so.19")).unwrap();

    let (_, output) = machine.run("make -s demo");
    assert!(output.contains("no apt; install these yourself, and run this again: c++, libclang\n"), "{output}");
    assert!(!output.contains(BUILD_STARTED), "{output}");

    machine.add_program("c++", "");
    fs::write(machine.path("libclang.so"), "").unwrap();

    let (_, output) = machine.run("make -s demo");
    assert!(output.contains(BUILD_STARTED), "{output}");
    assert!(output.contains("CC=."), "{output}");
}

#[test]
fn apt_installs_only_what_is_missing_and_only_once() {
    let machine = Machine::new();
    fs::remove_file(machine.path("bin/c++")).unwrap();
    machine.add_program("sudo", r#"echo "sudo $*"; "$@""#);
    machine.add_program("apt-get", r#"[ "$1" = install ] && ln -s cc "$PATH/c++""#);

    let (_, output) = machine.run("make -s demo");
    assert!(output.contains("--no-upgrade g++ ccache\n"), "{output}");
    assert!(output.contains(BUILD_STARTED), "{output}");

    let (_, output) = machine.run("make -s demo");
    assert!(!output.contains("sudo"), "{output}");
    assert!(output.contains(BUILD_STARTED), "{output}");
}

#[test]
fn make_test_asks_for_no_large_program() {
    let (_, output) = Machine::new().run("make -s test");

    assert!(output.contains("jq is missing"), "{output}");
    for package in ["chromium", "rsyslog", "prom", "etcd", "golang", "shellcheck", "protobuf", "zbar"] {
        assert!(!output.contains(package), "{output}");
    }
}

#[test]
fn softhsm_is_found_where_other_distributions_keep_it() {
    for folder in ["lib64/pkcs11", "lib/softhsm", "lib/aarch64-linux-gnu/softhsm"] {
        let machine = Machine::new();
        machine.add_program("softhsm2-util", "");

        let module = machine.path(folder).join("libsofthsm2.so");
        fs::create_dir_all(machine.path(folder)).unwrap();
        fs::write(&module, "").unwrap();

        assert_eq!(machine.run("tools/testing/softhsm-module"), (true, format!("{}\n", module.display())));
    }
}

#[test]
fn test_that_cannot_run_is_listed_and_fails_in_ci() {
    let machine = Machine::new();
    let child = format!("'{}' --ignored child", std::env::current_exe().unwrap().display());
    // Like nextest, this runner hides the test's output.
    machine.add_program("cargo", &format!(r#"[ "$2" = --version ] || {child} > /dev/null 2>&1"#));

    for runner in [&child, "tools/testing/test demo"] {
        let (passed, output) = machine.run(runner);
        assert!(passed, "{output}");
        assert!(output.contains("skipped: child_lacks_a_program needs the program absent\n"), "{output}");

        let (passed, output) = machine.run(&format!("CI=true {runner}"));
        assert!(!passed, "{output}");
    }
}

#[test]
#[ignore = "run by the one above, in a process of its own"]
fn child_lacks_a_program() {
    assert!(claviger_needs::skip_without("absent"));
}
