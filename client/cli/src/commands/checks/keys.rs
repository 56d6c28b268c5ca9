//! Checks for scheduled destructions, overdue rotations, broken rules and unreadable records.

use super::destructions::{PendingDestruction, Refusals, search_refusals};
use super::finding::Severity::{Critical, Note, Warning};
use super::finding::{CheckFinding, CheckResult, FindingSubject, choose_severity_before_breach, describe_due_time};
use super::key_policy::{
    RuleViolation, describe_old_signer, find_key_violations, find_object_violations, suggest_exemption_for_lookups,
    suggest_rotation, suggest_search_for_old_signers,
};
use super::nodes::on_host;
use super::objects::{describe_object, find_old_object};
use super::rotation_age::rotation_age;
use super::transit_move::{ImportTraces, explain_pause, find_imported_primary, is_convergent, is_rotation_paused};
use crate::commands::key::{TenantAliases, describe_unreadable};
use crate::commands::object::{TenantObjects, fetch_restorable_objects};
use crate::display::{name_with_aliases, pluralize, shell_quote, version_state_label};
use crate::failure::Failure;
use crate::key_rules::{self, fetch_cluster_rules};
use crate::rights::read::OwnRights;
use crate::tenant_typo::list_all_tenants;
use claviger_client::{Client, v1};
use claviger_core::keys::rules::KeyRules;
use claviger_core::time::{DAY_MS, UnixMs};
use std::time::{Duration, Instant};

pub async fn check_keys(
    client: &Client,
    rights: &OwnRights,
    now: UnixMs,
    time_limit: Duration,
) -> Result<CheckResult, Failure> {
    let started = Instant::now();
    let mut scan = KeyScan::default();
    let read = async {
        let tenants = if rights.may_read_cluster() {
            list_all_tenants(client).await?
        } else {
            Vec::from_iter(rights.administered_tenants())
        };
        let cluster_rules = fetch_cluster_rules(client).await?;
        for tenant in tenants {
            let policy = client.get_tenant(&format!("tenants/{tenant}")).await?.tenant.unwrap_or_default();
            let rules = cluster_rules.combine(key_rules::from_proto(policy.key_rules.as_ref()));
            scan.check_keys(client, &tenant, rules, policy.transit_move(), now).await?;
            scan.check_objects(client, &tenant, rules, now).await?;
        }
        Ok::<_, Failure>(())
    };
    let is_complete = tokio::time::timeout(time_limit, read).await.ok().transpose()?.is_some();

    let mut refusals = Refusals::new();
    let mut audit_gap = None;
    if !scan.destructions.is_empty() && rights.may_read_cluster() {
        let time_left = time_limit.saturating_sub(started.elapsed());
        audit_gap = search_refusals(client, &scan.destructions, &mut refusals, now, time_left).await?;
    }
    scan.findings.extend(scan.destructions.iter().map(|pending| pending.to_finding(&refusals, now)));

    // Get the number of unreadable records from the status. The key listings can miss some, because they omit any tenant that has no
    // readable key. Read the status after listing the keys, because a node counts an unreadable record only when a listing skips it.
    if rights.may_read_cluster() {
        scan.findings.extend(client.cluster_status().await?.nodes.iter().filter_map(find_unreadable_records));
    }

    let checked = format!("{} and {}", pluralize(scan.keys, "key"), pluralize(scan.objects, "KMIP object"));
    let unscheduled = match scan.unscheduled_keys {
        0 => String::new(),
        count => format!(" Keys without a rotation schedule: {count}."),
    };
    Ok(CheckResult {
        findings: scan.findings,
        all_clear: format!(
            "No destruction is scheduled, no rule is broken and no schedule is overdue, among {checked}.{unscheduled}"
        ),
        unchecked: (!is_complete)
            .then(|| format!("There was time for only {checked}. `claviger report` covers all keys."))
            .or(audit_gap),
    })
}

/// The results so far. They are kept even if the scan runs out of time.
#[derive(Default)]
struct KeyScan {
    findings: Vec<CheckFinding>,
    destructions: Vec<PendingDestruction>,
    keys: usize,
    unscheduled_keys: usize,
    objects: usize,
}

impl KeyScan {
    async fn check_keys(
        &mut self,
        client: &Client,
        tenant: &str,
        rules: KeyRules,
        transit_move: v1::TransitMove,
        now: UnixMs,
    ) -> Result<(), Failure> {
        let aliases = TenantAliases::fetch(client, tenant).await?;
        let mut request =
            v1::ListKeysRequest { parent: format!("tenants/{tenant}"), page_size: 256, ..Default::default() };
        let mut unreadable = 0;
        let mut traces = ImportTraces::default();
        loop {
            let page = client.list_keys(request.clone()).await?;
            for key in &page.keys {
                let short = describe_key(&key.name, aliases.of_key(&key.name));
                self.findings.extend(find_key_risks(key, &short, rules, transit_move, now));
                traces.add_key(key);

                if page.waiting_rotations.contains(&key.name) {
                    let waiting = describe_waiting_rotation(&key.name, aliases.of_key(&key.name));
                    let is_paused = is_rotation_paused(key, transit_move);
                    self.findings.push(if is_paused { explain_pause(waiting, key) } else { waiting });
                }
                self.destructions.extend(PendingDestruction::list_for_key(key, &short));
                self.unscheduled_keys +=
                    usize::from(key.rotation_period.is_none() && rotation_age(key, rules, now).is_some());
            }
            self.keys += page.keys.len();
            unreadable += u64::from(page.unreadable_keys);
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }

        self.findings.extend(traces.describe_move(tenant, transit_move));
        self.add_unreadable(tenant, unreadable, "key");
        Ok(())
    }

    async fn check_objects(
        &mut self,
        client: &Client,
        tenant: &str,
        rules: KeyRules,
        now: UnixMs,
    ) -> Result<(), Failure> {
        let live = TenantObjects::fetch(client, tenant).await?;
        for object in &live.objects {
            let name = format!("The KMIP key {}", describe_object(object));
            self.findings.extend(
                find_object_violations(object, rules, now).into_iter().map(|one| describe_violation(&name, one)),
            );
            self.findings.extend(find_old_object(object, rules, now));
        }
        self.objects += live.objects.len();
        self.add_unreadable(tenant, live.unreadable, "object");

        let destroyed = fetch_restorable_objects(client, &format!("tenants/{tenant}")).await?;
        self.destructions.extend(destroyed.iter().map(|(object, due)| PendingDestruction::for_object(object, *due)));
        Ok(())
    }

    fn add_unreadable(&mut self, tenant: &str, count: u64, noun: &str) {
        if let Some(problem) = describe_unreadable(tenant, count, noun) {
            let fix = "sudo journalctl -u clavigerd  # on the hosts of the nodes";
            self.findings.push(Critical.finding(format!("Keep every backup: {problem}."), fix));
        }
    }
}

pub fn find_unreadable_records(node: &v1::NodeStatus) -> Option<CheckFinding> {
    (node.unreadable_records > 0).then(|| {
        let message = format!(
            "Node {} cannot decrypt {}, so its lists are incomplete. Keep every backup.",
            node.node,
            pluralize(node.unreadable_records, "record")
        );
        Critical.finding(message, on_host("sudo journalctl -u clavigerd", node.node))
    })
}

fn describe_key(name: &str, aliases: &[String]) -> String {
    name_with_aliases(&name.trim_start_matches("tenants/").replace("/keys/", "/"), aliases)
}

/// Reports a rotation that waits for a backup. This is only a note, because every rotation waits a few seconds. If the backup does
/// not arrive, the `backups` check warns.
fn describe_waiting_rotation(name: &str, aliases: &[String]) -> CheckFinding {
    let message = format!(
        "The rotation of {} waits until a backup and any second region hold the new version.",
        describe_key(name, aliases)
    );
    Note.finding(message, "claviger operator snapshot save --out FILE").about(FindingSubject::Key(name.to_owned()))
}

fn describe_violation(name: &str, violation: RuleViolation) -> CheckFinding {
    Warning.finding(format!("{name} breaks the rule {}: {}.", violation.rule, violation.problem), violation.fix)
}

/// Returns the findings about one key. `short` is the key's display name.
pub(super) fn find_key_risks(
    key: &v1::Key,
    short: &str,
    rules: KeyRules,
    transit_move: v1::TransitMove,
    now: UnixMs,
) -> impl Iterator<Item = CheckFinding> {
    let rules = key_rules::for_key(rules, key);
    let quoted = shell_quote(&key.name);

    let mut findings = Vec::new();
    let primary = crate::display::primary_version(key).filter(|primary| version_state_label(primary) == "enabled");

    let awaits_backup = |object: &v1::HsmObject| object.version == key.primary_version && object.awaits_backup;
    if primary.is_some() && key.hsm_objects.iter().any(awaits_backup) {
        let message = format!("{short} cannot encrypt until you back up the HSM and confirm the backup.");
        let confirm = format!("claviger key confirm-backup {quoted} --version {}", key.primary_version);
        findings.push(Note.finding(message, confirm));
    }

    let is_paused = is_rotation_paused(key, transit_move);
    let imported_primary = find_imported_primary(key, short).filter(|_| !is_paused);
    // The age of three kinds of keys is reported only if a schedule or a rule requires rotation: keys whose rotation is paused,
    // convergent keys, and imported keys that already have a note.
    let is_age_ignored = is_paused || is_convergent(key) || imported_primary.is_some();
    let must_rotate = key.rotation_period.is_some() || rules.rotation_period_max_ms > 0;
    findings.extend(imported_primary);

    let violations = find_key_violations(key, rules, now);
    if violations.iter().all(|violation| violation.rule != "max_rotation_period") && (must_rotate || !is_age_ignored) {
        let late = find_late_rotation(key, short, rules, now);
        findings.extend(late.map(|finding| if is_paused { explain_pause(finding, key) } else { finding }));
    }
    for violation in violations {
        let needs_rotation = ["max_rotation_period", "forbid_import"].contains(&violation.rule);
        let finding = describe_violation(short, violation);
        findings.push(if needs_rotation && is_paused { explain_pause(finding, key) } else { finding });
    }

    findings.into_iter().map(|finding| finding.about(FindingSubject::Key(key.name.clone())))
}

/// Reports a key whose rotation is late or will become due. Call this only for a key that does not break the rule
/// `max_rotation_period`.
fn find_late_rotation(key: &v1::Key, short: &str, rules: KeyRules, now: UnixMs) -> Option<CheckFinding> {
    let age = rotation_age(key, rules, now)?;
    let max_ms = rules.rotation_period_max_ms;

    if key.rotation_period.is_none() && max_ms > 0 {
        let due = now.plus_ms(max_ms.saturating_sub(age.ms));
        let message = format!(
            "{short} has no rotation schedule, because a rotation could break its users. It will break the rule \
             max_rotation_period {}, unless you rotate it.",
            describe_due_time(due, now)
        );
        let fix = suggest_exemption_for_lookups(key).unwrap_or_else(|| suggest_rotation(key));
        return Some(choose_severity_before_breach(due, max_ms, now).finding(message, fix).due_at(due));
    }

    if age.version < key.primary_version {
        let message = format!("{short} is not really rotated: {}.", describe_old_signer(&age));
        return Some(Warning.finding(message, suggest_search_for_old_signers(key)));
    }

    let message = format!("The primary version of {short} is {} old.", pluralize(age.ms / DAY_MS, "day"));
    let rotate = format!("claviger key rotate {}", shell_quote(&key.name));
    age.is_overdue.then(|| match key.rotation_period {
        Some(_) => Warning.finding(message + " Its rotation is overdue.", rotate),
        None => Note.finding(message + " The key has no rotation schedule.", rotate),
    })
}
