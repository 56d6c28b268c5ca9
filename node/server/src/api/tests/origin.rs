//! What audit records say about a call: address, certificate, key version, tenant, request id and context; also in a flood.

use super::*;
use crate::Session;
use crate::authorizer::parse_leaf_certificate;
use claviger_core::audit::{CallDetails, OutcomeCode};
use claviger_core::codec::Canonical;
use claviger_core::error::InvalidRequestKind;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::policy::Operation;
use claviger_proto::v1::{encrypt_stream_request::Part, pipeline_request::Ask};
use futures_util::future::join_all;
use futures_util::{FutureExt, StreamExt, stream};
use rcgen::{CertificateParams, KeyPair};
use std::net::{IpAddr, Ipv6Addr};

const ADDRESS: &str = "192.0.2.7";
const CONTEXT: &[(&str, &str)] = &[("row", "7"), ("email", "ada@example.org")];

async fn start_at_level(feature_level: FeatureLevel) -> TestNode {
    let audit_context = vec!["table".to_owned(), "row".to_owned()];
    let node =
        TestNode::start_open_with_keys_and_config(|config| NodeConfig { audit_context, feature_level, ..config }).await;
    node.node.service().feature_level.await_level(feature_level).await.unwrap();
    node
}

/// A request from [`ADDRESS`], as a listener on `[::]` sees it. An empty `id` sends no header.
fn request_with_id<T>(caller: &TestPerson, id: &str, message: T) -> Request<T> {
    let (mut request, address) = (Request::new(message), format!("::ffff:{ADDRESS}").parse().unwrap());
    request.extensions_mut().insert(ClientConnection::from_certificate_and_address(&caller.der, address));
    if !id.is_empty() {
        request.metadata_mut().insert("x-request-id", id.parse().unwrap());
    }
    request
}

fn encrypt_row(name: &str, row: &str) -> v1::EncryptRequest {
    v1::EncryptRequest { context: context_pairs(&[("row", row)]), ..encrypt_request(name, b"x") }
}

fn nth_address(n: u128) -> IpAddr {
    Ipv6Addr::from_bits(0x2001_0db8 << 96 | n).into()
}

/// A certificate without a URI.
fn nameless_certificate() -> Vec<u8> {
    CertificateParams::default().self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
}

impl TestNode {
    /// The records that `calls` cause.
    async fn records_of<T>(&self, calls: impl Future<Output = T>) -> Vec<AuditRecord> {
        let from = self.node.next_audit_record_number();
        calls.await;
        self.node.audit_records_from(from)
    }

    /// As text, the records that `calls` cause. Asserts that each has [`ADDRESS`] and the end of a certificate.
    async fn details_of<T>(&self, calls: impl Future<Output = T>) -> Vec<String> {
        let records = self.records_of(calls).await;
        let opened = self.node.service().seal.unsealed_keys().unwrap();
        let tenant_name =
            |tag| ["acme", "shop"].into_iter().find(|name| opened.keyring.tenant_tag(&name.parse().unwrap()) == tag);
        let describe = |record: &AuditRecord| {
            let CallDetails { address, certificate_end, key_versions, tenants, request_id, context, is_cut_off: _ } =
                &record.details;
            assert_eq!(*address, ADDRESS.parse().ok(), "{record:?}");
            assert_eq!(*certificate_end, parse_leaf_certificate(&self.app.der).map(|leaf| leaf.expires_at));
            let mut words = vec![format!("{} {} {}", record.count, record.operation.unwrap().as_str(), record.outcome)];
            words.extend(tenants.iter().flatten().map(|tag| tenant_name(*tag).unwrap().to_owned()));
            words.extend(key_versions.iter().filter(|version| **version != 0).map(|version| format!("v{version}")));
            words.extend(request_id.iter().map(|id| format!("id:{}", id.as_str())));
            words.extend(
                context.iter().flat_map(|context| context.pairs()).map(|(name, value)| format!("{name}={value}")),
            );
            words.join(" ")
        };
        records.iter().map(describe).collect()
    }
}

#[test]
fn single_calls_record_the_version_that_was_used_and_only_the_chosen_pairs() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let (mut crypto, app, context) = (node.crypto_client(), &node.app, || context_pairs(CONTEXT));
        let encrypt = v1::EncryptRequest { context: context(), ..encrypt_request("a", b"x") };
        let old = crypto.encrypt(app.request(encrypt.clone())).await.unwrap().into_inner().ciphertext;
        node.rotate_key("a").await;
        let calls = async {
            crypto.encrypt(request_with_id(app, "one", encrypt)).await.unwrap();
            let decrypt = v1::DecryptRequest { context: context(), ..decrypt_request("a", &old) };
            crypto.decrypt(request_with_id(app, "", decrypt)).await.unwrap();
            crypto.decrypt(request_with_id(app, "", decrypt_request("a", &old))).await.unwrap_err();
            let rewrap = v1::ReEncryptRequest { context: context(), ..re_encrypt_request("a", &old, "") };
            crypto.re_encrypt(request_with_id(app, "", rewrap)).await.unwrap();
            let name = full_key_name("a");
            let data_key = v1::GenerateDataKeyRequest { name: name.clone(), context: context(), ..Default::default() };
            crypto.generate_data_key(request_with_id(app, "", data_key)).await.unwrap();
            let file_key = v1::GenerateFileKeyRequest { name, context: context(), ..Default::default() };
            crypto.generate_file_key(request_with_id(app, "", file_key)).await.unwrap();
        };
        let expected = [
            "1 Encrypt ok acme v2 id:one row=7",
            "1 Decrypt ok acme v1 row=7",
            "1 Decrypt undecryptable acme",
            "1 ReEncrypt ok acme v1 v2 row=7",
            "1 GenerateDataKey ok acme v2 row=7",
            "1 GenerateFileKey ok acme v2 row=7",
        ];
        assert_eq!(node.details_of(calls).await, expected);
    });
}

#[test]
fn signatures_record_their_version() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let (name, algorithm) = (full_key_name("jwt"), v1::Algorithm::EcSignEd25519.into());
        let create = v1::CreateKeyRequest { name: name.clone(), algorithm, ..Default::default() };
        KeysClient::new(node.node.routes()).create_key(node.admin.request(create)).await.unwrap();
        let grant = v1::KeyGrant { key: name.clone(), sign: true, verify: true, ..Default::default() };
        node.replace_app_rights_with_grant(grant).await;
        let (mut crypto, sign) = (
            node.crypto_client(),
            v1::SignRequest { name: name.clone(), data: Some("x".into()), ..Default::default() },
        );
        let signature = crypto.sign(node.app.request(sign.clone())).await.unwrap().into_inner().signature;
        node.rotate_key("jwt").await;
        let calls = async {
            crypto.sign(request_with_id(&node.app, "", sign)).await.unwrap();
            let verify =
                v1::VerifyRequest { name, data: Some("x".into()), signature, version: 1, ..Default::default() };
            crypto.verify(request_with_id(&node.app, "", verify)).await.unwrap();
        };
        assert_eq!(node.details_of(calls).await, ["1 Sign ok acme v2", "1 Verify ok acme v1"]);
    });
}

#[test]
fn invalid_request_id_is_left_out_and_the_call_goes_on() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        for id in ["x".repeat(65).as_str(), "a\tb"] {
            let call = async {
                node.crypto_client().encrypt(request_with_id(&node.app, id, encrypt_request("a", b"x"))).await.unwrap()
            };
            assert_eq!(node.details_of(call).await, ["1 Encrypt ok acme v1"]);
        }
    });
}

#[test]
fn denied_calls_and_changed_rights_have_the_tenants_that_they_name() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let (app, theirs) = (&node.app, "tenants/shop/keys/orders");
        let calls = async {
            let encrypt = v1::EncryptRequest { name: theirs.into(), ..encrypt_row("a", "1") };
            node.crypto_client().encrypt(request_with_id(app, "", encrypt)).await.unwrap_err();
            let rewrap = v1::ReEncryptRequest { destination: theirs.into(), ..re_encrypt_request("a", b"x", "") };
            node.crypto_client().re_encrypt(request_with_id(app, "", rewrap)).await.unwrap_err();
            let list = v1::ListKeysRequest { parent: "tenants/shop".into(), ..Default::default() };
            KeysClient::new(node.node.routes()).list_keys(request_with_id(app, "", list)).await.unwrap_err();
            let grant = |key: &str| v1::KeyGrant { key: key.into(), encrypt: true, ..Default::default() };
            let role = v1::Role {
                identity: "spiffe://test/claviger/service/new".into(),
                kinds: vec![v1::RoleKind::KeyUser.into(), v1::RoleKind::Auditor.into()],
                keys: vec![grant(&full_key_name("a")), grant(theirs)],
                ..Default::default()
            };
            let set = v1::SetRoleRequest { role: Some(role), ..Default::default() };
            RolesClient::new(node.node.routes()).set_role(request_with_id(&node.admin, "", set)).await.unwrap();
        };
        let expected = [
            "1 Encrypt denied shop row=1",
            "1 ReEncrypt denied acme shop",
            "1 ListKeys denied shop",
            "1 SetRole ok",
            "1 SetRole ok acme",
            "1 SetRole ok shop",
        ];
        assert_eq!(node.details_of(calls).await, expected);
    });
}

#[test]
fn change_has_the_header_or_else_its_own_request_id_also_if_its_caller_hangs_up() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let rotate = async |header, id: u8| {
            let req = v1::RotateKeyRequest { name: full_key_name("a"), request_id: vec![id; 16].into() };
            KeysClient::new(node.node.routes()).rotate_key(request_with_id(&node.admin, header, req)).await.unwrap();
        };
        assert_eq!(node.details_of(rotate("ticket-7", 1)).await, ["1 RotateKey ok acme id:ticket-7"]);
        assert_eq!(node.details_of(rotate("", 0xab)).await, [format!("1 RotateKey ok acme id:{}", "ab".repeat(16))]);
        let hang_up = async {
            let (mut call, before) = (Box::pin(rotate("gone", 3)), node.node.ledger().applied_position().revision);
            // Polled often enough to propose the change, but never after the change was applied.
            while node.node.ledger().applied_position().revision == before {
                assert!(call.as_mut().now_or_never().is_none());
                runtime::sleep(Duration::from_millis(1)).await;
            }
            drop(call);
            runtime::sleep(Duration::from_secs(1)).await;
        };
        // The head that covers the earlier changes is a transaction too.
        runtime::sleep(Duration::from_secs(5)).await;
        assert_eq!(node.details_of(hang_up).await, ["1 RotateKey ok acme id:gone"]);
    });
}

#[test]
fn items_of_batches_and_streams_share_a_record_only_if_their_details_are_equal() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        node.rotate_key("b").await;
        let rows = [("a", "1"), ("b", "1"), ("a", "2"), ("secret", "1"), ("a", "1")];
        let items = rows.map(|(name, row)| encrypt_row(name, row)).to_vec();
        let of_items = [
            "2 Encrypt ok acme v1 id:job row=1",
            "1 Encrypt ok acme v2 id:job row=1",
            "1 Encrypt ok acme v1 id:job row=2",
            "1 Encrypt denied acme id:job row=1",
        ];
        let batch = v1::BatchEncryptRequest { requests: items.clone(), ..Default::default() };
        let details =
            node.details_of(node.crypto_client().batch_encrypt(request_with_id(&node.app, "job", batch))).await;
        assert_eq!(details, [&of_items[..], &["1 BatchEncrypt ok id:job"]].concat());
        let pipeline = async {
            let frames = items.into_iter().map(|item| v1::PipelineRequest { id: 0, ask: Some(Ask::Encrypt(item)) });
            let answers = node.crypto_client().pipeline(request_with_id(&node.app, "job", stream::iter(frames))).await;
            assert_eq!(answers.unwrap().into_inner().count().await, 5);
        };
        assert_eq!(node.details_of(pipeline).await, [&["1 Pipeline ok id:job"], &of_items[..]].concat());
    });
}

#[test]
fn batch_that_alternates_between_many_keys_has_one_record_for_each() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let items = (0..100).map(|n| encrypt_row(&format!("key-{}", n % 25), "1")).collect();
        let batch =
            request_with_id(&node.app, "job", v1::BatchEncryptRequest { requests: items, ..Default::default() });
        assert_eq!(node.records_of(node.crypto_client().batch_encrypt(batch)).await.len(), 25 + 1);
    });
}

#[test]
fn chunks_have_the_details_of_the_call_that_opened_their_stream() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        node.rotate_key("a").await;
        let start =
            v1::EncryptStreamStart { name: full_key_name("a"), context: context_pairs(CONTEXT), min_revision: 0 };
        let parts = [Part::Start(start), Part::Plaintext(vec![0; 100_000].into())];
        let frames = stream::iter(parts.map(|part| v1::EncryptStreamRequest { part: Some(part) }));
        let call = async {
            let answers = node.crypto_client().encrypt_stream(request_with_id(&node.app, "file", frames)).await;
            answers.unwrap().into_inner().count().await
        };
        let expected = ["1 EncryptStream ok acme v2 id:file row=7", "2 Encrypt ok acme v2 id:file row=7"];
        assert_eq!(node.details_of(call).await, expected);
    });
}

#[test]
fn records_keep_their_old_formats_below_level_7() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel(6)).await;
        node.crypto_client().encrypt(request_with_id(&node.app, "id", encrypt_row("a", "1"))).await.unwrap();
        let rotate = v1::RotateKeyRequest { name: full_key_name("a"), request_id: vec![1; 16].into() };
        KeysClient::new(node.node.routes()).rotate_key(request_with_id(&node.admin, "", rotate)).await.unwrap();
        node.node.service().audit_refused_certificate(nth_address(1), None);
        let mut workload = CertificateParams::default();
        workload.subject_alt_names = vec![rcgen::SanType::URI("spiffe://test/ns/shop".try_into().unwrap())];
        let workload = workload.self_signed(&KeyPair::generate().unwrap()).unwrap();
        let connection = ClientConnection::from_certificate_and_address(workload.der(), nth_address(2));
        let session = Session::new(node.node.service().clone(), connection);
        assert!(session.caller().is_err());
        session.audit_refusal_unless_recorded(None, OutcomeCode::Refused(InvalidRequestKind::BadRequest)).await;
        let records = node.node.audit_records_from(1);
        assert_eq!(records.last().map(|record| record.outcome), Some(OutcomeCode::Unauthenticated));
        assert!(records.iter().all(|record| matches!(record.to_bytes()[..2], [0, 1 | 2])), "{records:?}");
    });
}

#[test]
fn strangers_share_one_allowance_and_do_not_delay_other_callers() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let service = node.node.service();
        let knock = async |der: &[u8], n| {
            let ctx = service.begin_request_from_address(Some(der), nth_address(n), Operation::Decrypt);
            let refused = ctx.authenticated().map(drop);
            ctx.finish(refused).await.unwrap_err();
        };
        let der = nameless_certificate();
        let first = node.records_of(knock(&der, 1)).await.remove(0);
        assert_eq!((first.caller, first.key_hash), (None, parse_leaf_certificate(&der).map(|leaf| leaf.key_hash)));
        assert_eq!(first.details.address, Some(nth_address(1)));

        (0..5_000).for_each(|n| service.audit_refused_certificate(nth_address(n), None));
        assert!(node.node.next_audit_record_number() - first.number <= 1_001);
        let (certificates, begun) = ([(); 50].map(|()| nameless_certificate()), runtime::now());
        let strangers = join_all(certificates.iter().zip(0..).map(|(der, n)| knock(der, n)));
        let caller = async {
            node.encrypt("a", b"x").await;
            node.crypto_client().encrypt(node.app.request(encrypt_request("secret", b"x"))).await.unwrap_err();
            assert!(runtime::now() - begun < Duration::from_millis(100));
        };
        let mut records = node.records_of(futures_util::future::join(strangers, caller)).await;
        records.retain(|record| record.caller.is_none());
        assert!(records.iter().all(|record| record.key_hash.is_none() && record.details == CallDetails::default()));
        assert!(records.len() == 1 && records[0].count >= 4_050 && records[0].operation.is_none(), "{records:?}");
    });
}

#[test]
fn flood_of_one_certificate_keeps_a_few_addresses_and_hides_no_success() {
    run_with_paused_clock(async {
        let node = start_at_level(FeatureLevel::TEAMS).await;
        let refuse = async |n: u128| {
            let mut request = request_with_id(&node.app, &n.to_string(), encrypt_row("secret", &n.to_string()));
            let connection = ClientConnection::from_certificate_and_address(&node.app.der, nth_address(n));
            request.extensions_mut().insert(connection);
            node.crypto_client().encrypt(request).await.unwrap_err();
        };
        let send_batch = async |requests| {
            let batch = request_with_id(&node.app, "job", v1::BatchEncryptRequest { requests, ..Default::default() });
            node.crypto_client().batch_encrypt(batch).await.unwrap();
        };
        // 1,089 records: the last batch overdraws the allowance by several seconds.
        for _ in 0..11 {
            send_batch((0..99).map(|row| encrypt_row("secret", &row.to_string())).collect()).await;
        }
        let mixed_batch = send_batch(vec![encrypt_row("a", "1"), encrypt_row("secret", "2")]);
        let flood = futures_util::future::join(join_all((0..1_000).map(refuse)), mixed_batch);
        let (served, refused): (Vec<_>, Vec<_>) =
            node.records_of(flood).await.into_iter().partition(|record| record.outcome == OutcomeCode::Ok);
        assert_eq!(refused.iter().map(|record| record.count).sum::<u64>(), 1_001);
        assert_eq!((refused.len(), refused.iter().filter_map(|record| record.details.address).count()), (17, 16));
        assert!(
            refused
                .iter()
                .all(|record| CallDetails { address: None, ..record.details.clone() } == CallDetails::default())
        );
        let details = &served[0].details;
        assert!(details.tenants[0].is_some() && details.request_id.is_some() && details.context.is_some());
    });
}
