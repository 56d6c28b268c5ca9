//! All RPCs: as an enum with names and audit log numbers, and as types for permits.

use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::feature_level::FeatureLevel;
use crate::name::{KeyName, Segment};
use crate::object::ObjectPath;

/// What a permit covers: the whole cluster, one tenant, or one key.
pub trait Scope: sealed::Sealed {
    /// The tenant, and the key if the permit covers only one.
    fn reach(&self) -> (Option<&Segment>, Option<&KeyName>);
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cluster;

impl Scope for Cluster {
    fn reach(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (None, None)
    }
}

impl Scope for Segment {
    fn reach(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (Some(self), None)
    }
}

impl Scope for KeyName {
    fn reach(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (Some(&self.tenant), Some(self))
    }
}

/// Rights to objects hold for a whole tenant.
impl Scope for ObjectPath {
    fn reach(&self) -> (Option<&Segment>, Option<&KeyName>) {
        (Some(&self.tenant), None)
    }
}

/// An RPC as a type. There is one for each [`Operation`], in [`action`]. Other modules cannot add more.
pub trait Action: sealed::Sealed {
    const OPERATION: Operation;
    /// What one call covers.
    type On: Scope;
}

mod sealed {
    pub trait Sealed {}
    impl Sealed for super::Cluster {}
    impl Sealed for crate::name::Segment {}
    impl Sealed for crate::name::KeyName {}
    impl Sealed for crate::object::ObjectPath {}
}

/// One line for each RPC: its number in the audit log (never reused), service, name, and scope.
macro_rules! operations {
    ($($code:literal $service:ident $name:ident $on:ty;)+) => {
        /// Every RPC of `claviger.v1`, by its name there.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u16)]
        pub enum Operation {
            $(#[doc = concat!("`claviger.v1.", stringify!($service), "/", stringify!($name), "`")] $name = $code),+
        }

        impl Operation {
            pub const ALL: &'static [Operation] = &[$(Operation::$name),+];

            /// The path of the RPC, such as `claviger.v1.Keys/CreateKey`.
            pub fn rpc(self) -> &'static str {
                match self { $(Operation::$name => concat!("claviger.v1.", stringify!($service), "/", stringify!($name))),+ }
            }

            /// The name of the RPC, such as `CreateKey`.
            pub fn word(self) -> &'static str {
                match self { $(Operation::$name => stringify!($name)),+ }
            }
        }

        /// The RPCs as types, for [`Permit`](super::Permit). They have no values.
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
    1  Keys    CreateKey              KeyName;
    2  Keys    GetKey                 KeyName;
    3  Keys    ListKeys               Segment;
    4  Keys    UpdateKey              KeyName;
    5  Keys    EnableKey              KeyName;
    6  Keys    DisableKey             KeyName;
    7  Keys    RotateKey              KeyName;
    8  Crypto  Encrypt                KeyName;
    9  Crypto  Decrypt                KeyName;
    10 Seal    GetSealStatus          Cluster;
    11 Seal    Initialize             Cluster;
    12 Seal    AbandonInitialize      Cluster;
    13 Seal    BeginUnseal            Cluster;
    14 Seal    GetCeremony            Cluster;
    15 Seal    OfferShare             Cluster;
    16 Seal    SealNode               Cluster;
    17 Seal    SealAll                Cluster;
    18 Cluster GetClusterStatus       Cluster;
    19 Cluster TransferLeader         Cluster;
    20 Roles   SetRole                Cluster;
    21 Roles   GetRole                Cluster;
    22 Roles   ListRoles              Cluster;
    23 Roles   DeleteRole             Cluster;
    24 Roles   DenyCertificate        Cluster;
    25 Roles   AllowCertificate       Cluster;
    26 Roles   ListDeniedCertificates Cluster;
    27 Audit   TailAudit              Cluster;
    28 Audit   GetAuditHead           Cluster;
    29 Crypto  ReEncrypt              KeyName;
    30 Crypto  BatchEncrypt           Cluster;
    31 Crypto  BatchDecrypt           Cluster;
    32 Crypto  BatchReEncrypt         Cluster;
    33 Crypto  Pipeline               Cluster;
    40 Cluster CreateJoinTicket       Cluster;
    41 Cluster SetMemberRole          Cluster;
    42 Cluster RetireMember           Cluster;
    43 Crypto  EncryptStream          KeyName;
    44 Crypto  DecryptStream          KeyName;
    45 Cluster SaveSnapshot           Cluster;
    46 Seal    BeginRecovery          Cluster;
    47 Seal    ConsentToRecovery      Cluster;
    48 Cluster RestoreSnapshot        Cluster;
    49 Seal    GetRecovery            Cluster;
    50 Seal    RotateRoot             Cluster;
    51 Seal    BeginResharing         Cluster;
    52 Seal    GetResharing           Cluster;
    53 Seal    ConsentToResharing     Cluster;
    54 Seal    AddSlot                Cluster;
    55 Seal    ListSlots              Cluster;
    56 Seal    RemoveSlot             Cluster;
    57 Seal    ListShares             Cluster;
    58 Seal    ProveShare             Cluster;
    59 Approvals ListApprovals        Cluster;
    60 Approvals ApproveRequest       Cluster;
    61 Approvals SetApprovalPolicy    Cluster;
    62 Approvals WithdrawRequest      Cluster;
    63 Seal    ListTranscripts        Cluster;
    64 Seal    RequireSlots           Cluster;
    65 Seal    RotateBarrier          Cluster;
    66 Crypto  GenerateDataKey        KeyName;
    67 Crypto  GenerateRandomBytes    Cluster;
    68 Crypto  GenerateMessageKey     KeyName;
    69 Crypto  OpenMessageKey         KeyName;
    70 Crypto  Sign                   KeyName;
    71 Crypto  Verify                 KeyName;
    72 Crypto  Decapsulate            KeyName;
    73 Keys    GetPublicKey           KeyName;
    74 Keys    EnableKeyVersion       KeyName;
    75 Keys    DisableKeyVersion      KeyName;
    76 Keys    DestroyKeyVersion      KeyName;
    77 Keys    RestoreKeyVersion      KeyName;
    78 Keys    ImportKey              KeyName;
    79 Keys    ExportKeyVersion       KeyName;
    80 Keys    GetTenant              Segment;
    81 Keys    UpdateTenant           Segment;
    82 Objects CreateObject           Segment;
    83 Objects RegisterObject         Segment;
    84 Objects UpdateObject           ObjectPath;
    85 Objects ActivateObject         ObjectPath;
    86 Objects RevokeObject           ObjectPath;
    87 Objects DestroyObject          ObjectPath;
    88 Objects GetObject              ObjectPath;
    89 Objects ListObjects            Segment;
    90 Objects ExportObject           ObjectPath;
    91 Objects EncryptRaw             ObjectPath;
    92 Objects DecryptRaw             ObjectPath;
    93 Objects MacRaw                 ObjectPath;
    94 SecurityKeys ListSecurityKeys     Cluster;
    95 SecurityKeys AddSecurityKey       Cluster;
    96 SecurityKeys RemoveSecurityKey    Cluster;
    97 SecurityKeys ReplaceSecurityKeys  Cluster;
    98 SecurityKeys SetSecurityKeyPolicy Cluster;
    99 Keys    ListTenants            Cluster;
    100 Crypto SignVersion            KeyName;
    101 Keys   PrepareKeyVersion      KeyName;
    102 Keys   GetPublicKeySet        KeyName;
    103 Crypto GenerateFileKey        KeyName;
    104 Objects RestoreObject         ObjectPath;
    105 Objects ListRestorableObjects Segment;
    106 Objects SetObjectQuota        Segment;
}

impl Operation {
    /// The feature level from which on every member reads this operation's number in a record.
    pub fn feature_level(self) -> FeatureLevel {
        match self as u16 {
            ..66 => FeatureLevel::FIRST,
            66..70 => FeatureLevel(2),
            70..82 => FeatureLevel::KEY_LIFECYCLE,
            82..94 => FeatureLevel::OBJECTS,
            94..100 => FeatureLevel::SECURITY_KEYS,
            100.. => FeatureLevel::NEXT_VERSIONS,
        }
    }

    /// `path` may begin with a slash, as in HTTP/2.
    pub fn from_rpc(path: &str) -> Option<Operation> {
        let path = path.strip_prefix('/').unwrap_or(path);
        Operation::ALL.iter().copied().find(|op| op.rpc() == path)
    }
}

impl Canonical for Operation {
    fn write(&self, w: &mut Writer) {
        w.u16(*self as u16);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let code = r.u16()?;
        Operation::ALL.iter().copied().find(|op| *op as u16 == code).ok_or(Malformed::Unknown)
    }
}
