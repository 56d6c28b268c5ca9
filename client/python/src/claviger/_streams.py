"""Encrypts and decrypts streams in this process, with a message key from a node. See docs/formats.md, section 9."""

import contextlib
import io
import os
import tempfile
from collections.abc import Iterator
from typing import BinaryIO, Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ._config import StrPath
from ._errors import BrokenError, RefusedError

HEADER_BYTES = 112
CHUNK_BYTES = 65_536
TAG_BYTES = 16
CHUNKS_MAX = 1 << 32
CHUNKS_AT_ONCE = 16
_FORMATS = (b"CLAV\x01\x02\0\0", b"CLAV\x02\x02\0\0")


class Source(Protocol):
    def read(self, size: int, /) -> bytes | None: ...


class Destination(Protocol):
    def write(self, data: bytes, /) -> int | None: ...


class ChunkCipher:
    """Moves one stream from a source to a destination. Its message key must encrypt only one plaintext."""

    def __init__(self, header: bytes, key: bytes, associated_data: bytes, *, encrypts: bool) -> None:
        if len(header) != HEADER_BYTES or not header.startswith(_FORMATS) or len(key) != 32:
            raise BrokenError("this release of the client cannot read the node's answer", "broken")
        self._aead = AESGCM(key)
        self._associated_data = associated_data
        self._encrypts = encrypts
        self._header = header
        self._number = 0
        self._ahead: bytes | None = None

    def copy_some(self, source: Source, destination: Destination) -> bool:
        """Processes up to 1 MiB, and returns whether there is more. It writes no chunk that fails its check."""
        size = CHUNK_BYTES if self._encrypts else CHUNK_BYTES + TAG_BYTES
        if self._ahead is None:
            self._ahead = read_up_to(source, size)
            if self._encrypts:
                write_all(destination, self._header)

        for _ in range(CHUNKS_AT_ONCE):
            chunk = self._ahead
            # Only the next read shows whether a full chunk is the last one.
            self._ahead = read_up_to(source, size) if len(chunk) == size else b""
            write_all(destination, self._transform(chunk, is_last=not self._ahead), flush=not self._ahead)
            if not self._ahead:
                return False
        return True

    def _transform(self, chunk: bytes, is_last: bool) -> bytes:
        if self._number == CHUNKS_MAX:
            raise RefusedError("a stream holds at most 256 TiB", "too_long")

        nonce = self._header[68:75] + self._number.to_bytes(4, "big") + bytes([is_last])
        self._number += 1

        if self._encrypts:
            return self._aead.encrypt(nonce, chunk, self._associated_data)
        if len(chunk) > TAG_BYTES or self._number == 1:  # only an empty plaintext has an empty chunk
            with contextlib.suppress(InvalidTag):
                return self._aead.decrypt(nonce, chunk, self._associated_data)
        raise RefusedError(
            "the stream is damaged or incomplete, or was encrypted with another key or context", "undecryptable"
        )


def read_header_or_message(source: Source) -> bytes:
    """The header of a stream, or all of a single message, which is longer."""
    header = read_up_to(source, HEADER_BYTES)
    if header.startswith(b"CLAV") and header[5:6] == b"\x01":
        header += read_up_to(source, CHUNK_BYTES + TAG_BYTES + 1)
        if len(header) > HEADER_BYTES + CHUNK_BYTES + TAG_BYTES:
            raise RefusedError("the ciphertext is damaged: it is longer than its header allows", "undecryptable")
        if len(header) > HEADER_BYTES:
            return header
    if len(header) < HEADER_BYTES or not header.startswith(_FORMATS):
        raise RefusedError("the input is cut, or is not a stream in a format that this release knows", "undecryptable")
    return header


def read_up_to(source: Source, size: int) -> bytes:
    """The next `size` bytes, or what is left. Pipes and sockets may return less than they were asked for."""
    pieces = []
    while size:
        piece = source.read(size)
        # None, from a file that does not block, must not pass for the end of the input.
        if not isinstance(piece, bytes | bytearray):
            raise TypeError(f"the source must be a blocking binary file, but read() returned {type(piece).__name__}")
        if not piece:
            break
        pieces.append(piece)
        size -= len(piece)
    return b"".join(pieces)


def write_all(destination: Destination, data: bytes, *, flush: bool = False) -> None:
    while data:
        written = destination.write(data)
        if written is None and not isinstance(destination, io.RawIOBase):
            break  # Django's HttpResponse and paramiko's files take all, and return nothing
        if not isinstance(written, int) or written <= 0:
            raise TypeError("the destination must be a blocking binary file, but write() took no bytes")
        data = data[written:]
    if flush and hasattr(destination, "flush"):
        destination.flush()


@contextlib.contextmanager
def replace_on_success(path: StrPath) -> Iterator[BinaryIO]:
    """A new file with mode 0600, which takes the place of `path` only if the block ends without an exception."""
    path = os.path.realpath(path)
    if os.path.exists(path) and not os.path.isfile(path):
        raise OSError(f"{path} is not a regular file: open it, and use encrypt_stream or decrypt_stream")

    try:
        descriptor, temporary = tempfile.mkstemp(dir=os.path.dirname(path), prefix=".claviger-")
    except OSError as cause:
        raise OSError(cause.errno, cause.strerror, os.path.dirname(path)) from None

    try:
        with open(descriptor, "wb") as file:
            yield file
        os.replace(temporary, path)
    except BaseException:
        os.unlink(temporary)
        raise
