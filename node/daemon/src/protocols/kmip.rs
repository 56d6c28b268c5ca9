//! One KMIP connection: a request, its response, and the next.

use crate::in_flight::InFlight;
use crate::listen::{Guest, Stop, stopped};
use claviger_core::policy::SealView;
use claviger_kmip::{Failure, ttlv::HEAD_BYTES};
use claviger_server::{Connection, Session};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Timeout for the rest of a request that has begun, and for writing a response. Between requests a client may be
/// silent as long as it likes.
const MESSAGE_WAIT: Duration = Duration::from_secs(30);

pub async fn talk(mut guest: Guest<Connection>, session: Session, in_flight: InFlight, stop: Stop) {
    // An error only means that the connection has ended.
    let _ = answer_all(&mut guest, &session, &in_flight, stop).await;
    super::close(guest).await;
}

async fn answer_all(
    guest: &mut Guest<Connection>,
    session: &Session,
    in_flight: &InFlight,
    stop: Stop,
) -> io::Result<()> {
    let mut stopped = std::pin::pin!(stopped(stop));
    loop {
        let first = tokio::select! {
            biased;
            () = &mut stopped => return Ok(()),
            first = guest.read_u8() => first?,
        };
        let request = match read_request(guest, first).await {
            Ok(request) => request,
            Err(failure) => return write(guest, &claviger_kmip::refusal(session, failure)).await,
        };
        // A client tries its next server when it loses the connection, but not when it gets an error. A majority is often back
        // within seconds, and Ceph would keep using the closed connection.
        if session.seal_view() != SealView::Open {
            return Ok(());
        }
        let permit = in_flight.enter(session.connection.key());
        let response = match permit {
            Some(_) => claviger_kmip::answer(session, &request).await,
            None => claviger_kmip::refusal(session, Failure::overloaded()),
        };
        write(guest, &response).await?;
    }
}

/// The buffer grows with the bytes that arrive, not with the length that the client claims.
async fn read_request(from: &mut (impl AsyncRead + Unpin), first: u8) -> Result<Vec<u8>, Failure> {
    let cut_off = || Failure::invalid_message("the request was cut off, or did not arrive within 30 s");
    let read = async {
        let mut head = [first; HEAD_BYTES];
        from.read_exact(&mut head[1..]).await.map_err(|_| cut_off())?;
        let (length, mut request) = (claviger_kmip::body_bytes(head)?, head.to_vec());
        let arrived = from.take(length as u64).read_to_end(&mut request).await;
        if arrived.is_ok_and(|bytes| bytes == length) { Ok(request) } else { Err(cut_off()) }
    };
    timeout(MESSAGE_WAIT, read).await.map_err(|_| cut_off())?
}

/// In one write: libkmip reads the body from one TLS record.
async fn write(guest: &mut Guest<Connection>, response: &[u8]) -> io::Result<()> {
    timeout(MESSAGE_WAIT, guest.write_all(response)).await??;
    timeout(MESSAGE_WAIT, guest.flush()).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_that_stalls_or_is_cut_off_is_refused() {
        let begun = [0, 0x78, 1, 0, 0, 0, 16, 0x42];
        let (mut client, mut server) = tokio::io::duplex(64);
        client.write_all(&begun).await.unwrap();
        let began = tokio::time::Instant::now();
        assert!(read_request(&mut server, 0x42).await.unwrap_err().message.contains("30 s"));
        assert_eq!(began.elapsed(), MESSAGE_WAIT);
        assert!(read_request(&mut &begun[..], 0x42).await.unwrap_err().message.contains("cut off"));
    }
}
