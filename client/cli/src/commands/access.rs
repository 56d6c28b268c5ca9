//! `claviger access`: keeps the policy, keys and grants of each tenant in a file.

mod apply;
mod cluster_state;
mod export;
mod file;
mod grant_plan;
mod key_plan;
mod plan;
mod render;
mod step;
#[cfg(test)]
mod tests;

use crate::confirm::confirm_only_if_interactive;
use crate::display::pluralize;
use crate::failure::{EXIT_DIFFERENT, Failure};
use crate::output::{CommandReport, Printer, warn};
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use clap::{Args, Subcommand};
use claviger_client::Client;
use cluster_state::ClusterState;
use file::AccessFile;
use plan::AccessPlan;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

pub const EXAMPLES: &str = "\
One TOML file describes one tenant:

    tenant = \"shop\"
    administrators = [\"spiffe://example.org/claviger/operator/tina\"]
    [policy]
    max_rotation_period = 90
    [keys]
    orders = { algorithm = \"aes_256_gcm\", protected = true }
    [grants]
    \"spiffe://example.org/claviger/service/cart\" = [\"orders=encrypt,decrypt\"]

The file owns all grants and administrators of its tenant, so `apply` revokes those that it does not list. Keys, \
settings, JWT subjects and tenants that no file lists are reported, and stay as they are. If such a subject or tenant \
has rights and no expiry, that is a difference. docs/access-in-git.md describes all fields.

Examples:
  claviger access export --out access
  claviger access diff access
  claviger access apply access";
const EXPORT_EXAMPLES: &str = "\
With --out, the command writes one file for each tenant that you may read, or for the tenant in --tenant. Without \
--out, it prints the file of the tenant in --tenant. The files contain no secrets.

Examples:
  claviger access export --out access
  claviger access export --tenant shop";
const DIFF_EXAMPLES: &str = "\
The command changes nothing, and the role auditor is enough. It exits 0 if the cluster matches the files, 4 if it \
differs, and 1 after an error.

Examples:
  claviger access diff access
  claviger access diff access/shop.toml --output json";
const APPLY_EXAMPLES: &str = "\
The command shows its plan, and asks for confirmation at a terminal. It grants before it revokes. If a change fails or \
waits for custodians, the command goes on with the others, and exits 1. You can interrupt it, and run it again.

Tenant administrators can apply the keys and grants of their tenants. The policy, administrators and JWT subjects need \
a cluster administrator.

Examples:
  claviger access apply access
  claviger access apply access/shop.toml --yes";

/// What to do with the files.
#[derive(Subcommand)]
pub enum AccessVerb {
    /// Write the policy, keys, administrators, grants and JWT subjects of tenants to files.
    #[command(after_help = EXPORT_EXAMPLES)]
    Export(export::AccessExportArgs),
    /// Show how the cluster differs from the files.
    #[command(after_help = DIFF_EXAMPLES)]
    Diff(AccessFileArgs),
    /// Change the cluster so that it matches the files.
    #[command(after_help = APPLY_EXAMPLES)]
    Apply(AccessApplyArgs),
}

/// Which files.
#[derive(Args)]
pub struct AccessFileArgs {
    /// The files, or directories with files named *.toml. --tenant selects one of them.
    #[arg(value_name = "FILE", required = true)]
    paths: Vec<PathBuf>,
}

/// What to apply.
#[derive(Args)]
pub struct AccessApplyArgs {
    #[command(flatten)]
    files: AccessFileArgs,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

pub async fn run(verb: AccessVerb, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    match verb {
        AccessVerb::Export(args) => export::run(&args, settings).await,
        AccessVerb::Diff(args) => diff(&args, settings).await,
        AccessVerb::Apply(args) => apply(&args, settings, out).await,
    }
}

async fn diff(args: &AccessFileArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let files = file::read_all(&args.paths, settings.tenant_option())?;
    let client = settings.new_client()?;
    let caller = OwnRights::fetch(&client).await?;

    let directory = args.paths.iter().find(|path| path.is_dir()).map(PathBuf::as_path);
    let plan = fetch_plan(&client, &caller, directory, &files, settings).await?;
    let exit = if plan.steps.is_empty() { 0 } else { EXIT_DIFFERENT };
    Ok(CommandReport { exit, ..render::plan_report(&plan) })
}

async fn apply(args: &AccessApplyArgs, settings: &CliSettings, out: &Printer) -> Result<CommandReport, Failure> {
    let files = file::read_all(&args.files.paths, settings.tenant_option())?;
    // Use the client for slow calls, because it takes seconds to create an RSA key or a key in an HSM.
    let client = settings.client_for_slow_calls()?;
    let caller = OwnRights::fetch(&client).await?;
    check_caller_may_apply(&caller, &files)?;

    // `apply` accepts a directory that has files for only some tenants. Only `diff` reports a tenant without a file as a difference.
    let plan = fetch_plan(&client, &caller, None, &files, settings).await?;
    apply::refuse_to_revoke_own_rights(&plan.steps, client.identity())?;
    if plan.steps.is_empty() {
        return Ok(crate::revocation::await_all_nodes(&client, render::plan_report(&plan)).await);
    }

    out.print_progress(&render::plan_report(&plan).text)?;
    if !args.yes {
        let warning = format!("The plan has {}.", pluralize(plan.steps.len(), "change"));
        confirm_only_if_interactive(&warning, "apply it")?;
    }

    let is_cluster_administrator = caller.may_change_roles();
    let outcomes =
        apply::run_steps(&plan.steps, is_cluster_administrator, async |step| apply::send(&client, step).await).await;

    let report = render::outcome_report(&plan, &outcomes);
    let has_changed = outcomes.iter().any(|outcome| matches!(outcome, apply::Outcome::Done));
    Ok(if has_changed { crate::revocation::await_all_nodes(&client, report).await } else { report })
}

async fn fetch_plan(
    client: &Client,
    caller: &OwnRights,
    directory: Option<&Path>,
    files: &[AccessFile],
    settings: &CliSettings,
) -> Result<AccessPlan, Failure> {
    let tenants = BTreeSet::from_iter(files.iter().map(|file| file.tenant.clone()));
    let state = ClusterState::fetch(client, caller, Some(tenants)).await?;

    let mut plan = AccessPlan::build(files, &state);
    if settings.tenant_option().is_none() {
        plan.add_unlisted_tenants(&state, directory);
    }

    for warning in &plan.warnings {
        warn(warning);
    }
    Ok(plan)
}

fn check_caller_may_apply(caller: &OwnRights, files: &[AccessFile]) -> Result<(), Failure> {
    let administered = caller.administered_tenants();
    let Some(file) = files.iter().find(|file| !caller.may_change_roles() && !administered.contains(&file.tenant))
    else {
        return Ok(());
    };

    let message = format!("{}: you administer neither the cluster nor the tenant {}", file.start(), file.tenant);
    Err(Failure::new(message)
        .with_reason("denied")
        .with_next_step("use an administrator's certificate, or select your own tenant with --tenant"))
}
