//! The body of a response that is being sent. HTTP/2 buffers data that the caller has not read, so a call counts against the limit on
//! requests in flight until its last byte is sent.

use crate::{
    body_limit::{ByteReservation, SHORT_BYTES},
    in_flight::RequestPermit,
};
use bytes::Bytes;
use claviger_server::{SendGuard, SendKind, SendTracker};
use hyper::body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tonic::{Status, codegen::http::HeaderMap};

/// Maximum bytes passed to HTTP/2 at once. With small pieces, the node can see that a slow reader is still making progress.
const PIECE_BYTES: usize = SHORT_BYTES;

/// The permits and reservations that a call holds until its response was sent.
pub struct CallResources {
    pub _permit: RequestPermit,
    pub message: Arc<ByteReservation>,
    pub answer: ByteReservation,
    /// Tracks the data that the client has not read yet.
    pub unread: Arc<SendTracker>,
    pub sent: SendKind,
}

pub struct OutgoingBody {
    body: tonic::body::Body,
    /// Bytes that the body has produced, but that were not passed to HTTP/2 yet.
    rest: Bytes,
    held: Arc<CallResources>,
    refused: bool,
}

/// One piece of a response. It holds the call's resources until HTTP/2 drops it, either after sending it or when the connection ends.
struct BodyPiece {
    bytes: Bytes,
    _sending: SendGuard,
    _held: Arc<CallResources>,
}

impl AsRef<[u8]> for BodyPiece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl OutgoingBody {
    pub fn new(body: tonic::body::Body, held: CallResources) -> Self {
        OutgoingBody { body, rest: Bytes::new(), held: Arc::new(held), refused: false }
    }

    fn take_next_tracked_piece(&mut self) -> Frame<Bytes> {
        let bytes = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        let sending = self.held.unread.track_pending_send(self.held.sent);
        Frame::data(Bytes::from_owner(BodyPiece { bytes, _sending: sending, _held: self.held.clone() }))
    }

    /// Accepts a data frame of the response, and returns its first piece. If a long response to a short request does not fit into the
    /// byte budget, returns an error for the caller instead.
    fn first_piece_or_over_budget_error(&mut self, data: Bytes) -> Frame<Bytes> {
        let CallResources { message, answer, sent, .. } = &*self.held;
        let needs_room = data.len() > SHORT_BYTES && *sent == SendKind::Response && !message.has_reserved_bytes();
        if needs_room && !answer.grow_to_and_check_fit(data.len()) {
            self.refused = true;
            return Frame::trailers(resource_exhausted_trailers());
        }

        self.rest = data;
        self.take_next_tracked_piece()
    }
}

fn resource_exhausted_trailers() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let status = Status::resource_exhausted(
        "this node has too many large responses that clients have not read yet; read your pending responses, then try again",
    );
    status.add_header(&mut trailers).expect("plain words");
    trailers
}

impl Body for OutgoingBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(self.take_next_tracked_piece())));
        }
        if self.refused {
            return Poll::Ready(None);
        }

        let polled = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(polled.map(|frame| {
            Ok(frame?.into_data().map_or_else(|other| other, |data| self.first_piece_or_over_budget_error(data)))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.refused || (self.rest.is_empty() && self.body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
