//! Metrics of the seal, the ceremony, the audit log and the read index, set at each scrape.

use super::{NodeMetricsSample, SecondsGauge, register_gauge, to_gauge_value};
use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeMetric, MetricEncoder};
use prometheus_client::metrics::{MetricType, family::Family, gauge::Gauge};
use prometheus_client::registry::{Registry, Unit};
use std::fmt;
use std::sync::Arc;

/// A gauge that is left out of the output while it has no value.
#[derive(Clone, Debug, Default)]
pub(super) struct OptionalGauge(pub Arc<Mutex<Option<f64>>>);

impl EncodeMetric for OptionalGauge {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> Result<(), fmt::Error> {
        let value = *self.0.lock();
        value.map_or(Ok(()), |value| encoder.encode_gauge(&value))
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Gauge
    }

    fn is_empty(&self) -> bool {
        self.0.lock().is_none()
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ShareLabel {
    share: u32,
}

pub(super) struct StateMetrics {
    open: Gauge,
    serving: Gauge,
    cut_off: Gauge,
    cut_off_time_left: OptionalGauge,
    witness: Gauge,
    ceremony_open: Gauge,
    ceremony_shares: Gauge,
    audit_records: Gauge,
    audit_unsigned_records: Gauge,
    audit_log_failed: Gauge,
    barrier_terms: Gauge,
    barrier_age: OptionalGauge,
    hsm_up: OptionalGauge,
    hsm_opens_node: OptionalGauge,
    hsm_keys_missing: OptionalGauge,
    cluster_time: OptionalGauge,
    clock_leapt: Gauge,
    pub clock_offset: OptionalGauge,
    shares: Family<ShareLabel, SecondsGauge>,
}

impl StateMetrics {
    pub fn register(r: &mut Registry) -> Self {
        let barrier_age = OptionalGauge::default();
        let help = "Time since the last confirmed read barrier began";
        r.register_with_unit("barrier_age", help, Unit::Seconds, barrier_age.clone());

        let cut_off_time_left = OptionalGauge::default();
        let help = "How long this cut-off node goes on using keys; absent unless it is cut off";
        r.register_with_unit("cut_off_time_left", help, Unit::Seconds, cut_off_time_left.clone());

        let hsm_up = OptionalGauge::default();
        let hsm_help = "1 while the node's HSM works; absent without an HSM";
        r.register("hsm_up", hsm_help, hsm_up.clone());

        let hsm_opens_node = OptionalGauge::default();
        let help = "1 while the node's HSM unlocks a slot that opens the node; absent with neither HSM nor slot";
        r.register("hsm_opens_node", help, hsm_opens_node.clone());

        let hsm_keys_missing = OptionalGauge::default();
        let help =
            "Key versions that the node's HSM should hold, but lacks; absent while sealed, and before the first check";
        r.register("hsm_keys_missing", help, hsm_keys_missing.clone());

        let cluster_time = OptionalGauge::default();
        let help = "The time that the nodes have agreed on, since 1970; absent before the initialization";
        r.register_with_unit("cluster_time", help, Unit::Seconds, cluster_time.clone());

        let clock_offset = OptionalGauge::default();
        let help = "How far this node's clock is ahead of the other voters' clocks; absent if none of them responds";
        r.register_with_unit("clock_offset", help, Unit::Seconds, clock_offset.clone());

        let shares = Family::default();
        let shares_help = "When the holder of this share last proved it, since 1970; 0 for never";
        r.register_with_unit("share_proven_time", shares_help, Unit::Seconds, shares.clone());

        let terms_help =
            "Barrier terms that records may be encrypted under: 1 when all are under the newest; 0 while sealed";
        let open_help = "1 while the node holds the root key, 0 while it is sealed";
        let ceremony_help = "1 while the node hosts an unseal ceremony that waits for shares";
        let shares_help = "Shares that the ceremony on this node has received";
        let unsigned_help = "Records of this node's audit log that the node has not signed yet";

        StateMetrics {
            open: register_gauge(r, "seal_open", open_help),
            serving: register_gauge(r, "serving", "1 while the node can answer calls that use keys"),
            cut_off: register_gauge(r, "cut_off", "1 while the node uses keys without a leader"),
            cut_off_time_left,
            witness: register_gauge(r, "witness", "1 if the node never gets the root key"),
            ceremony_open: register_gauge(r, "ceremony_open", ceremony_help),
            ceremony_shares: register_gauge(r, "ceremony_shares", shares_help),
            audit_records: register_gauge(r, "audit_pages", "Records in this node's audit log"),
            audit_unsigned_records: register_gauge(r, "audit_unsigned_pages", unsigned_help),
            audit_log_failed: register_gauge(r, "audit_book_failed", "1 while the audit log cannot be written"),
            barrier_terms: register_gauge(r, "barrier_terms", terms_help),
            barrier_age,
            hsm_up,
            hsm_opens_node,
            hsm_keys_missing,
            cluster_time,
            clock_offset,
            clock_leapt: register_gauge(r, "clock_leapt", "1 for a day after the clock of this node has leapt"),
            shares,
        }
    }

    pub fn update(&self, sample: &NodeMetricsSample) {
        self.open.set(i64::from(sample.open));
        self.serving.set(i64::from(sample.serving));
        self.cut_off.set(i64::from(sample.cut_off_time_left.is_some()));
        *self.cut_off_time_left.0.lock() = sample.cut_off_time_left.map(|left| left.as_secs_f64());
        self.witness.set(i64::from(sample.is_witness));

        self.ceremony_open.set(i64::from(sample.ceremony_shares.is_some()));
        self.ceremony_shares.set(to_gauge_value(sample.ceremony_shares.unwrap_or(0) as u64));

        self.audit_records.set(to_gauge_value(sample.audit_records));
        self.audit_unsigned_records.set(to_gauge_value(sample.audit_unsigned_records));
        self.audit_log_failed.set(i64::from(sample.audit_log_failed));

        self.barrier_terms.set(to_gauge_value(sample.barrier_terms as u64));
        *self.barrier_age.0.lock() = sample.barrier_age.map(|age| age.as_secs_f64());

        *self.hsm_up.0.lock() = sample.hsm_up.map(|up| f64::from(u8::from(up)));
        *self.hsm_opens_node.0.lock() = sample.hsm_opens_node.map(|opens| f64::from(u8::from(opens)));
        *self.hsm_keys_missing.0.lock() = sample.hsm_keys_missing.map(f64::from);

        *self.cluster_time.0.lock() = (sample.cluster_time.0 > 0).then(|| sample.cluster_time.0 as f64 / 1e3);
        self.clock_leapt.set(i64::from(sample.clock_leapt));

        // Refill the gauges at each scrape, because the number of shares may have gone down.
        self.shares.clear();
        for (index, proven) in &sample.shares {
            let seconds = proven.map_or(0.0, |time| time.0 as f64 / 1e3);
            self.shares.get_or_create(&ShareLabel { share: u32::from(*index) }).set(seconds);
        }
    }
}
