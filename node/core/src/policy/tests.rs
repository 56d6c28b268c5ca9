//! Tests every cell of the authorization matrix, and the decoding of rights.

use super::*;
use crate::codec::Canonical;
use crate::crypto::sha256;
use crate::decide::test_cluster::{
    ADMIN, TestCluster, USER, acme_key_name, custodian_identity, parse_identity, test_caller,
};
use crate::error::{Error, InvalidRequest, Unauthenticated, UnavailableReason};
use crate::name::{Identity, KeyHash, KeyName, Segment};
use crate::record::{Record, RecordKey, RecordView, Version};
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A view with records of open tables only.
#[derive(Default)]
struct ClearRecordsView(BTreeMap<RecordKey, Vec<u8>>);

impl RecordView for ClearRecordsView {
    fn record(&self, key: &RecordKey) -> Option<Record> {
        self.0.get(key).map(|value| Record { version: 1, value: value.clone() })
    }
    fn version(&self, key: &RecordKey) -> Version {
        u64::from(self.0.contains_key(key))
    }
    fn collection_version(&self, _: &crate::record::Collection) -> Version {
        0
    }
    fn scan_collection(
        &self,
        _: &crate::record::Collection,
        _: Option<[u8; 32]>,
        _: usize,
    ) -> Vec<(RecordKey, Record)> {
        Vec::new()
    }
    fn scan_all(&self, _: Option<&RecordKey>, _: usize) -> Vec<(RecordKey, Record)> {
        Vec::new()
    }
}

fn rights_with_roles(kinds: &[RoleKind]) -> Rights {
    let identity = parse_identity(ADMIN);
    let record = RoleBinding { identity: identity.clone(), roles: RoleSet::from_kinds(kinds) };
    let mut records = ClearRecordsView::default();
    if !kinds.is_empty() {
        records.0.insert(RoleBinding::record_key(&identity), record.to_bytes());
    }
    Rights::read(&records, None, &test_caller(ADMIN)).unwrap()
}

/// Authorizes every operation, and checks which ones are allowed.
macro_rules! allowed {
    ($rights:expr, $seal:expr; $($key:ident)*; $($tenant:ident)*; $($cluster:ident)*) => {{
        let mut words: Vec<&str> = Vec::new();
        $(if authorize::<$key>($rights, acme_key_name("invoices"), $seal).is_ok() { words.push(stringify!($key)) })*
        $(if authorize::<$tenant>($rights, "acme".parse().unwrap(), $seal).is_ok() { words.push(stringify!($tenant)) })*
        $(if authorize::<$cluster>($rights, Cluster, $seal).is_ok() { words.push(stringify!($cluster)) })*
        words.join(" ")
    }};
}

fn allowed_operation_names(rights: &Rights, seal: NodeSealState) -> String {
    allowed!(rights, seal;
        CreateKey GetKey UpdateKey EnableKey DisableKey RotateKey PrepareKeyVersion Encrypt Decrypt ReEncrypt EncryptStream DecryptStream GenerateDataKey GenerateMessageKey GenerateFileKey OpenMessageKey
        Sign SignVersion Verify Decapsulate GetPublicKey GetPublicKeySet EnableKeyVersion DisableKeyVersion DestroyKeyVersion RestoreKeyVersion ImportKey ExportKeyVersion;
        ListKeys GetTenant UpdateTenant;
        GetSealStatus GetClusterStatus Initialize AbandonInitialize BeginUnseal GetCeremony OfferShare SealNode SealAll
        RotateRoot AddSlot ListSlots RemoveSlot RequireSlots RotateBarrier ListShares ListTranscripts ProveShare BeginResharing GetResharing ConsentToResharing TransferLeader CreateJoinTicket SetMemberRole RetireMember SaveSnapshot ConfirmSnapshot BeginRecovery GetRecovery ConsentToRecovery
        RestoreSnapshot SetRole DeleteRole DenyCertificate AllowCertificate GetRole ListRoles ListDeniedCertificates TailAudit GetAuditHead ListApprovals ApproveRequest SetApprovalPolicy WithdrawRequest
        ListSecurityKeys AddSecurityKey RemoveSecurityKey ReplaceSecurityKeys SetSecurityKeyPolicy ListTenants BatchEncrypt BatchDecrypt BatchReEncrypt BatchSign Pipeline GenerateRandomBytes)
}

#[test]
fn the_matrix_has_every_operation_once() {
    for operation in Operation::ALL {
        let lines = MATRIX.iter().filter(|rule| rule.operation == *operation).count();
        assert_eq!(lines, 1, "{}", operation.as_str());
        assert_eq!(Operation::from_rpc_path(operation.rpc_path()), Some(*operation));
        assert_eq!(Operation::from_bytes(&operation.to_bytes()), Ok(*operation));
    }
    assert_eq!(MATRIX.len(), Operation::ALL.len());
    let mut numbers: Vec<u16> = Operation::ALL.iter().map(|op| *op as u16).collect();
    numbers.dedup();
    assert_eq!(numbers.len(), Operation::ALL.len());
    assert_eq!(Operation::from_rpc_path("/claviger.v1.Keys/CreateKey"), Some(Operation::CreateKey));
    for foreign in ["", "/", "claviger.v1.Keys/createKey", "claviger.v2.Keys/CreateKey", "//claviger.v1.Keys/CreateKey"]
    {
        assert_eq!(Operation::from_rpc_path(foreign), None);
    }
}

#[test]
fn each_role_is_allowed_exactly_its_operations() {
    use RoleKind::*;
    let open = |kinds: &[RoleKind]| allowed_operation_names(&rights_with_roles(kinds), NodeSealState::Open);
    assert_eq!(
        open(&[]),
        "GetSealStatus GetClusterStatus GetResharing ConsentToResharing GetRecovery ConsentToRecovery"
    );
    assert_eq!(
        open(&[Administrator]),
        "CreateKey GetKey UpdateKey EnableKey DisableKey RotateKey PrepareKeyVersion GetPublicKey GetPublicKeySet EnableKeyVersion DisableKeyVersion DestroyKeyVersion \
         RestoreKeyVersion ImportKey ExportKeyVersion ListKeys GetTenant UpdateTenant GetSealStatus GetClusterStatus BeginUnseal \
         GetCeremony SealNode SealAll RotateRoot AddSlot ListSlots RemoveSlot RequireSlots RotateBarrier ListShares ListTranscripts BeginResharing GetResharing ConsentToResharing TransferLeader CreateJoinTicket SetMemberRole RetireMember SaveSnapshot ConfirmSnapshot BeginRecovery \
         GetRecovery ConsentToRecovery SetRole DeleteRole \
         DenyCertificate AllowCertificate GetRole ListRoles ListDeniedCertificates TailAudit GetAuditHead ListApprovals SetApprovalPolicy WithdrawRequest \
         ListSecurityKeys AddSecurityKey RemoveSecurityKey ReplaceSecurityKeys SetSecurityKeyPolicy ListTenants"
    );
    assert_eq!(
        open(&[Operator]),
        "GetSealStatus GetClusterStatus BeginUnseal GetCeremony SealNode SealAll ListSlots ListShares ListTranscripts GetResharing ConsentToResharing TransferLeader SaveSnapshot ConfirmSnapshot BeginRecovery \
         GetRecovery ConsentToRecovery"
    );
    assert_eq!(
        open(&[Custodian]),
        "GetSealStatus GetClusterStatus BeginUnseal GetCeremony OfferShare SealNode SealAll ListSlots ListShares ListTranscripts ProveShare GetResharing ConsentToResharing BeginRecovery GetRecovery \
         ConsentToRecovery SetRole ListApprovals ApproveRequest WithdrawRequest"
    );
    assert_eq!(
        open(&[Auditor]),
        "GetKey GetPublicKey GetPublicKeySet ListKeys GetTenant GetSealStatus GetClusterStatus ListSlots ListShares ListTranscripts GetResharing ConsentToResharing SaveSnapshot ConfirmSnapshot GetRecovery ConsentToRecovery GetRole ListRoles ListDeniedCertificates TailAudit GetAuditHead ListApprovals ListSecurityKeys ListTenants"
    );
}

#[test]
fn a_sealed_node_answers_ceremonies_and_status() {
    let all = rights_with_roles(&[RoleKind::Administrator, RoleKind::Operator, RoleKind::Custodian, RoleKind::Auditor]);
    assert_eq!(
        allowed_operation_names(&all, NodeSealState::Sealed),
        "GetSealStatus GetClusterStatus BeginUnseal GetCeremony OfferShare SealNode ListSlots ListShares ListTranscripts TransferLeader SaveSnapshot ConfirmSnapshot BeginRecovery GetRecovery \
         ConsentToRecovery"
    );
    let denial = |seal| authorize::<CreateKey>(&all, acme_key_name("a"), seal).err();
    assert_eq!(
        (denial(NodeSealState::Sealed), denial(NodeSealState::Uninitialized)),
        (Some(DenialReason::Sealed), Some(DenialReason::NotInitialized))
    );
}

#[test]
fn only_founders_may_initialize() {
    let founder = Rights::for_uninitialized_cluster(&[parse_identity(ADMIN)], &test_caller(ADMIN));
    let stranger = Rights::for_uninitialized_cluster(&[parse_identity(ADMIN)], &test_caller(USER));
    assert_eq!(
        allowed_operation_names(&founder, NodeSealState::Uninitialized),
        "GetSealStatus GetClusterStatus Initialize AbandonInitialize BeginRecovery GetRecovery ConsentToRecovery RestoreSnapshot"
    );
    assert_eq!(
        allowed_operation_names(&stranger, NodeSealState::Uninitialized),
        "GetSealStatus GetClusterStatus GetRecovery ConsentToRecovery"
    );
    assert_eq!(
        allowed_operation_names(&founder, NodeSealState::Open),
        "GetSealStatus GetClusterStatus GetResharing ConsentToResharing BeginRecovery GetRecovery ConsentToRecovery"
    );
    assert_eq!(
        authorize::<Initialize>(&founder, Cluster, NodeSealState::Sealed).err(),
        Some(DenialReason::Initialized)
    );
}

#[test]
fn key_user_can_use_and_see_only_granted_keys() {
    let cluster = TestCluster::new();
    let rights = cluster.read_caller_rights(&test_caller(USER));
    assert_eq!(
        allowed_operation_names(&rights, NodeSealState::Open),
        "GetKey Encrypt Decrypt ReEncrypt EncryptStream DecryptStream GenerateDataKey GenerateMessageKey GenerateFileKey OpenMessageKey Decapsulate GetPublicKey GetPublicKeySet ListKeys GetSealStatus GetClusterStatus GetResharing ConsentToResharing GetRecovery \
         ConsentToRecovery BatchEncrypt \
         BatchDecrypt BatchReEncrypt BatchSign Pipeline GenerateRandomBytes"
    );
    let foreign: KeyName = "tenants/other/keys/invoices".parse().unwrap();
    assert!(authorize::<Encrypt>(&rights, foreign.clone(), NodeSealState::Open).is_err());
    // The answer is the same whether the key exists or not.
    assert_eq!(authorize::<GetKey>(&rights, foreign, NodeSealState::Open).err(), Some(DenialReason::Role));
    assert_eq!(Error::from(DenialReason::Role), Error::Denied);
    assert_eq!(Error::from(DenialReason::Certificate), Error::Denied);
}

#[test]
fn administrators_never_use_keys() {
    let mut cluster = TestCluster::new();
    let grant = KeyGrant {
        tenant: "acme".parse().unwrap(),
        keys: KeySelector::All,
        uses: UseSet::from_encrypt_decrypt(true, true),
    };
    let record = GrantRecord { grantee: parse_identity(ADMIN).into(), grants: vec![grant] };
    cluster.put_sealed(cluster.keyring.grant_record_key(&parse_identity(ADMIN).into()), &record.to_bytes());
    assert!(cluster.try_permit_for::<Encrypt>(ADMIN, acme_key_name("invoices")).is_err());
    assert!(cluster.try_permit_for::<Decrypt>(ADMIN, acme_key_name("invoices")).is_err());
    assert!(cluster.try_permit_for::<ReEncrypt>(ADMIN, acme_key_name("invoices")).is_err());
    assert!(cluster.try_permit_for::<EncryptStream>(ADMIN, acme_key_name("invoices")).is_err());
    assert!(cluster.try_permit_for::<DecryptStream>(ADMIN, acme_key_name("invoices")).is_err());
    let in_bulk = allowed!(&cluster.read_caller_rights(&test_caller(ADMIN)), NodeSealState::Open;
        ;; BatchEncrypt BatchDecrypt BatchReEncrypt BatchSign Pipeline GenerateRandomBytes);
    assert_eq!(in_bulk, "");
}

#[test]
fn re_encrypt_needs_decrypt_on_old_key_and_encrypt_on_new() {
    let mut cluster = TestCluster::new();
    let grant = |key: &str, encrypt: bool| KeyGrant {
        tenant: "acme".parse().unwrap(),
        keys: KeySelector::Key(key.parse().unwrap()),
        uses: UseSet::from_encrypt_decrypt(encrypt, !encrypt),
    };
    let record =
        GrantRecord { grantee: parse_identity(USER).into(), grants: vec![grant("old", false), grant("new", true)] };
    cluster.put_sealed(cluster.keyring.grant_record_key(&parse_identity(USER).into()), &record.to_bytes());
    let from = |key: &str| cluster.try_permit_for::<ReEncrypt>(USER, acme_key_name(key)).is_ok();
    let to = |key: &str| cluster.try_permit_for::<Encrypt>(USER, acme_key_name(key)).is_ok();
    assert_eq!((from("old"), from("new")), (true, false));
    assert_eq!((to("old"), to("new")), (false, true));
}

#[test]
fn cached_rights_are_current_until_a_record_changes() {
    let mut cluster = TestCluster::new();
    let rights = cluster.read_caller_rights(&test_caller(USER));
    assert!(rights.is_current(&cluster.records));
    let deny =
        DeniedRecord { key_hash: *test_caller(USER).key_hash(), denied_by: parse_identity(ADMIN), since: cluster.now };
    let mut drbg = cluster.fork_drbg();
    let permit = cluster.admin_permit::<DenyCertificate>(Cluster);
    let decision =
        crate::decide::deny_certificate(&cluster.txn_ctx(), permit, deny.key_hash, Default::default(), &mut drbg)
            .unwrap();
    cluster.apply(&decision.txn).unwrap();
    assert!(!rights.is_current(&cluster.records));
    assert_eq!(rights.preconditions().len(), 3);
}

#[test]
fn refuses_certificates_without_exactly_one_identity() {
    let hash = KeyHash([1; 32]);
    let uri = |text: &str| text.to_owned();
    let ours = custodian_identity("alice").to_string();
    let authenticate = |uris: &[String]| Caller::from_certificate_uris(uris, hash).map(|c| c.id().to_string());
    assert_eq!(authenticate(&[]), Err(Unauthenticated::NoIdentity));
    assert_eq!(authenticate(&[ours.clone(), ours.clone()]), Err(Unauthenticated::SeveralIdentities));
    assert_eq!(authenticate(&[ours.clone(), uri("https://example.org")]), Err(Unauthenticated::SeveralIdentities));
    for foreign in [
        "",
        "spiffe://example.org/claviger/other/a",
        "spiffe://example.org/ns/*",
        "SPIFFE://example.org/claviger/operator/a",
    ] {
        assert_eq!(authenticate(&[uri(foreign)]), Err(Unauthenticated::ForeignIdentity));
    }
    assert_eq!(authenticate(std::slice::from_ref(&ours)), Ok(ours));
}

#[test]
fn refuses_role_bindings_with_invalid_role_bits() {
    let record = |roles: RoleSet| RoleBinding { identity: parse_identity(ADMIN), roles }.to_bytes();
    assert!(RoleBinding::from_bytes(&record(RoleSet::default())).is_err());
    assert!(RoleBinding::from_bytes(&record(RoleSet::from_kinds(&[RoleKind::KeyUser]))).is_err());
    let mut bytes = record(RoleSet::from_kinds(&[RoleKind::Auditor]));
    for bits in [0x01, 0x40, 0x80, 0xff] {
        *bytes.last_mut().unwrap() = bits;
        assert!(RoleBinding::from_bytes(&bytes).is_err());
    }

    // The role of a later release is no damage.
    *bytes.last_mut().unwrap() = 0x80;
    assert!(matches!(RoleBinding::from_bytes(&bytes), Err(crate::codec::Malformed::Unknown(_))));
}

#[test]
fn seal_state_denials_map_to_specific_errors() {
    assert_eq!(Error::from(DenialReason::Sealed), Error::Unavailable(UnavailableReason::Sealed));
    assert_eq!(Error::from(DenialReason::NotInitialized), Error::Unavailable(UnavailableReason::NotInitialized));
    assert_eq!(Error::from(DenialReason::Initialized), Error::InvalidRequest(InvalidRequest::AlreadyInitialized));
}

prop_compose! {
    fn segment()(text in "[a-z0-9][a-z0-9._-]{0,20}") -> Segment { text.parse().unwrap() }
}

prop_compose! {
    fn short_key_name()(text in "[A-Za-z0-9][A-Za-z0-9._-]{0,127}") -> crate::name::ShortKeyName { text.parse().unwrap() }
}

prop_compose! {
    fn grant()(tenant in segment(), key in proptest::option::of(short_key_name()), encrypt: bool, decrypt: bool) -> KeyGrant {
        KeyGrant { tenant, keys: key.map_or(KeySelector::All, KeySelector::Key), uses: UseSet::from_encrypt_decrypt(encrypt, decrypt) }
    }
}

proptest! {
    #[test]
    fn rights_records_round_trip(grants in proptest::collection::vec(grant(), 0..20), bits in 0usize..16, hash: [u8; 32]) {
        let identity: Identity = parse_identity(USER);
        let record = GrantRecord { grantee: identity.clone().into(), grants };
        prop_assert_eq!(GrantRecord::from_bytes(&record.to_bytes()), Ok(record));
        let four = [RoleKind::Administrator, RoleKind::Operator, RoleKind::Custodian, RoleKind::Auditor];
        let roles: RoleSet = four.into_iter().enumerate().filter(|(i, _)| bits >> i & 1 == 1).map(|(_, k)| k).collect();
        let role_binding = RoleBinding { identity: identity.clone(), roles };
        prop_assert_eq!(RoleBinding::from_bytes(&role_binding.to_bytes()).is_ok(), bits != 0);
        let denied = DeniedRecord { key_hash: KeyHash(sha256(&[&hash]).0), denied_by: identity, since: crate::time::UnixMs(7) };
        prop_assert_eq!(DeniedRecord::from_bytes(&denied.to_bytes()), Ok(denied));
    }

    #[test]
    fn rights_record_decoders_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let _ = GrantRecord::from_bytes(&bytes).is_ok() | DeniedRecord::from_bytes(&bytes).is_ok();
        if let Ok(record) = RoleBinding::from_bytes(&bytes) {
            prop_assert_eq!(record.to_bytes(), bytes);
        }
    }

    #[test]
    fn grant_covers_only_keys_it_names(grant in grant(), tenant in segment(), key in short_key_name()) {
        let other = KeyName { tenant, key };
        let named = if let KeySelector::Key(key) = &grant.keys { Some(key.clone()) } else { None };
        let own = KeyName { tenant: grant.tenant.clone(), key: named.clone().unwrap_or(other.key.clone()) };
        prop_assert!(grant.covers_key(&own));
        prop_assert_eq!(grant.covers_key(&other), grant.tenant == other.tenant && named.iter().all(|k| *k == other.key));
    }
}
