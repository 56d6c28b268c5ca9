//! Audit records, and searches for them.

use super::{Parsed, named, timestamp, wanted};
use crate::audit::{NamedRecord, SearchRequest, Searched, TailRequest, about_key};
use claviger_core::audit::{Position, RecordFilter, ResourceTag};
use claviger_core::codec::Canonical;
use claviger_core::name::{Digest, Identity};
use claviger_core::object::ObjectPath;
use claviger_core::policy::Operation;
use claviger_core::time::UnixMs;
use claviger_proto::v1;

pub(in crate::api) fn tail_audit(req: v1::TailAuditRequest) -> Parsed<TailRequest> {
    match (req.search, req.last) {
        (Some(_), _) if req.last > 0 || req.follow => Err(wanted("either a search or the last records")),
        (Some(search), _) => search_audit(search).map(|req| TailRequest::Search(Box::new(req))),
        (None, last @ 0..=1_000) => Ok(TailRequest::Last { last: last as usize, follow: req.follow }),
        (None, _) => Err(wanted("at most the last 1,000 records")),
    }
}

fn search_audit(req: v1::AuditSearch) -> Parsed<SearchRequest> {
    let about = match (req.key.as_str(), req.role.as_str()) {
        ("", "") => Vec::new(),
        (object, "") if object.parse::<ObjectPath>().is_ok() => vec![object.to_owned()],
        (key, "") => about_key(&named("search.key", key)?),
        ("", role) => vec![named::<Identity>("search.role", role)?.to_string()],
        (_, _) => return Err(wanted("a key or an identity: not both")),
    };
    let operation = |word: &String| {
        let known = Operation::ALL.iter().find(|operation| operation.word() == word);
        known.copied().ok_or(wanted("operations that this release knows, as Encrypt"))
    };
    // A search for Sign also finds SignVersion. The server adds it, because the command line must not send SignVersion
    // to a node of 0.2.0.
    let sign_version =
        req.operations.iter().any(|word| word == Operation::Sign.word()).then_some(Ok(Operation::SignVersion));
    let filter = RecordFilter {
        since: req.since.as_ref().map(instant).transpose()?,
        until: req.until.as_ref().map(instant).transpose()?,
        tags: None,
        caller: if req.caller.is_empty() { None } else { Some(named("search.caller", &req.caller)?) },
        operations: req.operations.iter().map(operation).chain(sign_version).collect::<Parsed<_>>()?,
        refused: req.refused,
    };
    let place = match req.page_token.is_empty() {
        true => None,
        false => {
            Some(Canonical::from_bytes(&req.page_token).map_err(|_| wanted("the page token of the answer before"))?)
        }
    };
    Ok(SearchRequest { filter, about, place })
}

fn instant(stamp: &prost_types::Timestamp) -> Parsed<UnixMs> {
    let (seconds, nanos) = (u64::try_from(stamp.seconds).ok(), u64::try_from(stamp.nanos).ok());
    let ms = seconds.zip(nanos).and_then(|(s, n)| s.checked_mul(1_000)?.checked_add(n / 1_000_000));
    ms.map(UnixMs).ok_or(wanted("times after 1970"))
}

pub(in crate::api) fn page_out(NamedRecord { record, resource, destination }: NamedRecord) -> v1::TailAuditResponse {
    let tag = |tag: Option<ResourceTag>| tag.map(|r| Digest(r.tag).to_string()).unwrap_or_default();
    let page = v1::AuditPage {
        number: record.number,
        time: Some(timestamp(record.time)),
        caller: record.caller.as_ref().map(ToString::to_string).unwrap_or_default(),
        operation: record.operation.map_or("", |o| o.word()).into(),
        outcome: record.outcome.to_string(),
        resource: tag(record.resource),
        destination: tag(record.destination),
        revision: record.revision,
        count: record.count,
        node: record.node.0,
        key_hash: record.key_hash.as_ref().map(ToString::to_string).unwrap_or_default(),
        resource_name: resource.unwrap_or_default(),
        destination_name: destination.unwrap_or_default(),
    };
    v1::TailAuditResponse { page: Some(page), searched: None }
}

pub(in crate::api) fn searched_out(searched: Searched) -> v1::TailAuditResponse {
    let next_page_token = searched.next.map(|place| place.to_bytes()).unwrap_or_default().into();
    let searched = v1::AuditSearched { node: searched.node.0, pages: searched.looked_at, next_page_token };
    v1::TailAuditResponse { page: None, searched: Some(searched) }
}

pub(in crate::api) fn get_audit_head(_: v1::GetAuditHeadRequest) -> Parsed<()> {
    Ok(())
}

pub(in crate::api) fn get_audit_head_done(at: Position) -> v1::GetAuditHeadResponse {
    v1::GetAuditHeadResponse { node: at.node.0, pages: at.next - 1, head: at.hash.0.to_vec().into() }
}
