//! The body of a response on its way out. HTTP/2 buffers what the caller does not read, so a call counts under its
//! limit until the last byte was sent.

use crate::{
    body_limit::{Counted, SHORT_BYTES},
    in_flight::RequestPermit,
};
use bytes::Bytes;
use claviger_server::{Sending, Sent, Unread};
use hyper::body::{Body, Frame, SizeHint};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tonic::{Status, codegen::http::HeaderMap};

/// Bytes that are handed to HTTP/2 at once. A slow reader takes one piece after another, which shows that it still
/// reads.
const PIECE_BYTES: usize = SHORT_BYTES;

/// The permits and reservations that a call holds until its response was sent.
pub struct Held {
    pub _place: RequestPermit,
    pub message: Arc<Counted>,
    pub answer: Counted,
    /// Tracks what this connection's other end has not read yet.
    pub unread: Arc<Unread>,
    pub sent: Sent,
}

pub struct Outgoing {
    body: tonic::body::Body,
    /// Produced, but not handed to HTTP/2 yet.
    rest: Bytes,
    held: Arc<Held>,
    refused: bool,
}

/// HTTP/2 drops these bytes after sending them, or when the connection ends.
struct Piece {
    bytes: Bytes,
    _sending: Sending,
    _held: Arc<Held>,
}

impl AsRef<[u8]> for Piece {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Outgoing {
    pub fn new(body: tonic::body::Body, held: Held) -> Self {
        Outgoing { body, rest: Bytes::new(), held: Arc::new(held), refused: false }
    }

    fn piece(&mut self) -> Frame<Bytes> {
        let bytes = self.rest.split_to(self.rest.len().min(PIECE_BYTES));
        let sending = self.held.unread.begin(self.held.sent);
        Frame::data(Bytes::from_owner(Piece { bytes, _sending: sending, _held: self.held.clone() }))
    }

    /// Accepts a produced frame. A long answer to a short message needs room under the limit; otherwise the caller gets
    /// an error.
    fn takes(&mut self, made: Bytes) -> Frame<Bytes> {
        let Held { message, answer, sent, .. } = &*self.held;
        let needs_room = made.len() > SHORT_BYTES && *sent == Sent::Answer && !message.is_long();
        if needs_room && !answer.grows_to(made.len()) {
            self.refused = true;
            return Frame::trailers(too_many());
        }
        self.rest = made;
        self.piece()
    }
}

fn too_many() -> HeaderMap {
    let mut trailers = HeaderMap::new();
    let status = Status::resource_exhausted(
        "too many long answers of this node have not been read yet; read them, then try again",
    );
    status.add_header(&mut trailers).expect("plain words");
    trailers
}

impl Body for Outgoing {
    type Data = Bytes;
    type Error = Status;
    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if !self.rest.is_empty() {
            return Poll::Ready(Some(Ok(self.piece())));
        }
        if self.refused {
            return Poll::Ready(None);
        }
        let made = ready!(Pin::new(&mut self.body).poll_frame(cx));
        Poll::Ready(made.map(|frame| Ok(frame?.into_data().map_or_else(|other| other, |made| self.takes(made)))))
    }
    fn is_end_stream(&self) -> bool {
        self.refused || (self.rest.is_empty() && self.body.is_end_stream())
    }
    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
