//! Checks for scheduled destructions and overdue rotations.

use super::finding::Severity::{Note, Warning};
use super::finding::{CheckFinding, CheckResult, FindingSubject};
use crate::display::{format_relative, pluralize, shell_quote, to_unix_ms, version_state_label};
use crate::failure::Failure;
use crate::rights::read::OwnRights;
use crate::tenant_typo::list_all_tenants;
use claviger_client::{Client, v1};
use claviger_core::time::{DAY_MS, UnixMs};
use std::time::Duration;

/// The standards leave a key's period to its owner. For AES keys without a schedule we take a year, in milliseconds.
const UNSCHEDULED_MS: u64 = 365 * DAY_MS;

/// The age of a key's newest version.
pub struct RotationAge {
    pub version: u32,
    pub ms: u64,
    pub is_overdue: bool,
}

/// None for a key that is not in use.
pub fn rotation_age(key: &v1::Key, now: UnixMs) -> Option<RotationAge> {
    let works = crate::display::primary_version(key).is_some_and(|primary| version_state_label(primary) == "enabled");
    let newest = key.versions.last().filter(|_| works && key.state() == v1::KeyState::Enabled)?;
    let ms = now.ms_since(to_unix_ms(newest.create_time.as_ref()));
    // A schedule may be a little late, for example while the cluster is sealed.
    // With other algorithms than AES, a rotation breaks verifiers and senders that were not told: their owner decides when.
    let is_aes = matches!(key.algorithm(), v1::Algorithm::Aes256Gcm | v1::Algorithm::Unspecified);
    let unscheduled_ms = if is_aes { UNSCHEDULED_MS } else { u64::MAX };
    let allowed_ms =
        key.rotation_period.map_or(unscheduled_ms, |period| period.seconds.unsigned_abs() * 1_000 + DAY_MS);
    Some(RotationAge { version: newest.number, ms, is_overdue: ms > allowed_ms })
}

pub async fn check_keys(
    client: &Client,
    rights: &OwnRights,
    now: UnixMs,
    time_limit: Duration,
) -> Result<CheckResult, Failure> {
    let (mut findings, mut count) = (Vec::new(), 0_usize);
    let mut check_key = |key: &v1::Key| {
        count += 1;
        findings.extend(find_key_risks(key, now));
    };
    let read = async {
        let tenants = match rights.may_read_cluster() {
            true => list_all_tenants(client).await?,
            false => Vec::from_iter(rights.administered_tenants()),
        };
        for tenant in tenants {
            let mut request =
                v1::ListKeysRequest { parent: format!("tenants/{tenant}"), page_size: 256, ..Default::default() };
            loop {
                let page = client.list_keys(request.clone()).await?;
                page.keys.iter().for_each(&mut check_key);
                request.page_token = page.next_page_token;
                if request.page_token.is_empty() {
                    break;
                }
            }
        }
        Ok::<_, Failure>(())
    };
    let is_complete = tokio::time::timeout(time_limit, read).await.ok().transpose()?.is_some();
    let keys = pluralize(count, "key");
    Ok(CheckResult {
        findings,
        all_clear: format!(
            "No destruction is scheduled and no rotation is overdue, among {keys}. KMIP objects are left out."
        ),
        unchecked: (!is_complete).then(|| format!("There was time for only {keys}. The report covers all.")),
    })
}

fn find_key_risks(key: &v1::Key, now: UnixMs) -> impl Iterator<Item = CheckFinding> {
    let (short, quoted) = (key.name.trim_start_matches("tenants/").replace("/keys/", "/"), shell_quote(&key.name));
    let mut findings = Vec::new();
    for version in key.versions.iter().filter(|version| version_state_label(version) == "destroy_scheduled") {
        let (due, number) = (to_unix_ms(version.destroy_time.as_ref()), version.number);
        let when = if due > now { format_relative(due, now) } else { "any time now".into() };
        let message = format!("Version {number} of {short} will be destroyed {when}.");
        findings.push(Note.finding(message, format!("claviger key restore {quoted} --version {number}")).due_at(due));
    }
    if let Some(age) = rotation_age(key, now).filter(|age| age.is_overdue) {
        let message = format!("The newest version of {short} is {} old.", pluralize(age.ms / DAY_MS, "day"));
        let rotate = format!("claviger key rotate {quoted}");
        findings.push(match key.rotation_period {
            Some(_) => Warning.finding(message + " Its rotation is overdue.", rotate),
            None => Note.finding(message + " The key has no rotation schedule.", rotate),
        });
    }
    findings.into_iter().map(|finding| finding.about(FindingSubject::Key(key.name.clone())))
}
