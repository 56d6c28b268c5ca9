//! `claviger snapshot decrypt` with files of the first release: a snapshot and the files of two custodians, without a cluster.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use tempfile::TempDir;

/// Files that the first release wrote.
struct Released {
    _outer: TempDir,
    folder: PathBuf,
}

impl Released {
    fn unpack() -> Released {
        let archive = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/compat/format-1/cluster.tar.gz");
        let outer = tempfile::tempdir().unwrap();
        assert!(Command::new("tar").args(["-xzf", archive, "-C"]).arg(outer.path()).status().unwrap().success());
        let folder = outer.path().join("cluster");
        Released { _outer: outer, folder }
    }

    fn file(&self, name: &str) -> Vec<u8> {
        fs::read(self.folder.join(name)).unwrap()
    }

    fn decrypt(&self, snapshot: &str, people: &[&str], words: &[&str]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_claviger"));
        command.env_clear().current_dir(&self.folder).args(["snapshot", "decrypt", snapshot]);
        for who in people {
            command.args(["--share", &format!("shares/{who}.share")]);
            command.args(["--identity", &format!("people/{who}.custodian")]);
        }
        command.args(words).output().unwrap()
    }
}

fn err(ran: &Output) -> String {
    String::from_utf8_lossy(&ran.stderr).into_owned()
}

#[test]
fn a_released_snapshot_decrypts_without_any_node() {
    let released = Released::unpack();
    let [short, long] = ["short.txt", "long.txt"].map(|name| released.file(name));
    let both = [&long[..], &short].concat();
    for (snapshot, words, plaintext, warning) in [
        ("before.snapshot", &["--context", "year=2026", "first.clav"][..], &short, ""),
        ("after.snapshot", &["--context", "year=2026", "first.clav"], &short, ""),
        ("after.snapshot", &["second.clav", "third.clav"], &both, ""),
        ("after.snapshot", &["archived.clav"], &short, "disabled"),
        ("after.snapshot", &["old-version.clav"], &short, "below the lowest"),
    ] {
        let ran = released.decrypt(snapshot, &["dan", "ada"], words);
        assert!(ran.status.success() && ran.stdout == *plaintext, "{words:?}: {}", err(&ran));
        assert!(err(&ran).contains(warning) && ran.stderr.is_empty() == warning.is_empty(), "{}", err(&ran));
    }
    let keys = String::from_utf8(released.decrypt("after.snapshot", &["dan", "ada"], &[]).stdout).unwrap();
    let named = ["tenants/acme/keys/backup", "tenants/default/keys/archive", "tenants/default/keys/invoices"];
    assert!(named.iter().all(|key| keys.contains(key)), "{keys}");
    fs::create_dir(released.folder.join("clear")).unwrap();
    let ran = released.decrypt("after.snapshot", &["dan", "ada"], &["--out", "clear", "second.clav"]);
    assert!(ran.status.success() && released.file("clear/second") == long, "{}", err(&ran));
}

#[test]
fn refuses_too_few_shares_other_files_and_keys_of_a_later_day() {
    let released = Released::unpack();
    for (snapshot, people, ciphertext, why) in [
        ("after.snapshot", &["ada"][..], "second.clav", "only 1 of the 2 shares that are needed"),
        ("after.snapshot", &["ada", "ada"], "second.clav", "given twice"),
        ("before.snapshot", &["ada", "dan"], "third.clav", "its key is not in this snapshot"),
        ("after.snapshot", &["ada", "dan"], "first.clav", "check the --context pairs"),
        ("after.snapshot", &["ada", "dan"], "short.txt", "is no Claviger ciphertext"),
        ("short.txt", &["ada", "dan"], "second.clav", "is not a snapshot"),
    ] {
        let ran = released.decrypt(snapshot, people, &[ciphertext]);
        assert!(ran.status.code() == Some(1) && ran.stdout.is_empty(), "{ciphertext}");
        assert!(err(&ran).contains(why), "{ciphertext}: {}", err(&ran));
    }
}
