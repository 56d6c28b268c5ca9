//! Writes the directory of each host and each caller.

use super::cluster_plan::{ClusterPlan, PlannedCaller, host_folder};
use super::node_settings::AuditLimits;
use super::{RESTART_NEEDED, changes, host_files, steps};
use crate::commands::cert::authority::{AuthorityFolders, RETIRED_CAS, read_pem};
use crate::commands::cert::bootstrap::CALLER_CONFIG;
use crate::commands::cert::directory::{CertificateDirectory, CertificateState};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::x509;
use claviger_core::name::IdentityKind;
use claviger_core::time::UnixMs;
use std::fs;
use std::path::{Path, PathBuf};

/// What a run did with the directory of one host or caller.
pub struct PlannedFolder {
    pub path: PathBuf,
    pub owner: String,
    /// The state of the certificate. None if the directory was moved away after an earlier run.
    pub certificate: Option<CertificateState>,
    pub certificate_expiry: Option<UnixMs>,
    has_changed: bool,
}

pub fn write_hosts(
    plan: &ClusterPlan,
    last: Option<&ClusterPlan>,
    directory: &mut CertificateDirectory<'_>,
) -> Result<Vec<PlannedFolder>, Failure> {
    let out = directory.path;
    let audit = AuditLimits::read(plan, out)?;
    let authorities = [
        ("tls/callers-ca.pem", AuthorityFolders::callers(out).read_trusted_pem()?),
        ("tls/peers-ca.pem", AuthorityFolders::peers(out).read_trusted_pem()?),
        (RETIRED_CAS, read_pem(&out.join(RETIRED_CAS))?),
    ];

    let mut folders = Vec::new();
    for (number, host) in plan.nodes() {
        let mut folder = PlannedFolder::moved_away(out.join(host_folder(number)), host.to_string());
        if folder.path.exists() || !last.is_some_and(|last| last.has_node(number)) {
            let mut generated = host_files::render_node(plan, number, audit);
            if needs_restart(out, number, &generated) {
                generated.insert(0, (RESTART_NEEDED, "The node's settings have changed.\n".into()));
            }
            generated.extend(authorities.clone());

            let tls = folder.path.join("tls");
            let state = directory.ensure_node(&tls, &plan.node_identity(number), &plan.certificate_hosts(host))?;
            folder.fill(state, &["tls/server.pem", "tls/peer.pem"], &generated)?;
        }
        folders.push(folder);
    }
    Ok(folders)
}

fn needs_restart(out: &Path, number: u32, generated: &[(&str, String)]) -> bool {
    let folder = out.join(host_folder(number));
    let may_be_running = out.join(super::INITIAL_PLAN).exists() || !folder.join("tls/peer.key").exists();

    let differs = |(name, new): &(&str, String)| match (*name, fs::read_to_string(folder.join(name))) {
        // A change in `[audit]` needs no restart, because a running node rereads the limits of its audit log.
        ("clavigerd.toml", Ok(old)) => {
            changes::list_changed_sections(number, &old, new).iter().any(|section| section != "audit")
        }
        ("unit.conf", Ok(old)) => old != *new,
        _ => false,
    };
    may_be_running && generated.iter().any(differs)
}

pub fn write_callers(
    plan: &ClusterPlan,
    last: Option<&ClusterPlan>,
    directory: &mut CertificateDirectory<'_>,
) -> Result<Vec<PlannedFolder>, Failure> {
    let out = directory.path;
    let trusted_cas = AuthorityFolders::callers(out).read_trusted_pem()?;

    let mut folders = Vec::new();
    for caller in plan.callers() {
        let owner = plan.identity(caller.kind, &caller.name);
        let mut folder = PlannedFolder::moved_away(out.join(&caller.folder), owner.to_string());
        if folder.path.exists()
            || !last.is_some_and(|last| last.callers().iter().any(|old| old.folder == caller.folder))
        {
            let configs = render_caller_configs(plan, &caller, &folder.path);
            let mut generated = Vec::from_iter(configs.iter().map(|(name, text)| (name.as_str(), text.clone())));
            generated.push(("ca.crt", trusted_cas.clone()));

            if caller.kind == IdentityKind::Custodian {
                generated.push(("STEPS.txt", steps::format_steps(&steps::list_custodian_steps(plan, &caller.name))));
            } else if let Some(backup) = &caller.backup {
                generated.extend(host_files::render_backup(plan, backup));
                generated.push((RETIRED_CAS, read_pem(&out.join(RETIRED_CAS))?));
            }

            let state = directory.ensure_caller(&folder.path, &owner)?;
            folder.fill(state, &["tls.crt"], &generated)?;
        }
        folders.push(folder);
    }
    Ok(folders)
}

/// `config.toml` lists the voters first. Each region gets an additional file that lists the region's own nodes first.
fn render_caller_configs(plan: &ClusterPlan, caller: &PlannedCaller<'_>, folder: &Path) -> Vec<(String, String)> {
    // Do not add `share_file` and `private_file` to an existing config.toml that lacks them. That custodian may still run release 0.5.0,
    // which refuses these settings.
    let knows_files = fs::read_to_string(folder.join("config.toml")).map_or(true, |old| old.contains("share_file"));
    let files = match caller.kind {
        IdentityKind::Custodian if knows_files => {
            let path = format!("~/{}/{}", caller.folder, caller.name);
            format!("share_file = \"{path}.share\"\nprivate_file = \"{path}.custodian\"\n")
        }
        _ => String::new(),
    };

    let with_witnesses = caller.kind == IdentityKind::Operator || caller.backup.is_some();
    let render =
        |region| format!("addr = \"{}\"\n{CALLER_CONFIG}{files}", plan.format_addresses(region, with_witnesses));
    if let Some(backup) = &caller.backup {
        return vec![("config.toml".into(), render(backup.region))];
    }

    let regional = plan.serving_regions().map(|region| (format!("config-{region}.toml"), render(Some(region))));
    [("config.toml".into(), render(None))].into_iter().chain(regional).collect()
}

impl PlannedFolder {
    /// Returns the result for a skipped directory: one that an earlier run wrote, and that is now missing. It may have been handed to its
    /// owner, so writing it again would give the owner a second key.
    fn moved_away(path: PathBuf, owner: String) -> PlannedFolder {
        PlannedFolder { path, owner, certificate: None, certificate_expiry: None, has_changed: false }
    }

    fn fill(
        &mut self,
        state: CertificateState,
        certificates: &[&str],
        generated: &[(&str, String)],
    ) -> Result<(), Failure> {
        self.certificate = Some(state);
        self.has_changed = write_generated_files(&self.path, generated)?;

        for name in certificates {
            let expiry = x509::read_certificates(&self.path.join(name))?[0].not_after;
            self.certificate_expiry = self.certificate_expiry.into_iter().chain([expiry]).min();
        }
        Ok(())
    }

    pub fn state(&self) -> &'static str {
        match self.certificate {
            None => "moved away",
            Some(CertificateState::Kept) if self.has_changed => "changed",
            Some(state) => state.as_str(),
        }
    }
}

/// Returns true if a file has changed. Keeps a backup of each replaced configuration file, because people edit these files by hand.
pub fn write_generated_files(folder: &Path, generated: &[(&str, String)]) -> Result<bool, Failure> {
    let mut has_changed = false;
    for (name, text) in generated {
        let path = folder.join(name);
        match fs::read(&path) {
            Ok(old) if old == text.as_bytes() => continue,
            Ok(_) if ["clavigerd.toml", "config.toml", "unit.conf", "env"].contains(name) => {
                drop(files::rename_to_backup(&path)?)
            }
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(file_error(&path, error)),
        }

        files::write_atomically(&path, text.as_bytes(), ReadableBy::Anyone)?;
        has_changed = true;
    }
    Ok(has_changed)
}
