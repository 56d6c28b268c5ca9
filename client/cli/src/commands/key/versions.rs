//! Shows the versions of a key.

use super::key_report;
use crate::display::{format_timestamp, last_use_date, version_state_label};
use crate::failure::Failure;
use crate::output::{CommandReport, format_table};
use crate::period;
use claviger_client::v1;

/// Builds the report for a `GetKey` response: the key with its policy and its versions.
pub fn detailed_key_report(key: Option<v1::Key>, revision: u64) -> Result<CommandReport, Failure> {
    let mut report = key_report(key.clone(), revision)?;
    let key = key.unwrap_or_default();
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

/// Builds the report after versions were changed. Omits the column `last use`, because the node's response does not contain it.
pub fn version_change_report(key: Option<v1::Key>, revision: u64) -> Result<CommandReport, Failure> {
    let text =
        key.as_ref().map(|key| version_table(key, &VERSION_COLUMNS[..VERSION_COLUMNS.len() - 1])).unwrap_or_default();
    Ok(CommandReport { text, ..key_report(key, revision)? })
}

/// Returns the version that `key prepare` has added to a signing key. That version starts signing after the next rotation.
fn prepared_next_version(key: &v1::Key) -> Option<u32> {
    key.versions.last().map(|newest| newest.number).filter(|number| *number > key.primary_version)
}

const VERSION_COLUMNS: [&str; 6] = ["version", "state", "origin", "created", "destruction", "last use"];

fn version_table(key: &v1::Key, head: &[&str]) -> String {
    let row = |version: &v1::KeyVersion| {
        let next = if prepared_next_version(key) == Some(version.number) { " (next)" } else { "" };
        let origin = match key.hsm_objects.iter().find(|object| object.version == version.number) {
            Some(object) if object.attached => "attached in HSM",
            Some(_) => "generated in HSM",
            None if version.imported => "imported",
            None => "generated",
        };

        let cells = [
            format!("{}{next}", version.number),
            version_state_label(version).into(),
            origin.into(),
            format_timestamp(version.create_time.as_ref()),
            version.destroy_time.map_or("-".into(), |at| format_timestamp(Some(&at))),
            last_use_date(version).unwrap_or("none recorded".into()),
        ];
        cells[..head.len()].to_vec()
    };
    format_table(head, &key.versions.iter().map(row).collect::<Vec<_>>())
}
