//! Converts protobuf messages to our types, and back. Requests are checked completely here.

mod approvals;
mod audit;
mod cluster;
mod crypto;
mod data_keys;
mod key_versions;
mod keys;
mod objects;
mod rehearsal;
mod resharing;
mod roles;
mod seal;
mod security_keys;
mod signatures;
mod tenants;

pub(super) use approvals::*;
pub(super) use audit::*;
pub(super) use cluster::*;
pub(super) use crypto::*;
pub(super) use data_keys::*;
pub(super) use key_versions::*;
pub(super) use keys::*;
pub(super) use objects::*;
pub(super) use rehearsal::*;
pub(super) use resharing::*;
pub(super) use roles::*;
pub(super) use seal::*;
pub(super) use security_keys::*;
pub(super) use signatures::*;
pub(super) use tenants::*;

use crate::service::{ReadOptions, RequestStamp};
use bytes::Bytes;
use claviger_core::ciphertext::{CONTEXT_PAIRS_MAX, Context};
use claviger_core::codec::Canonical;
use claviger_core::decide::IdempotencyKey;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::key::{LABELS_MAX, Labels};
use claviger_core::name::{BadName, KeyName, RequestId};
use claviger_core::time::UnixMs;
use claviger_ledger::Proof;
use claviger_proto::v1;
use prost::Message;
use std::collections::BTreeMap;
use std::str::FromStr;

/// A proof of the current cluster config and member list, for clients that know the cluster's lineage.
fn proof_out(proof: &Proof) -> v1::ClusterProof {
    v1::ClusterProof {
        founding: proof.founding.to_bytes().into(),
        links: proof.links.iter().map(|link| link.to_bytes().into()).collect(),
        roster: proof.roster.to_bytes().into(),
        audit_heads: proof.audit_heads.iter().map(|head| head.to_bytes().into()).collect(),
    }
}

type Parsed<T> = Result<T, Error>;

/// Rows of one page of a list, if the caller gives no page size.
const PAGE_ROWS: u32 = 100;
/// Rows of one page of a list, at most.
const PAGE_ROWS_MAX: u32 = 256;

fn wanted(what: &'static str) -> Error {
    Error::InvalidRequest(InvalidRequest::BadRequest(what))
}

fn array<const N: usize>(bytes: &[u8], what: &'static str) -> Parsed<[u8; N]> {
    bytes.try_into().map_err(|_| wanted(what))
}

/// Parses a name. The error names `field`.
fn named<T: FromStr<Err = BadName>>(field: &'static str, name: &str) -> Parsed<T> {
    name.parse::<T>().map_err(|bad| InvalidRequest::BadNameIn(field, bad).into())
}

fn key_name(name: &str) -> Parsed<KeyName> {
    named("name", name)
}

/// Parses the key names of many items. Most items repeat the previous name, which is then shared and not allocated
/// again.
#[derive(Default)]
pub(in crate::api) struct Names {
    last: Option<KeyName>,
}

impl Names {
    fn read(&mut self, name: &str) -> Parsed<KeyName> {
        if let Some(last) = self.last.as_ref().filter(|last| last.is_written(name)) {
            return Ok(last.clone());
        }
        Ok(self.last.insert(key_name(name)?).clone())
    }
}

fn read(read: Option<v1::ReadOptions>) -> ReadOptions {
    read.map_or_else(ReadOptions::default, |r| ReadOptions {
        min_revision: r.min_revision,
        allow_stale_ms: r.allow_stale_ms,
    })
}

/// Takes the request ID out of the request, and makes an idempotency key from the ID and the encoded rest of the
/// request. Equal requests always have the same encoding: known fields are written in a fixed order.
fn stamp<M: Message>(req: &mut M, id: impl Fn(&mut M) -> &mut Bytes) -> Parsed<RequestStamp> {
    let id = std::mem::take(id(req));
    if id.is_empty() {
        return Ok(None);
    }
    let id = RequestId(array(&id, "a request id of 16 bytes, or none")?);
    Ok(Some(IdempotencyKey::new(id, &req.encode_to_vec())))
}

fn labels(given: BTreeMap<String, String>) -> Parsed<Labels> {
    if given.len() > LABELS_MAX {
        return Err(InvalidRequest::TooManyInRequest("labels: 32 at most").into());
    }
    given.iter().map(|(name, value)| Ok((named("labels", name)?, named("labels", value)?))).collect()
}

fn context(pairs: &[v1::ContextPair]) -> Parsed<Context> {
    if pairs.len() > CONTEXT_PAIRS_MAX {
        return Err(InvalidRequest::TooManyInRequest("context pairs: 64 at most").into());
    }
    let pairs: Vec<_> = pairs.iter().map(|p| (p.name.as_str(), p.value.as_str())).collect();
    Context::new(&pairs).map_err(|_| wanted("a context of at most 64 pairs and 8 KiB, each name once"))
}

fn rows(asked: u32) -> Parsed<usize> {
    match asked {
        0 => Ok(PAGE_ROWS as usize),
        1..=PAGE_ROWS_MAX => Ok(asked as usize),
        _ => Err(wanted("a page of at most 256")),
    }
}

fn bad_field(field: &'static str, why: &'static str) -> Error {
    InvalidRequest::BadField(field, why).into()
}

fn bounded(field: &'static str, bytes: Bytes, bytes_max: usize) -> Parsed<Vec<u8>> {
    if bytes.len() <= bytes_max { Ok(bytes.into()) } else { Err(InvalidRequest::FieldTooLong(field, bytes_max).into()) }
}

/// Rounds up, so that only 0 becomes 0.
fn milliseconds(field: &'static str, given: Option<prost_types::Duration>) -> Parsed<Option<u64>> {
    let ms = |given: prost_types::Duration| {
        let (seconds, nanos) = (u64::try_from(given.seconds).ok()?, u64::try_from(given.nanos).ok()?);
        Some(seconds.saturating_mul(1_000).saturating_add(nanos.div_ceil(1_000_000)))
    };
    given.map(|given| ms(given).ok_or(bad_field(field, "must not be negative"))).transpose()
}

/// None for 0.
fn duration(ms: u64) -> Option<prost_types::Duration> {
    std::time::Duration::from_millis(ms).try_into().ok().filter(|_| ms > 0)
}

fn timestamp(at: UnixMs) -> prost_types::Timestamp {
    let seconds = i64::try_from(at.0 / 1_000).unwrap_or(i64::MAX);
    let nanos = i32::try_from(at.0 % 1_000 * 1_000_000).unwrap_or(0);
    prost_types::Timestamp { seconds, nanos }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_that_comes_again_is_shared_and_another_is_itself() {
        let mut names = Names::default();
        for name in ["tenants/a/keys/b", "tenants/a/keys/b", "tenants/a/keys/c", "tenants/a/keys/b"] {
            assert_eq!(names.read(name).unwrap().to_string(), name);
        }
        assert!(names.read("tenants/a/keys/").is_err() && names.read("").is_err());
        let again = names.read("tenants/a/keys/b").unwrap();
        assert!(std::ptr::eq(again.key.as_str(), names.read("tenants/a/keys/b").unwrap().key.as_str()));
    }
}
