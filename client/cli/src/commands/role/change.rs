//! `claviger role grant`, `revoke`, `set` and `delete`: each reads a grantee's rights, changes them, and says what has changed.

use super::plan::{CallChoice, RightsCall, plan_calls};
use super::{describe_tenants, no_rights_error};
use crate::commands::credential::warn_of_remaining_credentials;
use crate::commands::key::{TenantAliases, warn_about_missing_keys};
use crate::display::shell_quote;
use crate::failure::Failure;
use crate::output::{CommandReport, format_table, warn};
use crate::revocation;
use crate::rights::read::{OwnRights, RightsWithPatterns};
use crate::rights::{GranteeRights, Right, RightSet, filter_rights, format_rights, tenants_of, to_proto_grants};
use crate::settings::CliSettings;
use crate::tenant_typo;
use claviger_client::{Client, Error, v1};
use claviger_core::policy::{GrantUse, Operation};
use claviger_core::spiffe::Grantee;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const ADMINISTRATOR: Right = Right::Role(v1::RoleKind::Administrator);

pub async fn grant_rights(
    grantee: &Grantee,
    given: &RightSet,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    check_grantee_can_hold(grantee, given)?;
    let client = settings.new_client()?;
    let caller = OwnRights::fetch(&client).await?;
    if is_appointment(&caller, given) {
        return appoint_administrator(&client, grantee).await;
    }

    let change = RightsChange::begin_for_single_rights(client, &caller, grantee, given, Operation::AddGrants).await?;
    let has = &change.before.own.rights;
    // An identity that becomes an administrator loses `administer` and `reencrypt`.
    let kept = filter_rights(has, |right| right.fits_in_role_message() || !given.contains(&ADMINISTRATOR));
    let wanted = &kept | given;
    check_grantee_can_hold(grantee, &wanted)?;
    change.commit(&wanted).await
}

fn is_appointment(caller: &OwnRights, rights: &RightSet) -> bool {
    caller.is_custodian() && !caller.may_change_roles() && rights.iter().eq([&ADMINISTRATOR])
}

/// Lets a custodian appoint an administrator. Custodians cannot read roles, so the request names only the new role, and the node adds
/// that role to the identity's existing roles.
async fn appoint_administrator(client: &Client, grantee: &Grantee) -> Result<CommandReport, Failure> {
    let rights =
        GranteeRights { rights: [ADMINISTRATOR].into(), ..GranteeRights::without_rights(&grantee.to_string()) };
    let revision = client.set_role(rights.to_role()).await?.revision;

    let json = json!({ "revision": revision, "added": [ADMINISTRATOR.to_string()], "removed": [] });
    Ok(CommandReport::new(json, format!("the custodians have made {grantee} an administrator")))
}

pub async fn revoke_rights(
    grantee: &Grantee,
    taken: &RightSet,
    drop_custodian: bool,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    let caller = OwnRights::fetch(&client).await?;
    let change =
        RightsChange::begin_for_single_rights(client, &caller, grantee, taken, Operation::RemoveGrants).await?;

    let has = &change.before.own.rights;
    if let Some(right) = taken.difference(has).next() {
        change.refuse_aliases(&(taken - has)).await?;
        return Err(change.missing_right_error(right));
    }
    change.check_share_holder_stays_custodian(taken, drop_custodian).await?;
    change.commit(&(has - taken)).await
}

/// Replaces all rights of a grantee. If the caller or `--tenant` is limited to some tenants, replaces only the rights in those
/// tenants.
pub async fn replace_rights(
    grantee: &Grantee,
    wanted: &RightSet,
    drop_custodian: bool,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    check_grantee_can_hold(grantee, wanted)?;
    let (client, caller, tenants) = connect_to_replace(grantee, wanted, settings).await?;
    if is_appointment(&caller, wanted) {
        return appoint_administrator(&client, grantee).await;
    }

    if let Some(tenants) = &tenants
        && let Some(right) = wanted.iter().find(|right| right.tenant().is_none_or(|tenant| !tenants.contains(tenant)))
    {
        let place = describe_tenants(Some(tenants));
        return Err(Failure::new(format!("this command replaces only the rights{place}, and cannot give: {right}"))
            .with_next_step(
                "name that right's tenant with --tenant; to give a role, a cluster administrator must run the command \
                 without --tenant",
            ));
    }

    let choice = if tenants.is_some() { CallChoice::OnlyGrants } else { CallChoice::PreferRole };
    let change = RightsChange::begin(client, &caller, grantee, tenants, choice, Operation::AddGrants).await?;
    change.check_share_holder_stays_custodian(&(&change.before.own.rights - wanted), drop_custodian).await?;
    RightsChange { replaces_all: true, ..change }.commit(wanted).await
}

/// Removes the grantee's rights. Works like [`replace_rights`] with an empty set of rights.
pub async fn delete_rights(grantee: &Grantee, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (client, caller, tenants) = connect_to_replace(grantee, &RightSet::new(), settings).await?;
    if tenants.is_none() && grantee.as_identity().is_some() {
        let revision = client.delete_role(&grantee.to_string()).await?.revision;
        if caller.has_grant_calls() {
            warn_of_remaining_credentials(&client, grantee).await;
        }

        let json = json!({ "revision": revision, "still_granted": [] });
        let report = CommandReport::new(json, format!("{grantee} has no rights now"));
        return Ok(revocation::await_all_nodes(&client, report).await);
    }

    let change =
        RightsChange::begin(client, &caller, grantee, tenants, CallChoice::OnlyGrants, Operation::RemoveGrants).await?;
    let RightsWithPatterns { own, patterns, .. } = &change.before;
    let of_its_own = if patterns.is_empty() { "" } else { " of its own" };
    let place = format!("{of_its_own}{}", describe_tenants(change.tenants.as_ref()));

    let revision = match change.tenants {
        _ if own.rights.is_empty() => None,
        None => Some(change.client.delete_role(&own.grantee).await?.revision),
        Some(_) => Some(change.make_calls(&RightSet::new()).await?),
    };
    if revision.is_some() && change.tenants.is_none() {
        warn_of_remaining_credentials(&change.client, grantee).await;
    }

    // The user expects that no right is left, so warn about every right that a pattern still grants.
    let of_patterns = patterns.iter().flat_map(|pattern| pattern.rights.iter().cloned()).collect();
    let still_granted =
        warn_about_remaining_rights(&GranteeRights::without_rights(&own.grantee), patterns, &of_patterns);

    let revision = revision.ok_or_else(|| no_rights_error(grantee, &place))?;
    let json = json!({ "revision": revision, "still_granted": still_granted });
    let report = CommandReport::new(json, format!("{grantee} has no rights{place} now"));
    Ok(revocation::await_all_nodes(&change.client, report).await)
}

async fn connect_to_replace(
    grantee: &Grantee,
    wanted: &RightSet,
    settings: &CliSettings,
) -> Result<(Client, OwnRights, Option<BTreeSet<String>>), Failure> {
    let client = settings.new_client()?;
    let caller = OwnRights::fetch(&client).await?;
    check_feature_level(&caller, grantee, wanted)?;
    if settings.tenant_option().is_some() && !caller.has_grant_calls() {
        return Err(needs_upgrade_error("replacing the rights in one tenant (--tenant)"));
    }

    let tenants = caller.tenants_to_replace(settings)?;
    Ok((client, caller, tenants))
}

/// Fails if the grantee cannot hold `rights`. A node would refuse them too, but by then an earlier call of the same command may already
/// have changed something.
fn check_grantee_can_hold(grantee: &Grantee, rights: &RightSet) -> Result<(), Failure> {
    let is_for_people = |right: &&Right| right.resource().is_none() || right.is_administer();
    if let Some(right) = rights.iter().find(is_for_people).filter(|_| grantee.as_identity().is_none()) {
        let message = format!(
            "workloads and patterns hold only rights to keys and objects, so they cannot have this right: {right}"
        );
        return Err(Failure::new(message)
            .with_reason("bad_request")
            .with_next_step("give it to a name of the form spiffe://DOMAIN/claviger/KIND/NAME"));
    }

    if rights.contains(&ADMINISTRATOR) && !rights.iter().all(Right::fits_in_role_message) {
        return Err(Failure::new("an administrator of the cluster cannot also have `administer` or `reencrypt`")
            .with_reason("roles_exclude"));
    }

    let administered = tenants_of(&filter_rights(rights, Right::is_administer));
    let is_excluded = |right: &&Right| {
        !matches!(right, Right::Key(GrantUse::Administer | GrantUse::Manage, _))
            && right.tenant().is_some_and(|tenant| administered.contains(tenant))
    };
    if let Some(right) = rights.iter().find(is_excluded) {
        return Err(Failure::new(format!("an administrator of a tenant cannot also have the right {right}"))
            .with_reason("bad_request")
            .with_next_step("give that right to another identity"));
    }
    Ok(())
}

/// Fails if the grantee or a right needs a higher feature level. A node of an older release would only report a malformed name.
pub fn check_feature_level(caller: &OwnRights, grantee: &Grantee, rights: &RightSet) -> Result<(), Failure> {
    let is_prefix = |resource: &str| resource.ends_with('*') && !resource.ends_with("/*");
    let is_new = |right: &&Right| !right.fits_in_role_message() || right.resource().is_some_and(is_prefix);
    match rights.iter().find(is_new) {
        _ if caller.has_grant_calls() => Ok(()),
        _ if grantee.as_identity().is_none() => Err(needs_upgrade_error("a right for a workload or a pattern")),
        Some(right) => Err(needs_upgrade_error(&format!("the right {right}"))),
        None => Ok(()),
    }
}

fn needs_upgrade_error(what: &str) -> Failure {
    Failure::new(format!("{what} needs feature level 7, which this cluster has not reached"))
        .with_reason("bad_request")
        .with_next_step("`claviger operator status` says what the level waits for")
}

/// A pending change to one grantee's rights. It holds the rights that were read before the change.
struct RightsChange {
    client: Client,
    before: RightsWithPatterns,
    /// The tenants whose rights were read. None means all tenants and the cluster roles.
    tenants: Option<BTreeSet<String>>,
    choice: CallChoice,
    /// True if the wanted rights do not depend on the rights that were read, so a concurrent change does not matter.
    replaces_all: bool,
    /// Whether to warn about tenant names that may be typos. False for a tenant administrator, who would be denied after such a typo.
    checks_tenant_names: bool,
}

impl RightsChange {
    async fn begin_for_single_rights(
        client: Client,
        caller: &OwnRights,
        grantee: &Grantee,
        rights: &RightSet,
        grant_call: Operation,
    ) -> Result<RightsChange, Failure> {
        check_feature_level(caller, grantee, rights)?;

        let reads_all = caller.may_change_roles() || rights.iter().any(|right| right.tenant().is_none());
        let tenants = if reads_all { None } else { Some(tenants_of(rights)) };
        let choice = if !reads_all {
            CallChoice::OnlyGrants
        } else if caller.has_grant_calls() {
            CallChoice::Fewest
        } else {
            CallChoice::PreferRole
        };
        RightsChange::begin(client, caller, grantee, tenants, choice, grant_call).await
    }

    /// Reads the grantee's current rights. If the caller is not allowed to read the rights in `tenants`, the error says that `grant_call`
    /// was denied.
    async fn begin(
        client: Client,
        caller: &OwnRights,
        grantee: &Grantee,
        tenants: Option<BTreeSet<String>>,
        choice: CallChoice,
        grant_call: Operation,
    ) -> Result<RightsChange, Failure> {
        let purpose = if tenants.is_some() { grant_call } else { Operation::SetRole };
        let explain = |failure: Failure| {
            let failure = failure.reword_denial_for_operation(purpose);
            let own = caller.administered_tenants();
            if tenants.is_none() || &*failure.reason != "denied" || own.is_empty() {
                return failure;
            }
            failure.with_next_step(format!(
                "these rights are{}, but you administer the rights{}; --tenant or CLAVIGER_TENANT names the tenant",
                describe_tenants(tenants.as_ref()),
                describe_tenants(Some(&own))
            ))
        };
        let before = RightsWithPatterns::fetch(&client, caller, tenants.as_ref(), grantee).await.map_err(explain)?;

        Ok(RightsChange {
            client,
            before,
            tenants,
            choice,
            replaces_all: false,
            checks_tenant_names: caller.may_read_cluster(),
        })
    }

    fn missing_right_error(&self, right: &Right) -> Failure {
        let own = &self.before.own;
        let place = describe_tenants(self.tenants.as_ref());
        let next = match find_overlapping(self.before.iter(), &[right.clone()].into()).first() {
            Some((holder, Right::Key(usage, resource))) => format!(
                "{holder} has {} with {resource}, which can be revoked only as a whole: `claviger role revoke {} {}`",
                usage.as_str(),
                shell_quote(holder),
                shell_quote(&format!("{resource}={}", usage.as_str()))
            ),
            _ if own.rights.is_empty() => format!("it has no rights{place}"),
            _ => format!("it has these rights{place}: {}", format_rights(&own.rights)),
        };

        Failure::new(format!("{} does not have this right: {right}; nothing was changed", own.grantee))
            .with_next_step(next)
    }

    /// Refuses to take the custodian's role from the holder of a share, unless `drop_custodian` is true.
    async fn check_share_holder_stays_custodian(&self, taken: &RightSet, drop_custodian: bool) -> Result<(), Failure> {
        if drop_custodian || !taken.contains(&Right::Role(v1::RoleKind::Custodian)) {
            return Ok(());
        }

        let shares = match self.client.shares().await {
            Ok(answer) => answer.shares,
            // The cluster has no custodians, so there are no share holders to protect.
            Err(Error::Refused { .. }) => return Ok(()),
            Err(error) => return Err(error.into()),
        };

        let who = &self.before.own.grantee;
        let Some(share) = shares.iter().find(|share| share.holder == *who) else { return Ok(()) };
        let message = format!("{who} holds share {}, and cannot offer it without the custodian role", share.index);
        Err(Failure::new(message)
            .with_next_step("keep that role (`role set` needs --kind custodian), or add --drop-custodian"))
    }

    /// Refuses rights that name an alias, because such rights have no effect.
    async fn refuse_aliases(&self, rights: &RightSet) -> Result<(), Failure> {
        let single_keys = filter_rights(rights, |right| right.resource().is_some_and(|name| !name.ends_with('*')));
        for tenant in tenants_of(&single_keys) {
            let aliases = TenantAliases::fetch(&self.client, &tenant).await?;
            let prefix = format!("tenants/{tenant}/keys/");
            for name in single_keys.iter().filter_map(|right| right.resource()?.strip_prefix(&prefix)) {
                if let Some(key) = aliases.find_key(name) {
                    let message = format!("{name} is an alias of the key {key}; rights need the key's own name");
                    return Err(Failure::new(message).with_reason("not_found"));
                }
            }
        }
        Ok(())
    }

    async fn commit(&self, wanted: &RightSet) -> Result<CommandReport, Failure> {
        let own = &self.before.own;
        let added = wanted - &own.rights;
        let removed = &own.rights - wanted;
        self.refuse_aliases(&added).await?;

        let revision =
            if self.replaces_all || *wanted != own.rights { self.make_calls(wanted).await? } else { own.revision };
        let after = GranteeRights { rights: wanted.clone(), revision, ..own.clone() };

        warn_about_dangerous_rights(&own.rights, wanted);
        self.warn_about_possible_typos(&added).await;
        // Exclude the added rights from the warning. `role set` may replace a right with a wider or narrower right on purpose.
        let kept = GranteeRights { rights: wanted - &added, ..after.clone() };
        let still_granted = warn_about_remaining_rights(&kept, &self.before.patterns, &removed);

        let words = |rights: &RightSet| rights.iter().map(Right::to_string).collect::<Vec<_>>();
        let json = json!({
            "role": (!wanted.is_empty()).then(|| after.to_json()), "revision": if revision == 0 { self.before.revision } else { revision },
            "added": words(&added), "removed": words(&removed), "still_granted": still_granted,
        });

        let mut text = match (wanted.is_empty(), self.before.patterns.is_empty()) {
            (true, true) => format!("no rights are left{}", describe_tenants(self.tenants.as_ref())),
            (true, false) => format!("no rights of its own are left{}", describe_tenants(self.tenants.as_ref())),
            (false, _) => format_table(&GranteeRights::COLUMNS, &[after.to_row()]),
        };
        text.extend(describe_difference(&own.rights, wanted).iter().map(|line| format!("\n{line}")));

        let report = CommandReport::new(json, text);
        // Wait for all nodes even if a repeated `role set` changed nothing. Otherwise the command's success would wrongly suggest that
        // every node already has the change.
        let may_take_away = self.replaces_all || !removed.is_empty();
        Ok(if may_take_away { revocation::await_all_nodes(&self.client, report).await } else { report })
    }

    /// Returns the revision of the last call.
    async fn make_calls(&self, wanted: &RightSet) -> Result<u64, Failure> {
        let own = &self.before.own;
        let mut has = own.rights.clone();
        let mut revision = own.revision;

        for call in plan_calls(&own.rights, wanted, self.choice) {
            revision = self.make_call(&call).await.inspect_err(|_| {
                for line in describe_difference(&own.rights, &has) {
                    warn(&format!("this change takes several calls, and has already {line}"));
                }
            })?;
            has = call.apply_to(&has);
        }
        Ok(revision)
    }

    async fn make_call(&self, call: &RightsCall) -> Result<u64, Failure> {
        let client = &self.client;
        let own = &self.before.own;
        let grantee = own.grantee.clone();

        let done = match call {
            RightsCall::SetRole(rights) if rights.is_empty() => {
                client.delete_role_if_unchanged(&grantee, own.revision).await.map(|done| done.revision)
            }
            RightsCall::SetRole(rights) => {
                let role =
                    GranteeRights { rights: rights.clone(), ..GranteeRights::without_rights(&grantee) }.to_role();
                let answer = if self.replaces_all {
                    client.set_role(role).await
                } else {
                    client.set_role_if_unchanged(role, own.revision).await
                };
                return check_role_was_saved_whole(rights, answer.map_err(|error| explain_refusal(call, error))?);
            }
            RightsCall::AddGrants(tenant, rights) => {
                let tenant = tenant.clone();
                let grants = to_proto_grants(rights);
                let request = v1::AddGrantsRequest { tenant, grantee, grants, ..Default::default() };
                client.add_grants(request).await.map(|done| done.revision)
            }
            RightsCall::RemoveGrants(tenant, rights) => {
                let tenant = tenant.clone();
                let grants = to_proto_grants(rights);
                let request = v1::RemoveGrantsRequest { tenant, grantee, grants, ..Default::default() };
                client.remove_grants(request).await.map(|done| done.revision)
            }
        };

        done.map_err(|error| explain_refusal(call, error))
    }

    /// Warns about rights to keys and tenants that do not exist. This is not an error, because they can be created later.
    async fn warn_about_possible_typos(&self, added: &RightSet) {
        if let Some(doubt) = describe_unlikely_grantee(&self.before.own.grantee).filter(|_| !added.is_empty()) {
            warn(&doubt);
        }
        for tenant in tenants_of(added) {
            let resources = added.iter().filter(|right| right.tenant() == Some(&tenant)).filter_map(Right::resource);
            warn_about_missing_keys(&self.client, &tenant, resources.filter(|name| !name.ends_with("/*")).collect())
                .await;
            if self.checks_tenant_names {
                tenant_typo::warn_if_tenant_is_empty(&self.client, &format!("tenants/{tenant}")).await;
            }
        }
    }
}

/// In Kubernetes, the path of a pod is `/ns/{namespace}/sa/{account}`.
fn describe_unlikely_grantee(grantee: &str) -> Option<String> {
    match grantee.split('/').skip(3).collect::<Vec<_>>()[..] {
        ["ns", "*"] => Some(format!("{grantee} covers the pods of every namespace, also those of other teams")),
        ["ns", _] => {
            Some(format!("{grantee} is a single workload, not a pod: the pods of that namespace are '{grantee}/*'"))
        }
        _ => None,
    }
}

fn explain_refusal(call: &RightsCall, error: Error) -> Failure {
    match (call, &error) {
        (_, Error::Refused { reason, .. }) if reason == "stale" => {
            Failure::new("these rights were changed by another call at the same moment; this call changed nothing")
                .with_reason("stale")
                .with_next_step("run the command again")
        }
        (RightsCall::AddGrants(_, rights) | RightsCall::RemoveGrants(_, rights), Error::Denied { .. })
            if rights.iter().any(Right::is_administer) =>
        {
            Failure::from(error).with_next_step("only a cluster administrator can grant or revoke `administer`")
        }
        _ => error.into(),
    }
}

/// Returns the revision, or fails if the node did not save all `wanted` rights. A node of release 0.1.0 ignores unknown rights.
fn check_role_was_saved_whole(wanted: &RightSet, answer: v1::SetRoleResponse) -> Result<u64, Failure> {
    let dropped = wanted - &GranteeRights::from_role(answer.role.unwrap_or_default()).rights;
    if dropped.is_empty() {
        return Ok(answer.revision);
    }
    let message =
        format!("the role was saved without rights that the node's release does not know: {}", format_rights(&dropped));
    Err(Failure::new(message).with_next_step("install this release on every node"))
}

/// Returns the lines `added: ...` and `removed: ...`. Omits a line that would list nothing.
fn describe_difference(before: &RightSet, after: &RightSet) -> Vec<String> {
    let both = [("added", after - before), ("removed", before - after)];
    both.iter()
        .filter(|(_, rights)| !rights.is_empty())
        .map(|(what, rights)| format!("{what}: {}", format_rights(rights)))
        .collect()
}

/// Returns each right of `holders` that overlaps a right in `rights`, together with the name of its holder.
fn find_overlapping<'a>(
    holders: impl Iterator<Item = &'a GranteeRights>,
    rights: &RightSet,
) -> Vec<(&'a str, &'a Right)> {
    let all = holders.flat_map(|holder| holder.rights.iter().map(|right| (holder.grantee.as_str(), right)));
    all.filter(|(_, held)| rights.iter().any(|right| right.overlaps(held))).collect()
}

/// Warns about each remaining right that still grants part of `removed`. Returns those rights as JSON.
fn warn_about_remaining_rights(own: &GranteeRights, patterns: &[GranteeRights], removed: &RightSet) -> Vec<Value> {
    let mut json = Vec::new();
    for (holder, right) in find_overlapping([own].into_iter().chain(patterns), removed) {
        let through = if holder == own.grantee { String::new() } else { format!(", through {holder}") };
        warn(&format!("{} still has the right {right}{through}", own.grantee));
        json.push(json!({ "grantee": holder, "right": right.to_string() }));
    }
    json
}

fn warn_about_dangerous_rights(before: &RightSet, after: &RightSet) {
    for right in after.difference(before) {
        match right {
            Right::Key(GrantUse::ExportObjects, all) => warn(&format!(
                "`export` gives out {all} in clear: a copy cannot be disabled, revoked or destroyed from here"
            )),
            Right::Key(GrantUse::DestroyObjects, all) => warn(&format!(
                "`destroy` can destroy any of {all} at once, without approvals; an administrator can restore an object only during \
                 its tenant's waiting period"
            )),
            Right::Key(GrantUse::Manage, keys) => {
                warn(&format!("`manage` can lift the protection of {keys}, and schedule a destruction"))
            }
            Right::Key(GrantUse::Administer, keys) => warn(&format!(
                "`administer` can give any program the use of {keys}, and enable a key that was disabled"
            )),
            Right::Key(..) | Right::Role(_) => {}
        }
    }

    let is_for_objects = |right: &Right| matches!(right, Right::Key(usage, _) if usage.is_for_objects());
    let tenants = |rights| tenants_of(&filter_rights(rights, is_for_objects)).len();
    if tenants(after) > tenants(before).max(1) {
        warn(
            "with objects in several tenants, a KMIP client is refused unless it sends the name of one tenant as its user name",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn namespace_without_a_star_and_star_without_a_namespace_get_a_warning() {
        let doubt = |path: &str| describe_unlikely_grantee(&format!("spiffe://example.org{path}")).unwrap_or_default();
        assert!(
            doubt("/ns/shop").ends_with("'spiffe://example.org/ns/shop/*'")
                && doubt("/ns/*").contains("every namespace")
        );
        assert_eq!(doubt("/ns/shop/*") + &doubt("/ns/shop/sa/api") + &doubt("/claviger/service/ns"), "");
    }
}
