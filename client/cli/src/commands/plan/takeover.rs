//! Rebuilds a lost directory from the public files of running hosts. The CA keys are gone, so this starts a change of the CAs.

use super::cluster_plan::{ClusterPlan, host_folder};
use super::folders::write_generated_files;
use super::node_settings::AuditLimits;
use super::{INITIAL_PLAN, LAST_PLAN, changes, host_files};
use crate::commands::cert::authority::{AuthorityFolders, CaChangeStep, read_pem};
use crate::commands::cert::directory::check_signer;
use crate::failure::Failure;
use crate::files::{self, file_error};
use crate::x509::{self, PEM_BYTES_MAX};
use std::fs;
use std::path::{Path, PathBuf};

pub const SCRIPT: &str = "take-over.sh";
/// The folder for the fetched files. It holds a copy of the plan, and a subfolder for each node with its files from /etc/claviger.
const FETCHED: &str = "fetched";

fn fetched_path(out: &Path, number: u32, name: &str) -> PathBuf {
    out.join(FETCHED).join(number.to_string()).join(name)
}

pub fn write_fetch_script(plan: &ClusterPlan, out: &Path) -> Result<(), Failure> {
    let is_empty = fs::read_dir(out).map_or(true, |mut entries| entries.next().is_none());
    if out.join(LAST_PLAN).exists() || !(is_empty || out.join(FETCHED).exists()) {
        return Err(file_error(out, "is in use, and a takeover needs a new directory")
            .with_next_step("leave out --take-over, or name a new directory with --out"));
    }

    let nodes: Vec<String> = plan.nodes().map(|(number, host)| format!("{number}={host}")).collect();
    let variables = [("NODES", nodes.join(" ")), ("FETCHED", FETCHED.into())];
    let script = host_files::render_script(&variables, &[include_str!("scripts/take-over.sh")]);

    files::create_private_dir(&out.join(FETCHED))?;
    write_generated_files(&out.join(FETCHED), &[("plan.toml", plan.text().into())])?;
    write_generated_files(out, &[(SCRIPT, script)]).map(drop)
}

pub fn has_fetched_all(plan: &ClusterPlan, out: &Path) -> bool {
    plan.nodes().all(|(number, _)| fetched_path(out, number, "clavigerd.toml").exists())
}

/// Puts the hosts' certificates into the directory, and creates the next CAs. Returns warnings.
pub fn adopt_hosts(plan: &ClusterPlan, out: &Path) -> Result<Vec<String>, Failure> {
    let configs = plan.nodes().map(|(number, _)| read_config(plan, out, number)).collect::<Result<Vec<_>, _>>()?;
    check_certificate_names(plan, out)?;

    for (authority, certificate) in AuthorityFolders::both(out).iter().zip(["tls/server.pem", "tls/peer.pem"]) {
        let shared = read_shared_cas(plan, out, authority)?;
        files::create_private_dir(&authority.current)?;
        write_generated_files(&authority.current, &[("ca.crt", shared)])?;

        for (number, _) in plan.nodes() {
            let file = fetched_path(out, number, certificate);
            check_signer(&file, authority)?;

            let folder = out.join(host_folder(number));
            files::create_private_dir(&folder.join("tls"))?;
            write_generated_files(&folder, &[(certificate, read_pem(&file)?)])?;
        }
        authority.apply_step(CaChangeStep::Trust, plan.callers_ca)?;
    }

    // Adopt the audit limits only if all hosts have the same limits, so that no host gets a new limit.
    let read_limits = |config: &toml::Table| config.get("audit")?.clone().try_into::<AuditLimits>().ok();
    let limits = read_limits(&configs[0]);
    if let Some(shared) = limits.filter(|_| configs.iter().all(|config| read_limits(config) == limits)) {
        shared.save_as_default(out)?;
    }

    let audit = AuditLimits::read(plan, out)?;
    let mut warnings = Vec::new();
    for ((number, _), config) in plan.nodes().zip(&configs) {
        let planned = host_files::render_node_config(plan, number, audit);
        for section in changes::list_changed_sections(number, &config.to_string(), &planned) {
            warnings.push(format!(
                "warning: the plan changes [{section}] of node {number}. Compare it with {} before you deploy",
                fetched_path(out, number, "clavigerd.toml").display()
            ));
        }
    }

    write_generated_files(out, &[(INITIAL_PLAN, plan.text().into())])?;
    Ok(warnings)
}

/// Reads the node's fetched configuration. Fails if the node could not restart with the plan's settings.
fn read_config(plan: &ClusterPlan, out: &Path, number: u32) -> Result<toml::Table, Failure> {
    let file = fetched_path(out, number, "clavigerd.toml");
    let config: toml::Table =
        files::read_text(&file, PEM_BYTES_MAX)?.parse().map_err(|error| file_error(&file, error))?;

    for (setting, planned) in [("cluster", plan.cluster.value.as_str()), ("region", plan.region_name())] {
        let found = config.get("node").and_then(|node| node.get(setting)?.as_str());
        if let Some(found) = found.filter(|found| *found != planned) {
            return Err(mismatch_error(&file, format!("has the {setting} {found:?}, but the plan has {planned:?}")));
        }
    }
    Ok(config)
}

fn check_certificate_names(plan: &ClusterPlan, out: &Path) -> Result<(), Failure> {
    for (number, host) in plan.nodes() {
        let owner = plan.node_identity(number).to_string();

        for (name, hosts) in [("tls/peer.pem", Vec::new()), ("tls/server.pem", plan.certificate_hosts(host))] {
            let file = fetched_path(out, number, name);
            let found = x509::read_certificates(&file)?.swap_remove(0);

            if found.uris != [owner.as_str()] {
                return Err(mismatch_error(
                    &file,
                    format!("is for {}, but the plan has {owner}", found.uris.join(", ")),
                ));
            }
            if let Some(missing) = hosts.iter().find(|host| !host.is_among(&found.hosts)) {
                return Err(mismatch_error(
                    &file,
                    format!("is for {}, but the plan has {missing}", found.hosts.join(", ")),
                ));
            }
        }
    }
    Ok(())
}

/// Returns, as PEM, only the CAs that every node trusts. This prevents one host from adding a CA to the other hosts.
fn read_shared_cas(plan: &ClusterPlan, out: &Path, authority: &AuthorityFolders) -> Result<String, Failure> {
    let mut shared: Option<Vec<pem::Pem>> = None;
    for (number, _) in plan.nodes() {
        let file = fetched_path(out, number, &format!("tls/{}-ca.pem", authority.name));
        let trusted = pem::parse_many(read_pem(&file)?).map_err(|error| file_error(&file, error))?;

        let shared = shared.get_or_insert_with(|| trusted.clone());
        shared.retain(|ca| ca.tag() == "CERTIFICATE" && trusted.contains(ca));
        if shared.is_empty() {
            return Err(mismatch_error(&file, "has no CA in common with the other hosts".into()));
        }
    }

    let format = pem::EncodeConfig::new().set_line_ending(pem::LineEnding::LF);
    Ok(shared.iter().flatten().map(|ca| pem::encode_config(ca, format)).collect())
}

fn mismatch_error(file: &Path, problem: String) -> Failure {
    file_error(file, problem).with_next_step("correct the plan, delete the new directory, and start the takeover again")
}
