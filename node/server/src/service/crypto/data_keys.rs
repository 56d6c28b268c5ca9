//! Keys for encryption outside of the cluster: data keys, message keys of files, random bytes.

use super::caller_access::CallerAccess;
use super::encryption::KeyOperation;
use crate::key_cache::{self, EncryptOutput};
use crate::service::auditing::items::KeyNames;
use crate::service::{ReadOptions, RequestContext, Service};
use claviger_core::error::Error;
use claviger_core::keys::ciphertext::{EncryptionContext, StreamMessageKey};
use claviger_core::name::{KeyName, Revision};
use claviger_core::policy::Operation;
use claviger_core::policy::action::{
    Encrypt, GenerateDataKey, GenerateFileKey, GenerateMessageKey, GenerateRandomBytes, OpenMessageKey,
};
use claviger_core::secret::SecretBytes;

/// Maximum length of a data key, and maximum number of random bytes in one answer.
pub const RANDOM_BYTES_MAX: usize = 1_024;
/// Shortest data key, in bytes.
pub const DATA_KEY_BYTES_MIN: usize = 16;

pub struct DataKeyRequest {
    pub name: KeyName,
    /// Authenticated with the ciphertext.
    pub context: EncryptionContext,
    /// From [`DATA_KEY_BYTES_MIN`] to [`RANDOM_BYTES_MAX`].
    pub length_bytes: usize,
    pub without_plaintext: bool,
    /// If set, RSA and Transit keys can also encrypt data keys. They use this key version, or the primary version if it is 0. Only the
    /// Transit API sets this field, because its ciphertext prefix names the version.
    pub transit_version: Option<u32>,
    pub read: ReadOptions,
}

pub struct GeneratedDataKey {
    /// Absent if the caller did not want it.
    pub plaintext: Option<SecretBytes>,
    pub encrypted: EncryptOutput,
}

pub struct MessageKeyRequest {
    pub name: KeyName,
    pub context: EncryptionContext,
    /// The header of an existing stream; absent for a new one.
    pub header: Option<Vec<u8>>,
    pub read: ReadOptions,
}

impl KeyOperation for DataKeyRequest {
    type Output = GeneratedDataKey;
    const OPERATION: Operation = Operation::GenerateDataKey;
    fn key_names(&self) -> KeyNames {
        KeyNames::single(&self.name)
    }
    fn payload_bytes(&self) -> usize {
        self.length_bytes
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn read_options(&self) -> ReadOptions {
        self.read
    }
    fn execute(&self, access: &CallerAccess<'_>) -> Result<GeneratedDataKey, Error> {
        drop(access.authorize::<GenerateDataKey>(self.name.clone())?);
        let permit = access.authorize::<Encrypt>(self.name.clone())?;

        let (plaintext, encrypted) = key_cache::generate_data_key(
            access.key_access()?,
            permit,
            self.length_bytes,
            &self.context,
            self.transit_version,
        )?;
        Ok(GeneratedDataKey { plaintext: (!self.without_plaintext).then_some(plaintext), encrypted })
    }
}

impl KeyOperation for MessageKeyRequest {
    type Output = StreamMessageKey;
    const OPERATION: Operation = Operation::GenerateMessageKey;
    fn key_names(&self) -> KeyNames {
        KeyNames::single(&self.name)
    }
    fn payload_bytes(&self) -> usize {
        self.header.as_ref().map_or(0, Vec::len)
    }
    fn context(&self) -> &EncryptionContext {
        &self.context
    }
    fn read_options(&self) -> ReadOptions {
        self.read
    }
    fn execute(&self, access: &CallerAccess<'_>) -> Result<StreamMessageKey, Error> {
        match &self.header {
            None => {
                let permit = access.authorize::<GenerateMessageKey>(self.name.clone())?;
                key_cache::generate_unbound_stream_key(access.key_access()?, permit, &self.context)
            }
            Some(header) => {
                let permit = access.authorize::<OpenMessageKey>(self.name.clone())?;
                key_cache::derive_key_of_existing_stream(access.key_access()?, permit, header, &self.context)
            }
        }
    }
}

impl Service {
    /// Also returns the revision that the answer reflects.
    pub async fn generate_data_key(
        &self,
        ctx: &RequestContext,
        req: DataKeyRequest,
    ) -> Result<(GeneratedDataKey, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute(access)).await
    }

    /// Returns the message key of a new or an existing stream, and the revision that the answer reflects.
    pub async fn generate_or_open_message_key(
        &self,
        ctx: &RequestContext,
        req: MessageKeyRequest,
    ) -> Result<(StreamMessageKey, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.run_key_operation(ctx, req.read, move |access| req.execute(access)).await
    }

    /// Returns the key of a new stream, bound to the stream's context. Also returns the revision that the answer reflects.
    pub async fn generate_file_key(
        &self,
        ctx: &RequestContext,
        req: MessageKeyRequest,
    ) -> Result<(StreamMessageKey, Revision), Error> {
        ctx.set_audited_key_use(req.audited_keys(self));
        self.check_seal_state_permits_operation(ctx.operation())?;
        self.feature_level.await_bound_streams().await;

        self.run_key_operation(ctx, req.read, move |access| {
            let permit = access.authorize::<GenerateFileKey>(req.name.clone())?;
            key_cache::generate_context_bound_stream_key(access.key_access()?, permit, &req.context)
        })
        .await
    }

    /// Returns up to [`RANDOM_BYTES_MAX`] random bytes.
    pub async fn generate_random_bytes(&self, ctx: &RequestContext, length_bytes: usize) -> Result<SecretBytes, Error> {
        drop(self.await_view_and_authorize_cluster_call::<GenerateRandomBytes>(ctx).await?);

        let mut bytes = vec![0; length_bytes];
        self.env.entropy.fill(&mut bytes);
        Ok(SecretBytes::from_vec(bytes))
    }
}
