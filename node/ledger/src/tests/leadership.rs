//! Three ledgers on a network that drops calls or is slow: who leads, and how long followers wait. The clock is simulated.

use super::network::FAR_ROUND_TRIP;
use super::split_brain::LedgerTestCluster;
use super::{LIMIT, empty_txn, run_with_paused_time};
use crate::{LedgerUnavailable, ReadScope};
use claviger_env::runtime;
use std::time::Duration;

/// A cluster whose connections are steady, its leader, and its two followers.
pub(super) async fn start_stable_cluster() -> (LedgerTestCluster, u8, [u8; 2]) {
    let cluster = LedgerTestCluster::start_initialized().await;
    runtime::sleep(LIMIT).await;
    let leader = leader_seen_by(&cluster, 1);
    (cluster, leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
}

pub(super) fn leader_seen_by(cluster: &LedgerTestCluster, node: u8) -> u8 {
    cluster.node(node).status().leader.unwrap().0 as u8
}

#[test]
fn leader_that_cannot_be_called_transfers_the_lead() {
    run_with_paused_time(async {
        let (cluster, leader, followers) = start_stable_cluster().await;
        cluster.network.dropped.lock().extend(followers.map(|follower| (follower, leader)));
        for follower in followers {
            cluster.node(follower).wait_for_read_index(Duration::from_millis(1_600)).await.unwrap();
        }
        let term = cluster.node(followers[0]).status().term;
        runtime::sleep(LIMIT * 12).await;
        assert_eq!(cluster.node(followers[0]).status().term, term, "the lead stays where it went");
    });
}

#[test]
fn leader_cut_from_one_follower_transfers_the_lead_to_the_other() {
    run_with_paused_time(async {
        let (cluster, leader, [cut, bridge]) = start_stable_cluster().await;
        cluster.network.dropped.lock().extend([(cut, leader), (leader, cut)]);
        cluster.node(cut).wait_for_read_index(Duration::from_secs(4)).await.unwrap();
        runtime::sleep(LIMIT * 12).await;
        assert_eq!([1, 2, 3].map(|node| leader_seen_by(&cluster, node)), [bridge; 3]);
    });
}

#[test]
fn leader_stays_while_a_follower_leaves_and_returns() {
    run_with_paused_time(async {
        let (cluster, leader, [away, _]) = start_stable_cluster().await;
        let term = cluster.node(leader).status().term;
        for away_ms in [700, 1_900, 2_600, 3_300, 20_100] {
            cluster.network.cut.lock().insert(away);
            runtime::sleep(Duration::from_millis(away_ms)).await;
            cluster.network.cut.lock().clear();
            runtime::sleep(LIMIT).await;
        }
        assert_eq!((leader_seen_by(&cluster, away), cluster.node(away).status().term), (leader, term));
    });
}

/// The follower has the shorter log, so only the quiet leader can serve.
#[test]
fn leader_without_a_majority_serves_again_soon_after_a_follower_returns() {
    for away_ms in (600..4_000).step_by(300) {
        run_with_paused_time(async {
            let (cluster, leader, [behind, lost]) = start_stable_cluster().await;
            cluster.set_isolated_nodes(&[behind]);
            cluster.propose_via_node(leader, empty_txn(&cluster.node(leader), 9)).await;

            cluster.set_isolated_nodes(&[behind, lost]);
            runtime::sleep(Duration::from_millis(away_ms)).await;
            cluster.set_isolated_nodes(&[lost]);

            let read = cluster.node(behind).wait_for_read_index(Duration::from_secs(2)).await;
            assert!(read.is_ok(), "after {away_ms} ms: {read:?}");
        });
    }
}

#[test]
fn leader_whose_process_ends_is_replaced_before_the_timeout() {
    // The follower that asks first may have the shorter log.
    for behind in 0..2 {
        run_with_paused_time(async {
            let (cluster, leader, followers) = start_stable_cluster().await;
            cluster.network.dropped.lock().insert((leader, followers[behind]));
            cluster.propose_via_node(leader, empty_txn(&cluster.node(leader), 9)).await;
            cluster.network.cut.lock().insert(leader);
            cluster.network.closed_ports.send_replace(followers.map(|follower| (follower, leader)).into());
            for follower in followers {
                cluster.node(follower).wait_for_read_index(Duration::from_millis(100)).await.unwrap();
                assert_eq!(leader_seen_by(&cluster, follower), followers[1 - behind]);
            }
        });
    }
}

#[test]
fn leader_stays_if_only_one_follower_at_a_time_finds_its_port_closed() {
    run_with_paused_time(async {
        let (cluster, leader, followers) = start_stable_cluster().await;
        let term = cluster.node(leader).status().term;
        for refused in followers {
            cluster.network.closed_ports.send_replace([(refused, leader)].into());
            runtime::sleep(LIMIT).await;
            cluster.network.closed_ports.send_replace([].into());
            runtime::sleep(Duration::from_millis(300)).await;
        }
        assert_eq!(
            [1, 2, 3].map(|node| (leader_seen_by(&cluster, node), cluster.node(node).status().term)),
            [(leader, term); 3]
        );
    });
}

#[test]
fn change_at_a_follower_does_not_wait_for_a_silent_leader() {
    run_with_paused_time(async {
        let (cluster, leader, followers) = start_stable_cluster().await;
        cluster.network.dropped.lock().extend(followers.iter().flat_map(|node| [(*node, leader), (leader, *node)]));
        let began = runtime::now();
        cluster.propose_via_node(followers[0], empty_txn(&cluster.node(followers[0]), 9)).await;
        let waited = runtime::now() - began;
        assert!(waited < Duration::from_millis(1_500), "{waited:?}");
    });
}

#[test]
fn follower_that_gets_no_entries_is_behind_before_the_deadline() {
    run_with_paused_time(async {
        let (cluster, leader, [deaf, other]) = start_stable_cluster().await;
        cluster.network.dropped.lock().extend([(leader, deaf), (other, deaf)]);
        cluster.propose_via_node(leader, empty_txn(&cluster.node(leader), 9)).await;
        let began = runtime::now();
        let stall = Duration::from_secs(1);
        assert_eq!(
            cluster.node(deaf).wait_for_read_index_or_stall(ReadScope::Everything, stall, stall * 30).await,
            Err(LedgerUnavailable::Behind)
        );
        assert!(runtime::now() - began < stall * 2);
    });
}

#[test]
fn far_follower_reads_within_four_round_trips_of_a_transfer() {
    run_with_paused_time(async {
        let (cluster, leader, [far, _]) = start_stable_cluster().await;
        cluster.network.far.lock().insert(far);
        for id in 2..=250 {
            cluster.propose_via_node(leader, empty_txn(&cluster.node(leader), id)).await;
        }
        // The far node has less of the log now, so the near one gets the lead.
        let began = runtime::now();
        cluster.node(leader).transfer_leader(LIMIT).await.unwrap();
        assert_ne!(leader_seen_by(&cluster, leader), far);
        cluster.node(far).wait_for_read_index(LIMIT).await.unwrap();
        let waited = runtime::now() - began;
        assert!(waited <= FAR_ROUND_TRIP * 4, "{waited:?}");
    });
}

#[test]
fn lead_settles_when_the_fault_follows_the_leader() {
    run_with_paused_time(async {
        let (cluster, leader, [cut, bridge]) = start_stable_cluster().await;
        let mut leaders = vec![leader];
        for _ in 0..600 {
            // During an election there is no leader, and the fault stays where it is.
            if let Some(leader) = cluster.node(bridge).status().leader.map(|leader| leader.0 as u8) {
                *cluster.network.dropped.lock() = [(cut, leader), (leader, cut)].into();
                leaders.push(leader);
            }
            runtime::sleep(Duration::from_millis(200)).await;
        }
        // Leaders are counted, not terms: an election may end without a winner.
        leaders.dedup();
        assert_eq!(leaders.len(), 3, "each of the two transfers the lead once: {leaders:?}");
    });
}

async fn time_reads_at(cluster: &LedgerTestCluster, node: u8, count: usize) -> Vec<Duration> {
    let mut times = Vec::new();
    for _ in 0..count {
        let began = runtime::now();
        cluster.node(node).wait_for_read_index(LIMIT).await.unwrap();
        times.push(runtime::now() - began);
    }
    times
}

#[test]
fn read_at_the_leader_takes_one_round_trip_to_the_nearest_voter() {
    for near in 0..2 {
        run_with_paused_time(async {
            let (cluster, leader, followers) = start_stable_cluster().await;
            cluster.network.far.lock().extend(followers);
            let times = time_reads_at(&cluster, leader, 20).await;
            assert_eq!(times.iter().find(|time| **time > FAR_ROUND_TRIP * 6 / 5), None);

            cluster.network.far.lock().remove(&followers[near]);
            let times = time_reads_at(&cluster, leader, 600).await;
            assert_eq!(times[1..].iter().find(|time| **time > FAR_ROUND_TRIP / 10), None);
        });
    }
}
