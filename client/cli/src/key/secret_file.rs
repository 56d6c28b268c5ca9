//! Reads an AES or HMAC key from a file. Any 32 bytes are a key, so text is taken only if the user says how to read it.

use crate::failure::Failure;
use crate::files;
use clap::ValueEnum;
use claviger_core::crypto::private::VALUE_BYTES_MAX;
use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD, Encoding, HEXLOWER_PERMISSIVE};
use std::path::Path;
use zeroize::Zeroizing;

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum SecretFormat {
    /// Hexadecimal digits.
    Hex,
    /// Base64 or Base64url.
    Base64,
    /// Every byte of the file, line ends too.
    Raw,
}

pub fn read(path: &Path, format: Option<SecretFormat>) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let bytes = files::read(path, VALUE_BYTES_MAX)?;
    let (text, wrong) = (without_spaces(&bytes), |what: &str| files::at(path, format!("is not in {what}")));
    match format {
        Some(SecretFormat::Hex) => {
            let digits = text.as_ref().map(|text| text.strip_prefix(b"0x").unwrap_or(text));
            digits.and_then(|digits| decode(&HEXLOWER_PERMISSIVE, digits)).ok_or_else(|| wrong("hexadecimal"))
        }
        Some(SecretFormat::Base64) => {
            let letters =
                text.as_ref().map(|text| text.strip_suffix(b"==").or(text.strip_suffix(b"=")).unwrap_or(text));
            letters
                .and_then(|letters| decode(&BASE64_NOPAD, letters).or_else(|| decode(&BASE64URL_NOPAD, letters)))
                .ok_or_else(|| wrong("Base64"))
        }
        None if text.is_some_and(|text| !text.is_empty()) => {
            Err(files::at(path, "holds text, and its letters may not be the key").next(
                "say how to read it: --format hex or --format base64; or --format raw, if the text itself is the key, with its line end",
            ))
        }
        None | Some(SecretFormat::Raw) => Ok(bytes),
    }
}

/// The letters of an ASCII text in UTF-8 or UTF-16, with or without a byte order mark. None for other bytes: 32 random ones are
/// such a text less than once in 10^12 times.
fn without_spaces(bytes: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    let bytes = marks.iter().find_map(|mark| bytes.strip_prefix(*mark)).unwrap_or(bytes);
    // Allocated in full: a growing buffer would leave copies of the key behind.
    let mut letters = Zeroizing::new(Vec::with_capacity(bytes.len()));
    // The zeros are the other halves of UTF-16.
    letters.extend(bytes.iter().filter(|byte| **byte != 0 && !byte.is_ascii_whitespace()));
    letters.iter().all(u8::is_ascii_graphic).then_some(letters)
}

fn decode(encoding: &Encoding, text: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let mut secret = Zeroizing::new(vec![0; encoding.decode_len(text.len()).ok()?]);
    let length = encoding.decode_mut(text, &mut secret).ok()?;
    secret.truncate(length);
    Some(secret)
}

#[cfg(test)]
mod tests {
    use super::*;
    use data_encoding::BASE64;

    fn read_bytes(bytes: &[u8], format: Option<SecretFormat>) -> Option<Vec<u8>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        read(file.path(), format).ok().map(|secret| secret.to_vec())
    }

    #[test]
    fn refuses_text_however_it_was_saved_unless_its_format_is_named() {
        let key: Vec<u8> = (224..=255).collect();
        assert_eq!(read_bytes(&key, None), Some(key.clone()));
        let texts = [
            (hex::encode_upper(&key), SecretFormat::Hex),
            (BASE64.encode(&key), SecretFormat::Base64),
            (BASE64URL_NOPAD.encode(&key), SecretFormat::Base64),
        ];
        for (text, format) in texts {
            let notepad = format!("\u{feff}{text}\r\n");
            let powershell: Vec<u8> = notepad.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for saved in [text.as_bytes(), notepad.as_bytes(), &powershell] {
                assert_eq!(read_bytes(saved, None), None);
                assert_eq!(read_bytes(saved, Some(format)), Some(key.clone()));
                assert_eq!(read_bytes(saved, Some(SecretFormat::Raw)), Some(saved.to_vec()));
            }
        }
        assert_eq!(read_bytes(&key, Some(SecretFormat::Hex)), None);
    }
}
