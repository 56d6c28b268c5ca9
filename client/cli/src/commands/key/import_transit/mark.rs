//! Marks a tenant as shared with the old server, and explains each state of that mark.

use super::copy::{PendingApproval, find_pending_approval};
use crate::failure::Failure;
use claviger_client::{Client, message, v1};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::Segment;
use serde_json::{Value, json};

pub const WRAPPING_KEY: &str = "claviger-import";
/// A label on an import's wrapping key. It records that the import also marks the tenant as shared. A tenant can be unmarked for two
/// reasons: the mark still waits for approval, or release 0.5.0 imported the tenant. Only this label tells the two cases apart.
pub const MARKS_TENANT_LABEL: &str = "marks-tenant";

#[derive(Debug, PartialEq, Eq)]
pub enum TenantMark {
    /// The tenant is not marked yet. The first run that copies a key will mark it.
    Planned,
    /// This run has set the mark.
    Set,
    /// Marking the tenant needs approval. Holds the approval request's number, or None if the caller has too many open requests.
    Waiting(Option<String>),
    Shared,
    Finished,
    /// An earlier import did not mark the tenant. The command only suggests marking it, because that migration may be long finished.
    Suggested,
    /// The cluster's feature level is too low to mark a tenant.
    Unavailable,
    /// The caller is not allowed to read the tenant.
    Unknown,
}

pub fn is_import_wrapping_key(key: &v1::Key) -> bool {
    key.name.rsplit('/').next() == Some(WRAPPING_KEY)
}

pub fn has_imported_version(key: &v1::Key) -> bool {
    key.versions.iter().any(|version| version.imported)
}

/// Returns the wrapping key that an earlier import created, if the tenant also has an imported key. `keys` holds one tenant's keys.
pub fn find_earlier_import(keys: &[v1::Key]) -> Option<&v1::Key> {
    keys.iter().find(|key| is_import_wrapping_key(key)).filter(|_| keys.iter().any(has_imported_version))
}

/// Returns the command that marks the tenant. With `=false` appended, the command ends the sharing.
pub fn format_share_command(tenant: &str) -> String {
    format!("claviger key policy --tenant {tenant} --shared-with-old-server")
}

impl TenantMark {
    pub fn new(policy: Option<&v1::Tenant>, keys: &[v1::Key], level: FeatureLevel) -> TenantMark {
        let is_unmarked_import =
            find_earlier_import(keys).is_some_and(|key| !key.labels.contains_key(MARKS_TENANT_LABEL));

        match policy.map(v1::Tenant::transit_move) {
            _ if level < FeatureLevel::TRANSIT_MOVE => TenantMark::Unavailable,
            None => TenantMark::Unknown,
            Some(v1::TransitMove::Shared) => TenantMark::Shared,
            Some(v1::TransitMove::Finished) => TenantMark::Finished,
            Some(v1::TransitMove::Unspecified) if is_unmarked_import => TenantMark::Suggested,
            Some(v1::TransitMove::Unspecified) => TenantMark::Planned,
        }
    }

    pub async fn set(client: &Client, tenant: &Segment) -> Result<TenantMark, Failure> {
        let request = message!(v1::UpdateKeyPolicyRequest {
            tenant: format!("tenants/{tenant}"),
            shared_with_old_server: Some(true),
        });
        let Err(error) = client.update_key_policy(request).await else { return Ok(TenantMark::Set) };

        match find_pending_approval(&error) {
            Some(PendingApproval::Request(request)) => Ok(TenantMark::Waiting(Some(request))),
            Some(PendingApproval::NotRequested) => Ok(TenantMark::Waiting(None)),
            None => Err(error.into()),
        }
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self, TenantMark::Waiting(_))
    }

    pub fn request(&self) -> Option<&str> {
        if let TenantMark::Waiting(request) = self { request.as_deref() } else { None }
    }

    pub fn to_json(&self) -> Value {
        let state = match self {
            TenantMark::Planned => "planned",
            TenantMark::Set => "set",
            TenantMark::Waiting(_) => "waiting",
            TenantMark::Shared => "shared",
            TenantMark::Finished => "finished",
            TenantMark::Suggested => "suggested",
            TenantMark::Unavailable => "unavailable",
            TenantMark::Unknown => "unknown",
        };
        json!({ "state": state, "request": self.request() })
    }

    pub fn describe(&self, tenant: &Segment) -> String {
        const EFFECT: &str = "programs create no key in it through Transit, and imported keys do not rotate";
        const RISK: &str = "programs can create and rotate keys here that the old server lacks";
        let command = format_share_command(tenant.as_str());

        match self {
            TenantMark::Planned => format!(
                "Before it copies the first key, the command marks the tenant {tenant} as shared with the old server. Until you \
                 end that, {EFFECT}."
            ),
            TenantMark::Set | TenantMark::Shared => format!(
                "The tenant {tenant} is shared with the old server: {EFFECT}. If the old server gets a new key or version, repeat \
                 the import. When no program uses the old server, end the sharing:\n  {command}=false"
            ),
            TenantMark::Waiting(_) => {
                format!(
                    "The tenant {tenant} is not marked as shared yet, because the mark needs approval. Until then, {RISK}."
                )
            }
            TenantMark::Finished => format!(
                "The tenant {tenant} is no longer marked as shared, so {RISK}. If the old server still serves programs, mark the \
                 tenant again:\n  {command}"
            ),
            TenantMark::Suggested => format!(
                "An earlier import did not mark the tenant {tenant} as shared, so {RISK}. If the old server still serves programs, \
                 run this command. If the move is over, add =false to it:\n  {command}"
            ),
            TenantMark::Unavailable => format!(
                "The tenant {tenant} cannot be marked as shared below feature level {}, so {RISK}. Finish the upgrade, and then \
                 run:\n  {command}",
                FeatureLevel::TRANSIT_MOVE.0
            ),
            TenantMark::Unknown => {
                format!(
                    "You do not have the right to check whether the tenant {tenant} is marked as shared with the old server."
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_first_import_marks_the_tenant() {
        let wrapping = v1::Key { name: format!("tenants/a/keys/{WRAPPING_KEY}"), ..Default::default() };
        let labeled = v1::Key { labels: [(MARKS_TENANT_LABEL.into(), "true".into())].into(), ..wrapping.clone() };
        let imported =
            v1::Key { versions: vec![v1::KeyVersion { imported: true, ..Default::default() }], ..Default::default() };
        let policy = v1::Tenant::default();

        for (case, keys, level, expected) in [
            ("a new tenant", vec![], 10, TenantMark::Planned),
            ("a key from `key import`", vec![imported.clone()], 10, TenantMark::Planned),
            ("no key was copied yet", vec![wrapping.clone()], 10, TenantMark::Planned),
            ("the mark waits for approval", vec![labeled, imported.clone()], 10, TenantMark::Planned),
            ("0.5.0 has imported", vec![wrapping, imported], 10, TenantMark::Suggested),
            ("an upgrade is not finished", vec![], 9, TenantMark::Unavailable),
        ] {
            assert_eq!(TenantMark::new(Some(&policy), &keys, FeatureLevel(level)), expected, "{case}");
        }
    }
}
