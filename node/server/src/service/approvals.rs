//! Calls that wait for approval by custodians: list, approve, withdraw, and set the policy. `commit_change` decides
//! which calls must wait.

use super::change::{ATTEMPTS_MAX, Replay, RequestStamp};
use super::{ReadOptions, RequestContext, Service};
use claviger_core::approval::{ApprovalPolicy, ApprovalRecord};
use claviger_core::decide::{self, ApproveRequestRequest, PendingApprovals, Verdict};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::member_list::Custodians;
use claviger_core::name::RequestId;
use claviger_core::policy::action::{ApproveRequest, ListApprovals, SetApprovalPolicy, WithdrawRequest};
use claviger_core::policy::{Action, Cluster};
use claviger_core::record::Version;
use claviger_env::entropy;
use claviger_ledger::Proof;

/// Pending calls per page. Even at full length they fit into one message.
const PAGE: usize = 32;

/// The pending calls, with what a custodian's tool needs to verify them.
pub struct Approvals {
    /// Pending calls, and those that were carried out.
    pub petitions: PendingApprovals,
    /// The custodians that may approve; none if the cluster is not opened by custodians.
    pub custodians: Option<Custodians>,
    /// Proves the cluster config.
    pub proof: Proof,
    /// The revision that it reflects.
    pub sequence: u64,
}

impl Replay for (ApprovalRecord, usize) {
    /// Approving twice has no further effect, so no answer is kept.
    fn replay(_: &[u8]) -> Option<Self> {
        None
    }
}

impl Service {
    pub async fn list_approvals(&self, ctx: &RequestContext, after: Option<[u8; 32]>) -> Result<Approvals, Error> {
        let (_admitted, reading) = self.long_call(ctx, ReadOptions::default()).await?;
        drop(self.permit::<ListApprovals>(ctx.caller()?, Cluster, &reading)?);
        ctx.rests_on(&reading);
        let petitions =
            decide::petitions(&reading.opened()?.txn_ctx(&reading.view, self.env.clock.now()), after, PAGE)?;
        let (custodians, sequence) = (self.custodians(&reading.view), reading.sequence());
        Ok(Approvals {
            petitions,
            custodians,
            proof: self.ledger.proof().ok_or(UnavailableReason::NotInitialized)?,
            sequence,
        })
    }

    /// Records a custodian's approval. The answer also says how many are needed.
    pub async fn approve_request(
        &self,
        ctx: &RequestContext,
        req: ApproveRequestRequest,
    ) -> Result<((ApprovalRecord, usize), Version), Error> {
        self.change::<ApproveRequest, _>(ctx, Cluster, None, |txn_ctx, permit, stamp, drbg| {
            decide::approve_request(txn_ctx, permit, &req, stamp, drbg)
        })
        .await
    }

    pub async fn withdraw_request(
        &self,
        ctx: &RequestContext,
        (id, request): (RequestId, RequestStamp),
    ) -> Result<Version, Error> {
        let done = self.change::<WithdrawRequest, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
            decide::withdraw_request(txn_ctx, permit, id, stamp, drbg)
        });
        done.await.map(|((), version)| version)
    }

    /// Refuses a change that still waits for approvals before any work is done for it. `commit_change` checks the
    /// approvals again.
    pub(crate) async fn may_begin<A: Action<On = Cluster>>(
        &self,
        ctx: &RequestContext,
        request: &RequestStamp,
    ) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            let reading = ctx.reading(ReadOptions::default()).await?;
            let permit = self.permit::<A>(ctx.caller()?, Cluster, &reading)?;
            let verdict = {
                let txn_ctx = reading.opened()?.txn_ctx(&reading.view, self.env.clock.now());
                if request.as_ref().map_or(Ok(None), |asked| decide::replay(&txn_ctx, &permit, asked))?.is_some() {
                    return Ok(());
                }
                let drbg = &mut entropy::drbg(&*self.env.entropy);
                let nothing = decide::nothing(&txn_ctx, &permit, drbg);
                decide::approved(&txn_ctx, &ctx.requested(A::OPERATION, request.as_ref())?, nothing, drbg)?
            };
            drop(reading);
            let Verdict::NeedsApproval(txn, why) = verdict else { return Ok(()) };
            if self.bookkeeping(txn).await? {
                return Err(why.into());
            }
        }
        Err(UnavailableReason::Contended.into())
    }

    /// Sets which calls need approval, and by how many custodians.
    pub async fn set_approval_policy(
        &self,
        ctx: &RequestContext,
        (policy, request): (ApprovalPolicy, RequestStamp),
    ) -> Result<Version, Error> {
        let done = self.change::<SetApprovalPolicy, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
            decide::set_approval_policy(txn_ctx, permit, &policy, stamp, drbg)
        });
        done.await.map(|((), version)| version)
    }
}
