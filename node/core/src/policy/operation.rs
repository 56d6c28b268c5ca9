//! Defines every RPC twice: as an enum variant with a name and an audit log number, and as a type for use in permits.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::feature_level::FeatureLevel;
use crate::name::{KeyName, Segment};
use crate::object::ObjectPath;

/// What a permit covers: the whole cluster, one tenant, or one key.
pub trait Scope: sealed::Sealed {
    /// The tenant, and the key if the permit covers only one.
    fn tenant_and_key(&self) -> (Option<&Segment>, Option<&KeyName>);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cluster;

impl Scope for Cluster {
    fn tenant_and_key(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (None, None)
    }
}

impl Scope for Segment {
    fn tenant_and_key(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (Some(self), None)
    }
}

/// One tenant, or the whole cluster.
impl Scope for Option<Segment> {
    fn tenant_and_key(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (self.as_ref(), None)
    }
}

impl Scope for KeyName {
    fn tenant_and_key(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (Some(&self.tenant), Some(self))
    }
}

/// Rights to objects hold for a whole tenant.
impl Scope for ObjectPath {
    fn tenant_and_key(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (Some(&self.tenant), None)
    }
}

/// An RPC as a type. There is one for each [`Operation`], in [`action`]. Other modules cannot add more.
pub trait Action: sealed::Sealed {
    const OPERATION: Operation;
    /// The scope of one call: the cluster, a tenant, a key or an object.
    type On: Scope;
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::Cluster {}
    impl Sealed for crate::name::Segment {}
    impl Sealed for Option<crate::name::Segment> {}
    impl Sealed for crate::name::KeyName {}
    impl Sealed for crate::object::ObjectPath {}
}

/// What a call may need besides the caller's rights. `decide::approvals` adds the cases that depend on the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Safeguard {
    /// No safeguard. Calls that stop something (seal, deny, disable) never wait for approvals. Resharing and recovery are also in
    /// this group, because custodians consent to them with their shares.
    Unguarded,
    /// If the cluster requires security keys, the call needs a security key. For some of these calls, the approval of custodians replaces
    /// the security key. An approval policy cannot list the call.
    SecurityKey,
    /// The call needs a security key if the cluster requires one. It also needs approvals if the approval policy lists the call.
    Approvable,
    /// Like `Approvable`, but custodians must approve under every policy, because the call gives out a key or can make shares
    /// useless.
    AlwaysApproved,
}

/// The category of a call in audit searches, in reports, and in the detection of unusual use. Each item of a batch has its own
/// audit record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditCategory {
    /// The call reveals plaintext or a secret. This includes re-encryption, because a caller who re-encrypts under their own key
    /// can read the result.
    Decryption,
    Encryption,
    /// Makes a signature, or an HMAC with a key.
    Signing,
    KeyCreation,
    /// Changes roles or denied certificates.
    RoleChange,
    GrantChange,
    /// Changes who may act as an identity.
    CredentialChange,
    SecurityKeyChange,
    /// All other calls, including key lookups. A lookup does not count as a use of the key. A thief would look the key up before using
    /// it, so counting the lookup would make the thief's first real use look normal.
    Other,
}

impl AuditCategory {
    /// The category of an operation that an audit record names. Names from a newer release are `Other`.
    pub fn of_name(name: &str) -> AuditCategory {
        Operation::from_name(name).map_or(AuditCategory::Other, Operation::audit_category)
    }

    /// True for the calls that change who may do what.
    pub fn changes_access(self) -> bool {
        match self {
            AuditCategory::RoleChange
            | AuditCategory::GrantChange
            | AuditCategory::CredentialChange
            | AuditCategory::SecurityKeyChange => true,
            AuditCategory::Decryption
            | AuditCategory::Encryption
            | AuditCategory::Signing
            | AuditCategory::KeyCreation
            | AuditCategory::Other => false,
        }
    }

    pub fn operations(self) -> impl Iterator<Item = Operation> {
        Operation::ALL.iter().copied().filter(move |operation| operation.audit_category() == self)
    }
}

/// One line for each RPC, with these columns:
/// - its number in the audit log (never reused), its service, its name, and the [`Scope`] of its permit;
/// - the feature level that introduced it, and the older operation that audit records name below that level. Operations of level 1
///   name themselves;
/// - its [`Safeguard`] and its [`AuditCategory`].
macro_rules! operations {
    ($($code:literal $service:ident $name:ident $on:ty, $level:literal $older:ident, $safeguard:ident $category:ident;)+) => {
        /// Every RPC of `claviger.v1`, by its name there.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum Operation {
            $(#[doc = concat!("`claviger.v1.", stringify!($service), "/", stringify!($name), "`")] $name = $code),+
        }

        impl Operation {
            pub const ALL: &'static [Operation] = &[$(Operation::$name),+];

            /// The path of the RPC, such as `claviger.v1.Keys/CreateKey`.
            pub fn rpc_path(self) -> &'static str {
                match self { $(Operation::$name => concat!("claviger.v1.", stringify!($service), "/", stringify!($name))),+ }
            }

            /// The name of the RPC, such as `CreateKey`.
            pub fn as_str(self) -> &'static str {
                match self { $(Operation::$name => stringify!($name)),+ }
            }

            /// The lowest feature level at which every member reads this operation's number in a record.
            pub const fn feature_level(self) -> FeatureLevel {
                match self { $(Operation::$name => FeatureLevel($level)),+ }
            }

            pub fn safeguard(self) -> Safeguard {
                match self { $(Operation::$name => Safeguard::$safeguard),+ }
            }

            pub fn audit_category(self) -> AuditCategory {
                match self { $(Operation::$name => AuditCategory::$category),+ }
            }

            /// Returns false for the services `Crypto`, `Keys` and `Objects`, because their responses do not depend on the heads of
            /// the audit logs.
            pub fn may_read_audit_heads(self) -> bool {
                match self { $(Operation::$name => !matches!(stringify!($service), "Crypto" | "Keys" | "Objects")),+ }
            }

            /// The reverse of [`Operation::as_str`].
            pub fn from_name(name: &str) -> Option<Operation> {
                match name { $(stringify!($name) => Some(Operation::$name),)+ _ => None }
            }

            const fn older_audit_name(self) -> Operation {
                match self { $(Operation::$name => Operation::$older),+ }
            }
        }

        /// One marker type for each RPC, for use with [`Permit`](super::Permit). These types have no values.
        pub mod action {
            use super::*;
            $(
                #[doc = concat!("`claviger.v1.", stringify!($service), "/", stringify!($name), "`")]
                #[derive(Debug)]
                pub enum $name {}
                impl sealed::Sealed for $name {}
                impl Action for $name {
                    const OPERATION: Operation = Operation::$name;
                    type On = $on;
                }
            )+
        }
    };
}

operations! {
    1   Keys         CreateKey              KeyName,    1 CreateKey,           Unguarded      KeyCreation;
    2   Keys         GetKey                 KeyName,    1 GetKey,              Unguarded      Other;
    3   Keys         ListKeys               Segment,    1 ListKeys,            Unguarded      Other;
    4   Keys         UpdateKey              KeyName,    1 UpdateKey,           Approvable     Other;
    5   Keys         EnableKey              KeyName,    1 EnableKey,           Approvable     Other;
    6   Keys         DisableKey             KeyName,    1 DisableKey,          Unguarded      Other;
    7   Keys         RotateKey              KeyName,    1 RotateKey,           Unguarded      Other;
    8   Crypto       Encrypt                KeyName,    1 Encrypt,             Unguarded      Encryption;
    9   Crypto       Decrypt                KeyName,    1 Decrypt,             Unguarded      Decryption;
    10  Seal         GetSealStatus          Cluster,    1 GetSealStatus,       Unguarded      Other;
    11  Seal         Initialize             Cluster,    1 Initialize,          Unguarded      RoleChange;
    12  Seal         AbandonInitialize      Cluster,    1 AbandonInitialize,   Unguarded      Other;
    13  Seal         BeginUnseal            Cluster,    1 BeginUnseal,         Unguarded      Other;
    14  Seal         GetCeremony            Cluster,    1 GetCeremony,         Unguarded      Other;
    15  Seal         OfferShare             Cluster,    1 OfferShare,          Unguarded      Other;
    16  Seal         SealNode               Cluster,    1 SealNode,            Unguarded      Other;
    17  Seal         SealAll                Cluster,    1 SealAll,             Unguarded      Other;
    18  Cluster      GetClusterStatus       Cluster,    1 GetClusterStatus,    Unguarded      Other;
    19  Cluster      TransferLeader         Cluster,    1 TransferLeader,      Unguarded      Other;
    20  Roles        SetRole                Cluster,    1 SetRole,             Approvable     RoleChange;
    21  Roles        GetRole                Cluster,    1 GetRole,             Unguarded      Other;
    22  Roles        ListRoles              Cluster,    1 ListRoles,           Unguarded      Other;
    23  Roles        DeleteRole             Cluster,    1 DeleteRole,          Approvable     RoleChange;
    24  Roles        DenyCertificate        Cluster,    1 DenyCertificate,     Unguarded      RoleChange;
    25  Roles        AllowCertificate       Cluster,    1 AllowCertificate,    Approvable     RoleChange;
    26  Roles        ListDeniedCertificates Cluster,    1 ListDeniedCertificates,Unguarded      Other;
    27  Audit        TailAudit              Cluster,    1 TailAudit,           Unguarded      Other;
    28  Audit        GetAuditHead           Cluster,    1 GetAuditHead,        Unguarded      Other;
    29  Crypto       ReEncrypt              KeyName,    1 ReEncrypt,           Unguarded      Decryption;
    30  Crypto       BatchEncrypt           Cluster,    1 BatchEncrypt,        Unguarded      Other;
    31  Crypto       BatchDecrypt           Cluster,    1 BatchDecrypt,        Unguarded      Other;
    32  Crypto       BatchReEncrypt         Cluster,    1 BatchReEncrypt,      Unguarded      Other;
    33  Crypto       Pipeline               Cluster,    1 Pipeline,            Unguarded      Other;
    40  Cluster      CreateJoinTicket       Cluster,    1 CreateJoinTicket,    Approvable     Other;
    41  Cluster      SetMemberRole          Cluster,    1 SetMemberRole,       Approvable     Other;
    42  Cluster      RetireMember           Cluster,    1 RetireMember,        Approvable     Other;
    43  Crypto       EncryptStream          KeyName,    1 EncryptStream,       Unguarded      Encryption;
    44  Crypto       DecryptStream          KeyName,    1 DecryptStream,       Unguarded      Decryption;
    45  Cluster      SaveSnapshot           Cluster,    1 SaveSnapshot,        Unguarded      Other;
    46  Seal         BeginRecovery          Cluster,    1 BeginRecovery,       Unguarded      Other;
    47  Seal         ConsentToRecovery      Cluster,    1 ConsentToRecovery,   Unguarded      Other;
    48  Cluster      RestoreSnapshot        Cluster,    1 RestoreSnapshot,     Unguarded      Other;
    49  Seal         GetRecovery            Cluster,    1 GetRecovery,         Unguarded      Other;
    50  Seal         RotateRoot             Cluster,    1 RotateRoot,          Approvable     Other;
    51  Seal         BeginResharing         Cluster,    1 BeginResharing,      Unguarded      Other;
    52  Seal         GetResharing           Cluster,    1 GetResharing,        Unguarded      Other;
    53  Seal         ConsentToResharing     Cluster,    1 ConsentToResharing,  Unguarded      Other;
    54  Seal         AddSlot                Cluster,    1 AddSlot,             Approvable     Other;
    55  Seal         ListSlots              Cluster,    1 ListSlots,           Unguarded      Other;
    56  Seal         RemoveSlot             Cluster,    1 RemoveSlot,          Approvable     Other;
    57  Seal         ListShares             Cluster,    1 ListShares,          Unguarded      Other;
    58  Seal         ProveShare             Cluster,    1 ProveShare,          Unguarded      Other;
    59  Approvals    ListApprovals          Cluster,    1 ListApprovals,       Unguarded      Other;
    60  Approvals    ApproveRequest         Cluster,    1 ApproveRequest,      Unguarded      Other;
    61  Approvals    SetApprovalPolicy      Cluster,    1 SetApprovalPolicy,   SecurityKey    Other;
    62  Approvals    WithdrawRequest        Cluster,    1 WithdrawRequest,     Unguarded      Other;
    63  Seal         ListTranscripts        Cluster,    1 ListTranscripts,     Unguarded      Other;
    64  Seal         RequireSlots           Cluster,    1 RequireSlots,        AlwaysApproved Other;
    65  Seal         RotateBarrier          Cluster,    1 RotateBarrier,       Approvable     Other;
    66  Crypto       GenerateDataKey        KeyName,    2 Encrypt,             Unguarded      Encryption;
    67  Crypto       GenerateRandomBytes    Cluster,    2 Encrypt,             Unguarded      Other;
    68  Crypto       GenerateMessageKey     KeyName,    2 EncryptStream,       Unguarded      Encryption;
    69  Crypto       OpenMessageKey         KeyName,    2 DecryptStream,       Unguarded      Decryption;
    70  Crypto       Sign                   KeyName,    4 Encrypt,             Unguarded      Signing;
    71  Crypto       Verify                 KeyName,    4 Decrypt,             Unguarded      Other;
    72  Crypto       Decapsulate            KeyName,    4 Decrypt,             Unguarded      Decryption;
    73  Keys         GetPublicKey           KeyName,    4 GetKey,              Unguarded      Other;
    74  Keys         EnableKeyVersion       KeyName,    4 UpdateKey,           Approvable     Other;
    75  Keys         DisableKeyVersion      KeyName,    4 UpdateKey,           Unguarded      Other;
    76  Keys         DestroyKeyVersion      KeyName,    4 UpdateKey,           Approvable     Other;
    77  Keys         RestoreKeyVersion      KeyName,    4 UpdateKey,           Unguarded      Other;
    78  Keys         ImportKey              KeyName,    4 UpdateKey,           Approvable     KeyCreation;
    79  Keys         ExportKeyVersion       KeyName,    4 UpdateKey,           AlwaysApproved Other;
    80  Keys         GetTenant              Segment,    4 GetKey,              Unguarded      Other;
    81  Keys         UpdateTenant           Segment,    4 UpdateKey,           Approvable     Other;
    82  Objects      CreateObject           Segment,    5 UpdateKey,           Unguarded      KeyCreation;
    83  Objects      RegisterObject         Segment,    5 UpdateKey,           Unguarded      KeyCreation;
    84  Objects      UpdateObject           ObjectPath, 5 UpdateKey,           Unguarded      Other;
    85  Objects      ActivateObject         ObjectPath, 5 UpdateKey,           Unguarded      Other;
    86  Objects      RevokeObject           ObjectPath, 5 UpdateKey,           Unguarded      Other;
    87  Objects      DestroyObject          ObjectPath, 5 UpdateKey,           Unguarded      Other;
    88  Objects      GetObject              ObjectPath, 5 UpdateKey,           Unguarded      Other;
    89  Objects      ListObjects            Segment,    5 UpdateKey,           Unguarded      Other;
    90  Objects      ExportObject           ObjectPath, 5 UpdateKey,           Unguarded      Decryption;
    91  Objects      EncryptRaw             ObjectPath, 5 UpdateKey,           Unguarded      Encryption;
    92  Objects      DecryptRaw             ObjectPath, 5 UpdateKey,           Unguarded      Decryption;
    93  Objects      MacRaw                 ObjectPath, 5 UpdateKey,           Unguarded      Other;
    94  SecurityKeys ListSecurityKeys       Cluster,    6 ListRoles,           Unguarded      Other;
    95  SecurityKeys AddSecurityKey         Cluster,    6 UpdateKey,           SecurityKey    SecurityKeyChange;
    96  SecurityKeys RemoveSecurityKey      Cluster,    6 UpdateKey,           SecurityKey    SecurityKeyChange;
    97  SecurityKeys ReplaceSecurityKeys    Cluster,    6 UpdateKey,           SecurityKey    SecurityKeyChange;
    98  SecurityKeys SetSecurityKeyPolicy   Cluster,    6 UpdateKey,           SecurityKey    SecurityKeyChange;
    99  Keys         ListTenants            Cluster,    6 ListKeys,            Unguarded      Other;
    100 Crypto       SignVersion            KeyName,    7 Encrypt,             Unguarded      Signing;
    101 Keys         PrepareKeyVersion      KeyName,    7 UpdateKey,           Unguarded      Other;
    102 Keys         GetPublicKeySet        KeyName,    7 GetKey,              Unguarded      Other;
    103 Crypto       GenerateFileKey        KeyName,    7 GenerateMessageKey,  Unguarded      Encryption;
    104 Objects      RestoreObject          ObjectPath, 7 UpdateKey,           SecurityKey    Other;
    105 Objects      ListRestorableObjects  Segment,    7 ListKeys,            Unguarded      Other;
    106 Objects      SetObjectQuota         Segment,    7 UpdateKey,           Unguarded      Other;
    107 Roles        AddGrants              Segment,    7 SetRole,             Approvable     GrantChange;
    108 Roles        RemoveGrants           Segment,    7 SetRole,             Unguarded      GrantChange;
    109 Roles        ListGrants             Option<Segment>, 7 ListRoles,      Unguarded      Other;
    110 Roles        GetCaller              Cluster,    7 GetRole,             Unguarded      Other;
    111 Audit        ReadAudit              Option<Segment>, 7 TailAudit,      Unguarded      Other;
    112 Credentials  CreateCredential       Cluster,    7 SetRole,             Approvable     CredentialChange;
    113 Credentials  DeleteCredential       Cluster,    7 DeleteRole,          Unguarded      CredentialChange;
    114 Credentials  ListCredentials        Cluster,    7 ListRoles,           Unguarded      Other;
    115 Credentials  SetIssuer              Cluster,    7 SetRole,             Approvable     CredentialChange;
    116 Credentials  DeleteIssuer           Cluster,    7 DeleteRole,          Unguarded      CredentialChange;
    117 Credentials  ListIssuers            Cluster,    7 ListRoles,           Unguarded      Other;
    118 Credentials  SetIssuerKeys          Cluster,    7 SetRole,             Unguarded      CredentialChange;
    119 Credentials  Login                  Cluster,    7 GetRole,             Unguarded      Other;
    120 Cluster      ConfirmSnapshot        Cluster,    8 GetClusterStatus,    Unguarded      Other;
    121 Keys         CreateKeyWithOptions   KeyName,    8 CreateKey,           Unguarded      KeyCreation;
    122 Keys         UpdateKeyAnnotations   KeyName,    8 UpdateKey,           Unguarded      Other;
    123 Keys         CreateAlias            Segment,    8 UpdateKey,           Unguarded      Other;
    124 Keys         UpdateAlias            Segment,    8 UpdateKey,           Approvable     Other;
    125 Keys         DeleteAlias            Segment,    8 UpdateKey,           SecurityKey    Other;
    126 Keys         ListAliases            Segment,    8 ListKeys,            Unguarded      Other;
    127 Crypto       SignWithOptions        KeyName,    8 SignVersion,         Unguarded      Signing;
    128 Crypto       VerifyWithOptions      KeyName,    8 Verify,              Unguarded      Other;
    129 Keys         AttachKey              KeyName,    8 ImportKey,           SecurityKey    KeyCreation;
    130 Cluster      GetBackupStatus        Cluster,    9 GetClusterStatus,    Unguarded      Other;
    131 Keys         UpdateKeyPolicy        Cluster,    9 UpdateTenant,        Approvable     Other;
    132 Keys         ForceRotateKey         KeyName,    9 RotateKey,           SecurityKey    Other;
    133 Keys         ConfirmHsmBackup       KeyName,    9 EnableKeyVersion,    Unguarded      Other;
    134 Crypto       BatchSign              Cluster,    10 Sign,               Unguarded      Other;
}

/// The highest operation number that release 0.1.0 can read.
const LAST_OF_FIRST_LEVEL: u16 = 65;

const _: () = {
    let mut index = 0;
    while index < Operation::ALL.len() {
        let operation = Operation::ALL[index];
        assert!(
            operation as u16 <= LAST_OF_FIRST_LEVEL
                || operation.older_audit_name().feature_level().0 < operation.feature_level().0,
            "a new operation needs a feature level above 1, and an audit name of a lower level"
        );
        index += 1;
    }
};

impl Operation {
    /// Returns the operation that an audit record names while the cluster is at `level`. An older release refuses to start if its
    /// audit log has unknown operation numbers, and a downgrade must stay possible until the level is raised.
    pub fn operation_to_audit_at_level(self, level: FeatureLevel) -> Operation {
        if self.feature_level() > level.max(FeatureLevel::FIRST) {
            self.older_audit_name().operation_to_audit_at_level(level)
        } else {
            self
        }
    }

    /// True if an approval policy can list this call.
    pub fn is_approvable(self) -> bool {
        match self.safeguard() {
            Safeguard::Approvable | Safeguard::AlwaysApproved => true,
            Safeguard::Unguarded | Safeguard::SecurityKey => false,
        }
    }

    pub fn all_approvable() -> impl Iterator<Item = Operation> {
        Operation::ALL.iter().copied().filter(|operation| operation.is_approvable())
    }

    /// `path` may begin with a slash, as in HTTP/2.
    pub fn from_rpc_path(path: &str) -> Option<Operation> {
        let path = path.strip_prefix('/').unwrap_or(path);
        Operation::ALL.iter().copied().find(|op| op.rpc_path() == path)
    }
}

impl Canonical for Operation {
    fn write(&self, w: &mut Writer) {
        w.u16(*self as u16);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let code = r.u16()?;
        Operation::ALL
            .iter()
            .copied()
            .find(|op| *op as u16 == code)
            .ok_or(Malformed::Unknown("the encoded number is not a known operation"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_name_is_the_newest_one_that_the_level_reads() {
        let names = [1, 2, 6, 7]
            .map(|level| Operation::GenerateFileKey.operation_to_audit_at_level(FeatureLevel(level)).as_str());
        assert_eq!(names, ["EncryptStream", "GenerateMessageKey", "GenerateMessageKey", "GenerateFileKey"]);
        assert!(Operation::ALL.iter().all(|op| op.operation_to_audit_at_level(FeatureLevel::SUPPORTED) == *op));
    }
}
