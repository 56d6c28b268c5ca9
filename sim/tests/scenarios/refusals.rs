//! The peers and data folders that a ledger refuses. After each refusal, the next valid call succeeds.

use bytes::Bytes;
use claviger_core::codec::Canonical;
use claviger_core::name::{DiskId, NodeId, VerifyingKey};
use claviger_core::txn::TxnOutcome;
use claviger_env::network::{FrameKind, PeerCertificate};
use claviger_ledger::{AppliedPosition, LedgerTimings, LedgerUnavailable, PinRefused, ProposeFailed, StartFailed};
use claviger_proto::peer::v1::barrier_reply::Verdict;
use claviger_proto::peer::v1::{BarrierReply, BarrierRequest, Envelope, ProposeRequest, RaftLeaderId, RaftVote};
use claviger_sim::disk::{DiskDurability, SimDisk};
use claviger_sim::ledger_only::cluster::LedgerCluster;
use claviger_sim::network::{NetworkFaultOptions, new_frame};
use claviger_sim::trace::Trace;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

const FAIR: NetworkFaultOptions = NetworkFaultOptions::NO_FAULTS;
const LIMIT: Duration = Duration::from_secs(5);

fn block_on_with_simulated_time(future: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(future);
}

async fn start_uninitialized_cluster(seed: u64) -> LedgerCluster {
    let trace = Arc::new(Trace::new(seed, None));
    let mut cluster = LedgerCluster::new(seed, LedgerTimings::default(), trace, FAIR, DiskDurability::Honest);
    for n in 1..=3 {
        cluster.start_node(NodeId(n)).await.unwrap();
    }
    cluster
}

async fn start_initialized_cluster(seed: u64) -> LedgerCluster {
    let mut cluster = start_uninitialized_cluster(seed).await;
    assert_eq!(cluster.initialize_with_genesis().await, TxnOutcome::Accepted(1));
    cluster
}

async fn request_read_index_at(cluster: &LedgerCluster, node: NodeId) -> Result<AppliedPosition, LedgerUnavailable> {
    let ledger = cluster.ledger_of_node(node).unwrap();
    cluster.run_on_node(node, async move { ledger.wait_for_read_index(LIMIT).await }).await.unwrap()
}

/// Asks the leader for a read index as another member, after `tamper` has changed the envelope and the certificate.
async fn send_tampered_read_index_request(
    cluster: &LedgerCluster,
    tamper: impl FnOnce(&mut Envelope, &mut PeerCertificate),
) -> Result<Bytes, String> {
    let leader = cluster.leader().unwrap();
    let from = NodeId(leader.0 % 3 + 1);
    let ledger = cluster.ledger_of_node(leader).unwrap();
    let member = ledger.view().member_list().unwrap().member(from).unwrap().clone();
    let mut certificate = PeerCertificate { key: member.key, claimed_id: from };
    let mut envelope = Envelope {
        lineage: Bytes::copy_from_slice(&ledger.lineage().unwrap().0),
        sender: from.0,
        sender_disk: Bytes::copy_from_slice(&member.disk.0),
        target: leader.0,
        feature_level: 2,
        ..Default::default()
    };
    tamper(&mut envelope, &mut certificate);
    let body = BarrierRequest { envelope: Some(envelope), leads: None }.encode_to_vec();
    let handling = async move { ledger.handle_frame(certificate, new_frame(FrameKind::ReadIndex, body)).await };
    cluster.run_on_node(leader, handling).await.unwrap()
}

/// Asks every other node, as `leader`, whether it follows the leader of this term.
async fn ask_followers_to_confirm_leader(
    cluster: &LedgerCluster,
    leader: NodeId,
    term: u64,
    committed: bool,
) -> Vec<Verdict> {
    let lineage = cluster.ledger_of_node(leader).unwrap().lineage().unwrap();
    let mut verdicts = Vec::new();
    let member = cluster.ledger_of_node(leader).unwrap().view().member_list().unwrap().member(leader).unwrap().clone();
    for node in (1..=3).map(NodeId).filter(|node| *node != leader) {
        let ledger = cluster.ledger_of_node(node).unwrap();
        let envelope = Envelope {
            lineage: Bytes::copy_from_slice(&lineage.0),
            sender: leader.0,
            sender_disk: Bytes::copy_from_slice(&member.disk.0),
            target: node.0,
            feature_level: 2,
            ..Default::default()
        };
        let vote = RaftVote { leader: Some(RaftLeaderId { term, node: leader.0 }), committed };
        let body = BarrierRequest { envelope: Some(envelope), leads: Some(vote) }.encode_to_vec();
        let certificate = PeerCertificate { key: member.key, claimed_id: leader };
        let handling = async move { ledger.handle_frame(certificate, new_frame(FrameKind::ReadIndex, body)).await };
        let answer = cluster.run_on_node(node, handling).await.unwrap().unwrap();
        verdicts.push(BarrierReply::decode(answer).unwrap().verdict());
    }
    verdicts
}

#[test]
fn followers_confirm_only_the_current_leader_and_term() {
    block_on_with_simulated_time(async {
        let cluster = start_initialized_cluster(11).await;
        request_read_index_at(&cluster, NodeId(2)).await.unwrap();
        let old = cluster.leader().unwrap();
        let term = cluster.ledger_of_node(old).unwrap().status().term;
        assert_eq!(ask_followers_to_confirm_leader(&cluster, old, term, true).await, [Verdict::Follows; 2]);
        assert_eq!(
            ask_followers_to_confirm_leader(&cluster, old, term, false).await,
            [Verdict::NotLeader; 2],
            "a candidate"
        );
        assert_eq!(ask_followers_to_confirm_leader(&cluster, old, term - 1, true).await, [Verdict::NotLeader; 2]);
        assert_eq!(ask_followers_to_confirm_leader(&cluster, old, term + 1, true).await, [Verdict::NotLeader; 2]);
        let ledger = cluster.ledger_of_node(old).unwrap();
        cluster.run_on_node(old, async move { ledger.transfer_leader(LIMIT).await }).await.unwrap().unwrap();
        request_read_index_at(&cluster, old).await.unwrap();
        let new = cluster.leader().unwrap();
        let later = cluster.ledger_of_node(new).unwrap().status().term;
        assert_ne!(new, old);
        assert_eq!(
            ask_followers_to_confirm_leader(&cluster, old, term, true).await,
            [Verdict::NotLeader; 2],
            "of the term before"
        );
        assert_eq!(ask_followers_to_confirm_leader(&cluster, new, later, true).await, [Verdict::Follows; 2]);
    });
}

#[test]
fn refuses_frames_of_non_members_and_says_why() {
    block_on_with_simulated_time(async {
        let cluster = start_initialized_cluster(1).await;
        request_read_index_at(&cluster, NodeId(2)).await.unwrap();
        let before = cluster.ledger_of_node(NodeId(1)).unwrap().applied_position();
        let results = [
            send_tampered_read_index_request(&cluster, |_, c| c.key = VerifyingKey([7; 32])).await,
            send_tampered_read_index_request(&cluster, |_, c| c.claimed_id = NodeId(9)).await,
            send_tampered_read_index_request(&cluster, |e, _| e.sender_disk = Bytes::from_static(&[7; 16])).await,
            send_tampered_read_index_request(&cluster, |e, _| e.lineage = Bytes::from_static(&[7; 32])).await,
            send_tampered_read_index_request(&cluster, |e, _| e.target = 9).await,
            send_tampered_read_index_request(&cluster, |e, c| (e.sender, c.claimed_id) = (9, NodeId(9))).await,
        ];
        let wanted = [
            "the certificate's key is not the one in the member list",
            "the peer's certificate and the message name different sender nodes",
            "the sender's disk is not the one in the member list",
            "the frame belongs to another cluster",
            "the frame is for another node",
            "the sender is not in the member list",
        ];
        assert_eq!(results.map(Result::unwrap_err), wanted);
        let good = send_tampered_read_index_request(&cluster, |_, _| ()).await.unwrap();
        assert!(BarrierReply::decode(good).unwrap().index >= before.index);
    });
}

#[test]
fn refuses_a_forwarded_batch_with_a_bad_signature() {
    block_on_with_simulated_time(async {
        let cluster = start_initialized_cluster(2).await;
        let leader = cluster.leader().unwrap();
        let ledger = cluster.ledger_of_node(leader).unwrap();
        let mut forged = cluster.build_signed_init_batch(cluster.build_genesis());
        forged.signature.0[0] ^= 1;
        let from = NodeId(leader.0 % 3 + 1);
        let member = ledger.view().member_list().unwrap().member(from).unwrap().clone();
        let envelope = Envelope {
            lineage: Bytes::copy_from_slice(&ledger.lineage().unwrap().0),
            sender: from.0,
            sender_disk: Bytes::copy_from_slice(&member.disk.0),
            target: leader.0,
            feature_level: 2,
            ..Default::default()
        };
        let request = ProposeRequest { envelope: Some(envelope), batch: Bytes::from(forged.to_bytes()) };
        let certificate = PeerCertificate { key: member.key, claimed_id: from };
        let last = ledger.status().last_log_index;
        let body = new_frame(FrameKind::Propose, request.encode_to_vec());
        let (handler, status) = (ledger.clone(), ledger.clone());
        let result =
            cluster.run_on_node(leader, async move { handler.handle_frame(certificate, body).await }).await.unwrap();
        assert!(result.is_err());
        assert_eq!(status.status().last_log_index, last, "nothing entered the log");
        request_read_index_at(&cluster, from).await.unwrap();
    });
}

#[test]
fn refuses_peers_before_a_genesis_is_pinned_and_a_genesis_without_this_disk() {
    block_on_with_simulated_time(async {
        let mut cluster = start_uninitialized_cluster(3).await;
        let ledger = cluster.ledger_of_node(NodeId(1)).unwrap();
        let mut foreign = cluster.build_genesis();
        foreign.member_list.members[0].disk = DiskId([9; 16]);
        let (pinner, other) = (ledger.clone(), foreign.clone());
        let pinned = cluster.run_on_node(NodeId(1), async move { pinner.pin_genesis(&other).await }).await.unwrap();
        assert_eq!(pinned, Err(PinRefused::NotMember));
        foreign = cluster.build_genesis();
        foreign.cluster = "other".parse().unwrap();
        let pinner = ledger.clone();
        let pinned = cluster.run_on_node(NodeId(1), async move { pinner.pin_genesis(&foreign).await }).await.unwrap();
        assert_eq!(pinned, Err(PinRefused::OtherCluster));
        let unknown_peer = PeerCertificate { key: VerifyingKey([1; 32]), claimed_id: NodeId(2) };
        let (handler, body) =
            (ledger.clone(), BarrierRequest { envelope: Some(Envelope::default()), leads: None }.encode_to_vec());
        let asking = async move { handler.handle_frame(unknown_peer, new_frame(FrameKind::ReadIndex, body)).await };
        let result = cluster.run_on_node(NodeId(1), asking).await.unwrap();
        assert_eq!(result.unwrap_err(), "this node has no genesis yet");
        assert_eq!(cluster.initialize_with_genesis().await, TxnOutcome::Accepted(1));
        let again = cluster.run_on_node(NodeId(1), async move { ledger.abandon_genesis().await }).await.unwrap();
        assert_eq!(again, Err(PinRefused::InitBegun));
    });
}

#[test]
fn refuses_a_data_folder_of_another_node_and_of_another_cluster() {
    block_on_with_simulated_time(async {
        let mut cluster = start_initialized_cluster(4).await;
        for n in [1, 2] {
            cluster.crash_node(NodeId(n)).await;
        }
        let (one, two) = (cluster.nodes[&NodeId(1)].disk.clone(), cluster.nodes[&NodeId(2)].disk.clone());
        cluster.nodes.get_mut(&NodeId(1)).unwrap().disk = two;
        let started = cluster.start_node(NodeId(1)).await;
        assert_eq!(started, Err(StartFailed::OtherNode { found: NodeId(2) }));
        cluster.nodes.get_mut(&NodeId(1)).unwrap().disk = one;
        cluster.name = "other".parse().unwrap();
        let started = cluster.start_node(NodeId(1)).await;
        assert_eq!(started, Err(StartFailed::OtherCluster { found: "sim".parse().unwrap() }));
        cluster.name = "sim".parse().unwrap();
        cluster.start_node(NodeId(1)).await.unwrap();
        request_read_index_at(&cluster, NodeId(1)).await.unwrap();
        assert_eq!(cluster.ledger_of_node(NodeId(1)).unwrap().start_count(), 2, "a refused start is not counted");
    });
}

#[test]
fn refuses_a_node_with_a_wiped_disk_under_its_old_node_id() {
    block_on_with_simulated_time(async {
        let mut cluster = start_initialized_cluster(5).await;
        cluster.crash_node(NodeId(3)).await;
        let wiped = SimDisk::new(cluster.trace.clone(), DiskDurability::Honest);
        cluster.nodes.get_mut(&NodeId(3)).unwrap().disk = wiped;
        cluster.start_node(NodeId(3)).await.unwrap();
        let (ledger, genesis) = (
            cluster.ledger_of_node(NodeId(3)).unwrap(),
            cluster.ledger_of_node(NodeId(1)).unwrap().pinned_genesis().unwrap(),
        );
        let pinner = ledger.clone();
        let pinned = cluster.run_on_node(NodeId(3), async move { pinner.pin_genesis(&genesis).await }).await.unwrap();
        assert_eq!(pinned, Err(PinRefused::NotMember));
        tokio::time::sleep(LIMIT).await;
        assert_eq!(ledger.status().last_log_index, 0, "it was given nothing");
        request_read_index_at(&cluster, NodeId(1)).await.unwrap();
    });
}

#[test]
fn sealed_node_cannot_propose_but_replicates_and_reads() {
    block_on_with_simulated_time(async {
        let cluster = start_initialized_cluster(6).await;
        let sealed = NodeId(cluster.leader().unwrap().0 % 3 + 1);
        let ledger = cluster.ledger_of_node(sealed).unwrap();
        request_read_index_at(&cluster, sealed).await.unwrap();
        ledger.set_txn_signer(None);
        let asking = ledger.clone();
        let result = cluster.run_on_node(sealed, async move { asking.propose_checkpoint(LIMIT).await }).await.unwrap();
        assert_eq!(result, Err(ProposeFailed::CannotSign));
        let leader = cluster.leader().unwrap();
        let author = cluster.ledger_of_node(leader).unwrap();
        let result = cluster.run_on_node(leader, async move { author.propose_checkpoint(LIMIT).await }).await.unwrap();
        assert_eq!(result, Ok(TxnOutcome::Accepted(2)));
        assert_eq!(request_read_index_at(&cluster, sealed).await.unwrap().revision.0, 2);
        assert!(ledger.status().proven);
    });
}

#[test]
fn leader_transfer_moves_leadership_to_another_node() {
    block_on_with_simulated_time(async {
        let cluster = start_initialized_cluster(7).await;
        let leader = cluster.leader().unwrap();
        let ledger = cluster.ledger_of_node(leader).unwrap();
        cluster.run_on_node(leader, async move { ledger.transfer_leader(LIMIT).await }).await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert_ne!(cluster.leader(), Some(leader));
        request_read_index_at(&cluster, leader).await.unwrap();
    });
}

#[test]
fn refuses_read_index_and_proposals_without_a_majority() {
    block_on_with_simulated_time(async {
        let mut cluster = start_initialized_cluster(8).await;
        request_read_index_at(&cluster, NodeId(3)).await.unwrap();
        for n in [1, 2] {
            cluster.crash_node(NodeId(n)).await;
        }
        assert_eq!(request_read_index_at(&cluster, NodeId(3)).await.unwrap_err(), LedgerUnavailable::NoQuorum);
        let ledger = cluster.ledger_of_node(NodeId(3)).unwrap();
        let result =
            cluster.run_on_node(NodeId(3), async move { ledger.propose_checkpoint(LIMIT).await }).await.unwrap();
        assert!(matches!(result, Err(ProposeFailed::NoQuorum | ProposeFailed::Unknown(_))), "{result:?}");
        cluster.start_node(NodeId(1)).await.unwrap();
        request_read_index_at(&cluster, NodeId(3)).await.unwrap();
    });
}
