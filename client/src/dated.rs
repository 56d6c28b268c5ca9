//! The revision that an answer reflects. With it, a caller never reads an older state than it has seen.

use claviger_proto::v1;

/// An answer with its revision, or 0 if it has none.
pub(crate) trait Dated {
    fn revision(&self) -> u64;
}

impl<T: Dated> Dated for Option<T> {
    fn revision(&self) -> u64 {
        self.as_ref().map_or(0, T::revision)
    }
}

macro_rules! dated {
    ($($answer:ident),* $(,)?) => {
        $(impl Dated for v1::$answer {
            fn revision(&self) -> u64 {
                self.revision
            }
        })*
    };
}

macro_rules! undated {
    ($($answer:ident),* $(,)?) => {
        $(impl Dated for v1::$answer {
            fn revision(&self) -> u64 {
                0
            }
        })*
    };
}

dated!(CreateKeyResponse, GetKeyResponse, ListKeysResponse, UpdateKeyResponse, EnableKeyResponse, DisableKeyResponse);
dated!(RotateKeyResponse, EncryptResponse, DecryptResponse, InitializeResponse, SealAllResponse);
dated!(ReEncryptResponse, BatchEncryptResponse, BatchDecryptResponse, BatchReEncryptResponse);
dated!(GenerateDataKeyResponse, GenerateFileKeyResponse, GenerateMessageKeyResponse, OpenMessageKeyResponse);
dated!(CreateObjectResponse, RegisterObjectResponse, UpdateObjectResponse, ActivateObjectResponse);
dated!(RevokeObjectResponse, DestroyObjectResponse, GetObjectResponse, ListObjectsResponse);
dated!(ExportObjectResponse, EncryptRawResponse, DecryptRawResponse, MacRawResponse);
dated!(RestoreObjectResponse, ListRestorableObjectsResponse, SetObjectQuotaResponse);
dated!(PrepareKeyVersionResponse, GetPublicKeySetResponse);
dated!(SignResponse, VerifyResponse, DecapsulateResponse, GetPublicKeyResponse, GetTenantResponse);
dated!(EnableKeyVersionResponse, DisableKeyVersionResponse, DestroyKeyVersionResponse, RestoreKeyVersionResponse);
dated!(ImportKeyResponse, ExportKeyVersionResponse, UpdateTenantResponse);
dated!(SetRoleResponse, GetRoleResponse, ListRolesResponse, DeleteRoleResponse);
dated!(CreateJoinTicketResponse, SetMemberRoleResponse, RetireMemberResponse, RotateRootResponse);
dated!(
    BeginResharingResponse,
    ConsentToResharingResponse,
    AddSlotResponse,
    RemoveSlotResponse,
    RequireSlotsResponse,
    RotateBarrierResponse,
    ProveShareResponse
);
dated!(ListApprovalsResponse, ApproveRequestResponse, WithdrawRequestResponse, SetApprovalPolicyResponse);
dated!(DenyCertificateResponse, AllowCertificateResponse, ListDeniedCertificatesResponse);
dated!(ListSecurityKeysResponse, AddSecurityKeyResponse, RemoveSecurityKeyResponse, ReplaceSecurityKeysResponse);
dated!(SetSecurityKeyPolicyResponse, ListTenantsResponse);
undated!(
    GetSealStatusResponse,
    AbandonInitializeResponse,
    BeginUnsealResponse,
    GetCeremonyResponse,
    OfferShareResponse
);
undated!(SealNodeResponse, TransferLeaderResponse, GetAuditHeadResponse, ListSlotsResponse, ListSharesResponse);
undated!(BeginRecoveryResponse, GetRecoveryResponse, ConsentToRecoveryResponse, GetResharingResponse);
undated!(ListTranscriptsResponse, GenerateRandomBytesResponse);
// A node reports its status without a quorum. Its revision may be ahead of other nodes, so later reads must not wait
// for it.
undated!(GetClusterStatusResponse);
