//! Tag, type, length, value: KMIP's encoding (§9.1).

use crate::failure::{Failure, Reason, Result};
use crate::tags::Tag;
use claviger_core::time::UnixMs;

/// Tag, type and length.
pub const HEAD_BYTES: usize = 8;
const DEPTH_MAX: usize = 16;
const ITEMS_MAX: usize = 4_096;
const TEXT_BYTES_MAX: usize = 1_024;

/// No Debug: it may hold a key.
#[derive(Clone, PartialEq, Eq)]
pub struct Item {
    pub tag: Tag,
    pub value: Value,
}

#[derive(Clone, PartialEq, Eq)]
pub enum Value {
    Structure(Vec<Item>),
    Integer(i32),
    LongInteger(i64),
    BigInteger(Vec<u8>),
    Enumeration(u32),
    Boolean(bool),
    Text(String),
    Bytes(Vec<u8>),
    /// Seconds since 1970.
    DateTime(i64),
    Interval(u32),
}

impl From<UnixMs> for Value {
    fn from(time: UnixMs) -> Value {
        Value::DateTime((time.0 / 1_000) as i64)
    }
}

impl Tag {
    pub fn with(self, value: Value) -> Item {
        Item { tag: self, value }
    }

    pub fn structure(self, items: impl IntoIterator<Item = Item>) -> Item {
        self.with(Value::Structure(items.into_iter().collect()))
    }

    pub fn integer(self, number: u32) -> Item {
        self.with(Value::Integer(number.cast_signed()))
    }

    pub fn enumeration(self, number: u32) -> Item {
        self.with(Value::Enumeration(number))
    }

    pub fn text(self, text: impl ToString) -> Item {
        self.with(Value::Text(text.to_string()))
    }

    pub fn bytes(self, bytes: impl Into<Vec<u8>>) -> Item {
        self.with(Value::Bytes(bytes.into()))
    }
}

impl Item {
    /// Reads exactly one item. Allocates only for bytes that are present, not for a claimed length.
    pub fn decode(mut bytes: &[u8]) -> Result<Item> {
        let item = read(&mut bytes, 1, &mut 0).map_err(Failure::invalid_message)?;
        if bytes.is_empty() { Ok(item) } else { Err(Failure::invalid_message("bytes follow the end of the message")) }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(&mut out);
        out
    }

    fn write(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; HEAD_BYTES]);
        let mut put = |kind: u32, bytes: &[u8]| {
            out.extend_from_slice(bytes);
            kind
        };
        let kind = match &self.value {
            Value::Structure(items) => {
                items.iter().for_each(|item| item.write(out));
                1
            }
            Value::Integer(number) => put(2, &number.to_be_bytes()),
            Value::LongInteger(number) => put(3, &number.to_be_bytes()),
            Value::BigInteger(bytes) => put(4, bytes),
            Value::Enumeration(number) => put(5, &number.to_be_bytes()),
            Value::Boolean(truth) => put(6, &u64::from(*truth).to_be_bytes()),
            Value::Text(text) => put(7, text.as_bytes()),
            Value::Bytes(bytes) => put(8, bytes),
            Value::DateTime(seconds) => put(9, &seconds.to_be_bytes()),
            Value::Interval(seconds) => put(10, &seconds.to_be_bytes()),
        };
        let head = u64::from(self.tag.0 << 8 | kind) << 32 | (out.len() - start - HEAD_BYTES) as u64;
        out[start..][..HEAD_BYTES].copy_from_slice(&head.to_be_bytes());
        out.resize(out.len().next_multiple_of(8), 0);
    }

    /// Empty unless this is a structure.
    pub fn fields(&self) -> &[Item] {
        if let Value::Structure(items) = &self.value { items } else { &[] }
    }

    pub fn all(&self, tag: Tag) -> impl Iterator<Item = &Item> {
        self.fields().iter().filter(move |item| item.tag == tag)
    }

    pub fn find(&self, tag: Tag) -> Option<&Item> {
        self.all(tag).next()
    }

    pub fn field(&self, tag: Tag) -> Result<&Item> {
        self.find(tag).ok_or_else(|| Reason::MissingData.because(format!("{} lacks the field {tag}", self.tag)))
    }

    pub fn optional<'a, T>(&'a self, tag: Tag, read: impl FnOnce(&'a Item) -> Result<T>) -> Result<Option<T>> {
        self.find(tag).map(read).transpose()
    }

    pub fn structure(&self) -> Result<&Item> {
        if let Value::Structure(_) = self.value { Ok(self) } else { Err(self.must_be("a structure")) }
    }

    pub fn integer(&self) -> Result<u32> {
        if let Value::Integer(number @ 0..) = self.value {
            Ok(number.cast_unsigned())
        } else {
            Err(self.must_be("an integer of 0 or more"))
        }
    }

    pub fn enumeration(&self) -> Result<u32> {
        if let Value::Enumeration(number) = self.value { Ok(number) } else { Err(self.must_be("an enumeration")) }
    }

    pub fn boolean(&self) -> Result<bool> {
        if let Value::Boolean(truth) = self.value { Ok(truth) } else { Err(self.must_be("a boolean")) }
    }

    pub fn text(&self) -> Result<&str> {
        if let Value::Text(text) = &self.value { Ok(text) } else { Err(self.must_be("a text string")) }
    }

    pub fn bytes(&self) -> Result<Vec<u8>> {
        if let Value::Bytes(bytes) = &self.value { Ok(bytes.clone()) } else { Err(self.must_be("a byte string")) }
    }

    pub fn must_be(&self, what: &str) -> Failure {
        Reason::InvalidField.because(format!("{} must be {what}", self.tag))
    }

    /// Refuses fields that would change the result if they were read.
    pub fn refuse(&self, tags: &[Tag]) -> Result<()> {
        let found = self.fields().iter().find(|item| tags.contains(&item.tag));
        found.map_or(Ok(()), |item| Err(Reason::FeatureNotSupported.because(format!("{} is not supported", item.tag))))
    }
}

/// Tag, type, and the length of the value in bytes.
pub fn split_head(head: [u8; HEAD_BYTES]) -> (Tag, u8, usize) {
    let number = u64::from_be_bytes(head);
    (Tag((number >> 40) as u32), head[3], number as u32 as usize)
}

type Read<T> = std::result::Result<T, &'static str>;

fn read(input: &mut &[u8], depth: usize, count: &mut usize) -> Read<Item> {
    const CUT_OFF: &str = "an item is longer than the bytes around it";
    *count += 1;
    if depth > DEPTH_MAX || *count > ITEMS_MAX {
        return Err("a message may be 16 items deep, and hold 4,096 items");
    }
    let (head, rest) = input.split_first_chunk().ok_or(CUT_OFF)?;
    let (tag, kind, length) = split_head(*head);
    let (mut bytes, rest) = rest.split_at_checked(length).ok_or(CUT_OFF)?;
    let (padding, rest) = rest.split_at_checked(length.next_multiple_of(8) - length).ok_or(CUT_OFF)?;
    if padding.iter().any(|byte| *byte != 0) {
        return Err("the padding of an item is not zero");
    }
    *input = rest;
    Ok(tag.with(match kind {
        1 => {
            let next = || (!bytes.is_empty()).then(|| read(&mut bytes, depth + 1, count));
            Value::Structure(std::iter::from_fn(next).collect::<Read<_>>()?)
        }
        2 => Value::Integer(i32::from_be_bytes(exactly(bytes)?)),
        3 => Value::LongInteger(i64::from_be_bytes(exactly(bytes)?)),
        4 if padding.is_empty() => Value::BigInteger(bytes.into()),
        5 => Value::Enumeration(u32::from_be_bytes(exactly(bytes)?)),
        6 if u64::from_be_bytes(exactly(bytes)?) <= 1 => Value::Boolean(bytes[7] == 1),
        7 if length > TEXT_BYTES_MAX => return Err("a text string has more than 1,024 bytes"),
        7 => Value::Text(std::str::from_utf8(bytes).map_err(|_| "a text string is not UTF-8")?.into()),
        8 => Value::Bytes(bytes.into()),
        9 => Value::DateTime(i64::from_be_bytes(exactly(bytes)?)),
        10 => Value::Interval(u32::from_be_bytes(exactly(bytes)?)),
        _ => return Err("an item has an unknown type, or a value that its type does not allow"),
    }))
}

fn exactly<const N: usize>(bytes: &[u8]) -> Read<[u8; N]> {
    bytes.try_into().map_err(|_| "the length of an item does not suit its type")
}
