//! Contract tests for the traits of this crate. Every implementation runs them: the simulated disk and RocksDB alike.

use crate::clock::Clock;
use crate::disk::{Batch, Disk, DiskReader, Space};
use crate::entropy::Entropy;
use crate::hsm::{HSM_SECRET_BYTES_MAX, Hsm, HsmFailed};
use claviger_core::secret::SecretBytes;
use std::sync::Arc;

/// Tests a disk. `open` must open the same disk each time. It is called only after the previous handle was dropped.
///
/// # Panics
/// If the disk breaks its contract.
pub async fn check_disk(mut open: impl FnMut() -> Arc<dyn Disk>) {
    check_batch_applies_all_changes_in_order(open()).await;
    check_batches_apply_in_call_order(open()).await;
    check_writes_survive_reopening(&mut open).await;
    check_space_isolation_and_scan_bounds(open()).await;
    check_pinned_view_never_changes(open()).await;
    check_dropped_future_does_not_cancel_batch(open()).await;
    check_append_files_survive_reopening(&mut open).await;
}

/// Tests a clock.
///
/// # Panics
/// Panics if the clock's boot time goes back.
pub fn check_boottime_never_goes_back(clock: &dyn Clock) {
    let mut last = clock.boottime();
    for _ in 0..1_000 {
        let now = clock.boottime();
        assert!(now >= last, "a stopwatch does not go back");
        last = now;
    }
}

/// Tests a source of random bytes, as far as that is possible.
///
/// # Panics
/// Panics if the source repeats its output, or does not fill all bytes.
pub fn check_entropy(entropy: &dyn Entropy) {
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..1_000 {
        let mut draw = [0; 16];
        entropy.fill(&mut draw);
        assert!(seen.insert(draw), "no draw comes twice");
    }

    let mut long = vec![0; 4_099];
    entropy.fill(&mut long);
    assert!(long.chunks(16).all(|chunk| chunk.len() < 16 || chunk.iter().any(|b| *b != 0)), "all bytes are filled");
}

/// Tests an HSM.
///
/// # Panics
/// If the HSM unlocks data that it should refuse, or fails to unlock data that it has locked.
pub async fn check_hsm(hsm: &dyn Hsm) {
    assert_eq!(hsm.probe().await, Ok(()));

    for bytes in [1, 32, HSM_SECRET_BYTES_MAX] {
        let lock = async || hsm.lock(SecretBytes::from_vec(vec![7; bytes]), b"one".to_vec()).await.expect("it locks");
        let locked = lock().await;
        let again = lock().await;
        let opens = async |locked: &[u8], context: &[u8]| match hsm.unlock(locked.to_vec(), context.to_vec()).await {
            Ok(secret) => Some(secret.expose() == vec![7; bytes]),
            Err(error) => (error != HsmFailed::CannotDecrypt).then(|| panic!("{error:?}")),
        };

        assert_eq!(opens(&locked, b"one").await, Some(true));
        assert_eq!(opens(&again, b"one").await, Some(true));
        assert_eq!(opens(&locked, b"two").await, None, "it is bound to its context");

        for place in 0..locked.len() {
            let mut changed = locked.clone();
            changed[place] ^= 1;
            assert_eq!(opens(&changed, b"one").await, None, "byte {place}");
            assert_eq!(opens(&locked[..place], b"one").await, None, "cut at {place}");
        }
    }

    assert_eq!(hsm.probe().await, Ok(()));
}

const SPACE: Space = Space::Records;

fn test_key(n: u32) -> Vec<u8> {
    [&b"contract/"[..], &n.to_be_bytes()].concat()
}

fn read_value(reader: &dyn DiskReader, n: u32) -> Option<Vec<u8>> {
    reader.read(SPACE, &test_key(n)).expect("a disk that works answers").map(|v| v.to_vec())
}

async fn write_value(disk: &dyn Disk, n: u32, value: &[u8]) {
    let mut batch = Batch::default();
    batch.put(SPACE, test_key(n), value.to_vec());
    disk.write(batch).await.expect("a disk that works takes a batch");
}

async fn clear_all_spaces(disk: &dyn Disk) {
    let mut batch = Batch::default();
    for space in Space::ALL {
        batch.delete_range(space, &[][..], &[0xff; 64][..]);
    }
    disk.write(batch).await.expect("a disk that works takes a batch");
}

async fn check_batch_applies_all_changes_in_order(disk: Arc<dyn Disk>) {
    clear_all_spaces(&*disk).await;
    let mut batch = Batch::default();
    batch.put(SPACE, test_key(1), &b"first"[..]).put(SPACE, test_key(1), &b"second"[..]);
    batch.put(SPACE, test_key(2), &b"gone"[..]).delete(SPACE, test_key(2));
    batch.put(SPACE, test_key(3), &b"gone too"[..]).put(SPACE, test_key(4), &b"kept"[..]);
    batch.delete_range(SPACE, test_key(3), test_key(4)).delete(SPACE, test_key(99));
    disk.write(batch).await.expect("a disk that works takes a batch");

    let found: Vec<_> = (1..=4).map(|n| read_value(&*disk, n)).collect();
    assert_eq!(found, [Some(b"second".to_vec()), None, None, Some(b"kept".to_vec())]);
}

async fn check_batches_apply_in_call_order(disk: Arc<dyn Disk>) {
    let writes: Vec<_> = (0..100_u32)
        .map(|n| {
            let mut batch = Batch::default();
            batch.put(SPACE, test_key(7), n.to_be_bytes().to_vec());
            disk.write(batch)
        })
        .collect();

    // Await the writes in reverse order, to check that they are applied in the order of the calls.
    for write in writes.into_iter().rev() {
        write.await.expect("a disk that works takes a batch");
    }
    assert_eq!(read_value(&*disk, 7), Some(99_u32.to_be_bytes().to_vec()));
}

async fn check_writes_survive_reopening(open: &mut impl FnMut() -> Arc<dyn Disk>) {
    let disk = open();
    write_value(&*disk, 8, b"durable").await;
    drop(disk);
    assert_eq!(read_value(&*open(), 8), Some(b"durable".to_vec()));
}

async fn check_space_isolation_and_scan_bounds(disk: Arc<dyn Disk>) {
    clear_all_spaces(&*disk).await;
    for n in [5, 1, 3, 2, 4] {
        write_value(&*disk, n, &[n as u8]).await;
    }

    let mut batch = Batch::default();
    batch.put(Space::Log, test_key(2), &b"elsewhere"[..]);
    disk.write(batch).await.expect("a disk that works takes a batch");

    let scan = |from, to: Option<u32>, limit| {
        let to = to.map(test_key);
        let pairs = disk.scan(SPACE, &test_key(from), to.as_deref(), limit).expect("a disk that works answers");
        pairs.into_iter().map(|(_, v)| v[0]).collect::<Vec<_>>()
    };

    assert_eq!(scan(0, None, 99), [1, 2, 3, 4, 5]);
    assert_eq!(scan(2, Some(4), 99), [2, 3], "from is in, to is out");
    assert_eq!(scan(2, Some(2), 99), [0_u8; 0]);
    assert_eq!(scan(2, None, 2), [2, 3]);
    assert_eq!(scan(2, None, 0), [0_u8; 0]);
}

async fn check_pinned_view_never_changes(disk: Arc<dyn Disk>) {
    clear_all_spaces(&*disk).await;
    write_value(&*disk, 1, b"then").await;
    write_value(&*disk, 2, b"then too").await;
    let pin = disk.pin_view();

    write_value(&*disk, 1, b"now").await;
    clear_all_spaces(&*disk).await;
    write_value(&*disk, 3, b"new").await;

    assert_eq!(read_value(&*pin, 1), Some(b"then".to_vec()));
    assert_eq!(read_value(&*pin, 3), None);
    let pairs = pin.scan(SPACE, &[], None, 99).expect("a disk that works answers");
    assert_eq!(pairs.len(), 2);

    drop(disk);
    assert_eq!(read_value(&*pin, 2), Some(b"then too".to_vec()), "a view outlives its handle");
}

async fn check_dropped_future_does_not_cancel_batch(disk: Arc<dyn Disk>) {
    let mut batch = Batch::default();
    batch.put(SPACE, test_key(9), &b"kept"[..]);
    drop(disk.write(batch));
    write_value(&*disk, 10, b"after").await;
    assert_eq!(read_value(&*disk, 9), Some(b"kept".to_vec()));
}

async fn check_append_files_survive_reopening(open: &mut impl FnMut() -> Arc<dyn Disk>) {
    let disk = open();
    let file = disk.open_file("contract.file-1").expect("a file can be made");
    assert!(file.is_empty().expect("a file has a length"));
    file.append(b"one").expect("a file grows");
    file.append(b"two").expect("a file grows");
    file.sync().await.expect("a file can be synced");

    assert_eq!(file.read_at(1, 4).expect("a file can be read"), b"netw");
    assert_eq!(file.read_at(4, 99).expect("a file can be read"), b"wo", "less only at the end");
    assert_eq!(file.read_at(6, 1).expect("a file can be read"), b"");
    drop((file, disk));

    let disk = open();
    assert!(disk.list_files().expect("files can be listed").contains(&"contract.file-1".to_owned()));
    let file = disk.open_existing_file("contract.file-1").expect("a file can be opened").expect("it exists");
    assert_eq!(file.len().expect("a file has a length"), 6);

    file.truncate(4).expect("a torn tail can be cut");
    file.append(b"!").expect("a file grows");
    assert_eq!(file.read_at(0, 99).expect("a file can be read"), b"onet!");
    drop(file);

    disk.remove_file("contract.file-1").expect("a file can be removed");
    assert!(disk.open_existing_file("contract.file-1").expect("a missing file is no failure").is_none());
    assert!(!disk.list_files().expect("files can be listed").contains(&"contract.file-1".to_owned()));
}
