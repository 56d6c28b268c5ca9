//! Searches of the audit log.

use super::*;
use claviger_proto::v1::audit_client::AuditClient;

impl TestNode {
    /// All records that match, from as many answers as needed, and the number of answers.
    async fn search_audit_log(
        &self,
        caller: &TestPerson,
        search: v1::AuditSearch,
    ) -> Result<(Vec<v1::AuditPage>, usize), Status> {
        let (mut records, mut page_token) = (Vec::new(), search.page_token.clone());
        for answers in 1.. {
            let search = Some(v1::AuditSearch { page_token, ..search.clone() });
            let req = v1::TailAuditRequest { search, ..Default::default() };
            let mut answer = AuditClient::new(self.node.routes()).tail_audit(caller.request(req)).await?.into_inner();
            let mut searched = None;
            while let Some(message) = answer.message().await? {
                assert!(searched.is_none(), "the search progress is the last message");
                records.extend(message.page);
                searched = message.searched;
            }
            let searched = searched.unwrap();
            assert_eq!(searched.node, 1);
            page_token = searched.next_page_token;
            if page_token.is_empty() {
                return Ok((records, answers));
            }
        }
        unreachable!("a log ends")
    }

    /// The records that the administrator finds, as text.
    async fn summarize_audit_search_as_admin(&self, search: v1::AuditSearch) -> Vec<String> {
        let (records, _) = self.search_audit_log(&self.admin, search).await.unwrap();
        let last = |text: &str| text.rsplit('/').next().unwrap_or_default().to_owned();
        let summarize = |record: &v1::AuditPage| {
            let about = [last(&record.resource_name), record.destination_name.clone()].join(" ");
            format!("{} {} {} {}", last(&record.caller), record.operation, record.outcome, about.trim())
        };
        records.iter().map(summarize).collect()
    }

    async fn set_role(&self, caller: &TestPerson, kinds: &[v1::RoleKind], keys: &[(&str, bool, bool)]) {
        let grant = |(name, encrypt, decrypt): &(&str, bool, bool)| v1::KeyGrant {
            key: full_key_name(name),
            encrypt: *encrypt,
            decrypt: *decrypt,
            ..Default::default()
        };
        let identity = caller.identity.to_string();
        let (kinds, keys) = (kinds.iter().map(|kind| (*kind).into()).collect(), keys.iter().map(grant).collect());
        let role = Some(v1::Role { identity, kinds, keys, revision: 0 });
        let req = v1::SetRoleRequest { role, ..Default::default() };
        RolesClient::new(self.node.routes()).set_role(self.admin.request(req)).await.unwrap();
    }
}

fn audit_search_request_for_key(name: &str, operations: &[&str]) -> v1::AuditSearch {
    let operations = operations.iter().map(|operation| (*operation).to_owned()).collect();
    v1::AuditSearch { key: full_key_name(name), operations, ..Default::default() }
}

#[test]
fn a_search_for_signatures_finds_a_denied_batch() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let item = v1::SignVersionRequest { name: full_key_name("a"), data: Some("x".into()), ..Default::default() };
        let batch = claviger_proto::message!(v1::BatchSignRequest { requests: vec![item] });
        test_node.crypto_client().batch_sign(test_node.admin.request(batch)).await.unwrap_err();

        let found = test_node.summarize_audit_search_as_admin(audit_search_request_for_key("a", &["Sign"])).await;
        assert_eq!(found, ["admin BatchSign denied a"]);
    });
}

#[test]
fn a_search_says_who_used_a_key_and_what_was_refused() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let (a, b) = (test_node.encrypt("a", b"one").await.ciphertext, test_node.encrypt("b", b"two").await.ciphertext);
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("a", &a, &[]).await, "one");
        assert_eq!(test_node.decrypt_to_plaintext_or_error_text("b", &b, &[]).await, "two");
        test_node.crypto_client().decrypt(test_node.mover.request(decrypt_request("b", &b))).await.unwrap_err();
        assert_eq!(
            test_node.summarize_audit_search_as_admin(audit_search_request_for_key("a", &["Decrypt"])).await,
            ["app Decrypt ok a"]
        );
        assert_eq!(
            test_node.summarize_audit_search_as_admin(audit_search_request_for_key("b", &["Decrypt"])).await,
            ["app Decrypt ok b", "mover Decrypt denied b"]
        );
        let refused = v1::AuditSearch { refused: true, ..Default::default() };
        assert_eq!(test_node.summarize_audit_search_as_admin(refused).await, ["mover Decrypt denied b"]);
        let caller = test_node.mover.identity.to_string();
        assert_eq!(
            test_node.summarize_audit_search_as_admin(v1::AuditSearch { caller, ..Default::default() }).await,
            ["mover Decrypt denied b"]
        );
    });
}

#[test]
fn a_search_says_who_gave_whom_which_right() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        test_node
            .set_role(&test_node.mover, &[v1::RoleKind::Auditor, v1::RoleKind::KeyUser], &[("a", true, true)])
            .await;
        let req = v1::DeleteRoleRequest { identity: test_node.app.identity.to_string(), ..Default::default() };
        RolesClient::new(test_node.node.routes()).delete_role(test_node.admin.request(req)).await.unwrap();
        test_node.deny_certificate(&test_node.app).await;
        let rights = ["SetRole", "DeleteRole"].map(str::to_owned).to_vec();
        let changes = [
            "admin SetRole ok mover gave auditor",
            "admin SetRole ok mover gave encrypt tenants/acme/keys/a",
            "admin SetRole ok mover took encrypt tenants/acme/keys/b",
            "admin DeleteRole ok app took encrypt,decrypt tenants/acme/keys/a",
            "admin DeleteRole ok app took encrypt,decrypt tenants/acme/keys/b",
            "admin DeleteRole ok app took encrypt,decrypt tenants/acme/keys/absent",
        ];
        assert_eq!(
            test_node
                .summarize_audit_search_as_admin(v1::AuditSearch { operations: rights, ..Default::default() })
                .await,
            changes
        );
        let role = test_node.mover.identity.to_string();
        assert_eq!(
            test_node.summarize_audit_search_as_admin(v1::AuditSearch { role, ..Default::default() }).await,
            changes[..3]
        );
        assert_eq!(
            test_node
                .summarize_audit_search_as_admin(audit_search_request_for_key("b", &["SetRole", "DeleteRole"]))
                .await,
            [changes[2], changes[4]]
        );
        let denied = v1::AuditSearch { operations: vec!["DenyCertificate".into()], ..Default::default() };
        let hash = crate::authorizer::parse_leaf_certificate(&test_node.app.der).unwrap().key_hash;
        assert_eq!(
            test_node.summarize_audit_search_as_admin(denied).await,
            [format!("admin DenyCertificate ok certificate {hash}")]
        );
    });
}

#[test]
fn search_resolves_uncached_names_from_stored_records() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        test_node.encrypt("a", b"one").await;
        test_node.set_role(&test_node.mover, &[v1::RoleKind::Operator], &[]).await;
        let before = test_node.summarize_audit_search_as_admin(v1::AuditSearch::default()).await;
        test_node.node.service().seal.unsealed_keys().unwrap().tags.clear();
        let after = test_node.summarize_audit_search_as_admin(v1::AuditSearch::default()).await;
        assert_eq!(after[..before.len()], before);
        assert!(before.iter().any(|summary| summary.ends_with("mover gave operator")), "{before:?}");
    });
}

#[test]
fn a_long_log_comes_in_several_answers_and_nothing_is_missing() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        for _ in 0..2_500 {
            test_node.encrypt("a", b"one").await;
        }
        let (records, answers) = test_node
            .search_audit_log(&test_node.admin, audit_search_request_for_key("a", &["Encrypt"]))
            .await
            .unwrap();
        assert_eq!(records.iter().map(|record| record.count).sum::<u64>(), 2_500);
        assert!(records.is_sorted_by(|one, next| one.number < next.number) && answers >= 2, "{answers}");
    });
}

#[test]
fn a_search_merges_records_only_if_the_header_allows_it() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        for _ in 0..3 {
            test_node.encrypt("a", b"one").await;
        }
        let first_count = async |search, period: &str| {
            let mut request = test_node.admin.request(v1::TailAuditRequest { search, ..Default::default() });
            request.metadata_mut().insert("claviger-merge-seconds", period.parse().unwrap());
            let mut answer = AuditClient::new(test_node.node.routes()).tail_audit(request).await?.into_inner();
            Ok::<_, Status>(answer.message().await?.unwrap().page.unwrap().count)
        };
        let search = audit_search_request_for_key("a", &["Encrypt"]);
        assert_eq!(first_count(Some(search.clone()), "3600000000").await.unwrap(), 3);
        assert_eq!(test_node.search_audit_log(&test_node.admin, search.clone()).await.unwrap().0.len(), 3);
        for (search, period) in [(Some(search.clone()), "0"), (Some(search), "1h"), (None, "60")] {
            let refusal = format_status(&first_count(search, period).await.unwrap_err());
            assert!(refusal.starts_with("InvalidArgument") && refusal.contains("claviger-merge-seconds"), "{refusal}");
        }
    });
}

#[test]
fn refuses_searches_by_key_users_and_invalid_searches() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let refused =
            async |caller, search| format_status(&test_node.search_audit_log(caller, search).await.unwrap_err());
        assert!(refused(&test_node.app, audit_search_request_for_key("a", &[])).await.starts_with("PermissionDenied"));
        let both =
            v1::AuditSearch { role: test_node.app.identity.to_string(), ..audit_search_request_for_key("a", &[]) };
        for bad in [
            audit_search_request_for_key("a", &["Decryption"]),
            both,
            v1::AuditSearch { page_token: vec![7; 9].into(), ..audit_search_request_for_key("a", &[]) },
        ] {
            assert!(refused(&test_node.admin, bad).await.starts_with("InvalidArgument"));
        }
        let req = v1::TailAuditRequest {
            last: 1,
            search: Some(audit_search_request_for_key("a", &[])),
            ..Default::default()
        };
        let both =
            AuditClient::new(test_node.node.routes()).tail_audit(test_node.admin.request(req)).await.err().unwrap();
        assert!(format_status(&both).starts_with("InvalidArgument"), "{both}");
    });
}

#[test]
fn refuses_to_set_a_role_that_has_changed_meanwhile() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let identity = test_node.app.identity.to_string();
        let roles = || RolesClient::new(test_node.node.routes());
        let read =
            roles().get_role(test_node.admin.request(v1::GetRoleRequest { identity })).await.unwrap().into_inner();
        let role = read.role.unwrap();
        let req = v1::SetRoleRequest { expected_revision: Some(role.revision), role: Some(role), ..Default::default() };
        roles().set_role(test_node.admin.request(req.clone())).await.unwrap();
        let stale = roles().set_role(test_node.admin.request(req)).await.unwrap_err();
        assert_eq!(stale.code(), tonic::Code::Aborted, "{stale}");
    });
}

#[test]
fn refuses_to_replace_or_delete_role_created_since_it_was_read() {
    run_with_paused_clock(async {
        let test_node = TestNode::start_open_with_keys().await;
        let identity = "spiffe://test/claviger/operator/new".to_owned();
        let roles = || RolesClient::new(test_node.node.routes());
        let first = |kind: v1::RoleKind| {
            let role = Some(v1::Role { identity: identity.clone(), kinds: vec![kind.into()], ..Default::default() });
            v1::SetRoleRequest { role, expected_revision: Some(0), ..Default::default() }
        };
        roles().set_role(test_node.admin.request(first(v1::RoleKind::Auditor))).await.unwrap();
        let stale = roles().set_role(test_node.admin.request(first(v1::RoleKind::Operator))).await.unwrap_err();
        assert_eq!(stale.code(), tonic::Code::Aborted, "{stale}");
        let req =
            v1::DeleteRoleRequest { identity: identity.clone(), expected_revision: Some(0), ..Default::default() };
        let stale = roles().delete_role(test_node.admin.request(req)).await.unwrap_err();
        assert_eq!(stale.code(), tonic::Code::Aborted, "{stale}");
    });
}

#[test]
fn a_search_says_what_an_update_has_set() {
    use super::algorithms::{call, proto_duration_of_days};
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        call!(
            node.admin,
            KeysClient.update_key(UpdateKeyRequest { name: full_key_name("a"), labels: Some(Default::default()) })
        )
        .unwrap();
        call!(
            node.admin,
            KeysClient.update_key(UpdateKeyRequest {
                name: full_key_name("a"),
                deletion_protected: Some(false),
                rotation_period: proto_duration_of_days(90)
            })
        )
        .unwrap();
        call!(
            node.admin,
            KeysClient.import_key(ImportKeyRequest {
                name: full_key_name("a"),
                algorithm: 1,
                wrapping_key: full_key_name("b")
            })
        )
        .unwrap_err();
        let expected = [
            "admin UpdateKey ok a set labels",
            "admin UpdateKey ok a set rotation_period_days 90",
            "admin UpdateKey ok a set deletion_protected false",
            "admin ImportKey bad_request a tenants/acme/keys/b",
        ];
        assert_eq!(
            node.summarize_audit_search_as_admin(audit_search_request_for_key("a", &["UpdateKey", "ImportKey"])).await,
            expected
        );
    });
}
