//! The history of one writer: the keys and versions that were acknowledged, and a sample of ciphertexts to decrypt
//! later.

use bytes::Bytes;
use claviger_client::v1::Key;
use std::collections::BTreeMap;
use std::fmt;

/// Most ciphertexts in a history: more than a writer produces in about twenty cuts. Beyond that, a random old one is
/// evicted.
const SAMPLES_MAX: usize = 5_000;
/// This many of the newest are never evicted, because recent writes are the most likely to be lost.
const NEWEST_SAMPLES_KEPT: usize = 4_000;

/// One key, as its only writer knows it.
#[derive(Clone, Debug, Default)]
pub struct KeyExpectation {
    /// The key's id. A key that is created again under the same name has another one.
    pub id: Bytes,
    /// The newest version that a change or an encryption has acknowledged.
    pub newest: u32,
    /// The number of versions that were requested. The key cannot have more.
    pub requested: u32,
}

/// A ciphertext to be opened later.
#[derive(Clone, Debug)]
pub struct SampledCiphertext {
    /// The key.
    pub key: String,
    /// The expected plaintext.
    pub plaintext: Vec<u8>,
    /// The ciphertext that the cluster returned.
    pub ciphertext: Bytes,
}

/// The acknowledged results of one writer.
#[derive(Debug, Default)]
pub struct WriterHistory {
    /// Keys whose creation was acknowledged.
    pub keys: BTreeMap<String, KeyExpectation>,
    /// Ciphertexts, oldest first.
    pub samples: Vec<SampledCiphertext>,
    /// Calls that succeeded.
    pub acknowledged: u64,
    /// Calls whose outcome is not known, or that were refused.
    pub failed: u64,
}

/// A result that a correct cluster on honest disks never produces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PowerCutAnomaly {
    /// It was acknowledged, and is not there.
    Lost(String),
    /// The data is impossible: a gap in the versions, a version that was never requested, or a changed result.
    Inconsistent(String),
    /// A node reported a disk fault in its log.
    DiskFaultReported(String),
    /// A node exited or hung without reporting a disk fault.
    Stuck(String),
}

impl fmt::Display for PowerCutAnomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            PowerCutAnomaly::Lost(what) => write!(f, "acknowledged and lost: {what}"),
            PowerCutAnomaly::Inconsistent(what) => write!(f, "wrong: {what}"),
            PowerCutAnomaly::DiskFaultReported(what) => write!(f, "disk fault reported: {what}"),
            PowerCutAnomaly::Stuck(what) => write!(f, "stuck: {what}"),
        }
    }
}

impl WriterHistory {
    /// Records that a new version of a key was requested.
    pub fn record_rotation_request(&mut self, key: &str) {
        if let Some(expected) = self.keys.get_mut(key) {
            expected.requested += 1;
        }
    }

    /// Records an acknowledged creation or rotation.
    pub fn acknowledge(&mut self, key: &Key) {
        self.acknowledged += 1;
        let expected = self
            .keys
            .entry(key.name.clone())
            .or_insert_with(|| KeyExpectation { requested: 1, ..KeyExpectation::default() });
        expected.id = key.id.clone();
        expected.newest = expected.newest.max(key.primary_version);
    }

    /// Records an acknowledged encryption. It proves that its version exists, even if the rotation's outcome is
    /// unknown. `random` chooses the sample to evict.
    pub fn record_encryption(&mut self, sample: SampledCiphertext, version: u32, random: usize) {
        self.acknowledged += 1;
        if let Some(expected) = self.keys.get_mut(&sample.key) {
            expected.newest = expected.newest.max(version);
        }
        self.samples.push(sample);
        if self.samples.len() > SAMPLES_MAX {
            self.samples.remove(random % (SAMPLES_MAX - NEWEST_SAMPLES_KEPT));
        }
    }

    /// Versions that were acknowledged.
    pub fn acknowledged_versions(&self) -> u64 {
        self.keys.values().map(|expected| u64::from(expected.newest)).sum()
    }

    /// Compares the keys of one node with those that were acknowledged.
    pub fn compare(&self, node: u64, present: &BTreeMap<String, Key>) -> Vec<PowerCutAnomaly> {
        let check_key = |(name, expected): (&String, &KeyExpectation)| match present.get(name) {
            None => Some(PowerCutAnomaly::Lost(format!("{name}, with {} versions, at node {node}", expected.newest))),
            Some(key) => expected.find_anomaly(key).map(|anomaly| anomaly.with_node(node)),
        };
        self.keys.iter().filter_map(check_key).collect()
    }
}

impl KeyExpectation {
    fn find_anomaly(&self, key: &Key) -> Option<PowerCutAnomaly> {
        let (name, there) = (&key.name, key.versions.len());
        let newest = key.versions.last().map_or(0, |v| v.number);
        if newest < self.newest {
            return Some(PowerCutAnomaly::Lost(format!("version {} of {name}, whose newest is {newest}", self.newest)));
        }
        if key.id != self.id {
            return Some(PowerCutAnomaly::Inconsistent(format!("{name} is another key than it was")));
        }
        if !key.versions.iter().map(|v| v.number).eq(1..=newest) || key.primary_version != newest {
            return Some(PowerCutAnomaly::Inconsistent(format!(
                "{name} has holes: {there} versions, the newest is {newest}"
            )));
        }
        let surplus = newest > self.requested;
        surplus.then(|| {
            PowerCutAnomaly::Inconsistent(format!("{name} has {newest} versions, {} were asked for", self.requested))
        })
    }
}

impl PowerCutAnomaly {
    /// Adds the node to the message.
    fn with_node(self, node: u64) -> PowerCutAnomaly {
        let placed = |what: String| format!("{what}, at node {node}");
        match self {
            PowerCutAnomaly::Lost(what) => PowerCutAnomaly::Lost(placed(what)),
            PowerCutAnomaly::Inconsistent(what) => PowerCutAnomaly::Inconsistent(placed(what)),
            PowerCutAnomaly::DiskFaultReported(what) => PowerCutAnomaly::DiskFaultReported(placed(what)),
            PowerCutAnomaly::Stuck(what) => PowerCutAnomaly::Stuck(placed(what)),
        }
    }

    /// True if this anomaly exposes a lying disk. A hang proves nothing.
    pub fn proves_data_loss(&self) -> bool {
        match self {
            PowerCutAnomaly::Lost(_) | PowerCutAnomaly::DiskFaultReported(_) => true,
            PowerCutAnomaly::Inconsistent(_) | PowerCutAnomaly::Stuck(_) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use claviger_client::v1::KeyVersion;

    fn key_with_versions(numbers: &[u32]) -> Key {
        let versions = numbers.iter().map(|&number| KeyVersion { number, ..Default::default() }).collect();
        let primary_version = numbers.last().copied().unwrap_or(0);
        Key { name: "k".into(), id: Bytes::from_static(b"id"), versions, primary_version, ..Default::default() }
    }

    /// A history with two acknowledged versions, and a third that was only requested.
    fn sample_history() -> WriterHistory {
        let mut history = WriterHistory::default();
        history.acknowledge(&key_with_versions(&[1]));
        history.record_rotation_request("k");
        history.acknowledge(&key_with_versions(&[1, 2]));
        history.record_rotation_request("k");
        history
    }

    fn anomalies_for(present: &[Key]) -> Vec<String> {
        let present = present.iter().map(|k| (k.name.clone(), k.clone())).collect();
        sample_history().compare(1, &present).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn unacknowledged_version_may_exist_or_not() {
        assert_eq!(anomalies_for(&[key_with_versions(&[1, 2])]), Vec::<String>::new());
        assert_eq!(anomalies_for(&[key_with_versions(&[1, 2, 3])]), Vec::<String>::new());
    }

    #[test]
    fn refuses_losses_holes_and_surplus() {
        let lost = "acknowledged and lost: version 2 of k, whose newest is 1, at node 1";
        assert_eq!(anomalies_for(&[]), ["acknowledged and lost: k, with 2 versions, at node 1"]);
        assert_eq!(anomalies_for(&[key_with_versions(&[1])]), [lost]);
        assert_eq!(
            anomalies_for(&[key_with_versions(&[1, 3])]),
            ["wrong: k has holes: 2 versions, the newest is 3, at node 1"]
        );
        assert_eq!(
            anomalies_for(&[key_with_versions(&[1, 2, 3, 4])]),
            ["wrong: k has 4 versions, 3 were asked for, at node 1"]
        );
        let other = Key { id: Bytes::from_static(b"other"), ..key_with_versions(&[1, 2]) };
        assert_eq!(anomalies_for(&[other]), ["wrong: k is another key than it was, at node 1"]);
    }

    #[test]
    fn encryption_acknowledges_its_version() {
        let mut history = sample_history();
        let kept = SampledCiphertext { key: "k".into(), plaintext: Vec::new(), ciphertext: Bytes::new() };
        history.record_encryption(kept, 3, 0);
        assert_eq!(history.acknowledged_versions(), 3);
    }

    #[test]
    fn the_newest_ciphertexts_are_kept() {
        let mut history = sample_history();
        let all = 2 * SAMPLES_MAX as u32;
        for number in 0..all {
            let plaintext = number.to_be_bytes().to_vec();
            history.record_encryption(
                SampledCiphertext { key: "k".into(), plaintext, ciphertext: Bytes::new() },
                1,
                number as usize,
            );
        }
        assert_eq!(history.samples.len(), SAMPLES_MAX);
        let young = history.samples.iter().rev().take(NEWEST_SAMPLES_KEPT).map(|k| k.plaintext.clone());
        assert!(young.eq((all - NEWEST_SAMPLES_KEPT as u32..all).rev().map(|n| n.to_be_bytes().to_vec())));
    }
}
