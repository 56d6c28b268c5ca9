//! A cluster of three nodes with disks in memory, an administrator and three custodians, for the tests of this crate.

use crate::config::{NodeConfig, UnsealMethod};
use crate::hsm::NodeHsm;
use crate::node::Node;
use crate::unsealer::{InitRequest, RetireMemberRequest, SealStatus, ShareOffer};
use age::x25519;
use claviger_core::cluster::member_list::{CustodianKeys, MemberRole};
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::custody::ceremony::{PossessionProof, PresenceProof};
use claviger_core::custody::consent::Consent;
use claviger_core::custody::key_transport::seal_share_to_ceremony_key;
use claviger_core::custody::share::{Share, ShareFile};
use claviger_core::decide::{ApproveRequestRequest, MemberRoleRequest};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Identity, NodeId, RequestId};
use claviger_core::policy::Operation;
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_core::secret::Secret32;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use claviger_env::disk::BoxFuture;
use claviger_env::fakes::{CounterEntropy, SoftHsm};
use claviger_env::memory_disk::MemoryDisk;
use claviger_env::network::{
    Frame, FrameKind, Network, PeerCallFailed, PeerCertificate, PeerListener, PeerResponse, PortState,
};
use claviger_env::runtime::{self, NodeContext};
use claviger_ledger::{LedgerEnv, LedgerTimings};
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, SanType};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

pub(crate) const TEST_TIMEOUT: Duration = Duration::from_secs(60);
/// All custodians sign with the same key: no test needs to tell them apart by it.
const CUSTODIANS_KEY: u64 = 200;

/// For tests that let many minutes pass. With the default timings, they spend most of their CPU time on heartbeats.
pub(crate) fn slow_heartbeats() -> LedgerTimings {
    LedgerTimings { heartbeat_ms: 1_000, election_min_ms: 3_000, election_max_ms: 6_000, ..LedgerTimings::default() }
}

/// A person with a certificate, and the key that their share is encrypted to.
pub(crate) struct TestPerson {
    pub(crate) identity: Identity,
    pub(crate) der: Vec<u8>,
    age: x25519::Identity,
}

/// A certificate with a new key, in DER.
pub(crate) fn new_certificate(uri: &str) -> Vec<u8> {
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.subject_alt_names = vec![SanType::URI(uri.try_into().unwrap())];
    params.self_signed(&KeyPair::generate_for(&PKCS_ED25519).unwrap()).unwrap().der().to_vec()
}

impl TestPerson {
    pub(crate) fn new(name: &str) -> TestPerson {
        let uri = format!("spiffe://test/claviger/{name}");
        #[expect(deprecated, reason = "custodians' files have X25519 keys")]
        let (identity, age) = (uri.parse().unwrap(), x25519::Identity::generate());
        TestPerson { identity, der: new_certificate(&uri), age }
    }

    pub(crate) fn custodian_keys(&self) -> CustodianKeys {
        let (identity, recipient) = (self.identity.clone(), self.age.to_public().to_string());
        CustodianKeys::with_signed_duties(identity, recipient, &deterministic_signing_key(CUSTODIANS_KEY))
    }

    /// A custodian's consent to something with this digest.
    pub(crate) fn sign_consent(&self, matter: &Digest, share: &Share) -> Consent {
        Consent::sign(matter, share, &self.identity, |message| {
            sign(&deterministic_signing_key(CUSTODIANS_KEY), message)
        })
    }

    pub(crate) fn decrypt_share_file(&self, file: &str) -> Share {
        let file: ShareFile = file.parse().unwrap();
        file.parse_and_verify_share(&age::decrypt(&self.age, file.armor.as_bytes()).unwrap()).unwrap()
    }
}

pub(crate) fn deterministic_signing_key(n: u64) -> SigningKey {
    SigningKey::from_seed(Secret32::copy_from(&[n as u8; 32]).unwrap())
}

/// A node's listener, and the runtime that it runs in.
type PeerEndpoint = (Arc<dyn PeerListener>, Arc<NodeContext>);

/// The simulated network: which nodes are reachable, which are cut off, and which only receive discovery messages.
#[derive(Default)]
pub(crate) struct TestNetwork {
    listening: Mutex<BTreeMap<u64, PeerEndpoint>>,
    cut_off: Mutex<BTreeSet<u64>>,
    pub(crate) discovery_only: Mutex<BTreeSet<u64>>,
    /// Nodes that speak TLS, also while they are cut off.
    pub(crate) handshakes: Mutex<BTreeSet<u64>>,
}

struct NodeNetwork(Arc<TestNetwork>, u64);

impl Network for NodeNetwork {
    fn call(&self, to: &str, frame: Frame, _: Duration) -> BoxFuture<'static, Result<PeerResponse, PeerCallFailed>> {
        let to: u64 = to.parse().unwrap();
        let among = |set: &Mutex<BTreeSet<u64>>| [self.1, to].iter().any(|node| set.lock().contains(node));
        let lost = among(&self.0.cut_off) || (among(&self.0.discovery_only) && frame.kind != FrameKind::Discovery);
        let there = self.0.listening.lock().get(&to).cloned().filter(|_| !lost);
        let certificate =
            |n: u64| PeerCertificate { key: deterministic_signing_key(n).public_key(), claimed_id: NodeId(n) };
        let from = self.1;
        Box::pin(async move {
            runtime::sleep(Duration::from_millis(1)).await;
            let (listener, context) = there.ok_or(PeerCallFailed::Unreachable)?;
            // With that node's own clock.
            let response = context.spawn(async move { listener.handle(certificate(from), frame).await });
            let body = response.await.map_err(|_| PeerCallFailed::Unreachable)?;
            Ok(PeerResponse { from: certificate(to), body: body.map_err(PeerCallFailed::Refused)? })
        })
    }

    fn probe(&self, to: &str, _: Duration) -> BoxFuture<'static, PortState> {
        let speaks = self.0.handshakes.lock().contains(&to.parse().unwrap());
        Box::pin(std::future::ready(if speaks { PortState::Tls } else { PortState::NoListener }))
    }
}

/// Shared by all starts of a node, because the clock of a runtime begins at zero with each.
struct TestClock(tokio::time::Instant);

impl Clock for TestClock {
    fn now(&self) -> UnixMs {
        UnixMs(1_750_000_000_000 + self.boottime().as_millis() as u64)
    }
    fn boottime(&self) -> Duration {
        self.0.elapsed()
    }
}

/// A running node, and the runtime that ends with it.
type RunningTestNode = (Arc<Node>, Arc<NodeContext>);

/// A cluster of three nodes. Two of its three custodians open it.
pub(crate) struct TestCluster {
    pub(crate) network_state: Arc<TestNetwork>,
    pub(crate) envs: BTreeMap<u64, LedgerEnv>,
    pub(crate) running: Mutex<BTreeMap<u64, RunningTestNode>>,
    pub(crate) admin: TestPerson,
    pub(crate) custodians: Vec<TestPerson>,
    pub(crate) shares: Vec<Share>,
    pub(crate) hsms: BTreeMap<u64, Arc<SoftHsm>>,
    /// True if nodes seal themselves when their HSM does not answer.
    pub(crate) hsm_needed: bool,
    /// True if nodes open each other.
    pub(crate) by_peers: bool,
    /// The feature level that nodes report to support, if it is not that of this release.
    pub(crate) feature_levels: Mutex<BTreeMap<u64, FeatureLevel>>,
    pub(crate) timings: LedgerTimings,
}

impl TestCluster {
    pub(crate) async fn start_initialized_and_sealed() -> TestCluster {
        TestCluster::start_initialized_with_options(&[], false, false).await
    }

    pub(crate) async fn start_initialized_with_peer_unseal(by_peers: bool) -> TestCluster {
        TestCluster::start_initialized_with_options(&[], false, by_peers).await
    }

    pub(crate) async fn start_initialized_with_slow_heartbeats(by_peers: bool) -> TestCluster {
        let cluster = TestCluster::new_without_running_nodes(&[], false, by_peers);
        let cluster = TestCluster { timings: slow_heartbeats(), ..cluster };
        for n in 1..=3 {
            cluster.start_node(n).await;
        }
        TestCluster::initialize(cluster).await
    }

    /// `hsms`: the nodes that have one.
    pub(crate) async fn start_initialized_with_options(hsms: &[u64], hsm_needed: bool, by_peers: bool) -> TestCluster {
        TestCluster::initialize(TestCluster::start_uninitialized(hsms, hsm_needed, by_peers).await).await
    }

    /// The three nodes must run.
    pub(crate) async fn initialize(mut cluster: TestCluster) -> TestCluster {
        let outcome = cluster.node(1).init_cluster_without_caller(cluster.init_request()).await.unwrap();
        cluster.shares = cluster
            .custodians
            .iter()
            .zip(&outcome.shares)
            .map(|(who, (_, file))| who.decrypt_share_file(file))
            .collect();
        for n in 1..=3 {
            cluster.node(n).ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        }
        cluster
    }

    /// The nodes run, but are not initialized.
    pub(crate) async fn start_uninitialized(hsms: &[u64], hsm_needed: bool, by_peers: bool) -> TestCluster {
        let cluster = TestCluster::new_without_running_nodes(hsms, hsm_needed, by_peers);
        for n in 1..=3 {
            cluster.start_node(n).await;
        }
        cluster
    }

    /// No node runs yet.
    pub(crate) fn new_without_running_nodes(hsms: &[u64], hsm_needed: bool, by_peers: bool) -> TestCluster {
        let hsms = hsms.iter().map(|n| (*n, SoftHsm::new(CounterEntropy(AtomicU64::new(n << 48))))).collect();
        let network_state = Arc::new(TestNetwork::default());
        let since = tokio::time::Instant::now();
        let env = |n: u64| LedgerEnv {
            disk: Arc::new(MemoryDisk::default()),
            network: Arc::new(NodeNetwork(network_state.clone(), n)),
            clock: Arc::new(TestClock(since)),
            entropy: Arc::new(CounterEntropy(AtomicU64::new(n << 32))),
        };
        let envs = (1..=3).map(|n| (n, env(n))).collect();
        let custodians: Vec<_> = (1..=3).map(|n| TestPerson::new(&format!("custodian/c{n}"))).collect();
        let admin = TestPerson::new("operator/admin");
        let (running, shares) = (Mutex::default(), Vec::new());
        TestCluster {
            network_state,
            envs,
            running,
            admin,
            custodians,
            shares,
            hsms,
            hsm_needed,
            by_peers,
            feature_levels: Mutex::default(),
            timings: LedgerTimings::default(),
        }
    }

    pub(crate) fn init_request(&self) -> InitRequest {
        let administrators = vec![self.admin.identity.clone()];
        let custodians = self.custodians.iter().map(TestPerson::custodian_keys).collect();
        let (grants, approvals) = (vec![], None);
        InitRequest { threshold: 2, custodians, administrators, grants, allow_unproven_shares: true, approvals }
    }

    /// Adds a host with an empty disk. No node runs on it yet. It knows the addresses of the three nodes.
    pub(crate) fn add_empty_host_without_node(&mut self, n: u64) {
        let env = LedgerEnv {
            disk: Arc::new(MemoryDisk::default()),
            network: Arc::new(NodeNetwork(self.network_state.clone(), n)),
            clock: self.envs[&1].clock.clone(),
            entropy: Arc::new(CounterEntropy(AtomicU64::new(n << 32))),
        };
        self.envs.insert(n, env);
    }

    pub(crate) async fn start_node(&self, n: u64) -> Arc<Node> {
        self.start_node_with_config(self.node_config(n)).await
    }

    pub(crate) fn node_config(&self, n: u64) -> NodeConfig {
        NodeConfig {
            node: NodeId(n),
            cluster: "test".parse().unwrap(),
            region: "here".parse().unwrap(),
            location: None,
            is_witness: false,
            addresses: (1..=3).map(|n| (NodeId(n), n.to_string())).collect(),
            identity: deterministic_signing_key(n),
            founders: vec![self.admin.identity.clone()],
            unseal: UnsealMethod::Custodians,
            by_peers: self.by_peers,
            hsm: self.hsms.get(&n).map(|hsm| NodeHsm {
                hsm: hsm.clone(),
                required: self.hsm_needed,
                extra_wait: Duration::ZERO,
            }),
            timings: self.timings,
            strict_audit: false,
            audit_retention: Default::default(),
            audit_summary_limits: crate::SUMMARY_LIMITS,
            audit_context: Vec::new(),
            allow_stale_ms: 0,
            reflection: false,
            version: "test",
            commit: "unknown",
            process_id: 1,
            request_wait: Duration::from_secs(5),
            leader_wait: NodeConfig::LEADER_WAIT,
            feature_level: self.feature_levels.lock().get(&n).copied().unwrap_or(FeatureLevel::SUPPORTED),
            feature_level_max: None,
            period_min: NodeConfig::PERIOD_MIN,
            ticket: None,
        }
    }

    pub(crate) async fn start_node_with_config(&self, config: NodeConfig) -> Arc<Node> {
        let n = config.node.0;
        let context = NodeContext::new(n, n, 0, Duration::ZERO);
        let node = context.spawn(Node::start(self.envs[&n].clone(), config)).await.unwrap().unwrap();
        let node = Arc::new(node);
        self.network_state.listening.lock().insert(n, (node.peer_listener(), context.clone()));
        self.running.lock().insert(n, (node.clone(), context));
        node
    }

    pub(crate) fn node(&self, n: u64) -> Arc<Node> {
        self.running.lock()[&n].0.clone()
    }

    /// An operator seals only this node.
    pub(crate) async fn seal_node_manually(&self, n: u64) -> Arc<Node> {
        let node = self.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&self.admin.der), Operation::SealNode);
        node.unsealer().seal_node(&ctx, ()).await.unwrap();
        node
    }

    /// Retires a node through node 1.
    pub(crate) async fn demote_and_retire_node(&self, n: u64) {
        let (node, out) = (self.node(1), NodeId(n));
        let ctx = |operation| node.service().begin_request_for_certificate(Some(&self.admin.der), operation);
        let req = MemberRoleRequest::for_one_node(out, MemberRole::Learner, None);
        node.membership().set_member_role(&ctx(Operation::SetMemberRole), req, None).await.unwrap();
        // Until Raft's membership has followed.
        let until = runtime::now() + 10 * TEST_TIMEOUT;
        let req = || RetireMemberRequest { node: out, idempotency_key: None };
        while let Err(error) = node.unsealer().retire_member(&ctx(Operation::RetireMember), req()).await {
            assert!(
                error == UnavailableReason::MembersChanging.into() && until.remaining() > Duration::ZERO,
                "{error:?}"
            );
            runtime::sleep(TEST_TIMEOUT).await;
        }
    }

    /// Waits until the ledger has the heads of all audit logs, on every node.
    pub(crate) async fn wait_for_audit_heads(&self) {
        for n in 1..=3 {
            let ledger = self.node(n).ledger().clone();
            let has = |of| ledger.view().record(&RecordKey::from_number(Table::AuditHead, of)).is_some();
            ledger.subscribe_to_applied_position().wait_for(|_| (1..=3).all(has).then_some(())).await.unwrap();
        }
    }

    /// The seal status of a node.
    pub(crate) async fn seal_status(&self, n: u64) -> SealStatus {
        let node = self.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&self.admin.der), Operation::GetSealStatus);
        node.unsealer().get_seal_status(&ctx, ()).await.unwrap()
    }

    /// A custodian approves the pending call with this id.
    pub(crate) async fn approve_request(&self, who: &TestPerson, number: &RequestId) {
        let node = self.node(1);
        let ctx = |operation| node.service().begin_request_for_certificate(Some(&who.der), operation);
        let pending = node.service().list_approvals(&ctx(Operation::ListApprovals), None).await.unwrap().pending;
        let found = pending.entries.into_iter().find(|(one, _)| one.pending.approval_id() == *number).unwrap().0;
        let signature = sign(&deterministic_signing_key(CUSTODIANS_KEY), &found.pending.signed_bytes());
        let req = ApproveRequestRequest { id: *number, signature };
        node.service().approve_request(&ctx(Operation::ApproveRequest), req).await.unwrap();
    }

    pub(crate) fn kill_node(&self, n: u64) {
        self.network_state.listening.lock().remove(&n);
        let (_, context) = self.running.lock().remove(&n).unwrap();
        context.kill();
    }

    pub(crate) fn set_cut_off_nodes(&self, nodes: &[u64]) {
        *self.network_state.cut_off.lock() = nodes.iter().copied().collect();
    }

    pub(crate) fn build_share_offer(&self, node: &Node, custodian: usize) -> ShareOffer {
        self.build_share_offer_with_stay_flag(node, custodian, false)
    }

    /// A custodian's offer for the ceremony that `node` hosts. If `stays` is true, the share may not be passed on to
    /// another ceremony.
    pub(crate) fn build_share_offer_with_stay_flag(&self, node: &Node, custodian: usize, stays: bool) -> ShareOffer {
        let (who, share) = (&self.custodians[custodian], &self.shares[custodian]);
        let key = node.unsealer().ceremony.lock().as_ref().unwrap().signed_key().key.clone();
        let mut drbg = Drbg::from_seed(Fresh::from_entropy([custodian as u8; 32]));
        let sealed_share = seal_share_to_ceremony_key(&key, &who.identity, share, &mut drbg).unwrap();
        let proof = share.sign_challenge(&key.possession_challenge(share.index(), &who.identity));
        let (ceremony, index, bearer) = (key.ceremony_id(), share.index(), who.identity.clone());
        let own = |message: &[u8]| sign(&deterministic_signing_key(CUSTODIANS_KEY), message);
        let proofs = PossessionProof { proof, presence: PresenceProof::sign(&key, (index, &bearer), stays, own) };
        ShareOffer { ceremony, index, sealed_share, proofs, bearer, passed_on: None }
    }
}

pub(crate) fn run_with_paused_clock(test: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(test);
}

/// The custodians offer their shares to a node. Returns the result of the last one.
pub(crate) async fn unseal_with_shares(cluster: &TestCluster, node: &Node) -> Result<(), Error> {
    let (unsealer, view) = (node.unsealer(), node.ledger().view());
    unsealer.host_ceremony_unless_running(&cluster.admin.identity, &view).unwrap();
    unsealer.accept_share_and_try_open(&cluster.build_share_offer(node, 0), &view).await?;
    unsealer.accept_share_and_try_open(&cluster.build_share_offer(node, 1), &view).await.map(drop)
}
