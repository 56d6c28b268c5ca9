//! Encodes and decodes ciphertexts of any length as Base64 text (RFC 4648 §4), for mail, JSON and forms. The encoder writes lines as
//! the `base64` program does. The decoder accepts any line endings and a leading byte order mark.

use data_encoding::{BASE64, BASE64_NOPAD};
use std::io::{Error, ErrorKind, Result};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes that one line of 76 characters encodes.
const LINE_BYTES: usize = 57;
/// Bytes of text read at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Four characters encode three bytes.
const GROUP_SYMBOLS: usize = 4;
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

pub fn encode_as_lines(bytes: &[u8]) -> Vec<u8> {
    let line = |piece: &[u8]| BASE64.encode(piece) + "\n";
    bytes.chunks(LINE_BYTES).map(line).collect::<String>().into_bytes()
}

/// Writes its input as Base64 lines. The last line is written when the writer is shut down.
pub struct Encoder<W> {
    to: W,
    /// Input that does not fill a line yet.
    rest: Vec<u8>,
    lines: Vec<u8>,
    written: usize,
}

impl<W: AsyncWrite + Unpin> Encoder<W> {
    pub fn new(to: W) -> Self {
        Encoder { to, rest: Vec::new(), lines: Vec::new(), written: 0 }
    }

    fn poll_write_lines(&mut self, cx: &mut Context<'_>) -> Poll<Result<()>> {
        while self.written < self.lines.len() {
            match ready!(Pin::new(&mut self.to).poll_write(cx, &self.lines[self.written..]))? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => self.written += count,
            }
        }

        self.lines.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for Encoder<W> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<Result<usize>> {
        ready!(self.poll_write_lines(cx))?;

        self.rest.extend_from_slice(bytes);
        let whole = self.rest.len() / LINE_BYTES * LINE_BYTES;
        self.lines = encode_as_lines(&self.rest[..whole]);
        self.rest.drain(..whole);

        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        ready!(self.poll_write_lines(cx))?;
        Pin::new(&mut self.to).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<()>> {
        let last = encode_as_lines(&std::mem::take(&mut self.rest));
        self.lines.extend(last);

        ready!(self.poll_write_lines(cx))?;
        Pin::new(&mut self.to).poll_shutdown(cx)
    }
}

/// Reads Base64 text, and returns the bytes that it encodes.
pub struct Decoder<R> {
    from: R,
    piece: Vec<u8>,
    /// The byte offset of the current piece within the whole text.
    offset: usize,
    /// Characters that are not decoded yet, without padding.
    symbols: Vec<u8>,
    padded: bool,
    decoded: Vec<u8>,
    taken: usize,
    ended: bool,
}

impl<R: AsyncRead + Unpin> Decoder<R> {
    pub fn new(from: R) -> Self {
        Decoder {
            from,
            piece: vec![0; PIECE_BYTES],
            offset: 0,
            symbols: Vec::new(),
            padded: false,
            decoded: Vec::new(),
            taken: 0,
            ended: false,
        }
    }

    fn decode_piece(&mut self, count: usize) -> Result<()> {
        for (at, byte) in self.piece[..count].iter().copied().enumerate() {
            let offset = self.offset + at;
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' => {}
                _ if BYTE_ORDER_MARK.get(offset) == Some(&byte) => {}
                b'=' => self.padded = true,
                b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'+' | b'/' if !self.padded => self.symbols.push(byte),
                _ => {
                    return Err(invalid_data_error(format!(
                        "is not Base64 from byte {offset} on; if it is binary, leave out --base64"
                    )));
                }
            }
        }

        self.offset += count;
        self.ended = count == 0;

        let whole = self.symbols.len() / GROUP_SYMBOLS * GROUP_SYMBOLS;
        let ready = if self.ended { self.symbols.len() } else { whole };
        let decoded = BASE64_NOPAD.decode(&self.symbols[..ready]);
        self.decoded =
            decoded.map_err(|_| invalid_data_error("is cut off: its last Base64 characters are missing".into()))?;
        self.taken = 0;
        self.symbols.drain(..ready);
        Ok(())
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for Decoder<R> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, to: &mut ReadBuf<'_>) -> Poll<Result<()>> {
        let this = &mut *self;
        while this.taken == this.decoded.len() && !this.ended {
            let mut piece = ReadBuf::new(&mut this.piece);
            ready!(Pin::new(&mut this.from).poll_read(cx, &mut piece))?;
            let count = piece.filled().len();
            this.decode_piece(count)?;
        }

        let count = to.remaining().min(this.decoded.len() - this.taken);
        to.put_slice(&this.decoded[this.taken..this.taken + count]);
        this.taken += count;
        Poll::Ready(Ok(()))
    }
}

fn invalid_data_error(what: String) -> Error {
    Error::new(ErrorKind::InvalidData, what)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn decode(text: &[u8]) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        Decoder::new(text).read_to_end(&mut bytes).await?;
        Ok(bytes)
    }

    #[tokio::test]
    async fn base64_written_in_pieces_round_trips() {
        for bytes in [0, 1, 56, 57, 58, 200_000] {
            let all: Vec<u8> = (0..bytes).map(|n| (n % 251) as u8).collect();
            let mut to = Encoder::new(Vec::new());
            for piece in all.chunks(10_007) {
                to.write_all(piece).await.unwrap();
            }
            to.shutdown().await.unwrap();
            assert!(to.to == encode_as_lines(&all), "{bytes}");
            assert!(to.to.split(|byte| *byte == b'\n').all(|line| line.len() <= 76));
            assert!(decode(&to.to).await.unwrap() == all, "{bytes}");
        }
    }

    #[tokio::test]
    async fn decoder_accepts_whitespace_bom_and_missing_padding() {
        for text in ["aGVsbG8=", "aGVsbG8", "\u{feff}aGVs\r\nbG8=\r\n", "  aGVs bG8= \n\n"] {
            assert_eq!(decode(text.as_bytes()).await.unwrap(), b"hello", "{text:?}");
        }
    }

    #[tokio::test]
    async fn refuses_what_is_not_base64() {
        for (text, expected) in [
            (&b"CLAV\x01\x01"[..], "is not Base64 from byte 4 on"),
            (b"aGVsbG8=aGVs", "is not Base64 from byte 8 on"),
            (b"aGVs\xef", "is not Base64 from byte 4 on"),
            (b"aGVsb", "is cut off"),
        ] {
            assert!(decode(text).await.unwrap_err().to_string().starts_with(expected), "{expected}");
        }
    }
}
