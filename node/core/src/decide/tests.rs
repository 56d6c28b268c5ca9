//! Tests of keys, roles and sealing, each a sequence of calls.

use super::test_cluster::{ADMIN, CUSTODIANS, TestCluster, USER, caller, custodian, name, request, seeded, who};
use super::*;
use crate::audit::{AuditLogWriter, Position};
use crate::ciphertext::{self, Context};
use crate::codec::Canonical;
use crate::crypto::{sha256, verify_header};
use crate::custody::key_slot::KeySlot;
use crate::error::{Error, InvalidRequest};
use crate::key::{Algorithm, KeyRecord, Labels, VERSIONS_MAX};
use crate::keyring::Keyring;
use crate::member_list::{Custodians, SignedGenesis};
use crate::name::{KeyHash, Segment};
use crate::policy::UseSet;
use crate::policy::*;
use crate::record::{RecordKey, Table, Version};
use crate::txn::{Conflict, Effect, Precondition};
use proptest::prelude::*;

/// Calls of an administrator on the key `invoices`.
#[derive(Clone, Copy)]
enum Do {
    Create,
    Rotate,
    Disable,
    Enable,
    Lowest(u32),
}

fn ask() -> CreateKeyRequest {
    CreateKeyRequest { algorithm: Algorithm::Aes256Gcm, labels: Labels::new(), options: Default::default() }
}

fn lowest(number: u32) -> UpdateKeyRequest {
    UpdateKeyRequest { min_decrypt: Some(number), ..UpdateKeyRequest::default() }
}

fn decide(cluster: &mut TestCluster, what: Do, key: &str, metadata: TxnMetadata) -> Result<Decision<KeyRecord>, Error> {
    let (mut luck, name) = (cluster.luck(), name(key));
    let (txn_ctx, luck) = (&cluster.txn_ctx(), &mut luck);
    match what {
        Do::Create => create_key(txn_ctx, cluster.permit(name), ask(), metadata, luck),
        Do::Rotate => rotate_key(txn_ctx, cluster.permit(name), metadata, luck),
        Do::Disable => disable_key(txn_ctx, cluster.permit(name), metadata, luck),
        Do::Enable => enable_key(txn_ctx, cluster.permit(name), metadata, luck),
        Do::Lowest(number) => update_key(txn_ctx, cluster.permit(name), lowest(number), metadata, luck),
    }
}

fn act(cluster: &mut TestCluster, what: Do, key: &str, metadata: TxnMetadata) -> Result<(KeyRecord, Version), Error> {
    let decision = decide(cluster, what, key, metadata)?;
    let version = cluster.apply(&decision.txn).expect("nobody else writes");
    Ok((decision.outcome, version))
}

fn make(cluster: &mut TestCluster, key: &str) -> KeyRecord {
    act(cluster, Do::Create, key, TxnMetadata::default()).unwrap().0
}

fn told(what: Do, result: Result<(KeyRecord, Version), Error>) -> String {
    match (what, result) {
        (_, Err(why)) => why.to_string(),
        (Do::Create, Ok(_)) => "created".into(),
        (Do::Rotate, Ok((key, _))) => format!("rotated to version {}", key.primary),
        (Do::Disable, Ok(_)) => "disabled".into(),
        (Do::Enable, Ok(_)) => "enabled".into(),
        (Do::Lowest(_), Ok((key, _))) => format!("decrypts from version {}", key.min_decrypt),
    }
}

fn story(commands: &[Do]) -> Vec<String> {
    let mut cluster = TestCluster::founded();
    let mut tell = |what: &Do| {
        let result = act(&mut cluster, *what, "invoices", TxnMetadata::default());
        told(*what, result)
    };
    commands.iter().map(&mut tell).collect()
}

#[test]
fn a_key_is_created_rotated_stopped_and_started() {
    use Do::*;
    assert_eq!(
        story(&[Rotate, Create, Rotate, Disable, Rotate, Disable, Enable, Rotate, Create]),
        [
            "refused: it does not exist",
            "created",
            "rotated to version 2",
            "disabled",
            "refused: the key is disabled",
            "disabled",
            "enabled",
            "rotated to version 3",
            "refused: the name is taken",
        ]
    );
}

#[test]
fn the_lowest_version_is_one_that_there_is() {
    use Do::*;
    assert_eq!(
        story(&[Create, Rotate, Lowest(0), Lowest(3), Lowest(2), Lowest(1)]),
        [
            "created",
            "rotated to version 2",
            "refused: the key has no such version, or that version cannot be chosen",
            "refused: the key has no such version, or that version cannot be chosen",
            "decrypts from version 2",
            "decrypts from version 1",
        ]
    );
}

#[test]
fn old_versions_decrypt_after_a_rotation() {
    let mut cluster = TestCluster::founded();
    make(&mut cluster, "invoices");
    act(&mut cluster, Do::Rotate, "invoices", TxnMetadata::default()).unwrap();
    let txn_ctx = cluster.txn_ctx();
    let (key, version) = read_key(&txn_ctx, &name("invoices")).unwrap().unwrap();
    assert_eq!((key.primary, version), (2, 3));
    let context = Context::empty();
    for number in [1, 2] {
        let material = read_material(&txn_ctx, &key, number).unwrap();
        let (salt, nonce) = (crate::drbg::Fresh::drawn([5; 32]), crate::drbg::Fresh::drawn([6; 12]));
        let sealed = ciphertext::encrypt(&material, b"a file", &context, salt, nonce).unwrap();
        let sealed = ciphertext::Ciphertext::parse(&sealed).unwrap();
        assert_eq!(ciphertext::decrypt(&material, &sealed, &context).unwrap().expose(), b"a file");
        let other = read_material(&txn_ctx, &key, 3 - number).unwrap();
        assert!(ciphertext::decrypt(&other, &sealed, &context).is_err());
    }
    assert!(read_material(&txn_ctx, &key, 3).is_err());
}

#[test]
fn refuses_more_versions_and_labels_than_there_may_be() {
    let mut cluster = TestCluster::founded();
    let mut key = make(&mut cluster, "invoices");
    let first = key.versions[0].clone();
    let number = |n: usize| crate::key::KeyVersion { number: n as u32, ..first.clone() };
    key.versions = (1..=VERSIONS_MAX).map(number).collect();
    key.primary = VERSIONS_MAX as u32;
    cluster.plant(cluster.keyring.key_record(&key.name), &key.to_bytes());
    let refused = act(&mut cluster, Do::Rotate, "invoices", TxnMetadata::default()).unwrap_err();
    assert_eq!(refused, InvalidRequest::TooMany(keys::VERSIONS).into());
    let label = |n: usize| (format!("l{n}").parse::<Segment>().unwrap(), "x".parse().unwrap());
    let (mut luck, labels) = (cluster.luck(), (0..33).map(label).collect());
    let many = CreateKeyRequest { labels, ..ask() };
    let refused =
        create_key(&cluster.txn_ctx(), cluster.permit(name("b")), many, TxnMetadata::default(), &mut luck).err();
    assert_eq!(refused, Some(InvalidRequest::TooManyInRequest("labels").into()));
    make(&mut cluster, "b");
}

#[test]
fn refuses_an_update_of_a_key_that_moved_on() {
    let mut cluster = TestCluster::founded();
    let (_, version) = act(&mut cluster, Do::Create, "invoices", TxnMetadata::default()).unwrap();
    let update = |cluster: &mut TestCluster, expected| {
        let labels = Some(Labels::from([("env".parse().unwrap(), "prod".parse().unwrap())]));
        let (mut luck, req) = (
            cluster.luck(),
            UpdateKeyRequest {
                labels,
                min_decrypt: None,
                expected: Some(expected),
                protected: None,
                rotation_period_ms: None,
                next_rotation: None,
            },
        );
        let decision =
            update_key(&cluster.txn_ctx(), cluster.permit(name("invoices")), req, TxnMetadata::default(), &mut luck)?;
        Ok::<_, Error>(cluster.apply(&decision.txn).unwrap())
    };
    let before = cluster.fingerprint();
    assert_eq!(update(&mut cluster, version + 1), Err(InvalidRequest::Stale.into()));
    assert_eq!(cluster.fingerprint(), before);
    let newer = update(&mut cluster, version).unwrap();
    assert_eq!(update(&mut cluster, version), Err(InvalidRequest::Stale.into()));
    assert_eq!(update(&mut cluster, newer), Ok(newer + 1));
    let (mut luck, nothing) = (cluster.luck(), UpdateKeyRequest::default());
    let refused =
        update_key(&cluster.txn_ctx(), cluster.permit(name("invoices")), nothing, TxnMetadata::default(), &mut luck);
    assert!(matches!(refused, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
}

#[test]
fn two_decisions_from_one_view_do_not_both_happen() {
    let mut cluster = TestCluster::founded();
    let first = decide(&mut cluster, Do::Create, "invoices", TxnMetadata::default()).unwrap();
    let second = decide(&mut cluster, Do::Create, "invoices", TxnMetadata::default()).unwrap();
    let version = cluster.apply(&first.txn).unwrap();
    let place = cluster.keyring.key_record(&name("invoices"));
    assert_eq!(cluster.apply(&second.txn), Err(Conflict::Record(place, version)));
    assert_eq!(cluster.live(Table::Material), 1);
    assert!(matches!(
        decide(&mut cluster, Do::Create, "invoices", TxnMetadata::default()),
        Err(Error::InvalidRequest(_))
    ));
}

#[test]
fn refuses_what_was_decided_by_rights_that_are_gone() {
    let mut cluster = TestCluster::founded();
    give(&mut cluster, role(SECOND, &[RoleKind::Administrator])).unwrap();
    let mut luck = cluster.luck();
    let leave = cluster.judged::<CreateKey>(SECOND, name("invoices")).unwrap();
    let late = create_key(&cluster.txn_ctx(), leave, ask(), TxnMetadata::default(), &mut luck).unwrap();
    let leave = cluster.judged::<CreateKey>(SECOND, name("receipts")).unwrap();
    let later = create_key(&cluster.txn_ctx(), leave, ask(), TxnMetadata::default(), &mut luck).unwrap();
    deny(&mut cluster, *caller(SECOND).key_hash()).unwrap();
    assert!(matches!(cluster.apply(&late.txn), Err(Conflict::Record(key, _)) if key.table == Table::Denied));
    take(&mut cluster, SECOND).unwrap();
    assert!(cluster.apply(&later.txn).is_err());
    assert_eq!(cluster.live(Table::Key), 0);
}

#[test]
fn a_repeated_request_gets_the_same_answer() {
    let mut cluster = TestCluster::founded();
    let (key, version) = act(&mut cluster, Do::Create, "invoices", request(1, "create invoices")).unwrap();
    let first = request(1, "create invoices").request.unwrap();
    let asked = |cluster: &TestCluster, name, req| replay(&cluster.txn_ctx(), &cluster.permit::<CreateKey>(name), req);
    let replayed = asked(&cluster, name("invoices"), &first).unwrap().unwrap();
    assert_eq!((KeyRecord::from_bytes(&replayed.outcome), replayed.version), (Ok(key), version));
    let other = request(1, "create receipts").request.unwrap();
    assert_eq!(asked(&cluster, name("receipts"), &other), Err(InvalidRequest::RequestReused.into()));
    let rotate = cluster.permit::<RotateKey>(name("invoices"));
    assert_eq!(replay(&cluster.txn_ctx(), &rotate, &first), Err(InvalidRequest::RequestReused.into()));
    cluster.now = cluster.now.plus_ms(REQUEST_KEPT_MS);
    assert_eq!(asked(&cluster, name("receipts"), &other), Ok(None));
    act(&mut cluster, Do::Rotate, "invoices", request(1, "rotate")).unwrap();
    assert_eq!(cluster.live(Table::Request), 1);
}

#[test]
fn one_request_sent_twice_at_once_happens_once() {
    let mut cluster = TestCluster::founded();
    make(&mut cluster, "invoices");
    let first = decide(&mut cluster, Do::Rotate, "invoices", request(7, "rotate")).unwrap();
    let second = decide(&mut cluster, Do::Rotate, "invoices", request(7, "rotate")).unwrap();
    assert!(cluster.apply(&first.txn).is_ok() && cluster.apply(&second.txn).is_err());
    assert_eq!(read_key(&cluster.txn_ctx(), &name("invoices")).unwrap().unwrap().0.primary, 2);
}

#[test]
fn requests_are_forgotten_after_a_day() {
    let mut cluster = TestCluster::founded();
    for n in 0..3 {
        act(&mut cluster, Do::Create, &format!("k{n}"), request(n, "create")).unwrap();
    }
    assert_eq!(expired_requests(&cluster.txn_ctx(), None, 100), (Vec::new(), None));
    cluster.now = cluster.now.plus_ms(REQUEST_KEPT_MS);
    let ((expired, next), mut luck) = (expired_requests(&cluster.txn_ctx(), None, 2), cluster.luck());
    cluster.apply(&delete_requests(&cluster.txn_ctx(), &expired, &mut luck).unwrap()).unwrap();
    assert_eq!(cluster.live(Table::Request), 1);
    assert!(delete_requests(&cluster.txn_ctx(), &expired, &mut luck).is_none());
    let (last, end) = expired_requests(&cluster.txn_ctx(), next, 2);
    assert_eq!((last.len(), end), (1, None));
}

#[test]
fn the_page_travels_sealed_in_the_transaction() {
    let mut cluster = TestCluster::founded();
    let metadata = TxnMetadata { page: Some(b"a page without its outcome".to_vec()), request: None };
    let decision = decide(&mut cluster, Do::Create, "invoices", metadata).unwrap();
    let clear = |put: &crate::txn::Put| put.value.windows(6).any(|w| w == b"a page");
    assert!(!decision.txn.puts.iter().any(clear));
    cluster.apply(&decision.txn).unwrap();
    let pages = stored_audit_records(&cluster.txn_ctx(), None, 10).unwrap();
    assert_eq!(pages.len(), 1);
    assert_eq!(pages[0].1, b"a page without its outcome");
    assert!(stored_audit_records(&cluster.txn_ctx(), Some(pages[0].0.tag), 10).unwrap().is_empty());
}

#[test]
fn lists_show_a_key_user_only_what_is_granted() {
    let mut cluster = TestCluster::founded();
    ["a", "b", "c"].iter().for_each(|key| drop(make(&mut cluster, key)));
    let only = KeyGrant {
        tenant: "acme".parse().unwrap(),
        key: Some("b".parse().unwrap()),
        uses: UseSet::ciphers(false, true),
    };
    let kinds = RoleSet::of(&[RoleKind::KeyUser]);
    give(&mut cluster, Role { identity: who(SECOND), kinds, grants: vec![only] }).unwrap();
    let names = |uri: &str| {
        let permit = cluster.judged::<ListKeys>(uri, "acme".parse().unwrap()).unwrap();
        let (mut names, mut after) = (Vec::new(), None);
        loop {
            let page = list_keys(&cluster.txn_ctx(), &permit, after, 2).unwrap();
            names.extend(page.keys.into_iter().map(|(key, _)| key.name.key.to_string()));
            after = page.next;
            if after.is_none() {
                names.sort();
                return names;
            }
        }
    };
    assert_eq!((names(ADMIN), names(USER), names(SECOND)), (v(&["a", "b", "c"]), v(&["a", "b", "c"]), v(&["b"])));
    assert!(cluster.judged::<ListKeys>(SECOND, "other".parse().unwrap()).is_err());
}

#[test]
fn refuses_records_that_were_moved_or_changed() {
    let mut cluster = TestCluster::founded();
    let key = make(&mut cluster, "invoices");
    make(&mut cluster, "receipts");
    let (from, to) = (cluster.keyring.key_record(&name("receipts")), cluster.keyring.key_record(&key.name));
    cluster.move_record(&from, to);
    assert!(read_key(&cluster.txn_ctx(), &key.name).is_err());
    assert!(matches!(decide(&mut cluster, Do::Rotate, "invoices", TxnMetadata::default()), Err(Error::Internal(_))));
    let grant = cluster.keyring.grant_record(&who(USER));
    cluster.plant(grant, b"no grant");
    assert!(Rights::read(&cluster.records, Some(&cluster.txn_ctx().sealed_records()), &caller(USER)).is_err());
    let admin = RoleBinding::key(&who(ADMIN));
    cluster.move_record(&admin, RoleBinding::key(&who(SECOND)));
    assert!(Rights::read(&cluster.records, None, &caller(SECOND)).is_err());
}

const SECOND: &str = "spiffe://example.org/claviger/operator/second";

fn v(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn role(uri: &str, kinds: &[RoleKind]) -> Role {
    Role { identity: who(uri), kinds: RoleSet::of(kinds), grants: Vec::new() }
}

fn give(cluster: &mut TestCluster, role: Role) -> Result<Version, Error> {
    let mut luck = cluster.luck();
    let decision = set_role(&cluster.txn_ctx(), cluster.permit(Cluster), role, TxnMetadata::default(), &mut luck)?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

fn take(cluster: &mut TestCluster, uri: &str) -> Result<Version, Error> {
    let mut luck = cluster.luck();
    let decision =
        delete_role(&cluster.txn_ctx(), cluster.permit(Cluster), &who(uri), TxnMetadata::default(), &mut luck)?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

fn deny(cluster: &mut TestCluster, key_hash: KeyHash) -> Result<Version, Error> {
    let mut luck = cluster.luck();
    let decision =
        deny_certificate(&cluster.txn_ctx(), cluster.permit(Cluster), key_hash, TxnMetadata::default(), &mut luck)?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

fn allow(cluster: &mut TestCluster, key_hash: KeyHash) -> Result<Version, Error> {
    let mut luck = cluster.luck();
    let decision =
        allow_certificate(&cluster.txn_ctx(), cluster.permit(Cluster), key_hash, TxnMetadata::default(), &mut luck)?;
    Ok(cluster.apply(&decision.txn).unwrap())
}

#[test]
fn roles_are_given_read_listed_and_taken() {
    let mut cluster = TestCluster::founded();
    let version = give(&mut cluster, role(SECOND, &[RoleKind::Auditor, RoleKind::Operator])).unwrap();
    let (read, at) = read_role(&cluster.txn_ctx(), &who(SECOND)).unwrap().unwrap();
    assert_eq!((read, at), (role(SECOND, &[RoleKind::Operator, RoleKind::Auditor]), version));
    assert!(read_role(&cluster.txn_ctx(), &who(USER)).unwrap().unwrap().0.kinds.has(RoleKind::KeyUser));
    let (mut seen, mut after, mut pages) = (Vec::new(), None, 0);
    loop {
        let page = list_roles(&cluster.txn_ctx(), after, 3).unwrap();
        seen.extend(page.roles.into_iter().map(|(role, _)| role.identity.to_string()));
        pages += 1;
        after = page.next.map(|cursor| RoleCursor::from_bytes(&cursor.to_bytes()).unwrap());
        if after.is_none() {
            break;
        }
    }
    seen.sort();
    let mut all: Vec<String> = CUSTODIANS.iter().map(|name| custodian(name).to_string()).collect();
    all.extend(v(&[ADMIN, SECOND, USER]));
    all.sort();
    assert_eq!((seen, pages), (all, 4));
    take(&mut cluster, SECOND).unwrap();
    assert_eq!(read_role(&cluster.txn_ctx(), &who(SECOND)), Ok(None));
    assert_eq!(take(&mut cluster, SECOND), Err(InvalidRequest::NotFound.into()));
}

#[test]
fn a_role_replaces_the_one_before() {
    let mut cluster = TestCluster::founded();
    give(&mut cluster, role(USER, &[RoleKind::Auditor])).unwrap();
    assert_eq!(cluster.live(Table::Grant), 0);
    assert!(cluster.judged::<Encrypt>(USER, name("invoices")).is_err());
    let kinds = RoleSet::of(&[RoleKind::KeyUser]);
    let grants = vec![KeyGrant { tenant: "acme".parse().unwrap(), key: None, uses: UseSet::ciphers(true, false) }];
    give(&mut cluster, Role { identity: who(USER), kinds, grants }).unwrap();
    assert!(cluster.judged::<Encrypt>(USER, name("invoices")).is_ok());
    assert!(cluster.judged::<Decrypt>(USER, name("invoices")).is_err());
    assert!(cluster.judged::<TailAudit>(USER, Cluster).is_err());
}

#[test]
fn refuses_roles_that_contradict_themselves() {
    let mut cluster = TestCluster::founded();
    let grant = KeyGrant { tenant: "acme".parse().unwrap(), key: None, uses: UseSet::ciphers(true, true) };
    let with = |kinds: &[RoleKind], grants: Vec<KeyGrant>| Role { grants, ..role(SECOND, kinds) };
    let useless = KeyGrant { uses: UseSet::ciphers(false, false), ..grant.clone() };
    let before = cluster.fingerprint();
    for bad in [
        with(&[], vec![]),
        with(&[RoleKind::KeyUser], vec![]),
        with(&[RoleKind::Auditor], vec![grant.clone()]),
        with(&[RoleKind::KeyUser], vec![useless]),
        with(&[RoleKind::KeyUser], vec![grant.clone(), grant.clone()]),
    ] {
        assert!(matches!(give(&mut cluster, bad), Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
    }
    let both = with(&[RoleKind::KeyUser, RoleKind::Administrator], vec![grant.clone()]);
    assert_eq!(give(&mut cluster, both), Err(InvalidRequest::RolesExclude.into()));
    let key = |n: usize| KeyGrant { key: Some(format!("k{n}").parse().unwrap()), ..grant.clone() };
    let many = with(&[RoleKind::KeyUser], (0..=GRANTS_MAX).map(key).collect());
    assert_eq!(give(&mut cluster, many), Err(InvalidRequest::TooManyInRequest("keys of one key user").into()));
    assert_eq!(cluster.fingerprint(), before);
    give(&mut cluster, with(&[RoleKind::KeyUser], (0..GRANTS_MAX).map(key).collect())).unwrap();
}

#[test]
fn refuses_to_lose_the_last_administrator() {
    let mut cluster = TestCluster::founded();
    assert_eq!(take(&mut cluster, ADMIN), Err(InvalidRequest::LastAdministrator.into()));
    assert_eq!(give(&mut cluster, role(ADMIN, &[RoleKind::Auditor])), Err(InvalidRequest::LastAdministrator.into()));
    give(&mut cluster, role(SECOND, &[RoleKind::Administrator])).unwrap();
    // Both administrators remove themselves at the same time: each relies on the other.
    let mut luck = cluster.luck();
    let one = delete_role(&cluster.txn_ctx(), cluster.permit(Cluster), &who(ADMIN), TxnMetadata::default(), &mut luck)
        .unwrap();
    let leave = cluster.judged::<DeleteRole>(SECOND, Cluster).unwrap();
    let two = delete_role(&cluster.txn_ctx(), leave, &who(SECOND), TxnMetadata::default(), &mut luck).unwrap();
    assert!(cluster.apply(&one.txn).is_ok());
    assert!(cluster.apply(&two.txn).is_err());
    assert!(cluster.judged::<SetRole>(SECOND, Cluster).is_ok());
}

#[test]
fn refuses_to_lose_the_custodians_who_could_open() {
    let mut cluster = TestCluster::founded();
    let [first, second] = [0, 1].map(|n| custodian(CUSTODIANS[n]).to_string());
    take(&mut cluster, &first).unwrap();
    // The threshold is three: with three custodians left, the next loss would be final.
    assert_eq!(take(&mut cluster, &second), Err(InvalidRequest::TooFewCustodians.into()));
    let auditor = give(&mut cluster, role(&second, &[RoleKind::Auditor]));
    assert_eq!(auditor, Err(InvalidRequest::TooFewCustodians.into()));
    give(&mut cluster, role(&second, &[RoleKind::Auditor, RoleKind::Custodian])).unwrap();
    give(&mut cluster, role(&first, &[RoleKind::Custodian])).unwrap();
    take(&mut cluster, &second).unwrap();
}

#[test]
fn a_denied_certificate_may_do_nothing_until_it_is_allowed() {
    let mut cluster = TestCluster::founded();
    let hash = *caller(USER).key_hash();
    deny(&mut cluster, hash).unwrap();
    deny(&mut cluster, hash).unwrap();
    assert_eq!(list_denied(&cluster.records).unwrap().iter().map(|one| one.key_hash).collect::<Vec<_>>(), [hash]);
    assert_eq!(cluster.judged::<Encrypt>(USER, name("a")).err(), Some(Denied::Certificate));
    assert_eq!(cluster.judged::<GetSealStatus>(USER, Cluster).err(), Some(Denied::Certificate));
    allow(&mut cluster, hash).unwrap();
    assert!(cluster.judged::<Encrypt>(USER, name("a")).is_ok());
    assert_eq!(allow(&mut cluster, hash), Err(InvalidRequest::NotFound.into()));
    let own = *caller(ADMIN).key_hash();
    assert_eq!(deny(&mut cluster, own), Err(InvalidRequest::OwnCertificate.into()));
}

#[test]
fn sealing_all_adds_a_signed_link() {
    let mut cluster = TestCluster::founded();
    for epoch in 1..=5 {
        let (before, _) = newest_header(&cluster.records).unwrap().unwrap();
        let mut luck = cluster.luck();
        let decision =
            seal_all(&cluster.txn_ctx(), cluster.permit(Cluster), request(epoch as u8, ""), &mut luck).unwrap();
        let version = cluster.apply(&decision.txn).unwrap();
        let (link, at) = newest_header(&cluster.records).unwrap().unwrap();
        assert_eq!((link.header.seal_epoch, link.header.number, at), (epoch, epoch, version));
        assert_eq!((decision.outcome, link.header.previous), (epoch, sha256(&[&before.to_bytes()])));
        assert!(verify_header(&link, &before.header.txn_key.public));
    }
}

#[test]
fn two_seals_at_once_are_one_link() {
    let mut cluster = TestCluster::founded();
    let mut luck = cluster.luck();
    let one = seal_all(&cluster.txn_ctx(), cluster.permit(Cluster), TxnMetadata::default(), &mut luck).unwrap();
    let two = seal_all(&cluster.txn_ctx(), cluster.permit(Cluster), TxnMetadata::default(), &mut luck).unwrap();
    assert!(cluster.apply(&one.txn).is_ok() && cluster.apply(&two.txn).is_err());
}

#[test]
fn what_an_init_writes_opens_with_three_shares() {
    let cluster = TestCluster::founded();
    let founding: SignedGenesis = open(&cluster, RecordKey::only(Table::Genesis));
    let custodians: Custodians = open(&cluster, RecordKey::only(Table::Custodians));
    let slot: KeySlot = open(&cluster, RecordKey::numbered(Table::Slot, 1));
    let (link, _) = newest_header(&cluster.records).unwrap().unwrap();
    let header = &link.header;
    assert!(verify_header(&link, &founding.genesis.txn_public));
    assert_eq!(header.slots, crate::custody::key_slot::slots_digest(std::slice::from_ref(&slot)));
    assert_eq!(header.custodians, sha256(&[&custodians.to_bytes()]));
    for dealt in &cluster.found {
        assert_eq!(dealt.holder.identity, custodian(CUSTODIANS[usize::from(dealt.share.index()) - 1]));
    }
    let slot_kek = cluster.slot_kek(slot.number);
    let root = slot.unlock(&slot_kek, &cluster.lineage, &header.root_commitment).unwrap();
    let sealed = crate::record::View::record(&cluster.records, &RecordKey::only(Table::Keyring)).unwrap().value;
    assert_eq!(header.keyring, sha256(&[&sealed]));
    let keyring = Keyring::open(&root, &cluster.lineage, &sealed).unwrap();
    assert_eq!(keyring.slots()[0].public, slot.public);
    assert_eq!(keyring.txn_key(), header.txn_key);
}

fn open<T: Canonical>(cluster: &TestCluster, key: RecordKey) -> T {
    crate::sealed_records::read_open(&cluster.records, &key).unwrap().unwrap().0
}

#[test]
fn an_init_relies_on_nothing_having_been_there() {
    let mut drbg = crate::drbg::Drbg::grow(crate::drbg::Fresh::drawn([4; 32]));
    let cluster = TestCluster::founded();
    let mut founding: SignedGenesis = open(&cluster, RecordKey::only(Table::Genesis));
    founding.genesis.custodians.clear();
    founding.genesis.threshold = 0;
    let file = || Some(crate::secret::Secret32::of(crate::drbg::Fresh::drawn([8; 32])));
    let init = |founding: &SignedGenesis, administrators: Vec<_>, static_key| ClusterInit {
        founding: founding.clone(),
        administrators,
        grants: Vec::new(),
        static_key,
        unproven: false,
        approvals: None,
    };
    let mut other = Keyring::generate(&mut drbg);
    assert!(matches!(
        init_cluster(init(&founding, vec![who(ADMIN)], file()), &mut other, &mut drbg),
        Err(Error::Internal(_))
    ));
    founding.genesis.txn_public = other.txn_key().public;
    for bad in [init(&founding, vec![], file()), init(&founding, vec![who(ADMIN)], None)] {
        assert!(matches!(
            init_cluster(bad, &mut other, &mut drbg),
            Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
        ));
    }
    let done = init_cluster(init(&founding, vec![who(ADMIN)], file()), &mut other, &mut drbg).unwrap();
    assert!(done.shares.is_empty() && done.txn.effect == Effect::Init);
    assert!(done.txn.preconditions.iter().all(|r| matches!(r, Precondition::Exact(_, 0))));
    assert!(!done.txn.puts.iter().any(|put| put.key.table == Table::Custodians));
}

#[test]
fn an_audit_head_replaces_the_one_before_and_ends_closed_pages() {
    let mut cluster = TestCluster::founded();
    let metadata = TxnMetadata { page: Some(b"a page".to_vec()), request: None };
    act(&mut cluster, Do::Create, "invoices", metadata).unwrap();
    let closed = [stored_audit_records(&cluster.txn_ctx(), None, 10).unwrap()[0].0];
    let at = Position::first(crate::name::NodeId(1), Some(cluster.lineage));
    let book = AuditLogWriter::begin(at, &mut Vec::new());
    let head = book.sign(&seeded(1), cluster.now, &mut Vec::new());
    for _ in 0..2 {
        let mut luck = cluster.luck();
        let txn = audit_head(&cluster.txn_ctx(), Some(&head), &closed, &mut luck);
        cluster.apply(&txn).unwrap();
    }
    assert_eq!(open::<crate::audit::SignedHead>(&cluster, RecordKey::numbered(Table::AuditHead, 1)), head);
    assert_eq!(cluster.live(Table::Page), 0);
}

proptest! {
    #[test]
    fn no_bytes_make_the_readers_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(record) = RequestRecord::from_bytes(&bytes) {
            prop_assert_eq!(record.to_bytes(), bytes.clone());
        }
        if let Ok(cursor) = RoleCursor::from_bytes(&bytes) {
            prop_assert_eq!(cursor.to_bytes(), bytes);
        }
    }

    #[test]
    fn a_request_is_read_as_written(hash: [u8; 32], expires: u64, outcome in proptest::collection::vec(any::<u8>(), 0..99)) {
        let (hash, expires) = (crate::name::Digest(hash), crate::time::UnixMs(expires));
        let record = RequestRecord { operation: Operation::SetRole, hash, expires, outcome };
        let bytes = record.to_bytes();
        prop_assert!(RequestRecord::from_bytes(&bytes[..bytes.len() - 1]).is_err());
        prop_assert_eq!(RequestRecord::from_bytes(&bytes), Ok(record));
    }
}

#[test]
fn an_unreadable_key_record_does_not_hide_the_other_keys_from_the_schedule() {
    let mut cluster = TestCluster::founded();
    for key in ["a", "b", "c"] {
        let created = decide(&mut cluster, Do::Create, key, TxnMetadata::default()).unwrap();
        cluster.apply(&created.txn).unwrap();
    }
    let (first, _) = keys_after(&cluster.txn_ctx(), None, 1).swap_remove(0);
    cluster.plant(first, b"no key");
    let readable: Vec<bool> = keys_after(&cluster.txn_ctx(), None, 10).iter().map(|(_, key)| key.is_ok()).collect();
    assert_eq!(readable, [false, true, true]);
}
