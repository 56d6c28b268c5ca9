//! `claviger plan`: turns the description of a cluster into the files and commands that set it up. It calls no node.

mod changes;
mod cluster_plan;
mod host_files;
mod steps;

use crate::commands::cert::bootstrap::{self, CALLER_CONFIG};
use crate::failure::Failure;
use crate::files::{self, ReadableBy, file_error};
use crate::output::{CommandReport, format_table, warn};
use crate::x509;
use clap::Args;
use claviger_core::name::IdentityKind;
use claviger_core::time::UnixMs;
use cluster_plan::ClusterPlan;
use serde_json::json;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
FILE describes a cluster on hosts with systemd:

    cluster = \"acme\"
    domain = \"example.org\"
    administrators = [\"olga\", \"piet\"]
    custodians = [\"ada\", \"ben\", \"cleo\", \"dan\", \"eve\"]
    open_by = \"custodians\"    # or \"hsm\" or \"program\"
    [hosts]
    1 = \"claviger-1.example.org\"
    2 = \"claviger-2.example.org\"
    3 = \"claviger-3.example.org\"
    [backup]
    host = \"backup.example.org\"
    to = \"/srv/backups/acme\"

The command checks the whole plan first. With --out, it then writes a directory for each host and each person, and \
prints the remaining steps. It copies nothing to other machines. docs/plan.md describes all settings.

To add a host or a caller, change the plan and run the command again. It never replaces a key or a certificate.

Examples:
  claviger plan plan.toml               # only check the plan
  claviger plan plan.toml --out acme";

/// A copy of the plan of the last run.
const LAST_PLAN: &str = ".last-plan.toml";
/// `init.sh` writes this copy after it has initialized the cluster.
const INITIAL_PLAN: &str = ".initial-plan.toml";
/// Only a new directory gets this file. `configure.sh` then sets the key policy and deletes the file, so it changes neither an older
/// cluster nor an administrator's later choice.
const PENDING_KEY_POLICY: &str = ".pending-key-policy";

/// A plan, and where its files go.
#[derive(Args)]
pub struct PlanArgs {
    /// The plan (TOML).
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// The output directory. It must be new, empty, or from an earlier run for the same cluster. Without this option,
    /// the command only checks the plan.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

/// What a run did with the directory of one host or caller.
struct PlannedFolder {
    path: PathBuf,
    owner: String,
    state: &'static str,
    certificate_expiry: Option<UnixMs>,
}

pub fn run(args: &PlanArgs) -> Result<CommandReport, Failure> {
    let plan = ClusterPlan::read(&args.file)?;
    let mut warnings = plan.warnings();
    let Some(out) = &args.out else {
        warnings.iter().for_each(|warning| warn(warning));
        let text = format!("{}\nThe plan is valid. To write its files, add --out DIR.", plan.summary());
        return Ok(CommandReport::new(json!({ "warnings": warnings, "directories": [], "steps": [] }), text));
    };
    let read_copy = |name: &str| out.join(name).exists().then(|| ClusterPlan::read(&out.join(name))).transpose();
    let (last, initial) = (read_copy(LAST_PLAN)?, read_copy(INITIAL_PLAN)?);
    changes::check_fits_directory(&plan, last.as_ref(), out)?;
    if let Some(last) = last.as_ref().filter(|_| initial.is_some()) {
        warnings.extend(changes::describe_unapplied_changes(&plan, last));
    }
    warnings.iter().for_each(|warning| warn(warning));

    bootstrap::ensure_authorities(out)?;
    write_generated_files(out, &[(".gitignore", "*\n".into())])?;
    if last.is_none() {
        write_generated_files(
            out,
            &[(PENDING_KEY_POLICY, "configure.sh will make rotations wait for a backup.\n".into())],
        )?;
    }
    files::create_private_dir(&out.join("public-files"))?;
    let mut folders = write_hosts(&plan, last.as_ref(), out)?;
    folders.extend(write_callers(&plan, last.as_ref(), out)?);
    let steps = match &initial {
        None => steps::list_first_steps(&plan, out),
        Some(initial) => steps::list_later_steps(&plan, initial, out),
    };
    let steps_text = steps::format_steps(&steps);
    write_generated_files(out, &steps::render_scripts(&plan))?;
    write_generated_files(out, &[("STEPS.txt", steps_text.clone()), (LAST_PLAN, plan.text().to_owned())])?;

    let expiry = |folder: &PlannedFolder| folder.certificate_expiry.map(|time| time.to_string());
    let row = |folder: &PlannedFolder| {
        let day = expiry(folder).unwrap_or_default().split('T').take(1).collect();
        vec![folder.path.display().to_string(), folder.state.into(), day, folder.owner.clone()]
    };
    let table = format_table(&["directory", "files", "expires", "for"], &folders.iter().map(row).collect::<Vec<_>>());
    let directories = folders.iter().map(|folder| {
        json!({ "directory": folder.path.to_string_lossy(), "state": folder.state, "owner": folder.owner, "expire_time": expiry(folder) })
    });
    Ok(CommandReport::new(
        json!({ "warnings": warnings, "directories": directories.collect::<Vec<_>>(), "steps": steps }),
        format!(
            "{}\n\n{table}\n\nNext steps, also in {}:\n\n{steps_text}",
            plan.summary(),
            out.join("STEPS.txt").display()
        ),
    ))
}

fn write_hosts(plan: &ClusterPlan, last: Option<&ClusterPlan>, out: &Path) -> Result<Vec<PlannedFolder>, Failure> {
    let mut folders = Vec::new();
    for (number, host) in plan.nodes() {
        let mut folder = PlannedFolder::moved_away(out.join(format!("host-{number}")), host.to_string());
        let tls = folder.path.join("tls");
        if folder.path.exists() || !last.is_some_and(|last| last.has_node(number)) {
            let owner = plan.identity(IdentityKind::Node, &number.to_string().parse().expect("digits"));
            let is_new = bootstrap::ensure_node_certificates(out, &tls, &owner, &plan.certificate_hosts(host))?;
            folder.fill(is_new, &["tls/server.pem", "tls/peer.pem"], &host_files::render_node(plan, number))?;
        }
        folders.push(folder);
    }
    Ok(folders)
}

fn write_callers(plan: &ClusterPlan, last: Option<&ClusterPlan>, out: &Path) -> Result<Vec<PlannedFolder>, Failure> {
    let mut folders = Vec::new();
    for (kind, name) in plan.callers() {
        let owner = plan.identity(kind, &name);
        let mut folder = PlannedFolder::moved_away(out.join(format!("{}-{name}", kind.as_str())), owner.to_string());
        if folder.path.exists() || !last.is_some_and(|last| last.callers().contains(&(kind, name.clone()))) {
            let mut generated =
                vec![("config.toml", format!("addr = \"{}\"\n{CALLER_CONFIG}", plan.addresses().join(",")))];
            if kind == IdentityKind::Custodian {
                generated.push(("STEPS.txt", steps::format_steps(&steps::list_custodian_steps(plan, &name))));
            } else if owner == plan.backup_identity() {
                generated.extend(host_files::render_backup(plan));
            }
            let is_new = bootstrap::ensure_caller_certificate(out, &folder.path, &owner)?;
            folder.fill(is_new, &["tls.crt"], &generated)?;
        }
        folders.push(folder);
    }
    Ok(folders)
}

impl PlannedFolder {
    /// A directory that an earlier run wrote may now be with its owner. Writing it again would give the owner a second key.
    fn moved_away(path: PathBuf, owner: String) -> PlannedFolder {
        PlannedFolder { path, owner, state: "moved away", certificate_expiry: None }
    }

    fn fill(&mut self, is_new: bool, certificates: &[&str], generated: &[(&str, String)]) -> Result<(), Failure> {
        self.state = match (is_new, write_generated_files(&self.path, generated)?) {
            (true, _) => "new",
            (false, true) => "changed",
            (false, false) => "kept",
        };
        for name in certificates {
            let expiry = x509::read_certificates(&self.path.join(name))?[0].not_after;
            self.certificate_expiry = self.certificate_expiry.into_iter().chain([expiry]).min();
        }
        Ok(())
    }
}

/// True if a file has changed. The old text of a configuration is kept beside it, because people edit those.
fn write_generated_files(folder: &Path, generated: &[(&str, String)]) -> Result<bool, Failure> {
    let mut has_changed = false;
    for (name, text) in generated {
        let path = folder.join(name);
        match std::fs::read(&path) {
            Ok(old) if old == text.as_bytes() => continue,
            Ok(_) if name.ends_with(".sh") || name.ends_with(".txt") || name.starts_with('.') => {}
            Ok(_) => drop(files::rename_to_backup(&path)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(file_error(&path, error)),
        }
        files::write_atomically(&path, text.as_bytes(), ReadableBy::Anyone)?;
        has_changed = true;
    }
    Ok(has_changed)
}
