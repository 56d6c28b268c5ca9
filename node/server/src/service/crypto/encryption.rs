//! Encrypts, decrypts and re-encrypts single messages. Batches and pipelines use the same requests for their items.

use super::caller_access::CallerAccess;
use super::workers::{Freshness, ReservedWorker};
use crate::key_cache::{
    self, DecryptOutput, EncryptOptions, EncryptOutput, HsmMessageKeys, KeyAccess, ReEncryptOutput,
};
use crate::service::auditing::items::{AuditedKeys, KeyNames};
use crate::service::auditing::versions::VersionedOutput;
use crate::service::request::stale_reads::ReadAttempts;
use crate::service::{ReadOptions, ReadView, RequestContext, Service};
use claviger_core::crypto::scheme::OaepHash;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::keys::ciphertext::EncryptionContext;
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Operation;
use claviger_core::policy::action::{Decrypt, Encrypt, ReEncrypt};
use claviger_core::secret::SecretBytes;

/// Maximum number of attempts to compute an answer. An attempt is repeated if its answer became too old to send.
pub(super) const COMPUTE_ATTEMPTS_MAX: usize = 8;

pub struct EncryptRequest {
    pub name: KeyName,
    /// At most 64 KiB.
    pub plaintext: SecretBytes,
    /// The version of an RSA or Transit key, or 0 for the primary version. For other keys this is 0.
    pub version: u32,
    /// Authenticated with the ciphertext.
    pub context: EncryptionContext,
    /// How fresh the key's state must be. Ignored in a batch, which has one read view for all items.
    pub read: ReadOptions,
}

pub struct DecryptRequest {
    pub name: KeyName,
    pub ciphertext: Vec<u8>,
    /// The version of an RSA or Transit key, or 0 for the primary version. For other keys this is 0.
    pub version: u32,
    /// The context that the ciphertext was encrypted with.
    pub context: EncryptionContext,
    /// How fresh the key's state must be. Ignored in a batch, which has one read view for all items.
    pub read: ReadOptions,
}

pub struct ReEncryptRequest {
    /// The key that the ciphertext was made with.
    pub name: KeyName,
    pub ciphertext: Vec<u8>,
    /// The version of an RSA or Transit key, or 0 for the primary version. For other keys this is 0.
    pub version: u32,
    /// The context that the ciphertext was encrypted with.
    pub context: EncryptionContext,
    /// The key for the new ciphertext, if it differs from the source key.
    pub destination: Option<KeyName>,
    /// The key version for the new ciphertext. It works like [`EncryptRequest::version`].
    pub new_version: u32,
    /// The context for the new ciphertext, if it differs from the old context.
    pub new_context: Option<EncryptionContext>,
    /// How fresh the state of the keys must be. Ignored in a batch, which has one read view for all items.
    pub read: ReadOptions,
}

/// A use of keys that needs no transaction: rights and the keys' state are checked with one read view.
pub(crate) trait KeyOperation: Send + Sync + 'static {
    type Output: VersionedOutput + Send + 'static;
    /// The operation under which the request is authorized and audited.
    const OPERATION: Operation;
    fn key_names(&self) -> KeyNames;
    /// Size of the plaintext or ciphertext.
    fn payload_bytes(&self) -> usize;
    /// For a re-encryption, this is the old context.
    fn context(&self) -> &EncryptionContext;
    /// Size of the contexts.
    fn context_bytes(&self) -> usize {
        self.context().size_bytes()
    }
    fn audited_keys(&self, service: &Service) -> AuditedKeys {
        AuditedKeys::new(self.key_names(), self.context(), &service.config.audit_context)
    }
    fn read_options(&self) -> ReadOptions;
    /// Authorizes and computes. The caller must check the read view's age before it sends the result.
    fn execute(&self, access: &CallerAccess<'_>) -> Result<Self::Output, Error>;
}

impl KeyOperation for EncryptRequest {
    type Output = EncryptOutput;
    const OPERATION: Operation = Operation::Encrypt;
    fn key_names(&self) -> KeyNames {
        KeyNames::single(&self.name)
    }
    fn payload_bytes(&self) -> usize {
        self.plaintext.size_bytes()
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn read_options(&self) -> ReadOptions {
        self.read
    }
    fn execute(&self, access: &CallerAccess<'_>) -> Result<EncryptOutput, Error> {
        self.execute_with_oaep(access, OaepHash::KeyDefault)
    }
}

impl EncryptRequest {
    fn execute_with_oaep(&self, access: &CallerAccess<'_>, oaep: OaepHash) -> Result<EncryptOutput, Error> {
        let permit = access.authorize::<Encrypt>(self.name.clone())?;
        let options = EncryptOptions { version: self.version, oaep };
        key_cache::encrypt(access.key_access()?, permit, &self.plaintext, &self.context, options)
    }
}

impl KeyOperation for DecryptRequest {
    type Output = DecryptOutput;
    const OPERATION: Operation = Operation::Decrypt;
    fn key_names(&self) -> KeyNames {
        KeyNames::single(&self.name)
    }
    fn payload_bytes(&self) -> usize {
        self.ciphertext.len()
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn read_options(&self) -> ReadOptions {
        self.read
    }
    fn execute(&self, access: &CallerAccess<'_>) -> Result<DecryptOutput, Error> {
        self.execute_with_oaep(access, OaepHash::KeyDefault)
    }
}

impl DecryptRequest {
    fn execute_with_oaep(&self, access: &CallerAccess<'_>, oaep: OaepHash) -> Result<DecryptOutput, Error> {
        let permit = access.authorize::<Decrypt>(self.name.clone())?;
        key_cache::decrypt(access.key_access()?, permit, &self.ciphertext, self.version, &self.context, oaep)
    }
}

impl KeyOperation for ReEncryptRequest {
    type Output = ReEncryptOutput;
    const OPERATION: Operation = Operation::ReEncrypt;
    fn key_names(&self) -> KeyNames {
        KeyNames::pair(&self.name, self.destination_key())
    }
    fn payload_bytes(&self) -> usize {
        self.ciphertext.len()
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn context_bytes(&self) -> usize {
        self.context.size_bytes() + self.new_context.as_ref().map_or(0, EncryptionContext::size_bytes)
    }
    fn read_options(&self) -> ReadOptions {
        self.read
    }
    fn execute(&self, access: &CallerAccess<'_>) -> Result<ReEncryptOutput, Error> {
        self.execute_with_oaep(access, [OaepHash::KeyDefault; 2])
    }
}

impl ReEncryptRequest {
    fn destination_key(&self) -> &KeyName {
        self.destination.as_ref().unwrap_or(&self.name)
    }

    fn execute_with_oaep(&self, access: &CallerAccess<'_>, oaep: [OaepHash; 2]) -> Result<ReEncryptOutput, Error> {
        let from = access.authorize::<ReEncrypt>(self.name.clone())?;

        // If the key or the context changes, an accomplice of the caller might be able to decrypt the new ciphertext. So in that case the
        // caller needs the rights to decrypt and to encrypt.
        let new_context = self.new_context.as_ref().unwrap_or(&self.context);
        let is_in_place = *self.destination_key() == self.name && *new_context == self.context;
        let to = if is_in_place && from.allows_same_key_and_context() {
            None
        } else {
            drop(access.authorize::<Decrypt>(self.name.clone())?);
            Some(access.authorize::<Encrypt>(self.destination_key().clone())?)
        };

        let [old_oaep, new_oaep] = oaep;
        let options = EncryptOptions { version: self.new_version, oaep: new_oaep };
        let source = key_cache::ReEncryptSource {
            ciphertext: &self.ciphertext,
            version: self.version,
            context: &self.context,
            oaep: old_oaep,
        };
        key_cache::re_encrypt(access.key_access()?, from, to, source, new_context, options)
    }
}

struct FinishedWork<T, W> {
    output: T,
    /// The view that `output` was computed with.
    read_view: ReadView,
    /// The closure is returned for the next attempt, because it may have been moved to a worker thread.
    work: W,
}

impl Service {
    /// Also returns the revision that the answer reflects.
    pub async fn encrypt(&self, ctx: &RequestContext, req: EncryptRequest) -> Result<(EncryptOutput, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute(access)).await
    }

    /// Also returns the revision that the answer reflects.
    pub async fn decrypt(&self, ctx: &RequestContext, req: DecryptRequest) -> Result<(DecryptOutput, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute(access)).await
    }

    /// Decrypts a ciphertext and encrypts it with the primary version of the same key or of another key. Needs the right to decrypt with
    /// the source key and to encrypt with the destination key. If key and context stay the same, the right `reencrypt` is enough.
    pub async fn re_encrypt(
        &self,
        ctx: &RequestContext,
        req: ReEncryptRequest,
    ) -> Result<(ReEncryptOutput, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute(access)).await
    }

    /// Like [`Service::encrypt`], but lets you choose the OAEP hash for RSA keys.
    pub async fn encrypt_with_oaep(
        &self,
        ctx: &RequestContext,
        req: EncryptRequest,
        oaep: OaepHash,
    ) -> Result<(EncryptOutput, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute_with_oaep(access, oaep)).await
    }

    /// Like [`Service::decrypt`], but lets you choose the OAEP hash for RSA keys.
    pub async fn decrypt_with_oaep(
        &self,
        ctx: &RequestContext,
        req: DecryptRequest,
        oaep: OaepHash,
    ) -> Result<(DecryptOutput, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute_with_oaep(access, oaep)).await
    }

    /// Like [`Service::re_encrypt`], but lets you choose the OAEP hashes for RSA keys.
    pub async fn re_encrypt_with_oaep(
        &self,
        ctx: &RequestContext,
        req: ReEncryptRequest,
        oaep: [OaepHash; 2],
    ) -> Result<(ReEncryptOutput, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute_with_oaep(access, oaep)).await
    }

    /// Takes a read view, and runs `work` to authorize and compute. Repeats both steps if `work` lacked a key from the HSM, or if the
    /// view became too old meanwhile. The keys must already be set in `ctx`.
    pub(in crate::service) async fn run_key_operation<T: VersionedOutput + Send + 'static>(
        &self,
        ctx: &RequestContext,
        read: ReadOptions,
        mut work: impl Fn(&CallerAccess<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<(T, Revision), Error> {
        let mut attempts = ReadAttempts::new(ctx, read);
        let hsm_keys = HsmMessageKeys::default();
        let mut reusable_limit = None;

        for _ in 0..COMPUTE_ATTEMPTS_MAX {
            let read = attempts.options();
            let limit = match reusable_limit.take() {
                Some(limit) => limit,
                None => ctx.await_freshness(read).await?,
            };

            let run = self.run_inline_or_on_worker(ctx, self.current_read_view(limit), read, &hsm_keys, work).await?;
            let FinishedWork { output, read_view, work: returned_work } = run;
            work = returned_work;

            if hsm_keys.has_requests() {
                let limit = read_view.age_limit();
                drop(read_view);
                Box::pin(self.fetch_keys_for_call(ctx, &hsm_keys)).await?;
                reusable_limit = limit.has_half_of_max_age_left(self.boottime()).then_some(limit);
                continue;
            }

            if attempts.must_repeat(output.as_ref().err()) {
                continue;
            }

            let output = output?;
            if self.has_time_to_send(read_view.age_limit()) {
                ctx.bind_output_to_read_view(&read_view, output.used_versions());
                return Ok((output, read_view.revision()));
            }
        }

        Err(UnavailableReason::Overloaded.into())
    }

    /// Runs `work` inline, or on a worker if it turns out to be slow.
    async fn run_inline_or_on_worker<T, W>(
        &self,
        ctx: &RequestContext,
        read_view: ReadView,
        read: ReadOptions,
        hsm_keys: &HsmMessageKeys,
        work: W,
    ) -> Result<FinishedWork<T, W>, Error>
    where
        T: Send + 'static,
        W: Fn(&CallerAccess<'_>) -> T + Send + 'static,
    {
        let inline = CallerAccess::new(self, ctx.caller()?, &read_view, hsm_keys).run_inline_unless_slow(&work);
        if let Some(output) = inline {
            return Ok(FinishedWork { output, read_view, work });
        }

        let freshness = Freshness::for_call(ctx, read_view.age_limit(), read);
        drop(read_view);

        // Boxed, so that the futures of fast calls stay small.
        Box::pin(async move {
            let worker = ReservedWorker::reserve(&ctx.service, ctx.caller()?, freshness, ctx.time_left()).await?;
            let run = worker.run_on_blocking_thread(hsm_keys.clone(), move |_, access| (work(access), work));
            let ((output, work), read_view) = run.await;
            ctx.note_if_cut_off(&Ok(read_view.age_limit()));
            Ok(FinishedWork { output, read_view, work })
        })
        .await
    }

    /// Returns access to the keys with this read view, or the error `Sealed` if the node is sealed.
    pub(in crate::service) fn key_access<'a>(
        &'a self,
        read_view: &'a ReadView,
        hsm_keys: &'a HsmMessageKeys,
    ) -> Result<KeyAccess<'a>, Error> {
        Ok(KeyAccess::new(
            read_view.unsealed_keys()?,
            &read_view.ledger,
            read_view.taken_at,
            &*self.env.entropy,
            hsm_keys,
        ))
    }
}
