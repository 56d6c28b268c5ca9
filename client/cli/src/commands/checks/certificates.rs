//! Checks when the certificates of the nodes and of recent callers expire.

use super::certificate_expiry::{RENEW, find_start_of_certificate, is_caller_due, judge_expiry};
use super::finding::Severity::{Note, Warning};
use super::finding::{CheckFinding, CheckResult, EXPIRES_SOON_MS, FindingSubject, describe_expiry};
use super::nodes::describe_unasked_members;
use super::people::find_locked_out_people;
use crate::commands::audit::logs::{LogQuery, WHOLE_PERIOD};
use crate::commands::audit::scan::{fetch_newest, scan};
use crate::commands::status::GatheredStatus;
use crate::display::{shell_quote, short_identity, to_timestamp, to_unix_ms};
use crate::failure::Failure;
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use crate::x509;
use claviger_client::{Client, v1};
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry::{self, is_renewal_due};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time limit for finding recent callers in the audit log. Reading a whole day of records takes too long on a busy cluster.
const CALLERS_TIME_MAX: Duration = Duration::from_secs(3);
const CHANGE_CA: &str = "sh PLAN_DIRECTORY/renew.sh --change-ca trust  # see deploy/runbooks/change-authority.md";

/// `auditor` is None if the caller cannot read the audit log.
pub async fn check_certificates(
    auditor: Option<(&Client, &OwnRights)>,
    settings: &CliSettings,
    status: &GatheredStatus,
    now: UnixMs,
    time_limit: Duration,
) -> CheckResult {
    let mut result =
        CheckResult::new(Vec::new(), "No certificate of a node, a person or a recent caller is due for renewal.");
    result.unchecked = describe_unasked_members(status, |seal| seal.certificate_expire_time.is_some());
    let callers = match auditor {
        Some((client, rights)) => {
            tokio::try_join!(
                find_expiring_callers(client, status, now),
                find_locked_out_people(client, rights, status, now, time_limit)
            )
        }
        None => Err(Failure::new("The certificates of other callers were not checked.")),
    };
    match callers {
        Ok((mut recent, people)) => {
            recent.retain(|one| one.subject.is_none() || people.iter().all(|person| person.subject != one.subject));
            result.findings.extend(people.into_iter().chain(recent));
        }
        Err(failure) => {
            result.all_clear = "No certificate of a node is due for renewal.".into();
            result.unchecked = Some(failure.message);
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

fn find_expiring_of_node(seal: &v1::GetSealStatusResponse, now: UnixMs) -> Vec<CheckFinding> {
    // Nodes before 0.5.0 report only the earliest expiry among their certificates.
    let first = [v1::CertificateValidity { expire_time: seal.certificate_expire_time, ..Default::default() }];
    let all = if seal.certificates.is_empty() { &first[..] } else { &seal.certificates };

    let find = |certificate: &v1::CertificateValidity| {
        let end = to_unix_ms(Some(&certificate.expire_time?));
        let start = certificate.start_time.map(|time| to_unix_ms(Some(&time)));
        let longest_ms = start.map_or(EXPIRES_SOON_MS, |_| expiry::longest_warning_ms(&certificate.name));
        let severity = judge_expiry(start, end, longest_ms, now)?;

        let which = match certificate.name.as_str() {
            "" => "`clavigerd check` shows which certificate it is".to_owned(),
            setting => format!("Its setting is {setting}"),
        };
        let message = format!("A certificate or CA of node {} {}. {which}.", seal.node, describe_expiry(end, now));
        let fix = match certificate.name.as_str() {
            "tls.kmip" | "tls.tokens" => {
                "clavigerd check  # get a new certificate from its CA; the node does not start with an expired certificate"
            }
            _ if longest_ms > expiry::WARNING_MS_MAX => CHANGE_CA,
            _ => RENEW,
        };
        Some(severity.finding(message, fix).due_at(end))
    };
    all.iter().filter_map(find).collect()
}

/// Checks the newest certificate that each caller has used in the last day. Skips workload certificates, because the service
/// mesh renews them. Also skips login certificates.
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
            // After a restart, a node no longer knows when the certificate became valid. In that case, use the time of the recorded
            // call, which is the latest possible start.
            let start =
                find_start_of_certificate(status, &record.caller, time).unwrap_or(to_unix_ms(record.time.as_ref()));
            if expiry::is_login(&record.caller, start.0, time.0) {
                return;
            }

            let (first, last) = expiries.entry(record.caller).or_insert((time, time));
            *first = time.min(*first);
            *last = time.max(*last);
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
        // After a restart, a node no longer knows the lifetimes of callers' certificates. If the lifetime is unknown and the caller
        // renewed its certificate within the last day, assume that the certificate is short-lived, and skip it.
        let start = find_start_of_certificate(status, &caller, last);
        let is_judged = (start.is_some() || first == last) && matches!(caller.parse(), Ok(SpiffeId::Claviger(_)));
        if is_judged && caller != client.identity() && is_caller_due(status, &caller, last, now) {
            let message = format!("The certificate of {} {}.", short_identity(&caller), describe_expiry(last, now));
            findings.push(Warning.finding(message, RENEW).due_at(last).about(FindingSubject::Caller(caller)));
        }
    }
    Ok(findings)
}
