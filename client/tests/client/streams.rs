//! Streams of any size through a fake node.

use claviger_client::{Client, Error, StreamDone, StreamError};
use claviger_fake_node::{
    FakeNode, NAME, Script, TestPki, constant_script, new_client_with_deadline, start_open_fake_node,
};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, ReadBuf};
use tonic::Status;

fn start_node_and_client(script: Script) -> (FakeNode, Client) {
    let pki = TestPki::new();
    let node = start_open_fake_node(&pki, 1, script);
    let client = new_client_with_deadline(&pki, &[node.address.to_string()], 5_000);
    (node, client)
}

/// Returns some bytes, and then fails.
struct FailingReader(usize);

impl AsyncRead for FailingReader {
    fn poll_read(mut self: Pin<&mut Self>, _: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let bytes = buf.remaining().min(self.0);
        if bytes == 0 {
            return Poll::Ready(Err(io::Error::other("the disk is gone")));
        }
        buf.put_slice(&vec![7; bytes]);
        self.0 -= bytes;
        Poll::Ready(Ok(()))
    }
}

fn error_text<T: std::fmt::Debug>(result: Result<T, StreamError>) -> String {
    match result {
        Ok(done) => panic!("{done:?}"),
        Err(error) => error.to_string(),
    }
}

#[tokio::test]
async fn streams_round_trip() {
    let (_node, client) = start_node_and_client(constant_script(|| Ok(9)));
    for bytes in [0, 1, 65_536, 1_000_000] {
        let plaintext = vec![7; bytes];
        let (mut sealed, mut opened) = (Vec::new(), Vec::new());
        let done = client.encrypt_stream(NAME, &[], &plaintext[..], &mut sealed).await.unwrap();
        assert_eq!(done, StreamDone { version: 1, written_bytes: 112 + bytes as u64 });
        client.decrypt_stream(NAME, &[], &sealed[..], &mut opened).await.unwrap();
        assert!(opened == plaintext);
        assert_eq!(client.revision(), 9);
    }
}

#[tokio::test]
async fn stream_is_retried_only_while_opening() {
    let (node, client) = start_node_and_client(Arc::new(|_, before| match before {
        0 => Err(Status::unavailable("unavailable: no majority")),
        _ => Ok(1),
    }));
    let mut sealed = Vec::new();
    client.encrypt_stream(NAME, &[], &b"x"[..], &mut sealed).await.unwrap();
    assert_eq!(node.count_calls("EncryptStream"), 2);
    let input = [vec![7; 65_536], b"!".to_vec()].concat();
    let result = client.encrypt_stream(NAME, &[], &input[..], &mut sealed).await;
    let Err(StreamError::Midway { error: Error::Refused { .. }, .. }) = result else { panic!("{result:?}") };
    assert_eq!(node.count_calls("EncryptStream"), 3, "midway it is not tried again");
}

#[tokio::test]
async fn refused_stream_writes_nothing() {
    let (_node, client) = start_node_and_client(constant_script(|| Err(Status::permission_denied("denied: x"))));
    let mut sealed = Vec::new();
    let result = client.encrypt_stream(NAME, &[], &b"x"[..], &mut sealed).await;
    assert!(matches!(result, Err(StreamError::NotBegun(Error::Denied { .. }))));
    assert!(sealed.is_empty());
}

#[tokio::test]
async fn input_error_fails_the_stream() {
    let (_node, client) = start_node_and_client(constant_script(|| Ok(1)));
    let result = client.encrypt_stream(NAME, &[], FailingReader(100_000), Vec::new()).await;
    assert_eq!(error_text(result), "the input: the disk is gone");
}

#[tokio::test]
async fn stream_that_the_node_ends_early_is_an_error() {
    let (_node, client) = start_node_and_client(constant_script(|| Ok(1)));
    let input = [vec![b'.'; 65_536], vec![7; 10_000_000]].concat();
    let result = client.encrypt_stream(NAME, &[], &input[..], Vec::new()).await;
    assert!(error_text(result).contains("before it had received everything"));
}

#[tokio::test]
async fn full_output_fails_the_stream() {
    let (_node, client) = start_node_and_client(constant_script(|| Ok(1)));
    let mut full = [0; 200];
    let result = client.encrypt_stream(NAME, &[], &[7; 100_000][..], io::Cursor::new(&mut full[..])).await;
    assert!(error_text(result).starts_with("the output: "));
}
