//! `claviger snapshot decrypt` with files of the first release: a snapshot and the files of two custodians, without a cluster.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use tempfile::TempDir;

/// Files that the first release wrote.
struct ReleasedFiles {
    _outer: TempDir,
    folder: PathBuf,
}

impl ReleasedFiles {
    fn unpack() -> ReleasedFiles {
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/format-1/cluster.tar.gz");
        let outer = tempfile::tempdir().unwrap();
        assert!(Command::new("tar").args(["-xzf", archive, "-C"]).arg(outer.path()).status().unwrap().success());
        let folder = outer.path().join("cluster");
        ReleasedFiles { _outer: outer, folder }
    }

    fn read_file(&self, name: &str) -> Vec<u8> {
        fs::read(self.folder.join(name)).unwrap()
    }

    fn run_snapshot_decrypt(&self, snapshot: &str, people: &[&str], words: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_claviger"));
        command.env_clear().current_dir(&self.folder).args(["snapshot", "decrypt", snapshot]);
        for who in people {
            command.args(["--share", &format!("shares/{who}.share")]);
            command.args(["--identity", &format!("people/{who}.custodian")]);
        }
        command.args(words).output().unwrap()
    }
}

fn stderr_text(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_released_snapshot_decrypts_without_any_node() {
    let released = ReleasedFiles::unpack();
    let [short, long] = ["short.txt", "long.txt"].map(|name| released.read_file(name));
    let both = [&long[..], &short].concat();
    for (snapshot, words, plaintext, warning) in [
        ("before.snapshot", &["--context", "year=2026", "first.clav"][..], &short, ""),
        ("after.snapshot", &["--context", "year=2026", "first.clav"], &short, ""),
        ("after.snapshot", &["second.clav", "third.clav"], &both, ""),
        ("after.snapshot", &["archived.clav"], &short, "disabled"),
        ("after.snapshot", &["old-version.clav"], &short, "below the key's minimum"),
    ] {
        let output = released.run_snapshot_decrypt(snapshot, &["dan", "ada"], words);
        assert!(output.status.success() && output.stdout == *plaintext, "{words:?}: {}", stderr_text(&output));
        assert!(
            stderr_text(&output).contains(warning) && output.stderr.is_empty() == warning.is_empty(),
            "{}",
            stderr_text(&output)
        );
    }
    let keys = String::from_utf8(released.run_snapshot_decrypt("after.snapshot", &["dan", "ada"], &[]).stdout).unwrap();
    let named = ["tenants/acme/keys/backup", "tenants/default/keys/archive", "tenants/default/keys/invoices"];
    assert!(named.iter().all(|key| keys.contains(key)), "{keys}");
    fs::create_dir(released.folder.join("clear")).unwrap();
    let output = released.run_snapshot_decrypt("after.snapshot", &["dan", "ada"], &["--out", "clear", "second.clav"]);
    assert!(output.status.success() && released.read_file("clear/second") == long, "{}", stderr_text(&output));
}

#[test]
fn refuses_too_few_shares_wrong_files_and_keys_newer_than_the_snapshot() {
    let released = ReleasedFiles::unpack();
    fs::write(released.folder.join("text.b64"), "Q0xBVgEBAAA=\n").unwrap();
    for (snapshot, people, ciphertext, expected) in [
        ("after.snapshot", &["ada", "dan"][..], "text.b64", "base64 -d"),
        ("after.snapshot", &["ada"], "second.clav", "only 1 of the 2 shares that are needed"),
        ("after.snapshot", &["ada", "ada"], "second.clav", "given twice"),
        ("before.snapshot", &["ada", "dan"], "third.clav", "its key is not in this snapshot"),
        ("after.snapshot", &["ada", "dan"], "first.clav", "check the --context pairs"),
        ("after.snapshot", &["ada", "dan"], "short.txt", "is not a Claviger ciphertext"),
        ("short.txt", &["ada", "dan"], "second.clav", "is not a snapshot"),
    ] {
        let output = released.run_snapshot_decrypt(snapshot, people, &[ciphertext]);
        assert!(output.status.code() == Some(1) && output.stdout.is_empty(), "{ciphertext}");
        assert!(stderr_text(&output).contains(expected), "{ciphertext}: {}", stderr_text(&output));
    }
}
