//! Encrypts and decrypts streams locally, with a message key from a node. Neither the plaintext nor the ciphertext is sent to the node.
//! The format is the same as the format of `claviger.v1.Crypto/EncryptStream`.

use crate::error::Error;
use crate::stream_outcome::{StreamDone, StreamError};
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tonic::Code;
use zeroize::Zeroizing;

/// Length of the header before the chunks of an encrypted stream, in bytes.
pub const STREAM_HEADER_BYTES: usize = 112;
/// The plaintext size of every chunk except the last, in bytes.
const CHUNK_BYTES: usize = 65_536;
const TAG_BYTES: usize = 16;
/// Chunks that are read, processed and written together.
const CHUNKS_AT_ONCE: usize = 16;
/// The position of the nonce prefix in the header. Every nonce begins with these seven random bytes.
const NONCE_PREFIX: std::ops::Range<usize> = 68..75;

/// The key of one stream, and the number of its next chunk.
pub(crate) struct ChunkCipher {
    key: LessSafeKey,
    nonce_prefix: [u8; 7],
    associated_data: [u8; 32],
    /// The number of the next chunk. None once all 2^32 numbers are used up.
    number: Option<u32>,
}

/// Returns true if this release can decrypt a stream with this header.
pub(crate) fn is_known_format(header: &[u8]) -> bool {
    header.starts_with(b"CLAV\x01\x02\0\0") || header.starts_with(b"CLAV\x02\x02\0\0")
}

/// A chunk cannot be sealed or opened, or the stream has too many chunks.
struct ChunkError;

impl ChunkCipher {
    /// Returns None if an argument has the wrong length, or if the header has a format that this release does not write.
    pub(crate) fn new(header: &[u8], key: &[u8], associated_data: &[u8]) -> Option<Self> {
        if header.len() != STREAM_HEADER_BYTES || !is_known_format(header) {
            return None;
        }

        Some(ChunkCipher {
            key: LessSafeKey::new(UnboundKey::new(&AES_256_GCM, key).ok()?),
            nonce_prefix: header.get(NONCE_PREFIX)?.try_into().ok()?,
            associated_data: associated_data.try_into().ok()?,
            number: Some(0),
        })
    }

    /// Writes the header to `to`, followed by the encryption of all of `from`.
    pub(crate) async fn encrypt_stream_with_header(
        mut self,
        header: &[u8],
        version: u32,
        from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> Result<StreamDone, StreamError> {
        to.write_all(header).await.map_err(StreamError::Write)?;

        let seal = |chunk: &mut [u8], last: bool, out: &mut Vec<u8>| {
            let (nonce, aad) = self.next_nonce_and_aad(last).ok_or(ChunkError)?;
            let tag = self.key.seal_in_place_separate_tag(nonce, aad, chunk).map_err(|_| ChunkError)?;
            out.extend_from_slice(chunk);
            out.extend_from_slice(tag.as_ref());
            Ok(())
        };

        let written_bytes = transform_chunks(CHUNK_BYTES, seal, from, to).await?;
        Ok(StreamDone { version, written_bytes: written_bytes + header.len() as u64 })
    }

    /// Decrypts all of `from` into `to`. The header must already have been read from `from`.
    pub(crate) async fn decrypt_stream_after_header(
        mut self,
        version: u32,
        from: impl AsyncRead + Unpin,
        to: impl AsyncWrite + Unpin,
    ) -> Result<StreamDone, StreamError> {
        let open = |chunk: &mut [u8], last: bool, out: &mut Vec<u8>| {
            let (nonce, aad) = self.next_nonce_and_aad(last).ok_or(ChunkError)?;
            // If the plaintext fills its last chunk, no empty chunk follows. So only the first chunk may be empty.
            if chunk.len() == TAG_BYTES && self.number != Some(1) {
                return Err(ChunkError);
            }
            out.extend_from_slice(self.key.open_in_place(nonce, aad, chunk).map_err(|_| ChunkError)?);
            Ok(())
        };

        let written_bytes = transform_chunks(CHUNK_BYTES + TAG_BYTES, open, from, to).await?;
        Ok(StreamDone { version, written_bytes })
    }

    /// The nonce of the next chunk is the 7-byte prefix, the chunk's number as a u32, and one byte that marks the last chunk.
    fn next_nonce_and_aad(&mut self, last: bool) -> Option<(Nonce, Aad<[u8; 32]>)> {
        let number = self.number?;
        self.number = number.checked_add(1);

        let mut nonce = [0; 12];
        nonce[..7].copy_from_slice(&self.nonce_prefix);
        nonce[7..11].copy_from_slice(&number.to_be_bytes());
        nonce[11] = u8::from(last);

        Some((Nonce::assume_unique_for_key(nonce), Aad::from(self.associated_data)))
    }
}

/// Reads chunks of this size, and writes the output of `transform` for each. Returns the bytes written.
async fn transform_chunks(
    chunk_bytes: usize,
    mut transform: impl FnMut(&mut [u8], bool, &mut Vec<u8>) -> Result<(), ChunkError>,
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
) -> Result<u64, StreamError> {
    let block_bytes = chunk_bytes * CHUNKS_AT_ONCE;
    // Neither buffer ever grows, because a reallocation would leave a copy of the plaintext in memory.
    let mut input = Zeroizing::new(Vec::with_capacity(block_bytes + 1));
    let mut output = Zeroizing::new(Vec::with_capacity((CHUNK_BYTES + TAG_BYTES) * CHUNKS_AT_ONCE));
    let mut written_bytes = 0;

    loop {
        // Read one extra byte, to learn whether this block holds the last chunk.
        fill_buffer(&mut from, &mut input, block_bytes + 1).await.map_err(StreamError::Read)?;
        let is_last_block = input.len() <= block_bytes;
        let block_end = input.len().min(block_bytes);

        output.clear();
        let mut at = 0;
        // An empty stream has one empty chunk.
        while at < block_end || (is_last_block && block_end == 0) {
            let chunk_end = block_end.min(at + chunk_bytes);
            let is_last_chunk = is_last_block && chunk_end == block_end;
            transform(&mut input[at..chunk_end], is_last_chunk, &mut output)
                .map_err(|ChunkError| undecryptable_error(written_bytes))?;
            at = chunk_end;
            if is_last_chunk {
                break;
            }
        }

        to.write_all(&output).await.map_err(StreamError::Write)?;
        written_bytes += output.len() as u64;
        if is_last_block {
            to.flush().await.map_err(StreamError::Write)?;
            return Ok(written_bytes);
        }

        // The extra byte begins the next block.
        input.copy_within(block_end.., 0);
        input.truncate(1);
    }
}

/// Reads until the buffer holds this many bytes, or the input ends.
async fn fill_buffer(from: &mut (impl AsyncRead + Unpin), buffer: &mut Vec<u8>, bytes: usize) -> io::Result<()> {
    while buffer.len() < bytes {
        let missing = (bytes - buffer.len()) as u64;
        if (&mut *from).take(missing).read_buf(buffer).await? == 0 {
            break;
        }
    }
    Ok(())
}

/// The same error that a node returns for a damaged ciphertext.
fn undecryptable_error(written_bytes: u64) -> StreamError {
    let error = Error::Refused {
        code: Code::InvalidArgument,
        reason: "undecryptable".into(),
        message: "the ciphertext cannot be decrypted with this key and context".into(),
    };
    StreamError::Midway { error, written_bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: [u8; 112] = {
        let (mut header, magic, mut at) = ([7; 112], *b"CLAV\x01\x02\0\0", 0);
        while at < magic.len() {
            header[at] = magic[at];
            at += 1;
        }
        header
    };

    fn test_cipher() -> ChunkCipher {
        ChunkCipher::new(&HEADER, &[1; 32], &[2; 32]).unwrap()
    }

    #[test]
    fn refuses_headers_of_another_format() {
        for header in [&[7; 112][..], &HEADER[..111], b"CLAV\x01\x01\0\0"] {
            assert!(ChunkCipher::new(header, &[1; 32], &[2; 32]).is_none());
        }
    }

    async fn seal_bytes(plaintext: &[u8]) -> Vec<u8> {
        let mut sealed = Vec::new();
        let done = test_cipher().encrypt_stream_with_header(&HEADER, 3, plaintext, &mut sealed).await.unwrap();
        assert_eq!((done.version, done.written_bytes), (3, sealed.len() as u64));
        sealed
    }

    async fn open_bytes(sealed: &[u8]) -> Result<Vec<u8>, StreamError> {
        let mut opened = Vec::new();
        test_cipher().decrypt_stream_after_header(3, &sealed[112..], &mut opened).await.map(|_| opened)
    }

    #[tokio::test]
    async fn streams_of_every_length_round_trip() {
        for bytes in [0_usize, 1, 65_535, 65_536, 65_537, 131_072, 16 * 65_536, 16 * 65_536 + 1, 40 * 65_536] {
            let plaintext: Vec<u8> = (0..bytes).map(|n| n as u8).collect();
            let sealed = seal_bytes(&plaintext).await;
            let chunks = bytes.div_ceil(65_536).max(1);
            assert_eq!(sealed.len(), 112 + bytes + 16 * chunks);
            assert!(open_bytes(&sealed).await.unwrap() == plaintext, "{bytes}");
        }
    }

    #[tokio::test]
    async fn refuses_truncated_changed_or_extended_streams() {
        let whole = seal_bytes(&vec![5; 200_000]).await;
        let chunk = 65_552;
        let mut cases = vec![whole[..112].to_vec(), whole[..112 + chunk].to_vec(), whole[..whole.len() - 1].to_vec()];
        cases.push([&whole[..], b"x"].concat());
        cases.push([&whole[..112], &whole[112 + chunk..]].concat());
        let mut changed = whole.clone();
        changed[150_000] ^= 1;
        cases.push(changed);
        for (n, case) in cases.iter().enumerate() {
            assert!(matches!(open_bytes(case).await, Err(StreamError::Midway { .. })), "case {n}");
        }
    }
}
