//! Changes, lists and resolves aliases.

use crate::service::change::ReplayableResult;
use crate::service::{OptionalIdempotencyKey, ReadOptions, RequestContext, STALE_MS_MAX, Service};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, AliasList, AliasQuery, subject};
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::keys::alias::AliasRecord;
use claviger_core::keys::key::KeyRecord;
use claviger_core::mutation;
use claviger_core::name::{AliasName, KeyName, Revision, Segment, ShortAliasName, ShortKeyName};
use claviger_core::policy::{Caller, GetKey, ListAliases};
use std::time::Duration;

pub struct AliasRequest {
    pub name: AliasName,
    pub key: KeyName,
    pub idempotency_key: OptionalIdempotencyKey,
}

impl AliasRequest {
    fn short_names(&self) -> Result<(ShortAliasName, ShortKeyName), InvalidRequest> {
        if self.name.tenant != self.key.tenant {
            return Err(InvalidRequest::BadField("the key", "must be in the same tenant as its alias"));
        }
        Ok((self.name.alias.clone(), self.key.key.clone()))
    }
}

impl ReplayableResult for AliasRecord {
    fn from_stored_bytes(stored: &[u8]) -> Option<AliasRecord> {
        AliasRecord::from_bytes(stored).ok()
    }
}

impl Service {
    pub async fn create_alias(
        &self,
        ctx: &RequestContext,
        req: AliasRequest,
    ) -> Result<(AliasRecord, Revision), Error> {
        ctx.set_audit_subject(req.name.to_string());
        let (alias, key) = req.short_names()?;
        ctx.set_audit_details(subject::for_alias_change(None, Some(&req.key)));

        self.commit_change(ctx, req.name.tenant, req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
            decide::create_alias(txn_ctx, permit, alias.clone(), key.clone(), metadata, drbg)
        })
        .await
    }

    pub async fn update_alias(
        &self,
        ctx: &RequestContext,
        req: AliasRequest,
    ) -> Result<(AliasRecord, Revision), Error> {
        ctx.set_audit_subject(req.name.to_string());
        let (alias, key) = req.short_names()?;

        self.commit_change(ctx, req.name.tenant.clone(), req.idempotency_key, |txn_ctx, permit, metadata, drbg| {
            let old = decide::read_alias(txn_ctx, &req.name)?.map(|old| old.target()).filter(|old| *old != req.key);
            ctx.set_audit_details(subject::for_alias_change(old.as_ref(), Some(&req.key)));
            decide::update_alias(txn_ctx, permit, alias.clone(), key.clone(), metadata, drbg)
        })
        .await
    }

    pub async fn delete_alias(
        &self,
        ctx: &RequestContext,
        name: AliasName,
        idempotency_key: OptionalIdempotencyKey,
    ) -> Result<(AliasRecord, Revision), Error> {
        ctx.set_audit_subject(name.to_string());

        self.commit_change(ctx, name.tenant, idempotency_key, |txn_ctx, permit, metadata, drbg| {
            let decision = decide::delete_alias(txn_ctx, permit, name.alias.clone(), metadata, drbg)?;
            ctx.set_audit_details(subject::for_alias_change(Some(&decision.outcome.target()), None));
            Ok(decision)
        })
        .await
    }

    /// Also returns the revision that the answer reflects.
    pub async fn list_aliases(
        &self,
        ctx: &RequestContext,
        tenant: Segment,
        query: AliasQuery,
    ) -> Result<(AliasList, Revision), Error> {
        ctx.set_audit_subject(subject::for_tenant_keys(&tenant));

        let (_admission, read_view) = self.admit_long_call_with_read_view(ctx, ReadOptions::default()).await?;
        let permit = self.authorize::<ListAliases>(ctx.caller()?, tenant, &read_view)?;
        ctx.bind_answer_to_read_view(&read_view);

        let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
        Ok((decide::list_aliases(&txn_ctx, &permit, query)?, read_view.revision()))
    }

    /// Returns the key that an alias refers to, using records up to `[protocols] allow_stale_ms` old. If it returns None, use
    /// [`Service::resolve_alias`] instead.
    pub(crate) fn resolve_alias_from_stale_view(&self, caller: &Caller, name: &AliasName) -> Option<KeyName> {
        self.confirmed_round_start_within(Duration::from_millis(self.config.allow_stale_ms.into()))?;

        let opened = self.seal.unsealed_keys().ok()?;
        let view = self.ledger.view();
        let key = decide::read_alias(&opened.txn_ctx(&view, self.env.clock.now()), name).ok()??.target();

        let permit = self.authorizer.authorize::<GetKey>(caller, key.clone(), &view, Some(&*opened)).ok()?;
        let is_destroyed = opened.key_cache.inspect_key(&opened, &view, permit, KeyRecord::is_destroyed).ok()?;
        if is_destroyed { None } else { Some(key) }
    }

    /// Returns the key that `alias/NAME` refers to, and the read options for the one call that then uses the key. That call checks the
    /// caller's right, and is audited. A caller without any right to the key does not learn the key's name. Such a caller learns whether
    /// the alias exists only if one of its grants covers the alias's name. `on_denied` gets the hidden key, for the audit log.
    pub async fn resolve_alias(
        &self,
        caller: &Caller,
        name: &AliasName,
        on_denied: impl FnOnce(KeyName),
    ) -> Result<(KeyName, ReadOptions), Error> {
        // A key keeps its name forever. So if a key with this name is cached, no alias can have the same name.
        let same_name = name.to_key_name();
        if let Some(key) = &same_name
            && self.seal.unsealed_keys()?.key_cache.cached_audit_tags_of_key(key).is_some()
        {
            return Ok((key.clone(), ReadOptions::default()));
        }

        if !mutation!(AliasReadWithoutBarrier) {
            Box::pin(self.await_freshness_unless_cut_off(ReadOptions::default(), self.default_read_timeouts())).await?;
        }
        // The read index round above began after the request arrived. So the call that uses the key is linearizable without a second
        // round.
        let read = ReadOptions { min_revision: Revision::ZERO, allow_stale_ms: STALE_MS_MAX };

        let opened = self.seal.unsealed_keys()?;
        let view = self.ledger.view();
        let rights = self.authorizer.rights_of(caller, &view, Some(&*opened))?;

        let mut is_hidden = false;
        if let Some(alias) = decide::read_alias(&opened.txn_ctx(&view, self.env.clock.now()), name)? {
            match rights.authorize::<GetKey>(alias.target()) {
                Ok(permit) => {
                    if !opened.key_cache.inspect_key(&opened, &view, permit, KeyRecord::is_destroyed)? {
                        return Ok((alias.target(), read));
                    }
                }
                Err(Error::Denied) => {
                    is_hidden = true;
                    on_denied(alias.target());
                }
                Err(other) => return Err(other),
            }
        }

        let visible = rights.authorize::<ListAliases>(name.tenant.clone()).map(|permit| permit.visible_keys());
        let covers_name = visible.is_ok_and(|all| all.iter().any(|keys| keys.matches_text(name.alias.as_str())));
        match (same_name, covers_name) {
            (_, true) if is_hidden => Err(Error::Denied),
            // Treat the name as a key's name. The call that uses the key looks it up, and fails if the key is absent or access is denied.
            (Some(key), _) => Ok((key, read)),
            (None, true) => Err(InvalidRequest::NotFound.into()),
            (None, false) => Err(Error::Denied),
        }
    }
}
