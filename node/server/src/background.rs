//! The node's periodic tasks: probe the cluster, follow the seal and the HSM, open a static slot, expire old data.

use crate::api::{GrpcHealth, HealthReport};
use crate::audit_manager::AuditManager;
use crate::membership::Membership;
use crate::service::{PROBE_EVERY, Service, check_hsm_keys_loop, maintain_lease_loop, tick_cluster_time_loop};
use crate::task::spawn_detached;
use crate::unsealer::{Unsealer, auto_unseal_loop, maintain_barrier_terms_loop, merge_ceremonies_loop, probe_hsm_loop};
use claviger_core::decide;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::time::UnixMs;
use claviger_core::{buggify, mutation};
use claviger_env::{entropy, runtime};
use claviger_ledger::RaftRole;
use futures_util::future::select;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a node checks whether new shares are ready to be activated. The check is needed because the node that recorded the last
/// consent may have crashed before it activated them.
const RESHARING_CHECK_EVERY: Duration = Duration::from_secs(10);
/// How often a node checks whether all members support a higher feature level.
const FEATURE_LEVEL_CHECK_EVERY: Duration = Duration::from_secs(5);
/// How often a node checks whether its clock has jumped, and whether cluster time lags.
const CLOCK_CHECK_EVERY: Duration = Duration::from_secs(1);
/// Pause after a failed probe of the cluster.
const PROBE_RETRY_DELAY: Duration = Duration::from_millis(25);
/// How often the gRPC health service gets the result of the probe.
const HEALTH_EVERY: Duration = Duration::from_millis(200);
/// Longest wait for a read index, which the node needs before it completes interrupted audit records. Also the pause before a retry.
const CATCH_UP_WAIT: Duration = Duration::from_millis(500);
/// How often expired requests are removed.
const EXPIRE_EVERY: Duration = Duration::from_secs(60);
/// Interval between searches for expired requests, in cluster time. A search decrypts the request records of a whole day.
const REQUEST_SEARCH_EVERY_MS: u64 = 15 * 60_000;
/// How often a node with a static slot retries to open itself while its state is not confirmed yet.
const STATIC_UNSEAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// How often the first uses of keys and credentials are stored, and how many uses one transaction stores.
const STORE_USES_EVERY: Duration = Duration::from_secs(1);
const USES_PER_TRANSACTION: usize = 128;
/// Number of requests checked in one step, and the pause between steps. One transaction deletes fewer than twice this number.
const REQUESTS_PER_EXPIRY_STEP: usize = claviger_core::txn::WRITES_MAX / 2;
const EXPIRY_STEP_PAUSE: Duration = Duration::from_millis(20);

/// Starts the node's periodic tasks. Each ends when the node is dropped.
pub(crate) fn spawn_periodic_tasks(unsealer: &Arc<Unsealer>, health: GrpcHealth) {
    let service = &unsealer.service;
    unsealer.audit.start_background_tasks();

    spawn_detached(complete_interrupted_audit_records(Arc::downgrade(&unsealer.audit)));
    spawn_detached(probe_cluster_loop(Arc::downgrade(service)));
    spawn_detached(maintain_lease_loop(Arc::downgrade(service)));
    spawn_detached(report_health_loop(Arc::downgrade(service), health));

    spawn_detached(bind_audit_log_and_static_unseal_loop(Arc::downgrade(unsealer)));
    spawn_detached(expire_requests_and_approvals_loop(Arc::downgrade(service)));

    spawn_detached(finish_resharing_loop(Arc::downgrade(unsealer)));
    spawn_detached(probe_hsm_loop(Arc::downgrade(unsealer)));
    spawn_detached(crate::unsealer::check_slots_loop(Arc::downgrade(unsealer)));
    spawn_detached(auto_unseal_loop(Arc::downgrade(unsealer)));
    spawn_detached(merge_ceremonies_loop(Arc::downgrade(unsealer)));
    spawn_detached(maintain_barrier_terms_loop(Arc::downgrade(unsealer)));
    spawn_detached(raise_feature_level_loop(Arc::downgrade(&unsealer.membership)));

    spawn_detached(crate::key_schedule::rotate_and_destroy_due_keys_loop(Arc::downgrade(service)));
    spawn_detached(crate::key_schedule::finish_waiting_rotations_loop(Arc::downgrade(service)));
    spawn_detached(check_hsm_keys_loop(Arc::downgrade(service)));
    spawn_detached(store_last_use_loop(Arc::downgrade(service)));

    spawn_detached(watch_clock_and_cluster_time_loop(Arc::downgrade(service)));
    spawn_detached(tick_cluster_time_loop(Arc::downgrade(service)));
    spawn_detached(join_cluster_if_ticket_given(unsealer.membership.clone()));
}

/// Joins the cluster if the node has a join ticket. This task holds a strong reference to the service until the node has joined. That is
/// fine, because the node can do nothing else before it joins.
async fn join_cluster_if_ticket_given(membership: Arc<Membership>) {
    if let Some(ticket) = &membership.service.config.ticket {
        membership.join_cluster_with_retries(ticket).await;
    }
}

/// Activates new shares that all holders have accepted. A node does so at once if it recorded the last consent or is
/// the leader. Other nodes do so if the shares are still pending at the next check, because the leader may be sealed.
async fn finish_resharing_loop(unsealer: Weak<Unsealer>) {
    let Some(agreed) = unsealer.upgrade().map(|unsealer| unsealer.reshare_agreed.clone()) else { return };
    let mut was_pending = false;

    loop {
        let notified = runtime::timeout(RESHARING_CHECK_EVERY, agreed.notified()).await.is_ok();
        let Some(unsealer) = unsealer.upgrade() else { return };

        let is_pending = unsealer.has_agreed_shares_to_activate();
        let is_leader = unsealer.service.ledger.status().role == RaftRole::Leader;
        if is_pending
            && (notified || is_leader || was_pending)
            && let Err(why) = unsealer.activate_new_shares_if_agreed().await
        {
            tracing::warn!(%why, "all holders have accepted the new shares, but activating them failed; the node will retry");
        }

        was_pending = is_pending;
    }
}

async fn expire_requests_and_approvals_loop(service: Weak<Service>) {
    let mut next_search = UnixMs(0);
    loop {
        runtime::sleep(EXPIRE_EVERY).await;
        let Some(service) = service.upgrade() else { return };

        let now = service.ledger.applied_position().cluster_time;
        if now >= next_search {
            match service.delete_expired_requests().await {
                Ok(()) => next_search = now.plus_ms(REQUEST_SEARCH_EVERY_MS),
                Err(why) => tracing::debug!(%why, "expired requests wait"),
            }
        }
        if let Err(why) = service.delete_expired_approvals().await {
            tracing::debug!(%why, "expired approvals wait");
        }
    }
}

/// Snapshots contain cluster time, so cluster time must advance after an outage even if no transaction is decided.
async fn watch_clock_and_cluster_time_loop(service: Weak<Service>) {
    loop {
        runtime::sleep(CLOCK_CHECK_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        service.clock_watch.read_and_detect_jump();
        if service.seal.is_open() {
            service.sync_cluster_time_with_voter_clocks().await;
        }
    }
}

/// Periodically tries to raise the feature level. Also tries when the node opens, so that a new cluster has all features from its first
/// call.
async fn raise_feature_level_loop(membership: Weak<Membership>) {
    let Some(service) = membership.upgrade().map(|membership| membership.service.clone()) else { return };
    let wanted = service.feature_level.wanted.clone();
    let mut seal = service.seal.subscribe();
    drop(service);

    loop {
        let _ = runtime::timeout(FEATURE_LEVEL_CHECK_EVERY, select(pin!(wanted.notified()), seal.changed())).await;
        let Some(membership) = membership.upgrade() else { return };
        if let Err(why) = membership.raise_feature_level_if_all_support_it().await {
            tracing::debug!(%why, "cannot move to a higher feature level yet");
        }
    }
}

async fn store_last_use_loop(service: Weak<Service>) {
    loop {
        runtime::sleep(STORE_USES_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        // After an error the uses stay in the cache, for the next round.
        while service.store_batch_of_key_uses().await == Ok(true) {
            runtime::yield_now().await;
        }
        while service.store_batch_of_credential_uses().await == Ok(true) {
            runtime::yield_now().await;
        }
    }
}

impl Service {
    /// Stores one batch of key uses. Returns true if more uses may be pending.
    async fn store_batch_of_key_uses(&self) -> Result<bool, Error> {
        let (uses, txn) = {
            let opened = self.seal.unsealed_keys()?;
            let view = self.ledger.view();
            let uses = opened.key_cache.unstored_uses(USES_PER_TRANSACTION);
            if uses.is_empty() || view.feature_level() < FeatureLevel::KEY_LIFECYCLE {
                return Ok(false);
            }

            let txn = decide::store_last_use_days(
                &opened.txn_ctx(&view, self.env.clock.now()),
                &uses,
                &mut entropy::new_drbg(&*self.env.entropy),
            )?;
            (uses, txn)
        };

        if let Some(txn) = txn
            && !self.try_commit_once(txn).await?
        {
            return Ok(false);
        }

        self.seal.unsealed_keys()?.key_cache.mark_uses_stored(&uses);
        Ok(uses.len() == USES_PER_TRANSACTION)
    }

    /// Several nodes may run this at the same time. Only one of their transactions is accepted.
    async fn delete_expired_requests(&self) -> Result<(), Error> {
        let mut after = None;
        let mut expired = Vec::new();
        let is_small = buggify!("requests expire in small steps") || mutation!(FewRequestsExpire);
        let step_size = if is_small { 4 } else { REQUESTS_PER_EXPIRY_STEP };

        loop {
            let txn = {
                let opened = self.seal.unsealed_keys()?;
                let view = self.ledger.view();
                let txn_ctx = opened.txn_ctx(&view, self.env.clock.now());
                let found = decide::find_expired_requests(&txn_ctx, after, step_size);
                after = found.next;
                expired.extend(found.records);

                let is_full = expired.len() >= step_size || after.is_none();
                let batch = if is_full { std::mem::take(&mut expired) } else { Vec::new() };
                decide::delete_expired_request_records(&txn_ctx, &batch, &mut entropy::new_drbg(&*self.env.entropy))
            };

            if let Some(txn) = txn {
                self.try_commit_once(txn).await?;
            }
            if after.is_none() || mutation!(FewRequestsExpire) {
                return Ok(());
            }
            runtime::sleep(EXPIRY_STEP_PAUSE).await;
        }
    }

    async fn delete_expired_approvals(&self) -> Result<(), Error> {
        let approvals_txn = {
            let opened = self.seal.unsealed_keys()?;
            let view = self.ledger.view();
            let txn_ctx = opened.txn_ctx(&view, self.env.clock.now());
            decide::delete_expired_and_old_approvals(&txn_ctx, &mut entropy::new_drbg(&*self.env.entropy))?
        };
        if let Some(txn) = approvals_txn {
            self.try_commit_once(txn).await?;
        }
        Ok(())
    }
}

async fn probe_cluster_loop(service: Weak<Service>) {
    loop {
        let Some(service) = service.upgrade() else { return };
        let pause = if service.probe.run_once(&service.seal).await { PROBE_EVERY } else { PROBE_RETRY_DELAY };
        service.update_cut_off_state();
        drop(service);
        runtime::sleep(pause).await;
    }
}

/// Passes the node's health on to the clients that watch it. A change of the seal or of the audit log is passed on at once.
async fn report_health_loop(service: Weak<Service>, health: GrpcHealth) {
    let Some((mut open, mut usable)) =
        service.upgrade().map(|s| (s.seal.subscribe(), s.audit_log.subscribe_to_writability()))
    else {
        return;
    };
    let mut reported = HealthReport::default();
    loop {
        drop((open.borrow_and_update(), usable.borrow_and_update()));
        let Some(service) = service.upgrade() else { return };
        service.update_cut_off_state();
        let report = HealthReport::of(&service);
        drop(service);

        if report != reported {
            health.publish(report).await;
            reported = report;
        }
        let _ = runtime::timeout(HEALTH_EVERY, select(open.changed(), usable.changed())).await;
    }
}

/// Completes the audit records that a crash left without an outcome. This runs once, when the node first opens after it starts. It does
/// not handle the records of calls to the current process, which are completed in the usual way.
async fn complete_interrupted_audit_records(audit: Weak<AuditManager>) {
    let Some((mut open, mut usable)) =
        audit.upgrade().map(|a| (a.service.seal.subscribe(), a.service.audit_log.subscribe_to_writability()))
    else {
        return;
    };

    loop {
        let now_open = *open.borrow_and_update();
        drop(usable.borrow_and_update());
        let Some(audit) = audit.upgrade() else { return };

        // A crash may have lost the newest part of the state, including its intents. The Raft log still holds that part, so catch up
        // first.
        if now_open && audit.service.ledger.wait_for_read_index(CATCH_UP_WAIT).await.is_err() {
            drop(audit);
            runtime::sleep(CATCH_UP_WAIT).await;
            continue;
        }

        if now_open && is_ok_or_warn_of_leftover_intents(audit.resolve_leftover_intents().await) {
            return;
        }
        drop(audit);
        if select(open.changed(), usable.changed()).await.factor_first().0.is_err() {
            return;
        }
    }
}

fn is_ok_or_warn_of_leftover_intents(result: Result<(), Error>) -> bool {
    if let Err(why) = &result {
        tracing::warn!(%why, "cannot log the outcomes of calls that a crash interrupted; retrying when the node next opens");
    }
    result.is_ok()
}

/// Watches the applied position of the ledger. After each change, binds the audit log to its cluster, and opens the node with its static
/// key if it has one.
async fn bind_audit_log_and_static_unseal_loop(unsealer: Weak<Unsealer>) {
    let Some(mut position) = unsealer.upgrade().map(|s| s.service.ledger.subscribe_to_applied_position()) else {
        return;
    };

    loop {
        position.borrow_and_update();
        let Some(unsealer) = unsealer.upgrade() else { return };
        let must_retry = unsealer.open_with_static_key_or_ask_for_retry().await;

        if let Some(lineage) = unsealer.service.ledger.lineage()
            && let Err(why) = unsealer.service.audit_log.bind_to_cluster(lineage)
        {
            tracing::error!(%why, "the audit log cannot be written");
        }
        drop(unsealer);

        let changed = if must_retry {
            runtime::timeout(STATIC_UNSEAL_RETRY_DELAY, position.changed()).await.unwrap_or(Ok(()))
        } else {
            position.changed().await
        };
        if changed.is_err() {
            return;
        }
    }
}

impl Unsealer {
    /// Opens the node with its static key, once the cluster is initialized. Returns true if the caller must retry because the node's
    /// state is not confirmed yet.
    async fn open_with_static_key_or_ask_for_retry(&self) -> bool {
        let Some(key) = self.service.config.unseal.static_key() else { return false };
        if self.service.seal.is_open()
            || self.service.is_witness()
            || self.was_seal_requested()
            || self.service.ledger.view().newest_config().is_none()
        {
            return false;
        }

        if let Err(why) = self.check_ready_to_open().await {
            tracing::warn!(%why, "the key file cannot open the node yet");
            return true;
        }
        if let Err(why) = self.open_with_key_file(key) {
            tracing::error!(%why, "the key file does not open the node");
        }
        false
    }
}
