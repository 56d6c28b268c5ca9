//! The console's pages about keys: the list of a tenant's keys, and the details of one key with its versions and users.

use super::key_use::key_use_section;
use super::layout::{
    Query, command_list, link, row_with_command, section_or_error, state_badge, table_or_empty_note, text_cells,
    text_input,
};
use crate::commands::checks::rotation_age::rotation_age;
use crate::commands::key::{TenantKeys, describe_unreadable};
use crate::display::{
    algorithm_and_protection, format_timestamp_seconds, key_row, last_use_date, pluralize, shell_quote,
    version_state_label,
};
use crate::failure::Failure;
use crate::html::{Tone, badge, definition_list};
use crate::rights::read::{OwnRights, list_grantees};
use crate::rights::{format_uses, resource_covers};
use crate::settings::CliSettings;
use crate::tenant_typo::list_all_tenants;
use crate::{clock, period};
use claviger_client::{Client, v1};
use claviger_core::keys::rules::KeyRules;
use maud::{Markup, html};

/// Maximum number of keys or tenants on a page.
const ROWS_MAX: usize = 500;

pub async fn render_list_page(client: &Client, settings: &CliSettings, query: &Query) -> Markup {
    // Only administrators and auditors may list all tenants. Other viewers must type the tenant's name.
    let tenants = match OwnRights::fetch(client).await {
        Ok(caller) if !caller.may_read_cluster() => Vec::from_iter(caller.administered_tenants()),
        _ => list_all_tenants(client).await.unwrap_or_default(),
    };

    let usual = settings.default_tenant().map(|tenant| tenant.to_string()).unwrap_or_default();
    let is_chosen = settings.tenant_option().is_some() || tenants.contains(&usual);
    let usual = if is_chosen { &usual } else { tenants.first().unwrap_or(&usual) };

    let tenant = query.non_empty_value("tenant").unwrap_or(usual);
    let part = query.non_empty_value("part").unwrap_or_default();

    html! {
        form action="keys" {
            (text_input("tenant", "Tenant", tenant))
            (text_input("part", "Name, alias or label contains", part))
            button type="submit" { "Show keys" }
        }
        @if tenants.len() > 1 {
            p { "Tenants:" @for name in tenants.iter().take(ROWS_MAX) { " " (link("keys", &[("tenant", name)], name)) } }
        }
        (section_or_error(Some(&format!("Tenant {tenant}")), tenant_keys_section(client, tenant, part).await))
    }
}

async fn tenant_keys_section(client: &Client, tenant: &str, part: &str) -> Result<Markup, Failure> {
    let short = |key: &v1::Key| key.name.split_once("/keys/").map_or(&*key.name, |(_, short)| short).to_owned();
    let TenantKeys { mut keys, aliases, unreadable, .. } = TenantKeys::fetch(client, tenant).await?;
    let aliases_text = |key: &v1::Key| aliases.of_key(&key.name).join("\n");
    keys.retain(|key| short(key).contains(part) || aliases_text(key).contains(part) || labels_text(key).contains(part));

    let rows = keys.iter().take(ROWS_MAX).map(|key| {
        let next = format_timestamp_seconds(key.next_rotation_time.as_ref());
        let mut row = vec![link("key", &[("name", &key.name)], &short(key)), key_state_badges(key)];
        row.extend(text_cells([
            algorithm_and_protection(key),
            key.primary_version.to_string(),
            next,
            aliases_text(key),
            labels_text(key),
        ]));
        row
    });

    let head = ["key", "state", "algorithm", "version", "next rotation", "aliases", "labels"];
    Ok(html! {
        @if let Some(problem) = describe_unreadable(tenant, unreadable, "key") {
            p { (badge(Tone::Bad, "unreadable")) " Keep every backup: " (problem) "." }
        }
        @if keys.len() > ROWS_MAX { p { "These are the first " (ROWS_MAX) ". Type a part of a name to find others." } }
        (table_or_empty_note(&pluralize(keys.len(), "key"), &head, rows, "No key matches. Check the name of the tenant, too."))
        (command_list(&[("Create a key", format!("claviger key create {}", shell_quote(&format!("tenants/{tenant}/keys/NAME"))))]))
    })
}

/// Renders badges for the key's state, for an older version that is scheduled for destruction, and for an overdue rotation.
fn key_state_badges(key: &v1::Key) -> Markup {
    let is_doomed = |version: &&v1::KeyVersion| {
        version.number != key.primary_version && version_state_label(version) == "destroy_scheduled"
    };
    html! {
        @let state = key_row(key).swap_remove(1);
        // If the primary version is unusable, `state` describes that version instead of the key. In that case, add a separate badge
        // if the key itself is disabled.
        @if key.state() == v1::KeyState::Disabled && state != "disabled" { (state_badge("disabled")) " " }
        (state_badge(&state))
        @match key.versions.iter().filter(is_doomed).count() {
            0 => {}
            count => { " " (state_badge(&format!("{} destroy_scheduled", pluralize(count, "version")))) }
        }
        @if rotation_age(key, KeyRules::default(), clock::now()).is_some_and(|age| age.is_overdue) { " " (badge(Tone::Warning, "rotation overdue")) }
    }
}

fn labels_text(key: &v1::Key) -> String {
    key.labels.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

pub async fn render_key_page(client: &Client, query: &Query) -> Markup {
    let (key, annotations) = match client.get_key(query.non_empty_value("name").unwrap_or_default()).await {
        Ok(answer) => (answer.key.unwrap_or_default(), answer.annotations.unwrap_or_default()),
        Err(error) => return section_or_error(None, Err(error.into())),
    };

    let name = shell_quote(&key.name);
    let yes = |is: bool| if is { "yes" } else { "no" }.to_owned();
    let version = |version: &v1::KeyVersion| {
        let state = version_state_label(version);
        let verb = match state {
            "enabled" => Some("disable"),
            "disabled" => Some("enable"),
            "destroy_scheduled" => Some("restore"),
            _ => None,
        };

        let used = last_use_date(version).unwrap_or_else(|| "not recorded".into());
        let texts = [
            format!("{}{}", version.number, if version.number > key.primary_version { " (next)" } else { "" }),
            state.into(),
            format_timestamp_seconds(version.create_time.as_ref()),
            used,
            format_timestamp_seconds(version.destroy_time.as_ref()),
        ];
        let command = verb.map(|verb| format!("claviger key {verb} {name} --version {}", version.number));
        let mut row = row_with_command(texts, command);
        row[1] = state_badge(state);
        row
    };

    let switch = match key.state() {
        v1::KeyState::Enabled => ("Disable it", format!("claviger key disable {name}")),
        _ => ("Enable it", format!("claviger key enable {name}")),
    };

    html! {
        p { (key_state_badges(&key)) }
        (definition_list(&[
            ("Algorithm", algorithm_and_protection(&key)),
            ("Rotated every", key.rotation_period.map_or("no schedule".into(), period::to_text)),
            ("Next rotation", format_timestamp_seconds(key.next_rotation_time.as_ref())),
            ("Lowest version in use", key.min_decrypt_version.to_string()),
            ("Protected", yes(key.deletion_protected)),
            ("Exportable", yes(key.exportable)),
            ("Description", annotations.description.clone()),
            ("Aliases", annotations.aliases.join(", ")),
            ("Labels", labels_text(&key)),
        ]))
        @if !annotations.tags.is_empty() {
            (crate::html::table("Tags", &["name", "value"], &Vec::from_iter(annotations.tags.iter().map(|(name, value)| vec![name, value]))))
        }
        (command_list(&[("Rotate it", format!("claviger key rotate {name}")), switch]))
        (section_or_error(Some("Use in the last 7 days"), key_use_section(client, &key.name).await))
        p { (link("audit", &[("key", &key.name), ("since", "7d")], "Calls about this key in the last 7 days")) }
        h2 { "Versions" }
        (table_or_empty_note("Newest first", &["version", "state", "created", "last used", "destruction", "command"], key.versions.iter().rev().map(version), ""))
        (section_or_error(Some("Who may use it"), key_users_section(client, &key.name).await))
    }
}

async fn key_users_section(client: &Client, name: &str) -> Result<Markup, Failure> {
    let tenants = name.split('/').nth(1).map(|tenant| [tenant.to_owned()].into());
    let rights = OwnRights::fetch(client).await?;
    let (roles, _) = list_grantees(client, &rights, tenants.as_ref()).await?;

    let mut rows = Vec::new();
    for role in roles {
        for (resource, uses) in role.grants().into_iter().filter(|(resource, _)| resource_covers(resource, name)) {
            let uses = format_uses(&uses);
            let revoke = format!(
                "claviger role revoke {} {}",
                shell_quote(&role.grantee),
                shell_quote(&format!("{resource}={uses}"))
            );
            let reach = match resource.rsplit('/').next().and_then(|last| last.strip_suffix('*')) {
                None => "this key".to_owned(),
                Some("") => "all keys of the tenant: the command takes them all away".to_owned(),
                Some(prefix) => format!("all keys that begin with {prefix}: the command takes them all away"),
            };

            rows.push(row_with_command([role.grantee.clone(), uses, reach], revoke));
        }
    }

    Ok(html! {
        (table_or_empty_note("Rights to this key", &["identity", "rights", "granted for", "to take them away"], rows, "No identity has a right to it."))
        (command_list(&[("Give a right", format!("claviger role grant URI {}", shell_quote(&format!("{name}=encrypt,decrypt"))))]))
    })
}
