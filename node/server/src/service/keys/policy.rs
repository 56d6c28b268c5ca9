//! Changes the key policy.

use crate::service::change::{OptionalIdempotencyKey, ReplayableResult};
use crate::service::{RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, ClusterKeyPolicy, UpdateKeyPolicyRequest, subject};
use claviger_core::error::Error;
use claviger_core::keys::key::TransitMove;
use claviger_core::keys::rules::KeyRules;
use claviger_core::name::{Revision, Segment};
use claviger_core::policy::Cluster;

pub struct UpdateKeyPolicyParams {
    pub change: UpdateKeyPolicyRequest,
    pub idempotency_key: OptionalIdempotencyKey,
}

impl ReplayableResult for ClusterKeyPolicy {
    fn from_stored_bytes(stored: &[u8]) -> Option<ClusterKeyPolicy> {
        ClusterKeyPolicy::from_bytes(stored).ok()
    }
}

impl Service {
    pub async fn update_key_policy(
        &self,
        ctx: &RequestContext,
        req: UpdateKeyPolicyParams,
    ) -> Result<(ClusterKeyPolicy, Revision), Error> {
        let UpdateKeyPolicyParams { change, idempotency_key } = req;
        if let Some(tenant) = &change.tenant {
            ctx.set_audit_subject(subject::for_tenant_keys(tenant));
        }
        if let Some(exemption) = &change.exemption {
            ctx.set_audited_key(&exemption.key);
        }
        ctx.set_audit_details(subject::for_key_policy_update(&change));

        self.check_period("max_rotation_period", change.rules.rotation_period_max_ms.filter(|ms| *ms > 0))?;
        self.check_period("min_destroy_wait", change.rules.destroy_wait_min_ms.filter(|ms| *ms > 0))?;

        self.commit_change(ctx, Cluster, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::update_key_policy(txn_ctx, permit, &change, metadata, drbg)
        })
        .await
    }

    /// Reads this node's local records, to choose a default. The change itself is checked against the current rules.
    pub fn read_local_key_rules(&self, tenant: &Segment) -> Result<KeyRules, Error> {
        self.inspect_local_records(|txn_ctx| Ok(decide::read_key_rules(txn_ctx, tenant)?))
    }

    /// Reads this node's local records, to choose a new key's format. The change itself is checked against the current state.
    pub fn read_local_transit_move(&self, tenant: &Segment) -> Result<TransitMove, Error> {
        self.inspect_local_records(|txn_ctx| Ok(decide::read_tenant_policy(txn_ctx, tenant)?.transit_move))
    }
}
