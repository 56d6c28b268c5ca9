//! Plans against a model of the cluster, and files with mistakes.

use super::apply::{Outcome, refuse_to_revoke_own_rights, run_steps};
use super::cluster_state::{ClusterState, TenantState};
use super::export::format_file;
use super::file::{AccessFile, TenantGrants};
use super::plan::AccessPlan;
use super::step::{Change, Step};
use crate::rights::{Right, RightSet, resource_covers};
use claviger_client::{Error, v1};
use claviger_core::policy::GrantUse;
use claviger_core::time::DAY_MS;
use futures_util::FutureExt;
use proptest::prelude::*;
use std::collections::BTreeSet;
use std::path::Path;
use tonic::Code;

const TINA: &str = "spiffe://d/claviger/operator/tina";
const GRANTEES: [&str; 5] = [TINA, "spiffe://d/ns/a/sa/x", "spiffe://d/ns/a/*", "spiffe://d/ns/*", "spiffe://d/ns/b/y"];
const CALLERS: [&str; 4] = [TINA, "spiffe://d/ns/a/sa/x", "spiffe://d/ns/a/sa/other", "spiffe://d/ns/b/y"];
const SELECTORS: [&str; 5] = ["*", "o*", "orders-*", "orders-eu", "pay"];
const KEYS: [&str; 5] = ["orders-eu", "orders-us", "other", "pay", "zone"];
const USES: [GrantUse; 3] = [GrantUse::Encrypt, GrantUse::Decrypt, GrantUse::Manage];

fn right(usage: GrantUse, keys: &str) -> Right {
    Right::Key(usage, format!("tenants/shop/keys/{keys}"))
}

/// Any grants that the nodes accept.
fn any_grants() -> impl Strategy<Value = TenantGrants> {
    let entry = (0..GRANTEES.len(), 0..SELECTORS.len(), 0..USES.len());
    (proptest::collection::vec(entry, 0..14), any::<bool>()).prop_map(|(entries, is_tina_administrator)| {
        let mut grants = TenantGrants::new();
        for (grantee, keys, usage) in entries {
            if !(is_tina_administrator && GRANTEES[grantee] == TINA && USES[usage] != GrantUse::Manage) {
                grants.entry(GRANTEES[grantee].into()).or_default().insert(right(USES[usage], SELECTORS[keys]));
            }
        }
        if is_tina_administrator {
            grants.entry(TINA.into()).or_default().insert(right(GrantUse::Administer, "*"));
        }
        grants
    })
}

/// What each caller may do with each key. Written without the code that orders the steps.
fn list_abilities(grants: &TenantGrants) -> BTreeSet<(&'static str, &'static str, GrantUse)> {
    let mut abilities = BTreeSet::new();
    for caller in CALLERS {
        let held = grants.iter().filter(|(grantee, _)| resource_covers(grantee, caller)).flat_map(|(_, rights)| rights);
        for held in held {
            let Right::Key(usage, resource) = held else { continue };
            let usage = if *usage == GrantUse::Administer { GrantUse::Manage } else { *usage };
            let keys = KEYS.into_iter().filter(|key| resource_covers(resource, &format!("tenants/shop/keys/{key}")));
            abilities.extend(keys.map(|key| (caller, key, usage)));
        }
    }
    abilities
}

fn state_with(tenant: TenantState) -> ClusterState {
    ClusterState { tenants: [("shop".to_owned(), tenant)].into(), subjects: Some(Vec::new()), ..Default::default() }
}

fn enabled_key() -> v1::Key {
    let version = v1::KeyVersion { number: 1, state: v1::KeyVersionState::Enabled.into(), ..Default::default() };
    v1::Key { state: v1::KeyState::Enabled.into(), primary_version: 1, versions: vec![version], ..Default::default() }
}

fn parse(text: &str) -> AccessFile {
    AccessFile::parse(Path::new("shop.toml"), text).unwrap()
}

fn export(tenant: TenantState) -> (AccessFile, ClusterState) {
    let state = state_with(tenant);
    (parse(&format_file("shop", &state.tenants["shop"], &state)), state)
}

fn plan_steps(file: &AccessFile, grants: &TenantGrants) -> Vec<Step> {
    let state = state_with(TenantState { grants: grants.clone(), ..Default::default() });
    AccessPlan::build(std::slice::from_ref(file), &state).steps
}

fn refusal(reason: &str, message: &str) -> Error {
    Error::Refused { code: Code::FailedPrecondition, reason: reason.into(), message: message.into() }
}

#[derive(Clone, Copy, Debug)]
enum Fate {
    Works,
    WaitsForCustodians,
    Fails,
    /// The change is made, but its answer is an error.
    IsUnknown,
}

fn any_fate() -> impl Strategy<Value = Fate> {
    proptest::sample::select(vec![Fate::Works, Fate::Works, Fate::WaitsForCustodians, Fate::Fails, Fate::IsUnknown])
}

fn apply_to_model(grants: &mut TenantGrants, step: &Step, fate: Fate) -> Result<(), Error> {
    match (fate, &step.change) {
        (Fate::Fails, _) => return Err(refusal("too_many", "")),
        (Fate::WaitsForCustodians, Change::Grant(_)) => {
            return Err(refusal("unapproved", "must approve request 1; then"));
        }
        (_, Change::Grant(change)) => grants.entry(change.grantee.clone()).or_default().extend(change.rights.clone()),
        (_, Change::Revoke(change)) => {
            grants.entry(change.grantee.clone()).or_default().retain(|one| !change.rights.contains(one))
        }
        _ => panic!("{}", step.description),
    }

    grants.retain(|_, rights| !rights.is_empty());
    if matches!(fate, Fate::IsUnknown) { Err(refusal("unknown", "")) } else { Ok(()) }
}

/// The nodes refuse such a state.
fn has_administrator_who_uses_keys(grants: &TenantGrants) -> bool {
    let uses_keys = |rights: &RightSet| {
        rights.iter().any(|one| matches!(one, Right::Key(GrantUse::Encrypt | GrantUse::Decrypt, _)))
    };
    grants.values().any(|rights| rights.contains(&right(GrantUse::Administer, "*")) && uses_keys(rights))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// The checks hold after every call, so they also hold if `apply` is interrupted there.
    #[test]
    fn apply_reaches_the_file_and_never_removes_a_right_that_both_have(
        start in any_grants(),
        wanted in any_grants(),
        fates in proptest::collection::vec(any_fate(), 0..24),
    ) {
        let (file, _) = export(TenantState { grants: wanted.clone(), ..Default::default() });
        let shared = &list_abilities(&start) & &list_abilities(&wanted);
        let either = &list_abilities(&start) | &list_abilities(&wanted);

        let mut grants = start;
        let mut fates = fates.into_iter();
        loop {
            let steps = plan_steps(&file, &grants);
            let is_last_run = fates.len() == 0 || steps.is_empty();
            let run = run_steps(&steps, true, async |step| {
                let result = apply_to_model(&mut grants, step, fates.next().unwrap_or(Fate::Works));
                let abilities = list_abilities(&grants);
                assert!(abilities.is_superset(&shared), "lost after: {}", step.description);
                assert!(abilities.is_subset(&either), "gained after: {}", step.description);
                assert!(!has_administrator_who_uses_keys(&grants), "refused: {}", step.description);
                result
            });

            run.now_or_never().unwrap();
            if is_last_run {
                break;
            }
        }
        prop_assert_eq!(grants, wanted);
    }
}

fn file_with(lines: &str) -> String {
    format!("tenant = \"shop\"\n{lines}\n")
}

#[test]
fn a_revocation_waits_only_for_the_grant_that_replaces_it() {
    let grants = TenantGrants::from([
        (GRANTEES[1].into(), [right(GrantUse::Encrypt, "*"), right(GrantUse::Decrypt, "*")].into()),
        (GRANTEES[4].into(), [right(GrantUse::Encrypt, "*")].into()),
    ]);
    let file = parse(&file_with(&format!("[grants]\n{:?} = [\"pay=encrypt\"]", GRANTEES[1])));
    let steps = plan_steps(&file, &grants);

    let mut model = grants;
    let run = run_steps(&steps, true, async |step| apply_to_model(&mut model, step, Fate::WaitsForCustodians));
    let outcomes = run.now_or_never().unwrap();

    assert!(matches!(outcomes[..], [Outcome::Waiting(_), Outcome::Done, Outcome::HeldBack, Outcome::Done]));
    assert_eq!(model, TenantGrants::from([(GRANTEES[1].into(), [right(GrantUse::Encrypt, "*")].into())]));
}

#[test]
fn a_renamed_identity_keeps_its_rights_while_its_subject_acts_as_it() {
    let (old, new) = (GRANTEES[1], GRANTEES[4]);
    let grants = TenantGrants::from([(old.into(), [right(GrantUse::Decrypt, "pay")].into())]);
    let subject = v1::Subject { issuer: "ci".into(), value: "job".into(), ..Default::default() };

    let mut state = state_with(TenantState { grants, ..Default::default() });
    state.subjects = Some(vec![v1::Credential { identity: old.into(), subject: Some(subject), ..Default::default() }]);
    let lines = format!(
        "[grants]\n{new:?} = [\"pay=decrypt\"]\n[[subjects]]\nidentity = {new:?}\nissuer = \"ci\"\nsubject = \"job\""
    );
    let steps = AccessPlan::build(&[parse(&file_with(&lines))], &state).steps;

    let outcomes = run_steps(&steps, true, async |_| Ok(())).now_or_never().unwrap();
    let revocation = steps.iter().position(|step| matches!(step.change, Change::Revoke(_))).unwrap();
    assert!(matches!((&outcomes[0], &outcomes[revocation]), (Outcome::Conflict, Outcome::HeldBack)));
}

fn list_conflicts(plan: &AccessPlan) -> Vec<&str> {
    let conflicts = plan.steps.iter().filter(|step| matches!(step.change, Change::Conflict));
    conflicts.map(|step| step.description.as_str()).collect()
}

#[test]
fn a_subject_in_no_file_is_a_difference_while_its_identity_keeps_a_right() {
    let identity = GRANTEES[1];
    let grants = TenantGrants::from([(identity.into(), [right(GrantUse::Decrypt, "pay")].into())]);
    let subject = v1::Subject { issuer: "ci".into(), value: "job".into(), ..Default::default() };
    let mut state = state_with(TenantState { grants, ..Default::default() });
    state.subjects =
        Some(vec![v1::Credential { identity: identity.into(), subject: Some(subject), ..Default::default() }]);

    let grant = format!("[grants]\n{:?} = [\"pay=decrypt\"]", GRANTEES[2]);
    let entry = format!("[[subjects]]\nidentity = {identity:?}\nissuer = \"ci\"\nsubject = \"job\"");
    let count_conflicts = |texts: &[String]| {
        list_conflicts(&AccessPlan::build(&Vec::from_iter(texts.iter().map(|text| parse(text))), &state)).len()
    };

    assert_eq!(count_conflicts(&[file_with(&grant)]), 1);
    assert_eq!(count_conflicts(&[file_with(&format!("{grant}\n{entry}"))]), 0);
    assert_eq!(count_conflicts(&[file_with(&grant), format!("tenant = \"bank\"\n[grants]\n{entry}")]), 0);
    assert_eq!(count_conflicts(&[file_with("[grants]")]), 0);
}

#[test]
fn a_tenant_with_rights_but_without_a_file_differs_from_a_directory() {
    let administrator = TenantGrants::from([(TINA.into(), [right(GrantUse::Administer, "*")].into())]);
    let grants_by_tenant = [("closed".to_owned(), administrator), ("empty".to_owned(), TenantGrants::new())].into();
    let state = ClusterState { grants_by_tenant, ..Default::default() };

    for (directory, tenants) in [(Some(Path::new("access")), &["closed"][..]), (None, &[])] {
        let mut plan = AccessPlan::default();
        plan.add_unlisted_tenants(&state, directory);
        assert_eq!(Vec::from_iter(plan.steps.iter().map(|step| step.tenant.as_str())), tenants);
    }
}

#[test]
fn a_disabled_key_with_a_long_schedule_matches_its_export() {
    let key = v1::Key {
        algorithm: v1::Algorithm::Aes256Gcm.into(),
        state: v1::KeyState::Disabled.into(),
        rotation_period: Some(crate::period::from_ms(365 * DAY_MS)),
        destroy_scheduled_duration: Some(crate::period::from_ms(30 * DAY_MS)),
        ..enabled_key()
    };
    let (file, mut state) = export(TenantState { keys: [("old".to_owned(), key)].into(), ..Default::default() });
    state.rules.rotation_period_max_ms = 90 * DAY_MS;

    assert!(AccessPlan::build(&[file], &state).steps.is_empty());
}

#[test]
fn nothing_is_revoked_after_a_grant_that_needs_a_security_key() {
    let grants = TenantGrants::from([(GRANTEES[1].into(), [right(GrantUse::Decrypt, "pay")].into())]);
    let file = parse(&file_with(&format!("[grants]\n{:?} = [\"pay=decrypt\"]", GRANTEES[4])));
    let steps = plan_steps(&file, &grants);

    let outcomes = run_steps(&steps, true, async |_| Err(refusal("unconfirmed", ""))).now_or_never().unwrap();
    assert!(matches!(outcomes[..], [Outcome::Failed(_), Outcome::HeldBack]));
}

#[test]
fn a_new_key_waits_for_the_defaults_in_its_file() {
    let file = parse(&file_with("[policy]\ndestroy_after = 90\n[keys]\nk = {}\n[grants]"));
    let steps = plan_steps(&file, &TenantGrants::new());

    let outcomes = run_steps(&steps, false, async |_| Ok(())).now_or_never().unwrap();
    assert!(matches!(outcomes[..], [Outcome::NeedsClusterAdministrator, Outcome::HeldBack]));
}

#[test]
fn refuses_a_file_that_revokes_the_callers_own_right() {
    let grants = TenantGrants::from([(TINA.into(), [right(GrantUse::Administer, "*")].into())]);
    let steps = plan_steps(&parse(&file_with("\nadministrators = []\n[grants]")), &grants);

    assert!(refuse_to_revoke_own_rights(&steps, TINA).unwrap_err().message.starts_with("shop.toml:3: "));
    assert!(refuse_to_revoke_own_rights(&steps, "spiffe://d/claviger/operator/root").is_ok());
}

#[test]
fn refuses_each_mistake_with_its_line() {
    let app = "\"spiffe://d/claviger/service/app\"";
    let subject = format!("[[subjects]]\nidentity = {app}\nissuer = \"ci\"");
    for (lines, line, words) in [
        ("grant = 1".to_owned(), 2, "unknown field `grant`"),
        ("[grants]\n[policy]\nmax_rotation_days = 90".into(), 4, "unknown field `max_rotation_days`"),
        ("[grants]\n[policy]\nrotate_every = \"3 months\"".into(), 4, "not a period"),
        ("[grants]\n[policy]\nrotate_every = -1".into(), 4, "not a period"),
        ("[grants]\n[policy]\nallowed_algorithms = [\"aes_256_gcm\",\n\"AES_256_GCM\"]".into(), 5, "twice"),
        ("[grants]\n[policy]\nmax_keys = 200000".into(), 3, "at most 100000"),
        ("[grants]\n[keys]\na = { rotate_every = 99999 }".into(), 4, "at most 36500 days"),
        ("[grants]\n[keys]\na = { destroy_after = 0 }".into(), 4, "cannot be 0"),
        ("[grants]\n[keys]\na = { rotate = 90 }".into(), 4, "unknown field `rotate`"),
        ("[grants]\n[keys]\na = { algorithm = \"aes\" }".into(), 4, "lists the algorithms"),
        ("[grants]\n[keys]\na = {}\na = {}".into(), 5, "duplicate"),
        ("[grants]\n[keys]\n\"a b\" = {}".into(), 4, "not valid"),
        ("[keys]\na = {}".into(), 3, "no [grants]"),
        (format!("[grants]\n{app} = []\n{app} = []"), 4, "duplicate"),
        ("[grants]\napp = []".into(), 3, "not valid"),
        (format!("[grants]\n{app} = [\n\"a=encrypt\",\n\"a=decrypt\"]"), 5, "twice"),
        (format!("[grants]\n{app} = [\"a=encrypt,encrypt\"]"), 3, "twice"),
        (format!("[grants]\n{app} = [\"a=read\"]"), 3, "the rights to keys are"),
        (format!("[grants]\n{app} = [\"a\"]"), 3, "KEY=RIGHTS"),
        (format!("[grants]\n{app} = [\"tenants/bank/keys/a=decrypt\"]"), 3, "of this tenant"),
        (format!("[grants]\n{app} = [\"*=administer\"]"), 3, "`administrators`"),
        (format!("administrators = [{app},\n{app}]\n[grants]"), 3, "twice"),
        ("administrators = [\"spiffe://d/ns/a/*\"]\n[grants]".into(), 2, "not valid"),
        (format!("administrators = [{app}]\n[grants]\n{app} = [\"a=sign\"]"), 2, "cannot use"),
        (format!("[grants]\n{subject}\nsubject = \"repo:*\""), 6, "no patterns"),
        (format!("[grants]\n{subject}\nsubject = \"a\"\nsecret = \"x\""), 7, "unknown field `secret`"),
    ] {
        let message = AccessFile::parse(Path::new("shop.toml"), &file_with(&lines)).err().expect(&lines).message;
        assert!(message.starts_with(&format!("shop.toml:{line}: ")), "{lines}: {message}");
        assert!(message.contains(words), "{lines}: {message}");
    }

    for empty in ["", "\n\n", "# tenant = \"shop\"\n"] {
        assert_eq!(AccessFile::parse(Path::new("a"), empty).err().unwrap().message, "a:1: the file is empty");
    }
}

#[test]
fn a_difference_that_apply_cannot_resolve_is_a_conflict() {
    let key = v1::Key { algorithm: v1::Algorithm::HmacSha256.into(), ..Default::default() };
    let rotation_period = Some(crate::period::from_ms(90 * DAY_MS));
    let aes = v1::Key { algorithm: v1::Algorithm::Aes256Gcm.into(), rotation_period, ..enabled_key() };
    let keys = [("mac".to_owned(), key), ("aes".to_owned(), aes)].into();

    let mut state = state_with(TenantState { keys, ..Default::default() });
    state.rules.rotation_period_max_ms = 100 * DAY_MS;

    for (lines, words) in [
        ("mac = { algorithm = \"aes_256_gcm\" }", "algorithm = \"hmac_sha256\""),
        ("mac = { exportable = true }", "exportable = false"),
        ("mac = { rotate_every = 90 }", "cannot rotate on a schedule"),
        ("aes = { rotate_every = 0 }", "max_rotation_period"),
        ("aes = { rotate_every = 90 }\n[policy]\nmax_rotation_period = 30", "max_rotation_period"),
        ("[policy]\nmax_rotation_period = 101", "looser than the cluster's"),
        ("moved = { imported = true }", "cannot import"),
        ("new = { exportable = true }\n[policy]\nforbid_exportable = true", "forbid_exportable"),
        ("[[subjects]]\nidentity = \"spiffe://d/a\"\nissuer = \"ci\"\nsubject = \"a\"", "no such issuer"),
    ] {
        let file = parse(&file_with(&format!("[grants]\n[keys]\n{lines}")));
        let last = AccessPlan::build(&[file], &state).steps.pop().unwrap();
        assert!(matches!(last.change, Change::Conflict), "{lines}");
        assert!(last.description.contains(words), "{}", last.description);
    }
}
