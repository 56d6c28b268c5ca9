//! The configuration, unit settings and installer of each host.

use super::cluster_plan::{CLIENTS_PORT, ClusterPlan, PEERS_PORT, bracket_ipv6};
use super::node_settings::{AuditLimits, render_sections};
use crate::commands::cert::host::Host;
use crate::display::shell_quote;
use claviger_core::name::IdentityKind;
use std::net::IpAddr;

const HEADER: &str = "# Written by `claviger plan`.";
const INSTALL_COMMON: &str = include_str!("scripts/install-common.sh");

/// A shell script that sets `variables`, and then runs `parts`.
pub fn render_script(variables: &[(&str, String)], parts: &[&str]) -> String {
    let assignments: String =
        variables.iter().map(|(name, value)| format!("{name}={}\n", shell_quote(value))).collect();
    format!("#!/bin/sh\n{HEADER} The next run replaces this file.\nset -eu\n{assignments}\n{}", parts.join("\n"))
}

pub fn render_node(plan: &ClusterPlan, number: u32, audit: Option<AuditLimits>) -> Vec<(&'static str, String)> {
    let settings = plan.hsm.iter().flat_map(|hsm| &hsm.unit_settings);
    let settings: String = settings.map(|line| format!("{}\n", line.value)).collect();
    let unit = format!("{HEADER}\n[Unit]\nRequiresMountsFor=/var/lib/claviger\n\n[Service]\n{settings}");
    let parts = [INSTALL_COMMON, include_str!("scripts/install-node.sh")];

    vec![
        ("clavigerd.toml", render_node_config(plan, number, audit)),
        ("unit.conf", unit.replace("{node}", &number.to_string())),
        ("install.sh", render_script(&[("NODE", number.to_string())], &parts)),
    ]
}

pub fn render_node_config(plan: &ClusterPlan, number: u32, audit: Option<AuditLimits>) -> String {
    let has_ipv6 = plan.nodes().any(|(other, host)| other == number && matches!(host, Host::Address(IpAddr::V6(_))));
    let any = if has_ipv6 { "[::]" } else { "0.0.0.0" };
    let peers: String =
        plan.nodes().map(|(n, host)| format!("{n} = \"{}:{PEERS_PORT}\"\n", bracket_ipv6(host))).collect();
    let founders = toml::Value::from(plan.uris(IdentityKind::Operator, plan.administrators.get_ref()));
    let hsm = plan.hsm.as_ref().map(|hsm| format!("\n[hsm]\n{}", toml::to_string(hsm).expect("a table of strings")));
    let hsm = hsm.unwrap_or_default().replace("{node}", &number.to_string());
    let google = if plan.listen.google { "google = true\n" } else { "" };
    let sections = render_sections(plan, audit);
    let cluster = &plan.cluster.value;
    let region = plan.region_name();

    format!(
        r#"{HEADER} Put your own settings into /etc/claviger/node.env, as CLAVIGERD_SECTION_KEY=VALUE.
# clavigerd.example.toml describes all settings.

[node]
id = {number}
data_dir = "/var/lib/claviger"
cluster = "{cluster}"
region = "{region}"

[listen]
clients = "{any}:{CLIENTS_PORT}"
peers = "{any}:{PEERS_PORT}"
{google}
[tls.clients]
ca = "tls/callers-ca.pem"
cert = "tls/server.pem"
key = "tls/server.key"

[tls.peers]
ca = "tls/peers-ca.pem"
cert = "tls/peer.pem"
key = "tls/peer.key"

[peers]
{peers}
[founders]
administrators = {founders}
{sections}{hsm}"#
    )
}

pub fn render_backup(plan: &ClusterPlan) -> Vec<(&'static str, String)> {
    let (to, addresses) = (&plan.backup.to.value, plan.addresses().join(","));
    let environment = format!(
        "{HEADER} Put the credentials of a bucket into /etc/claviger-backup/credentials.env.
CLAVIGER_ADDR={addresses}
CLAVIGER_CA=/etc/claviger-backup/ca.crt
CLAVIGER_CERT=/etc/claviger-backup/backup.crt
CLAVIGER_KEY_FILE=/etc/claviger-backup/backup.key
CLAVIGER_BACKUP_TO={to}
"
    );
    let unit = match plan.backup.is_bucket() {
        true => format!("{HEADER}\n[Service]\nEnvironmentFile=/etc/claviger-backup/credentials.env\n"),
        false => format!("{HEADER}\n[Unit]\nRequiresMountsFor={to}\n\n[Service]\nReadWritePaths={to}\n"),
    };
    let parts = [INSTALL_COMMON, include_str!("scripts/install-backup.sh")];

    // The command has a file of its own, so neither systemd nor the installer expands its quotes, `$` and `%`.
    let notify = plan.notify.as_ref().map(|command| format!("{}\n", command.value));
    let option = if notify.is_some() { " --notify \"sh /etc/claviger-backup/notify\"" } else { "" };
    let doctor = include_str!("units/claviger-doctor.service").replace("{notify}", option);

    vec![
        ("env", environment),
        ("unit.conf", unit),
        ("notify", notify.unwrap_or_default()),
        ("claviger-doctor.service", format!("{HEADER}\n{doctor}")),
        ("claviger-doctor.timer", format!("{HEADER}\n{}", include_str!("units/claviger-doctor.timer"))),
        ("install.sh", render_script(&[("TO", to.clone())], &parts)),
    ]
}
