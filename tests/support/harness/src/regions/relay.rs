//! A relay between two regions. It forwards every byte after the one-way delay.

use crate::error::{ErrorContext, Result};
use std::net::SocketAddrV4;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

/// Bytes read at once.
const PIECE_BYTES: usize = 64 << 10;
/// Pieces in flight in one direction of a connection. Beyond that, the sender has to wait.
const PIECES_MAX: usize = 1_024;

/// The latency between the regions, and a count of the bytes relayed.
#[derive(Default)]
pub struct RegionLink {
    round_trip_ms: AtomicU64,
    relayed_bytes: AtomicU64,
}

impl RegionLink {
    /// Sets the round-trip time, in milliseconds. Existing connections stay open.
    pub fn set_round_trip_ms(&self, ms: u64) {
        self.round_trip_ms.store(ms, Ordering::Relaxed);
    }

    /// Bytes that the relays have passed on so far.
    pub fn relayed_bytes(&self) -> u64 {
        self.relayed_bytes.load(Ordering::Relaxed)
    }

    fn one_way_delay(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms.load(Ordering::Relaxed)) / 2
    }
}

/// Relays connections from the other region to one node. It stops accepting connections when it is dropped.
pub struct Relay {
    task: JoinHandle<()>,
}

impl Relay {
    /// Listens on `listen`, and relays to `node`.
    pub async fn start(listen: SocketAddrV4, node: SocketAddrV4, link: Arc<RegionLink>) -> Result<Relay> {
        let listener = TcpListener::bind(listen).await.context(listen)?;
        let task = tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(relay_connection(caller, node, link.clone()));
            }
        });
        Ok(Relay { task })
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Relays both directions of one connection. If the node is not listening, closes the caller's connection at once.
async fn relay_connection(caller: TcpStream, node: SocketAddrV4, link: Arc<RegionLink>) {
    let Ok(node) = TcpStream::connect(node).await else { return };
    if caller.set_nodelay(true).and(node.set_nodelay(true)).is_err() {
        return;
    }
    let ((from_caller, to_caller), (from_node, to_node)) = (caller.into_split(), node.into_split());
    tokio::join!(forward_with_delay(from_caller, to_node, &link), forward_with_delay(from_node, to_caller, &link));
}

async fn forward_with_delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: &RegionLink) {
    let (under_way, mut arriving) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let departures = async move {
        let mut bytes = vec![0; PIECE_BYTES];
        while let Ok(count @ 1..) = from.read(&mut bytes).await {
            link.relayed_bytes.fetch_add(count as u64, Ordering::Relaxed);
            let due = Instant::now() + link.one_way_delay();
            if under_way.send((due, bytes[..count].to_vec())).await.is_err() {
                return;
            }
        }
    };
    let arrivals = async move {
        while let Some((due, piece)) = arriving.recv().await {
            // A timer adds up to a millisecond even if its deadline has passed.
            if due > Instant::now() {
                sleep_until(due).await;
            }
            if to.write_all(&piece).await.is_err() {
                return;
            }
        }
        drop(to.shutdown().await);
    };
    tokio::join!(departures, arrivals);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports;

    #[tokio::test]
    async fn relay_delays_by_the_round_trip_and_loses_no_bytes() {
        let (at, there) = (ports::free().unwrap(), ports::free().unwrap());
        let node = TcpListener::bind(there).await.unwrap();
        tokio::spawn(async move {
            let (mut caller, _) = node.accept().await.unwrap();
            let (mut from, mut to) = caller.split();
            drop(tokio::io::copy(&mut from, &mut to).await);
        });
        let link = Arc::new(RegionLink::default());
        link.set_round_trip_ms(60);
        let _relay = Relay::start(at, there, link.clone()).await.unwrap();
        let (mut caller, began) = (TcpStream::connect(at).await.unwrap(), Instant::now());
        let sent: Vec<u8> = (0..200_000_u32).map(|n| (n / 256) as u8).collect();
        caller.write_all(&sent).await.unwrap();
        let mut answer = vec![0; sent.len()];
        caller.read_exact(&mut answer).await.unwrap();
        assert!(began.elapsed() >= Duration::from_millis(60), "{:?}", began.elapsed());
        assert!(answer == sent && link.relayed_bytes() == 400_000);
    }
}
