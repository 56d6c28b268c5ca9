//! A relay between two regions. It forwards every byte after the one-way delay, and can be narrow or out of order.

use crate::error::{ErrorContext, Result};
use socket2::{SockRef, Socket};
use std::net::SocketAddrV4;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

/// Bytes read at once.
const PIECE_BYTES: usize = 64 << 10;
/// Pieces in flight in one direction of a connection. Beyond that, the sender has to wait.
const PIECES_MAX: usize = 1_024;
/// Connections take turns on a narrow link, each with this many bytes.
const PACKET_BYTES: usize = 1_500;
/// Linux sends packets with a TTL of 64, so a socket that requires this one drops them all. A packet filter would need CAP_NET_ADMIN.
const UNREACHED_TTL: u32 = 255;

/// The link between the regions.
#[derive(Default)]
pub struct RegionLink {
    round_trip_ms: AtomicU64,
    relayed_bytes: AtomicU64,
    /// 0 means unlimited.
    bytes_per_second: AtomicU64,
    /// When a narrow link has sent the bytes that wait for it.
    busy_until: Mutex<Option<Instant>>,
    outage: watch::Sender<bool>,
}

impl RegionLink {
    /// Sets the round-trip time, in milliseconds. Existing connections stay open.
    pub fn set_round_trip_ms(&self, ms: u64) {
        self.round_trip_ms.store(ms, Ordering::Relaxed);
    }

    /// Limits the bandwidth that all connections share, in both directions together.
    pub fn set_bytes_per_second(&self, bytes: u64) {
        self.bytes_per_second.store(bytes, Ordering::Relaxed);
    }

    /// During an outage, the kernel drops every packet for a relay. The nodes' TCP then backs off as on a real link.
    pub fn set_outage(&self, is_out: bool) {
        self.outage.send_replace(is_out);
    }

    /// Bytes that the relays have passed on so far.
    pub fn relayed_bytes(&self) -> u64 {
        self.relayed_bytes.load(Ordering::Relaxed)
    }

    fn one_way_delay(&self) -> Duration {
        Duration::from_millis(self.round_trip_ms.load(Ordering::Relaxed)) / 2
    }

    fn piece_bytes(&self) -> usize {
        if self.bytes_per_second.load(Ordering::Relaxed) == 0 { PIECE_BYTES } else { PACKET_BYTES }
    }

    async fn wait_for_bandwidth(&self, bytes: usize) {
        let rate = self.bytes_per_second.load(Ordering::Relaxed);
        if rate == 0 {
            return;
        }

        let now = Instant::now();
        let begins = {
            let mut busy_until = self.busy_until.lock().unwrap_or_else(PoisonError::into_inner);
            let begins = busy_until.map_or(now, |until| until.max(now));
            *busy_until = Some(begins + Duration::from_secs_f64(bytes as f64 / rate as f64));
            begins
        };
        sleep_until(begins).await;
    }

    /// Never completes.
    async fn drop_packets_during_outages(&self, sockets: &[Socket]) {
        let mut outage = self.outage.subscribe();
        loop {
            // Also without an outage, because an accepted socket inherits the option from the listener.
            let min_ttl = if *outage.borrow_and_update() { UNREACHED_TTL } else { 0 };
            for socket in sockets {
                socket.set_min_ttl_v4(min_ttl).expect("Linux lets every user set IP_MINTTL");
            }
            outage.changed().await.expect("the link owns the sender");
        }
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
        let sockets = [SockRef::from(&listener).try_clone()?];

        let task = tokio::spawn(async move {
            let accept = async {
                while let Ok((caller, _)) = listener.accept().await {
                    tokio::spawn(relay_connection(caller, node, link.clone()));
                }
            };
            tokio::select! {
                () = accept => {}
                () = link.drop_packets_during_outages(&sockets) => {}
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
async fn relay_connection(caller: TcpStream, node: SocketAddrV4, link: Arc<RegionLink>) -> std::io::Result<()> {
    let node = TcpStream::connect(node).await?;
    caller.set_nodelay(true)?;
    node.set_nodelay(true)?;
    let sockets = [SockRef::from(&caller).try_clone()?, SockRef::from(&node).try_clone()?];

    let (from_caller, to_caller) = caller.into_split();
    let (from_node, to_node) = node.into_split();
    let forward = async {
        tokio::join!(forward_with_delay(from_caller, to_node, &link), forward_with_delay(from_node, to_caller, &link))
    };
    tokio::select! {
        _ = forward => {}
        () = link.drop_packets_during_outages(&sockets) => {}
    }
    Ok(())
}

async fn forward_with_delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, link: &RegionLink) {
    let (under_way, mut arriving) = mpsc::channel::<(Instant, Vec<u8>)>(PIECES_MAX);
    let departures = async move {
        let mut bytes = vec![0; PIECE_BYTES];
        while let Ok(count @ 1..) = from.read(&mut bytes[..link.piece_bytes()]).await {
            link.wait_for_bandwidth(count).await;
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
