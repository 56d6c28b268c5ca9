//! Creates key pairs and replacement keys among the managed objects. The audit record's detail names the second object.

use super::lifecycle::{ResultWithRevision, correct_audit_subject_after_creation};
use crate::service::{RequestContext, Service};
use claviger_core::decide::{self, NEEDS_RSA_KEY, NewKeyPair, ReplacementRequest, TxnContext};
use claviger_core::drbg::Drbg;
use claviger_core::name::Segment;
use claviger_core::object::{ObjectPath, ObjectRecord};

impl Service {
    /// Returns the private key. The key is generated only once the request has passed all other checks.
    pub async fn create_key_pair_objects(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        pair: &NewKeyPair,
    ) -> ResultWithRevision<ObjectRecord> {
        ctx.set_audit_subject(ObjectPath { tenant: tenant.clone(), id: pair.private_id }.to_string());
        let decide = |txn_ctx: &TxnContext<'_>, permit, metadata, drbg: &mut Drbg| {
            decide::generate_key_pair_objects(txn_ctx, permit, pair, metadata, drbg)
        };

        let create = async {
            match self.commit_new_object(ctx, &tenant, None, &decide).await {
                Err(error) if error == NEEDS_RSA_KEY => {}
                result => return result,
            }
            let key = self.workers.generate_rsa(&tenant, pair.algorithm()?, ctx.time_left()).await?;

            ctx.set_audit_details(vec![ObjectPath { tenant: tenant.clone(), id: pair.public_id }.to_string()]);
            self.commit_new_object(ctx, &tenant, None, |txn_ctx, permit, metadata, drbg| {
                decide(&TxnContext { rsa_key: Some(&key), ..*txn_ctx }, permit, metadata, drbg)
            })
            .await
        };
        correct_audit_subject_after_creation(ctx, &tenant, create.await)
    }

    /// Returns the new key.
    pub async fn replace_symmetric_key_object(
        &self,
        ctx: &RequestContext,
        old: ObjectPath,
        request: &impl ReplacementRequest,
    ) -> ResultWithRevision<ObjectRecord> {
        let new_id = self.draw_object_id_and_set_audit_subject(ctx, &old.tenant);
        ctx.set_audit_details(vec![old.to_string()]);

        let replaced = self.commit_new_object(ctx, &old.tenant, None, |txn_ctx, permit, metadata, drbg| {
            decide::replace_symmetric_key_object(txn_ctx, permit, old.id, new_id, request, metadata, drbg)
        });
        correct_audit_subject_after_creation(ctx, &old.tenant, replaced.await)
    }
}
