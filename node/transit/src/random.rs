//! `random`: bytes from the node's generator.

use crate::fields::RequestFields;
use crate::reply::{RouteResult, TransitReply};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_server::{Session, call};
use data_encoding::{BASE64, Encoding, HEXLOWER};
use serde_json::json;

const BYTES_DEFAULT: u32 = 32;
/// Maximum number of random bytes per request, which is the same as in Vault.
const BYTES_MAX: usize = 128 << 10;

/// `path` is the part after `random`. It holds a source, a byte count, or both.
pub async fn generate(session: &Session, path: &[&str], fields: &mut RequestFields) -> RouteResult {
    let (source, bytes_in_path) = match *path {
        [bytes] if bytes.starts_with(|c: char| c.is_ascii_digit()) => (None, Some(bytes)),
        _ => (path.first().copied(), path.get(1).copied()),
    };

    let data = call!(session, GenerateRandomBytes, |service, ctx| {
        if !matches!(source, None | Some("platform" | "all" | "seal")) {
            return Err(BadField("source", "must be platform or all").into());
        }

        let (length_bytes, encoding) = parse_request(bytes_in_path, fields)?;
        let bytes = service.generate_random_bytes(ctx, length_bytes).await?;
        Ok(json!({ "random_bytes": encoding.encode(bytes.expose()) }))
    })?;

    // Vault reads the source only from the path. Without an HSM, Vault also serves the source `seal` from the platform's generator.
    let source_field = fields.take("source");
    let wants_other = source == Some("seal") || source_field.is_some_and(|one| one != "platform" && one != "all");
    let warning = wants_other.then(|| "the source was ignored: the bytes come from the node's generator".into());
    Ok(TransitReply::with_data(data).with_warning(warning))
}

fn parse_request(bytes_in_path: Option<&str>, fields: &mut RequestFields) -> Result<(usize, Encoding), InvalidRequest> {
    const BAD_BYTES: InvalidRequest = BadField("bytes", "must be from 1 to 131,072");

    let bytes_field = fields.take_number("bytes")?;
    let bytes_in_path = bytes_in_path.map(|bytes| bytes.parse().map_err(|_| BAD_BYTES)).transpose()?;
    let bytes = bytes_in_path.or(bytes_field).unwrap_or(BYTES_DEFAULT);

    let encoding = match fields.take_word("format")?.as_deref() {
        None | Some("base64") => BASE64,
        Some("hex") => HEXLOWER,
        Some(_) => return Err(BadField("format", "must be base64 or hex")),
    };
    Some((bytes as usize, encoding)).filter(|(bytes, _)| (1..=BYTES_MAX).contains(bytes)).ok_or(BAD_BYTES)
}
