//! Encrypts, decrypts and re-encrypts single messages. Batches and pipelines use the same requests for their items.

use super::caller_access::CallerAccess;
use super::items::Keys;
use super::workers::Worker;
use super::{ReadOptions, Reading, RequestContext, Service};
use crate::key_cache::{self, Decrypted, Encrypted, KeyAccess, ReEncrypted};
use claviger_core::ciphertext::Context;
use claviger_core::error::{Error, UnavailableReason};
use claviger_core::name::KeyName;
use claviger_core::policy::Operation;
use claviger_core::policy::action::{Decrypt, Encrypt, ReEncrypt};
use claviger_core::secret::SecretBytes;

/// How often an answer that became too old is computed again.
pub(super) const ATTEMPTS_MAX: usize = 8;

pub struct EncryptRequest {
    pub name: KeyName,
    /// At most 64 KiB.
    pub plaintext: SecretBytes,
    /// Authenticated with the ciphertext.
    pub context: Context,
    /// How fresh the key's state must be. Ignored in a batch, which has one read view for all items.
    pub read: ReadOptions,
}

pub struct DecryptRequest {
    pub name: KeyName,
    pub ciphertext: Vec<u8>,
    /// The version of an RSA key; 0 for its primary one, and for other keys.
    pub version: u32,
    /// The context that it was encrypted with.
    pub context: Context,
    /// How fresh the key's state must be. Ignored in a batch, which has one read view for all items.
    pub read: ReadOptions,
}

pub struct ReEncryptRequest {
    /// The key that the ciphertext was made with.
    pub name: KeyName,
    pub ciphertext: Vec<u8>,
    /// The version of an RSA key; 0 for its primary one, and for other keys.
    pub version: u32,
    /// The context that it was encrypted with.
    pub context: Context,
    /// The key for the new ciphertext, if it is another one.
    pub destination: Option<KeyName>,
    /// The context for the new ciphertext, if it is another one.
    pub new_context: Option<Context>,
    /// How fresh the state of the keys must be. Ignored in a batch, which has one read view for all items.
    pub read: ReadOptions,
}

/// A use of keys that needs no transaction: rights and the keys' state are checked with one read view.
pub(crate) trait KeyUse: Send + Sync + 'static {
    type Done: Send + 'static;
    /// The operation that it is authorized and recorded as.
    const OPERATION: Operation;
    fn keys(&self) -> Keys;
    /// Size of the plaintext or ciphertext.
    fn bytes(&self) -> usize;
    /// Size of the contexts.
    fn context_bytes(&self) -> usize;
    fn read(&self) -> ReadOptions;
    /// Authorizes and computes. The caller must check the read view's age before it sends the result.
    fn attempt(&self, access: &CallerAccess<'_>) -> Result<Self::Done, Error>;
}

impl KeyUse for EncryptRequest {
    type Done = Encrypted;
    const OPERATION: Operation = Operation::Encrypt;
    fn keys(&self) -> Keys {
        Keys::one(&self.name)
    }
    fn bytes(&self) -> usize {
        self.plaintext.size_bytes()
    }
    fn context_bytes(&self) -> usize {
        self.context.size_bytes()
    }
    fn read(&self) -> ReadOptions {
        self.read
    }
    fn attempt(&self, access: &CallerAccess<'_>) -> Result<Encrypted, Error> {
        let permit = access.permit::<Encrypt>(self.name.clone())?;
        key_cache::encrypt(access.key_access()?, permit, &self.plaintext, &self.context)
    }
}

impl KeyUse for DecryptRequest {
    type Done = Decrypted;
    const OPERATION: Operation = Operation::Decrypt;
    fn keys(&self) -> Keys {
        Keys::one(&self.name)
    }
    fn bytes(&self) -> usize {
        self.ciphertext.len()
    }
    fn context_bytes(&self) -> usize {
        self.context.size_bytes()
    }
    fn read(&self) -> ReadOptions {
        self.read
    }
    fn attempt(&self, access: &CallerAccess<'_>) -> Result<Decrypted, Error> {
        let permit = access.permit::<Decrypt>(self.name.clone())?;
        key_cache::decrypt(access.key_access()?, permit, (&self.ciphertext, self.version), &self.context)
    }
}

impl ReEncryptRequest {
    fn to(&self) -> &KeyName {
        self.destination.as_ref().unwrap_or(&self.name)
    }
}

impl KeyUse for ReEncryptRequest {
    type Done = ReEncrypted;
    const OPERATION: Operation = Operation::ReEncrypt;
    fn keys(&self) -> Keys {
        Keys::two(&self.name, self.to())
    }
    fn bytes(&self) -> usize {
        self.ciphertext.len()
    }
    fn context_bytes(&self) -> usize {
        self.context.size_bytes() + self.new_context.as_ref().map_or(0, Context::size_bytes)
    }
    fn read(&self) -> ReadOptions {
        self.read
    }
    fn attempt(&self, access: &CallerAccess<'_>) -> Result<ReEncrypted, Error> {
        let from = access.permit::<ReEncrypt>(self.name.clone())?;
        let to = access.permit::<Encrypt>(self.to().clone())?;
        let contexts = (&self.context, self.new_context.as_ref().unwrap_or(&self.context));
        key_cache::re_encrypt(access.key_access()?, from, to, (&self.ciphertext, self.version), contexts)
    }
}

impl Service {
    /// Also returns the revision that the answer reflects.
    pub async fn encrypt(&self, ctx: &RequestContext, req: EncryptRequest) -> Result<(Encrypted, u64), Error> {
        ctx.is_about(req.keys());
        self.use_keys(ctx, req.read, move |access| req.attempt(access)).await
    }

    /// Also returns the revision that the answer reflects.
    pub async fn decrypt(&self, ctx: &RequestContext, req: DecryptRequest) -> Result<(Decrypted, u64), Error> {
        ctx.is_about(req.keys());
        self.use_keys(ctx, req.read, move |access| req.attempt(access)).await
    }

    /// Decrypts a ciphertext and encrypts it with the primary version of the same key or of another one. Needs the rights
    /// to decrypt with the first and to encrypt with the second.
    pub async fn re_encrypt(&self, ctx: &RequestContext, req: ReEncryptRequest) -> Result<(ReEncrypted, u64), Error> {
        ctx.is_about(req.keys());
        self.use_keys(ctx, req.read, move |access| req.attempt(access)).await
    }

    /// Takes a read view, and lets `work` authorize and compute; repeats that if the view became too old meanwhile. The
    /// keys must already be set in `ctx`.
    pub(super) async fn use_keys<T: Send + 'static>(
        &self,
        ctx: &RequestContext,
        read: ReadOptions,
        mut work: impl Fn(&CallerAccess<'_>) -> Result<T, Error> + Send + 'static,
    ) -> Result<(T, u64), Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (done, reading);
            ((done, work), reading) = self.compute(ctx, ctx.reading(read).await?, read, work).await?;
            let done = done?;
            if self.within(reading.age_limit()) {
                ctx.rests_on(&reading);
                return Ok((done, reading.sequence()));
            }
        }
        Err(UnavailableReason::Overloaded.into())
    }

    /// Runs `work` inline, or on a worker if it turns out to be slow. Returns its output, `work` itself, and the read
    /// view that it used.
    async fn compute<T, W>(
        &self,
        ctx: &RequestContext,
        reading: Reading,
        read: ReadOptions,
        work: W,
    ) -> Result<((T, W), Reading), Error>
    where
        T: Send + 'static,
        W: Fn(&CallerAccess<'_>) -> T + Send + 'static,
    {
        if let Some(done) = CallerAccess::new(self, ctx.caller()?, &reading).if_fast(&work) {
            return Ok(((done, work), reading));
        }
        let limit = reading.age_limit();
        drop(reading);
        // Boxed, so that the futures of fast calls stay small.
        Box::pin(async move {
            let worker = Worker::reserve(&ctx.service, ctx.caller()?, (limit, read), ctx.time_left()).await?;
            Ok(worker.run(move |_, access| (work(access), work)).await)
        })
        .await
    }

    /// Access to the keys with this read view; `Sealed` if the node is sealed.
    pub(super) fn key_access<'a>(&'a self, reading: &'a Reading) -> Result<KeyAccess<'a>, Error> {
        Ok(KeyAccess::new(reading.opened()?, &reading.view, reading.taken_at, &*self.env.entropy))
    }
}
