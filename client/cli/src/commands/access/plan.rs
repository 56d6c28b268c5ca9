//! Compares the files with the cluster, and lists the changes that make the cluster match.

use super::cluster_state::{ClusterState, TenantState};
use super::export::{format_grants, list_policy_settings};
use super::file::{AccessFile, PolicyEntry};
use super::grant_plan::plan_grants;
use super::key_plan::{is_listable, plan_key};
use super::step::{Change, GranteeChange, Step};
use crate::commands::credential::{describe_subject, has_expired, risks};
use crate::key_rules;
use crate::period::{self, PeriodSetting};
use crate::rights::{Right, resource_covers};
use claviger_client::v1;
use claviger_core::keys::rules::{KeyRules, KeyRulesChange};
use std::collections::BTreeSet;
use std::path::Path;

#[derive(Default)]
pub struct AccessPlan {
    /// The steps, in the order in which `apply` runs them.
    pub steps: Vec<Step>,
    pub unlisted: Vec<Unlisted>,
    pub warnings: Vec<String>,
    /// True if the caller is not allowed to list the cluster's subjects.
    pub has_unread_subjects: bool,
}

/// Something that exists in the cluster, but is not listed in any file. `apply` leaves it unchanged.
pub struct Unlisted {
    /// `tenant`, `setting`, `key` or `subject`.
    pub kind: &'static str,
    /// The tenant that the item belongs to. Empty if the item is itself a tenant.
    pub tenant: String,
    pub name: String,
}

impl AccessPlan {
    pub fn build(files: &[AccessFile], state: &ClusterState) -> AccessPlan {
        let mut plan = AccessPlan::default();
        let empty = TenantState::default();

        for file in files {
            let tenant = state.tenants.get(&file.tenant).unwrap_or(&empty);
            let own_rules = plan.add_policy(file, &tenant.policy, state.rules);
            plan.add_keys(file, tenant, state.rules.combine(own_rules));
            plan.add_subjects(file, state);
            plan.add_unlisted_subjects(file, files, state);
            plan.add_grants(file, tenant);
        }
        plan
    }

    /// Adds to the plan the tenants that have no file in `directory`. The directory is expected to have a file for every tenant.
    /// Without this check, a tenant whose file was deleted would keep its grants, and no one would notice.
    pub fn add_unlisted_tenants(&mut self, state: &ClusterState, directory: Option<&Path>) {
        for (name, grants) in state.grants_by_tenant.iter().filter(|(name, _)| !state.tenants.contains_key(*name)) {
            self.unlisted.push(Unlisted { kind: "tenant", tenant: String::new(), name: name.clone() });

            if let Some((directory, grantee)) = directory.zip(grants.keys().next()) {
                let description = format!(
                    "no file describes this tenant, but it has administrators or grants, such as {grantee}; export its file, or \
                     remove its rights with a file that lists no administrators and no grants"
                );
                let location = directory.display().to_string();
                self.steps.push(Step { tenant: name.clone(), location, description, change: Change::Conflict });
            }
        }
    }

    fn add_step(&mut self, file: &AccessFile, location: String, change: Change, description: String) {
        self.steps.push(Step { tenant: file.tenant.clone(), location, description, change });
    }

    fn add_unlisted(&mut self, file: &AccessFile, kind: &'static str, name: String) {
        self.unlisted.push(Unlisted { kind, tenant: file.tenant.clone(), name });
    }

    /// Adds the steps that change the tenant's policy. Returns the key rules that the tenant itself will have after these steps.
    fn add_policy(&mut self, file: &AccessFile, current: &v1::Tenant, cluster_rules: KeyRules) -> KeyRules {
        let empty = PolicyEntry::default();
        let wanted = file.policy.as_ref().map_or(&empty, |policy| policy.get_ref());
        let location = file.policy.as_ref().map_or_else(|| file.start(), |policy| file.locate(policy.span().start));

        let old_rules = key_rules::from_proto(current.key_rules.as_ref());
        let rules = keep_differences(wanted.rules(), old_rules);
        if let Err(rule) = old_rules.with_change(&rules).check_not_looser_than_cluster(old_rules, cluster_rules) {
            self.add_step(
                file,
                location.clone(),
                Change::Conflict,
                format!("the policy is looser than the cluster's: {rule}"),
            );
        } else if rules != KeyRulesChange::default() {
            let description = format!("set {}", key_rules::describe_change(&rules));
            self.add_step(file, location.clone(), Change::SetRules(rules), description);
        }

        let changed =
            |wanted: Option<PeriodSetting>, old| wanted.map(|new| new.ms).filter(|ms| *ms != period::to_ms(old));
        let rotate_every = changed(wanted.rotate_every, current.rotation_period);
        let destroy_after = changed(wanted.destroy_after, current.destroy_scheduled_duration);
        let keys_max = wanted.max_keys.filter(|most| *most != current.keys_max);
        let settings = [
            rotate_every.map(|ms| format!("rotate_every = {}", period::to_toml(ms))),
            destroy_after.map(|ms| format!("destroy_after = {}", period::to_toml(ms))),
            keys_max.map(|most| format!("max_keys = {most}")),
        ];
        let settings = Vec::from_iter(settings.into_iter().flatten());
        if !settings.is_empty() {
            let request = v1::UpdateTenantRequest {
                name: format!("tenants/{}", file.tenant),
                rotation_period: rotate_every.map(period::from_ms),
                destroy_scheduled_duration: destroy_after.map(period::from_ms),
                keys_max,
                ..Default::default()
            };
            self.add_step(
                file,
                location.clone(),
                Change::UpdateTenant(request),
                format!("set {}", settings.join(", ")),
            );
        }

        if let Some(most) = wanted.max_objects.filter(|most| *most != current.objects_max) {
            self.add_step(file, location, Change::SetObjectQuota(most), format!("set max_objects = {most}"));
        }

        for (name, _) in list_policy_settings(current).into_iter().filter(|(name, _)| !wanted.has_setting(name)) {
            self.add_unlisted(file, "setting", name.to_owned());
        }
        old_rules.with_change(&rules)
    }

    fn add_keys(&mut self, file: &AccessFile, tenant: &TenantState, rules: KeyRules) {
        for (name, entry) in &file.keys {
            let full_name = format!("tenants/{}/keys/{name}", file.tenant);
            let changes = plan_key(&full_name, &entry.value, tenant.keys.get(name), rules)
                .unwrap_or_else(|problem| vec![(Change::Conflict, format!("the key {name}: {problem}"))]);

            for (change, description) in changes {
                self.add_step(file, file.locate(entry.offset), change, description);
            }
        }

        for (name, _) in tenant.keys.iter().filter(|(name, key)| is_listable(key) && !file.keys.contains_key(*name)) {
            self.add_unlisted(file, "key", name.clone());
        }
    }

    fn add_subjects(&mut self, file: &AccessFile, state: &ClusterState) {
        let Some(existing) = &state.subjects else {
            self.has_unread_subjects = true;
            if !file.subjects.is_empty() {
                let reason = "only cluster administrators and auditors can list them";
                self.warnings.push(format!("{}: the JWT subjects were not compared, because {reason}", file.start()));
            }
            return;
        };

        for entry in &file.subjects {
            let location = file.locate(entry.offset);
            let subject = entry.value.subject.clone().unwrap_or_default();
            let text = describe_subject(&subject);
            let issuer = state.issuers.iter().find(|issuer| issuer.name == subject.issuer);

            let found = existing.iter().find(|one| one.subject.as_ref() == Some(&subject));
            let problem = match found {
                Some(found) => find_subject_conflict(found, &entry.value),
                None if issuer.is_none() => {
                    Some("there is no such issuer; create it with `claviger issuer set`".into())
                }
                None => {
                    self.warnings.extend(
                        risks::check_subject(&subject, issuer).iter().map(|risk| format!("{location}: {risk}")),
                    );
                    self.add_new_subject(file, location.clone(), &entry.value, state);
                    None
                }
            };
            if let Some(problem) = problem {
                let moved = found.filter(|found| found.identity != entry.value.identity && !has_expired(found));
                let change = moved.map_or(Change::Conflict, |found| Change::MovedSubject(found.identity.clone()));
                self.add_step(file, location, change, format!("the subject ({text}): {problem}"));
            }
        }
    }

    /// Adds the subjects that exist in the cluster but are not listed in `file`. If no file lists a subject and its identity keeps a
    /// right, the subject is reported as a conflict. A person must resolve the conflict, because `apply` never deletes a credential.
    fn add_unlisted_subjects(&mut self, file: &AccessFile, all_files: &[AccessFile], state: &ClusterState) {
        let lists = |file: &AccessFile, credential: &v1::Credential| {
            file.subjects.iter().any(|entry| entry.value.subject == credential.subject)
        };

        // Include the current grants, so that the plan also lists the subjects of identities that are about to lose their rights.
        let current = state.tenants.get(&file.tenant).map(|tenant| tenant.grants.clone()).unwrap_or_default();
        let grants = current.into_iter().chain(file.grants.clone()).collect();

        for credential in state.list_subjects(&file.tenant, &grants).into_iter().filter(|one| !lists(file, one)) {
            let v1::Credential { id, identity, .. } = credential;
            self.add_unlisted(file, "subject", format!("{id} for {identity}"));

            let keeps_right =
                file.grants.iter().any(|(grantee, rights)| !rights.is_empty() && resource_covers(grantee, identity));
            // A subject that expires is not a difference, because a file cannot describe such a subject.
            let is_permanent = credential.expire_time.is_none();
            if keeps_right && is_permanent && !all_files.iter().any(|other| lists(other, credential)) {
                let subject = describe_subject(&credential.subject.clone().unwrap_or_default());
                let description = format!(
                    "the subject ({subject}) is in no file, but its JWTs still authenticate as {identity}; list it, or run `claviger credential delete {id}`"
                );
                self.add_step(file, file.start(), Change::Conflict, description);
            }
        }
    }

    fn add_new_subject(
        &mut self,
        file: &AccessFile,
        location: String,
        request: &v1::CreateCredentialRequest,
        state: &ClusterState,
    ) {
        if self.steps.iter().any(|step| matches!(&step.change, Change::AddSubject(earlier) if earlier == request)) {
            return;
        }

        let identity = &request.identity;
        let subject = describe_subject(&request.subject.clone().unwrap_or_default());
        let mut description = format!("let the JWTs of ({subject}) act as {identity}");

        // Name the other tenants in which the identity has rights: the reviewers of this file might not know about these rights.
        let others = state.grants_by_tenant.iter().filter(|(tenant, grants)| {
            **tenant != file.tenant && grants.keys().any(|grantee| resource_covers(grantee, identity))
        });
        let others = Vec::from_iter(others.map(|(tenant, _)| tenant.as_str()));
        if !others.is_empty() {
            description += &format!(", which also has rights in {}", others.join(", "));
        }
        self.add_step(file, location, Change::AddSubject(request.clone()), description);
    }

    fn add_grants(&mut self, file: &AccessFile, tenant: &TenantState) {
        for change in plan_grants(&tenant.grants, &file.grants) {
            let (Change::Grant(target) | Change::Revoke(target)) = &change else { continue };
            let GranteeChange { grantee, rights } = target;
            let location = file.locate_grants(grantee, rights);
            let is_grant = matches!(change, Change::Grant(_));

            let description = match (is_grant, rights.iter().any(Right::is_administer)) {
                (true, true) => format!("add the administrator {grantee}"),
                (false, true) => format!("remove the administrator {grantee}"),
                (true, false) => format!("grant {} to {grantee}", format_grants(rights).join(" ")),
                (false, false) => format!("revoke {} from {grantee}", format_grants(rights).join(" ")),
            };

            // Warn about grants for unknown keys. Otherwise, a typo in a key name would be noticed only when a program is denied
            // access.
            let named = rights.iter().filter_map(|right| right.resource()?.rsplit('/').next());
            for name in BTreeSet::from_iter(named.filter(|name| is_grant && !name.ends_with('*'))) {
                if !file.keys.contains_key(name) && !tenant.keys.contains_key(name) {
                    self.warnings.push(format!("{location}: there is no key {name}, and the file does not list one"));
                }
            }
            self.add_step(file, location, change, description);
        }
    }
}

/// Leaves out the rules that already have the wanted value, so that custodians see only what changes.
fn keep_differences(wanted: KeyRulesChange, current: KeyRules) -> KeyRulesChange {
    KeyRulesChange {
        rotation_period_max_ms: wanted.rotation_period_max_ms.filter(|ms| *ms != current.rotation_period_max_ms),
        algorithms: wanted.algorithms.filter(|set| *set != current.algorithms.unwrap_or_default()),
        forbid_exportable: wanted.forbid_exportable.filter(|is_on| *is_on != current.forbid_exportable),
        forbid_import: wanted.forbid_import.filter(|is_on| *is_on != current.forbid_import),
        require_hsm: wanted.require_hsm.filter(|is_on| *is_on != current.require_hsm),
        destroy_wait_min_ms: wanted.destroy_wait_min_ms.filter(|ms| *ms != current.destroy_wait_min_ms),
    }
}

/// Describes a conflict between the existing credential and the file. `apply` cannot resolve it: credentials are immutable, and
/// `apply` never deletes them.
fn find_subject_conflict(found: &v1::Credential, wanted: &v1::CreateCredentialRequest) -> Option<String> {
    let problem = if found.identity != wanted.identity {
        format!("it acts as {}", found.identity)
    } else if !wanted.tenant.is_empty() && found.tenant != wanted.tenant {
        format!("it has aws_tenant = {:?}", found.tenant)
    } else if has_expired(found) {
        "its credential has expired".to_owned()
    } else {
        return None;
    };
    Some(format!("{problem}; correct the file, or run `claviger credential delete {}` first", found.id))
}
