//! `claviger key policy`: the rules for all keys of the cluster.

use crate::backup_status::{BackupGap, rotates_after_backup};
use crate::failure::Failure;
use crate::output::{CommandReport, warn};
use crate::settings::CliSettings;
use clap::Args;
use claviger_client::{message, v1};
use serde_json::json;

pub const EXAMPLES: &str = "\
Without options, the command shows the rules. Only a cluster administrator can change them.

Examples:
  claviger key policy
  claviger key policy --rotate-after-backup
  claviger key policy --rotate-after-backup=false";

/// The rules to change.
#[derive(Args)]
pub struct KeyPolicyArgs {
    /// Make a new key version primary only after a verified backup holds it, and also the second region if there is one.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    rotate_after_backup: Option<bool>,
}

pub async fn run(args: &KeyPolicyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let client = settings.new_client()?;
    if args.rotate_after_backup.is_some() {
        client
            .update_key_policy(message!(v1::UpdateKeyPolicyRequest { rotate_after_backup: args.rotate_after_backup }))
            .await?;
    }

    let status = client.backup_status().await?.ok_or_else(|| {
        Failure::new("the key policy needs feature level 9, which this cluster has not reached")
            .with_reason("bad_request")
            .with_next_step("finish the upgrade; `claviger operator status` shows the level")
    })?;
    let is_on = rotates_after_backup(&status);
    if is_on && BackupGap::find(&status).is_some() {
        warn("the backups are not up to date, and rotations will wait for them; start `claviger-backup run`");
    }

    let text = match is_on {
        true => "rotate_after_backup  on: a new version becomes primary once a backup and any second region hold it",
        false => "rotate_after_backup  off: a new version becomes primary at once, and a restore can lose it",
    };
    Ok(CommandReport::new(
        json!({ "policy": { "rotate_after_backup": is_on }, "revision": status.revision }),
        text.to_owned(),
    ))
}
