//! Tests key schedules when the clock of the only voter jumps.

use super::algorithms::{call, days};
use super::key_lifecycle::rotating;
use super::*;
use claviger_core::key::DAY_MS;
use claviger_core::time::UnixMs;
use claviger_env::clock::Clock;
use std::sync::atomic::AtomicI64;

const WALK_EVERY: Duration = Duration::from_secs(10);

struct SettableClock {
    right: Arc<dyn Clock>,
    days_ahead: AtomicI64,
}

impl Clock for SettableClock {
    fn now(&self) -> UnixMs {
        UnixMs(self.right.now().0.saturating_add_signed(self.days_ahead.load(Ordering::Relaxed) * DAY_MS as i64))
    }
    fn awake_and_asleep(&self) -> Duration {
        self.right.awake_and_asleep()
    }
}

impl SettableClock {
    async fn leap_to(&self, days_ahead: i64, lasts: Duration) {
        self.days_ahead.store(days_ahead, Ordering::Relaxed);
        runtime::sleep(lasts).await;
    }

    /// Days from the true time until `time`, rounded.
    fn days_until(&self, time: Option<prost_types::Timestamp>) -> i64 {
        (time.unwrap().seconds - (self.right.now().0 / 1_000) as i64 + 43_200).div_euclid(86_400)
    }
}

async fn node_with_settable_clock() -> (TestNode, Arc<SettableClock>) {
    let mut cluster = TestCluster::stopped(&[], false, false);
    let env = cluster.worlds.get_mut(&1).unwrap();
    let clock = Arc::new(SettableClock { right: env.clock.clone(), days_ahead: AtomicI64::new(0) });
    env.clock = clock.clone();
    (TestNode::found_in(&cluster, |config| NodeConfig { period_min: WALK_EVERY, ..config }).await, clock)
}

impl TestNode {
    async fn destroy_all(&self, name: &str) {
        call!(
            self.admin,
            KeysClient.destroy_key_version(DestroyKeyVersionRequest { name: key(name), all_versions: true })
        )
        .unwrap();
    }
}

#[test]
fn a_short_leap_destroys_nothing_and_moves_no_schedule() {
    simulate(async {
        let (node, clock) = node_with_settable_clock().await;
        node.destroy_all("a").await;
        assert_eq!(node.try_create("k", rotating(days(30))).await, "ok");
        runtime::sleep(2 * WALK_EVERY).await;
        assert!(node.node.metrics_text().contains("claviger_clock_leapt 0"));
        for days_ahead in [40, -40] {
            clock.leap_to(days_ahead, 3 * WALK_EVERY).await;
        }
        node.destroy_all("b").await;
        clock.leap_to(0, 3 * WALK_EVERY).await;

        assert!(node.node.metrics_text().contains("claviger_clock_leapt 1"));
        for name in ["a", "b"] {
            let version = node.get(name).await.versions[0];
            assert_eq!(
                (version.state(), clock.days_until(version.destroy_time)),
                (v1::KeyVersionState::DestroyScheduled, 30)
            );
        }
        let key = node.get("k").await;
        assert_eq!((key.primary_version, clock.days_until(key.next_rotation_time)), (1, 30));
        assert!(node.node.ledger().revision().cluster_time.since_ms(clock.right.now()) < DAY_MS / 24);
    });
}

#[test]
fn schedules_return_with_the_clock_though_cluster_time_cannot() {
    simulate(async {
        let (node, clock) = node_with_settable_clock().await;
        let settled = Duration::from_secs(12 * 60);
        clock.leap_to(40, Duration::ZERO).await;
        // Advance cluster time as a node would if it had started with this clock.
        node.node.ledger().move_time(clock.now(), WALK_EVERY).await.unwrap().unwrap();
        assert_eq!(node.try_create("during", rotating(days(30))).await, "ok");
        assert_eq!(clock.days_until(node.get("during").await.next_rotation_time), 70);

        clock.leap_to(0, Duration::ZERO).await;
        assert_eq!(node.try_create("after", rotating(days(30))).await, "ok");
        assert_eq!(clock.days_until(node.get("after").await.next_rotation_time), 30);
        runtime::sleep(settled).await;
        let key = node.get("during").await;
        assert_eq!((key.primary_version, clock.days_until(key.next_rotation_time)), (1, 30));
    });
}
