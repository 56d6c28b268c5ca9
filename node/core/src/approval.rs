//! Calls that wait until custodians approve them. Each custodian signs the whole call with their own key, so a single
//! administrator's certificate is not enough for a dangerous call.
//!
//! Unsealed nodes enforce this. The signatures are kept, so that approvals can be verified later.

use crate::cluster::member_list::{CustodianKeys, HOLDERS_MAX};
use crate::codec::{Canonical, Malformed, Reader, Writer};
use crate::crypto::{sha256, verify};
use crate::error::InvalidRequest;
use crate::feature_level::FeatureLevel;
use crate::name::{Digest, Identity, KeyHash, Lineage, RequestId, Signature};
use crate::policy::Operation;
use crate::spiffe::SpiffeId;
use crate::time::UnixMs;

const FORMAT: u16 = 1;
const DOMAIN: &[u8] = b"claviger/v1/approval\0";
/// Longest request body that can wait for approval, in bytes.
pub const APPROVAL_BYTES_MAX: usize = 64 << 10;

/// Calls that need approval in a new cluster, unless its init request says otherwise. Adding a node or an HSM slot is listed
/// because the new node or HSM gets access to the root key. Allowing a denied certificate is listed because that call undoes a
/// deliberate decision.
const DEFAULT_OPERATIONS: [Operation; 3] =
    [Operation::CreateJoinTicket, Operation::AddSlot, Operation::AllowCertificate];

/// Which calls need approval, and by how many custodians. Without this record, no call waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApprovalPolicy {
    approvals: u8,
    operations: Vec<Operation>,
}

impl ApprovalPolicy {
    /// Returns None if `approvals` is 0, or if an operation does not support approval. Also returns None if only one of `SetRole` and
    /// `DeleteRole` is listed, because an administrator could then remove all other administrators without approval.
    pub fn new(approvals: u8, mut operations: Vec<Operation>) -> Option<ApprovalPolicy> {
        operations.sort_unstable();
        operations.dedup();
        let paired = operations.contains(&Operation::SetRole) == operations.contains(&Operation::DeleteRole);
        let good = approvals > 0 && paired && operations.iter().all(|operation| operation.is_approvable());
        good.then_some(ApprovalPolicy { approvals, operations })
    }

    /// Returns the policy for a new cluster. It requires `threshold` approvals, capped at the number of custodians minus one, because
    /// requesters cannot approve their own calls.
    pub fn default_for_new_cluster(threshold: u8, custodians: usize) -> Option<ApprovalPolicy> {
        let others = u8::try_from(custodians.saturating_sub(1)).unwrap_or(u8::MAX);
        ApprovalPolicy::new(threshold.min(others), DEFAULT_OPERATIONS.into())
    }

    /// Extends this policy so that new credentials and issuers also need approval. With a credential or an issuer, an administrator
    /// could use keys without a certificate from the CA. An empty policy stays empty, because it means that the cluster's owners chose
    /// not to require approval for any call.
    pub fn with_credential_operations(mut self) -> ApprovalPolicy {
        if self.operations.is_empty() {
            return self;
        }
        self.operations.extend([Operation::CreateCredential, Operation::SetIssuer]);
        self.operations.sort_unstable();
        self.operations.dedup();
        self
    }

    /// Refuses a policy that requires more approvals than the share threshold. Also refuses a policy that requires the approval of
    /// every custodian, because the requester's own approval does not count.
    pub fn check_satisfiable(&self, threshold: u8, custodians: usize) -> Result<(), InvalidRequest> {
        if self.approvals > threshold {
            return Err(InvalidRequest::BadRequest(
                "the policy needs more approvals than the share threshold; lower the number of approvals",
            ));
        }
        if usize::from(self.approvals) >= custodians {
            return Err(InvalidRequest::BadRequest(
                "the policy needs too many approvals, because requesters cannot approve their own calls; choose fewer \
                 approvals than there are custodians",
            ));
        }
        Ok(())
    }

    /// Like [`check_satisfiable`](Self::check_satisfiable), for a cluster whose members have not reported their feature
    /// levels yet.
    pub fn check_for_new_cluster(&self, threshold: u8, custodians: usize) -> Result<(), InvalidRequest> {
        if self.operations.iter().any(|operation| operation.feature_level() >= FeatureLevel::KEY_LIFECYCLE) {
            return Err(InvalidRequest::BadRequest(
                "the first approval policy cannot list calls on key versions, imports, tenants, grants or credentials; \
                 add them later with `claviger approval policy`",
            ));
        }
        self.check_satisfiable(threshold, custodians)
    }

    /// How many custodians must approve: at least 1.
    pub fn required_approvals(&self) -> u8 {
        self.approvals
    }

    /// Sorted, without duplicates.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// True if the call needs approval, either because the policy lists it or because it could bypass a listed call. For example,
    /// `ImportKey` could bypass `SetRole`: an administrator who imports a key knows its material, and needs no role to use it. Changes
    /// to security keys count as role changes, because a security key is part of an administrator's rights.
    pub fn requires_approval(&self, operation: Operation) -> bool {
        let implied_by = match operation {
            Operation::EnableKeyVersion => Operation::EnableKey,
            Operation::AttachKey => return self.requires_approval(Operation::ImportKey),
            Operation::ImportKey | Operation::AddSecurityKey => Operation::SetRole,
            // Creating a credential is like granting a role, because the credential has all rights of its identity.
            Operation::CreateCredential | Operation::SetIssuer => Operation::SetRole,
            // Deleting an alias and creating it again has the same effect as `UpdateAlias`.
            Operation::DeleteAlias => Operation::UpdateAlias,
            Operation::RemoveSecurityKey => Operation::DeleteRole,
            other => other,
        };
        self.operations.contains(&operation) || self.operations.contains(&implied_by)
    }

    /// True if `self` requires approval for a call that `other` lets through, or requires more approvals.
    pub fn is_stricter_than(&self, other: &ApprovalPolicy) -> bool {
        let freed = self.operations.iter().any(|operation| !other.operations.contains(operation));
        freed || (!self.operations.is_empty() && self.approvals > other.approvals)
    }
}

impl Canonical for ApprovalPolicy {
    fn write(&self, w: &mut Writer) {
        w.u16(FORMAT).u8(self.approvals).list(&self.operations);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("an approval policy has an unknown format"));
        }

        let approvals = r.u8()?;
        let operations = r.list(Operation::all_approvable().count())?;

        let policy =
            ApprovalPolicy::new(approvals, operations.clone()).filter(|policy| policy.operations == operations);
        policy.ok_or(Malformed::Invalid("an approval policy is not valid"))
    }
}

/// A call that waits for approval, as custodians see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingApproval {
    pub lineage: Lineage,
    pub generation: u64,
    /// SHA-256 of the custodians record. Once the custodians change, approvals no longer count.
    pub custodians: Digest,
    /// A random value, generated when the request is filed, so that the same call can be requested again.
    pub nonce: [u8; 16],
    pub requester: SpiffeId,
    pub operation: Operation,
    /// The request message of the call in protobuf, without its request id.
    pub body: Vec<u8>,
    /// Deadline for approval and execution, in cluster time.
    pub expires: UnixMs,
}

impl PendingApproval {
    /// The bytes that a custodian signs with their own key.
    pub fn signed_bytes(&self) -> Vec<u8> {
        let mut w = Writer::default();
        w.raw(DOMAIN);
        self.write_fixed_fields(&mut w);
        w.raw(&sha256(&[&self.body]).0);
        w.into_bytes()
    }

    /// The first half of SHA-256 over the signed bytes. Different calls have different ids, so people can compare calls
    /// by reading their ids aloud.
    pub fn approval_id(&self) -> RequestId {
        let digest = sha256(&[&self.signed_bytes()]).0;
        RequestId(*digest.first_chunk().expect("half of a digest"))
    }

    fn write_fixed_fields(&self, w: &mut Writer) {
        w.u16(FORMAT).raw(&self.lineage.0).u64(self.generation).raw(&self.custodians.0).raw(&self.nonce);
        self.requester.write(w);
        self.operation.write(w);
        w.u64(self.expires.0);
    }
}

impl Canonical for PendingApproval {
    fn write(&self, w: &mut Writer) {
        self.write_fixed_fields(w);
        w.len_prefixed(&self.body);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        if r.u16()? != FORMAT {
            return Err(Malformed::Unknown("a request for approval has an unknown format"));
        }

        let lineage = Lineage::read(r)?;
        let generation = r.u64()?;
        let custodians = Digest::read(r)?;
        let nonce = r.array()?;
        let requester = SpiffeId::read(r)?;
        let operation = Operation::read(r)?;
        let expires = UnixMs(r.u64()?);
        let body = r.len_prefixed(APPROVAL_BYTES_MAX)?.to_vec();

        Ok(PendingApproval { lineage, generation, custodians, nonce, requester, operation, body, expires })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Approval {
    pub custodian: Identity,
    /// Made with the custodian's own key, over [`PendingApproval::signed_bytes`].
    pub signature: Signature,
    /// When the approval arrived.
    pub time: UnixMs,
    /// The key of the certificate that sent the approval. If that certificate is denied, the approval no longer counts.
    pub key: KeyHash,
}

impl Approval {
    /// True if `custodian` signed this approval and is not the requester.
    pub fn is_valid_for(&self, pending: &PendingApproval, custodian: &CustodianKeys) -> bool {
        pending.requester != custodian.identity && self.is_signed_by(pending, custodian)
    }

    pub fn is_signed_by(&self, pending: &PendingApproval, custodian: &CustodianKeys) -> bool {
        self.custodian == custodian.identity && verify(&custodian.signing, &pending.signed_bytes(), &self.signature)
    }
}

impl Canonical for Approval {
    fn write(&self, w: &mut Writer) {
        self.custodian.write(w);
        w.raw(&self.signature.0).u64(self.time.0).raw(&self.key.0);
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Approval {
            custodian: Identity::read(r)?,
            signature: Signature::read(r)?,
            time: UnixMs(r.u64()?),
            key: KeyHash::read(r)?,
        })
    }
}

/// A pending call with its approvals: the plaintext of its record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApprovalRecord {
    pub pending: PendingApproval,
    /// Sorted by custodian, one for each.
    pub approvals: Vec<Approval>,
    /// When the call was executed. After that its approvals no longer count; they are kept for later verification.
    pub executed_at: Option<UnixMs>,
    /// See [`ChangeRequest::effect`](crate::decide::ChangeRequest::effect). This field is encoded last, and is omitted if it is None.
    pub effect: Option<Digest>,
}

impl ApprovalRecord {
    /// Adds an approval. It replaces the same custodian's earlier approval only if the two were sent with different certificates,
    /// because the earlier certificate may have been denied since.
    pub fn with_approval(mut self, approval: Approval) -> ApprovalRecord {
        match self.approvals.binary_search_by(|one| one.custodian.cmp(&approval.custodian)) {
            Ok(index) if self.approvals[index].key == approval.key => {}
            Ok(index) => self.approvals[index] = approval,
            Err(index) => self.approvals.insert(index, approval),
        }
        self
    }
}

impl Canonical for ApprovalRecord {
    fn write(&self, w: &mut Writer) {
        self.pending.write(w);
        w.list(&self.approvals).option(self.executed_at.as_ref());
        if let Some(effect) = &self.effect {
            effect.write(w);
        }
    }
    fn read(r: &mut Reader<'_>) -> Result<Self, Malformed> {
        let pending = PendingApproval::read(r)?;
        let approvals: Vec<Approval> = r.list(HOLDERS_MAX)?;
        let executed_at = r.option()?;
        let effect = if r.expect_end().is_ok() { None } else { Some(Digest::read(r)?) };

        if !approvals.is_sorted_by(|a, b| a.custodian < b.custodian) {
            return Err(Malformed::Invalid("the approvals of a request are not sorted"));
        }
        Ok(ApprovalRecord { pending, approvals, executed_at, effect })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Operation::{AddSlot, DeleteRole, EnableKey, RotateRoot, SealAll, SetRole};

    fn new_policy(approvals: u8, operations: &[Operation]) -> ApprovalPolicy {
        ApprovalPolicy::new(approvals, operations.to_vec()).unwrap()
    }

    #[test]
    fn policy_is_looser_with_fewer_operations_or_approvals() {
        let now = new_policy(2, &[EnableKey, AddSlot]);
        for tighter in [
            new_policy(2, &[EnableKey, AddSlot]),
            new_policy(3, &[AddSlot, EnableKey]),
            new_policy(2, &[EnableKey, AddSlot, RotateRoot]),
        ] {
            assert!(!now.is_stricter_than(&tighter), "{tighter:?}");
        }
        for looser in [new_policy(1, &[EnableKey, AddSlot]), new_policy(9, &[EnableKey]), new_policy(9, &[])] {
            assert!(now.is_stricter_than(&looser), "{looser:?}");
        }
        assert!(!new_policy(3, &[]).is_stricter_than(&new_policy(1, &[])), "nothing waits either way");
    }

    #[test]
    fn security_key_changes_need_approval_if_role_changes_do() {
        for call in [Operation::AddSecurityKey, Operation::RemoveSecurityKey] {
            assert!(
                new_policy(1, &[SetRole, DeleteRole]).requires_approval(call)
                    && !new_policy(1, &[EnableKey]).requires_approval(call)
            );
        }
    }

    #[test]
    fn credentials_join_every_policy_but_an_empty_one() {
        let extended = |operations| new_policy(2, operations).with_credential_operations();
        assert_eq!(extended(&[AddSlot]), new_policy(2, &[AddSlot, Operation::CreateCredential, Operation::SetIssuer]));
        assert_eq!(extended(&[]), new_policy(2, &[]));
        assert!(new_policy(1, &[SetRole, DeleteRole]).requires_approval(Operation::CreateCredential));
    }

    #[test]
    fn policy_rejects_zero_approvals_unpaired_role_calls_and_seal() {
        assert_eq!(ApprovalPolicy::new(0, vec![EnableKey]), None);
        assert_eq!(
            ApprovalPolicy::new(1, vec![SetRole]),
            None,
            "an administrator who can delete roles alone can become the only one"
        );
        assert!(ApprovalPolicy::new(1, vec![SetRole, DeleteRole]).is_some());
        assert_eq!(ApprovalPolicy::new(1, vec![SealAll]), None);
        let written = new_policy(2, &[RotateRoot, EnableKey, EnableKey]);
        assert_eq!(written.operations(), [EnableKey, RotateRoot]);
        let mut bytes = written.to_bytes();
        assert_eq!(ApprovalPolicy::from_bytes(&bytes), Ok(written));
        bytes[2] = 0;
        assert_eq!(ApprovalPolicy::from_bytes(&bytes), Err(Malformed::Invalid("an approval policy is not valid")));
    }
}
