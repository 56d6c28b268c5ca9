//! `claviger whoami`: the identity in the caller's certificate, and its rights in the cluster.

use crate::cert;
use crate::display::{role_json, role_row};
use crate::failure::Failure;
use crate::output::CommandReport;
use crate::settings::CliSettings;
use crate::x509;
use claviger_client::Error;
use serde_json::Value;

pub const EXAMPLES: &str = "\
Shows your certificate, from --tls-cert, CLAVIGER_CERT or the configuration file, and asks the cluster for your \
roles, which only administrators and auditors may see. Without an address it asks no node.

Examples:
  claviger whoami
  claviger whoami --tls-cert app.crt --tls-key app.key --output json";

/// Shows the certificate even if the cluster cannot be asked, or refuses the certificate. The error follows below it.
pub async fn run(settings: &CliSettings) -> Result<CommandReport, Failure> {
    let file = settings.certificate_path()?;
    let facts = x509::read_certificates(&file)?.swap_remove(0);
    let (mut json, mut text) = (
        cert::certificate_json(&facts),
        format!("certificate  {}\n{}", file.display(), cert::certificate_text(&facts)),
    );
    json["certificate_file"] = file.display().to_string().into();
    json["role"] = Value::Null;
    if !settings.has_addresses() {
        return Ok(CommandReport::new(json, text + "roles        not asked for: no node is named"));
    }
    let client = settings.new_client()?;
    // Every accepted certificate may make this call.
    if let Err(error) = client.seal_status().await {
        let failure = Failure::from(error);
        failure.print(settings.output);
        return Ok(CommandReport { exit: failure.exit, ..CommandReport::new(json, text) });
    }
    text += &match client.get_role(client.identity()).await {
        Ok(answer) => {
            let role = answer.role.unwrap_or_default();
            json["role"] = role_json(&role);
            format!("roles        {}", role_row(&role)[1..].join(" ").trim())
        }
        Err(Error::Denied { .. }) => {
            "roles        the cluster accepts this certificate, but you may not see roles".to_owned()
        }
        Err(error) => format!("roles        {error}"),
    };
    Ok(CommandReport::new(json, text))
}
