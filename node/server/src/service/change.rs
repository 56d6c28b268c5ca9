//! Commits changes in four steps: read, authorize, decide, propose. If a record that the decision relied on has changed meanwhile, the
//! change is decided again.

use super::{Admission, ReadOptions, ReadView, RequestContext, Service};
use claviger_core::codec::Canonical;
use claviger_core::decide::{self, ApprovalVerdict, Decision, IdempotencyKey, StoredOutcome, TxnContext, TxnMetadata};
use claviger_core::drbg::Drbg;
use claviger_core::error::{Error, InternalError, InvalidRequest, UnavailableReason};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::keys::key::KeyRecord;
use claviger_core::name::Revision;
use claviger_core::policy::{Action, Cluster, Operation, Permit};
use claviger_core::txn::{Conflict, Txn, TxnOutcome};
use claviger_core::{buggify, mutation};
use claviger_env::{entropy, runtime};
use claviger_ledger::{InDoubtTxn, ProposeFailed};
use tokio::sync::oneshot;

/// Maximum number of attempts to decide a change while other calls keep changing the same records. After that, the change fails with
/// `Contended`.
pub(super) const CHANGE_ATTEMPTS_MAX: usize = 64;

/// The error with which a rehearsal node refuses changes. A change on that node would be lost with the node's disk. For example, a new
/// key would be lost, and with it all data that the key encrypted.
const REHEARSAL_REFUSAL: &str =
    "this node only rehearses a restore, and takes no changes: set CLAVIGER_ADDR to the nodes of the real cluster";

/// The idempotency key of a call, together with the content of its request. None if the caller sent no key.
pub type OptionalIdempotencyKey = Option<IdempotencyKey>;

/// The result of a change, as it is stored for a repeated request.
pub(crate) trait ReplayableResult: Sized {
    /// Parses what `decide` stored.
    fn from_stored_bytes(stored: &[u8]) -> Option<Self>;
}

impl ReplayableResult for () {
    fn from_stored_bytes(stored: &[u8]) -> Option<()> {
        stored.is_empty().then_some(())
    }
}

impl ReplayableResult for u64 {
    fn from_stored_bytes(stored: &[u8]) -> Option<u64> {
        stored.try_into().ok().map(u64::from_be_bytes)
    }
}

impl ReplayableResult for KeyRecord {
    fn from_stored_bytes(stored: &[u8]) -> Option<KeyRecord> {
        KeyRecord::from_bytes(stored).ok()
    }
}

/// The outcome of one proposal.
#[derive(Clone, Copy)]
enum ProposalOutcome {
    Accepted(Revision),
    Conflict,
}

impl Service {
    /// Makes a change. `decide` is called with the permit for `A` on `on`, and again after each conflict.
    pub(crate) async fn commit_change<A, T>(
        &self,
        ctx: &RequestContext,
        on: A::On,
        idempotency_key: OptionalIdempotencyKey,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<T>, Error>,
    ) -> Result<(T, Revision), Error>
    where
        A: Action<On: Clone>,
        T: ReplayableResult,
    {
        ctx.set_audited_change_id(&idempotency_key);
        self.check_seal_state_permits_operation(A::OPERATION)?;

        let _admission = self.admit_change(ctx).await?;

        let mut clocks_compared = false;
        for _ in 0..CHANGE_ATTEMPTS_MAX {
            let read_view = ctx.await_read_view(ReadOptions::default()).await?;
            let permit = self.authorize::<A>(ctx.caller()?, on.clone(), &read_view)?;
            if A::OPERATION != Operation::SealAll && self.ledger.is_restore_rehearsal() {
                return Err(InvalidRequest::FailedPrecondition(REHEARSAL_REFUSAL).into());
            }

            if !clocks_compared && self.must_compare_clocks(&read_view.ledger) {
                drop((permit, read_view));
                self.sync_cluster_time_with_voter_clocks().await;
                clocks_compared = true;
                continue;
            }

            if let Some(earlier_result) = read_result_stored_for_idempotency_key(&permit, &read_view, &idempotency_key)?
            {
                ctx.mark_as_replay_of_earlier_result(earlier_result.1);
                return Ok(earlier_result);
            }

            let verdict = self.decide_change(ctx, &read_view, permit, &idempotency_key, &decide);
            let level = read_view.ledger.feature_level();
            drop(read_view);
            if matches!(verdict, Err(Error::InvalidRequest(InvalidRequest::NeedsUpgrade))) {
                // Wait for the next feature level and decide again, because any higher level may be enough for this change.
                self.feature_level.await_level(FeatureLevel(level.0 + 1)).await?;
                continue;
            }

            let decision = match verdict? {
                ApprovalVerdict::Proceed(decision) => decision,
                ApprovalVerdict::NeedsApproval(txn, error) => match self.propose_and_await_outcome(txn).await? {
                    ProposalOutcome::Accepted(_) => return Err(error.into()),
                    ProposalOutcome::Conflict => continue,
                },
            };

            match propose_in_detached_task(ctx, decision.txn).await? {
                ProposalOutcome::Accepted(revision) => {
                    ctx.set_answer_revision(revision);
                    return Ok((decision.outcome, revision));
                }
                ProposalOutcome::Conflict => {}
            }
        }

        Err(UnavailableReason::Contended.into())
    }

    /// Waits until the caller is below its limit of concurrent changes. A seal-all never waits, so that it gets through even if a flood of
    /// changes is being sent with the same certificate.
    async fn admit_change(&self, ctx: &RequestContext) -> Result<Option<Admission>, Error> {
        if ctx.operation() == Operation::SealAll {
            return Ok(None);
        }

        let admitted = runtime::timeout(ctx.time_left(), self.limits.changes.await_admission(ctx.caller()?)).await;
        Ok(Some(admitted.map_err(|_| UnavailableReason::Overloaded)??))
    }

    fn decide_change<A: Action, T>(
        &self,
        ctx: &RequestContext,
        read_view: &ReadView,
        permit: Permit<A>,
        idempotency_key: &OptionalIdempotencyKey,
        decide: impl Fn(&TxnContext<'_>, Permit<A>, TxnMetadata, &mut Drbg) -> Result<Decision<T>, Error>,
    ) -> Result<ApprovalVerdict<T>, Error> {
        let clock = self.clock_watch.read_and_detect_jump();
        let txn_ctx = TxnContext {
            clock_confirmed: clock.confirmed,
            ..read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, clock.now)
        };

        let intent = ctx.build_intent_audit_record();
        let metadata = TxnMetadata { request: idempotency_key.clone(), audit_record: Some(intent.to_bytes()) };
        let drbg = &mut entropy::new_drbg(&*self.env.entropy);
        let decision = decide(&txn_ctx, permit, metadata, drbg)?;

        let request = ctx.to_change_request_for_approval_check(A::OPERATION, idempotency_key.as_ref())?;
        let verdict = decide::enforce_approvals_and_confirmation(&txn_ctx, &request, decision, drbg)?;

        if let ApprovalVerdict::Proceed(decision) = &verdict {
            ctx.set_proposed_txn(decision.txn.id, &intent);
        }
        Ok(verdict)
    }

    /// Proposes a transaction and waits until its outcome is known.
    async fn propose_and_await_outcome(&self, txn: Txn) -> Result<ProposalOutcome, Error> {
        let as_unknown = InDoubtTxn { id: txn.id, txn_count: txn.txn_count };
        let waits = buggify!("changes wait before they are proposed");
        if waits && buggify!("one of them waits long") {
            runtime::sleep(self.config.request_wait).await;
        }

        let mut proposed = self.ledger.propose(txn, self.config.request_wait).await;
        if proposed.is_ok() && buggify!("a known outcome is asked for again") {
            proposed = Err(ProposeFailed::Unknown(as_unknown));
        }

        let outcome = match proposed {
            Err(ProposeFailed::Unknown(_)) if mutation!(DecideWithoutCancel) => return Ok(ProposalOutcome::Conflict),
            Err(ProposeFailed::Unknown(unknown)) => {
                let id = unknown.id;
                self.ledger
                    .resolve_or_cancel(unknown, self.config.request_wait)
                    .await
                    .map_err(|_| UnavailableReason::Unknown(id))?
            }
            other => other.map_err(proposal_error)?,
        };

        match outcome {
            TxnOutcome::Accepted(version) => Ok(ProposalOutcome::Accepted(Revision(version))),
            TxnOutcome::Refused(Conflict::Moving) => Err(UnavailableReason::MembersChanging.into()),
            TxnOutcome::Refused(Conflict::Unlawful) => {
                Err(InternalError("the state machine rejected this node's transaction as invalid").into())
            }
            TxnOutcome::Refused(conflict) => {
                self.ledger
                    .wait_until_conflict_applied(&conflict, self.config.request_wait)
                    .await
                    .map_err(super::to_unavailable_error)?;
                Ok(ProposalOutcome::Conflict)
            }
        }
    }

    /// Returns the stored result of an earlier call with the same idempotency key, if there is one. Use this if the result is needed
    /// before [`Service::commit_change`] is called.
    pub(crate) async fn find_result_by_idempotency_key<A: Action<On = Cluster>, T: ReplayableResult>(
        &self,
        ctx: &RequestContext,
        idempotency_key: &OptionalIdempotencyKey,
    ) -> Result<Option<(T, Revision)>, Error> {
        ctx.set_audited_change_id(idempotency_key);
        let read_view = ctx.await_read_view(ReadOptions::default()).await?;
        let permit = self.authorize::<A>(ctx.caller()?, Cluster, &read_view)?;

        let earlier_result = read_result_stored_for_idempotency_key(&permit, &read_view, idempotency_key)?;
        if let Some((_, revision)) = &earlier_result {
            ctx.mark_as_replay_of_earlier_result(*revision);
        }
        Ok(earlier_result)
    }

    /// Makes one attempt to commit a transaction of the node itself. Returns false on a conflict. The node's periodic tasks retry later.
    pub(crate) async fn try_commit_once(&self, txn: Txn) -> Result<bool, Error> {
        Ok(self.try_commit_once_with_revision(txn).await?.is_some())
    }

    /// Like [`Service::try_commit_once`], but returns the revision of the change, or None on a conflict.
    pub(crate) async fn try_commit_once_with_revision(&self, txn: Txn) -> Result<Option<Revision>, Error> {
        Ok(match self.propose_and_await_outcome(txn).await? {
            ProposalOutcome::Accepted(revision) => Some(revision),
            ProposalOutcome::Conflict => None,
        })
    }
}

/// Proposes a transaction and awaits its outcome in a separate task. If the caller hangs up, the change may still take
/// effect, and the audit record must say so.
async fn propose_in_detached_task(ctx: &RequestContext, txn: Txn) -> Result<ProposalOutcome, Error> {
    let service = ctx.service.clone();
    let abandoned = ctx.receive_context_if_dropped_unaudited();
    let id = txn.id;
    let abandoned = (!mutation!(HangUpNotFollowed)).then_some(abandoned);
    let (sender, receiver) = oneshot::channel();

    runtime::spawn(async move {
        let proposal_outcome = service.propose_and_await_outcome(txn).await;
        // Ignore a failed send, which means that the caller has disconnected. The caller may also disconnect later, while its answer
        // waits for other nodes.
        let _ = sender.send(proposal_outcome.clone());

        let Some(abandoned) = abandoned else { return };
        let Ok(ctx) = abandoned.await else { return };
        let outcome = match proposal_outcome {
            Ok(ProposalOutcome::Accepted(revision)) => {
                ctx.set_answer_revision(revision);
                Ok(())
            }
            Ok(ProposalOutcome::Conflict) => Err(UnavailableReason::Deadline.into()),
            Err(error) => Err(error),
        };
        drop(ctx.audit_answer(outcome).await);
    });

    receiver.await.map_err(|_| UnavailableReason::Unknown(id))?
}

/// The stored result of the same request, if there is one.
fn read_result_stored_for_idempotency_key<A: Action, T: ReplayableResult>(
    permit: &Permit<A>,
    read_view: &ReadView,
    idempotency_key: &OptionalIdempotencyKey,
) -> Result<Option<(T, Revision)>, Error> {
    let Some(key) = idempotency_key else { return Ok(None) };
    let txn_ctx =
        read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, read_view.ledger.applied_position().cluster_time);
    let Some(StoredOutcome { outcome, version }) = decide::find_stored_outcome(&txn_ctx, permit, key)? else {
        return Ok(None);
    };
    if mutation!(RequestForgotten) {
        return Ok(None);
    }

    let outcome = T::from_stored_bytes(&outcome)
        .ok_or(InternalError("the stored result of an earlier request cannot be read"))?;
    Ok(Some((outcome, Revision(version))))
}

fn proposal_error(error: ProposeFailed) -> Error {
    match error {
        ProposeFailed::Unknown(unknown) => UnavailableReason::Unknown(unknown.id).into(),
        ProposeFailed::NoQuorum => UnavailableReason::NoQuorum.into(),
        ProposeFailed::CannotSign => UnavailableReason::Sealed.into(),
        ProposeFailed::TooLarge => {
            InvalidRequest::TooLong("the change is too long for one transaction; split it into smaller changes").into()
        }
        ProposeFailed::Stopped => UnavailableReason::Stopping.into(),
    }
}
