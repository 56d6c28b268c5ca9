//! A connection after its TLS handshake. Reads fail once the client is no longer allowed to stay connected.

use crate::{
    connection_limit::ConnectionSlot,
    listen::ListenerConfig,
    strangers::{Admission, AdmissionWatch},
    tls::ProvenChain,
    write_coalescer::WriteCoalescer,
};
use claviger_core::time::UnixMs;
use std::{
    io,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::Instant,
};
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

/// Grace period for a new connection with a certificate, in milliseconds. The connection stays open this long, so that the caller can
/// learn why its calls are rejected. There is no grace period if the certificate expires or its CA is no longer trusted.
pub const CLOSE_GRACE_MS: u64 = 5_000;

pub struct AcceptedConnection<I> {
    stream: TlsStream<TcpStream>,
    coalescer: WriteCoalescer,
    info: I,
    proof: Proof<I>,
    listener_config: Arc<ListenerConfig<I>>,
}

/// The credential that allows a client to stay connected.
pub enum Proof<I> {
    Certificate(ProvenCertificate),
    Token(AdmissionWatch<I>),
}

pub struct ProvenCertificate {
    pub chain: ProvenChain,
    pub expires_at: UnixMs,
    pub since: Instant,
    pub _slot: ConnectionSlot,
}

impl<I> AcceptedConnection<I> {
    pub fn new(
        stream: TlsStream<TcpStream>,
        listener_config: Arc<ListenerConfig<I>>,
        info: I,
        proof: Proof<I>,
    ) -> Self {
        AcceptedConnection { stream, coalescer: WriteCoalescer::default(), info, proof, listener_config }
    }

    pub fn peer_info(&self) -> &I {
        &self.info
    }

    /// Returns None on a port that authenticates by certificate.
    pub fn admission(&self) -> Option<Arc<Admission<I>>> {
        match &self.proof {
            Proof::Certificate(_) => None,
            Proof::Token(watch) => Some(watch.admission.clone()),
        }
    }

    /// Returns the reason if the connection must be closed now.
    fn close_reason(&mut self) -> Option<&'static str> {
        let config = &self.listener_config;
        let certificate = match &mut self.proof {
            Proof::Certificate(certificate) => certificate,
            Proof::Token(watch) => return watch.close_reason(&*config.close_reason),
        };

        if config.clock.now() > certificate.expires_at {
            return Some("the certificate of this connection has expired");
        }
        if !certificate.chain.is_still_trusted() {
            return Some("the CA of this connection's certificate is no longer trusted");
        }

        if certificate.since.elapsed() <= Duration::from_millis(CLOSE_GRACE_MS) {
            return None;
        }
        (config.close_reason)(&self.info)
    }

    /// Fails if the connection was evicted. Both reads and writes call this. Otherwise an unauthenticated client could keep its
    /// connection open by never reading the responses.
    fn check_not_evicted(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        match &mut self.proof {
            Proof::Certificate(_) => Ok(()),
            Proof::Token(watch) => watch.check_not_evicted(cx),
        }
    }

    fn should_delay_write(&mut self, cx: &mut Context<'_>, bytes: usize) -> bool {
        self.coalescer.should_delay(cx, bytes, &*self.listener_config.more_follows)
    }
}

impl<I: Clone + Send + Sync + 'static> Connected for AcceptedConnection<I> {
    type ConnectInfo = I;
    fn connect_info(&self) -> I {
        self.info.clone()
    }
}

impl<I: Unpin> AsyncRead for AcceptedConnection<I> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if let Some(reason) = this.close_reason() {
            return Poll::Ready(Err(io::Error::other(reason)));
        }

        let Proof::Token(watch) = &mut this.proof else { return Pin::new(&mut this.stream).poll_read(cx, buf) };
        watch.check_not_evicted(cx)?;
        if !watch.may_read() {
            return Poll::Pending;
        }

        let before = buf.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buf);
        watch.count_read_bytes(buf.filled().len() - before);
        read
    }
}

impl<I: Unpin> AsyncWrite for AcceptedConnection<I> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_not_evicted(cx)?;
        if self.should_delay_write(cx, buf.len()) {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_not_evicted(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_not_evicted(cx)?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_not_evicted(cx)?;
        if let [only] = bufs
            && self.should_delay_write(cx, only.len())
        {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
