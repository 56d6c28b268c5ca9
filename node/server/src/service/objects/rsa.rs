//! RSA-OAEP with managed objects. It runs on the worker threads, like the slow algorithms of keys.

use super::lifecycle::ResultWithRevision;
use crate::key_cache::HsmMessageKeys;
use crate::service::crypto::workers::{Freshness, ReservedWorker};
use crate::service::request::stale_reads::ReadAttempts;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::crypto::raw_rsa::{self, OaepInput};
use claviger_core::decide;
use claviger_core::error::{Error, InvalidRequest};
use claviger_core::object::{ObjectPath, ObjectRecord};
use claviger_core::policy::Action;
use claviger_core::policy::action::{DecryptRaw, EncryptRaw};
use claviger_core::secret::SecretBytes;
use std::sync::Arc;

type OaepWork<T> = fn(&ObjectRecord, &SecretBytes, &OaepInput) -> Result<T, InvalidRequest>;

impl Service {
    pub async fn encrypt_with_rsa_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        input: OaepInput,
    ) -> ResultWithRevision<Vec<u8>> {
        self.use_rsa_object::<EncryptRaw, _>(ctx, path, input, raw_rsa::encrypt).await
    }

    pub async fn decrypt_with_rsa_object(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        input: OaepInput,
    ) -> ResultWithRevision<SecretBytes> {
        self.use_rsa_object::<DecryptRaw, _>(ctx, path, input, raw_rsa::decrypt).await
    }

    async fn use_rsa_object<A: Action<On = ObjectPath>, T: Send + 'static>(
        &self,
        ctx: &RequestContext,
        path: ObjectPath,
        input: OaepInput,
        work: OaepWork<T>,
    ) -> ResultWithRevision<T> {
        ctx.set_audit_subject(path.to_string());
        let input = Arc::new(input);

        let mut attempts = ReadAttempts::new(ctx, ReadOptions::default());
        loop {
            let answer = self.run_on_worker::<A, T>(ctx, attempts.options(), path.clone(), input.clone(), work).await;
            if !attempts.must_repeat(answer.as_ref().err()) {
                return answer;
            }
            ctx.exempt_answer_from_staleness_check();
        }
    }

    async fn run_on_worker<A: Action<On = ObjectPath>, T: Send + 'static>(
        &self,
        ctx: &RequestContext,
        read: ReadOptions,
        path: ObjectPath,
        input: Arc<OaepInput>,
        work: OaepWork<T>,
    ) -> ResultWithRevision<T> {
        // Authorize first, so that a caller without the right never occupies a worker thread.
        let limit = ctx.await_freshness(read).await?;
        drop(self.authorize::<A>(ctx.caller()?, path.clone(), &self.current_read_view(limit))?);

        let worker = ReservedWorker::reserve(
            &ctx.service,
            ctx.caller()?,
            Freshness::for_call(ctx, limit, read),
            ctx.time_left(),
        )
        .await?;
        let now = self.env.clock.now();
        let computed = worker.run_on_blocking_thread(HsmMessageKeys::default(), move |read_view, access| {
            let permit = access.authorize::<A>(path)?;
            let txn_ctx = read_view.unsealed_keys()?.txn_ctx(&read_view.ledger, now);
            let (object, material) = decide::read_object_with_material(&txn_ctx, permit)?;

            Ok::<_, Error>(work(&object, &material, &input)?)
        });
        let (output, read_view) = computed.await;

        ctx.bind_answer_to_read_view(&read_view);
        Ok((output?, read_view.revision()))
    }
}
