//! Reads TOML files that people write, so that each error names its line.

use crate::failure::Failure;
use crate::files::{self, file_error};
use serde::{Deserialize, Deserializer, de};
use std::fmt::Display;
use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::str::FromStr;
use toml::Spanned;

/// A value that was parsed from a string in the file, with the string's offset in the file.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub struct Located<T> {
    pub value: T,
    pub offset: usize,
}

impl<'de, T: FromStr<Err: Display>> Deserialize<'de> for Located<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = Spanned::<String>::deserialize(from)?;
        let invalid = |why| de::Error::custom(format!("{:?} is not valid here: {why}", text.get_ref()));
        Ok(Located { value: text.get_ref().parse().map_err(invalid)?, offset: text.span().start })
    }
}

/// Reads a file as UTF-8 text with Unix line endings. Do not use this for secrets, because the buffers are not wiped.
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(bytes_max as u64 + 1).read_to_end(&mut bytes));
    if read.map_err(|error| file_error(path, error))? > bytes_max {
        return Err(file_error(path, format!("is longer than {bytes_max} bytes")));
    }

    let text = claviger_host::utf16::decode_if_marked(&bytes).or_else(|| String::from_utf8(bytes).ok());
    let text = text.filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| file_error(path, "is not text in UTF-8").with_next_step("save it as UTF-8"))?;
    Ok(files::normalize_line_ends_and_bom(&text).to_string())
}

/// Returns the number of the line that contains `offset`. The first line is 1.
pub fn line_at(text: &str, offset: usize) -> usize {
    text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1
}

/// Returns a hint if a text that does not parse has typographic quotes or no-break spaces. Word processors and chat programs insert
/// these characters.
pub fn hint_at_typography(text: &str) -> Option<&'static str> {
    text.contains(['“', '”', '‘', '’', '\u{a0}'])
        .then_some("the file has typographic quotes or no-break spaces: replace them with \" and plain spaces")
}
