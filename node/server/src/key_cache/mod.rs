//! Caches recently used keys, and encrypts and decrypts with them. A cached key is used only while its record has the
//! same version. So a disabled key is refused if the view was read after a read index.
//!
//! Must not contain: rights, audit, the network. Nothing here waits.

mod cached;
mod chunks;
mod private;

pub use chunks::{
    ChunkCourse, StreamKey, begin_opening, begin_sealing, generate_file_key, generate_message_key, open_message_key,
    stream_key, work,
};

pub use cached::KeyCache;
pub use private::{
    Exported, PublicKey, PublicKeySet, SignatureFormat, Signed, decapsulate, export, public_key, public_key_set, sign,
    sign_version, unwrap_key, verify,
};

use crate::seal::Opened;
use cached::Key;
use claviger_core::algorithm::{Algorithm, Purpose};
use claviger_core::ciphertext::{Ciphertext, Context, MessageKey, Suite};
use claviger_core::drbg::Fresh;
use claviger_core::error::{Error, InvalidRequest, UnavailableReason};
use claviger_core::name::KeyName;
use claviger_core::policy::Permit;
use claviger_core::policy::action::{Decrypt, Encrypt, ReEncrypt};
use claviger_core::secret::SecretBytes;
use claviger_env::entropy::{self, Entropy};
use claviger_ledger::LedgerView;
use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

pub struct Encrypted {
    pub ciphertext: Vec<u8>,
    /// The key version that encrypted the message.
    pub version: u32,
}

pub struct Decrypted {
    pub plaintext: SecretBytes,
    /// The key version that the ciphertext was encrypted with.
    pub version: u32,
    pub is_primary: bool,
}

pub struct ReEncrypted {
    pub ciphertext: Vec<u8>,
    /// The key version of the new ciphertext.
    pub version: u32,
    /// The key version of the old ciphertext.
    pub source_version: u32,
}

/// Access to the keys of an open node at one view.
pub struct KeyAccess<'a> {
    opened: &'a Opened,
    view: &'a LedgerView,
    /// Monotonic time that also counts while the machine is suspended.
    now: Duration,
    /// The source of salts and nonces.
    entropy: &'a dyn Entropy,
    /// The key that was used last. It stays valid, as the view does not change.
    last: RefCell<Option<Arc<Key>>>,
    /// True on a worker thread, where slow operations are allowed.
    on_worker: bool,
    wants_worker: Cell<bool>,
}

/// Encrypts with the key's primary version.
///
/// # Errors
/// If the key is absent or disabled, or the plaintext is longer than 64 KiB.
pub fn encrypt(
    key_access: &KeyAccess<'_>,
    permit: Permit<Encrypt>,
    plaintext: &SecretBytes,
    context: &Context,
) -> Result<Encrypted, Error> {
    let key = key_access.key(permit.key(), Purpose::Encrypt)?;
    let version = key.record.encrypting()?.number;
    if key.record.algorithm != Algorithm::Aes256Gcm {
        refuse_context(context)?;
        return Ok(Encrypted { ciphertext: key.use_private(key_access, version)?.encrypt(plaintext)?, version });
    }
    let message_key = key.message_key(key_access, version)?;
    let nonce: Fresh<12> = entropy::fresh(key_access.entropy);
    let ciphertext = message_key
        .seal(plaintext.expose(), context, nonce)
        .map_err(|_| InvalidRequest::TooLong("a plaintext of more than 65,536 bytes"))?;
    Ok(Encrypted { ciphertext, version })
}

/// Generates a data key of `length_bytes` random bytes, and encrypts it.
///
/// # Errors
/// Those of [`encrypt`].
pub fn generate_data_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<Encrypt>,
    length_bytes: usize,
    context: &Context,
) -> Result<(SecretBytes, Encrypted), Error> {
    key_access.key(permit.key(), Purpose::Envelope)?;
    let mut bytes = vec![0; length_bytes];
    key_access.entropy.fill(&mut bytes);
    let plaintext = SecretBytes::take(bytes);
    let sealed = encrypt(key_access, permit, &plaintext, context)?;
    Ok((plaintext, sealed))
}

/// Decrypts a message that some version of the key encrypted. An RSA ciphertext comes with its version, or 0 for the primary one.
///
/// # Errors
/// If the key is absent or disabled, or the version is below the lowest that decrypts. `BadRequest` if the ciphertext
/// is a stream, `Undecryptable` for every other fault of the ciphertext.
pub fn decrypt(
    key_access: &KeyAccess<'_>,
    permit: Permit<Decrypt>,
    ciphertext: (&[u8], u32),
    context: &Context,
) -> Result<Decrypted, Error> {
    key_access.open(permit.key(), ciphertext, context)
}

/// Decrypts with `from`'s key, and encrypts again with the primary version of `to`'s key. The plaintext does not leave
/// this function. `contexts`: the old one, and the new one.
///
/// # Errors
/// Those of [`decrypt`] and of [`encrypt`].
pub fn re_encrypt(
    key_access: &KeyAccess<'_>,
    from: Permit<ReEncrypt>,
    to: Permit<Encrypt>,
    ciphertext: (&[u8], u32),
    contexts: (&Context, &Context),
) -> Result<ReEncrypted, Error> {
    let clear = key_access.open(from.key(), ciphertext, contexts.0)?;
    let Encrypted { ciphertext, version } = encrypt(key_access, to, &clear.plaintext, contexts.1)?;
    Ok(ReEncrypted { ciphertext, version, source_version: clear.version })
}

impl<'a> KeyAccess<'a> {
    /// `now`: when `view` was read, in monotonic time that also counts suspension.
    pub fn new(opened: &'a Opened, view: &'a LedgerView, now: Duration, entropy: &'a dyn Entropy) -> Self {
        KeyAccess {
            opened,
            view,
            now,
            entropy,
            last: RefCell::default(),
            on_worker: false,
            wants_worker: Cell::new(false),
        }
    }

    pub fn on_worker(self) -> Self {
        KeyAccess { on_worker: true, ..self }
    }

    /// True if an operation was refused because it is slow. The caller repeats it on a worker thread.
    pub fn wants_worker(&self) -> bool {
        self.wants_worker.get()
    }

    fn allow_slow_work(&self) -> Result<(), Error> {
        self.wants_worker.set(!self.on_worker);
        if self.on_worker { Ok(()) } else { Err(UnavailableReason::Overloaded.into()) }
    }

    fn key(&self, name: &KeyName, purpose: Purpose) -> Result<Arc<Key>, Error> {
        let key = self.any_key(name)?;
        key.record.algorithm.check(purpose)?;
        Ok(key)
    }

    fn any_key(&self, name: &KeyName) -> Result<Arc<Key>, Error> {
        let mut last = self.last.borrow_mut();
        if let Some(key) = last.as_ref().filter(|key| key.record.name == *name) {
            return Ok(key.clone());
        }
        let key = self.opened.key_cache.key(self.opened, self.view, name)?;
        *last = Some(key.clone());
        Ok(key)
    }

    /// Decrypts a message. The caller's right to the key must be checked first.
    fn open(&self, name: &KeyName, (ciphertext, version): (&[u8], u32), context: &Context) -> Result<Decrypted, Error> {
        let key = self.key(name, Purpose::Encrypt)?;
        if key.record.algorithm != Algorithm::Aes256Gcm {
            refuse_context(context)?;
            let version = key.enabled(version)?.number;
            return Ok(Decrypted {
                plaintext: key.use_private(self, version)?.decrypt(ciphertext)?,
                version,
                is_primary: version == key.record.primary,
            });
        }
        if version != 0 {
            return Err(InvalidRequest::BadField(
                "version",
                "is only for RSA keys: other ciphertexts name their version",
            )
            .into());
        }
        if Suite::of(ciphertext) == Some(Suite::Stream) {
            return Err(InvalidRequest::BadRequest("a message; this is a stream, which DecryptStream opens").into());
        }
        let parsed = Ciphertext::parse(ciphertext).map_err(|_| InvalidRequest::Undecryptable)?;
        let header = parsed.header();
        let known = key.record.version(header.version);
        if header.key != key.record.id || known.is_none_or(|v| v.material != header.material) {
            return Err(InvalidRequest::Undecryptable.into());
        }
        let version = key.record.decrypting(header.version)?.number;
        let material = key.use_material(self, version)?;
        let message_key = MessageKey::of(&material, header).map_err(|_| InvalidRequest::Undecryptable)?;
        let plaintext = message_key.open(&parsed, context).map_err(|_| InvalidRequest::Undecryptable)?;
        Ok(Decrypted { plaintext, version, is_primary: version == key.record.primary })
    }
}

fn refuse_context(context: &Context) -> Result<(), InvalidRequest> {
    if *context == Context::empty() {
        Ok(())
    } else {
        Err(InvalidRequest::BadField("context", "must be empty for an RSA key"))
    }
}
