//! Every algorithm with every operation and option, against the table in `docs/keys.md`.

use super::*;
use claviger_core::algorithm::{Algorithm, Purpose};
use tonic_types::StatusExt;

pub(super) const MANUAL: &str = include_str!("../../../../../docs/keys.md");

/// The cells of the table row in `docs/keys.md` whose first cell contains `name`.
pub(super) fn row(word: &str) -> Vec<&'static str> {
    let mut rows = MANUAL
        .lines()
        .filter(|line| line.starts_with("| "))
        .map(|line| line.split('|').skip(1).map(str::trim).collect::<Vec<_>>());
    rows.find(|cells| cells[0].contains(&format!("`{word}`")))
        .unwrap_or_else(|| panic!("docs/keys.md has no row for {word}"))
}

/// "ok" on success. Otherwise the field that the error names or, if it names none, its reason.
pub(super) fn outcome<T>(answer: &Result<T, Status>) -> String {
    let Err(status) = answer else { return "ok".into() };
    let field = status.get_details_bad_request().map(|details| details.field_violations[0].field.clone());
    field.unwrap_or_else(|| status.get_details_error_info().unwrap().reason)
}

pub(super) fn days(count: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds: count * 86_400, nanos: 0 })
}

/// Sends a request with the given fields as the given caller. Other fields have their defaults.
macro_rules! call {
    ($node:ident.$who:ident, $client:ident.$method:ident($request:ident { $($field:ident: $value:expr),* })) => {
        $client::new($node.node.routes())
            .$method($node.$who.asks(v1::$request { $($field: $value,)* ..Default::default() }))
            .await
            .map(tonic::Response::into_inner)
    };
}
pub(super) use call;

impl TestNode {
    /// Starts a node on which `app` may encrypt, decrypt, sign and verify with every key.
    pub(super) async fn with_all_rights() -> TestNode {
        TestNode::with_all_rights_and(|config| config).await
    }

    pub(super) async fn with_all_rights_and(adjust: impl FnOnce(NodeConfig) -> NodeConfig) -> TestNode {
        let node = TestNode::found_with(adjust).await;
        let keys = vec![v1::KeyGrant {
            key: key("*"),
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

    pub(super) async fn make(&self, name: &str, algorithm: Algorithm) {
        let exportable = algorithm.check(Purpose::Unwrap).is_err();
        call!(
            self.admin,
            KeysClient.create_key(CreateKeyRequest {
                name: key(name),
                algorithm: algorithm as i32,
                exportable: exportable
            })
        )
        .unwrap();
    }

    async fn public(&self, name: &str) -> Result<String, Status> {
        call!(self.admin, KeysClient.get_public_key(GetPublicKeyRequest { name: key(name) })).map(|public| public.pem)
    }

    async fn export(&self, name: &str, version: u32, to: &str) -> Result<v1::ExportKeyVersionResponse, Status> {
        call!(
            self.admin,
            KeysClient.export_key_version(ExportKeyVersionRequest {
                name: key(name),
                version: version,
                public_key: to.into()
            })
        )
    }

    async fn import(&self, name: &str, wrapper: &str, from: &v1::ExportKeyVersionResponse) -> String {
        let v1::ExportKeyVersionResponse { wrapped_key, algorithm, version_id, .. } = from.clone();
        let req = v1::ImportKeyRequest {
            name: key(name),
            algorithm,
            wrapping_key: key(wrapper),
            wrapped_key,
            version_id,
            ..Default::default()
        };
        outcome(&KeysClient::new(self.node.routes()).import_key(self.admin.asks(req)).await)
    }

    async fn sign(&self, name: &str, data: Option<Vec<u8>>, digest: Option<Vec<u8>>) -> Result<bytes::Bytes, Status> {
        let req =
            v1::SignRequest { name: key(name), data: data.map(Into::into), digest: digest.map(Into::into), read: None };
        Ok(self.crypto().sign(self.app.asks(req)).await?.into_inner().signature)
    }

    async fn verify(&self, name: &str, data: &'static [u8], signature: &[u8]) -> String {
        outcome(&call!(
            self.app,
            CryptoClient.verify(VerifyRequest {
                name: key(name),
                data: Some(data.into()),
                signature: signature.to_vec().into()
            })
        ))
    }
}

#[test]
fn each_algorithm_does_what_the_manual_says_also_after_a_move_to_another_cluster() {
    simulate(async {
        let (here, there) = (TestNode::with_all_rights().await, TestNode::with_all_rights().await);
        there.make("wrapper", Algorithm::RsaOaep4096Sha256Aes256).await;
        let wrapper = there.public("wrapper").await.unwrap();
        // Both clusters draw the same random numbers, so the first key ids of `source` are already in use in `target`.
        for spare in 0..20 {
            here.create(&format!("spare-{spare}")).await;
        }
        for &algorithm in Algorithm::ALL {
            let name = &algorithm.word().to_lowercase();
            assert_eq!(
                v1::Algorithm::try_from(algorithm as i32).unwrap().as_str_name(),
                format!("ALGORITHM_{}", algorithm.word())
            );
            here.make(name, algorithm).await;
            let sealed = here.crypto().encrypt(here.app.asks(encrypt(name, b"text"))).await;
            let (signed, public) = (here.sign(name, Some(vec![]), None).await, here.public(name).await);
            let opened = here.crypto().decrypt(here.app.asks(decrypt(name, &[]))).await;
            let data_key = call!(here.app, CryptoClient.generate_data_key(GenerateDataKeyRequest { name: key(name) }));
            let file_key =
                call!(here.app, CryptoClient.generate_message_key(GenerateMessageKeyRequest { name: key(name) }));
            let shared = call!(
                here.app,
                CryptoClient.decapsulate(DecapsulateRequest { name: key(name), ciphertext: vec![0; 32].into() })
            );
            for (column, got, if_it_can) in [
                (1, outcome(&sealed), "ok"),
                (1, outcome(&opened), "undecryptable"),
                (2, outcome(&data_key), "ok"),
                (2, outcome(&file_key), "ok"),
                (3, outcome(&signed), "ok"),
                (3, here.verify(name, b"", &[]).await, "bad_signature"),
                (4, outcome(&shared), "ciphertext"),
                (5, outcome(&public), "ok"),
            ] {
                assert_eq!(
                    got,
                    if row(name)[column].is_empty() { "name" } else { if_it_can },
                    "{name}, column {column}"
                );
            }
            let rotates = call!(
                here.admin,
                KeysClient.update_key(UpdateKeyRequest { name: key(name), rotation_period: days(90) })
            );
            assert_eq!(outcome(&rotates), if algorithm == Algorithm::Aes256Gcm { "ok" } else { "rotation_period" });

            let Ok(exported) = here.export(name, 1, &wrapper).await else {
                assert_eq!(algorithm, Algorithm::RsaOaep4096Sha256Aes256);
                continue;
            };
            assert_eq!(there.import(name, "wrapper", &exported).await, "ok", "{name}");
            assert_eq!(there.public(name).await.ok(), public.ok(), "{name}");
            assert_eq!(outcome(&there.export(name, 1, &wrapper).await), "bad_request", "an imported key stays");
            if let Ok(sealed) = sealed {
                assert_eq!(there.reads(name, &sealed.get_ref().ciphertext, &[]).await, "text");
            }
            if let Ok(signature) = signed {
                assert_eq!(
                    [there.verify(name, b"", &signature).await, there.verify(name, b"x", &signature).await],
                    ["ok", "bad_signature"]
                );
                for bytes in [0, 32, 48, 64, 65] {
                    let fits = algorithm.prehash().is_some() && name.ends_with(&format!("sha{}", bytes * 8));
                    assert_eq!(
                        outcome(&here.sign(name, None, Some(vec![1; bytes])).await),
                        if fits { "ok" } else { "digest" },
                        "{name}"
                    );
                }
            }
        }
    });
}

#[test]
fn refuses_contradictory_and_huge_input_by_the_name_of_its_field() {
    simulate(async {
        let node = TestNode::with_all_rights().await;
        node.make("signs", Algorithm::EcSignP256Sha256).await;
        for (data, digest) in [(None, None), (Some(vec![1]), Some(vec![1; 32])), (Some(vec![1; 65_537]), None)] {
            assert_eq!(outcome(&node.sign("signs", data, digest).await), "data");
        }
        assert_eq!(node.verify("signs", b"", &[1; 8_193]).await, "signature");
        let other_right = call!(node.mover, CryptoClient.sign(SignRequest { name: key("b"), data: Some("x".into()) }));
        assert_eq!(outcome(&other_right), "denied", "the right to encrypt is none to sign");

        node.make("rsa", Algorithm::RsaDecryptOaep2048Sha256).await;
        assert_eq!(outcome(&node.crypto().encrypt(node.app.asks(encrypt("rsa", &[1; 191]))).await), "plaintext");
        assert_eq!(
            outcome(&call!(
                node.app,
                CryptoClient.encrypt(EncryptRequest { name: key("rsa"), context: pairs(&[("a", "b")]) })
            )),
            "context"
        );
        assert_eq!(
            outcome(&call!(node.app, CryptoClient.decrypt(DecryptRequest { name: key("a"), version: 1 }))),
            "version"
        );
        let sealed = node.encrypt("rsa", &[1; 190]).await.ciphertext;
        node.rotate("rsa").await;
        let requests = [0, 1, 3].map(|version| v1::DecryptRequest { version, ..decrypt("rsa", &sealed) }).into();
        let results =
            call!(node.app, CryptoClient.batch_decrypt(BatchDecryptRequest { requests: requests })).unwrap().results;
        let told = results.into_iter().map(|result| match result.outcome.unwrap() {
            v1::batch_decrypt_result::Outcome::Response(clear) => clear.plaintext.len().to_string(),
            v1::batch_decrypt_result::Outcome::Error(error) => error.reason,
        });
        assert_eq!(told.collect::<Vec<_>>(), ["undecryptable", "190", "bad_version"]);
    });
}

#[test]
fn refuses_imports_and_exports_that_could_leak_or_overwrite_a_key() {
    simulate(async {
        let node = TestNode::with_all_rights().await;
        for name in ["wrapper", "other"] {
            node.make(name, Algorithm::RsaOaep4096Sha256Aes256).await;
        }
        node.make("short", Algorithm::RsaDecryptOaep2048Sha256).await;
        node.make("free", Algorithm::Aes256Gcm).await;
        let (wrapper, short) = (node.public("wrapper").await.unwrap(), node.public("short").await.unwrap());
        for (name, version, to, refused) in [
            ("a", 1, &wrapper, "bad_request"),
            ("free", 0, &wrapper, "version"),
            ("free", 2, &wrapper, "bad_version"),
            ("free", 1, &short, "public_key"),
            ("free", 1, &wrapper.repeat(2), "public_key"),
            ("free", 1, &String::new(), "public_key"),
        ] {
            assert_eq!(outcome(&node.export(name, version, to).await), refused);
        }
        let same = node.export("free", 1, &wrapper).await.unwrap();
        let good = v1::ExportKeyVersionResponse { version_id: Default::default(), ..same.clone() };
        let cut = |bytes| v1::ExportKeyVersionResponse { wrapped_key: good.wrapped_key.slice(..bytes), ..good.clone() };
        let taken_for =
            |algorithm: Algorithm| v1::ExportKeyVersionResponse { algorithm: algorithm as i32, ..good.clone() };
        node.rotate("free").await;
        let second = node.export("free", 2, &wrapper).await.unwrap();
        let mut elsewhere = second.version_id.to_vec();
        elsewhere[0] ^= 1;
        let mixed_up = v1::ExportKeyVersionResponse { version_id: elsewhere.clone().into(), ..same.clone() };
        let unchecked = v1::ExportKeyVersionResponse { version_id: elsewhere[..28].to_vec().into(), ..second };
        for (name, wrapper, what, told) in [
            ("moved", "wrapper", &mixed_up, "version_id"),
            ("moved", "wrapper", &unchecked, "ok"),
            ("new", "other", &good, "wrapped_key"),
            ("new", "short", &good, "wrapping_key"),
            ("new", "absent", &good, "wrapping_key"),
            ("new", "wrapper", &cut(0), "wrapped_key"),
            ("new", "wrapper", &cut(512), "wrapped_key"),
            ("new", "wrapper", &cut(515), "wrapped_key"),
            ("new", "wrapper", &taken_for(Algorithm::EcSignEd25519), "wrapped_key"),
            ("new", "wrapper", &same, "version_id"),
            ("a", "wrapper", &good, "name"),
            ("new", "wrapper", &good, "ok"),
            ("new", "wrapper", &taken_for(Algorithm::HmacSha256), "algorithm"),
            ("new", "wrapper", &good, "ok"),
        ] {
            assert_eq!(node.import(name, wrapper, what).await, told, "{name} under {wrapper}");
        }
        assert_eq!((node.encrypt("new", b"").await.version, node.encrypt("a", b"").await.version), (2, 1));
    });
}
