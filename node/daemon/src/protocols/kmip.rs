//! Serves one KMIP connection. Each request is answered before the next one is read.

use super::CallerStream;
use crate::in_flight::InFlightLimit;
use crate::listen::{StopSignal, wait_for_stop};
use crate::shares::ToHolder;
use claviger_core::policy::NodeSealState;
use claviger_kmip::{KmipFailure, ttlv::HEAD_BYTES};
use claviger_server::Session;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Timeout for reading a request after its first byte, and for writing a response. There is no timeout between requests.
const MESSAGE_WAIT: Duration = Duration::from_secs(30);

pub async fn serve_connection(mut stream: CallerStream, session: Session, in_flight: InFlightLimit, stop: StopSignal) {
    // An error only means that the connection has ended.
    let _ = answer_requests(&mut stream, &session, &in_flight, stop).await;
    super::drain_and_close(stream).await;
}

async fn answer_requests(
    stream: &mut CallerStream,
    session: &Session,
    in_flight: &InFlightLimit,
    stop: StopSignal,
) -> io::Result<()> {
    let mut stopped = std::pin::pin!(wait_for_stop(stop));
    loop {
        let first = tokio::select! {
            biased;
            () = &mut stopped => return Ok(()),
            first = stream.read_u8() => first?,
        };
        let request = match read_request(stream, first).await {
            Ok(request) => request,
            Err(failure) => {
                let refusal = claviger_kmip::refuse_unreadable_request(session, failure).await;
                return write_response(stream, &refusal).await;
            }
        };

        // Close the connection if the node is not unsealed, because a client fails over after a lost connection but not after an
        // error. Keep the connection if the node has only lost its quorum. The quorum often returns within seconds, and if we closed
        // the connection, Ceph would keep trying to use it.
        if session.current_seal_state() != NodeSealState::Open {
            return Ok(());
        }

        let permit = in_flight.admit(&session.connection.to_holder()).await;
        let response = match permit {
            Some(_) => claviger_kmip::handle_request(session, &request).await,
            None => claviger_kmip::encode_refusal(session, KmipFailure::overloaded()),
        };
        write_response(stream, &response).await?;
    }
}

/// Reads one request. The buffer grows only as bytes arrive, regardless of the length that the client claims.
async fn read_request(from: &mut (impl AsyncRead + Unpin), first: u8) -> Result<Vec<u8>, KmipFailure> {
    let cut_off = || KmipFailure::invalid_message("the request was cut off, or did not arrive within 30 s");
    let read = async {
        let mut head = [first; HEAD_BYTES];
        from.read_exact(&mut head[1..]).await.map_err(|_| cut_off())?;
        let length = claviger_kmip::request_body_length(head)?;

        let mut request = head.to_vec();
        let arrived = from.take(length as u64).read_to_end(&mut request).await;
        if arrived.is_ok_and(|bytes| bytes == length) { Ok(request) } else { Err(cut_off()) }
    };
    timeout(MESSAGE_WAIT, read).await.map_err(|_| cut_off())?
}

/// Sends the response in one write, because libkmip reads the body from a single TLS record.
async fn write_response(stream: &mut CallerStream, response: &[u8]) -> io::Result<()> {
    timeout(MESSAGE_WAIT, stream.write_all(response)).await??;
    timeout(MESSAGE_WAIT, stream.flush()).await?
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
