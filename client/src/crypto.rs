//! Encryption and decryption: `claviger.v1.Crypto`.

use crate::call::Client;
use crate::error::Error;
use bytes::Bytes;
use claviger_proto::{rpc, v1};

/// Longest plaintext of one message, in bytes.
pub const PLAINTEXT_BYTES_MAX: usize = 65_536;
/// Most bytes by which a ciphertext is longer than its plaintext.
pub const CIPHERTEXT_EXTRA_BYTES: usize = 128;

/// The context is authenticated, but not part of the ciphertext: the same pairs of name and value are needed to
/// decrypt, in any order. No name can occur twice. At most 64 pairs and 8 KiB.
impl Client {
    /// Encrypts up to [`PLAINTEXT_BYTES_MAX`] bytes under the key's primary version.
    pub async fn encrypt(
        &self,
        name: &str,
        plaintext: impl Into<Bytes>,
        context: &[(String, String)],
    ) -> Result<v1::EncryptResponse, Error> {
        let plaintext = plaintext.into();
        let context = to_context_pairs(context);
        self.encrypt_with(v1::EncryptRequest { name: name.into(), plaintext, context, read: None }).await
    }

    /// As [`Client::encrypt`], with your own read options.
    pub async fn encrypt_with(&self, request: v1::EncryptRequest) -> Result<v1::EncryptResponse, Error> {
        self.call_pipelined_or_unary(rpc::Encrypt, request).await
    }

    /// Decrypts the output of [`Client::encrypt`], with the same key and context. Fails with `InvalidArgument` if the
    /// ciphertext is damaged, or belongs to another key or context. The error does not say which.
    pub async fn decrypt(
        &self,
        name: &str,
        ciphertext: impl Into<Bytes>,
        context: &[(String, String)],
    ) -> Result<v1::DecryptResponse, Error> {
        let ciphertext = ciphertext.into();
        let context = to_context_pairs(context);
        self.decrypt_with(v1::DecryptRequest { name: name.into(), ciphertext, context, ..Default::default() }).await
    }

    /// As [`Client::decrypt`], with your own read options.
    pub async fn decrypt_with(&self, request: v1::DecryptRequest) -> Result<v1::DecryptResponse, Error> {
        self.call_pipelined_or_unary(rpc::Decrypt, request).await
    }

    /// Encrypts the plaintext of a ciphertext again, under the primary version of the same key and in the same context.
    /// The plaintext never leaves the node.
    pub async fn re_encrypt(
        &self,
        name: &str,
        ciphertext: impl Into<Bytes>,
        context: &[(String, String)],
    ) -> Result<v1::ReEncryptResponse, Error> {
        let ciphertext = ciphertext.into();
        let context = to_context_pairs(context);
        let request = v1::ReEncryptRequest { name: name.into(), ciphertext, context, ..Default::default() };
        self.re_encrypt_with(request).await
    }

    /// As [`Client::re_encrypt`], with another key, another context, or your own read options.
    pub async fn re_encrypt_with(&self, request: v1::ReEncryptRequest) -> Result<v1::ReEncryptResponse, Error> {
        self.call_pipelined_or_unary(rpc::ReEncrypt, request).await
    }

    /// Makes a data key of 32 random bytes, to encrypt with outside of the cluster. Keep its ciphertext beside the data,
    /// and forget the plaintext when you are done: [`Client::decrypt`] opens the ciphertext again.
    pub async fn generate_data_key(
        &self,
        name: &str,
        context: &[(String, String)],
    ) -> Result<v1::GenerateDataKeyResponse, Error> {
        let request =
            v1::GenerateDataKeyRequest { name: name.into(), context: to_context_pairs(context), ..Default::default() };
        self.generate_data_key_with(request).await
    }

    /// As [`Client::generate_data_key`], with another length, without the plaintext, or with your own read options.
    pub async fn generate_data_key_with(
        &self,
        request: v1::GenerateDataKeyRequest,
    ) -> Result<v1::GenerateDataKeyResponse, Error> {
        self.call(rpc::GenerateDataKey, request).await
    }

    /// Up to 1,024 random bytes of a node.
    pub async fn generate_random_bytes(&self, length_bytes: u32) -> Result<v1::GenerateRandomBytesResponse, Error> {
        self.call(rpc::GenerateRandomBytes, v1::GenerateRandomBytesRequest { length_bytes }).await
    }
}

pub(crate) fn to_context_pairs(context: &[(String, String)]) -> Vec<v1::ContextPair> {
    context.iter().map(|(name, value)| v1::ContextPair { name: name.clone(), value: value.clone() }).collect()
}
