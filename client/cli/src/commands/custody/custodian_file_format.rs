//! The format of custodians' key files: a title, followed by a fixed list of `name = "value"` lines. The files are valid TOML,
//! but we use no TOML library, because it would leave copies of private keys in memory.

use zeroize::Zeroizing;

/// Returns the values in the order of `names`. Returns None unless the text consists of exactly the title and these lines.
pub fn parse_fields<'a, const N: usize>(text: &'a str, title: &str, names: [&str; N]) -> Option<[&'a str; N]> {
    let mut rest = text.strip_prefix("# ")?.strip_prefix(title)?.strip_prefix('\n')?;
    let mut values = [""; N];
    for (value, name) in values.iter_mut().zip(names) {
        let (line, after) = rest.split_once('\n')?;
        *value = line.strip_prefix(name)?.strip_prefix(" = \"")?.strip_suffix('"')?;
        rest = after;
        if value.contains(['"', '\\']) {
            return None;
        }
    }
    rest.is_empty().then_some(values)
}

/// Writes the text that [`parse_fields`] reads. The buffer is never reallocated, so no copy of a secret is left in memory.
pub fn format_fields<const N: usize>(title: &str, fields: [(&str, &str); N]) -> Zeroizing<String> {
    let length: usize = fields.iter().map(|(name, value)| name.len() + value.len() + 6).sum();
    let mut text = Zeroizing::new(String::with_capacity(title.len() + 3 + length));
    for part in ["# ", title, "\n"] {
        text.push_str(part);
    }
    for (name, value) in fields {
        for part in [name, " = \"", value, "\"\n"] {
            text.push_str(part);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_fields_accepts_only_what_format_fields_writes() {
        let text = format_fields("t", [("a", "1"), ("bc", "2")]);
        assert_eq!(text.as_str(), "# t\na = \"1\"\nbc = \"2\"\n");
        assert_eq!(parse_fields(&text, "t", ["a", "bc"]), Some(["1", "2"]));
        assert!(toml::from_str::<toml::Table>(&text).is_ok());
        for bad in [
            "# t\na = \"1\"\n",
            "# t\na = \"1\"\nbc = \"2\"\n\n",
            "# t\nbc = \"2\"\na = \"1\"\n",
            "# t\na = \"1\"\"\nbc = \"2\"\n",
            "",
        ] {
            assert_eq!(parse_fields(bad, "t", ["a", "bc"]), None, "{bad:?}");
        }
    }
}
