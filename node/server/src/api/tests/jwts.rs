//! Tests issuers, their key sets, and which JWTs they let in.

use super::credentials::{request_on, seconds};
use super::*;
use crate::{PresentedCredential, Session};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self as lc, EcdsaKeyPair, KeyPair, RsaKeyPair, RsaPublicKeyComponents};
use claviger_core::audit::OutcomeCode;
use claviger_core::credential::CredentialId;
use claviger_core::error::TokenRefused;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::policy::Operation;
use serde_json::{Value, json};

const ISS: &str = "https://issuer.example";

fn base64(bytes: &[u8]) -> String {
    data_encoding::BASE64URL_NOPAD.encode(bytes)
}

fn join_and_sign(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> Vec<u8>) -> String {
    let message = [header, claims].map(|part| base64(part.to_string().as_bytes())).join(".");
    format!("{message}.{}", base64(&sign(message.as_bytes())))
}

/// `object` with the members of `changes`; null removes one.
fn changed(mut object: Value, changes: Value) -> Value {
    let members = object.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    object
}

struct TestKey(&'static str, EcdsaKeyPair);

impl TestKey {
    fn new(id: &'static str) -> TestKey {
        TestKey(id, EcdsaKeyPair::generate(&lc::ECDSA_P256_SHA256_FIXED_SIGNING).unwrap())
    }

    fn jwk(&self) -> Value {
        let (x, y) = self.1.public_key().as_ref()[1..].split_at(32);
        json!({ "kty": "EC", "crv": "P-256", "kid": self.0, "x": base64(x), "y": base64(y) })
    }

    fn sign(&self, header_changes: Value, claims: &Value) -> String {
        let header = changed(json!({ "alg": "ES256", "kid": self.0 }), header_changes);
        join_and_sign(&header, claims, |message| self.1.sign(&SystemRandom::new(), message).unwrap().as_ref().to_vec())
    }
}

impl TestNode {
    fn now_seconds(&self) -> u64 {
        self.node.service().env.clock.now().0 / 1_000
    }

    fn good_claims(&self) -> Value {
        let now = self.now_seconds();
        json!({ "iss": ISS, "aud": ["other", "claviger"], "sub": "shop", "env": "release", "iat": now, "exp": now + 600 })
    }

    /// With `mover` as its refresher. Returns how many keys were skipped.
    async fn set_issuer(&self, name: &str, keys: &[Value]) -> Result<u32, Status> {
        let issuer = v1::Issuer {
            name: name.into(),
            iss: ISS.into(),
            audiences: vec!["claviger".into()],
            refresher: self.mover.identity.to_string(),
            max_age: seconds(3_600),
            ..Default::default()
        };
        let req = v1::SetIssuerRequest {
            issuer: Some(issuer),
            keys: json!({ "keys": keys }).to_string(),
            ..Default::default()
        };
        Ok(self.credentials_client().set_issuer(self.admin.request(req)).await?.into_inner().skipped_keys)
    }

    async fn start_at_level(feature_level: FeatureLevel) -> TestNode {
        TestNode::start_open_with_keys_and_config(|config| NodeConfig { feature_level, ..config }).await
    }

    async fn create_subject(&self) -> Result<(String, String), Status> {
        self.create_subject_with(&[("env", "release")]).await
    }

    async fn create_subject_with(&self, claims: &[(&str, &str)]) -> Result<(String, String), Status> {
        let claims = claims.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
        let subject = v1::Subject { issuer: "prod".into(), value: "shop".into(), claims };
        self.create_credential(v1::CreateCredentialRequest { subject: Some(subject), ..Default::default() }).await
    }

    async fn refresh_keys(&self, caller: &TestPerson, key: &TestKey) -> Result<v1::SetIssuerKeysResponse, Status> {
        self.refresh_set(caller, &[key.jwk()]).await
    }

    async fn refresh_set(&self, caller: &TestPerson, keys: &[Value]) -> Result<v1::SetIssuerKeysResponse, Status> {
        let keys = json!({ "keys": keys }).to_string();
        let req = v1::SetIssuerKeysRequest { name: "prod".into(), keys, ..Default::default() };
        Ok(self.credentials_client().set_issuer_keys(caller.request(req)).await?.into_inner())
    }

    /// The id of the credential that the token stands for.
    async fn credential_of(&self, token: &str) -> Result<String, claviger_core::error::Error> {
        Ok(self.authenticate(token).await?.credential().unwrap().id.to_string())
    }

    fn last_audit_record(&self) -> AuditRecord {
        self.node.audit_records_from(0).pop().unwrap()
    }
}

#[test]
fn jwt_needs_signature_time_audience_subject_and_claims() {
    use TokenRefused::*;
    run_with_paused_clock(async {
        let (node, key) = (TestNode::start_open_with_keys().await, TestKey::new("k"));
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        assert_eq!(node.create_subject().await.unwrap().1, "", "a subject's secret stays in the cluster");
        let now = node.now_seconds();
        for (header, claims, refusal) in [
            (json!({}), json!({}), None),
            (json!({ "jku": "https://elsewhere.example" }), json!({ "aud": "claviger", "exp": now - 30 }), None),
            (json!({}), json!({ "iat": null, "nbf": now + 30 }), None),
            (json!({ "kid": null }), json!({}), Some(UnsupportedJwt)),
            (json!({ "crit": ["x"] }), json!({}), Some(UnsupportedJwt)),
            (json!({}), json!({ "exp": null }), Some(UnsupportedJwt)),
            (json!({}), json!({ "exp": "tomorrow" }), Some(Malformed)),
            (json!({ "alg": "none" }), json!({}), Some(Invalid)),
            (json!({ "alg": "HS256" }), json!({}), Some(Invalid)),
            (json!({ "kid": "other" }), json!({}), Some(Invalid)),
            (json!({}), json!({ "iss": "https://other.example" }), Some(Invalid)),
            (json!({}), json!({ "iss": null }), Some(Invalid)),
            (json!({}), json!({ "exp": now - 61 }), Some(Expired)),
            (json!({}), json!({ "nbf": now + 70 }), Some(NotYetValid)),
            (json!({}), json!({ "iat": now + 70 }), Some(NotYetValid)),
            (json!({}), json!({ "iat": now - 3_600 }), Some(TooOld)),
            (json!({}), json!({ "iat": null, "exp": now + 3_700 }), Some(TooOld)),
            (json!({}), json!({ "aud": ["other"] }), Some(OtherAudience)),
            (json!({}), json!({ "aud": null }), Some(OtherAudience)),
            (json!({}), json!({ "sub": "shop2" }), Some(UnknownSubject)),
            (json!({}), json!({ "env": "test" }), Some(OtherClaims)),
            (json!({}), json!({ "env": ["test", "release"] }), None),
            (json!({}), json!({ "env": ["test", ["release"]] }), Some(OtherClaims)),
            (json!({}), json!({ "sub": ["shop"] }), Some(UnknownSubject)),
        ] {
            let token = key.sign(header.clone(), &changed(node.good_claims(), claims.clone()));
            assert_eq!(node.authenticate(&token).await.err(), refusal.map(Into::into), "{header} {claims}");
        }
        let forged = TestKey::new("k").sign(json!({}), &changed(node.good_claims(), json!({ "exp": 1 })));
        assert_eq!(
            node.authenticate(&forged).await.err(),
            Some(Invalid.into()),
            "a forger learns nothing of the claims"
        );

        let cached = key.sign(json!({}), &node.good_claims());
        assert_eq!(node.encrypt_on(&node.authenticate(&cached).await.unwrap(), "a").await, tonic::Code::Ok);
        runtime::sleep(Duration::from_secs(661)).await;
        assert_eq!(node.authenticate(&cached).await.err(), Some(Expired.into()));
    });
}

#[test]
fn refuses_a_jwt_that_is_joined_from_parts_of_accepted_ones() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let key = TestKey::new("k");
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        node.create_subject().await.unwrap();

        let first = key.sign(json!({}), &node.good_claims());
        let second = key.sign(json!({}), &changed(node.good_claims(), json!({ "jti": "second" })));
        node.authenticate(&first).await.unwrap();
        node.authenticate(&second).await.unwrap();

        let (message, _) = first.rsplit_once('.').unwrap();
        let (_, signature) = second.rsplit_once('.').unwrap();
        let joined = node.authenticate(&format!("{message}.{signature}")).await;
        assert_eq!(joined.err(), Some(TokenRefused::Invalid.into()));

        node.authenticate(&second).await.unwrap();
    });
}

#[test]
fn rsa_key_verifies_only_its_own_algorithm_if_it_names_one() {
    run_with_paused_clock(async {
        let (node, pair) =
            (TestNode::start_open_with_keys().await, RsaKeyPair::generate(aws_lc_rs::rsa::KeySize::Rsa2048).unwrap());
        let public = RsaPublicKeyComponents::<Vec<u8>>::from(pair.public_key());
        let jwk =
            json!({ "kty": "RSA", "kid": "any", "n": base64(&[&[0], &public.n[..]].concat()), "e": base64(&public.e) });
        node.set_issuer("prod", &[jwk.clone(), changed(jwk, json!({ "kid": "rs", "alg": "RS256" }))]).await.unwrap();
        node.create_subject().await.unwrap();
        let (pkcs1, pss): (&dyn lc::RsaEncoding, &dyn lc::RsaEncoding) = (&lc::RSA_PKCS1_SHA256, &lc::RSA_PSS_SHA384);
        for (kid, alg, padding, is_good) in [
            ("any", "RS256", pkcs1, true),
            ("any", "PS384", pss, true),
            ("rs", "RS256", pkcs1, true),
            ("rs", "PS384", pss, false),
        ] {
            let token = join_and_sign(&json!({ "alg": alg, "kid": kid }), &node.good_claims(), |message| {
                let mut signature = vec![0; 256];
                pair.sign(padding, &SystemRandom::new(), message, &mut signature).unwrap();
                signature
            });
            assert_eq!(node.authenticate(&token).await.is_ok(), is_good, "{kid} {alg}");
        }
    });
}

#[test]
fn refuses_key_set_with_a_secret_or_without_a_usable_key() {
    run_with_paused_clock(async {
        let (node, good) = (TestNode::start_open_with_keys().await, TestKey::new("k").jwk());
        let with = |changes| changed(good.clone(), changes);
        let foreign = [with(json!({ "use": "x509-svid", "kid": null })), with(json!({ "crv": "P-521" })), good.clone()];
        assert_eq!(node.set_issuer("prod", &foreign).await.unwrap(), 2);
        for (keys, reason) in [
            (vec![], "has no signing key"),
            (vec![with(json!({ "d": "AA" }))], "private or symmetric"),
            (vec![good.clone(), json!({ "kty": "oct", "k": "AA" })], "private or symmetric"),
            (vec![with(json!({ "kid": null }))], "has no `kid`"),
            (vec![with(json!({ "y": good["x"] }))], "is damaged"),
            (vec![with(json!({ "alg": "RS256" }))], "has an `alg`"),
            (vec![json!({ "kty": "RSA", "kid": "k", "n": base64(&[0xff; 128]), "e": "AQAB" })], "2,048 to 8,192"),
            (vec![with(json!({ "x5c": "A".repeat(65_536) }))], "too long"),
            (vec![with(json!({ "key_ops": ["encrypt"] }))], "`key_ops`"),
        ] {
            let refused = node.set_issuer("prod", &keys).await.unwrap_err();
            assert!(refused.message().contains(reason), "{reason}: {}", refused.message());
        }
        assert!(node.set_issuer("twin", &[good]).await.unwrap_err().message().contains("same `iss`"));
        node.set_issuer("twin", &[TestKey::new("other").jwk()]).await.unwrap();
    });
}

#[test]
fn only_the_refresher_replaces_keys_and_old_jwts_end_with_their_key() {
    run_with_paused_clock(async {
        let (node, old, new) = (TestNode::start_open_with_keys().await, TestKey::new("old"), TestKey::new("new"));
        node.set_issuer("prod", &[old.jwk()]).await.unwrap();
        node.create_subject().await.unwrap();
        let token = old.sign(json!({}), &node.good_claims());
        let connection = node.authenticate(&token).await.unwrap();
        for other in [&node.admin, &node.app] {
            assert_eq!(node.refresh_keys(other, &new).await.unwrap_err().code(), tonic::Code::PermissionDenied);
        }
        assert!(!node.refresh_keys(&node.mover, &old).await.unwrap().changed);
        assert_eq!(node.encrypt_on(&connection, "a").await, tonic::Code::Ok, "an unchanged set ends nothing");
        assert!(node.refresh_keys(&node.mover, &new).await.unwrap().changed);
        assert_eq!(node.encrypt_on(&connection, "a").await, tonic::Code::Unavailable);
        assert_eq!(node.authenticate(&token).await.err(), Some(TokenRefused::Invalid.into()));
        node.authenticate(&new.sign(json!({}), &node.good_claims())).await.unwrap();
        assert!(node.node.metrics_text().contains("claviger_issuer_refresh_timestamp_seconds{issuer=\"prod\"}"));
    });
}

#[test]
fn subject_that_is_created_again_does_not_revive_its_login_tokens() {
    run_with_paused_clock(async {
        let (node, key) = (TestNode::start_open_with_keys().await, TestKey::new("k"));
        assert_eq!(node.create_subject().await.unwrap_err().code(), tonic::Code::FailedPrecondition);
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        let ((id, _), jwt) = (node.create_subject().await.unwrap(), key.sign(json!({}), &node.good_claims()));
        assert_eq!(node.create_subject().await.unwrap_err().code(), tonic::Code::AlreadyExists);
        let login = node.login(&jwt, None).await.token;
        let delete_issuer = async || {
            let req = v1::DeleteIssuerRequest { name: "prod".into(), ..Default::default() };
            node.credentials_client().delete_issuer(node.admin.request(req)).await
        };
        assert!(delete_issuer().await.unwrap_err().message().contains("still has subjects"));
        node.delete_credential(&id).await;
        assert_eq!(node.authenticate(&jwt).await.err(), Some(TokenRefused::UnknownSubject.into()));
        assert_eq!(node.create_subject().await.unwrap().0, id);
        assert_eq!(node.authenticate(&login).await.err(), Some(TokenRefused::Invalid.into()));
        node.authenticate(&jwt).await.unwrap();
        node.delete_credential(&id).await;
        delete_issuer().await.unwrap();
        assert_eq!(node.authenticate(&jwt).await.err(), Some(TokenRefused::Invalid.into()));
    });
}

#[test]
fn issuer_keeps_neither_the_keys_of_a_former_refresher_nor_subjects_of_another_claim() {
    run_with_paused_clock(async {
        let (node, key) = (TestNode::start_open_with_keys().await, TestKey::new("k"));
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        node.create_subject().await.unwrap();
        let listed = node.credentials_client().list_issuers(node.admin.request(Default::default())).await.unwrap();
        let stored = v1::Issuer { key_ids: Vec::new(), ..listed.into_inner().issuers.remove(0) };
        let set_without_keys = async |issuer| {
            let req = v1::SetIssuerRequest { issuer: Some(issuer), ..Default::default() };
            node.credentials_client().set_issuer(node.admin.request(req)).await
        };
        for (issuer, reason) in [
            (v1::Issuer { refresher: String::new(), ..stored.clone() }, "keys too"),
            (v1::Issuer { iss: String::new(), ..stored.clone() }, "keys too"),
            (v1::Issuer { subject_claim: "env".into(), ..stored.clone() }, "subject claim cannot change"),
        ] {
            assert!(set_without_keys(issuer).await.unwrap_err().message().contains(reason), "{reason}");
        }
        set_without_keys(v1::Issuer { max_age: seconds(60), ..stored }).await.unwrap();
        node.authenticate(&key.sign(json!({}), &node.good_claims())).await.unwrap();
    });
}

#[test]
fn unusable_entry_is_named_and_does_not_keep_a_withdrawn_key_alive() {
    run_with_paused_clock(async {
        let (node, old, new) = (TestNode::start_open_with_keys().await, TestKey::new("old"), TestKey::new("new"));
        node.set_issuer("prod", &[old.jwk()]).await.unwrap();
        node.set_issuer("twin", &[TestKey::new("taken").jwk()]).await.unwrap();
        node.create_subject().await.unwrap();
        let odd = |changes| changed(TestKey::new("odd").jwk(), changes);
        let rsa = |bytes| json!({ "kty": "RSA", "kid": "odd", "n": base64(&vec![0xff; bytes]), "e": "AQAB" });
        for (entry, key_id, reason) in [
            (json!(null), "", "not a JSON object"),
            (odd(json!({ "kid": "" })), "", "no `kid`"),
            (odd(json!({ "kid": "new" })), "new", "earlier key"),
            (odd(json!({ "kid": "taken" })), "taken", "another issuer"),
            (odd(json!({ "x": "?" })), "odd", "base64url"),
            (odd(json!({ "x": base64(&[1; 33]) })), "odd", "damaged"),
            (odd(json!({ "key_ops": ["encrypt", "wrapKey"] })), "odd", "`key_ops`"),
            (rsa(128), "odd", "2,048"),
            (changed(rsa(256), json!({ "alg": "RSA-OAEP" })), "odd", "`alg`"),
        ] {
            node.refresh_keys(&node.mover, &old).await.unwrap();
            let answer = node.refresh_set(&node.mover, &[new.jwk(), entry]).await.unwrap();
            let [skipped] = &answer.skipped[..] else { panic!("{reason}: {answer:?}") };
            assert!(
                (skipped.position, &*skipped.key_id) == (2, key_id) && skipped.reason.contains(reason),
                "{skipped:?}"
            );
            assert!(answer.former_key_ids == ["old"] && answer.key_ids == ["new"], "{answer:?}");
            node.authenticate(&new.sign(json!({}), &node.good_claims())).await.unwrap();
            assert!(node.authenticate(&old.sign(json!({}), &node.good_claims())).await.is_err(), "{reason}");
        }
    });
}

#[test]
fn public_key_may_have_empty_private_members() {
    run_with_paused_clock(async {
        let (node, mut jwk) = (TestNode::start_open_with_keys().await, TestKey::new("k").jwk());
        jwk["d"] = Value::Null;
        jwk["k"] = json!("");
        assert_eq!(node.set_issuer("prod", &[jwk]).await.unwrap(), 0);
    });
}

#[test]
fn coordinates_may_lack_or_have_a_leading_zero() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let key = std::iter::repeat_with(|| TestKey::new("k")).find(|key| key.1.public_key().as_ref()[1] == 0).unwrap();
        let (x, y) = key.1.public_key().as_ref()[1..].split_at(32);
        for changes in
            [json!({ "x": base64(&x[1..]) }), json!({ "y": base64(&[&[0], y].concat()), "key_ops": ["verify"] })]
        {
            node.set_issuer("prod", &[changed(key.jwk(), changes)]).await.unwrap();
            assert!(!node.refresh_keys(&node.mover, &key).await.unwrap().changed, "the same point is stored");
        }
    });
}

#[test]
fn issuer_keeps_as_many_keys_as_all_members_can_read() {
    for (level, kept) in [(FeatureLevel::CREDENTIALS, 16), (FeatureLevel::NESTED_CLAIMS, 64)] {
        run_with_paused_clock(async move {
            let (node, key) = (TestNode::start_at_level(level).await, TestKey::new("k").jwk());
            let many: Vec<Value> = (0..65).map(|id| changed(key.clone(), json!({ "kid": id.to_string() }))).collect();
            assert_eq!(node.set_issuer("prod", &many).await.unwrap(), 65 - kept);
            let answer = node.refresh_set(&node.mover, &many).await.unwrap();
            assert_eq!((answer.changed, answer.skipped[0].position), (false, kept + 1));
        });
    }
}

#[test]
fn jwt_gets_the_narrowest_credential_of_its_subject() {
    run_with_paused_clock(async {
        let (node, key) = (TestNode::start_open_with_keys().await, TestKey::new("k"));
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        let create = async |claims: &[(&str, &str)]| node.create_subject_with(claims).await.map(|(id, _)| id);
        let jwt = |claims| key.sign(json!({}), &changed(node.good_claims(), claims));
        let (release, staging) =
            (create(&[("env", "release")]).await.unwrap(), create(&[("env", "staging")]).await.unwrap());
        let (of_staging, nested) = (jwt(json!({ "env": "staging" })), jwt(json!({ "a/b": { "roles": [1, "x"] } })));
        assert_eq!(node.credential_of(&of_staging).await, Ok(staging.clone()));
        assert_eq!(node.credential_of(&nested).await, Ok(release.clone()));
        let narrow = create(&[("env", "release"), ("/a~1b/roles", "x")]).await.unwrap();
        assert_eq!(node.credential_of(&nested).await, Ok(narrow), "although the JWT is cached");
        let both = jwt(json!({ "env": ["staging", "release"] }));
        assert_eq!(node.credential_of(&both).await, Err(TokenRefused::Ambiguous.into()));

        node.delete_credential(&release).await;
        assert_eq!(node.credential_of(&jwt(json!({}))).await, Err(TokenRefused::OtherClaims.into()));
        assert_eq!(node.credential_of(&of_staging).await, Ok(staging), "behind an empty slot");
        assert_eq!(create(&[("env", "staging")]).await.unwrap_err().code(), tonic::Code::AlreadyExists);
        assert!(create(&[("/a~b", "x")]).await.unwrap_err().message().contains("JSON pointer"));
        for number in 2..32 {
            create(&[("env", &number.to_string())]).await.unwrap();
        }
        assert!(create(&[]).await.unwrap_err().message().contains("up to 32"));
    });
}

#[test]
fn below_level_8_a_subject_has_one_credential_with_plain_claims() {
    run_with_paused_clock(async {
        let (node, key) = (TestNode::start_at_level(FeatureLevel::CREDENTIALS).await, TestKey::new("k"));
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        assert_eq!(
            node.create_subject_with(&[("/a/b", "x")]).await.unwrap_err().code(),
            tonic::Code::FailedPrecondition
        );
        node.create_subject().await.unwrap();
        assert_eq!(node.create_subject_with(&[("env", "test")]).await.unwrap_err().code(), tonic::Code::AlreadyExists);
        let listed = key.sign(json!({}), &changed(node.good_claims(), json!({ "env": ["release"] })));
        assert_eq!(node.credential_of(&listed).await, Err(TokenRefused::OtherClaims.into()));
    });
}

#[test]
fn audit_log_names_the_credential_of_a_refused_jwt_only_if_its_signature_is_good() {
    run_with_paused_clock(async {
        let (node, key, forger) = (TestNode::start_open_with_keys().await, TestKey::new("k"), TestKey::new("k"));
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        let id: CredentialId = node.create_subject().await.unwrap().0.parse().unwrap();
        for (key, claims, is_named) in [
            (&key, json!({ "env": "test" }), true),
            (&key, json!({ "exp": 1 }), true),
            (&key, json!({ "aud": "other" }), true),
            (&key, json!({ "sub": "other" }), false),
            (&forger, json!({}), false),
        ] {
            let token = key.sign(json!({}), &changed(node.good_claims(), claims.clone()));
            let session =
                Session::new(node.node.service().clone(), ClientConnection::for_stranger([127, 0, 0, 1].into()));
            session.authenticate(PresentedCredential::Token(token.as_bytes())).await.unwrap_err();
            session.audit_refusal_unless_recorded(Some(Operation::Login), OutcomeCode::Unauthenticated).await;
            let record = node.last_audit_record();
            assert_eq!(
                (record.outcome, record.key_hash),
                (OutcomeCode::Unauthenticated, is_named.then(|| id.key_hash()))
            );
            assert_eq!([record.caller.is_some(), record.destination.is_some()], [is_named; 2], "{claims}");
        }
    });
}

#[test]
fn every_successful_login_keeps_its_request_id() {
    run_with_paused_clock(async {
        let (node, key) = (TestNode::start_open_with_keys().await, TestKey::new("k"));
        node.set_issuer("prod", &[key.jwk()]).await.unwrap();
        node.create_subject().await.unwrap();
        let connection = node.authenticate(&key.sign(json!({}), &node.good_claims())).await.unwrap();
        for _ in 0..1_100 {
            let mut request = request_on(&connection, v1::LoginRequest::default());
            request.metadata_mut().insert(crate::REQUEST_ID_HEADER, "job-7".parse().unwrap());
            node.credentials_client().login(request).await.unwrap();
        }
        let records = node.node.audit_records_from(0);
        let mut logins = records.iter().filter(|record| record.operation == Some(Operation::Login)).peekable();
        assert!(logins.peek().is_some() && logins.all(|record| record.details.request_id.is_some()));
    });
}
