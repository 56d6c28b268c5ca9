//! Disk rollbacks under a bare ledger: which node detects them, by what evidence, and what the affected node stops
//! doing. Also the behaviour of a node while its rollback check is still running.

use claviger_core::name::NodeId;
use claviger_core::txn::Outcome;
use claviger_env::disk::{Batch, Disk, Space};
use claviger_env::network::{FrameKind, PeerCertificate};
use claviger_ledger::{Fatal, Forgotten, Revision, RolledBack, StartFailed, Timings, Unavailable};
use claviger_proto::peer::v1::{AcquaintReply, AcquaintRequest, BarrierRequest, Envelope};
use claviger_sim::bare::cluster::Cluster;
use claviger_sim::disk::{Extent, Honesty};
use claviger_sim::network::{Weather, frame};
use claviger_sim::trace::Trace;
use prost::Message;
use std::sync::Arc;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(5);
const OLD: NodeId = NodeId(3);

fn simulate(future: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().unwrap().block_on(future);
}

async fn founded(seed: u64) -> Cluster {
    let trace = Arc::new(Trace::new(seed, None));
    let mut cluster = Cluster::new(seed, Timings::default(), trace, Weather::FAIR, Honesty::Honest);
    for n in 1..=3 {
        cluster.start(NodeId(n)).await.unwrap();
    }
    assert_eq!(cluster.init().await, Outcome::Accepted(1));
    cluster
}

async fn read_index(cluster: &Cluster, node: NodeId) -> Result<Revision, Unavailable> {
    let ledger = cluster.ledger(node).unwrap();
    cluster.run_on(node, async move { ledger.read_index(LIMIT).await }).await.unwrap()
}

/// Commits one transaction through the leader.
async fn change(cluster: &Cluster) {
    read_index(cluster, NodeId(1)).await.unwrap();
    let leader = cluster.leader().unwrap();
    let ledger = cluster.ledger(leader).unwrap();
    let told = cluster.run_on(leader, async move { ledger.checkpoint(LIMIT).await }).await.unwrap();
    assert!(matches!(told, Ok(Outcome::Accepted(_))), "{told:?}");
}

/// The rollbacks that node 3 has reported as fatal errors.
fn rolled_back(cluster: &Cluster) -> Vec<RolledBack> {
    let fatal = cluster.fatal().into_iter().filter(|(node, _)| *node == OLD);
    fatal.map(|(_, why)| if let Fatal::RolledBack(what) = why { what } else { panic!("{why}") }).collect()
}

#[test]
fn an_old_copy_is_named_by_the_first_that_answers_and_takes_no_part() {
    simulate(async {
        let mut cluster = founded(1).await;
        change(&cluster).await;
        cluster.crash(OLD).await;
        let copy = cluster.nodes[&OLD].disk.copy();
        cluster.start(OLD).await.unwrap();
        tokio::time::sleep(LIMIT).await;
        change(&cluster).await;
        cluster.crash(OLD).await;
        cluster.nodes[&OLD].disk.put_back(&copy, Extent::Whole);

        cluster.start(OLD).await.unwrap();
        tokio::time::sleep(LIMIT).await;
        let [RolledBack { known_by: Some(_), lost: Forgotten::Life { start: 2 } }] = rolled_back(&cluster)[..] else {
            panic!("{:?}", rolled_back(&cluster));
        };
        assert!(cluster.ledger(OLD).unwrap().status().asking, "and it stays out");
        assert!(read_index(&cluster, OLD).await.is_err());
        read_index(&cluster, NodeId(1)).await.unwrap();
    });
}

/// The copy was taken while the node ran, and it has not restarted since. So only the length of its log reveals the
/// rollback.
#[test]
fn a_log_that_is_shorter_than_was_acknowledged_is_named_though_no_start_was_lost() {
    simulate(async {
        let mut cluster = founded(2).await;
        change(&cluster).await;
        let copy = cluster.nodes[&OLD].disk.copy();
        for _ in 0..3 {
            change(&cluster).await;
        }
        tokio::time::sleep(LIMIT).await;
        cluster.crash(OLD).await;
        cluster.nodes[&OLD].disk.put_back(&copy, Extent::Whole);
        cluster.start(OLD).await.unwrap();
        tokio::time::sleep(LIMIT).await;
        let [RolledBack { lost: Forgotten::Log { .. }, .. }] = rolled_back(&cluster)[..] else {
            panic!("{:?}", rolled_back(&cluster));
        };
    });
}

/// The leader that counted the entries is down. It had passed the count to the other follower, which stored it.
#[test]
fn what_the_leader_knew_is_known_when_it_is_gone() {
    simulate(async {
        let mut cluster = founded(3).await;
        for _ in 0..3 {
            let leader = cluster.leader().unwrap();
            if leader != OLD {
                break;
            }
            let ledger = cluster.ledger(leader).unwrap();
            cluster.run_on(leader, async move { ledger.transfer_leader(LIMIT).await }).await.unwrap().unwrap();
            tokio::time::sleep(LIMIT).await;
        }
        let leader = cluster.leader().filter(|leader| *leader != OLD).unwrap();
        let other = NodeId(3 - leader.0);
        change(&cluster).await;
        let copy = cluster.nodes[&OLD].disk.copy();
        change(&cluster).await;
        tokio::time::sleep(LIMIT).await;
        for node in [OLD, leader, other] {
            cluster.crash(node).await;
        }
        cluster.nodes[&OLD].disk.put_back(&copy, Extent::Whole);
        for node in [OLD, other] {
            cluster.start(node).await.unwrap();
        }
        tokio::time::sleep(LIMIT).await;
        let [RolledBack { known_by, lost: Forgotten::Log { .. } }] = rolled_back(&cluster)[..] else {
            panic!("{:?}", rolled_back(&cluster));
        };
        assert_eq!(known_by, Some(other));
    });
}

#[test]
fn old_tables_and_a_lost_vote_are_named_by_the_watermark_before_anything_is_written() {
    simulate(async {
        let mut cluster = founded(4).await;
        let copy = cluster.nodes[&OLD].disk.copy();
        change(&cluster).await;
        tokio::time::sleep(LIMIT).await;
        cluster.crash(OLD).await;
        let disk = cluster.nodes[&OLD].disk.clone();
        let now = disk.copy();
        disk.put_back(&copy, Extent::Tables);
        let before = disk.image();
        let refused = cluster.start(OLD).await.unwrap_err();
        assert!(matches!(refused, StartFailed::RolledBack(RolledBack { known_by: None, .. })), "{refused}");
        assert_eq!(disk.image(), before, "nothing was written");

        disk.put_back(&now, Extent::Tables);
        let mut lost = Batch::default();
        lost.delete(Space::Raft, &b"vote"[..]);
        disk.write(lost).await.unwrap();
        let refused = cluster.start(OLD).await.unwrap_err();
        let StartFailed::RolledBack(RolledBack { known_by: None, lost: Forgotten::Vote { held: None, .. } }) = refused
        else {
            panic!("{refused}");
        };
        disk.put_back(&now, Extent::Tables);
        cluster.start(OLD).await.unwrap();
        read_index(&cluster, OLD).await.unwrap();
    });
}

#[test]
fn nodes_that_start_at_once_answer_each_other_and_one_alone_asks_on() {
    simulate(async {
        let mut cluster = founded(5).await;
        change(&cluster).await;
        for n in 1..=3 {
            cluster.crash(NodeId(n)).await;
        }
        cluster.start(NodeId(1)).await.unwrap();
        tokio::time::sleep(LIMIT).await;
        let first = cluster.ledger(NodeId(1)).unwrap();
        assert!(first.status().asking && first.status().leader.is_none());
        let term = first.status().term;
        cluster.start(NodeId(2)).await.unwrap();
        tokio::time::sleep(LIMIT).await;
        assert!(!first.status().asking && first.status().term > term, "two of three have answered, and elect");
        read_index(&cluster, NodeId(2)).await.unwrap();
        cluster.start(NodeId(3)).await.unwrap();
        read_index(&cluster, NodeId(3)).await.unwrap();
        assert_eq!(cluster.fatal(), []);
        tokio::time::sleep(LIMIT * 2).await;
        let known = |by: u64, of: u64| cluster.ledger(NodeId(by)).unwrap().known_starts(NodeId(of));
        assert_eq!([known(1, 3), known(2, 3), known(3, 1), known(3, 2)], [2; 4], "every node learns of every start");
    });
}

/// Otherwise a node that was retired while all were down would never learn of it, and its check would never end.
#[test]
fn who_still_asks_tells_how_the_cluster_stands_and_confirms_nothing() {
    simulate(async {
        let mut cluster = founded(6).await;
        for n in 1..=3 {
            cluster.crash(NodeId(n)).await;
        }
        cluster.start(NodeId(1)).await.unwrap();
        tokio::time::sleep(LIMIT).await;
        let ledger = cluster.ledger(NodeId(1)).unwrap();
        assert!(ledger.status().asking);
        let member = ledger.roster().unwrap().member(NodeId(2)).unwrap().clone();
        let (lineage, sender_disk) = (ledger.lineage().unwrap().0.to_vec(), member.disk.0.to_vec().into());
        let envelope =
            Envelope { lineage: lineage.clone().into(), sender: 2, sender_disk, target: 1, feature_level: 2 };
        let from = PeerCertificate { key: member.key, claims: NodeId(2) };
        let req = async |frame| {
            let ledger = ledger.clone();
            cluster.run_on(NodeId(1), async move { ledger.handle(from, frame).await }).await.unwrap()
        };
        let read_index = BarrierRequest { envelope: Some(envelope), leads: None }.encode_to_vec();
        let refused = req(frame(FrameKind::ReadIndex, read_index)).await.unwrap_err();
        assert!(refused.contains("still asks the other nodes"), "{refused}");
        let request = AcquaintRequest { lineage: lineage.into(), ..AcquaintRequest::default() }.encode_to_vec();
        let told = AcquaintReply::decode(req(frame(FrameKind::Discovery, request)).await.unwrap()).unwrap();
        assert!(!told.founding.is_empty() && !told.links.is_empty() && !told.roster.is_empty());
    });
}
