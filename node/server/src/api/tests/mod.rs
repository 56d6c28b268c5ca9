//! Tests the API of a node that is a cluster by itself, in memory: real certificates, authorizer, ledger, keys and
//! audit log behind real gRPC messages. Only connections are missing.

mod algorithms;
mod answer_age;
mod audit;
mod batch;
mod batch_sign;
mod chunks;
mod clocks;
mod cluster;
mod credentials;
mod errors;
mod feed;
mod grants;
mod growth;
mod health;
mod jwts;
mod key_lifecycle;
mod key_policy;
mod malformed_requests;
mod objects;
mod origin;
mod pipeline;
mod search;
mod signing_keys;
mod unknown_fields;
mod unreadable_records;
mod workloads;

use crate::InitRequest;
use crate::config::{NodeConfig, UnsealMethod};
use crate::connection::ClientConnection;
use crate::node::Node;
use crate::test_cluster::{TestCluster, TestPerson, run_with_paused_clock};
use claviger_core::audit::AuditRecord;
use claviger_core::policy::{GrantRecord, KeyGrant, KeySelector, UseSet};
use claviger_core::secret::Secret32;
use claviger_env::runtime;
use claviger_proto::v1::{
    self, crypto_client::CryptoClient, keys_client::KeysClient, roles_client::RolesClient, seal_client::SealClient,
};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tonic::service::Routes;
use tonic::{Request, Status};

impl TestPerson {
    /// A request on a connection of this caller.
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(ClientConnection::from_certificate(Some(&self.der)));
        request
    }
}

/// An initialized and open node with the keys `a`, `b` and `secret`. `admin` is its administrator, and `app` may use
/// all keys but `secret`.
struct TestNode {
    node: Arc<Node>,
    admin: TestPerson,
    app: TestPerson,
    /// May decrypt with `a`, and encrypt with `b`.
    mover: TestPerson,
}

impl TestNode {
    async fn start_open_with_keys() -> TestNode {
        TestNode::start_open_with_keys_and_config(|config| config).await
    }

    async fn start_open_with_keys_and_config(adjust: impl FnOnce(NodeConfig) -> NodeConfig) -> TestNode {
        TestNode::start_open_as_sole_node_of(&TestCluster::new_without_running_nodes(&[], false, false), adjust).await
    }

    /// Starts and initializes the node as node 1 of `cluster`.
    async fn start_open_as_sole_node_of(
        cluster: &TestCluster,
        adjust: impl FnOnce(NodeConfig) -> NodeConfig,
    ) -> TestNode {
        let (admin, app, mover) =
            (TestPerson::new("service/admin"), TestPerson::new("service/app"), TestPerson::new("service/mover"));
        let mut single_node_config = NodeConfig {
            unseal: UnsealMethod::Static(Secret32::copy_from(&[2; 32]).unwrap()),
            ..cluster.node_config(1)
        };
        single_node_config.addresses.retain(|node, _| node.0 == 1);
        let node = cluster.start_node_with_config(adjust(single_node_config)).await;
        let grants = vec![
            grant_record(&app, &[("a", true, true), ("b", true, true), ("absent", true, true)]),
            grant_record(&mover, &[("a", false, true), ("b", true, false)]),
        ];
        let administrators = vec![admin.identity.clone()];
        node.init_cluster_without_caller(InitRequest {
            threshold: 0,
            custodians: vec![],
            administrators,
            grants,
            allow_unproven_shares: false,
            approvals: None,
        })
        .await
        .unwrap();
        node.service().seal.subscribe().wait_for(|open| open.then_some(())).await.unwrap();
        let test_node = TestNode { node, admin, app, mover };
        for name in ["a", "b", "secret"] {
            test_node.create_key(name).await;
        }
        test_node
    }

    /// Replaces the rights of `app`.
    async fn replace_app_rights_with_grant(&self, grant: v1::KeyGrant) {
        let kinds = vec![v1::RoleKind::KeyUser.into()];
        let role =
            Some(v1::Role { identity: self.app.identity.to_string(), kinds, keys: vec![grant], ..Default::default() });
        let req = v1::SetRoleRequest { role, ..Default::default() };
        RolesClient::new(self.node.routes()).set_role(self.admin.request(req)).await.unwrap();
    }

    fn crypto_client(&self) -> CryptoClient<Routes> {
        CryptoClient::new(self.node.routes())
    }

    async fn create_key(&self, name: &str) {
        let algorithm = v1::Algorithm::Aes256Gcm.into();
        let req = v1::CreateKeyRequest { name: full_key_name(name), algorithm, ..Default::default() };
        KeysClient::new(self.node.routes()).create_key(self.admin.request(req)).await.unwrap();
    }

    async fn rotate_key(&self, name: &str) {
        let req = v1::RotateKeyRequest { name: full_key_name(name), ..Default::default() };
        KeysClient::new(self.node.routes()).rotate_key(self.admin.request(req)).await.unwrap();
    }

    async fn disable_key(&self, name: &str) {
        let req = v1::DisableKeyRequest { name: full_key_name(name), ..Default::default() };
        KeysClient::new(self.node.routes()).disable_key(self.admin.request(req)).await.unwrap();
    }

    async fn enable_key(&self, name: &str) {
        let req = v1::EnableKeyRequest { name: full_key_name(name), ..Default::default() };
        KeysClient::new(self.node.routes()).enable_key(self.admin.request(req)).await.unwrap();
    }

    async fn seal_node(&self) {
        SealClient::new(self.node.routes()).seal_node(self.admin.request(v1::SealNodeRequest {})).await.unwrap();
    }

    async fn deny_certificate(&self, caller: &TestPerson) {
        let hash = crate::authorizer::parse_leaf_certificate(&caller.der).unwrap().key_hash.0;
        let req = v1::DenyCertificateRequest { key_hash: hash.to_vec().into(), ..Default::default() };
        RolesClient::new(self.node.routes()).deny_certificate(self.admin.request(req)).await.unwrap();
    }

    async fn encrypt(&self, name: &str, plaintext: &'static [u8]) -> v1::EncryptResponse {
        self.crypto_client().encrypt(self.app.request(encrypt_request(name, plaintext))).await.unwrap().into_inner()
    }

    /// The decrypted plaintext, or the error as text.
    async fn decrypt_to_plaintext_or_error_text(
        &self,
        name: &str,
        ciphertext: &[u8],
        context: &[(&str, &str)],
    ) -> String {
        let req = v1::DecryptRequest { context: context_pairs(context), ..decrypt_request(name, ciphertext) };
        match self.crypto_client().decrypt(self.app.request(req)).await {
            Ok(clear) => String::from_utf8(clear.into_inner().plaintext.to_vec()).unwrap(),
            Err(status) => format_status(&status),
        }
    }

    /// The audit records from number `from` on, as text: number of calls, operation, number of keys, outcome.
    fn audit_record_summaries_from(&self, from: u64) -> Vec<String> {
        let key_count =
            |record: &AuditRecord| usize::from(record.resource.is_some()) + usize::from(record.destination.is_some());
        let summarize = |record: &AuditRecord| {
            let operation = record.operation.map_or("", |operation| operation.as_str());
            format!("{} {operation} of {} {}", record.count, key_count(record), record.outcome)
        };
        self.node.audit_records_from(from).iter().map(summarize).collect()
    }
}

fn grant_record(caller: &TestPerson, keys: &[(&str, bool, bool)]) -> GrantRecord {
    let grant = |(key, encrypt, decrypt): &(&str, bool, bool)| KeyGrant {
        tenant: "acme".parse().unwrap(),
        keys: KeySelector::Key(key.parse().unwrap()),
        uses: UseSet::from_encrypt_decrypt(*encrypt, *decrypt),
    };
    GrantRecord { grantee: caller.identity.clone().into(), grants: keys.iter().map(grant).collect() }
}

fn full_key_name(name: &str) -> String {
    format!("tenants/acme/keys/{name}")
}

fn context_pairs(context: &[(&str, &str)]) -> Vec<v1::ContextPair> {
    context.iter().map(|(name, value)| v1::ContextPair { name: (*name).into(), value: (*value).into() }).collect()
}

fn encrypt_request(name: &str, plaintext: &'static [u8]) -> v1::EncryptRequest {
    v1::EncryptRequest { name: full_key_name(name), plaintext: plaintext.into(), ..Default::default() }
}

fn decrypt_request(name: &str, ciphertext: &[u8]) -> v1::DecryptRequest {
    v1::DecryptRequest { name: full_key_name(name), ciphertext: ciphertext.to_vec().into(), ..Default::default() }
}

fn re_encrypt_request(name: &str, ciphertext: &[u8], destination: &str) -> v1::ReEncryptRequest {
    let destination = if destination.is_empty() { String::new() } else { full_key_name(destination) };
    v1::ReEncryptRequest {
        name: full_key_name(name),
        ciphertext: ciphertext.to_vec().into(),
        destination,
        ..Default::default()
    }
}

/// The code and the message of an error.
fn format_status(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// The code and the reason of an item's error.
fn format_item_error(error: &v1::ItemError) -> String {
    assert!(!error.message.is_empty());
    format!("{:?}: {}", tonic::Code::from(error.code), error.reason)
}
