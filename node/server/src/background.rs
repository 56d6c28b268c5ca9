//! The node's periodic tasks: probe the cluster, follow the seal and the HSM, open a static slot, expire old data.

use crate::api::Health;
use crate::audit::AuditManager;
use crate::membership::Membership;
use crate::node::task;
use crate::service::{PROBE_EVERY, Service};
use crate::unsealer::{Unsealer, attend, follow_terms, gather, probe};
use claviger_core::decide;
use claviger_core::error::Error;
use claviger_core::feature_level::FeatureLevel;
use claviger_core::{buggify, mutation};
use claviger_env::{entropy, runtime};
use claviger_ledger::RaftRole;
use futures_util::future::select;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// How often a node checks for new shares that are ready to be used: the node that recorded the last consent may have crashed.
const RESHARING_EVERY: Duration = Duration::from_secs(10);
/// How often a node checks whether all members support a higher feature level.
const LEVEL_EVERY: Duration = Duration::from_secs(5);
/// How often a node checks whether its clock has leapt, and whether cluster time lags.
const TIME_EVERY: Duration = Duration::from_secs(1);
/// Pause after a failed probe of the cluster.
const PROBE_AGAIN: Duration = Duration::from_millis(25);
/// How often the gRPC health service gets the result of the probe.
const HEALTH_EVERY: Duration = Duration::from_millis(200);
/// How often expired requests are removed.
const EXPIRE_EVERY: Duration = Duration::from_secs(60);
/// How often a node with a static slot checks whether its state is confirmed.
const STATIC_AGAIN: Duration = Duration::from_secs(1);
/// How often first uses of keys are stored, and how many in one transaction.
const USES_EVERY: Duration = Duration::from_secs(1);
const USES_AT_ONCE: usize = 128;
/// Requests that are checked at once, and the pause between such steps. A transaction deletes less than twice as many.
const REQUESTS_AT_ONCE: usize = claviger_core::txn::WRITES_MAX / 2;
const STEP_EVERY: Duration = Duration::from_millis(20);

/// Starts the node's periodic tasks. Each ends when the node is dropped.
pub(crate) fn start(unsealer: &Arc<Unsealer>, health: Health) {
    let service = &unsealer.service;
    unsealer.audit.start();
    task(close_left_open(Arc::downgrade(&unsealer.audit)));
    task(probe_cluster(Arc::downgrade(service)));
    task(report_health(Arc::downgrade(service), health));
    task(follow_ledger(Arc::downgrade(unsealer)));
    task(expire_requests(Arc::downgrade(service)));
    task(finish_resharing(Arc::downgrade(unsealer)));
    task(probe(Arc::downgrade(unsealer)));
    task(attend(Arc::downgrade(unsealer)));
    task(gather(Arc::downgrade(unsealer)));
    task(follow_terms(Arc::downgrade(unsealer)));
    task(raise_feature_level(Arc::downgrade(&unsealer.membership)));
    task(crate::key_schedule::run(Arc::downgrade(service)));
    task(store_last_use(Arc::downgrade(service)));
    task(keep_time(Arc::downgrade(service)));
    task(join(unsealer.membership.clone()));
}

/// Keeps the service alive until the node belongs to a cluster; it can do nothing else before.
async fn join(membership: Arc<Membership>) {
    if let Some(ticket) = &membership.service.config.ticket {
        membership.join(ticket).await;
    }
}

/// Activates new shares that all holders have accepted. A node does so at once if it recorded the last consent or is
/// the leader. Other nodes do so if the shares are still pending at the next check, because the leader may be sealed.
async fn finish_resharing(unsealer: Weak<Unsealer>) {
    let Some(agreed) = unsealer.upgrade().map(|unsealer| unsealer.agreed.clone()) else { return };
    let mut waited = false;
    loop {
        let told = runtime::timeout(RESHARING_EVERY, agreed.notified()).await.is_ok();
        let Some(unsealer) = unsealer.upgrade() else { return };
        let (waits, leads) = (unsealer.new_shares_wait(), unsealer.service.ledger.status().role == RaftRole::Leader);
        if waits
            && (told || leads || waited)
            && let Err(why) = unsealer.finish_resharing().await
        {
            tracing::warn!(%why, "new shares that all holders accepted could not replace the old ones yet; the node \
                                  tries again");
        }
        waited = waits;
    }
}

async fn expire_requests(service: Weak<Service>) {
    loop {
        runtime::sleep(EXPIRE_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        if let Err(why) = service.delete_expired().await {
            tracing::debug!(%why, "expired requests wait");
        }
    }
}

/// Snapshots contain cluster time, so it must advance even if nothing is decided after an outage.
async fn keep_time(service: Weak<Service>) {
    loop {
        runtime::sleep(TIME_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        service.clock_watch.read();
        if service.seal.is_open() {
            service.compare_clocks().await;
        }
    }
}

async fn raise_feature_level(membership: Weak<Membership>) {
    let Some(wanted) = membership.upgrade().map(|membership| membership.service.level_wanted.clone()) else { return };
    loop {
        let _ = runtime::timeout(LEVEL_EVERY, wanted.notified()).await;
        let Some(membership) = membership.upgrade() else { return };
        if let Err(why) = membership.raise_feature_level().await {
            tracing::debug!(%why, "a higher feature level waits");
        }
    }
}

async fn store_last_use(service: Weak<Service>) {
    loop {
        runtime::sleep(USES_EVERY).await;
        let Some(service) = service.upgrade() else { return };
        // After an error the uses stay in the cache, for the next round.
        while service.store_some_uses().await == Ok(true) {
            runtime::yield_now().await;
        }
    }
}

impl Service {
    /// Stores one batch of key uses. Returns true if more uses may be pending.
    async fn store_some_uses(&self) -> Result<bool, Error> {
        let (uses, txn) = {
            let (opened, view) = (self.seal.opened()?, self.ledger.view());
            let uses = opened.key_cache.uses(USES_AT_ONCE);
            if uses.is_empty() || view.feature_level() < FeatureLevel::KEY_LIFECYCLE {
                return Ok(false);
            }
            let txn = decide::note_uses(
                &opened.txn_ctx(&view, self.env.clock.now()),
                &uses,
                &mut entropy::drbg(&*self.env.entropy),
            )?;
            (uses, txn)
        };
        if let Some(txn) = txn
            && !self.bookkeeping(txn).await?
        {
            return Ok(false);
        }
        self.seal.opened()?.key_cache.forget_uses(&uses);
        Ok(uses.len() == USES_AT_ONCE)
    }

    /// Deletes all expired requests and approvals. Several nodes do this; one of them is accepted.
    async fn delete_expired(&self) -> Result<(), Error> {
        let (mut after, mut expired) = (None, Vec::new());
        let is_small = buggify!("requests expire in small steps") || mutation!(FewRequestsExpire);
        let at_once = if is_small { 4 } else { REQUESTS_AT_ONCE };
        loop {
            let txn = {
                let (opened, view) = (self.seal.opened()?, self.ledger.view());
                let txn_ctx = opened.txn_ctx(&view, self.env.clock.now());
                let found;
                (found, after) = decide::expired_requests(&txn_ctx, after, at_once);
                expired.extend(found);
                let is_full = expired.len() >= at_once || after.is_none();
                let batch = if is_full { std::mem::take(&mut expired) } else { Vec::new() };
                decide::delete_requests(&txn_ctx, &batch, &mut entropy::drbg(&*self.env.entropy))
            };
            if let Some(txn) = txn {
                self.bookkeeping(txn).await?;
            }
            if after.is_none() || mutation!(FewRequestsExpire) {
                break;
            }
            runtime::sleep(STEP_EVERY).await;
        }
        let petitions = {
            let (opened, view) = (self.seal.opened()?, self.ledger.view());
            let txn_ctx = opened.txn_ctx(&view, self.env.clock.now());
            decide::expire_approvals(&txn_ctx, &mut entropy::drbg(&*self.env.entropy))?
        };
        if let Some(txn) = petitions {
            self.bookkeeping(txn).await?;
        }
        Ok(())
    }
}

async fn probe_cluster(service: Weak<Service>) {
    loop {
        let Some(service) = service.upgrade() else { return };
        let pause = if service.probe_cluster().await { PROBE_EVERY } else { PROBE_AGAIN };
        drop(service);
        runtime::sleep(pause).await;
    }
}

/// Passes the node's health on to the clients that watch it. A change of the seal or of the audit log is passed on at once.
async fn report_health(service: Weak<Service>, health: Health) {
    let Some((mut open, mut usable)) = service.upgrade().map(|s| (s.seal.follow(), s.audit_log.follow_usable())) else {
        return;
    };
    let mut reported = false;
    loop {
        drop((open.borrow_and_update(), usable.borrow_and_update()));
        let Some(serving) = service.upgrade().map(|service| service.check_health().is_ok()) else { return };
        if serving != reported {
            health.set_serving(serving).await;
            reported = serving;
        }
        let _ = runtime::timeout(HEALTH_EVERY, select(open.changed(), usable.changed())).await;
    }
}

/// Completes the audit records that a crash left without an outcome, when the node first opens after its start. The
/// running process completes its own records.
async fn close_left_open(audit: Weak<AuditManager>) {
    let Some((mut open, mut usable)) =
        audit.upgrade().map(|a| (a.service.seal.follow(), a.service.audit_log.follow_usable()))
    else {
        return;
    };
    loop {
        let now_open = *open.borrow_and_update();
        drop(usable.borrow_and_update());
        let Some(audit) = audit.upgrade() else { return };
        if now_open && settled(audit.close_left_open().await) {
            return;
        }
        drop(audit);
        if select(open.changed(), usable.changed()).await.factor_first().0.is_err() {
            return;
        }
    }
}

fn settled(closed: Result<(), Error>) -> bool {
    if let Err(why) = &closed {
        tracing::warn!(%why, "calls that a crash interrupted get their outcome in the audit book at the next opening");
    }
    closed.is_ok()
}

/// Follows the ledger: binds the audit log to its cluster, and opens a static slot.
async fn follow_ledger(unsealer: Weak<Unsealer>) {
    let Some(mut revision) = unsealer.upgrade().map(|s| s.service.ledger.subscribe()) else { return };
    loop {
        revision.borrow_and_update();
        let Some(unsealer) = unsealer.upgrade() else { return };
        let again = unsealer.open_static().await;
        if let Some(lineage) = unsealer.service.ledger.lineage()
            && let Err(why) = unsealer.service.audit_log.belong(lineage)
        {
            tracing::error!(%why, "the audit book cannot be written");
        }
        drop(unsealer);
        let news = match again {
            true => runtime::timeout(STATIC_AGAIN, revision.changed()).await.unwrap_or(Ok(())),
            false => revision.changed().await,
        };
        if news.is_err() {
            return;
        }
    }
}

impl Unsealer {
    /// Opens the node with its static key, once the cluster is initialized. True if it must be tried again, because the node's state is not
    /// confirmed yet.
    async fn open_static(&self) -> bool {
        let Some(key) = self.service.config.unseal.static_key() else { return false };
        if self.service.seal.is_open() || self.sealed_by_hand() || self.service.ledger.view().head().is_none() {
            return false;
        }
        if let Err(why) = self.ready_to_open().await {
            tracing::warn!(%why, "the key file cannot open the node yet");
            return true;
        }
        if let Err(why) = self.open_by_file(key) {
            tracing::error!(%why, "the key file does not open the node");
        }
        false
    }
}
