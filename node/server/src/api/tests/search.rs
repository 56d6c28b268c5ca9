//! Searches of the audit log.

use super::*;
use claviger_proto::v1::audit_client::AuditClient;

impl TestNode {
    /// All records that match, from as many answers as needed, and the number of answers.
    async fn search(&self, guest: &Person, search: v1::AuditSearch) -> Result<(Vec<v1::AuditPage>, usize), Status> {
        let (mut records, mut page_token) = (Vec::new(), search.page_token.clone());
        for answers in 1.. {
            let search = Some(v1::AuditSearch { page_token, ..search.clone() });
            let req = v1::TailAuditRequest { search, ..Default::default() };
            let mut answer = AuditClient::new(self.node.routes()).tail_audit(guest.asks(req)).await?.into_inner();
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
    async fn finds(&self, search: v1::AuditSearch) -> Vec<String> {
        let (records, _) = self.search(&self.admin, search).await.unwrap();
        let last = |text: &str| text.rsplit('/').next().unwrap_or_default().to_owned();
        let told = |page: &v1::AuditPage| {
            let about = [last(&page.resource_name), page.destination_name.clone()].join(" ");
            format!("{} {} {} {}", last(&page.caller), page.operation, page.outcome, about.trim())
        };
        records.iter().map(told).collect()
    }

    async fn give(&self, guest: &Person, kinds: &[v1::RoleKind], keys: &[(&str, bool, bool)]) {
        let grant = |(name, encrypt, decrypt): &(&str, bool, bool)| v1::KeyGrant {
            key: key(name),
            encrypt: *encrypt,
            decrypt: *decrypt,
            ..Default::default()
        };
        let identity = guest.identity.to_string();
        let (kinds, keys) = (kinds.iter().map(|kind| (*kind).into()).collect(), keys.iter().map(grant).collect());
        let role = Some(v1::Role { identity, kinds, keys, revision: 0 });
        let req = v1::SetRoleRequest { role, ..Default::default() };
        RolesClient::new(self.node.routes()).set_role(self.admin.asks(req)).await.unwrap();
    }
}

fn about(name: &str, operations: &[&str]) -> v1::AuditSearch {
    let operations = operations.iter().map(|word| (*word).to_owned()).collect();
    v1::AuditSearch { key: key(name), operations, ..Default::default() }
}

#[test]
fn a_search_says_who_used_a_key_and_what_was_refused() {
    simulate(async {
        let test_node = TestNode::found().await;
        let (a, b) = (test_node.encrypt("a", b"one").await.ciphertext, test_node.encrypt("b", b"two").await.ciphertext);
        assert_eq!(test_node.reads("a", &a, &[]).await, "one");
        assert_eq!(test_node.reads("b", &b, &[]).await, "two");
        test_node.crypto().decrypt(test_node.mover.asks(decrypt("b", &b))).await.unwrap_err();
        assert_eq!(test_node.finds(about("a", &["Decrypt"])).await, ["app Decrypt ok a"]);
        assert_eq!(test_node.finds(about("b", &["Decrypt"])).await, ["app Decrypt ok b", "mover Decrypt denied b"]);
        let refused = v1::AuditSearch { refused: true, ..Default::default() };
        assert_eq!(test_node.finds(refused).await, ["mover Decrypt denied b"]);
        let caller = test_node.mover.identity.to_string();
        assert_eq!(test_node.finds(v1::AuditSearch { caller, ..Default::default() }).await, ["mover Decrypt denied b"]);
    });
}

#[test]
fn a_search_says_who_gave_whom_which_right() {
    simulate(async {
        let test_node = TestNode::found().await;
        test_node.give(&test_node.mover, &[v1::RoleKind::Auditor, v1::RoleKind::KeyUser], &[("a", true, true)]).await;
        let req = v1::DeleteRoleRequest { identity: test_node.app.identity.to_string(), ..Default::default() };
        RolesClient::new(test_node.node.routes()).delete_role(test_node.admin.asks(req)).await.unwrap();
        test_node.deny(&test_node.app).await;
        let rights = ["SetRole", "DeleteRole"].map(str::to_owned).to_vec();
        let changes = [
            "admin SetRole ok mover gave auditor",
            "admin SetRole ok mover gave encrypt tenants/acme/keys/a",
            "admin SetRole ok mover took encrypt tenants/acme/keys/b",
            "admin DeleteRole ok app took encrypt,decrypt tenants/acme/keys/a",
            "admin DeleteRole ok app took encrypt,decrypt tenants/acme/keys/b",
            "admin DeleteRole ok app took encrypt,decrypt tenants/acme/keys/absent",
        ];
        assert_eq!(test_node.finds(v1::AuditSearch { operations: rights, ..Default::default() }).await, changes);
        let role = test_node.mover.identity.to_string();
        assert_eq!(test_node.finds(v1::AuditSearch { role, ..Default::default() }).await, changes[..3]);
        assert_eq!(test_node.finds(about("b", &["SetRole", "DeleteRole"])).await, [changes[2], changes[4]]);
        let denied = v1::AuditSearch { operations: vec!["DenyCertificate".into()], ..Default::default() };
        let hash = crate::authorizer::read_leaf(&test_node.app.der).unwrap().key_hash;
        assert_eq!(test_node.finds(denied).await, [format!("admin DenyCertificate ok certificate {hash}")]);
    });
}

#[test]
fn names_that_were_not_used_since_the_opening_are_known_from_the_records() {
    simulate(async {
        let test_node = TestNode::found().await;
        test_node.encrypt("a", b"one").await;
        test_node.give(&test_node.mover, &[v1::RoleKind::Operator], &[]).await;
        let before = test_node.finds(v1::AuditSearch::default()).await;
        test_node.node.service().seal.opened().unwrap().tags.forget();
        let after = test_node.finds(v1::AuditSearch::default()).await;
        assert_eq!(after[..before.len()], before);
        assert!(before.iter().any(|told| told.ends_with("mover gave operator")), "{before:?}");
    });
}

#[test]
fn a_long_log_comes_in_several_answers_and_nothing_is_missing() {
    simulate(async {
        let test_node = TestNode::found().await;
        for _ in 0..2_500 {
            test_node.encrypt("a", b"one").await;
        }
        let (records, answers) = test_node.search(&test_node.admin, about("a", &["Encrypt"])).await.unwrap();
        assert_eq!(records.iter().map(|page| page.count).sum::<u64>(), 2_500);
        assert!(records.is_sorted_by(|one, next| one.number < next.number) && answers >= 2, "{answers}");
    });
}

#[test]
fn refuses_searches_of_programs_and_questions_that_make_no_sense() {
    simulate(async {
        let test_node = TestNode::found().await;
        let refused = async |guest, search| told(&test_node.search(guest, search).await.unwrap_err());
        assert!(refused(&test_node.app, about("a", &[])).await.starts_with("PermissionDenied"));
        let both = v1::AuditSearch { role: test_node.app.identity.to_string(), ..about("a", &[]) };
        for bad in
            [about("a", &["Decryption"]), both, v1::AuditSearch { page_token: vec![7; 9].into(), ..about("a", &[]) }]
        {
            assert!(refused(&test_node.admin, bad).await.starts_with("InvalidArgument"));
        }
        let req = v1::TailAuditRequest { last: 1, search: Some(about("a", &[])), ..Default::default() };
        let both = AuditClient::new(test_node.node.routes()).tail_audit(test_node.admin.asks(req)).await.err().unwrap();
        assert!(told(&both).starts_with("InvalidArgument"), "{both}");
    });
}

#[test]
fn refuses_to_set_a_role_that_has_changed_meanwhile() {
    simulate(async {
        let test_node = TestNode::found().await;
        let identity = test_node.app.identity.to_string();
        let roles = || RolesClient::new(test_node.node.routes());
        let read = roles().get_role(test_node.admin.asks(v1::GetRoleRequest { identity })).await.unwrap().into_inner();
        let role = read.role.unwrap();
        let req = v1::SetRoleRequest { expected_revision: Some(role.revision), role: Some(role), ..Default::default() };
        roles().set_role(test_node.admin.asks(req.clone())).await.unwrap();
        let stale = roles().set_role(test_node.admin.asks(req)).await.unwrap_err();
        assert_eq!(stale.code(), tonic::Code::Aborted, "{stale}");
    });
}

#[test]
fn refuses_to_replace_or_delete_a_role_that_was_not_there_when_it_was_read() {
    simulate(async {
        let test_node = TestNode::found().await;
        let identity = "spiffe://test/claviger/operator/new".to_owned();
        let roles = || RolesClient::new(test_node.node.routes());
        let first = |kind: v1::RoleKind| {
            let role = Some(v1::Role { identity: identity.clone(), kinds: vec![kind.into()], ..Default::default() });
            v1::SetRoleRequest { role, expected_revision: Some(0), ..Default::default() }
        };
        roles().set_role(test_node.admin.asks(first(v1::RoleKind::Auditor))).await.unwrap();
        let stale = roles().set_role(test_node.admin.asks(first(v1::RoleKind::Operator))).await.unwrap_err();
        assert_eq!(stale.code(), tonic::Code::Aborted, "{stale}");
        let req =
            v1::DeleteRoleRequest { identity: identity.clone(), expected_revision: Some(0), ..Default::default() };
        let stale = roles().delete_role(test_node.admin.asks(req)).await.unwrap_err();
        assert_eq!(stale.code(), tonic::Code::Aborted, "{stale}");
    });
}

#[test]
fn a_search_says_what_an_update_has_set() {
    use super::algorithms::{call, days};
    simulate(async {
        let node = TestNode::found().await;
        call!(node.admin, KeysClient.update_key(UpdateKeyRequest { name: key("a"), labels: Some(Default::default()) }))
            .unwrap();
        call!(
            node.admin,
            KeysClient.update_key(UpdateKeyRequest {
                name: key("a"),
                deletion_protected: Some(false),
                rotation_period: days(90)
            })
        )
        .unwrap();
        call!(
            node.admin,
            KeysClient.import_key(ImportKeyRequest { name: key("a"), algorithm: 1, wrapping_key: key("b") })
        )
        .unwrap_err();
        let told = [
            "admin UpdateKey ok a set labels",
            "admin UpdateKey ok a set rotation_period_days 90",
            "admin UpdateKey ok a set deletion_protected false",
            "admin ImportKey bad_request a tenants/acme/keys/b",
        ];
        assert_eq!(node.finds(about("a", &["UpdateKey", "ImportKey"])).await, told);
    });
}
