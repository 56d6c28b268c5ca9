//! Every algorithm with every operation and option, against the table in `docs/keys.md`.

use super::*;
use claviger_core::algorithm::{Algorithm, Purpose};
use tonic_types::StatusExt;

pub(super) const MANUAL: &str = include_str!("../../../../../docs/keys.md");

/// The cells of the table row in `docs/keys.md` whose first cell contains `name`.
pub(super) fn keys_doc_table_row(name: &str) -> Vec<&'static str> {
    let mut rows = MANUAL
        .lines()
        .filter(|line| line.starts_with("| "))
        .map(|line| line.split('|').skip(1).map(str::trim).collect::<Vec<_>>());
    rows.find(|cells| cells[0].contains(&format!("`{name}`")))
        .unwrap_or_else(|| panic!("docs/keys.md has no row for {name}"))
}

/// "ok" on success. Otherwise the field that the error names or, if it names none, its reason.
pub(super) fn ok_or_bad_field_or_reason<T>(answer: &Result<T, Status>) -> String {
    let Err(status) = answer else { return "ok".into() };
    let field = status.get_details_bad_request().map(|details| details.field_violations[0].field.clone());
    field.unwrap_or_else(|| status.get_details_error_info().unwrap().reason)
}

pub(super) fn proto_duration_of_days(count: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds: count * 86_400, nanos: 0 })
}

/// Sends a request with the given fields as the given caller. Other fields have their defaults.
macro_rules! call {
    ($node:ident.$who:ident, $client:ident.$method:ident($request:ident { $($field:ident $(: $value:expr)?),* })) => {
        $client::new($node.node.routes())
            .$method($node.$who.request(v1::$request { $($field $(: $value)?,)* ..Default::default() }))
            .await
            .map(tonic::Response::into_inner)
    };
}
pub(super) use call;

impl TestNode {
    /// Starts a node on which `app` may encrypt, decrypt, sign and verify with every key.
    pub(super) async fn start_with_all_crypto_rights() -> TestNode {
        TestNode::start_with_all_crypto_rights_and_config(|config| config).await
    }

    pub(super) async fn start_with_all_crypto_rights_and_config(
        adjust: impl FnOnce(NodeConfig) -> NodeConfig,
    ) -> TestNode {
        let node = TestNode::start_open_with_keys_and_config(adjust).await;
        let keys = vec![v1::KeyGrant {
            key: full_key_name("*"),
            encrypt: true,
            decrypt: true,
            sign: true,
            verify: true,
            ..Default::default()
        }];
        let role = v1::Role {
            identity: node.app.identity.to_string(),
            kinds: vec![v1::RoleKind::KeyUser.into()],
            keys,
            revision: 0,
        };
        call!(node.admin, RolesClient.set_role(SetRoleRequest { role: Some(role) })).unwrap();
        node
    }

    pub(super) async fn create_key_with_algorithm(&self, name: &str, algorithm: Algorithm) {
        let exportable = algorithm.check_purpose(Purpose::Unwrap).is_err();
        call!(
            self.admin,
            KeysClient.create_key(CreateKeyRequest {
                name: full_key_name(name),
                algorithm: algorithm as i32,
                exportable
            })
        )
        .unwrap();
    }

    async fn public_key_pem(&self, name: &str) -> Result<String, Status> {
        call!(self.admin, KeysClient.get_public_key(GetPublicKeyRequest { name: full_key_name(name) }))
            .map(|public| public.pem)
    }

    async fn export_key_version(
        &self,
        name: &str,
        version: u32,
        public_key: &str,
    ) -> Result<v1::ExportKeyVersionResponse, Status> {
        call!(
            self.admin,
            KeysClient.export_key_version(ExportKeyVersionRequest {
                name: full_key_name(name),
                version,
                public_key: public_key.into()
            })
        )
    }

    async fn import_key_outcome(&self, name: &str, wrapper: &str, exported: &v1::ExportKeyVersionResponse) -> String {
        let v1::ExportKeyVersionResponse { wrapped_key, algorithm, version_id, .. } = exported.clone();
        let req = v1::ImportKeyRequest {
            name: full_key_name(name),
            algorithm,
            wrapping_key: full_key_name(wrapper),
            wrapped_key,
            version_id,
            ..Default::default()
        };
        ok_or_bad_field_or_reason(&KeysClient::new(self.node.routes()).import_key(self.admin.request(req)).await)
    }

    async fn sign(&self, name: &str, data: Option<Vec<u8>>, digest: Option<Vec<u8>>) -> Result<bytes::Bytes, Status> {
        let req = v1::SignRequest {
            name: full_key_name(name),
            data: data.map(Into::into),
            digest: digest.map(Into::into),
            read: None,
        };
        Ok(self.crypto_client().sign(self.app.request(req)).await?.into_inner().signature)
    }

    async fn verify_signature_outcome(&self, name: &str, data: &'static [u8], signature: &[u8]) -> String {
        ok_or_bad_field_or_reason(&call!(
            self.app,
            CryptoClient.verify(VerifyRequest {
                name: full_key_name(name),
                data: Some(data.into()),
                signature: signature.to_vec().into()
            })
        ))
    }
}

#[test]
fn algorithms_match_manual_before_and_after_export_to_another_cluster() {
    run_with_paused_clock(async {
        let (source, target) =
            (TestNode::start_with_all_crypto_rights().await, TestNode::start_with_all_crypto_rights().await);
        target.create_key_with_algorithm("wrapper", Algorithm::RsaOaep4096Sha256Aes256).await;
        let wrapper = target.public_key_pem("wrapper").await.unwrap();
        // Both clusters draw the same random numbers, so the first key ids of `source` are already in use in `target`.
        for spare in 0..20 {
            source.create_key(&format!("spare-{spare}")).await;
        }
        for &algorithm in Algorithm::ALL.iter().filter(|algorithm| !algorithm.is_transit()) {
            let name = &algorithm.as_str().to_lowercase();
            assert_eq!(
                v1::Algorithm::try_from(algorithm as i32).unwrap().as_str_name(),
                format!("ALGORITHM_{}", algorithm.as_str())
            );
            source.create_key_with_algorithm(name, algorithm).await;
            let sealed = source.crypto_client().encrypt(source.app.request(encrypt_request(name, b"text"))).await;
            let (signed, public) = (source.sign(name, Some(vec![]), None).await, source.public_key_pem(name).await);
            let opened = source.crypto_client().decrypt(source.app.request(decrypt_request(name, &[]))).await;
            let data_key =
                call!(source.app, CryptoClient.generate_data_key(GenerateDataKeyRequest { name: full_key_name(name) }));
            let file_key = call!(
                source.app,
                CryptoClient.generate_message_key(GenerateMessageKeyRequest { name: full_key_name(name) })
            );
            let shared = call!(
                source.app,
                CryptoClient
                    .decapsulate(DecapsulateRequest { name: full_key_name(name), ciphertext: vec![0; 32].into() })
            );
            for (column, got, if_supported) in [
                (1, ok_or_bad_field_or_reason(&sealed), "ok"),
                (1, ok_or_bad_field_or_reason(&opened), "undecryptable"),
                (2, ok_or_bad_field_or_reason(&data_key), "ok"),
                (2, ok_or_bad_field_or_reason(&file_key), "ok"),
                (3, ok_or_bad_field_or_reason(&signed), "ok"),
                (3, source.verify_signature_outcome(name, b"", &[]).await, "bad_signature"),
                (4, ok_or_bad_field_or_reason(&shared), "ciphertext"),
                (5, ok_or_bad_field_or_reason(&public), "ok"),
            ] {
                assert_eq!(
                    got,
                    if keys_doc_table_row(name)[column].is_empty() { "name" } else { if_supported },
                    "{name}, column {column}"
                );
            }
            let rotates = call!(
                source.admin,
                KeysClient.update_key(UpdateKeyRequest {
                    name: full_key_name(name),
                    rotation_period: proto_duration_of_days(90)
                })
            );
            assert_eq!(
                ok_or_bad_field_or_reason(&rotates),
                if algorithm == Algorithm::Aes256Gcm { "ok" } else { "rotation_period" }
            );

            let Ok(exported) = source.export_key_version(name, 1, &wrapper).await else {
                assert_eq!(algorithm, Algorithm::RsaOaep4096Sha256Aes256);
                continue;
            };
            assert_eq!(target.import_key_outcome(name, "wrapper", &exported).await, "ok", "{name}");
            assert_eq!(target.public_key_pem(name).await.ok(), public.ok(), "{name}");
            assert_eq!(
                ok_or_bad_field_or_reason(&target.export_key_version(name, 1, &wrapper).await),
                "bad_request",
                "an imported key stays"
            );
            if let Ok(sealed) = sealed {
                assert_eq!(
                    target.decrypt_to_plaintext_or_error_text(name, &sealed.get_ref().ciphertext, &[]).await,
                    "text"
                );
            }
            if let Ok(signature) = signed {
                assert_eq!(
                    [
                        target.verify_signature_outcome(name, b"", &signature).await,
                        target.verify_signature_outcome(name, b"x", &signature).await
                    ],
                    ["ok", "bad_signature"]
                );
                for bytes in [0, 32, 48, 64, 65] {
                    let fits = algorithm.prehash_algorithm().is_some()
                        && name.rsplit_once("_sha").map_or("256", |(_, bits)| bits) == (bytes * 8).to_string();
                    assert_eq!(
                        ok_or_bad_field_or_reason(&source.sign(name, None, Some(vec![1; bytes])).await),
                        if fits { "ok" } else { "digest" },
                        "{name}"
                    );
                }
            }
        }
    });
}

#[test]
fn refuses_contradictory_or_oversized_input_and_names_the_field() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        node.create_key_with_algorithm("signs", Algorithm::EcSignP256Sha256).await;
        for (data, digest) in [(None, None), (Some(vec![1]), Some(vec![1; 32])), (Some(vec![1; 65_537]), None)] {
            assert_eq!(ok_or_bad_field_or_reason(&node.sign("signs", data, digest).await), "data");
        }
        assert_eq!(node.verify_signature_outcome("signs", b"", &[1; 8_193]).await, "signature");
        let other_right =
            call!(node.mover, CryptoClient.sign(SignRequest { name: full_key_name("b"), data: Some("x".into()) }));
        assert_eq!(ok_or_bad_field_or_reason(&other_right), "denied", "the right to encrypt is none to sign");

        node.create_key_with_algorithm("rsa", Algorithm::RsaDecryptOaep2048Sha256).await;
        assert_eq!(
            ok_or_bad_field_or_reason(
                &node.crypto_client().encrypt(node.app.request(encrypt_request("rsa", &[1; 191]))).await
            ),
            "plaintext"
        );
        assert_eq!(
            ok_or_bad_field_or_reason(&call!(
                node.app,
                CryptoClient
                    .encrypt(EncryptRequest { name: full_key_name("rsa"), context: context_pairs(&[("a", "b")]) })
            )),
            "context"
        );
        assert_eq!(
            ok_or_bad_field_or_reason(&call!(
                node.app,
                CryptoClient.decrypt(DecryptRequest { name: full_key_name("a"), version: 1 })
            )),
            "version"
        );
        let sealed = node.encrypt("rsa", &[1; 190]).await.ciphertext;
        node.rotate_key("rsa").await;
        let requests =
            [0, 1, 3].map(|version| v1::DecryptRequest { version, ..decrypt_request("rsa", &sealed) }).into();
        let results = call!(node.app, CryptoClient.batch_decrypt(BatchDecryptRequest { requests })).unwrap().results;
        let outcomes = results.into_iter().map(|result| match result.outcome.unwrap() {
            v1::batch_decrypt_result::Outcome::Response(clear) => clear.plaintext.len().to_string(),
            v1::batch_decrypt_result::Outcome::Error(error) => error.reason,
        });
        assert_eq!(outcomes.collect::<Vec<_>>(), ["undecryptable", "190", "bad_version"]);
    });
}

#[test]
fn refuses_imports_and_exports_that_could_leak_or_overwrite_a_key() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        for name in ["wrapper", "other"] {
            node.create_key_with_algorithm(name, Algorithm::RsaOaep4096Sha256Aes256).await;
        }
        node.create_key_with_algorithm("short", Algorithm::RsaDecryptOaep2048Sha256).await;
        node.create_key_with_algorithm("free", Algorithm::Aes256Gcm).await;
        let (wrapper, short) =
            (node.public_key_pem("wrapper").await.unwrap(), node.public_key_pem("short").await.unwrap());
        for (name, version, to, refused) in [
            ("a", 1, &wrapper, "bad_request"),
            ("free", 0, &wrapper, "version"),
            ("free", 2, &wrapper, "bad_version"),
            ("free", 1, &short, "public_key"),
            ("free", 1, &wrapper.repeat(2), "public_key"),
            ("free", 1, &String::new(), "public_key"),
        ] {
            assert_eq!(ok_or_bad_field_or_reason(&node.export_key_version(name, version, to).await), refused);
        }
        let same = node.export_key_version("free", 1, &wrapper).await.unwrap();
        let good = v1::ExportKeyVersionResponse { version_id: Default::default(), ..same.clone() };
        let truncated =
            |bytes| v1::ExportKeyVersionResponse { wrapped_key: good.wrapped_key.slice(..bytes), ..good.clone() };
        let with_algorithm =
            |algorithm: Algorithm| v1::ExportKeyVersionResponse { algorithm: algorithm as i32, ..good.clone() };
        node.rotate_key("free").await;
        let second = node.export_key_version("free", 2, &wrapper).await.unwrap();
        let mut elsewhere = second.version_id.to_vec();
        elsewhere[0] ^= 1;
        let mixed_up = v1::ExportKeyVersionResponse { version_id: elsewhere.clone().into(), ..same.clone() };
        let unchecked = v1::ExportKeyVersionResponse { version_id: elsewhere[..28].to_vec().into(), ..second };
        for (name, wrapper, exported, expected) in [
            ("moved", "wrapper", &mixed_up, "version_id"),
            ("moved", "wrapper", &unchecked, "ok"),
            ("new", "other", &good, "wrapped_key"),
            ("new", "short", &good, "wrapping_key"),
            ("new", "absent", &good, "wrapping_key"),
            ("new", "wrapper", &truncated(0), "wrapped_key"),
            ("new", "wrapper", &truncated(512), "wrapped_key"),
            ("new", "wrapper", &truncated(515), "wrapped_key"),
            ("new", "wrapper", &with_algorithm(Algorithm::EcSignEd25519), "wrapped_key"),
            ("new", "wrapper", &same, "version_id"),
            ("a", "wrapper", &good, "name"),
            ("new", "wrapper", &good, "ok"),
            ("new", "wrapper", &with_algorithm(Algorithm::HmacSha256), "algorithm"),
            ("new", "wrapper", &good, "ok"),
        ] {
            assert_eq!(node.import_key_outcome(name, wrapper, exported).await, expected, "{name} under {wrapper}");
        }
        assert_eq!(node.encrypt("new", b"").await.version, 1, "the repeated import adds no version");
        assert_eq!(node.encrypt("a", b"").await.version, 1);
    });
}

#[test]
fn refuses_to_create_keys_with_transit_algorithms() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        for algorithm in Algorithm::ALL.iter().filter(|algorithm| algorithm.is_transit()) {
            let name = v1::Algorithm::try_from(*algorithm as i32).unwrap().as_str_name();
            assert_eq!(name, format!("ALGORITHM_{}", algorithm.as_str()));

            let created = call!(
                node.admin,
                KeysClient.create_key(CreateKeyRequest { name: full_key_name("new"), algorithm: *algorithm as i32 })
            );
            assert_eq!(ok_or_bad_field_or_reason(&created), "algorithm");
        }
    });
}
