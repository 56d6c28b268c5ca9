//! `random`: bytes from the node's generator.

use crate::fields::RequestFields;
use crate::reply::{RouteResult, TransitReply};
use claviger_core::error::InvalidRequest::{self, BadField};
use claviger_server::service::RANDOM_BYTES_MAX;
use claviger_server::{Session, call};
use data_encoding::{BASE64, Encoding, HEXLOWER};
use serde_json::json;

const BYTES_DEFAULT: u32 = 32;

/// `path`: what follows `random`: a source, a number of bytes, or both.
pub async fn generate(session: &Session, path: &[&str], fields: &mut RequestFields) -> RouteResult {
    Ok(TransitReply::with_data(call!(session, GenerateRandomBytes, |service, ctx| {
        let (length_bytes, encoding) = parse_request(path, fields)?;
        let bytes = service.generate_random_bytes(ctx, length_bytes).await?;
        Ok(json!({ "random_bytes": encoding.encode(bytes.expose()) }))
    })?))
}

fn parse_request(path: &[&str], fields: &mut RequestFields) -> Result<(usize, Encoding), InvalidRequest> {
    const BAD_BYTES: InvalidRequest = BadField("bytes", "must be from 1 to 1,024");
    let (source, bytes) = match *path {
        [bytes] if bytes.starts_with(|c: char| c.is_ascii_digit()) => (None, Some(bytes)),
        _ => (path.first().copied(), path.get(1).copied()),
    };
    let (source_field, bytes_field) = (fields.take_word("source")?, fields.take_number("bytes")?);
    // In Vault, `all` mixes the sources that there are, and `seal` needs an HSM.
    if !matches!(source.or(source_field.as_deref()), None | Some("platform" | "all")) {
        return Err(BadField("source", "must be platform or all"));
    }
    let bytes =
        bytes.map(|bytes| bytes.parse().map_err(|_| BAD_BYTES)).transpose()?.or(bytes_field).unwrap_or(BYTES_DEFAULT);
    let encoding = match fields.take_word("format")?.as_deref() {
        None | Some("base64") => BASE64,
        Some("hex") => HEXLOWER,
        Some(_) => return Err(BadField("format", "must be base64 or hex")),
    };
    Some((bytes as usize, encoding)).filter(|(bytes, _)| (1..=RANDOM_BYTES_MAX).contains(bytes)).ok_or(BAD_BYTES)
}
