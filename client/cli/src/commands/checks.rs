//! The checks of a running cluster. `doctor` and the console show the findings. `claviger report` applies the same rules to the
//! period that it covers.

pub mod access;
#[cfg(test)]
mod alert_tests;
pub mod backups;
mod certificate_expiry;
mod certificates;
mod clocks;
pub mod custody;
mod destructions;
pub mod disks;
mod finding;
pub mod key_policy;
pub mod keys;
pub mod nodes;
pub mod objects;
mod people;
mod regions;
pub mod rotation_age;
#[cfg(test)]
mod tests;
mod transit_move;

pub use finding::{CheckFinding, CheckKind, CheckResult, FindingSubject, Severity};

use crate::clock;
use crate::commands::status::GatheredStatus;
use crate::failure::Failure;
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use claviger_client::{Client, v1};
use std::time::Duration;

/// Runs these checks concurrently. A check stops reading keys or audit records after `time_limit`.
pub async fn run_checks(
    kinds: &[CheckKind],
    client: &Client,
    settings: &CliSettings,
    status: &GatheredStatus,
    time_limit: Duration,
) -> Vec<(CheckKind, CheckResult)> {
    let rights = if status.is_serving_cluster_roles() {
        OwnRights::fetch(client).await.map_err(|error| Failure::from(error).message)
    } else {
        Err("No node can answer.".to_owned())
    };
    // Check the caller's role before each call. A refused call is recorded in the audit log, where it would look like an attack.
    let require = |is_allowed: fn(&OwnRights) -> bool| match &rights {
        Ok(rights) if is_allowed(rights) => Ok(rights),
        Ok(_) => Err(Failure::new("This needs the role administrator or auditor.")),
        Err(why) => Err(Failure::new(why)),
    };
    let reader = || require(OwnRights::may_read_cluster);

    let now = clock::now();
    let members: Vec<v1::NodeStatus> = status.members().cloned().collect();
    let run_one = async |kind: CheckKind| match kind {
        CheckKind::Nodes | CheckKind::Restarts | CheckKind::Disks | CheckKind::Versions if members.is_empty() => {
            Err(Failure::new("No node has returned the list of members."))
        }
        CheckKind::Nodes => Ok(nodes::check_nodes(status, &members)),
        CheckKind::Regions => {
            let cluster = status
                .newest_cluster_status()
                .ok_or_else(|| Failure::new("No node has returned the list of members."))?;
            let needs_hsm = status.seal_statuses().any(|seal| seal.needed_hsm_probe_us.is_some());
            let slots = if needs_hsm && reader().is_ok() { client.slots().await?.slots } else { Vec::new() };
            Ok(regions::check_regions(client, status, cluster, &slots))
        }
        CheckKind::Disks => Ok(disks::check_disks(status, now)),
        CheckKind::Clocks => clocks::check_clocks(client).await,
        CheckKind::Versions => Ok(nodes::check_versions(&members, status.newest_cluster_status())),
        CheckKind::Restarts => {
            // Require a role, because nodes do not report `auto_unseal` to callers without one.
            if rights.is_ok() {
                require(OwnRights::has_cluster_role)?;
            }
            Ok(nodes::check_restarts(status, &members))
        }
        CheckKind::Shares => {
            require(OwnRights::has_cluster_role)?;
            custody::check_shares(client, status, now).await
        }
        CheckKind::Approvals => {
            require(|rights| rights.may_read_cluster() || rights.is_custodian())?;
            custody::check_approvals(client, status, now).await
        }
        CheckKind::Backups => {
            reader()?;
            backups::check_backups(client, &members, now, time_limit).await
        }
        CheckKind::Certificates => {
            let auditor = reader().ok().map(|rights| (client, rights));
            Ok(certificates::check_certificates(auditor, settings, status, now, time_limit).await)
        }
        CheckKind::Administrators => access::check_administrators(client, reader()?).await,
        CheckKind::Credentials => access::check_credentials(client, reader()?, now).await,
        CheckKind::Issuers => access::check_issuers(client, reader()?).await,
        CheckKind::Keys => {
            let rights = require(|rights| rights.may_read_cluster() || rights.reads_only_own_tenants())?;
            keys::check_keys(client, rights, now, time_limit).await
        }
    };

    let results = futures_util::future::join_all(kinds.iter().map(|kind| run_one(*kind))).await;

    let mut all = Vec::new();
    for (kind, result) in kinds.iter().zip(results) {
        let mut result = result.unwrap_or_else(|failure| CheckResult::unchecked(failure.message));
        result.findings.sort_by_key(|finding| (finding.severity, finding.due.is_none(), finding.due));
        all.push((*kind, result));
    }
    all
}
