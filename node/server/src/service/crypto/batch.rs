//! Many items in one call, with one read view. Each item is authorized, answered and recorded on its own.

use super::caller_access::CallerAccess;
use super::encryption::{COMPUTE_ATTEMPTS_MAX, DecryptRequest, EncryptRequest, KeyOperation, ReEncryptRequest};
use super::signatures::SignVersionRequest;
use super::workers::{Freshness, compute_items_on_workers};
use crate::key_cache::{DecryptOutput, EncryptOutput, HsmMessageKeys, ReEncryptOutput, VersionedSignature};
use crate::service::auditing::items::AuditItems;
use crate::service::auditing::versions::VersionedOutput;
use crate::service::hsm::derivation::{DERIVATION_WAIT, HSM_AWAY};
use crate::service::request::stale_reads::ReadAttempts;
use crate::service::{ReadOptions, ReadView, RequestContext, Service, soften_refusal};
use claviger_core::audit::OutcomeCode;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::mutation;
use claviger_core::name::Revision;
use claviger_core::policy::action::{BatchDecrypt, BatchEncrypt, BatchReEncrypt, BatchSign};
use claviger_core::policy::{Action, Cluster};
use claviger_core::record::RecordView;
use claviger_core::txn::Precondition;

pub const BATCH_ITEMS_MAX: usize = 100;
/// Maximum total size of the plaintexts, ciphertexts or signed data of a batch. Even with a hundred full-length contexts and the key
/// names, the request and the answer each fit into a message of 4 MiB.
pub const BATCH_BYTES_MAX: usize = 3 << 20;

/// The items of a batch, within its limits.
pub struct BatchRequest<T> {
    items: Vec<Result<T, Error>>,
    read: ReadOptions,
}

pub struct BatchResponse<T> {
    /// One for each item, in order.
    pub answers: Vec<Result<T, Error>>,
    /// The revision that all answers reflect.
    pub revision: Revision,
}

#[allow(private_bounds, reason = "only this module decides which requests a batch may hold")]
impl<T: KeyOperation> BatchRequest<T> {
    /// Builds a batch. An item that could not be parsed holds its parse error, and gets that error as its answer.
    ///
    /// # Errors
    /// The batch has no items, more than [`BATCH_ITEMS_MAX`], or more than [`BATCH_BYTES_MAX`].
    pub fn new(items: impl ExactSizeIterator<Item = Result<T, Error>>, read: ReadOptions) -> Result<Self, Error> {
        match items.len() {
            0 => return Err(InvalidRequest::BadRequest("the batch is empty; send at least one item").into()),
            1..=BATCH_ITEMS_MAX => {}
            _ => return Err(InvalidRequest::TooManyInRequest("the batch has too many items; send up to 100").into()),
        }

        let items: Vec<_> = items.collect();
        if items.iter().flatten().map(KeyOperation::payload_bytes).sum::<usize>() > BATCH_BYTES_MAX {
            return Err(InvalidRequest::TooLong("the batch is too long; split it into batches of up to 3 MiB").into());
        }

        Ok(BatchRequest { items, read })
    }

    fn to_audit_items(&self, service: &Service) -> AuditItems {
        let keys = |item: &Result<T, Error>| item.as_ref().map(|item| item.audited_keys(service)).unwrap_or_default();
        AuditItems::new(T::OPERATION, self.items.iter().map(keys))
    }
}

impl Service {
    pub async fn batch_encrypt(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<EncryptRequest>,
    ) -> Result<BatchResponse<EncryptOutput>, Error> {
        self.run_batch::<BatchEncrypt, _>(ctx, req).await
    }

    pub async fn batch_decrypt(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<DecryptRequest>,
    ) -> Result<BatchResponse<DecryptOutput>, Error> {
        self.run_batch::<BatchDecrypt, _>(ctx, req).await
    }

    pub async fn batch_re_encrypt(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<ReEncryptRequest>,
    ) -> Result<BatchResponse<ReEncryptOutput>, Error> {
        self.run_batch::<BatchReEncrypt, _>(ctx, req).await
    }

    pub async fn batch_sign(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<SignVersionRequest>,
    ) -> Result<BatchResponse<VersionedSignature>, Error> {
        self.run_batch::<BatchSign, _>(ctx, req).await
    }

    /// Answers all items from one read view. The view's age is checked after the last item.
    async fn run_batch<A, U>(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<U>,
    ) -> Result<BatchResponse<U::Output>, Error>
    where
        A: Action<On = Cluster>,
        U: KeyOperation,
    {
        ctx.set_audited_batch_items(req.to_audit_items(self));
        let BatchRequest { mut items, read } = req;
        let mut attempts = ReadAttempts::new(ctx, read);
        let hsm_keys = HsmMessageKeys::default();

        for _ in 0..COMPUTE_ATTEMPTS_MAX {
            let read = attempts.options();

            let (admission, mut read_view) = self.admit_long_call_with_read_view(ctx, read).await?;
            let permit = self.authorize::<A>(ctx.caller()?, Cluster, &read_view);
            if attempts.must_repeat(permit.as_ref().err()) {
                continue;
            }
            let _permit = permit?;

            let fast = CallerAccess::new(self, ctx.caller()?, &read_view, &hsm_keys)
                .run_inline_unless_slow(|access| execute_items(access, &items));
            let answers = match fast {
                Some(answers) => answers,
                None => {
                    let before = self.versions_of_rights_and_key_records::<A, U>(ctx, &read_view, &items)?;
                    let freshness = Freshness::for_call(ctx, read_view.age_limit(), read);
                    drop(read_view);

                    let answer =
                        |item: &Result<U, Error>, _: &ReadView, access: &CallerAccess<'_>| execute_item(access, item);
                    let turns = compute_items_on_workers(
                        &ctx.service,
                        ctx.caller()?,
                        freshness,
                        ctx.time_left(),
                        &hsm_keys,
                        items,
                        answer,
                    );
                    let computed = Box::pin(turns).await;
                    items = computed.items;

                    // The first read view can expire while the workers run. Their answers are also valid for a current read view, provided
                    // that none of the records that the answers depend on has changed.
                    read_view = self.current_read_view(computed.limit);
                    if self.versions_of_rights_and_key_records::<A, U>(ctx, &read_view, &items)? != before {
                        continue;
                    }
                    computed.answers?
                }
            };

            if hsm_keys.has_requests() {
                drop((answers, read_view, admission));
                // Wait for only three quarters of the time, to leave time for answering the items that do not need the HSM.
                let wait = ctx.time_left_up_to(DERIVATION_WAIT) * 3 / 4;
                Box::pin(self.fetch_message_keys(ctx.caller()?, &hsm_keys, wait)).await;
                continue;
            }

            // If the HSM is unavailable and no item succeeded, fail the whole call, because only then do clients try another node.
            let is_hsm_away = answers.iter().any(|answer| answer.as_ref().err() == Some(&HSM_AWAY));
            if is_hsm_away && answers.iter().all(Result::is_err) {
                return Err(HSM_AWAY);
            }

            // Ignore items that could not be parsed: repeating them with newer records would not help.
            let parsed_answers = answers.iter().zip(&items).filter(|(_, item)| item.is_ok());
            if attempts.must_repeat(parsed_answers.filter_map(|(answer, _)| answer.as_ref().err())) {
                continue;
            }

            if self.has_time_to_send(read_view.age_limit()) {
                ctx.bind_answer_to_read_view(&read_view);
                ctx.set_item_outcomes(answers.iter().map(|answer| {
                    (OutcomeCode::from_result(answer), answer.as_ref().map_or([0, 0], VersionedOutput::used_versions))
                }));
                let answers = if ctx.is_cut_off() { soften_refused_items(answers)? } else { answers };
                return Ok(BatchResponse { answers, revision: read_view.revision() });
            }
        }

        Err(UnavailableReason::Overloaded.into())
    }

    /// The versions of the records that the answers depend on: the caller's rights, and the keys.
    fn versions_of_rights_and_key_records<A: Action<On = Cluster>, U: KeyOperation>(
        &self,
        ctx: &RequestContext,
        read_view: &ReadView,
        items: &[Result<U, Error>],
    ) -> Result<Vec<Precondition>, Error> {
        let permit = self.authorize::<A>(ctx.caller()?, Cluster, read_view)?;
        let keyring = &read_view.unsealed_keys()?.keyring;

        let names = items
            .iter()
            .flatten()
            .map(KeyOperation::key_names)
            .flat_map(|keys| [keys.resource, keys.destination])
            .flatten();
        let keys = names
            .map(|name| keyring.key_record_key(&name))
            .map(|key| Precondition::Exact(key, read_view.ledger.version(&key)));

        Ok(keys.chain(permit.preconditions().iter().copied()).collect())
    }
}

/// Fails the whole call if this cut-off node can answer no item, because clients try another node only if the whole call fails.
fn soften_refused_items<T>(answers: Vec<Result<T, Error>>) -> Result<Vec<Result<T, Error>>, Error> {
    let is_unavailable = |error: &Error| matches!(soften_refusal(error.clone()), Error::Unavailable(_));
    if let Some(Err(first)) = answers.first()
        && answers.iter().all(|answer| answer.as_ref().is_err_and(is_unavailable))
    {
        return Err(first.clone());
    }

    Ok(answers.into_iter().map(|answer| answer.map_err(soften_refusal)).collect())
}

fn execute_item<U: KeyOperation>(access: &CallerAccess<'_>, item: &Result<U, Error>) -> Result<U::Output, Error> {
    item.as_ref().map_err(Clone::clone)?.execute(access)
}

fn execute_items<U: KeyOperation>(
    access: &CallerAccess<'_>,
    items: &[Result<U, Error>],
) -> Vec<Result<U::Output, Error>> {
    let mut answers = items.iter().map(|item| execute_item(access, item)).collect();
    if mutation!(BadItemSpoils) {
        fail_items_after_first_error(&mut answers);
    }
    answers
}

/// For a planted bug: every item after the first failed one fails with the same error.
fn fail_items_after_first_error<T>(answers: &mut Vec<Result<T, Error>>) {
    let bad = answers.iter().position(Result::is_err);
    if let Some((at, Err(error))) = bad.map(|at| (at, answers.swap_remove(at))) {
        let after = answers.len() - at;
        answers.truncate(at);
        answers.extend((0..=after).map(|_| Err(error.clone())));
    }
}
