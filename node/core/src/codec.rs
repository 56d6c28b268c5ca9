//! The canonical binary form of everything that is signed, hashed or stored. Integers are big-endian and have a fixed width.
//!
//! A value of variable length is written as `LP(x)` (length-prefixed): a u32 length, followed by x. A reader refuses trailing
//! bytes. It does not trust a length until it has checked that the input has that many bytes.

use std::fmt;

/// Why bytes cannot be decoded. The error never contains the bytes, so input is never echoed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Malformed {
    Short,
    /// Bytes follow the end of the value.
    Trailing,
    /// A length or a count is over its limit.
    Oversize,
    /// A format number or a tag is unknown, so a newer release may have written it. The text is a sentence that says what is
    /// unknown.
    Unknown(&'static str),
    /// The value is damaged: no release writes such a value. The text is a sentence that says what is wrong.
    Invalid(&'static str),
}

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Malformed::Short => "the value is cut short",
            Malformed::Trailing => "extra bytes follow the end of the value",
            Malformed::Oversize => "a length is over its limit",
            Malformed::Unknown(problem) => return write!(f, "{problem}; a newer release may have written it"),
            Malformed::Invalid(problem) => problem,
        })
    }
}

impl std::error::Error for Malformed {}

/// A value with one canonical byte form.
pub trait Canonical: Sized {
    fn write(&self, w: &mut Writer);

    /// Decodes one value, and leaves `r` positioned just after it.
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed>;

    fn to_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        self.write(&mut w);
        w.into_bytes()
    }

    /// Fails if any bytes are left after the value.
    fn from_bytes(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut r = Reader::new(bytes);
        let value = Self::read(&mut r)?;
        r.expect_end()?;
        Ok(value)
    }
}

pub struct Writer(Vec<u8>);

/// Preallocates enough for most keys and small records. A buffer that started empty would be copied and wiped five times while it
/// grew to that size.
impl Default for Writer {
    fn default() -> Self {
        Writer::with_capacity(128)
    }
}

impl Writer {
    /// Allocates `bytes` bytes at once: a buffer that grows would leave copies of a secret behind.
    pub fn with_capacity(bytes: usize) -> Self {
        Writer(Vec::with_capacity(bytes))
    }
    pub fn u8(&mut self, x: u8) -> &mut Self {
        self.0.push(x);
        self
    }
    pub fn u16(&mut self, x: u16) -> &mut Self {
        self.raw(&x.to_be_bytes())
    }
    pub fn u32(&mut self, x: u32) -> &mut Self {
        self.raw(&x.to_be_bytes())
    }
    pub fn u64(&mut self, x: u64) -> &mut Self {
        self.raw(&x.to_be_bytes())
    }
    /// One byte, 0 or 1.
    pub fn bool(&mut self, x: bool) -> &mut Self {
        self.u8(u8::from(x))
    }
    /// Writes the bytes without a length prefix. Use this only for values of fixed width.
    pub fn raw(&mut self, x: &[u8]) -> &mut Self {
        self.0.extend_from_slice(x);
        self
    }
    /// `LP(x)`: u32 length, then the bytes.
    ///
    /// # Panics
    /// If `x` has 4 GiB or more. All our values are limited to less.
    pub fn len_prefixed(&mut self, x: &[u8]) -> &mut Self {
        self.u32(u32::try_from(x.len()).expect("a bounded value is shorter than 4 GiB"));
        self.raw(x)
    }
    /// A u32 count, then each item.
    pub fn list<T: Canonical>(&mut self, items: &[T]) -> &mut Self {
        self.u32(u32::try_from(items.len()).expect("a bounded list has fewer than 2^32 items"));
        for item in items {
            item.write(self);
        }
        self
    }
    /// A presence byte, then the value if there is one.
    pub fn option<T: Canonical>(&mut self, value: Option<&T>) -> &mut Self {
        self.bool(value.is_some());
        if let Some(v) = value {
            v.write(self);
        }
        self
    }
    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }
    pub fn as_slice(&self) -> &[u8] {
        &self.0
    }
}

pub struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Reader(bytes)
    }
    pub fn raw(&mut self, n: usize) -> Result<&'a [u8], Malformed> {
        let (head, tail) = self.0.split_at_checked(n).ok_or(Malformed::Short)?;
        self.0 = tail;
        Ok(head)
    }
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Malformed> {
        let (head, tail) = self.0.split_first_chunk::<N>().ok_or(Malformed::Short)?;
        self.0 = tail;
        Ok(*head)
    }
    pub fn u8(&mut self) -> Result<u8, Malformed> {
        Ok(self.array::<1>()?[0])
    }
    pub fn u16(&mut self) -> Result<u16, Malformed> {
        Ok(u16::from_be_bytes(self.array()?))
    }
    pub fn u32(&mut self) -> Result<u32, Malformed> {
        Ok(u32::from_be_bytes(self.array()?))
    }
    pub fn u64(&mut self) -> Result<u64, Malformed> {
        Ok(u64::from_be_bytes(self.array()?))
    }
    /// One byte that must be 0 or 1.
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed::Invalid("a boolean is neither 0 nor 1")),
        }
    }
    /// Reads a length-prefixed value, `LP(x)`, of up to `bytes_max` bytes.
    pub fn len_prefixed(&mut self, bytes_max: usize) -> Result<&'a [u8], Malformed> {
        let n = self.u32()? as usize;
        if n > bytes_max {
            return Err(Malformed::Oversize);
        }
        self.raw(n)
    }
    /// Reads a length-prefixed UTF-8 text of up to `bytes_max` bytes.
    pub fn text(&mut self, bytes_max: usize) -> Result<&'a str, Malformed> {
        std::str::from_utf8(self.len_prefixed(bytes_max)?).map_err(|_| Malformed::Invalid("a text is not UTF-8"))
    }
    /// Reads a u32 count of up to `count_max`, and then that many items.
    pub fn list<T: Canonical>(&mut self, count_max: usize) -> Result<Vec<T>, Malformed> {
        let n = self.u32()? as usize;
        if n > count_max {
            return Err(Malformed::Oversize);
        }
        (0..n).map(|_| T::read(self)).collect()
    }
    /// A presence byte, then the value if there is one.
    pub fn option<T: Canonical>(&mut self) -> Result<Option<T>, Malformed> {
        Ok(if self.bool()? { Some(T::read(self)?) } else { None })
    }
    /// Fails if bytes are left.
    pub fn expect_end(&self) -> Result<(), Malformed> {
        if self.0.is_empty() { Ok(()) } else { Err(Malformed::Trailing) }
    }
}

/// A fieldless enum. Each variant has a number that is stored and a label that is displayed.
macro_rules! labeled_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident = $code:literal $word:literal),+ $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $name { $($(#[$vdoc])* $variant = $code),+ }

        impl $name {
            /// In the order of their numbers.
            pub const ALL: &'static [$name] = &[$($name::$variant),+];

            /// The displayed label.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$variant => $word),+ }
            }

            pub fn from_label(as_str: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|one| one.as_str() == as_str)
            }
        }

        impl $crate::codec::Canonical for $name {
            fn write(&self, w: &mut $crate::codec::Writer) {
                w.u8(*self as u8);
            }
            fn read(r: &mut $crate::codec::Reader<'_>) -> Result<Self, $crate::codec::Malformed> {
                let code = r.u8()?;
                let found = Self::ALL.iter().copied().find(|one| *one as u8 == code);
                found.ok_or($crate::codec::Malformed::Unknown(concat!("the encoded number is not a known ", stringify!($name))))
            }
        }
    };
}
pub(crate) use labeled_enum;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refuses_truncated_oversize_and_unknown_values() {
        assert_eq!(Reader::new(&[0, 0, 0, 9, 1]).len_prefixed(100), Err(Malformed::Short));
        assert_eq!(Reader::new(&[0xff; 8]).len_prefixed(100), Err(Malformed::Oversize));
        assert_eq!(Reader::new(&[2]).bool(), Err(Malformed::Invalid("a boolean is neither 0 nor 1")));
    }

    #[test]
    fn tells_an_unknown_format_from_damage() {
        use crate::approval::ApprovalPolicy;
        let message = |bytes: &[u8]| ApprovalPolicy::from_bytes(bytes).unwrap_err().to_string();

        let format_99 = [0, 99];
        assert_eq!(
            message(&format_99),
            "an approval policy has an unknown format; a newer release may have written it"
        );

        let no_approvals = [0, 1, 0, 0, 0, 0, 0];
        assert_eq!(message(&no_approvals), "an approval policy is not valid");
    }

    #[test]
    fn refuses_trailing_bytes() {
        let mut r = Reader::new(&[1, 2]);
        assert_eq!(r.u8(), Ok(1));
        assert_eq!(r.expect_end(), Err(Malformed::Trailing));
    }
}
