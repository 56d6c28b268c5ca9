//! Reads from the cluster the state that access files describe. Uses only calls that the caller may make.

use super::file::TenantGrants;
use crate::commands::credential;
use crate::commands::key::{TenantKeys, describe_unreadable};
use crate::failure::Failure;
use crate::key_rules::fetch_cluster_rules;
use crate::output::warn;
use crate::rights::read::{OwnRights, list_grants};
use crate::rights::resource_covers;
use crate::tenant_typo::list_all_tenants;
use claviger_client::{Client, v1};
use claviger_core::keys::rules::KeyRules;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};

/// The number of tenants that are fetched concurrently. Concurrent calls are faster, because they share one sync of the audit log.
const TENANTS_AT_ONCE: usize = 8;

#[derive(Default)]
pub struct ClusterState {
    /// The tenants that were asked for.
    pub tenants: BTreeMap<String, TenantState>,
    /// The grants of each tenant that the caller may read. Includes every such tenant that has keys, objects or grants.
    pub grants_by_tenant: BTreeMap<String, TenantGrants>,
    pub rules: KeyRules,
    /// The credentials of JWT subjects. None if the caller is a tenant administrator, who is not allowed to list credentials.
    pub subjects: Option<Vec<v1::Credential>>,
    pub issuers: Vec<v1::Issuer>,
}

#[derive(Default)]
pub struct TenantState {
    pub policy: v1::Tenant,
    /// The tenant's keys, by short name.
    pub keys: BTreeMap<String, v1::Key>,
    pub grants: TenantGrants,
}

impl ClusterState {
    /// Fetches the state of the `wanted` tenants. If `wanted` is None, fetches all tenants that the caller may read.
    pub async fn fetch(
        client: &Client,
        caller: &OwnRights,
        wanted: Option<BTreeSet<String>>,
    ) -> Result<ClusterState, Failure> {
        check_caller_may_read(caller, wanted.as_ref())?;
        let mut state = ClusterState { rules: fetch_cluster_rules(client).await?, ..ClusterState::default() };

        let own_tenants = (!caller.may_read_cluster()).then(|| caller.administered_tenants());
        for (grantee, found) in list_grants(client, own_tenants.as_ref(), "").await?.0 {
            for right in found.rights {
                let grants = state.grants_by_tenant.entry(right.tenant().unwrap_or_default().to_owned()).or_default();
                grants.entry(grantee.clone()).or_default().insert(right);
            }
        }

        if own_tenants.is_none() {
            for tenant in list_all_tenants(client).await? {
                state.grants_by_tenant.entry(tenant).or_default();
            }
            let (credentials, _) = credential::fetch_all(client).await?;
            state.subjects = Some(credentials.into_iter().filter(|one| one.subject.is_some()).collect());
            state.issuers = client.list_issuers().await?.issuers;
        }

        let wanted = wanted.unwrap_or_else(|| state.grants_by_tenant.keys().cloned().collect());
        let fetches = wanted.into_iter().map(async |name| {
            let grants = state.grants_by_tenant.get(&name).cloned().unwrap_or_default();
            fetch_tenant(client, &name, grants).await.map(|tenant| (name, tenant))
        });
        let tenants = stream::iter(fetches).buffer_unordered(TENANTS_AT_ONCE).try_collect().await?;
        Ok(ClusterState { tenants, ..state })
    }

    /// Returns the unexpired JWT subjects that belong to `tenant`. A subject belongs to it if the subject's identity has one of
    /// `grants`, or if `tenant` is the subject's default tenant for the AWS API.
    pub fn list_subjects(&self, tenant: &str, grants: &TenantGrants) -> Vec<&v1::Credential> {
        let patterns = Vec::from_iter(grants.keys().filter(|grantee| grantee.ends_with('*')));
        let has_grant = |identity: &str| {
            grants.contains_key(identity) || patterns.iter().any(|pattern| resource_covers(pattern, identity))
        };

        let all = self.subjects.iter().flatten();
        all.filter(|one| (one.tenant == tenant || has_grant(&one.identity)) && !credential::has_expired(one)).collect()
    }
}

/// Fails if the caller is not allowed to read the wanted tenants. This is checked in advance, because a denied call would leave a
/// refusal in the audit log.
fn check_caller_may_read(caller: &OwnRights, wanted: Option<&BTreeSet<String>>) -> Result<(), Failure> {
    if !caller.has_grant_calls() {
        return Err(Failure::new("this command needs feature level 7, which the cluster has not reached")
            .with_next_step("finish the upgrade; `claviger operator status` shows the level"));
    }

    let administered = caller.administered_tenants();
    let scope = match wanted.and_then(|wanted| wanted.difference(&administered).next()) {
        _ if caller.may_read_cluster() => return Ok(()),
        Some(tenant) => format!("the tenant {tenant}"),
        None if administered.is_empty() => "any tenant".to_owned(),
        None => return Ok(()),
    };

    let needs = "that needs the role `administrator` or `auditor`, or the right `administer` for the tenant";
    Err(Failure::new(format!("you may not read {scope}: {needs}"))
        .with_reason("denied")
        .with_next_step("use another certificate, or select your own tenant with --tenant"))
}

async fn fetch_tenant(client: &Client, name: &str, grants: TenantGrants) -> Result<TenantState, Failure> {
    let policy = client.get_tenant(&format!("tenants/{name}")).await?.tenant.unwrap_or_default();
    let list = TenantKeys::fetch_without_aliases(client, name).await?;
    if let Some(problem) = describe_unreadable(name, list.unreadable, "key") {
        warn(&format!("{problem}; see the node's log"));
    }

    let keys = list.keys.into_iter().map(|key| (key.name.rsplit('/').next().unwrap_or_default().to_owned(), key));
    Ok(TenantState { policy, keys: keys.collect(), grants })
}
