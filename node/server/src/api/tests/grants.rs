//! Tests the calls on grants, `reencrypt`, and what the calls on roles show of the new rights.

use super::*;
use v1::Right;

impl TestNode {
    async fn add_grant(&self, to: &TestPerson, key: &str, right: Right) -> Result<v1::AddGrantsResponse, Status> {
        let grants = vec![v1::Grant { resource: full_key_name(key), rights: vec![right.into()] }];
        let request_id =
            claviger_core::crypto::sha256(&[&to.der, key.as_bytes(), &[right as u8]]).0[..16].to_vec().into();
        let req = v1::AddGrantsRequest { tenant: "acme".into(), grantee: to.identity.to_string(), grants, request_id };
        Ok(RolesClient::new(self.node.routes()).add_grants(self.admin.request(req)).await?.into_inner())
    }
}

#[test]
fn reencrypt_keeps_key_and_context_and_reveals_no_plaintext() {
    run_with_paused_clock(async {
        let (node, rewrap) = (TestNode::start_open_with_keys().await, TestPerson::new("service/rewrap"));
        node.add_grant(&rewrap, "*", Right::Reencrypt).await.unwrap();
        // With `encrypt` too, it still must not move the data to a key that an accomplice reads.
        node.add_grant(&rewrap, "*", Right::Encrypt).await.unwrap();
        let old = node.encrypt("a", b"secret").await.ciphertext;
        node.rotate_key("a").await;
        let new = node.crypto_client().re_encrypt(rewrap.request(re_encrypt_request("a", &old, ""))).await.unwrap();
        assert_eq!(new.get_ref().version, 2);
        assert_eq!(node.decrypt_to_plaintext_or_error_text("a", &new.get_ref().ciphertext, &[]).await, "secret");
        let new_context = Some(v1::EncryptionContext { pairs: context_pairs(&[("owner", "other")]) });
        for req in [
            re_encrypt_request("a", &old, "b"),
            v1::ReEncryptRequest { new_context, ..re_encrypt_request("a", &old, "") },
        ] {
            let denied = node.crypto_client().re_encrypt(rewrap.request(req)).await.unwrap_err();
            assert_eq!(denied.code(), tonic::Code::PermissionDenied);
        }
        let denied = node.crypto_client().decrypt(rewrap.request(decrypt_request("a", &old))).await.unwrap_err();
        assert_eq!(denied.code(), tonic::Code::PermissionDenied);
    });
}

#[test]
fn grantee_with_only_new_rights_is_absent_from_roles_but_sees_itself() {
    run_with_paused_clock(async {
        let (node, tina) = (TestNode::start_open_with_keys().await, TestPerson::new("operator/tina"));
        let added = node.add_grant(&tina, "*", Right::Administer).await.unwrap();
        assert_eq!(node.add_grant(&tina, "*", Right::Administer).await.unwrap(), added, "a repeated request");
        let (mut roles, identity) = (RolesClient::new(node.node.routes()), tina.identity.to_string());
        let absent = roles.get_role(node.admin.request(v1::GetRoleRequest { identity: identity.clone() })).await;
        assert_eq!(absent.unwrap_err().code(), tonic::Code::NotFound);
        let role = Some(v1::Role { identity, kinds: vec![v1::RoleKind::Auditor.into()], ..Default::default() });
        let req = v1::SetRoleRequest { role, expected_revision: Some(0), ..Default::default() };
        roles.set_role(node.admin.request(req)).await.unwrap();
        let own = roles.get_caller(tina.request(v1::GetCallerRequest {})).await.unwrap().into_inner();
        assert_eq!((own.kinds, &own.grantees[0].grants), (vec![v1::RoleKind::Auditor.into()], &added.grants));
        let denied = node.crypto_client().encrypt(tina.request(encrypt_request("a", b""))).await.unwrap_err();
        assert!(denied.message().ends_with("an administrator cannot use keys"), "{}", denied.message());
    });
}

#[test]
fn bad_grant_is_refused_with_its_field_and_rule() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        for (key, right, wanted) in [
            ("a*b", Right::Encrypt, "grants.resource: not a valid name"),
            ("a", Right::Administer, "applies only to a whole tenant"),
            (
                "a",
                Right::Unspecified,
                "a grant has a right that this node does not know; correct it, or upgrade the nodes",
            ),
            ("*", Right::ExportObjects, "objects/*"),
        ] {
            let refused = node.add_grant(&node.app, key, right).await.unwrap_err();
            assert!(refused.message().contains(wanted), "{}", refused.message());
        }
    });
}
