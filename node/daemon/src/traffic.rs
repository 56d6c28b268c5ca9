//! Counts connections, handshakes and requests at each listener.

use prometheus_client::{
    encoding::EncodeLabelSet,
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::Registry,
};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ListenerLabel {
    listener: &'static str,
}

/// The metrics of one listener. Clones share them.
#[derive(Clone, Default)]
pub struct ListenerMetrics {
    /// Open connections with a verified certificate or a valid token.
    pub connections: Gauge,
    /// Authenticated connections that were closed at once because of the connection limit.
    pub connections_refused: Counter,
    /// Handshakes that failed because of a refused certificate, a timeout, or eviction by newer handshakes. On a token port, the
    /// handshake lasts until the first valid token.
    pub handshakes_failed: Counter,
    /// Handshakes with a certificate that is due for renewal.
    pub handshakes_expiring: Counter,
    /// Requests that were not answered completely yet.
    pub requests: Gauge,
    /// Requests that were refused because there were too many. The caller can repeat them.
    pub requests_turned_away: Counter,
}

impl ListenerMetrics {
    /// Registers the metrics of each listener in `names`, and returns them in that order.
    pub fn register_for_each_listener<const N: usize>(
        r: &mut Registry,
        names: [&'static str; N],
    ) -> [ListenerMetrics; N] {
        let connections =
            register_family(r, "connections_open", "Open connections with an accepted certificate or token");
        let help =
            "Connections with an accepted certificate or token that were closed at once, because of limits.connections";
        let connections_refused = register_family(r, "connections_refused", help);

        let help = "Failed TLS handshakes: certificate not accepted, too slow, or displaced by newer ones";
        let handshakes_failed = register_family(r, "handshakes_failed", help);
        let help = "TLS handshakes with a certificate in the last sixth of its life";
        let handshakes_expiring = register_family(r, "handshakes_expiring", help);

        let requests = register_family(r, "requests_in_flight", "Requests that are not answered completely yet");
        let help = "Requests that were refused and can be repeated, because of limits.requests_in_flight";
        let requests_turned_away = register_family(r, "requests_turned_away", help);

        names.map(|listener| ListenerMetrics {
            connections: connections.get_or_create_owned(&ListenerLabel { listener }),
            connections_refused: connections_refused.get_or_create_owned(&ListenerLabel { listener }),
            handshakes_failed: handshakes_failed.get_or_create_owned(&ListenerLabel { listener }),
            handshakes_expiring: handshakes_expiring.get_or_create_owned(&ListenerLabel { listener }),
            requests: requests.get_or_create_owned(&ListenerLabel { listener }),
            requests_turned_away: requests_turned_away.get_or_create_owned(&ListenerLabel { listener }),
        })
    }

    /// Starts a handshake. It counts as failed unless [`HandshakeGuard::mark_succeeded`] is called.
    pub fn guard_counting_failed_handshake(&self) -> HandshakeGuard {
        HandshakeGuard { failed: self.handshakes_failed.clone(), done: false }
    }
}

fn register_family<M>(registry: &mut Registry, name: &str, help: &str) -> Family<ListenerLabel, M>
where
    M: Default + Clone,
    Family<ListenerLabel, M>: prometheus_client::registry::Metric + Clone,
{
    let family = Family::default();
    registry.register(name, help, family.clone());
    family
}

pub struct HandshakeGuard {
    failed: Counter,
    done: bool,
}

impl HandshakeGuard {
    /// Call this when the certificate is verified. On a token port, call this when the client has presented a token, or has
    /// disconnected before its timeout.
    pub fn mark_succeeded(mut self) {
        self.done = true;
    }
}

impl Drop for HandshakeGuard {
    fn drop(&mut self) {
        if !self.done {
            self.failed.inc();
        }
    }
}

/// Adds one to a gauge until it is dropped.
pub struct GaugeGuard(Gauge);

impl GaugeGuard {
    pub fn new(gauge: &Gauge) -> GaugeGuard {
        gauge.inc();
        GaugeGuard(gauge.clone())
    }
}

impl Drop for GaugeGuard {
    fn drop(&mut self) {
        self.0.dec();
    }
}
