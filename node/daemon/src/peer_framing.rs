//! The protocol between nodes, used by both ends of a connection. Each message has a length prefix, and queued messages are combined
//! into one write.
//!
//! The protocol is not gRPC, because a gRPC call per frame would cost several times as much as the Raft frame itself. That cost
//! matters, because every read from the key store waits for a Raft frame.

use bytes::{Buf, BufMut, BytesMut};
use claviger_env::network::FRAME_BYTES_MAX;
use prost::Message;
use std::io;
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    sync::mpsc,
};
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

/// The protocol name that TLS must have negotiated (ALPN, RFC 7301).
pub const PROTOCOL: &[u8] = b"claviger-peer/1";
/// Longest message, in bytes: a frame and its overhead.
pub const MESSAGE_BYTES_MAX: usize = FRAME_BYTES_MAX + 1_024;
/// The dialling node sends a ping after this many milliseconds without traffic.
pub const KEEP_ALIVE_MS: u64 = 5_000;
/// If nothing arrives within this many milliseconds after the ping, the end that dialled drops the connection.
pub const KEEP_ALIVE_ANSWER_MS_MAX: u64 = 3_000;
/// How often each end checks whether the other one is silent, in milliseconds.
pub const LIVENESS_CHECK_MS: u64 = 1_000;
/// Frame kind of a ping. Its answer is empty.
pub const PING: u32 = 0;

/// Maximum messages that wait to be written on one connection.
pub const QUEUED_MESSAGES_MAX: usize = 256;
/// Queued messages are combined into one write, up to this many bytes.
const WRITE_BATCH_BYTES: usize = 64 << 10;
/// If the write buffer has grown beyond this many bytes, it is freed instead of reused.
const BUFFER_BYTES_KEPT: usize = 256 << 10;

pub type FrameReader<S> = FramedRead<ReadHalf<S>, LengthDelimitedCodec>;

pub fn split_into_frame_reader_and_writer<S: AsyncRead + AsyncWrite>(stream: S) -> (FrameReader<S>, WriteHalf<S>) {
    let (read, write) = tokio::io::split(stream);
    let codec = LengthDelimitedCodec::builder().max_frame_length(MESSAGE_BYTES_MAX).new_codec();
    (FramedRead::new(read, codec), write)
}

/// Writes the items that arrive in `from` until all senders are dropped. Items that are already queued are written as one batch.
/// `message` converts each item into a message and a guard, or returns None to skip the item. The guard is dropped after the message
/// is written. `on_progress` is called after each partial write.
///
/// # Errors
/// Fails if writing to the connection fails.
pub async fn write_queued_messages_in_batches<S: AsyncWrite, T, M: Message, P>(
    to: &mut WriteHalf<S>,
    from: &mut mpsc::Receiver<T>,
    mut message: impl FnMut(T) -> Option<(M, P)>,
    on_progress: impl Fn(),
) -> io::Result<()> {
    let mut out = BytesMut::new();
    let mut guards = Vec::new();

    while let Some(first) = from.recv().await {
        let mut next = Some(first);
        while let Some(item) = next {
            if let Some((message, guard)) = message(item) {
                append_length_prefixed_message(&mut out, &message)?;
                guards.push(guard);
            }
            next = if out.len() < WRITE_BATCH_BYTES { from.try_recv().ok() } else { None };
        }

        while out.has_remaining() {
            if to.write_buf(&mut out).await? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            // Report progress only after a partial write. A write that completes at once does not show that the peer is reading,
            // because the kernel may only have buffered it.
            if out.has_remaining() {
                on_progress();
            }
        }
        to.flush().await?;

        guards.clear();
        if out.capacity() > BUFFER_BYTES_KEPT {
            out = BytesMut::new();
        }
    }

    to.shutdown().await
}

fn append_length_prefixed_message(out: &mut BytesMut, message: &impl Message) -> io::Result<()> {
    let length = message.encoded_len();
    if length > MESSAGE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "a message is too long"));
    }

    out.reserve(size_of::<u32>() + length);
    out.put_u32(length as u32);
    message.encode(out).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_proto::peer::v1::Ask;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::io::AsyncReadExt;

    #[tokio::test]
    async fn write_reports_progress_for_each_piece_of_a_long_message() {
        let (near, mut far) = tokio::io::duplex(1_024);
        let (_, mut out) = split_into_frame_reader_and_writer(near);
        let (sender, mut receiver) = mpsc::channel(1);
        let req = Ask { call: 1, kind: PING, within_ms: 0, body: vec![7; 100 << 10].into() };
        sender.try_send(req.clone()).unwrap();
        drop(sender);
        let pieces = AtomicUsize::new(0);
        let writing = write_queued_messages_in_batches(
            &mut out,
            &mut receiver,
            |req| Some((req, ())),
            || {
                pieces.fetch_add(1, Ordering::Relaxed);
            },
        );
        let mut received = Vec::new();
        let (written, read) = tokio::join!(writing, far.read_to_end(&mut received));
        written.unwrap();
        assert_eq!((read.unwrap(), &received[4..]), (4 + req.encoded_len(), &req.encode_to_vec()[..]));
        assert!(pieces.load(Ordering::Relaxed) >= 100, "a hundred pieces of a KiB");
    }
}
