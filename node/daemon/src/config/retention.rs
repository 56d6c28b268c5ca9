//! The audit log limits in `[audit]`. A running node reloads these limits when they change, because restarting the node would seal
//! it.

use super::DaemonConfig;
use super::reader::ConfigReader;
use claviger_server::AuditRetention;
use std::path::PathBuf;
use std::time::Duration;

/// A hundred years.
const KEEP_DAYS_MAX: u64 = 36_500;
/// By default, records are kept at least long enough to cover a weekend.
const KEEP_DAYS_MIN_DEFAULT: u64 = 3;
/// A smaller `keep_bytes` probably means that the operator forgot the unit.
const KEEP_BYTES_MIN: u64 = 1 << 20;
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const VARIABLES: [&str; 3] =
    ["CLAVIGERD_AUDIT_KEEP_BYTES", "CLAVIGERD_AUDIT_KEEP_DAYS", "CLAVIGERD_AUDIT_KEEP_DAYS_MIN"];

pub(super) fn read_audit_retention(r: &mut ConfigReader<'_>) -> Option<AuditRetention> {
    let keep_days = r.read_number("audit", "keep_days", Some(0), 0..=KEEP_DAYS_MAX).filter(|days| *days > 0);
    let default_min = keep_days.unwrap_or(u64::MAX).min(KEEP_DAYS_MIN_DEFAULT);
    let keep_days_min = r.read_number("audit", "keep_days_min", Some(default_min), 0..=KEEP_DAYS_MAX);

    let keep_bytes = r.read_size("audit", "keep_bytes", 0).filter(|bytes| *bytes > 0);
    if keep_bytes.is_some_and(|bytes| bytes < KEEP_BYTES_MIN) {
        r.reject_value("audit", "keep_bytes", "is less than 1 MiB; write a size such as \"7GiB\", or 0 for no limit");
    }

    Some(AuditRetention { keep_days, keep_bytes, keep_days_min: keep_days_min? })
}

/// Calls `apply` whenever the limits in the file change.
pub async fn follow_audit_retention(file: PathBuf, mut current: AuditRetention, apply: impl Fn(AuditRetention)) {
    let mut previous_text = None;
    let mut parsed_text = None;

    loop {
        tokio::time::sleep(FILE_CHECK_INTERVAL).await;
        let path = file.clone();
        // Reread only a regular file. The configuration may have come from a pipe, which can be read only once.
        let read = tokio::task::spawn_blocking(move || path.is_file().then(|| std::fs::read_to_string(path)));
        let Ok(Some(text)) = read.await else { continue };
        let text = text.map_err(|e| format!("{} cannot be read: {e}", file.display()));

        // A half-written file may set a lower limit than the complete file, so wait until two reads return the same text.
        let is_stable = previous_text.replace(text.clone()).as_ref() == Some(&text);
        if !is_stable || parsed_text.as_ref() == Some(&text) {
            continue;
        }
        if parsed_text.replace(text.clone()).is_some() {
            warn_of_overrides();
        }

        match text.and_then(|text| DaemonConfig::parse_with_environment(&file, &text).map_err(|e| e.to_string())) {
            Ok(config) if config.audit_retention == current => {}
            Ok(config) => {
                current = config.audit_retention;
                apply(current);
                let AuditRetention { keep_days, keep_bytes, keep_days_min } = current;
                tracing::info!(keep_bytes, keep_days, keep_days_min, "the audit log has new limits");
            }
            Err(error) => tracing::error!(
                %error,
                "the changed configuration cannot be used, so the audit log keeps its limits; correct the file before the next start"
            ),
        }
    }
}

fn warn_of_overrides() {
    for variable in VARIABLES.into_iter().filter(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty())) {
        tracing::warn!(variable, "the configuration file has changed, but this variable still overrides its setting");
    }
}
