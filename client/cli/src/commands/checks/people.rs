//! Finds custodians and administrators whose certificates are denied or about to expire. These people make calls rarely, and
//! only the audit log shows which certificate a person uses.

use super::certificate_expiry::{RENEW, is_caller_due};
use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, FindingSubject, describe_expiry};
use crate::commands::audit::logs::MergedLogs;
use crate::commands::audit::progress::ReadProgress;
use crate::commands::status::GatheredStatus;
use crate::display::{join_short_names, short_identity, to_timestamp, to_unix_ms};
use crate::failure::Failure;
use crate::rights::read::{OwnRights, list_grantees};
use claviger_client::{Client, v1};
use claviger_core::time::{DAY_MS, UnixMs};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The periods in which to search for a person's last call, shortest first. The search stops at the first period that contains a
/// call, because a script with the administrator role may have made millions of calls.
const SEARCH_PERIODS_MS: [u64; 3] = [DAY_MS, 30 * DAY_MS, u64::MAX];

/// The certificate that a person used for their last call.
struct LastCertificate {
    used_at: UnixMs,
    /// The certificate's expiry. None if the audit record was written below feature level 7.
    expires_at: Option<UnixMs>,
    is_denied: bool,
}

pub(super) async fn find_locked_out_people(
    client: &Client,
    rights: &OwnRights,
    status: &GatheredStatus,
    now: UnixMs,
    time_limit: Duration,
) -> Result<Vec<CheckFinding>, Failure> {
    let deadline = Instant::now() + time_limit;
    let denied: Vec<String> = client.denied_certificates().await?.key_hashes.iter().map(hex::encode).collect();
    let (mut people, _) = list_grantees(client, rights, None).await?;
    people.retain(|one| one.has_role(v1::RoleKind::Custodian) || one.has_role(v1::RoleKind::Administrator));

    let mut findings = Vec::new();
    let mut custodians = CustodianCertificates::default();
    for person in people {
        let Ok(last) = timeout_at(deadline, find_last_certificate(client, &person.grantee, &denied, now)).await else {
            let message = "The audit log is long, so only some people's certificates were checked.";
            findings.push(Note.finding(message, "claviger audit search --by caller"));
            return Ok(findings);
        };
        let last = last?.filter(|last| last.is_denied || last.expires_at.is_some());
        let last = last.or_else(|| find_certificate_in_status(status, &person.grantee));

        let is_custodian = person.has_role(v1::RoleKind::Custodian);
        if is_custodian {
            custodians.add(&person.grantee, last.as_ref(), now);
        }

        // Skip one-day certificates: some administrators get a new one at each login.
        let is_judged = |last: &LastCertificate| is_custodian || last.is_denied || !last.may_be_for_one_day();
        if let Some(last) = last.filter(is_judged).filter(|_| person.grantee != client.identity()) {
            findings.extend(judge_person(&person.grantee, &last, status, now));
        }
    }

    let threshold = status.seal_statuses().map(|seal| seal.threshold as usize).max().unwrap_or(0);
    findings.extend(custodians.judge(threshold));
    Ok(findings)
}

impl LastCertificate {
    fn may_be_for_one_day(&self) -> bool {
        self.expires_at.is_some_and(|end| end.0.abs_diff(self.used_at.0) < 2 * DAY_MS)
    }
}

/// Finds the certificate that `caller` used last. Within each searched period, prefers a certificate that is not denied, because
/// calls with a denied certificate may come from a thief.
async fn find_last_certificate(
    client: &Client,
    caller: &str,
    denied: &[String],
    now: UnixMs,
) -> Result<Option<LastCertificate>, Failure> {
    let mut search = v1::AuditSearch { caller: caller.to_owned(), ..Default::default() };
    let mut last: Option<LastCertificate> = None;

    for period_ms in SEARCH_PERIODS_MS {
        search.until = search.since;
        search.since = now.0.checked_sub(period_ms).map(|ms| to_timestamp(UnixMs(ms)));

        let mut logs = MergedLogs::open(client, search.clone().into(), ReadProgress::hidden()).await?;
        while let Some(record) = logs.next_record().await {
            let is_denied = denied.contains(&record.key_hash);
            let expires_at = record.certificate_expire_time.map(|time| to_unix_ms(Some(&time)));
            if last.as_ref().is_none_or(|last| last.is_denied || (!is_denied && expires_at.is_some())) {
                last = Some(LastCertificate { used_at: to_unix_ms(record.time.as_ref()), expires_at, is_denied });
            }
        }
        if last.is_some() {
            break;
        }
    }
    Ok(last)
}

/// Returns the caller's newest certificate that a node reports in its status. Nodes remember only some certificates, and only until
/// they restart.
fn find_certificate_in_status(status: &GatheredStatus, caller: &str) -> Option<LastCertificate> {
    let known = status.seal_statuses().flat_map(|seal| &seal.caller_certificates).filter(|one| one.name == caller);
    let newest = known.max_by_key(|one| to_unix_ms(one.expire_time.as_ref()))?;
    let expires_at = Some(to_unix_ms(newest.expire_time.as_ref()));
    Some(LastCertificate { used_at: to_unix_ms(newest.start_time.as_ref()), expires_at, is_denied: false })
}

fn judge_person(identity: &str, last: &LastCertificate, status: &GatheredStatus, now: UnixMs) -> Option<CheckFinding> {
    let name = short_identity(identity);
    let finding = if last.is_denied {
        let message = format!("The certificate of {name} is denied, and no new one has been used.");
        Warning.finding(message, format!("claviger whoami  # as {name}, with a certificate for a new key"))
    } else {
        let end = last.expires_at.filter(|end| is_caller_due(status, identity, *end, now))?;
        let message = format!("The certificate of {name} {}.", describe_expiry(end, now));
        Warning.finding(message, format!("{RENEW}; then run `claviger whoami` as {name}")).due_at(end)
    };
    Some(finding.about(FindingSubject::Caller(identity.to_owned())))
}

#[derive(Default)]
struct CustodianCertificates {
    working: usize,
    refused: usize,
    unknown: Vec<String>,
}

impl CustodianCertificates {
    fn add(&mut self, identity: &str, last: Option<&LastCertificate>, now: UnixMs) {
        match last {
            Some(last) if last.is_denied || last.expires_at.is_some_and(|end| end < now) => self.refused += 1,
            Some(last) if last.expires_at.is_some() => self.working += 1,
            _ => self.unknown.push(identity.to_owned()),
        }
    }

    fn judge(&self, threshold: usize) -> Option<CheckFinding> {
        if self.refused > 0 && self.working + self.unknown.len() < threshold {
            let message = format!(
                "Fewer than {threshold} custodians have a working certificate, so they cannot open a node or approve a request."
            );
            return Some(Critical.finding(message, RENEW));
        }

        let message =
            format!("The audit log does not show when the certificates of {} expire.", join_short_names(&self.unknown));
        (self.working < threshold && !self.unknown.is_empty())
            .then(|| Note.finding(message, "claviger whoami  # as each of them"))
    }
}
