//! The context of a message: name-value pairs that the ciphertext is bound to. Decryption needs the same pairs.

use crate::codec::{Reader, Writer};
use std::borrow::Cow;
use std::fmt;

pub const CONTEXT_PAIRS_MAX: usize = 64;
/// Maximum total size of the names and values of one context, in bytes.
pub const CONTEXT_BYTES_MAX: usize = 8_192;

/// Why a context is invalid. Contains no input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContextError {
    TooMany,
    TooLong,
    /// The same name occurs twice.
    Duplicate,
}

impl ContextError {
    pub fn message(self) -> &'static str {
        match self {
            ContextError::TooMany => "the context has too many pairs; send up to 64",
            ContextError::TooLong => "the context is too long; its names and values can have up to 8 KiB in total",
            ContextError::Duplicate => "the context has the same name twice; remove one of the pairs",
        }
    }
}

impl fmt::Display for ContextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.message())
    }
}

impl std::error::Error for ContextError {}

/// An encryption context in canonical form: the number of pairs (u32), and then each name and value with a length prefix. The pairs
/// are sorted by the bytes of their names. The UTF-8 text is not normalized.
#[derive(Clone, PartialEq, Eq)]
pub struct EncryptionContext(Cow<'static, [u8]>);

impl EncryptionContext {
    pub const fn empty() -> Self {
        EncryptionContext(Cow::Borrowed(&[0; 4]))
    }

    /// Accepts pairs in any order.
    pub fn new<N: AsRef<str>, V: AsRef<str>>(pairs: &[(N, V)]) -> Result<Self, ContextError> {
        if pairs.len() > CONTEXT_PAIRS_MAX {
            return Err(ContextError::TooMany);
        }

        let mut sorted: Vec<(&str, &str)> = pairs.iter().map(|(n, v)| (n.as_ref(), v.as_ref())).collect();
        if sorted.iter().map(|(n, v)| n.len() + v.len()).sum::<usize>() > CONTEXT_BYTES_MAX {
            return Err(ContextError::TooLong);
        }

        sorted.sort_unstable();
        if sorted.windows(2).any(|w| w[0].0 == w[1].0) {
            return Err(ContextError::Duplicate);
        }

        Ok(if sorted.is_empty() { EncryptionContext::empty() } else { EncryptionContext(encode_pairs(&sorted).into()) })
    }

    /// Length of the canonical form.
    pub fn size_bytes(&self) -> usize {
        self.0.len()
    }

    /// The pairs, sorted by name.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        // Skip the number of pairs, which takes the first four bytes.
        let mut r = Reader::new(&self.0[4..]);
        std::iter::from_fn(move || Some((r.text(CONTEXT_BYTES_MAX).ok()?, r.text(CONTEXT_BYTES_MAX).ok()?)))
    }

    /// The canonical form.
    pub(super) fn encoded(&self) -> &[u8] {
        &self.0
    }
}

fn encode_pairs(sorted: &[(&str, &str)]) -> Vec<u8> {
    let mut w = Writer::default();
    w.u32(u32::try_from(sorted.len()).expect("64 pairs at most"));
    for (name, value) in sorted {
        w.len_prefixed(name.as_bytes()).len_prefixed(value.as_bytes());
    }
    w.into_bytes()
}
