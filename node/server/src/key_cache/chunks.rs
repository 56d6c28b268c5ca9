//! Encrypts and decrypts streams in chunks. The key is looked up again each time that chunks are processed, and never
//! kept in between: so a stream stops when its key is disabled.

use super::{Key, KeyAccess};
use claviger_core::algorithm::Purpose;
use claviger_core::ciphertext::{
    Binding, CHUNK_BYTES, CiphertextHeader, Context, NotSealed, SEALED_CHUNK_BYTES, StreamHeader, StreamMessageKey,
    StreamOpener, StreamSealer, Suite, Undecryptable,
};
use claviger_core::error::{Error, InternalError, InvalidRequest};
use claviger_core::feature_level::FeatureLevel;
use claviger_core::material::Material;
use claviger_core::name::KeyName;
use claviger_core::policy::action::{
    DecryptStream, EncryptStream, GenerateFileKey, GenerateMessageKey, OpenMessageKey,
};
use claviger_core::policy::{Action, Operation, Permit};
use claviger_core::secret::SecretBytes;
use claviger_env::entropy;
use std::sync::Arc;

/// A stream that is being encrypted or decrypted. Its methods consume it, so a failure ends it.
pub trait ChunkCourse: Sized + Send + Sync {
    /// The action that the caller needs a permit for.
    type Leave: Action<On = KeyName>;
    /// The operation in the audit records of the chunks.
    const CHUNK: Operation;
    /// Size of an input chunk, in bytes. The last one may be shorter.
    const CHUNK_BYTES: usize;
    fn header(&self) -> &StreamHeader;
    /// Processes a chunk that is not the last.
    fn chunk(self, material: &Material, chunk: &SecretBytes) -> Result<(SecretBytes, Self), Error>;
    fn last(self, material: &Material, chunk: &SecretBytes) -> Result<SecretBytes, Error>;
}

impl ChunkCourse for StreamSealer {
    type Leave = EncryptStream;
    const CHUNK: Operation = Operation::Encrypt;
    const CHUNK_BYTES: usize = CHUNK_BYTES;
    fn header(&self) -> &StreamHeader {
        self.header()
    }
    fn chunk(self, material: &Material, chunk: &SecretBytes) -> Result<(SecretBytes, Self), Error> {
        let (sealed, next) = self.seal(material, chunk).map_err(unsealed)?;
        Ok((SecretBytes::take(sealed), next))
    }
    fn last(self, material: &Material, chunk: &SecretBytes) -> Result<SecretBytes, Error> {
        self.seal_last(material, chunk).map(SecretBytes::take).map_err(unsealed)
    }
}

fn unsealed(why: NotSealed) -> Error {
    match why {
        NotSealed::TooLong => InvalidRequest::TooLong("a stream of more than 2^32 chunks").into(),
        NotSealed::Misshapen | NotSealed::OtherMaterial => {
            InternalError("a chunk of a stream has the wrong length").into()
        }
    }
}

impl ChunkCourse for StreamOpener {
    type Leave = DecryptStream;
    const CHUNK: Operation = Operation::Decrypt;
    const CHUNK_BYTES: usize = SEALED_CHUNK_BYTES;
    fn header(&self) -> &StreamHeader {
        self.header()
    }
    fn chunk(self, material: &Material, chunk: &SecretBytes) -> Result<(SecretBytes, Self), Error> {
        self.open(material, chunk.expose()).map_err(undecryptable)
    }
    fn last(self, material: &Material, chunk: &SecretBytes) -> Result<SecretBytes, Error> {
        self.open_last(material, chunk.expose()).map_err(undecryptable)
    }
}

fn undecryptable(_: Undecryptable) -> Error {
    InvalidRequest::Undecryptable.into()
}

/// The key of a new stream, for a caller that encrypts by itself.
///
/// # Errors
/// If the key is absent or disabled.
pub fn generate_message_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<GenerateMessageKey>,
    context: &Context,
) -> Result<StreamMessageKey, Error> {
    let (sealer, material) = sealer(key_access, permit.key(), context, Binding::None)?;
    Ok(StreamMessageKey::of_new(sealer, &material))
}

/// As [`generate_message_key`], but bound to the context, once all members can open such a stream.
pub fn generate_file_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<GenerateFileKey>,
    context: &Context,
) -> Result<StreamMessageKey, Error> {
    let (sealer, material) = sealer(key_access, permit.key(), context, key_access.best_binding())?;
    Ok(StreamMessageKey::of_new(sealer, &material))
}

/// The key of an existing stream, for a caller that decrypts by itself.
///
/// # Errors
/// Those of [`begin_stream_decryption`].
pub fn open_message_key(
    key_access: &KeyAccess<'_>,
    permit: Permit<OpenMessageKey>,
    header: &[u8],
    context: &Context,
) -> Result<StreamMessageKey, Error> {
    let (opener, material) = opener(key_access, permit.key(), header, context)?;
    Ok(StreamMessageKey::of_existing(opener, &material))
}

/// Begins to encrypt with the key's primary version, under a salt that only this stream uses. The stream keeps that
/// version to its end.
///
/// # Errors
/// If the key is absent or disabled.
pub fn begin_sealing(
    key_access: &KeyAccess<'_>,
    permit: Permit<EncryptStream>,
    context: &Context,
) -> Result<StreamSealer, Error> {
    sealer(key_access, permit.key(), context, key_access.best_binding()).map(|(sealer, _)| sealer)
}

fn sealer(
    key_access: &KeyAccess<'_>,
    name: &KeyName,
    context: &Context,
    binding: Binding,
) -> Result<(StreamSealer, Arc<Material>), Error> {
    let key = key_access.key(name, Purpose::Envelope)?;
    let material = key.use_material(key_access, key.record.encrypting()?.number)?;
    let (salt, prefix) = (entropy::fresh(key_access.entropy), entropy::fresh(key_access.entropy));
    Ok((StreamSealer::begin(&material, context, binding, salt, prefix), material))
}

/// Begins to decrypt a stream that some version of the key encrypted.
///
/// # Errors
/// If the key is absent or disabled, or the version is below the lowest that decrypts. `BadRequest` if the header is
/// that of a message, `Undecryptable` for every other fault of the header.
pub fn begin_opening(
    key_access: &KeyAccess<'_>,
    permit: Permit<DecryptStream>,
    header: &[u8],
    context: &Context,
) -> Result<StreamOpener, Error> {
    opener(key_access, permit.key(), header, context).map(|(opener, _)| opener)
}

fn opener(
    key_access: &KeyAccess<'_>,
    name: &KeyName,
    header: &[u8],
    context: &Context,
) -> Result<(StreamOpener, Arc<Material>), Error> {
    if Suite::of(header) == Some(Suite::Message) {
        return Err(InvalidRequest::BadRequest("a stream; this is a message, which Decrypt opens").into());
    }
    let header = StreamHeader::parse(header).map_err(|_| InvalidRequest::Undecryptable)?;
    let material = key_access.stream_material(name, header.header())?;
    Ok((StreamOpener::begin(&material, context, header).map_err(undecryptable)?, material))
}

/// Looks up the key of a stream.
///
/// # Errors
/// If the key is absent, replaced by another of that name, or disabled, or the stream's version is below the lowest
/// that decrypts.
pub fn stream_key<A: Action<On = KeyName>>(
    key_access: &KeyAccess<'_>,
    permit: Permit<A>,
    header: &StreamHeader,
) -> Result<StreamKey, Error> {
    key_access.stream_material(&permit.spend(), header.header()).map(StreamKey)
}

/// The key material for chunks that are processed at one view. Must not be kept longer.
pub struct StreamKey(Arc<Material>);

/// Processes `chunks`, and then `last` if there is one. Otherwise also returns the stream, which continues.
///
/// # Errors
/// When decrypting, `Undecryptable` for every fault of a chunk.
pub fn work<C: ChunkCourse>(
    key: &StreamKey,
    mut course: C,
    chunks: &[SecretBytes],
    last: Option<&SecretBytes>,
) -> Result<(Vec<SecretBytes>, Option<C>), Error> {
    let mut made = Vec::with_capacity(chunks.len() + 1);
    for chunk in chunks {
        let (done, next) = course.chunk(&key.0, chunk)?;
        made.push(done);
        course = next;
    }
    let Some(last) = last else { return Ok((made, Some(course))) };
    made.push(course.last(&key.0, last)?);
    Ok((made, None))
}

impl KeyAccess<'_> {
    fn best_binding(&self) -> Binding {
        if self.view.feature_level() >= FeatureLevel::BOUND_STREAMS { Binding::Context } else { Binding::None }
    }

    fn stream_material(&self, name: &KeyName, header: &CiphertextHeader) -> Result<Arc<Material>, Error> {
        let key: Arc<Key> = self.key(name, Purpose::Envelope)?;
        let known = key.record.version(header.version);
        if header.key != key.record.id || known.is_none_or(|version| version.material != header.material) {
            return Err(InvalidRequest::Undecryptable.into());
        }
        key.use_material(self, key.record.decrypting(header.version)?.number)
    }
}
