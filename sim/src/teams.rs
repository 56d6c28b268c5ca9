//! Workload of two teams. Each has a tenant, whose administrator grants and revokes the right to sign, rotates the
//! signing key, and tries calls on the other tenant. Both teams edit the same grantees.
//!
//! A team makes one change at a time, and repeats it under one request id until it is acknowledged. So no earlier
//! attempt can take effect later, and the team knows the exact state of its tenant.

use crate::api::{ApiCall, CallResult};
use crate::cluster::SimProcess;
use crate::credentials::SimPrincipal;
use crate::invariants::Invariant;
use crate::invariants::tenants::{GrantedRight, TenantChecker};
use crate::prng::{Prng, derive_seed};
use crate::simulation::Simulation;
use claviger_core::crypto::private::SignInput;
use claviger_core::decide::{CallerRoles, GrantChange};
use claviger_core::error::Error;
use claviger_core::keys::key::{Algorithm, KeyRecord, Labels};
use claviger_core::name::{KeyName, NodeId, Segment};
use claviger_core::policy::{GrantUse, Operation, RoleKind, RoleSet};
use claviger_env::disk::BoxFuture;
use claviger_server::service::{
    ChangeGrantsRequest, CreateKeyParams, KeyRequest, ListGrantsRequest, ListKeysParams, OptionalIdempotencyKey,
    ReadOptions, RequestContext, SetRoleRequest, SignRequest, SignVersionRequest,
};
use claviger_server::{ReadAuditRequest, SignatureEncoding};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// The tenants of the two teams.
pub const TENANTS: [&str; 2] = ["shop", "bank"];
/// The workload that signs with the keys of both teams.
const POD: &str = "spiffe://sim/ns/shared/sa/api";
/// Rounds begin at multiples of this time, so that the changes of the two teams conflict.
const ROUND_MS: u64 = 5_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// More than a run has.
const PAGE_SIZE: usize = 256;

struct Team {
    sim: Arc<Simulation>,
    prng: Prng,
    tenant: &'static str,
    other_tenant: &'static str,
    administrator: SimPrincipal,
    pod: SimPrincipal,
    /// A part of the names of keys, prefixes and a grantee. It must stay sealed, also after their grants are removed.
    canary: String,
    checker: TenantChecker,
}

/// The administrator of a team's tenant.
pub fn tenant_administrator(sim: &Simulation, tenant: &str) -> SimPrincipal {
    SimPrincipal::new(sim.plan.seed, "operator", tenant).with_address()
}

/// Runs team 0 or 1 until the load ends.
pub async fn run_team_workload(sim: Arc<Simulation>, number: usize) {
    let (tenant, canary) = (TENANTS[number], hex::encode(&derive_seed(sim.plan.seed, "former names")[..8]));
    sim.invariants.secret_leak.watch_for_secret("a team's key, prefix or grantee", canary.as_bytes());
    let mut team = Team {
        prng: sim.new_prng_for_purpose(&format!("team {tenant}")),
        tenant,
        other_tenant: TENANTS[1 - number],
        administrator: tenant_administrator(&sim, tenant),
        pod: SimPrincipal::from_uri(sim.plan.seed, POD).with_address(),
        canary,
        checker: TenantChecker::new(sim.violations.clone(), tenant),
        sim,
    };
    team.set_up_and_run_rounds().await;
}

impl Team {
    /// Like all changes of a team, returns `None` when the load has ended.
    async fn set_up_and_run_rounds(&mut self) -> Option<()> {
        let administer = GrantedRight::new(&self.administrator.id, self.tenant, "*", GrantUse::Administer);
        self.change_right(Operation::AddGrants, administer).await?;
        self.change_right(Operation::AddGrants, self.reencrypt_right_in(self.tenant)).await?;
        self.change_key(Operation::CreateKey).await?;
        let mut key = self.change_key(Operation::PrepareKeyVersion).await?;
        while !self.sim.is_load_over() {
            let into_round = self.sim.trace.elapsed().as_millis() as u64 % ROUND_MS;
            tokio::time::sleep(Duration::from_millis(ROUND_MS - into_round)).await;
            match self.prng.in_range(0..10) {
                0 => {
                    let rotated = self.change_key(Operation::RotateKey).await?;
                    self.sim.invariants.versions.check_next_version_became_primary(&key, &rotated);
                    key = rotated;
                }
                1 => self.set_role_of_reencrypter().await?,
                _ => self.grant_or_revoke_signing().await?,
            }
            let nodes = self.sim.cluster.nodes_that_support_teams();
            join_all(nodes.into_iter().map(|node| self.sign_on_node(node, &key))).await;
            self.list_and_check_grants().await;
            self.try_call_on_other_tenant().await;
        }
        Some(())
    }

    fn key_of(&self, tenant: &str) -> KeyName {
        format!("tenants/{tenant}/keys/tokens-{}-1", self.canary).parse().expect("a name")
    }

    /// The last of the four does not cover the team's key.
    fn random_key_selector(&self) -> String {
        let canary = &self.canary;
        let all = [format!("tokens-{canary}-1"), format!("tokens-{canary}-*"), "*".into(), format!("old-{canary}*")];
        self.prng.pick(&all).expect("not empty").clone()
    }

    fn reencrypt_right_in(&self, tenant: &str) -> GrantedRight {
        GrantedRight::new(&format!("spiffe://sim/claviger/service/rewrap-{tenant}"), tenant, "*", GrantUse::Reencrypt)
    }

    /// Keeps the grants few, so that the pod often loses the last one that covers it.
    async fn grant_or_revoke_signing(&mut self) -> Option<()> {
        let granted = self.checker.rights_with_use(GrantUse::Sign);
        if granted.len() as u64 > self.prng.in_range(0..3) {
            return self.change_right(Operation::RemoveGrants, self.prng.pick(&granted)?.clone()).await;
        }
        let other_pods = format!("spiffe://sim/ns/{}/*", self.canary);
        let grantee = *self.prng.pick(&[POD, "spiffe://sim/ns/shared/sa/*", "spiffe://sim/ns/*", &other_pods])?;
        let right = GrantedRight::new(&grantee, self.tenant, &self.random_key_selector(), GrantUse::Sign);
        self.change_right(Operation::AddGrants, right).await
    }

    async fn change_right(&mut self, operation: Operation, right: GrantedRight) -> Option<()> {
        let principal = if right.usage == GrantUse::Administer { &self.sim.root } else { &self.administrator };
        let (tenant, change) = (self.tenant, right.to_change());
        let sent = self.retry_until_acknowledged(principal, operation, move |process, ctx, idempotency_key| {
            let request = ChangeGrantsRequest { tenant: parse_tenant(tenant), change, idempotency_key };
            Box::pin(change_grants(process, ctx, request))
        });
        sent.await?;
        self.sim.trace.log_and_keep_for_report(0, &format!("{operation:?}: {right:?}"));
        self.checker.record_change(right, operation == Operation::AddGrants);
        Some(())
    }

    /// `SetRole` replaces the right to decrypt that it gave before, and must keep `reencrypt`.
    async fn set_role_of_reencrypter(&mut self) -> Option<()> {
        let grantee = self.reencrypt_right_in(self.tenant).grantee;
        let right = GrantedRight::new(&grantee, self.tenant, &self.random_key_selector(), GrantUse::Decrypt);
        let GrantChange { grantee, grants } = right.to_change();
        let role = CallerRoles { grantee, kinds: RoleSet::from_kinds(&[RoleKind::KeyUser]), grants };
        let sent =
            self.retry_until_acknowledged(&self.sim.root, Operation::SetRole, |process, ctx, idempotency_key| {
                let request = SetRoleRequest { role, expected: None, idempotency_key };
                Box::pin(async move { process.node.service().set_role(ctx, request).await })
            });
        sent.await?;
        for replaced in self.checker.rights_with_use(GrantUse::Decrypt) {
            self.checker.record_change(replaced, false);
        }
        self.checker.record_change(right, true);
        Some(())
    }

    async fn change_key(&self, operation: Operation) -> Option<KeyRecord> {
        let name = self.key_of(self.tenant);
        let sent = self.retry_until_acknowledged(&self.administrator, operation, |process, ctx, idempotency_key| {
            Box::pin(async move {
                let service = process.node.service();
                match ctx.operation() {
                    Operation::CreateKey => {
                        let (algorithm, labels, options) =
                            (Algorithm::EcSignEd25519, Labels::new(), Default::default());
                        service
                            .create_key(ctx, CreateKeyParams { name, algorithm, labels, options, idempotency_key })
                            .await
                    }
                    Operation::RotateKey => service.rotate_key(ctx, KeyRequest { name, idempotency_key }).await,
                    _ => service.prepare_key_version(ctx, KeyRequest { name, idempotency_key }).await,
                }
            })
        });
        Some(sent.await?.0)
    }

    async fn retry_until_acknowledged<T, F>(
        &self,
        principal: &SimPrincipal,
        operation: Operation,
        handler: F,
    ) -> Option<T>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext, OptionalIdempotencyKey) -> BoxFuture<'v, Result<T, Error>>,
        F: Clone + Send + 'static,
    {
        let check = |error: Option<&Error>| self.checker.check_own_change_not_denied(operation, error);
        self.new_call(principal, operation).retry_until_acknowledged(&self.sim, handler, check).await
    }

    /// The pod signs with the primary version, or asks for one of the three newest.
    async fn sign_on_node(&self, node: NodeId, key: &KeyRecord) {
        let (primary, name) = (key.primary, key.name.clone());
        let version = *self.prng.pick(&[0, 0, primary - 1, primary, primary + 1]).expect("not empty");
        let sign = SignRequest {
            name,
            input: SignInput::Data(b"a token".to_vec()),
            scheme: Default::default(),
            read: ReadOptions::default(),
        };
        let call = self.new_call(&self.pod, if version == 0 { Operation::Sign } else { Operation::SignVersion });
        let signed = call.run_key_use_on_node(
            node,
            move |process, ctx| {
                Box::pin(async move {
                    let (service, format) = (process.node.service(), SignatureEncoding::Der);
                    let signed = match version {
                        0 => service.sign(ctx, sign).await,
                        _ => service.sign_version(ctx, SignVersionRequest { sign, version, format }).await,
                    };
                    Ok(signed?.0.version)
                })
            },
            |signed| *signed,
        );
        let Some(answer) = signed.await.answer else { return };
        self.checker.check_signing_follows_grants(node, POD, &key.name, answer.as_ref().err());
        if let Ok(signed) = answer {
            self.sim.invariants.versions.check_signed_with_allowed_version(key, version, signed);
        }
    }

    async fn list_and_check_grants(&self) -> Option<()> {
        let request = build_list_request(Some(parse_tenant(self.tenant)));
        let listed = self.call_random_node(&self.administrator, Operation::ListGrants, |process, ctx| {
            Box::pin(async move { process.node.service().list_grants(ctx, request).await })
        });
        let (list, _) = listed.await?.answer?.ok()?;
        self.checker.check_listed_grants(&list.records);
        Some(())
    }

    /// A change of grants may name the team's own tenant, and a list may name none.
    async fn try_call_on_other_tenant(&self) -> Option<()> {
        use Operation::{AddGrants, DisableKey, GetKey, ListGrants, ListKeys, ReadAudit, RemoveGrants};
        let operation =
            *self.prng.pick(&[AddGrants, RemoveGrants, ListGrants, ReadAudit, GetKey, ListKeys, DisableKey])?;
        let (name, change) = (self.key_of(self.other_tenant), self.reencrypt_right_in(self.other_tenant).to_change());
        let scope = self.prng.is_true_once_in(2).then(|| name.tenant.clone());
        let tenant = scope.clone().unwrap_or_else(|| parse_tenant(self.tenant));
        let tried = self.call_random_node(&self.administrator, operation, move |process, ctx| {
            Box::pin(async move {
                let (service, read, idempotency_key) = (process.node.service(), ReadOptions::default(), None);
                match operation {
                    ListGrants => service.list_grants(ctx, build_list_request(scope)).await.map(drop),
                    ReadAudit => {
                        let request = ReadAuditRequest { tenant: scope, ..ReadAuditRequest::default() };
                        process.node.audit().read_audit(ctx, request).await.map(drop)
                    }
                    GetKey => service.get_key(ctx, name, read).await.map(drop),
                    ListKeys => {
                        let request = ListKeysParams { tenant: name.tenant, limit: PAGE_SIZE, after: None, read };
                        service.list_keys(ctx, request).await.map(drop)
                    }
                    DisableKey => service.disable_key(ctx, KeyRequest { name, idempotency_key }).await.map(drop),
                    _ => {
                        change_grants(process.clone(), ctx, ChangeGrantsRequest { tenant, change, idempotency_key })
                            .await
                    }
                }
            })
        });
        let answer = tried.await?.answer?;
        self.sim.violations.report_unless(
            Invariant::Tenants,
            matches!(answer, Err(Error::Denied | Error::Unavailable(_))),
            || format!("the administrator of {} calls {operation:?} on {}: {answer:?}", self.tenant, self.other_tenant),
        );
        Some(())
    }

    /// `None` if no running node supports teams.
    async fn call_random_node<T, F>(
        &self,
        principal: &SimPrincipal,
        operation: Operation,
        handler: F,
    ) -> Option<CallResult<T>>
    where
        T: Send + 'static,
        F: for<'v> FnOnce(SimProcess, &'v RequestContext) -> BoxFuture<'v, Result<T, Error>> + Send + 'static,
    {
        let node = *self.prng.pick(&self.sim.cluster.nodes_that_support_teams())?;
        Some(self.new_call(principal, operation).run_on_node(node, handler).await)
    }

    fn new_call<'a>(&'a self, principal: &'a SimPrincipal, operation: Operation) -> ApiCall<'a> {
        ApiCall { principal, timeout: CALL_TIMEOUT, ..ApiCall::as_root(&self.sim, operation, &self.prng) }
    }
}

/// Runs `AddGrants` or `RemoveGrants`, as `ctx` says.
pub async fn change_grants(
    process: SimProcess,
    ctx: &RequestContext,
    request: ChangeGrantsRequest,
) -> Result<(), Error> {
    match ctx.operation() {
        Operation::AddGrants => process.node.service().add_grants(ctx, request).await.map(drop),
        _ => process.node.service().remove_grants(ctx, request).await.map(drop),
    }
}

/// Parses one of [`TENANTS`].
pub fn parse_tenant(tenant: &str) -> Segment {
    tenant.parse().expect("a name")
}

fn build_list_request(tenant: Option<Segment>) -> ListGrantsRequest {
    ListGrantsRequest { tenant, grantee: None, limit: PAGE_SIZE, after: None }
}
