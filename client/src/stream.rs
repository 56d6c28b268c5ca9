//! Encrypts and decrypts files and pipes of any size. The client normally does this locally, with a message key (`chunks.rs`). If the
//! nodes run an older release, a node does the work instead.

use crate::call::Client;
use crate::chunks::{ChunkCipher, STREAM_HEADER_BYTES, is_known_format};
use crate::crypto::to_context_pairs;
use crate::error::{AttemptFailure, Error};
use crate::stream_outcome::{StreamDone, StreamError};
use crate::token_file::new_request_with_token_of;
use bytes::{Bytes, BytesMut};
use claviger_proto::rpc::{self, Rpc};
use claviger_proto::v1::crypto_client::CryptoClient;
use claviger_proto::v1::{
    self, decrypt_stream_request as to_open, decrypt_stream_response as opened, encrypt_stream_request as to_seal,
    encrypt_stream_response as sealed,
};
use std::future::Future;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of bytes in one frame.
const PIECE_BYTES: usize = 65_536;
/// Maximum number of frames that are queued until the connection accepts them.
const PIECES_WAITING_MAX: usize = 4;

/// Streams process plaintexts of any size in constant memory. The deadline applies only to opening a stream. After that, the client
/// relies on the connection to detect a node that no longer answers.
///
/// A stream that broke off is neither resumed nor repeated, and its incomplete ciphertext does not decrypt.
impl Client {
    /// Encrypts all of `from` into `to`, under the version that is primary now. `Ok` means that the whole ciphertext
    /// was written and flushed.
    ///
    /// A node provides a message key for this one ciphertext, and the client encrypts locally, so the input is never sent. Nodes of older
    /// releases have no message keys. In that case the input is sent to a node, which encrypts it.
    pub async fn encrypt_stream(
        &self,
        name: &str,
        context: &[(String, String)],
        from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> Result<StreamDone, StreamError> {
        let Some(key) = self.request_message_key(name, context).await.map_err(StreamError::NotBegun)? else {
            return self.encrypt_at_node(name, context, from, to).await;
        };

        let cipher = ChunkCipher::new(&key.header, &key.message_key, &key.associated_data);
        let cipher = cipher.ok_or_else(|| StreamError::NotBegun(unknown_format_error()))?;
        cipher.encrypt_stream_with_header(&key.header, key.version, from, to).await
    }

    /// Requests a message key. Nodes of 0.2.0 have only `GenerateMessageKey`. Returns `None` for nodes of 0.1.0, which
    /// have neither call.
    async fn request_message_key(
        &self,
        name: &str,
        context: &[(String, String)],
    ) -> Result<Option<v1::GenerateMessageKeyResponse>, Error> {
        let request = v1::GenerateFileKeyRequest { name: name.into(), context: to_context_pairs(context), read: None };
        if let Some(key) = self.call_if_implemented(rpc::GenerateFileKey, request.clone()).await? {
            let v1::GenerateFileKeyResponse { header, message_key, associated_data, version, revision } = key;
            return Ok(Some(v1::GenerateMessageKeyResponse {
                header,
                message_key,
                associated_data,
                version,
                revision,
            }));
        }

        let request =
            v1::GenerateMessageKeyRequest { name: request.name, context: request.context, read: request.read };
        self.call_if_implemented(rpc::GenerateMessageKey, request).await
    }

    async fn encrypt_at_node(
        &self,
        name: &str,
        context: &[(String, String)],
        from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> Result<StreamDone, StreamError> {
        let start = v1::EncryptStreamStart {
            name: name.into(),
            context: to_context_pairs(context),
            min_revision: self.floor().min_revision(),
        };
        let request = v1::EncryptStreamRequest { part: Some(to_seal::Part::Start(start)) };
        let open = |channel, request: Request<v1::EncryptStreamRequest>| async move {
            open_with_first_frame(
                request,
                |frames| async move { CryptoClient::new(channel).encrypt_stream(frames).await },
            )
            .await
        };

        let halves =
            self.call_with_failover(rpc::EncryptStream::RETRY, request, open).await.map_err(StreamError::NotBegun)?;
        let frame = |bytes| v1::EncryptStreamRequest { part: Some(to_seal::Part::Plaintext(bytes)) };
        self.send_input_and_write_output(halves, frame, from, to).await
    }

    /// Decrypts the output of [`Client::encrypt_stream`] into `to`, with the same key and context.
    ///
    /// Every byte that is written to `to` has been verified, but the output may be truncated unless the result is `Ok`. Do not use the
    /// output before the call has returned `Ok`. Write a file under another name, and rename it afterwards. A program that reads from a
    /// pipe must wait until the writing program has exited successfully.
    pub async fn decrypt_stream(
        &self,
        name: &str,
        context: &[(String, String)],
        mut from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> Result<StreamDone, StreamError> {
        let header = read_up_to(&mut from, STREAM_HEADER_BYTES).await.map_err(StreamError::Read)?;
        let name = name.to_owned();
        let context = to_context_pairs(context);
        let request = v1::OpenMessageKeyRequest {
            name: name.clone(),
            context: context.clone(),
            header: header.clone(),
            read: None,
        };

        // If the format is unknown, let a node decrypt the stream. The node may know newer formats, and otherwise gives the better error
        // message.
        let key = if is_known_format(&header) {
            self.call_if_implemented(rpc::OpenMessageKey, request).await.map_err(StreamError::NotBegun)?
        } else {
            None
        };
        if let Some(key) = key {
            let cipher = ChunkCipher::new(&header, &key.message_key, &key.associated_data);
            let cipher = cipher.ok_or_else(|| StreamError::NotBegun(unknown_format_error()))?;
            return cipher.decrypt_stream_after_header(key.version, from, to).await;
        }

        let start = v1::DecryptStreamStart { name, context, header, min_revision: self.floor().min_revision() };
        let request = v1::DecryptStreamRequest { part: Some(to_open::Part::Start(start)) };
        let open = |channel, request: Request<v1::DecryptStreamRequest>| async move {
            open_with_first_frame(
                request,
                |frames| async move { CryptoClient::new(channel).decrypt_stream(frames).await },
            )
            .await
        };

        let halves =
            self.call_with_failover(rpc::DecryptStream::RETRY, request, open).await.map_err(StreamError::NotBegun)?;
        let frame = |bytes| v1::DecryptStreamRequest { part: Some(to_open::Part::Ciphertext(bytes)) };
        self.send_input_and_write_output(halves, frame, from, to).await
    }

    /// Sends all of `from`, and writes all answers at the same time.
    async fn send_input_and_write_output<Frame, Answer: IntoResponsePart>(
        &self,
        StreamHalves { frames, answers }: StreamHalves<Frame, Answer>,
        frame: impl Fn(Bytes) -> Frame,
        from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> Result<StreamDone, StreamError> {
        let mut progress = StreamProgress { version: 0, written_bytes: 0 };
        let mut receiving = Box::pin(self.write_responses_to_output(answers, to, &mut progress));
        let mut sending = Box::pin(send_input(from, frames, frame));

        let sent = tokio::select! {
            biased;
            // The stream ended before the node had received all input. Either the node refused the call, or the server is not a Claviger
            // node.
            result = &mut receiving => return result.and_then(|_| Err(ended_early_error())),
            sent = &mut sending => sent,
        };

        if let Err(InputReadError { cause, frames }) = sent {
            // Drop the receiving half first, to cancel the call. Otherwise the node would mistake the partial input for
            // a complete one.
            drop(receiving);
            drop(frames);
            return Err(StreamError::Read(cause));
        }
        receiving.await
    }

    async fn write_responses_to_output<Answer: IntoResponsePart>(
        &self,
        mut answers: Streaming<Answer>,
        mut to: impl AsyncWrite + Unpin,
        progress: &mut StreamProgress,
    ) -> Result<StreamDone, StreamError> {
        loop {
            let written_bytes = progress.written_bytes;
            let midway = |error| StreamError::Midway { error, written_bytes };
            let answer =
                answers.message().await.map_err(|status| midway(AttemptFailure::from_status(&status).into_error()))?;
            let Some(answer) = answer else { break };

            let bytes = match answer.into_part().ok_or_else(|| midway(unknown_format_error()))? {
                ResponsePart::Started { version, revision, header } => {
                    self.observe_revision(revision);
                    progress.version = version;
                    header
                }
                ResponsePart::Bytes(bytes) => bytes,
            };

            to.write_all(&bytes).await.map_err(StreamError::Write)?;
            progress.written_bytes += bytes.len() as u64;
        }

        to.flush().await.map_err(StreamError::Write)?;
        let StreamProgress { version, written_bytes } = *progress;
        Ok(StreamDone { version, written_bytes })
    }
}

struct StreamProgress {
    version: u32,
    written_bytes: u64,
}

/// Both ends of a new stream.
struct StreamHalves<Frame, Answer> {
    frames: mpsc::Sender<Frame>,
    answers: Streaming<Answer>,
}

/// The contents of an answer.
enum ResponsePart {
    Started { version: u32, revision: u64, header: Bytes },
    Bytes(Bytes),
}

trait IntoResponsePart {
    fn into_part(self) -> Option<ResponsePart>;
}

impl IntoResponsePart for v1::EncryptStreamResponse {
    fn into_part(self) -> Option<ResponsePart> {
        Some(match self.part? {
            sealed::Part::Started(v1::EncryptStreamStarted { header, version, revision }) => {
                ResponsePart::Started { version, revision, header }
            }
            sealed::Part::Ciphertext(bytes) => ResponsePart::Bytes(bytes),
        })
    }
}

impl IntoResponsePart for v1::DecryptStreamResponse {
    fn into_part(self) -> Option<ResponsePart> {
        Some(match self.part? {
            opened::Part::Started(v1::DecryptStreamStarted { version, revision }) => {
                ResponsePart::Started { version, revision, header: Bytes::new() }
            }
            opened::Part::Plaintext(bytes) => ResponsePart::Bytes(bytes),
        })
    }
}

/// Opens a stream with its first frame. The server gets no deadline, because the stream may take long.
async fn open_with_first_frame<Frame, Answer, Called>(
    request: Request<Frame>,
    call: impl FnOnce(Request<ReceiverStream<Frame>>) -> Called,
) -> Result<Response<StreamHalves<Frame, Answer>>, Status>
where
    Called: Future<Output = Result<Response<Streaming<Answer>>, Status>>,
{
    let (frames, waiting) = mpsc::channel(PIECES_WAITING_MAX);
    let stream = new_request_with_token_of(&request, ReceiverStream::new(waiting));
    frames
        .try_send(request.into_inner())
        .map_err(|_| Status::internal("cannot queue the first frame of the stream"))?;

    let answers = call(stream).await?;
    Ok(answers.map(|answers| StreamHalves { frames, answers }))
}

/// An error from reading the input. It holds the sending half, because dropping that half would end the stream as if the input were
/// complete.
struct InputReadError<Frame> {
    cause: io::Error,
    frames: mpsc::Sender<Frame>,
}

/// Sends all of `from`, then closes the sending half. If the node stops accepting input, the reason arrives in the response stream.
async fn send_input<Frame>(
    mut from: impl AsyncRead + Unpin,
    frames: mpsc::Sender<Frame>,
    frame: impl Fn(Bytes) -> Frame,
) -> Result<(), InputReadError<Frame>> {
    loop {
        let piece = match read_up_to(&mut from, PIECE_BYTES).await {
            Ok(piece) => piece,
            Err(cause) => return Err(InputReadError { cause, frames }),
        };
        if piece.is_empty() {
            return Ok(());
        }
        if frames.send(frame(piece)).await.is_err() {
            // The node has stopped accepting input. Wait here, so that the receiving side can report the node's reason.
            return std::future::pending().await;
        }
    }
}

/// Reads the next `bytes_max` bytes, or fewer at the end of the input.
async fn read_up_to(from: &mut (impl AsyncRead + Unpin), bytes_max: usize) -> io::Result<Bytes> {
    let mut piece = BytesMut::with_capacity(bytes_max);
    let mut rest = from.take(bytes_max as u64);
    while piece.len() < bytes_max && rest.read_buf(&mut piece).await? > 0 {}
    Ok(piece.freeze())
}

fn ended_early_error() -> StreamError {
    let message = "the node ended the stream before it had received everything".into();
    StreamError::Midway { error: Error::Broken { message }, written_bytes: 0 }
}

fn unknown_format_error() -> Error {
    Error::Broken { message: "this release of the client cannot read the node's answer".into() }
}
