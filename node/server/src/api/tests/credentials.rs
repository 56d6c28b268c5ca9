//! Tests access keys and login tokens, from their creation to their end.

use super::*;
use crate::PresentedCredential;
use claviger_core::error::{Error, TokenRefused, UnavailableReason};
use claviger_proto::v1::credentials_client::CredentialsClient;

pub(super) fn seconds(seconds: i64) -> Option<prost_types::Duration> {
    Some(prost_types::Duration { seconds, nanos: 0 })
}

pub(super) fn request_on<T>(connection: &ClientConnection, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.extensions_mut().insert(connection.clone());
    request
}

impl TestNode {
    pub(super) fn credentials_client(&self) -> CredentialsClient<Routes> {
        CredentialsClient::new(self.node.routes())
    }

    /// For `app`, unless the request names another identity.
    pub(super) async fn create_credential(
        &self,
        mut req: v1::CreateCredentialRequest,
    ) -> Result<(String, String), Status> {
        if req.identity.is_empty() {
            req.identity = self.app.identity.to_string();
        }
        let created = self.credentials_client().create_credential(self.admin.request(req)).await?.into_inner();
        Ok((created.credential.unwrap().id, created.secret))
    }

    /// Returns its id, and the token.
    async fn create_access_key(&self, lifetime: Option<prost_types::Duration>) -> (String, String) {
        let (id, secret) =
            self.create_credential(v1::CreateCredentialRequest { lifetime, ..Default::default() }).await.unwrap();
        let token = format!("claviger_{id}_{secret}");
        (id, token)
    }

    /// Returns the token.
    async fn create_key_with_logins_of(&self, seconds: &str) -> Result<String, Status> {
        let identity = self.app.identity.to_string();
        let mut request = self.admin.request(v1::CreateCredentialRequest { identity, ..Default::default() });
        request.metadata_mut().insert(claviger_proto::headers::LOGIN_LIFETIME, seconds.parse().unwrap());

        let created = self.credentials_client().create_credential(request).await?.into_inner();
        Ok(format!("claviger_{}_{}", created.credential.unwrap().id, created.secret))
    }

    pub(super) async fn delete_credential(&self, id: &str) {
        let req = v1::DeleteCredentialRequest { id: id.into(), ..Default::default() };
        self.credentials_client().delete_credential(self.admin.request(req)).await.unwrap();
    }

    pub(super) async fn authenticate(&self, token: &str) -> Result<ClientConnection, Error> {
        let stranger = ClientConnection::for_stranger([127, 0, 0, 1].into());
        self.node.service().authenticate(&stranger, PresentedCredential::Token(token.as_bytes())).await
    }

    pub(super) async fn encrypt_on(&self, connection: &ClientConnection, key: &str) -> tonic::Code {
        let answer = self.crypto_client().encrypt(request_on(connection, encrypt_request(key, b"x"))).await;
        answer.map_or_else(|status| status.code(), |_| tonic::Code::Ok)
    }

    pub(super) async fn login(&self, token: &str, lifetime: Option<prost_types::Duration>) -> v1::LoginResponse {
        let request = request_on(&self.authenticate(token).await.unwrap(), v1::LoginRequest { lifetime });
        self.credentials_client().login(request).await.unwrap().into_inner()
    }
}

#[test]
fn access_key_has_the_grants_of_its_identity_until_it_is_deleted() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let (id, token) = node.create_access_key(None).await;
        let (connection, login) = (node.authenticate(&token).await.unwrap(), node.login(&token, None).await.token);
        assert_eq!(node.encrypt_on(&connection, "a").await, tonic::Code::Ok);
        assert_eq!(node.encrypt_on(&connection, "secret").await, tonic::Code::PermissionDenied);
        assert_eq!(node.encrypt_on(&node.authenticate(&login).await.unwrap(), "a").await, tonic::Code::Ok);
        assert!(!node.node.service().is_credential_deleted(&connection));
        node.delete_credential(&id).await;
        assert_eq!(
            node.encrypt_on(&connection, "a").await,
            tonic::Code::Unauthenticated,
            "authenticated before the deletion"
        );
        assert!(node.node.service().is_credential_deleted(&connection));
        for token in [token, login] {
            assert_eq!(node.authenticate(&token).await.err(), Some(TokenRefused::Invalid.into()));
        }
    });
}

#[test]
fn bad_tokens_get_their_reason_and_wrong_secrets_only_one() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let ((id, token), (other_id, _)) = (node.create_access_key(None).await, node.create_access_key(None).await);
        let login = node.login(&token, None).await;
        let end = login.expire_time.unwrap().seconds;
        for (bad, reason) in [
            (String::new(), TokenRefused::Missing),
            ("a".repeat(8_193), TokenRefused::TooLong),
            ("hvs.CAESIJ".into(), TokenRefused::Malformed),
            (format!("claviger_{id}_"), TokenRefused::Invalid),
            (format!("{token}A"), TokenRefused::Invalid),
            (token.replace(&id, &other_id), TokenRefused::Invalid),
            (token.replace(&id, "CLAVAAAAAAAAAAAAAAAA"), TokenRefused::Invalid),
            (login.token.replace(&end.to_string(), &(end + 1).to_string()), TokenRefused::Invalid),
        ] {
            assert_eq!(node.authenticate(&bad).await.err(), Some(reason.into()), "{bad}");
        }
        node.seal_node().await;
        assert_eq!(node.authenticate(&token).await.err(), Some(UnavailableReason::Sealed.into()));
    });
}

#[test]
fn login_ends_no_later_than_its_parent_or_its_credential() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let (_, token) = node.create_access_key(seconds(100)).await;
        let credential_end = node.authenticate(&token).await.unwrap().token_expires_at().unwrap();
        assert_eq!(node.login(&token, None).await.expire_time.unwrap().seconds as u64, credential_end.0 / 1_000);
        let parent = node.login(&token, seconds(10)).await;
        assert_eq!(node.login(&parent.token, None).await.expire_time, parent.expire_time);
        runtime::sleep(Duration::from_secs(10)).await;
        assert_eq!(node.authenticate(&parent.token).await.err(), Some(TokenRefused::Expired.into()));
        runtime::sleep(Duration::from_secs(91)).await;
        assert_eq!(node.authenticate(&token).await.err(), Some(TokenRefused::CredentialExpired.into()));
    });
}

#[test]
fn login_lasts_as_long_as_its_access_key_says() {
    const DAYS_32: i64 = 32 * 86_400;

    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        for bad in ["0", "32d", &(DAYS_32 + 1).to_string()] {
            assert_eq!(node.create_key_with_logins_of(bad).await.unwrap_err().code(), tonic::Code::InvalidArgument);
        }

        let token = node.create_key_with_logins_of(&DAYS_32.to_string()).await.unwrap();
        let in_a_minute = node.login(&token, seconds(60)).await.expire_time.unwrap().seconds;
        for asked in [None, seconds(2 * DAYS_32)] {
            let login = node.login(&token, asked).await;
            let lifetime = login.expire_time.unwrap().seconds - (in_a_minute - 60);

            assert!((DAYS_32..DAYS_32 + 5).contains(&lifetime), "{lifetime}");
            assert!(node.authenticate(&login.token).await.is_ok());
        }
    });
}

#[test]
fn token_does_nothing_that_needs_a_certificate() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        for identity in [node.admin.identity.to_string(), TestPerson::new("operator/olga").identity.to_string()] {
            assert!(
                node.create_credential(v1::CreateCredentialRequest { identity, ..Default::default() }).await.is_err()
            );
        }
        let connection = node.authenticate(&node.create_access_key(None).await.1).await.unwrap();
        let status =
            SealClient::new(node.node.routes()).get_seal_status(request_on(&connection, Default::default())).await;
        assert_eq!(status.unwrap_err().code(), tonic::Code::PermissionDenied);
        let with_certificate = node.credentials_client().login(node.app.request(Default::default())).await;
        assert_eq!(with_certificate.unwrap_err().code(), tonic::Code::PermissionDenied);

        let mut roles = RolesClient::new(node.node.routes());
        roles.get_caller(request_on(&connection, Default::default())).await.unwrap();
        let role = v1::Role {
            identity: node.app.identity.to_string(),
            kinds: vec![v1::RoleKind::Auditor.into()],
            ..Default::default()
        };
        roles
            .set_role(node.admin.request(v1::SetRoleRequest { role: Some(role), ..Default::default() }))
            .await
            .unwrap();
        let denied = roles.list_roles(request_on(&connection, Default::default())).await.unwrap_err();
        assert!(denied.message().ends_with("so it needs a certificate"), "{}", denied.message());
    });
}

#[test]
fn repeated_request_gets_the_secret_for_ten_minutes_and_its_id_is_not_logged() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let req = v1::CreateCredentialRequest { request_id: vec![7; 16].into(), ..Default::default() };
        let first = node.create_credential(req.clone()).await.unwrap();
        assert_eq!((first.1.len(), &first), (40, &node.create_credential(req.clone()).await.unwrap()));
        let records = node.node.audit_records_from(1);
        assert!(records.iter().all(|record| record.details.request_id.is_none()), "{records:?}");
        runtime::sleep(Duration::from_secs(601)).await;
        assert!(node.create_credential(req).await.unwrap_err().message().contains("not sent again"));
    });
}

#[test]
fn last_use_is_stored_and_brings_the_expiry_into_the_metrics() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let ((used, token), _unused) =
            (node.create_access_key(None).await, node.create_access_key(seconds(1_000)).await);
        let end = node.authenticate(&token).await.unwrap().token_expires_at().unwrap();
        node.node.service().store_batch_of_credential_uses().await.unwrap();
        let listed = node.credentials_client().list_credentials(node.admin.request(Default::default())).await.unwrap();
        let all = listed.into_inner().credentials;
        assert!(all.len() == 2 && all.iter().all(|one| one.last_use_time.is_some() == (one.id == used)), "{all:?}");
        let line = format!("claviger_credential_expiry_timestamp_seconds {}", end.0 / 1_000);
        assert!(node.node.metrics_text().contains(&line), "{line}");
    });
}
