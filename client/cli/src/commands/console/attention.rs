//! The checks of the first page: what waits for a person, or will go wrong without one.

use super::layout::link;
use super::scan::{fetch_newest, scan};
use crate::commands::approval::ApprovalRequestList;
use crate::commands::credential;
use crate::commands::report::rotation_age;
use crate::commands::snapshot::{can_confirm_snapshots, why_snapshot_is_unconfirmed};
use crate::commands::status::GatheredStatus;
use crate::display::{format_time_left, pluralize, to_timestamp, to_unix_ms, version_state_label};
use crate::failure::Failure;
use crate::html::{Tone, badge, shell_command};
use crate::rights::read::OwnRights;
use crate::settings::CliSettings;
use crate::tenant_typo::list_all_tenants;
use crate::{clock, x509};
use claviger_client::{Client, v1};
use claviger_core::policy::Operation;
use claviger_core::spiffe::SpiffeId;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_host::expiry::is_renewal_due;
use maud::{Markup, html};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longest time that one check reads keys or audit records.
const CHECK_TIME_MAX: Duration = Duration::from_secs(3);
const FINDINGS_SHOWN_MAX: usize = 5;
const EXPIRES_SOON_MS: u64 = 14 * DAY_MS;
const BACKUP_AGE_MS_MAX: u64 = 2 * DAY_MS;
const BACKUP_SEARCH_DAYS: u64 = 7;

#[derive(Default)]
struct Check {
    /// The most urgent come first: each has the time by which a person must act.
    findings: Vec<(UnixMs, Markup)>,
    /// Shown if there is no finding.
    all_clear: String,
    /// Why the check, or a part of it, was not made.
    unchecked: Option<String>,
}

impl Check {
    fn new(all_clear: impl Into<String>) -> Check {
        Check { all_clear: all_clear.into(), ..Check::default() }
    }

    fn unchecked(why: impl Into<String>) -> Check {
        Check { unchecked: Some(why.into()), ..Check::default() }
    }

    fn render(mut self, title: &str, (tone, word, command): (Tone, &str, &str)) -> Markup {
        self.findings.sort_by_key(|(due, _)| *due);
        let (count, more) = (self.findings.len(), self.findings.len().saturating_sub(FINDINGS_SHOWN_MAX));
        let (tone, word) = match (count, &self.unchecked) {
            (0, None) => (Tone::Good, "ok".into()),
            (0, Some(_)) if self.all_clear.is_empty() => (Tone::Neutral, "not checked".into()),
            (0, Some(_)) => (Tone::Neutral, "partly checked".into()),
            _ => (tone, format!("{count} {word}")),
        };
        html! {
            div class={ "card " (tone.class()) } {
                h3 { (title) " " (badge(tone, &word)) }
                @if count > 0 {
                    ul {
                        @for (_, finding) in self.findings.iter().take(FINDINGS_SHOWN_MAX) { li { (finding) } }
                        @if more > 0 { li { "and " (more) " more" } }
                    }
                    p { (shell_command(command)) }
                } @else if !self.all_clear.is_empty() { p { (self.all_clear) } }
                @if let Some(why) = &self.unchecked { p.note { (why) } }
            }
        }
    }
}

/// The caller's rights, or why the cluster cannot be asked.
type Access<'a> = Result<&'a OwnRights, &'a str>;

/// Runs `check` only if the node would allow it: a refused call is an audit record that looks like an attack.
async fn check_if_allowed(
    access: Access<'_>,
    is_allowed: fn(&OwnRights) -> bool,
    check: impl Future<Output = Result<Check, Failure>>,
) -> Check {
    match access {
        Ok(rights) if is_allowed(rights) => check.await.unwrap_or_else(|failure| Check::unchecked(failure.message)),
        Ok(_) => Check::unchecked("Your role may not see this."),
        Err(why) => Check::unchecked(why),
    }
}

pub async fn render_checks(client: &Client, settings: &CliSettings, status: Option<&GatheredStatus>) -> Markup {
    let rights = match status.filter(|status| status.is_serving()) {
        Some(_) => OwnRights::fetch(client).await.map_err(|error| Failure::from(error).message),
        None => Err("No node can answer.".to_owned()),
    };
    let (access, now, mut rotations) = (rights.as_ref().map_err(String::as_str), clock::now(), None);
    let keys = async {
        let (destructions, overdue) = check_keys(client, access.map_err(Failure::new)?, now).await?;
        rotations = Some(overdue);
        Ok(destructions)
    };
    let members: Vec<_> = status.into_iter().flat_map(GatheredStatus::members).cloned().collect();
    let (approvals, destructions, mut certificates, credentials, backups) = tokio::join!(
        check_if_allowed(
            access,
            |rights| rights.may_read_cluster() || rights.is_custodian(),
            check_approvals(client, now)
        ),
        check_if_allowed(access, |rights| rights.may_read_cluster() || rights.reads_only_own_tenants(), keys),
        check_if_allowed(access, OwnRights::may_read_cluster, check_callers_certificates(client, now)),
        check_if_allowed(access, OwnRights::may_read_cluster, check_credentials(client, access, now)),
        check_if_allowed(access, OwnRights::may_read_cluster, check_backups(client, &members, now)),
    );
    add_own_and_nodes_certificates(&mut certificates, settings, status, now);
    let rotations =
        rotations.unwrap_or_else(|| Check { unchecked: destructions.unchecked.clone(), ..Check::default() });
    let mut all = [
        ("Destructions", (Tone::Bad, "scheduled", "claviger key restore KEY --version N"), destructions),
        ("Approvals", (Tone::Warning, "waiting", "claviger approval list"), approvals),
        ("Backups", (Tone::Warning, "missing", "claviger-backup once --to FOLDER"), backups),
        ("Certificates", (Tone::Warning, "expiring", "claviger cert renew FILE --ca DIR"), certificates),
        ("Credentials", (Tone::Warning, "expiring", "claviger credential create URI -o FILE"), credentials),
        ("Rotations", (Tone::Warning, "overdue", "claviger key rotate KEY"), rotations),
    ];
    all.sort_by_key(|(.., check)| check.findings.is_empty());
    let found: usize = all.iter().map(|(.., check)| check.findings.len()).sum();
    let title = match found {
        0 if all.iter().any(|(.., check)| check.unchecked.is_some()) => "Nothing found, but not all was checked".into(),
        0 => "Nothing is waiting".to_owned(),
        1 => "1 thing needs attention".to_owned(),
        _ => format!("{found} things need attention"),
    };
    html! { h2 { (title) } div.cards { @for (title, word, check) in all { (check.render(title, word)) } } }
}

/// "in 3 days", "5 hours ago".
fn format_relative(time: UnixMs, now: UnixMs) -> String {
    let minutes = time.0.abs_diff(now.0) / 60_000;
    let span = match minutes {
        0 => "less than a minute".to_owned(),
        1..120 => pluralize(minutes, "minute"),
        120..2_880 => pluralize(minutes / 60, "hour"),
        _ => pluralize(minutes / 1_440, "day"),
    };
    if time > now { format!("in {span}") } else { format!("{span} ago") }
}

fn format_expiry(time: UnixMs, now: UnixMs) -> String {
    format!("{} {}", if time > now { "expires" } else { "expired" }, format_relative(time, now))
}

/// Without the scheme and the domain.
fn short_identity(uri: &str) -> &str {
    uri.split_once("/claviger/").map_or(uri, |(_, name)| name)
}

async fn check_approvals(client: &Client, now: UnixMs) -> Result<Check, Failure> {
    let mut check = Check::new("No call waits for custodians.");
    for call in ApprovalRequestList::fetch(client).await?.calls.iter().filter(|call| call.required_approvals > 0) {
        let (pending, missing) =
            (&call.pending, (call.required_approvals as usize).saturating_sub(call.approvals.len()));
        let finding = html! {
            a href={ "./access#call-" (pending.approval_id()) } { (pending.operation.as_str()) }
            " by " (short_identity(&pending.requester.to_string())) ": "
            @if missing == 0 { "approved, and must now be repeated" } @else { "needs " (pluralize(missing, "more approval")) }
            ", " (format_time_left(pending.expires, now))
        };
        check.findings.push((pending.expires, finding));
    }
    Ok(check)
}

/// Destructions, and rotations.
async fn check_keys(client: &Client, rights: &OwnRights, now: UnixMs) -> Result<(Check, Check), Failure> {
    let (mut destructions, mut rotations, mut count) = (Check::default(), Check::default(), 0_usize);
    let mut check_key = |key: &v1::Key| {
        count += 1;
        let name =
            || link("key", &[("name", &key.name)], &key.name.trim_start_matches("tenants/").replace("/keys/", "/"));
        for version in key.versions.iter().filter(|version| version_state_label(version) == "destroy_scheduled") {
            let due = to_unix_ms(version.destroy_time.as_ref());
            let when = if due > now { format_relative(due, now) } else { "any time now".into() };
            destructions
                .findings
                .push((due, html! { (name()) ", version " (version.number) ": is destroyed " (when) }));
        }
        if let Some(age) = rotation_age(key, now).filter(|age| age.is_overdue) {
            let made = UnixMs(now.0.saturating_sub(age.ms));
            rotations
                .findings
                .push((made, html! { (name()) ": its newest version was made " (format_relative(made, now)) }));
        }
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
    let is_complete = tokio::time::timeout(CHECK_TIME_MAX, read).await.ok().transpose()?.is_some();
    let keys = pluralize(count, "key");
    let unchecked = (!is_complete).then(|| format!("There was time for only {keys}. The report covers all."));
    Ok((
        Check {
            all_clear: format!("No destruction is scheduled, among {keys}. KMIP objects are left out."),
            unchecked: unchecked.clone(),
            ..destructions
        },
        Check { all_clear: format!("No rotation is overdue, among {keys}."), unchecked, ..rotations },
    ))
}

/// The certificates that were used in the last day. The log does not say when they were issued, so one that was renewed
/// in that time, or that a mesh has issued, counts as short-lived and is left out.
async fn check_callers_certificates(client: &Client, now: UnixMs) -> Result<Check, Failure> {
    let search =
        v1::AuditSearch { since: Some(to_timestamp(UnixMs(now.0.saturating_sub(DAY_MS)))), ..Default::default() };
    let mut expiries = BTreeMap::<String, (UnixMs, UnixMs)>::new();
    let mut add_record = |record: v1::AuditPage| {
        if let Some(time) = record.certificate_expire_time.map(|time| to_unix_ms(Some(&time))) {
            let (first, last) = expiries.entry(record.caller).or_insert((time, time));
            (*first, *last) = (time.min(*first), time.max(*last));
        }
    };
    let mut check = Check::new(
        "None expires within 14 days, of the nodes or of the last day's callers. Workloads, and callers with several certificates, are left out.",
    );
    check.unchecked = match scan(client, (&search, None), CHECK_TIME_MAX, &mut add_record).await? {
        Some(gaps) => gaps.missing.into_iter().next().map(|gap| format!("Note that {gap}.")),
        None => {
            fetch_newest(client, (&search, None), 1_000).await.into_iter().for_each(add_record);
            Some("There was time for only a part of the day's calls.".into())
        }
    };
    for (caller, (first, last)) in expiries {
        let is_long_lived = first == last && matches!(caller.parse(), Ok(SpiffeId::Claviger(_)));
        if is_long_lived && caller != client.identity() && last.ms_since(now) < EXPIRES_SOON_MS {
            let name = link("audit", &[("caller", &caller)], short_identity(&caller));
            check.findings.push((last, html! { (name) ": " (format_expiry(last, now)) }));
        }
    }
    Ok(check)
}

fn add_own_and_nodes_certificates(
    check: &mut Check,
    settings: &CliSettings,
    status: Option<&GatheredStatus>,
    now: UnixMs,
) {
    let nodes = status.into_iter().flat_map(GatheredStatus::seal_statuses);
    let nodes: BTreeMap<_, _> = nodes.filter_map(|node| Some((node.node, node.certificate_expire_time?))).collect();
    if check.all_clear.is_empty() && !nodes.is_empty() {
        check.all_clear = "None of the nodes' expires within 14 days.".into();
        check.unchecked = Some("Those of other callers were not checked.".into());
    }
    if let Some(member) = status.and_then(|status| status.members().find(|member| !nodes.contains_key(&member.node))) {
        check
            .unchecked
            .get_or_insert(format!("Node {} was not asked, or did not say when its certificates expire.", member.node));
    }
    for (node, time) in nodes.into_iter().map(|(node, time)| (node, to_unix_ms(Some(&time)))) {
        if time.ms_since(now) < EXPIRES_SOON_MS {
            check
                .findings
                .push((time, html! { "Node " (node) ": a certificate or CA " (format_expiry(time, now)) "; " code { "clavigerd check" } " says which" }));
        }
    }
    let own = settings.certificate_path().and_then(|file| x509::read_certificates(&file)).unwrap_or_default();
    if let Some(own) = own.first().filter(|own| is_renewal_due(own.not_before.0, own.not_after.0, now.0)) {
        check.findings.push((own.not_after, html! { "Your own: " (format_expiry(own.not_after, now)) }));
    }
}

async fn check_credentials(client: &Client, access: Access<'_>, now: UnixMs) -> Result<Check, Failure> {
    let mut check = Check::new("No credential expires within 14 days.");
    if !access.is_ok_and(OwnRights::has_grant_calls) {
        return Ok(check);
    }
    for one in credential::fetch_all(client).await?.0 {
        let expires = one.expire_time.map(|time| to_unix_ms(Some(&time)));
        if let Some(time) = expires.filter(|time| time.0.abs_diff(now.0) < EXPIRES_SOON_MS) {
            let name = html! { a href="./access#credentials" { (one.id) } " of " (short_identity(&one.identity)) };
            check.findings.push((time, html! { (name) ": " (format_expiry(time, now)) }));
        }
    }
    Ok(check)
}

/// A snapshot counts once its caller has confirmed that it stored the snapshot and read it back.
async fn check_backups(client: &Client, members: &[v1::NodeStatus], now: UnixMs) -> Result<Check, Failure> {
    let can_confirm = can_confirm_snapshots(members);
    let operations = [Operation::SaveSnapshot].into_iter().chain(can_confirm.then_some(Operation::ConfirmSnapshot));
    let search = v1::AuditSearch {
        since: Some(to_timestamp(UnixMs(now.0.saturating_sub(BACKUP_SEARCH_DAYS * DAY_MS)))),
        operations: operations.map(|operation| operation.as_str().into()).collect(),
        ..Default::default()
    };
    let (mut asked, mut confirmed) = (None, None);
    let mut add_record = |record: v1::AuditPage| {
        if record.outcome == "ok" {
            let last = if record.operation == Operation::SaveSnapshot.as_str() { &mut asked } else { &mut confirmed };
            *last = Some((now.min(to_unix_ms(record.time.as_ref())), short_identity(&record.caller).to_owned()));
        }
    };
    let gap = match scan(client, (&search, None), CHECK_TIME_MAX, &mut add_record).await? {
        Some(gaps) => gaps.missing.into_iter().next(),
        None => {
            fetch_newest(client, (&search, None), 10).await.into_iter().for_each(add_record);
            Some("there was time for only a part of the audit log".into())
        }
    };
    let mut sentences = Vec::new();
    if let Some((time, caller)) = &confirmed {
        sentences.push(format!("A snapshot was stored and read back {} by {caller}.", format_relative(*time, now)));
    }
    let confirmed = confirmed.map(|(time, _)| time);
    let unconfirmed = asked.filter(|(time, _)| Some(*time) > confirmed);
    if let Some((time, caller)) = &unconfirmed {
        let why = why_snapshot_is_unconfirmed(members);
        sentences.push(format!("{caller} asked for a snapshot {}. {why}", format_relative(*time, now)));
    }
    if sentences.is_empty() {
        sentences.push(format!("No snapshot was fetched in {BACKUP_SEARCH_DAYS} days."));
    }
    let (text, is_recent) = (sentences.join(" "), |time: UnixMs| now.ms_since(time) < BACKUP_AGE_MS_MAX);
    Ok(match gap {
        _ if confirmed.is_some_and(is_recent) => Check::new(text),
        _ if !can_confirm && unconfirmed.is_some_and(|(time, _)| is_recent(time)) => Check::unchecked(text),
        Some(gap) => Check::unchecked(format!("No recent backup was found, but {gap}.")),
        None => Check { findings: vec![(now, html! { (text) })], ..Check::default() },
    })
}
