//! Encrypt, Decrypt and random bytes, with checksums in both directions.

use crate::keys::{NOT_SYMMETRIC, ONLY_NEWEST, SOFTWARE, UNSPECIFIED};
use crate::names::KeyPath;
use crate::{CallResult, v1};
use claviger_core::algorithm::Algorithm;
use claviger_core::crypto::{PLAINTEXT_BYTES_MAX, sha256};
use claviger_core::error::InvalidRequest::{self, BadField, FieldTooLong};
use claviger_core::keys::ciphertext::{Ciphertext, EncryptionContext, Suite};
use claviger_core::secret::SecretBytes;
use claviger_server::service::{DecryptRequest, EncryptRequest, RANDOM_BYTES_MAX, ReadOptions};
use claviger_server::{Session, call};

pub async fn encrypt(session: &Session, req: v1::EncryptRequest) -> CallResult<v1::EncryptResponse> {
    call!(session, Encrypt, |service, ctx| {
        let (key, version) = KeyPath::parse_with_optional_version(&req.name)?;
        if req.plaintext.len() > PLAINTEXT_BYTES_MAX {
            return Err(FieldTooLong("plaintext", PLAINTEXT_BYTES_MAX).into());
        }
        verify_crc32c_if_given("plaintext_crc32c", &req.plaintext, req.plaintext_crc32c)?;
        let context = context_from_aad(&req.additional_authenticated_data, req.additional_authenticated_data_crc32c)?;

        let service_request = EncryptRequest {
            name: key.name.clone(),
            version: 0,
            plaintext: SecretBytes::from_vec(req.plaintext),
            context,
            read: ReadOptions::default(),
        };
        service.await_primary_version(ctx, &key.name, version.unwrap_or(0)).await?;
        let (encrypted, _) = service.encrypt(ctx, service_request).await?;

        Ciphertext::parse(&encrypted.ciphertext).map_err(|_| NOT_SYMMETRIC)?;
        if version.is_some_and(|version| version != encrypted.version) {
            return Err(ONLY_NEWEST.into());
        }

        Ok(v1::EncryptResponse {
            name: key.version_path(encrypted.version),
            ciphertext_crc32c: crc32c_checksum(&encrypted.ciphertext),
            ciphertext: encrypted.ciphertext,
            verified_plaintext_crc32c: req.plaintext_crc32c.is_some(),
            verified_additional_authenticated_data_crc32c: req.additional_authenticated_data_crc32c.is_some(),
            protection_level: SOFTWARE,
        })
    })
}

pub async fn decrypt(session: &Session, req: v1::DecryptRequest) -> CallResult<v1::DecryptResponse> {
    call!(session, Decrypt, |service, ctx| {
        let name = KeyPath::parse(&req.name)?.name;
        verify_crc32c_if_given("ciphertext_crc32c", &req.ciphertext, req.ciphertext_crc32c)?;
        let context = context_from_aad(&req.additional_authenticated_data, req.additional_authenticated_data_crc32c)?;

        let has_header = Suite::detect(&req.ciphertext).is_some();
        if !has_header && service.key_algorithm(ctx, &name).await?.is_some_and(Algorithm::is_transit) {
            ctx.set_audited_key(&name);
            return Err(NOT_SYMMETRIC.into());
        }

        let service_request =
            DecryptRequest { name, ciphertext: req.ciphertext, version: 0, context, read: ReadOptions::default() };
        let (decrypted, _) = service.decrypt(ctx, service_request).await?;

        let plaintext = decrypted.plaintext.expose_owned();
        Ok(v1::DecryptResponse {
            plaintext_crc32c: crc32c_checksum(&plaintext),
            plaintext,
            used_primary: decrypted.is_primary,
            protection_level: SOFTWARE,
        })
    })
}

pub async fn generate_random_bytes(
    session: &Session,
    req: v1::GenerateRandomBytesRequest,
) -> CallResult<v1::GenerateRandomBytesResponse> {
    call!(session, GenerateRandomBytes, |service, ctx| {
        if ![UNSPECIFIED, SOFTWARE].contains(&req.protection_level) {
            let why =
                "must be SOFTWARE: as with `claviger random`, random bytes come from the node and not from an HSM";
            return Err(BadField("protection_level", why).into());
        }
        let Ok(length @ 1..=RANDOM_BYTES_MAX) = usize::try_from(req.length_bytes) else {
            return Err(BadField("length_bytes", "must be from 1 to 1,024").into());
        };

        let data = service.generate_random_bytes(ctx, length).await?.expose_owned();
        Ok(v1::GenerateRandomBytesResponse { data_crc32c: crc32c_checksum(&data), data })
    })
}

/// Converts Google's additional authenticated data to an encryption context. The data can be 64 KiB but a context only 8 KiB, so the
/// context holds a digest of the data. Do not change this conversion: stored ciphertexts depend on it.
fn context_from_aad(data: &[u8], given: Option<i64>) -> Result<EncryptionContext, InvalidRequest> {
    if data.len() > PLAINTEXT_BYTES_MAX {
        return Err(FieldTooLong("additional_authenticated_data", PLAINTEXT_BYTES_MAX));
    }
    verify_crc32c_if_given("additional_authenticated_data_crc32c", data, given)?;
    let pair = (!data.is_empty()).then(|| ("aad_sha256", sha256(&[data]).to_string()));
    Ok(EncryptionContext::new(pair.as_slice()).expect("one short pair at most"))
}

fn crc32c_checksum(bytes: &[u8]) -> Option<i64> {
    Some(crc32c::crc32c(bytes).into())
}

fn verify_crc32c_if_given(field: &'static str, bytes: &[u8], given: Option<i64>) -> Result<(), InvalidRequest> {
    if given.is_none() || given == crc32c_checksum(bytes) {
        Ok(())
    } else {
        Err(BadField(field, "does not match the data; send the request again"))
    }
}
