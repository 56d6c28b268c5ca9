//! `claviger access export`: writes the access files from the cluster's state.

use super::cluster_state::{ClusterState, TenantState};
use super::key_plan::{is_imported, is_listable};
use crate::display::{algorithm_label, is_in_hsm, pluralize};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::key_rules;
use crate::output::{CommandReport, warn};
use crate::period;
use crate::rights::read::OwnRights;
use crate::rights::{Right, RightSet, filter_rights, format_uses, uses_by_resource};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::v1;
use claviger_core::keys::key::DESTROY_WAIT_MS;
use serde_json::json;
use std::path::PathBuf;
use toml::Value;

/// Where the files go.
#[derive(Args)]
pub struct AccessExportArgs {
    /// Write TENANT.toml for each tenant into this directory.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Replace existing files. Their comments are lost.
    #[arg(long, requires = "out")]
    force: bool,
}

pub async fn run(args: &AccessExportArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let wanted = settings.tenant_option().map(|tenant| [tenant.to_string()].into());
    if wanted.is_none() && args.out.is_none() {
        return Err(Failure::new("each tenant needs a file of its own")
            .with_reason("usage")
            .with_next_step("name a directory with --out, or one tenant with --tenant"));
    }

    let client = settings.new_client()?;
    let state = ClusterState::fetch(&client, &OwnRights::fetch(&client).await?, wanted).await?;
    if state.subjects.is_none() {
        warn("the JWT subjects are left out, because only cluster administrators and auditors can list them");
    }
    for name in state.tenants.keys().filter(|name| !state.grants_by_tenant.contains_key(*name)) {
        warn(&format!("the tenant {name} has no keys or grants yet; `claviger tenant list` shows the others"));
    }

    let texts = Vec::from_iter(state.tenants.iter().map(|(name, tenant)| (name, format_file(name, tenant, &state))));
    let Some(out) = &args.out else {
        let text: String = texts.into_iter().map(|(_, text)| text).collect();
        return Ok(CommandReport::new(json!({ "toml": text }), text));
    };

    let paths = Vec::from_iter(texts.iter().map(|(name, _)| out.join(format!("{name}.toml"))));
    files::refuse_existing(&Vec::from_iter(paths.iter().map(PathBuf::as_path)), args.force)?;
    std::fs::create_dir_all(out).map_err(|error| file_error(out, error))?;
    for (path, (_, text)) in paths.iter().zip(&texts) {
        files::write_atomically(path, text.as_bytes(), ReadableBy::Anyone)?;
    }

    let names = Vec::from_iter(paths.iter().map(|path| path.display().to_string()));
    let text = format!("wrote {} to {}", pluralize(names.len(), "file"), out.display());
    Ok(CommandReport::new(json!({ "files": names }), text))
}

/// Formats a tenant's access file. Each key and each grant is on a single line, so that deleting a line cannot change the meaning of
/// the next line.
pub fn format_file(name: &str, tenant: &TenantState, state: &ClusterState) -> String {
    let administrators = tenant.grants.iter().filter(|(_, rights)| rights.iter().any(Right::is_administer));
    let administrators = Vec::from_iter(administrators.map(|(grantee, _)| grantee.clone()));
    let mut text = format!("tenant = {}\nadministrators = {}\n", Value::from(name), format_list(&administrators));

    text += "\n[policy]\n";
    for (setting, value) in list_policy_settings(&tenant.policy) {
        text += &format!("{setting} = {value}\n");
    }

    text += "\n[keys]\n";
    for (name, key) in tenant.keys.iter().filter(|(_, key)| is_listable(key)) {
        let name = if name.contains('.') { Value::from(name.as_str()).to_string() } else { name.clone() };
        text += &format!("{name} = {{ {} }}\n", list_key_settings(key).join(", "));
    }

    text += "\n[grants]\n";
    for (grantee, rights) in &tenant.grants {
        let grants = format_grants(&filter_rights(rights, |right| !right.is_administer()));
        if !grants.is_empty() {
            text += &format!("{} = {}\n", Value::from(grantee.as_str()), format_list(&grants));
        }
    }

    // Leave out subjects that expire, because an access file can describe only permanent subjects.
    let mut subjects = state.list_subjects(name, &tenant.grants);
    subjects.retain(|credential| credential.expire_time.is_none());
    let mut subjects = Vec::from_iter(subjects.into_iter().map(format_subject));
    subjects.sort();
    text + &subjects.concat()
}

fn format_list(items: &[String]) -> String {
    if items.len() <= 1 {
        return Value::from(items.to_vec()).to_string();
    }
    let lines = Vec::from_iter(items.iter().map(|item| format!("  {},\n", Value::from(item.as_str()))));
    format!("[\n{}]", lines.concat())
}

/// Returns one string for each resource, such as `orders=encrypt,decrypt`.
pub fn format_grants(rights: &RightSet) -> Vec<String> {
    let grants = uses_by_resource(rights).into_iter().map(|(resource, uses)| {
        let in_tenant = resource.splitn(3, '/').nth(2).unwrap_or(resource);
        format!("{}={}", in_tenant.strip_prefix("keys/").unwrap_or(in_tenant), format_uses(&uses))
    });
    grants.collect()
}

/// Returns the policy settings that have a value. Each setting is paired with its name in the access file.
pub fn list_policy_settings(policy: &v1::Tenant) -> Vec<(&'static str, Value)> {
    let rules = key_rules::from_proto(policy.key_rules.as_ref());
    let duration = |ms| (ms > 0).then(|| period::to_toml(ms));
    let quota = |most: u32| (most > 0).then(|| Value::from(most));
    let switch = |is_on: bool| is_on.then_some(Value::Boolean(true));
    let algorithms = rules.algorithms.map(|set| Vec::from_iter(set.iter().map(|one| algorithm_label(one as i32))));

    let all = [
        ("rotate_every", duration(period::to_ms(policy.rotation_period))),
        ("destroy_after", duration(period::to_ms(policy.destroy_scheduled_duration))),
        ("max_keys", quota(policy.keys_max)),
        ("max_objects", quota(policy.objects_max)),
        ("max_rotation_period", duration(rules.rotation_period_max_ms)),
        ("allowed_algorithms", algorithms.map(Value::from)),
        ("forbid_exportable", switch(rules.forbid_exportable)),
        ("forbid_import", switch(rules.forbid_import)),
        ("require_hsm", switch(rules.require_hsm)),
        ("min_destroy_wait", duration(rules.destroy_wait_min_ms)),
    ];
    all.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
}

fn list_key_settings(key: &v1::Key) -> Vec<String> {
    let period_ms = period::to_ms(key.rotation_period);
    let wait_ms = period::to_ms(key.destroy_scheduled_duration);

    let all = [
        ("algorithm", Some(Value::from(algorithm_label(key.algorithm)))),
        ("protection", is_in_hsm(key).then(|| Value::from("hsm"))),
        ("imported", is_imported(key).then_some(Value::Boolean(true))),
        ("exportable", key.exportable.then_some(Value::Boolean(true))),
        ("rotate_every", (period_ms > 0).then(|| period::to_toml(period_ms))),
        ("destroy_after", (wait_ms != DESTROY_WAIT_MS).then(|| period::to_toml(wait_ms))),
        ("protected", key.deletion_protected.then_some(Value::Boolean(true))),
    ];
    all.into_iter().filter_map(|(name, value)| Some(format!("{name} = {}", value?))).collect()
}

fn format_subject(credential: &v1::Credential) -> String {
    let subject = credential.subject.clone().unwrap_or_default();
    let all = [
        ("identity", Some(Value::from(credential.identity.as_str()))),
        ("issuer", Some(Value::from(subject.issuer))),
        ("subject", Some(Value::from(subject.value))),
        ("claims", (!subject.claims.is_empty()).then(|| Value::from(subject.claims))),
        ("aws_tenant", (!credential.tenant.is_empty()).then(|| Value::from(credential.tenant.as_str()))),
    ];

    let lines: String = all.into_iter().filter_map(|(name, value)| Some(format!("{name} = {}\n", value?))).collect();
    format!("\n[[subjects]]\n{lines}")
}
