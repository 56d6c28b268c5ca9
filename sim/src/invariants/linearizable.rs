//! Checks that the history of each key's metadata is linearizable.

use super::{Board, Invariant};
use crate::history::{Ask, Deed, Seen};
use claviger_checker::{Call, KeyChange, KeyFacts, KeyOp, KeyRefusal, Verdict, check};
use claviger_core::key::{KeyRecord, KeyState};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Steps of search for one key, at most.
const STEPS_MAX: u64 = 3_000_000;
/// Most history entries in the message of a violation.
const TOLD_MAX: usize = 20;
/// The value for a label that is absent or not a number.
const NO_LABEL: u32 = u32::MAX;

/// Checks the history of each key at the end of a run.
pub struct Linearizable {
    board: Arc<Board>,
    steps_max: u64,
    gave_up: AtomicU64,
}

impl Linearizable {
    /// A checker with the default step limit.
    pub fn new(board: Arc<Board>) -> Self {
        Linearizable::with_steps(board, STEPS_MAX)
    }

    /// A checker that searches at most `steps_max` steps for each key.
    pub fn with_steps(board: Arc<Board>, steps_max: u64) -> Self {
        Linearizable { board, steps_max, gave_up: AtomicU64::new(0) }
    }

    /// Checks the complete history of a run.
    pub fn at_the_end(&self, deeds: &[Deed]) {
        let mut by_key: BTreeMap<u64, Vec<&Deed>> = BTreeMap::new();
        for deed in deeds {
            by_key.entry(deed.key).or_default().push(deed);
        }
        for (key, mut deeds) in by_key {
            deeds.sort_unstable_by_key(|deed| deed.began);
            self.look(key, &deeds);
        }
    }

    /// The number of keys whose search reached the step limit. Their result is unknown.
    pub fn gave_up(&self) -> u64 {
        self.gave_up.load(Ordering::Relaxed)
    }

    fn look(&self, key: u64, deeds: &[&Deed]) {
        let calls = history(deeds, u64::MAX);
        let changes = calls.iter().filter(|c| matches!(c.op, KeyOp::Changed(..) | KeyOp::Unknown(_))).count();
        match check(&calls, self.steps_max) {
            Verdict::Linearizable if changes > 0 && changes < calls.len() => {
                self.board.checked(Invariant::Linearizable)
            }
            Verdict::Linearizable => (),
            Verdict::GaveUp { .. } => {
                self.gave_up.fetch_add(1, Ordering::Relaxed);
            }
            Verdict::Violated { .. } => self.board.broke(Invariant::Linearizable, self.tell(key, deeds)),
        }
    }

    /// Lists the key's history up to the first response that cannot be linearized.
    fn tell(&self, key: u64, deeds: &[&Deed]) -> String {
        let mut ends: Vec<u64> = deeds.iter().filter_map(|deed| Some(deed.ended?.order)).collect();
        ends.sort_unstable();
        let fits = |end: &u64| !matches!(check(&history(deeds, *end), self.steps_max), Verdict::Violated { .. });
        let first = ends.get(ends.partition_point(fits)).copied().unwrap_or(u64::MAX);
        let told: Vec<&&Deed> = deeds.iter().filter(|deed| deed.began.order < first).collect();
        let mut text = format!("key {key}: this history is not linearizable");
        for deed in &told[told.len().saturating_sub(TOLD_MAX)..] {
            text.push_str(&line(deed));
        }
        text
    }
}

/// The calls on one key, as they were known right after the moment `end`.
fn history(deeds: &[&Deed], end: u64) -> Vec<Call<KeyOp>> {
    let begun = deeds.iter().filter(|deed| deed.began.order < end);
    begun.filter_map(|deed| call(deed, deed.ended.is_some_and(|ended| ended.order <= end))).collect()
}

/// Converts a history entry to a call. None if the entry says nothing about the key's state.
fn call(deed: &Deed, answered: bool) -> Option<Call<KeyOp>> {
    let answer = if answered { &deed.seen } else { &Seen::Unknown };
    let op = match (answer, change(deed.req)) {
        (Seen::Denied | Seen::NotDone, _) | (Seen::Unknown, None) => return None,
        _ if deed.req.stale_ms() > 0 => return None,
        (Seen::Unknown, Some(change)) => KeyOp::Unknown(change),
        (Seen::Key(record), Some(change)) => KeyOp::Changed(change, facts(record)),
        (Seen::Key(record), None) => KeyOp::Saw(facts(record)),
        (Seen::Encrypted { version, .. }, _) => KeyOp::Encrypted(*version),
        (Seen::Decrypted, _) => KeyOp::Decrypted,
        (Seen::NotFound, _) => KeyOp::Refused(KeyRefusal::NotFound),
        (Seen::Exists, _) => KeyOp::Refused(KeyRefusal::Exists),
        (Seen::Disabled, _) => KeyOp::Refused(KeyRefusal::Disabled),
    };
    let open = matches!(op, KeyOp::Unknown(_));
    let ended = deed.ended.filter(|_| !open).map(|ended| ended.order);
    Some(Call { key: deed.key, began: deed.began.order, ended, op })
}

fn change(req: Ask) -> Option<KeyChange> {
    match req {
        Ask::Create { label } => Some(KeyChange::Create(label)),
        Ask::Rotate => Some(KeyChange::Rotate),
        Ask::Disable => Some(KeyChange::Disable),
        Ask::Enable => Some(KeyChange::Enable),
        Ask::Relabel { label } => Some(KeyChange::Relabel(label)),
        Ask::Get | Ask::Encrypt { .. } | Ask::Decrypt { .. } => None,
    }
}

fn facts(record: &KeyRecord) -> KeyFacts {
    let label = record.labels.iter().find(|(name, _)| name.as_str() == "n").and_then(|(_, n)| n.as_str().parse().ok());
    KeyFacts {
        enabled: match record.state {
            KeyState::Enabled => true,
            KeyState::Disabled => false,
        },
        primary: record.primary,
        label: label.unwrap_or(NO_LABEL),
    }
}

fn line(deed: &Deed) -> String {
    let seen = match &deed.seen {
        Seen::Key(record) => {
            let KeyFacts { enabled, primary, label } = facts(record);
            format!("{} at version {primary}, label {label}", if enabled { "enabled" } else { "disabled" })
        }
        other => format!("{other:?}"),
    };
    let ended = deed.ended.map_or("never".into(), |ended| ended.order.to_string());
    format!("\n  {}..{ended} client {}: {:?} -> {seen}", deed.began.order, deed.client, deed.req)
}

/// History entries and key records for the tests of the checkers.
#[cfg(test)]
pub(crate) mod stories {
    use crate::history::{Ask, Deed, Moment, Seen};
    use claviger_core::key::{Algorithm, KeyRecord, KeyState, KeyVersion, Labels};
    use claviger_core::name::{KeyId, MaterialId};
    use claviger_core::time::UnixMs;
    use std::time::Duration;

    /// A timestamp whose order and milliseconds are the same number.
    pub(crate) fn moment(at: u64) -> Moment {
        Moment { order: at, at: Duration::from_millis(at) }
    }

    /// An enabled key with `primary` versions.
    pub(crate) fn record(key: u8, primary: u32, label: u32) -> KeyRecord {
        let material = |number: u32| MaterialId([key, number as u8, 0, 0, 0, 0, 0, 7]);
        let version = |number| KeyVersion::new(number, material(number), UnixMs(1));
        KeyRecord {
            id: KeyId([key; 16]),
            name: format!("tenants/t/keys/k{key}").parse().unwrap(),
            algorithm: Algorithm::Aes256Gcm,
            state: KeyState::Enabled,
            primary,
            min_decrypt: 1,
            versions: (1..=primary).map(version).collect(),
            labels: Labels::from([("n".parse().unwrap(), label.to_string().parse().unwrap())]),
            created: UnixMs(1),
            updated: UnixMs(1),
            policy: Default::default(),
        }
    }

    /// The same key, disabled.
    pub(crate) fn disabled(record: KeyRecord) -> KeyRecord {
        KeyRecord { state: KeyState::Disabled, ..record }
    }

    /// A history entry of client 1 for key 1, without attempts.
    pub(crate) fn deed(began: u64, ended: Option<u64>, req: Ask, seen: Seen) -> Deed {
        let (began, ended) = (moment(began), ended.map(moment));
        let left = ended.unwrap_or(moment(1_000_000));
        Deed { client: 1, key: 1, req, began, ended, left, seen, revision: 0, attempts: Vec::new() }
    }

    pub(crate) fn key(record: KeyRecord) -> Seen {
        Seen::Key(Box::new(record))
    }
}

#[cfg(test)]
mod tests {
    use super::super::on_a_board;
    use super::stories::{deed, disabled, key, record};
    use super::*;
    use claviger_core::name::{KeyId, MaterialId};

    fn encrypted(version: u32) -> Seen {
        Seen::Encrypted { id: KeyId([1; 16]), version, material: MaterialId([1; 8]) }
    }

    fn honest() -> Vec<Deed> {
        let now = Ask::Encrypt { stale_ms: 0 };
        vec![
            deed(1, Some(2), Ask::Get, Seen::NotFound),
            deed(3, Some(6), Ask::Create { label: 5 }, key(record(1, 1, 5))),
            deed(4, Some(7), Ask::Create { label: 6 }, Seen::Exists),
            deed(10, Some(11), Ask::Rotate, key(record(1, 2, 5))),
            deed(12, None, Ask::Rotate, Seen::Unknown),
            deed(13, Some(14), now, encrypted(2)),
            deed(15, Some(16), Ask::Disable, key(disabled(record(1, 3, 5)))),
            deed(17, Some(18), Ask::Decrypt { version: 1, stale_ms: 0 }, Seen::Disabled),
            // The checker ignores stale reads, refusals that reveal no state, and reads without a response.
            deed(19, Some(20), Ask::Encrypt { stale_ms: 500 }, encrypted(1)),
            deed(21, Some(22), Ask::Enable, Seen::Denied),
            deed(23, Some(24), Ask::Enable, Seen::NotDone),
            deed(25, None, Ask::Get, Seen::Unknown),
            deed(26, Some(27), Ask::Relabel { label: 8 }, key(disabled(record(1, 3, 8)))),
        ]
    }

    fn broken(deeds: &[Deed]) -> Vec<String> {
        on_a_board(|board| {
            let invariant = Linearizable::new(board.clone());
            invariant.at_the_end(deeds);
            let kept = board.counts().get(&Invariant::Linearizable).copied().unwrap_or(0);
            assert_eq!((kept + board.broken().len() as u64, invariant.gave_up()), (1, 0));
            board.broken().into_iter().map(|broken| broken.what).collect()
        })
    }

    #[test]
    fn what_one_key_could_have_said_is_accepted() {
        assert_eq!(broken(&honest()), [""; 0]);
    }

    #[test]
    fn what_no_key_could_have_said_is_told_up_to_where_it_shows() {
        let wrong = [
            (Ask::Get, key(record(1, 3, 8))),
            (Ask::Get, key(disabled(record(1, 2, 8)))),
            (Ask::Get, key(disabled(record(1, 3, 5)))),
            (Ask::Encrypt { stale_ms: 0 }, encrypted(3)),
            (Ask::Decrypt { version: 1, stale_ms: 0 }, Seen::Decrypted),
            (Ask::Get, Seen::NotFound),
            (Ask::Enable, key(record(1, 4, 8))),
        ];
        for (req, seen) in wrong {
            let mut deeds = honest();
            deeds.extend([deed(30, Some(31), req, seen), deed(40, Some(41), Ask::Get, Seen::NotDone)]);
            let told = broken(&deeds);
            assert!(told.len() == 1 && told[0].starts_with("key 1: this history is not linearizable"), "{told:?}");
            assert!(told[0].contains("30..31 client 1") && !told[0].contains("40..41"), "{told:?}");
        }
    }

    #[test]
    fn what_is_too_much_work_is_counted_and_is_no_violation() {
        on_a_board(|board| {
            let invariant = Linearizable::with_steps(board.clone(), 3);
            invariant.at_the_end(&honest());
            assert_eq!((board.broken().len(), invariant.gave_up()), (0, 1));
        });
    }
}
