//! Three ledgers with their disks, keys and clocks. Each can be crashed and restarted.

use crate::clock::SkewedClock;
use crate::disk::{DiskDurability, SimDisk};
use crate::entropy::SeededEntropy;
use crate::network::{NetworkFaultOptions, SimEndpoint, SimNetwork};
use crate::trace::Trace;
use bytes::Bytes;
use claviger_core::cluster::config::{ClusterConfig, sign_config};
use claviger_core::cluster::member_list::{Countersignature, Genesis, Member, MemberList, MemberRole, SignedGenesis};
use claviger_core::codec::Canonical;
use claviger_core::crypto::{self, SigningKey};
use claviger_core::drbg::Fresh;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::name::{Digest, Lineage, NodeId, Segment, TxnId};
use claviger_core::record::{RecordKey, Table};
use claviger_core::secret::Secret;
use claviger_core::time::UnixMs;
use claviger_core::txn::{Effect, Precondition, Put, SignedBatch, Txn, TxnBatch, TxnKey, TxnOutcome};
use claviger_env::disk::BoxFuture;
use claviger_env::network::{Frame, PeerCertificate, PeerListener};
use claviger_env::runtime::NodeContext;
use claviger_ledger::{
    AppliedPosition, FatalError, Ledger, LedgerConfig, LedgerEnv, LedgerEventObserver, LedgerTimings, StartFailed,
    TxnSigner,
};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How many nodes there are.
pub const NODES: u64 = 3;
/// The wall-clock time at the start of a run.
pub const GENESIS_TIME: UnixMs = UnixMs(1_750_000_000_000);

/// Signs with the cluster's transaction key, as an unsealed node does.
pub struct TestTxnSigner(SigningKey);

impl TxnSigner for TestTxnSigner {
    fn sign(&self, batch: TxnBatch) -> Option<SignedBatch> {
        Some(crypto::sign_batch(&self.0, batch))
    }
}

/// Observes a node's ledger, and checks that it reports its positions in order.
pub struct OrderCheckingObserver {
    node: u64,
    trace: Arc<Trace>,
    last_position: Mutex<AppliedPosition>,
    fatal: Mutex<Vec<FatalError>>,
}

impl OrderCheckingObserver {
    fn check_and_record_position(&self, what: &str, position: &AppliedPosition) {
        let mut last_position = self.last_position.lock();
        assert!(position.index > last_position.index, "a ledger reports its positions in order");
        *last_position = *position;
        self.trace.add_line(self.node, &format!("{what} {} {}", position.index, position.revision));
    }
}

impl LedgerEventObserver for OrderCheckingObserver {
    fn on_records_changed(&self, changed: &[RecordKey], position: &AppliedPosition) {
        self.check_and_record_position(&format!("applied {}", changed.len()), position);
    }
    fn on_snapshot_installed(&self, position: &AppliedPosition) {
        self.check_and_record_position("replaced", position);
    }
    fn on_fatal_error(&self, error: &FatalError) {
        self.trace.add_line(self.node, &format!("fatal: {error}"));
        self.fatal.lock().push(error.clone());
    }
}

/// The listener at a node's address. It forwards to the ledger once that has started.
#[derive(Default)]
struct LedgerSocket(Mutex<Option<Ledger>>);

impl PeerListener for LedgerSocket {
    fn handle(&self, from: PeerCertificate, frame: Frame) -> BoxFuture<'static, Result<Bytes, String>> {
        match &*self.0.lock() {
            Some(ledger) => ledger.handle_frame(from, frame),
            None => Box::pin(async { Err("starting".into()) }),
        }
    }
}

/// A node: the parts that survive a crash, and its running process.
pub struct LedgerNode {
    /// Its number.
    pub id: NodeId,
    /// Its disk.
    pub disk: SimDisk,
    key: SigningKey,
    process: Option<LedgerProcess>,
    start_count: u64,
    fatal: Vec<FatalError>,
}

struct LedgerProcess {
    context: Arc<NodeContext>,
    ledger: Ledger,
    observer: Arc<OrderCheckingObserver>,
}

impl LedgerNode {
    fn certificate(&self) -> PeerCertificate {
        PeerCertificate { key: self.key.public_key(), claimed_id: self.id }
    }
}

/// The nodes, with their simulated network and the trace.
pub struct LedgerCluster {
    /// The trace of the run, which also provides its randomness.
    pub trace: Arc<Trace>,
    /// The simulated network.
    pub network: Arc<SimNetwork>,
    /// The nodes, by number.
    pub nodes: BTreeMap<NodeId, LedgerNode>,
    /// What the nodes' configuration calls the cluster.
    pub name: Segment,
    signer: Arc<TestTxnSigner>,
    timings: LedgerTimings,
    seed: u64,
}

impl LedgerCluster {
    /// Three nodes, all switched off.
    pub fn new(
        seed: u64,
        timings: LedgerTimings,
        trace: Arc<Trace>,
        fault_options: NetworkFaultOptions,
        durability: DiskDurability,
    ) -> LedgerCluster {
        let node = |n| LedgerNode {
            id: NodeId(n),
            disk: SimDisk::new(trace.clone(), durability),
            key: derive_signing_key(seed, n),
            process: None,
            start_count: 0,
            fatal: Vec::new(),
        };
        let nodes = (1..=NODES).map(|n| (NodeId(n), node(n))).collect();
        let network = SimNetwork::new(trace.clone(), fault_options);
        let signer = Arc::new(TestTxnSigner(derive_signing_key(seed, 0)));
        let name = "sim".parse().expect("a good name");
        LedgerCluster { trace, network, nodes, name, signer, timings, seed }
    }

    /// Switches a node on, unsealed.
    pub async fn start_node(&mut self, id: NodeId) -> Result<(), StartFailed> {
        let (config, network, seed) = (self.ledger_config_of_node(id), self.network.clone(), self.seed);
        let node = self.nodes.get_mut(&id).expect("the node exists");
        node.start_count += 1;
        let process_seed = mix_seed(seed, mix_seed(id.0, node.start_count));
        let context =
            NodeContext::new(id.0, process_seed, (id.0 as i64 - 2) * 20_000, Duration::from_millis(777 * id.0));
        let observer = Arc::new(OrderCheckingObserver {
            node: id.0,
            trace: self.trace.clone(),
            last_position: Mutex::default(),
            fatal: Mutex::default(),
        });
        let socket = Arc::new(LedgerSocket::default());
        self.network.listen(&address_of_node(id), node.certificate(), socket.clone(), context.clone());
        let (disk, certificate, ledger_observer) = (node.disk.clone(), node.certificate(), observer.clone());
        let now = GENESIS_TIME.plus_ms(self.trace.elapsed().as_millis() as u64 + 300 * id.0);
        let starting = context.spawn(async move {
            let env = LedgerEnv {
                disk: Arc::new(disk),
                network: Arc::new(SimEndpoint::new(network, certificate)),
                clock: Arc::new(SkewedClock::new(now)),
                entropy: Arc::new(SeededEntropy::new(process_seed)),
            };
            Ledger::start(config, env, ledger_observer).await
        });
        let ledger = starting.await.expect("a start neither panics nor is killed")?;
        ledger.set_txn_signer(Some(self.signer.clone()));
        *socket.0.lock() = Some(ledger.clone());
        node.process = Some(LedgerProcess { context, ledger, observer });
        self.trace.add_line(id.0, "started");
        Ok(())
    }

    /// Cuts a node's power.
    pub async fn crash_node(&mut self, id: NodeId) {
        self.network.unbind(&address_of_node(id));
        let node = self.nodes.get_mut(&id).expect("the node exists");
        let Some(process) = node.process.take() else { return };
        node.fatal.append(&mut process.observer.fatal.lock());
        process.context.kill();
        drop(process);
        // Yield, so that the runtime drops the aborted tasks.
        for _ in 0..3 {
            tokio::task::yield_now().await;
        }
        self.trace.add_line(id.0, "crashed");
        node.disk.simulate_power_cut();
    }

    /// Initializes the cluster: all nodes pin one genesis, Raft starts, and the first batch is applied.
    pub async fn initialize_with_genesis(&mut self) -> TxnOutcome {
        let genesis = self.build_genesis();
        for id in self.running_nodes() {
            let (ledger, genesis) = (self.ledger_of_node(id).expect("running"), genesis.clone());
            let pinned = self.run_on_node(id, async move { ledger.pin_genesis(&genesis).await }).await;
            pinned.expect("alive").expect("a genesis that lists the node is pinned");
        }
        let first = NodeId(1);
        let ledger = self.ledger_of_node(first).expect("running");
        let batch = self.build_signed_init_batch(genesis);
        let founding = self.run_on_node(first, async move {
            ledger.initialize_raft(&(1..=NODES).map(NodeId).collect()).await.expect("it is the first time");
            ledger.propose_signed(batch, Duration::from_secs(10)).await
        });
        founding.await.expect("alive").expect("a majority is there")
    }

    /// The ledger of a node, if it is on.
    pub fn ledger_of_node(&self, id: NodeId) -> Option<Ledger> {
        self.nodes[&id].process.as_ref().map(|process| process.ledger.clone())
    }

    /// The context of a node, if it is on.
    pub fn runtime_context_of_node(&self, id: NodeId) -> Option<Arc<NodeContext>> {
        self.nodes[&id].process.as_ref().map(|process| process.context.clone())
    }

    /// The nodes that are on.
    pub fn running_nodes(&self) -> Vec<NodeId> {
        self.nodes.values().filter(|n| n.process.is_some()).map(|n| n.id).collect()
    }

    /// A running node that considers itself the leader.
    pub fn leader(&self) -> Option<NodeId> {
        self.running_nodes()
            .into_iter()
            .find(|id| self.ledger_of_node(*id).is_some_and(|l| l.status().leader == Some(*id)))
    }

    /// All fatal errors that any node has reported.
    pub fn fatal_errors(&self) -> Vec<(NodeId, FatalError)> {
        let now = |n: &LedgerNode| n.process.as_ref().map(|l| l.observer.fatal.lock().clone()).unwrap_or_default();
        let all = |n: &LedgerNode| n.fatal.iter().cloned().chain(now(n)).map(|f| (n.id, f)).collect::<Vec<_>>();
        self.nodes.values().flat_map(all).collect()
    }

    /// Runs a future as a task of a node. None if the node is down, or crashes meanwhile.
    pub async fn run_on_node<F>(&self, id: NodeId, future: F) -> Option<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        self.runtime_context_of_node(id)?.spawn(future).await.ok()
    }

    /// The genesis of these nodes. All must be running, because each supplies its disk id.
    pub fn build_genesis(&self) -> Genesis {
        let member = |n: &LedgerNode| Member {
            node: n.id,
            key: n.key.public_key(),
            disk: n.process.as_ref().expect("running").ledger.disk_id(),
            role: MemberRole::Voter,
        };
        Genesis {
            cluster: "sim".parse().expect("a good name"),
            region: "here".parse().expect("a good name"),
            nonce: [self.seed as u8; 32],
            initialized_at: GENESIS_TIME,
            threshold: 0,
            custodians: Vec::new(),
            txn_public: self.signer.0.public_key(),
            member_list: MemberList::initial(self.nodes.values().map(member).collect()),
        }
    }

    /// The first batch, which initializes a cluster with this genesis.
    pub fn build_signed_init_batch(&self, genesis: Genesis) -> SignedBatch {
        let lineage = Lineage(crypto::sha256(&[&genesis.signed_bytes()]).0);
        let signed_config = sign_config(&self.signer.0, first_cluster_config(&genesis, lineage));
        let member_list = genesis.member_list.to_bytes();
        let signed = genesis.signed_bytes();
        let countersign = |n: &LedgerNode| Countersignature { node: n.id, signature: crypto::sign(&n.key, &signed) };
        let countersignatures = self.nodes.values().map(countersign).collect();
        let puts = vec![
            Put {
                key: RecordKey::singleton(Table::Genesis),
                value: SignedGenesis { genesis, countersignatures }.to_bytes(),
            },
            Put { key: RecordKey::from_number(Table::ClusterConfig, 0), value: signed_config.to_bytes() },
            Put { key: RecordKey::singleton(Table::MemberList), value: member_list },
        ];
        let txn = Txn {
            id: TxnId([0xf0; 16]),
            txn_count: 0,
            decided_at: UnixMs(0),
            preconditions: puts.iter().map(|p| Precondition::Exact(p.key, 0)).collect(),
            puts,
            deletes: Vec::new(),
            effect: Effect::Init,
        };
        let batch = TxnBatch { lineage, generation: 1, author: NodeId(1), signer: 1, txns: vec![txn] };
        crypto::sign_batch(&self.signer.0, batch)
    }

    /// How a node of this cluster is configured.
    pub fn ledger_config_of_node(&self, node: NodeId) -> LedgerConfig {
        LedgerConfig {
            is_witness: false,
            node,
            cluster: self.name.clone(),
            addresses: (1..=NODES).map(|n| (NodeId(n), address_of_node(NodeId(n)))).collect(),
            timings: self.timings,
            feature_level: FeatureLevel::SUPPORTED,
        }
    }
}

fn first_cluster_config(genesis: &Genesis, lineage: Lineage) -> ClusterConfig {
    let nothing = Digest([0; 32]);
    ClusterConfig {
        lineage,
        generation: 1,
        number: 0,
        previous: nothing,
        root: 1,
        seal_epoch: 0,
        txn_key: TxnKey { number: 1, public: genesis.txn_public },
        root_commitment: nothing,
        slots: nothing,
        member_list: crypto::sha256(&[&genesis.member_list.to_bytes()]),
        custodians: nothing,
        keyring: nothing,
        mandate: None,
        resharing: None,
    }
}

/// Where a node listens.
pub fn address_of_node(node: NodeId) -> String {
    format!("node-{node}")
}

fn derive_signing_key(seed: u64, n: u64) -> SigningKey {
    let digest = crypto::sha256(&[b"claviger-sim key", &seed.to_be_bytes(), &n.to_be_bytes()]);
    SigningKey::from_seed(Secret::from_fresh(Fresh::from_entropy(digest.0)))
}

fn mix_seed(a: u64, b: u64) -> u64 {
    (a ^ b.wrapping_mul(0x9e37_79b9_7f4a_7c15)).wrapping_mul(0xbf58_476d_1ce4_e5b9).rotate_left(31)
}

/// The record that holds a test register. Even keys are in a table that regions share, odd keys in a region's own
/// table.
pub fn record_key_of_register(key: u64) -> RecordKey {
    let table = if key.is_multiple_of(2) { Table::RoleBinding } else { Table::AuditHead };
    RecordKey::from_number(table, key)
}
