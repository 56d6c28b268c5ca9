//! Reports how long the disk's syncs take: as a metric, in the node's status, and in the log.

use claviger_core::time::SLOW_SYNC;
use claviger_rocks::RocksDisk;
use claviger_server::Node;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const BUCKET_SECONDS: [f64; 11] = [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5];
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub fn register_metric(registry: &mut Registry, disk: &RocksDisk) {
    let histogram = Histogram::new(BUCKET_SECONDS);
    let help = "Time that the disk of the data folder takes to make a write durable";
    registry.register_with_unit("disk_sync_duration", help, Unit::Seconds, histogram.clone());

    disk.sync_times().set_observer(move |took| histogram.observe(took.as_secs_f64()));
}

pub async fn report_sync_time_forever(node: Arc<Node>, disk: Arc<RocksDisk>) {
    let folder = disk.path().display().to_string();
    let mut next_warning = Instant::now();
    let mut has_warned = false;

    loop {
        let sync_time = disk.sync_times().typical();
        node.ledger().set_disk_sync_time(sync_time);

        let sync_ms = sync_time.as_millis() as u64;
        if sync_time > SLOW_SYNC && Instant::now() >= next_warning {
            tracing::warn!(
                sync_ms,
                folder,
                "the disk is slow, which delays changes and elections; check what else uses it"
            );
            next_warning = Instant::now() + WARNING_INTERVAL;
            has_warned = true;
        } else if sync_time <= SLOW_SYNC && has_warned {
            tracing::info!(sync_ms, folder, "the disk is fast again");
            has_warned = false;
        }

        tokio::time::sleep(REPORT_INTERVAL).await;
    }
}
