//! The console's page about access: calls that wait for approval, roles, credentials, security keys and denied certificates.

use super::layout::{
    command_list, custodian_file_names, link, row_with_command, section_or_error, table_or_empty_note,
};
use crate::commands::approval::{ApprovalRequestList, policy_text};
use crate::commands::credential::{self, issuer};
use crate::commands::role;
use crate::commands::security_key::administrators_without_key;
use crate::display::{format_key_hash, format_timestamp_seconds, join_short_names, shell_quote};
use crate::failure::Failure;
use crate::html::{Tone, badge, readable};
use crate::rights::GranteeRights;
use crate::rights::read::{OwnRights, fetch_denied_certificates, list_grantees};
use crate::settings::CliSettings;
use claviger_client::Client;
use claviger_core::name::Segment;
use maud::{Markup, html};

/// The position of "expires" in [`credential::COLUMNS`].
const EXPIRY_COLUMN: usize = 2;

pub async fn render_page(client: &Client, settings: &CliSettings) -> Markup {
    let caller = match OwnRights::fetch(client).await {
        Ok(caller) => caller,
        Err(error) => return section_or_error(None, Err(error.into())),
    };

    let listed = async { list_grantees(client, &caller, caller.tenants_to_read(settings)?.as_ref()).await };
    let (all, roles_failure) = match listed.await {
        Ok((all, _)) => (all, None),
        Err(failure) => (Vec::new(), Some(failure)),
    };

    // A custodian may see the calls that wait for approval, regardless of their other roles.
    let is_custodian = caller.is_custodian();
    let is_central = !caller.reads_only_own_tenants();
    let tenant =
        if is_central { settings.tenant_option().cloned() } else { settings.configured_tenant().ok().flatten() };

    html! {
        @if is_central || is_custodian {
            (section_or_error(Some("Calls that wait for custodians"), approvals_section(client).await))
        }
        (section_or_error(Some("Roles"), roles_failure.map_or_else(|| Ok(role_table(&all, tenant)), Err)))
        @if is_central && caller.has_grant_calls() {
            div id="credentials" { (section_or_error(Some("Credentials"), credentials_section(client).await)) }
        }
        @if is_central {
            (section_or_error(Some("Security keys"), security_keys_section(client, &all).await))
            (section_or_error(Some("Denied certificates"), denied_certificates_section(client).await))
        }
    }
}

async fn approvals_section(client: &Client) -> Result<Markup, Failure> {
    let approvals = ApprovalRequestList::fetch(client).await?;
    let waiting: Vec<_> = approvals.calls.iter().filter(|call| call.required_approvals > 0).collect();
    let done = approvals.calls.iter().filter(|call| call.done_time.is_some()).map(|call| {
        let pending = &call.pending;
        let texts = [
            format_timestamp_seconds(call.done_time.as_ref()),
            pending.operation.as_str().to_owned(),
            pending.requester.to_string(),
            join_short_names(&approvals.verified_approvers(call)),
        ];
        row_with_command(texts, format!("claviger approval show {}", pending.approval_id()))
    });

    let [_, private_file] = custodian_file_names(client);
    Ok(html! {
        p { "Policy: " (policy_text(&approvals.policy()).replace('`', "")) "." }
        @if waiting.is_empty() { p { "No call waits." } }
        @for call in waiting {
            @let number = call.pending.approval_id();
            h3 id={ "call-" (number) } { (badge(Tone::Warning, "waiting")) " " (call.pending.operation.as_str()) ", asked by " (readable(&call.pending.requester.to_string())) }
            (section_or_error(None, call.to_text().map(|text| html! { pre { (text) (call.next_step_hint()) } })))
            (command_list(&[
                ("Read and approve it", format!("claviger approval sign {number} --private-file {private_file}")),
                ("Withdraw it", format!("claviger approval withdraw {number}")),
            ]))
        }
        (table_or_empty_note("Approved in the last 90 days", &["carried out", "call", "asked by", "signatures verified", "in full"], done, "No approved call was carried out in the last 90 days."))
    })
}

fn role_table(roles: &[GranteeRights], tenant: Option<Segment>) -> Markup {
    // Limit the command to the tenant, so that it removes only the rights that the page shows.
    let limit = tenant.map(|tenant| format!(" --tenant {tenant}")).unwrap_or_default();
    let rows = roles.iter().map(|role| {
        let texts = role.to_row().into_iter().skip(1).map(|words| words.replace(' ', "\n"));
        let mut row = row_with_command(texts, format!("claviger role delete {}{limit}", shell_quote(&role.grantee)));
        let calls = link("audit", &[("caller", &role.grantee), ("since", "7d")], &role.grantee);
        row.insert(0, if role.is_pattern() { readable(&role.grantee) } else { calls });
        row
    });

    html! {
        (table_or_empty_note("Patterns, and identities with links to their calls", &["identity", "roles", "keys", "to take all away"], rows, ""))
        (command_list(&[("Give a right", "claviger role grant URI KEY=encrypt,decrypt".into())]))
    }
}

async fn credentials_section(client: &Client) -> Result<Markup, Failure> {
    let (credentials, _) = credential::fetch_all(client).await?;
    let issuers = client.list_issuers().await?.issuers;
    let (denied, _) = fetch_denied_certificates(client).await?;

    let credentials = credentials.iter().map(|one| {
        let texts = credential::credential_row(one, &denied);
        // The expiry ends with "(expired)" or "(denied)" if the credential no longer works.
        let expiry = &texts[EXPIRY_COLUMN];
        let ended = expiry.ends_with(')').then(|| badge(Tone::Bad, expiry));

        let mut row = row_with_command(texts, format!("claviger credential delete {}", shell_quote(&one.id)));
        if let Some(ended) = ended {
            row[EXPIRY_COLUMN] = ended;
        }
        row
    });

    let issuers = issuers.iter().map(|one| {
        row_with_command(issuer::issuer_row(one), format!("claviger issuer delete {}", shell_quote(&one.name)))
    });

    let with_command = |columns: &[&'static str]| [columns, &["to delete it"]].concat();
    Ok(html! {
        (table_or_empty_note("Access keys, and subjects of JWTs", &with_command(&credential::COLUMNS), credentials, "There is no credential."))
        (table_or_empty_note("Issuers of JWTs", &with_command(&issuer::COLUMNS), issuers, "There is no issuer of JWTs."))
        (command_list(&[("Create an access key", "claviger credential create URI -o FILE".into())]))
    })
}

async fn security_keys_section(client: &Client, roles: &[GranteeRights]) -> Result<Markup, Failure> {
    let answer = client.security_keys().await?;
    let keys = answer.keys.iter().map(|key| {
        let texts = [key.identity.clone(), key.fingerprint.clone(), format_timestamp_seconds(key.add_time.as_ref())];
        row_with_command(texts, format!("claviger security-key remove {}", shell_quote(&key.fingerprint)))
    });

    let none = administrators_without_key(roles, &answer.keys).into_iter().map(|who| {
        row_with_command(
            [who.to_owned(), "none".into(), String::new()],
            format!("claviger security-key add FILE.pub --for {}", shell_quote(who)),
        )
    });

    Ok(html! {
        @match answer.required_time {
            Some(since) => { p { "Dangerous calls need a security key since " (readable(&format_timestamp_seconds(Some(&since)))) "." } }
            None => { p { "Security keys are not required." } (command_list(&[("Require them", "claviger security-key require".into())])) }
        }
        (table_or_empty_note("Administrators", &["administrator", "security key", "added", "command"], keys.chain(none), ""))
    })
}

async fn denied_certificates_section(client: &Client) -> Result<Markup, Failure> {
    let (all, _) = fetch_denied_certificates(client).await?;
    let credentials = if all.is_empty() { None } else { credential::fetch_all_if_permitted(client).await };

    let rows = all.iter().map(|one| {
        row_with_command(
            role::denied_certificate_row(one, credentials.as_deref()),
            format!("claviger role allow {}", format_key_hash(&one.key_hash)),
        )
    });

    Ok(html! {
        (table_or_empty_note("Hashes of their keys", &["key hash", "since", "denied by", "stands for", "to accept it again"], rows, "No certificate is denied."))
        (command_list(&[("Deny one", "claviger role deny --file CERTIFICATE".into())]))
    })
}
