//! Retires a member for good, and gives the remaining members a new root key.

use super::Unsealer;
use crate::service::{OptionalIdempotencyKey, RequestContext};
use claviger_core::decide;
use claviger_core::decide::subject;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::{NodeId, Revision};
use claviger_core::policy::action::RetireMember;

pub struct RetireMemberRequest {
    pub node: NodeId,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct RetireOutcome {
    /// The new epoch of the member list.
    pub epoch: u64,
    /// Members that did not confirm the change within a few seconds. Until they do, they may still accept the retired node.
    pub unconfirmed: Vec<NodeId>,
    /// The revision of the change.
    pub revision: Revision,
}

impl Unsealer {
    /// Permanently retires a learner, and gives the remaining members a new root key. A node cannot retire itself, because it could not
    /// learn afterwards which members have confirmed the change.
    pub async fn retire_member(&self, ctx: &RequestContext, req: RetireMemberRequest) -> Result<RetireOutcome, Error> {
        let RetireMemberRequest { node, idempotency_key } = req;
        ctx.set_audit_subject(subject::for_node(node));
        drop(self.service.await_view_and_authorize_cluster_call::<RetireMember>(ctx).await?);

        if node == self.service.config.node {
            return Err(UnavailableReason::CannotRetireSelf.into());
        }
        self.check_other_hsm_remains(node).await?;
        self.service.ask_learner_to_end_lease(node).await?;

        let retired = self.commit_with_new_root::<RetireMember>(
            ctx,
            idempotency_key,
            Some(node),
            |txn_ctx, permit, next, stamp, drbg| {
                decide::retire_learner_and_rotate_root(txn_ctx, permit, node, next, stamp, drbg)
            },
        );
        let (epoch, revision) = retired.await?;

        let unconfirmed = self.membership.await_config_spread_and_list_laggards().await;
        Ok(RetireOutcome { epoch, unconfirmed, revision })
    }
}
