//! The versions of a key: shows them, and changes their states.

use super::{Named, full, shown};
use crate::confirm::confirm_at_terminal;
use crate::display::{last_use, time, version_state};
use crate::failure::Failure;
use crate::output::{Report, table};
use crate::period;
use crate::settings::Settings;
use clap::{ArgGroup, Args};
use claviger_client::v1;

pub const DESTROY_EXAMPLES: &str = "\
Every node refuses the versions at once. `claviger key restore` brings them back until the waiting period ends, by default after \
30 days. After that, nothing that they encrypted can be decrypted. `claviger key get` shows when each version was last used.

Examples:
  claviger key destroy invoices --version 1
  claviger key destroy invoices --all";
pub const RESTORE_EXAMPLES: &str = "\
The versions are disabled afterwards.

Examples:
  claviger key restore invoices --version 1
  claviger key enable invoices --version 1";

/// A key, or one of its versions.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct Switch {
    #[command(flatten)]
    key: Named,
    /// Only this version.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
}

/// One version, or all.
#[derive(Args)]
#[command(disable_version_flag = true, group(ArgGroup::new("which").required(true)))]
pub struct Chosen {
    #[command(flatten)]
    key: Named,
    /// This version.
    #[arg(long, group = "which", value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    version: Option<u32>,
    /// All versions.
    #[arg(long, group = "which")]
    all: bool,
}

/// What to destroy.
#[derive(Args)]
pub struct Destroy {
    #[command(flatten)]
    chosen: Chosen,
    /// Do not ask. Scripts are never asked.
    #[arg(long)]
    yes: bool,
}

pub async fn enable(ask: Switch, settings: &Settings) -> Result<Report, Failure> {
    let (client, name) = (settings.client()?, full(&ask.key, settings)?);
    match ask.version {
        Some(version) => {
            client.enable_key_version(&name, version).await.map(|done| changed(done.key, done.revision))?
        }
        None => client.enable_key(&name).await.map(|done| shown(done.key, done.revision))?,
    }
}

pub async fn disable(ask: Switch, settings: &Settings) -> Result<Report, Failure> {
    let (client, name) = (settings.client()?, full(&ask.key, settings)?);
    match ask.version {
        Some(version) => {
            client.disable_key_version(&name, version).await.map(|done| changed(done.key, done.revision))?
        }
        None => client.disable_key(&name).await.map(|done| shown(done.key, done.revision))?,
    }
}

pub async fn destroy(Destroy { chosen, yes }: Destroy, settings: &Settings) -> Result<Report, Failure> {
    let (client, name) = (settings.client()?, full(&chosen.key, settings)?);
    let before = client.get_key(&name).await?.key.unwrap_or_default();
    let meant = before.versions.iter().filter(|version| chosen.all || chosen.version == Some(version.number));
    let what = chosen.version.map_or_else(|| format!("The key {name}"), |number| format!("Version {number} of {name}"));
    let used =
        meant.filter_map(last_use).max().map_or("has no recorded use".into(), |day| format!("was last used on {day}"));
    if !yes {
        confirm_at_terminal(&format!("{what} {used}. It stops working now."), "schedule its destruction")?;
    }
    let request = v1::DestroyKeyVersionRequest {
        name,
        version: chosen.version.unwrap_or(0),
        all_versions: chosen.all,
        ..Default::default()
    };
    let done = client.destroy_key_version(request).await?;
    let mut report = changed(done.key, done.revision)?;
    report.text += &format!("\n\n{what} {used}. `claviger key restore` brings it back until the time above.");
    Ok(report)
}

pub async fn restore(ask: Chosen, settings: &Settings) -> Result<Report, Failure> {
    let (name, version) = (full(&ask.key, settings)?, ask.version.unwrap_or(0));
    let request = v1::RestoreKeyVersionRequest { name, version, all_versions: ask.all, ..Default::default() };
    let done = settings.client()?.restore_key_version(request).await?;
    let mut report = changed(done.key, done.revision)?;
    report.text +=
        &format!("\n\nRestored versions are disabled. To use one: `claviger key enable {} --version N`", ask.key.name);
    Ok(report)
}

/// A key with its policy and its versions, from `GetKey`.
pub fn detailed(key: Option<v1::Key>, revision: u64) -> Result<Report, Failure> {
    let (mut report, key) = (shown(key.clone(), revision)?, key.unwrap_or_default());
    report.json["next_version"] = next_version(&key).into();
    let Some(wait) = key.destroy_scheduled_duration else { return Ok(report) };
    let every = |every| format!("every {}, next at {}", period::text(every), time(key.next_rotation_time.as_ref()));
    report.text += &format!(
        "\n\nrotation     {}\ndestruction  {}waits {}\nexport       {}\n\n{}",
        key.rotation_period.map_or("by hand".into(), every),
        if key.deletion_protected { "protected; " } else { "" },
        period::text(wait),
        if key.exportable { "allowed" } else { "never" },
        version_table(&key, &HEAD)
    );
    Ok(report)
}

/// Leaves out the column `last use`: the response to a change does not contain it.
fn changed(key: Option<v1::Key>, revision: u64) -> Result<Report, Failure> {
    let text = key.as_ref().map(|key| version_table(key, &HEAD[..HEAD.len() - 1])).unwrap_or_default();
    Ok(Report { text, ..shown(key, revision)? })
}

/// The version that `key prepare` has added to a signing key: it signs after the next rotation.
fn next_version(key: &v1::Key) -> Option<u32> {
    key.versions.last().map(|newest| newest.number).filter(|number| *number > key.primary_version)
}

const HEAD: [&str; 6] = ["version", "state", "origin", "created", "destruction", "last use"];

fn version_table(key: &v1::Key, head: &[&str]) -> String {
    let row = |version: &v1::KeyVersion| {
        let cells = [
            format!("{}{}", version.number, if next_version(key) == Some(version.number) { " (next)" } else { "" }),
            version_state(version).into(),
            if version.imported { "imported" } else { "generated" }.into(),
            time(version.create_time.as_ref()),
            version.destroy_time.map_or("-".into(), |at| time(Some(&at))),
            last_use(version).unwrap_or("none recorded".into()),
        ];
        cells[..head.len()].to_vec()
    };
    table(head, &key.versions.iter().map(row).collect::<Vec<_>>())
}
