//! Three ledgers with a network between them, after custodians have let some of them continue alone: what happens when they meet again.

use super::network::LedgerTestNetwork;
use super::recovery_mode::{
    MandateParams, add_custodians_to_init, encode_snapshot_file, new_generation_batch,
    restore_snapshot_and_draft_mandate, sign_mandate, signed_mandate_from_params,
};
use super::{LIMIT, LedgerRig, MemoryDisk};
use crate::machine::compute_lineage;
use crate::machine::tests::{init_txn, signing_key, test_genesis};
use crate::{FatalError, Ledger, LedgerTimings};
use claviger_core::cluster::address::AddressAnnouncement;
use claviger_core::cluster::config::{ClusterConfig, SignedConfig, sign_config};
use claviger_core::cluster::member_list::{Countersignature, Genesis, Member, MemberList, MemberRole, SignedGenesis};
use claviger_core::codec::Canonical;
use claviger_core::crypto::{sha256, sign, sign_batch};
use claviger_core::custody::mandate::{Mandate, RecoverySource};
use claviger_core::name::{DiskId, NodeId};
use claviger_core::record::{RecordKey, RecordView, Table};
use claviger_core::txn::{Precondition, Put, Txn, TxnBatch, TxnOutcome};
use claviger_env::runtime;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Longest time until a node has asked each of the others.
const HEARD_WITHIN: Duration = Duration::from_secs(30);
/// The node to which a snapshot is restored.
const RESTORE_TARGET: u8 = 9;

pub(super) fn voter(n: u8) -> Member {
    Member { node: NodeId(n.into()), key: signing_key(n).public_key(), disk: DiskId([n; 16]), role: MemberRole::Voter }
}

fn genesis_of_three() -> Genesis {
    Genesis { member_list: MemberList::initial((1..=3).map(voter).collect()), ..test_genesis() }
}

/// An initialized cluster of three nodes.
pub(super) struct LedgerTestCluster {
    pub network: Arc<LedgerTestNetwork>,
    pub disks: BTreeMap<u8, Arc<MemoryDisk>>,
    /// The nodes in the configuration of a node that starts.
    configured: Mutex<BTreeSet<u8>>,
    timings: LedgerTimings,
}

impl LedgerTestCluster {
    pub async fn start_initialized() -> LedgerTestCluster {
        LedgerTestCluster::start_initialized_with_timings(LedgerTimings::default()).await
    }

    pub async fn start_initialized_with_timings(timings: LedgerTimings) -> LedgerTestCluster {
        let each = 1..=3;
        let all = each.clone().chain([RESTORE_TARGET]);
        let fatals = all.clone().map(|n| (n, Arc::default())).collect();
        let cluster = LedgerTestCluster {
            network: Arc::new(LedgerTestNetwork { fatals, ..LedgerTestNetwork::default() }),
            disks: all.map(|n| (n, Arc::default())).collect(),
            configured: Mutex::new(each.clone().collect()),
            timings,
        };
        for n in each {
            cluster.start_node(n).await.pin_genesis(&genesis_of_three()).await.unwrap();
        }
        cluster.node(1).initialize_raft(&(1..=3).map(NodeId).collect()).await.unwrap();
        cluster.propose_via_node(1, init_txn_for_three_nodes()).await;
        cluster
    }

    pub async fn start_node(&self, n: u8) -> Ledger {
        let host = LedgerRig {
            disk: self.disks[&n].clone(),
            fatals: self.network.fatals[&n].clone(),
            timings: self.timings,
            network: self.network.clone(),
            configured: self.configured.lock().clone(),
            ..LedgerRig::for_node(n)
        };
        let ledger = host.try_start_without_signer().await.unwrap();
        self.network.listening.lock().insert(n, ledger.clone());
        ledger
    }

    pub fn node(&self, n: u8) -> Ledger {
        self.network.listening.lock()[&n].clone()
    }

    pub async fn propose_via_node(&self, n: u8, txn: Txn) {
        let node = self.node(n);
        let lineage = compute_lineage(&genesis_of_three());
        let generation = node.config_chain().generation().max(1);
        let batch = TxnBatch { lineage, generation, author: node.node_id(), signer: 1, txns: vec![txn] };
        let done = node.propose_signed(sign_batch(&signing_key(100), batch), LIMIT * 10).await;
        assert!(matches!(done, Ok(TxnOutcome::Accepted(_))), "{done:?}");
    }

    /// Adds a config at `n`, and at all nodes that it reaches, that only seals all nodes.
    async fn propose_config_that_seals_all(&self, n: u8) {
        let ledger = self.node(n);
        ledger.wait_for_read_index(LIMIT * 10).await.unwrap();
        let view = ledger.view();
        let chain = ledger.config_chain();
        let head = chain.newest_config().unwrap();
        let previous = sha256(&[&head.to_bytes()]);
        let number = head.config.number + 1;
        let seal_epoch = head.config.seal_epoch + 1;
        let config = ClusterConfig { number, previous, seal_epoch, ..head.config.clone() };
        let place = RecordKey::from_number(Table::ClusterConfig, number);
        let puts = vec![Put { key: place, value: sign_config(&signing_key(100), config).to_bytes() }];
        let preconditions = vec![Precondition::Exact(place, view.version(&place))];
        self.propose_via_node(n, Txn { puts, preconditions, ..super::empty_txn(&ledger, number as u8) }).await;
    }

    /// Custodians let a node continue alone with its current state. Another `nonce` makes another mandate.
    async fn recover_as_survivor(&self, n: u8, nonce: u8) -> Ledger {
        let ledger = self.node(n);
        let params = MandateParams { survivor: voter(n), nonce, ..MandateParams::for_current_log(&ledger) };
        ledger.store_mandate_and_halt(signed_mandate_from_params(&ledger, params)).await.unwrap();
        self.stop_node_and_clear_fatal_errors(n).await;
        let ledger = self.start_node(n).await;
        let mandate = ledger.pending_mandate().expect("it goes on alone");
        let begun = ledger.propose_signed(new_generation_batch(&ledger, mandate), LIMIT).await;
        assert!(matches!(begun, Ok(TxnOutcome::Accepted(_))), "{begun:?}");
        assert_eq!(ledger.config_chain().generation(), 2);
        ledger
    }

    /// A new node, which knows of no other, rehearses a restore of the cluster.
    async fn rehearse_restore_on_new_node(&self) -> Ledger {
        let known = std::mem::replace(&mut *self.configured.lock(), [RESTORE_TARGET].into());
        let file = encode_snapshot_file(&self.node(1), &signing_key(1));
        let ledger = self.start_node(RESTORE_TARGET).await;
        let mandate = restore_snapshot_and_draft_mandate(&ledger, &file).await.unwrap();
        let RecoverySource::Restored(image) = mandate.source else { panic!("{:?}", mandate.source) };
        ledger
            .store_mandate_and_halt(sign_mandate(Mandate { source: RecoverySource::Rehearsed(image), ..mandate }))
            .await
            .unwrap();
        self.stop_node_and_clear_fatal_errors(RESTORE_TARGET).await;
        let ledger = self.start_node(RESTORE_TARGET).await;
        assert!(ledger.is_restore_rehearsal());
        let mandate = ledger.pending_mandate().expect("it goes on alone");
        let begun = ledger.propose_signed(new_generation_batch(&ledger, mandate), LIMIT).await;
        assert!(matches!(begun, Ok(TxnOutcome::Accepted(_))), "{begun:?}");
        assert!(ledger.is_restore_rehearsal());
        *self.configured.lock() = known;
        ledger
    }

    pub async fn stop_node_and_clear_fatal_errors(&self, n: u8) {
        let gone = self.network.listening.lock().remove(&n);
        if let Some(gone) = gone {
            gone.shutdown().await;
        }
        self.network.fatals[&n].0.lock().clear();
    }

    pub fn set_isolated_nodes(&self, nodes: &[u8]) {
        *self.network.cut.lock() = nodes.iter().copied().collect();
    }

    /// Why a node has halted, after enough time to learn of the others.
    pub async fn wait_for_fatal_errors(&self, n: u8) -> Vec<FatalError> {
        let fatals = self.network.fatals[&n].clone();
        // Polling costs no real time: the clock of these tests jumps to the next timer.
        let until = runtime::now() + HEARD_WITHIN;
        while fatals.0.lock().is_empty() && until.remaining() > Duration::ZERO {
            runtime::sleep(Duration::from_millis(100)).await;
        }
        fatals.0.lock().clone()
    }
}

fn init_txn_for_three_nodes() -> Txn {
    let mut txn = add_custodians_to_init(init_txn(&signing_key(1)), &genesis_of_three());
    let genesis = genesis_of_three();
    let bytes = genesis.signed_bytes();
    let signed = |n| Countersignature { node: NodeId(n), signature: sign(&signing_key(n as u8), &bytes) };
    let member_list = genesis.member_list.to_bytes();
    let signed_genesis = SignedGenesis { genesis, countersignatures: (1..=3).map(signed).collect() };
    for put in &mut txn.puts {
        match put.key.table {
            Table::Genesis => put.value = signed_genesis.to_bytes(),
            Table::MemberList => put.value = member_list.clone(),
            Table::ClusterConfig => {
                let config = SignedConfig::from_bytes(&put.value).unwrap().config;
                let config = ClusterConfig { member_list: sha256(&[&member_list]), ..config };
                put.value = sign_config(&signing_key(100), config).to_bytes();
            }
            _ => (),
        }
    }
    txn
}

#[test]
fn node_of_older_generation_is_retired_whatever_its_chain_length() {
    super::run_with_paused_time(async {
        for further in 0..3 {
            let cluster = LedgerTestCluster::start_initialized().await;
            cluster.node(1).wait_for_read_index(LIMIT * 10).await.unwrap();
            cluster.set_isolated_nodes(&[1]);
            for _ in 0..further {
                cluster.propose_config_that_seals_all(2).await;
            }
            let survivor = cluster.recover_as_survivor(1, 1).await;
            assert_eq!(survivor.config_chain().config_count(), 2);
            assert_eq!(cluster.node(2).config_chain().config_count(), 1 + further);
            cluster.set_isolated_nodes(&[3]);
            assert_eq!(cluster.wait_for_fatal_errors(2).await, [FatalError::Retired], "{further} configs further");
            assert_eq!(
                cluster.wait_for_fatal_errors(1).await,
                [],
                "the survivor continues, whichever node it has asked"
            );
        }
    });
}

/// The server answers no node during a rehearsal. This ledger does, to test the nodes that reach it.
#[test]
fn cluster_nodes_do_not_halt_when_they_reach_a_rehearsal() {
    super::run_with_paused_time(async {
        for further in 0..2 {
            let cluster = LedgerTestCluster::start_initialized().await;
            cluster.node(1).wait_for_read_index(LIMIT * 10).await.unwrap();
            assert_eq!(cluster.rehearse_restore_on_new_node().await.config_chain().generation(), 2);
            for _ in 0..further {
                cluster.propose_config_that_seals_all(1).await;
            }
            cluster.configured.lock().insert(RESTORE_TARGET);
            for n in 1..=3 {
                cluster.stop_node_and_clear_fatal_errors(n).await;
                cluster.start_node(n).await;
            }
            for n in 1..=3 {
                assert_eq!(cluster.wait_for_fatal_errors(n).await, [], "node {n}, {further} configs further");
            }
            cluster.propose_config_that_seals_all(1).await;
            assert_eq!(cluster.node(1).config_chain().generation(), 1);
        }
    });
}

#[test]
fn rehearsal_halts_when_it_reaches_the_original_cluster() {
    super::run_with_paused_time(async {
        let cluster = LedgerTestCluster::start_initialized().await;
        cluster.node(1).wait_for_read_index(LIMIT * 10).await.unwrap();
        cluster.rehearse_restore_on_new_node().await;
        assert_eq!(cluster.wait_for_fatal_errors(RESTORE_TARGET).await, [], "it reaches none");
        cluster.stop_node_and_clear_fatal_errors(RESTORE_TARGET).await;
        cluster.start_node(RESTORE_TARGET).await;
        assert_eq!(cluster.wait_for_fatal_errors(RESTORE_TARGET).await, [FatalError::Rehearsal]);
        assert_eq!(cluster.wait_for_fatal_errors(1).await, [], "the cluster goes on");
    });
}

#[test]
fn two_survivors_of_one_generation_both_halt_when_they_meet() {
    super::run_with_paused_time(async {
        let cluster = LedgerTestCluster::start_initialized().await;
        cluster.node(1).wait_for_read_index(LIMIT * 10).await.unwrap();
        cluster.node(2).wait_for_read_index(LIMIT * 10).await.unwrap();
        cluster.set_isolated_nodes(&[1, 2, 3]);
        cluster.recover_as_survivor(1, 1).await;
        cluster.recover_as_survivor(2, 2).await;
        assert_eq!((cluster.network.fatals[&1].0.lock().len(), cluster.network.fatals[&2].0.lock().len()), (0, 0));
        cluster.set_isolated_nodes(&[3]);
        let torn = [FatalError::SplitBrain { generation: 2 }];
        assert_eq!(
            (cluster.wait_for_fatal_errors(1).await, cluster.wait_for_fatal_errors(2).await),
            (torn.to_vec(), torn.to_vec())
        );
        assert!(torn[0].to_string().contains("two nodes have each begun generation 2"));
    });
}

#[test]
fn two_survivors_find_each_other_by_announced_addresses() {
    super::run_with_paused_time(async {
        let cluster = LedgerTestCluster::start_initialized().await;
        for n in 1..=3 {
            cluster.node(n).wait_for_read_index(LIMIT * 10).await.unwrap();
            cluster.node(n).set_own_announcement(AddressAnnouncement::sign(
                &voter(n),
                1,
                &n.to_string(),
                &signing_key(n),
            ));
        }
        // Each node asks one other node per second, and stores the addresses that it learns.
        runtime::sleep(HEARD_WITHIN).await;

        cluster.configured.lock().clear();
        cluster.set_isolated_nodes(&[1, 2, 3]);
        cluster.recover_as_survivor(1, 1).await;
        cluster.recover_as_survivor(2, 2).await;

        for n in [1, 2] {
            // The next start uses the addresses that were stored when the generation began.
            runtime::sleep(HEARD_WITHIN).await;
            cluster.stop_node_and_clear_fatal_errors(n).await;
            cluster.start_node(n).await;
        }
        assert_eq!(
            (cluster.wait_for_fatal_errors(1).await, cluster.wait_for_fatal_errors(2).await),
            (vec![], vec![]),
            "cut off from each other"
        );

        cluster.set_isolated_nodes(&[3]);
        let torn = vec![FatalError::SplitBrain { generation: 2 }];
        assert_eq!(
            (cluster.wait_for_fatal_errors(1).await, cluster.wait_for_fatal_errors(2).await),
            (torn.clone(), torn)
        );
    });
}

#[test]
fn two_survivors_detect_the_split_although_one_chain_is_longer() {
    super::run_with_paused_time(async {
        let cluster = LedgerTestCluster::start_initialized().await;
        cluster.node(1).wait_for_read_index(LIMIT * 10).await.unwrap();
        cluster.set_isolated_nodes(&[1]);
        cluster.propose_config_that_seals_all(2).await;
        cluster.set_isolated_nodes(&[1, 2, 3]);
        cluster.recover_as_survivor(1, 1).await;
        let other = cluster.recover_as_survivor(2, 2).await;
        assert_eq!(other.config_chain().config_count(), 3);
        cluster.set_isolated_nodes(&[3]);
        let torn = vec![FatalError::SplitBrain { generation: 2 }];
        assert_eq!(
            (cluster.wait_for_fatal_errors(1).await, cluster.wait_for_fatal_errors(2).await),
            (torn.clone(), torn)
        );
    });
}
