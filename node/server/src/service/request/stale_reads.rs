//! Lets protocols other than our own gRPC API use keys without a round trip to the leader, if `[protocols] allow_stale_ms` is set.
//!
//! Clients of those protocols cannot send a minimum revision, and the key, its version or the right may be newer than this node's
//! records. So a refusal is not final until a linearizable read confirms it.

use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::error::Error;
use claviger_core::mutation;
use claviger_core::name::KeyName;
use claviger_core::policy::Operation;

/// Returns true if the operation may use stale records. `GetKey` must not, because tools read a key's state and then write it back.
/// `ReEncrypt` must not, because its callers rely on getting the newest version, and then retire the older versions. `GetObject` reads
/// stale records only in [`Service::get_object_before_use`].
pub(crate) fn may_read_stale(operation: Operation) -> bool {
    use Operation::*;
    let uses_key = matches!(
        operation,
        Encrypt | Decrypt | BatchEncrypt | BatchDecrypt | GenerateDataKey | Sign | SignVersion | Verify | Decapsulate
    );
    uses_key
        || matches!(operation, BatchSign | GetPublicKey | EncryptRaw | DecryptRaw | MacRaw | ExportObject | GetObject)
}

/// Returns true for every use of a key, for logins, and for the reads that clients make before a use, so that clients can restart while
/// their node is cut off. Returns false for re-encryption, because its callers rely on getting the newest version.
pub(crate) fn continues_when_cut_off(operation: Operation) -> bool {
    use Operation::*;
    may_read_stale(operation)
        || matches!(operation, Pipeline | EncryptStream | DecryptStream | GenerateRandomBytes)
        || matches!(operation, GenerateMessageKey | GenerateFileKey | OpenMessageKey)
        || matches!(operation, SignWithOptions | VerifyWithOptions | GetPublicKeySet)
        || matches!(operation, GetKey | ListKeys | ListAliases | ListObjects | GetTenant | Login | GetCaller)
}

/// The read options for each attempt of one call.
pub(in crate::service) struct ReadAttempts {
    requested: ReadOptions,
    /// The staleness that the node's setting allows. It is set to 0 after a refusal.
    allow_stale_ms: u32,
}

impl ReadAttempts {
    pub(in crate::service) fn new(ctx: &RequestContext, requested: ReadOptions) -> Self {
        // If the request itself asks for a stale read, do not repeat the request after a refusal. The AWS API asks for a stale read after
        // it has resolved an alias with a read index, so the records are already fresh.
        ReadAttempts { requested, allow_stale_ms: if requested.allow_stale_ms == 0 { ctx.allow_stale_ms } else { 0 } }
    }

    pub(in crate::service) fn options(&self) -> ReadOptions {
        ReadOptions { allow_stale_ms: self.requested.allow_stale_ms.max(self.allow_stale_ms), ..self.requested }
    }

    /// Returns true if one of these errors may go away with newer records. The next attempt is then linearizable.
    pub(in crate::service) fn must_repeat<'a>(&mut self, errors: impl IntoIterator<Item = &'a Error>) -> bool {
        let is_refusal = |error: &Error| !matches!(error, Error::Unavailable(_) | Error::Internal(_));
        let must_repeat =
            self.allow_stale_ms > 0 && errors.into_iter().any(is_refusal) && !mutation!(LocalRefusalFinal);
        if must_repeat {
            self.allow_stale_ms = 0;
        }
        must_repeat
    }
}

impl Service {
    /// `version` is the version that the request expects to encrypt with. If the key's primary version on this node differs, waits until
    /// this node's records are current. This keeps a stale read from missing a rotation. Does nothing if `version` is 0.
    pub async fn await_primary_version(&self, ctx: &RequestContext, name: &KeyName, version: u32) -> Result<(), Error> {
        if ctx.allow_stale_ms == 0 || version == 0 {
            return Ok(());
        }

        // Boxed, so that the futures of all other requests stay small.
        Box::pin(async {
            if self.inspect_key(ctx, name, |key| key.primary != version).await? == Some(true) {
                ctx.await_freshness(ReadOptions::default()).await.inspect_err(|_| ctx.set_audited_key(name))?;
            }
            Ok(())
        })
        .await
    }
}
