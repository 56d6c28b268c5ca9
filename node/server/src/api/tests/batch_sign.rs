//! MACs and signatures in batches.

use super::algorithms::{call, ok_or_bad_field_or_reason};
use super::*;
use claviger_core::algorithm::Algorithm;
use claviger_core::feature_level::FeatureLevel;
use claviger_proto::message;
use claviger_proto::v1::batch_sign_result::Outcome;

fn sign_request(name: &str, version: u32) -> v1::SignVersionRequest {
    v1::SignVersionRequest { name: full_key_name(name), data: Some("text".into()), version, ..Default::default() }
}

fn format_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Response(signed) => format!("version {}", signed.version),
        Outcome::Error(error) => format_item_error(error),
    }
}

impl TestNode {
    async fn sign_batch(&self, requests: Vec<v1::SignVersionRequest>) -> Result<Vec<Outcome>, Status> {
        let request = self.app.request(message!(v1::BatchSignRequest { requests }));
        let response = self.crypto_client().batch_sign(request).await?.into_inner();
        Ok(response.results.into_iter().map(|result| result.outcome.unwrap()).collect())
    }
}

#[test]
fn each_item_is_answered_and_recorded_with_its_version() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        for name in ["mac", "disabled"] {
            node.create_key_with_algorithm(name, Algorithm::HmacSha256).await;
        }
        node.rotate_key("mac").await;
        node.disable_key("disabled").await;

        let requests = vec![
            sign_request("mac", 0),
            sign_request("mac", 1),
            sign_request("mac", 2),
            sign_request("disabled", 0),
            v1::SignVersionRequest { name: "tenants/other/keys/mac".into(), ..sign_request("mac", 0) },
            v1::SignVersionRequest { read: Some(v1::ReadOptions::default()), ..sign_request("mac", 0) },
        ];
        let from = node.node.next_audit_record_number();
        let outcomes = node.sign_batch(requests).await.unwrap();

        assert_eq!(
            outcomes.iter().map(format_outcome).collect::<Vec<_>>(),
            [
                "version 2",
                "version 1",
                "version 2",
                "FailedPrecondition: disabled",
                "PermissionDenied: denied",
                "InvalidArgument: bad_request"
            ]
        );
        assert_eq!(
            node.audit_record_summaries_from(from),
            [
                "2 Sign of 1 ok",
                "1 Sign of 1 ok",
                "1 Sign of 1 disabled",
                "1 Sign of 1 denied",
                "1 Sign of 0 bad_request",
                "1 BatchSign of 0 ok"
            ]
        );
        let records = node.node.audit_records_from(from);
        assert_eq!([records[0].details.key_versions, records[1].details.key_versions], [[2, 0], [1, 0]]);
    });
}

#[test]
fn signatures_of_fast_and_slow_algorithms_verify() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        let keys = [
            ("mac", Algorithm::HmacSha256),
            ("fast", Algorithm::EcSignP256Sha256),
            ("slow", Algorithm::EcSignP384Sha384),
        ];
        for (name, algorithm) in keys {
            node.create_key_with_algorithm(name, algorithm).await;
        }

        let outcomes = node.sign_batch(keys.iter().map(|(name, _)| sign_request(name, 0)).collect()).await.unwrap();
        assert_eq!(outcomes.len(), keys.len());
        for ((key, _), outcome) in keys.into_iter().zip(outcomes) {
            let Outcome::Response(v1::SignResponse { signature, .. }) = outcome else { panic!("{outcome:?}") };
            let v1::SignVersionRequest { name, data, .. } = sign_request(key, 0);
            call!(node.app, CryptoClient.verify(VerifyRequest { name, data, signature })).unwrap();
        }

        let as_jws = v1::SignVersionRequest { format: v1::SignatureFormat::Jws.into(), ..sign_request("fast", 0) };
        let outcomes = node.sign_batch(vec![as_jws]).await.unwrap();
        assert!(matches!(&outcomes[0], Outcome::Response(signed) if signed.signature.len() == 64), "{outcomes:?}");
    });
}

#[test]
fn an_item_needs_the_right_to_sign() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        node.create_key_with_algorithm("mac", Algorithm::HmacSha256).await;
        let grant = v1::KeyGrant { key: full_key_name("*"), encrypt: true, verify: true, ..Default::default() };
        node.replace_app_rights_with_grant(grant).await;

        let outcomes = node.sign_batch(vec![sign_request("mac", 0)]).await.unwrap();
        assert_eq!(format_outcome(&outcomes[0]), "PermissionDenied: denied");
    });
}

#[test]
fn a_batch_outside_the_limits_fails_as_a_whole() {
    run_with_paused_clock(async {
        let node = TestNode::start_with_all_crypto_rights().await;
        let long = v1::SignVersionRequest { data: Some(vec![0; 65_536].into()), ..sign_request("mac", 0) };
        let batches =
            [(vec![], "bad_request"), (vec![sign_request("mac", 0); 101], "too_many"), (vec![long; 49], "too_long")];

        for (requests, reason) in batches {
            assert_eq!(ok_or_bad_field_or_reason(&node.sign_batch(requests).await), reason);
        }
    });
}

#[test]
fn below_level_10_the_call_is_refused_and_its_number_is_not_recorded() {
    run_with_paused_clock(async {
        let at_level_9 = |config| NodeConfig { feature_level: FeatureLevel(9), ..config };
        let node = TestNode::start_with_all_crypto_rights_and_config(at_level_9).await;
        node.create_key_with_algorithm("mac", Algorithm::HmacSha256).await;

        let from = node.node.next_audit_record_number();
        let refusal = node.sign_batch(vec![sign_request("mac", 0)]).await.unwrap_err();
        assert!(refusal.message().contains("finish the upgrade"), "{refusal:?}");

        let mut recorded: Vec<_> = node.node.audit_records_from(from).iter().filter_map(|r| r.operation).collect();
        recorded.dedup();
        assert_eq!(recorded, [claviger_core::policy::Operation::Sign]);
    });
}
