//! The sections that a plan passes on to every node: other protocols, and the limits of the audit log.

use super::cluster_plan::{CLIENTS_PORT, ClusterPlan, PEERS_PORT, PlanProblem};
use crate::failure::Failure;
use crate::files::{self, ReadableBy};
use crate::settings::toml_error_with_location;
use crate::toml_file::Located;
use claviger_host::size::parse_size;
use serde::{Deserialize, Deserializer, de};
use std::net::SocketAddr;
use std::path::Path;

/// The file with the default audit log limits, which apply if the plan has no `[audit]`. Directories written by release 0.4.0 do not have
/// this file, so an upgrade never makes the nodes start deleting audit records.
const DEFAULT_AUDIT_LIMITS: &str = ".audit-limits.toml";
const LIMITS_FILE_BYTES_MAX: usize = 4 << 10;
const KEEP_BYTES_MIN: u64 = 1 << 20;
const KEEP_DAYS_MAX: u16 = 36_500;
const METRICS_PORT: u16 = 7003;
/// The lowest port that a plan may use. The node's systemd unit lacks the capability to listen on lower ports.
const PORT_MIN: u16 = 1024;

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenPlan {
    pub google: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KmipPlan {
    listen: Located<SocketAddr>,
    #[serde(default)]
    tls12: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TransitPlan {
    /// None if Transit is served only on the port for tokens.
    listen: Option<Located<SocketAddr>>,
    #[serde(default)]
    tls12: bool,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TokensPlan {
    transit: Option<Located<SocketAddr>>,
    grpc: Option<Located<SocketAddr>>,
    aws: Option<Located<SocketAddr>>,
}

impl TokensPlan {
    fn addresses(&self) -> impl Iterator<Item = (&'static str, &Located<SocketAddr>)> {
        let all = [("transit", &self.transit), ("grpc", &self.grpc), ("aws", &self.aws)];
        all.into_iter().filter_map(|(name, address)| Some((name, address.as_ref()?)))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AuditLimits {
    /// 0 means that no records are removed.
    #[serde(deserialize_with = "deserialize_size")]
    keep_bytes: u64,
    #[serde(default = "default_keep_days_min")]
    keep_days_min: u16,
}

fn deserialize_size<'de, D: Deserializer<'de>>(from: D) -> Result<u64, D::Error> {
    let bytes = match toml::Value::deserialize(from)? {
        toml::Value::Integer(number) => number.try_into().ok(),
        // The size must fit into an i64, because it is written to the node's configuration as a TOML integer.
        toml::Value::String(text) => parse_size(&text).filter(|bytes| i64::try_from(*bytes).is_ok()),
        _ => None,
    };
    bytes.ok_or_else(|| de::Error::custom("a size must be a whole number with a unit, such as \"7GiB\""))
}

fn default_keep_days_min() -> u16 {
    AuditLimits::OF_NEW_CLUSTER.keep_days_min
}

impl AuditLimits {
    pub const OF_NEW_CLUSTER: Self = Self { keep_bytes: 7 << 30, keep_days_min: 3 };

    /// Returns the limits in the plan, or else the directory's default limits. Returns None if the nodes never remove records.
    pub fn read(plan: &ClusterPlan, out: &Path) -> Result<Option<Self>, Failure> {
        if let Some(limits) = &plan.audit {
            return Ok(Some(*limits.get_ref()).filter(|limits| limits.keep_bytes > 0));
        }

        let file = out.join(DEFAULT_AUDIT_LIMITS);
        if !file.exists() {
            return Ok(None);
        }
        let text = files::read_text(&file, LIMITS_FILE_BYTES_MAX)?;
        toml::from_str(&text).map(Some).map_err(|error| toml_error_with_location(&file, &text, &error))
    }

    pub fn save_as_default(self, out: &Path) -> Result<(), Failure> {
        files::write_atomically(&out.join(DEFAULT_AUDIT_LIMITS), self.render().as_bytes(), ReadableBy::Anyone)
    }

    fn render(self) -> String {
        format!("keep_bytes = {}\nkeep_days_min = {}\n", self.keep_bytes, self.keep_days_min)
    }
}

fn list_addresses(plan: &ClusterPlan) -> impl Iterator<Item = &Located<SocketAddr>> {
    let kmip = plan.kmip.iter().map(|kmip| &kmip.listen);
    let transit = plan.transit.iter().flat_map(|transit| &transit.listen);
    kmip.chain(transit).chain(plan.tokens.addresses().map(|(_, address)| address))
}

/// Returns true if the nodes serve a protocol other than gRPC. Only those protocols need `allow_stale_ms` in a node's configuration,
/// because a gRPC caller can itself request local (possibly stale) answers.
pub fn has_protocol_besides_grpc(plan: &ClusterPlan) -> bool {
    let TokensPlan { transit, aws, .. } = &plan.tokens;
    let has_transit_port = plan.transit.as_ref().is_some_and(|transit| transit.listen.is_some());
    plan.listen.google || plan.kmip.is_some() || has_transit_port || transit.is_some() || aws.is_some()
}

/// Returns a list such as "7001, 8200".
pub fn format_caller_ports(plan: &ClusterPlan) -> String {
    list_addresses(plan).fold(CLIENTS_PORT.to_string(), |text, address| format!("{text}, {}", address.value.port()))
}

pub fn check_node_settings(plan: &ClusterPlan) -> Result<(), PlanProblem> {
    let mut used = vec![CLIENTS_PORT, PEERS_PORT, METRICS_PORT];
    for Located { value: address, offset } in list_addresses(plan) {
        let port = address.port();
        if port < PORT_MIN || used.contains(&port) {
            return Err((
                *offset,
                format!("the nodes cannot use port {port} here: choose an unused port, {PORT_MIN} or higher"),
            ));
        }
        if !address.ip().is_unspecified() && !address.ip().is_loopback() {
            return Err((
                *offset,
                format!(
                    "all nodes get this address, so it must be a wildcard or loopback address: write \"0.0.0.0:{port}\" or \
                \"[::]:{port}\""
                ),
            ));
        }
        used.push(port);
    }

    match &plan.audit {
        Some(limits) if (1..KEEP_BYTES_MIN).contains(&limits.get_ref().keep_bytes) => Err((
            limits.span().start,
            format!("keep_bytes counts bytes: choose at least {KEEP_BYTES_MIN}, or 0 for no limit"),
        )),
        Some(limits) if limits.get_ref().keep_days_min > KEEP_DAYS_MAX => {
            Err((limits.span().start, format!("keep_days_min counts days: choose up to {KEEP_DAYS_MAX}")))
        }
        _ => Ok(()),
    }
}

pub fn render_sections(plan: &ClusterPlan, audit: Option<AuditLimits>) -> String {
    let mut text = String::new();
    if let Some(kmip) = &plan.kmip {
        text += &format!("\n[kmip]\nlisten = \"{}\"\ntls12 = {}\n", kmip.listen.value, kmip.tls12);
    }
    if let Some(transit) = &plan.transit {
        text += "\n[transit]\n";
        text.extend(transit.listen.iter().map(|listen| format!("listen = \"{}\"\n", listen.value)));
        text.extend(transit.tls12.then_some("tls12 = true\n"));
    }

    let tokens: String =
        plan.tokens.addresses().map(|(name, address)| format!("{name} = \"{}\"\n", address.value)).collect();
    if !tokens.is_empty() {
        text += &format!("\n[tokens]\n{tokens}");
    }

    if let Some(limits) = audit {
        text += &format!("\n[audit]\n{}", limits.render());
    }
    text
}
