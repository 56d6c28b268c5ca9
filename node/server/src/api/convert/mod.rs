//! Converts protobuf messages to our types, and back. Requests are checked completely here.

mod annotations;
mod approvals;
mod audit;
mod cluster;
mod credentials;
mod crypto;
mod data_keys;
mod grants;
mod key_policy;
mod key_versions;
mod keys;
mod objects;
mod resharing;
mod roles;
mod seal;
mod security_keys;
mod shares;
mod signatures;
mod tenants;

pub(super) use annotations::*;
pub(super) use approvals::*;
pub(super) use audit::*;
pub(super) use cluster::*;
pub(super) use credentials::*;
pub(super) use crypto::*;
pub(super) use data_keys::*;
pub(super) use grants::*;
pub(super) use key_policy::*;
pub(super) use key_versions::*;
pub(super) use keys::*;
pub(super) use objects::*;
pub(super) use resharing::*;
pub(super) use roles::*;
pub(super) use seal::*;
pub(super) use security_keys::*;
pub(super) use shares::*;
pub(super) use signatures::*;
pub(super) use tenants::*;

use crate::service::{OptionalIdempotencyKey, ReadOptions};
use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::decide::IdempotencyKey;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::ciphertext::{CONTEXT_PAIRS_MAX, EncryptionContext};
use claviger_core::keys::key::{LABELS_MAX, Labels};
use claviger_core::name::{BadName, KeyName, RequestId, Revision};
use claviger_core::time::UnixMs;
use claviger_ledger::ClusterProof;
use claviger_proto::v1;
use prost::Message;
use std::collections::BTreeMap;
use std::str::FromStr;

/// A proof of the current cluster config and member list, for clients that know the cluster's lineage.
fn proof_to_proto(proof: &ClusterProof) -> v1::ClusterProof {
    v1::ClusterProof {
        founding: proof.signed_genesis.to_bytes().into(),
        links: proof.configs.iter().map(|signed_config| signed_config.to_bytes().into()).collect(),
        roster: proof.member_list.to_bytes().into(),
        audit_heads: proof.audit_heads.iter().map(|head| head.to_bytes().into()).collect(),
    }
}

type ConvertResult<T> = Result<T, Error>;

/// Rows per page of a list, if the caller gives no page size.
const PAGE_ROWS_DEFAULT: u32 = 100;
/// Maximum number of rows per page of a list.
const PAGE_ROWS_MAX: u32 = 256;
const BAD_PAGE_TOKEN: &str = "page_token is not valid; send the token from the previous page unchanged";

fn bad_request(sentence: &'static str) -> Error {
    Error::InvalidRequest(InvalidRequest::BadRequest(sentence))
}

fn parse_fixed_length_bytes<const N: usize>(bytes: &[u8], sentence: &'static str) -> ConvertResult<[u8; N]> {
    bytes.try_into().map_err(|_| bad_request(sentence))
}

/// Returns None for the first page, which has no token.
fn parse_page_token<const N: usize>(token: &[u8]) -> ConvertResult<Option<[u8; N]>> {
    if token.is_empty() {
        return Ok(None);
    }
    parse_fixed_length_bytes(token, BAD_PAGE_TOKEN).map(Some)
}

/// Like [`parse_page_token`], but parses a token that holds an encoded cursor.
fn parse_page_cursor<T: Canonical>(token: &[u8]) -> ConvertResult<Option<T>> {
    if token.is_empty() {
        return Ok(None);
    }
    T::from_bytes(token).map(Some).map_err(|_| bad_request(BAD_PAGE_TOKEN))
}

/// Parses a name. The error names `field`.
fn parse_name<T: FromStr<Err = BadName>>(field: &'static str, name: &str) -> ConvertResult<T> {
    name.parse::<T>().map_err(|error| InvalidRequest::BadNameIn(field, error).into())
}

fn parse_optional_name<T: FromStr<Err = BadName>>(field: &'static str, name: &str) -> ConvertResult<Option<T>> {
    if name.is_empty() { Ok(None) } else { parse_name(field, name).map(Some) }
}

fn parse_key_name(name: &str) -> ConvertResult<KeyName> {
    parse_name("name", name)
}

/// Parses the key names of many items. Most items repeat the previous name, so the parser reuses that name instead of allocating it
/// again.
#[derive(Default)]
pub(in crate::api) struct KeyNameParser {
    last: Option<KeyName>,
}

impl KeyNameParser {
    fn parse(&mut self, name: &str) -> ConvertResult<KeyName> {
        if let Some(last) = self.last.as_ref().filter(|last| last.equals_text(name)) {
            return Ok(last.clone());
        }
        Ok(self.last.insert(parse_key_name(name)?).clone())
    }
}

fn parse_read_options(read: Option<v1::ReadOptions>) -> ReadOptions {
    read.map_or_else(ReadOptions::default, |r| ReadOptions {
        min_revision: Revision(r.min_revision),
        allow_stale_ms: r.allow_stale_ms,
    })
}

/// Takes the request ID out of the request, and makes an idempotency key from the ID and the encoded rest of the
/// request. Equal requests always have the same encoding: known fields are written in a fixed order.
fn take_idempotency_key<M: Message>(
    req: &mut M,
    id: impl Fn(&mut M) -> &mut Bytes,
) -> ConvertResult<OptionalIdempotencyKey> {
    let id = std::mem::take(id(req));
    if id.is_empty() {
        return Ok(None);
    }

    let id = RequestId(parse_fixed_length_bytes(&id, "request_id must have 16 bytes, or be empty")?);
    Ok(Some(IdempotencyKey::new(id, &req.encode_to_vec())))
}

fn parse_labels(given: BTreeMap<String, String>) -> ConvertResult<Labels> {
    if given.len() > LABELS_MAX {
        return Err(InvalidRequest::TooManyInRequest("there are too many labels; a key can have up to 32").into());
    }
    given.iter().map(|(name, value)| Ok((parse_name("labels", name)?, parse_name("labels", value)?))).collect()
}

fn parse_encryption_context(pairs: &[v1::ContextPair]) -> ConvertResult<EncryptionContext> {
    if pairs.len() > CONTEXT_PAIRS_MAX {
        return Err(InvalidRequest::TooManyInRequest("there are too many context pairs; send up to 64").into());
    }
    let pairs: Vec<_> = pairs.iter().map(|p| (p.name.as_str(), p.value.as_str())).collect();
    EncryptionContext::new(&pairs).map_err(|error| bad_request(error.message()))
}

fn parse_page_size(page_size: u32) -> ConvertResult<usize> {
    match page_size {
        0 => Ok(PAGE_ROWS_DEFAULT as usize),
        1..=PAGE_ROWS_MAX => Ok(page_size as usize),
        _ => Err(bad_request("page_size is too large; ask for up to 256 entries")),
    }
}

fn bad_field(field: &'static str, reason: &'static str) -> Error {
    InvalidRequest::BadField(field, reason).into()
}

fn parse_bounded_bytes(field: &'static str, bytes: Bytes, bytes_max: usize) -> ConvertResult<Vec<u8>> {
    if bytes.len() <= bytes_max { Ok(bytes.into()) } else { Err(InvalidRequest::FieldTooLong(field, bytes_max).into()) }
}

/// Converts a duration to milliseconds. Rounds up, so that a nonzero duration never becomes 0.
fn parse_duration_ms(field: &'static str, given: Option<prost_types::Duration>) -> ConvertResult<Option<u64>> {
    let ms = |given: prost_types::Duration| {
        let seconds = u64::try_from(given.seconds).ok()?;
        let nanos = u64::try_from(given.nanos).ok()?;
        Some(seconds.saturating_mul(1_000).saturating_add(nanos.div_ceil(1_000_000)))
    };
    given.map(|given| ms(given).ok_or(bad_field(field, "must not be negative"))).transpose()
}

/// Returns None for 0.
fn duration_to_proto(ms: u64) -> Option<prost_types::Duration> {
    std::time::Duration::from_millis(ms).try_into().ok().filter(|_| ms > 0)
}

fn timestamp_to_proto(at: UnixMs) -> prost_types::Timestamp {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(at.0 % 1_000 * 1_000_000).unwrap_or(0);
    prost_types::Timestamp { seconds, nanos }
}

/// For requests without fields.
pub(super) fn parse_empty<T>(_: T) -> ConvertResult<()> {
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_name_parser_shares_a_repeated_name_and_parses_a_new_one() {
        let mut names = KeyNameParser::default();
        for name in ["tenants/a/keys/b", "tenants/a/keys/b", "tenants/a/keys/c", "tenants/a/keys/b"] {
            assert_eq!(names.parse(name).unwrap().to_string(), name);
        }
        assert!(names.parse("tenants/a/keys/").is_err() && names.parse("").is_err());
        let again = names.parse("tenants/a/keys/b").unwrap();
        assert!(std::ptr::eq(again.key.as_str(), names.parse("tenants/a/keys/b").unwrap().key.as_str()));
    }
}
