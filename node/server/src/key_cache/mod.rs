//! Caches recently used keys, and encrypts and decrypts with them. A cached key is used only while the version of its record is
//! unchanged. So a view that was taken after a read index always refuses a disabled key.
//!
//! Must not contain: rights, audit, the network. Nothing here waits.

mod cached_keys;
mod chunks;
mod hsm_keys;
mod private_keys;

pub use chunks::{
    ChunkProcessor, StreamKey, begin_stream_decryption, begin_stream_encryption, derive_key_of_existing_stream,
    generate_context_bound_stream_key, generate_unbound_stream_key, look_up_stream_key, process_chunks,
};

pub use cached_keys::KeyCache;
pub use hsm_keys::{DerivationRequest, DerivationResult, FetchedKey, HsmMessageKeys, WAITS_FOR_HSM};
pub use private_keys::{
    ExportedKeyVersion, PublicKey, PublicKeySet, SignatureEncoding, Signing, SigningState, VersionedSignature,
    build_jwks_of_usable_versions, decapsulate, export_key_version, public_key, sign_with_chosen_version,
    sign_with_primary_version, sign_without_hsm, unwrap_imported_key, verify,
};

use crate::seal::UnsealedKeys;
use cached_keys::CachedKey;
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::crypto::scheme::OaepHash;
use claviger_core::crypto::transit::TransitContext;
use claviger_core::drbg::Fresh;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::keys::aws;
use claviger_core::keys::ciphertext::{
    Ciphertext, CiphertextHeader, EncryptionContext, KeyDerivation, MessageKey, Suite, Undecryptable,
};
use claviger_core::keys::material::Material;
use claviger_core::name::KeyName;
use claviger_core::policy::Permit;
use claviger_core::policy::action::{Decrypt, Encrypt, ReEncrypt};
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::{self, Entropy};
use claviger_ledger::LedgerView;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

pub struct EncryptOutput {
    pub ciphertext: Vec<u8>,
    /// The key version that encrypted the message.
    pub version: u32,
}

pub struct DecryptOutput {
    pub plaintext: SecretBytes,
    /// The key version that the ciphertext was encrypted with.
    pub version: u32,
    pub is_primary: bool,
}

pub struct ReEncryptOutput {
    pub ciphertext: Vec<u8>,
    /// The key version of the new ciphertext.
    pub version: u32,
    /// The key version of the old ciphertext.
    pub source_version: u32,
}

/// Gives access to the keys of an open node, as they are in one view of the ledger.
pub struct KeyAccess<'a> {
    opened: &'a UnsealedKeys,
    view: &'a LedgerView,
    /// Monotonic time that also counts while the machine is suspended.
    now: Duration,
    /// The source of salts and nonces.
    entropy: &'a dyn Entropy,
    /// The most recently used key. It stays valid, because the view does not change.
    last_key: RefCell<Option<Arc<CachedKey>>>,
    hsm_keys: &'a HsmMessageKeys,
    /// True on a worker thread, where slow operations are allowed.
    on_worker: bool,
    needs_worker: Cell<bool>,
}

/// How to encrypt with a key whose ciphertexts have no header: an RSA key, or a key from Transit.
#[derive(Clone, Copy)]
pub struct EncryptOptions {
    /// The key version, or 0 for the primary version. Keys with the algorithm AES_256_GCM ignore this field.
    pub version: u32,
    pub oaep: OaepHash,
}

/// A ciphertext to encrypt again, and what is needed to decrypt it.
pub struct ReEncryptSource<'a> {
    pub ciphertext: &'a [u8],
    /// The key version of a ciphertext that has no header. 0 means the primary version.
    pub version: u32,
    pub context: &'a EncryptionContext,
    pub oaep: OaepHash,
}

/// # Errors
/// If the key is absent or disabled, or the plaintext is longer than 64 KiB.
pub fn encrypt(
    key_access: &KeyAccess<'_>,
    permit: Permit<Encrypt>,
    plaintext: &SecretBytes,
    context: &EncryptionContext,
    options: EncryptOptions,
) -> Result<EncryptOutput, Error> {
    encrypt_message(key_access, permit.key_name(), plaintext, context, options)
}

/// The caller's right to the key must be checked first.
fn encrypt_message(
    key_access: &KeyAccess<'_>,
    name: &KeyName,
    plaintext: &SecretBytes,
    context: &EncryptionContext,
    options: EncryptOptions,
) -> Result<EncryptOutput, Error> {
    let key = key_access.key_for_purpose(name, Purpose::Encrypt)?;

    if key.record.algorithm != Algorithm::Aes256Gcm {
        let version = key.record.version_for_transit_output(options.version)?.number;
        check_context_fits(key.record.algorithm, context)?;
        let private = key.load_private_key_and_record_use(key_access, version)?;
        let ciphertext = match private.as_transit_key() {
            Some(transit) => {
                let context = TransitContext::from_pairs(context.pairs())?;
                transit.encrypt(plaintext.expose(), &context, entropy::draw_fresh(key_access.entropy))?
            }
            None => private.encrypt(plaintext, options.oaep)?,
        };
        return Ok(EncryptOutput { ciphertext, version });
    }

    let version = key.record.version_for_encryption()?.number;
    let message_key = key.shared_or_fresh_message_key(key_access, version)?;
    let nonce: Fresh<12> = entropy::draw_fresh(key_access.entropy);
    let ciphertext = message_key.seal(plaintext.expose(), context, nonce).map_err(|_| {
        InvalidRequest::TooLong("the plaintext is too long; send up to 65,536 bytes, or use EncryptStream")
    })?;
    Ok(EncryptOutput { ciphertext, version })
}

/// Generates a data key of `length_bytes` random bytes, and encrypts it. A key whose ciphertexts have no header can be used only if
/// `transit_version` is set.
///
/// # Errors
/// Those of [`encrypt`].
pub fn generate_data_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<Encrypt>,
    length_bytes: usize,
    context: &EncryptionContext,
    transit_version: Option<u32>,
) -> Result<(SecretBytes, EncryptOutput), Error> {
    if transit_version.is_none() {
        key_access.key_for_purpose(permit.key_name(), Purpose::Envelope)?;
    }

    let mut bytes = vec![0; length_bytes];
    key_access.entropy.fill(&mut bytes);
    let plaintext = SecretBytes::from_vec(bytes);

    let options = EncryptOptions { version: transit_version.unwrap_or(0), oaep: OaepHash::KeyDefault };
    let encrypted = encrypt(key_access, permit, &plaintext, context, options)?;
    Ok((plaintext, encrypted))
}

/// Decrypts a message that a version of the key encrypted. For a ciphertext without a header, the caller names the version (0 means the
/// primary version).
///
/// # Errors
/// Fails if the key is absent or disabled, or the version is below the minimum decryption version. Returns `BadRequest` if the ciphertext
/// is a stream, and the kind `Undecryptable` for any other problem with the ciphertext.
pub fn decrypt(
    key_access: &KeyAccess<'_>,
    permit: Permit<Decrypt>,
    ciphertext: &[u8],
    version: u32,
    context: &EncryptionContext,
    oaep: OaepHash,
) -> Result<DecryptOutput, Error> {
    key_access.decrypt_message(permit.key_name(), ciphertext, version, context, oaep)
}

/// Decrypts with the key of `from`, and encrypts again with the key of `to`. The plaintext does not leave this function. If `to` is None,
/// the key and the context stay the same.
///
/// # Errors
/// Those of [`decrypt`] and of [`encrypt`].
pub fn re_encrypt(
    key_access: &KeyAccess<'_>,
    from: Permit<ReEncrypt>,
    to: Option<Permit<Encrypt>>,
    source: ReEncryptSource<'_>,
    new_context: &EncryptionContext,
    options: EncryptOptions,
) -> Result<ReEncryptOutput, Error> {
    let decrypted =
        key_access.decrypt_message(from.key_name(), source.ciphertext, source.version, source.context, source.oaep)?;

    // An AWS blob is re-encrypted as a blob, because an AWS SDK may decrypt it without naming the key.
    let destination = to.as_ref().map_or(from.key_name(), |to| to.key_name());
    let stays_blob = aws::split_blob(source.ciphertext).is_some()
        && key_access.key_by_name(destination)?.record.algorithm == Algorithm::Aes256Gcm;
    let blob_key = stays_blob.then(|| destination.clone());

    let EncryptOutput { ciphertext, version } = match to {
        Some(to) => encrypt(key_access, to, &decrypted.plaintext, new_context, options)?,
        None => encrypt_message(key_access, from.key_name(), &decrypted.plaintext, source.context, options)?,
    };
    let ciphertext = match blob_key {
        Some(name) => aws::wrap_ciphertext(&name, &ciphertext),
        None => ciphertext,
    };
    Ok(ReEncryptOutput { ciphertext, version, source_version: decrypted.version })
}

impl<'a> KeyAccess<'a> {
    /// `now` is the time at which `view` was read, on a monotonic clock that also counts while the machine is suspended.
    pub fn new(
        opened: &'a UnsealedKeys,
        view: &'a LedgerView,
        now: Duration,
        entropy: &'a dyn Entropy,
        hsm_keys: &'a HsmMessageKeys,
    ) -> Self {
        KeyAccess {
            opened,
            view,
            now,
            entropy,
            last_key: RefCell::default(),
            hsm_keys,
            on_worker: false,
            needs_worker: Cell::new(false),
        }
    }

    pub fn allowing_slow_operations(self) -> Self {
        KeyAccess { on_worker: true, ..self }
    }

    /// Returns true if an operation was refused because it is slow. The caller repeats it on a worker thread.
    pub fn must_repeat_on_worker_thread(&self) -> bool {
        self.needs_worker.get()
    }

    fn require_worker_thread(&self) -> Result<(), Error> {
        self.needs_worker.set(!self.on_worker);
        if self.on_worker { Ok(()) } else { Err(UnavailableReason::Overloaded.into()) }
    }

    fn key_for_purpose(&self, name: &KeyName, purpose: Purpose) -> Result<Arc<CachedKey>, Error> {
        let key = self.key_by_name(name)?;
        key.record.algorithm.check_purpose(purpose)?;
        Ok(key)
    }

    fn key_by_name(&self, name: &KeyName) -> Result<Arc<CachedKey>, Error> {
        let mut last = self.last_key.borrow_mut();
        if let Some(key) = last.as_ref().filter(|key| key.record.name == *name) {
            return Ok(key.clone());
        }
        let key = self.opened.key_cache.get_or_load(self.opened, self.view, name)?;
        *last = Some(key.clone());
        Ok(key)
    }

    /// Decrypts a message. The caller's right to the key must be checked first.
    fn decrypt_message(
        &self,
        name: &KeyName,
        ciphertext: &[u8],
        version: u32,
        context: &EncryptionContext,
        oaep: OaepHash,
    ) -> Result<DecryptOutput, Error> {
        let key = self.key_for_purpose(name, Purpose::Encrypt)?;

        if key.record.algorithm != Algorithm::Aes256Gcm {
            check_context_fits(key.record.algorithm, context)?;
            let decrypt_with = |version| {
                let private = key.load_private_key_and_record_use(self, version)?;
                let plaintext = match private.as_transit_key() {
                    Some(transit) => transit.decrypt(ciphertext, &TransitContext::from_pairs(context.pairs())?)?,
                    None => private.decrypt(ciphertext, oaep)?,
                };
                Ok(DecryptOutput { plaintext, version, is_primary: version == key.record.primary })
            };

            let decrypted = decrypt_with(self.version_for_bare_ciphertext(&key, version)?);
            return self.retry_with_prepared_version(&key, version, decrypted, decrypt_with);
        }

        if version != 0 {
            return Err(InvalidRequest::BadField(
                "version",
                "is only for RSA and TRANSIT keys: other ciphertexts name their version",
            )
            .into());
        }

        // Look for an AWS blob only if the key's ciphertexts have a header. A ciphertext without a header could begin like a blob by
        // chance.
        let ciphertext = match aws::split_blob(ciphertext) {
            Some((named, inner)) if named == *name => inner,
            Some(_) => return Err(InvalidRequest::OtherKey { after_recovery: false }.into()),
            None => ciphertext,
        };
        if Suite::detect(ciphertext) == Some(Suite::Stream) {
            return Err(InvalidRequest::BadRequest(
                "this ciphertext is a stream, not a single message; use DecryptStream",
            )
            .into());
        }

        let parsed = Ciphertext::parse(ciphertext).map_err(|_| InvalidRequest::Undecryptable)?;
        let header = parsed.header();
        let (version, material) = self.load_material_for_ciphertext(&key, header)?;

        let message_key = if key.record.is_in_hsm() {
            let derivation = KeyDerivation::for_message(material.context(), header).map_err(undecryptable_error)?;
            MessageKey::new(&self.hsm_keys.get_or_request(name, &material, derivation)?.key)
        } else {
            MessageKey::for_decryption(&material, header).map_err(undecryptable_error)?
        };

        let plaintext = message_key.open(&parsed, context).map_err(undecryptable_error)?;
        Ok(DecryptOutput { plaintext, version, is_primary: version == key.record.primary })
    }

    /// Returns the number and material of the version that produced the ciphertext, if that version may decrypt.
    fn load_material_for_ciphertext(
        &self,
        key: &CachedKey,
        header: &CiphertextHeader,
    ) -> Result<(u32, Arc<Material>), Error> {
        if header.key != key.record.id {
            return Err(InvalidRequest::OtherKey { after_recovery: self.was_recovered() }.into());
        }
        let number = match key.record.find_version_of_ciphertext(header.version, header.material) {
            Some(version) => key.record.version_for_decryption(version.number)?.number,
            None if self.was_recovered() => return Err(InvalidRequest::VersionLost(header.version).into()),
            None => return Err(InvalidRequest::Undecryptable.into()),
        };

        let mut material = key.load_material_and_record_use(self, number)?;
        if number != header.version {
            material = Arc::new(material.with_version(header.version));
        }
        Ok((number, material))
    }

    /// Returns the key version for a ciphertext without a header. The caller names that version in `number`; 0 means the primary version.
    fn version_for_bare_ciphertext(&self, key: &CachedKey, number: u32) -> Result<u32, InvalidRequest> {
        match key.usable_version(number) {
            Err(InvalidRequest::BadVersion) if self.was_recovered() => Err(InvalidRequest::VersionLost(number)),
            found => Ok(found?.number),
        }
    }

    /// Retries a refused attempt with the prepared next version, if the caller named no version (`requested` is 0). This is needed after
    /// a recovery, which can turn a former primary version back into a prepared version.
    fn retry_with_prepared_version<T>(
        &self,
        key: &CachedKey,
        requested: u32,
        first: Result<T, Error>,
        attempt: impl FnOnce(u32) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if requested != 0 || !matches!(first, Err(Error::InvalidRequest(_))) || !self.was_recovered() {
            return first;
        }

        match key.record.prepared_next_version().filter(|next| key.usable_version(next.number).is_ok()) {
            Some(next) => attempt(next.number),
            None => first,
        }
    }

    fn was_recovered(&self) -> bool {
        self.view.newest_config().is_some_and(|newest| newest.config.generation > 1)
    }
}

fn undecryptable_error(_: Undecryptable) -> Error {
    InvalidRequest::Undecryptable.into()
}

/// Checks the encryption context for a key whose ciphertexts have no header. Transit keys check the context pairs themselves.
fn check_context_fits(algorithm: Algorithm, context: &EncryptionContext) -> Result<(), InvalidRequest> {
    if algorithm.is_transit() || *context == EncryptionContext::empty() {
        Ok(())
    } else {
        Err(InvalidRequest::BadField("context", "must be empty for an RSA key"))
    }
}
