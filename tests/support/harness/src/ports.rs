//! Free ports on loopback. They lie below the ephemeral range, so that outgoing connections do not take them.

use crate::error::{HarnessError, Result};
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener};
use std::os::unix::process::parent_id;
use std::process::id;
use std::sync::atomic::{AtomicU32, Ordering};

const FIRST_PORT: u32 = 20_000;
const PORT_COUNT: u32 = 11_000;

/// Ports for each of the tests that nextest runs at once. A test takes a few dozen.
const PORTS_PER_SLOT: u32 = 256;

static TAKEN: AtomicU32 = AtomicU32::new(0);

/// A free address on loopback. This process returns each address only once.
pub fn free() -> Result<SocketAddrV4> {
    let start = first_port_offset();
    for _ in 0..PORT_COUNT {
        let offset = start.wrapping_add(TAKEN.fetch_add(1, Ordering::Relaxed)) % PORT_COUNT;
        let port = u16::try_from(FIRST_PORT + offset).expect("the range ends below 65,536");
        let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        if TcpListener::bind(address).is_ok() {
            return Ok(address);
        }
    }
    Err(HarnessError::new("no free port on loopback"))
}

/// A chosen port stays unbound until its node starts, and during each restart. So the tests of one run get disjoint
/// ranges; other processes start at offsets that probably differ.
fn first_port_offset() -> u32 {
    let slot = std::env::var("NEXTEST_TEST_GLOBAL_SLOT").ok().and_then(|slot| slot.parse::<u32>().ok());
    match slot {
        Some(slot) => parent_id() * 211 + slot * PORTS_PER_SLOT + id() % (PORTS_PER_SLOT / 2),
        None => id() * 211,
    }
}
