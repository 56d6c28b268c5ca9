//! Metrics of the process and its host. They are exported together with the node's own metrics.

use crate::{disk_budget::BudgetMetrics, metrics_server, tls::LiveTls};
use claviger_rocks::RocksDisk;
use claviger_server::Node;
use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge, info::Info},
    registry::{Registry, Unit},
};
use std::sync::{Arc, atomic::Ordering::Relaxed};
use std::time::Duration;

const CLOCK_OFFSET_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CertificateLabel {
    certificate: &'static str,
}

struct ProcessMetrics {
    expiry: Family<CertificateLabel, Gauge>,
    lifetime: Family<CertificateLabel, Gauge>,
    reload_failures: Counter,
    reload_successful: Gauge,
    disk_free: Gauge,
    database_size: Gauge,
}

impl ProcessMetrics {
    fn register(r: &mut Registry) -> ProcessMetrics {
        let build = [("version", claviger_version::VERSION), ("commit", claviger_version::COMMIT)];
        r.register("build", "The version and the commit of clavigerd", Info::new(build));

        let expiry = Family::default();
        let help = "Time until a certificate of this node, or of an authority that it trusts, expires; negative \
                    afterwards";
        r.register_with_unit("tls_certificate_expiry", help, Unit::Seconds, Family::clone(&expiry));

        let lifetime = Family::default();
        let help = "Time from the start of a certificate or CA to its expiry";
        r.register_with_unit("tls_certificate_lifetime", help, Unit::Seconds, Family::clone(&lifetime));

        let reload_failures = Counter::default();
        let help = "Times that changed certificate files could not be read, so that the node kept the old ones";
        r.register("tls_reload_failures", help, reload_failures.clone());

        let reload_successful = Gauge::default();
        let help = "1 unless the newest certificate files could not be read";
        r.register("tls_last_reload_successful", help, reload_successful.clone());

        let disk_free = Gauge::default();
        r.register_with_unit("disk_free", "Free space on the disk of the data folder", Unit::Bytes, disk_free.clone());

        let database_size = Gauge::default();
        let help = "Size of the state and of Raft's log in the node's database";
        r.register_with_unit("database_size", help, Unit::Bytes, database_size.clone());

        ProcessMetrics { expiry, lifetime, reload_failures, reload_successful, disk_free, database_size }
    }

    fn update(&self, tls: &LiveTls, disk: &RocksDisk) {
        for (certificate, seconds) in tls.seconds_until_expiry() {
            self.expiry.get_or_create(&CertificateLabel { certificate }).set(seconds);
        }
        for (certificate, period) in &tls.configs().expiries {
            let seconds = (period.lifetime_ms() / 1_000).cast_signed();
            self.lifetime.get_or_create(&CertificateLabel { certificate }).set(seconds);
        }

        let (failures, successful) = tls.reload_failures_and_last_success();
        self.reload_failures.inner().store(failures, Relaxed);
        self.reload_successful.set(i64::from(successful));

        if let Ok(bytes) = disk.free_bytes() {
            self.disk_free.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
        if let Ok(bytes) = disk.database_bytes() {
            self.database_size.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        }
    }
}

/// Renders all metrics at each scrape.
pub fn metrics_renderer(node: Arc<Node>, tls: Arc<LiveTls>, disk: Arc<RocksDisk>) -> metrics_server::MetricsRenderer {
    let metrics = node.metrics().with_prefixed_registry(ProcessMetrics::register);
    let budget_metrics = node.metrics().with_prefixed_registry(BudgetMetrics::register);
    node.metrics().with_prefixed_registry(|registry| crate::slow_disk::register_metric(registry, &disk));

    Arc::new(move || {
        metrics.update(&tls, &disk);
        if let Some(budget) = node.audit().measure_disk_budget() {
            budget_metrics.update(budget);
        }
        node.metrics_text()
    })
}

/// Measures the clock offset in the background, because a scrape must not wait for other nodes.
pub async fn measure_clock_offset_forever(node: Arc<Node>) {
    loop {
        tokio::time::sleep(CLOCK_OFFSET_INTERVAL).await;
        node.service().update_clock_offset_metric().await;
    }
}
