//! Requests and responses: header and batch (§6, §7).

use crate::failure::{Failure, Reason, Result};
use crate::operations::{Batch, Operation};
use crate::tags::Tag;
use crate::ttlv::{HEAD_BYTES, Item, split_head};
use claviger_server::Session;
use std::collections::BTreeSet;

const MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Applies even if the client allows more: a response stays in memory until the client has read it.
const RESPONSE_BYTES_MAX: usize = 1 << 20;
const BATCH_ITEMS_MAX: usize = 32;
/// The newest version is 1.4.
pub(crate) const MINOR_MAX: u32 = 4;

/// The length of the rest of a request that begins with these bytes.
pub fn body_bytes(head: [u8; HEAD_BYTES]) -> Result<usize> {
    match split_head(head) {
        (Tag::RequestMessage, 1, length) if length <= MESSAGE_BYTES_MAX - HEAD_BYTES => Ok(length),
        (Tag::RequestMessage, 1, _) => Err(Failure::invalid_message("the request has more than 256 KiB")),
        _ => Err(Failure::invalid_message("this port speaks KMIP, and that is not a Request Message in TTLV")),
    }
}

/// The response to a request that was refused before any of its operations ran.
pub fn refusal(session: &Session, failure: Failure) -> Vec<u8> {
    response(session, 0, vec![outcome(None, Err(failure))])
}

/// Carries out a request, and returns the response.
pub async fn answer(session: &Session, bytes: &[u8]) -> Vec<u8> {
    let message = match Item::decode(bytes) {
        Ok(message) => message,
        Err(failure) => return refusal(session, failure),
    };
    let minor = version(&message).map_or(0, |(major, minor)| if major == 1 { minor.min(MINOR_MAX) } else { MINOR_MAX });
    let fail = |failure| response(session, minor, vec![outcome(message.find(Tag::BatchItem), Err(failure))]);
    let request = match session.caller().map_err(Failure::from).and_then(|_| Request::parse(&message)) {
        Ok(request) => request,
        Err(failure) => return fail(failure),
    };
    let (mut batch, mut outcomes) = (Batch { session, minor, user: request.user, placeholder: None }, Vec::new());
    let too_large = || Reason::ResponseTooLarge.because("the response is too large");
    for item in message.all(Tag::BatchItem) {
        let result = Box::pin(batch.run(item)).await;
        let stops = result.is_err() && !request.continues;
        outcomes.push(outcome(Some(item), result));
        if stops {
            break;
        }
    }
    let whole = response(session, minor, outcomes);
    if whole.len() > request.response_bytes_max { fail(too_large()) } else { whole }
}

pub(crate) struct Request<'a> {
    user: Option<&'a str>,
    /// True if operations after a failed one are carried out.
    continues: bool,
    response_bytes_max: usize,
}

impl Request<'_> {
    pub fn parse(message: &Item) -> Result<Request<'_>> {
        let (header, items) = (message.find(Tag::RequestHeader), || message.all(Tag::BatchItem));
        let (Some(header), Ok((major, _))) = (header, version(message)) else {
            return Err(Failure::invalid_message("the request has no header with a protocol version"));
        };
        if major != 1 && !items().all(|item| Operation::of(item) == Some(Operation::DiscoverVersions)) {
            return Err(Failure::invalid_message("this server speaks KMIP 1.0 to 1.4: set the client to 1.4"));
        }
        let count = items().count();
        if !(1..=BATCH_ITEMS_MAX).contains(&count)
            || header.find(Tag::BatchCount) != Some(&Tag::BatchCount.integer(count as u32))
        {
            return Err(Failure::invalid_message(
                "a request must have 1 to 32 batch items, as many as its BatchCount says",
            ));
        }
        refuse_repeated_fields(message)?;
        let continues = match header.optional(Tag::BatchErrorContinuationOption, Item::enumeration)? {
            Some(1) => true,
            Some(2) | None => false,
            Some(_) => {
                return Err(Reason::FeatureNotSupported.because("a batch cannot be undone: choose Stop or Continue"));
            }
        };
        let credentials = header.all(Tag::Authentication).flat_map(Item::fields);
        let user =
            credentials.filter_map(|one| one.find(Tag::CredentialValue)?.find(Tag::Username)?.text().ok()).next();
        let allowed = header.optional(Tag::MaximumResponseSize, Item::integer)?.filter(|bytes| *bytes > 0);
        Ok(Request {
            user,
            continues,
            response_bytes_max: allowed.map_or(usize::MAX, |bytes| bytes as usize).min(RESPONSE_BYTES_MAX),
        })
    }
}

fn version(message: &Item) -> Result<(u32, u32)> {
    let version = message.field(Tag::RequestHeader)?.field(Tag::ProtocolVersion)?;
    Ok((version.field(Tag::ProtocolVersionMajor)?.integer()?, version.field(Tag::ProtocolVersionMinor)?.integer()?))
}

pub(crate) fn protocol_version(minor: u32) -> Item {
    Tag::ProtocolVersion.structure([Tag::ProtocolVersionMajor.integer(1), Tag::ProtocolVersionMinor.integer(minor)])
}

/// Skips the parts that only the client understands: attribute values, extensions, unknown operations.
fn refuse_repeated_fields(item: &Item) -> Result<()> {
    if matches!(item.tag, Tag::AttributeValue | Tag::MessageExtension)
        || (item.tag == Tag::BatchItem && Operation::of(item).is_none())
    {
        return Ok(());
    }
    let mut seen = BTreeSet::new();
    item.fields().iter().try_for_each(|field| {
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
            return Err(Failure::invalid_message(format!("{} has the field {} twice", item.tag, field.tag)));
        }
        refuse_repeated_fields(field)
    })
}

fn outcome(request: Option<&Item>, result: Result<Vec<Item>>) -> Item {
    let repeated = [Tag::Operation, Tag::UniqueBatchItemId].into_iter().filter_map(|tag| request?.find(tag).cloned());
    Tag::BatchItem.structure(repeated.chain(match result {
        Ok(payload) => vec![Tag::ResultStatus.enumeration(0), Tag::ResponsePayload.structure(payload)],
        Err(Failure { reason, message }) => vec![
            Tag::ResultStatus.enumeration(1),
            Tag::ResultReason.enumeration(reason as u32),
            Tag::ResultMessage.text(message),
        ],
    }))
}

fn response(session: &Session, minor: u32, outcomes: Vec<Item>) -> Vec<u8> {
    let header = [
        protocol_version(minor),
        Tag::TimeStamp.with(session.now().into()),
        Tag::BatchCount.integer(outcomes.len() as u32),
    ];
    Tag::ResponseMessage.structure([Tag::ResponseHeader.structure(header)].into_iter().chain(outcomes)).encode()
}
