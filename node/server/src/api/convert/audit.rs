//! Audit records, and searches for them.

use super::{ConvertResult, bad_request, parse_name, timestamp_to_proto};
use crate::audit::{NamedRecord, SearchProgress, SearchRequest, TailRequest, audit_subject_texts_of_key};
use claviger_core::audit::{AuditLogPosition, RecordFilter, ResourceTag};
use claviger_core::codec::Canonical;
use claviger_core::name::{Digest, Identity};
use claviger_core::object::ObjectPath;
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use claviger_proto::v1;

pub(in crate::api) fn parse_tail_audit(req: v1::TailAuditRequest) -> ConvertResult<TailRequest> {
    match (req.search, req.last) {
        (Some(_), _) if req.last > 0 || req.follow => Err(bad_request("either a search or the last records")),
        (Some(search), _) => parse_audit_search(search).map(|req| TailRequest::Search(Box::new(req))),
        (None, last @ 0..=1_000) => Ok(TailRequest::Last { last: last as usize, follow: req.follow }),
        (None, _) => Err(bad_request("at most the last 1,000 records")),
    }
}

fn parse_audit_search(req: v1::AuditSearch) -> ConvertResult<SearchRequest> {
    let subjects = match (req.key.as_str(), req.role.as_str()) {
        ("", "") => Vec::new(),
        (object, "") if object.parse::<ObjectPath>().is_ok() => vec![object.to_owned()],
        (key, "") => audit_subject_texts_of_key(&parse_name("search.key", key)?),
        ("", role) => vec![parse_name::<Identity>("search.role", role)?.to_string()],
        (_, _) => return Err(bad_request("a key or an identity: not both")),
    };
    let operation = |name: &String| {
        let known = Operation::ALL.iter().find(|operation| operation.as_str() == name);
        known.copied().ok_or(bad_request("operations that this release knows, as Encrypt"))
    };
    // A search for Sign also finds SignVersion. The server adds it, because the command line must not send SignVersion
    // to a node of 0.2.0.
    let sign_version =
        req.operations.iter().any(|name| name == Operation::Sign.as_str()).then_some(Ok(Operation::SignVersion));
    let filter = RecordFilter {
        since: req.since.as_ref().map(parse_timestamp).transpose()?,
        until: req.until.as_ref().map(parse_timestamp).transpose()?,
        tags: None,
        caller: if req.caller.is_empty() { None } else { Some(parse_name("search.caller", &req.caller)?) },
        operations: req.operations.iter().map(operation).chain(sign_version).collect::<ConvertResult<_>>()?,
        refused: req.refused,
    };
    let cursor = match req.page_token.is_empty() {
        true => None,
        false => Some(
            Canonical::from_bytes(&req.page_token).map_err(|_| bad_request("the page token of the answer before"))?,
        ),
    };
    Ok(SearchRequest { filter, subjects, cursor })
}

fn parse_timestamp(time: &prost_types::Timestamp) -> ConvertResult<UnixMs> {
    let (seconds, nanos) = (u64::try_from(time.seconds).ok(), u64::try_from(time.nanos).ok());
    let ms = seconds.zip(nanos).and_then(|(s, n)| s.checked_mul(1_000)?.checked_add(n / 1_000_000));
    ms.map(UnixMs).ok_or(bad_request("times after 1970"))
}

pub(in crate::api) fn audit_record_response(
    NamedRecord { record, resource, destination }: NamedRecord,
) -> v1::TailAuditResponse {
    let tag = |tag: Option<ResourceTag>| tag.map(|r| Digest(r.tag).to_string()).unwrap_or_default();
    let proto_record = v1::AuditPage {
        number: record.number,
        time: Some(timestamp_to_proto(record.time)),
        caller: record.caller.as_ref().map(ToString::to_string).unwrap_or_default(),
        operation: record.operation.map_or("", |o| o.as_str()).into(),
        outcome: record.outcome.to_string(),
        resource: tag(record.resource),
        destination: tag(record.destination),
        revision: record.revision,
        count: record.count,
        node: record.node.0,
        key_hash: record.key_hash.as_ref().map(ToString::to_string).unwrap_or_default(),
        resource_name: resource.unwrap_or_default(),
        destination_name: destination.unwrap_or_default(),
        ..Default::default()
    };
    v1::TailAuditResponse { page: Some(proto_record), searched: None }
}

pub(in crate::api) fn audit_search_progress_response(progress: SearchProgress) -> v1::TailAuditResponse {
    let next_page_token = progress.next.map(|cursor| cursor.to_bytes()).unwrap_or_default().into();
    let searched = v1::AuditSearched { node: progress.node.0, pages: progress.records_scanned, next_page_token };
    v1::TailAuditResponse { page: None, searched: Some(searched) }
}

pub(in crate::api) fn parse_get_audit_head(_: v1::GetAuditHeadRequest) -> ConvertResult<()> {
    Ok(())
}

pub(in crate::api) fn get_audit_head_response(position: AuditLogPosition) -> v1::GetAuditHeadResponse {
    v1::GetAuditHeadResponse { node: position.node.0, pages: position.next - 1, head: position.hash.0.to_vec().into() }
}
