//! Checks that no record, file or frame holds a secret in the clear, by scanning them for canaries.
//!
//! A canary is a secret that is too long to occur by chance. Most are registered before they could appear anywhere.
//! Those that a node generates are learned later, so recent traffic between nodes is scanned again for them.

use super::{Invariant, Violations};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Shorter secrets are not watched, because they could occur by chance.
pub const CANARY_BYTES_MIN: usize = 12;
/// Most short-lived canaries. The oldest are evicted first.
pub const SHORT_LIVED_MAX: usize = 4_000;

/// Scans bytes for known secrets.
pub struct SecretLeakChecker {
    violations: Arc<Violations>,
    canaries: Mutex<CanaryIndex>,
}

/// The secrets, indexed by their first bytes. A bit set over these prefixes rules out most positions quickly.
struct CanaryIndex {
    by_prefix: BTreeMap<[u8; PREFIX_BYTES], Vec<Canary>>,
    bits: Vec<u64>,
    /// The short-lived canaries, oldest first.
    short_lived: VecDeque<Vec<u8>>,
    /// Recent traffic, each piece with its location.
    recent: VecDeque<(String, Vec<u8>)>,
    recent_bytes: usize,
    /// The leaks that were reported already: canary and location.
    reported: BTreeSet<(String, String)>,
}

struct Canary {
    label: String,
    secret: Vec<u8>,
}

const PREFIX_BYTES: usize = 4;
const BITS_LOG2: u32 = 20;
/// Most bytes of recent traffic that are kept.
const RECENT_BYTES_MAX: usize = 512 << 10;
/// Longer pieces are not kept: a snapshot would evict everything else.
const RECENT_ONE_BYTES_MAX: usize = 64 << 10;

impl SecretLeakChecker {
    /// A checker without canaries.
    pub fn new(violations: Arc<Violations>) -> Self {
        SecretLeakChecker { violations, canaries: Mutex::new(CanaryIndex::new()) }
    }

    /// Watches for a secret from now on, unless it is too short. `label` names it in a violation.
    pub fn watch_for_secret(&self, label: &str, secret: &[u8]) {
        self.canaries.lock().add_canary_if_new(label, secret);
    }

    /// Watches for a secret until [`SHORT_LIVED_MAX`] newer ones have been added.
    pub fn watch_for_secret_until_evicted(&self, label: &str, secret: &[u8]) {
        let mut canaries = self.canaries.lock();
        if canaries.add_canary_if_new(label, secret) {
            canaries.short_lived.push_back(secret.to_vec());
        }
        if canaries.short_lived.len() > SHORT_LIVED_MAX {
            canaries.evict_oldest_short_lived_canary();
        }
    }

    /// Watches for secrets that may have existed for a while, and scans recent traffic again.
    pub fn watch_secrets_and_rescan_traffic<S: AsRef<[u8]>>(&self, secrets: impl IntoIterator<Item = (String, S)>) {
        let found = {
            let mut canaries = self.canaries.lock();
            let news = secrets
                .into_iter()
                .filter(|(label, secret)| canaries.add_canary_if_new(label, secret.as_ref()))
                .count();
            if news > 0 { canaries.find_in_recent_traffic() } else { Vec::new() }
        };
        self.report_new_leaks(found);
    }

    /// Scans traffic for all secrets, and keeps it for a while, for secrets that are learned later.
    pub fn scan_and_remember_traffic(&self, location: &str, bytes: &[u8]) {
        self.canaries.lock().remember_traffic(location, bytes);
        self.scan_for_secrets(location, bytes);
    }

    /// Scans bytes for all secrets.
    pub fn scan_for_secrets(&self, location: &str, bytes: &[u8]) {
        let found = {
            let canaries = self.canaries.lock();
            if canaries.by_prefix.is_empty() {
                return;
            }
            canaries.labels_of_canaries_in(bytes)
        };
        self.violations.count_check(Invariant::NoSecretLeak);
        self.report_new_leaks(found.into_iter().map(|label| (label, location.to_owned())).collect());
    }

    fn report_new_leaks(&self, found: Vec<(String, String)>) {
        for (label, location) in found {
            let new = self.canaries.lock().reported.insert((label.clone(), location.clone()));
            if new {
                self.violations.report(Invariant::NoSecretLeak, format!("{label} appears in the clear in {location}"));
            }
        }
    }
}

impl CanaryIndex {
    fn new() -> Self {
        let (by_prefix, bits) = (BTreeMap::new(), vec![0; 1 << (BITS_LOG2 - 6)]);
        let (short_lived, recent, reported) = (VecDeque::new(), VecDeque::new(), BTreeSet::new());
        CanaryIndex { by_prefix, bits, short_lived, recent, recent_bytes: 0, reported }
    }

    /// Adds a canary. True if it is new and long enough.
    fn add_canary_if_new(&mut self, label: &str, secret: &[u8]) -> bool {
        let Some(prefix) = secret.first_chunk().filter(|_| secret.len() >= CANARY_BYTES_MIN) else { return false };
        let (word, mask) = filter_word_and_mask_of_prefix(*prefix);
        self.bits[word] |= mask;
        let list = self.by_prefix.entry(*prefix).or_default();
        let new = list.iter().all(|canary| canary.secret != secret);
        if new {
            list.push(Canary { label: label.to_owned(), secret: secret.to_vec() });
        }
        new
    }

    /// Evicts the oldest short-lived canary. Its bit stays set, because another canary may share it.
    fn evict_oldest_short_lived_canary(&mut self) {
        let Some(secret) = self.short_lived.pop_front() else { return };
        let Some(prefix) = secret.first_chunk::<PREFIX_BYTES>() else { return };
        if let Some(list) = self.by_prefix.get_mut(prefix) {
            list.retain(|canary| canary.secret != secret);
        }
    }

    fn remember_traffic(&mut self, location: &str, bytes: &[u8]) {
        if bytes.len() > RECENT_ONE_BYTES_MAX {
            return;
        }
        self.recent.push_back((location.to_owned(), bytes.to_vec()));
        self.recent_bytes += bytes.len();
        while self.recent_bytes > RECENT_BYTES_MAX {
            let Some((_, oldest)) = self.recent.pop_front() else { return };
            self.recent_bytes -= oldest.len();
        }
    }

    /// The canaries in recent traffic, each with its location.
    fn find_in_recent_traffic(&self) -> Vec<(String, String)> {
        let found = self.recent.iter().map(|(location, bytes)| (location, self.labels_of_canaries_in(bytes)));
        found.flat_map(|(location, whats)| whats.into_iter().map(|label| (label, location.clone()))).collect()
    }

    fn labels_of_canaries_in(&self, bytes: &[u8]) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for (at, prefix) in bytes.array_windows::<PREFIX_BYTES>().enumerate() {
            let (word, mask) = filter_word_and_mask_of_prefix(*prefix);
            if self.bits[word] & mask == 0 {
                continue;
            }
            let here = self.by_prefix.get(prefix).into_iter().flatten();
            found.extend(here.filter(|canary| bytes[at..].starts_with(&canary.secret)).map(|c| c.label.clone()));
        }
        found
    }
}

/// The word and the bit for a prefix in the bit set (Knuth's multiplicative hash).
fn filter_word_and_mask_of_prefix(prefix: [u8; PREFIX_BYTES]) -> (usize, u64) {
    let hash = u32::from_be_bytes(prefix).wrapping_mul(2_654_435_769) >> (32 - BITS_LOG2);
    ((hash >> 6) as usize, 1 << (hash & 63))
}

#[cfg(test)]
mod tests {
    use super::super::run_with_empty_violations;
    use super::*;

    const SECRETS: [&[u8]; 3] = [b"canary-of-the-first", b"canary-of-the-second", b"\0\0\0\0\0\0\0\0\0\0\0\x01"];

    fn leaks_in(bytes: &[u8]) -> Vec<String> {
        run_with_empty_violations(|violations| {
            let checker = SecretLeakChecker::new(violations.clone());
            checker.scan_for_secrets("nowhere", SECRETS[0]);
            assert!(violations.check_counts().is_empty(), "there was nothing to look for");
            SECRETS
                .iter()
                .zip(["one", "two", "three"])
                .for_each(|(secret, label)| checker.watch_for_secret(label, secret));
            checker.watch_for_secret("too short", b"canary-of-t");
            checker.scan_for_secrets("a frame", bytes);
            assert_eq!(violations.check_counts()[&Invariant::NoSecretLeak], 1);
            violations.to_vec().into_iter().map(|violation| violation.message).collect()
        })
    }

    #[test]
    fn secret_is_found_at_any_offset() {
        for label in [&b""[..], b"cana", b"canary-of-the-firs", b"Canary-of-the-first", &[0; 40]] {
            assert_eq!(leaks_in(label), [""; 0], "{label:?}");
        }
        for at in [0, 1, 7, 4_000] {
            let mut bytes = vec![b'c'; at];
            bytes.extend_from_slice(SECRETS[1]);
            assert_eq!(leaks_in(&bytes), ["two appears in the clear in a frame"]);
            bytes.push(0);
            assert_eq!(leaks_in(&bytes).len(), 1);
        }
        let all = [SECRETS[0], SECRETS[1], &[0; 9], SECRETS[2], SECRETS[0]].concat();
        assert_eq!(leaks_in(&all).len(), 3);
    }

    #[test]
    fn leak_is_reported_once_per_location() {
        run_with_empty_violations(|violations| {
            let checker = SecretLeakChecker::new(violations.clone());
            checker.watch_for_secret("the share of Ada", SECRETS[0]);
            for location in ["a frame", "a frame", "a record"] {
                checker.scan_for_secrets(location, SECRETS[0]);
            }
            assert_eq!(violations.to_vec().len(), 2);
        });
    }

    fn count_violations_after(scenario: impl FnOnce(&SecretLeakChecker)) -> usize {
        run_with_empty_violations(|violations| {
            let checker = SecretLeakChecker::new(violations.clone());
            scenario(&checker);
            violations.to_vec().len()
        })
    }

    fn numbered_plaintext(number: usize) -> Vec<u8> {
        format!("plaintext number {number}").into_bytes()
    }

    #[test]
    fn oldest_short_lived_canary_is_evicted() {
        let after = |others: usize, looked: usize| {
            count_violations_after(|checker| {
                checker.watch_for_secret("the root key", SECRETS[0]);
                (0..=others).for_each(|number| {
                    checker.watch_for_secret_until_evicted("a plaintext", &numbered_plaintext(number))
                });
                checker.scan_for_secrets("a frame", &numbered_plaintext(looked));
                checker.scan_for_secrets("a record", SECRETS[0]);
            })
        };
        assert_eq!(after(SHORT_LIVED_MAX - 1, 0), 2);
        assert_eq!(after(SHORT_LIVED_MAX, 0), 1, "watched briefly, and long ago");
        assert_eq!(after(SHORT_LIVED_MAX, SHORT_LIVED_MAX), 2);
    }

    #[test]
    fn secret_learned_late_is_found_in_recent_traffic() {
        let late = || [("a material".to_owned(), SECRETS[0])];
        assert_eq!(count_violations_after(|checker| checker.watch_secrets_and_rescan_traffic(late())), 0);
        let after = |between: usize| {
            count_violations_after(|checker| {
                checker.scan_and_remember_traffic("a frame", &[b"before ", SECRETS[0], b" after"].concat());
                (0..between).for_each(|_| checker.scan_and_remember_traffic("another frame", &[7; 1 << 10]));
                checker.watch_secrets_and_rescan_traffic(late());
                checker.watch_secrets_and_rescan_traffic(late());
            })
        };
        assert_eq!(after(0), 1);
        assert_eq!(after(100), 1);
        assert_eq!(after(RECENT_BYTES_MAX >> 10), 0, "too long ago");
    }
}
