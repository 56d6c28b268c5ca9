//! Compares a plan with what earlier runs wrote, before any file changes.

use super::cluster_plan::{ClusterPlan, PlanNames, host_folder};
use crate::commands::cert::authority::AuthorityFolders;
use crate::commands::cert::directory::check_signer;
use crate::failure::Failure;
use crate::files::file_error;
use crate::x509;
use claviger_core::name::IdentityKind;
use std::collections::BTreeSet;
use std::path::Path;

/// Refuses a plan for another cluster, and a node whose certificate does not fit the plan.
pub fn check_fits_directory(plan: &ClusterPlan, last: Option<&ClusterPlan>, out: &Path) -> Result<(), Failure> {
    let Some(last) = last else {
        // Refuse a non-empty directory that has no saved plan. It may come from `cert bootstrap`, which uses other paths for node keys.
        return match std::fs::read_dir(out).is_ok_and(|mut entries| entries.next().is_some()) {
            true => Err(file_error(out, format!("is not empty, and has no {} from a finished run", super::LAST_PLAN))
                .with_next_step("for a new cluster, name a new directory with --out")),
            false => Ok(()),
        };
    };
    let region_offset = plan.region.as_ref().unwrap_or(&plan.cluster).offset;
    for (setting, offset, new, old) in [
        ("cluster", plan.cluster.offset, plan.cluster.value.as_str(), last.cluster.value.as_str()),
        ("domain", plan.domain.offset, plan.domain.value.as_str(), last.domain.value.as_str()),
        ("region", region_offset, plan.region_name(), last.region_name()),
    ] {
        if new != old {
            let problem = format!("{} was made for the {setting} {old}, and this name cannot change", out.display());
            return Err(Failure::new(plan.locate(offset, problem))
                .with_next_step("for another cluster, name a new directory with --out"));
        }
    }
    for node in plan.planned_nodes() {
        let number = node.id();
        let host = node.host;
        let is_installed = !out.join(host_folder(number)).join("tls/peer.key").exists();
        if is_installed && last.find_node(number).is_some_and(|old| old.is_witness != node.is_witness) {
            let problem =
                format!("node {number} is installed, and a node can neither become a witness nor stop being one");
            return Err(Failure::new(plan.locate(host.offset, problem))
                .with_next_step("give this host a node number that was never used"));
        }

        let file = out.join(format!("host-{number}/tls/server.pem"));
        if !file.exists() {
            continue;
        }
        let certified = x509::read_certificates(&file)?.swap_remove(0).hosts;
        if let Some(name) = [host].into_iter().chain(&plan.dns).find(|name| !name.value.is_among(&certified)) {
            let problem =
                format!("the certificate of node {number} is for {}, not for {}", certified.join(", "), name.value);
            return Err(Failure::new(plan.locate(name.offset, problem)).with_next_step(format!(
                "if this is a new machine, give it a node number that was never used. If only its name has changed, delete {} and \
                 any server.key beside it, and run this command again",
                file.display()
            )));
        }
    }
    check_certificates(plan, out)
}

/// Fails if a CA was changed by hand. This check runs before this directory's CAs are copied over the files of hosts and callers.
fn check_certificates(plan: &ClusterPlan, out: &Path) -> Result<(), Failure> {
    let [callers, peers] = AuthorityFolders::both(out);
    if let Some(key) = [&callers, &peers].map(|ca| ca.signer().join("ca.key")).iter().find(|key| !key.exists()) {
        return Err(file_error(key, "is missing").with_next_step(
            "restore the CA's files; if it is lost, name a new directory with --out, and add --take-over",
        ));
    }

    let mut certificates = Vec::new();
    for (number, _) in plan.nodes() {
        let tls = out.join(host_folder(number)).join("tls");
        if tls.exists() && !tls.join("peer.pem").exists() {
            return Err(file_error(&tls.join("peer.pem"), "is missing, and a node cannot change its key")
                .with_next_step("copy the file from /etc/claviger/tls on the node's host"));
        }
        certificates.extend([(tls.join("server.pem"), &callers), (tls.join("peer.pem"), &peers)]);
    }
    for caller in plan.callers() {
        certificates.push((out.join(caller.folder).join("tls.crt"), &callers));
    }

    certificates
        .iter()
        .filter(|(file, _)| file.exists())
        .try_for_each(|(file, authority)| check_signer(file, authority))
}

/// Returns the sections that differ between two configurations of a node. Ignores the founders and the other nodes' addresses,
/// because a running node does not need them.
pub fn list_changed_sections(number: u32, old: &str, new: &str) -> BTreeSet<String> {
    let [old, new] = [old, new].map(|text| {
        let mut config: toml::Table = text.parse().unwrap_or_default();
        config.remove("founders");
        if let Some(toml::Value::Table(peers)) = config.get_mut("peers") {
            peers.retain(|node, _| *node == number.to_string());
        }
        config
    });

    old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)).cloned().collect()
}

/// Warns about changes of the plan that no generated step applies to the running cluster.
pub fn describe_unapplied_changes(plan: &ClusterPlan, last: &ClusterPlan) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut add = |offset: usize, text: String| warnings.push(plan.locate(offset, format!("warning: {text}")));

    for (number, _) in last.nodes().filter(|(number, _)| !plan.has_node(*number)) {
        let text = format!(
            "node {number} stays a member until `claviger operator remove {number}`, a replacement or a recovery removes it"
        );
        add(plan.hosts_offset(), text);
    }

    let uris = |kind: IdentityKind, names: &PlanNames| BTreeSet::from_iter(plan.uris(kind, names));
    let shares = |of: &ClusterPlan| (uris(IdentityKind::Custodian, of.custodians.get_ref()), of.threshold());
    if shares(plan) != shares(last) {
        let text =
            "the custodians and the threshold change only when you issue new shares with `claviger operator rekey`";
        add(plan.custodians.span().start, text.into());
    }

    for (kind, new, old) in [
        (IdentityKind::Operator, plan.administrators.get_ref(), last.administrators.get_ref()),
        (IdentityKind::Operator, &plan.auditors, &last.auditors),
        (IdentityKind::Service, &plan.services, &last.services),
    ] {
        for uri in uris(kind, old).difference(&uris(kind, new)) {
            let text = format!("a caller that you removed keeps its rights until you run `claviger role delete {uri}`");
            add(new.first().map_or(0, |name| name.offset), text);
        }
    }

    for uri in last.backup_uris().iter().filter(|uri| !plan.backup_uris().contains(uri)) {
        add(
            plan.hosts_offset(),
            format!("an old backup program keeps its rights. After the last step, run `claviger role delete {uri}`"),
        );
    }

    if last.max_rotation_period.is_some() && plan.max_rotation_period.is_none() {
        add(0, "the rule max_rotation_period stays until you run `claviger key policy --max-rotation-period 0`".into());
    }
    if last.serve_cut_off_ms().is_some_and(|ms| ms > 0) && plan.serve_cut_off.is_none() {
        add(0, "the rule serve_cut_off stays until you run `claviger key policy --serve-cut-off 0`".into());
    }
    if last.has_slots() && plan.open_by != last.open_by {
        let text = "the old slots can still open the nodes until you run `claviger operator slot remove` for each";
        add(plan.open_by.span().start, text.into());
    }
    warnings
}
