//! Streams are ciphertexts of any length (suite 2). A stream has the same kind of header as a message, followed by chunks. Each
//! chunk is sealed separately, so that neither side needs more than one chunk in memory.
//!
//! Chunk i is encrypted with AES-256-GCM under the stream's own key. Its nonce is the 7-byte prefix, i (u32), and a last-chunk flag
//! (u8). Its AAD is the SHA-256 of the AAD that a message would have. This is the STREAM construction of Hoang, Reyhanitabar,
//! Rogaway and Vizár (CRYPTO 2015). Every chunk but the last has [`CHUNK_BYTES`] of plaintext. The last has at least one byte,
//! unless the whole stream is empty. So each plaintext is cut in exactly one way, and a stream that was truncated, reordered or
//! extended does not open.
//!
//! For each chunk, the code that calls a sealer or an opener must check the rights and the key's state, and pass in the key
//! material. Sealers and openers keep the stream's key between chunks only if an HSM derived it.

use super::derivation::bound_tenant_tag;
use super::{
    CiphertextHeader, DerivedKey, EncryptionContext, HEADER_BYTES, KeyDerivation, PREFIX_BYTES, Suite, Undecryptable,
    aad_parts,
};
use crate::codec::Malformed;
use crate::crypto::{AeadKey, NONCE_BYTES, TAG_BYTES, sha256};
use crate::drbg::Fresh;
use crate::keys::material::{Material, MaterialContext};
use crate::mutation;
use crate::name::Digest;
use crate::secret::{Secret32, SecretBytes};
use std::fmt;
use std::sync::Arc;
use zeroize::Zeroizing;

/// Plaintext of every chunk but the last, in bytes.
pub const CHUNK_BYTES: usize = 65_536;
/// A sealed chunk, in bytes; the last may be shorter.
pub const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + TAG_BYTES;
/// Length of the header in front of the first chunk, in bytes.
pub const STREAM_HEADER_BYTES: usize = HEADER_BYTES;
/// Random bytes at the start of every nonce of a stream.
pub const NONCE_PREFIX_BYTES: usize = 7;

/// Says whether a stream's key depends on anything besides its material and salt. The value is stored in the byte after the nonce
/// prefix. A new format number was not an option, because `claviger` 0.2.0 would not recognize a stream with an unknown format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamKeyBinding {
    /// The key depends only on the material and the salt. A caller who has the stream's key can read the stream without knowing its
    /// context, because only the authentication tags depend on the context.
    None = 0,
    /// The key also depends on the context. Nodes can read such streams from feature level 7 on.
    Context = 1,
}

impl StreamKeyBinding {
    pub(super) fn context_digest(self, context: &EncryptionContext) -> Option<Digest> {
        (self == StreamKeyBinding::Context).then(|| sha256(&[context.encoded()]))
    }
}

/// Why a chunk was not sealed: the caller broke a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkSealError {
    /// Every chunk but the last must have [`CHUNK_BYTES`]. The last must not have more, and may be empty only if it is also the
    /// first.
    WrongLength,
    /// The chunk numbers are used up. A stream can have up to 2^32 chunks, which is 256 TiB.
    TooLong,
    /// The stream was started with different key material.
    OtherMaterial,
}

impl fmt::Display for ChunkSealError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ChunkSealError::WrongLength => {
                "each chunk of a stream must have 65,536 bytes; only the last chunk may be shorter"
            }
            ChunkSealError::TooLong => "a stream can have up to 2^32 chunks",
            ChunkSealError::OtherMaterial => "the key material does not belong to this stream",
        })
    }
}

impl std::error::Error for ChunkSealError {}

/// The unencrypted header of a stream, with a valid format. Do not trust it until a chunk has been decrypted.
#[derive(Clone, Copy)]
pub struct StreamHeader {
    header: CiphertextHeader,
    head: [u8; HEADER_BYTES],
    pub(super) binding: StreamKeyBinding,
}

impl StreamHeader {
    /// Parses a header of suite 2, which must have exactly 112 bytes. Its nonce field must end with the binding byte and four
    /// zeros.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let head = *bytes.first_chunk::<HEADER_BYTES>().ok_or(Malformed::Short)?;
        if bytes.len() > HEADER_BYTES {
            return Err(Malformed::Trailing);
        }

        let header = CiphertextHeader::read(&head, Suite::Stream)?;
        let binding = match header.nonce[NONCE_PREFIX_BYTES..] {
            [0, 0, 0, 0, 0] => StreamKeyBinding::None,
            [1, 0, 0, 0, 0] => StreamKeyBinding::Context,
            _ => return Err(Malformed::Unknown("a stream header has unknown flags")),
        };
        Ok(StreamHeader { header, head, binding })
    }

    pub fn header(&self) -> &CiphertextHeader {
        &self.header
    }

    /// The bytes in front of the first chunk.
    pub fn as_bytes(&self) -> &[u8; STREAM_HEADER_BYTES] {
        &self.head
    }
}

impl KeyDerivation {
    pub fn for_new_stream(
        material: &MaterialContext,
        context: &EncryptionContext,
        binding: StreamKeyBinding,
        salt: Fresh<32>,
    ) -> Self {
        KeyDerivation::new(material, &salt.into_bytes(), Suite::Stream, binding.context_digest(context))
    }

    /// Fails if the header names different material.
    pub fn for_stream(
        material: &MaterialContext,
        context: &EncryptionContext,
        header: &StreamHeader,
    ) -> Result<Self, Undecryptable> {
        KeyDerivation::for_header(material, &header.header, Suite::Stream, header.binding.context_digest(context))
    }
}

/// The position in a stream.
struct StreamState {
    header: StreamHeader,
    /// The associated data of every chunk. It is the SHA-256 of the associated data that a single message would have.
    aad: Digest,
    /// SHA-256 of the context, if the key depends on it.
    context_digest: Option<Digest>,
    /// Number of the next chunk.
    number: u32,
    /// The cached key of the stream. It is set if the material is in an HSM, because an HSM is too slow to derive the key for each
    /// chunk.
    kept_key: Option<Arc<DerivedKey>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkPosition {
    Middle,
    Last,
}

impl StreamState {
    fn new(header: StreamHeader, material: &Material, context: &EncryptionContext) -> Self {
        let aad = sha256(&aad_parts(&header.head, &bound_tenant_tag(material.context()), context));
        StreamState { header, aad, context_digest: header.binding.context_digest(context), number: 0, kept_key: None }
    }

    /// Returns the stream's key. Fails if the stream was started with different material.
    fn derive_key(&self, material: &Material) -> Result<Arc<DerivedKey>, Undecryptable> {
        let derivation =
            KeyDerivation::for_header(material.context(), self.header.header(), Suite::Stream, self.context_digest)?;

        match &self.kept_key {
            Some(key) => Ok(key.clone()),
            None => derivation.run_in_software(material).map(Arc::new),
        }
    }

    /// Returns a chunk's nonce: the 7-byte prefix, the chunk number (u32), and a flag (u8) that marks the last chunk.
    fn chunk_nonce(&self, position: ChunkPosition) -> [u8; NONCE_BYTES] {
        let mut nonce = [0; NONCE_BYTES];
        let (prefix, rest) = nonce.split_at_mut(NONCE_PREFIX_BYTES);
        prefix.copy_from_slice(&self.header.header.nonce[..NONCE_PREFIX_BYTES]);
        rest[..4].copy_from_slice(&self.number.to_be_bytes());
        rest[4] = u8::from(position == ChunkPosition::Last);
        nonce
    }

    /// True if a chunk at this position may have this many bytes of plaintext.
    fn is_valid_chunk_length(&self, bytes: usize, position: ChunkPosition) -> bool {
        match position {
            ChunkPosition::Middle => bytes == CHUNK_BYTES,
            ChunkPosition::Last => bytes <= CHUNK_BYTES && (bytes > 0 || self.number == 0),
        }
    }

    /// Returns the state for the next chunk. Returns None if the chunk numbers are used up, because a nonce must not be used twice.
    fn advance(self) -> Option<Self> {
        Some(StreamState { number: self.number.checked_add(1)?, ..self })
    }
}

/// Seals a stream chunk by chunk. The last chunk consumes the sealer, and so does an error: an interrupted encryption cannot be
/// resumed.
pub struct StreamSealer(StreamState);

impl StreamSealer {
    /// Begins a stream under its own salt and nonce prefix. The material must be in software.
    pub fn begin(
        material: &Material,
        context: &EncryptionContext,
        binding: StreamKeyBinding,
        salt: Fresh<32>,
        prefix: Fresh<NONCE_PREFIX_BYTES>,
    ) -> Self {
        let derived =
            KeyDerivation::for_new_stream(material.context(), context, binding, salt).run_in_software(material);
        let derived = Arc::new(derived.expect("a new stream has no commitment yet"));

        let sealer = StreamSealer::begin_with_key(derived, material, context, binding, prefix);
        StreamSealer(StreamState { kept_key: None, ..sealer.0 })
    }

    /// `derived` is the result of [`KeyDerivation::for_new_stream`] with the same arguments. No other stream may use it.
    pub fn begin_with_key(
        derived: Arc<DerivedKey>,
        material: &Material,
        context: &EncryptionContext,
        binding: StreamKeyBinding,
        prefix: Fresh<NONCE_PREFIX_BYTES>,
    ) -> Self {
        let mut nonce = [0; NONCE_BYTES];
        nonce[NONCE_PREFIX_BYTES] = binding as u8;
        nonce[..NONCE_PREFIX_BYTES].copy_from_slice(&prefix.into_bytes());

        let mut head = [0; HEADER_BYTES];
        head[..PREFIX_BYTES].copy_from_slice(&derived.prefix);
        head[PREFIX_BYTES..PREFIX_BYTES + NONCE_BYTES].copy_from_slice(&nonce);
        head[PREFIX_BYTES + NONCE_BYTES..].copy_from_slice(&derived.commitment);
        let header = StreamHeader::parse(&head).expect("a header of our own making");

        StreamSealer(StreamState { kept_key: Some(derived), ..StreamState::new(header, material, context) })
    }

    /// The header in front of the first chunk.
    pub fn header(&self) -> &StreamHeader {
        &self.0.header
    }

    /// Seals any chunk except the last one. The chunk must have exactly [`CHUNK_BYTES`] of plaintext.
    pub fn seal_middle_chunk(
        self,
        material: &Material,
        chunk: &SecretBytes,
    ) -> Result<(Vec<u8>, Self), ChunkSealError> {
        let sealed = self.seal_chunk(material, chunk, ChunkPosition::Middle)?;
        // The last chunk number is reserved for the final chunk. Otherwise the stream could not be ended.
        Ok((sealed, StreamSealer(self.0.advance().ok_or(ChunkSealError::TooLong)?)))
    }

    /// Seals the last chunk: the rest of the plaintext.
    pub fn seal_last(self, material: &Material, chunk: &SecretBytes) -> Result<Vec<u8>, ChunkSealError> {
        self.seal_chunk(material, chunk, ChunkPosition::Last)
    }

    fn seal_chunk(
        &self,
        material: &Material,
        chunk: &SecretBytes,
        position: ChunkPosition,
    ) -> Result<Vec<u8>, ChunkSealError> {
        if !self.0.is_valid_chunk_length(chunk.size_bytes(), position) {
            return Err(ChunkSealError::WrongLength);
        }

        let derived = self.0.derive_key(material).map_err(|_| ChunkSealError::OtherMaterial)?;
        let mut out = Vec::with_capacity(chunk.size_bytes() + TAG_BYTES);
        out.extend_from_slice(chunk.expose());
        let tag = AeadKey::new(&derived.secret).seal_in_place(&self.0.chunk_nonce(position), &self.0.aad.0, &mut out);
        out.extend_from_slice(&tag);
        Ok(out)
    }
}

/// Decrypts a stream chunk by chunk. The last chunk consumes the opener, and so does an error. Only a valid last chunk proves that
/// the stream was not truncated.
pub struct StreamOpener(StreamState);

impl StreamOpener {
    /// Fails if the header names different material, or is bound to a different context. The material must be in software.
    pub fn begin(
        material: &Material,
        context: &EncryptionContext,
        header: StreamHeader,
    ) -> Result<Self, Undecryptable> {
        let state = StreamState::new(header, material, context);
        state.derive_key(material)?;
        Ok(StreamOpener(state))
    }

    /// `derived` is the result of [`KeyDerivation::for_stream`] with the same arguments.
    pub fn begin_with_key(
        derived: Arc<DerivedKey>,
        material: &Material,
        context: &EncryptionContext,
        header: StreamHeader,
    ) -> Self {
        StreamOpener(StreamState { kept_key: Some(derived), ..StreamState::new(header, material, context) })
    }

    pub fn header(&self) -> &StreamHeader {
        &self.0.header
    }

    /// Opens any chunk except the last one. The chunk must have exactly [`SEALED_CHUNK_BYTES`].
    pub fn open_middle_chunk(self, material: &Material, sealed: &[u8]) -> Result<(SecretBytes, Self), Undecryptable> {
        let chunk = self.open_chunk(material, sealed, ChunkPosition::Middle)?;
        Ok((chunk, StreamOpener(self.0.advance().ok_or(Undecryptable)?)))
    }

    /// Opens the last chunk. If that succeeds, the stream is complete.
    pub fn open_last(self, material: &Material, sealed: &[u8]) -> Result<SecretBytes, Undecryptable> {
        if mutation!(StreamEndNotFlagged)
            && let Ok(chunk) = self.open_chunk(material, sealed, ChunkPosition::Middle)
        {
            return Ok(chunk);
        }
        self.open_chunk(material, sealed, ChunkPosition::Last)
    }

    fn open_chunk(
        &self,
        material: &Material,
        sealed: &[u8],
        position: ChunkPosition,
    ) -> Result<SecretBytes, Undecryptable> {
        let plaintext_bytes = sealed.len().checked_sub(TAG_BYTES).ok_or(Undecryptable)?;
        if !self.0.is_valid_chunk_length(plaintext_bytes, position) {
            return Err(Undecryptable);
        }
        let derived = self.0.derive_key(material)?;
        AeadKey::new(&derived.secret).open(&self.0.chunk_nonce(position), &self.0.aad.0, sealed).ok_or(Undecryptable)
    }
}

/// The key of one stream, for a caller that seals or opens the chunks itself. No other ciphertext has this key.
pub struct StreamMessageKey {
    pub header: StreamHeader,
    /// For AES-256-GCM.
    pub key: Secret32,
    /// The associated data of every chunk.
    pub aad: Digest,
}

impl StreamMessageKey {
    /// Exports the key of a stream that has no chunk yet.
    pub fn from_sealer(sealer: StreamSealer, material: &Material) -> Self {
        StreamMessageKey::from_state(&sealer.0, material)
    }

    /// Exports the key of an existing stream whose header names this material.
    pub fn from_opener(opener: StreamOpener, material: &Material) -> Self {
        StreamMessageKey::from_state(&opener.0, material)
    }

    fn from_state(state: &StreamState, material: &Material) -> Self {
        let derived = state.derive_key(material).expect("the stream began with this material");
        let key = Secret32::copy_from(derived.secret.expose()).expect("32 bytes");
        StreamMessageKey { header: state.header, key, aad: state.aad }
    }
}

/// Cuts pieces of any size into chunks of one size. A full chunk is held back until more bytes follow, because it may be the
/// last.
pub struct Chunker {
    chunk_bytes: usize,
    buffer: Zeroizing<Vec<u8>>,
}

impl Chunker {
    pub fn new(chunk_bytes: usize) -> Self {
        Chunker { chunk_bytes, buffer: allocate_buffer(chunk_bytes) }
    }

    /// Takes bytes from the front of `piece`. Returns the next chunk once it is full and more bytes follow; None when `piece` is
    /// used up.
    pub fn next_chunk(&mut self, piece: &mut &[u8]) -> Option<SecretBytes> {
        let space = self.chunk_bytes - self.buffer.len();
        let (now, later) = piece.split_at(space.min(piece.len()));
        self.buffer.extend_from_slice(now);
        *piece = later;
        (!later.is_empty()).then(|| self.take_buffer())
    }

    /// Adds a piece, and returns all full chunks that are followed by more bytes.
    pub fn feed_and_take_full_chunks(&mut self, piece: &SecretBytes) -> Vec<SecretBytes> {
        let mut piece = piece.expose();
        std::iter::from_fn(|| self.next_chunk(&mut piece)).collect()
    }

    /// The last chunk, at the end of the input.
    pub fn into_last_chunk(mut self) -> SecretBytes {
        self.take_buffer()
    }

    fn take_buffer(&mut self) -> SecretBytes {
        let mut whole = std::mem::replace(&mut self.buffer, allocate_buffer(self.chunk_bytes));
        SecretBytes::from_vec(std::mem::take(&mut *whole))
    }
}

/// Allocates the whole buffer at once, because a growing buffer would leave copies of the plaintext in memory.
fn allocate_buffer(bytes: usize) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(Vec::with_capacity(bytes))
}

#[cfg(test)]
mod tests;
