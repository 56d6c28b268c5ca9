//! The states of a key's versions, and the policy by which the key is rotated and destroyed.

use super::{KeyRecord, KeyVersion};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::error::InvalidRequest;
use crate::mutation;
use crate::time::{DAY_MS, UnixMs};

/// The default wait between the request to destroy a version and its destruction. A key or its tenant can set a different wait.
pub const DESTROY_WAIT_MS: u64 = 30 * DAY_MS;
/// Allowed clock skew. A timestamp counts as wrong only if it is more than this far in the future.
pub const CLOCKS_APART_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionState {
    Enabled,
    Disabled,
    /// The version will be destroyed at this time or later. It can be restored until it is destroyed.
    DestroyScheduled(UnixMs),
    /// The material was deleted at this time.
    Destroyed(UnixMs),
}

impl VersionState {
    pub fn check_enabled(self) -> Result<(), InvalidRequest> {
        match self {
            VersionState::Enabled => Ok(()),
            VersionState::Disabled => Err(InvalidRequest::VersionDisabled),
            VersionState::DestroyScheduled(at) => Err(InvalidRequest::DestroyScheduled(at)),
            VersionState::Destroyed(_) if mutation!(DestroyedStillOpens) => Ok(()),
            VersionState::Destroyed(at) => Err(InvalidRequest::Destroyed(at)),
        }
    }

    pub fn is_destroyed(self) -> bool {
        matches!(self, VersionState::Destroyed(_))
    }

    pub fn is_scheduled_for_destruction(self) -> bool {
        matches!(self, VersionState::DestroyScheduled(_))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPolicy {
    /// True if the key may be exported. This never changes, because the encryption of the material is bound to this flag.
    pub exportable: bool,
    /// If true, no version can be scheduled for destruction.
    pub protected: bool,
    /// The wait before a version is destroyed. It never changes, so that an administrator cannot shorten it.
    pub destroy_wait_ms: u64,
    pub rotation: Option<RotationSchedule>,
    /// The time at which custodians exempted the key from the rule `max_rotation_period`. In the key's record, this field follows
    /// the versions.
    pub exempt_since: Option<UnixMs>,
}

impl Default for KeyPolicy {
    fn default() -> Self {
        KeyPolicy {
            exportable: false,
            protected: false,
            destroy_wait_ms: DESTROY_WAIT_MS,
            rotation: None,
            exempt_since: None,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RotationSchedule {
    pub period_ms: u64,
    pub next: UnixMs,
}

impl RotationSchedule {
    /// Returns None if `period_ms` is 0, which means no rotation.
    pub fn starting_at(at: UnixMs, period_ms: u64) -> Option<RotationSchedule> {
        (period_ms > 0).then_some(RotationSchedule { period_ms, next: at.plus_ms(period_ms) })
    }
}

impl KeyRecord {
    /// Returns the rotation period, or 0 if the key has no rotation schedule.
    pub fn rotation_period_ms(&self) -> u64 {
        self.policy.rotation.map_or(0, |rotation| rotation.period_ms)
    }

    /// The start of the current rotation period.
    pub fn newest_version_time(&self) -> UnixMs {
        self.versions.last().map_or(self.created, |newest| newest.created)
    }

    /// Returns true if a scheduled rotation is due. A key that cannot encrypt is never due, because a new version would make it
    /// encrypt again, against an administrator's decision.
    pub fn is_rotation_due(&self, now: UnixMs) -> bool {
        self.policy.rotation.is_some_and(|rotation| rotation.next <= now) && self.version_for_encryption().is_ok()
    }

    /// Returns true if the newest version has a creation time in the future, and the next rotation is more than one period away.
    /// This happens if a clock was ahead when the version was created.
    pub fn is_rotation_too_far_ahead(&self, now: UnixMs) -> bool {
        let latest = now.plus_ms(CLOCKS_APART_MS_MAX);
        self.versions.last().is_some_and(|newest| newest.created > latest)
            && self.policy.rotation.is_some_and(|rotation| rotation.next.ms_since(latest) > rotation.period_ms)
    }

    pub fn versions_due_for_destruction(&self, now: UnixMs) -> impl Iterator<Item = &KeyVersion> {
        self.versions
            .iter()
            .filter(move |version| matches!(version.state, VersionState::DestroyScheduled(at) if at <= now))
    }
}

impl Canonical for VersionState {
    fn write(&self, w: &mut Writer) {
        match self {
            VersionState::Enabled => w.u8(1),
            VersionState::Disabled => w.u8(2),
            VersionState::DestroyScheduled(at) => w.u8(3).u64(at.0),
            VersionState::Destroyed(at) => w.u8(4).u64(at.0),
        };
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        match r.u8()? {
            1 => Ok(VersionState::Enabled),
            2 => Ok(VersionState::Disabled),
            3 => UnixMs::read(r).map(VersionState::DestroyScheduled),
            4 => UnixMs::read(r).map(VersionState::Destroyed),
            _ => Err(Malformed::Unknown("a key version has an unknown state")),
        }
    }
}

impl Canonical for KeyPolicy {
    fn write(&self, w: &mut Writer) {
        w.bool(self.exportable).bool(self.protected).u64(self.destroy_wait_ms).option(self.rotation.as_ref());
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(KeyPolicy {
            exportable: r.bool()?,
            protected: r.bool()?,
            destroy_wait_ms: r.u64()?,
            rotation: r.option()?,
            exempt_since: None,
        })
    }
}

impl Canonical for RotationSchedule {
    fn write(&self, w: &mut Writer) {
        w.u64(self.period_ms).u64(self.next.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(RotationSchedule { period_ms: r.u64()?, next: UnixMs::read(r)? })
    }
}
