//! Encrypts and decrypts streams in chunks. The key is looked up again each time that chunks are processed, so a stream
//! stops when its key is disabled.

use super::{CachedKey, KeyAccess, undecryptable_error};
use claviger_core::algorithm::Purpose;
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::keys::ciphertext::{
    CHUNK_BYTES, ChunkSealError, CiphertextHeader, EncryptionContext, KeyDerivation, SEALED_CHUNK_BYTES, StreamHeader,
    StreamKeyBinding, StreamMessageKey, StreamOpener, StreamSealer, Suite,
};
use claviger_core::keys::material::Material;
use claviger_core::name::KeyName;
use claviger_core::policy::action::{
    DecryptStream, EncryptStream, GenerateFileKey, GenerateMessageKey, OpenMessageKey,
};
use claviger_core::policy::{Action, Operation, Permit};
use claviger_core::secret::SecretBytes;
use claviger_env::entropy;
use std::sync::Arc;

/// A stream that is being encrypted or decrypted. Its methods consume it, so a failure ends it.
pub trait ChunkProcessor: Sized + Send + Sync {
    /// The action that the caller needs a permit for.
    type RequiredAction: Action<On = KeyName>;
    /// The operation in the audit records of the chunks.
    const CHUNK_OPERATION: Operation;
    /// Size of an input chunk, in bytes. The last one may be shorter.
    const CHUNK_BYTES: usize;
    fn header(&self) -> &StreamHeader;
    /// Processes a chunk that is not the last.
    fn process_chunk(self, material: &Material, chunk: &SecretBytes) -> Result<(SecretBytes, Self), Error>;
    fn process_last_chunk(self, material: &Material, chunk: &SecretBytes) -> Result<SecretBytes, Error>;
}

impl ChunkProcessor for StreamSealer {
    type RequiredAction = EncryptStream;
    const CHUNK_OPERATION: Operation = Operation::Encrypt;
    const CHUNK_BYTES: usize = CHUNK_BYTES;

    fn header(&self) -> &StreamHeader {
        self.header()
    }

    fn process_chunk(self, material: &Material, chunk: &SecretBytes) -> Result<(SecretBytes, Self), Error> {
        let (sealed, next) = self.seal_middle_chunk(material, chunk).map_err(chunk_encryption_error)?;
        Ok((SecretBytes::from_vec(sealed), next))
    }

    fn process_last_chunk(self, material: &Material, chunk: &SecretBytes) -> Result<SecretBytes, Error> {
        self.seal_last(material, chunk).map(SecretBytes::from_vec).map_err(chunk_encryption_error)
    }
}

fn chunk_encryption_error(error: ChunkSealError) -> Error {
    match error {
        ChunkSealError::TooLong => {
            InvalidRequest::TooLong("the stream is too long; split the data into streams of up to 2^32 chunks").into()
        }
        ChunkSealError::WrongLength | ChunkSealError::OtherMaterial => {
            InternalError("a chunk of a stream has the wrong length").into()
        }
    }
}

impl ChunkProcessor for StreamOpener {
    type RequiredAction = DecryptStream;
    const CHUNK_OPERATION: Operation = Operation::Decrypt;
    const CHUNK_BYTES: usize = SEALED_CHUNK_BYTES;

    fn header(&self) -> &StreamHeader {
        self.header()
    }

    fn process_chunk(self, material: &Material, chunk: &SecretBytes) -> Result<(SecretBytes, Self), Error> {
        self.open_middle_chunk(material, chunk.expose()).map_err(undecryptable_error)
    }

    fn process_last_chunk(self, material: &Material, chunk: &SecretBytes) -> Result<SecretBytes, Error> {
        self.open_last(material, chunk.expose()).map_err(undecryptable_error)
    }
}

/// Returns the key of a new stream, for a caller that encrypts the stream locally.
///
/// # Errors
/// If the key is absent or disabled.
pub fn generate_unbound_stream_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<GenerateMessageKey>,
    context: &EncryptionContext,
) -> Result<StreamMessageKey, Error> {
    let (sealer, material) = new_stream_sealer(key_access, permit.key_name(), context, StreamKeyBinding::None)?;
    Ok(StreamMessageKey::from_sealer(sealer, &material))
}

/// As [`generate_unbound_stream_key`], but binds the key to the encryption context if all members can already decrypt such a stream.
pub fn generate_context_bound_stream_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<GenerateFileKey>,
    context: &EncryptionContext,
) -> Result<StreamMessageKey, Error> {
    let (sealer, material) =
        new_stream_sealer(key_access, permit.key_name(), context, key_access.strongest_supported_stream_key_binding())?;
    Ok(StreamMessageKey::from_sealer(sealer, &material))
}

/// Returns the key of an existing stream, for a caller that decrypts the stream locally.
///
/// # Errors
/// The same errors as [`begin_stream_decryption`].
pub fn derive_key_of_existing_stream(
    key_access: &KeyAccess<'_>,
    permit: Permit<OpenMessageKey>,
    header: &[u8],
    context: &EncryptionContext,
) -> Result<StreamMessageKey, Error> {
    let (opener, material) = new_stream_opener(key_access, permit.key_name(), header, context)?;
    Ok(StreamMessageKey::from_opener(opener, &material))
}

/// Begins to encrypt with the key's primary version, under a salt that only this stream uses. The stream keeps that
/// version to its end.
///
/// # Errors
/// If the key is absent or disabled.
pub fn begin_stream_encryption(
    key_access: &KeyAccess<'_>,
    permit: Permit<EncryptStream>,
    context: &EncryptionContext,
) -> Result<StreamSealer, Error> {
    new_stream_sealer(key_access, permit.key_name(), context, key_access.strongest_supported_stream_key_binding())
        .map(|(sealer, _)| sealer)
}

fn new_stream_sealer(
    key_access: &KeyAccess<'_>,
    name: &KeyName,
    context: &EncryptionContext,
    binding: StreamKeyBinding,
) -> Result<(StreamSealer, Arc<Material>), Error> {
    let key = key_access.key_for_purpose(name, Purpose::Envelope)?;
    let material = key.load_material_and_record_use(key_access, key.record.version_for_encryption()?.number)?;
    let salt = entropy::draw_fresh(key_access.entropy);
    let prefix = entropy::draw_fresh(key_access.entropy);

    let sealer = if key.record.is_in_hsm() {
        let derivation = KeyDerivation::for_new_stream(material.context(), context, binding, salt);
        let fetched = key_access.hsm_keys.get_or_request(name, &material, derivation)?;
        StreamSealer::begin_with_key(fetched.key.clone(), &material, context, binding, prefix)
    } else {
        StreamSealer::begin(&material, context, binding, salt, prefix)
    };
    Ok((sealer, material))
}

/// Begins to decrypt a stream that some version of the key encrypted.
///
/// # Errors
/// Fails if the key is absent or disabled, or the version is below the minimum decryption version. Returns `BadRequest` if the header
/// belongs to a single message, and `Undecryptable` for any other problem with the header.
pub fn begin_stream_decryption(
    key_access: &KeyAccess<'_>,
    permit: Permit<DecryptStream>,
    header: &[u8],
    context: &EncryptionContext,
) -> Result<StreamOpener, Error> {
    new_stream_opener(key_access, permit.key_name(), header, context).map(|(opener, _)| opener)
}

fn new_stream_opener(
    key_access: &KeyAccess<'_>,
    name: &KeyName,
    header: &[u8],
    context: &EncryptionContext,
) -> Result<(StreamOpener, Arc<Material>), Error> {
    if Suite::detect(header) == Some(Suite::Message) {
        return Err(InvalidRequest::BadRequest("this ciphertext is a single message, not a stream; use Decrypt").into());
    }

    let header = StreamHeader::parse(header).map_err(|_| InvalidRequest::Undecryptable)?;
    let material = key_access.material_for_stream_header(name, header.header())?;

    let opener = if material.context().origin.is_in_hsm() {
        let derivation =
            KeyDerivation::for_stream(material.context(), context, &header).map_err(undecryptable_error)?;
        let fetched = key_access.hsm_keys.get_or_request(name, &material, derivation)?;
        StreamOpener::begin_with_key(fetched.key.clone(), &material, context, header)
    } else {
        StreamOpener::begin(&material, context, header).map_err(undecryptable_error)?
    };
    Ok((opener, material))
}

/// Looks up the key of a stream.
///
/// # Errors
/// Fails if the key is absent, disabled, or replaced by another key of the same name, or if the stream's version is below the minimum
/// decryption version.
pub fn look_up_stream_key<A: Action<On = KeyName>>(
    key_access: &KeyAccess<'_>,
    permit: Permit<A>,
    header: &StreamHeader,
) -> Result<StreamKey, Error> {
    key_access.material_for_stream_header(&permit.into_scope(), header.header()).map(StreamKey)
}

/// The key material for the chunks that are processed with one read view. Do not keep the material longer than that view.
pub struct StreamKey(Arc<Material>);

/// Processes `chunks`, and then `last` if it is given. If `last` is None, the stream continues, and is returned with the output.
///
/// # Errors
/// When decrypting, `Undecryptable` for every fault of a chunk.
pub fn process_chunks<C: ChunkProcessor>(
    key: &StreamKey,
    mut processor: C,
    chunks: &[SecretBytes],
    last: Option<&SecretBytes>,
) -> Result<(Vec<SecretBytes>, Option<C>), Error> {
    let mut output = Vec::with_capacity(chunks.len() + 1);
    for chunk in chunks {
        let (processed, next) = processor.process_chunk(&key.0, chunk)?;
        output.push(processed);
        processor = next;
    }

    let Some(last) = last else { return Ok((output, Some(processor))) };
    output.push(processor.process_last_chunk(&key.0, last)?);
    Ok((output, None))
}

impl KeyAccess<'_> {
    fn strongest_supported_stream_key_binding(&self) -> StreamKeyBinding {
        if self.view.feature_level() >= FeatureLevel::BOUND_STREAMS {
            StreamKeyBinding::Context
        } else {
            StreamKeyBinding::None
        }
    }

    fn material_for_stream_header(&self, name: &KeyName, header: &CiphertextHeader) -> Result<Arc<Material>, Error> {
        let key: Arc<CachedKey> = self.key_for_purpose(name, Purpose::Envelope)?;
        self.load_material_for_ciphertext(&key, header).map(|(_, material)| material)
    }
}
