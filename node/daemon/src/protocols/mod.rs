//! The listeners for KMIP, for Transit, and for callers with tokens. Each has its own limits, with the same values as the main
//! caller listener.

pub mod aws;
mod bearer;
mod http1;
pub mod kmip;
mod token_expiry;
pub mod token_grpc;
pub mod transit;

use crate::connection::AcceptedConnection;
use crate::in_flight::InFlightLimit;
use crate::listen::{self, ListenerConfig, StopSignal, wait_for_stop};
use crate::strangers::Admission;
use claviger_server::service::Service;
use claviger_server::{ClientConnection, Session};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

const CLOSE_WAIT: Duration = Duration::from_secs(1);
const TOO_MANY_CONNECTIONS: &str = "this node has too many connections, in total or with this credential; try again";

pub type CallerStream = AcceptedConnection<ClientConnection>;

/// Runs `serve_connection` for each connection until `stop`, then lets requests in flight finish. On a token port,
/// `serve_connection` gets an unauthenticated session.
pub async fn accept_and_serve_connections<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    config: ListenerConfig<ClientConnection>,
    service: Arc<Service>,
    stop: StopSignal,
    serve_connection: impl Fn(CallerStream, Session, InFlightLimit, StopSignal) -> F,
) -> Result<(), tonic::transport::Error> {
    let in_flight = InFlightLimit::new(config.limits.requests_in_flight, Some(service.clone()), config.traffic.clone());
    let (mut accepted_rx, _accepting) = listen::spawn_tls_accept_loop(listener, config, stop.clone());

    let mut tasks = JoinSet::new();
    while let Some(stream) = accepted_rx.recv().await {
        while tasks.try_join_next().is_some() {}
        let session = Session::new(service.clone(), stream.peer_info().clone());
        tasks.spawn(serve_connection(stream, session, in_flight.clone(), stop.clone()));
    }

    while tasks.join_next().await.is_some() {}
    Ok(())
}

async fn wait_for_stop_or_leaving(stop: StopSignal, admission: &Admission<ClientConnection>) {
    tokio::select! {
        biased;
        () = wait_for_stop(stop) => {}
        () = admission.wait_until_leaving() => {}
    }
}

/// Closes the connection after reading and discarding what the client still sends. Closing a socket with unread bytes would reset the
/// connection, and the client could lose the last response.
async fn drain_and_close(mut stream: CallerStream) {
    let drained = async {
        stream.shutdown().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    };
    // Ignore errors and the timeout, because the connection is closed in any case.
    let _ = tokio::time::timeout(CLOSE_WAIT, drained).await;
}
