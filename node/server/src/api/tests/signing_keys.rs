//! Signing with older versions, next versions, key sets, and the rotation of signing keys by schedule.

use super::algorithms::{call, ok_or_bad_field_or_reason};
use super::*;
use claviger_core::algorithm::Algorithm;
use claviger_core::feature_level::FeatureLevel;

impl TestNode {
    /// Signs with `version` and verifies the signature. Returns the version that signed, or the reason of the error.
    async fn sign_and_verify_with_version(&self, version: u32) -> String {
        let data = Some(bytes::Bytes::from_static(b"text"));
        let signed = call!(
            self.app,
            CryptoClient.sign_version(SignVersionRequest { name: full_key_name("k"), data: data.clone(), version })
        );
        let Ok(v1::SignResponse { signature, version, .. }) = signed else { return ok_or_bad_field_or_reason(&signed) };
        call!(self.app, CryptoClient.verify(VerifyRequest { name: full_key_name("k"), data, signature, version }))
            .unwrap();
        version.to_string()
    }

    async fn prepare_key_version_outcome(&self, name: &str) -> String {
        ok_or_bad_field_or_reason(&call!(
            self.admin,
            KeysClient.prepare_key_version(PrepareKeyVersionRequest { name: full_key_name(name) })
        ))
    }

    /// The primary version, and the versions in the key set.
    async fn primary_and_key_set_versions(&self) -> (u32, Vec<u32>) {
        let set = call!(self.app, KeysClient.get_public_key_set(GetPublicKeySetRequest { name: full_key_name("k") }))
            .unwrap();
        let numbers =
            set.jwks.split("/keys/k/versions/").skip(1).map(|rest| rest.split('"').next().unwrap().parse().unwrap());
        (set.primary_version, numbers.collect())
    }

    async fn disable_version(&self, version: u32) {
        call!(
            self.admin,
            KeysClient.disable_key_version(DisableKeyVersionRequest { name: full_key_name("k"), version })
        )
        .unwrap();
    }

    async fn set_rotation_period_outcome(&self, seconds: u64) -> String {
        let period = Duration::from_secs(seconds).try_into().ok();
        ok_or_bad_field_or_reason(&call!(
            self.admin,
            KeysClient.update_key(UpdateKeyRequest { name: full_key_name("k"), rotation_period: period })
        ))
    }
}

#[test]
fn every_enabled_version_from_the_lowest_to_the_primary_signs() {
    for algorithm in [Algorithm::EcSignP256Sha256, Algorithm::HmacSha256] {
        run_with_paused_clock(async {
            let node = TestNode::start_with_all_crypto_rights().await;
            node.create_key_with_algorithm("k", algorithm).await;
            for _ in 0..3 {
                node.rotate_key("k").await;
            }
            assert_eq!(node.sign_and_verify_with_version(1).await, "1");
            node.disable_version(3).await;
            call!(
                node.admin,
                KeysClient.update_key(UpdateKeyRequest { name: full_key_name("k"), min_decrypt_version: Some(2) })
            )
            .unwrap();
            for (version, expected) in
                [(0, "4"), (1, "below_minimum"), (2, "2"), (3, "disabled"), (4, "4"), (5, "bad_version")]
            {
                assert_eq!(node.sign_and_verify_with_version(version).await, expected, "version {version}");
            }
        });
    }
}

#[test]
fn a_next_version_is_published_one_rotation_before_it_signs() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        node.create_key_with_algorithm("k", Algorithm::EcSignEd25519).await;
        assert_eq!(
            [node.prepare_key_version_outcome("k").await, node.prepare_key_version_outcome("k").await],
            ["ok", "ok"]
        );
        assert_eq!(node.primary_and_key_set_versions().await, (1, vec![2, 1]));
        assert_eq!(
            [node.sign_and_verify_with_version(0).await, node.sign_and_verify_with_version(2).await],
            ["1", "bad_request"]
        );
        node.rotate_key("k").await;
        assert_eq!(
            (node.primary_and_key_set_versions().await, node.sign_and_verify_with_version(0).await),
            ((2, vec![3, 2, 1]), "2".into())
        );
        node.disable_version(3).await;
        node.rotate_key("k").await;
        assert_eq!(
            node.primary_and_key_set_versions().await,
            (2, vec![4, 2, 1]),
            "a disabled next version is only replaced"
        );
        for _ in 0..20 {
            node.rotate_key("k").await;
        }
        assert_eq!(node.primary_and_key_set_versions().await, (23, (9..=24).rev().collect()));
    });
}

#[test]
fn only_a_signing_key_with_a_next_version_is_rotated_by_schedule() {
    for algorithm in [Algorithm::EcSignP256Sha256, Algorithm::RsaSignPss2048Sha256] {
        run_with_paused_clock(async {
            let node = TestNode::start_with_all_crypto_rights_and_config(|config| NodeConfig {
                period_min: Duration::from_secs(10),
                ..config
            })
            .await;
            node.create_key_with_algorithm("k", algorithm).await;
            assert_eq!(node.set_rotation_period_outcome(60).await, "rotation_period");
            // The period counts from the next version, however old the primary one is.
            runtime::sleep(Duration::from_secs(100)).await;
            assert_eq!(
                [node.prepare_key_version_outcome("k").await, node.set_rotation_period_outcome(60).await],
                ["ok", "ok"]
            );
            runtime::sleep(Duration::from_secs(55)).await;
            assert_eq!(node.primary_and_key_set_versions().await, (1, vec![2, 1]));
            runtime::sleep(Duration::from_secs(20)).await;
            assert_eq!(node.primary_and_key_set_versions().await, (2, vec![3, 2, 1]));
        });
    }
}

#[test]
fn refuses_a_next_version_for_other_keys_and_below_feature_level_7() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        for (name, algorithm) in
            [("aes", Algorithm::Aes256Gcm), ("mac", Algorithm::HmacSha256), ("kem", Algorithm::MlKem768)]
        {
            node.create_key_with_algorithm(name, algorithm).await;
            assert_eq!(node.prepare_key_version_outcome(name).await, "name", "{name}");
        }
    });
    run_with_paused_clock(async {
        let node =
            TestNode::start_open_with_keys_and_config(|config| NodeConfig { feature_level: FeatureLevel(6), ..config })
                .await;
        // Simulated seconds, in which the level rises to 6.
        runtime::sleep(Duration::from_secs(10)).await;
        node.create_key_with_algorithm("k", Algorithm::EcSignEd25519).await;
        assert_eq!(
            [node.prepare_key_version_outcome("k").await, node.sign_and_verify_with_version(1).await],
            ["bad_request"; 2]
        );
        let mut recorded = node.node.audit_records_from(0).into_iter().filter_map(|record| record.operation);
        assert!(recorded.all(|operation| operation.feature_level() <= FeatureLevel(6)));
    });
}
