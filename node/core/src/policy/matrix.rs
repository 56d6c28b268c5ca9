//! The authorization matrix: RPC, role and seal state. An RPC without a rule is denied, and a node does not start if
//! one of its RPCs has no rule.

use super::operation::Operation;
use super::permit::Denied;
use super::role::{RoleKind, Use};
use Operation::*;
use RoleKind::{Administrator, Auditor, Custodian, Operator};

/// The state of the node that was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealView {
    Uninitialized,
    /// The cluster is initialized, but this node's keys are not in memory.
    Sealed,
    Open,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    /// Every holder of a trusted certificate that is not denied.
    Anyone,
    /// The identities that the node's configuration names as founders. Roles do not count.
    Founders,
    /// Callers with one of these roles.
    ClusterRoles(&'static [RoleKind]),
    /// Callers with one of these roles, and before initialization the founders.
    ClusterRolesAndFounders(&'static [RoleKind]),
    /// Callers with one of these roles, and key users for keys in their grants, whatever use those allow.
    ClusterRolesAndKeyUsers(&'static [RoleKind]),
    /// Key users whose grants allow this use of the key. Never administrators, whatever other roles they have.
    Users(Use),
    /// Key users with any grant; each item of the call is then authorized as a call of its own. Never administrators.
    KeyUsers,
    /// Administrators, and key users with the right to manage the key.
    KeyManagers,
    /// Key users with this right to the objects of the tenant. Never administrators.
    ObjectUsers(Use),
    /// Administrators, auditors, and key users with any right to the objects of the tenant.
    ObjectReaders,
}

/// The seal states in which a call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum When {
    Always,
    Uninitialized,
    Initialized,
    Open,
}

#[derive(Clone, Copy, Debug)]
pub struct Rule {
    pub operation: Operation,
    pub who: Who,
    when: When,
}

const fn rule(operation: Operation, when: When, who: Who) -> Rule {
    Rule { operation, who, when }
}

const ADMINISTRATOR: Who = Who::ClusterRoles(&[Administrator]);
const READER: Who = Who::ClusterRoles(&[Administrator, Auditor]);
const CEREMONY: Who = Who::ClusterRoles(&[Operator, Custodian, Administrator]);

/// One rule for each call.
pub const MATRIX: &[Rule] = &[
    rule(GetSealStatus, When::Always, Who::Anyone),
    rule(GetClusterStatus, When::Always, Who::Anyone),
    rule(Initialize, When::Uninitialized, Who::Founders),
    rule(AbandonInitialize, When::Uninitialized, Who::Founders),
    rule(BeginUnseal, When::Initialized, CEREMONY),
    rule(GetCeremony, When::Initialized, CEREMONY),
    rule(OfferShare, When::Initialized, Who::ClusterRoles(&[Custodian])),
    // If most voters are lost, there is no quorum to read roles from. The custodians' signatures decide instead.
    rule(BeginRecovery, When::Always, Who::ClusterRolesAndFounders(&[Operator, Custodian, Administrator])),
    // Signing needs a share, so no role is needed. A node that was restored from a snapshot has no record of its
    // custodians.
    rule(GetRecovery, When::Always, Who::Anyone),
    rule(ConsentToRecovery, When::Always, Who::Anyone),
    rule(RestoreSnapshot, When::Uninitialized, Who::Founders),
    rule(SealNode, When::Initialized, CEREMONY),
    rule(SealAll, When::Open, CEREMONY),
    rule(RotateRoot, When::Open, ADMINISTRATOR),
    rule(BeginResharing, When::Open, ADMINISTRATOR),
    // A future holder of a share has no role yet. Signing needs a share, so no role is needed.
    rule(GetResharing, When::Open, Who::Anyone),
    rule(ConsentToResharing, When::Open, Who::Anyone),
    rule(AddSlot, When::Open, ADMINISTRATOR),
    // The list of slots is no secret, and people who unseal a cluster need it while it is sealed.
    rule(ListSlots, When::Initialized, Who::ClusterRoles(&[Administrator, Auditor, Operator, Custodian])),
    rule(RemoveSlot, When::Open, ADMINISTRATOR),
    rule(RequireSlots, When::Open, ADMINISTRATOR),
    rule(RotateBarrier, When::Open, ADMINISTRATOR),
    rule(ListShares, When::Initialized, Who::ClusterRoles(&[Administrator, Auditor, Operator, Custodian])),
    // Transcripts name the custodians who unsealed the cluster, with their signatures. They can be read while it is
    // sealed, too.
    rule(ListTranscripts, When::Initialized, Who::ClusterRoles(&[Administrator, Auditor, Operator, Custodian])),
    rule(ProveShare, When::Open, Who::ClusterRoles(&[Custodian])),
    rule(TransferLeader, When::Open, Who::ClusterRoles(&[Operator, Administrator])),
    rule(CreateJoinTicket, When::Open, ADMINISTRATOR),
    rule(SetMemberRole, When::Open, ADMINISTRATOR),
    rule(RetireMember, When::Open, ADMINISTRATOR),
    // A snapshot holds only ciphertext, and can be saved while the cluster is sealed. Auditors may: a backup program
    // should not need a role that can seal.
    rule(SaveSnapshot, When::Initialized, Who::ClusterRoles(&[Operator, Administrator, Auditor])),
    rule(CreateKey, When::Open, Who::KeyManagers),
    rule(UpdateKey, When::Open, Who::KeyManagers),
    // A program that manages a key must not enable a key that an administrator has disabled.
    rule(EnableKey, When::Open, ADMINISTRATOR),
    rule(DisableKey, When::Open, Who::KeyManagers),
    rule(RotateKey, When::Open, Who::KeyManagers),
    rule(PrepareKeyVersion, When::Open, Who::KeyManagers),
    rule(EnableKeyVersion, When::Open, ADMINISTRATOR),
    rule(DisableKeyVersion, When::Open, Who::KeyManagers),
    rule(DestroyKeyVersion, When::Open, Who::KeyManagers),
    rule(RestoreKeyVersion, When::Open, ADMINISTRATOR),
    rule(ImportKey, When::Open, ADMINISTRATOR),
    rule(ExportKeyVersion, When::Open, ADMINISTRATOR),
    rule(UpdateTenant, When::Open, ADMINISTRATOR),
    rule(ListTenants, When::Open, READER),
    rule(GetTenant, When::Open, READER),
    rule(GetPublicKey, When::Open, Who::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    rule(GetPublicKeySet, When::Open, Who::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    rule(GetKey, When::Open, Who::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    rule(ListKeys, When::Open, Who::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    rule(Encrypt, When::Open, Who::Users(Use::Encrypt)),
    rule(Decrypt, When::Open, Who::Users(Use::Decrypt)),
    // For the key that encrypted. For the new key, the caller also needs the right to `Encrypt`.
    rule(ReEncrypt, When::Open, Who::Users(Use::Decrypt)),
    rule(BatchEncrypt, When::Open, Who::KeyUsers),
    rule(BatchDecrypt, When::Open, Who::KeyUsers),
    rule(BatchReEncrypt, When::Open, Who::KeyUsers),
    rule(Pipeline, When::Open, Who::KeyUsers),
    rule(EncryptStream, When::Open, Who::Users(Use::Encrypt)),
    rule(DecryptStream, When::Open, Who::Users(Use::Decrypt)),
    rule(GenerateDataKey, When::Open, Who::Users(Use::Encrypt)),
    rule(GenerateRandomBytes, When::Open, Who::KeyUsers),
    rule(GenerateMessageKey, When::Open, Who::Users(Use::Encrypt)),
    rule(GenerateFileKey, When::Open, Who::Users(Use::Encrypt)),
    rule(OpenMessageKey, When::Open, Who::Users(Use::Decrypt)),
    rule(Sign, When::Open, Who::Users(Use::Sign)),
    rule(SignVersion, When::Open, Who::Users(Use::Sign)),
    rule(Verify, When::Open, Who::Users(Use::Verify)),
    rule(Decapsulate, When::Open, Who::Users(Use::Decrypt)),
    rule(CreateObject, When::Open, Who::ObjectUsers(Use::CreateObjects)),
    rule(RegisterObject, When::Open, Who::ObjectUsers(Use::CreateObjects)),
    rule(UpdateObject, When::Open, Who::ObjectUsers(Use::CreateObjects)),
    rule(ActivateObject, When::Open, Who::ObjectUsers(Use::CreateObjects)),
    rule(RevokeObject, When::Open, Who::ObjectUsers(Use::DestroyObjects)),
    rule(DestroyObject, When::Open, Who::ObjectUsers(Use::DestroyObjects)),
    rule(RestoreObject, When::Open, ADMINISTRATOR),
    rule(ListRestorableObjects, When::Open, READER),
    rule(SetObjectQuota, When::Open, ADMINISTRATOR),
    rule(GetObject, When::Open, Who::ObjectReaders),
    rule(ListObjects, When::Open, Who::ObjectReaders),
    rule(ExportObject, When::Open, Who::ObjectUsers(Use::ExportObjects)),
    rule(EncryptRaw, When::Open, Who::ObjectUsers(Use::UseObjects)),
    rule(DecryptRaw, When::Open, Who::ObjectUsers(Use::UseObjects)),
    rule(MacRaw, When::Open, Who::ObjectUsers(Use::UseObjects)),
    rule(SetRole, When::Open, ADMINISTRATOR),
    rule(DeleteRole, When::Open, ADMINISTRATOR),
    rule(DenyCertificate, When::Open, ADMINISTRATOR),
    rule(AllowCertificate, When::Open, ADMINISTRATOR),
    rule(GetRole, When::Open, READER),
    rule(ListRoles, When::Open, READER),
    rule(ListDeniedCertificates, When::Open, READER),
    rule(ListApprovals, When::Open, Who::ClusterRoles(&[Administrator, Auditor, Custodian])),
    // Stops an operation, so it never needs approvals.
    rule(WithdrawRequest, When::Open, Who::ClusterRoles(&[Administrator, Custodian])),
    // A caller cannot approve their own request: `approve_request` checks that.
    rule(ApproveRequest, When::Open, Who::ClusterRoles(&[Custodian])),
    rule(SetApprovalPolicy, When::Open, ADMINISTRATOR),
    rule(ListSecurityKeys, When::Open, READER),
    rule(AddSecurityKey, When::Open, ADMINISTRATOR),
    rule(RemoveSecurityKey, When::Open, ADMINISTRATOR),
    rule(ReplaceSecurityKeys, When::Open, ADMINISTRATOR),
    rule(SetSecurityKeyPolicy, When::Open, ADMINISTRATOR),
    rule(TailAudit, When::Open, READER),
    rule(GetAuditHead, When::Open, READER),
];

impl Rule {
    pub fn of(operation: Operation) -> Option<&'static Rule> {
        MATRIX.iter().find(|rule| rule.operation == operation)
    }

    /// Refuses a call that a node in this seal state does not answer. The `Authorizer` checks this before it waits for
    /// a read index.
    pub fn answered(&self, seal: SealView) -> Result<(), Denied> {
        match (self.when, seal) {
            (When::Always, SealView::Uninitialized | SealView::Sealed | SealView::Open) => Ok(()),
            (When::Uninitialized, SealView::Uninitialized) => Ok(()),
            (When::Uninitialized, SealView::Sealed | SealView::Open) => Err(Denied::Initialized),
            (When::Initialized | When::Open, SealView::Uninitialized) => Err(Denied::NotInitialized),
            (When::Initialized, SealView::Sealed | SealView::Open) => Ok(()),
            (When::Open, SealView::Sealed) => Err(Denied::Sealed),
            (When::Open, SealView::Open) => Ok(()),
        }
    }

    pub fn needs_no_quorum(&self) -> bool {
        self.when == When::Always
    }
}
