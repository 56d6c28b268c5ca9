//! Checks when the certificates of the nodes and of recent callers expire, and which people are locked out.

use super::finding::Severity::{Note, Warning};
use super::finding::{CheckFinding, CheckResult, EXPIRES_SOON_MS, FindingSubject, Severity, describe_expiry};
use super::nodes::describe_unasked_members;
use crate::commands::audit::logs::{LogQuery, WHOLE_PERIOD};
use crate::commands::audit::scan::{fetch_newest, scan};
use crate::commands::status::GatheredStatus;
use crate::display::{shell_quote, short_identity, to_timestamp, to_unix_ms};
use crate::failure::Failure;
use crate::rights::read::{OwnRights, list_grantees};
use crate::settings::CliSettings;
use crate::x509;
use claviger_client::{Client, v1};
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry::is_renewal_due;
use std::collections::BTreeMap;
use std::time::Duration;

/// A busy cluster has too many records in a day to wait for all.
const CALLERS_TIME_MAX: Duration = Duration::from_secs(3);
const RENEW: &str = "claviger cert renew FILE --ca DIR";

/// `auditor` is None if the caller cannot read the audit log.
pub async fn check_certificates(
    auditor: Option<(&Client, &OwnRights)>,
    settings: &CliSettings,
    status: &GatheredStatus,
    now: UnixMs,
) -> CheckResult {
    let mut result =
        CheckResult::new(Vec::new(), "No certificate of a node or a recent caller expires within 14 days.");
    result.unchecked = describe_unasked_members(status, |seal| seal.certificate_expire_time.is_some());
    let callers = match auditor {
        Some((client, rights)) => {
            tokio::try_join!(find_expiring_callers(client, now), find_denied_people(client, rights))
        }
        None => Err(Failure::new("The certificates of other callers were not checked.")),
    };
    match callers {
        Ok((expiring, denied)) => result.findings.extend(expiring.into_iter().chain(denied)),
        Err(failure) => {
            (result.all_clear, result.unchecked) =
                ("No certificate of a node expires within 14 days.".into(), Some(failure.message));
        }
    }
    let nodes =
        status.seal_statuses().filter_map(|node| Some((node.node, to_unix_ms(Some(&node.certificate_expire_time?)))));
    for (node, time) in BTreeMap::from_iter(nodes).into_iter().filter(|(_, time)| time.ms_since(now) < EXPIRES_SOON_MS)
    {
        let message =
            format!("A certificate or CA of node {node} {}. `clavigerd check` says which.", describe_expiry(time, now));
        result
            .findings
            .push(Severity::critical_when(time.ms_since(now) < 2 * DAY_MS).finding(message, RENEW).due_at(time));
    }
    let file = settings.certificate_path().unwrap_or_default();
    let own = x509::read_certificates(&file).unwrap_or_default();
    if let Some(own) = own.first().filter(|own| is_renewal_due(own.not_before.0, own.not_after.0, now.0)) {
        let message = format!("Your own certificate {}.", describe_expiry(own.not_after, now));
        let fix = RENEW.replace("FILE", &shell_quote(&file.to_string_lossy()));
        result.findings.push(Warning.finding(message, fix).due_at(own.not_after));
    }
    result
}

/// The certificates that were used in the last day. The log does not say when they were issued, so one that was renewed
/// in that time, or that a mesh has issued, counts as short-lived and is left out.
async fn find_expiring_callers(client: &Client, now: UnixMs) -> Result<Vec<CheckFinding>, Failure> {
    let search =
        v1::AuditSearch { since: Some(to_timestamp(UnixMs(now.0.saturating_sub(DAY_MS)))), ..Default::default() };
    let mut expiries = BTreeMap::<String, (UnixMs, UnixMs)>::new();
    let mut add_record = |record: v1::AuditPage| {
        if let Some(time) = record.certificate_expire_time.map(|time| to_unix_ms(Some(&time))) {
            let (first, last) = expiries.entry(record.caller).or_insert((time, time));
            (*first, *last) = (time.min(*first), time.max(*last));
        }
    };
    let mut findings = Vec::new();
    let query = LogQuery::from(search).merged_within(WHOLE_PERIOD);
    if scan(client, query.clone(), CALLERS_TIME_MAX, &mut add_record).await?.is_none() {
        fetch_newest(client, query, 1_000).await.into_iter().for_each(add_record);
        let message = "The audit log is long, so only some callers' certificates were checked.";
        findings.push(Note.finding(message, "claviger audit search --by caller --since 24h"));
    }
    for (caller, (first, last)) in expiries {
        let is_long_lived = first == last && matches!(caller.parse(), Ok(SpiffeId::Claviger(_)));
        if is_long_lived && caller != client.identity() && last.ms_since(now) < EXPIRES_SOON_MS {
            let message = format!("The certificate of {} {}.", short_identity(&caller), describe_expiry(last, now));
            findings.push(Warning.finding(message, RENEW).due_at(last).about(FindingSubject::Caller(caller)));
        }
    }
    Ok(findings)
}

/// Custodians and administrators who have used only denied certificates lately. Only the audit log ties a key to a person.
async fn find_denied_people(client: &Client, rights: &OwnRights) -> Result<Vec<CheckFinding>, Failure> {
    let denied: Vec<String> = client.denied_certificates().await?.key_hashes.iter().map(hex::encode).collect();
    let roles = if denied.is_empty() { Vec::new() } else { list_grantees(client, rights, None).await?.0 };
    let mut findings = Vec::new();
    for role in
        roles.iter().filter(|role| role.has_role(v1::RoleKind::Custodian) || role.has_role(v1::RoleKind::Administrator))
    {
        let search = v1::AuditSearch { caller: role.grantee.clone(), ..Default::default() };
        let records = fetch_newest(client, search.into(), 100).await;
        if !records.is_empty() && records.iter().all(|record| denied.contains(&record.key_hash)) {
            let name = short_identity(&role.grantee);
            let message = format!("The certificate of {name} is denied, and no new one has been used.");
            let fix = format!("claviger whoami  # as {name}, with a certificate for a new key");
            findings.push(Warning.finding(message, fix).about(FindingSubject::Caller(role.grantee.clone())));
        }
    }
    Ok(findings)
}
