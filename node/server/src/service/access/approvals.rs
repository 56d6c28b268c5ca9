//! Calls that wait for approval by custodians: list, approve, withdraw, and set the policy. `commit_change` decides
//! which calls must wait.

use crate::service::change::{CHANGE_ATTEMPTS_MAX, OptionalIdempotencyKey, ReplayableResult};
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::approval::{ApprovalPolicy, ApprovalRecord};
use claviger_core::cluster::member_list::Custodians;
use claviger_core::credential::{CREDENTIALS_MAX, Credential, Issuers};
use claviger_core::decide::{self, ApprovalListPage, ApprovalVerdict, ApproveRequestRequest};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::{RequestId, Revision};
use claviger_core::policy::action::{ApproveRequest, ListApprovals, SetApprovalPolicy, WithdrawRequest};
use claviger_core::policy::{Action, Cluster, Operation};
use claviger_env::entropy;
use claviger_ledger::ClusterProof;

/// Number of pending calls per page. A page fits into one message even if every call has the maximum length.
const APPROVALS_PER_PAGE: usize = 32;

/// The pending calls, with what a custodian's tool needs to verify them.
pub struct ApprovalsPage {
    /// Pending calls, and those that were carried out.
    pub pending: ApprovalListPage,
    /// The custodians that may approve; none if the cluster is not opened by custodians.
    pub custodians: Option<Custodians>,
    /// The proof of the cluster config. A tenant's administrator gets neither the proof nor the custodians.
    pub proof: Option<ClusterProof>,
    /// The issuers, or empty if no `SetIssuer` call is pending. Custodians cannot list issuers and credentials, but they must see who is
    /// affected by such a call.
    pub issuers: Issuers,
    pub credentials: Vec<Credential>,
    /// The revision that this page reflects.
    pub revision: Revision,
}

impl ReplayableResult for (ApprovalRecord, usize) {
    /// No result is stored for a repeated request, because approving twice has no further effect.
    fn from_stored_bytes(_: &[u8]) -> Option<Self> {
        None
    }
}

impl Service {
    pub async fn list_approvals(&self, ctx: &RequestContext, after: Option<[u8; 32]>) -> Result<ApprovalsPage, Error> {
        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        let permit = self.authorize::<ListApprovals>(ctx.caller()?, Cluster, &read_view)?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let mut page = ApprovalsPage {
            pending: decide::list_approvals(&txn_ctx, after, APPROVALS_PER_PAGE)?,
            custodians: None,
            proof: None,
            issuers: Issuers::default(),
            credentials: Vec::new(),
            revision: read_view.revision(),
        };
        if permit.is_limited_to_own_requests() {
            page.pending.entries.retain(|(entry, _)| entry.pending.requester == *permit.caller().id());
            return Ok(page);
        }

        page.custodians = self.read_custodians_record(&read_view.ledger);
        page.proof = Some(self.ledger.cluster_proof().ok_or(UnavailableReason::NotInitialized)?);

        let mut waiting = page.pending.entries.iter().filter(|(_, required)| required.is_some());
        if waiting.any(|(entry, _)| entry.pending.operation == Operation::SetIssuer) {
            page.issuers = decide::read_issuers(&txn_ctx.encrypted_records(), txn_ctx.view)?;
            let all = decide::list_credentials(&txn_ctx, None, CREDENTIALS_MAX)?.credentials;
            page.credentials = all.into_iter().map(|(credential, _)| credential).collect();
        }

        Ok(page)
    }

    /// Records a custodian's approval. The answer also says how many approvals are needed.
    pub async fn approve_request(
        &self,
        ctx: &RequestContext,
        req: ApproveRequestRequest,
    ) -> Result<((ApprovalRecord, usize), Revision), Error> {
        self.commit_change::<ApproveRequest, _>(ctx, Cluster, None, |txn_ctx, permit, metadata, drbg| {
            decide::add_custodian_approval(txn_ctx, permit, &req, metadata, drbg)
        })
        .await
    }

    pub async fn withdraw_request(
        &self,
        ctx: &RequestContext,
        id: RequestId,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        let change = self.commit_change::<WithdrawRequest, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| decide::withdraw_pending_approval(txn_ctx, permit, id, metadata, drbg),
        );
        change.await.map(|((), revision)| revision)
    }

    /// Refuses a change that still needs approvals, so that no work is done for it. `commit_change` checks the approvals again.
    pub(crate) async fn refuse_early_if_approvals_are_missing<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
        idempotency_key: &OptionalIdempotencyKey,
    ) -> Result<(), Error> {
        ctx.set_audited_change_id(idempotency_key);

        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let read_view = ctx.await_read_view(ReadOptions::default()).await?;
            let permit = self.authorize::<A>(ctx.caller()?, Cluster, &read_view)?;

            let verdict = {
                let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
                if let Some(key) = idempotency_key
                    && decide::find_stored_outcome(&txn_ctx, &permit, key)?.is_some()
                {
                    return Ok(());
                }

                let drbg = &mut entropy::new_drbg(&*self.env.entropy);
                let empty_decision = decide::empty_decision(&txn_ctx, &permit, drbg);
                let request = ctx.to_change_request_for_approval_check(A::OPERATION, idempotency_key.as_ref())?;
                decide::enforce_approvals_and_confirmation(&txn_ctx, &request, empty_decision, drbg)?
            };
            drop(read_view);

            let ApprovalVerdict::NeedsApproval(txn, error) = verdict else { return Ok(()) };
            if self.try_commit_once(txn).await? {
                return Err(error.into());
            }
        }

        Err(UnavailableReason::Contended.into())
    }

    /// Sets which calls need approval, and by how many custodians.
    pub async fn set_approval_policy(
        &self,
        ctx: &RequestContext,
        policy: ApprovalPolicy,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        let change = self.commit_change::<SetApprovalPolicy, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| decide::set_approval_policy(txn_ctx, permit, &policy, metadata, drbg),
        );
        change.await.map(|((), revision)| revision)
    }
}
