//! Measures the data disk so that the node can keep a reserve of free space, and exports metrics on the audit log's disk usage.

use crate::config::{DaemonConfig, follow_audit_retention};
use claviger_rocks::{DiskSpace, RocksDisk};
use claviger_server::{DiskBudget, DiskUsage, Node};
use prometheus_client::metrics::{family::Family, gauge::Gauge};
use prometheus_client::registry::Registry;
use std::sync::{Arc, atomic::AtomicU64};
use std::time::Duration;
use tokio::task::JoinSet;

/// Time between two measurements. At 100,000 calls per second, the audit log uses 14 MB of the disk reserve in this time.
const MEASURE_INTERVAL: Duration = Duration::from_millis(500);
/// The metric's value if the disk is not filling up: 100 years.
const DAYS_MAX: f64 = 36_500.0;

type FloatGauge = Gauge<f64, AtomicU64>;

/// Starts the background tasks that watch the disk and limit the audit log. The tasks end when the returned set is dropped.
pub fn start_tasks(config: &DaemonConfig, node: &Arc<Node>, disk: &Arc<RocksDisk>) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(report_disk_usage_forever(node.clone(), disk.clone()));
    tasks.spawn(crate::slow_disk::report_sync_time_forever(node.clone(), disk.clone()));
    tasks.spawn(node.audit().clone().enforce_budget_forever());

    if let Some(file) = config.file.clone() {
        let audit = node.audit().clone();
        tasks.spawn(follow_audit_retention(file, config.audit_retention, move |limits| audit.set_retention(limits)));
    }
    tasks
}

/// Measures the disk in the background. API calls do not measure it themselves, because a disk can hang.
async fn report_disk_usage_forever(node: Arc<Node>, disk: Arc<RocksDisk>) {
    loop {
        let node = node.clone();
        let disk = disk.clone();
        // If a measurement fails, the node keeps using the previous measurement.
        let _ = tokio::task::spawn_blocking(move || measure(&disk).map(|usage| node.set_disk_usage(usage))).await;

        tokio::time::sleep(MEASURE_INTERVAL).await;
    }
}

fn measure(disk: &RocksDisk) -> Option<DiskUsage> {
    let DiskSpace { total_bytes, free_bytes, released_bytes } = disk.adjust_ballast().ok()?;
    Some(DiskUsage { total_bytes, free_bytes, released_bytes, database_bytes: disk.database_bytes().ok()? })
}

#[derive(Default)]
pub struct BudgetMetrics {
    reserve: Gauge,
    reserve_in_use: Gauge,
    days_until_full: FloatGauge,
    audit_size: Gauge,
    history_days: FloatGauge,
    top_caller: Family<[(&'static str, String); 1], FloatGauge>,
}

impl BudgetMetrics {
    pub fn register(r: &mut Registry) -> BudgetMetrics {
        let metrics = BudgetMetrics::default();
        metrics.days_until_full.set(DAYS_MAX);

        r.register("disk_reserve_bytes", "Free space that is kept for Raft and cluster roles", metrics.reserve.clone());
        r.register("disk_reserve_in_use", "1 while only the reserve is free", metrics.reserve_in_use.clone());
        r.register("disk_days_until_full", "Days until only the reserve is free", metrics.days_until_full.clone());
        r.register("audit_size_bytes", "Size of the audit files", metrics.audit_size.clone());
        r.register("audit_history_days", "Age of the oldest audit record", metrics.history_days.clone());
        let help = "The caller that causes most audit records, and its part of the recent ones";
        r.register("audit_top_caller_ratio", help, metrics.top_caller.clone());
        metrics
    }

    pub fn update(&self, budget: DiskBudget) {
        self.reserve.set(budget.reserve_bytes.cast_signed());
        self.reserve_in_use.set(budget.is_reserve_in_use.into());
        self.days_until_full.set(budget.days_until_full.map_or(DAYS_MAX, |days| days.min(DAYS_MAX)));
        self.audit_size.set(budget.audit_bytes.cast_signed());
        self.history_days.set(budget.history_days);

        self.top_caller.clear();
        if let Some((caller, ratio)) = budget.top_caller {
            self.top_caller.get_or_create(&[("caller", caller.to_string())]).set(ratio);
        }
    }
}
