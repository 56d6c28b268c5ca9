//! How a change is made: read, authorize, decide, propose. If a record that the decision relied on has changed
//! meanwhile, it is decided again.

use super::{ReadOptions, Reading, RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, Decision, IdempotencyKey, Replayed, TxnContext, TxnMetadata, Verdict};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::key::KeyRecord;
use claviger_core::policy::{Action, Cluster, Operation, Permit};
use claviger_core::record::Version;
use claviger_core::txn::{Conflict, Outcome, Txn};
use claviger_core::{buggify, mutation};
use claviger_env::{entropy, runtime};
use claviger_ledger::{ProposeFailed, Unknown};
use tokio::sync::oneshot;

/// How often a change is decided before it fails as `Contended`, because other calls keep changing the same records.
pub(super) const ATTEMPTS_MAX: usize = 64;

/// Why a rehearsal node refuses changes. A change made there would be lost with its disk: for example a new key, and
/// all data that it encrypted.
const REHEARSAL: &str =
    "this node only rehearses a restore, and takes no changes: name the nodes of the real cluster in CLAVIGER_ADDR";

/// The idempotency key of a logical call, with the content of its request. None if the caller sent none.
pub type RequestStamp = Option<IdempotencyKey>;

/// The result of a change, as it is stored for a repeated request.
pub(crate) trait Replay: Sized {
    /// Parses what `decide` stored.
    fn replay(kept: &[u8]) -> Option<Self>;
}

impl Replay for () {
    fn replay(kept: &[u8]) -> Option<()> {
        kept.is_empty().then_some(())
    }
}

impl Replay for u64 {
    fn replay(kept: &[u8]) -> Option<u64> {
        kept.try_into().ok().map(u64::from_be_bytes)
    }
}

impl Replay for KeyRecord {
    fn replay(kept: &[u8]) -> Option<KeyRecord> {
        KeyRecord::from_bytes(kept).ok()
    }
}

/// The outcome of one proposal.
#[derive(Clone, Copy)]
enum Settled {
    Accepted(Version),
    Again,
}

impl Service {
    /// Makes a change. `decide` is called with the permit for `A` on `on`, and again after each conflict.
    pub(crate) async fn change<A, T>(
        &self,
        ctx: &RequestContext,
        on: A::On,
        request: RequestStamp,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<T>, Error>,
    ) -> Result<(T, Version), Error>
    where
        A: Action<On: Clone>,
        T: Replay,
    {
        self.answered(A::OPERATION)?;
        let mut at_date = false;
        for _ in 0..ATTEMPTS_MAX {
            let reading = ctx.reading(ReadOptions::default()).await?;
            let permit = self.permit::<A>(ctx.caller()?, on.clone(), &reading)?;
            if A::OPERATION != Operation::SealAll && self.ledger.is_rehearsal() {
                return Err(InvalidRequest::Unmet(REHEARSAL).into());
            }
            if !at_date && self.must_compare_clocks(&reading.view) {
                drop((permit, reading));
                self.compare_clocks().await;
                at_date = true;
                continue;
            }
            if let Some(done) = replayed(&permit, &reading, &request)? {
                ctx.was_done_before(done.1);
                return Ok(done);
            }
            let verdict = self.decided(ctx, &reading, permit, &request, &decide);
            let level = reading.view.feature_level();
            drop(reading);
            if matches!(verdict, Err(Error::InvalidRequest(InvalidRequest::NeedsUpgrade))) {
                // Any higher level may be enough for this change.
                self.await_level(FeatureLevel(level.0 + 1)).await?;
                continue;
            }
            let decision = match verdict? {
                Verdict::Go(decision) => decision,
                Verdict::NeedsApproval(txn, why) => match self.settle(txn).await? {
                    Settled::Accepted(_) => return Err(why.into()),
                    Settled::Again => continue,
                },
            };
            match settle_even_if_abandoned(ctx, decision.txn).await? {
                Settled::Accepted(version) => {
                    ctx.reflects(version);
                    return Ok((decision.outcome, version));
                }
                Settled::Again => {}
            }
        }
        Err(UnavailableReason::Contended.into())
    }

    fn decided<A: Action, T>(
        &self,
        ctx: &RequestContext,
        reading: &Reading,
        permit: Permit<A>,
        request: &RequestStamp,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<T>, Error>,
    ) -> Result<Verdict<T>, Error> {
        let clock = self.clock_watch.read();
        let txn_ctx =
            TxnContext { clock_confirmed: clock.confirmed, ..reading.opened()?.txn_ctx(&reading.view, clock.now) };
        let intent = ctx.intent();
        let stamp = TxnMetadata { request: request.clone(), page: Some(intent.to_bytes()) };
        let drbg = &mut entropy::drbg(&*self.env.entropy);
        let decision = decide(&txn_ctx, permit, stamp, drbg)?;
        let verdict = decide::approved(&txn_ctx, &ctx.requested(A::OPERATION, request.as_ref())?, decision, drbg)?;
        if let Verdict::Go(decision) = &verdict {
            ctx.proposed(decision.txn.id, &intent);
        }
        Ok(verdict)
    }

    /// Proposes a transaction and waits until its outcome is known.
    async fn settle(&self, txn: Txn) -> Result<Settled, Error> {
        let asked = Unknown { id: txn.id, txn_count: txn.txn_count };
        let waits = buggify!("changes wait before they are proposed");
        if waits && buggify!("one of them waits long") {
            runtime::sleep(self.config.request_wait).await;
        }
        let mut proposed = self.ledger.propose(txn, self.config.request_wait).await;
        if proposed.is_ok() && buggify!("a known outcome is asked for again") {
            proposed = Err(ProposeFailed::Unknown(asked));
        }
        let outcome = match proposed {
            Err(ProposeFailed::Unknown(_)) if mutation!(DecideWithoutCancel) => return Ok(Settled::Again),
            Err(ProposeFailed::Unknown(unknown)) => {
                let id = unknown.id;
                self.ledger
                    .cancel(unknown, self.config.request_wait)
                    .await
                    .map_err(|_| UnavailableReason::Unknown(id))?
            }
            other => other.map_err(not_proposed)?,
        };
        match outcome {
            Outcome::Accepted(version) => Ok(Settled::Accepted(version)),
            Outcome::Refused(Conflict::Moving) => Err(UnavailableReason::Moving.into()),
            Outcome::Refused(Conflict::Unlawful) => Err(InternalError("a transaction of ours broke the rules").into()),
            Outcome::Refused(conflict) => {
                self.ledger.await_conflict(&conflict, self.config.request_wait).await.map_err(super::unavailable)?;
                Ok(Settled::Again)
            }
        }
    }

    /// The stored result of an earlier call with the same idempotency key, if there is one. For callers that need it
    /// before [`Service::commit_change`].
    pub(crate) async fn done_before<A: Action<On = Cluster>, T: Replay>(
        &self,
        ctx: &RequestContext,
        request: &RequestStamp,
    ) -> Result<Option<(T, Version)>, Error> {
        let reading = ctx.reading(ReadOptions::default()).await?;
        let permit = self.permit::<A>(ctx.caller()?, Cluster, &reading)?;
        let done = replayed(&permit, &reading, request)?;
        if let Some((_, version)) = &done {
            ctx.was_done_before(*version);
        }
        Ok(done)
    }

    /// Proposes a transaction of the node itself, once. False if there was a conflict; the node's periodic tasks try
    /// again.
    pub(crate) async fn bookkeeping(&self, txn: Txn) -> Result<bool, Error> {
        Ok(self.commit(txn).await?.is_some())
    }

    /// As [`Service::try_commit_internal`], with the revision of the change.
    pub(crate) async fn commit(&self, txn: Txn) -> Result<Option<Version>, Error> {
        Ok(match self.settle(txn).await? {
            Settled::Accepted(version) => Some(version),
            Settled::Again => None,
        })
    }
}

/// Proposes a transaction and awaits its outcome in a separate task. If the caller hangs up, the change may still take
/// effect, and the audit record must say so.
async fn settle_even_if_abandoned(ctx: &RequestContext, txn: Txn) -> Result<Settled, Error> {
    let (service, abandoned, id) = (ctx.service.clone(), ctx.if_abandoned(), txn.id);
    let abandoned = Some(abandoned).filter(|_| !mutation!(HangUpNotFollowed));
    let (answer, answered) = oneshot::channel();
    runtime::spawn(async move {
        let settled = service.settle(txn).await;
        // The send fails if the caller has hung up. It may also hang up later, while its answer waits for other nodes.
        let _ = answer.send(settled.clone());
        let Some(abandoned) = abandoned else { return };
        let Ok(ctx) = abandoned.await else { return };
        let outcome = settled.and_then(|settled| match settled {
            Settled::Accepted(version) => Ok(version),
            Settled::Again => Err(UnavailableReason::Deadline.into()),
        });
        let outcome = outcome.map(|version| ctx.reflects(version));
        drop(ctx.close(outcome).await);
    });
    answered.await.map_err(|_| UnavailableReason::Unknown(id))?
}

/// The stored result of the same request, if there is one.
fn replayed<A: Action, T: Replay>(
    permit: &Permit<A>,
    reading: &Reading,
    request: &RequestStamp,
) -> Result<Option<(T, Version)>, Error> {
    let Some(asked) = request else { return Ok(None) };
    let txn_ctx = reading.opened()?.txn_ctx(&reading.view, reading.view.revision().cluster_time);
    let Some(Replayed { outcome, version }) = decide::replay(&txn_ctx, permit, asked)? else { return Ok(None) };
    if mutation!(RequestForgotten) {
        return Ok(None);
    }
    let outcome = T::replay(&outcome).ok_or(InternalError("a kept answer cannot be read"))?;
    Ok(Some((outcome, version)))
}

fn not_proposed(why: ProposeFailed) -> Error {
    match why {
        ProposeFailed::Unknown(unknown) => UnavailableReason::Unknown(unknown.id).into(),
        ProposeFailed::NoQuorum => UnavailableReason::NoQuorum.into(),
        ProposeFailed::NotAuthor => UnavailableReason::Sealed.into(),
        ProposeFailed::TooLarge => InvalidRequest::TooLong("the change").into(),
        ProposeFailed::Stopped => UnavailableReason::Stopping.into(),
    }
}
