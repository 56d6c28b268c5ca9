//! Decides whether a command reads the whole audit log, or the records of one tenant.

use crate::failure::Failure;
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use claviger_client::{Client, Detail, Error};
use claviger_core::name::Segment;
use claviger_core::policy::Operation;

/// Returns the tenant whose records to read, or None for the whole log. For an auditor, only an explicit `--tenant` limits the
/// records to one tenant. An auditor's tenant from the environment or the configuration file is ignored here, because it may have been
/// set only as the default tenant for short key names.
pub async fn tenant_to_read(client: &Client, settings: &CliSettings) -> Result<Option<Segment>, Failure> {
    if let Some(tenant) = settings.tenant_option() {
        return Ok(Some(tenant.clone()));
    }
    let Some(tenant) = settings.configured_tenant()? else { return Ok(None) };
    // If no node can report the caller's rights, try the whole log: `audit tail` must work without a quorum.
    let rights = OwnRights::fetch(client).await.ok();
    Ok(rights.is_some_and(|rights| rights.reads_only_own_tenants()).then_some(tenant))
}

/// Explains an error of `ReadAudit`.
pub fn read_audit_failure(error: Error) -> Failure {
    match &error {
        // A node of an earlier release does not know the call, and gives no reason.
        Error::Refused { reason, .. } if reason.is_empty() || error.detail() == Some(Detail::NeedsUpgrade) => {
            Failure::new("--cursor and --tenant need feature level 7, which this cluster does not have yet")
                .with_reason("bad_request")
                .with_next_step(
                    "`claviger operator status` says what the level waits for; until then `audit search` and \
                     `audit tail --follow` work without these options",
                )
        }
        _ => error.into(),
    }
}

/// If the caller was denied access to the whole log, adds a hint that tells a tenant's administrator to name the tenant.
pub fn suggest_tenant_if_denied(failure: Failure) -> Failure {
    match failure.denied_operation() == Some(Operation::TailAudit) {
        true => failure.with_next_step(
            "ask for the role (`claviger role grant`); if you administer a tenant, name it with --tenant or CLAVIGER_TENANT",
        ),
        false => failure,
    }
}
