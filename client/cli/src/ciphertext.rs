//! Detects files that are not ciphertexts by their first bytes, before a node is asked to decrypt them.

use crate::failure::Failure;
use claviger_client::CIPHERTEXT_EXTRA_BYTES;
use claviger_core::keys::aws::split_blob;
use claviger_core::name::KeyName;

/// The first bytes of every ciphertext. The format that follows is not checked here: a newer node may know more formats.
const MAGIC: &[u8] = b"CLAV";
/// The same bytes, encoded in Base64 and in hexadecimal.
const MAGIC_BASE64: &[u8] = b"Q0xBV";
const MAGIC_HEX: &[u8] = b"434c4156";
/// The first bytes of a CiphertextBlob of the AWS API.
const AWS_BLOB_MAGIC: &[u8] = b"CLAW";

/// For each foreign file format: its first bytes, its description, and advice for the user.
const FOREIGN_FORMATS: &[(&[u8], &str, &str)] = &[
    (b"CLVS", "a Claviger snapshot", "`claviger operator snapshot inspect` shows what is in it"),
    (
        b"vault:v",
        "a ciphertext of Vault's transit engine",
        "after `claviger key import-transit`, remove the prefix vault:vN:, and add --base64 --version N",
    ),
    (b"age-encryption.org/", "a file encrypted with age", "decrypt it with `age --decrypt`"),
    (b"Salted__", "a file encrypted with `openssl enc`", "decrypt it with `openssl enc -d`"),
    (b"\x1f\x8b", "compressed with gzip", "decompress it first"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "decompress it first"),
    (b"\xfd7zXZ", "compressed with xz", "decompress it first"),
    (b"PK\x03\x04", "a ZIP archive", "extract it first"),
    (b"\xff\xfe", "UTF-16 text", "PowerShell's `>` corrupts binary output: encrypt again, with -o FILE"),
];

/// Fails if the file does not begin like a ciphertext. The error says what kind of file it is. `head` is the beginning of the file
/// `name`, or the whole file.
pub fn check_is_ciphertext(name: &str, head: &[u8]) -> Result<(), Failure> {
    let failure = |what: &str| Failure::new(format!("{name}: {what}"));
    if head.is_empty() {
        return Err(failure("is empty: there is no ciphertext in it"));
    }

    if head.starts_with(MAGIC) {
        let bytes = head.len();
        if bytes < CIPHERTEXT_EXTRA_BYTES {
            let what =
                format!("is cut off: it has {bytes} bytes, and a ciphertext has at least {CIPHERTEXT_EXTRA_BYTES}");
            return Err(failure(&what).with_next_step("copy the whole file again"));
        }
        return Ok(());
    }

    if head.starts_with(AWS_BLOB_MAGIC) {
        return Err(match split_blob(head) {
            Some(_) => failure(
                "is a CiphertextBlob of the AWS API: encrypt it again with AWS's ReEncrypt (`aws kms re-encrypt`)",
            ),
            None => failure("is a CiphertextBlob of the AWS API that is cut off, damaged, or of a newer release"),
        });
    }
    if let Some((_, what, next)) = FOREIGN_FORMATS.iter().find(|(magic, ..)| head.starts_with(magic)) {
        return Err(failure(&format!("is not a Claviger ciphertext, but {what}")).with_next_step(*next));
    }

    let text = trim_text_start(head);
    if is_base64_ciphertext(head) {
        return Err(failure("is a Base64-encoded ciphertext").with_next_step("add --base64"));
    }
    let digits = text.strip_prefix(b"\\x").unwrap_or(text);
    if digits.get(..MAGIC_HEX.len()).is_some_and(|start| start.eq_ignore_ascii_case(MAGIC_HEX)) {
        return Err(failure("is a hex-encoded ciphertext").with_next_step("convert it to binary first: `xxd -r -p`"));
    }
    if let Some(kind) = parse_armor_label(text) {
        return Err(failure(&format!("is not a Claviger ciphertext, but armored text: {kind}")));
    }

    Err(failure("is not a ciphertext from `claviger encrypt`"))
}

/// Returns true if `head` begins like a Base64-encoded ciphertext. A CiphertextBlob of the AWS API counts as a ciphertext too.
pub fn is_base64_ciphertext(head: &[u8]) -> bool {
    trim_text_start(head).starts_with(MAGIC_BASE64)
}

fn trim_text_start(head: &[u8]) -> &[u8] {
    head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start()
}

/// If `head` is a CiphertextBlob of the AWS API, strips the wrapper so that only the ciphertext remains. Returns the key name from the
/// wrapper.
pub fn unwrap_aws_blob(head: &mut Vec<u8>) -> Option<KeyName> {
    let (key, ciphertext) = split_blob(head)?;
    let prefix_bytes = head.len() - ciphertext.len();
    head.drain(..prefix_bytes);
    Some(key)
}

/// The KIND in `-----BEGIN KIND-----`.
fn parse_armor_label(text: &[u8]) -> Option<&str> {
    let line = text.strip_prefix(b"-----BEGIN ")?.split(|byte| byte.is_ascii_control()).next()?;
    std::str::from_utf8(line).ok()?.strip_suffix("-----")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_other_files_and_names_their_format() {
        for (head, what) in [
            (&b""[..], "is empty"),
            (b"CLAV\x01\x01\0\0 and no more", "is cut off: it has 20 bytes"),
            (b"Q0xBVgEBAAA", "is a Base64-encoded ciphertext"),
            (b"\xef\xbb\xbf\r\nQ0xBVgEBAAA", "is a Base64-encoded ciphertext"),
            (b"\\x434C4156", "is a hex-encoded ciphertext"),
            (b"-----BEGIN PGP MESSAGE-----\r\n\r\nhQEM", "armored text: PGP MESSAGE"),
            (b"-----BEGIN AGE ENCRYPTED FILE-----\n", "armored text: AGE ENCRYPTED FILE"),
            (b"vault:v1:AAAA", "Vault's transit engine"),
            (b"CLVS\0\x01", "a Claviger snapshot"),
            (b"\xff\xfeC\0L\0A\0V\0", "UTF-16"),
            (b"CLAW\x01\0", "CiphertextBlob of the AWS API that is cut off"),
            (b"Dear Ada", "is not a ciphertext from `claviger encrypt`"),
        ] {
            let message = check_is_ciphertext("letter", head).unwrap_err().message;
            assert!(message.starts_with("letter: ") && message.contains(what), "{message}");
        }
        let newer = [&b"CLAV\x02\x09"[..], &[0; 200]].concat();
        assert_eq!(check_is_ciphertext("letter", &newer), Ok(()), "its node may know it");
    }
}
