//! Many messages in one call: the batches of `claviger.v1.Crypto`.

use crate::call::Client;
use crate::error::{Error, unreadable_response_error};
use claviger_proto::v1::{
    self, batch_decrypt_result, batch_encrypt_result, batch_re_encrypt_result, batch_sign_result,
};
use claviger_proto::{message, rpc};
use prost::Message;

/// Maximum number of items in one batch.
pub const BATCH_ITEMS_MAX: usize = 100;
/// Maximum total size of the plaintexts, ciphertexts or signed data in one batch, in bytes.
pub const BATCH_BYTES_MAX: usize = 3 << 20;

/// One result for each item, in the order of the items.
pub type Each<T> = Vec<Result<T, Error>>;

/// A batch has 1 to [`BATCH_ITEMS_MAX`] items, with at most [`BATCH_BYTES_MAX`] bytes together. Each item has its own
/// key, context and result, so one item can fail alone. An error of the whole call means that nothing was done. Items
/// must not have read options.
impl Client {
    /// Encrypts each item.
    pub async fn encrypt_batch(&self, requests: Vec<v1::EncryptRequest>) -> Result<Each<v1::EncryptResponse>, Error> {
        use batch_encrypt_result::Outcome;

        let item_count = requests.len();
        let request = v1::BatchEncryptRequest { requests, ..Default::default() };
        let batch_response = self.call(rpc::BatchEncrypt, request).await?;

        let to_item_result =
            |result: v1::BatchEncryptResult| match result.outcome.ok_or_else(unreadable_response_error)? {
                Outcome::Response(response) => Ok(response),
                Outcome::Error(error) => Err(Error::from_item_error(&error)),
            };
        check_result_count(item_count, batch_response.results.into_iter().map(to_item_result).collect())
    }

    /// Decrypts each item.
    pub async fn decrypt_batch(&self, requests: Vec<v1::DecryptRequest>) -> Result<Each<v1::DecryptResponse>, Error> {
        use batch_decrypt_result::Outcome;

        let item_count = requests.len();
        let request = v1::BatchDecryptRequest { requests, ..Default::default() };
        let batch_response = self.call(rpc::BatchDecrypt, request).await?;

        let to_item_result =
            |result: v1::BatchDecryptResult| match result.outcome.ok_or_else(unreadable_response_error)? {
                Outcome::Response(response) => Ok(response),
                Outcome::Error(error) => Err(Error::from_item_error(&error)),
            };
        check_result_count(item_count, batch_response.results.into_iter().map(to_item_result).collect())
    }

    /// Re-encrypts each item, as [`Client::re_encrypt_with`].
    pub async fn re_encrypt_batch(
        &self,
        requests: Vec<v1::ReEncryptRequest>,
    ) -> Result<Each<v1::ReEncryptResponse>, Error> {
        use batch_re_encrypt_result::Outcome;

        let item_count = requests.len();
        let request = v1::BatchReEncryptRequest { requests, ..Default::default() };
        let batch_response = self.call(rpc::BatchReEncrypt, request).await?;

        let to_item_result =
            |result: v1::BatchReEncryptResult| match result.outcome.ok_or_else(unreadable_response_error)? {
                Outcome::Response(response) => Ok(response),
                Outcome::Error(error) => Err(Error::from_item_error(&error)),
            };
        check_result_count(item_count, batch_response.results.into_iter().map(to_item_result).collect())
    }
}

impl Client {
    /// Computes the MAC or the signature of each item, as [`Client::sign_version`]. Takes any number of items, and sends
    /// them in as many batches as the limits require. Items must not have read options, and their keys must not be in an
    /// HSM. Needs feature level 10.
    pub async fn sign_batch(&self, requests: Vec<v1::SignVersionRequest>) -> Result<Each<v1::SignResponse>, Error> {
        use batch_sign_result::Outcome;

        let to_item_result = |result: v1::BatchSignResult| match result.outcome.ok_or_else(unreadable_response_error)? {
            Outcome::Response(response) => Ok(response),
            Outcome::Error(error) => Err(Error::from_item_error(&error)),
        };

        let mut results = Vec::with_capacity(requests.len());
        for requests in split_into_batches(requests) {
            let item_count = requests.len();
            let batch_response = self.call(rpc::BatchSign, message!(v1::BatchSignRequest { requests })).await?;
            let batch_results = batch_response.results.into_iter().map(to_item_result).collect();
            results.extend(check_result_count(item_count, batch_results)?);
        }
        Ok(results)
    }
}

fn split_into_batches(requests: Vec<v1::SignVersionRequest>) -> Vec<Vec<v1::SignVersionRequest>> {
    let mut batches: Vec<Vec<v1::SignVersionRequest>> = Vec::new();
    let mut batch_bytes = 0;

    for request in requests {
        let item_bytes = request.encoded_len();
        match batches.last_mut() {
            Some(batch) if batch.len() < BATCH_ITEMS_MAX && batch_bytes + item_bytes <= BATCH_BYTES_MAX => {
                batch.push(request);
                batch_bytes += item_bytes;
            }
            _ => {
                batches.push(vec![request]);
                batch_bytes = item_bytes;
            }
        }
    }

    batches
}

/// Fails if an answer is missing: callers match answers and items by their order.
fn check_result_count<T>(item_count: usize, results: Each<T>) -> Result<Each<T>, Error> {
    if results.len() == item_count { Ok(results) } else { Err(unreadable_response_error()) }
}
