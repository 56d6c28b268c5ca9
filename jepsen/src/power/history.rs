//! The history of one writer: the keys and versions that were acknowledged, and a sample of ciphertexts to decrypt
//! later.

use bytes::Bytes;
use claviger_client::v1::Key;
use std::collections::BTreeMap;
use std::fmt;

/// Most ciphertexts in a history: more than a writer produces in about twenty cuts. Beyond that, a random old one is
/// evicted.
const KEPT_MAX: usize = 5_000;
/// This many of the newest are never evicted, because recent writes are the most likely to be lost.
const YOUNG: usize = 4_000;

/// One key, as its only writer knows it.
#[derive(Clone, Debug, Default)]
pub struct Known {
    /// The key's id. A key that is created again under the same name has another one.
    pub id: Bytes,
    /// The newest version that a change or an encryption has acknowledged.
    pub newest: u32,
    /// The number of versions that were requested. The key cannot have more.
    pub asked: u32,
}

/// A ciphertext to be opened later.
#[derive(Clone, Debug)]
pub struct Kept {
    /// The key.
    pub key: String,
    /// The expected plaintext.
    pub plaintext: Vec<u8>,
    /// The ciphertext that the cluster returned.
    pub ciphertext: Bytes,
}

/// The acknowledged results of one writer.
#[derive(Debug, Default)]
pub struct History {
    /// Keys whose creation was acknowledged.
    pub keys: BTreeMap<String, Known>,
    /// Ciphertexts, oldest first.
    pub kept: Vec<Kept>,
    /// Calls that succeeded.
    pub acknowledged: u64,
    /// Calls whose outcome is not known, or that were refused.
    pub failed: u64,
}

/// A result that a correct cluster on honest disks never produces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wrong {
    /// It was acknowledged, and is not there.
    Lost(String),
    /// The data is impossible: a gap in the versions, a version that was never requested, or a changed result.
    Twisted(String),
    /// A node reported a disk fault in its log.
    Refused(String),
    /// A node exited or hung without reporting a disk fault.
    Stuck(String),
}

impl fmt::Display for Wrong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wrong::Lost(what) => write!(f, "acknowledged and lost: {what}"),
            Wrong::Twisted(what) => write!(f, "wrong: {what}"),
            Wrong::Refused(what) => write!(f, "disk fault reported: {what}"),
            Wrong::Stuck(what) => write!(f, "stuck: {what}"),
        }
    }
}

impl History {
    /// Records that a new version of a key was requested.
    pub fn asked(&mut self, key: &str) {
        if let Some(known) = self.keys.get_mut(key) {
            known.asked += 1;
        }
    }

    /// Records an acknowledged creation or rotation.
    pub fn acknowledge(&mut self, key: &Key) {
        self.acknowledged += 1;
        let known = self.keys.entry(key.name.clone()).or_insert_with(|| Known { asked: 1, ..Known::default() });
        known.id = key.id.clone();
        known.newest = known.newest.max(key.primary_version);
    }

    /// Records an acknowledged encryption. It proves that its version exists, even if the rotation's outcome is
    /// unknown. `random` chooses the sample to evict.
    pub fn keep(&mut self, kept: Kept, version: u32, lot: usize) {
        self.acknowledged += 1;
        if let Some(known) = self.keys.get_mut(&kept.key) {
            known.newest = known.newest.max(version);
        }
        self.kept.push(kept);
        if self.kept.len() > KEPT_MAX {
            self.kept.remove(lot % (KEPT_MAX - YOUNG));
        }
    }

    /// Versions that were acknowledged.
    pub fn versions(&self) -> u64 {
        self.keys.values().map(|known| u64::from(known.newest)).sum()
    }

    /// Compares the keys of one node with those that were acknowledged.
    pub fn compare(&self, node: u64, present: &BTreeMap<String, Key>) -> Vec<Wrong> {
        let look = |(name, known): (&String, &Known)| match present.get(name) {
            None => Some(Wrong::Lost(format!("{name}, with {} versions, at node {node}", known.newest))),
            Some(key) => known.differs(key).map(|wrong| wrong.at(node)),
        };
        self.keys.iter().filter_map(look).collect()
    }
}

impl Known {
    fn differs(&self, key: &Key) -> Option<Wrong> {
        let (name, there) = (&key.name, key.versions.len());
        let newest = key.versions.last().map_or(0, |v| v.number);
        if newest < self.newest {
            return Some(Wrong::Lost(format!("version {} of {name}, whose newest is {newest}", self.newest)));
        }
        if key.id != self.id {
            return Some(Wrong::Twisted(format!("{name} is another key than it was")));
        }
        if !key.versions.iter().map(|v| v.number).eq(1..=newest) || key.primary_version != newest {
            return Some(Wrong::Twisted(format!("{name} has holes: {there} versions, the newest is {newest}")));
        }
        let surplus = newest > self.asked;
        surplus.then(|| Wrong::Twisted(format!("{name} has {newest} versions, {} were asked for", self.asked)))
    }
}

impl Wrong {
    /// Adds the node to the message.
    fn at(self, node: u64) -> Wrong {
        let placed = |what: String| format!("{what}, at node {node}");
        match self {
            Wrong::Lost(what) => Wrong::Lost(placed(what)),
            Wrong::Twisted(what) => Wrong::Twisted(placed(what)),
            Wrong::Refused(what) => Wrong::Refused(placed(what)),
            Wrong::Stuck(what) => Wrong::Stuck(placed(what)),
        }
    }

    /// True if this anomaly exposes a lying disk. A hang proves nothing.
    pub fn proves(&self) -> bool {
        match self {
            Wrong::Lost(_) | Wrong::Refused(_) => true,
            Wrong::Twisted(_) | Wrong::Stuck(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_client::v1::KeyVersion;

    fn key(numbers: &[u32]) -> Key {
        let versions = numbers.iter().map(|&number| KeyVersion { number, ..Default::default() }).collect();
        let primary_version = numbers.last().copied().unwrap_or(0);
        Key { name: "k".into(), id: Bytes::from_static(b"id"), versions, primary_version, ..Default::default() }
    }

    /// A history with two acknowledged versions, and a third that was only requested.
    fn told() -> History {
        let mut history = History::default();
        history.acknowledge(&key(&[1]));
        history.asked("k");
        history.acknowledge(&key(&[1, 2]));
        history.asked("k");
        history
    }

    fn story(present: &[Key]) -> Vec<String> {
        let present = present.iter().map(|k| (k.name.clone(), k.clone())).collect();
        told().compare(1, &present).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn what_was_asked_for_may_be_there_or_not() {
        assert_eq!(story(&[key(&[1, 2])]), Vec::<String>::new());
        assert_eq!(story(&[key(&[1, 2, 3])]), Vec::<String>::new());
    }

    #[test]
    fn refuses_losses_holes_and_surplus() {
        let lost = "acknowledged and lost: version 2 of k, whose newest is 1, at node 1";
        assert_eq!(story(&[]), ["acknowledged and lost: k, with 2 versions, at node 1"]);
        assert_eq!(story(&[key(&[1])]), [lost]);
        assert_eq!(story(&[key(&[1, 3])]), ["wrong: k has holes: 2 versions, the newest is 3, at node 1"]);
        assert_eq!(story(&[key(&[1, 2, 3, 4])]), ["wrong: k has 4 versions, 3 were asked for, at node 1"]);
        let other = Key { id: Bytes::from_static(b"other"), ..key(&[1, 2]) };
        assert_eq!(story(&[other]), ["wrong: k is another key than it was, at node 1"]);
    }

    #[test]
    fn a_version_that_encrypted_was_there() {
        let mut history = told();
        let kept = Kept { key: "k".into(), plaintext: Vec::new(), ciphertext: Bytes::new() };
        history.keep(kept, 3, 0);
        assert_eq!(history.versions(), 3);
    }

    #[test]
    fn the_newest_ciphertexts_are_kept() {
        let mut history = told();
        let all = 2 * KEPT_MAX as u32;
        for number in 0..all {
            let plaintext = number.to_be_bytes().to_vec();
            history.keep(Kept { key: "k".into(), plaintext, ciphertext: Bytes::new() }, 1, number as usize);
        }
        assert_eq!(history.kept.len(), KEPT_MAX);
        let young = history.kept.iter().rev().take(YOUNG).map(|k| k.plaintext.clone());
        assert!(young.eq((all - YOUNG as u32..all).rev().map(|n| n.to_be_bytes().to_vec())));
    }
}
