//! No path gives a key in an HSM a version in software, or a version that was not tested.

use super::*;
use crate::decide::test_cluster::{TestCluster, acme_key_name};
use crate::decide::{self, ImportKeyRequest, UpdateKeyRequest};
use crate::time::DAY_MS;

const ALGORITHM: Algorithm = Algorithm::EcSignP256Sha256;
const IN_HSM: KeyOptions = KeyOptions {
    rotation_period_ms: None,
    next_rotation: None,
    destroy_wait_ms: None,
    protected: false,
    exportable: false,
    in_hsm: true,
    transit_move: None,
};

fn cluster_at(level: FeatureLevel) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.put_clear(FeatureLevel::record_key(), level.to_bytes());
    cluster
}

fn object(number: u8) -> TestedHsmKey {
    TestedHsmKey {
        material: MaterialId([number; 8]),
        key: HsmKey { id: vec![number; 8], public_key: vec![number; 91], export: HsmExport::Never },
    }
}

/// Decides a change of the key `k` with the tested object of this number, and applies it.
fn change<A: Action<On = KeyName>>(
    cluster: &mut TestCluster,
    tested: Option<u8>,
    decide: impl FnOnce(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<KeyRecord>, Error>,
) -> Result<KeyRecord, Error> {
    let mut drbg = cluster.fork_drbg();
    let tested = tested.map(object);
    let permit = cluster.admin_permit(acme_key_name("k"));
    let txn_ctx = TxnContext { hsm_key: tested.as_ref(), ..cluster.txn_ctx() };
    let decision = decide(&txn_ctx, permit, TxnMetadata::default(), &mut drbg)?;
    cluster.apply(&decision.txn).unwrap();
    assert_eq!(KeyRecord::from_bytes(&decision.outcome.to_bytes()).as_ref(), Ok(&decision.outcome));
    Ok(decision.outcome)
}

fn create(
    cluster: &mut TestCluster,
    algorithm: Algorithm,
    options: KeyOptions,
    tested: Option<u8>,
) -> Result<KeyRecord, Error> {
    let req = CreateKeyRequest { algorithm, labels: Labels::new(), options };
    change(cluster, tested, |txn_ctx, permit, metadata, drbg| decide::create_key(txn_ctx, permit, req, metadata, drbg))
}

fn attach(cluster: &mut TestCluster, algorithm: Algorithm, tested: u8) -> Result<KeyRecord, Error> {
    let req =
        AttachKeyRequest { version: None, algorithm, labels: Labels::new(), export: HsmExport::Never, sample: None };
    change(cluster, Some(tested), |txn_ctx, permit, metadata, drbg| attach_key(txn_ctx, permit, &req, metadata, drbg))
}

fn refusal(result: Result<KeyRecord, Error>) -> String {
    result.unwrap_err().to_string()
}

#[test]
fn a_key_is_created_only_from_a_valid_request_and_a_tested_object() {
    let at_level_7 = create(&mut cluster_at(FeatureLevel(7)), ALGORITHM, IN_HSM, Some(1));
    assert_eq!(at_level_7, Err(InvalidRequest::NeedsUpgrade.into()));
    let mut cluster = cluster_at(FeatureLevel::HSM_KEYS);
    for (algorithm, options, field) in [
        (Algorithm::HmacSha256, IN_HSM, "algorithm"),
        (Algorithm::RsaDecryptOaep2048, IN_HSM, "algorithm"),
        (ALGORITHM, KeyOptions { exportable: true, ..IN_HSM }, "exportable"),
        (ALGORITHM, KeyOptions { rotation_period_ms: Some(DAY_MS), ..IN_HSM }, "rotation_period"),
    ] {
        assert!(refusal(create(&mut cluster, algorithm, options, None)).contains(field), "{field}");
    }
    assert_eq!(create(&mut cluster, ALGORITHM, IN_HSM, None), Err(NEEDS_HSM_KEY));
    let key = create(&mut cluster, ALGORITHM, IN_HSM, Some(1)).unwrap();
    assert_eq!(read_hsm_key(&cluster.txn_ctx(), &key, 1), Ok(object(1).key));
    assert!(read_key_version_material(&cluster.txn_ctx(), &key, 1).unwrap().secret().is_err());
}

#[test]
fn a_rotation_promotes_the_tested_next_version_and_adds_none() {
    let mut cluster = cluster_at(FeatureLevel::HSM_KEYS);
    create(&mut cluster, ALGORITHM, IN_HSM, Some(1)).unwrap();
    assert!(refusal(change(&mut cluster, Some(2), decide::rotate_key)).contains("claviger key prepare"));
    assert_eq!(change(&mut cluster, None, decide::prepare_next_signing_key_version), Err(NEEDS_HSM_KEY));
    assert_eq!(change(&mut cluster, Some(2), decide::prepare_next_signing_key_version).unwrap().primary, 1);
    assert_eq!(change(&mut cluster, Some(3), decide::rotate_key), Err(NEEDS_HSM_KEY), "another object was tested");
    let key = change(&mut cluster, Some(2), decide::rotate_key).unwrap();
    assert_eq!((key.primary, key.versions.len()), (2, 2));
}

#[test]
fn a_key_in_an_hsm_gets_no_schedule_and_no_import() {
    let mut cluster = cluster_at(FeatureLevel::HSM_KEYS);
    create(&mut cluster, ALGORITHM, IN_HSM, Some(1)).unwrap();
    let mut key = change(&mut cluster, Some(2), decide::prepare_next_signing_key_version).unwrap();
    let schedule = UpdateKeyRequest { rotation_period_ms: Some(DAY_MS), ..Default::default() };
    let updated = change(&mut cluster, None, |ctx, permit, metadata, drbg| {
        decide::update_key(ctx, permit, schedule, metadata, drbg)
    });
    assert_eq!(updated, Err(NO_SCHEDULE.into()));
    let import =
        ImportKeyRequest { algorithm: ALGORITHM, labels: Labels::new(), version_id: None, sample: None, created: None };
    let secret = SecretBytes::from_vec(vec![1; 32]);
    let imported = change(&mut cluster, None, |ctx, permit, metadata, drbg| {
        decide::import_key(ctx, permit, &import, &secret, metadata, drbg)
            .map(|decision| decision.map_outcome(|outcome| outcome.key))
    });
    assert!(refusal(imported).contains("accepts no import"));
    key.versions[1].origin = Origin::Generated;
    assert!(KeyRecord::from_bytes(&key.to_bytes()).is_err(), "a mixed record is not read");
}

#[test]
fn an_attached_object_becomes_a_new_key_or_the_next_version_of_a_key_in_the_hsm() {
    let mut cluster = cluster_at(FeatureLevel::HSM_KEYS);
    assert_eq!(attach(&mut cluster, ALGORITHM, 1).unwrap().versions[0].origin, Origin::AttachedInHsm);
    assert!(refusal(attach(&mut cluster, Algorithm::EcSignEd25519, 2)).contains("algorithm differs"));
    let key = attach(&mut cluster, ALGORITHM, 2).unwrap();
    assert_eq!((key.primary, next_hsm_version(&key).unwrap().number), (1, 2));
    assert!(refusal(attach(&mut cluster, ALGORITHM, 3)).contains("already has a next version"));

    let mut cluster = cluster_at(FeatureLevel::HSM_KEYS);
    create(&mut cluster, ALGORITHM, KeyOptions::default(), None).unwrap();
    assert!(refusal(attach(&mut cluster, ALGORITHM, 1)).contains("not in an HSM"));
}

#[test]
fn each_attachment_changes_the_mark_but_not_the_policy() {
    let mut cluster = cluster_at(FeatureLevel::WRAPPABLE_HSM_KEYS);
    let before = read_attachment_mark(cluster.txn_ctx().view);

    attach(&mut cluster, ALGORITHM, 1).unwrap();
    assert_ne!(read_attachment_mark(cluster.txn_ctx().view), before);
    assert_eq!(ClusterKeyPolicy::from_view(cluster.txn_ctx().view), Ok(ClusterKeyPolicy::default()));
}

#[test]
fn refuses_a_wrappable_object_until_every_member_reads_its_reference() {
    let req = AttachKeyRequest {
        version: None,
        algorithm: ALGORITHM,
        labels: Labels::new(),
        export: HsmExport::UnderWrap,
        sample: None,
    };
    let attached = change(&mut cluster_at(FeatureLevel::HSM_KEYS), Some(1), |txn_ctx, permit, metadata, drbg| {
        attach_key(txn_ctx, permit, &req, metadata, drbg)
    });
    assert_eq!(attached, Err(InvalidRequest::NeedsUpgrade.into()));
}

fn confirm(cluster: &mut TestCluster, version: u32, tested: Option<u8>) -> Result<KeyRecord, Error> {
    change(cluster, tested, |txn_ctx, permit, metadata, drbg| {
        confirm_hsm_backup(txn_ctx, permit, version, metadata, drbg)
    })
}

#[test]
fn refuses_an_aes_key_until_every_member_reads_it() {
    let created = create(&mut cluster_at(FeatureLevel::HSM_KEYS), Algorithm::Aes256Gcm, IN_HSM, Some(1));
    assert_eq!(created, Err(InvalidRequest::NeedsUpgrade.into()));
}

#[test]
fn no_version_encrypts_before_its_backup_is_confirmed() {
    let mut cluster = cluster_at(FeatureLevel::HSM_ENCRYPTION_KEYS);
    let key = create(&mut cluster, Algorithm::Aes256Gcm, IN_HSM, Some(1)).unwrap();
    assert_eq!(key.version_for_encryption(), Err(AWAITS_HSM_BACKUP));
    assert!(key.version_for_decryption(1).is_ok());

    assert_eq!(confirm(&mut cluster, 1, None), Err(NEEDS_HSM_KEY));
    assert_eq!(confirm(&mut cluster, 2, Some(1)), Err(InvalidRequest::BadVersion.into()));
    assert!(confirm(&mut cluster, 1, Some(1)).unwrap().version_for_encryption().is_ok());
    assert!(confirm(&mut cluster, 1, None).is_ok(), "a repetition needs no test");

    change(&mut cluster, Some(2), decide::prepare_next_signing_key_version).unwrap();
    assert_eq!(change(&mut cluster, Some(2), decide::rotate_key), Err(AWAITS_HSM_BACKUP.into()));
    assert_eq!(change(&mut cluster, Some(2), decide::force_rotation), Err(AWAITS_HSM_BACKUP.into()));

    confirm(&mut cluster, 2, Some(2)).unwrap();
    let key = change(&mut cluster, Some(2), decide::rotate_key).unwrap();
    assert_eq!(key.version_for_encryption().map(|version| version.number), Ok(2));
}

#[test]
fn refuses_to_confirm_the_backup_of_other_keys() {
    for (algorithm, options) in [(ALGORITHM, IN_HSM), (Algorithm::Aes256Gcm, KeyOptions::default())] {
        let mut cluster = cluster_at(FeatureLevel::HSM_ENCRYPTION_KEYS);
        create(&mut cluster, algorithm, options, Some(1)).unwrap();
        assert!(refusal(confirm(&mut cluster, 1, Some(1))).contains("only AES keys in an HSM"));
    }
}

#[test]
fn an_attached_object_gets_the_ids_that_its_ciphertexts_name() {
    let ids = |key: KeyRecord| (key.id, key.versions[0].material);
    let created = create(&mut cluster_at(FeatureLevel::HSM_ENCRYPTION_KEYS), Algorithm::Aes256Gcm, IN_HSM, Some(1));

    let mut restored = cluster_at(FeatureLevel::HSM_ENCRYPTION_KEYS);
    restored.fork_drbg();
    assert_eq!(attach(&mut restored, Algorithm::Aes256Gcm, 1).map(ids), created.map(ids));
}

fn attach_as(cluster: &mut TestCluster, version: u32, tested: u8) -> Result<KeyRecord, Error> {
    let algorithm = Algorithm::Aes256Gcm;
    let req = AttachKeyRequest {
        version: Some(version),
        algorithm,
        labels: Labels::new(),
        export: HsmExport::Never,
        sample: None,
    };
    change(cluster, Some(tested), |txn_ctx, permit, metadata, drbg| attach_key(txn_ctx, permit, &req, metadata, drbg))
}

#[test]
fn refuses_to_begin_an_aes_key_with_a_later_version() {
    let mut cluster = cluster_at(FeatureLevel::HSM_ENCRYPTION_KEYS);
    assert!(refusal(attach_as(&mut cluster, 2, 2)).contains("attach version 1 first"));
}

#[test]
fn a_wrong_object_can_be_replaced_until_its_backup_is_confirmed() {
    let mut cluster = cluster_at(FeatureLevel::HSM_ENCRYPTION_KEYS);
    attach_as(&mut cluster, 1, 1).unwrap();
    attach_as(&mut cluster, 2, 9).unwrap();

    let key = attach_as(&mut cluster, 2, 2).unwrap();
    let materials: Vec<_> = key.versions.iter().map(|version| version.material).collect();
    assert_eq!(materials, [MaterialId([1; 8]), MaterialId([2; 8])]);
    assert!(refusal(attach_as(&mut cluster, 1, 9)).contains("has already"));

    confirm(&mut cluster, 2, Some(2)).unwrap();
    assert!(refusal(attach_as(&mut cluster, 2, 9)).contains("has already"));
}
