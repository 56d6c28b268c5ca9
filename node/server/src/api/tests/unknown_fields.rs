//! Unknown fields in extensible messages. These tests treat some messages of 0.3.0 as extensible.

use super::*;
use crate::api::malformed_requests::MalformedRequestLayer;
use crate::api::unknown_fields::{KNOWN_FIELDS, KnownFields};
use crate::api::{GrpcApi, MESSAGE_BYTES_MAX};
use bytes::Bytes;
use claviger_proto::extensible::MESSAGES_OF_0_3_0;
use claviger_proto::v1::{crypto_server::CryptoServer, pipeline_request::Ask};
use http_body::Frame;
use prost::Message;
use std::pin::Pin;
use std::task::{Context, Poll};
use tonic::codegen::{Service as _, http};
use tonic_types::StatusExt;

/// Field 99 with the number 1.
const UNKNOWN_FIELD: &[u8] = &[0x98, 0x06, 0x01];

/// A body that arrives in these pieces.
struct Pieces(std::vec::IntoIter<Bytes>);

impl http_body::Body for Pieces {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        Poll::Ready(self.0.next().map(|piece| Ok(Frame::data(piece))))
    }
}

static THREE_EXTENSIBLE: std::sync::LazyLock<KnownFields> = std::sync::LazyLock::new(|| {
    let extensible = ["claviger.v1.EncryptRequest", "claviger.v1.ContextPair", "claviger.v1.PipelineRequest"];
    let others: Vec<_> = MESSAGES_OF_0_3_0.lines().filter(|name| !extensible.contains(name)).collect();
    KnownFields::new(&Message::decode(claviger_proto::DESCRIPTOR_SET).unwrap(), &others.join("\n"))
});

fn with_prefix(message: &[u8]) -> Vec<u8> {
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
}

/// A field with a number below 16, and a value of less than 128 bytes.
fn nested(number: u8, value: &[u8]) -> Vec<u8> {
    [&[(number << 3) | 2, u8::try_from(value.len()).unwrap()][..], value].concat()
}

impl TestNode {
    /// Sends `body` to an RPC of `Crypto`, in pieces of `piece_bytes`. Returns whether any answer came, and the status.
    async fn send_raw(
        &self,
        known: &'static KnownFields,
        rpc: &str,
        body: &[u8],
        piece_bytes: usize,
    ) -> (bool, Status) {
        let server = CryptoServer::new(GrpcApi::new(self.node.unsealer()));
        let mut server =
            MalformedRequestLayer::new(server, self.node.service(), MESSAGE_BYTES_MAX, "this request is too long")
                .with_known_fields(known);
        let pieces: Vec<Bytes> = body.chunks(piece_bytes).map(Bytes::copy_from_slice).collect();
        let request = http::Request::post(format!("/claviger.v1.Crypto/{rpc}"));
        let mut request = request.body(tonic::body::Body::new(Pieces(pieces.into_iter()))).unwrap();
        request.extensions_mut().insert(ClientConnection::from_certificate(Some(&self.app.der)));
        let (head, mut body) = server.call(request).await.unwrap().into_parts();
        let (mut answered, mut headers) = (false, head.headers);
        while let Some(frame) = std::future::poll_fn(|cx| http_body::Body::poll_frame(Pin::new(&mut body), cx)).await {
            match frame.unwrap().into_trailers() {
                Ok(trailers) => headers = trailers,
                Err(_) => answered = true,
            }
        }
        (answered, Status::from_header_map(&headers).unwrap())
    }
}

fn refusal_of_field_99(message: &str) -> String {
    format!(
        "InvalidArgument: refused: this node does not know field 99 of claviger.v1.{message}: leave the field out, \
         or upgrade the nodes"
    )
}

#[test]
fn refuses_unknown_fields_only_in_extensible_messages() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let good = encrypt_request("a", b"x").encode_to_vec();
        let pair = [&context_pairs(&[("year", "2026")])[0].encode_to_vec()[..], UNKNOWN_FIELD].concat();
        let send = async |known, added: &[u8], piece_bytes| {
            test_node.send_raw(known, "Encrypt", &with_prefix(&[&good[..], added].concat()), piece_bytes).await
        };
        for piece_bytes in [1, 1000] {
            for (added, message) in [(UNKNOWN_FIELD.to_vec(), "EncryptRequest"), (nested(3, &pair), "ContextPair")] {
                let from = test_node.node.next_audit_record_number();
                let (answered, status) = send(&THREE_EXTENSIBLE, &added, piece_bytes).await;
                assert_eq!((answered, format_status(&status)), (false, refusal_of_field_99(message)));
                assert_eq!(status.get_details_error_info().unwrap().reason, "bad_request");
                assert_eq!(test_node.audit_record_summaries_from(from), ["1 Encrypt of 0 bad_request"]);
                assert!(send(&KNOWN_FIELDS, &added, piece_bytes).await.0, "a released call ignores the field");
            }
            assert!(send(&THREE_EXTENSIBLE, &[], piece_bytes).await.0);
            // Field 4 is a ReadOptions, which is not extensible.
            assert!(send(&THREE_EXTENSIBLE, &nested(4, UNKNOWN_FIELD), piece_bytes).await.0);
        }
    });
}

#[test]
fn refuses_an_unknown_field_in_a_later_message_of_a_stream() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let good = v1::PipelineRequest { id: 1, ask: Some(Ask::Encrypt(encrypt_request("a", b"x"))) };
        let good = with_prefix(&good.encode_to_vec());
        let (answered, status) = test_node.send_raw(&THREE_EXTENSIBLE, "Pipeline", &good.repeat(3), 7).await;
        assert_eq!((answered, status.code()), (true, tonic::Code::Ok));

        let bad = nested(2, &[&encrypt_request("a", b"x").encode_to_vec()[..], UNKNOWN_FIELD].concat());
        let (_, status) =
            test_node.send_raw(&THREE_EXTENSIBLE, "Pipeline", &[good, with_prefix(&bad)].concat(), 1000).await;
        assert_eq!(format_status(&status), refusal_of_field_99("EncryptRequest"));
    });
}

#[test]
fn refuses_an_extensible_message_that_is_broken_or_too_long() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let unreadable = "the request cannot be decoded; send a message that matches the .proto files of claviger.v1";
        // A field that ends before its length, a message that does, and a prefix that announces one byte more than 4 MiB.
        for (body, expected) in [
            (&b"\0\0\0\0\x02\n\x05"[..], unreadable),
            (&b"\0\0\0\0\x02\n"[..], unreadable),
            (&b"\0\0@\0\x01"[..], "this request is too long"),
        ] {
            let (answered, status) = test_node.send_raw(&THREE_EXTENSIBLE, "Encrypt", body, 1000).await;
            assert!(!answered && status.message().ends_with(expected), "{status}");
        }
    });
}
