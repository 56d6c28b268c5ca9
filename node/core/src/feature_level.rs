//! A cluster's feature level says which replicated formats its nodes may write. A release reads the formats of every level up to
//! its own. It writes the formats of a level only after all members can read them and the cluster has stored that level in its
//! state. `docs/formats.md` lists the levels.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::record::{RecordKey, RecordView, Table};
use std::fmt;

/// A feature level, counted from 1. Its encoding must never change, so that every release can recognize a level that is too high
/// for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The level of the first release. It is assumed for a node that reports no level, and for a state without a level record.
    pub const FIRST: FeatureLevel = FeatureLevel(1);
    /// From this level on, a recovery mandate can name other members that stay in the cluster besides the surviving node.
    pub const MANDATE_WITH_OTHERS: FeatureLevel = FeatureLevel(3);
    /// Adds more algorithms and rights, states of key versions, policies of keys and tenants, and records of last use.
    pub const KEY_LIFECYCLE: FeatureLevel = FeatureLevel(4);
    /// Adds managed objects, rights to those objects, and the right to manage keys.
    pub const OBJECTS: FeatureLevel = FeatureLevel(5);
    /// Adds security keys for administrators.
    pub const SECURITY_KEYS: FeatureLevel = FeatureLevel(6);
    /// Allows a signing key to have a version that is newer than its primary version.
    pub const NEXT_VERSIONS: FeatureLevel = FeatureLevel(7);
    /// Adds streams whose key is derived from their encryption context.
    pub const BOUND_STREAMS: FeatureLevel = FeatureLevel(7);
    /// Adds the restoring of destroyed objects, and object quotas.
    pub const RESTORABLE_OBJECTS: FeatureLevel = FeatureLevel(7);
    /// Adds two counters to each tenant: its restorable objects, and the names that its administrators have used in grants.
    pub const TENANT_COUNTS: FeatureLevel = FeatureLevel(8);
    /// From this level on, a call that waits for approval records which rights it changes.
    pub const APPROVED_EFFECTS: FeatureLevel = FeatureLevel(8);
    /// Adds workloads, workload patterns, key name prefixes, tenant administrators, former names, and details in audit records.
    pub const TEAMS: FeatureLevel = FeatureLevel(7);
    /// Adds audit records that confirm that a snapshot was stored and read back.
    pub const SNAPSHOT_CONFIRMATIONS: FeatureLevel = FeatureLevel(8);
    /// Adds credentials and JWT issuers.
    pub const CREDENTIALS: FeatureLevel = FeatureLevel(7);
    /// Allows several credentials per subject, claims inside lists and objects, and more than 16 keys per issuer.
    pub const NESTED_CLAIMS: FeatureLevel = FeatureLevel(8);
    /// Allows key names with capitals or with more than 63 characters. Grants can use such names too.
    pub const WIDE_KEY_NAMES: FeatureLevel = FeatureLevel(8);
    /// Adds aliases, descriptions and tags for keys.
    pub const ANNOTATIONS: FeatureLevel = FeatureLevel(8);
    /// Adds the algorithms with number 30 and higher.
    pub const MORE_ALGORITHMS: FeatureLevel = FeatureLevel(8);
    /// Adds key versions whose secret is in an HSM.
    pub const HSM_KEYS: FeatureLevel = FeatureLevel(8);
    /// Allows a key's annotations to hold the text of an AWS key policy.
    pub const AWS_POLICY_TEXTS: FeatureLevel = FeatureLevel(9);
    /// Adds the revision of the newest key material, the record of the confirmed backup, and pending rotations.
    pub const SAFE_ROTATION: FeatureLevel = FeatureLevel(9);
    /// Adds the cluster's key policy, and key rules for each tenant.
    pub const KEY_POLICY: FeatureLevel = FeatureLevel(9);
    /// Adds approval requests in which custodians appoint an administrator. Older nodes would show such a request as void.
    pub const APPOINTMENTS: FeatureLevel = FeatureLevel(9);
    /// Adds the algorithms of keys that come from Vault's Transit engine.
    pub const TRANSIT_KEYS: FeatureLevel = FeatureLevel(9);
    /// From this level on, an attached HSM object may be exportable in wrapped form, and two concurrent attachments cannot both
    /// commit.
    pub const WRAPPABLE_HSM_KEYS: FeatureLevel = FeatureLevel(9);
    /// Adds AES keys in an HSM, and key versions that wait for a backup of the HSM.
    pub const HSM_ENCRYPTION_KEYS: FeatureLevel = FeatureLevel(9);
    /// Adds exemptions of keys from rotation, the date on which each rule changed, and a deadline until which new objects need no
    /// backup.
    pub const KEY_POLICY_EXCEPTIONS: FeatureLevel = FeatureLevel(10);
    /// Adds records of the days on which key versions older than the primary version were used to sign.
    pub const OLD_SIGNATURES: FeatureLevel = FeatureLevel(10);
    /// Adds the rule `serve_cut_off`, leases for learners, and audit records that are marked as "cut off".
    pub const CUT_OFF: FeatureLevel = FeatureLevel(10);
    /// Adds witnesses, which are members that never get the root key.
    pub const WITNESSES: FeatureLevel = FeatureLevel(10);
    /// Adds the migration state of a tenant that is shared with a Vault server, or has moved from a Vault server.
    pub const TRANSIT_MOVE: FeatureLevel = FeatureLevel(10);
    /// Allows each access key to have its own login lifetime.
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
        // The stored level can always be decoded, because the state machine rejects a level that it cannot read.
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
