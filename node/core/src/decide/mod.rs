//! Decides changes. Each function takes the records, a permit, a request, random bytes and cluster time. It returns either an error,
//! or a transaction to propose together with its outcome. Nothing here does I/O or reads a clock.
//!
//! A transaction's preconditions cover every record that the decision read or wrote, and the rights that the permit was based on.

mod aliases;
mod annotations;
pub(crate) mod approvals;
mod audit;
mod backups;
mod credentials;
pub(crate) mod custody;
pub(crate) mod draft;
mod feature_level;
mod grants;
mod hsm_keys;
mod issuers;
mod key_list;
mod key_policy;
mod key_schedule;
mod key_transfer;
mod key_versions;
mod keys;
mod last_use;
mod leases;
mod linked_objects;
pub(crate) mod members;
mod names;
mod objects;
mod pending_rotations;
mod requests;
mod restorable_objects;
pub(crate) mod roles;
mod rotation;
mod security_keys;
pub mod subject;
mod tenant_list;
mod tenants;
mod transit_move;
mod version_numbers;

pub use aliases::{AliasList, AliasQuery, create_alias, delete_alias, list_aliases, read_alias, update_alias};
pub use annotations::{create_annotated_key, read_annotations, update_annotations};
pub use approvals::{
    APPROVAL_MS, APPROVAL_NEEDS_REQUEST_ID, ApprovalListPage, ApprovalVerdict, ApproveRequestRequest, ChangeRequest,
    TOO_MANY_OWN_REQUESTS, TOO_MANY_REQUESTS, add_custodian_approval, delete_expired_and_old_approvals, empty_decision,
    enforce_approvals_and_confirmation, list_approvals, set_approval_policy, withdraw_pending_approval,
};
pub use audit::{CLOSED_MAX, read_audit_records_in_ledger, store_head_and_delete_closed_records};
pub use backups::{BackupCoverage, BackupPoint, BackupProblem, record_confirmed_backup};
pub use credentials::{
    CredentialList, CredentialUses, NewCredential, create_credential, delete_credential, list_credentials,
    read_credential, store_credential_uses,
};
pub use custody::barrier_terms::{
    ResealStep, delete_older_terms, reseal_next_records, rotate_barrier, rotate_barrier_if_due,
};
pub use custody::init::{
    ClusterInit, ClusterInitTxn, DealtShare, SPARES_MIN, build_init_txn_and_deal_shares, check_spare_shares,
    validate_administrators_and_grants,
};
pub use custody::reshare::{
    AgreeRequest, BegunResharing, ReshareRequest, UnprovenSharesRequest, add_resharing_proof_or_consent,
    begin_resharing, check_can_finish_with_unproven_shares, finish_resharing_if_complete,
    finish_resharing_with_unproven_shares, pending_or_agreed_resharing, pending_resharing,
};
pub use custody::root_key::{NextRootKey, read_slots, rotate_root};
pub use custody::seal::{newest_config, seal_all_nodes};
pub use custody::slots::{
    add_hsm_slot, find_hsm_slot, has_hsm_slots_disarmed_by_seal_all, has_two_separate_hsms,
    hsm_slots_allowed_to_unseal, hsm_slots_holding_half_of_root, next_slot_number, rearm_hsm_slots_after_seal_all,
    remove_hsm_slot_and_rotate_root, requires_custodians_and_hsm, set_custodians_and_hsm_required,
};
pub use custody::verify_share::{
    ProveShareRequest, ShareStatus, read_share_status, read_transcripts, store_transcript_and_mark_shares,
    verify_and_record_share_proof,
};
pub use feature_level::raise_feature_level;
pub use grants::{
    GrantChange, GrantList, add_grants, list_grants, list_grants_of_grantee, read_grants_of,
    read_grants_with_patterns_above, remove_grants,
};
pub use hsm_keys::{
    AttachKeyRequest, HSM_OBJECT_IN_USE, NEEDS_HSM_KEY, TestedHsmKey, attach_key, confirm_hsm_backup, next_hsm_version,
    read_attachment_mark, read_hsm_key,
};
pub use issuers::{delete_issuer, issuer_of_refresher, read_issuers, set_issuer, set_issuer_keys};
pub use key_list::{KeyList, list_keys};
pub use key_policy::{
    CUT_OFF_MS_MAX, CUT_OFF_MS_MIN, ClusterKeyPolicy, ExemptionChange, UpdateKeyPolicyRequest, read_key_rules,
    update_key_policy,
};
pub use key_schedule::{
    VoterClocks, destroy_version_if_due, find_schedule_required_by_rule, reschedule_rotation_if_too_far_ahead,
    rotate_key_if_due, scan_keys_of_all_tenants, schedule_rotation_by_rule,
};
pub use key_transfer::{
    ExistingVersion, ImportKeyRequest, ImportOutcome, OTHER_KEY_MATERIAL, VersionId, check_and_record_key_export,
    import_key,
};
pub use key_versions::{VersionChange, change_version_states};
pub(crate) use keys::fetch_and_decrypt_material;
pub use keys::{
    CreateKeyRequest, KeyOptions, NEEDS_RSA_KEY, UpdateKeyRequest, create_key, disable_key, enable_key,
    prepare_next_signing_key_version, read_key, read_key_version_material, update_key,
};
pub use last_use::{KeyUses, read_last_use, store_last_use_days};
pub use leases::{LEASE_HOLDER_SLACK_MS, LEASE_RENEWAL_MS, Lease, end_lease, read_leases, take_lease};
pub use linked_objects::{
    NewKeyPair, Replacement, ReplacementRequest, generate_key_pair_objects, replace_symmetric_key_object,
};
pub use members::{
    IssuedTicket, JoinDecision, JoinTicketRequest, MemberRoleRequest, begin_generation_from_mandate,
    create_join_ticket, member_list_after_recovery, read_member_list, redeem_join_ticket,
    retire_learner_and_rotate_root, set_member_role,
};
pub use names::{AuditableName, AuditableNameList, FormerName, list_auditable_names};
pub use objects::{
    NewObject, ObjectList, ObjectQuery, activate_object, destroy_object, generate_symmetric_key_object, list_objects,
    read_live_or_destroyed_object, read_object_with_material, revoke_object, store_object_with_given_material,
    update_object_metadata,
};
pub use pending_rotations::{PendingRotation, has_waiting_rotation, scan_pending_rotations};
pub use requests::{
    ExpiredRequests, REQUEST_KEPT_MS, RequestRecord, StoredOutcome, delete_expired_request_records,
    find_expired_requests, find_stored_outcome,
};
pub use restorable_objects::{
    RestorableObjectList, delete_object_material_if_due, list_restorable_objects, restore_destroyed_object,
    scan_all_tenants_restorable_objects,
};
pub use roles::{
    CallerRoles, DENIED_MAX, RoleCursor, RoleDeletion, RoleList, delete_role, deny_certificate, digest_rights_change,
    lift_certificate_denial, list_denied_certificates, list_roles, read_roles_and_grants, set_role,
};
pub use rotation::{
    NEEDS_PREPARED_VERSION, WAITS_FOR_BACKUP, WAITS_FOR_SECOND_REGION, check_next_version_is_safe, continue_rotation,
    delete_obsolete_rotation, finish_waiting_rotation, force_rotation, prepare_rotation, rotate_key,
};
pub use security_keys::{
    SECURITY_KEY_NEEDS_REQUEST_ID, add_security_key, read_security_keys, remove_security_key, replace_security_keys,
    set_security_key_policy,
};
pub use tenant_list::{TenantList, list_tenants};
pub use tenants::{UpdateTenantRequest, read_tenant_policy, set_object_quota, tenant_exists, update_tenant_policy};

use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::encrypted_records::{EncryptedRecords, UnreadableRecordObserver};
use crate::error::{Error, InternalError, InvalidRequest};
use crate::feature_level::FeatureLevel;
use crate::keyring::Keyring;
use crate::keys::material::WrappingKeys;
use crate::name::{Digest, Lineage, RequestId, Revision};
use crate::record::{Record, RecordKey, RecordView, Table, Version};
use crate::secret::SecretBytes;
use crate::time::UnixMs;
use crate::txn::Txn;
use std::sync::Arc;

/// Input of every decision: the records at one revision, and the keys of an unsealed node.
#[derive(Clone, Copy)]
pub struct TxnContext<'a> {
    pub view: &'a dyn RecordView,
    pub keyring: &'a Keyring,
    /// Version of the record that `keyring` was read from. The record may have changed since.
    pub keyring_version: Version,
    pub wrapping_keys: &'a WrappingKeys,
    pub lineage: Lineage,
    /// The number of transactions that this region had applied at the view's revision, including refused transactions.
    pub txn_count: u64,
    /// Cluster time at the view's revision. All expiry rules use this time.
    pub now: UnixMs,
    /// The deciding node's own clock. It is used mainly for dates shown to people, see [`clamp_display_time`].
    pub clock: UnixMs,
    /// True if the clocks of most voters agree with `clock`. In that case `clock` is used even if cluster time is ahead of it.
    pub clock_confirmed: bool,
    /// Set when a decision is repeated after it failed with [`NEEDS_RSA_KEY`]. Generating an RSA key here would take too long.
    pub rsa_key: Option<&'a SecretBytes>,
    /// Set when a decision is repeated after it failed with [`NEEDS_HSM_KEY`].
    pub hsm_key: Option<&'a TestedHsmKey>,
    /// The revision that the second region is known to have reached. It is 0 until this node has asked that region. If there is no
    /// second region, it is the maximum value.
    pub second_region_revision: Revision,
    pub unreadable_records: &'a dyn UnreadableRecordObserver,
}

/// How far a displayed date may be ahead of cluster time, in milliseconds. This equals two one-minute ticks of cluster time.
pub const AHEAD_MS_MAX: u64 = 120_000;

/// A page of a list ends once its records total this many bytes. The response can be twice as large, because it contains full names.
/// It must still fit into a gRPC message, which holds 4 MiB.
const LIST_PAGE_BYTES_MAX: usize = 1 << 20;

impl<'a> TxnContext<'a> {
    pub fn encrypted_records(&self) -> EncryptedRecords<'a> {
        EncryptedRecords { keyring: self.keyring, lineage: self.lineage }
    }

    /// Decrypts a sealed record for a list. If the record is unreadable, reports it and returns None, so that the other records can
    /// still be listed.
    ///
    /// # Errors
    /// Fails if the record does not decrypt and the keyring has just been replaced. The record may be intact and need the new keyring.
    fn decrypt_or_skip<T: Canonical>(&self, key: &RecordKey, record: &Record) -> Result<Option<T>, InternalError> {
        self.skip_if_unreadable(key, record, self.encrypted_records().decrypt_and_parse(key, record))
    }

    /// Like [`TxnContext::decrypt_or_skip`], but takes the result of the caller's own attempt to read the record.
    fn skip_if_unreadable<T>(
        &self,
        key: &RecordKey,
        record: &Record,
        read: Result<T, InternalError>,
    ) -> Result<Option<T>, InternalError> {
        if read.is_err() && self.keyring_version == self.view.version(&RecordKey::singleton(Table::Keyring)) {
            self.unreadable_records.on_unreadable_record(key, record.version);
            return Ok(None);
        }
        read.map(Some)
    }

    /// Refuses new keys until all custodians have verified their shares. Before that, it is not certain that the cluster can be
    /// unsealed again.
    fn check_shares_verified_for_new_keys(&self) -> Result<(), Error> {
        crate::decide::custody::verify_share::check_shares_verified(self.view)
    }

    /// Fails unless all members can read the formats of `level`. This needs no precondition, because the level never decreases.
    pub fn require_feature_level(&self, level: FeatureLevel) -> Result<(), InvalidRequest> {
        let has = level == FeatureLevel::FIRST || FeatureLevel::from_view(self.view) >= level;
        if has { Ok(()) } else { Err(InvalidRequest::NeedsUpgrade) }
    }

    /// The date to show for a decision made now.
    pub fn display_time(&self) -> UnixMs {
        let has_run_ahead = self.clock_confirmed && self.now.ms_since(self.clock) > AHEAD_MS_MAX;
        if has_run_ahead { self.clock } else { clamp_display_time(self.now, self.clock) }
    }
}

/// Returns the date to show to people. It uses the node's own `clock`, because cluster time advances only once a minute. That clock
/// may be wrong, so the result is never more than [`AHEAD_MS_MAX`] after cluster time `now`.
pub fn clamp_display_time(now: UnixMs, clock: UnixMs) -> UnixMs {
    clock.clamp(now, now.plus_ms(AHEAD_MS_MAX))
}

/// Identifies a request, so that its caller can repeat it safely.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey {
    /// Chosen by the caller for this logical call.
    pub id: RequestId,
    /// SHA-256 of `body`.
    pub hash: Digest,
    /// The request without its id, in the encoding of the API that received it.
    pub body: Arc<[u8]>,
}

impl IdempotencyKey {
    pub fn new(id: RequestId, body: &[u8]) -> IdempotencyKey {
        IdempotencyKey { id, hash: sha256(&[body]), body: body.into() }
    }
}

/// The data that a transaction carries in addition to the records that the decision writes.
#[derive(Clone, Default)]
pub struct TxnMetadata {
    pub request: Option<IdempotencyKey>,
    /// The audit record, without its outcome, in canonical bytes.
    pub audit_record: Option<Vec<u8>>,
}

/// A transaction to propose, and the answer for the caller if it is accepted.
#[must_use]
pub struct Decision<T> {
    /// Once the transaction is accepted, its version becomes the version of every record that it wrote.
    pub txn: Txn,
    pub outcome: T,
    /// True if the call asks for the state that the cluster already has. Such a call needs no approval.
    pub changes_nothing: bool,
    /// If true, custodians must approve the change, regardless of the approval policy.
    pub loosens_key_policy: bool,
}

impl<T> Decision<T> {
    pub fn map_outcome<U>(self, map: impl FnOnce(T) -> U) -> Decision<U> {
        let Decision { txn, outcome, changes_nothing, loosens_key_policy } = self;
        Decision { txn, outcome: map(outcome), changes_nothing, loosens_key_policy }
    }
}

#[cfg(test)]
pub(crate) mod test_cluster;
#[cfg(test)]
mod tests;
