//! The authorization matrix says which roles may call each RPC, and in which seal states. An RPC without a rule is denied. A node
//! does not start if one of its RPCs has no rule.

use super::grant::GrantUse;
use super::operation::Operation;
use super::permit::DenialReason;
use super::role::RoleKind;
use Operation::*;
use RoleKind::{Administrator, Auditor, Custodian, Operator};

/// The state of the node that was called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeSealState {
    Uninitialized,
    /// The cluster is initialized, but this node's keys are not in memory.
    Sealed,
    Open,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllowedCallers {
    /// Every holder of a trusted certificate that is not denied.
    Anyone,
    /// Every holder of a token whose credential is not denied.
    AnyToken,
    /// Every caller that `Anyone` or `AnyToken` allows.
    AnyCertificateOrToken,
    /// The identities that the node's configuration names as founders. Roles do not count.
    Founders,
    /// Callers with one of these roles.
    ClusterRoles(&'static [RoleKind]),
    /// Callers with one of these roles. Before the cluster is initialized, the founders are allowed.
    ClusterRolesAndFounders(&'static [RoleKind]),
    /// Callers with one of these roles. Also key users who have a grant on the key, whichever uses that grant allows.
    ClusterRolesAndKeyUsers(&'static [RoleKind]),
    /// Callers with one of these roles, and the administrators of the tenant.
    ClusterRolesAndTenantAdministrators(&'static [RoleKind]),
    /// Callers with one of these roles, and the administrators of any tenant. Tenant administrators can act only on their own
    /// requests.
    ClusterRolesAndRequesters(&'static [RoleKind]),
    /// Key users whose grants allow this use of the key. Administrators of the cluster or of the key's tenant are always excluded,
    /// even if they have such a grant.
    Users(GrantUse),
    /// Like `Users`, but either the right `decrypt` or the right `reencrypt` is enough.
    ReEncrypters,
    /// Key users with any grant; each item of the call is then authorized as a call of its own. Never administrators.
    KeyUsers,
    /// Administrators of the cluster or of the tenant, and key users with the right to manage the key.
    KeyManagers,
    /// Like `KeyManagers`, but a key user needs the right on all keys of the tenant. A grant on a prefix is not enough, because
    /// changing an alias redirects other callers.
    ManagersOfAllKeys,
    /// Key users with this right to the objects of the tenant. Never administrators.
    ObjectUsers(GrantUse),
    /// Administrators of the cluster or of the tenant, and key users with the right to destroy the objects of the tenant.
    ObjectRevokers,
    /// Administrators of the cluster or of the tenant, auditors, and key users with any right to the objects of the tenant.
    ObjectReaders,
}

/// The seal states in which a call is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AllowedStates {
    Always,
    Uninitialized,
    Initialized,
    Open,
}

#[derive(Clone, Copy, Debug)]
pub struct AccessRule {
    pub operation: Operation,
    pub callers: AllowedCallers,
    states: AllowedStates,
}

const fn new_rule(operation: Operation, states: AllowedStates, callers: AllowedCallers) -> AccessRule {
    AccessRule { operation, callers, states }
}

const ADMINISTRATOR: AllowedCallers = AllowedCallers::ClusterRoles(&[Administrator]);
const READER: AllowedCallers = AllowedCallers::ClusterRoles(&[Administrator, Auditor]);
const TENANT_ADMINISTRATOR: AllowedCallers = AllowedCallers::ClusterRolesAndTenantAdministrators(&[Administrator]);
const TENANT_READER: AllowedCallers = AllowedCallers::ClusterRolesAndTenantAdministrators(&[Administrator, Auditor]);
const CEREMONY: AllowedCallers = AllowedCallers::ClusterRoles(&[Operator, Custodian, Administrator]);

/// One rule for each call.
pub const MATRIX: &[AccessRule] = &[
    new_rule(GetSealStatus, AllowedStates::Always, AllowedCallers::Anyone),
    new_rule(GetClusterStatus, AllowedStates::Always, AllowedCallers::Anyone),
    new_rule(GetBackupStatus, AllowedStates::Initialized, AllowedCallers::Anyone),
    new_rule(Initialize, AllowedStates::Uninitialized, AllowedCallers::Founders),
    new_rule(AbandonInitialize, AllowedStates::Uninitialized, AllowedCallers::Founders),
    new_rule(BeginUnseal, AllowedStates::Initialized, CEREMONY),
    new_rule(GetCeremony, AllowedStates::Initialized, CEREMONY),
    new_rule(OfferShare, AllowedStates::Initialized, AllowedCallers::ClusterRoles(&[Custodian])),
    // If most voters are lost, there is no quorum to read roles from. The custodians' signatures authorize the recovery instead.
    new_rule(
        BeginRecovery,
        AllowedStates::Always,
        AllowedCallers::ClusterRolesAndFounders(&[Operator, Custodian, Administrator]),
    ),
    // These calls need no role, because only the holder of a share can sign. Also, a node that was restored from a snapshot has no
    // record of its custodians.
    new_rule(GetRecovery, AllowedStates::Always, AllowedCallers::Anyone),
    new_rule(ConsentToRecovery, AllowedStates::Always, AllowedCallers::Anyone),
    new_rule(RestoreSnapshot, AllowedStates::Uninitialized, AllowedCallers::Founders),
    new_rule(SealNode, AllowedStates::Initialized, CEREMONY),
    new_rule(SealAll, AllowedStates::Open, CEREMONY),
    new_rule(RotateRoot, AllowedStates::Open, ADMINISTRATOR),
    new_rule(BeginResharing, AllowedStates::Open, ADMINISTRATOR),
    // These calls need no role, because only the holder of a share can sign. Also, a new custodian has no role yet.
    new_rule(GetResharing, AllowedStates::Open, AllowedCallers::Anyone),
    new_rule(ConsentToResharing, AllowedStates::Open, AllowedCallers::Anyone),
    new_rule(AddSlot, AllowedStates::Open, ADMINISTRATOR),
    // The list of slots is no secret, and people who unseal a cluster need it while it is sealed.
    new_rule(
        ListSlots,
        AllowedStates::Initialized,
        AllowedCallers::ClusterRoles(&[Administrator, Auditor, Operator, Custodian]),
    ),
    new_rule(RemoveSlot, AllowedStates::Open, ADMINISTRATOR),
    new_rule(RequireSlots, AllowedStates::Open, ADMINISTRATOR),
    new_rule(RotateBarrier, AllowedStates::Open, ADMINISTRATOR),
    new_rule(
        ListShares,
        AllowedStates::Initialized,
        AllowedCallers::ClusterRoles(&[Administrator, Auditor, Operator, Custodian]),
    ),
    // Transcripts name the custodians who unsealed the cluster, with their signatures. They can be read while it is
    // sealed, too.
    new_rule(
        ListTranscripts,
        AllowedStates::Initialized,
        AllowedCallers::ClusterRoles(&[Administrator, Auditor, Operator, Custodian]),
    ),
    new_rule(ProveShare, AllowedStates::Open, AllowedCallers::ClusterRoles(&[Custodian])),
    new_rule(TransferLeader, AllowedStates::Initialized, AllowedCallers::ClusterRoles(&[Operator, Administrator])),
    new_rule(CreateJoinTicket, AllowedStates::Open, ADMINISTRATOR),
    new_rule(SetMemberRole, AllowedStates::Open, ADMINISTRATOR),
    new_rule(RetireMember, AllowedStates::Open, ADMINISTRATOR),
    // A snapshot holds only ciphertext, and can be saved while the cluster is sealed. Auditors may save one, so that a backup
    // program does not need a role that can seal the cluster.
    new_rule(
        SaveSnapshot,
        AllowedStates::Initialized,
        AllowedCallers::ClusterRoles(&[Operator, Administrator, Auditor]),
    ),
    new_rule(
        ConfirmSnapshot,
        AllowedStates::Initialized,
        AllowedCallers::ClusterRoles(&[Operator, Administrator, Auditor]),
    ),
    new_rule(CreateKey, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(CreateKeyWithOptions, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(UpdateKeyAnnotations, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(CreateAlias, AllowedStates::Open, AllowedCallers::ManagersOfAllKeys),
    new_rule(UpdateAlias, AllowedStates::Open, AllowedCallers::ManagersOfAllKeys),
    new_rule(DeleteAlias, AllowedStates::Open, AllowedCallers::ManagersOfAllKeys),
    new_rule(ListAliases, AllowedStates::Open, AllowedCallers::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    new_rule(UpdateKey, AllowedStates::Open, AllowedCallers::KeyManagers),
    // Only administrators may enable a key. Otherwise a program that manages the key could enable it after an administrator
    // disabled it.
    new_rule(EnableKey, AllowedStates::Open, TENANT_ADMINISTRATOR),
    new_rule(DisableKey, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(RotateKey, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(PrepareKeyVersion, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(EnableKeyVersion, AllowedStates::Open, TENANT_ADMINISTRATOR),
    new_rule(DisableKeyVersion, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(DestroyKeyVersion, AllowedStates::Open, AllowedCallers::KeyManagers),
    new_rule(RestoreKeyVersion, AllowedStates::Open, TENANT_ADMINISTRATOR),
    new_rule(ImportKey, AllowedStates::Open, ADMINISTRATOR),
    new_rule(AttachKey, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ConfirmHsmBackup, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ExportKeyVersion, AllowedStates::Open, ADMINISTRATOR),
    new_rule(UpdateKeyPolicy, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ForceRotateKey, AllowedStates::Open, ADMINISTRATOR),
    new_rule(UpdateTenant, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ListTenants, AllowedStates::Open, READER),
    new_rule(GetTenant, AllowedStates::Open, TENANT_READER),
    new_rule(GetPublicKey, AllowedStates::Open, AllowedCallers::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    new_rule(GetPublicKeySet, AllowedStates::Open, AllowedCallers::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    new_rule(GetKey, AllowedStates::Open, AllowedCallers::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    new_rule(ListKeys, AllowedStates::Open, AllowedCallers::ClusterRolesAndKeyUsers(&[Administrator, Auditor])),
    new_rule(Encrypt, AllowedStates::Open, AllowedCallers::Users(GrantUse::Encrypt)),
    new_rule(Decrypt, AllowedStates::Open, AllowedCallers::Users(GrantUse::Decrypt)),
    // This rule applies to the source key. Unless `reencrypt` covers the call, the caller also needs permits to `Decrypt` and
    // `Encrypt`.
    new_rule(ReEncrypt, AllowedStates::Open, AllowedCallers::ReEncrypters),
    new_rule(BatchEncrypt, AllowedStates::Open, AllowedCallers::KeyUsers),
    new_rule(BatchDecrypt, AllowedStates::Open, AllowedCallers::KeyUsers),
    new_rule(BatchReEncrypt, AllowedStates::Open, AllowedCallers::KeyUsers),
    new_rule(BatchSign, AllowedStates::Open, AllowedCallers::KeyUsers),
    new_rule(Pipeline, AllowedStates::Open, AllowedCallers::KeyUsers),
    new_rule(EncryptStream, AllowedStates::Open, AllowedCallers::Users(GrantUse::Encrypt)),
    new_rule(DecryptStream, AllowedStates::Open, AllowedCallers::Users(GrantUse::Decrypt)),
    new_rule(GenerateDataKey, AllowedStates::Open, AllowedCallers::Users(GrantUse::Encrypt)),
    new_rule(GenerateRandomBytes, AllowedStates::Open, AllowedCallers::KeyUsers),
    new_rule(GenerateMessageKey, AllowedStates::Open, AllowedCallers::Users(GrantUse::Encrypt)),
    new_rule(GenerateFileKey, AllowedStates::Open, AllowedCallers::Users(GrantUse::Encrypt)),
    new_rule(OpenMessageKey, AllowedStates::Open, AllowedCallers::Users(GrantUse::Decrypt)),
    new_rule(Sign, AllowedStates::Open, AllowedCallers::Users(GrantUse::Sign)),
    new_rule(SignVersion, AllowedStates::Open, AllowedCallers::Users(GrantUse::Sign)),
    new_rule(Verify, AllowedStates::Open, AllowedCallers::Users(GrantUse::Verify)),
    new_rule(SignWithOptions, AllowedStates::Open, AllowedCallers::Users(GrantUse::Sign)),
    new_rule(VerifyWithOptions, AllowedStates::Open, AllowedCallers::Users(GrantUse::Verify)),
    new_rule(Decapsulate, AllowedStates::Open, AllowedCallers::Users(GrantUse::Decrypt)),
    new_rule(CreateObject, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::CreateObjects)),
    new_rule(RegisterObject, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::CreateObjects)),
    new_rule(UpdateObject, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::CreateObjects)),
    new_rule(ActivateObject, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::CreateObjects)),
    new_rule(RevokeObject, AllowedStates::Open, AllowedCallers::ObjectRevokers),
    new_rule(DestroyObject, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::DestroyObjects)),
    new_rule(RestoreObject, AllowedStates::Open, TENANT_ADMINISTRATOR),
    new_rule(ListRestorableObjects, AllowedStates::Open, TENANT_READER),
    new_rule(SetObjectQuota, AllowedStates::Open, ADMINISTRATOR),
    new_rule(GetObject, AllowedStates::Open, AllowedCallers::ObjectReaders),
    new_rule(ListObjects, AllowedStates::Open, AllowedCallers::ObjectReaders),
    new_rule(ExportObject, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::ExportObjects)),
    new_rule(EncryptRaw, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::UseObjects)),
    new_rule(DecryptRaw, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::UseObjects)),
    new_rule(MacRaw, AllowedStates::Open, AllowedCallers::ObjectUsers(GrantUse::UseObjects)),
    // A custodian may use this call only to request a new administrator. `decide::set_role` enforces that.
    new_rule(SetRole, AllowedStates::Open, AllowedCallers::ClusterRoles(&[Administrator, Custodian])),
    new_rule(DeleteRole, AllowedStates::Open, ADMINISTRATOR),
    new_rule(DenyCertificate, AllowedStates::Open, ADMINISTRATOR),
    new_rule(AllowCertificate, AllowedStates::Open, ADMINISTRATOR),
    new_rule(GetRole, AllowedStates::Open, READER),
    new_rule(ListRoles, AllowedStates::Open, READER),
    new_rule(ListDeniedCertificates, AllowedStates::Open, READER),
    // Only cluster administrators may grant or revoke the right `administer`. `decide::grants` enforces that.
    new_rule(AddGrants, AllowedStates::Open, TENANT_ADMINISTRATOR),
    new_rule(RemoveGrants, AllowedStates::Open, TENANT_ADMINISTRATOR),
    new_rule(ListGrants, AllowedStates::Open, TENANT_READER),
    new_rule(GetCaller, AllowedStates::Open, AllowedCallers::AnyCertificateOrToken),
    new_rule(CreateCredential, AllowedStates::Open, ADMINISTRATOR),
    new_rule(DeleteCredential, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ListCredentials, AllowedStates::Open, READER),
    new_rule(SetIssuer, AllowedStates::Open, ADMINISTRATOR),
    new_rule(DeleteIssuer, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ListIssuers, AllowedStates::Open, READER),
    // Only the issuer's refresher identity may make this call. `decide::set_issuer_keys` enforces that.
    new_rule(SetIssuerKeys, AllowedStates::Open, AllowedCallers::Anyone),
    new_rule(Login, AllowedStates::Open, AllowedCallers::AnyToken),
    new_rule(
        ListApprovals,
        AllowedStates::Open,
        AllowedCallers::ClusterRolesAndRequesters(&[Administrator, Auditor, Custodian]),
    ),
    // Withdrawing a request only stops an operation, so it never needs approvals.
    new_rule(
        WithdrawRequest,
        AllowedStates::Open,
        AllowedCallers::ClusterRolesAndRequesters(&[Administrator, Custodian]),
    ),
    // A caller cannot approve their own request: `approve_request` checks that.
    new_rule(ApproveRequest, AllowedStates::Open, AllowedCallers::ClusterRoles(&[Custodian])),
    new_rule(SetApprovalPolicy, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ListSecurityKeys, AllowedStates::Open, READER),
    new_rule(AddSecurityKey, AllowedStates::Open, ADMINISTRATOR),
    new_rule(RemoveSecurityKey, AllowedStates::Open, ADMINISTRATOR),
    new_rule(ReplaceSecurityKeys, AllowedStates::Open, ADMINISTRATOR),
    new_rule(SetSecurityKeyPolicy, AllowedStates::Open, ADMINISTRATOR),
    new_rule(TailAudit, AllowedStates::Open, READER),
    new_rule(ReadAudit, AllowedStates::Open, TENANT_READER),
    new_rule(GetAuditHead, AllowedStates::Open, READER),
];

/// The rules, indexed by operation number. The lookup must be fast, because each call looks up its rule three times.
static RULES_BY_NUMBER: [Option<&AccessRule>; 256] = {
    let mut rules = [None; 256];
    let mut index = 0;
    while index < MATRIX.len() {
        rules[MATRIX[index].operation as usize] = Some(&MATRIX[index]);
        index += 1;
    }
    rules
};

impl AccessRule {
    pub fn for_operation(operation: Operation) -> Option<&'static AccessRule> {
        *RULES_BY_NUMBER.get(operation as usize)?
    }

    /// Refuses a call that a node in this seal state does not answer. The `Authorizer` checks this before it waits for
    /// a read index.
    pub fn check_allowed_in_seal_state(&self, seal: NodeSealState) -> Result<(), DenialReason> {
        match (self.states, seal) {
            (AllowedStates::Always, NodeSealState::Uninitialized | NodeSealState::Sealed | NodeSealState::Open) => {
                Ok(())
            }
            (AllowedStates::Uninitialized, NodeSealState::Uninitialized) => Ok(()),
            (AllowedStates::Uninitialized, NodeSealState::Sealed | NodeSealState::Open) => {
                Err(DenialReason::Initialized)
            }
            (AllowedStates::Initialized | AllowedStates::Open, NodeSealState::Uninitialized) => {
                Err(DenialReason::NotInitialized)
            }
            (AllowedStates::Initialized, NodeSealState::Sealed | NodeSealState::Open) => Ok(()),
            (AllowedStates::Open, NodeSealState::Sealed) => Err(DenialReason::Sealed),
            (AllowedStates::Open, NodeSealState::Open) => Ok(()),
        }
    }

    /// Returns true if every holder of a trusted certificate may make the call. Returns false for a login, because a login needs a
    /// credential that an administrator has created.
    pub fn needs_no_right(&self) -> bool {
        matches!(self.callers, AllowedCallers::Anyone | AllowedCallers::AnyCertificateOrToken)
    }

    pub fn is_allowed_in_every_seal_state(&self) -> bool {
        self.states == AllowedStates::Always
    }
}
