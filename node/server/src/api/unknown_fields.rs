//! Refuses unknown fields in extensible request messages. `claviger_proto::extensible` says which messages those are, and why.
//! prost drops unknown fields while it decodes, so this check reads each message before prost does.

use bytes::{Buf, Bytes, BytesMut};
use claviger_core::error::{Error, InvalidRequest};
use claviger_proto::{DESCRIPTOR_SET, extensible};
use http_body::Frame;
use prost::Message;
use prost::encoding::{self, DecodeContext, WireType};
use prost_types::FileDescriptorSet;
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll, ready};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::Request;

/// gRPC puts a flag and the length before each message.
const PREFIX_BYTES: usize = 5;
/// Maximum nesting depth of messages. prost has the same limit.
const NESTING_DEPTH_MAX: usize = 100;

pub(super) const UNREADABLE_MESSAGE: InvalidRequest = InvalidRequest::BadRequest(
    "the request cannot be decoded; send a message that matches the .proto files of claviger.v1",
);

pub(super) static KNOWN_FIELDS: LazyLock<KnownFields> = LazyLock::new(|| {
    let descriptors = FileDescriptorSet::decode(DESCRIPTOR_SET).expect("the descriptor set is compiled in");
    KnownFields::new(&descriptors, extensible::MESSAGES_OF_0_3_0)
});

/// The fields of the extensible messages.
pub(super) struct KnownFields {
    /// Maps the path of an RPC to its request message, if that message is extensible.
    requests: BTreeMap<String, String>,
    /// For each message, maps each field number to the field's type name. The type name is empty for a scalar field.
    messages: BTreeMap<String, BTreeMap<u32, String>>,
}

impl KnownFields {
    /// `unchecked` lists one message type per line. Unknown fields in those messages are ignored, not refused.
    pub fn new(descriptors: &FileDescriptorSet, unchecked: &str) -> KnownFields {
        let mut messages = BTreeMap::new();
        for (name, message) in extensible::request_messages(descriptors, unchecked) {
            let fields = message.field.iter();
            let fields = fields.map(|f| (f.number().unsigned_abs(), f.type_name().trim_start_matches('.').to_owned()));
            messages.insert(name, fields.collect());
        }

        let requests = extensible::requests_by_path(descriptors).into_iter();
        let requests = requests.filter(|(_, name)| messages.contains_key(*name));
        KnownFields { requests: requests.map(|(path, name)| (path, name.to_owned())).collect(), messages }
    }

    /// Makes the body of `request` fail at the first message with an unknown field: see [`refusal_in`]. The request of an RPC
    /// without an extensible message is returned as it is.
    pub fn check_request(&'static self, request: Request<Body>, message_bytes_max: usize) -> Request<Body> {
        let Some(message) = self.requests.get(request.uri().path()) else { return request };
        let received = BytesMut::new();
        request.map(|body| Body::new(CheckedBody { body, known_fields: self, message, message_bytes_max, received }))
    }

    fn check_message(&self, name: &str, mut bytes: &[u8], depth: usize) -> Result<(), InvalidRequest> {
        let Some(fields) = self.messages.get(name) else { return Ok(()) };
        if depth > NESTING_DEPTH_MAX {
            return Err(UNREADABLE_MESSAGE);
        }

        while !bytes.is_empty() {
            let (number, wire_type) = encoding::decode_key(&mut bytes).map_err(|_| UNREADABLE_MESSAGE)?;
            let type_name = fields.get(&number).ok_or_else(|| InvalidRequest::UnknownField(name.into(), number))?;
            if wire_type == WireType::LengthDelimited {
                let length = prost::decode_length_delimiter(&mut bytes).map_err(|_| UNREADABLE_MESSAGE)?;
                let (value, rest) = bytes.split_at_checked(length).ok_or(UNREADABLE_MESSAGE)?;
                self.check_message(type_name, value, depth + 1)?;
                bytes = rest;
            } else {
                encoding::skip_field(wire_type, number, &mut bytes, DecodeContext::default())
                    .map_err(|_| UNREADABLE_MESSAGE)?;
            }
        }
        Ok(())
    }
}

/// Returns the refusal if tonic failed to read a message because of an unknown field.
pub(super) fn refusal_in(status: &Status) -> Option<Error> {
    std::error::Error::source(status)?.downcast_ref::<InvalidRequest>().cloned().map(Error::from)
}

/// A request body that passes on only whole messages, after checking them.
struct CheckedBody {
    body: Body,
    known_fields: &'static KnownFields,
    message: &'static str,
    message_bytes_max: usize,
    received: BytesMut,
}

impl CheckedBody {
    /// The next message with its prefix, or None until all of it has arrived.
    fn take_message(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(mut length) = self.received.get(1..PREFIX_BYTES) else { return Ok(None) };
        let length = length.get_u32() as usize;
        if length > self.message_bytes_max {
            return Err(Status::out_of_range("the message is too long"));
        }
        if self.received.len() < PREFIX_BYTES + length {
            return Ok(None);
        }

        let message = self.received.split_to(PREFIX_BYTES + length).freeze();
        if let Err(refusal) = self.known_fields.check_message(self.message, &message[PREFIX_BYTES..], 0) {
            let mut status = Status::internal("the message was refused");
            status.set_source(Arc::new(refusal));
            return Err(status);
        }
        Ok(Some(message))
    }
}

impl http_body::Body for CheckedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(message) = self.take_message()? {
                return Poll::Ready(Some(Ok(Frame::data(message))));
            }
            // Trailers are dropped: gRPC requests have none.
            match ready!(Pin::new(&mut self.body).poll_frame(cx)).transpose()? {
                Some(frame) => self.received.extend_from_slice(&frame.into_data().unwrap_or_default()),
                None if self.received.is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Err(Status::internal("the body ends with a partial message")))),
            }
        }
    }
}
