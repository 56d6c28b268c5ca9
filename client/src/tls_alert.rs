//! A TLS connection that remembers the alert with which the node closed it. In TLS 1.3, a node checks our certificate only after our
//! side of the handshake has finished, and gRPC reports only that the connection broke.

use crate::socket::Socket;
use rustls::AlertDescription;
use std::io::{Error, ErrorKind, IoSlice, Result};
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_rustls::client::TlsStream;

/// Set when an alert has arrived.
pub(crate) type AlertCell = Arc<OnceLock<AlertDescription>>;

pub(crate) struct AlertRecordingStream {
    stream: TlsStream<Socket>,
    alert: AlertCell,
    /// Why writing has failed.
    write_error: Option<Error>,
}

impl AlertRecordingStream {
    pub(crate) fn new(stream: TlsStream<Socket>) -> (Self, AlertCell) {
        let alert = AlertCell::default();
        (AlertRecordingStream { stream, alert: alert.clone(), write_error: None }, alert)
    }

    fn record_alert(&self, error: &Error) {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
        if let Some(rustls::Error::AlertReceived(alert)) = cause {
            let _ = self.alert.set(*alert); // only the first alert counts
        }
    }

    /// If a write has failed, reads from the connection before it reports the error. The node may have sent an alert before it closed the
    /// connection.
    fn read_alert_if_write_failed<T>(&mut self, cx: &mut Context<'_>, result: Poll<Result<T>>) -> Poll<Result<T>> {
        match result {
            Poll::Ready(Err(error)) => {
                self.write_error = Some(error);
                self.poll_for_alert_then_fail(cx)
            }
            result => result,
        }
    }

    fn poll_for_alert_then_fail<T>(&mut self, cx: &mut Context<'_>) -> Poll<Result<T>> {
        let mut unread = [0; 256];
        loop {
            let mut to = ReadBuf::new(&mut unread);
            match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut to)) {
                Ok(()) if !to.filled().is_empty() => {}
                Ok(()) => break,
                Err(error) => {
                    self.record_alert(&error);
                    break;
                }
            }
        }
        Poll::Ready(Err(self.write_error.take().unwrap_or(ErrorKind::BrokenPipe.into())))
    }
}

impl AsyncRead for AlertRecordingStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let result = Pin::new(&mut self.stream).poll_read(cx, to);
        if let Poll::Ready(Err(error)) = &result {
            self.record_alert(error);
        }
        result
    }
}

impl AsyncWrite for AlertRecordingStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        if self.write_error.is_some() {
            return self.poll_for_alert_then_fail(cx);
        }
        let result = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.read_alert_if_write_failed(cx, result)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<Result<usize>> {
        if self.write_error.is_some() {
            return self.poll_for_alert_then_fail(cx);
        }
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        self.read_alert_if_write_failed(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        if self.write_error.is_some() {
            return self.poll_for_alert_then_fail(cx);
        }
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.read_alert_if_write_failed(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
