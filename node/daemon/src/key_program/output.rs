//! Parses the program's output. Each error text is written to follow the words "the program", and never includes standard output.

use claviger_core::secret::{Secret32, SecretBytes};
use data_encoding::{BASE64, HEXLOWER_PERMISSIVE};
use std::collections::BTreeSet;
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;
/// Minimum number of distinct byte values in a key. A random 32-byte key has fewer only once in 10^15 draws.
const DISTINCT_BYTES_MIN: usize = 16;
/// Only this many characters from the end of the program's standard error are logged.
const MESSAGE_CHARS_MAX: usize = 400;

/// Parses a 32-byte key that is raw, hex-encoded or base64-encoded.
pub fn parse_key(printed: &SecretBytes) -> Result<Secret32, String> {
    let text = printed.expose().trim_ascii();
    let decoded = match printed.size_bytes() {
        KEY_BYTES => Some(printed.expose().to_vec()),
        _ if text.len() == 2 * KEY_BYTES => HEXLOWER_PERMISSIVE.decode(text).ok(),
        _ => BASE64.decode(text).ok(),
    };
    let key = decoded.map(Zeroizing::new).and_then(|bytes| Secret32::copy_from(&bytes)).ok_or_else(|| {
        let length = printed.size_bytes();
        format!(
            "printed {length} bytes that are not a key; it must print only the 32-byte key, as raw bytes, \
                 hexadecimal or base64"
        )
    })?;

    // Reject a key that looks guessable. Every backup contains the slot, so anyone with a backup could use such a key to get the root
    // key.
    let is_text = key.expose().is_ascii();
    if is_text || key.expose().iter().collect::<BTreeSet<_>>().len() < DISTINCT_BYTES_MIN {
        return Err("printed 32 bytes that are text or a pattern; it must print a random key".into());
    }
    Ok(key)
}

/// Returns the end of standard error as one line. Omits words that could be a key or a token, because `sh -x` prints such values.
pub fn summarize_stderr(stderr: &SecretBytes) -> String {
    let Ok(text) = std::str::from_utf8(stderr.expose()) else { return "(not text)".into() };
    // A line with many backslashes may hold a key, because shells and Python print raw bytes as backslash escapes.
    let text = Zeroizing::new(text.lines().filter(|line| line.matches('\\').count() < 4).collect::<Vec<_>>().join(" "));

    let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"+/=_-".contains(c);
    let mut shown = String::new();
    for piece in text.split_inclusive(is_separator) {
        let word = piece.trim_end_matches(is_separator);
        let could_be_secret = word.len() >= 40 || (word.len() >= 24 && word.contains(|c: char| c.is_ascii_digit()));
        shown += if could_be_secret { "(hidden)" } else { word };
        shown += &piece[word.len()..].replace(char::is_control, " ");
    }

    let line = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    line.chars().skip(line.chars().count().saturating_sub(MESSAGE_CHARS_MAX)).collect()
}
