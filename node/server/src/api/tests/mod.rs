//! Tests the API of a node that is a cluster by itself, in memory: real certificates, authorizer, ledger, keys and
//! audit log behind real gRPC messages. Only connections are missing.

mod algorithms;
mod audit;
mod batch;
mod chunks;
mod clocks;
mod cluster;
mod errors;
mod growth;
mod health;
mod key_lifecycle;
mod objects;
mod pipeline;
mod search;
mod signing_keys;
mod unreadable;

use super::Connection;
use crate::InitRequest;
use crate::node::{Node, NodeConfig, Unseal};
use crate::test_cluster::{Person, TestCluster, simulate};
use claviger_core::audit::AuditRecord;
use claviger_core::policy::UseSet;
use claviger_core::policy::{GrantRecord, KeyGrant};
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

impl Person {
    /// A request on a connection of this caller.
    fn asks<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.extensions_mut().insert(Connection::of(Some(&self.der)));
        request
    }
}

/// An initialized and open node with the keys `a`, `b` and `secret`. `admin` is its administrator, and `app` may use
/// all keys but `secret`.
struct TestNode {
    node: Arc<Node>,
    admin: Person,
    app: Person,
    /// May decrypt with `a`, and encrypt with `b`.
    mover: Person,
}

impl TestNode {
    async fn found() -> TestNode {
        TestNode::found_with(|config| config).await
    }

    async fn found_with(adjust: impl FnOnce(NodeConfig) -> NodeConfig) -> TestNode {
        TestNode::found_in(&TestCluster::stopped(&[], false, false), adjust).await
    }

    /// Starts and initializes the node as node 1 of `cluster`.
    async fn found_in(cluster: &TestCluster, adjust: impl FnOnce(NodeConfig) -> NodeConfig) -> TestNode {
        let (admin, app, mover) =
            (Person::new("service/admin"), Person::new("service/app"), Person::new("service/mover"));
        let mut alone =
            NodeConfig { unseal: Unseal::Static(Secret32::copy_from(&[2; 32]).unwrap()), ..cluster.config(1) };
        alone.addresses.retain(|node, _| node.0 == 1);
        let node = cluster.start_with(adjust(alone)).await;
        let grants = vec![
            grants(&app, &[("a", true, true), ("b", true, true), ("absent", true, true)]),
            grants(&mover, &[("a", false, true), ("b", true, false)]),
        ];
        let administrators = vec![admin.identity.clone()];
        node.init(InitRequest {
            threshold: 0,
            custodians: vec![],
            administrators,
            grants,
            unproven: false,
            approvals: None,
        })
        .await
        .unwrap();
        node.service().seal.follow().until(|open| open.then_some(())).await.unwrap();
        let test_node = TestNode { node, admin, app, mover };
        for name in ["a", "b", "secret"] {
            test_node.create(name).await;
        }
        test_node
    }

    /// Replaces the rights of `app`.
    async fn grant(&self, grant: v1::KeyGrant) {
        let kinds = vec![v1::RoleKind::KeyUser.into()];
        let role =
            Some(v1::Role { identity: self.app.identity.to_string(), kinds, keys: vec![grant], ..Default::default() });
        let req = v1::SetRoleRequest { role, ..Default::default() };
        RolesClient::new(self.node.routes()).set_role(self.admin.asks(req)).await.unwrap();
    }

    fn crypto(&self) -> CryptoClient<Routes> {
        CryptoClient::new(self.node.routes())
    }

    async fn create(&self, name: &str) {
        let algorithm = v1::Algorithm::Aes256Gcm.into();
        let req = v1::CreateKeyRequest { name: key(name), algorithm, ..Default::default() };
        KeysClient::new(self.node.routes()).create_key(self.admin.asks(req)).await.unwrap();
    }

    async fn rotate(&self, name: &str) {
        let req = v1::RotateKeyRequest { name: key(name), ..Default::default() };
        KeysClient::new(self.node.routes()).rotate_key(self.admin.asks(req)).await.unwrap();
    }

    async fn disable(&self, name: &str) {
        let req = v1::DisableKeyRequest { name: key(name), ..Default::default() };
        KeysClient::new(self.node.routes()).disable_key(self.admin.asks(req)).await.unwrap();
    }

    async fn enable(&self, name: &str) {
        let req = v1::EnableKeyRequest { name: key(name), ..Default::default() };
        KeysClient::new(self.node.routes()).enable_key(self.admin.asks(req)).await.unwrap();
    }

    async fn seal(&self) {
        SealClient::new(self.node.routes()).seal_node(self.admin.asks(v1::SealNodeRequest {})).await.unwrap();
    }

    async fn deny(&self, guest: &Person) {
        let hash = crate::authorizer::read_leaf(&guest.der).unwrap().key_hash.0;
        let req = v1::DenyCertificateRequest { key_hash: hash.to_vec().into(), ..Default::default() };
        RolesClient::new(self.node.routes()).deny_certificate(self.admin.asks(req)).await.unwrap();
    }

    async fn encrypt(&self, name: &str, plaintext: &'static [u8]) -> v1::EncryptResponse {
        self.crypto().encrypt(self.app.asks(encrypt(name, plaintext))).await.unwrap().into_inner()
    }

    /// The decrypted plaintext, or the error as text.
    async fn reads(&self, name: &str, ciphertext: &[u8], context: &[(&str, &str)]) -> String {
        let req = v1::DecryptRequest { context: pairs(context), ..decrypt(name, ciphertext) };
        match self.crypto().decrypt(self.app.asks(req)).await {
            Ok(clear) => String::from_utf8(clear.into_inner().plaintext.to_vec()).unwrap(),
            Err(status) => told(&status),
        }
    }

    /// The audit records from number `from` on, as text: number of calls, operation, number of keys, outcome.
    fn pages(&self, from: u64) -> Vec<String> {
        let keys = |page: &AuditRecord| usize::from(page.resource.is_some()) + usize::from(page.destination.is_some());
        let told = |page: &AuditRecord| {
            let operation = page.operation.map_or("", |operation| operation.word());
            format!("{} {operation} of {} {}", page.count, keys(page), page.outcome)
        };
        self.node.audit_records_from(from).iter().map(told).collect()
    }
}

fn grants(guest: &Person, keys: &[(&str, bool, bool)]) -> GrantRecord {
    let grant = |(key, encrypt, decrypt): &(&str, bool, bool)| KeyGrant {
        tenant: "acme".parse().unwrap(),
        key: Some(key.parse().unwrap()),
        uses: UseSet::ciphers(*encrypt, *decrypt),
    };
    GrantRecord { identity: guest.identity.clone(), grants: keys.iter().map(grant).collect() }
}

fn key(name: &str) -> String {
    format!("tenants/acme/keys/{name}")
}

fn pairs(context: &[(&str, &str)]) -> Vec<v1::ContextPair> {
    context.iter().map(|(name, value)| v1::ContextPair { name: (*name).into(), value: (*value).into() }).collect()
}

fn encrypt(name: &str, plaintext: &'static [u8]) -> v1::EncryptRequest {
    v1::EncryptRequest { name: key(name), plaintext: plaintext.into(), ..Default::default() }
}

fn decrypt(name: &str, ciphertext: &[u8]) -> v1::DecryptRequest {
    v1::DecryptRequest { name: key(name), ciphertext: ciphertext.to_vec().into(), ..Default::default() }
}

fn re_encrypt(name: &str, ciphertext: &[u8], destination: &str) -> v1::ReEncryptRequest {
    let destination = if destination.is_empty() { String::new() } else { key(destination) };
    v1::ReEncryptRequest { name: key(name), ciphertext: ciphertext.to_vec().into(), destination, ..Default::default() }
}

/// The code and the message of an error.
fn told(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// The code and the reason of an item's error.
fn item_told(error: &v1::ItemError) -> String {
    assert!(!error.message.is_empty());
    format!("{:?}: {}", tonic::Code::from(error.code), error.reason)
}
