//! The versions of a key: shows them, and changes their states.

use super::{KeyNameArgs, full_key_name, key_report};
use crate::confirm::confirm_only_if_interactive;
use crate::display::{format_timestamp, is_in_hsm, last_use_date, version_state_label};
use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::period;
use crate::settings::CliSettings;
use clap::{ArgGroup, Args};
use claviger_client::v1;

pub const DESTROY_EXAMPLES: &str = "\
Every node immediately refuses to use the versions. You can undo this with `claviger key restore` during the waiting \
period, which is 30 days by default. After that period, data encrypted with these versions can never be decrypted. \
`claviger key get` shows when each version was last used.

Examples:
  claviger key destroy invoices --version 1
  claviger key destroy invoices --all";
pub const RESTORE_EXAMPLES: &str = "\
Restored versions are disabled. To use them again, run `claviger key enable`.

Examples:
  claviger key restore invoices --version 1
  claviger key enable invoices --version 1";

/// A key, or one of its versions.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct KeyOrVersionArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// Change only this version.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

/// One version, or all.
#[derive(Args)]
#[command(disable_version_flag = true, group(ArgGroup::new("which").required(true)))]
pub struct VersionSelectionArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// Select this version.
    #[arg(long, group = "which", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// Select all versions.
    #[arg(long, group = "which")]
    all: bool,
}

/// What to destroy.
#[derive(Args)]
pub struct KeyDestroyArgs {
    #[command(flatten)]
    chosen: VersionSelectionArgs,
    /// Do not ask for confirmation. The command asks only on a terminal.
    #[arg(long)]
    yes: bool,
}

pub async fn enable_key_or_version(args: KeyOrVersionArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (client, name) = (settings.new_client()?, full_key_name(&args.key, settings)?);
    match args.version {
        Some(version) => client
            .enable_key_version(&name, version)
            .await
            .map(|response| version_change_report(response.key, response.revision))?,
        None => client.enable_key(&name).await.map(|response| key_report(response.key, response.revision))?,
    }
}

pub async fn disable_key_or_version(args: KeyOrVersionArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let (client, name) = (settings.new_client()?, full_key_name(&args.key, settings)?);
    match args.version {
        Some(version) => client
            .disable_key_version(&name, version)
            .await
            .map(|response| version_change_report(response.key, response.revision))?,
        None => client.disable_key(&name).await.map(|response| key_report(response.key, response.revision))?,
    }
}

pub async fn schedule_destruction(
    KeyDestroyArgs { chosen, yes }: KeyDestroyArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let (client, name) = (settings.new_client()?, full_key_name(&chosen.key, settings)?);
    let before = client.get_key(&name).await?.key.unwrap_or_default();
    let selected = before.versions.iter().filter(|version| chosen.all || chosen.version == Some(version.number));
    let what = chosen.version.map_or_else(|| format!("The key {name}"), |number| format!("Version {number} of {name}"));
    let used = selected
        .filter_map(last_use_date)
        .max()
        .map_or("has no recorded use".into(), |day| format!("was last used on {day}"));
    if !yes {
        confirm_only_if_interactive(&format!("{what} {used}. It stops working now."), "schedule its destruction")?;
    }
    let request = v1::DestroyKeyVersionRequest {
        name,
        version: chosen.version.unwrap_or(0),
        all_versions: chosen.all,
        ..Default::default()
    };
    let response = client.destroy_key_version(request).await?;
    let mut report = version_change_report(response.key, response.revision)?;
    report.text += &format!("\n\n{what} {used}. `claviger key restore` brings it back until the time above.");
    if is_in_hsm(&before) {
        report.text += "\nThe private key stays in the HSM until you delete it there. Note its ID now: `claviger key get` shows it.";
    }
    Ok(report)
}

pub async fn cancel_scheduled_destruction(
    args: VersionSelectionArgs,
    settings: &CliSettings,
) -> Result<CommandReport, Failure> {
    let (name, version) = (full_key_name(&args.key, settings)?, args.version.unwrap_or(0));
    let request = v1::RestoreKeyVersionRequest { name, version, all_versions: args.all, ..Default::default() };
    let response = settings.new_client()?.restore_key_version(request).await?;
    let mut report = version_change_report(response.key, response.revision)?;
    report.text +=
        &format!("\n\nRestored versions are disabled. To use one: `claviger key enable {} --version N`", args.key.name);
    Ok(report)
}

/// A key with its policy and its versions, from `GetKey`.
pub fn detailed_key_report(key: Option<v1::Key>, revision: u64) -> Result<CommandReport, Failure> {
    let (mut report, key) = (key_report(key.clone(), revision)?, key.unwrap_or_default());
    report.json["next_version"] = prepared_next_version(&key).into();
    let Some(wait) = key.destroy_scheduled_duration else { return Ok(report) };
    let every = |every| {
        format!("every {}, next at {}", period::to_text(every), format_timestamp(key.next_rotation_time.as_ref()))
    };
    report.text += &format!(
        "\n\nrotation     {}\ndestruction  {}waits {}\nexport       {}\n\n{}",
        key.rotation_period.map_or("by hand".into(), every),
        if key.deletion_protected { "protected; " } else { "" },
        period::to_text(wait),
        if key.exportable { "allowed" } else { "never" },
        version_table(&key, &VERSION_COLUMNS)
    );
    report.text += &super::hsm::objects_text(&key);
    Ok(report)
}

/// Leaves out the column `last use`: the response to a change does not contain it.
fn version_change_report(key: Option<v1::Key>, revision: u64) -> Result<CommandReport, Failure> {
    let text =
        key.as_ref().map(|key| version_table(key, &VERSION_COLUMNS[..VERSION_COLUMNS.len() - 1])).unwrap_or_default();
    Ok(CommandReport { text, ..key_report(key, revision)? })
}

/// The version that `key prepare` has added to a signing key: it signs after the next rotation.
fn prepared_next_version(key: &v1::Key) -> Option<u32> {
    key.versions.last().map(|newest| newest.number).filter(|number| *number > key.primary_version)
}

const VERSION_COLUMNS: [&str; 6] = ["version", "state", "origin", "created", "destruction", "last use"];

fn version_table(key: &v1::Key, head: &[&str]) -> String {
    let row = |version: &v1::KeyVersion| {
        let cells = [
            format!(
                "{}{}",
                version.number,
                if prepared_next_version(key) == Some(version.number) { " (next)" } else { "" }
            ),
            version_state_label(version).into(),
            match key.hsm_objects.iter().find(|object| object.version == version.number) {
                Some(object) if object.attached => "attached in HSM",
                Some(_) => "generated in HSM",
                None if version.imported => "imported",
                None => "generated",
            }
            .into(),
            format_timestamp(version.create_time.as_ref()),
            version.destroy_time.map_or("-".into(), |at| format_timestamp(Some(&at))),
            last_use_date(version).unwrap_or("none recorded".into()),
        ];
        cells[..head.len()].to_vec()
    };
    format_table(head, &key.versions.iter().map(row).collect::<Vec<_>>())
}
