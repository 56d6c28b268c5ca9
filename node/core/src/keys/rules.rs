//! The rules that an administrator sets for the keys of the cluster, or of one tenant.
//!
//! Rules apply only to new keys and new settings. They never prevent the use or the rotation of a key. Otherwise a new rule could
//! stop running programs, or keep a leaked version in use.

use super::key::{CLOCKS_APART_MS_MAX, KeyRecord};
use crate::algorithm::{Algorithm, AlgorithmSet, Curve, Family, HashAlgorithm, TransitCipher};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::error::BrokenRule;
use crate::object::{AES, ObjectKind, RSA};
use crate::time::{DAY_MS, UnixMs};

/// The longest rotation period, and the longest wait before a destruction.
pub const PERIOD_MS_MAX: u64 = 36_500 * DAY_MS;

/// The default value of each field means "no rule".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRules {
    pub rotation_period_max_ms: u64,
    pub algorithms: Option<AlgorithmSet>,
    pub forbid_exportable: bool,
    pub forbid_import: bool,
    pub require_hsm: bool,
    pub destroy_wait_min_ms: u64,
}

/// The names of all rules, as in `keys.proto`. They are in the same order as the dates in a stored [`RuleDates`].
const RULE_NAMES: [&str; 8] = [
    "max_rotation_period",
    "allowed_algorithms",
    "forbid_exportable",
    "forbid_import",
    "require_hsm",
    "min_destroy_wait",
    "rotate_after_backup",
    "serve_cut_off",
];

/// When each rule last changed. Changes below feature level 10 have no date.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuleDates([Option<UnixMs>; RULE_NAMES.len()]);

/// Whether the rules outside [`KeyRules`] have changed.
#[derive(Clone, Copy)]
pub(crate) struct OtherRuleChanges {
    pub rotate_after_backup: bool,
    pub serve_cut_off: bool,
}

impl RuleDates {
    /// Sets the date of each changed rule to `now`. A rule has changed if it differs between `before` and `after`, or if `others`
    /// says so.
    pub(crate) fn note_changes(&mut self, before: KeyRules, after: KeyRules, others: OtherRuleChanges, now: UnixMs) {
        let changed = [
            before.rotation_period_max_ms != after.rotation_period_max_ms,
            before.algorithms != after.algorithms,
            before.forbid_exportable != after.forbid_exportable,
            before.forbid_import != after.forbid_import,
            before.require_hsm != after.require_hsm,
            before.destroy_wait_min_ms != after.destroy_wait_min_ms,
            others.rotate_after_backup,
            others.serve_cut_off,
        ];

        for (date, has_changed) in self.0.iter_mut().zip(changed) {
            if has_changed {
                *date = Some(now);
            }
        }
    }

    /// The name of each rule that has a date, and that date.
    pub fn by_name(self) -> impl Iterator<Item = (&'static str, UnixMs)> {
        RULE_NAMES.into_iter().zip(self.0).filter_map(|(name, date)| Some((name, date?)))
    }
}

/// A change to the key rules. A field that is None leaves its rule unchanged. The values 0, false and the empty set remove the
/// rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyRulesChange {
    pub rotation_period_max_ms: Option<u64>,
    pub algorithms: Option<AlgorithmSet>,
    pub forbid_exportable: Option<bool>,
    pub forbid_import: Option<bool>,
    pub require_hsm: Option<bool>,
    pub destroy_wait_min_ms: Option<u64>,
}

/// The properties of a key that are fixed when it is created.
#[derive(Clone, Copy, Debug)]
pub struct KeyProperties {
    pub algorithm: Algorithm,
    pub is_exportable: bool,
    /// True for material that was imported or attached.
    pub is_imported: bool,
    pub is_in_hsm: bool,
}

/// The fixed properties of a KMIP object.
#[derive(Clone, Copy, Debug)]
pub struct ObjectProperties {
    pub kind: ObjectKind,
    /// The algorithm's number in KMIP.
    pub algorithm: u32,
    pub length_bits: u32,
    pub is_imported: bool,
}

impl KeyRules {
    #[must_use]
    pub fn with_change(self, change: &KeyRulesChange) -> KeyRules {
        KeyRules {
            rotation_period_max_ms: change.rotation_period_max_ms.unwrap_or(self.rotation_period_max_ms),
            algorithms: change.algorithms.map_or(self.algorithms, |set| (!set.is_empty()).then_some(set)),
            forbid_exportable: change.forbid_exportable.unwrap_or(self.forbid_exportable),
            forbid_import: change.forbid_import.unwrap_or(self.forbid_import),
            require_hsm: change.require_hsm.unwrap_or(self.require_hsm),
            destroy_wait_min_ms: change.destroy_wait_min_ms.unwrap_or(self.destroy_wait_min_ms),
        }
    }

    /// Combines two sets of rules by taking the stricter value of each rule.
    #[must_use]
    pub fn combine(self, other: KeyRules) -> KeyRules {
        let algorithms = match (self.algorithms, other.algorithms) {
            (Some(ours), Some(theirs)) => Some(ours.intersection(theirs)),
            (ours, theirs) => ours.or(theirs),
        };

        KeyRules {
            rotation_period_max_ms: self.limit_rotation_period(other.rotation_period_max_ms),
            algorithms,
            forbid_exportable: self.forbid_exportable || other.forbid_exportable,
            forbid_import: self.forbid_import || other.forbid_import,
            require_hsm: self.require_hsm || other.require_hsm,
            destroy_wait_min_ms: self.destroy_wait_min_ms.max(other.destroy_wait_min_ms),
        }
    }

    /// True if these rules allow something that `other` refuses.
    pub fn is_looser_than(self, other: KeyRules) -> bool {
        self.combine(other) != self
    }

    /// Returns the period if it is allowed, and otherwise the longest allowed period. 0 means no rotation.
    pub fn limit_rotation_period(self, period_ms: u64) -> u64 {
        if self.check_rotation_period(period_ms).is_ok() { period_ms } else { self.rotation_period_max_ms }
    }

    /// Checks a rotation period against these rules. A period of 0 means no rotation.
    pub fn check_rotation_period(self, period_ms: u64) -> Result<(), BrokenRule> {
        let max_ms = self.rotation_period_max_ms;
        if max_ms == 0 || (1..=max_ms).contains(&period_ms) {
            Ok(())
        } else {
            Err(BrokenRule::RotationPeriod { max_ms })
        }
    }

    /// Checks the key's rotation period. Also checks the time of the next rotation, because Google's API lets callers choose that
    /// time.
    pub fn check_schedule(self, key: &KeyRecord, now: UnixMs) -> Result<(), BrokenRule> {
        if key.policy.exempt_since.is_some() {
            return Ok(());
        }

        let max_ms = self.rotation_period_max_ms;
        self.check_rotation_period(key.rotation_period_ms())?;

        let latest = key.newest_version_time().plus_ms(max_ms).plus_ms(CLOCKS_APART_MS_MAX).max(now);
        if max_ms > 0 && key.policy.rotation.is_some_and(|rotation| rotation.next > latest) {
            return Err(BrokenRule::NextRotation { max_ms });
        }
        Ok(())
    }

    /// Checks a tenant's new rules. A value that is looser than the cluster's is refused, because it would have no effect.
    /// Unchanged values pass, because they may have been set before the cluster's rule.
    pub fn check_not_looser_than_cluster(self, before: KeyRules, cluster: KeyRules) -> Result<(), BrokenRule> {
        if ![0, before.rotation_period_max_ms].contains(&self.rotation_period_max_ms) {
            cluster.check_rotation_period(self.rotation_period_max_ms)?;
        }
        if ![0, before.destroy_wait_min_ms].contains(&self.destroy_wait_min_ms) {
            cluster.check_destroy_wait(self.destroy_wait_min_ms)?;
        }

        match (self.algorithms.filter(|_| self.algorithms != before.algorithms), cluster.algorithms) {
            (Some(own), Some(allowed)) if own.intersection(allowed) != own => Err(BrokenRule::Algorithm { allowed }),
            _ => Ok(()),
        }
    }

    pub fn check_destroy_wait(self, wait_ms: u64) -> Result<(), BrokenRule> {
        let min_ms = self.destroy_wait_min_ms;
        if wait_ms >= min_ms { Ok(()) } else { Err(BrokenRule::DestroyWait { min_ms }) }
    }

    pub fn find_rules_broken_by_key(self, key: KeyProperties) -> impl Iterator<Item = BrokenRule> {
        // A wrapping key protects no data. It exists only for imports, so it is allowed wherever imports are allowed.
        let is_wrapping_key = key.algorithm.is_wrapping_key();
        let unlisted = self.algorithms.filter(|allowed| !is_wrapping_key && !allowed.contains(key.algorithm));

        let broken = [
            (self.forbid_import && (key.is_imported || is_wrapping_key)).then_some(BrokenRule::Import),
            (self.require_hsm && !key.is_in_hsm).then_some(BrokenRule::Hsm),
            unlisted.map(|allowed| BrokenRule::Algorithm { allowed }),
            (self.forbid_exportable && key.is_exportable).then_some(BrokenRule::Exportable),
        ];
        broken.into_iter().flatten()
    }

    /// Returns the rules that a new object breaks. `forbid_exportable` does not apply, because clients are meant to fetch objects, just
    /// as they fetch data keys. The right `export` controls who may fetch objects.
    pub fn find_rules_broken_by_object(self, object: ObjectProperties) -> impl Iterator<Item = BrokenRule> {
        let unlisted = self.algorithms.filter(|allowed| !allowed.iter().any(|algorithm| object.fits(algorithm)));

        let broken = [
            (self.forbid_import && object.is_imported).then_some(BrokenRule::Import),
            self.require_hsm.then_some(BrokenRule::Hsm),
            unlisted.map(|allowed| BrokenRule::Algorithm { allowed }),
        ];
        broken.into_iter().flatten().filter(move |_| object.kind.is_secret_key())
    }
}

impl ObjectProperties {
    /// Returns true if a key of `algorithm` has the same primitive and size as this object. KMIP 1.4 §9.1.3.2.13 defines the
    /// algorithm numbers.
    fn fits(self, algorithm: Algorithm) -> bool {
        const HMAC_SHA256: u32 = 0x09;
        const HMAC_SHA384: u32 = 0x0a;
        const HMAC_SHA512: u32 = 0x0b;
        const ELLIPTIC_CURVES: [u32; 3] = [0x06, 0x0e, 0x1a];
        const CHACHA20: [u32; 2] = [0x1c, 0x1e];

        let bits = self.length_bits as usize;
        match algorithm.family() {
            // A 512-bit object is a pair of AES-256 keys for XTS mode.
            Family::Aes | Family::Transit(TransitCipher::Aes256Gcm, _) => {
                self.algorithm == AES && [256, 512].contains(&bits)
            }
            Family::Transit(TransitCipher::Aes128Gcm, _) => self.algorithm == AES && bits == 128,
            Family::Transit(TransitCipher::ChaCha20Poly1305, _) => CHACHA20.contains(&self.algorithm),
            Family::Hmac(HashAlgorithm::Sha256) => self.algorithm == HMAC_SHA256,
            Family::Hmac(HashAlgorithm::Sha384) => self.algorithm == HMAC_SHA384,
            Family::Hmac(HashAlgorithm::Sha512) => self.algorithm == HMAC_SHA512,
            Family::Rsa(_, modulus_bits, _) => self.algorithm == RSA && bits == modulus_bits,
            Family::Ecdsa(curve) | Family::Ecdh(curve) => {
                let curve_bits = if curve == Curve::P521 { 521 } else { 8 * curve.scalar_bytes() };
                ELLIPTIC_CURVES.contains(&self.algorithm) && bits == curve_bits
            }
            Family::Ed25519
            | Family::X25519
            | Family::MlDsa(_)
            | Family::MlKem768
            | Family::MlKem1024
            | Family::XWing
            | Family::TransitHmac => false,
        }
    }
}

impl Canonical for KeyRules {
    fn write(&self, w: &mut Writer) {
        w.u64(self.rotation_period_max_ms).option(self.algorithms.as_ref());
        w.bool(self.forbid_exportable).bool(self.forbid_import).bool(self.require_hsm);
        w.u64(self.destroy_wait_min_ms);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(KeyRules {
            rotation_period_max_ms: r.u64()?,
            algorithms: r.option()?,
            forbid_exportable: r.bool()?,
            forbid_import: r.bool()?,
            require_hsm: r.bool()?,
            destroy_wait_min_ms: r.u64()?,
        })
    }
}

impl Canonical for RuleDates {
    fn write(&self, w: &mut Writer) {
        for date in &self.0 {
            w.option(date.as_ref());
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut dates = RuleDates::default();
        for date in &mut dates.0 {
            *date = r.option()?;
        }
        Ok(dates)
    }
}
