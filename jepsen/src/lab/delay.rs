//! A router that delays every packet: by netem if the kernel has it, else by a queue in this process behind a TUN device.

use super::network::run_ip;
use super::run_tool;
use crate::run_folder::Host;
use claviger_harness::{ErrorContext, HarnessError, Result};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::ioctl::{Updater, ioctl};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// The round trip over a slow link. The default settings allow up to 100 ms between voters.
pub const ROUND_TRIP_MS: u64 = 80;
const ONE_WAY: Duration = Duration::from_millis(ROUND_TRIP_MS / 2);
/// Further packets are dropped, as by a full router.
const QUEUE_PACKETS_MAX: usize = 10_000;
/// More than the device's MTU.
const PACKET_BYTES_MAX: usize = 2_048;
/// How long an idle queue takes to notice that it must stop.
const IDLE_WAIT: Duration = Duration::from_millis(200);
const DEVICE: &str = "delay";
/// From `linux/if_tun.h`.
const TUNSETIFF: u32 = 0x4004_54ca;
const IFF_TUN: u16 = 0x0001;
const IFF_NO_PI: u16 = 0x1000;

/// A packet comes back from the TUN device with the address of a host on `eth0`, and leaves where it first came in.
const ROUTER_SETTINGS: &str = "cd /proc/sys/net/ipv4 && echo 1 > ip_forward &&
for file in conf/*/rp_filter conf/*/send_redirects; do echo 0 > $file; done";

/// The thread that holds the packets back. It stops when this is dropped.
pub struct DelayLine {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl DelayLine {
    /// Makes `router` forward packets with a delay. Returns `None` if the kernel does that alone.
    pub fn start(router: &Host) -> Result<Option<DelayLine>> {
        run_tool(router.command("sh").args(["-ec", ROUTER_SETTINGS]), "")?;
        let netem = format!("qdisc add dev eth0 root netem delay {}ms limit {QUEUE_PACKETS_MAX}", ONE_WAY.as_millis());
        if run_tool(router.command("tc").args(netem.split(' ')), "").is_ok() {
            return Ok(None);
        }
        // The device belongs to the namespace of the thread that opens it.
        let device = thread::scope(|scope| scope.spawn(|| open_device(router)).join());
        let device = device.map_err(|_| HarnessError::new("opening the TUN device panicked"))??;
        let routes = format!(
            "link set {DEVICE} txqueuelen {QUEUE_PACKETS_MAX} up\nroute add default dev {DEVICE} table 1\nrule add iif eth0 table 1\n"
        );
        run_ip(&router.namespace, &routes)?;
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            // On a busy machine the round trip would otherwise exceed the limit for voters.
            rustix::process::setpriority_process(Some(rustix::thread::gettid()), -20).ok();
            if let Err(error) = forward_packets(&device, &stopped) {
                eprintln!("jepsen: the delay line failed: {error}");
            }
        });
        Ok(Some(DelayLine { stop, thread: Some(thread) }))
    }
}

impl Drop for DelayLine {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
    }
}

#[allow(unsafe_code, reason = "no safe function knows this ioctl")]
fn open_device(router: &Host) -> Result<File> {
    let namespace = File::open(format!("/run/netns/{}", router.namespace)).context(&router.namespace)?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network)).context("setns")?;
    let device = File::options().read(true).write(true).open("/dev/net/tun").context("no netem, and /dev/net/tun")?;
    // `struct ifreq`: a name of 16 bytes, then the flags.
    let mut request = [0_u8; 40];
    request[..DEVICE.len()].copy_from_slice(DEVICE.as_bytes());
    request[16..18].copy_from_slice(&(IFF_TUN | IFF_NO_PI).to_ne_bytes());
    // SAFETY: the opcode reads and writes one `struct ifreq`, which has at most 40 bytes, and keeps no pointer.
    unsafe { ioctl(&device, Updater::<TUNSETIFF, [u8; 40]>::new(&mut request)) }.context("TUNSETIFF")?;
    Ok(device)
}

fn forward_packets(mut device: &File, stop: &AtomicBool) -> Result<()> {
    let mut queue: VecDeque<(Instant, Vec<u8>)> = VecDeque::new();
    let mut buffer = [0; PACKET_BYTES_MAX];
    while !stop.load(Ordering::Relaxed) {
        while let Some((_, packet)) = queue.pop_front_if(|(due, _)| *due <= Instant::now()) {
            device.write_all(&packet)?;
        }
        let wait = queue.front().map_or(IDLE_WAIT, |(due, _)| due.saturating_duration_since(Instant::now()));
        match poll(&mut [PollFd::new(device, PollFlags::IN)], Some(&Timespec::try_from(wait).context("timeout")?)) {
            Ok(0) | Err(rustix::io::Errno::INTR) => continue,
            ready => ready.context("poll")?,
        };
        let length = device.read(&mut buffer)?;
        if queue.len() < QUEUE_PACKETS_MAX {
            queue.push_back((Instant::now() + ONE_WAY, buffer[..length].to_vec()));
        }
    }
    Ok(())
}
