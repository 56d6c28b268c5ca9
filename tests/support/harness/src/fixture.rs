//! Test fixtures: a cluster that the tests of one file use in turn, and the checks that must pass after each test.

use crate::cluster::ProcessCluster;
use crate::error::{ErrorContext, Result};
use crate::pki::TestCredentials;
use claviger_proto::v1::{
    CreateKeyRequest, DecryptRequest, EncryptRequest, Key, ListDeniedCertificatesRequest, ListKeysRequest,
    ListRolesRequest, Role, SealState,
};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tonic::Code;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("threads for the runtime"));

/// The key for the valid calls that follow each refusal.
pub const TEST_KEY: &str = "tenants/default/keys/witness";

/// Timeout of a test, several times what the longest needs. A test that hangs fails under its own name.
const TEST_TIMEOUT: Duration = Duration::from_secs(900);

/// Runs a test that starts its own cluster.
///
/// # Panics
/// If the test times out.
pub fn block_on_test_with_timeout<T>(test: impl Future<Output = T>) -> T {
    RUNTIME.block_on(async { timeout(TEST_TIMEOUT, test).await.expect("the test timed out") })
}

/// One cluster of three open nodes, started by the first test that asks for it.
pub struct SharedCluster {
    purpose: &'static str,
    cluster: Mutex<Option<ProcessCluster>>,
}

impl SharedCluster {
    /// Creates the fixture. The cluster starts on first use.
    pub const fn new(purpose: &'static str) -> SharedCluster {
        SharedCluster { purpose, cluster: Mutex::const_new(None) }
    }

    /// Runs a test whose calls are all refused. Then asserts that the state is unchanged, and that valid calls succeed
    /// at every node.
    ///
    /// # Panics
    /// If either check fails.
    pub fn run_expecting_no_change(&self, test: impl AsyncFnOnce(&mut ProcessCluster)) {
        self.run_test_exclusively(async |cluster| {
            let before = VisibleState::read(cluster).await.expect("state before");
            test(cluster).await;
            let after = VisibleState::read(cluster).await.expect("state after");
            assert_eq!(before, after, "a refusal changed something");
            check_all_open_nodes_decrypt(cluster).await.expect("the next valid calls");
        });
    }

    /// Runs a test with exclusive use of the cluster.
    ///
    /// # Panics
    /// If the cluster does not start, or the test times out.
    pub fn run_test_exclusively(&self, test: impl AsyncFnOnce(&mut ProcessCluster)) {
        RUNTIME.block_on(async {
            let mut place = self.cluster.lock().await;
            if place.is_none() {
                let cluster = ProcessCluster::start_open(3, self.purpose).await.expect("an open cluster");
                ensure_key(&cluster, TEST_KEY).await.expect("a key for the valid calls");
                *place = Some(cluster);
            }
            timeout(TEST_TIMEOUT, test(place.as_mut().expect("just put there"))).await.expect("the test timed out");
        });
    }
}

/// Everything that callers can change, as an administrator reads it.
#[derive(Debug, PartialEq)]
pub struct VisibleState {
    keys: Vec<Key>,
    roles: Vec<Role>,
    denied: Vec<Vec<u8>>,
    seals: Vec<(u64, SealState)>,
    lineage: Vec<u8>,
}

impl VisibleState {
    /// Reads the state linearizably, through the first node that answers.
    pub async fn read(cluster: &ProcessCluster) -> Result<VisibleState> {
        let status = cluster.status().await?;
        let connection = cluster.connect(status.node, &cluster.administrator).await?;
        let request = ListKeysRequest { parent: "tenants/default".into(), page_size: 256, ..Default::default() };
        let roles = ListRolesRequest { page_size: 256, ..Default::default() };
        let denied = connection.roles().list_denied_certificates(ListDeniedCertificatesRequest {}).await?.into_inner();
        Ok(VisibleState {
            keys: connection.keys().list_keys(request).await.context("list of keys")?.into_inner().keys,
            roles: connection.roles().list_roles(roles).await.context("list of roles")?.into_inner().roles,
            denied: denied.key_hashes.into_iter().map(Into::into).collect(),
            seals: status.nodes.iter().map(|n| (n.node, n.state())).collect(),
            lineage: status.lineage.to_vec(),
        })
    }
}

/// Creates a key, unless it exists.
pub async fn ensure_key(cluster: &ProcessCluster, name: &str) -> Result<()> {
    let connection = cluster.connect(cluster.status().await?.node, &cluster.administrator).await?;
    let made = connection.keys().create_key(CreateKeyRequest { name: name.into(), ..Default::default() }).await;
    match made {
        Err(status) if status.code() != Code::AlreadyExists => Err(status.into()),
        Err(_) | Ok(_) => Ok(()),
    }
}

/// Encrypts through one node as `cluster.service`.
pub async fn encrypt_as_service(cluster: &ProcessCluster, node: u64, key: &str, plaintext: &[u8]) -> Result<Vec<u8>> {
    let connection = cluster.connect(node, &cluster.service).await?;
    let request = EncryptRequest { name: key.into(), plaintext: plaintext.to_vec().into(), ..Default::default() };
    Ok(connection
        .crypto()
        .encrypt(request)
        .await
        .context(format!("encrypt through node {node}"))?
        .into_inner()
        .ciphertext
        .to_vec())
}

/// Decrypts through one node as `who`.
pub async fn decrypt_as(
    cluster: &ProcessCluster,
    node: u64,
    who: &TestCredentials,
    key: &str,
    sealed: &[u8],
) -> Result<Vec<u8>> {
    let connection = cluster.connect(node, who).await?;
    let request = DecryptRequest { name: key.into(), ciphertext: sealed.to_vec().into(), ..Default::default() };
    Ok(connection
        .crypto()
        .decrypt(request)
        .await
        .context(format!("decrypt through node {node}"))?
        .into_inner()
        .plaintext
        .to_vec())
}

/// Checks that every open node decrypts what the first one encrypts.
pub async fn check_all_open_nodes_decrypt(cluster: &ProcessCluster) -> Result<()> {
    let status = cluster.status().await?;
    let open: Vec<u64> = status.nodes.iter().filter(|n| n.state() == SealState::Open).map(|n| n.node).collect();
    let first = *open.first().context("no open node")?;
    let sealed = encrypt_as_service(cluster, first, TEST_KEY, b"still here").await?;
    for node in open {
        let opened = decrypt_as(cluster, node, &cluster.service, TEST_KEY, &sealed).await?;
        (opened == b"still here").then_some(()).context(format!("node {node} decrypted something else"))?;
    }
    Ok(())
}
