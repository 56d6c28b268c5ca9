//! The sequential model of a key's metadata: its operations, and the results that each state allows.

use crate::ModelStep;

/// The metadata of an existing key, as far as the model tracks it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyModel {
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
    Changed(KeyChange, KeyModel),
    /// The outcome of the change is unknown: it may have happened, or may still happen. In a state that would refuse
    /// it, it does nothing.
    Unknown(KeyChange),
    /// It was refused.
    Refused(KeyRefusal),
    /// A read returned this metadata.
    Read(KeyModel),
    /// An encryption succeeded with this version.
    Encrypted(u32),
    /// A decryption succeeded.
    Decrypted,
}

impl KeyModel {
    /// Bit 0 says that the key exists, bit 1 that it is enabled; then 24 bits of version, 24 of label.
    fn pack_into_u64(self) -> u64 {
        1 | u64::from(self.enabled) << 1
            | u64::from(self.primary & FIELD_MASK) << 2
            | u64::from(self.label & FIELD_MASK) << 26
    }

    pub(crate) fn unpack_from_u64(state: u64) -> Option<KeyModel> {
        let field = |shift: u32| (state >> shift) as u32 & FIELD_MASK;
        (state & 1 == 1).then(|| KeyModel { enabled: state >> 1 & 1 == 1, primary: field(2), label: field(26) })
    }
}

impl KeyChange {
    /// The key after this change. None if the change would be refused.
    pub(crate) fn apply_to(self, key: Option<KeyModel>) -> Option<KeyModel> {
        match (self, key) {
            (KeyChange::Create(label), None) => Some(KeyModel { enabled: true, primary: 1, label }),
            (KeyChange::Create(_), Some(_)) => None,
            (KeyChange::Rotate, Some(key)) if !key.enabled => None,
            (KeyChange::Rotate, key) => key.map(|key| KeyModel { primary: key.primary + 1, ..key }),
            (KeyChange::Disable, key) => key.map(|key| KeyModel { enabled: false, ..key }),
            (KeyChange::Enable, key) => key.map(|key| KeyModel { enabled: true, ..key }),
            (KeyChange::Relabel(label), key) => key.map(|key| KeyModel { label, ..key }),
        }
    }
}

impl ModelStep for KeyOp {
    fn next_state_if_legal(self, state: u64) -> Option<u64> {
        let key = KeyModel::unpack_from_u64(state);
        let fits = match self {
            KeyOp::Changed(change, after) => {
                return change.apply_to(key).map(KeyModel::pack_into_u64).filter(|made| *made == after.pack_into_u64());
            }
            KeyOp::Unknown(change) => return Some(change.apply_to(key).map_or(state, KeyModel::pack_into_u64)),
            KeyOp::Refused(KeyRefusal::Exists) => key.is_some(),
            KeyOp::Refused(KeyRefusal::NotFound) => key.is_none(),
            KeyOp::Refused(KeyRefusal::Disabled) => key.is_some_and(|key| !key.enabled),
            KeyOp::Read(seen) => state == seen.pack_into_u64(),
            KeyOp::Encrypted(version) => key.is_some_and(|key| key.enabled && key.primary == version & FIELD_MASK),
            KeyOp::Decrypted => key.is_some_and(|key| key.enabled),
        };
        fits.then_some(state)
    }
}

const FIELD_MASK: u32 = 0xff_ffff;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{HistoryCall, Linearizability, check_linearizable};

    const NEW: KeyModel = KeyModel { enabled: true, primary: 1, label: 9 };

    /// Checks calls that do not overlap. A call with `false` never completes.
    fn linearizability_of_sequence(ops: &[(KeyOp, bool)]) -> Linearizability {
        let call = |(n, (op, answered)): (u64, &(KeyOp, bool))| HistoryCall {
            key: 1,
            began: 10 * n,
            ended: answered.then_some(10 * n + 1),
            op: *op,
        };
        check_linearizable(&(1..).zip(ops).map(call).collect::<Vec<_>>(), 10_000)
    }

    #[test]
    fn valid_key_lifecycle_is_linearizable() {
        let (off, two) = (KeyModel { enabled: false, ..NEW }, KeyModel { primary: 2, ..NEW });
        let ops = [
            KeyOp::Refused(KeyRefusal::NotFound),
            KeyOp::Changed(KeyChange::Create(9), NEW),
            KeyOp::Refused(KeyRefusal::Exists),
            KeyOp::Encrypted(1),
            KeyOp::Changed(KeyChange::Disable, off),
            KeyOp::Refused(KeyRefusal::Disabled),
            KeyOp::Read(off),
            KeyOp::Changed(KeyChange::Enable, NEW),
            KeyOp::Changed(KeyChange::Rotate, two),
            KeyOp::Decrypted,
            KeyOp::Encrypted(2),
            KeyOp::Changed(KeyChange::Relabel(3), KeyModel { label: 3, ..two }),
        ];
        assert_eq!(linearizability_of_sequence(&ops.map(|op| (op, true))), Linearizability::Linearizable);
    }

    #[test]
    fn impossible_key_histories_are_violations() {
        let create = KeyOp::Changed(KeyChange::Create(9), NEW);
        let off = KeyOp::Changed(KeyChange::Disable, KeyModel { enabled: false, ..NEW });
        let two = KeyOp::Changed(KeyChange::Rotate, KeyModel { primary: 2, ..NEW });
        let wrong: [&[KeyOp]; 9] = [
            &[create, create],
            &[create, two, KeyOp::Encrypted(1)],
            &[create, two, two],
            &[create, off, KeyOp::Decrypted],
            &[create, off, KeyOp::Encrypted(1)],
            &[create, KeyOp::Refused(KeyRefusal::Disabled)],
            &[create, KeyOp::Refused(KeyRefusal::NotFound)],
            &[KeyOp::Refused(KeyRefusal::Exists)],
            &[create, off, KeyOp::Read(NEW)],
        ];
        for ops in wrong {
            let answered: Vec<_> = ops.iter().map(|op| (*op, true)).collect();
            assert_eq!(linearizability_of_sequence(&answered), Linearizability::Violated { key: 1 }, "{ops:?}");
        }
    }

    #[test]
    fn unknown_rotation_takes_effect_at_most_once() {
        let begin = [(KeyOp::Changed(KeyChange::Create(9), NEW), true), (KeyOp::Unknown(KeyChange::Rotate), false)];
        let with = |rest: &[KeyOp]| {
            let rest = rest.iter().map(|op| (*op, true));
            linearizability_of_sequence(&begin.into_iter().chain(rest).collect::<Vec<_>>())
        };
        assert_eq!(with(&[KeyOp::Encrypted(1), KeyOp::Encrypted(2)]), Linearizability::Linearizable);
        assert_eq!(with(&[KeyOp::Encrypted(1), KeyOp::Encrypted(1)]), Linearizability::Linearizable);
        assert_eq!(with(&[KeyOp::Encrypted(2), KeyOp::Encrypted(3)]), Linearizability::Violated { key: 1 });
    }
}
