//! Adds, removes and lists the grants of a tenant, and shows callers their own rights.

use crate::service::change::{OptionalIdempotencyKey, ReplayableResult};
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, Decision, GrantChange, GrantList, TxnContext, TxnMetadata, subject};
use claviger_core::drbg::Drbg;
use claviger_core::error::Error;
use claviger_core::name::{Revision, Segment};
use claviger_core::policy::action::{GetCaller, ListGrants};
use claviger_core::policy::{Action, Caller, Cluster, GrantRecord, Permit, RoleSet};
use claviger_core::spiffe::Grantee;

pub struct ChangeGrantsRequest {
    pub tenant: Segment,
    pub change: GrantChange,
    pub idempotency_key: OptionalIdempotencyKey,
}

pub struct ListGrantsRequest {
    /// None for all tenants.
    pub tenant: Option<Segment>,
    /// If set, only this grantee and the patterns that match it are listed, in a single page.
    pub grantee: Option<Grantee>,
    pub limit: usize,
    /// The end of the previous page.
    pub after: Option<[u8; 32]>,
}

/// The answer of `GetCaller`.
pub struct CallerSummary {
    pub caller: Caller,
    pub roles: RoleSet,
    /// The caller's own grants, followed by the grants of the patterns that match the caller.
    pub records: Vec<GrantRecord>,
    pub revision: Revision,
    /// The longest remaining time for which any learner may use keys without a leader, in milliseconds.
    pub cut_off_ms_left: u64,
}

impl ReplayableResult for GrantRecord {
    fn from_stored_bytes(stored: &[u8]) -> Option<GrantRecord> {
        GrantRecord::from_bytes(stored).ok()
    }
}

impl Service {
    /// Returns the grantee's grants in the tenant after the change.
    pub async fn add_grants(
        &self,
        ctx: &RequestContext,
        req: ChangeGrantsRequest,
    ) -> Result<(GrantRecord, Revision), Error> {
        ctx.set_audit_details(subject::changed_grant_texts(&[], &req.change.grants));
        self.change_grants(ctx, req, decide::add_grants).await
    }

    /// Returns the grantee's grants in the tenant after the change.
    pub async fn remove_grants(
        &self,
        ctx: &RequestContext,
        req: ChangeGrantsRequest,
    ) -> Result<(GrantRecord, Revision), Error> {
        ctx.set_audit_details(subject::changed_grant_texts(&req.change.grants, &[]));
        self.change_grants(ctx, req, decide::remove_grants).await
    }

    /// The audit record of a refused call lists the requested rights. Once the call is decided, the record lists only the rights that
    /// change.
    async fn change_grants<A: Action<On = Segment>>(
        &self,
        ctx: &RequestContext,
        req: ChangeGrantsRequest,
        decide: impl Fn(
            &TxnContext<'_>,
            Permit<A>,
            &GrantChange,
            TxnMetadata,
            &mut Drbg,
        ) -> Result<Decision<GrantRecord>, Error>,
    ) -> Result<(GrantRecord, Revision), Error> {
        let ChangeGrantsRequest { tenant, change, idempotency_key } = req;
        ctx.set_audit_subject(change.grantee.to_string());

        self.commit_change::<A, _>(ctx, tenant.clone(), idempotency_key, |txn_ctx, permit, metadata, drbg| {
            let decision = decide(txn_ctx, permit, &change, metadata, drbg)?;

            let mut before = decide::read_grants_of(txn_ctx, &change.grantee)?;
            before.retain(|grant| grant.tenant == tenant);
            let changed = subject::changed_grant_texts(&before, &decision.outcome.grants);
            // If no right changes, the audit record names only the tenant.
            ctx.set_audit_details(if changed.is_empty() { vec![subject::for_tenant_keys(&tenant)] } else { changed });
            Ok(decision)
        })
        .await
    }

    /// Also returns the revision that the answer reflects.
    pub async fn list_grants(
        &self,
        ctx: &RequestContext,
        req: ListGrantsRequest,
    ) -> Result<(GrantList, Revision), Error> {
        if let Some(tenant) = &req.tenant {
            ctx.set_audit_subject(subject::for_tenant_keys(tenant));
        }

        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        let permit = self.authorize::<ListGrants>(ctx.caller()?, req.tenant, &read_view)?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        let list = match &req.grantee {
            Some(grantee) => decide::list_grants_of_grantee(&txn_ctx, &permit, grantee)?,
            None => decide::list_grants(&txn_ctx, &permit, req.after, req.limit)?,
        };
        Ok((list, read_view.revision()))
    }

    pub async fn get_caller(&self, ctx: &RequestContext) -> Result<CallerSummary, Error> {
        let caller = ctx.caller()?.clone();
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let (roles, records) = self.authorize::<GetCaller>(&caller, Cluster, &read_view)?.roles_and_grants();
        ctx.bind_answer_to_read_view(&read_view);

        let now = read_view.ledger.applied_position().cluster_time;
        let cut_off_ms_left = self.read_leases().iter().map(|lease| lease.time_left_ms(now)).max().unwrap_or(0);
        Ok(CallerSummary { caller, roles, records, revision: read_view.revision(), cut_off_ms_left })
    }
}
