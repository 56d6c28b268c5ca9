//! The sequential model of a key's metadata: its operations, and the results that each state allows.

use crate::Step;

/// The metadata of an existing key, as far as the model tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFacts {
    /// Whether the key is enabled.
    pub enabled: bool,
    /// The version that encrypts, from 1. Only the low 24 bits are used.
    pub primary: u32,
    /// The value of its only label. Only the low 24 bits are used.
    pub label: u32,
}

/// A requested change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyChange {
    /// Creates the key with this label.
    Create(u32),
    /// Adds a version, if the key is enabled.
    Rotate,
    /// Disables the key.
    Disable,
    /// Enables the key.
    Enable,
    /// Replaces the label.
    Relabel(u32),
}

/// Why something was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyRefusal {
    /// It exists.
    Exists,
    /// It does not exist.
    NotFound,
    /// It exists and is disabled.
    Disabled,
}

/// A call about a key, with its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOp {
    /// The change succeeded, and returned this metadata.
    Changed(KeyChange, KeyFacts),
    /// The outcome of the change is unknown: it may have happened, or may still happen. In a state that would refuse
    /// it, it does nothing.
    Unknown(KeyChange),
    /// It was refused.
    Refused(KeyRefusal),
    /// A read returned this metadata.
    Saw(KeyFacts),
    /// An encryption succeeded with this version.
    Encrypted(u32),
    /// A decryption succeeded.
    Decrypted,
}

impl KeyFacts {
    /// Bit 0 says that the key exists, bit 1 that it is enabled; then 24 bits of version, 24 of label.
    fn pack(self) -> u64 {
        1 | u64::from(self.enabled) << 1 | u64::from(self.primary & FIELD) << 2 | u64::from(self.label & FIELD) << 26
    }

    pub(crate) fn unpack(state: u64) -> Option<KeyFacts> {
        let field = |shift: u32| (state >> shift) as u32 & FIELD;
        (state & 1 == 1).then(|| KeyFacts { enabled: state >> 1 & 1 == 1, primary: field(2), label: field(26) })
    }
}

impl KeyChange {
    /// The key after this change. None if the change would be refused.
    pub(crate) fn of(self, key: Option<KeyFacts>) -> Option<KeyFacts> {
        match (self, key) {
            (KeyChange::Create(label), None) => Some(KeyFacts { enabled: true, primary: 1, label }),
            (KeyChange::Create(_), Some(_)) => None,
            (KeyChange::Rotate, Some(key)) if !key.enabled => None,
            (KeyChange::Rotate, key) => key.map(|key| KeyFacts { primary: key.primary + 1, ..key }),
            (KeyChange::Disable, key) => key.map(|key| KeyFacts { enabled: false, ..key }),
            (KeyChange::Enable, key) => key.map(|key| KeyFacts { enabled: true, ..key }),
            (KeyChange::Relabel(label), key) => key.map(|key| KeyFacts { label, ..key }),
        }
    }
}

impl Step for KeyOp {
    fn step(self, state: u64) -> Option<u64> {
        let key = KeyFacts::unpack(state);
        let fits = match self {
            KeyOp::Changed(change, after) => {
                return change.of(key).map(KeyFacts::pack).filter(|made| *made == after.pack());
            }
            KeyOp::Unknown(change) => return Some(change.of(key).map_or(state, KeyFacts::pack)),
            KeyOp::Refused(KeyRefusal::Exists) => key.is_some(),
            KeyOp::Refused(KeyRefusal::NotFound) => key.is_none(),
            KeyOp::Refused(KeyRefusal::Disabled) => key.is_some_and(|key| !key.enabled),
            KeyOp::Saw(seen) => state == seen.pack(),
            KeyOp::Encrypted(version) => key.is_some_and(|key| key.enabled && key.primary == version & FIELD),
            KeyOp::Decrypted => key.is_some_and(|key| key.enabled),
        };
        fits.then_some(state)
    }
}

const FIELD: u32 = 0xff_ffff;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Call, Verdict, check};

    const NEW: KeyFacts = KeyFacts { enabled: true, primary: 1, label: 9 };

    /// Checks calls that do not overlap. A call with `false` never completes.
    fn one_by_one(ops: &[(KeyOp, bool)]) -> Verdict {
        let call = |(n, (op, answered)): (u64, &(KeyOp, bool))| Call {
            key: 1,
            began: 10 * n,
            ended: answered.then_some(10 * n + 1),
            op: *op,
        };
        check(&(1..).zip(ops).map(call).collect::<Vec<_>>(), 10_000)
    }

    #[test]
    fn a_life_in_order_is_one_keys() {
        let (off, two) = (KeyFacts { enabled: false, ..NEW }, KeyFacts { primary: 2, ..NEW });
        let life = [
            KeyOp::Refused(KeyRefusal::NotFound),
            KeyOp::Changed(KeyChange::Create(9), NEW),
            KeyOp::Refused(KeyRefusal::Exists),
            KeyOp::Encrypted(1),
            KeyOp::Changed(KeyChange::Disable, off),
            KeyOp::Refused(KeyRefusal::Disabled),
            KeyOp::Saw(off),
            KeyOp::Changed(KeyChange::Enable, NEW),
            KeyOp::Changed(KeyChange::Rotate, two),
            KeyOp::Decrypted,
            KeyOp::Encrypted(2),
            KeyOp::Changed(KeyChange::Relabel(3), KeyFacts { label: 3, ..two }),
        ];
        assert_eq!(one_by_one(&life.map(|op| (op, true))), Verdict::Linearizable);
    }

    #[test]
    fn what_one_key_cannot_say_is_found() {
        let create = KeyOp::Changed(KeyChange::Create(9), NEW);
        let off = KeyOp::Changed(KeyChange::Disable, KeyFacts { enabled: false, ..NEW });
        let two = KeyOp::Changed(KeyChange::Rotate, KeyFacts { primary: 2, ..NEW });
        let wrong: [&[KeyOp]; 9] = [
            &[create, create],
            &[create, two, KeyOp::Encrypted(1)],
            &[create, two, two],
            &[create, off, KeyOp::Decrypted],
            &[create, off, KeyOp::Encrypted(1)],
            &[create, KeyOp::Refused(KeyRefusal::Disabled)],
            &[create, KeyOp::Refused(KeyRefusal::NotFound)],
            &[KeyOp::Refused(KeyRefusal::Exists)],
            &[create, off, KeyOp::Saw(NEW)],
        ];
        for ops in wrong {
            let answered: Vec<_> = ops.iter().map(|op| (*op, true)).collect();
            assert_eq!(one_by_one(&answered), Verdict::Violated { key: 1 }, "{ops:?}");
        }
    }

    #[test]
    fn an_unknown_rotation_happens_late_or_never_but_once() {
        let begin = [(KeyOp::Changed(KeyChange::Create(9), NEW), true), (KeyOp::Unknown(KeyChange::Rotate), false)];
        let with = |rest: &[KeyOp]| {
            let rest = rest.iter().map(|op| (*op, true));
            one_by_one(&begin.into_iter().chain(rest).collect::<Vec<_>>())
        };
        assert_eq!(with(&[KeyOp::Encrypted(1), KeyOp::Encrypted(2)]), Verdict::Linearizable);
        assert_eq!(with(&[KeyOp::Encrypted(1), KeyOp::Encrypted(1)]), Verdict::Linearizable);
        assert_eq!(with(&[KeyOp::Encrypted(2), KeyOp::Encrypted(3)]), Verdict::Violated { key: 1 });
    }
}
