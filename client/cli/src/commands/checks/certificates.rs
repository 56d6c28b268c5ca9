//! Checks when the certificates of the nodes and of recent callers expire, and which people are locked out.

use super::finding::Severity::{Critical, Note, Warning};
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
    let mut result = CheckResult::new(Vec::new(), "No certificate of a node or a recent caller is due for renewal.");
    result.unchecked = describe_unasked_members(status, |seal| seal.certificate_expire_time.is_some());
    let callers = match auditor {
        Some((client, rights)) => {
            tokio::try_join!(find_expiring_callers(client, status, now), find_denied_people(client, rights))
        }
        None => Err(Failure::new("The certificates of other callers were not checked.")),
    };
    match callers {
        Ok((expiring, denied)) => result.findings.extend(expiring.into_iter().chain(denied)),
        Err(failure) => {
            (result.all_clear, result.unchecked) =
                ("No certificate of a node is due for renewal.".into(), Some(failure.message));
        }
    }

    let nodes: BTreeMap<_, _> = status.seal_statuses().map(|seal| (seal.node, seal)).collect();
    result.findings.extend(nodes.into_values().flat_map(|seal| find_expiring_of_node(seal, now)));

    let file = settings.certificate_path().unwrap_or_default();
    let own = x509::read_certificates(&file).unwrap_or_default();
    if let Some(own) = own.first().filter(|own| is_renewal_due(own.not_before.0, own.not_after.0, now.0)) {
        let message = format!("Your own certificate {}.", describe_expiry(own.not_after, now));
        let fix = RENEW.replace("FILE", &shell_quote(&file.to_string_lossy()));
        result.findings.push(Warning.finding(message, fix).due_at(own.not_after));
    }
    result
}

/// None until the last sixth of the lifetime. Without `start`, only the time that is left counts.
pub(super) fn judge_expiry(start: Option<UnixMs>, end: UnixMs, now: UnixMs) -> Option<Severity> {
    let left_ms = end.ms_since(now);
    let is_soon = left_ms < EXPIRES_SOON_MS;
    let is_due = start.map_or(is_soon, |start| is_renewal_due(start.0, end.0, now.0));
    // Two days of 90, and the same part of a shorter lifetime.
    let critical_ms = start.map_or(u64::MAX, |start| end.ms_since(start) / 45).min(2 * DAY_MS);

    match is_due {
        _ if left_ms <= critical_ms => Some(Critical),
        true if is_soon => Some(Warning),
        true => Some(Note),
        false => None,
    }
}

fn find_expiring_of_node(seal: &v1::GetSealStatusResponse, now: UnixMs) -> Vec<CheckFinding> {
    // Nodes before 0.5.0 report only their first expiry.
    let first = [v1::CertificateValidity { expire_time: seal.certificate_expire_time, ..Default::default() }];
    let all = if seal.certificates.is_empty() { &first[..] } else { &seal.certificates };

    let find = |certificate: &v1::CertificateValidity| {
        let end = to_unix_ms(Some(&certificate.expire_time?));
        let severity = judge_expiry(certificate.start_time.map(|time| to_unix_ms(Some(&time))), end, now)?;
        let which = match certificate.name.as_str() {
            "" => "`clavigerd check` says which".to_owned(),
            setting => format!("Its setting is {setting}"),
        };
        let message = format!("A certificate or CA of node {} {}. {which}.", seal.node, describe_expiry(end, now));
        Some(severity.finding(message, RENEW).due_at(end))
    };
    all.iter().filter_map(find).collect()
}

/// The start of a caller's certificate, if a node knows that the certificate is short-lived.
fn find_start_of_certificate(status: &GatheredStatus, caller: &str, end: UnixMs) -> Option<UnixMs> {
    let mut known = status.seal_statuses().flat_map(|seal| &seal.short_lived_callers);
    let found = known.find(|one| one.name == caller && to_unix_ms(one.expire_time.as_ref()) == end)?;
    Some(to_unix_ms(found.start_time.as_ref()))
}

/// Judges the newest certificate that each caller has used in the last day. Workloads are left out, because their mesh
/// renews them.
async fn find_expiring_callers(
    client: &Client,
    status: &GatheredStatus,
    now: UnixMs,
) -> Result<Vec<CheckFinding>, Failure> {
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
        // A restarted node has forgotten the lifetimes. A certificate that was renewed today then counts as short-lived.
        let start = find_start_of_certificate(status, &caller, last);
        let is_judged = (start.is_some() || first == last) && matches!(caller.parse(), Ok(SpiffeId::Claviger(_)));
        if is_judged && caller != client.identity() && judge_expiry(start, last, now).is_some() {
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
