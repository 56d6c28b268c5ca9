//! `ReadAudit`: cursors, followers, and the records of one tenant.

use super::*;
use claviger_proto::v1::audit_client::AuditClient;
use tonic::Streaming;

type Feed = Streaming<v1::ReadAuditResponse>;

impl TestNode {
    async fn open_feed(&self, reader: &TestPerson, req: v1::ReadAuditRequest) -> Result<Feed, Status> {
        Ok(AuditClient::new(self.node.routes()).read_audit(reader.request(req)).await?.into_inner())
    }

    /// A follower that has read the log to its end.
    async fn follow_log(&self, reader: &TestPerson, req: v1::ReadAuditRequest) -> Result<Feed, Status> {
        let mut feed = self.open_feed(reader, v1::ReadAuditRequest { follow: true, last: Some(0), ..req }).await?;
        assert!(feed.message().await?.unwrap().at_end);
        Ok(feed)
    }

    async fn read_log(
        &self,
        reader: &TestPerson,
        req: v1::ReadAuditRequest,
    ) -> Result<Vec<v1::ReadAuditResponse>, Status> {
        let (mut feed, mut batches) = (self.open_feed(reader, req).await?, Vec::new());
        while let Some(batch) = feed.message().await? {
            batches.push(batch);
        }
        Ok(batches)
    }

    async fn grant_in_tenant(&self, grantee: &TestPerson, tenant: &str, keys: &str, right: v1::Right) {
        let grants = vec![v1::Grant { resource: format!("tenants/{tenant}/keys/{keys}"), rights: vec![right.into()] }];
        let req = v1::AddGrantsRequest {
            tenant: tenant.into(),
            grantee: grantee.identity.to_string(),
            grants,
            ..Default::default()
        };
        RolesClient::new(self.node.routes()).add_grants(self.admin.request(req)).await.unwrap();
    }

    async fn new_tenant_administrator(&self, tenant: &str) -> TestPerson {
        let person = TestPerson::new(&format!("operator/{tenant}"));
        self.grant_in_tenant(&person, tenant, "*", v1::Right::Administer).await;
        person
    }
}

fn records_of(batches: &[v1::ReadAuditResponse]) -> Vec<&v1::AuditPage> {
    batches.iter().flat_map(|batch| &batch.records).collect()
}

fn request_for(tenant: &str, operation: &str) -> v1::ReadAuditRequest {
    let filter = v1::AuditSearch { operations: vec![operation.into()], ..Default::default() };
    v1::ReadAuditRequest { tenant: tenant.into(), filter: Some(filter), ..Default::default() }
}

#[test]
fn each_cursor_continues_with_the_next_record() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        for _ in 0..1_500 {
            node.encrypt("a", b"one").await;
        }
        let end = node.node.next_audit_record_number();
        let batches = node.read_log(&node.admin, Default::default()).await.unwrap();
        assert!(records_of(&batches).iter().map(|record| record.number).eq(1..end) && batches.len() > 2);
        for batch in &batches {
            let req = v1::ReadAuditRequest { cursor: batch.cursor.clone(), ..Default::default() };
            let rest = node.read_log(&node.admin, req).await.unwrap();
            assert_eq!(records_of(&rest)[0].number, batch.records.last().map_or(1, |record| record.number + 1));
        }
        for key in ["c", "d", "e"] {
            node.create_key(key).await;
        }
        let last = v1::ReadAuditRequest { last: Some(2), ..request_for("acme", "CreateKey") };
        let last = node.read_log(&node.admin, last).await.unwrap();
        assert!(records_of(&last).iter().map(|record| &record.resource_name).eq(&["d", "e"].map(full_key_name)));
    });
}

#[test]
fn refuses_a_changed_cursor_and_contradicting_requests() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let cursor = node.read_log(&node.admin, Default::default()).await.unwrap().pop().unwrap().cursor;
        let changed = (0..cursor.len()).map(|at| {
            let mut bytes = cursor.to_vec();
            bytes[at] ^= 1;
            v1::ReadAuditRequest { cursor: bytes.into(), ..Default::default() }
        });
        let page_token = Some(v1::AuditSearch { page_token: vec![0; 8].into(), ..Default::default() });
        let others = [
            v1::ReadAuditRequest { cursor: cursor.slice(1..), ..Default::default() },
            v1::ReadAuditRequest { cursor: cursor.clone(), last: Some(1), ..Default::default() },
            v1::ReadAuditRequest { last: Some(1_001), ..Default::default() },
            v1::ReadAuditRequest { filter: page_token, ..Default::default() },
            request_for("tenants/acme", "Encrypt"),
        ];
        for req in changed.chain(others) {
            assert_eq!(node.read_log(&node.admin, req).await.unwrap_err().code(), tonic::Code::InvalidArgument);
        }
    });
}

#[test]
fn idle_follower_writes_no_records_and_a_revoked_one_stops() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let tina = node.new_tenant_administrator("acme").await;
        let mut all = node.follow_log(&node.admin, Default::default()).await.unwrap();
        assert_eq!(all.message().await.unwrap().unwrap().records[0].operation, "ReadAudit");
        let (next, began) = (node.node.next_audit_record_number(), runtime::now());
        for _ in 0..3 {
            assert_eq!(all.message().await.unwrap().unwrap().records, []);
        }
        assert!(runtime::now().since(began) >= Duration::from_secs(30));
        assert_eq!(node.node.next_audit_record_number(), next);

        let mut feed = node.follow_log(&tina, request_for("acme", "Encrypt")).await.unwrap();
        node.encrypt("a", b"one").await;
        assert_eq!(feed.message().await.unwrap().unwrap().records[0].resource_name, full_key_name("a"));
        let req = v1::DeleteRoleRequest { identity: tina.identity.to_string(), ..Default::default() };
        RolesClient::new(node.node.routes()).delete_role(node.admin.request(req)).await.unwrap();
        node.encrypt("a", b"two").await;
        assert_eq!(feed.message().await.unwrap_err().code(), tonic::Code::PermissionDenied);
    });
}

#[test]
fn followers_of_one_caller_are_limited_and_end_with_the_node() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let (follow, mut feeds) = (|| node.follow_log(&node.admin, request_for("", "Sign")), Vec::new());
        for _ in 0..16 {
            feeds.push(follow().await.unwrap());
        }
        assert!(format_status(&follow().await.unwrap_err()).starts_with("ResourceExhausted"));
        feeds.pop();
        let mut feed = follow().await.unwrap();
        node.node.end_streams();
        assert!(feed.message().await.unwrap_err().message().contains("the node is stopping"));
    });
}

#[test]
fn follower_looks_up_unknown_names_once_a_minute() {
    run_with_paused_clock(async {
        let node = TestNode::start_open_with_keys().await;
        let mut feed = node.follow_log(&node.admin, request_for("", "AddGrants")).await.unwrap();
        let mut names = Vec::new();
        for (key, pause) in [("x*", 0), ("y*", 0), ("z*", 60)] {
            runtime::sleep(Duration::from_secs(pause)).await;
            node.grant_in_tenant(&node.app, "acme", key, v1::Right::Reencrypt).await;
            node.node.service().seal.unsealed_keys().unwrap().tags.clear();
            let mut record = None;
            while record.is_none() {
                record = feed.message().await.unwrap().unwrap().records.pop();
            }
            names.extend(record.map(|record| record.destination_name));
        }
        assert_eq!(names, ["gave reencrypt tenants/acme/keys/x*", "", "gave reencrypt tenants/acme/keys/z*"]);
    });
}

#[test]
fn each_tenant_sees_only_its_side_of_a_re_encryption() {
    run_with_paused_clock(async {
        let config = |config| NodeConfig { audit_context: vec!["row".into()], ..config };
        let node = TestNode::start_open_with_keys_and_config(config).await;
        let (acme, shop) = (node.new_tenant_administrator("acme").await, node.new_tenant_administrator("shop").await);
        let (orders, algorithm) = ("tenants/shop/keys/orders".to_owned(), v1::Algorithm::Aes256Gcm.into());
        let create = v1::CreateKeyRequest { name: orders.clone(), algorithm, ..Default::default() };
        KeysClient::new(node.node.routes()).create_key(node.admin.request(create)).await.unwrap();
        node.grant_in_tenant(&node.mover, "shop", "orders", v1::Right::Encrypt).await;
        node.rotate_key("a").await;
        let context = context_pairs(&[("row", "of-acme")]);
        let encrypt = v1::EncryptRequest { context: context.clone(), ..encrypt_request("a", b"one") };
        let ciphertext = node.crypto_client().encrypt(node.app.request(encrypt)).await.unwrap().into_inner().ciphertext;
        let req =
            v1::ReEncryptRequest { destination: orders.clone(), context, ..re_encrypt_request("a", &ciphertext, "") };
        node.crypto_client().re_encrypt(node.mover.request(req)).await.unwrap();

        let summarize = async |reader, tenant| {
            let record = records_of(&node.read_log(reader, request_for(tenant, "ReEncrypt")).await.unwrap())[0].clone();
            let tags = [&record.resource, &record.destination].map(|tag| !tag.is_empty());
            let versions = [record.key_version, record.destination_key_version];
            format!("{} {tags:?} {versions:?} {}", record.tenant, record.context.len())
        };
        assert_eq!(summarize(&node.admin, "").await, "acme [true, true] [2, 1] 1");
        assert_eq!(summarize(&acme, "acme").await, "acme [true, false] [2, 0] 1");
        assert_eq!(summarize(&shop, "shop").await, "shop [false, true] [0, 1] 0");
        let all =
            node.read_log(&shop, v1::ReadAuditRequest { tenant: "shop".into(), ..Default::default() }).await.unwrap();
        let text = format!("{:?}", records_of(&all)).replace("spiffe://acme", "");
        assert!(text.contains("gave encrypt tenants/shop/keys/orders") && !text.contains("acme"), "{text}");

        let by_key = |key| v1::ReadAuditRequest {
            filter: Some(audit_search_for_key(key)),
            tenant: "shop".into(),
            ..Default::default()
        };
        for req in [
            request_for("acme", "Encrypt"),
            request_for("none", "Encrypt"),
            Default::default(),
            by_key("a"),
            by_key("none"),
        ] {
            assert_eq!(node.read_log(&shop, req).await.unwrap_err().code(), tonic::Code::PermissionDenied);
        }
    });
}

fn audit_search_for_key(key: &str) -> v1::AuditSearch {
    v1::AuditSearch { key: full_key_name(key), ..Default::default() }
}
