//! Tests of roles and denied certificates, each a sequence of calls.

use super::*;

pub(super) fn make_role(uri: &str, kinds: &[RoleKind]) -> CallerRoles {
    CallerRoles { grantee: parse_identity(uri).into(), kinds: RoleSet::from_kinds(kinds), grants: Vec::new() }
}

pub(super) fn apply_set_role(cluster: &mut TestCluster, role: CallerRoles) -> Result<Version, Error> {
    let mut drbg = cluster.fork_drbg();
    let decision =
        set_role(&cluster.txn_ctx(), cluster.admin_permit(Cluster), role, TxnMetadata::default(), &mut drbg)?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

pub(super) fn apply_delete_role(cluster: &mut TestCluster, uri: &str) -> Result<Version, Error> {
    let mut drbg = cluster.fork_drbg();
    let decision = delete_role(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        &parse_identity(uri).into(),
        RoleDeletion::Everything,
        TxnMetadata::default(),
        &mut drbg,
    )?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

pub(super) fn apply_deny_certificate(cluster: &mut TestCluster, key_hash: KeyHash) -> Result<Version, Error> {
    let mut drbg = cluster.fork_drbg();
    let decision = deny_certificate(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        key_hash,
        TxnMetadata::default(),
        &mut drbg,
    )?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

fn apply_allow_certificate(cluster: &mut TestCluster, key_hash: KeyHash) -> Result<Version, Error> {
    let mut drbg = cluster.fork_drbg();
    let decision = lift_certificate_denial(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        key_hash,
        TxnMetadata::default(),
        &mut drbg,
    )?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

#[test]
fn roles_are_set_read_listed_and_deleted() {
    let mut cluster = TestCluster::new();
    let version = apply_set_role(&mut cluster, make_role(SECOND, &[RoleKind::Auditor, RoleKind::Operator])).unwrap();
    let (read, at) = read_roles_and_grants(&cluster.txn_ctx(), &parse_identity(SECOND).into()).unwrap().unwrap();
    assert_eq!((read, at), (make_role(SECOND, &[RoleKind::Operator, RoleKind::Auditor]), version));
    assert!(
        read_roles_and_grants(&cluster.txn_ctx(), &parse_identity(USER).into())
            .unwrap()
            .unwrap()
            .0
            .kinds
            .contains(RoleKind::KeyUser)
    );

    let mut seen = Vec::new();
    let mut after = None;
    let mut pages = 0;
    loop {
        let page = list_roles(&cluster.txn_ctx(), after, 3).unwrap();
        seen.extend(page.roles.into_iter().map(|(role, _)| role.grantee.to_string()));
        pages += 1;
        after = page.next.map(|cursor| RoleCursor::from_bytes(&cursor.to_bytes()).unwrap());
        if after.is_none() {
            break;
        }
    }
    seen.sort();
    let mut all: Vec<String> = CUSTODIANS.iter().map(|name| custodian_identity(name).to_string()).collect();
    all.extend(to_strings(&[ADMIN, SECOND, USER]));
    all.sort();
    assert_eq!((seen, pages), (all, 4));

    apply_delete_role(&mut cluster, SECOND).unwrap();
    assert_eq!(read_roles_and_grants(&cluster.txn_ctx(), &parse_identity(SECOND).into()), Ok(None));
    assert_eq!(apply_delete_role(&mut cluster, SECOND), Err(InvalidRequest::NotFound.into()));
}

#[test]
fn set_role_replaces_previous_roles() {
    let mut cluster = TestCluster::new();
    apply_set_role(&mut cluster, make_role(USER, &[RoleKind::Auditor])).unwrap();
    assert_eq!(cluster.count_live_records(Table::Grant), 0);
    assert!(cluster.try_permit_for::<Encrypt>(USER, acme_key_name("invoices")).is_err());
    let kinds = RoleSet::from_kinds(&[RoleKind::KeyUser]);
    let grants = vec![KeyGrant {
        tenant: "acme".parse().unwrap(),
        keys: KeySelector::All,
        uses: UseSet::from_encrypt_decrypt(true, false),
    }];
    apply_set_role(&mut cluster, CallerRoles { grantee: parse_identity(USER).into(), kinds, grants }).unwrap();
    assert!(cluster.try_permit_for::<Encrypt>(USER, acme_key_name("invoices")).is_ok());
    assert!(cluster.try_permit_for::<Decrypt>(USER, acme_key_name("invoices")).is_err());
    assert!(cluster.try_permit_for::<TailAudit>(USER, Cluster).is_err());
}

#[test]
fn refuses_roles_that_contradict_themselves() {
    let mut cluster = TestCluster::new();
    let grant = KeyGrant {
        tenant: "acme".parse().unwrap(),
        keys: KeySelector::All,
        uses: UseSet::from_encrypt_decrypt(true, true),
    };
    let with = |kinds: &[RoleKind], grants: Vec<KeyGrant>| CallerRoles { grants, ..make_role(SECOND, kinds) };
    let useless = KeyGrant { uses: UseSet::from_encrypt_decrypt(false, false), ..grant.clone() };
    let before = cluster.digest_of_all_records();
    for bad in [
        with(&[], vec![]),
        with(&[RoleKind::KeyUser], vec![]),
        with(&[RoleKind::Auditor], vec![grant.clone()]),
        with(&[RoleKind::KeyUser], vec![useless]),
        with(&[RoleKind::KeyUser], vec![grant.clone(), grant.clone()]),
    ] {
        assert!(matches!(apply_set_role(&mut cluster, bad), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
    }
    let both = with(&[RoleKind::KeyUser, RoleKind::Administrator], vec![grant.clone()]);
    assert_eq!(apply_set_role(&mut cluster, both), Err(InvalidRequest::RolesExclude.into()));

    let key = |n: usize| KeyGrant { keys: KeySelector::Key(format!("k{n}").parse().unwrap()), ..grant.clone() };
    let many = with(&[RoleKind::KeyUser], (0..=GRANTS_MAX).map(key).collect());
    assert_eq!(
        apply_set_role(&mut cluster, many),
        Err(InvalidRequest::TooManyInRequest(
            "the request has too many keys for one identity (the limit is 256); use a prefix, such as orders-*"
        )
        .into())
    );
    assert_eq!(cluster.digest_of_all_records(), before);

    apply_set_role(&mut cluster, with(&[RoleKind::KeyUser], (0..GRANTS_MAX).map(key).collect())).unwrap();
}

#[test]
fn refuses_to_lose_the_last_administrator() {
    let mut cluster = TestCluster::new();
    assert_eq!(apply_delete_role(&mut cluster, ADMIN), Err(InvalidRequest::LastAdministrator.into()));
    assert_eq!(
        apply_set_role(&mut cluster, make_role(ADMIN, &[RoleKind::Auditor])),
        Err(InvalidRequest::LastAdministrator.into())
    );

    apply_set_role(&mut cluster, make_role(SECOND, &[RoleKind::Administrator])).unwrap();
    // Both administrators remove themselves at the same time: each relies on the other.
    let mut drbg = cluster.fork_drbg();
    let one = delete_role(
        &cluster.txn_ctx(),
        cluster.admin_permit(Cluster),
        &parse_identity(ADMIN).into(),
        RoleDeletion::Everything,
        TxnMetadata::default(),
        &mut drbg,
    )
    .unwrap();
    let permit = cluster.try_permit_for::<DeleteRole>(SECOND, Cluster).unwrap();
    let two = delete_role(
        &cluster.txn_ctx(),
        permit,
        &parse_identity(SECOND).into(),
        RoleDeletion::Everything,
        TxnMetadata::default(),
        &mut drbg,
    )
    .unwrap();
    assert!(cluster.apply(&one.txn).is_ok());
    assert!(cluster.apply(&two.txn).is_err());
    assert!(cluster.try_permit_for::<SetRole>(SECOND, Cluster).is_ok());
}

#[test]
fn refuses_to_leave_too_few_custodians() {
    let mut cluster = TestCluster::new();
    let [first, second] = [0, 1].map(|n| custodian_identity(CUSTODIANS[n]).to_string());
    apply_delete_role(&mut cluster, &first).unwrap();
    // The threshold is three: with three custodians left, the next loss would be final.
    assert_eq!(apply_delete_role(&mut cluster, &second), Err(InvalidRequest::TooFewCustodians.into()));
    let auditor = apply_set_role(&mut cluster, make_role(&second, &[RoleKind::Auditor]));
    assert_eq!(auditor, Err(InvalidRequest::TooFewCustodians.into()));
    apply_set_role(&mut cluster, make_role(&second, &[RoleKind::Auditor, RoleKind::Custodian])).unwrap();
    apply_set_role(&mut cluster, make_role(&first, &[RoleKind::Custodian])).unwrap();
    apply_delete_role(&mut cluster, &second).unwrap();
}

#[test]
fn a_denied_certificate_may_do_nothing_until_it_is_allowed() {
    let mut cluster = TestCluster::new();
    let hash = *test_caller(USER).key_hash();
    apply_deny_certificate(&mut cluster, hash).unwrap();
    apply_deny_certificate(&mut cluster, hash).unwrap();
    assert_eq!(
        list_denied_certificates(&cluster.records).unwrap().iter().map(|one| one.key_hash).collect::<Vec<_>>(),
        [hash]
    );
    assert_eq!(cluster.try_permit_for::<Encrypt>(USER, acme_key_name("a")).err(), Some(DenialReason::Certificate));
    assert_eq!(cluster.try_permit_for::<GetSealStatus>(USER, Cluster).err(), Some(DenialReason::Certificate));
    apply_allow_certificate(&mut cluster, hash).unwrap();
    assert!(cluster.try_permit_for::<Encrypt>(USER, acme_key_name("a")).is_ok());
    assert_eq!(apply_allow_certificate(&mut cluster, hash), Err(InvalidRequest::NotFound.into()));
    let own = *test_caller(ADMIN).key_hash();
    assert_eq!(apply_deny_certificate(&mut cluster, own), Err(InvalidRequest::OwnCertificate.into()));
}
