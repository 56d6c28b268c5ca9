//! `claviger whoami`: the identity of the caller's certificate or token, and its rights in the cluster.

use crate::commands::cert;
use crate::failure::Failure;
use crate::output::CommandReport;
use crate::rights::GranteeRights;
use crate::rights::read::{OwnRights, RightsWithPatterns, fetch_role_or_empty};
use crate::settings::CliSettings;
use crate::x509;
use claviger_client::{Client, Error};
use serde_json::{Value, json};
use std::path::Path;

pub const EXAMPLES: &str = "\
Shows your certificate, which comes from --tls-cert, CLAVIGER_CERT or the configuration file. If you use a token, the \
cluster reports your identity instead. The command then asks the cluster for your roles and rights, and shows the \
pattern that grants each one. If no address is set, it contacts no node.

Examples:
  claviger whoami
  claviger whoami --tls-cert app.crt --tls-key app.key --output json";

/// Shows the certificate even if the cluster is unreachable or refuses the certificate. In that case, also prints the error.
pub async fn run(settings: &CliSettings) -> Result<CommandReport, Failure> {
    if let Some(file) = settings.token_path()? {
        return describe_token_holder(&settings.new_client()?, file).await;
    }

    let file = settings.certificate_path()?;
    let facts = x509::read_certificates(&file)?.swap_remove(0);
    let mut json = cert::certificate_json(&facts);
    let mut text = format!("certificate  {}\n{}", file.display(), cert::certificate_text(&facts));
    json["certificate_file"] = file.display().to_string().into();
    json["role"] = Value::Null;
    json["patterns"] = Value::Null;

    if !settings.has_addresses() {
        return Ok(CommandReport::new(
            json,
            text + "roles        unknown: no node address is set; use --addr or CLAVIGER_ADDR",
        ));
    }

    let client = settings.new_client()?;
    // Test whether the cluster accepts the certificate. This call needs no role, so any accepted certificate may make it.
    if let Err(error) = client.seal_status().await {
        let failure = Failure::from(error);
        let _ = failure.print(settings.output);
        return Ok(CommandReport { exit: failure.exit, ..CommandReport::new(json, text) });
    }

    text += &match fetch_own_rights(&client).await {
        Ok(found) => {
            json["role"] = json!((!found.own.rights.is_empty()).then(|| found.own.to_json()));
            json["patterns"] = found.patterns.iter().map(GranteeRights::to_json).collect();
            describe_rights(&found)
        }
        Err(Error::Denied { .. }) => {
            "roles        the cluster accepts this certificate, but below feature level 7 you may not see roles"
                .to_owned()
        }
        Err(error) => format!("roles        {error}"),
    };
    Ok(CommandReport::new(json, text))
}

async fn describe_token_holder(client: &Client, file: &Path) -> Result<CommandReport, Failure> {
    let found = RightsWithPatterns::of_caller(&client.caller().await?);
    let file = file.display().to_string();
    let identity = &found.own.grantee;

    let json = json!({
        "token_file": file, "identity": identity, "role": (!found.own.rights.is_empty()).then(|| found.own.to_json()),
        "patterns": found.patterns.iter().map(GranteeRights::to_json).collect::<Vec<_>>(),
    });
    Ok(CommandReport::new(json, format!("token        {file}\nidentity     {identity}\n{}", describe_rights(&found))))
}

async fn fetch_own_rights(client: &Client) -> Result<RightsWithPatterns, Error> {
    let caller = OwnRights::fetch(client).await?;
    let mut found = caller.with_patterns().unwrap_or_default();
    // Only `GetRole` returns the role's revision. Below feature level 7, it is also the only call that returns the role.
    if caller.may_read_cluster() {
        let role = fetch_role_or_empty(client, client.identity()).await?;
        found.own = GranteeRights { rights: &role.rights | &found.own.rights, ..role };
    }
    Ok(found)
}

fn describe_rights(found: &RightsWithPatterns) -> String {
    let mut rights = found.own.grant_texts();
    for pattern in &found.patterns {
        rights.extend(pattern.grant_texts().iter().map(|grant| format!("{grant}  through {}", pattern.grantee)));
    }
    let or_none = |text: String| if text.is_empty() { "none".to_owned() } else { text };
    format!(
        "roles        {}\nrights       {}",
        or_none(found.own.roles_text()),
        or_none(rights.join("\n             "))
    )
}
