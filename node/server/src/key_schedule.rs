//! Scans all keys and destroyed objects, and rotates or destroys those that are due. Every open node does this, because
//! the leader may be sealed. If several nodes propose the same change, only one proposal is accepted.

use crate::service::{ReadOptions, Service};
use claviger_core::audit::{AuditRecord, subject};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, NEEDS_RSA_KEY, TxnContext, TxnMetadata, VoterClocks};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::key::{DAY_MS, KeyRecord};
use claviger_core::mutation;
use claviger_core::object::ObjectPath;
use claviger_core::policy::{Operation, Unauthenticated};
use claviger_core::secret::SecretBytes;
use claviger_core::time::UnixMs;
use claviger_core::txn::Txn;
use claviger_env::{entropy, runtime};
use std::sync::{Arc, Weak};
use std::time::Duration;

const WALK_EVERY: Duration = Duration::from_secs(3_600);
/// Time between attempts while the node is sealed or has no majority.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// Reading so many keys takes about as long as one call.
const KEYS_AT_ONCE: usize = 128;
const STEP_EVERY: Duration = Duration::from_millis(20);

/// Scans the keys periodically, until the node is dropped.
pub(crate) async fn run(service: Weak<Service>) {
    let Some(longest) = service.upgrade().map(|service| service.config.period_min) else { return };
    let (mut pause, mut was_open) = (AGAIN_AFTER, false);
    loop {
        runtime::sleep(pause.min(longest)).await;
        let Some(service) = service.upgrade() else { return };
        let walked = Walk { service: &service, destroys: was_open, clocks: None }.run().await;
        was_open = walked.is_ok() || (was_open && service.seal.is_open());
        pause = if walked.is_ok() { WALK_EVERY } else { AGAIN_AFTER };
        if let Err(Error::Internal(why)) = walked {
            tracing::error!(%why, "keys cannot be rotated and destroyed by schedule");
        }
    }
}

struct Walk<'a> {
    service: &'a Arc<Service>,
    /// False in the first scan after the node was opened. Operators then have an hour to restore versions that became
    /// due while they could not act, or that are due again in a restored snapshot.
    destroys: bool,
    /// The voters' clocks. Fetched once per scan, because each fetch takes a second if a voter is down.
    clocks: Option<VoterClocks>,
}

impl Walk<'_> {
    /// After a failure it changes nothing more, but goes on counting the keys that are overdue.
    async fn run(mut self) -> Result<(), Error> {
        let (service, mut after, mut overdue, mut served) = (self.service, None, 0, Ok(true));
        let mut unreadable = 0;
        while !service.ledger.is_rehearsal() {
            let now = self.now();
            let keys =
                decide::keys_after(&service.seal.opened()?.txn_ctx(&service.ledger.view(), now), after, KEYS_AT_ONCE);
            unreadable += keys.iter().filter(|(_, key)| key.is_err()).count() as i64;
            for key in keys.iter().filter_map(|(_, key)| key.as_ref().ok()) {
                let is_due = key.is_rotation_due(now) || key.due_for_destruction(now).next().is_some();
                if served.is_ok() && (is_due || key.is_rotation_too_far(now)) {
                    served = self.serve(key).await;
                    // A fault of one key must not stop the others.
                    if let Err(Error::Internal(why)) = &served {
                        tracing::error!(key = %key.id, %why, "a key cannot be rotated or destroyed by schedule");
                        (served, unreadable) = (Ok(false), unreadable + 1);
                    }
                }
                overdue += i64::from(served != Ok(true) && key.is_rotation_due(UnixMs(now.0.saturating_sub(DAY_MS))));
            }
            if keys.len() < KEYS_AT_ONCE {
                break;
            }
            after = keys.last().map(|(place, _)| *place);
            runtime::sleep(STEP_EVERY).await;
        }
        service.metrics.rotation_overdue.set(overdue);
        service.metrics.keys_unreadable.set(unreadable);
        if unreadable > 0 {
            tracing::error!(keys = unreadable, "the records of some keys cannot be read; the schedule skips them");
        }
        served?;
        self.delete_objects().await
    }

    /// Deletes the material of destroyed objects whose wait is over.
    async fn delete_objects(&mut self) -> Result<(), Error> {
        let (service, mut after) = (self.service, None);
        while !service.ledger.is_rehearsal() {
            let now = self.now();
            let found = decide::restorable_objects_after(
                &service.seal.opened()?.txn_ctx(&service.ledger.view(), now),
                after,
                KEYS_AT_ONCE,
            );
            for (place, _) in found.iter().filter(|(_, one)| one.is_none()) {
                tracing::error!(record = ?place, "the record of a destroyed object cannot be read, so its material stays");
            }
            for due in found.iter().filter_map(|(_, one)| one.as_ref()).filter(|one| one.until <= now) {
                let (clocks, path) = (self.clocks().await?, &due.object.path);
                match self.delay() {
                    None => carry_out(service, Due::Object(path), clocks).await?,
                    Some(when) => {
                        tracing::warn!(object = %path.id, "the material of an object will be deleted {when}; `claviger object restore` prevents that")
                    }
                }
            }
            if found.len() < KEYS_AT_ONCE {
                break;
            }
            after = found.last().map(|(place, _)| *place);
            runtime::sleep(STEP_EVERY).await;
        }
        Ok(())
    }

    /// This node's time, without a recent leap ahead.
    fn now(&self) -> UnixMs {
        let clock = self.service.clock_watch.read();
        if ignores_leaps() { clock.now } else { clock.earlier() }
    }

    async fn clocks(&mut self) -> Result<VoterClocks, Error> {
        let now = self.now();
        Ok(match self.clocks {
            _ if mutation!(DestroyedByOneClock) => VoterClocks { earliest: now, latest: now, leapt: false },
            Some(known) => known,
            None => *self.clocks.insert(self.service.voter_clocks().await.ok_or(UnavailableReason::NoQuorum)?),
        })
    }

    /// When destruction will happen, as text for the log, if it must wait now. Call this after fetching the voters'
    /// clocks, so that it sees a leap that happened before they answered.
    fn delay(&self) -> Option<&'static str> {
        // A node that has started since the leap has not seen it.
        let leapt =
            self.service.clock_watch.read().since_leap.is_some() || self.clocks.is_some_and(|voters| voters.leapt);
        if leapt && !ignores_leaps() {
            return Some("a day after the last leap of a clock");
        }
        (!self.destroys).then_some("within an hour")
    }

    /// Destroys the key's due versions first, which makes room for a new version, and then rotates the key if that is
    /// due. Returns true if the key was rotated.
    async fn serve(&mut self, key: &KeyRecord) -> Result<bool, Error> {
        let (mut clocks, service) = (self.clocks().await?, self.service);
        for version in key.due_for_destruction(clocks.earliest.min(self.now())).map(|version| version.number) {
            match self.delay() {
                None => carry_out(service, Due::Destruction(key, version), clocks).await?,
                Some(when) => {
                    tracing::warn!(key = %key.id, version, "a key version will be destroyed {when}; `claviger key restore` prevents that")
                }
            }
        }
        let own = service.clock_watch.read();
        if own.is_settled() && key.is_rotation_too_far(clocks.latest) {
            carry_out(service, Due::Rescheduling(key), clocks).await?;
        }
        if own.since_leap.is_some() && !ignores_leaps() {
            clocks = VoterClocks {
                earliest: clocks.earliest.min(own.steady),
                latest: clocks.latest.min(own.steady),
                ..clocks
            };
        }
        if !key.is_rotation_due(clocks.earliest) {
            return Ok(false);
        }
        match carry_out(service, Due::Rotation(key), clocks).await {
            // `Overloaded`: no new RSA key could be generated in time.
            Err(why @ (Error::InvalidRequest(_) | Error::Unavailable(UnavailableReason::Overloaded))) => {
                tracing::warn!(key = %key.id, %why, "a key cannot be rotated by schedule");
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }
}

fn ignores_leaps() -> bool {
    mutation!(LeapIgnored) || mutation!(DestroyedByOneClock)
}

/// A change that the schedule makes.
#[derive(Clone, Copy)]
enum Due<'a> {
    Rotation(&'a KeyRecord),
    Rescheduling(&'a KeyRecord),
    /// Destroys the version with this number.
    Destruction(&'a KeyRecord, u32),
    /// Deletes the material of this destroyed object.
    Object(&'a ObjectPath),
}

/// Commits a scheduled change. It is audited like the equivalent API call, but without a caller. No audit record is
/// written if another node made the change first.
async fn carry_out(service: &Arc<Service>, due: Due<'_>, clocks: VoterClocks) -> Result<(), Error> {
    if service.audit_log.failed() {
        return Err(UnavailableReason::AuditLogFull.into());
    }
    let (operation, subject) = match due {
        Due::Rotation(key) => (Operation::RotateKey, key.name.to_string()),
        Due::Rescheduling(key) => (Operation::UpdateKey, key.name.to_string()),
        Due::Destruction(key, _) => (Operation::DestroyKeyVersion, key.name.to_string()),
        Due::Object(path) => (Operation::DestroyObject, path.to_string()),
    };
    let ctx = service.attempt(Err(Unauthenticated::NoCertificate), operation).optional();
    ctx.concerns(subject);
    if let Due::Destruction(_, number) = due {
        ctx.changes(vec![subject::version(Some(number))]);
    }
    let intent = ctx.intent();
    let decided = match (decide_due(service, due, clocks, &intent, None).await, due) {
        (Err(why), Due::Rotation(key)) if why == NEEDS_RSA_KEY => {
            let rsa_key = service.workers.generate_rsa(key.algorithm, service.config.request_wait).await?;
            decide_due(service, due, clocks, &intent, Some(&rsa_key)).await
        }
        (decided, _) => decided,
    };
    let Some(txn) = decided? else { return Ok(()) };
    ctx.proposed(txn.id, &intent);
    let Some(accepted) = service.commit(txn).await.transpose() else { return Ok(()) };
    let outcome = accepted.map(|revision| ctx.reflects(revision));
    ctx.close(outcome).await.into_inner()
}

async fn decide_due(
    service: &Service,
    due: Due<'_>,
    clocks: VoterClocks,
    intent: &AuditRecord,
    rsa_key: Option<&SecretBytes>,
) -> Result<Option<Txn>, Error> {
    let (reading, clock) = (service.reading(ReadOptions::default()).await?, service.clock_watch.read());
    let txn_ctx =
        TxnContext { rsa_key, clock_confirmed: clock.confirmed, ..reading.opened()?.txn_ctx(&reading.view, clock.now) };
    let metadata = TxnMetadata { request: None, page: Some(intent.to_bytes()) };
    let drbg = &mut entropy::drbg(&*service.env.entropy);
    let decision = match due {
        Due::Object(path) => return Ok(decide::delete_object_due(&txn_ctx, path, clocks, metadata, drbg)?),
        Due::Rotation(key) => decide::rotate_due(&txn_ctx, &key.name, clocks, metadata, drbg)?,
        Due::Rescheduling(key) => decide::reschedule(&txn_ctx, &key.name, clocks, metadata, drbg)?,
        Due::Destruction(key, number) => decide::destroy_due(&txn_ctx, (&key.name, number), clocks, metadata, drbg)?,
    };
    Ok(decision.map(|decision| decision.txn))
}
