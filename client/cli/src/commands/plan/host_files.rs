//! The configuration, unit settings and installer of each host.

use super::cluster_plan::{CLIENTS_PORT, ClusterPlan, PEERS_PORT, bracket_ipv6};
use super::node_settings::{AuditLimits, has_protocol_besides_grpc, render_sections};
use super::regions::{PlannedBackup, PlannedNode};
use crate::commands::cert::host::Host;
use crate::display::shell_quote;
use claviger_core::name::IdentityKind;
use std::net::IpAddr;

const HEADER: &str = "# Written by `claviger plan`.";
/// How stale a node's answer may be. This is the highest value that nodes accept. With a lower value, some calls would still wait for the
/// voters.
const ALLOW_STALE_MS: u64 = 2_000;
const INSTALL_COMMON: &str = include_str!("scripts/install-common.sh");

/// A shell script that sets `variables`, and then runs `parts`.
pub fn render_script(variables: &[(&str, String)], parts: &[&str]) -> String {
    let assignments: String =
        variables.iter().map(|(name, value)| format!("{name}={}\n", shell_quote(value))).collect();
    format!("#!/bin/sh\n{HEADER} The next run replaces this file.\nset -eu\n{assignments}\n{}", parts.join("\n"))
}

pub fn render_node(plan: &ClusterPlan, number: u32, audit: Option<AuditLimits>) -> Vec<(&'static str, String)> {
    let node = plan.find_node(number).expect("a node of the plan");
    let settings = plan.hsm.iter().filter(|_| !node.is_witness).flat_map(|hsm| &hsm.unit_settings);
    let settings: String = settings.map(|line| format!("{}\n", line.value)).collect();
    let unit = format!("{HEADER}\n[Unit]\nRequiresMountsFor=/var/lib/claviger\n\n[Service]\n{settings}");
    let parts = [INSTALL_COMMON, include_str!("scripts/install-node.sh")];

    vec![
        ("clavigerd.toml", render_node_config(plan, number, audit)),
        ("unit.conf", fill_placeholders(&unit, &node)),
        ("install.sh", render_script(&[("NODE", number.to_string())], &parts)),
    ]
}

fn fill_placeholders(text: &str, node: &PlannedNode<'_>) -> String {
    let text = text.replace("{node}", &node.id().to_string());
    node.region.map_or(text.clone(), |region| text.replace("{region}", region))
}

pub fn render_node_config(plan: &ClusterPlan, number: u32, audit: Option<AuditLimits>) -> String {
    let node = plan.find_node(number).expect("a node of the plan");
    let has_ipv6 = matches!(node.host.value, Host::Address(IpAddr::V6(_)));
    let any = if has_ipv6 { "[::]" } else { "0.0.0.0" };
    let peers: String =
        plan.nodes().map(|(n, host)| format!("{n} = \"{}:{PEERS_PORT}\"\n", bracket_ipv6(host))).collect();
    let founders = toml::Value::from(plan.uris(IdentityKind::Operator, plan.administrators.get_ref()));
    let hsm = plan.hsm.as_ref().map(|hsm| format!("\n[hsm]\n{}", toml::to_string(hsm).expect("a table of strings")));
    let hsm = fill_placeholders(&hsm.filter(|_| !node.is_witness).unwrap_or_default(), &node);
    let google = if plan.listen.google { "google = true\n" } else { "" };
    let location = node.region.map(|region| format!("location = \"{region}\"\n")).unwrap_or_default();
    let witness = if node.is_witness { "witness = true\n" } else { "" };

    let mut sections = render_sections(plan, audit);
    if let Some(ms) = plan.raft_round_trip_ms() {
        sections += &format!("\n[raft]\nround_trip_ms = {ms}\n");
    }
    if !node.votes && has_protocol_besides_grpc(plan) {
        sections += &format!("\n[protocols]\nallow_stale_ms = {ALLOW_STALE_MS}\n");
    }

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
{location}{witness}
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

pub fn render_backup(plan: &ClusterPlan, backup: &PlannedBackup<'_>) -> Vec<(&'static str, String)> {
    let to = &backup.settings.to.value;
    let addresses = plan.format_addresses(backup.region, true);
    // Quote the value, because people also source this file in a shell, where `;` ends a command.
    let addresses = if addresses.contains(';') { format!("'{addresses}'") } else { addresses };
    let environment = format!(
        "{HEADER} Put the credentials of a bucket into /etc/claviger-backup/credentials.env.
CLAVIGER_ADDR={addresses}
CLAVIGER_CA=/etc/claviger-backup/ca.crt
CLAVIGER_CERT=/etc/claviger-backup/backup.crt
CLAVIGER_KEY_FILE=/etc/claviger-backup/backup.key
CLAVIGER_BACKUP_TO={to}
"
    );
    let unit = match backup.settings.is_bucket() {
        true => format!("{HEADER}\n[Service]\nEnvironmentFile=/etc/claviger-backup/credentials.env\n"),
        false => format!("{HEADER}\n[Unit]\nRequiresMountsFor={to}\n\n[Service]\nReadWritePaths={to}\n"),
    };
    let parts = [INSTALL_COMMON, include_str!("scripts/install-backup.sh")];

    // Store the notify command in its own file, so that neither systemd nor the installer expands the quotes, `$` and `%` in it.
    let notify = plan.notify.as_ref().map(|command| format!("{}\n", command.value));
    let option = if notify.is_some() { " --notify \"sh /etc/claviger-backup/notify\"" } else { "" };
    let service = |description: &str, check: &str| {
        let unit = include_str!("units/claviger-doctor.service").replace("{description}", description);
        format!("{HEADER}\n{}", unit.replace("{options}", &format!("{check}{option}")))
    };

    vec![
        ("env", environment),
        ("unit.conf", unit),
        ("notify", notify.unwrap_or_default()),
        ("claviger-doctor.service", service("daily check", "")),
        ("claviger-doctor.timer", format!("{HEADER}\n{}", include_str!("units/claviger-doctor.timer"))),
        ("claviger-serving.service", service("check that the cluster serves", " --serving")),
        ("claviger-serving.timer", format!("{HEADER}\n{}", include_str!("units/claviger-serving.timer"))),
        ("install.sh", render_script(&[("TO", to.clone()), ("FOLDER", backup.folder())], &parts)),
    ]
}
