//! Private files of custodians who have an OpenPGP key, with a real gpg.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use tempfile::TempDir;

/// A home folder of gpg with the keys of ada and of eve; ada's gpg.conf names eve's. It has a gpg agent of its own.
struct GpgHome(TempDir);

impl GpgHome {
    fn new() -> GpgHome {
        let keys = GpgHome(tempfile::tempdir().unwrap());
        fs::set_permissions(keys.0.path(), Permissions::from_mode(0o700)).unwrap();
        for name in ["ada", "eve"] {
            let output =
                keys.run_gpg(&["--passphrase", "", "--quick-gen-key", name, "future-default", "default", "never"]);
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        }
        keys
    }

    fn run_gpg(&self, words: &[&str]) -> Output {
        Command::new("gpg").args(["--batch", "--quiet"]).args(words).env("GNUPGHOME", self.0.path()).output().unwrap()
    }

    /// Makes the custodian ada with this gpg.conf. Returns the output, and the path of her private file.
    fn run_custodian_keygen_with_gpg_conf(&self, configuration: &str) -> (Output, std::path::PathBuf) {
        fs::write(self.0.path().join("gpg.conf"), configuration).unwrap();
        let out = self.0.path().join("custodian");
        let words =
            ["custodian", "keygen", "--name", "spiffe://example.org/claviger/custodian/ada", "--openpgp", "ada"];
        let mut command = Command::new(env!("CARGO_BIN_EXE_claviger"));
        command.args(words).arg("--out").arg(&out).env("GNUPGHOME", self.0.path()).env("HOME", self.0.path());
        (command.output().unwrap(), out.join("ada.custodian"))
    }

    /// The number of keys that open the file.
    fn count_recipients(&self, file: &Path) -> usize {
        let listed = self.run_gpg(&["--status-fd", "1", "--list-only", "--decrypt", file.to_str().unwrap()]);
        String::from_utf8(listed.stdout).unwrap().matches("ENC_TO").count()
    }
}

impl Drop for GpgHome {
    /// gpg leaves its agent running: stop it.
    fn drop(&mut self) {
        Command::new("gpgconf").args(["--kill", "gpg-agent"]).env("GNUPGHOME", self.0.path()).output().ok();
    }
}

#[test]
fn private_file_has_one_recipient_despite_encrypt_to_in_gpg_conf() {
    if claviger_needs::skip_without("gpg") {
        return;
    }

    let keys = GpgHome::new();
    let (output, file) = keys.run_custodian_keygen_with_gpg_conf("encrypt-to eve\nhidden-encrypt-to eve\n");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_eq!(keys.count_recipients(&file), 1);
}

#[test]
fn refuses_to_encrypt_a_private_file_to_others() {
    if claviger_needs::skip_without("gpg") {
        return;
    }

    let keys = GpgHome::new();
    let (refused, file) = keys.run_custodian_keygen_with_gpg_conf("recipient eve\n");
    let stderr = String::from_utf8(refused.stderr).unwrap();
    assert_eq!(refused.status.code(), Some(1));
    assert!(stderr.contains("to other keys as well") && stderr.contains("gpg.conf"), "{stderr}");
    assert!(!file.exists());
}
