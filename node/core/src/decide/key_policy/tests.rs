//! The rules of the key policy at their edges.

mod transit_move;

use super::*;
use crate::algorithm::{Algorithm, AlgorithmSet};
use crate::crypto::hsm_key::{HsmExport, HsmKey};
use crate::decide::test_cluster::{TestCluster, acme_key_name};
use crate::decide::{
    self, AttachKeyRequest, CreateKeyRequest, ImportKeyRequest, KeyOptions, TestedHsmKey, UpdateKeyRequest,
    UpdateTenantRequest, VersionChange,
};
use crate::keys::key::{KeyRecord, Labels, VersionState};
use crate::name::{KeyName, MaterialId};
use crate::policy::{Action, Cluster, DestroyKeyVersion};
use crate::secret::SecretBytes;
use crate::time::DAY_MS;

const SIGNING: Algorithm = Algorithm::EcSignP256Sha256;

fn new_cluster() -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::SUPPORTED.to_bytes());
    cluster
}

fn max_days(days: u64) -> KeyRulesChange {
    KeyRulesChange { rotation_period_max_ms: Some(days * DAY_MS), ..Default::default() }
}

fn min_wait_days(days: u64) -> KeyRulesChange {
    KeyRulesChange { destroy_wait_min_ms: Some(days * DAY_MS), ..Default::default() }
}

fn only(algorithms: &[Algorithm]) -> KeyRulesChange {
    KeyRulesChange { algorithms: Some(algorithms.iter().copied().collect()), ..Default::default() }
}

/// True if the change loosens the policy. It is applied without approvals.
fn set_rules(cluster: &mut TestCluster, tenant: Option<&str>, rules: KeyRulesChange) -> Result<bool, Error> {
    let req = UpdateKeyPolicyRequest { tenant: tenant.map(|name| name.parse().unwrap()), rules, ..Default::default() };
    change_policy(cluster, &req)
}

fn exempt(cluster: &mut TestCluster, name: &str, is_exempt: bool) -> Result<bool, Error> {
    let exemption = Some(ExemptionChange { key: acme_key_name(name), is_exempt });
    change_policy(cluster, &UpdateKeyPolicyRequest { exemption, ..Default::default() })
}

fn change_policy(cluster: &mut TestCluster, req: &UpdateKeyPolicyRequest) -> Result<bool, Error> {
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.admin_permit(Cluster);

    let decision = update_key_policy(&cluster.txn_ctx(), permit, req, TxnMetadata::default(), &mut drbg)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.loosens_key_policy)
}

fn change_key<A: Action<On = KeyName>, T>(
    cluster: &mut TestCluster,
    name: &str,
    decide: impl FnOnce(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<T>, Error>,
) -> Result<T, Error> {
    let mut drbg = cluster.fork_drbg();
    let material = MaterialId(drbg.fresh().into_bytes());
    let tested =
        TestedHsmKey { material, key: HsmKey { id: vec![1], public_key: vec![1; 91], export: HsmExport::Never } };
    let txn_ctx = TxnContext { hsm_key: Some(&tested), ..cluster.txn_ctx() };

    let decision = decide(&txn_ctx, cluster.admin_permit(acme_key_name(name)), TxnMetadata::default(), &mut drbg)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(decision.outcome)
}

fn create(
    cluster: &mut TestCluster,
    name: &str,
    algorithm: Algorithm,
    options: KeyOptions,
) -> Result<KeyRecord, Error> {
    let req = CreateKeyRequest { algorithm, labels: Labels::new(), options };
    change_key(cluster, name, |txn_ctx, permit, metadata, drbg| {
        decide::create_key(txn_ctx, permit, req, metadata, drbg)
    })
}

fn create_plain(cluster: &mut TestCluster, name: &str, algorithm: Algorithm) -> KeyRecord {
    create(cluster, name, algorithm, KeyOptions::default()).unwrap()
}

fn import(cluster: &mut TestCluster, name: &str, algorithm: Algorithm, byte: u8) -> Result<KeyRecord, Error> {
    let req = ImportKeyRequest { algorithm, labels: Labels::new(), version_id: None, sample: None, created: None };
    let secret = SecretBytes::from_vec(vec![byte; 32]);
    let imported = change_key(cluster, name, |txn_ctx, permit, metadata, drbg| {
        decide::import_key(txn_ctx, permit, &req, &secret, metadata, drbg)
    });
    Ok(imported?.key)
}

fn update(cluster: &mut TestCluster, name: &str, req: UpdateKeyRequest) -> Result<KeyRecord, Error> {
    change_key(cluster, name, |txn_ctx, permit, metadata, drbg| {
        decide::update_key(txn_ctx, permit, req, metadata, drbg)
    })
}

fn period_days(days: u64) -> UpdateKeyRequest {
    UpdateKeyRequest { rotation_period_ms: Some(days * DAY_MS), ..Default::default() }
}

fn set_tenant_period(cluster: &mut TestCluster, days: u64) -> Result<(), Error> {
    let mut drbg = cluster.fork_drbg();
    let req = UpdateTenantRequest { rotation_period_ms: Some(days * DAY_MS), ..Default::default() };
    let permit = cluster.admin_permit("acme".parse().unwrap());

    let decision = decide::update_tenant_policy(&cluster.txn_ctx(), permit, req, TxnMetadata::default(), &mut drbg)?;
    cluster.apply(&decision.txn).unwrap();
    Ok(())
}

/// The name of the rule that refused the call, or `ok`.
fn verdict<T>(result: Result<T, Error>) -> &'static str {
    match result {
        Ok(_) => "ok",
        Err(Error::InvalidRequest(InvalidRequest::KeyPolicy(rule))) => rule.name(),
        Err(other) => panic!("{other}"),
    }
}

fn required_period_days(cluster: &TestCluster, name: &str) -> Option<u64> {
    let (key, _) = decide::read_key(&cluster.txn_ctx(), &acme_key_name(name)).unwrap().unwrap();
    let schedule = decide::find_schedule_required_by_rule(&cluster.txn_ctx(), &key).unwrap();
    schedule.map(|schedule| schedule.period_ms / DAY_MS)
}

#[test]
fn a_new_key_gets_the_tenants_default_up_to_the_longest_period() {
    for (tenant_days, expected_days) in [(0, 90), (30, 30), (365, 90)] {
        let mut cluster = new_cluster();
        set_tenant_period(&mut cluster, tenant_days).unwrap();
        set_rules(&mut cluster, None, max_days(90)).unwrap();

        assert_eq!(create_plain(&mut cluster, "k", Algorithm::Aes256Gcm).rotation_period_ms(), expected_days * DAY_MS);
        assert_eq!(create_plain(&mut cluster, "mac", Algorithm::HmacSha256).rotation_period_ms(), 0);
        assert_eq!(verdict(set_tenant_period(&mut cluster, tenant_days)), "ok");
        assert_eq!(verdict(set_tenant_period(&mut cluster, 91)), "max_rotation_period");
    }
}

#[test]
fn refuses_to_put_off_a_rotation_by_its_date() {
    let mut cluster = new_cluster();
    set_rules(&mut cluster, None, max_days(90)).unwrap();
    let created = create_plain(&mut cluster, "k", Algorithm::Aes256Gcm).created;
    let on_day = |day| UpdateKeyRequest { next_rotation: Some(created.plus_ms(day * DAY_MS)), ..Default::default() };

    cluster.now = created.plus_ms(80 * DAY_MS);
    assert_eq!(verdict(update(&mut cluster, "k", on_day(85))), "ok");
    assert_eq!(verdict(update(&mut cluster, "k", on_day(91))), "max_rotation_period");

    cluster.now = created.plus_ms(100 * DAY_MS);
    assert_eq!(verdict(update(&mut cluster, "k", on_day(100))), "ok");
    assert_eq!(verdict(update(&mut cluster, "k", on_day(101))), "max_rotation_period");
}

#[test]
fn the_rule_schedules_only_keys_whose_users_cannot_break() {
    let mut cluster = new_cluster();
    for name in ["aes", "yearly", "monthly", "late", "disabled"] {
        create_plain(&mut cluster, name, Algorithm::Aes256Gcm);
    }
    update(&mut cluster, "yearly", period_days(365)).unwrap();
    update(&mut cluster, "monthly", period_days(30)).unwrap();
    let next_rotation = Some(cluster.now.plus_ms(365 * DAY_MS));
    update(&mut cluster, "late", UpdateKeyRequest { next_rotation, ..period_days(30) }).unwrap();
    change_key(&mut cluster, "disabled", decide::disable_key).unwrap();

    create_plain(&mut cluster, "mac", Algorithm::HmacSha256);
    create_plain(&mut cluster, "kem", Algorithm::EcdhX25519);
    create_plain(&mut cluster, "signing", SIGNING);
    create_plain(&mut cluster, "published", SIGNING);
    create(&mut cluster, "hsm", SIGNING, KeyOptions { in_hsm: true, ..Default::default() }).unwrap();
    for name in ["published", "hsm"] {
        change_key(&mut cluster, name, decide::prepare_next_signing_key_version).unwrap();
    }
    create(&mut cluster, "exportable", Algorithm::Aes256Gcm, KeyOptions { exportable: true, ..Default::default() })
        .unwrap();
    import(&mut cluster, "imported", Algorithm::Aes256Gcm, 1).unwrap();
    import(&mut cluster, "transit", Algorithm::TransitHmac, 1).unwrap();
    change_key(&mut cluster, "transit", decide::rotate_key).unwrap();
    assert_eq!(required_period_days(&cluster, "aes"), None, "no rule is set yet");

    set_rules(&mut cluster, Some("acme"), max_days(90)).unwrap();
    for (name, days) in [("aes", 90), ("yearly", 90), ("late", 30)] {
        assert_eq!(required_period_days(&cluster, name), Some(days), "{name}");
    }
    for name in
        ["monthly", "disabled", "mac", "kem", "signing", "published", "hsm", "exportable", "imported", "transit"]
    {
        assert_eq!(required_period_days(&cluster, name), None, "{name}");
    }
    assert_eq!(verdict(update(&mut cluster, "aes", period_days(0))), "max_rotation_period", "it would not last");
}

#[test]
fn only_a_schedule_that_the_rule_would_not_set_can_be_ended() {
    let mut cluster = new_cluster();
    set_rules(&mut cluster, None, max_days(90)).unwrap();
    import(&mut cluster, "imported", Algorithm::Aes256Gcm, 1).unwrap();
    update(&mut cluster, "imported", period_days(90)).unwrap();
    assert_eq!(verdict(update(&mut cluster, "imported", period_days(0))), "ok");

    create_plain(&mut cluster, "published", SIGNING);
    change_key(&mut cluster, "published", decide::prepare_next_signing_key_version).unwrap();
    update(&mut cluster, "published", period_days(90)).unwrap();
    assert_eq!(verdict(update(&mut cluster, "published", period_days(91))), "max_rotation_period");
    assert_eq!(verdict(update(&mut cluster, "published", period_days(0))), "ok");
    assert_eq!(required_period_days(&cluster, "published"), None);
}

#[test]
fn a_key_from_before_the_rules_is_still_changed_and_rotated_but_waits_longer() {
    let mut cluster = new_cluster();
    create(&mut cluster, "k", Algorithm::Aes256Gcm, KeyOptions { exportable: true, ..Default::default() }).unwrap();
    let switches = KeyRulesChange { forbid_exportable: Some(true), require_hsm: Some(true), ..Default::default() };
    for rules in [max_days(90), only(&[SIGNING]), min_wait_days(60), switches] {
        set_rules(&mut cluster, None, rules).unwrap();
    }

    assert_eq!(verdict(update(&mut cluster, "k", UpdateKeyRequest { protected: Some(false), ..period_days(0) })), "ok");
    assert_eq!(verdict(change_key(&mut cluster, "k", decide::rotate_key)), "ok");

    let now = cluster.now;
    let key = change_key::<DestroyKeyVersion, _>(&mut cluster, "k", |txn_ctx, permit, metadata, drbg| {
        decide::change_version_states(txn_ctx, permit, VersionChange::Destroy(now), Some(1), metadata, drbg)
    });
    assert_eq!(key.unwrap().versions[0].state, VersionState::DestroyScheduled(now.plus_ms(60 * DAY_MS)));
}

#[test]
fn refuses_outside_material_also_as_a_new_version() {
    let attach = |cluster: &mut TestCluster, name| {
        let req = AttachKeyRequest {
            version: None,
            algorithm: SIGNING,
            labels: Labels::new(),
            export: HsmExport::Never,
            sample: None,
        };
        change_key(cluster, name, |txn_ctx, permit, metadata, drbg| {
            decide::attach_key(txn_ctx, permit, &req, metadata, drbg)
        })
    };
    let mut cluster = new_cluster();
    import(&mut cluster, "old", Algorithm::Aes256Gcm, 1).unwrap();
    attach(&mut cluster, "attached").unwrap();
    set_rules(&mut cluster, None, KeyRulesChange { forbid_import: Some(true), ..Default::default() }).unwrap();

    assert_eq!(verdict(import(&mut cluster, "old", Algorithm::Aes256Gcm, 1)), "ok", "a repeated import adds nothing");
    assert_eq!(verdict(import(&mut cluster, "old", Algorithm::Aes256Gcm, 2)), "forbid_import");
    assert_eq!(verdict(import(&mut cluster, "new", Algorithm::Aes256Gcm, 2)), "forbid_import");
    assert_eq!(verdict(attach(&mut cluster, "attached")), "forbid_import");
    assert_eq!(verdict(attach(&mut cluster, "new")), "forbid_import");
}

#[test]
fn a_key_in_an_hsm_keeps_the_rule_that_requires_one() {
    let mut cluster = new_cluster();
    set_rules(&mut cluster, None, KeyRulesChange { require_hsm: Some(true), ..max_days(90) }).unwrap();

    assert_eq!(verdict(create(&mut cluster, "k", SIGNING, KeyOptions::default())), "require_hsm");
    assert_eq!(verdict(create(&mut cluster, "k", SIGNING, KeyOptions { in_hsm: true, ..Default::default() })), "ok");
}

#[test]
fn refuses_a_tenant_rule_that_is_looser_than_the_clusters() {
    let mut cluster = new_cluster();
    for rules in [max_days(90), min_wait_days(30), only(&[Algorithm::Aes256Gcm, SIGNING])] {
        set_rules(&mut cluster, None, rules).unwrap();
    }

    for (rules, expected) in [
        (max_days(91), "max_rotation_period"),
        (min_wait_days(29), "min_destroy_wait"),
        (only(&[SIGNING, Algorithm::HmacSha256]), "allowed_algorithms"),
        (max_days(60), "ok"),
        (only(&[SIGNING]), "ok"),
    ] {
        assert_eq!(verdict(set_rules(&mut cluster, Some("acme"), rules)), expected, "{rules:?}");
    }

    set_rules(
        &mut cluster,
        None,
        KeyRulesChange { rotation_period_max_ms: Some(DAY_MS), ..only(&[Algorithm::Aes256Gcm]) },
    )
    .unwrap();
    let rules = read_key_rules(&cluster.txn_ctx(), &"acme".parse().unwrap()).unwrap();
    assert_eq!(rules.rotation_period_max_ms, DAY_MS);
    assert_eq!(rules.algorithms, Some(AlgorithmSet::default()), "two lists without a common algorithm allow none");
}

#[test]
fn each_way_to_loosen_a_rule_is_noticed() {
    let switches = |is_on| {
        let none = KeyRulesChange::default();
        [
            KeyRulesChange { forbid_exportable: Some(is_on), ..none },
            KeyRulesChange { forbid_import: Some(is_on), ..none },
            KeyRulesChange { require_hsm: Some(is_on), ..none },
        ]
    };
    let pairs = [
        (max_days(90), max_days(91)),
        (max_days(90), max_days(0)),
        (min_wait_days(30), min_wait_days(29)),
        (min_wait_days(30), min_wait_days(0)),
        (only(&[SIGNING]), only(&[SIGNING, Algorithm::Aes256Gcm])),
        (only(&[SIGNING]), only(&[])),
    ];

    for (strict, loose) in pairs.into_iter().chain(switches(true).into_iter().zip(switches(false))) {
        for tenant in [None, Some("acme")] {
            let mut cluster = new_cluster();
            let loosened = [strict, strict, loose, strict].map(|rules| set_rules(&mut cluster, tenant, rules).unwrap());
            assert_eq!(loosened, [false, false, true, false], "{loose:?} in {tenant:?}");
        }
    }
}

#[test]
fn a_key_that_was_decided_before_a_rule_is_not_stored_after_it() {
    for tenant in [None, Some("acme")] {
        let mut cluster = new_cluster();
        let mut drbg = cluster.fork_drbg();
        let req =
            CreateKeyRequest { algorithm: Algorithm::Aes256Gcm, labels: Labels::new(), options: KeyOptions::default() };
        let permit = cluster.admin_permit(acme_key_name("k"));
        let decision = decide::create_key(&cluster.txn_ctx(), permit, req, TxnMetadata::default(), &mut drbg).unwrap();

        set_rules(&mut cluster, tenant, only(&[SIGNING])).unwrap();
        assert!(cluster.apply(&decision.txn).is_err());
    }
}

#[test]
fn refuses_a_rule_until_all_members_read_it() {
    let mut cluster = TestCluster::new();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel(8).to_bytes());
    assert_eq!(set_rules(&mut cluster, Some("acme"), max_days(90)), Err(InvalidRequest::NeedsUpgrade.into()));
}

#[test]
fn an_exempt_key_has_no_schedule_until_its_exemption_ends() {
    let mut cluster = new_cluster();
    set_rules(&mut cluster, None, max_days(90)).unwrap();
    create_plain(&mut cluster, "k", Algorithm::Aes256Gcm);

    assert_eq!(exempt(&mut cluster, "k", true), Ok(true), "custodians must approve");
    assert_eq!(change_key(&mut cluster, "k", decide::enable_key).unwrap().policy.rotation, None);
    assert_eq!(required_period_days(&cluster, "k"), None);

    assert_eq!(exempt(&mut cluster, "k", false), Ok(false));
    assert_eq!(required_period_days(&cluster, "k"), Some(90));
    assert_eq!(exempt(&mut cluster, "absent", true), Err(InvalidRequest::NotFound.into()));
}

#[test]
fn a_rule_keeps_its_date_until_its_value_changes() {
    let mut cluster = new_cluster();
    let first = cluster.now;
    set_rules(&mut cluster, None, max_days(90)).unwrap();

    cluster.now = first.plus_ms(DAY_MS);
    set_rules(&mut cluster, None, KeyRulesChange { forbid_import: Some(true), ..max_days(90) }).unwrap();

    let dates = Vec::from_iter(ClusterKeyPolicy::from_view(cluster.txn_ctx().view).unwrap().rule_dates.by_name());
    assert_eq!(dates, [("max_rotation_period", first), ("forbid_import", cluster.now)]);
}

#[test]
fn writes_no_format_of_level_10_before_all_members_read_it() {
    let mut cluster = TestCluster::new();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel::KEY_POLICY.to_bytes());
    create_plain(&mut cluster, "k", Algorithm::Aes256Gcm);

    set_rules(&mut cluster, None, max_days(90)).unwrap();
    assert_eq!(
        ClusterKeyPolicy::from_view(cluster.txn_ctx().view).unwrap().lowest_format_that_fits(),
        FORMAT_WITH_RULES
    );

    let allow_objects = UpdateKeyPolicyRequest { objects_need_no_backup_ms: Some(DAY_MS), ..Default::default() };
    assert_eq!(change_policy(&mut cluster, &allow_objects), Err(InvalidRequest::NeedsUpgrade.into()));
    assert_eq!(exempt(&mut cluster, "k", true), Err(InvalidRequest::NeedsUpgrade.into()));
}
