//! Whether this node can answer calls that use keys. gRPC health, Transit, KMIP and a metric all report this one value.

use crate::seal::Seal;
use crate::service::read_view::READ_VIEW_AGE_MAX;
use crate::service::{Service, to_unavailable_reason};
use claviger_core::error::UnavailableReason;
use claviger_core::name::Revision;
use claviger_core::policy::NodeSealState;
use claviger_env::clock::Clock;
use claviger_env::runtime;
use claviger_ledger::{Ledger, LedgerUnavailable, ReadScope};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Pause between two successful probes. A probe itself may take `READ_VIEW_AGE_MAX`, so a failure is detected within 2.5 s.
pub(crate) const PROBE_EVERY: Duration = Duration::from_millis(500);
/// How long a call waits for the cluster while the probe is failing. The wait is short, so that gRPC clients that ignore health checks
/// soon try the next node.
const WAIT_WHILE_FAILING: Duration = Duration::from_millis(250);

impl Service {
    /// Fails with the reason if callers should choose another node. A node that is draining, or that its peers have not found yet, fails
    /// this check but still answers calls.
    pub fn check_health(&self) -> Result<(), UnavailableReason> {
        if self.is_draining() {
            return Err(UnavailableReason::Stopping);
        }

        self.check_can_answer()?;
        if self.ledger.is_found_by_voters() { Ok(()) } else { Err(UnavailableReason::NotReachedByPeers) }
    }

    /// Fails with the reason if a call that uses a key would fail now.
    pub fn check_can_answer(&self) -> Result<(), UnavailableReason> {
        self.check_own_state().map_err(|reason| self.name_expired_peer_certificate(reason))?;
        self.check_server_certificate()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.load(Ordering::Relaxed)
    }

    /// As [`Service::check_health`], but also fails on a cut-off node. The node's status reports this result, because released clients
    /// use the status to choose a node.
    pub fn check_health_with_current_data(&self) -> Result<(), UnavailableReason> {
        self.check_health()?;
        self.cut_off_time_left().map_or(Ok(()), |_| Err(UnavailableReason::CutOff))
    }

    fn check_own_state(&self) -> Result<(), UnavailableReason> {
        match self.current_seal_state() {
            _ if *self.stopping.borrow() => Err(UnavailableReason::Stopping),
            NodeSealState::Uninitialized => Err(UnavailableReason::NotInitialized),
            NodeSealState::Sealed if self.is_witness() => Err(UnavailableReason::Witness),
            NodeSealState::Sealed => Err(UnavailableReason::Sealed),
            NodeSealState::Open if self.audit_log.is_unwritable() => Err(UnavailableReason::AuditLogFull),
            NodeSealState::Open => match self.probe.failure_or_overdue().filter(|_| self.cut_off_time_left().is_none())
            {
                Some(failure) => Err(failure),
                None if self.audit_log.is_reserve_in_use() => Err(UnavailableReason::AuditLogFull),
                None => Ok(()),
            },
        }
    }
}

/// Finds out regularly whether this node can read fresh state.
pub(crate) struct ClusterProbe {
    ledger: Ledger,
    clock: Arc<dyn Clock>,
    /// Why the last probe failed; none if it succeeded.
    failure: Mutex<Option<UnavailableReason>>,
}

impl ClusterProbe {
    pub(crate) fn new(ledger: Ledger, clock: Arc<dyn Clock>) -> Self {
        ClusterProbe { ledger, clock, failure: Mutex::default() }
    }

    /// Probes the cluster, and returns true on success. Like a call, the probe gets a read index and applies the log up to it. That step
    /// is skipped if a call has just done it. The probe also runs while the node is sealed, so that the result is known when the node
    /// opens.
    pub(crate) async fn run_once(&self, seal: &Seal) -> bool {
        let failure = if self.has_read_index_confirmed_within(PROBE_EVERY) {
            None
        } else {
            self.read_fresh_state().await.err().map(to_unavailable_reason)
        };

        let before = std::mem::replace(&mut *self.failure.lock(), failure);
        if seal.is_open() {
            match (before, failure) {
                (None, Some(why)) => tracing::warn!(%why, "the node cannot answer calls"),
                (Some(_), None) => tracing::info!("the node answers calls again"),
                _ => {}
            }
        }

        failure.is_none()
    }

    /// Gets a read index, and waits until the log is applied up to it. On a slow disk the read index can be too old by then. In that case
    /// the probe asks for a new read index, as a call would.
    async fn read_fresh_state(&self) -> Result<(), LedgerUnavailable> {
        let deadline = runtime::now() + READ_VIEW_AGE_MAX + 2 * self.ledger.slow_disk_allowance();
        while !deadline.remaining().is_zero() {
            self.ledger
                .wait_for_read_index_or_stall(
                    ReadScope::WithoutAuditHeadsAfter(Revision::ZERO),
                    READ_VIEW_AGE_MAX,
                    deadline.remaining(),
                )
                .await?;
            if self.has_read_index_confirmed_within(READ_VIEW_AGE_MAX) {
                return Ok(());
            }
        }

        Err(LedgerUnavailable::Behind)
    }

    /// Returns how long a call may wait for a leader, and for progress in applying the log. The wait is shorter while the probe fails.
    pub(in crate::service) fn limit_leader_wait(&self, configured: Duration) -> Duration {
        match self.current_failure() {
            Some(_) => configured.min(WAIT_WHILE_FAILING),
            None => configured,
        }
    }

    /// Why the last probe failed, unless a call has succeeded since.
    pub(super) fn current_failure(&self) -> Option<UnavailableReason> {
        let failure = *self.failure.lock();
        failure.filter(|_| !self.has_read_index_confirmed_within(READ_VIEW_AGE_MAX))
    }

    /// Returns the probe's failure, or `NoQuorum` if the probe is overdue. It is overdue if the process has just started, or was paused.
    fn failure_or_overdue(&self) -> Option<UnavailableReason> {
        self.current_failure().or_else(|| self.is_overdue().then_some(UnavailableReason::NoQuorum))
    }

    /// The time limit is longer on a slow disk, which may have delayed both the last probe and the current probe.
    fn is_overdue(&self) -> bool {
        !self.has_read_index_confirmed_within(
            2 * PROBE_EVERY + 3 * self.ledger.slow_disk_allowance() + READ_VIEW_AGE_MAX,
        )
    }

    fn has_read_index_confirmed_within(&self, limit: Duration) -> bool {
        self.ledger.last_confirmed_round_start().is_some_and(|at| self.clock.boottime().saturating_sub(at) < limit)
    }
}

/// Returns the name of the reason as listed in `docs/errors.md`, or an empty string for a healthy node.
pub(crate) fn not_serving_reason(health: Result<(), UnavailableReason>) -> &'static str {
    match health {
        Ok(()) => "",
        Err(UnavailableReason::PeerCertificateExpired) => "peer_certificate_expired",
        Err(UnavailableReason::ServerCertificateExpired) => "server_certificate_expired",
        Err(UnavailableReason::CutOff) => "cut_off",
        Err(UnavailableReason::NotReachedByPeers) => "not_reached_by_peers",
        Err(UnavailableReason::Witness) => "witness",
        Err(reason) => reason.kind().as_str(),
    }
}
