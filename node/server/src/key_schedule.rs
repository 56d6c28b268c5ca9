//! Scans all keys and destroyed objects, and rotates or destroys those that are due. The scan also adds a rotation schedule to keys that
//! were created before the key policy required one. Every open node runs the scan, because the leader may be sealed. If several nodes
//! propose the same change, only one proposal is accepted.

mod waiting_rotations;

pub(crate) use waiting_rotations::finish_waiting_rotations_loop;

use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::audit::AuditRecord;
use claviger_core::codec::Canonical;
use claviger_core::decide::{
    self, ClusterKeyPolicy, NEEDS_RSA_KEY, TxnContext, TxnMetadata, UpdateKeyRequest, VoterClocks, subject,
};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::keys::key::{KeyRecord, RotationSchedule};
use claviger_core::mutation;
use claviger_core::name::Revision;
use claviger_core::object::ObjectPath;
use claviger_core::policy::Operation;
use claviger_core::secret::SecretBytes;
use claviger_core::time::{DAY_MS, UnixMs};
use claviger_core::txn::Txn;
use claviger_env::{entropy, runtime};
use std::sync::{Arc, Weak};
use std::time::Duration;

const SCAN_EVERY: Duration = Duration::from_secs(3_600);
/// Time between attempts while the node is sealed or has no majority.
const RETRY_DELAY: Duration = Duration::from_secs(60);
/// Number of keys that one step reads. Reading this many keys takes about as long as serving one call.
const KEYS_PER_STEP: usize = 128;
const STEP_PAUSE: Duration = Duration::from_millis(20);

/// Scans the keys periodically, until the node is dropped.
pub(crate) async fn rotate_and_destroy_due_keys_loop(service: Weak<Service>) {
    let Some(pause_max) = service.upgrade().map(|service| service.config.period_min) else { return };
    let mut pause = RETRY_DELAY;
    let mut was_open = false;

    loop {
        runtime::sleep(pause.min(pause_max)).await;
        let Some(service) = service.upgrade() else { return };

        let scan =
            ScheduleScan { service: &service, may_destroy: was_open, clocks: None, second_region_revision: None };
        let result = scan.rotate_and_destroy_all_due().await;

        was_open = result.is_ok() || (was_open && service.seal.is_open());
        pause = if result.is_ok() { SCAN_EVERY } else { RETRY_DELAY };
        if let Err(Error::Internal(why)) = result {
            tracing::error!(%why, "keys cannot be rotated and destroyed by schedule");
        }
    }
}

struct ScheduleScan<'a> {
    service: &'a Arc<Service>,
    /// False in the first scan after the node was opened. This gives operators an hour to restore versions before they are destroyed.
    /// Such versions may have become due while operators could not act, or may be due again in a restored snapshot.
    may_destroy: bool,
    /// The voters' clocks. Fetched once per scan, because each fetch takes a second if a voter is down.
    clocks: Option<VoterClocks>,
    /// Fetched once per scan, like `clocks`.
    second_region_revision: Option<Revision>,
}

impl ScheduleScan<'_> {
    /// After a failure, the scan makes no more changes, but keeps counting the overdue keys.
    async fn rotate_and_destroy_all_due(mut self) -> Result<(), Error> {
        let service = self.service;
        let mut after = None;
        let mut overdue = 0;
        let mut rotated = Ok(true);
        let mut unreadable = 0;

        while !service.ledger.is_restore_rehearsal() {
            let now = self.now_without_leap();
            let keys = decide::scan_keys_of_all_tenants(
                &service.seal.unsealed_keys()?.txn_ctx(&service.ledger.view(), now),
                after,
                KEYS_PER_STEP,
            );

            unreadable += keys.iter().filter(|(_, key)| key.is_err()).count() as i64;
            for key in keys.iter().filter_map(|(_, key)| key.as_ref().ok()) {
                let is_due = key.is_rotation_due(now) || key.versions_due_for_destruction(now).next().is_some();
                let schedule = find_schedule_required_by_rule(service, key);
                if rotated.is_ok() && (is_due || schedule.is_some() || key.is_rotation_too_far_ahead(now)) {
                    rotated = match schedule {
                        Some(schedule) => self.store_schedule_and_rotate_if_due(key, schedule).await,
                        None => self.destroy_due_versions_and_rotate_if_due(key).await,
                    };
                    // A fault of one key must not stop the others.
                    if let Err(Error::Internal(why)) = &rotated {
                        tracing::error!(key = %key.id, %why, "a key cannot be rotated or destroyed by schedule");
                        rotated = Ok(false);
                        unreadable += 1;
                    }
                }

                let day_ago = UnixMs(now.0.saturating_sub(DAY_MS));
                if rotated != Ok(true) && key.is_rotation_due(day_ago) {
                    overdue += 1;
                }
            }

            if keys.len() < KEYS_PER_STEP {
                break;
            }
            after = keys.last().map(|(record_key, _)| *record_key);
            runtime::sleep(STEP_PAUSE).await;
        }

        service.metrics.rotation_overdue.set(overdue);
        service.metrics.keys_unreadable.set(unreadable);
        if unreadable > 0 {
            tracing::error!(keys = unreadable, "the records of some keys cannot be read; the schedule skips them");
        }

        rotated?;
        self.delete_material_of_due_objects().await
    }

    /// Deletes the material of destroyed objects whose wait is over.
    async fn delete_material_of_due_objects(&mut self) -> Result<(), Error> {
        let service = self.service;
        let mut after = None;

        while !service.ledger.is_restore_rehearsal() {
            let now = self.now_without_leap();
            let found = decide::scan_all_tenants_restorable_objects(
                &service.seal.unsealed_keys()?.txn_ctx(&service.ledger.view(), now),
                after,
                KEYS_PER_STEP,
            );

            for (record_key, _) in found.iter().filter(|(_, one)| one.is_none()) {
                tracing::error!(record = ?record_key, "the record of a destroyed object cannot be read, so its material is not deleted");
            }
            for due in found.iter().filter_map(|(_, one)| one.as_ref()).filter(|one| one.until <= now) {
                let clocks = self.cached_voter_clocks().await?;
                let path = &due.object.path;
                match self.postponed_destruction_time_text() {
                    None => commit_scheduled_change(service, ScheduledChange::Object(path), clocks).await?,
                    Some(when) => {
                        tracing::warn!(object = %path.id, "the material of an object will be deleted {when}; `claviger object restore` prevents that")
                    }
                }
            }

            if found.len() < KEYS_PER_STEP {
                break;
            }
            after = found.last().map(|(record_key, _)| *record_key);
            runtime::sleep(STEP_PAUSE).await;
        }
        Ok(())
    }

    /// Returns this node's time, minus any recent forward jump of its clock.
    fn now_without_leap(&self) -> UnixMs {
        let clock = self.service.clock_watch.read_and_detect_jump();
        if mutation_ignores_clock_leaps() { clock.now } else { clock.earliest_time() }
    }

    async fn cached_voter_clocks(&mut self) -> Result<VoterClocks, Error> {
        let now = self.now_without_leap();
        Ok(match self.clocks {
            _ if mutation!(DestroyedByOneClock) => VoterClocks { earliest: now, latest: now, jumped: false },
            Some(known) => known,
            None => *self.clocks.insert(self.service.query_voter_clocks().await.ok_or(UnavailableReason::NoQuorum)?),
        })
    }

    /// If destruction must be postponed, returns a log text that says when the destruction will happen. Call this function after fetching
    /// the voters' clocks, so that it detects a clock jump that happened before the voters answered.
    fn postponed_destruction_time_text(&self) -> Option<&'static str> {
        // Also use the voters' reports: if this node started after the clock jump, it has not seen the jump itself.
        let leapt = self.service.clock_watch.read_and_detect_jump().since_jump.is_some()
            || self.clocks.is_some_and(|voters| voters.jumped);
        if leapt && !mutation_ignores_clock_leaps() {
            return Some("one day after the last clock jump");
        }
        (!self.may_destroy).then_some("within an hour")
    }

    async fn store_schedule_and_rotate_if_due(
        &mut self,
        key: &KeyRecord,
        schedule: RotationSchedule,
    ) -> Result<bool, Error> {
        let clocks = self.cached_voter_clocks().await?;
        commit_scheduled_change(self.service, ScheduledChange::ScheduleByRule(key, schedule), clocks).await?;

        // Each change reads the key again. This copy is only used to decide which changes to try.
        let mut scheduled = key.clone();
        scheduled.policy.rotation = Some(schedule);
        self.destroy_due_versions_and_rotate_if_due(&scheduled).await
    }

    /// Destroys the key's due versions first, which makes room for a new version, and then rotates the key if that is
    /// due. Returns true if the key was rotated.
    async fn destroy_due_versions_and_rotate_if_due(&mut self, key: &KeyRecord) -> Result<bool, Error> {
        let mut clocks = self.cached_voter_clocks().await?;
        let service = self.service;
        let due_by = clocks.earliest.min(self.now_without_leap());

        for version in key.versions_due_for_destruction(due_by).map(|version| version.number) {
            match self.postponed_destruction_time_text() {
                None => commit_scheduled_change(service, ScheduledChange::Destruction(key, version), clocks).await?,
                Some(when) => {
                    tracing::warn!(key = %key.id, version, "a key version will be destroyed {when}; `claviger key restore` prevents that")
                }
            }
        }

        let own = service.clock_watch.read_and_detect_jump();
        if own.has_no_recent_jump() && key.is_rotation_too_far_ahead(clocks.latest) {
            commit_scheduled_change(service, ScheduledChange::Rescheduling(key), clocks).await?;
        }
        if own.since_jump.is_some() && !mutation_ignores_clock_leaps() {
            clocks = VoterClocks {
                earliest: clocks.earliest.min(own.without_jumps),
                latest: clocks.latest.min(own.without_jumps),
                ..clocks
            };
        }

        if !key.is_rotation_due(clocks.earliest) {
            return Ok(false);
        }
        if self.second_region_revision.is_none() && key.prepared_next_version().is_some() && is_rule_on(service) {
            self.second_region_revision = Some(service.query_second_region_revision().await);
        }

        let rotation = ScheduledChange::Rotation(key, self.second_region_revision.unwrap_or(Revision::ZERO));
        match commit_scheduled_change(service, rotation, clocks).await {
            // `Overloaded`: no new RSA key could be generated in time.
            Err(why @ (Error::InvalidRequest(_) | Error::Unavailable(UnavailableReason::Overloaded))) => {
                tracing::warn!(key = %key.id, %why, "a key cannot be rotated by schedule");
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }
}

/// Uses this node's local records. Returns None on an error, so that an unreadable tenant policy does not stop the scan.
fn find_schedule_required_by_rule(service: &Service, key: &KeyRecord) -> Option<RotationSchedule> {
    service.inspect_local_records(|txn_ctx| Ok(decide::find_schedule_required_by_rule(txn_ctx, key)?)).ok().flatten()
}

/// Returns true if rotations wait for a backup, according to this node's local records.
fn is_rule_on(service: &Service) -> bool {
    ClusterKeyPolicy::from_view(&service.ledger.view()).is_ok_and(|policy| policy.rotate_after_backup)
}

fn mutation_ignores_clock_leaps() -> bool {
    mutation!(LeapIgnored) || mutation!(DestroyedByOneClock)
}

/// A change that the schedule makes.
#[derive(Clone, Copy)]
enum ScheduledChange<'a> {
    /// A rotation of the key. The revision is the one that the second region has reached.
    Rotation(&'a KeyRecord, Revision),
    Rescheduling(&'a KeyRecord),
    ScheduleByRule(&'a KeyRecord, RotationSchedule),
    /// Destroys the version with this number.
    Destruction(&'a KeyRecord, u32),
    /// Deletes the material of this destroyed object.
    Object(&'a ObjectPath),
}

/// Commits a scheduled change. It is audited like the equivalent API call, but without a caller. No audit record is
/// written if another node made the change first.
async fn commit_scheduled_change(
    service: &Arc<Service>,
    due: ScheduledChange<'_>,
    clocks: VoterClocks,
) -> Result<(), Error> {
    let (operation, subject) = match due {
        ScheduledChange::Rotation(key, _) if key.algorithm.names_version_in_outputs() && is_rule_on(service) => {
            (Operation::PrepareKeyVersion, key.name.to_string())
        }
        ScheduledChange::Rotation(key, _) => (Operation::RotateKey, key.name.to_string()),
        ScheduledChange::Rescheduling(key) | ScheduledChange::ScheduleByRule(key, _) => {
            (Operation::UpdateKey, key.name.to_string())
        }
        ScheduledChange::Destruction(key, _) => (Operation::DestroyKeyVersion, key.name.to_string()),
        ScheduledChange::Object(path) => (Operation::DestroyObject, path.to_string()),
    };

    let ctx = begin_own_request(service, operation, subject)?;
    if let ScheduledChange::Destruction(_, number) = due {
        ctx.set_audit_details(vec![subject::for_key_version(Some(number))]);
    }
    if let ScheduledChange::ScheduleByRule(_, schedule) = due {
        let update = UpdateKeyRequest { rotation_period_ms: Some(schedule.period_ms), ..Default::default() };
        ctx.set_audit_details(subject::for_key_update(&update));
    }

    let intent = ctx.build_intent_audit_record();
    let decided = match (decide_scheduled_change(service, due, clocks, &intent, None).await, due) {
        (Err(why), ScheduledChange::Rotation(key, _)) if why == NEEDS_RSA_KEY => {
            let rsa_key =
                service.workers.generate_rsa(&key.name.tenant, key.algorithm, service.config.request_wait).await?;
            decide_scheduled_change(service, due, clocks, &intent, Some(&rsa_key)).await
        }
        (decided, _) => decided,
    };

    let Some(txn) = decided? else { return Ok(()) };
    commit_and_audit(service, ctx, txn, &intent).await
}

fn begin_own_request(service: &Arc<Service>, operation: Operation, subject: String) -> Result<RequestContext, Error> {
    if service.audit_log.is_unwritable() {
        return Err(UnavailableReason::AuditLogFull.into());
    }
    let ctx = service.begin_request_for_certificate(None, operation).without_audit_on_drop();
    ctx.set_audit_subject(subject);
    Ok(ctx)
}

async fn commit_and_audit(service: &Service, ctx: RequestContext, txn: Txn, intent: &AuditRecord) -> Result<(), Error> {
    ctx.set_proposed_txn(txn.id, intent);
    let Some(accepted) = service.try_commit_once_with_revision(txn).await.transpose() else { return Ok(()) };
    let outcome = accepted.map(|revision| ctx.set_answer_revision(revision));
    ctx.audit_answer(outcome).await.into_inner()
}

async fn decide_scheduled_change(
    service: &Service,
    due: ScheduledChange<'_>,
    clocks: VoterClocks,
    intent: &AuditRecord,
    rsa_key: Option<&SecretBytes>,
) -> Result<Option<Txn>, Error> {
    let read_view = service.await_read_view(ReadOptions::default()).await?;
    let clock = service.clock_watch.read_and_detect_jump();
    let txn_ctx = TxnContext {
        rsa_key,
        clock_confirmed: clock.confirmed,
        ..read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, clock.now)
    };

    let metadata = TxnMetadata { request: None, audit_record: Some(intent.to_bytes()) };
    let drbg = &mut entropy::new_drbg(&*service.env.entropy);

    let decision = match due {
        ScheduledChange::Object(path) => {
            return Ok(decide::delete_object_material_if_due(&txn_ctx, path, clocks, metadata, drbg)?);
        }
        ScheduledChange::Rotation(key, second_region_revision) => decide::rotate_key_if_due(
            &TxnContext { second_region_revision, ..txn_ctx },
            &key.name,
            clocks,
            metadata,
            drbg,
        )?,
        ScheduledChange::Rescheduling(key) => {
            decide::reschedule_rotation_if_too_far_ahead(&txn_ctx, &key.name, clocks, metadata, drbg)?
        }
        ScheduledChange::ScheduleByRule(key, _) => {
            decide::schedule_rotation_by_rule(&txn_ctx, &key.name, metadata, drbg)?
        }
        ScheduledChange::Destruction(key, number) => {
            decide::destroy_version_if_due(&txn_ctx, &key.name, number, clocks, metadata, drbg)?
        }
    };
    Ok(decision.map(|decision| decision.txn))
}
