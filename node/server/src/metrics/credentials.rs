//! Metrics of credentials and issuers. They are absent while the node is sealed.

use super::SecondsGauge;
use super::state::OptionalGauge;
use claviger_core::name::Segment;
use claviger_core::time::UnixMs;
use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::{Registry, Unit};
use std::collections::BTreeMap;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct IssuerLabel {
    issuer: String,
}

#[derive(Default)]
pub(crate) struct CredentialMetricsSample {
    /// The issuers that have a refresher.
    pub refreshed_issuers: Vec<Segment>,
    /// The earliest expiry among the credentials that are in use.
    pub next_expiry: Option<UnixMs>,
}

#[derive(Default)]
pub(crate) struct CredentialMetrics {
    last_refreshes: Mutex<BTreeMap<Segment, UnixMs>>,
    refresh_times: Family<IssuerLabel, SecondsGauge>,
    next_expiry: OptionalGauge,
}

impl CredentialMetrics {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let metrics = CredentialMetrics::default();
        let help =
            "When this node last received the issuer's keys from its refresher, or first saw the issuer, since 1970";
        registry.register_with_unit("issuer_refresh_timestamp", help, Unit::Seconds, metrics.refresh_times.clone());
        let help = "When the next credential expires that was used in the last 30 days, since 1970";
        registry.register_with_unit("credential_expiry_timestamp", help, Unit::Seconds, metrics.next_expiry.clone());
        metrics
    }

    pub fn note_refresh(&self, issuer: Segment, now: UnixMs) {
        self.last_refreshes.lock().insert(issuer, now);
    }

    pub fn update(&self, sample: &CredentialMetricsSample, now: UnixMs) {
        let seconds = |time: UnixMs| time.0 as f64 / 1e3;
        let mut last_refreshes = self.last_refreshes.lock();
        last_refreshes.retain(|issuer, _| sample.refreshed_issuers.contains(issuer));

        self.refresh_times.clear();
        for issuer in &sample.refreshed_issuers {
            let time = *last_refreshes.entry(issuer.clone()).or_insert(now);
            self.refresh_times.get_or_create(&IssuerLabel { issuer: issuer.to_string() }).set(seconds(time));
        }

        *self.next_expiry.0.lock() = sample.next_expiry.map(seconds);
    }
}
