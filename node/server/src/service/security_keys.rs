//! Lists and changes the security keys of administrators. `commit_change` decides which calls need one.

use super::{RequestContext, RequestStamp, Service};
use claviger_core::decide;
use claviger_core::error::Error;
use claviger_core::name::Identity;
use claviger_core::policy::{
    AddSecurityKey, Cluster, ListSecurityKeys, RemoveSecurityKey, ReplaceSecurityKeys, SetSecurityKeyPolicy,
};
use claviger_core::record::Version;
use claviger_core::security_key::{SecurityKeys, SshPublicKey};

impl Service {
    /// Also returns the revision that the answer reflects.
    pub async fn list_security_keys(&self, ctx: &RequestContext) -> Result<(SecurityKeys, u64), Error> {
        let reading = self.admitted::<ListSecurityKeys>(ctx).await?;
        ctx.rests_on(&reading);
        Ok((decide::security_keys(&reading.view)?, reading.sequence()))
    }

    pub async fn add_security_key(
        &self,
        ctx: &RequestContext,
        (holder, public, request): (Identity, SshPublicKey, RequestStamp),
    ) -> Result<Version, Error> {
        ctx.concerns(holder.to_string());
        let done = self.change::<AddSecurityKey, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
            decide::add_security_key(txn_ctx, permit, (&holder, &public), stamp, drbg)
        });
        done.await.map(|((), version)| version)
    }

    pub async fn remove_security_key(
        &self,
        ctx: &RequestContext,
        (holder, fingerprint, request): (Identity, String, RequestStamp),
    ) -> Result<Version, Error> {
        ctx.concerns(holder.to_string());
        let done = self.change::<RemoveSecurityKey, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
            decide::remove_security_key(txn_ctx, permit, (&holder, &fingerprint), stamp, drbg)
        });
        done.await.map(|((), version)| version)
    }

    pub async fn replace_security_keys(
        &self,
        ctx: &RequestContext,
        (holder, public, request): (Identity, SshPublicKey, RequestStamp),
    ) -> Result<Version, Error> {
        ctx.concerns(holder.to_string());
        let done = self.change::<ReplaceSecurityKeys, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
            decide::replace_security_keys(txn_ctx, permit, (&holder, &public), stamp, drbg)
        });
        done.await.map(|((), version)| version)
    }

    pub async fn set_security_key_policy(
        &self,
        ctx: &RequestContext,
        (required, request): (bool, RequestStamp),
    ) -> Result<Version, Error> {
        let done = self.change::<SetSecurityKeyPolicy, ()>(ctx, Cluster, request, |txn_ctx, permit, stamp, drbg| {
            decide::set_security_key_policy(txn_ctx, permit, required, stamp, drbg)
        });
        done.await.map(|((), version)| version)
    }
}
