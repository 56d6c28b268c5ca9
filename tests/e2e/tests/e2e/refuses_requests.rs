//! Invalid requests: each gets its own clear error, and nothing is lost.

use claviger_harness::cluster::ProcessCluster;
use claviger_harness::connection::{NodeConnection, error_code_and_reason, with_deadline};
use claviger_harness::fixture::{SharedCluster, encrypt_as_service, ensure_key};
use claviger_harness::pki::{TestCredentials, identity_uri};
use claviger_proto::v1::{
    ContextPair, CreateKeyRequest, CustodianKeys, DecryptRequest, DisableKeyRequest, EnableKeyRequest, EncryptRequest,
    GetKeyRequest, InitializeRequest, ListKeysRequest, ReadOptions, RotateKeyRequest,
};
use std::time::{Duration, Instant};
use tonic::Code;

static CLUSTER: SharedCluster = SharedCluster::new("asks");

const KEY: &str = "tenants/default/keys/asked";

async fn connect_to_first_node(cluster: &ProcessCluster, who: &TestCredentials) -> NodeConnection {
    cluster.connect(1, who).await.unwrap()
}

fn expected_refusal(code: Code, reason: &str) -> Option<(Code, String)> {
    Some((code, reason.to_owned()))
}

fn context_pair(name: &str, value: &str) -> ContextPair {
    ContextPair { name: name.into(), value: value.into() }
}

fn encrypt_request(plaintext: &[u8], context: Vec<ContextPair>) -> EncryptRequest {
    EncryptRequest { name: KEY.into(), plaintext: plaintext.to_vec().into(), context, read: None }
}

fn decrypt_request(ciphertext: &[u8], context: Vec<ContextPair>) -> DecryptRequest {
    DecryptRequest { name: KEY.into(), ciphertext: ciphertext.to_vec().into(), context, ..Default::default() }
}

#[test]
fn refuses_malformed_names() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let (admin, service) = (
            connect_to_first_node(cluster, &cluster.administrator).await,
            connect_to_first_node(cluster, &cluster.service).await,
        );
        let long = format!("tenants/default/keys/{}", "x".repeat(129));
        let names = [
            "",
            "invoices",
            "tenants/default/keys/",
            "tenants//keys/a",
            "tenants/UPPER/keys/a",
            "tenants/default/keys/a/b",
            "tenants/default/keys/-a",
            "tenants/default/keys/a b",
            "tenants/default/keys/a\0",
            "tenants/default/keys/\u{e9}",
            " tenants/default/keys/a",
            "tenants/default/keys/../a",
            "keys/a",
            &long,
        ];
        let wanted = expected_refusal(Code::InvalidArgument, "bad_name");
        for name in names {
            let name = name.to_owned();
            let made = admin.keys().create_key(CreateKeyRequest { name: name.clone(), ..Default::default() }).await;
            assert_eq!(error_code_and_reason(made), wanted, "create {name:?}");
            let request = EncryptRequest { name: name.clone(), ..Default::default() };
            assert_eq!(error_code_and_reason(service.crypto().encrypt(request).await), wanted, "encrypt {name:?}");
            let request = GetKeyRequest { name: name.clone(), ..Default::default() };
            assert_eq!(error_code_and_reason(admin.keys().get_key(request).await), wanted, "get {name:?}");
        }
    });
}

#[test]
fn refuses_only_the_bad_items_of_a_batch() {
    use claviger_proto::v1::{self, BatchDecryptRequest, BatchEncryptRequest, ItemError};
    fn format_item_error(error: &ItemError) -> String {
        format!("{:?} {}", Code::from(error.code), error.reason)
    }
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let absent = EncryptRequest { name: "tenants/default/keys/absent".into(), ..Default::default() };
        let no_name = EncryptRequest { name: "no name".into(), ..Default::default() };
        let items = vec![
            encrypt_request(b"one", vec![]),
            absent,
            encrypt_request(b"two", vec![context_pair("a", "b")]),
            no_name,
        ];
        let request = BatchEncryptRequest { requests: items, read: None };
        let sealed = service.crypto().batch_encrypt(request).await.unwrap().into_inner().results;
        let mut ciphertexts = Vec::new();
        let outcomes: Vec<String> = sealed
            .into_iter()
            .map(|one| match one.outcome.unwrap() {
                v1::batch_encrypt_result::Outcome::Response(one) => {
                    ciphertexts.push(one.ciphertext);
                    "encrypted".into()
                }
                v1::batch_encrypt_result::Outcome::Error(error) => format_item_error(&error),
            })
            .collect();
        assert_eq!(outcomes, ["encrypted", "NotFound not_found", "encrypted", "InvalidArgument bad_name"]);

        // Decrypt at another node. The second ciphertext is sent without its context first.
        let other = cluster.connect(2, &cluster.service).await.unwrap();
        let (one, two) = (&ciphertexts[0], &ciphertexts[1]);
        let items = vec![
            decrypt_request(one, vec![]),
            decrypt_request(two, vec![]),
            decrypt_request(two, vec![context_pair("a", "b")]),
        ];
        let request = BatchDecryptRequest { requests: items, read: None };
        let opened = other.crypto().batch_decrypt(request).await.unwrap().into_inner().results;
        let outcomes: Vec<String> = opened
            .into_iter()
            .map(|one| match one.outcome.unwrap() {
                v1::batch_decrypt_result::Outcome::Response(one) => String::from_utf8(one.plaintext.to_vec()).unwrap(),
                v1::batch_decrypt_result::Outcome::Error(error) => format_item_error(&error),
            })
            .collect();
        assert_eq!(outcomes, ["one", "InvalidArgument undecryptable", "two"]);

        let too_many = BatchEncryptRequest { requests: vec![encrypt_request(b"x", vec![]); 101], read: None };
        let refused = error_code_and_reason(service.crypto().batch_encrypt(too_many).await);
        assert_eq!(refused, expected_refusal(Code::InvalidArgument, "too_many"));
        let none = BatchEncryptRequest::default();
        assert_eq!(
            error_code_and_reason(service.crypto().batch_encrypt(none).await),
            expected_refusal(Code::InvalidArgument, "bad_request")
        );
    });
}

#[test]
fn refuses_unknown_names() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let (admin, service) = (
            connect_to_first_node(cluster, &cluster.administrator).await,
            connect_to_first_node(cluster, &cluster.service).await,
        );
        let absent = || "tenants/default/keys/absent".to_owned();
        let request = EncryptRequest { name: absent(), ..Default::default() };
        assert_eq!(
            error_code_and_reason(service.crypto().encrypt(request).await),
            expected_refusal(Code::NotFound, "not_found")
        );
        let request = GetKeyRequest { name: absent(), ..Default::default() };
        assert_eq!(
            error_code_and_reason(admin.keys().get_key(request).await),
            expected_refusal(Code::NotFound, "not_found")
        );
        let request = RotateKeyRequest { name: absent(), ..Default::default() };
        assert_eq!(
            error_code_and_reason(admin.keys().rotate_key(request).await),
            expected_refusal(Code::NotFound, "not_found")
        );
        // A caller without the right cannot tell a missing key from a forbidden one.
        let request = EncryptRequest { name: "tenants/others/keys/absent".into(), ..Default::default() };
        assert_eq!(
            error_code_and_reason(service.crypto().encrypt(request).await),
            expected_refusal(Code::PermissionDenied, "denied")
        );
    });
}

#[test]
fn refuses_a_name_that_is_taken() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let admin = connect_to_first_node(cluster, &cluster.administrator).await;
        let made = admin.keys().create_key(CreateKeyRequest { name: KEY.into(), ..Default::default() }).await;
        assert_eq!(error_code_and_reason(made), expected_refusal(Code::AlreadyExists, "already_exists"));
    });
}

#[test]
fn refuses_oversize_plaintext() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let largest = service.crypto().encrypt(encrypt_request(&vec![7; 65_536], vec![])).await.unwrap().into_inner();
        assert_eq!(largest.ciphertext.len(), 65_536 + 128);
        let over = service.crypto().encrypt(encrypt_request(&vec![7; 65_537], vec![])).await;
        assert_eq!(error_code_and_reason(over), expected_refusal(Code::InvalidArgument, "too_long"));
        let over = service.crypto().decrypt(decrypt_request(&vec![7; 65_536 + 129], vec![])).await;
        assert_eq!(error_code_and_reason(over).unwrap().0, Code::InvalidArgument);
    });
}

#[test]
fn refuses_oversize_contexts() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let pairs = |count: usize| (0..count).map(|i| context_pair(&format!("n{i}"), "v")).collect::<Vec<_>>();
        assert_eq!(error_code_and_reason(service.crypto().encrypt(encrypt_request(b"x", pairs(64))).await), None);
        let many = service.crypto().encrypt(encrypt_request(b"x", pairs(65))).await;
        assert_eq!(error_code_and_reason(many), expected_refusal(Code::InvalidArgument, "too_many"));
        let long = service.crypto().encrypt(encrypt_request(b"x", vec![context_pair("n", &"v".repeat(8 << 10))])).await;
        assert_eq!(error_code_and_reason(long), expected_refusal(Code::InvalidArgument, "bad_request"));
        let twice =
            service.crypto().encrypt(encrypt_request(b"x", vec![context_pair("n", "1"), context_pair("n", "2")])).await;
        assert_eq!(error_code_and_reason(twice), expected_refusal(Code::InvalidArgument, "bad_request"));
    });
}

#[test]
fn refuses_oversize_messages() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let over = service.crypto().encrypt(encrypt_request(&vec![7; (4 << 20) + 1], vec![])).await;
        assert_eq!(error_code_and_reason(over), expected_refusal(Code::InvalidArgument, "too_long"));
    });
}

#[test]
fn refuses_flipped_ciphertexts() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let good = encrypt_as_service(cluster, 1, KEY, b"true").await.unwrap();
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 1 << (at % 8);
            let answer = error_code_and_reason(service.crypto().decrypt(decrypt_request(&bad, vec![])).await);
            assert_eq!(answer, expected_refusal(Code::InvalidArgument, "undecryptable"), "byte {at}");
        }
    });
}

#[test]
fn refuses_truncated_ciphertexts() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let good = encrypt_as_service(cluster, 1, KEY, b"whole").await.unwrap();
        for length in 0..good.len() {
            let answer =
                error_code_and_reason(service.crypto().decrypt(decrypt_request(&good[..length], vec![])).await);
            assert_eq!(answer, expected_refusal(Code::InvalidArgument, "undecryptable"), "the first {length} bytes");
        }
        let longer = [&good[..], b"x"].concat();
        let answer = error_code_and_reason(service.crypto().decrypt(decrypt_request(&longer, vec![])).await);
        assert_eq!(answer, expected_refusal(Code::InvalidArgument, "undecryptable"));
    });
}

#[test]
fn refuses_ciphertexts_of_another_key_or_format() {
    const OTHER: &str = "tenants/default/keys/other";
    CLUSTER.run_test_exclusively(async |cluster| {
        ensure_key(cluster, KEY).await.unwrap();
        ensure_key(cluster, OTHER).await.unwrap();
    });
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let foreign = encrypt_as_service(cluster, 1, OTHER, b"theirs").await.unwrap();
        let answer = error_code_and_reason(service.crypto().decrypt(decrypt_request(&foreign, vec![])).await);
        assert_eq!(answer, expected_refusal(Code::InvalidArgument, "undecryptable"));
        let answer = error_code_and_reason(
            service.crypto().decrypt(decrypt_request(b"-----BEGIN AGE ENCRYPTED FILE-----", vec![])).await,
        );
        assert_eq!(answer, expected_refusal(Code::InvalidArgument, "undecryptable"));
    });
}

#[test]
fn refuses_the_wrong_context() {
    CLUSTER.run_test_exclusively(async |cluster| ensure_key(cluster, KEY).await.unwrap());
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let (a, b) = (context_pair("invoice", "17"), context_pair("year", "2026"));
        let good =
            service.crypto().encrypt(encrypt_request(b"x", vec![a.clone(), b.clone()])).await.unwrap().into_inner();
        let wrong = [
            vec![],
            vec![a.clone()],
            vec![a.clone(), context_pair("year", "2027")],
            vec![a.clone(), b.clone(), context_pair("more", "")],
            vec![context_pair("year", "17"), context_pair("invoice", "2026")],
            vec![a.clone(), context_pair("Year", "2026")],
        ];
        for context in wrong {
            let answer = error_code_and_reason(
                service.crypto().decrypt(decrypt_request(&good.ciphertext, context.clone())).await,
            );
            assert_eq!(answer, expected_refusal(Code::InvalidArgument, "undecryptable"), "{context:?}");
        }
        let swapped =
            service.crypto().decrypt(decrypt_request(&good.ciphertext, vec![b, a])).await.unwrap().into_inner();
        assert_eq!(&swapped.plaintext[..], b"x", "the order of the pairs does not matter");
    });
}

#[test]
fn refuses_disabled_keys_on_every_node() {
    CLUSTER.run_test_exclusively(async |cluster| {
        ensure_key(cluster, KEY).await.unwrap();
        let sealed = encrypt_as_service(cluster, 2, KEY, b"x").await.unwrap();
        let admin = cluster.connect(2, &cluster.administrator).await.unwrap();
        let before = admin.keys().get_key(GetKeyRequest { name: KEY.into(), ..Default::default() }).await.unwrap();
        let mut connections = Vec::new();
        for node in 1..=3 {
            connections.push((node, cluster.connect(node, &cluster.service).await.unwrap()));
        }
        admin.keys().disable_key(DisableKeyRequest { name: KEY.into(), ..Default::default() }).await.unwrap();
        for (node, connection) in &connections {
            let wanted = expected_refusal(Code::FailedPrecondition, "disabled");
            assert_eq!(
                error_code_and_reason(connection.crypto().encrypt(encrypt_request(b"x", vec![])).await),
                wanted,
                "encrypt at node {node}"
            );
            assert_eq!(
                error_code_and_reason(connection.crypto().decrypt(decrypt_request(&sealed, vec![])).await),
                wanted,
                "decrypt at node {node}"
            );
        }
        admin.keys().enable_key(EnableKeyRequest { name: KEY.into(), ..Default::default() }).await.unwrap();
        let after = admin.keys().get_key(GetKeyRequest { name: KEY.into(), ..Default::default() }).await.unwrap();
        // Nodes store the last use in the background, so the encryption above may show only in the second answer.
        let versions = |answer: tonic::Response<claviger_proto::v1::GetKeyResponse>| {
            let mut versions = answer.into_inner().key.unwrap().versions;
            for version in &mut versions {
                version.last_use_time = None;
            }
            versions
        };
        assert_eq!(versions(before), versions(after));
        for (_, connection) in &connections {
            let opened = connection.crypto().decrypt(decrypt_request(&sealed, vec![])).await.unwrap().into_inner();
            assert_eq!(&opened.plaintext[..], b"x");
        }
    });
}

#[test]
fn refuses_what_no_role_allows() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let denied = expected_refusal(Code::PermissionDenied, "denied");
        let made = service.keys().create_key(CreateKeyRequest { name: KEY.into(), ..Default::default() }).await;
        assert_eq!(error_code_and_reason(made), denied, "a program makes a key");
        let admin = connect_to_first_node(cluster, &cluster.administrator).await;
        assert_eq!(
            error_code_and_reason(admin.crypto().encrypt(encrypt_request(b"x", vec![])).await),
            denied,
            "an administrator encrypts"
        );
        let nobody = cluster.callers.issue("service", "nobody").unwrap();
        let nobody = connect_to_first_node(cluster, &nobody).await;
        assert_eq!(
            error_code_and_reason(nobody.crypto().encrypt(encrypt_request(b"x", vec![])).await),
            denied,
            "somebody without a role"
        );
        let listed =
            nobody.keys().list_keys(ListKeysRequest { parent: "tenants/default".into(), ..Default::default() }).await;
        assert!(listed.map_or_else(|s| s.code() == Code::PermissionDenied, |l| l.into_inner().keys.is_empty()));
    });
}

#[test]
fn refuses_requests_past_their_deadline() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        // A small call could finish within one timer tick. Three megabytes there and back take longer.
        let (service, started) = (connect_to_first_node(cluster, &cluster.service).await, Instant::now());
        let requests = vec![encrypt_request(&[7; 64 << 10], vec![]); 47];
        let request =
            with_deadline(claviger_proto::v1::BatchEncryptRequest { requests, read: None }, Duration::from_micros(1));
        let (code, _) = error_code_and_reason(service.crypto().batch_encrypt(request).await).unwrap();
        assert!(matches!(code, Code::DeadlineExceeded | Code::Cancelled | Code::Unavailable), "{code:?}");
        assert!(started.elapsed() < Duration::from_secs(2));
    });
}

/// A read index covers the newest revision. A higher revision comes from another cluster or an abandoned generation, so
/// waiting for it would never end.
#[test]
fn refuses_a_min_revision_ahead_of_the_cluster() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let service = connect_to_first_node(cluster, &cluster.service).await;
        let read = Some(ReadOptions { min_revision: u64::MAX, allow_stale_ms: 0 });
        let request = EncryptRequest { read, ..encrypt_request(b"x", vec![]) };
        let (code, _) =
            error_code_and_reason(service.crypto().encrypt(with_deadline(request, Duration::from_secs(10))).await)
                .unwrap();
        assert_eq!(code, Code::InvalidArgument);
    });
}

/// After its deadline, a caller does not know whether the change was made. Repeating the call with the same request id
/// is safe, and returns the outcome.
#[test]
fn refuses_to_create_a_key_twice_when_retried_after_a_timeout() {
    const LATE: &str = "tenants/default/keys/late";
    CLUSTER.run_test_exclusively(async |cluster| {
        let admin = connect_to_first_node(cluster, &cluster.administrator).await;
        let request_id: Vec<u8> = (16..32).collect();
        let request =
            || CreateKeyRequest { name: LATE.into(), request_id: request_id.clone().into(), ..Default::default() };
        for micros in 0..20 {
            let late = admin.keys().create_key(with_deadline(request(), Duration::from_micros(50 * micros + 1))).await;
            if let Some((code, _)) = error_code_and_reason(late) {
                assert!(matches!(code, Code::DeadlineExceeded | Code::Cancelled | Code::Unavailable), "{code:?}");
            }
        }
        let made = admin.keys().create_key(request()).await.unwrap().into_inner().key.unwrap();
        assert_eq!((made.name.as_str(), made.versions.len()), (LATE, 1));
        let request = ListKeysRequest { parent: "tenants/default".into(), page_size: 256, ..Default::default() };
        let listed = admin.keys().list_keys(request).await.unwrap().into_inner().keys;
        assert_eq!(listed.iter().filter(|key| key.name == LATE).count(), 1);
    });
}

#[test]
fn refuses_a_second_init() {
    CLUSTER.run_expecting_no_change(async |cluster| {
        let result = cluster.cli_as(&cluster.administrator).run(&cluster.init_args()).unwrap();
        assert_eq!(result.code, 1, "{}", result.stderr);
        let custodians = cluster.custodians.iter().map(|c| CustodianKeys {
            identity: c.uri(),
            #[expect(deprecated, reason = "custodians' files have X25519 keys")]
            recipient: age::x25519::Identity::generate().to_public().to_string(),
            signing_key: vec![7; 32].into(),
            duties: vec![7; 64].into(),
        });
        let request = InitializeRequest {
            threshold: 3,
            custodians: custodians.collect(),
            administrators: vec![identity_uri("operator", "root")],
            shares_may_be_unproven: true,
            ..Default::default()
        };
        for node in 1..=3 {
            let admin = cluster.connect(node, &cluster.administrator).await.unwrap();
            let answer = error_code_and_reason(admin.seal().initialize(request.clone()).await);
            assert_eq!(answer, expected_refusal(Code::FailedPrecondition, "already_founded"), "node {node}");
        }
    });
}

#[test]
fn refuses_a_request_id_with_another_body() {
    const FIRST: &str = "tenants/default/keys/first";
    let request_id: Vec<u8> = (0..16).collect();
    let request = |name: &str| CreateKeyRequest {
        name: name.into(),
        request_id: request_id.clone().into(),
        ..Default::default()
    };
    CLUSTER.run_test_exclusively(async |cluster| {
        let admin = connect_to_first_node(cluster, &cluster.administrator).await;
        let once = admin.keys().create_key(request(FIRST)).await.unwrap().into_inner();
        let twice = admin.keys().create_key(request(FIRST)).await.unwrap().into_inner();
        assert_eq!(once.key, twice.key, "the same call again gets the same answer");
    });
    CLUSTER.run_expecting_no_change(async |cluster| {
        let admin = connect_to_first_node(cluster, &cluster.administrator).await;
        let answer = error_code_and_reason(admin.keys().create_key(request("tenants/default/keys/second")).await);
        assert_eq!(answer, expected_refusal(Code::InvalidArgument, "request_reused"));
    });
}
