//! Reads binary values that were saved as text: in hexadecimal or Base64, in UTF-8 or UTF-16, in quotes or in several lines.
//!
//! The values may be keys, so each buffer is allocated at its full size. A buffer that grows would leave copies in freed memory.

use data_encoding::{BASE64_NOPAD, BASE64URL_NOPAD, Encoding, HEXLOWER_PERMISSIVE};
use zeroize::Zeroizing;

pub type WipedBytes = Zeroizing<Vec<u8>>;

/// The ASCII characters of a text. This drops byte order marks, and the zeros of UTF-16.
pub fn keep_only_ascii_chars(bytes: &[u8]) -> Zeroizing<String> {
    let mut text = Zeroizing::new(String::with_capacity(bytes.len()));
    text.extend(bytes.iter().filter(|byte| byte.is_ascii() && **byte != 0).map(|byte| char::from(*byte)));
    text
}

/// Returns the text, if `bytes` is non-blank ASCII text. The chance that 32 random bytes pass this test is below 1 in 10^12.
pub fn to_text_if_ascii(bytes: &[u8]) -> Option<Zeroizing<String>> {
    let marks: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
    let bytes = marks.iter().find_map(|mark| bytes.strip_prefix(*mark)).unwrap_or(bytes);
    let is_text = bytes.iter().all(|byte| *byte == 0 || byte.is_ascii_graphic() || byte.is_ascii_whitespace());
    (is_text && bytes.iter().any(u8::is_ascii_graphic)).then(|| keep_only_ascii_chars(bytes))
}

/// Decodes hexadecimal text. Accepts the prefix `0x` or PostgreSQL's `\x`, and colons between the bytes.
pub fn from_hex(text: &str) -> Option<WipedBytes> {
    let text = unquote(text);
    decode(&HEXLOWER_PERMISSIVE, text.strip_prefix("0x").or(text.strip_prefix("\\x")).unwrap_or(text), b":")
}

/// Base64 or Base64url, with or without padding.
pub fn from_base64(text: &str) -> Option<WipedBytes> {
    let text = unquote(text).trim_end_matches(|letter: char| letter == '=' || letter.is_ascii_whitespace());
    decode(&BASE64_NOPAD, text, b"").or_else(|| decode(&BASE64URL_NOPAD, text, b""))
}

/// Tries hexadecimal first. Hex digits are also valid Base64, but the Base64 of 32 bytes almost never consists only of hex digits.
pub fn from_hex_or_base64(text: &str) -> Option<WipedBytes> {
    from_hex(text).or_else(|| from_base64(text))
}

fn unquote(text: &str) -> &str {
    text.trim().trim_matches(['"', '\''])
}

fn decode(encoding: &Encoding, text: &str, separators: &[u8]) -> Option<WipedBytes> {
    let mut letters = Zeroizing::new(Vec::with_capacity(text.len()));
    letters.extend(text.bytes().filter(|byte| !byte.is_ascii_whitespace() && !separators.contains(byte)));
    let mut value = Zeroizing::new(vec![0; encoding.decode_len(letters.len()).ok()?]);
    let length = encoding.decode_mut(&letters, &mut value).ok()?;
    value.truncate(length);
    Some(value)
}

/// For tests: returns the text in three forms: unchanged, as Notepad saves it, and as PowerShell's `>` saves it.
#[cfg(test)]
pub fn as_saved_by_each_editor(text: &str) -> [Vec<u8>; 3] {
    let notepad = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    [text.into(), notepad.clone().into(), notepad.encode_utf16().flat_map(u16::to_le_bytes).collect()]
}
