//! Chooses among the addresses of one DNS name, which may belong to several nodes.

use crate::error::ConnectFailed;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// How long to wait for one address before also dialling the next one (RFC 8305 §5).
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(250);
/// How many failed addresses are remembered. Older ones are forgotten, because pods keep getting new addresses.
const FAILED_ADDRESSES_MAX: usize = 64;

/// The addresses whose connections the client has abandoned. The most recent address comes last.
#[derive(Clone, Default)]
pub(crate) struct FailedAddresses(Vec<SocketAddr>);

impl FailedAddresses {
    pub(crate) fn record(&mut self, address: SocketAddr) {
        self.0.retain(|known| *known != address);
        if self.0.len() == FAILED_ADDRESSES_MAX {
            self.0.remove(0);
        }
        self.0.push(address);
    }

    /// Moves the failed addresses to the end. The others keep the resolver's order.
    pub(crate) fn sort(&self, addresses: &mut [SocketAddr]) {
        addresses.sort_by_key(|address| self.0.iter().position(|failed| failed == address));
    }
}

/// Returns the first connection that succeeds. If all attempts fail, a handshake error takes priority over an unreachable address.
pub(crate) async fn connect_to_any<T, Fut>(
    addresses: &[SocketAddr],
    connect: impl Fn(SocketAddr) -> Fut,
) -> Result<T, ConnectFailed>
where
    Fut: Future<Output = Result<T, ConnectFailed>>,
{
    let mut waiting = addresses.iter().copied();
    let mut attempts = FuturesUnordered::new();
    let mut failure = ConnectFailed::Unreachable("the name has no address".into());

    loop {
        attempts.extend(waiting.next().map(&connect));
        match timeout(NEXT_ADDRESS_DELAY, attempts.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(newest))) if !matches!(failure, ConnectFailed::Handshake(_)) => failure = newest,
            Ok(Some(Err(_))) | Err(_) => {}
            Ok(None) => return Err(failure),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses() -> [SocketAddr; 3] {
        [1, 2, 3].map(|port| SocketAddr::from(([127, 0, 0, 1], port)))
    }

    #[test]
    fn every_address_gets_its_turn() {
        let mut failed = FailedAddresses::default();
        let turns = [(); 5].map(|()| {
            let mut resolved = addresses();
            failed.sort(&mut resolved);
            failed.record(resolved[0]);
            resolved[0].port()
        });
        assert_eq!(turns, [1, 2, 3, 1, 2]);
    }

    #[tokio::test]
    async fn silent_and_unreachable_addresses_do_not_hide_a_working_one() {
        let connect = |address: SocketAddr| async move {
            match address.port() {
                1 => std::future::pending().await,
                2 => Err(ConnectFailed::Unreachable("refused".into())),
                port => Ok(port),
            }
        };
        assert_eq!(connect_to_any(&addresses(), connect).await, Ok(3));
        assert_eq!(
            connect_to_any(&addresses()[1..2], connect).await,
            Err(ConnectFailed::Unreachable("refused".into()))
        );
    }
}
