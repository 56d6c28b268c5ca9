//! The listeners for KMIP and Transit. They accept the same certificates as the callers' listener, and each has limits of the same size.

pub mod kmip;
pub mod transit;

use crate::in_flight::InFlight;
use crate::listen::{self, Guest, ListenerConfig, Stop};
use claviger_server::service::Service;
use claviger_server::{Connection, Session};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// Runs `serve_connection` for each connection until `stop`; then lets requests under way finish.
pub async fn serve<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    config: ListenerConfig<Connection>,
    service: Arc<Service>,
    stop: Stop,
    talk: fn(Guest<Connection>, Session, InFlight, Stop) -> F,
) -> Result<(), tonic::transport::Error> {
    let in_flight = InFlight::new(config.limits.requests_in_flight, config.traffic.clone());
    let ((mut guests, _accepting), mut talks) = (listen::admitted(listener, config, stop.clone()), JoinSet::new());
    while let Some(guest) = guests.recv().await {
        while talks.try_join_next().is_some() {}
        let session = Session { service: service.clone(), connection: guest.info().clone() };
        talks.spawn(talk(guest, session, in_flight.clone(), stop.clone()));
    }
    while talks.join_next().await.is_some() {}
    Ok(())
}

/// Reads what the client still sends: closing with unread bytes resets the connection, and the client could lose the last response.
async fn close(mut guest: Guest<Connection>) {
    let drained = async {
        guest.shutdown().await?;
        tokio::io::copy(&mut guest, &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = tokio::time::timeout(CLOSE_WAIT, drained).await;
}
