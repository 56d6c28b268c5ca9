//! The fields of a request's JSON body or query. Numbers and booleans may be strings, because the `vault` and `bao` commands send
//! them as strings.

use claviger_core::error::InvalidRequest::{self, BadField, BadRequest, FieldTooLong, TooManyInRequest};
use data_encoding::{BASE64_MIME_PERMISSIVE, BASE64_NOPAD};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

const DEPTH_MAX: usize = 8;
const VALUES_MAX: usize = 300_000;
const WORD_BYTES_MAX: usize = 64;
const BATCH_ITEMS_MAX: usize = 50_000;

/// A request within both of these limits needs so little memory that its memory is not counted.
const UNCOUNTED_CONTAINERS_MAX: usize = 1_024;
const UNCOUNTED_VALUES_MAX: usize = 16_384;
/// Estimated memory for one item and its result. It covers two B-tree nodes and an error message.
const CONTAINER_BYTES: usize = 1_536;
const VALUE_BYTES: usize = 128;

type FieldResult<T> = Result<T, InvalidRequest>;

/// The unread fields of a request. Reading a field removes it, so only unknown fields remain at the end.
#[derive(Clone, Default)]
pub struct RequestFields(Map<String, Value>);

impl RequestFields {
    pub fn parse(body: &[u8]) -> FieldResult<RequestFields> {
        // Files that Windows has saved begin with a byte order mark.
        let body = body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(body).trim_ascii();
        check_json_limits(body)?;

        match serde_json::from_slice::<Option<_>>(body) {
            Ok(fields) => Ok(RequestFields(fields.unwrap_or_default())),
            Err(_) if body.is_empty() => Ok(RequestFields::default()),
            Err(_) => Err(BadRequest("the body must be a JSON object in UTF-8")),
        }
    }

    pub fn from_query(query: &str) -> RequestFields {
        RequestFields(
            form_urlencoded::parse(query.as_bytes()).map(|(name, value)| (name.into(), value.into())).collect(),
        )
    }

    pub fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name).filter(|value| !value.is_null())
    }

    /// True if no field is left to read.
    pub fn is_empty(&self) -> bool {
        self.0.values().all(Value::is_null)
    }

    /// Returns true if the field is absent, or is the base64 encoding of zero bytes. Does not remove the field.
    pub fn is_absent_or_empty(&self, name: &str) -> bool {
        self.0
            .get(name)
            .is_none_or(|value| value.is_null() || value.as_str().is_some_and(|text| text.trim_ascii().is_empty()))
    }

    /// Returns true if the field is set to true. Does not remove the field.
    pub fn is_true(&self, name: &str) -> bool {
        match self.0.get(name) {
            Some(Value::String(text)) => parse_bool(text) == Some(true),
            Some(value) => *value == true || *value == 1,
            None => false,
        }
    }

    /// Returns None if the field is absent or malformed. Does not remove the field.
    pub fn peek_number(&self, name: &str) -> Option<u32> {
        match self.0.get(name)? {
            Value::String(text) => text.parse().ok(),
            value => value.as_u64()?.try_into().ok(),
        }
    }

    /// Converts these fields as Vault does: null becomes the empty string, and a number becomes its digits, which may be valid base64.
    pub fn convert_to_text(&mut self, names: &[&str]) {
        for (_, value) in self.0.iter_mut().filter(|(name, _)| names.contains(&name.as_str())) {
            if value.is_null() {
                *value = "".into();
            } else if value.is_u64() && value.to_string().len().is_multiple_of(4) {
                *value = value.to_string().into();
            }
        }
    }

    pub fn take_text(&mut self, name: &'static str) -> FieldResult<Option<String>> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(BadField(name, "must be a string")),
        }
    }

    pub fn take_base64(&mut self, name: &'static str, bytes_max: usize) -> FieldResult<Option<Vec<u8>>> {
        self.take_text(name)?.map(|text| decode_base64(name, &text, bytes_max)).transpose()
    }

    fn take_and_parse_scalar<T>(
        &mut self,
        name: &'static str,
        wanted: &'static str,
        read: impl Fn(&str) -> Option<T>,
    ) -> FieldResult<Option<T>> {
        let text = self.take(name).map(|value| value.as_str().map_or_else(|| value.to_string(), String::from));
        text.filter(|text| !text.is_empty()).map(|text| read(&text).ok_or(BadField(name, wanted))).transpose()
    }

    /// Returns a string or number field as a string, or None if the field is empty.
    pub fn take_word(&mut self, name: &'static str) -> FieldResult<Option<String>> {
        self.take_and_parse_scalar(name, "must be a short string", |text| {
            (text.len() <= WORD_BYTES_MAX).then(|| text.into())
        })
    }

    pub fn take_number(&mut self, name: &'static str) -> FieldResult<Option<u32>> {
        self.take_and_parse_scalar(name, "must be a whole number of 0 or more", |text| {
            if text == "false" { Some(0) } else { text.parse().ok() }
        })
    }

    pub fn take_bool(&mut self, name: &'static str) -> FieldResult<Option<bool>> {
        self.take_and_parse_scalar(name, "must be true or false", parse_bool)
    }

    /// Returns the maximum number of items to list. As in OpenBao, 0 or less means no limit.
    pub fn take_limit(&mut self) -> FieldResult<usize> {
        let limit = self.take_and_parse_scalar("limit", "must be a whole number", |text| text.parse::<isize>().ok())?;
        Ok(limit.filter(|limit| *limit > 0).map_or(usize::MAX, isize::unsigned_abs))
    }

    /// Takes a duration, given in seconds or as a text such as `720h`, and returns it in milliseconds.
    pub fn take_duration_ms(&mut self, name: &'static str) -> FieldResult<Option<u64>> {
        self.take_and_parse_scalar(name, "must be seconds, or a time such as 720h or 30d", parse_duration_ms)
    }

    /// Rejects these unsupported fields unless they are false, 0 or empty. Clients send such values even if they do not use the feature.
    pub fn refuse_unsupported_if_set(&mut self, names: &[&'static str]) -> FieldResult<()> {
        let is_off = |text: &str| parse_bool(text).filter(|is_on| !is_on);
        for name in names {
            self.take_and_parse_scalar(name, "is not supported", is_off)?;
        }
        Ok(())
    }

    /// Applies a top-level `key_version` to each batch item that has no version of its own.
    pub fn move_version_into(&mut self, items: &mut [RequestFields]) -> FieldResult<()> {
        let Some(version) = self.take_number("key_version")? else { return Ok(()) };

        for item in items {
            let own = item.take("key_version").filter(|own| *own != 0);
            item.0.insert("key_version".into(), own.unwrap_or(version.into()));
        }
        Ok(())
    }

    pub fn take_batch_input(&mut self) -> FieldResult<Option<Vec<RequestFields>>> {
        const BAD: InvalidRequest = BadField("batch_input", "must be a list of 1 to 50,000 objects");
        let item = |item| match item {
            Value::Object(fields) => Ok(RequestFields(fields)),
            // Go's decoder reads null as an item without fields.
            Value::Null => Ok(RequestFields::default()),
            _ => Err(BAD),
        };

        match self.take("batch_input") {
            None => Ok(None),
            Some(Value::Array(items)) if (1..=BATCH_ITEMS_MAX).contains(&items.len()) => {
                items.into_iter().map(item).collect::<FieldResult<_>>().map(Some)
            }
            Some(_) => Err(BAD),
        }
    }
}

/// Returns a warning that lists the fields that were not read, if there are any. The warning begins with `what`.
pub fn ignored_fields_warning<'a>(what: &str, all: impl IntoIterator<Item = &'a RequestFields>) -> Option<String> {
    let given = all.into_iter().flat_map(|fields| &fields.0).filter(|(_, value)| !value.is_null());
    let names: BTreeSet<&str> = given.map(|(name, _)| if looks_like_field_name(name) { name } else { "?" }).collect();
    let names: Vec<&str> = names.into_iter().take(16).collect();
    (!names.is_empty()).then(|| format!("{what} were ignored: {}", names.join(", ")))
}

/// Text that does not look like a field name may be a misplaced secret, so responses must not repeat it.
fn looks_like_field_name(name: &str) -> bool {
    let is_snake_case = name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_');
    let letters = name.replace(['_', '-', ' '], "").to_ascii_lowercase();
    name.len() <= 32 && (is_snake_case || ["context", "associateddata", "additionaldata", "aad"].contains(&&*letters))
}

/// Parses a duration, given in seconds or as a text such as `720h`, into milliseconds.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    match text.parse::<u64>() {
        Ok(seconds) => seconds.checked_mul(1_000),
        Err(_) => humantime::parse_duration(text).ok()?.as_millis().try_into().ok(),
    }
}

/// Accepts the same spellings as Go's `strconv.ParseBool`.
fn parse_bool(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "1" | "t" | "true" => Some(true),
        "0" | "f" | "false" => Some(false),
        _ => None,
    }
}

/// Decodes base64. Accepts missing padding, and the line breaks that the `base64` command writes. Rejects the URL-safe alphabet,
/// because a password that the caller forgot to encode could then pass as base64, and would come back changed.
pub fn decode_base64(name: &'static str, text: &str, bytes_max: usize) -> FieldResult<Vec<u8>> {
    let too_long = FieldTooLong(name, bytes_max);
    if text.len() > 2 * bytes_max {
        return Err(too_long);
    }

    let text: Vec<u8> = text.bytes().filter(|byte| !b"\r\n".contains(byte)).collect();
    // If the text is padded, ignore the unused bits of its last character, as Go does. If it is not padded, require those bits to be
    // 0. Otherwise `user12` and `user13` would decode to the same context.
    let encoding = if text.contains(&b'=') { &BASE64_MIME_PERMISSIVE } else { &BASE64_NOPAD };
    let bytes = encoding.decode(&text).map_err(|_| BadField(name, "must be base64"))?;
    if bytes.len() <= bytes_max { Ok(bytes) } else { Err(too_long) }
}

/// Estimates the bytes needed to parse and answer `body`, not counting its strings. Returns 0 except for long batches.
pub fn estimate_working_bytes(body: &[u8]) -> usize {
    // A body this short cannot exceed the limits, because each value takes at least one byte plus a comma.
    if body.len() <= 2 * UNCOUNTED_CONTAINERS_MAX {
        return 0;
    }

    match check_json_limits(body) {
        Ok(size) if size.containers > UNCOUNTED_CONTAINERS_MAX || size.values > UNCOUNTED_VALUES_MAX => {
            size.containers * CONTAINER_BYTES + size.values * VALUE_BYTES
        }
        Ok(_) | Err(_) => 0,
    }
}

#[derive(Default)]
struct JsonSize {
    /// Number of JSON objects and lists.
    containers: usize,
    values: usize,
}

/// Checks depth and number of values before the parser allocates.
fn check_json_limits(body: &[u8]) -> FieldResult<JsonSize> {
    let mut size = JsonSize::default();
    let mut bytes = body.iter();
    let mut in_text = false;
    let mut depth = 0_usize;

    while let Some(byte) = bytes.next() {
        match (in_text, byte) {
            (_, b'"') => in_text = !in_text,
            (true, b'\\') => _ = bytes.next(),
            (false, b'[' | b'{') => {
                depth += 1;
                size.containers += 1;
                size.values += 1;
            }
            (false, b']' | b'}') => depth = depth.saturating_sub(1),
            (false, b',') => size.values += 1,
            _ => continue,
        }

        // The body and `batch_input` are containers too.
        if depth > DEPTH_MAX || size.values > VALUES_MAX || size.containers > BATCH_ITEMS_MAX + 2 {
            return Err(TooManyInRequest(
                "the JSON is too large; it can have up to 8 levels, 300,000 values, and 50,000 items in batch_input",
            ));
        }
    }
    Ok(size)
}
