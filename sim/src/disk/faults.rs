//! Disk faults: power cuts, I/O errors, a full disk, and corruption while the node is down. Also the raw reads that
//! checkers use, which bypass all faults.

use super::files::FileBytes;
use super::platter::{Key, Platter, is_raw};
use super::{Honesty, NEWEST, SimDisk};
use crate::dice::Dice;
use bytes::Bytes;
use claviger_core::watermark::MARK_BYTES;
use claviger_env::disk::{Pair, Space};
use std::collections::BTreeMap;
use std::fmt;

/// A way to corrupt a disk while its node is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Damage {
    /// Flips one bit of a value. In `Space::Records` and `Space::Machine`, reads return the corrupt value, and the node
    /// must detect it. Elsewhere, every read of the pair fails, as with RocksDB's checksums.
    BitFlip,
    /// Reverts a record, or a pair of the state machine's own data, to its value before the last write.
    LostWrite,
    /// Overwrites such a pair with the value of another key in the same space.
    MisdirectedWrite,
    /// Flips one bit in the inactive bank, where a snapshot is staged while it is received.
    StagedFlip,
    /// Flips one bit in the log's durable watermarks. It spares the last one if it can, because a crash could have torn
    /// that.
    MarkFlip,
    /// Deletes the watermark file.
    MarkLost,
    /// Flips one bit of an audit file. It spares the tail if the file is long enough.
    AuditFlip,
}

/// The contents of a disk at one point in time.
#[derive(Clone)]
pub struct Copy {
    values: BTreeMap<Key, Bytes>,
    files: BTreeMap<String, Vec<u8>>,
}

/// How much of a disk image is restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Tables and files.
    Whole,
    /// Only the tables. The files stay as they are.
    Tables,
}

/// The synced part of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Synced {
    /// The file's name.
    pub name: String,
    /// The synced bytes, from the requested offset on.
    pub bytes: Vec<u8>,
    /// True if the file has no unsynced bytes after them.
    pub whole: bool,
}

impl SimDisk {
    /// Simulates a power cut. A random prefix of the queued batches survives, and a random prefix of each file's
    /// unsynced tail. A file that was never synced may vanish. Earlier I/O errors are cleared. Call this after the
    /// node's tasks have ended.
    pub fn crash(&self) {
        let (mut platter, dice) = (self.platter.lock(), &self.chances.crash);
        let kept = dice.roll(0..platter.waiting() + 1);
        platter.lose_waiting(kept);
        let kept = match self.honesty {
            Honesty::Honest => platter.stamp,
            Honesty::Lying => dice.roll(platter.durable..platter.stamp + 1),
        };
        platter.fall_back(kept);
        platter.files.retain(|_, file| file.named || dice.once_in(2));
        for file in platter.files.values_mut() {
            let unsynced = file.bytes.len() - file.synced;
            file.tear(dice.roll(0..unsynced as u64 + 1) as usize);
        }
    }

    /// The number of batches lost in all crashes so far.
    pub fn lost_batches(&self) -> u64 {
        self.platter.lock().lost_batches
    }

    /// Makes the next batch or file sync fail. Only a crash reveals whether its data became durable. Until then, as on
    /// the real disk, all later batches fail, or all later writes to that file.
    pub fn fail_next_write(&self) {
        self.platter.lock().fail_next = true;
    }

    /// Fills the disk. Batches with puts, appends, and syncs of new bytes fail.
    pub fn fill(&self) {
        self.platter.lock().full = true;
    }

    /// Frees space again. A node whose batch has failed must still restart.
    pub fn free(&self) {
        self.platter.lock().full = false;
    }

    /// Erases the disk, as if it had been replaced. Call this after the node's tasks have ended.
    pub fn wipe(&self) {
        self.platter.lock().wipe();
    }

    /// Copies the disk. The node must be down.
    pub fn copy(&self) -> Copy {
        let platter = self.platter.lock();
        let values = platter.live().map(|(key, value)| (key.clone(), value.clone())).collect();
        Copy { values, files: platter.files.iter().map(|(name, file)| (name.clone(), file.bytes.clone())).collect() }
    }

    /// Rolls the disk back to an earlier image. The node must be down.
    pub fn put_back(&self, copy: &Copy, extent: Extent) {
        self.platter.lock().put_back(copy, extent);
    }

    /// Corrupts the disk of a node that is down. Returns a description, or `None` if there was nothing to corrupt.
    pub fn damage(&self, kind: Damage) -> Option<String> {
        let (platter, dice) = (&mut *self.platter.lock(), &self.chances.damage);
        match kind {
            Damage::BitFlip => flip_bit(platter, dice),
            Damage::LostWrite => lose_write(platter, dice),
            Damage::MisdirectedWrite => misdirect_write(platter, dice),
            Damage::StagedFlip => flip_staged(platter, dice),
            Damage::MarkFlip => flip_mark(platter, dice),
            Damage::MarkLost => lose_mark(platter),
            Damage::AuditFlip => flip_audit(platter, dice),
        }
    }

    /// All live pairs in order, without checksum checks.
    pub fn image(&self) -> Vec<(Space, Bytes, Bytes)> {
        let live = self.platter.lock();
        live.live().map(|((space, key), value)| (*space, key.clone(), value.clone())).collect()
    }

    /// All files with their contents, including unsynced bytes, in order of name.
    pub fn file_bytes(&self) -> Vec<(String, Vec<u8>)> {
        self.platter.lock().files.iter().map(|(name, file)| (name.clone(), file.bytes.clone())).collect()
    }

    /// The synced bytes of all files whose names start with `prefix`, in order of name, beginning at `offset` in
    /// `file`. An empty `file` starts at the first file.
    pub fn synced_from(&self, prefix: &str, file: &str, offset: usize) -> Vec<Synced> {
        let platter = self.platter.lock();
        let files = platter.files.range(file.to_owned()..).filter(|(name, _)| name.starts_with(prefix));
        let part = |(name, held): (&String, &FileBytes)| {
            let from = if name == file { offset.min(held.synced) } else { 0 };
            let whole = held.synced == held.bytes.len();
            Synced { name: name.clone(), bytes: held.bytes[from..held.synced].to_vec(), whole }
        };
        files.map(part).collect()
    }

    /// The latest value of a key, without a checksum check.
    pub fn pair(&self, space: Space, key: &[u8]) -> Option<Bytes> {
        let platter = self.platter.lock();
        platter.newest(&(space, Bytes::copy_from_slice(key))).cloned()
    }

    /// Up to `limit` latest pairs with `from <= key < to`, without checksum checks.
    pub fn scan_now(&self, space: Space, from: &[u8], to: Option<&[u8]>, limit: usize) -> Vec<Pair> {
        self.platter.lock().pairs(NEWEST, space, from, to, limit)
    }
}

impl Platter {
    fn put_back(&mut self, copy: &Copy, extent: Extent) {
        let files = std::mem::take(&mut self.files);
        self.wipe();
        self.stamp += 1;
        self.durable = self.stamp;
        let stamp = self.stamp;
        self.values =
            copy.values.iter().map(|(key, value)| (key.clone(), vec![(stamp, Some(value.clone()))])).collect();
        self.files = match extent {
            Extent::Whole => copy.files.iter().map(|(name, bytes)| (name.clone(), FileBytes::durable(bytes))).collect(),
            Extent::Tables => files,
        };
    }

    fn live(&self) -> impl Iterator<Item = (&Key, &Bytes)> {
        self.values.iter().filter_map(|(key, held)| Some((key, held.last()?.1.as_ref()?)))
    }

    fn newest(&self, key: &Key) -> Option<&Bytes> {
        self.values.get(key)?.last()?.1.as_ref()
    }

    /// The bank that does not hold the current state. Corruption there affects at most a staged snapshot.
    fn other_bank(&self) -> [Space; 2] {
        let count = self.newest(&(Space::Raft, Bytes::from_static(b"bank")));
        match count.and_then(|count| count.last()).is_some_and(|last| last % 2 == 1) {
            true => [Space::Records, Space::Machine],
            false => [Space::RecordsOdd, Space::MachineOdd],
        }
    }

    /// Repairs the remaining bit flips in a staged snapshot. A bit that flips after the node has read the snapshot back
    /// is a different fault, which only a restart would detect.
    pub(super) fn heal(&mut self) {
        for (key, wrong, right) in std::mem::take(&mut self.flipped) {
            if self.newest(&key) == Some(&wrong) {
                self.forge(&key, Some(right));
            }
        }
    }

    /// Overwrites or removes a value directly, without a batch.
    fn forge(&mut self, key: &Key, value: Option<Bytes>) {
        match (value, self.values.get_mut(key).and_then(|held| held.last_mut())) {
            (Some(value), Some(newest)) => newest.1 = Some(value),
            (Some(_), None) => (),
            (None, _) => _ = self.values.remove(key),
        }
        self.previous.remove(key);
    }
}

fn flip_bit(platter: &mut Platter, dice: &Dice) -> Option<String> {
    let whole = |key: &Key, value: &Bytes| !value.is_empty() && !platter.mismatched.contains(key);
    let other = platter.other_bank();
    let inhabited = |space: &Space| platter.live().any(|(key, value)| key.0 == *space && whole(key, value));
    // Choose the space first, or the log would be hit almost every time.
    let of_the_state = Space::ALL.into_iter().filter(|space| !other.contains(space));
    let space = one_of(of_the_state.filter(inhabited).collect(), dice)?;
    let keys = platter.live().filter(|(key, value)| key.0 == space && whole(key, value));
    let key = one_of(keys.map(|(key, _)| key.clone()).collect(), dice)?;
    let mut value = platter.newest(&key)?.to_vec();
    let (byte, bit) = flip(&mut value, dice);
    let told = format!("bit {bit} of byte {byte} of {} is flipped", Shown(&key));
    if is_raw(space) {
        platter.forge(&key, Some(value.into()));
    } else {
        platter.mismatched.insert(key);
    }
    Some(told)
}

fn flip_staged(platter: &mut Platter, dice: &Dice) -> Option<String> {
    let other = platter.other_bank();
    let staged = platter.live().filter(|(key, value)| other.contains(&key.0) && !value.is_empty());
    let (key, value) = one_of(staged.map(owned).collect(), dice)?;
    let mut value = value.to_vec();
    let (right, (byte, bit)) = (Bytes::from(value.clone()), flip(&mut value, dice));
    let told = format!("bit {bit} of byte {byte} of {} is flipped", Shown(&key));
    let wrong = Bytes::from(value);
    platter.forge(&key, Some(wrong.clone()));
    platter.flipped.push((key, wrong, right));
    Some(told)
}

fn lose_write(platter: &mut Platter, dice: &Dice) -> Option<String> {
    let other = platter.other_bank();
    let written = platter.previous.iter().filter(|(key, before)| {
        let now = platter.newest(key);
        now.is_some() && now != before.as_ref() && !other.contains(&key.0)
    });
    let (key, before) = one_of(written.map(|(key, before)| (key.clone(), before.clone())).collect(), dice)?;
    let told = match &before {
        Some(_) => format!("{} is what it was before its last write", Shown(&key)),
        None => format!("{} is gone, as before its first write", Shown(&key)),
    };
    platter.forge(&key, before);
    Some(told)
}

fn misdirect_write(platter: &mut Platter, dice: &Dice) -> Option<String> {
    let other = platter.other_bank();
    let raw = platter.live().filter(|(key, _)| is_raw(key.0) && !other.contains(&key.0));
    let raw: Vec<(Key, Bytes)> = raw.map(owned).collect();
    let (source, value) = one_of(raw.clone(), dice)?;
    let others = raw.into_iter().filter(|(key, held)| key.0 == source.0 && *held != value);
    let (target, _) = one_of(others.collect(), dice)?;
    platter.forge(&target, Some(value));
    Some(format!("{} has the value of {}", Shown(&target), Shown(&source)))
}

/// The name of the watermark file, once it has synced bytes.
fn marks(platter: &Platter) -> Option<String> {
    let marks = |(name, file): &(&String, &FileBytes)| name.starts_with("mark-") && file.synced > 0;
    platter.files.iter().find(marks).map(|(name, _)| name.clone())
}

fn flip_mark(platter: &mut Platter, dice: &Dice) -> Option<String> {
    let name = marks(platter)?;
    let file = platter.files.get_mut(&name)?;
    let old = file.bytes.len().checked_sub(MARK_BYTES).filter(|old| *old > 0).unwrap_or(file.bytes.len());
    let (byte, bit) = flip(&mut file.bytes[..old], dice);
    Some(format!("bit {bit} of byte {byte} of {name} is flipped"))
}

fn lose_mark(platter: &mut Platter) -> Option<String> {
    let name = marks(platter)?;
    platter.files.remove(&name);
    Some(format!("{name} is gone"))
}

fn flip_audit(platter: &mut Platter, dice: &Dice) -> Option<String> {
    let sealed_records = platter.files.iter().filter(|(name, file)| name.starts_with("audit-") && file.synced > 0);
    let name = one_of(sealed_records.map(|(name, _)| name.clone()).collect(), dice)?;
    let file = platter.files.get_mut(&name)?;
    let (old, place) = match file.synced.checked_sub(NEWEST_BYTES) {
        None | Some(0) => (file.synced, ", in its newest part"),
        Some(old) => (old, ""),
    };
    let (byte, bit) = flip(&mut file.bytes[..old], dice);
    Some(format!("bit {bit} of byte {byte} of {name} ({} bytes){place} is flipped", file.synced))
}

/// Flips a random bit in `bytes`, which must not be empty. Returns the byte's index and the bit's.
fn flip(bytes: &mut [u8], dice: &Dice) -> (usize, u64) {
    let (byte, bit) = (dice.roll(0..bytes.len() as u64) as usize, dice.roll(0..8));
    bytes[byte] ^= 1 << bit;
    (byte, bit)
}

fn one_of<T>(mut from: Vec<T>, dice: &Dice) -> Option<T> {
    (!from.is_empty()).then(|| from.swap_remove(dice.roll(0..from.len() as u64) as usize))
}

fn owned((key, value): (&Key, &Bytes)) -> (Key, Bytes) {
    (key.clone(), value.clone())
}

/// Formats a key as its space and its bytes in hex.
struct Shown<'a>(&'a Key);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}/{}", self.0.0, hex::encode(&self.0.1))
    }
}

/// The size of an audit file's tail, which a crash could have torn.
const NEWEST_BYTES: usize = 4 << 10;
