//! `claviger plan`: turns the description of a cluster into the files and commands that set it up. It calls no node.

mod changes;
mod cluster_plan;
mod folders;
mod host_files;
mod node_settings;
mod regions;
mod renewal;
mod steps;
mod takeover;

use crate::commands::cert::authority::{AuthorityFolders, CaChangeStep, ensure_authorities};
use crate::commands::cert::directory::CertificateDirectory;
use crate::failure::Failure;
use crate::files::{self, file_error};
use crate::output::{CommandReport, format_table, warn};
use clap::Args;
use cluster_plan::{ClusterPlan, host_folder};
use folders::{PlannedFolder, write_generated_files};
use node_settings::AuditLimits;
use serde_json::json;
use std::path::{Path, PathBuf};
use steps::PlanStep;

pub const EXAMPLES: &str = "\
FILE describes a cluster on hosts with systemd:

    cluster = \"acme\"
    domain = \"example.org\"
    administrators = [\"olga\", \"piet\"]
    custodians = [\"ada\", \"ben\", \"cleo\", \"dan\", \"eve\"]
    open_by = \"custodians\"    # or \"hsm\" or \"program\"
    max_rotation_period = 90  # days
    notify = \"mail -s Claviger ops@example.org\"
    [hosts]
    1 = \"claviger-1.example.org\"
    2 = \"claviger-2.example.org\"
    3 = \"claviger-3.example.org\"
    [backup]
    host = \"backup.example.org\"
    to = \"/srv/backups/acme\"

The command checks the whole plan first. With --out, it then writes a directory for each host and each person, and \
prints the remaining steps. It copies nothing to other machines. docs/plan.md describes all settings, and \
docs/regions.md has plans for two and three regions.

To add a host or a caller, change the plan and run the command again. It never replaces a key. Once a year, run \
the generated renew.sh and deploy.sh.

Examples:
  claviger plan plan.toml               # only check the plan
  claviger plan plan.toml --out acme";

/// A copy of the plan of the last run.
const LAST_PLAN: &str = ".last-plan.toml";
/// `init.sh` writes this copy after it has initialized the cluster.
const INITIAL_PLAN: &str = ".initial-plan.toml";
/// A marker file that is created only in a new output directory. If it exists, `configure.sh` sets the key policy and deletes the marker.
/// So the script never changes the policy of an existing cluster, and never overrides an administrator's later choice.
const PENDING_KEY_POLICY: &str = ".pending-key-policy";
/// Marks the directory of a node whose settings have changed, until `deploy.sh` has installed them.
const RESTART_NEEDED: &str = ".restart-needed";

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
    /// Also renew the certificates of all hosts and callers in the plan, as renew.sh does. Their keys stay the same.
    #[arg(long, requires = "out")]
    renew: bool,
    /// Take one of the three steps that replace both CAs, and renew the certificates.
    #[arg(long, value_enum, value_name = "STEP", requires = "out")]
    change_ca: Option<CaChangeStep>,
    /// Build a new directory for running hosts, after the old directory and its CA keys were lost.
    #[arg(long, requires = "out", conflicts_with_all = ["renew", "change_ca"])]
    take_over: bool,
}

pub fn run(args: &PlanArgs) -> Result<CommandReport, Failure> {
    let plan = ClusterPlan::read(&args.file)?;

    match &args.out {
        None => {
            let mut report = build_report(&plan, Vec::new(), &[], &[]);
            report.text += "\nThe plan is valid. To write its files, add --out DIR.";
            Ok(report)
        }
        Some(out) if args.take_over => take_over(&plan, out),
        Some(out) => apply_plan(args, &plan, out),
    }
}

fn apply_plan(args: &PlanArgs, plan: &ClusterPlan, out: &Path) -> Result<CommandReport, Failure> {
    let read_copy = |name: &str| out.join(name).exists().then(|| ClusterPlan::read(&out.join(name))).transpose();
    let last = read_copy(LAST_PLAN)?;
    let initial = read_copy(INITIAL_PLAN)?;
    let is_renewal = args.renew || args.change_ca.is_some();

    changes::check_fits_directory(plan, last.as_ref(), out)?;
    if last.is_none() {
        if is_renewal {
            return Err(file_error(out, "has no certificates to renew")
                .with_next_step("name the cluster's directory with --out; if it is lost, use --take-over instead"));
        }
        create_directory(plan, out)?;
    }

    if args.change_ca == Some(CaChangeStep::Retire) {
        renewal::check_no_folder_is_missing(plan, out)?;
    }

    let renews = is_renewal && prepare_authorities(plan, out, args.change_ca)?;
    let folders = write_folders(plan, last.as_ref(), out, renews)?;
    let mut steps = match &initial {
        None => steps::list_first_steps(plan, out),
        Some(initial) => steps::list_later_steps(plan, initial, out),
    };
    if !is_renewal && plan.certificate_days().is_none() {
        steps.splice(..0, renewal::overdue_renewal_step(out, &folders));
    }
    write_scripts(plan, initial.as_ref().unwrap_or(plan), out, &steps)?;

    let mut warnings = renewal::list_warnings(out, &folders, renews)?;
    warnings.extend(renewal::list_rsa_warnings(plan, out)?);
    if let Some(last) = last.as_ref().filter(|_| initial.is_some()) {
        warnings.extend(changes::describe_unapplied_changes(plan, last));
    }
    if is_renewal {
        steps = renewal::list_renewal_steps(out, &folders, args.change_ca.is_some());
        if last.is_some_and(|last| last.text() != plan.text()) {
            let text = format!("The plan has changed too, so also follow {}.", out.join("STEPS.txt").display());
            steps.push(steps::new_step(text, []));
        }
    }
    Ok(build_report(plan, warnings, &folders, &steps))
}

/// Runs `--take-over` in two passes. The first pass only writes a script, which fetches the hosts' files and starts the second pass.
fn take_over(plan: &ClusterPlan, out: &Path) -> Result<CommandReport, Failure> {
    takeover::write_fetch_script(plan, out)?;
    if !takeover::has_fetched_all(plan, out) {
        let text =
            "Fetch the nodes' certificates and settings over ssh, and write the directory. This changes no node.";
        let fetch = steps::new_step(text, [steps::script_command(out, takeover::SCRIPT)]);
        return Ok(build_report(plan, Vec::new(), &[], &[fetch]));
    }

    let warnings = takeover::adopt_hosts(plan, out)?;
    let folders = write_folders(plan, None, out, false)?;
    let steps = renewal::list_takeover_steps(out);
    write_scripts(plan, plan, out, &steps)?;
    Ok(build_report(plan, warnings, &folders, &steps))
}

/// Writes the CAs, and the defaults that apply only to a new cluster.
fn create_directory(plan: &ClusterPlan, out: &Path) -> Result<(), Failure> {
    ensure_authorities(out, plan.callers_ca)?;
    AuditLimits::OF_NEW_CLUSTER.save_as_default(out)?;

    let note = "configure.sh will make rotations wait for a backup.\n";
    write_generated_files(out, &[(PENDING_KEY_POLICY, note.into())]).map(drop)
}

/// Returns true if the CAs can renew certificates. If they cannot, only the first step of a CA change may proceed, because that
/// step creates working CAs.
fn prepare_authorities(plan: &ClusterPlan, out: &Path, step: Option<CaChangeStep>) -> Result<bool, Failure> {
    if let Some(step) = step {
        for authority in AuthorityFolders::both(out) {
            authority.apply_step(step, plan.callers_ca)?;
        }
    }

    match renewal::check_can_sign(out) {
        Ok(()) => Ok(true),
        Err(_) if step == Some(CaChangeStep::Trust) => Ok(false),
        Err(failure) => Err(failure),
    }
}

fn write_folders(
    plan: &ClusterPlan,
    last: Option<&ClusterPlan>,
    out: &Path,
    renews: bool,
) -> Result<Vec<PlannedFolder>, Failure> {
    write_generated_files(out, &[(".gitignore", "*\n".into())])?;
    files::create_private_dir(&out.join("public-files"))?;

    let node_folders = plan.nodes().map(|(number, _)| out.join(host_folder(number)).join("tls"));
    let mut directory = CertificateDirectory::open(out, node_folders, plan.certificate_days(), renews)?;

    let mut folders = folders::write_hosts(plan, last, &mut directory)?;
    folders.extend(folders::write_callers(plan, last, &mut directory)?);
    Ok(folders)
}

fn write_scripts(plan: &ClusterPlan, initial: &ClusterPlan, out: &Path, steps: &[PlanStep]) -> Result<(), Failure> {
    write_generated_files(out, &steps::render_scripts(plan, initial))?;
    write_generated_files(out, &[("STEPS.txt", steps::format_steps(steps)), (LAST_PLAN, plan.text().into())]).map(drop)
}

fn build_report(
    plan: &ClusterPlan,
    run_warnings: Vec<String>,
    folders: &[PlannedFolder],
    steps: &[PlanStep],
) -> CommandReport {
    let warnings = [plan.warnings(), run_warnings].concat();
    for warning in &warnings {
        warn(warning);
    }

    let mut rows = Vec::new();
    let mut directories = Vec::new();
    for folder in folders {
        let path = folder.path.display().to_string();
        let expiry = folder.certificate_expiry.map(|time| time.to_string());
        directories
            .push(json!({ "directory": path, "state": folder.state(), "owner": folder.owner, "expire_time": expiry }));

        let day = expiry.unwrap_or_default().split('T').take(1).collect();
        rows.push(vec![path, folder.state().into(), day, folder.owner.clone()]);
    }

    let mut text = plan.summary();
    if !rows.is_empty() {
        text += &format!("\n\n{}", format_table(&["directory", "files", "expires", "for"], &rows));
    }
    if !steps.is_empty() {
        text += &format!("\n\nNext steps:\n\n{}", steps::format_steps(steps));
    }
    CommandReport::new(json!({ "warnings": warnings, "directories": directories, "steps": steps }), text)
}
