//! Many items in one call, with one read view. Each item is authorized, answered and recorded on its own.

use super::caller_access::CallerAccess;
use super::crypto::{ATTEMPTS_MAX, DecryptRequest, EncryptRequest, KeyUse, ReEncryptRequest};
use super::items::{Items, Keys};
use super::workers::compute_in_turns;
use super::{ReadOptions, Reading, RequestContext, Service};
use crate::key_cache::{Decrypted, Encrypted, ReEncrypted};
use claviger_core::audit::OutcomeWord;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::mutation;
use claviger_core::policy::action::{BatchDecrypt, BatchEncrypt, BatchReEncrypt};
use claviger_core::policy::{Action, Cluster};
use claviger_core::record::View;
use claviger_core::txn::Precondition;

pub const BATCH_ITEMS_MAX: usize = 100;
/// Most bytes of all plaintexts or ciphertexts of a batch. With a hundred contexts of full length and the names,
/// request and answer still fit into a message of 4 MiB.
pub const BATCH_BYTES_MAX: usize = 3 << 20;

/// The items of a batch, within its limits.
pub struct BatchRequest<T> {
    items: Vec<Result<T, Error>>,
    read: ReadOptions,
}

pub struct Batched<T> {
    /// One for each item, in order.
    pub answers: Vec<Result<T, Error>>,
    /// The revision that all answers reflect.
    pub sequence: u64,
}

#[allow(private_bounds, reason = "only this module decides which requests a batch may hold")]
impl<T: KeyUse> BatchRequest<T> {
    /// Items that could not be parsed hold their error, and are answered with it.
    ///
    /// # Errors
    /// The batch has no items, more than [`BATCH_ITEMS_MAX`], or more than [`BATCH_BYTES_MAX`].
    pub fn new(items: impl ExactSizeIterator<Item = Result<T, Error>>, read: ReadOptions) -> Result<Self, Error> {
        match items.len() {
            0 => return Err(InvalidRequest::BadRequest("at least one item").into()),
            1..=BATCH_ITEMS_MAX => {}
            _ => return Err(InvalidRequest::TooManyInRequest("items: 100 at most").into()),
        }
        let items: Vec<_> = items.collect();
        if items.iter().flatten().map(KeyUse::bytes).sum::<usize>() > BATCH_BYTES_MAX {
            return Err(InvalidRequest::TooLong("a batch of more than 3 MiB").into());
        }
        Ok(BatchRequest { items, read })
    }

    fn begun(&self) -> Items {
        let keys = |item: &Result<T, Error>| item.as_ref().map_or_else(|_| Keys::default(), KeyUse::keys);
        Items::begun(T::OPERATION, self.items.iter().map(keys))
    }
}

impl Service {
    pub async fn batch_encrypt(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<EncryptRequest>,
    ) -> Result<Batched<Encrypted>, Error> {
        self.batch::<BatchEncrypt, _>(ctx, req).await
    }

    pub async fn batch_decrypt(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<DecryptRequest>,
    ) -> Result<Batched<Decrypted>, Error> {
        self.batch::<BatchDecrypt, _>(ctx, req).await
    }

    pub async fn batch_re_encrypt(
        &self,
        ctx: &RequestContext,
        req: BatchRequest<ReEncryptRequest>,
    ) -> Result<Batched<ReEncrypted>, Error> {
        self.batch::<BatchReEncrypt, _>(ctx, req).await
    }

    /// One read view serves all items. Its age is checked after the last item.
    async fn batch<A, U>(&self, ctx: &RequestContext, req: BatchRequest<U>) -> Result<Batched<U::Done>, Error>
    where
        A: Action<On = Cluster>,
        U: KeyUse,
    {
        ctx.holds(req.begun());
        let BatchRequest { mut items, read } = req;
        for _ in 0..ATTEMPTS_MAX {
            let (_admitted, mut reading) = self.long_call(ctx, read).await?;
            let _leave = self.permit::<A>(ctx.caller()?, Cluster, &reading)?;
            let fast = CallerAccess::new(self, ctx.caller()?, &reading).if_fast(|access| each(access, &items));
            let answers = match fast {
                Some(answers) => answers,
                None => {
                    let (before, start) = (self.relied_on::<A, U>(ctx, &reading, &items)?, (reading.age_limit(), read));
                    drop(reading);
                    let answer = |item: &Result<U, Error>, _: &Reading, access: &CallerAccess<'_>| one(access, item);
                    let turns = compute_in_turns(&ctx.service, ctx.caller()?, start, ctx.time_left(), items, answer);
                    let (answers, limit);
                    (answers, items, limit) = Box::pin(turns).await;
                    // The workers may take longer than a read view stays valid. The answers are valid for the last read
                    // view if no record that they depend on has changed.
                    reading = self.read_now(limit);
                    if self.relied_on::<A, U>(ctx, &reading, &items)? != before {
                        continue;
                    }
                    answers?
                }
            };
            if self.within(reading.age_limit()) {
                ctx.rests_on(&reading);
                ctx.items_came_to(answers.iter().map(OutcomeWord::of));
                return Ok(Batched { answers, sequence: reading.sequence() });
            }
        }
        Err(UnavailableReason::Overloaded.into())
    }

    /// The versions of the records that the answers depend on: the caller's rights, and the keys.
    fn relied_on<A: Action<On = Cluster>, U: KeyUse>(
        &self,
        ctx: &RequestContext,
        reading: &Reading,
        items: &[Result<U, Error>],
    ) -> Result<Vec<Precondition>, Error> {
        let (permit, keyring) = (self.permit::<A>(ctx.caller()?, Cluster, reading)?, &reading.opened()?.keyring);
        let names =
            items.iter().flatten().map(KeyUse::keys).flat_map(|keys| [keys.resource, keys.destination]).flatten();
        let keys =
            names.map(|name| keyring.key_record(&name)).map(|key| Precondition::Exact(key, reading.view.version(&key)));
        Ok(keys.chain(permit.preconditions().iter().copied()).collect())
    }
}

fn one<U: KeyUse>(access: &CallerAccess<'_>, item: &Result<U, Error>) -> Result<U::Done, Error> {
    item.as_ref().map_err(Clone::clone)?.attempt(access)
}

fn each<U: KeyUse>(access: &CallerAccess<'_>, items: &[Result<U, Error>]) -> Vec<Result<U::Done, Error>> {
    let mut answers = items.iter().map(|item| one(access, item)).collect();
    if mutation!(BadItemSpoils) {
        spoil(&mut answers);
    }
    answers
}

/// For a planted bug: every item after the first failed one fails with the same error.
fn spoil<T>(answers: &mut Vec<Result<T, Error>>) {
    let bad = answers.iter().position(Result::is_err);
    if let Some((at, Err(why))) = bad.map(|at| (at, answers.swap_remove(at))) {
        let after = answers.len() - at;
        answers.truncate(at);
        answers.extend((0..=after).map(|_| Err(why.clone())));
    }
}
