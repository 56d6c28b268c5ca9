//! Maintains this learner's lease for the rule `serve_cut_off`, and finds lease holders that might not have applied a change yet.

use crate::service::{ReadOptions, Service};
use claviger_core::cluster::member_list::MemberRole;
use claviger_core::decide::{self, ClusterKeyPolicy, LEASE_HOLDER_SLACK_MS, LEASE_RENEWAL_MS, Lease};
use claviger_core::error::Error;
use claviger_core::name::{NodeId, Revision};
use claviger_env::network::FrameKind;
use claviger_env::{entropy, runtime};
use claviger_ledger::{LedgerView, RaftRole};
use claviger_proto::peer::v1 as peer;
use futures_util::future::join_all;
use parking_lot::Mutex;
use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(250);
const RENEW_EVERY: Duration = Duration::from_millis(LEASE_RENEWAL_MS);
/// A learner that is about to be removed takes no new lease for this long.
const REMOVAL_PAUSE: Duration = Duration::from_secs(30);
/// How long a lease holder may take to apply a change, and the pause before it is asked again.
const CONFIRMATION_WAIT: Duration = Duration::from_secs(1);
const CONFIRMATION_RETRY_DELAY: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(crate) struct OwnLease {
    /// An atomic instead of a lock, because every call reads it.
    is_held: AtomicBool,
    state: Mutex<LeaseState>,
}

#[derive(Default)]
struct LeaseState {
    held: Option<HeldLease>,
    /// The node takes no new lease before this time, in boottime.
    paused_until: Duration,
    /// The cached value of the rule `serve_cut_off`. A cut-off node needs it for each call, so the key policy is decoded only once per
    /// revision.
    rule: Duration,
    rule_read_at: Option<Revision>,
}

#[derive(Clone, Copy)]
struct HeldLease {
    /// When this node began to request the lease, in boottime. The time is read before the lease's transaction is decided.
    requested_at: Duration,
    serve_cut_off: Duration,
}

impl OwnLease {
    fn replace(&self, state: &mut LeaseState, held: Option<HeldLease>) {
        state.held = held;
        self.is_held.store(held.is_some(), Ordering::Relaxed);
    }
}

fn read_rule(view: &LedgerView) -> Duration {
    let policy = ClusterKeyPolicy::from_view(view);
    Duration::from_millis(policy.map_or(0, |policy| policy.serve_cut_off_ms))
}

pub(crate) async fn maintain_lease_loop(service: Weak<Service>) {
    loop {
        runtime::sleep(CHECK_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        if let Err(why) = service.renew_or_end_own_lease().await {
            tracing::debug!(%why, "cannot update this node's lease yet");
        }
    }
}

impl Service {
    pub(super) fn holds_lease(&self) -> bool {
        self.lease.is_held.load(Ordering::Relaxed)
    }

    /// Returns the time until which this node may use keys without a leader, if its last confirmed round began at `confirmed_at`. Both
    /// times are in boottime.
    pub(super) fn end_of_own_lease(&self, confirmed_at: Duration) -> Option<Duration> {
        let view = self.ledger.view();
        let revision = view.applied_position().revision;

        let mut state = self.lease.state.lock();
        let held = state.held?;
        if state.rule_read_at != Some(revision) {
            state.rule = read_rule(&view);
            state.rule_read_at = Some(revision);
        }
        let allowed = held.serve_cut_off.min(state.rule);

        let latest_start = held.requested_at + Duration::from_millis(LEASE_HOLDER_SLACK_MS);
        Some(confirmed_at.min(latest_start) + allowed)
    }

    /// Returns the duration of the rule `serve_cut_off` from this node's local records, or zero if the rule is off.
    pub(crate) fn serve_cut_off_rule(&self) -> Duration {
        read_rule(&self.ledger.view())
    }

    /// Returns the leases in this node's local records.
    pub(crate) fn read_leases(&self) -> Vec<Lease> {
        let view = self.ledger.view();
        decide::read_leases(&view, view.applied_position().cluster_time).unwrap_or_default()
    }

    pub(crate) fn find_lease_of(&self, node: NodeId) -> Option<Lease> {
        self.read_leases().into_iter().find(|lease| lease.node == node)
    }

    /// Returns true if this node has no vote, and is not about to get one.
    pub(super) fn is_learner(&self) -> bool {
        let view = self.ledger.view();
        let role = view.member_list().and_then(|list| list.member(self.config.node)).map(|member| member.role);
        role == Some(MemberRole::Learner) && self.ledger.raft_role() == RaftRole::Learner
    }

    async fn renew_or_end_own_lease(&self) -> Result<(), Error> {
        let rule = self.serve_cut_off_rule();
        let wants_lease = !rule.is_zero() && self.seal.is_open() && self.is_learner();

        let is_due = {
            let mut state = self.lease.state.lock();
            if !wants_lease {
                self.lease.replace(&mut state, None);
            }
            let is_recent =
                |held: HeldLease| held.serve_cut_off == rule && self.elapsed_since(held.requested_at) < RENEW_EVERY;
            self.boottime() >= state.paused_until && !state.held.is_some_and(is_recent)
        };
        if !self.seal.is_open() || self.probe.current_failure().is_some() {
            return Ok(());
        }

        if wants_lease && is_due {
            self.take_own_lease().await?;
        } else if !wants_lease && self.find_lease_of(self.config.node).is_some() {
            self.try_commit_once(self.decide_end_of_lease(self.config.node)?).await?;
        }
        Ok(())
    }

    async fn take_own_lease(&self) -> Result<(), Error> {
        let requested_at = self.boottime();
        self.sync_cluster_time_with_voter_clocks().await;

        let read_view = self.await_read_view(ReadOptions::default()).await?;
        let serve_cut_off = Duration::from_millis(ClusterKeyPolicy::from_view(&read_view.ledger)?.serve_cut_off_ms);
        if self.must_compare_clocks(&read_view.ledger) {
            return Ok(());
        }

        let txn = {
            let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, self.env.clock.now());
            let drbg = &mut entropy::new_drbg(&*self.env.entropy);
            decide::take_lease(&txn_ctx, self.config.node, read_view.revision(), drbg)?
        };
        drop(read_view);

        // Before proposing, shorten the held lease to the new lease's duration. The ledger may replace the held lease with the shorter new
        // lease even if this node never learns the outcome of the proposal.
        if let Some(held) = &mut self.lease.state.lock().held {
            held.serve_cut_off = held.serve_cut_off.min(serve_cut_off);
        }

        if self.try_commit_once(txn).await? {
            let mut state = self.lease.state.lock();
            if requested_at >= state.paused_until {
                self.lease.replace(&mut state, Some(HeldLease { requested_at, serve_cut_off }));
            }
        }
        Ok(())
    }

    fn decide_end_of_lease(&self, node: NodeId) -> Result<claviger_core::txn::Txn, Error> {
        let opened = self.seal.unsealed_keys()?;
        let view = self.ledger.view();
        let drbg = &mut entropy::new_drbg(&*self.env.entropy);
        Ok(decide::end_lease(&opened.txn_ctx(&view, self.env.clock.now()), node, drbg)?)
    }

    /// Called when another member is about to remove this node.
    pub(crate) fn stop_relying_on_lease(&self) {
        let mut state = self.lease.state.lock();
        state.paused_until = self.boottime() + REMOVAL_PAUSE;
        self.lease.replace(&mut state, None);
    }

    /// Ends the lease of a learner that is about to be removed, if the learner answers. Otherwise the lease stays until it expires.
    pub(crate) async fn ask_learner_to_end_lease(&self, node: NodeId) -> Result<(), Error> {
        const ATTEMPTS_MAX: usize = 3;

        for _ in 0..ATTEMPTS_MAX {
            if self.find_lease_of(node).is_none() {
                break;
            }

            // Decide the transaction first, so that it conflicts with any lease that the learner takes later.
            let txn = self.decide_end_of_lease(node)?;
            let request = peer::StatusRequest { end_lease: true, ..Default::default() };
            let answer =
                self.call_peer::<_, peer::StatusResponse>(node, FrameKind::Status, &request, CONFIRMATION_WAIT).await;
            if answer.is_err() || self.try_commit_once(txn).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns the leases of learners that may be using keys and have not confirmed that they have applied `revision`.
    pub(in crate::service) async fn find_leases_without_revision(&self, revision: Revision) -> Vec<Lease> {
        let deadline = runtime::now() + CONFIRMATION_WAIT;
        let confirm = async |lease: Lease| loop {
            let report = self.query_node_status(lease.node).await.report;
            if report.is_some_and(|report| report.revision >= revision.0 || report.seal() != peer::PeerSeal::Open) {
                return None;
            }
            if deadline.remaining().is_zero() {
                return Some(lease);
            }
            runtime::sleep(CONFIRMATION_RETRY_DELAY).await;
        };

        join_all(self.read_leases().into_iter().map(confirm)).await.into_iter().flatten().collect()
    }
}
