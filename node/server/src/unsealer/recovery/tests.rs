//! One of three nodes recovers, alone or with another.

mod region;

use super::{RecoveryConsentRequest, RecoveryRequest, RecoveryStatus};
use crate::InitRequest;
use crate::node::Node;
use crate::test_cluster::{
    TEST_TIMEOUT, TestCluster, TestPerson, deterministic_signing_key, run_with_paused_clock, unseal_with_shares,
};
use crate::unsealer::recovery::checks::is_majority_of_every_voter_set;
use crate::unsealer::resharing::tests::reshare_and_consent_without_activating;
use claviger_core::custody::key_slot::SlotKind;
use claviger_core::decide;
use claviger_core::error::{Error, InvalidRequest, ShareRefusalReason, UnavailableReason};
use claviger_core::name::{NodeId, Revision};
use claviger_core::policy::Operation;
use claviger_env::memory_disk::MemoryDisk;
use claviger_env::network::{Frame, FrameKind, PeerCertificate};
use claviger_env::{entropy, runtime};
use claviger_ledger::LedgerEnv;
use claviger_ledger::{RaftRole, RestoredSnapshot};
use claviger_proto::peer::v1 as peer;
use futures_util::{poll, stream};
use prost::Message;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The message of the refusal.
fn refusal_message<T>(answer: Result<T, Error>) -> &'static str {
    match answer.err() {
        Some(Error::InvalidRequest(
            InvalidRequest::BadRequest(why)
            | InvalidRequest::FailedPrecondition(why)
            | InvalidRequest::BlockedByNode(_, why),
        )) => why,
        Some(Error::InvalidRequest(InvalidRequest::NoCeremony)) => "nothing is asked for",
        Some(other) => panic!("{other:?}"),
        None => "nothing",
    }
}

impl TestCluster {
    async fn begin_recovery(&self, n: u64) -> Result<RecoveryStatus, Error> {
        let node = self.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&self.admin.der), Operation::BeginRecovery);
        node.unsealer().begin_recovery(&ctx, RecoveryRequest::default()).await
    }

    /// As [`TestCluster::begin_recovery`], with nodes that stay.
    async fn begin_recovery_with_staying(&self, n: u64, stay: &[u64]) -> Result<RecoveryStatus, Error> {
        let node = self.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&self.admin.der), Operation::BeginRecovery);
        let stay = stay.iter().copied().map(NodeId).collect();
        node.unsealer().begin_recovery(&ctx, RecoveryRequest { stay, ..RecoveryRequest::default() }).await
    }

    async fn begin_rehearsal(&self, n: u64) -> Result<RecoveryStatus, Error> {
        let node = self.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&self.admin.der), Operation::BeginRecovery);
        node.unsealer().begin_restore_rehearsal(&ctx).await
    }

    async fn get_recovery(&self, n: u64) -> Result<RecoveryStatus, Error> {
        let node = self.node(n);
        let ctx = node.service().begin_request_for_certificate(Some(&self.admin.der), Operation::GetRecovery);
        node.unsealer().get_pending_recovery_status(&ctx, ()).await
    }

    /// A custodian signs the mandate that the node has requested.
    async fn sign_mandate(&self, n: u64, custodian: usize, recovery: &RecoveryStatus) -> Result<RecoveryStatus, Error> {
        let node = self.node(n);
        let who = &self.custodians[custodian];
        let share = &self.shares[custodian];
        let mandate = recovery.gathering.mandate();
        let req =
            RecoveryConsentRequest { mandate: mandate.digest(), consent: who.sign_consent(&mandate.digest(), share) };
        let ctx = node.service().begin_request_for_certificate(Some(&who.der), Operation::ConsentToRecovery);
        node.unsealer().consent_to_recovery(&ctx, req).await
    }

    /// Node 1 gets its mandate and restarts.
    async fn isolate_node_1_and_restart_with_mandate(&self) -> Arc<Node> {
        self.isolate_and_restart_with_mandate(1).await
    }

    /// Node `n` gets its mandate and restarts.
    async fn isolate_and_restart_with_mandate(&self, n: u64) -> Arc<Node> {
        self.set_cut_off_nodes(&[n]);
        let recovery = self.begin_recovery(n).await.unwrap();
        self.sign_mandate(n, 0, &recovery).await.unwrap();
        assert!(self.sign_mandate(n, 1, &recovery).await.unwrap().is_complete);
        assert!(self.node(n).wait_for_exit().await.reason.contains("the custodians have given their mandate"));
        self.kill_node(n);
        let node = self.start_node(n).await;
        assert!(node.ledger().pending_mandate().is_some());
        node
    }

    fn leader(&self) -> u64 {
        let leads = |n: &u64| self.node(*n).ledger().status().role == RaftRole::Leader;
        (1..=3).find(leads).expect("somebody leads")
    }
}

#[test]
fn mandate_signatures_are_refused_once_most_voters_answer_again() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        assert!(refusal_message(cluster.begin_recovery(1).await).contains("still answer"));

        cluster.set_cut_off_nodes(&[1]);
        let recovery = cluster.begin_recovery(1).await.unwrap();
        assert!(!cluster.sign_mandate(1, 0, &recovery).await.unwrap().is_complete);

        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(cluster.sign_mandate(1, 1, &recovery).await).contains("still answer"));
        assert_eq!(refusal_message(cluster.get_recovery(1).await), "nothing is asked for");

        cluster.set_cut_off_nodes(&[1]);
        assert_eq!(
            refusal_message(cluster.sign_mandate(1, 1, &recovery).await),
            "nothing is asked for",
            "it is over for good"
        );

        let second_recovery = cluster.begin_recovery(1).await.unwrap();
        assert_eq!(second_recovery.gathering.consent_tally().signed.len(), 0);
        assert!(cluster.sign_mandate(1, 1, &recovery).await.is_err(), "that was another one");

        let twice = (
            cluster.sign_mandate(1, 0, &second_recovery).await.is_ok(),
            cluster.sign_mandate(1, 0, &second_recovery).await.err(),
        );
        assert!(
            matches!(twice, (true, Some(Error::InvalidRequest(InvalidRequest::Share(why)))) if why.reason == ShareRefusalReason::Duplicate)
        );
        assert!(cluster.sign_mandate(1, 2, &second_recovery).await.unwrap().is_complete);
    });
}

#[test]
fn no_generation_begins_when_most_voters_answer_again() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.isolate_node_1_and_restart_with_mandate().await;
        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(unseal_with_shares(&cluster, &node).await).contains("still answer"));
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (1, false));
        let other = cluster.node(2);
        other.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert_eq!(other.ledger().config_chain().generation(), 1, "most voters go on without it");
        cluster.set_cut_off_nodes(&[1]);
        unseal_with_shares(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (2, true));
    });
}

/// The leader has written new shares to its log just before all others are lost.
#[test]
fn mandate_signed_with_replaced_shares_can_be_superseded() {
    run_with_paused_clock(async {
        let mut cluster = TestCluster::start_initialized_and_sealed().await;
        let last = cluster.leader();
        let node = cluster.node(last);
        unseal_with_shares(&cluster, &node).await.unwrap();
        let dealt = reshare_and_consent_without_activating(&cluster, &node).await;
        let service = node.service();
        let unsealer = node.unsealer();
        let next = unsealer.generate_and_distribute_next_root(None).await.unwrap();
        let swap = {
            let opened = service.seal.unsealed_keys().unwrap();
            let view = node.ledger().view();
            let txn_ctx = opened.txn_ctx(&view, service.env.clock.now());
            decide::finish_resharing_if_complete(&txn_ctx, &next, &mut entropy::new_drbg(&*service.env.entropy))
                .unwrap()
                .unwrap()
        };
        cluster.set_cut_off_nodes(&[last]);
        assert!(service.try_commit_once(swap).await.is_err(), "nobody confirms it");

        drop(node);
        let node = cluster.isolate_and_restart_with_mandate(last).await;
        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        cluster.shares = dealt.shares;
        assert!(
            refusal_message(unseal_with_shares(&cluster, &node).await)
                .contains("the mandate does not match the newest")
        );
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (1, false));

        drop(node);
        let node = cluster.isolate_and_restart_with_mandate(last).await;
        assert!(refusal_message(cluster.begin_recovery(last).await).contains("already has its mandate"));

        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        unseal_with_shares(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (2, true));
    });
}

#[test]
fn there_is_no_second_survivor_where_the_first_one_can_be_reached() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let first = cluster.isolate_node_1_and_restart_with_mandate().await;
        cluster.kill_node(3);
        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(cluster.begin_recovery(2).await).contains("has a mandate already"));

        cluster.set_cut_off_nodes(&[1]);
        let recovery = cluster.begin_recovery(2).await.unwrap();
        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(cluster.sign_mandate(2, 0, &recovery).await).contains("has a mandate already"));

        cluster.set_cut_off_nodes(&[1]);
        let recovery = cluster.begin_recovery(2).await.unwrap();
        cluster.sign_mandate(2, 0, &recovery).await.unwrap();
        assert!(cluster.sign_mandate(2, 1, &recovery).await.unwrap().is_complete);

        cluster.kill_node(2);
        let second = cluster.start_node(2).await;
        second.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        cluster.set_cut_off_nodes(&[]);
        first.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        for node in [&first, &second] {
            assert!(refusal_message(unseal_with_shares(&cluster, node).await).contains("has a mandate already"));
        }
        cluster.kill_node(2);
        unseal_with_shares(&cluster, &first).await.unwrap();
        let second = cluster.start_node(2).await;
        second.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert!(refusal_message(unseal_with_shares(&cluster, &second).await).contains("belongs to a later generation"));
        assert_eq!(second.ledger().config_chain().generation(), 1);
    });
}

#[test]
fn recovering_node_answers_only_discovery_frames() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.isolate_node_1_and_restart_with_mandate().await;
        let from = PeerCertificate { key: deterministic_signing_key(2).public_key(), claimed_id: NodeId(2) };
        for kind in FrameKind::ALL {
            let response = node.peer_listener().handle(from, Frame { kind, body: bytes::Bytes::new() }).await;
            let refused = response.is_err_and(|error| error.contains("continues alone"));
            assert_eq!(refused, kind != FrameKind::Discovery, "{kind:?}");
        }
    });
}

#[test]
fn opening_continues_after_caller_of_last_share_disconnects() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.isolate_node_1_and_restart_with_mandate().await;
        let service = node.service();
        let unsealer = node.unsealer();
        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        let view = node.ledger().view();
        unsealer.host_ceremony_unless_running(&cluster.admin.identity, &view).unwrap();
        unsealer.accept_share_and_try_open(&cluster.build_share_offer(&node, 0), &view).await.unwrap();
        let last = cluster.build_share_offer(&node, 1);
        {
            let mut call = Box::pin(unsealer.accept_share_and_try_open(&last, &view));
            let taken = || unsealer.ceremony.lock().as_ref().unwrap().is_expired_or_complete(service.env.clock.now());
            let until = runtime::now() + TEST_TIMEOUT;
            while !taken() {
                assert!(until.remaining() > Duration::ZERO, "the share is not taken");
                assert!(poll!(&mut call).is_pending(), "the generation takes its time to begin");
                runtime::sleep(Duration::from_millis(1)).await;
            }
            assert!(!node.is_open());
        }
        let mut open = service.seal.subscribe();
        let opened = runtime::timeout(TEST_TIMEOUT, open.wait_for(|open| open.then_some(()))).await;
        assert!(matches!(opened, Ok(Ok(()))), "it opens all the same");
        assert_eq!((node.ledger().config_chain().generation(), node.ledger().pending_mandate().is_some()), (2, false));
    });
}

/// Node 3 has a new disk, and a snapshot of the present cluster.
async fn cluster_with_snapshot_on_wiped_node_3() -> (TestCluster, Arc<Node>, RestoredSnapshot) {
    let cluster = TestCluster::start_initialized_and_sealed().await;
    let ledger = cluster.node(1).ledger().clone();
    let proof = cluster.node(1).ledger().cluster_proof().unwrap();
    let restored = RestoredSnapshot {
        header: ledger.export_snapshot().unwrap().unwrap().header().clone(),
        chain: (*ledger.config_chain()).clone(),
        configs: proof.configs,
        custodians: cluster.node(1).service().read_custodians_record(&ledger.view()).unwrap(),
        slots: decide::read_slots(&ledger.view()).unwrap(),
        audit_heads: proof.audit_heads,
    };
    let new = TestCluster {
        envs: [(3, LedgerEnv { disk: Arc::new(MemoryDisk::default()), ..cluster.envs[&3].clone() })].into(),
        ..cluster
    };
    new.kill_node(3);
    let node = new.start_node(3).await;
    *node.unsealer().restored.lock() = Some(restored.clone());
    (new, node, restored)
}

/// Node 9 runs on a new host, with the snapshot that node 1 has saved.
async fn cluster_with_snapshot_on_new_host() -> TestCluster {
    let mut cluster = TestCluster::start_initialized_and_sealed().await;
    cluster.add_empty_host_without_node(9);
    let saving = cluster.node(1).service().clone();
    let restoring = cluster.start_node(9).await.service().clone();
    let ctx = saving.begin_request_for_certificate(Some(&cluster.admin.der), Operation::SaveSnapshot);
    let mut file = saving.begin_snapshot_export(&ctx).await.unwrap();
    let pieces = std::iter::from_fn(|| file.next_piece().unwrap()).map(|piece| Ok(piece.into()));
    let pieces: Vec<Result<bytes::Bytes, Error>> = pieces.collect();
    let ctx = restoring.begin_request_for_certificate(Some(&cluster.admin.der), Operation::RestoreSnapshot);
    cluster.node(9).unsealer().stage_snapshot_for_recovery(&ctx, stream::iter(pieces)).await.unwrap();
    cluster
}

#[test]
fn refuses_a_restore_beside_a_member_that_refuses_the_handshake() {
    run_with_paused_clock(async {
        let cluster = cluster_with_snapshot_on_new_host().await;
        cluster.set_cut_off_nodes(&[9]);
        cluster.network_state.handshakes.lock().insert(2);
        assert!(refusal_message(cluster.begin_recovery(9).await).contains("speaks TLS at its address"));
        cluster.network_state.handshakes.lock().clear();
        let answers = cluster.begin_recovery(9).await.unwrap().answers;
        assert_eq!(answers.iter().map(|answer| answer.node.0).collect::<Vec<_>>(), [1, 2, 3]);
    });
}

#[test]
fn refuses_to_rehearse_a_restore_where_the_cluster_can_be_reached() {
    run_with_paused_clock(async {
        let cluster = cluster_with_snapshot_on_new_host().await;
        assert!(refusal_message(cluster.begin_rehearsal(1).await).contains("no snapshot to rehearse with"));
        (2..=3).for_each(|n| cluster.kill_node(n));
        assert!(
            refusal_message(cluster.begin_rehearsal(9).await).contains("belongs to the real cluster"),
            "one node is enough"
        );
        cluster.set_cut_off_nodes(&[9]);
        let recovery = cluster.begin_rehearsal(9).await.unwrap();
        assert!(
            refusal_message(cluster.begin_recovery(9).await).contains("add --rehearsal"),
            "the custodians were asked for that alone"
        );
        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(cluster.sign_mandate(9, 0, &recovery).await).contains("belongs to the real cluster"));
        assert_eq!(refusal_message(cluster.get_recovery(9).await), "nothing is asked for");
    });
}

#[test]
fn rehearsal_node_refuses_peers_and_exits_when_it_reaches_real_cluster() {
    run_with_paused_clock(async {
        let cluster = cluster_with_snapshot_on_new_host().await;
        cluster.set_cut_off_nodes(&[9]);
        let recovery = cluster.begin_rehearsal(9).await.unwrap();
        assert!(recovery.gathering.mandate().is_rehearsal());

        cluster.sign_mandate(9, 0, &recovery).await.unwrap();
        assert!(cluster.sign_mandate(9, 1, &recovery).await.unwrap().is_complete);

        cluster.node(9).wait_for_exit().await;
        cluster.kill_node(9);
        let node = cluster.start_node(9).await;
        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert!(refusal_message(cluster.begin_rehearsal(9).await).contains("already has its mandate; open the node"));

        let from = PeerCertificate { key: deterministic_signing_key(1).public_key(), claimed_id: NodeId(1) };
        let assert_refuses_all_frames = async || {
            for kind in FrameKind::ALL {
                let response = node.peer_listener().handle(from, Frame { kind, body: bytes::Bytes::new() }).await;
                assert_eq!(response, Err("this node only rehearses a restore".into()), "{kind:?}");
            }
        };
        assert_refuses_all_frames().await;

        unseal_with_shares(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (2, true));
        assert_refuses_all_frames().await;

        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SaveSnapshot);
        assert!(
            refusal_message(node.service().begin_snapshot_export(&ctx).await.map(drop))
                .contains("save the real cluster")
        );

        let ctx = node.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::CreateJoinTicket);
        let req = decide::JoinTicketRequest { node: NodeId(10), good_for_ms: 60_000, is_for_witness: false };
        let ticket = node.membership().create_join_ticket(&ctx, req, None).await;
        assert!(refusal_message(ticket).contains("takes no changes"));

        cluster.set_cut_off_nodes(&[]);
        assert!(node.wait_for_exit().await.reason.contains("has reached the real cluster"));

        let real = cluster.node(1);
        unseal_with_shares(&cluster, &real).await.unwrap();
        assert_eq!((real.ledger().config_chain().generation(), real.is_open()), (1, true), "the real cluster goes on");
    });
}

#[test]
fn no_mandate_is_requested_for_snapshot_that_needs_a_missing_hsm() {
    run_with_paused_clock(async {
        let (cluster, node, mut restored) = cluster_with_snapshot_on_wiped_node_3().await;
        let mut of_hsm = restored.slots[0].clone();
        (of_hsm.number, of_hsm.holds_half) = (2, true);
        of_hsm.kind = SlotKind::Hsm { node: NodeId(1), seal_epoch: 0 };
        restored.slots.push(of_hsm);
        *node.unsealer().restored.lock() = Some(restored);
        (1..=2).for_each(|n| cluster.kill_node(n));
        assert_eq!(
            node.unsealer().find_recoverable_state(&BTreeSet::new()).await.map(drop),
            Err(UnavailableReason::WithoutHsm.into())
        );
    });
}

#[test]
fn node_with_restored_snapshot_refuses_initialization() {
    run_with_paused_clock(async {
        let (new, node, _) = cluster_with_snapshot_on_wiped_node_3().await;
        let req = || InitRequest {
            threshold: 2,
            custodians: new.custodians.iter().map(TestPerson::custodian_keys).collect(),
            administrators: vec![new.admin.identity.clone()],
            grants: vec![],
            allow_unproven_shares: true,
            approvals: None,
        };
        assert!(
            refusal_message(node.init_cluster_without_caller(req()).await.map(drop))
                .contains("this node holds a restored snapshot")
        );
        let enrol = peer::Enrol { cluster: "test".into(), region: "here".into(), nonce: vec![1; 32].into() };
        let body = peer::FoundRequest { step: Some(peer::found_request::Step::Enrol(enrol)) }.encode_to_vec();
        let send_init_frame = |body: Vec<u8>| {
            let from = PeerCertificate { key: deterministic_signing_key(2).public_key(), claimed_id: NodeId(2) };
            node.peer_listener().handle(from, Frame { kind: FrameKind::Init, body: body.into() })
        };
        assert!(send_init_frame(body.clone()).await.unwrap_err().contains("a restored snapshot"));
        *node.unsealer().restored.lock() = None;
        assert!(send_init_frame(body).await.is_ok(), "nor is it in anybody's way when it is gone");
    });
}

#[test]
fn node_behind_its_config_chain_requests_no_mandate() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        cluster.network_state.discovery_only.lock().insert(3);
        let first = cluster.node(1);
        unseal_with_shares(&cluster, &first).await.unwrap();
        let ctx = first.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SealAll);
        first.unsealer().seal_all(&ctx, ()).await.unwrap();
        let behind = cluster.node(3);
        let until = runtime::now() + TEST_TIMEOUT;
        while !behind.ledger().is_behind_config_chain() {
            assert!(until.remaining() > Duration::ZERO, "it does not hear that it is behind");
            runtime::sleep(Duration::from_millis(100)).await;
        }
        cluster.set_cut_off_nodes(&[3]);
        assert!(refusal_message(cluster.begin_recovery(3).await).contains("changes that this node does not have"));
        cluster.kill_node(3);
        cluster.start_node(3).await;
        assert!(cluster.begin_recovery(3).await.is_ok(), "whoever told it is lost, and it is started again");
    });
}

/// Restarts node 1 without its audit log.
async fn restart_node_1_without_audit_log(cluster: &TestCluster) -> Arc<Node> {
    cluster.kill_node(1);
    // The killed tasks hold the files open until the runtime has dropped them.
    runtime::sleep(Duration::from_millis(1)).await;
    let disk = &cluster.envs[&1].disk;
    for file in disk.list_files().unwrap().iter().filter(|name| name.starts_with("audit-")) {
        disk.remove_file(file).unwrap();
    }
    cluster.start_node(1).await
}

fn is_audit_log_lost_error<T>(answer: Result<T, Error>) -> bool {
    answer.err() == Some(UnavailableReason::AuditLogLost.into())
}

#[test]
fn node_without_its_audit_log_requests_no_mandate() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.wait_for_audit_heads().await;
        cluster.set_cut_off_nodes(&[1]);
        assert!(cluster.begin_recovery(1).await.is_ok());
        restart_node_1_without_audit_log(&cluster).await;
        assert!(is_audit_log_lost_error(cluster.begin_recovery(1).await));
    });
}

#[test]
fn node_without_its_audit_log_begins_no_generation() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        unseal_with_shares(&cluster, &cluster.node(1)).await.unwrap();
        cluster.wait_for_audit_heads().await;
        cluster.isolate_node_1_and_restart_with_mandate().await;
        let node = restart_node_1_without_audit_log(&cluster).await;
        node.ledger().wait_for_read_index(TEST_TIMEOUT).await.unwrap();
        assert!(is_audit_log_lost_error(unseal_with_shares(&cluster, &node).await));
        assert_eq!((node.ledger().config_chain().generation(), node.ledger().pending_mandate().is_some()), (1, true));
    });
}

#[test]
fn returning_voter_blocks_recovery_until_it_is_gone() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.isolate_node_1_and_restart_with_mandate().await;
        cluster.kill_node(3);
        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(cluster.begin_recovery(2).await).contains("has a mandate already"));
        assert!(
            refusal_message(unseal_with_shares(&cluster, &node).await)
                .contains("has come back, and may have found other voters")
        );
        cluster.kill_node(2);
        unseal_with_shares(&cluster, &node).await.unwrap();
        assert_eq!((node.ledger().config_chain().generation(), node.is_open()), (2, true));
    });
}

#[test]
fn returning_node_with_longer_log_blocks_recovery() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let node = cluster.isolate_node_1_and_restart_with_mandate().await;
        let first = cluster.node(2);
        unseal_with_shares(&cluster, &first).await.unwrap();
        let ctx = first.service().begin_request_for_certificate(Some(&cluster.admin.der), Operation::SealAll);
        first.unsealer().seal_all(&ctx, ()).await.unwrap();
        cluster.kill_node(3);
        cluster.set_cut_off_nodes(&[]);
        assert!(refusal_message(unseal_with_shares(&cluster, &node).await).contains("has a longer log"));
        assert_eq!(node.ledger().config_chain().generation(), 1);
        cluster.kill_node(1);
        assert!(cluster.begin_recovery(2).await.is_ok(), "that one goes on, when this one is switched off");
    });
}

#[test]
fn a_revision_that_was_never_reached_is_refused_at_once() {
    run_with_paused_clock(async {
        let cluster = TestCluster::start_initialized_and_sealed().await;
        let service = cluster.node(1).service().clone();
        let reached = service.ledger.wait_for_read_index(TEST_TIMEOUT).await.unwrap().revision;
        let read = |min_revision, allow_stale_ms| {
            let service = service.clone();
            async move {
                let began = runtime::now();
                let read = service.await_read_view(crate::service::ReadOptions { min_revision, allow_stale_ms }).await;
                (read.err(), runtime::now() - began)
            }
        };
        for stale_ms in [0, 2_000] {
            assert_eq!(read(reached, stale_ms).await.0, None);
            let (error, took) = read(Revision(reached.0 + 1_000), stale_ms).await;
            let refused = matches!(error, Some(Error::InvalidRequest(InvalidRequest::RevisionNeverReached(newest))) if newest >= reached.0);
            assert!(refused, "{error:?}");
            assert!(took < Duration::from_secs(1), "at once: {took:?}");
        }
    });
}

#[test]
fn quorum_needs_majority_of_each_voter_set() {
    let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect::<BTreeSet<_>>();
    let old = set(&[1, 2, 3]);
    let new = set(&[3, 4, 5]);
    assert!(
        is_majority_of_every_voter_set(std::slice::from_ref(&old), &set(&[1, 2]))
            && !is_majority_of_every_voter_set(std::slice::from_ref(&old), &set(&[1]))
    );
    let joint = [old, new];
    assert!(is_majority_of_every_voter_set(&joint, &set(&[2, 3, 4])));
    assert!(
        !is_majority_of_every_voter_set(&joint, &set(&[1, 2, 3])),
        "three of the five, and the new set cannot decide"
    );
    assert!(!is_majority_of_every_voter_set(&joint, &set(&[1, 4, 5])), "nor can the old one");
    assert!(!is_majority_of_every_voter_set(&[], &set(&[1])));
}
