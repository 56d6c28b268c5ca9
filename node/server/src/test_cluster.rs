//! A cluster of three nodes with disks in memory, an administrator and three custodians, for the tests of this crate.

use crate::node::{Env, Node, NodeConfig, Timings, Unseal};
use crate::unsealer::SealStatus;
use crate::unsealer::{InitRequest, Module, Offer};
use age::x25519;
use claviger_core::crypto::{SigningKey, sign};
use claviger_core::custody::ceremony::{Presence, Shown};
use claviger_core::custody::consent::Consent;
use claviger_core::custody::key_transport::seal_share;
use claviger_core::custody::share::{Share, ShareFile};
use claviger_core::decide::{ApproveRequestRequest, MemberRoleRequest};
use claviger_core::drbg::{Drbg, Fresh};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::member_list::{CustodianKeys, Role};
use claviger_core::name::{Digest, Identity, NodeId, RequestId};
use claviger_core::policy::Operation;
use claviger_core::record::{RecordKey, Table, View};
use claviger_core::secret::Secret32;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use claviger_env::disk::BoxFuture;
use claviger_env::memory_disk::MemoryDisk;
use claviger_env::network::{Answer, CallFailed, Frame, FrameKind, Listener, Network, PeerCertificate, PortState};
use claviger_env::runtime::{self, Context};
use claviger_env::stand_ins::{Counted, SoftHsm};
use parking_lot::Mutex;
use rcgen::{CertificateParams, KeyPair, PKCS_ED25519, SanType};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

pub(crate) const LIMIT: Duration = Duration::from_secs(60);
/// All custodians sign with the same key: no test needs to tell them apart by it.
const CUSTODIANS_KEY: u64 = 200;

/// A person with a certificate, and the key that their share is encrypted to.
pub(crate) struct Person {
    pub(crate) identity: Identity,
    pub(crate) der: Vec<u8>,
    age: x25519::Identity,
}

impl Person {
    pub(crate) fn new(name: &str) -> Person {
        let uri = format!("spiffe://test/claviger/{name}");
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.subject_alt_names = vec![SanType::URI(uri.as_str().try_into().unwrap())];
        let signed = params.self_signed(&KeyPair::generate_for(&PKCS_ED25519).unwrap()).unwrap();
        let (identity, age) = (uri.parse().unwrap(), x25519::Identity::generate());
        Person { identity, der: signed.der().to_vec(), age }
    }

    pub(crate) fn keys(&self) -> CustodianKeys {
        let (identity, recipient) = (self.identity.clone(), self.age.to_public().to_string());
        CustodianKeys::sworn(identity, recipient, &identity_key(CUSTODIANS_KEY))
    }

    /// A custodian's consent to something with this digest.
    pub(crate) fn agrees(&self, matter: &Digest, share: &Share) -> Consent {
        Consent::sign(matter, share, &self.identity, |word| sign(&identity_key(CUSTODIANS_KEY), word))
    }

    pub(crate) fn opens(&self, file: &str) -> Share {
        let file: ShareFile = file.parse().unwrap();
        file.accept(&age::decrypt(&self.age, file.armor.as_bytes()).unwrap()).unwrap()
    }
}

pub(crate) fn identity_key(n: u64) -> SigningKey {
    SigningKey::from_seed(Secret32::copy_from(&[n as u8; 32]).unwrap())
}

/// A node's listener, and the runtime that it runs in.
type Hears = (Arc<dyn Listener>, Arc<Context>);

/// The simulated network: which nodes are reachable, which are cut off, and which only receive discovery messages.
#[derive(Default)]
pub(crate) struct Hub {
    listening: Mutex<BTreeMap<u64, Hears>>,
    cut: Mutex<BTreeSet<u64>>,
    pub(crate) deaf: Mutex<BTreeSet<u64>>,
    /// Nodes that speak TLS, also while they are cut off.
    pub(crate) handshakes: Mutex<BTreeSet<u64>>,
}

struct Wire(Arc<Hub>, u64);

impl Network for Wire {
    fn call(&self, to: &str, frame: Frame, _: Duration) -> BoxFuture<'static, Result<Answer, CallFailed>> {
        let to: u64 = to.parse().unwrap();
        let among = |set: &Mutex<BTreeSet<u64>>| [self.1, to].iter().any(|node| set.lock().contains(node));
        let lost = among(&self.0.cut) || (among(&self.0.deaf) && frame.kind != FrameKind::Discovery);
        let there = self.0.listening.lock().get(&to).cloned().filter(|_| !lost);
        let certificate = |n: u64| PeerCertificate { key: identity_key(n).public(), claims: NodeId(n) };
        let from = self.1;
        Box::pin(async move {
            runtime::sleep(Duration::from_millis(1)).await;
            let (listener, context) = there.ok_or(CallFailed::Unreachable)?;
            // With that node's own clock.
            let heard = context.spawn(async move { listener.handle(certificate(from), frame).await });
            let body = heard.await.map_err(|_| CallFailed::Unreachable)?;
            Ok(Answer { from: certificate(to), body: body.map_err(CallFailed::Refused)? })
        })
    }

    fn probe(&self, to: &str, _: Duration) -> BoxFuture<'static, PortState> {
        let speaks = self.0.handshakes.lock().contains(&to.parse().unwrap());
        Box::pin(std::future::ready(if speaks { PortState::Tls } else { PortState::NoListener }))
    }
}

/// Shared by all starts of a node, because the clock of a runtime begins at zero with each.
struct Stopwatch(tokio::time::Instant);

impl Clock for Stopwatch {
    fn now(&self) -> UnixMs {
        UnixMs(1_750_000_000_000 + self.awake_and_asleep().as_millis() as u64)
    }
    fn awake_and_asleep(&self) -> Duration {
        self.0.elapsed()
    }
}

/// A running node, and the runtime that ends with it.
type Life = (Arc<Node>, Arc<Context>);

/// A cluster of three nodes. Two of its three custodians open it.
pub(crate) struct TestCluster {
    pub(crate) hub: Arc<Hub>,
    pub(crate) worlds: BTreeMap<u64, Env>,
    pub(crate) lives: Mutex<BTreeMap<u64, Life>>,
    pub(crate) admin: Person,
    pub(crate) custodians: Vec<Person>,
    pub(crate) shares: Vec<Share>,
    pub(crate) hsms: BTreeMap<u64, Arc<SoftHsm>>,
    /// True if nodes seal themselves when their HSM does not answer.
    pub(crate) hsm_needed: bool,
    /// True if nodes open each other.
    pub(crate) by_peers: bool,
    /// The feature level that nodes report to support, if it is not that of this release.
    pub(crate) reads: Mutex<BTreeMap<u64, FeatureLevel>>,
}

impl TestCluster {
    pub(crate) async fn founded() -> TestCluster {
        TestCluster::founded_with(&[], false, false).await
    }

    pub(crate) async fn founded_of(by_peers: bool) -> TestCluster {
        TestCluster::founded_with(&[], false, by_peers).await
    }

    /// `hsms`: the nodes that have one.
    pub(crate) async fn founded_with(hsms: &[u64], hsm_needed: bool, by_peers: bool) -> TestCluster {
        let mut cluster = TestCluster::built(hsms, hsm_needed, by_peers).await;
        let founded = cluster.node(1).init(cluster.asks()).await.unwrap();
        cluster.shares =
            cluster.custodians.iter().zip(&founded.shares).map(|(who, (_, file))| who.opens(file)).collect();
        for n in 1..=3 {
            cluster.node(n).ledger().read_index(LIMIT).await.unwrap();
        }
        cluster
    }

    /// The nodes run, but are not initialized.
    pub(crate) async fn built(hsms: &[u64], hsm_needed: bool, by_peers: bool) -> TestCluster {
        let cluster = TestCluster::stopped(hsms, hsm_needed, by_peers);
        for n in 1..=3 {
            cluster.start(n).await;
        }
        cluster
    }

    /// No node runs yet.
    pub(crate) fn stopped(hsms: &[u64], hsm_needed: bool, by_peers: bool) -> TestCluster {
        let hsms = hsms.iter().map(|n| (*n, SoftHsm::new(Counted(AtomicU64::new(n << 48))))).collect();
        let hub = Arc::new(Hub::default());
        let since = tokio::time::Instant::now();
        let env = |n: u64| Env {
            disk: Arc::new(MemoryDisk::default()),
            network: Arc::new(Wire(hub.clone(), n)),
            clock: Arc::new(Stopwatch(since)),
            entropy: Arc::new(Counted(AtomicU64::new(n << 32))),
        };
        let worlds = (1..=3).map(|n| (n, env(n))).collect();
        let custodians: Vec<_> = (1..=3).map(|n| Person::new(&format!("custodian/c{n}"))).collect();
        let admin = Person::new("operator/admin");
        let (lives, shares) = (Mutex::default(), Vec::new());
        TestCluster {
            hub,
            worlds,
            lives,
            admin,
            custodians,
            shares,
            hsms,
            hsm_needed,
            by_peers,
            reads: Mutex::default(),
        }
    }

    pub(crate) fn asks(&self) -> InitRequest {
        let administrators = vec![self.admin.identity.clone()];
        let custodians = self.custodians.iter().map(Person::keys).collect();
        let (grants, approvals) = (vec![], None);
        InitRequest { threshold: 2, custodians, administrators, grants, unproven: true, approvals }
    }

    /// Adds a host with an empty disk. No node runs on it yet. It knows the addresses of the three nodes.
    pub(crate) fn adds_host(&mut self, n: u64) {
        let env = Env {
            disk: Arc::new(MemoryDisk::default()),
            network: Arc::new(Wire(self.hub.clone(), n)),
            clock: self.worlds[&1].clock.clone(),
            entropy: Arc::new(Counted(AtomicU64::new(n << 32))),
        };
        self.worlds.insert(n, env);
    }

    pub(crate) async fn start(&self, n: u64) -> Arc<Node> {
        self.start_with(self.config(n)).await
    }

    pub(crate) fn config(&self, n: u64) -> NodeConfig {
        NodeConfig {
            node: NodeId(n),
            cluster: "test".parse().unwrap(),
            region: "here".parse().unwrap(),
            location: None,
            addresses: (1..=3).map(|n| (NodeId(n), n.to_string())).collect(),
            identity: identity_key(n),
            founders: vec![self.admin.identity.clone()],
            unseal: Unseal::Custodians,
            by_peers: self.by_peers,
            hsm: self.hsms.get(&n).map(|hsm| Module { hsm: hsm.clone(), needed: self.hsm_needed }),
            timings: Timings::default(),
            strict_audit: false,
            audit_kept: None,
            reflection: false,
            version: "test",
            commit: "unknown",
            process: 1,
            request_wait: Duration::from_secs(5),
            leader_wait: NodeConfig::LEADER_WAIT,
            feature_level: self.reads.lock().get(&n).copied().unwrap_or(FeatureLevel::SUPPORTED),
            period_min: NodeConfig::PERIOD_MIN,
            ticket: None,
        }
    }

    pub(crate) async fn start_with(&self, config: NodeConfig) -> Arc<Node> {
        let n = config.node.0;
        let context = Context::new(n, n, 0, Duration::ZERO);
        let node = context.spawn(Node::start(self.worlds[&n].clone(), config)).await.unwrap().unwrap();
        let node = Arc::new(node);
        self.hub.listening.lock().insert(n, (node.listener(), context.clone()));
        self.lives.lock().insert(n, (node.clone(), context));
        node
    }

    pub(crate) fn node(&self, n: u64) -> Arc<Node> {
        self.lives.lock()[&n].0.clone()
    }

    /// An operator seals only this node.
    pub(crate) async fn seals_by_hand(&self, n: u64) -> Arc<Node> {
        let node = self.node(n);
        let ctx = node.service().ctx(Some(&self.admin.der), Operation::SealNode);
        node.unsealer().seal_node(&ctx, ()).await.unwrap();
        node
    }

    /// Retires a node through node 1.
    pub(crate) async fn retires(&self, n: u64) {
        let (node, out) = (self.node(1), NodeId(n));
        let ctx = |operation| node.service().ctx(Some(&self.admin.der), operation);
        let req = MemberRoleRequest::one(out, Role::Learner, None);
        node.membership().set_member_role(&ctx(Operation::SetMemberRole), (req, None)).await.unwrap();
        // Until Raft's membership has followed.
        let until = runtime::now() + 10 * LIMIT;
        while let Err(why) = node.unsealer().retire_member(&ctx(Operation::RetireMember), (out, None)).await {
            assert!(why == UnavailableReason::Moving.into() && until.remaining() > Duration::ZERO, "{why:?}");
            runtime::sleep(LIMIT).await;
        }
    }

    /// Waits until the ledger has the heads of all audit logs, on every node.
    pub(crate) async fn keeps_books(&self) {
        for n in 1..=3 {
            let ledger = self.node(n).ledger().clone();
            let has = |of| ledger.view().record(&RecordKey::numbered(Table::AuditHead, of)).is_some();
            ledger.subscribe().until(|_| (1..=3).all(has).then_some(())).await.unwrap();
        }
    }

    /// The seal status of a node.
    pub(crate) async fn status(&self, n: u64) -> SealStatus {
        let node = self.node(n);
        let ctx = node.service().ctx(Some(&self.admin.der), Operation::GetSealStatus);
        node.unsealer().get_seal_status(&ctx, ()).await.unwrap()
    }

    /// A custodian approves the pending call with this id.
    pub(crate) async fn approves(&self, who: &Person, number: &RequestId) {
        let node = self.node(1);
        let ctx = |operation| node.service().ctx(Some(&who.der), operation);
        let waits = node.service().list_approvals(&ctx(Operation::ListApprovals), None).await.unwrap().petitions;
        let found = waits.petitions.into_iter().find(|(one, _)| one.petition.number() == *number).unwrap().0;
        let signature = sign(&identity_key(CUSTODIANS_KEY), &found.petition.signed_bytes());
        let req = ApproveRequestRequest { id: *number, signature };
        node.service().approve_request(&ctx(Operation::ApproveRequest), req).await.unwrap();
    }

    pub(crate) fn kill(&self, n: u64) {
        self.hub.listening.lock().remove(&n);
        let (_, context) = self.lives.lock().remove(&n).unwrap();
        context.kill();
    }

    pub(crate) fn cut(&self, nodes: &[u64]) {
        *self.hub.cut.lock() = nodes.iter().copied().collect();
    }

    pub(crate) fn offer(&self, node: &Node, custodian: usize) -> Offer {
        self.offer_that(node, custodian, false)
    }

    /// A custodian's offer for the ceremony that `node` hosts. If `stays` is true, the share may not be passed on to
    /// another ceremony.
    pub(crate) fn offer_that(&self, node: &Node, custodian: usize, stays: bool) -> Offer {
        let (who, share) = (&self.custodians[custodian], &self.shares[custodian]);
        let key = node.unsealer().ceremony.lock().as_ref().unwrap().signed().key.clone();
        let mut drbg = Drbg::grow(Fresh::drawn([custodian as u8; 32]));
        let sealed_share = seal_share(&key, &who.identity, share, &mut drbg).unwrap();
        let proof = share.prove(&key.challenge(share.index(), &who.identity));
        let (ceremony, index, bearer) = (key.id(), share.index(), who.identity.clone());
        let own = |word: &[u8]| sign(&identity_key(CUSTODIANS_KEY), word);
        let shown = Shown { proof, presence: Presence::sign(&key, (index, &bearer), stays, own) };
        Offer { ceremony, index, sealed_share, shown, bearer, passed_on: None }
    }
}

pub(crate) fn simulate(story: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(story);
}

/// The custodians offer their shares to a node. Returns the result of the last one.
pub(crate) async fn opens(cluster: &TestCluster, node: &Node) -> Result<(), Error> {
    let (unsealer, view) = (node.unsealer(), node.ledger().view());
    unsealer.host_ceremony(&cluster.admin.identity, &view).unwrap();
    unsealer.take_share(&cluster.offer(node, 0), &view).await?;
    unsealer.take_share(&cluster.offer(node, 1), &view).await.map(drop)
}
