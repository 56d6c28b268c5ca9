//! Requests and responses: header and batch (§6, §7).

use crate::failure::{KmipFailure, Result, ResultReason};
use crate::operations::{BatchContext, KmipOperation};
use crate::refusal_log::log_refusal;
use crate::tags::Tag;
use crate::ttlv::{HEAD_BYTES, TtlvItem, item_type, parse_head};
use claviger_core::audit::OutcomeCode;
use claviger_core::error::InvalidRequestKind;
use claviger_server::Session;
use std::collections::BTreeSet;

const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Maximum size of a response. It applies even if the client allows more, because a response stays in memory until the client has
/// read it.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const BATCH_ITEMS_MAX: usize = 32;
/// The newest version is 1.4.
pub(crate) const MINOR_MAX: u32 = 4;

/// Returns how many bytes of the request follow `head`.
pub fn request_body_length(head: [u8; HEAD_BYTES]) -> Result<usize> {
    match parse_head(head) {
        (Tag::RequestMessage, item_type::STRUCTURE, length) if length <= MESSAGE_BYTES_MAX - HEAD_BYTES => Ok(length),
        (Tag::RequestMessage, item_type::STRUCTURE, _) => {
            Err(KmipFailure::invalid_message("the request has more than 256 KiB"))
        }
        _ => Err(KmipFailure::invalid_message(
            "this port speaks KMIP, but the data received is not a Request Message in TTLV",
        )),
    }
}

/// The response to a request that was refused before any of its operations ran.
pub fn encode_refusal(session: &Session, failure: KmipFailure) -> Vec<u8> {
    log_refusal(session, None, &failure);
    encode_response(session, 0, vec![response_batch_item(None, Err(failure))])
}

/// Like [`encode_refusal`], but also writes an audit record.
pub async fn refuse_unreadable_request(session: &Session, failure: KmipFailure) -> Vec<u8> {
    audit_refusal(session, None, &failure).await;
    encode_refusal(session, failure)
}

/// Writes an audit record for a refused batch item or request, unless the service has already written one.
async fn audit_refusal(session: &Session, item: Option<&TtlvItem>, failure: &KmipFailure) {
    let operation = item.and_then(KmipOperation::from_batch_item).and_then(KmipOperation::to_service_operation);
    let kind = match failure.reason {
        ResultReason::ItemNotFound => InvalidRequestKind::NotFound,
        _ => InvalidRequestKind::BadRequest,
    };
    session.audit_refusal_unless_recorded(operation, OutcomeCode::Refused(kind)).await;
}

/// Carries out a request, and returns the response.
pub async fn handle_request(session: &Session, bytes: &[u8]) -> Vec<u8> {
    let message = match TtlvItem::decode(bytes) {
        Ok(message) => message,
        Err(failure) => return refuse_unreadable_request(session, failure).await,
    };

    let minor = match parse_protocol_version(&message) {
        Ok((1, minor)) => minor.min(MINOR_MAX),
        Ok(_) => MINOR_MAX,
        Err(_) => 0,
    };
    let first_item = message.find_field(Tag::BatchItem);
    let fail = |failure: KmipFailure| {
        log_refusal(session, first_item, &failure);
        encode_response(session, minor, vec![response_batch_item(first_item, Err(failure))])
    };

    let request = match session.caller().map_err(KmipFailure::from).and_then(|_| RequestOptions::parse(&message)) {
        Ok(request) => request,
        Err(failure) => {
            audit_refusal(session, first_item, &failure).await;
            return fail(failure);
        }
    };

    let mut placeholder = None;
    let mut outcomes = Vec::new();
    for item in message.fields_with_tag(Tag::BatchItem) {
        let session = &session.for_request(None);
        let mut batch = BatchContext { session, minor, user: request.user, placeholder };
        let result = Box::pin(batch.run_batch_item(item)).await;
        placeholder = batch.placeholder;

        if let Err(failure) = &result {
            log_refusal(session, Some(item), failure);
            audit_refusal(session, Some(item), failure).await;
        }

        let stops = result.is_err() && !request.continues_after_failure;
        outcomes.push(response_batch_item(Some(item), result));
        if stops {
            break;
        }
    }

    let whole = encode_response(session, minor, outcomes);
    if whole.len() > request.response_bytes_max {
        return fail(ResultReason::ResponseTooLarge.with_message("the response is too large"));
    }
    whole
}

pub(crate) struct RequestOptions<'a> {
    user: Option<&'a str>,
    /// True if the batch continues with the next operation after an operation fails.
    continues_after_failure: bool,
    response_bytes_max: usize,
}

impl RequestOptions<'_> {
    pub fn parse(message: &TtlvItem) -> Result<RequestOptions<'_>> {
        const CONTINUE: u32 = 1;
        const STOP: u32 = 2;

        let no_header = || KmipFailure::invalid_message("the request has no header with a protocol version");
        let header = message.find_field(Tag::RequestHeader).ok_or_else(no_header)?;
        let (major, _) = parse_protocol_version(message).map_err(|_| no_header())?;

        let items = || message.fields_with_tag(Tag::BatchItem);
        if major != 1
            && !items().all(|item| KmipOperation::from_batch_item(item) == Some(KmipOperation::DiscoverVersions))
        {
            return Err(KmipFailure::invalid_message("this server speaks KMIP 1.0 to 1.4: set the client to 1.4"));
        }

        let count = items().count();
        if !(1..=BATCH_ITEMS_MAX).contains(&count)
            || header.find_field(Tag::BatchCount) != Some(&Tag::BatchCount.integer(count as u32))
        {
            return Err(KmipFailure::invalid_message(
                "a request must have 1 to 32 batch items, and BatchCount must match their number",
            ));
        }
        refuse_repeated_fields(message)?;

        let continues_after_failure =
            match header.optional_field(Tag::BatchErrorContinuationOption, TtlvItem::as_enumeration)? {
                Some(CONTINUE) => true,
                Some(STOP) | None => false,
                Some(_) => {
                    return Err(ResultReason::FeatureNotSupported
                        .with_message("a batch cannot be undone: choose Stop or Continue"));
                }
            };

        let credentials = header.fields_with_tag(Tag::Authentication).flat_map(TtlvItem::fields);
        let user = credentials
            .filter_map(|one| one.find_field(Tag::CredentialValue)?.find_field(Tag::Username)?.as_text().ok())
            .next();
        let allowed = header.optional_field(Tag::MaximumResponseSize, TtlvItem::as_integer)?.filter(|bytes| *bytes > 0);
        Ok(RequestOptions {
            user,
            continues_after_failure,
            response_bytes_max: allowed.map_or(usize::MAX, |bytes| bytes as usize).min(RESPONSE_BYTES_MAX),
        })
    }
}

fn parse_protocol_version(message: &TtlvItem) -> Result<(u32, u32)> {
    let version = message.required_field(Tag::RequestHeader)?.required_field(Tag::ProtocolVersion)?;
    Ok((
        version.required_field(Tag::ProtocolVersionMajor)?.as_integer()?,
        version.required_field(Tag::ProtocolVersionMinor)?.as_integer()?,
    ))
}

pub(crate) fn protocol_version_item(minor: u32) -> TtlvItem {
    Tag::ProtocolVersion.structure([Tag::ProtocolVersionMajor.integer(1), Tag::ProtocolVersionMinor.integer(minor)])
}

/// Fails if a field is repeated although it is not a list. Skips the parts that only the client understands: attribute values,
/// extensions and unknown operations.
fn refuse_repeated_fields(item: &TtlvItem) -> Result<()> {
    if matches!(item.tag, Tag::AttributeValue | Tag::MessageExtension)
        || (item.tag == Tag::BatchItem && KmipOperation::from_batch_item(item).is_none())
    {
        return Ok(());
    }

    let mut seen = BTreeSet::new();
    for field in item.fields() {
        let is_list = match field.tag {
            Tag::AttributeName | Tag::ProtocolVersion => !matches!(item.tag, Tag::Attribute | Tag::RequestHeader),
            Tag::Attribute
            | Tag::AttestationType
            | Tag::BatchItem
            | Tag::Credential
            | Tag::MessageExtension
            | Tag::Name
            | Tag::QueryFunction => true,
            _ => false,
        };
        if !is_list && !seen.insert(field.tag.0) {
            return Err(KmipFailure::invalid_message(format!("{} has the field {} twice", item.tag, field.tag)));
        }
        refuse_repeated_fields(field)?;
    }
    Ok(())
}

fn response_batch_item(request: Option<&TtlvItem>, result: Result<Vec<TtlvItem>>) -> TtlvItem {
    const SUCCESS: u32 = 0;
    const OPERATION_FAILED: u32 = 1;

    let repeated =
        [Tag::Operation, Tag::UniqueBatchItemId].into_iter().filter_map(|tag| request?.find_field(tag).cloned());
    let outcome = match result {
        Ok(payload) => vec![Tag::ResultStatus.enumeration(SUCCESS), Tag::ResponsePayload.structure(payload)],
        Err(KmipFailure { reason, message }) => vec![
            Tag::ResultStatus.enumeration(OPERATION_FAILED),
            Tag::ResultReason.enumeration(reason as u32),
            Tag::ResultMessage.text(message),
        ],
    };
    Tag::BatchItem.structure(repeated.chain(outcome))
}

fn encode_response(session: &Session, minor: u32, outcomes: Vec<TtlvItem>) -> Vec<u8> {
    let header = [
        protocol_version_item(minor),
        Tag::TimeStamp.with_value(session.now().into()),
        Tag::BatchCount.integer(outcomes.len() as u32),
    ];
    Tag::ResponseMessage.structure([Tag::ResponseHeader.structure(header)].into_iter().chain(outcomes)).encode()
}
