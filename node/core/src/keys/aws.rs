//! Account numbers and ciphertext blobs: the two formats that clients of the AWS KMS API store.

use crate::codec::{Canonical, Reader, Writer};
use crate::crypto::sha256;
use crate::name::{KeyName, Segment};

const ACCOUNT_DOMAIN: &[u8] = b"claviger/v1/aws-account\0";
/// `CLAW`, and the number of the format.
const BLOB_PREFIX: &[u8] = b"CLAW\x01";

/// Returns the twelve-digit account number of a tenant in ARNs. A tenant name of twelve digits is used unchanged.
pub fn account_of(tenant: &Segment) -> String {
    let name = tenant.as_str();
    if name.len() == 12 && name.bytes().all(|byte| byte.is_ascii_digit()) {
        return name.to_owned();
    }
    let digest = sha256(&[ACCOUNT_DOMAIN, name.as_bytes()]).0;
    let number = u64::from_be_bytes(*digest.first_chunk().expect("a quarter of a digest"));
    format!("{:012}", number % 1_000_000_000_000)
}

/// Prefixes a ciphertext with the key's name, because a `Decrypt` request in AWS does not have to name the key.
pub fn wrap_ciphertext(key: &KeyName, ciphertext: &[u8]) -> Vec<u8> {
    let mut w = Writer::with_capacity(ciphertext.len() + 64);
    key.write(w.raw(BLOB_PREFIX));
    w.raw(ciphertext);
    w.into_bytes()
}

/// Splits a blob into its key name and its ciphertext. Returns None if the bytes are not such a blob.
pub fn split_blob(blob: &[u8]) -> Option<(KeyName, &[u8])> {
    let rest = blob.strip_prefix(BLOB_PREFIX)?;
    let key = KeyName::read(&mut Reader::new(rest)).ok()?;
    let ciphertext = &rest[key.to_bytes().len()..];
    Some((key, ciphertext))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of `docs/formats.md`.
    #[test]
    fn accounts_and_blobs_keep_their_form() {
        let accounts = ["acme", "123456789012"].map(|tenant| account_of(&tenant.parse().unwrap()));
        assert_eq!(accounts, ["642715848562", "123456789012"]);
        let key: KeyName = "tenants/acme/keys/k".parse().unwrap();
        let blob = wrap_ciphertext(&key, b"\xff");
        assert_eq!(hex::encode(&blob), "434c4157010000000461636d65000000016bff");
        assert_eq!(split_blob(&blob), Some((key, &b"\xff"[..])));
        assert!((0..blob.len() - 1).all(|cut| split_blob(&blob[..cut]).is_none()));
    }
}
