//! Checks of administrators, credentials and issuers.

use super::finding::Severity::{Note, Warning};
use super::finding::{CheckFinding, CheckResult, EXPIRES_SOON_MS, FindingSubject, describe_expiry};
use crate::commands::credential::{self, issuer, risks};
use crate::display::{join_short_names, pluralize, quote_unless_plain, shell_quote, short_identity, to_unix_ms};
use crate::failure::Failure;
use crate::rights::read::{OwnRights, list_grantees};
use claviger_client::{Client, v1};
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry::{WARNING_MS_MAX, warning_period_ms};

pub const UNUSED_DAYS_MAX: u64 = 90;

pub fn never_expires(credential: &v1::Credential) -> bool {
    credential.subject.is_none() && credential.expire_time.is_none()
}

/// Returns true if the credential has not been used for too long. An expired credential does not count, because it no longer gives
/// access.
pub fn is_unused(credential: &v1::Credential, now: UnixMs) -> bool {
    let last_active = to_unix_ms(credential.last_use_time.or(credential.create_time).as_ref());
    let works = credential.expire_time.is_none_or(|end| to_unix_ms(Some(&end)) > now);
    works && now.0.saturating_sub(last_active.0) > UNUSED_DAYS_MAX * DAY_MS
}

pub async fn check_administrators(client: &Client, rights: &OwnRights) -> Result<CheckResult, Failure> {
    let roles = list_grantees(client, rights, None).await?.0.into_iter();
    let all: Vec<String> =
        roles.filter(|role| role.has_role(v1::RoleKind::Administrator)).map(|role| role.grantee).collect();

    let mut findings = Vec::new();
    if let [only] = &all[..] {
        let second = format!("{}/NAME", only.rsplit_once('/').map_or("", |(prefix, _)| prefix));
        findings.push(Warning.finding(
            format!("The only administrator is {}. No other person can manage keys or rights.", short_identity(only)),
            format!("claviger role grant {} administrator", shell_quote(&second)),
        ));
    }
    Ok(CheckResult::new(findings, format!("The administrators are {}.", join_short_names(&all))))
}

pub async fn check_credentials(client: &Client, rights: &OwnRights, now: UnixMs) -> Result<CheckResult, Failure> {
    let all = if rights.has_grant_calls() { credential::fetch_all(client).await?.0 } else { Vec::new() };
    let findings = all.iter().filter_map(|one| find_credential_risk(one, &all, now));
    let findings = findings.map(|finding| finding.about(FindingSubject::Credentials)).collect();
    Ok(CheckResult::new(findings, "No credential expires soon."))
}

pub(super) fn find_credential_risk(one: &v1::Credential, all: &[v1::Credential], now: UnixMs) -> Option<CheckFinding> {
    let expiry = |of: &v1::Credential| of.expire_time.map(|time| to_unix_ms(Some(&time)));
    let name = format!("The credential {} of {}", one.id, short_identity(&one.identity));
    let delete = format!("claviger credential delete {}", shell_quote(&one.id));

    let Some(time) = expiry(one).filter(|time| is_expiring(one, now) && now.ms_since(*time) < EXPIRES_SOON_MS) else {
        if is_unused(one, now) {
            return Some(Note.finding(format!("{name} was not used for {UNUSED_DAYS_MAX} days."), delete));
        }
        return never_expires(one).then(|| Note.finding(format!("{name} never expires."), replace_command(one)));
    };

    let is_successor = |other: &v1::Credential| {
        other.identity == one.identity && other.subject == one.subject && !is_expiring(other, now)
    };
    let message = format!("{name} {}.", describe_expiry(time, now));
    let is_still_needed =
        one.last_use_time.is_some() && !all.iter().any(|other| is_successor(other) && other.last_use_time.is_some());

    let finding = match all.iter().any(is_successor) {
        true if is_still_needed => {
            Warning.finding(message + " The program has never used its replacement.", "claviger credential list")
        }
        true => Note.finding(message + " Delete it when the program uses its other credential.", delete),
        false => Warning.finding(message, replace_command(one)),
    };
    Some(finding.due_at(time))
}

/// Returns true if the credential expires soon. The warning period is the same as for certificates, but at least two weeks, because
/// no tool replaces a credential automatically.
fn is_expiring(credential: &v1::Credential, now: UnixMs) -> bool {
    let Some(end) = credential.expire_time.map(|time| to_unix_ms(Some(&time))) else { return false };
    let lifetime_ms = end.ms_since(to_unix_ms(credential.create_time.as_ref()));
    end.ms_since(now) < warning_period_ms(lifetime_ms, WARNING_MS_MAX).max(EXPIRES_SOON_MS)
}

/// Returns the command that creates a replacement for `old`. A subject cannot have two credentials with the same claims.
fn replace_command(old: &v1::Credential) -> String {
    let tenant = if old.tenant.is_empty() { String::new() } else { format!(" --tenant {}", shell_quote(&old.tenant)) };
    let create = format!("claviger credential create {}{tenant}", shell_quote(&old.identity));

    let Some(subject) = &old.subject else {
        let days = to_unix_ms(old.expire_time.as_ref()).ms_since(to_unix_ms(old.create_time.as_ref())).div_ceil(DAY_MS);
        return if days >= 365 { format!("{create} --expires {days} -o FILE") } else { create + " -o FILE" };
    };

    let claims =
        subject.claims.iter().map(|(name, value)| format!(" --claim {}", shell_quote(&format!("{name}={value}"))));
    format!(
        "{create} --issuer {} --subject {}{}  # first delete {}",
        shell_quote(&subject.issuer),
        shell_quote(&subject.value),
        claims.collect::<String>(),
        shell_quote(&old.id)
    )
}

pub async fn check_issuers(client: &Client, rights: &OwnRights) -> Result<CheckResult, Failure> {
    let issuers = issuer::fetch_all_if_supported(client, rights).await?.unwrap_or_default();
    let credentials = if issuers.is_empty() { Vec::new() } else { credential::fetch_all(client).await?.0 };
    let all_clear = format!("No weak setup was found among {} of JWTs.", pluralize(issuers.len(), "issuer"));
    Ok(CheckResult::new(find_issuer_risks(&issuers, &credentials), all_clear))
}

/// Finds risky settings of issuers and their subjects. A subject's risks are only notes, because its issuer may enforce rules that we
/// cannot see.
pub fn find_issuer_risks(issuers: &[v1::Issuer], credentials: &[v1::Credential]) -> Vec<CheckFinding> {
    let mut findings = Vec::new();
    for issuer in issuers {
        let own = risks::check_issuer(issuer, issuers);
        for risk in &own {
            let message = format!("Issuer {}: {risk}.", quote_unless_plain(&issuer.name));
            let fix = format!("claviger issuer set {} OPTIONS", shell_quote(&issuer.name));
            findings.push(Warning.finding(message, fix));
        }

        for one in credentials {
            let Some(subject) = one.subject.as_ref().filter(|subject| subject.issuer == issuer.name) else { continue };
            for risk in risks::check_subject(subject, Some(issuer)).into_iter().filter(|risk| !own.contains(risk)) {
                let message = format!("Credential {} of {}: {risk}.", one.id, short_identity(&one.identity));
                findings.push(Note.finding(message, replace_command(one)));
            }
        }
    }

    findings.into_iter().map(|finding| finding.about(FindingSubject::Credentials)).collect()
}
