//! Text in UTF-16, as Windows PowerShell writes it for `>` and `Out-File`.

/// Decodes a file that begins with the UTF-16 byte order mark. Returns None if the mark is missing or the file is damaged.
///
/// The buffer is never reallocated, so a caller that wipes it leaves no copy of a secret.
pub fn decode_if_marked(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.as_chunks::<2>() else { return None };
    let (mark, units) = units.split_first()?;
    let read_unit = match mark {
        [0xff, 0xfe] => u16::from_le_bytes,
        [0xfe, 0xff] => u16::from_be_bytes,
        _ => return None,
    };

    let characters = char::decode_utf16(units.iter().copied().map(read_unit));
    if characters.clone().any(|character| character.is_err()) {
        return None;
    }

    let mut text = String::with_capacity(3 * units.len());
    text.extend(characters.flatten());
    Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_both_byte_orders_and_nothing_else() {
        assert_eq!(decode_if_marked(b"\xff\xfeK\0\xf6\0").as_deref(), Some("Kö"));
        assert_eq!(decode_if_marked(b"\xfe\xff\0K\0\xf6").as_deref(), Some("Kö"));

        for other in [&b""[..], b"text", b"\xff\xfeK", b"\xff\xfe\0\xd8"] {
            assert_eq!(decode_if_marked(other), None, "{other:?}");
        }
    }
}
