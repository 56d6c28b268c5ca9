//! Walks over all keys, and rotates and destroys what is due. Every open node does so: the leader may be sealed, and of equal changes
//! only one is accepted.

use crate::service::{ReadOptions, Service};
use claviger_core::audit::{AuditRecord, subject};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, NEEDS_RSA_KEY, TxnContext, TxnMetadata, VoterClocks};
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::key::{DAY_MS, KeyRecord};
use claviger_core::mutation;
use claviger_core::policy::{Operation, Unauthenticated};
use claviger_core::secret::SecretBytes;
use claviger_core::time::UnixMs;
use claviger_core::txn::Txn;
use claviger_env::{entropy, runtime};
use std::sync::{Arc, Weak};
use std::time::Duration;

const WALK_EVERY: Duration = Duration::from_secs(3_600);
/// While the node is sealed or has no majority, it tries this often.
const AGAIN_AFTER: Duration = Duration::from_secs(60);
/// Reading so many keys takes about as long as one call.
const KEYS_AT_ONCE: usize = 128;
const STEP_EVERY: Duration = Duration::from_millis(20);

/// Ends when the node is dropped.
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
    /// False in the first walk after the node was opened. People get an hour to restore what became due while they could not, or
    /// what is due again in a restored snapshot.
    destroys: bool,
    /// Asked for once, because a voter that is down makes each question take a second.
    clocks: Option<VoterClocks>,
}

impl Walk<'_> {
    /// After a failure it changes nothing more, but goes on counting the keys that are overdue.
    async fn run(mut self) -> Result<(), Error> {
        let (service, mut after, mut overdue, mut served) = (self.service, None, 0, Ok(true));
        let mut unreadable = 0;
        while !service.ledger.is_rehearsal() {
            let now = service.env.clock.now();
            let keys =
                decide::keys_after(&service.seal.opened()?.txn_ctx(&service.ledger.view(), now), after, KEYS_AT_ONCE);
            unreadable += keys.iter().filter(|(_, key)| key.is_err()).count() as i64;
            for key in keys.iter().filter_map(|(_, key)| key.as_ref().ok()) {
                if served.is_ok() && (key.is_rotation_due(now) || key.due_for_destruction(now).next().is_some()) {
                    served = self.serve(key, now).await;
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
        served.map(drop)
    }

    /// Destroys first, which makes room for a new version. False if the key is not rotated.
    async fn serve(&mut self, key: &KeyRecord, now: UnixMs) -> Result<bool, Error> {
        let clocks = match self.clocks {
            _ if mutation!(DestroyedByOneClock) => VoterClocks { earliest: now, latest: now },
            Some(known) => known,
            None => *self.clocks.insert(self.service.voter_clocks().await.ok_or(UnavailableReason::NoQuorum)?),
        };
        let rotation = Due { service: self.service, key, destroys: None, clocks };
        let due: Vec<u32> = key.due_for_destruction(clocks.earliest).map(|version| version.number).collect();
        for version in due {
            match self.destroys {
                true => Due { destroys: Some(version), ..rotation }.carry_out().await?,
                false => {
                    tracing::warn!(key = %key.id, version, "a key version will be destroyed within an hour; `claviger key restore` prevents that")
                }
            }
        }
        if !key.is_rotation_due(clocks.earliest) {
            return Ok(false);
        }
        match rotation.carry_out().await {
            Err(Error::InvalidRequest(why)) => {
                tracing::warn!(key = %key.id, %why, "a key cannot be rotated by schedule");
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }
}

/// A rotation, or the destruction of one version.
struct Due<'a> {
    service: &'a Arc<Service>,
    key: &'a KeyRecord,
    destroys: Option<u32>,
    clocks: VoterClocks,
}

impl Due<'_> {
    /// Its audit record is that of the same call, without a caller. There is none if another node was faster.
    async fn carry_out(&self) -> Result<(), Error> {
        if self.service.audit_log.failed() {
            return Err(UnavailableReason::AuditLogFull.into());
        }
        let operation = if self.destroys.is_some() { Operation::DestroyKeyVersion } else { Operation::RotateKey };
        let ctx = self.service.attempt(Err(Unauthenticated::NoCertificate), operation).optional();
        ctx.about(&self.key.name);
        ctx.changes(self.destroys.map(|number| subject::version(Some(number))).into_iter().collect());
        let intent = ctx.intent();
        let decided = match self.decide(&intent, None).await {
            Err(why) if why == NEEDS_RSA_KEY => {
                let rsa_key =
                    self.service.workers.generate_rsa(self.key.algorithm, self.service.config.request_wait).await?;
                self.decide(&intent, Some(&rsa_key)).await
            }
            decided => decided,
        };
        let Some(txn) = decided? else { return Ok(()) };
        ctx.proposed(txn.id, &intent);
        let Some(accepted) = self.service.commit(txn).await.transpose() else { return Ok(()) };
        let outcome = accepted.map(|revision| ctx.reflects(revision));
        ctx.close(outcome).await.into_inner()
    }

    async fn decide(&self, intent: &AuditRecord, rsa_key: Option<&SecretBytes>) -> Result<Option<Txn>, Error> {
        let (reading, env) = (self.service.reading(ReadOptions::default()).await?, &self.service.env);
        let txn_ctx = TxnContext { rsa_key, ..reading.opened()?.txn_ctx(&reading.view, env.clock.now()) };
        let (metadata, drbg) =
            (TxnMetadata { request: None, page: Some(intent.to_bytes()) }, &mut entropy::drbg(&*env.entropy));
        let decision = match self.destroys {
            Some(number) => decide::destroy_due(&txn_ctx, (&self.key.name, number), self.clocks, metadata, drbg)?,
            None => decide::rotate_due(&txn_ctx, &self.key.name, self.clocks, metadata, drbg)?,
        };
        Ok(decision.map(|decision| decision.txn))
    }
}
