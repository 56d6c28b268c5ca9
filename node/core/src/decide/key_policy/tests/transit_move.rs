//! A tenant before, during and after its move from Vault.

use super::*;
use crate::decide::VoterClocks;
use crate::error::UnavailableReason;
use crate::time::UnixMs;

const VAULTS: Algorithm = Algorithm::TransitAes256GcmDerived;

fn set_shared(cluster: &mut TestCluster, is_shared: bool) -> Result<bool, Error> {
    let tenant = Some("acme".parse().unwrap());
    change_policy(
        cluster,
        &UpdateKeyPolicyRequest { tenant, is_shared_with_old_server: Some(is_shared), ..Default::default() },
    )
}

fn create_in_transit(
    cluster: &mut TestCluster,
    name: &str,
    algorithm: Algorithm,
    assumed: TransitMove,
) -> Result<KeyRecord, Error> {
    create(cluster, name, algorithm, KeyOptions { transit_move: Some(assumed), ..Default::default() })
}

fn is_refused_as_shared<T>(result: Result<T, Error>) -> bool {
    result.is_err_and(|error| error.to_string().contains("--shared-with-old-server=false"))
}

fn is_rotated_by_schedule(cluster: &mut TestCluster, name: &str) -> bool {
    let much_later = UnixMs(cluster.txn_ctx().display_time().0 + 400 * DAY_MS);
    let clocks = VoterClocks { earliest: much_later, latest: much_later, jumped: false };
    let mut drbg = cluster.fork_drbg();

    let decided =
        decide::rotate_key_if_due(&cluster.txn_ctx(), &acme_key_name(name), clocks, TxnMetadata::default(), &mut drbg);
    decided.unwrap().is_some()
}

#[test]
fn shared_tenant_gets_no_version_of_an_imported_key() {
    let mut cluster = new_cluster();
    import(&mut cluster, "index", Algorithm::TransitHmac, 1).unwrap();
    import(&mut cluster, "releases", Algorithm::EcSignEd25519, 2).unwrap();
    create_plain(&mut cluster, "own", Algorithm::Aes256Gcm);
    import(&mut cluster, "own-import", Algorithm::Aes256Gcm, 4).unwrap();
    update(&mut cluster, "index", period_days(30)).unwrap();

    assert_eq!(set_shared(&mut cluster, true), Ok(false));
    assert!(is_refused_as_shared(change_key(&mut cluster, "index", decide::rotate_key)));
    assert!(is_refused_as_shared(change_key(&mut cluster, "index", decide::force_rotation)));
    assert!(is_refused_as_shared(change_key(&mut cluster, "releases", decide::prepare_next_signing_key_version)));
    assert!(is_refused_as_shared(update(&mut cluster, "index", period_days(60))));
    assert!(is_refused_as_shared(import(&mut cluster, "index", Algorithm::TransitHmac, 3)));
    assert!(!is_rotated_by_schedule(&mut cluster, "index"));

    assert_eq!(change_key(&mut cluster, "own", decide::rotate_key).unwrap().primary, 2);
    assert_eq!(change_key(&mut cluster, "own-import", decide::rotate_key).unwrap().primary, 2);

    assert_eq!(set_shared(&mut cluster, false), Ok(false));
    assert!(is_rotated_by_schedule(&mut cluster, "index"));
    assert_eq!(change_key(&mut cluster, "index", decide::rotate_key).unwrap().primary, 2);
}

#[test]
fn rotation_that_was_decided_before_the_mark_does_not_apply() {
    let mut cluster = new_cluster();
    import(&mut cluster, "index", Algorithm::TransitHmac, 1).unwrap();
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.admin_permit(acme_key_name("index"));
    let rotation = decide::rotate_key(&cluster.txn_ctx(), permit, TxnMetadata::default(), &mut drbg).unwrap();

    set_shared(&mut cluster, true).unwrap();

    assert!(cluster.apply(&rotation.txn).is_err());
}

#[test]
fn transit_creates_keys_in_vaults_format_only_after_the_move() {
    let contended = Some(UnavailableReason::Contended.into());
    let mut cluster = new_cluster();
    create_in_transit(&mut cluster, "before", Algorithm::Aes256Gcm, TransitMove::None).unwrap();
    assert_eq!(create_in_transit(&mut cluster, "new", VAULTS, TransitMove::Finished).err(), contended);

    set_shared(&mut cluster, true).unwrap();
    assert!(is_refused_as_shared(create_in_transit(&mut cluster, "new", VAULTS, TransitMove::Shared)));
    assert!(is_refused_as_shared(create_in_transit(&mut cluster, "new", Algorithm::Aes256Gcm, TransitMove::None)));
    let existing = create_in_transit(&mut cluster, "before", VAULTS, TransitMove::Shared);
    assert_eq!(existing.err(), Some(InvalidRequest::AlreadyExists.into()));

    set_shared(&mut cluster, false).unwrap();
    assert_eq!(create_in_transit(&mut cluster, "new", Algorithm::Aes256Gcm, TransitMove::None).err(), contended);
    assert!(create(&mut cluster, "new", VAULTS, KeyOptions::default()).is_err());
    assert_eq!(create_in_transit(&mut cluster, "new", VAULTS, TransitMove::Finished).unwrap().algorithm, VAULTS);
    create_in_transit(&mut cluster, "signer", Algorithm::EcSignEd25519, TransitMove::Finished).unwrap();

    // After a rollback, the old server may hold these keys too.
    set_shared(&mut cluster, true).unwrap();
    assert!(is_refused_as_shared(change_key(&mut cluster, "signer", decide::rotate_key)));
    assert!(is_refused_as_shared(change_key(&mut cluster, "new", decide::rotate_key)));
}

#[test]
fn mark_waits_until_all_members_read_it() {
    let mut cluster = new_cluster();
    cluster.put_clear(FeatureLevel::record_key(), FeatureLevel(9).to_bytes());

    assert_eq!(set_shared(&mut cluster, true), Err(InvalidRequest::NeedsUpgrade.into()));
}
