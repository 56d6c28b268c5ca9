//! Audit records, and searches for them.

use super::{ConvertResult, bad_request, parse_name, parse_optional_name, parse_page_cursor, timestamp_to_proto};
use crate::audit::LogStart;
use crate::audit_manager::{
    AuditBatch, NamedRecord, ReadAuditRequest, ReadStart, RepeatedRecord, SearchProgress, SearchRequest, TailRequest,
};
use crate::error_detail::DAMAGED_CURSOR;
use claviger_core::audit::{AuditLogPosition, RecordFilter, ResourceTag};
use claviger_core::codec::Canonical;
use claviger_core::decide::subject;
use claviger_core::name::AliasName;
use claviger_core::name::Digest;
use claviger_core::object::ObjectPath;
use claviger_core::policy::Operation;
use claviger_core::spiffe::Grantee;
use claviger_core::time::UnixMs;
use claviger_proto::v1;
use std::num::NonZeroU64;
use tonic::metadata::MetadataMap;

// These options are headers, because the request messages cannot gain fields. Older nodes ignore them, and send each record in full.
const MERGE_HEADER: &str = "claviger-merge-seconds";
const REPEATS_HEADER: &str = "claviger-repeats";
/// Maximum number of repeated records in one message. This keeps the message far below 4 MiB.
const REPEATS_IN_MESSAGE_MAX: usize = 16_384;

/// Pairs of operations: a search for the first also finds the second. The server adds the second operation to the search. The CLI cannot
/// add it, because the CLI must not send that operation to a node of version 0.2.0.
const ALSO_FOUND: [(Operation, Operation); 9] = [
    (Operation::RotateKey, Operation::ForceRotateKey),
    (Operation::SignVersion, Operation::SignWithOptions),
    (Operation::Sign, Operation::SignWithOptions),
    (Operation::Verify, Operation::VerifyWithOptions),
    (Operation::CreateKey, Operation::CreateKeyWithOptions),
    (Operation::Sign, Operation::SignVersion),
    (Operation::Sign, Operation::BatchSign),
    (Operation::SetRole, Operation::AddGrants),
    (Operation::SetRole, Operation::RemoveGrants),
];

/// The headers with which a caller accepts records in a shorter form: merged, or listed as repeats.
#[derive(Default, PartialEq, Eq)]
pub(in crate::api) struct AuditHeaders {
    merge_period_ms: Option<NonZeroU64>,
    allows_repeats: bool,
}

pub(in crate::api) fn parse_audit_headers(headers: &MetadataMap) -> ConvertResult<AuditHeaders> {
    let merge_period_ms = headers.get(MERGE_HEADER).map(|text| {
        let ms = text.to_str().ok().and_then(|text| text.parse::<u64>().ok()?.checked_mul(1_000));
        ms.and_then(NonZeroU64::new)
            .ok_or(bad_request("the header claviger-merge-seconds must be a positive whole number"))
    });

    let repeats = headers.get(REPEATS_HEADER);
    if repeats.is_some_and(|text| text != "1") {
        return Err(bad_request("the header claviger-repeats must be 1, or left out"));
    }

    Ok(AuditHeaders { merge_period_ms: merge_period_ms.transpose()?, allows_repeats: repeats.is_some() })
}

pub(in crate::api) fn parse_read_audit(
    req: v1::ReadAuditRequest,
    headers: AuditHeaders,
) -> ConvertResult<ReadAuditRequest> {
    let AuditHeaders { merge_period_ms, allows_repeats: false } = headers else {
        return Err(bad_request("the header claviger-repeats works only with TailAudit; leave it out"));
    };
    if merge_period_ms.is_some() && (req.follow || req.last.is_some()) {
        return Err(bad_request(
            "the header claviger-merge-seconds cannot be combined with `follow` or `last`; leave one of them out",
        ));
    }

    let SearchRequest { filter, subjects, cursor: None, .. } = parse_audit_search(req.filter.unwrap_or_default())?
    else {
        return Err(bad_request("ReadAudit takes no page token; send a cursor instead"));
    };

    let start = match (&req.cursor[..], req.last) {
        ([], None) => ReadStart::Oldest,
        ([], Some(last @ 0..=1_000)) => ReadStart::Last(last as usize),
        ([], Some(_)) => return Err(bad_request("`last` is too large; ask for up to 1,000 records")),
        (_, Some(_)) => return Err(bad_request("the request has both a cursor and `last`; send only one of them")),
        (cursor, None) => ReadStart::After(Canonical::from_bytes(cursor).map_err(|_| DAMAGED_CURSOR)?),
    };

    let tenant = parse_optional_name("tenant", &req.tenant)?;
    Ok(ReadAuditRequest { filter, subjects, tenant, start, follow: req.follow, merge_period_ms })
}

pub(in crate::api) fn read_audit_response(batch: AuditBatch) -> v1::ReadAuditResponse {
    v1::ReadAuditResponse {
        node: batch.node.0,
        gap: batch.gap.map(|gap| v1::AuditGap { first: *gap.start(), last: *gap.end() }),
        records: batch.records.into_iter().map(record_to_proto).collect(),
        cursor: batch.cursor.to_bytes().into(),
        scanned: batch.scanned,
        at_end: batch.at_end,
        members: batch.members.iter().map(|node| node.0).collect(),
        retired_members: batch.retired_members.iter().map(|node| node.0).collect(),
        log_start: Some(log_start_to_proto(batch.log_start)),
    }
}

fn log_start_to_proto(start: LogStart) -> v1::AuditLogStart {
    v1::AuditLogStart { number: start.number, time: Some(timestamp_to_proto(start.time)) }
}

pub(in crate::api) fn parse_tail_audit(req: v1::TailAuditRequest, headers: AuditHeaders) -> ConvertResult<TailRequest> {
    let AuditHeaders { merge_period_ms, allows_repeats } = headers;

    match (req.search, req.last) {
        (Some(_), _) if req.last > 0 || req.follow => {
            Err(bad_request("a search cannot be combined with `last` or `follow`; send only one of them"))
        }
        (Some(search), _) => {
            let search = SearchRequest { merge_period_ms, allows_repeats, ..parse_audit_search(search)? };
            Ok(TailRequest::Search(Box::new(search)))
        }
        (None, _) if headers != AuditHeaders::default() => Err(bad_request(
            "the headers claviger-merge-seconds and claviger-repeats work only with a search; leave them out",
        )),
        (None, last @ 0..=1_000) => Ok(TailRequest::Last { last: last as usize, follow: req.follow }),
        (None, _) => Err(bad_request("`last` is too large; ask for up to 1,000 records")),
    }
}

fn parse_audit_search(req: v1::AuditSearch) -> ConvertResult<SearchRequest> {
    let subjects = match (req.key.as_str(), req.role.as_str()) {
        ("", "") => Vec::new(),
        (alias, "") if alias.parse::<AliasName>().is_ok() => vec![alias.to_owned()],
        (name, "") => match name.parse::<ObjectPath>() {
            Ok(object) => {
                let all_objects = subject::for_tenant_objects(&object.tenant);
                subject::all_key_right_texts(&all_objects).chain([object.to_string()]).collect()
            }
            Err(_) => subject::all_texts_about_key(&parse_name("search.key", name)?),
        },
        ("", role) => {
            parse_name::<Grantee>("search.role", role)?.with_patterns_above().iter().map(ToString::to_string).collect()
        }
        (_, _) => return Err(bad_request("the search names both a key and a role; name only one of them")),
    };

    let operation = |name: &String| {
        let known = Operation::ALL.iter().find(|operation| operation.as_str() == name);
        known.copied().ok_or(bad_request(
            "the search names an operation that this node does not know; use the name of an API call, such as Encrypt",
        ))
    };

    let is_wanted = |operation: Operation| req.operations.iter().any(|name| name == operation.as_str());
    let also_found = ALSO_FOUND.iter().filter(|(named, _)| is_wanted(*named)).map(|(_, also)| Ok(*also));
    let filter = RecordFilter {
        since: req.since.as_ref().map(parse_timestamp).transpose()?,
        until: req.until.as_ref().map(parse_timestamp).transpose()?,
        tags: None,
        caller: parse_optional_name("search.caller", &req.caller)?,
        operations: req.operations.iter().map(operation).chain(also_found).collect::<ConvertResult<_>>()?,
        refused: req.refused,
    };

    let cursor = parse_page_cursor(&req.page_token)?;
    Ok(SearchRequest { filter, subjects, cursor, merge_period_ms: None, allows_repeats: false })
}

fn parse_timestamp(time: &prost_types::Timestamp) -> ConvertResult<UnixMs> {
    let seconds = u64::try_from(time.seconds).ok();
    let nanos = u64::try_from(time.nanos).ok();
    let ms = seconds.zip(nanos).and_then(|(s, n)| s.checked_mul(1_000)?.checked_add(n / 1_000_000));
    ms.map(UnixMs).ok_or(bad_request("a time in the search is out of range; use a time after 1970"))
}

pub(in crate::api) fn audit_record_response(record: NamedRecord) -> v1::TailAuditResponse {
    v1::TailAuditResponse { page: Some(record_to_proto(record)), ..Default::default() }
}

fn record_to_proto(NamedRecord { record, resource, destination, tenant }: NamedRecord) -> v1::AuditPage {
    let details = &record.details;
    let context = details.context.iter().flat_map(|context| context.pairs());
    let [key_version, destination_key_version] = details.key_versions;
    let tag = |tag: Option<ResourceTag>| tag.map(|r| Digest(r.tag).to_string()).unwrap_or_default();

    v1::AuditPage {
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
        address: details.address.map(|address| address.to_string()).unwrap_or_default(),
        certificate_expire_time: details.certificate_end.map(timestamp_to_proto),
        cut_off: details.is_cut_off,
        key_version,
        destination_key_version,
        request_id: details.request_id.as_ref().map_or("", |id| id.as_str()).into(),
        context: context.map(|(name, value)| v1::ContextPair { name: name.clone(), value: value.clone() }).collect(),
        tenant: tenant.map(|tenant| tenant.to_string()).unwrap_or_default(),
    }
}

/// Builds the last messages of a search response: the repeated records, and then the search progress. They follow the records that were
/// sent in full.
pub(in crate::api) fn audit_search_end_responses(progress: SearchProgress) -> Vec<v1::TailAuditResponse> {
    let next_page_token = progress.next.map(|cursor| cursor.to_bytes()).unwrap_or_default().into();
    let searched = v1::AuditSearched {
        node: progress.node.0,
        pages: progress.records_scanned,
        next_page_token,
        log_start: progress.log_start.map(log_start_to_proto),
    };

    let repeats = progress.repeats.chunks(REPEATS_IN_MESSAGE_MAX).map(repeats_to_proto);
    let repeats = repeats.map(|repeats| v1::TailAuditResponse { repeats: Some(repeats), ..Default::default() });
    repeats.chain([v1::TailAuditResponse { searched: Some(searched), ..Default::default() }]).collect()
}

fn repeats_to_proto(repeats: &[RepeatedRecord]) -> v1::AuditRepeats {
    v1::AuditRepeats {
        like: repeats.iter().map(|record| record.like).collect(),
        numbers: repeats.iter().map(|record| record.number).collect(),
        times_ms: repeats.iter().map(|record| record.time.0).collect(),
        counts: repeats.iter().map(|record| record.count).collect(),
        revisions: repeats.iter().map(|record| record.revision).collect(),
        request_ids: repeats
            .iter()
            .map(|record| record.request_id.as_ref().map_or("", |id| id.as_str()).into())
            .collect(),
    }
}

pub(in crate::api) fn get_audit_head_response(position: AuditLogPosition) -> v1::GetAuditHeadResponse {
    v1::GetAuditHeadResponse { node: position.node.0, pages: position.next - 1, head: position.hash.0.to_vec().into() }
}
