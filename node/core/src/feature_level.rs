//! A cluster's feature level says which replicated formats its nodes may write. A release reads the formats of every level up to
//! its own. It writes the formats of a level only after all members can read them and the cluster has stored that level in its
//! state. `docs/formats.md` lists the levels.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::record::{RecordKey, RecordView, Table};
use std::fmt;

/// A level, from 1. Its encoding must never change: every release must be able to recognize a level that is too high for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of the first release. It is assumed for a node that reports no level, and for a state without a level record.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// From this level on, a mandate can name members that stay besides the survivor.
    pub const MANDATE_WITH_OTHERS: FeatureLevel = FeatureLevel(3);
    /// Further algorithms and rights, states of versions, policies of keys and tenants, last use.
    pub const KEY_LIFECYCLE: FeatureLevel = FeatureLevel(4);
    /// Managed objects, rights to them, and the right to manage keys.
    pub const OBJECTS: FeatureLevel = FeatureLevel(5);
    /// The security keys of administrators.
    pub const SECURITY_KEYS: FeatureLevel = FeatureLevel(6);
    /// Signing keys with a version above the primary one.
    pub const NEXT_VERSIONS: FeatureLevel = FeatureLevel(7);
    /// Streams whose key depends on their context.
    pub const BOUND_STREAMS: FeatureLevel = FeatureLevel(7);
    /// Destroyed objects that can be restored, and quotas of objects.
    pub const RESTORABLE_OBJECTS: FeatureLevel = FeatureLevel(7);
    /// A tenant's counts of restorable objects, and of the names in its administrators' grants.
    pub const TENANT_COUNTS: FeatureLevel = FeatureLevel(8);
    /// Waiting calls that record which rights they change.
    pub const APPROVED_EFFECTS: FeatureLevel = FeatureLevel(8);
    /// Workloads, patterns, prefixes of key names, tenant administrators, former names, and the details of audit records.
    pub const TEAMS: FeatureLevel = FeatureLevel(7);
    /// Audit records which say that a snapshot was stored and read back.
    pub const SNAPSHOT_CONFIRMATIONS: FeatureLevel = FeatureLevel(8);
    /// Credentials and issuers.
    pub const CREDENTIALS: FeatureLevel = FeatureLevel(7);
    /// Several credentials for one subject, claims in lists and objects, and more than 16 keys of an issuer.
    pub const NESTED_CLAIMS: FeatureLevel = FeatureLevel(8);
    /// Key names with capitals or more than 63 characters, also in grants.
    pub const WIDE_KEY_NAMES: FeatureLevel = FeatureLevel(8);
    /// Aliases, descriptions and tags.
    pub const ANNOTATIONS: FeatureLevel = FeatureLevel(8);
    /// The algorithms from number 30 on.
    pub const MORE_ALGORITHMS: FeatureLevel = FeatureLevel(8);
    /// Key versions in an HSM.
    pub const HSM_KEYS: FeatureLevel = FeatureLevel(8);
    /// Annotations with the text of an AWS key policy.
    pub const AWS_POLICY_TEXTS: FeatureLevel = FeatureLevel(9);
    /// The revision of the newest key material, the confirmed backup, and rotations that wait.
    pub const SAFE_ROTATION: FeatureLevel = FeatureLevel(9);
    /// The key policy of the cluster, and the rules of tenants.
    pub const KEY_POLICY: FeatureLevel = FeatureLevel(9);
    /// Requests in which custodians appoint an administrator. Older nodes would show them as void.
    pub const APPOINTMENTS: FeatureLevel = FeatureLevel(9);
    /// The algorithms of keys that come from Vault's Transit engine.
    pub const TRANSIT_KEYS: FeatureLevel = FeatureLevel(9);
    /// An attached object may be exportable in wrapped form, and two concurrent attachments cannot both commit.
    pub const WRAPPABLE_HSM_KEYS: FeatureLevel = FeatureLevel(9);
    /// AES keys in an HSM, and versions that wait for a backup of the HSM.
    pub const HSM_ENCRYPTION_KEYS: FeatureLevel = FeatureLevel(9);
    /// Keys that are exempt from rotation, the dates of rules, and the time until which new objects need no backup.
    pub const KEY_POLICY_EXCEPTIONS: FeatureLevel = FeatureLevel(10);
    /// The days on which versions below the primary one have signed.
    pub const OLD_SIGNATURES: FeatureLevel = FeatureLevel(10);
    /// The rule `serve_cut_off`, the leases of learners, and audit records that say "cut off".
    pub const CUT_OFF: FeatureLevel = FeatureLevel(10);
    /// Members that never get the root key.
    pub const WITNESSES: FeatureLevel = FeatureLevel(10);
    /// Tenants that are shared with a Vault server, or have moved from one.
    pub const TRANSIT_MOVE: FeatureLevel = FeatureLevel(10);
    /// Access keys with a login lifetime of their own.
    pub const LOGIN_LIFETIMES: FeatureLevel = FeatureLevel(10);
    /// The highest level that this release reads.
    pub const SUPPORTED: FeatureLevel = FeatureLevel(10);

    /// The record that holds the cluster's level.
    pub fn record_key() -> RecordKey {
        RecordKey::singleton(Table::FeatureLevel)
    }

    /// The level of the cluster in `view`.
    pub fn from_view(view: &dyn RecordView) -> FeatureLevel {
        let stored = view.record(&FeatureLevel::record_key());
        // The state machine accepts no level that it cannot read.
        stored.and_then(|record| FeatureLevel::from_bytes(&record.value).ok()).unwrap_or(FeatureLevel::FIRST)
    }

    /// Converts the level that a node reports in a message. A node reports 0 if its release predates feature levels.
    pub fn from_reported(level: u32) -> FeatureLevel {
        FeatureLevel(level).max(FeatureLevel::FIRST)
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        FeatureLevel::FIRST
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Canonical for FeatureLevel {
    fn write(&self, w: &mut Writer) {
        w.u32(self.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(FeatureLevel(r.u32()?))
    }
}
