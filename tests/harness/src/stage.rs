//! Test fixtures: a cluster that the tests of one file use in turn, and the checks that must pass after each test.

use crate::cluster::Cluster;
use crate::error::{About, Result};
use crate::pki::Credentials;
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
pub const WITNESS: &str = "tenants/default/keys/witness";

/// Timeout of a test, several times what the longest needs. A test that hangs fails under its own name.
const ENDS_WITHIN: Duration = Duration::from_secs(900);

/// Runs a test that starts its own cluster.
///
/// # Panics
/// If the test times out.
pub fn alone<T>(test: impl Future<Output = T>) -> T {
    RUNTIME.block_on(async { timeout(ENDS_WITHIN, test).await.expect("the test timed out") })
}

/// One cluster of three open nodes, started by the first test that asks for it.
pub struct Stage {
    purpose: &'static str,
    cluster: Mutex<Option<Cluster>>,
}

impl Stage {
    /// Creates the fixture. The cluster starts on first use.
    pub const fn new(purpose: &'static str) -> Stage {
        Stage { purpose, cluster: Mutex::const_new(None) }
    }

    /// Runs a test whose calls are all refused. Then asserts that the state is unchanged, and that valid calls succeed
    /// at every node.
    ///
    /// # Panics
    /// If either check fails.
    pub fn unharmed(&self, test: impl AsyncFnOnce(&mut Cluster)) {
        self.play(async |cluster| {
            let before = State::read(cluster).await.expect("state before");
            test(cluster).await;
            let after = State::read(cluster).await.expect("state after");
            assert_eq!(before, after, "a refusal changed something");
            valid_calls(cluster).await.expect("the next valid calls");
        });
    }

    /// Runs a test with exclusive use of the cluster.
    ///
    /// # Panics
    /// If the cluster does not start, or the test times out.
    pub fn play(&self, test: impl AsyncFnOnce(&mut Cluster)) {
        RUNTIME.block_on(async {
            let mut place = self.cluster.lock().await;
            if place.is_none() {
                let cluster = Cluster::start_open(3, self.purpose).await.expect("an open cluster");
                create(&cluster, WITNESS).await.expect("a key for the valid calls");
                *place = Some(cluster);
            }
            timeout(ENDS_WITHIN, test(place.as_mut().expect("just put there"))).await.expect("the test timed out");
        });
    }
}

/// Everything that callers can change, as an administrator reads it.
#[derive(Debug, PartialEq)]
pub struct State {
    keys: Vec<Key>,
    roles: Vec<Role>,
    denied: Vec<Vec<u8>>,
    seals: Vec<(u64, SealState)>,
    lineage: Vec<u8>,
}

impl State {
    /// Reads the state linearizably, through the first node that answers.
    pub async fn read(cluster: &Cluster) -> Result<State> {
        let status = cluster.status().await?;
        let line = cluster.line(status.node, &cluster.administrator).await?;
        let ask = ListKeysRequest { parent: "tenants/default".into(), page_size: 256, ..Default::default() };
        let roles = ListRolesRequest { page_size: 256, ..Default::default() };
        let denied = line.roles().list_denied_certificates(ListDeniedCertificatesRequest {}).await?.into_inner();
        Ok(State {
            keys: line.keys().list_keys(ask).await.about("list of keys")?.into_inner().keys,
            roles: line.roles().list_roles(roles).await.about("list of roles")?.into_inner().roles,
            denied: denied.key_hashes.into_iter().map(Into::into).collect(),
            seals: status.nodes.iter().map(|n| (n.node, n.state())).collect(),
            lineage: status.lineage.to_vec(),
        })
    }
}

/// Creates a key, unless it exists.
pub async fn create(cluster: &Cluster, name: &str) -> Result<()> {
    let line = cluster.line(cluster.status().await?.node, &cluster.administrator).await?;
    let made = line.keys().create_key(CreateKeyRequest { name: name.into(), ..Default::default() }).await;
    match made {
        Err(status) if status.code() != Code::AlreadyExists => Err(status.into()),
        Err(_) | Ok(_) => Ok(()),
    }
}

/// Encrypts through one node as `cluster.service`.
pub async fn encrypt(cluster: &Cluster, node: u64, key: &str, plaintext: &[u8]) -> Result<Vec<u8>> {
    let line = cluster.line(node, &cluster.service).await?;
    let ask = EncryptRequest { name: key.into(), plaintext: plaintext.to_vec().into(), ..Default::default() };
    Ok(line.crypto().encrypt(ask).await.about(format!("encrypt through node {node}"))?.into_inner().ciphertext.to_vec())
}

/// Decrypts through one node as `who`.
pub async fn decrypt_as(cluster: &Cluster, node: u64, who: &Credentials, key: &str, sealed: &[u8]) -> Result<Vec<u8>> {
    let line = cluster.line(node, who).await?;
    let ask = DecryptRequest { name: key.into(), ciphertext: sealed.to_vec().into(), ..Default::default() };
    Ok(line.crypto().decrypt(ask).await.about(format!("decrypt through node {node}"))?.into_inner().plaintext.to_vec())
}

/// Checks that every open node decrypts what the first one encrypts.
pub async fn valid_calls(cluster: &Cluster) -> Result<()> {
    let status = cluster.status().await?;
    let open: Vec<u64> = status.nodes.iter().filter(|n| n.state() == SealState::Open).map(|n| n.node).collect();
    let first = *open.first().about("no open node")?;
    let sealed = encrypt(cluster, first, WITNESS, b"still here").await?;
    for node in open {
        let opened = decrypt_as(cluster, node, &cluster.service, WITNESS, &sealed).await?;
        (opened == b"still here").then_some(()).about(format!("node {node} decrypted something else"))?;
    }
    Ok(())
}
