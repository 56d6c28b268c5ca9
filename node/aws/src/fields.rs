//! The fields of a request's JSON body.

use crate::reply::ErrorCode::{SerializationException, UnsupportedOperationException};
use crate::reply::Refusal;
use claviger_core::keys::ciphertext::EncryptionContext;
use data_encoding::BASE64;
use serde_json::{Map, Value};
use std::ops::RangeInclusive;

const DEPTH_MAX: usize = 8;
/// Maximum size of a plaintext or a message, as in AWS.
pub const PLAINTEXT_BYTES_MAX: usize = 4_096;
/// Maximum size of a ciphertext, a signature or a MAC, as in AWS.
pub const CIPHERTEXT_BYTES_MAX: usize = 6_144;
/// Values shorter than this are never reported as undecoded Base64. The shortest MAC is 44 bytes long in Base64.
const UNDECODED_BYTES_MIN: usize = 40;
/// Fields of AWS KMS whose features Claviger lacks.
const UNSUPPORTED: [&str; 6] =
    ["DryRun", "XksKeyId", "DryRunModifiers", "Recipient", "CustomKeyStoreId", "ResourceOwners"];

/// The unread fields of a request. Reading a field removes it, so only unknown fields remain at the end.
pub struct RequestFields(Map<String, Value>);

impl RequestFields {
    pub fn parse(body: &[u8]) -> Result<RequestFields, Refusal> {
        let fields = serde_json::from_slice::<Map<String, Value>>(if body.is_empty() { b"{}" } else { body });
        match fields {
            Ok(fields) if fields.values().all(|value| fits_depth(value, DEPTH_MAX - 1)) => Ok(RequestFields(fields)),
            _ => Err(wrong_type("the body", "a JSON object in UTF-8, with up to 8 levels")),
        }
    }

    pub fn take(&mut self, name: &str) -> Option<Value> {
        self.0.remove(name).filter(|value| !value.is_null())
    }

    pub fn take_text(&mut self, name: &str) -> Result<Option<String>, Refusal> {
        match self.take(name) {
            None => Ok(None),
            Some(Value::String(text)) => Ok(Some(text)),
            Some(_) => Err(wrong_type(name, "a string")),
        }
    }

    pub fn take_required_text(&mut self, name: &str) -> Result<String, Refusal> {
        self.take_text(name)?.ok_or_else(|| Refusal::invalid_field(name, "is missing"))
    }

    pub fn take_bool(&mut self, name: &str) -> Result<bool, Refusal> {
        self.take(name).map_or(Ok(false), |value| value.as_bool().ok_or_else(|| wrong_type(name, "true or false")))
    }

    pub fn take_required_bytes(&mut self, name: &str, bytes_max: usize) -> Result<Vec<u8>, Refusal> {
        let bytes = BASE64.decode(self.take_required_text(name)?.as_bytes()).map_err(|_| wrong_type(name, "base64"))?;
        if !(1..=bytes_max).contains(&bytes.len()) {
            return Err(Refusal::invalid_field(name, &format!("must have 1 to {bytes_max} bytes")));
        }
        Ok(bytes)
    }

    pub fn take_number(&mut self, name: &str, allowed: RangeInclusive<usize>) -> Result<Option<usize>, Refusal> {
        let Some(value) = self.take(name) else { return Ok(None) };
        match usize::try_from(value.as_i64().ok_or_else(|| wrong_type(name, "a whole number"))?) {
            Ok(number) if allowed.contains(&number) => Ok(Some(number)),
            _ => Err(Refusal::invalid_field(name, &format!("must be from {} to {}", allowed.start(), allowed.end()))),
        }
    }

    /// Takes an encryption context. The pairs are copied unchanged, so the same context also decrypts the ciphertext through other
    /// APIs.
    pub fn take_context(&mut self, name: &str) -> Result<EncryptionContext, Refusal> {
        let Some(value) = self.take(name) else { return Ok(EncryptionContext::empty()) };
        let pairs: Option<Vec<(&String, &str)>> =
            value.as_object().and_then(|map| map.iter().map(|(name, value)| Some((name, value.as_str()?))).collect());
        EncryptionContext::new(&pairs.ok_or_else(|| wrong_type(name, "an object of strings"))?)
            .map_err(|error| Refusal::invalid_field(name, &format!("is too large: {error}")))
    }

    /// Rejects any field that was not read. An SDK sends only the fields that its caller has set, so an unknown field could be a
    /// restriction that the caller relies on. Grant tokens are safe to ignore, because they could only add rights.
    pub fn refuse_remaining(self) -> Result<(), Refusal> {
        let is_harmless = |name: &str, value: &Value| {
            value.is_null() || name == "GrantTokens" || (name == "DryRun" && *value == Value::Bool(false))
        };
        match self.0.iter().find(|(name, value)| !is_harmless(name, value)) {
            None => Ok(()),
            Some((name, _)) if UNSUPPORTED.contains(&name.as_str()) => {
                Err(Refusal::new(UnsupportedOperationException, format!("{name} is not supported")))
            }
            Some((name, _)) => Err(Refusal::invalid_field(printable_field_name(name), "is unknown to this operation")),
        }
    }
}

/// Returns an error message if a ciphertext, signature or MAC looks like Base64 text. A real value contains many random bytes, so
/// it does not look like text. A value that does was most likely not decoded by the client.
pub fn describe_undecoded_value(field: &str, value: &[u8]) -> Option<String> {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=-_\" \r\n".contains(byte);
    (value.len() >= UNDECODED_BYTES_MIN && value.iter().all(is_base64)).then(|| {
        format!(
            "{field} is still Base64 text: decode it first, for example with `base64 -d`. SDKs and `fileb://` take the raw bytes, \
             and encode them for the request"
        )
    })
}

/// Returns `name` only if it looks like a field name. Other text may be a misplaced secret, so errors must not repeat it.
pub fn printable_field_name(name: &str) -> &str {
    let looks_like_name = (1..=32).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphabetic());
    if looks_like_name { name } else { "a field" }
}

pub fn wrong_type(name: &str, wanted: &str) -> Refusal {
    Refusal::new(SerializationException, format!("{name} must be {wanted}"))
}

fn fits_depth(value: &Value, levels: usize) -> bool {
    match value {
        Value::Array(items) => levels > 0 && items.iter().all(|item| fits_depth(item, levels - 1)),
        Value::Object(fields) => levels > 0 && fields.values().all(|field| fits_depth(field, levels - 1)),
        _ => true,
    }
}
