//! Lists and changes the security keys of administrators. `commit_change` decides which calls need one.

use crate::service::{OptionalIdempotencyKey, RequestContext, Service};
use claviger_core::decide;
use claviger_core::error::Error;
use claviger_core::name::{Identity, Revision};
use claviger_core::policy::{
    AddSecurityKey, Cluster, ListSecurityKeys, RemoveSecurityKey, ReplaceSecurityKeys, SetSecurityKeyPolicy,
};
use claviger_core::security_key::{SecurityKeys, SshPublicKey};

impl Service {
    /// Also returns the revision that the answer reflects.
    pub async fn list_security_keys(&self, ctx: &RequestContext) -> Result<(SecurityKeys, Revision), Error> {
        let read_view = self.await_view_and_authorize_cluster_call::<ListSecurityKeys>(ctx).await?;
        ctx.bind_answer_to_read_view(&read_view);

        Ok((decide::read_security_keys(&read_view.ledger)?, read_view.revision()))
    }

    pub async fn add_security_key(
        &self,
        ctx: &RequestContext,
        holder: Identity,
        public: SshPublicKey,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(holder.to_string());

        let change = self.commit_change::<AddSecurityKey, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                decide::add_security_key(txn_ctx, permit, &holder, &public, metadata, drbg)
            },
        );
        change.await.map(|((), revision)| revision)
    }

    pub async fn remove_security_key(
        &self,
        ctx: &RequestContext,
        holder: Identity,
        fingerprint: String,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(holder.to_string());

        let change = self.commit_change::<RemoveSecurityKey, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                decide::remove_security_key(txn_ctx, permit, &holder, &fingerprint, metadata, drbg)
            },
        );
        change.await.map(|((), revision)| revision)
    }

    pub async fn replace_security_keys(
        &self,
        ctx: &RequestContext,
        holder: Identity,
        public: SshPublicKey,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        ctx.set_audit_subject(holder.to_string());

        let change = self.commit_change::<ReplaceSecurityKeys, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                decide::replace_security_keys(txn_ctx, permit, &holder, &public, metadata, drbg)
            },
        );
        change.await.map(|((), revision)| revision)
    }

    pub async fn set_security_key_policy(
        &self,
        ctx: &RequestContext,
        required: bool,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<Revision, Error> {
        let change = self.commit_change::<SetSecurityKeyPolicy, ()>(
            ctx,
            Cluster,
            idempotency_key,
            |txn_ctx, permit, metadata, drbg| {
                decide::set_security_key_policy(txn_ctx, permit, required, metadata, drbg)
            },
        );
        change.await.map(|((), revision)| revision)
    }
}
