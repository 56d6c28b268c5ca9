//! The simulated disk, clock, entropy and network keep the contracts of their traits, and each fault does exactly what
//! it describes.

use bytes::Bytes;
use claviger_core::name::{NodeId, VerifyingKey};
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use claviger_env::contract;
use claviger_env::disk::{Batch, BoxFuture, Disk, DiskFailed, DiskReader, Space};
use claviger_env::fakes::SoftHsm;
use claviger_env::network::{Frame, FrameKind, Network, PeerCallFailed, PeerCertificate, PeerListener, PeerResponse};
use claviger_env::runtime::NodeContext;
use claviger_proto::peer::v1::{RaftAppend, RaftRequest, SnapshotPart, raft_request};
use claviger_sim::clock::SkewedClock;
use claviger_sim::disk::{DiskCorruption, DiskDurability, DiskFaultOptions, SimDisk};
use claviger_sim::entropy::SeededEntropy;
use claviger_sim::network::{NetworkFaultOptions, NetworkTap, SimEndpoint, SimNetwork, new_frame};
use claviger_sim::trace::Trace;
use parking_lot::Mutex;
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

fn block_on_with_simulated_time<T>(future: impl Future<Output = T>) -> T {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(future)
}

fn new_trace() -> Arc<Trace> {
    Arc::new(Trace::new(1, None))
}

fn seeded_disk(seed: u64) -> SimDisk {
    SimDisk::with_seed(new_trace(), seed)
}

#[test]
fn simulated_disk_clock_entropy_and_hsm_pass_trait_contract_tests() {
    block_on_with_simulated_time(async {
        contract::check_hsm(&*SoftHsm::new(SeededEntropy::new(1))).await;
        for durability in [DiskDurability::Honest, DiskDurability::Lying] {
            let disk = SimDisk::new(new_trace(), durability);
            contract::check_disk(|| Arc::new(disk.clone())).await;
        }
        contract::check_boottime_never_goes_back(&SkewedClock::new(UnixMs(7)));
        contract::check_entropy(&SeededEntropy::new(1));
    });
}

#[test]
fn clock_jumps_both_ways_and_keeps_its_offset() {
    block_on_with_simulated_time(async {
        let clock = SkewedClock::new(UnixMs(1_000));
        tokio::time::sleep(Duration::from_secs(10)).await;
        let show = |ms| {
            clock.shift_wall_clock_ms(ms);
            clock.now().0
        };
        assert_eq!([0, -5_000, -7_000, 7_000, i64::MIN].map(show), [11_000, 6_000, 0, 6_000, 0]);
        assert_eq!(clock.boottime().as_secs(), 10, "boot time does not jump");
    });
}

/// Writes ten batches, waits for the first four, and crashes. Returns how many survive.
async fn write_crash_and_count_surviving_batches(seed: u64) -> u8 {
    let disk = seeded_disk(seed);
    let mut writes = Vec::new();
    for n in 0..10_u8 {
        let mut batch = Batch::default();
        batch.put(Space::Log, vec![n], vec![n]).put(Space::Raft, &b"last"[..], vec![n]);
        writes.push(disk.write(batch));
    }
    for write in writes.drain(..4) {
        write.await.unwrap();
    }
    disk.simulate_power_cut();
    let left = disk.scan(Space::Log, &[], None, 99).unwrap();
    let last = disk.read(Space::Raft, b"last").unwrap().unwrap()[0];
    assert!(left.iter().enumerate().all(|(n, (key, _))| key[0] == n as u8), "no hole");
    assert_eq!(usize::from(last) + 1, left.len(), "a batch is whole or absent");
    last + 1
}

#[test]
fn crash_keeps_synced_batches_and_a_prefix_of_the_rest() {
    let left: Vec<u8> =
        (1..=40).map(|seed| block_on_with_simulated_time(write_crash_and_count_surviving_batches(seed))).collect();
    assert!(left.iter().all(|n| (4..=10).contains(n)), "{left:?}");
    assert!(left.iter().any(|n| *n < 10) && left.iter().any(|n| *n > 4), "{left:?}");
}

#[test]
fn a_crash_tears_unsynced_tails_and_may_lose_a_new_file() {
    let after = |seed| {
        block_on_with_simulated_time(async move {
            let disk = seeded_disk(seed);
            let (old, new) = (disk.open_file("old").unwrap(), disk.open_file("new").unwrap());
            old.append(b"synced").unwrap();
            old.sync().await.unwrap();
            old.append(b"tail").unwrap();
            new.append(b"never synced").unwrap();
            disk.simulate_power_cut();
            disk.file_contents()
        })
    };
    let runs: Vec<_> = (1..=40).map(after).collect();
    let lengths = |name: &str| -> BTreeSet<Option<usize>> {
        let length = |files: &Vec<(String, Vec<u8>)>| Some(files.iter().find(|(n, _)| n == name)?.1.len());
        runs.iter().map(length).collect()
    };
    assert_eq!(lengths("old"), (6..=10).map(Some).collect(), "every cut of the tail, nothing of what was synced");
    assert!(lengths("new").contains(&None) && lengths("new").len() > 3, "{:?}", lengths("new"));
}

async fn write_one_pair(disk: &SimDisk, space: Space, key: u8, value: &'static [u8]) -> Result<(), DiskFailed> {
    let mut batch = Batch::default();
    batch.put(space, vec![key], value);
    disk.write(batch).await
}

fn disk_error_text_or_empty<T>(result: Result<T, DiskFailed>) -> String {
    result.err().map_or_else(String::new, |failed| failed.cause)
}

/// Fails one write, and checks that later ones fail too. Returns true if the failed write is there after a crash.
async fn fail_write_and_tell_if_it_survives_crash(seed: u64) -> bool {
    let disk = seeded_disk(seed);
    write_one_pair(&disk, Space::Log, 1, b"before").await.unwrap();
    disk.fail_next_write();
    assert_eq!(disk_error_text_or_empty(write_one_pair(&disk, Space::Log, 2, b"failed").await), "input/output error");
    assert_eq!(
        disk_error_text_or_empty(write_one_pair(&disk, Space::Log, 3, b"after").await),
        "input/output error",
        "not without a restart"
    );
    assert_eq!(disk.read_unchecked(Space::Log, &[2]), None, "it is not visible before a restart");
    disk.simulate_power_cut();
    write_one_pair(&disk, Space::Log, 4, b"later").await.unwrap();
    assert_eq!((disk.read_unchecked(Space::Log, &[1]).is_some(), disk.read_unchecked(Space::Log, &[3])), (true, None));
    disk.read_unchecked(Space::Log, &[2]).is_some()
}

#[test]
fn failed_write_may_or_may_not_be_durable() {
    let kept: BTreeSet<bool> =
        (1..=20).map(|seed| block_on_with_simulated_time(fail_write_and_tell_if_it_survives_crash(seed))).collect();
    assert_eq!(kept.len(), 2);
}

#[test]
fn failed_sync_may_or_may_not_be_durable() {
    let kept = |seed| {
        block_on_with_simulated_time(async move {
            let disk = seeded_disk(seed);
            let file = disk.open_file("file").unwrap();
            file.append(b"page").unwrap();
            disk.fail_next_write();
            let first = file.sync().await.unwrap_err();
            assert_eq!((file.append(b"more"), file.sync().await), (Err(first.clone()), Err(first)));
            disk.simulate_power_cut();
            let file = disk.open_file("file").unwrap();
            file.append(b"!").unwrap();
            file.sync().await.unwrap();
            file.len().unwrap()
        })
    };
    let lengths: BTreeSet<u64> = (1..=40).map(kept).collect();
    assert!(lengths.contains(&1) && lengths.contains(&5), "{lengths:?}");
}

#[test]
fn a_full_disk_takes_nothing_new_and_can_be_read() {
    block_on_with_simulated_time(async {
        let disk = seeded_disk(1);
        let file = disk.open_file("file").unwrap();
        write_one_pair(&disk, Space::Records, 1, b"value").await.unwrap();
        file.append(b"page").unwrap();
        disk.mark_full();
        assert_eq!(disk_error_text_or_empty(file.append(b"more")), NO_SPACE);
        assert_eq!(disk_error_text_or_empty(file.sync().await), NO_SPACE);
        let mut delete = Batch::default();
        delete.delete(Space::Records, vec![1]);
        disk.write(delete).await.unwrap();
        assert_eq!(disk_error_text_or_empty(write_one_pair(&disk, Space::Records, 2, b"value").await), NO_SPACE);
        assert_eq!(disk.scan(Space::Records, &[], None, 9).unwrap(), []);
        assert_eq!(file.read_at(0, 9).unwrap(), b"page");
        disk.simulate_power_cut();
        assert_eq!(disk.read_unchecked(Space::Records, &[2]), None, "there was no room for it");
        assert_eq!(disk_error_text_or_empty(write_one_pair(&disk, Space::Records, 2, b"value").await), NO_SPACE);
        disk.clear_full();
        disk.simulate_power_cut();
        write_one_pair(&disk, Space::Records, 2, b"value").await.unwrap();
        disk.open_file("file").unwrap().append(b"more").unwrap();
    });
}

#[test]
fn disk_latency_and_stalls_delay_writes() {
    block_on_with_simulated_time(async {
        let disk = seeded_disk(1);
        disk.set_latency_and_stalls(DiskFaultOptions {
            latency_us: 2_000_000..2_000_001,
            stall_once_in: 0,
            stall_us_max: 0,
        });
        let start = tokio::time::Instant::now();
        write_one_pair(&disk, Space::Log, 1, b"slow").await.unwrap();
        assert_eq!(start.elapsed().as_secs(), 2);
        disk.set_latency_and_stalls(DiskFaultOptions { latency_us: 0..1, stall_once_in: 1, stall_us_max: 60_000_000 });
        write_one_pair(&disk, Space::Log, 1, b"stalled").await.unwrap();
        assert!(start.elapsed().as_secs() > 2);
    });
}

#[test]
fn flipped_bit_is_read_back_or_fails_its_checksum() {
    block_on_with_simulated_time(async {
        for space in Space::ALL {
            let disk = seeded_disk(3);
            let (kind, other) = match space {
                Space::RecordsOdd | Space::MachineOdd => (DiskCorruption::StagedSnapshotFlip, DiskCorruption::BitFlip),
                _ => (DiskCorruption::BitFlip, DiskCorruption::StagedSnapshotFlip),
            };
            assert_eq!(disk.corrupt(kind), None, "nothing is there");
            write_one_pair(&disk, space, 1, b"value").await.unwrap();
            write_one_pair(&disk, space, 2, b"").await.unwrap();
            assert_eq!(disk.corrupt(other), None, "the state and a staged snapshot are corrupted separately");
            let description = disk.corrupt(kind).unwrap();
            assert!(description.ends_with(&format!("of {space:?}/01 is flipped")), "{description}");
            let read = disk.read(space, &[1]);
            if !matches!(space, Space::Node | Space::Log | Space::Raft) {
                assert_eq!(hamming_distance(&read.unwrap().unwrap(), b"value"), 1);
                continue;
            }
            assert_eq!(disk_error_text_or_empty(read), "checksum mismatch");
            assert_eq!(disk_error_text_or_empty(disk.scan(space, &[0], None, 9)), "checksum mismatch");
            assert_eq!(disk_error_text_or_empty(disk.pin_view().read(space, &[1])), "checksum mismatch");
            assert_eq!(disk.scan(space, &[2], None, 9).unwrap().len(), 1, "it is not touched");
            assert_eq!(disk.read_unchecked(space, &[1]).unwrap(), &b"value"[..]);
            write_one_pair(&disk, space, 1, b"new").await.unwrap();
            assert!(disk.read(space, &[1]).is_ok());
        }
    });
}

fn hamming_distance(a: &[u8], b: &[u8]) -> u32 {
    assert_eq!(a.len(), b.len());
    a.iter().zip(b).map(|(a, b)| (a ^ b).count_ones()).sum()
}

#[test]
fn a_lost_write_leaves_what_was_there_before() {
    block_on_with_simulated_time(async {
        let disk = seeded_disk(1);
        write_one_pair(&disk, Space::Log, 1, b"not here").await.unwrap();
        write_one_pair(&disk, Space::Log, 1, b"nor now").await.unwrap();
        assert_eq!(disk.corrupt(DiskCorruption::LostWrite), None);
        write_one_pair(&disk, Space::Records, 1, b"old").await.unwrap();
        write_one_pair(&disk, Space::Records, 1, b"new").await.unwrap();
        assert_eq!(disk.corrupt(DiskCorruption::LostWrite).unwrap(), "Records/01 is what it was before its last write");
        assert_eq!(disk.read_unchecked(Space::Records, &[1]).unwrap(), &b"old"[..]);
        assert_eq!(disk.corrupt(DiskCorruption::LostWrite), None);
        write_one_pair(&disk, Space::Machine, 2, b"first").await.unwrap();
        assert_eq!(disk.corrupt(DiskCorruption::LostWrite).unwrap(), "Machine/02 is gone, as before its first write");
        assert_eq!(disk.all_pairs_unchecked().len(), 2);
    });
}

#[test]
fn misdirected_write_copies_a_value_to_another_key() {
    block_on_with_simulated_time(async {
        let disk = seeded_disk(1);
        write_one_pair(&disk, Space::Records, 1, b"one").await.unwrap();
        write_one_pair(&disk, Space::Machine, 1, b"elsewhere").await.unwrap();
        assert_eq!(disk.corrupt(DiskCorruption::MisdirectedWrite), None, "no two of a space");
        write_one_pair(&disk, Space::Records, 2, b"two").await.unwrap();
        let description = (0..9).find_map(|_| disk.corrupt(DiskCorruption::MisdirectedWrite)).unwrap();
        assert!(description.starts_with("Records/0"), "{description}");
        assert_eq!(disk.read_unchecked(Space::Records, &[1]), disk.read_unchecked(Space::Records, &[2]));
        assert_eq!(disk.scan_unchecked(Space::Records, &[], None, 9).len(), 2);
    });
}

#[test]
fn audit_bit_flip_fault_hits_only_synced_bytes_that_no_crash_could_tear() {
    for seed in 1..=20 {
        block_on_with_simulated_time(async move {
            let disk = seeded_disk(seed);
            let (audit_log, other) = (disk.open_file("audit-0000000001").unwrap(), disk.open_file("chunks").unwrap());
            other.append(&[0; 9_000]).unwrap();
            other.sync().await.unwrap();
            audit_log.append(&[0; 5_000]).unwrap();
            assert_eq!(disk.corrupt(DiskCorruption::AuditFlip), None, "nothing of it is synced");
            audit_log.sync().await.unwrap();
            disk.corrupt(DiskCorruption::AuditFlip).unwrap();
            let bytes = audit_log.read_at(0, 5_000).unwrap();
            assert_eq!(hamming_distance(&bytes[..904], &[0; 904]), 1);
            assert_eq!(hamming_distance(&bytes[904..], &[0; 4_096]), 0);
            assert_eq!(hamming_distance(&other.read_at(0, 9_000).unwrap(), &[0; 9_000]), 0);
        });
    }
}

#[test]
fn a_wiped_disk_is_empty() {
    block_on_with_simulated_time(async {
        let disk = seeded_disk(1);
        write_one_pair(&disk, Space::Node, 1, b"who").await.unwrap();
        disk.open_file("file").unwrap().append(b"page").unwrap();
        drop(disk.write(Batch::default()));
        disk.simulate_power_cut();
        disk.wipe();
        assert_eq!((disk.all_pairs_unchecked(), disk.file_contents()), (vec![], vec![]));
        contract::check_disk(|| Arc::new(disk.clone())).await;
    });
}

/// Echoes each request, and records its sender.
#[derive(Default)]
struct RecordingEcho(Mutex<Vec<NodeId>>);

impl PeerListener for RecordingEcho {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        self.0.lock().push(from.claimed_id);
        Box::pin(async move { if frame.body.is_empty() { Err("empty".into()) } else { Ok(frame.body) } })
    }
}

/// A network with one listening node and one caller.
struct NetworkFixture {
    network: Arc<SimNetwork>,
    echo: Arc<RecordingEcho>,
    context: Arc<NodeContext>,
    caller: SimEndpoint,
}

const CALLER: NodeId = NodeId(1);
const LISTENER: NodeId = NodeId(2);
const LIMIT: Duration = Duration::from_secs(1);
const NO_SPACE: &str = "no space left on device";

fn certificate_of(node: NodeId) -> PeerCertificate {
    PeerCertificate { key: VerifyingKey([node.0 as u8; 32]), claimed_id: node }
}

impl NetworkFixture {
    fn new(fault_options: NetworkFaultOptions) -> NetworkFixture {
        let (network, echo) =
            (SimNetwork::with_seed(new_trace(), 1, fault_options), Arc::new(RecordingEcho::default()));
        let context = NodeContext::new(LISTENER.0, 1, 0, Duration::ZERO);
        network.listen("there", certificate_of(LISTENER), echo.clone(), context.clone());
        let caller = SimEndpoint::new(network.clone(), certificate_of(CALLER));
        NetworkFixture { network, echo, context, caller }
    }

    async fn send_to_echo_listener(&self, body: &[u8]) -> Result<PeerResponse, PeerCallFailed> {
        send_status_frame_to_listener(&self.caller, body).await
    }

    fn received_frame_count(&self) -> usize {
        self.echo.0.lock().len()
    }
}

async fn send_status_frame_to_listener(caller: &SimEndpoint, body: &[u8]) -> Result<PeerResponse, PeerCallFailed> {
    caller.call("there", new_frame(FrameKind::Status, body.to_vec()), LIMIT).await
}

#[test]
fn a_call_is_answered_or_refused_and_each_end_knows_the_other() {
    block_on_with_simulated_time(async {
        let fixture = NetworkFixture::new(NetworkFaultOptions::NO_FAULTS);
        let answer = fixture.send_to_echo_listener(b"hello").await.unwrap();
        assert_eq!((&answer.body[..], answer.from), (&b"hello"[..], certificate_of(LISTENER)));
        assert_eq!(fixture.send_to_echo_listener(b"").await.unwrap_err(), PeerCallFailed::Refused("empty".into()));
        assert_eq!(*fixture.echo.0.lock(), [CALLER, CALLER]);
        assert_eq!(fixture.network.delivered_and_lost_counts(), (4, 0));
        fixture.context.kill();
        assert_eq!(fixture.send_to_echo_listener(b"hello").await.unwrap_err(), PeerCallFailed::Unreachable);
        fixture.network.unbind("there");
        assert_eq!(fixture.send_to_echo_listener(b"hello").await.unwrap_err(), PeerCallFailed::Unreachable);
    });
}

#[test]
fn cut_link_is_one_way_and_does_not_affect_an_external_endpoint() {
    block_on_with_simulated_time(async {
        let fixture = NetworkFixture::new(NetworkFaultOptions::NO_FAULTS);
        let thief = SimEndpoint::new_external(fixture.network.clone(), certificate_of(CALLER));
        fixture.network.cut_link(CALLER, LISTENER);
        assert_eq!(
            (fixture.send_to_echo_listener(b"lost").await.unwrap_err(), fixture.received_frame_count()),
            (PeerCallFailed::TimedOut, 0)
        );
        send_status_frame_to_listener(&thief, b"heard").await.unwrap();
        fixture.network.heal_partitions();
        fixture.network.cut_link(LISTENER, CALLER);
        assert_eq!(
            (fixture.send_to_echo_listener(b"heard, answer lost").await.unwrap_err(), fixture.received_frame_count()),
            (PeerCallFailed::TimedOut, 2)
        );
        fixture.network.heal_partitions();
        fixture.send_to_echo_listener(b"heard").await.unwrap();
        assert_eq!((fixture.received_frame_count(), fixture.network.delivered_and_lost_counts()), (3, (5, 2)));
    });
}

#[test]
fn slow_link_delivers_frames_after_the_caller_timed_out() {
    block_on_with_simulated_time(async {
        let fixture = NetworkFixture::new(NetworkFaultOptions::NO_FAULTS);
        fixture.network.add_link_latency(CALLER, LISTENER, 1_500_000);
        assert_eq!(
            (fixture.send_to_echo_listener(b"slow").await.unwrap_err(), fixture.received_frame_count()),
            (PeerCallFailed::TimedOut, 0)
        );
        tokio::time::sleep(LIMIT).await;
        assert_eq!(fixture.received_frame_count(), 1);
        fixture.network.heal_slow_links();
        fixture.send_to_echo_listener(b"fast").await.unwrap();
    });
}

#[test]
fn faulty_network_drops_delays_and_duplicates_frames() {
    block_on_with_simulated_time(async {
        let bad = NetworkFaultOptions {
            lost_once_in: 4,
            late_once_in: 4,
            late_us_max: 5_000_000,
            ..NetworkFaultOptions::NO_FAULTS
        };
        let fixture = NetworkFixture::new(bad);
        let mut late = 0;
        for _ in 0..100 {
            late += u32::from(fixture.send_to_echo_listener(b"?").await.is_err());
        }
        let (delivered, lost) = fixture.network.delivered_and_lost_counts();
        assert!((20..80).contains(&late) && delivered > 100 && lost > 20, "{late} {delivered} {lost}");
        // Let all frames in flight arrive first.
        tokio::time::sleep(LIMIT * 10).await;
        fixture
            .network
            .set_fault_options(NetworkFaultOptions { duplicated_once_in: 1, ..NetworkFaultOptions::NO_FAULTS });
        let before = fixture.received_frame_count();
        fixture.caller.call("there", new_frame(FrameKind::ReadIndex, b"twice".to_vec()), LIMIT).await.unwrap();
        // Only the ledger's frames are duplicated. Requests of operators and tools use a connection, and arrive once.
        fixture.send_to_echo_listener(b"once").await.unwrap();
        tokio::time::sleep(LIMIT).await;
        assert_eq!(
            (fixture.received_frame_count() - before, fixture.network.snapshot_cut_and_duplicate_counts()),
            (3, (0, 1))
        );
    });
}

#[test]
fn frames_reach_a_resumed_node_and_outlive_a_killed_caller() {
    block_on_with_simulated_time(async {
        let fixture = NetworkFixture::new(NetworkFaultOptions::NO_FAULTS);
        fixture.context.suspend();
        assert_eq!(
            (fixture.send_to_echo_listener(b"hello").await.unwrap_err(), fixture.received_frame_count()),
            (PeerCallFailed::TimedOut, 0)
        );
        fixture.context.resume();
        tokio::time::sleep(LIMIT).await;
        assert_eq!(fixture.received_frame_count(), 1);
        let caller_context = NodeContext::new(CALLER.0, 1, 0, Duration::ZERO);
        let call = fixture.caller.call("there", new_frame(FrameKind::Status, vec![1]), LIMIT);
        let asking = caller_context.spawn(call);
        tokio::task::yield_now().await;
        caller_context.kill();
        assert!(asking.await.is_err());
        tokio::time::sleep(LIMIT).await;
        assert_eq!(fixture.received_frame_count(), 2);
    });
}

#[test]
fn snapshot_fault_cuts_the_link_only_at_a_snapshot_chunk() {
    block_on_with_simulated_time(async {
        let fixture = NetworkFixture::new(NetworkFaultOptions::NO_FAULTS);
        let raft = |body| RaftRequest { envelope: None, body: Some(body) }.encode_to_vec();
        let append = raft(raft_request::Body::Append(RaftAppend::default()));
        let chunk = raft(raft_request::Body::Snapshot(SnapshotPart::default()));
        let send = |body: &Vec<u8>| fixture.caller.call("there", new_frame(FrameKind::Raft, body.clone()), LIMIT);
        fixture.network.set_link_cuts_on_snapshot_chunks(10_000, 1);
        send(&append).await.unwrap();
        fixture.send_to_echo_listener(&chunk).await.unwrap();
        assert_eq!(send(&chunk).await.unwrap_err(), PeerCallFailed::TimedOut);
        assert_eq!(send(&append).await.unwrap_err(), PeerCallFailed::TimedOut, "the link is down");
        tokio::time::sleep(LIMIT * 10).await;
        send(&append).await.unwrap();
        fixture.network.set_link_cuts_on_snapshot_chunks(10_000, 0);
        send(&chunk).await.unwrap();
        assert_eq!(fixture.network.snapshot_cut_and_duplicate_counts(), (1, 0));
    });
}

#[derive(Default)]
struct RecordingTap(Mutex<Vec<String>>);

impl NetworkTap for RecordingTap {
    fn on_request(&self, from: PeerCertificate, to: NodeId, _: Instant, frame: &Frame) {
        self.0.lock().push(format!("{} asks {to} {:?} {:?}", from.claimed_id, frame.kind, frame.body));
    }
    fn on_response(&self, from: NodeId, to: NodeId, question: &Frame, answer: &Result<Bytes, String>) {
        self.0.lock().push(format!("{from} tells {to} {:?} {answer:?}", question.kind));
    }
}

#[test]
fn tap_records_delivered_requests_and_their_replies() {
    block_on_with_simulated_time(async {
        let (fixture, tap) = (NetworkFixture::new(NetworkFaultOptions::NO_FAULTS), Arc::new(RecordingTap::default()));
        fixture.network.add_tap(tap.clone());
        fixture.network.cut_link(LISTENER, CALLER);
        fixture.send_to_echo_listener(b"a").await.unwrap_err();
        fixture.network.cut_link(CALLER, LISTENER);
        fixture.send_to_echo_listener(b"b").await.unwrap_err();
        assert_eq!(*tap.0.lock(), ["1 asks 2 Status b\"a\"", "2 tells 1 Status Ok(b\"a\")"]);
    });
}

/// A self-signed leaf over a fresh key, with that URI.
fn self_signed_leaf(uri: &str, algorithm: &'static rcgen::SignatureAlgorithm) -> Arc<[u8]> {
    let key = rcgen::KeyPair::generate_for(algorithm).unwrap();
    let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
    params.subject_alt_names = vec![rcgen::SanType::URI(uri.try_into().unwrap())];
    params.self_signed(&key).unwrap().der().to_vec().into()
}

#[test]
fn network_accepts_only_valid_node_certificates() {
    block_on_with_simulated_time(async {
        let good = |uri| self_signed_leaf(uri, &rcgen::PKCS_ED25519);
        let fixture = NetworkFixture::new(NetworkFaultOptions::NO_FAULTS);
        let there = good("spiffe://sim/claviger/node/2");
        fixture.network.listen("there", there.clone(), fixture.echo.clone(), fixture.context.clone());
        let call = async |certificate: Arc<[u8]>| {
            send_status_frame_to_listener(&SimEndpoint::new(fixture.network.clone(), certificate), b"hello").await
        };
        let answer = call(good("spiffe://sim/claviger/node/1")).await.unwrap();
        assert_eq!(Some(answer.from.key), claviger_server::parse_leaf_certificate(&there).unwrap().ed25519);
        call(there).await.expect("a stolen certificate calls its own node");
        let refused = [
            good("spiffe://other/claviger/node/1"),
            good("spiffe://sim/claviger/operator/1"),
            good("spiffe://sim/claviger/node/01"),
            good("spiffe://sim/claviger/node/0"),
            self_signed_leaf("spiffe://sim/claviger/node/1", &rcgen::PKCS_ECDSA_P256_SHA256),
            b"no certificate".to_vec().into(),
        ];
        for der in refused {
            assert_eq!(call(der).await.unwrap_err(), PeerCallFailed::Unreachable);
        }
        assert_eq!(*fixture.echo.0.lock(), [CALLER, LISTENER]);
    });
}
