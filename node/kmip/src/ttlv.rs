//! Tag, type, length, value: KMIP's encoding (§9.1).

use crate::failure::{KmipFailure, Result, ResultReason};
use crate::tags::Tag;
use claviger_core::time::UnixMs;

/// The size of an item's head, which holds its tag, type and length.
pub const HEAD_BYTES: usize = 8;
const DEPTH_MAX: usize = 16;
const ITEMS_MAX: usize = 4_096;
const TEXT_BYTES_MAX: usize = 1_024;

/// The values of the Item Type, which is the second field of an item's head (§9.1.1.2).
pub(crate) mod item_type {
    pub const STRUCTURE: u8 = 1;
    pub const INTEGER: u8 = 2;
    pub const LONG_INTEGER: u8 = 3;
    pub const BIG_INTEGER: u8 = 4;
    pub const ENUMERATION: u8 = 5;
    pub const BOOLEAN: u8 = 6;
    pub const TEXT: u8 = 7;
    pub const BYTES: u8 = 8;
    pub const DATE_TIME: u8 = 9;
    pub const INTERVAL: u8 = 10;
}

/// One TTLV item. It does not implement Debug, because it may hold a key.
#[derive(Clone, PartialEq, Eq)]
pub struct TtlvItem {
    pub tag: Tag,
    pub value: TtlvValue,
}

#[derive(Clone, PartialEq, Eq)]
pub enum TtlvValue {
    Structure(Vec<TtlvItem>),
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

impl From<UnixMs> for TtlvValue {
    fn from(time: UnixMs) -> TtlvValue {
        TtlvValue::DateTime((time.0 / 1_000) as i64)
    }
}

impl Tag {
    pub fn with_value(self, value: TtlvValue) -> TtlvItem {
        TtlvItem { tag: self, value }
    }

    pub fn structure(self, items: impl IntoIterator<Item = TtlvItem>) -> TtlvItem {
        self.with_value(TtlvValue::Structure(items.into_iter().collect()))
    }

    pub fn integer(self, number: u32) -> TtlvItem {
        self.with_value(TtlvValue::Integer(number.cast_signed()))
    }

    /// Builds a non-negative Big Integer from the big-endian `magnitude`. Prepends at least one zero byte, because the highest bit is
    /// the sign.
    pub fn big_integer(self, magnitude: &[u8]) -> TtlvItem {
        let padding = vec![0; 8 - magnitude.len() % 8];
        self.with_value(TtlvValue::BigInteger([&padding[..], magnitude].concat()))
    }

    pub fn enumeration(self, number: u32) -> TtlvItem {
        self.with_value(TtlvValue::Enumeration(number))
    }

    pub fn text(self, text: impl ToString) -> TtlvItem {
        self.with_value(TtlvValue::Text(text.to_string()))
    }

    pub fn bytes(self, bytes: impl Into<Vec<u8>>) -> TtlvItem {
        self.with_value(TtlvValue::Bytes(bytes.into()))
    }
}

impl TtlvItem {
    /// Reads exactly one item. Allocates only for bytes that are present, not for a claimed length.
    pub fn decode(mut bytes: &[u8]) -> Result<TtlvItem> {
        let item = decode_item(&mut bytes, 1, &mut 0).map_err(KmipFailure::invalid_message)?;
        if bytes.is_empty() {
            Ok(item)
        } else {
            Err(KmipFailure::invalid_message("bytes follow the end of the message"))
        }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode_into(&mut out);
        out
    }

    fn encode_into(&self, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend([0; HEAD_BYTES]);

        let mut put = |kind: u8, bytes: &[u8]| {
            out.extend_from_slice(bytes);
            kind
        };
        let kind = match &self.value {
            TtlvValue::Structure(items) => {
                for item in items {
                    item.encode_into(out);
                }
                item_type::STRUCTURE
            }
            TtlvValue::Integer(number) => put(item_type::INTEGER, &number.to_be_bytes()),
            TtlvValue::LongInteger(number) => put(item_type::LONG_INTEGER, &number.to_be_bytes()),
            TtlvValue::BigInteger(bytes) => put(item_type::BIG_INTEGER, bytes),
            TtlvValue::Enumeration(number) => put(item_type::ENUMERATION, &number.to_be_bytes()),
            TtlvValue::Boolean(truth) => put(item_type::BOOLEAN, &u64::from(*truth).to_be_bytes()),
            TtlvValue::Text(text) => put(item_type::TEXT, text.as_bytes()),
            TtlvValue::Bytes(bytes) => put(item_type::BYTES, bytes),
            TtlvValue::DateTime(seconds) => put(item_type::DATE_TIME, &seconds.to_be_bytes()),
            TtlvValue::Interval(seconds) => put(item_type::INTERVAL, &seconds.to_be_bytes()),
        };

        let tag_and_type = (self.tag.0 << 8) | u32::from(kind);
        let length = out.len() - start - HEAD_BYTES;
        let head = (u64::from(tag_and_type) << 32) | length as u64;
        out[start..][..HEAD_BYTES].copy_from_slice(&head.to_be_bytes());
        out.resize(out.len().next_multiple_of(8), 0);
    }

    /// Returns an empty slice if this item is not a structure.
    pub fn fields(&self) -> &[TtlvItem] {
        if let TtlvValue::Structure(items) = &self.value { items } else { &[] }
    }

    pub fn fields_with_tag(&self, tag: Tag) -> impl Iterator<Item = &TtlvItem> {
        self.fields().iter().filter(move |item| item.tag == tag)
    }

    pub fn find_field(&self, tag: Tag) -> Option<&TtlvItem> {
        self.fields_with_tag(tag).next()
    }

    pub fn required_field(&self, tag: Tag) -> Result<&TtlvItem> {
        self.find_field(tag)
            .ok_or_else(|| ResultReason::MissingData.with_message(format!("{} lacks the field {tag}", self.tag)))
    }

    pub fn optional_field<'a, T>(
        &'a self,
        tag: Tag,
        read: impl FnOnce(&'a TtlvItem) -> Result<T>,
    ) -> Result<Option<T>> {
        self.find_field(tag).map(read).transpose()
    }

    pub fn as_structure(&self) -> Result<&TtlvItem> {
        if let TtlvValue::Structure(_) = self.value { Ok(self) } else { Err(self.invalid_field_error("a structure")) }
    }

    pub fn as_integer(&self) -> Result<u32> {
        if let TtlvValue::Integer(number @ 0..) = self.value {
            Ok(number.cast_unsigned())
        } else {
            Err(self.invalid_field_error("an integer of 0 or more"))
        }
    }

    pub fn as_enumeration(&self) -> Result<u32> {
        if let TtlvValue::Enumeration(number) = self.value {
            Ok(number)
        } else {
            Err(self.invalid_field_error("an enumeration"))
        }
    }

    pub fn as_boolean(&self) -> Result<bool> {
        if let TtlvValue::Boolean(truth) = self.value { Ok(truth) } else { Err(self.invalid_field_error("a boolean")) }
    }

    pub fn as_text(&self) -> Result<&str> {
        if let TtlvValue::Text(text) = &self.value { Ok(text) } else { Err(self.invalid_field_error("a text string")) }
    }

    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        if let TtlvValue::Bytes(bytes) = &self.value {
            Ok(bytes.clone())
        } else {
            Err(self.invalid_field_error("a byte string"))
        }
    }

    pub fn invalid_field_error(&self, what: &str) -> KmipFailure {
        ResultReason::InvalidField.with_message(format!("{} must be {what}", self.tag))
    }

    /// Accepts only a structure whose fields are all in `known`. Ignoring an unknown field is unsafe: it could be a condition or a
    /// restriction.
    pub fn refuse_unknown_fields(&self, known: &[Tag]) -> Result<()> {
        let Some(unknown) = self.as_structure()?.fields().iter().find(|field| !known.contains(&field.tag)) else {
            return Ok(());
        };

        let advice = match unknown.tag {
            Tag::Attributes => "it belongs to KMIP 2, so set the client to KMIP 1.4",
            Tag::Name => "this server has no templates, so send an object's name as an Attribute",
            _ => "leave it out",
        };
        let message = format!("{} is not supported in this {}: {advice}", unknown.tag, self.tag);

        Err(ResultReason::FeatureNotSupported.with_message(message))
    }
}

/// Returns an item's tag, its type, and the length of its value in bytes.
pub fn parse_head(head: [u8; HEAD_BYTES]) -> (Tag, u8, usize) {
    let number = u64::from_be_bytes(head);
    (Tag((number >> 40) as u32), head[3], number as u32 as usize)
}

type DecodeResult<T> = std::result::Result<T, &'static str>;

fn decode_item(input: &mut &[u8], depth: usize, count: &mut usize) -> DecodeResult<TtlvItem> {
    const CUT_OFF: &str = "an item is longer than the structure that contains it";

    *count += 1;
    if depth > DEPTH_MAX || *count > ITEMS_MAX {
        return Err("a message may have up to 16 levels of nesting and up to 4,096 items");
    }

    let (head, rest) = input.split_first_chunk().ok_or(CUT_OFF)?;
    let (tag, kind, length) = parse_head(*head);
    let (mut bytes, rest) = rest.split_at_checked(length).ok_or(CUT_OFF)?;
    let (padding, rest) = rest.split_at_checked(length.next_multiple_of(8) - length).ok_or(CUT_OFF)?;
    if padding.iter().any(|byte| *byte != 0) {
        return Err("the padding of an item is not zero");
    }
    *input = rest;

    let value = match kind {
        item_type::STRUCTURE => {
            let mut fields = Vec::new();
            while !bytes.is_empty() {
                fields.push(decode_item(&mut bytes, depth + 1, count)?);
            }
            TtlvValue::Structure(fields)
        }
        item_type::INTEGER => TtlvValue::Integer(i32::from_be_bytes(to_array(bytes)?)),
        item_type::LONG_INTEGER => TtlvValue::LongInteger(i64::from_be_bytes(to_array(bytes)?)),
        item_type::BIG_INTEGER if padding.is_empty() => TtlvValue::BigInteger(bytes.into()),
        item_type::ENUMERATION => TtlvValue::Enumeration(u32::from_be_bytes(to_array(bytes)?)),
        item_type::BOOLEAN if u64::from_be_bytes(to_array(bytes)?) <= 1 => TtlvValue::Boolean(bytes[7] == 1),
        item_type::TEXT if length > TEXT_BYTES_MAX => return Err("a text string has more than 1,024 bytes"),
        item_type::TEXT => {
            TtlvValue::Text(std::str::from_utf8(bytes).map_err(|_| "a text string is not UTF-8")?.into())
        }
        item_type::BYTES => TtlvValue::Bytes(bytes.into()),
        item_type::DATE_TIME => TtlvValue::DateTime(i64::from_be_bytes(to_array(bytes)?)),
        item_type::INTERVAL => TtlvValue::Interval(u32::from_be_bytes(to_array(bytes)?)),
        _ => return Err("an item has an unknown type, or a value that its type does not allow"),
    };
    Ok(tag.with_value(value))
}

fn to_array<const N: usize>(bytes: &[u8]) -> DecodeResult<[u8; N]> {
    bytes.try_into().map_err(|_| "the length of an item does not match its type")
}
