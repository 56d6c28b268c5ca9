//! Streams: ciphertexts of any length (suite 2). A header like that of a message is followed by chunks. Each chunk is sealed by
//! itself, so that neither side holds more than one of them.
//!
//! Chunk i is AES-256-GCM under the stream's own key, with nonce = prefix 7, u32 i, u8 last, and AAD = SHA-256 of the AAD that a
//! message would have (the STREAM construction of Hoang, Reyhanitabar, Rogaway and Vizár, CRYPTO 2015). Every chunk but the last
//! has [`CHUNK_BYTES`] of plaintext. The last has at least one byte, unless the whole stream is empty. So each plaintext is cut
//! in exactly one way, and a stream that was truncated, reordered or extended does not open.
//!
//! A sealer and an opener hold no key. Their caller checks the rights and the key's state for each chunk, and passes the
//! material.

use super::{
    CiphertextHeader, Context, HEADER_BYTES, PREFIX_BYTES, Sealing, Suite, Undecryptable, aad_parts, bound_tenant,
    message_key,
};
use crate::codec::Malformed;
use crate::crypto::{NONCE_BYTES, TAG_BYTES, sha256};
use crate::drbg::Fresh;
use crate::material::Material;
use crate::mutation;
use crate::name::Digest;
use crate::secret::{Secret32, SecretBytes};
use std::fmt;
use zeroize::Zeroizing;

/// Plaintext of every chunk but the last, in bytes.
pub const CHUNK_BYTES: usize = 65_536;
/// A sealed chunk, in bytes; the last may be shorter.
pub const SEALED_CHUNK_BYTES: usize = CHUNK_BYTES + TAG_BYTES;
/// Length of the header in front of the first chunk, in bytes.
pub const STREAM_HEADER_BYTES: usize = HEADER_BYTES;
/// Random bytes at the start of every nonce of a stream.
pub const NONCE_PREFIX_BYTES: usize = 7;

/// What a stream's key is derived from, besides its material and salt. It is stored in the byte after the nonce prefix,
/// not in the format number, because `claviger` 0.2.0 recognizes streams only by the formats that it knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding {
    /// Nothing else. A caller with the key can read the stream without its context, because only the tags depend on the
    /// context.
    None = 0,
    /// The context. Nodes read this from feature level 7 on.
    Context = 1,
}

impl Binding {
    fn digest_of(self, context: &Context) -> Option<Digest> {
        (self == Binding::Context).then(|| sha256(&[context.encoded()]))
    }
}

/// Why a chunk was not sealed: the caller broke a rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotSealed {
    /// Every chunk but the last must have [`CHUNK_BYTES`]. The last must not have more, and may be empty only if it is also the
    /// first.
    Misshapen,
    /// No number is left for the next chunk: a stream has at most 2^32 chunks, which are 256 TiB.
    TooLong,
    /// The material is not that of the stream.
    OtherMaterial,
}

impl fmt::Display for NotSealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            NotSealed::Misshapen => "a chunk of a stream has 65,536 bytes, and only the last may have fewer",
            NotSealed::TooLong => "a stream has 2^32 chunks at most",
            NotSealed::OtherMaterial => "the material is not that of the stream",
        })
    }
}

impl std::error::Error for NotSealed {}

/// The clear part of a stream, in a valid format. Do not trust it before a chunk has been opened.
#[derive(Clone, Copy)]
pub struct StreamHeader {
    header: CiphertextHeader,
    head: [u8; HEADER_BYTES],
    binding: Binding,
}

impl StreamHeader {
    /// Accepts exactly 112 bytes of suite 2. The nonce ends with the binding and four zeros.
    pub fn parse(bytes: &[u8]) -> Result<Self, Malformed> {
        let head = *bytes.first_chunk::<HEADER_BYTES>().ok_or(Malformed::Short)?;
        if bytes.len() > HEADER_BYTES {
            return Err(Malformed::Trailing);
        }
        let header = CiphertextHeader::read(&head, Suite::Stream)?;
        let binding = match header.nonce[NONCE_PREFIX_BYTES..] {
            [0, 0, 0, 0, 0] => Binding::None,
            [1, 0, 0, 0, 0] => Binding::Context,
            _ => return Err(Malformed::Unknown),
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

/// The position in a stream. Holds no key.
struct Course {
    header: StreamHeader,
    /// The AAD of every chunk: SHA-256 of a message's AAD.
    aad: Digest,
    /// SHA-256 of the context, if the key depends on it.
    bound_to: Option<Digest>,
    /// Number of the next chunk.
    number: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ChunkPosition {
    Middle,
    Last,
}

impl Course {
    fn begin(header: StreamHeader, material: &Material, context: &Context) -> Self {
        let aad = sha256(&aad_parts(&header.head, &bound_tenant(material), context));
        Course { header, aad, bound_to: header.binding.digest_of(context), number: 0 }
    }

    /// The stream's key. Fails if `material` is not the stream's own.
    fn key(&self, material: &Material) -> Result<Sealing, Undecryptable> {
        Sealing::of(material, self.header.header(), Suite::Stream, self.bound_to.as_ref())
    }

    /// Prefix 7, u32 i, u8 last.
    fn nonce(&self, place: ChunkPosition) -> [u8; NONCE_BYTES] {
        let mut nonce = [0; NONCE_BYTES];
        let (prefix, rest) = nonce.split_at_mut(NONCE_PREFIX_BYTES);
        prefix.copy_from_slice(&self.header.header.nonce[..NONCE_PREFIX_BYTES]);
        rest[..4].copy_from_slice(&self.number.to_be_bytes());
        rest[4] = u8::from(place == ChunkPosition::Last);
        nonce
    }

    /// True if a chunk at this position may have this many bytes of plaintext.
    fn shaped(&self, bytes: usize, place: ChunkPosition) -> bool {
        match place {
            ChunkPosition::Middle => bytes == CHUNK_BYTES,
            ChunkPosition::Last => bytes <= CHUNK_BYTES && (bytes > 0 || self.number == 0),
        }
    }

    /// The position after one more chunk. None if no number is left, because a nonce must not be used twice.
    fn after(self) -> Option<Self> {
        Some(Course { number: self.number.checked_add(1)?, ..self })
    }
}

/// Seals a stream chunk by chunk. The last chunk consumes the sealer, and so does an error: an interrupted encryption cannot be
/// resumed.
pub struct StreamSealer(Course);

impl StreamSealer {
    /// Begins a stream under its own salt and nonce prefix.
    pub fn begin(
        material: &Material,
        context: &Context,
        binding: Binding,
        salt: Fresh<32>,
        prefix: Fresh<NONCE_PREFIX_BYTES>,
    ) -> Self {
        let sealing = Sealing::derive(material, &salt.spend(), Suite::Stream, binding.digest_of(context).as_ref());
        let mut nonce = [0; NONCE_BYTES];
        nonce[NONCE_PREFIX_BYTES] = binding as u8;
        nonce[..NONCE_PREFIX_BYTES].copy_from_slice(&prefix.spend());
        let mut head = [0; HEADER_BYTES];
        head[..PREFIX_BYTES].copy_from_slice(&sealing.prefix);
        head[PREFIX_BYTES..PREFIX_BYTES + NONCE_BYTES].copy_from_slice(&nonce);
        head[PREFIX_BYTES + NONCE_BYTES..].copy_from_slice(&sealing.commitment);
        let header = StreamHeader::parse(&head).expect("a header of our own making");
        StreamSealer(Course::begin(header, material, context))
    }

    /// The header in front of the first chunk.
    pub fn header(&self) -> &StreamHeader {
        &self.0.header
    }

    /// Seals a chunk that is not the last: [`CHUNK_BYTES`] of plaintext.
    pub fn seal(self, material: &Material, chunk: &SecretBytes) -> Result<(Vec<u8>, Self), NotSealed> {
        let sealed = self.chunk(material, chunk, ChunkPosition::Middle)?;
        // The last number is reserved for a last chunk: without one, the stream could not end.
        Ok((sealed, StreamSealer(self.0.after().ok_or(NotSealed::TooLong)?)))
    }

    /// Seals the last chunk: the rest of the plaintext.
    pub fn seal_last(self, material: &Material, chunk: &SecretBytes) -> Result<Vec<u8>, NotSealed> {
        self.chunk(material, chunk, ChunkPosition::Last)
    }

    fn chunk(&self, material: &Material, chunk: &SecretBytes, place: ChunkPosition) -> Result<Vec<u8>, NotSealed> {
        if !self.0.shaped(chunk.size_bytes(), place) {
            return Err(NotSealed::Misshapen);
        }
        let sealing = self.0.key(material).map_err(|_| NotSealed::OtherMaterial)?;
        let mut out = Vec::with_capacity(chunk.size_bytes() + TAG_BYTES);
        out.extend_from_slice(chunk.expose());
        let tag = sealing.key.seal_in_place(&self.0.nonce(place), &self.0.aad.0, &mut out);
        out.extend_from_slice(&tag);
        Ok(out)
    }
}

/// Opens a stream chunk by chunk. The last chunk consumes the opener, and so does an error. Until the last chunk has been opened,
/// the stream may be truncated.
pub struct StreamOpener(Course);

impl StreamOpener {
    /// Fails if the header is of another material, or is bound to another context.
    pub fn begin(material: &Material, context: &Context, header: StreamHeader) -> Result<Self, Undecryptable> {
        let course = Course::begin(header, material, context);
        course.key(material)?;
        Ok(StreamOpener(course))
    }

    pub fn header(&self) -> &StreamHeader {
        &self.0.header
    }

    /// Opens a chunk that is not the last: [`SEALED_CHUNK_BYTES`].
    pub fn open(self, material: &Material, sealed: &[u8]) -> Result<(SecretBytes, Self), Undecryptable> {
        let chunk = self.chunk(material, sealed, ChunkPosition::Middle)?;
        Ok((chunk, StreamOpener(self.0.after().ok_or(Undecryptable)?)))
    }

    /// Opens the last chunk. If that succeeds, the stream is complete.
    pub fn open_last(self, material: &Material, sealed: &[u8]) -> Result<SecretBytes, Undecryptable> {
        if mutation!(StreamEndNotFlagged)
            && let Ok(chunk) = self.chunk(material, sealed, ChunkPosition::Middle)
        {
            return Ok(chunk);
        }
        self.chunk(material, sealed, ChunkPosition::Last)
    }

    fn chunk(&self, material: &Material, sealed: &[u8], place: ChunkPosition) -> Result<SecretBytes, Undecryptable> {
        let plaintext_bytes = sealed.len().checked_sub(TAG_BYTES).ok_or(Undecryptable)?;
        if !self.0.shaped(plaintext_bytes, place) {
            return Err(Undecryptable);
        }
        let sealing = self.0.key(material)?;
        sealing.key.open(&self.0.nonce(place), &self.0.aad.0, sealed).ok_or(Undecryptable)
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
    pub fn of_new(sealer: StreamSealer, material: &Material) -> Self {
        StreamMessageKey::of(&sealer.0, material)
    }

    /// Exports the key of an existing stream whose header names this material.
    pub fn of_existing(opener: StreamOpener, material: &Material) -> Self {
        StreamMessageKey::of(&opener.0, material)
    }

    fn of(course: &Course, material: &Material) -> Self {
        let prefix = course.header.head.first_chunk().expect("a header is longer than its prefix");
        StreamMessageKey {
            header: course.header,
            key: message_key(material, prefix, course.bound_to.as_ref()).0,
            aad: course.aad,
        }
    }
}

/// Cuts pieces of any size into chunks of one size. A full chunk is held back until more bytes follow, because it may be the
/// last.
pub struct Cutter {
    chunk_bytes: usize,
    held: Zeroizing<Vec<u8>>,
}

impl Cutter {
    pub fn new(chunk_bytes: usize) -> Self {
        Cutter { chunk_bytes, held: room(chunk_bytes) }
    }

    /// Takes bytes from the front of `piece`. Returns the next chunk once it is full and more bytes follow; None when `piece` is
    /// used up.
    pub fn cut(&mut self, piece: &mut &[u8]) -> Option<SecretBytes> {
        let space = self.chunk_bytes - self.held.len();
        let (now, later) = piece.split_at(space.min(piece.len()));
        self.held.extend_from_slice(now);
        *piece = later;
        (!later.is_empty()).then(|| self.take())
    }

    /// All chunks that are full after this piece and have more bytes behind them.
    pub fn feed(&mut self, piece: &SecretBytes) -> Vec<SecretBytes> {
        let mut piece = piece.expose();
        std::iter::from_fn(|| self.cut(&mut piece)).collect()
    }

    /// The last chunk, at the end of the input.
    pub fn rest(mut self) -> SecretBytes {
        self.take()
    }

    fn take(&mut self) -> SecretBytes {
        let mut whole = std::mem::replace(&mut self.held, room(self.chunk_bytes));
        SecretBytes::take(std::mem::take(&mut *whole))
    }
}

/// Allocates the whole buffer at once: one that grows would leave copies of the plaintext behind.
fn room(bytes: usize) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(Vec::with_capacity(bytes))
}

#[cfg(test)]
mod tests;
