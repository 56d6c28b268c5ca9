//! The listeners for KMIP and Transit. They accept the same certificates as the callers' listener, and each has limits of the same size.

pub mod kmip;
pub mod transit;

use crate::in_flight::InFlightLimit;
use crate::listen::{self, ListenerConfig, StopSignal, VerifiedConnection};
use claviger_server::service::Service;
use claviger_server::{ClientConnection, Session};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Runs `serve_connection` for each connection until `stop`; then lets requests under way finish.
pub async fn accept_and_serve_connections<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    config: ListenerConfig<ClientConnection>,
    service: Arc<Service>,
    stop: StopSignal,
    serve_connection: fn(VerifiedConnection<ClientConnection>, Session, InFlightLimit, StopSignal) -> F,
) -> Result<(), tonic::transport::Error> {
    let in_flight = InFlightLimit::new(config.limits.requests_in_flight, config.traffic.clone());
    let ((mut verified_rx, _accepting), mut tasks) =
        (listen::spawn_tls_accept_loop(listener, config, stop.clone()), JoinSet::new());
    while let Some(stream) = verified_rx.recv().await {
        while tasks.try_join_next().is_some() {}
        let session = Session::new(service.clone(), stream.peer_info().clone());
        tasks.spawn(serve_connection(stream, session, in_flight.clone(), stop.clone()));
    }
    while tasks.join_next().await.is_some() {}
    Ok(())
}

/// Reads what the client still sends: closing with unread bytes resets the connection, and the client could lose the last response.
async fn drain_and_close(mut stream: VerifiedConnection<ClientConnection>) {
    let drained = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = tokio::time::timeout(CLOSE_WAIT, drained).await;
}
