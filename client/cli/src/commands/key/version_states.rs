//! `claviger key enable`, `disable`, `destroy` and `restore`.

use super::version_ranges::VersionRanges;
use super::versions::version_change_report;
use super::{KeyNameArgs, full_key_name, key_report};
use crate::confirm::confirm_only_if_interactive;
use crate::display::{is_in_hsm, last_use_date, name_with_aliases, primary_version, version_state_label};
use crate::failure::Failure;
use crate::output::{CommandReport, warn};
use crate::revocation;
use crate::settings::CliSettings;
use clap::{ArgGroup, Args};
use claviger_client::v1::KeyVersionState::{DestroyScheduled, Disabled, Enabled};
use claviger_client::{Client, Error, v1};

pub const DESTROY_EXAMPLES: &str = "\
Every node immediately refuses to use the versions. You can undo this with `claviger key restore --enable` during the \
waiting period, which is 30 days by default. After that period, data encrypted with these versions can never be \
decrypted. `claviger key get` shows when each version was last used.

Examples:
  claviger key destroy invoices --version 1
  claviger key destroy invoices --version 1-5
  claviger key destroy invoices --all";
pub const RESTORE_EXAMPLES: &str = "\
Without --enable, the restored versions are disabled.

Examples:
  claviger key restore invoices --all --enable    # undo the deletion of a key
  claviger key restore invoices --version 1";

/// A key, or some of its versions.
#[derive(Args)]
#[command(disable_version_flag = true)]
pub struct KeyOrVersionArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// Change only this version, or a range such as 1-5.
    #[arg(long, value_name = "N")]
    version: Option<VersionRanges>,
}

/// What to enable.
#[derive(Args)]
pub struct KeyEnableArgs {
    #[command(flatten)]
    chosen: KeyOrVersionArgs,
    /// Enable the key and all of its disabled versions.
    #[arg(long, conflicts_with = "version")]
    all: bool,
}

/// Some versions, or all.
#[derive(Args)]
#[command(disable_version_flag = true, group(ArgGroup::new("which").required(true)))]
pub struct VersionSelectionArgs {
    #[command(flatten)]
    key: KeyNameArgs,
    /// Select this version, or a range such as 1-5.
    #[arg(long, group = "which", value_name = "N")]
    version: Option<VersionRanges>,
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
    /// Go ahead even if a cut-off learner may still encrypt with these versions. That data can become unreadable.
    #[arg(long)]
    leaked: bool,
}

/// What to restore.
#[derive(Args)]
pub struct KeyRestoreArgs {
    #[command(flatten)]
    chosen: VersionSelectionArgs,
    /// Also enable the restored versions, even if they were disabled before. With --all, enable the key too.
    #[arg(long)]
    enable: bool,
}

pub async fn enable(args: KeyEnableArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let mut editor = KeyEditor::fetch(&args.chosen.key, settings).await?;
    if let Some(ranges) = &args.chosen.version {
        editor.change_ranges(VersionCall::Enable, ranges).await?;
        editor.check_none_is_scheduled(ranges)?;
        editor.warn_if_key_is_disabled();
        return editor.report();
    }

    let was_disabled = editor.key.state() == v1::KeyState::Disabled;
    editor.enable_key().await?;
    if args.all {
        editor.change_each(VersionCall::Enable, &editor.find_versions(VersionCall::Enable, None)).await?;
    }

    if let Some(problem) = editor.explain_unusable_versions() {
        let has_usable_version = editor.key.versions.iter().any(|version| version_state_label(version) == "enabled");
        // If the key was disabled before this command, warn instead of failing: a script may enable the versions next.
        if !has_usable_version && !was_disabled {
            return Err(problem);
        }
        warn(&format!("{}; {}", problem.message, problem.next.unwrap_or_default()));
    }
    if args.all { editor.report() } else { key_report(Some(editor.key), editor.revision) }
}

pub async fn disable(args: KeyOrVersionArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let Some(ranges) = &args.version else {
        let client = settings.new_client()?;
        let response = client.disable_key(&full_key_name(&args.key, settings)?).await?;
        return Ok(revocation::await_all_nodes(&client, key_report(response.key, response.revision)?).await);
    };

    let mut editor = KeyEditor::fetch(&args.key, settings).await?;
    editor.change_ranges(VersionCall::Disable, ranges).await?;
    Ok(revocation::await_all_nodes(&editor.client, editor.report()?).await)
}

pub async fn destroy(args: KeyDestroyArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let mut editor = KeyEditor::fetch(&args.chosen.key, settings).await?;
    let ranges = args.chosen.version.as_ref();
    if args.leaked {
        editor.client = editor.client.for_leaked_versions();
    }

    let primary = editor.key.primary_version;
    if ranges.is_some_and(|ranges| ranges.as_single().is_none() && ranges.contains(primary)) {
        return Err(Failure::new(format!("the range includes the primary version, {primary}; nothing was changed"))
            .with_reason("bad_request")
            .with_next_step("leave out that version, rotate the key first, or destroy the whole key with --all"));
    }

    let last_use = editor.describe_last_use(ranges);
    if !args.yes {
        confirm_only_if_interactive(&format!("{last_use} It stops working now."), "schedule its destruction")?;
    }

    // The undo command must not restore a version whose destruction was scheduled earlier.
    let has_scheduled = !editor.find_versions(VersionCall::Restore, None).is_empty();
    let selection = match ranges.is_none() && !has_scheduled {
        true => "--all".to_owned(),
        false => version_option(&editor.find_versions(VersionCall::Destroy, ranges)),
    };
    let undo = editor.describe_undo(&selection, ranges);
    editor.change_ranges_or_all(VersionCall::Destroy, ranges).await?;

    let mut report = editor.report()?;
    report.text += &format!("\n\n{last_use} Until the time above, you can undo this: {undo}");
    if is_in_hsm(&editor.key) {
        report.text +=
            "\nThe object stays in the HSM until you delete it there. Note its ID now: `claviger key get` shows it.";
    }
    Ok(revocation::await_all_nodes(&editor.client, report).await)
}

pub async fn restore(args: KeyRestoreArgs, settings: &CliSettings) -> Result<CommandReport, Failure> {
    let mut editor = KeyEditor::fetch(&args.chosen.key, settings).await?;
    let ranges = args.chosen.version.as_ref();
    let scheduled = editor.find_versions(VersionCall::Restore, ranges);
    if let Err(failure) = editor.change_ranges_or_all(VersionCall::Restore, ranges).await {
        let disabled = editor.find_versions(VersionCall::Enable, ranges);
        if &*failure.reason != "bad_request" || disabled.is_empty() {
            return Err(failure);
        }
        return Err(
            failure.with_next_step(format!("to use the disabled versions, run {}", editor.enable_command(&disabled)))
        );
    }

    let enable = editor.enable_command(&scheduled);
    if !args.enable {
        let mut report = editor.report()?;
        report.text += &format!("\n\nThe restored versions are disabled. To use them, run {enable}");
        return Ok(report);
    }

    let mut enabled = editor.change_each(VersionCall::Enable, &scheduled).await;
    if enabled.is_ok() && args.chosen.all && editor.key.state() == v1::KeyState::Disabled {
        enabled = editor.enable_key().await;
    }
    if let Err(failure) = enabled {
        let first = failure.next.as_deref().and_then(|next| next.split("; then ").next()).unwrap_or("fix the cause");
        let next = Some(format!("{first}; then run {enable}"));
        return Err(Failure {
            message: format!("the versions are restored, but not enabled yet: {}", failure.message),
            next,
            ..failure
        });
    }
    editor.warn_if_key_is_disabled();
    editor.report()
}

fn version_option(numbers: &[u32]) -> String {
    format!("--version {}", VersionRanges::from_ascending(numbers))
}

#[derive(Clone, Copy)]
enum VersionCall {
    Enable,
    Disable,
    Destroy,
    Restore,
}

impl VersionCall {
    fn changes(self, state: v1::KeyVersionState) -> bool {
        match self {
            VersionCall::Enable => state == Disabled,
            VersionCall::Disable => state == Enabled,
            VersionCall::Destroy => matches!(state, Enabled | Disabled),
            VersionCall::Restore => state == DestroyScheduled,
        }
    }
}

/// Changes one key, and keeps its newest state.
struct KeyEditor {
    client: Client,
    key: v1::Key,
    aliases: Vec<String>,
    revision: u64,
}

impl KeyEditor {
    async fn fetch(args: &KeyNameArgs, settings: &CliSettings) -> Result<KeyEditor, Failure> {
        let client = settings.new_client()?;
        let found = client.get_key(&full_key_name(args, settings)?).await?;
        let aliases = found.annotations.unwrap_or_default().aliases;
        Ok(KeyEditor { client, key: found.key.unwrap_or_default(), aliases, revision: found.revision })
    }

    fn select(&self, ranges: Option<&VersionRanges>) -> impl Iterator<Item = &v1::KeyVersion> {
        self.key.versions.iter().filter(move |version| ranges.is_none_or(|ranges| ranges.contains(version.number)))
    }

    /// Returns the selected versions that the call would change. If `ranges` is None, all versions are selected.
    fn find_versions(&self, call: VersionCall, ranges: Option<&VersionRanges>) -> Vec<u32> {
        self.select(ranges).filter(|version| call.changes(version.state())).map(|version| version.number).collect()
    }

    fn check_none_is_scheduled(&self, ranges: &VersionRanges) -> Result<(), Failure> {
        let scheduled = self.find_versions(VersionCall::Restore, Some(ranges));
        if scheduled.is_empty() {
            return Ok(());
        }

        let numbers = VersionRanges::from_ascending(&scheduled);
        let restore = self.format_command("restore", &format!("--version {numbers} --enable"));
        Err(Failure::new(format!(
            "these versions were not enabled, because they are scheduled for destruction: {numbers}"
        ))
        .with_reason("destroy_scheduled")
        .with_next_step(format!("to keep them, run {restore}")))
    }

    /// Returns the commands that undo the destruction of the selected versions. Versions that are disabled now stay disabled.
    fn describe_undo(&self, selection: &str, ranges: Option<&VersionRanges>) -> String {
        if self.find_versions(VersionCall::Enable, ranges).is_empty() {
            return self.format_command("restore", &format!("{selection} --enable"));
        }

        let restore = self.format_command("restore", selection);
        match &self.find_versions(VersionCall::Disable, ranges)[..] {
            [] => restore,
            enabled => format!("{restore}, then {}", self.format_command("enable", &version_option(enabled))),
        }
    }

    async fn enable_key(&mut self) -> Result<(), Failure> {
        let response = self.client.enable_key(&self.key.name).await?;
        self.key = response.key.unwrap_or_default();
        self.revision = response.revision;
        Ok(())
    }

    async fn change_ranges_or_all(&mut self, call: VersionCall, ranges: Option<&VersionRanges>) -> Result<(), Failure> {
        match ranges {
            Some(ranges) => self.change_ranges(call, ranges).await,
            None => Ok(self.send(call, None).await?),
        }
    }

    /// Skips the versions that need no change, so that a repeated command continues where it stopped.
    async fn change_ranges(&mut self, call: VersionCall, ranges: &VersionRanges) -> Result<(), Failure> {
        let numbers = self.find_versions(call, Some(ranges));
        let newest = self.key.versions.last().map_or(0, |version| version.number);
        let last_selected = self.select(Some(ranges)).last().map(|version| version.number);
        if ranges.as_single().is_some() || numbers.is_empty() || ranges.highest() > newest {
            // Send a single call, and let the node report any error. Use the last existing version in the range, because the range may
            // end on a version number that a recovery has skipped.
            let number = last_selected.filter(|_| ranges.highest() <= newest).unwrap_or(ranges.highest());
            return Ok(self.send(call, Some(number)).await?);
        }
        self.change_each(call, &numbers).await
    }

    /// Sends one call per version. If a call needs approval, continues with the next, so that custodians can approve all calls at once.
    async fn change_each(&mut self, call: VersionCall, numbers: &[u32]) -> Result<(), Failure> {
        let mut changed = Vec::new();
        let mut problems = Vec::new();
        let mut first_failure = None;
        for &number in numbers {
            let Err(failure) = self.send(call, Some(number)).await.map_err(Failure::from) else {
                changed.push(number);
                continue;
            };
            let waits = &*failure.reason == "unapproved";
            problems.push(format!("version {number}: {}", failure.message));
            first_failure.get_or_insert(failure);
            if !waits {
                break;
            }
        }

        let Some(failure) = first_failure else { return Ok(()) };
        if !changed.is_empty() {
            problems.push(format!("these versions were changed: {}", VersionRanges::from_ascending(&changed)));
        }
        Err(Failure { message: problems.join("\n  "), ..failure })
    }

    /// Sends `call` for version `number`. If `number` is None, `Destroy` and `Restore` change all versions in one call.
    async fn send(&mut self, call: VersionCall, number: Option<u32>) -> Result<(), Error> {
        let client = &self.client;
        let name = self.key.name.clone();
        let version = number.unwrap_or(0);
        let all_versions = number.is_none();

        let (key, revision) = match call {
            VersionCall::Enable => {
                client.enable_key_version(&name, version).await.map(|done| (done.key, done.revision))
            }
            VersionCall::Disable => {
                client.disable_key_version(&name, version).await.map(|done| (done.key, done.revision))
            }
            VersionCall::Destroy => {
                let request = v1::DestroyKeyVersionRequest { name, version, all_versions, ..Default::default() };
                client.destroy_key_version(request).await.map(|done| (done.key, done.revision))
            }
            VersionCall::Restore => {
                let request = v1::RestoreKeyVersionRequest { name, version, all_versions, ..Default::default() };
                client.restore_key_version(request).await.map(|done| (done.key, done.revision))
            }
        }?;
        self.key = key.unwrap_or_default();
        self.revision = revision;
        Ok(())
    }

    fn describe_last_use(&self, ranges: Option<&VersionRanges>) -> String {
        let name = name_with_aliases(&self.key.name, &self.aliases);
        let subject = match ranges {
            None => format!("The key {name}"),
            Some(ranges) if ranges.as_single().is_some() => format!("Version {ranges} of {name}"),
            Some(ranges) => format!("The range of versions {ranges} of {name}"),
        };
        match self.select(ranges).filter_map(last_use_date).max() {
            Some(day) => format!("{subject} was last used on {day}."),
            None => format!("{subject} has no recorded use."),
        }
    }

    /// Explains why an enabled key does not work, or does not decrypt all of its data.
    fn explain_unusable_versions(&self) -> Option<Failure> {
        let disabled = self.find_versions(VersionCall::Enable, None);
        let (reason, problem, command) = match version_state_label(primary_version(&self.key)?) {
            reason @ "destroy_scheduled" => {
                (reason, "it is scheduled for destruction".to_owned(), self.format_command("restore", "--all --enable"))
            }
            reason @ "destroyed" => (
                reason,
                "its primary version is destroyed".to_owned(),
                format!("`claviger key rotate {}`", self.key.name),
            ),
            _ if disabled.is_empty() => return None,
            _ => {
                let problem = format!("these versions are disabled: {}", VersionRanges::from_ascending(&disabled));
                ("disabled", problem, self.enable_command(&disabled))
            }
        };

        let failure = Failure::new(format!("{} is enabled, but {problem}", self.key.name));
        Some(failure.with_reason(reason).with_next_step(format!("to change that, run {command}")))
    }

    fn warn_if_key_is_disabled(&self) {
        if self.key.state() == v1::KeyState::Disabled {
            warn(&format!("the key itself is still disabled; to use it, run `claviger key enable {}`", self.key.name));
        }
    }

    fn enable_command(&self, numbers: &[u32]) -> String {
        match numbers == self.find_versions(VersionCall::Destroy, None) {
            true => self.format_command("enable", "--all"),
            false => self.format_command("enable", &version_option(numbers)),
        }
    }

    fn format_command(&self, verb: &str, options: &str) -> String {
        format!("`claviger key {verb} {} {options}`", self.key.name)
    }

    fn report(&self) -> Result<CommandReport, Failure> {
        version_change_report(Some(self.key.clone()), self.revision)
    }
}
