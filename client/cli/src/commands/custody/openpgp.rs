//! Handles private files that are encrypted to a custodian's OpenPGP key, which is often on a smartcard. We call gpg, because
//! gpg can use the card and ask its holder for a touch or a PIN. The share itself stays an age file, so nodes need no OpenPGP
//! library.

use crate::failure::Failure;
use crate::files::{self, file_error};
use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};
use zeroize::Zeroizing;

/// The first and the last line of an armored message (RFC 9580 §6.2).
const ARMOR_BEGIN: &str = "-----BEGIN PGP MESSAGE-----";
const ARMOR_END: &str = "-----END PGP MESSAGE-----";
/// Maximum size of gpg's key listings, in bytes.
const KEYS_BYTES_MAX: usize = 1 << 20;
/// The positions of fields in an output line of `gpg --with-colons` (GnuPG's doc/DETAILS).
const RECORD_TYPE_FIELD: usize = 0;
const FINGERPRINT_FIELD: usize = 9;

/// Returns true if the text begins like an armored OpenPGP message. The end of the text is not checked.
pub fn starts_like_pgp_message(text: &str) -> bool {
    text.starts_with(ARMOR_BEGIN)
}

/// Returns true if the text has both the first and the last line of an armored OpenPGP message.
pub fn is_whole_pgp_message(text: &str) -> bool {
    starts_like_pgp_message(text) && text.trim_end().ends_with(ARMOR_END)
}

/// Returns the fingerprint of the custodian's own key with this name. Searches only the keys whose secret key or smartcard is known
/// to gpg, and downloads no keys. This ensures that another person's key is never chosen.
pub fn find_own_key_fingerprint(name: &str) -> Result<String, Failure> {
    let gpg_args = ["--batch", "--quiet", "--with-colons", "--list-secret-keys", "--", name];
    let listed = run_gpg(&gpg_args, None, KEYS_BYTES_MAX)?.unwrap_or_default();
    let fields = |line: &str| line.split(':').map(str::to_owned).collect::<Vec<_>>();
    let lines: Vec<Vec<String>> = listed.lines().map(fields).collect();

    // gpg prints the fingerprint on the line after its key.
    let keys = lines
        .iter()
        .zip(lines.iter().skip(1))
        .filter(|(line, next)| line[RECORD_TYPE_FIELD] == "sec" && next[RECORD_TYPE_FIELD] == "fpr")
        .map(|(_, next)| next.get(FINGERPRINT_FIELD).cloned());

    match &keys.collect::<Option<Vec<String>>>().unwrap_or_default()[..] {
        [one] => Ok(one.clone()),
        [] => Err(Failure::new(format!("gpg has no secret key that matches {name}")).with_next_step(
            "`gpg --list-secret-keys` shows your keys; for a key on a smartcard, first run `gpg --card-status`",
        )),
        _ => {
            Err(Failure::new(format!("several of your keys match {name}"))
                .with_next_step("name one by its fingerprint"))
        }
    }
}

/// Encrypts `text` only to the key with `fingerprint`, regardless of the settings in gpg.conf.
pub fn encrypt(text: &str, fingerprint: &str, bytes_max: usize) -> Result<Zeroizing<String>, Failure> {
    let gpg_args = ["--batch", "--quiet", "--trust-model", "always", "--no-encrypt-to", "--armor"];
    let gpg_args = [&gpg_args[..], &["--encrypt", "--recipient", fingerprint]].concat();
    let encrypt_error = || Failure::new(format!("gpg cannot encrypt to {fingerprint}"));
    let message = run_gpg(&gpg_args, Some(text), bytes_max)?
        .filter(|message| is_whole_pgp_message(message))
        .ok_or_else(encrypt_error)?;

    // Count the recipients, because gpg adds any `recipient` from gpg.conf despite `--no-encrypt-to`.
    if count_recipients(&message)? != 1 {
        return Err(Failure::new("gpg would encrypt the private file to other keys as well; nothing was written")
            .with_next_step("remove `recipient` and `hidden-recipient` from gpg.conf"));
    }
    Ok(message)
}

/// Returns the number of keys that can decrypt the message. `--list-only` decrypts nothing, so gpg needs no card.
fn count_recipients(message: &str) -> Result<usize, Failure> {
    let gpg_args = ["--batch", "--quiet", "--status-fd", "1", "--list-only", "--decrypt"];
    let listed = run_gpg(&gpg_args, Some(message), KEYS_BYTES_MAX)?.unwrap_or_default();
    Ok(listed.lines().filter(|line| line.starts_with("[GNUPG:] ENC_TO ")).count())
}

/// Returns the plaintext of a private file. If the file is encrypted, runs gpg to decrypt it.
pub fn decrypt_if_encrypted(
    path: &Path,
    text: Zeroizing<String>,
    bytes_max: usize,
) -> Result<Zeroizing<String>, Failure> {
    if !starts_like_pgp_message(&text) {
        return Ok(text);
    }
    if claviger_host::utf16::decode_if_marked(&crate::files::read_file_up_to(path, bytes_max)?).is_some() {
        return Err(file_error(path, "is UTF-16 text, which gpg cannot read").with_next_step("save it as UTF-8"));
    }

    let decrypt_error = || {
        file_error(path, "does not open: gpg has no key for it, or is not allowed to use the key").with_next_step(
            format!("`gpg --decrypt {} > {}` says more", path.display(), claviger_host::os::NULL_DEVICE),
        )
    };
    let name = path.to_str().ok_or_else(|| file_error(path, "has a name that is not UTF-8"))?;
    run_gpg(&["--quiet", "--decrypt", "--", name], None, bytes_max)?.ok_or_else(decrypt_error)
}

/// Runs gpg and returns its output. Returns None if gpg fails; gpg prints the reason itself. If `input` is None, gpg inherits this
/// program's standard input, which gpg uses to find the terminal of the smartcard's holder.
fn run_gpg(gpg_args: &[&str], input: Option<&str>, bytes_max: usize) -> Result<Option<Zeroizing<String>>, Failure> {
    let stdin = if input.is_some() { Stdio::piped() } else { Stdio::inherit() };
    let spawned = Command::new("gpg").args(gpg_args).stdin(stdin).stdout(Stdio::piped()).spawn();
    let missing = |e| {
        Failure::new(format!("gpg cannot be run: {e}"))
            .with_next_step("install GnuPG (Debian's packages gpg and gpg-agent)")
    };
    let mut gpg = spawned.map_err(missing)?;

    if let Some(mut stdin) = gpg.stdin.take()
        && let Some(text) = input
    {
        // Ignore write errors: if gpg stops reading early, its exit status reports the failure.
        let _ = stdin.write_all(text.as_bytes());
    }

    let output = gpg.stdout.take().map_or(Ok(None), |stdout| files::read_bounded(stdout, bytes_max));
    // Wait for gpg even after an error, so that no zombie process is left.
    let good = gpg.wait().is_ok_and(|status| status.success());

    let bytes = output.map_err(|e| Failure::new(format!("gpg failed: {e}")))?;
    let text = bytes.filter(|_| good).and_then(|mut bytes| String::from_utf8(std::mem::take(&mut *bytes)).ok());
    Ok(text.map(Zeroizing::new))
}
