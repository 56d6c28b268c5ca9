//! Warns before the cluster deletes key material: if a caller has tried to use the key, and shortly before the deletion.

use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, FindingSubject, describe_due_time};
use super::objects::describe_object;
use crate::commands::audit::scan::scan;
use crate::display::{
    format_relative, primary_version, shell_quote, short_identity, to_timestamp, to_unix_ms, version_state_label,
};
use crate::failure::Failure;
use claviger_client::{Client, v1};
use claviger_core::error::InvalidRequestKind;
use claviger_core::policy::{AuditCategory, Operation};
use claviger_core::time::{DAY_MS, UnixMs};
use std::collections::BTreeMap;
use std::time::Duration;

/// The last warning begins two days before a destruction, so that a daily check warns at least one day ahead.
const LAST_WARNING_MS: u64 = 2 * DAY_MS;
/// How far back to search for refused calls.
const REFUSALS_SEARCHED_MS: u64 = 7 * DAY_MS;
/// The operations that show that a client needs an object. Merely checking whether the object is gone does not count.
const OBJECT_USES: [Operation; 4] =
    [Operation::ExportObject, Operation::EncryptRaw, Operation::DecryptRaw, Operation::MacRaw];

/// A key version or a KMIP object that is scheduled for destruction, but can still be restored.
pub(super) struct PendingDestruction {
    /// The name of the key or the object in audit records.
    resource: String,
    /// A sentence that says what will be destroyed. It does not include the time of the destruction.
    description: String,
    restore_command: String,
    due: UnixMs,
    target: Target,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Version,
    WholeKey,
    Object,
}

/// The last refused use of each resource.
pub(super) type Refusals = BTreeMap<String, v1::AuditPage>;

impl PendingDestruction {
    /// Lists the pending destructions of the key's versions. `short` is the key's display name.
    pub fn list_for_key(key: &v1::Key, short: &str) -> Vec<PendingDestruction> {
        let is_scheduled = |version: &&v1::KeyVersion| version_state_label(version) == "destroy_scheduled";
        let is_deleted = primary_version(key).filter(is_scheduled).is_some();

        let describe = |version: &v1::KeyVersion| {
            let selection = if is_deleted { "--all".to_owned() } else { format!("--version {}", version.number) };
            PendingDestruction {
                resource: key.name.clone(),
                description: format!("Version {} of {short} will be destroyed", version.number),
                restore_command: format!("claviger key restore {} {selection} --enable", shell_quote(&key.name)),
                due: to_unix_ms(version.destroy_time.as_ref()),
                target: if is_deleted { Target::WholeKey } else { Target::Version },
            }
        };
        key.versions.iter().filter(is_scheduled).map(describe).collect()
    }

    pub fn for_object(object: &v1::Object, due: UnixMs) -> PendingDestruction {
        PendingDestruction {
            resource: object.name.clone(),
            description: format!("The destroyed KMIP object {} will be deleted", describe_object(object)),
            restore_command: format!("claviger object restore {}", shell_quote(&object.name)),
            due,
            target: Target::Object,
        }
    }

    pub fn to_finding(&self, refusals: &Refusals, now: UnixMs) -> CheckFinding {
        let mut message = format!("{} {}.", self.description, describe_due_time(self.due, now));
        let refusal = refusals.get(&self.resource);
        if let Some(record) = refusal {
            let ago = format_relative(to_unix_ms(record.time.as_ref()).min(now), now);
            message += &format!(" {} still needs this key, and was refused {ago}.", short_identity(&record.caller));
        }

        let severity = match (refusal.is_some(), self.due.ms_since(now) <= LAST_WARNING_MS) {
            (true, true) => Critical,
            (true, false) | (false, true) => Warning,
            (false, false) => Note,
        };
        let finding = severity.finding(message, &self.restore_command).due_at(self.due);
        if self.target == Target::Object { finding } else { finding.about(FindingSubject::Key(self.resource.clone())) }
    }
}

impl Target {
    /// Returns true if `record` is a refused attempt to use the key. Other refusals do not count: a repeated `key destroy` is refused
    /// too, but does not show that the key is needed.
    fn is_refused_use(self, record: &v1::AuditPage) -> bool {
        let Some(operation) = Operation::from_name(&record.operation) else { return false };
        let failed_with = |kind: InvalidRequestKind| record.outcome == kind.as_str();
        let uses_key = matches!(operation, Operation::Verify | Operation::VerifyWithOptions)
            || matches!(
                operation.audit_category(),
                AuditCategory::Encryption | AuditCategory::Decryption | AuditCategory::Signing
            );

        match self {
            Target::Version => uses_key && failed_with(InvalidRequestKind::DestroyScheduled),
            // Also count calls that were refused as "disabled". People often disable a key before they destroy it, and the audit
            // records then give only that reason.
            Target::WholeKey => {
                uses_key
                    && (failed_with(InvalidRequestKind::DestroyScheduled) || failed_with(InvalidRequestKind::Disabled))
            }
            Target::Object => OBJECT_USES.contains(&operation) && failed_with(InvalidRequestKind::NotFound),
        }
    }
}

/// Adds the refused calls to `refusals`. If some audit records were not read, returns the reason.
pub(super) async fn search_refusals(
    client: &Client,
    pending: &[PendingDestruction],
    refusals: &mut Refusals,
    now: UnixMs,
    time_limit: Duration,
) -> Result<Option<String>, Failure> {
    let targets = BTreeMap::from_iter(pending.iter().map(|one| (one.resource.as_str(), one.target)));
    let is_refused_use = |record: &v1::AuditPage| {
        targets.get(record.resource_name.as_str()).is_some_and(|target| target.is_refused_use(record))
    };

    let since = UnixMs(now.0.saturating_sub(REFUSALS_SEARCHED_MS));
    let search = v1::AuditSearch { since: Some(to_timestamp(since)), refused: true, ..Default::default() };
    let gaps = scan(client, search.into(), time_limit, |record| {
        if is_refused_use(&record) {
            refusals.insert(record.resource_name.clone(), record);
        }
    });

    let gap = match gaps.await? {
        Some(gaps) => gaps.missing.into_iter().next(),
        None => Some("only part of the audit log could be read in time".to_owned()),
    };
    Ok(gap.map(|gap| format!("A caller may still need a key that will be destroyed: {gap}.")))
}
