//! Reads rights from the cluster. Uses only calls that the caller is allowed to make and that the nodes support.
//!
//! In this module, `tenants` set to None means the whole cluster. Only cluster administrators and auditors may read the whole cluster.

use crate::failure::Failure;
use crate::rights::{GranteeRights, Right, filter_rights, tenants_of};
use crate::settings::CliSettings;
use claviger_client::{Client, Error, v1};
use claviger_core::spiffe::Grantee;
use std::collections::{BTreeMap, BTreeSet};

/// Roles or grantees per page of a list.
const PAGE_SIZE: u32 = 256;

/// The caller's own rights, as the cluster reports them. Commands check these rights before other calls, because every denied call leaves
/// a refusal in the audit log.
pub struct OwnRights {
    /// None below feature level 7, where the `GetCaller` call is not available.
    answer: Option<v1::GetCallerResponse>,
}

impl OwnRights {
    pub async fn fetch(client: &Client) -> Result<OwnRights, Error> {
        match client.caller().await {
            Ok(answer) => Ok(OwnRights { answer: Some(answer) }),
            // The request has no fields, so a refusal can only mean that the node's release or the feature level is too old.
            Err(Error::Refused { .. }) => Ok(OwnRights { answer: None }),
            Err(error) => Err(error),
        }
    }

    /// Returns true if the cluster supports the calls for grants, which need feature level 7.
    pub fn has_grant_calls(&self) -> bool {
        self.answer.is_some()
    }

    /// Returns true if the caller may change roles. Below feature level 7 the caller's roles are unknown, so this always returns true.
    pub fn may_change_roles(&self) -> bool {
        self.may_have_role(v1::RoleKind::Administrator)
    }

    /// Returns true if the caller may read the whole cluster. Always returns true below feature level 7.
    pub fn may_read_cluster(&self) -> bool {
        self.may_change_roles() || self.may_have_role(v1::RoleKind::Auditor)
    }

    /// Returns true if the caller has a role that may list slots and shares. Always returns true below feature level 7.
    pub fn has_cluster_role(&self) -> bool {
        self.may_read_cluster() || self.is_custodian() || self.may_have_role(v1::RoleKind::Operator)
    }

    /// Always returns false below feature level 7, where the caller's roles are unknown.
    pub fn is_custodian(&self) -> bool {
        self.answer.is_some() && self.may_have_role(v1::RoleKind::Custodian)
    }

    fn may_have_role(&self, kind: v1::RoleKind) -> bool {
        self.answer.as_ref().is_none_or(|answer| answer.kinds.contains(&kind.into()))
    }

    /// Returns the caller's own rights and the rights of the patterns that cover it. Returns None below feature level 7.
    pub fn with_patterns(&self) -> Option<RightsWithPatterns> {
        self.answer.as_ref().map(RightsWithPatterns::of_caller)
    }

    pub fn administered_tenants(&self) -> BTreeSet<String> {
        let own = self.with_patterns().map(|found| found.own.rights).unwrap_or_default();
        tenants_of(&filter_rights(&own, Right::is_administer))
    }

    pub fn may_list_aliases(&self, tenant: &str) -> bool {
        let Some(found) = self.with_patterns() else { return false };
        let keys = format!("tenants/{tenant}/keys/");
        let mut resources = found.iter().flat_map(|holder| &holder.rights).filter_map(Right::resource);
        self.may_read_cluster() || resources.any(|resource| resource.starts_with(&keys))
    }

    /// True for a tenant administrator who is not an auditor.
    pub fn reads_only_own_tenants(&self) -> bool {
        !self.may_read_cluster() && !self.administered_tenants().is_empty()
    }

    /// Returns the tenants to list, or None for the whole cluster. It also returns None if the caller has no right to read any tenant. The
    /// node then denies the call, and its error names the missing right.
    pub fn tenants_to_read(&self, settings: &CliSettings) -> Result<Option<BTreeSet<String>>, Failure> {
        self.choose_tenants(settings, self.may_read_cluster())
    }

    /// The tenants in which `role set` and `role delete` replace rights.
    pub fn tenants_to_replace(&self, settings: &CliSettings) -> Result<Option<BTreeSet<String>>, Failure> {
        self.choose_tenants(settings, self.may_change_roles())
    }

    /// If the caller may see all tenants, only `--tenant` narrows the choice. A tenant from an environment variable or the configuration
    /// file is ignored, because the user may have set it only to shorten key names.
    fn choose_tenants(&self, settings: &CliSettings, may_all: bool) -> Result<Option<BTreeSet<String>>, Failure> {
        let administered = self.administered_tenants();
        Ok(match settings.tenant_option() {
            Some(typed) => self.has_grant_calls().then(|| [typed.to_string()].into()),
            None if may_all || administered.is_empty() => None,
            None => Some(settings.configured_tenant()?.map_or(administered, |one| [one.to_string()].into())),
        })
    }
}

/// The rights of one grantee, and those of the patterns that cover it.
#[derive(Default)]
pub struct RightsWithPatterns {
    pub own: GranteeRights,
    pub patterns: Vec<GranteeRights>,
    /// The cluster's revision in the first response from which these rights were read.
    pub revision: u64,
}

impl RightsWithPatterns {
    pub fn of_caller(answer: &v1::GetCallerResponse) -> Self {
        let all = answer.grantees.iter().map(GranteeRights::from_grants).collect();
        let mut found = RightsWithPatterns::split(&answer.identity, all, answer.revision);
        found.own.rights.extend(answer.kinds().map(Right::Role));
        found
    }

    fn split(grantee: &str, all: Vec<GranteeRights>, revision: u64) -> Self {
        let (mut own, patterns): (Vec<_>, Vec<_>) = all.into_iter().partition(|one| one.grantee == grantee);
        RightsWithPatterns {
            own: own.pop().unwrap_or_else(|| GranteeRights::without_rights(grantee)),
            patterns,
            revision,
        }
    }

    pub async fn fetch(
        client: &Client,
        caller: &OwnRights,
        tenants: Option<&BTreeSet<String>>,
        grantee: &Grantee,
    ) -> Result<Self, Failure> {
        let uri = grantee.to_string();
        if !caller.has_grant_calls() {
            let own = fetch_role_or_empty(client, &uri).await?;
            return Ok(RightsWithPatterns { own, patterns: Vec::new(), revision: client.revision() });
        }

        let (all, revision) = list_grants(client, tenants, &uri).await?;
        let mut found = RightsWithPatterns::split(&uri, all.into_values().collect(), revision);

        let role = match tenants {
            None if found.own.rights.iter().any(Right::fits_in_role_message) => {
                fetch_role_or_empty(client, &uri).await?
            }
            None if grantee.as_identity().is_some() => find_holder_of_cluster_role(client, &uri).await?,
            None | Some(_) => return Ok(found),
        };
        found.own = join_role_and_grants(role, &found.own);
        Ok(found)
    }

    pub fn iter(&self) -> impl Iterator<Item = &GranteeRights> {
        [&self.own].into_iter().chain(&self.patterns)
    }
}

/// Returns all grantees in sorted order, and the revision of the last page. Below feature level 7, this always reads all tenants.
pub async fn list_grantees(
    client: &Client,
    caller: &OwnRights,
    tenants: Option<&BTreeSet<String>>,
) -> Result<(Vec<GranteeRights>, u64), Failure> {
    let (mut all, revision) = list_grantees_in_stored_order(client, caller, tenants).await?;
    all.sort_unstable_by(|a, b| a.grantee.cmp(&b.grantee));
    Ok((all, revision))
}

/// Like [`list_grantees`], but in the order of `ListRoles`. Grantees that `ListRoles` omits come last.
pub async fn list_grantees_in_stored_order(
    client: &Client,
    caller: &OwnRights,
    tenants: Option<&BTreeSet<String>>,
) -> Result<(Vec<GranteeRights>, u64), Failure> {
    if tenants.is_some() && caller.has_grant_calls() {
        return list_grants(client, tenants, "").await.map(|(all, revision)| (all.into_values().collect(), revision));
    }

    let roles = list_roles_until(client, |_| false).await?;
    let mut grants = if caller.has_grant_calls() { list_grants(client, None, "").await?.0 } else { BTreeMap::new() };

    let join = |role: GranteeRights| match grants.remove(&role.grantee) {
        Some(grants) => join_role_and_grants(role, &grants),
        None => role,
    };
    let mut all: Vec<GranteeRights> = roles.into_iter().map(join).collect();
    all.extend(grants.values().map(|one| join_role_and_grants(GranteeRights::without_rights(&one.grantee), one)));
    all.retain(|one| !one.rights.is_empty());
    Ok((all, client.revision()))
}

/// Adds to `role` the rights from `grants` that a role message cannot hold. All other rights come only from `role`, so that they are
/// consistent with the revision of `role`.
fn join_role_and_grants(mut role: GranteeRights, grants: &GranteeRights) -> GranteeRights {
    role.rights.extend(filter_rights(&grants.rights, |right| !right.fits_in_role_message()));
    role
}

/// Returns the rights by grantee, and the revision of the last page. If `grantee` is empty, all grantees are listed.
pub async fn list_grants(
    client: &Client,
    tenants: Option<&BTreeSet<String>>,
    grantee: &str,
) -> Result<(BTreeMap<String, GranteeRights>, u64), Failure> {
    let mut all = BTreeMap::new();
    let mut revision = 0;

    for tenant in tenants.cloned().unwrap_or_else(|| [String::new()].into()) {
        let mut request =
            v1::ListGrantsRequest { tenant, grantee: grantee.into(), page_size: PAGE_SIZE, ..Default::default() };
        loop {
            let page = client.list_grants(request.clone()).await?;
            for one in page.grantees.iter().map(GranteeRights::from_grants) {
                let entry =
                    all.entry(one.grantee.clone()).or_insert_with(|| GranteeRights::without_rights(&one.grantee));
                entry.rights.extend(one.rights);
            }

            request.page_token = page.next_page_token;
            revision = page.revision;
            if request.page_token.is_empty() {
                break;
            }
        }
    }
    Ok((all, revision))
}

/// Reads pages until the end, or until `is_enough` is true for the last role of a page.
async fn list_roles_until(
    client: &Client,
    is_enough: fn(&GranteeRights) -> bool,
) -> Result<Vec<GranteeRights>, Failure> {
    let mut request = v1::ListRolesRequest { page_size: PAGE_SIZE, page_token: Default::default() };
    let mut roles = Vec::new();
    loop {
        let page = client.list_roles(request.clone()).await?;
        roles.extend(page.roles.into_iter().map(GranteeRights::from_role));
        if page.next_page_token.is_empty() || roles.last().is_some_and(is_enough) {
            return Ok(roles);
        }
        request.page_token = page.next_page_token;
    }
}

/// Finds the identity with `ListRoles`, which lists the holders of cluster roles first. `GetRole` is avoided, because it would leave a
/// refusal in the audit log for every new identity.
async fn find_holder_of_cluster_role(client: &Client, uri: &str) -> Result<GranteeRights, Failure> {
    let roles = list_roles_until(client, |role| role.rights.iter().all(|right| right.resource().is_some())).await?;
    Ok(roles.into_iter().find(|role| role.grantee == uri).unwrap_or_else(|| GranteeRights::without_rights(uri)))
}

pub async fn fetch_role_or_empty(client: &Client, uri: &str) -> Result<GranteeRights, Error> {
    match client.get_role(uri).await {
        Ok(answer) => Ok(GranteeRights::from_role(answer.role.unwrap_or_default())),
        Err(Error::Refused { reason, .. }) if reason == "not_found" => Ok(GranteeRights::without_rights(uri)),
        Err(error) => Err(error),
    }
}

/// The denied certificates, oldest first, and the revision.
pub async fn fetch_denied_certificates(client: &Client) -> Result<(Vec<v1::DeniedCertificate>, u64), Failure> {
    let v1::ListDeniedCertificatesResponse { key_hashes, revision, mut certificates } =
        client.denied_certificates().await?;

    // Nodes of 0.2.0 send only the hashes.
    if certificates.is_empty() {
        certificates
            .extend(key_hashes.into_iter().map(|key_hash| v1::DeniedCertificate { key_hash, ..Default::default() }));
    }
    certificates.sort_by_key(|one| one.deny_time.map(|at| (at.seconds, at.nanos)));
    Ok((certificates, revision))
}
