//! Tests of keys and sealing, each a sequence of calls.

mod roles;

use super::test_cluster::{
    ADMIN, CUSTODIANS, TestCluster, USER, acme_key_name, custodian_identity, metadata_with_idempotency_key,
    parse_identity, signing_key_from_seed, test_caller,
};
use super::*;
use crate::audit::{AuditLogPosition, AuditLogWriter};
use crate::cluster::config::verify_config;
use crate::cluster::member_list::{Custodians, SignedGenesis};
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::custody::key_slot::KeySlot;
use crate::error::{Error, InvalidRequest};
use crate::keyring::Keyring;
use crate::keys::ciphertext::{self, EncryptionContext};
use crate::keys::key::{Algorithm, KeyRecord, Labels, VERSIONS_MAX};
use crate::name::{KeyHash, Segment};
use crate::policy::{UseSet, *};
use crate::record::{RecordKey, Table, Version};
use crate::txn::{Conflict, Effect, Precondition};
use proptest::prelude::*;
use roles::{apply_delete_role, apply_deny_certificate, apply_set_role, make_role};

const SECOND: &str = "spiffe://example.org/claviger/operator/second";

/// Calls of an administrator on the key `invoices`.
#[derive(Clone, Copy)]
enum KeyCall {
    Create,
    Rotate,
    Disable,
    Enable,
    SetMinDecrypt(u32),
}

fn to_strings(words: &[&str]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}

fn aes_key_request() -> CreateKeyRequest {
    CreateKeyRequest { algorithm: Algorithm::Aes256Gcm, labels: Labels::new(), options: Default::default() }
}

fn min_decrypt_request(number: u32) -> UpdateKeyRequest {
    UpdateKeyRequest { min_decrypt: Some(number), ..UpdateKeyRequest::default() }
}

fn decide_key_call(
    cluster: &mut TestCluster,
    call: KeyCall,
    key: &str,
    metadata: TxnMetadata,
) -> Result<Decision<KeyRecord>, Error> {
    let mut drbg = cluster.fork_drbg();
    let name = acme_key_name(key);
    let txn_ctx = &cluster.txn_ctx();
    let drbg = &mut drbg;
    match call {
        KeyCall::Create => create_key(txn_ctx, cluster.admin_permit(name), aes_key_request(), metadata, drbg),
        KeyCall::Rotate => rotate_key(txn_ctx, cluster.admin_permit(name), metadata, drbg),
        KeyCall::Disable => disable_key(txn_ctx, cluster.admin_permit(name), metadata, drbg),
        KeyCall::Enable => enable_key(txn_ctx, cluster.admin_permit(name), metadata, drbg),
        KeyCall::SetMinDecrypt(number) => {
            update_key(txn_ctx, cluster.admin_permit(name), min_decrypt_request(number), metadata, drbg)
        }
    }
}

fn apply_key_call(
    cluster: &mut TestCluster,
    call: KeyCall,
    key: &str,
    metadata: TxnMetadata,
) -> Result<(KeyRecord, Version), Error> {
    let decision = decide_key_call(cluster, call, key, metadata)?;
    let version = cluster.apply(&decision.txn).expect("nobody else writes");
    Ok((decision.outcome, version))
}

fn create_test_key(cluster: &mut TestCluster, key: &str) -> KeyRecord {
    apply_key_call(cluster, KeyCall::Create, key, TxnMetadata::default()).unwrap().0
}

fn describe_result(call: KeyCall, result: Result<(KeyRecord, Version), Error>) -> String {
    match (call, result) {
        (_, Err(error)) => error.to_string(),
        (KeyCall::Create, Ok(_)) => "created".into(),
        (KeyCall::Rotate, Ok((key, _))) => format!("rotated to version {}", key.primary),
        (KeyCall::Disable, Ok(_)) => "disabled".into(),
        (KeyCall::Enable, Ok(_)) => "enabled".into(),
        (KeyCall::SetMinDecrypt(_), Ok((key, _))) => format!("decrypts from version {}", key.min_decrypt),
    }
}

fn run_key_calls_and_describe_results(commands: &[KeyCall]) -> Vec<String> {
    let mut cluster = TestCluster::new();
    let mut tell = |call: &KeyCall| {
        let result = apply_key_call(&mut cluster, *call, "invoices", TxnMetadata::default());
        describe_result(*call, result)
    };
    commands.iter().map(&mut tell).collect()
}

#[test]
fn key_is_created_rotated_disabled_and_enabled() {
    use KeyCall::*;
    assert_eq!(
        run_key_calls_and_describe_results(&[Rotate, Create, Rotate, Disable, Rotate, Disable, Enable, Rotate, Create]),
        [
            "refused: the requested resource does not exist; check its name or id",
            "created",
            "rotated to version 2",
            "disabled",
            "refused: the key is disabled",
            "disabled",
            "enabled",
            "rotated to version 3",
            "refused: the name is taken; choose another one",
        ]
    );
}

#[test]
fn min_decrypt_version_must_exist() {
    use KeyCall::*;
    assert_eq!(
        run_key_calls_and_describe_results(&[
            Create,
            Rotate,
            SetMinDecrypt(0),
            SetMinDecrypt(3),
            SetMinDecrypt(2),
            SetMinDecrypt(1)
        ]),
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
    let mut cluster = TestCluster::new();
    create_test_key(&mut cluster, "invoices");
    apply_key_call(&mut cluster, KeyCall::Rotate, "invoices", TxnMetadata::default()).unwrap();
    let txn_ctx = cluster.txn_ctx();
    let (key, version) = read_key(&txn_ctx, &acme_key_name("invoices")).unwrap().unwrap();
    assert_eq!((key.primary, version), (2, 3));
    let context = EncryptionContext::empty();
    for number in [1, 2] {
        let material = read_key_version_material(&txn_ctx, &key, number).unwrap();
        let salt = crate::drbg::Fresh::from_entropy([5; 32]);
        let nonce = crate::drbg::Fresh::from_entropy([6; 12]);
        let sealed = ciphertext::encrypt(&material, b"a file", &context, salt, nonce).unwrap();
        let sealed = ciphertext::Ciphertext::parse(&sealed).unwrap();
        assert_eq!(ciphertext::decrypt(&material, &sealed, &context).unwrap().expose(), b"a file");
        let other = read_key_version_material(&txn_ctx, &key, 3 - number).unwrap();
        assert!(ciphertext::decrypt(&other, &sealed, &context).is_err());
    }
    assert!(read_key_version_material(&txn_ctx, &key, 3).is_err());
}

#[test]
fn refuses_too_many_versions_or_labels() {
    let mut cluster = TestCluster::new();
    let mut key = create_test_key(&mut cluster, "invoices");
    let first = key.versions[0].clone();
    let number = |n: usize| crate::keys::key::KeyVersion { number: n as u32, ..first.clone() };
    key.versions = (1..=VERSIONS_MAX).map(number).collect();
    key.primary = VERSIONS_MAX as u32;
    cluster.put_sealed(cluster.keyring.key_record_key(&key.name), &key.to_bytes());
    let refused = apply_key_call(&mut cluster, KeyCall::Rotate, "invoices", TxnMetadata::default()).unwrap_err();
    assert_eq!(refused, InvalidRequest::TooMany(keys::VERSION_LIMIT_MESSAGE).into());
    let label = |n: usize| (format!("l{n}").parse::<Segment>().unwrap(), "x".parse().unwrap());
    let mut drbg = cluster.fork_drbg();
    let labels = (0..33).map(label).collect();
    let many = CreateKeyRequest { labels, ..aes_key_request() };
    let refused = create_key(
        &cluster.txn_ctx(),
        cluster.admin_permit(acme_key_name("b")),
        many,
        TxnMetadata::default(),
        &mut drbg,
    )
    .err();
    assert_eq!(
        refused,
        Some(InvalidRequest::TooManyInRequest("there are too many labels; a key can have up to 32").into())
    );
    create_test_key(&mut cluster, "b");
}

#[test]
fn refuses_key_update_with_stale_expected_version() {
    let mut cluster = TestCluster::new();
    let (_, version) = apply_key_call(&mut cluster, KeyCall::Create, "invoices", TxnMetadata::default()).unwrap();
    let update = |cluster: &mut TestCluster, expected| {
        let labels = Some(Labels::from([("env".parse().unwrap(), "prod".parse().unwrap())]));
        let mut drbg = cluster.fork_drbg();
        let req = UpdateKeyRequest {
            labels,
            min_decrypt: None,
            expected: Some(expected),
            protected: None,
            rotation_period_ms: None,
            next_rotation: None,
        };
        let decision = update_key(
            &cluster.txn_ctx(),
            cluster.admin_permit(acme_key_name("invoices")),
            req,
            TxnMetadata::default(),
            &mut drbg,
        )?;
        Ok::<_, Error>(cluster.apply(&decision.txn).unwrap())
    };
    let before = cluster.digest_of_all_records();
    assert_eq!(update(&mut cluster, version + 1), Err(InvalidRequest::Stale.into()));
    assert_eq!(cluster.digest_of_all_records(), before);

    let newer = update(&mut cluster, version).unwrap();
    assert_eq!(update(&mut cluster, version), Err(InvalidRequest::Stale.into()));
    assert_eq!(update(&mut cluster, newer), Ok(newer + 1));

    let mut drbg = cluster.fork_drbg();
    let nothing = UpdateKeyRequest::default();
    let refused = update_key(
        &cluster.txn_ctx(),
        cluster.admin_permit(acme_key_name("invoices")),
        nothing,
        TxnMetadata::default(),
        &mut drbg,
    );
    assert!(matches!(refused, Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))));
}

#[test]
fn second_decision_from_same_view_conflicts() {
    let mut cluster = TestCluster::new();
    let first = decide_key_call(&mut cluster, KeyCall::Create, "invoices", TxnMetadata::default()).unwrap();
    let second = decide_key_call(&mut cluster, KeyCall::Create, "invoices", TxnMetadata::default()).unwrap();
    let version = cluster.apply(&first.txn).unwrap();
    let record_key = cluster.keyring.key_record_key(&acme_key_name("invoices"));
    assert_eq!(cluster.apply(&second.txn), Err(Conflict::Record(record_key, version)));
    assert_eq!(cluster.count_live_records(Table::Material), 1);
    assert!(matches!(
        decide_key_call(&mut cluster, KeyCall::Create, "invoices", TxnMetadata::default()),
        Err(Error::InvalidRequest(_))
    ));
}

#[test]
fn refuses_txn_decided_with_revoked_rights() {
    let mut cluster = TestCluster::new();
    apply_set_role(&mut cluster, make_role(SECOND, &[RoleKind::Administrator])).unwrap();
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.try_permit_for::<CreateKey>(SECOND, acme_key_name("invoices")).unwrap();
    let late = create_key(&cluster.txn_ctx(), permit, aes_key_request(), TxnMetadata::default(), &mut drbg).unwrap();
    let permit = cluster.try_permit_for::<CreateKey>(SECOND, acme_key_name("receipts")).unwrap();
    let later = create_key(&cluster.txn_ctx(), permit, aes_key_request(), TxnMetadata::default(), &mut drbg).unwrap();
    apply_deny_certificate(&mut cluster, *test_caller(SECOND).key_hash()).unwrap();
    assert!(matches!(cluster.apply(&late.txn), Err(Conflict::Record(key, _)) if key.table == Table::Denied));
    apply_delete_role(&mut cluster, SECOND).unwrap();
    assert!(cluster.apply(&later.txn).is_err());
    assert_eq!(cluster.count_live_records(Table::Key), 0);
}

#[test]
fn a_repeated_request_gets_the_same_answer() {
    let mut cluster = TestCluster::new();
    let (key, version) =
        apply_key_call(&mut cluster, KeyCall::Create, "invoices", metadata_with_idempotency_key(1, "create invoices"))
            .unwrap();
    let first = metadata_with_idempotency_key(1, "create invoices").request.unwrap();
    let lookup = |cluster: &TestCluster, name, req| {
        find_stored_outcome(&cluster.txn_ctx(), &cluster.admin_permit::<CreateKey>(name), req)
    };
    let replayed = lookup(&cluster, acme_key_name("invoices"), &first).unwrap().unwrap();
    assert_eq!((KeyRecord::from_bytes(&replayed.outcome), replayed.version), (Ok(key), version));
    let other = metadata_with_idempotency_key(1, "create receipts").request.unwrap();
    assert_eq!(lookup(&cluster, acme_key_name("receipts"), &other), Err(InvalidRequest::RequestReused.into()));
    let rotate = cluster.admin_permit::<RotateKey>(acme_key_name("invoices"));
    assert_eq!(find_stored_outcome(&cluster.txn_ctx(), &rotate, &first), Err(InvalidRequest::RequestReused.into()));
    cluster.now = cluster.now.plus_ms(REQUEST_KEPT_MS);
    assert_eq!(lookup(&cluster, acme_key_name("receipts"), &other), Ok(None));
    apply_key_call(&mut cluster, KeyCall::Rotate, "invoices", metadata_with_idempotency_key(1, "rotate")).unwrap();
    assert_eq!(cluster.count_live_records(Table::Request), 1);
}

#[test]
fn one_request_sent_twice_at_once_happens_once() {
    let mut cluster = TestCluster::new();
    create_test_key(&mut cluster, "invoices");
    let first =
        decide_key_call(&mut cluster, KeyCall::Rotate, "invoices", metadata_with_idempotency_key(7, "rotate")).unwrap();
    let second =
        decide_key_call(&mut cluster, KeyCall::Rotate, "invoices", metadata_with_idempotency_key(7, "rotate")).unwrap();
    assert!(cluster.apply(&first.txn).is_ok() && cluster.apply(&second.txn).is_err());
    assert_eq!(read_key(&cluster.txn_ctx(), &acme_key_name("invoices")).unwrap().unwrap().0.primary, 2);
}

#[test]
fn requests_are_forgotten_after_a_day() {
    let mut cluster = TestCluster::new();
    for n in 0..3 {
        apply_key_call(&mut cluster, KeyCall::Create, &format!("k{n}"), metadata_with_idempotency_key(n, "create"))
            .unwrap();
    }
    assert_eq!(find_expired_requests(&cluster.txn_ctx(), None, 100), ExpiredRequests::default());
    cluster.now = cluster.now.plus_ms(REQUEST_KEPT_MS);
    let ExpiredRequests { records: expired, next } = find_expired_requests(&cluster.txn_ctx(), None, 2);
    let mut drbg = cluster.fork_drbg();
    cluster.apply(&delete_expired_request_records(&cluster.txn_ctx(), &expired, &mut drbg).unwrap()).unwrap();
    assert_eq!(cluster.count_live_records(Table::Request), 1);
    assert!(delete_expired_request_records(&cluster.txn_ctx(), &expired, &mut drbg).is_none());
    let last = find_expired_requests(&cluster.txn_ctx(), next, 2);
    assert_eq!(last.records.len(), 1);
    assert_eq!(last.next, None);
}

#[test]
fn audit_record_is_encrypted_in_transaction() {
    let mut cluster = TestCluster::new();
    let metadata = TxnMetadata { audit_record: Some(b"a page without its outcome".to_vec()), request: None };
    let decision = decide_key_call(&mut cluster, KeyCall::Create, "invoices", metadata).unwrap();
    let clear = |put: &crate::txn::Put| put.value.windows(6).any(|w| w == b"a page");
    assert!(!decision.txn.puts.iter().any(clear));
    cluster.apply(&decision.txn).unwrap();
    let records = read_audit_records_in_ledger(&cluster.txn_ctx(), None, 10);
    assert_eq!(records.len(), 1);
    assert_eq!(records[0].1.as_ref().unwrap(), b"a page without its outcome");
    assert!(read_audit_records_in_ledger(&cluster.txn_ctx(), Some(records[0].0.tag), 10).is_empty());
}

#[test]
fn lists_show_a_key_user_only_what_is_granted() {
    let mut cluster = TestCluster::new();
    ["a", "b", "c"].iter().for_each(|key| drop(create_test_key(&mut cluster, key)));
    let only = KeyGrant {
        tenant: "acme".parse().unwrap(),
        keys: KeySelector::Key("b".parse().unwrap()),
        uses: UseSet::from_encrypt_decrypt(false, true),
    };
    let kinds = RoleSet::from_kinds(&[RoleKind::KeyUser]);
    apply_set_role(&mut cluster, CallerRoles { grantee: parse_identity(SECOND).into(), kinds, grants: vec![only] })
        .unwrap();
    let names = |uri: &str| {
        let permit = cluster.try_permit_for::<ListKeys>(uri, "acme".parse().unwrap()).unwrap();
        let mut names = Vec::new();
        let mut after = None;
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
    assert_eq!(
        (names(ADMIN), names(USER), names(SECOND)),
        (to_strings(&["a", "b", "c"]), to_strings(&["a", "b", "c"]), to_strings(&["b"]))
    );
    assert!(cluster.try_permit_for::<ListKeys>(SECOND, "other".parse().unwrap()).is_err());
}

#[test]
fn refuses_records_that_were_moved_or_changed() {
    let mut cluster = TestCluster::new();
    let key = create_test_key(&mut cluster, "invoices");
    create_test_key(&mut cluster, "receipts");
    let from = cluster.keyring.key_record_key(&acme_key_name("receipts"));
    let to = cluster.keyring.key_record_key(&key.name);
    cluster.copy_record(&from, to);
    assert!(read_key(&cluster.txn_ctx(), &key.name).is_err());
    assert!(matches!(
        decide_key_call(&mut cluster, KeyCall::Rotate, "invoices", TxnMetadata::default()),
        Err(Error::Internal(_))
    ));
    let grant = cluster.keyring.grant_record_key(&parse_identity(USER).into());
    cluster.put_sealed(grant, b"no grant");
    assert!(Rights::read(&cluster.records, Some(&cluster.txn_ctx().encrypted_records()), &test_caller(USER)).is_err());
    let admin = RoleBinding::record_key(&parse_identity(ADMIN));
    cluster.copy_record(&admin, RoleBinding::record_key(&parse_identity(SECOND)));
    assert!(Rights::read(&cluster.records, None, &test_caller(SECOND)).is_err());
}

#[test]
fn seal_all_appends_signed_config() {
    let mut cluster = TestCluster::new();
    for epoch in 1..=5 {
        let (before, _) = newest_config(&cluster.records).unwrap().unwrap();
        let mut drbg = cluster.fork_drbg();
        let decision = seal_all_nodes(
            &cluster.txn_ctx(),
            cluster.admin_permit(Cluster),
            metadata_with_idempotency_key(epoch as u8, ""),
            &mut drbg,
        )
        .unwrap();
        let version = cluster.apply(&decision.txn).unwrap();
        let (signed_config, at) = newest_config(&cluster.records).unwrap().unwrap();
        assert_eq!((signed_config.config.seal_epoch, signed_config.config.number, at), (epoch, epoch, version));
        assert_eq!((decision.outcome, signed_config.config.previous), (epoch, sha256(&[&before.to_bytes()])));
        assert!(verify_config(&signed_config, &before.config.txn_key.public));
    }
}

#[test]
fn only_one_of_two_concurrent_seals_is_accepted() {
    let mut cluster = TestCluster::new();
    let mut drbg = cluster.fork_drbg();
    let one =
        seal_all_nodes(&cluster.txn_ctx(), cluster.admin_permit(Cluster), TxnMetadata::default(), &mut drbg).unwrap();
    let two =
        seal_all_nodes(&cluster.txn_ctx(), cluster.admin_permit(Cluster), TxnMetadata::default(), &mut drbg).unwrap();
    assert!(cluster.apply(&one.txn).is_ok() && cluster.apply(&two.txn).is_err());
}

#[test]
fn initialized_cluster_opens_with_three_shares() {
    let cluster = TestCluster::new();
    let signed_genesis: SignedGenesis = read_clear_record(&cluster, RecordKey::singleton(Table::Genesis));
    let custodians: Custodians = read_clear_record(&cluster, RecordKey::singleton(Table::Custodians));
    let slot: KeySlot = read_clear_record(&cluster, RecordKey::from_number(Table::Slot, 1));
    let (signed_config, _) = newest_config(&cluster.records).unwrap().unwrap();
    let config = &signed_config.config;
    assert!(verify_config(&signed_config, &signed_genesis.genesis.txn_public));
    assert_eq!(config.slots, crate::custody::key_slot::slots_digest(std::slice::from_ref(&slot)));
    assert_eq!(config.custodians, sha256(&[&custodians.to_bytes()]));
    for dealt in &cluster.dealt_shares {
        assert_eq!(dealt.holder.identity, custodian_identity(CUSTODIANS[usize::from(dealt.share.index()) - 1]));
    }
    let slot_kek = cluster.slot_kek_from_three_shares(slot.number);
    let root = slot.unlock_root_key(&slot_kek, &cluster.lineage, &config.root_commitment).unwrap();
    let sealed =
        crate::record::RecordView::record(&cluster.records, &RecordKey::singleton(Table::Keyring)).unwrap().value;
    assert_eq!(config.keyring, sha256(&[&sealed]));
    let keyring = Keyring::open(&root, &cluster.lineage, &sealed).unwrap();
    assert_eq!(keyring.slot_public_keys()[0].public, slot.public);
    assert_eq!(keyring.public_txn_key(), config.txn_key);
}

fn read_clear_record<T: Canonical>(cluster: &TestCluster, key: RecordKey) -> T {
    crate::encrypted_records::read_clear(&cluster.records, &key).unwrap().unwrap().0
}

#[test]
fn init_validates_request_and_requires_empty_state() {
    let mut drbg = crate::drbg::Drbg::from_seed(crate::drbg::Fresh::from_entropy([4; 32]));
    let cluster = TestCluster::new();
    let mut signed_genesis: SignedGenesis = read_clear_record(&cluster, RecordKey::singleton(Table::Genesis));
    signed_genesis.genesis.custodians.clear();
    signed_genesis.genesis.threshold = 0;
    let file = || Some(crate::secret::Secret32::from_fresh(crate::drbg::Fresh::from_entropy([8; 32])));
    let init = |signed_genesis: &SignedGenesis, administrators: Vec<_>, static_key| ClusterInit {
        signed_genesis: signed_genesis.clone(),
        administrators,
        grants: Vec::new(),
        static_key,
        allow_unverified_shares: false,
        approvals: None,
    };
    let mut other = Keyring::generate(&mut drbg);
    assert!(matches!(
        build_init_txn_and_deal_shares(
            init(&signed_genesis, vec![parse_identity(ADMIN)], file()),
            &mut other,
            &mut drbg
        ),
        Err(Error::Internal(_))
    ));

    signed_genesis.genesis.txn_public = other.public_txn_key().public;
    for bad in [init(&signed_genesis, vec![], file()), init(&signed_genesis, vec![parse_identity(ADMIN)], None)] {
        assert!(matches!(
            build_init_txn_and_deal_shares(bad, &mut other, &mut drbg),
            Err(Error::InvalidRequest(InvalidRequest::BadRequest(_)))
        ));
    }
    let done = build_init_txn_and_deal_shares(
        init(&signed_genesis, vec![parse_identity(ADMIN)], file()),
        &mut other,
        &mut drbg,
    )
    .unwrap();
    assert!(done.shares.is_empty() && done.txn.effect == Effect::Init);
    assert!(done.txn.preconditions.iter().all(|r| matches!(r, Precondition::Exact(_, 0))));
    assert!(!done.txn.puts.iter().any(|put| put.key.table == Table::Custodians));
}

#[test]
fn audit_head_replaces_previous_head_and_deletes_closed_records() {
    let mut cluster = TestCluster::new();
    let metadata = TxnMetadata { audit_record: Some(b"a page".to_vec()), request: None };
    apply_key_call(&mut cluster, KeyCall::Create, "invoices", metadata).unwrap();
    let closed = [read_audit_records_in_ledger(&cluster.txn_ctx(), None, 10)[0].0];
    let at = AuditLogPosition::first(crate::name::NodeId(1), Some(cluster.lineage));
    let writer = AuditLogWriter::begin_file(at, &mut Vec::new());
    let head = writer.append_signed_head(&signing_key_from_seed(1), cluster.now, &mut Vec::new());
    for _ in 0..2 {
        let mut drbg = cluster.fork_drbg();
        let txn = store_head_and_delete_closed_records(&cluster.txn_ctx(), Some(&head), &closed, &mut drbg);
        cluster.apply(&txn).unwrap();
    }
    assert_eq!(
        read_clear_record::<crate::audit::SignedHead>(&cluster, RecordKey::from_number(Table::AuditHead, 1)),
        head
    );
    assert_eq!(cluster.count_live_records(Table::AuditRecord), 0);
}

proptest! {
    #[test]
    fn request_and_cursor_decoders_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(record) = RequestRecord::from_bytes(&bytes) {
            prop_assert_eq!(record.to_bytes(), bytes.clone());
        }
        if let Ok(cursor) = RoleCursor::from_bytes(&bytes) {
            prop_assert_eq!(cursor.to_bytes(), bytes);
        }
    }

    #[test]
    fn request_record_round_trips(hash: [u8; 32], expires: u64, outcome in proptest::collection::vec(any::<u8>(), 0..99)) {
        let hash = crate::name::Digest(hash);
let expires = crate::time::UnixMs(expires);
        let record = RequestRecord { operation: Operation::SetRole, hash, expires, outcome };
        let bytes = record.to_bytes();
        prop_assert!(RequestRecord::from_bytes(&bytes[..bytes.len() - 1]).is_err());
        prop_assert_eq!(RequestRecord::from_bytes(&bytes), Ok(record));
    }
}

#[test]
fn an_unreadable_key_record_does_not_hide_the_other_keys_from_the_schedule() {
    let mut cluster = TestCluster::new();
    for key in ["a", "b", "c"] {
        let created = decide_key_call(&mut cluster, KeyCall::Create, key, TxnMetadata::default()).unwrap();
        cluster.apply(&created.txn).unwrap();
    }
    let (first, _) = scan_keys_of_all_tenants(&cluster.txn_ctx(), None, 1).swap_remove(0);
    cluster.put_sealed(first, b"no key");
    let readable: Vec<bool> =
        scan_keys_of_all_tenants(&cluster.txn_ctx(), None, 10).iter().map(|(_, key)| key.is_ok()).collect();
    assert_eq!(readable, [false, true, true]);
}
