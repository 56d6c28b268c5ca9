//! Three ledgers with a network between them, after custodians have let some of them continue alone: what happens when they meet again.

use super::alone::{Given, custody, link_behind, restored, saved, signed, signed_by_custodians};
use super::network::Hub;
use super::{LIMIT, MemoryDisk, Rig};
use crate::machine::lineage_of;
use crate::machine::tests::{genesis, init_txn, key};
use crate::{Fatal, Ledger, Timings};
use claviger_core::address::Announcement;
use claviger_core::cluster_config::{ClusterConfig, SignedConfig};
use claviger_core::codec::Canonical;
use claviger_core::crypto::{sha256, sign, sign_batch, sign_header};
use claviger_core::custody::recovery_grant::{Ground, RecoveryGrant};
use claviger_core::member_list::{Countersignature, Genesis, Member, MemberList, Role, SignedGenesis};
use claviger_core::name::{DiskId, NodeId};
use claviger_core::record::{RecordKey, Table, View};
use claviger_core::txn::{Batch, Outcome, Precondition, Put, Txn};
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Longest time until a node has asked each of the others.
const HEARD_WITHIN: Duration = Duration::from_secs(30);
/// The node to which a snapshot is restored.
const NEWCOMER: u8 = 9;

fn line(n: u8) -> Member {
    Member { node: NodeId(n.into()), key: key(n).public(), disk: DiskId([n; 16]), role: Role::Voter }
}

fn genesis_of_three() -> Genesis {
    Genesis { roster: MemberList::first((1..=3).map(line).collect()), ..genesis() }
}

/// An initialized cluster of three nodes.
pub(super) struct TestCluster {
    pub hub: Arc<Hub>,
    pub disks: BTreeMap<u8, Arc<MemoryDisk>>,
    /// The nodes in the configuration of a node that starts.
    configured: Mutex<BTreeSet<u8>>,
    timings: Timings,
}

impl TestCluster {
    pub async fn founded() -> TestCluster {
        TestCluster::timed(Timings::default()).await
    }

    pub async fn timed(timings: Timings) -> TestCluster {
        let each = 1..=3;
        let all = each.clone().chain([NEWCOMER]);
        let told = all.clone().map(|n| (n, Arc::default())).collect();
        let cluster = TestCluster {
            hub: Arc::new(Hub { told, ..Hub::default() }),
            disks: all.map(|n| (n, Arc::default())).collect(),
            configured: Mutex::new(each.clone().collect()),
            timings,
        };
        for n in each {
            cluster.start(n).await.pin_genesis(&genesis_of_three()).await.unwrap();
        }
        cluster.node(1).initialize(&(1..=3).map(NodeId).collect()).await.unwrap();
        cluster.proposes(1, founding()).await;
        cluster
    }

    async fn start(&self, n: u8) -> Ledger {
        let host = Rig {
            disk: self.disks[&n].clone(),
            told: self.hub.told[&n].clone(),
            timings: self.timings,
            hub: self.hub.clone(),
            configured: self.configured.lock().clone(),
            ..Rig::numbered(n)
        };
        let ledger = host.try_start().await.unwrap();
        self.hub.listening.lock().insert(n, ledger.clone());
        ledger
    }

    pub fn node(&self, n: u8) -> Ledger {
        self.hub.listening.lock()[&n].clone()
    }

    pub async fn proposes(&self, n: u8, txn: Txn) {
        let (node, lineage) = (self.node(n), lineage_of(&genesis_of_three()));
        let batch = Batch { lineage, generation: 1, author: node.node(), signer: 1, txns: vec![txn] };
        let done = node.propose_signed(sign_batch(&key(100), batch), LIMIT * 10).await;
        assert!(matches!(done, Ok(Outcome::Accepted(_))), "{done:?}");
    }

    /// Adds a config at `n`, and at all nodes that it reaches, that only seals all nodes.
    async fn seals_all(&self, n: u8) {
        let ledger = self.node(n);
        ledger.read_index(LIMIT * 10).await.unwrap();
        let (view, chain) = (ledger.view(), ledger.chain());
        let head = chain.head().unwrap();
        let previous = sha256(&[&head.to_bytes()]);
        let (number, seal_epoch) = (head.header.number + 1, head.header.seal_epoch + 1);
        let header = ClusterConfig { number, previous, seal_epoch, ..head.header.clone() };
        let place = RecordKey::numbered(Table::ClusterConfig, number);
        let puts = vec![Put { key: place, value: sign_header(&key(100), header).to_bytes() }];
        let preconditions = vec![Precondition::Exact(place, view.version(&place))];
        self.proposes(n, Txn { puts, preconditions, ..super::idle(&ledger, number as u8) }).await;
    }

    /// Custodians let a node continue alone with its current state. Another `nonce` makes another mandate.
    async fn goes_on_alone(&self, n: u8, nonce: u8) -> Ledger {
        let ledger = self.node(n);
        let given = Given { survivor: line(n), nonce, ..Given::survivor(&ledger) };
        ledger.succeed(signed_by_custodians(&ledger, given)).await.unwrap();
        self.ends(n).await;
        let ledger = self.start(n).await;
        let mandate = ledger.recovery_grant().expect("it goes on alone");
        let begun = ledger.propose_signed(link_behind(&ledger, mandate), LIMIT).await;
        assert!(matches!(begun, Ok(Outcome::Accepted(_))), "{begun:?}");
        assert_eq!(ledger.chain().generation(), 2);
        ledger
    }

    /// A new node, which knows of no other, rehearses a restore of the cluster.
    async fn rehearses(&self) -> Ledger {
        let known = std::mem::replace(&mut *self.configured.lock(), [NEWCOMER].into());
        let file = saved(&self.node(1), &key(1));
        let ledger = self.start(NEWCOMER).await;
        let given = restored(&ledger, &file).await.unwrap();
        let Ground::Restored(image) = given.ground else { panic!("{:?}", given.ground) };
        ledger.succeed(signed(RecoveryGrant { ground: Ground::Rehearsed(image), ..given })).await.unwrap();
        self.ends(NEWCOMER).await;
        let ledger = self.start(NEWCOMER).await;
        assert!(ledger.is_rehearsal());
        let mandate = ledger.recovery_grant().expect("it goes on alone");
        let begun = ledger.propose_signed(link_behind(&ledger, mandate), LIMIT).await;
        assert!(matches!(begun, Ok(Outcome::Accepted(_))), "{begun:?}");
        assert!(ledger.is_rehearsal());
        *self.configured.lock() = known;
        ledger
    }

    pub async fn ends(&self, n: u8) {
        let gone = self.hub.listening.lock().remove(&n);
        if let Some(gone) = gone {
            gone.shutdown().await;
        }
        self.hub.told[&n].0.lock().clear();
    }

    pub fn cut(&self, nodes: &[u8]) {
        *self.hub.cut.lock() = nodes.iter().copied().collect();
    }

    /// Why a node has halted, after enough time to learn of the others.
    pub async fn heard(&self, n: u8) -> Vec<Fatal> {
        let told = self.hub.told[&n].clone();
        // Polls instead of waiting for the observer: the clock of these tests jumps to the next event.
        let until = runtime::now() + HEARD_WITHIN;
        while told.0.lock().is_empty() && until.remaining() > Duration::ZERO {
            runtime::sleep(Duration::from_millis(100)).await;
        }
        told.0.lock().clone()
    }
}

fn founding() -> Txn {
    let (mut txn, genesis) = (custody(init_txn(&key(1)), &genesis_of_three()), genesis_of_three());
    let bytes = genesis.signed_bytes();
    let signed = |n| Countersignature { node: NodeId(n), signature: sign(&key(n as u8), &bytes) };
    let roster = genesis.roster.to_bytes();
    let founding = SignedGenesis { genesis, countersignatures: (1..=3).map(signed).collect() };
    for put in &mut txn.puts {
        match put.key.table {
            Table::Genesis => put.value = founding.to_bytes(),
            Table::MemberList => put.value = roster.clone(),
            Table::ClusterConfig => {
                let header = SignedConfig::from_bytes(&put.value).unwrap().header;
                let header = ClusterConfig { roster: sha256(&[&roster]), ..header };
                put.value = sign_header(&key(100), header).to_bytes();
            }
            _ => (),
        }
    }
    txn
}

#[test]
fn whoever_has_as_long_or_a_longer_chain_of_an_older_generation_hears_that_it_has_left() {
    super::simulate(async {
        for further in 0..3 {
            let cluster = TestCluster::founded().await;
            cluster.node(1).read_index(LIMIT * 10).await.unwrap();
            cluster.cut(&[1]);
            for _ in 0..further {
                cluster.seals_all(2).await;
            }
            let survivor = cluster.goes_on_alone(1, 1).await;
            assert_eq!(survivor.chain().length(), 2);
            assert_eq!(cluster.node(2).chain().length(), 1 + further);
            cluster.cut(&[3]);
            assert_eq!(cluster.heard(2).await, [Fatal::Retired], "{further} configs further");
            assert_eq!(cluster.heard(1).await, [], "the survivor continues, whichever node it has asked");
        }
    });
}

/// The server answers no node during a rehearsal. This ledger does, to test the nodes that reach it.
#[test]
fn no_node_ends_because_of_a_rehearsal_that_it_reaches() {
    super::simulate(async {
        for further in 0..2 {
            let cluster = TestCluster::founded().await;
            cluster.node(1).read_index(LIMIT * 10).await.unwrap();
            assert_eq!(cluster.rehearses().await.chain().generation(), 2);
            for _ in 0..further {
                cluster.seals_all(1).await;
            }
            cluster.configured.lock().insert(NEWCOMER);
            for n in 1..=3 {
                cluster.ends(n).await;
                cluster.start(n).await;
            }
            for n in 1..=3 {
                assert_eq!(cluster.heard(n).await, [], "node {n}, {further} configs further");
            }
            cluster.seals_all(1).await;
            assert_eq!(cluster.node(1).chain().generation(), 1);
        }
    });
}

#[test]
fn a_rehearsal_ends_when_it_reaches_the_cluster_that_it_copies() {
    super::simulate(async {
        let cluster = TestCluster::founded().await;
        cluster.node(1).read_index(LIMIT * 10).await.unwrap();
        cluster.rehearses().await;
        assert_eq!(cluster.heard(NEWCOMER).await, [], "it reaches none");
        cluster.ends(NEWCOMER).await;
        cluster.start(NEWCOMER).await;
        assert_eq!(cluster.heard(NEWCOMER).await, [Fatal::Rehearsal]);
        assert_eq!(cluster.heard(1).await, [], "the cluster goes on");
    });
}

#[test]
fn two_heirs_of_one_generation_both_end_when_they_meet() {
    super::simulate(async {
        let cluster = TestCluster::founded().await;
        cluster.node(1).read_index(LIMIT * 10).await.unwrap();
        cluster.node(2).read_index(LIMIT * 10).await.unwrap();
        cluster.cut(&[1, 2, 3]);
        cluster.goes_on_alone(1, 1).await;
        cluster.goes_on_alone(2, 2).await;
        assert_eq!((cluster.hub.told[&1].0.lock().len(), cluster.hub.told[&2].0.lock().len()), (0, 0));
        cluster.cut(&[3]);
        let torn = [Fatal::Torn { generation: 2 }];
        assert_eq!((cluster.heard(1).await, cluster.heard(2).await), (torn.to_vec(), torn.to_vec()));
        assert!(torn[0].to_string().contains("two nodes have each begun generation 2"));
    });
}

#[test]
fn two_heirs_meet_who_know_each_other_by_word_alone() {
    super::simulate(async {
        let cluster = TestCluster::founded().await;
        for n in 1..=3 {
            cluster.node(n).read_index(LIMIT * 10).await.unwrap();
            cluster.node(n).announce(Announcement::make(&line(n), 1, &n.to_string(), &key(n)));
        }
        // Each node asks one other node per second, and stores the addresses that it learns.
        runtime::sleep(HEARD_WITHIN).await;
        cluster.configured.lock().clear();
        cluster.cut(&[1, 2, 3]);
        cluster.goes_on_alone(1, 1).await;
        cluster.goes_on_alone(2, 2).await;
        for n in [1, 2] {
            // The next start uses the addresses that were stored when the generation began.
            runtime::sleep(HEARD_WITHIN).await;
            cluster.ends(n).await;
            cluster.start(n).await;
        }
        assert_eq!((cluster.heard(1).await, cluster.heard(2).await), (vec![], vec![]), "cut off from each other");
        cluster.cut(&[3]);
        let torn = vec![Fatal::Torn { generation: 2 }];
        assert_eq!((cluster.heard(1).await, cluster.heard(2).await), (torn.clone(), torn));
    });
}

#[test]
fn two_heirs_meet_though_the_chain_of_one_has_gone_on() {
    super::simulate(async {
        let cluster = TestCluster::founded().await;
        cluster.node(1).read_index(LIMIT * 10).await.unwrap();
        cluster.cut(&[1]);
        cluster.seals_all(2).await;
        cluster.cut(&[1, 2, 3]);
        cluster.goes_on_alone(1, 1).await;
        let other = cluster.goes_on_alone(2, 2).await;
        assert_eq!(other.chain().length(), 3);
        cluster.cut(&[3]);
        let torn = vec![Fatal::Torn { generation: 2 }];
        assert_eq!((cluster.heard(1).await, cluster.heard(2).await), (torn.clone(), torn));
    });
}
